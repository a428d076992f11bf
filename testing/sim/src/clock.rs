//! A member's simulated boot clock. It starts at a random value, may run fast or slow, and may jump ahead as after a
//! suspend. Like a real boot clock, it never goes backward.

use std::time::Duration;

use crate::dice::Dice;

#[derive(Debug)]
pub(crate) struct Clock {
    /// The clock's reading at simulated time `since_us`.
    shown_us: u64,
    since_us: u64,
    /// The clock's speed, in microseconds per 1,000 simulated microseconds.
    pace: u64,
}

impl Clock {
    pub(crate) fn new(now_us: u64, dice: &mut Dice) -> Self {
        Self { shown_us: dice.below(1_000_000_000), since_us: now_us, pace: dice.between(900, 1100) }
    }

    pub(crate) fn at(&self, now_us: u64) -> Duration {
        Duration::from_micros(self.shown_us + (now_us - self.since_us) * self.pace / 1000)
    }

    /// Returns the simulated time, no earlier than `now_us`, at which the clock will read `time`.
    pub(crate) fn when(&self, time: Duration, now_us: u64) -> u64 {
        let ahead = (time.as_micros() as u64).saturating_sub(self.at(now_us).as_micros() as u64);
        // Round up, because a member that wakes just before its deadline would reschedule the same wakeup forever.
        now_us + (ahead * 1000).div_ceil(self.pace) + 1
    }

    fn rebase(&mut self, now_us: u64) {
        self.shown_us = self.at(now_us).as_micros() as u64;
        self.since_us = now_us;
    }

    pub(crate) fn set_pace(&mut self, now_us: u64, pace: u64) {
        self.rebase(now_us);
        self.pace = pace;
    }

    pub(crate) fn leap(&mut self, now_us: u64, by_us: u64) {
        self.rebase(now_us);
        self.shown_us += by_us;
    }
}
