//! The frames of the block transport. A frame consists of a fixed prefix, a protobuf header and a raw payload. The
//! format is described in docs/internals/formats/data-frame.md.
//!
//! The checksum in the prefix covers the prefix and the header. The payload is covered by the window checksums in the
//! header. Lengths are validated before anything is allocated, so invalid input only closes its connection.

use bytes::{BufMut, Bytes, BytesMut};
use ozone_common::limits::{FRAME_HEADER_MAX, FRAME_PAYLOAD_MAX};
use ozone_common::{Error, ErrorCode};
use prost::Message;

/// The first bytes of every frame.
pub const MAGIC: [u8; 4] = *b"O3DF";
/// The version of the frame format.
pub const VERSION: u8 = 1;
/// The length of the fixed prefix that precedes the header, in bytes.
pub const PREFIX_LENGTH: usize = 28;
const CRC_OFFSET: usize = 24;

/// The type of message in a frame's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Kind {
    /// A `Hello` message, which is the first frame in each direction.
    Hello = 1,
    /// A `Request` message.
    Request = 2,
    /// A `Response` message.
    Response = 3,
}

/// Marks the last frame of a call in its direction.
const FLAG_LAST: u16 = 1;
/// Marks a payload that refers to shared memory. In a request, it lists the slots lent for the response. In a response,
/// it names the slot that contains the data.
const FLAG_SHARED: u16 = 2;

/// The fixed part of a frame, with validated lengths.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Prefix {
    /// The type of message in the header.
    pub kind: Kind,
    /// Whether this is the last frame of its call in this direction.
    pub last: bool,
    /// Whether the payload refers to slots of the connection's shared memory.
    pub shared: bool,
    /// The length of the header in bytes.
    pub header_length: usize,
    /// The length of the payload in bytes.
    pub payload_length: usize,
    /// The ID of the call on its connection, or 0 in a handshake.
    pub call: u64,
}

/// The reason why received bytes are not a valid frame. Any such error closes the connection.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// The peer uses a different protocol.
    #[error("invalid frame magic {0:02x?}: the peer is not using the block transport protocol")]
    Magic([u8; 4]),
    /// The frame has an unsupported format version.
    #[error("unsupported frame version {0}; this build supports version {VERSION}")]
    Version(u8),
    /// The frame has an unknown kind or flag.
    #[error("unknown frame kind {kind} or flags {flags:#06x}")]
    Kind {
        /// The received kind.
        kind: u8,
        /// The received flags.
        flags: u16,
    },
    /// The header or the payload exceeds its maximum length.
    #[error(
        "frame too large: the header has {header} bytes (maximum {FRAME_HEADER_MAX}) and the payload has {payload} \
         bytes (maximum {FRAME_PAYLOAD_MAX})"
    )]
    TooLarge {
        /// The length of the header in bytes.
        header: u64,
        /// The length of the payload in bytes.
        payload: u64,
    },
    /// The frame was corrupted in transit.
    #[error("checksum mismatch in a frame: received {found:#010x}, computed {computed:#010x}")]
    Checksum {
        /// The checksum in the frame.
        found: u32,
        /// The checksum of the received bytes.
        computed: u32,
    },
}

impl From<FrameError> for Error {
    fn from(error: FrameError) -> Self {
        // The outcome is unknown, because the peer may have executed the request to which the corrupt frame responded.
        Error::new(ErrorCode::Unavailable, error.to_string())
    }
}

impl Prefix {
    /// Decodes and validates a prefix.
    ///
    /// # Errors
    /// Any [`FrameError`] except `Checksum`, which needs the header. See [`Prefix::verify_checksum`].
    pub fn decode(bytes: &[u8; PREFIX_LENGTH]) -> Result<Self, FrameError> {
        let [m0, m1, m2, m3, version, kind, f0, f1, h0, h1, h2, h3, p0, p1, p2, p3, c0, c1, c2, c3, c4, c5, c6, c7, ..] =
            *bytes;
        let magic = [m0, m1, m2, m3];
        if magic != MAGIC {
            return Err(FrameError::Magic(magic));
        }
        if version != VERSION {
            return Err(FrameError::Version(version));
        }
        let flags = u16::from_be_bytes([f0, f1]);
        let known_kind = match kind {
            1 => Some(Kind::Hello),
            2 => Some(Kind::Request),
            3 => Some(Kind::Response),
            _ => None,
        };
        let Some(kind) = known_kind.filter(|_| flags & !(FLAG_LAST | FLAG_SHARED) == 0) else {
            return Err(FrameError::Kind { kind, flags });
        };
        let header = u64::from(u32::from_be_bytes([h0, h1, h2, h3]));
        let payload = u64::from(u32::from_be_bytes([p0, p1, p2, p3]));
        if header > FRAME_HEADER_MAX as u64 || payload > FRAME_PAYLOAD_MAX as u64 {
            return Err(FrameError::TooLarge { header, payload });
        }
        Ok(Self {
            kind,
            last: flags & FLAG_LAST != 0,
            shared: flags & FLAG_SHARED != 0,
            header_length: header as usize,
            payload_length: payload as usize,
            call: u64::from_be_bytes([c0, c1, c2, c3, c4, c5, c6, c7]),
        })
    }

