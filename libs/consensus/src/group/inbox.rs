//! The input queue of a member's thread. Its single lock is taken once per input and once per iteration.
//!
//! The thread blocks while its disk hangs, so it can neither step down nor redirect its clients. If messages of another
//! leader pile up meanwhile, the inbox rejects requests in its place.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_rpc::batching::Signal;
use parking_lot::Mutex;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, oneshot};

use super::position::Position;
use super::snapshots::SnapshotOutcome;
use super::{GroupStatus, TimeChange};
use crate::call::{Call, GroupMembers};
use crate::core::{Change, MemberId, Message, Report};

/// LIMIT: the maximum number of queued Raft messages. Further messages are dropped, which Raft tolerates.
const MESSAGES_MAX: usize = 1024;
/// LIMIT: the maximum number of queued control requests.
const CONTROL_REQUESTS_MAX: usize = 256;
/// LIMIT: how long a leader's message may wait for the member's thread before the member counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(2);

/// A command that is waiting to be executed.
pub(super) struct Proposal<C> {
    pub call: Option<Call>,
    pub command: C,
    pub reply_tx: oneshot::Sender<Result<Bytes, Error>>,
}

/// A request from an admin, or an observation from another part of the process.
pub(super) enum ControlRequest {
    /// Changes the membership. The reply is sent once the change is applied on this member.
    ChangeMembers(Change, oneshot::Sender<Result<(), Error>>),
    /// Transfers leadership. The reply is sent once the transfer has started.
    TransferLeadership(MemberId, oneshot::Sender<Result<(), Error>>),
    /// Raises the layout version. The reply is sent once the new version is applied on this member.
    Finalize(oneshot::Sender<Result<(), Error>>),
    Describe(oneshot::Sender<GroupMembers>),
    Status(oneshot::Sender<GroupStatus>),
    /// Confirms or repairs the time, given the admin's clock. The reply is sent once the new time is applied on this
    /// member.
    ChangeTime(TimeChange, u64, oneshot::Sender<Result<(), Error>>),
    /// Another member's report and the offset of its clock from the boot clock, or the reason why the request for it
    /// failed.
    Report(MemberId, Result<(Report, Option<i64>), String>),
    /// Whether another member's disk is full, or `None` if its release does not report that.
    PeerDisk(MemberId, Option<bool>),
    /// The offset of another role's time from the boot clock.
    Witness(i64),
    /// Takes a snapshot now, because another member requested one and none exists.
    Snapshot,
    /// The role found corruption in the store.
    StoreCorrupt(String),
}

/// All inputs that have arrived since the last iteration.
pub(super) struct Inputs<C> {
    pub proposals: VecDeque<Proposal<C>>,
    pub reads: Vec<oneshot::Sender<Result<(), Error>>>,
    pub messages: Vec<Message>,
    pub control: Vec<ControlRequest>,
    pub snapshot: Option<SnapshotOutcome>,
    /// The position of a fetched snapshot, or the reason why the fetch failed.
    pub fetched: Option<Result<Position, Error>>,
    pub shutdown: Option<Shutdown>,
}

/// How the member's thread stops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Shutdown {
    /// Finishes the queued requests and flushes the store.
    Graceful,
    /// Stops immediately, as in a crash, because all handles were dropped.
    Abandoned,
}

impl<C> Default for Inputs<C> {
    fn default() -> Self {
        Self {
            proposals: VecDeque::new(),
            reads: Vec::new(),
            messages: Vec::new(),
            control: Vec::new(),
            snapshot: None,
            fetched: None,
            shutdown: None,
        }
    }
}

impl<C> Inputs<C> {
    fn is_empty(&self) -> bool {
        self.proposals.is_empty()
            && self.reads.is_empty()
            && self.messages.is_empty()
            && self.control.is_empty()
            && self.snapshot.is_none()
            && self.fetched.is_none()
            && self.shutdown.is_none()
    }
}

/// A bounded queue of inputs from the handles to the member's thread.
pub(super) struct Inbox<C> {
    state: Mutex<InboxState<C>>,
    not_empty: Signal,
    on_stall: Notify,
    queue_max: usize,
}

struct InboxState<C> {
    inputs: Inputs<C>,
    /// The error with which new inputs are rejected once the inbox is closed.
    close_error: Option<Error>,
    /// When the oldest message of a leader arrived that the thread has not taken yet, by the boot clock.
    leader_waits_since: Option<Duration>,
    is_stalled: bool,
}

/// Returns the error with which a stalled member redirects its clients.
pub(super) fn stalled_error() -> Error {
    Error::new(ErrorCode::NotLeader, "this member is not the leader, and has stalled; check its disk")
}

impl<C> Inbox<C> {
    pub fn new(queue_max: usize) -> Self {
        let state =
            InboxState { inputs: Inputs::default(), close_error: None, leader_waits_since: None, is_stalled: false };
        Self { state: Mutex::new(state), not_empty: Signal::default(), on_stall: Notify::new(), queue_max }
    }

    fn enqueue(&self, add: impl FnOnce(&mut InboxState<C>) -> Result<(), Error>) -> Result<(), Error> {
        let mut state = self.state.lock();
        if let Some(close_error) = &state.close_error {
            return Err(close_error.clone());
        }
        add(&mut state)?;
        drop(state);
        self.not_empty.notify();
        Ok(())
    }

