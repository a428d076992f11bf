//! Replicates closed containers from other datanodes to this one, at the SCM's request.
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
//!
//! An import that a restart interrupts starts again from the beginning, because its blocks are not synced until it
//! ends.
//!
//! Replication tasks and merges share [`crate::config::Config::copy_bandwidth`].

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

/// LIMIT: lower and upper bound for concurrent replication tasks. Within them, the limit is one task per disk volume.
const COPIES: [usize; 2] = [2, 16];
/// LIMIT: maximum number of concurrent merges. Most merges are short, so they do not queue behind replication tasks.
const MERGES_MAX: usize = 8;
/// LIMIT: maximum number of recently packed containers that are kept for reports to the SCM.
const PACKED_MAX: usize = 64;
/// LIMIT: maximum number of blocks in flight for one task that copies blocks without decoding them.
const READS_MAX: usize = 16;
/// Delay before retrying sources that failed.
const REST: Duration = Duration::from_secs(1);
/// Delay before retrying a write that an overloaded disk refused.
const PAUSE: Duration = Duration::from_millis(50);

/// Runs this datanode's replication, merge and packing tasks.
pub(crate) struct Copier {
    store: Arc<Store>,
    datanode: DatanodeId,
    data: DataClient,
    key: TokenKey,
    env: Env,
    places: Semaphore,
    merges: Semaphore,
    /// Containers with a running or queued task.
    under_way: Mutex<BTreeSet<ContainerId>>,
    /// Packed containers that this datanode has recently finished writing.
    packed: Mutex<VecDeque<ContainerId>>,
    pace: BandwidthLimiter,
}

impl Copier {
    /// Creates a replicator. `datanode` is the ID of this datanode.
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

    /// Returns the containers that this datanode is replicating, merging or packing.
    pub fn under_way(&self) -> Vec<ContainerId> {
        self.under_way.lock().iter().copied().collect()
    }

    /// Creates a local replica, or merges the sources into the existing one. Does nothing if a task for the container
    /// is already running.
    ///
    /// # Errors
    /// The last source's error if all sources failed, or an error of the local disks. A partial import is removed.
    pub async fn copy(&self, command: &ReplicateContainer) -> Result<()> {
        let container = ozone_proto::convert::container_id(command.container)?;
        if !self.under_way.lock().insert(container) {
            return Ok(());
        }
        let outcome = self.copy_from_any(container, command).await;
        self.under_way.lock().remove(&container);
        outcome
    }

    /// Returns the packed containers that this datanode has recently finished writing.
    pub fn packed(&self) -> Vec<ContainerId> {
        self.packed.lock().iter().copied().collect()
    }

    /// Packs a container of small blocks into another container. Does nothing if that is already running or done.
    ///
    /// # Errors
    /// The error of the first datanode that fails. The target container is then unusable.
    pub async fn pack(&self, command: &PackContainer) -> Result<()> {
        let into = ozone_proto::convert::container_id(command.into)?;
        if self.packed.lock().contains(&into) || !self.under_way.lock().insert(into) {
            return Ok(());
        }
        let outcome = async {
            let _place = self.places.acquire().await.expect("the semaphore is never closed");
            pack::pack(self, command).await
        };
        let outcome = outcome.await;
        if outcome.is_ok() {
            // ORDER: record the result before leaving `in_progress`, or the SCM could conclude that the task was
            // abandoned.
            let mut packed = self.packed.lock();
            packed.push_back(into);
            if packed.len() > PACKED_MAX {
                packed.pop_front();
            }
        }
        self.under_way.lock().remove(&into);
        outcome
    }

