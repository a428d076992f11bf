//! Tracks the recent read latency of datanodes, to choose which replica to read first and when to hedge.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use ozone_common::id::DatanodeId;
use ozone_rpc::data::Target;
use parking_lot::Mutex;
use tokio::time::Instant;

/// LIMIT: maximum number of tracked datanodes.
const NODES_MAX: usize = 4096;
/// How long a datanode is tried last after it failed a read.
const FAILURE_PENALTY: Duration = Duration::from_secs(10);
/// Replicas whose mean latency is within this factor of the lowest share the reads.
const SIMILAR_FACTOR: u32 = 2;
/// Mean latencies below this count as equal.
const SIMILAR_FLOOR: Duration = Duration::from_millis(1);
/// A large read, or a replica on this host, is given up only for one that is this many times as fast.
const FAR_SLOWER_FACTOR: u32 = 8;
/// A hedge transfers its whole range a second time, so a longer read gets no early one.
pub(super) const EARLY_HEDGE_BYTES_MAX: u64 = 256 << 10;
/// The most bytes that a datanode returns in one response.
const CHUNK_MAX: u64 = 1 << 20;
/// LIMIT: the longest pause between two hedges to replicas of unknown speed, in multiples of `hedge_max`.
const BLIND_PAUSE_FACTOR_MAX: u32 = 16;
/// Credit that an early hedge costs. Each read earns one credit, up to [`HEDGE_CREDIT_MAX`].
const HEDGE_COST: i64 = 10;
const HEDGE_CREDIT_MAX: i64 = 100;

/// The slowest recent chunk of a large read from a datanode. The last one would say nothing about the disk's queue,
/// because only a read's first chunk waits there.
#[derive(Clone, Copy)]
struct BulkChunk {
    length: u64,
    latency: Duration,
    at: Instant,
}

impl BulkChunk {
    fn is_recent(&self) -> bool {
        self.at.elapsed() < FAILURE_PENALTY + 4 * self.latency
    }
}

#[derive(Clone, Copy)]
struct NodeLatency {
    mean: Duration,
    /// A running estimate of the 95th percentile.
    p95: Duration,
    measured_at: Instant,
    bulk: Option<BulkChunk>,
    failed_until: Option<Instant>,
}

pub(crate) struct Latencies {
    nodes: Mutex<HashMap<DatanodeId, NodeLatency>>,
    hedge_min: Duration,
    hedge_max: Duration,
    credit: AtomicI64,
    /// The last hedge to a replica of unknown speed, and the pause after it, unless a large read has succeeded since.
    last_blind_hedge: Mutex<Option<(Instant, Duration)>>,
}

impl Latencies {
    pub(crate) fn new(hedge_min: Duration, hedge_max: Duration) -> Self {
        Self {
            nodes: Mutex::default(),
            hedge_min,
            hedge_max,
            credit: AtomicI64::new(HEDGE_CREDIT_MAX),
            last_blind_hedge: Mutex::default(),
        }
    }

    /// Records the time from a request to its first bytes.
    pub(crate) fn record(&self, node: DatanodeId, latency: Duration) {
        let mut nodes = self.nodes.lock();
        if nodes.len() >= NODES_MAX && !nodes.contains_key(&node) {
            nodes.clear();
        }
        let measured_at = Instant::now();
        let stat = nodes.entry(node).or_insert(NodeLatency {
            mean: latency,
            p95: latency,
            measured_at,
            bulk: None,
            failed_until: None,
        });
        stat.measured_at = measured_at;
        stat.failed_until = None;
        stat.mean = (stat.mean * 7 + latency) / 8;
        // A step up is 19 times a step down, so the estimate settles at the value that one in twenty samples exceeds.
        let step = (stat.p95 / 64).max(Duration::from_micros(20));
        stat.p95 = if latency > stat.p95 { stat.p95 + step * 19 } else { stat.p95.saturating_sub(step) };
        stat.p95 = stat.p95.max(stat.mean);
    }

    /// Records the time that a chunk of `length` bytes of a large read took to arrive.
    pub(crate) fn record_bulk(&self, node: DatanodeId, length: u64, latency: Duration) {
        self.record(node, latency);
        if let Some(stat) = self.nodes.lock().get_mut(&node)
            && stat.bulk.is_none_or(|slowest| latency >= slowest.latency || !slowest.is_recent())
        {
            stat.bulk = Some(BulkChunk { length: length.max(1), latency, at: stat.measured_at });
        }
        if length > EARLY_HEDGE_BYTES_MAX {
            *self.last_blind_hedge.lock() = None;
        }
    }

    /// Records that a datanode failed a read.
    pub(crate) fn record_failure(&self, node: DatanodeId) {
        let until = Some(Instant::now() + FAILURE_PENALTY);
        let mut nodes = self.nodes.lock();
        let initial = NodeLatency {
            mean: self.hedge_min,
            p95: self.hedge_min,
            measured_at: Instant::now(),
            bulk: None,
            failed_until: until,
        };
        nodes.entry(node).or_insert(initial).failed_until = until;
    }

