//! Encodes and decodes log files, as specified in docs/internals/formats/raft-log.md. This module does no I/O. All
//! integers are big-endian.
//!
//! A file consists of a [`Header`] and frames. A frame is the unit that one append writes and one fdatasync makes
//! durable, and consists of a frame header, records and a closing byte. Frames are numbered consecutively across all
//! files, so recovery detects a missing or corrupt frame if any later frame exists.

use bytes::{Buf, BufMut, Bytes};
use crc_fast::{CrcAlgorithm, Digest};
use ozone_common::checksum::crc32c;

use super::Identity;
use crate::core::{Entry, EntryId, HardState, MemberId, Payload, Term};

const FILE_MAGIC: &[u8; 4] = b"O3RL";
/// The version of the log's format.
pub const VERSION: u8 = 1;
/// Size of the file header in bytes, which is the offset of the first frame.
pub(super) const HEADER_BYTES: usize = 128;
const HEADER_USED: usize = 100;
/// Marks a file that restarts the log. The contents of all earlier files are obsolete.
const FLAG_RESET: u8 = 1;

const FRAME_MAGIC: &[u8; 4] = b"O3RF";
/// Size of a frame header in bytes.
pub(super) const FRAME_HEADER_BYTES: usize = 24;
/// Size of a record header in bytes.
pub(super) const RECORD_HEADER_BYTES: usize = 28;
/// Frames start at offsets that are multiples of this many bytes.
pub(super) const ALIGNMENT: usize = 8;
/// The last byte of a frame. It is nonzero so that recovery can distinguish an incomplete write from a complete one.
pub(super) const CLOSING: u8 = 0x5a;
/// LIMIT: Maximum size of a frame in bytes. A larger length in a header is treated as corruption and never allocated.
pub(super) const FRAME_BYTES_MAX: usize = 128 << 20;
/// Size in bytes of the unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// The record kind of a hard state. Entry records use the kind of their payload ([`Payload::kind`]).
const KIND_HARD_STATE: u8 = 0xff;

/// The header of a log file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Header {
    pub identity: Identity,
    /// The file's number. Files are numbered consecutively from 1.
    pub file: u64,
    /// The number of the file's first frame.
    pub first_frame: u64,
    /// The entry that precedes the file's first entry.
    pub previous: EntryId,
    /// The hard state at the time when the file was created.
    pub hard_state: HardState,
    /// A random value that is mixed into frame and record checksums, so that user data cannot be mistaken for a frame.
    pub salt: u32,
    /// Whether this file restarts the log.
    pub reset: bool,
}

impl Header {
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.put_slice(FILE_MAGIC);
        bytes.put_u8(VERSION);
        bytes.put_u8(if self.reset { FLAG_RESET } else { 0 });
        bytes.put_u16(0);
        bytes.put_slice(&self.identity.group);
        bytes.put_u64(self.identity.member.0);
        bytes.put_u64(self.file);
        bytes.put_u64(self.first_frame);
        bytes.put_u64(self.previous.term.0);
        bytes.put_u64(self.previous.index.0);
        bytes.put_u64(self.hard_state.term.0);
        bytes.put_u64(self.hard_state.vote.map_or(0, |member| member.0));
        bytes.put_u32(self.salt);
        bytes.put_bytes(0, HEADER_USED - 4 - bytes.len());
        let checksum = crc32c(&bytes);
        bytes.put_u32(checksum);
        let mut header = [0; HEADER_BYTES];
        header[..HEADER_USED].copy_from_slice(&bytes);
        header
    }

    /// Decodes a header, or returns a description of why it is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let Some((used, mut checksum)) =
            bytes.get(..HEADER_USED).and_then(|used| used.split_at_checked(HEADER_USED - 4))
        else {
            return Err(format!("the file header has {} bytes, expected {HEADER_BYTES}", bytes.len()));
        };
        let mut rest = used;
        let mut magic = [0; 4];
        rest.copy_to_slice(&mut magic);
        if &magic != FILE_MAGIC {
            return Err("the file header has the wrong magic number".into());
        }
        let version = rest.get_u8();
        if version != VERSION {
            return Err(format!("unsupported format version {version}; this build supports version {VERSION}"));
        }
        if crc32c(used) != checksum.get_u32() {
            return Err("checksum mismatch in the file header".into());
        }
        let flags = rest.get_u8();
        rest.advance(2);
        let mut group = [0; 16];
        rest.copy_to_slice(&mut group);
        let member = MemberId(rest.get_u64());
        let file = rest.get_u64();
        let first_frame = rest.get_u64();
        let previous = EntryId::new(rest.get_u64(), rest.get_u64());
        let term = Term(rest.get_u64());
        let vote = rest.get_u64();
        Ok(Self {
            identity: Identity { group, member },
            file,
            first_frame,
            previous,
            hard_state: HardState { term, vote: (vote != 0).then_some(MemberId(vote)) },
            salt: rest.get_u32(),
            reset: flags & FLAG_RESET != 0,
        })
    }
}

