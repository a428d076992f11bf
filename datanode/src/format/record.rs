//! The records that make up a segment file. This module does no I/O. docs/internals/formats/segment.md specifies the
//! format, and a test in this module checks its example.
//!
//! Each record stores its kind, position and segment number, protected by its own CRC32C. A scan can therefore start at
//! any record, and never mistakes a misdirected write or stale bytes of another file for data.
//!
//! Each record also stores `durable_to`, the number of bytes of the segment that were synced when the record was
//! written. This distinguishes a torn tail from corruption: invalid bytes below the `durable_to` of any later record
//! were once durable, so they are corruption and not an incomplete write.

use ozone_common::checksum::{crc32c, first_mismatch};
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::limits::{BLOCK_LENGTH_MAX, BYTES_PER_CHECKSUM, FRAME_PAYLOAD_MAX};

/// Length in bytes of the fixed part of a record header, which [`Header::words`] follows.
pub(crate) const HEADER_BYTES: usize = 48;
/// Alignment of records within a segment, in bytes.
pub(crate) const RECORD_ALIGN: u64 = 8;
/// Alignment of the payloads of [`Header::paged`] records, which lets hole punching free their pages.
pub(crate) const PAGE: u64 = 4096;
/// LIMIT: maximum number of 32-bit words after a header, enough for the checksums of the largest chunk.
pub(crate) const WORDS_MAX: usize = FRAME_PAYLOAD_MAX / BYTES_PER_CHECKSUM;
/// LIMIT: maximum length of a segment in bytes, because positions are stored as 32-bit counts of 8-byte units.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 1 << 35;

const MAGIC: u32 = u32::from_le_bytes(*b"O3R1");
const FLAG_PAGED: u8 = 1;

const _: () = assert!(WORDS_MAX <= u16::MAX as usize);
const _: () = assert!(BLOCK_LENGTH_MAX <= u32::MAX as u64);

/// The type of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Kind {
    /// A complete, final block. The words are the checksums of the payload.
    Put = 1,
    /// Bytes `offset..offset + length` of a block. The words are the checksums of the payload.
    Chunk = 2,
    /// Makes the block final at `length`.
    Finish = 3,
    /// Makes the block final at `length` under `epoch`, even if it was longer. If the seal truncates a checksum window,
    /// the only word is the checksum of the shortened window.
    Seal = 4,
    /// Promises to reject writes of the block below `epoch`.
    Promise = 5,
    /// Permanently deletes `length` blocks, starting with this one. The words are the delete transaction ID, low half
    /// first.
    Tombstone = 6,
    /// Drops the data of an unfinished block because the replica is closing.
    Discard = 7,
    /// Ends the segment. All earlier records are durable.
    End = 8,
    /// Padding of `length` bytes, up to the next page boundary.
    Fill = 9,
}

impl Kind {
    fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Put,
            2 => Self::Chunk,
            3 => Self::Finish,
            4 => Self::Seal,
            5 => Self::Promise,
            6 => Self::Tombstone,
            7 => Self::Discard,
            8 => Self::End,
            9 => Self::Fill,
            _ => return None,
        })
    }

    /// Returns whether a payload follows the header and its words.
    pub(crate) fn has_payload(self) -> bool {
        matches!(self, Self::Put | Self::Chunk)
    }
}

/// A record without its payload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Header {
    pub kind: Kind,
    /// Whether the payload starts at a multiple of [`PAGE`].
    pub paged: bool,
    pub epoch: u32,
    /// The block that the record applies to. `End` and `Fill` records use local number 0 of the container.
    pub block: BlockId,
    /// Offset of the payload within the block.
    pub offset: u32,
    /// The payload length (`Put`, `Chunk`), block length (`Finish`, `Seal`), number of blocks (`Tombstone`) or padding
    /// length (`Fill`).
    pub length: u32,
    /// Number of bytes of the segment that were durable when this record was written.
    pub durable_to: u64,
    /// Position of this record in the segment.
    pub position: u64,
    pub segment: u32,
    /// CRC32C of the block up to the end of this payload, or up to `length` if there is no payload.
    pub block_crc: u32,
    /// The variable part of the header. [`Kind`] documents its meaning for each type of record.
    pub words: Vec<u32>,
}

