//! Decides which blocks of a range a copy shares. This is the only place that does so, and it does no I/O.

use std::ops::Range;

use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_encryption::{segment, stored_length};
use ozone_proto::checksum::combined_crc32c;
use ozone_proto::common::v1::{Block, Durability};
use ozone_proto::om::v1 as om;

use crate::read::decrypt::encryption_of;
use crate::read::lease::stored_block;
use crate::write::Written;

/// LIMIT: the number of blocks that the OM accepts in one commit.
pub(super) const BLOCKS_MAX: usize = 32_768;

/// How a copy will be stored.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// The replication and the durability of the copy.
    pub bucket: &'a om::BucketInfo,
    /// Whether the copy is encrypted.
    pub is_encrypted: bool,
    /// Whether the copy is a part of a multipart upload, which can have only one encrypted segment.
    pub is_part: bool,
}

/// The blocks that a copy shares. The bytes before and after them must be copied.
#[derive(Clone, PartialEq, Debug)]
pub struct Plan {
    /// The bytes of the source that the blocks contain. It is never empty.
    pub range: Range<u64>,
    /// The segments that the blocks contain, without offsets, if the source is encrypted.
    pub segments: Vec<om::Segment>,
    /// The CRC32C of the plaintext in `range`, if it is known.
    pub crc32c: Option<u32>,
    /// The blocks, with the IDs in the source's row.
    pub(super) blocks: Vec<Block>,
}

/// Returns whether a commit that shares blocks may succeed with copied bytes after it has failed with `error`. Only the
/// OM knows whether a file has room for the blocks, and a copy merges small ones.
pub fn must_copy(error: &Error) -> bool {
    matches!(error.code, ErrorCode::SourceChanged | ErrorCode::TooLarge)
}

/// A range of the source that can be shared only as a whole: a block, or an encrypted segment.
struct Unit<'a> {
    range: Range<u64>,
    stored: Range<u64>,
    segment: Option<&'a om::Segment>,
}

impl Target<'_> {
    /// Returns whether the copy can own blocks of `found`.
    fn accepts(&self, found: &om::KeyFound, info: &om::KeyInfo) -> bool {
        let is_durable = match found.shareable() {
            Durability::Unspecified => false,
            Durability::Disk => true,
            Durability::Memory => self.bucket.durability() == Durability::Memory,
        };
        let replications = [&info.replication, &self.bucket.replication].map(|text| text.parse::<Replication>());
        is_durable
            && matches!(replications, [Ok(source), Ok(own)] if source == own)
            && encryption_of(info).is_some() == self.is_encrypted
    }
}

impl Plan {
    /// Plans the copy of `range` of a lookup's object. Returns `None` if all bytes must be copied.
    pub fn new(found: &om::KeyFound, range: &Range<u64>, target: Target<'_>) -> Option<Self> {
        let info = found.info.as_ref().filter(|info| target.accepts(found, info))?;
        let place = |located| stored_block(located).map(|block| (located.offset..located.offset + block.length, block));
        let blocks: Vec<(Range<u64>, Block)> = found.blocks.iter().map(place).collect::<Option<_>>()?;
        let mut units: Vec<_> = match target.is_encrypted {
            true => segment::with_offsets(&found.segments).map(Unit::of_segment).collect(),
            false => blocks.iter().map(|(stored, _)| Unit::of_block(stored)).collect(),
        };
        units.retain(|unit| !unit.range.is_empty() && range.start <= unit.range.start && unit.range.end <= range.end);

        // A block that also has bytes of another segment cannot be shared without that segment.
        let starting_at = |offset| blocks.binary_search_by_key(&offset, |(stored, _)| stored.start).ok();
        let ending_at = |offset| blocks.binary_search_by_key(&offset, |(stored, _)| stored.end).ok();
        let indexed = || units.iter().enumerate();
        let (first, first_block) = indexed().find_map(|(at, unit)| Some((at, starting_at(unit.stored.start)?)))?;
        let (last, last_block) = indexed().rev().find_map(|(at, unit)| Some((at, ending_at(unit.stored.end)?)))?;
        let units = units.get(first..=last)?;
        let shared = units.first()?.range.start..units.last()?.range.end;
        let blocks: Vec<Block> = blocks.get(first_block..=last_block)?.iter().map(|(_, block)| *block).collect();

        let ends = usize::from(range.start < shared.start) + usize::from(shared.end < range.end);
        let segments: Vec<_> = units.iter().filter_map(|unit| unit.segment).map(without_offsets).collect();
        let has_extra_segments = target.is_part && target.is_encrypted && segments.len() + ends > 1;
        if has_extra_segments || blocks.len().max(segments.len()) + ends > BLOCKS_MAX {
            return None;
        }
        let crc32c = match target.is_encrypted {
            true if shared == (0..info.length) => {
                info.meta.as_ref()?.checksum.as_ref().and_then(om::Checksum::to_crc32c)
            }
            true => None,
            false => Some(combined_crc32c(blocks.iter().copied())),
        };
        Some(Self { range: shared, segments, crc32c, blocks })
    }

    /// Returns the blocks as data to commit, alone or in [`Written::join`].
    ///
    /// `source` names the object, and says whether a gateway has authorized its lookup. For encrypted data, `wrapped`
    /// has the copy's encryption, and the segments with their keys wrapped under it.
    pub fn into_written(
        self,
        source: om::SharedBlocks,
        wrapped: Option<(om::Encryption, Vec<om::Segment>)>,
    ) -> Written {
        let shared = om::SharedBlocks {
            offset: self.range.start,
            length: self.range.end - self.range.start,
            blocks: self.blocks.iter().map(|block| block.id).collect(),
            position: 0,
            ..source
        };
        let encrypted = wrapped.map(|(encryption, segments)| (encryption, segments, self.crc32c));
        Written::of_shared(shared, combined_crc32c(self.blocks), encrypted)
    }
}

impl<'a> Unit<'a> {
    fn of_block(stored: &Range<u64>) -> Self {
        Self { range: stored.clone(), stored: stored.clone(), segment: None }
    }

    const fn of_segment((segment, offset, stored_offset): (&'a om::Segment, u64, u64)) -> Self {
        let stored = stored_offset..stored_offset + stored_length(segment.length);
        Self { range: offset..offset + segment.length, stored, segment: Some(segment) }
    }
}

fn without_offsets(segment: &om::Segment) -> om::Segment {
    om::Segment { offset: 0, stored_offset: 0, ..segment.clone() }
}
