//! The replication manager: maintains the number of replicas of closed containers, and completes decommissioning and
//! maintenance requests.
//!
//! In each iteration the leader checks changed containers, unhealthy containers and the next slice of all others
//! ([`super::repair_queue`]). It plans each container ([`crate::plan::replication`]), and repairs the containers with
//! the fewest remaining replicas first.
//!
//! Replicas of fully replicated containers may be moved to better datanodes ([`super::relocation`]). Moves are tracked
//! only in memory, so a new leader removes the extra replicas that it did not request, and plans the moves again.
//!
//! If an admin has stopped the replication manager, it still checks and counts containers, closes containers on
//! datanodes that are leaving service, and releases the datanodes that no container needs.
//!
//! The number of tasks in flight is limited per datanode ([`super::in_flight`]). Datanodes limit their own bandwidth.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Redundancy;
use ozone_common::telemetry::RateLimit;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::common::v1::{Media, NodeAddress};
use ozone_proto::scm::v1::{DeleteReplica, ReplicaState, ReplicateContainer, node_command};
use tokio_util::sync::CancellationToken;

use super::agenda::{Agenda, Looks};
use super::in_flight::{Ask, InFlight, REMOVAL_LIFE_MS};
use super::reconcile::Merges;
use super::survey::{Move, Moves, Reason, Report, Surroundings, Survey, Wanted, survey};
use super::targets::Targets;
use crate::core::Command;
use crate::executor::address;
use crate::leading::Leading;
use crate::plan::availability::Cause;
use crate::plan::placement::Candidate;
use crate::plan::replication::{Health, Holder, Known, Missing};
use crate::plan::spread::{Place, crowd};
use crate::scm::{Scm, Steering, storage};
use crate::tables::container::Container;
use crate::tables::container_mark::Mark;
use crate::tables::node;
use crate::tables::operation::Operation;

/// How long replication is deferred for a replica that is about to catch up. A running merge is awaited until it ends.
const CATCH_UP_WAIT: Duration = Duration::from_secs(60);
/// LIMIT: maximum number of containers in one command.
const BATCH_MAX: usize = 1000;

/// Runs until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let interval = scm.config.replication_interval.duration();
    let mut replicator = Replicator::new(scm);
    let looking = async {
        let mut next = tokio::time::Instant::now() + interval;
        loop {
            tokio::time::sleep_until(next).await;
            next = tokio::time::Instant::now() + interval;
            match replicator.turn().await {
                Ok(Next::AtOnce) => next = tokio::time::Instant::now(),
                Ok(Next::InTime) => {}
                Err(error) if error.code == ErrorCode::NotLeader => {}
                Err(error) => {
                    static LIMIT: RateLimit = RateLimit::every_ms(10_000);
                    if let Some(held_back) = LIMIT.pass() {
                        tracing::warn!(%error, held_back, "failed to check or repair container replicas; retrying");
                    }
                }
            }
        }
    };
    shutdown.run_until_cancelled(looking).await;
}

pub(super) struct Replicator {
    pub scm: Arc<Scm>,
    /// The term in which the tracked commands were sent.
    pub term: u64,
    pub in_flight: InFlight,
    pub moving: Moves,
    merges: Merges,
    /// The time since which replication of each container has been deferred. Entries expire.
    catching_up: BTreeMap<ContainerId, Duration>,
    agenda: Agenda,
    /// The source of [`HealthReport::peak_blocking`].
    at_first: BTreeMap<DatanodeId, (u64, u64)>,
    /// The source of [`HealthReport::moved`].
    moved: (u64, u64),
}

/// When the next iteration is due.
enum Next {
    InTime,
    AtOnce,
}

impl Replicator {
    pub(super) fn new(scm: Arc<Scm>) -> Self {
        let (in_flight, moving, merges, catching_up, agenda, at_first, moved) = Default::default();
        Self { scm, term: 0, in_flight, moving, merges, catching_up, agenda, at_first, moved }
    }

