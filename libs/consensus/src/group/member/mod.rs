//! One member of a group: the protocol, its log, its store. Everything here belongs to one thread.
//!
//! ```text
//!  commands ─▶ execute on store + overlay ─▶ one entry ─▶ one append, one fdatasync ─▶ committed ─▶ one store batch ─▶ answers
//!  without rows: wait until what they saw is applied and this member still leads ─▶ answers
//! ```
//! - A turn takes everything that waits. What comes while the disk syncs makes the next batch.
//! - Success is answered only after the rows are applied and were not void. A refusal waits for the entries it saw.
//! - The overlay holds exactly the rows of `pending`; both die with leadership.

mod admin;
mod monitor;
mod snapshot;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::env::{Clock, FolderLock};
use ozone_common::limits::RPC_MESSAGE_MAX;
use ozone_common::reserve::Reserve;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Batch, Store, Table, TableOptions};
use parking_lot::RwLock;
use tokio::sync::oneshot;

use super::batch_entry::{self, Fence};
use super::inbox::{Arrived, End, Inbox, Proposal};
use super::metrics::Metrics;
use super::position::Position;
use super::sessions::{self, Admission, Sessions};
use super::snapshots::Folders;
use super::time::Reading;
use super::{Limits, OpenStore, Standing, StopReason};
use crate::core::{Entry, EntryId, HardState, Index, MemberId, Payload, Raft, ReadDone, ReadId, ReadLog, Role, Term};
use crate::executor::{Effects, Executor, Stamp};
use crate::log_store::{LogError, LogStore};
use crate::overlay::{Overlay, View};
use crate::transport::Transport;

/// LIMIT: bytes of entries applied in one store batch.
const APPLY_BYTES_MAX: usize = 4 << 20;
/// LIMIT: bytes of a command's rows: with what else is in its entry they have to fit into a message to the other members.
const COMMAND_BYTES_MAX: usize = RPC_MESSAGE_MAX / 2;
/// LIMIT: bytes executed and not yet applied; beyond it commands wait. Below the core's own bound, which would refuse them after they were executed.
const PENDING_BYTES_MAX: usize = 32 << 20;

/// How a member takes its snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Keeper {
    /// On a thread of its own.
    Thread,
    /// In its turn: for simulation, where nothing may run beside.
    #[cfg(any(test, feature = "test-util"))]
    InTurn,
}

/// Who waits for a command's answer.
struct Waiter {
    to: oneshot::Sender<Result<Bytes, Error>>,
    reply: Result<Bytes, Error>,
    /// It belongs to a numbered call, which has effect once however often it is sent.
    numbered: bool,
}

impl Waiter {
    // Nobody waits where the other end is gone: its caller's time ran out.
    fn answer(self) {
        let _gone = self.to.send(self.reply);
    }
    fn fail(self, error: &Error) {
        let _gone = self.to.send(Err(error.clone()));
    }
}

/// An entry of this leader that is not applied yet.
struct Pending<H> {
    id: EntryId,
    fence: Fence,
    /// The digest after it.
    digest: u64,
    batch: Batch,
    bytes: usize,
    waiters: Vec<Waiter>,
    hints: Vec<H>,
}

/// Those who wait for a read barrier.
#[derive(Default)]
struct Barrier {
    /// At least this must be applied.
    after: Index,
    reads: Vec<oneshot::Sender<Result<(), Error>>>,
    waiters: Vec<Waiter>,
}

impl Barrier {
    fn finish(self, result: Result<(), Error>) {
        for read in self.reads {
            let _gone = read.send(result.clone());
        }
        for waiter in self.waiters {
            match &result {
                Ok(()) => waiter.answer(),
                Err(error) => waiter.fail(error),
            }
        }
    }
}

/// What a leader knows of its own effects, applied or not.
struct Leading {
    term: Term,
    /// It executes once this is applied.
    after: Index,
    /// Present from then on.
    state: Option<LeaderState>,
}

struct LeaderState {
    sessions: Sessions,
    sequence: u64,
    now_ms: u64,
    digest: u64,
    /// Its last entry with rows.
    last: Index,
}

/// The core reads entries that left its memory from the log.
struct FromLog<'a>(&'a LogStore);

impl ReadLog for FromLog<'_> {
    type Error = LogError;

    fn read(&self, from: Index, to: Index, bytes_max: usize) -> Result<Vec<Entry>, LogError> {
        self.0.read(from, to, bytes_max)
    }
}

