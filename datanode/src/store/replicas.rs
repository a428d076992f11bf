//! Operations on whole replicas: listing one for replication, importing one, and removing one.
//!
//! A replica that is being imported accepts blocks like an open replica, under any epoch, and is not reported until it
//! is complete. A replica that is being removed accepts nothing more. It waits for the writer threads to end its
//! segments, and then disappears through a single rename of its directory.

use ozone_common::id::{BlockId, ContainerId};
use ozone_common::{Error, ErrorCode};

use super::{LocalRange, NewReplica, Store};
use crate::format::manifest::Corruption;
use crate::replica::{adopt, remove};
use crate::replica_state::{Phase, Removal};

/// A block of a CLOSED replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredBlock {
    /// The block's ID.
    pub block: BlockId,
    /// The epoch under which the block was written or sealed.
    pub epoch: u32,
    /// Length in bytes.
    pub length: u32,
    /// CRC32C of the whole block.
    pub crc32c: u32,
}

/// One page of a CLOSED replica's blocks and deleted ranges, ordered by local ID.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BlockPage {
    /// Live blocks.
    pub blocks: Vec<StoredBlock>,
    /// Ranges of deleted blocks.
    pub deleted: Vec<LocalRange>,
    /// The local ID at which the next page starts, or `None` if this is the last page.
    pub next: Option<u32>,
    /// Whether the replica may have lost blocks that are not listed.
    pub may_have_lost_blocks: bool,
}

pub(super) fn replica_not_found(container: ContainerId) -> Error {
    Error::new(ErrorCode::ContainerNotFound, format!("container {container} not found on this datanode"))
}

impl Store {
    /// Lists at most `limit` blocks and `limit` deleted ranges, starting at local ID `first`.
    ///
    /// # Errors
    /// `ContainerNotFound`. `ContainerNotOpen` if the replica is not CLOSED and so may still change. `VolumeFailed`.
    pub fn list_blocks(&self, container: ContainerId, first: u32, limit: usize) -> Result<BlockPage, Error> {
        self.list_final_blocks(container, first, limit, false)
    }

    /// Lists blocks like [`Store::list_blocks`]. With `allow_open`, also lists a replica that may still gain blocks.
    pub(crate) fn list_final_blocks(
        &self,
        container: ContainerId,
        first: u32,
        limit: usize,
        allow_open: bool,
    ) -> Result<BlockPage, Error> {
        let replica = self.shared.get(container).ok_or_else(|| replica_not_found(container))?;
        let volume = self.shared.volume_of(&replica)?;
        let may_have_lost_blocks = {
            let state = replica.state.lock();
            // A quarantined replica accepts no more writes either, so it can be listed.
            if !allow_open && state.phase != Phase::Closed && state.corruption.is_none() {
                let text = format!("cannot list container {container}: the replica is not closed");
                return Err(Error::new(ErrorCode::ContainerNotOpen, text));
            }
            state.corruption.as_ref().is_some_and(|corruption| !corruption.index_complete)
        };
        // A placeholder for a replica that was lost with its disk does not know which blocks existed either.
        let may_have_lost_blocks =
            may_have_lost_blocks || replica.is_placeholder() || self.shared.lost_replica_error(container).is_some();
        let mut rows = volume.index.final_blocks(container, first, limit + 1)?;
        let mut next = rows.get(limit).map(|(block, _)| block.local());
        let end = next.unwrap_or(1 << ozone_common::id::LOCAL_BITS);
        let start = container.block(first).ok_or_else(|| Error::invalid(format!("invalid local block ID {first}")))?;
        let mut deleted = volume.index.tombstones(start, end.saturating_sub(start.local()))?;
        // Any number of deleted ranges can lie between two blocks, separated by IDs that were never used.
        next = deleted.get(limit).map(|(first, _)| first.local()).or(next);
        deleted.truncate(limit);
        rows.retain(|(block, _)| next.is_none_or(|next| block.local() < next));
        let stored = |(block, row): (BlockId, crate::format::row::BlockRow)| StoredBlock {
            block,
            epoch: row.epoch,
            length: row.length,
            crc32c: row.crc,
        };
        Ok(BlockPage {
            blocks: rows.into_iter().map(stored).collect(),
            deleted: deleted.into_iter().map(|(first, count)| LocalRange { first: first.local(), count }).collect(),
            next,
            may_have_lost_blocks,
        })
    }

    /// Returns whether the local replica of a container is absent, closed and healthy, or neither.
    pub(crate) fn replica_condition(&self, container: ContainerId) -> ReplicaCondition {
        let Some(replica) = self.shared.get(container) else { return ReplicaCondition::Absent };
        let state = replica.state.lock();
        match state.phase == Phase::Closed && state.corruption.is_none() && state.removal == Removal::NotRequested {
            true => ReplicaCondition::Closed,
            false => ReplicaCondition::Broken,
        }
    }

