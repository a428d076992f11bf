//! What roles and a group say to each other.

use ozone_common::id::ClientId;

use crate::core::MemberId;

/// Names a call for ever, so that it has effect once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Call {
    /// One incarnation of the caller's process.
    pub client: ClientId,
    /// The call's number in it.
    pub sequence: u64,
    /// Answers to calls below may be forgotten.
    pub lowest_unanswered: u64,
}

/// A group as one of its members sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupMembers {
    /// The first member ever; who joins needs to know it.
    pub founder: MemberId,
    /// The latest term it knows.
    pub term: u64,
    /// Whether the member that answers leads.
    pub leads: bool,
    /// Last entry of its log.
    pub last: u64,
    /// Last entry that it applied,
    pub applied: u64,
    /// and the digest of all rows up to there.
    pub digest: u64,
    /// Version of the formats that rows may have,
    pub layout: u32,
    /// and the latest that the answering member's build knows.
    pub layout_known: u32,
    /// Everyone, by id.
    pub members: Vec<GroupMember>,
}

/// One of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupMember {
    /// Which.
    pub id: MemberId,
    /// Whether it elects and commits, or only follows.
    pub voter: bool,
    /// Whether it leads.
    pub leader: bool,
    /// Where it is reached, as far as known.
    pub address: Option<String>,
    /// Up to here it has the log; known to the leader, and of the member that answers.
    pub matched: Option<u64>,
}

/// How a group's member stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct GroupState {
    /// The latest term it knows.
    pub term: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Whether it leads and has applied everything of earlier terms, so that it executes.
    pub leader: bool,
    /// Whether it knows who leads; perhaps itself.
    pub led: bool,
    /// Whether it votes. A new member does not until it has caught up.
    pub voter: bool,
    /// Voting members of the group.
    pub members: u32,
}

impl GroupState {
    /// What keeps a member from being of use; nothing where it leads or follows a leader.
    pub fn obstacle(&self) -> Option<&'static str> {
        match self {
            Self { leader: true, .. } => None,
            Self { voter: false, .. } => Some("this member does not belong to the group's voters yet"),
            Self { led: false, .. } => Some("no member of the group leads, as far as this one knows"),
            _ => None,
        }
    }
}
