//! The store: the API for the container replicas on this datanode's disk volumes. The layers above it (services and
//! reports) use only these types.
//!
//! ```text
//!  put_small ─┐                       ┌─ small writer ─▶ segments ─▶ index ─▶ done
//!  append ────┼─▶ replica's volume ───┤
//!  seal ──────┘                       └─ bulk writer  ─▶ segments ─▶ index ─▶ done
//!  read ───────▶ index ─▶ segment (page cache, or a blocking thread)
//! ```
//!
//! # Conventions
//!
//! - **No method blocks on disk I/O** unless its documentation says so. Work is queued for the volume's writer threads,
//!   which pass the result to a callback. Each callback is called exactly once. It must be short (such as a send to a
//!   channel), because other jobs wait behind it.
//! - A payload is verified against its checksums on the caller's thread before it is queued. A mismatch fails with
//!   `Corrupt`.
//! - Queues are limited in bytes. A full queue fails immediately with `Overloaded`.
//! - A replica is created by its first block, on the volume with the fewest open replicas and the most free space.
//!   Volumes of the requested media are preferred. The replica records the epoch and members it was created with.
//! - An append or put fails with `StaleEpoch` if its epoch is lower than the replica's epoch, or lower than an epoch
//!   promised by [`Store::seal`].
//! - After a restart, existing replicas accept no new blocks or appends (`ContainerNotOpen`). They are reported as
//!   CLOSING until the SCM closes them. Unfinished blocks can still be sealed at their recovered length.
//! - Operations on the replicas of a failed volume fail with `VolumeFailed`. The other volumes keep working.

mod label;
mod reader;
mod replicas;
mod restore;
pub(crate) mod shard;
#[cfg(test)]
pub(crate) mod tests;
mod writer;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::checksum::first_mismatch;
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::limits::FRAME_PAYLOAD_MAX;
use ozone_common::{Error, ErrorCode};
use parking_lot::{Mutex, MutexGuard};

use crate::replica::delete::delete;
use crate::replica::registry::Shared;
use crate::replica_state::{self, OpenBlockState, Phase, Removal, Replica, State};
use crate::volume::write_queue::{Job, Rejected, WriteQueue};
use crate::volume::{DiskVolume, VolumeOpener};

pub use crate::types::{
    Admission, Changes, CorruptBlock, Durability, LocalRange, NewReplica, Options, Owner, Read, ReadChunk,
    ReplicaReport, ReplicaState, ScanStatus, Seal, VolumeConfig, VolumeReport,
};
pub use reader::ReadPlan;
pub(crate) use replicas::ReplicaCondition;
pub use replicas::{BlockPage, StoredBlock};
pub use writer::Writer;

/// Maximum size in bytes of a single-frame block that is packed with other records. Larger blocks get their own pages.
const SMALL_RECORD_MAX: usize = 128 << 10;
/// How long shutdown waits for a thread of a hung disk volume.
const HUNG_THREAD_TIMEOUT: Duration = Duration::from_millis(200);

/// A request to store a whole block in one call.
#[derive(Clone, Debug)]
pub struct PutSmall<'a> {
    /// The block's ID, which must not have been used before.
    pub block: BlockId,
    /// The container's epoch as known to the writer.
    pub epoch: u32,
    /// Settings for the replica, used if this block creates it.
    pub new_replica: NewReplica<'a>,
    /// When the write is acknowledged.
    pub durability: Durability,
    /// CRC32C of each 16 KiB window of the payload.
    pub crcs: Vec<u32>,
}

/// A request to open a block that is written in chunks.
#[derive(Clone, Debug)]
pub struct OpenBlock<'a> {
    /// The block's ID, which must not have been used before.
    pub block: BlockId,
    /// The container's epoch as known to the writer.
    pub epoch: u32,
    /// Settings for the replica, used if this block creates it.
    pub new_replica: NewReplica<'a>,
    /// When [`Writer::finish`] is acknowledged. An acknowledged append is not yet durable.
    pub durability: Durability,
}

/// All replicas of this datanode. Can be shared between threads.
pub struct Store {
    shared: Arc<Shared>,
    pub(crate) opener: VolumeOpener,
    /// Each thread with its disk volume, or with `None` if it works on all volumes.
    threads: Mutex<Vec<(Option<Weak<DiskVolume>>, std::thread::JoinHandle<()>)>>,
}

