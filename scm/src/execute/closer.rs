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
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::{Redundancy, Replication};
use ozone_common::telemetry::RateLimit;
use ozone_common::{ErrorCode, Result};
use ozone_proto::scm::v1::{CloseContainer, DeleteReplica, node_command};
use tokio_util::sync::CancellationToken;

use crate::core::Command;
use crate::leading::Leading;
use crate::observe::node_health::Health;
use crate::observe::nodes::SeenNode;
use crate::observe::replica_map::SeenReplica;
use crate::observe::usage::Usage;
use crate::plan::container_close::{Content, Limits, Loss, Replica, Step, loss, plan};
use crate::plan::marks;
use crate::scm::{Scm, storage};
use crate::tables::container::{self, Container, ContainerState, Phase};

/// Maximum interval between reviews of all active containers and all datanodes. A short `stale_after` shortens it.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);
/// Delay after a wakeup, so that changes that arrive together are handled in one batch.
const GATHER: Duration = Duration::from_millis(50);
/// Minimum interval between two commands to a datanode about the same replica.
const TELL_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// LIMIT: maximum number of containers in one command.
const BATCH_MAX: usize = 1000;

/// Runs until shutdown. The next review retries any work that fails.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let interval = REVIEW_INTERVAL.min(scm.config.stale_after.duration() / 3);
    let mut leadership = scm.leadership.changes();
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
        let done = if review {
            next_review = tokio::time::Instant::now() + interval;
            closer.review().await
        } else {
            tokio::time::sleep(GATHER).await;
            let changed = closer.scm.wakeups.take_containers();
            closer.look_at(changed).await
        };
        // After `NotLeader`, the new leader continues the work.
        if let Err(error) = done
            && error.code != ErrorCode::NotLeader
        {
            static LIMIT: RateLimit = RateLimit::every_ms(10_000);
            if let Some(held_back) = LIMIT.pass() {
                tracing::warn!(%error, held_back, "failed to close or delete containers; retrying");
            }
        }
    }
}

/// The state changes that a check has planned and that must be proposed to the replicated log.
#[derive(Default)]
struct Found {
    /// Containers for which a member reported a block for the first time.
    reported: Vec<ContainerId>,
    close: Vec<ContainerId>,
    closed: Vec<(ContainerId, Vec<DatanodeId>)>,
    emptied: Vec<ContainerId>,
    gone: Vec<ContainerId>,
}

struct Closer {
    scm: Arc<Scm>,
    /// The term in which the commands in `sent` were sent.
    term: u64,
    /// The stream and time of the last close or delete command for each replica. A command may be lost if its stream
    /// has ended.
    told: HashMap<(ContainerId, DatanodeId), (u64, Duration)>,
}

impl Closer {
    fn new(scm: Arc<Scm>) -> Self {
        Self { scm, term: 0, told: HashMap::new() }
    }

    /// Checks everything that can change with time alone.
    async fn review(&mut self) -> Result<()> {
        let now = self.scm.env.clock.boot();
        self.told.retain(|_, (_, at)| now.saturating_sub(*at) < TELL_AGAIN_AFTER);
        self.scm.give_up_lost_containers()?;
        self.scm.review_safe_mode();
        self.note_silence(now);
        let mut ids = self.scm.wakeups.take_containers();
        self.forget_settled()?;
        let Some(leading) = self.scm.leadership.now() else { return Ok(()) };
        if leading.term != self.term {
            (self.term, self.told) = (leading.term, HashMap::new());
            // An inactive container may have a replica that came back open. Only a hint reveals such a replica, and
            // this member dropped its hints while it was a follower.
            ids.extend(self.scm.seen.lock().replicas.not_closed());
        }
        self.drop_lost_members(leading, now).await?;
        let mut active = 0;
        for phase in [Phase::Filling, Phase::Spent, Phase::Closing, Phase::Deleting] {
            let found = container::in_phase(&*self.scm.log.store(), phase, None).map_err(storage)?;
            active += found.len();
            ids.extend(found.into_iter().map(|container| container.id));
        }
        self.scm.metrics.containers_active.set(active as f64);
        self.look_at(ids).await
    }

    /// Forgets replicas that were lost with a disk, except for members of open containers, which must still be closed.
    fn forget_settled(&self) -> Result<()> {
        let known = self.scm.seen.lock().replicas.cut_off().clone();
        let (store, mut settled) = (self.scm.log.store(), BTreeSet::new());
        for (id, node) in known {
            let container = container::get(&*store, id).map_err(storage)?;
            if !container.is_some_and(|container| container.state == ContainerState::Open && container.has(node)) {
                settled.insert((id, node));
            }
        }
        self.scm.seen.lock().replicas.retain_cut_off(|replica| !settled.contains(replica));
        Ok(())
    }