impl Header {
    /// Creates a record that applies to the segment and not to a block: `End` or `Fill`.
    pub(crate) fn for_segment(
        kind: Kind,
        container: ContainerId,
        segment: u32,
        position: u64,
        durable_to: u64,
        length: u32,
    ) -> Self {
        let block = container.first_block();
        let words = Vec::new();
        Self {
            kind,
            paged: false,
            epoch: 0,
            block,
            offset: 0,
            length,
            durable_to,
            position,
            segment,
            block_crc: 0,
            words,
        }
    }

    /// Returns the position of the payload in the segment.
    pub(crate) fn payload_start(&self) -> u64 {
        payload_start(self.paged, self.position, self.words.len())
    }

    /// Returns the length of the payload or, for a `Fill`, of the padding.
    pub(crate) fn payload_bytes(&self) -> u64 {
        if self.kind.has_payload() || self.kind == Kind::Fill { u64::from(self.length) } else { 0 }
    }

    /// Returns the position of the next record.
    pub(crate) fn end(&self) -> u64 {
        (self.payload_start() + self.payload_bytes()).next_multiple_of(RECORD_ALIGN)
    }

    /// Appends the encoded header and words to `into`, followed by the padding before a page-aligned payload.
    pub(crate) fn encode(&self, into: &mut Vec<u8>) {
        debug_assert!(self.position.is_multiple_of(RECORD_ALIGN) && self.durable_to.is_multiple_of(RECORD_ALIGN));
        let from = into.len();
        into.extend_from_slice(&MAGIC.to_le_bytes());
        into.extend_from_slice(&[0; 4]);
        into.push(self.kind as u8);
        into.push(if self.paged { FLAG_PAGED } else { 0 });
        into.extend_from_slice(&(self.words.len() as u16).to_le_bytes());
        into.extend_from_slice(&self.epoch.to_le_bytes());
        into.extend_from_slice(&self.block.get().to_le_bytes());
        into.extend_from_slice(&self.offset.to_le_bytes());
        into.extend_from_slice(&self.length.to_le_bytes());
        into.extend_from_slice(&((self.durable_to / RECORD_ALIGN) as u32).to_le_bytes());
        into.extend_from_slice(&((self.position / RECORD_ALIGN) as u32).to_le_bytes());
        into.extend_from_slice(&self.block_crc.to_le_bytes());
        into.extend_from_slice(&self.segment.to_le_bytes());
        for word in &self.words {
            into.extend_from_slice(&word.to_le_bytes());
        }
        let crc = crc32c(&into[from + 8..]);
        into[from + 4..from + 8].copy_from_slice(&crc.to_le_bytes());
        let start = self.payload_start() - self.position;
        into.resize(from + start as usize, 0);
    }

    /// Returns the combined length of the header and its words, given the first [`HEADER_BYTES`] of a record. Returns
    /// `None` if `bytes` is not the start of a record.
    pub(crate) fn encoded_length(bytes: &[u8]) -> Option<usize> {
        if u32_at(bytes, 0)? != MAGIC {
            return None;
        }
        let words = usize::from(u16::from_le_bytes(bytes.get(10..12)?.try_into().ok()?));
        (words <= WORDS_MAX).then_some(HEADER_BYTES + 4 * words)
    }

    /// Decodes the record at the start of `bytes`, which were read at `position` of the given segment. Ignores trailing
    /// bytes. Returns `None` if the record is incomplete or corrupt, or belongs to another location.
    pub(crate) fn decode(bytes: &[u8], container: ContainerId, segment: u32, position: u64) -> Option<Self> {
        let bytes = bytes.get(..Self::encoded_length(bytes)?)?;
        if u32_at(bytes, 4)? != crc32c(&bytes[8..]) {
            return None;
        }
        let block = BlockId::new(u64::from_le_bytes(bytes.get(16..24)?.try_into().ok()?))?;
        let header = Self {
            kind: Kind::from_number(bytes[8])?,
            paged: bytes[9] == FLAG_PAGED,
            epoch: u32_at(bytes, 12)?,
            block,
            offset: u32_at(bytes, 24)?,
            length: u32_at(bytes, 28)?,
            durable_to: u64::from(u32_at(bytes, 32)?) * RECORD_ALIGN,
            position: u64::from(u32_at(bytes, 36)?) * RECORD_ALIGN,
            block_crc: u32_at(bytes, 40)?,
            segment: u32_at(bytes, 44)?,
            words: bytes[HEADER_BYTES..].as_chunks::<4>().0.iter().filter_map(|word| u32_at(word, 0)).collect(),
        };
        let location_matches =
            header.position == position && header.segment == segment && block.container() == container;
        (location_matches && bytes[9] & !FLAG_PAGED == 0 && header.is_valid()).then_some(header)
    }

