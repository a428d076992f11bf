//! Fuzz tests of the frame and handshake parsers.

use std::task::{Context, Poll, Waker};

use crate::Credentials;
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::limits::{FRAME_HEADER_MAX, FRAME_PAYLOAD_MAX};
use ozone_common::peer::ClusterSecret;
use ozone_proto::datanode::v1::{Request, Response};
use ozone_proto::rpc::v1::Hello;
use prost::Message;

use crate::data::io::{FramedSocket, decode_hello};
use crate::frame::{Kind, PREFIX_LENGTH, fix_checksum};
use crate::session::hello::PeerAuthenticator;

/// A fake socket that yields the given bytes and discards all writes.
struct Input<'a>(&'a [u8]);

impl tokio::io::AsyncRead for Input<'_> {
    fn poll_read(
        mut self: std::pin::Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut tokio::io::ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let count = self.0.len().min(buffer.remaining());
        let (head, rest) = self.0.split_at(count);
        buffer.put_slice(head);
        self.0 = rest;
        Poll::Ready(Ok(()))
    }
}

impl tokio::io::AsyncWrite for Input<'_> {
    fn poll_write(self: std::pin::Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<std::io::Result<usize>> {
        Poll::Ready(Ok(bytes.len()))
    }
    fn poll_flush(self: std::pin::Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }
    fn poll_shutdown(self: std::pin::Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Reads frames until the connection fails. Returns the kinds of the frames and the start of the error message.
fn read_frames(bytes: &[u8]) -> (Vec<u8>, String) {
    let mut io = FramedSocket::new(Input(bytes));
    let mut kinds = Vec::new();
    loop {
        match io.poll_frame(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => unreachable!("the fake socket is always ready"),
            Poll::Ready(Err(error)) => return (kinds, error.to_string().chars().take(12).collect()),
            Poll::Ready(Ok(frame)) => {
                assert!(frame.header.len() <= FRAME_HEADER_MAX && frame.payload.len() <= FRAME_PAYLOAD_MAX);
                let decodes = match frame.kind {
                    Kind::Hello => decode_hello(&frame).is_ok(),
                    Kind::Request => Request::decode(frame.header).is_ok(),
                    Kind::Response => Response::decode(frame.header).is_ok(),
                };
                kinds.push(frame.kind as u8 * 2 + u8::from(decodes));
            }
        }
    }
}

#[test]
fn arbitrary_input_yields_valid_frames_or_an_error() {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/frames");
    ozone_fuzz::fuzz(corpus, &[b"O3DF", &[0, 0, 0, 0]], |bytes| {
        // The checksum rejects nearly all mutations, so also test the input with corrected checksums.
        let mut repaired = bytes.to_vec();
        let mut offset = 0;
        while let Some(length) = fix_checksum(&mut repaired[offset..]) {
            offset += length;
        }
        assert!(offset <= repaired.len() && (offset == 0 || offset >= PREFIX_LENGTH));
        (read_frames(bytes).1, read_frames(&repaired))
    });
}

#[test]
fn arbitrary_handshake_never_authenticates() {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/handshake");
    let secret = Credentials::from(ClusterSecret::new(ClusterId::from_bytes([7; 16]), [1; 32]));
    let authenticator = PeerAuthenticator::new("om.Sessions", secret, Some(Default::default()));
    let now = Env::system().clock.now_ms();
    let owner = crate::socket_owner::SocketOwner::User(0);
    let loopback = crate::session::ConnectionInfo { address: Some([127, 0, 0, 1].into()), owner, ..Default::default() };
    ozone_fuzz::fuzz(corpus, &[&[7; 16]], |bytes| {
        let hello = Hello::decode(bytes).ok()?;
        match authenticator.verify(&hello, &loopback, now) {
            Ok(peer) => {
                assert!(!peer.authenticated, "arbitrary bytes must not contain a valid MAC");
                Some(String::new())
            }
            Err(error) => Some(error.to_string().chars().take(16).collect()),
        }
    });
}
