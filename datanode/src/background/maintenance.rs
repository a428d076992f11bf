//! Background maintenance of one disk volume. It closes and removes replicas, verifies blocks that readers reported as
//! corrupt, reclaims space, monitors free space, and flushes the index to keep recovery short.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::{BlockId, ContainerId};
use ozone_common::{Error, ErrorCode};
use ozone_rpc::background::Task;

use super::compaction::{self, ObsoleteSegment, Reclaimable, RewriteCandidate};
use super::scheduled_compaction::ScheduledCompaction;
use crate::format::manifest::Corruption;
use crate::recovery::repair_block_rows;
use crate::replica::close::{self, CloseAttempt};
use crate::replica::registry::Shared;
use crate::replica::relocate::Relocation;
use crate::replica::remove;
use crate::replica_state::{Phase, Replica};
use crate::segment::read::RecordReader;
use crate::segment::verify::{Verifier, VerifyDepth};
use crate::store::CorruptBlock;
use crate::store::shard::update_headroom;
use crate::volume::DiskVolume;
use crate::volume::pressure::Pressure;
use crate::volume::tasks::PendingTasks;

/// Interval between test writes, which detect a failed disk even if no client writes to it.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum interval between checks that the disk is still mounted.
const PRESENCE_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between updates of the space that is kept for repacking.
const HEADROOM_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between checks of free space and of closing replicas.
const TICK: Duration = Duration::from_secs(1);
/// Delay before retrying work that failed because the disk was full.
const RETRY_MS: u64 = 10_000;
/// Maximum live bytes that compaction copies in one tick, so that closing and removing replicas do not wait long.
const REWRITE_BYTES_MAX: u64 = 256 << 20;
/// The index is flushed once its unflushed rows reach this size. This limits how much recovery scans after a crash.
const INDEX_UNFLUSHED_MAX: u64 = 16 << 20;

/// The state of one disk volume's maintenance thread.
pub(crate) struct MaintenanceWorker {
    shared: Arc<Shared>,
    volume: Arc<DiskVolume>,
    task: Arc<Task>,
    /// Replicas that are waiting to close. They are checked on every tick.
    closing: BTreeSet<ContainerId>,
    sparse: BTreeSet<ContainerId>,
    obsolete: Vec<ObsoleteSegment>,
    scheduled: ScheduledCompaction,
    /// Replicas whose compaction failed because the disk was full. They are retried at `retry_ms`.
    deferred: BTreeSet<ContainerId>,
    retry_ms: Option<u64>,
    /// The volume's space pressure at the last tick.
    pressure: Pressure,
    /// Unregistered replicas whose files must still be deleted, each with the earliest time for that in UTC
    /// milliseconds.
    discarded: Vec<(Arc<Replica>, u64)>,
    /// The time of the last test write.
    probed_at: Duration,
    /// The time of the last check that the disk is still mounted.
    present_at: Duration,
    /// The time at which the headroom is next updated.
    headroom_due: Duration,
}

/// Returns whether a short deadline is still ahead. One that is more than an hour ahead came from a wrong clock.
fn is_pending(deadline_ms: u64, now_ms: u64) -> bool {
    deadline_ms > now_ms && deadline_ms - now_ms <= 3_600_000
}

impl MaintenanceWorker {
    pub(crate) fn new(shared: Arc<Shared>, volume: Arc<DiskVolume>) -> Self {
        // Check every replica once, because a crash may have left space to reclaim.
        let sparse = shared.replicas_on(&volume).iter().map(|replica| replica.id).collect();
        let scheduled = ScheduledCompaction::load(&shared, &volume);
        let (closing, deferred) = Default::default();
        let obsolete = Vec::new();
        let discarded = Vec::new();
        let probed_at = shared.clock.boot();
        Self {
            task: Arc::new(shared.add_disk_task("maintenance and compaction", &volume)),
            shared,
            volume,
            closing,
            sparse,
            obsolete,
            scheduled,
            deferred,
            retry_ms: None,
            pressure: Pressure::None,
            discarded,
            probed_at,
            present_at: probed_at,
            headroom_due: Duration::ZERO,
        }
    }

