//! Tests the rewrites of objects that share their blocks, and the space that is reported meanwhile.

use ozone_common::ErrorCode;
use ozone_common::replication::Replication;
use ozone_proto::om::v1 as om;

use super::held::shared_bytes_max;
use super::test_support::{LARGE, Test, ec};
use crate::core::command::*;
use crate::core::find_bucket;
use crate::core::metered_bucket::admin;
use crate::core::snapshots::snapshot;
use crate::core::statistics::space;
use crate::tables::copied;

const STORED: u64 = 3 * LARGE;

/// Returns a bucket whose keys `a`, `b` and `c` share one block.
fn with_copies(granted: Replication, replication: Replication) -> Test {
    let mut test = Test::new(Layout::FileSystemOptimized);
    test.set_replication(replication);
    test.drain();
    test.put("a", granted);
    test.bucket.copy("a", "b");
    test.bucket.copy("b", "c");
    test
}

/// Returns the bytes of the current keys and of the snapshots, those that wait for deletion, and those that are saved.
fn space(test: &Test) -> [u64; 4] {
    let om::Space { live, snapshots, deleting, saved, .. } = space::read(&test.bucket.fixture.store).unwrap();
    [live, snapshots, deleting, saved]
}

#[test]
fn a_conversion_frees_a_shared_block_with_its_last_owner() {
    let mut test = with_copies(Replication::THREE, Replication::THREE);
    let (contents, coded) = (test.contents(), ec().stored(LARGE));
    assert_eq!(space(&test), [STORED, 0, 0, 2 * STORED]);
    let kept = test.bucket.read(|view, address| shared_bytes_max(view, &find_bucket(view, address)?));
    assert_eq!(kept.unwrap(), 2 * STORED);
    test.convert(Some(ec()), false);
    test.scan();
    let steps = [[STORED + coded, 0, 0, STORED], [STORED + 2 * coded, 0, 0, 0], [3 * coded, 0, STORED, 0]];
    for expected in steps {
        let offer = test.offer(1);
        assert_eq!(offer.shrinking.is_empty(), expected[2] == 0, "only a copy that frees space may use the reserve");
        let copy = test.copy(&offer.items[0]).unwrap();
        test.commit(copy).unwrap();
        assert_eq!(space(&test), expected);
    }
    assert_eq!((test.drain(), test.contents(), test.bucket.count(copied::TABLE)), (0, contents, 0));
}

#[test]
fn each_owner_of_a_fallback_block_is_repaired_once() {
    let mut test = with_copies(ec().small(), ec());
    assert_eq!(test.keys(|progress| progress.left), 3);
    assert_eq!((test.drain(), test.drain(), test.bucket.count(copied::TABLE)), (3, 0, 0));
}

#[test]
fn the_conversion_of_copies_stops_at_the_quota() {
    let mut test = with_copies(Replication::ONE, Replication::ONE);
    let change = BucketChange { quota_bytes: Some(5 * LARGE), ..BucketChange::default() };
    test.bucket.run(Command::UpdateBucket { address: test.address(), caller: admin(), change });
    test.convert(Some(Replication::THREE), false);
    test.scan();
    let mut errors = Vec::new();
    for item in test.lease(3).0 {
        let copy = test.copy(&item).unwrap();
        errors.push(test.commit(copy).err());
    }
    assert_eq!(errors, [None, Some(ErrorCode::QuotaExceeded), Some(ErrorCode::QuotaExceeded)]);
    test.bucket.check_invariants();
}

#[test]
fn a_snapshot_frees_a_shared_block_only_if_it_has_all_owners() {
    let mut test = with_copies(Replication::THREE, Replication::THREE);
    test.bucket.snapshot("s");
    for (key, freed, live) in [("a", 0, STORED / 3 * 2), ("c", 0, STORED / 3), ("b", STORED, 0)] {
        test.bucket.delete(key, "");
        let request = om::ListSnapshots { with_freed_bytes: true, ..Default::default() };
        let listed = test.bucket.read(|view, address| snapshot::list(view, address, &request)).unwrap();
        assert_eq!(listed.snapshots[0].freed_bytes, Some(freed), "{key}");
        assert_eq!(space(&test), [live, STORED - live, 0, 2 * STORED], "{key}");
    }
    test.bucket.delete_snapshot("s");
    test.bucket.reclaim();
    assert_eq!(space(&test), [0, 0, STORED, 0]);
}
