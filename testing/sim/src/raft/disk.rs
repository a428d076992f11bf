//! A member's simulated disk. Writes become durable only when they are synced, and a crash preserves a random prefix of
//! the unsynced writes.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;

use ozone_consensus::core::{
    Config, Entry, EntryId, HardState, Index, Membership, Raft, ReadLog, RestoredState, SnapshotMark, StartError,
};

use super::machine::StateMachine;
use crate::rng::SimRng;

/// One write to the disk. Writes are applied in the order in which outputs request them.
#[derive(Debug)]
pub(super) enum Write {
    HardState(HardState),
    Install(SnapshotMark, StateMachine),
    /// Truncates the log from the entry's index on, and appends the entry.
    Append(Entry),
}

#[derive(Debug)]
pub(super) struct Disk {
    hard_state: HardState,
    compacted: EntryId,
    log: BTreeMap<Index, Entry>,
    /// The durable state machine, which is restored after a crash.
    pub(super) flushed: StateMachine,
    pub(super) snapshot: (SnapshotMark, StateMachine),
    /// The unsynced writes, grouped by output number.
    unsynced: VecDeque<(u64, Vec<Write>)>,
    /// The number of the last output that the in-flight sync covers.
    syncing: Option<u64>,
    /// The factor by which syncs are slower than normal.
    pub(super) slowdown: u64,
}

impl Disk {
    pub(super) fn new(initial_members: Membership) -> Self {
        Self {
            hard_state: HardState::default(),
            compacted: EntryId::ZERO,
            log: BTreeMap::new(),
            flushed: StateMachine::empty(),
            snapshot: (SnapshotMark::initial(initial_members), StateMachine::empty()),
            unsynced: VecDeque::new(),
            syncing: None,
            slowdown: 1,
        }
    }

    /// Starts a member from the durable state.
    pub(super) fn start(&self, config: Config, now: std::time::Duration) -> Result<Raft, StartError> {
        let mut restored =
            RestoredState::new(self.hard_state, self.snapshot.0.clone(), self.flushed.applied, self.compacted);
        for entry in self.log.values() {
            restored.push_entry(entry)?;
        }
        Raft::new(config, restored, now)
    }

    /// Writes an output without syncing it.
    pub(super) fn write(&mut self, number: u64, writes: Vec<Write>) {
        self.unsynced.push_back((number, writes));
    }

    /// Starts a sync of all writes so far. Returns `false` if there is nothing to sync or a sync is already in flight.
    pub(super) fn start_sync(&mut self) -> bool {
        if self.syncing.is_some() {
            return false;
        }
        self.syncing = self.unsynced.back().map(|(number, _)| *number);
        self.syncing.is_some()
    }

    /// Completes the in-flight sync, and returns the number of the last output that is now durable.
    pub(super) fn finish_sync(&mut self) -> Option<u64> {
        let number = self.syncing.take()?;
        while self.unsynced.front().is_some_and(|(first, _)| *first <= number) {
            let (_, writes) = self.unsynced.pop_front()?;
            writes.into_iter().for_each(|write| self.make_durable(write));
        }
        Some(number)
    }

    /// Simulates a power loss, which preserves a random prefix of the unsynced writes and discards the rest.
    pub(super) fn crash(&mut self, rng: &mut SimRng) {
        let writes: Vec<Write> =
            std::mem::take(&mut self.unsynced).into_iter().flat_map(|(_, writes)| writes).collect();
        let kept = rng.below(writes.len() as u64 + 1) as usize;
        writes.into_iter().take(kept).for_each(|write| self.make_durable(write));
        self.syncing = None;
    }

    fn make_durable(&mut self, write: Write) {
        match write {
            Write::HardState(hard_state) => self.hard_state = hard_state,
            Write::Append(entry) => {
                self.log.split_off(&entry.id.index);
                self.log.insert(entry.id.index, entry);
            }
            Write::Install(mark, machine) => {
                self.log.clear();
                self.compacted = mark.last;
                self.flushed = machine;
                self.snapshot = (mark, machine);
            }
        }
    }

    /// Removes the log entries up to and including `last`.
    pub(super) fn compact_to(&mut self, last: EntryId) {
        self.log = self.log.split_off(&last.index.next());
        self.compacted = last;
    }
}

impl ReadLog for Disk {
    type Error = Infallible;

    fn read(&self, from: Index, to: Index, bytes_max: usize) -> Result<Vec<Entry>, Infallible> {
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry.payload.size_bytes();
            entry.id.index == from || bytes <= bytes_max
        };
        Ok(self.log.range(from..=to).map(|(_, entry)| entry).take_while(fits).cloned().collect())
    }
}
