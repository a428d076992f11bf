//! The leader's duties other than replication: starting a term, accepting proposals, checking its quorum, changing the
//! membership and transferring leadership.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Raft;
use super::entry::{Entry, Payload};
use super::error::RequestError;
use super::id::{EntryId, Index, MemberId};
use super::membership::Change;
use super::message::Body;
use super::progress::Progress;
use super::read_index::LeaderReads;
use super::state::{Leader, State, Transfer, Uncommitted};

/// LIMIT: Maximum number of entries by which a learner may lag behind the leader when it is promoted.
const PROMOTION_LAG_MAX: u64 = 256;

impl Raft {
    /// Becomes leader and appends a no-op entry, whose commit also commits the entries of earlier terms.
    pub(super) fn become_leader(&mut self) {
        let last = self.log.last().index;
        let own_id = self.config.id;
        let others = self.memberships.latest().1.iter().filter(|member| *member != own_id);
        let lead = Leader {
            noop: last.next(),
            progress: others.map(|member| (member, Progress::new(last))).collect::<BTreeMap<_, _>>(),
            reads: LeaderReads::default(),
            heartbeat_deadline: self.now + self.config.heartbeat_interval,
            quorum_deadline: self.now + self.config.election_timeout,
            transfer: None,
            lease_revoked: false,
            uncommitted: Uncommitted::default(),
        };
        self.state = State::Leader(lead);
        self.finish_startup();
        self.append_as_leader(Payload::Noop);
    }

    /// Proposes a batch and returns the ID of its entry. Proposals made between two outputs are written and sent
    /// together.
    ///
    /// The batch is committed once [`Raft::take_committed`] returns an entry with this ID. If it returns a different ID
    /// at the same index, the batch was lost in a leader change.
    ///
    /// # Errors
    /// Fails without appending anything if this member is not the leader, is transferring leadership or has too many
    /// uncommitted bytes.
    pub fn propose(&mut self, data: Bytes) -> Result<EntryId, RequestError> {
        let payload = Payload::Data(data);
        let leader = self.state.leader();
        let State::Leader(lead) = &self.state else { return Err(RequestError::NotLeader { leader }) };
        if let Some(transfer) = &lead.transfer {
            return Err(RequestError::Transferring { to: transfer.to });
        }
        let bytes = lead.uncommitted.bytes;
        let max = self.config.uncommitted_bytes_max;
        if bytes > 0 && bytes + payload.size_bytes() > max {
            return Err(RequestError::TooManyUncommittedBytes { bytes, max });
        }
        Ok(self.append_as_leader(payload))
    }

    /// Proposes a layout version. Rows and entries after the returned entry may use the formats of `version`.
    ///
    /// # Errors
    /// Fails if this member is not the leader or is transferring leadership.
    pub fn change_layout(&mut self, version: u32) -> Result<EntryId, RequestError> {
        let leader = self.state.leader();
        let State::Leader(lead) = &self.state else { return Err(RequestError::NotLeader { leader }) };
        match &lead.transfer {
            Some(transfer) => Err(RequestError::Transferring { to: transfer.to }),
            None => Ok(self.append_as_leader(Payload::Layout(version))),
        }
    }

    /// Proposes a single-member change to the membership. The change takes effect as soon as it is in the log, and is
    /// complete once the returned entry is committed.
    ///
    /// A leader that removes or demotes itself stays leader until the commit, and then transfers leadership to the most
    /// up-to-date voter.
    ///
    /// # Errors
    /// Fails if this member is not the leader, is transferring leadership or has not committed its no-op entry. Also
    /// fails if the previous change is uncommitted, the change is invalid or the learner to promote is too far behind.
    pub fn change_members(&mut self, change: Change) -> Result<EntryId, RequestError> {
        let leader = self.state.leader();
        let State::Leader(lead) = &self.state else { return Err(RequestError::NotLeader { leader }) };
        if let Some(transfer) = &lead.transfer {
            return Err(RequestError::Transferring { to: transfer.to });
        }
        if self.commit < lead.noop {
            return Err(RequestError::NoopUncommitted { noop: lead.noop });
        }
        let (since, members) = self.memberships.latest();
        if *since > self.commit {
            return Err(RequestError::ChangePending { since: *since });
        }
        let members = members.with_change(change).ok_or(RequestError::InvalidChange)?;
        let last = self.log.last().index;
        // In a short log, even an empty learner is within the lag. A voter that the leader's entries have never reached
        // could cost the group its quorum.
        let matched_min = Index(last.0.saturating_sub(PROMOTION_LAG_MAX).max(1));
        if let Change::Promote(member) = change
            && let Some(progress) = lead.progress.get(&member)
            && progress.matched < matched_min
        {
            return Err(RequestError::LearnerBehind { member, matched: progress.matched, last });
        }
        let own_id = self.config.id;
        if let State::Leader(lead) = &mut self.state {
            lead.progress.retain(|member, _| members.contains(*member));
            for member in members.iter().filter(|member| *member != own_id) {
                lead.progress.entry(member).or_insert_with(|| Progress::new(last));
            }
        }
        Ok(self.append_as_leader(Payload::Members(members)))
    }

