//! Opens a member from the files in its directory.

use std::sync::Arc;

use ozone_common::env::Env;
use ozone_common::reserve::Reserve;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Store;
use parking_lot::RwLock;

use super::inbox::{Inbox, Inputs};
use super::marks::CommitMarks;
use super::member::{Member, Parts, SnapshotMode};
use super::metrics::Metrics;
use super::position::{GROUP_TABLES, Position};
use super::shared_state::SharedState;
use super::snapshots::GroupDirs;
use super::{GroupConfig, OpenStore, StopReason};
use crate::core::{Config, EntryId, Raft, RestoredState};
use crate::executor::Executor;
use crate::log_store::{Identity, LogStore};
use crate::transport::Transport;

/// How many bytes of log entries are read at a time during startup.
const READ_BYTES: usize = 4 << 20;

/// Closes the inbox when the member's thread ends, even by a panic, so that later requests fail instead of hanging.
pub(super) struct CloseOnDrop<C> {
    pub name: &'static str,
    pub inbox: Arc<Inbox<C>>,
    pub shared: Arc<SharedState>,
}

impl<C> CloseOnDrop<C> {
    pub fn close_with(self, error: &Error) {
        self.shared.mark_stopped();
        self.inbox.close(error);
    }
}

impl<C> Drop for CloseOnDrop<C> {
    fn drop(&mut self) {
        self.shared.mark_stopped();
        self.inbox.close(&Error::new(
            ErrorCode::Unavailable,
            format!("this member of the {} group has stopped: its thread panicked", self.name),
        ));
    }
}

/// Opens a member. A sole voter also becomes the leader and applies its whole log.
pub(super) fn open<E: Executor>(
    config: GroupConfig,
    env: &Env,
    opener: Arc<dyn OpenStore>,
    transport: Arc<dyn Transport>,
    executor: E,
    on_hint: Box<dyn Fn(E::Hint) + Send>,
    snapshot_mode: SnapshotMode,
) -> Result<Member<E>, StopReason> {
    let tables: Vec<_> = config.tables.iter().copied().chain(GROUP_TABLES).collect();
    let dirs = GroupDirs::new(env.disk.clone(), config.dir.clone());
    // ORDER: take the lock before reading anything, because opening the log may truncate its tail.
    let lock = dirs.prepare()?;
    // On a full disk, opening may need the reserved space.
    let mut reserve = Reserve::new(env.disk.clone(), config.dir.clone(), config.reserve_bytes);
    reserve.check(env.clock.boot(), || config.reserve_bytes);
    let identity = Identity { group: config.group, member: config.member };
    let open = || Ok::<_, StopReason>(opener.open(&dirs.store()?, &tables)?);
    let log = open_log(&config, env, &dirs, identity, open)?;
    dirs.finish_install(log.previous())?;
    let store = open_store(&config, &dirs, &log, open)?;
    let position = Position::read(&*store)?.unwrap_or_else(|| Position::initial(config.founder));
    if position.layout > config.layout {
        return Err(StopReason::Layout { found: position.layout, known: config.layout });
    }

    let mark = match dirs.latest_snapshot()? {
        Some(snapshot) if snapshot.index() >= log.previous().index => snapshot.mark(),
        // A log that was never compacted needs no snapshot. Otherwise, the store's current state serves as one.
        _ if log.previous() == EntryId::ZERO => Position::initial(config.founder).mark(),
        _ => position.mark(),
    };
    let mut restored = RestoredState::new(log.hard_state(), mark, position.index(), log.previous());
    while restored.last().index < log.last().index {
        for entry in log.read(restored.last().index.next(), log.last().index, READ_BYTES)? {
            restored.push_entry(&entry)?;
        }
    }
    let replay_count = log.last().index.0.saturating_sub(position.index().0);
    let mut raft = Raft::new(Config::new(config.member, env.rng.next_u64()), restored, env.clock.boot())?;
    if transport.delivers_reports() {
        guard_against_rollback(&config, env, &mut raft)?;
    }
    let mut member = Member::new(Parts {
        founder: config.founder,
        layout: config.layout,
        limits: config.limits,
        clock: env.clock.clone(),
        executor,
        on_hint,
        transport,
        raft,
        log,
        shared_store: Arc::new(RwLock::new(store.clone())),
        store,
        opener,
        tables,
        position,
        dirs,
        reserve,
        snapshot_mode,
        inbox: Arc::new(Inbox::new(config.limits.queue_max)),
        shared: Arc::new(SharedState::default()),
        metrics: Metrics::new(config.name, env.disk.clone(), config.dir.clone()),
        name: config.name,
        _lock: lock,
    });
    let started = env.clock.boot();
    // One iteration is enough for a sole voter to win the election and apply its first entry.
    member.run_iteration(Inputs::default())?;
    let ms = env.clock.boot().saturating_sub(started).as_millis() as u64;
    tracing::info!(group = config.name, entries = replay_count, ms, "replayed the Raft log");
    Ok(member)
}

