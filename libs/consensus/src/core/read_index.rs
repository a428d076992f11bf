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
use super::error::Refused;
use super::id::{Index, MemberId};
use super::message::Body;
use super::output::{ReadDone, ReadId};
use super::state::State;

/// LIMIT: Maximum number of heartbeats whose send time is kept until a quorum acknowledges them.
const UNANSWERED_MAX: usize = 256;

/// The origin of a read barrier.
#[derive(Clone, Copy, Debug)]
enum Asker {
    /// This member's driver.
    Own(ReadId),
    /// A follower. The request covers all barriers of that incarnation up to the number `read`.
    Follower { member: MemberId, life: u64, read: u64 },
}

/// A leader's pending read barriers and lease state.
#[derive(Debug, Default)]
pub(super) struct Reads {
    waiting: Vec<Asker>,
    round: Option<Round>,
    /// The number of the latest heartbeat.
    pub(super) latest: u64,
    /// The number and send time of each heartbeat that a quorum has not acknowledged yet.
    sent: VecDeque<(u64, Duration)>,
    /// The send time of the latest heartbeat that a quorum has acknowledged.
    confirmed: Option<Duration>,
}

#[derive(Debug)]
struct Round {
    index: Index,
    /// The number of the heartbeat that a quorum must acknowledge.
    heartbeat: u64,
    askers: Vec<Asker>,
}

impl Reads {
    fn count(&self) -> usize {
        self.waiting.len() + self.round.as_ref().map_or(0, |round| round.askers.len())
    }

    /// Returns the IDs of this member's own barriers, which fail when it loses leadership.
    pub(super) fn into_ids(self) -> impl Iterator<Item = ReadId> {
        let all = self.round.into_iter().flat_map(|round| round.askers).chain(self.waiting);
        all.filter_map(|asker| match asker {
            Asker::Own(id) => Some(id),
            Asker::Follower { .. } => None,
        })
    }
}

/// The read barriers that a follower has forwarded to the leader.
#[derive(Debug, Default)]
pub(super) struct Forwarded {
    /// Identifies this run of the member, so that it ignores replies to requests from before a restart.
    pub(super) life: u64,
    /// The pending barriers in ascending order.
    waiting: VecDeque<ReadId>,
    /// The number of the latest barrier that was sent to the leader.
    asked: u64,
    asked_at: Duration,
}

impl Raft {
    /// Requests a read barrier on the leader, or on a follower that knows the leader. The outcome appears in
    /// [`super::Output::reads`]. Barriers requested between two outputs share one round.
    ///
    /// # Errors
    /// Fails if no leader is known or too many barriers are pending.
    pub fn read_barrier(&mut self) -> Result<ReadId, Refused> {
        let waiting = match &self.state {
            State::Leader(lead) => lead.reads.count(),
            state if state.leader().is_some() => self.forwarded.waiting.len(),
            _ => return Err(Refused::NotLeader { leader: None }),
        };
        if waiting >= self.config.reads_max {
            return Err(Refused::Reads { max: self.config.reads_max });
        }
        self.reads_asked += 1;
        let id = ReadId(self.reads_asked);
        match &mut self.state {
            State::Leader(lead) => lead.reads.waiting.push(Asker::Own(id)),
            _ => self.forwarded.waiting.push_back(id),
        }
        Ok(id)
    }

    /// Sends a `ReadIndex` request to the leader if there are new barriers or the previous request has timed out.
    pub(super) fn forward_reads(&mut self) {
        let (Some(leader), Some(ReadId(last))) = (self.state.leader(), self.forwarded.waiting.back().copied()) else {
            return;
        };
        let patience = self.config.heartbeat_interval;
        if last > self.forwarded.asked || self.now >= self.forwarded.asked_at + patience {
            (self.forwarded.asked, self.forwarded.asked_at) = (last, self.now);
            self.send(leader, Body::ReadIndex { life: self.forwarded.life, read: last });
        }
    }

    /// Fails all forwarded barriers, because this member no longer follows the leader to which it sent them.
    pub(super) fn lose_forwarded_reads(&mut self) {
        let lost = self.forwarded.waiting.drain(..).map(|id| ReadDone { id, index: None });
        self.reads_done.extend(lost);
    }

    /// Handles a follower's `ReadIndex` request.
    pub(super) fn on_read_index(&mut self, member: MemberId, life: u64, read: u64) {
        let max = self.config.reads_max;
        let State::Leader(lead) = &mut self.state else { return };
        // A request over the limit is dropped, and the follower resends it later.
        if lead.reads.count() < max {
            lead.reads.waiting.push(Asker::Follower { member, life, read });
        }
    }

