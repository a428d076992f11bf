//! Paces a worker's copies, so that they stay within their bandwidth and yield to clients.
//!
//! A worker cannot see the clients of other gateways, but their load makes its own reads and writes slower. After each
//! step, a copy therefore rests for longer than the step took.

use std::time::Duration;

use ozone_common::config::ByteSize;
use ozone_common::pace;
use parking_lot::Mutex;
use tokio::time::Instant;

/// An object counts as at least this many bytes, because its calls and syncs cost about as much as copying them.
const OBJECT_COST_MIN: u64 = 256 << 10;
/// The time whose bytes may be copied at once.
const BURST: Duration = Duration::from_secs(1);
/// A copy rests this many times as long as it has worked.
const REST_FACTOR: u32 = 2;
/// The longest rest. A slower step has waited for a fault rather than for clients.
const REST_MAX: Duration = Duration::from_secs(1);

/// The pace of all copies of one worker.
pub(crate) struct Pacer {
    bandwidth: Box<dyn Fn() -> ByteSize + Send + Sync>,
    slots: Mutex<pace::Pacer<Instant>>,
}

impl Pacer {
    pub(super) fn new(bandwidth: Box<dyn Fn() -> ByteSize + Send + Sync>) -> Self {
        Self { bandwidth, slots: Mutex::new(pace::Pacer::new(Instant::now())) }
    }

    /// Returns whether copies are currently paced.
    pub(crate) fn has_limit(&self) -> bool {
        (self.bandwidth)().get() != 0
    }

    /// Waits until an object of `length` bytes may be attempted.
    pub(super) async fn before_object(&self, length: u64) {
        self.after_step(OBJECT_COST_MIN.saturating_sub(length) as usize, Duration::ZERO).await;
    }

    /// Waits after a step that has copied `bytes` in the time `elapsed`.
    pub(crate) async fn after_step(&self, bytes: usize, elapsed: Duration) {
        let pause = self.pause(bytes, elapsed);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }

    fn pause(&self, bytes: usize, elapsed: Duration) -> Duration {
        match (self.bandwidth)().get() {
            0 => Duration::ZERO,
            rate => {
                let pause = self.slots.lock().charge(Instant::now(), bytes as u64, rate, BURST);
                pause.max(REST_MAX.min(elapsed * REST_FACTOR))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pauses_follow_the_current_bandwidth_and_the_duration_of_steps() {
        let rate = Arc::new(AtomicU64::new(1000));
        let current = rate.clone();
        let pacer = Pacer::new(Box::new(move || ByteSize(current.load(Ordering::Relaxed))));
        let pause_ms = |bytes, elapsed_ms| pacer.pause(bytes, Duration::from_millis(elapsed_ms)).as_millis();
        assert_eq!([pause_ms(0, 30), pause_ms(0, 60_000)], [60, 1000]);
        assert_eq!([pause_ms(1000, 0), pause_ms(2000, 30)], [0, 2000], "one second's bytes are free");
        rate.store(4000, Ordering::Relaxed);
        assert_eq!(pause_ms(2000, 30), 2500);
        rate.store(0, Ordering::Relaxed);
        assert_eq!(pause_ms(2000, 30), 0);
    }
}
