//! A role's handle to its member of a Raft group, for proposing commands and reading the replicated state.
//!
//! One thread owns the Raft core, the log and the executor (see [`member`]). Handles pass work to that thread through a
//! bounded inbox and wait asynchronously. In a single-member group, reads need no barrier because every acknowledged
//! command is already applied.

mod batch_entry;
pub mod bulk;
pub(crate) mod corruption;
mod export;
mod health;
mod inbox;
pub mod inspect;
pub(crate) mod marks;
mod member;
mod metrics;
mod open;
mod position;
pub(crate) mod recover;
mod restore;
mod sessions;
mod shared_state;
mod snapshots;
mod status;
#[cfg(feature = "test-util")]
pub mod stepped;
mod time;

#[cfg(test)]
mod crash_test;
#[cfg(test)]
mod group_test;
#[cfg(test)]
mod rebuild_test;
#[cfg(test)]
mod retention_test;
#[cfg(test)]
mod test_support;
#[cfg(test)]
mod time_test;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::env::{Clock, is_unreadable};
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_kvstore::rocks::RocksOptions;
use ozone_kvstore::{SharedViews, Store, Table, TableOptions, View};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::call::{Call, GroupMembers, GroupState};
use crate::core::{Body, Change, Conflict, EntryId, MemberId, Message, Report, RestoreError, StartError};
use crate::executor::Executor;
use crate::log_store::{LogConfig, LogError};
use crate::transport::Transport;

use inbox::{ControlRequest, Inbox, Proposal, Shutdown, stalled_error};
use position::Position;
use shared_state::SharedState;
use snapshots::GroupDirs;
pub(crate) use snapshots::is_immutable_file;

use time::ClockReading;

pub use health::Health;
pub use position::{FIRST_LAYOUT, GROUP_TABLES};
pub use restore::Restore;
pub use sessions::CLIENT_CLOCK_AHEAD_ADVICE;
pub use status::{GroupStatus, MemberHealth, Problems};
pub use time::{GroupTime, RESTORE_GAP_MAX_MS, TimeChange, TimeState};

/// Returns the error that sends the caller of a member of the group `name` to `leader`.
fn not_leader(name: &str, leader: Option<String>) -> Error {
    let mut error = Error::new(ErrorCode::NotLeader, format!("this member of the {name} group is not the leader"));
    error.leader = leader;
    error
}

