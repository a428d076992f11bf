//! Measures the progress of a repair, and estimates the time that is left. This module performs no I/O.

use std::time::Duration;

/// The progress since containers became under-replicated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct RepairProgress {
    /// The size of one replica of each under-replicated container, in total.
    pub bytes_left: u64,
    pub containers_at_peak: u64,
    pub bytes_at_peak: u64,
    /// The bytes that were repaired during `busy`.
    repaired: u64,
    /// The time during which replicas were being copied. The wait for a STALE datanode does not count.
    busy: Duration,
    /// The boot time of the last update, if replicas were being copied then.
    copying_at: Option<Duration>,
    /// Whether any replica has been copied.
    has_begun: bool,
}

impl RepairProgress {
    /// Records the result of a health check at the boot time `now`.
    pub fn update(&mut self, now: Duration, containers: u64, bytes: u64, is_copying: bool) {
        if containers == 0 {
            *self = Self::default();
            return;
        }
        self.busy += self.copying_at.map_or(Duration::ZERO, |at| now.saturating_sub(at));
        // A container counts as repaired only some checks after its copy has ended.
        if self.has_begun {
            self.repaired = self.repaired.saturating_add(self.bytes_left.saturating_sub(bytes));
        }
        self.has_begun |= is_copying;
        self.bytes_left = bytes;
        self.copying_at = is_copying.then_some(now);
        self.containers_at_peak = self.containers_at_peak.max(containers);
        self.bytes_at_peak = self.bytes_at_peak.max(bytes);
    }

    /// Returns the milliseconds that the rest takes at the speed so far, or `None` before the first progress.
    pub fn left_ms(&self) -> Option<u64> {
        let left = self.busy.as_millis().saturating_mul(self.bytes_left.into()).checked_div(self.repaired.into())?;
        Some(u64::try_from(left).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_counts_only_the_time_spent_copying() {
        let mut progress = RepairProgress::default();
        for (second, containers, is_copying, left_ms, peak) in [
            (0, 12, false, None, 12),
            // A datanode that returns is no evidence of the speed.
            (100, 10, false, None, 12),
            (300, 10, true, None, 12),
            (310, 8, true, Some(40_000), 12),
            (320, 6, false, Some(30_000), 12),
            (900, 6, true, Some(30_000), 12),
            // Another datanode fails.
            (900, 20, true, Some(100_000), 20),
            (950, 0, false, None, 0),
            (960, 1, true, None, 1),
        ] {
            progress.update(Duration::from_secs(second), containers, containers * 1000, is_copying);
            assert_eq!((progress.left_ms(), progress.containers_at_peak), (left_ms, peak), "at {second} s");
        }
    }
}
