//! Drives the HTTP connections of all roles. `axum::serve` has no header timeout, buffer limit or drain timeout.

use std::pin::Pin;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper_util::rt::TokioTimer;

/// How a connection ended without an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ended {
    /// One side has closed it.
    Closed,
    /// It still had requests in flight at the end of the drain timeout.
    Cut,
}

/// Returns the builder of an HTTP/1 connection. `head_timeout` also closes an idle connection, and `buffer_max` also
/// limits the size of a request's head.
pub fn http1(head_timeout: Duration, buffer_max: usize) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(head_timeout).max_buf_size(buffer_max);
    builder
}

/// Drives a connection until it closes. Once `stop` completes, it takes no new requests, and those in flight have
/// `drain_timeout` to finish. Without one, the caller must limit that time.
///
/// # Errors
/// The error with which the connection has failed.
pub async fn drive<C: Future<Output = hyper::Result<()>>>(
    mut connection: Pin<Box<C>>,
    stop: impl Future<Output = ()>,
    start_shutdown: impl FnOnce(Pin<&mut C>),
    drain_timeout: Option<Duration>,
) -> hyper::Result<Ended> {
    tokio::select! {
        result = connection.as_mut() => return result.map(|()| Ended::Closed),
        () = stop => {}
    }
    start_shutdown(connection.as_mut());
    let drained = match drain_timeout {
        Some(limit) => tokio::time::timeout(limit, connection).await,
        None => Ok(connection.await),
    };
    drained.map_or(Ok(Ended::Cut), |result| result.map(|()| Ended::Closed))
}
