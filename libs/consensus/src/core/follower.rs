//! The follower's side of log replication: handling the leader's heartbeats and appends.

use super::Raft;
use super::entry::{Entry, Payload};
use super::id::{EntryId, Index, MemberId};
use super::message::Body;
use super::rollback::PROBE_AGAIN;
use super::state::{Follower, State};

impl Raft {
    /// Records contact with the leader of the current term and resets the election timer.
    pub(super) fn on_leader_contact(&mut self, from: MemberId) {
        match &mut self.state {
            State::Leader(_) => {
                panic!(
                    "members {} and {from} are both leader of term {}: a vote was lost",
                    self.config.id, self.hard_state.term
                )
            }
            State::Follower(Follower { leader: Some((leader, last_contact)) }) => {
                assert!(
                    *leader == from,
                    "members {leader} and {from} are both leader of term {}: a vote was lost",
                    self.hard_state.term
                );
                *last_contact = self.now;
                self.reset_election_timer();
            }
            State::Follower(_) | State::Candidate(_) => self.become_follower(self.hard_state.term, Some(from)),
        }
    }

    pub(super) fn on_heartbeat(&mut self, from: MemberId, commit: Index, round: u64) {
        self.on_leader_contact(from);
        if self.config.leases {
            // The leader's lease relies on this promise, even if this member learns of a later term in the meantime.
            self.no_votes_until = self.now + self.config.election_timeout;
        }
        if !self.try_reach_commit(commit) {
            // The leader relies on acknowledgements of an earlier run, whose entries this member may have lost.
            self.send(from, Body::AppendRejected { prev_index: PROBE_AGAIN, hint: self.log.last() });
        }
        self.send(from, Body::HeartbeatReply { round });
    }

    pub(super) fn on_append(&mut self, from: MemberId, prev: EntryId, entries: Vec<Entry>, commit: Index) {
        self.on_leader_contact(from);
        let ids = std::iter::once(prev).chain(entries.iter().map(|entry| entry.id));
        if !self.is_well_formed(prev, &entries) || self.detect_conflict(from, ids) {
            return;
        }
        if prev.index < self.commit {
            // The message is stale. The committed prefix matches the leader's log, and later messages will deliver the
            // rest.
            return self.send_when_durable(from, Body::AppendAccepted { matched: self.commit });
        }
        if !self.log.contains(prev) {
            let hint = self.log.last_not_after(prev);
            return self.send(from, Body::AppendRejected { prev_index: prev.index, hint });
        }
        let matched = Index(prev.index.0 + entries.len() as u64);
        for entry in entries {
            if self.log.contains(entry.id) {
                continue;
            }
            if entry.id.index <= self.log.last().index {
                assert!(entry.id.index > self.commit, "committed entry {} must never be replaced", entry.id.index);
                self.log.truncate_from(entry.id.index);
                self.memberships.truncate_from(entry.id.index);
            }
            if let Payload::Members(members) = &entry.payload {
                self.memberships.push(entry.id.index, members.clone());
            }
            self.log.append(entry);
        }
        self.guard.verified = self.guard.verified.max(matched);
        if !self.try_reach_commit(commit) {
            self.update_commit(matched);
        }
        self.send_when_durable(from, Body::AppendAccepted { matched });
    }

    /// Adopts the commit index in a message of the leader, which also ends the wait for reports. Returns `false`, and
    /// changes nothing, if the log is not known to match the leader's up to that index.
    fn try_reach_commit(&mut self, commit: Index) -> bool {
        if commit > self.commit.max(self.guard.verified) {
            return false;
        }
        if commit > Index::ZERO {
            self.update_commit(commit);
            self.finish_startup();
        }
        true
    }

    /// Returns whether the entries follow `prev` without gaps, with terms that neither decrease nor exceed the current
    /// term.
    fn is_well_formed(&self, prev: EntryId, entries: &[Entry]) -> bool {
        let ids = std::iter::once(prev).chain(entries.iter().map(|entry| entry.id));
        let next = entries
            .iter()
            .map(|entry| entry.id)
            .chain([EntryId { term: self.hard_state.term, index: Index(u64::MAX) }]);
        let mut pairs = ids.zip(next).peekable();
        while let Some((earlier, later)) = pairs.next() {
            let adjacent = pairs.peek().is_none() || later.index == earlier.index.next();
            if !adjacent || earlier.term > later.term {
                return false;
            }
        }
        true
    }

    /// Advances the commit index to `commit`. The caller must know that the log matches the leader's up to that index.
    pub(super) fn update_commit(&mut self, commit: Index) {
        self.commit = self.commit.max(commit.min(self.log.last().index));
    }
}