    /// Returns the local replica's shard number, counted from 1. Returns 0 for a full replica, or if it is unknown.
    pub(crate) fn shard(&self, container: ContainerId) -> u32 {
        self.shared.get(container).map_or(0, |replica| replica.member_position(self.shared.datanode))
    }

    /// Returns the number of live blocks in the local replica of a container.
    pub(crate) fn block_count(&self, container: ContainerId) -> u64 {
        self.shared.get(container).map_or(0, |replica| replica.totals.lock().counts.blocks)
    }

    /// Returns whether some disk volume has `bytes` of free space for an import, counting the space that removing the
    /// current replica would free.
    pub(crate) fn has_space_for(&self, container: ContainerId, bytes: u64) -> bool {
        let existing = self.shared.get(container).map(|replica| (replica.volume, replica.totals.lock().counts.used));
        // Skip volumes without free space, because it is unknown how much of their reserve they have used.
        let working = self.shared.volumes().filter(|volume| volume.failure().is_none() && !volume.is_draining());
        working.filter(|volume| volume.available() > 0).any(|volume| {
            let freed = existing.filter(|(on, _)| *on == volume.number).map_or(0, |(_, used)| used);
            volume.available().saturating_add(freed) >= bytes
        })
    }

    /// Starts to import a replica of about `bytes` bytes. Add its blocks with [`Store::put_small`] and
    /// [`Store::open_block`].
    ///
    /// # Errors
    /// `InvalidArgument` if a replica already exists. `DiskFull`, `VolumeFailed`.
    pub(crate) fn begin_import(
        &self,
        container: ContainerId,
        bytes: u64,
        new_replica: NewReplica<'_>,
    ) -> Result<(), Error> {
        if self.shared.get(container).is_some() {
            return Err(Error::invalid(format!("cannot import container {container}: a replica already exists")));
        }
        let (large_enough, others): (Vec<_>, Vec<_>) =
            self.shared.candidate_volumes(container).into_iter().partition(|volume| volume.available() >= bytes);
        // The space of a replica that was just removed may not show as free yet.
        let replica = self.shared.create_replica(
            container,
            0,
            new_replica,
            if large_enough.is_empty() { others } else { large_enough },
        )?;
        let mut state = replica.state.lock();
        state.phase = Phase::Open;
        state.importing = true;
        Ok(())
    }

    /// Returns all deleted ranges of the local replica.
    ///
    /// # Errors
    /// `VolumeFailed`.
    pub(crate) fn deleted_ranges(&self, container: ContainerId) -> Result<Vec<LocalRange>, Error> {
        let Some(replica) = self.shared.get(container) else { return Ok(Vec::new()) };
        self.shared.volume_of(&replica)?.index.deleted_ranges(container)
    }

    /// Ends an import. The replica is closed and reported to the SCM. If `defect` is given, the replica is UNHEALTHY.
    ///
    /// # Errors
    /// The same as [`Store::close_container`].
    pub(crate) fn end_import(&self, container: ContainerId, epoch: u32, defect: Option<String>) -> Result<(), Error> {
        let replica = self.shared.get(container).ok_or_else(|| replica_not_found(container))?;
        {
            let mut state = replica.state.lock();
            // ORDER: change all under one lock, so that a defective replica is never reported as healthy. With a lower
            // epoch, the SCM could take this copy for a replica that is independent of its source.
            state.importing = false;
            state.epoch = state.epoch.max(epoch);
            if let Some(reason) = defect {
                state.corruption = Some(Corruption::in_index(reason));
            }
        }
        self.shared.clear_lost(container);
        self.begin_close(container, epoch, &[])
    }

    /// Returns whether a disk volume has an unregistered second replica of the container.
    pub(crate) fn has_duplicate(&self, container: ContainerId) -> bool {
        self.shared.volumes().any(|volume| volume.duplicates.lock().contains_key(&container))
    }

    /// Registers the second replica of a container after the first was removed. No replication task may run meanwhile.
    /// Can block.
    ///
    /// # Errors
    /// `VolumeFailed`, `DiskFull`, `Overloaded`.
    pub(crate) fn adopt_duplicate(&self, container: ContainerId) -> Result<(), Error> {
        adopt::adopt_duplicate(&self.shared, container)
    }

    /// Removes a replica with all its blocks. Calls `done` once the removal is durable. Succeeds if there is no
    /// replica.
    ///
    /// # Errors
    /// `VolumeFailed`.
    pub fn remove(&self, container: ContainerId, done: impl FnOnce(Result<(), Error>) + Send + 'static) {
        let Some(replica) = self.shared.get(container) else { return done(Ok(())) };
        if let Err(error) = self.shared.volume_of(&replica) {
            return done(Err(error));
        }
        remove::request(&self.shared, &replica, Box::new(done));
    }
}

/// The result of [`Store::replica_condition`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplicaCondition {
    /// There is no replica.
    Absent,
    /// The replica is CLOSED and healthy.
    Closed,
    /// The replica is incomplete, corrupt or being removed.
    Broken,
}
