//! Compares lookups of ranges with a plain list of a key's parts and blocks.

use std::ops::Range;

use ozone_common::ErrorCode;
use ozone_common::env::SeededRng;
use ozone_common::id::BucketId;
use ozone_common::limits::PART_LENGTH_MIN;
use ozone_encryption::segment;
use ozone_kvstore::{Batch, Store};
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::read::{self, KeyDetails};
use crate::core::blocks::claim::BLOCKS_PER_COMMIT_MAX;
use crate::core::command::{Command, Layout, OpenMode, Versioning};
use crate::core::find_bucket;
use crate::core::metered_bucket::MeteredBucket;
use crate::core::test_support::{name, seeds};
use crate::tables::key::Content;
use crate::tables::{LAYOUT, encode, key, part};

/// A key's blocks in order, and the numbers and lengths of its parts.
#[derive(Clone, Default)]
struct Model {
    blocks: Vec<Block>,
    parts: Vec<(u16, u64)>,
    is_encrypted: bool,
}

fn with_ranges<T>(items: impl Iterator<Item = (T, u64)>) -> impl Iterator<Item = (T, Range<u64>)> {
    items.scan(0, |end, (item, length)| {
        *end += length;
        Some((item, *end - length..*end))
    })
}

fn overlap(a: &Range<u64>, b: &Range<u64>) -> bool {
    a.start.max(b.start) < a.end.min(b.end)
}

impl Model {
    fn length(&self) -> u64 {
        match self.is_encrypted {
            true => self.parts.iter().map(|(_, length)| length).sum(),
            false => self.blocks.iter().map(|block| block.length).sum(),
        }
    }

    fn stored_range(&self, range: &Range<u64>) -> Range<u64> {
        let segment = |(_, length): &(u16, u64)| om::Segment { length: *length, ..Default::default() };
        let segments: Vec<_> = self.parts.iter().map(segment).collect();
        if self.is_encrypted { segment::stored_range(&segments, range) } else { range.clone() }
    }

    /// Asserts that `found` has the blocks of the stored bytes. Only encryption justifies further blocks.
    fn check_blocks(&self, found: &KeyDetails, stored: &Range<u64>) {
        let all = with_ranges(self.blocks.iter().map(|block| (*block, block.length)));
        let expected: Vec<_> = all.filter(|(_, at)| overlap(at, stored)).map(|(block, at)| (block, at.start)).collect();
        let is_needed = |(block, at): &(Block, u64)| !self.is_encrypted || overlap(&(*at..at + block.length), stored);
        let actual: Vec<_> = found.blocks.iter().map(|(_, block, at)| (*block, *at)).filter(is_needed).collect();
        assert_eq!(actual, expected, "{stored:?}");
    }

    /// Asserts that `found` has what a read of `range` needs, and no other parts.
    fn check_range(&self, found: &KeyDetails, range: &Range<u64>) {
        let stored = self.stored_range(range);
        self.check_blocks(found, &stored);
        let expected: Vec<_> = with_ranges(self.parts.iter().copied()).filter(|(_, at)| overlap(at, range)).collect();
        let listed = found.info.parts.iter().filter(|part| part.length != 0);
        assert!(listed.map(|part| part.part).eq(expected.iter().map(|(number, _)| u32::from(*number))), "{range:?}");
        assert_eq!(found.info.part_count as usize, self.parts.len());
        if let Some((number, at)) = expected.first() {
            assert_eq!(found.info.parts[0].offset, at.start);
            if self.is_encrypted {
                assert_eq!(segment::stored_range(&found.segments, range), stored);
                assert_eq!(found.segments[0].salt, u128::from(*number).to_be_bytes()[..]);
            }
        }
    }

