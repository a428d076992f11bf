//! Tests the planner against a model that tries every range.

use std::ops::Range;

use ozone_common::checksum::crc32c;
use ozone_common::env::{Rng, SeededRng};
use ozone_encryption::stored_length;
use ozone_proto::common::v1::{Block, Durability, LocatedBlock, Token};
use ozone_proto::om::v1 as om;

use super::plan::{BLOCKS_MAX, Plan, Target};
use crate::Written;

const REPLICATION: &str = "RATIS/THREE";

/// An object with few bytes in many blocks.
struct Object {
    stored: Vec<u8>,
    /// The ID in the row and the stored bytes of each block.
    blocks: Vec<(u64, Range<u64>)>,
    /// The plaintext and stored offsets at which a shared range can start or end if a block does.
    boundaries: Vec<(u64, u64)>,
    found: om::KeyFound,
}

fn random_object(rng: &SeededRng, is_encrypted: bool) -> Object {
    let below = |bound: u64| rng.next_u64() % bound;
    let mut boundaries = vec![(0, 0)];
    let mut segments = Vec::new();
    let (mut length, mut stored_end) = (0, 0);
    for index in 0..=below(6) {
        // A part can be empty.
        let added = below(6);
        length += added;
        stored_end += if is_encrypted { stored_length(added) } else { added };
        boundaries.push((length, stored_end));
        segments.push(om::Segment { length: added, salt: vec![index as u8; 16].into(), ..Default::default() });
    }
    let mut stored = vec![0; stored_end as usize];
    rng.fill(&mut stored);
    let is_boundary = |offset| boundaries.iter().any(|(_, stored)| *stored == offset);
    let is_end = |offset: &u64| *offset == stored_end || below(20) < if is_boundary(*offset) { 14 } else { 1 };
    let (mut blocks, mut located, mut start) = (Vec::new(), Vec::new(), 0);
    for end in (1..=stored_end).filter(is_end) {
        let id = 3 << 24 | end;
        let block = Block { id, epoch: 1, length: end - start, crc32c: crc32c(&stored[start as usize..end as usize]) };
        let packed = (below(3) == 0).then(|| Token { container: 3, first_local: end as u32, ..Token::default() });
        let block = Some(if packed.is_some() { Block { id: 9 << 24 | end, ..block } } else { block });
        located.push(LocatedBlock { block, offset: start, lease_token: packed, ..Default::default() });
        blocks.push((id, start..end));
        start = end;
    }
    if !is_encrypted {
        boundaries = (0..=length).map(|offset| (offset, offset)).collect();
        segments.clear();
    }
    let meta = Some(om::ObjectMeta { encryption: is_encrypted.then(Default::default), ..Default::default() });
    let info = Some(om::KeyInfo { length, meta, replication: REPLICATION.into(), ..Default::default() });
    let found =
        om::KeyFound { info, blocks: located, segments, shareable: Durability::Disk.into(), ..Default::default() };
    Object { stored, blocks, boundaries, found }
}

/// Returns the longest range within `range` that starts and ends between blocks, and its stored bytes.
fn longest_shared(object: &Object, range: &Range<u64>) -> Option<(Range<u64>, Range<u64>)> {
    let is_cut = |(offset, stored): &&(u64, u64)| {
        (range.start..=range.end).contains(offset)
            && object.blocks.iter().all(|(_, block)| *stored <= block.start || block.end <= *stored)
    };
    let cuts = || object.boundaries.iter().filter(is_cut);
    let pairs = cuts().flat_map(|start| cuts().map(move |end| (start.0..end.0, start.1..end.1)));
    pairs.filter(|(range, _)| !range.is_empty()).max_by_key(|(range, _)| range.end - range.start)
}

/// Removes the segments before `range` and the blocks outside `stored`, as a lookup of a range does.
fn only_range(object: &Object, range: &Range<u64>) -> om::KeyFound {
    let mut found = object.found.clone();
    let skipped = object.boundaries.iter().rposition(|(offset, _)| *offset <= range.start).unwrap();
    let (offset, stored_offset) = object.boundaries[skipped];
    found.segments.drain(..skipped.min(found.segments.len()));
    if let Some(first) = found.segments.first_mut() {
        (first.offset, first.stored_offset) = (offset, stored_offset);
    }
    found.blocks.retain(|located| located.offset + located.block.unwrap().length > stored_offset);
    found
}

fn bucket(replication: &str, durability: Durability) -> om::BucketInfo {
    om::BucketInfo { replication: replication.into(), durability: durability.into(), ..Default::default() }
}

