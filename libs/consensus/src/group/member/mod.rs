//! One member of a group: its Raft core, its log and its store. A single thread owns all of this state.
//!
//! ```text
//!  commands ─▶ execute on store + overlay ─▶ one entry ─▶ append + fdatasync ─▶ commit ─▶ one store batch ─▶ replies
//!  commands without row changes ─▶ wait until the rows they read are applied and leadership is confirmed ─▶ replies
//! ```
//! - Each iteration processes all queued inputs. Commands that arrive during the fdatasync form the next batch.
//! - A success is acknowledged only after its rows are applied, and only if its entry was not void. A rejection is sent
//!   only after the entries that the command read are applied.
//! - The overlay contains exactly the rows of `pending`. Both are cleared when leadership is lost.

mod admin;
mod apply;
mod monitor;
mod rebuild;
mod retention;
mod snapshot;
mod space;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::env::{Clock, DirectoryLock};
use ozone_common::limits::RPC_MESSAGE_MAX;
use ozone_common::reserve::Reserve;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Batch, Store, Table, TableOptions};
use parking_lot::RwLock;
use tokio::sync::oneshot;

use super::batch_entry::{self, Fence};
use super::inbox::{Inbox, Inputs, Proposal, Shutdown};
use super::metrics::Metrics;
use super::position::Position;
use super::sessions::{self, Admission, Sessions};
use super::snapshots::GroupDirs;
use super::time::ClockReading;
use super::{Limits, OpenStore, SharedState, StopReason};
use crate::core::{Entry, EntryId, HardState, Index, MemberId, Raft, ReadId, ReadLog, ReadOutcome, Role, Term};
use crate::executor::{Effects, Executor, Stamp};
use crate::log_store::{LogError, LogStore};
use crate::overlay::{Overlay, View};
use crate::transport::Transport;

/// LIMIT: the maximum size in bytes of the entries that are applied in one store batch.
const APPLY_BYTES_MAX: usize = 4 << 20;
/// LIMIT: the maximum size in bytes of one command's rows. Together with the rest of their entry, they must fit in one
/// message to the other members.
const COMMAND_BYTES_MAX: usize = RPC_MESSAGE_MAX / 2;
/// LIMIT: the maximum size in bytes of the entries that are executed but not yet applied. Further commands wait. This
/// is below the Raft core's own limit, which would reject commands after they were executed.
const PENDING_BYTES_MAX: usize = 32 << 20;

/// Where a member takes its snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SnapshotMode {
    /// On a separate thread.
    Thread,
    /// Within the member's iteration. Simulations use this because they allow no concurrency.
    #[cfg(any(test, feature = "test-util"))]
    Inline,
}

/// A caller that waits for a command's reply, and the reply that it gets if the command is committed.
struct Waiter {
    reply_tx: oneshot::Sender<Result<Bytes, Error>>,
    reply: Result<Bytes, Error>,
    /// Whether the command belongs to a [`crate::Call`], which takes effect at most once even if it is retried.
    is_deduplicated: bool,
}

impl Waiter {
    // A send fails only if the caller has stopped waiting, for example after a timeout.
    fn complete(self) {
        let _ignored = self.reply_tx.send(self.reply);
    }
    fn fail(self, error: &Error) {
        let _ignored = self.reply_tx.send(Err(error.clone()));
    }
}

/// An entry that this leader has proposed but not yet applied.
struct PendingEntry<H> {
    id: EntryId,
    fence: Fence,
    /// The digest after this entry.
    digest: u64,
    batch: Batch,
    bytes: usize,
    waiters: Vec<Waiter>,
    hints: Vec<H>,
}

/// The reads and replies that wait for one read barrier.
#[derive(Default)]
struct Barrier {
    /// The minimum index that must be applied before the barrier completes.
    min_applied: Index,
    reads: Vec<oneshot::Sender<Result<(), Error>>>,
    waiters: Vec<Waiter>,
}

impl Barrier {
    fn finish(self, result: Result<(), Error>) {
        for read in self.reads {
            let _ignored = read.send(result.clone());
        }
        for waiter in self.waiters {
            match &result {
                Ok(()) => waiter.complete(),
                Err(error) => waiter.fail(error),
            }
        }
    }
}

/// This member's current period of leadership.
struct Leadership {
    term: Term,
    /// The index that must be applied before the leader can execute commands.
    ready_at: Index,
    /// The execution state, which exists once `ready_at` is applied.
    state: Option<LeaderState>,
}

