//! The replication manager: maintains the number of replicas of closed containers, and completes decommissioning and
//! maintenance requests.
//!
//! In each iteration the leader checks changed containers, unhealthy containers and the next slice of all others
//! ([`super::repair_queue`]). It plans each container ([`crate::plan::replication`]), and repairs the containers with
//! the fewest remaining replicas first.
//!
//! Replicas of fully replicated containers may be moved to better datanodes ([`super::relocation`]). Moves are tracked
//! only in memory. A new leader keeps the copies that spread a container better, and plans the other moves again.
//!
//! If an admin has stopped the replication manager, it still checks and counts containers, closes containers on
//! datanodes that are leaving service, and releases the datanodes that no container needs.
//!
//! The replicas of an offline rack or host are replaced only after a longer wait ([`crate::plan::outage`]).
//!
//! The number of tasks in flight is limited per datanode ([`super::in_flight`]). Datanodes limit their own bandwidth.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Redundancy;
use ozone_common::{Error, Result};
use ozone_proto::common::v1::{Media, NodeAddress};
use ozone_proto::scm::v1::{DeleteReplica, ReplicaState, ReplicateContainer, node_command};
use tokio_util::sync::CancellationToken;

use super::health_check::{
    CheckResult, ClusterView, HealthReport, Move, MoveReason, Moves, RepairTask, check_containers,
};
use super::in_flight::{InFlight, PendingOp, REMOVAL_TTL_MS};
use super::reconcile::Merges;
use super::repair_queue::{CheckBatch, RepairQueue};
use super::targets::Targets;
use crate::core::Command;
use crate::executor::address;
use crate::leadership::LeaderTerm;
use crate::plan::availability::Cause;
use crate::plan::balancer_budget::Budget;
use crate::plan::container_close::elapsed_ms;
use crate::plan::outage::{Member, Outages};
use crate::plan::placement::{Candidate, Policy, spread_rank};
use crate::plan::replication::{ContainerHealth, Holder, MissingReplica, ReplicaStatus};
use crate::plan::spread::FailureDomain;
use crate::scm::{RepairSettings, Scm, storage_error};
use crate::status::progress::RepairProgress;
use crate::status::{CheckBasis, reporting_datanodes};
use crate::tables::container::Container;
use crate::tables::container_mark::Mark;
use crate::tables::node;
use crate::tables::operational_state::OperationalState;

/// How long replication is deferred for a replica that is about to catch up. A running merge is awaited until it ends.
const CATCH_UP_WAIT: Duration = Duration::from_secs(60);
/// LIMIT: maximum number of containers in one command.
const BATCH_MAX: usize = 1000;

/// Runs until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let interval = scm.config.replication_interval.duration();
    let task = scm.config.tasks.add("replica check and repair", &scm.env.clock);
    let mut replicator = Replicator::new(scm);
    let work = async {
        let mut next = tokio::time::Instant::now() + interval;
        loop {
            tokio::time::sleep_until(next).await;
            next = tokio::time::Instant::now() + interval;
            if let Some(NextTick::Immediately) = task.step(replicator.tick()).await {
                next = tokio::time::Instant::now();
            }
        }
    };
    shutdown.run_until_cancelled(work).await;
}

pub(super) struct Replicator {
    pub scm: Arc<Scm>,
    /// The term in which the tracked commands were sent.
    pub term: u64,
    pub in_flight: InFlight,
    pub moving: Moves,
    pub budget: Budget,
    merges: Merges,
    /// The time since which replication of each container has been deferred. Entries expire.
    catching_up: BTreeMap<ContainerId, Duration>,
    repair_queue: RepairQueue,
    /// The source of [`HealthReport::peak_blocking`].
    peak_blocking: BTreeMap<DatanodeId, (u64, u64)>,
    /// The source of [`HealthReport::moved`].
    moved: (u64, u64),
    /// The source of [`HealthReport::basis`].
    basis: Option<CheckBasis>,
    /// The source of [`HealthReport::progress`].
    progress: RepairProgress,
    /// The source of [`HealthReport::misplaced_peak`].
    misplaced_peak: u64,
    outages: Outages,
}

