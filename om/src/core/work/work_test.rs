//! Tests the limits, the refusals and the reports of the work, and the rules of transitions.

use ozone_common::ErrorCode;
use ozone_common::replication::Replication;
use ozone_proto::om::v1::lifecycle::{Rule, Transition};
use ozone_proto::om::v1::{ConversionState, WorkReason};

use super::test_support::{DAY_MS, LARGE, LIMITS, Test, ec, in_class, of_class, transition};
use crate::core::command::*;
use crate::core::metered_bucket::admin;
use crate::core::test_support::{address, bucket, name, put};
use crate::tables::{self, work};

const OBS: Layout = Layout::ObjectStore;
const ONE: Replication = Replication::ONE;
const THREE: Replication = Replication::THREE;

/// Returns a bucket whose `count` keys have one replica, although the bucket has three.
fn raised(layout: Layout, count: usize) -> Test {
    let mut test = Test::new(layout);
    test.set_replication(ONE);
    (0..count).for_each(|index| test.put(&format!("d/k{index:03}"), ONE));
    test.set_replication(THREE);
    test.scan();
    test
}

fn update(test: &mut Test, change: BucketChange) {
    test.bucket.run(Command::UpdateBucket { address: test.address(), caller: admin(), change });
}

#[test]
fn data_is_reported_below_its_replication_for_exactly_as_long_as_it_is() {
    let mut test = raised(OBS, 5);
    test.try_put("cheap", ONE, LARGE, in_class("REDUCED_REDUNDANCY")).unwrap();
    let report = |test: &Test| (test.keys(|all| all.below), test.keys(|all| all.left), test.work().conversion());
    assert_eq!(report(&test), (5, 0, ConversionState::None));
    test.bucket.delete("d/k000", "");
    test.put("d/k001", THREE);
    assert_eq!(report(&test), (3, 0, ConversionState::None));
    test.set_replication(ONE);
    test.scan();
    assert_eq!((test.keys(|all| all.below), test.keys(|all| all.unconverted)), (0, 1));

    test.convert(Some(THREE), false);
    test.scan();
    assert_eq!(report(&test), (3, 3, ConversionState::Running));
    test.cancel();
    assert_eq!((test.drain(), report(&test)), (0, (3, 0, ConversionState::Cancelled)));
    test.convert(None, false);
    assert_eq!((test.drain(), test.keys(|all| all.done), report(&test)), (3, 3, (0, 0, ConversionState::Done)));
    assert_eq!(test.storage()[0], ("REDUCED_REDUNDANCY".to_owned(), ONE));
}

#[test]
fn survey_finds_the_data_of_an_earlier_layout() {
    let mut test = Test::new(OBS);
    test.bucket.run(Command::DeleteBucket { address: test.address() });
    test.bucket.fixture.layout = crate::migrate::test_support::WITHOUT_WORK;
    test.bucket.address = address(&("vol".into(), "old".into()));
    test.bucket.run(Command::CreateBucket(CreateBucket { replication: ONE, ..bucket(test.address(), "o", OBS) }));
    test.put("single", ONE);
    test.try_put("class", of_class("GLACIER"), LARGE, in_class("GLACIER")).unwrap();
    test.set_replication(ec());
    test.put("fallback", ec().small());
    test.put("shards", ec());
    test.try_put("small", ec().small(), 1000, ObjectMetadata::default()).unwrap();
    let is_new = |row: &tables::key::KeyRow| {
        row.content.has_fallback || row.metadata.meta.iter().any(|meta| meta.replication_chosen != 0)
    };
    assert!(test.bucket.count(work::STATES) == 0 && !test.objects().iter().any(|object| is_new(&object.row)));

    test.bucket.fixture.layout = tables::LAYOUT;
    test.scan();
    assert_eq!((test.keys(|all| all.below), test.keys(|all| all.fallback), test.keys(|all| all.left)), (1, 1, 1));
    let (items, _) = test.lease(8);
    assert_eq!((&items[0].key[..], items[0].reason(), items.len()), (&b"fallback"[..], WorkReason::Fallback, 1));
    test.convert(None, false);
    assert_eq!((test.drain(), test.storage()[0].1), (2, of_class("GLACIER")));
}

