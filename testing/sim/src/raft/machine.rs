//! The state machine of a simulated member, which is a running digest of all applied entries.

use ozone_consensus::core::{Entry, Index, Membership, Payload};

use crate::trace::{FNV_OFFSET, fnv};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct StateMachine {
    pub(super) applied: Index,
    pub(super) digest: u64,
}

impl StateMachine {
    pub(super) fn empty() -> Self {
        Self { applied: Index::ZERO, digest: FNV_OFFSET }
    }

    /// Applies the next entry. `members` is the membership as of that entry.
    pub(super) fn apply(&mut self, entry: &Entry, members: &Membership) {
        assert_eq!(entry.id.index, self.applied.next(), "entries must be applied once, in order");
        self.applied = entry.id.index;
        for part in [&entry.id.term.0.to_le_bytes()[..], &entry.payload.body(), &members.encode()] {
            self.digest = fnv(self.digest, part);
        }
    }
}

/// Returns the number of the client write that a payload contains.
pub(super) fn write_number(payload: &Payload) -> Option<u64> {
    match payload {
        Payload::Data(data) => data.first_chunk().map(|bytes| u64::from_le_bytes(*bytes)),
        Payload::Noop | Payload::Members(_) | Payload::Layout(_) => None,
    }
}
