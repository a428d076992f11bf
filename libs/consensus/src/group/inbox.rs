//! The input queue of a member's thread. Its single lock is taken once per input and once per iteration.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use super::position::Position;
use super::snapshots::Taken;
use super::{GroupStatus, TimeChange};
use crate::call::{Call, GroupMembers};
use crate::core::{Change, MemberId, Message, Report};

/// LIMIT: the maximum number of queued Raft messages. Further messages are dropped, which Raft tolerates.
const MESSAGES_MAX: usize = 1024;
/// LIMIT: the maximum number of queued control requests.
const ADMIN_MAX: usize = 256;

/// A command that is waiting to be executed.
pub(super) struct Proposal<C> {
    pub call: Option<Call>,
    pub command: C,
    pub answer: oneshot::Sender<Result<Bytes, Error>>,
}

/// A request from an admin, or an observation from another part of the process.
pub(super) enum Admin {
    /// Changes the membership. The reply is sent once the change is applied on this member.
    Change(Change, oneshot::Sender<Result<(), Error>>),
    /// Transfers leadership. The reply is sent once the transfer has started.
    Transfer(MemberId, oneshot::Sender<Result<(), Error>>),
    /// Raises the layout version. The reply is sent once the new version is applied on this member.
    Finalize(oneshot::Sender<Result<(), Error>>),
    Describe(oneshot::Sender<GroupMembers>),
    Status(oneshot::Sender<GroupStatus>),
    /// Confirms or repairs the time, given the admin's clock. The reply is sent once the new time is applied on this
    /// member.
    Time(TimeChange, u64, oneshot::Sender<Result<(), Error>>),
    /// Another member's report and the offset of its clock from the boot clock, or the reason why the request for it
    /// failed.
    Report(MemberId, Result<(Report, Option<i64>), String>),
    /// The offset of another role's time from the boot clock.
    Witness(i64),
    /// Takes a snapshot now, because another member requested one and none exists.
    Snapshot,
    /// The role found corruption in the store.
    Damaged(String),
}

/// All inputs that have arrived since the last iteration.
pub(super) struct Arrived<C> {
    pub proposals: VecDeque<Proposal<C>>,
    pub reads: Vec<oneshot::Sender<Result<(), Error>>>,
    pub messages: Vec<Message>,
    pub admin: Vec<Admin>,
    pub snapshot: Option<Taken>,
    /// The position of a fetched snapshot, or the reason why the fetch failed.
    pub fetched: Option<Result<Position, String>>,
    pub end: Option<End>,
}

/// How the member's thread stops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum End {
    /// Finishes the queued requests and flushes the store.
    Close,
    /// Stops immediately, as in a crash, because all handles were dropped.
    Abandoned,
}

impl<C> Default for Arrived<C> {
    fn default() -> Self {
        Self {
            proposals: VecDeque::new(),
            reads: Vec::new(),
            messages: Vec::new(),
            admin: Vec::new(),
            snapshot: None,
            fetched: None,
            end: None,
        }
    }
}

impl<C> Arrived<C> {
    fn is_empty(&self) -> bool {
        self.proposals.is_empty()
            && self.reads.is_empty()
            && self.messages.is_empty()
            && self.admin.is_empty()
            && self.snapshot.is_none()
            && self.fetched.is_none()
            && self.end.is_none()
    }
}

/// A bounded queue of inputs from the handles to the member's thread.
pub(super) struct Inbox<C> {
    waiting: Mutex<Waiting<C>>,
    something: Condvar,
    queue_max: usize,
}

struct Waiting<C> {
    arrived: Arrived<C>,
    /// The error with which new inputs are rejected once the inbox is closed.
    refusal: Option<Error>,
}

impl<C> Inbox<C> {
    pub fn new(queue_max: usize) -> Self {
        let waiting = Waiting { arrived: Arrived::default(), refusal: None };
        Self { waiting: Mutex::new(waiting), something: Condvar::new(), queue_max }
    }

    fn enter(&self, add: impl FnOnce(&mut Arrived<C>) -> Result<(), Error>) -> Result<(), Error> {
        let mut waiting = self.waiting.lock();
        if let Some(refusal) = &waiting.refusal {
            return Err(refusal.clone());
        }
        add(&mut waiting.arrived)?;
        drop(waiting);
        self.something.notify_one();
        Ok(())
    }

    pub fn propose(&self, proposal: Proposal<C>) -> Result<(), Error> {
        let max = self.queue_max;
        self.enter(|arrived| {
            if arrived.proposals.len() >= max {
                return Err(Error::new(
                    ErrorCode::Overloaded,
                    format!("too many queued writes: the maximum is {max}; retry later"),
                ));
            }
            arrived.proposals.push_back(proposal);
            Ok(())
        })
    }

    pub fn read(&self, answer: oneshot::Sender<Result<(), Error>>) -> Result<(), Error> {
        let max = self.queue_max;
        self.enter(|arrived| {
            if arrived.reads.len() >= max {
                return Err(Error::new(
                    ErrorCode::Overloaded,
                    format!("too many queued reads: the maximum is {max}; retry later"),
                ));
            }
            arrived.reads.push(answer);
            Ok(())
        })
    }

    pub fn deliver(&self, message: Message) {
        let entered = self.enter(|arrived| {
            if arrived.messages.len() < MESSAGES_MAX {
                arrived.messages.push(message);
            }
            Ok(())
        });
        if entered.is_err() {
            tracing::debug!("dropped a Raft message: this member has stopped");
        }
    }

    pub fn admin(&self, request: Admin) -> Result<(), Error> {
        self.enter(|arrived| {
            if arrived.admin.len() >= ADMIN_MAX {
                return Err(Error::new(
                    ErrorCode::Overloaded,
                    format!("too many queued admin requests: the maximum is {ADMIN_MAX}; retry later"),
                ));
            }
            arrived.admin.push(request);
            Ok(())
        })
    }

    pub fn fetched(&self, fetched: Result<Position, String>) {
        self.waiting.lock().arrived.fetched = Some(fetched);
        self.something.notify_one();
    }

    pub fn snapshot(&self, taken: Taken) {
        self.waiting.lock().arrived.snapshot = Some(taken);
        self.something.notify_one();
    }

    pub fn end(&self, end: End) {
        self.waiting.lock().arrived.end.get_or_insert(end);
        self.something.notify_one();
    }

    /// Takes all queued inputs. If there are none and `wait` is set, blocks until one arrives or `timeout` expires.
    pub fn take(&self, wait: bool, at_most: Option<Duration>) -> Arrived<C> {
        let mut waiting = self.waiting.lock();
        if wait {
            let nothing = |waiting: &mut Waiting<C>| waiting.arrived.is_empty();
            match at_most {
                Some(at_most) => {
                    self.something.wait_while_for(&mut waiting, nothing, at_most);
                }
                None => self.something.wait_while(&mut waiting, nothing),
            }
        }
        std::mem::take(&mut waiting.arrived)
    }

    /// Closes the inbox, and fails all queued and future proposals and reads. If it is already closed, the first error
    /// is kept.
    pub fn shut(&self, refusal: &Error) {
        let (arrived, refusal) = {
            let mut waiting = self.waiting.lock();
            let refusal = waiting.refusal.get_or_insert_with(|| refusal.clone()).clone();
            (std::mem::take(&mut waiting.arrived), refusal)
        };
        // A send fails only if the caller has stopped waiting.
        for proposal in arrived.proposals {
            let _gone = proposal.answer.send(Err(refusal.clone()));
        }
        for read in arrived.reads {
            let _gone = read.send(Err(refusal.clone()));
        }
    }
}