/// The header of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct FrameHeader {
    /// The frame's sequence number.
    pub number: u64,
    /// Size of the whole frame in bytes, including this header, the records, the padding and the closing byte.
    pub bytes: usize,
    /// Number of records in the frame.
    pub records: u32,
}

impl FrameHeader {
    pub fn encode(&self, salt: u32) -> [u8; FRAME_HEADER_BYTES] {
        let mut bytes = Vec::with_capacity(FRAME_HEADER_BYTES);
        bytes.put_slice(FRAME_MAGIC);
        bytes.put_u64(self.number);
        bytes.put_u32(self.bytes as u32);
        bytes.put_u32(self.records);
        let checksum = salted_crc(salt, &[&bytes]);
        bytes.put_u32(checksum);
        bytes.try_into().expect("the encoded fields have the size of a frame header")
    }

    pub fn decode(bytes: &[u8], salt: u32) -> Option<Self> {
        let (used, mut checksum) = bytes.get(..FRAME_HEADER_BYTES)?.split_at(FRAME_HEADER_BYTES - 4);
        let mut rest = used.strip_prefix(FRAME_MAGIC)?;
        if salted_crc(salt, &[used]) != checksum.get_u32() {
            return None;
        }
        let header = Self { number: rest.get_u64(), bytes: rest.get_u32() as usize, records: rest.get_u32() };
        let is_valid_size = (FRAME_HEADER_BYTES + ALIGNMENT..=FRAME_BYTES_MAX).contains(&header.bytes);
        (is_valid_size && header.bytes.is_multiple_of(ALIGNMENT)).then_some(header)
    }
}

/// A decoded record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Record {
    /// An entry, which supersedes any earlier-written entries from its index on.
    Entry(Entry),
    /// A hard state, which supersedes the previous one.
    HardState(HardState),
}

/// Encodes the header of a record. Its checksum also covers `body`.
pub(super) fn record_header(kind: u8, id: EntryId, body: &[u8], salt: u32) -> [u8; RECORD_HEADER_BYTES] {
    let mut bytes = Vec::with_capacity(RECORD_HEADER_BYTES);
    bytes.put_u32(body.len() as u32);
    bytes.put_u8(kind);
    bytes.put_bytes(0, 3);
    bytes.put_u64(id.term.0);
    bytes.put_u64(id.index.0);
    let checksum = salted_crc(salt, &[&bytes, body]);
    bytes.put_u32(checksum);
    bytes.try_into().expect("the encoded fields have the size of a record header")
}

/// Encodes a hard state as a complete record.
pub(super) fn hard_state_record(state: HardState, salt: u32) -> Vec<u8> {
    let body = state.vote.map_or(0, |member| member.0).to_be_bytes();
    let id = EntryId { term: state.term, ..EntryId::ZERO };
    [&record_header(KIND_HARD_STATE, id, &body, salt)[..], &body].concat()
}

