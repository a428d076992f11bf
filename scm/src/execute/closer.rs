//! Drives containers through closing and deletion, and reacts to datanodes that miss heartbeats.
//!
//! The closer checks each container whose record or replicas changed, and periodically all active containers. It starts
//! closing containers, sends close commands to datanodes, marks containers as closed, and deletes empty containers.
//!
//! A follower only keeps its observed state up to date. A new leader checks all active containers, because earlier
//! hints went to the previous leader.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::Result;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::{Redundancy, Replication};
use ozone_common::telemetry::RateLimit;
use ozone_proto::scm::v1::{CloseContainer, DeleteReplica, ReplicaState, node_command};
use tokio_util::sync::CancellationToken;

use crate::core::Command;
use crate::leadership::LeaderTerm;
use crate::observe::node_health::NodeHealth;
use crate::observe::nodes::ObservedNode;
use crate::observe::replica_map::ReportedReplica;
use crate::observe::usage::Usage;
use crate::plan::compare::is_writable;
use crate::plan::container_close::{
    CloseLimits, Content, LossAction, Replica, Step, is_abandoned, plan, plan_member_loss,
};
use crate::plan::marks;
use crate::scm::{Scm, storage_error};
use crate::tables::container::{self, Container, ContainerState, Phase};
use crate::tables::recovery::Recovery;

/// Maximum interval between reviews of all active containers and all datanodes. A short `stale_after` shortens it.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);
/// Delay after a wakeup, so that changes that arrive together are handled in one batch.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// Minimum interval between two commands to a datanode about the same replica.
const RESEND_AFTER: Duration = Duration::from_secs(10);
/// LIMIT: maximum number of containers in one command.
const BATCH_MAX: usize = 1000;

/// Runs until shutdown. The next review retries any work that fails.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let interval = REVIEW_INTERVAL.min(scm.config.stale_after.duration() / 3);
    let mut leadership = scm.leadership.subscribe();
    let task = scm.config.tasks.add("closing of containers", &scm.env.clock);
    let mut closer = Closer::new(scm);
    let mut next_review = tokio::time::Instant::now();
    loop {
        let review = tokio::select! {
            () = shutdown.cancelled() => return,
            // This cannot fail, because the sender lives as long as `closer`.
            _ = leadership.changed() => true,
            () = closer.scm.wakeups.containers_changed.notified() => false,
            () = tokio::time::sleep_until(next_review) => true,
        };
        if review {
            next_review = tokio::time::Instant::now() + interval;
            task.step(closer.review()).await;
        } else {
            tokio::time::sleep(BATCH_DELAY).await;
            let changed = closer.scm.wakeups.take_for_closer();
            task.step(closer.check(changed)).await;
        }
    }
}

/// The state changes that a check has planned and that must be proposed to the replicated log.
#[derive(Default)]
struct Transitions {
    /// Containers for which a member reported a block for the first time.
    reported: Vec<ContainerId>,
    close: Vec<ContainerId>,
    closed: Vec<(ContainerId, Vec<DatanodeId>)>,
    emptied: Vec<ContainerId>,
    deleted: Vec<ContainerId>,
}

struct Closer {
    scm: Arc<Scm>,
    /// The term in which the commands in `sent` were sent.
    term: u64,
    /// The stream and time of the last close or delete command for each replica. A command may be lost if its stream
    /// has ended.
    sent: HashMap<(ContainerId, DatanodeId), (u64, Duration)>,
}

impl Closer {
    fn new(scm: Arc<Scm>) -> Self {
        Self { scm, term: 0, sent: HashMap::new() }
    }

    /// Checks everything that can change with time alone.
    async fn review(&mut self) -> Result<()> {
        let now = self.scm.env.clock.boot();
        self.sent.retain(|_, (_, at)| now.saturating_sub(*at) < RESEND_AFTER);
        self.scm.stop_awaiting_lost_containers()?;
        self.scm.update_safe_mode();
        self.update_node_health(now);
        let mut ids = self.scm.wakeups.take_for_closer();
        self.prune_failed_disk_replicas()?;
        let Some(leading) = self.scm.leadership.current() else {
            // Only the leader counts containers, so a former leader must not keep exporting its last count.
            self.scm.metrics.containers_active.set(0.0);
            return Ok(());
        };
        if leading.term != self.term {
            self.term = leading.term;
            self.sent = HashMap::new();
            // An inactive container may have a replica that came back open. Only a hint reveals such a replica, and
            // this member dropped its hints while it was a follower.
            ids.extend(self.scm.observed.lock().replicas.with_writable_replica());
        }
        ids.extend(self.scm.adoptions.pending());
        self.drop_lost_members(leading, now).await?;
        let mut active = 0;
        for phase in [Phase::Filling, Phase::Spent, Phase::Closing, Phase::Deleting] {
            let containers = container::in_phase(&self.scm.log.view(), phase, None).map_err(storage_error)?;
            active += containers.len();
            ids.extend(containers.into_iter().map(|container| container.id));
        }
        self.scm.metrics.containers_active.set(active as f64);
        self.check(ids).await
    }