/// When the next iteration is due.
enum NextTick {
    AfterInterval,
    Immediately,
}

impl Replicator {
    pub(super) fn new(scm: Arc<Scm>) -> Self {
        let (in_flight, moving, merges, catching_up, repair_queue, peak_blocking, moved) = Default::default();
        let (basis, progress, outages) = Default::default();
        Self {
            scm,
            term: 0,
            in_flight,
            moving,
            budget: Budget::default(),
            merges,
            catching_up,
            repair_queue,
            peak_blocking,
            moved,
            basis,
            progress,
            misplaced_peak: 0,
            outages,
        }
    }

    async fn tick(&mut self) -> Result<NextTick> {
        // ORDER: before the changes are drained, so that they include the full reports of these datanodes.
        let reporting = reporting_datanodes(&self.scm);
        // Drain the changes even on a follower or in safe mode. Dropping them is safe, because a full pass follows.
        let changed = self.scm.wakeups.take_for_replicator();
        let Some(leading) = self.scm.leadership.current() else {
            // Only the leader's report is up to date.
            self.publish(HealthReport::default());
            return Ok(NextTick::AfterInterval);
        };
        let now = self.scm.env.clock.boot();
        // In safe mode nothing is changed. Health is reported once absent datanodes count as STALE.
        let in_safe_mode = self.scm.observed.lock().safe_mode.is_on();
        if in_safe_mode && now.saturating_sub(self.scm.started) < self.scm.health_timeouts().stale {
            return Ok(NextTick::AfterInterval);
        }
        if leading.term != self.term {
            *self = Self { term: leading.term, ..Self::new(self.scm.clone()) };
        }
        self.refresh(now);
        let settings = self.scm.repair_settings().await?;
        let mut targets =
            Targets::new(self.scm.candidates(&[])?, &self.in_flight, self.scm.config.min_free_space.get());
        let cluster = ClusterView::new(&self.scm, leading, now, settings, targets.nodes())?;
        self.update_outages(now, &cluster)?;
        self.basis =
            Some(CheckBasis { term: leading.term, at: now, stale: cluster.node_states.stale.clone(), reporting });
        let mut batch =
            self.repair_queue.next_batch(changed, cluster.node_states.clone(), targets.free_slots(&self.in_flight));
        batch.ids.extend(self.moving.keys().copied().chain(self.merges.containers()));
        let mut result = match self.check(cluster, batch.clone()).await {
            Ok(result) => result,
            Err(error) => {
                // Reset the queue, so that a new full pass covers the containers of the failed batch.
                self.repair_queue = RepairQueue::default();
                return Err(error);
            }
        };
        self.repair_queue.record(&batch, &mut result);
        if in_safe_mode {
            let report = self.report();
            self.publish(report);
            return Ok(NextTick::AfterInterval);
        }
        // ORDER: store marks before any change of members, because a mark may have to flag a new member's data as
        // incomplete.
        for containers in result.marks.chunks(BATCH_MAX) {
            self.scm.log.propose(None, Command::SetContainerMarks { containers: containers.to_vec() }).await?;
        }
        let is_new_loss = |(_, before, after): &&(_, Option<Mark>, Mark)| {
            after.is_lost && !after.is_provisional && before.as_ref().is_none_or(|before| !before.is_lost)
        };
        for (id, ..) in result.marks.iter().filter(is_new_loss) {
            tracing::error!(
                container = %id,
                "all replicas lack blocks that the container had; bring back the datanodes or disks that hold them, \
                 or run `ozone admin container accept-loss`"
            );
        }
        self.scm.wakeups.wake_closer(std::mem::take(&mut result.for_closer));
        for containers in result.close.chunks(BATCH_MAX) {
            self.scm.log.propose(None, Command::CloseContainers { containers: containers.to_vec() }).await?;
        }
        // An admin may have stopped the replication manager during the check.
        let settings = self.scm.repair_settings().await?;
        self.merges.drive(&self.scm, settings.repair_enabled.then_some(leading), now, &result.merges)?;
        if settings.repair_enabled {
            self.repair(leading, now, settings, batch.tasks_max, &mut targets, &mut result).await?;
        }
        let report = self.report();
        self.advance_operational_states(&report).await?;
        self.publish(report);
        Ok(if self.repair_queue.has_backlog() { NextTick::Immediately } else { NextTick::AfterInterval })
    }

