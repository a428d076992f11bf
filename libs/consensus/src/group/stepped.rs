//! A member without its own thread, for simulation. The caller runs each iteration, and all work happens inside those
//! calls.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::env::Env;
use ozone_kvstore::Store;
use tokio::sync::oneshot;

use super::inbox::{ControlRequest, Proposal};
use super::member::{Member, SnapshotMode};
use super::{GroupConfig, GroupStatus, OpenStore, StopReason, open};
use crate::call::{Call, GroupMembers, GroupState};
use crate::core::{Change, MemberId, Message, Report};
use crate::executor::Executor;
use crate::transport::Transport;

/// A pending reply, to be polled with `try_recv`.
pub type ReplyReceiver<T> = oneshot::Receiver<Result<T, Error>>;

/// A member that the caller drives. Its methods mirror those of [`super::Group`], and later iterations send the
/// replies.
pub struct SteppedMember<E: Executor>(Member<E>);

impl<E: Executor> SteppedMember<E> {
    /// Opens a member. See [`super::Group::open`].
    ///
    /// # Errors
    /// See [`StopReason`].
    pub fn open(
        config: GroupConfig,
        env: &Env,
        opener: Arc<dyn OpenStore>,
        transport: Arc<dyn Transport>,
        executor: E,
    ) -> Result<Self, StopReason> {
        open::open(config, env, opener, transport, executor, Box::new(|_| ()), SnapshotMode::Inline).map(Self)
    }

    /// Processes all queued inputs, and does all work that needs no waiting.
    ///
    /// # Errors
    /// Returns a fatal error, after which the member must be treated as crashed.
    pub fn run_iteration(&mut self) -> Result<(), StopReason> {
        let inputs = self.0.inbox().take(false, None);
        self.0.run_iteration(inputs)
    }

    /// Returns the boot time at which the member needs an iteration even if no input arrives.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.0.next_deadline()
    }

    /// Delivers a message from another member.
    pub fn deliver(&self, message: Message) {
        self.0.inbox().deliver(message);
    }

    /// Proposes a command.
    ///
    /// # Errors
    /// `Overloaded` if the queue is full.
    pub fn propose(&self, call: Option<Call>, command: E::Command) -> Result<ReplyReceiver<Bytes>, Error> {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.0.inbox().push_proposal(Proposal { call, command, reply_tx })?;
        Ok(reply_rx)
    }

    /// Requests a read barrier.
    ///
    /// # Errors
    /// `Overloaded` if the queue is full.
    pub fn read_barrier(&self) -> Result<ReplyReceiver<()>, Error> {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.0.inbox().push_read(reply_tx)?;
        Ok(reply_rx)
    }

    /// Changes the membership.
    ///
    /// # Errors
    /// `Overloaded` if the queue is full.
    pub fn change_members(&self, change: Change) -> Result<ReplyReceiver<()>, Error> {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.0.inbox().push_control(ControlRequest::ChangeMembers(change, reply_tx))?;
        Ok(reply_rx)
    }

    /// Starts transferring leadership.
    ///
    /// # Errors
    /// `Overloaded` if the queue is full.
    pub fn transfer_leadership(&self, to: MemberId) -> Result<ReplyReceiver<()>, Error> {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.0.inbox().push_control(ControlRequest::TransferLeadership(to, reply_tx))?;
        Ok(reply_rx)
    }

    /// Returns the store with the applied rows.
    pub fn store(&self) -> Arc<dyn Store> {
        self.0.store().clone()
    }

    /// Returns a summary of this member's Raft state.
    pub fn state(&self) -> GroupState {
        self.0.shared().get()
    }

    /// Returns the membership as this member sees it.
    pub fn members(&self) -> GroupMembers {
        self.0.describe()
    }

    /// Returns the members' health and the time as this member sees them.
    pub fn status(&self) -> GroupStatus {
        self.0.status()
    }

    /// Delivers another member's report and the offset of its wall clock from this member's boot clock.
    ///
    /// # Errors
    /// `Overloaded` if the queue is full.
    pub fn peer_reported(&self, member: MemberId, report: Report, clock_offset_ms: i64) -> Result<(), Error> {
        self.0.inbox().push_control(ControlRequest::Report(member, Ok((report, Some(clock_offset_ms)))))
    }

    /// Returns the size of the log on disk in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.0.log().disk_bytes()
    }

    /// Returns the directory of the latest snapshot. If there is none, the next iteration takes one.
    ///
    /// # Errors
    /// Fails if the snapshot directory cannot be listed.
    pub fn latest_snapshot(&self) -> Result<Option<PathBuf>, StopReason> {
        let dir = self.0.folders().latest_snapshot_dir()?;
        if dir.is_none() && self.0.inbox().push_control(ControlRequest::Snapshot).is_err() {
            tracing::debug!("failed to request a snapshot: the queue is full");
        }
        Ok(dir)
    }
}
