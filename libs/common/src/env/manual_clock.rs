//! A clock that tests and the simulator advance explicitly.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::Clock;

/// A clock that changes only when it is advanced or set.
#[derive(Debug, Default)]
pub struct ManualClock {
    utc_ms: AtomicU64,
    boot_ms: AtomicU64,
}

impl ManualClock {
    /// Creates a clock that starts at `utc_ms`.
    pub fn at(utc_ms: u64) -> Self {
        Self { utc_ms: AtomicU64::new(utc_ms), boot_ms: AtomicU64::new(0) }
    }
    /// Advances both UTC and the time since boot by `ms` milliseconds.
    pub fn advance(&self, ms: u64) {
        self.utc_ms.fetch_add(ms, Ordering::SeqCst);
        self.boot_ms.fetch_add(ms, Ordering::SeqCst);
    }
    /// Sets UTC without changing the time since boot, as a step by a time server does.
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
