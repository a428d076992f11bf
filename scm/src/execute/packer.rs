//! Schedules the packing of small blocks in erasure-coded buckets. Small blocks are first written to full replicas, and
//! take several times their size until their container has been idle long enough to be packed.
//!
//! ```text
//!  source is CLOSED and idle, or packed and due for repacking (`repack_queue`)
//!    ─▶ open a target container ─▶ a datanode writes the blocks to it ─▶ close the target
//!    ─▶ switch reads to the target ─▶ delete the source
//! ```
//! The tables store the packings in progress ([`crate::core::packing`]), and datanodes report the containers that they
//! are writing. A packing is aborted and restarted if its writer stops, if its source changes other than by deletes, or
//! if the leader changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::{Redundancy, Replication};
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::common::v1::{Media, NodeAddress};
use ozone_proto::scm::v1::{
    ContainerInfo, LocalRange, PackContainer, ReplicaState, ScmResponse, node_command, scm_response,
};
use tokio_util::sync::CancellationToken;

use crate::core::Command;
use crate::core::packing::Step;
use crate::execute::labeler;
use crate::execute::live_blocks::Count;
use crate::execute::pending_deletes::Sweep;
use crate::execute::reconcile::observed_replicas;
use crate::execute::repack_queue::{ATTEMPTS_MAX, RepackQueue, read_packed};
use crate::executor::address;
use crate::leadership::LeaderTerm;
use crate::observe::nodes::ObservedNode;
use crate::observe::replica_map::ReportedReplica;
use crate::plan::compare::Comparison;
use crate::plan::container_close::elapsed_ms;
use crate::plan::marks;
use crate::plan::packing::{Obstacle, Request, ShardSpace, place, remaining_columns, with_overhead};
use crate::plan::placement::Candidate;
use crate::plan::placement::required_level;
use crate::scm::{Scm, storage_error};
use crate::tables::container::{self, Container, ContainerState, Phase};
use crate::tables::node;
use crate::tables::packing::{self, Packing};

/// Interval between iterations of the packer.
const INTERVAL: Duration = Duration::from_secs(5);
/// LIMIT: maximum number of unpacked containers that are read in one iteration.
const PAGE_MAX: usize = 1000;
/// LIMIT: concurrent packings are limited to the highest of these three bounds.
const DATANODES_PER_PACKING: usize = 2;
const DISKS_PER_PACKING: usize = 8;
const PACKINGS_MIN: usize = 4;
/// If no datanode reports working on a packing after this time, the command is considered lost.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// LIMIT: maximum number of deleted block ranges in one command. Further deleted blocks are packed as if they were
/// live.
pub(super) const RANGES_MAX: usize = 1 << 20;
/// Minimum bytes in a container to pack. For less data, the overhead of up to nine shard replicas exceeds the savings.
const USED_MIN: u64 = 1 << 20;

/// Runs until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let task = scm.config.tasks.add("packing of small blocks", &scm.env.clock);
    let mut packer = Packer::new(scm);
    task.every(INTERVAL, shutdown, async move || packer.tick().await).await;
}

/// A packing in progress.
#[derive(Clone, Copy)]
struct ActivePacking {
    /// When the command was sent to the writer, or when this leader first saw the packing.
    since: Duration,
    /// The token of the source's replicas when the packing began; `None` if another leader began it.
    source_token: Option<u32>,
    /// Whether the source is a packed container.
    is_repacking: bool,
    /// Whether only the remaining blocks of a lost source are packed.
    is_salvage: bool,
}

/// An admin's acceptance that a packed container has lost blocks. A new leader does not know of it.
pub(crate) struct AcceptedLoss {
    /// The leader's term.
    pub term: u64,
    /// The columns that still had blocks, none of which may be left out.
    pub columns: Vec<u32>,
}

/// The outcome of an attempt to begin a packing.
enum Attempt {
    /// The packing has begun, or can begin once the running ones have finished.
    Proceeds,
    /// It is not known yet whether the packing can begin.
    Waits,
    /// The packing cannot begin. Each of its shards would need this many bytes.
    Blocked(Obstacle, u64),
}

