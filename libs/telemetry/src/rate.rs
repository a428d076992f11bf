//! Rate limiting for repeated log messages: the first in each interval is logged, and the rest are counted.

use std::sync::atomic::{AtomicU64, Ordering};

use rustix::time::{ClockId, clock_gettime};

/// Allows one log message per interval, and counts the suppressed ones.
///
/// ```
/// use ozone_telemetry::RateLimit;
/// static LIMIT: RateLimit = RateLimit::every_ms(10_000);
/// if let Some(suppressed) = LIMIT.pass() {
///     tracing::warn!(suppressed, "peer is not responding");
/// }
/// ```
#[derive(Debug)]
pub struct RateLimit {
    interval_ms: u64,
    /// The time since boot, in milliseconds, at which the next message is allowed.
    next_ms: AtomicU64,
    suppressed: AtomicU64,
}

impl RateLimit {
    /// Creates a limit of one message per `interval_ms` milliseconds.
    pub const fn every_ms(interval_ms: u64) -> Self {
        Self { interval_ms, next_ms: AtomicU64::new(0), suppressed: AtomicU64::new(0) }
    }

    /// Checks whether a message may be logged now. If so, returns the number of messages suppressed since the last
    /// logged one.
    pub fn pass(&self) -> Option<u64> {
        let boot = clock_gettime(ClockId::Boottime);
        self.pass_at(boot.tv_sec as u64 * 1000 + boot.tv_nsec as u64 / 1_000_000)
    }

    fn pass_at(&self, now_ms: u64) -> Option<u64> {
        let next = self.next_ms.load(Ordering::Relaxed);
        let allowed = now_ms >= next
            && self
                .next_ms
                .compare_exchange(next, now_ms.saturating_add(self.interval_ms), Ordering::Relaxed, Ordering::Relaxed)
                .is_ok();
        if allowed {
            Some(self.suppressed.swap(0, Ordering::Relaxed))
        } else {
            self.suppressed.fetch_add(1, Ordering::Relaxed);
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_one_message_per_interval_and_counts_the_rest() {
        let limit = RateLimit::every_ms(100);
        let passed: Vec<_> = [1000, 1001, 1099, 1100, 1101, 5000].map(|now| limit.pass_at(now)).into();
        assert_eq!(passed, [Some(0), None, None, Some(2), None, Some(1)]);
    }
}
