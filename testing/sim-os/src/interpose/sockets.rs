//! Sockets. A simulated thread cannot create a socket that reaches the real network, or query a real name server.

#![expect(unsafe_code, reason = "implements functions of the C library")]

use std::ffi::{c_int, c_uint, c_void};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use libc::{iovec, msghdr, sockaddr_in, socklen_t};

use super::{call, interpose, is_simulated_fd, value_or_errno};
use crate::kernel::{self, is_simulated};

/// # Safety
/// `address` must point to `length` readable bytes.
// SAFETY: see above.
unsafe fn read_address(address: *const sockaddr_in, length: socklen_t) -> kernel::Result<SocketAddrV4> {
    if (length as usize) < size_of::<sockaddr_in>() {
        return Err(libc::EINVAL);
    }
    // SAFETY: the length was checked.
    let address = unsafe { address.read_unaligned() };
    if c_int::from(address.sin_family) != libc::AF_INET {
        return Err(libc::EAFNOSUPPORT);
    }
    Ok(SocketAddrV4::new(Ipv4Addr::from(u32::from_be(address.sin_addr.s_addr)), u16::from_be(address.sin_port)))
}

/// Stores `value` in a buffer whose size is in `length`, and its own size in `length`.
///
/// # Safety
/// `buffer` must be null, or point to as many writable bytes as `length` says.
// SAFETY: see above.
unsafe fn write_sized<T>(value: T, buffer: *mut T, length: *mut socklen_t) -> kernel::Result<()> {
    if buffer.is_null() {
        return Ok(());
    }
    // SAFETY: the caller vouches for both pointers, and the size is checked before the write.
    unsafe {
        if (length.replace(size_of::<T>() as socklen_t) as usize) < size_of::<T>() {
            return Err(libc::EINVAL);
        }
        buffer.write_unaligned(value);
    }
    Ok(())
}

fn to_c(address: SocketAddrV4) -> sockaddr_in {
    sockaddr_in {
        sin_family: libc::AF_INET as libc::sa_family_t,
        sin_port: address.port().to_be(),
        sin_addr: libc::in_addr { s_addr: address.ip().to_bits().to_be() },
        sin_zero: [0; 8],
    }
}

/// # Safety
/// Each element of `buffers` must describe readable memory.
// SAFETY: see above.
pub(super) unsafe fn send_vectored(fd: c_int, buffers: &[iovec]) -> isize {
    let slices = buffers.iter().filter(|buffer| buffer.iov_len > 0);
    // SAFETY: the caller vouches for the buffers.
    let slices = slices.map(|buffer| unsafe { std::slice::from_raw_parts(buffer.iov_base.cast(), buffer.iov_len) });
    value_or_errno(kernel::with(|kernel| kernel.send(fd, slices)).map(|length| length as isize))
}

