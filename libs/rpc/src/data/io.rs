//! The socket I/O of one connection: reads frames, and writes the frames queued in its outbox.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ozone_common::buffers::{Buffer, PAYLOADS};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

use super::payload::Payload;
use crate::frame::{Frame, FrameError, Kind, PREFIX_LENGTH, Prefix};

/// The size of the read buffer. A payload that fits in it is returned as a slice of it.
const READ_BUFFER: usize = 64 << 10;
/// A payload larger than this is read into its own buffer.
const OWN_BUFFER_MIN: usize = 16 << 10;
/// The maximum size of the read that follows a large payload. It is small because any bytes of the next payload that it
/// reads must be copied.
const READ_AFTER_LARGE: usize = 4 << 10;
/// A payload up to this size is copied into one buffer with its head, because an extra slice costs the kernel as much
/// as the copy.
const COPY_MAX: usize = 512;
/// The maximum number of slices in one vectored write.
const SLICES_MAX: usize = 64;
/// The number of bytes from which a write gains nothing by waiting for more frames.
pub(super) const FULL_WRITE_BYTES: usize = 128 << 10;

/// The write queue and flow-control counters of one connection, shared by the connection's task and all senders.
pub(crate) struct Outbox {
    state: Mutex<OutboxState>,
    /// Notified when the queued bytes fall to `queued_max` or below.
    capacity_available: Notify,
    queued_max: usize,
}

#[derive(Default)]
pub(crate) struct OutboxState {
    segments: VecDeque<Bytes>,
    /// The number of bytes that are queued or being written.
    queued: usize,
    /// The number of requests being handled, and their cost in bytes. Only servers use these counters.
    pub outstanding: usize,
    pub handling_bytes: usize,
    /// A server's connection until its first successful response, which shows that the client has a valid token.
    pub unauthenticated: Option<crate::connections::ConnectionHandle>,
    waker: Option<Waker>,
    closed: bool,
    has_capacity_waiter: bool,
}

impl Outbox {
    pub(crate) fn new(queued_max: usize) -> Self {
        Self { state: Mutex::default(), capacity_available: Notify::new(), queued_max }
    }

    /// Queues a frame and runs `update` on the flow-control counters under the same lock. Returns `false` if the
    /// connection is closed.
    pub(crate) fn push(&self, head: Bytes, payload: impl Into<Payload>, update: impl FnOnce(&mut OutboxState)) -> bool {
        let payload = payload.into();
        let waker = {
            let mut state = self.state.lock();
            update(&mut state);
            if state.closed {
                return false;
            }
            state.queued += head.len() + payload.len();
            if payload.is_empty() || payload.len() > COPY_MAX {
                state.segments.push_back(head);
                state.segments.extend(payload.into_buffers());
            } else {
                let mut combined = BytesMut::with_capacity(head.len() + payload.len());
                combined.put(head);
                payload.slices().for_each(|slice| combined.put(slice));
                state.segments.push_back(combined.freeze());
            }
            state.waker.take()
        };
        // Wake the task outside the lock, because it takes the lock immediately.
        if let Some(waker) = waker {
            crate::batching::wake(waker);
        }
        true
    }

    /// Returns whether frames are queued, but so few bytes that further frames should join their write.
    pub(crate) fn has_partial_batch(&self) -> bool {
        let state = self.state.lock();
        !state.segments.is_empty() && state.queued < FULL_WRITE_BYTES
    }

    /// Runs `update` on the flow-control counters without queuing a frame.
    pub(crate) fn update<T>(&self, update: impl FnOnce(&mut OutboxState) -> T) -> T {
        update(&mut self.state.lock())
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// Discards the queued frames, rejects further ones and wakes all waiting tasks.
    pub(crate) fn close(&self) {
        let waker = {
            let mut state = self.state.lock();
            state.closed = true;
            state.segments.clear();
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        self.capacity_available.notify_waiters();
    }

    pub(crate) fn has_capacity(&self) -> bool {
        let state = self.state.lock();
        state.closed || state.queued <= self.queued_max
    }

    /// Waits until at most `queued_max` bytes are queued or the connection is closed. cancel-safe.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            let capacity_available = self.capacity_available.notified();
            {
                let mut state = self.state.lock();
                if state.closed || state.queued <= self.queued_max {
                    return;
                }
                state.has_capacity_waiter = true;
            }
            capacity_available.await;
        }
    }

    fn on_written(&self, bytes: usize) {
        let notify = {
            let mut state = self.state.lock();
            state.queued -= bytes.min(state.queued);
            state.queued <= self.queued_max && std::mem::take(&mut state.has_capacity_waiter)
        };
        if notify {
            self.capacity_available.notify_waiters();
        }
    }
}

enum ReadState {
    Head,
    /// A large payload is being read, of which `filled` bytes have arrived.
    Payload {
        prefix: Prefix,
        header: Bytes,
        payload: Buffer,
        filled: usize,
    },
}