    /// Makes a report visible to admins, in metrics and in the readiness response.
    fn publish(&self, report: HealthReport) {
        let metrics = &self.scm.metrics;
        let few: u64 = report.counts.range(..=ContainerHealth::UnderReplicated).map(|(_, count)| count).sum();
        metrics.containers_under_replicated.set(few as f64);
        metrics.containers_missing.set(report.count(ContainerHealth::Missing) as f64);
        metrics.containers_unhealthy.set(report.count(ContainerHealth::Unhealthy) as f64);
        metrics.containers_divergent.set(report.caused_by(Cause::ReplicasDiffer) as f64);
        *self.scm.replication_report.lock() = report;
    }

    fn report(&mut self) -> HealthReport {
        let summary = self.repair_queue.report();
        self.peak_blocking.retain(|node, _| self.repair_queue.operational_states().contains_key(node));
        for (node, blocking) in &summary.blocking {
            let (containers, bytes) = self.peak_blocking.entry(*node).or_default();
            *containers = blocking.containers.max(*containers);
            *bytes = blocking.bytes.max(*bytes);
        }
        let now = self.scm.env.clock.boot();
        let is_copying = self.in_flight.task_count() > 0;
        self.progress.update(
            now,
            summary.count(ContainerHealth::UnderReplicated),
            summary.under_replicated_bytes,
            is_copying,
        );
        if summary.misplaced > 0 || !self.repair_queue.has_backlog() {
            self.misplaced_peak =
                if summary.misplaced > 0 { self.misplaced_peak.max(summary.misplaced_bytes) } else { 0 };
        }
        let listed = summary.blocking.values().flat_map(|blocking| &blocking.examples);
        let listed = listed.chain(summary.worst.iter().map(|(id, ..)| id));
        HealthReport {
            basis: self.basis.clone(),
            progress: self.progress,
            misplaced_peak: self.misplaced_peak,
            outages: self.outages.clone(),
            replicating: self.in_flight.task_count(),
            moving: self.moving.clone(),
            peak_blocking: self.peak_blocking.clone(),
            failing: listed.filter_map(|id| Some((*id, self.in_flight.failures(*id)?))).collect(),
            is_complete: !self.repair_queue.has_backlog(),
            moved: self.moved,
            ..summary
        }
    }

    /// Updates the pending operations and moves from the latest reports.
    fn refresh(&mut self, now: Duration) {
        let seen = self.scm.observed.lock();
        self.in_flight.refresh(&seen.nodes, &seen.replicas, now);
        self.catching_up.retain(|_, since| now.saturating_sub(*since) < 10 * CATCH_UP_WAIT);
        // Forget a move whose replica was not created, so that it is planned again.
        let has_closed_replica = |id: &ContainerId, to: &DatanodeId| {
            let mut replicas = seen.replicas.get(*id);
            replicas.any(|(node, replica)| node == *to && replica.state() == ReplicaState::Closed)
        };
        let in_flight = &self.in_flight;
        self.moving.retain(|id, Move { to, .. }| in_flight.is_pending(*id, *to) || has_closed_replica(id, to));
    }

    /// Determines the datanodes that are offline together with their rack or host.
    fn update_outages(&mut self, now: Duration, cluster: &ClusterView) -> Result<()> {
        let scm = &self.scm;
        let states = &cluster.node_states;
        let before = self.outages.datanode_count();
        if states.stale.is_empty() && before == 0 {
            return Ok(());
        }
        // An admin who decommissions or removes a datanode, or replaces its host, does not expect it back.
        let mut nodes = node::all(&scm.log.view()).map_err(storage_error)?;
        let removed = scm.removed_datanodes()?;
        let replaced = crate::hosts::replaced_datanodes(scm)?;
        nodes.retain(|node| {
            let id = &node.id;
            !removed.contains(id) && !replaced.contains(id) && !states.operational_states.contains_key(id)
        });
        let domains = scm.failure_domains(&nodes);
        let members: Vec<Member> = {
            let seen = scm.observed.lock();
            let silence = |id| now.saturating_sub(seen.nodes.get(id).map_or(scm.started, |it| it.last_heartbeat));
            nodes
                .iter()
                .zip(domains)
                .map(|(it, domain)| Member { id: it.id, domain, silence: silence(it.id) })
                .collect()
        };
        self.outages.update(now, &members, scm.health_timeouts(), scm.config.rack_dead_after.duration());
        let datanodes = self.outages.datanode_count();
        if datanodes > before {
            tracing::warn!(
                datanodes,
                "a rack or host is offline; repair waits for it until `scm.rack_dead_after` has passed"
            );
        }
        Ok(())
    }