    fn note_silence(&self, now: Duration) {
        let scm = &self.scm;
        let intervals = scm.intervals();
        let (worsened, counts) = {
            let mut seen = scm.seen.lock();
            let worsened = seen.nodes.take_worsened(now, &intervals);
            for (node, health) in &worsened {
                if *health == Health::Dead {
                    scm.wakeups.replicas_lost(&seen.replicas.forget(*node));
                }
            }
            let counts = [Health::Healthy, Health::Stale, Health::Dead].map(|h| seen.nodes.count(h, now, &intervals));
            (worsened, counts)
        };
        let gauges = [&scm.metrics.nodes_healthy, &scm.metrics.nodes_stale, &scm.metrics.nodes_dead];
        for (gauge, count) in gauges.into_iter().zip(counts) {
            gauge.set(count as f64);
        }
        for (node, health) in worsened {
            tracing::warn!(datanode = %node, %health, "datanode has missed its heartbeats");
        }
    }

    /// Removes lost members from containers that are not yet closed. If a member cannot be removed, the container still
    /// stops allocating blocks.
    async fn drop_lost_members(&self, leading: Leading, now: Duration) -> Result<()> {
        let lost = self.scm.lost(leading, now)?;
        if lost.is_empty() {
            return Ok(());
        }
        let (mut concerned, mut close) = (BTreeMap::<DatanodeId, Vec<ContainerId>>::new(), Vec::new());
        for phase in [Phase::Filling, Phase::Spent, Phase::Closing] {
            for container in container::in_phase(&*self.scm.log.store(), phase, None).map_err(storage)? {
                match loss(&container, &lost) {
                    Loss::Nothing => {}
                    Loss::Drop(members) => {
                        members.into_iter().for_each(|member| concerned.entry(member).or_default().push(container.id));
                    }
                    Loss::Close => close.push(container.id),
                }
            }
        }
        self.close_containers(&close).await?;
        for (node, ids) in concerned {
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
    async fn look_at(&mut self, ids: BTreeSet<ContainerId>) -> Result<()> {
        let Some(leading) = self.scm.leadership.now() else { return Ok(()) };
        let Found { reported, close, closed, emptied, gone } = self.plan(leading, ids)?;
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
    fn plan(&mut self, leading: Leading, mut ids: BTreeSet<ContainerId>) -> Result<Found> {
        let cut_off = self.scm.seen.lock().replicas.cut_off().clone();
        ids.extend(cut_off.iter().map(|(id, _)| *id));
        // `lost` and `placement_cache` are filled lazily, because both scan all datanodes and most containers need
        // neither.
        let (nobody, mut lost, mut full) = (BTreeSet::new(), None, HashMap::new());
        let mut found = Found::default();
        let (store, ids) = (self.scm.log.store(), ids.into_iter().collect::<Vec<_>>());
        for container in container::each(&*store, &ids) {
            let (id, container) = container.map_err(storage)?;
            let Some(container) = container else {
                self.unknown(id);
                continue;
            };
            let is_open = container.state == ContainerState::Open;
            let full_placement = match full.get(&container.replication) {
                _ if !is_open || container.members.len() >= container.replication.replicas() => false,
                Some(known) => *known,
                None => {
                    let known = self.full_placement(container.replication)?;
                    full.insert(container.replication, known);
                    known
                }
            };
            let lost = match &mut lost {
                _ if container.state != ContainerState::Closing => &nobody,
                Some(known) => known,
                none => none.insert(self.lost(leading)?),
            };
            let replicas = self.replicas(id);
            let has_block = |replica: &Replica| replica.content == Content::Some && container.has(replica.node);
            if !container.reported && replicas.iter().any(has_block) {
                found.reported.push(id);
            }
            let step = match is_open && container.members.iter().any(|member| cut_off.contains(&(id, *member))) {
                true => Step::Close("a member lost its replica in a disk failure"),
                false => self.next_step(&container, &replicas, lost, full_placement),
            };
            match step {
                Step::Nothing => {}
                Step::Close(reason) => {
                    tracing::info!(container = %id, reason, "closing container");
                    self.scm.metrics.containers_closed.increment(1);
                    found.close.push(id);
                }
                Step::MarkClosed(reporters) => found.closed.push((id, reporters)),
                Step::CloseReplicas(nodes) => {
                    let close = CloseContainer {
                        container: id.get(),
                        epoch: container.epoch,
                        members: container.members.iter().map(|id| Bytes::copy_from_slice(id.as_bytes())).collect(),
                        opened_ms: container.opened_ms,
                    };
                    self.tell(leading.term, id, nodes, &node_command::Command::Close(close));
                }
                Step::RemoveReplicas(nodes) => {
                    let remove = DeleteReplica { container: id.get(), not_after_ms: 0 };
                    self.tell(leading.term, id, nodes, &node_command::Command::DeleteReplica(remove));
                }
                Step::Delete => found.emptied.push(id),
                Step::MarkDeleted => found.gone.push(id),
            }
        }
        Ok(found)
    }

    fn next_step(
        &self,
        container: &Container,
        replicas: &[Replica],
        lost: &BTreeSet<DatanodeId>,
        full_placement: bool,
    ) -> Step {
        let config = &self.scm.config;
        let limits = Limits {
            container_size: config.container_size.get(),
            spent_close_ms: config.allocated_close_after.as_millis(),
            full_placement,
        };
        let step = plan(container, replicas, lost, self.scm.now_ms(), &limits);
        if container.state != ContainerState::Closed || replicas.iter().any(|replica| replica.content == Content::Some)
        {
            return step;
        }
        let deleted: Vec<_> = self.scm.seen.lock().replicas.get(container.id).map(|(_, it)| it.deleted()).collect();
        // If every block ID has a tombstone, no replica anywhere can hold a live block.
        let is_spent = deleted
            .iter()
            .any(|count| *count == container.next_local.checked_sub(1).filter(|ids| *ids > 0) && count.is_some());
        match step {
            _ if is_spent && !matches!(container.replication.redundancy, Redundancy::EcPacked(_)) => Step::Delete,
            // Replicas that were rolled back also look empty, and the up-to-date replicas may still return.
            Step::Delete if !deleted.iter().any(|count| marks::explains_emptiness(container, *count)) => Step::Nothing,
            step => step,
        }
    }

    /// Returns the datanodes that have lost their replicas, because they are dead or have no working disk.
    fn lost(&self, leading: Leading) -> Result<BTreeSet<DatanodeId>> {
        let mut lost = self.scm.lost(leading, self.scm.env.clock.boot())?;
        let without_disks = |(_, node): &(DatanodeId, &SeenNode)| {
            let usage = Usage::of(&node.volumes);
            usage.failed_volumes > 0 && usage.capacity == 0
        };
        lost.extend(self.scm.seen.lock().nodes.iter().filter(without_disks).map(|(id, _)| id));
        Ok(lost)
    }

    fn full_placement(&self, replication: Replication) -> Result<bool> {
        let usable = self.scm.usable(replication, &[])?;
        Ok(usable.is_ok_and(|nodes| nodes.iter().filter(|node| !node.suspect).count() >= replication.replicas()))
    }

    fn replicas(&self, id: ContainerId) -> Vec<Replica> {
        let seen = self.scm.seen.lock();
        let replica = |(node, replica): (DatanodeId, &SeenReplica)| {
            let content = match replica.blocks() {
                0 if replica.is_hollow() => Content::Hollow,
                0 => Content::Emptied,
                _ => Content::Some,
            };
            Replica { node, state: replica.state(), used: replica.used, content }
        };
        seen.replicas.get(id).map(replica).collect()
    }

    /// Sends a close or delete command to `nodes`, skipping each datanode that was recently sent one on its current
    /// stream.
    fn tell(&mut self, term: u64, id: ContainerId, nodes: Vec<DatanodeId>, command: &node_command::Command) {
        let now = self.scm.env.clock.boot();
        for node in nodes {
            let Some(stream) = self.scm.queues.stream(node) else { continue };
            let told = self.told.get(&(id, node));
            if told.is_some_and(|(over, at)| *over == stream && now.saturating_sub(*at) < TELL_AGAIN_AFTER) {
                continue;
            }
            if self.scm.queues.send(node, term, command.clone()) {
                self.told.insert((id, node), (stream, now));
            }
        }
    }

    /// Warns about a replica whose container has no record. The replica is kept, because it may be the last copy of its
    /// data.
    fn unknown(&self, id: ContainerId) {
        self.scm.metrics.unknown_replicas.increment(1);
        static LIMIT: RateLimit = RateLimit::every_ms(60_000);
        if let Some(held_back) = LIMIT.pass() {
            tracing::warn!(container = %id, held_back, "a datanode reported a replica of an unknown container; keeping it");
        }
    }
}
