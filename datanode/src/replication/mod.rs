//! Copies closed containers from other datanodes to this one, as the SCM asks.
//!
//! ```text
//!  full_copy.rs           copies a replica from another datanode
//!  salvage.rs             collects the surviving blocks if no datanode has a complete replica
//!  reconstruct.rs         computes an erasure-coded shard from the other shards
//!  reconstruct_packed.rs  does the same for packed containers
//!    ─▶ each new replica is closed and reported, and the SCM then makes this datanode a member
//!
//!  merge.rs               adds the blocks and deletes of other replicas to a closed one
//!  pack.rs                rewrites a container of small blocks onto other datanodes, with parity
//!  degraded_read.rs       computes a packed block for a reader while its datanode is unavailable
//!  source.rs              lists and reads the blocks of another datanode
//! ```
//! One that this process left half done is begun anew by the next: its blocks are not synced before its end.
//!
//! Copies and merges share [`crate::config::Config::copy_bandwidth`].

mod degraded_read;
mod full_copy;
mod groups;
mod incoming;
mod merge;
mod pack;
mod reconstruct;
mod reconstruct_packed;
mod salvage;
mod source;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::env::Env;
use ozone_common::id::{ClientId, ClusterId, ContainerId, DatanodeId};
use ozone_common::token::TokenKey;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::common::v1::NodeAddress;
use ozone_proto::scm::v1::{PackContainer, ReplicateContainer};
use ozone_rpc::data::{DataClient, DataOptions, Target};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

pub(crate) use self::degraded_read::Decoder;
use self::source::Source;
use crate::store::{LocalRange, NewReplica, Standing, Store};
use crate::throttle::BandwidthLimiter;

/// LIMIT: containers copied at a time: one for each disk volume, but at least and at most this many.
const COPIES: [usize; 2] = [2, 16];
/// LIMIT: merges at a time. Most are short, so they do not queue behind copies.
const MERGES_MAX: usize = 8;
/// LIMIT: packed containers that are remembered, for the SCM to hear of.
const PACKED_MAX: usize = 64;
/// LIMIT: blocks of a copy on their way at a time, where sources have them as they are.
const READS_MAX: usize = 16;
/// What sources that failed are given before they are asked again.
const REST: Duration = Duration::from_secs(1);
/// What an overloaded disk is given before it is asked again.
const PAUSE: Duration = Duration::from_millis(50);

/// See the module.
pub(crate) struct Copier {
    store: Arc<Store>,
    datanode: DatanodeId,
    data: DataClient,
    key: TokenKey,
    env: Env,
    places: Semaphore,
    merges: Semaphore,
    /// Being copied, or about to be.
    under_way: Mutex<BTreeSet<ContainerId>>,
    /// Filled with small blocks by this node, lately.
    packed: Mutex<VecDeque<ContainerId>>,
    pace: BandwidthLimiter,
}

impl Copier {
    /// Copies to `datanode`, which is this one.
    pub fn new(
        store: Arc<Store>,
        (cluster, datanode): (ClusterId, DatanodeId),
        key: TokenKey,
        env: Env,
        pace: BandwidthLimiter,
    ) -> Self {
        let mut id = [0; 16];
        env.rng.fill(&mut id);
        let data = DataClient::new(Some(cluster), ClientId::from_bytes(id), DataOptions::default());
        let (under_way, packed) = Default::default();
        let places = Semaphore::new(store.usage().len().clamp(COPIES[0], COPIES[1]));
        Self { store, datanode, data, key, env, places, merges: Semaphore::new(MERGES_MAX), under_way, packed, pace }
    }

    /// Containers that are on their way here, or that this node fills.
    pub fn under_way(&self) -> Vec<ContainerId> {
        self.under_way.lock().iter().copied().collect()
    }

    /// Makes a replica here, or brings the one that is here up to its source. Nothing where that goes on already.
    ///
    /// # Errors
    /// Of the last source, once all failed; those of this node's disks. What was begun is removed.
    pub async fn copy(&self, command: &ReplicateContainer) -> Result<()> {
        let container = ozone_proto::convert::container_id(command.container)?;
        if !self.under_way.lock().insert(container) {
            return Ok(());
        }
        let outcome = self.copy_from_any(container, command).await;
        self.under_way.lock().remove(&container);
        outcome
    }

    /// Containers that this node filled with the small blocks of others, lately.
    pub fn packed(&self) -> Vec<ContainerId> {
        self.packed.lock().iter().copied().collect()
    }

    /// Packs a container of small blocks into another. Nothing where that goes on already.
    ///
    /// # Errors
    /// Of the first node that fails; the other container is of no use then.
    pub async fn pack(&self, command: &PackContainer) -> Result<()> {
        let into = ozone_proto::convert::container_id(command.into)?;
        if self.packed.lock().contains(&into) || !self.under_way.lock().insert(into) {
            return Ok(());
        }
        let outcome = async {
            let _place = self.places.acquire().await.expect("nobody closes this semaphore");
            pack::pack(self, command).await
        };
        let outcome = outcome.await;
        if outcome.is_ok() {
            // ORDER: before it is no longer under way, or it would seem to be given up.
            let mut packed = self.packed.lock();
            packed.push_back(into);
            if packed.len() > PACKED_MAX {
                packed.pop_front();
            }
        }
        self.under_way.lock().remove(&into);
        outcome
    }

