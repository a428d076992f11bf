//! Linearizable reads on any member, without a log entry (ReadIndex, Raft thesis §6.4).
//!
//! All waiting read barriers share one round. The leader records its commit index and sends a heartbeat. Once a quorum
//! replies, the leader knows that it was still leader when the round started, so no acknowledged write has a higher
//! index. Only one round is in flight at a time, and barriers that arrive in the meantime share the next round. A
//! leader grants no barrier until it has committed an entry of its own term, because until then its commit index may be
//! behind that of earlier leaders.
//!
//! A follower requests the read index from the leader and waits until it has applied that index. One request covers all
//! of the follower's waiting barriers. The follower resends the request after a timeout, because messages may be lost.
//!
//! A leader with a **lease** grants barriers immediately. A member that replies to a heartbeat does not vote for one
//! election timeout, unless the leader requests the election. The lease lasts half an election timeout from the time at
//! which the leader *sent* a heartbeat that a quorum acknowledged. No other leader can be elected in that time, even if
//! one member's clock runs twice as fast as another's, which is far beyond real clock drift.
//!
//! A leader that transfers leadership has no lease for the rest of its term, because the successor may start an
//! election at any time. A member that restarts has forgotten its heartbeat replies, so it does not vote for one
//! election timeout.

use std::collections::VecDeque;
use std::time::Duration;

use super::Raft;
use super::error::RequestError;
use super::id::{Index, MemberId};
use super::message::Body;
use super::output::{ReadId, ReadOutcome};
use super::state::State;

/// LIMIT: Maximum number of heartbeats whose send time is kept until a quorum acknowledges them.
const UNACKED_HEARTBEATS_MAX: usize = 256;

/// The origin of a read barrier.
#[derive(Clone, Copy, Debug)]
enum Requester {
    /// This member's driver.
    Local(ReadId),
    /// A follower. The request covers all barriers of that incarnation up to the number `read`.
    Follower { member: MemberId, incarnation: u64, read: u64 },
}

/// A leader's pending read barriers and lease state.
#[derive(Debug, Default)]
pub(super) struct LeaderReads {
    waiting: Vec<Requester>,
    round: Option<Round>,
    /// The number of the latest heartbeat.
    pub(super) last_heartbeat: u64,
    /// The number and send time of each heartbeat that a quorum has not acknowledged yet.
    unacked_heartbeats: VecDeque<(u64, Duration)>,
    /// The send time of the latest heartbeat that a quorum has acknowledged.
    lease_start: Option<Duration>,
}

#[derive(Debug)]
struct Round {
    index: Index,
    /// The number of the heartbeat that a quorum must acknowledge.
    heartbeat: u64,
    requesters: Vec<Requester>,
}

impl LeaderReads {
    fn count(&self) -> usize {
        self.waiting.len() + self.round.as_ref().map_or(0, |round| round.requesters.len())
    }

    /// Returns the IDs of this member's own barriers, which fail when it loses leadership.
    pub(super) fn into_local_ids(self) -> impl Iterator<Item = ReadId> {
        let all = self.round.into_iter().flat_map(|round| round.requesters).chain(self.waiting);
        all.filter_map(|requester| match requester {
            Requester::Local(id) => Some(id),
            Requester::Follower { .. } => None,
        })
    }
}

/// The read barriers that a follower has forwarded to the leader.
#[derive(Debug, Default)]
pub(super) struct ForwardedReads {
    /// Identifies this run of the member, so that it ignores replies to requests from before a restart.
    pub(super) incarnation: u64,
    /// The pending barriers in ascending order.
    waiting: VecDeque<ReadId>,
    /// The number of the latest barrier that was sent to the leader.
    last_requested: u64,
    requested_at: Duration,
}

impl Raft {
    /// Requests a read barrier on the leader, or on a follower that knows the leader. The outcome appears in
    /// [`super::Output::reads`]. Barriers requested between two outputs share one round.
    ///
    /// # Errors
    /// Fails if no leader is known or too many barriers are pending.
    pub fn read_barrier(&mut self) -> Result<ReadId, RequestError> {
        let waiting = match &self.state {
            State::Leader(lead) => lead.reads.count(),
            state if state.leader().is_some() => self.forwarded_reads.waiting.len(),
            _ => return Err(RequestError::NotLeader { leader: None }),
        };
        if waiting >= self.config.reads_max {
            return Err(RequestError::TooManyReads { max: self.config.reads_max });
        }
        self.last_read_id += 1;
        let id = ReadId(self.last_read_id);
        match &mut self.state {
            State::Leader(lead) => lead.reads.waiting.push(Requester::Local(id)),
            _ => self.forwarded_reads.waiting.push_back(id),
        }
        Ok(id)
    }

    /// Sends a `ReadIndex` request to the leader if there are new barriers or the previous request has timed out.
    pub(super) fn forward_reads(&mut self) {
        let (Some(leader), Some(ReadId(last))) = (self.state.leader(), self.forwarded_reads.waiting.back().copied())
        else {
            return;
        };
        let timeout = self.config.heartbeat_interval;
        if last > self.forwarded_reads.last_requested || self.now >= self.forwarded_reads.requested_at + timeout {
            self.forwarded_reads.last_requested = last;
            self.forwarded_reads.requested_at = self.now;
            self.send(leader, Body::ReadIndex { incarnation: self.forwarded_reads.incarnation, read: last });
        }
    }

