//! A TCP connection with or without TLS. A TLS connection fails as soon as its peer is revoked.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use ozone_common::{Error, ErrorCode};
use ozone_pki::{CertificateRole, Subject};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tokio_util::sync::CancellationToken;

use super::read_ahead::ReadAhead;
use super::verify::{explain_refusal, is_own_revocation};

/// The exporter label of RFC 9266.
const BINDING_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// A value that only the two ends of one TLS connection know. A proof that covers it is useless on any other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ChannelBinding(pub [u8; 32]);

impl std::fmt::Debug for ChannelBinding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ChannelBinding(..)")
    }
}

/// The verified peer of an open connection.
pub(super) struct OpenPeer {
    pub subject: Subject,
    is_revoked: AtomicBool,
    waker: AtomicWaker,
    /// See [`OpenConnections::own_revocation`].
    own_revocation: CancellationToken,
}

/// The open connections whose peers have certificates.
#[derive(Default)]
pub(super) struct OpenConnections {
    peers: Mutex<Vec<Weak<OpenPeer>>>,
    /// Cancelled once an SCM has refused this process's certificate as revoked.
    pub own_revocation: CancellationToken,
}

impl OpenConnections {
    pub fn register(&self, subject: Subject) -> Arc<OpenPeer> {
        let is_revoked = AtomicBool::new(false);
        let own_revocation = self.own_revocation.clone();
        let peer = Arc::new(OpenPeer { subject, is_revoked, waker: AtomicWaker::new(), own_revocation });
        let mut peers = self.peers.lock();
        // Removing closed connections only before the vector grows takes amortized constant time.
        if peers.len() == peers.capacity() {
            peers.retain(|peer| peer.strong_count() > 0);
            let open = peers.len();
            peers.reserve(open);
        }
        peers.push(Arc::downgrade(&peer));
        peer
    }

    /// Makes the connections to the subjects with these IDs fail.
    pub fn end(&self, ids: &BTreeSet<String>) {
        for peer in self.peers.lock().iter().filter_map(Weak::upgrade).filter(|peer| ids.contains(&peer.subject.id)) {
            peer.is_revoked.store(true, Ordering::Release);
            peer.waker.wake();
        }
    }
}

/// A TCP connection with or without TLS. With TLS, written bytes may be buffered until the next flush.
pub struct Stream(Kind);

enum Kind {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<ReadAhead>>, Option<Arc<OpenPeer>>),
}

trait Socket: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Socket for S {}

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Self {
        Self(Kind::Plain(socket))
    }
}

impl Stream {
    pub(super) fn encrypted(stream: TlsStream<ReadAhead>, peer: Option<Arc<OpenPeer>>) -> Self {
        Self(Kind::Encrypted(Box::new(stream), peer))
    }

    /// Returns the subject of the peer's verified certificate, if it has one.
    pub fn peer(&self) -> Option<&Subject> {
        match &self.0 {
            Kind::Plain(_) => None,
            Kind::Encrypted(_, peer) => peer.as_ref().map(|peer| &peer.subject),
        }
    }

    /// Returns the bytes in the kernel's send queue that the peer has not acknowledged.
    pub(crate) fn unacknowledged_bytes(&self) -> io::Result<usize> {
        crate::socket::unacknowledged_bytes(match &self.0 {
            Kind::Plain(socket) => socket,
            Kind::Encrypted(stream, _) => stream.get_ref().0.socket(),
        })
    }

    /// Returns the state of the TLS connection, if there is one.
    #[cfg(test)]
    pub(super) fn tls_state(&self) -> Option<&tokio_rustls::rustls::CommonState> {
        let Kind::Encrypted(stream, _) = &self.0 else { return None };
        Some(stream.get_ref().1)
    }

    /// Returns the connection's channel binding, or `None` without TLS.
    pub fn binding(&self) -> Option<ChannelBinding> {
        let Kind::Encrypted(stream, _) = &self.0 else { return None };
        let exported = match &**stream {
            TlsStream::Client(client) => client.get_ref().1.export_keying_material([0; 32], BINDING_LABEL, None),
            TlsStream::Server(server) => server.get_ref().1.export_keying_material([0; 32], BINDING_LABEL, None),
        };
        Some(ChannelBinding(exported.expect("the handshake is complete")))
    }

    /// Waits for the server's first bytes without consuming them. They show that it accepted the client's certificate.
    pub(crate) async fn wait_for_server(&mut self) -> Result<(), Error> {
        let Kind::Encrypted(stream, peer) = &mut self.0 else { return Ok(()) };
        let Err(error) = stream.fill_buf().await else { return Ok(()) };
        // After the handshake, an alert is authenticated.
        if let Some(scm) = peer.as_ref().filter(|peer| peer.subject.role == CertificateRole::Scm)
            && is_own_revocation(&error)
        {
            scm.own_revocation.cancel();
        }
        Err(stream_error(&error))
    }

    /// Returns the socket, unless the peer is revoked.
    fn socket(&mut self, cx: &Context<'_>) -> io::Result<Pin<&mut dyn Socket>> {
        match &mut self.0 {
            Kind::Plain(socket) => Ok(Pin::new(socket as &mut dyn Socket)),
            Kind::Encrypted(stream, peer) => {
                if let Some(peer) = peer {
                    peer.waker.register(cx.waker());
                    if peer.is_revoked.load(Ordering::Acquire) {
                        let text = format!("the certificate of {} is revoked", peer.subject);
                        return Err(io::Error::new(io::ErrorKind::ConnectionAborted, text));
                    }
                }
                Ok(Pin::new(&mut **stream as &mut dyn Socket))
            }
        }
    }
}

/// Converts the error of a TLS connection to `Unauthenticated` if a certificate was refused, or else to `Unavailable`.
pub(super) fn stream_error(error: &io::Error) -> Error {
    match explain_refusal(error) {
        Some(reason) => Error::new(ErrorCode::Unauthenticated, reason),
        None => Error::new(ErrorCode::Unavailable, error.to_string()),
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().socket(cx)?.poll_read(cx, buffer).map(|read| match read {
            // The peer closed the socket without `close_notify`. Both protocols detect a truncated message themselves.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            Err(error) => Err(explain_refusal(&error).map_or(error, io::Error::other)),
            Ok(()) => Ok(()),
        })
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().socket(cx)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().socket(cx)?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().socket(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().socket(cx)?.poll_shutdown(cx)
    }
}