    /// What a node has of a container, to be copied.
    fn source(&self, container: ContainerId, address: &NodeAddress) -> Result<Source<'_>> {
        Ok(Source { copier: self, container, target: target(address)?, background: true })
    }

    /// Makes a replica that `fill` puts blocks into, in place of what is here of the container. It gives what is wrong with them, if anything. Nothing is left where that fails.
    async fn import(
        &self,
        container: ContainerId,
        command: &ReplicateContainer,
        fill: impl Future<Output = Result<Option<String>>>,
    ) -> Result<()> {
        let store = &self.store;
        // ORDER: before what is here goes.
        if !store.has_room_for(container, command.bytes) {
            return Err(Error::new(
                ErrorCode::DiskFull,
                format!("no disk volume has room for {} bytes", command.bytes),
            ));
        }
        if command.keep_existing && store.block_count(container) > 0 {
            let text = format!(
                "cannot copy container {container}: the replica here has blocks that the SCM has not compared yet"
            );
            return Err(Error::new(ErrorCode::Unavailable, text));
        }
        // What was deleted here may not be deleted there yet, and this node answered for it: nobody would say it again.
        let deleted = store.deleted(container)?;
        if store.standing(container) != Standing::Absent {
            answered(|done| store.remove(container, done)).await?;
        }
        store.begin_import(
            container,
            command.bytes,
            NewReplica { members: &command.members, media: command.media().into() },
        )?;
        let filled = async {
            let flaw = fill.await?;
            self.delete(container, &deleted).await?;
            Ok(flaw)
        };
        match filled.await {
            Ok(flaw) => {
                if let Some(why) = &flaw {
                    tracing::error!(%container, why, "a replica is made without all that it should have");
                }
                store.end_import(container, command.epoch, flaw)
            }
            Err(error) => {
                answered(|done| store.remove(container, done)).await?;
                Err(error)
            }
        }
    }

    async fn copy_from_any(&self, container: ContainerId, command: &ReplicateContainer) -> Result<()> {
        let permits = if command.only_deletes { &self.merges } else { &self.places };
        let _permit = permits.acquire().await.expect("nobody closes this semaphore");
        let mut sources = Vec::with_capacity(command.sources.len());
        for (at, source) in command.sources.iter().enumerate() {
            let shard = command.shards.get(at).copied().unwrap_or(0);
            sources.push((shard, self.source(container, source)?));
        }
        if command.only_deletes && command.merge == 0 {
            return self.catch_up(container, &sources).await;
        }
        let place = command.members.iter().position(|member| member[..] == self.datanode.as_bytes()[..]);
        let shard = if command.scheme.is_empty() { 0 } else { place.map_or(0, |place| place as u32 + 1) };
        // A sound replica is never replaced by one of the same kind: it may hold blocks that the sources lack.
        let has_blocks = self.store.standing(container) == Standing::Closed && self.store.block_count(container) > 0;
        let is_same_kind = shard == 0 || shard == self.store.shard(container);
        if command.merge != 0 || has_blocks && is_same_kind && !command.packed {
            return merge::merge(self, container, shard, &sources, command).await;
        }
        let same: Vec<_> = sources.iter().filter(|(of, _)| *of == shard).map(|(_, source)| source).collect();
        let mut outcome = Err(Error::invalid(format!("no source is named for container {container}")));
        if !same.is_empty() {
            outcome = match command.partial && shard == 0 {
                true => salvage::copy(self, &same, command).await,
                false => full_copy::copy(self, &same, command).await,
            };
        }
        match shard {
            _ if outcome.is_ok() => Ok(()),
            0 => outcome,
            _ if command.packed => reconstruct_packed::make(self, container, shard, sources, command).await,
            _ => reconstruct::make(self, container, shard, sources, command).await,
        }
    }

    /// Deletes in the replica here what others were told to. Who cannot be asked is asked another time.
    async fn catch_up(&self, container: ContainerId, sources: &[(u32, Source<'_>)]) -> Result<()> {
        let mut outcome = Ok(());
        for (_, source) in sources {
            match source.deleted().await {
                Ok(deleted) => self.delete(container, &deleted).await?,
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Deletes here what was deleted elsewhere.
    async fn delete(&self, container: ContainerId, deleted: &[LocalRange]) -> Result<()> {
        if deleted.is_empty() {
            return Ok(());
        }
        answered(|done| self.store.delete(container, deleted, 0, done)).await
    }
}

/// Whether a block is damaged or gone where it was asked for, rather than out of reach.
fn is_lost(error: &Error) -> bool {
    matches!(error.code, ErrorCode::Corrupt | ErrorCode::BlockNotFound | ErrorCode::BlockDeleted)
}

/// What is wrong with a replica that was made without some blocks: nobody had enough of them.
fn flaw(lost: &[u32]) -> Option<String> {
    let first = lost.iter().min()?;
    Some(format!("{} blocks could be had from nobody, block {first} the first", lost.len()))
}

/// A datanode as the transport wants it.
fn target(address: &NodeAddress) -> Result<Target> {
    Ok(Target {
        datanode: DatanodeId::from_slice(&address.datanode)?,
        host: address.host.as_str().into(),
        port: u16::try_from(address.data_port).map_err(|_| Error::invalid("a port beyond 65535"))?,
    })
}

async fn answered(ask: impl FnOnce(Box<dyn FnOnce(Result<()>) + Send>)) -> Result<()> {
    let (sender, answer) = oneshot::channel();
    ask(Box::new(move |outcome| drop(sender.send(outcome))));
    answer.await.unwrap_or_else(|_| Err(Error::new(ErrorCode::ShuttingDown, "the store stopped")))
}

/// [`answered`], again where the disk has too much to do.
async fn patiently(mut ask: impl FnMut(Box<dyn FnOnce(Result<()>) + Send>)) -> Result<()> {
    loop {
        match answered(&mut ask).await {
            Err(error) if error.code == ErrorCode::Overloaded => tokio::time::sleep(PAUSE).await,
            outcome => return outcome,
        }
    }
}
