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
//!  live_blocks.rs         counts the blocks that a repacking would keep
//!  degraded_read.rs       computes a packed block for a reader while its datanode is unavailable
//!  source.rs              lists and reads the blocks of another datanode
//! ```
//!
//! An import that a restart interrupts starts again from the beginning, because its blocks are not synced until it
//! ends.
//!
//! Replication tasks and merges share [`crate::config::Config::copy_bandwidth`], and yield to clients on both ends
//! (`throttle`). A task has no time limit: a read fails only if its source sends nothing for minutes.

mod degraded_read;
mod full_copy;
mod groups;
mod incoming;
mod live_blocks;
mod merge;
mod pack;
mod reconstruct;
mod reconstruct_packed;
mod salvage;
mod source;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ozone_common::env::Env;
use ozone_common::id::{ClientId, ContainerId, DatanodeId};
use ozone_common::token::{Claims, Operations, TokenKey};
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::common::v1::{NodeAddress, Token};
use ozone_proto::scm::v1::{CountLiveBlocks, LiveBlocks, PackContainer, ReplicateContainer};
use ozone_rpc::Credentials;
use ozone_rpc::data::{DataClient, DataOptions, Target};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

pub(crate) use self::degraded_read::DegradedReader;
use self::source::Source;
use crate::disks::Disks;
use crate::store::{LocalRange, NewReplica, ReplicaCondition, Store};
use crate::throttle::BandwidthLimiter;

/// LIMIT: lower and upper bound for concurrent replication tasks. Within them, the limit is one task per disk volume.
const TASK_LIMIT_BOUNDS: [usize; 2] = [2, 16];
/// LIMIT: maximum number of concurrent merges and counts. Most are short, so they do not queue behind replication.
const MERGES_MAX: usize = 8;
/// LIMIT: maximum number of recently packed containers that are kept for reports to the SCM.
const PACKED_MAX: usize = 64;
/// LIMIT: maximum number of blocks in flight for one task, or for one column that it reads. The task limits their bytes
/// separately, so this number matters for small blocks, whose time is mostly the round trip.
const BLOCKS_IN_FLIGHT_MAX: usize = 128;
/// Delay before retrying sources that failed.
const SOURCE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay before retrying a write that an overloaded disk refused.
const OVERLOAD_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a token of [`Replicator::token`] is valid.
const TOKEN_TTL_MS: u64 = 3_600_000;

/// Runs this datanode's replication, merge and packing tasks.
pub(crate) struct Replicator {
    store: Arc<Store>,
    datanode: DatanodeId,
    client: DataClient,
    token_key: TokenKey,
    env: Env,
    task_permits: Semaphore,
    /// The total number of `task_permits`.
    task_limit: AtomicUsize,
    merge_permits: Semaphore,
    /// See [`crate::disks::Disks::replication_lock`].
    replication_lock: Arc<tokio::sync::RwLock<()>>,
    /// Containers with a running or queued task.
    in_progress: Mutex<BTreeSet<ContainerId>>,
    /// Packed containers that this datanode has recently finished writing.
    packed: Mutex<VecDeque<ContainerId>>,
    limiter: BandwidthLimiter,
}

impl Replicator {
    /// Creates a replicator. `datanode` is the ID of this datanode.
    pub fn new(
        disks: &Disks,
        credentials: &Credentials,
        datanode: DatanodeId,
        env: Env,
        limiter: BandwidthLimiter,
    ) -> Self {
        let store = disks.store.clone();
        let mut id = [0; 16];
        env.rng.fill(&mut id);
        let options = DataOptions { tls: credentials.tls().cloned(), ..DataOptions::default() };
        let client = DataClient::new(Some(credentials.cluster), ClientId::from_bytes(id), options);
        let (in_progress, packed) = Default::default();
        Self {
            store,
            datanode,
            client,
            token_key: credentials.token_key(),
            env,
            task_permits: Semaphore::new(0),
            task_limit: AtomicUsize::new(0),
            merge_permits: Semaphore::new(MERGES_MAX),
            replication_lock: disks.replication_lock.clone(),
            in_progress,
            packed,
            limiter,
        }
    }

    /// Returns the containers that this datanode is replicating, merging or packing.
    pub fn in_progress(&self) -> Vec<ContainerId> {
        self.in_progress.lock().iter().copied().collect()
    }

