//! The repair queue: selects the containers that the replication manager checks in each iteration, and remembers the
//! containers that have a problem.
//!
//! A check takes microseconds, but there may be millions of containers. Each iteration therefore checks only:
//!
//! - containers whose record or replicas have changed;
//! - containers that had a problem at their last check, starting with the fewest spare replicas;
//! - the next slice of a repeating full pass over all containers, which finds problems that raised no event.
//!
//! When state that affects all containers changes ([`NodeStates`]), a new full pass runs without pauses. In a cluster
//! with a few thousand containers, every iteration checks all of them.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::id::{ContainerId, DatanodeId};

use super::health_check::{CheckResult, HealthReport};
use crate::plan::availability::Cause;
use crate::plan::replication::ContainerHealth;
use crate::plan::tolerance::Weakest;
use crate::tables::operational_state::OperationalState;

/// Number of containers that a full pass normally advances in one iteration.
const PASS_STEP: usize = 10_000;
/// LIMIT: maximum number of containers that one iteration checks for the same reason.
const CHECKS_MAX: usize = 50_000;
/// Minimum number of waiting containers of each priority to check per iteration, even if no replication task can start.
/// Some containers need another kind of repair.
const WAITING_MIN: usize = 1000;
/// Number of waiting containers to check for each replication task that could start, because sources may be busy.
const WAITING_PER_TASK: usize = 4;
/// LIMIT: maximum number of replication tasks to start in one iteration.
const TASKS_MAX: usize = 5000;
/// LIMIT: the same maximum while there is a backlog, because an unchecked container may need repair more urgently.
const BACKLOG_TASKS_MAX: usize = 500;
/// LIMIT: maximum number of unhealthy containers that a report lists.
const LISTED_MAX: usize = 100;
/// LIMIT: maximum number of blocking containers that a report lists for each datanode that is leaving service.
const BLOCKING_LISTED_MAX: usize = 1000;

/// The datanode state on which the health of every container depends, besides its own record and replicas.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct NodeStates {
    /// Datanodes that have reported their replicas or are considered lost. A replica that such a datanode has not
    /// reported does not exist.
    pub reported_or_lost: BTreeSet<DatanodeId>,
    pub operational_states: BTreeMap<DatanodeId, OperationalState>,
    /// Datanodes that are STALE or DEAD.
    pub stale: BTreeSet<DatanodeId>,
}

/// The containers to check in one iteration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct CheckBatch {
    /// Containers to check individually.
    pub ids: BTreeSet<ContainerId>,
    /// Number of containers to check as part of the full pass.
    pub pass_step: usize,
    /// The full pass continues after this container ID.
    pub pass_cursor: u64,
    /// Maximum number of replication tasks to start after the check.
    pub tasks_max: usize,
}

/// A container that is not healthy, is unused, or blocks a datanode from leaving service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Finding {
    /// `None` if no data is at risk.
    pub health: Option<ContainerHealth>,
    /// Whether the container has only placeholder replicas, and never had a reported block.
    pub is_unused: bool,
    pub cause: Option<Cause>,
    /// Whether the container is CLOSED.
    pub is_closed: bool,
    /// Number of readable replicas or shards.
    pub readable: usize,
    /// Number of replicas that can still be lost without losing data; lower values are repaired first. A container that
    /// is already lost or not CLOSED gets a higher value than any other, because it cannot be repaired now.
    pub spare: usize,
    /// Datanodes that are leaving service, but that the container still needs.
    pub needed_nodes: Vec<DatanodeId>,
    pub bytes: u64,
}

/// How well some containers are placed. See the fields of [`HealthReport`].
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Placement {
    pub misplaced: u64,
    pub misplaced_bytes: u64,
    pub weakest: Option<Weakest>,
}

impl Placement {
    pub fn add(&mut self, other: Self) {
        self.misplaced += other.misplaced;
        self.misplaced_bytes += other.misplaced_bytes;
        self.weakest = Weakest::union(self.weakest, other.weakest);
    }
}

/// Container counts of a full pass.
#[derive(Clone, Copy, Default, Debug)]
struct PassCounts {
    closed: u64,
    placement: Placement,
}

