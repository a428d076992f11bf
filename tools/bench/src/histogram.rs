//! A latency histogram whose bucket width grows with the value.
//!
//! The buckets are those of an HDR histogram with two significant digits, so a percentile is at most 0.8 % too high.
//! The mean and the maximum are exact. The size is fixed at about 32 KiB, and merging two histograms loses no
//! precision.

use std::time::Duration;

const SIGNIFICANT_DIGITS: u8 = 2;
/// Latencies above this value (38 hours) share the last bucket.
const TRACKED_MAX_US: u64 = (1 << 37) - 1;

/// A histogram of latencies in microseconds.
#[derive(Clone, PartialEq, Debug)]
pub struct Histogram {
    buckets: hdrhistogram::Histogram<u64>,
    // Tracked separately, because `buckets` rounds the mean and the maximum.
    sum_us: u64,
    max_us: u64,
}

impl Default for Histogram {
    fn default() -> Self {
        let buckets = hdrhistogram::Histogram::new_with_max(TRACKED_MAX_US, SIGNIFICANT_DIGITS);
        Self { buckets: buckets.expect("the constant bounds are valid"), sum_us: 0, max_us: 0 }
    }
}

impl Histogram {
    /// Records one latency.
    pub fn record(&mut self, latency: Duration) {
        let us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.buckets.saturating_record(us);
        self.sum_us = self.sum_us.saturating_add(us);
        self.max_us = self.max_us.max(us);
    }

    /// Adds all latencies recorded in `other` to this histogram.
    pub fn add(&mut self, other: &Self) {
        self.buckets.add(&other.buckets).expect("all histograms have the same bounds");
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
        self.max_us = self.max_us.max(other.max_us);
    }

    /// Returns the number of recorded latencies.
    pub fn count(&self) -> u64 {
        self.buckets.len()
    }

    /// Returns the maximum latency.
    pub fn max_us(&self) -> u64 {
        self.max_us
    }

    /// Returns the mean latency, or 0 if the histogram is empty.
    pub fn mean_us(&self) -> f64 {
        if self.buckets.is_empty() { 0.0 } else { self.sum_us as f64 / self.count() as f64 }
    }

    /// Returns the latency at `quantile` (0 to 1), rounded up to the bucket's upper bound but never above the maximum.
    /// Returns 0 if the histogram is empty.
    pub fn quantile_us(&self, quantile: f64) -> u64 {
        // For exactly 0, the library returns the lower bound of the bucket instead of the upper bound.
        self.buckets.value_at_quantile(quantile.max(f64::MIN_POSITIVE)).min(self.max_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram_of(values: &[u64]) -> Histogram {
        let mut histogram = Histogram::default();
        values.iter().for_each(|us| histogram.record(Duration::from_micros(*us)));
        histogram
    }

    #[test]
    fn buckets_are_ordered_and_within_precision() {
        let mut last = 0;
        for value in (0..5000).chain((13..64).map(|power| 1 << power)).chain([u64::MAX]) {
            // The second value keeps the maximum from capping the result.
            let upper_bound = histogram_of(&[value, u64::MAX]).quantile_us(0.0);
            assert!(upper_bound >= last && upper_bound <= TRACKED_MAX_US, "{value}");
            last = upper_bound;
            if value <= TRACKED_MAX_US {
                assert!(upper_bound >= value, "{value}");
                assert!((upper_bound - value) as f64 <= value as f64 / 128.0, "{value}");
            }
        }
    }

    #[test]
    fn computes_quantiles_of_known_values() {
        let histogram = histogram_of(&(1..=1000).collect::<Vec<_>>());
        for (quantile, exact) in [(0.0, 1), (0.5, 500), (0.95, 950), (0.99, 990), (1.0, 1000)] {
            let actual = histogram.quantile_us(quantile);
            assert!(actual >= exact && actual as f64 <= exact as f64 * 1.016, "{quantile}: {actual}");
        }
        assert_eq!((histogram.count(), histogram.max_us(), histogram.mean_us()), (1000, 1000, 500.5));
        let empty = Histogram::default();
        assert_eq!((empty.quantile_us(0.5), empty.mean_us()), (0, 0.0));
        let one = histogram_of(&[70_001]);
        assert_eq!(one.quantile_us(0.5), 70_001, "a quantile must not exceed the maximum");
    }

    #[test]
    fn merging_histograms_is_lossless() {
        let (mut a, b) = (histogram_of(&[1, 5, 900, 100_000]), histogram_of(&[7, 2_000_000, 5]));
        a.add(&b);
        assert_eq!(a, histogram_of(&[1, 5, 900, 100_000, 7, 2_000_000, 5]));
    }
}