/// Decodes the record at the start of `bytes`, and returns it with its length.
///
/// Returns `None` if the record is incomplete or fails its checksum, and an error if the checksum matches but the body
/// is invalid.
pub(super) fn decode_record(bytes: &Bytes, salt: u32) -> Option<Result<(Record, usize), String>> {
    let (mut header, after) = bytes.split_at_checked(RECORD_HEADER_BYTES)?;
    let checksummed = &header[..RECORD_HEADER_BYTES - 4];
    let length = header.get_u32() as usize;
    let kind = header.get_u8();
    header.advance(3);
    let id = EntryId::new(header.get_u64(), header.get_u64());
    let body = after.get(..length)?;
    if salted_crc(salt, &[checksummed, body]) != header.get_u32() {
        return None;
    }
    let end = RECORD_HEADER_BYTES + length;
    Some(if kind == KIND_HARD_STATE {
        decode_hard_state(id, body).map(|state| (Record::HardState(state), end))
    } else {
        let payload = Payload::decode(kind, bytes.slice(RECORD_HEADER_BYTES..end));
        payload.map(|payload| (Record::Entry(Entry { id, payload }), end)).map_err(|error| error.to_string())
    })
}

fn decode_hard_state(id: EntryId, mut body: &[u8]) -> Result<HardState, String> {
    let vote = body.try_get_u64().map_err(|_| "the hard state record is too short to contain a vote".to_owned())?;
    Ok(HardState { term: id.term, vote: (vote != 0).then_some(MemberId(vote)) })
}

/// Returns the number of bytes of padding, including the closing byte, that follow `bytes` bytes of header and records.
pub(super) fn closing_bytes(bytes: usize) -> usize {
    (bytes + 1).next_multiple_of(ALIGNMENT) - bytes
}

fn salted_crc(salt: u32, parts: &[&[u8]]) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(&salt.to_be_bytes());
    parts.iter().for_each(|part| digest.update(part));
    digest.finalize() as u32
}

