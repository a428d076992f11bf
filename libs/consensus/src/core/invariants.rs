//! Checks of Raft's safety properties, which must hold under any network or disk behavior. Unit tests and the simulator
//! use them.
//!
//! Free functions check the properties of the current state. The other three properties refer to past states, so a
//! [`SafetyChecker`] records the history that they need.

use std::collections::BTreeMap;

use super::Raft;
use super::id::{EntryId, Index, MemberId, Term};
use super::output::Role;

/// A violated safety property.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// A member's indexes are out of order. See [`index_order`].
    #[error(
        "index order violated: member {member} has compacted {cut}, applied {applied}, committed {commit}, \
         persisted {persisted}, last {last}"
    )]
    IndexOrder {
        /// The member that violates the order.
        member: MemberId,
        /// The last compacted index.
        cut: Index,
        /// The last index handed to the driver to apply.
        applied: Index,
        /// The commit index.
        commit: Index,
        /// The last persisted index.
        persisted: Index,
        /// The last log index.
        last: Index,
    },
    /// A term had two leaders. See [`SafetyChecker::election_safety`].
    #[error("election safety violated: members {one} and {two} were both leader of term {term}")]
    ElectionSafety {
        /// The term with two leaders.
        term: Term,
        /// The first leader that was observed.
        one: MemberId,
        /// The second leader that was observed.
        two: MemberId,
    },
    /// Two logs agree on an entry but differ before it. See [`log_matching`].
    #[error("log matching violated: members {one} and {two} agree on entry {agree} but not on entry {differ}")]
    LogMatching {
        /// The first of the two members.
        one: MemberId,
        /// The second of the two members.
        two: MemberId,
        /// An index at which the logs have the same term.
        agree: Index,
        /// An earlier index at which the logs have different terms.
        differ: Index,
    },
    /// A leader lacks a committed entry. See [`SafetyChecker::leader_completeness`].
    #[error("leader completeness violated: leader {leader} of term {term} lacks entry {entry}, committed in term {by}")]
    LeaderCompleteness {
        /// The leader that lacks the entry.
        leader: MemberId,
        /// The leader's term.
        term: Term,
        /// The missing entry.
        entry: EntryId,
        /// The term in which the entry was committed.
        by: Term,
    },
    /// Different entries were committed at one index. See [`SafetyChecker::state_machine_safety`].
    #[error(
        "state machine safety violated: entry {index} was committed with {before:?}, but member {member} has {now:?}"
    )]
    StateMachineSafety {
        /// The index of the entry.
        index: Index,
        /// The entry's term when it was first observed as committed.
        before: Term,
        /// The member that committed a different entry.
        member: MemberId,
        /// The entry's term on that member.
        now: Option<Term>,
    },
}

/// Checks the order of one member's indexes: compacted <= applied <= persisted <= last, and applied <= committed <=
/// last.
///
/// # Errors
/// [`Violation::IndexOrder`] if the indexes are out of order.
pub fn index_order(raft: &Raft) -> Result<(), Violation> {
    let compacted = raft.log.compacted().index;
    let applied = raft.last_applied;
    let commit = raft.commit;
    let persisted = raft.log.persisted();
    let last = raft.log.last().index;
    if compacted <= applied && applied <= persisted && persisted <= last && applied <= commit && commit <= last {
        return Ok(());
    }
    Err(Violation::IndexOrder { member: raft.config.id, cut: compacted, applied, commit, persisted, last })
}

/// Checks log matching: if two logs contain an entry with the same index and term, they are identical up to that entry.
///
/// # Errors
/// [`Violation::LogMatching`] if the logs differ before an entry on which they agree.
pub fn log_matching(first: &Raft, second: &Raft) -> Result<(), Violation> {
    let from = first.log.compacted().index.max(second.log.compacted().index);
    let to = first.log.last().index.min(second.log.last().index);
    // Terms are constant between term boundaries, so comparing the indexes around each boundary is enough.
    let starts = first.log.term_starts().chain(second.log.term_starts());
    let mut indexes: Vec<Index> = starts.flat_map(|start| [start.previous(), start]).chain([from, to]).collect();
    indexes.retain(|index| (from..=to).contains(index));
    indexes.sort_unstable();
    let same_term = |index: &&Index| first.log.term_at(**index) == second.log.term_at(**index);
    let Some(agree) = indexes.iter().rev().find(same_term).copied() else { return Ok(()) };
    match indexes.iter().find(|index| **index < agree && !same_term(index)).copied() {
        None => Ok(()),
        Some(differ) => Err(Violation::LogMatching { one: first.config.id, two: second.config.id, agree, differ }),
    }
}

