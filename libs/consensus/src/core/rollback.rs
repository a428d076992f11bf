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
    pub(super) maybe_voted_term: Term,
    /// The log is known to match the current leader's up to this index.
    pub(super) verified: Index,
    /// Present from startup until the member becomes leader or has caught up with a leader.
    startup: Option<Startup>,
    conflict: Option<Conflict>,
}

#[derive(Debug)]
struct Startup {
    since: Duration,
    /// The last log entry of each member that has reported, or zero once that member is unreachable.
    last_entries: BTreeMap<MemberId, EntryId>,
    skipped_terms: bool,
}

impl Raft {
    /// Makes this member wait for reports before it takes part in elections. The driver calls this once, at startup.
    ///
    /// `applied` is an entry that this member had applied before it stopped, and `floor` is the last value of
    /// [`Raft::committed_floor`]. Both may be out of date.
    pub fn await_reports(&mut self, applied: EntryId, floor: EntryId) {
        if self.log.contains(applied) {
            self.update_commit(applied.index);
        }
        self.guard.floor = floor.max(applied);
        self.guard.startup = Some(Startup { since: self.now, last_entries: BTreeMap::new(), skipped_terms: false });
    }

    /// Handles the report of another member.
    pub fn peer_reported(&mut self, from: MemberId, report: Report) {
        if report.applied.index > self.commit {
            self.guard.floor = self.guard.floor.max(report.applied);
        }
        let Some(startup) = &mut self.guard.startup else { return };
        if startup.last_entries.insert(from, report.last).is_none() {
            self.guard.maybe_voted_term = self.guard.maybe_voted_term.max(report.term);
            if report.term > self.hard_state.term {
                self.become_follower(report.term, None);
            }
        }
    }

    /// Records that another member is unreachable, so that no election waits for it.
    pub fn peer_unreachable(&mut self, member: MemberId) {
        if let Some(last) = self.guard.startup.as_mut().and_then(|startup| startup.last_entries.get_mut(&member)) {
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
    pub(super) fn may_vote_for(&self, last: EntryId) -> bool {
        if last < self.guard.floor {
            return false;
        }
        let Some(startup) = &self.guard.startup else { return true };
        let age = self.now.saturating_sub(startup.since);
        let is_best = startup.last_entries.iter().all(|(id, other)| last >= *other || !self.members().is_voter(*id));
        // The preference expires, because the member with the most up-to-date log may be unable to win.
        age >= 2 * REPORT_WAIT || is_best && (age >= REPORT_WAIT || self.all_reported(startup))
    }

    fn all_reported(&self, startup: &Startup) -> bool {
        self.members().voters().iter().all(|voter| *voter == self.config.id || startup.last_entries.contains_key(voter))
    }

    /// Jumps to a much later term if a voter that may know of later terms has not reported. This happens at most once
    /// per run.
    pub(super) fn skip_unknown_terms(&mut self) {
        let Some(startup) = &self.guard.startup else { return };
        if startup.skipped_terms || self.all_reported(startup) {
            return;
        }
        self.guard.startup.iter_mut().for_each(|startup| startup.skipped_terms = true);
        // The random part keeps two runs on the same copy from choosing the same term.
        let term = Term(self.hard_state.term.0 + TERMS_SKIPPED_MIN + self.next_random() % TERMS_SKIPPED_MIN);
        self.become_follower(term, None);
    }

    /// Ends the wait for reports, because this member is the leader or has the current leader's committed log.
    pub(super) fn finish_startup(&mut self) {
        if self.guard.startup.take().is_some() {
            self.guard.maybe_voted_term = self.guard.maybe_voted_term.max(self.hard_state.term);
        }
    }

    /// Returns whether one of a leader's entries contradicts a committed entry, and records the conflict if so.
    pub(super) fn detect_conflict(&mut self, leader: MemberId, mut ids: impl Iterator<Item = EntryId>) -> bool {
        let contradicts = |id: &EntryId| {
            id.index <= self.commit
                && match self.log.term_at(id.index) {
                    Some(term) => term != id.term,
                    // The entry was compacted. Its term was not later than that of the entries after it.
                    None => id.term > self.log.compacted().term,
                }
        };
        if let Some(entry) = ids.find(contradicts) {
            self.guard.conflict = Some(Conflict { leader, entry, commit: self.commit });
        }
        self.guard.conflict.is_some()
    }
}
