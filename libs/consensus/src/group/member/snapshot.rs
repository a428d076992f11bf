//! Takes snapshots, and fetches and installs snapshots from other members.

use std::path::PathBuf;
use std::sync::Arc;

use ozone_common::{Error, ErrorCode};

use super::super::StopReason;
use super::super::position::Position;
use super::super::snapshots::SnapshotOutcome;
use super::{Member, SnapshotMode};
use crate::core::{SnapshotFetch, SnapshotMark};
use crate::executor::Executor;

impl<E: Executor> Member<E> {
    /// Starts a snapshot if the log has grown enough since the last one, or if another member has requested one. Also
    /// starts the periodic cleanup, which ends with a snapshot if that frees space.
    pub(super) fn start_snapshot_if_needed(&mut self) -> Result<(), StopReason> {
        let now = self.parts.clock.boot();
        if self.snapshot_running || now < self.space.snapshot_retry_at {
            return Ok(());
        }
        let grown = self.bytes_since_snapshot >= self.parts.limits.snapshot_log_bytes
            && self.parts.position.index() > self.parts.raft.snapshot().last.index;
        let cleans_up = self.is_cleanup_due(now);
        if !(grown || self.snapshot_requested || cleans_up) {
            return Ok(());
        }
        if !self.make_room_for_flush() {
            self.space.postpone_snapshot(now);
            return Ok(());
        }
        // A member with a full disk may get no writes that would reveal a failed flush.
        if self.parts.reserve.is_low_on_space() && !self.ensure_writable()? {
            return Ok(());
        }
        let is_requested = std::mem::take(&mut self.snapshot_requested) || self.has_follower_awaiting_snapshot(now);
        let is_needed = self.seal_log_if_full()? || grown || is_requested;
        let cleanup = cleans_up.then(|| self.start_cleanup(now));
        self.snapshot_running = true;
        let position = self.parts.position.clone();
        let log_bytes = self.bytes_since_snapshot;
        let dirs = self.parts.dirs.clone();
        let store = self.parts.store.clone();
        let clock = self.parts.clock.clone();
        let seconds = self.parts.metrics.snapshot_seconds.clone();
        let take = move || {
            let cleaned = cleanup.map(|cleanup| cleanup.run(&*store, &dirs));
            let result = (is_needed || cleaned.is_some_and(|(_, frees_space)| frees_space)).then(|| {
                let started = clock.boot();
                let result = dirs.take_snapshot(&*store, &position);
                seconds.record(clock.boot().saturating_sub(started).as_secs_f64());
                result
            });
            SnapshotOutcome { position, log_bytes, compaction: cleaned.map(|(outcome, _)| outcome), result }
        };
        match self.parts.snapshot_mode {
            SnapshotMode::Thread => {
                let inbox = self.parts.inbox.clone();
                let thread = std::thread::Builder::new().name(format!("{}-snapshot", self.parts.name));
                let started = thread.spawn(move || inbox.snapshot_taken(take()));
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

    pub(super) fn join_snapshot_thread(&mut self) {
        if let Some(thread) = self.snapshot_thread.take()
            && thread.join().is_err()
        {
            tracing::error!(group = self.parts.name, "the Raft snapshot thread panicked");
        }
    }

    /// Handles a finished cleanup or snapshot, after which the log can be compacted.
    pub(super) fn snapshot_taken(&mut self, outcome: SnapshotOutcome) -> Result<(), StopReason> {
        self.snapshot_running = false;
        let now = self.parts.clock.boot();
        if let Some(compaction) = outcome.compaction {
            self.space.cleanup_finished(compaction, now);
        }
        match outcome.result {
            None => return Ok(()),
            Some(Err(error)) if error.is_disk_full() => {
                tracing::warn!(group = self.parts.name, %error, "failed to take a Raft snapshot; will retry");
                self.space.postpone_snapshot(now);
                return self.parts.dirs.discard_unfinished();
            }
            Some(result) => result?,
        }
        self.space.snapshot_at = now;
        self.bytes_since_snapshot = self.bytes_since_snapshot.saturating_sub(outcome.log_bytes);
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
        let reserve = &mut self.parts.reserve;
        if reserve.is_low_on_space() {
            // The copy may use all but one slice of the reserve. The fetch fails early if that is too little.
            reserve.ensure_free(reserve.spare_bytes().saturating_sub(reserve.slice_bytes()));
        }
        let parts = &self.parts;
        tracing::info!(group = parts.name, from = %fetch.from, entry = %fetch.mark.last, "fetching a Raft snapshot");
        let dir = parts.dirs.fetch_dir(fetch.from)?;
        let dirs = parts.dirs.clone();
        let opener = parts.opener.clone();
        let tables = parts.tables.clone();
        let inbox = parts.inbox.clone();
        let fetch_dir = dir.clone();
        let on_done = move |fetched: Result<(), Error>| {
            let stage = |()| dirs.stage_fetched(&fetch_dir, |dir| opener.open(dir, &tables)).map_err(Error::from);
            inbox.fetch_result(fetched.and_then(stage));
        };
        parts.transport.fetch(fetch.from, &dir, Box::new(on_done));
        Ok(())
    }

    /// Handles the result of a snapshot fetch.
    pub(super) fn snapshot_fetched(&mut self, fetched: Result<Position, Error>) -> Result<(), StopReason> {
        match fetched {
            Ok(position) => {
                if !self.parts.raft.snapshot_fetched(position.mark()) {
                    self.parts.dirs.discard_fetched()?;
                }
            }
            Err(error) => {
                // The leader's next offer restarts the fetch, which reuses the files that are already complete.
                tracing::warn!(group = self.parts.name, %error, "failed to fetch a Raft snapshot; will retry");
                if error.code == ErrorCode::DiskFull {
                    self.space.postpone_fetch(self.parts.clock.boot());
                }
                self.parts.raft.snapshot_failed();
            }
        }
        Ok(())
    }

    /// Replaces the log and the store with the fetched snapshot at `mark`.
    pub(super) fn install(&mut self, mark: &SnapshotMark) -> Result<(), StopReason> {
        // That thread removes older snapshots too.
        self.join_snapshot_thread();
        // ORDER: once the log is reset, a restart also uses the fetched snapshot.
        self.parts.log.reset(mark.last)?;
        self.parts.dirs.finish_install(mark.last)?;
        let position = self.parts.dirs.latest_snapshot()?.filter(|position| position.last == mark.last);
        let missing = || StopReason::Invariant(format!("snapshot {} was never fetched", mark.last));
        self.parts.dirs.stage_store(Some(&position.ok_or_else(missing)?))?;
        self.switch_to_staged_store()?;
        self.parts.position = Position::read(&*self.parts.store)?.ok_or_else(missing)?;
        self.bytes_since_snapshot = self.parts.log.disk_bytes();
        tracing::info!(group = self.parts.name, entry = %mark.last, "installed a Raft snapshot");
        Ok(())
    }

    /// Makes the staged store the current one. Readers may finish with the previous one.
    pub(super) fn switch_to_staged_store(&mut self) -> Result<(), StopReason> {
        let old_dir = self.parts.dirs.store()?;
        self.parts.dirs.publish_staged_store()?;
        let store = loop {
            match self.parts.opener.open(&self.parts.dirs.store()?, &self.parts.tables).map_err(StopReason::from) {
                Err(error) if error.is_disk_full() && self.parts.reserve.release_slice() => {}
                result => break result?,
            }
        };
        *self.parts.shared_store.write() = store.clone();
        let old = std::mem::replace(&mut self.parts.store, store);
        self.retired.push((old, old_dir));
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
