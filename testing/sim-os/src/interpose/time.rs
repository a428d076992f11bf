//! Clocks and sleep.

#![expect(unsafe_code, reason = "implements functions of the C library")]

use std::ffi::c_int;
use std::time::Duration;

use libc::{clockid_t, timespec};

use super::interpose;
use crate::kernel::{self, is_simulated};

pub(super) fn to_duration(time: &timespec) -> Duration {
    Duration::new(time.tv_sec.max(0) as u64, time.tv_nsec as u32)
}

/// The clocks that measure CPU time are not simulated.
fn is_simulated_clock(clock: clockid_t) -> bool {
    is_simulated() && clock >= 0 && !matches!(clock, libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID)
}

fn read_clock(clock: clockid_t) -> Duration {
    kernel::with(|kernel| match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => kernel.wall_clock(kernel.current_host()),
        _ => kernel.monotonic_time(),
    })
}

interpose! {
    fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int where is_simulated_clock(clock) => {
        let now = read_clock(clock);
        // SAFETY: the C contract.
        unsafe { time.write(timespec { tv_sec: now.as_secs() as i64, tv_nsec: now.subsec_nanos().into() }) };
        0
    }

    fn nanosleep(duration: *const timespec, remaining: *mut timespec) -> c_int where is_simulated() => {
        // SAFETY: the C contract.
        kernel::sleep(to_duration(unsafe { &*duration }));
        0
    }

    fn clock_nanosleep(
        clock: clockid_t, flags: c_int, time: *const timespec, remaining: *mut timespec,
    ) -> c_int where is_simulated_clock(clock) => {
        let origin = if flags & libc::TIMER_ABSTIME == 0 { Duration::ZERO } else { read_clock(clock) };
        // SAFETY: the C contract.
        kernel::sleep(to_duration(unsafe { &*time }).saturating_sub(origin));
        0
    }
}
