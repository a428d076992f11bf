//! The watchdog: takes disk volumes that hang out of use. The kernel can block an access to a failing disk for minutes,
//! or forever.
//!
//! Each volume has its own threads, so the other volumes keep working. Requests queued for the hung volume are refused.
//!
//! LIMIT: reading a block's index row from a hung disk blocks a thread that also serves other volumes. A replica that
//! is moving from or to a hung disk blocks all moves between the datanode's disks.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::replica::registry::Shared;
use crate::volume::DiskVolume;

/// Interval between checks.
const TICK: Duration = Duration::from_secs(1);
/// A gap of this length between checks means that the process or the machine was suspended. That time does not count as
/// a hang.
const STANDSTILL: Duration = Duration::from_secs(10);

/// Runs until the store stops.
pub(crate) fn run(shared: &Shared) {
    let mut looked = shared.clock.boot();
    while !shared.pause(TICK) {
        looked = look(shared, looked);
    }
}

/// Checks all volumes for hung accesses. `last_check` is when the previous check ended. Returns when this one ended.
pub(crate) fn look(shared: &Shared, last: Duration) -> Duration {
    let now = shared.clock.boot();
    let excuse = |volume: &DiskVolume| volume.excused_until_ms.store(now.as_millis() as u64, Ordering::Relaxed);
    if now.saturating_sub(last) > STANDSTILL {
        shared.volumes().for_each(|volume| excuse(volume));
    }
    // An index that waits for free space is not hung, and neither are the accesses queued behind it. Refreshing the
    // space releases reserved space to them.
    for volume in shared.volumes().filter(|volume| volume.index.waits_for_space()) {
        excuse(volume);
        if let Err(error) = volume.refresh_space(now) {
            tracing::debug!(volume = %volume.path.display(), %error, "failed to query the free space of a full disk");
        }
    }
    let hangs = |volume: &&Arc<DiskVolume>| {
        let excused_until = Duration::from_millis(volume.excused_until_ms.load(Ordering::Relaxed));
        volume.accesses.longest().min(now.saturating_sub(excused_until)) >= shared.options.disk_timeout
    };
    for volume in shared.volumes().filter(|volume| volume.failure().is_none()).filter(hangs) {
        let seconds = volume.accesses.longest().as_secs();
        let error = volume.error(format_args!("timeout: a disk access has been hanging for {seconds} s"));
        shared.fail(volume, &error);
        volume.reads.close();
        [&volume.small, &volume.bulk].into_iter().for_each(|queue| queue.refuse_all(&error));
    }
    shared.clock.boot()
}
