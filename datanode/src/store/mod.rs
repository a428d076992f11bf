//! The door to container replicas on this node's disk volumes. Everything above it (service, reports) uses these types only.
//!
//! ```text
//!  put_small ─┐                       ┌─ small lane ─▶ segments ─▶ index ─▶ done
//!  append ────┼─▶ replica's volume ───┤
//!  seal ──────┘                       └─ bulk lane  ─▶ segments ─▶ index ─▶ done
//!  read ───────▶ index ─▶ segment (page cache, or a thread that may wait)
//! ```
//! Conventions
//! - **No method waits for the disk** unless its documentation says so: work is queued for the volume's lanes, and the answer is given to a
//!   callback on the lane's thread. Callbacks must be short (send to a channel), since others wait behind them. Each is called exactly once.
//! - Payload is verified against its checksums before it is queued, on the caller's thread; wrong ones are answered `Corrupt`.
//! - Queues are bounded by bytes; a full one answers `Overloaded` at once.
//! - A replica is made by its first block, on the volume with the fewest open replicas and most room, of the media asked for where there is such; it records the epoch and members it was made with.
//! - Epochs: an append or put under an epoch lower than the replica's or lower than a promise made by [`Store::seal`] is answered `StaleEpoch`.
//! - After a restart no replica takes new blocks or appends (`ContainerNotOpen`); it is reported CLOSING until told to close. Blocks not finished
//!   stay sealable at the length recovered.
//! - A failed volume answers `VolumeFailed` for all it held; the others go on.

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

/// Blocks of at most this many bytes, in one piece, are packed with others; larger ones get pages of their own.
const SMALL_RECORD_MAX: usize = 128 << 10;
/// What threads of a disk volume that hangs are given to end.
const STUCK_PAUSE: Duration = Duration::from_millis(200);

/// A whole block in one piece.
#[derive(Clone, Debug)]
pub struct PutSmall<'a> {
    /// Its id, never used before.
    pub block: BlockId,
    /// The container's epoch that the writer knows.
    pub epoch: u32,
    /// For where this block makes the replica.
    pub new: NewReplica<'a>,
    /// When to answer.
    pub durability: Durability,
    /// CRC32C of each 16 KiB window of the payload.
    pub crcs: Vec<u32>,
}

/// A block that comes in chunks.
#[derive(Clone, Debug)]
pub struct OpenBlock<'a> {
    /// Its id, never used before.
    pub block: BlockId,
    /// The container's epoch that the writer knows.
    pub epoch: u32,
    /// For where this block makes the replica.
    pub new: NewReplica<'a>,
    /// When [`Writer::finish`] is answered; appends are answered once they are in the page cache.
    pub durability: Durability,
}

/// The pieces of a read, in order.
pub struct ReadPlan {
    shared: Arc<Shared>,
    plan: Plan,
}

impl ReadPlan {
    /// The next piece where it is in the page cache; `None` where [`ReadPlan::next_piece`] has to be called on a thread that may wait. Not to be called after the last.
    /// Its bytes are put into `given`, memory that begins at a page, where there is such and they fit; no others are ever written to it.
    ///
    /// # Errors
    /// `Corrupt` where a record's header is not what was written; `VolumeFailed` where the disk does not give it.
    pub fn next_cached(&mut self, given: Option<&mut [u8]>) -> Result<Option<Piece>, Error> {
        let piece = self.plan.next_cached(given);
        piece.inspect_err(|error| self.note(error))
    }

    /// Waits for its turn among the reads that wait for the same disk.
    ///
    /// # Errors
    /// `VolumeFailed`.
    pub async fn turn(&self) -> Result<OwnedSemaphorePermit, Error> {
        let volume = self.plan.volume();
        let hangs = |_| volume.check().err().unwrap_or_else(|| volume.error("it hangs"));
        volume.reads.clone().acquire_owned().await.map_err(hangs)
    }

