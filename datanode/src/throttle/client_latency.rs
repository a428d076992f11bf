//! Detects whether replication makes clients wait longer than usual for this datanode. Replication then runs at half
//! speed.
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
const COUNT_MIN: u32 = 100;
const TIME_MIN: Duration = Duration::from_secs(1);
/// A slow result expires after this time, because the clients may have stopped.
const HOLDS: Duration = Duration::from_secs(10);
/// Maximum number of percentiles in the baseline, which is measured without replication.
const USUAL_MAX: usize = 60;
/// Number of histogram buckets. They cover 1 µs to about 30 s, with [`BUCKETS_PER_DOUBLING`] for each factor of two.
const CLASSES: usize = 25 * PER_OCTAVE;
const PER_OCTAVE: usize = 4;

/// The operation that a client waits for. Each needs one disk access of at most 1 MiB.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    /// Making a small block durable.
    Put,
    /// Writing a chunk of a large block.
    Chunk,
    /// Reading a chunk that is not in the page cache.
    Read,
}

/// Compares client latency during replication with the latency without it.
#[derive(Debug)]
pub(crate) struct Foreground {
    kinds: [Mutex<Waits>; 3],
    copied_at: Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct Waits {
    since: Instant,
    count: u32,
    classes: [u32; CLASSES],
    usual: VecDeque<usize>,
    slow_at: Option<Instant>,
}

impl Foreground {
    /// Creates a tracker whose first sample starts at `now`.
    pub fn new(now: Instant) -> Self {
        let waits = || {
            let (classes, usual) = ([0; CLASSES], VecDeque::new());
            Mutex::new(Waits { since: now, count: 0, classes, usual, slow_at: None })
        };
        Self { kinds: [waits(), waits(), waits()], copied_at: Mutex::new(None) }
    }

    /// Records that a client waited from `since` until `now`.
    pub fn waited(&self, kind: Kind, since: Instant, now: Instant) {
        // Skip the measurement if another thread holds the lock. One of two simultaneous waits is enough.
        let Some(mut waits) = self.kinds[kind as usize].try_lock() else { return };
        waits.classes[class(now - since)] += 1;
        waits.count += 1;
        if waits.count >= COUNT_MIN && now - waits.since >= TIME_MIN {
            let copied = self.copied_at.lock().is_some_and(|at| at >= waits.since);
            waits.judge(now, copied);
        }
    }

    /// Records that replication is transferring data.
    pub fn copied(&self, now: Instant) {
        *self.copied_at.lock() = Some(now);
    }

    /// Returns whether replication is currently slowing clients down.
    pub fn is_slow(&self, now: Instant) -> bool {
        self.kinds.iter().any(|waits| waits.lock().slow_at.is_some_and(|at| now - at < HOLDS))
    }
}

impl Waits {
    fn judge(&mut self, now: Instant, copied: bool) {
        let mut beyond = self.count / 100;
        let percentile = self.classes.iter().rposition(|count| match beyond.checked_sub(*count) {
            Some(rest) => {
                beyond = rest;
                false
            }
            None => true,
        });
        let percentile = percentile.unwrap_or(0);
        if copied {
            let mut usual: Vec<usize> = self.usual.iter().copied().collect();
            usual.sort_unstable();
            let is_slow = usual.get(usual.len() / 2).is_some_and(|median| percentile > median + PER_OCTAVE);
            self.slow_at = is_slow.then_some(now);
        } else {
            self.slow_at = None;
            self.usual.push_back(percentile);
            if self.usual.len() > USUAL_MAX {
                self.usual.pop_front();
            }
        }
        (self.since, self.count, self.classes) = (now, 0, [0; CLASSES]);
    }
}

/// Returns the histogram bucket of a duration, from the highest bit of its microseconds and the next two bits.
fn class(time: Duration) -> usize {
    let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(1);
    let octave = micros.ilog2() as usize;
    let part = ((u128::from(micros) << 2) >> octave) as usize - PER_OCTAVE;
    (octave * PER_OCTAVE + part).min(CLASSES - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_grow_with_time_by_less_than_a_third() {
        let mut before = (0, 1);
        for micros in 1..100_000_u64 {
            let class = class(Duration::from_micros(micros));
            assert!(class == before.0 || class > before.0 && micros * 3 <= before.1 * 4 + 4, "{micros}");
            if class > before.0 {
                before = (class, micros);
            }
        }
        assert_eq!(class(Duration::MAX), CLASSES - 1);
    }

    #[test]
    fn copies_give_way_to_clients_that_wait_longer_than_usual() {
        let mut now = Instant::now();
        let foreground = Foreground::new(now);
        // Simulates two seconds of a client for which every fiftieth wait takes `slowest` milliseconds.
        let mut is_slow = |kind, slowest, copies: bool| {
            for number in 1..=400 {
                now += Duration::from_millis(5);
                if copies {
                    foreground.copied(now);
                }
                let wait = Duration::from_millis(if number % 50 == 0 { slowest } else { 1 });
                foreground.waited(kind, now - wait, now);
            }
            foreground.is_slow(now)
        };
        assert!(!is_slow(Kind::Put, 10, false));
        assert!(!is_slow(Kind::Chunk, 40, false), "this sets the baseline");
        assert!(!is_slow(Kind::Put, 15, true), "less than twice as long");
        assert!(!is_slow(Kind::Chunk, 40, true), "equal to the baseline");
        assert!(!is_slow(Kind::Read, 40, true), "reads have no baseline");
        assert!(is_slow(Kind::Put, 40, true));
        assert!(!is_slow(Kind::Put, 10, true), "latency is back to normal");
        assert!(is_slow(Kind::Put, 40, true));
        assert!(!foreground.is_slow(now + HOLDS), "the result expires");
    }
}