pub(super) struct Packer {
    scm: Arc<Scm>,
    /// The term for which the other fields are valid.
    term: u64,
    /// Packings in progress, by the ID of the original container.
    active: BTreeMap<ContainerId, ActivePacking>,
    /// The members of the packings that this leader began, with the bytes that each member needs.
    promised: BTreeMap<ContainerId, (Vec<DatanodeId>, u64)>,
    /// The containers of the current page that are due for their first packing.
    due: Vec<ContainerId>,
    /// The last container of that page, unless it was the last page.
    page_end: Option<Container>,
    /// The running search for pending deletes in `due`.
    sweep: Option<Sweep>,
    repacks: RepackQueue,
}

/// Returns how many packings may run at once.
pub(super) fn concurrency_max(datanodes: usize, disks: usize) -> usize {
    PACKINGS_MIN.max(datanodes / DATANODES_PER_PACKING).max(disks / DISKS_PER_PACKING)
}

impl Packer {
    pub(super) fn new(scm: Arc<Scm>) -> Self {
        let (active, promised, due, page_end, sweep, repacks) = Default::default();
        Self { scm, term: 0, active, promised, due, page_end, sweep, repacks }
    }

    pub(super) async fn tick(&mut self) -> Result<()> {
        let Some(leading) = self.scm.leadership.current() else {
            self.scm.metrics.repack_lag.set(0.0);
            self.scm.observations.repack_obstacles.lock().clear();
            return Ok(());
        };
        if self.scm.observed.lock().safe_mode.is_on() {
            return Ok(());
        }
        let is_enabled = self.scm.repair_settings().await?.repair_enabled;
        if leading.term != self.term {
            self.begin_term(leading).await?;
        }
        if is_enabled {
            self.advance_active(leading).await?;
        }
        let now_ms = self.scm.now_ms();
        self.scm.wakeups.take_for_packer().into_iter().for_each(|id| self.repacks.mark_changed(id, now_ms));
        self.repacks.counts.begin_iteration(leading.term);
        let emptied = self.repacks.check_due(&self.scm, now_ms)?;
        self.scm.metrics.repack_lag.set(Duration::from_millis(self.repacks.lag_ms(now_ms)));
        if !is_enabled {
            self.scm.observations.repack_obstacles.lock().clear();
            return Ok(());
        }
        for containers in emptied.chunks(PAGE_MAX) {
            self.scm.log.propose(None, Command::DeleteEmptied { containers: containers.to_vec() }).await?;
            containers.iter().for_each(|id| self.repacks.forget(&self.scm, *id));
        }
        // Repackings have priority for half of the slots, so that neither kind of packing starves the other.
        let limit = self.concurrency_max()?;
        let repacking = self.active.values().filter(|active| active.is_repacking).count();
        self.begin_repackings(leading, limit.min(self.active.len() + (limit / 2).saturating_sub(repacking))).await?;
        self.begin_first_packings(leading, limit).await?;
        self.begin_repackings(leading, limit).await?;
        *self.scm.observations.repack_obstacles.lock() = self.repacks.obstacles.describe(now_ms);
        Ok(())
    }

    /// Finds the packings that are in progress or have deleted blocks. This is the only scan of all packings in a term,
    /// because this leader makes every later change itself.
    async fn begin_term(&mut self, leading: LeaderTerm) -> Result<()> {
        let view = self.scm.log.view();
        let scan = tokio::task::spawn_blocking(move || packing::all(&view)).await;
        let all = scan.map_err(|error| Error::internal(format!("the scan of packings was interrupted: {error}")))?;
        let all = all.map_err(storage_error)?;
        *self = Self { term: leading.term, ..Self::new(self.scm.clone()) };
        self.scm.packing_origins.lock().clear();
        self.scm.accepted_losses.lock().retain(|_, accepted| accepted.term == leading.term);
        self.scm.live_blocks.clear();
        let since = self.scm.env.clock.boot();
        let now_ms = self.scm.now_ms();
        for packing in all {
            if packing.next.is_some() {
                let is_repacking = packing.packed.is_some();
                let active = ActivePacking { since, source_token: None, is_repacking, is_salvage: false };
                self.active.insert(packing.container, active);
            }
            if packing.deleted > 0 {
                self.repacks.mark_changed(packing.container, now_ms);
            }
        }
        Ok(())
    }