    pub fn push_proposal(&self, proposal: Proposal<C>) -> Result<(), Error> {
        let max = self.queue_max;
        self.enqueue(|InboxState { inputs, is_stalled, .. }| {
            if *is_stalled {
                return Err(stalled_error());
            }
            if inputs.proposals.len() >= max {
                return Err(Error::new(
                    ErrorCode::Overloaded,
                    format!("too many queued writes: the maximum is {max}; retry later"),
                ));
            }
            inputs.proposals.push_back(proposal);
            Ok(())
        })
    }

    pub fn push_read(&self, reply_tx: oneshot::Sender<Result<(), Error>>) -> Result<(), Error> {
        let max = self.queue_max;
        self.enqueue(|InboxState { inputs, is_stalled, .. }| {
            if *is_stalled {
                return Err(stalled_error());
            }
            if inputs.reads.len() >= max {
                return Err(Error::new(
                    ErrorCode::Overloaded,
                    format!("too many queued reads: the maximum is {max}; retry later"),
                ));
            }
            inputs.reads.push(reply_tx);
            Ok(())
        })
    }

    pub fn deliver(&self, message: Message) {
        let result = self.enqueue(|InboxState { inputs, .. }| {
            if inputs.messages.len() < MESSAGES_MAX {
                inputs.messages.push(message);
            }
            Ok(())
        });
        if result.is_err() {
            tracing::debug!("dropped a Raft message: this member has stopped");
        }
    }

    /// Records that a message of the current leader, which is another member, is about to be delivered. Returns true if
    /// this shows that the member has just stalled. The stall ends when the thread takes its inputs.
    pub fn record_leader_message(&self, now: Duration) -> bool {
        let mut state = self.state.lock();
        let since = *state.leader_waits_since.get_or_insert(now);
        let has_just_stalled = !state.is_stalled && now.saturating_sub(since) >= STALLED_AFTER;
        if has_just_stalled {
            state.is_stalled = true;
            self.on_stall.notify_waiters();
        }
        has_just_stalled
    }

    pub fn is_stalled(&self) -> bool {
        self.state.lock().is_stalled
    }

    /// Returns a future that completes at the next stall. ORDER: call this before queueing the request that it guards.
    pub fn next_stall(&self) -> Notified<'_> {
        self.on_stall.notified()
    }

    pub fn push_control(&self, request: ControlRequest) -> Result<(), Error> {
        self.enqueue(|InboxState { inputs, .. }| {
            if inputs.control.len() >= CONTROL_REQUESTS_MAX {
                return Err(Error::new(
                    ErrorCode::Overloaded,
                    format!("too many queued admin requests: the maximum is {CONTROL_REQUESTS_MAX}; retry later"),
                ));
            }
            inputs.control.push(request);
            Ok(())
        })
    }

    pub fn fetch_result(&self, fetch_result: Result<Position, Error>) {
        self.state.lock().inputs.fetched = Some(fetch_result);
        self.not_empty.notify();
    }

    pub fn snapshot_taken(&self, outcome: SnapshotOutcome) {
        self.state.lock().inputs.snapshot = Some(outcome);
        self.not_empty.notify();
    }

    pub fn shutdown(&self, shutdown: Shutdown) {
        self.state.lock().inputs.shutdown.get_or_insert(shutdown);
        self.not_empty.notify();
    }

    /// Takes all queued inputs. If there are none and `wait` is set, blocks until one arrives or `timeout` expires.
    pub fn take(&self, wait: bool, timeout: Option<Duration>) -> Inputs<C> {
        let mut state = self.state.lock();
        if wait {
            let is_empty = |state: &mut InboxState<C>| state.inputs.is_empty();
            match timeout {
                Some(timeout) => {
                    self.not_empty.wait_while_for(&mut state, is_empty, timeout);
                }
                None => self.not_empty.wait_while(&mut state, is_empty),
            }
        }
        state.leader_waits_since = None;
        state.is_stalled = false;
        std::mem::take(&mut state.inputs)
    }

    /// Closes the inbox, and fails all queued and future proposals and reads. If it is already closed, the first error
    /// is kept.
    pub fn close(&self, close_error: &Error) {
        let (inputs, close_error) = {
            let mut state = self.state.lock();
            let close_error = state.close_error.get_or_insert_with(|| close_error.clone()).clone();
            (std::mem::take(&mut state.inputs), close_error)
        };
        // A send fails only if the caller has stopped waiting.
        for proposal in inputs.proposals {
            let _ignored = proposal.reply_tx.send(Err(close_error.clone()));
        }
        for read in inputs.reads {
            let _ignored = read.send(Err(close_error.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn redirects_requests_while_the_thread_ignores_another_leader() {
        let inbox = Inbox::<()>::new(8);
        let read = || inbox.push_read(oneshot::channel().0).map_err(|error| error.code);
        assert!(!inbox.record_leader_message(Duration::ZERO));
        inbox.take(false, None);
        assert!(!inbox.record_leader_message(STALLED_AFTER), "the thread has taken the earlier message");
        let stall = inbox.next_stall();
        assert_eq!(read(), Ok(()));
        assert!(inbox.record_leader_message(2 * STALLED_AFTER));
        assert_eq!((stall.now_or_never(), read()), (Some(()), Err(ErrorCode::NotLeader)));
        inbox.take(false, None);
        assert_eq!(read(), Ok(()));
    }
}
