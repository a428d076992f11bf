//! Streams that start unprotected and apply the protection that a handshake negotiates.
//!
//! A wrapped stream is a sequence of tokens, each after its length in four bytes. A stream that is encrypted with AES
//! in counter mode has no framing and no MACs.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use ctr::cipher::{KeyIvInit, StreamCipher};
use futures::FutureExt;
use ozone_client::memory::{Memory, Reservation};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};

use super::{Unwrap, Wrap, invalid_data};

const LENGTH_SIZE: usize = 4;
/// LIMIT: maximum size of an incoming token in bytes. Java clients wrap a whole packet of up to 16 MiB at once,
/// whatever size was negotiated.
const TOKEN_MAX: usize = 17 << 20;
/// Maximum size in bytes of a token that needs no memory reservation.
const UNRESERVED_TOKEN_MAX: usize = 128 << 10;
/// Maximum number of bytes that are protected at once. Their token fits SASL's default buffer of 64 KiB.
const CHUNK_MAX: usize = (64 << 10) - 128;

/// The key stream of one direction of a connection.
pub(crate) struct AesCtr(Box<ctr::Ctr128BE<aes::Aes128>>);

impl AesCtr {
    /// Size of a key and of an IV in bytes.
    pub const SIZE: usize = 16;

    pub fn new(key: &[u8], iv: &[u8]) -> io::Result<Self> {
        let cipher = ctr::Ctr128BE::<aes::Aes128>::new_from_slices(key, iv);
        Ok(Self(Box::new(cipher.map_err(|_| invalid_data("SASL: an AES key or IV has the wrong size"))?)))
    }
}

/// The protection of incoming bytes.
pub(crate) enum Incoming {
    Plain,
    Encrypted(AesCtr),
    Wrapped(TokenReader),
}

/// The protection of outgoing bytes.
pub(crate) enum Outgoing {
    Plain,
    Encrypted(AesCtr),
    Wrapped(Box<dyn Wrap>),
}

/// Returns the verified and decrypted bytes of a stream.
pub(crate) struct ProtectedReader<R> {
    inner: R,
    protection: Incoming,
}

impl<R: AsyncRead + Unpin> ProtectedReader<R> {
    pub fn buffered(inner: R) -> BufReader<Self> {
        BufReader::new(Self { inner, protection: Incoming::Plain })
    }

    /// Applies `protection` to all further bytes. Fails if some have already arrived, because they would bypass it.
    pub fn protect(reader: &mut BufReader<Self>, protection: Incoming) -> io::Result<()> {
        if !reader.buffer().is_empty() {
            return Err(invalid_data("SASL: received data before the end of the handshake"));
        }
        reader.get_mut().protection = protection;
        Ok(())
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for ProtectedReader<R> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { inner, protection } = self.get_mut();
        match protection {
            Incoming::Plain => Pin::new(inner).poll_read(cx, buffer),
            Incoming::Encrypted(cipher) => {
                let start = buffer.filled().len();
                ready!(Pin::new(inner).poll_read(cx, buffer))?;
                cipher.0.apply_keystream(&mut buffer.filled_mut()[start..]);
                Poll::Ready(Ok(()))
            }
            Incoming::Wrapped(tokens) => tokens.poll_read(inner, cx, buffer),
        }
    }
}

/// Reads and unwraps tokens.
pub(crate) struct TokenReader {
    layer: Box<dyn Unwrap>,
    memory: Memory,
    /// The length or the token that is being received, of which `filled` bytes have arrived.
    part: Vec<u8>,
    filled: usize,
    is_token: bool,
    /// The unread rest of the last message.
    message: Bytes,
    _reservation: Option<Reservation>,
    /// The reason why a token was refused. Every later read fails too.
    failure: Option<String>,
}

impl TokenReader {
    /// Large tokens are charged to `memory`.
    pub fn new(layer: Box<dyn Unwrap>, memory: Memory) -> Self {
        let part = vec![0; LENGTH_SIZE];
        let message = Bytes::new();
        Self { layer, memory, part, filled: 0, is_token: false, message, _reservation: None, failure: None }
    }

