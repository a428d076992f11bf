//! Receives one block from a source, or from several sources in turn.

use ozone_common::{Error, Result};

use super::source::{Piece, Source};
use super::{Copier, answered, patiently};
use crate::store::{Durability, OpenBlock, PutSmall, StoredBlock, Writer};

/// A block that is being received. Dropping it before it is complete abandons the block.
pub(super) struct Incoming<'a> {
    copier: &'a Copier,
    stored: StoredBlock,
    /// Set if the block arrives in several chunks.
    writer: Option<Writer>,
    /// Number of bytes stored so far.
    pub at: u32,
    /// Whether the block is added to a closed replica instead of one that is being imported.
    restores: bool,
}

impl<'a> Incoming<'a> {
    pub fn new(copier: &'a Copier, stored: StoredBlock) -> Self {
        Self { copier, stored, writer: None, at: 0, restores: false }
    }

    /// Returns a block that a merge adds to the closed replica.
    pub fn restoring(copier: &'a Copier, stored: StoredBlock) -> Self {
        Self { copier, stored, writer: None, at: 0, restores: true }
    }

    /// Reads the rest of the block from `source`. Returns the source's error if the block is still incomplete.
    ///
    /// # Errors
    /// Fails only if the local store fails.
    pub async fn take_from(&mut self, source: &Source<'_>) -> Result<Option<Error>> {
        let mut pieces = match source.begin(&self.stored, self.at, self.stored.length - self.at).await {
            Ok(pieces) => pieces,
            Err(error) => return Ok(Some(error)),
        };
        while self.at < self.stored.length {
            match pieces.next().await {
                Ok(piece) => self.store(piece).await?,
                Err(error) => return Ok(Some(error)),
            }
        }
        Ok(None)
    }

    async fn store(&mut self, piece: Piece) -> Result<()> {
        let store = &self.copier.store;
        let StoredBlock { block, epoch, length, .. } = self.stored;
        let end = (piece.offset + piece.data.len() as u64) as u32;
        let durability = Durability::Memory;
        if piece.data.len() == length as usize && self.restores {
            let stored = &self.stored;
            patiently(|done| store.restore_whole(stored, piece.crcs.clone(), piece.data.clone(), done)).await?;
        } else if piece.data.len() == length as usize {
            let put = || PutSmall { block, epoch, new: Default::default(), durability, crcs: piece.crcs.clone() };
            patiently(|done| store.put_small(put(), piece.data.clone(), done)).await?;
        } else {
            let writer = match &mut self.writer {
                Some(writer) => writer,
                none if self.restores => none.insert(store.restore_block(block, epoch)?),
                none => {
                    none.insert(store.open_block(OpenBlock { block, epoch, new: Default::default(), durability })?)
                }
            };
            answered(|done| writer.append(piece.offset, piece.crcs, piece.data, done)).await?;
        }
        self.at = end;
        Ok(())
    }

    /// Makes the block final. All its bytes must have been received.
    pub async fn finish(mut self) -> Result<()> {
        match self.writer.take() {
            Some(writer) => answered(|done| writer.finish(self.stored.length.into(), done)).await,
            None => Ok(()),
        }
    }
}

impl Drop for Incoming<'_> {
    fn drop(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.abandon();
        }
    }
}
