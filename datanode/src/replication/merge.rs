//! Merges other replicas into the closed replica on this datanode.
//!
//! The result is the union of all blocks minus the union of all deletes. Of two versions of a block, the one with the
//! higher epoch wins. Only missing blocks are transferred. A missing shard of a block is copied from a replica of the
//! same shard, or computed from the others. A block of which too few shards exist is skipped: usually its writer died,
//! and the OM deletes it when the grant ends.
//!
//! The SCM's token is reported only if every source was listed and every obtainable block is stored locally. The SCM
//! removes a differing replica only after that.
//!
//! LIMIT: one page of each source's block list in memory, and [`BLOCKS_IN_FLIGHT_MAX`] blocks in flight.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::StreamExt;
use futures::future::join_all;
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::{Error, ErrorCode, Result};
use ozone_ec::{Code, Scheme};
use ozone_proto::scm::v1::ReplicateContainer;

use super::incoming::IncomingBlock;
use super::source::{PAGE_SIZE, Source};
use super::{BLOCKS_IN_FLIGHT_MAX, Replicator, call_store, is_lost, reconstruct};
use crate::store::{BlockPage, LocalRange, StoredBlock};

/// LIMIT: maximum number of blocks whose shard is reconstructed at a time. Each holds 1 MiB from every source.
const RECONSTRUCTIONS_MAX: usize = 4;

/// The versions of one block, each with the index of the source that listed it.
type Versions = Vec<(usize, StoredBlock)>;

struct Merge<'a> {
    replicator: &'a Replicator,
    container: ContainerId,
    /// The code, if the container is erasure-coded.
    code: Option<Code>,
    /// The local shard number, counted from 1, or 0 for a full replica.
    shard: u32,
    /// The other replicas, each with its shard.
    sources: &'a [(u32, Source<'a>)],
    /// Whether blocks that no source can read are skipped instead of failing the merge.
    skips_lost: bool,
    /// Number of blocks that this merge tried to add.
    attempts: AtomicU64,
    /// Number of blocks that this merge added.
    added: AtomicU64,
}

