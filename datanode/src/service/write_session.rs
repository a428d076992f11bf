//! Tracks the blocks that one connection has open, and the order of their chunks. Does no I/O.
//!
//! ```text
//!   open ──▶ chunk at 0 ──▶ chunk at the end so far … ──▶ finish at the length sent
//!     └──────────┴─────────────────┴──▶ abandoned, or the connection ends
//! ```
//!
//! Invariants:
//! - A block has one writer: the connection that opened it.
//! - Its chunks have no gaps and do not overlap, and only the last one may end within a checksum window.
//! - A block never exceeds the length that its token allows.
//! - The number of open blocks is limited.
//!
//! A chunk is validated when it arrives, while earlier chunks may still be in flight to the disk. The store therefore
//! validates it again against the stored data, and rejects a chunk that follows a failed one.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use ozone_common::id::BlockId;
use ozone_common::limits::{BLOCK_LENGTH_MAX, BYTES_PER_CHECKSUM};
use ozone_common::{Error, ErrorCode, Result};

/// A block that is open on this connection. `W` is the store's writer for it.
struct Open<W> {
    writer: W,
    length: u64,
    length_max: u64,
}

/// All blocks that are open on a connection.
pub(crate) struct WriteSession<W> {
    open: BTreeMap<BlockId, Open<W>>,
    open_blocks_max: usize,
}

impl<W> WriteSession<W> {
    /// Creates the session of a new connection.
    pub fn new(open_blocks_max: usize) -> Self {
        Self { open: BTreeMap::new(), open_blocks_max }
    }

    /// Returns whether no block is open.
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Checks that `block` may be opened. Call it before opening the block in the store.
    ///
    /// # Errors
    /// `InvalidBlock` if the block is already open on this connection. `Overloaded` if too many blocks are open.
    pub fn check_open(&self, block: BlockId) -> Result<()> {
        if self.open.contains_key(&block) {
            return Err(Error::new(
                ErrorCode::InvalidBlock,
                format!("block {block} is already open on this connection"),
            ));
        }
        if self.open.len() >= self.open_blocks_max {
            let text = format!("{} blocks are open on this connection; finish or abandon some", self.open_blocks_max);
            return Err(Error::new(ErrorCode::Overloaded, text));
        }
        Ok(())
    }

    /// Registers a block that was opened in the store.
    pub fn insert(&mut self, block: BlockId, length_max: u64, writer: W) {
        let length_max = length_max.min(BLOCK_LENGTH_MAX);
        self.open.insert(block, Open { writer, length: 0, length_max });
    }

    /// Accepts a chunk of `length` bytes at `offset`, and returns the block's writer.
    ///
    /// # Errors
    /// `BlockNotFound` if the block is not open on this connection. `OutOfOrder` if the chunk does not continue the
    /// block. `InvalidArgument` if it is empty. `TooLarge` if it exceeds the length that the token allows.
    pub fn accept_chunk(&mut self, block: BlockId, offset: u64, length: usize) -> Result<&mut W> {
        let open = self.open.get_mut(&block).ok_or_else(|| not_open(block))?;
        let reject = |code, text: String| Err(Error::new(code, format!("block {block}: {text}")));
        if offset != open.length {
            return reject(ErrorCode::OutOfOrder, format!("got a chunk at offset {offset}, expected {}", open.length));
        }
        if !open.length.is_multiple_of(BYTES_PER_CHECKSUM as u64) {
            return reject(ErrorCode::OutOfOrder, "the previous chunk ended within a checksum window".to_owned());
        }
        if length == 0 {
            return reject(ErrorCode::InvalidArgument, "the chunk is empty".to_owned());
        }
        let end = offset.saturating_add(length as u64);
        if end > open.length_max {
            return reject(
                ErrorCode::TooLarge,
                format!("length {end} exceeds the maximum of {} bytes", open.length_max),
            );
        }
        open.length = end;
        Ok(&mut open.writer)
    }

    /// Finishes a block at `length`, removes it from the session and returns its writer.
    ///
    /// # Errors
    /// `BlockNotFound` if the block is not open on this connection. `OutOfOrder` if `length` differs from the number of
    /// bytes sent; the block then stays open.
    pub fn finish(&mut self, block: BlockId, length: u64) -> Result<W> {
        match self.open.entry(block) {
            Entry::Vacant(_) => Err(not_open(block)),
            Entry::Occupied(open) if open.get().length != length => {
                let sent = open.get().length;
                let text = format!("cannot finish block {block} at length {length}: {sent} bytes were sent");
                Err(Error::new(ErrorCode::OutOfOrder, text))
            }
            Entry::Occupied(open) => Ok(open.remove().writer),
        }
    }

