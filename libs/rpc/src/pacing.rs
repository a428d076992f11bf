//! Keeps the buffers of a slow client's connection small.
//!
//! A protocol library holds the bytes of a write until the socket accepts them. Those bytes are slices of large read
//! buffers, and the library does not poll the response body meanwhile. So a client that stops reading would keep
//! megabytes allocated. [`Paced`] sits between the library and the socket: when a write has been blocked for
//! [`STALL`], it copies the rest of that write and reports it as written. The library then frees the slices and polls
//! the body, which sees in [`Pacing`] that the client has stalled and drops its read-ahead.
//!
//! The stream and the transfer that share a [`Pacing`] must run in the same task.

use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// A client that neither sends nor accepts bytes for this long has stalled.
pub const STALL: Duration = Duration::from_millis(250);
/// The maximum size of a write that is copied, in bytes. Transfers write less at a time, and larger responses are
/// charged to a memory budget.
const COPIED_MAX: usize = 576 << 10;
/// The size of one read while buffers are small. It is below 64 KiB because hyper doubles its buffer when a read fills
/// it.
const READ_SMALL: u64 = 60 << 10;

tokio::task_local! {
    static CURRENT: Arc<Pacing>;
}

/// The state that a connection shares with the transfer that runs on it.
#[derive(Debug, Default)]
pub struct Pacing {
    has_small_buffers: AtomicBool,
    is_blocked: AtomicBool,
    is_awaited: AtomicBool,
}

impl Pacing {
    /// Returns the state of a new connection.
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Runs a connection's future so that [`Pacing::current`] returns this state inside it.
    pub fn scope<F: Future>(self: Arc<Self>, connection: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, connection)
    }

    /// Returns the state of the calling task's connection, or `None` if the task shares its connection (HTTP/2).
    pub fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    /// Chooses between small reads with a short kernel send queue, and the defaults, which cost less CPU.
    pub fn set_small_buffers(&self, small: bool) {
        self.has_small_buffers.store(small, Relaxed);
    }

    pub(crate) fn has_small_buffers(&self) -> bool {
        self.has_small_buffers.load(Relaxed)
    }

    /// Returns whether the socket accepts more bytes. If not, the connection's task is woken when it does.
    pub fn is_writable(&self) -> bool {
        let is_blocked = self.is_blocked.load(Relaxed);
        self.is_awaited.store(is_blocked, Relaxed);
        !is_blocked
    }

    fn unblock(&self, cx: &Context<'_>) {
        self.is_blocked.store(false, Relaxed);
        if self.is_awaited.load(Relaxed) {
            self.is_awaited.store(false, Relaxed);
            cx.waker().wake_by_ref();
        }
    }
}

/// A stream that is controlled by a [`Pacing`]. It may buffer written bytes until the next write or flush.
pub struct Paced<S> {
    stream: S,
    pacing: Arc<Pacing>,
    /// The rest of a stalled write.
    copied: Bytes,
    stall: Option<Pin<Box<Sleep>>>,
}

impl<S> Paced<S> {
    /// Wraps a stream.
    pub fn new(stream: S, pacing: Arc<Pacing>) -> Self {
        Self { stream, pacing, copied: Bytes::new(), stall: None }
    }
}

impl<S: AsyncWrite + Unpin> Paced<S> {
    fn poll_copied(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.copied.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.copied))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written if written < self.copied.len() => self.copied.advance(written),
                _ => {
                    self.copied = Bytes::new();
                    self.pacing.unblock(cx);
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Paced<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_copied(cx))?;
        if let Poll::Ready(written) = Pin::new(&mut self.stream).poll_write_vectored(cx, slices) {
            self.stall = None;
            self.pacing.unblock(cx);
            return Poll::Ready(written);
        }
        self.pacing.is_blocked.store(true, Relaxed);
        let length: usize = slices.iter().map(|slice| slice.len()).sum();
        if !(1..=COPIED_MAX).contains(&length) {
            return Poll::Pending;
        }
        ready!(self.stall.get_or_insert_with(|| Box::pin(sleep(STALL))).as_mut().poll(cx));
        self.stall = None;
        // Copying the payload frees the much larger buffers into which the slices point.
        self.copied = slices.iter().map(|slice| &slice[..]).collect::<Vec<_>>().concat().into();
        // The transfer must be polled once more to notice the stall.
        cx.waker().wake_by_ref();
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_copied(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_copied(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Paced<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.pacing.has_small_buffers() {
            return Pin::new(&mut (&mut self.stream).take(READ_SMALL)).poll_read(cx, buffer);
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn copies_stalled_write_and_preserves_order() {
        let ((server, mut client), pacing) = (duplex(1000), Pacing::new());
        let mut stream = Paced::new(server, pacing.clone());
        let sent: Vec<u8> = (0..50_000).map(|index| (index % 251) as u8).collect();
        stream.write_all(&sent[..30_000]).await.unwrap();
        assert!(!pacing.is_writable(), "the client has read nothing");
        let mut received = Vec::new();
        let writing = async {
            stream.write_all(&sent[30_000..]).await.unwrap();
            stream.shutdown().await.unwrap();
        };
        tokio::join!(writing, client.read_to_end(&mut received)).1.unwrap();
        assert_eq!(received, sent);
        assert!(pacing.is_writable());
    }

    #[tokio::test]
    async fn limits_read_size_while_buffers_are_small() {
        let ((server, mut client), pacing) = (duplex(1 << 20), Pacing::new());
        let (mut stream, mut buffer) = (Paced::new(server, pacing.clone()), vec![0; 256 << 10]);
        client.write_all(&vec![0; 1 << 20]).await.unwrap();
        for (small, expected) in [(true, READ_SMALL as usize), (false, buffer.len())] {
            pacing.set_small_buffers(small);
            assert_eq!(stream.read(&mut buffer).await.unwrap(), expected);
        }
    }
}