/// A socket with its read and write buffers.
pub(crate) struct FramedSocket<S> {
    pub socket: S,
    /// The bytes that were read from and written to the socket.
    pub read_bytes: u64,
    pub written_bytes: u64,
    buffer: BytesMut,
    read_state: ReadState,
    after_large: bool,
    writing: VecDeque<Bytes>,
}

/// The reason why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IoError {
    #[error("the peer closed the connection")]
    Closed,
    #[error("the peer closed the connection in the middle of a frame")]
    Truncated,
    #[error("{0}")]
    Socket(#[from] io::Error),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Protocol(String),
}

impl<S: AsyncRead + AsyncWrite + Unpin> FramedSocket<S> {
    pub(crate) fn new(socket: S) -> Self {
        Self {
            socket,
            read_bytes: 0,
            written_bytes: 0,
            buffer: BytesMut::new(),
            read_state: ReadState::Head,
            after_large: false,
            writing: VecDeque::new(),
        }
    }

    /// Polls for the next complete frame.
    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame, IoError>> {
        loop {
            if let Some(frame) = self.parse()? {
                return Poll::Ready(Ok(frame));
            }
            let read = match &mut self.read_state {
                ReadState::Payload { payload, filled, .. } => {
                    let mut missing = ReadBuf::new(&mut payload[*filled..]);
                    Pin::new(&mut self.socket).poll_read(cx, &mut missing).map_ok(|()| {
                        *filled += missing.filled().len();
                        missing.filled().len()
                    })
                }
                ReadState::Head => {
                    let read_max =
                        if self.after_large && self.buffer.is_empty() { READ_AFTER_LARGE } else { READ_BUFFER };
                    if self.buffer.capacity() - self.buffer.len() < READ_AFTER_LARGE {
                        self.buffer.reserve(READ_BUFFER);
                    }
                    pin!(self.socket.read_buf(&mut (&mut self.buffer).limit(read_max))).poll(cx)
                }
            };
            match read {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(0)) => {
                    let at_frame_boundary = self.buffer.is_empty() && matches!(self.read_state, ReadState::Head);
                    return Poll::Ready(Err(if at_frame_boundary { IoError::Closed } else { IoError::Truncated }));
                }
                Poll::Ready(Ok(read)) => self.read_bytes += read as u64,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error.into())),
            }
        }
    }

    /// Returns the next frame from the buffered bytes, if it is complete.
    fn parse(&mut self) -> Result<Option<Frame>, IoError> {
        if let ReadState::Payload { payload, filled, .. } = &self.read_state
            && *filled < payload.len()
        {
            return Ok(None);
        }
        match std::mem::replace(&mut self.read_state, ReadState::Head) {
            ReadState::Payload { prefix, header, payload, .. } => {
                self.after_large = true;
                Ok(Some(frame(prefix, header, payload.freeze())))
            }
            ReadState::Head => self.parse_head(),
        }
    }

    fn parse_head(&mut self) -> Result<Option<Frame>, IoError> {
        let Some(bytes) = self.buffer.first_chunk::<PREFIX_LENGTH>() else { return Ok(None) };
        let prefix = Prefix::decode(bytes)?;
        let head_length = PREFIX_LENGTH + prefix.header_length;
        let Some(header) = self.buffer.get(PREFIX_LENGTH..head_length) else {
            self.buffer.reserve(head_length - self.buffer.len());
            return Ok(None);
        };
        let frame_length = head_length + prefix.payload_length;
        let large = prefix.payload_length > OWN_BUFFER_MIN;
        if self.buffer.len() < frame_length && !large {
            self.buffer.reserve(frame_length - self.buffer.len());
            return Ok(None);
        }
        Prefix::verify_checksum(bytes, header)?;
        self.buffer.advance(PREFIX_LENGTH);
        let header = self.buffer.split_to(prefix.header_length).freeze();
        if self.buffer.len() >= prefix.payload_length {
            self.after_large = false;
            let payload = self.buffer.split_to(prefix.payload_length).freeze();
            return Ok(Some(frame(prefix, header, payload)));
        }
        // Only the payload bytes that arrived with the head are copied. In a series of large frames, that is at most
        // `READ_AFTER_LARGE` bytes.
        let mut payload = PAYLOADS.take(prefix.payload_length);
        let filled = self.buffer.len();
        payload[..filled].copy_from_slice(&self.buffer.split());
        self.read_state = ReadState::Payload { prefix, header, payload, filled };
        Ok(None)
    }

    /// Writes the frames queued in `outbox`. Returns `Ready` once all are written, and registers the task to be woken
    /// for later frames.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>, outbox: &Outbox) -> Poll<Result<(), IoError>> {
        loop {
            {
                let mut state = outbox.state.lock();
                if state.closed {
                    return Poll::Ready(Err(IoError::Closed));
                }
                self.writing.append(&mut state.segments);
                if self.writing.is_empty() {
                    if !state.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                        state.waker = Some(cx.waker().clone());
                    }
                    drop(state);
                    // TLS may still hold bytes that the socket did not accept.
                    return Pin::new(&mut self.socket).poll_flush(cx).map_err(IoError::from);
                }
            }
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let mut count = 0;
            for (slice, segment) in slices.iter_mut().zip(&self.writing) {
                *slice = IoSlice::new(segment);
                count += 1;
            }
            match Pin::new(&mut self.socket).poll_write_vectored(cx, &slices[..count]) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::Error::from(io::ErrorKind::WriteZero).into())),
                Poll::Ready(Ok(written)) => {
                    self.advance(written);
                    self.written_bytes += written as u64;
                    outbox.on_written(written);
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error.into())),
                Poll::Pending => {
                    // The socket wakes the task for the pending write. Register with the outbox too, so that no newly
                    // queued frame is missed.
                    let mut state = outbox.state.lock();
                    state.waker = Some(cx.waker().clone());
                    return Poll::Pending;
                }
            }
        }
    }

    fn advance(&mut self, mut written: usize) {
        while let Some(front) = self.writing.front_mut() {
            if written < front.len() {
                front.advance(written);
                return;
            }
            written -= front.len();
            self.writing.pop_front();
        }
        debug_assert_eq!(written, 0);
    }

    /// Reads one frame. Used for handshakes.
    pub(crate) async fn read_frame(&mut self) -> Result<Frame, IoError> {
        std::future::poll_fn(|cx| self.poll_frame(cx)).await
    }

    /// Writes all queued frames. Used for handshakes, including rejected ones.
    pub(crate) async fn flush(&mut self, outbox: &Outbox) -> Result<(), IoError> {
        std::future::poll_fn(|cx| self.poll_flush(cx, outbox)).await
    }
}

