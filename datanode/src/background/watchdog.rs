//! The watchdog: takes disk volumes that hang out of use. The kernel can block an access to a failing disk for minutes,
//! or forever. It also closes the files of failed volumes.
//!
//! Each volume has its own threads, so the other volumes keep working. Requests queued for the hung volume are refused.
//! `disks::reopen` brings the volume back if the access ends without an error.
//!
//! LIMIT: a seal that reads an index row from a hung disk blocks a thread that also serves other volumes. A replica
//! that is moving from or to a hung disk blocks all moves between the datanode's disks.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::replica::registry::Shared;
use crate::volume::DiskVolume;

/// Interval between checks.
const TICK: Duration = Duration::from_secs(1);
/// A gap of this length between checks means that the process or the machine was suspended. That time does not count as
/// a hang.
const SUSPEND_THRESHOLD: Duration = Duration::from_secs(10);

/// Runs until the store stops.
pub(crate) fn run(shared: &Shared) {
    let mut last_check = shared.clock.boot();
    while !shared.sleep_or_stop(TICK) {
        last_check = check_volumes(shared, last_check);
        shared.release_failed_volumes();
        shared.update_copy_bandwidth();
    }
}

/// Checks all volumes for hung accesses. `last_check` is when the previous check ended. Returns when this one ended.
pub(crate) fn check_volumes(shared: &Shared, last_check: Duration) -> Duration {
    let now = shared.clock.boot();
    let reset_timeout =
        |volume: &DiskVolume| volume.ignore_delays_until_ms.store(now.as_millis() as u64, Ordering::Relaxed);
    if now.saturating_sub(last_check) > SUSPEND_THRESHOLD {
        shared.volumes().for_each(|volume| reset_timeout(&volume));
    }
    // An index that waits for free space is not hung, and neither are the accesses queued behind it. Refreshing the
    // space releases reserved space to them.
    for volume in shared.volumes().filter(|volume| volume.index.is_waiting_for_space()) {
        reset_timeout(&volume);
        if let Err(error) = volume.refresh_space(now) {
            tracing::debug!(volume = %volume.path.display(), %error, "failed to query the free space of a full disk");
        }
    }
    let is_hung = |volume: &Arc<DiskVolume>| {
        let excused_until = Duration::from_millis(volume.ignore_delays_until_ms.load(Ordering::Relaxed));
        volume.io_tracker.longest_in_progress().min(now.saturating_sub(excused_until)) >= shared.options.disk_timeout
    };
    for volume in shared.volumes().filter(|volume| volume.failure().is_none()).filter(is_hung) {
        let seconds = volume.io_tracker.longest_in_progress().as_secs();
        let error = volume.error(format_args!("timeout: a disk access has been hanging for {seconds} s"));
        volume.io_tracker.interrupt();
        shared.handle_disk_error(&volume, &error);
        volume.read_permits.close();
        [&volume.small_queue, &volume.bulk_queue].into_iter().for_each(|queue| queue.reject_all(&error));
    }
    shared.clock.boot()
}