    /// Runs until the store stops or the volume fails.
    pub(crate) fn run(mut self) {
        let task = self.task.clone();
        while self.volume.failure().is_none() {
            let tasks = self.volume.tasks.take(TICK);
            if tasks.stop {
                break;
            }
            task.step_blocking(|| {
                self.tick(tasks);
                Ok(())
            });
        }
        self.shut_down();
    }

    /// Ends maintenance of the volume. If the index is corrupt, marks it to be rebuilt at the next opening.
    pub(crate) fn shut_down(&self) {
        self.volume.mark_index_if_corrupt();
    }

    /// Runs the given tasks and the periodic checks once.
    pub(crate) fn tick(&mut self, tasks: PendingTasks) {
        let shared = self.shared.clone();
        let volume = self.volume.clone();
        let now = shared.clock.boot();
        if now.saturating_sub(self.present_at) >= PRESENCE_INTERVAL {
            self.present_at = now;
            if let Err(error) = volume.check_present() {
                self.handle_error(&error);
            }
        }
        for id in tasks.ended {
            if let Some(replica) = self.replica_on_volume(id) {
                close::finish(&shared, &replica);
                self.sparse.insert(id);
            }
        }
        for id in tasks.removing {
            match shared.get(id) {
                Some(replica) => remove::advance(&shared, &replica),
                // The replica was lost with its disk volume.
                None => remove::notify_waiters(&shared, id, &Ok(())),
            }
        }
        for (block, offset) in tasks.suspects {
            self.verify(block, offset);
        }
        let mut closing = std::mem::take(&mut self.closing);
        closing.extend(tasks.closing);
        closing.retain(|id| {
            self.replica_on_volume(*id)
                .is_some_and(|replica| close::try_close(&shared, &replica) == CloseAttempt::RetryLater)
        });
        self.closing = closing;
        self.sparse.extend(tasks.reclaimable);
        self.discarded.extend(tasks.discarded);
        self.purge_discarded();
        self.reclaim_space();
        for replica in tasks.overdue.into_iter().filter_map(|id| shared.get(id)) {
            self.scheduled.add_overdue(&replica);
        }
        if volume.failure().is_none()
            && let Err(error) = self.scheduled.tick(&shared, &volume, &mut self.obsolete)
        {
            self.handle_error(&error);
        }
        if volume.failure().is_none()
            && let Err(error) = self.check_volume()
        {
            self.handle_error(&error);
        }
    }

    /// Shows an error in the task list, and takes the volume out of use unless the error is transient.
    fn handle_error(&self, error: &Error) {
        self.task.fail_item(&error.message);
        self.shared.handle_disk_error(&self.volume, error);
    }

    fn check_volume(&mut self) -> Result<(), Error> {
        let volume = &self.volume;
        let now = self.shared.clock.boot();
        // This also covers corruption that only a read has encountered.
        if volume.index.is_corrupt() {
            return Err(volume.error("the block index is corrupt; `ozone admin datanode disk enable` rebuilds it"));
        }
        if now >= self.headroom_due {
            self.headroom_due = now + HEADROOM_INTERVAL;
            update_headroom(&self.shared, volume);
        }
        volume.refresh_space(now).map_err(|error| volume.error(format_args!("failed to query free space: {error}")))?;
        if now.saturating_sub(self.probed_at) >= PROBE_INTERVAL {
            self.probed_at = now;
            volume.probe()?;
        }
        if volume.index.store().unflushed_bytes() >= INDEX_UNFLUSHED_MAX { volume.flush_index(now) } else { Ok(()) }
    }

    /// Returns a container's replica if it is on this disk volume.
    fn replica_on_volume(&self, container: ContainerId) -> Option<Arc<Replica>> {
        self.shared.get(container).filter(|replica| replica.volume == self.volume.number)
    }

    /// Deletes the files of discarded replicas that are due. If the disk is full, the next tick retries.
    fn purge_discarded(&mut self) {
        let shared = &self.shared;
        let volume = &self.volume;
        let now_ms = self.shared.clock.now_ms();
        let mut discarded = std::mem::take(&mut self.discarded);
        discarded.retain(|(replica, from_ms)| {
            if is_pending(*from_ms, now_ms) || volume.failure().is_some() {
                return true;
            }
            let outcome = remove::purge(shared, volume, replica);
            outcome.inspect_err(|error| self.handle_error(error)).is_err()
        });
        self.discarded = discarded;
    }

