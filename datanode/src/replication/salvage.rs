//! Salvages the surviving blocks of a container of which no datanode has a complete replica.
//!
//! ```text
//!  list all sources ─▶ read each block from any source that has it ─┬─▶ all blocks recovered: CLOSED
//!                                                                   └─▶ some blocks lost: UNHEALTHY
//! ```
//!
//! If a source fails within a block, the next source continues from the same byte. The task waits for an unreachable
//! source, because that source may have the data that the others lost. A source that stays unreachable for
//! [`UNREACHABLE_TIMEOUT`] counts as lost, and the blocks already read from it are kept.
//!
//! A corrupt replica is rebuilt in place from a single source only after all blocks of that source have been verified.
//!
//! LIMIT: [`BLOCKS_IN_FLIGHT_MAX`] blocks at a time. The task keeps its replication permit while it waits. The
//! complete block lists are in memory.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use ozone_common::Result;
use ozone_proto::scm::v1::ReplicateContainer;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::incoming::{self, IncomingBlock};
use super::source::Source;
use super::{BLOCKS_IN_FLIGHT_MAX, Replicator, SOURCE_RETRY_DELAY, describe_lost_blocks, is_lost};
use crate::store::{LocalRange, StoredBlock};

/// How long to wait for an unreachable source. It is longer than the SCM waits for a datanode.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Creates a local replica from the union of the blocks of `sources`.
pub(super) async fn copy(replicator: &Replicator, sources: &[&Source<'_>], command: &ReplicateContainer) -> Result<()> {
    let mut blocks = BTreeMap::<u32, StoredBlock>::new();
    let mut deleted = Vec::new();
    let mut is_complete = false;
    for source in sources {
        let all = source.list_all().await?;
        for stored in all.blocks {
            let newest = blocks.entry(stored.block.local()).or_insert(stored);
            // A replica that missed a seal may have bytes that were never committed.
            if newest.epoch < stored.epoch {
                *newest = stored;
            }
        }
        deleted.extend(all.deleted);
        // A source with a complete listing names every block that the container had.
        is_complete |= !all.may_have_lost_blocks;
    }
    remove_deleted(&mut blocks, &deleted);
    let container = sources[0].container;
    // ORDER: the import discards the local replica, which may have the only intact copy of a block.
    if let [only] = sources
        && replicator.store.block_count(container) > 0
    {
        let blocks = futures::stream::iter(blocks.values().copied().map(Ok).collect::<Vec<Result<_>>>());
        blocks.try_for_each_concurrent(BLOCKS_IN_FLIGHT_MAX, |stored| incoming::verify(only, stored)).await?;
    }
    let sources = sources.iter().map(|source| TrackedSource { source, unreachable_since: Mutex::default() }).collect();
    let task = SalvageTask { replicator, sources };
    replicator.import(container, command, task.import(blocks, deleted, is_complete)).await
}

/// Removes the deleted ranges from `blocks`. Both can be large.
fn remove_deleted<T>(blocks: &mut BTreeMap<u32, T>, deleted: &[LocalRange]) {
    for LocalRange { first, count } in deleted {
        blocks.extract_if(first..&first.saturating_add(*count), |_, _| true).for_each(drop);
    }
}

/// A source and its reachability.
struct TrackedSource<'a> {
    source: &'a Source<'a>,
    /// Since when the source has been unreachable.
    unreachable_since: Mutex<Option<Instant>>,
}

impl TrackedSource<'_> {
    fn unreachable_for(&self) -> Option<Duration> {
        self.unreachable_since.lock().map(|since| since.elapsed())
    }
}

struct SalvageTask<'a> {
    replicator: &'a Replicator,
    sources: Vec<TrackedSource<'a>>,
}

impl SalvageTask<'_> {
    /// Copies all readable blocks. Returns a description of the replica's defect if blocks are, or may be, lost.
    async fn import(
        &self,
        blocks: BTreeMap<u32, StoredBlock>,
        mut deleted: Vec<LocalRange>,
        is_complete: bool,
    ) -> Result<Option<String>> {
        let fetched = blocks.into_iter().map(|(local, stored)| async move {
            let is_stored = self.fetch(stored).await?;
            Ok::<_, ozone_common::Error>((!is_stored).then_some((local, ())))
        });
        let fetched: Vec<_> =
            futures::stream::iter(fetched).buffer_unordered(BLOCKS_IN_FLIGHT_MAX).try_collect().await?;
        let mut lost: BTreeMap<u32, ()> = fetched.into_iter().flatten().collect();
        for tracked in &self.sources {
            // Ignore failures: another source may list the deletes, and the SCM sends them to the members again anyway.
            deleted.extend(tracked.source.deleted_ranges().await.unwrap_or_default());
        }
        remove_deleted(&mut lost, &deleted);
        self.replicator.apply_deletes(self.sources[0].source.container, &deleted).await?;
        let unknown = || (!is_complete).then(|| "all source replicas may have lost blocks".to_owned());
        Ok(describe_lost_blocks(&lost.into_keys().collect::<Vec<_>>()).or_else(unknown))
    }

    /// Reads a block and stores it locally. Returns `false` if the sources together do not have all of it.
    async fn fetch(&self, stored: StoredBlock) -> Result<bool> {
        let count = self.sources.len();
        let first = stored.block.local() as usize;
        let mut incoming = IncomingBlock::new(self.replicator, stored);
        // Marks the sources that lack the next bytes of the block.
        let mut lacks = vec![false; count];
        loop {
            let rotation = (0..count).map(|n| (first + n) % count);
            let may_have = |n: &usize| {
                !lacks[*n] && self.sources[*n].unreachable_for().is_none_or(|time| time < UNREACHABLE_TIMEOUT)
            };
            let Some(next) = rotation.filter(may_have).min_by_key(|n| self.sources[*n].unreachable_for().is_some())
            else {
                return Ok(false);
            };
            let tracked = &self.sources[next];
            let before = incoming.received;
            let failed = incoming.receive_from(tracked.source).await?;
            if incoming.received > before {
                lacks.fill(false);
            }
            match failed {
                None => {
                    *tracked.unreachable_since.lock() = None;
                    return incoming.finish().await.map(|()| true);
                }
                Some(error) if is_lost(&error) => {
                    *tracked.unreachable_since.lock() = None;
                    lacks[next] = true;
                }
                Some(error) => {
                    tracked.unreachable_since.lock().get_or_insert_with(|| {
                        tracing::warn!(
                            container = %tracked.source.container,
                            source = %tracked.source.target,
                            %error,
                            "waiting for an unreachable source to salvage a replica"
                        );
                        Instant::now()
                    });
                    tokio::time::sleep(SOURCE_RETRY_DELAY).await;
                }
            }
        }
    }
}
