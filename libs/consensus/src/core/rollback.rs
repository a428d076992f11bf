//! Protection against members that start on an older copy of their files.
//!
//! Raft assumes that a member never forgets an entry or a vote. A member cannot detect such a loss by itself, so it
//! treats every start as a possible rollback:
//!
//! - The member votes for no candidate until all other voters have reported, or [`REPORT_WAIT`] has passed. Then it
//!   prefers the most up-to-date log among the reports.
//! - It never votes for a candidate whose log ends before an entry that any member has reported as committed.
//! - It does not vote in a term that another member had already reached. If a voter has not reported, the member skips
//!   many terms.
//! - It applies only entries that it has compared with the leader's log in this run. If the leader assumes a higher
//!   match index, the member makes the leader probe its log again.
//! - If a leader's log contradicts a committed entry, the member accepts nothing and records a [`Conflict`].

use std::collections::BTreeMap;
use std::time::Duration;

use super::Raft;
use super::id::{EntryId, Index, MemberId, Term};

/// How long a member waits after startup for the reports of all other voters.
pub const REPORT_WAIT: Duration = Duration::from_secs(5);
/// Minimum number of terms that a member skips if it cannot know in which terms it has voted.
const TERMS_SKIPPED_MIN: u64 = 1_000;
/// The `prev_index` of an `AppendRejected` that asks the leader to reset the sender's match index.
pub(super) const PROBE_AGAIN: Index = Index(u64::MAX);

/// A member's description of its own state, which the other members request regularly.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// The member's current term.
    pub term: Term,
    /// The last entry of the member's log.
    pub last: EntryId,
    /// The last entry that the member has applied, which is therefore committed.
    pub applied: EntryId,
}

/// Evidence that a leader's log lacks entries that this member knows to be committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// The leader that sent the conflicting entry.
    pub leader: MemberId,
    /// The leader's entry that contradicts this member's log.
    pub entry: EntryId,
    /// This member's commit index.
    pub commit: Index,
}

/// The state of the rollback protection.
#[derive(Debug, Default)]
pub(super) struct Guard {
    /// The latest entry that any member is known to have committed.
    floor: EntryId,
    /// The member may have voted in any term up to and including this one.
    pub(super) spent: Term,
    /// The log is known to match the current leader's up to this index.
    pub(super) verified: Index,
    /// Present from startup until the member becomes leader or has caught up with a leader.
    starting: Option<Starting>,
    conflict: Option<Conflict>,
}

#[derive(Debug)]
struct Starting {
    since: Duration,
    /// The last log entry of each member that has reported, or zero once that member is unreachable.
    logs: BTreeMap<MemberId, EntryId>,
    skipped_terms: bool,
}

impl Raft {
    /// Makes this member wait for reports before it takes part in elections. The driver calls this once, at startup.
    ///
    /// `applied` is an entry that this member had applied before it stopped, and `floor` is the last value of
    /// [`Raft::committed_floor`]. Both may be out of date.
    pub fn await_reports(&mut self, applied: EntryId, floor: EntryId) {
        if self.log.contains(applied) {
            self.learn_commit(applied.index);
        }
        self.guard.floor = floor.max(applied);
        self.guard.starting = Some(Starting { since: self.now, logs: BTreeMap::new(), skipped_terms: false });
    }

    /// Handles the report of another member.
    pub fn peer_reported(&mut self, from: MemberId, report: Report) {
        if report.applied.index > self.commit {
            self.guard.floor = self.guard.floor.max(report.applied);
        }
        let Some(starting) = &mut self.guard.starting else { return };
        if starting.logs.insert(from, report.last).is_none() {
            self.guard.spent = self.guard.spent.max(report.term);
            if report.term > self.hard.term {
                self.follow(report.term, None);
            }
        }
    }

    /// Records that another member is unreachable, so that no election waits for it.
    pub fn peer_unreachable(&mut self, member: MemberId) {
        if let Some(last) = self.guard.starting.as_mut().and_then(|starting| starting.logs.get_mut(&member)) {
            *last = EntryId::ZERO;
        }
    }

    /// Returns the latest entry that another member, or an earlier run of this one, is known to have committed.
    pub fn committed_floor(&self) -> EntryId {
        self.guard.floor
    }

    /// Returns the conflict with a leader's log, if there was one. The driver must stop and keep the member's files.
    pub fn conflict(&self) -> Option<Conflict> {
        self.guard.conflict
    }

    /// Returns whether this member may vote for a candidate whose log ends at `last`. The candidate may be the member
    /// itself.
    pub(super) fn may_support(&self, last: EntryId) -> bool {
        if last < self.guard.floor {
            return false;
        }
        let Some(starting) = &self.guard.starting else { return true };
        let age = self.now.saturating_sub(starting.since);
        let is_best = starting.logs.iter().all(|(id, other)| last >= *other || !self.members().is_voter(*id));
        // The preference expires, because the member with the most up-to-date log may be unable to win.
        age >= 2 * REPORT_WAIT || is_best && (age >= REPORT_WAIT || self.all_reported(starting))
    }

    fn all_reported(&self, starting: &Starting) -> bool {
        self.members().voters().iter().all(|voter| *voter == self.config.id || starting.logs.contains_key(voter))
    }

    /// Jumps to a much later term if a voter that may know of later terms has not reported. This happens at most once
    /// per run.
    pub(super) fn skip_unknown_terms(&mut self) {
        let Some(starting) = &self.guard.starting else { return };
        if starting.skipped_terms || self.all_reported(starting) {
            return;
        }
        self.guard.starting.iter_mut().for_each(|starting| starting.skipped_terms = true);
        // The random part keeps two runs on the same copy from choosing the same term.
        let term = Term(self.hard.term.0 + TERMS_SKIPPED_MIN + self.draw() % TERMS_SKIPPED_MIN);
        self.follow(term, None);
    }

    /// Ends the wait for reports, because this member is the leader or has the current leader's committed log.
    pub(super) fn end_start(&mut self) {
        if self.guard.starting.take().is_some() {
            self.guard.spent = self.guard.spent.max(self.hard.term);
        }
    }

    /// Returns whether one of a leader's entries contradicts a committed entry, and records the conflict if so.
    pub(super) fn finds_conflict(&mut self, leader: MemberId, mut ids: impl Iterator<Item = EntryId>) -> bool {
        let contradicts = |id: &EntryId| {
            id.index <= self.commit
                && match self.log.term_at(id.index) {
                    Some(term) => term != id.term,
                    // The entry was compacted. Its term was not later than that of the entries after it.
                    None => id.term > self.log.cut().term,
                }
        };
        if let Some(entry) = ids.find(contradicts) {
            self.guard.conflict = Some(Conflict { leader, entry, commit: self.commit });
        }
        self.guard.conflict.is_some()
    }
}