#[test]
fn shares_the_longest_range_of_whole_blocks_and_segments() {
    let bucket = bucket(REPLICATION, Durability::Disk);
    let mut shared_cases = [0; 4];
    for seed in 0..4000 {
        let rng = SeededRng::new(seed);
        let (is_encrypted, is_part) = (seed & 1 != 0, seed & 2 != 0);
        let object = random_object(&rng, is_encrypted);
        let length = object.found.info.as_ref().unwrap().length;
        let offset = || match rng.next_u64() % 3 {
            0 => rng.next_u64() % (length + 1),
            _ => object.boundaries[rng.next_u64() as usize % object.boundaries.len()].0,
        };
        let (one, other) = (offset(), offset());
        let range = one.min(other)..one.max(other);
        let segments_in = |range: &Range<u64>| -> Vec<om::Segment> {
            let starts = object.found.segments.iter().zip(&object.boundaries);
            let inside = starts.filter(|(segment, (start, _))| segment.length != 0 && range.contains(start));
            inside.map(|(segment, _)| segment.clone()).collect()
        };
        let expected = longest_shared(&object, &range)
            .filter(|(shared, _)| !(is_encrypted && is_part) || *shared == range && segments_in(shared).len() == 1);

        let target = Target { bucket: &bucket, is_encrypted, is_part };
        let plan = Plan::new(&object.found, &range, target);
        assert_eq!(Plan::new(&only_range(&object, &range), &range, target), plan, "seed {seed}");
        assert_eq!(plan.as_ref().map(|plan| &plan.range), expected.as_ref().map(|(range, _)| range), "seed {seed}");
        let (Some(plan), Some((shared, stored))) = (plan, expected) else { continue };
        shared_cases[seed as usize % 4] += 1;
        assert_eq!(plan.segments, segments_in(&shared), "seed {seed}");
        let stored_crc32c = crc32c(&object.stored[stored.start as usize..stored.end as usize]);
        assert_eq!(plan.crc32c, (!is_encrypted).then_some(stored_crc32c), "seed {seed}");

        let wrapped = is_encrypted.then(|| (om::Encryption::default(), plan.segments.clone()));
        let (commit, _) = plan.into_written(Default::default(), wrapped).into_commit(Default::default());
        let named = commit.shared.unwrap();
        let ids = object.blocks.iter().filter(|(_, block)| stored.contains(&block.start)).map(|(id, _)| *id);
        assert_eq!(named.blocks, ids.collect::<Vec<_>>(), "seed {seed}");
        assert_eq!(named.offset..named.offset + named.length, shared, "seed {seed}");
        assert_eq!(commit.length, stored.end - stored.start, "seed {seed}");
    }
    assert!(shared_cases.iter().all(|count| *count > 50), "{shared_cases:?}");
}

/// Returns an unencrypted object that has the same block of 2 bytes `count` times.
fn repeated(count: u64, shareable: Durability) -> om::KeyFound {
    let block = Some(Block { id: 1 << 24, epoch: 1, length: 2, crc32c: 0 });
    let blocks = (0..count).map(|index| LocatedBlock { block, offset: 2 * index, ..Default::default() }).collect();
    let info = Some(om::KeyInfo { length: 2 * count, replication: REPLICATION.into(), ..Default::default() });
    om::KeyFound { info, blocks, shareable: shareable.into(), ..Default::default() }
}

#[test]
fn copies_what_the_target_cannot_own() {
    use Durability::{Disk, Memory, Unspecified};
    let max = BLOCKS_MAX as u64;
    for (count, shareable, replication, durability, is_encrypted, is_shared) in [
        (1, Disk, REPLICATION, Disk, false, true),
        (1, Disk, REPLICATION, Memory, false, true),
        (1, Memory, REPLICATION, Memory, false, true),
        (1, Memory, REPLICATION, Disk, false, false),
        (1, Unspecified, REPLICATION, Memory, false, false),
        (1, Disk, "RATIS/ONE", Disk, false, false),
        (1, Disk, "RATIS/THREE@SSD", Disk, false, false),
        (1, Disk, REPLICATION, Disk, true, false),
        (0, Disk, REPLICATION, Disk, false, false),
        (max, Disk, REPLICATION, Disk, false, true),
        (max + 1, Disk, REPLICATION, Disk, false, false),
    ] {
        let target = Target { bucket: &bucket(replication, durability), is_encrypted, is_part: false };
        let plan = Plan::new(&repeated(count, shareable), &(0..2 * count), target);
        assert_eq!(plan.is_some(), is_shared, "{count} {shareable:?} {target:?}");
    }
}

#[test]
fn shared_blocks_keep_their_place_between_the_copied_ends() {
    let target = Target { bucket: &bucket(REPLICATION, Durability::Disk), is_encrypted: false, is_part: true };
    let plan = Plan::new(&repeated(4, Durability::Disk), &(1..7), target).unwrap();
    let shared = plan.into_written(Default::default(), None);
    let end = Written { length: 1, blocks: vec![Block { length: 1, ..Block::default() }], ..Written::default() };
    let (part, _) = Written::join([&end, &shared, &end]).unwrap().into_part(Default::default());
    let named = part.shared.unwrap();
    assert_eq!((part.length, part.blocks.len(), named.position, named.blocks.len()), (6, 2, 1, 2));
    assert!(Written::join([&shared, &shared]).is_err(), "a commit names one source");
}
