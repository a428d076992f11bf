//! Tests an OM that starts on older state, against an SCM that stores the OM's high-water mark.

use std::sync::atomic::Ordering;

use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_proto::om::v1::{self as om, om_request::Op};
use ozone_proto::scm::v1::{self as scm, scm_request};

use super::service_test::{Setup, setup};
use crate::background::{Step, grant_expiry, key_purge};
use crate::log::Log;
use crate::tables::marks;

/// Returns an OM that has created a bucket, a grant and a key, with an SCM that stores marks.
async fn history() -> (Setup, om::Grant) {
    let it = setup(1000, |_| {});
    *it.scm.marks.lock() = Some(scm::MarksCompared::default());
    it.bucket().await;
    let grant = it.grant(10).await;
    it.put("first", &grant, 0).await.unwrap();
    (it, grant)
}

/// Returns an OM with the state of [`om_with_history`], whose SCM has seen the same OM commit a second key.
async fn older() -> Setup {
    let ((newer, grant), (older, _)) = (history().await, history().await);
    newer.put("second", &grant, 1).await.unwrap();
    newer.om.admit_deletes().await.unwrap();
    older.scm.marks.lock().clone_from(&newer.scm.marks.lock());
    older.restart()
}

fn assert_behind(error: &Error, manager: &str) {
    assert_eq!((error.code, error.retry), (ErrorCode::SafeMode, RetryClass::Never), "{error}");
    assert!(error.message.contains(&format!("the {manager}'s state is older")), "{error}");
}

async fn acquire(it: &Setup) -> Result<(), Error> {
    it.call(Op::AcquireGrant(om::AcquireGrant { blocks: 1, max_block_length: 1, ..Default::default() })).await.map(drop)
}

async fn create_volume(it: &Setup) -> Result<(), Error> {
    it.call(Op::CreateVolume(om::CreateVolume { volume: "later".into(), ..Default::default() })).await.map(drop)
}

/// Expires the grant and tries to free its unused blocks.
async fn purge(it: &Setup) -> Result<Step, Error> {
    it.clock.advance(3_600_000);
    grant_expiry::step(&it.om).await.unwrap();
    it.clock.advance(3_600_000);
    key_purge::step(&it.om).await
}

#[tokio::test]
async fn an_older_om_reads_but_changes_and_frees_nothing() {
    let it = older().await;
    assert_behind(&create_volume(&it).await.unwrap_err(), "OM");
    assert_behind(&acquire(&it).await.unwrap_err(), "OM");
    let applied = it.om.log.state().applied;
    assert_eq!(purge(&it).await.unwrap(), Step::Idle);
    assert_eq!(it.om.log.state().applied, applied, "a fenced OM must not expire grants");
    assert_behind(&it.om.admit_deletes().await.unwrap_err(), "OM");
    it.get("first", false).await.unwrap();
}

#[tokio::test]
async fn an_older_om_stays_behind_after_it_has_overtaken_the_mark() {
    let it = older().await;
    it.scm.down.store(true, Ordering::SeqCst);
    create_volume(&it).await.expect("changes without blocks must succeed while the SCM is down");
    for _ in 0..20 {
        it.om.admit_deletes().await.unwrap_err();
        it.om.log.propose_internal(crate::core::command::Command::AddShard).await.unwrap();
    }
    it.scm.down.store(false, Ordering::SeqCst);
    assert_behind(&purge(&it).await.unwrap_err(), "OM");
    assert_behind(&create_volume(&it).await.unwrap_err(), "OM");
    assert!(it.scm.deletes.lock().is_empty());
}

#[tokio::test]
async fn a_mark_that_only_a_datanode_holds_fences_the_om() {
    let it = older().await;
    let lost = it.scm.marks.lock().take().unwrap().marks.unwrap().om;
    *it.scm.marks.lock() = Some(scm::MarksCompared { om_witnessed: lost.into_iter().collect(), ..Default::default() });
    assert_behind(&create_volume(&it).await.unwrap_err(), "OM");
}

#[tokio::test]
async fn an_accepted_rollback_skips_the_ids_and_queue_positions_of_the_lost_history() {
    let (current, _) = history().await;
    assert_eq!(current.om.accept_rollback().await.unwrap_err().code, ErrorCode::InvalidArgument);

    let it = older().await;
    it.scm.marks.lock().as_mut().unwrap().om_delete_sequence = 1000;
    it.om.accept_rollback().await.unwrap();
    assert!(it.grant(1).await.id > 1000);
    purge(&it).await.unwrap();
    assert!(it.scm.deletes.lock().iter().map(|deletes| deletes.om_sequence).min() > Some(1000));
    it.check();
}

#[tokio::test]
async fn nothing_is_freed_before_a_datanode_has_confirmed_the_managers() {
    let (it, _) = history().await;
    it.scm.marks.lock().as_mut().unwrap().datanodes_pending = true;
    assert_eq!(purge(&it).await.unwrap_err().code, ErrorCode::SafeMode);
    it.scm.marks.lock().as_mut().unwrap().datanodes_pending = false;
    purge(&it).await.unwrap();
    assert_eq!(it.scm.deletes.lock().len(), 1);
}

#[tokio::test]
async fn an_allocation_is_stored_before_its_ids_are_granted_and_presented_after_a_restart() {
    let (it, _) = history().await;
    let stored = marks::scm(&*it.om.log.store()).unwrap();
    assert_eq!(stored.container, 1);
    let it = it.restart();
    it.scm.calls.lock().clear();
    it.grant(1).await;
    let presented = |op: &scm_request::Op| match op {
        scm_request::Op::AllocateBlocks(request) => request.marks,
        _ => None,
    };
    assert_eq!(it.scm.calls.lock().iter().find_map(presented), Some(stored.into()));
}

#[tokio::test]
async fn an_older_scm_stops_grants_but_no_other_change() {
    let (it, _) = history().await;
    it.scm.marks.lock().as_mut().unwrap().scm_behind = "the SCM's state is older".into();
    assert_behind(&purge(&it).await.unwrap_err(), "SCM");
    assert_behind(&acquire(&it).await.unwrap_err(), "SCM");
    create_volume(&it).await.unwrap();
    assert!(it.scm.deletes.lock().is_empty());
}