    async fn turn(&mut self) -> Result<Next> {
        // Drain the changes even on a follower or in safe mode. Dropping them is safe, because a full pass follows.
        let changed = self.scm.wakeups.take_copies();
        let Some(leading) = self.scm.leadership.now() else {
            // Only the leader's report is up to date.
            self.publish(Report::default());
            return Ok(Next::InTime);
        };
        let now = self.scm.env.clock.boot();
        // In safe mode nothing is changed. Health is reported once absent datanodes count as STALE.
        let in_safe_mode = self.scm.seen.lock().safe_mode.is_on();
        if in_safe_mode && now.saturating_sub(self.scm.started) < self.scm.intervals().stale {
            return Ok(Next::InTime);
        }
        if leading.term != self.term {
            *self = Self { term: leading.term, ..Self::new(self.scm.clone()) };
        }
        self.refresh(now);
        let steering = self.scm.steering().await?;
        let mut targets = Targets::new(self.scm.candidates(&[])?, &self.in_flight);
        let around = Surroundings::new(&self.scm, leading, now, steering, &targets.nodes)?;
        let mut looks = self.agenda.next(changed, around.basis.clone(), targets.room(&self.in_flight));
        looks.ids.extend(self.moving.keys().copied().chain(self.merges.containers()));
        let mut survey = match self.survey(around, looks.clone()).await {
            Ok(survey) => survey,
            Err(error) => {
                // Reset the queue, so that a new full pass covers the containers of the failed batch.
                self.agenda = Agenda::default();
                return Err(error);
            }
        };
        self.agenda.take_in(&looks, &mut survey);
        if in_safe_mode {
            let report = self.report();
            self.publish(report);
            return Ok(Next::InTime);
        }
        // ORDER: store marks before any change of members, because a mark may have to flag a new member's data as
        // incomplete.
        for containers in survey.marks.chunks(BATCH_MAX) {
            self.scm.log.propose(None, Command::SetContainerMarks { containers: containers.to_vec() }).await?;
        }
        let is_new_loss = |(_, before, after): &&(_, Option<Mark>, Mark)| {
            after.is_lost && before.as_ref().is_none_or(|before| !before.is_lost)
        };
        for (id, ..) in survey.marks.iter().filter(is_new_loss) {
            tracing::error!(
                container = %id,
                "all replicas lack blocks that the container had; bring back the datanodes or disks that hold them, \
                 or run `ozone admin container accept-loss`"
            );
        }
        self.scm.wakeups.settle(std::mem::take(&mut survey.settle));
        for containers in survey.close.chunks(BATCH_MAX) {
            self.scm.log.propose(None, Command::CloseContainers { containers: containers.to_vec() }).await?;
        }
        // An admin may have stopped the replication manager during the check.
        let steering = self.scm.steering().await?;
        self.merges.drive(&self.scm, steering.repairs.then_some(leading), now, &survey.behind)?;
        if steering.repairs {
            self.repair(leading, now, steering, looks.copies, &mut targets, &mut survey).await?;
        }
        let report = self.report();
        self.settle(&report).await?;
        self.publish(report);
        Ok(if self.agenda.is_in_haste() { Next::AtOnce } else { Next::InTime })
    }

    /// Makes a report visible to admins, in metrics and in the readiness response.
    fn publish(&self, report: Report) {
        let metrics = &self.scm.metrics;
        let few: u64 = report.counts.range(..=Health::UnderReplicated).map(|(_, count)| count).sum();
        metrics.containers_under_replicated.set(few as f64);
        metrics.containers_missing.set(report.count(Health::Missing) as f64);
        metrics.containers_unhealthy.set(report.count(Health::Unhealthy) as f64);
        metrics.containers_divergent.set(report.caused_by(Cause::ReplicasDiffer) as f64);
        *self.scm.replication.lock() = report;
    }

    fn report(&mut self) -> Report {
        let found = self.agenda.report();
        self.at_first.retain(|node, _| self.agenda.operations().contains_key(node));
        for (node, needed) in &found.needed {
            let (containers, bytes) = self.at_first.entry(*node).or_default();
            (*containers, *bytes) = (needed.containers.max(*containers), needed.bytes.max(*bytes));
        }
        let named = found.needed.values().flat_map(|needed| &needed.some);
        Report {
            copying: self.in_flight.copies(),
            moving: self.moving.clone(),
            at_first: self.at_first.clone(),
            failing: named.filter_map(|id| Some((*id, self.in_flight.failures(*id)?))).collect(),
            is_whole: !self.agenda.is_in_haste(),
            moved: self.moved,
            ..found
        }
    }

