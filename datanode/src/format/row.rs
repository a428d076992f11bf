//! The rows of the block index, which maps blocks to their records. This module does no I/O.
//! docs/internals/formats/segment.md lists the tables.
//!
//! Keys are big-endian, so that a container's rows are adjacent and one scan reads a range of blocks. Values are
//! little-endian fields in a fixed order, which are fast to decode, because every small read needs a lookup.

use bytes::Bytes;
use ozone_common::id::{BlockId, ContainerId};
use ozone_kvstore::{Table, TableOptions};

use super::record::{RECORD_ALIGN, SEGMENT_BYTES_MAX};

/// Block id → [`BlockRow`].
pub(crate) const BLOCKS: Table = Table("block");
/// Block id ‖ offset (u32) → [`ChunkRow`], for blocks that were written in chunks.
pub(crate) const CHUNKS: Table = Table("piece");
/// Block id → empty value, for each block that is not final.
pub(crate) const UNFINISHED: Table = Table("unfinished");
/// First deleted block id → count (u32). The ranges of a container neither overlap nor adjoin.
pub(crate) const TOMBSTONES: Table = Table("tombstone");
/// Container ‖ segment (u32) → [`SegmentRow`].
pub(crate) const SEGMENTS: Table = Table("segment");
/// Container → [`CountsRow`].
pub(crate) const COUNTS: Table = Table("counts");
/// Container ‖ segment (u32) ‖ start (u64) → length (u64): pages of deleted blocks that await hole punching.
pub(crate) const HOLES: Table = Table("hole");

/// All tables of the index, with their options.
pub(crate) const TABLES: &[(Table, TableOptions)] = &[
    (BLOCKS, TableOptions::Rows),
    (CHUNKS, TableOptions::Rows),
    (UNFINISHED, TableOptions::Rows),
    (TOMBSTONES, TableOptions::Rows),
    (SEGMENTS, TableOptions::Rows),
    (COUNTS, TableOptions::Rows),
    (HOLES, TableOptions::Queue),
];

/// The location of a record within a replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct RecordLocation {
    pub segment: u32,
    /// Position in the segment, a multiple of 8.
    pub position: u64,
}

/// Describes how a seal truncated a block, which may then end in the middle of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Truncation {
    /// Length of the block before the truncation. For a [`BlockLayout::Whole`], this is the payload length of its
    /// record.
    pub stored_length: u32,
    /// CRC32C of the remainder of the last checksum window, or `None` if the block ends at a window boundary.
    pub last_window_crc: Option<u32>,
}

/// How a block's data is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BlockLayout {
    /// In a single record.
    Whole(RecordLocation),
    /// In the chunk records that [`CHUNKS`] lists.
    Chunks,
}

/// The index row of a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BlockRow {
    /// Whether the block is finished or sealed.
    pub is_final: bool,
    /// The epoch under which the block was written or sealed.
    pub epoch: u32,
    /// Writes below this epoch are rejected. At least `epoch`.
    pub promised: u32,
    pub length: u32,
    /// CRC32C of the block's `length` bytes.
    pub crc: u32,
    pub layout: BlockLayout,
    pub truncation: Option<Truncation>,
    /// The segment with the block's latest `Finish`, `Seal` or `Promise` record, if there is one.
    pub ended_in: Option<u32>,
}

const FINAL: u8 = 1;
const WHOLE: u8 = 2;
const TRUNCATED: u8 = 4;
const TRUNCATED_WINDOW: u8 = 8;
const ENDED: u8 = 16;
const PROMISED: u8 = 32;

impl BlockRow {
    /// The row of a block that has no data and no promised epoch.
    pub(crate) const EMPTY: Self = Self {
        is_final: false,
        epoch: 0,
        promised: 0,
        length: 0,
        crc: 0,
        layout: BlockLayout::Chunks,
        truncation: None,
        ended_in: None,
    };

