//! Shares one direction of the datanode's link between clients and replication. This module performs no I/O.
//!
//! The link's speed is not configured, so a *probe* measures it: replication runs without this limit for a few seconds,
//! and the traffic of both together counts as the capacity. Until the next probe, replication then leaves the clients
//! their current rate and half as much again, so they can grow if they want more. It keeps a quarter of their rate in
//! any case. Replication thus gets a fifth of a full link, and nearly its own limit beside light clients.

use std::time::Duration;

use tokio::time::Instant;

/// The rates are measured over at least this time.
const SAMPLE: Duration = Duration::from_secs(2);
/// A probe lasts two samples, because the first one only fills the buffers.
const PROBE: Duration = Duration::from_secs(4);
/// The time from the end of a probe to the start of the next.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// After a pause of this length, replication starts with a probe.
const IDLE: Duration = Duration::from_secs(10);
/// Clients that use less than the capacity divided by this number do not limit replication.
const NEGLIGIBLE_DIVISOR: u64 = 20;
/// LIMIT: the lowest rate that replication is left with, in bytes per second.
const RATE_MIN: u64 = 1 << 20;

/// Derives the rate that clients leave to replication.
pub(super) struct LinkShare {
    /// The start of the current sample, and the clients' total bytes at that time.
    sample_start: Option<(Instant, u64)>,
    /// The bytes that replication has transferred in the current sample.
    replicated_bytes: u64,
    probe_end: Instant,
    /// The total bytes per second in the last sample without a limit.
    capacity: u64,
    limit: Option<u64>,
}

impl LinkShare {
    pub fn new(now: Instant) -> Self {
        Self { sample_start: None, replicated_bytes: 0, probe_end: now, capacity: 0, limit: None }
    }

    /// Returns the bytes per second that replication may use, or `None` if clients do not limit it.
    pub fn limit(&self) -> Option<u64> {
        self.limit
    }

    /// Counts `bytes` of replication. `client_bytes` is the total that clients have transferred so far.
    pub fn record(&mut self, now: Instant, bytes: u64, client_bytes: u64) {
        let Some((since, client_bytes_before)) = self.sample_start.filter(|(since, _)| now - *since < IDLE) else {
            *self = Self { sample_start: Some((now, client_bytes)), probe_end: now + PROBE, ..Self::new(now) };
            return;
        };
        self.replicated_bytes += bytes;
        if now - since < SAMPLE {
            return;
        }
        let rate = |bytes: u64| (bytes as f64 / (now - since).as_secs_f64()) as u64;
        let clients = rate(client_bytes.saturating_sub(client_bytes_before));
        if self.limit.is_none() {
            self.capacity = clients + rate(self.replicated_bytes);
        }
        if now >= self.probe_end + PROBE_INTERVAL {
            self.probe_end = now + PROBE;
        }
        let yields = now >= self.probe_end && clients > self.capacity / NEGLIGIBLE_DIVISOR;
        let unused = self.capacity.saturating_sub(clients + clients / 2);
        self.limit = yields.then_some(unused.max(clients / 4).max(RATE_MIN));
        self.sample_start = Some((now, client_bytes));
        self.replicated_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const COPY_BANDWIDTH: u64 = 100 * MIB;

    /// A link on which replication has so many connections that it would take three quarters.
    struct Link {
        share: LinkShare,
        now: Instant,
        speed: u64,
        client_bytes: u64,
    }

    impl Link {
        fn new(speed: u64) -> Self {
            let now = Instant::now();
            Self { share: LinkShare::new(now), now, speed, client_bytes: 0 }
        }

        /// Returns the mean rate of replication while clients want `demand` bytes per second.
        fn run(&mut self, seconds: u64, demand: u64) -> u64 {
            let mut replicated = 0;
            for _ in 0..seconds {
                let allowed = self.share.limit().unwrap_or(u64::MAX).min(COPY_BANDWIDTH);
                let bytes = allowed.min(self.speed - demand.min(self.speed / 4));
                self.client_bytes += demand.min(self.speed - bytes);
                self.now += Duration::from_secs(1);
                self.share.record(self.now, bytes, self.client_bytes);
                replicated += bytes;
            }
            replicated / seconds
        }
    }

    #[test]
    fn replication_takes_what_clients_leave_but_never_starves() {
        // Columns, in MiB/s: the link, the clients' demand, and the range of replication's mean rate.
        for (speed, demand, expected) in [
            (24, 0, 24..=24),
            (24, 1000, 5..=7),
            (6, 1000, 1..=2),
            (2, 1000, 1..=1),
            (1200, 20, 88..=100),
            (1200, 5000, 100..=100),
        ] {
            let rate = Link::new(speed * MIB).run(600, demand * MIB) / MIB;
            assert!(expected.contains(&rate), "{rate} MiB/s of {speed} beside a demand of {demand}");
        }
    }

    #[test]
    fn replication_follows_clients_that_come_and_go_within_seconds() {
        let mut link = Link::new(25 * MIB);
        link.run(10, 0);
        link.run(16, u64::MAX);
        assert!(link.run(10, u64::MAX) <= 5 * MIB);
        link.run(4, 0);
        assert_eq!(link.run(10, 0), 25 * MIB);
    }

    #[test]
    fn replication_starts_with_a_probe_after_a_pause() {
        let mut link = Link::new(25 * MIB);
        link.run(20, u64::MAX);
        assert!(link.share.limit().is_some());
        link.now += IDLE;
        link.run(4, u64::MAX);
        assert_eq!(link.share.limit(), None);
    }
}