    /// Forgets replicas that were lost with a disk, except for members of open containers, which must still be closed.
    fn prune_failed_disk_replicas(&self) -> Result<()> {
        let lost_replicas = self.scm.observed.lock().replicas.lost_writable().clone();
        let view = self.scm.log.view();
        let mut obsolete = BTreeSet::new();
        for (id, node) in lost_replicas {
            let container = container::get(&view, id).map_err(storage_error)?;
            if !container.is_some_and(|container| container.state == ContainerState::Open && container.has_member(node))
            {
                obsolete.insert((id, node));
            }
        }
        self.scm.observed.lock().replicas.retain_lost_writable(|replica| !obsolete.contains(replica));
        Ok(())
    }

    fn update_node_health(&self, now: Duration) {
        let scm = &self.scm;
        let intervals = scm.health_timeouts();
        let worsened = {
            let mut seen = scm.observed.lock();
            let worsened = seen.nodes.take_worsened(now, &intervals);
            for (node, health) in &worsened {
                if *health == NodeHealth::Dead {
                    scm.wakeups.replicas_lost(&seen.replicas.remove_datanode(*node));
                }
            }
            worsened
        };
        for (node, health) in worsened {
            tracing::warn!(
                datanode = %node, address = %scm.datanode_address(node), %health,
                "datanode has missed its heartbeats"
            );
        }
    }

    /// Removes lost members from containers that are not yet closed. If a member cannot be removed, the container still
    /// stops allocating blocks.
    async fn drop_lost_members(&self, leading: LeaderTerm, now: Duration) -> Result<()> {
        let lost = self.scm.dead_datanodes(leading, now)?;
        if lost.is_empty() {
            return Ok(());
        }
        let mut drops = BTreeMap::<DatanodeId, Vec<ContainerId>>::new();
        let mut close = Vec::new();
        for phase in [Phase::Filling, Phase::Spent, Phase::Closing] {
            for container in container::in_phase(&self.scm.log.view(), phase, None).map_err(storage_error)? {
                match plan_member_loss(&container, &lost) {
                    LossAction::Nothing => {}
                    LossAction::Drop(members) => {
                        members.into_iter().for_each(|member| drops.entry(member).or_default().push(container.id));
                    }
                    LossAction::Close => close.push(container.id),
                }
            }
        }
        self.close_containers(&close).await?;
        for (node, ids) in drops {
            for containers in ids.chunks(BATCH_MAX) {
                let command = Command::DropMember { node, containers: containers.to_vec() };
                self.scm.log.propose(None, command).await?;
            }
        }
        Ok(())
    }

    async fn close_containers(&self, ids: &[ContainerId]) -> Result<()> {
        for containers in ids.chunks(BATCH_MAX) {
            self.scm.log.propose(None, Command::CloseContainers { containers: containers.to_vec() }).await?;
        }
        Ok(())
    }

    /// Plans and carries out the next step of each container.
    async fn check(&mut self, ids: BTreeSet<ContainerId>) -> Result<()> {
        let Some(leading) = self.scm.leadership.current() else { return Ok(()) };
        let Transitions { reported, close, closed, emptied, deleted: gone } = self.plan(leading, ids)?;
        for containers in reported.chunks(BATCH_MAX) {
            self.scm.log.propose(None, Command::MarkReported { containers: containers.to_vec() }).await?;
        }
        self.close_containers(&close).await?;
        for containers in closed.chunks(BATCH_MAX) {
            self.scm.log.propose(None, Command::MarkClosed { containers: containers.to_vec() }).await?;
        }
        for containers in emptied.chunks(BATCH_MAX) {
            tracing::info!(count = containers.len(), "deleting empty containers");
            self.scm.log.propose(None, Command::DeleteEmptied { containers: containers.to_vec() }).await?;
        }
        for containers in gone.chunks(BATCH_MAX) {
            self.scm.log.propose(None, Command::MarkDeleted { containers: containers.to_vec() }).await?;
        }
        Ok(())
    }

