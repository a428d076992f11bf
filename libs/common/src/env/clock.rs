//! Clocks. UTC is used for user-visible timestamps and expiry, and time since boot for leases and timeouts.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A source of wall-clock and monotonic time.
pub trait Clock: Send + Sync + 'static {
    /// Returns the milliseconds since the Unix epoch. The value may jump in either direction.
    fn now_ms(&self) -> u64;
    /// Returns the monotonic time since boot, including time spent suspended (`CLOCK_BOOTTIME`).
    fn boot(&self) -> Duration;
    /// Returns the seconds since the Unix epoch if a time server keeps the clock synchronized, and `None` if none does
    /// or that is unknown.
    fn synchronized_seconds(&self) -> Option<u64> {
        None
    }
}

/// The kernel's estimate of a clock's maximum error, in microseconds, if the clock is not synchronized. A time daemon
/// lowers the estimate. It returns to this value when the clock is set by hand, or within 9 hours without an update.
const UNSYNCHRONIZED_ERROR_US: libc::c_long = 16_000_000;

/// The operating system's clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "the only place that reads the system clock")]
    fn now_ms(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
    }
    fn boot(&self) -> Duration {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
    }
    #[expect(unsafe_code, reason = "neither std nor rustix wraps adjtimex")]
    fn synchronized_seconds(&self) -> Option<u64> {
        // SAFETY: `timex` consists of integers, so zeros are a valid value.
        let mut state: libc::timex = unsafe { std::mem::zeroed() };
        // SAFETY: the pointer is valid, and with `modes` at zero the call only reads the clock's state.
        let result = unsafe { libc::adjtimex(&raw mut state) };
        // A sandbox may forbid the call. `STA_UNSYNC` is not checked, because chrony clears it only with `rtcsync`.
        let is_synchronized = result >= 0 && state.maxerror < UNSYNCHRONIZED_ERROR_US;
        u64::try_from(state.time.tv_sec).ok().filter(|_| is_synchronized)
    }
}