/// Queues a job that has been validated and counted as in flight.
fn submit(shared: &Shared, queue: &WriteQueue, job: Job) -> Result<(), Error> {
    pushed(shared, queue.push(job))
}

/// Handles the result of queueing a job. If the queue refused the job, stops counting it as in flight and passes the
/// error to its callback. The caller must not hold the replica's state lock.
fn pushed(shared: &Shared, result: Result<(), Rejected>) -> Result<(), Error> {
    let Err(Rejected(job, error)) = result else { return Ok(()) };
    let replica = job.replica().clone();
    {
        let mut state = replica.state.lock();
        state.in_flight -= 1;
        if let Job::Put { block, seen_before: false, .. } = &*job {
            state.release_id(*block);
        }
    }
    shared.schedule_close_or_removal(&replica);
    job.reject(error.clone());
    Err(error)
}

fn verify_checksums(block: BlockId, data: &[u8], crcs: &[u32]) -> Result<(), Error> {
    match first_mismatch(data, crcs) {
        None => Ok(()),
        Some(window) => {
            let text = format!("block {block}: checksum mismatch in window {window} of the received data");
            Err(Error::new(ErrorCode::Corrupt, text))
        }
    }
}

impl Store {
    /// Creates a store without threads. [`Store::open`], in the `startup` module, starts them.
    pub(crate) fn new(shared: Arc<Shared>, opener: VolumeOpener) -> Self {
        Self { shared, opener, threads: Mutex::default() }
    }

    /// Returns the state that the store shares with its threads.
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Starts a thread that [`Store::close`] joins. `volume` is `None` if the thread works on all disk volumes.
    pub(crate) fn spawn(
        &self,
        name: String,
        volume: Option<&Arc<DiskVolume>>,
        work: impl FnOnce() + Send + 'static,
    ) -> Result<(), Error> {
        let thread = std::thread::Builder::new().name(name).spawn(work);
        let thread = thread.map_err(|error| Error::internal(format!("failed to start a store thread: {error}")))?;
        let mut threads = self.threads.lock();
        // Each opening of a volume has its own threads.
        threads.retain(|(_, thread)| !thread.is_finished());
        threads.push((volume.map(Arc::downgrade), thread));
        Ok(())
    }

    /// Stores a whole block.
    ///
    /// # Errors
    /// `Corrupt` if `crcs` do not match `data`. `InvalidBlock` if the ID was used before. `DiskFull`, which leaves
    /// nothing behind. Also `BlockDeleted`, `StaleEpoch`, `ContainerNotOpen`, `TooLarge`, `VolumeFailed`, `Overloaded`
    /// and `ShuttingDown`.
    pub fn put_small(&self, put: PutSmall<'_>, data: Bytes, done: impl FnOnce(Result<(), Error>) + Send + 'static) {
        let validate = || {
            if data.len() > FRAME_PAYLOAD_MAX {
                let text = format!(
                    "block {}: size {} exceeds the maximum of {FRAME_PAYLOAD_MAX} bytes",
                    put.block,
                    data.len()
                );
                return Err(Error::new(ErrorCode::TooLarge, text));
            }
            verify_checksums(put.block, &data, &put.crcs)?;
            self.write_target(put.block, put.epoch, put.new_replica, data.len() as u64)
        };
        let (replica, volume) = match validate() {
            Ok(target) => target,
            Err(error) => return done(Err(error)),
        };
        let PutSmall { block, epoch, durability, crcs, .. } = put;
        let (mut state, known) = match reserve_block_id(&replica, &volume, block, epoch) {
            Ok(taken) => taken,
            Err(error) => return done(Err(error)),
        };
        let queue = if data.len() <= SMALL_RECORD_MAX { &volume.small_queue } else { &volume.bulk_queue };
        let done = Box::new(done);
        let job = Job::Put { replica: replica.clone(), block, epoch, crcs, data, durability, seen_before: known, done };
        // ORDER: count and queue the job under the same lock that validated it. Otherwise a concurrent close would see
        // no job in flight and finish without this block. A concurrent delete would be queued first, and the writer
        // thread would then bring the deleted block back.
        state.in_flight += 1;
        let queued = queue.push(job);
        drop(state);
        // If the queue refused the job, `done` has received the error.
        let _ = pushed(&self.shared, queued);
    }

