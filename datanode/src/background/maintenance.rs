//! Background maintenance of one disk volume. It closes and removes replicas, verifies blocks that readers reported as
//! corrupt, reclaims space, monitors free space, and flushes the index to keep recovery short.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::{BlockId, ContainerId};
use ozone_common::{Error, ErrorCode};

use super::compaction::{self, Candidate, Doomed, Sparse};
use crate::format::manifest::Damage;
use crate::recovery::mend;
use crate::replica::close::{self, Look};
use crate::replica::registry::Shared;
use crate::replica::relocate::Relocation;
use crate::replica::remove;
use crate::replica_state::{Phase, Replica};
use crate::segment::read::Source;
use crate::segment::verify::{Checker, Depth};
use crate::store::CorruptBlock;
use crate::volume::DiskVolume;
use crate::volume::pressure::Pressure;
use crate::volume::tasks::Todo;

/// Interval between test writes, which detect a failed disk even if no client writes to it.
const PROBE_EVERY: Duration = Duration::from_secs(60);
/// Interval between checks of free space and of closing replicas.
const TICK: Duration = Duration::from_secs(1);
/// Delay before retrying work that failed because the disk was full.
const RETRY_MS: u64 = 10_000;
/// Maximum live bytes that compaction copies in one tick, so that closing and removing replicas do not wait long.
const REWRITE_BYTES_MAX: u64 = 256 << 20;
/// The index is flushed once its unflushed rows reach this size. This limits how much recovery scans after a crash.
const INDEX_UNFLUSHED_MAX: u64 = 16 << 20;

/// The state of one disk volume's maintenance thread.
pub(crate) struct Upkeep {
    shared: Arc<Shared>,
    pub(crate) volume: Arc<DiskVolume>,
    /// Replicas that are waiting to close. They are checked on every tick.
    closing: BTreeSet<ContainerId>,
    sparse: BTreeSet<ContainerId>,
    doomed: Vec<Doomed>,
    /// Replicas whose compaction failed because the disk was full. They are retried at `retry_ms`.
    refused: BTreeSet<ContainerId>,
    retry_ms: Option<u64>,
    /// The volume's space pressure at the last tick.
    pressure: Pressure,
    /// Unregistered replicas whose files must still be deleted, each with the earliest time for that in UTC
    /// milliseconds.
    discarded: Vec<(Arc<Replica>, u64)>,
    /// The time of the last test write.
    probed: Duration,
}

/// Returns whether a short deadline is still ahead. One that is more than an hour ahead came from a wrong clock.
fn is_pending(deadline_ms: u64, now_ms: u64) -> bool {
    deadline_ms > now_ms && deadline_ms - now_ms <= 3_600_000
}

impl Upkeep {
    pub(crate) fn new(shared: Arc<Shared>, volume: Arc<DiskVolume>) -> Self {
        // Check every replica once, because a crash may have left space to reclaim.
        let here = shared.all().into_iter().filter(|replica| replica.volume == volume.number);
        let sparse = here.map(|replica| replica.id).collect();
        let (closing, refused) = Default::default();
        let (doomed, discarded, probed) = (Vec::new(), Vec::new(), shared.clock.boot());
        Self {
            shared,
            volume,
            closing,
            sparse,
            doomed,
            refused,
            retry_ms: None,
            pressure: Pressure::None,
            discarded,
            probed,
        }
    }

    /// Runs until the store stops or the volume fails.
    pub(crate) fn run(mut self) {
        while self.volume.failure().is_none() {
            let todo = self.volume.todo.take(TICK);
            if todo.stop {
                break;
            }
            self.turn(todo);
        }
        self.end();
    }

    /// Ends maintenance of the volume. If the index is corrupt, marks it to be rebuilt at the next startup.
    pub(crate) fn end(&self) {
        self.volume.mark_rotten_index();
    }

    /// Runs the given tasks and the periodic checks once.
    pub(crate) fn turn(&mut self, todo: Todo) {
        let (shared, volume) = (self.shared.clone(), self.volume.clone());
        for id in todo.ended {
            if let Some(replica) = self.here(id) {
                close::finish(&shared, &replica);
                self.sparse.insert(id);
            }
        }
        for id in todo.leaving {
            match shared.get(id) {
                Some(replica) => remove::go_on(&shared, &replica),
                // The replica was lost with its disk volume.
                None => remove::told(&shared, id, &Ok(())),
            }
        }
        for (block, offset) in todo.suspects {
            self.verify(block, offset);
        }
        let mut closing = std::mem::take(&mut self.closing);
        closing.extend(todo.closing);
        closing.retain(|id| self.here(*id).is_some_and(|replica| close::try_close(&shared, &replica) == Look::Later));
        self.closing = closing;
        self.sparse.extend(todo.sparse);
        self.discarded.extend(todo.discarded);
        self.take_away_discarded();
        self.give_back();
        if volume.failure().is_none()
            && let Err(error) = self.watch()
        {
            shared.fail(&volume, &error);
        }
    }

