//! Schedules the packing of small blocks in erasure-coded buckets. Small blocks are first written to full replicas, and
//! take several times their size until their container has been idle long enough to be packed.
//!
//! ```text
//!  source is CLOSED and idle, or packed with a third of its blocks deleted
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
use ozone_common::telemetry::RateLimit;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::common::v1::{Media, NodeAddress};
use ozone_proto::scm::v1::{
    ContainerInfo, LocalRange, PackContainer, ReplicaState, ScmResponse, node_command, scm_response,
};
use prost::Message;
use tokio_util::sync::CancellationToken;

use crate::core::Command;
use crate::core::packing::Step;
use crate::execute::labeler;
use crate::execute::pending_deletes::Sweep;
use crate::execute::reconcile::observed_replicas;
use crate::executor::address;
use crate::leadership::LeaderTerm;
use crate::observe::replica_map::ReportedReplica;
use crate::plan::compare::Comparison;
use crate::plan::container_close::elapsed_ms;
use crate::plan::marks;
use crate::plan::placement::choose_members;
use crate::scm::{Scm, storage_error};
use crate::tables::container::{self, Container, ContainerState, Phase};
use crate::tables::node;
use crate::tables::packing::{self, Packing};

/// Interval between iterations of the packer.
const INTERVAL: Duration = Duration::from_secs(5);
/// LIMIT: maximum number of packed containers whose share of deleted blocks is checked in one iteration.
const CHECKS_MAX: usize = 1000;
/// LIMIT: concurrent packings are limited to one for every two datanodes, or to `PACKINGS_MIN` if that is more.
const DATANODES_PER_PACKING: usize = 2;
const PACKINGS_MIN: usize = 4;
/// If no datanode reports working on a packing after this time, the command is considered lost.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// LIMIT: maximum number of deleted block ranges in one command. Further deleted blocks are packed as if they were
/// live.
const RANGES_MAX: usize = 1 << 20;
/// Minimum bytes in a container to pack. For less data, the overhead of up to nine shard replicas exceeds the savings.
const USED_MIN: u64 = 1 << 20;
/// A container is repacked when at least one in this many of its blocks has been deleted.
const SPARSE_DIVISOR: u64 = 3;

/// Runs until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let mut packer = Packer { scm, term: 0, active: BTreeMap::new(), sweep: None, sparse_cursor: None };
    let work = async {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if let Err(error) = packer.tick().await
                && error.code != ErrorCode::NotLeader
            {
                static LIMIT: RateLimit = RateLimit::every_ms(10_000);
                if let Some(suppressed) = LIMIT.pass() {
                    tracing::warn!(%error, suppressed, "failed to pack small blocks; retrying");
                }
            }
        }
    };
    shutdown.run_until_cancelled(work).await;
}

/// A packing in progress.
#[derive(Clone, Copy)]
struct ActivePacking {
    /// When the command was sent to the writer, or when this leader first saw the packing.
    since: Duration,
    /// The token of the source's replicas when the packing began; `None` if another leader began it.
    source_token: Option<u32>,
}

struct Packer {
    scm: Arc<Scm>,
    /// The term for which `active` is valid.
    term: u64,
    /// Packings in progress, by the ID of the original container.
    active: BTreeMap<ContainerId, ActivePacking>,
    /// The running search for pending deletes in the containers that are due for their first packing.
    sweep: Option<Sweep>,
    /// The check for sparse packed containers continues after this container.
    sparse_cursor: Option<ContainerId>,
}

