//! A member of a replicated group as a role sees it: propose, read, look at the rows.
//!
//! One thread owns the protocol, the log and the execution ([`member`]); handles pass work to it through a bounded inbox and wait
//! without holding a thread. Reads of a group of one cost nothing: what was answered is applied.

mod batch_entry;
pub mod bulk;
pub(crate) mod damage;
mod health;
mod inbox;
pub(crate) mod marks;
mod member;
mod metrics;
mod open;
mod position;
pub(crate) mod recover;
mod sessions;
mod snapshots;
mod standing;
mod status;
#[cfg(feature = "test-util")]
pub mod stepped;
mod time;

#[cfg(test)]
mod crash_test;
#[cfg(test)]
mod group_test;
#[cfg(test)]
mod test_support;
#[cfg(test)]
mod time_test;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::env::Clock;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_kvstore::rocks::{RocksOptions, RocksStore};
use ozone_kvstore::{Store, Table, TableOptions};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::call::{Call, GroupMembers, GroupState};
use crate::core::{Change, Conflict, EntryId, MemberId, Message, Report, RestoreError, StartError};
use crate::executor::Executor;
use crate::log_store::{LogConfig, LogError};
use crate::transport::Transport;

use inbox::{Admin, End, Inbox, Proposal};
#[cfg(test)]
use position::Position;
use snapshots::Folders;
pub(crate) use snapshots::is_unchanging;
use standing::Standing;

use time::Reading;

pub use health::Health;
pub use position::{FIRST_LAYOUT, GROUP_TABLES};
pub use status::{GroupStatus, MemberHealth, Problems};
pub use time::{GroupTime, TimeChange, TimeState};

/// Why a member stopped or does not start. Nothing acknowledged is lost by it.
#[derive(Debug, thiserror::Error)]
pub enum StopReason {
    /// The log.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The store.
    #[error(transparent)]
    Store(#[from] ozone_kvstore::Error),
    /// A folder or file besides them.
    #[error("{attempted} `{}`: {source}", path.display())]
    Disk {
        /// What was being done.
        attempted: &'static str,
        /// To what.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Another process, or another member in this one, uses the folder.
    #[error("folder `{}` is in use by another process", folder.display())]
    InUse {
        /// The group's folder.
        folder: PathBuf,
    },
    /// What lies in log, store and snapshots does not make up a whole.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The log's entries do not follow each other.
    #[error("log of the group: {0}")]
    Restore(#[from] RestoreError),
    /// There was a log, and it is gone.
    #[error(
        "what is left in `{}` has entries up to {applied} applied, but its log is gone; bring the log's folder back, or, with other members in the \
         group, remove this member and add it again under a new id",
        folder.display()
    )]
    LogMissing {
        /// The group's folder.
        folder: PathBuf,
        /// Last applied entry.
        applied: EntryId,
    },
    /// The store is gone or too old, and there is no snapshot to go back to.
    #[error(
        "the store in `{}` is missing or has only entry {applied} applied; the log begins after {cut}, and there is no snapshot between; bring \
         `store` or `snapshots` back from a copy",
        folder.display()
    )]
    StateMissing {
        /// The group's folder.
        folder: PathBuf,
        /// Last applied entry.
        applied: EntryId,
        /// Last entry cut off the log.
        cut: EntryId,
    },
    /// A snapshot's description does not read.
    #[error("snapshot `{}`: {detail}", path.display())]
    Snapshot {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        detail: String,
    },
    /// An entry of a newer version, or garbage.
    #[error("entry {id} of the log cannot be applied: {detail}")]
    Entry {
        /// Which.
        id: EntryId,
        /// What is wrong.
        detail: String,
    },
    /// The rows of this member are not those of the leader.
    #[error(
        "before entry {id} the digest of this member's rows is {ours:016x}, the leader's {leaders:016x}: one of them has other rows"
    )]
    Diverged {
        /// Where it was noticed.
        id: EntryId,
        /// Of this member.
        ours: u64,
        /// Of the leader that made the entry.
        leaders: u64,
    },
    /// The leader lacks entries that this member knows to be committed.
    #[error(
        "this member has committed the entries up to {}, but the log of leader {:016x} has a different entry {}: \
         members were started on older copies of their folders. This member's files were not changed. To keep its \
         state, stop all members and run this one with --recover; to keep the leader's, move this member's folder \
         away and start it with --bootstrap",
        .0.commit, .0.leader.0, .0.entry
    )]
    Conflict(Conflict),
    /// The only voter's log ends before an entry that was committed.
    #[error(
        "the log in `{}` ends at entry {last}, but entry {committed} was committed: the log is truncated or was \
         replaced by an older copy. Restore the current files, or run this member with --recover to accept the loss",
        folder.display()
    )]
    LogBehind {
        /// The group's folder.
        folder: PathBuf,
        /// The last entry of the log.
        last: EntryId,
        /// The entry that is known to be committed.
        committed: EntryId,
    },
    /// A thread could not be started.
    #[error("start a thread: {0}")]
    Thread(io::Error),
    /// Written by a later version.
    #[error(
        "the group's rows have layout {found}, and this build knows layouts up to {known}: start the version that wrote them, or a later one"
    )]
    Layout {
        /// Of the rows.
        found: u32,
        /// The latest that this build knows.
        known: u32,
    },
    /// A fault of our own.
    #[error("broken invariant: {0}")]
    Invariant(String),
}

