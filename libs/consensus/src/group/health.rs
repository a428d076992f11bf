//! Tracks the health of a group's members from their reports and messages. This module performs no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::core::{Index, MemberId};

/// A member counts as reachable for this long after its last Raft message, even if it sends no report.
const MESSAGE_TTL: Duration = Duration::from_millis(500);
/// A report, and the clock reading in it, is used for this long.
const REPORT_TTL: Duration = Duration::from_secs(3);
/// How long a member that is catching up may send no messages, for example while it installs a snapshot.
const CATCH_UP_IDLE_MAX: Duration = Duration::from_secs(300);
/// A member lags if it has not applied what another member had applied this long ago.
const LAG_MAX: Duration = Duration::from_secs(2);

/// The health of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health {
    /// The member responds and has applied the recent entries.
    Healthy,
    /// The member responds, but has not applied entries that were committed some time ago.
    Lagging,
    /// The member does not respond.
    Unreachable,
}

impl Health {
    /// Returns the name that admins see.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "HEALTHY",
            Self::Lagging => "LAGGING",
            Self::Unreachable => "UNREACHABLE",
        }
    }
}

#[derive(Debug, Default)]
struct Peer {
    message_at: Option<Duration>,
    /// When the last request for a report succeeded, and the applied index in it.
    report: Option<(Duration, Index)>,
    /// The offset of the peer's wall clock from this member's boot clock, in milliseconds.
    clock: Option<i64>,
    /// Why the last request for a report failed.
    failure: Option<String>,
    /// The last report, even if later requests failed. Before the first report: when the peer became known, and zero.
    progress: Option<(Duration, Index)>,
    /// Whether the peer's disk was full according to its last report.
    is_disk_full: Option<bool>,
}

/// The health information about the other members. All times are readings of the boot clock.
#[derive(Debug, Default)]
pub(super) struct PeerTracker {
    peers: BTreeMap<MemberId, Peer>,
    /// The highest applied index of any member at recent times, oldest first.
    applied: VecDeque<(Duration, Index)>,
}

impl PeerTracker {
    pub fn record_message(&mut self, member: MemberId, now: Duration) {
        self.peers.entry(member).or_default().message_at = Some(now);
    }

    pub fn record_report(&mut self, member: MemberId, applied: Index, clock: Option<i64>, now: Duration) {
        let peer = self.peers.entry(member).or_default();
        peer.report = Some((now, applied));
        peer.clock = clock;
        peer.failure = None;
        peer.progress = peer.report;
    }

    pub fn record_failure(&mut self, member: MemberId, failure: String) {
        let peer = self.peers.entry(member).or_default();
        peer.report = None;
        peer.clock = None;
        peer.failure = Some(failure);
    }

    pub fn record_disk(&mut self, member: MemberId, is_full: Option<bool>) {
        self.peers.entry(member).or_default().is_disk_full = is_full;
    }

    /// Returns whether a member's disk is full, if the member has reported that.
    pub fn is_disk_full(&self, member: MemberId) -> Option<bool> {
        self.peers.get(&member)?.is_disk_full
    }

    /// Records that a member exists. Until it reports, it is assumed to have no entries.
    pub fn record_member(&mut self, member: MemberId, now: Duration) {
        self.peers.entry(member).or_default().progress.get_or_insert((now, Index::ZERO));
    }

    /// Records the group's progress, given an index that is known to be committed, and drops former members.
    pub fn sample(&mut self, committed: Index, now: Duration, is_member: impl Fn(MemberId) -> bool) {
        self.peers.retain(|member, _| is_member(*member));
        let reported = self.peers.values().filter_map(|peer| peer.report.map(|(_, applied)| applied));
        self.applied.push_back((now, reported.fold(committed, Index::max)));
        while self.applied.get(1).is_some_and(|(at, _)| *at + LAG_MAX + REPORT_TTL < now) {
            self.applied.pop_front();
        }
    }

