//! Tracks which datanodes were sent each delete transaction and which have acknowledged it. This is in-memory
//! bookkeeping that every leader rebuilds.
//!
//! Each datanode has a cursor into the deletion log. Transactions are sent in order, and only a bounded number may be
//! unacknowledged. A transaction that times out is resent indefinitely. The tracker collects the acknowledgments, and a
//! transaction is removed from the log in one step once all members have acknowledged it. Acknowledgments are lost if
//! the tracker reaches its limit or the leader changes. The transaction is then resent and acknowledged again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ozone_common::id::DatanodeId;

/// LIMIT: maximum number of unacknowledged transactions per datanode.
pub const IN_FLIGHT_MAX: usize = 256;
/// LIMIT: maximum number of transactions whose acknowledgments are kept in memory.
const ANSWERS_MAX: usize = 100_000;
/// Timeout after which an unacknowledged transaction is resent.
pub const RETRY_AFTER: Duration = Duration::from_secs(30);

/// A hash of the containers of a transaction that a datanode was sent. If the datanode later becomes a member of
/// another container in the transaction, the hash changes and the transaction must be resent.
pub type Share = u64;

#[derive(Debug, Default)]
struct Node {
    stream: u64,
    /// All transactions up to this one have been sent or skipped.
    cursor: u64,
    /// Unacknowledged transactions, each with its send time and the fingerprint of the containers that were sent.
    in_flight: BTreeMap<u64, (Duration, Share)>,
    /// Transactions at or before the cursor that must be resent.
    again: BTreeSet<u64>,
}

/// The delivery state of delete transactions, for all datanodes.
#[derive(Debug, Default)]
pub struct DeleteTracker {
    /// The term in which the tracked transactions were sent.
    term: u64,
    nodes: BTreeMap<DatanodeId, Node>,
    answers: BTreeMap<u64, BTreeMap<DatanodeId, Share>>,
    /// For each transaction, the datanodes that were sent it and have not acknowledged it.
    awaited: BTreeMap<u64, BTreeSet<DatanodeId>>,
    /// Transactions that all recipients have acknowledged since the last [`Self::take_newly_acked`].
    fresh: BTreeSet<u64>,
    /// [`Self::partly_acked`] continues after this transaction.
    reviewed: u64,
}

/// The transactions that can be sent to a datanode now.
#[derive(Debug, PartialEq, Eq)]
pub struct Turn {
    /// Transactions to resend.
    pub again: Vec<u64>,
    /// New transactions are read from the log after this one.
    pub cursor: u64,
    /// Maximum number of transactions to send, including the resent ones.
    pub room: usize,
}

impl DeleteTracker {
    /// Resets the tracker if the term has changed, because another leader may have sent transactions and received
    /// acknowledgments in between.
    pub fn lead(&mut self, term: u64) {
        if self.term != term {
            *self = Self { term, ..Self::default() };
        }
    }

    /// Returns the transactions that can be sent to a datanode now. A new stream restarts at the front of the log,
    /// because commands on the old stream may have been lost.
    pub fn begin(&mut self, id: DatanodeId, stream: u64, now: Duration) -> Turn {
        let node = self.nodes.entry(id).or_default();
        if node.stream != stream {
            *node = Node { stream, ..Node::default() };
        }
        let late = |(sent, _): &(Duration, Share)| now.saturating_sub(*sent) >= RETRY_AFTER;
        let overdue: Vec<u64> = node.in_flight.iter().filter(|(_, sent)| late(sent)).map(|(t, _)| *t).collect();
        for transaction in overdue {
            node.in_flight.remove(&transaction);
            node.again.insert(transaction);
        }
        let room = IN_FLIGHT_MAX.saturating_sub(node.in_flight.len());
        Turn { again: node.again.iter().take(room).copied().collect(), cursor: node.cursor, room }
    }