/// The reason why a member stopped or cannot start. Stopping loses no acknowledged data.
#[derive(Debug, thiserror::Error)]
pub enum StopReason {
    /// The log failed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] ozone_kvstore::Error),
    /// An operation on another file or directory of the group failed.
    #[error("failed to {attempted} `{}`: {source}", path.display())]
    Disk {
        /// The operation that failed.
        attempted: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Another process, or another member in this process, has locked the directory.
    #[error("directory `{}` is in use by another process", dir.display())]
    InUse {
        /// The group's directory.
        dir: PathBuf,
    },
    /// The log, the store and the snapshots are inconsistent with each other.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The log's entries are not consecutive.
    #[error("inconsistent Raft log: {0}")]
    Restore(#[from] RestoreError),
    /// The member once had a log, which is now missing.
    #[error(
        "the state in `{}` has applied entries up to {applied}, but the Raft log is missing; restore the `log` \
         directory, or if the group has other members, remove this member and add it again under a new ID",
        dir.display()
    )]
    LogMissing {
        /// The group's directory.
        dir: PathBuf,
        /// The last applied entry.
        applied: EntryId,
    },
    /// The store is missing or too old for the log, and no snapshot can replace it.
    #[error(
        "the store in `{}` is missing or has applied entries only up to {applied}, the Raft log starts after entry \
         {cut}, and no snapshot covers the gap; restore `store` or `snapshots` from a backup",
        dir.display()
    )]
    StateMissing {
        /// The group's directory.
        dir: PathBuf,
        /// The last applied entry.
        applied: EntryId,
        /// The last entry that log compaction removed.
        cut: EntryId,
    },
    /// A snapshot's metadata is corrupt.
    #[error("corrupt Raft snapshot `{}`: {detail}", path.display())]
    Snapshot {
        /// The snapshot's metadata file or directory.
        path: PathBuf,
        /// A description of the problem.
        detail: String,
    },
    /// A log entry is corrupt or was written by a newer version.
    #[error("failed to apply Raft log entry {id}: {detail}")]
    Entry {
        /// The entry's ID.
        id: EntryId,
        /// A description of the problem.
        detail: String,
    },
    /// This member's state differs from the leader's.
    #[error(
        "the replicated state has diverged before entry {id}: this member's digest is {ours:016x} and the leader's is \
         {leaders:016x}"
    )]
    Diverged {
        /// The entry at which the difference was detected.
        id: EntryId,
        /// This member's digest.
        ours: u64,
        /// The digest of the leader that created the entry.
        leaders: u64,
    },
    /// The leader lacks entries that this member knows to be committed.
    #[error(
        "this member has committed the entries up to {}, but the log of leader {:016x} has a different entry {}: \
         members were started on older copies of their directories. This member's files were not changed. To keep \
         its state, stop all members and run this one with --recover; to keep the leader's, move this member's \
         directory away and start it with --bootstrap",
        .0.commit, .0.leader.0, .0.entry
    )]
    Conflict(Conflict),
    /// The only voter's log ends before an entry that was committed.
    #[error(
        "the log in `{}` ends at entry {last}, but entry {committed} was committed: the log is truncated or was \
         replaced by an older copy. Restore the current files, or run this member with --recover to accept the loss",
        dir.display()
    )]
    LogBehind {
        /// The group's directory.
        dir: PathBuf,
        /// The last entry of the log.
        last: EntryId,
        /// The entry that is known to be committed.
        committed: EntryId,
    },
    /// A thread could not be started.
    #[error("failed to start a thread: {0}")]
    Thread(io::Error),
    /// The state was written by a newer version.
    #[error(
        "the stored data has layout version {found}, but this build supports only versions up to {known}; run the \
         release that wrote the data, or a later one"
    )]
    Layout {
        /// The layout version of the stored rows.
        found: u32,
        /// The latest layout version that this build supports.
        known: u32,
    },
    /// An internal invariant was violated, which indicates a bug.
    #[error("broken invariant: {0}")]
    Invariant(String),
}

impl StopReason {
    /// Returns whether this member's files are missing or corrupt, in which case it can recover from the other members.
    /// Divergence does not count, because it is unknown which member has the correct state.
    pub(crate) const fn is_corruption(&self) -> bool {
        matches!(
            self,
            Self::Log(LogError::Corrupt { .. })
                | Self::Store(ozone_kvstore::Error::Corrupt { .. })
                | Self::Start(_)
                | Self::Restore(_)
                | Self::LogMissing { .. }
                | Self::StateMissing { .. }
                | Self::Snapshot { .. }
        )
    }

    /// Returns whether a file of the store or of a snapshot could not be written for lack of space.
    fn is_disk_full(&self) -> bool {
        matches!(
            self,
            Self::Store(ozone_kvstore::Error::Io { source, .. }) | Self::Disk { source, .. }
                if source.kind() == io::ErrorKind::StorageFull
        )
    }

    /// Returns whether this member's files may be damaged, although a wrong mount or a passing fault of the disk has
    /// the same symptom. Only an admin may give such files up.
    pub(crate) fn may_be_corruption(&self) -> bool {
        match self {
            Self::Log(LogError::Io { source, .. })
            | Self::Store(ozone_kvstore::Error::Io { source, .. })
            | Self::Disk { source, .. } => is_unreadable(source),
            reason => matches!(reason, Self::Log(LogError::IdentityMismatch { .. })),
        }
    }
}

impl From<StopReason> for Error {
    fn from(reason: StopReason) -> Self {
        let code = match &reason {
            StopReason::Log(LogError::Full { .. }) => ErrorCode::DiskFull,
            reason if reason.is_disk_full() => ErrorCode::DiskFull,
            reason if reason.is_corruption() => ErrorCode::Corrupt,
            StopReason::Diverged { .. } | StopReason::Conflict(_) | StopReason::LogBehind { .. } => ErrorCode::Corrupt,
            StopReason::Log(LogError::IdentityMismatch { .. }) | StopReason::InUse { .. } => ErrorCode::InvalidArgument,
            _ => ErrorCode::Unavailable,
        };
        Self::new(code, reason.to_string()).with_retry(RetryClass::Never)
    }
}