    async fn advance_active(&mut self, leading: LeaderTerm) -> Result<()> {
        for (id, active) in self.active.clone() {
            let packing = packing::get(&self.scm.log.view(), id).map_err(storage_error)?;
            let Some((packing, target)) = packing.and_then(|packing| Some((packing, packing.next?))) else {
                self.end(id);
                continue;
            };
            let Some(step) = self.next_step(leading, &packing, target, active)? else { continue };
            // ORDER: the labels before the switch, because they are the only other record of the new location.
            if step == Step::Activate {
                let is_labeled = labeler::finalize(&self.scm, leading, &self.get(target)?, id).await;
                // The source may have gained blocks during that wait.
                if !is_labeled || self.next_step(leading, &packing, target, active)? != Some(step) {
                    continue;
                }
            }
            tracing::info!(container = %id, packed_container = %target, ?step, "advancing the packing of small blocks");
            self.scm.log.propose(None, Command::AdvancePacking { container: id, target, step }).await?;
            match (step, packing.packed) {
                (Step::Activate, source) => {
                    self.scm.accepted_losses.lock().retain(|packed, _| Some(*packed) != source);
                    self.end(id);
                    self.repacks.forget(&self.scm, id);
                }
                (Step::Abort, Some(packed)) => self.repacks.obstacles.record_failure(id, packed, self.scm.now_ms()),
                _ => {}
            }
        }
        Ok(())
    }

    /// Frees the slot of a packing that is no longer in progress.
    fn end(&mut self, id: ContainerId) {
        self.active.remove(&id);
        self.promised.remove(&id);
        self.scm.packing_origins.lock().retain(|_, origin| *origin != id);
        self.repacks.mark_changed(id, self.scm.now_ms());
    }

    fn concurrency_max(&self) -> Result<usize> {
        let mut nodes = self.scm.candidates(&[])?;
        nodes.retain(|node| node.healthy);
        let seen = self.scm.observed.lock();
        let disks = nodes.iter().filter_map(|node| seen.nodes.get(node.id)).map(ObservedNode::working_disks).sum();
        Ok(concurrency_max(nodes.len(), disks))
    }