    pub(crate) fn encode(&self) -> Bytes {
        let mut flags = if self.is_final { FINAL } else { 0 };
        let mut bytes = Vec::with_capacity(40);
        bytes.push(0);
        for field in [self.epoch, self.length, self.crc] {
            bytes.extend_from_slice(&field.to_le_bytes());
        }
        if let BlockLayout::Whole(location) = self.layout {
            flags |= WHOLE;
            encode_location(&mut bytes, location);
        }
        if let Some(truncation) = self.truncation {
            flags |= TRUNCATED;
            bytes.extend_from_slice(&truncation.stored_length.to_le_bytes());
            if let Some(crc) = truncation.last_window_crc {
                flags |= TRUNCATED_WINDOW;
                bytes.extend_from_slice(&crc.to_le_bytes());
            }
        }
        if let Some(segment) = self.ended_in {
            flags |= ENDED;
            bytes.extend_from_slice(&segment.to_le_bytes());
        }
        if self.promised > self.epoch {
            flags |= PROMISED;
            bytes.extend_from_slice(&self.promised.to_le_bytes());
        }
        bytes[0] = flags;
        bytes.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (flags, rest) = bytes.split_first()?;
        let mut fields = FieldReader(rest);
        let epoch = fields.u32()?;
        let length = fields.u32()?;
        let crc = fields.u32()?;
        let layout = if flags & WHOLE != 0 { BlockLayout::Whole(fields.location()?) } else { BlockLayout::Chunks };
        let truncation = match flags & TRUNCATED {
            0 => None,
            _ => {
                let stored_length = fields.u32()?;
                let last_window_crc = if flags & TRUNCATED_WINDOW != 0 { Some(fields.u32()?) } else { None };
                Some(Truncation { stored_length, last_window_crc })
            }
        };
        let ended_in = if flags & ENDED != 0 { Some(fields.u32()?) } else { None };
        let promised = if flags & PROMISED != 0 { fields.u32()? } else { epoch };
        fields.end()?;
        Some(Self { is_final: flags & FINAL != 0, epoch, promised, length, crc, layout, truncation, ended_in })
    }

    /// Returns the payload length on disk of a single-record block, including any bytes that a seal truncated.
    pub(crate) fn stored_length(&self) -> u32 {
        self.truncation.map_or(self.length, |truncation| truncation.stored_length)
    }
}

/// The index row of a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ChunkRow {
    pub location: RecordLocation,
    /// Length of the chunk's payload on disk, in bytes.
    pub length: u32,
    /// CRC32C of the block up to the end of this chunk.
    pub block_crc: u32,
}

impl ChunkRow {
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(16);
        encode_location(&mut bytes, self.location);
        bytes.extend_from_slice(&self.length.to_le_bytes());
        bytes.extend_from_slice(&self.block_crc.to_le_bytes());
        bytes.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = FieldReader(bytes);
        let row = Self { location: fields.location()?, length: fields.u32()?, block_crc: fields.u32()? };
        fields.end()?;
        Some(row)
    }
}

/// The index row of a segment, which records how much of the segment the index covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct SegmentRow {
    /// Records before this position are durable in the segment and applied to the index.
    pub synced: u64,
    /// Records before this position are applied to the index. A power failure may lose the records from `synced` on.
    pub applied: u64,
    /// Total size in bytes of the live records, which compaction must keep.
    pub live: u64,
}

impl SegmentRow {
    pub(crate) fn encode(&self) -> Bytes {
        let fields = [self.synced, self.applied, self.live];
        fields.iter().flat_map(|field| field.to_le_bytes()).collect::<Vec<u8>>().into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = FieldReader(bytes);
        let row = Self { synced: fields.u64()?, applied: fields.u64()?, live: fields.u64()? };
        fields.end()?;
        Some(row)
    }
}

/// The totals of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct CountsRow {
    /// Total length of the final blocks in bytes.
    pub used: u64,
    /// Number of final blocks.
    pub blocks: u64,
    /// The highest delete transaction that has been applied.
    pub delete_sequence: u64,
    /// Digest of the blocks and tombstones. Maintained once the replica is closed.
    pub digest: Option<[u8; 32]>,
    /// Number of block ids that have a tombstone.
    pub deleted: u64,
    /// Wrapping sum of [`id_hash`] over the final blocks. Unlike the digest, it is equal on all shards.
    pub ids: u32,
    /// Whether the row was stored in the short form, without `deleted` and `ids`. Recovery computes those two fields.
    pub needs_recount: bool,
}

/// Returns the contribution of a block to [`CountsRow::ids`]: the upper half of SplitMix64's finalizer.
pub(crate) const fn id_hash(block: BlockId) -> u32 {
    let mixed = (block.get() ^ block.get() >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed >> 32) as u32
}