/// The resource limits of a member. They are internal, and operators cannot configure them.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of queued commands, and of queued reads. Further requests fail with `Overloaded`.
    pub queue_max: usize,
    /// The size of an entry's rows, in bytes, at which no more commands are added to the entry.
    pub batch_bytes: usize,
    /// Additional log space to reserve, in bytes, because the last command of an entry may exceed `batch_bytes`.
    pub batch_slack_bytes: usize,
    /// The maximum number of commands in one entry.
    pub batch_commands: usize,
    /// The log growth, in bytes, after which the member takes a snapshot and compacts the log.
    pub snapshot_log_bytes: u64,
    /// The maximum log size, in bytes, that is retained for unreachable members. For a member that is catching up, the
    /// maximum is 32 times as large, or the remaining free space if that is more.
    pub kept_log_bytes: u64,
    /// The maximum number of client sessions whose replies are stored.
    pub sessions_max: usize,
    /// The sizes of the log's files.
    pub log: LogConfig,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            queue_max: 8 << 10,
            batch_bytes: 1 << 20,
            batch_slack_bytes: 1 << 20,
            batch_commands: 1024,
            snapshot_log_bytes: 48 << 20,
            kept_log_bytes: 1 << 30,
            sessions_max: sessions::SESSIONS_MAX,
            log: LogConfig::default(),
        }
    }
}

/// The identity, location and limits of a member.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// The group's short name for metrics, logs and threads, such as `om`.
    pub name: &'static str,
    /// The cluster ID. A log of another cluster is rejected.
    pub group: [u8; 16],
    /// This member's ID. It must not be 0, and must never change for a given log.
    pub member: MemberId,
    /// The member that founded the group. Equal to `member` if this member is the founder.
    pub founder: MemberId,
    /// The directory that contains the log, the store and the snapshots.
    pub dir: PathBuf,
    /// The role's tables. The group adds [`GROUP_TABLES`].
    pub tables: Vec<(Table, TableOptions)>,
    /// The latest layout version that this build supports. The build must support all versions from [`FIRST_LAYOUT`] up
    /// to this one. A new group uses it immediately; an existing group keeps its version until [`Group::finalize`].
    pub layout: u32,
    /// Disk space reserved for commands that free space, in bytes, or 0 for none. See [`Executor::frees_space`].
    /// The member adds the space that a flush and a compaction of its store need.
    pub reserve_bytes: u64,
    /// The member's resource limits.
    pub limits: Limits,
}

/// Opens a group's store. The group calls this once it has prepared the store's directory.
pub trait OpenStore: Send + Sync + 'static {
    /// Opens the store in `dir`, creating it if it does not exist.
    ///
    /// # Errors
    /// Returns the store's error if it cannot be opened.
    fn open(&self, dir: &Path, tables: &[(Table, TableOptions)]) -> ozone_kvstore::Result<Arc<dyn Store>>;
}

impl OpenStore for RocksOptions {
    fn open(&self, dir: &Path, tables: &[(Table, TableOptions)]) -> ozone_kvstore::Result<Arc<dyn Store>> {
        ozone_kvstore::engine().open(dir, tables, self)
    }
}

/// Stops the member's thread if the last handle is dropped without [`Group::close`].
struct LastHandle<C>(Arc<Inbox<C>>);

impl<C> Drop for LastHandle<C> {
    fn drop(&mut self) {
        self.0.shutdown(Shutdown::Abandoned);
    }
}