    /// Returns the indexes of a block's `replicas` in the order in which to try them: fastest first, recently failed
    /// last.
    ///
    /// Among replicas of similar latency, the block id decides. A block is therefore always read from the same
    /// datanode, and occupies only that datanode's page cache. For a large read, latencies up to an eighth of `hedge_max`
    /// count as similar, because a cache miss on a busy HDD takes a hundred times as long as a hit.
    pub(crate) fn order(&self, replicas: &[Target], block: u64, is_bulk: bool) -> Vec<usize> {
        let now = Instant::now();
        let mut ranked: Vec<(bool, Duration, usize)> = {
            let nodes = self.nodes.lock();
            let rank = |(index, target): (usize, &Target)| match nodes.get(&target.datanode) {
                Some(stat) => (stat.failed_until.is_some_and(|until| until > now), stat.mean, index),
                // Rank an unmeasured datanode first, so that it gets measured.
                None => (false, Duration::ZERO, index),
            };
            replicas.iter().enumerate().map(rank).collect()
        };
        ranked.sort_unstable();
        let best = ranked.first().map_or(Duration::ZERO, |(_, mean, _)| (*mean).max(SIMILAR_FLOOR));
        let similar_max = (best * SIMILAR_FACTOR).max(if is_bulk { self.hedge_max / 8 } else { Duration::ZERO });
        let similar = ranked.iter().take_while(|(failed, mean, _)| !failed && *mean <= similar_max).count();
        let mut order: Vec<usize> = ranked.into_iter().map(|(_, _, index)| index).collect();
        let count = replicas.len() as u64;
        order[..similar].sort_unstable_by_key(|index| (*index as u64 + block) % count);
        order
    }

    /// Moves the replicas on `host` to the front of `order`, unless they have recently failed or been far slower than
    /// another one.
    pub(crate) fn prefer_host(&self, replicas: &[Target], host: &str, order: &mut [usize]) {
        if replicas.iter().all(|target| &*target.host != host) || replicas.iter().all(|target| &*target.host == host) {
            return;
        }
        let nodes = self.nodes.lock();
        let best = replicas.iter().filter_map(|target| nodes.get(&target.datanode)).map(|stat| stat.mean).min();
        let mean_max = (best.unwrap_or_default() * FAR_SLOWER_FACTOR).max(self.hedge_min);
        let is_bad = |stat: &NodeLatency| {
            stat.failed_until.is_some_and(|until| until > Instant::now())
                || stat.mean > mean_max && stat.measured_at.elapsed() < FAILURE_PENALTY
        };
        order.sort_by_key(|index| {
            &*replicas[*index].host != host || nodes.get(&replicas[*index].datanode).is_some_and(is_bad)
        });
    }