    /// Returns the health of a member that had applied `applied` at the time `at`.
    pub fn health_at(&self, applied: Index, at: Duration) -> Health {
        let expected =
            self.applied.iter().rev().find(|(sampled_at, _)| *sampled_at + LAG_MAX <= at).or(self.applied.front());
        if expected.is_some_and(|(_, expected)| applied < *expected) { Health::Lagging } else { Health::Healthy }
    }

    /// Returns another member's health. `matched` is its match index, which only the leader knows.
    pub fn health(&self, member: MemberId, matched: Option<Index>, now: Duration) -> Health {
        let has_recent_message =
            self.peers.get(&member).and_then(|peer| peer.message_at).is_some_and(|at| now <= at + MESSAGE_TTL);
        match self.report(member, now) {
            Some((at, applied)) => self.health_at(applied, at),
            None if has_recent_message => matched.map_or(Health::Healthy, |matched| self.health_at(matched, now)),
            None => Health::Unreachable,
        }
    }

    /// Returns whether a member has sent a message recently enough that the log should be retained for it.
    pub fn is_recently_active(&self, member: MemberId, now: Duration) -> bool {
        self.peers.get(&member).and_then(|peer| peer.message_at).is_some_and(|at| now <= at + CATCH_UP_IDLE_MAX)
    }

    /// Returns the last known applied index of a member, unless it has not reported for minutes.
    pub fn recent_progress(&self, member: MemberId, now: Duration) -> Option<Index> {
        match self.peers.get(&member).and_then(|peer| peer.progress) {
            Some((at, applied)) => (now <= at + CATCH_UP_IDLE_MAX).then_some(applied),
            None => Some(Index::ZERO),
        }
    }

    /// Returns when a member last reported and its applied index, if that was recently.
    pub fn report(&self, member: MemberId, now: Duration) -> Option<(Duration, Index)> {
        self.peers.get(&member)?.report.filter(|(at, _)| now <= *at + REPORT_TTL)
    }

    /// Returns the offset of a member's clock from this member's boot clock, if it reported recently.
    pub fn clock(&self, member: MemberId, now: Duration) -> Option<i64> {
        self.report(member, now).and(self.peers.get(&member)?.clock)
    }

    /// Returns why the last request to a member failed.
    pub fn failure(&self, member: MemberId) -> Option<&str> {
        self.peers.get(&member)?.failure.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: MemberId = MemberId(2);

    #[test]
    fn failed_request_marks_member_unreachable_unless_its_messages_arrive() {
        let (mut peers, now) = (PeerTracker::default(), Duration::from_secs(9));
        assert_eq!(peers.health(OTHER, None, now), Health::Unreachable);
        peers.record_report(OTHER, Index(5), Some(7), now);
        assert_eq!((peers.health(OTHER, None, now), peers.clock(OTHER, now)), (Health::Healthy, Some(7)));
        assert_eq!(peers.health(OTHER, None, now + 2 * REPORT_TTL), Health::Unreachable);
        peers.record_failure(OTHER, "refused".into());
        assert_eq!((peers.health(OTHER, None, now), peers.clock(OTHER, now)), (Health::Unreachable, None));
        peers.record_message(OTHER, now);
        assert_eq!(peers.health(OTHER, None, now), Health::Healthy);
    }

    #[test]
    fn measures_lag_in_time_rather_than_entries() {
        let mut peers = PeerTracker::default();
        for second in 0..100 {
            peers.sample(Index(second * 10_000), Duration::from_secs(second), |_| true);
        }
        assert!(peers.applied.len() < 10);
        let now = Duration::from_secs(99);
        for (applied, health) in [(970_000, Health::Healthy), (969_999, Health::Lagging)] {
            peers.record_report(OTHER, Index(applied), None, now);
            assert_eq!(peers.health(OTHER, Some(Index(990_000)), now), health);
        }
    }
}