    /// Plans the next step of each container. Sends datanode commands immediately, and returns the state changes to
    /// propose.
    fn plan(&mut self, leading: LeaderTerm, mut ids: BTreeSet<ContainerId>) -> Result<Transitions> {
        let failed_disk_replicas = self.scm.observed.lock().replicas.lost_writable().clone();
        ids.extend(failed_disk_replicas.iter().map(|(id, _)| *id));
        // `lost` and `placement_cache` are filled lazily, because both scan all datanodes and most containers need
        // neither.
        let no_nodes = BTreeSet::new();
        let mut lost = None;
        let mut placement_cache = HashMap::new();
        let mut transitions = Transitions::default();
        let view = self.scm.log.view();
        let ids = ids.into_iter().collect::<Vec<_>>();
        let last_lost = Recovery::read(&view).map_err(storage_error)?.last_container;
        for container in container::get_many(&view, &ids) {
            let (id, container) = container.map_err(storage_error)?;
            let Some(mut container) = container else {
                match id.get() <= last_lost {
                    true => self.close_unrecorded(leading.term, id),
                    false => self.warn_unknown_container(id),
                }
                continue;
            };
            let replicas = self.replicas(id);
            if super::adopter::examine_if_confirmed(&self.scm, &container) {
                continue;
            }
            if id.get() <= last_lost {
                // The lost history may also have moved or packed the replicas of a container that was already closed.
                container.opened_ms = 0;
            }
            let is_open = container.state == ContainerState::Open;
            let full_placement = match placement_cache.get(&container.replication) {
                _ if !is_open || container.members.len() >= container.replication.replicas() => false,
                Some(cached) => *cached,
                None => {
                    let is_possible = self.can_place_all_replicas(container.replication)?;
                    placement_cache.insert(container.replication, is_possible);
                    is_possible
                }
            };
            let lost = match &mut lost {
                _ if container.state != ContainerState::Closing => &no_nodes,
                Some(cached) => cached,
                none => none.insert(self.lost_nodes(leading)?),
            };
            let has_block =
                |replica: &Replica| replica.content == Content::HasBlocks && container.has_member(replica.node);
            if !container.reported && replicas.iter().any(has_block) {
                transitions.reported.push(id);
            }
            let step =
                match is_open && container.members.iter().any(|member| failed_disk_replicas.contains(&(id, *member))) {
                    true => Step::Close("a member lost its replica in a disk failure"),
                    false => self.next_step(&container, &replicas, lost, full_placement),
                };
            // `lost` is empty unless the container is CLOSING.
            let is_stuck = !matches!(step, Step::MarkClosed(_)) && container.members.iter().any(|it| lost.contains(it));
            let step = match is_stuck && is_abandoned(&container, &replicas, &self.scm.removed_datanodes()?) {
                true => Step::MarkClosed(container.members.clone()),
                false => step,
            };
            match step {
                Step::Nothing => {}
                Step::Close(reason) => {
                    tracing::info!(container = %id, reason, "closing container");
                    self.scm.metrics.containers_closed.increment(1);
                    transitions.close.push(id);
                }
                Step::MarkClosed(reporters) => transitions.closed.push((id, reporters)),
                Step::CloseReplicas(nodes) => {
                    let close = CloseContainer {
                        container: id.get(),
                        epoch: container.epoch,
                        members: container.members.iter().map(|id| Bytes::copy_from_slice(id.as_bytes())).collect(),
                        opened_ms: container.opened_ms,
                    };
                    self.send_command(leading.term, id, nodes, &node_command::Command::Close(close));
                }
                Step::RemoveReplicas(nodes) => {
                    let remove = DeleteReplica { container: id.get(), not_after_ms: 0 };
                    self.send_command(leading.term, id, nodes, &node_command::Command::DeleteReplica(remove));
                }
                Step::Delete => transitions.emptied.push(id),
                Step::MarkDeleted => transitions.deleted.push(id),
            }
        }
        Ok(transitions)
    }

    fn next_step(
        &self,
        container: &Container,
        replicas: &[Replica],
        lost: &BTreeSet<DatanodeId>,
        full_placement: bool,
    ) -> Step {
        let config = &self.scm.config;
        let limits = CloseLimits {
            container_size: config.container_size.get(),
            spent_close_ms: config.allocated_close_after.as_millis(),
            full_placement,
        };
        let step = plan(container, replicas, lost, self.scm.now_ms(), &limits);
        if container.state != ContainerState::Closed
            || replicas.iter().any(|replica| replica.content == Content::HasBlocks)
        {
            return step;
        }
        let deleted: Vec<_> = self.scm.observed.lock().replicas.get(container.id).map(|(_, it)| it.deleted()).collect();
        // If every block ID has a tombstone, no replica anywhere can hold a live block.
        let all_deleted = deleted
            .iter()
            .any(|count| *count == container.next_local.checked_sub(1).filter(|ids| *ids > 0) && count.is_some());
        let is_closed = |replica: &Replica| replica.state == ReplicaState::Closed;
        match step {
            _ if all_deleted && !matches!(container.replication.redundancy, Redundancy::EcPacked(_)) => Step::Delete,
            // Replicas that were rolled back also look empty, and the up-to-date replicas may still return.
            Step::Delete if !deleted.iter().any(|count| marks::explains_emptiness(container, *count)) => Step::Nothing,
            // Without the time of opening, no datanode can confirm that its placeholder never had a block.
            Step::CloseReplicas(_) if container.opened_ms == 0 && replicas.iter().all(is_closed) => Step::Nothing,
            step => step,
        }
    }

