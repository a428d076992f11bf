//! The work that the Raft core hands to its driver.

use super::entry::Entry;
use super::id::{Index, MemberId, Term};
use super::message::Envelope;
use super::restore::{HardState, SnapshotMark};

/// The work that the driver must do after one iteration. [`super::Raft::output`] returns it.
///
/// The driver performs these steps in order:
/// 1. Send `messages`. They may be sent before anything is written, because the core holds back messages that depend on
///    durability until [`super::Raft::on_persisted`].
/// 2. If [`Output::must_persist`] is true, persist `hard_state`, `install` and `append`, in that order or atomically,
///    and then call `on_persisted(number)`. Outputs must become durable in order, but the driver may take further
///    outputs in the meantime, so one sync may cover several.
/// 3. Handle the remaining fields in any order.
#[derive(Debug, Default)]
#[must_use = "the driver must execute every output"]
pub struct Output {
    /// The sequence number to pass to [`super::Raft::on_persisted`], starting at 1.
    pub number: u64,
    /// The term and vote, if they changed.
    pub hard_state: Option<HardState>,
    /// A fetched snapshot (see [`super::Raft::snapshot_fetched`]) that replaces the state machine. The driver empties
    /// the log and restarts it after the snapshot.
    pub install: Option<SnapshotMark>,
    /// Entries to append. The driver first truncates the log from the index of the first entry on.
    pub append: Vec<Entry>,
    /// Messages for other members. Delivery need not be reliable.
    pub messages: Vec<Envelope>,
    /// The member's new role, if it changed. Only the last of several changes in one iteration is reported.
    pub role: Option<Role>,
    /// Read barriers that were granted or have failed.
    pub reads: Vec<ReadOutcome>,
    /// A snapshot to fetch from another member, without touching the current state machine.
    pub fetch: Option<SnapshotFetch>,
}

impl Output {
    /// Returns whether the driver must persist this output and then call `on_persisted`.
    pub fn must_persist(&self) -> bool {
        self.hard_state.is_some() || self.install.is_some() || !self.append.is_empty()
    }

    /// Returns whether the output contains no work.
    pub fn is_empty(&self) -> bool {
        !self.must_persist()
            && self.messages.is_empty()
            && self.role.is_none()
            && self.reads.is_empty()
            && self.fetch.is_none()
    }
}

/// A member's Raft role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The member follows a leader or is waiting for one.
    Follower {
        /// The leader of the current term, if known.
        leader: Option<MemberId>,
    },
    /// The member is running a pre-vote or an election.
    Candidate,
    /// The member is the leader.
    Leader {
        /// The term in which the member was elected.
        term: Term,
        /// The index of the no-op entry that starts the term. Once it is applied, all entries of earlier terms are
        /// applied too.
        noop: Index,
    },
}

/// A request to the driver to fetch a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotFetch {
    /// The member that has the snapshot.
    pub from: MemberId,
    /// The mark of the offered snapshot. A later snapshot is also acceptable.
    pub mark: SnapshotMark,
}

/// The ID of a read barrier. See [`super::Raft::read_barrier`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ReadId(pub u64);

/// The outcome of a read barrier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadOutcome {
    /// The barrier's ID.
    pub id: ReadId,
    /// The read index. Once this member has applied it, a read sees every write that was acknowledged before the
    /// barrier was requested. `None` means that the leader changed first, and the caller must retry.
    pub index: Option<Index>,
}