/// The leader's state after all commands that it has executed, whether or not they are applied.
struct LeaderState {
    sessions: Sessions,
    sequence: u64,
    now_ms: u64,
    digest: u64,
    /// The index of the leader's last data entry.
    last_index: Index,
    /// The layout version that this leader has proposed for a new group, or 0. Its commands follow that entry.
    proposed_layout: u32,
}

/// Lets the Raft core read entries that are no longer in its cache from the log on disk.
struct LogReader<'a>(&'a LogStore);

impl ReadLog for LogReader<'_> {
    type Error = LogError;

    fn read(&self, from: Index, to: Index, bytes_max: usize) -> Result<Vec<Entry>, LogError> {
        self.0.read(from, to, bytes_max)
    }
}

/// The components from which a member is built.
pub(super) struct Parts<E: Executor> {
    pub founder: MemberId,
    /// The latest layout version that this build supports.
    pub layout: u32,
    pub limits: Limits,
    pub clock: Arc<dyn Clock>,
    pub executor: E,
    pub on_hint: Box<dyn Fn(E::Hint) + Send>,
    pub transport: Arc<dyn Transport>,
    pub raft: Raft,
    pub log: LogStore,
    pub store: Arc<dyn Store>,
    /// The same store, shared with the handles. Installing a snapshot or rebuilding the store replaces both.
    pub shared_store: Arc<RwLock<Arc<dyn Store>>>,
    pub opener: Arc<dyn OpenStore>,
    pub tables: Vec<(Table, TableOptions)>,
    pub position: Position,
    pub dirs: GroupDirs,
    pub reserve: Reserve,
    pub snapshot_mode: SnapshotMode,
    pub inbox: Arc<Inbox<E::Command>>,
    pub shared: Arc<SharedState>,
    pub metrics: Metrics,
    pub name: &'static str,
    /// The lock on the group's directory. It is the last field, so that it is released after everything else is closed.
    pub _lock: DirectoryLock,
}

/// Drives the Raft core: executes commands, persists and applies entries, and takes snapshots.
pub(super) struct Member<E: Executor> {
    parts: Parts<E>,
    monitor: monitor::Monitor,
    space: space::Space,
    overlay: Overlay,
    leadership: Option<Leadership>,
    commands: VecDeque<Proposal<E::Command>>,
    pending: VecDeque<PendingEntry<E::Hint>>,
    pending_bytes: usize,
    barriers: BTreeMap<ReadId, Barrier>,
    /// Barriers that have received their read index, in order of arrival. Each completes once its index is applied.
    granted_barriers: Vec<(Index, Barrier)>,
    /// Admin requests that wait for their entry to be applied.
    admin_waiters: Vec<(EntryId, oneshot::Sender<Result<(), Error>>)>,
    /// The bytes of entries applied since the start of the last snapshot that succeeded.
    bytes_since_snapshot: u64,
    /// The index up to which the log is compacted.
    compacted: Index,
    snapshot_running: bool,
    /// Whether another member has requested a snapshot while none exists.
    snapshot_requested: bool,
    snapshot_thread: Option<JoinHandle<()>>,
    /// A description of corruption that the role found in the store.
    corruption: Option<String>,
    /// Stores that were replaced, with their directories. They are deleted once they have no readers.
    retired: Vec<(Arc<dyn Store>, PathBuf)>,
}

impl<E: Executor> Drop for Member<E> {
    /// Waits for the snapshot thread, so that nothing uses the store after the member is dropped.
    fn drop(&mut self) {
        self.join_snapshot_thread();
    }
}

impl<E: Executor> Member<E> {
    pub fn new(parts: Parts<E>) -> Self {
        let bytes_since_snapshot = parts.log.disk_bytes();
        Self {
            monitor: monitor::Monitor::new(parts.raft.id(), ClockReading::take(&*parts.clock)),
            space: space::Space::new(parts.clock.boot()),
            parts,
            overlay: Overlay::default(),
            leadership: None,
            commands: VecDeque::new(),
            pending: VecDeque::new(),
            pending_bytes: 0,
            barriers: BTreeMap::new(),
            granted_barriers: Vec::new(),
            admin_waiters: Vec::new(),
            bytes_since_snapshot,
            compacted: Index::ZERO,
            snapshot_running: false,
            snapshot_requested: false,
            snapshot_thread: None,
            corruption: None,
            retired: Vec::new(),
        }
    }

