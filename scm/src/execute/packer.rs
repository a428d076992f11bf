//! Has small blocks of erasure-coded buckets packed: written as copies, they take several times their size until their container has rested.
//!
//! ```text
//!  CLOSED and rested, or packed and a third deleted ─▶ another container is opened ─▶ a datanode writes the blocks there ─▶ closed ─▶ read there, the old one goes
//! ```
//! What is under way is in the tables ([`crate::core::packing`]), and datanodes tell what they are writing.
//! A packing is given up and begun again if its writer stops, if its source changes other than by deletes, or if the
//! leader changes.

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
use crate::execute::pending_deletes::Sweep;
use crate::execute::reconcile::observe;
use crate::executor::address;
use crate::leading::Leading;
use crate::observe::replica_map::SeenReplica;
use crate::plan::compare::Comparison;
use crate::plan::container_close::elapsed_ms;
use crate::plan::marks;
use crate::plan::placement::place;
use crate::scm::{Scm, storage};
use crate::tables::container::{self, Container, ContainerState, Phase};
use crate::tables::node;
use crate::tables::packing::{self, Packing};

/// Between two looks at all that is, or is to be, packed.
const INTERVAL: Duration = Duration::from_secs(5);
/// LIMIT: packed containers of which a turn finds out how much was deleted.
const LOOKS_MAX: usize = 1000;
/// LIMIT: containers being packed at a time: one for every two datanodes, and at least four.
const DATANODES_PER_PACKING: usize = 2;
const PACKINGS_MIN: usize = 4;
/// Who was told to pack one and does not say that it does has not heard of it.
const HEARD_AFTER: Duration = Duration::from_secs(10);
/// LIMIT: ranges of deleted blocks in one command. Beyond, the rest stays in the new container as well.
const RANGES_MAX: usize = 1 << 20;
/// Copies of fewer bytes cost less than nine replicas do.
const USED_MIN: u64 = 1 << 20;
/// Packed anew is what has lost at least one block in so many.
const SPARSE: u64 = 3;

/// Runs until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let mut packer = Packer { scm, term: 0, active: BTreeMap::new(), sweep: None, looked_at: None };
    let looking = async {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if let Err(error) = packer.turn().await
                && error.code != ErrorCode::NotLeader
            {
                static LIMIT: RateLimit = RateLimit::every_ms(10_000);
                if let Some(held_back) = LIMIT.pass() {
                    tracing::warn!(%error, held_back, "small blocks could not be packed; tried again soon");
                }
            }
        }
    };
    shutdown.run_until_cancelled(looking).await;
}

/// A packing in progress.
#[derive(Clone, Copy)]
struct Active {
    /// When its writer was told, or when this leader first saw it.
    since: Duration,
    /// The token of the source's replicas at the beginning; `None` if another leader began it.
    source: Option<u32>,
}

struct Packer {
    scm: Arc<Scm>,
    /// The term that `active` is about.
    term: u64,
    /// By the container that the ids of the blocks name.
    active: BTreeMap<ContainerId, Active>,
    /// Of those that may be packed for the first time.
    sweep: Option<Sweep>,
    /// The last of those that are packed whose deletes were looked at.
    looked_at: Option<ContainerId>,
}

impl Packer {
    async fn turn(&mut self) -> Result<()> {
        let Some(leading) = self.scm.leadership.now() else { return Ok(()) };
        if self.scm.seen.lock().safe_mode.is_on() || !self.scm.steering().await?.repairs {
            return Ok(());
        }
        if leading.term != self.term {
            // The only scan of all packings in a term. From now on this leader begins every packing itself.
            let all = packing::all(&*self.scm.log.store()).map_err(storage)?;
            let active = all.iter().filter(|packing| packing.next.is_some());
            let since = self.scm.env.clock.boot();
            self.active = active.map(|packing| (packing.container, Active { since, source: None })).collect();
            (self.term, self.sweep) = (leading.term, None);
        }
        for (id, active) in self.active.clone() {
            let packing = packing::get(&*self.scm.log.store(), id).map_err(storage)?;
            let Some((packing, into)) = packing.and_then(|packing| Some((packing, packing.next?))) else {
                self.active.remove(&id);
                continue;
            };
            if let Some(step) = self.next_step(leading, &packing, into, active)? {
                tracing::info!(container_id = %id, %into, ?step, "small blocks are being packed");
                self.scm.log.propose(None, Command::GoOnPacking { container: id, into, step }).await?;
            }
        }
        let most = PACKINGS_MIN.max(self.scm.candidates(&[])?.len() / DATANODES_PER_PACKING);
        let mut free = most.saturating_sub(self.active.len());
        if free > 0 {
            let resting = container::in_phase(&*self.scm.log.store(), Phase::Resting, None).map_err(storage)?;
            let is_due = |container: &Container| !self.active.contains_key(&container.id) && self.has_rested(container);
            let rested = resting.into_iter().filter(is_due).collect();
            free -= self.begin_new(leading, rested, free).await?;
        }
        let page = packing::page(&*self.scm.log.store(), self.looked_at, LOOKS_MAX).map_err(storage)?;
        self.looked_at = page.last().filter(|_| page.len() == LOOKS_MAX).map(|packing| packing.container);
        for packing in page {
            let Some(packed) = packing.packed.filter(|_| packing.next.is_none()) else { continue };
            match self.part_lost(&packing, packed)? {
                Lost::All => {
                    let containers = vec![packing.container];
                    self.scm.log.propose(None, Command::DeleteEmptied { containers }).await?;
                }
                Lost::Much(container, packed) if free > 0 => {
                    free -= usize::from(self.begin(leading, &container, Some(*packed), 0).await?);
                }
                Lost::Much(..) | Lost::Little => {}
            }
        }
        Ok(())
    }

