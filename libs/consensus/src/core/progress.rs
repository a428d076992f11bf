//! The leader's replication progress and flow control for one follower.
//!
//! ```text
//!            append rejected or timed out
//!   Probe <------------------------------- Stream
//!     |  ------------------------------->    |
//!     |          append accepted             |  needs compacted entries
//!     +------------> Snapshot <--------------+
//!           append accepted: back to Stream
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use super::id::Index;

/// The way in which a leader replicates to a follower.
#[derive(Debug)]
pub(super) enum ReplicationMode {
    /// The leader sends one append at a time until it finds the point at which the logs match.
    Probe {
        /// Whether a probe is in flight or was lost. The next heartbeat reply clears this, which allows another probe.
        paused: bool,
    },
    /// The leader pipelines appends without waiting for replies.
    Stream {
        /// The last index of each in-flight append.
        in_flight: VecDeque<Index>,
        /// The time since which appends have been in flight without any acknowledgement.
        waiting_since: Duration,
    },
    /// The follower is fetching a snapshot. The leader repeats the offer with each heartbeat.
    Snapshot {
        /// The last index of the first snapshot that was offered. The follower will need all later log entries.
        offered: Index,
    },
}

/// The leader's view of one follower. Invariant: `matched < next`.
#[derive(Debug)]
pub(super) struct Progress {
    /// The match index: the follower has persisted the leader's log up to this index.
    pub(super) matched: Index,
    /// The index of the next entry to send.
    pub(super) next: Index,
    pub(super) mode: ReplicationMode,
    /// The highest commit index that was sent to the follower.
    pub(super) commit_sent: Index,
    /// The latest heartbeat round that the follower has acknowledged.
    pub(super) round: u64,
    /// Whether the follower has sent a message since the last quorum check.
    pub(super) recently_active: bool,
}

impl Progress {
    /// Creates the progress of a follower whose log is not known yet. `last` is the leader's last index.
    pub(super) fn new(last: Index) -> Self {
        Self {
            matched: Index::ZERO,
            next: last.next(),
            mode: ReplicationMode::Probe { paused: false },
            commit_sent: Index::ZERO,
            round: 0,
            recently_active: true,
        }
    }

    /// Switches to probing at `next`, or just after the match index if that is higher.
    pub(super) fn probe_from(&mut self, next: Index) {
        self.next = next.max(self.matched.next());
        self.mode = ReplicationMode::Probe { paused: false };
    }

    /// Discards the match index, because the follower may have lost acknowledged entries, and probes again.
    /// `match_hint` is the last index at which the logs may match.
    pub(super) fn reset(&mut self, match_hint: Index) {
        self.matched = Index::ZERO;
        self.commit_sent = Index::ZERO;
        self.probe_from(match_hint.next());
    }

    /// Returns whether the leader may send another append, starting at `next`.
    pub(super) fn may_send(&self, inflight_max: usize) -> bool {
        debug_assert!(self.matched < self.next, "the next entry must follow the match index: {self:?}");
        match &self.mode {
            ReplicationMode::Probe { paused: asked } => !asked,
            ReplicationMode::Stream { in_flight: ends, .. } => ends.len() < inflight_max,
            ReplicationMode::Snapshot { .. } => false,
        }
    }

    /// Records that the leader sent an append whose last index is `end`.
    pub(super) fn on_sent(&mut self, end: Index, now: Duration) {
        match &mut self.mode {
            ReplicationMode::Probe { paused: asked } => *asked = true,
            ReplicationMode::Stream { in_flight: ends, waiting_since } => {
                if ends.is_empty() {
                    *waiting_since = now;
                }
                ends.push_back(end);
                self.next = end.next();
            }
            ReplicationMode::Snapshot { .. } => {}
        }
    }

