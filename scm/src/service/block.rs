//! The OM's calls: allocating block ranges, reporting failed replicas and queuing deletes.
//!
//! Everything that depends on time, randomness or observed state is resolved here, before the command reaches the core.

use bytes::Bytes;
use ozone_common::id::DatanodeId;
use ozone_common::limits::{ALLOCATED_BLOCKS_MAX, BLOCK_LENGTH_MAX};
use ozone_common::replication::{Redundancy, Replication};
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::convert::{container_id, datanode_id};
use ozone_proto::scm::v1 as wire;

use crate::core::Command;
use crate::log::Call;
use crate::plan::placement::RETRY_AFTER_MS;
use crate::scm::Scm;
use crate::tables::deleted_block::Range;

/// LIMIT: maximum number of datanodes in one request.
const NODES_MAX: usize = 1024;
/// LIMIT: maximum number of containers and ranges in one delete request. It is more than one OM command can free.
const DELETE_RANGES_MAX: usize = 1_000_000;

fn datanode_ids(ids: &[Bytes]) -> Result<Vec<DatanodeId>> {
    if ids.len() > NODES_MAX {
        return Err(Error::invalid(format!(
            "the request names {} datanodes, which exceeds the maximum of {NODES_MAX}",
            ids.len()
        )));
    }
    ids.iter().map(|id| datanode_id(id)).collect()
}

pub(super) async fn allocate(scm: &Scm, call: Call, request: &wire::AllocateBlocks) -> Result<Bytes> {
    let result = match prepare_allocate(scm, request) {
        Ok(command) => scm.log.propose(Some(call), command).await,
        Err(error) => Err(error),
    };
    // A request that only avoids slow datanodes has no writer waiting for it.
    if request.avoid.is_empty() && result.as_ref().is_err_and(|error| error.code != ErrorCode::NotLeader) {
        scm.metrics.allocations_refused.increment(1);
        if let Ok(replication) = request.replication.parse::<Replication>() {
            let requested = replication.small_of().unwrap_or(replication);
            scm.observations.refused_allocations.lock().insert(requested, scm.env.clock.boot());
        }
    }
    result
}

fn prepare_allocate(scm: &Scm, request: &wire::AllocateBlocks) -> Result<Command> {
    let replication: Replication = request.replication.parse()?;
    if matches!(replication.redundancy, Redundancy::EcPacked(_)) {
        return Err(Error::invalid(format!(
            "cannot allocate blocks with replication `{replication}`, which is only used for packing"
        )));
    }
    if !(1..=ALLOCATED_BLOCKS_MAX).contains(&request.count) {
        return Err(Error::invalid(format!(
            "cannot allocate {} blocks; the count must be between 1 and {ALLOCATED_BLOCKS_MAX}",
            request.count
        )));
    }
    if !(1..=BLOCK_LENGTH_MAX).contains(&request.max_block_length) {
        let text =
            format!("max_block_length must be between 1 and {BLOCK_LENGTH_MAX}, but is {}", request.max_block_length);
        return Err(Error::invalid(text));
    }
    let exclude = [datanode_ids(&request.exclude)?, datanode_ids(&request.avoid)?].concat();
    check_safe_mode(scm)?;
    super::allocate::command(scm, replication, request, &exclude)
}

fn check_safe_mode(scm: &Scm) -> Result<()> {
    let reasons = scm.safe_mode_reasons();
    if reasons.is_empty() {
        return Ok(());
    }
    let mut error = Error::new(
        ErrorCode::SafeMode,
        format!("cannot allocate blocks while the SCM is in safe mode; {}", reasons.join("; ")),
    );
    error.retry_after_ms = Some(RETRY_AFTER_MS);
    Err(error)
}

pub(super) async fn report_failed_replicas(
    scm: &Scm,
    call: Call,
    request: &wire::ReportFailedReplicas,
) -> Result<Bytes> {
    let container = container_id(request.container)?;
    let failed = datanode_ids(&request.failed)?;
    if failed.is_empty() {
        return Err(Error::invalid(format!("the failure report for container {container} names no datanode")));
    }
    scm.metrics.replicas_failed.increment(failed.len() as u64);
    tracing::warn!(%container, ?failed, reason = ?request.reason, "a writer reported failed replicas");
    // Placement avoids suspect datanodes, so a user who could name them would reduce the replicas of others' new data.
    if !request.untrusted {
        let until = scm.env.clock.boot() + scm.config.suspect_for.duration();
        scm.observed.lock().nodes.mark_suspect(&failed, until);
    }
    let command = Command::ReportFailedReplicas { container, epoch: request.epoch, failed };
    let result = scm.log.propose(Some(call), command).await;
    if result.as_ref().is_err_and(|error| error.code == ErrorCode::InsufficientDatanodes) {
        // Too few members remain to continue the write. Close the container, so that no other writer is sent to it.
        scm.log.propose(None, Command::CloseContainers { containers: vec![container] }).await?;
    }
    result
}

pub(super) async fn queue_deletes(scm: &Scm, call: Call, request: &wire::QueueDeletes) -> Result<Bytes> {
    let ranges: usize = request.containers.iter().map(|container| container.ranges.len().max(1)).sum();
    if ranges > DELETE_RANGES_MAX {
        return Err(Error::invalid(format!(
            "the delete request has {ranges} ranges, which exceeds the maximum of {DELETE_RANGES_MAX}"
        )));
    }
    let mut containers = Vec::with_capacity(request.containers.len());
    for blocks in &request.containers {
        let ranges = blocks.ranges.iter().map(|range| Range { first: range.first, count: range.count });
        containers.push((container_id(blocks.container)?, ranges.collect()));
    }
    scm.log.propose(Some(call), Command::QueueDeletes { om_sequence: request.om_sequence, containers }).await
}