    /// Starts a leadership transfer to another voter. The leader stops accepting proposals, brings the target up to
    /// date and sends it [`Body::TimeoutNow`]. The transfer is aborted after one election timeout.
    ///
    /// # Errors
    /// Fails if this member is not the leader, a transfer is already in progress or `to` is not another voter.
    pub fn transfer_leadership(&mut self, to: MemberId) -> Result<(), RequestError> {
        let leader = self.state.leader();
        let deadline = self.now + self.config.election_timeout;
        let State::Leader(lead) = &mut self.state else { return Err(RequestError::NotLeader { leader }) };
        if let Some(transfer) = &lead.transfer {
            return Err(RequestError::Transferring { to: transfer.to });
        }
        if to == self.config.id || !self.memberships.latest().1.is_voter(to) {
            return Err(RequestError::NotAnotherVoter(to));
        }
        lead.transfer = Some(Transfer { to, deadline, timeout_now_sent: false });
        self.advance_transfer();
        Ok(())
    }

    /// Sends `TimeoutNow` to the target of the leadership transfer, once the target has the whole log.
    pub(super) fn advance_transfer(&mut self) {
        let last = self.log.last().index;
        let State::Leader(lead) = &mut self.state else { return };
        let Some(transfer) = &mut lead.transfer else { return };
        let caught_up = lead.progress.get(&transfer.to).is_some_and(|progress| progress.matched == last);
        if caught_up && !transfer.timeout_now_sent {
            transfer.timeout_now_sent = true;
            lead.lease_revoked = true;
            let to = transfer.to;
            self.send(to, Body::TimeoutNow);
        }
    }

    /// Handles the leader's timers: the transfer deadline, the quorum check and the heartbeat.
    pub(super) fn tick_leader(&mut self) {
        let now = self.now;
        let State::Leader(lead) = &mut self.state else { return };
        if lead.transfer.as_ref().is_some_and(|transfer| now >= transfer.deadline) {
            lead.transfer = None;
        }
        if now >= lead.quorum_deadline {
            lead.quorum_deadline = now + self.config.election_timeout;
            let own_id = self.config.id;
            let active: Vec<MemberId> = lead
                .progress
                .iter_mut()
                .filter_map(|(member, progress)| std::mem::take(&mut progress.recently_active).then_some(*member))
                .chain([own_id])
                .collect();
            if !self.memberships.latest().1.is_quorum(active) {
                // The other members may have elected a new leader. Step down so that clients stop waiting here.
                return self.become_follower(self.hard_state.term, None);
            }
        }
        if now >= lead.heartbeat_deadline {
            self.broadcast_heartbeat();
        }
    }

    /// Appends an entry with the current term to the leader's log.
    pub(super) fn append_as_leader(&mut self, payload: Payload) -> EntryId {
        let id = EntryId { term: self.hard_state.term, index: self.log.last().index.next() };
        if let State::Leader(lead) = &mut self.state {
            lead.uncommitted.push(id.index, payload.size_bytes());
        }
        if let Payload::Members(members) = &payload {
            self.memberships.push(id.index, members.clone());
        }
        self.log.append(Entry { id, payload });
        id
    }

    /// Steps down if this leader's removal or demotion is committed, and asks the most up-to-date voter to start an
    /// election.
    pub(super) fn step_down_if_removed(&mut self) {
        let (since, members) = self.memberships.latest();
        let since: Index = *since;
        if members.is_voter(self.config.id) || since > self.commit {
            return;
        }
        let State::Leader(lead) = &self.state else { return };
        let voters = lead.progress.iter().filter(|(member, _)| members.is_voter(**member));
        let successor = voters.max_by_key(|(_, progress)| progress.matched).map(|(member, _)| *member);
        self.broadcast_heartbeat();
        if let Some(to) = successor {
            self.send(to, Body::TimeoutNow);
        }
        self.become_follower(self.hard_state.term, None);
    }
}
