//! The Unix socket of the local transport, as a byte stream.
//!
//! Whenever the peer reads a message, Linux reports a Unix socket as writable again, even if it was never full. Tokio's
//! own stream always waits for that event too, so each message would wake its sender once more. This stream asks for
//! the event only while its writes fill the socket.

use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

/// The number of consecutive writes that must find free space before the stream stops asking for the event.
const CALM_WRITES: u32 = 64;

/// A connected Unix socket. One task must do both the reads and the writes.
pub(super) struct LocalStream {
    /// `None` if the socket could not be registered again, which closed it.
    socket: Option<AsyncFd<UnixStream>>,
    /// While this is above 0, the socket is also registered for writability.
    writes_until_calm: u32,
}

#[expect(unsafe_code, reason = "tokio cannot know that a type owns its descriptor")]
fn registered(socket: UnixStream, interest: Interest) -> io::Result<AsyncFd<UnixStream>> {
    // SAFETY: a `UnixStream` owns one open descriptor for its whole life, and nothing replaces the registered stream.
    Ok(unsafe { AsyncFd::register_with_interest(socket, interest) }?)
}

impl LocalStream {
    /// Takes over a connected socket.
    ///
    /// # Errors
    /// Fails if the socket cannot be registered with the runtime.
    pub(super) fn new(socket: tokio::net::UnixStream) -> io::Result<Self> {
        Ok(Self { socket: Some(registered(socket.into_std()?, Interest::READABLE)?), writes_until_calm: 0 })
    }

    fn socket(&self) -> io::Result<&AsyncFd<UnixStream>> {
        self.socket.as_ref().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// Replaces the socket's registration. The new one starts with the socket's current state, so no event is lost.
    fn register(&mut self, interest: Interest, cx: &Context<'_>) -> io::Result<()> {
        let socket = self.socket.take().ok_or(io::ErrorKind::NotConnected)?.into_inner();
        self.socket = Some(registered(socket, interest)?);
        // A pending read waits on the old registration, so the task must poll it again.
        cx.waker().wake_by_ref();
        Ok(())
    }

    fn send(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut control = SendAncillaryBuffer::default();
        Ok(rustix::net::sendmsg(self.socket()?, slices, &mut control, SendFlags::NOSIGNAL)?)
    }
}

impl AsyncRead for LocalStream {
    #[expect(unsafe_code, reason = "initializing the buffer would cost more than a small read")]
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let socket = self.socket()?;
        loop {
            let mut readiness = ready!(socket.poll_read_ready(cx))?;
            // SAFETY: `recv` writes only initialized bytes.
            let unfilled = unsafe { buffer.unfilled_mut() };
            match rustix::net::recv(socket, unfilled, RecvFlags::empty()) {
                Ok(((received, unused), _)) => {
                    let count = received.len();
                    // A short read has emptied the socket, so another read would only fail.
                    if count > 0 && !unused.is_empty() {
                        readiness.clear_ready();
                    }
                    // SAFETY: `recv` has initialized `count` bytes at the start of the unfilled part.
                    unsafe { buffer.assume_init(count) };
                    buffer.advance(count);
                    return Poll::Ready(Ok(()));
                }
                Err(Errno::WOULDBLOCK) => readiness.clear_ready(),
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
    }
}

impl AsyncWrite for LocalStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.writes_until_calm == 0 {
            match self.send(slices) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                sent => return Poll::Ready(sent),
            }
            self.register(Interest::READABLE | Interest::WRITABLE, cx)?;
            self.writes_until_calm = CALM_WRITES;
        }
        let sent = loop {
            let attempt = ready!(self.socket()?.poll_write_ready(cx))?.try_io(|_| self.send(slices));
            match attempt {
                Ok(sent) => break sent?,
                Err(_would_block) => self.writes_until_calm = CALM_WRITES,
            }
        };
        self.writes_until_calm -= 1;
        if self.writes_until_calm == 0 {
            self.register(Interest::READABLE, cx)?;
        }
        Poll::Ready(Ok(sent))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.socket()?.get_ref().shutdown(Shutdown::Write))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn pair() -> (LocalStream, LocalStream) {
        let (one, other) = tokio::net::UnixStream::pair().unwrap();
        (LocalStream::new(one).unwrap(), LocalStream::new(other).unwrap())
    }

    /// Returns everything that it receives, until the stream ends.
    async fn echo(mut stream: LocalStream) {
        let mut buffer = vec![0; 1 << 20];
        while let count @ 1.. = stream.read(&mut buffer).await.unwrap() {
            stream.write_all(&buffer[..count]).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_pending_read_survives_changes_of_the_registration() {
        let (stream, peer) = pair();
        let peer = tokio::spawn(echo(peer));
        let (mut reader, mut writer) = tokio::io::split(stream);
        let lengths = std::iter::once(8 << 20).chain([100; 2 * CALM_WRITES as usize]);
        for length in lengths.clone().chain(lengths) {
            let sent: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();
            let mut received = vec![0; length];
            tokio::try_join!(biased; reader.read_exact(&mut received), writer.write_all(&sent)).unwrap();
            assert!(received == sent);
        }
        let mut stream = reader.unsplit(writer);
        assert_eq!(stream.writes_until_calm, 0);
        stream.shutdown().await.unwrap();
        peer.await.unwrap();
        assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_blocked_write_fails_when_the_peer_closes() {
        let (mut stream, peer) = pair();
        let bytes = vec![0; 8 << 20];
        let (written, ()) = tokio::join!(biased; stream.write_all(&bytes), async move { drop(peer) });
        assert!(written.is_err());
    }
}