/// Records the leaders and committed entries observed in a group, and checks each new state against them.
#[derive(Debug, Default)]
pub struct SafetyChecker {
    leaders: BTreeMap<Term, MemberId>,
    committed: BTreeMap<Index, Committed>,
    /// The highest commit index that has been checked for each member.
    checked_commit: BTreeMap<MemberId, Index>,
}

#[derive(Debug, Clone, Copy)]
struct Committed {
    term: Term,
    /// The term of the leader that committed the entry. All members are checked after each step, so this is the term of
    /// the member on which the commit was first observed.
    commit_term: Term,
}

impl SafetyChecker {
    /// Checks all safety properties after a step of the member `changed`. `others` are the remaining members.
    ///
    /// # Errors
    /// Returns the first violation found.
    pub fn check(&mut self, changed: &Raft, others: &[&Raft]) -> Result<(), Violation> {
        index_order(changed)?;
        for other in others {
            log_matching(changed, other)?;
        }
        self.election_safety(changed)?;
        self.state_machine_safety(changed, others)
    }

    /// Checks election safety: if this member is the leader, no other member has been leader of the same term. Also
    /// checks leader completeness the first time that a leader is observed.
    ///
    /// # Errors
    /// Returns the violation if either property does not hold.
    pub fn election_safety(&mut self, raft: &Raft) -> Result<(), Violation> {
        let Role::Leader { term, .. } = raft.role() else { return Ok(()) };
        match self.leaders.insert(term, raft.config.id) {
            None => self.committed.iter().try_for_each(|(index, entry)| self.leader_completeness(raft, *index, *entry)),
            Some(one) if one == raft.config.id => Ok(()),
            Some(one) => Err(Violation::ElectionSafety { term, one, two: raft.config.id }),
        }
    }

    /// Checks leader completeness for one entry: a leader must have the entry if it was committed in an earlier term.
    ///
    /// # Errors
    /// [`Violation::LeaderCompleteness`] if the leader lacks the entry.
    fn leader_completeness(&self, raft: &Raft, index: Index, entry: Committed) -> Result<(), Violation> {
        let Role::Leader { term, .. } = raft.role() else { return Ok(()) };
        let has_entry = index < raft.log.compacted().index || raft.log.term_at(index) == Some(entry.term);
        if entry.commit_term >= term || has_entry {
            return Ok(());
        }
        let missing = EntryId { term: entry.term, index };
        Err(Violation::LeaderCompleteness { leader: raft.config.id, term, entry: missing, by: entry.commit_term })
    }

    /// Checks state machine safety: each entry that this member has committed equals the entry that any member has ever
    /// committed at that index.
    ///
    /// # Errors
    /// Returns the violation if the entries differ, or if a leader in `others` lacks a newly committed entry.
    pub fn state_machine_safety(&mut self, raft: &Raft, others: &[&Raft]) -> Result<(), Violation> {
        let checked_commit = self.checked_commit.entry(raft.config.id).or_default();
        // The entries that a snapshot covers were already checked on another member.
        let from = (*checked_commit).max(raft.log.compacted().index.previous()).next();
        *checked_commit = raft.commit;
        for index in (from.0..=raft.commit.0).map(Index) {
            let now = raft.log.term_at(index);
            match (self.committed.get(&index).copied(), now) {
                (Some(seen), now) if now != Some(seen.term) => {
                    let member = raft.config.id;
                    return Err(Violation::StateMachineSafety { index, before: seen.term, member, now });
                }
                (None, Some(term)) => {
                    let entry = Committed { term, commit_term: raft.hard_state.term };
                    self.committed.insert(index, entry);
                    others.iter().try_for_each(|other| self.leader_completeness(other, index, entry))?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the number of terms in which a leader was observed.
    pub fn leaders(&self) -> usize {
        self.leaders.len()
    }

    /// Returns the highest index that was observed as committed.
    pub fn committed(&self) -> Index {
        self.committed.last_key_value().map_or(Index::ZERO, |(index, _)| *index)
    }
}