    /// Returns the replicas to create for a task now.
    fn due_replicas(&mut self, task: &RepairTask, now: Duration) -> Vec<MissingReplica> {
        let mut due = self.outages.due(&task.container, &task.missing, task.readable);
        if self.waits_for_catch_up(task, now) {
            let shard = task.catching_up.map_or(0, |node| task.container.replica_index(node));
            if let Some(index) = due.iter().position(|missing| [0, shard].contains(&missing.shard)) {
                due.remove(index);
            }
        }
        due
    }

    pub(super) async fn check(&self, mut cluster: ClusterView, batch: CheckBatch) -> Result<CheckResult> {
        let scm = self.scm.clone();
        cluster.moving = self.moving.clone();
        cluster.removing = self.in_flight.removals();
        cluster.differed = self.merges.containers();
        let task = tokio::task::spawn_blocking(move || check_containers(&scm, &cluster, &batch));
        task.await.map_err(|error| Error::internal(format!("failed to check containers: {error}")))?
    }

    /// Starts the repairs that the check planned: changes members, and removes, replicates and moves replicas.
    async fn repair(
        &mut self,
        leading: LeaderTerm,
        now: Duration,
        settings: RepairSettings,
        tasks_max: usize,
        targets: &mut Targets,
        result: &mut CheckResult,
    ) -> Result<()> {
        for containers in result.members.chunks(BATCH_MAX) {
            self.scm.log.propose(None, Command::SetMembers { containers: containers.to_vec() }).await?;
        }
        for (id, _, members) in &result.members {
            let moved = self.moving.get(id).filter(|moved| moved.reason == MoveReason::Overutilized);
            if let Some(moved) = moved.filter(|moved| members.contains(&moved.to) && !members.contains(&moved.from)) {
                self.moved = (self.moved.0 + 1, self.moved.1 + moved.bytes);
            }
        }
        let sent_at = self.scm.env.clock.boot();
        let not_after_ms = self.scm.now_ms() + REMOVAL_TTL_MS;
        for (node, id) in std::mem::take(&mut result.remove) {
            let command = node_command::Command::DeleteReplica(DeleteReplica { container: id.get(), not_after_ms });
            if !self.in_flight.is_pending(id, node) && self.scm.queues.send(node, leading.term, command) {
                tracing::debug!(
                    container = %id, datanode = %node, address = %self.scm.datanode_address(node),
                    "removing an excess replica"
                );
                self.in_flight.add(id, node, PendingOp::Remove, sent_at);
            }
        }
        self.moving = std::mem::take(&mut result.moving);
        self.start_replication(leading, now, tasks_max, targets, result)?;
        result.move_candidates.retain(|(reason, ..)| settings.balancer_enabled || *reason != MoveReason::Overutilized);
        self.budget.renew(settings.limits, self.scm.now_ms());
        let started = self.relocate(targets, result, |replicator, task, missing, to| {
            replicator.send_replicate(leading, now, task, missing, to)
        })?;
        for (id, Move { reason, from, to, .. }) in started {
            tracing::info!(container = %id, %from, %to, ?reason, "moving a replica");
        }
        Ok(())
    }

    /// Returns whether to defer replication because an existing replica is catching up. A container without spare
    /// replicas never waits.
    pub(super) fn waits_for_catch_up(&mut self, task: &RepairTask, now: Duration) -> bool {
        if task.catching_up.is_none() || task.spare == 0 {
            return false;
        }
        now.saturating_sub(*self.catching_up.entry(task.container.id).or_insert(now)) < CATCH_UP_WAIT
    }