#[test]
fn scan_stays_a_bounded_distance_ahead_and_failures_block_no_other_key() {
    let mut test = raised(OBS, 30);
    test.convert(None, false);
    test.scan();
    assert_eq!((test.bucket.count(work::TABLE) as u64, test.keys(|all| all.left)), (LIMITS.ready, 30));

    let stuck = test.lease(1).0.remove(0).id.unwrap();
    test.fail(stuck.clone(), ErrorCode::Unavailable);
    test.fail(stuck, ErrorCode::Internal);
    assert_eq!(
        (test.drain(), test.keys(|all| all.failed), test.work().conversion()),
        (29, 1, ConversionState::Waiting)
    );
    for (attempts, delay_ms) in [(1, 5_000), (2, 10_000), (3, 20_000)] {
        let problem = test.work().problems.remove(0);
        assert_eq!((&problem.key[..], problem.attempts, problem.retry_in_ms), (&b"d/k000"[..], attempts, delay_ms));
        let cause = problem.cause.unwrap();
        assert_eq!((cause.code, cause.message.len()), (ErrorCode::Unavailable as u32, 300));
        test.bucket.fixture.now_ms += delay_ms - 1;
        assert_eq!(test.lease(8).0, []);
        test.bucket.fixture.now_ms += 1;
        let id = test.lease(8).0.remove(0).id.unwrap();
        test.fail(id, ErrorCode::Unavailable);
    }
    assert_eq!(test.work().progress.unwrap().oldest_age_ms, 35_000);

    test.convert(Some(ec()), false);
    for _ in 0..30 {
        test.scan();
        test.lease(1).0.into_iter().for_each(|item| test.fail(item.id.unwrap(), ErrorCode::InsufficientDatanodes));
    }
    assert!(test.bucket.count(work::TABLE) as u64 <= LIMITS.ready + LIMITS.failed);
    test.bucket.fixture.now_ms += 5_000;
    assert_eq!((test.drain(), test.work().conversion()), (30, ConversionState::Done));
}

#[test]
fn a_failure_under_a_wrong_clock_is_retried_once_the_time_is_repaired() {
    let mut test = raised(OBS, 1);
    test.convert(None, false);
    test.scan();
    test.bucket.fixture.now_ms += 365 * DAY_MS;
    let id = test.lease(1).0.remove(0).id.unwrap();
    test.fail(id, ErrorCode::Unavailable);
    test.bucket.fixture.now_ms -= 365 * DAY_MS;
    assert_eq!(test.drain(), 1);
}

#[test]
fn rows_follow_renames_and_end_with_their_key_or_bucket() {
    let mut test = raised(Layout::FileSystemOptimized, 3);
    test.convert(None, false);
    test.scan();
    let (items, _) = test.lease(3);
    let copy = test.copy(&items[0]).unwrap();
    test.fail(items[1].id.clone().unwrap(), ErrorCode::Unavailable);
    test.bucket.rename("d", "e");
    test.bucket.rename("e/k001", "moved");
    test.commit(copy).unwrap();
    assert_eq!((&test.work().problems[0].key[..], test.bucket.count(work::TABLE)), (&b"moved"[..], 2));

    test.bucket.delete("moved", "");
    assert_eq!(test.bucket.count(work::TABLE), 1);
    let (address, path) = (test.address(), name(b"e"));
    test.bucket.run(Command::DeletePath { address, path, recursive: true, to_trash: false, condition: None });
    test.bucket.run(Command::DeleteBucket { address: test.address() });
    test.bucket.reclaim();
    assert_eq!([work::TABLE, work::QUEUE, work::STATES].map(|table| test.bucket.count(table)), [0; 3]);
}