    /// The next piece, waiting for the disk; else as [`ReadPlan::next_cached`].
    ///
    /// # Errors
    /// As [`ReadPlan::next_cached`].
    pub fn next_piece(&mut self, given: Option<&mut [u8]>) -> Result<Piece, Error> {
        let piece = self.plan.next_piece(given);
        piece.inspect_err(|error| self.note(error))
    }

    /// What goes wrong in reading is looked into.
    fn note(&self, error: &Error) {
        if matches!(error.code, ErrorCode::Corrupt | ErrorCode::VolumeFailed) {
            self.shared.suspect(self.plan.block(), 0);
        }
    }
}

/// All replicas of this node. Shared by reference; safe from any thread.
pub struct Store {
    shared: Arc<Shared>,
    /// With the disk volume that each works on, where it is one.
    threads: Mutex<Vec<(Option<Arc<DiskVolume>>, std::thread::JoinHandle<()>)>>,
}

/// Queues a job that was judged.
fn submit(shared: &Shared, queue: &Queue, job: Job) -> Result<(), Error> {
    pushed(shared, queue.push(job))
}

/// Counts a job as no longer on its way, where its queue refused it, and answers it. Its replica's state must not be held.
fn pushed(shared: &Shared, pushed: Result<(), Refused>) -> Result<(), Error> {
    let Err(Refused(job, error)) = pushed else { return Ok(()) };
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
            let text = format!("block {block}: window {window} of what arrived is not what its checksum says");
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
        let thread = thread.map_err(|error| Error::internal(format!("no thread for the store: {error}")))?;
        self.threads.lock().push((volume, thread));
        Ok(())
    }

    /// Stores a whole block.
    ///
    /// # Errors
    /// `Corrupt` where `crcs` are not those of `data`; `InvalidBlock` where the id was used before; `BlockDeleted`, `StaleEpoch`, `ContainerNotOpen`, `DiskFull` (no
    /// trace is left), `TooLarge`, `VolumeFailed`, `Overloaded`, `ShuttingDown`.
    pub fn put_small(&self, put: PutSmall<'_>, data: Bytes, done: impl FnOnce(Result<(), Error>) + Send + 'static) {
        let judge = || {
            if data.len() > FRAME_PAYLOAD_MAX {
                let text =
                    format!("block {}: {} bytes in one piece; at most {FRAME_PAYLOAD_MAX}", put.block, data.len());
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
        // ORDER: counted and queued under the hold that judged it. A close in between would find nothing on its way and end without it; a
        // delete in between would be queued before it, and the lane would put back what was deleted.
        state.in_flight += 1;
        let queued = queue.push(job);
        drop(state);
        // What refused it was told to `done`.
        let _ = pushed(&self.shared, queued);
    }

    /// Where a new block goes.
    fn place(&self, block: BlockId, epoch: u32, new: NewReplica<'_>, length: u64) -> Result<Place, Error> {
        let replica = self.shared.for_writer(block.container(), epoch, new)?;
        let volume = self.shared.volume_of(&replica)?.clone();
        volume.check_room(length)?;
        Ok((replica, volume))
    }

    /// Opens a block for chunks. Nothing is on disk until the first append.
    ///
    /// # Errors
    /// As [`Store::put_small`].
    pub fn open_block(&self, open: OpenBlock<'_>) -> Result<Writer, Error> {
        let OpenBlock { block, epoch, new, durability } = open;
        let (replica, volume) = self.place(block, epoch, new, 0)?;
        let state = OpenState::new(self.shared.clock.now_ms());
        let open = Arc::new(replica_state::OpenBlock { id: block, epoch, durability, state: Mutex::new(state) });
        {
            let (mut state, _) = take_id(&replica, &volume, block, epoch)?;
            if state.writing.contains_key(&block.local()) {
                return Err(Error::new(ErrorCode::InvalidBlock, format!("block {block} is being written")));
            }
            state.writing.insert(block.local(), open.clone());
        }
        Ok(Writer::new(self.shared.clone(), volume, replica, open))
    }

    /// Promises durably that nothing below the epoch is taken any more. With a length, cuts the block to it and makes it final; answers its
    /// length. Repeating a seal is answered as the first. Works on any replica that is not CLOSED, and there on final blocks.
    ///
    /// # Errors
    /// `StaleEpoch` where a higher epoch was promised, or another length under this one; `BlockNotFound` where it holds less than `length`;
    /// `BlockDeleted`, `VolumeFailed`, `DiskFull`, `Overloaded`.
    pub fn seal(&self, seal: Seal, done: impl FnOnce(Result<u64, Error>) + Send + 'static) {
        match self.judge_seal(&seal) {
            Err(error) => done(Err(error)),
            Ok((replica, volume)) => {
                let job = Job::Seal { replica, seal, done: Box::new(done) };
                // What refused it was told to `done`.
                let _ = submit(&self.shared, &volume.bulk, job);
            }
        }
    }

    fn judge_seal(&self, seal: &Seal) -> Result<(Arc<Replica>, Arc<DiskVolume>), Error> {
        let block = seal.block;
        let missing =
            || Error::new(ErrorCode::BlockNotFound, format!("block {block}: no replica of its container is here"));
        let replica = match (self.shared.get(block.container()), seal.length) {
            (Some(replica), _) => replica,
            // The promise must be kept for writes that come first.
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
            return Err(busy("its container is just closing, or moving to another disk volume"));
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
                // Its record is on its way through the other lane.
                None if known && volume.index.block(block)?.is_none() && !volume.index.is_deleted(block)? => {
                    return Err(busy("it is just being written"));
                }
                None => {}
            }
        }
        state.in_flight += 1;
        drop(state);
        Ok((replica, volume))
    }

    /// Finds the bytes of a final block. An index lookup of microseconds; the disk may be waited for where the index is not in memory.
    ///
    /// # Errors
    /// `BlockNotFound` where it is not here, another shard, not final, under a lower epoch, or shorter; `InvalidArgument` where the range is not within the block; `VolumeFailed`.
    pub fn read(&self, read: Read) -> Result<ReadPlan, Error> {
        let block = read.block;
        let missing = || match self.shared.lost_volume(block.container()) {
            Some(error) => error,
            None => Error::new(ErrorCode::BlockNotFound, format!("block {block}: no replica of its container is here")),
        };
        let replica = self.shared.get(block.container()).ok_or_else(missing)?;
        let volume = self.shared.volume_of(&replica)?.clone();
        // One that was made by a delete does not know its place.
        if read.shard != 0 && ![0, read.shard].contains(&replica.place(self.shared.datanode)) {
            let text = format!("block {block}: shard {} is not here", read.shard);
            return Err(Error::new(ErrorCode::BlockNotFound, text));
        }
        // What is here may only keep deletes for a disk that is out of use.
        let plan =
            Plan::new(volume, replica, &read).map_err(|error| match self.shared.lost_volume(block.container()) {
                Some(lost) if error.code == ErrorCode::BlockNotFound => lost,
                _ => error,
            })?;
        Ok(ReadPlan { shared: self.shared.clone(), plan })
    }

    /// Deletes blocks for good: durable tombstones first, so that a late write of them is refused, then space. Answers success also for blocks never had. `transaction` is the SCM's.
    /// Where the disk volume that may have them is out of use, the tombstones wait for it on another, and count from the start on at which it is back.
    ///
    /// # Errors
    /// `InvalidArgument` for ranges that are none; `VolumeFailed`, `DiskFull`, `Overloaded`: nothing may have been deleted, and it is to be asked again.
    pub fn delete(
        &self,
        container: ContainerId,
        ranges: &[LocalRange],
        transaction: u64,
        done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        delete(&self.shared, container, ranges, transaction, done);
    }

    /// Begins to close a replica: no new blocks from now on. It becomes CLOSED, durably, once its open blocks are finished, sealed, abandoned or past
    /// [`Options::seal_grace_ms`]; that is told by [`Store::take_changes`]. One that is not here is made, empty and CLOSED. Repeats are harmless.
    /// Of the container the members are given, and when it was opened. A replica that nobody wrote to has them only once it is certain that there never was another one.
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

    /// Since when all volumes have been in use together, UTC milliseconds.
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

    /// A reader says that it got wrong bytes from here: the block is verified in the background; where it is wrong, the replica becomes UNHEALTHY and
    /// [`Changes::corrupt`] names it. LIMIT: reports beyond 1,024 waiting are dropped.
    pub fn report_corrupt(&self, block: BlockId, offset: u64) {
        self.shared.suspect(block, offset);
    }

    /// Every replica, by container.
    pub fn report(&self) -> Vec<ReplicaReport> {
        self.report_after(None, usize::MAX).0
    }

    /// The replicas of the next `most` containers after one, and the last of these where more may follow.
    pub fn report_after(&self, after: Option<ContainerId>, most: usize) -> (Vec<ReplicaReport>, Option<ContainerId>) {
        let next = self.shared.some_after(after, most);
        let last = next.last().filter(|_| next.len() == most).map(|replica| replica.id);
        let here = next.iter().filter(|replica| self.shared.volume_of(replica).is_ok());
        (here.filter_map(|replica| replica.report(self.shared.datanode)).collect(), last)
    }

    /// Returns once there may be something for [`Store::take_changes`].
    ///
    /// cancel-safe.
    pub async fn changed(&self) {
        self.shared.changes.changed().await;
    }

    /// What changed since the last call. Sizes of open replicas count as changed in steps of 16 MiB.
    pub fn take_changes(&self) -> Changes {
        let pending = self.shared.changes.take();
        let state = |id: &ContainerId| {
            let is_here = |replica: &Arc<Replica>| {
                let state = replica.state.lock();
                !state.importing && state.leaving == Leaving::No
            };
            let replica = self.shared.get(*id).filter(is_here);
            // One that is on its way here may be in the place of another; on one that is leaving nobody must count any more.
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

    /// Every volume, in the order of the settings.
    pub fn usage(&self) -> Vec<VolumeReport> {
        self.shared.usage()
    }

    /// Answers what is queued, makes it durable and stops. Waits for the disk. Later calls are answered `ShuttingDown`.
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
            // Who works on all of them loses nothing that was promised.
            let may_hang = volume.as_ref().map_or_else(|| self.shared.volumes().any(hangs), hangs);
            if may_hang && !thread.is_finished() {
                std::thread::sleep(STUCK_PAUSE);
                if !thread.is_finished() {
                    tracing::warn!("a thread of the store is left behind: its disk volume hangs");
                    continue;
                }
            }
            if thread.join().is_err() {
                tracing::error!("a thread of the store panicked");
            }
        }
        for volume in self.shared.volumes().filter(|volume| volume.failure().is_none()) {
            if let Err(error) = volume.index.store().flush() {
                tracing::error!(volume = %volume.path.display(), %error, "the index was not flushed; the next start replays its tail");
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

/// Takes a block id into use. Gives the hold under which it was judged, for what must not be separated from that, and whether the id was
/// known, which it is where only a promise was made for it.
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
    // Seldom: a promise, a delete, or an id used twice. The lane looks again.
    let error = match volume.index.block(block)? {
        None if volume.index.is_deleted(block)? => {
            Error::new(ErrorCode::BlockDeleted, format!("block {block} was deleted"))
        }
        Some(row) if row.promised > epoch => Error::new(
            ErrorCode::StaleEpoch,
            format!("block {block}: epoch {} was promised, the writer has {epoch}", row.promised),
        ),
        Some(row) if !row.is_final && row.length == 0 => {
            let state = replica.state.lock();
            state.check_write(replica.id, epoch, true)?;
            return Ok((state, true));
        }
        _ => Error::new(ErrorCode::InvalidBlock, format!("the id of block {block} was used before")),
    };
    Err(error)
}