    /// Returns whether the fields satisfy the invariants of the format.
    fn is_valid(&self) -> bool {
        let windows = (self.length as usize).div_ceil(BYTES_PER_CHECKSUM);
        let (offset, length) = (u64::from(self.offset), u64::from(self.length));
        let valid_for_kind = match self.kind {
            Kind::Put => self.words.len() == windows && offset == 0,
            Kind::Chunk => self.words.len() == windows && offset + length <= BLOCK_LENGTH_MAX && windows > 0,
            Kind::Finish => self.words.is_empty() && length <= BLOCK_LENGTH_MAX,
            Kind::Seal => self.words.len() <= 1 && length <= BLOCK_LENGTH_MAX,
            Kind::Promise | Kind::Discard | Kind::End => self.words.is_empty(),
            Kind::Fill => self.words.is_empty() && length < PAGE,
            Kind::Tombstone => {
                self.words.len() == 2
                    && length > 0
                    && u64::from(self.block.local()) + length <= 1 << ozone_common::id::LOCAL_BITS
            }
        };
        valid_for_kind && self.durable_to <= self.position && (self.kind.has_payload() || !self.paged)
    }

    /// Returns whether `payload` has the expected length and matches the checksums in the words.
    pub(crate) fn payload_matches(&self, payload: &[u8]) -> bool {
        payload.len() as u64 == self.payload_bytes() && first_mismatch(payload, &self.words).is_none()
    }

    /// Returns the delete transaction ID of a tombstone.
    pub(crate) fn transaction(&self) -> u64 {
        match self.words[..] {
            [low, high] => u64::from(low) | u64::from(high) << 32,
            _ => 0,
        }
    }
}

fn payload_start(paged: bool, position: u64, words: usize) -> u64 {
    let header_end = position + (HEADER_BYTES + 4 * words) as u64;
    if paged { header_end.next_multiple_of(PAGE) } else { header_end }
}

/// Returns the length of a [`Kind::Fill`] at `position` that ends at a page boundary, or `None` if `position` is
/// already page-aligned.
pub(crate) fn fill_length(position: u64) -> Option<u32> {
    let end = (position + HEADER_BYTES as u64).next_multiple_of(PAGE);
    (!position.is_multiple_of(PAGE)).then_some((end - position) as u32 - HEADER_BYTES as u32)
}

/// The space that a record with a payload occupies in its segment, computed without reading the record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Extent {
    pub payload_start: u64,
    /// Position of the next record.
    pub end: u64,
}

impl Extent {
    /// Computes the extent of the record at `position` with `length` bytes of payload.
    pub(crate) fn new(paged: bool, position: u64, length: u32) -> Self {
        let payload_start = payload_start(paged, position, (length as usize).div_ceil(BYTES_PER_CHECKSUM));
        Self { payload_start, end: (payload_start + u64::from(length)).next_multiple_of(RECORD_ALIGN) }
    }

    /// Returns the range of the payload and its padding.
    pub(crate) fn payload(&self) -> std::ops::Range<u64> {
        self.payload_start..self.end
    }
}

/// Encodes a delete transaction ID as the words of a tombstone.
pub(crate) fn transaction_words(transaction: u64) -> Vec<u32> {
    vec![transaction as u32, (transaction >> 32) as u32]
}

/// The header of a segment file. It identifies the segment, so that a file in the wrong directory is detected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentHeader {
    pub container: ContainerId,
    pub segment: u32,
    pub paged: bool,
}