interpose! {
    fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int where is_simulated() => {
        value_or_errno(match (domain, kind & !(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK)) {
            (libc::AF_INET, libc::SOCK_STREAM) => Ok(kernel::with(|kernel| kernel.create_socket(false))),
            (libc::AF_INET, libc::SOCK_DGRAM) => Ok(kernel::with(|kernel| kernel.create_socket(true))),
            _ => Err(libc::EAFNOSUPPORT),
        })
    }

    fn getaddrinfo(
        name: *const c_void, service: *const c_void, hints: *const c_void, found: *mut c_void,
    ) -> c_int where is_simulated() => { libc::EAI_NONAME }

    fn bind(fd: c_int, address: *const sockaddr_in, length: socklen_t) -> c_int where is_simulated_fd(fd) => {
        // SAFETY: the C contract.
        call(|kernel| kernel.bind(fd, unsafe { read_address(address, length) }?))
    }

    fn listen(fd: c_int, backlog: c_int) -> c_int where is_simulated_fd(fd) => { call(|kernel| kernel.listen(fd)) }

    fn accept4(
        fd: c_int, address: *mut sockaddr_in, length: *mut socklen_t, flags: c_int,
    ) -> c_int where is_simulated_fd(fd) => {
        value_or_errno(kernel::with(|kernel| {
            let accepted = kernel.accept(fd)?;
            let remote = kernel.socket(accepted)?.1.remote.ok_or(libc::ECONNABORTED)?;
            // SAFETY: the C contract.
            unsafe { write_sized(to_c(remote), address, length) }.map(|()| accepted)
        }))
    }

    fn connect(fd: c_int, address: *const sockaddr_in, length: socklen_t) -> c_int where is_simulated_fd(fd) => {
        // SAFETY: the C contract.
        call(|kernel| kernel.connect(fd, unsafe { read_address(address, length) }?))
    }

    fn getsockname(fd: c_int, address: *mut sockaddr_in, length: *mut socklen_t) -> c_int where is_simulated_fd(fd) => {
        // SAFETY: the C contract.
        call(|kernel| unsafe { write_sized(to_c(kernel.socket(fd)?.1.local), address, length) })
    }

    fn getpeername(fd: c_int, address: *mut sockaddr_in, length: *mut socklen_t) -> c_int where is_simulated_fd(fd) => {
        // SAFETY: the C contract.
        call(|kernel| unsafe { write_sized(to_c(kernel.peer_address(fd)?), address, length) })
    }

    // Options other than keep-alive are accepted and have no effect.
    fn setsockopt(
        fd: c_int, level: c_int, option: c_int, value: *const c_uint, length: socklen_t,
    ) -> c_int where is_simulated_fd(fd) => {
        // SAFETY: the C contract, and the length is checked.
        let value = if length as usize >= size_of::<c_uint>() { unsafe { value.read_unaligned() } } else { 0 };
        call(|kernel| {
            let (id, socket) = kernel.socket(fd)?;
            let (keep_alive, seconds) = (&mut socket.keep_alive, Duration::from_secs(value.max(1).into()));
            match (level, option) {
                (libc::SOL_SOCKET, libc::SO_KEEPALIVE) => keep_alive.is_enabled = value != 0,
                (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE) => keep_alive.idle = seconds,
                (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL) => keep_alive.interval = seconds,
                (libc::IPPROTO_TCP, libc::TCP_KEEPCNT) => keep_alive.probes = value,
                _ => {}
            }
            kernel.start_probing(id);
            Ok(())
        })
    }

    fn getsockopt(
        fd: c_int, level: c_int, option: c_int, value: *mut c_int, length: *mut socklen_t,
    ) -> c_int where is_simulated_fd(fd) => {
        call(|kernel| {
            if (level, option) != (libc::SOL_SOCKET, libc::SO_ERROR) {
                return Err(libc::ENOPROTOOPT);
            }
            // SAFETY: the C contract.
            unsafe { write_sized(kernel.socket(fd)?.1.error.take().unwrap_or(0), value, length) }
        })
    }

    fn shutdown(fd: c_int, how: c_int) -> c_int where is_simulated_fd(fd) => {
        call(|kernel| if how == libc::SHUT_RD { Err(libc::EOPNOTSUPP) } else { kernel.shut_down(fd) })
    }

    fn recv(fd: c_int, buffer: *mut c_void, length: usize, flags: c_int) -> isize where is_simulated_fd(fd) => {
        if length == 0 {
            return 0;
        }
        // SAFETY: the C contract. The kernel only writes to the buffer.
        let buffer = unsafe { std::slice::from_raw_parts_mut(buffer.cast(), length) };
        let received = kernel::with(|kernel| kernel.receive(fd, buffer, flags & libc::MSG_PEEK != 0));
        value_or_errno(received.map(|length| length as isize))
    }

    fn send(fd: c_int, buffer: *const c_void, length: usize, flags: c_int) -> isize where is_simulated_fd(fd) => {
        // SAFETY: the C contract.
        unsafe { send_vectored(fd, &[iovec { iov_base: buffer.cast_mut(), iov_len: length }]) }
    }

    fn sendmsg(fd: c_int, message: *const msghdr, flags: c_int) -> isize where is_simulated_fd(fd) => {
        // SAFETY: the C contract.
        unsafe { send_vectored(fd, std::slice::from_raw_parts((*message).msg_iov, (*message).msg_iovlen)) }
    }
}
