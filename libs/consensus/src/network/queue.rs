//! Messages on their way to one member. The connection's stream takes all that wait whenever it can send.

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

/// A batch is sent once it has so many bytes.
const BATCH_BYTES: usize = RPC_MESSAGE_MAX / 4;
/// LIMIT: bytes waiting for one member; further messages are lost, and the protocol sends them again.
const WAITING_BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
struct Waiting {
    messages: VecDeque<(usize, Message)>,
    bytes: usize,
    /// Number of the stream that may take them,
    stream: u64,
    /// once it is known to lead to the member that they are for.
    is_open: bool,
    waker: Option<Waker>,
}

/// See the module.
#[derive(Default)]
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
    /// Told when there is something to send.
    pub work: Notify,
}

impl Queue {
    /// Adds a message; says whether there was room.
    pub fn push(&self, message: Message) -> bool {
        let bytes = message.encoded_len();
        let waker = {
            let mut waiting = self.waiting.lock();
            if waiting.bytes > 0 && waiting.bytes + bytes > WAITING_BYTES_MAX {
                return false;
            }
            waiting.bytes += bytes;
            waiting.messages.push_back((bytes, message));
            waiting.waker.take()
        };
        match waker {
            Some(waker) => waker.wake(),
            None => self.work.notify_one(),
        }
        true
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.lock().messages.is_empty()
    }

    /// Forgets what waits: it is old by the time a new connection stands. Streams of before end.
    pub fn clear(&self) {
        let mut waiting = self.waiting.lock();
        waiting.messages.clear();
        waiting.bytes = 0;
        waiting.stream += 1;
        let waker = waiting.waker.take();
        drop(waiting);
        waker.into_iter().for_each(|waker| waker.wake());
    }

    /// The requests of a new stream: the greeting, then, after [`Queue::open`], whatever waits. What is true for one member must not be told to another.
    pub fn stream(self: &Arc<Self>, greeting: Greeting) -> Batches {
        let mut waiting = self.waiting.lock();
        waiting.stream += 1;
        waiting.is_open = false;
        Batches { queue: self.clone(), stream: waiting.stream, greeting: Some(greeting) }
    }

    /// The latest stream leads to the right member.
    pub fn open(&self) {
        let waker = {
            let mut waiting = self.waiting.lock();
            waiting.is_open = true;
            waiting.waker.take()
        };
        waker.into_iter().for_each(|waker| waker.wake());
    }
}

/// See [`Queue::stream`].
pub(super) struct Batches {
    queue: Arc<Queue>,
    stream: u64,
    greeting: Option<Greeting>,
}

impl Stream for Batches {
    type Item = MessageBatch;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<MessageBatch>> {
        if let Some(greeting) = self.greeting.take() {
            return Poll::Ready(Some(MessageBatch { greeting: Some(greeting), messages: Vec::new() }));
        }
        let mut waiting = self.queue.waiting.lock();
        if waiting.stream != self.stream {
            return Poll::Ready(None);
        }
        if !waiting.is_open {
            waiting.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let (mut messages, mut batched) = (Vec::new(), 0);
        while let Some((bytes, message)) =
            waiting.messages.pop_front_if(|(bytes, _)| batched == 0 || batched + *bytes <= BATCH_BYTES)
        {
            waiting.bytes -= bytes;
            batched += bytes;
            messages.push(message);
        }
        if messages.is_empty() {
            waiting.waker = Some(cx.waker().clone());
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
    fn nothing_is_told_before_it_is_known_to_whom() {
        let queue = Arc::new(Queue::default());
        assert!(queue.push(Message { term: 7, ..Message::default() }));
        for _ in 0..2 {
            let mut stream = queue.stream(Greeting::default());
            let first = stream.next().now_or_never().flatten().unwrap();
            assert!(first.greeting.is_some() && first.messages.is_empty());
            assert!(stream.next().now_or_never().is_none(), "another member may have answered");
        }
        let mut stream = queue.stream(Greeting::default());
        stream.next().now_or_never().flatten().unwrap();
        queue.open();
        assert_eq!(stream.next().now_or_never().flatten().unwrap().messages.len(), 1);
    }
}