/// Length of a [`SegmentHeader`] in bytes. The first record follows it.
pub(crate) const SEGMENT_HEADER_BYTES: u64 = 32;
const SEGMENT_MAGIC: &[u8; 8] = b"O3SEGM\0\x01";
/// The version of the segment format, which ends the magic number.
pub const SEGMENT_FORMAT_VERSION: u8 = SEGMENT_MAGIC[7];

impl SegmentHeader {
    pub(crate) fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES as usize] {
        let mut bytes = [0; SEGMENT_HEADER_BYTES as usize];
        bytes[..8].copy_from_slice(SEGMENT_MAGIC);
        bytes[8..16].copy_from_slice(&self.container.get().to_le_bytes());
        bytes[16..20].copy_from_slice(&self.segment.to_le_bytes());
        bytes[20] = u8::from(self.paged);
        let crc = crc32c(&bytes[..28]);
        bytes[28..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..SEGMENT_HEADER_BYTES as usize)?;
        if &bytes[..8] != SEGMENT_MAGIC || u32_at(bytes, 28)? != crc32c(&bytes[..28]) {
            return None;
        }
        let container = ContainerId::new(u64::from_le_bytes(bytes[8..16].try_into().ok()?))?;
        Some(Self { container, segment: u32_at(bytes, 16)?, paged: bytes[20] == 1 })
    }
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use ozone_common::checksum::windows;
    use proptest::prelude::*;

    use super::*;

    fn container() -> ContainerId {
        ContainerId::new(7).unwrap()
    }

    fn put(payload: &[u8], paged: bool) -> Header {
        Header {
            kind: Kind::Put,
            paged,
            epoch: 3,
            block: container().block(9).unwrap(),
            offset: 0,
            length: payload.len() as u32,
            durable_to: 64,
            position: 4160,
            segment: 2,
            block_crc: crc32c(payload),
            words: windows(payload),
        }
    }

    fn encode_record(header: &Header, payload: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        header.encode(&mut bytes);
        bytes.extend_from_slice(payload);
        bytes
    }

    /// Returns whether `bytes` contains a complete, valid record, including its payload.
    fn is_valid_record(bytes: &[u8], position: u64) -> bool {
        let Some(header) = Header::decode(bytes, container(), 2, position) else { return false };
        let start = (header.payload_start() - position) as usize;
        bytes.get(start..start + header.payload_bytes() as usize).is_some_and(|p| header.payload_matches(p))
    }

    #[test]
    fn detects_every_flipped_bit() {
        for paged in [false, true] {
            let payload: Vec<u8> = (0..300u32).map(|i| i as u8).collect();
            let header = put(&payload, paged);
            let bytes = encode_record(&header, &payload);
            assert!(is_valid_record(&bytes, header.position));
            let padding = HEADER_BYTES + 4 * header.words.len()..(header.payload_start() - header.position) as usize;
            for bit in 0..bytes.len() * 8 {
                if padding.contains(&(bit / 8)) {
                    continue;
                }
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(!is_valid_record(&flipped, header.position), "bit {bit}");
            }
        }
    }

    #[test]
    fn rejects_record_at_wrong_location() {
        let header = put(b"abc", false);
        let bytes = encode_record(&header, b"abc");
        assert!(Header::decode(&bytes, container(), 2, 4160).is_some());
        assert!(Header::decode(&bytes, container(), 2, 4168).is_none());
        assert!(Header::decode(&bytes, container(), 3, 4160).is_none());
        assert!(Header::decode(&bytes, ContainerId::new(8).unwrap(), 2, 4160).is_none());
    }

    #[test]
    fn small_object_has_56_bytes_of_overhead() {
        let header = put(&[0; 4096], false);
        assert_eq!(header.end() - header.position, 4096 + 56);
    }

    #[test]
    fn encoding_matches_documented_example() {
        let text = include_str!("../../../docs/internals/formats/segment.md");
        let hex: String = text
            .split("```hex\n")
            .nth(1)
            .and_then(|rest| rest.split("```").next())
            .expect("segment.md should contain a hex example")
            .lines()
            .map(|line| line.split('#').next().unwrap_or(""))
            .collect();
        let digits: Vec<u8> = hex.bytes().filter(u8::is_ascii_hexdigit).collect();
        let value = |digit: u8| (digit as char).to_digit(16).unwrap() as u8;
        let bytes: Vec<u8> = digits.chunks(2).map(|pair| value(pair[0]) << 4 | value(pair[1])).collect();
        let head = SegmentHeader { container: container(), segment: 2, paged: false };
        let header = Header { position: 32, durable_to: 32, ..put(b"123456789", false) };
        let mut expected = head.encode().to_vec();
        header.encode(&mut expected);
        expected.extend_from_slice(b"123456789");
        expected.resize(header.end() as usize, 0);
        let hex_dump: Vec<String> =
            expected.chunks(8).map(|c| c.iter().map(|b| format!("{b:02x} ")).collect()).collect();
        assert_eq!(bytes, expected, "\n{}", hex_dump.join("\n"));
        assert_eq!(SegmentHeader::decode(&bytes), Some(head));
    }

    fn arbitrary_header() -> impl Strategy<Value = Header> {
        let fields = (1..=9u8, any::<bool>(), any::<u32>(), 0..1u32 << 24, any::<u32>(), any::<u64>(), any::<u32>());
        fields.prop_map(|(kind, paged, epoch, local, crc, transaction, segment)| {
            let kind = Kind::from_number(kind).unwrap();
            let length = match kind {
                Kind::Tombstone => 1,
                Kind::Put | Kind::Chunk => 1 + epoch % (1 << 20),
                Kind::Fill => epoch % PAGE as u32,
                _ => epoch % (1 << 28),
            };
            let words = match kind {
                Kind::Put | Kind::Chunk => vec![crc; (length as usize).div_ceil(BYTES_PER_CHECKSUM)],
                Kind::Tombstone => transaction_words(transaction),
                _ => Vec::new(),
            };
            let position = (transaction % (1 << 30)) * 8;
            Header {
                kind,
                paged: paged && kind.has_payload(),
                epoch,
                block: container().block(local).unwrap(),
                offset: if kind == Kind::Chunk { crc % (1 << 20) } else { 0 },
                length,
                durable_to: position / 16 * 8,
                position,
                segment,
                block_crc: crc,
                words,
            }
        })
    }

    #[test]
    fn fill_ends_at_page_boundary() {
        for position in (0..2 * PAGE).step_by(RECORD_ALIGN as usize) {
            let Some(length) = fill_length(position) else {
                assert!(position.is_multiple_of(PAGE));
                continue;
            };
            let fill = Header { kind: Kind::Fill, position, length, words: Vec::new(), ..put(b"", false) };
            assert!(fill.end().is_multiple_of(PAGE) && fill.end() - position < PAGE + HEADER_BYTES as u64);
        }
    }

    proptest! {
        #[test]
        fn round_trip(header in arbitrary_header()) {
            let mut bytes = Vec::new();
            header.encode(&mut bytes);
            prop_assert_eq!(bytes.len() as u64, header.payload_start() - header.position);
            prop_assert!(header.position + (HEADER_BYTES + 4 * header.words.len()) as u64 <= header.payload_start());
            prop_assert!(header.end().is_multiple_of(RECORD_ALIGN));
            if header.kind.has_payload() {
                let extent = Extent::new(header.paged, header.position, header.length);
                prop_assert_eq!((extent.payload_start, extent.end), (header.payload_start(), header.end()));
            }
            let decoded = Header::decode(&bytes, container(), header.segment, header.position);
            prop_assert_eq!(decoded, Some(header));
        }

        #[test]
        fn arbitrary_bytes_never_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..200), magic: bool) {
            if magic && bytes.len() >= 12 {
                bytes[..4].copy_from_slice(&MAGIC.to_le_bytes());
                bytes[11] = 0;
                // Store a valid checksum, so that decoding goes on to validate the fields.
                if let Some(needed) = Header::encoded_length(&bytes).filter(|needed| *needed <= bytes.len()) {
                    let crc = crc32c(&bytes[8..needed]);
                    bytes[4..8].copy_from_slice(&crc.to_le_bytes());
                }
            }
            let _ = SegmentHeader::decode(&bytes);
            if let Some(header) = Header::decode(&bytes, container(), 1, 8) {
                prop_assert!(header.end() > 8);
            }
        }
    }
}
