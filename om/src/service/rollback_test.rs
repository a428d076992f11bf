//! Tests an OM that starts on older state, against an SCM that stores the OM's high-water mark.

use std::sync::atomic::Ordering;

use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_proto::om::v1::{self as om, om_request::Op};
use ozone_proto::scm::v1::{self as scm, scm_request};

use super::service_test::{ServiceFixture, setup};
use crate::background::{Step, grant_expiry, key_purge};
use crate::log::Log;
use crate::tables::marks;

/// Returns an OM that has created a bucket, a grant and a key, with an SCM that stores marks.
async fn om_with_history() -> (ServiceFixture, om::Grant) {
    let fixture = setup(1000, |_| {});
    *fixture.scm.marks.lock() = Some(scm::MarksCompared::default());
    fixture.create_bucket().await;
    let grant = fixture.acquire_grant(10).await;
    fixture.put("first", &grant, 0).await.unwrap();
    (fixture, grant)
}

/// Returns an OM with the state of [`om_with_history`], whose SCM has seen the same OM commit a second key.
async fn rolled_back_om() -> ServiceFixture {
    let ((newer, grant), (older, _)) = (om_with_history().await, om_with_history().await);
    newer.put("second", &grant, 1).await.unwrap();
    newer.om.shared.admit_deletes().await.unwrap();
    older.scm.marks.lock().clone_from(&newer.scm.marks.lock());
    older.restart()
}

fn assert_behind(error: &Error, manager: &str) {
    assert_eq!((error.code, error.retry), (ErrorCode::SafeMode, RetryClass::Never), "{error}");
    assert!(error.message.contains(&format!("the {manager}'s state is older")), "{error}");
}

async fn acquire(fixture: &ServiceFixture) -> Result<(), Error> {
    fixture
        .call(Op::AcquireGrant(om::AcquireGrant { blocks: 1, max_block_length: 1, ..Default::default() }))
        .await
        .map(drop)
}

async fn create_volume(fixture: &ServiceFixture) -> Result<(), Error> {
    fixture.call(Op::CreateVolume(om::CreateVolume { volume: "later".into(), ..Default::default() })).await.map(drop)
}

/// Expires the grant and tries to free its unused blocks.
async fn purge(fixture: &ServiceFixture) -> Result<Step, Error> {
    fixture.clock.advance(3_600_000);
    grant_expiry::step(&fixture.om.shared).await.unwrap();
    fixture.clock.advance(3_600_000);
    key_purge::step(&fixture.om.blocks).await
}

#[tokio::test]
async fn rolled_back_om_serves_reads_but_rejects_writes_and_deletes() {
    let fixture = rolled_back_om().await;
    assert_behind(&create_volume(&fixture).await.unwrap_err(), "OM");
    assert_behind(&acquire(&fixture).await.unwrap_err(), "OM");
    let applied = fixture.om.shared.log.state().applied;
    assert_eq!(purge(&fixture).await.unwrap(), Step::Idle);
    assert_eq!(fixture.om.shared.log.state().applied, applied, "a fenced OM must not expire grants");
    assert_behind(&fixture.om.shared.admit_deletes().await.unwrap_err(), "OM");
    fixture.get("first", false).await.unwrap();
}

#[tokio::test]
async fn rolled_back_om_refuses_a_check_that_precedes_a_deletion() {
    let request = om::StartFsck { precedes_deletion: true, ..Default::default() };
    assert_behind(&rolled_back_om().await.om.fsck.start_fsck(request).await.unwrap_err(), "OM");
}

#[tokio::test]
async fn rolled_back_om_stays_fenced_after_passing_the_mark() {
    let fixture = rolled_back_om().await;
    fixture.scm.down.store(true, Ordering::SeqCst);
    create_volume(&fixture).await.expect("changes without blocks must succeed while the SCM is down");
    for _ in 0..20 {
        fixture.om.shared.admit_deletes().await.unwrap_err();
        fixture.om.shared.log.propose_internal(crate::core::command::Command::AddShard).await.unwrap();
    }
    fixture.scm.down.store(false, Ordering::SeqCst);
    assert_behind(&purge(&fixture).await.unwrap_err(), "OM");
    assert_behind(&create_volume(&fixture).await.unwrap_err(), "OM");
    assert!(fixture.scm.deletes.lock().is_empty());
}

#[tokio::test]
async fn mark_held_only_by_datanode_fences_om() {
    let fixture = rolled_back_om().await;
    let lost = fixture.scm.marks.lock().take().unwrap().marks.unwrap().om;
    *fixture.scm.marks.lock() =
        Some(scm::MarksCompared { om_witnessed: lost.into_iter().collect(), ..Default::default() });
    assert_behind(&create_volume(&fixture).await.unwrap_err(), "OM");
}

#[tokio::test]
async fn accepted_rollback_skips_lost_ids_and_queue_positions() {
    let (current, _) = om_with_history().await;
    assert_eq!(current.om.shared.accept_rollback().await.unwrap_err().code, ErrorCode::InvalidArgument);

    let fixture = rolled_back_om().await;
    fixture.scm.marks.lock().as_mut().unwrap().om_delete_sequence = 1000;
    fixture.om.shared.accept_rollback().await.unwrap();
    assert!(fixture.acquire_grant(1).await.id > 1000);
    purge(&fixture).await.unwrap();
    assert!(fixture.scm.deletes.lock().iter().map(|deletes| deletes.om_sequence).min() > Some(1000));
    fixture.check_invariants();
}

#[tokio::test]
async fn frees_no_blocks_until_datanode_confirms_marks() {
    let (fixture, _) = om_with_history().await;
    fixture.scm.marks.lock().as_mut().unwrap().datanodes_pending = true;
    assert_eq!(purge(&fixture).await.unwrap_err().code, ErrorCode::SafeMode);
    fixture.scm.marks.lock().as_mut().unwrap().datanodes_pending = false;
    purge(&fixture).await.unwrap();
    assert_eq!(fixture.scm.deletes.lock().len(), 1);
}

#[tokio::test]
async fn stores_allocation_mark_before_grant_and_sends_it_after_restart() {
    let (fixture, _) = om_with_history().await;
    let stored = marks::scm(&*fixture.om.shared.log.store()).unwrap();
    assert_eq!(stored.container, 1);
    let fixture = fixture.restart();
    fixture.scm.calls.lock().clear();
    fixture.acquire_grant(1).await;
    let sent_marks = |op: &scm_request::Op| match op {
        scm_request::Op::AllocateBlocks(request) => request.marks,
        _ => None,
    };
    assert_eq!(fixture.scm.calls.lock().iter().find_map(sent_marks), Some(stored.into()));
}

#[tokio::test]
async fn rolled_back_scm_blocks_grants_but_not_other_changes() {
    let (fixture, _) = om_with_history().await;
    fixture.scm.marks.lock().as_mut().unwrap().scm_behind = "the SCM's state is older".into();
    assert_behind(&purge(&fixture).await.unwrap_err(), "SCM");
    assert_behind(&acquire(&fixture).await.unwrap_err(), "SCM");
    create_volume(&fixture).await.unwrap();
    assert!(fixture.scm.deletes.lock().is_empty());
}
