//! The write data that this gateway buffers as the standby of other gateways. `data/standby.rs` has the protocol.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_client::memory::{Memory, Reservation};
use ozone_common::config::ByteSize;
use parking_lot::Mutex;

use crate::ticket::Ticket;

/// How long a standby waits for memory. It must be well below the time that the writing gateway waits for a standby.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(1);

/// An offset in a block, and the data at that offset.
pub(crate) type Piece = (u64, Bytes);

/// Identifies a block that is being written: user, lease and the block's offset in the file.
type Name = (String, u64, u64);
type Pieces = Arc<Mutex<Vec<(Piece, Reservation)>>>;

fn name(ticket: &Ticket) -> Name {
    (ticket.user.clone(), ticket.lease, ticket.start)
}

/// The standby buffers of all blocks.
pub(crate) struct Holdings {
    /// A separate memory budget, so that the writes of other gateways cannot block this gateway's own clients.
    memory: Memory,
    blocks: Mutex<HashMap<Name, Pieces>>,
}

/// The standby buffer of one block. Dropping it discards the data.
pub(crate) struct Holding<'a> {
    of: &'a Holdings,
    name: Name,
    pieces: Pieces,
}

impl Holdings {
    pub fn new(most: ByteSize) -> Self {
        let memory = Memory::new(most, MEMORY_TIMEOUT, metrics::counter!("ozone_fs_standby_memory_waits_total"));
        Self { memory, blocks: Mutex::default() }
    }

    /// Creates the buffer for a block. It replaces any earlier buffer of the block, whose data is already durable.
    pub fn begin(&self, ticket: &Ticket) -> Holding<'_> {
        let holding = Holding { of: self, name: name(ticket), pieces: Pieces::default() };
        self.blocks.lock().insert(holding.name.clone(), holding.pieces.clone());
        holding
    }

    /// Removes and returns a block's buffered chunks, in order, for pipeline recovery.
    pub fn take(&self, ticket: &Ticket) -> Vec<(Piece, Reservation)> {
        self.blocks.lock().remove(&name(ticket)).map(|pieces| std::mem::take(&mut *pieces.lock())).unwrap_or_default()
    }
}

impl Holding<'_> {
    pub fn is_empty(&self) -> bool {
        self.pieces.lock().is_empty()
    }

    /// Returns the memory budget that all standby buffers share.
    pub fn memory(&self) -> &Memory {
        &self.of.memory
    }

    /// Appends a chunk, together with its reservation from [`Holding::memory`].
    pub fn push(&self, chunk: Piece, reservation: Reservation) {
        self.pieces.lock().push((chunk, reservation));
    }
}

impl Drop for Holding<'_> {
    fn drop(&mut self) {
        let mut blocks = self.of.blocks.lock();
        if blocks.get(&self.name).is_some_and(|pieces| Arc::ptr_eq(pieces, &self.pieces)) {
            blocks.remove(&self.name);
        }
    }
}
