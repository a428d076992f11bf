//! Checks the guarantees to clients against every applied entry and every response.
//!
//! The log orders all writes, and a read sees a prefix of the log. A history is therefore linearizable if each
//! operation's index is at or after that of every operation that completed before it started. This is Herlihy and
//! Wing's definition, with the log as the witness.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use ozone_consensus::core::{Entry, EntryId, Index, MemberId};

use super::machine::{StateMachine, write_number};

#[derive(Debug, Default)]
pub(super) struct Oracle {
    /// The ID of the entry applied at each index, and the state digest after it.
    applied: BTreeMap<Index, (EntryId, u64)>,
    /// The index at which each write was applied.
    writes: BTreeMap<u64, Index>,
    /// The highest index of any completed operation.
    floor: Index,
    pub(super) writes_acknowledged: u64,
    pub(super) reads_completed: u64,
    pub(super) last_acknowledged: Index,
}

impl Oracle {
    /// Returns the lowest index that an operation starting now may observe.
    pub(super) fn floor(&self) -> Index {
        self.floor
    }

    /// Checks an entry that a member has applied. All members must apply the same entry at an index and reach the same
    /// state, and no write may be applied twice.
    pub(super) fn check_applied(&mut self, member: MemberId, entry: &Entry, machine: &StateMachine) -> Result<()> {
        let index = entry.id.index;
        let (id, digest) = *self.applied.entry(index).or_insert((entry.id, machine.digest));
        ensure!(
            id == entry.id,
            "member {member} applied entry {}, but entry {id} was applied at that index before",
            entry.id
        );
        ensure!(digest == machine.digest, "the state of member {member} diverged after entry {id}");
        if let Some(write) = write_number(&entry.payload) {
            let first_index = *self.writes.entry(write).or_insert(index);
            ensure!(first_index == index, "write {write} was applied twice, at indexes {first_index} and {index}");
        }
        Ok(())
    }

    /// Checks that an installed snapshot matches the state that other members had at its index.
    pub(super) fn check_installed(&self, member: MemberId, machine: &StateMachine) -> Result<()> {
        let seen = self.applied.get(&machine.applied).map(|(_, digest)| *digest);
        ensure!(
            seen == Some(machine.digest),
            "the snapshot at index {} on member {member} does not match the state at that index",
            machine.applied
        );
        Ok(())
    }

    /// Checks an acknowledged write. `floor` is the value of [`Oracle::floor`] when the write started.
    pub(super) fn check_write(&mut self, write: u64, entry_id: EntryId, floor: Index) -> Result<()> {
        let applied = self.applied.get(&entry_id.index).map(|(id, _)| *id);
        ensure!(
            applied == Some(entry_id),
            "write {write} was acknowledged as entry {entry_id}, but {applied:?} was applied"
        );
        ensure!(
            self.writes.get(&write) == Some(&entry_id.index),
            "write {write} was acknowledged but is not in its entry"
        );
        ensure!(
            entry_id.index > floor,
            "write {write} at {entry_id} is not after index {floor}, which completed earlier"
        );
        self.writes_acknowledged += 1;
        self.last_acknowledged = self.last_acknowledged.max(entry_id.index);
        self.floor = self.floor.max(entry_id.index);
        Ok(())
    }

    /// Checks a read that observed the state at `index`. `floor` is the value of [`Oracle::floor`] when the read
    /// started.
    pub(super) fn check_read(&mut self, index: Index, floor: Index) -> Result<()> {
        ensure!(index >= floor, "stale read at index {index}: index {floor} completed before the read started");
        self.reads_completed += 1;
        self.floor = self.floor.max(index);
        Ok(())
    }
}