    /// Verifies the checksum of an encoded prefix and its header.
    ///
    /// # Errors
    /// `Checksum` if the checksum does not match.
    pub fn verify_checksum(bytes: &[u8; PREFIX_LENGTH], header: &[u8]) -> Result<(), FrameError> {
        let [.., a, b, c, d] = *bytes;
        let found = u32::from_be_bytes([a, b, c, d]);
        let computed = checksum(&bytes[..CRC_OFFSET], header);
        if found == computed { Ok(()) } else { Err(FrameError::Checksum { found, computed }) }
    }
}

fn checksum(prefix: &[u8], header: &[u8]) -> u32 {
    use crc_fast::{CrcAlgorithm, Digest};
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(prefix);
    digest.update(header);
    digest.finalize() as u32
}

/// Writes the correct checksum into the frame at the start of `bytes`, if its prefix and header are present. Returns
/// the frame's length if the whole frame is present.
#[cfg(test)]
pub(crate) fn fix_checksum(bytes: &mut [u8]) -> Option<usize> {
    let prefix = Prefix::decode(bytes.first_chunk()?).ok()?;
    let crc = checksum(&bytes[..CRC_OFFSET], bytes.get(PREFIX_LENGTH..)?.get(..prefix.header_length)?);
    bytes[CRC_OFFSET..PREFIX_LENGTH].copy_from_slice(&crc.to_be_bytes());
    let length = PREFIX_LENGTH + prefix.header_length + prefix.payload_length;
    (length <= bytes.len()).then_some(length)
}

/// Encodes the prefix and header of a frame whose payload has `payload_length` bytes. The caller sends the payload
/// unchanged after them.
///
/// # Errors
/// `TooLarge` if the header or the payload exceeds its maximum length.
pub fn encode_head(
    kind: Kind,
    last: bool,
    call: u64,
    header: &impl Message,
    payload_length: usize,
) -> Result<Bytes, FrameError> {
    encode(kind, if last { FLAG_LAST } else { 0 }, call, header, payload_length)
}

/// Like [`encode_head`], for a frame whose payload refers to slots of shared memory.
///
/// # Errors
/// `TooLarge` if the header or the payload exceeds its maximum length.
pub(crate) fn encode_shared_head(
    kind: Kind,
    last: bool,
    call: u64,
    header: &impl Message,
    payload_length: usize,
) -> Result<Bytes, FrameError> {
    encode(kind, FLAG_SHARED | if last { FLAG_LAST } else { 0 }, call, header, payload_length)
}

fn encode(
    kind: Kind,
    flags: u16,
    call: u64,
    header: &impl Message,
    payload_length: usize,
) -> Result<Bytes, FrameError> {
    let header_length = header.encoded_len();
    if header_length > FRAME_HEADER_MAX || payload_length > FRAME_PAYLOAD_MAX {
        return Err(FrameError::TooLarge { header: header_length as u64, payload: payload_length as u64 });
    }
    let mut bytes = BytesMut::with_capacity(PREFIX_LENGTH + header_length);
    bytes.put_slice(&MAGIC);
    bytes.put_u8(VERSION);
    bytes.put_u8(kind as u8);
    bytes.put_u16(flags);
    bytes.put_u32(header_length as u32);
    bytes.put_u32(payload_length as u32);
    bytes.put_u64(call);
    bytes.put_u32(0);
    header.encode_raw(&mut bytes);
    debug_assert_eq!(bytes.len(), PREFIX_LENGTH + header_length);
    let crc = checksum(&bytes[..CRC_OFFSET], &bytes[PREFIX_LENGTH..]);
    bytes[CRC_OFFSET..PREFIX_LENGTH].copy_from_slice(&crc.to_be_bytes());
    Ok(bytes.freeze())
}

/// A complete received frame. Its payload has not been verified yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// The type of message in the header.
    pub kind: Kind,
    /// Whether this is the last frame of its call in this direction.
    pub last: bool,
    /// Whether the payload refers to slots of the connection's shared memory.
    pub shared: bool,
    /// The ID of the call on its connection.
    pub call: u64,
    /// The encoded protobuf message.
    pub header: Bytes,
    /// The raw payload.
    pub payload: Bytes,
}

