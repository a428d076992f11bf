//! Handlers for block grant requests. The log stores neither tokens nor datanode addresses, so the handlers add them to
//! the response.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::id::{ContainerId, GrantId};
use ozone_common::limits::BLOCK_LENGTH_MAX;
use ozone_common::replication::{Redundancy, Replication};
use ozone_common::{Error, ErrorCode};
use ozone_proto::convert::{container_id, datanode_id};
use ozone_proto::om::v1::{self as om, om_response::Op};
use ozone_proto::scm::v1::{self as scm, scm_request, scm_response};
use parking_lot::Mutex;

use super::{BlockService, Context, decode_reply, reply};
use crate::blocks::grant_pool::BlockRequest;
use crate::blocks::location_cache::Location;
use crate::blocks::scm_client::unexpected_response;
use crate::blocks::tokens::TokenRange;
use crate::core::command::{AcquireGrant, Command, WorkCommand};
use crate::log::Log;
use crate::tables::grant::{self, BLOCKS_MAX, GrantRow};

/// LIMIT: maximum number of datanodes that a request may exclude or report as failed.
const NODES_MAX: usize = 64;
/// LIMIT: failures that one user who connects directly may report per [`REPORT_WINDOW`]. Each closes a container and
/// causes a repair. All reports about the same epoch of a container count as one.
const USER_REPORTS_MAX: usize = 256;
const REPORT_WINDOW: Duration = Duration::from_secs(60);

/// The end of the current window, and the containers and epochs for which each user has reported a failure in it.
#[derive(Default)]
pub(super) struct FailureReports(Mutex<(Duration, HashMap<String, HashSet<(ContainerId, u32)>>)>);

impl FailureReports {
    fn admit(&self, user: &str, failure: (ContainerId, u32), now: Duration) -> Result<(), Error> {
        let mut window = self.0.lock();
        if now >= window.0 {
            *window = (now + REPORT_WINDOW, HashMap::new());
        }
        let reported = window.1.entry(user.to_owned()).or_default();
        if reported.len() >= USER_REPORTS_MAX && !reported.contains(&failure) {
            let text = format!("user `{user}` has reported {USER_REPORTS_MAX} failed writes within a minute");
            return Err(Error::new(ErrorCode::Overloaded, text));
        }
        reported.insert(failure);
        Ok(())
    }
}

impl<L: Log> BlockService<L> {
    pub(super) async fn acquire_grant(&self, context: &Context<'_>, request: om::AcquireGrant) -> Result<Bytes, Error> {
        if request.blocks == 0 || request.blocks > BLOCKS_MAX {
            return Err(Error::invalid(format!(
                "cannot grant {} blocks: the count must be between 1 and {BLOCKS_MAX}",
                request.blocks
            )));
        }
        if request.max_block_length == 0 || request.max_block_length > BLOCK_LENGTH_MAX {
            let message = format!(
                "invalid maximum block length {}: must be between 1 and {BLOCK_LENGTH_MAX} bytes",
                request.max_block_length
            );
            return Err(Error::invalid(message));
        }
        check_nodes(&request.exclude)?;
        check_nodes(&request.avoid)?;
        let replication: Replication = request.replication.parse()?;
        if matches!(replication.redundancy, Redundancy::EcPacked(_)) {
            return Err(Error::invalid(format!(
                "cannot grant blocks with replication `{replication}`: it is reserved for containers that the SCM packs"
            )));
        }
        let mut demand = BlockRequest {
            replication,
            count: request.blocks,
            max_block_length: request.max_block_length,
            exclude: request.exclude,
            avoid: request.avoid,
            host: request.host,
        };
        self.require_writer(context).await?;
        let allowance = self.fit(context, &mut demand).await?;
        self.shared.admit_allocation().await?;
        let taken = self.pool.take(&demand).await?;
        self.shared.record_allocation().await?;
        let acquire = AcquireGrant {
            holder: context.identity.client,
            replication: demand.replication,
            max_block_length: demand.max_block_length,
            ranges: taken.ranges.clone(),
            ttl_ms: self.shared.config.grant_ttl.as_millis(),
            min_replicas: taken.min_replicas,
            allowance,
        };
        let mut outcome = self.shared.propose_change(context, Command::AcquireGrant(acquire.clone())).await;
        if outcome.as_ref().is_err_and(|it| it.code == ErrorCode::DiskFull)
            && self.workers.is_working(acquire.holder).await
        {
            outcome = self.shared.propose_change(context, Command::Work(WorkCommand::AcquireGrant(acquire))).await;
        }
        // These errors mean that the command had no effect. A writer at its limit retries, which must use up no blocks.
        let refusals = [ErrorCode::Overloaded, ErrorCode::LimitExceeded, ErrorCode::DiskFull];
        if outcome.as_ref().is_err_and(|error| refusals.contains(&error.code)) {
            self.pool.put_back(&demand, &taken);
        }
        let bytes = outcome?;
        let Op::Grant(granted) = decode_reply(bytes)? else { return Err(unexpected_response("AcquireGrant")) };
        // A retried call gets the reply of its first attempt. That reply does not contain the blocks that were just
        // taken from the pool, so return them to the pool.
        let uses_taken_blocks =
            granted.ranges.iter().zip(&taken.ranges).all(|(granted, taken)| {
                granted.container == taken.container && granted.first_local == taken.first_local
            });
        if !uses_taken_blocks {
            self.pool.put_back(&demand, &taken);
        }
        if self.pool.is_low(&demand) {
            let pool = self.pool.clone();
            self.shared.tasks.spawn(async move {
                if let Err(error) = pool.refill(&demand).await {
                    tracing::warn!(%error, "failed to prefetch block IDs from the SCM; the next grant retries");
                }
            });
        }
        self.add_tokens_and_addresses(granted, replication).await
    }

