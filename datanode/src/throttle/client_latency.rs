//! Detects whether replication makes clients wait longer than usual for this datanode. Replication then runs at half
//! speed. Moves between the datanode's disks count as replication.
//!
//! ```text
//!  sample of waits ─▶ 99th percentile ─┬─ no replication meanwhile ─▶ added to the baseline
//!                                      └─ replication ran ─▶ slow if more than twice the baseline's median
//! ```
//!
//! A sample has at least [`SAMPLE_COUNT_MIN`] waits and spans at least a second. The baseline keeps the last
//! [`BASELINE_MAX`] percentiles. Each [`WaitKind`] is evaluated separately, so that a change in the mix of reads and
//! writes has no effect.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A sample is evaluated once it has this many waits and spans [`SAMPLE_DURATION_MIN`].
const SAMPLE_COUNT_MIN: u32 = 100;
const SAMPLE_DURATION_MIN: Duration = Duration::from_secs(1);
/// A slow result expires after this time, because the clients may have stopped.
const SLOW_TTL: Duration = Duration::from_secs(10);
/// Maximum number of percentiles in the baseline, which is measured without replication.
const BASELINE_MAX: usize = 60;
/// Number of histogram buckets. They cover 1 µs to about 30 s, with [`BUCKETS_PER_DOUBLING`] for each factor of two.
const BUCKETS: usize = 25 * BUCKETS_PER_DOUBLING;
const BUCKETS_PER_DOUBLING: usize = 4;

/// The operation that a client waits for. Each needs one disk access of at most 1 MiB.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WaitKind {
    /// Making a small block durable.
    Put,
    /// Writing a chunk of a large block.
    Chunk,
    /// Reading a chunk that is not in the page cache.
    Read,
}

/// Compares client latency during replication with the latency without it.
#[derive(Debug)]
pub(crate) struct ClientLatency {
    kinds: [Mutex<WaitStats>; 3],
    replicated_at: Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct WaitStats {
    since: Instant,
    count: u32,
    buckets: [u32; BUCKETS],
    baseline: VecDeque<usize>,
    slow_at: Option<Instant>,
}

impl ClientLatency {
    /// Creates a tracker whose first sample starts at `now`.
    pub fn new(now: Instant) -> Self {
        let waits = || {
            let buckets = [0; BUCKETS];
            let baseline = VecDeque::new();
            Mutex::new(WaitStats { since: now, count: 0, buckets, baseline, slow_at: None })
        };
        Self { kinds: [waits(), waits(), waits()], replicated_at: Mutex::new(None) }
    }

    /// Records that a client waited from `since` until `now`.
    pub fn record_wait(&self, kind: WaitKind, since: Instant, now: Instant) {
        // Skip the measurement if another thread holds the lock. One of two simultaneous waits is enough.
        let Some(mut waits) = self.kinds[kind as usize].try_lock() else { return };
        waits.buckets[bucket(now - since)] += 1;
        waits.count += 1;
        if waits.count >= SAMPLE_COUNT_MIN && now - waits.since >= SAMPLE_DURATION_MIN {
            let replicated = self.replicated_at.lock().is_some_and(|at| at >= waits.since);
            waits.evaluate(now, replicated);
        }
    }

    /// Records that replication is transferring data.
    pub fn record_replication(&self, now: Instant) {
        *self.replicated_at.lock() = Some(now);
    }

    /// Returns whether replication is currently slowing clients down.
    pub fn is_slow(&self, now: Instant) -> bool {
        self.kinds.iter().map(Mutex::lock).any(|waits| !waits.baseline.is_empty() && waits.may_be_slow(now))
    }

    /// Works like [`Self::is_slow`], but also returns true if clients are active and have no baseline. Work that starts
    /// with the datanode and runs for days never lets them get one.
    pub fn may_be_slow(&self, now: Instant) -> bool {
        self.kinds.iter().any(|waits| waits.lock().may_be_slow(now))
    }
}

impl WaitStats {
    fn may_be_slow(&self, now: Instant) -> bool {
        self.slow_at.is_some_and(|at| now - at < SLOW_TTL)
    }

    fn evaluate(&mut self, now: Instant, replicated: bool) {
        let mut beyond = self.count / 100;
        let percentile = self.buckets.iter().rposition(|count| match beyond.checked_sub(*count) {
            Some(rest) => {
                beyond = rest;
                false
            }
            None => true,
        });
        let percentile = percentile.unwrap_or(0);
        if replicated {
            let mut baseline: Vec<usize> = self.baseline.iter().copied().collect();
            baseline.sort_unstable();
            let is_slow =
                baseline.get(baseline.len() / 2).is_none_or(|median| percentile > median + BUCKETS_PER_DOUBLING);
            self.slow_at = is_slow.then_some(now);
        } else {
            self.slow_at = None;
            self.baseline.push_back(percentile);
            if self.baseline.len() > BASELINE_MAX {
                self.baseline.pop_front();
            }
        }
        self.since = now;
        self.count = 0;
        self.buckets = [0; BUCKETS];
    }
}

/// Returns the histogram bucket of a duration, from the highest bit of its microseconds and the next two bits.
fn bucket(time: Duration) -> usize {
    let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(1);
    let octave = micros.ilog2() as usize;
    let part = ((u128::from(micros) << 2) >> octave) as usize - BUCKETS_PER_DOUBLING;
    (octave * BUCKETS_PER_DOUBLING + part).min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_grow_by_less_than_a_third() {
        let mut before = (0, 1);
        for micros in 1..100_000_u64 {
            let index = bucket(Duration::from_micros(micros));
            assert!(index == before.0 || index > before.0 && micros * 3 <= before.1 * 4 + 4, "{micros}");
            if index > before.0 {
                before = (index, micros);
            }
        }
        assert_eq!(bucket(Duration::MAX), BUCKETS - 1);
    }

    #[test]
    fn detects_clients_slowed_by_replication() {
        let mut now = Instant::now();
        let latency = ClientLatency::new(now);
        // Simulates two seconds of a client for which every fiftieth wait takes `slowest` milliseconds.
        let mut is_slow = |kind, slowest, replicating: bool| {
            for number in 1..=400 {
                now += Duration::from_millis(5);
                if replicating {
                    latency.record_replication(now);
                }
                let wait = Duration::from_millis(if number % 50 == 0 { slowest } else { 1 });
                latency.record_wait(kind, now - wait, now);
            }
            latency.is_slow(now)
        };
        assert!(!is_slow(WaitKind::Put, 10, false));
        assert!(!is_slow(WaitKind::Chunk, 40, false), "this sets the baseline");
        assert!(!is_slow(WaitKind::Put, 15, true), "less than twice as long");
        assert!(!is_slow(WaitKind::Chunk, 40, true), "equal to the baseline");
        assert!(!is_slow(WaitKind::Read, 40, true), "reads have no baseline");
        assert!(is_slow(WaitKind::Put, 40, true));
        assert!(!is_slow(WaitKind::Put, 10, true), "latency is back to normal");
        assert!(is_slow(WaitKind::Put, 40, true));
        assert!(!latency.is_slow(now + SLOW_TTL), "the result expires");
    }
}