    /// Handles the leader's reply to a `ReadIndex` request.
    pub(super) fn on_read_granted(&mut self, from: MemberId, life: u64, read: u64, index: Index) {
        if self.state.leader() != Some(from) || life != self.forwarded.life {
            return;
        }
        while let Some(id) = self.forwarded.waiting.pop_front_if(|id| id.0 <= read) {
            self.reads_done.push(ReadDone { id, index: Some(index) });
        }
    }

    /// Starts a round for the waiting barriers, unless a round is already in flight.
    pub(super) fn start_read_round(&mut self) {
        let State::Leader(lead) = &mut self.state else { return self.forward_reads() };
        if lead.reads.waiting.is_empty() || lead.reads.round.is_some() || self.commit < lead.noop {
            return;
        }
        let askers = std::mem::take(&mut lead.reads.waiting);
        let alone = self.members.latest().1.is_sole_voter(self.config.id);
        if alone || self.now < self.lease_until().unwrap_or_default() {
            return self.grant(askers, self.commit);
        }
        self.beat();
        let State::Leader(lead) = &mut self.state else { return };
        lead.reads.round = Some(Round { index: self.commit, heartbeat: lead.reads.latest, askers });
    }

    /// Returns the time, on this member's clock, until which no other member can become leader. Returns `None` if this
    /// member is not the leader or has no lease.
    pub fn lease_until(&self) -> Option<Duration> {
        match &self.state {
            State::Leader(lead) if self.config.leases && !lead.handed_over && self.commit >= lead.noop => {
                Some(lead.reads.confirmed? + self.config.election_timeout / 2)
            }
            _ => None,
        }
    }

    fn grant(&mut self, askers: Vec<Asker>, index: Index) {
        for asker in askers {
            match asker {
                Asker::Own(id) => self.reads_done.push(ReadDone { id, index: Some(index) }),
                Asker::Follower { member, life, read } => self.send(member, Body::ReadGranted { life, read, index }),
            }
        }
    }

    /// Extends the lease to the latest heartbeat that a quorum has acknowledged, and grants the in-flight round if that
    /// heartbeat confirms it.
    pub(super) fn finish_read_round(&mut self) {
        let own = self.config.id;
        let members = &self.members.latest().1;
        let State::Leader(lead) = &mut self.state else { return };
        let latest = lead.reads.latest;
        let answered = members.reached_by_quorum(|member| match lead.progress.get(&member) {
            _ if member == own => latest,
            Some(progress) => progress.round,
            None => 0,
        });
        while let Some((_, at)) = lead.reads.sent.pop_front_if(|(number, _)| *number <= answered) {
            lead.reads.confirmed = Some(at);
        }
        if let Some(Round { askers, index, .. }) = lead.reads.round.take_if(|round| round.heartbeat <= answered) {
            self.grant(askers, index);
        }
    }

    /// Handles a follower's reply to a heartbeat.
    pub(super) fn on_heartbeat_reply(&mut self, from: MemberId, round: u64) {
        let patience = self.config.heartbeat_interval * 2;
        let State::Leader(lead) = &mut self.state else { return };
        let Some(progress) = lead.progress.get_mut(&from) else { return };
        progress.round = progress.round.max(round);
        progress.answered(self.now, patience);
        self.finish_read_round();
    }

    /// Sends a heartbeat with the commit index to every other member, and repeats pending snapshot offers.
    pub(super) fn beat(&mut self) {
        let State::Leader(lead) = &mut self.state else { return };
        lead.beat_due = self.now + self.config.heartbeat_interval;
        lead.reads.latest += 1;
        let round = lead.reads.latest;
        if lead.reads.sent.len() == UNANSWERED_MAX {
            lead.reads.sent.pop_front();
        }
        lead.reads.sent.push_back((round, self.now));
        let mut messages = Vec::with_capacity(lead.progress.len());
        for (member, progress) in &mut lead.progress {
            let commit = self.commit.min(progress.matched);
            progress.commit_told = progress.commit_told.max(commit);
            messages.push((*member, Body::Heartbeat { commit, round }));
            if matches!(progress.flow, super::progress::Flow::Snapshot { .. }) {
                messages.push((*member, Body::SnapshotOffer { mark: self.mark.clone() }));
            }
        }
        for (to, body) in messages {
            self.send(to, body);
        }
    }
}
