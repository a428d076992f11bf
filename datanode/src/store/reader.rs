//! Reads a range of a block.

use std::sync::Arc;

use ozone_common::id::BlockId;
use ozone_common::{Error, ErrorCode};
use tokio::sync::OwnedSemaphorePermit;

use super::{Read, ReadChunk, Store};
use crate::replica::registry::Shared;
use crate::replica_state::Replica;
use crate::segment::read::{BlockReader, Wait};
use crate::volume::DiskVolume;

/// A read in progress, which returns its chunks in order.
pub struct ReadPlan {
    shared: Arc<Shared>,
    plan: BlockReader,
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
    pub fn next_cached(&mut self, buffer: Option<&mut [u8]>) -> Result<Option<ReadChunk>, Error> {
        let chunk = self.plan.next_cached(buffer);
        chunk.inspect_err(|error| self.verify_after_error(error))
    }

    /// Waits for a permit to read from the disk. Each volume limits its concurrent blocking reads.
    ///
    /// # Errors
    /// `VolumeFailed`.
    pub async fn acquire_disk_permit(&self) -> Result<OwnedSemaphorePermit, Error> {
        self.plan.volume().acquire_read_permit().await
    }

    /// Waits until the block's volume fails, and returns its error. The caller must then drop the plan, because it
    /// keeps the volume from closing. cancel-safe.
    pub(crate) async fn wait_for_failure(&self) -> Error {
        self.plan.volume().wait_for_failure().await
    }

    /// Keeps the data in the page cache or out of it, because it is known whether it will be read again soon.
    pub(crate) fn set_cached(&mut self, is_cached: bool) {
        self.plan.set_cached(is_cached);
    }

    /// Returns the next chunk like [`ReadPlan::next_cached`], but blocks on the disk if necessary.
    ///
    /// # Errors
    /// The same as [`ReadPlan::next_cached`].
    pub fn next_blocking(&mut self, buffer: Option<&mut [u8]>) -> Result<ReadChunk, Error> {
        let chunk = self.plan.next_blocking(buffer);
        chunk.inspect_err(|error| self.verify_after_error(error))
    }

    /// Schedules the block for verification if the error suggests corruption or a disk failure.
    fn verify_after_error(&self, error: &Error) {
        if matches!(error.code, ErrorCode::Corrupt | ErrorCode::VolumeFailed) {
            self.shared.schedule_verification(self.plan.block(), 0);
        }
    }
}

impl Store {
    /// Plans a read of a final block. Blocks on the disk if its index rows are not cached.
    ///
    /// # Errors
    /// `BlockNotFound` if the block is missing, is another shard, is not final, has a lower epoch or is too short.
    /// `InvalidArgument` if the range is outside the block. `VolumeFailed`.
    pub fn read(&self, read: Read) -> Result<ReadPlan, Error> {
        self.plan_read(read, Wait::Yes)?.ok_or_else(|| Error::internal("a blocking lookup reported a cache miss"))
    }

    /// Works like [`Store::read`], but returns `None` instead of blocking.
    pub(crate) fn read_cached(&self, read: Read) -> Result<Option<ReadPlan>, Error> {
        self.plan_read(read, Wait::No)
    }

    /// Runs [`Store::read`] on a blocking thread, with one of the volume's permits for reads. cancel-safe.
    pub(crate) async fn read_uncached(self: Arc<Self>, read: Read) -> Result<ReadPlan, Error> {
        let (_, volume) = self.read_source(read.block)?;
        let permit = volume.acquire_read_permit().await?;
        let lookup = tokio::task::spawn_blocking(move || {
            let _guards = (permit, volume.io_tracker.begin());
            self.read(read)
        });
        lookup.await.map_err(|error| Error::internal(format!("failed to look up block {}: {error}", read.block)))?
    }

    /// Returns the replica and the volume that should have `block`.
    fn read_source(&self, block: BlockId) -> Result<(Arc<Replica>, Arc<DiskVolume>), Error> {
        let not_found = || match self.shared.lost_replica_error(block.container()) {
            Some(error) => error,
            None => Error::new(ErrorCode::BlockNotFound, format!("block {block}: container replica not found")),
        };
        let replica = self.shared.get(block.container()).ok_or_else(not_found)?;
        let volume = self.shared.volume_of(&replica)?;
        Ok((replica, volume))
    }

    fn plan_read(&self, read: Read, wait: Wait) -> Result<Option<ReadPlan>, Error> {
        let block = read.block;
        let (replica, volume) = self.read_source(block)?;
        // A replica that was created by a delete does not know its shard number, and reports 0.
        if read.shard != 0 && ![0, read.shard].contains(&replica.member_position(self.shared.datanode)) {
            let text = format!("block {block}: shard {} not found on this datanode", read.shard);
            return Err(Error::new(ErrorCode::BlockNotFound, text));
        }
        // The local replica may be a placeholder that only stores deletes for a failed disk.
        let plan = BlockReader::new(volume, replica, &read, wait).map_err(|error| {
            match self.shared.lost_replica_error(block.container()) {
                Some(lost) if error.code == ErrorCode::BlockNotFound => lost,
                _ => error,
            }
        })?;
        Ok(plan.map(|plan| ReadPlan { shared: self.shared.clone(), plan }))
    }
}
