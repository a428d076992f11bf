//! Keeps what the background reads and writes of disks to its bandwidth.

use std::time::Duration;

use crate::replica::registry::Shared;

/// It rests once it is ahead of its bandwidth by so much.
const REST_MIN: Duration = Duration::from_millis(10);

/// See the module.
pub(crate) struct Pace {
    bytes_per_second: u64,
    /// Time that what was moved takes at the bandwidth that it is given.
    ahead: Duration,
}

impl Pace {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: bytes_per_second.max(1), ahead: Duration::ZERO }
    }

    /// Counts bytes, and rests where they came too fast. Whether the store stops.
    pub(crate) fn rest(&mut self, shared: &Shared, bytes: u64) -> bool {
        self.ahead += Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        self.ahead >= REST_MIN && shared.pause(std::mem::take(&mut self.ahead))
    }
}