    pub(super) async fn renew_grant(&self, context: &Context<'_>, request: om::RenewGrant) -> Result<Bytes, Error> {
        self.require_writer(context).await?;
        let command = Command::RenewGrant {
            holder: context.identity.client,
            grant: GrantId(request.grant),
            ttl_ms: self.shared.config.grant_ttl.as_millis(),
        };
        let bytes = self.shared.propose_change(context, command).await?;
        let Op::Grant(granted) = decode_reply(bytes)? else { return Err(unexpected_response("RenewGrant")) };
        let id = GrantId(granted.id);
        let row = grant::get(&self.shared.log.view(), id).map_err(|error| crate::error::store(&error))?;
        let row = row.ok_or_else(|| Error::new(ErrorCode::GrantExpired, format!("grant {id} has just ended")))?;
        self.add_tokens_and_addresses(granted, Replication::from_number(row.replication)?).await
    }

    pub(super) async fn release_grant(&self, context: &Context<'_>, request: om::ReleaseGrant) -> Result<Bytes, Error> {
        let command = Command::ReleaseGrant { holder: context.identity.client, grant: GrantId(request.grant) };
        self.shared.propose_change(context, command).await
    }

    /// Adds write tokens and datanode addresses to a grant, and encodes the response.
    async fn add_tokens_and_addresses(&self, mut granted: om::Grant, replication: Replication) -> Result<Bytes, Error> {
        let containers = granted
            .ranges
            .iter()
            .map(|range| container_id(range.container))
            .collect::<Result<Vec<ContainerId>, _>>()?;
        let locations = self.locations.get(&containers, false).await?;
        let max_length = grant::stored_length_max(replication, granted.max_block_length);
        for ((range, container), location) in granted.ranges.iter_mut().zip(containers).zip(locations) {
            let span = TokenRange { container, first_local: range.first_local, count: range.count, epoch: range.epoch };
            range.token = Some(self.tokens.write(span, granted.expires_ms, max_length));
            range.replicas = location.addresses();
        }
        self.shared.metrics.tokens.increment(granted.ranges.len() as u64);
        Ok(reply(Op::Grant(granted)))
    }

