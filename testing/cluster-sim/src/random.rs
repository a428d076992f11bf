//! The seeded source of all choices that the simulator makes.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::env::{Rng, SeededRng};

/// A seeded random sequence. Clones share the sequence, and [`Self::fork`] starts an independent one.
#[derive(Clone, Debug)]
pub struct Random(Arc<SeededRng>);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(SeededRng::new(seed)))
    }

    /// Starts another sequence, whose use does not shift this one.
    pub fn fork(&self) -> Self {
        Self::new(self.next_u64())
    }

    pub fn next_u64(&self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in `0..bound`, or 0 if `bound` is 0.
    pub fn below(&self, bound: u64) -> u64 {
        self.0.below(bound)
    }

    /// Returns an index into a collection of `length` elements.
    pub fn index(&self, length: usize) -> usize {
        self.below(length as u64) as usize
    }

    pub fn range(&self, range: RangeInclusive<u64>) -> u64 {
        range.start() + self.below((range.end() - range.start()).saturating_add(1))
    }

    /// Returns a number whose logarithm is uniform, so that each order of magnitude is equally likely.
    pub fn log_range(&self, range: RangeInclusive<u64>) -> u64 {
        let (low, high) = (*range.start() as f64 + 1.0, *range.end() as f64 + 2.0);
        ((low * (high / low).powf(self.fraction()) - 1.0) as u64).clamp(*range.start(), *range.end())
    }

    pub fn duration(&self, range: RangeInclusive<Duration>) -> Duration {
        Duration::from_micros(self.range(microseconds(range)))
    }

    /// Returns a duration that is distributed as in [`Self::log_range`].
    pub fn log_duration(&self, range: RangeInclusive<Duration>) -> Duration {
        Duration::from_micros(self.log_range(microseconds(range)))
    }

    /// Returns true with the given probability.
    pub fn chance(&self, probability: f64) -> bool {
        self.fraction() < probability
    }

    pub fn pick<'a, T>(&self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.index(items.len()))
    }

    /// Picks an item with a probability that is proportional to its weight. Panics if no weight is positive.
    pub fn weighted<T: Clone>(&self, items: &[(u32, T)]) -> T {
        let mut rest = self.below(items.iter().map(|(weight, _)| u64::from(*weight)).sum());
        for (weight, item) in items {
            match rest.checked_sub(u64::from(*weight)) {
                Some(next) => rest = next,
                None => return item.clone(),
            }
        }
        panic!("no item has a positive weight")
    }

    pub fn shuffle<T>(&self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.index(last + 1));
        }
    }

    pub fn bytes(&self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.0.fill(&mut bytes);
        bytes
    }

    /// Returns a number in `0.0..1.0`.
    fn fraction(&self) -> f64 {
        (self.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }
}

fn microseconds(range: RangeInclusive<Duration>) -> RangeInclusive<u64> {
    range.start().as_micros() as u64..=range.end().as_micros() as u64
}

impl Rng for Random {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.fill(bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn draws_reach_every_allowed_value_and_no_other() {
        let random = Random::new(1);
        let values = |draw: &dyn Fn() -> u64| Vec::from_iter((0..1000).map(|_| draw()).collect::<BTreeSet<_>>());
        assert_eq!(values(&|| random.range(3..=5)), [3, 4, 5]);
        assert_eq!(values(&|| random.log_range(0..=3)), [0, 1, 2, 3]);
        assert_eq!(values(&|| random.weighted(&[(0, 1), (1, 2), (0, 3), (9, 4)])), [2, 4]);
    }
}