    fn check(&self, test: &MeteredBucket, key: &str) {
        let (length, below) = (self.length(), |bound: u64| test.fixture.random_below(bound as usize) as u64);
        let whole = test.lookup(key, &om::LookupKey { want_data: true, ..Default::default() });
        self.check_blocks(&whole, &(0..u64::MAX));
        assert_eq!((whole.info.length, whole.info.parts.len()), (length, self.parts.len()));
        let lookup = om::LookupKey { want_data: true, only_range: true, ..Default::default() };
        let mut edges: Vec<u64> = match self.is_encrypted {
            true => with_ranges(self.parts.iter().copied()).map(|(_, at)| at.end).collect(),
            false => with_ranges(self.blocks.iter().map(|block| ((), block.length))).map(|(_, at)| at.end).collect(),
        };
        edges.extend([0, below(length + 1)]);
        for _ in 0..10 {
            let [a, b] = [(); 2].map(|()| (edges[below(edges.len() as u64) as usize] + below(3)).saturating_sub(1));
            let (data_offset, data_length) = (a.min(b), a.abs_diff(b).max(1));
            let (range, request) =
                (data_offset..data_offset + data_length, om::LookupKey { data_offset, data_length, ..lookup.clone() });
            self.check_range(&test.lookup(key, &request), &range);
            self.check_blocks(&test.lookup(key, &om::LookupKey { is_stored_range: true, ..request.clone() }), &range);
            let old_client = test.lookup(key, &om::LookupKey { only_range: false, ..request });
            self.check_blocks(&old_client, &self.stored_range(&range));
            assert_eq!((&old_client.info.parts, &old_client.segments), (&whole.info.parts, &whole.segments));
            let last = test.lookup(key, &om::LookupKey { last_bytes: data_length, ..lookup.clone() });
            self.check_range(&last, &(length.saturating_sub(data_length)..length));
        }
        for first_part in 1..self.parts.last().map_or(0, |(number, _)| u32::from(*number) + 2) {
            let found = test.lookup(key, &om::LookupKey { first_part, part_count: 2, ..lookup.clone() });
            let later = with_ranges(self.parts.iter().copied()).filter(|(number, _)| u32::from(*number) >= first_part);
            let expected: Vec<_> = later.take(2).collect();
            assert!(
                found.info.parts.iter().map(|part| part.part).eq(expected.iter().map(|(number, _)| u32::from(*number)))
            );
            let range = expected.first().zip(expected.last()).map_or(0..0, |(first, last)| first.1.start..last.1.end);
            self.check_range(&found, &range);
        }
    }
}

/// Completes an upload whose parts have gaps in their numbers and runs of equal lengths.
fn upload(test: &mut MeteredBucket, is_encrypted: bool) -> Model {
    let (upload, mut model) = (test.initiate("k", is_encrypted), Model { is_encrypted, ..Model::default() });
    let (count, mut number, mut length) = (1 + test.fixture.random_below(12), 0, PART_LENGTH_MIN);
    for index in 1..=count {
        number += 1 + u16::from(test.fixture.one_in(5));
        if test.fixture.one_in(3) {
            length = PART_LENGTH_MIN + test.fixture.random_below(1 << 20) as u64;
        }
        if index == count {
            length = [0, 1, length][test.fixture.random_below(3)];
        }
        model.blocks.extend(test.upload_part(&upload, number, length));
        model.parts.push((number, length));
    }
    test.upload_part(&upload, number + 1, 1);
    test.complete(&upload, model.parts.iter().map(|(number, _)| *number)).unwrap();
    model
}

#[test]
fn ranges_of_multipart_objects_match_the_model_with_and_without_the_index() {
    for seed in seeds(60) {
        let mut test = MeteredBucket::new(Layout::ObjectStore);
        test.fixture.rng = SeededRng::new(seed);
        test.fixture.layout = if seed % 3 == 0 { crate::migrate::test_support::WITHOUT_WORK } else { LAYOUT };
        let model = upload(&mut test, seed % 2 == 0);
        assert_eq!(test.count(part::RUNS) == 0, seed % 3 == 0);
        model.check(&test, "k");
        test.check_invariants();
    }
}

/// Appends blocks to an open file, and sometimes merges as many of its last blocks as a writer may.
fn sync_and_merge(test: &mut MeteredBucket, model: &mut Model) {
    let lease = test.open("k", OpenMode::Append);
    for _ in 0..test.fixture.random_below(40) {
        let (mut length, mut replaced) = (1 + test.fixture.random_below(8 << 20) as u64, 0);
        let wanted = if test.fixture.one_in(8) { test.fixture.random_below(40) } else { 0 };
        let found = test.read(|view, address| read::find_key(view, address, &name(b"k"), Default::default())).unwrap();
        while replaced < wanted.min(found.row.content.slices.len())
            && let Some(last) = model.blocks.pop_if(|last| length + last.length <= 64 << 20)
        {
            (length, replaced) = (length + last.length, replaced + 1);
        }
        let block = test.sync(lease, model.length(), length, replaced);
        model.blocks.push(block);
    }
    test.run(Command::RecoverLease { address: test.address.clone(), path: name(b"k") });
}