/// Passes the commit marks of the last run to the Raft core. Fails if a sole voter lacks committed entries, because no
/// other member can supply them.
fn guard_against_rollback(config: &GroupConfig, env: &Env, raft: &mut Raft) -> Result<(), StopReason> {
    let dir = config.dir.clone();
    let failed = |source| StopReason::Disk { attempted: "read the commit marks in", path: dir.clone(), source };
    let marks = CommitMarks::read(&*env.disk, &dir).map_err(failed)?;
    let last = raft.last();
    let committed = marks.highest();
    if last < committed {
        if raft.members().is_sole_voter(config.member) {
            return Err(StopReason::LogBehind { dir, last, committed });
        }
        tracing::warn!(
            group = config.name, %last, %committed,
            "the Raft log lacks committed entries; waiting for a leader to resend them"
        );
    }
    raft.await_reports(marks.applied, marks.others);
    Ok(())
}

/// Opens the log, or creates it if the member is new.
fn open_log(
    config: &GroupConfig,
    env: &Env,
    dirs: &GroupDirs,
    identity: Identity,
    open_store: impl FnOnce() -> Result<Arc<dyn Store>, StopReason>,
) -> Result<LogStore, StopReason> {
    let disk = env.disk.clone();
    let rng = env.rng.clone();
    let dir = dirs.log();
    if LogStore::exists(&*disk, &dir)? {
        dirs.write_log_marker()?;
        return Ok(LogStore::open(disk, rng, &dir, identity, config.limits.log)?);
    }
    let missing = |applied| StopReason::LogMissing { dir: config.dir.clone(), applied };
    if let Some(snapshot) = dirs.latest_snapshot()? {
        return Err(missing(snapshot.last));
    }
    if dirs.store_exists()?
        && let Some(position) = Position::read(&*open_store()?)?
    {
        return Err(missing(position.last));
    }
    if dirs.has_log_marker() {
        return Err(missing(EntryId::ZERO));
    }
    let log = LogStore::create(disk, rng, &dir, identity, config.limits.log, EntryId::ZERO)?;
    // ORDER: write the `BEGUN` marker before the log contains any vote or entry.
    dirs.write_log_marker()?;
    Ok(log)
}

/// Opens the store. Restores it from a snapshot if it is missing or too old for the log to replay.
fn open_store(
    config: &GroupConfig,
    dirs: &GroupDirs,
    log: &LogStore,
    open: impl Fn() -> Result<Arc<dyn Store>, StopReason>,
) -> Result<Arc<dyn Store>, StopReason> {
    let compacted = log.previous();
    let mut applied = EntryId::ZERO;
    if dirs.store_exists()? || compacted == EntryId::ZERO {
        let store = open()?;
        applied = Position::read(&*store)?.map_or(EntryId::ZERO, |position| position.last);
        if applied.index >= compacted.index {
            return Ok(store);
        }
    }
    match dirs.latest_snapshot()? {
        Some(snapshot) if snapshot.index() >= compacted.index => {
            tracing::warn!(
                group = config.name, %applied, snapshot = %snapshot.last,
                "the store is missing or behind the Raft log; restoring it from a snapshot"
            );
            dirs.restore(&snapshot)?;
            dirs.remove_older_stores()?;
            open()
        }
        _ => Err(StopReason::StateMissing { dir: config.dir.clone(), applied, cut: compacted }),
    }
}
