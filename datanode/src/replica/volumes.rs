//! The disk volumes of the store, which can fail, return, be added and be retired while the datanode runs.
//!
//! ```text
//!  InUse ── fails ──▶ InUse, failed ── released ──▶ Failed ── reopened, replaced or removed ─▶ Retired
//!    └──────────────── drained ─────────────────────────────────────────────────────────────────▲
//! ```
//! A volume's number is the index of its slot. Each opening of a disk gets a new slot, so a replica from an earlier
//! opening can never reach the new volume.
//!
//! ORDER: never take the registry's lock while holding the lock of the slots.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use ozone_common::id::{ContainerId, DiskVolumeId};
use ozone_common::limits::CLOCK_SKEW_MS;
use ozone_common::{Error, ErrorCode};
use ozone_rpc::background::Task;

use super::registry::Shared;
use super::remove;
use crate::disk_error::is_transient;
use crate::replica_state::Replica;
use crate::throttle;
use crate::types::{ScanStatus, VolumeReport};
use crate::volume::{DiskVolume, IoTracker};

/// Interval between checks for whether a released volume is still referenced.
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// LIMIT: how long shutdown waits for released volumes to close, in polls. Their disks may hang.
const CLOSE_POLLS_MAX: u32 = 100;

/// One opening of a disk volume, or a failed attempt.
pub(crate) enum VolumeSlot {
    /// The volume is open. It may have failed since.
    InUse(Arc<DiskVolume>),
    /// The volume could not be opened, or it failed and was released.
    Failed {
        report: VolumeReport,
        /// Whether the volume may have replicas that this process has never seen.
        has_unknown_replicas: bool,
        /// Has the outcome of the volume's last accesses.
        io_tracker: Arc<IoTracker>,
    },
    /// The volume was opened again in another slot, or it is no longer a volume of this datanode.
    Retired { path: PathBuf },
}

/// Returns the subject of a task of the whole datanode. Its first disk tells it from the others on its host.
pub(crate) fn task_subject(slots: &[VolumeSlot]) -> String {
    slots.iter().find_map(VolumeSlot::volume).map(|volume| volume.path.display().to_string()).unwrap_or_default()
}

impl VolumeSlot {
    /// Returns the slot of a volume that could not be opened.
    pub(crate) fn unopened(path: PathBuf, reason: String, io_tracker: Arc<IoTracker>) -> Self {
        let report = VolumeReport {
            id: DiskVolumeId::from_bytes([0; 16]),
            path,
            media: None,
            device: None,
            capacity_bytes: 0,
            used_bytes: 0,
            dead_bytes: 0,
            available_bytes: 0,
            repack_bytes: 0,
            manager_bytes: 0,
            overfill_bytes: 0,
            failed: Some(reason),
            scan: ScanStatus::default(),
            compaction_lag: Duration::ZERO,
        };
        Self::Failed { report, has_unknown_replicas: true, io_tracker }
    }

    fn volume(&self) -> Option<Arc<DiskVolume>> {
        match self {
            Self::InUse(volume) => Some(volume.clone()),
            Self::Failed { .. } | Self::Retired { .. } => None,
        }
    }

    fn report(&self) -> Option<VolumeReport> {
        match self {
            Self::InUse(volume) => Some(volume.report()),
            Self::Failed { report, io_tracker, .. } => {
                let explain = |reason: &String| match (io_tracker.is_interrupted(), io_tracker.error()) {
                    (false, _) => reason.clone(),
                    (true, None) => format!("{reason}; it returns by itself once the disk is available"),
                    (true, Some(error)) => format!("{reason}; it stays out of use after an error: {error}"),
                };
                Some(VolumeReport { failed: report.failed.as_ref().map(explain), ..report.clone() })
            }
            Self::Retired { .. } => None,
        }
    }
}