/// Schedules container checks and stores their findings.
#[derive(Default)]
pub(super) struct RepairQueue {
    node_states: NodeStates,
    /// Containers that have changed since their last check.
    changed: BTreeSet<ContainerId>,
    findings: BTreeMap<ContainerId, (Finding, u64)>,
    /// The containers in `findings`, ordered by [`Finding::spare`] and then by the iteration of their last check.
    waiting: BTreeSet<(usize, u64, ContainerId)>,
    iteration: u64,
    /// The current full pass continues after this container ID.
    pass_cursor: u64,
    current_pass: PassCounts,
    /// `None` until a full pass has completed since `node_states` last changed.
    last_pass: Option<PassCounts>,
}

impl RepairQueue {
    /// Returns the containers to check in the next iteration. The datanodes can accept `free_slots` more replication
    /// tasks.
    pub fn next_batch(
        &mut self,
        changed: BTreeSet<ContainerId>,
        node_states: NodeStates,
        free_slots: usize,
    ) -> CheckBatch {
        self.iteration += 1;
        self.changed.extend(changed);
        let mut pass_step = if self.last_pass.is_some() { PASS_STEP } else { CHECKS_MAX };
        if node_states != self.node_states {
            // More changes may follow immediately, as after startup, so use large steps only after an iteration without
            // a change.
            self.node_states = node_states;
            self.pass_cursor = 0;
            pass_step = PASS_STEP;
            self.current_pass = PassCounts::default();
            self.last_pass = None;
        }
        let mut ids: BTreeSet<ContainerId> = match self.changed.iter().nth(CHECKS_MAX).copied() {
            Some(first_deferred) => {
                let deferred = self.changed.split_off(&first_deferred);
                std::mem::replace(&mut self.changed, deferred)
            }
            None => std::mem::take(&mut self.changed),
        };
        let tasks_max = free_slots.min(if self.has_backlog() { BACKLOG_TASKS_MAX } else { TASKS_MAX });
        let per_class_max = (tasks_max * WAITING_PER_TASK).clamp(WAITING_MIN, CHECKS_MAX);
        let mut class = self.waiting.first().copied();
        while let Some((spare, ..)) = class {
            // Take containers from every priority class, so that containers that cannot be repaired do not starve the
            // rest.
            let in_class = self.waiting.range((spare, 0, FIRST_ID)..(spare + 1, 0, FIRST_ID));
            ids.extend(in_class.take(per_class_max).map(|(_, _, id)| *id));
            class = self.waiting.range((spare + 1, 0, FIRST_ID)..).next().copied();
        }
        CheckBatch { ids, pass_step, pass_cursor: self.pass_cursor, tasks_max }
    }

    /// Replaces the stored findings of the checked containers, and advances the full pass.
    pub fn record(&mut self, batch: &CheckBatch, result: &mut CheckResult) {
        let end = result.end.unwrap_or(u64::MAX);
        let passed = self.findings.range(ContainerId::new(batch.pass_cursor + 1).unwrap_or(FIRST_ID)..);
        let passed: Vec<ContainerId> = passed.map(|(id, _)| *id).take_while(|id| id.get() <= end).collect();
        for id in batch.ids.iter().chain(&passed) {
            if let Some((finding, iteration)) = self.findings.remove(id) {
                self.waiting.remove(&(finding.spare, iteration, *id));
            }
        }
        for (id, finding) in std::mem::take(&mut result.findings) {
            self.waiting.insert((finding.spare, self.iteration, id));
            self.findings.insert(id, (finding, self.iteration));
        }
        self.current_pass.closed += result.closed;
        self.current_pass.placement.add(result.placement);
        self.pass_cursor = result.end.unwrap_or(0);
        if result.end.is_none() {
            self.last_pass = Some(std::mem::take(&mut self.current_pass));
        }
    }

    /// Returns whether the next iteration should run immediately, because a full pass must complete without pauses or
    /// more containers changed than one iteration checks.
    pub fn has_backlog(&self) -> bool {
        self.last_pass.is_none() || !self.changed.is_empty()
    }

    /// Returns the operational states of datanodes as of the last check.
    pub fn operational_states(&self) -> &BTreeMap<DatanodeId, OperationalState> {
        &self.node_states.operational_states
    }

