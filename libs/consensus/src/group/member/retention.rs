//! Decides how much of the log a member retains for members that are behind.
//!
//! Copying a large snapshot takes hours, and its recipient then needs every entry that was written meanwhile. If those
//! entries are gone, it must copy another snapshot, and under load it may never catch up. Followers retain the entries
//! too, because one of them may become the leader during the copy.

use super::super::StopReason;
use super::Member;
use crate::core::{Body, Envelope, Index, MemberId};
use crate::executor::Executor;
use crate::group::Health;

/// LIMIT: the multiple of `kept_log_bytes` that is always retained for a reachable member that is catching up. Beyond
/// that, the log grows until it is as large as the remaining free space.
const KEPT_FOR_REACHABLE_FACTOR: u64 = 32;

impl<E: Executor> Member<E> {
    /// Compacts the log up to the latest snapshot, except for the entries that other members still need.
    pub(super) fn compact_log(&mut self) -> Result<(), StopReason> {
        let latest = self.parts.raft.snapshot().last.index;
        if latest <= self.compacted {
            return Ok(());
        }
        let index = match self.has_space_to_retain() {
            true => self.last_unneeded_entry(|_| true),
            // A member that keeps up would otherwise need a snapshot, for which a full disk has no space.
            false if self.parts.reserve.is_low_on_space() => {
                let now = self.parts.clock.boot();
                self.last_unneeded_entry(|member| self.health(member, now) == Health::Healthy)
            }
            false => latest,
        };
        if index > self.compacted {
            self.parts.raft.compact_log(index);
            self.parts.log.compact(index)?;
            self.compacted = index;
            self.parts.metrics.log_bytes.set(self.parts.log.disk_bytes() as f64);
        }
        Ok(())
    }

    fn has_space_to_retain(&self) -> bool {
        let bytes = self.parts.log.disk_bytes();
        let limits = &self.parts.limits;
        if self.parts.reserve.is_low_on_space() {
            let usual_bytes_max = limits.snapshot_log_bytes + 2 * limits.log.segment_bytes;
            return bytes <= usual_bytes_max && self.parts.reserve.has_working_space();
        }
        // If the free space is unknown, the smaller limit is the safe choice. The reserve logs the error.
        let is_below_free_space = || self.parts.dirs.space().is_ok_and(|space| bytes <= space.available);
        bytes <= limits.kept_log_bytes.saturating_mul(KEPT_FOR_REACHABLE_FACTOR) || is_below_free_space()
    }

    /// Returns the highest index up to which no other member that `counts` needs the log. A member that is offline
    /// counts only while the log is small.
    fn last_unneeded_entry(&self, counts: impl Fn(MemberId) -> bool) -> Index {
        let raft = &self.parts.raft;
        let peers = &self.monitor.peers;
        let now = self.parts.clock.boot();
        let is_small = self.parts.log.disk_bytes() <= self.parts.limits.kept_log_bytes;
        let limit =
            raft.compaction_limit_for(|member| counts(member) && (is_small || peers.is_recently_active(member, now)));
        if !self.parts.transport.delivers_reports() {
            return limit;
        }
        // Only the leader that offered a snapshot knows its index, so the other members rely on reports.
        let others = raft.members().iter().filter(|member| *member != raft.id() && counts(*member));
        others.filter_map(|member| peers.recent_progress(member, now)).fold(limit, Index::min)
    }

    /// Sends a Raft message, unless it offers a snapshot from before its recipient joined the group. The followers
    /// retain entries for a member only from then on, so such a snapshot is replaced by a new one first.
    pub(super) fn send(&mut self, envelope: Envelope) {
        let is_too_old =
            matches!(&envelope.message.body, Body::SnapshotOffer { mark } if !mark.members.contains(envelope.to));
        let can_replace = || self.parts.position.members.contains(envelope.to);
        // The leader may need a voter to commit the entry that added it, so waiting for that entry could never end.
        let cannot_wait = || !can_replace() && self.parts.raft.members().is_voter(envelope.to);
        if !is_too_old || self.parts.reserve.is_low_on_space() || cannot_wait() {
            self.parts.transport.send(envelope);
        } else if !self.snapshot_running && can_replace() {
            self.snapshot_requested = true;
        }
    }
}
