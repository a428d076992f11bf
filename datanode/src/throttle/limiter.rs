//! How fast replicas are copied.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::config::ByteSize;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::client_latency::Foreground;

/// Bytes a second, over all copies in one direction; half of them while clients wait for it.
pub(crate) struct Pace {
    bytes_per_second: u64,
    foreground: Arc<Foreground>,
    free_at: Mutex<Instant>,
}

impl Pace {
    /// At most `bandwidth` bytes a second.
    pub fn new(bandwidth: ByteSize, foreground: Arc<Foreground>) -> Self {
        Self { bytes_per_second: bandwidth.get().max(1), foreground, free_at: Mutex::new(Instant::now()) }
    }

    /// Returns once it is the turn of these bytes.
    pub async fn take(&self, bytes: usize) {
        let now = Instant::now();
        self.foreground.copied(now);
        let share = if self.foreground.is_slow(now) { 2.0 } else { 1.0 };
        let due = {
            let mut free_at = self.free_at.lock();
            let due = (*free_at).max(now);
            *free_at = due + Duration::from_secs_f64(share * bytes as f64 / self.bytes_per_second as f64);
            due
        };
        tokio::time::sleep_until(due).await;
    }
}