#[test]
fn locked_versions_accept_only_a_faithful_copy_within_the_quota() {
    let mut test = Test::new(OBS);
    test.bucket.set_versioning(Versioning::Enabled);
    update(&mut test, BucketChange { lock: Some(BucketLockRow { mode: 2, days: 9, years: 0 }), ..Default::default() });
    test.set_replication(ONE);
    (0..2).for_each(|_| test.put("k", ONE));
    update(&mut test, BucketChange { quota_bytes: Some(2 * LARGE), ..Default::default() });
    let before = test.contents();
    test.convert(Some(ec()), false);
    test.scan();
    let (items, _) = test.lease(2);
    assert_eq!(items.len(), 2);
    for item in items {
        let valid = test.copy(&item).unwrap();
        let mut with = |granted, crc32c| {
            let (block, grant) = test.block(granted, LARGE, crc32c);
            RewriteWork { blocks: vec![block], grants: vec![grant], ..valid.clone() }
        };
        let crc32c = valid.blocks[0].crc32c;
        for (copy, expected) in [
            (with(ec(), !crc32c), ErrorCode::ChecksumMismatch),
            (with(ec().small(), crc32c), ErrorCode::InvalidBlock),
            (RewriteWork { replication: ONE, ..with(ONE, crc32c) }, ErrorCode::KeyChanged),
            (RewriteWork { generation: 1, ..valid.clone() }, ErrorCode::KeyChanged),
            (valid, ErrorCode::QuotaExceeded),
        ] {
            assert_eq!(test.commit(copy), Err(expected));
        }
    }
    update(&mut test, BucketChange { quota_bytes: Some(0), ..Default::default() });
    assert_eq!((test.drain(), test.contents(), test.storage()), (2, before, vec![(String::new(), ec()); 2]));

    test.convert(Some(ONE), false);
    test.scan();
    assert_eq!((test.drain(), test.storage()), (0, vec![(String::new(), ec()); 2]));
    test.convert(Some(THREE), false);
    test.scan();
    assert_eq!((test.drain(), test.storage()), (2, vec![(String::new(), THREE); 2]));
}

#[test]
fn retained_data_and_open_files_are_skipped_until_they_are_free() {
    for copy_retained in [false, true] {
        let mut test = raised(OBS, 10);
        test.bucket.run(Command::CommitKey(put(test.address(), b"inline", "o", "x")));
        test.bucket.snapshot("s");
        test.put("open", THREE);
        test.bucket.open("open", OpenMode::Append);
        test.convert(Some(ec()), copy_retained);
        let retained = if copy_retained { 0 } else { 10 };
        assert_eq!((test.drain() as u64, test.bucket.count(work::TABLE)), (10 - retained, 1));
        let work = test.work();
        assert_eq!((work.conversion(), work.retained.unwrap().keys), (ConversionState::Waiting, retained));
        assert_eq!((test.keys(|all| all.skipped), test.keys(|all| all.left)), (retained + 1, retained + 1));
        assert_eq!(work.problems[0].cause.as_ref().unwrap().code, ErrorCode::LeaseHeld as u32);

        test.bucket.run(Command::RecoverLease { address: test.address(), path: name(b"open") });
        assert_eq!(test.drain(), 1);
        test.bucket.delete_snapshot("s");
        assert_eq!((test.drain() as u64, test.storage()), (retained, vec![(String::new(), ec()); 12]));
    }
}

#[test]
fn completion_can_be_retried_after_its_object_was_converted() {
    let mut test = Test::new(OBS);
    let upload = test.bucket.initiate("k", false);
    test.bucket.upload_part(&upload, 1, LARGE);
    test.convert(Some(ec()), false);
    assert_eq!((test.drain(), test.work().conversion()), (0, ConversionState::Done));
    test.bucket.complete(&upload, [1]).unwrap();
    assert_eq!(test.drain(), 1);
    test.bucket.complete(&upload, [1]).unwrap();
}

/// Returns the first letter of each object's class after each of the next `days` midnights, or `-` for `STANDARD`.
fn classes_by_day(test: &mut Test, days: usize) -> Vec<String> {
    let next_day = |_| {
        test.pass_days(1);
        test.drain();
        let letter = |(class, replication): (String, Replication)| {
            assert_eq!(replication, if class.is_empty() { THREE } else { of_class(&class) });
            class.chars().next().unwrap_or('-')
        };
        test.storage().into_iter().map(letter).collect()
    };
    (0..days).map(next_day).collect()
}

