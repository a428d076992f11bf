//! A replica as other nodes have it.
//!
//! ```text
//!  pages of blocks ─▶ those not here are read, verified and stored ─▶ what was deleted meanwhile ─▶ closed, reported with its digest
//! ```
//! Where a source fails, the next one goes on in the middle of what is being read; so a copy is made even where each source has lost something else.
//! Where none can be reached they are waited for, and the copy goes on at the byte where it was.
//! The SCM compares digests before it counts a copy.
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

/// All sources are given up once each failed so often with nothing between.
const ROUNDS: usize = 3;
/// The same where they are out of reach in the middle of a block: enough for a datanode to start again.
const ROUNDS_AWAY: usize = 30;

/// Copies the replica, or the shard, that each of `sources` has. There is at least one source.
pub(super) async fn copy(copier: &Copier, sources: &[&Source<'_>], command: &ReplicateContainer) -> Result<()> {
    let copy = Copy { copier, sources, turn: AtomicUsize::new(0) };
    let container = sources[0].container;
    // What is here goes first: not before there is somebody who gives another.
    copy.list(0).await?;
    copier.import(container, command, copy.import()).await
}

struct Copy<'a> {
    copier: &'a Copier,
    sources: &'a [&'a Source<'a>],
    /// Counts up where a source failed: the next one is asked from then on.
    turn: AtomicUsize,
}

/// What failed since something last succeeded.
#[derive(Default)]
struct Failures {
    count: usize,
    /// Bytes were on their way, and no source said that it cannot give them.
    is_interrupted: bool,
}

impl<'a> Copy<'a> {
    /// Whom to ask, and in which turn that is.
    fn source(&self) -> (&'a Source<'a>, usize) {
        let turn = self.turn.load(Ordering::Relaxed);
        (self.sources[turn % self.sources.len()], turn)
    }

    /// Passes on to the next source, or gives `error` back where all failed.
    async fn pass_on(&self, turn: usize, failures: &mut Failures, error: Error) -> Result<()> {
        failures.count += 1;
        failures.is_interrupted &= matches!(error.code, ErrorCode::Unavailable | ErrorCode::ShuttingDown);
        let rounds = if failures.is_interrupted { ROUNDS_AWAY } else { ROUNDS };
        let count = self.sources.len();
        if failures.count >= rounds * count {
            return Err(error);
        }
        // Others may have passed on before.
        if self.turn.compare_exchange(turn, turn + 1, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            let source = self.sources[turn % count];
            tracing::warn!(container = %source.container, source = %source.target, %error, "a copy goes on without its source");
        }
        if failures.count.is_multiple_of(count) {
            tokio::time::sleep(REST).await;
        }
        Ok(())
    }

    /// A page of blocks, of one that has lost none.
    async fn list(&self, first: u32) -> Result<BlockPage> {
        let mut failures = Failures::default();
        loop {
            let (source, turn) = self.source();
            let error = match source.list(first).await {
                Ok(page) if !page.is_damaged => return Ok(page),
                Ok(_) => {
                    let text = format!("the replica of container {} there may have lost blocks", source.container);
                    Error::new(ErrorCode::Corrupt, text)
                }
                Err(error) => error,
            };
            self.pass_on(turn, &mut failures, error).await?;
        }
    }

    /// What was deleted of the container by now.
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
                    // Deleted since it was listed: the deletes will say so.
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

    /// Reads a block and stores it.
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
