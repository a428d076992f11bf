//! The write data that this gateway buffers as the standby of other gateways. `data/standby.rs` has the protocol.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_client::memory::{Memory, Reservation};
use ozone_common::config::ByteSize;
use parking_lot::Mutex;

use crate::block_token::BlockClaims;

/// How long a standby waits for memory. It must be well below the time that the writing gateway waits for a standby.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(1);

/// An offset in a block, and the data at that offset.
pub(crate) type Chunk = (u64, Bytes);

/// Identifies a block that is being written: user, lease and the block's offset in the file.
type BlockKey = (String, u64, u64);
type SharedChunks = Arc<Mutex<Vec<(Chunk, Reservation)>>>;

fn block_key(claims: &BlockClaims) -> BlockKey {
    (claims.user.clone(), claims.lease, claims.start)
}

/// The standby buffers of all blocks.
pub(crate) struct StandbyBuffers {
    /// A separate memory budget, so that the writes of other gateways cannot block this gateway's own clients.
    memory: Memory,
    blocks: Mutex<HashMap<BlockKey, SharedChunks>>,
}

/// The standby buffer of one block. Dropping it discards the data.
pub(crate) struct BlockBuffer<'a> {
    owner: &'a StandbyBuffers,
    key: BlockKey,
    chunks: SharedChunks,
}

impl StandbyBuffers {
    pub fn new(memory_max: ByteSize) -> Self {
        let memory = Memory::new(memory_max, MEMORY_TIMEOUT, metrics::counter!("ozone_fs_standby_memory_waits_total"));
        Self { memory, blocks: Mutex::default() }
    }

    /// Creates the buffer for a block. It replaces any earlier buffer of the block, whose data is already durable.
    pub fn begin(&self, claims: &BlockClaims) -> BlockBuffer<'_> {
        let buffer = BlockBuffer { owner: self, key: block_key(claims), chunks: SharedChunks::default() };
        self.blocks.lock().insert(buffer.key.clone(), buffer.chunks.clone());
        buffer
    }

    /// Returns a block's buffered chunks, in order, for a recovery.
    pub fn get(&self, claims: &BlockClaims) -> Vec<Chunk> {
        let chunks = self.blocks.lock().get(&block_key(claims)).cloned().unwrap_or_default();
        chunks.lock().iter().map(|(chunk, _)| chunk.clone()).collect()
    }

    /// Frees a block's buffered chunks.
    pub fn discard(&self, claims: &BlockClaims) {
        if let Some(chunks) = self.blocks.lock().remove(&block_key(claims)) {
            chunks.lock().clear();
        }
    }
}

impl BlockBuffer<'_> {
    pub fn is_empty(&self) -> bool {
        self.chunks.lock().is_empty()
    }

    /// Returns the memory budget that all standby buffers share.
    pub fn memory(&self) -> &Memory {
        &self.owner.memory
    }

    /// Appends a chunk, together with its reservation from [`BlockBuffer::memory`].
    pub fn push(&self, chunk: Chunk, reservation: Reservation) {
        self.chunks.lock().push((chunk, reservation));
    }
}

impl Drop for BlockBuffer<'_> {
    fn drop(&mut self) {
        let mut blocks = self.owner.blocks.lock();
        if blocks.get(&self.key).is_some_and(|chunks| Arc::ptr_eq(chunks, &self.chunks)) {
            blocks.remove(&self.key);
        }
    }
}
