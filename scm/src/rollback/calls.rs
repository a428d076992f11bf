//! The calls of the OM and of admins that concern high-water marks.

use std::time::Duration;

use bytes::Bytes;
use metrics::counter;
use ozone_common::id::ContainerId;
use ozone_common::{Error, Result};
use ozone_consensus::timeline::Mark;
use ozone_proto::consensus::v1::LogMark;
use ozone_proto::convert::container_id;
use ozone_proto::scm::v1::{self as wire, ScmResponse, scm_response};

use super::monitor::update_affected;
use super::{
    ADOPTING, Evidence, Witness, accept_older_state, check_behind, current_marks, datanodes_pending, is_recovering,
    observe, require_current,
};
use crate::core::Command;
use crate::core::marks::MarkChange;
use crate::execute::adopter;
use crate::executor::address;
use crate::scm::{Scm, storage_error};
use crate::tables::marks::{self, TIMELINE};
use crate::tables::recovery::Recovery;
use crate::tables::sequence::Sequence;
use crate::tables::{container, node};

/// How often, and for how many rounds, an accepted rollback waits for the adoption before it responds.
const ADOPTION_POLL: (Duration, u32) = (Duration::from_millis(50), 100);
/// LIMIT: the number of containers that a report lists as unadoptable.
const UNADOPTABLE_LISTED_MAX: usize = 10_000;

/// Rejects a change that the OM requests if the SCM lacks state that the OM or a datanode has seen.
pub(crate) async fn admit_om(scm: &Scm, marks: Option<wire::Marks>) -> Result<()> {
    observe(scm, Witness::Om, Evidence::from_marks(marks));
    require_current(scm).await
}

/// Adds the SCM's marks to the response to an allocation. The OM stores them before it uses the ids.
pub(crate) fn with_marks(scm: &Scm, response: Bytes) -> Result<Bytes> {
    let mut response = ScmResponse::from_bytes(response)
        .map_err(|error| Error::internal(format!("failed to decode the stored response to an allocation: {error}")))?;
    if let Some(scm_response::Op::AllocatedBlocks(allocated)) = &mut response.op {
        allocated.marks = Some(current_marks(scm)?);
    }
    Ok(response.to_bytes())
}

pub(crate) async fn compare(scm: &Scm, request: &wire::CompareMarks) -> Result<wire::MarksCompared> {
    // ORDER: check this before reading the marks, so that `false` means that the marks include a datanode's evidence.
    let datanodes_pending = datanodes_pending(scm)?;
    scm.log.read_barrier().await?;
    observe(scm, Witness::Om, Evidence::from_marks(request.marks));
    scm.witnesses.0.lock().has_heard_from_om = true;
    let scm_behind = check_behind(scm).await?;
    let om_witnessed: Vec<LogMark> = {
        let unverified = &mut scm.witnesses.0.lock().om_unverified;
        unverified.retain(|_, mark| !request.witnessed_verified.iter().any(|verified| *mark == Some(*verified).into()));
        unverified.values().filter_map(|mark| (*mark).into()).collect()
    };
    let stored = current_marks(scm)?.om;
    let offered = Mark::from(request.marks.and_then(|marks| marks.om));
    // The OM has verified that its history contains the stored mark, so the offered one continues that history.
    let is_continued = request.om_verified.is_some() && request.om_verified == stored && om_witnessed.is_empty();
    if scm_behind.is_none() && is_continued && offered != stored.into() {
        scm.log.propose(None, Command::Marks(MarkChange::RecordOm(offered))).await?;
    }
    Ok(wire::MarksCompared {
        marks: Some(current_marks(scm)?),
        om_delete_sequence: Sequence::OmDelete.last(&scm.log.view()).map_err(storage_error)?,
        scm_recovering: scm_behind.as_deref().is_some_and(is_recovering),
        scm_behind: scm_behind.unwrap_or_default(),
        datanodes_pending,
        om_witnessed,
    })
}