    /// Begins repackings until `limit` packings are in progress.
    async fn begin_repackings(&mut self, leading: LeaderTerm, limit: usize) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let now_ms = self.scm.now_ms();
            let ready = if self.active.len() < limit { self.repacks.take_ready(now_ms) } else { None };
            let Some(id) = ready else { break };
            let must_wait = self.active.contains_key(&id) || self.repacks.obstacles.is_backing_off(id, now_ms);
            let Some((packing, packed)) = read_packed(&self.scm, id)?.filter(|_| !must_wait) else { continue };
            match self.begin(leading, &self.get(id)?, Some((&packing, &packed)), 0).await? {
                Attempt::Proceeds => self.repacks.obstacles.unblock(id),
                Attempt::Waits => {}
                Attempt::Blocked(obstacle, bytes) => {
                    self.repacks.obstacles.block(id, packed.id, obstacle, bytes, now_ms)
                }
            }
        }
        Ok(())
    }

    /// Returns the token of a container's replicas if they are complete and identical, so that packing them loses
    /// nothing.
    fn source_token(&self, container: &Container) -> Option<u32> {
        let replicas = observed_replicas(&self.scm.observed.lock(), container.id, &BTreeSet::new());
        let comparison = Comparison { container, replicas: &replicas };
        let are_identical = !comparison.members_differ() && comparison.uncovered().next().is_none();
        let is_complete = is_complete(&self.scm, container) && !marks::review(comparison, false).rolled_back;
        (are_identical && is_complete).then(|| comparison.token())
    }

    /// Decides whether reads can switch to a complete target container. The switch deletes the source.
    fn plan_activation(&self, packing: &Packing, active: ActivePacking) -> Result<Option<Step>> {
        let source = self.get(packing.packed.unwrap_or(packing.container))?;
        let replicas = observed_replicas(&self.scm.observed.lock(), source.id, &BTreeSet::new());
        // A source that restarted or gained blocks meanwhile may have been read while it was incomplete.
        if active.source_token != Some(Comparison { container: &source, replicas: &replicas }.token()) {
            return Ok(Some(Step::Abort));
        }
        if active.is_salvage {
            return Ok(Some(if accepted_columns(&self.scm, &source).is_some() { Step::Activate } else { Step::Abort }));
        }
        Ok(self.source_token(&source).map(|_| Step::Activate))
    }

    /// Begins first packings until `limit` packings are in progress. A container that has pending deletes, or cannot be
    /// packed now, is tried again when its page is next read.
    async fn begin_first_packings(&mut self, leading: LeaderTerm, limit: usize) -> Result<()> {
        if self.active.len() >= limit {
            return Ok(());
        }
        if self.due.is_empty() {
            let view = self.scm.log.view();
            let page = container::page_in_phase(&view, Phase::AwaitingPacking, self.page_end.as_ref(), PAGE_MAX);
            let page = page.map_err(storage_error)?;
            self.page_end = page.get(PAGE_MAX - 1).cloned();
            self.due = page.iter().rev().filter(|it| self.is_ready_to_pack(it)).map(|it| it.id).collect();
        }
        if self.due.is_empty() {
            return Ok(());
        }
        let sweep = self.sweep.get_or_insert_with(|| Sweep::new(self.due.iter().copied().collect()));
        if !sweep.advance(&self.scm).await? {
            return Ok(());
        }
        let Some(Sweep { clean, through }) = self.sweep.take() else { return Ok(()) };
        while self.active.len() < limit
            && let Some(id) = self.due.pop()
        {
            let container = self.get(id)?;
            if clean.contains(&id) && self.is_ready_to_pack(&container) {
                // A container that cannot be packed keeps its full replicas, which is safe.
                self.begin(leading, &container, None, through).await?;
            }
        }
        Ok(())
    }

    fn get(&self, id: ContainerId) -> Result<Container> {
        let found = container::get(&self.scm.log.view(), id).map_err(storage_error)?;
        found.ok_or_else(|| {
            Error::internal(format!("container {id} is part of a packing, but its record was not found"))
        })
    }

    /// Returns the next step of a packing in progress, or `None` if it must wait.
    fn next_step(
        &self,
        leading: LeaderTerm,
        packing: &Packing,
        target: ContainerId,
        active: ActivePacking,
    ) -> Result<Option<Step>> {
        let container = self.get(target)?;
        let lost = self.scm.dead_datanodes(leading, self.scm.env.clock.boot())?;
        if container.members.iter().filter(|member| !lost.contains(member)).count()
            < container.replication.readable_from()
        {
            return Ok(Some(Step::Abort));
        }
        let now = self.scm.env.clock.boot();
        let seen = self.scm.observed.lock();
        let is_done = seen.nodes.iter().any(|(_, node)| node.packed.contains(&target));
        let is_writing = seen.nodes.iter().any(|(_, node)| node.replicating.contains(&target));
        drop(seen);
        Ok(match container.state {
            ContainerState::Open if is_done => Some(Step::Written),
            ContainerState::Open if is_writing || now.saturating_sub(active.since) < START_TIMEOUT => None,
            ContainerState::Closing if packing.is_written => None,
            // Wait for the replication manager to rebuild the shards that were lost in the meantime.
            ContainerState::Closed if packing.is_written && !is_complete(&self.scm, &container) => None,
            ContainerState::Closed if packing.is_written => self.plan_activation(packing, active)?,
            _ => Some(Step::Abort),
        })
    }

    fn is_ready_to_pack(&self, container: &Container) -> bool {
        let since = container.opened_ms.max(container.spent_ms);
        let is_idle = elapsed_ms(since, self.scm.now_ms()) >= self.scm.config.pack_after.as_millis();
        let are_identical = || {
            let seen = self.scm.observed.lock();
            let replicas: Vec<_> = seen.replicas.get(container.id).map(|(_, replica)| replica).collect();
            let first = replicas.first().filter(|first| first.used >= USED_MIN);
            first.is_some_and(|first| replicas.iter().all(|replica| replica.digest() == first.digest()))
        };
        let is_waiting = container.state == ContainerState::Closed && !self.active.contains_key(&container.id);
        is_waiting && is_idle && is_complete(&self.scm, container) && are_identical()
    }

    /// Chooses the members of the container into which `from` is packed. Returns them with the size of a shard.
    fn choose_members(
        &mut self,
        replication: Replication,
        from: &Container,
        packing: Option<&Packing>,
    ) -> Result<std::result::Result<(Vec<DatanodeId>, u64), Attempt>> {
        let scm = &self.scm;
        let columns = replication.readable_from() as u64;
        let candidates = scm.candidates(&[])?;
        let (nodes, shard_bytes) = {
            let seen = scm.observed.lock();
            let sizes = seen.replicas.get(from.id).map(|(_, replica)| with_overhead(replica.used, replica.blocks()));
            let with_space = |node: Candidate| (node, seen.nodes.get(node.id).map(shard_space).unwrap_or_default());
            let divisor = if packing.is_some() { 1 } else { columns };
            (Vec::from_iter(candidates.into_iter().map(with_space)), sizes.max().unwrap_or(0) / divisor)
        };
        let replaces = packing.map(|_| &from.members[..]);
        let min_free_space = scm.config.min_free_space.get();
        let must_survive = required_level(replication, scm.installed_domains()?);
        let mut request = Request { replication, shard_bytes, replaces, min_free_space, must_survive };
        let mut promised = BTreeMap::<DatanodeId, u64>::new();
        let nothing = BTreeMap::new();
        for (members, bytes) in self.promised.values() {
            members.iter().for_each(|member| *promised.entry(*member).or_default() += bytes);
        }
        let mut random_below = |n| scm.env.rng.below(n);
        // The size of the old shards is an upper bound. A count tells how much smaller the new ones are. It also helps
        // after a failure, because the shard may have to stay on a fuller volume than the one that placement assumed.
        if let Some(packing) = packing
            && (self.repacks.obstacles.has_failed(packing.container)
                || place(request, &nodes, &nothing, &mut random_below) == Err(Obstacle::NoSpace))
        {
            match self.repacks.counts.get(scm, packing, from, scm.now_ms())? {
                Count::AtMost(it) => request.shard_bytes = with_overhead(it.parity_bytes, it.live / columns),
                Count::Pending => return Ok(Err(Attempt::Waits)),
                Count::Unknown => {}
            }
        }
        Ok(match place(request, &nodes, &promised, &mut random_below) {
            Ok(members) => Ok((members, request.shard_bytes)),
            Err(_) => Err(match place(request, &nodes, &nothing, &mut random_below) {
                Ok(_) => Attempt::Proceeds,
                Err(obstacle) => Attempt::Blocked(obstacle, request.shard_bytes),
            }),
        })
    }

    /// Opens a target container and tells a datanode to write the small blocks of `container` to it.
    ///
    /// When repacking, the blocks are read from `packed`. Otherwise the caller has verified that no delete up to
    /// `clean_through` is pending.
    async fn begin(
        &mut self,
        leading: LeaderTerm,
        container: &Container,
        packed: Option<(&Packing, &Container)>,
        clean_through: u64,
    ) -> Result<Attempt> {
        let (packing, from) = packed.map_or((None, container), |(packing, packed)| (Some(packing), packed));
        let (Redundancy::EcSmall(scheme) | Redundancy::EcPacked(scheme)) = from.replication.redundancy else {
            return Ok(Attempt::Waits);
        };
        let replication = Replication { redundancy: Redundancy::EcPacked(scheme), ..from.replication };
        let (source_token, remaining) = match (self.source_token(from), accepted_columns(&self.scm, from)) {
            (Some(token), _) => (token, Vec::new()),
            (None, Some((token, columns))) => (token, columns),
            (None, None) => return Ok(Attempt::Blocked(Obstacle::ShardMissing, 0)),
        };
        let (members, shard_bytes) = match self.choose_members(replication, from, packing)? {
            Ok(placed) => placed,
            Err(attempt) => return Ok(attempt),
        };
        // The writer is a member of the source, because it has the blocks or most of them. A random choice lets a retry
        // use another member.
        let mut holders = self.scm.candidates(&[])?;
        holders.retain(|node| node.healthy && from.has_member(node.id));
        let writer = self.scm.env.rng.below(holders.len().max(1) as u64) as usize;
        let Some(writer) = holders.get(writer).map(|node| node.id).or(packing.and(members.first().copied())) else {
            return Ok(Attempt::Waits);
        };
        let (mut excluded, mut last_transaction) =
            packing::deleted_ranges(&self.scm.log.view(), container.id).map_err(storage_error)?;
        if excluded.len() > RANGES_MAX {
            excluded.truncate(RANGES_MAX);
            last_transaction = 0;
        }
        let begin = Command::BeginPacking {
            container: container.id,
            members: members.clone(),
            excluded_through: last_transaction,
            clean_through,
        };
        // ORDER: insert before proposing the command, because its outcome may remain unknown.
        self.active.insert(
            container.id,
            ActivePacking {
                since: self.scm.env.clock.boot(),
                source_token: Some(source_token),
                is_repacking: packed.is_some(),
                is_salvage: !remaining.is_empty(),
            },
        );
        self.promised.insert(container.id, (members, shard_bytes));
        let target = match self.scm.log.propose(None, begin).await {
            Ok(reply) => decode_opened_container(reply)?,
            // The container's latest deletes are still in flight.
            Err(error) if error.code == ErrorCode::Unavailable => return Ok(Attempt::Waits),
            Err(error) => return Err(error),
        };
        let id = ContainerId::new(target.id)
            .ok_or_else(|| Error::internal("the reply to BeginPacking has no container ID"))?;
        self.scm.packing_origins.lock().insert(id, container.id);
        let (remaining_columns, remaining_holders): (Vec<u32>, Vec<DatanodeId>) = remaining.into_iter().unzip();
        let sources = match packed {
            None => vec![writer],
            Some(_) if remaining_holders.is_empty() => from.members[..scheme.code().data()].to_vec(),
            Some(_) => remaining_holders,
        };
        let command = PackContainer {
            container: from.id.get(),
            sources: addresses(&self.scm, &sources)?,
            columns: packed.is_some(),
            into: target.id,
            epoch: target.epoch,
            members: target.members,
            scheme: scheme.to_string(),
            media: Media::from(replication.media) as i32,
            without: excluded.iter().map(|range| LocalRange { first: range.first, count: range.count }).collect(),
            shard_bytes,
            remaining_columns,
        };
        let is_sent = self.scm.queues.send(writer, leading.term, node_command::Command::Pack(command));
        tracing::info!(
            container = %container.id, source = %from.id, packed_container = %id, datanode = %writer,
            address = %self.scm.datanode_address(writer), is_sent, "packing small blocks"
        );
        Ok(Attempt::Proceeds)
    }
}

