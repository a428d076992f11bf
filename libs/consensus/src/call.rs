//! Types that a role exchanges with its Raft group.

use ozone_common::id::ClientId;

use crate::core::MemberId;

/// Identifies a call uniquely, so that the call takes effect at most once even if it is retried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Call {
    /// The ID of the calling process, which changes at every restart.
    pub client: ClientId,
    /// The call's sequence number within that process.
    pub sequence: u64,
    /// The lowest sequence number that still awaits a response. The group may discard the responses to earlier calls.
    pub lowest_unanswered: u64,
}

/// The membership and log state of a group, as one of its members sees them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupMembers {
    /// The member that founded the group. A joining member needs this ID.
    pub founder: MemberId,
    /// The latest term that the responding member has seen.
    pub term: u64,
    /// Whether the responding member is the leader.
    pub is_leader: bool,
    /// The index of the last entry in the responding member's log.
    pub last_index: u64,
    /// The index of the last entry that the responding member has applied.
    pub applied: u64,
    /// The digest of all entries up to `applied`.
    pub digest: u64,
    /// The group's layout version, which limits the formats that rows may have.
    pub layout: u32,
    /// The latest layout version that the responding member's build supports.
    pub layout_supported: u32,
    /// All members, sorted by ID.
    pub members: Vec<GroupMember>,
}

/// One member of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupMember {
    /// The member's ID.
    pub id: MemberId,
    /// Whether the member is a voter rather than a learner.
    pub voter: bool,
    /// Whether the member is the leader.
    pub leader: bool,
    /// The member's address, if known.
    pub address: Option<String>,
    /// The member's match index. The leader knows it for all members, and a follower only for itself.
    pub matched: Option<u64>,
    /// The software version that the member last reported.
    pub version: Option<String>,
}

impl GroupMember {
    /// Returns the member's address, or its ID if the address is unknown.
    pub(crate) fn name(&self) -> String {
        self.address.clone().unwrap_or_else(|| format!("{:016x}", self.id.0))
    }
}

/// A summary of a member's Raft state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct GroupState {
    /// The latest term that this member has seen.
    pub term: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// Whether this member is the leader and can execute commands, which requires that it has applied all entries of
    /// earlier terms.
    pub leader: bool,
    /// Whether this member knows the current leader, which may be this member itself.
    pub has_leader: bool,
    /// Whether this member is a voter. A new member is a learner until it has caught up.
    pub voter: bool,
    /// The number of voters in the group.
    pub voters: u32,
}

impl GroupState {
    /// Returns why this member cannot serve requests, or `None` if it is the leader or a voter that follows one.
    pub fn not_ready_reason(&self) -> Option<&'static str> {
        match self {
            Self { leader: true, .. } => None,
            Self { voter: false, .. } => Some("this member is not a voter of the Raft group yet"),
            Self { has_leader: false, .. } => Some("this member knows of no leader of the Raft group"),
            _ => None,
        }
    }
}