    /// Records that the follower has persisted the log up to `matched`.
    pub(super) fn on_accepted(&mut self, matched: Index, now: Duration, compacted: Index) {
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());
        match &mut self.mode {
            ReplicationMode::Stream { in_flight: ends, waiting_since } => {
                while ends.front().is_some_and(|end| *end <= matched) {
                    ends.pop_front();
                    *waiting_since = now;
                }
            }
            ReplicationMode::Snapshot { .. } if self.matched < compacted => {}
            ReplicationMode::Probe { .. } | ReplicationMode::Snapshot { .. } => {
                self.next = self.matched.next();
                self.mode = ReplicationMode::Stream { in_flight: VecDeque::new(), waiting_since: now };
            }
        }
    }

    /// Records that the follower lacks the entry at `prev_index`. `match_hint` is the last index at which the logs may
    /// match. Stale rejections are ignored.
    pub(super) fn on_rejected(&mut self, prev_index: Index, match_hint: Index) {
        let expected = match &self.mode {
            ReplicationMode::Probe { .. } => prev_index == self.next.previous(),
            ReplicationMode::Stream { .. } => prev_index > self.matched,
            ReplicationMode::Snapshot { .. } => false,
        };
        if expected {
            self.probe_from(match_hint.next().min(prev_index));
        }
    }

    /// Records a heartbeat reply. The follower is reachable, so appends that have been unacknowledged for longer than
    /// `timeout` count as lost.
    pub(super) fn on_heartbeat_reply(&mut self, now: Duration, timeout: Duration) {
        match &mut self.mode {
            ReplicationMode::Probe { paused: asked } => *asked = false,
            ReplicationMode::Stream { in_flight: ends, waiting_since } => {
                if !ends.is_empty() && now.saturating_sub(*waiting_since) > timeout {
                    self.probe_from(self.matched.next());
                }
            }
            ReplicationMode::Snapshot { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1);
    const LATER: Duration = Duration::from_secs(2);
    const RESEND_TIMEOUT: Duration = Duration::from_millis(300);

    fn streaming(matched: u64, last: u64) -> Progress {
        let mut progress = Progress::new(Index(last));
        progress.on_accepted(Index(matched), NOW, Index::ZERO);
        progress
    }

    #[test]
    fn stream_pauses_at_the_limit_and_resumes_on_acknowledgement() {
        let mut progress = streaming(3, 3);
        for end in [5, 7] {
            assert!(progress.may_send(2));
            progress.on_sent(Index(end), NOW);
        }
        assert!(!progress.may_send(2));
        assert_eq!(progress.next, Index(8));
        progress.on_accepted(Index(5), NOW, Index::ZERO);
        assert!(progress.may_send(2));
        assert_eq!((progress.matched, progress.next), (Index(5), Index(8)));
    }

    #[test]
    fn resends_unacknowledged_appends_after_the_timeout() {
        let mut progress = streaming(3, 3);
        progress.on_sent(Index(5), NOW);
        progress.on_heartbeat_reply(NOW, RESEND_TIMEOUT);
        assert_eq!(progress.next, Index(6));
        progress.on_heartbeat_reply(LATER, RESEND_TIMEOUT);
        assert!(matches!(progress.mode, ReplicationMode::Probe { paused: false }));
        assert_eq!(progress.next, Index(4));
    }

    #[test]
    fn rejection_moves_probe_to_the_hint_but_not_below_the_match_index() {
        let mut progress = Progress::new(Index(9));
        progress.on_sent(Index(9), NOW);
        assert!(!progress.may_send(2));
        progress.on_rejected(Index(8), Index(4));
        assert_eq!(progress.next, Index(10), "a rejection of another probe should be ignored");
        progress.on_rejected(Index(9), Index(4));
        assert_eq!(progress.next, Index(5));
        assert!(progress.may_send(2));
        let mut progress = streaming(6, 9);
        progress.on_rejected(Index(6), Index(2));
        assert!(matches!(progress.mode, ReplicationMode::Stream { .. }), "a stale rejection should be ignored");
        progress.on_rejected(Index(9), Index(2));
        assert_eq!(progress.next, Index(7));
    }

    #[test]
    fn resumes_streaming_after_the_snapshot_is_installed() {
        let mut progress = streaming(3, 3);
        progress.mode = ReplicationMode::Snapshot { offered: Index(9) };
        progress.on_accepted(Index(3), NOW, Index(9));
        assert!(matches!(progress.mode, ReplicationMode::Snapshot { .. }));
        progress.on_accepted(Index(9), NOW, Index(9));
        assert!(matches!(progress.mode, ReplicationMode::Stream { .. }));
        assert_eq!(progress.next, Index(10));
    }
}
