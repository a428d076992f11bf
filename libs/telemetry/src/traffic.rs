//! Counts the requests of this process for the console's charts, which need no Prometheus.
//!
//! A reader takes the counts and resets them. Each request is therefore reported once, also if several roles in one
//! process read the same meter, and a restart needs no special handling.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The number of latency buckets. The last one has no upper bound.
pub const BUCKETS: usize = 48;
/// The upper bound of the first bucket, in seconds. The bound doubles every two buckets.
const FIRST_BOUND: f64 = 16e-6;

/// The requests of the S3 gateway.
pub static S3: Meter = Meter::new();
/// The HDFS and WebHDFS requests of the filesystem gateway.
pub static FS: Meter = Meter::new();
/// The calls to the OM.
pub static OM: Meter = Meter::new();
/// The block requests of the datanode.
pub static DATANODE: Meter = Meter::new();

/// The counters of one service. Recording takes one atomic addition.
#[derive(Debug)]
pub struct Meter {
    latencies: [AtomicU64; BUCKETS],
    errors: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
}

/// What a [`Meter`] has counted since it was last read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    /// The number of requests in each latency bucket, without trailing zeros.
    pub latencies: Vec<u64>,
    /// The requests that failed through no fault of the client.
    pub errors: u64,
    /// The payload received.
    pub bytes_in: u64,
    /// The payload sent.
    pub bytes_out: u64,
}

impl Meter {
    const fn new() -> Self {
        Self {
            latencies: [const { AtomicU64::new(0) }; BUCKETS],
            errors: AtomicU64::new(0),
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
        }
    }

    /// Counts a request that took `seconds`.
    pub fn request(&self, seconds: f64, is_server_error: bool) {
        // The cast turns a negative value into 0.
        let bucket = (2.0 * (seconds / FIRST_BOUND).log2()).ceil() as usize;
        self.latencies[bucket.min(BUCKETS - 1)].fetch_add(1, Relaxed);
        if is_server_error {
            self.errors.fetch_add(1, Relaxed);
        }
    }

    /// Counts payload that was received.
    pub fn received(&self, bytes: usize) {
        self.bytes_in.fetch_add(bytes as u64, Relaxed);
    }

    /// Counts payload that was sent.
    pub fn sent(&self, bytes: usize) {
        self.bytes_out.fetch_add(bytes as u64, Relaxed);
    }

    /// Returns the counts and resets them.
    pub fn take(&self) -> Counts {
        let take = |counter: &AtomicU64| counter.swap(0, Relaxed);
        let mut latencies: Vec<u64> = self.latencies.iter().map(take).collect();
        latencies.truncate(latencies.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1));
        Counts {
            latencies,
            errors: take(&self.errors),
            bytes_in: take(&self.bytes_in),
            bytes_out: take(&self.bytes_out),
        }
    }
}

/// Estimates the latency, in seconds, that `fraction` of the requests do not exceed. `latencies` has the count or rate
/// of each bucket. Returns `None` if there are no requests.
pub fn quantile(latencies: &[f64], fraction: f64) -> Option<f64> {
    let rank = latencies.iter().sum::<f64>() * fraction;
    let mut below = 0.0;
    for (bucket, count) in latencies.iter().enumerate() {
        if *count > 0.0 && below + count >= rank {
            let position = bucket as f64 - 1.0 + (rank - below) / count;
            return Some(FIRST_BOUND * (position / 2.0).exp2());
        }
        below += count;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_request_is_taken_once() {
        let meter = Meter::new();
        for (seconds, is_error) in [(0.0, false), (17e-6, true), (30e-6, false), (31e-6, false)] {
            meter.request(seconds, is_error);
        }
        meter.received(5);
        meter.sent(7);
        assert_eq!(meter.take(), Counts { latencies: vec![1, 1, 2], errors: 1, bytes_in: 5, bytes_out: 7 });
        assert_eq!(meter.take(), Counts::default());
        meter.request(1e9, false);
        assert_eq!(meter.take().latencies.len(), BUCKETS);
    }

    #[test]
    fn quantiles_of_a_uniform_distribution_are_within_a_fifth() {
        let meter = Meter::new();
        (1..=1000).for_each(|ms| meter.request(f64::from(ms) / 1000.0, false));
        let latencies: Vec<f64> = meter.take().latencies.into_iter().map(|count| count as f64).collect();
        for fraction in [0.1, 0.5, 0.99] {
            let estimate = quantile(&latencies, fraction).unwrap();
            assert!((estimate / fraction - 1.0).abs() < 0.2, "{estimate} for {fraction}");
        }
        assert_eq!(quantile(&[0.0, 0.0], 0.5), None);
    }
}
