//! Tracks the outstanding calls of a session. This module performs no I/O.
//!
//! `slots` stores the calls by sequence number. `base` is the sequence number of the first slot, which is the lowest
//! outstanding one. `unsent` lists the calls that have not been sent on the current stream.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::id::ClientId;
use ozone_proto::rpc::v1::{Call, CallBatch};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::BATCH_BYTES;

pub(crate) type ReplySender = oneshot::Sender<Result<Bytes, Error>>;

/// A call that has not received its reply.
pub(crate) struct PendingCall {
    pub request: Bytes,
    pub request_id: Arc<str>,
    pub user: Option<Arc<str>>,
    pub deadline: Instant,
    pub reply_tx: ReplySender,
    /// How many times the call was sent. Once it has been sent, it may have taken effect.
    pub send_count: u32,
}

pub(crate) struct State {
    pub client: ClientId,
    base: u64,
    slots: VecDeque<Option<PendingCall>>,
    unsent: VecDeque<u64>,
    count: usize,
    /// The number of the current stream. Older streams end when they are polled.
    pub stream: u64,
    /// Whether the stream may carry calls, which requires that both ends have authenticated and the session has not
    /// expired.
    pub open: bool,
    pub stream_waker: Option<Waker>,
    pub last_error: Option<Error>,
}

impl State {
    pub(crate) fn new(client: ClientId) -> Self {
        Self {
            client,
            base: 1,
            slots: VecDeque::new(),
            unsent: VecDeque::new(),
            count: 0,
            stream: 0,
            open: false,
            stream_waker: None,
            last_error: None,
        }
    }

    /// Returns the distance from the lowest outstanding sequence number to the next unused one.
    pub(crate) fn span(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.count == 0
    }

    /// Adds a call and returns its sequence number.
    pub(crate) fn push(&mut self, pending: PendingCall) -> u64 {
        let sequence = self.base + self.slots.len() as u64;
        self.slots.push_back(Some(pending));
        self.unsent.push_back(sequence);
        self.count += 1;
        sequence
    }

    fn slot(&mut self, sequence: u64) -> Option<&mut Option<PendingCall>> {
        let index = usize::try_from(sequence.checked_sub(self.base)?).ok()?;
        self.slots.get_mut(index)
    }

    /// Removes a call that has received its reply or was abandoned.
    pub(crate) fn remove(&mut self, sequence: u64) -> Option<PendingCall> {
        let pending = self.slot(sequence)?.take()?;
        self.count -= 1;
        while let Some(None) = self.slots.front() {
            self.slots.pop_front();
            self.base += 1;
        }
        Some(pending)
    }

    /// Returns how many times a call was sent, or 0 if it is no longer outstanding.
    pub(crate) fn send_count(&mut self, sequence: u64) -> u32 {
        self.slot(sequence).and_then(|slot| slot.as_ref()).map_or(0, |pending| pending.send_count)
    }

    /// Queues a call for resending on the current stream, unless it has completed or is already queued. The caller must
    /// wake the returned waker.
    pub(crate) fn requeue(&mut self, sequence: u64) -> Option<Waker> {
        if self.send_count(sequence) == 0 || self.unsent.contains(&sequence) {
            return None;
        }
        self.unsent.push_back(sequence);
        self.stream_waker.take()
    }

    /// Queues all outstanding calls for resending on a new stream.
    pub(crate) fn requeue_all(&mut self) {
        self.unsent.clear();
        let base = self.base;
        self.unsent.extend((base..).zip(&self.slots).filter(|(_, slot)| slot.is_some()).map(|(sequence, _)| sequence));
    }

    /// Removes and returns all outstanding calls.
    pub(crate) fn drain(&mut self) -> Vec<PendingCall> {
        self.unsent.clear();
        self.count = 0;
        self.base += self.slots.len() as u64;
        self.slots.drain(..).flatten().collect()
    }

    /// Switches to a new client ID, and removes and returns the outstanding calls. Sequence numbers are not reset, so
    /// that an old caller's guard can never remove a later call.
    pub(crate) fn renew(&mut self, client: ClientId) -> Vec<PendingCall> {
        self.client = client;
        self.drain()
    }

    /// Returns whether any outstanding call has been sent.
    pub(crate) fn any_sent(&self) -> bool {
        self.slots.iter().flatten().any(|pending| pending.send_count > 0)
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Returns the next batch to send, if any call is unsent. The batch exceeds [`BATCH_BYTES`] by at most one call.
    pub(crate) fn next_batch(&mut self, now: Instant) -> Option<CallBatch> {
        let mut calls = Vec::with_capacity(self.unsent.len().min(256));
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(sequence) = self.unsent.pop_front()
        {
            let Some(Some(pending)) = self.slot(sequence) else { continue };
            pending.send_count = pending.send_count.saturating_add(1);
            let remaining = pending.deadline.saturating_duration_since(now).max(Duration::from_millis(1));
            bytes += pending.request.len() + pending.request_id.len() + 32;
            calls.push(Call {
                sequence,
                deadline_ms: u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX),
                request_id: pending.request_id.as_ref().to_owned(),
                user: pending.user.as_deref().unwrap_or_default().to_owned(),
                request: pending.request.clone(),
            });
        }
        (!calls.is_empty()).then_some(CallBatch { hello: None, lowest_unanswered: self.base, calls })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn pending() -> PendingCall {
        PendingCall {
            request: Bytes::from_static(b"r"),
            request_id: "id".into(),
            user: None,
            deadline: Instant::now() + Duration::from_secs(1),
            reply_tx: oneshot::channel().0,
            send_count: 0,
        }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Push,
        Remove(u64),
        Send,
        Reconnect,
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        /// Compares the state with a set of sequence numbers: no call is lost or sent twice on one stream, and
        /// `lowest_unanswered` is correct.
        #[test]
        fn matches_reference_model(steps in prop::collection::vec(prop_oneof![
            4 => Just(Step::Push), 3 => (1..40_u64).prop_map(Step::Remove), 2 => Just(Step::Send), 1 => Just(Step::Reconnect),
        ], 1..80)) {
            let mut state = State::new(ClientId::from_bytes([1; 16]));
            let (mut live, mut unsent, mut next) = (BTreeSet::new(), BTreeSet::new(), 1);
            for step in steps {
                match step {
                    Step::Push => {
                        prop_assert_eq!(state.push(pending()), next);
                        live.insert(next);
                        unsent.insert(next);
                        next += 1;
                    }
                    Step::Remove(sequence) => {
                        prop_assert_eq!(state.remove(sequence).is_some(), live.remove(&sequence));
                        unsent.remove(&sequence);
                    }
                    Step::Send => {
                        let batch = state.next_batch(Instant::now());
                        let sent: Vec<u64> = batch.iter().flat_map(|b| &b.calls).map(|c| c.sequence).collect();
                        prop_assert_eq!(sent, unsent.iter().copied().collect::<Vec<_>>());
                        if let Some(batch) = batch {
                            prop_assert_eq!(batch.lowest_unanswered, *live.first().unwrap());
                        }
                        unsent.clear();
                    }
                    Step::Reconnect => {
                        state.requeue_all();
                        unsent = live.clone();
                    }
                }
                prop_assert_eq!(state.is_idle(), live.is_empty());
            }
        }
    }
}