    fn watch(&mut self) -> Result<(), Error> {
        let (volume, now) = (&self.volume, self.shared.clock.boot());
        // This also covers corruption that only a read has encountered.
        if volume.index.is_rotten() {
            return Err(volume.error("the block index is corrupt; restart the datanode to rebuild it"));
        }
        volume.refresh_space(now).map_err(|error| volume.error(format_args!("failed to query free space: {error}")))?;
        if now.saturating_sub(self.probed) >= PROBE_EVERY {
            self.probed = now;
            volume.probe()?;
        }
        if volume.index.store().unflushed_bytes() >= INDEX_UNFLUSHED_MAX { volume.flush_index(now) } else { Ok(()) }
    }

    /// Returns a container's replica if it is on this disk volume.
    fn here(&self, container: ContainerId) -> Option<Arc<Replica>> {
        self.shared.get(container).filter(|replica| replica.volume == self.volume.number)
    }

    /// Deletes the files of discarded replicas that are due. If the disk is full, the next tick retries.
    fn take_away_discarded(&mut self) {
        let (shared, volume, now_ms) = (&self.shared, &self.volume, self.shared.clock.now_ms());
        self.discarded.retain(|(replica, from_ms)| {
            if is_pending(*from_ms, now_ms) || volume.failure().is_some() {
                return true;
            }
            let outcome = remove::take_away(shared, volume, replica);
            outcome.inspect_err(|error| shared.fail(volume, error)).is_err()
        });
    }

    fn give_back(&mut self) {
        let (shared, volume, now_ms) = (self.shared.clone(), self.volume.clone(), self.shared.clock.now_ms());
        let is_retry = self.retry_ms.take_if(|retry_ms| !is_pending(*retry_ms, now_ms)).is_some();
        if is_retry {
            self.sparse.append(&mut self.refused);
        }
        let pressure = volume.pressure();
        if std::mem::replace(&mut self.pressure, pressure) < pressure {
            // Dead space that was not worth a rewrite may be now.
            let here = shared.all().into_iter().filter(|replica| replica.volume == volume.number);
            self.sparse.extend(here.map(|replica| replica.id));
        }
        if volume.failure().is_some() || self.sparse.is_empty() && self.doomed.is_empty() && !is_retry {
            return;
        }
        let _compacting = volume.compacting.lock();
        // Skip the replica that is moving to another volume. It is scheduled again when the move ends.
        let held = shared.relocation.lock().as_ref().map(Relocation::container);
        let mut found = Sparse::default();
        for id in std::mem::take(&mut self.sparse).into_iter().filter(|id| Some(*id) != held) {
            let Some(replica) = self.here(id) else { continue };
            compaction::survey(&shared, &volume, &replica, pressure, &self.doomed, &mut found);
        }
        self.rewrite(found.candidates);
        let punched = loop {
            match compaction::punch(&shared, &volume, held) {
                Ok(true) => {}
                punched => break punched,
            }
        };
        if let Err(error) = punched {
            self.failed(&error);
        }
        let is_due = |doomed: &mut Doomed| now_ms.abs_diff(doomed.since_ms) >= pressure.linger_ms();
        found.dead.extend(self.doomed.extract_if(.., is_due));
        // A replica that was removed or moved to another volume has no segments here any more.
        found.dead.retain(|doomed| shared.is_current(&doomed.replica));
        self.doomed.extend(found.dead.extract_if(.., |doomed| Some(doomed.replica.id) == held));
        if let Err(error) = compaction::remove(&shared, &volume, &found.dead) {
            shared.fail(&volume, &error);
            // If the disk was full, the removal is retried on a later tick.
            self.doomed.extend(found.dead);
        } else if !found.dead.is_empty() {
            // The freed space may be enough for the deferred rewrites.
            self.sparse.append(&mut self.refused);
        }
    }

    /// Rewrites the sparsest segments first, because each one frees space for the next.
    fn rewrite(&mut self, mut candidates: Vec<Candidate>) {
        candidates.sort_by_key(Candidate::live_ppm);
        let (mut copied, mut refused_bytes) = (0, u64::MAX);
        for candidate in candidates {
            let (id, live) = (candidate.replica.id, candidate.segment.row.live);
            // Using the reserve stops writes; unless the volume is full, wait for the space of earlier rewrites.
            let waits = self.pressure != Pressure::Full && live > self.volume.available() && !self.doomed.is_empty();
            if live >= refused_bytes {
                self.refused.insert(id);
            } else if waits || copied >= REWRITE_BYTES_MAX || self.volume.failure().is_some() {
                self.sparse.insert(id);
            } else if let Err(error) = compaction::rewrite(&self.shared, &self.volume, &candidate, &mut self.doomed) {
                self.failed(&error);
                self.refused.insert(id);
                refused_bytes = live;
            } else {
                copied += live;
            }
        }
    }