impl Shared {
    /// Returns the open volumes. They may have failed since they were opened.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = Arc<DiskVolume>> + use<> {
        self.slots.read().iter().filter_map(VolumeSlot::volume).collect::<Vec<_>>().into_iter()
    }

    /// Returns the volume that stores a replica.
    ///
    /// # Errors
    /// `VolumeFailed` if the volume is out of use.
    pub(crate) fn volume_of(&self, replica: &Replica) -> Result<Arc<DiskVolume>, Error> {
        self.volume(replica.volume)
    }

    /// Returns the volume with this number.
    ///
    /// # Errors
    /// `VolumeFailed` if the volume is out of use.
    pub(crate) fn volume(&self, number: usize) -> Result<Arc<DiskVolume>, Error> {
        let out_of_use = |path: &Path, reason: &str| {
            Err(Error::new(ErrorCode::VolumeFailed, format!("disk volume `{}`: {reason}", path.display())))
        };
        match self.slots.read().get(number) {
            Some(VolumeSlot::InUse(volume)) => volume.check().map(|()| volume.clone()),
            Some(VolumeSlot::Failed { report, .. }) => {
                let reason = report.failed.as_deref().unwrap_or_default();
                out_of_use(&report.path, &format!("out of use after a failure: {reason}"))
            }
            Some(VolumeSlot::Retired { path }) => out_of_use(path, "the replica's disk was taken out of use"),
            None => Err(Error::internal("a replica refers to a disk volume that is not open")),
        }
    }

    /// Sets [`Shared::copy_bandwidth`] from the setting, or else from the volumes that work now.
    pub(crate) fn update_copy_bandwidth(&self) {
        let working = self.volumes().filter(|volume| !volume.is_out_of_use());
        // The limit is that of the host, whose other datanodes are taken to have disks like these.
        let datanodes = self.options.datanodes_per_host.map_or(1, NonZeroUsize::get);
        let bandwidth = match self.options.copy_bandwidth.load(Ordering::Relaxed) {
            0 => throttle::copy_bandwidth(working.flat_map(|volume| std::iter::repeat_n(volume.media, datanodes))),
            configured => configured,
        };
        self.copy_bandwidth.store(bandwidth.div_ceil(datanodes as u64), Ordering::Relaxed);
    }

    /// Returns a report for every volume that is not retired.
    pub(crate) fn usage(&self) -> Vec<VolumeReport> {
        self.slots.read().iter().filter_map(VolumeSlot::report).collect()
    }

    /// Returns the reports of [`Shared::usage`], each with its volume's number.
    pub(crate) fn numbered_usage(&self) -> Vec<(usize, VolumeReport)> {
        self.slots.read().iter().enumerate().filter_map(|(number, slot)| Some((number, slot.report()?))).collect()
    }

    /// Returns the numbers and directories of the failed volumes that may return by themselves.
    pub(crate) fn interrupted_volumes(&self) -> Vec<(usize, PathBuf)> {
        let interrupted = |(number, slot): (usize, &VolumeSlot)| match slot {
            VolumeSlot::Failed { report, io_tracker, .. } if io_tracker.may_return() => {
                Some((number, report.path.clone()))
            }
            _ => None,
        };
        self.slots.read().iter().enumerate().filter_map(interrupted).collect()
    }

    /// Unregisters the replicas of a volume that was taken out of use. They may later be replicated to other volumes.
    pub(crate) fn handle_volume_failure(&self, number: usize) {
        let mut replicas = self.replicas.write();
        let on_volume = replicas.values().filter(|replica| replica.volume == number);
        let lost: Vec<ContainerId> = on_volume.map(|replica| replica.id).collect();
        // ORDER: mark the replicas as lost before unregistering them. Otherwise a late write could find neither entry
        // and create a new replica.
        self.lost.lock().extend(lost.iter().map(|id| (*id, number)));
        lost.iter().for_each(|id| drop(replicas.remove(id)));
        drop(replicas);
        // Complete any pending removals of these replicas.
        lost.iter().for_each(|id| remove::notify_waiters(self, *id, &Ok(())));
        self.changes.record_volume_change(lost.into_iter());
    }

    /// Returns the volume's error if the container's replica was lost because its volume failed.
    pub(crate) fn lost_replica_error(&self, container: ContainerId) -> Option<Error> {
        let number = *self.lost.lock().get(&container)?;
        self.volume(number).err()
    }

    /// Records that a container whose replica was lost with its disk volume has a complete replica again.
    pub(crate) fn clear_lost(&self, container: ContainerId) {
        self.lost.lock().remove(&container);
    }

    /// Adds a background task of a volume to the datanode's list.
    pub(crate) fn add_disk_task(&self, name: &'static str, volume: &DiskVolume) -> Task {
        self.options.tasks.add_for(name, &volume.path.display().to_string(), &self.clock)
    }

    /// Takes a volume out of use after a disk error, unless the error is transient (a full disk or too many open
    /// files). Operations that hit a transient error are retried.
    pub(crate) fn handle_disk_error(&self, volume: &DiskVolume, error: &Error) {
        if is_transient(error) {
            tracing::debug!(%error, "disk operation failed: disk full or too many open files");
        } else if volume.fail(&error.message) {
            self.handle_volume_failure(volume.number);
        }
    }

    /// Returns whether all volumes that this datanode had at `then_ms` are still in use. The time is in UTC
    /// milliseconds by another node's clock.
    pub(crate) fn has_all_volumes_since(&self, then_ms: u64) -> bool {
        // ORDER: read the time last, because it is reset before a failed volume is retired.
        let has_all = self.has_all_volumes();
        let since_ms = self.all_volumes_since_ms.load(Ordering::SeqCst);
        // A time in the future comes from a wrong clock, and the true one may precede the loss of a volume.
        let is_future = then_ms > self.clock.now_ms().saturating_add(CLOCK_SKEW_MS);
        has_all && since_ms.saturating_add(CLOCK_SKEW_MS) <= then_ms && (since_ms == 0 || !is_future)
    }

    pub(super) fn has_all_volumes(&self) -> bool {
        self.slots.read().iter().all(|slot| match slot {
            VolumeSlot::InUse(volume) => volume.failure().is_none(),
            VolumeSlot::Failed { .. } => false,
            VolumeSlot::Retired { .. } => true,
        })
    }

    /// Returns whether a disk volume failed to open, and has not been enabled or given up since.
    pub(super) fn has_unopened_volume(&self) -> bool {
        self.slots.read().iter().any(|slot| matches!(slot, VolumeSlot::Failed { has_unknown_replicas: true, .. }))
    }

    /// Closes the files of all failed volumes, so that their disks can be unmounted or opened again.
    pub(crate) fn release_failed_volumes(&self) {
        for volume in self.volumes().filter(|volume| volume.failure().is_some()) {
            let report = volume.report();
            let io_tracker = volume.io_tracker.clone();
            self.release(volume.number, VolumeSlot::Failed { report, has_unknown_replicas: false, io_tracker });
        }
    }

    /// Stops using and reporting a volume that has failed or has no replicas.
    pub(crate) fn retire_volume(&self, number: usize, path: &Path) {
        self.release(number, VolumeSlot::Retired { path: path.to_path_buf() });
        self.handle_volume_failure(number);
    }

    /// Replaces a slot. If its volume is open, stops the volume's threads and closes it in the background.
    fn release(&self, number: usize, next: VolumeSlot) {
        // ORDER: hold this lock until the closing thread is listed, so that `is_closed` cannot miss the volume.
        let mut closing = self.closing.lock();
        let volume = self.slots.read().get(number).and_then(VolumeSlot::volume);
        if let Some(volume) = &volume {
            // The volume's list of removed containers must keep rejecting late writes.
            let removed: Vec<_> = volume.removed.all().into_iter().filter(|id| self.get(*id).is_none()).collect();
            self.lost.lock().extend(removed.into_iter().map(|id| (id, number)));
        }
        if let Some(slot) =
            self.slots.write().get_mut(number).filter(|slot| !matches!(slot, VolumeSlot::Retired { .. }))
        {
            *slot = next;
        }
        let Some(volume) = volume else { return };
        volume.stop();
        let path = volume.path.clone();
        closing.retain(|(_, thread)| !thread.is_finished());
        match std::thread::Builder::new().name("close-volume".into()).spawn(move || close_when_unused(volume)) {
            Ok(thread) => closing.push((path, thread)),
            Err(error) => {
                tracing::warn!(volume = %path.display(), %error, "failed to start a thread to close a disk volume");
            }
        }
    }

    /// Counts `path` as not closed until `thread`, which failed to open it, has ended. After a timeout, that thread can
    /// still write to the disk.
    pub(crate) fn track_failed_open(&self, path: PathBuf, thread: JoinHandle<()>) {
        let mut closing = self.closing.lock();
        closing.retain(|(_, thread)| !thread.is_finished());
        closing.push((path, thread));
    }

    /// Waits for the released volumes to close, because RocksDB aborts if it is still in use when the process exits.
    pub(crate) fn wait_for_released_volumes(&self) {
        for _ in 0..CLOSE_POLLS_MAX {
            if self.closing.lock().iter().all(|(_, thread)| thread.is_finished()) {
                return;
            }
            std::thread::sleep(CLOSE_POLL_INTERVAL);
        }
        tracing::warn!("abandoning a failed disk volume at shutdown because it does not close");
    }

    /// Returns whether all volumes that were released at `path` have closed their files, so that none of their
    /// writes can still arrive.
    pub(crate) fn is_closed(&self, path: &Path) -> bool {
        self.closing.lock().iter().all(|(closing, thread)| closing != path || thread.is_finished())
    }
}

/// Drops the last reference to a volume. That closes its index, which can block on a failing disk.
fn close_when_unused(mut volume: Arc<DiskVolume>) {
    let tracker = volume.io_tracker.clone();
    // An operation can trip over an unmount before the periodic check has seen it.
    let has_cause = tracker.is_interrupted() || tracker.error().or(volume.index.fault()).is_some();
    if volume.failure().is_some()
        && !has_cause
        && let Err(error) = volume.check_present()
    {
        tracing::info!(%error, "the disk of a failed volume is missing");
    }
    let volume = loop {
        match Arc::try_unwrap(volume) {
            Ok(unused) => break unused,
            Err(referenced) => volume = referenced,
        }
        std::thread::sleep(CLOSE_POLL_INTERVAL);
    };
    if let Some(fault) = volume.index.fault() {
        tracker.record_error(fault);
    }
}