    /// Handles a writer's report that replicas have failed. The SCM first logs the reduced membership under a higher
    /// epoch, and then the OM records that epoch in the grant. Only then may the writer seal and commit its blocks.
    pub(super) async fn report_failed_write(
        &self,
        context: &Context<'_>,
        request: om::ReportFailedWrite,
    ) -> Result<Bytes, Error> {
        let container = container_id(request.container)?;
        if request.failed.is_empty() {
            return Err(Error::invalid("a failed write report must name at least one datanode"));
        }
        check_nodes(&request.failed)?;
        let id = GrantId(request.grant);
        // Only a writer with a grant in this container may report a failure.
        self.get_caller_grant(context, id, container).await?;
        if let Some(user) = context.direct_user() {
            self.failure_reports.admit(user, (container, request.epoch), self.shared.env.clock.boot())?;
        }
        let op = scm_request::Op::ReportFailedReplicas(scm::ReportFailedReplicas {
            container: container.get(),
            epoch: request.epoch,
            failed: request.failed,
            reason: request.reason.chars().take(200).collect(),
            marks: None,
            untrusted: context.direct_user().is_some(),
        });
        let scm_response::Op::Container(info) = self.shared.scm.call(op).await? else {
            return Err(unexpected_response("ReportFailedReplicas"));
        };
        // The container has lost a replica and will be closed, so do not grant its blocks to new writers.
        self.pool.discard_container(container);
        let holder = context.identity.client;
        let record = Command::RecordEpoch { holder, grant: id, container, epoch: info.epoch };
        let bytes = self.shared.propose_change(context, record).await?;
        let Op::FailedWrite(mut response) = decode_reply(bytes)? else {
            return Err(unexpected_response("ReportFailedWrite"));
        };
        let location = Location::from_info(info)?;
        let row = self.get_caller_grant(context, id, container).await?;
        let range = row.ranges.iter().find(|range| range.container == container.get());
        let range =
            range.ok_or_else(|| Error::internal(format!("grant {id} has no range in container {container}")))?;
        let span = TokenRange { container, first_local: range.first_local, count: range.count, epoch: response.epoch };
        response.seal_token = Some(self.tokens.seal(span, row.expires_ms));
        response.members = location.addresses();
        self.locations.insert(container, location);
        self.shared.metrics.tokens.increment(1);
        Ok(reply(Op::FailedWrite(response)))
    }

    /// Returns the grant `id` if it is live, belongs to the caller, and has blocks in `container`.
    async fn get_caller_grant(
        &self,
        context: &Context<'_>,
        id: GrantId,
        container: ContainerId,
    ) -> Result<GrantRow, Error> {
        self.shared.log.read_barrier().await?;
        let row = grant::get(&self.shared.log.view(), id).map_err(|error| crate::error::store(&error))?;
        let holder = context.identity.client.as_bytes().as_slice();
        let Some(row) = row.filter(|row| row.holder == holder) else {
            let message = format!("grant {id} has expired, was released, or belongs to another writer");
            return Err(Error::new(ErrorCode::GrantExpired, message));
        };
        if !row.ranges.iter().any(|range| range.container == container.get()) {
            let message = format!("grant {id} has no blocks in container {container}");
            return Err(Error::new(ErrorCode::InvalidBlock, message));
        }
        Ok(row)
    }
}

fn check_nodes(nodes: &[Bytes]) -> Result<(), Error> {
    if nodes.len() > NODES_MAX {
        return Err(Error::invalid(format!("list of {} datanodes exceeds the maximum of {NODES_MAX}", nodes.len())));
    }
    nodes.iter().try_for_each(|node| datanode_id(node).map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_the_distinct_failure_reports_of_each_user() {
        let reports = FailureReports::default();
        let admit = |user, container, now| reports.admit(user, (ContainerId::new(container).unwrap(), 1), now).is_ok();
        let (over, start) = (USER_REPORTS_MAX as u64 + 1, Duration::ZERO);
        assert!((1..over).all(|container| admit("alice", container, start)));
        let later = [("alice", over, start), ("alice", 1, start), ("bob", over, start), ("alice", over, REPORT_WINDOW)];
        assert_eq!(later.map(|(user, container, now)| admit(user, container, now)), [false, true, true, true]);
    }
}