    fn poll_read(
        &mut self,
        inner: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.message.is_empty() {
            if let Some(failure) = &self.failure {
                return Poll::Ready(Err(invalid_data(failure.clone())));
            }
            if self.filled == self.part.len() {
                if let Err(error) = self.finish_part() {
                    tracing::warn!(%error, "refused a protected message; closing the connection");
                    self.failure = Some(error.to_string());
                }
                continue;
            }
            let mut unfilled = ReadBuf::new(&mut self.part[self.filled..]);
            ready!(Pin::new(&mut *inner).poll_read(cx, &mut unfilled))?;
            match unfilled.filled().len() {
                0 if self.filled == 0 && !self.is_token => return Poll::Ready(Ok(())),
                0 => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                count => self.filled += count,
            }
        }
        buffer.put_slice(&self.message.split_to(self.message.len().min(buffer.remaining())));
        if self.message.is_empty() {
            self.message = Bytes::new();
            self._reservation = None;
        }
        Poll::Ready(Ok(()))
    }

    /// Processes a complete length or token, and prepares for the next part.
    fn finish_part(&mut self) -> io::Result<()> {
        let part = std::mem::take(&mut self.part);
        let next_size = if self.is_token {
            self.message = self.layer.unwrap_token(part)?.into();
            LENGTH_SIZE
        } else {
            let length = part.as_slice().get_u32() as usize;
            self._reservation = self.reserve(length)?;
            length
        };
        self.part = vec![0; next_size];
        self.filled = 0;
        self.is_token = !self.is_token;
        Ok(())
    }

    /// ORDER: this never waits, because the connection may already hold memory of any budget.
    fn reserve(&self, length: usize) -> io::Result<Option<Reservation>> {
        if length > TOKEN_MAX {
            return Err(invalid_data(format!("SASL: a token of {length} bytes exceeds the maximum of {TOKEN_MAX}")));
        }
        if length <= UNRESERVED_TOKEN_MAX {
            return Ok(None);
        }
        match self.memory.reserve(length as u64).now_or_never() {
            Some(Ok(reservation)) => Ok(Some(reservation)),
            _ => Err(io::Error::other(format!("SASL: no memory is available for a token of {length} bytes"))),
        }
    }
}

/// Signs or encrypts the bytes that are written to a stream. It buffers one chunk, so the caller must flush.
pub(crate) struct ProtectedWriter<W> {
    inner: W,
    protection: Outgoing,
    unsent: Bytes,
}

impl<W: AsyncWrite + Unpin> ProtectedWriter<W> {
    pub const fn new(inner: W) -> Self {
        Self { inner, protection: Outgoing::Plain, unsent: Bytes::new() }
    }

    /// Applies `protection` to all further bytes.
    pub fn protect(&mut self, protection: Outgoing) {
        self.protection = protection;
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.inner).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count if count == self.unsent.len() => self.unsent = Bytes::new(),
                count => self.unsent.advance(count),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for ProtectedWriter<W> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_send(cx))?;
        let (count, protected) = match &mut this.protection {
            Outgoing::Plain => return Pin::new(&mut this.inner).poll_write_vectored(cx, slices),
            Outgoing::Encrypted(cipher) => {
                let mut chunk = gather(slices);
                cipher.0.apply_keystream(&mut chunk);
                (chunk.len(), chunk)
            }
            Outgoing::Wrapped(layer) => {
                let chunk = gather(slices);
                (chunk.len(), with_length(&layer.wrap_message(&chunk)?))
            }
        };
        this.unsent = protected.into();
        Poll::Ready(Ok(count))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