    /// Returns the datanodes that have lost their replicas, because they are dead or have no working disk.
    fn lost_nodes(&self, leading: LeaderTerm) -> Result<BTreeSet<DatanodeId>> {
        let mut lost = self.scm.dead_datanodes(leading, self.scm.env.clock.boot())?;
        let without_disks = |(_, node): &(DatanodeId, &ObservedNode)| {
            let usage = Usage::from_volumes(&node.volumes);
            usage.failed_volumes > 0 && usage.capacity == 0
        };
        lost.extend(self.scm.observed.lock().nodes.iter().filter(without_disks).map(|(id, _)| id));
        Ok(lost)
    }

    fn can_place_all_replicas(&self, replication: Replication) -> Result<bool> {
        let usable = self.scm.usable_datanodes(replication, &[])?;
        Ok(usable.is_ok_and(|nodes| nodes.iter().filter(|node| !node.suspect).count() >= replication.replicas()))
    }

    fn replicas(&self, id: ContainerId) -> Vec<Replica> {
        let seen = self.scm.observed.lock();
        let replica = |(node, replica): (DatanodeId, &ReportedReplica)| {
            let content = match replica.blocks() {
                0 if replica.is_placeholder() => Content::Placeholder,
                0 => Content::Emptied,
                _ => Content::HasBlocks,
            };
            Replica { node, state: replica.state(), used: replica.used, content }
        };
        seen.replicas.get(id).map(replica).collect()
    }

    /// Sends a close or delete command to `nodes`, skipping each datanode that was recently sent one on its current
    /// stream.
    fn send_command(&mut self, term: u64, id: ContainerId, nodes: Vec<DatanodeId>, command: &node_command::Command) {
        let now = self.scm.env.clock.boot();
        for node in nodes {
            let Some(stream) = self.scm.queues.stream(node) else { continue };
            let last_sent = self.sent.get(&(id, node));
            if last_sent.is_some_and(|(sent_on, at)| *sent_on == stream && now.saturating_sub(*at) < RESEND_AFTER) {
                continue;
            }
            if self.scm.queues.send(node, term, command.clone()) {
                self.sent.insert((id, node), (stream, now));
            }
        }
    }

    /// Closes the replicas of a container whose record was lost, and lets the adopter examine them.
    fn close_unrecorded(&mut self, term: u64, id: ContainerId) {
        let nodes = self.replicas(id).into_iter().filter(|it| is_writable(it.state)).map(|it| it.node).collect();
        let close = CloseContainer { container: id.get(), epoch: 1, ..CloseContainer::default() };
        self.send_command(term, id, nodes, &node_command::Command::Close(close));
        self.scm.adoptions.add_unrecorded(id);
    }

    /// Warns about a replica whose container has no record. The replica is kept, because it may be the last copy of its
    /// data.
    fn warn_unknown_container(&self, id: ContainerId) {
        self.scm.metrics.unknown_replicas.increment(1);
        static LIMIT: RateLimit = RateLimit::every_ms(60_000);
        if let Some(suppressed) = LIMIT.pass() {
            tracing::warn!(container = %id, suppressed, "a datanode reported a replica of an unknown container; keeping it");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use ozone_common::env::Env;

    use super::*;
    use crate::log::Wakeups;
    use crate::log_test::LocalLog;
    use crate::test_support::{config, secret};

    #[tokio::test]
    async fn follower_resets_the_active_containers_gauge() {
        let wakeups = Arc::new(Wakeups::default());
        let log = Arc::new(LocalLog::new(wakeups.clone()));
        let mut scm = Scm::new(config(), secret().cluster, Env::system(), log, wakeups).unwrap();
        let value = Arc::new(AtomicU64::new(5.0_f64.to_bits()));
        Arc::get_mut(&mut scm).unwrap().metrics.containers_active = metrics::Gauge::from_arc(value.clone());
        Closer::new(scm).review().await.unwrap();
        assert_eq!(value.load(Ordering::Relaxed), 0.0_f64.to_bits());
    }
}
