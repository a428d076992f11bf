//! The persistent state from which a member starts.

use super::entry::{Entry, Payload};
use super::id::{EntryId, Index, MemberId, Term};
use super::log::LogTerms;
use super::membership::{Membership, MembershipHistory};

/// The term and vote, which must be durable before a member sends any message that depends on them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HardState {
    /// The member's current term.
    pub term: Term,
    /// The candidate for which the member voted in that term.
    pub vote: Option<MemberId>,
}

/// The log position and membership of a snapshot. The state up to this position is durable without the log. A new group
/// starts with the mark of an empty state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotMark {
    /// The last entry whose effects the snapshot includes.
    pub last: EntryId,
    /// The membership as of that entry.
    pub members: Membership,
}

impl SnapshotMark {
    /// Returns the mark of a new group's empty state. All initial members must use the same membership.
    pub fn initial(members: Membership) -> Self {
        Self { last: EntryId::ZERO, members }
    }
}

/// The state that a member reads from disk at startup: its hard state, snapshot mark, applied index and log.
///
/// Create it with [`RestoredState::new`], and then call [`RestoredState::push_entry`] for each log entry in order. Only
/// the terms and memberships of the entries are kept.
#[derive(Debug)]
pub struct RestoredState {
    pub(super) hard_state: HardState,
    pub(super) mark: SnapshotMark,
    pub(super) applied: Index,
    pub(super) terms: LogTerms,
    pub(super) members: MembershipHistory,
}

/// An inconsistency in the restored state. Each variant means that data is lost or belongs to another history, so the
/// member must not start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The log starts after the end of the snapshot.
    #[error("the log starts after entry {cut}, but the snapshot ends at entry {mark}: the entries between are lost")]
    LogStartsAfterSnapshot {
        /// The last compacted entry.
        cut: EntryId,
        /// The last entry of the snapshot.
        mark: EntryId,
    },
    /// The log ends before the last applied entry.
    #[error(
        "the state machine has applied entry {applied}, but the log ends at entry {last}: persisted entries are lost"
    )]
    AppliedAfterLog {
        /// The last applied index.
        applied: Index,
        /// The last entry of the log.
        last: EntryId,
    },
    /// The log starts after the last applied entry, so it cannot bring the state machine up to date.
    #[error("the last applied entry is {applied}, but the log starts after entry {cut}: the entries between are lost")]
    AppliedBeforeLog {
        /// The last applied index.
        applied: Index,
        /// The last compacted entry.
        cut: EntryId,
    },
    /// An entry skips an index or has a lower term than its predecessor.
    #[error("entry {found} follows entry {last} in the log: indexes must be contiguous and terms must not decrease")]
    OutOfOrder {
        /// The preceding entry.
        last: EntryId,
        /// The out-of-order entry.
        found: EntryId,
    },
    /// The log does not contain the last entry of the snapshot, so the two belong to different histories.
    #[error(
        "the log does not match the snapshot: the snapshot ends at entry {mark}, but the log has term {log:?} there"
    )]
    SnapshotMismatch {
        /// The log's term at the snapshot's last index, if the log reaches that index.
        log: Option<Term>,
        /// The last entry of the snapshot.
        mark: EntryId,
    },
}

impl RestoredState {
    /// Creates a restored state with an empty log. `applied` is the last index that the state machine has applied, and
    /// `compacted` is the last entry removed by compaction, or [`EntryId::ZERO`] if there is none. A new member passes
    /// [`SnapshotMark::initial`] as `mark`.
    pub fn new(hard_state: HardState, mark: SnapshotMark, applied: Index, compacted: EntryId) -> Self {
        let members = MembershipHistory::new(mark.last.index, mark.members.clone());
        Self { hard_state, mark, applied, terms: LogTerms::new(compacted), members }
    }