/// A handle to a member. Clones refer to the same member. If the last clone is dropped without [`Group::close`], the
/// member stops as if it had crashed.
pub struct Group<E: Executor> {
    inbox: Arc<Inbox<E::Command>>,
    shared: Arc<SharedState>,
    store: Arc<RwLock<Arc<dyn Store>>>,
    views: Arc<SharedViews>,
    snapshots: GroupDirs,
    exports: Arc<export::Exports>,
    clock: Arc<dyn Clock>,
    name: &'static str,
    thread: Arc<Mutex<Option<oneshot::Receiver<Result<(), Error>>>>>,
    _last_handle: Arc<LastHandle<E::Command>>,
}

impl<E: Executor> Clone for Group<E> {
    fn clone(&self) -> Self {
        Self {
            inbox: self.inbox.clone(),
            shared: self.shared.clone(),
            store: self.store.clone(),
            views: self.views.clone(),
            snapshots: self.snapshots.clone(),
            exports: self.exports.clone(),
            clock: self.clock.clone(),
            name: self.name,
            thread: self.thread.clone(),
            _last_handle: self._last_handle.clone(),
        }
    }
}

impl<E: Executor> Group<E> {
    /// Executes a command, replicates its effects to a quorum, applies them and returns the reply. A retry of `call`
    /// returns the first reply, unless the call is [unnumbered](ozone_rpc::session::UNNUMBERED).
    ///
    /// cancel-safe: the command may or may not take effect, just as if the reply were lost.
    ///
    /// # Errors
    /// - The command's own error if the executor rejects it.
    /// - `Overloaded` or `DiskFull`: the command had no effect.
    /// - `NotLeader`: this member is not the leader.
    /// - `SessionExpired`: the call's session was evicted, and the command was not executed.
    /// - `Unavailable`: the command may or may not take effect.
    pub async fn propose(&self, call: Option<Call>, command: E::Command) -> Result<Bytes, Error> {
        let call = call.filter(|call| call.sequence != ozone_rpc::session::UNNUMBERED);
        let (reply_tx, reply_rx) = oneshot::channel();
        let stall = self.inbox.next_stall();
        let is_deduplicated = call.is_some();
        self.inbox.push_proposal(Proposal { call, command, reply_tx })?;
        tokio::select! {
            biased;
            reply = reply_rx => reply.unwrap_or_else(|_| Err(self.stopped_error())),
            // A deduplicated call can be retried safely, because the leader knows whether it took effect.
            () = stall => Err(match is_deduplicated {
                true => stalled_error(),
                false => Error::new(ErrorCode::Unavailable, "the member stalled before the change was applied"),
            }),
        }
    }

    /// Proposes a command that the role itself originates. It is not deduplicated, so it must be idempotent.
    ///
    /// # Errors
    /// See [`Group::propose`].
    pub async fn propose_internal(&self, command: E::Command) -> Result<Bytes, Error> {
        self.propose(None, command).await
    }

    /// Waits until [`Group::store`] reflects every command that was acknowledged before this call, which makes a
    /// following read linearizable. This is free in a single-member group and nearly free on a leader. A follower
    /// requests the read index from its leader.
    ///
    /// # Errors
    /// `NotLeader`, `Overloaded` or `Unavailable`. The barrier changes nothing, so it is safe to retry.
    pub async fn read_barrier(&self) -> Result<(), Error> {
        if self.shared.is_sole_leader() || self.shared.has_lease(self.clock.boot()) {
            return Ok(());
        }
        let (reply_tx, reply_rx) = oneshot::channel();
        let stall = self.inbox.next_stall();
        self.inbox.push_read(reply_tx)?;
        tokio::select! {
            biased;
            reply = reply_rx => reply.unwrap_or_else(|_| Err(self.stopped_error())),
            () = stall => Err(stalled_error()),
        }
    }

    /// Returns the store with the applied rows. Call this again for each request, because installing a snapshot
    /// replaces the store, as does recovering from a flush that ran out of space.
    pub fn store(&self) -> Arc<dyn Store> {
        self.store.read().clone()
    }

    /// Returns a snapshot of the applied rows.
    pub fn view(&self) -> View {
        self.views.view(self.store())
    }

    /// Returns a summary of this member's Raft state.
    pub fn state(&self) -> GroupState {
        self.shared.get()
    }