impl Packer {
    async fn tick(&mut self) -> Result<()> {
        let Some(leading) = self.scm.leadership.current() else { return Ok(()) };
        if self.scm.observed.lock().safe_mode.is_on() || !self.scm.repair_settings().await?.repair_enabled {
            return Ok(());
        }
        if leading.term != self.term {
            // This is the only scan of all packings in a term, because this leader begins every later packing itself.
            let all = packing::all(&*self.scm.log.store()).map_err(storage_error)?;
            let active = all.iter().filter(|packing| packing.next.is_some());
            let since = self.scm.env.clock.boot();
            self.active =
                active.map(|packing| (packing.container, ActivePacking { since, source_token: None })).collect();
            (self.term, self.sweep) = (leading.term, None);
        }
        for (id, active) in self.active.clone() {
            let packing = packing::get(&*self.scm.log.store(), id).map_err(storage_error)?;
            let Some((packing, target)) = packing.and_then(|packing| Some((packing, packing.next?))) else {
                self.active.remove(&id);
                continue;
            };
            if let Some(step) = self.next_step(leading, &packing, target, active)? {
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
            }
        }
        let concurrency_max = PACKINGS_MIN.max(self.scm.candidates(&[])?.len() / DATANODES_PER_PACKING);
        let mut free_slots = concurrency_max.saturating_sub(self.active.len());
        if free_slots > 0 {
            let waiting =
                container::in_phase(&*self.scm.log.store(), Phase::AwaitingPacking, None).map_err(storage_error)?;
            let is_due =
                |container: &Container| !self.active.contains_key(&container.id) && self.is_ready_to_pack(container);
            let due = waiting.into_iter().filter(is_due).collect();
            free_slots -= self.begin_new(leading, due, free_slots).await?;
        }
        let page = packing::page(&*self.scm.log.store(), self.sparse_cursor, CHECKS_MAX).map_err(storage_error)?;
        self.sparse_cursor = page.last().filter(|_| page.len() == CHECKS_MAX).map(|packing| packing.container);
        for packing in page {
            let Some(packed) = packing.packed.filter(|_| packing.next.is_none()) else { continue };
            match self.sparseness(&packing, packed)? {
                Sparseness::Empty => {
                    let containers = vec![packing.container];
                    self.scm.log.propose(None, Command::DeleteEmptied { containers }).await?;
                }
                Sparseness::Sparse(container, packed) if free_slots > 0 => {
                    free_slots -= usize::from(self.begin(leading, &container, Some(*packed), 0).await?);
                }
                Sparseness::Sparse(..) | Sparseness::Dense => {}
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
        let is_complete = self.is_complete(container) && !marks::review(comparison, false).rolled_back;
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
        Ok(self.source_token(&source).map(|_| Step::Activate))
    }

    /// Begins packing up to `limit` of the `due` containers, skipping any with pending deletes. Returns the number of
    /// packings that began.
    async fn begin_new(&mut self, leading: LeaderTerm, due: Vec<Container>, limit: usize) -> Result<usize> {
        if due.is_empty() {
            self.sweep = None;
            return Ok(0);
        }
        let new_sweep = || Sweep::new(due.iter().map(|container| container.id).collect());
        let sweep = self.sweep.get_or_insert_with(new_sweep);
        if !sweep.advance(&self.scm).await? {
            return Ok(0);
        }
        let Some(Sweep { clean, through }) = self.sweep.take() else { return Ok(0) };
        let mut started = 0;
        for container in due.iter().filter(|container| clean.contains(&container.id)) {
            if started < limit {
                started += usize::from(self.begin(leading, container, None, through).await?);
            }
        }
        Ok(started)
    }

    fn get(&self, id: ContainerId) -> Result<Container> {
        let found = container::get(&*self.scm.log.store(), id).map_err(storage_error)?;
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
            ContainerState::Closed if packing.is_written && !self.is_complete(&container) => None,
            ContainerState::Closed if packing.is_written => self.plan_activation(packing, active)?,
            _ => Some(Step::Abort),
        })
    }

