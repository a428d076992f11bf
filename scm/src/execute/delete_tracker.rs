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
const ACKS_MAX: usize = 100_000;
/// Timeout after which an unacknowledged transaction is resent.
pub const RETRY_AFTER: Duration = Duration::from_secs(30);

/// A hash of the containers of a transaction that a datanode was sent. If the datanode later becomes a member of
/// another container in the transaction, the hash changes and the transaction must be resent.
pub type Fingerprint = u64;

#[derive(Debug, Default)]
struct NodeState {
    stream: u64,
    /// All transactions up to this one have been sent or skipped.
    cursor: u64,
    /// Unacknowledged transactions, each with its send time and the fingerprint of the containers that were sent.
    in_flight: BTreeMap<u64, (Duration, Fingerprint)>,
    /// Transactions at or before the cursor that must be resent.
    resend: BTreeSet<u64>,
}

/// The delivery state of delete transactions, for all datanodes.
#[derive(Debug, Default)]
pub struct DeleteTracker {
    /// The term in which the tracked transactions were sent.
    term: u64,
    nodes: BTreeMap<DatanodeId, NodeState>,
    acks: BTreeMap<u64, BTreeMap<DatanodeId, Fingerprint>>,
    /// For each transaction, the datanodes that were sent it and have not acknowledged it.
    awaited: BTreeMap<u64, BTreeSet<DatanodeId>>,
    /// Transactions that all recipients have acknowledged since the last [`Self::take_newly_acked`].
    newly_acked: BTreeSet<u64>,
    /// [`Self::partly_acked`] continues after this transaction.
    review_cursor: u64,
}

/// The transactions that can be sent to a datanode now.
#[derive(Debug, PartialEq, Eq)]
pub struct SendWindow {
    /// Transactions to resend.
    pub resend: Vec<u64>,
    /// New transactions are read from the log after this one.
    pub cursor: u64,
    /// Maximum number of transactions to send, including the resent ones.
    pub capacity: usize,
}

impl DeleteTracker {
    /// Resets the tracker if the term has changed, because another leader may have sent transactions and received
    /// acknowledgments in between.
    pub fn set_term(&mut self, term: u64) {
        if self.term != term {
            *self = Self { term, ..Self::default() };
        }
    }

    /// Returns the transactions that can be sent to a datanode now. A new stream restarts at the front of the log,
    /// because commands on the old stream may have been lost.
    pub fn send_window(&mut self, id: DatanodeId, stream: u64, now: Duration) -> SendWindow {
        let node = self.nodes.entry(id).or_default();
        if node.stream != stream {
            *node = NodeState { stream, ..NodeState::default() };
        }
        let is_overdue = |(sent, _): &(Duration, Fingerprint)| now.saturating_sub(*sent) >= RETRY_AFTER;
        let overdue: Vec<u64> = node.in_flight.iter().filter(|(_, sent)| is_overdue(sent)).map(|(t, _)| *t).collect();
        for transaction in overdue {
            node.in_flight.remove(&transaction);
            node.resend.insert(transaction);
        }
        let capacity = IN_FLIGHT_MAX.saturating_sub(node.in_flight.len());
        SendWindow { resend: node.resend.iter().take(capacity).copied().collect(), cursor: node.cursor, capacity }
    }

