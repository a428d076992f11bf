//! The calls of the OM and of admins that concern high-water marks.

use bytes::Bytes;
use metrics::counter;
use ozone_common::{Error, Result};
use ozone_consensus::timeline::Mark;
use ozone_proto::consensus::v1::LogMark;
use ozone_proto::convert::container_id;
use ozone_proto::scm::v1::{self as wire, ScmResponse, scm_response};
use prost::Message;

use super::monitor::update_affected;
use super::{Evidence, Witness, check_behind, current_marks, datanodes_pending, observe, require_current};
use crate::core::Command;
use crate::core::marks::{HighWater, MarkChange};
use crate::executor::address;
use crate::scm::{Scm, storage_error};
use crate::tables::marks::{self, TIMELINE};
use crate::tables::sequence::Sequence;
use crate::tables::{container, node};

/// Rejects a change that the OM requests if the SCM lacks state that the OM or a datanode has seen.
pub(crate) async fn admit_om(scm: &Scm, marks: Option<wire::Marks>) -> Result<()> {
    observe(scm, Witness::Om, Evidence::from_marks(marks));
    require_current(scm).await
}

/// Adds the SCM's marks to the response to an allocation. The OM stores them before it uses the ids.
pub(crate) fn with_marks(scm: &Scm, response: Bytes) -> Result<Bytes> {
    let mut response = ScmResponse::decode(response)
        .map_err(|error| Error::internal(format!("failed to decode the stored response to an allocation: {error}")))?;
    if let Some(scm_response::Op::AllocatedBlocks(allocated)) = &mut response.op {
        allocated.marks = Some(current_marks(scm)?);
    }
    Ok(response.encode_to_vec().into())
}

pub(crate) async fn compare(scm: &Scm, request: &wire::CompareMarks) -> Result<wire::MarksCompared> {
    // ORDER: check this before reading the marks, so that `false` means that the marks include a datanode's evidence.
    let datanodes_pending = datanodes_pending(scm)?;
    scm.log.read_barrier().await?;
    observe(scm, Witness::Om, Evidence::from_marks(request.marks));
    let scm_behind = check_behind(scm).await?;
    let om_witnessed: Vec<LogMark> = {
        let unverified = &mut scm.witnesses.0.lock().om_unverified;
        unverified.retain(|_, mark| !request.witnessed_verified.iter().any(|verified| *mark == Some(*verified).into()));
        unverified.values().filter_map(|mark| (*mark).into()).collect()
    };
    let (stored, offered) = (current_marks(scm)?.om, Mark::from(request.marks.and_then(|marks| marks.om)));
    // The OM has verified that its history contains the stored mark, so the offered one continues that history.
    let is_continued = request.om_verified.is_some() && request.om_verified == stored && om_witnessed.is_empty();
    if scm_behind.is_none() && is_continued && offered != stored.into() {
        scm.log.propose(None, Command::Marks(MarkChange::RecordOm(offered))).await?;
    }
    Ok(wire::MarksCompared {
        marks: Some(current_marks(scm)?),
        om_delete_sequence: Sequence::OmDelete.last(&*scm.log.store()).map_err(storage_error)?,
        scm_behind: scm_behind.unwrap_or_default(),
        datanodes_pending,
        om_witnessed,
    })
}

pub(crate) async fn status(scm: &Scm) -> Result<wire::RollbackReport> {
    scm.log.read_barrier().await?;
    let scm_behind = check_behind(scm).await?.unwrap_or_default();
    let store = scm.log.store();
    let mut datanodes = Vec::new();
    for (id, mark) in update_affected(scm).await? {
        let address = node::get(&*store, id).map_err(storage_error)?.as_ref().map(address);
        datanodes.push(wire::RolledBackNode { address, detected_ms: mark.rolled_back_ms });
    }
    let affected = scm.witnesses.0.lock().affected.clone();
    let is_om_witnessed = !scm.witnesses.0.lock().om_unverified.is_empty();
    Ok(wire::RollbackReport {
        knows_om: is_om_witnessed || marks::om(&*store).map_err(storage_error)?.sequence != 0,
        unrecorded_containers: count_unrecorded(scm, !scm_behind.is_empty()).await?,
        scm_behind,
        datanodes,
        affected_containers: affected.count,
        some_affected: affected.sample.iter().map(|id| id.get()).collect(),
    })
}

/// Counts the containers that datanodes report and that have no record. Only a rollback of the SCM leaves any.
async fn count_unrecorded(scm: &Scm, is_behind: bool) -> Result<u64> {
    let store = scm.log.store();
    if !is_behind && TIMELINE.head(&*store).map_err(storage_error)?.recovery == 0 {
        return Ok(0);
    }
    let mut reported = scm.observed.lock().replicas.reported_containers();
    let counting = tokio::task::spawn_blocking(move || {
        reported.sort_unstable();
        container::get_many(&*store, &reported).try_fold(0, |count, found| Ok(count + u64::from(found?.1.is_none())))
    });
    let count = counting.await;
    count
        .map_err(|error| Error::internal(format!("the scan of containers was interrupted: {error}")))?
        .map_err(storage_error)
}

pub(crate) async fn accept(scm: &Scm, request: &wire::AcceptRollback) -> Result<wire::RollbackReport> {
    if request.scm {
        if check_behind(scm).await?.is_none() {
            return Err(Error::invalid("the SCM is not behind, so there is no rollback to accept"));
        }
        let seen =
            scm.witnesses.0.lock().ahead.values().fold(HighWater::default(), |all, evidence| all.merge(evidence.seen));
        scm.log.propose(None, Command::Marks(MarkChange::AcceptScmRollback(seen))).await?;
        tracing::warn!(lost = %seen.mark, "an admin accepted the rollback of the SCM; it continues with its older state");
    }
    if request.datanodes {
        scm.log.propose(None, Command::Marks(MarkChange::AcceptNodeRollbacks)).await?;
    }
    status(scm).await
}

/// Leaves out the deletes of containers whose records were lost in an accepted rollback, because they would block the
/// OM's delete queue forever. Their blocks keep their space, which is logged and counted.
pub(crate) fn without_unrecorded(scm: &Scm, mut request: wire::QueueDeletes) -> Result<wire::QueueDeletes> {
    let store = scm.log.store();
    if TIMELINE.head(&*store).map_err(storage_error)?.recovery == 0 {
        return Ok(request);
    }
    let last = Sequence::Container.last(&*store).map_err(storage_error)?;
    let mut skipped = 0;
    for blocks in std::mem::take(&mut request.containers) {
        let id = container_id(blocks.container)?;
        match id.get() > last || container::get(&*store, id).map_err(storage_error)?.is_some() {
            true => request.containers.push(blocks),
            false => skipped += blocks.ranges.iter().map(|range| u64::from(range.count)).sum::<u64>(),
        }
    }
    if skipped > 0 {
        counter!("ozone_scm_unrecorded_deletes_total").increment(skipped);
        tracing::warn!(
            blocks = skipped,
            "deleted blocks keep their space, because the records of their containers were lost in a rollback of the SCM"
        );
    }
    Ok(request)
}
