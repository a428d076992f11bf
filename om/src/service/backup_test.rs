//! Tests that pins hold back exactly the deletes that could affect their backups.

use ozone_common::{Error, ErrorCode};
use ozone_consensus::executor::{Executor, Stamp};
use ozone_kvstore::Batch;
use ozone_proto::om::v1::om_request::Op;
use ozone_proto::om::v1::{self as om, OmRequest, om_response};

use super::service_test::{ServiceFixture, address, gateway, setup};
use crate::background::{Step, key_purge, reclaim};
use crate::core::Core;
use crate::core::blocks::pin::HOLDS_MAX;
use crate::core::command::{Command, PinChange};
use crate::log::Log;
use crate::tables::LAYOUT;
use crate::tables::hold::{self, HoldRow};

const HOUR_MS: u64 = 3_600_000;

async fn as_admin(fixture: &ServiceFixture, op: Op) -> Result<om_response::Op, Error> {
    let request = OmRequest { op: Some(op), ..OmRequest::default() };
    fixture.call_as(gateway(), fixture.sequence(), "root", request).await
}

fn pin(backup: &str, ttl_ms: u64) -> Op {
    Op::PinBlocks(om::PinBlocks { backup: backup.into(), ttl_ms })
}

/// Runs the background work after `ms`, and again when the blocks that it queues are due. Returns the number of blocks
/// that the SCM has received so far.
async fn freed_after(fixture: &ServiceFixture, ms: u64) -> u32 {
    for ms in [ms, fixture.om.shared.config.read_token_ttl.as_millis()] {
        fixture.clock.advance(ms);
        while key_purge::step(&fixture.om.blocks).await.unwrap() == Step::Again {}
        while reclaim::step(&fixture.om.shared, 1).await.unwrap() == Step::Again {}
    }
    let deletes = fixture.scm.deletes.lock();
    deletes.iter().flat_map(|batch| &batch.containers).flat_map(|blocks| &blocks.ranges).map(|range| range.count).sum()
}

#[tokio::test]
async fn pins_hold_the_blocks_of_their_backups_until_they_expire_or_are_removed() {
    let fixture = setup(1000, |_| {});
    fixture.create_bucket().await;
    let grant = fixture.acquire_grant(4).await;
    for (index, key) in (0..).zip(["a", "b", "c"]) {
        fixture.put(key, &grant, index).await.unwrap();
    }
    let delete = |key: &'static str| {
        fixture.call(Op::DeleteKey(om::DeleteKey { bucket: address(), key: key.into(), ..Default::default() }))
    };
    delete("a").await.unwrap();
    as_admin(&fixture, pin("first", 2 * HOUR_MS)).await.unwrap();
    delete("b").await.unwrap();
    as_admin(&fixture, pin("second", 10 * HOUR_MS)).await.unwrap();
    delete("c").await.unwrap();
    // A repeated request must not move the pin past the deletes that it holds.
    as_admin(&fixture, pin("first", 2 * HOUR_MS)).await.unwrap();
    for backup in ["first", "second"] {
        as_admin(&fixture, Op::NarrowPin(om::NarrowPin { backup: backup.into() })).await.unwrap();
    }
    fixture.put("later", &grant, 3).await.unwrap();
    delete("later").await.unwrap();

    assert_eq!(freed_after(&fixture, HOUR_MS).await, 2);
    let space = as_admin(&fixture, Op::GetSpace(om::GetSpace {})).await.unwrap();
    let om_response::Op::Space(space) = space else { panic!("{space:?}") };
    assert!(space.pins.len() == 2 && space.pins.iter().all(|pin| pin.bytes > Some(0)), "{space:?}");
    assert_eq!(freed_after(&fixture, HOUR_MS).await, 3);
    let listed = as_admin(&fixture, Op::ListDeleteHolds(om::ListDeleteHolds {})).await.unwrap();
    let om_response::Op::DeleteHolds(list) = listed else { panic!("{listed:?}") };
    assert_eq!(list.holds.iter().map(|hold| hold.name.as_str()).collect::<Vec<_>>(), ["backup/second"]);
    as_admin(&fixture, Op::UnpinBlocks(om::UnpinBlocks { backup: "second".into() })).await.unwrap();
    assert_eq!(freed_after(&fixture, 0).await, 4);
    fixture.check_invariants();
}

#[tokio::test]
async fn pins_end_only_by_the_confirmed_time() {
    let fixture = setup(1000, |_| {});
    as_admin(&fixture, pin("first", HOUR_MS)).await.unwrap();
    let (store, end_ms) = (fixture.om.shared.log.store(), fixture.om.shared.now_ms() + HOUR_MS);
    let execute = |change, expiry_ms| {
        let mut core = Core::new(fixture.om.shared.config.settings());
        core.set_expiry_time(expiry_ms);
        let stamp = Stamp { now_ms: end_ms + 1000 * HOUR_MS, previous_ms: 0, term: 1, sequence: 100, layout: LAYOUT };
        core.execute(&*store, stamp, Command::ChangePins(change).into()).unwrap()
    };
    assert!(execute(PinChange::Expire, end_ms - 1).rows.is_empty());
    assert!(!execute(PinChange::Expire, end_ms).rows.is_empty());
}

#[tokio::test]
async fn pins_are_validated_and_limited() {
    let fixture = setup(1000, |_| {});
    for invalid in [pin("", 1), pin("a/b", 1), pin(&"a".repeat(65), 1), pin("a", 0)] {
        assert_eq!(as_admin(&fixture, invalid).await.unwrap_err().code, ErrorCode::InvalidArgument);
    }
    let mut rows = Batch::new();
    (1..HOLDS_MAX).for_each(|n| hold::put(&mut rows, &n.to_string(), &HoldRow::default()));
    fixture.om.shared.log.store().write(&rows).unwrap();
    as_admin(&fixture, pin(&"a".repeat(64), 1)).await.unwrap();
    assert_eq!(as_admin(&fixture, pin("b", 1)).await.unwrap_err().code, ErrorCode::LimitExceeded);
}