impl CountsRow {
    pub(crate) fn encode(&self) -> Bytes {
        let fields = [self.used, self.blocks, self.delete_sequence];
        let mut bytes: Vec<u8> = fields.iter().flat_map(|field| field.to_le_bytes()).collect();
        bytes.extend_from_slice(self.digest.as_ref().map_or(&[], |digest| &digest[..]));
        if !self.needs_recount {
            bytes.extend_from_slice(&self.deleted.to_le_bytes());
            bytes.extend_from_slice(&self.ids.to_le_bytes());
        }
        bytes.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = FieldReader(bytes);
        let used = fields.u64()?;
        let blocks = fields.u64()?;
        let delete_sequence = fields.u64()?;
        let (digest, mut fields) = match fields.0.split_first_chunk::<32>() {
            Some((digest, rest)) => (Some(*digest), FieldReader(rest)),
            None => (None, fields),
        };
        let needs_recount = fields.0.is_empty();
        let (deleted, ids) = if needs_recount { (0, 0) } else { (fields.u64()?, fields.u32()?) };
        fields.end()?;
        Some(Self { used, blocks, delete_sequence, digest, deleted, ids, needs_recount })
    }
}

fn encode_location(bytes: &mut Vec<u8>, location: RecordLocation) {
    debug_assert!(location.position < SEGMENT_BYTES_MAX);
    bytes.extend_from_slice(&location.segment.to_le_bytes());
    bytes.extend_from_slice(&((location.position / RECORD_ALIGN) as u32).to_le_bytes());
}

struct FieldReader<'a>(&'a [u8]);

impl FieldReader<'_> {
    fn u32(&mut self) -> Option<u32> {
        let (field, rest) = self.0.split_first_chunk::<4>()?;
        self.0 = rest;
        Some(u32::from_le_bytes(*field))
    }
    fn u64(&mut self) -> Option<u64> {
        Some(u64::from(self.u32()?) | u64::from(self.u32()?) << 32)
    }
    fn location(&mut self) -> Option<RecordLocation> {
        Some(RecordLocation { segment: self.u32()?, position: u64::from(self.u32()?) * RECORD_ALIGN })
    }
    fn end(&self) -> Option<()> {
        self.0.is_empty().then_some(())
    }
}

/// Returns the key of a block's row.
pub(crate) fn block_key(block: BlockId) -> [u8; 8] {
    block.get().to_be_bytes()
}

/// Returns the block id at the start of a key.
pub(crate) fn parse_block_id(key: &[u8]) -> Option<BlockId> {
    BlockId::new(u64::from_be_bytes(*key.first_chunk()?))
}

/// Returns the key of a chunk's row.
pub(crate) fn chunk_key(block: BlockId, offset: u32) -> [u8; 12] {
    let mut key = [0; 12];
    key[..8].copy_from_slice(&block_key(block));
    key[8..].copy_from_slice(&offset.to_be_bytes());
    key
}

/// Returns the offset stored in a chunk's key.
pub(crate) fn parse_chunk_offset(key: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(key.get(8..12)?.try_into().ok()?))
}

/// Returns the half-open key range of `count` blocks starting at `first`, for tables whose keys start with a block id.
pub(crate) fn block_span(first: BlockId, count: u32) -> ([u8; 8], [u8; 8]) {
    (block_key(first), (first.get() + u64::from(count)).to_be_bytes())
}

/// Returns the half-open key range of a container, for tables whose keys start with a block id.
pub(crate) fn container_span(container: ContainerId) -> ([u8; 8], [u8; 8]) {
    let first = container.get() << ozone_common::id::LOCAL_BITS;
    (first.to_be_bytes(), (first + (1 << ozone_common::id::LOCAL_BITS)).to_be_bytes())
}

/// Returns the half-open key range of a container in every table.
pub(crate) fn container_key_ranges(container: ContainerId) -> [(Table, Vec<u8>, Vec<u8>); 7] {
    let (blocks, blocks_end) = container_span(container);
    let (container_start, container_end) = (container.get().to_be_bytes(), (container.get() + 1).to_be_bytes());
    let by_block = |table| (table, blocks.to_vec(), blocks_end.to_vec());
    let by_container = |table| (table, container_start.to_vec(), container_end.to_vec());
    [
        by_block(BLOCKS),
        by_block(CHUNKS),
        by_block(UNFINISHED),
        by_block(TOMBSTONES),
        by_container(SEGMENTS),
        by_container(COUNTS),
        by_container(HOLES),
    ]
}

/// Returns the key of a container's [`CountsRow`].
pub(crate) fn container_key(container: ContainerId) -> [u8; 8] {
    container.get().to_be_bytes()
}

/// Returns the key of a segment's row.
pub(crate) fn segment_key(container: ContainerId, segment: u32) -> [u8; 12] {
    let mut key = [0; 12];
    key[..8].copy_from_slice(&container_key(container));
    key[8..].copy_from_slice(&segment.to_be_bytes());
    key
}