    /// Returns whether every member has a closed replica, and each packed shard has the blocks that the mark records.
    fn is_complete(&self, container: &Container) -> bool {
        let seen = self.scm.observed.lock();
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

    fn is_ready_to_pack(&self, container: &Container) -> bool {
        let since = container.opened_ms.max(container.spent_ms);
        let is_idle = elapsed_ms(since, self.scm.now_ms()) >= self.scm.config.pack_after.as_millis();
        let are_identical = || {
            let seen = self.scm.observed.lock();
            let replicas: Vec<_> = seen.replicas.get(container.id).map(|(_, replica)| replica).collect();
            let first = replicas.first().filter(|first| first.used >= USED_MIN);
            first.is_some_and(|first| replicas.iter().all(|replica| replica.digest() == first.digest()))
        };
        is_idle && self.is_complete(container) && are_identical()
    }

    /// Returns how much of a packed container's data has been deleted.
    fn sparseness(&self, packing: &Packing, packed: ContainerId) -> Result<Sparseness> {
        let packed = self.get(packed)?;
        if packed.state != ContainerState::Closed || !self.is_complete(&packed) {
            return Ok(Sparseness::Dense);
        }
        let data_shards = packed.replication.readable_from() as u32;
        let seen = self.scm.observed.lock();
        let columns =
            seen.replicas.get(packed.id).filter(|(_, replica)| (1..=data_shards).contains(&replica.position()));
        let stored: u64 = columns.map(|(_, replica)| replica.blocks()).sum();
        drop(seen);
        Ok(match u64::from(packing.deleted) {
            _ if stored == 0 => Sparseness::Empty,
            deleted if deleted * SPARSE_DIVISOR >= stored => {
                Sparseness::Sparse(Box::new(self.get(packing.container)?), Box::new(packed))
            }
            _ => Sparseness::Dense,
        })
    }

    /// Opens a target container and tells a datanode to write the small blocks of `container` to it. Returns false if
    /// the packing cannot begin now.
    ///
    /// When repacking, the blocks are read from `packed`. Otherwise the caller has verified that no delete up to
    /// `clean_through` is pending.
    async fn begin(
        &mut self,
        leading: LeaderTerm,
        container: &Container,
        packed: Option<Container>,
        clean_through: u64,
    ) -> Result<bool> {
        let from = packed.as_ref().unwrap_or(container);
        let (Redundancy::EcSmall(scheme) | Redundancy::EcPacked(scheme)) = from.replication.redundancy else {
            return Ok(false);
        };
        let replication = Replication { redundancy: Redundancy::EcPacked(scheme), ..from.replication };
        let Some(source_token) = self.source_token(from) else { return Ok(false) };
        let Ok(usable) = self.scm.usable_datanodes(replication, &[])? else { return Ok(false) };
        let members = choose_members(replication, &usable, &mut |n| self.scm.env.rng.below(n));
        // The writer is a member of the source, because it has the blocks or most of them. A random choice lets a retry
        // use another member.
        let holders: Vec<DatanodeId> =
            from.members.iter().copied().filter(|node| usable.iter().any(|usable| usable.id == *node)).collect();
        let writer = self.scm.env.rng.below(holders.len().max(1) as u64) as usize;
        let Some(writer) = holders.get(writer).copied().filter(|_| members.len() == replication.replicas()) else {
            return Ok(false);
        };
        let (mut excluded, mut last_transaction) =
            packing::deleted_ranges(&*self.scm.log.store(), container.id).map_err(storage_error)?;
        if excluded.len() > RANGES_MAX {
            excluded.truncate(RANGES_MAX);
            last_transaction = 0;
        }
        let begin = Command::BeginPacking {
            container: container.id,
            members,
            excluded_through: last_transaction,
            clean_through,
        };
        // ORDER: insert before proposing the command, because its outcome may remain unknown.
        self.active
            .insert(container.id, ActivePacking { since: self.scm.env.clock.boot(), source_token: Some(source_token) });
        let target = match self.scm.log.propose(None, begin).await {
            Ok(reply) => decode_opened_container(reply)?,
            // The container's latest deletes are still in flight.
            Err(error) if error.code == ErrorCode::Unavailable => return Ok(false),
            Err(error) => return Err(error),
        };
        let id = ContainerId::new(target.id)
            .ok_or_else(|| Error::internal("the reply to BeginPacking has no container ID"))?;
        let sources = match packed.is_some() {
            true => self.addresses(&from.members[..scheme.code().data()])?,
            false => self.addresses(&[writer])?,
        };
        let command = PackContainer {
            container: from.id.get(),
            sources,
            columns: packed.is_some(),
            into: target.id,
            epoch: target.epoch,
            members: target.members,
            scheme: scheme.to_string(),
            media: Media::from(replication.media) as i32,
            without: excluded.iter().map(|range| LocalRange { first: range.first, count: range.count }).collect(),
        };
        let is_sent = self.scm.queues.send(writer, leading.term, node_command::Command::Pack(command));
        tracing::info!(
            container = %container.id, source = %from.id, packed_container = %id, datanode = %writer,
            address = %self.scm.datanode_address(writer), is_sent, "packing small blocks"
        );
        Ok(true)
    }

    fn addresses(&self, nodes: &[DatanodeId]) -> Result<Vec<NodeAddress>> {
        let store = self.scm.log.store();
        let address_of = |id: &DatanodeId| match node::get(&*store, *id).map_err(storage_error)? {
            Some(node) => Ok(address(&node)),
            None => Err(Error::internal(format!("the record of datanode {id} was not found"))),
        };
        nodes.iter().map(address_of).collect()
    }
}

/// How much of a packed container's data has been deleted.
enum Sparseness {
    Dense,
    /// Worth repacking. Contains the original container and the packed container.
    Sparse(Box<Container>, Box<Container>),
    Empty,
}

fn decode_opened_container(reply: Bytes) -> Result<ContainerInfo> {
    match ScmResponse::decode(reply).ok().and_then(|response| response.op) {
        Some(scm_response::Op::Container(info)) => Ok(info),
        _ => Err(Error::internal("unexpected reply type for BeginPacking")),
    }
}