    fn reclaim_space(&mut self) {
        let shared = self.shared.clone();
        let volume = self.volume.clone();
        let now_ms = self.shared.clock.now_ms();
        let is_retry = self.retry_ms.take_if(|retry_ms| !is_pending(*retry_ms, now_ms)).is_some();
        if is_retry {
            self.sparse.append(&mut self.deferred);
        }
        let pressure = volume.pressure();
        if std::mem::replace(&mut self.pressure, pressure) < pressure {
            // Dead space that was not worth a rewrite may be now.
            self.sparse.extend(shared.replicas_on(&volume).iter().map(|replica| replica.id));
        }
        if volume.failure().is_some() || self.sparse.is_empty() && self.obsolete.is_empty() && !is_retry {
            return;
        }
        let _compacting = volume.compacting.lock();
        // Skip the replica that is moving to another volume. It is scheduled again when the move ends.
        let moving = shared.relocation.lock().as_ref().map(Relocation::container);
        let mut found = Reclaimable::default();
        for id in std::mem::take(&mut self.sparse).into_iter().filter(|id| Some(*id) != moving) {
            let Some(replica) = self.replica_on_volume(id) else { continue };
            compaction::find_reclaimable(&shared, &volume, &replica, pressure, &self.obsolete, &mut found);
        }
        self.rewrite(found.candidates);
        let punched = loop {
            match compaction::punch_holes(&shared, &volume, moving) {
                Ok(true) => {}
                punched => break punched,
            }
        };
        if let Err(error) = punched {
            self.handle_reclaim_error(&error);
        }
        let is_due = |segment: &mut ObsoleteSegment| now_ms.abs_diff(segment.since_ms) >= pressure.linger_ms();
        found.dead.extend(self.obsolete.extract_if(.., is_due));
        // A replica that was removed or moved to another volume has no segments here any more.
        found.dead.retain(|segment| shared.is_current(&segment.replica));
        self.obsolete.extend(found.dead.extract_if(.., |segment| Some(segment.replica.id) == moving));
        if let Err(error) = compaction::remove_segments(&shared, &volume, &found.dead) {
            self.handle_error(&error);
            // If the disk was full, the removal is retried on a later tick.
            self.obsolete.extend(found.dead);
        } else if !found.dead.is_empty() {
            // The freed space may be enough for the deferred rewrites.
            self.sparse.append(&mut self.deferred);
        }
    }

    /// Rewrites the sparsest segments first, because each one frees space for the next.
    fn rewrite(&mut self, mut candidates: Vec<RewriteCandidate>) {
        candidates.sort_by_key(RewriteCandidate::live_ppm);
        let mut copied = 0;
        let mut refused_bytes = u64::MAX;
        for candidate in candidates {
            let id = candidate.replica.id;
            let live = candidate.segment.row.live;
            // Using the reserve stops writes; unless the volume is full, wait for the space of earlier rewrites.
            let must_wait =
                self.pressure != Pressure::Full && live > self.volume.available() && !self.obsolete.is_empty();
            if live >= refused_bytes {
                self.deferred.insert(id);
            } else if must_wait || copied >= REWRITE_BYTES_MAX || self.volume.failure().is_some() {
                self.sparse.insert(id);
            } else if let Err(error) = compaction::rewrite(&self.shared, &self.volume, &candidate, &mut self.obsolete) {
                self.handle_reclaim_error(&error);
                self.deferred.insert(id);
                refused_bytes = live;
            } else {
                copied += live;
            }
        }
    }

    /// Handles an error from reclaiming space. A disk failure takes the volume out of use. If the disk is only full,
    /// the work is retried later, even if no further delete arrives.
    fn handle_reclaim_error(&mut self, error: &Error) {
        self.handle_error(error);
        let retry_ms = self.shared.clock.now_ms() + RETRY_MS;
        self.retry_ms.get_or_insert(retry_ms);
    }

