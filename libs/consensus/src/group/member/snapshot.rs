//! Takes snapshots, and fetches and installs snapshots from other members.

use std::path::PathBuf;
use std::sync::Arc;

use super::super::StopReason;
use super::super::position::Position;
use super::super::snapshots::SnapshotOutcome;
use super::{Member, SnapshotMode};
use crate::core::{SnapshotFetch, SnapshotMark};
use crate::executor::Executor;

/// The disk space in bytes that a snapshot needs in addition to the store's flush, for hard links and a few small
/// files.
const SNAPSHOT_OVERHEAD_BYTES: u64 = 256 << 10;

impl<E: Executor> Member<E> {
    /// Starts a snapshot if the log has grown enough since the last one, or if another member has requested one.
    pub(super) fn start_snapshot_if_needed(&mut self) -> Result<(), StopReason> {
        let grown = self.bytes_since_snapshot >= self.parts.limits.snapshot_log_bytes
            && self.parts.position.index() > self.parts.raft.snapshot().last.index;
        if self.snapshot_running || !(grown || self.snapshot_requested) {
            return Ok(());
        }
        // A snapshot flushes the store, and a store whose flush fails accepts no more writes. So ensure the space
        // first.
        let needed = || self.parts.store.unflushed_bytes() + SNAPSHOT_OVERHEAD_BYTES;
        if self.parts.reserve.is_low_on_space() && !self.parts.reserve.ensure_free(needed()) {
            return Ok(());
        }
        self.snapshot_requested = false;
        let position = self.parts.position.clone();
        self.snapshot_running = true;
        self.bytes_since_snapshot = 0;
        let (dirs, store) = (self.parts.dirs.clone(), self.parts.store.clone());
        let take = move || {
            let result = dirs.take_snapshot(&*store, &position);
            SnapshotOutcome { position, result }
        };
        match self.parts.snapshot_mode {
            SnapshotMode::Thread => {
                let (inbox, clock, seconds) =
                    (self.parts.inbox.clone(), self.parts.clock.clone(), self.parts.metrics.snapshot_seconds.clone());
                let thread = std::thread::Builder::new().name(format!("{}-snapshot", self.parts.name));
                let started = thread.spawn(move || {
                    let started = clock.boot();
                    let outcome = take();
                    seconds.record(clock.boot().saturating_sub(started).as_secs_f64());
                    inbox.snapshot_taken(outcome);
                });
                self.snapshot_thread = Some(started.map_err(StopReason::Thread)?);
                Ok(())
            }
            #[cfg(any(test, feature = "test-util"))]
            SnapshotMode::Inline => {
                let outcome = take();
                self.parts.inbox.snapshot_taken(outcome);
                Ok(())
            }
        }
    }

    /// Handles a finished snapshot, after which the log can be compacted.
    pub(super) fn snapshot_taken(&mut self, outcome: SnapshotOutcome) -> Result<(), StopReason> {
        self.snapshot_running = false;
        outcome.result?;
        let index = outcome.position.index();
        self.parts.raft.snapshot_taken(index);
        // A partial fetch is useless once this member has its own snapshot, and no later fetch may ever clean it up.
        if !self.parts.raft.is_fetching() {
            self.parts.dirs.discard_partial_fetches(None)?;
        }
        tracing::info!(group = self.parts.name, entry = %outcome.position.last, "took a Raft snapshot");
        Ok(())
    }

    /// Starts fetching another member's snapshot, without touching the current store.
    pub(super) fn fetch_snapshot(&mut self, fetch: &SnapshotFetch) -> Result<(), StopReason> {
        let parts = &self.parts;
        tracing::info!(group = parts.name, from = %fetch.from, entry = %fetch.mark.last, "fetching a Raft snapshot");
        let dir = parts.dirs.fetch_dir(fetch.from)?;
        let (dirs, opener, tables) = (parts.dirs.clone(), parts.opener.clone(), parts.tables.clone());
        let (inbox, fetch_dir) = (parts.inbox.clone(), dir.clone());
        let on_done = move |fetched: Result<(), ozone_common::Error>| {
            let position = match fetched {
                Ok(()) => dirs.stage_fetched(&fetch_dir, |dir| opener.open(dir, &tables)).map_err(|e| e.to_string()),
                Err(error) => Err(error.to_string()),
            };
            inbox.fetch_result(position);
        };
        parts.transport.fetch(fetch.from, &dir, Box::new(on_done));
        Ok(())
    }

    /// Handles the result of a snapshot fetch.
    pub(super) fn snapshot_fetched(&mut self, fetched: Result<Position, String>) -> Result<(), StopReason> {
        match fetched {
            Ok(position) => {
                if !self.parts.raft.snapshot_fetched(position.mark()) {
                    self.parts.dirs.discard_fetched()?;
                }
            }
            Err(error) => {
                // The leader's next offer restarts the fetch, which reuses the files that are already complete.
                tracing::warn!(group = self.parts.name, error, "failed to fetch a Raft snapshot; will retry");
                self.parts.raft.snapshot_failed();
            }
        }
        Ok(())
    }

    /// Replaces the log and the store with the fetched snapshot at `mark`.
    pub(super) fn install(&mut self, mark: &SnapshotMark) -> Result<(), StopReason> {
        let old_dir = self.parts.dirs.store()?;
        // ORDER: once the log is reset, a restart also uses the fetched snapshot.
        self.parts.log.reset(mark.last)?;
        self.parts.dirs.finish_install(mark.last)?;
        let position = self.parts.dirs.latest_snapshot()?.filter(|position| position.last == mark.last);
        let missing = || StopReason::Invariant(format!("snapshot {} was never fetched", mark.last));
        self.parts.dirs.restore(&position.ok_or_else(missing)?)?;
        let store = self.parts.opener.open(&self.parts.dirs.store()?, &self.parts.tables)?;
        self.parts.position = Position::read(&*store)?.ok_or_else(missing)?;
        *self.parts.shared_store.write() = store.clone();
        let old = std::mem::replace(&mut self.parts.store, store);
        self.retired.push((old, old_dir));
        self.bytes_since_snapshot = self.parts.log.disk_bytes();
        tracing::info!(group = self.parts.name, entry = %mark.last, "installed a Raft snapshot");
        Ok(())
    }

    /// Deletes the replaced stores that no longer have readers.
    pub(super) fn remove_retired(&mut self) -> Result<(), StopReason> {
        if self.retired.is_empty() {
            return Ok(());
        }
        let unused = |(store, _): &mut (Arc<dyn ozone_kvstore::Store>, PathBuf)| Arc::strong_count(store) == 1;
        let unused_dirs: Vec<PathBuf> = self.retired.extract_if(.., unused).map(|(_, dir)| dir).collect();
        unused_dirs.iter().try_for_each(|dir| self.parts.dirs.remove(dir))
    }
}
