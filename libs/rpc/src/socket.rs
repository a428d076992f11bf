//! Socket options for every TCP connection that may carry data, on both the client and the server side.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// A congestion control algorithm without pacing, which every Linux kernel has and allows every user to select.
const UNPACED_ALGORITHM: &str = "reno";

/// TCP keep-alive: the idle time before the first probe, the interval between probes, and the maximum number of
/// unacknowledged probes.
const KEEP_ALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_PROBES: u32 = 6;

/// Disables Nagle's algorithm and, for a connection within one host, also pacing.
///
/// Pacing has no benefit without a network, and an algorithm that paces, such as BBR, sets a timer for each segment.
/// That costs one seventh of the CPU time of a large read. Connections between hosts keep the system's algorithm.
///
/// # Errors
/// Fails if the connection is already broken.
pub fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    if is_same_host(stream.local_addr()?.ip(), stream.peer_addr()?.ip())
        && let Err(error) = rustix::net::sockopt::set_tcp_congestion(stream, UNPACED_ALGORITHM)
    {
        tracing::debug!(%error, "failed to disable TCP pacing for a same-host connection");
    }
    Ok(())
}

/// Enables TCP keep-alive, so that a connection to a host that lost power or its network ends after two minutes.
pub(crate) fn keep_alive(socket: &impl AsFd) -> io::Result<()> {
    let probes = TcpKeepalive::new()
        .with_time(KEEP_ALIVE_IDLE)
        .with_interval(KEEP_ALIVE_INTERVAL)
        .with_retries(KEEP_ALIVE_PROBES);
    SockRef::from(socket).set_tcp_keepalive(&probes)
}

/// Returns the bytes in the kernel's send queue that the peer has not acknowledged.
#[expect(unsafe_code, reason = "neither std nor rustix wraps SIOCOUTQ")]
pub(crate) fn unacknowledged_bytes(stream: &TcpStream) -> io::Result<usize> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open while `stream` is borrowed, and this request writes one `c_int`.
    let status = unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if status == 0 { Ok(bytes as usize) } else { Err(io::Error::last_os_error()) }
}

/// Limits the unsent bytes that the kernel queues for a connection; 0 restores the system's default.
#[expect(unsafe_code, reason = "neither std nor rustix wraps TCP_NOTSENT_LOWAT")]
pub(crate) fn limit_unsent_bytes(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    let value = (&raw const bytes).cast();
    let size = size_of::<u32>() as libc::socklen_t;
    // SAFETY: the descriptor is open while `stream` is borrowed, and `value` points to `size` readable bytes.
    let status =
        unsafe { libc::setsockopt(stream.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, value, size) };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn is_same_host(local: IpAddr, peer: IpAddr) -> bool {
    local == peer || peer.to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt;

    use super::*;

    #[tokio::test]
    async fn accepted_connections_have_keep_alive() {
        let listener = crate::listener::bind("127.0.0.1:0", false).await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        assert!(sockopt::socket_keepalive(&accepted).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&accepted).unwrap(), KEEP_ALIVE_IDLE);
    }

    #[tokio::test]
    async fn disables_pacing_only_within_one_host() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        tune(&stream).unwrap();
        assert_eq!(rustix::net::sockopt::tcp_congestion(&stream).unwrap(), UNPACED_ALGORITHM);
        for (local, peer, expected) in [
            ("10.0.0.1", "10.0.0.1", true),
            ("::ffff:127.0.0.2", "::ffff:127.0.0.1", true),
            ("10.0.0.1", "10.0.0.2", false),
        ] {
            assert_eq!(is_same_host(local.parse().unwrap(), peer.parse().unwrap()), expected, "{local} {peer}");
        }
    }
}
