//! Writes a block in chunks.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::checksum::{combine_windows, crc32c_combine};
use ozone_common::id::BlockId;
use ozone_common::limits::{BLOCK_LENGTH_MAX, BYTES_PER_CHECKSUM, FRAME_PAYLOAD_MAX};
use ozone_common::{Error, ErrorCode};

use super::{pushed, submit, verify_checksums};
use crate::replica::registry::Shared;
use crate::replica_state::{self, Replica, State, WriterState};
use crate::volume::DiskVolume;
use crate::volume::write_queue::{Callback, Job};

/// The only writer of an open block. Its calls take effect in order.
///
/// Dropping the writer means that the connection broke. The appended data is kept, and can be sealed until the replica
/// is CLOSED. An idle writer holds no reference to the disk volume, which would keep a failed volume from closing.
pub struct Writer {
    shared: Arc<Shared>,
    replica: Arc<Replica>,
    open: Arc<replica_state::OpenBlock>,
    /// Whether a merge is adding the block to a closed replica.
    is_restore: bool,
}

impl Writer {
    pub(super) fn new(shared: Arc<Shared>, replica: Arc<Replica>, open: Arc<replica_state::OpenBlock>) -> Self {
        Self { shared, replica, open, is_restore: false }
    }

    /// Turns this into the writer of a block that a merge adds to a closed replica.
    pub(super) fn restoring(mut self) -> Self {
        self.is_restore = true;
        self
    }

    fn check_writable(&self, state: &State) -> Result<(), Error> {
        match self.is_restore {
            true => state.check_restore(self.replica.id),
            false => state.check_write(self.replica.id, self.open.epoch, false),
        }
    }

    /// Returns the block's ID.
    pub fn block(&self) -> BlockId {
        self.open.id
    }

    /// Appends a chunk. `offset` must be the block's length after all earlier appends, acknowledged or not.
    ///
    /// # Errors
    /// `OutOfOrder` if `offset` is wrong, or if the previous chunk ended within a checksum window. `Corrupt` if `crcs`
    /// do not match `data`. `StaleEpoch` if the block was sealed. Also `TooLarge`, `ContainerNotOpen`, `BlockDeleted`,
    /// `DiskFull`, `VolumeFailed` and `Overloaded`. After an error, all further appends fail.
    pub fn append(
        &mut self,
        offset: u64,
        crcs: Vec<u32>,
        data: Bytes,
        done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        // If the chunk was refused, `done` has received the error.
        let _ = self.queue_chunk(offset, crcs, data, false, Box::new(done));
    }

    /// Returns whether the block is on an HDD.
    pub(crate) fn is_on_rotational_disk(&self) -> bool {
        self.shared.volume_of(&self.replica).is_ok_and(|volume| volume.is_rotational)
    }

    /// Returns whether the disk prefers [`Writer::append_held`] for this chunk.
    pub(crate) fn should_hold(&self, offset: u64, length: usize) -> bool {
        let volume = self.shared.volume_of(&self.replica);
        volume.is_ok_and(|volume| volume.is_rotational && volume.bulk_queue.should_hold(offset, length))
    }

    /// Appends a chunk that may wait in memory for the following ones, and drops `guard` once it no longer does. If the
    /// write fails later, so do all further calls.
    ///
    /// # Errors
    /// The same as [`Writer::append`].
    pub(crate) fn append_held(
        &mut self,
        offset: u64,
        crcs: Vec<u32>,
        data: Bytes,
        guard: impl Send + 'static,
    ) -> Result<(), Error> {
        self.queue_chunk(offset, crcs, data, true, Box::new(move |_| drop(guard)))
    }