    /// Adds the next entry read from the log.
    ///
    /// # Errors
    /// [`RestoreError::OutOfOrder`] if the entry does not follow the previous one.
    pub fn push_entry(&mut self, push_entry: &Entry) -> Result<(), RestoreError> {
        let last = self.terms.last();
        if push_entry.id.index != last.index.next() || push_entry.id.term < last.term {
            return Err(RestoreError::OutOfOrder { last, found: push_entry.id });
        }
        self.terms.push(push_entry.id);
        if let Payload::Members(members) = &push_entry.payload
            && push_entry.id.index > self.mark.last.index
        {
            self.members.push(push_entry.id.index, members.clone());
        }
        Ok(())
    }

    /// Returns the last entry added so far.
    pub fn last(&self) -> EntryId {
        self.terms.last()
    }

    pub(super) fn validate(&self) -> Result<(), RestoreError> {
        let compacted = self.terms.compacted();
        let last = self.terms.last();
        let mark = self.mark.last;
        if compacted.index > mark.index {
            return Err(RestoreError::LogStartsAfterSnapshot { cut: compacted, mark });
        }
        if self.applied < compacted.index {
            return Err(RestoreError::AppliedBeforeLog { applied: self.applied, cut: compacted });
        }
        if self.applied > last.index {
            return Err(RestoreError::AppliedAfterLog { applied: self.applied, last });
        }
        let log = self.terms.at(mark.index);
        if log != Some(mark.term) {
            return Err(RestoreError::SnapshotMismatch { log, mark });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noop(term: u64, index: u64) -> Entry {
        Entry { id: EntryId::new(term, index), payload: Payload::Noop }
    }

    fn restored(mark: EntryId, applied: u64, compacted: EntryId, entries: &[(u64, u64)]) -> RestoredState {
        let mark = SnapshotMark { last: mark, members: Membership::single(MemberId(1)) };
        let mut restored = RestoredState::new(HardState::default(), mark, Index(applied), compacted);
        for (term, index) in entries {
            restored.push_entry(&noop(*term, *index)).unwrap();
        }
        restored
    }

    #[test]
    fn accepts_consistent_state() {
        let check = |mark, applied, compacted, entries: &[_]| {
            assert_eq!(restored(mark, applied, compacted, entries).validate(), Ok(()))
        };
        check(EntryId::ZERO, 0, EntryId::ZERO, &[]);
        check(EntryId::ZERO, 1, EntryId::ZERO, &[(1, 1), (1, 2)]);
        check(EntryId::new(2, 5), 5, EntryId::new(2, 5), &[]);
        check(EntryId::new(2, 5), 6, EntryId::new(1, 3), &[(1, 4), (2, 5), (2, 6)]);
    }

    #[test]
    fn rejects_inconsistent_state() {
        let check = |restored: RestoredState, expected: &str| {
            let error = restored.validate().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        };
        check(restored(EntryId::ZERO, 3, EntryId::new(1, 3), &[]), "the entries between are lost");
        check(restored(EntryId::ZERO, 3, EntryId::ZERO, &[(1, 1)]), "persisted entries are lost");
        check(restored(EntryId::new(2, 5), 2, EntryId::new(1, 3), &[(2, 4), (2, 5)]), "the last applied entry is 2,");
        check(restored(EntryId::new(2, 5), 5, EntryId::new(1, 3), &[(1, 4), (1, 5)]), "does not match the snapshot");
        check(restored(EntryId::new(2, 5), 4, EntryId::new(1, 3), &[(1, 4)]), "does not match the snapshot");
    }

    #[test]
    fn rejects_out_of_order_entries() {
        let mut restored = restored(EntryId::ZERO, 0, EntryId::ZERO, &[(2, 1)]);
        assert!(matches!(restored.push_entry(&noop(2, 3)), Err(RestoreError::OutOfOrder { .. })));
        assert!(matches!(restored.push_entry(&noop(1, 2)), Err(RestoreError::OutOfOrder { .. })));
        assert!(restored.push_entry(&noop(2, 2)).is_ok());
    }
}
