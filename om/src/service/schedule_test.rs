//! Tests the order in which the OM serves schedules, its reports of missed snapshots, and who can exempt a bucket.

use std::sync::atomic::Ordering;

use ozone_common::ErrorCode;
use ozone_proto::om::v1::snapshot_schedule::Tier;
use ozone_proto::om::v1::{self as om, SnapshotSchedule, definition::Value, om_request::Op, om_response::Op as Reply};
use ozone_proto::schedule::HOUR_MS;

use super::policy_test::{Lake, at, lake};
use crate::background::Step;
use crate::background::schedule::{Progress, step};
use crate::migrate;
use crate::tables::{LAYOUT, LAYOUT_FLOOR};

fn set(bucket: Option<om::BucketAddress>, schedule: SnapshotSchedule) -> Op {
    Op::SetSnapshotSchedule(om::SetSnapshotSchedule { bucket, schedule: Some(schedule) })
}

fn every(interval_ms: u64) -> SnapshotSchedule {
    SnapshotSchedule::new(vec![Tier { interval_ms, keep: 100 }]).unwrap()
}

impl Lake {
    async fn schedule_info(&self, bucket: Option<om::BucketAddress>) -> om::SnapshotScheduleInfo {
        match self.run("root", Op::GetSnapshotSchedule(om::GetSnapshotSchedule { bucket })).await {
            Ok(Reply::SnapshotSchedule(info)) => info,
            other => panic!("{other:?}"),
        }
    }

    async fn missed_snapshots(&self) -> Vec<String> {
        self.0.om.work.work_summary().await.unwrap().missed_snapshots
    }
}

#[tokio::test]
async fn busy_schedules_take_turns_with_a_later_bucket_and_their_misses_show() {
    let lake = Lake::without_bucket(false);
    let (shared, mut progress) = (&lake.0.om.shared, Progress::default());
    for number in 0..300 {
        lake.create(at("s3v", &format!("many-{number}")), None).await;
    }
    lake.create(at("corp", "vital"), None).await;
    for bucket in [at("s3v", ""), at("corp", "vital")] {
        lake.run("root", set(bucket, every(1000))).await.unwrap();
    }
    // One step in each second serves less than half of the buckets, so each is served once in three steps.
    for _ in 0..4 {
        let (mut is_served, mut is_reported) = (false, false);
        for _ in 0..3 {
            lake.0.clock.advance(1000);
            step(shared, &mut progress).await.unwrap();
            let info = lake.schedule_info(at("corp", "vital")).await;
            is_served |= info.next_ms > shared.now_ms();
            is_reported |= !lake.missed_snapshots().await.is_empty();
        }
        assert!(is_served && is_reported, "served: {is_served}, reported: {is_reported}");
    }
    while step(shared, &mut progress).await.unwrap() == Step::Again {}
    assert_eq!(lake.missed_snapshots().await, [""; 0]);
}

#[tokio::test]
async fn a_snapshot_is_missed_even_if_the_loop_never_tries_it() {
    for (interval_ms, grace_ms) in [(2000, 2000), (HOUR_MS, HOUR_MS / 4)] {
        let fixture = Lake::new(false).await;
        let (shared, mut progress) = (&fixture.0.om.shared, Progress::default());
        fixture.run("alice", set(lake(), every(interval_ms))).await.unwrap();
        while step(shared, &mut progress).await.unwrap() == Step::Again {}
        let is_missed = async || {
            let (info, messages) = (fixture.schedule_info(lake()).await, fixture.missed_snapshots().await);
            assert_eq!(messages.iter().any(|it| it.ends_with(&info.missed)), !info.missed.is_empty(), "{messages:?}");
            !messages.is_empty()
        };
        fixture.0.clock.advance(fixture.schedule_info(lake()).await.next_ms - shared.now_ms() + grace_ms - 1);
        assert!(!is_missed().await);
        fixture.0.clock.advance(1);
        assert!(is_missed().await);
        step(shared, &mut progress).await.unwrap();
        assert!(!is_missed().await);
    }
}

#[tokio::test]
async fn only_an_admin_exempts_a_bucket_and_only_after_the_upgrade_is_final() {
    let fixture = Lake::new(false).await;
    let exempt = |bucket| set(bucket, SnapshotSchedule::exemption());
    let refusal = async |user, op| fixture.run(user, op).await.unwrap_err().code;
    fixture.run("root", set(at("s3v", ""), every(HOUR_MS))).await.unwrap();
    assert_eq!(refusal("alice", exempt(lake())).await, ErrorCode::PermissionDenied);
    assert_eq!(refusal("root", exempt(at("s3v", ""))).await, ErrorCode::InvalidArgument);
    assert_eq!(refusal("root", set(lake(), SnapshotSchedule::default())).await, ErrorCode::InvalidArgument);

    let layout = &fixture.0.om.shared.log.layout;
    layout.store(LAYOUT_FLOOR, Ordering::SeqCst);
    assert_eq!(refusal("root", exempt(lake())).await, ErrorCode::NotSupported);
    layout.store(LAYOUT, Ordering::SeqCst);
    fixture.run("root", exempt(lake())).await.unwrap();
    assert_eq!(fixture.schedule_info(lake()).await.effective, None);

    let bucket = om::SharedBucket { snapshot_schedule: Some(SnapshotSchedule::exemption()), ..Default::default() };
    let definition = om::Definition { value: Some(Value::Bucket(bucket)), ..Default::default() };
    assert!(migrate::admit_definition(LAYOUT_FLOOR, &definition).is_err());
    migrate::admit_definition(LAYOUT, &definition).unwrap();
}
