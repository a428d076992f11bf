//! The load that clients put on the datanode's disks and on its network link.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::time::Instant;

use super::client_latency::ClientLatency;

/// A direction of the datanode's link.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Direction {
    Inbound,
    Outbound,
}

/// The load of clients, to which replication and moves between disks yield.
#[derive(Debug)]
pub(crate) struct ClientLoad {
    pub latency: ClientLatency,
    bytes: [AtomicU64; 2],
}

impl ClientLoad {
    pub fn new(now: Instant) -> Self {
        Self { latency: ClientLatency::new(now), bytes: Default::default() }
    }

    /// Counts payload bytes of a client.
    pub fn record_bytes(&self, direction: Direction, bytes: usize) {
        self.bytes[direction as usize].fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the payload bytes of all clients so far.
    pub(super) fn bytes(&self, direction: Direction) -> u64 {
        self.bytes[direction as usize].load(Ordering::Relaxed)
    }
}