/// Returns the key of a hole's row.
pub(crate) fn hole_key(container: ContainerId, segment: u32, start: u64) -> [u8; 20] {
    let mut key = [0; 20];
    key[..12].copy_from_slice(&segment_key(container, segment));
    key[12..].copy_from_slice(&start.to_be_bytes());
    key
}

/// Splits a hole's key into container, segment and start position.
pub(crate) fn parse_hole_key(key: &[u8]) -> Option<(ContainerId, u32, u64)> {
    let (container, rest) = key.split_first_chunk::<8>()?;
    let (segment, start) = rest.split_first_chunk::<4>()?;
    Some((
        ContainerId::new(u64::from_be_bytes(*container))?,
        u32::from_be_bytes(*segment),
        u64::from_be_bytes(start.try_into().ok()?),
    ))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn arbitrary_location() -> impl Strategy<Value = RecordLocation> {
        (any::<u32>(), any::<u32>())
            .prop_map(|(segment, units)| RecordLocation { segment, position: u64::from(units) * RECORD_ALIGN })
    }

    fn arbitrary_block_row() -> impl Strategy<Value = BlockRow> {
        let truncation = proptest::option::of((any::<u32>(), proptest::option::of(any::<u32>())));
        let numbers = (any::<u32>(), 0..3u32, any::<u32>(), any::<u32>());
        let ended = proptest::option::of(any::<u32>());
        (any::<bool>(), numbers, proptest::option::of(arbitrary_location()), truncation, ended).prop_map(
            |(is_final, (epoch, epoch_increase, length, crc), location, truncation, ended_in)| BlockRow {
                is_final,
                epoch,
                promised: epoch.saturating_add(epoch_increase),
                length,
                crc,
                layout: location.map_or(BlockLayout::Chunks, BlockLayout::Whole),
                truncation: truncation
                    .map(|(stored_length, last_window_crc)| Truncation { stored_length, last_window_crc }),
                ended_in,
            },
        )
    }

    proptest! {
        #[test]
        fn round_trip(row in arbitrary_block_row(), place in arbitrary_location(), numbers: (u64, u64, u64), digest: Option<[u8; 32]>) {
            prop_assert_eq!(BlockRow::decode(&row.encode()), Some(row));
            let chunk = ChunkRow { location: place, length: row.length, block_crc: row.crc };
            prop_assert_eq!(ChunkRow::decode(&chunk.encode()), Some(chunk));
            let segment = SegmentRow { synced: numbers.0, applied: numbers.1, live: numbers.2 };
            prop_assert_eq!(SegmentRow::decode(&segment.encode()), Some(segment));
            let (used, blocks, delete_sequence) = (numbers.0, numbers.1, numbers.2);
            let short = CountsRow { used, blocks, delete_sequence, digest, deleted: 0, ids: 0, needs_recount: true };
            prop_assert_eq!(short.encode().len(), if digest.is_some() { 56 } else { 24 });
            for counts in [short, CountsRow { deleted: used, ids: blocks as u32, needs_recount: false, ..short }] {
                prop_assert_eq!(CountsRow::decode(&counts.encode()), Some(counts));
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = (BlockRow::decode(&bytes), ChunkRow::decode(&bytes), SegmentRow::decode(&bytes));
            let _ = (CountsRow::decode(&bytes), parse_hole_key(&bytes), parse_block_id(&bytes), parse_chunk_offset(&bytes));
        }
    }

    #[test]
    fn keys_stay_within_container_range() {
        let container = ContainerId::new(5).unwrap();
        let (start, end) = container_span(container);
        for local in [0, 1, ozone_common::id::LOCAL_MAX] {
            let block = container.block(local).unwrap();
            assert!(block_key(block)[..] >= start[..] && chunk_key(block, u32::MAX)[..] < end[..]);
            assert_eq!(parse_block_id(&chunk_key(block, 9)), Some(block));
            assert_eq!(parse_chunk_offset(&chunk_key(block, 9)), Some(9));
        }
        assert_eq!(parse_hole_key(&hole_key(container, 3, 4096)), Some((container, 3, 4096)));
    }

    #[test]
    fn small_block_row_takes_21_bytes() {
        let location = RecordLocation { segment: 1, position: 8 };
        let row = BlockRow {
            is_final: true,
            epoch: 1,
            promised: 1,
            length: 4096,
            crc: 5,
            layout: BlockLayout::Whole(location),
            truncation: None,
            ended_in: None,
        };
        assert_eq!(row.encode().len(), 21);
    }
}
