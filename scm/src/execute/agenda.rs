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

use super::survey::{Report, Survey};
use crate::plan::availability::Cause;
use crate::plan::replication::Health;
use crate::tables::operation::Operation;

/// Number of containers that a full pass normally advances in one iteration.
const ROUND_STEP: usize = 10_000;
/// LIMIT: maximum number of containers that one iteration checks for the same reason.
const LOOKS_MAX: usize = 50_000;
/// Minimum number of waiting containers of each priority to check per iteration, even if no replication task can start.
/// Some containers need another kind of repair.
const WAITING_MIN: usize = 1000;
/// Number of waiting containers to check for each replication task that could start, because sources may be busy.
const WAITING_PER_COPY: usize = 4;
/// LIMIT: maximum number of replication tasks to start in one iteration.
const COPIES_MAX: usize = 5000;
/// LIMIT: the same maximum while there is a backlog, because an unchecked container may need repair more urgently.
const COPIES_IN_HASTE_MAX: usize = 500;
/// LIMIT: maximum number of unhealthy containers that a report lists.
const NAMED_MAX: usize = 100;
/// LIMIT: maximum number of blocking containers that a report lists for each datanode that is leaving service.
const NEEDED_NAMED_MAX: usize = 1000;

/// The datanode state on which the health of every container depends, besides its own record and replicas.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Basis {
    /// Datanodes that have reported their replicas or are considered lost. A replica that such a datanode has not
    /// reported does not exist.
    pub answered: BTreeSet<DatanodeId>,
    pub operations: BTreeMap<DatanodeId, Operation>,
    /// Datanodes that are STALE or DEAD.
    pub stale: BTreeSet<DatanodeId>,
}

/// The containers to check in one iteration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Looks {
    /// Containers to check individually.
    pub ids: BTreeSet<ContainerId>,
    /// Number of containers to check as part of the full pass.
    pub step: usize,
    /// The full pass continues after this container ID.
    pub after: u64,
    /// Maximum number of replication tasks to start after the check.
    pub copies: usize,
}

/// A container that is not healthy, or that blocks a datanode from leaving service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Finding {
    /// `None` if the only problem is that the container blocks a datanode from leaving service.
    pub health: Option<Health>,
    pub cause: Option<Cause>,
    /// Whether the container is CLOSED.
    pub is_closed: bool,
    /// Number of readable replicas or shards.
    pub sound: usize,
    /// Number of replicas that can still be lost without losing data; lower values are repaired first. A container that
    /// is already lost or not CLOSED gets a higher value than any other, because it cannot be repaired now.
    pub spare: usize,
    /// Datanodes that are leaving service, but that the container still needs.
    pub needs: Vec<DatanodeId>,
    pub bytes: u64,
}

/// Container counts of a full pass.
#[derive(Clone, Copy, Default, Debug)]
struct Counts {
    closed: u64,
    misplaced: u64,
}

/// Schedules container checks and stores their findings.
#[derive(Default)]
pub(super) struct Agenda {
    basis: Basis,
    /// Containers that have changed since their last check.
    changed: BTreeSet<ContainerId>,
    found: BTreeMap<ContainerId, (Finding, u64)>,
    /// The containers in `findings`, ordered by [`Finding::spare`] and then by the iteration of their last check.
    waiting: BTreeSet<(usize, u64, ContainerId)>,
    turn: u64,
    /// The current full pass continues after this container ID.
    after: u64,
    this_round: Counts,
    /// `None` until a full pass has completed since `node_states` last changed.
    last_round: Option<Counts>,
}

impl Agenda {
    /// Returns the containers to check in the next iteration. The datanodes can accept `free_slots` more replication
    /// tasks.
    pub fn next(&mut self, changed: BTreeSet<ContainerId>, basis: Basis, room: usize) -> Looks {
        self.turn += 1;
        self.changed.extend(changed);
        let mut step = if self.last_round.is_some() { ROUND_STEP } else { LOOKS_MAX };
        if basis != self.basis {
            // More changes may follow immediately, as after startup, so use large steps only after an iteration without
            // a change.
            (self.basis, self.after, step) = (basis, 0, ROUND_STEP);
            (self.this_round, self.last_round) = (Counts::default(), None);
        }
        let mut ids: BTreeSet<ContainerId> = match self.changed.iter().nth(LOOKS_MAX).copied() {
            Some(first_left) => {
                let left = self.changed.split_off(&first_left);
                std::mem::replace(&mut self.changed, left)
            }
            None => std::mem::take(&mut self.changed),
        };
        let copies = room.min(if self.is_in_haste() { COPIES_IN_HASTE_MAX } else { COPIES_MAX });
        let most = (copies * WAITING_PER_COPY).clamp(WAITING_MIN, LOOKS_MAX);
        let mut class = self.waiting.first().copied();
        while let Some((spare, ..)) = class {
            // Take containers from every priority class, so that containers that cannot be repaired do not starve the
            // rest.
            let of_class = self.waiting.range((spare, 0, FIRST)..(spare + 1, 0, FIRST));
            ids.extend(of_class.take(most).map(|(_, _, id)| *id));
            class = self.waiting.range((spare + 1, 0, FIRST)..).next().copied();
        }
        Looks { ids, step, after: self.after, copies }
    }

