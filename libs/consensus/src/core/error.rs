//! Errors that the Raft core returns to its driver.

use super::config::ConfigError;
use super::id::{Index, MemberId};
use super::restore::RestoreError;

/// An error that prevents a member from starting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error("invalid Raft configuration: {0}")]
    Config(#[from] ConfigError),
    /// The restored state is inconsistent.
    #[error("inconsistent Raft state: {0}")]
    Restore(#[from] RestoreError),
}

/// The reason why a request was rejected. A rejected request changes nothing and never takes effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Only the leader can serve the request.
    #[error("this member is not the leader; the leader is {leader:?}")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<MemberId>,
    },
    /// A leadership transfer is in progress.
    #[error("leadership is being transferred to member {to}; retry on that member")]
    Transferring {
        /// The target of the transfer.
        to: MemberId,
    },
    /// The proposal would exceed [`super::Config::uncommitted_bytes_max`].
    #[error(
        "too many uncommitted proposals: {bytes} bytes are waiting for a quorum and the maximum is {max}; retry later"
    )]
    TooManyUncommittedBytes {
        /// Bytes that are proposed but not yet committed.
        bytes: usize,
        /// The configured maximum in bytes.
        max: usize,
    },
    /// The read barrier would exceed [`super::Config::reads_max`].
    #[error("the maximum of {max} reads are already waiting for a quorum; retry later")]
    TooManyReads {
        /// The configured maximum.
        max: usize,
    },
    /// The previous membership change is not committed yet. Only one change may be pending at a time.
    #[error("the membership change in entry {since} is not committed yet; retry when it is")]
    ChangePending {
        /// The index of the entry that contains the current membership.
        since: Index,
    },
    /// A leader may not change the membership until it has committed an entry of its own term.
    #[error("the leader's first entry {noop} is not committed yet; retry later")]
    NoopUncommitted {
        /// The index of the no-op entry at the start of the leader's term.
        noop: Index,
    },
    /// The change names an unknown member, adds an existing one, removes the last voter or exceeds the maximum group
    /// size.
    #[error(
        "invalid membership change: the member is unknown, already present or the last voter, or the group is full"
    )]
    InvalidChange,
    /// The learner is too far behind to be promoted. As a voter it could delay every commit.
    #[error(
        "cannot promote member {member}: it has replicated the log up to entry {matched} of {last}; let it catch up"
    )]
    LearnerBehind {
        /// The learner to promote.
        member: MemberId,
        /// The learner's match index.
        matched: Index,
        /// The leader's last log index.
        last: Index,
    },
    /// The target of a leadership transfer is not a voter, or is already the leader.
    #[error("cannot transfer leadership to member {0}: it is not one of the other voters")]
    NotAnotherVoter(MemberId),
}