#[test]
fn appended_keys_and_their_snapshots_match_the_model_and_free_all_their_blocks() {
    let mut spilled = 0;
    for seed in seeds(6) {
        let mut test = MeteredBucket::new(Layout::FileSystemOptimized);
        test.fixture.rng = SeededRng::new(seed);
        test.fixture.layout = if seed % 3 == 0 { crate::migrate::test_support::WITHOUT_WORK } else { LAYOUT };
        let mut model = Model::default();
        match seed % 2 {
            0 => model = upload(&mut test, false),
            _ => drop(test.put("k")),
        }
        let mut snapshots: Vec<(String, Model)> = Vec::new();
        for round in 0..8 {
            test.snapshot(&round.to_string());
            snapshots.push((round.to_string(), model.clone()));
            for _ in 0..=test.fixture.random_below(25) {
                model.blocks.push(test.append("k", 1 + round));
            }
            model.parts.clear();
            sync_and_merge(&mut test, &mut model);
            test.fixture.layout = LAYOUT;
            if test.fixture.one_in(2) {
                let (deleted, _) = snapshots.remove(test.fixture.random_below(snapshots.len()));
                test.delete_snapshot(&deleted);
                test.reclaim();
            }
            model.check(&test, "k");
            test.check_invariants();
        }
        spilled += test.count(part::TABLE);
        test.delete("k", "");
        for (snapshot, model) in snapshots {
            model.check(&test, &format!(".snapshot/{snapshot}/k"));
            test.delete_snapshot(&snapshot);
            test.reclaim();
            test.check_invariants();
        }
        test.reclaim();
        assert_eq!((test.count(part::TABLE), test.count(part::RUNS)), (0, 0));
    }
    assert!(spilled > 30, "only {spilled} part rows were written");
}

#[test]
fn writer_can_merge_the_last_64_mib_however_many_blocks_they_have() {
    let mut test = MeteredBucket::new(Layout::FileSystemOptimized);
    let (lease, mib) = (test.open("k", OpenMode::Create), 1 << 20);
    let mut model = Model::default();
    model.blocks.extend((0..160).map(|number| test.sync(lease, number * mib, mib, 0)));
    assert_eq!(test.count(part::TABLE), 6);
    model.blocks.truncate(96);
    model.blocks.push(test.sync(lease, 96 * mib, 64 * mib, 64));
    model.check(&test, "k");
    test.check_invariants();
}

#[test]
fn limit_on_blocks_includes_those_in_part_rows() {
    let mut test = MeteredBucket::new(Layout::ObjectStore);
    test.put("k");
    let id = BucketId(find_bucket(&test.fixture.store, &test.address).unwrap().id);
    let row = key::get(&test.fixture.store, id, b"k").unwrap().unwrap();
    let mut rows = Batch::new();
    rows.put(
        key::TABLE,
        key::key(id, b"k"),
        encode(&key::KeyRow {
            content: Content { spilled_slices: BLOCKS_PER_COMMIT_MAX as u32 - 1, ..row.content },
            ..row
        }),
    );
    test.fixture.store.write(&rows).unwrap();
    test.append("k", 1);
    assert_eq!(test.try_append("k", 1), Err(ErrorCode::TooLarge));
}

#[test]
fn repeated_completion_has_the_same_answer_while_its_version_exists() {
    use Versioning::{Enabled, Suspended};
    // After 100 other versions, the upload's ID is not available as a version ID.
    for (versioning, concurrent, layout) in
        [(Enabled, 0, LAYOUT), (Enabled, 0, 2), (Enabled, 100, LAYOUT), (Suspended, 0, 2)]
    {
        let mut test = MeteredBucket::new(Layout::ObjectStore);
        test.fixture.layout = layout;
        test.set_versioning(versioning);
        let upload = test.initiate("k", false);
        test.upload_part(&upload, 1, 1);
        (0..concurrent).for_each(|_| drop(test.put("k")));
        let Ok(Op::KeyCommitted(first)) = test.complete(&upload, [1]) else { panic!() };
        test.set_versioning(Enabled);
        (0..150).for_each(|_| drop(test.put("k")));
        test.delete("k", "");
        let expected = om::KeyCommitted { replaced: false, ..first.clone() };
        assert_eq!(test.complete(&upload, [1]), Ok(Op::KeyCommitted(expected)));
        assert_eq!(test.complete(&upload, [1, 2]), Err(ErrorCode::UploadNotFound));
        test.delete("k", &first.version);
        assert_eq!(test.complete(&upload, [1]), Err(ErrorCode::UploadNotFound));
    }
}
