//! Tests that erasure-coded files are copied if, and only if, their syncs have cost much space.

use ozone_common::replication::Replication;
use ozone_kvstore::{Batch, Store};

use super::test_support::Test;
use crate::core::command::*;
use crate::core::find_bucket;
use crate::core::test_support::{address, bucket, client};
use crate::tables::bucket::BucketRow;
use crate::tables::{self, LAYOUT, encode};

const MIB: u64 = 1 << 20;

fn coded() -> Replication {
    "rs-6-3-1024k".parse().unwrap()
}

/// Adds a block of each length to a file, in one sync each, and closes it.
fn write(test: &mut Test, replication: Replication, mode: OpenMode, lengths: &[u64]) {
    let lease = test.bucket.open("file", mode);
    let mut offset = test.objects()[0].row.content.length;
    for (index, &length) in lengths.iter().enumerate() {
        assert_eq!(test.keys(|progress| progress.left), 0, "an open file is not queued");
        let (blocks, grants) = test.data(replication, length);
        test.bucket.run(Command::SyncFile(SyncFile {
            holder: client(0),
            address: test.address(),
            lease,
            offset,
            length,
            segments: Vec::new(),
            data: Data::Blocks { blocks, grants, shared: None },
            close: index + 1 == lengths.len(),
            replace_content: false,
            replaced_blocks: 0,
            epoch: 0,
            concat_id: 0,
            sets_time: None,
            added: None,
            crc_format: None,
            members: 1,
        }));
        offset += length;
    }
}

fn with_bucket(replication: Replication) -> Test {
    let mut test = Test::new(Layout::FileSystemOptimized);
    test.set_replication(replication);
    test.drain();
    test
}

#[test]
fn a_closed_file_is_copied_once_if_that_saves_much() {
    for (replication, lengths, copies) in [
        (coded(), vec![2 * MIB; 24], 1),
        (coded(), vec![2 * MIB; 200], 1),
        (coded(), vec![4 * MIB; 12], 1),
        (coded(), vec![12 * MIB; 4], 0),
        (coded(), vec![128 * MIB; 80], 0),
        (coded(), vec![100, 48 * MIB - 100], 0),
        (coded(), vec![1000; 30], 0),
        (Replication::THREE, vec![2 * MIB; 24], 0),
    ] {
        let mut test = with_bucket(replication);
        write(&mut test, replication, OpenMode::Create, &lengths);
        let contents = test.contents();
        assert_eq!(test.drain(), copies, "{replication} {lengths:?}");
        assert_eq!(test.contents(), contents);
        test.bucket.rename("file", "renamed");
        assert_eq!(test.drain(), 0);
    }
}

#[test]
fn appends_fragment_a_copy_again_and_a_snapshot_delays_the_next() {
    let mut test = with_bucket(coded());
    write(&mut test, coded(), OpenMode::Create, &[2 * MIB; 24]);
    assert_eq!(test.drain(), 1);
    write(&mut test, coded(), OpenMode::Append, &[2 * MIB; 24]);
    test.bucket.snapshot("s");
    assert_eq!((test.drain(), test.keys(|progress| progress.skipped)), (0, 1));
    test.bucket.delete_snapshot("s");
    assert_eq!(test.drain(), 1);
}

#[test]
fn a_file_that_shares_its_blocks_stays_fragmented() {
    let mut test = with_bucket(coded());
    write(&mut test, coded(), OpenMode::Create, &[2 * MIB; 24]);
    test.bucket.copy("file", "other");
    assert_eq!((test.drain(), test.keys(|progress| progress.left)), (0, 0));
    test.bucket.delete("other", "");
    write(&mut test, coded(), OpenMode::Append, &[2 * MIB]);
    assert_eq!(test.drain(), 1);
}

#[test]
fn the_files_of_an_earlier_layout_are_found_after_the_finalization() {
    let mut test = Test::new(Layout::FileSystemOptimized);
    // An earlier release notices neither the close nor, in its survey, the closed file.
    test.bucket.fixture.layout = crate::migrate::test_support::WITHOUT_WORK;
    test.bucket.address = address(&("vol".into(), "old".into()));
    let create = CreateBucket { replication: coded(), ..bucket(test.address(), "o", Layout::FileSystemOptimized) };
    test.bucket.run(Command::CreateBucket(create));
    write(&mut test, coded(), OpenMode::Create, &[2 * MIB; 24]);
    let surveyed = find_bucket(&test.bucket.fixture.store, &test.address()).unwrap();
    let mut batch = Batch::new();
    let row = BucketRow { is_surveyed: true, ..surveyed };
    batch.put(tables::bucket::TABLE, tables::bucket::key("vol", "old"), encode(&row));
    test.bucket.fixture.store.write(&batch).unwrap();

    test.bucket.fixture.layout = LAYOUT;
    assert_eq!((test.drain(), test.drain()), (1, 0));
}
