//! The messages that members exchange.
//!
//! The network may lose, delay, duplicate and reorder messages, but must not alter them. The core trusts the `from`
//! field, so the transport must authenticate peers.

use super::entry::Entry;
use super::id::{EntryId, Index, MemberId, Term};
use super::restore::SnapshotMark;

/// A message and its recipient.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Envelope {
    /// The recipient.
    pub to: MemberId,
    /// The message to deliver.
    pub message: Message,
}

/// A message from one member to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// The sender.
    pub from: MemberId,
    /// The sender's current term. In a [`Body::PreVote`] and in a reply that grants it, this is the term of the
    /// proposed election.
    pub term: Term,
    /// The type and contents of the message.
    pub body: Body,
}

/// The type and contents of a message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Body {
    /// Asks whether the receiver would vote for the sender. The receiver does not adopt the term or record a vote, so a
    /// member that cannot win does not disrupt the group.
    PreVote {
        /// The sender's last log entry.
        last: EntryId,
    },
    /// The reply to [`Body::PreVote`].
    PreVoteReply {
        /// Whether the sender would grant its vote.
        granted: bool,
    },
    /// Requests the receiver's vote in the message's term.
    RequestVote {
        /// The candidate's last log entry.
        last: EntryId,
        /// Whether the leader requested this election. If so, a voter may vote even though it is in contact with the
        /// leader.
        transfer: bool,
    },
    /// The reply to [`Body::RequestVote`]. A voter sends a grant only after it has persisted the vote.
    VoteReply {
        /// Whether the sender voted for the candidate.
        granted: bool,
    },
    /// Replicates entries from the leader's log.
    AppendEntries {
        /// The entry that precedes `entries`. The receiver accepts the entries only if its log contains this entry.
        prev: EntryId,
        /// Consecutive entries. Empty if the leader only probes whether the receiver has `prev`.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// Acknowledges appended entries or an installed snapshot.
    AppendAccepted {
        /// The index up to which the sender's log matches the leader's and is persisted.
        matched: Index,
    },
    /// Rejects a [`Body::AppendEntries`] because the sender's log does not contain its `prev` entry.
    AppendRejected {
        /// The index of the missing entry.
        prev_index: Index,
        /// The sender's last entry whose index and term are at most those of the missing entry.
        hint: EntryId,
    },
    /// Asserts the sender's leadership and propagates the commit index.
    Heartbeat {
        /// The leader's commit index, capped at the receiver's match index.
        commit: Index,
        /// The heartbeat's sequence number, which the reply echoes.
        round: u64,
    },
    /// The reply to [`Body::Heartbeat`].
    HeartbeatReply {
        /// The `round` of the heartbeat.
        round: u64,
    },
    /// Requests a read index from the leader for the follower's pending read barriers up to `read`.
    ReadIndex {
        /// A random number that identifies this run of the sender, because barrier numbers restart in each run.
        incarnation: u64,
        /// The number of the sender's latest read barrier.
        read: u64,
    },
    /// The reply to [`Body::ReadIndex`].
    ReadIndexReply {
        /// The `incarnation` of the request.
        incarnation: u64,
        /// The `read` of the request.
        read: u64,
        /// The read index. Once it is applied, a read sees every write that was acknowledged before the request.
        index: Index,
    },
    /// Offers a snapshot because the leader has compacted entries that the receiver needs. The receiver can fetch this
    /// snapshot, or a later one, from the sender.
    SnapshotOffer {
        /// The mark of the leader's latest snapshot.
        mark: SnapshotMark,
    },
    /// Asks the receiver to start an election immediately, to complete a leadership transfer.
    TimeoutNow,
    /// Informs the receiver that its message had an earlier term than the sender's.
    StaleTerm,
}
