//! A member without a thread of its own, for simulation: whoever drives it says when its turn is, and everything happens in turns.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::env::Env;
use ozone_kvstore::Store;
use tokio::sync::oneshot;

use super::inbox::{Admin, Proposal};
use super::member::{Keeper, Member};
use super::{GroupConfig, GroupStatus, OpenStore, StopReason, open};
use crate::call::{Call, GroupMembers, GroupState};
use crate::core::{Change, MemberId, Message, Report};
use crate::executor::Executor;
use crate::transport::Transport;

/// What will be answered; asked for with `try_recv`.
pub type Answer<T> = oneshot::Receiver<Result<T, Error>>;

/// See the module. Methods are those of [`super::Group`], answered by later turns.
pub struct Stepped<E: Executor>(Member<E>);

impl<E: Executor> Stepped<E> {
    /// Opens a member; see [`super::Group::open`].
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
        open::open(config, env, opener, transport, executor, Box::new(|_| ()), Keeper::InTurn).map(Self)
    }

    /// Takes everything that waits, and does all that can be done without waiting.
    ///
    /// # Errors
    /// The member stops, as in a crash.
    pub fn turn(&mut self) -> Result<(), StopReason> {
        let arrived = self.0.inbox().take(false, None);
        self.0.turn(arrived)
    }

    /// When it wants a turn although nothing comes, by its own clock.
    pub fn next_due(&self) -> Option<Duration> {
        self.0.next_due()
    }

    /// Hands in a message of another member.
    pub fn deliver(&self, message: Message) {
        self.0.inbox().deliver(message);
    }

    /// Proposes a command.
    ///
    /// # Errors
    /// Too much waits.
    pub fn propose(&self, call: Option<Call>, command: E::Command) -> Result<Answer<Bytes>, Error> {
        let (answer, answered) = oneshot::channel();
        self.0.inbox().propose(Proposal { call, command, answer })?;
        Ok(answered)
    }

    /// Asks for a read barrier.
    ///
    /// # Errors
    /// Too much waits.
    pub fn read_barrier(&self) -> Result<Answer<()>, Error> {
        let (answer, answered) = oneshot::channel();
        self.0.inbox().read(answer)?;
        Ok(answered)
    }

    /// Changes the membership.
    ///
    /// # Errors
    /// Too much waits.
    pub fn change_members(&self, change: Change) -> Result<Answer<()>, Error> {
        let (answer, answered) = oneshot::channel();
        self.0.inbox().admin(Admin::Change(change, answer))?;
        Ok(answered)
    }

    /// Hands leadership over.
    ///
    /// # Errors
    /// Too much waits.
    pub fn transfer_leadership(&self, to: MemberId) -> Result<Answer<()>, Error> {
        let (answer, answered) = oneshot::channel();
        self.0.inbox().admin(Admin::Transfer(to, answer))?;
        Ok(answered)
    }

    /// The applied rows.
    pub fn store(&self) -> Arc<dyn Store> {
        self.0.store().clone()
    }

    /// How it stands.
    pub fn state(&self) -> GroupState {
        self.0.standing().get()
    }

    /// The group as it sees it.
    pub fn members(&self) -> GroupMembers {
        self.0.describe()
    }

    /// Returns the members' health and the time as it sees them.
    pub fn status(&self) -> GroupStatus {
        self.0.status()
    }

    /// Hands in another member's report and the offset of its wall clock from this member's boot clock.
    ///
    /// # Errors
    /// Too much waits.
    pub fn peer_reported(&self, member: MemberId, report: Report, clock_offset_ms: i64) -> Result<(), Error> {
        self.0.inbox().admin(Admin::Report(member, Ok((report, Some(clock_offset_ms)))))
    }

    /// Bytes of its log on disk.
    pub fn log_bytes(&self) -> u64 {
        self.0.log().disk_bytes()
    }

    /// The folder of its latest snapshot; where there is none, the next turn takes one.
    ///
    /// # Errors
    /// The disk's.
    pub fn latest_snapshot(&self) -> Result<Option<PathBuf>, StopReason> {
        let folder = self.0.folders().latest_folder()?;
        if folder.is_none() && self.0.inbox().admin(Admin::Snapshot).is_err() {
            tracing::debug!("too much waits for a snapshot to be begun");
        }
        Ok(folder)
    }
}