pub(crate) async fn status(scm: &Scm) -> Result<wire::RollbackReport> {
    scm.log.read_barrier().await?;
    let scm_behind = check_behind(scm).await?.unwrap_or_default();
    let rolled_back = update_affected(scm).await?;
    let view = scm.log.view();
    let mut datanodes = Vec::new();
    for (id, mark) in rolled_back {
        let address = node::get(&view, id).map_err(storage_error)?.as_ref().map(address);
        datanodes.push(wire::RolledBackNode { address, detected_ms: mark.rolled_back_ms });
    }
    let affected = scm.witnesses.0.lock().affected.clone();
    let is_om_witnessed = !scm.witnesses.0.lock().om_unverified.is_empty();
    Ok(wire::RollbackReport {
        knows_om: is_om_witnessed || marks::om(&view).map_err(storage_error)?.sequence != 0,
        unrecorded_containers: count_unrecorded(scm, !scm_behind.is_empty()).await?,
        unadoptable: adopter::unadoptable(scm, UNADOPTABLE_LISTED_MAX).into_iter().map(ContainerId::get).collect(),
        scm_behind,
        datanodes,
        affected_containers: affected.count,
        some_affected: affected.sample.iter().map(|id| id.get()).collect(),
    })
}

/// Counts the containers that have blocks but no record. Only a rollback of the SCM leaves any.
async fn count_unrecorded(scm: &Scm, is_behind: bool) -> Result<u64> {
    if !is_behind && TIMELINE.head(&scm.log.view()).map_err(storage_error)?.recovery == 0 {
        return Ok(0);
    }
    let mut reported = scm.observed.lock().replicas.reported_containers();
    let view = scm.log.view();
    let scan = tokio::task::spawn_blocking(move || {
        reported.sort_unstable();
        let unrecorded = container::get_many(&view, &reported).filter(|found| !matches!(found, Ok((_, Some(_)))));
        unrecorded.map(|found| found.map(|(id, _)| id)).collect::<ozone_kvstore::Result<Vec<_>>>()
    });
    let scanned =
        scan.await.map_err(|error| Error::internal(format!("the scan of containers was interrupted: {error}")))?;
    let has_blocks = |id: &ContainerId| scm.observed.lock().replicas.get(*id).any(|(_, replica)| replica.blocks() > 0);
    Ok(scanned.map_err(storage_error)?.into_iter().filter(has_blocks).count() as u64)
}

pub(crate) async fn accept(scm: &Scm, request: &wire::AcceptRollback) -> Result<wire::RollbackReport> {
    if request.scm {
        match check_behind(scm).await? {
            None => return Err(Error::invalid("the SCM is not behind, so there is no rollback to accept")),
            Some(cause) if cause == ADOPTING => {}
            Some(_) => accept_older_state(scm).await?,
        }
        let (pause, rounds) = ADOPTION_POLL;
        for _ in 0..rounds {
            if check_behind(scm).await?.is_none() {
                break;
            }
            tokio::time::sleep(pause).await;
        }
    }
    if request.datanodes {
        scm.log.propose(None, Command::Marks(MarkChange::AcceptNodeRollbacks)).await?;
    }
    status(scm).await
}

/// Counts the deleted blocks that keep their space until a datanode reports their container, whose record was lost.
pub(crate) fn count_waiting_deletes(scm: &Scm, request: &wire::QueueDeletes) -> Result<()> {
    let view = scm.log.view();
    let last_lost = Recovery::read(&view).map_err(storage_error)?.last_container;
    for blocks in request.containers.iter().filter(|blocks| blocks.container <= last_lost) {
        if container::get(&view, container_id(blocks.container)?).map_err(storage_error)?.is_none() {
            let count = blocks.ranges.iter().map(|range| u64::from(range.count)).sum();
            counter!("ozone_scm_unrecorded_deletes_total").increment(count);
        }
    }
    Ok(())
}