/// Copies the first [`CHUNK_MAX`] bytes of `slices`.
fn gather(slices: &[IoSlice<'_>]) -> Vec<u8> {
    let mut chunk = Vec::with_capacity(slices.iter().map(|slice| slice.len()).sum::<usize>().min(CHUNK_MAX));
    for slice in slices {
        let count = slice.len().min(CHUNK_MAX - chunk.len());
        chunk.extend_from_slice(&slice[..count]);
    }
    chunk
}

fn with_length(token: &[u8]) -> Vec<u8> {
    [&(token.len() as u32).to_be_bytes()[..], token].concat()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ozone_common::config::ByteSize;
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// A layer whose tokens are the message followed by `!`.
    struct Marked;

    impl Wrap for Marked {
        fn wrap_message(&mut self, message: &[u8]) -> io::Result<Vec<u8>> {
            Ok([message, &b"!"[..]].concat())
        }
    }

    impl Unwrap for Marked {
        fn unwrap_token(&mut self, mut token: Vec<u8>) -> io::Result<Vec<u8>> {
            if token.pop() == Some(b'!') { Ok(token) } else { Err(invalid_data("no mark")) }
        }
    }

    fn memory() -> Memory {
        Memory::new(ByteSize::mib(1), Duration::from_secs(3600), metrics::Counter::noop())
    }

    fn wrapped(memory: &Memory) -> Incoming {
        Incoming::Wrapped(TokenReader::new(Box::new(Marked), memory.clone()))
    }

    fn reader<R: AsyncRead + Unpin>(stream: R, protection: Incoming) -> BufReader<ProtectedReader<R>> {
        let mut reader = ProtectedReader::buffered(stream);
        ProtectedReader::protect(&mut reader, protection).unwrap();
        reader
    }

    #[tokio::test]
    async fn bytes_round_trip_through_short_reads_and_writes() {
        let aes = || AesCtr::new(&[1; 16], &[0xff; 16]).unwrap();
        for (pipe_size, length) in [(1, 100), (3, 100), (1000, 2 * CHUNK_MAX + 1)] {
            for (incoming, outgoing) in [
                (Incoming::Plain, Outgoing::Plain),
                (Incoming::Encrypted(aes()), Outgoing::Encrypted(aes())),
                (wrapped(&memory()), Outgoing::Wrapped(Box::new(Marked))),
            ] {
                let sent: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();
                let (near, far) = tokio::io::duplex(pipe_size);
                let (mut writer, mut reader) = (ProtectedWriter::new(near), reader(far, incoming));
                writer.protect(outgoing);
                let writing = async {
                    writer.write_all_buf(&mut Buf::chain(&sent[..7], &sent[7..])).await?;
                    writer.shutdown().await
                };
                let mut received = Vec::new();
                tokio::try_join!(writing, reader.read_to_end(&mut received)).unwrap();
                assert!(received == sent, "pipe of {pipe_size} bytes");
            }
        }
    }

    #[tokio::test]
    async fn nothing_is_read_after_a_refused_token() {
        let bytes = [with_length(b"a!"), with_length(b"b"), with_length(b"c!")].concat();
        let mut reader = reader(&bytes[..], wrapped(&memory()));
        assert_eq!(reader.read_u8().await.unwrap(), b'a');
        for _ in 0..2 {
            assert_eq!(reader.read_u8().await.unwrap_err().to_string(), "no mark");
        }
    }

    #[tokio::test]
    async fn refuses_bytes_that_arrive_before_the_protection_starts() {
        let mut reader = ProtectedReader::buffered(&b"handshake, injected"[..]);
        reader.fill_buf().await.unwrap();
        assert!(ProtectedReader::protect(&mut reader, wrapped(&memory())).is_err());
    }

    #[tokio::test]
    async fn large_tokens_are_limited_and_hold_memory_until_they_are_read() {
        let (memory, large) = (memory(), with_length(&vec![b'!'; 1 << 20]));
        let mut first = reader(&large[..], wrapped(&memory));
        first.read_u8().await.unwrap();
        let error = reader(&large[..], wrapped(&memory)).read_u8().await.unwrap_err();
        assert!(error.to_string().contains("no memory"), "{error}");
        first.read_to_end(&mut Vec::new()).await.unwrap();
        reader(&large[..], wrapped(&memory)).read_u8().await.unwrap();
        let error = reader(&(TOKEN_MAX as u32 + 1).to_be_bytes()[..], wrapped(&memory)).read_u8().await.unwrap_err();
        assert!(error.to_string().contains("exceeds the maximum"), "{error}");
    }

    #[test]
    fn arbitrary_streams_end_or_fail() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/src/sasl/corpus/stream");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let dictionary: [&[u8]; 2] = [b"\0\0\0\x02a!", b"\0\0\0\x01!"];
        ozone_fuzz::fuzz(corpus, &dictionary, |bytes| {
            let (mut reader, mut received) = (reader(bytes, wrapped(&memory())), Vec::new());
            let outcome = runtime.block_on(reader.read_to_end(&mut received));
            assert!(received.len() <= bytes.len());
            outcome.map_err(|error| error.kind())
        });
    }
}