    /// Fails all forwarded barriers, because this member no longer follows the leader to which it sent them.
    pub(super) fn fail_forwarded_reads(&mut self) {
        let failed = self.forwarded_reads.waiting.drain(..).map(|id| ReadOutcome { id, index: None });
        self.finished_reads.extend(failed);
    }

    /// Handles a follower's `ReadIndex` request.
    pub(super) fn on_read_index(&mut self, member: MemberId, incarnation: u64, read: u64) {
        let max = self.config.reads_max;
        let State::Leader(lead) = &mut self.state else { return };
        // A request over the limit is dropped, and the follower resends it later.
        if lead.reads.count() < max {
            lead.reads.waiting.push(Requester::Follower { member, incarnation, read });
        }
    }

    /// Handles the leader's reply to a `ReadIndex` request.
    pub(super) fn on_read_index_reply(&mut self, from: MemberId, incarnation: u64, read: u64, index: Index) {
        if self.state.leader() != Some(from) || incarnation != self.forwarded_reads.incarnation {
            return;
        }
        while let Some(id) = self.forwarded_reads.waiting.pop_front_if(|id| id.0 <= read) {
            self.finished_reads.push(ReadOutcome { id, index: Some(index) });
        }
    }

    /// Starts a round for the waiting barriers, unless a round is already in flight.
    pub(super) fn start_read_round(&mut self) {
        let State::Leader(lead) = &mut self.state else { return self.forward_reads() };
        if lead.reads.waiting.is_empty() || lead.reads.round.is_some() || self.commit < lead.noop {
            return;
        }
        let requesters = std::mem::take(&mut lead.reads.waiting);
        let is_sole_voter = self.memberships.latest().1.is_sole_voter(self.config.id);
        if is_sole_voter || self.now < self.lease_until().unwrap_or_default() {
            return self.grant_reads(requesters, self.commit);
        }
        self.broadcast_heartbeat();
        let State::Leader(lead) = &mut self.state else { return };
        lead.reads.round = Some(Round { index: self.commit, heartbeat: lead.reads.last_heartbeat, requesters });
    }

    /// Returns the time, on this member's clock, until which no other member can become leader. Returns `None` if this
    /// member is not the leader or has no lease.
    pub fn lease_until(&self) -> Option<Duration> {
        match &self.state {
            State::Leader(lead) if self.config.leases && !lead.lease_revoked && self.commit >= lead.noop => {
                Some(lead.reads.lease_start? + self.config.election_timeout / 2)
            }
            _ => None,
        }
    }

    fn grant_reads(&mut self, requesters: Vec<Requester>, index: Index) {
        for requester in requesters {
            match requester {
                Requester::Local(id) => self.finished_reads.push(ReadOutcome { id, index: Some(index) }),
                Requester::Follower { member, incarnation: life, read } => {
                    self.send(member, Body::ReadIndexReply { incarnation: life, read, index })
                }
            }
        }
    }

    /// Extends the lease to the latest heartbeat that a quorum has acknowledged, and grants the in-flight round if that
    /// heartbeat confirms it.
    pub(super) fn finish_read_round(&mut self) {
        let own_id = self.config.id;
        let members = &self.memberships.latest().1;
        let State::Leader(lead) = &mut self.state else { return };
        let latest = lead.reads.last_heartbeat;
        let acked = members.reached_by_quorum(|member| match lead.progress.get(&member) {
            _ if member == own_id => latest,
            Some(progress) => progress.round,
            None => 0,
        });
        while let Some((_, sent_at)) = lead.reads.unacked_heartbeats.pop_front_if(|(number, _)| *number <= acked) {
            lead.reads.lease_start = Some(sent_at);
        }
        if let Some(Round { requesters: askers, index, .. }) =
            lead.reads.round.take_if(|round| round.heartbeat <= acked)
        {
            self.grant_reads(askers, index);
        }
    }

    /// Handles a follower's reply to a heartbeat.
    pub(super) fn on_heartbeat_reply(&mut self, from: MemberId, round: u64) {
        let resend_timeout = self.config.heartbeat_interval * 2;
        let State::Leader(lead) = &mut self.state else { return };
        let Some(progress) = lead.progress.get_mut(&from) else { return };
        progress.round = progress.round.max(round);
        progress.on_heartbeat_reply(self.now, resend_timeout);
        self.finish_read_round();
    }

    /// Sends a heartbeat with the commit index to every other member, and repeats pending snapshot offers.
    pub(super) fn broadcast_heartbeat(&mut self) {
        let State::Leader(lead) = &mut self.state else { return };
        lead.heartbeat_deadline = self.now + self.config.heartbeat_interval;
        lead.reads.last_heartbeat += 1;
        let round = lead.reads.last_heartbeat;
        if lead.reads.unacked_heartbeats.len() == UNACKED_HEARTBEATS_MAX {
            lead.reads.unacked_heartbeats.pop_front();
        }
        lead.reads.unacked_heartbeats.push_back((round, self.now));
        let mut messages = Vec::with_capacity(lead.progress.len());
        for (member, progress) in &mut lead.progress {
            let commit = self.commit.min(progress.matched);
            progress.commit_sent = progress.commit_sent.max(commit);
            messages.push((*member, Body::Heartbeat { commit, round }));
            if matches!(progress.mode, super::progress::ReplicationMode::Snapshot { .. }) {
                messages.push((*member, Body::SnapshotOffer { mark: self.mark.clone() }));
            }
        }
        for (to, body) in messages {
            self.send(to, body);
        }
    }
}
