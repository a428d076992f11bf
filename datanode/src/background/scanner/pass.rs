//! The progress of a scan over the replicas of a disk volume. It is saved in a file, and resumes after a restart.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::ContainerId;

use crate::replica::registry::Shared;
use crate::replica_state::Replica;
use crate::volume::DiskVolume;

/// Interval between saves of a scan's progress. A restart repeats the work done since the last save.
pub(super) const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// The value of [`Progress::last_scanned`] after a complete pass.
const COMPLETE: u64 = u64::MAX;

/// The saved part of a pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Progress {
    pub started_ms: u64,
    /// ID of the last container that was scanned.
    pub last_scanned: u64,
}

impl Progress {
    /// Loads the saved progress. Returns `None` if the file is missing or invalid.
    fn load(volume: &DiskVolume, file: &str) -> Option<Self> {
        let bytes = volume.disk.read(&volume.path.join(file)).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        let mut numbers = text.split_whitespace().map_while(|number| number.parse().ok());
        Some(Self { started_ms: numbers.next()?, last_scanned: numbers.next()? })
    }

    fn save(self, volume: &DiskVolume, file: &str) {
        let text = format!("{} {}\n", self.started_ms, self.last_scanned);
        if let Err(error) = volume.disk.write_atomic(&volume.path.join(file), text.as_bytes()) {
            tracing::debug!(
                volume = %volume.path.display(),
                %error,
                "failed to save scan progress; a restart will repeat part of the scan"
            );
        }
    }
}

/// The next step of a scan.
pub(super) enum Step {
    /// Scan this replica, and then call [`Pass::advance`].
    Scan(Arc<Replica>),
    /// A new pass has begun.
    Began,
    /// The pass is now complete.
    Ended,
    /// The next pass is not due yet.
    Idle,
}

/// The current pass of a scan. It covers the replicas that existed when it began or resumed.
pub(super) struct Pass {
    file: &'static str,
    interval: Duration,
    pub progress: Progress,
    saved_at: Duration,
    /// The replicas that are left, in container order, each with the total length of its blocks.
    left: VecDeque<(ContainerId, u64)>,
    /// The sum of the lengths in `left`.
    bytes_left: u64,
}

impl Pass {
    /// Resumes the pass that `file` describes, or begins the volume's first pass.
    pub(super) fn resume(shared: &Shared, volume: &DiskVolume, file: &'static str, interval_ms: u64) -> Self {
        let first = Progress { started_ms: shared.clock.now_ms(), last_scanned: 0 };
        let progress = Progress::load(volume, file).unwrap_or(first);
        let interval = Duration::from_millis(interval_ms);
        let mut pass =
            Self { file, interval, progress, saved_at: Duration::ZERO, left: VecDeque::new(), bytes_left: 0 };
        pass.list_replicas(shared, volume);
        pass
    }

    fn list_replicas(&mut self, shared: &Shared, volume: &DiskVolume) {
        let left = shared.replicas_on(volume).into_iter().filter(|it| it.id.get() > self.progress.last_scanned);
        self.left = left.map(|replica| (replica.id, replica.totals.lock().counts.used)).collect();
        self.bytes_left = self.left.iter().map(|(_, bytes)| bytes).sum();
    }

    /// Returns the total length of the blocks that the pass has yet to read.
    pub(super) fn bytes_left(&self) -> u64 {
        self.bytes_left
    }

    /// Returns the time since the pass began.
    pub(super) fn elapsed(&self, shared: &Shared) -> Duration {
        // A pass that a wrong clock dated in the future must not postpone the next one.
        Duration::from_millis(shared.clock.now_ms().abs_diff(self.progress.started_ms))
    }

    /// Returns the next step, and begins a new pass if one is due.
    pub(super) fn next_step(&mut self, shared: &Shared, volume: &DiskVolume) -> Step {
        while let Some((id, _)) = self.left.front() {
            match super::scannable(shared, volume, *id) {
                Some(replica) => return Step::Scan(replica),
                None => self.advance(shared, volume),
            }
        }
        let step = if self.progress.last_scanned != COMPLETE {
            self.progress.last_scanned = COMPLETE;
            Step::Ended
        } else if self.elapsed(shared) >= self.interval {
            self.progress = Progress { started_ms: shared.clock.now_ms(), last_scanned: 0 };
            self.list_replicas(shared, volume);
            Step::Began
        } else {
            return Step::Idle;
        };
        self.save(shared, volume);
        step
    }

    /// Records that the next replica was scanned.
    pub(super) fn advance(&mut self, shared: &Shared, volume: &DiskVolume) {
        let Some((id, bytes)) = self.left.pop_front() else { return };
        self.progress.last_scanned = id.get();
        self.bytes_left -= bytes;
        if shared.clock.boot().saturating_sub(self.saved_at) >= SAVE_INTERVAL {
            self.save(shared, volume);
        }
    }

    fn save(&mut self, shared: &Shared, volume: &DiskVolume) {
        self.progress.save(volume, self.file);
        self.saved_at = shared.clock.boot();
    }
}