    /// Returns whether a datanode can complete decommissioning or enter maintenance: every container has been checked
    /// since the request, and none needs the datanode.
    pub fn can_leave(&self, node: DatanodeId, report: &HealthReport) -> bool {
        self.last_pass.is_some() && !report.blocking.contains_key(&node)
    }

    /// Summarizes the health of all containers, each as of its last check.
    pub fn report(&self) -> HealthReport {
        let mut report = HealthReport { unchecked: self.changed.len() as u64, ..HealthReport::default() };
        let mut worst: Vec<(ContainerHealth, usize, usize, ContainerId, Option<Cause>)> = Vec::new();
        for (id, (finding, _)) in &self.findings {
            for node in &finding.needed_nodes {
                let blocking = report.blocking.entry(*node).or_default();
                blocking.containers += 1;
                blocking.bytes += finding.bytes;
                if blocking.examples.len() < BLOCKING_LISTED_MAX {
                    blocking.examples.push(*id);
                }
            }
            report.unused += u64::from(finding.is_unused);
            let Some(health) = finding.health else { continue };
            *report.counts.entry(health).or_default() += 1;
            if health == ContainerHealth::UnderReplicated {
                report.under_replicated_bytes += finding.bytes;
            }
            if health <= ContainerHealth::UnderReplicated {
                worst.push((health, finding.spare, finding.readable, *id, finding.cause));
                report.unclosed += u64::from(!finding.is_closed);
                if let Some(cause) = finding.cause {
                    *report.causes.entry(cause).or_default() += 1;
                }
            }
        }
        if worst.len() > LISTED_MAX {
            worst.select_nth_unstable(LISTED_MAX);
            worst.truncate(LISTED_MAX);
        }
        worst.sort_unstable();
        report.worst =
            worst.into_iter().map(|(health, _, readable, id, cause)| (id, health, readable, cause)).collect();
        let PassCounts { closed, placement } = match self.last_pass {
            Some(last) => last,
            None => self.current_pass,
        };
        let not_healthy: u64 =
            report.counts.iter().filter(|(health, _)| **health != ContainerHealth::Healthy).map(|(_, n)| n).sum();
        report.counts.insert(ContainerHealth::Healthy, closed.saturating_sub(not_healthy - report.unclosed));
        report.misplaced = placement.misplaced;
        report.misplaced_bytes = placement.misplaced_bytes;
        // A container that became weaker shows at once, and one that became stronger after the next full pass.
        report.weakest = Weakest::union(placement.weakest, self.current_pass.placement.weakest.map(Weakest::uncounted));
        report
    }
}

const FIRST_ID: ContainerId = match ContainerId::new(1) {
    Some(first) => first,
    None => panic!("container IDs start at 1"),
};

#[cfg(test)]
mod tests {
    use super::*;

    const CONTAINERS: u64 = 25_000;

    fn id(n: u64) -> ContainerId {
        ContainerId::new(n).unwrap()
    }

    /// Runs one iteration and returns the checked containers. `unhealthy` maps each under-replicated container to its
    /// number of spare replicas, and `leaving` is the number of decommissioning datanodes.
    fn tick(queue: &mut RepairQueue, unhealthy: &BTreeMap<u64, usize>, changed: &[u64], leaving: u8) -> BTreeSet<u64> {
        let states = (0..leaving).map(|n| (DatanodeId::from_bytes([n; 16]), OperationalState::Decommissioning));
        let node_states = NodeStates { operational_states: states.collect(), ..NodeStates::default() };
        let batch = queue.next_batch(changed.iter().map(|n| id(*n)).collect(), node_states, 0);
        let end = batch.pass_cursor + batch.pass_step as u64;
        let passed: BTreeSet<u64> = (batch.pass_cursor + 1..=end.min(CONTAINERS)).collect();
        let checked: BTreeSet<u64> = batch.ids.iter().map(|id| id.get()).chain(passed.iter().copied()).collect();
        let finding = |n: &u64| {
            let (health, readable, spare) =
                (Some(ContainerHealth::UnderReplicated), 1 + unhealthy.get(n)?, *unhealthy.get(n)?);
            Some((
                id(*n),
                Finding {
                    health,
                    is_unused: false,
                    cause: None,
                    is_closed: true,
                    readable,
                    spare,
                    needed_nodes: Vec::new(),
                    bytes: 1,
                },
            ))
        };
        let findings = checked.iter().filter_map(finding).collect();
        let (closed, end) = (passed.len() as u64, (end <= CONTAINERS).then_some(end));
        queue.record(&batch, &mut CheckResult { findings, closed, end, ..CheckResult::default() });
        checked
    }

