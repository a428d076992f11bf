//! Identifiers of the protocol: member IDs, terms, log indexes and entry IDs.

use std::fmt;

/// The ID of a group member. A member that loses its log or its vote must rejoin under a new ID, and the old ID is
/// never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct MemberId(pub u64);

impl MemberId {
    /// Derives the member ID from the identity of a data directory.
    pub fn from_identity(identity: ozone_common::id::ClientId) -> Self {
        let (first, _) = identity.as_bytes().split_first_chunk::<8>().expect("an identity has 16 bytes");
        // The ID 0 is reserved to mean "no member".
        Self(u64::from_be_bytes(*first).max(1))
    }
}

/// A Raft term, which has at most one leader. Term 0 precedes the first election.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Term(pub u64);

impl Term {
    /// Returns the next term.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// A log index. The first entry has index 1, and index 0 denotes the position before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Index(pub u64);

impl Index {
    /// The index before the first entry.
    pub const ZERO: Self = Self(0);

    /// Returns the next index.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the previous index, saturating at [`Index::ZERO`].
    pub fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

/// The term and index of an entry. Two logs that contain the same ID are identical up to that entry.
///
/// IDs are ordered by term and then by index, which is how elections decide which log is more up to date (Raft §5.4.1).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The entry's log index.
    pub index: Index,
}

impl EntryId {
    /// The position before the first entry of every log.
    pub const ZERO: Self = Self { term: Term(0), index: Index::ZERO };

    /// Creates an ID from a raw term and index.
    pub fn new(term: u64, index: u64) -> Self {
        Self { term: Term(term), index: Index(index) }
    }
}

/// Formats the ID as 16 hexadecimal digits, as in status output.
impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Uses the spelling of `Display`, so that a search of the logs for an ID finds every mention.
impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_id_is_displayed_in_hexadecimal() {
        assert_eq!(MemberId(0xab).to_string(), "00000000000000ab");
    }
}
