//! Receives one block from a source, or from several sources in turn.
//!
//! The block is requested in short ranges, so that the bandwidth limit applies to the link. Each range is stored as a
//! whole, which keeps it contiguous on the disk.

use futures::future::join_all;
use ozone_common::{Error, ErrorCode, Result};

use super::source::{Chunk, Source};
use super::{Replicator, call_store, call_store_with_retry, finish_call, start_call};
use crate::store::{Durability, OpenBlock, PutSmall, StoredBlock, Writer};

/// The size of the ranges in which a block is requested.
const RANGE_BYTES: u32 = 4 << 20;
/// LIMIT: maximum number of bytes that one task requests from one source at a time.
pub(super) const IN_FLIGHT_BYTES_MAX: u32 = 2 * RANGE_BYTES;

/// Checks that `source` can supply all of a block, unless the block has been deleted. Stores nothing.
pub(super) async fn verify(source: &Source<'_>, stored: StoredBlock) -> Result<()> {
    let permits = source.in_flight.acquire_many(stored.length.min(RANGE_BYTES));
    let _permits = permits.await.expect("the semaphore is never closed");
    for offset in (0..stored.length).step_by(RANGE_BYTES as usize) {
        match source.read(&stored, offset, RANGE_BYTES.min(stored.length - offset)).await {
            Err(error) if error.code == ErrorCode::BlockDeleted => break,
            read => drop(read?),
        }
    }
    Ok(())
}

/// A block that is being received. Dropping it before it is complete abandons the block.
pub(super) struct IncomingBlock<'a> {
    replicator: &'a Replicator,
    stored: StoredBlock,
    /// Set if the block arrives in several chunks.
    writer: Option<Writer>,
    /// Number of bytes stored so far.
    pub received: u32,
    /// Whether the block is added to a closed replica instead of one that is being imported.
    is_restore: bool,
}

impl<'a> IncomingBlock<'a> {
    pub fn new(replicator: &'a Replicator, stored: StoredBlock) -> Self {
        Self { replicator, stored, writer: None, received: 0, is_restore: false }
    }

    /// Returns a block that a merge adds to the closed replica.
    pub fn restoring(replicator: &'a Replicator, stored: StoredBlock) -> Self {
        Self { replicator, stored, writer: None, received: 0, is_restore: true }
    }

    /// Reads the rest of the block from `source`. Returns the source's error if the block is still incomplete.
    ///
    /// # Errors
    /// Fails only if the local store fails.
    pub async fn receive_from(&mut self, source: &Source<'_>) -> Result<Option<Error>> {
        let permits = source.in_flight.acquire_many(self.stored.length.min(RANGE_BYTES));
        let _permits = permits.await.expect("the semaphore is never closed");
        while self.received < self.stored.length {
            let mut chunks = Vec::new();
            let read = self.read_range(source, &mut chunks).await;
            self.store(chunks).await?;
            if let Err(error) = read {
                return Ok(Some(error));
            }
        }
        Ok(None)
    }

    /// Reads the next range into `chunks`. After an error, they are the intact start of the range.
    async fn read_range(&self, source: &Source<'_>, chunks: &mut Vec<Chunk>) -> Result<()> {
        let length = (RANGE_BYTES - self.received % RANGE_BYTES).min(self.stored.length - self.received);
        let mut stream = source.start_read(&self.stored, self.received, length).await?;
        while chunks.last().is_none_or(|chunk| chunk.end() < self.received + length) {
            chunks.push(stream.next().await?);
        }
        Ok(())
    }

    async fn store(&mut self, chunks: Vec<Chunk>) -> Result<()> {
        let store = &self.replicator.store;
        let StoredBlock { block, epoch, length, .. } = self.stored;
        let Some(last) = chunks.last() else { return Ok(()) };
        let end = last.end();
        let durability = Durability::Memory;
        if last.data.len() == length as usize && self.is_restore {
            let stored = &self.stored;
            call_store_with_retry(|done| store.restore_whole(stored, last.crcs.clone(), last.data.clone(), done))
                .await?;
        } else if last.data.len() == length as usize {
            let put =
                || PutSmall { block, epoch, new_replica: Default::default(), durability, crcs: last.crcs.clone() };
            call_store_with_retry(|done| store.put_small(put(), last.data.clone(), done)).await?;
        } else {
            let writer = match &mut self.writer {
                Some(writer) => writer,
                none if self.is_restore => none.insert(store.restore_block(block, epoch)?),
                none => none.insert(store.open_block(OpenBlock {
                    block,
                    epoch,
                    new_replica: Default::default(),
                    durability,
                })?),
            };
            let append = |chunk: Chunk| start_call(|done| writer.append(chunk.offset, chunk.crcs, chunk.data, done));
            let appends: Vec<_> = chunks.into_iter().map(append).collect();
            join_all(appends.into_iter().map(finish_call)).await.into_iter().collect::<Result<()>>()?;
        }
        self.received = end;
        Ok(())
    }

    /// Makes the block final. All its bytes must have been received.
    pub async fn finish(mut self) -> Result<()> {
        debug_assert!(self.received >= self.stored.length, "block {} must be complete", self.stored.block);
        match self.writer.take() {
            Some(writer) => call_store(|done| writer.finish(self.stored.length.into(), done)).await,
            None => Ok(()),
        }
    }
}

impl Drop for IncomingBlock<'_> {
    fn drop(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.abandon();
        }
    }
}