    /// Returns the replica and volume for a new block, creating the replica if necessary.
    fn write_target(
        &self,
        block: BlockId,
        epoch: u32,
        new_replica: NewReplica<'_>,
        length: u64,
    ) -> Result<WriteTarget, Error> {
        let replica = self.shared.replica_for_write(block.container(), epoch, new_replica)?;
        let volume = self.shared.volume_of(&replica)?;
        volume.check_space(&replica, length)?;
        Ok((replica, volume))
    }

    /// Opens a block for writing in chunks. Nothing is written to disk until the first append.
    ///
    /// # Errors
    /// The same as [`Store::put_small`].
    pub fn open_block(&self, open: OpenBlock<'_>) -> Result<Writer, Error> {
        let OpenBlock { block, epoch, new_replica, durability } = open;
        let (replica, volume) = self.write_target(block, epoch, new_replica, 0)?;
        let state = OpenBlockState::new(self.shared.clock.now_ms());
        let open = Arc::new(replica_state::OpenBlock { id: block, epoch, durability, state: Mutex::new(state) });
        {
            let (mut state, _) = reserve_block_id(&replica, &volume, block, epoch)?;
            if state.writing.contains_key(&block.local()) {
                return Err(Error::new(ErrorCode::InvalidBlock, format!("block {block} is already being written")));
            }
            state.writing.insert(block.local(), open.clone());
        }
        Ok(Writer::new(self.shared.clone(), replica, open))
    }

    /// Durably promises to reject writes to the block below the seal's epoch. If the seal has a length, also truncates
    /// the block to that length and makes it final. Passes the block's length to `done`.
    ///
    /// Repeating a seal gives the same result. In a CLOSED replica, only final blocks can be sealed.
    ///
    /// # Errors
    /// `StaleEpoch` if a higher epoch was promised, or if the block was sealed at another length under this epoch.
    /// `BlockNotFound` if the block is shorter than `length`. Also `BlockDeleted`, `VolumeFailed`, `DiskFull` and
    /// `Overloaded`.
    pub fn seal(&self, seal: Seal, done: impl FnOnce(Result<u64, Error>) + Send + 'static) {
        match self.validate_seal(&seal) {
            Err(error) => done(Err(error)),
            Ok((replica, volume)) => {
                let job = Job::Seal { replica, seal, done: Box::new(done) };
                // If the queue refused the job, `done` has received the error.
                let _ = submit(&self.shared, &volume.bulk_queue, job);
            }
        }
    }

    fn validate_seal(&self, seal: &Seal) -> Result<(Arc<Replica>, Arc<DiskVolume>), Error> {
        let block = seal.block;
        let not_found = || Error::new(ErrorCode::BlockNotFound, format!("block {block}: container replica not found"));
        let replica = match (self.shared.get(block.container()), seal.length) {
            (Some(replica), _) => replica,
            // Create the replica, so that the promise also applies to writes that arrive after it.
            (None, None) => self.shared.replica_for_write(block.container(), seal.epoch, NewReplica::default())?,
            (None, Some(_)) => return Err(not_found()),
        };
        let volume = self.shared.volume_of(&replica)?;
        let mut state = replica.state.lock();
        let busy = |reason: &str| Error::new(ErrorCode::Overloaded, format!("block {block}: {reason}"));
        if state.removal != Removal::NotRequested {
            return Err(not_found());
        }
        if state.phase == Phase::Finishing || state.moving {
            return Err(busy("the replica is closing or moving to another disk volume; retry the seal"));
        }
        if state.phase != Phase::Closed {
            let known = !state.reserve_id(block);
            match state.writing.get(&block.local()) {
                Some(open) if open.epoch < seal.epoch => {
                    let stale = Error::new(
                        ErrorCode::StaleEpoch,
                        format!("block {block} was sealed under epoch {}", seal.epoch),
                    );
                    open.state.lock().fenced.get_or_insert(stale);
                }
                Some(_) => {}
                // The block's record is still in flight in the other writer thread.
                None if known && volume.index.block(block)?.is_none() && !volume.index.is_deleted(block)? => {
                    return Err(busy("a write is in flight; retry the seal"));
                }
                None => {}
            }
        }
        state.in_flight += 1;
        drop(state);
        Ok((replica, volume))
    }