    /// Returns the token of a container's replicas if they are complete and alike, so that packing them loses nothing.
    fn source_token(&self, container: &Container) -> Option<u32> {
        let replicas = observe(&self.scm.seen.lock(), container.id, &BTreeSet::new());
        let comparison = Comparison { container, replicas: &replicas };
        let is_alike = !comparison.members_differ() && comparison.uncovered().next().is_none();
        let is_complete = self.is_whole(container) && !marks::review(comparison, false).went_back;
        (is_alike && is_complete).then(|| comparison.token())
    }

    /// Decides about a packed container that is whole. Its source is deleted once it is in use.
    fn switch_to(&self, packing: &Packing, active: Active) -> Result<Option<Step>> {
        let source = self.get(packing.packed.unwrap_or(packing.container))?;
        let replicas = observe(&self.scm.seen.lock(), source.id, &BTreeSet::new());
        // A source that restarted or gained blocks meanwhile may have been read while it was incomplete.
        if active.source != Some(Comparison { container: &source, replicas: &replicas }.token()) {
            return Ok(Some(Step::GiveUp));
        }
        Ok(self.source_token(&source).map(|_| Step::Use))
    }

    /// Begins with those that have `rested` and of which no delete is under way, `most` at the most. Gives how many.
    async fn begin_new(&mut self, leading: Leading, rested: Vec<Container>, most: usize) -> Result<usize> {
        if rested.is_empty() {
            self.sweep = None;
            return Ok(0);
        }
        let all = || Sweep::new(rested.iter().map(|container| container.id).collect());
        let sweep = self.sweep.get_or_insert_with(all);
        if !sweep.go_on(&self.scm).await? {
            return Ok(0);
        }
        let Some(Sweep { clean, through }) = self.sweep.take() else { return Ok(0) };
        let mut begun = 0;
        for container in rested.iter().filter(|container| clean.contains(&container.id)) {
            if begun < most {
                begun += usize::from(self.begin(leading, container, None, through).await?);
            }
        }
        Ok(begun)
    }

    fn get(&self, id: ContainerId) -> Result<Container> {
        let found = container::get(&*self.scm.log.store(), id).map_err(storage)?;
        found.ok_or_else(|| Error::internal(format!("container {id}, which has packed blocks, has no record")))
    }

    /// What has come of a container that is being filled.
    fn next_step(
        &self,
        leading: Leading,
        packing: &Packing,
        into: ContainerId,
        active: Active,
    ) -> Result<Option<Step>> {
        let container = self.get(into)?;
        let lost = self.scm.lost(leading, self.scm.env.clock.boot())?;
        if container.members.iter().filter(|member| !lost.contains(member)).count()
            < container.replication.readable_from()
        {
            return Ok(Some(Step::GiveUp));
        }
        let now = self.scm.env.clock.boot();
        let seen = self.scm.seen.lock();
        let is_done = seen.nodes.iter().any(|(_, node)| node.packed.contains(&into));
        let goes_on = seen.nodes.iter().any(|(_, node)| node.copying.contains(&into));
        drop(seen);
        Ok(match container.state {
            ContainerState::Open if is_done => Some(Step::Written),
            ContainerState::Open if goes_on || now.saturating_sub(active.since) < HEARD_AFTER => None,
            ContainerState::Closing if packing.is_written => None,
            // The replicator has what was lost meanwhile made anew.
            ContainerState::Closed if packing.is_written && !self.is_whole(&container) => None,
            ContainerState::Closed if packing.is_written => self.switch_to(packing, active)?,
            _ => Some(Step::GiveUp),
        })
    }

    /// Whether every member has a sound replica, and each packed shard has the blocks that the mark records.
    fn is_whole(&self, container: &Container) -> bool {
        let seen = self.scm.seen.lock();
        let has_places = container.replication.scheme().is_some();
        let is_sound = |(node, place): (&DatanodeId, u32)| {
            let mut replicas = seen.replicas.get(container.id);
            let fits = |replica: &SeenReplica| {
                let blocks = marks::shard_blocks(container, place).map(u64::from);
                !has_places || replica.place() == place && blocks == Some(replica.blocks())
            };
            replicas
                .any(|(holder, replica)| holder == *node && replica.state() == ReplicaState::Closed && fits(replica))
        };
        container.members.iter().zip(1..).all(is_sound)
    }

