//! Binds the roles' ports and accepts connections. This module decides which addresses are allowed, limits the number
//! of connections, and turns bind failures into actionable errors.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use ozone_common::telemetry::RateLimit;
use ozone_common::{Error, ErrorCode};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::server::{Router, TcpIncoming};

use crate::connections::{ConnectionHandle, Connections};

/// The maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 4096;
/// A port with at most this many connections may use the reserved file descriptors, so that health checks still work.
const FEW_CONNECTIONS: usize = 16;

/// Rejects any address other than loopback while security is disabled.
///
/// # Errors
/// `PermissionDenied`, with a message that says which setting to change.
pub fn check_bind(address: SocketAddr, security_enabled: bool) -> Result<(), Error> {
    if security_enabled || address.ip().is_loopback() {
        return Ok(());
    }
    Err(Error::new(
        ErrorCode::PermissionDenied,
        format!(
            "will not listen on {address}: a role without certificates serves only loopback addresses (127.0.0.1, ::1); \
             bind to one of them, or set `cluster.certificates`"
        ),
    ))
}

/// Checks `address` (`host:port`) with [`check_bind`] and listens on it. Port 0 selects any free port.
///
/// # Errors
/// Fails with a one-line message if the name does not resolve, the address is not allowed or the port is in use.
pub async fn bind(address: &str, security_enabled: bool) -> Result<TcpListener, Error> {
    let resolved: Vec<SocketAddr> = tokio::net::lookup_host(address)
        .await
        .map_err(|error| Error::invalid(format!("invalid listen address `{address}` (expected host:port): {error}")))?
        .collect();
    let Some(first) = resolved.first().copied() else {
        return Err(Error::invalid(format!("listen address `{address}` does not resolve to any IP address")));
    };
    for address in &resolved {
        check_bind(*address, security_enabled)?;
    }
    listen(first).map_err(|error| {
        let reason = match error.kind() {
            io::ErrorKind::AddrInUse => {
                "the port is in use; stop the process that holds it or choose another port (0 = any free one)"
                    .to_owned()
            }
            io::ErrorKind::PermissionDenied => format!("permission denied ({error}); ports below 1024 need privileges"),
            io::ErrorKind::AddrNotAvailable => "this machine has no such address".to_owned(),
            _ => error.to_string(),
        };
        Error::new(ErrorCode::Unavailable, format!("cannot listen on {first}: {reason}"))
    })
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Connections of an earlier run that are in TIME_WAIT must not prevent a restarted role from binding its port.
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit the keep-alive settings.
    crate::socket::keep_alive(&socket)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Returns the address to which a listener is bound.
///
/// # Errors
/// `Internal` if the system call fails.
pub fn local_address(listener: &TcpListener) -> Result<SocketAddr, Error> {
    listener.local_addr().map_err(|error| Error::internal(format!("failed to get the listener's address: {error}")))
}

/// Runs `serve` for each connection in its own task until `shutdown` is cancelled, then stops listening and waits for
/// the open connections.
///
/// At most `connections_max` connections are served at a time. Further connections replace idle ones, whose
/// futures are dropped, or else wait in the listener's backlog. `name` identifies the server in logs and metrics.
pub async fn accept<F>(
    listener: TcpListener,
    connections_max: usize,
    name: &'static str,
    shutdown: CancellationToken,
    serve: impl Fn(TcpStream, ConnectionHandle) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let connections = TaskTracker::new();
    let port = Connections::new(name, connections_max);
    let warnings = RateLimit::every_ms(10_000);
    loop {
        let (stream, peer) = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    if let Some(suppressed) = warnings.pass() {
                        tracing::warn!(%error, suppressed, server = name, "failed to accept a connection");
                    }
                    // The process is probably out of file descriptors, so an immediate retry would fail too.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            },
        };
        if connections_max > FEW_CONNECTIONS && !port.has_descriptor_for(&stream) {
            continue;
        }
        let Some(admission) = shutdown.run_until_cancelled(port.admit(peer.ip())).await else { break };
        // Unboxed, the future would be stored twice in the task that captures and polls it.
        let mut served = Box::pin(serve(stream, admission.handle.clone()));
        connections.spawn(std::future::poll_fn(move |cx| admission.poll(served.as_mut(), cx)));
    }
    drop(listener);
    connections.close();
    connections.wait().await;
}

/// Serves gRPC on `listener` until `shutdown` is cancelled, then waits for the calls in progress. This function does
/// not limit connections or find their owners, so roles use [`crate::grpc::serve`] instead.
///
/// Sessions end through their own token, `session::SessionConfig::shutdown`. Other streaming services must watch
/// `shutdown` too, or this function waits for their clients to disconnect.
///
/// # Errors
/// `Internal` if the server fails as a whole.
pub async fn serve(listener: TcpListener, router: Router, shutdown: CancellationToken) -> Result<(), Error> {
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    router
        .serve_with_incoming_shutdown(incoming, shutdown.cancelled_owned())
        .await
        .map_err(|error| Error::internal(format!("the gRPC server failed: {}", crate::channel::root_cause(&error))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_only_loopback_without_security() {
        for (address, secure, allowed) in [
            ("127.0.0.1:1", false, true),
            ("[::1]:1", false, true),
            ("0.0.0.0:1", false, false),
            ("192.168.0.1:1", false, false),
            ("[::]:1", false, false),
            ("0.0.0.0:1", true, true),
        ] {
            assert_eq!(check_bind(address.parse().unwrap(), secure).is_ok(), allowed, "{address} {secure}");
        }
        let error = check_bind("0.0.0.0:9862".parse().unwrap(), false).unwrap_err();
        assert!(error.message.contains("0.0.0.0:9862") && error.message.contains("cluster.certificates"));
    }

    #[tokio::test]
    async fn reports_port_in_use_in_one_line() {
        let listener = bind("127.0.0.1:0", false).await.unwrap();
        let address = local_address(&listener).unwrap();
        let error = bind(&address.to_string(), false).await.unwrap_err();
        assert!(error.message.contains(&format!("{address}: the port is in use")), "{error}");
        assert!(!error.message.contains('\n'));
        assert!(bind("nonsense", false).await.unwrap_err().message.contains("host:port"));
    }
}
