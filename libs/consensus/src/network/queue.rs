//! The queue of outgoing messages for one member. Whenever the connection can send, its stream takes the queued
//! messages as a batch.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::Stream;
use ozone_common::limits::RPC_MESSAGE_MAX;
use ozone_proto::consensus::v1::{Greeting, Message, MessageBatch};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::Notify;

/// The maximum size of a batch in bytes, unless it consists of a single message.
const BATCH_BYTES: usize = RPC_MESSAGE_MAX / 4;
/// LIMIT: the maximum number of bytes queued for one member. Further messages are dropped, and Raft resends them.
const QUEUED_BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
struct QueueState {
    messages: VecDeque<(usize, Message)>,
    bytes: usize,
    /// The number of the only stream that may take messages.
    stream: u64,
    /// Whether the handshake has confirmed that the stream is connected to the intended member.
    is_open: bool,
    waker: Option<Waker>,
}

/// A bounded queue of messages for one member.
#[derive(Default)]
pub(super) struct SendQueue {
    state: Mutex<QueueState>,
    /// Notified when a message is queued while no stream is waiting for one.
    pub not_empty: Notify,
}

impl SendQueue {
    /// Queues a message. Returns `false` if the queue is full and the message was dropped.
    pub fn push(&self, message: Message) -> bool {
        let bytes = message.encoded_len();
        let waker = {
            let mut state = self.state.lock();
            if state.bytes > 0 && state.bytes + bytes > QUEUED_BYTES_MAX {
                return false;
            }
            state.bytes += bytes;
            state.messages.push_back((bytes, message));
            state.waker.take()
        };
        match waker {
            Some(waker) => waker.wake(),
            None => self.not_empty.notify_one(),
        }
        true
    }

    pub fn is_empty(&self) -> bool {
        self.state.lock().messages.is_empty()
    }

    /// Drops the queued messages, which would be stale by the time a new connection is established, and ends all
    /// existing streams.
    pub fn clear(&self) {
        let mut state = self.state.lock();
        state.messages.clear();
        state.bytes = 0;
        state.stream += 1;
        let waker = state.waker.take();
        drop(state);
        waker.into_iter().for_each(|waker| waker.wake());
    }

    /// Returns the request stream for a new connection. It yields the handshake first, and the queued messages only
    /// after [`SendQueue::open`], because a message for one member must never reach another.
    pub fn stream(self: &Arc<Self>, greeting: Greeting) -> Batches {
        let mut state = self.state.lock();
        state.stream += 1;
        state.is_open = false;
        Batches { queue: self.clone(), stream: state.stream, greeting: Some(greeting) }
    }

    /// Lets the latest stream send messages, once the handshake has confirmed that it reaches the intended member.
    pub fn open(&self) {
        let waker = {
            let mut state = self.state.lock();
            state.is_open = true;
            state.waker.take()
        };
        waker.into_iter().for_each(|waker| waker.wake());
    }
}

/// The request stream of one connection. See [`SendQueue::stream`].
pub(super) struct Batches {
    queue: Arc<SendQueue>,
    stream: u64,
    greeting: Option<Greeting>,
}

impl Stream for Batches {
    type Item = MessageBatch;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<MessageBatch>> {
        if let Some(greeting) = self.greeting.take() {
            return Poll::Ready(Some(MessageBatch { greeting: Some(greeting), messages: Vec::new() }));
        }
        let mut state = self.queue.state.lock();
        if state.stream != self.stream {
            return Poll::Ready(None);
        }
        if !state.is_open {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let mut messages = Vec::new();
        let mut batched = 0;
        while let Some((bytes, message)) =
            state.messages.pop_front_if(|(bytes, _)| batched == 0 || batched + *bytes <= BATCH_BYTES)
        {
            state.bytes -= bytes;
            batched += bytes;
            messages.push(message);
        }
        if messages.is_empty() {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Some(MessageBatch { greeting: None, messages }))
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt};

    use super::*;

    #[test]
    fn sends_no_messages_before_the_peer_is_verified() {
        let queue = Arc::new(SendQueue::default());
        assert!(queue.push(Message { term: 7, ..Message::default() }));
        for _ in 0..2 {
            let mut stream = queue.stream(Greeting::default());
            let first = stream.next().now_or_never().flatten().unwrap();
            assert!(first.greeting.is_some() && first.messages.is_empty());
            assert!(stream.next().now_or_never().is_none(), "a different member may have responded");
        }
        let mut stream = queue.stream(Greeting::default());
        stream.next().now_or_never().flatten().unwrap();
        queue.open();
        assert_eq!(stream.next().now_or_never().flatten().unwrap().messages.len(), 1);
    }
}