impl StopReason {
    /// Whether this member's files are gone, or are not what it wrote: others of the group still have everything. Where members' rows differ it is not known whose are
    /// right, so that is none.
    pub(crate) const fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Log(LogError::Damaged { .. })
                | Self::Store(ozone_kvstore::Error::Corrupt { .. })
                | Self::Start(_)
                | Self::Restore(_)
                | Self::LogMissing { .. }
                | Self::StateMissing { .. }
                | Self::Snapshot { .. }
        )
    }
}

impl From<StopReason> for Error {
    fn from(reason: StopReason) -> Self {
        let code = match &reason {
            StopReason::Log(LogError::Full { .. }) => ErrorCode::DiskFull,
            reason if reason.is_damage() => ErrorCode::Corrupt,
            StopReason::Diverged { .. } | StopReason::Conflict(_) | StopReason::LogBehind { .. } => ErrorCode::Corrupt,
            StopReason::Log(LogError::Foreign { .. }) | StopReason::InUse { .. } => ErrorCode::InvalidArgument,
            _ => ErrorCode::Unavailable,
        };
        Self::new(code, reason.to_string()).with_retry(RetryClass::Never)
    }
}

/// Bounds of a member. Components' sizes, not an operator's settings.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Changes, and reads, that may wait; more are refused as `Overloaded`.
    pub queue_max: usize,
    /// An entry takes no more commands once its rows have so many bytes.
    pub batch_bytes: usize,
    /// Space in the log reserved for what the last command of an entry adds beyond that.
    pub batch_slack_bytes: usize,
    /// Commands in one entry.
    pub batch_commands: usize,
    /// Bytes of log after which a snapshot is taken and the log cut behind it.
    pub snapshot_log_bytes: u64,
    /// Bytes of log that may stay for unreachable members. A member that is catching up gets 32 times as much.
    pub kept_log_bytes: u64,
    /// Callers' sessions whose answers are kept.
    pub sessions_max: usize,
    /// Sizes of log files.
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

/// Which group and member it is, and where it lies.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// Short name for metrics, logs and threads, such as `om`.
    pub name: &'static str,
    /// The cluster's id: a log of another cluster is refused.
    pub group: [u8; 16],
    /// This member. Not 0, and never another with the same log.
    pub member: MemberId,
    /// The group's first member ever: this one where it founds the group.
    pub founder: MemberId,
    /// Folder of log, store and snapshots.
    pub folder: PathBuf,
    /// The role's tables; the group adds [`GROUP_TABLES`].
    pub tables: Vec<(Table, TableOptions)>,
    /// The latest version of the rows' formats that this build knows; from [`FIRST_LAYOUT`] on it knows all. A new group takes it at once; one that is there
    /// keeps its own until [`Group::finalize`].
    pub layout: u32,
    /// Disk space kept back for commands that free some; see [`Executor::frees`]. 0 = none.
    pub reserve_bytes: u64,
    /// Bounds.
    pub limits: Limits,
}

