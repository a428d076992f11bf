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

mod replicas;
mod restore;
#[cfg(test)]
pub(crate) mod tests;
mod writer;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::checksum::first_mismatch;
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::limits::FRAME_PAYLOAD_MAX;
use ozone_common::{Error, ErrorCode};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OwnedSemaphorePermit;

use crate::replica::delete::delete;
use crate::replica::registry::Shared;
use crate::replica_state::{self, Leaving, OpenState, Phase, Replica, State};
use crate::segment::read::Plan;
use crate::volume::DiskVolume;
use crate::volume::write_queue::{Job, Queue, Refused};

pub use crate::types::{
    Changes, CorruptBlock, Durability, LocalRange, NewReplica, Options, Owner, Piece, Read, ReplicaReport,
    ReplicaState, Seal, VolumeConfig, VolumeReport,
};
pub(crate) use replicas::Standing;
pub use replicas::{BlockPage, StoredBlock};
pub use writer::Writer;

/// Maximum size in bytes of a single-frame block that is packed with other records. Larger blocks get their own pages.
const SMALL_RECORD_MAX: usize = 128 << 10;
/// How long shutdown waits for a thread of a hung disk volume.
const STUCK_PAUSE: Duration = Duration::from_millis(200);

/// A request to store a whole block in one call.
#[derive(Clone, Debug)]
pub struct PutSmall<'a> {
    /// The block's ID, which must not have been used before.
    pub block: BlockId,
    /// The container's epoch as known to the writer.
    pub epoch: u32,
    /// Settings for the replica, used if this block creates it.
    pub new: NewReplica<'a>,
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
    pub new: NewReplica<'a>,
    /// When [`Writer::finish`] is acknowledged. Appends are acknowledged once they are in the page cache.
    pub durability: Durability,
}

/// A read in progress, which returns its chunks in order.
pub struct ReadPlan {
    shared: Arc<Shared>,
    plan: Plan,
}

impl ReadPlan {
    /// Returns the next chunk if it is in the page cache. If it returns `None`, call [`ReadPlan::next_blocking`] on a
    /// thread that may block. Must not be called after the last chunk.
    ///
    /// If `buffer` is given and large enough, the chunk's bytes are written to it, and nothing else is. The buffer must
    /// be page-aligned.
    ///
    /// # Errors
    /// `Corrupt` if a record's header is corrupt. `VolumeFailed` if the disk read fails.
    pub fn next_cached(&mut self, given: Option<&mut [u8]>) -> Result<Option<Piece>, Error> {
        let piece = self.plan.next_cached(given);
        piece.inspect_err(|error| self.note(error))
    }

    /// Waits for a permit to read from the disk. Each volume limits its concurrent blocking reads.
    ///
    /// # Errors
    /// `VolumeFailed`.
    pub async fn turn(&self) -> Result<OwnedSemaphorePermit, Error> {
        let volume = self.plan.volume();
        let hangs = |_| volume.check().err().unwrap_or_else(|| volume.error("timeout: the disk is hanging"));
        volume.reads.clone().acquire_owned().await.map_err(hangs)
    }

    /// Returns the next chunk like [`ReadPlan::next_cached`], but blocks on the disk if necessary.
    ///
    /// # Errors
    /// The same as [`ReadPlan::next_cached`].
    pub fn next_piece(&mut self, given: Option<&mut [u8]>) -> Result<Piece, Error> {
        let piece = self.plan.next_piece(given);
        piece.inspect_err(|error| self.note(error))
    }

    /// Schedules the block for verification if the error suggests corruption or a disk failure.
    fn note(&self, error: &Error) {
        if matches!(error.code, ErrorCode::Corrupt | ErrorCode::VolumeFailed) {
            self.shared.suspect(self.plan.block(), 0);
        }
    }
}

/// All replicas of this datanode. Can be shared between threads.
pub struct Store {
    shared: Arc<Shared>,
    /// Each thread with its disk volume, or with `None` if it works on all volumes.
    threads: Mutex<Vec<(Option<Arc<DiskVolume>>, std::thread::JoinHandle<()>)>>,
}

