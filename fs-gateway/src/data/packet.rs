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
const UNRESERVED_PACKET_MAX: usize = 128 << 10;
const HEADER_MAX: usize = 64;
/// Size of one checksum in bytes.
const CRC_SIZE: usize = 4;
/// Sequence number of heartbeat packets.
pub(super) const HEARTBEAT_SEQNO: i64 = -1;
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
    _reservation: Option<Reservation>,
}

fn malformed(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.into())
}

/// Reads the next packet. Once the header has arrived and memory is reserved, the rest of the packet must arrive within
/// `stall_timeout`.
pub(super) async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    memory: &Memory,
    stall_timeout: Duration,
) -> io::Result<Packet> {
    let payload = stream.read_u32().await? as usize;
    let header = usize::from(stream.read_u16().await?);
    if !(4..=PACKET_MAX).contains(&payload) || header > HEADER_MAX {
        return Err(malformed(format!("invalid packet: payload of {payload} bytes, header of {header} bytes")));
    }
    let header =
        PacketHeader::decode(read_bytes(stream, header).await?).map_err(|error| malformed(error.to_string()))?;
    let length = usize::try_from(header.data_len).ok().filter(|length| *length <= payload - 4);
    let length = length.ok_or_else(|| {
        malformed(format!("invalid packet: {} data bytes in a payload of {payload}", header.data_len))
    })?;
    let _reservation = match payload {
        ..=UNRESERVED_PACKET_MAX => None,
        _ => Some(memory.reserve(payload as u64).await.map_err(io::Error::other)?),
    };
    let rest = async {
        let checksums = read_bytes(stream, payload - 4 - length).await?;
        Ok::<_, io::Error>((checksums, read_bytes(stream, length).await?))
    };
    let (checksums, data) = timeout(stall_timeout, rest).await??;
    Ok(Packet { header, checksums, data, _reservation })
}

async fn read_bytes(stream: &mut (impl AsyncRead + Unpin), length: usize) -> io::Result<Bytes> {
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
    pub fn verify(&self, checksum: &Checksum) -> io::Result<()> {
        let size = checksum.bytes_per_checksum.max(1) as usize;
        let crcs = match checksum.r#type {
            NO_CHECKSUM => return Ok(()),
            _ if self.checksums.len() != CRC_SIZE * self.data.len().div_ceil(size) => {
                return Err(malformed(format!(
                    "invalid packet: {} checksums for {} bytes",
                    self.checksums.len() / CRC_SIZE,
                    self.data.len()
                )));
            }
            CRC32 => self.data.chunks(size).map(crc32).collect(),
            CRC32C => windows_of_size(&self.data, size),
            other => return Err(malformed(format!("unsupported checksum type {other}"))),
        };
        match self.checksums.as_chunks::<CRC_SIZE>().0.iter().map(|crc| u32::from_be_bytes(*crc)).eq(crcs) {
            true => Ok(()),
            false => {
                let text = "packet data does not match its checksum";
                Err(io::Error::new(io::ErrorKind::InvalidData, Error::new(ErrorCode::ChecksumMismatch, text)))
            }
        }
    }
}

/// Encodes an outgoing packet, computing its checksums in the [`CHECKSUM`] format.
pub(super) fn encode(header: PacketHeader, data: Bytes) -> impl Buf {
    let crcs = windows(&data);
    encode_with_checksums(header, data, &crcs)
}

/// Encodes an outgoing packet whose checksums are already computed.
pub(super) fn encode_with_checksums(header: PacketHeader, data: Bytes, crcs: &[u32]) -> impl Buf + use<> {
    encode_prefix(&PacketHeader { data_len: data.len() as i32, ..header }, crcs).chain(data)
}

/// Encodes the part of a packet that precedes the data: lengths, header and checksums.
fn encode_prefix(header: &PacketHeader, crcs: &[u32]) -> Bytes {
    let header_length = header.encoded_len();
    let checksums_length = crcs.len() * CRC_SIZE;
    let mut prefix = BytesMut::with_capacity(4 + 2 + header_length + checksums_length);
    prefix.put_u32((4 + checksums_length) as u32 + header.data_len as u32);
    prefix.put_u16(header_length as u16);
    header.encode(&mut prefix).expect("BytesMut grows as needed");
    crcs.iter().for_each(|crc| prefix.put_u32(*crc));
    prefix.freeze()
}

#[cfg(test)]
mod tests {
    use ozone_common::config::ByteSize;

    use super::*;

    const STALL_TIMEOUT: Duration = Duration::from_millis(20);

    fn memory() -> Memory {
        Memory::new(ByteSize::mib(1), Duration::from_millis(1), metrics::Counter::noop())
    }

    async fn read(stream: &mut &[u8]) -> io::Result<Packet> {
        super::read(stream, &memory(), STALL_TIMEOUT).await
    }

    #[tokio::test]
    async fn large_packets_reserve_memory() {
        let (memory, mut large) = (memory(), encode(header(0), vec![0; 600 << 10].into()));
        let large = large.copy_to_bytes(large.remaining());
        let first = super::read(&mut &large[..], &memory, STALL_TIMEOUT).await.unwrap();
        assert!(super::read(&mut &large[..], &memory, STALL_TIMEOUT).await.is_err());
        drop(first);
        assert!(super::read(&mut &large[..], &memory, STALL_TIMEOUT).await.is_ok());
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
    async fn packet_round_trips_and_corruption_is_detected() {
        let checksum = Checksum { r#type: CRC32C, bytes_per_checksum: 512 };
        for length in [0, 1, 512, 1300] {
            let data = vec![7; length];
            let encoded = [&encode_prefix(&header(length), &windows_of_size(&data, 512))[..], &data].concat();
            let packet = read(&mut &encoded[..]).await.unwrap();
            assert_eq!((&packet.header, &packet.data[..]), (&header(length), &data[..]));
            packet.verify(&checksum).unwrap();
            for index in 7..encoded.len() {
                let mut changed = encoded.clone();
                changed[index] ^= 1;
                let same = match read(&mut &changed[..]).await {
                    Ok(packet) => packet.verify(&checksum).is_ok() && packet.header == header(length),
                    Err(_) => false,
                };
                assert!(!same, "byte {index} of {length}");
            }
            assert!(read(&mut &encoded[..encoded.len() - 1]).await.is_err());
        }
    }

    #[test]
    fn arbitrary_bytes_decode_or_fail_cleanly() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/src/data/corpus");
        ozone_fuzz::fuzz(corpus, &[&[0, 0, 0, 4], &[0, 25]], |bytes| {
            let checksum = Checksum { r#type: CRC32C, bytes_per_checksum: 512 };
            match runtime.block_on(read(&mut &bytes[..])) {
                Ok(packet) => packet.verify(&checksum).err().map(|error| error.kind()),
                Err(error) => Some(error.kind()),
            }
        });
    }

    #[tokio::test]
    async fn header_without_data_releases_memory_after_timeout() {
        let (memory, prefix) = (memory(), encode_prefix(&header(600 << 10), &[]));
        let (_writer, idle_reader) = tokio::io::duplex(1);
        let mut stream = AsyncReadExt::chain(&prefix[..], idle_reader);
        let error = super::read(&mut stream, &memory, STALL_TIMEOUT).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(memory.reserve(u64::MAX).await.is_ok());
    }
}
