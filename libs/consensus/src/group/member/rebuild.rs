//! Replaces a store that refuses writes because another program filled the disk during a flush.
//!
//! RocksDB resumes only once a whole write buffer fits on the disk, which can be more than the reserve. The store
//! cannot be reopened either, because readers hold it. The member therefore replays its log into a copy of the latest
//! snapshot. The old store serves reads, and is the one that a restart opens, until the copy is complete and durable.

use std::time::Duration;

use ozone_kvstore::Batch;

use super::apply::advance;
use super::{APPLY_BYTES_MAX, Member};
use crate::executor::Executor;
use crate::group::StopReason;
use crate::group::position::Position;

/// How long an idle member waits after a failed rebuild. Each attempt blocks the member's thread.
const REBUILD_PAUSE: Duration = Duration::from_secs(60);

impl<E: Executor> Member<E> {
    /// Writes `batch`, or rebuilds a store that refuses it. The member's position must already include the batch's
    /// entries, because a rebuild reads them from the log.
    pub(super) fn write_or_rebuild(&mut self, batch: &Batch) -> Result<(), StopReason> {
        if !self.try_write_or_rebuild(batch)? {
            // The released space may have let the old store resume.
            self.parts.store.write(batch)?;
        }
        Ok(())
    }

    /// Returns whether the store accepts writes, after rebuilding it if necessary. If not, it still serves reads,
    /// and snapshots are postponed.
    pub(super) fn ensure_writable(&mut self) -> Result<bool, StopReason> {
        let is_writable = self.try_write_or_rebuild(&Batch::new())?;
        if !is_writable {
            self.space.snapshot_retry_at = self.parts.clock.boot() + REBUILD_PAUSE;
        }
        Ok(is_writable)
    }

    fn try_write_or_rebuild(&mut self, batch: &Batch) -> Result<bool, StopReason> {
        match self.parts.store.write(batch).map_err(StopReason::from) {
            Err(error) if error.is_disk_full() => {
                tracing::warn!(group = self.parts.name, %error, "the store refuses writes; rebuilding it");
                self.rebuild_store()
            }
            result => result.map(|()| true),
        }
    }

    /// Returns whether the store was replaced. If not, it is unchanged.
    fn rebuild_store(&mut self) -> Result<bool, StopReason> {
        // That thread may replace the latest snapshot.
        self.join_snapshot_thread();
        // Other programs can take released space, so only a second attempt gets all that can be released.
        for free_bytes in [self.bytes_since_snapshot + self.parts.reserve.slice_bytes(), u64::MAX] {
            let is_reserve_left = self.parts.reserve.ensure_free_keeping_slice(free_bytes);
            let Err(error) = self.stage_current_state() else {
                self.switch_to_staged_store()?;
                tracing::info!(group = self.parts.name, entry = %self.parts.position.last, "rebuilt the store");
                return Ok(true);
            };
            tracing::error!(group = self.parts.name, %error, "failed to rebuild the store");
            self.parts.dirs.discard_staged_store()?;
            if !(error.is_disk_full() && is_reserve_left) {
                break;
            }
        }
        Ok(false)
    }

    /// Stages a durable store at the member's position.
    fn stage_current_state(&self) -> Result<(), StopReason> {
        let parts = &self.parts;
        let dir = parts.dirs.stage_store(parts.dirs.latest_snapshot()?.as_ref())?;
        let store = parts.opener.open(&dir, &parts.tables)?;
        let mut position = Position::read(&*store)?.unwrap_or_else(|| Position::initial(parts.founder));
        loop {
            let entries = parts.log.read(position.index().next(), parts.position.index(), APPLY_BYTES_MAX)?;
            if entries.is_empty() {
                break;
            }
            let mut batch = Batch::new();
            for entry in entries {
                batch.extend(advance(&mut position, entry, None, &parts.tables)?.unwrap_or_default());
            }
            position.write(&mut batch);
            store.write(&batch)?;
        }
        if position != parts.position {
            let text = format!("the snapshot and the log lead to {position:?} instead of {:?}", parts.position);
            return Err(StopReason::Invariant(text));
        }
        Ok(store.flush()?)
    }
}