    /// Deletes blocks permanently. Writes durable tombstones first, so that late writes of the blocks are refused, and
    /// reclaims the space later. Also succeeds for blocks that were never stored. `transaction` is the SCM's delete
    /// transaction ID.
    ///
    /// If the disk volume that may hold the blocks is out of use, the tombstones are stored on another volume. They are
    /// applied when the disk is back.
    ///
    /// # Errors
    /// `InvalidArgument` for an empty or invalid range. After `VolumeFailed`, `DiskFull` or `Overloaded` the blocks may
    /// not have been deleted, and the caller must retry.
    pub fn delete(
        &self,
        container: ContainerId,
        ranges: &[LocalRange],
        transaction: u64,
        done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        delete(&self.shared, container, ranges, transaction, done);
    }

    /// Starts to close a replica, which accepts no new blocks from now on. The replica durably becomes CLOSED once its
    /// open blocks are finished, sealed, abandoned or idle for [`Options::seal_grace_ms`]. [`Store::take_changes`]
    /// reports that. A missing replica is created empty and CLOSED. The call is idempotent.
    ///
    /// `members` and `opened_ms` are the container's member datanodes and the time it was opened. A replica without
    /// blocks records the members only if this datanode certainly never had another replica of the container.
    ///
    /// # Errors
    /// `VolumeFailed`, `DiskFull`.
    pub fn close_container(
        &self,
        container: ContainerId,
        epoch: u32,
        (members, opened_ms): (&[Bytes], u64),
        done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        let never_had_replica =
            self.shared.has_all_volumes_since(opened_ms) && !self.shared.was_recently_removed(container);
        let is_member = members.iter().any(|member| member[..] == self.shared.datanode.as_bytes()[..]);
        if !members.is_empty()
            && !is_member
            && let Some(replica) = self.shared.get(container)
        {
            replica.state.lock().is_dropped = true;
        }
        let members = if never_had_replica { members } else { &[] };
        done(self.begin_close(container, epoch, members));
    }

    /// Sets the time since which no disk volume has been lost, in UTC milliseconds. `None` means unknown.
    pub(crate) fn set_complete_since(&self, since_ms: Option<u64>) {
        self.shared.all_volumes_since_ms.store(since_ms.unwrap_or(u64::MAX), Ordering::SeqCst);
    }

    fn begin_close(&self, container: ContainerId, epoch: u32, members: &[Bytes]) -> Result<(), Error> {
        let replica = self.shared.get_or_create_empty(container, epoch, NewReplica { members, media: None })?;
        self.shared.volume_of(&replica)?;
        {
            let is_empty = replica.totals.lock().counts.blocks == 0;
            let mut state = replica.state.lock();
            state.epoch = state.epoch.max(epoch);
            if state.members.is_empty() && is_empty {
                state.members = replica_state::parse_members(members)?;
            }
            if matches!(state.phase, Phase::Open | Phase::Closing { requested: false }) {
                state.phase = Phase::Closing { requested: true };
            }
        }
        self.shared.changes.record_replica(container);
        self.shared.schedule_close_or_removal(&replica);
        Ok(())
    }

    /// Schedules background verification of a block that a reader reported as corrupt. If the block is corrupt, the
    /// replica becomes UNHEALTHY and [`Changes::corrupt`] lists the block.
    ///
    /// LIMIT: at most 1,024 reports can wait. Further reports are dropped.
    pub fn report_corrupt(&self, block: BlockId, offset: u64) {
        self.shared.schedule_verification(block, offset);
    }

    /// Returns a report of every replica, ordered by container ID.
    pub fn report(&self) -> Vec<ReplicaReport> {
        self.report_after(None, usize::MAX).0
    }

    /// Returns reports of the next `limit` containers after `after`. If more may follow, also returns the last
    /// container ID of this page.
    pub fn report_after(&self, after: Option<ContainerId>, limit: usize) -> (Vec<ReplicaReport>, Option<ContainerId>) {
        let page = self.shared.replicas_after(after, limit);
        let last = page.last().filter(|_| page.len() == limit).map(|replica| replica.id);
        let available = page.iter().filter(|replica| self.shared.volume_of(replica).is_ok());
        (available.filter_map(|replica| replica.report(self.shared.datanode)).collect(), last)
    }

    /// Waits until [`Store::take_changes`] may have something to return.
    ///
    /// This method is cancel-safe.
    pub async fn changed(&self) {
        self.shared.changes.changed().await;
    }