#[cfg(test)]
mod tests {
    use ozone_proto::datanode::v1::{Request, WriteChunk, request};
    use proptest::prelude::*;

    use super::*;

    fn sample() -> Request {
        let chunk = WriteChunk { block: 0x0123_4567_89ab_cdef, offset: 16384, crcs: vec![0xdead_beef] };
        Request { request_id: "r1".to_owned(), op: Some(request::Op::WriteChunk(chunk)) }
    }

    fn decode(bytes: &[u8]) -> Result<(Prefix, &[u8]), FrameError> {
        let prefix_bytes: &[u8; PREFIX_LENGTH] = bytes[..PREFIX_LENGTH].try_into().unwrap();
        let prefix = Prefix::decode(prefix_bytes)?;
        let header = &bytes[PREFIX_LENGTH..PREFIX_LENGTH + prefix.header_length];
        Prefix::verify_checksum(prefix_bytes, header)?;
        Ok((prefix, header))
    }

    /// Checks the example in docs/internals/formats/data-frame.md. Changing the example means changing the wire format.
    #[test]
    fn encoding_matches_documented_example() {
        let bytes = encode_head(Kind::Request, true, 7, &sample(), 5).unwrap();
        let document = include_str!("../../../docs/internals/formats/data-frame.md");
        let documented: String = document
            .lines()
            .skip_while(|line| !line.starts_with("```hex"))
            .skip(1)
            .take_while(|line| !line.starts_with("```"))
            .flat_map(|line| line.split('#').next().unwrap_or_default().chars())
            .filter(|c| !c.is_whitespace())
            .collect();
        let written: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(written, documented);
        let (prefix, header) = decode(&bytes).unwrap();
        assert_eq!(
            prefix,
            Prefix {
                kind: Kind::Request,
                last: true,
                shared: false,
                header_length: header.len(),
                payload_length: 5,
                call: 7
            }
        );
        assert_eq!(Request::decode(header).unwrap(), sample());
    }

    #[test]
    fn detects_every_flipped_bit() {
        let good = encode_head(Kind::Request, false, 7, &sample(), 0).unwrap();
        for bit in 0..good.len() * 8 {
            let mut bytes = good.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            // A flipped bit may increase the header length. Pad the input, as a reader would wait for more bytes and
            // then detect the wrong checksum.
            bytes.resize(good.len() + FRAME_HEADER_MAX, 0);
            assert!(decode(&bytes).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn enforces_limits_when_encoding_and_decoding() {
        let header = Request { request_id: "x".repeat(FRAME_HEADER_MAX), op: None };
        assert!(matches!(encode_head(Kind::Request, true, 1, &header, 0), Err(FrameError::TooLarge { .. })));
        assert!(encode_head(Kind::Request, true, 1, &sample(), FRAME_PAYLOAD_MAX).is_ok());
        assert!(encode_head(Kind::Request, true, 1, &sample(), FRAME_PAYLOAD_MAX + 1).is_err());
        let mut bytes = [0; PREFIX_LENGTH];
        bytes.copy_from_slice(&encode_head(Kind::Request, true, 1, &sample(), 0).unwrap()[..PREFIX_LENGTH]);
        bytes[12..16].copy_from_slice(&u32::MAX.to_be_bytes());
        assert!(matches!(Prefix::decode(&bytes), Err(FrameError::TooLarge { .. })));
        assert!(matches!(Prefix::decode(b"GET / HTTP/1.1\r\nHost: a.bc\r\n"), Err(FrameError::Magic(_))));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::array::uniform28(any::<u8>()), start in 0..8_usize, header in prop::collection::vec(any::<u8>(), 0..64)) {
            let mut bytes = bytes;
            let good = [b'O', b'3', b'D', b'F', VERSION, 2, 0, 1];
            bytes[..start].copy_from_slice(&good[..start]);
            if let Ok(prefix) = Prefix::decode(&bytes) {
                prop_assert!(prefix.header_length <= FRAME_HEADER_MAX && prefix.payload_length <= FRAME_PAYLOAD_MAX);
                prop_assert!(Prefix::verify_checksum(&bytes, &header).is_err() || header.len() < 8);
            }
        }

        #[test]
        fn frames_round_trip(call: u64, last: bool, shared: bool, payload in 0..=FRAME_PAYLOAD_MAX, id in "[a-z]{0,40}") {
            let header = Request { request_id: id, op: None };
            let encode = if shared { encode_shared_head } else { encode_head };
            let bytes = encode(Kind::Response, last, call, &header, payload).unwrap();
            let (prefix, rest) = decode(&bytes).unwrap();
            prop_assert_eq!((prefix.call, prefix.last, prefix.shared, prefix.payload_length), (call, last, shared, payload));
            prop_assert_eq!(Request::decode(rest).unwrap(), header);
        }
    }
}