    /// Queues a chunk. If it is refused, passes the error to `done` and also returns it.
    fn queue_chunk(
        &self,
        offset: u64,
        crcs: Vec<u32>,
        data: Bytes,
        is_held: bool,
        done: Callback,
    ) -> Result<(), Error> {
        let fence = |error: &Error| _ = self.open.state.lock().fenced.get_or_insert_with(|| error.clone());
        let (volume, block_crc) = match self.accept_chunk(offset, &crcs, &data).inspect_err(fence) {
            Ok(accepted) => accepted,
            Err(error) => {
                done(Err(error.clone()));
                return Err(error);
            }
        };
        volume.record_transfer();
        let replica = self.replica.clone();
        let open = self.open.clone();
        let queue = &volume.bulk_queue;
        let job = Job::Chunk { replica, open, offset, crcs, block_crc, data, done };
        let queued = if is_held { queue.push_held(self.open.id, job) } else { queue.push(job) };
        pushed(&self.shared, queued).inspect_err(fence)
    }

    /// Validates a chunk and counts it as in flight. Returns the volume, and the block's checksum including this chunk.
    fn accept_chunk(&self, offset: u64, crcs: &[u32], data: &Bytes) -> Result<(Arc<DiskVolume>, u32), Error> {
        let block = self.open.id;
        let length = data.len() as u64;
        if data.is_empty() {
            return Err(Error::invalid(format!("block {block}: the chunk is empty")));
        }
        if offset.saturating_add(length) > BLOCK_LENGTH_MAX || data.len() > FRAME_PAYLOAD_MAX {
            let text = format!(
                "block {block}: a chunk of {length} bytes at offset {offset} exceeds the maximum chunk size \
                 or the maximum block size of {BLOCK_LENGTH_MAX} bytes"
            );
            return Err(Error::new(ErrorCode::TooLarge, text));
        }
        verify_checksums(block, data, crcs)?;
        let volume = self.shared.volume_of(&self.replica)?;
        volume.check_space(&self.replica, length)?;
        let mut state = self.replica.state.lock();
        self.check_writable(&state)?;
        let mut open = self.open.state.lock();
        if let Some(error) = open.fenced.as_ref().or(open.failed.as_ref()) {
            return Err(error.clone());
        }
        if offset != open.submitted || open.ended {
            let ended = if open.ended { " with a partial checksum window" } else { "" };
            let text = format!("block {block} ends at {}{ended}; cannot append at offset {offset}", open.submitted);
            return Err(Error::new(ErrorCode::OutOfOrder, text));
        }
        open.submitted += length;
        open.crc = crc32c_combine(open.crc, combine_windows(crcs, length), length);
        open.ended = !data.len().is_multiple_of(BYTES_PER_CHECKSUM);
        open.last_write_ms = self.shared.clock.now_ms();
        state.in_flight += 1;
        Ok((volume, open.crc))
    }

    /// Makes the block final at `length`, with the durability that it was opened with.
    ///
    /// # Errors
    /// The same as [`Writer::append`]. `OutOfOrder` if the block is empty or its length is not `length`.
    pub fn finish(self, length: u64, done: impl FnOnce(Result<(), Error>) + Send + 'static) {
        let validate = || {
            let volume = self.shared.volume_of(&self.replica)?;
            let mut state = self.replica.state.lock();
            self.check_writable(&state)?;
            let open = self.open.state.lock();
            if let Some(error) = open.fenced.as_ref().or(open.failed.as_ref()) {
                return Err(error.clone());
            }
            if length != open.submitted || length == 0 {
                let text =
                    format!("cannot finish block {} of {} bytes at length {length}", self.open.id, open.submitted);
                return Err(Error::new(ErrorCode::OutOfOrder, text));
            }
            state.in_flight += 1;
            Ok(volume)
        };
        let volume = match validate() {
            Ok(volume) => volume,
            Err(error) => return done(Err(error)),
        };
        let replica = self.replica.clone();
        let open = self.open.clone();
        let job = Job::Finish { replica, open, length, done: Box::new(done) };
        // If the queue refused the job, `done` has received the error.
        let _ = submit(&self.shared, &volume.bulk_queue, job);
    }

    /// Abandons the block, so that a closing replica does not wait for it.
    pub fn abandon(self) {
        self.open.state.lock().writer = WriterState::Abandoned;
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let mut open = self.open.state.lock();
        if open.writer == WriterState::Connected {
            open.writer = WriterState::Disconnected;
        }
        drop(open);
        self.shared.schedule_close_or_removal(&self.replica);
    }
}