/// How a group opens its store; it does so once its folder holds what it should.
pub trait OpenStore: Send + Sync + 'static {
    /// Opens the store in `folder`, made where it is absent.
    ///
    /// # Errors
    /// As the store's.
    fn open(&self, folder: &Path, tables: &[(Table, TableOptions)]) -> ozone_kvstore::Result<Arc<dyn Store>>;
}

impl OpenStore for RocksOptions {
    fn open(&self, folder: &Path, tables: &[(Table, TableOptions)]) -> ozone_kvstore::Result<Arc<dyn Store>> {
        Ok(Arc::new(RocksStore::open(folder, tables, self)?))
    }
}

/// Ends the thread once the last handle is gone without a close.
struct LastHandle<C>(Arc<Inbox<C>>);

impl<C> Drop for LastHandle<C> {
    fn drop(&mut self) {
        self.0.end(End::Abandoned);
    }
}

/// A handle. Clones are the same member; when the last one is dropped without [`Group::close`], the member ends as in a crash.
pub struct Group<E: Executor> {
    inbox: Arc<Inbox<E::Command>>,
    standing: Arc<Standing>,
    store: Arc<RwLock<Arc<dyn Store>>>,
    snapshots: Folders,
    clock: Arc<dyn Clock>,
    name: &'static str,
    thread: Arc<Mutex<Option<oneshot::Receiver<Result<(), Error>>>>>,
    _last: Arc<LastHandle<E::Command>>,
}

impl<E: Executor> Clone for Group<E> {
    fn clone(&self) -> Self {
        Self {
            inbox: self.inbox.clone(),
            standing: self.standing.clone(),
            store: self.store.clone(),
            snapshots: self.snapshots.clone(),
            clock: self.clock.clone(),
            name: self.name,
            thread: self.thread.clone(),
            _last: self._last.clone(),
        }
    }
}

impl<E: Executor> Group<E> {
    /// Executes a command, makes its effects durable on a quorum and applies them; then gives its answer. A repeat of `call` gets the first answer.
    ///
    /// cancel-safe: the change happens or not, as when the answer is lost.
    ///
    /// # Errors
    /// The command's refusal; `Overloaded`, `DiskFull`: it had no effect; `NotLeader`: another member leads; `SessionExpired`: as of a session
    /// that was forgotten it was not executed; `Unavailable`: it may or may not have effect.
    pub async fn propose(&self, call: Option<Call>, command: E::Command) -> Result<Bytes, Error> {
        let (answer, answered) = oneshot::channel();
        self.inbox.propose(Proposal { call, command, answer })?;
        answered.await.unwrap_or_else(|_| Err(self.gone()))
    }

    /// The same for a change of the role's own. Not repeated, so it must be such that doing it twice is harmless.
    ///
    /// # Errors
    /// As [`Group::propose`].
    pub async fn propose_internal(&self, command: E::Command) -> Result<Bytes, Error> {
        self.propose(None, command).await
    }

    /// After it [`Group::store`] shows everything answered before it was called (linearizable). Free in a group of one, and nearly so on a leader; a follower
    /// asks its leader how far it must be.
    ///
    /// # Errors
    /// `NotLeader`, `Overloaded`, `Unavailable`; nothing was changed.
    pub async fn read_barrier(&self) -> Result<(), Error> {
        if self.standing.leads_alone() || self.standing.has_lease(self.clock.boot()) {
            return Ok(());
        }
        let (answer, answered) = oneshot::channel();
        self.inbox.read(answer)?;
        answered.await.unwrap_or_else(|_| Err(self.gone()))
    }

