//! Recounts the [owners](crate::core::blocks::owners) of some blocks exactly, and corrects their counts.
//!
//! A correction is a difference. Every command changes a block's counts together with its owners, except that it cannot
//! lower a count of zero. A late correction therefore never lowers a count below the number of owners.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_common::id::{BlockId, BucketId, DirectoryId};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Read, Result, Table};
use ozone_proto::om::v1::FsckCounter;

use super::rows;
use super::usage::corrected;
use super::walk::{Bucket, Reference, walk};
use crate::core::CoreError;
use crate::core::transaction::Tx;
use crate::migrate;
use crate::tables::copied::{self, CopiedRow};
use crate::tables::deleted::{self, DeletedRow};
use crate::tables::key::{Slice, replication_of};
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::pinned::{self, PinnedRow};
use crate::tables::shared::{Lineage, SharedRow};
use crate::tables::upload::UploadId;
use crate::tables::{self, bucket, encode};

/// The memory that the recount of a block takes, in bytes.
pub(crate) const RECOUNT_BYTES: usize = 512;

/// A stored number and the result of its recount.
#[derive(Clone, Copy, Debug, Default)]
pub struct Count {
    recorded: u64,
    actual: u64,
}

impl Count {
    pub(crate) const fn is_wrong(self) -> bool {
        self.recorded != self.actual
    }

    /// Adds the error of this count to the number's current value.
    fn correct(self, current: u64) -> u64 {
        corrected(current, i128::from(self.actual) - i128::from(self.recorded))
    }

    fn finding(self, owner: String, name: &str) -> Option<FsckCounter> {
        self.is_wrong().then(|| FsckCounter { owner, name: name.into(), recorded: self.recorded, actual: self.actual })
    }
}

/// A block with a wrong count, or one that was freed although a row owns it.
#[derive(Clone, Debug)]
pub struct Miscount {
    pub(crate) block: BlockId,
    /// The block's length after replication.
    block_bytes: u64,
    copies: Count,
    /// The lineages whose counts are wrong.
    restores: Vec<(Lineage, Count)>,
    /// The rows of `deleted` and `pinned` that have the block.
    freed_in: Vec<(Table, Bytes)>,
}

impl Miscount {
    /// Returns the wrong counters.
    pub(crate) fn findings(&self) -> Vec<FsckCounter> {
        let owner = format!("block {}", self.block);
        let deletes = Count { recorded: self.freed_in.len() as u64, actual: 0 };
        let mut found =
            vec![deletes.finding(owner.clone(), "queuedDeletes"), self.copies.finding(owner.clone(), "copies")];
        for (lineage, count) in &self.restores {
            found.push(count.finding(format!("{owner} in bucket {}", lineage.bucket), "restores"));
        }
        found.into_iter().flatten().collect()
    }
}

/// What the rows say about one block.
#[derive(Default)]
struct Recount {
    slices: u64,
    copies: u64,
    /// The lineages that have a row, or may lack one. `actual` is the number of slices, or 0 if the row is never read.
    lineages: BTreeMap<Lineage, Count>,
    /// The block's length after replication, if a key has its slice.
    block_bytes: Option<u64>,
    /// The upload of the first part that has the block, and the block's length.
    part: Option<((BucketId, UploadId), u64)>,
    freed_in: Vec<(Table, Bytes)>,
}

impl Recount {
    fn add_owner(&mut self, bucket: Bucket, slice: &Slice) {
        self.slices += 1;
        let lineage = Lineage::of(bucket.id, slice);
        // Only a restore gives a lineage a second owner.
        if bucket.has_restores {
            self.lineages.entry(lineage).or_default().actual += 1;
        }
    }

    /// Chooses the right counts that differ least from the stored ones.
    fn into_miscount(self, block: BlockId, block_bytes: u64) -> Option<Miscount> {
        let most = |count: &Count| count.actual.saturating_sub(1);
        let kept = |count: &Count| count.recorded.min(most(count));
        let needed = self.slices.saturating_sub(1) - self.lineages.values().map(kept).sum::<u64>();
        let mut copies = Count { recorded: self.copies, actual: needed };
        let mut restores = Vec::new();
        for (lineage, count) in self.lineages {
            let added = copies.actual.saturating_sub(copies.recorded).min(most(&count) - kept(&count));
            copies.actual -= added;
            let count = Count { actual: kept(&count) + added, ..count };
            restores.extend(count.is_wrong().then_some((lineage, count)));
        }
        let is_wrong = copies.is_wrong() || !restores.is_empty() || !self.freed_in.is_empty();
        is_wrong.then_some(Miscount { block, block_bytes, copies, restores, freed_in: self.freed_in })
    }
}