    /// Starts about `limit` replication tasks, the most urgent first.
    fn start_replication(
        &mut self,
        leading: LeaderTerm,
        now: Duration,
        limit: usize,
        targets: &mut Targets,
        result: &mut CheckResult,
    ) -> Result<()> {
        result.replicate.sort_by_key(|task| (task.spare, task.readable, task.container.id));
        let limit = limit.min(self.scm.config.replication_tasks_max.saturating_sub(self.in_flight.task_count()));
        let mut started = 0;
        for task in &result.replicate {
            if targets.is_exhausted() || started >= limit {
                break;
            }
            let needed = self.due_replicas(task, now);
            for missing in self.in_flight.unscheduled(task.container.id, &needed, now) {
                let Some(target) = self.choose_target(targets, task, missing) else { break };
                if !self.send_replicate(leading, now, task, missing, target)? {
                    break;
                }
                targets.task_started(target, &self.in_flight);
                started += 1;
                let id = task.container.id;
                tracing::debug!(
                    container = %id, datanode = %target, address = %self.scm.datanode_address(target),
                    replicas = task.readable, shard = missing.shard, "replicating a container"
                );
            }
        }
        if started > 0 {
            tracing::info!(started, in_flight = self.in_flight.task_count(), "started replication tasks");
        }
        Ok(())
    }

    /// Chooses the datanode that creates a missing replica.
    pub(super) fn choose_target(
        &self,
        targets: &Targets,
        task: &RepairTask,
        missing: MissingReplica,
    ) -> Option<DatanodeId> {
        let id = task.container.id;
        let container = &task.container;
        let is_eligible = |candidate: &Candidate| {
            missing.can_be_created_on(candidate.id, container, &task.holders)
                && !task.protected.contains(&candidate.id)
                && self.can_accept(candidate, task)
        };
        // Spread the replica away from the replicas that stay and from pending ones, including tasks of this iteration.
        let stays = |holder: &&Holder| {
            container.has_member(holder.node)
                && (holder.healthy_digest().is_some() || holder.replica == ReplicaStatus::Awaited)
                && (holder.operation == OperationalState::InService || holder.operation.is_maintenance())
                && (missing.shard == 0 || container.replica_index(holder.node) != missing.shard)
        };
        let others: Vec<FailureDomain> = {
            let seen = self.scm.observed.lock();
            let others = task.holders.iter().filter(stays).map(|holder| holder.node).chain(self.in_flight.targets(id));
            others.filter_map(|node| Some(seen.nodes.get(node)?.failure_domain)).collect()
        };
        let Policy { limits, .. } = targets.spreading.policy(container.replication);
        let media = container.replication.media;
        let rank = |candidate: &Candidate| {
            let lacks_space = candidate.free_space(media) < self.required_space(task);
            let (is_crowded, crowding) = spread_rank(&limits, candidate.failure_domain, &others);
            let load = self.in_flight.inbound_load(candidate.id);
            (is_crowded, lacks_space, crowding, load, Reverse(candidate.free_space(media)))
        };
        let fits = |candidate: &Candidate| limits.fits(candidate.failure_domain, &others);
        let is_eligible_fit = |candidate: &Candidate| fits(candidate) && is_eligible(candidate);
        let random_below = |n| self.scm.env.rng.below(n);
        let mut best = targets.best(random_below, is_eligible_fit, rank);
        // A datanode that fits is worth waiting for while it is busy, unless the next failure would lose the data.
        let is_busy_fit = |candidate: &Candidate| candidate.healthy && !candidate.suspect && is_eligible_fit(candidate);
        if best.is_none() && (task.spare == 0 || !targets.nodes().iter().any(is_busy_fit)) {
            best = targets.best(random_below, is_eligible, rank);
        }
        let is_idle = |node: &DatanodeId| {
            targets.get(*node).is_some_and(|candidate| candidate.healthy) && !self.in_flight.is_pending(id, *node)
        };
        // Rebuild corrupt replicas in place one at a time, because each datanode first discards its replica.
        let is_only_task = || self.in_flight.targets(id).next().is_none();
        // That leaves one of two replicas alone for a while, so any other datanode is worth waiting for.
        let can_wait =
            || container.replication.replicas() == 2 && targets.nodes().iter().any(|it| it.healthy && is_eligible(it));
        best.or_else(|| missing.overwrite_on.filter(|node| is_idle(node) && is_only_task() && !can_wait()))
    }

