//! A clock that tests and the simulator advance explicitly.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::Clock;

/// A clock that changes only when it is advanced or set.
#[derive(Debug, Default)]
pub struct ManualClock {
    utc_ms: AtomicU64,
    boot_ms: AtomicU64,
    is_synchronized: AtomicBool,
}

impl ManualClock {
    /// Creates a clock that starts at `utc_ms`.
    pub fn at(utc_ms: u64) -> Self {
        Self { utc_ms: AtomicU64::new(utc_ms), ..Self::default() }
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
    /// Sets whether the clock reports that a time server keeps it synchronized. At first it does not.
    pub fn set_synchronized(&self, is_synchronized: bool) {
        self.is_synchronized.store(is_synchronized, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now_ms(&self) -> u64 {
        self.utc_ms.load(Ordering::SeqCst)
    }
    fn boot(&self) -> Duration {
        Duration::from_millis(self.boot_ms.load(Ordering::SeqCst))
    }
    fn synchronized_seconds(&self) -> Option<u64> {
        self.is_synchronized.load(Ordering::SeqCst).then(|| self.now_ms() / 1000)
    }
}
