//! The volatile state of each Raft role.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::id::{Index, MemberId};
use super::progress::Progress;
use super::read_index::LeaderReads;

/// A member's role and the state that belongs to that role.
#[derive(Debug)]
pub(super) enum State {
    Follower(Follower),
    Candidate(Candidate),
    Leader(Leader),
}

/// The state of a follower.
#[derive(Debug, Default)]
pub(super) struct Follower {
    /// The leader of the current term, if known, and the time of its last message.
    pub(super) leader: Option<(MemberId, Duration)>,
}

/// The state of a candidate.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) stage: Stage,
    /// The votes received so far, and whether each was granted.
    pub(super) votes: BTreeMap<MemberId, bool>,
}

/// The stage of an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// The candidate requests pre-votes for the next term.
    PreVote,
    /// The candidate requests votes in its current term. Its own vote counts once output `own_vote_output` is
    /// persisted.
    Vote { own_vote_output: u64 },
}

/// The state of a leader.
#[derive(Debug)]
pub(super) struct Leader {
    /// The index of the no-op entry that starts the leader's term.
    pub(super) noop: Index,
    /// The replication progress of every other member.
    pub(super) progress: BTreeMap<MemberId, Progress>,
    pub(super) reads: LeaderReads,
    pub(super) heartbeat_deadline: Duration,
    pub(super) quorum_deadline: Duration,
    pub(super) transfer: Option<Transfer>,
    /// Whether the leader has sent `TimeoutNow` in this term. The recipient may start an election at any later time, so
    /// the leader can no longer hold a lease.
    pub(super) lease_revoked: bool,
    /// The leader's own proposals that are not committed yet.
    pub(super) uncommitted: Uncommitted,
}

/// A leadership transfer in progress.
#[derive(Debug)]
pub(super) struct Transfer {
    pub(super) to: MemberId,
    /// The time at which the transfer is aborted.
    pub(super) deadline: Duration,
    /// Whether the leader has sent `TimeoutNow` to the target.
    pub(super) timeout_now_sent: bool,
}

/// The sizes of a leader's uncommitted proposals.
#[derive(Debug, Default)]
pub(super) struct Uncommitted {
    sizes: VecDeque<(Index, usize)>,
    pub(super) bytes: usize,
}

impl Uncommitted {
    pub(super) fn push(&mut self, index: Index, bytes: usize) {
        self.sizes.push_back((index, bytes));
        self.bytes += bytes;
    }

    pub(super) fn release_up_to(&mut self, commit: Index) {
        while let Some((_, bytes)) = self.sizes.pop_front_if(|(index, _)| *index <= commit) {
            self.bytes -= bytes;
        }
    }
}

impl State {
    /// Returns the leader of the current term, if it is known and is another member.
    pub(super) fn leader(&self) -> Option<MemberId> {
        match self {
            Self::Follower(Follower { leader }) => leader.map(|(leader, _)| leader),
            Self::Candidate(_) | Self::Leader(_) => None,
        }
    }
}