    /// Abandons a block and returns its writer, or `None` if the block is not open on this connection.
    pub fn abandon(&mut self, block: BlockId) -> Option<W> {
        self.open.remove(&block).map(|open| open.writer)
    }

    /// Returns the writers of all blocks that are still open when the connection ends.
    pub fn into_open(self) -> impl Iterator<Item = W> {
        self.open.into_values().map(|open| open.writer)
    }
}

fn not_open(block: BlockId) -> Error {
    Error::new(ErrorCode::BlockNotFound, format!("block {block} is not open on this connection"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const WINDOW: u64 = BYTES_PER_CHECKSUM as u64;

    fn block(local: u32) -> BlockId {
        ozone_common::id::ContainerId::new(1).unwrap().block(local).unwrap()
    }

    fn code<T>(outcome: Result<T>) -> Option<ErrorCode> {
        outcome.err().map(|error| error.code)
    }

    #[test]
    fn accepts_chunks_only_at_the_end_of_the_block() {
        let mut session = WriteSession::new(2);
        session.insert(block(1), 3 * WINDOW, ());
        let mut chunk = |offset, length| code(session.accept_chunk(block(1), offset, length).map(|_| ()));
        assert_eq!(chunk(WINDOW, 1), Some(ErrorCode::OutOfOrder));
        assert_eq!(chunk(0, 0), Some(ErrorCode::InvalidArgument));
        assert_eq!(chunk(0, 3 * WINDOW as usize + 1), Some(ErrorCode::TooLarge));
        assert_eq!(chunk(0, WINDOW as usize), None);
        assert_eq!(chunk(0, WINDOW as usize), Some(ErrorCode::OutOfOrder), "sent twice");
        assert_eq!(chunk(WINDOW, 5), None);
        assert_eq!(chunk(WINDOW + 5, 5), Some(ErrorCode::OutOfOrder), "only the last may end within a window");
        assert_eq!(chunk(u64::MAX, 1), Some(ErrorCode::OutOfOrder));
        assert_eq!(code(session.finish(block(1), WINDOW)), Some(ErrorCode::OutOfOrder));
        assert_eq!(code(session.finish(block(1), WINDOW + 5)), None);
        assert_eq!(code(session.finish(block(1), WINDOW + 5)), Some(ErrorCode::BlockNotFound));
        assert_eq!(code(session.accept_chunk(block(1), WINDOW + 5, 1)), Some(ErrorCode::BlockNotFound));
    }

    #[test]
    fn limits_open_blocks_and_rejects_duplicates() {
        let mut session = WriteSession::new(2);
        for local in [1, 2] {
            session.check_open(block(local)).unwrap();
            session.insert(block(local), u64::MAX, local);
        }
        assert_eq!(code(session.check_open(block(1))), Some(ErrorCode::InvalidBlock));
        assert_eq!(code(session.check_open(block(3))), Some(ErrorCode::Overloaded));
        assert_eq!((session.abandon(block(1)), session.abandon(block(1))), (Some(1), None));
        session.check_open(block(3)).unwrap();
        assert_eq!(session.into_open().collect::<Vec<_>>(), [2]);
    }

    proptest! {
        /// The session accepts exactly the chunks that a simple append-only model accepts.
        #[test]
        fn accepted_chunks_have_no_gaps(chunks in prop::collection::vec((0..5_u64, 0..3_u64, 0..2_usize), 0..60)) {
            let mut session = WriteSession::new(1);
            session.insert(block(1), 6 * WINDOW, ());
            let (mut end, mut has_partial_window) = (0, false);
            for (windows, length, odd) in chunks {
                let (offset, length) = (windows * WINDOW, length as usize * WINDOW as usize + odd);
                let fits = offset == end && !has_partial_window && length > 0 && offset + length as u64 <= 6 * WINDOW;
                prop_assert_eq!(session.accept_chunk(block(1), offset, length).is_ok(), fits);
                if fits {
                    end += length as u64;
                    has_partial_window = odd > 0;
                }
            }
            prop_assert!(session.finish(block(1), end).is_ok());
        }
    }
}
