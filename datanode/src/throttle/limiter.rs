//! Limits the bandwidth of background work: replication, scanning and disk balancing.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ozone_common::pace::Pacer;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::client_load::{ClientLoad, Direction};
use super::link_share::LinkShare;

/// A thread pauses only once its accumulated delay reaches this length.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The resolution of Tokio's timers. A shorter wait takes this long, which is the slot of hundreds of small blocks.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// The clients to which a limiter yields.
struct Clients {
    load: Arc<ClientLoad>,
    /// `None` for moves between the datanode's disks.
    link: Option<(Direction, Mutex<LinkShare>)>,
}

/// Paces background transfers, and slows them down for clients.
///
/// Tasks share a limiter and call [`Self::acquire`] before a transfer. A thread owns its limiter and calls
/// [`Self::pause_after`] after a transfer. Use only one of the two methods on a limiter.
pub(crate) struct BandwidthLimiter {
    /// 0 means that the work is disabled, which the limiter's owner must check.
    bytes_per_second: Arc<AtomicU64>,
    clients: Option<Clients>,
    slots: Mutex<Pacer<Instant>>,
    /// The clock of [`Self::pause_after`]. Only pauses advance it.
    paused_until: Instant,
}

impl BandwidthLimiter {
    /// Creates a limiter with a fixed rate.
    #[cfg(test)]
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self::following(Arc::new(AtomicU64::new(bytes_per_second)))
    }

    /// Creates a limiter whose rate can change while it is in use.
    pub(crate) fn following(bytes_per_second: Arc<AtomicU64>) -> Self {
        let now = Instant::now();
        Self { bytes_per_second, clients: None, slots: Mutex::new(Pacer::new(now)), paused_until: now }
    }

    /// Makes [`Self::acquire`] halve the rate while clients wait for the disks longer than usual, and leave them most
    /// of the link in `direction`. The caller must also call [`Self::record_transferred`].
    pub(crate) fn yielding_to(self, load: Arc<ClientLoad>, direction: Direction) -> Self {
        let link = Some((direction, Mutex::new(LinkShare::new(Instant::now()))));
        Self { clients: Some(Clients { load, link }), ..self }
    }

    /// Makes [`Self::pause_after`] halve the rate while clients may be waiting for the disks longer than usual. The
    /// rate falls no further, so the work always finishes.
    pub(crate) fn yielding_disks_to(self, load: Arc<ClientLoad>) -> Self {
        Self { clients: Some(Clients { load, link: None }), ..self }
    }

    /// Counts `bytes` that have crossed the link.
    pub(crate) fn record_transferred(&self, bytes: usize) {
        if let Some(Clients { load, link: Some((direction, link)) }) = &self.clients {
            link.lock().record(Instant::now(), bytes as u64, load.bytes(*direction));
        }
    }

    /// Returns whether the rate is 0.
    pub(crate) fn is_disabled(&self) -> bool {
        self.bytes_per_second.load(Ordering::Relaxed) == 0
    }

    /// Waits until the slot for `bytes` begins, less the time by which a timer can be late.
    pub(crate) async fn acquire(&self, bytes: usize) {
        let now = Instant::now();
        let wait = self.reserve(now, self.cost(now, bytes as u64)).start - now;
        if wait > TIMER_RESOLUTION {
            tokio::time::sleep_until(now + (wait - TIMER_RESOLUTION)).await;
        }
    }

    /// Returns the number of bytes that would take as long at the full rate as `bytes` may take beside the clients.
    fn cost(&self, now: Instant, bytes: u64) -> u64 {
        let Some(Clients { load, link }) = &self.clients else { return bytes };
        load.latency.record_replication(now);
        let Some((_, link)) = link else { return if load.latency.may_be_slow(now) { 2 * bytes } else { bytes } };
        let disk_cost = if load.latency.is_slow(now) { 2 * bytes } else { bytes };
        let full_rate = self.bytes_per_second.load(Ordering::Relaxed);
        let link_cost = link.lock().limit().map_or(0, |limit| bytes.saturating_mul(full_rate) / limit);
        disk_cost.max(link_cost)
    }

    /// Counts `bytes` that were transferred, and returns how long the thread must pause, if at all.
    ///
    /// The time spent on I/O does not shorten the pauses, so a busy disk still gets idle time for client requests.
    pub(crate) fn pause_after(&mut self, bytes: u64) -> Option<Duration> {
        let end = self.reserve(self.paused_until, self.cost(Instant::now(), bytes)).end;
        let pause = end - self.paused_until;
        if pause < PAUSE_MIN {
            return None;
        }
        self.paused_until = end;
        Some(pause)
    }

    fn reserve(&self, now: Instant, bytes: u64) -> Range<Instant> {
        self.slots.lock().reserve(now, bytes, self.bytes_per_second.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_in_the_same_direction_slow_a_transfer_down() {
        let start = Instant::now();
        let load = Arc::new(ClientLoad::new(start));
        load.record_bytes(Direction::Outbound, 80 << 20);
        for (direction, cost) in [(Direction::Inbound, 1000), (Direction::Outbound, 10_000)] {
            let limiter = BandwidthLimiter::new(100 << 20).yielding_to(load.clone(), direction);
            for sample in 0..3 {
                let mut link = limiter.clients.as_ref().unwrap().link.as_ref().unwrap().1.lock();
                link.record(start + Duration::from_secs(2 * sample), 20 << 20, sample * load.bytes(direction));
            }
            assert_eq!(limiter.cost(start, 1000), cost, "{direction:?}");
        }
    }

    #[test]
    fn a_new_rate_applies_to_the_next_transfer() {
        let rate = Arc::new(AtomicU64::new(1000));
        let mut limiter = BandwidthLimiter::following(rate.clone());
        for (new_rate, seconds) in [(1000, Some(1)), (250, Some(4)), (0, None)] {
            rate.store(new_rate, Ordering::Relaxed);
            assert_eq!(limiter.pause_after(1000).map(|pause| pause.as_secs()), seconds);
            assert_eq!(limiter.is_disabled(), new_rate == 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn small_transfers_reach_the_rate_and_keep_within_it() {
        let limiter = BandwidthLimiter::new(10_000_000);
        let start = Instant::now();
        for _ in 0..20_000 {
            limiter.acquire(500).await;
        }
        assert!((998..=1001).contains(&start.elapsed().as_millis()), "{:?}", start.elapsed());
    }

    #[test]
    fn short_pauses_accumulate() {
        let mut limiter = BandwidthLimiter::new(1000);
        let pauses = [4, 4, 4, 4, 996].map(|bytes| limiter.pause_after(bytes).map(|pause| pause.as_millis()));
        assert_eq!(pauses, [None, None, Some(12), None, Some(1000)]);
    }
}