    /// Returns whether a datanode has space for the task's replica and no pending operation on its container.
    pub(super) fn can_accept(&self, candidate: &Candidate, task: &RepairTask) -> bool {
        candidate.free_space(None) >= self.required_space(task)
            && !self.in_flight.is_pending(task.container.id, candidate.id)
    }

    /// Returns the free bytes that a datanode needs to accept the task's replica.
    pub(super) fn required_space(&self, task: &RepairTask) -> u64 {
        task.used.saturating_add(self.scm.config.min_free_space.get())
    }

    /// Tells `target` to create a missing replica. Returns false if no source is available or the command was dropped.
    fn send_replicate(
        &mut self,
        leading: LeaderTerm,
        now: Duration,
        task: &RepairTask,
        missing: MissingReplica,
        target: DatanodeId,
    ) -> Result<bool> {
        let container = &task.container;
        let shard = missing.shard;
        let source_nodes = self.sources(task, shard, target);
        let Some(first) = source_nodes.first().copied() else { return Ok(false) };
        let mut sources = Vec::new();
        let mut shards = Vec::new();
        for source in source_nodes {
            if let Some(address) = self.address(source)? {
                sources.push(address);
                shards.push(container.replica_index(source));
            }
        }
        let mut members: Vec<Bytes> = container.members.iter().map(id_bytes).collect();
        match shard.checked_sub(1).and_then(|at| members.get_mut(at as usize)) {
            Some(member) => *member = id_bytes(&target),
            None => members.push(id_bytes(&target)),
        }
        let scheme = container.replication.scheme();
        let command = ReplicateContainer {
            container: container.id.get(),
            epoch: container.epoch,
            shards: scheme.map(|_| shards).unwrap_or_default(),
            scheme: scheme.map(|scheme| scheme.to_string()).unwrap_or_default(),
            sources,
            members,
            packed: matches!(container.replication.redundancy, Redundancy::EcPacked(_)),
            only_deletes: false,
            merge: 0,
            keep_existing: !task
                .holders
                .iter()
                .any(|holder| holder.node == target && holder.replica != ReplicaStatus::Lost),
            bytes: task.used,
            media: Media::from(container.replication.media) as i32,
            // A rebuild in place discards the existing replica first, so a partial result must be accepted.
            partial: missing.allow_partial || missing.overwrite_on == Some(target),
        };
        let is_sent = self.scm.queues.send(target, leading.term, node_command::Command::Replicate(command));
        if is_sent {
            let metrics = &self.scm.metrics;
            let counter =
                if self.was_opened_degraded(container) { &metrics.catch_ups } else { &metrics.replications_started };
            counter.increment(1);
            self.in_flight.add(
                container.id,
                target,
                PendingOp::Replicate {
                    from: Some(first),
                    shard: Some(shard),
                    bytes: task.used,
                    partial: missing.allow_partial,
                },
                now,
            );
        }
        Ok(is_sent)
    }

    /// Returns whether a container was recently opened with too few members. Such a container holds only blocks that
    /// were written while a datanode was unavailable, so its first replication counts as that datanode catching up.
    fn was_opened_degraded(&self, container: &Container) -> bool {
        let age_ms = elapsed_ms(container.opened_ms, self.scm.now_ms());
        container.epoch == 1
            && container.members.len() < container.replication.replicas()
            && age_ms < self.scm.config.dead_after.as_millis()
    }

    fn address(&self, node: DatanodeId) -> Result<Option<NodeAddress>> {
        Ok(node::get(&self.scm.log.view(), node).map_err(storage_error)?.as_ref().map(address))
    }

