//! Takes disk volumes out of use that hang. The kernel may have an access to a dying disk wait for minutes, or for ever.
//!
//! Each volume has threads of its own, so that others go on; what waits for this one is refused.
//!
//! LIMIT: a block's row that has to be read from the index of such a disk holds up a thread that serves others as well, and a replica on its way from or to it
//! all moves between the node's disks.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::replica::registry::Shared;
use crate::volume::DiskVolume;

/// How often it is looked.
const TICK: Duration = Duration::from_secs(1);
/// After so long without a look this process stood still, or the machine slept: nobody was waited for.
const STANDSTILL: Duration = Duration::from_secs(10);

/// Works until the store stops.
pub(crate) fn run(shared: &Shared) {
    let mut looked = shared.clock.boot();
    while !shared.pause(TICK) {
        looked = look(shared, looked);
    }
}

/// Looks at all volumes, as was done until `last`. Gives the time at which it is done with that.
pub(crate) fn look(shared: &Shared, last: Duration) -> Duration {
    let now = shared.clock.boot();
    let excuse = |volume: &DiskVolume| volume.excused_until_ms.store(now.as_millis() as u64, Ordering::Relaxed);
    if now.saturating_sub(last) > STANDSTILL {
        shared.volumes().for_each(|volume| excuse(volume));
    }
    // What waits for space does not hang; whoever waited for that in turn goes on only now. What was kept back is theirs.
    for volume in shared.volumes().filter(|volume| volume.index.waits_for_space()) {
        excuse(volume);
        if let Err(error) = volume.refresh_space(now) {
            tracing::debug!(volume = %volume.path.display(), %error, "the space of a full disk cannot be asked for");
        }
    }
    let hangs = |volume: &&Arc<DiskVolume>| {
        let excused_until = Duration::from_millis(volume.excused_until_ms.load(Ordering::Relaxed));
        volume.accesses.longest().min(now.saturating_sub(excused_until)) >= shared.options.disk_timeout
    };
    for volume in shared.volumes().filter(|volume| volume.failure().is_none()).filter(hangs) {
        let seconds = volume.accesses.longest().as_secs();
        let error = volume.error(format_args!("it hangs: an access has taken {seconds} s and goes on"));
        shared.fail(volume, &error);
        volume.reads.close();
        [&volume.small, &volume.bulk].into_iter().for_each(|queue| queue.refuse_all(&error));
    }
    shared.clock.boot()
}
