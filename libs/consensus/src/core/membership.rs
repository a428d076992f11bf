//! Group membership and single-member changes.
//!
//! A member uses a new membership as soon as the entry is in its log, even if the entry is uncommitted, and reverts the
//! change if the entry is truncated. Consecutive memberships differ by at most one voter, so their quorums always
//! overlap and joint consensus is unnecessary (Ongaro's thesis, §4.1).
//!
//! Two rules make this safe: a leader proposes a change only after the previous change is committed, and only after it
//! has committed an entry of its own term.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::id::{Index, MemberId};

/// Maximum number of members in a group, including learners.
pub const MEMBERS_MAX: usize = 15;

/// The members of a group. Voters count toward elections and commits, and learners only replicate the log. There is
/// always at least one voter, and no member is both a voter and a learner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Membership {
    voters: BTreeSet<MemberId>,
    learners: BTreeSet<MemberId>,
}

/// An invalid membership.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// The membership has no voter, so no leader could be elected.
    #[error("a group needs at least one voter")]
    NoVoter,
    /// A member is both a voter and a learner.
    #[error("member {0} is both voter and learner; it must be one of them")]
    VoterAndLearner(MemberId),
    /// The number of members exceeds [`MEMBERS_MAX`].
    #[error("a group of {0} members exceeds the maximum of 15")]
    TooMany(usize),
    /// The bytes are not a valid encoding of a membership.
    #[error("failed to decode a membership of {0} bytes: its version is unknown or its member counts are wrong")]
    Encoding(usize),
}

/// A membership change that affects one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// Adds a new member as a learner.
    AddLearner(MemberId),
    /// Turns a learner into a voter.
    Promote(MemberId),
    /// Turns a voter into a learner.
    Demote(MemberId),
    /// Removes a voter or a learner.
    Remove(MemberId),
}

impl Membership {
    /// Creates a membership with a single voter.
    pub fn single(member: MemberId) -> Self {
        Self { voters: BTreeSet::from([member]), learners: BTreeSet::new() }
    }

    /// Creates a membership from its voters and learners.
    ///
    /// # Errors
    /// Fails if there is no voter, a member is in both sets or there are too many members.
    pub fn new(
        voters: impl IntoIterator<Item = MemberId>,
        learners: impl IntoIterator<Item = MemberId>,
    ) -> Result<Self, MembershipError> {
        let members = Self { voters: voters.into_iter().collect(), learners: learners.into_iter().collect() };
        if members.voters.is_empty() {
            return Err(MembershipError::NoVoter);
        }
        if let Some(both) = members.voters.intersection(&members.learners).next() {
            return Err(MembershipError::VoterAndLearner(*both));
        }
        let count = members.voters.len() + members.learners.len();
        if count > MEMBERS_MAX {
            return Err(MembershipError::TooMany(count));
        }
        Ok(members)
    }

    /// Returns the voters.
    pub fn voters(&self) -> &BTreeSet<MemberId> {
        &self.voters
    }

    /// Returns the learners.
    pub fn learners(&self) -> &BTreeSet<MemberId> {
        &self.learners
    }

    /// Returns all members in ascending order of ID.
    pub fn iter(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.voters.union(&self.learners).copied()
    }

    /// Returns whether `member` is a voter.
    pub fn is_voter(&self, member: MemberId) -> bool {
        self.voters.contains(&member)
    }

    /// Returns whether `member` is a voter or a learner.
    pub fn contains(&self, member: MemberId) -> bool {
        self.is_voter(member) || self.learners.contains(&member)
    }

    /// Returns whether `member` is the only voter, and can therefore win elections and commit entries by itself.
    pub fn is_sole_voter(&self, member: MemberId) -> bool {
        self.voters.len() == 1 && self.is_voter(member)
    }

    /// Returns whether `members` includes a majority of the voters.
    pub fn is_quorum(&self, members: impl IntoIterator<Item = MemberId>) -> bool {
        let present: BTreeSet<_> = members.into_iter().filter(|member| self.is_voter(*member)).collect();
        present.len() > self.voters.len() / 2
    }

