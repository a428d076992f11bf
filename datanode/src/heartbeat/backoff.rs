//! The backoff between attempts to reach an SCM.

use std::time::Duration;

use ozone_common::backoff::BackoffPolicy;

/// The first attempts follow each other quickly, because a cluster that starts all at once is up within a second.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// LIMIT: the datanode reconnects within this time after an SCM comes back.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Pauses grow by a third, from 20 ms to 2 s, so that each is about a quarter of the time waited so far. A quarter of
/// each pause is random jitter.
pub(super) const RECONNECT: BackoffPolicy =
    BackoffPolicy { initial: PAUSE_MIN, max: PAUSE_MAX, growth_divisor: 3, jitter_divisor: 4 };

#[cfg(test)]
mod tests {
    use ozone_common::backoff::Backoff;
    use ozone_common::env::SeededRng;

    use super::*;

    #[test]
    fn pauses_start_short_and_are_capped() {
        let rng = SeededRng::new(1);
        let mut backoff = Backoff::new(RECONNECT);
        let pauses: Vec<Duration> = (0..60).map(|_| backoff.next_pause(None, &rng)).collect();
        assert!(pauses[0] <= PAUSE_MIN && pauses.iter().all(|pause| *pause <= PAUSE_MAX));
        let within = |limit: u64| {
            let mut sum = Duration::ZERO;
            pauses
                .iter()
                .take_while(|pause| {
                    sum += **pause;
                    sum < Duration::from_millis(limit)
                })
                .count()
        };
        assert!(within(300) >= 5, "{pauses:?}");
        assert!(pauses[59] >= PAUSE_MAX * 3 / 4);
    }
}
