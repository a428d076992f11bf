//! Closes connections whose client has stopped reading.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::AsyncWrite;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::time::{Instant, Sleep, sleep};

use crate::pacing::Pacing;
use crate::socket::{limit_unsent_bytes, unacknowledged_bytes};

/// The maximum number of unsent bytes that the kernel queues while [`Pacing`] requests small buffers. By default the
/// kernel queues megabytes, so a few thousand slow downloads would exhaust the TCP memory of the whole host.
const UNSENT_SMALL: u32 = 128 << 10;

/// A writer that fails once the client has made no progress for `timeout`. The timer exists only while a write is
/// blocked.
pub struct StallLimit<W> {
    writer: W,
    timeout: Duration,
    blocked: Option<BlockedWrite>,
    socket: Option<Socket<W>>,
}

/// The TCP socket behind a writer.
struct Socket<W> {
    tcp_stream: fn(&W) -> &TcpStream,
    pacing: Arc<Pacing>,
    has_small_buffers: bool,
}

struct BlockedWrite {
    timer: Pin<Box<Sleep>>,
    /// The length of the kernel's send queue when the timer last fired.
    queued: Option<usize>,
}

impl StallLimit<OwnedWriteHalf> {
    /// Wraps a TCP socket. Bytes that the client takes from the kernel's send queue count as progress, even if they are
    /// too few for the next write to succeed. The length of that queue follows `pacing`.
    pub fn for_socket(writer: OwnedWriteHalf, timeout: Duration, pacing: Arc<Pacing>) -> Self {
        let socket = Socket { tcp_stream: OwnedWriteHalf::as_ref, pacing, has_small_buffers: false };
        Self { socket: Some(socket), ..Self::new(writer, timeout) }
    }
}

impl<W> StallLimit<W> {
    /// Wraps a writer. Only a successful write counts as progress.
    pub fn new(writer: W, timeout: Duration) -> Self {
        Self { writer, timeout, blocked: None, socket: None }
    }

    fn resize_send_queue(&mut self) -> io::Result<()> {
        if let Some(socket) = &mut self.socket
            && socket.has_small_buffers != socket.pacing.has_small_buffers()
        {
            socket.has_small_buffers = !socket.has_small_buffers;
            limit_unsent_bytes(
                (socket.tcp_stream)(&self.writer),
                if socket.has_small_buffers { UNSENT_SMALL } else { 0 },
            )?;
        }
        Ok(())
    }

    fn check_stall<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.blocked = None;
            return written;
        }
        // The first sample of the send queue is taken after a short wait, so that fast clients cost no system call.
        let first_delay = if self.socket.is_some() { self.timeout / 8 } else { self.timeout };
        let blocked =
            self.blocked.get_or_insert_with(|| BlockedWrite { timer: Box::pin(sleep(first_delay)), queued: None });
        loop {
            ready!(blocked.timer.as_mut().poll(cx));
            let queued = self.socket.as_ref().map(|socket| unacknowledged_bytes((socket.tcp_stream)(&self.writer)));
            let queued = queued.transpose()?;
            if queued == blocked.queued {
                let text = format!("write timeout: the client has read nothing for {:?}", self.timeout);
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, text)));
            }
            blocked.queued = queued;
            blocked.timer.as_mut().reset(Instant::now() + self.timeout);
        }
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for StallLimit<W> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.resize_send_queue()?;
        let written = Pin::new(&mut self.writer).poll_write(cx, bytes);
        self.check_stall(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.resize_send_queue()?;
        let written = Pin::new(&mut self.writer).poll_write_vectored(cx, slices);
        self.check_stall(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.writer.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::step_clock_when_idle;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn disconnects_client_only_after_it_stops_reading() {
        step_clock_when_idle();
        const STALL_TIMEOUT: Duration = Duration::from_secs(2);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        rustix::net::sockopt::set_socket_recv_buffer_size(&client, 64 << 10).unwrap();
        let (_read, write) = listener.accept().await.unwrap().0.into_split();
        // A blocked write resumes when a third of the send buffer is free, which takes this client over 4 s.
        let reading = tokio::spawn(async move {
            for _ in 0..20 {
                client.read_exact(&mut [0; 64 << 10]).await.unwrap();
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
            client
        });
        let mut writer = StallLimit::for_socket(write, STALL_TIMEOUT, Pacing::new());
        let error = writer.write_all(&vec![0; 64 << 20]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(reading.is_finished(), "disconnected while the client was reading");
    }
}
