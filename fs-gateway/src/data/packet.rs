//! Encodes and decodes the packets that carry block data. A packet has this layout:
//!
//! ```text
//!   4 bytes: 4 + checksums + data │ 2 bytes: header │ PacketHeader │ checksums │ data
//! ```

use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ozone_client::memory::{Memory, Reservation};
use ozone_common::checksum::{crc32, windows, windows_of_size};
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_common::{Error, ErrorCode};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

use crate::hadoop::{Checksum, PacketHeader};

/// LIMIT: maximum size of a packet in bytes, as in HDFS.
const PACKET_MAX: usize = 16 << 20;
/// Maximum size in bytes of a packet that needs no memory reservation.
const USUAL_MAX: usize = 128 << 10;
const HEADER_MAX: usize = 64;
/// Size of one checksum in bytes.
const CRC: usize = 4;
/// Values of `Checksum::type`.
pub(super) const NO_CHECKSUM: u32 = 0;
pub(super) const CRC32: u32 = 1;
pub(super) const CRC32C: u32 = 2;
/// The checksum format of outgoing packets. Clients accept the format that the server announces, so the gateway sends
/// the stored checksums.
pub(super) const CHECKSUM: Checksum = Checksum { r#type: CRC32C, bytes_per_checksum: BYTES_PER_CHECKSUM as u32 };

/// A received packet.
pub(super) struct Packet {
    pub header: PacketHeader,
    pub checksums: Bytes,
    pub data: Bytes,
    _room: Option<Reservation>,
}

fn malformed(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.into())
}

/// Reads the next packet. Once the header has arrived and memory is reserved, the rest of the packet must arrive within
/// `stall_timeout`.
pub(super) async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    memory: &Memory,
    stall: Duration,
) -> io::Result<Packet> {
    let payload = stream.read_u32().await? as usize;
    let header = usize::from(stream.read_u16().await?);
    if !(4..=PACKET_MAX).contains(&payload) || header > HEADER_MAX {
        return Err(malformed(format!("invalid packet: payload of {payload} bytes, header of {header} bytes")));
    }
    let header = PacketHeader::decode(take(stream, header).await?).map_err(|error| malformed(error.to_string()))?;
    let length = usize::try_from(header.data_len).ok().filter(|length| *length <= payload - 4);
    let length = length.ok_or_else(|| {
        malformed(format!("invalid packet: {} data bytes in a payload of {payload}", header.data_len))
    })?;
    let _room = match payload {
        ..=USUAL_MAX => None,
        _ => Some(memory.reserve(payload as u64).await.map_err(io::Error::other)?),
    };
    let rest = async {
        let checksums = take(stream, payload - 4 - length).await?;
        Ok::<_, io::Error>((checksums, take(stream, length).await?))
    };
    let (checksums, data) = timeout(stall, rest).await??;
    Ok(Packet { header, checksums, data, _room })
}

async fn take(stream: &mut (impl AsyncRead + Unpin), length: usize) -> io::Result<Bytes> {
    let mut bytes = BytesMut::with_capacity(length);
    while bytes.len() < length {
        let rest = length - bytes.len();
        if stream.read_buf(&mut (&mut bytes).limit(rest)).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(bytes.freeze())
}

impl Packet {
    /// Returns the offset of the packet's data in the block, or `u64::MAX` if the header has a negative offset.
    pub fn offset(&self) -> u64 {
        u64::try_from(self.header.offset_in_block).unwrap_or(u64::MAX)
    }

    /// Verifies the data against the packet's checksums.
    pub fn verify(&self, by: &Checksum) -> io::Result<()> {
        let size = by.bytes_per_checksum.max(1) as usize;
        let crcs = match by.r#type {
            NO_CHECKSUM => return Ok(()),
            _ if self.checksums.len() != CRC * self.data.len().div_ceil(size) => {
                return Err(malformed(format!(
                    "invalid packet: {} checksums for {} bytes",
                    self.checksums.len() / CRC,
                    self.data.len()
                )));
            }
            CRC32 => self.data.chunks(size).map(crc32).collect(),
            CRC32C => windows_of_size(&self.data, size),
            other => return Err(malformed(format!("unsupported checksum type {other}"))),
        };
        match self.checksums.as_chunks::<CRC>().0.iter().map(|crc| u32::from_be_bytes(*crc)).eq(crcs) {
            true => Ok(()),
            false => {
                let text = "packet data does not match its checksum";
                Err(io::Error::new(io::ErrorKind::InvalidData, Error::new(ErrorCode::ChecksumMismatch, text)))
            }
        }
    }
}