    /// Handles an error from reclaiming space. A disk failure takes the volume out of use. If the disk is only full,
    /// the work is retried later, even if no further delete arrives.
    fn failed(&mut self, error: &Error) {
        self.shared.fail(&self.volume, error);
        let retry_ms = self.shared.clock.now_ms() + RETRY_MS;
        self.retry_ms.get_or_insert(retry_ms);
    }

    /// Verifies a block that was reported as corrupt, and quarantines its replica if the report is correct.
    fn verify(&self, block: BlockId, offset: u64) {
        let Some(replica) = self.here(block.container()) else { return };
        let volume = &*self.volume;
        match first_bad(volume, &replica, block) {
            Ok(None) => {
                tracing::warn!(
                    %block,
                    offset,
                    "a block reported as corrupt is intact or deleted; it may have been corrupted in transit"
                );
            }
            Ok(Some(what)) if self.is_mended(&replica, block) => {
                tracing::warn!(%block, what, "rebuilt the corrupt index rows of a block from the segments");
            }
            Ok(Some(what)) => {
                tracing::error!(%block, what, "a block is corrupt; quarantining its replica");
                metrics::counter!("ozone_datanode_corrupt_blocks_total").increment(1);
                self.shared.changes.corrupt(CorruptBlock { block, what: what.clone() });
                self.shared.quarantine(volume, &replica, Damage::of_bytes(format!("block {block}: {what}")));
            }
            Err(error) => self.shared.fail(volume, &error),
        }
    }

    /// Tries to repair a block by rebuilding its index rows. Returns `true` if only the index was wrong and is now
    /// correct.
    ///
    /// The repair reads all record headers of the container. It is therefore skipped if only the payload is corrupt, or
    /// if the replica is already going to be replaced.
    fn is_mended(&self, replica: &Replica, block: BlockId) -> bool {
        let is_kept = {
            let state = replica.state.lock();
            state.phase == Phase::Closed && state.unhealthy.is_none()
        };
        let is_wrong = |depth| first_wrong(&self.volume, replica, block, depth).map(|found| found.is_some());
        let mended = || -> Result<bool, Error> {
            Ok(is_wrong(Depth::Header)? && mend(&self.volume, replica, block)? && !is_wrong(Depth::All)?)
        };
        is_kept
            && mended().unwrap_or_else(|error| {
                tracing::warn!(%block, %error, "failed to search the segments for the records of a corrupt block");
                false
            })
    }
}

/// Verifies a final block as it is stored on disk, and describes the first problem found.
///
/// # Errors
/// `VolumeFailed`.
fn first_wrong(volume: &DiskVolume, replica: &Replica, block: BlockId, depth: Depth) -> Result<Option<String>, Error> {
    let Some(row) = volume.index.block(block)?.filter(|row| row.is_final) else { return Ok(None) };
    let source = Source { volume, replica };
    let mut checker = Checker::new(depth);
    let mut look = || -> Result<Option<String>, Error> {
        for record in source.records(block, &row)? {
            if let Some(what) = checker.record(&source, block, &record)? {
                return Ok(Some(what));
            }
        }
        Ok(None)
    };
    match look() {
        Err(error) if error.code == ErrorCode::Corrupt => Ok(Some(error.message)),
        found => found,
    }
}

/// Verifies a final block and describes the first problem found. Checks the block first as readers get it, possibly
/// from the page cache, and then as it is stored on disk.
///
/// # Errors
/// `VolumeFailed`.
pub(crate) fn first_bad(volume: &DiskVolume, replica: &Replica, block: BlockId) -> Result<Option<String>, Error> {
    let Some(row) = volume.index.block(block)?.filter(|row| row.is_final) else { return Ok(None) };
    let source = Source { volume, replica };
    let as_read = || -> Result<Option<String>, Error> {
        for record in source.records(block, &row)? {
            let header = source.header(block, record.place, record.length)?;
            if let Some(at) = source.first_bad_window(&header)? {
                return Ok(Some(format!("checksum mismatch at offset {}", record.offset + at)));
            }
        }
        Ok(None)
    };
    match as_read() {
        Ok(None) => first_wrong(volume, replica, block, Depth::All),
        Err(error) if error.code == ErrorCode::Corrupt => Ok(Some(error.message)),
        found => found,
    }
}