    fn has_rested(&self, container: &Container) -> bool {
        let since = container.opened_ms.max(container.spent_ms);
        let rested = elapsed_ms(since, self.scm.now_ms()) >= self.scm.config.pack_after.as_millis();
        let all_alike = || {
            let seen = self.scm.seen.lock();
            let replicas: Vec<_> = seen.replicas.get(container.id).map(|(_, replica)| replica).collect();
            let first = replicas.first().filter(|first| first.used >= USED_MIN);
            first.is_some_and(|first| replicas.iter().all(|replica| replica.digest() == first.digest()))
        };
        rested && self.is_whole(container) && all_alike()
    }

    /// How much of what is packed was deleted.
    fn part_lost(&self, packing: &Packing, packed: ContainerId) -> Result<Lost> {
        let packed = self.get(packed)?;
        if packed.state != ContainerState::Closed || !self.is_whole(&packed) {
            return Ok(Lost::Little);
        }
        let data = packed.replication.readable_from() as u32;
        let seen = self.scm.seen.lock();
        let columns = seen.replicas.get(packed.id).filter(|(_, replica)| (1..=data).contains(&replica.place()));
        let stored: u64 = columns.map(|(_, replica)| replica.blocks()).sum();
        drop(seen);
        Ok(match u64::from(packing.deleted) {
            _ if stored == 0 => Lost::All,
            deleted if deleted * SPARSE >= stored => {
                Lost::Much(Box::new(self.get(packing.container)?), Box::new(packed))
            }
            _ => Lost::Little,
        })
    }

    /// Has a container's small blocks written into another; from `packed`, where they are packed already, else no delete up to `clean_through` is under way. False where that cannot be now.
    async fn begin(
        &mut self,
        leading: Leading,
        container: &Container,
        packed: Option<Container>,
        clean_through: u64,
    ) -> Result<bool> {
        let from = packed.as_ref().unwrap_or(container);
        let (Redundancy::EcSmall(scheme) | Redundancy::EcPacked(scheme)) = from.replication.redundancy else {
            return Ok(false);
        };
        let replication = Replication { redundancy: Redundancy::EcPacked(scheme), ..from.replication };
        let Some(source) = self.source_token(from) else { return Ok(false) };
        let Ok(usable) = self.scm.usable(replication, &[])? else { return Ok(false) };
        let members = place(replication, &usable, &mut |n| self.scm.env.rng.below(n));
        // Who has the blocks, or most of them, writes them; another one each time.
        let holders: Vec<DatanodeId> =
            from.members.iter().copied().filter(|node| usable.iter().any(|usable| usable.id == *node)).collect();
        let writer = self.scm.env.rng.below(holders.len().max(1) as u64) as usize;
        let Some(writer) = holders.get(writer).copied().filter(|_| members.len() == replication.replicas()) else {
            return Ok(false);
        };
        let (mut without, mut last) = packing::deleted(&*self.scm.log.store(), container.id).map_err(storage)?;
        if without.len() > RANGES_MAX {
            without.truncate(RANGES_MAX);
            last = 0;
        }
        let begin = Command::BeginPacking { container: container.id, members, without: last, clean_through };
        // ORDER: before the command, whose outcome may stay unknown.
        self.active.insert(container.id, Active { since: self.scm.env.clock.boot(), source: Some(source) });
        let into = match self.scm.log.propose(None, begin).await {
            Ok(answer) => opened(answer)?,
            // Its last deletes are still on their way.
            Err(error) if error.code == ErrorCode::Unavailable => return Ok(false),
            Err(error) => return Err(error),
        };
        let id = ContainerId::new(into.id).ok_or_else(|| Error::internal("a container without an id was opened"))?;
        let sources = match packed.is_some() {
            true => self.addresses(&from.members[..scheme.code().data()])?,
            false => self.addresses(&[writer])?,
        };
        let command = PackContainer {
            container: from.id.get(),
            sources,
            columns: packed.is_some(),
            into: into.id,
            epoch: into.epoch,
            members: into.members,
            scheme: scheme.to_string(),
            media: Media::from(replication.media) as i32,
            without: without.iter().map(|range| LocalRange { first: range.first, count: range.count }).collect(),
        };
        let is_told = self.scm.queues.send(writer, leading.term, node_command::Command::Pack(command));
        tracing::info!(container_id = %container.id, from = %from.id, into = %id, %writer, is_told, "small blocks are to be packed");
        Ok(true)
    }

    fn addresses(&self, nodes: &[DatanodeId]) -> Result<Vec<NodeAddress>> {
        let store = self.scm.log.store();
        let one = |id: &DatanodeId| match node::get(&*store, *id).map_err(storage)? {
            Some(node) => Ok(address(&node)),
            None => Err(Error::internal(format!("member {id} has no record"))),
        };
        nodes.iter().map(one).collect()
    }
}

/// See [`Packer::part_lost`].
enum Lost {
    Little,
    /// Of this container, whose blocks are in the other.
    Much(Box<Container>, Box<Container>),
    All,
}

fn opened(answer: Bytes) -> Result<ContainerInfo> {
    match ScmResponse::decode(answer).ok().and_then(|answer| answer.op) {
        Some(scm_response::Op::Container(info)) => Ok(info),
        _ => Err(Error::internal("the answer to BeginPacking is another's")),
    }
}