/// What a member is made of.
pub(super) struct Parts<E: Executor> {
    pub founder: MemberId,
    /// The latest layout that this build knows.
    pub layout: u32,
    pub limits: Limits,
    pub clock: Arc<dyn Clock>,
    pub executor: E,
    pub on_hint: Box<dyn Fn(E::Hint) + Send>,
    pub transport: Arc<dyn Transport>,
    pub raft: Raft,
    pub log: LogStore,
    pub store: Arc<dyn Store>,
    /// The same, for handles; an installed snapshot replaces both.
    pub current: Arc<RwLock<Arc<dyn Store>>>,
    pub opener: Arc<dyn OpenStore>,
    pub tables: Vec<(Table, TableOptions)>,
    pub position: Position,
    pub folders: Folders,
    pub reserve: Reserve,
    pub keeper: Keeper,
    pub inbox: Arc<Inbox<E::Command>>,
    pub standing: Arc<Standing>,
    pub metrics: Metrics,
    pub name: &'static str,
    /// Keeps others out of the folder. Last, so that everything else is closed before.
    pub _lock: FolderLock,
}

/// See the module.
pub(super) struct Member<E: Executor> {
    parts: Parts<E>,
    monitor: monitor::Monitor,
    overlay: Overlay,
    leading: Option<Leading>,
    commands: VecDeque<Proposal<E::Command>>,
    pending: VecDeque<Pending<E::Hint>>,
    pending_bytes: usize,
    barriers: BTreeMap<ReadId, Barrier>,
    /// Granted, in the order of their indexes' arrival: to be applied first.
    granted: Vec<(Index, Barrier)>,
    /// Changes that admins asked for and that are not applied yet.
    changes: Vec<(EntryId, oneshot::Sender<Result<(), Error>>)>,
    /// Bytes applied since the last snapshot was begun.
    unsaved_bytes: u64,
    /// Up to here the log is cut.
    cut: Index,
    snapshot_running: bool,
    /// Another member asked for one, and there is none.
    snapshot_wanted: bool,
    snapshot_thread: Option<JoinHandle<()>>,
    /// What the role found wrong with the store.
    damage: Option<String>,
    /// Stores that snapshots replaced, and their folders, until nobody reads them any more.
    retired: Vec<(Arc<dyn Store>, PathBuf)>,
}

impl<E: Executor> Drop for Member<E> {
    /// Nothing uses the store once the member is gone.
    fn drop(&mut self) {
        if let Some(thread) = self.snapshot_thread.take()
            && thread.join().is_err()
        {
            tracing::error!(group = self.parts.name, "the thread that took a snapshot panicked");
        }
    }
}

impl<E: Executor> Member<E> {
    pub fn new(parts: Parts<E>) -> Self {
        let unsaved_bytes = parts.log.disk_bytes();
        Self {
            monitor: monitor::Monitor::new(parts.raft.id(), Reading::of(&*parts.clock)),
            parts,
            overlay: Overlay::default(),
            leading: None,
            commands: VecDeque::new(),
            pending: VecDeque::new(),
            pending_bytes: 0,
            barriers: BTreeMap::new(),
            granted: Vec::new(),
            changes: Vec::new(),
            unsaved_bytes,
            cut: Index::ZERO,
            snapshot_running: false,
            snapshot_wanted: false,
            snapshot_thread: None,
            damage: None,
            retired: Vec::new(),
        }
    }

