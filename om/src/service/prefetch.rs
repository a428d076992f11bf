//! Loads a command's rows into the store's cache before the command is proposed.
//!
//! One thread executes all commands, so its reads from the disk wait one after another and delay all writes. The
//! service therefore looks up a sample of the commands' keys. While many of these probes wait for the disk, it first
//! executes each command on a blocking thread, against the applied rows, and discards the effects. This dry run reads
//! the rows that the command will need. The command reads them again, so it cannot act on stale data.
//!
//! A read from the page cache can be as slow as one from a fast disk, but a dry run would then cost more than it saves.
//! After a slow probe, the next probes therefore also check the kernel's counter of disk reads.

use std::sync::atomic::{AtomicUsize, Ordering};

use ozone_common::Error;
use ozone_common::id::ClientId;
use ozone_common::name::KeyName;
use ozone_consensus::executor::Stamp;

use super::Shared;
use super::read_placement::{ShortReads, run_timed};
use super::session_order::SessionOrder;
use crate::core::command::{Address, Command, CommandRequest, CommitKey, CommitPart, Data, SyncFile};
use crate::core::directories::tree::find_file_or_directory;
use crate::core::{CoreError, NamespaceView, execute, find_bucket};
use crate::log::Log;
use crate::tables::LAYOUT;

/// One key in this many is probed. The number is prime, so that a repeating series of commands is sampled evenly.
const PROBE_INTERVAL: usize = 61;
/// The number of probes after a slow one that check the counter of disk reads.
const CHECKED_PROBES: usize = 32;
/// A command that shares more blocks is always prefetched.
const SHARED_BLOCKS_MAX: usize = 256;
/// The sequence number of a dry run, which is higher than that of any applied command.
const DRY_RUN_SEQUENCE: u64 = 1 << 46;

/// Returns the stamp of a command that runs against the applied rows, and whose effects are discarded.
pub(super) const fn dry_run_stamp(now_ms: u64) -> Stamp {
    // The term 0 tells the cache of policies that the rows are committed.
    Stamp { now_ms, previous_ms: 0, term: 0, sequence: DRY_RUN_SEQUENCE, layout: LAYOUT }
}

/// The state of the prefetch.
pub(super) struct Prefetcher {
    /// Separate from that of lookups, because reads and changes can have different working sets.
    reads: ShortReads,
    keys_since_probe: AtomicUsize,
    checks_left: AtomicUsize,
    order: SessionOrder,
    /// [`disk_bytes_read`], which tests replace.
    pub disk_bytes_read: fn() -> Option<u64>,
}

impl Default for Prefetcher {
    fn default() -> Self {
        let (reads, keys_since_probe, checks_left, order) = Default::default();
        Self { reads, keys_since_probe, checks_left, order, disk_bytes_read }
    }
}

/// Returns the number of bytes that this thread has read from disks, or `None` if the kernel does not report it.
fn disk_bytes_read() -> Option<u64> {
    let counters = std::fs::read_to_string("/proc/thread-self/io").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse().ok()
}

/// Returns the bucket, the first key and the number of keys of a command whose rows may not have been read recently.
fn keys_of(command: &Command) -> Option<(&Address, &KeyName, usize)> {
    let (address, key) = match command {
        Command::CommitKey(commit) => (&commit.address, &commit.key),
        Command::RewriteKey(rewrite) => (&rewrite.address, &rewrite.key),
        Command::DeleteKey(delete) => (&delete.address, &delete.key),
        Command::DeleteKeys { address, keys, .. } => {
            return Some((address, &keys.iter().flatten().next()?.0, keys.len()));
        }
        Command::CompleteUpload(complete) => (&complete.address, &complete.key),
        Command::SetMeta(set) => (&set.address, &set.key),
        Command::SetAttributes(set) => (&set.address, set.path.as_ref()?),
        Command::Rename(rename) => (&rename.address, &rename.from),
        Command::OpenFile(open) => (&open.address, &open.path),
        Command::CreateDirectory { address, path, .. } | Command::DeletePath { address, path, .. } => (address, path),
        _ => return None,
    };
    Some((address, key, 1))
}

/// Returns the number of blocks that a command shares. It reads a row for each.
fn shared_count(command: &Command) -> usize {
    match command {
        Command::CommitKey(CommitKey { data: Data::Blocks { shared: Some(shared), .. }, .. })
        | Command::SyncFile(SyncFile { data: Data::Blocks { shared: Some(shared), .. }, .. })
        | Command::CommitPart(CommitPart { shared: Some(shared), .. }) => shared.blocks.len(),
        _ => 0,
    }
}

impl<L: Log> Shared<L> {
    /// Prefetches the rows of a command if commands miss the cache, and waits for the earlier commands of its session.
    ///
    /// ORDER: the caller must then propose the command without yielding. One task polls all calls of a session, so the
    /// next command cannot overtake it.
    ///
    /// cancel-safe.
    pub(super) async fn prefetch(&self, session: ClientId, request: &CommandRequest) {
        let is_cold = keys_of(&request.command).is_some_and(|(address, key, count)| {
            self.probe_if_due(address, key, count);
            self.prefetcher.reads.are_slow()
        }) || shared_count(&request.command) > SHARED_BLOCKS_MAX;
        if !is_cold && !self.prefetcher.order.is_in_use() {
            return;
        }
        let ticket = self.prefetcher.order.join(session);
        // Boxed, because this rare case would otherwise enlarge the future of every call.
        if is_cold && let Err(error) = Box::pin(self.dry_run(request)).await {
            tracing::debug!(%error, "failed to prefetch the rows of a command; proposing it anyway");
        }
        ticket.wait().await;
    }

    fn probe_if_due(&self, address: &Address, key: &KeyName, key_count: usize) {
        let Prefetcher { reads, keys_since_probe, checks_left, disk_bytes_read, .. } = &self.prefetcher;
        if keys_since_probe.fetch_add(key_count, Ordering::Relaxed) + key_count < PROBE_INTERVAL {
            return;
        }
        let view = self.log.view();
        let view = NamespaceView::uncached(&view);
        let checks = checks_left.load(Ordering::Relaxed);
        let bytes_before = if checks > 0 { disk_bytes_read() } else { None };
        let (found, is_slow) = run_timed(&*self.env.clock, || {
            find_file_or_directory(&view, &find_bucket(&view, address)?, key.as_bytes(), None)
        });
        if let Err(CoreError::Store(error)) = found {
            tracing::debug!(%error, "failed to probe the key of a command; proposing it anyway");
        }
        checks_left.store(if is_slow { CHECKED_PROBES } else { checks.saturating_sub(1) }, Ordering::Relaxed);
        let is_miss = is_slow && (bytes_before.is_none() || disk_bytes_read() != bytes_before);
        reads.record(is_miss);
        // A miss is followed by another probe at once, so that the prefetch starts after a few commands.
        keys_since_probe.store(if is_miss && !reads.are_slow() { PROBE_INTERVAL } else { 0 }, Ordering::Relaxed);
    }

    async fn dry_run(&self, request: &CommandRequest) -> Result<(), Error> {
        self.metrics.prefetches.increment(1);
        let view = self.log.view();
        let settings = self.config.settings();
        let request = request.clone();
        let stamp = dry_run_stamp(self.now_ms());
        // The view has no cache, so that the discarded effects cannot reach one.
        let run = move || {
            execute(&settings, &NamespaceView::uncached(&view).with_limits(settings.limits), stamp, request).map(drop)
        };
        self.prefetcher.reads.run_moved(run).await?.map_err(|error| crate::error::store(&error))
    }
}
