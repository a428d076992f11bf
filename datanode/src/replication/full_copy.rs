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
//! LIMIT: [`READS_MAX`] blocks at a time.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::scm::v1::ReplicateContainer;

use super::incoming::Incoming;
use super::source::{Source, check_gone};
use super::{Copier, READS_MAX, REST};
use crate::store::{BlockPage, LocalRange, StoredBlock};

/// The copy fails once every source has failed this many times without any progress in between.
const ROUNDS: usize = 3;
/// The same limit if the sources become unreachable while a block is read. It is enough for a datanode to restart.
const ROUNDS_AWAY: usize = 30;

/// Copies the replica, or the shard, that each of `sources` has. There is at least one source.
pub(super) async fn copy(copier: &Copier, sources: &[&Source<'_>], command: &ReplicateContainer) -> Result<()> {
    let copy = Copy { copier, sources, turn: AtomicUsize::new(0) };
    let container = sources[0].container;
    // The import first removes the local replica, so check beforehand that a source can supply a new one.
    copy.list(0).await?;
    copier.import(container, command, copy.import()).await
}

struct Copy<'a> {
    copier: &'a Copier,
    sources: &'a [&'a Source<'a>],
    /// Selects the current source. It is incremented when that source fails.
    turn: AtomicUsize,
}

/// The failures since the last progress.
#[derive(Default)]
struct Failures {
    count: usize,
    /// Whether a block was being read, and every failure was an unreachable source rather than a refusal.
    is_interrupted: bool,
}

impl<'a> Copy<'a> {
    /// Returns the current source and the cursor value that selected it.
    fn source(&self) -> (&'a Source<'a>, usize) {
        let turn = self.turn.load(Ordering::Relaxed);
        (self.sources[turn % self.sources.len()], turn)
    }

    /// Switches to the next source. Returns `error` if all sources have failed too often.
    async fn pass_on(&self, turn: usize, failures: &mut Failures, error: Error) -> Result<()> {
        failures.count += 1;
        failures.is_interrupted &= matches!(error.code, ErrorCode::Unavailable | ErrorCode::ShuttingDown);
        let rounds = if failures.is_interrupted { ROUNDS_AWAY } else { ROUNDS };
        let count = self.sources.len();
        if failures.count >= rounds * count {
            return Err(error);
        }
        // A concurrent read may already have switched.
        if self.turn.compare_exchange(turn, turn + 1, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            let source = self.sources[turn % count];
            tracing::warn!(
                container = %source.container,
                source = %source.target,
                %error,
                "a replication source failed; trying the next one"
            );
        }
        if failures.count.is_multiple_of(count) {
            tokio::time::sleep(REST).await;
        }
        Ok(())
    }

    /// Lists a page of blocks from a source that has not lost any.
    async fn list(&self, first: u32) -> Result<BlockPage> {
        let mut failures = Failures::default();
        loop {
            let (source, turn) = self.source();
            let error = match source.list(first).await {
                Ok(page) if !page.is_damaged => return Ok(page),
                Ok(_) => {
                    let text = format!("the source replica of container {} may have lost blocks", source.container);
                    Error::new(ErrorCode::Corrupt, text)
                }
                Err(error) => error,
            };
            self.pass_on(turn, &mut failures, error).await?;
        }
    }

    /// Returns the container's current deleted ranges, from any source.
    async fn deleted(&self) -> Result<Vec<LocalRange>> {
        let mut failures = Failures::default();
        loop {
            let (source, turn) = self.source();
            match source.deleted().await {
                Ok(deleted) => return Ok(deleted),
                Err(error) => self.pass_on(turn, &mut failures, error).await?,
            }
        }
    }

    async fn import(&self) -> Result<Option<String>> {
        let container = self.sources[0].container;
        let (mut next, mut gone) = (Some(0), Vec::new());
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
            let mut fetched = futures::stream::iter(blocks).buffer_unordered(READS_MAX);
            while let Some(outcome) = fetched.next().await {
                gone.extend(outcome?);
            }
            next = page.next;
        }
        let deleted = self.deleted().await?;
        check_gone(container, &gone, &deleted)?;
        self.copier.delete(container, &deleted).await?;
        Ok(None)
    }

    /// Reads a block from the sources and stores it locally.
    async fn fetch(&self, stored: &StoredBlock) -> Result<()> {
        let (mut failures, mut incoming) =
            (Failures { count: 0, is_interrupted: true }, Incoming::new(self.copier, *stored));
        loop {
            let ((source, turn), before) = (self.source(), incoming.at);
            let Some(error) = incoming.take_from(source).await? else { return incoming.finish().await };
            if incoming.at > before {
                failures.count = 0;
            }
            if matches!(error.code, ErrorCode::BlockNotFound | ErrorCode::BlockDeleted) {
                return Err(error);
            }
            self.pass_on(turn, &mut failures, error).await?;
        }
    }
}
