//! Threads, futexes and randomness.

#![expect(unsafe_code, reason = "implements functions of the C library")]

use std::ffi::{c_int, c_long, c_uint, c_void};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use libc::{pthread_attr_t, pthread_t, timespec};

use super::time::to_duration;
use super::{interpose, value_or_errno};
use crate::Process;
use crate::kernel::{self, ThreadId, is_simulated};

/// How long a thread that yields lets others run.
pub(super) const YIELD_TIME: Duration = Duration::from_micros(1);

type ThreadMain = extern "C" fn(*mut c_void) -> *mut c_void;
// SAFETY: the C contract.
type Destructor = unsafe extern "C" fn(*mut c_void);

interpose! {
    fn pthread_create(
        handle: *mut pthread_t, attributes: *const pthread_attr_t, main: ThreadMain, argument: *mut c_void,
    ) -> c_int where is_simulated() => {
        // The standard library does not use the result of a thread's main function.
        match kernel::spawn_in(Process::current(), move || _ = main(argument)) {
            Ok(thread) => {
                // SAFETY: the C contract.
                unsafe { handle.write(thread as pthread_t) };
                0
            }
            Err(error) => error.raw_os_error().unwrap_or(libc::EAGAIN),
        }
    }

    fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> c_int where is_simulated() => {
        kernel::join(handle as ThreadId);
        // SAFETY: the C contract.
        if let Some(result) = unsafe { result.as_mut() } {
            *result = std::ptr::null_mut();
        }
        0
    }

    fn pthread_detach(handle: pthread_t) -> c_int where is_simulated() => { 0 }

    // The C library would rename the real thread.
    fn pthread_setname_np(handle: pthread_t, name: *const c_void) -> c_int where is_simulated() => { 0 }

    // Destructors of thread-local variables may wake other threads, so they must run inside the simulation.
    fn __cxa_thread_atexit_impl(
        destructor: Destructor, object: *mut c_void, library: *mut c_void,
    ) -> c_int where is_simulated() => {
        // SAFETY: the C contract.
        kernel::with(|kernel| kernel.at_thread_exit(Box::new(move || unsafe { destructor(object) })));
        0
    }

    fn sched_yield() -> c_int where is_simulated() => {
        kernel::sleep(YIELD_TIME);
        0
    }

    fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize where is_simulated() => {
        if length > 0 {
            // SAFETY: the C contract.
            let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast(), length) };
            kernel::with(|kernel| kernel.fill_random(bytes));
        }
        length as isize
    }

    fn syscall(
        number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize,
    ) -> c_long where is_simulated() && matches!(number, libc::SYS_futex | libc::SYS_getrandom) => {
        if number == libc::SYS_getrandom {
            // SAFETY: the C contract.
            return unsafe { getrandom(a as *mut c_void, b, c as c_uint) } as c_long;
        }
        value_or_errno(match b as c_int & !libc::FUTEX_PRIVATE_FLAG {
            libc::FUTEX_WAKE => Ok(kernel::with(|kernel| kernel.futex_wake(a, c as u32 as usize)) as c_long),
            operation @ (libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET) => {
                // SAFETY: the C contract.
                let (word, time) = unsafe { (&*(a as *const AtomicU32), (d as *const timespec).as_ref()) };
                futex_wait(word, c as u32, time.map(to_duration), operation == libc::FUTEX_WAIT_BITSET)
            }
            _ => Err(libc::ENOSYS),
        })
    }
}

fn futex_wait(word: &AtomicU32, expected: u32, time: Option<Duration>, is_absolute: bool) -> kernel::Result<c_long> {
    if word.load(Ordering::Relaxed) != expected {
        return Err(libc::EAGAIN);
    }
    let origin = if is_absolute { kernel::with(|kernel| kernel.monotonic_time()) } else { Duration::ZERO };
    kernel::futex_wait(word.as_ptr().addr(), time.map(|time| time.saturating_sub(origin))).map(|()| 0)
}
