//! The persistent state from which a member starts.

use super::entry::{Entry, Payload};
use super::id::{EntryId, Index, MemberId, Term};
use super::log::Terms;
use super::membership::{History, Membership};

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
    pub fn beginning(members: Membership) -> Self {
        Self { last: EntryId::ZERO, members }
    }
}

/// The state that a member reads from disk at startup: its hard state, snapshot mark, applied index and log.
///
/// Create it with [`RestoredState::new`], and then call [`RestoredState::push_entry`] for each log entry in order. Only
/// the terms and memberships of the entries are kept.
#[derive(Debug)]
pub struct Restored {
    pub(super) hard: HardState,
    pub(super) mark: SnapshotMark,
    pub(super) applied: Index,
    pub(super) terms: Terms,
    pub(super) members: History,
}

/// An inconsistency in the restored state. Each variant means that data is lost or belongs to another history, so the
/// member must not start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The log starts after the end of the snapshot.
    #[error("the log starts after entry {cut}, but the snapshot ends at entry {mark}: the entries between are lost")]
    CutAfterMark {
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
    AppliedBeforeCut {
        /// The last applied index.
        applied: Index,
        /// The last compacted entry.
        cut: EntryId,
    },
    /// An entry skips an index or has a lower term than its predecessor.
    #[error("entry {found} follows entry {last} in the log: indexes must be contiguous and terms must not decrease")]
    Order {
        /// The preceding entry.
        last: EntryId,
        /// The out-of-order entry.
        found: EntryId,
    },
    /// The log does not contain the last entry of the snapshot, so the two belong to different histories.
    #[error(
        "the log does not match the snapshot: the snapshot ends at entry {mark}, but the log has term {log:?} there"
    )]
    Mark {
        /// The log's term at the snapshot's last index, if the log reaches that index.
        log: Option<Term>,
        /// The last entry of the snapshot.
        mark: EntryId,
    },
}

impl Restored {
    /// Creates a restored state with an empty log. `applied` is the last index that the state machine has applied, and
    /// `compacted` is the last entry removed by compaction, or [`EntryId::ZERO`] if there is none. A new member passes
    /// [`SnapshotMark::initial`] as `mark`.
    pub fn new(hard: HardState, mark: SnapshotMark, applied: Index, cut: EntryId) -> Self {
        let members = History::new(mark.last.index, mark.members.clone());
        Self { hard, mark, applied, terms: Terms::new(cut), members }
    }

    /// Adds the next entry read from the log.
    ///
    /// # Errors
    /// [`RestoreError::OutOfOrder`] if the entry does not follow the previous one.
    pub fn entry(&mut self, entry: &Entry) -> Result<(), RestoreError> {
        let last = self.terms.last();
        if entry.id.index != last.index.next() || entry.id.term < last.term {
            return Err(RestoreError::Order { last, found: entry.id });
        }
        self.terms.push(entry.id);
        if let Payload::Members(members) = &entry.payload
            && entry.id.index > self.mark.last.index
        {
            self.members.push(entry.id.index, members.clone());
        }
        Ok(())
    }

    /// Returns the last entry added so far.
    pub fn last(&self) -> EntryId {
        self.terms.last()
    }

    pub(super) fn validate(&self) -> Result<(), RestoreError> {
        let (cut, last, mark) = (self.terms.cut(), self.terms.last(), self.mark.last);
        if cut.index > mark.index {
            return Err(RestoreError::CutAfterMark { cut, mark });
        }
        if self.applied < cut.index {
            return Err(RestoreError::AppliedBeforeCut { applied: self.applied, cut });
        }
        if self.applied > last.index {
            return Err(RestoreError::AppliedAfterLog { applied: self.applied, last });
        }
        let log = self.terms.at(mark.index);
        if log != Some(mark.term) {
            return Err(RestoreError::Mark { log, mark });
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

    fn restored(mark: EntryId, applied: u64, cut: EntryId, entries: &[(u64, u64)]) -> Restored {
        let mark = SnapshotMark { last: mark, members: Membership::single(MemberId(1)) };
        let mut restored = Restored::new(HardState::default(), mark, Index(applied), cut);
        for (term, index) in entries {
            restored.entry(&noop(*term, *index)).unwrap();
        }
        restored
    }

    #[test]
    fn a_whole_state_is_taken() {
        let check =
            |mark, applied, cut, entries: &[_]| assert_eq!(restored(mark, applied, cut, entries).validate(), Ok(()));
        check(EntryId::ZERO, 0, EntryId::ZERO, &[]);
        check(EntryId::ZERO, 1, EntryId::ZERO, &[(1, 1), (1, 2)]);
        check(EntryId::new(2, 5), 5, EntryId::new(2, 5), &[]);
        check(EntryId::new(2, 5), 6, EntryId::new(1, 3), &[(1, 4), (2, 5), (2, 6)]);
    }

    #[test]
    fn a_state_with_holes_is_refused() {
        let check = |restored: Restored, words: &str| {
            let error = restored.validate().unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        };
        check(restored(EntryId::ZERO, 3, EntryId::new(1, 3), &[]), "the entries between are lost");
        check(restored(EntryId::ZERO, 3, EntryId::ZERO, &[(1, 1)]), "persisted entries are lost");
        check(restored(EntryId::new(2, 5), 2, EntryId::new(1, 3), &[(2, 4), (2, 5)]), "the last applied entry is 2,");
        check(restored(EntryId::new(2, 5), 5, EntryId::new(1, 3), &[(1, 4), (1, 5)]), "does not match the snapshot");
        check(restored(EntryId::new(2, 5), 4, EntryId::new(1, 3), &[(1, 4)]), "does not match the snapshot");
    }

    #[test]
    fn a_log_out_of_order_is_refused() {
        let mut restored = restored(EntryId::ZERO, 0, EntryId::ZERO, &[(2, 1)]);
        assert!(matches!(restored.entry(&noop(2, 3)), Err(RestoreError::Order { .. })));
        assert!(matches!(restored.entry(&noop(1, 2)), Err(RestoreError::Order { .. })));
        assert!(restored.entry(&noop(2, 2)).is_ok());
    }
}