    /// Replaces the stored findings of the checked containers, and advances the full pass.
    pub fn take_in(&mut self, looks: &Looks, survey: &mut Survey) {
        let end = survey.end.unwrap_or(u64::MAX);
        let passed = self.found.range(ContainerId::new(looks.after + 1).unwrap_or(FIRST)..);
        let passed: Vec<ContainerId> = passed.map(|(id, _)| *id).take_while(|id| id.get() <= end).collect();
        for id in looks.ids.iter().chain(&passed) {
            if let Some((finding, turn)) = self.found.remove(id) {
                self.waiting.remove(&(finding.spare, turn, *id));
            }
        }
        for (id, finding) in std::mem::take(&mut survey.findings) {
            self.waiting.insert((finding.spare, self.turn, id));
            self.found.insert(id, (finding, self.turn));
        }
        self.this_round.closed += survey.closed;
        self.this_round.misplaced += survey.misplaced;
        self.after = survey.end.unwrap_or(0);
        if survey.end.is_none() {
            self.last_round = Some(std::mem::take(&mut self.this_round));
        }
    }

    /// Returns whether the next iteration should run immediately, because a full pass must complete without pauses or
    /// more containers changed than one iteration checks.
    pub fn is_in_haste(&self) -> bool {
        self.last_round.is_none() || !self.changed.is_empty()
    }

    /// Returns the operational states of datanodes as of the last check.
    pub fn operations(&self) -> &BTreeMap<DatanodeId, Operation> {
        &self.basis.operations
    }

    /// Returns whether a datanode can complete decommissioning or enter maintenance: every container has been checked
    /// since the request, and none needs the datanode.
    pub fn can_go(&self, node: DatanodeId, report: &Report) -> bool {
        self.last_round.is_some() && !report.needed.contains_key(&node)
    }

    /// Summarizes the health of all containers, each as of its last check.
    pub fn report(&self) -> Report {
        let mut report = Report { to_look_at: self.changed.len() as u64, ..Report::default() };
        let mut worst: Vec<(Health, usize, usize, ContainerId, Option<Cause>)> = Vec::new();
        for (id, (finding, _)) in &self.found {
            for node in &finding.needs {
                let needed = report.needed.entry(*node).or_default();
                (needed.containers, needed.bytes) = (needed.containers + 1, needed.bytes + finding.bytes);
                if needed.some.len() < NEEDED_NAMED_MAX {
                    needed.some.push(*id);
                }
            }
            let Some(health) = finding.health else { continue };
            *report.counts.entry(health).or_default() += 1;
            if health <= Health::UnderReplicated {
                worst.push((health, finding.spare, finding.sound, *id, finding.cause));
                report.unclosed += u64::from(!finding.is_closed);
                if let Some(cause) = finding.cause {
                    *report.causes.entry(cause).or_default() += 1;
                }
            }
        }
        if worst.len() > NAMED_MAX {
            worst.select_nth_unstable(NAMED_MAX);
            worst.truncate(NAMED_MAX);
        }
        worst.sort_unstable();
        report.worst = worst.into_iter().map(|(health, _, sound, id, cause)| (id, health, sound, cause)).collect();
        let Counts { closed, misplaced } = match self.last_round {
            Some(last) => last,
            None => self.this_round,
        };
        let others: u64 = report.counts.iter().filter(|(health, _)| **health != Health::Healthy).map(|(_, n)| n).sum();
        report.counts.insert(Health::Healthy, closed.saturating_sub(others - report.unclosed));
        report.misplaced = misplaced;
        report
    }
}

