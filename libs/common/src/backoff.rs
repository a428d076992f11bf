//! Exponential backoff, for the pauses between retries.
//!
//! [`Backoff`] adds jitter, for requests that many callers repeat at once. [`Doubling`] has none, for background work,
//! whose times must be equal on all members of a group or are stored with the work.

use std::time::Duration;

use tokio::time::Instant;

use crate::Error;
use crate::env::Rng;

/// A server's retry hint may exceed [`BackoffPolicy::max`] by at most this factor.
const HINT_FACTOR_MAX: u32 = 5;

/// Describes how the pauses of a [`Backoff`] grow.
#[derive(Clone, Copy, Debug)]
pub struct BackoffPolicy {
    /// The first pause, before jitter.
    pub initial: Duration,
    /// The longest pause, unless the server asks for a longer one.
    pub max: Duration,
    /// Each pause exceeds the previous one by `1 / growth_divisor`, so 1 doubles it. Must not be 0.
    pub growth_divisor: u32,
    /// Jitter shortens a pause by up to `1 / jitter_divisor`. Must not be 0.
    pub jitter_divisor: u32,
}

impl Default for BackoffPolicy {
    /// Returns the policy for client requests: pauses double from 10 ms to 1 s, and half of each is random.
    fn default() -> Self {
        Self { initial: Duration::from_millis(10), max: Duration::from_secs(1), growth_divisor: 1, jitter_divisor: 2 }
    }
}

/// Computes the pauses between the attempts of one operation.
#[derive(Debug)]
pub struct Backoff {
    policy: BackoffPolicy,
    /// The next pause, before jitter.
    next: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self::new(BackoffPolicy::default())
    }
}

impl Backoff {
    /// Starts at the policy's initial pause.
    pub fn new(policy: BackoffPolicy) -> Self {
        Self { policy, next: policy.initial }
    }

    /// Returns the pause before the next attempt. `hint_ms` is the server's retry hint, which can lengthen this pause.
    pub fn next_pause(&mut self, hint_ms: Option<u32>, rng: &dyn Rng) -> Duration {
        let BackoffPolicy { max, growth_divisor, jitter_divisor, .. } = self.policy;
        let hint = Duration::from_millis(hint_ms.map_or(0, u64::from)).min(max * HINT_FACTOR_MAX);
        let pause = self.next.max(hint);
        self.next = (self.next + self.next / growth_divisor).min(max);
        let jitter_us = rng.below(pause.as_micros() as u64 / u64::from(jitter_divisor) + 1);
        pause * (jitter_divisor - 1) / jitter_divisor + Duration::from_micros(jitter_us)
    }

    /// Sleeps before the attempt that follows `error`.
    ///
    /// # Errors
    /// Returns `error` at once if the pause would reach `deadline`.
    pub async fn pause(&mut self, error: Error, deadline: Instant, rng: &dyn Rng) -> Result<(), Error> {
        let pause = self.next_pause(error.retry_after_ms, rng);
        if Instant::now() + pause >= deadline {
            return Err(error);
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

/// Pauses that double from `initial` up to `max`.
#[derive(Clone, Copy, Debug)]
pub struct Doubling {
    /// The first pause.
    pub initial: Duration,
    /// The longest pause.
    pub max: Duration,
}

impl Doubling {
    /// Takes both pauses in milliseconds.
    pub const fn from_ms(initial: u64, max: u64) -> Self {
        assert!(0 < initial && initial <= max);
        Self { initial: Duration::from_millis(initial), max: Duration::from_millis(max) }
    }

    /// Returns the pause that follows `previous`, which is zero before the first.
    pub fn next(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).clamp(self.initial, self.max)
    }

    /// Returns the pause that follows `count` earlier ones.
    pub fn nth(self, count: u32) -> Duration {
        self.initial.saturating_mul(2_u32.saturating_pow(count)).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::SeededRng;

    fn assert_pause(backoff: &mut Backoff, hint_ms: Option<u32>, longest_ms: u64) {
        let pause = backoff.next_pause(hint_ms, &SeededRng::new(longest_ms));
        let longest = Duration::from_millis(longest_ms);
        assert!((longest / 2..=longest).contains(&pause), "{pause:?} is not within the jitter of {longest:?}");
    }

    #[test]
    fn default_pauses_double_up_to_one_second() {
        let mut backoff = Backoff::default();
        for longest_ms in [10, 20, 40, 80, 160, 320, 640, 1000, 1000] {
            assert_pause(&mut backoff, None, longest_ms);
        }
    }

    #[test]
    fn pauses_without_jitter_double_up_to_their_limit() {
        let pauses = Doubling::from_ms(200, 1000);
        let mut pause = Duration::ZERO;
        for (count, expected_ms) in [(0, 200), (1, 400), (2, 800), (3, 1000), (u32::MAX, 1000)] {
            pause = pauses.next(pause);
            assert_eq!([pause, pauses.nth(count)], [Duration::from_millis(expected_ms); 2]);
        }
    }

    #[test]
    fn a_hint_lengthens_one_pause_up_to_a_limit() {
        let mut backoff = Backoff::default();
        assert_pause(&mut backoff, Some(300), 300);
        assert_pause(&mut backoff, Some(60_000), 5000);
        assert_pause(&mut backoff, Some(1), 40);
    }
}
