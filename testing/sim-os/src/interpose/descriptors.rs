//! Calls on any descriptor, and epoll.

#![expect(unsafe_code, reason = "implements functions of the C library")]

use std::ffi::{c_int, c_uint, c_ulong, c_void};
use std::time::Duration;

use libc::{epoll_event, iovec};

use super::sockets::{recv, send, send_vectored};
use super::threads::YIELD_TIME;
use super::{call, interpose, is_simulated_fd, value_or_errno};
use crate::kernel::descriptors::Target;
use crate::kernel::{self, is_simulated};

interpose! {
    fn close(fd: c_int) -> c_int where is_simulated_fd(fd) => { call(|kernel| kernel.close(fd)) }

    fn fcntl(fd: c_int, command: c_int, argument: usize) -> c_int where is_simulated_fd(fd) => {
        value_or_errno(kernel::with(|kernel| {
            let target = kernel.target(fd)?;
            match command {
                libc::F_DUPFD | libc::F_DUPFD_CLOEXEC => Ok(kernel.open(target)),
                libc::F_GETFD => Ok(libc::FD_CLOEXEC),
                libc::F_GETFL => Ok(libc::O_RDWR | libc::O_NONBLOCK),
                libc::F_SETFD | libc::F_SETFL => Ok(0),
                _ => Err(libc::EINVAL),
            }
        }))
    }

    fn ioctl(fd: c_int, request: c_ulong, value: *mut c_int) -> c_int where is_simulated_fd(fd) => {
        call(|kernel| match request {
            libc::FIONBIO => Ok(()),
            libc::TIOCOUTQ => {
                let (id, _) = kernel.socket(fd)?;
                // SAFETY: the C contract.
                unsafe { value.write(kernel.network.queued_bytes(id) as c_int) };
                Ok(())
            }
            _ => Err(libc::ENOTTY),
        })
    }

    fn read(fd: c_int, buffer: *mut c_void, length: usize) -> isize where is_simulated_fd(fd) => {
        // SAFETY: the C contract.
        unsafe { recv(fd, buffer, length, 0) }
    }

    fn readv(fd: c_int, buffers: *const iovec, count: c_int) -> isize where is_simulated_fd(fd) => {
        let mut total = 0;
        // SAFETY: the C contract.
        for buffer in unsafe { std::slice::from_raw_parts(buffers, count as usize) } {
            let length = unsafe { recv(fd, buffer.iov_base, buffer.iov_len, 0) };
            if length < 0 {
                return if total == 0 { length } else { total };
            }
            total += length;
            if (length as usize) < buffer.iov_len {
                break;
            }
        }
        total
    }

    fn write(fd: c_int, buffer: *const c_void, length: usize) -> isize where is_simulated_fd(fd) => {
        if matches!(kernel::with(|kernel| kernel.target(fd)), Ok(Target::Event)) {
            kernel::with(|kernel| kernel.notify(fd));
            return length as isize;
        }
        // SAFETY: the C contract.
        unsafe { send(fd, buffer, length, 0) }
    }

    fn writev(fd: c_int, buffers: *const iovec, count: c_int) -> isize where is_simulated_fd(fd) => {
        // SAFETY: the C contract.
        unsafe { send_vectored(fd, std::slice::from_raw_parts(buffers, count as usize)) }
    }

    fn eventfd(initial: c_uint, flags: c_int) -> c_int where is_simulated() => {
        kernel::with(|kernel| kernel.open(Target::Event))
    }

    fn epoll_create1(flags: c_int) -> c_int where is_simulated() => { kernel::with(|kernel| kernel.create_epoll()) }

    fn epoll_ctl(
        epoll: c_int, operation: c_int, fd: c_int, event: *mut epoll_event,
    ) -> c_int where is_simulated_fd(epoll) => {
        // Tokio registers a real socket for signals. Real descriptors never become ready.
        if !is_simulated_fd(fd) {
            return 0;
        }
        if operation == libc::EPOLL_CTL_DEL {
            return call(|kernel| kernel.unwatch(fd));
        }
        // SAFETY: the C contract.
        let event = unsafe { event.read() };
        call(|kernel| kernel.watch(epoll, fd, event.events, event.u64))
    }

    fn epoll_wait(
        epoll: c_int, events: *mut epoll_event, capacity: c_int, timeout_ms: c_int,
    ) -> c_int where is_simulated_fd(epoll) => {
        // A runtime that only polls must let the other threads run too.
        let timeout = u64::try_from(timeout_ms).ok().map(|ms| Duration::from_millis(ms).max(YIELD_TIME));
        value_or_errno(wait_for_events(epoll, capacity, timeout, |index, event| {
            // SAFETY: the C contract, and the index is less than the capacity.
            unsafe { events.add(index as usize).write(event) }
        }))
    }
}

/// Passes up to `capacity` events to `store`, each with its index, and returns their number.
fn wait_for_events(
    epoll: c_int,
    capacity: c_int,
    timeout: Option<Duration>,
    store: impl Fn(c_int, epoll_event),
) -> kernel::Result<c_int> {
    let deadline = timeout.map(|timeout| crate::now() + timeout);
    let (mut count, mut has_timed_out) = (0, false);
    loop {
        let is_done = kernel::with(|kernel| {
            while count < capacity
                && let Some((events, token)) = kernel.next_event(epoll)?
            {
                store(count, epoll_event { events, u64: token });
                count += 1;
            }
            let is_done = count > 0 || has_timed_out;
            kernel.set_epoll_waiter(epoll, !is_done).map(|()| is_done)
        })?;
        if is_done {
            return Ok(count);
        }
        has_timed_out = !kernel::block_until(deadline);
    }
}
