//! Estimates for each datanode whether it stores large blocks far more slowly than the others.
//!
//! All blocks of a client share the estimate, which compares rates over time and not single requests:
//!
//! ```text
//!   delay += time that the datanode had unanswered requests − 3 × time that the others need for the bytes that it stored
//! ```
//! The delay never falls below 0. A datanode is slow if it exceeds a limit by the others' time for 8 MiB. Under load that
//! takes long, so a queue or an unfair share of a link has no effect. In an idle cluster it takes seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use ozone_common::id::DatanodeId;
use ozone_rpc::data::Usage;
use tokio::time::Instant;

/// A datanode may take this many times as long as the others indefinitely, unless they have long been idle.
const TOLERATED_FACTOR: f64 = 3.0;
/// Any datanode may fall behind by the time that the others need for this many bytes.
const TOLERATED_BYTES: f64 = (8 << 20) as f64;
/// A rate is that of about this many of the last bytes. It is below [`TOLERATED_BYTES`], so that a pause of the others
/// raises the tolerance faster than the delay.
const HISTORY_BYTES: f64 = (4 << 20) as f64;
/// Fewer bytes say nothing about a rate.
const HISTORY_BYTES_MIN: f64 = (256 << 10) as f64;
/// A datanode is compared with those that had requests during its delay, or at most this long before.
const RECENT: Duration = Duration::from_secs(10);
/// A datanode that has had no requests for this long starts without a delay.
const IDLE_RESET: Duration = Duration::from_secs(1);
/// The minimum time between two updates.
const UPDATE_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
struct Estimate {
    usage: Usage,
    /// The recent seconds with unanswered requests, and the bytes that were stored in them.
    seconds: f64,
    bytes: f64,
    /// The delay in seconds, when it began, and how much of it the load explains.
    delay: f64,
    delayed_since: Instant,
    tolerance: f64,
}

impl Estimate {
    fn new(usage: Usage) -> Self {
        let unused = Usage { busy: Duration::ZERO, bytes: 0, ..usage };
        Self { usage: unused, seconds: 0.0, bytes: 0.0, delay: 0.0, delayed_since: usage.active_at, tolerance: 0.0 }
    }

    /// Adds the time and the bytes since the last update, and returns them.
    fn update(&mut self, usage: Usage, now: Instant) -> (f64, f64) {
        if usage.connected_at != self.usage.connected_at {
            *self = Self::new(usage);
        }
        let seconds = usage.busy.saturating_sub(self.usage.busy).as_secs_f64();
        let bytes = usage.bytes.saturating_sub(self.usage.bytes) as f64;
        if self.delay == 0.0 || !self.usage.is_busy && now >= self.usage.active_at + IDLE_RESET {
            self.delay = 0.0;
            self.delayed_since = now;
        }
        let kept = (HISTORY_BYTES / (self.bytes + bytes)).min(1.0);
        self.seconds = (self.seconds + seconds) * kept;
        self.bytes = (self.bytes + bytes) * kept;
        self.usage = usage;
        (seconds, bytes)
    }

    /// Returns the seconds per byte. A datanode that is still working on its first bytes may be as slow as any.
    fn cost(&self) -> Option<f64> {
        match self.bytes >= HISTORY_BYTES_MIN {
            true => Some(self.seconds / self.bytes),
            false => self.usage.is_busy.then_some(f64::INFINITY),
        }
    }
}

/// Returns the upper quartile. Unlike the median, it does not blame a whole class of datanodes, such as a far rack.
fn upper_quartile<'a>(estimates: impl Iterator<Item = &'a Estimate>) -> Option<f64> {
    let mut costs = Vec::from_iter(estimates.filter_map(Estimate::cost));
    let index = costs.len() * 3 / 4;
    (index < costs.len()).then(|| *costs.select_nth_unstable_by(index, f64::total_cmp).1)
}

/// The estimates of one client.
#[derive(Default)]
pub(crate) struct Health {
    estimates: BTreeMap<DatanodeId, Estimate>,
    updated_at: Option<Instant>,
}

impl Health {
    /// Takes the usage of all connections that carry large blocks, if an update is due.
    pub(super) fn update(&mut self, now: Instant, usages: impl FnOnce() -> Vec<(DatanodeId, Usage)>) {
        if self.updated_at.is_some_and(|at| now < at + UPDATE_INTERVAL) {
            return;
        }
        self.updated_at = Some(now);
        let mut previous = std::mem::take(&mut self.estimates);
        let mut changes = Vec::new();
        for (node, usage) in usages() {
            let mut estimate = previous.remove(&node).unwrap_or_else(|| Estimate::new(usage));
            changes.push((node, estimate.update(usage, now)));
            self.estimates.insert(node, estimate);
        }
        for (node, (seconds, bytes)) in changes.into_iter().filter(|(_, (seconds, _))| *seconds > 0.0) {
            let cost = self.cost_of_others(node);
            // The rates of the others may stem from a load that has ended. Alone, a datanode must keep up with those.
            let is_alone =
                self.estimates.iter().all(|(other, it)| *other == node || it.usage.active_at + RECENT <= now);
            let factor = if is_alone { 1.0 } else { TOLERATED_FACTOR };
            let Some(estimate) = self.estimates.get_mut(&node) else { continue };
            (estimate.delay, estimate.tolerance) = cost.map_or((0.0, 0.0), |cost| {
                ((estimate.delay + seconds - factor * cost * bytes).max(0.0), cost * TOLERATED_BYTES)
            });
        }
    }

