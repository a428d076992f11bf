//! Sends the responses of a connection. Small responses that are ready together share one write.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};

use super::wrapped::wrap_response;
use crate::sasl::Wrap;

/// Maximum number of bytes that are copied to join responses.
const JOINED_MAX: usize = 16 << 10;

/// The sending half of a connection, with its unsent responses.
pub(super) struct Sender<W> {
    stream: W,
    /// Time within which the client must accept a batch, so that a slow client cannot hold its memory indefinitely.
    stall_timeout: Duration,
    layer: Option<Box<dyn Wrap>>,
    queued: VecDeque<Bytes>,
    sending: Option<Batch>,
}

/// Responses that are being sent.
struct Batch {
    unsent: Bytes,
    responses: usize,
    deadline: Instant,
    /// A response that was wrapped keeps its memory reservation until its copy is sent.
    _wrapped: Option<Bytes>,
}

impl<W: AsyncWrite + Unpin> Sender<W> {
    pub const fn new(stream: W, stall_timeout: Duration) -> Self {
        Self { stream, stall_timeout, layer: None, queued: VecDeque::new(), sending: None }
    }

    /// Wraps all later responses in `layer`.
    pub fn protect(&mut self, layer: Box<dyn Wrap>) {
        assert!(self.is_empty(), "the responses of the handshake are sent before the layer applies");
        self.layer = Some(layer);
    }

    /// Returns the number of unsent responses.
    pub fn len(&self) -> usize {
        self.queued.len() + self.sending.as_ref().map_or(0, |batch| batch.responses)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Queues a response for [`Self::send_batch`].
    pub fn push(&mut self, response: Bytes) {
        self.queued.push_back(response);
    }

    /// Sends all queued responses, and then `response`.
    pub async fn send(&mut self, response: Bytes) -> io::Result<()> {
        self.push(response);
        while !self.is_empty() {
            self.send_batch().await?;
        }
        Ok(())
    }

    /// Sends the oldest response, together with the small ones that follow it.
    ///
    /// cancel-safe: the next call continues the batch, with its original deadline.
    pub async fn send_batch(&mut self) -> io::Result<()> {
        if self.sending.is_none() {
            self.sending = self.take_batch()?;
        }
        let Some(batch) = &mut self.sending else { return Ok(()) };
        timeout_at(batch.deadline, self.stream.write_all_buf(&mut batch.unsent))
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "timed out sending a response to the client"))??;
        self.sending = None;
        Ok(())
    }

    fn take_batch(&mut self) -> io::Result<Option<Batch>> {
        let mut length = 0;
        let fits = |response: &&Bytes| {
            length += response.len();
            length <= JOINED_MAX
        };
        let responses = self.queued.iter().take_while(fits).count();
        let deadline = Instant::now() + self.stall_timeout;
        if responses > 1 {
            let mut joined = Vec::with_capacity(length.min(JOINED_MAX));
            for response in self.queued.drain(..responses) {
                match &mut self.layer {
                    Some(layer) => joined.extend_from_slice(&wrap_response(layer.as_mut(), &response)?),
                    None => joined.extend_from_slice(&response),
                }
            }
            return Ok(Some(Batch { unsent: joined.into(), responses, deadline, _wrapped: None }));
        }
        let Some(response) = self.queued.pop_front() else { return Ok(None) };
        let (unsent, _wrapped) = match &mut self.layer {
            Some(layer) => (wrap_response(layer.as_mut(), &response)?, Some(response)),
            None => (response, None),
        };
        Ok(Some(Batch { unsent, responses: 1, deadline, _wrapped }))
    }
}
