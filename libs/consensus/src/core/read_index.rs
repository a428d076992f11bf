//! Reads that see everything acknowledged before them, without an entry in the log (Raft thesis, §6.4), on any member.
//!
//! All barriers that wait share one round: the leader notes its commit index, and once a quorum has answered a heartbeat sent after
//! that, it was still the leader when the round began, so nothing acknowledged by anyone is later than that index. One
//! round is under way at a time; those who come meanwhile share the next. A leader grants none before an entry of its own term is
//! committed, since until then it does not know how far its predecessors had come.
//!
//! A follower asks its leader for the index and waits until it has applied that much itself. All its barriers that wait are one question, which is
//! asked again after a while, since messages may be lost.
//!
//! A leader with a **lease** grants at once. Whoever answers a heartbeat votes for nobody else for one election timeout, unless the leader itself asks for an election; so
//! for half of that after a heartbeat was *sent* that a quorum has answered, nobody else can lead, even where one member's clock runs twice as fast as
//! another's. Half, since clocks of machines differ by far less. A leader that hands over has no lease for the rest of its term: the successor may begin at any
//! time. A member that restarts has forgotten whom it heard, and votes for nobody for one election timeout.

use std::collections::VecDeque;
use std::time::Duration;

use super::Raft;
use super::error::Refused;
use super::id::{Index, MemberId};
use super::message::Body;
use super::output::{ReadDone, ReadId};
use super::state::State;

/// LIMIT: heartbeats whose time is remembered until a quorum answers.
const UNANSWERED_MAX: usize = 256;

/// Who waits for a barrier.
#[derive(Clone, Copy, Debug)]
enum Asker {
    /// This member's driver.
    Own(ReadId),
    /// A follower, for all barriers of that life up to this number.
    Follower { member: MemberId, life: u64, read: u64 },
}

/// A leader's read barriers.
#[derive(Debug, Default)]
pub(super) struct Reads {
    waiting: Vec<Asker>,
    round: Option<Round>,
    /// Number of the latest heartbeat.
    pub(super) latest: u64,
    /// When heartbeats were sent that no quorum has answered yet, by number.
    sent: VecDeque<(u64, Duration)>,
    /// When the last one was sent that a quorum has answered.
    confirmed: Option<Duration>,
}

#[derive(Debug)]
struct Round {
    index: Index,
    /// The heartbeat that a quorum must answer.
    heartbeat: u64,
    askers: Vec<Asker>,
}

impl Reads {
    fn count(&self) -> usize {
        self.waiting.len() + self.round.as_ref().map_or(0, |round| round.askers.len())
    }

    /// This member's barriers: leadership is lost.
    pub(super) fn into_ids(self) -> impl Iterator<Item = ReadId> {
        let all = self.round.into_iter().flat_map(|round| round.askers).chain(self.waiting);
        all.filter_map(|asker| match asker {
            Asker::Own(id) => Some(id),
            Asker::Follower { .. } => None,
        })
    }
}

/// A follower's barriers.
#[derive(Debug, Default)]
pub(super) struct Forwarded {
    /// An answer to an earlier run of this member must not be taken for one to this.
    pub(super) life: u64,
    /// In the order of their numbers.
    waiting: VecDeque<ReadId>,
    /// The latest that the leader was asked for, and when.
    asked: u64,
    asked_at: Duration,
}

impl Raft {
    /// Asks for a read barrier, on the leader or on a follower that knows one. The answer comes in [`super::Output::reads`]; barriers asked for
    /// between two outputs share a round.
    ///
    /// # Errors
    /// No leader is known, or too many barriers wait.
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

    /// Asks the leader for barriers that it was not asked for yet, and again for those that it should have granted by now.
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

    /// The leader that a follower's barriers were asked of is no longer followed.
    pub(super) fn lose_forwarded_reads(&mut self) {
        let lost = self.forwarded.waiting.drain(..).map(|id| ReadDone { id, index: None });
        self.reads_done.extend(lost);
    }

    /// A follower's question.
    pub(super) fn on_read_index(&mut self, member: MemberId, life: u64, read: u64) {
        let max = self.config.reads_max;
        let State::Leader(lead) = &mut self.state else { return };
        // Beyond the bound it goes unanswered, and is asked again.
        if lead.reads.count() < max {
            lead.reads.waiting.push(Asker::Follower { member, life, read });
        }
    }

    /// The leader's answer.
    pub(super) fn on_read_granted(&mut self, from: MemberId, life: u64, read: u64, index: Index) {
        if self.state.leader() != Some(from) || life != self.forwarded.life {
            return;
        }
        while let Some(id) = self.forwarded.waiting.pop_front_if(|id| id.0 <= read) {
            self.reads_done.push(ReadDone { id, index: Some(index) });
        }
    }

    /// Starts a round for those who wait, unless one is under way.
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

    /// Until when nobody else can lead, by this member's clock; `None` where it does not lead or has no lease.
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

    /// Notes what a quorum has answered, and grants the round under way if that is enough.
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

    /// A follower's answer to a heartbeat.
    pub(super) fn on_heartbeat_reply(&mut self, from: MemberId, round: u64) {
        let patience = self.config.heartbeat_interval * 2;
        let State::Leader(lead) = &mut self.state else { return };
        let Some(progress) = lead.progress.get_mut(&from) else { return };
        progress.round = progress.round.max(round);
        progress.answered(self.now, patience);
        self.finish_read_round();
    }

    /// Shows every member that the leader lives, and what is committed.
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