/// Scans all rows, and returns those of `blocks` whose counts are wrong. `view` must be a snapshot.
pub(crate) fn recount(view: &dyn Read, blocks: &[BlockId]) -> Result<Vec<Miscount>> {
    let mut counts: BTreeMap<u64, Recount> = blocks.iter().map(|block| (block.get(), Recount::default())).collect();
    // A part does not record its replication, but its key does.
    let mut uploads: BTreeMap<(BucketId, UploadId), Option<Replication>> = BTreeMap::new();
    walk(view, |table, reference| {
        match reference {
            Reference::Restores(_, lineage, recorded) => {
                if let Some(count) = counts.get_mut(&lineage.block) {
                    count.lineages.insert(lineage, Count { recorded, actual: 0 });
                }
            }
            Reference::Copies(block, row) => _ = counts.entry(block).and_modify(|count| count.copies = row.copies),
            Reference::Part(bucket, upload, row) => {
                for slice in &row.slices {
                    let Some(count) = counts.get_mut(&slice.block) else { continue };
                    count.add_owner(bucket, slice);
                    let (upload, _) = count.part.get_or_insert(((bucket.id, upload), slice.length_in(row.length)));
                    uploads.insert(*upload, None);
                }
            }
            Reference::Key { bucket, owned: Some(row), .. } => {
                if let Some(upload) = row.upload_id()? {
                    uploads.entry((bucket.id, upload)).and_modify(|found| *found = Some(row.replication()));
                }
                for slice in &row.content.slices {
                    let Some(count) = counts.get_mut(&slice.block) else { continue };
                    count.add_owner(bucket, slice);
                    count.block_bytes = Some(row.replication().stored(slice.length_in(row.content.length)));
                }
            }
            Reference::Freed(row_key, spans) => {
                for span in spans {
                    let within = counts.range_mut(span.first..span.first.saturating_add(span.count()));
                    for (_, count) in within.filter(|(_, count)| count.slices != 0) {
                        count.freed_in.push((table, Bytes::copy_from_slice(row_key)));
                    }
                }
            }
            Reference::Key { owned: None, .. } | Reference::Granted(..) => {}
        }
        Ok(())
    })?;
    let mut wrong = Vec::new();
    for (block, count) in blocks.iter().filter_map(|block| Some((*block, counts.remove(&block.get())?))) {
        let block_bytes = match (count.block_bytes, count.part) {
            (None, Some((upload, length))) => match uploads.get(&upload).copied().flatten() {
                Some(replication) => replication.stored(length),
                None => replication_of(bucket::by_id(view, upload.0)?.map_or(0, |row| row.replication)).stored(length),
            },
            (bytes, _) => bytes.unwrap_or(0),
        };
        wrong.extend(count.into_miscount(block, block_bytes));
    }
    Ok(wrong)
}

/// Compares the counter of the bytes that copies save with their rows. `view` must be a snapshot.
pub(crate) fn recount_copied_bytes(view: &dyn Read) -> Result<Count> {
    let mut saved = rows::<CopiedRow>(view, copied::TABLE, &[])?.map(|entry| entry.map(|(_, row)| row.saved_bytes()));
    let actual = saved.try_fold(0, |sum: u64, bytes| bytes.map(|bytes| sum.saturating_add(bytes)))?;
    Ok(Count { recorded: meta::get(view, GlobalCounter::CopiedBytes)?, actual })
}

/// Returns the finding of [`recount_copied_bytes`], if there is one.
pub(crate) fn check_copied_bytes(view: &dyn Read) -> Result<Option<FsckCounter>> {
    Ok(recount_copied_bytes(view)?.finding("cluster".to_owned(), "copiedBytes"))
}

pub(super) fn correct_copied_bytes(tx: &mut Tx<'_>, count: Count) -> Result<()> {
    let bytes = count.correct(meta::get(tx.view, GlobalCounter::CopiedBytes)?);
    meta::put(&mut tx.batch, GlobalCounter::CopiedBytes, bytes);
    Ok(())
}

/// Corrects the counts of blocks, which are sorted, and cancels as many of their deletes as fit into the command.
pub(super) fn correct(tx: &mut Tx<'_>, miscounts: &[Miscount]) -> std::result::Result<(), CoreError> {
    let mut freed: BTreeMap<&(Table, Bytes), Vec<u64>> = BTreeMap::new();
    for Miscount { block, block_bytes, copies, restores, freed_in } in miscounts {
        if copies.is_wrong() {
            if !migrate::shares_copies(tx.stamp.layout) {
                let text =
                    format!("cannot correct the owners of block {block}: run `ozone admin upgrade finalize` first");
                return Err(Error::new(ErrorCode::PreconditionFailed, text).into());
            }
            tx.owners.change_copies(tx.view, block.get(), *block_bytes, |current| copies.correct(current))?;
        }
        for (lineage, count) in restores {
            let old = tx.owners.lineage(tx.view, *lineage)?;
            let extra_owners = count.correct(old.extra_owners);
            let bytes = extra_owners.saturating_mul(*block_bytes);
            if bucket::by_id(tx.view, lineage.bucket)?.is_some() {
                let usage = tx.usage(lineage.bucket, DirectoryId::ROOT)?;
                usage.shared_bytes = usage.shared_bytes.saturating_add(bytes).saturating_sub(old.bytes);
            }
            tx.owners.set_lineage(*lineage, SharedRow { extra_owners, bytes, ..old });
        }
        freed_in.iter().for_each(|row| freed.entry(row).or_default().push(block.get()));
    }
    for ((table, row_key), mut blocks) in freed {
        blocks.dedup();
        if !tx.is_full() {
            cancel_deletes(tx, *table, row_key, &blocks)?;
        }
    }
    Ok(())
}

/// Takes sorted blocks out of a row of `deleted` or `pinned`, if it still exists. Its bytes stay counted until it ends.
fn cancel_deletes(tx: &mut Tx<'_>, table: Table, row_key: &Bytes, blocks: &[u64]) -> Result<()> {
    if table == pinned::TABLE {
        if let Some(row) = tables::get::<PinnedRow>(tx.view, table, row_key)? {
            let (ranges, _) = deleted::split_off(&row.ranges, blocks);
            tx.batch.put(table, row_key.clone(), encode(&PinnedRow { ranges, ..row }));
        }
    } else if let Some(row) = tables::get::<DeletedRow>(tx.view, table, row_key)? {
        let (ranges, _) = deleted::split_off(&row.ranges, blocks);
        match ranges.is_empty() {
            true => tx.batch.delete(table, row_key.clone()),
            false => tx.batch.put(table, row_key.clone(), encode(&DeletedRow { ranges, ..row })),
        }
    }
    Ok(())
}
