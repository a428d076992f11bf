//! A member's simulated boot clock. It starts at a random value, may run fast or slow, and may jump ahead as after a
//! suspend. Like a real boot clock, it never goes backward.

use std::time::Duration;

use crate::rng::SimRng;

#[derive(Debug)]
pub(crate) struct Clock {
    /// The clock's reading at simulated time `since_us`.
    reading_us: u64,
    since_us: u64,
    /// The clock's speed, in microseconds per 1,000 simulated microseconds.
    rate: u64,
}

impl Clock {
    pub(crate) fn new(now_us: u64, rng: &mut SimRng) -> Self {
        Self { reading_us: rng.below(1_000_000_000), since_us: now_us, rate: rng.between(900, 1100) }
    }

    pub(crate) fn read(&self, now_us: u64) -> Duration {
        Duration::from_micros(self.reading_us + (now_us - self.since_us) * self.rate / 1000)
    }

    /// Returns the simulated time, no earlier than `now_us`, at which the clock will read `time`.
    pub(crate) fn simulated_time_of(&self, time: Duration, now_us: u64) -> u64 {
        let ahead = (time.as_micros() as u64).saturating_sub(self.read(now_us).as_micros() as u64);
        // Round up, because a member that wakes just before its deadline would reschedule the same wakeup forever.
        now_us + (ahead * 1000).div_ceil(self.rate) + 1
    }

    fn rebase(&mut self, now_us: u64) {
        self.reading_us = self.read(now_us).as_micros() as u64;
        self.since_us = now_us;
    }

    pub(crate) fn set_rate(&mut self, now_us: u64, rate: u64) {
        self.rebase(now_us);
        self.rate = rate;
    }

    pub(crate) fn jump_ahead(&mut self, now_us: u64, by_us: u64) {
        self.rebase(now_us);
        self.reading_us += by_us;
    }
}