    /// Returns the changes since the last call. The size of an open replica counts as changed in steps of 16 MiB.
    pub fn take_changes(&self) -> Changes {
        let pending = self.shared.changes.take();
        let state = |id: &ContainerId| {
            let is_reportable = |replica: &Arc<Replica>| {
                let state = replica.state.lock();
                !state.importing && state.removal == Removal::NotRequested
            };
            let replica = self.shared.get(*id).filter(is_reportable);
            // Report the replica as deleted during an import, which may have replaced an earlier replica, and during a
            // removal, because the SCM must no longer rely on it.
            let Some(replica) = replica else { return Some(ReplicaReport::deleted(*id)) };
            let report = replica.report(self.shared.datanode)?;
            let lost = self.shared.volume_of(&replica).is_err();
            Some(if lost { ReplicaReport { state: ReplicaState::Deleted, ..report } } else { report })
        };
        Changes {
            replicas: pending.containers.iter().filter_map(state).collect(),
            corrupt: pending.corrupt,
            volumes_changed: pending.volumes,
        }
    }

    /// Returns a report of every disk volume, in the order in which they were opened.
    pub fn usage(&self) -> Vec<VolumeReport> {
        self.shared.usage()
    }

    /// Completes the queued jobs, makes them durable and stops the threads. Blocks on disk I/O. Later calls to the
    /// store fail with `ShuttingDown`.
    pub fn close(&self) {
        let threads = std::mem::take(&mut *self.threads.lock());
        if threads.is_empty() {
            return;
        }
        for volume in self.shared.volumes() {
            let stopping = || Error::new(ErrorCode::ShuttingDown, "the datanode is stopping");
            [&volume.small_queue, &volume.bulk_queue].into_iter().for_each(|queue| queue.close(stopping()));
        }
        self.shared.stop();
        let is_hung = |volume: &Weak<DiskVolume>| {
            volume.upgrade().is_some_and(|it| it.failure().is_some() && !it.io_tracker.longest_in_progress().is_zero())
        };
        let volumes: Vec<Weak<DiskVolume>> = threads.iter().filter_map(|(volume, _)| volume.clone()).collect();
        for (volume, thread) in threads {
            // A thread that works on all volumes can be abandoned without losing acknowledged data.
            let may_hang = volume.as_ref().map_or_else(|| volumes.iter().any(is_hung), is_hung);
            if may_hang && !thread.is_finished() {
                std::thread::sleep(HUNG_THREAD_TIMEOUT);
                if !thread.is_finished() {
                    tracing::warn!("abandoning a store thread at shutdown because its disk volume is hanging");
                    continue;
                }
            }
            if thread.join().is_err() {
                tracing::error!("a store thread panicked");
            }
        }
        for volume in self.shared.volumes().filter(|volume| volume.failure().is_none()) {
            if let Err(error) = volume.index.store().flush() {
                tracing::warn!(
                    volume = %volume.path.display(),
                    %error,
                    "failed to flush the index; the next startup replays the unflushed records"
                );
            }
        }
        self.shared.wait_for_released_volumes();
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.close();
    }
}

/// A replica and its volume.
type WriteTarget = (Arc<Replica>, Arc<DiskVolume>);

/// Reserves a block ID for a write. Returns the lock guard under which the write was validated, so that the caller can
/// queue it atomically. Also returns whether the ID was already known, which is the case if only an epoch promise
/// exists for it.
fn reserve_block_id<'a>(
    replica: &'a Replica,
    volume: &DiskVolume,
    block: BlockId,
    epoch: u32,
) -> Result<(MutexGuard<'a, State>, bool), Error> {
    let mut state = replica.state.lock();
    state.check_write(replica.id, epoch, true)?;
    if state.reserve_id(block) {
        return Ok((state, false));
    }
    drop(state);
    // Rare case: the ID has a promise, was deleted, or is used twice. The writer thread checks again.
    let error = match volume.index.block(block)? {
        None if volume.index.is_deleted(block)? => {
            Error::new(ErrorCode::BlockDeleted, format!("block {block} was deleted"))
        }
        Some(row) if row.promised > epoch => Error::new(
            ErrorCode::StaleEpoch,
            format!("block {block}: epoch {} was promised, so the writer's epoch {epoch} is stale", row.promised),
        ),
        Some(row) if !row.is_final && row.length == 0 => {
            let state = replica.state.lock();
            state.check_write(replica.id, epoch, true)?;
            return Ok((state, true));
        }
        _ => Error::new(ErrorCode::InvalidBlock, format!("the ID of block {block} was already used")),
    };
    Err(error)
}
