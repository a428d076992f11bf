//! Snapshots: recording a new snapshot, compacting the log and catching up a follower that is too far behind.
//!
//! The core never handles snapshot data. A leader that has compacted entries that a follower needs *offers* its latest
//! snapshot, and repeats the offer with each heartbeat. The follower's driver fetches the snapshot at its own pace, can
//! resume the transfer, and leaves the current state machine untouched. When the snapshot is complete and verified, the
//! core decides whether it is still needed.
//!
//! ```text
//! leader  --SnapshotOffer-->  follower: Output.fetch --driver fetches--> snapshot_fetched(mark)
//!                                                                             | Output.install, persisted
//!         <----------------------------- Appended { matched: mark } ---------+
//! ```
//!
//! A snapshot contains only committed effects. A follower may therefore install any snapshot of the group that is ahead
//! of its commit index, regardless of which member offered it.

use super::Raft;
use super::id::{EntryId, Index, MemberId};
use super::membership::MembershipHistory;
use super::message::Body;
use super::output::SnapshotFetch;
use super::progress::{Progress, ReplicationMode};
use super::restore::SnapshotMark;
use super::state::State;

impl Raft {
    /// Records that the driver has a durable snapshot up to `last`, and can serve it or a later one to other members.
    /// Returns the mark to store with the snapshot.
    pub fn snapshot_taken(&mut self, last: Index) -> SnapshotMark {
        assert!(
            last <= self.last_applied,
            "a snapshot at index {last} must not be ahead of the last applied index {}",
            self.last_applied
        );
        if last > self.mark.last.index {
            let term = self.log.term_at(last).expect("the log contains all entries after the latest snapshot");
            self.mark =
                SnapshotMark { last: EntryId { term, index: last }, members: self.memberships.at(last).clone() };
            self.memberships.compact_to(last);
        }
        self.mark.clone()
    }

    /// Returns the mark of this member's latest snapshot.
    pub fn snapshot(&self) -> &SnapshotMark {
        &self.mark
    }

    /// Returns the highest index up to which the log can be compacted without affecting a follower. Each follower
    /// either has that entry or is fetching a snapshot that includes it. The result never exceeds the latest snapshot.
    pub fn compaction_limit(&self) -> Index {
        self.compaction_limit_for(|_| true)
    }

    /// Returns the [compaction limit](Raft::compaction_limit) for only the followers that `filter` selects.
    pub fn compaction_limit_for(&self, filter: impl Fn(MemberId) -> bool) -> Index {
        let latest = self.mark.last.index;
        let State::Leader(lead) = &self.state else { return latest };
        let covered_index = |progress: &Progress| match progress.mode {
            ReplicationMode::Snapshot { offered } => offered,
            ReplicationMode::Probe { .. } | ReplicationMode::Stream { .. } => progress.matched,
        };
        let followers = lead.progress.iter().filter(|(member, _)| filter(**member));
        followers.map(|(_, progress)| covered_index(progress)).fold(latest, Index::min).max(self.log.compacted().index)
    }

    /// Records that the driver is about to remove the entries up to `last`, so that the core no longer reads them.
    /// `last` must not exceed the latest snapshot.
    pub fn compact_log(&mut self, last: Index) {
        assert!(
            last <= self.mark.last.index,
            "cannot compact the log to index {last}, beyond the snapshot at index {}",
            self.mark.last.index
        );
        self.log.compact_to(last);
    }

    pub(super) fn on_snapshot_offer(&mut self, from: MemberId, mark: SnapshotMark) {
        self.on_leader_contact(from);
        if self.detect_conflict(from, std::iter::once(mark.last)) {
            return;
        }
        if self.already_covers(&mark) {
            return self.send_when_durable(from, Body::AppendAccepted { matched: self.commit });
        }
        if !self.fetching {
            self.fetching = true;
            self.fetch = Some(SnapshotFetch { from, mark });
        }
    }

    /// Starts to fetch the leader's snapshot without an offer, because the driver has no space for the entries that
    /// this follower lacks. Has no effect on a member that follows no leader.
    pub(crate) fn request_snapshot(&mut self) {
        if let (State::Follower(_), Some(from), false) = (&self.state, self.state.leader(), self.fetching) {
            self.fetching = true;
            self.fetch = Some(SnapshotFetch { from, mark: self.mark.clone() });
        }
    }

    /// Returns whether this member already has every entry of the snapshot. If the log contains the snapshot's last
    /// entry, this also advances the commit index to that entry.
    fn already_covers(&mut self, mark: &SnapshotMark) -> bool {
        if self.log.contains(mark.last) {
            self.update_commit(mark.last.index);
        }
        mark.last.index <= self.commit
    }

    /// Returns whether a snapshot fetch is in progress or will be requested by the next output.
    pub fn is_fetching(&self) -> bool {
        self.fetching
    }

    /// Records that the requested snapshot fetch failed. The next offer starts a new fetch.
    pub fn snapshot_failed(&mut self) {
        self.fetching = false;
    }

    /// Records that a fetched snapshot is complete, verified and durable. Returns `true` if the next output will
    /// install it, or `false` if the driver must discard it.
    pub fn snapshot_fetched(&mut self, mark: SnapshotMark) -> bool {
        self.fetching = false;
        // A leader has all committed entries, and a candidate may soon be leader. If the candidate loses, the next
        // leader offers a snapshot again.
        if !matches!(self.state, State::Follower(_)) || self.already_covers(&mark) {
            return false;
        }
        self.log.reset_to(mark.last);
        self.memberships = MembershipHistory::new(mark.last.index, mark.members.clone());
        self.commit = mark.last.index;
        self.last_applied = mark.last.index;
        self.mark = mark.clone();
        self.pending_install = Some(mark);
        self.install_output = self.last_output + 1;
        if let Some(leader) = self.state.leader() {
            self.send_when_durable(leader, Body::AppendAccepted { matched: self.commit });
        }
        true
    }
}