    /// Verifies a block that was reported as corrupt, and quarantines its replica if the report is correct.
    fn verify(&self, block: BlockId, offset: u64) {
        let Some(replica) = self.replica_on_volume(block.container()) else { return };
        let volume = &*self.volume;
        // A delete or a seal during the check makes the block's rows look inconsistent.
        let found = volume.index.block(block).and_then(|before| {
            let problem = find_corruption(volume, &replica, block)?;
            Ok((problem, before, volume.index.block(block)?))
        });
        match found.map(|(problem, before, after)| problem.filter(|_| before == after)) {
            Ok(None) => {
                tracing::warn!(
                    %block,
                    offset,
                    "a block reported as corrupt is intact or deleted; it may have been corrupted in transit"
                );
            }
            Ok(Some(problem)) if self.try_repair_index(&replica, block) => {
                tracing::warn!(%block, problem, "rebuilt the corrupt index rows of a block from the segments");
            }
            Ok(Some(problem)) => {
                tracing::error!(%block, problem, "a block is corrupt; quarantining its replica");
                metrics::counter!("ozone_datanode_corrupt_blocks_total").increment(1);
                self.shared.changes.record_corrupt_block(CorruptBlock { block, description: problem.clone() });
                self.shared.quarantine(volume, &replica, Corruption::in_data(format!("block {block}: {problem}")));
            }
            Err(error) => self.handle_error(&error),
        }
    }

    /// Tries to repair a block by rebuilding its index rows. Returns `true` if only the index was wrong and is now
    /// correct.
    ///
    /// The repair reads all record headers of the container. It is therefore skipped if only the payload is corrupt, or
    /// if the replica is already going to be replaced.
    fn try_repair_index(&self, replica: &Replica, block: BlockId) -> bool {
        let is_closed_and_healthy = {
            let state = replica.state.lock();
            state.phase == Phase::Closed && state.corruption.is_none()
        };
        let is_corrupt = |depth| verify_on_disk(&self.volume, replica, block, depth).map(|found| found.is_some());
        let repair = || -> Result<bool, Error> {
            Ok(is_corrupt(VerifyDepth::Header)?
                && repair_block_rows(&self.volume, replica, block)?
                && !is_corrupt(VerifyDepth::All)?)
        };
        is_closed_and_healthy
            && repair().unwrap_or_else(|error| {
                tracing::warn!(%block, %error, "failed to search the segments for the records of a corrupt block");
                false
            })
    }
}

/// Verifies a final block as it is stored on disk, and describes the first problem found.
///
/// # Errors
/// `VolumeFailed`.
fn verify_on_disk(
    volume: &DiskVolume,
    replica: &Replica,
    block: BlockId,
    depth: VerifyDepth,
) -> Result<Option<String>, Error> {
    let Some(row) = volume.index.block(block)?.filter(|row| row.is_final) else { return Ok(None) };
    let source = RecordReader { volume, replica };
    let mut checker = Verifier::new(depth);
    let mut check = || -> Result<Option<String>, Error> {
        for record in source.records(block, &row)? {
            if let Some(problem) = checker.verify_record(&source, block, &record)? {
                return Ok(Some(problem));
            }
        }
        Ok(None)
    };
    match check() {
        Err(error) if error.code == ErrorCode::Corrupt => Ok(Some(error.message)),
        found => found,
    }
}

/// Verifies a final block and describes the first problem found. Checks the block first as readers get it, possibly
/// from the page cache, and then as it is stored on disk.
///
/// # Errors
/// `VolumeFailed`.
pub(crate) fn find_corruption(volume: &DiskVolume, replica: &Replica, block: BlockId) -> Result<Option<String>, Error> {
    let Some(row) = volume.index.block(block)?.filter(|row| row.is_final) else { return Ok(None) };
    let source = RecordReader { volume, replica };
    let check_cached = || -> Result<Option<String>, Error> {
        for record in source.records(block, &row)? {
            let header = source.read_header(block, record.location, record.length)?;
            if let Some(at) = source.first_corrupt_window(&header)? {
                return Ok(Some(format!("checksum mismatch at offset {}", record.offset + at)));
            }
        }
        Ok(None)
    };
    match check_cached() {
        Ok(None) => verify_on_disk(volume, replica, block, VerifyDepth::All),
        Err(error) if error.code == ErrorCode::Corrupt => Ok(Some(error.message)),
        found => found,
    }
}