    #[cfg(any(test, feature = "test-util"))]
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.parts.store
    }

    pub fn folders(&self) -> &Folders {
        &self.parts.folders
    }

    #[cfg(feature = "test-util")]
    pub fn log(&self) -> &LogStore {
        &self.parts.log
    }

    /// The store in use, as it is replaced.
    pub fn current(&self) -> &Arc<RwLock<Arc<dyn Store>>> {
        &self.parts.current
    }

    pub fn inbox(&self) -> &Arc<Inbox<E::Command>> {
        &self.parts.inbox
    }

    pub fn standing(&self) -> &Arc<Standing> {
        &self.parts.standing
    }

    /// Runs until it is told to end, or cannot go on.
    pub fn run(&mut self) -> Result<(), StopReason> {
        loop {
            let arrived = self.wait();
            let end = arrived.end;
            if end == Some(End::Abandoned) {
                return Ok(());
            }
            self.turn(arrived)?;
            if end == Some(End::Close) {
                return self.close();
            }
        }
    }

    /// When it is to have a turn although nothing comes: at that boot time.
    pub fn next_due(&self) -> Option<Duration> {
        let check = self.monitor.next_due();
        Some(self.parts.raft.next_due().map_or(check, |due| due.min(check)))
    }

    fn wait(&self) -> Arrived<E::Command> {
        // Commands held back by a bound go on as soon as what is pending is applied, which a turn of a group of one does; of others it
        // comes with a message.
        let now = self.parts.clock.boot();
        let due = self.next_due().map(|due| due.saturating_sub(now));
        self.parts.inbox.take(!self.may_execute(), due)
    }

    /// Whether this member leads and has applied everything of earlier terms.
    fn executes(&self) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.state.is_some())
    }

    /// Whether there is a command that can be executed now.
    fn may_execute(&self) -> bool {
        self.executes() && !self.commands.is_empty() && self.pending_bytes < PENDING_BYTES_MAX
    }

    /// Answers what it can, then makes everything durable, so that the next start replays nothing.
    fn close(&mut self) -> Result<(), StopReason> {
        while self.may_execute() {
            self.turn(Arrived::default())?;
        }
        Ok(self.parts.store.flush()?)
    }

    /// Takes what arrived and does all that can be done without waiting.
    pub fn turn(&mut self, arrived: Arrived<E::Command>) -> Result<(), StopReason> {
        let now = self.parts.clock.boot();
        self.parts.raft.tick(now);
        for message in arrived.messages {
            self.monitor.peers.message_from(message.from, now);
            self.parts.raft.step(message);
        }
        if let Some(conflict) = self.parts.raft.conflict() {
            return Err(StopReason::Conflict(conflict));
        }
        self.commands.extend(arrived.proposals);
        self.refuse_beyond_bound();
        if !arrived.reads.is_empty() {
            self.barrier(Barrier { reads: arrived.reads, ..Barrier::default() });
        }
        for request in arrived.admin {
            self.administer(request);
        }
        self.leave_if_damaged()?;
        if let Some(fetched) = arrived.fetched {
            self.snapshot_fetched(fetched)?;
        }
        let store = &self.parts.store;
        self.parts.reserve.look(self.parts.clock.boot(), || store.unflushed_bytes());
        // Messages may have brought or ended leadership, and applied what execution waits for; where all was applied before, nothing
        // else would say that execution may begin.
        self.carry_out()?;
        self.become_ready()?;
        self.check(now)?;
        if self.monitor.waiting.is_empty() && self.parts.reserve.is_short() {
            // The time alone is no reason to use the space that is kept back.
            self.monitor.postpone_record(now);
        }
        if self.may_execute() || self.executes() && self.monitor.must_record(now) {
            self.execute()?;
            self.carry_out()?;
        }
        if self.leading.is_none() {
            self.refuse_commands();
        }
        if let Some(taken) = arrived.snapshot {
            self.snapshot_taken(taken)?;
        }
        self.take_snapshot()?;
        self.cut_log()?;
        self.remove_retired()?;
        self.tell();
        Ok(())
    }

    /// A member whose store does not read is of no use to a group that has others; alone it goes on with what does.
    fn leave_if_damaged(&mut self) -> Result<(), StopReason> {
        match self.damage.take() {
            Some(detail) if !self.parts.raft.members().is_sole_voter(self.parts.raft.id()) => {
                Err(StopReason::Store(ozone_kvstore::Error::Corrupt { attempted: "serve".into(), detail }))
            }
            _ => Ok(()),
        }
    }

    /// Asks for a barrier on behalf of those who wait.
    fn barrier(&mut self, barrier: Barrier) {
        match self.parts.raft.read_barrier() {
            Ok(id) => {
                self.barriers.insert(id, barrier);
            }
            Err(crate::core::Refused::Reads { max }) => {
                let text = format!("{max} reads wait for a quorum already");
                barrier.finish(Err(Error::new(ErrorCode::Overloaded, text)));
            }
            Err(_) => barrier.finish(Err(self.not_leader())),
        }
    }

    /// Executes waiting commands and proposes their rows as one entry.
    fn execute(&mut self) -> Result<(), StopReason> {
        let limits = self.parts.limits;
        let bytes = limits.batch_bytes + limits.batch_slack_bytes;
        match self.with_reserve(|log| log.reserve(bytes, 1)) {
            Ok(()) => {}
            Err(LogError::Full { .. }) => {
                let error = self.parts.reserve.refusal();
                self.commands.drain(..).for_each(|proposal| {
                    let _gone = proposal.answer.send(Err(error.clone()));
                });
                for answer in self.monitor.waiting.drain(..) {
                    let _gone = answer.send(Err(error.clone()));
                }
                self.monitor.postpone_record(self.parts.clock.boot());
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        let Some(Leading { term, state: Some(state), .. }) = &mut self.leading else { return Ok(()) };
        let started = self.parts.clock.boot();
        let number = self.parts.raft.last().index.next();
        let first_sequence = state.sequence + 1;
        let digest = state.digest;
        let (mut batch, mut bytes) = (Batch::new(), 0);
        let (mut waiters, mut hints, mut unchanged) = (Vec::new(), Vec::new(), Vec::new());
        let reading = Reading::of(&*self.parts.clock);
        let time = self.monitor.time.stamp(reading, state.now_ms);
        let now_ms = time.now_ms;
        if now_ms < state.now_ms {
            state.sessions.rewind(now_ms);
            self.monitor.row_stale = true;
        }
        self.parts.executor.set_expiry_time(time.expiry_ms);
        while bytes < limits.batch_bytes && waiters.len() < limits.batch_commands {
            let Some(Proposal { call, command, answer }) = self.commands.pop_front() else { break };
            if let Some(call) = &call {
                match state.sessions.admit(call, now_ms) {
                    Admission::New => {}
                    Admission::Repeat(key) => {
                        let view = View::new(&*self.parts.store, &self.overlay);
                        unchanged.push(Waiter { to: answer, reply: sessions::answer(&view, &key)?, numbered: true });
                        self.parts.metrics.repeats.increment(1);
                        continue;
                    }
                    Admission::Refuse(error) => {
                        let _gone = answer.send(Err(error));
                        continue;
                    }
                }
            }
            let sequence = E::sequence_floor(&command).max(state.sequence + 1);
            let stamp = Stamp { now_ms, term: term.0, sequence, layout: self.parts.position.layout };
            let view = View::new(&*self.parts.store, &self.overlay);
            let has_space = !self.parts.reserve.is_short() || E::frees(&command);
            let mut effects = self.parts.executor.execute(&view, stamp, command)?;
            let size = effects.rows.size();
            if size > COMMAND_BYTES_MAX {
                let text = format!("a change of {size} bytes; {COMMAND_BYTES_MAX} are the most: ask for less at once");
                effects = Effects::refuse(Error::new(ErrorCode::TooLarge, text));
            }
            if !has_space && !effects.rows.is_empty() {
                effects = Effects::refuse(self.parts.reserve.refusal());
            }
            let waiter = Waiter { to: answer, reply: effects.reply, numbered: call.is_some() };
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
            self.overlay.add(number.0, &rows);
            bytes += rows.ops.iter().map(ozone_kvstore::Op::size).sum::<usize>();
            batch.extend(rows);
            waiters.push(waiter);
            hints.extend(effects.hints);
        }
        let after = if waiters.is_empty() { state.last } else { number };
        self.parts.metrics.unchanged.increment(unchanged.len() as u64);
        self.parts.metrics.queue.set(self.commands.len() as f64);
        let must_record = self.monitor.must_record(started);
        if must_record || !waiters.is_empty() {
            if std::mem::take(&mut self.monitor.row_stale) || must_record {
                self.monitor.time.row(reading).write(&mut batch);
                self.monitor.postpone_record(started);
            }
            let commands = state.sequence + 1 - first_sequence;
            let fence = Fence { term: *term, first_sequence, commands, now_ms: state.now_ms, digest };
            let entry = batch_entry::encode(&fence, &batch);
            let digest = batch_entry::digest_after(digest, &entry);
            state.digest = digest;
            state.last = number;
            self.parts.metrics.changes.increment(waiters.len() as u64);
            self.parts.metrics.batch_commands.record(waiters.len() as f64);
            self.parts.metrics.batch_bytes.record(entry.len() as f64);
            self.parts.metrics.execute_seconds.record(self.since(started));
            let bytes = entry.len();
            match self.parts.raft.propose(entry) {
                Ok(id) => {
                    assert_eq!(id.index, number, "nothing else is proposed in between");
                    self.pending_bytes += bytes;
                    self.changes.extend(self.monitor.waiting.drain(..).map(|answer| (id, answer)));
                    self.pending.push_back(Pending { id, fence, digest, batch, bytes, waiters, hints });
                }
                // Leadership is being handed over: what was just executed never was.
                Err(refused) => {
                    let error = Error::new(ErrorCode::NotLeader, refused.to_string());
                    waiters.into_iter().chain(unchanged).for_each(|waiter| waiter.fail(&error));
                    self.lead_again_later();
                    return Ok(());
                }
            }
        }
        if !unchanged.is_empty() {
            self.barrier(Barrier { after, waiters: unchanged, ..Barrier::default() });
        }
        Ok(())
    }

    /// Does what the core asks for until it asks for nothing more.
    fn carry_out(&mut self) -> Result<(), StopReason> {
        loop {
            let output = self.parts.raft.output(&FromLog(&self.parts.log))?;
            let nothing = output.is_empty();
            let must_persist = output.must_persist();
            self.tell_lease();
            for envelope in output.messages {
                self.parts.transport.send(envelope);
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
                self.parts.metrics.append_seconds.record(self.since(started));
                self.parts.raft.persisted(output.number);
            }
            if let Some(fetch) = output.fetch {
                self.fetch_snapshot(&fetch)?;
            }
            for ReadDone { id, index } in output.reads {
                let Some(barrier) = self.barriers.remove(&id) else { continue };
                match index {
                    Some(index) => self.granted.push((index.max(barrier.after), barrier)),
                    None => barrier.finish(Err(self.not_leader())),
                }
            }
            // ORDER: after the reads. Those that were granted just before the end of its leadership end with it.
            if let Some(role) = output.role {
                self.take_role(role)?;
            }
            let applied = self.apply()?;
            self.finish_reads();
            if nothing && !applied {
                return Ok(());
            }
        }
    }

    fn append(&mut self, hard_state: Option<HardState>, entries: &[Entry]) -> Result<(), LogError> {
        self.with_reserve(|log| log.append(hard_state, entries))
    }

    /// Does something that needs space in the log; where there is none, again with what is kept back.
    fn with_reserve(&mut self, work: impl Fn(&mut LogStore) -> Result<(), LogError>) -> Result<(), LogError> {
        loop {
            match work(&mut self.parts.log) {
                Err(LogError::Full { .. }) if self.parts.reserve.give_up_slice() => {}
                done => return done,
            }
        }
    }

    fn take_role(&mut self, role: Role) -> Result<(), StopReason> {
        let raft = &self.parts.raft;
        if role == (Role::Follower { leader: None })
            && self.leading.as_ref().is_some_and(|leading| leading.term == raft.term())
            && raft.members().is_voter(raft.id())
        {
            tracing::warn!(group = self.parts.name, "lost the quorum: a majority of the voters does not respond");
        }
        match (role, &self.leading) {
            (Role::Leader { term, .. }, Some(leading)) if leading.term == term => return Ok(()),
            _ => self.stop_leading(),
        }
        if let Role::Leader { term, noop } = role {
            tracing::info!(group = self.parts.name, %term, "leads");
            self.leading = Some(Leading { term, after: noop, state: None });
        } else {
            tracing::info!(group = self.parts.name, ?role, "does not lead");
        }
        Ok(())
    }

    /// Entries of this leader may or may not get committed by the next one.
    fn stop_leading(&mut self) {
        let (error, elsewhere) = (
            Error::new(ErrorCode::Unavailable, "leadership was lost before the change was applied"),
            self.not_leader(),
        );
        for waiter in self.pending.drain(..).flat_map(|pending| pending.waiters) {
            // Whoever leads next knows whether a numbered call had its effect.
            let told = if waiter.numbered { &elsewhere } else { &error };
            waiter.fail(told);
        }
        // What these answers saw may never come about: at its index another leader's entry may be applied.
        for (_, barrier) in self.granted.drain(..) {
            barrier.finish(Err(elsewhere.clone()));
        }
        for (_, answer) in self.changes.drain(..) {
            let _gone = answer.send(Err(error.clone()));
        }
        self.refuse_time_changes();
        self.pending_bytes = 0;
        self.overlay.clear();
        self.leading = None;
    }

    fn refuse_time_changes(&mut self) {
        for answer in std::mem::take(&mut self.monitor.waiting) {
            let _gone = answer.send(Err(self.not_leader()));
        }
    }

    /// Forgets what it executed last and goes on once everything in the log is applied.
    fn lead_again_later(&mut self) {
        self.refuse_time_changes();
        let after = self.parts.raft.last().index;
        self.overlay.clear();
        for pending in &self.pending {
            self.overlay.add(pending.id.index.0, &pending.batch);
        }
        if let Some(leading) = &mut self.leading {
            leading.after = after;
            leading.state = None;
        }
    }

    /// Applies what is committed. Says whether there was anything.
    fn apply(&mut self) -> Result<bool, StopReason> {
        let entries = self.parts.raft.take_committed(APPLY_BYTES_MAX, &FromLog(&self.parts.log))?;
        let Some(last) = entries.last().map(|entry| entry.id.index) else { return Ok(false) };
        let started = self.parts.clock.boot();
        let mut all = Batch::new();
        let mut done = Vec::new();
        for entry in entries {
            self.unsaved_bytes += entry.payload.size_bytes() as u64;
            if entry.id.index != self.parts.position.index().next() {
                let text = format!("entry {} comes after entry {}", entry.id, self.parts.position.last);
                return Err(StopReason::Invariant(text));
            }
            self.parts.position.last = entry.id;
            match entry.payload {
                Payload::Noop => {}
                Payload::Members(members) => {
                    self.parts.position.members = members;
                    self.changed(entry.id);
                }
                Payload::Layout(found) => {
                    let known = self.parts.layout;
                    if found > known {
                        return Err(StopReason::Layout { found, known });
                    }
                    self.parts.position.layout = found;
                    self.changed(entry.id);
                }
                Payload::Data(bytes) => {
                    let own = self.pending.pop_front_if(|pending| pending.id == entry.id);
                    let (fence, rows, digest) = match own {
                        Some(mut own) => {
                            let executed = (own.fence, std::mem::take(&mut own.batch), own.digest);
                            self.pending_bytes -= own.bytes;
                            done.push(own);
                            executed
                        }
                        None => {
                            let (fence, rows) = batch_entry::decode(&bytes, &self.parts.tables)
                                .map_err(|detail| StopReason::Entry { id: entry.id, detail })?;
                            (fence, rows, batch_entry::digest_after(fence.digest, &bytes))
                        }
                    };
                    if self.counts(entry.id, &fence)? {
                        self.parts.position.sequence += fence.commands;
                        self.parts.position.now_ms = fence.now_ms;
                        self.parts.position.digest = digest;
                        all.extend(rows);
                        self.changed(entry.id);
                    } else if done.last().is_some_and(|own| own.id == entry.id) {
                        return Err(StopReason::Invariant(format!(
                            "entry {} of this leader's own term is void",
                            entry.id
                        )));
                    }
                }
            }
        }
        // ORDER: rows and position in one batch, so that a replay begins right after them.
        self.parts.position.write(&mut all);
        self.parts.store.write(&all)?;
        if !done.is_empty() {
            self.overlay.applied(last.0, &all);
        }
        self.parts.metrics.apply_seconds.record(self.since(started));
        for pending in done {
            pending.waiters.into_iter().for_each(Waiter::answer);
            pending.hints.into_iter().for_each(&self.parts.on_hint);
        }
        self.become_ready()?;
        Ok(true)
    }

    /// A change that an admin asked for is applied.
    fn changed(&mut self, id: EntryId) {
        for (_, answer) in self.changes.extract_if(.., |(change, _)| *change == id) {
            let _gone = answer.send(Ok(()));
        }
    }

    /// Whether an entry's rows count: executed in the entry's own term, right after what is applied. Checks that its leader had the same rows before.
    fn counts(&self, id: EntryId, fence: &Fence) -> Result<bool, StopReason> {
        let position = &self.parts.position;
        if fence.term != id.term || fence.first_sequence != position.sequence + 1 {
            tracing::info!(group = self.parts.name, entry = %id, "an entry of a former leader is void");
            return Ok(false);
        }
        if fence.digest != position.digest {
            return Err(StopReason::Diverged { id, ours: position.digest, leaders: fence.digest });
        }
        Ok(true)
    }

    /// A leader executes once everything of earlier terms is applied.
    fn become_ready(&mut self) -> Result<(), StopReason> {
        let applied = self.parts.position.index();
        if self.leading.as_ref().is_none_or(|leading| leading.state.is_some() || applied < leading.after) {
            return Ok(());
        }
        let mut sessions = Sessions::load(&*self.parts.store, self.parts.limits.sessions_max)?;
        sessions.rewind(self.lead_time()?);
        let position = &self.parts.position;
        if let Some(leading) = &mut self.leading {
            assert!(self.overlay.is_empty(), "what a leader executed is applied before it executes anew");
            leading.state = Some(LeaderState {
                sessions,
                sequence: position.sequence,
                now_ms: position.now_ms,
                digest: position.digest,
                last: position.index(),
            });
            if position.sequence == 0 && position.layout < self.parts.layout {
                // A new group has no rows of an older layout. Where this is refused an admin is needed.
                if let Err(refused) = self.parts.raft.change_layout(self.parts.layout) {
                    tracing::warn!(group = self.parts.name, %refused, "the group stays with its first layout");
                }
            }
        }
        Ok(())
    }

    fn finish_reads(&mut self) {
        let applied = self.parts.position.index();
        if self.granted.iter().any(|(index, _)| *index <= applied) {
            for (_, barrier) in self.granted.extract_if(.., |(index, _)| *index <= applied) {
                barrier.finish(Ok(()));
            }
        }
    }

    /// LIMIT: commands that wait for a turn.
    fn refuse_beyond_bound(&mut self) {
        let max = self.parts.limits.queue_max;
        while self.commands.len() > max
            && let Some(proposal) = self.commands.pop_back()
        {
            let error = Error::new(ErrorCode::Overloaded, format!("{max} changes wait for the log already"));
            let _gone = proposal.answer.send(Err(error));
        }
    }

    fn refuse_commands(&mut self) {
        if self.commands.is_empty() {
            return;
        }
        let error = self.not_leader();
        for proposal in self.commands.drain(..) {
            let _gone = proposal.answer.send(Err(error.clone()));
        }
    }

    fn not_leader(&self) -> Error {
        let mut error =
            Error::new(ErrorCode::NotLeader, format!("this member of the {} group does not lead", self.parts.name));
        error.leader = self.parts.raft.leader().and_then(|leader| self.parts.transport.address(leader));
        error
    }

    /// Readers need not ask while this member leads, has applied everything of earlier terms, and nobody else can lead.
    fn tell_lease(&self) {
        let ready = self.leading.as_ref().is_some_and(|leading| leading.state.is_some());
        self.parts.standing.set_lease(self.parts.raft.lease_until().filter(|_| ready));
    }

    /// Makes public how it stands.
    fn tell(&self) {
        self.tell_lease();
        let leading = self.leading.as_ref();
        let ready = leading.is_some_and(|leading| leading.state.is_some());
        let changed = self.parts.standing.set(&self.parts.raft, self.parts.position.index(), ready);
        let metrics = &self.parts.metrics;
        metrics.applied.set(self.parts.position.index().0 as f64);
        if changed {
            metrics.term.set(self.parts.raft.term().0 as f64);
            metrics.leader.set(if ready { 1.0 } else { 0.0 });
        }
        if let Some(state) = leading.and_then(|leading| leading.state.as_ref()) {
            metrics.sessions.set(state.sessions.len() as f64);
        }
    }

    fn since(&self, started: Duration) -> f64 {
        self.parts.clock.boot().saturating_sub(started).as_secs_f64()
    }

    /// Tells everybody who waits that it stopped.
    pub fn fail_all(&mut self, error: &Error) {
        for pending in self.pending.drain(..) {
            pending.waiters.into_iter().for_each(|waiter| waiter.fail(error));
        }
        let barriers = std::mem::take(&mut self.barriers).into_values();
        for barrier in barriers.chain(self.granted.drain(..).map(|(_, barrier)| barrier)) {
            barrier.finish(Err(error.clone()));
        }
        for proposal in self.commands.drain(..) {
            let _gone = proposal.answer.send(Err(error.clone()));
        }
        for (_, answer) in self.changes.drain(..) {
            let _gone = answer.send(Err(error.clone()));
        }
    }
}