    /// Returns whether to hedge a large read of `length` bytes that has `waited` for at least `hedge_max`.
    ///
    /// If the `others` are about as slow, or the client's own link is full, a hedge would only add to the load. If their
    /// speed is unknown, a few hedges find it out, unless the read `is_moving`.
    pub(crate) fn allows_late_hedge<'a>(
        &self,
        waited: Duration,
        length: u64,
        is_moving: bool,
        others: impl Iterator<Item = &'a Target>,
    ) -> bool {
        let nodes = self.nodes.lock();
        let chunks = others.filter_map(|target| nodes.get(&target.datanode)?.bulk);
        let recent = chunks.filter(BulkChunk::is_recent);
        let scaled = |chunk: BulkChunk| chunk.latency * (length.min(CHUNK_MAX) / chunk.length).max(1) as u32;
        match recent.map(scaled).max() {
            Some(typical) => waited >= typical * FAR_SLOWER_FACTOR * if is_moving { 2 } else { 1 },
            None if is_moving => false,
            None => {
                let mut last = self.last_blind_hedge.lock();
                if last.is_some_and(|(at, pause)| at.elapsed() < pause) {
                    return false;
                }
                let pause = last.map_or(self.hedge_max, |(_, pause)| pause) * 4;
                *last = Some((Instant::now(), pause.min(self.hedge_max * BLIND_PAUSE_FACTOR_MAX)));
                true
            }
        }
    }

    /// Returns how long to wait for a datanode before hedging: 1.5 times its 95th percentile, within the configured
    /// limits. Each call earns one hedge credit.
    pub(crate) fn hedge_after(&self, node: DatanodeId) -> Duration {
        self.credit
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |credit| Some((credit + 1).min(HEDGE_CREDIT_MAX)))
            .unwrap_or_default();
        let p95 = self.nodes.lock().get(&node).map_or(self.hedge_min * 2, |stat| stat.p95);
        (p95 + p95 / 2).clamp(self.hedge_min, self.hedge_max)
    }

    /// Returns the longest wait, after which a hedge needs no credit.
    pub(crate) fn hedge_max(&self) -> Duration {
        self.hedge_max
    }

    /// Spends credit on an early hedge, and returns `false` if there is too little. This limits early hedges to about a
    /// tenth of all reads, so that they do not add much load to a cluster that is slow overall.
    pub(crate) fn try_take_hedge_credit(&self) -> bool {
        let take = |credit| (credit >= HEDGE_COST).then_some(credit - HEDGE_COST);
        self.credit.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(n: u8) -> Target {
        Target { datanode: DatanodeId::from_bytes([n; 16]), host: "h".into(), port: 1 }
    }

    #[test]
    fn orders_fast_replicas_first_and_recently_failed_ones_last() {
        let latencies = Latencies::new(Duration::from_millis(30), Duration::from_secs(1));
        let replicas = [target(0), target(1), target(2)];
        for _ in 0..100 {
            latencies.record(replicas[0].datanode, Duration::from_millis(50));
            latencies.record(replicas[1].datanode, Duration::from_millis(2));
            latencies.record(replicas[2].datanode, Duration::from_millis(3));
        }
        let firsts: Vec<usize> = (0..10).map(|block| latencies.order(&replicas, block, false)[0]).collect();
        assert!(firsts.contains(&1) && firsts.contains(&2) && !firsts.contains(&0), "{firsts:?}");
        assert_eq!(latencies.order(&replicas, 7, false), latencies.order(&replicas, 7, false));
        assert_eq!(latencies.order(&replicas, 0, true)[0], 0, "a large read stays with the replica that caches it");
        latencies.record_failure(replicas[1].datanode);
        latencies.record_failure(replicas[2].datanode);
        assert_eq!(latencies.order(&replicas, 0, false)[0], 0);
        // The penalty ends when the datanode responds again, or after `FAILURE_PENALTY`.
        latencies.record(replicas[1].datanode, Duration::from_millis(2));
        assert_eq!(latencies.order(&replicas, 0, false)[0], 1);
        latencies
            .nodes
            .lock()
            .values_mut()
            .for_each(|stat| stat.failed_until = stat.failed_until.map(|at| at - FAILURE_PENALTY));
        assert_ne!(latencies.order(&replicas, 0, false)[0], 0);
    }

    #[tokio::test(start_paused = true)]
    async fn local_replica_comes_first_unless_it_was_recently_far_slower() {
        let latencies = Latencies::new(Duration::from_millis(30), Duration::from_secs(1));
        let replicas = [target(0), Target { host: "here".into(), ..target(1) }, target(2)];
        let first_after = |replica: usize, ms| {
            (0..100).for_each(|_| latencies.record(replicas[replica].datanode, Duration::from_millis(ms)));
            let mut order = latencies.order(&replicas, 0, false);
            latencies.prefer_host(&replicas, "here", &mut order);
            order[0]
        };
        assert_eq!([first_after(1, 200), first_after(0, 50), first_after(2, 5)], [1, 1, 2]);
        tokio::time::sleep(FAILURE_PENALTY).await;
        assert_eq!(first_after(2, 5), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn large_read_is_hedged_only_to_a_far_faster_replica_or_to_find_one() {
        let (latencies, other) = (Latencies::new(Duration::from_millis(30), Duration::from_secs(1)), [target(1)]);
        let allows = |seconds, is_moving| {
            latencies.allows_late_hedge(Duration::from_secs(seconds), CHUNK_MAX, is_moving, other.iter())
        };
        assert_eq!([allows(100, true), allows(1, false), allows(1, false)], [false, true, false]);
        tokio::time::sleep(Duration::from_secs(4)).await;
        assert_eq!([allows(1, false), allows(1, false)], [true, false]);
        latencies.record_bulk(other[0].datanode, CHUNK_MAX / 2, Duration::from_millis(500));
        latencies.record_bulk(other[0].datanode, CHUNK_MAX, Duration::from_millis(1));
        assert_eq!(
            [allows(7, false), allows(8, false), allows(15, true), allows(16, true)],
            [false, true, false, true]
        );
        tokio::time::sleep(2 * FAILURE_PENALTY).await;
        assert_eq!([allows(100, true), allows(1, false)], [false, true]);
    }

    #[test]
    fn hedge_delay_converges_and_is_bounded() {
        let latencies = Latencies::new(Duration::from_millis(30), Duration::from_secs(1));
        let node = target(1).datanode;
        for i in 0..5000_u64 {
            // One read in ten takes 200 ms.
            let ms = if i % 10 == 0 { 200 } else { 40 };
            latencies.record(node, Duration::from_millis(ms));
        }
        let wait = latencies.hedge_after(node);
        assert!(wait >= Duration::from_millis(100) && wait <= Duration::from_millis(450), "{wait:?}");
        for _ in 0..5000 {
            latencies.record(node, Duration::from_micros(100));
        }
        assert_eq!(latencies.hedge_after(node), Duration::from_millis(30));
        for _ in 0..5000 {
            latencies.record(node, Duration::from_secs(9));
        }
        assert_eq!(latencies.hedge_after(node), Duration::from_secs(1));
    }

    #[test]
    fn limits_hedges_to_a_tenth_of_reads() {
        let latencies = Latencies::new(Duration::from_millis(30), Duration::from_secs(1));
        let node = target(1).datanode;
        while latencies.try_take_hedge_credit() {}
        let mut hedges = 0;
        for _ in 0..1000 {
            latencies.hedge_after(node);
            hedges += i32::from(latencies.try_take_hedge_credit());
        }
        assert_eq!(hedges, 100);
    }
}