    /// The applied rows. To be asked for anew by each request: a member that fell behind gets another store.
    pub fn store(&self) -> Arc<dyn Store> {
        self.store.read().clone()
    }

    /// How this member stands.
    pub fn state(&self) -> GroupState {
        self.standing.get()
    }

    /// Told whenever [`Group::state`] has another term, this member begins or ceases to lead, or the voters are more or fewer.
    pub fn state_changes(&self) -> watch::Receiver<()> {
        self.standing.changed.subscribe()
    }

    /// Hands in a message of another member; `message.from` must be who sent it.
    pub fn deliver(&self, message: Message) {
        self.inbox.deliver(message);
    }

    /// Changes the membership by one member; returns once that is committed and applied here. A change that is there already is done.
    ///
    /// # Errors
    /// `NotLeader`; `InvalidArgument` where it makes no sense; `Unavailable`, to be tried again: another change is under way, or the learner to
    /// promote is behind; or leadership was lost, and the change may come about or not.
    pub async fn change_members(&self, change: Change) -> Result<(), Error> {
        self.ask(|answer| Admin::Change(change, answer)).await?
    }

    /// Has the group use the latest layout that this build knows: there is no way back to a build that does not know it.
    ///
    /// # Errors
    /// `NotLeader`; `Unavailable` where leadership was lost: it may come about or not.
    pub async fn finalize(&self) -> Result<(), Error> {
        self.ask(Admin::Finalize).await?
    }

    /// Begins to hand leadership over to another voter.
    ///
    /// # Errors
    /// `NotLeader`, or `InvalidArgument` where it is not another voter.
    pub async fn transfer_leadership(&self, to: MemberId) -> Result<(), Error> {
        self.ask(|answer| Admin::Transfer(to, answer)).await?
    }

    /// The group as this member sees it.
    ///
    /// # Errors
    /// Where the member has ended.
    pub async fn members(&self) -> Result<GroupMembers, Error> {
        self.ask(Admin::Describe).await
    }

    /// Returns the group's short name, such as `om`.
    pub(crate) const fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the members' health and the time as this member sees them.
    ///
    /// # Errors
    /// The member has ended.
    pub async fn status(&self) -> Result<GroupStatus, Error> {
        self.ask(Admin::Status).await
    }

    /// Returns what was wrong with the group at the last check, which is at most a second old.
    pub fn problems(&self) -> Problems {
        self.standing.problems()
    }

    /// Returns the group's time. Background work uses it instead of the machine's clock.
    pub fn time(&self) -> GroupTime {
        self.standing.time(Reading::of(&*self.clock))
    }

    /// Confirms or repairs the group's time. `admin_ms` is the admin's clock, which must agree with the new time.
    ///
    /// # Errors
    /// `NotLeader`; `InvalidArgument` if the clocks differ or the time would move in the other direction.
    pub async fn change_time(&self, change: TimeChange, admin_ms: u64) -> Result<(), Error> {
        self.ask(|answer| Admin::Time(change, admin_ms, answer)).await?
    }

    /// Supplies the current time of another role. If it agrees, a sole voter's dates follow a jump of its clock.
    pub fn witness_time(&self, time_ms: u64) {
        self.notify(Admin::Witness(Reading::of(&*self.clock).offset_of(time_ms)));
    }

    /// Hands in another member's report and the current reading of its clock.
    pub(crate) fn peer_reported(&self, member: MemberId, report: Report, clock_ms: Option<u64>) {
        let clock = clock_ms.map(|clock_ms| Reading::of(&*self.clock).offset_of(clock_ms));
        self.notify(Admin::Report(member, Ok((report, clock))));
    }

    /// Notes that another member gave no report.
    pub(crate) fn peer_failed(&self, member: MemberId, failure: &str) {
        self.notify(Admin::Report(member, Err(failure.to_owned())));
    }

    /// Passes on an observation that its source repeats regularly.
    fn notify(&self, observation: Admin) {
        if let Err(error) = self.inbox.admin(observation) {
            tracing::debug!(group = self.name, %error, "dropped an observation of another member");
        }
    }