const FIRST: ContainerId = match ContainerId::new(1) {
    Some(first) => first,
    None => panic!("container IDs start at 1"),
};

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: u64 = 25_000;

    fn id(n: u64) -> ContainerId {
        ContainerId::new(n).unwrap()
    }

    /// Runs one iteration and returns the checked containers. `unhealthy` maps each under-replicated container to its
    /// number of spare replicas, and `leaving` is the number of decommissioning datanodes.
    fn turn(agenda: &mut Agenda, bad: &BTreeMap<u64, usize>, changed: &[u64], operations: u8) -> BTreeSet<u64> {
        let away = (0..operations).map(|n| (DatanodeId::from_bytes([n; 16]), Operation::Decommissioning));
        let basis = Basis { operations: away.collect(), ..Basis::default() };
        let looks = agenda.next(changed.iter().map(|n| id(*n)).collect(), basis, 0);
        let end = looks.after + looks.step as u64;
        let passed: BTreeSet<u64> = (looks.after + 1..=end.min(ALL)).collect();
        let seen: BTreeSet<u64> = looks.ids.iter().map(|id| id.get()).chain(passed.iter().copied()).collect();
        let finding = |n: &u64| {
            let (health, sound, spare) = (Some(Health::UnderReplicated), 1 + bad.get(n)?, *bad.get(n)?);
            Some((id(*n), Finding { health, cause: None, is_closed: true, sound, spare, needs: Vec::new(), bytes: 1 }))
        };
        let findings = seen.iter().filter_map(finding).collect();
        let (closed, end) = (passed.len() as u64, (end <= ALL).then_some(end));
        agenda.take_in(&looks, &mut Survey { findings, closed, end, ..Survey::default() });
        seen
    }

    fn count(agenda: &Agenda, health: Health) -> u64 {
        agenda.report().counts.get(&health).copied().unwrap_or(0)
    }

    #[test]
    fn what_no_event_told_of_is_found_on_the_way_round() {
        let (mut agenda, mut bad) = (Agenda::default(), BTreeMap::from([(24_000, 1)]));
        assert_eq!(turn(&mut agenda, &bad, &[], 1).len(), ROUND_STEP, "the first step after a change is small");
        assert!(agenda.is_in_haste() && count(&agenda, Health::UnderReplicated) == 0);
        turn(&mut agenda, &bad, &[], 1);
        assert!(!agenda.is_in_haste(), "the next iteration completes the pass");
        assert_eq!([Health::UnderReplicated, Health::Healthy].map(|h| count(&agenda, h)), [1, ALL - 1]);

        bad.insert(15_000, 0);
        bad.insert(23_000, 0);
        assert!(turn(&mut agenda, &bad, &[23_000], 1).contains(&23_000), "a changed container is checked immediately");
        assert_eq!(count(&agenda, Health::UnderReplicated), 2);
        turn(&mut agenda, &bad, &[], 1);
        assert_eq!(count(&agenda, Health::UnderReplicated), 3);
        assert_eq!(agenda.report().worst.iter().map(|(id, ..)| id.get()).collect::<Vec<_>>(), [15_000, 23_000, 24_000]);
        bad.clear();
        turn(&mut agenda, &bad, &[], 1);
        assert_eq!([Health::UnderReplicated, Health::Healthy].map(|h| count(&agenda, h)), [0, ALL]);
    }

    #[test]
    fn nobody_may_go_before_all_containers_were_looked_at_for_that() {
        let (mut agenda, none) = (Agenda::default(), BTreeMap::new());
        let can_go = |agenda: &Agenda| agenda.can_go(DatanodeId::from_bytes([0; 16]), &agenda.report());
        for operations in 1..3 {
            turn(&mut agenda, &none, &[], operations);
            assert!(!can_go(&agenda));
            turn(&mut agenda, &none, &[], operations);
            assert!(can_go(&agenda));
        }
    }

    #[test]
    fn those_that_wait_take_turns_and_hold_up_none_that_has_more_copies() {
        let (mut agenda, bad) = (Agenda::default(), (1..=ALL).map(|n| (n, usize::from(n > 5000))).collect());
        turn(&mut agenda, &bad, &[], 1);
        turn(&mut agenda, &bad, &[], 1);
        let mut left: BTreeSet<u64> = (1..=5000).collect();
        for _ in 0..5 {
            // Move the full pass to the end, so that it checks no containers.
            agenda.after = ALL;
            let seen = turn(&mut agenda, &bad, &[], 1);
            assert_eq!((seen.len(), seen.range(5001..).count()), (2 * WAITING_MIN, WAITING_MIN));
            left.retain(|n| !seen.contains(n));
        }
        assert!(left.is_empty(), "{left:?}");
    }

    #[test]
    fn more_than_a_turn_takes_is_looked_at_in_the_next_without_a_pause() {
        let (mut agenda, none) = (Agenda::default(), BTreeMap::new());
        turn(&mut agenda, &none, &[], 1);
        turn(&mut agenda, &none, &[], 1);
        let changed: Vec<u64> = (1..=2 * LOOKS_MAX as u64 + 1).collect();
        for left in [LOOKS_MAX + 1, 1, 0] {
            turn(&mut agenda, &none, if left > LOOKS_MAX { &changed } else { &[] }, 1);
            assert_eq!((agenda.report().to_look_at, agenda.is_in_haste()), (left as u64, left > 0));
        }
    }
}
