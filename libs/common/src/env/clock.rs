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
/// The errors that some versions of ntpd set before they have reached a server. They mean seconds.
const NTPD_INITIAL_ERROR_US: libc::c_long = 16;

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
        // A sandbox may forbid the call.
        let is_valid = result >= 0 && is_synchronized(state.status, state.maxerror, state.esterror);
        u64::try_from(state.time.tv_sec).ok().filter(|_| is_valid)
    }
}

/// Returns whether the kernel's state shows that a time daemon has reached a server.
const fn is_synchronized(status: libc::c_int, maximum_us: libc::c_long, estimated_us: libc::c_long) -> bool {
    // chrony clears `STA_UNSYNC` only with `rtcsync`, and does not use the kernel's loop, which `STA_PLL` enables.
    let is_searching = status & libc::STA_PLL != 0 && status & libc::STA_UNSYNC != 0;
    maximum_us < UNSYNCHRONIZED_ERROR_US && estimated_us != NTPD_INITIAL_ERROR_US && !is_searching
}

#[cfg(test)]
mod tests {
    use libc::{STA_PLL, STA_UNSYNC};

    use super::*;

    #[test]
    fn a_time_daemon_counts_only_once_it_has_reached_a_server() {
        for (case, status, maximum_us, estimated_us, expected) in [
            ("no daemon", STA_UNSYNC, 16_000_000, 16_000_000, false),
            ("ntpd without a server", STA_UNSYNC, 387_516, 16, false),
            ("another ntpd without a server", STA_PLL, 387_516, 16, false),
            ("ntpd that has lost its server", STA_PLL | STA_UNSYNC, 90_000, 300, false),
            ("ntpd", STA_PLL, 90_000, 300, true),
            ("chrony without rtcsync", STA_UNSYNC, 9000, 120, true),
        ] {
            assert_eq!(is_synchronized(status, maximum_us, estimated_us), expected, "{case}");
        }
    }
}
