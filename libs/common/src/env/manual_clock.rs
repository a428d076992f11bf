//! A clock that tests and the simulator advance explicitly.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::Clock;

/// A clock that stands still until told.
#[derive(Debug, Default)]
pub struct ManualClock {
    utc_ms: AtomicU64,
    boot_ms: AtomicU64,
}

impl ManualClock {
    /// Starts at `utc_ms`.
    pub fn at(utc_ms: u64) -> Self {
        Self { utc_ms: AtomicU64::new(utc_ms), boot_ms: AtomicU64::new(0) }
    }
    /// Lets `ms` milliseconds pass.
    pub fn advance(&self, ms: u64) {
        self.utc_ms.fetch_add(ms, Ordering::SeqCst);
        self.boot_ms.fetch_add(ms, Ordering::SeqCst);
    }
    /// Sets UTC alone, as a time server may.
    pub fn jump_to(&self, utc_ms: u64) {
        self.utc_ms.store(utc_ms, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now_ms(&self) -> u64 {
        self.utc_ms.load(Ordering::SeqCst)
    }
    fn boot(&self) -> Duration {
        Duration::from_millis(self.boot_ms.load(Ordering::SeqCst))
    }
}
