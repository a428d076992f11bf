//! Keeps the container balancer within an admin's limits.
//!
//! Time is divided into iterations, each of which starts moves for a while and then pauses. The clock determines the
//! iteration, so only the limits are stored. A new leader starts with a fresh budget.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::id::DatanodeId;

use crate::tables::switch::BalancerLimits;

const MINUTE_MS: u64 = 60_000;
const MOVING_MINUTES_DEFAULT: u32 = 65;
const PAUSE_MINUTES_DEFAULT: u32 = 3;

/// What a balancer with limits does at some time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// It starts moves, in the iteration with this index.
    Moving(u64),
    /// It waits for the next iteration.
    Pausing,
    /// Its last iteration has ended.
    Finished,
}

impl Phase {
    /// Returns the phase at `now_ms`.
    pub fn at(limits: &BalancerLimits, now_ms: u64) -> Self {
        let moving_ms = u64::from(limits.moving_minutes.unwrap_or(MOVING_MINUTES_DEFAULT).max(1)) * MINUTE_MS;
        let period_ms = moving_ms + u64::from(limits.pause_minutes.unwrap_or(PAUSE_MINUTES_DEFAULT)) * MINUTE_MS;
        let elapsed_ms = now_ms.saturating_sub(limits.started_ms);
        let index = elapsed_ms / period_ms;
        let is_pausing = elapsed_ms % period_ms >= moving_ms;
        if limits.iterations.is_some_and(|count| index + u64::from(is_pausing) >= count.into()) {
            Self::Finished
        } else if is_pausing {
            Self::Pausing
        } else {
            Self::Moving(index)
        }
    }
}

/// The moves of the current iteration. By default there is no limit.
#[derive(Default)]
pub struct Budget {
    current: Option<(BalancerLimits, Phase)>,
    leaving_bytes: BTreeMap<DatanodeId, u64>,
    entering_bytes: BTreeMap<DatanodeId, u64>,
}

impl Budget {
    /// Forgets the moves if the limits or the iteration have changed.
    pub fn renew(&mut self, limits: Option<BalancerLimits>, now_ms: u64) {
        let current = limits.map(|limits| (limits, Phase::at(&limits, now_ms)));
        if current != self.current {
            *self = Self { current, ..Self::default() };
        }
    }

    /// Returns whether another move may start in a cluster of `datanode_count`. The last move may exceed a limit of
    /// bytes, because a replica that is larger than the limit could otherwise never move.
    pub fn allows(&self, from: DatanodeId, to: DatanodeId, datanode_count: usize) -> bool {
        let Some((limits, phase)) = &self.current else { return true };
        let is_below = |spent: Option<&u64>, max: Option<u64>| max.is_none_or(|max| *spent.unwrap_or(&0) < max);
        let involved = self.leaving_bytes.keys().chain(self.entering_bytes.keys()).chain([&from, &to]);
        let involved_max = |percent: u32| (datanode_count * percent as usize / 100).max(2);
        matches!(phase, Phase::Moving(_))
            && is_below(Some(&self.leaving_bytes.values().sum()), limits.bytes)
            && is_below(self.leaving_bytes.get(&from), limits.leaving_bytes)
            && is_below(self.entering_bytes.get(&to), limits.entering_bytes)
            && limits
                .datanodes_percent
                .is_none_or(|percent| BTreeSet::from_iter(involved).len() <= involved_max(percent))
    }

    /// Counts a move that has started.
    pub fn spend(&mut self, from: DatanodeId, to: DatanodeId, bytes: u64) {
        *self.leaving_bytes.entry(from).or_default() += bytes;
        *self.entering_bytes.entry(to).or_default() += bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn iterations_alternate_with_pauses_until_the_last_has_ended() {
        let limits = BalancerLimits {
            started_ms: 100 * MINUTE_MS,
            iterations: Some(2),
            moving_minutes: Some(10),
            pause_minutes: Some(5),
            ..Default::default()
        };
        for (minute, expected) in [
            (0, Phase::Moving(0)),
            (109, Phase::Moving(0)),
            (110, Phase::Pausing),
            (115, Phase::Moving(1)),
            (125, Phase::Finished),
            (130, Phase::Finished),
        ] {
            assert_eq!(Phase::at(&limits, minute * MINUTE_MS), expected, "minute {minute}");
        }
    }

    #[test]
    fn each_limit_stops_only_its_own_moves_and_only_for_one_iteration() {
        let node = |n| DatanodeId::from_bytes([n; 16]);
        let allowed = |budget: &Budget| {
            [(1, 2), (1, 4), (3, 2), (3, 4)].map(|(from, to)| budget.allows(node(from), node(to), 10))
        };
        let none = BalancerLimits::default();
        for (limits, expected) in [
            (BalancerLimits { bytes: Some(6), ..none }, [true; 4]),
            (BalancerLimits { bytes: Some(5), ..none }, [false; 4]),
            (BalancerLimits { leaving_bytes: Some(5), ..none }, [false, false, true, true]),
            (BalancerLimits { entering_bytes: Some(5), ..none }, [false, true, false, true]),
            (BalancerLimits { datanodes_percent: Some(30), ..none }, [true, true, true, false]),
            (BalancerLimits { datanodes_percent: Some(1), ..none }, [true, false, false, false]),
        ] {
            let mut budget = Budget::default();
            budget.renew(Some(limits), 0);
            budget.spend(node(1), node(2), 5);
            for (minute, expected) in [(64, expected), (65, [false; 4]), (68, [true; 4])] {
                budget.renew(Some(limits), minute * MINUTE_MS);
                assert_eq!(allowed(&budget), expected, "{limits:?} in minute {minute}");
            }
        }
    }
}
