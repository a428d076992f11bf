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
pub(super) enum Flow {
    /// The leader sends one append at a time until it finds the point at which the logs match.
    Probe {
        /// Whether a probe is in flight or was lost. The next heartbeat reply clears this, which allows another probe.
        asked: bool,
    },
    /// The leader pipelines appends without waiting for replies.
    Stream {
        /// The last index of each in-flight append.
        ends: VecDeque<Index>,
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
    pub(super) flow: Flow,
    /// The highest commit index that was sent to the follower.
    pub(super) commit_told: Index,
    /// The latest heartbeat round that the follower has acknowledged.
    pub(super) round: u64,
    /// Whether the follower has sent a message since the last quorum check.
    pub(super) heard: bool,
}

impl Progress {
    /// Creates the progress of a follower whose log is not known yet. `last` is the leader's last index.
    pub(super) fn unknown(last: Index) -> Self {
        Self {
            matched: Index::ZERO,
            next: last.next(),
            flow: Flow::Probe { asked: false },
            commit_told: Index::ZERO,
            round: 0,
            heard: true,
        }
    }

    /// Switches to probing at `next`, or just after the match index if that is higher.
    pub(super) fn probe_from(&mut self, next: Index) {
        self.next = next.max(self.matched.next());
        self.flow = Flow::Probe { asked: false };
    }

    /// Discards the match index, because the follower may have lost acknowledged entries, and probes again.
    /// `match_hint` is the last index at which the logs may match.
    pub(super) fn start_over(&mut self, agreed: Index) {
        (self.matched, self.commit_told) = (Index::ZERO, Index::ZERO);
        self.probe_from(agreed.next());
    }

    /// Returns whether the leader may send another append, starting at `next`.
    pub(super) fn may_send(&self, inflight_max: usize) -> bool {
        match &self.flow {
            Flow::Probe { asked } => !asked,
            Flow::Stream { ends, .. } => ends.len() < inflight_max,
            Flow::Snapshot { .. } => false,
        }
    }

    /// Records that the leader sent an append whose last index is `end`.
    pub(super) fn sent(&mut self, end: Index, now: Duration) {
        match &mut self.flow {
            Flow::Probe { asked } => *asked = true,
            Flow::Stream { ends, waiting_since } => {
                if ends.is_empty() {
                    *waiting_since = now;
                }
                ends.push_back(end);
                self.next = end.next();
            }
            Flow::Snapshot { .. } => {}
        }
    }

    /// Records that the follower has persisted the log up to `matched`.
    pub(super) fn appended(&mut self, matched: Index, now: Duration, cut: Index) {
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());
        match &mut self.flow {
            Flow::Stream { ends, waiting_since } => {
                while ends.front().is_some_and(|end| *end <= matched) {
                    ends.pop_front();
                    *waiting_since = now;
                }
            }
            Flow::Snapshot { .. } if self.matched < cut => {}
            Flow::Probe { .. } | Flow::Snapshot { .. } => {
                self.next = self.matched.next();
                self.flow = Flow::Stream { ends: VecDeque::new(), waiting_since: now };
            }
        }
    }

    /// Records that the follower lacks the entry at `prev_index`. `match_hint` is the last index at which the logs may
    /// match. Stale rejections are ignored.
    pub(super) fn refused(&mut self, at: Index, agreed: Index) {
        let expected = match &self.flow {
            Flow::Probe { .. } => at == self.next.previous(),
            Flow::Stream { .. } => at > self.matched,
            Flow::Snapshot { .. } => false,
        };
        if expected {
            self.probe_from(agreed.next().min(at));
        }
    }

    /// Records a heartbeat reply. The follower is reachable, so appends that have been unacknowledged for longer than
    /// `timeout` count as lost.
    pub(super) fn answered(&mut self, now: Duration, patience: Duration) {
        match &mut self.flow {
            Flow::Probe { asked } => *asked = false,
            Flow::Stream { ends, waiting_since } => {
                if !ends.is_empty() && now.saturating_sub(*waiting_since) > patience {
                    self.probe_from(self.matched.next());
                }
            }
            Flow::Snapshot { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1);
    const LATER: Duration = Duration::from_secs(2);
    const PATIENCE: Duration = Duration::from_millis(300);

    fn streaming(matched: u64, last: u64) -> Progress {
        let mut progress = Progress::unknown(Index(last));
        progress.appended(Index(matched), NOW, Index::ZERO);
        progress
    }

    #[test]
    fn a_stream_is_bounded_and_goes_on_with_each_answer() {
        let mut progress = streaming(3, 3);
        for end in [5, 7] {
            assert!(progress.may_send(2));
            progress.sent(Index(end), NOW);
        }
        assert!(!progress.may_send(2));
        assert_eq!(progress.next, Index(8));
        progress.appended(Index(5), NOW, Index::ZERO);
        assert!(progress.may_send(2));
        assert_eq!((progress.matched, progress.next), (Index(5), Index(8)));
    }

    #[test]
    fn lost_messages_are_sent_again_after_a_while() {
        let mut progress = streaming(3, 3);
        progress.sent(Index(5), NOW);
        progress.answered(NOW, PATIENCE);
        assert_eq!(progress.next, Index(6));
        progress.answered(LATER, PATIENCE);
        assert!(matches!(progress.flow, Flow::Probe { asked: false }));
        assert_eq!(progress.next, Index(4));
    }

    #[test]
    fn a_probe_goes_back_where_they_may_agree_but_never_below_what_matched() {
        let mut progress = Progress::unknown(Index(9));
        progress.sent(Index(9), NOW);
        assert!(!progress.may_send(2));
        progress.refused(Index(8), Index(4));
        assert_eq!(progress.next, Index(10), "a rejection of another probe should be ignored");
        progress.refused(Index(9), Index(4));
        assert_eq!(progress.next, Index(5));
        assert!(progress.may_send(2));
        let mut progress = streaming(6, 9);
        progress.refused(Index(6), Index(2));
        assert!(matches!(progress.flow, Flow::Stream { .. }), "a stale rejection should be ignored");
        progress.refused(Index(9), Index(2));
        assert_eq!(progress.next, Index(7));
    }

    #[test]
    fn a_follower_with_a_snapshot_streams_on_from_it() {
        let mut progress = streaming(3, 3);
        progress.flow = Flow::Snapshot { offered: Index(9) };
        progress.appended(Index(3), NOW, Index(9));
        assert!(matches!(progress.flow, Flow::Snapshot { .. }));
        progress.appended(Index(9), NOW, Index(9));
        assert!(matches!(progress.flow, Flow::Stream { .. }));
        assert_eq!(progress.next, Index(10));
    }
}