/// Runs a merge. If it fails, the blocks that were already added are kept.
///
/// # Errors
/// The first error of a source or of a block; the merge continues past it. Errors of the local replica end it.
pub(super) async fn merge(
    replicator: &Replicator,
    container: ContainerId,
    shard: u32,
    sources: &[(u32, Source<'_>)],
    command: &ReplicateContainer,
) -> Result<()> {
    let scheme: Option<Scheme> = (!command.scheme.is_empty()).then(|| command.scheme.parse()).transpose()?;
    let local_shard = replicator.store.shard(container);
    if scheme.is_some() && (shard == 0 || ![0, shard].contains(&local_shard)) {
        let text =
            format!("cannot merge into shard {shard} of container {container}: this datanode has shard {local_shard}");
        return Err(Error::invalid(text));
    }
    let code = scheme.map(|scheme| scheme.code());
    let skips_lost = command.partial;
    let (attempts, added) = Default::default();
    let merge = Merge { replicator, container, code, shard, sources, skips_lost, attempts, added };
    let outcome = merge.run().await;
    let blocks = merge.added.into_inner();
    if blocks > 0 {
        metrics::counter!("ozone_datanode_merged_blocks_total").increment(blocks);
        tracing::info!(%container, blocks, complete = outcome.is_ok(), "merged missing blocks into a replica");
    }
    if merge.attempts.into_inner() > 0 {
        call_store(|done| replicator.store.end_restore(container, blocks > 0, done)).await?;
        let store = replicator.store.clone();
        let saved = tokio::task::spawn_blocking(move || store.save_merge(container)).await;
        saved.map_err(|error| Error::internal(format!("failed to save the manifest after a merge: {error}")))??;
    }
    outcome.map_err(|error| error.context(format_args!("merge replicas of container {container}")))?;
    replicator.store.report_merged(container, command.merge);
    Ok(())
}

impl Merge<'_> {
    async fn run(&self) -> Result<()> {
        let mut reachable: Vec<usize> = (0..self.sources.len()).collect();
        let mut next = Some(0);
        let mut outcome = Ok(());
        while let Some(first) = next {
            let listed = join_all(reachable.iter().map(|index| self.sources[*index].1.list(first))).await;
            let mut pages = Vec::with_capacity(listed.len());
            for (index, page) in reachable.iter().zip(listed) {
                match page {
                    Ok(page) => pages.push((*index, page)),
                    Err(error) => outcome = outcome.and(Err(error)),
                }
            }
            reachable = pages.iter().map(|(index, _)| *index).collect();
            let local = self.replicator.store.list_blocks(self.container, first, PAGE_SIZE as usize)?;
            next = pages.iter().filter_map(|(_, page)| page.next).chain(local.next).min();
            let Difference { deletes, blocks } =
                difference(&local, &pages, next, |index| self.sources[index].0 == self.shard);
            self.replicator.apply_deletes(self.container, &deletes).await?;
            let adds = blocks.into_iter().map(|(block, (local, versions))| self.add(block, local, versions));
            let in_flight = if self.code.is_some() { RECONSTRUCTIONS_MAX } else { BLOCKS_IN_FLIGHT_MAX };
            let mut adds = futures::stream::iter(adds).buffer_unordered(in_flight);
            while let Some(added) = adds.next().await {
                match added {
                    Err(error) if self.skips_lost && is_lost(&error) => {
                        tracing::error!(container = %self.container, %error, "skipping a lost block during a merge");
                    }
                    // The local disk is full, or no source responds: the remaining blocks would fail too.
                    Err(error) if !is_lost(&error) => return Err(error),
                    added => outcome = outcome.and(added),
                }
            }
        }
        outcome
    }

    /// Adds one block, unless it turns out to have been deleted since it was listed.
    async fn add(&self, block: BlockId, local: Option<StoredBlock>, versions: Versions) -> Result<()> {
        let Err(error) = self.obtain(block, local, &versions).await else { return Ok(()) };
        let has_tombstone = |page: BlockPage| page.deleted.iter().any(|range| range.contains(block.local()));
        if has_tombstone(self.replicator.store.list_blocks(self.container, block.local(), 1)?) {
            return Ok(());
        }
        for (index, _) in versions.iter().filter(|_| is_lost(&error)) {
            if has_tombstone(self.sources[*index].1.list(block.local()).await?) {
                return self
                    .replicator
                    .apply_deletes(self.container, &[LocalRange { first: block.local(), count: 1 }])
                    .await;
            }
        }
        Err(error)
    }

    async fn obtain(&self, block: BlockId, local: Option<StoredBlock>, versions: &Versions) -> Result<()> {
        let same_shard = || versions.iter().filter(|(index, _)| self.sources[*index].0 == self.shard);
        let mut outcome = Ok(());
        if let Some((_, newest)) = same_shard().max_by_key(|(_, stored)| stored.epoch) {
            if local.is_some_and(|local| local.epoch == newest.epoch) {
                let text = format!("replicas hold different bytes for block {block} under epoch {}", newest.epoch);
                return Err(Error::new(ErrorCode::Corrupt, text));
            }
            let holders: Vec<usize> =
                same_shard().filter(|(_, stored)| stored == newest).map(|(index, _)| *index).collect();
            outcome = self.fetch(*newest, &holders).await;
            if outcome.is_ok() {
                return Ok(());
            }
        }
        let Some(code) = self.code.filter(|_| local.is_none()) else { return outcome };
        let mut parts = BTreeMap::new();
        for (index, stored) in versions {
            let (number, source) = &self.sources[*index];
            if *number != self.shard && (1..=code.shards() as u32).contains(number) {
                parts.entry(*number).or_insert_with(|| (*number, source.clone(), *stored));
            }
        }
        if parts.len() < code.data() {
            return outcome;
        }
        self.begin_attempt(block).await?;
        reconstruct::restore(self.replicator, code, self.shard, block, parts.into_values().collect()).await?;
        self.added.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    async fn begin_attempt(&self, block: BlockId) -> Result<()> {
        self.attempts.fetch_add(1, Ordering::Relaxed);
        call_store(|done| self.replicator.store.discard_attempt(block, done)).await
    }

    /// Copies a block. If a source fails, the next one continues at the same byte.
    async fn fetch(&self, stored: StoredBlock, holders: &[usize]) -> Result<()> {
        self.begin_attempt(stored.block).await?;
        let mut incoming = IncomingBlock::restoring(self.replicator, stored);
        let mut failure: Option<Error> = None;
        // Try each source twice, because each may be corrupt in a different part of the block.
        for index in holders.iter().chain(holders) {
            let Some(error) = incoming.receive_from(&self.sources[*index].1).await? else {
                incoming.finish().await?;
                self.added.fetch_add(1, Ordering::Relaxed);
                return Ok(());
            };
            // The block counts as lost only if no source was merely unreachable.
            failure = failure.filter(|before| !is_lost(before)).or(Some(error));
        }
        Err(failure.unwrap_or_else(|| Error::internal(format!("block {} has no source", stored.block))))
    }
}

/// The blocks and deletes that the local replica lacks within one page.
#[derive(PartialEq, Eq, Debug)]
struct Difference {
    deletes: Vec<LocalRange>,
    /// Live blocks that are absent, older or different locally, each with the local version if there is one.
    blocks: BTreeMap<BlockId, (Option<StoredBlock>, Versions)>,
}

/// Compares pages that begin at the same number, up to `end`.
///
/// `is_same_shard` returns whether a source stores the same bytes as the local replica.
fn difference(
    local: &BlockPage,
    pages: &[(usize, BlockPage)],
    end: Option<u32>,
    is_same_shard: impl Fn(usize) -> bool,
) -> Difference {
    // The ranges of one page are sorted and do not touch.
    let covers = |page: &BlockPage, first: u32, last: u32| {
        let before = page.deleted.partition_point(|range| range.first <= first);
        before.checked_sub(1).is_some_and(|index| page.deleted[index].contains(last))
    };
    let is_new = |range: &LocalRange| !covers(local, range.first, range.first.saturating_add(range.count.max(1) - 1));
    let mut deletes: Vec<_> = pages.iter().flat_map(|(_, page)| page.deleted.iter().copied()).filter(is_new).collect();
    deletes.sort_unstable_by_key(|range| (range.first, range.count));
    deletes.dedup();
    let mut blocks = BTreeMap::<BlockId, (Option<StoredBlock>, Versions)>::new();
    for (index, page) in pages {
        for stored in page.blocks.iter().take_while(|stored| end.is_none_or(|end| stored.block.local() < end)) {
            let number = stored.block.local();
            let own =
                local.blocks.binary_search_by_key(&stored.block, |own| own.block).ok().map(|index| local.blocks[index]);
            let is_needed = own.is_none_or(|own| is_same_shard(*index) && own.epoch <= stored.epoch && own != *stored);
            let mut all = pages.iter().map(|(_, page)| page).chain([local]);
            if is_needed && !all.any(|page| covers(page, number, number)) {
                blocks.entry(stored.block).or_insert_with(|| (own, Vec::new())).1.push((*index, *stored));
            }
        }
    }
    Difference { deletes, blocks }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a page from blocks as (local ID, epoch) and deletes as (first, count).
    fn page(blocks: &[(u32, u32)], deleted: &[(u32, u32)]) -> BlockPage {
        let container = ContainerId::new(1).unwrap();
        let stored = |&(local, epoch): &(u32, u32)| StoredBlock {
            block: container.block(local).unwrap(),
            epoch,
            length: 10,
            crc32c: 7,
        };
        let deleted = deleted.iter().map(|&(first, count)| LocalRange { first, count }).collect();
        BlockPage { blocks: blocks.iter().map(stored).collect(), deleted, ..BlockPage::default() }
    }

    #[test]
    fn the_difference_is_the_union_of_blocks_minus_the_union_of_deletes() {
        let local = page(&[(1, 1), (2, 1), (3, 2), (8, 1)], &[(4, 2)]);
        let pages = [
            (0, page(&[(1, 1), (2, 2), (3, 1), (4, 1), (6, 1), (7, 1), (20, 1)], &[(5, 1)])),
            (1, page(&[(6, 1), (9, 1)], &[(7, 2)])),
        ];
        let needed = |end, is_same_shard| {
            let found = difference(&local, &pages, end, |_| is_same_shard);
            assert_eq!(found.deletes, [LocalRange { first: 7, count: 2 }]);
            found.blocks.iter().map(|(block, (_, versions))| (block.local(), versions.len())).collect::<Vec<_>>()
        };
        assert_eq!(needed(None, true), [(2, 1), (6, 2), (9, 1), (20, 1)]);
        assert_eq!(needed(Some(9), true), [(2, 1), (6, 2)], "the rest belongs to the next page");
        assert_eq!(needed(None, false), [(6, 2), (9, 1), (20, 1)], "other shards have other bytes");
    }
}