/// Returns whether an invalid frame can be a torn write, left by a power loss or a killed process.
///
/// Frames are written over zeros, so a torn frame still has zeros in at least one sector or at its end. An invalid
/// frame without such zeros was corrupted after it was written.
///
/// `rest` contains the file's bytes from the start of the frame, which is at `offset`. `header` is the frame's header,
/// if that could be decoded.
pub(super) fn may_be_torn(rest: &[u8], offset: u64, header: Option<FrameHeader>) -> bool {
    let is_zero = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
    let Some(header) = header else {
        // The header and the rest of its sector are written atomically, so a torn header is either all zeros or
        // followed only by zeros (if the write stopped inside it). A header can also span two sectors, and either of
        // them may be the unwritten one.
        let (head, after) = rest.split_at(rest.len().min(FRAME_HEADER_BYTES));
        let (first, second) = head.split_at(head.len().min(SECTOR_BYTES - (offset % SECTOR_BYTES as u64) as usize));
        return is_zero(first) || (!second.is_empty() && is_zero(second)) || is_zero(after);
    };
    let Some(frame) = rest.get(..header.bytes) else { return true };
    if frame.last() == Some(&0) {
        return true;
    }
    let first = SECTOR_BYTES - (offset % SECTOR_BYTES as u64) as usize;
    let (head, after) = frame.split_at(first.min(frame.len()));
    is_zero(head) || after.chunks(SECTOR_BYTES).any(is_zero)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn header() -> Header {
        Header {
            identity: Identity { group: *b"group of one (om", member: MemberId(7) },
            file: 3,
            first_frame: 12,
            previous: EntryId::new(2, 40),
            hard_state: HardState { term: Term(2), vote: Some(MemberId(7)) },
            salt: 0xdead_beef,
            reset: false,
        }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes
            .chunks(16)
            .map(|line| line.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" "))
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// Checks that the examples in docs/internals/formats/raft-log.md match the encoder's output.
    #[test]
    fn documented_examples_match_the_encoding() {
        let doc = include_str!("../../../../docs/internals/formats/raft-log.md");
        let header = header();
        assert_eq!(Header::decode(&header.encode()).unwrap(), header);
        let mut frame = hard_state_record(header.hard_state, header.salt);
        let entry = Entry { id: EntryId::new(2, 41), payload: Payload::Data(Bytes::from_static(b"rows")) };
        frame.extend(record_header(entry.payload.kind(), entry.id, b"rows", header.salt));
        frame.extend(b"rows");
        let bytes = FRAME_HEADER_BYTES + frame.len();
        let padding = closing_bytes(bytes);
        frame.resize(frame.len() + padding - 1, 0);
        frame.push(CLOSING);
        let frame_header = FrameHeader { number: 12, bytes: bytes + padding, records: 2 };
        let frame = [&frame_header.encode(header.salt)[..], &frame].concat();
        assert_eq!(FrameHeader::decode(&frame, header.salt), Some(frame_header));
        for example in [hex(&header.encode()), hex(&frame)] {
            assert!(doc.contains(&example), "docs/internals/formats/raft-log.md should show\n{example}");
        }
    }

    #[test]
    fn header_errors_describe_the_problem() {
        let good = header().encode();
        let check = |offset: usize, expected: &str| {
            let mut bytes = good;
            bytes[offset] ^= 1;
            assert!(Header::decode(&bytes).unwrap_err().contains(expected), "{offset}");
        };
        check(0, "wrong magic number");
        check(4, "version 0");
        check(20, "checksum");
        check(HEADER_USED - 1, "checksum");
        assert!(Header::decode(&good[..50]).unwrap_err().contains("50 bytes"));
    }

    #[test]
    fn header_is_torn_if_any_of_its_sectors_is_unwritten() {
        for offset in (0..SECTOR_BYTES as u64).step_by(ALIGNMENT) {
            let whole = [0xa5; FRAME_HEADER_BYTES + 40];
            assert!(!may_be_torn(&whole, offset, None), "a fully written but invalid frame is corrupt");
            let end = (SECTOR_BYTES - offset as usize).min(whole.len());
            let (mut first, mut later) = (whole, whole);
            first[..end].fill(0);
            assert!(may_be_torn(&first, offset, None), "first sector unwritten, offset {offset}");
            later[end..].fill(0);
            // A header that fits entirely in the first sector can be decoded without the second.
            assert!(
                end >= FRAME_HEADER_BYTES || may_be_torn(&later, offset, None),
                "second sector unwritten, offset {offset}"
            );
        }
    }

    proptest! {
        #[test]
        fn records_round_trip_and_detect_a_flipped_bit(
            term in any::<u64>(), index in any::<u64>(), body in proptest::collection::vec(any::<u8>(), 0..40), salt in any::<u32>(),
            bit in any::<proptest::sample::Index>(),
        ) {
            let entry = Entry { id: EntryId::new(term, index), payload: Payload::Data(body.clone().into()) };
            let mut bytes = record_header(entry.payload.kind(), entry.id, &body, salt).to_vec();
            bytes.extend(&body);
            let length = bytes.len();
            prop_assert_eq!(decode_record(&bytes.clone().into(), salt), Some(Ok((Record::Entry(entry), length))));
            let bit = bit.index(length * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(decode_record(&bytes.into(), salt), None);
        }

        #[test]
        fn rejects_random_bytes_without_panicking(bytes in proptest::collection::vec(any::<u8>(), 0..200), salt in any::<u32>()) {
            prop_assert_eq!(FrameHeader::decode(&bytes, salt), None);
            prop_assert_eq!(decode_record(&bytes.clone().into(), salt), None);
            prop_assert!(Header::decode(&bytes).is_err());
            may_be_torn(&bytes, 77, None);
        }
    }
}