    #[cfg(any(test, feature = "test-util"))]
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.parts.store
    }

    pub fn folders(&self) -> &GroupDirs {
        &self.parts.dirs
    }

    #[cfg(feature = "test-util")]
    pub fn log(&self) -> &LogStore {
        &self.parts.log
    }

    /// Returns the shared reference to the current store, which is updated when the store is replaced.
    pub fn shared_store(&self) -> &Arc<RwLock<Arc<dyn Store>>> {
        &self.parts.shared_store
    }

    pub fn inbox(&self) -> &Arc<Inbox<E::Command>> {
        &self.parts.inbox
    }

    pub fn shared(&self) -> &Arc<SharedState> {
        &self.parts.shared
    }

    /// Runs the member until it is shut down or a fatal error occurs.
    pub fn run(&mut self) -> Result<(), StopReason> {
        loop {
            let inputs = self.wait_for_inputs();
            let shutdown = inputs.shutdown;
            if shutdown == Some(Shutdown::Abandoned) {
                return Ok(());
            }
            self.run_iteration(inputs)?;
            if shutdown == Some(Shutdown::Graceful) {
                return self.close();
            }
        }
    }

    /// Returns the boot time at which the member needs an iteration even if no input arrives.
    pub fn next_deadline(&self) -> Option<Duration> {
        let check_deadline = self.monitor.next_deadline();
        Some(self.parts.raft.next_deadline().map_or(check_deadline, |deadline| deadline.min(check_deadline)))
    }

    fn wait_for_inputs(&self) -> Inputs<E::Command> {
        // Commands that `PENDING_BYTES_MAX` holds back continue once the pending entries are applied. A single-member
        // group applies them in the same iteration. In a larger group, a follower's response wakes this thread.
        let now = self.parts.clock.boot();
        let deadline = self.next_deadline().map(|deadline| deadline.saturating_sub(now));
        self.parts.inbox.take(!self.can_execute(), deadline)
    }

    /// Returns whether this member is the leader and has applied all entries of earlier terms.
    fn is_ready_leader(&self) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| leadership.state.is_some())
    }

    /// Returns whether a queued command can be executed now.
    fn can_execute(&self) -> bool {
        self.is_ready_leader() && !self.commands.is_empty() && self.pending_bytes < PENDING_BYTES_MAX
    }

    /// Executes the queued commands as far as possible, then flushes the store so that the next start replays nothing.
    fn close(&mut self) -> Result<(), StopReason> {
        while self.can_execute() {
            self.run_iteration(Inputs::default())?;
        }
        // Without space for a flush, the next start replays the log.
        if self.make_room_for_flush()
            && let Err(error) = self.parts.store.flush().map_err(StopReason::from)
        {
            if !error.is_disk_full() {
                return Err(error);
            }
            tracing::warn!(group = self.parts.name, %error, "stopping without a flush");
        }
        Ok(())
    }

    /// Processes the inputs, and does all work that needs no waiting.
    pub fn run_iteration(&mut self, inputs: Inputs<E::Command>) -> Result<(), StopReason> {
        let now = self.parts.clock.boot();
        self.parts.raft.tick(now);
        self.check_space(now);
        let mut admitted_bytes = 0;
        for message in inputs.messages {
            self.monitor.peers.record_message(message.from, now);
            if self.has_space_for(&message, &mut admitted_bytes)? {
                self.parts.raft.step(message);
            }
        }
        if let Some(conflict) = self.parts.raft.conflict() {
            return Err(StopReason::Conflict(conflict));
        }
        self.commands.extend(inputs.proposals);
        self.reject_excess_commands();
        if !inputs.reads.is_empty() {
            self.request_barrier(Barrier { reads: inputs.reads, ..Barrier::default() });
        }
        for request in inputs.control {
            self.handle_control(request);
        }
        self.stop_if_corrupt()?;
        if let Some(fetched) = inputs.fetched {
            self.snapshot_fetched(fetched)?;
        }
        // The messages may have started or ended this member's leadership, or committed entries that execution waits
        // for. `become_ready` is also called here because `apply` does not call it if all entries were already applied.
        self.process_outputs()?;
        self.become_ready()?;
        self.check(now)?;
        if self.monitor.time_waiters.is_empty() && self.parts.reserve.is_low_on_space() {
            // A periodic write of the time row does not justify using the reserved disk space.
            self.monitor.postpone_time_write(now);
        }
        if self.can_execute() || self.is_ready_leader() && self.monitor.must_write_time(now) {
            self.execute()?;
            self.process_outputs()?;
        }
        if self.leadership.is_none() {
            self.reject_queued_commands();
        }
        if let Some(outcome) = inputs.snapshot {
            self.snapshot_taken(outcome)?;
        }
        self.start_snapshot_if_needed()?;
        self.compact_log()?;
        self.remove_retired()?;
        self.publish_state();
        Ok(())
    }

    /// Stops a member with a corrupt store, so that it can recover from the other voters. A sole voter keeps serving
    /// the data that is still readable.
    fn stop_if_corrupt(&mut self) -> Result<(), StopReason> {
        match self.corruption.take() {
            Some(detail) if !self.parts.raft.members().is_sole_voter(self.parts.raft.id()) => {
                Err(StopReason::Store(ozone_kvstore::Error::Corrupt { attempted: "serve a request".into(), detail }))
            }
            _ => Ok(()),
        }
    }

    /// Requests a read barrier from the Raft core for the reads and replies in `barrier`.
    fn request_barrier(&mut self, barrier: Barrier) {
        match self.parts.raft.read_barrier() {
            Ok(id) => {
                self.barriers.insert(id, barrier);
            }
            Err(crate::core::RequestError::TooManyReads { max }) => {
                let text = format!("too many reads are waiting for a quorum: the maximum is {max}; retry later");
                barrier.finish(Err(Error::new(ErrorCode::Overloaded, text)));
            }
            Err(_) => barrier.finish(Err(self.not_leader())),
        }
    }

    /// Executes queued commands and proposes their rows as one entry.
    fn execute(&mut self) -> Result<(), StopReason> {
        let limits = self.parts.limits;
        let bytes = limits.batch_bytes + limits.batch_slack_bytes;
        match self.with_reserve(|log| log.reserve(bytes, 1)) {
            Ok(()) => {}
            Err(LogError::Full { .. }) => {
                let error = self.parts.reserve.disk_full_error();
                self.commands.drain(..).for_each(|proposal| {
                    let _ignored = proposal.reply_tx.send(Err(error.clone()));
                });
                for reply_tx in self.monitor.time_waiters.drain(..) {
                    let _ignored = reply_tx.send(Err(error.clone()));
                }
                self.monitor.postpone_time_write(self.parts.clock.boot());
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        let disk_full = self.disk_full_error();
        // If only other members are full, this one cannot see what is left of their reserves.
        let has_spare_reserve = self.parts.reserve.is_low_on_space() && self.parts.reserve.has_working_space();
        let Some(Leadership { term, state: Some(state), .. }) = &mut self.leadership else { return Ok(()) };
        let started = self.parts.clock.boot();
        let entry_index = self.parts.raft.last().index.next();
        let first_sequence = state.sequence + 1;
        let digest = state.digest;
        let mut batch = Batch::new();
        let mut bytes = 0;
        let mut waiters = Vec::new();
        let mut hints = Vec::new();
        let mut unchanged = Vec::new();
        let reading = ClockReading::take(&*self.parts.clock);
        let time = self.monitor.time.stamp(reading, state.now_ms);
        let now_ms = time.now_ms;
        if now_ms < state.now_ms {
            state.sessions.rewind(now_ms);
            self.monitor.time_row_stale = true;
        }
        self.parts.executor.set_expiry_time(time.expiry_ms);
        while bytes < limits.batch_bytes && waiters.len() < limits.batch_commands {
            let Some(Proposal { call, command, reply_tx }) = self.commands.pop_front() else { break };
            if let Some(call) = &call {
                match state.sessions.admit(call, now_ms) {
                    Admission::New => {}
                    Admission::Duplicate(key) => {
                        let view = View::new(&*self.parts.store, &self.overlay);
                        unchanged.push(Waiter {
                            reply_tx,
                            reply: sessions::stored_reply(&view, &key)?,
                            is_deduplicated: true,
                        });
                        self.parts.metrics.repeats.increment(1);
                        continue;
                    }
                    Admission::Reject(error) => {
                        let _ignored = reply_tx.send(Err(error));
                        continue;
                    }
                }
            }
            let sequence = E::sequence_floor(&command).max(state.sequence + 1);
            let layout = self.parts.position.layout.max(state.proposed_layout);
            let stamp = Stamp { now_ms, previous_ms: state.now_ms, term: term.0, sequence, layout };
            let view = View::new(&*self.parts.store, &self.overlay);
            let is_exempt = || E::frees_space(&command) || has_spare_reserve && E::may_free_space(&command);
            let refusal = disk_full.as_ref().filter(|_| !is_exempt());
            let mut effects = self.parts.executor.execute(&view, stamp, command)?;
            let size = effects.rows.size();
            if size > COMMAND_BYTES_MAX {
                let text = format!(
                    "the change of {size} bytes exceeds the maximum of {COMMAND_BYTES_MAX} bytes; split the request"
                );
                effects = Effects::reject(Error::new(ErrorCode::TooLarge, text));
            }
            if let Some(error) = refusal.filter(|_| !effects.rows.is_empty()) {
                effects = Effects::reject(error.clone());
            }
            let waiter = Waiter { reply_tx, reply: effects.reply, is_deduplicated: call.is_some() };
            if effects.rows.is_empty() {
                unchanged.push(waiter);
                continue;
            }
            let mut rows = effects.rows;
            if let Some(call) = &call {
                state.sessions.record(call, now_ms, &waiter.reply, &mut rows);
            }
            state.sequence = sequence;
            state.now_ms = now_ms;
            self.overlay.add(entry_index.0, &rows);
            bytes += rows.ops.iter().map(ozone_kvstore::Op::size).sum::<usize>();
            batch.extend(rows);
            waiters.push(waiter);
            hints.extend(effects.hints);
        }
        let min_applied = if waiters.is_empty() { state.last_index } else { entry_index };
        self.parts.metrics.unchanged.increment(unchanged.len() as u64);
        self.parts.metrics.queue.set(self.commands.len() as f64);
        let must_write_time = self.monitor.must_write_time(started);
        if must_write_time || !waiters.is_empty() {
            if std::mem::take(&mut self.monitor.time_row_stale) || must_write_time {
                self.monitor.time.row(reading).write(&mut batch);
                self.monitor.postpone_time_write(started);
            }
            let commands = state.sequence + 1 - first_sequence;
            let fence = Fence { term: *term, first_sequence, commands, now_ms: state.now_ms, digest };
            let entry = batch_entry::encode(&fence, &batch);
            let digest = batch_entry::digest_after(digest, &entry);
            state.digest = digest;
            state.last_index = entry_index;
            self.parts.metrics.changes.increment(waiters.len() as u64);
            self.parts.metrics.batch_commands.record(waiters.len() as f64);
            self.parts.metrics.batch_bytes.record(entry.len() as f64);
            self.parts.metrics.execute_seconds.record(self.seconds_since(started));
            let bytes = entry.len();
            match self.parts.raft.propose(entry) {
                Ok(id) => {
                    assert_eq!(id.index, entry_index, "no other entry is proposed during execution");
                    self.pending_bytes += bytes;
                    self.admin_waiters.extend(self.monitor.time_waiters.drain(..).map(|reply_tx| (id, reply_tx)));
                    self.pending.push_back(PendingEntry { id, fence, digest, batch, bytes, waiters, hints });
                }
                // A leadership transfer is in progress, so discard the effects that were just computed.
                Err(rejection) => {
                    let error = Error::new(ErrorCode::NotLeader, rejection.to_string());
                    waiters.into_iter().chain(unchanged).for_each(|waiter| waiter.fail(&error));
                    self.pause_execution();
                    return Ok(());
                }
            }
        }
        if !unchanged.is_empty() {
            self.request_barrier(Barrier { min_applied, waiters: unchanged, ..Barrier::default() });
        }
        Ok(())
    }

    /// Processes the Raft core's outputs until it has no more work.
    fn process_outputs(&mut self) -> Result<(), StopReason> {
        loop {
            let output = self.parts.raft.output(&LogReader(&self.parts.log))?;
            let is_idle = output.is_empty();
            let must_persist = output.must_persist();
            self.publish_lease();
            for envelope in output.messages {
                self.send(envelope);
            }
            if must_persist {
                let started = self.parts.clock.boot();
                match output.install {
                    None => self.append(output.hard_state, &output.append)?,
                    Some(mark) => {
                        if output.hard_state.is_some() {
                            self.append(output.hard_state, &[])?;
                        }
                        self.install(&mark)?;
                        if !output.append.is_empty() {
                            self.append(None, &output.append)?;
                        }
                    }
                }
                self.parts.metrics.append_seconds.record(self.seconds_since(started));
                self.parts.raft.on_persisted(output.number);
            }
            if let Some(fetch) = output.fetch {
                self.fetch_snapshot(&fetch)?;
            }
            for ReadOutcome { id, index } in output.reads {
                let Some(barrier) = self.barriers.remove(&id) else { continue };
                match index {
                    Some(index) => self.granted_barriers.push((index.max(barrier.min_applied), barrier)),
                    None => barrier.finish(Err(self.not_leader())),
                }
            }
            // ORDER: handle the role change after the reads, so that reads granted just before leadership was lost fail
            // too.
            if let Some(role) = output.role {
                self.on_role_change(role)?;
            }
            let applied = self.apply()?;
            self.finish_reads();
            if is_idle && !applied {
                return Ok(());
            }
        }
    }

    fn append(&mut self, hard_state: Option<HardState>, entries: &[Entry]) -> Result<(), LogError> {
        self.with_reserve(|log| log.append(hard_state, entries))
    }

    fn on_role_change(&mut self, role: Role) -> Result<(), StopReason> {
        let raft = &self.parts.raft;
        if role == (Role::Follower { leader: None })
            && self.leadership.as_ref().is_some_and(|leadership| leadership.term == raft.term())
            && raft.members().is_voter(raft.id())
        {
            tracing::warn!(
                group = self.parts.name,
                "lost quorum: a majority of the voters is not responding; stepping down as leader"
            );
        } else if self.leadership.is_some() && !matches!(role, Role::Leader { .. }) {
            tracing::warn!(group = self.parts.name, term = %raft.term(), "lost leadership; stepping down");
        }
        match (role, &self.leadership) {
            (Role::Leader { term, .. }, Some(leadership)) if leadership.term == term => return Ok(()),
            _ => self.stop_leading(),
        }
        if let Role::Leader { term, noop } = role {
            tracing::info!(group = self.parts.name, %term, "became the Raft leader");
            self.leadership = Some(Leadership { term, ready_at: noop, state: None });
        } else {
            tracing::info!(group = self.parts.name, ?role, "Raft role changed; this member is not the leader");
        }
        Ok(())
    }

    /// Fails all requests that depend on this member's leadership. The next leader may or may not commit their entries.
    fn stop_leading(&mut self) {
        let error = Error::new(ErrorCode::Unavailable, "leadership was lost before the change was applied");
        let not_leader = self.not_leader();
        for waiter in self.pending.drain(..).flat_map(|pending| pending.waiters) {
            // A deduplicated call can be retried safely, because the next leader knows whether it took effect.
            let waiter_error = if waiter.is_deduplicated { &not_leader } else { &error };
            waiter.fail(waiter_error);
        }
        // These replies may be based on entries that are never committed, because another leader may overwrite them.
        for (_, barrier) in self.granted_barriers.drain(..) {
            barrier.finish(Err(not_leader.clone()));
        }
        for (_, reply_tx) in self.admin_waiters.drain(..) {
            let _ignored = reply_tx.send(Err(error.clone()));
        }
        self.reject_time_changes();
        self.pending_bytes = 0;
        self.overlay.clear();
        self.leadership = None;
    }

    fn reject_time_changes(&mut self) {
        for reply_tx in std::mem::take(&mut self.monitor.time_waiters) {
            let _ignored = reply_tx.send(Err(self.not_leader()));
        }
    }

    /// Discards the effects that were executed but not proposed, and pauses execution until the whole log is applied.
    fn pause_execution(&mut self) {
        self.reject_time_changes();
        let ready_at = self.parts.raft.last().index;
        self.overlay.clear();
        for pending in &self.pending {
            self.overlay.add(pending.id.index.0, &pending.batch);
        }
        if let Some(leadership) = &mut self.leadership {
            leadership.ready_at = ready_at;
            leadership.state = None;
        }
    }

    /// Lets a leader start executing commands once it has applied all entries of earlier terms.
    fn become_ready(&mut self) -> Result<(), StopReason> {
        let applied = self.parts.position.index();
        if self.leadership.as_ref().is_none_or(|leadership| leadership.state.is_some() || applied < leadership.ready_at)
        {
            return Ok(());
        }
        let mut sessions = Sessions::load(&*self.parts.store, self.parts.limits.sessions_max)?;
        sessions.rewind(self.take_over_time()?);
        let position = &self.parts.position;
        if let Some(leadership) = &mut self.leadership {
            assert!(self.overlay.is_empty(), "the overlay is empty when a leader starts executing");
            let mut proposed_layout = 0;
            if position.sequence == 0 && position.layout < self.parts.layout {
                // A new group has no rows in an older layout, so it upgrades immediately. If that fails, an admin must
                // finalize the upgrade.
                match self.parts.raft.change_layout(self.parts.layout) {
                    Ok(_) => proposed_layout = self.parts.layout,
                    Err(rejection) => tracing::warn!(
                        group = self.parts.name, error = %rejection,
                        "failed to raise the layout version of the new group; run `ozone admin upgrade finalize`"
                    ),
                }
            }
            leadership.state = Some(LeaderState {
                sessions,
                sequence: position.sequence,
                now_ms: position.now_ms,
                digest: position.digest,
                last_index: position.index(),
                proposed_layout,
            });
        }
        Ok(())
    }

    fn finish_reads(&mut self) {
        let applied = self.parts.position.index();
        if self.granted_barriers.iter().any(|(index, _)| *index <= applied) {
            for (_, barrier) in self.granted_barriers.extract_if(.., |(index, _)| *index <= applied) {
                barrier.finish(Ok(()));
            }
        }
    }

    /// LIMIT: rejects the newest commands if more than `queue_max` are queued.
    fn reject_excess_commands(&mut self) {
        let max = self.parts.limits.queue_max;
        while self.commands.len() > max
            && let Some(proposal) = self.commands.pop_back()
        {
            let error =
                Error::new(ErrorCode::Overloaded, format!("too many queued writes: the maximum is {max}; retry later"));
            let _ignored = proposal.reply_tx.send(Err(error));
        }
    }

    fn reject_queued_commands(&mut self) {
        if self.commands.is_empty() {
            return;
        }
        let error = self.not_leader();
        for proposal in self.commands.drain(..) {
            let _ignored = proposal.reply_tx.send(Err(error.clone()));
        }
    }

    fn not_leader(&self) -> Error {
        let leader = self.parts.raft.leader().and_then(|leader| self.parts.transport.address(leader));
        super::not_leader(self.parts.name, leader)
    }

    /// Publishes the leader lease, during which reads need no barrier. It applies only once this leader has applied all
    /// entries of earlier terms.
    fn publish_lease(&self) {
        let ready = self.leadership.as_ref().is_some_and(|leadership| leadership.state.is_some());
        self.parts.shared.set_lease(self.parts.raft.lease_until().filter(|_| ready));
    }

    /// Publishes this member's state to the handles and the metrics.
    fn publish_state(&self) {
        self.publish_lease();
        let leadership = self.leadership.as_ref();
        let ready = leadership.is_some_and(|leadership| leadership.state.is_some());
        let changed = self.parts.shared.set(&self.parts.raft, self.parts.position.index(), ready);
        let metrics = &self.parts.metrics;
        metrics.applied.set(self.parts.position.index().0 as f64);
        if changed {
            metrics.term.set(self.parts.raft.term().0 as f64);
            metrics.leader.set(if ready { 1.0 } else { 0.0 });
        }
        let state = leadership.and_then(|leadership| leadership.state.as_ref());
        metrics.sessions.set(state.map_or(0, |state| state.sessions.len()) as f64);
        if leadership.is_none() {
            metrics.queue.set(0.0);
        }
    }

    fn seconds_since(&self, started: Duration) -> f64 {
        self.parts.clock.boot().saturating_sub(started).as_secs_f64()
    }

    /// Fails all waiting requests because the member has stopped.
    pub fn fail_all(&mut self, error: &Error) {
        for pending in self.pending.drain(..) {
            pending.waiters.into_iter().for_each(|waiter| waiter.fail(error));
        }
        let barriers = std::mem::take(&mut self.barriers).into_values();
        for barrier in barriers.chain(self.granted_barriers.drain(..).map(|(_, barrier)| barrier)) {
            barrier.finish(Err(error.clone()));
        }
        for proposal in self.commands.drain(..) {
            let _ignored = proposal.reply_tx.send(Err(error.clone()));
        }
        for (_, reply_tx) in self.admin_waiters.drain(..) {
            let _ignored = reply_tx.send(Err(error.clone()));
        }
    }
}
