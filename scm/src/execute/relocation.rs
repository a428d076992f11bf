//! Moves replicas to better datanodes: off disks whose managers lack space, out of failure domains that hold too many
//! replicas of a container, back to the media type of their replication, and off datanodes that are fuller than the
//! others.
//!
//! The target datanode first copies the replica, and then replaces the source as a member ([`super::health_check`]).

use std::sync::Arc;

use ozone_common::id::DatanodeId;
use ozone_common::{Error, ErrorCode, Result, RetryClass};

use super::health_check::{CheckResult, ClusterView, Move, MoveReason, Moves, RepairTask};
use super::in_flight::PendingOp;
use super::repair_queue::CheckBatch;
use super::replicator::Replicator;
use super::targets::Targets;
use crate::plan::placement::{Candidate, Policy};
use crate::plan::replication::MissingReplica;
use crate::plan::spread::{FailureDomain, count_colocated};
use crate::scm::{RepairSettings, Scm, storage_error};
use crate::tables::sequence::Sequence;
use crate::tables::switch::BalancerLimits;

/// LIMIT: maximum number of containers that a dry run checks.
const DRY_RUN_CHECKS_MAX: usize = 50_000;
/// LIMIT: concurrent moves are limited to one per datanode, or to this number if that is more.
const MOVES_MIN: usize = 8;

/// Returns the moves that the container balancer would start now with these settings, without starting them.
pub(crate) async fn balancer_dry_run(scm: &Arc<Scm>, threshold: f64, limits: Option<BalancerLimits>) -> Result<Moves> {
    let Some(leading) = scm.leadership.current() else {
        let text = "this SCM has only just become the leader; try again";
        return Err(Error::new(ErrorCode::Unavailable, text).with_retry(RetryClass::Same));
    };
    if scm.observed.lock().safe_mode.is_on() {
        return Err(Error::new(ErrorCode::SafeMode, "cannot plan replica moves while the SCM is in safe mode"));
    }
    let now = scm.env.clock.boot();
    let mut replicator = Replicator::new(scm.clone());
    replicator.budget.renew(limits, scm.now_ms());
    replicator.moving = scm.replication_report.lock().moving.clone();
    {
        // Learn the tasks in flight from the datanodes' reports, as a new leader does.
        let seen = scm.observed.lock();
        replicator.in_flight.refresh(&seen.nodes, &seen.replicas, now);
    }
    let settings = RepairSettings { balancer_enabled: true, threshold, ..scm.repair_settings().await? };
    let mut targets = Targets::new(scm.candidates(&[])?, &replicator.in_flight, scm.config.min_free_space.get());
    let cluster = ClusterView::new(scm, leading, now, settings, targets.nodes())?;
    // If there are many containers, check a random range of them as a sample.
    let last = Sequence::Container.last(&scm.log.view()).map_err(storage_error)?;
    let after = scm.env.rng.below(last.saturating_sub(DRY_RUN_CHECKS_MAX as u64) + 1);
    let batch = CheckBatch {
        ids: replicator.moving.keys().copied().collect(),
        pass_step: DRY_RUN_CHECKS_MAX,
        pass_cursor: after,
        tasks_max: 0,
    };
    let mut result = replicator.check(cluster, batch).await?;
    replicator.moving = std::mem::take(&mut result.moving);
    let mut moves = replicator.relocate(
        &mut targets,
        &mut result,
        |replicator, task, MissingReplica { shard, allow_partial: partial, .. }, to| {
            let Some(from) = replicator.sources(task, shard, to).first().copied() else { return Ok(false) };
            let op = PendingOp::Replicate { from: Some(from), shard: Some(shard), bytes: task.used, partial };
            replicator.in_flight.add(task.container.id, to, op, now);
            Ok(true)
        },
    )?;
    moves.retain(|_, moved| moved.reason == MoveReason::Overutilized);
    Ok(moves)
}