    /// Updates the pending operations and moves from the latest reports.
    fn refresh(&mut self, now: Duration) {
        let seen = self.scm.seen.lock();
        self.in_flight.refresh(&seen.nodes, &seen.replicas, now);
        self.catching_up.retain(|_, since| now.saturating_sub(*since) < 10 * CATCH_UP_WAIT);
        // Forget a move whose replica was not created, so that it is planned again.
        let is_there = |id: &ContainerId, to: &DatanodeId| {
            let mut replicas = seen.replicas.get(*id);
            replicas.any(|(node, replica)| node == *to && replica.state() == ReplicaState::Closed)
        };
        let in_flight = &self.in_flight;
        self.moving.retain(|id, Move { to, .. }| in_flight.has(*id, *to) || is_there(id, to));
    }

    pub(super) async fn survey(&self, mut around: Surroundings, looks: Looks) -> Result<Survey> {
        let scm = self.scm.clone();
        (around.moving, around.removing) = (self.moving.clone(), self.in_flight.removals());
        around.differed = self.merges.containers();
        let survey = tokio::task::spawn_blocking(move || survey(&scm, &around, &looks));
        survey.await.map_err(|error| Error::internal(format!("failed to check containers: {error}")))?
    }

    /// Starts the repairs that the check planned: changes members, and removes, replicates and moves replicas.
    async fn repair(
        &mut self,
        leading: Leading,
        now: Duration,
        steering: Steering,
        copies: usize,
        targets: &mut Targets,
        survey: &mut Survey,
    ) -> Result<()> {
        for containers in survey.members.chunks(BATCH_MAX) {
            self.scm.log.propose(None, Command::SetMembers { containers: containers.to_vec() }).await?;
        }
        for (id, _, members) in &survey.members {
            let moved = self.moving.get(id).filter(|moved| moved.reason == Reason::Full);
            if let Some(moved) = moved.filter(|moved| members.contains(&moved.to) && !members.contains(&moved.from)) {
                self.moved = (self.moved.0 + 1, self.moved.1 + moved.bytes);
            }
        }
        let (asked, not_after_ms) = (self.scm.env.clock.boot(), self.scm.now_ms() + REMOVAL_LIFE_MS);
        for (node, id) in std::mem::take(&mut survey.remove) {
            let command = node_command::Command::DeleteReplica(DeleteReplica { container: id.get(), not_after_ms });
            if !self.in_flight.has(id, node) && self.scm.queues.send(node, leading.term, command) {
                tracing::debug!(container = %id, datanode = %node, "removing an excess replica");
                self.in_flight.add(id, node, Ask::Remove, asked);
            }
        }
        self.moving = std::mem::take(&mut survey.moving);
        self.copy(leading, now, copies, targets, survey)?;
        survey.moves.retain(|(reason, ..)| steering.balances || *reason != Reason::Full);
        let begun = self.relocate(targets, survey, |replicator, wanted, missing, to| {
            replicator.ask(leading, now, wanted, missing, to)
        })?;
        for (id, Move { reason, from, to, .. }) in begun {
            tracing::info!(container = %id, %from, %to, ?reason, "moving a replica");
        }
        Ok(())
    }

    /// Returns whether to defer replication because an existing replica is catching up. A container without spare
    /// replicas never waits.
    pub(super) fn waits_for_catch_up(&mut self, wanted: &Wanted, now: Duration) -> bool {
        if wanted.update.is_none() || wanted.spare == 0 {
            return false;
        }
        now.saturating_sub(*self.catching_up.entry(wanted.container.id).or_insert(now)) < CATCH_UP_WAIT
    }

    /// Starts about `limit` replication tasks, the most urgent first.
    fn copy(
        &mut self,
        leading: Leading,
        now: Duration,
        most: usize,
        targets: &mut Targets,
        survey: &mut Survey,
    ) -> Result<()> {
        survey.copy.sort_by_key(|wanted| (wanted.spare, wanted.sound, wanted.container.id));
        let most = most.min(self.scm.config.replication_tasks_max.saturating_sub(self.in_flight.copies()));
        let mut begun = 0;
        for wanted in &survey.copy {
            if targets.is_exhausted() || begun >= most {
                break;
            }
            let mut needed = wanted.missing.clone();
            if self.waits_for_catch_up(wanted, now) {
                let shard = wanted.update.map_or(0, |node| wanted.container.place(node));
                let at = needed.iter().position(|missing| [0, shard].contains(&missing.shard));
                at.into_iter().for_each(|at| _ = needed.remove(at));
            }
            for missing in self.in_flight.not_begun(wanted.container.id, &needed, now) {
                let Some(target) = self.target(targets, wanted, missing) else { break };
                if !self.ask(leading, now, wanted, missing, target)? {
                    break;
                }
                targets.asked(target, &self.in_flight);
                begun += 1;
                let id = wanted.container.id;
                tracing::debug!(container = %id, datanode = %target, replicas = wanted.sound, shard = missing.shard, "replicating a container");
            }
        }
        if begun > 0 {
            tracing::info!(begun, in_flight = self.in_flight.copies(), "started replication tasks");
        }
        Ok(())
    }