    /// Records that `transaction` was sent to the datanode.
    pub fn record_sent(&mut self, id: DatanodeId, transaction: u64, fingerprint: Fingerprint, now: Duration) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.resend.remove(&transaction);
            node.in_flight.insert(transaction, (now, fingerprint));
            node.cursor = node.cursor.max(transaction);
            self.awaited.entry(transaction).or_default().insert(id);
        }
    }

    /// Records that the datanode has nothing to delete for `transaction`.
    pub fn record_skipped(&mut self, id: DatanodeId, transaction: u64) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.resend.remove(&transaction);
            node.cursor = node.cursor.max(transaction);
        }
        // The datanode may have been sent the transaction earlier, while it was still a member.
        if self.awaited.get(&transaction).is_some_and(|nodes| nodes.contains(&id)) {
            self.stop_awaiting(id, transaction);
        }
    }

    /// Records that the datanode has applied `transaction` durably.
    pub fn record_ack(&mut self, id: DatanodeId, transaction: u64) {
        let mut sent = None;
        if let Some(node) = self.nodes.get_mut(&id) {
            sent = node.in_flight.remove(&transaction);
            node.resend.remove(&transaction);
        }
        self.acks.entry(transaction).or_default().insert(id, sent.map_or(0, |(_, fingerprint)| fingerprint));
        self.stop_awaiting(id, transaction);
        while self.acks.len() > ACKS_MAX {
            if let Some((evicted, _)) = self.acks.pop_first() {
                self.newly_acked.remove(&evicted);
            }
        }
    }

    /// Stops waiting for a datanode's acknowledgment. The transaction is queued for a check only when no other datanode
    /// is awaited, because a check reads each of its containers.
    fn stop_awaiting(&mut self, id: DatanodeId, transaction: u64) {
        let waits_for_others = self.awaited.get_mut(&transaction).is_some_and(|nodes| {
            nodes.remove(&id);
            !nodes.is_empty()
        });
        if !waits_for_others {
            self.awaited.remove(&transaction);
            self.newly_acked.insert(transaction);
        }
    }

    /// Returns the transactions that all recipients have acknowledged since the last call.
    pub fn take_newly_acked(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.newly_acked)
    }

    /// Schedules `transaction` for a member whose acknowledgment is missing, unless the transaction is in flight or
    /// still ahead of the datanode's cursor.
    pub fn schedule_resend(&mut self, id: DatanodeId, transaction: u64) {
        if let Some(node) = self.nodes.get_mut(&id)
            && transaction <= node.cursor
            && !node.in_flight.contains_key(&transaction)
            && node.resend.len() < ACKS_MAX
        {
            node.resend.insert(transaction);
        }
    }

    /// Returns the datanodes that have acknowledged `transaction` so far.
    pub fn acked_by(&self, transaction: u64) -> Vec<DatanodeId> {
        self.acks.get(&transaction).map(|nodes| nodes.keys().copied().collect()).unwrap_or_default()
    }

    /// Discards a datanode's acknowledgment if it was for other containers than the current ones, which `fingerprint`
    /// identifies.
    pub fn discard_outdated_ack(&mut self, id: DatanodeId, transaction: u64, fingerprint: Fingerprint) {
        if let Some(nodes) = self.acks.get_mut(&transaction)
            && nodes.get(&id).is_some_and(|acked| *acked != fingerprint)
        {
            nodes.remove(&id);
        }
    }

    /// Returns the next `limit` transactions that have acknowledgments. Calls cycle through all of them, so that stuck
    /// transactions do not block the others.
    pub fn partly_acked(&mut self, limit: usize) -> Vec<u64> {
        let next: Vec<u64> = self.acks.range(self.review_cursor + 1..).take(limit).map(|(t, _)| *t).collect();
        self.review_cursor = next.get(limit - 1).copied().unwrap_or(0);
        next
    }

    /// Forgets a transaction that was removed from the log.
    pub fn forget(&mut self, transaction: u64) {
        self.acks.remove(&transaction);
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
    fn resends_after_timeout_and_restarts_on_a_new_stream() {
        let mut tracker = DeleteTracker::default();
        assert_eq!(
            tracker.send_window(id(1), 1, at(0)),
            SendWindow { resend: vec![], cursor: 0, capacity: IN_FLIGHT_MAX }
        );
        for transaction in [1, 2, 3] {
            tracker.record_sent(id(1), transaction, 1, at(0));
        }
        tracker.record_skipped(id(1), 4);
        tracker.record_ack(id(1), 2);
        assert_eq!(tracker.take_newly_acked(), BTreeSet::from([2]));
        assert!(tracker.take_newly_acked().is_empty());
        assert_eq!(
            tracker.send_window(id(1), 1, at(29)),
            SendWindow { resend: vec![], cursor: 4, capacity: IN_FLIGHT_MAX - 2 }
        );
        assert_eq!(tracker.send_window(id(1), 1, at(30)).resend, [1, 3]);
        tracker.record_sent(id(1), 1, 1, at(30));
        assert_eq!(tracker.send_window(id(1), 1, at(31)).resend, [3]);
        assert_eq!(
            tracker.send_window(id(1), 2, at(32)),
            SendWindow { resend: vec![], cursor: 0, capacity: IN_FLIGHT_MAX }
        );
        assert_eq!(tracker.acked_by(2), [id(1)], "acknowledgments outlive streams");
    }

    #[test]
    fn transaction_is_checked_once_no_datanode_is_awaited() {
        let mut tracker = DeleteTracker::default();
        for n in 1..=3 {
            tracker.send_window(id(n), n.into(), at(0));
            tracker.record_sent(id(n), 7, 1, at(0));
        }
        tracker.record_ack(id(1), 7);
        tracker.record_ack(id(2), 7);
        assert!(tracker.take_newly_acked().is_empty());
        tracker.record_skipped(id(3), 7);
        assert_eq!(tracker.take_newly_acked(), BTreeSet::from([7]), "datanode 3 is no longer a member");
        tracker.record_skipped(id(3), 8);
        assert!(tracker.take_newly_acked().is_empty(), "transaction 8 was never sent");
    }

    #[test]
    fn resends_a_transaction_whose_ack_was_forgotten() {
        let mut tracker = DeleteTracker::default();
        tracker.send_window(id(1), 1, at(0));
        tracker.schedule_resend(id(1), 5);
        assert!(tracker.send_window(id(1), 1, at(0)).resend.is_empty(), "the transaction is ahead of the cursor");
        tracker.record_sent(id(1), 5, 1, at(0));
        tracker.schedule_resend(id(1), 5);
        assert!(tracker.send_window(id(1), 1, at(0)).resend.is_empty(), "the transaction is in flight");
        tracker.record_ack(id(1), 5);
        tracker.forget(5);
        tracker.schedule_resend(id(1), 5);
        assert_eq!(tracker.send_window(id(1), 1, at(0)).resend, [5]);
    }

    #[test]
    fn ack_covers_only_the_containers_that_were_sent() {
        let mut tracker = DeleteTracker::default();
        tracker.send_window(id(1), 1, at(0));
        tracker.record_sent(id(1), 7, 1, at(0));
        tracker.record_ack(id(1), 7);
        tracker.discard_outdated_ack(id(1), 7, 1);
        assert_eq!(tracker.acked_by(7), [id(1)]);
        // The datanode has since become a member of another container in the transaction.
        tracker.discard_outdated_ack(id(1), 7, 2);
        assert!(tracker.acked_by(7).is_empty());
        tracker.schedule_resend(id(1), 7);
        assert_eq!(tracker.send_window(id(1), 1, at(0)).resend, [7]);
    }

    #[test]
    fn limits_in_flight_transactions_and_stored_acks() {
        let mut tracker = DeleteTracker::default();
        tracker.send_window(id(1), 1, at(0));
        for transaction in 1..=IN_FLIGHT_MAX as u64 {
            tracker.record_sent(id(1), transaction, 1, at(0));
        }
        assert_eq!(tracker.send_window(id(1), 1, at(1)).capacity, 0);
        assert_eq!(tracker.in_flight(), IN_FLIGHT_MAX);
        for transaction in 1..=ACKS_MAX as u64 + 10 {
            tracker.record_ack(id(2), transaction);
        }
        let first = tracker.partly_acked(ACKS_MAX - 1);
        assert_eq!((first.len(), first[0]), (ACKS_MAX - 1, 11));
        assert_eq!(tracker.partly_acked(2), [ACKS_MAX as u64 + 10], "the next call returns the rest");
        assert_eq!(tracker.partly_acked(2), [11, 12], "the cursor then wraps around");
    }
}
