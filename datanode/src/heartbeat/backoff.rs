//! Pauses between attempts to reach an SCM.

use std::time::Duration;

use ozone_common::backoff::BackoffPolicy;

/// A cluster that starts as a whole is up within a second: the first attempts come in quick succession.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// LIMIT: an SCM that was away is noticed within this.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Pauses that grow by a third from 20 ms to 2 s, so that each is about a quarter of the time waited so far; a quarter of each is random.
pub(super) const RECONNECT: BackoffPolicy =
    BackoffPolicy { initial: PAUSE_MIN, max: PAUSE_MAX, growth_divisor: 3, jitter_divisor: 4 };

#[cfg(test)]
mod tests {
    use ozone_common::backoff::Backoff;
    use ozone_common::env::SeededRng;

    use super::*;

    #[test]
    fn the_first_attempts_are_quick_and_the_pauses_bounded() {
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