    /// Chooses the datanode that creates a missing replica.
    pub(super) fn target(&self, targets: &Targets, wanted: &Wanted, missing: Missing) -> Option<DatanodeId> {
        let (id, container) = (wanted.container.id, &wanted.container);
        let fits = |candidate: &Candidate| {
            missing.can_be_on(candidate.id, container, &wanted.holders)
                && !wanted.kept.contains(&candidate.id)
                && self.can_take(candidate, wanted)
        };
        // Spread the replica away from existing replicas and from pending ones, including tasks of this iteration.
        let members =
            wanted.holders.iter().filter(|holder| container.has(holder.node) && holder.replica != Known::Lost);
        let others = members.map(|holder| holder.node).chain(self.in_flight.makers(id));
        let others: Vec<Place> = others.filter_map(|node| targets.place(node)).collect();
        let media = container.replication.media;
        let rank = |candidate: &Candidate| {
            let lacks = candidate.room(media) < self.room_for(wanted);
            let (place, busy) = (crowd(candidate.place, &others), self.in_flight.to(candidate.id));
            (place, lacks, busy, Reverse(candidate.room(media)))
        };
        let other = targets.best(|n| self.scm.env.rng.below(n), fits, rank);
        let is_idle = |node: &DatanodeId| {
            targets.get(*node).is_some_and(|candidate| candidate.healthy) && !self.in_flight.has(id, *node)
        };
        // Rebuild corrupt replicas in place one at a time, because each datanode first discards its replica.
        let is_alone = || self.in_flight.makers(id).next().is_none();
        other.or_else(|| missing.renew.filter(|node| is_idle(node) && is_alone()))
    }

    /// Returns whether a datanode has space for the task's replica and no pending operation on its container.
    pub(super) fn can_take(&self, candidate: &Candidate, wanted: &Wanted) -> bool {
        candidate.room(None) >= self.room_for(wanted) && !self.in_flight.has(wanted.container.id, candidate.id)
    }

    /// Returns the free bytes that a datanode needs to accept the task's replica.
    fn room_for(&self, wanted: &Wanted) -> u64 {
        wanted.used.saturating_add(self.scm.config.min_free_space.get())
    }

    /// Tells `target` to create a missing replica. Returns false if no source is available or the command was dropped.
    fn ask(
        &mut self,
        leading: Leading,
        now: Duration,
        wanted: &Wanted,
        missing: Missing,
        target: DatanodeId,
    ) -> Result<bool> {
        let (container, shard) = (&wanted.container, missing.shard);
        let from = self.sources(wanted, shard, target);
        let Some(first) = from.first().copied() else { return Ok(false) };
        let (mut sources, mut shards) = (Vec::new(), Vec::new());
        for source in from {
            if let Some(address) = self.address(source)? {
                sources.push(address);
                shards.push(container.place(source));
            }
        }
        let mut members: Vec<Bytes> = container.members.iter().map(id_bytes).collect();
        match shard.checked_sub(1).and_then(|at| members.get_mut(at as usize)) {
            Some(place) => *place = id_bytes(&target),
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
            keep_existing: !wanted.holders.iter().any(|holder| holder.node == target && holder.replica != Known::Lost),
            bytes: wanted.used,
            media: Media::from(container.replication.media) as i32,
            // A rebuild in place discards the existing replica first, so a partial result must be accepted.
            partial: missing.partial || missing.renew == Some(target),
        };
        let is_sent = self.scm.queues.send(target, leading.term, node_command::Command::Replicate(command));
        if is_sent {
            let metrics = &self.scm.metrics;
            let counter =
                if self.was_opened_during_pause(container) { &metrics.catch_ups } else { &metrics.copies_begun };
            counter.increment(1);
            self.in_flight.add(
                container.id,
                target,
                Ask::Copy { from: Some(first), shard: Some(shard), bytes: wanted.used, partial: missing.partial },
                now,
            );
        }
        Ok(is_sent)
    }

