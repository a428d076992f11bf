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
    pub(super) fn reset_election_timer(&mut self) {
        let timeout = self.config.election_timeout;
        let jitter = timeout.mul_f64((self.next_random() >> 11) as f64 / (1u64 << 53) as f64);
        self.election_deadline = self.now + timeout + jitter;
    }

    /// Returns whether this member must assume that a leader is alive. That is the case if it recently heard from a
    /// leader, if it has just restarted and may have forgotten such contact, or if it is the leader itself, which would
    /// have stepped down without a quorum.
    pub(super) fn has_live_leader(&self) -> bool {
        if self.now < self.no_votes_until {
            return true;
        }
        match &self.state {
            State::Leader(_) => true,
            State::Follower(Follower { leader: Some((_, last_contact)) }) => {
                self.now < *last_contact + self.config.election_timeout
            }
            State::Follower(_) | State::Candidate(_) => false,
        }
    }

    /// Handles an election timeout by starting a pre-vote. A sole voter skips the pre-vote.
    pub(super) fn start_pre_vote(&mut self) {
        if let State::Candidate(Candidate { stage: Stage::Vote { own_vote_output: own_vote_in }, .. }) = &self.state
            && *own_vote_in > self.durable_output
        {
            // Persisting the vote takes longer than the election timeout. A new term would only restart that wait.
            return self.reset_election_timer();
        }
        if self.memberships.latest().1.is_sole_voter(self.config.id) {
            return self.campaign(false);
        }
        self.reset_election_timer();
        self.fail_forwarded_reads();
        if !self.may_vote_for(self.log.last()) {
            return self.become_follower(self.hard_state.term, None);
        }
        let votes = BTreeMap::from([(self.config.id, true)]);
        self.state = State::Candidate(Candidate { stage: Stage::PreVote, votes });
        let last = self.log.last();
        for to in self.other_voters() {
            self.send_with_term(self.hard_state.term.next(), to, Body::PreVote { last });
        }
    }

    /// Starts a new term and requests votes for it.
    pub(super) fn campaign(&mut self, transfer: bool) {
        self.skip_unknown_terms();
        let term = self.hard_state.term.next();
        self.become_follower(term, None);
        self.hard_state.vote = Some(self.config.id);
        // The candidate counts its own vote and requests other votes only after its vote is durable. Otherwise it could
        // restart without the vote and vote for another member in the same term.
        let own_vote_output = self.last_output + 1;
        self.state = State::Candidate(Candidate { stage: Stage::Vote { own_vote_output }, votes: BTreeMap::new() });
        let last = self.log.last();
        for to in self.other_voters() {
            self.send_when_durable(to, Body::RequestVote { last, transfer });
        }
    }

    /// Becomes a follower in the current term or a later one.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<MemberId>) {
        assert!(term >= self.hard_state.term, "the term must not decrease");
        if term > self.hard_state.term {
            self.hard_state = super::HardState { term, vote: None };
            self.hard_state_unsaved = true;
            // The deferred messages belong to the previous term.
            self.deferred_messages.clear();
            self.guard.verified = Index::ZERO;
        }
        self.fail_forwarded_reads();
        let leader = leader.map(|leader| (leader, self.now));
        let previous_state = std::mem::replace(&mut self.state, State::Follower(Follower { leader }));
        if let State::Leader(lead) = previous_state {
            let failed = lead.reads.into_local_ids().map(|id| super::ReadOutcome { id, index: None });
            self.finished_reads.extend(failed);
        }
        self.reset_election_timer();
    }

    fn other_voters(&self) -> Vec<MemberId> {
        let own_id = self.config.id;
        self.memberships.latest().1.voters().iter().copied().filter(|voter| *voter != own_id).collect()
    }

    pub(super) fn on_pre_vote(&mut self, from: MemberId, term: Term, last: EntryId) {
        let is_eligible = !self.has_live_leader() && last >= self.log.last() && self.may_vote_for(last);
        if is_eligible {
            self.skip_unknown_terms();
        }
        let can_vote = term > self.hard_state.term
            || (term == self.hard_state.term && self.hard_state.vote.is_none_or(|vote| vote == from));
        if can_vote && is_eligible && term > self.guard.maybe_voted_term {
            self.send_with_term(term, from, Body::PreVoteReply { granted: true });
        } else {
            self.send(from, Body::PreVoteReply { granted: false });
        }
    }

    pub(super) fn on_pre_vote_granted(&mut self, from: MemberId, term: Term) {
        if term != self.hard_state.term.next() {
            return;
        }
        let State::Candidate(Candidate { stage: Stage::PreVote, votes }) = &mut self.state else { return };
        votes.insert(from, true);
        if self.memberships.latest().1.is_quorum(votes.keys().copied()) {
            self.campaign(false);
        }
    }

    pub(super) fn on_vote(&mut self, from: MemberId, last: EntryId) {
        let can_vote =
            self.hard_state.vote.map_or(self.hard_state.term > self.guard.maybe_voted_term, |vote| vote == from);
        if !can_vote || last < self.log.last() || !self.may_vote_for(last) {
            return self.send(from, Body::VoteReply { granted: false });
        }
        if self.hard_state.vote.is_none() {
            self.hard_state.vote = Some(from);
            self.hard_state_unsaved = true;
            self.reset_election_timer();
        }
        self.send_when_durable(from, Body::VoteReply { granted: true });
    }

    pub(super) fn on_vote_reply(&mut self, from: MemberId, granted: bool) {
        let State::Candidate(Candidate { stage: Stage::Vote { .. }, votes }) = &mut self.state else { return };
        votes.insert(from, granted);
        self.count_votes();
    }

    /// Counts the candidate's vote for itself, once that vote is durable.
    pub(super) fn count_own_vote(&mut self) {
        let State::Candidate(Candidate { stage: Stage::Vote { own_vote_output: own_vote_in }, votes }) =
            &mut self.state
        else {
            return;
        };
        if *own_vote_in <= self.durable_output && votes.insert(self.config.id, true).is_none() {
            self.count_votes();
        }
    }

    fn count_votes(&mut self) {
        let State::Candidate(Candidate { votes, .. }) = &self.state else { return };
        let members = &self.memberships.latest().1;
        let voters_with =
            |outcome| votes.iter().filter(move |(_, granted)| **granted == outcome).map(|(voter, _)| *voter);
        if members.is_quorum(voters_with(true)) {
            self.become_leader();
        } else if members.is_quorum(voters_with(false)) {
            self.become_follower(self.hard_state.term, None);
        }
    }

    /// Handles the leader's request to start an election for a leadership transfer.
    pub(super) fn on_timeout_now(&mut self, from: MemberId) {
        if self.state.leader() == Some(from) && self.may_campaign() {
            self.campaign(true);
        }
    }
}