    /// Returns the seconds per byte with which `node` is compared, if they are known.
    fn cost_of_others(&self, node: DatanodeId) -> Option<f64> {
        let since = self.estimates.get(&node)?.delayed_since;
        let others = || self.estimates.iter().filter(move |(other, _)| **other != node).map(|(_, estimate)| estimate);
        let recent = upper_quartile(others().filter(|other| other.usage.active_at + RECENT >= since))?;
        // If the load has just begun, only the busy datanodes show it.
        let busy = upper_quartile(others().filter(|other| other.usage.is_busy)).unwrap_or(0.0);
        Some(recent.max(busy)).filter(|cost| cost.is_finite())
    }

    /// Returns the part of a datanode's delay that the load does not explain.
    pub(super) fn excess_delay(&self, node: DatanodeId) -> Duration {
        let excess = self.estimates.get(&node).map_or(0.0, |estimate| estimate.delay - estimate.tolerance);
        Duration::try_from_secs_f64(excess).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::{Rng, SeededRng};

    use super::*;

    const TICK: Duration = Duration::from_millis(125);
    const MIB: f64 = (1 << 20) as f64;

    /// Lets `nodes` datanodes store chunks of 1 MiB for ten minutes. `rate` returns the MiB/s of one at a second, or
    /// `None` if it has no requests. Returns the first datanode whose excess delay reaches 1 s, and that second.
    fn first_slow(nodes: u8, rate: impl Fn(u8, u32) -> Option<f64>) -> Option<(u8, u32)> {
        let (start, mut health) = (Instant::now(), Health::default());
        let unused = Usage { connected_at: start, active_at: start, is_busy: false, busy: Duration::ZERO, bytes: 0 };
        let mut states = vec![(unused, 0.0); nodes.into()];
        let id = |node: u8| DatanodeId::from_bytes([node; 16]);
        (1..4800).find_map(|tick| {
            let (now, second) = (start + TICK * tick, tick / 8);
            for (node, (usage, stored)) in (0..).zip(&mut states) {
                let rate = rate(node, second);
                usage.is_busy = rate.is_some();
                if let Some(rate) = rate {
                    *stored += rate * TICK.as_secs_f64();
                    *usage = Usage {
                        active_at: now,
                        busy: usage.busy + TICK,
                        bytes: (stored.floor() * MIB) as u64,
                        ..*usage
                    };
                }
            }
            health.update(now, || (0..).zip(&states).map(|(node, (usage, _))| (id(node), *usage)).collect());
            (0..nodes).find(|node| health.excess_delay(id(*node)).as_secs() >= 1).map(|node| (node, second))
        })
    }

    #[test]
    fn load_makes_no_datanode_slow() {
        let cases: [(&str, &dyn Fn(u8, u32) -> Option<f64>); 6] = [
            ("one is local", &|node, _| Some(if node == 0 { 1000.0 } else { 0.2 })),
            ("one has 40 % of the others' rate", &|node, _| Some(if node == 0 { 40.0 } else { 100.0 })),
            ("a far rack", &|node, second| {
                (node < 6 || u32::from(node) == 6 + second % 6).then_some(if node < 6 { 100.0 } else { 2.0 })
            }),
            ("all stop", &|_, second| Some(if second < 60 { 100.0 } else { 0.0 })),
            ("the client's link fills up", &|node, second| {
                if second < 60 { Some(100.0) } else { (node < 2).then_some(0.1) }
            }),
            ("nothing to compare with", &|node, _| (node == 0).then_some(0.001)),
        ];
        for (case, rate) in cases {
            assert_eq!(first_slow(12, rate), None, "{case}");
        }
    }

    #[test]
    fn a_load_that_has_ended_does_not_excuse_the_last_datanode() {
        let last_at =
            |rate| first_slow(6, |node, second| if node == 1 { Some(rate) } else { (second < 60).then_some(0.1) });
        assert!(matches!(last_at(0.035), Some((1, 70..=240))), "{:?}", last_at(0.035));
        assert_eq!(last_at(0.1), None);
    }

    #[test]
    fn unfair_shares_of_a_full_link_make_no_datanode_slow() {
        for seed in 0..20 {
            // Every 10 s, each connection gets between a tenth and twice its fair share, or nothing.
            let rate = |node: u8, second: u32| {
                let draw = SeededRng::new(seed << 32 | u64::from(node) << 16 | u64::from(second / 10)).below(21);
                Some(0.22 * draw as f64 / 10.0)
            };
            assert_eq!(first_slow(12, rate), None, "seed {seed}");
        }
    }

    #[test]
    fn a_far_slower_datanode_is_found_the_sooner_the_faster_the_others_are() {
        for (others, slow, seconds_max) in [(100.0, 0.0, 2), (100.0, 10.0, 3), (8.0, 0.25, 5), (0.1, 0.008, 120)] {
            for nodes in [3, 12] {
                let rate = |node, second| Some(if node == 1 && second >= 100 { slow } else { others });
                let found = first_slow(nodes, rate);
                assert!(matches!(found, Some((1, at)) if at - 100 <= seconds_max), "{others} {slow}: {found:?}");
            }
        }
    }
}
