//! Keeps transfers within a rate. It only computes times, so that the caller chooses the clock and how to wait.

use std::ops::{Add, Range, Sub};
use std::time::Duration;

/// Gives each transfer a time slot in proportion to its size. Slots do not overlap, and idle time is not saved up.
///
/// `T` is an `Instant`, or a `Duration` since a fixed time. Rates are in bytes per second, and 0 means no limit.
#[derive(Default, Debug)]
pub struct Pacer<T> {
    /// The end of the last slot.
    free_at: T,
}

impl<T: Copy + Ord + Add<Duration, Output = T> + Sub<Output = Duration>> Pacer<T> {
    /// Creates a pacer whose first slot can begin at `now`.
    pub const fn new(now: T) -> Self {
        Self { free_at: now }
    }

    /// Reserves the first free slot for `bytes` that begins at or after `now`.
    pub fn reserve(&mut self, now: T, bytes: u64, rate: u64) -> Range<T> {
        let start = self.free_at.max(now);
        self.free_at = match rate {
            0 => start,
            rate => start + Duration::from_secs_f64(bytes as f64 / rate as f64),
        };
        start..self.free_at
    }

    /// Reserves a slot, and returns the pause after which the transfers are at most `burst` ahead of the rate. This
    /// makes the pacer a token bucket that holds the bytes of `burst`.
    pub fn charge(&mut self, now: T, bytes: u64, rate: u64, burst: Duration) -> Duration {
        (self.reserve(now, bytes, rate).end - now).saturating_sub(burst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn slots_are_consecutive_and_idle_time_earns_no_credit() {
        let mut pacer = Pacer::new(at(0));
        assert_eq!(pacer.reserve(at(0), 1000, 1000), at(0)..at(1));
        assert_eq!(pacer.reserve(at(0), 2000, 1000), at(1)..at(3));
        assert_eq!(pacer.reserve(at(10), 1000, 1000), at(10)..at(11));
        assert_eq!(pacer.reserve(at(10), 1000, 0), at(11)..at(11));
    }

    #[test]
    fn a_burst_needs_no_pause() {
        let mut pacer = Pacer::new(at(0));
        assert_eq!([1000, 1000, 3000].map(|bytes| pacer.charge(at(60), bytes, 1000, at(2))), [at(0), at(0), at(3)]);
    }
}