    /// Returns the highest value that a majority of the voters have reached.
    pub(super) fn reached_by_quorum<T: Ord + Copy>(&self, value: impl Fn(MemberId) -> T) -> T {
        let mut values: Vec<T> = self.voters.iter().map(|voter| value(*voter)).collect();
        values.sort_unstable();
        // In ascending order, the values from this position on form the smallest majority.
        values[(values.len() - 1) / 2]
    }

    /// Returns the membership that results from `change`, or `None` if the change is invalid, for example because it
    /// names an unknown member, removes the last voter or exceeds [`MEMBERS_MAX`].
    pub fn with_change(&self, change: Change) -> Option<Self> {
        let mut voters = self.voters.clone();
        let mut learners = self.learners.clone();
        let changed = match change {
            Change::AddLearner(member) => !self.contains(member) && learners.insert(member),
            Change::Promote(member) => learners.remove(&member) && voters.insert(member),
            Change::Demote(member) => voters.remove(&member) && learners.insert(member),
            Change::Remove(member) => voters.remove(&member) || learners.remove(&member),
        };
        if changed { Self::new(voters, learners).ok() } else { None }
    }

    /// Returns the length in bytes of the result of [`Membership::encode`].
    pub(super) fn encoded_len(&self) -> usize {
        3 + 8 * (self.voters.len() + self.learners.len())
    }

    /// Encodes the membership as a version byte (1), the number of voters and of learners (one byte each), and then
    /// each ID as 8 little-endian bytes.
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(self.encoded_len());
        bytes.put_u8(1);
        bytes.put_u8(self.voters.len() as u8);
        bytes.put_u8(self.learners.len() as u8);
        for member in self.voters.iter().chain(&self.learners) {
            bytes.put_u64_le(member.0);
        }
        bytes.freeze()
    }

    /// Decodes the result of [`Membership::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are not the encoding of a valid membership.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, MembershipError> {
        let len = bytes.len();
        if len < 3 || bytes[0] != 1 {
            return Err(MembershipError::Encoding(len));
        }
        let voters = usize::from(bytes[1]);
        let learners = usize::from(bytes[2]);
        bytes.advance(3);
        if bytes.len() != 8 * (voters + learners) {
            return Err(MembershipError::Encoding(len));
        }
        let ids: Vec<MemberId> =
            std::iter::repeat_with(|| MemberId(bytes.get_u64_le())).take(voters + learners).collect();
        let members = Self::new(ids[..voters].iter().copied(), ids[voters..].iter().copied())?;
        if members.voters.len() + members.learners.len() == ids.len() {
            Ok(members)
        } else {
            Err(MembershipError::Encoding(len))
        }
    }
}

/// The memberships in the log, each with the index at which it takes effect. The first is the membership of the latest
/// snapshot, and the last is the current one.
#[derive(Debug)]
pub(super) struct MembershipHistory(Vec<(Index, Membership)>);

impl MembershipHistory {
    pub(super) fn new(since: Index, members: Membership) -> Self {
        Self(vec![(since, members)])
    }

    /// Returns the current membership and the index at which it took effect.
    pub(super) fn latest(&self) -> &(Index, Membership) {
        self.0.last().expect("the history always contains at least one membership")
    }

    /// Returns the membership before the current one, unless a snapshot has made it obsolete.
    pub(super) fn previous(&self) -> Option<&Membership> {
        self.0.len().checked_sub(2).map(|position| &self.0[position].1)
    }

    /// Returns the membership as of the entry at `index`.
    pub(super) fn at(&self, index: Index) -> &Membership {
        let started = self.0.partition_point(|(since, _)| *since <= index);
        &self.0[started.saturating_sub(1)].1
    }

    /// Records a membership entry that was appended to the log.
    pub(super) fn push(&mut self, at: Index, members: Membership) {
        assert!(at > self.latest().0, "memberships must be added in log order");
        self.0.push((at, members));
    }

    /// Removes the memberships of truncated entries, from index `from` on. Always keeps the first membership.
    pub(super) fn truncate_from(&mut self, from: Index) {
        let kept = self.0.partition_point(|(since, _)| *since < from);
        self.0.truncate(kept.max(1));
    }

