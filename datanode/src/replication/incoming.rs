//! Receives one block from a source, or from several sources in turn.

use ozone_common::{Error, Result};

use super::source::{Chunk, Source};
use super::{Replicator, call_store, call_store_with_retry};
use crate::store::{Durability, OpenBlock, PutSmall, StoredBlock, Writer};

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
        let mut chunks = match source.start_read(&self.stored, self.received, self.stored.length - self.received).await
        {
            Ok(chunks) => chunks,
            Err(error) => return Ok(Some(error)),
        };
        while self.received < self.stored.length {
            match chunks.next().await {
                Ok(chunk) => self.store(chunk).await?,
                Err(error) => return Ok(Some(error)),
            }
        }
        Ok(None)
    }

    async fn store(&mut self, chunk: Chunk) -> Result<()> {
        let store = &self.replicator.store;
        let StoredBlock { block, epoch, length, .. } = self.stored;
        let end = (chunk.offset + chunk.data.len() as u64) as u32;
        let durability = Durability::Memory;
        if chunk.data.len() == length as usize && self.is_restore {
            let stored = &self.stored;
            call_store_with_retry(|done| store.restore_whole(stored, chunk.crcs.clone(), chunk.data.clone(), done))
                .await?;
        } else if chunk.data.len() == length as usize {
            let put =
                || PutSmall { block, epoch, new_replica: Default::default(), durability, crcs: chunk.crcs.clone() };
            call_store_with_retry(|done| store.put_small(put(), chunk.data.clone(), done)).await?;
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
            call_store(|done| writer.append(chunk.offset, chunk.crcs, chunk.data, done)).await?;
        }
        self.received = end;
        Ok(())
    }

    /// Makes the block final. All its bytes must have been received.
    pub async fn finish(mut self) -> Result<()> {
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