    /// Returns the datanodes from which `target` should build shard `target_shard` (0 for a full replica), the best
    /// first. Sources in the target's rack come first, then the least busy. Returns none if all sources or their rack
    /// uplinks are at their limit.
    pub(super) fn sources(&self, task: &RepairTask, target_shard: u32, target: DatanodeId) -> Vec<DatanodeId> {
        let is_shard = task.container.replication.scheme().is_some();
        // The intact parts of a corrupt shard may be needed to rebuild other shards, and the intact parts of corrupt
        // replicas if no complete replica is left. This is safe because every checksum window is verified.
        let is_readable_member =
            |holder: &Holder| task.container.has_member(holder.node) && holder.healthy_digest().is_some();
        let accepts_corrupt = is_shard || !task.holders.iter().any(is_readable_member);
        // Without a readable parity shard, the packing groups are derived from the shards' block lists, which must
        // therefore be complete.
        let is_parity = |holder: &Holder| holder.position as usize > task.container.replication.readable_from();
        let needs_block_lists = matches!(task.container.replication.redundancy, Redundancy::EcPacked(_))
            && !task
                .holders
                .iter()
                .any(|holder| is_readable_member(holder) && is_parity(holder) && holder.position != target_shard);
        let rank = |holder: &Holder, shard: u32| match holder.healthy_digest() {
            Some(_) => Some(0),
            None if needs_block_lists && holder.replica == ReplicaStatus::Reported(ReplicaState::Unhealthy, None) => {
                None
            }
            None => (accepts_corrupt && holder.is_corrupt() && !(is_shard && shard == target_shard)).then_some(1),
        };
        let others = task.container.members.iter().zip(1..).filter(|(node, _)| **node != target);
        let source = |(node, shard): (&DatanodeId, u32)| {
            let is_this_shard =
                |holder: &&Holder| holder.node == *node && (!is_shard || [0, shard].contains(&holder.position));
            let priority = rank(task.holders.iter().find(is_this_shard)?, shard)?;
            let load = self.in_flight.outbound_load(*node);
            let uplink = self.in_flight.uplink_load(*node, target);
            let is_busy =
                self.in_flight.outbound_slots(*node) == 0 || uplink > self.scm.config.rack_replication_tasks_max;
            Some((priority, is_busy, uplink > 0, load, *node))
        };
        let mut ranked: Vec<_> = others.filter_map(source).collect();
        ranked.sort_unstable();
        if ranked.first().is_some_and(|(_, is_busy, ..)| *is_busy) {
            return Vec::new();
        }
        ranked.into_iter().map(|(.., node)| node).collect()
    }

    /// Advances operational states: releases the datanodes that no container needs any more, and returns datanodes
    /// whose maintenance has expired to service.
    async fn advance_operational_states(&self, report: &HealthReport) -> Result<()> {
        let now_ms = self.scm.now_ms();
        let can_leave = |node| self.repair_queue.can_leave(node, report);
        let next = |(node, operation): (DatanodeId, OperationalState)| {
            let next = match operation {
                OperationalState::Decommissioning if can_leave(node) => OperationalState::Decommissioned,
                OperationalState::EnteringMaintenance(until) | OperationalState::InMaintenance(until)
                    if until != 0 && until <= now_ms =>
                {
                    OperationalState::InService
                }
                OperationalState::EnteringMaintenance(until) if can_leave(node) => {
                    OperationalState::InMaintenance(until)
                }
                _ => return None,
            };
            tracing::info!(
                datanode = %node, address = %self.scm.datanode_address(node), from = operation.name(),
                to = next.name(), "changing the operational state of a datanode"
            );
            Some((node, operation, next))
        };
        // Use the states as of the check, because no container has been checked for a later request.
        let all = self.repair_queue.operational_states().iter().map(|(node, operation)| (*node, *operation));
        let nodes: Vec<_> = all.filter_map(next).collect();
        if !nodes.is_empty() {
            self.scm.log.propose(None, Command::SetOperationalState { nodes }).await?;
        }
        Ok(())
    }
}

fn id_bytes(node: &DatanodeId) -> Bytes {
    Bytes::copy_from_slice(node.as_bytes())
}
