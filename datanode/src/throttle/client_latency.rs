//! Whether clients wait longer for this node than they do when nothing is copied: repair then goes at half its pace.
//!
//! ```text
//!  [`COUNT_MIN`] waits or more, over a second at least ─▶ their 99th percentile ─┬─ nothing was copied meanwhile ─▶ one of the last [`USUAL_MAX`]
//!                                                                                └─ something was ─▶ more than twice the median of these?
//! ```
//! Each [`Kind`] of wait is judged by itself, so that more reads beside writes change nothing.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Waits that are judged together: so many, over so much time.
const COUNT_MIN: u32 = 100;
const TIME_MIN: Duration = Duration::from_secs(1);
/// A judgement holds for so long at most: clients may have gone.
const HOLDS: Duration = Duration::from_secs(10);
/// Percentiles without copies that are remembered.
const USUAL_MAX: usize = 60;
/// Classes of time, [`PER_OCTAVE`] from any time to its double, from 1 µs to half a minute.
const CLASSES: usize = 25 * PER_OCTAVE;
const PER_OCTAVE: usize = 4;

/// What a client waits for: each takes one disk access of 1 MiB at most.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    /// A small block is durable.
    Put,
    /// A chunk of a large one is on the disk.
    Chunk,
    /// A piece was read that was not in memory.
    Read,
}

/// See the module.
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
    /// Of a datanode that starts `now`.
    pub fn new(now: Instant) -> Self {
        let waits = || {
            let (classes, usual) = ([0; CLASSES], VecDeque::new());
            Mutex::new(Waits { since: now, count: 0, classes, usual, slow_at: None })
        };
        Self { kinds: [waits(), waits(), waits()], copied_at: Mutex::new(None) }
    }

    /// A client waited from `since` until `now`.
    pub fn waited(&self, kind: Kind, since: Instant, now: Instant) {
        // Where two end at the same moment one tells enough.
        let Some(mut waits) = self.kinds[kind as usize].try_lock() else { return };
        waits.classes[class(now - since)] += 1;
        waits.count += 1;
        if waits.count >= COUNT_MIN && now - waits.since >= TIME_MIN {
            let copied = self.copied_at.lock().is_some_and(|at| at >= waits.since);
            waits.judge(now, copied);
        }
    }

    /// Bytes are being copied.
    pub fn copied(&self, now: Instant) {
        *self.copied_at.lock() = Some(now);
    }

    /// Whether copies are to leave clients more room.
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

/// Class of a time: its highest bit, and the two after it.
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
        // Two seconds of a client whose every fiftieth wait takes `slowest` milliseconds.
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
        assert!(!is_slow(Kind::Chunk, 40, false), "so long it takes without copies");
        assert!(!is_slow(Kind::Put, 15, true), "less than twice as long");
        assert!(!is_slow(Kind::Chunk, 40, true), "so long it took before");
        assert!(!is_slow(Kind::Read, 40, true), "nobody knows how long it took before");
        assert!(is_slow(Kind::Put, 40, true));
        assert!(!is_slow(Kind::Put, 10, true), "they are served well again");
        assert!(is_slow(Kind::Put, 40, true));
        assert!(!foreground.is_slow(now + HOLDS), "they may be gone");
    }
}