#[test]
fn transitions_follow_the_rules_of_s3() {
    let rule = |transitions| Rule { transitions, ..Rule::default() };
    let on_day = |day: u64, class| Transition { date_ms: Some(day * DAY_MS), ..transition(0, class) };
    let (infrequent, archive) = (|days| transition(days, "STANDARD_IA"), |days| transition(days, "GLACIER"));
    // The objects are a large one, an inline one, and a large one that was written as `GLACIER`.
    for (rules, expected) in [
        (vec![rule(vec![infrequent(0), archive(2)])], ["S-G", "S-G", "G-G"]),
        (vec![rule(vec![archive(1)]), rule(vec![infrequent(1)])], ["--G", "G-G", "G-G"]),
        (vec![rule(vec![archive(0), infrequent(1)])], ["G-G", "G-G", "G-G"]),
        (vec![rule(vec![on_day(3, "DEEP_ARCHIVE")])], ["--G", "--G", "D-D"]),
        (vec![Rule { smaller_than: Some(9), ..rule(vec![infrequent(0)]) }], ["-SG", "-SG", "-SG"]),
        (vec![Rule { prefix: "z".into(), ..rule(vec![infrequent(0)]) }], ["--G", "--G", "--G"]),
        (vec![Rule { expire_days: 1, ..rule(vec![archive(1)]) }], ["--G", "", ""]),
    ] {
        let mut test = Test::new(OBS);
        test.put("a", THREE);
        test.bucket.run(Command::CommitKey(put(test.address(), b"b", "o", "x")));
        test.try_put("c", of_class("GLACIER"), LARGE, in_class("GLACIER")).unwrap();
        test.set_rules(rules.clone());
        test.convert(None, false);
        assert_eq!(classes_by_day(&mut test, 3), expected, "{rules:?}");
    }
}

#[test]
fn noncurrent_transitions_spare_the_newest_versions() {
    let mut test = Test::new(OBS);
    test.bucket.set_versioning(Versioning::Enabled);
    let noncurrent_transitions = vec![Transition { keep: 2, ..transition(1, "GLACIER") }];
    test.set_rules(vec![Rule { noncurrent_transitions, ..Rule::default() }]);
    (0..4).for_each(|_| test.put("k", THREE));
    assert_eq!(classes_by_day(&mut test, 3), ["----", "---G", "---G"]);
    test.bucket.delete("k", "");
    assert_eq!(classes_by_day(&mut test, 1), ["--GG"]);
}

#[test]
fn removing_a_rule_drops_its_queued_transitions() {
    let mut test = Test::new(OBS);
    test.put("k", THREE);
    test.set_rules(vec![Rule { transitions: vec![transition(0, "GLACIER")], ..Rule::default() }]);
    test.pass_days(1);
    let item = test.lease(1).0.remove(0);
    let copy = test.copy(&item).unwrap();
    test.set_rules(Vec::new());
    assert_eq!(test.commit(copy), Err(ErrorCode::KeyChanged));
    test.scan();
    assert_eq!(test.bucket.count(work::TABLE), 0);
}

#[test]
fn a_put_costs_nothing_more_without_work_and_little_with_it() {
    let cost = |test: &mut Test| {
        test.bucket.meter.take();
        test.bucket.put("d/k000");
        test.bucket.meter.take().rows
    };
    let mut plain = Test::new(OBS);
    plain.put("d/k000", THREE);
    let mut converted = raised(OBS, 1);
    converted.convert(None, false);
    converted.drain();
    let plain = cost(&mut plain);
    assert_eq!(cost(&mut converted), plain);
    let busy = [10, 100].map(|count| {
        let mut test = raised(OBS, count);
        test.convert(None, false);
        test.scan();
        cost(&mut test)
    });
    assert!(busy[0] == busy[1] && busy[0] <= plain + 6, "{busy:?} and {plain}");
}