impl Replicator {
    /// Starts moving replicas to better datanodes, and returns the moves that started. `replicate` is called with the
    /// replica to create and its target datanode, and returns whether the task started.
    pub(super) fn relocate(
        &mut self,
        targets: &mut Targets,
        result: &mut CheckResult,
        mut replicate: impl FnMut(&mut Self, &RepairTask, MissingReplica, DatanodeId) -> Result<bool>,
    ) -> Result<Moves> {
        result.move_candidates.sort_by_key(|(reason, _, task)| (*reason, task.container.id));
        let mut started = Moves::new();
        for (reason, from, task) in &result.move_candidates {
            if self.moving.len() >= MOVES_MIN.max(targets.nodes().len()) {
                break;
            }
            let reason = *reason;
            let from = *from;
            let container = &task.container;
            if self.moving.contains_key(&container.id)
                || reason == MoveReason::Overfilled && self.is_relieved(targets, from)
            {
                continue;
            }
            let Some(to) = self.choose_move_target(targets, reason, from, task) else { continue };
            let shard = container.replication.scheme().map_or(0, |_| container.replica_index(from));
            if replicate(self, task, MissingReplica { shard, overwrite_on: None, allow_partial: false }, to)? {
                let moved = Move { reason, from, to, bytes: task.used, differs_since: None };
                self.moving.insert(container.id, moved);
                started.insert(container.id, moved);
                targets.task_started(to, &self.in_flight);
                if reason == MoveReason::Overutilized {
                    self.budget.spend(from, to, task.used);
                }
            }
        }
        Ok(started)
    }

    /// Returns whether the moves in progress free enough space on an overfilled datanode.
    fn is_relieved(&self, targets: &Targets, node: DatanodeId) -> bool {
        let leaving: u64 = self.moving.values().filter(|moved| moved.from == node).map(|moved| moved.bytes).sum();
        targets.get(node).is_none_or(|candidate| leaving >= candidate.overfill)
    }

    /// Returns the best target among the datanodes that are an improvement over `from`.
    fn choose_move_target(
        &self,
        targets: &Targets,
        reason: MoveReason,
        from: DatanodeId,
        task: &RepairTask,
    ) -> Option<DatanodeId> {
        let Policy { media, limits } = targets.spreading.policy(task.container.replication);
        let others = task.container.members.iter().filter(|node| **node != from).filter_map(|node| targets.get(*node));
        let all: Vec<FailureDomain> = others.clone().map(|node| node.failure_domain).collect();
        let staying: Vec<FailureDomain> =
            others.filter(|node| node.capacity_of(media) > 0).map(|node| node.failure_domain).collect();
        let source_crowding = count_colocated(targets.location(from)?, &all);
        let keeps_spread = |candidate: &Candidate| {
            let mut crowding = count_colocated(candidate.failure_domain, &all).into_iter().zip(source_crowding);
            crowding.all(|(target, source)| target <= source)
        };
        let lacks_media = |candidate: &Candidate| candidate.free_space(media) < self.required_space(task);
        let is_better = |candidate: &Candidate| {
            let is_improvement = match reason {
                MoveReason::Overfilled => keeps_spread(candidate),
                MoveReason::Misplaced | MoveReason::WrongMedia => {
                    limits.fits(candidate.failure_domain, &staying)
                        && targets.spreading.keeps_level(&task.container, from, candidate.id)
                }
                // The target must stay at or below the mean after all inbound tasks, or it would be the next source.
                MoveReason::Overutilized => {
                    let inbound = self.in_flight.inbound_bytes(candidate.id).saturating_add(task.used);
                    let added = inbound as f64 / candidate.capacity_of(media).max(1) as f64;
                    keeps_spread(candidate)
                        && self.budget.allows(from, candidate.id, targets.nodes().len())
                        && candidate.utilization_on(media) + added <= targets.spreading.mean_utilization(media)
                }
            };
            let has_replica = task.holders.iter().any(|holder| holder.node == candidate.id);
            // The managers' space matters more than the media type.
            let has_space = reason == MoveReason::Overfilled || !lacks_media(candidate);
            is_improvement && !has_replica && has_space && self.can_accept(candidate, task)
        };
        let rank = |candidate: &Candidate| {
            let per_mille = (candidate.utilization_on(media) * 1000.0) as u64;
            let crowding = count_colocated(candidate.failure_domain, &all);
            (lacks_media(candidate), crowding, self.in_flight.inbound_load(candidate.id), per_mille)
        };
        targets.best(|n| self.scm.env.rng.below(n), is_better, rank)
    }
}
