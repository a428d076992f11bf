//! Whole replicas: listed for a copy, made by one, and removed.
//!
//! A replica that is being copied here takes blocks like an open one, under whatever epochs they have, and is told to nobody until it is whole. One that is removed takes
//! nothing more, lets the lanes end what they have of it, and goes by one rename of its folder.

use ozone_common::id::{BlockId, ContainerId};
use ozone_common::{Error, ErrorCode};

use super::{LocalRange, NewReplica, Store};
use crate::format::manifest::Damage;
use crate::replica::remove;
use crate::replica_state::{Leaving, Phase};

/// A block of a CLOSED replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredBlock {
    /// Which.
    pub block: BlockId,
    /// The epoch it was written, or sealed, under.
    pub epoch: u32,
    /// Bytes.
    pub length: u32,
    /// CRC32C of these.
    pub crc32c: u32,
}

/// Blocks of a CLOSED replica, by local number, and what was deleted among them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BlockPage {
    /// Live blocks.
    pub blocks: Vec<StoredBlock>,
    /// Deleted ones.
    pub deleted: Vec<LocalRange>,
    /// Where the next page begins; `None` = this was the last.
    pub next: Option<u32>,
    /// The replica may have lost blocks that are not listed.
    pub is_damaged: bool,
}

pub(super) fn missing(container: ContainerId) -> Error {
    Error::new(ErrorCode::ContainerNotFound, format!("no replica of container {container} is here"))
}

impl Store {
    /// Lists at most `limit` blocks, and as many deleted ranges, from local number `first` on.
    ///
    /// # Errors
    /// `ContainerNotFound`; `ContainerNotOpen` where the replica is not CLOSED, so that it may still change; `VolumeFailed`.
    pub fn list_blocks(&self, container: ContainerId, first: u32, limit: usize) -> Result<BlockPage, Error> {
        let replica = self.shared.get(container).ok_or_else(|| missing(container))?;
        let volume = self.shared.volume_of(&replica)?;
        let is_damaged = {
            let state = replica.state.lock();
            // One that is quarantined takes nothing more either.
            if state.phase != Phase::Closed && state.unhealthy.is_none() {
                let text = format!("the replica of container {container} is not closed here");
                return Err(Error::new(ErrorCode::ContainerNotOpen, text));
            }
            state.unhealthy.as_ref().is_some_and(|damage| !damage.lists_all)
        };
        // Nor does one know that was made here because another, with its disk, was gone.
        let is_damaged = is_damaged || replica.is_hollow() || self.shared.lost_volume(container).is_some();
        let mut rows = volume.index.final_blocks(container, first, limit + 1)?;
        let mut next = rows.get(limit).map(|(block, _)| block.local());
        let end = next.unwrap_or(1 << ozone_common::id::LOCAL_BITS);
        let start = container.block(first).ok_or_else(|| Error::invalid(format!("local number {first}")))?;
        let mut deleted = volume.index.tombstones(start, end.saturating_sub(start.local()))?;
        // Between blocks there may be any number of ranges, apart by ids that were never used.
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
            is_damaged,
        })
    }

    /// What is here of a container: nothing, a whole replica, or something else.
    pub(crate) fn standing(&self, container: ContainerId) -> Standing {
        let Some(replica) = self.shared.get(container) else { return Standing::Absent };
        let state = replica.state.lock();
        match state.phase == Phase::Closed && state.unhealthy.is_none() && state.leaving == Leaving::No {
            true => Standing::Closed,
            false => Standing::Broken,
        }
    }

    /// Which shard the replica is, from 1; 0 = a whole copy, or not known.
    pub(crate) fn shard(&self, container: ContainerId) -> u32 {
        self.shared.get(container).map_or(0, |replica| replica.place(self.shared.datanode))
    }

    /// Returns the number of live blocks in the local replica of a container.
    pub(crate) fn block_count(&self, container: ContainerId) -> u64 {
        self.shared.get(container).map_or(0, |replica| replica.totals.lock().counts.blocks)
    }

    /// Whether a disk volume has room for a copy of so many bytes, once what is here of its container is gone.
    pub(crate) fn has_room_for(&self, container: ContainerId, bytes: u64) -> bool {
        let here = self.shared.get(container).map(|replica| (replica.volume, replica.totals.lock().counts.used));
        // Of one that is into its reserve nobody knows by how much.
        self.shared.volumes().filter(|volume| volume.failure().is_none() && volume.available() > 0).any(|volume| {
            let freed = here.filter(|(on, _)| *on == volume.number).map_or(0, |(_, used)| used);
            volume.available().saturating_add(freed) >= bytes
        })
    }

    /// Begins a copy of a container of about so many bytes; its blocks come by [`Store::put_small`] and [`Store::open_block`].
    ///
    /// # Errors
    /// `InvalidArgument` where a replica is here; `DiskFull`, `VolumeFailed`.
    pub(crate) fn begin_import(&self, container: ContainerId, bytes: u64, new: NewReplica<'_>) -> Result<(), Error> {
        if self.shared.get(container).is_some() {
            return Err(Error::invalid(format!("a replica of container {container} is here already")));
        }
        let (roomy, others): (Vec<_>, Vec<_>) =
            self.shared.places(container).into_iter().partition(|volume| volume.available() >= bytes);
        // What was just removed may not show as room yet.
        let replica = self.shared.begin(container, 0, new, if roomy.is_empty() { others } else { roomy })?;
        let mut state = replica.state.lock();
        (state.phase, state.importing) = (Phase::Open, true);
        Ok(())
    }

    /// All that was deleted of the replica that is here.
    ///
    /// # Errors
    /// `VolumeFailed`.
    pub(crate) fn deleted(&self, container: ContainerId) -> Result<Vec<LocalRange>, Error> {
        let Some(replica) = self.shared.get(container) else { return Ok(Vec::new()) };
        self.shared.volume_of(&replica)?.index.deleted(container)
    }

    /// No more blocks come: the copy is closed, and told to the SCM. Where it has a `flaw` it is UNHEALTHY.
    ///
    /// # Errors
    /// As [`Store::close_container`].
    pub(crate) fn end_import(&self, container: ContainerId, epoch: u32, flaw: Option<String>) -> Result<(), Error> {
        let replica = self.shared.get(container).ok_or_else(|| missing(container))?;
        {
            let mut state = replica.state.lock();
            // ORDER: both at once, so that nobody is told of it as a sound one.
            state.importing = false;
            if let Some(why) = flaw {
                state.unhealthy = Some(Damage::of_index(why));
            }
        }
        self.shared.is_back(container);
        self.begin_close(container, epoch, &[])
    }

    /// Removes a replica with all that is in it. Answered once it is gone for good; one that is not here is.
    ///
    /// # Errors
    /// `VolumeFailed`.
    pub fn remove(&self, container: ContainerId, done: impl FnOnce(Result<(), Error>) + Send + 'static) {
        let Some(replica) = self.shared.get(container) else { return done(Ok(())) };
        if let Err(error) = self.shared.volume_of(&replica) {
            return done(Err(error));
        }
        remove::ask(&self.shared, &replica, Box::new(done));
    }
}

/// See [`Store::standing`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Standing {
    /// There is no replica.
    Absent,
    /// One that is CLOSED and sound.
    Closed,
    /// One that was never completed, or is damaged.
    Broken,
}