    /// Returns a handle for reading a container's replica from the datanode at `address`.
    fn source(&self, container: ContainerId, address: &NodeAddress) -> Result<Source<'_>> {
        Ok(Source { copier: self, container, target: target(address)?, background: true })
    }

    /// Replaces any local replica of the container with a new one, whose blocks `fill` writes. `fill` returns a
    /// description of the new replica's defect, if it has one. If the import fails, the partial replica is removed.
    async fn import(
        &self,
        container: ContainerId,
        command: &ReplicateContainer,
        fill: impl Future<Output = Result<Option<String>>>,
    ) -> Result<()> {
        let store = &self.store;
        // ORDER: check for space before the existing replica is removed.
        if !store.has_room_for(container, command.bytes) {
            return Err(Error::new(
                ErrorCode::DiskFull,
                format!("no disk volume has {} bytes of free space", command.bytes),
            ));
        }
        if command.keep_existing && store.block_count(container) > 0 {
            let text = format!(
                "cannot copy container {container}: the local replica has blocks that the SCM has not compared yet"
            );
            return Err(Error::new(ErrorCode::Unavailable, text));
        }
        // Keep the local deletes. The sources may not have them yet, and the SCM will not resend deletes that this
        // datanode has acknowledged.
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
                    tracing::error!(%container, why, "created an incomplete replica; blocks may be lost");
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
        let _permit = permits.acquire().await.expect("the semaphore is never closed");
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
        // Never replace a healthy replica with another of the same shard, because it may hold blocks that the sources
        // lack.
        let has_blocks = self.store.standing(container) == Standing::Closed && self.store.block_count(container) > 0;
        let is_same_kind = shard == 0 || shard == self.store.shard(container);
        if command.merge != 0 || has_blocks && is_same_kind && !command.packed {
            return merge::merge(self, container, shard, &sources, command).await;
        }
        let same: Vec<_> = sources.iter().filter(|(of, _)| *of == shard).map(|(_, source)| source).collect();
        let mut outcome = Err(Error::invalid(format!("the command has no source for container {container}")));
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

    /// Applies the deletes of all sources to the local replica. An unreachable source is queried again by a later
    /// command.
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

    /// Applies deletes to the local replica.
    async fn delete(&self, container: ContainerId, deleted: &[LocalRange]) -> Result<()> {
        if deleted.is_empty() {
            return Ok(());
        }
        answered(|done| self.store.delete(container, deleted, 0, done)).await
    }
}

/// Returns whether the error means that a block is corrupt or missing on the source, rather than that the source is
/// unreachable.
fn is_lost(error: &Error) -> bool {
    matches!(error.code, ErrorCode::Corrupt | ErrorCode::BlockNotFound | ErrorCode::BlockDeleted)
}

/// Describes the defect of a replica that was created without the `lost` blocks. Returns `None` if there are none.
fn flaw(lost: &[u32]) -> Option<String> {
    let first = lost.iter().min()?;
    Some(format!("{} blocks could not be recovered from any source; the first is block {first}", lost.len()))
}

/// Converts a datanode's address to a target of the block transport.
fn target(address: &NodeAddress) -> Result<Target> {
    Ok(Target {
        datanode: DatanodeId::from_slice(&address.datanode)?,
        host: address.host.as_str().into(),
        port: u16::try_from(address.data_port).map_err(|_| Error::invalid("the data port exceeds 65535"))?,
    })
}

/// Runs a store operation that takes a callback, and waits for its result.
async fn answered(ask: impl FnOnce(Box<dyn FnOnce(Result<()>) + Send>)) -> Result<()> {
    let (sender, answer) = oneshot::channel();
    ask(Box::new(move |outcome| drop(sender.send(outcome))));
    answer.await.unwrap_or_else(|_| Err(Error::new(ErrorCode::ShuttingDown, "the store stopped")))
}

/// Like [`call_store`], but retries while the disk is overloaded.
async fn patiently(mut ask: impl FnMut(Box<dyn FnOnce(Result<()>) + Send>)) -> Result<()> {
    loop {
        match answered(&mut ask).await {
            Err(error) if error.code == ErrorCode::Overloaded => tokio::time::sleep(PAUSE).await,
            outcome => return outcome,
        }
    }
}
