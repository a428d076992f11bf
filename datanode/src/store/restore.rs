//! Adds blocks to a closed replica, for a merge (`replication/merge.rs`).
//!
//! The replica stays CLOSED, readable and listable throughout, and its digest follows every block. Each block is
//! durable before it counts, so a crash loses at most the blocks in flight. A block replaces an unfinished attempt, and
//! a version under a lower epoch (`index/edit.rs`).

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;

use super::replicas::replica_not_found;
use super::{Durability, Store, StoredBlock, WriteTarget, Writer, pushed, verify_checksums};
use crate::replica::close::end_segments;
use crate::replica_state::{OpenBlock, OpenBlockState};
use crate::volume::write_queue::{Job, Rejected};

impl Store {
    fn restore_target(&self, container: ContainerId) -> Result<WriteTarget, Error> {
        let replica = self.shared.get(container).ok_or_else(|| replica_not_found(container))?;
        let volume = self.shared.volume_of(&replica)?;
        replica.state.lock().check_restore(container)?;
        Ok((replica, volume))
    }

    /// Drops the data that an interrupted attempt left of a block. Call it before each attempt.
    ///
    /// The `Discard` record tells recovery that the attempt's pages may have been freed.
    ///
    /// # Errors
    /// `ContainerNotFound`, `ContainerNotOpen`, `DiskFull`, `VolumeFailed`.
    pub(crate) fn discard_attempt(&self, block: BlockId, done: impl FnOnce(Result<(), Error>) + Send + 'static) {
        let found = self.restore_target(block.container());
        let found = found.and_then(|(replica, volume)| Ok((volume.index.block(block)?, replica, volume)));
        match found {
            Ok((Some(row), replica, volume)) if !row.is_final => {
                let state = replica.state.lock();
                if let Err(error) = state.check_restore(replica.id) {
                    drop(state);
                    return done(Err(error));
                }
                // ORDER: queued under the lock, so that a removal or a move ends the segment after this record.
                let job = Job::Discard { replica: replica.clone(), blocks: vec![block], done: Box::new(done) };
                let queued = volume.small_queue.push(job);
                drop(state);
                if let Err(Rejected(job, error)) = queued {
                    job.reject(error);
                }
            }
            other => done(other.map(drop)),
        }
    }

    /// Adds a whole block in one call.
    ///
    /// # Errors
    /// `BlockDeleted` if it has a tombstone or is present under this epoch or a later one; `Corrupt`, `Overloaded`, and
    /// those of [`Store::discard_attempt`].
    pub(crate) fn restore_whole(
        &self,
        stored: &StoredBlock,
        crcs: Vec<u32>,
        data: Bytes,
        done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        let StoredBlock { block, epoch, .. } = *stored;
        let check = || {
            verify_checksums(block, &data, &crcs)?;
            let (replica, volume) = self.restore_target(block.container())?;
            volume.check_space(&replica, data.len() as u64)?;
            let mut state = replica.state.lock();
            state.check_restore(replica.id)?;
            state.in_flight += 1;
            drop(state);
            Ok((replica, volume))
        };
        let (replica, volume) = match check() {
            Ok(target) => target,
            Err(error) => return done(Err(error)),
        };
        let queue = if data.len() <= super::SMALL_RECORD_MAX { &volume.small_queue } else { &volume.bulk_queue };
        // `seen_before` makes the writer thread check for a tombstone and an older version.
        let durability = Durability::Disk;
        let known = true;
        let done = Box::new(done);
        let job = Job::Put { replica, block, epoch, crcs, data, durability, seen_before: known, done };
        // If the queue refused the job, `done` has received the error.
        let _ = pushed(&self.shared, queue.push(job));
    }

    /// Opens a block for writing in chunks.
    ///
    /// # Errors
    /// `InvalidBlock` if it is present under this epoch or a later one, and those of [`Store::discard_attempt`].
    pub(crate) fn restore_block(&self, block: BlockId, epoch: u32) -> Result<Writer, Error> {
        let (replica, volume) = self.restore_target(block.container())?;
        if volume.index.block(block)?.is_some_and(|row| row.is_final && row.epoch >= epoch) {
            return Err(Error::new(
                ErrorCode::InvalidBlock,
                format!("cannot restore block {block}: it already exists"),
            ));
        }
        let state = Mutex::new(OpenBlockState::new(self.shared.clock.now_ms()));
        let open = Arc::new(OpenBlock { id: block, epoch, durability: Durability::Disk, state });
        Ok(Writer::new(self.shared.clone(), replica, open).restoring())
    }

    /// Ends the segments that a merge wrote to, and raises the revision if it added blocks.
    /// Call [`Store::save_merge`] afterwards.
    ///
    /// # Errors
    /// As [`Store::discard_attempt`].
    pub(crate) fn end_restore(
        &self,
        container: ContainerId,
        has_added: bool,
        done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        if let Some(replica) = self.shared.get(container) {
            let mut state = replica.state.lock();
            state.revision = state.revision.wrapping_add(has_added.into());
        }
        self.shared.changes.record_replica(container);
        match self.restore_target(container) {
            Ok((replica, volume)) => end_segments(&volume, &replica, Box::new(done)),
            Err(error) => done(Err(error)),
        }
    }

    /// Records the new segments in the manifest, so that recovery detects if they are truncated. Blocks on disk I/O.
    ///
    /// # Errors
    /// As [`Store::discard_attempt`].
    pub(crate) fn save_merge(&self, container: ContainerId) -> Result<(), Error> {
        let (replica, volume) = self.restore_target(container)?;
        // Superseded versions and interrupted attempts have left space to reclaim.
        self.shared.schedule_reclaim(container);
        self.shared.save_merged(&volume, &replica)
    }

    /// Reports to the SCM that the merge with this token left nothing to fetch.
    pub(crate) fn report_merged(&self, container: ContainerId, token: u32) {
        if let Some(replica) = self.shared.get(container) {
            replica.state.lock().merged = token;
            self.shared.changes.record_replica(container);
        }
    }
}
