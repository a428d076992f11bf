//! A simulated member: its process, and the disk and clock that outlive the process.

use std::collections::BTreeMap;

use ozone_consensus::core::{EntryId, Index, MemberId, Raft, ReadId, Role};

use super::disk::Disk;
use super::machine::StateMachine;
use crate::clock::Clock;

#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: MemberId,
    pub(super) disk: Disk,
    pub(super) clock: Clock,
    /// Number of times that the process has started. Events scheduled for an earlier incarnation are ignored.
    pub(super) incarnation: u64,
    pub(super) process: Option<Process>,
}

#[derive(Debug)]
pub(super) struct Process {
    pub(super) raft: Raft,
    pub(super) machine: StateMachine,
    /// The member's pending proposals, each with its write number and the oracle's floor when it started.
    pub(super) writes: BTreeMap<EntryId, (u64, Index)>,
    /// The pending read barriers, each with the oracle's floor when it started.
    pub(super) barriers: BTreeMap<ReadId, Index>,
    /// The granted reads that wait for their read index to be applied, as (read index, floor) pairs.
    pub(super) granted: Vec<(Index, Index)>,
    /// The state of a fetched snapshot, held until the output that installs it is written.
    pub(super) fetched: Option<StateMachine>,
    /// The number of the output that installs a snapshot, until that output is durable.
    pub(super) installing: Option<u64>,
    /// The simulated time of the next wakeup.
    pub(super) wake_at: Option<u64>,
}

impl Process {
    pub(super) fn new(raft: Raft, machine: StateMachine) -> Self {
        Self {
            raft,
            machine,
            writes: BTreeMap::new(),
            barriers: BTreeMap::new(),
            granted: Vec::new(),
            fetched: None,
            installing: None,
            wake_at: None,
        }
    }

    pub(super) fn is_leader(&self) -> bool {
        matches!(self.raft.role(), Role::Leader { .. })
    }
}
