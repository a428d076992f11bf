//! Has small blocks of erasure-coded buckets packed: written as copies, they take several times their size until their container has rested.
//!
//! ```text
//!  CLOSED and rested, or packed and a third deleted ─▶ another container is opened ─▶ a datanode writes the blocks there ─▶ closed ─▶ read there, the old one goes
//! ```
//! What is under way is in the tables ([`crate::core::packing`]), and datanodes tell what they are writing. So a new leader goes on with it; what nobody writes any more is given up, and begun anew.

use std::collections::BTreeMap;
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
use crate::executor::address;
use crate::leading::Leading;
use crate::observe::replica_map::SeenReplica;
use crate::plan::container_close::elapsed_ms;
use crate::plan::placement::place;
use crate::scm::{Scm, storage};
use crate::tables::container::{self, Container, ContainerState, Phase};
use crate::tables::node;
use crate::tables::packing::{self, Packing};

/// Between two looks at all that is, or is to be, packed.
const INTERVAL: Duration = Duration::from_secs(5);
/// LIMIT: packed containers of which a turn finds out how much was deleted.
const LOOKS_MAX: usize = 1000;
/// LIMIT: containers being packed at a time.
const PACKINGS_MAX: usize = 4;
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
    let mut packer = Packer { scm, term: 0, told: BTreeMap::new(), sweep: None, looked_at: None };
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

struct Packer {
    scm: Arc<Scm>,
    /// The term that `told` is about.
    term: u64,
    /// When somebody was told to fill a container, or when it was first seen.
    told: BTreeMap<ContainerId, Duration>,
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
            (self.term, self.told, self.sweep) = (leading.term, BTreeMap::new(), None);
        }
        let packings = packing::all(&*self.scm.log.store()).map_err(storage)?;
        let mut free = PACKINGS_MAX;
        for (packing, into) in packings.iter().filter_map(|packing| Some((packing, packing.next?))) {
            free = free.saturating_sub(1);
            if let Some(step) = self.next_step(leading, packing, into)? {
                tracing::info!(container_id = %packing.container, %into, ?step, "small blocks are being packed");
                let command = Command::GoOnPacking { container: packing.container, into, step };
                self.scm.log.propose(None, command).await?;
            }
        }
        self.told.retain(|into, _| packings.iter().any(|packing| packing.next == Some(*into)));
        let rested = container::in_phase(&*self.scm.log.store(), Phase::Resting, None).map_err(storage)?;
        let is_new = |container: &Container| packings.binary_search_by_key(&container.id, |it| it.container).is_err();
        let rested = rested.into_iter().filter(|container| is_new(container) && self.has_rested(container)).collect();
        if free > 0 {
            free -= self.begin_new(leading, rested, free).await?;
        }
        let packed = |packing: Packing| Some((packing, packing.packed.filter(|_| packing.next.is_none())?));
        let packed: Vec<_> = packings.into_iter().filter_map(packed).collect();
        let next = packed.partition_point(|(packing, _)| Some(packing.container) <= self.looked_at);
        for (packing, packed) in packed.iter().cycle().skip(next).take(packed.len().min(LOOKS_MAX)).copied() {
            self.looked_at = Some(packing.container);
            match self.part_lost(&packing, packed)? {
                Lost::All => {
                    let containers = vec![packing.container];
                    self.scm.log.propose(None, Command::DeleteEmptied { containers }).await?;
                }
                Lost::Much(container, packed) if free > 0 => {
                    free -= usize::from(self.begin(leading, &container, Some(packed), 0).await?);
                }
                Lost::Much(..) | Lost::Little => {}
            }
        }
        Ok(())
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
    fn next_step(&mut self, leading: Leading, packing: &Packing, into: ContainerId) -> Result<Option<Step>> {
        let container = self.get(into)?;
        let lost = self.scm.lost(leading, self.scm.env.clock.boot())?;
        if container.members.iter().filter(|member| !lost.contains(member)).count()
            < container.replication.readable_from()
        {
            return Ok(Some(Step::GiveUp));
        }
        let now = self.scm.env.clock.boot();
        let told = *self.told.entry(into).or_insert(now);
        let seen = self.scm.seen.lock();
        let is_done = seen.nodes.iter().any(|(_, node)| node.packed.contains(&into));
        let goes_on = seen.nodes.iter().any(|(_, node)| node.copying.contains(&into));
        drop(seen);
        Ok(match container.state {
            ContainerState::Open if is_done => Some(Step::Written),
            ContainerState::Open if goes_on || now.saturating_sub(told) < HEARD_AFTER => None,
            ContainerState::Closing if packing.is_written => None,
            // The replicator has what was lost meanwhile made anew.
            ContainerState::Closed if packing.is_written => self.is_whole(&container).then_some(Step::Use),
            _ => Some(Step::GiveUp),
        })
    }

    /// Whether every member has a sound replica, each for its place where there are places.
    fn is_whole(&self, container: &Container) -> bool {
        let seen = self.scm.seen.lock();
        let has_places = container.replication.scheme().is_some();
        let is_sound = |(node, place): (&DatanodeId, u32)| {
            let mut replicas = seen.replicas.get(container.id);
            let fits = |replica: &SeenReplica| !has_places || replica.place() == place;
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
            deleted if deleted * SPARSE >= stored => Lost::Much(self.get(packing.container)?, packed),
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
        self.told.insert(id, self.scm.env.clock.boot());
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
    Much(Container, Container),
    All,
}

fn opened(answer: Bytes) -> Result<ContainerInfo> {
    match ScmResponse::decode(answer).ok().and_then(|answer| answer.op) {
        Some(scm_response::Op::Container(info)) => Ok(info),
        _ => Err(Error::internal("the answer to BeginPacking is another's")),
    }
}