/// Queues a job that has been validated and counted as in flight.
fn submit(shared: &Shared, queue: &Queue, job: Job) -> Result<(), Error> {
    pushed(shared, queue.push(job))
}

/// Handles the result of queueing a job. If the queue refused the job, stops counting it as in flight and passes the
/// error to its callback. The caller must not hold the replica's state lock.
fn pushed(shared: &Shared, result: Result<(), Refused>) -> Result<(), Error> {
    let Err(Refused(job, error)) = result else { return Ok(()) };
    let replica = job.replica().clone();
    {
        let mut state = replica.state.lock();
        state.in_flight -= 1;
        if let Job::Put { block, known: false, .. } = &*job {
            state.give_id_back(*block);
        }
    }
    shared.may_close(&replica);
    job.refuse(error.clone());
    Err(error)
}

fn verify(block: BlockId, data: &[u8], crcs: &[u32]) -> Result<(), Error> {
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
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, threads: Mutex::default() }
    }

    /// Returns the state that the store shares with its threads.
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Starts a thread that [`Store::close`] joins. `volume` is `None` if the thread works on all disk volumes.
    pub(crate) fn spawn(
        &self,
        name: String,
        volume: Option<Arc<DiskVolume>>,
        work: impl FnOnce() + Send + 'static,
    ) -> Result<(), Error> {
        let thread = std::thread::Builder::new().name(name).spawn(work);
        let thread = thread.map_err(|error| Error::internal(format!("failed to start a store thread: {error}")))?;
        self.threads.lock().push((volume, thread));
        Ok(())
    }

    /// Stores a whole block.
    ///
    /// # Errors
    /// `Corrupt` if `crcs` do not match `data`. `InvalidBlock` if the ID was used before. `DiskFull`, which leaves
    /// nothing behind. Also `BlockDeleted`, `StaleEpoch`, `ContainerNotOpen`, `TooLarge`, `VolumeFailed`, `Overloaded`
    /// and `ShuttingDown`.
    pub fn put_small(&self, put: PutSmall<'_>, data: Bytes, done: impl FnOnce(Result<(), Error>) + Send + 'static) {
        let judge = || {
            if data.len() > FRAME_PAYLOAD_MAX {
                let text = format!(
                    "block {}: size {} exceeds the maximum of {FRAME_PAYLOAD_MAX} bytes",
                    put.block,
                    data.len()
                );
                return Err(Error::new(ErrorCode::TooLarge, text));
            }
            verify(put.block, &data, &put.crcs)?;
            self.place(put.block, put.epoch, put.new, data.len() as u64)
        };
        let (replica, volume) = match judge() {
            Ok(place) => place,
            Err(error) => return done(Err(error)),
        };
        let PutSmall { block, epoch, durability, crcs, .. } = put;
        let (mut state, known) = match take_id(&replica, &volume, block, epoch) {
            Ok(taken) => taken,
            Err(error) => return done(Err(error)),
        };
        let queue = if data.len() <= SMALL_RECORD_MAX { &volume.small } else { &volume.bulk };
        let done = Box::new(done);
        let job = Job::Put { replica: replica.clone(), block, epoch, crcs, data, durability, known, done };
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
    fn place(&self, block: BlockId, epoch: u32, new: NewReplica<'_>, length: u64) -> Result<Place, Error> {
        let replica = self.shared.for_writer(block.container(), epoch, new)?;
        let volume = self.shared.volume_of(&replica)?.clone();
        volume.check_room(length)?;
        Ok((replica, volume))
    }

    /// Opens a block for writing in chunks. Nothing is written to disk until the first append.
    ///
    /// # Errors
    /// The same as [`Store::put_small`].
    pub fn open_block(&self, open: OpenBlock<'_>) -> Result<Writer, Error> {
        let OpenBlock { block, epoch, new, durability } = open;
        let (replica, volume) = self.place(block, epoch, new, 0)?;
        let state = OpenState::new(self.shared.clock.now_ms());
        let open = Arc::new(replica_state::OpenBlock { id: block, epoch, durability, state: Mutex::new(state) });
        {
            let (mut state, _) = take_id(&replica, &volume, block, epoch)?;
            if state.writing.contains_key(&block.local()) {
                return Err(Error::new(ErrorCode::InvalidBlock, format!("block {block} is already being written")));
            }
            state.writing.insert(block.local(), open.clone());
        }
        Ok(Writer::new(self.shared.clone(), volume, replica, open))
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
        match self.judge_seal(&seal) {
            Err(error) => done(Err(error)),
            Ok((replica, volume)) => {
                let job = Job::Seal { replica, seal, done: Box::new(done) };
                // If the queue refused the job, `done` has received the error.
                let _ = submit(&self.shared, &volume.bulk, job);
            }
        }
    }

    fn judge_seal(&self, seal: &Seal) -> Result<(Arc<Replica>, Arc<DiskVolume>), Error> {
        let block = seal.block;
        let missing = || Error::new(ErrorCode::BlockNotFound, format!("block {block}: container replica not found"));
        let replica = match (self.shared.get(block.container()), seal.length) {
            (Some(replica), _) => replica,
            // Create the replica, so that the promise also applies to writes that arrive after it.
            (None, None) => self.shared.for_writer(block.container(), seal.epoch, NewReplica::default())?,
            (None, Some(_)) => return Err(missing()),
        };
        let volume = self.shared.volume_of(&replica)?.clone();
        let mut state = replica.state.lock();
        let busy = |why: &str| Error::new(ErrorCode::Overloaded, format!("block {block}: {why}"));
        if state.leaving != Leaving::No {
            return Err(missing());
        }
        if state.phase == Phase::Finishing || state.moving {
            return Err(busy("the replica is closing or moving to another disk volume; retry the seal"));
        }
        if state.phase != Phase::Closed {
            let known = !state.take_id(block);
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

    /// Plans a read of a final block. The index lookup takes microseconds, but can block on the disk if the row is not
    /// cached.
    ///
    /// # Errors
    /// `BlockNotFound` if the block is missing, is another shard, is not final, has a lower epoch or is too short.
    /// `InvalidArgument` if the range is outside the block. `VolumeFailed`.
    pub fn read(&self, read: Read) -> Result<ReadPlan, Error> {
        let block = read.block;
        let missing = || match self.shared.lost_volume(block.container()) {
            Some(error) => error,
            None => Error::new(ErrorCode::BlockNotFound, format!("block {block}: container replica not found")),
        };
        let replica = self.shared.get(block.container()).ok_or_else(missing)?;
        let volume = self.shared.volume_of(&replica)?.clone();
        // A replica that was created by a delete does not know its shard number, and reports 0.
        if read.shard != 0 && ![0, read.shard].contains(&replica.place(self.shared.datanode)) {
            let text = format!("block {block}: shard {} not found on this datanode", read.shard);
            return Err(Error::new(ErrorCode::BlockNotFound, text));
        }
        // The local replica may be a placeholder that only stores deletes for a failed disk.
        let plan =
            Plan::new(volume, replica, &read).map_err(|error| match self.shared.lost_volume(block.container()) {
                Some(lost) if error.code == ErrorCode::BlockNotFound => lost,
                _ => error,
            })?;
        Ok(ReadPlan { shared: self.shared.clone(), plan })
    }

    /// Deletes blocks permanently. Writes durable tombstones first, so that late writes of the blocks are refused, and
    /// reclaims the space later. Also succeeds for blocks that were never stored. `transaction` is the SCM's delete
    /// transaction ID.
    ///
    /// If the disk volume that may hold the blocks is out of use, the tombstones are stored on another volume. They are
    /// applied at the first startup at which the disk is back.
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
        let is_certain = self.shared.was_complete(opened_ms) && !self.shared.has_removed(container);
        let is_member = members.iter().any(|member| member[..] == self.shared.datanode.as_bytes()[..]);
        if !members.is_empty()
            && !is_member
            && let Some(replica) = self.shared.get(container)
        {
            replica.state.lock().is_dropped = true;
        }
        let members = if is_certain { members } else { &[] };
        done(self.begin_close(container, epoch, members));
    }

    /// Sets the time since which no disk volume has been lost, in UTC milliseconds. `None` means unknown.
    pub(crate) fn complete_since(&self, since_ms: Option<u64>) {
        self.shared.complete_since.store(since_ms.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn begin_close(&self, container: ContainerId, epoch: u32, members: &[Bytes]) -> Result<(), Error> {
        let replica = self.shared.get_or_empty(container, epoch, NewReplica { members, media: None })?;
        self.shared.volume_of(&replica)?;
        {
            let is_empty = replica.totals.lock().counts.blocks == 0;
            let mut state = replica.state.lock();
            state.epoch = state.epoch.max(epoch);
            if state.members.is_empty() && is_empty {
                state.members = replica_state::members(members)?;
            }
            if matches!(state.phase, Phase::Open | Phase::Closing { told: false }) {
                state.phase = Phase::Closing { told: true };
            }
        }
        self.shared.changes.replica(container);
        self.shared.may_close(&replica);
        Ok(())
    }

    /// Schedules background verification of a block that a reader reported as corrupt. If the block is corrupt, the
    /// replica becomes UNHEALTHY and [`Changes::corrupt`] lists the block.
    ///
    /// LIMIT: at most 1,024 reports can wait. Further reports are dropped.
    pub fn report_corrupt(&self, block: BlockId, offset: u64) {
        self.shared.suspect(block, offset);
    }

    /// Returns a report of every replica, ordered by container ID.
    pub fn report(&self) -> Vec<ReplicaReport> {
        self.report_after(None, usize::MAX).0
    }

    /// Returns reports of the next `limit` containers after `after`. If more may follow, also returns the last
    /// container ID of this page.
    pub fn report_after(&self, after: Option<ContainerId>, most: usize) -> (Vec<ReplicaReport>, Option<ContainerId>) {
        let next = self.shared.some_after(after, most);
        let last = next.last().filter(|_| next.len() == most).map(|replica| replica.id);
        let here = next.iter().filter(|replica| self.shared.volume_of(replica).is_ok());
        (here.filter_map(|replica| replica.report(self.shared.datanode)).collect(), last)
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
            let is_here = |replica: &Arc<Replica>| {
                let state = replica.state.lock();
                !state.importing && state.leaving == Leaving::No
            };
            let replica = self.shared.get(*id).filter(is_here);
            // Report the replica as deleted during an import, which may have replaced an earlier replica, and during a
            // removal, because the SCM must no longer rely on it.
            let Some(replica) = replica else { return Some(ReplicaReport::gone(*id)) };
            let report = replica.report(self.shared.datanode)?;
            let lost = self.shared.volume_of(&replica).is_err();
            Some(if lost { ReplicaReport { state: ReplicaState::Deleted, ..report } } else { report })
        };
        Changes {
            replicas: pending.containers.iter().filter_map(state).collect(),
            corrupt: pending.corrupt,
            volumes: pending.volumes,
        }
    }

    /// Returns a report of every disk volume, in the configured order.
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
            [&volume.small, &volume.bulk].into_iter().for_each(|queue| queue.close(stopping()));
        }
        self.shared.stop();
        let hangs = |volume: &Arc<DiskVolume>| volume.failure().is_some() && !volume.accesses.longest().is_zero();
        for (volume, thread) in threads {
            // A thread that works on all volumes can be abandoned without losing acknowledged data.
            let may_hang = volume.as_ref().map_or_else(|| self.shared.volumes().any(hangs), hangs);
            if may_hang && !thread.is_finished() {
                std::thread::sleep(STUCK_PAUSE);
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
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.close();
    }
}

/// A replica and its volume.
type Place = (Arc<Replica>, Arc<DiskVolume>);

/// Reserves a block ID for a write. Returns the lock guard under which the write was validated, so that the caller can
/// queue it atomically. Also returns whether the ID was already known, which is the case if only an epoch promise
/// exists for it.
fn take_id<'a>(
    replica: &'a Replica,
    volume: &DiskVolume,
    block: BlockId,
    epoch: u32,
) -> Result<(MutexGuard<'a, State>, bool), Error> {
    let mut state = replica.state.lock();
    state.check_write(replica.id, epoch, true)?;
    if state.take_id(block) {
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