    async fn ask<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Admin) -> Result<T, Error> {
        let (answer, answered) = oneshot::channel();
        self.inbox.admin(request(answer))?;
        answered.await.map_err(|_| self.gone())
    }

    /// The role found that the store does not read. Where others of the group can go on, this member stops, and its next start begins anew.
    pub fn report_damage(&self, found: &str) {
        if self.inbox.admin(Admin::Damaged(found.to_owned())).is_err() {
            tracing::debug!(group = self.name, "damage to the store of a member that stops already");
        }
    }

    /// The folder of the latest snapshot, for others to fetch; where there is none, one is begun.
    ///
    /// # Errors
    /// `Unavailable` where there is none yet; the disk's.
    pub fn latest_snapshot(&self) -> Result<PathBuf, Error> {
        if let Some(folder) = self.snapshots.latest_folder()? {
            return Ok(folder);
        }
        self.inbox.admin(Admin::Snapshot)?;
        Err(Error::new(ErrorCode::Unavailable, format!("the {} group's member has no snapshot yet", self.name)))
    }

    /// Answers what waits, makes the state durable and ends. Calls after it are refused. Further closes wait for nothing.
    ///
    /// # Errors
    /// Where the member had stopped before or could not flush. Nothing acknowledged is lost by that: the log has it.
    pub async fn close(&self) -> Result<(), Error> {
        self.inbox.end(End::Close);
        let thread = self.thread.lock().take();
        match thread {
            Some(ended) => ended.await.unwrap_or_else(|_| Err(self.gone())),
            None => Ok(()),
        }
    }

    fn gone(&self) -> Error {
        Error::new(ErrorCode::Unavailable, format!("the {} group's member ended", self.name))
    }

    /// Opens a member, replaying what its store lacks, and starts its thread. A sole voter leads when this returns. Blocks: for
    /// use on a thread that may.
    ///
    /// `stopped` is cancelled when the member cannot go on.
    ///
    /// # Errors
    /// Damage, loss, another member's files, a disk that fails: see [`StopReason`].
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
        let mut member =
            open::open(config, env, opener, transport, executor, Box::new(on_hint), member::Keeper::Thread)?;
        let (store, snapshots) = (member.current().clone(), member.folders().clone());
        let (inbox, standing) = (member.inbox().clone(), member.standing().clone());
        let (disk, folder) = (env.disk.clone(), member.folders().path().to_path_buf());
        let (ended, thread) = oneshot::channel();
        let (run_inbox, run_standing) = (inbox.clone(), standing.clone());
        let run = move || {
            // Also where the thread panics.
            let guard = stopped.drop_guard();
            let shut = open::ShutOnDrop { name, inbox: run_inbox, standing: run_standing };
            let result = member.run();
            if result.is_ok() {
                // An orderly end is not the role's to stop for.
                guard.disarm();
            }
            let error = match &result {
                Ok(()) => Error::new(ErrorCode::ShuttingDown, format!("the {name} group's member was closed")),
                Err(reason) => {
                    tracing::error!(group = name, %reason, "the group's member stops");
                    if reason.is_damage()
                        && let Err(error) = damage::note(&*disk, &folder, &reason.to_string())
                    {
                        tracing::error!(group = name, %error, "the damage could not be noted for the next start");
                    }
                    Error::new(ErrorCode::Unavailable, format!("the {name} group's member stopped: {reason}"))
                }
            };
            shut.with(&error);
            member.fail_all(&error);
            // The store is closed before anybody is told.
            drop(member);
            let _nobody_waits = ended.send(result.map_err(|_| error));
        };
        std::thread::Builder::new().name(format!("{name}-group")).spawn(run).map_err(StopReason::Thread)?;
        Ok(Self {
            _last: Arc::new(LastHandle(inbox.clone())),
            inbox,
            standing,
            store,
            snapshots,
            clock: env.clock.clone(),
            name,
            thread: Arc::new(Mutex::new(Some(thread))),
        })
    }
}
