//! Which containers the replicator looks at in a turn, and what it knows of those that are not as they should be.
//!
//! A look takes microseconds, and there may be millions of containers. So a turn looks at
//!
//! - those whose record or replicas changed,
//! - those that were not as they should be at the last look, the fewest copies left first,
//! - the next of all, round and round: for what no event tells of.
//!
//! Where something changes on which all depend ([`Basis`]) the next round is made without a pause. A cluster of some thousand containers is looked at as a whole in every turn.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::id::{ContainerId, DatanodeId};

use super::survey::{Report, Survey};
use crate::plan::availability::Cause;
use crate::plan::replication::Health;
use crate::tables::operation::Operation;

/// Containers looked at in a turn because their turn has come.
const ROUND_STEP: usize = 10_000;
/// LIMIT: containers looked at in a turn for the same reason.
const LOOKS_MAX: usize = 50_000;
/// Of those that wait for a copy at least so many are looked at in a turn, since some need other things than a copy,
const WAITING_MIN: usize = 1000;
/// and so many for each copy that could begin: sources may be busy.
const WAITING_PER_COPY: usize = 4;
/// LIMIT: copies that begin in a turn,
const COPIES_MAX: usize = 5000;
/// and while more has to be looked at, since something may be worse off than what is known by now.
const COPIES_IN_HASTE_MAX: usize = 500;
/// LIMIT: containers that a report names.
const NAMED_MAX: usize = 100;
/// LIMIT: and of those that need a node that is to leave, for each.
const NEEDED_NAMED_MAX: usize = 1000;

/// What the state of all containers depends on, besides their own records and replicas.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Basis {
    /// Datanodes that told what they have, or are given up: they do not have what they did not tell of.
    pub answered: BTreeSet<DatanodeId>,
    pub operations: BTreeMap<DatanodeId, Operation>,
    /// Datanodes that are STALE or DEAD.
    pub stale: BTreeSet<DatanodeId>,
}

/// What to look at.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Looks {
    /// These,
    pub ids: BTreeSet<ContainerId>,
    /// and besides so many
    pub step: usize,
    /// from after this id on.
    pub after: u64,
    /// So many copies may begin then.
    pub copies: usize,
}

/// A container that is not as it should be, or that a node must not leave yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Finding {
    /// `None` if the finding is only about a datanode that is to leave.
    pub health: Option<Health>,
    pub cause: Option<Cause>,
    /// Whether the container is CLOSED.
    pub is_closed: bool,
    /// Copies, or shards, that can be read.
    pub sound: usize,
    /// How many of them can be lost before the container is. Where that happened, or it is not CLOSED, more than any other's: nothing can be done now.
    pub spare: usize,
    /// Nodes that it needs although admins want them gone.
    pub needs: Vec<DatanodeId>,
    pub bytes: u64,
}

/// Containers counted on the way round.
#[derive(Clone, Copy, Default, Debug)]
struct Counts {
    closed: u64,
    misplaced: u64,
}

/// See the module.
#[derive(Default)]
pub(super) struct Agenda {
    basis: Basis,
    /// Not looked at since they changed.
    changed: BTreeSet<ContainerId>,
    found: BTreeMap<ContainerId, (Finding, u64)>,
    /// The same by [`Finding::spare`], then by the turn of the last look.
    waiting: BTreeSet<(usize, u64, ContainerId)>,
    turn: u64,
    /// Where the round is.
    after: u64,
    this_round: Counts,
    /// Once there was a whole one since `basis` changed.
    last_round: Option<Counts>,
}

impl Agenda {
    /// What to look at in the next turn. Datanodes have `room` for so many more copies.
    pub fn next(&mut self, changed: BTreeSet<ContainerId>, basis: Basis, room: usize) -> Looks {
        self.turn += 1;
        self.changed.extend(changed);
        let mut step = if self.last_round.is_some() { ROUND_STEP } else { LOOKS_MAX };
        if basis != self.basis {
            // More may change at once, as after a start: the long round waits for a turn without.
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
            // So many of each: some of which nothing can be copied must not keep others from it for ever.
            let of_class = self.waiting.range((spare, 0, FIRST)..(spare + 1, 0, FIRST));
            ids.extend(of_class.take(most).map(|(_, _, id)| *id));
            class = self.waiting.range((spare + 1, 0, FIRST)..).next().copied();
        }
        Looks { ids, step, after: self.after, copies }
    }

    /// Takes in what was found.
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

    /// Whether the next turn is due at once: a round is to be made without a pause, or more changed than a turn takes.
    pub fn is_in_haste(&self) -> bool {
        self.last_round.is_none() || !self.changed.is_empty()
    }

    /// What admins want of nodes, as of the last look.
    pub fn operations(&self) -> &BTreeMap<DatanodeId, Operation> {
        &self.basis.operations
    }

    /// Whether a node that is to leave, or to be away, can go: all containers were looked at since that was said.
    pub fn can_go(&self, node: DatanodeId, report: &Report) -> bool {
        self.last_round.is_some() && !report.needed.contains_key(&node)
    }

    /// How all containers are, each as of the last look at it.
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
    None => panic!("ids begin with 1"),
};

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: u64 = 25_000;

    fn id(n: u64) -> ContainerId {
        ContainerId::new(n).unwrap()
    }

    /// A turn of a cluster in which `bad` containers have so many copies to spare; gives what was looked at.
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
        assert_eq!(turn(&mut agenda, &bad, &[], 1).len(), ROUND_STEP, "more may change at once");
        assert!(agenda.is_in_haste() && count(&agenda, Health::UnderReplicated) == 0);
        turn(&mut agenda, &bad, &[], 1);
        assert!(!agenda.is_in_haste(), "then all in one go");
        assert_eq!([Health::UnderReplicated, Health::Healthy].map(|h| count(&agenda, h)), [1, ALL - 1]);

        bad.insert(15_000, 0);
        bad.insert(23_000, 0);
        assert!(turn(&mut agenda, &bad, &[23_000], 1).contains(&23_000), "it is told of");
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
            // The round is elsewhere.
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