    /// Records that `transaction` was sent to the datanode.
    pub fn sent(&mut self, id: DatanodeId, transaction: u64, share: Share, now: Duration) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.again.remove(&transaction);
            node.in_flight.insert(transaction, (now, share));
            node.cursor = node.cursor.max(transaction);
            self.awaited.entry(transaction).or_default().insert(id);
        }
    }

    /// Records that the datanode has nothing to delete for `transaction`.
    pub fn skipped(&mut self, id: DatanodeId, transaction: u64) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.again.remove(&transaction);
            node.cursor = node.cursor.max(transaction);
        }
        // The datanode may have been sent the transaction earlier, while it was still a member.
        if self.awaited.get(&transaction).is_some_and(|nodes| nodes.contains(&id)) {
            self.await_no_more(id, transaction);
        }
    }

    /// Records that the datanode has applied `transaction` durably.
    pub fn answered(&mut self, id: DatanodeId, transaction: u64) {
        let mut sent = None;
        if let Some(node) = self.nodes.get_mut(&id) {
            sent = node.in_flight.remove(&transaction);
            node.again.remove(&transaction);
        }
        self.answers.entry(transaction).or_default().insert(id, sent.map_or(0, |(_, share)| share));
        self.await_no_more(id, transaction);
        while self.answers.len() > ANSWERS_MAX {
            if let Some((forgotten, _)) = self.answers.pop_first() {
                self.fresh.remove(&forgotten);
            }
        }
    }

    /// Stops waiting for a datanode's acknowledgment. The transaction is queued for a check only when no other datanode
    /// is awaited, because a check reads each of its containers.
    fn await_no_more(&mut self, id: DatanodeId, transaction: u64) {
        let waits_for_others = self.awaited.get_mut(&transaction).is_some_and(|nodes| {
            nodes.remove(&id);
            !nodes.is_empty()
        });
        if !waits_for_others {
            self.awaited.remove(&transaction);
            self.fresh.insert(transaction);
        }
    }

    /// Returns the transactions that all recipients have acknowledged since the last call.
    pub fn take_fresh(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.fresh)
    }

    /// Schedules `transaction` for a member whose acknowledgment is missing, unless the transaction is in flight or
    /// still ahead of the datanode's cursor.
    pub fn ask_again(&mut self, id: DatanodeId, transaction: u64) {
        if let Some(node) = self.nodes.get_mut(&id)
            && transaction <= node.cursor
            && !node.in_flight.contains_key(&transaction)
            && node.again.len() < ANSWERS_MAX
        {
            node.again.insert(transaction);
        }
    }

    /// Returns the datanodes that have acknowledged `transaction` so far.
    pub fn answers(&self, transaction: u64) -> Vec<DatanodeId> {
        self.answers.get(&transaction).map(|nodes| nodes.keys().copied().collect()).unwrap_or_default()
    }

    /// Discards a datanode's acknowledgment if it was for other containers than the current ones, which `fingerprint`
    /// identifies.
    pub fn expect(&mut self, id: DatanodeId, transaction: u64, share: Share) {
        if let Some(nodes) = self.answers.get_mut(&transaction)
            && nodes.get(&id).is_some_and(|answered| *answered != share)
        {
            nodes.remove(&id);
        }
    }

    /// Returns the next `limit` transactions that have acknowledgments. Calls cycle through all of them, so that stuck
    /// transactions do not block the others.
    pub fn partly_answered(&mut self, most: usize) -> Vec<u64> {
        let next: Vec<u64> = self.answers.range(self.reviewed + 1..).take(most).map(|(t, _)| *t).collect();
        self.reviewed = next.get(most - 1).copied().unwrap_or(0);
        next
    }

    /// Forgets a transaction that was removed from the log.
    pub fn finished(&mut self, transaction: u64) {
        self.answers.remove(&transaction);
        self.awaited.remove(&transaction);
    }

    /// Returns the number of unacknowledged transactions, summed over all datanodes.
    pub fn in_flight(&self) -> usize {
        self.nodes.values().map(|node| node.in_flight.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> DatanodeId {
        DatanodeId::from_bytes([n; 16])
    }
    fn at(s: u64) -> Duration {
        Duration::from_secs(s)
    }

    #[test]
    fn what_is_not_answered_is_sent_again_and_a_new_stream_starts_over() {
        let mut tracker = DeleteTracker::default();
        assert_eq!(tracker.begin(id(1), 1, at(0)), Turn { again: vec![], cursor: 0, room: IN_FLIGHT_MAX });
        for transaction in [1, 2, 3] {
            tracker.sent(id(1), transaction, 1, at(0));
        }
        tracker.skipped(id(1), 4);
        tracker.answered(id(1), 2);
        assert_eq!(tracker.take_fresh(), BTreeSet::from([2]));
        assert!(tracker.take_fresh().is_empty());
        assert_eq!(tracker.begin(id(1), 1, at(29)), Turn { again: vec![], cursor: 4, room: IN_FLIGHT_MAX - 2 });
        assert_eq!(tracker.begin(id(1), 1, at(30)).again, [1, 3]);
        tracker.sent(id(1), 1, 1, at(30));
        assert_eq!(tracker.begin(id(1), 1, at(31)).again, [3]);
        assert_eq!(tracker.begin(id(1), 2, at(32)), Turn { again: vec![], cursor: 0, room: IN_FLIGHT_MAX });
        assert_eq!(tracker.answers(2), [id(1)], "acknowledgments outlive streams");
    }

    #[test]
    fn a_transaction_is_looked_at_once_nobody_else_is_awaited() {
        let mut tracker = DeleteTracker::default();
        for n in 1..=3 {
            tracker.begin(id(n), n.into(), at(0));
            tracker.sent(id(n), 7, 1, at(0));
        }
        tracker.answered(id(1), 7);
        tracker.answered(id(2), 7);
        assert!(tracker.take_fresh().is_empty());
        tracker.skipped(id(3), 7);
        assert_eq!(tracker.take_fresh(), BTreeSet::from([7]), "datanode 3 is no longer a member");
        tracker.skipped(id(3), 8);
        assert!(tracker.take_fresh().is_empty(), "transaction 8 was never sent");
    }

    #[test]
    fn a_forgotten_answer_is_asked_for_again() {
        let mut tracker = DeleteTracker::default();
        tracker.begin(id(1), 1, at(0));
        tracker.ask_again(id(1), 5);
        assert!(tracker.begin(id(1), 1, at(0)).again.is_empty(), "the transaction is ahead of the cursor");
        tracker.sent(id(1), 5, 1, at(0));
        tracker.ask_again(id(1), 5);
        assert!(tracker.begin(id(1), 1, at(0)).again.is_empty(), "the transaction is in flight");
        tracker.answered(id(1), 5);
        tracker.finished(5);
        tracker.ask_again(id(1), 5);
        assert_eq!(tracker.begin(id(1), 1, at(0)).again, [5]);
    }

    #[test]
    fn an_answer_counts_for_what_was_asked() {
        let mut tracker = DeleteTracker::default();
        tracker.begin(id(1), 1, at(0));
        tracker.sent(id(1), 7, 1, at(0));
        tracker.answered(id(1), 7);
        tracker.expect(id(1), 7, 1);
        assert_eq!(tracker.answers(7), [id(1)]);
        // The datanode has since become a member of another container in the transaction.
        tracker.expect(id(1), 7, 2);
        assert!(tracker.answers(7).is_empty());
        tracker.ask_again(id(1), 7);
        assert_eq!(tracker.begin(id(1), 1, at(0)).again, [7]);
    }

    #[test]
    fn both_bounds_hold() {
        let mut tracker = DeleteTracker::default();
        tracker.begin(id(1), 1, at(0));
        for transaction in 1..=IN_FLIGHT_MAX as u64 {
            tracker.sent(id(1), transaction, 1, at(0));
        }
        assert_eq!(tracker.begin(id(1), 1, at(1)).room, 0);
        assert_eq!(tracker.in_flight(), IN_FLIGHT_MAX);
        for transaction in 1..=ANSWERS_MAX as u64 + 10 {
            tracker.answered(id(2), transaction);
        }
        let first = tracker.partly_answered(ANSWERS_MAX - 1);
        assert_eq!((first.len(), first[0]), (ANSWERS_MAX - 1, 11));
        assert_eq!(tracker.partly_answered(2), [ANSWERS_MAX as u64 + 10], "the next call returns the rest");
        assert_eq!(tracker.partly_answered(2), [11, 12], "the cursor then wraps around");
    }
}
