//! Leader election with pre-vote.
//!
//! A member whose election timer expires first asks the voters whether they *would* vote for it (pre-vote). The member
//! increments its term only after a quorum agrees, so a member that was partitioned or lags behind can rejoin without
//! deposing the leader.
//!
//! A member that is in contact with a leader grants neither pre-votes nor votes, unless the leader requested the
//! election (leadership transfer). In return, a leader steps down when it loses contact with a quorum (see
//! `leader.rs`).

use std::collections::BTreeMap;

use super::Raft;
use super::id::{EntryId, Index, MemberId, Term};
use super::message::Body;
use super::state::{Candidate, Follower, Stage, State};

impl Raft {
    /// Sets the election deadline to a random time between one and two election timeouts from now.
    pub(super) fn put_off_election(&mut self) {
        let timeout = self.config.election_timeout;
        let extra = timeout.mul_f64((self.draw() >> 11) as f64 / (1u64 << 53) as f64);
        self.election_due = self.now + timeout + extra;
    }

    /// Returns whether this member must assume that a leader is alive. That is the case if it recently heard from a
    /// leader, if it has just restarted and may have forgotten such contact, or if it is the leader itself, which would
    /// have stepped down without a quorum.
    pub(super) fn hears_leader(&self) -> bool {
        if self.now < self.votes_from {
            return true;
        }
        match &self.state {
            State::Leader(_) => true,
            State::Follower(Follower { leader: Some((_, heard)) }) => self.now < *heard + self.config.election_timeout,
            State::Follower(_) | State::Candidate(_) => false,
        }
    }

    /// Handles an election timeout by starting a pre-vote. A sole voter skips the pre-vote.
    pub(super) fn seek_election(&mut self) {
        if let State::Candidate(Candidate { stage: Stage::Vote { own_vote_in }, .. }) = &self.state
            && *own_vote_in > self.output_durable
        {
            // Persisting the vote takes longer than the election timeout. A new term would only restart that wait.
            return self.put_off_election();
        }
        if self.members.latest().1.is_sole_voter(self.config.id) {
            return self.campaign(false);
        }
        self.put_off_election();
        self.lose_forwarded_reads();
        if !self.may_support(self.log.last()) {
            return self.follow(self.hard.term, None);
        }
        let votes = BTreeMap::from([(self.config.id, true)]);
        self.state = State::Candidate(Candidate { stage: Stage::PreVote, votes });
        let last = self.log.last();
        for to in self.other_voters() {
            self.send_in(self.hard.term.next(), to, Body::PreVote { last });
        }
    }

    /// Starts a new term and requests votes for it.
    pub(super) fn campaign(&mut self, transfer: bool) {
        self.skip_unknown_terms();
        let term = self.hard.term.next();
        self.follow(term, None);
        self.hard.vote = Some(self.config.id);
        // The candidate counts its own vote and requests other votes only after its vote is durable. Otherwise it could
        // restart without the vote and vote for another member in the same term.
        let own_vote_in = self.output_last + 1;
        self.state = State::Candidate(Candidate { stage: Stage::Vote { own_vote_in }, votes: BTreeMap::new() });
        let last = self.log.last();
        for to in self.other_voters() {
            self.send_durable(to, Body::Vote { last, transfer });
        }
    }

    /// Becomes a follower in the current term or a later one.
    pub(super) fn follow(&mut self, term: Term, leader: Option<MemberId>) {
        assert!(term >= self.hard.term, "the term must not decrease");
        if term > self.hard.term {
            self.hard = super::HardState { term, vote: None };
            self.hard_unsaved = true;
            // The deferred messages belong to the previous term.
            self.held.clear();
            self.guard.verified = Index::ZERO;
        }
        self.lose_forwarded_reads();
        let leader = leader.map(|leader| (leader, self.now));
        let before = std::mem::replace(&mut self.state, State::Follower(Follower { leader }));
        if let State::Leader(lead) = before {
            let lost = lead.reads.into_ids().map(|id| super::ReadDone { id, index: None });
            self.reads_done.extend(lost);
        }
        self.put_off_election();
    }

    fn other_voters(&self) -> Vec<MemberId> {
        let own = self.config.id;
        self.members.latest().1.voters().iter().copied().filter(|voter| *voter != own).collect()
    }

    pub(super) fn on_pre_vote(&mut self, from: MemberId, term: Term, last: EntryId) {
        let is_eligible = !self.hears_leader() && last >= self.log.last() && self.may_support(last);
        if is_eligible {
            self.skip_unknown_terms();
        }
        let free = term > self.hard.term || (term == self.hard.term && self.hard.vote.is_none_or(|vote| vote == from));
        if free && is_eligible && term > self.guard.spent {
            self.send_in(term, from, Body::PreVoteReply { granted: true });
        } else {
            self.send(from, Body::PreVoteReply { granted: false });
        }
    }

    pub(super) fn on_pre_vote_granted(&mut self, from: MemberId, term: Term) {
        if term != self.hard.term.next() {
            return;
        }
        let State::Candidate(Candidate { stage: Stage::PreVote, votes }) = &mut self.state else { return };
        votes.insert(from, true);
        if self.members.latest().1.is_quorum(votes.keys().copied()) {
            self.campaign(false);
        }
    }

    pub(super) fn on_vote(&mut self, from: MemberId, last: EntryId) {
        let free = self.hard.vote.map_or(self.hard.term > self.guard.spent, |vote| vote == from);
        if !free || last < self.log.last() || !self.may_support(last) {
            return self.send(from, Body::VoteReply { granted: false });
        }
        if self.hard.vote.is_none() {
            self.hard.vote = Some(from);
            self.hard_unsaved = true;
            self.put_off_election();
        }
        self.send_durable(from, Body::VoteReply { granted: true });
    }

    pub(super) fn on_vote_reply(&mut self, from: MemberId, granted: bool) {
        let State::Candidate(Candidate { stage: Stage::Vote { .. }, votes }) = &mut self.state else { return };
        votes.insert(from, granted);
        self.count_votes();
    }

    /// Counts the candidate's vote for itself, once that vote is durable.
    pub(super) fn count_own_vote(&mut self) {
        let State::Candidate(Candidate { stage: Stage::Vote { own_vote_in }, votes }) = &mut self.state else { return };
        if *own_vote_in <= self.output_durable && votes.insert(self.config.id, true).is_none() {
            self.count_votes();
        }
    }

    fn count_votes(&mut self) {
        let State::Candidate(Candidate { votes, .. }) = &self.state else { return };
        let members = &self.members.latest().1;
        let of = |kind| votes.iter().filter(move |(_, granted)| **granted == kind).map(|(voter, _)| *voter);
        if members.is_quorum(of(true)) {
            self.start_leading();
        } else if members.is_quorum(of(false)) {
            self.follow(self.hard.term, None);
        }
    }

    /// Handles the leader's request to start an election for a leadership transfer.
    pub(super) fn on_timeout_now(&mut self, from: MemberId) {
        if self.state.leader() == Some(from) && self.may_lead() {
            self.campaign(true);
        }
    }
}