/// Returns the addresses of datanodes.
pub(super) fn addresses(scm: &Scm, nodes: &[DatanodeId]) -> Result<Vec<NodeAddress>> {
    let view = scm.log.view();
    let address_of = |id: &DatanodeId| match node::get(&view, *id).map_err(storage_error)? {
        Some(node) => Ok(address(&node)),
        None => Err(Error::internal(format!("the record of datanode {id} was not found"))),
    };
    nodes.iter().map(address_of).collect()
}

fn shard_space(node: &ObservedNode) -> ShardSpace {
    let working = || node.volumes.iter().filter(|volume| !volume.failed);
    ShardSpace {
        new: working().map(|volume| volume.available).max().unwrap_or(0),
        replacing: working().map(|volume| volume.repack_space).max().unwrap_or(0),
    }
}

/// If an admin has accepted the loss of a packed container, returns the token of its replicas and its remaining
/// columns, unless one of those is offline now. The acceptance ends if the lost shards return.
pub(super) fn accepted_columns(scm: &Scm, packed: &Container) -> Option<(u32, Vec<(u32, DatanodeId)>)> {
    let accepted = scm.accepted_losses.lock().get(&packed.id)?.columns.clone();
    let replicas = observed_replicas(&scm.observed.lock(), packed.id, &BTreeSet::new());
    let comparison = Comparison { container: packed, replicas: &replicas };
    let Some(columns) = remaining_columns(comparison) else {
        scm.accepted_losses.lock().remove(&packed.id);
        return None;
    };
    let has_all = accepted.iter().all(|accepted| columns.iter().any(|(column, _)| column == accepted));
    has_all.then(|| (comparison.token(), columns))
}

/// Returns whether every member has a closed replica, and each packed shard has the blocks that the mark records.
pub(super) fn is_complete(scm: &Scm, container: &Container) -> bool {
    let seen = scm.observed.lock();
    let has_shards = container.replication.scheme().is_some();
    let has_replica = |(node, index): (&DatanodeId, u32)| {
        let mut replicas = seen.replicas.get(container.id);
        let is_expected_shard = |replica: &ReportedReplica| {
            let blocks = marks::shard_blocks(container, index).map(u64::from);
            !has_shards || replica.position() == index && blocks == Some(replica.blocks())
        };
        replicas.any(|(holder, replica)| {
            holder == *node && replica.state() == ReplicaState::Closed && is_expected_shard(replica)
        })
    };
    container.members.iter().zip(1..).all(has_replica)
}

fn decode_opened_container(reply: Bytes) -> Result<ContainerInfo> {
    match ScmResponse::from_bytes(reply).ok().and_then(|response| response.op) {
        Some(scm_response::Op::Container(info)) => Ok(info),
        _ => Err(Error::internal("unexpected reply type for BeginPacking")),
    }
}
