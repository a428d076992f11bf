//! A member's snapshots: taking them and cutting the log behind them; fetching another member's and putting it in the place of the state.

use std::path::PathBuf;
use std::sync::Arc;

use super::super::StopReason;
use super::super::position::Position;
use super::super::snapshots::Taken;
use super::{Keeper, Member};
use crate::core::{Fetch, SnapshotMark};
use crate::executor::Executor;

/// Bytes that a snapshot takes beside what it has the store write: links, and a few small files.
const SNAPSHOT_ROOM: u64 = 256 << 10;
/// LIMIT: how many times `kept_log_bytes` a leader keeps for a member that answers and is catching up.
const KEPT_FOR_REACHABLE_FACTOR: u64 = 32;

impl<E: Executor> Member<E> {
    /// Begins a snapshot where the log has grown enough since the last.
    pub(super) fn take_snapshot(&mut self) -> Result<(), StopReason> {
        let grown = self.unsaved_bytes >= self.parts.limits.snapshot_log_bytes
            && self.parts.position.index() > self.parts.raft.snapshot().last.index;
        if self.snapshot_running || !(grown || self.snapshot_wanted) {
            return Ok(());
        }
        // It flushes the store, which takes no more rows where that fails.
        let needed = || self.parts.store.unflushed_bytes() + SNAPSHOT_ROOM;
        if self.parts.reserve.is_short() && !self.parts.reserve.make_room(needed()) {
            return Ok(());
        }
        self.snapshot_wanted = false;
        let position = self.parts.position.clone();
        self.snapshot_running = true;
        self.unsaved_bytes = 0;
        let (folders, store) = (self.parts.folders.clone(), self.parts.store.clone());
        let take = move || {
            let result = folders.take(&*store, &position);
            Taken { position, result }
        };
        match self.parts.keeper {
            Keeper::Thread => {
                let (inbox, clock, seconds) =
                    (self.parts.inbox.clone(), self.parts.clock.clone(), self.parts.metrics.snapshot_seconds.clone());
                let thread = std::thread::Builder::new().name(format!("{}-snapshot", self.parts.name));
                let started = thread.spawn(move || {
                    let started = clock.boot();
                    let taken = take();
                    seconds.record(clock.boot().saturating_sub(started).as_secs_f64());
                    inbox.snapshot(taken);
                });
                self.snapshot_thread = Some(started.map_err(StopReason::Thread)?);
                Ok(())
            }
            #[cfg(any(test, feature = "test-util"))]
            Keeper::InTurn => {
                let taken = take();
                self.parts.inbox.snapshot(taken);
                Ok(())
            }
        }
    }

    /// A snapshot is whole: the log can be cut behind it.
    pub(super) fn snapshot_taken(&mut self, taken: Taken) -> Result<(), StopReason> {
        self.snapshot_running = false;
        taken.result?;
        let index = taken.position.index();
        self.parts.raft.snapshot_taken(index);
        // With one of its own nobody's half is of use, and perhaps none is ever fetched again.
        if !self.parts.raft.is_fetching() {
            self.parts.folders.forget_partial(None)?;
        }
        tracing::info!(group = self.parts.name, entry = %taken.position.last, "took a snapshot");
        Ok(())
    }

    /// Cuts the log behind the latest snapshot, but for what a member still needs that was away, or is fetching a snapshot: else it would have to fetch another one right after it.
    pub(super) fn cut_log(&mut self) -> Result<(), StopReason> {
        let (bytes, kept) = (self.parts.log.disk_bytes(), self.parts.limits.kept_log_bytes);
        let index = if bytes > kept.saturating_mul(KEPT_FOR_REACHABLE_FACTOR) || self.parts.reserve.is_short() {
            self.parts.raft.snapshot().last.index
        } else if bytes > kept {
            let now = self.parts.clock.boot();
            self.parts.raft.needless_for(|member| self.monitor.peers.was_heard(member, now))
        } else {
            self.parts.raft.needless()
        };
        if index > self.cut {
            self.parts.raft.cut_log(index);
            self.parts.log.cut(index)?;
            self.cut = index;
            self.parts.metrics.log_bytes.set(self.parts.log.disk_bytes() as f64);
        }
        Ok(())
    }

    /// Has another member's snapshot copied beside the state in use.
    pub(super) fn fetch_snapshot(&mut self, fetch: &Fetch) -> Result<(), StopReason> {
        let parts = &self.parts;
        tracing::info!(group = parts.name, from = %fetch.from, entry = %fetch.mark.last, "fetches a snapshot");
        let folder = parts.folders.fetch_folder(fetch.from)?;
        let (folders, opener, tables) = (parts.folders.clone(), parts.opener.clone(), parts.tables.clone());
        let (inbox, place) = (parts.inbox.clone(), folder.clone());
        let done = move |fetched: Result<(), ozone_common::Error>| {
            let position = match fetched {
                Ok(()) => {
                    folders.take_fetched(&place, |folder| opener.open(folder, &tables)).map_err(|e| e.to_string())
                }
                Err(error) => Err(error.to_string()),
            };
            inbox.fetched(position);
        };
        parts.transport.fetch(fetch.from, &folder, Box::new(done));
        Ok(())
    }

    /// A fetch ended.
    pub(super) fn snapshot_fetched(&mut self, fetched: Result<Position, String>) -> Result<(), StopReason> {
        match fetched {
            Ok(position) => {
                if !self.parts.raft.snapshot_fetched(position.mark()) {
                    self.parts.folders.forget_fetched()?;
                }
            }
            Err(error) => {
                // The leader's next offer begins anew, with what is there already.
                tracing::warn!(group = self.parts.name, error, "no snapshot could be fetched");
                self.parts.raft.snapshot_failed();
            }
        }
        Ok(())
    }

    /// Puts the fetched snapshot, whose place is `mark`, in the place of log and state.
    pub(super) fn install(&mut self, mark: &SnapshotMark) -> Result<(), StopReason> {
        let before = self.parts.folders.store()?;
        // ORDER: from here on a start, too, begins with the fetched snapshot.
        self.parts.log.reset(mark.last)?;
        self.parts.folders.finish_install(mark.last)?;
        let position = self.parts.folders.latest()?.filter(|position| position.last == mark.last);
        let missing = || StopReason::Invariant(format!("snapshot {} was never fetched", mark.last));
        self.parts.folders.restore(&position.ok_or_else(missing)?)?;
        let store = self.parts.opener.open(&self.parts.folders.store()?, &self.parts.tables)?;
        self.parts.position = Position::read(&*store)?.ok_or_else(missing)?;
        *self.parts.current.write() = store.clone();
        let old = std::mem::replace(&mut self.parts.store, store);
        self.retired.push((old, before));
        self.unsaved_bytes = self.parts.log.disk_bytes();
        tracing::info!(group = self.parts.name, entry = %mark.last, "installed a snapshot");
        Ok(())
    }

    /// Removes stores that were replaced, once nobody has them open.
    pub(super) fn remove_retired(&mut self) -> Result<(), StopReason> {
        if self.retired.is_empty() {
            return Ok(());
        }
        let unused = |(store, _): &mut (Arc<dyn ozone_kvstore::Store>, PathBuf)| Arc::strong_count(store) == 1;
        let gone: Vec<PathBuf> = self.retired.extract_if(.., unused).map(|(_, folder)| folder).collect();
        gone.iter().try_for_each(|folder| self.parts.folders.remove(folder))
    }
}