fn frame(prefix: Prefix, header: Bytes, payload: Bytes) -> Frame {
    Frame { kind: prefix.kind, last: prefix.last, shared: prefix.shared, call: prefix.call, header, payload }
}

/// Decodes the message of a handshake frame.
pub(crate) fn decode_hello(frame: &Frame) -> Result<ozone_proto::datanode::v1::Hello, IoError> {
    use prost::Message;
    if frame.kind != Kind::Hello {
        return Err(IoError::Protocol(format!("expected a handshake, but got a frame of kind {:?}", frame.kind)));
    }
    ozone_proto::datanode::v1::Hello::decode(frame.header.clone())
        .map_err(|error| IoError::Protocol(format!("failed to decode the handshake: {error}")))
}

#[cfg(test)]
mod tests {
    use ozone_proto::datanode::v1::Request;
    use proptest::prelude::*;
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::frame::encode_head;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        /// Frames arrive unchanged for any combination of frame sizes and read sizes.
        #[test]
        fn frames_survive_any_fragmentation(
            sizes in prop::collection::vec(prop_oneof![0..2000_usize, 60_000..70_000_usize, 0..300_000_usize], 1..12),
            pipe in prop_oneof![1..50_usize, 1000..200_000_usize],
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async {
                // A tiny pipe would make the test too slow for large frames.
                let pipe = if pipe < 50 && sizes.iter().sum::<usize>() > 100_000 { pipe * 1000 } else { pipe };
                let (sender, receiver) = tokio::io::duplex(pipe);
                let (mut sender, mut receiver) = (FramedSocket::new(sender), FramedSocket::new(receiver));
                let outbox = Outbox::new(0);
                let payloads: Vec<Bytes> = sizes.iter().enumerate()
                    .map(|(i, size)| (0..*size).map(|j| (i * 31 + j) as u8).collect::<Vec<_>>().into()).collect();
                for (i, payload) in payloads.iter().enumerate() {
                    let header = Request { request_id: "x".repeat(i * 100), op: None };
                    let head = encode_head(Kind::Request, i % 2 == 0, i as u64, &header, payload.len()).unwrap();
                    assert!(outbox.push(head, payload.clone(), |_| {}));
                }
                let write = async { sender.flush(&outbox).await.unwrap() };
                let read = async {
                    let mut frames = Vec::new();
                    while frames.len() < payloads.len() {
                        frames.push(receiver.read_frame().await.unwrap());
                    }
                    frames
                };
                let ((), frames) = tokio::join!(write, read);
                for (i, (frame, payload)) in frames.iter().zip(&payloads).enumerate() {
                    assert_eq!((frame.call, frame.last), (i as u64, i % 2 == 0));
                    assert_eq!(&frame.payload, payload);
                }
                assert!(outbox.has_capacity(), "everything was written");
            });
        }

        #[test]
        fn invalid_input_ends_the_connection(junk in prop::collection::vec(any::<u8>(), 1..200), good_start in 0..6_usize) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async {
                let (mut sender, receiver) = tokio::io::duplex(4096);
                let mut junk = junk;
                let start = [b'O', b'3', b'D', b'F', 1, 2];
                for (to, from) in junk.iter_mut().zip(&start[..good_start]) {
                    *to = *from;
                }
                sender.write_all(&junk).await.unwrap();
                drop(sender);
                assert!(FramedSocket::new(receiver).read_frame().await.is_err());
            });
        }
    }
}