/// Encodes an outgoing packet, computing its checksums in the [`CHECKSUM`] format.
pub(super) fn of(header: PacketHeader, data: Bytes) -> impl Buf {
    let crcs = windows(&data);
    of_summed(header, data, &crcs)
}

/// Encodes an outgoing packet whose checksums are already computed.
pub(super) fn of_summed(header: PacketHeader, data: Bytes, crcs: &[u32]) -> impl Buf + use<> {
    head(&PacketHeader { data_len: data.len() as i32, ..header }, crcs).chain(data)
}

/// Encodes the part of a packet that precedes the data: lengths, header and checksums.
fn head(header: &PacketHeader, crcs: &[u32]) -> Bytes {
    let (own, sums) = (header.encoded_len(), crcs.len() * CRC);
    let mut head = BytesMut::with_capacity(4 + 2 + own + sums);
    head.put_u32((4 + sums) as u32 + header.data_len as u32);
    head.put_u16(own as u16);
    header.encode(&mut head).expect("BytesMut grows as needed");
    crcs.iter().for_each(|crc| head.put_u32(*crc));
    head.freeze()
}

#[cfg(test)]
mod tests {
    use ozone_common::config::ByteSize;

    use super::*;

    const STALL: Duration = Duration::from_millis(20);

    fn memory() -> Memory {
        Memory::new(ByteSize::mib(1), Duration::from_millis(1), metrics::Counter::noop())
    }

    async fn read(stream: &mut &[u8]) -> io::Result<Packet> {
        super::read(stream, &memory(), STALL).await
    }

    #[tokio::test]
    async fn large_packets_count_for_the_memory() {
        let (memory, mut large) = (memory(), of(header(0), vec![0; 600 << 10].into()));
        let large = large.copy_to_bytes(large.remaining());
        let first = super::read(&mut &large[..], &memory, STALL).await.unwrap();
        assert!(super::read(&mut &large[..], &memory, STALL).await.is_err());
        drop(first);
        assert!(super::read(&mut &large[..], &memory, STALL).await.is_ok());
    }

    fn header(length: usize) -> PacketHeader {
        PacketHeader {
            offset_in_block: 3,
            seqno: 9,
            last_packet_in_block: false,
            data_len: length as i32,
            sync_block: None,
        }
    }

    #[tokio::test]
    async fn a_packet_reads_back_and_a_changed_one_is_found() {
        let by = Checksum { r#type: CRC32C, bytes_per_checksum: 512 };
        for length in [0, 1, 512, 1300] {
            let data = vec![7; length];
            let whole = [&head(&header(length), &windows_of_size(&data, 512))[..], &data].concat();
            let packet = read(&mut &whole[..]).await.unwrap();
            assert_eq!((&packet.header, &packet.data[..]), (&header(length), &data[..]));
            packet.verify(&by).unwrap();
            for at in 7..whole.len() {
                let mut changed = whole.clone();
                changed[at] ^= 1;
                let same = match read(&mut &changed[..]).await {
                    Ok(packet) => packet.verify(&by).is_ok() && packet.header == header(length),
                    Err(_) => false,
                };
                assert!(!same, "byte {at} of {length}");
            }
            assert!(read(&mut &whole[..whole.len() - 1]).await.is_err());
        }
    }

    #[test]
    fn arbitrary_bytes_are_a_packet_or_refused() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/src/data/corpus");
        ozone_fuzz::fuzz(corpus, &[&[0, 0, 0, 4], &[0, 25]], |bytes| {
            let by = Checksum { r#type: CRC32C, bytes_per_checksum: 512 };
            match runtime.block_on(read(&mut &bytes[..])) {
                Ok(packet) => packet.verify(&by).err().map(|error| error.kind()),
                Err(error) => Some(error.kind()),
            }
        });
    }

    #[tokio::test]
    async fn a_bare_header_does_not_keep_the_memory() {
        let (memory, begun) = (memory(), head(&header(600 << 10), &[]));
        let (_writer, silence) = tokio::io::duplex(1);
        let mut stream = AsyncReadExt::chain(&begun[..], silence);
        let error = super::read(&mut stream, &memory, STALL).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(memory.reserve(u64::MAX).await.is_ok());
    }
}
