//! Brings back a disk volume that hung, was not mounted, or was too full to open, once that has ended.
//!
//! ```text
//!  wait until the old opening is closed ─▶ pause ─▶ wait until the directory has the right volume ─▶ open it
//! ```
//! The first step ends only after every access has returned, so no write of the old opening can land in the new one.
//! The last step is that of `disk enable`: it recovers the replicas as after a crash, applies the deletes that they
//! missed, and reports them to the SCM, which removes any surplus. An empty directory never becomes a volume here.
//!
//! A volume that had an I/O error stays out of use (`volume::io_tracker`).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::backoff::{Backoff, BackoffPolicy};
use ozone_common::env::Rng;

use super::Disks;
use super::list::DiskList;
use crate::volume::identity;

/// LIMIT: the pause before a volume returns. It grows with each outage, because a dying disk hangs again and again.
const PAUSE: BackoffPolicy = BackoffPolicy {
    initial: Duration::from_secs(2),
    max: Duration::from_secs(600),
    growth_divisor: 1,
    jitter_divisor: 4,
};
/// If a volume's previous outage began this long ago, the pause starts again at its initial length.
const FORGET_AFTER: Duration = Duration::from_secs(3600);
/// Interval between checks for whether the old opening is closed, and whether the disk is mounted.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a state file could not be written.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The latest outage of one directory.
struct Outage {
    /// The number of the failed volume.
    number: usize,
    /// When the outage was noticed, by the boot clock.
    began: Duration,
    backoff: Backoff,
}

/// The latest outage of each directory.
#[derive(Default)]
pub(super) struct Outages(BTreeMap<PathBuf, Outage>);

impl Outages {
    /// Starts a thread for each newly interrupted volume. Shutdown does not wait for it, because its disk may hang.
    pub fn follow(&mut self, disks: &Arc<Disks>) {
        for (number, path) in disks.store.shared().interrupted_volumes() {
            let Some(pause) = self.begin(number, &path, disks.env.clock.boot(), &*disks.env.rng) else { continue };
            let disks = disks.clone();
            let volume = path.clone();
            let work = move || disks.await_return(number, &volume, pause);
            if let Err(error) = std::thread::Builder::new().name("reopen-volume".into()).spawn(work) {
                tracing::warn!(volume = %path.display(), %error, "failed to start a thread to reopen a disk volume");
                self.0.remove(&path);
            }
        }
    }

    /// Records an outage, and returns its pause. Returns `None` if the outage is already known.
    fn begin(&mut self, number: usize, path: &Path, now: Duration, rng: &dyn Rng) -> Option<Duration> {
        if self.0.get(path).is_some_and(|outage| outage.number >= number) {
            return None;
        }
        let recent = self.0.remove(path).filter(|outage| now.saturating_sub(outage.began) < FORGET_AFTER);
        let mut backoff = recent.map_or_else(|| Backoff::new(PAUSE), |outage| outage.backoff);
        let pause = backoff.next_pause(None, rng);
        self.0.insert(path.to_path_buf(), Outage { number, began: now, backoff });
        Some(pause)
    }
}

impl Disks {
    /// Returns whether the volume `number` is out of use and may return by itself.
    pub(super) fn is_interrupted(&self, number: usize) -> bool {
        self.store.shared().interrupted_volumes().iter().any(|(other, _)| *other == number)
    }

    /// Runs until the volume `number` has a successor or may no longer return, or until the store stops.
    fn await_return(&self, number: usize, path: &Path, pause: Duration) {
        let shared = self.store.shared();
        let continues_after = |delay| !shared.sleep_or_stop(delay) && self.is_interrupted(number);
        while !shared.is_closed(path) {
            if !continues_after(POLL_INTERVAL) {
                return;
            }
        }
        let mut delay = pause;
        while continues_after(delay) {
            delay = POLL_INTERVAL;
            // No lock is held here, so a disk that hangs again blocks no command.
            if let Some(id) = identity::find(&*self.env.disk, path, &self.owner)
                && let Err(error) = self.reopen(number, path, id, DiskList::read_copy(&*self.env.disk, path).as_ref())
            {
                tracing::warn!(volume = %path.display(), %error, "failed to reopen a disk volume");
                delay = RETRY_DELAY;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::SeededRng;

    use super::*;

    #[test]
    fn pause_grows_with_each_outage_until_the_disk_is_stable() {
        let (mut outages, rng) = (Outages::default(), SeededRng::new(1));
        let mut begin = |number, path: &str, minutes: u64| {
            outages.begin(number, Path::new(path), Duration::from_secs(60 * minutes), &rng)
        };
        for number in 0..12 {
            let expected = (PAUSE.initial * (1 << number)).min(PAUSE.max);
            let pause = begin(number, "/a", 15 * number as u64).unwrap();
            assert!(pause <= expected && pause > expected / 2, "outage {number}: {pause:?}");
            assert_eq!(begin(number, "/a", 15 * number as u64 + 1), None);
        }
        assert!(begin(12, "/b", 170).unwrap() <= PAUSE.initial);
        assert!(begin(13, "/a", 165 + 60).unwrap() <= PAUSE.initial);
    }
}
