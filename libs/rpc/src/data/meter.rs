//! Measures the work that a datanode does for one class of a client's connections, over all their lanes.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The work of the connections so far, from which their rate follows.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// When the first of them was requested. The figures start again after all have closed.
    pub connected_at: Instant,
    /// The last time at which any had an open call.
    pub active_at: Instant,
    /// Whether any has one now.
    pub is_busy: bool,
    /// The total time in which any had one.
    pub busy: Duration,
    /// The payload bytes of their completed calls.
    pub bytes: u64,
}

/// The usage, and the number of open calls.
pub(super) struct Meter(Mutex<(Usage, usize)>);

impl Default for Meter {
    fn default() -> Self {
        let now = Instant::now();
        let usage = Usage { connected_at: now, active_at: now, is_busy: false, busy: Duration::ZERO, bytes: 0 };
        Self(Mutex::new((usage, 0)))
    }
}

impl Meter {
    /// Records that a call has started.
    pub fn start(&self) {
        self.update(|open, _| *open += 1);
    }

    /// Records that `calls` have ended, and have transferred `bytes`.
    pub fn end(&self, calls: usize, bytes: usize) {
        self.update(|open, total| (*open, *total) = (*open - calls, *total + bytes as u64));
    }

    /// Returns the usage up to now.
    pub fn usage(&self) -> Usage {
        self.update(|_, _| {})
    }

    fn update(&self, change: impl FnOnce(&mut usize, &mut u64)) -> Usage {
        let now = Instant::now();
        let (usage, open) = &mut *self.0.lock();
        change(open, &mut usage.bytes);
        if usage.is_busy {
            usage.busy += now.saturating_duration_since(usage.active_at);
        }
        if usage.is_busy || *open > 0 {
            usage.active_at = usage.active_at.max(now);
        }
        usage.is_busy = *open > 0;
        *usage
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_time_of_overlapping_calls_counts_once() {
        let (meter, wait) = (Meter::default(), |seconds| tokio::time::sleep(Duration::from_secs(seconds)));
        wait(10).await;
        meter.start();
        wait(1).await;
        meter.start();
        wait(2).await;
        meter.end(1, 100);
        wait(4).await;
        meter.end(1, 20);
        wait(30).await;
        let usage = meter.usage();
        assert_eq!((usage.busy.as_secs(), usage.bytes, usage.is_busy), (7, 120, false));
        assert_eq!(usage.active_at.elapsed().as_secs(), 30);
    }
}