    /// Returns whether a container was recently opened with too few members. Such a container holds only blocks that
    /// were written while a datanode was unavailable, so its first replication counts as that datanode catching up.
    fn was_opened_during_pause(&self, container: &Container) -> bool {
        let age_ms = self.scm.now_ms().saturating_sub(container.opened_ms);
        container.epoch == 1
            && container.members.len() < container.replication.replicas()
            && age_ms < self.scm.config.dead_after.as_millis()
    }

    fn address(&self, node: DatanodeId) -> Result<Option<NodeAddress>> {
        Ok(node::get(&*self.scm.log.store(), node).map_err(storage)?.as_ref().map(address))
    }

    /// Returns the datanodes from which `target` should build shard `target_shard` (0 for a full replica), the best
    /// first. Sources in the target's rack come first, then the least busy. Returns none if all sources or their rack
    /// uplinks are at their limit.
    pub(super) fn sources(&self, wanted: &Wanted, made: u32, target: DatanodeId) -> Vec<DatanodeId> {
        let is_shard = wanted.container.replication.scheme().is_some();
        // The intact parts of a corrupt shard may be needed to rebuild other shards, and the intact parts of corrupt
        // replicas if no complete replica is left. This is safe because every checksum window is verified.
        let has_sound = |holder: &Holder| wanted.container.has(holder.node) && holder.sound().is_some();
        let takes_damaged = is_shard || !wanted.holders.iter().any(has_sound);
        // Without a readable parity shard, the packing groups are derived from the shards' block lists, which must
        // therefore be complete.
        let is_parity = |holder: &Holder| holder.place as usize > wanted.container.replication.readable_from();
        let needs_lists = matches!(wanted.container.replication.redundancy, Redundancy::EcPacked(_))
            && !wanted.holders.iter().any(|holder| has_sound(holder) && is_parity(holder) && holder.place != made);
        let rank = |holder: &Holder, shard: u32| match holder.sound() {
            Some(_) => Some(0),
            None if needs_lists && holder.replica == Known::Reported(ReplicaState::Unhealthy, None) => None,
            None => (takes_damaged && holder.is_damaged() && !(is_shard && shard == made)).then_some(1),
        };
        let others = wanted.container.members.iter().zip(1..).filter(|(node, _)| **node != target);
        let source = |(node, shard): (&DatanodeId, u32)| {
            let fits = |holder: &&Holder| holder.node == *node && (!is_shard || [0, shard].contains(&holder.place));
            let kind = rank(wanted.holders.iter().find(fits)?, shard)?;
            let (load, uplink) = (self.in_flight.from(*node), self.in_flight.uplink(*node, target));
            let is_busy = load.is_full() || uplink > self.scm.config.rack_replication_tasks_max;
            Some((kind, is_busy, uplink > 0, load, *node))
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
    async fn settle(&self, report: &Report) -> Result<()> {
        let now_ms = self.scm.now_ms();
        let can_go = |node| self.agenda.can_go(node, report);
        let next = |(node, operation): (DatanodeId, Operation)| {
            let next = match operation {
                Operation::Decommissioning if can_go(node) => Operation::Decommissioned,
                Operation::EnteringMaintenance(until) | Operation::InMaintenance(until)
                    if until != 0 && until <= now_ms =>
                {
                    Operation::InService
                }
                Operation::EnteringMaintenance(until) if can_go(node) => Operation::InMaintenance(until),
                _ => return None,
            };
            tracing::info!(datanode = %node, from = operation.name(), to = next.name(), "changing the operational state of a datanode");
            Some((node, operation, next))
        };
        // Use the states as of the check, because no container has been checked for a later request.
        let all = self.agenda.operations().iter().map(|(node, operation)| (*node, *operation));
        let nodes: Vec<_> = all.filter_map(next).collect();
        if !nodes.is_empty() {
            self.scm.log.propose(None, Command::SetOperation { nodes }).await?;
        }
        Ok(())
    }
}

fn id_bytes(node: &DatanodeId) -> Bytes {
    Bytes::copy_from_slice(node.as_bytes())
}
