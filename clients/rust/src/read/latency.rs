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
/// Credit that an early hedge costs. Each read earns one credit, up to [`HEDGE_CREDIT_MAX`].
const HEDGE_COST: i64 = 10;
const HEDGE_CREDIT_MAX: i64 = 100;

#[derive(Clone, Copy)]
struct NodeLatency {
    mean: Duration,
    /// A running estimate of the 95th percentile.
    p95: Duration,
    failed_until: Option<Instant>,
}

pub(crate) struct Latencies {
    nodes: Mutex<HashMap<DatanodeId, NodeLatency>>,
    hedge_min: Duration,
    hedge_max: Duration,
    credit: AtomicI64,
}

impl Latencies {
    pub(crate) fn new(hedge_min: Duration, hedge_max: Duration) -> Self {
        Self { nodes: Mutex::default(), hedge_min, hedge_max, credit: AtomicI64::new(HEDGE_CREDIT_MAX) }
    }

    /// Records the time from a request to its first bytes.
    pub(crate) fn record(&self, node: DatanodeId, latency: Duration) {
        let mut nodes = self.nodes.lock();
        if nodes.len() >= NODES_MAX && !nodes.contains_key(&node) {
            nodes.clear();
        }
        let stat = nodes.entry(node).or_insert(NodeLatency { mean: latency, p95: latency, failed_until: None });
        stat.failed_until = None;
        stat.mean = (stat.mean * 7 + latency) / 8;
        // A step up is 19 times a step down, so the estimate settles at the value that one in twenty samples exceeds.
        let step = (stat.p95 / 64).max(Duration::from_micros(20));
        stat.p95 = if latency > stat.p95 { stat.p95 + step * 19 } else { stat.p95.saturating_sub(step) };
        stat.p95 = stat.p95.max(stat.mean);
    }

    /// Records that a datanode failed a read.
    pub(crate) fn record_failure(&self, node: DatanodeId) {
        let until = Some(Instant::now() + FAILURE_PENALTY);
        let mut nodes = self.nodes.lock();
        let initial = NodeLatency { mean: self.hedge_min, p95: self.hedge_min, failed_until: until };
        nodes.entry(node).or_insert(initial).failed_until = until;
    }

    /// Returns the indexes of a block's `replicas` in the order in which to try them: fastest first, recently failed
    /// last.
    ///
    /// Among replicas of similar latency, the block id decides. A block is therefore always read from the same
    /// datanode, and occupies only that datanode's page cache.
    pub(crate) fn order(&self, replicas: &[Target], block: u64) -> Vec<usize> {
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
        let similar = ranked.iter().take_while(|(failed, mean, _)| !failed && *mean <= best * SIMILAR_FACTOR).count();
        let mut order: Vec<usize> = ranked.into_iter().map(|(_, _, index)| index).collect();
        let count = replicas.len() as u64;
        order[..similar].sort_unstable_by_key(|index| (*index as u64 + block) % count);
        order
    }

    /// Returns how long to wait for a datanode before hedging: 1.5 times its 95th percentile, within the configured
    /// limits. Each call earns one hedge credit.
    pub(crate) fn hedge_after(&self, node: DatanodeId) -> Duration {
        self.credit
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |credit| Some((credit + 1).min(HEDGE_CREDIT_MAX)))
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
        self.credit.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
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
        let firsts: Vec<usize> = (0..10).map(|block| latencies.order(&replicas, block)[0]).collect();
        assert!(firsts.contains(&1) && firsts.contains(&2) && !firsts.contains(&0), "{firsts:?}");
        assert_eq!(latencies.order(&replicas, 7), latencies.order(&replicas, 7));
        latencies.record_failure(replicas[1].datanode);
        latencies.record_failure(replicas[2].datanode);
        assert_eq!(latencies.order(&replicas, 0)[0], 0);
        // The penalty ends when the datanode responds again, or after `FAILURE_PENALTY`.
        latencies.record(replicas[1].datanode, Duration::from_millis(2));
        assert_eq!(latencies.order(&replicas, 0)[0], 1);
        latencies
            .nodes
            .lock()
            .values_mut()
            .for_each(|stat| stat.failed_until = stat.failed_until.map(|at| at - FAILURE_PENALTY));
        assert_ne!(latencies.order(&replicas, 0)[0], 0);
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
