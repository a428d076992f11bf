//! Copies a replica from datanodes that have the same replica or shard.
//!
//! ```text
//!  list a page of blocks ─▶ read, verify and store each block ─▶ apply deletes ─▶ close and report the digest
//! ```
//!
//! If a source fails, the next source continues from the same byte. The copy therefore succeeds even if every source
//! has lost a different part. If no source is reachable, the copy waits and then resumes. The SCM compares digests
//! before it counts the new replica.
//!
//! LIMIT: [`BLOCKS_IN_FLIGHT_MAX`] blocks at a time.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::scm::v1::ReplicateContainer;

use super::incoming::IncomingBlock;
use super::source::{Source, check_missing_were_deleted};
use super::{BLOCKS_IN_FLIGHT_MAX, Replicator, SOURCE_RETRY_DELAY};
use crate::store::{BlockPage, LocalRange, StoredBlock};

/// The copy fails once every source has failed this many times without any progress in between.
const ATTEMPTS_MAX: usize = 3;
/// The same limit if the sources become unreachable while a block is read. It is enough for a datanode to restart.
const UNREACHABLE_ATTEMPTS_MAX: usize = 30;

/// Copies the replica, or the shard, that each of `sources` has. There is at least one source.
pub(super) async fn copy(replicator: &Replicator, sources: &[&Source<'_>], command: &ReplicateContainer) -> Result<()> {
    let copy = CopyTask { replicator, sources, cursor: AtomicUsize::new(0) };
    let container = sources[0].container;
    // The import first removes the local replica, so check beforehand that a source can supply a new one.
    copy.list(0).await?;
    replicator.import(container, command, copy.import()).await
}

struct CopyTask<'a> {
    replicator: &'a Replicator,
    sources: &'a [&'a Source<'a>],
    /// Selects the current source. It is incremented when that source fails.
    cursor: AtomicUsize,
}

/// The failures since the last progress.
#[derive(Default)]
struct Failures {
    count: usize,
    /// Whether a block was being read, and every failure was an unreachable source rather than a refusal.
    is_interrupted: bool,
}

impl<'a> CopyTask<'a> {
    /// Returns the current source and the cursor value that selected it.
    fn current_source(&self) -> (&'a Source<'a>, usize) {
        let cursor = self.cursor.load(Ordering::Relaxed);
        (self.sources[cursor % self.sources.len()], cursor)
    }

    /// Switches to the next source. Returns `error` if all sources have failed too often.
    async fn fail_over(&self, cursor: usize, failures: &mut Failures, error: Error) -> Result<()> {
        failures.count += 1;
        failures.is_interrupted &= matches!(error.code, ErrorCode::Unavailable | ErrorCode::ShuttingDown);
        let attempts_max = if failures.is_interrupted { UNREACHABLE_ATTEMPTS_MAX } else { ATTEMPTS_MAX };
        let count = self.sources.len();
        if failures.count >= attempts_max * count {
            return Err(error);
        }
        // A concurrent read may already have switched.
        if self.cursor.compare_exchange(cursor, cursor + 1, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            let source = self.sources[cursor % count];
            tracing::warn!(
                container = %source.container,
                source = %source.target,
                %error,
                "a replication source failed; trying the next one"
            );
        }
        if failures.count.is_multiple_of(count) {
            tokio::time::sleep(SOURCE_RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Lists a page of blocks from a source that has not lost any.
    async fn list(&self, first: u32) -> Result<BlockPage> {
        let mut failures = Failures::default();
        loop {
            let (source, cursor) = self.current_source();
            let error = match source.list(first).await {
                Ok(page) if !page.may_have_lost_blocks => return Ok(page),
                Ok(_) => {
                    let text = format!("the source replica of container {} may have lost blocks", source.container);
                    Error::new(ErrorCode::Corrupt, text)
                }
                Err(error) => error,
            };
            self.fail_over(cursor, &mut failures, error).await?;
        }
    }

    /// Returns the container's current deleted ranges, from any source.
    async fn deleted_ranges(&self) -> Result<Vec<LocalRange>> {
        let mut failures = Failures::default();
        loop {
            let (source, cursor) = self.current_source();
            match source.deleted_ranges().await {
                Ok(deleted) => return Ok(deleted),
                Err(error) => self.fail_over(cursor, &mut failures, error).await?,
            }
        }
    }

    async fn import(&self) -> Result<Option<String>> {
        let container = self.sources[0].container;
        let mut next = Some(0);
        let mut missing = Vec::new();
        while let Some(first) = next {
            let page = self.list(first).await?;
            let blocks = page.blocks.into_iter().map(|block| async move {
                match self.fetch(&block).await {
                    // The block was probably deleted after it was listed. That is checked below.
                    Err(error) if matches!(error.code, ErrorCode::BlockNotFound | ErrorCode::BlockDeleted) => {
                        Ok(Some(block.block.local()))
                    }
                    outcome => outcome.map(|()| None),
                }
            });
            let mut fetched = futures::stream::iter(blocks).buffer_unordered(BLOCKS_IN_FLIGHT_MAX);
            while let Some(outcome) = fetched.next().await {
                missing.extend(outcome?);
            }
            next = page.next;
        }
        let deleted = self.deleted_ranges().await?;
        check_missing_were_deleted(container, &missing, &deleted)?;
        self.replicator.apply_deletes(container, &deleted).await?;
        Ok(None)
    }

    /// Reads a block from the sources and stores it locally.
    async fn fetch(&self, stored: &StoredBlock) -> Result<()> {
        let mut failures = Failures { count: 0, is_interrupted: true };
        let mut incoming = IncomingBlock::new(self.replicator, *stored);
        loop {
            let (source, cursor) = self.current_source();
            let before = incoming.received;
            let Some(error) = incoming.receive_from(source).await? else { return incoming.finish().await };
            if incoming.received > before {
                failures.count = 0;
            }
            if matches!(error.code, ErrorCode::BlockNotFound | ErrorCode::BlockDeleted) {
                return Err(error);
            }
            self.fail_over(cursor, &mut failures, error).await?;
        }
    }
}