    /// Creates a local replica, or merges the sources into the existing one. Does nothing if a task for the container
    /// is already running.
    ///
    /// # Errors
    /// The last source's error if all sources failed, or an error of the local disks. A partial import is removed.
    pub async fn replicate(&self, command: &ReplicateContainer) -> Result<()> {
        let container = ozone_proto::convert::container_id(command.container)?;
        if !self.in_progress.lock().insert(container) {
            return Ok(());
        }
        let outcome = self.run_task(container, command).await;
        self.in_progress.lock().remove(&container);
        outcome
    }

    /// Registers the second replica of a container whose first one was removed, once no task is running.
    ///
    /// # Errors
    /// An error of the local disks.
    pub async fn adopt_duplicate(&self, container: ContainerId) -> Result<()> {
        if !self.store.has_duplicate(container) {
            return Ok(());
        }
        let _paused = self.replication_lock.write().await;
        let store = self.store.clone();
        let adopted = tokio::task::spawn_blocking(move || store.adopt_duplicate(container)).await;
        adopted.map_err(|error| Error::internal(format!("failed to register a duplicate replica: {error}")))?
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
        if self.packed.lock().contains(&into) || !self.in_progress.lock().insert(into) {
            return Ok(());
        }
        let outcome = async {
            let _permit = self.task_permits().acquire().await.expect("the semaphore is never closed");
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
        self.in_progress.lock().remove(&into);
        outcome
    }

    /// Counts the blocks of a packed container that are not deleted.
    ///
    /// # Errors
    /// The error of the first source that fails.
    pub async fn count_live_blocks(&self, command: &CountLiveBlocks) -> Result<LiveBlocks> {
        let _permit = self.merge_permits.acquire().await.expect("the semaphore is never closed");
        live_blocks::count(self, command).await
    }

    /// Returns the permits of replication and packing tasks, after adding those for new disk volumes.
    fn task_permits(&self) -> &Semaphore {
        let limit = self.store.usage().len().clamp(TASK_LIMIT_BOUNDS[0], TASK_LIMIT_BOUNDS[1]);
        self.task_permits.add_permits(limit.saturating_sub(self.task_limit.fetch_max(limit, Ordering::Relaxed)));
        &self.task_permits
    }

    /// Creates a token for all blocks of a container. Each request needs a new one, because a slow task outlasts any.
    fn token(&self, operations: Operations, container: ContainerId, epoch: u32) -> Token {
        let expires_ms = self.env.clock.now_ms() + TOKEN_TTL_MS;
        let claims =
            Claims { operations, container, first_local: 0, count: u32::MAX, epoch, expires_ms, max_length: u64::MAX };
        Token::from_claims(&claims, &self.token_key.sign(&claims))
    }

    /// Returns a handle for reading a container's replica from the datanode at `address`.
    fn source(&self, container: ContainerId, address: &NodeAddress) -> Result<Source<'_>> {
        let in_flight = Arc::new(Semaphore::new(incoming::IN_FLIGHT_BYTES_MAX as usize));
        Ok(Source { replicator: self, container, target: to_target(address)?, background: true, in_flight })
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
        if !store.has_space_for(container, command.bytes) {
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
        let deleted = store.deleted_ranges(container)?;
        if store.replica_condition(container) != ReplicaCondition::Absent {
            call_store(|done| store.remove(container, done)).await?;
        }
        store.begin_import(
            container,
            command.bytes,
            NewReplica { members: &command.members, media: command.media().into() },
        )?;
        let filled = async {
            let defect = fill.await?;
            self.apply_deletes(container, &deleted).await?;
            Ok(defect)
        };
        match filled.await {
            Ok(defect) => {
                if let Some(reason) = &defect {
                    tracing::error!(%container, reason, "created an incomplete replica; blocks may be lost");
                }
                store.end_import(container, command.epoch, defect)
            }
            Err(error) => {
                call_store(|done| store.remove(container, done)).await?;
                Err(error)
            }
        }
    }

    async fn run_task(&self, container: ContainerId, command: &ReplicateContainer) -> Result<()> {
        let permits = if command.only_deletes { &self.merge_permits } else { self.task_permits() };
        let _permit = permits.acquire().await.expect("the semaphore is never closed");
        let _running = self.replication_lock.read().await;
        let mut sources = Vec::with_capacity(command.sources.len());
        for (index, source) in command.sources.iter().enumerate() {
            let shard = command.shards.get(index).copied().unwrap_or(0);
            sources.push((shard, self.source(container, source)?));
        }
        if command.only_deletes && command.merge == 0 {
            return self.sync_deletes(container, &sources).await;
        }
        let position = command.members.iter().position(|member| member[..] == self.datanode.as_bytes()[..]);
        let shard = if command.scheme.is_empty() { 0 } else { position.map_or(0, |position| position as u32 + 1) };
        // Never replace a healthy replica with another of the same shard, because it may hold blocks that the sources
        // lack.
        let has_blocks = self.store.replica_condition(container) == ReplicaCondition::Closed
            && self.store.block_count(container) > 0;
        let is_same_shard = shard == 0 || shard == self.store.shard(container);
        if command.merge != 0 || has_blocks && is_same_shard && !command.packed {
            return merge::merge(self, container, shard, &sources, command).await;
        }
        let same_shard: Vec<_> =
            sources.iter().filter(|(number, _)| *number == shard).map(|(_, source)| source).collect();
        let mut outcome = Err(Error::invalid(format!("the command has no source for container {container}")));
        if !same_shard.is_empty() {
            outcome = match command.partial && shard == 0 {
                true => salvage::copy(self, &same_shard, command).await,
                false => full_copy::copy(self, &same_shard, command).await,
            };
        }
        match shard {
            _ if outcome.is_ok() => Ok(()),
            0 => outcome,
            _ if command.packed => {
                reconstruct_packed::reconstruct_shard(self, container, shard, sources, command).await
            }
            _ => reconstruct::reconstruct_shard(self, container, shard, sources, command).await,
        }
    }

    /// Applies the deletes of all sources to the local replica. An unreachable source is queried again by a later
    /// command.
    async fn sync_deletes(&self, container: ContainerId, sources: &[(u32, Source<'_>)]) -> Result<()> {
        let mut outcome = Ok(());
        for (_, source) in sources {
            match source.deleted_ranges().await {
                Ok(deleted) => self.apply_deletes(container, &deleted).await?,
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Applies deletes to the local replica.
    async fn apply_deletes(&self, container: ContainerId, deleted: &[LocalRange]) -> Result<()> {
        if deleted.is_empty() {
            return Ok(());
        }
        call_store(|done| self.store.delete(container, deleted, 0, done)).await
    }
}

/// Returns whether the error means that a block is corrupt or missing on the source, rather than that the source is
/// unreachable.
fn is_lost(error: &Error) -> bool {
    matches!(error.code, ErrorCode::Corrupt | ErrorCode::BlockNotFound | ErrorCode::BlockDeleted)
}

/// Describes the defect of a replica that was created without the `lost` blocks. Returns `None` if there are none.
fn describe_lost_blocks(lost: &[u32]) -> Option<String> {
    let first = lost.iter().min()?;
    Some(format!("{} blocks could not be recovered from any source; the first is block {first}", lost.len()))
}

/// Converts a datanode's address to a target of the block transport.
fn to_target(address: &NodeAddress) -> Result<Target> {
    Ok(Target {
        datanode: DatanodeId::from_slice(&address.datanode)?,
        host: address.host.as_str().into(),
        port: u16::try_from(address.data_port).map_err(|_| Error::invalid("the data port exceeds 65535"))?,
    })
}

/// Runs a store operation that takes a callback, and waits for its result.
async fn call_store(operation: impl FnOnce(Box<dyn FnOnce(Result<()>) + Send>)) -> Result<()> {
    finish_call(start_call(operation)).await
}

/// Starts a store operation that takes a callback.
fn start_call(operation: impl FnOnce(Box<dyn FnOnce(Result<()>) + Send>)) -> oneshot::Receiver<Result<()>> {
    let (sender, receiver) = oneshot::channel();
    operation(Box::new(move |outcome| drop(sender.send(outcome))));
    receiver
}

/// Waits for the result of [`start_call`].
async fn finish_call(receiver: oneshot::Receiver<Result<()>>) -> Result<()> {
    receiver.await.unwrap_or_else(|_| Err(Error::new(ErrorCode::ShuttingDown, "the store stopped")))
}

/// Like [`call_store`], but retries while the disk is overloaded.
async fn call_store_with_retry(mut operation: impl FnMut(Box<dyn FnOnce(Result<()>) + Send>)) -> Result<()> {
    loop {
        match call_store(&mut operation).await {
            Err(error) if error.code == ErrorCode::Overloaded => tokio::time::sleep(OVERLOAD_RETRY_DELAY).await,
            outcome => return outcome,
        }
    }
}