    fn count(queue: &RepairQueue, health: ContainerHealth) -> u64 {
        queue.report().counts.get(&health).copied().unwrap_or(0)
    }

    #[test]
    fn full_pass_finds_problems_that_raised_no_event() {
        let (mut queue, mut unhealthy) = (RepairQueue::default(), BTreeMap::from([(24_000, 1)]));
        assert_eq!(tick(&mut queue, &unhealthy, &[], 1).len(), PASS_STEP, "the first step after a change is small");
        assert!(queue.has_backlog() && count(&queue, ContainerHealth::UnderReplicated) == 0);
        tick(&mut queue, &unhealthy, &[], 1);
        assert!(!queue.has_backlog(), "the next iteration completes the pass");
        assert_eq!(
            [ContainerHealth::UnderReplicated, ContainerHealth::Healthy].map(|h| count(&queue, h)),
            [1, CONTAINERS - 1]
        );

        unhealthy.insert(15_000, 0);
        unhealthy.insert(23_000, 0);
        assert!(
            tick(&mut queue, &unhealthy, &[23_000], 1).contains(&23_000),
            "a changed container is checked immediately"
        );
        assert_eq!(count(&queue, ContainerHealth::UnderReplicated), 2);
        tick(&mut queue, &unhealthy, &[], 1);
        assert_eq!(count(&queue, ContainerHealth::UnderReplicated), 3);
        assert_eq!(queue.report().worst.iter().map(|(id, ..)| id.get()).collect::<Vec<_>>(), [15_000, 23_000, 24_000]);
        unhealthy.clear();
        tick(&mut queue, &unhealthy, &[], 1);
        assert_eq!(
            [ContainerHealth::UnderReplicated, ContainerHealth::Healthy].map(|h| count(&queue, h)),
            [0, CONTAINERS]
        );
    }

    #[test]
    fn datanode_cannot_leave_before_a_full_pass_completes() {
        let (mut queue, none) = (RepairQueue::default(), BTreeMap::new());
        let can_leave = |queue: &RepairQueue| queue.can_leave(DatanodeId::from_bytes([0; 16]), &queue.report());
        for leaving in 1..3 {
            tick(&mut queue, &none, &[], leaving);
            assert!(!can_leave(&queue));
            tick(&mut queue, &none, &[], leaving);
            assert!(can_leave(&queue));
        }
    }

    #[test]
    fn waiting_containers_rotate_and_do_not_starve_lower_priorities() {
        let (mut queue, unhealthy) =
            (RepairQueue::default(), (1..=CONTAINERS).map(|n| (n, usize::from(n > 5000))).collect());
        tick(&mut queue, &unhealthy, &[], 1);
        tick(&mut queue, &unhealthy, &[], 1);
        let mut unchecked: BTreeSet<u64> = (1..=5000).collect();
        for _ in 0..5 {
            // Move the full pass to the end, so that it checks no containers.
            queue.pass_cursor = CONTAINERS;
            let checked = tick(&mut queue, &unhealthy, &[], 1);
            assert_eq!((checked.len(), checked.range(5001..).count()), (2 * WAITING_MIN, WAITING_MIN));
            unchecked.retain(|n| !checked.contains(n));
        }
        assert!(unchecked.is_empty(), "{unchecked:?}");
    }

    #[test]
    fn backlog_of_changes_is_checked_without_a_pause() {
        let (mut queue, none) = (RepairQueue::default(), BTreeMap::new());
        tick(&mut queue, &none, &[], 1);
        tick(&mut queue, &none, &[], 1);
        let changed: Vec<u64> = (1..=2 * CHECKS_MAX as u64 + 1).collect();
        for remaining in [CHECKS_MAX + 1, 1, 0] {
            tick(&mut queue, &none, if remaining > CHECKS_MAX { &changed } else { &[] }, 1);
            assert_eq!((queue.report().unchecked, queue.has_backlog()), (remaining as u64, remaining > 0));
        }
    }
}
