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

/// Bytes, and where in their block they begin.
pub(crate) type Piece = (u64, Bytes);

/// A block that is written: user, lease, and where in the file it begins.
type Name = (String, u64, u64);
type Pieces = Arc<Mutex<Vec<(Piece, Reservation)>>>;

fn name(ticket: &Ticket) -> Name {
    (ticket.user.clone(), ticket.lease, ticket.start)
}

/// What this gateway holds as the standby of others.
pub(crate) struct Holdings {
    /// Apart from that of its own clients, whom others' writes must not keep waiting.
    memory: Memory,
    blocks: Mutex<HashMap<Name, Pieces>>,
}

/// What is held of one block, until this is dropped.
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

    /// Begins to hold bytes of a block, in place of earlier ones: those are durable.
    pub fn begin(&self, ticket: &Ticket) -> Holding<'_> {
        let holding = Holding { of: self, name: name(ticket), pieces: Pieces::default() };
        self.blocks.lock().insert(holding.name.clone(), holding.pieces.clone());
        holding
    }

    /// Gives what is held of a block, in order, to whoever goes on with it.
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