    /// Drops the memberships that were superseded at or before `index`.
    pub(super) fn compact_to(&mut self, index: Index) {
        let started = self.0.partition_point(|(since, _)| *since <= index);
        self.0.drain(..started.saturating_sub(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(voters: &[u64], learners: &[u64]) -> Membership {
        Membership::new(voters.iter().map(|id| MemberId(*id)), learners.iter().map(|id| MemberId(*id))).unwrap()
    }

    #[test]
    fn quorum_is_a_majority_of_voters() {
        let check = |voters: &[u64], present: &[u64], expected| {
            assert_eq!(
                group(voters, &[9]).is_quorum(present.iter().map(|id| MemberId(*id))),
                expected,
                "{voters:?} {present:?}"
            );
        };
        check(&[1], &[], false);
        check(&[1], &[1], true);
        check(&[1, 2], &[1], false);
        check(&[1, 2, 3], &[1, 9], false);
        check(&[1, 2, 3], &[1, 1, 1], false);
        check(&[1, 2, 3], &[1, 3], true);
        check(&[1, 2, 3, 4], &[1, 3], false);
        check(&[1, 2, 3, 4], &[1, 3, 4], true);
    }

    #[test]
    fn reached_by_quorum_agrees_with_is_quorum() {
        for count in 1..=5u64 {
            let members = group(&(1..=count).collect::<Vec<_>>(), &[]);
            for seed in 0..200u64 {
                let value = |member: MemberId| (member.0 * 7 + seed * 31) % 5;
                let reached = members.reached_by_quorum(value);
                let at_least =
                    |threshold| members.is_quorum(members.iter().filter(|member| value(*member) >= threshold));
                assert!(at_least(reached) && !at_least(reached + 1));
            }
        }
    }

    #[test]
    fn applies_valid_changes_and_rejects_invalid_ones() {
        let members = group(&[1, 2], &[3]);
        assert_eq!(members.with_change(Change::AddLearner(MemberId(2))), None);
        assert_eq!(members.with_change(Change::AddLearner(MemberId(4))), Some(group(&[1, 2], &[3, 4])));
        assert_eq!(members.with_change(Change::Promote(MemberId(1))), None);
        assert_eq!(members.with_change(Change::Promote(MemberId(3))), Some(group(&[1, 2, 3], &[])));
        assert_eq!(members.with_change(Change::Demote(MemberId(2))), Some(group(&[1], &[2, 3])));
        assert_eq!(members.with_change(Change::Remove(MemberId(5))), None);
        assert_eq!(group(&[1], &[3]).with_change(Change::Remove(MemberId(1))), None);
        assert_eq!(group(&[1], &[3]).with_change(Change::Demote(MemberId(1))), None);
    }

    #[test]
    fn rejects_invalid_encodings() {
        for bytes in
            [&b""[..], b"\x01", b"\x01\x00\x00", b"\x02\x01\x00\x01\x00\x00\x00\x00\x00\x00\x00", b"\x01\x01\x00\x01"]
        {
            assert!(Membership::decode(bytes).is_err(), "{bytes:?}");
        }
        let duplicate = [&[1u8, 2, 0][..], &7u64.to_le_bytes(), &7u64.to_le_bytes()].concat();
        assert_eq!(Membership::decode(&duplicate), Err(MembershipError::Encoding(19)));
    }

    #[test]
    fn history_tracks_appends_truncation_and_compaction() {
        let mut history = MembershipHistory::new(Index(5), group(&[1], &[]));
        history.push(Index(8), group(&[1], &[2]));
        history.push(Index(9), group(&[1, 2], &[]));
        assert_eq!(history.at(Index(5)), &group(&[1], &[]));
        assert_eq!(history.at(Index(7)), &group(&[1], &[]));
        assert_eq!(history.at(Index(8)), &group(&[1], &[2]));
        history.truncate_from(Index(9));
        assert_eq!(history.latest(), &(Index(8), group(&[1], &[2])));
        history.compact_to(Index(8));
        assert_eq!(history.at(Index(8)), &group(&[1], &[2]));
        history.truncate_from(Index(3));
        assert_eq!(history.latest().0, Index(8));
    }
}