    /// Returns the layout version of the entries that this member has applied, or `None` if it has applied no command.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn layout(&self) -> ozone_kvstore::Result<Option<u32>> {
        Ok(Position::read(&*self.store())?.filter(|position| position.sequence != 0).map(|position| position.layout))
    }

    /// Returns the sequence number of the last command that this member has applied.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn sequence(&self) -> ozone_kvstore::Result<u64> {
        Ok(Position::read(&*self.store())?.map_or(0, |position| position.sequence))
    }

    /// Returns a receiver that is notified when the term or the number of voters in [`Group::state`] changes, and when
    /// this member gains or loses leadership.
    pub fn state_changes(&self) -> watch::Receiver<()> {
        self.shared.changed.subscribe()
    }

    /// Delivers a message from another member. The caller must have authenticated `message.from`.
    pub fn deliver(&self, message: Message) {
        let is_from_leader = matches!(message.body, Body::AppendEntries { .. } | Body::Heartbeat { .. })
            && message.term.0 >= self.shared.get().term;
        if is_from_leader && self.inbox.record_leader_message(self.clock.boot()) {
            tracing::warn!(group = self.name, "this Raft member has stalled; check its disk");
        }
        self.inbox.deliver(message);
    }

    /// Applies a single-member change to the membership, and returns once the change is committed and applied on this
    /// member. Succeeds immediately if the membership already reflects the change.
    ///
    /// # Errors
    /// - `NotLeader` if this member is not the leader.
    /// - `InvalidArgument` if the change is invalid.
    /// - `Unavailable`, which can be retried, if another change is in progress or the learner to promote is lagging.
    ///   Also if leadership was lost, in which case the change may or may not take effect.
    pub async fn change_members(&self, change: Change) -> Result<(), Error> {
        self.send_request(|reply_tx| ControlRequest::ChangeMembers(change, reply_tx)).await?
    }

    /// Upgrades the group to the latest layout version that this build supports. Afterwards, the group cannot be
    /// downgraded to a build that does not support that version.
    ///
    /// # Errors
    /// `NotLeader`, or `Unavailable` if leadership was lost, in which case the upgrade may or may not take effect.
    pub async fn finalize(&self) -> Result<(), Error> {
        self.send_request(ControlRequest::Finalize).await?
    }

    /// Starts transferring leadership to a voter. Succeeds without effect if that voter is already the leader.
    ///
    /// # Errors
    /// `NotLeader`, or `InvalidArgument` if `to` is not a voter.
    pub async fn transfer_leadership(&self, to: MemberId) -> Result<(), Error> {
        self.send_request(|reply_tx| ControlRequest::TransferLeadership(to, reply_tx)).await?
    }

    /// Returns the membership as this member sees it.
    ///
    /// # Errors
    /// Fails if the member has stopped. `NotLeader` while it is stalled.
    pub async fn members(&self) -> Result<GroupMembers, Error> {
        self.send_request(ControlRequest::Describe).await
    }

    /// Returns the term in which this member leads. It may not have applied all entries of earlier terms yet.
    ///
    /// # Errors
    /// `NotLeader`, with the leader's address if it is known, so that the caller can retry there.
    pub async fn leader_term(&self) -> Result<u64, Error> {
        let group = self.members().await?;
        if group.is_leader {
            return Ok(group.term);
        }
        let leader = group.members.into_iter().find(|member| member.leader);
        Err(not_leader(self.name, leader.and_then(|leader| leader.address)))
    }

    /// Returns the group's short name, such as `om`.
    pub(crate) const fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the members' health and the time as this member sees them.
    ///
    /// # Errors
    /// Fails if the member has stopped. `NotLeader` while it is stalled.
    pub async fn status(&self) -> Result<GroupStatus, Error> {
        self.send_request(ControlRequest::Status).await
    }

    /// Describes the file system that holds this member's state, or returns `None` if its space cannot be read.
    pub(crate) async fn storage(&self) -> Option<snapshots::Storage> {
        let dirs = self.snapshots.clone();
        let storage =
            tokio::task::spawn_blocking(move || dirs.storage()).await.unwrap_or_else(|error| Err(error.into()));
        storage.inspect_err(|error| tracing::debug!(%error, "failed to read the free space of the member's disk")).ok()
    }

    /// Returns the directory with this member's state.
    pub(crate) fn directory(&self) -> &Path {
        self.snapshots.path()
    }

    /// Returns whether this member's disk has space only for commands that free space.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.shared.is_disk_full()
    }

    /// Returns whether the group accepts only commands that free space, because its leader or its quorum lacks some.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.shared.is_out_of_space()
    }

    /// Returns the problems found by the last health check, which is at most one second old.
    pub fn problems(&self) -> Problems {
        self.shared.problems()
    }

    /// Returns the group's time. Background work uses it instead of the machine's clock.
    pub fn time(&self) -> GroupTime {
        self.shared.time(ClockReading::take(&*self.clock))
    }

    /// Confirms or repairs the group's time. `admin_ms` is the admin's clock, which must agree with the new time.
    ///
    /// # Errors
    /// `NotLeader`; `InvalidArgument` if the clocks differ or the time would move in the other direction.
    pub async fn change_time(&self, change: TimeChange, admin_ms: u64) -> Result<(), Error> {
        self.send_request(|reply_tx| ControlRequest::ChangeTime(change, admin_ms, reply_tx)).await?
    }

    /// Supplies the current time of another role. If it agrees, a sole voter's dates follow a jump of its clock.
    pub fn witness_time(&self, time_ms: u64) {
        self.notify(ControlRequest::Witness(ClockReading::take(&*self.clock).offset_of(time_ms)));
    }

    /// Delivers another member's report and the current reading of its clock.
    pub(crate) fn peer_reported(&self, member: MemberId, report: Report, clock_ms: Option<u64>) {
        let clock = clock_ms.map(|clock_ms| ClockReading::take(&*self.clock).offset_of(clock_ms));
        self.notify(ControlRequest::Report(member, Ok((report, clock))));
    }

    /// Records whether another member's disk is full, if its report says so.
    pub(crate) fn peer_reported_disk(&self, member: MemberId, is_full: Option<bool>) {
        self.notify(ControlRequest::PeerDisk(member, is_full));
    }

    /// Records that a request for another member's report failed.
    pub(crate) fn peer_failed(&self, member: MemberId, failure: &str) {
        self.notify(ControlRequest::Report(member, Err(failure.to_owned())));
    }

    /// Queues an observation for the member's thread. Dropping it is harmless, because its source repeats it regularly.
    fn notify(&self, observation: ControlRequest) {
        if let Err(error) = self.inbox.push_control(observation) {
            tracing::debug!(group = self.name, %error, "dropped an observation of another member");
        }
    }

    /// Passes a request to the member's thread. A stalled member refuses it, so that the caller turns to the leader.
    async fn send_request<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> ControlRequest) -> Result<T, Error> {
        let stall = self.inbox.next_stall();
        if self.inbox.is_stalled() {
            return Err(stalled_error());
        }
        let (reply_tx, reply_rx) = oneshot::channel();
        self.inbox.push_control(request(reply_tx))?;
        tokio::select! {
            biased;
            reply = reply_rx => reply.map_err(|_| self.stopped_error()),
            () = stall => Err(stalled_error()),
        }
    }

    /// Reports that the role found corruption in the store. If the group has other voters, this member stops, and
    /// rejoins as a new member at its next start.
    pub fn report_corruption(&self, detail: &str) {
        if self.inbox.push_control(ControlRequest::StoreCorrupt(detail.to_owned())).is_err() {
            tracing::debug!(group = self.name, "dropped a corruption report: the member is stopping or overloaded");
        }
    }

    /// Returns the directory of the latest snapshot, for other members to fetch. Starts a snapshot if there is none.
    ///
    /// # Errors
    /// `Unavailable` if there is no snapshot yet, or a disk error.
    pub fn latest_snapshot(&self) -> Result<PathBuf, Error> {
        if let Some(dir) = self.snapshots.latest_snapshot_dir()? {
            return Ok(dir);
        }
        self.inbox.push_control(ControlRequest::Snapshot)?;
        Err(Error::new(
            ErrorCode::Unavailable,
            format!("this {} member has no Raft snapshot yet; retry later", self.name),
        ))
    }

    /// Finishes the queued requests, flushes the store and stops the member. Later requests are rejected, and later
    /// calls to `close` return immediately.
    ///
    /// # Errors
    /// Fails if the member had already stopped or the flush failed for a reason other than a full disk. No
    /// acknowledged data is lost, because it is in the log.
    pub async fn close(&self) -> Result<(), Error> {
        self.inbox.shutdown(Shutdown::Graceful);
        let thread = self.thread.lock().take();
        match thread {
            Some(result_rx) => result_rx.await.unwrap_or_else(|_| Err(self.stopped_error())),
            None => Ok(()),
        }
    }

    fn stopped_error(&self) -> Error {
        Error::new(ErrorCode::Unavailable, format!("this member of the {} group has stopped", self.name))
    }

    /// Opens a member, replays the log entries that its store lacks, and starts its thread. A sole voter is the leader
    /// when this returns. This function blocks, so do not call it on an async worker thread.
    ///
    /// `stopped` is cancelled if the member fails.
    ///
    /// # Errors
    /// Fails if the files are corrupt, missing or belong to another member, or if the disk fails. See [`StopReason`].
    pub fn open(
        config: GroupConfig,
        env: &ozone_common::env::Env,
        opener: Arc<dyn OpenStore>,
        transport: Arc<dyn Transport>,
        executor: E,
        on_hint: impl Fn(E::Hint) + Send + 'static,
        stopped: CancellationToken,
    ) -> Result<Self, StopReason> {
        let name = config.name;
        let cluster = config.group;
        let mut member =
            open::open(config, env, opener, transport, executor, Box::new(on_hint), member::SnapshotMode::Thread)?;
        let store = member.shared_store().clone();
        let snapshots = member.folders().clone();
        let inbox = member.inbox().clone();
        let shared = member.shared().clone();
        let disk = env.disk.clone();
        let dir = member.folders().path().to_path_buf();
        let (result_tx, thread) = oneshot::channel();
        let thread_inbox = inbox.clone();
        let thread_shared = shared.clone();
        let run = move || {
            // The guard also cancels `stopped` if the thread panics.
            let guard = stopped.drop_guard();
            let close_guard = open::CloseOnDrop { name, inbox: thread_inbox, shared: thread_shared };
            let result = member.run();
            if result.is_ok() {
                // After a clean shutdown, the role does not need to be stopped.
                guard.disarm();
            }
            let error = match &result {
                Ok(()) => Error::new(ErrorCode::ShuttingDown, format!("this member of the {name} group was shut down")),
                Err(reason) => {
                    tracing::error!(group = name, error = %reason, "stopping this Raft member after a fatal error");
                    if reason.is_corruption()
                        && let Err(error) = corruption::write_marker(&*disk, &dir, &reason.to_string())
                    {
                        tracing::error!(group = name, %error, "failed to write the corruption marker");
                    }
                    // After `ShuttingDown`, a client sends its call to the next leader. A call that has met a corrupt
                    // row could stop that one too.
                    let can_fail_over = member.shared().get().voters > 1 && !reason.is_corruption();
                    let code = if can_fail_over { ErrorCode::ShuttingDown } else { ErrorCode::Unavailable };
                    Error::new(code, format!("this member of the {name} group has stopped: {reason}"))
                }
            };
            close_guard.close_with(&error);
            member.fail_all(&error);
            // Close the store before `close` returns to its caller.
            drop(member);
            let _ignored = result_tx.send(result.map_err(|_| error));
        };
        std::thread::Builder::new().name(format!("{name}-group")).spawn(run).map_err(StopReason::Thread)?;
        Ok(Self {
            _last_handle: Arc::new(LastHandle(inbox.clone())),
            inbox,
            shared,
            store,
            views: Arc::default(),
            exports: Arc::new(export::Exports::new(env, snapshots.clone(), cluster)),
            snapshots,
            clock: env.clock.clone(),
            name,
            thread: Arc::new(Mutex::new(Some(thread))),
        })
    }
}
