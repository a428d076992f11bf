//! The leader's side of log replication: sending appends, handling their replies and advancing the commit index.

use super::Raft;
use super::id::{EntryId, Index, MemberId};
use super::log::ReadLog;
use super::message::Body;
use super::progress::ReplicationMode;
use super::rollback::PROBE_AGAIN;
use super::state::State;

impl Raft {
    /// Queues the appends, snapshot offers and commit updates that each follower needs now.
    pub(super) fn replicate<L: ReadLog>(&mut self, disk: &L) -> Result<(), L::Error> {
        let State::Leader(lead) = &mut self.state else { return Ok(()) };
        let last = self.log.last().index;
        let mut messages = Vec::new();
        for (member, progress) in &mut lead.progress {
            while progress.may_send(self.config.inflight_appends_max) {
                let probing = matches!(progress.mode, ReplicationMode::Probe { .. });
                if progress.next > last && !probing {
                    break;
                }
                let prev_index = progress.next.previous();
                let Some(term) = self.log.term_at(prev_index) else {
                    progress.mode = ReplicationMode::Snapshot { offered: self.mark.last.index };
                    messages.push((*member, Body::SnapshotOffer { mark: self.mark.clone() }));
                    break;
                };
                let entries = if progress.next > last {
                    Vec::new()
                } else {
                    self.log.read(progress.next, last, self.config.append_bytes_max, disk)?
                };
                let end = entries.last().map_or(prev_index, |entry| entry.id.index);
                progress.on_sent(end, self.now);
                progress.commit_sent = progress.commit_sent.max(self.commit.min(end));
                let prev = EntryId { term, index: prev_index };
                messages.push((*member, Body::AppendEntries { prev, entries, commit: self.commit }));
            }
            // If no append carried the new commit index, send it in a heartbeat.
            let commit = self.commit.min(progress.matched);
            if commit > progress.commit_sent {
                progress.commit_sent = commit;
                messages.push((*member, Body::Heartbeat { commit, round: lead.reads.last_heartbeat }));
            }
        }
        for (to, body) in messages {
            self.send(to, body);
        }
        Ok(())
    }

    pub(super) fn on_append_accepted(&mut self, from: MemberId, matched: Index) {
        let last = self.log.last().index;
        let compacted = self.log.compacted().index;
        let now = self.now;
        let State::Leader(lead) = &mut self.state else { return };
        let Some(progress) = lead.progress.get_mut(&from) else { return };
        if matched > last {
            // Ignore the invalid reply: a follower cannot match beyond the end of the leader's log.
            return;
        }
        progress.on_accepted(matched, now, compacted);
        self.advance_commit();
        self.advance_transfer();
    }

    pub(super) fn on_append_rejected(&mut self, from: MemberId, prev_index: Index, hint: EntryId) {
        let match_hint = self.log.last_not_after(hint).index;
        let State::Leader(lead) = &mut self.state else { return };
        if let Some(progress) = lead.progress.get_mut(&from) {
            match prev_index {
                PROBE_AGAIN => progress.reset(match_hint),
                index => progress.on_rejected(index, match_hint),
            }
        }
    }

    /// Commits the highest entry that a quorum has persisted, if that entry is from the leader's own term. Entries of
    /// earlier terms are committed only indirectly, never by counting replicas (Raft §5.4.2).
    pub(super) fn advance_commit(&mut self) {
        let own_id = self.config.id;
        let State::Leader(lead) = &mut self.state else { return };
        let persisted = self.log.persisted();
        let quorum_index = self.memberships.latest().1.reached_by_quorum(|member| match lead.progress.get(&member) {
            _ if member == own_id => persisted,
            Some(progress) => progress.matched,
            None => Index::ZERO,
        });
        if quorum_index > self.commit && self.log.term_at(quorum_index) == Some(self.hard_state.term) {
            self.commit = quorum_index;
            lead.uncommitted.release_up_to(quorum_index);
            self.step_down_if_removed();
        }
    }
}
