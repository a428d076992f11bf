//! Detects that a whole group was started on older or empty state. See docs/operations/recovery.md.
//!
//! Raft cannot detect this: if every member is restored from a backup, the members agree with each other. So other
//! roles keep a [`Mark`], the position of a command that they saw this group execute, and present it later. The group
//! is behind if its [`Timeline`] does not contain the mark.
//!
//! Comparing sequence numbers would not be enough, because a restored group issues the same numbers and terms again and
//! can overtake the mark. A timeline therefore records where each *run* (the commands of one leader in one term) ended.
//! A restored group always starts a new run, so the run that the backup interrupted stays shorter than the mark.

use ozone_kvstore::{Batch, Error, Read, Result, Table};
use ozone_proto::consensus::v1::LogMark;
use prost::Message;

use crate::executor::Stamp;

/// The key of the row that stores the last mark of the current run.
const HEAD: &[u8] = b"timeline";
/// The key of the row that stores the runs that have ended.
const PAST: &[u8] = b"timeline_past";
/// LIMIT: the maximum number of ended runs that are stored. A mark from before the oldest one is accepted without a
/// comparison.
const RUNS_MAX: usize = 1024;

/// The position of a command in a group's history. The default is the empty history, which every timeline contains.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Mark {
    /// How many times an admin has accepted a rollback of the group.
    #[prost(uint64, tag = "1")]
    pub recovery: u64,
    /// The leader's term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The log time at which the run began. It distinguishes two runs with the same term and is never compared by age.
    #[prost(uint64, tag = "3")]
    pub since_ms: u64,
    /// The command's sequence number.
    #[prost(uint64, tag = "4")]
    pub sequence: u64,
}

impl Mark {
    /// Returns the later of two marks, or `self` if neither is later.
    pub fn later(self, other: Self) -> Self {
        if (other.recovery, other.sequence) > (self.recovery, self.sequence) { other } else { self }
    }

    /// Reads the mark stored under `key`. Returns the default mark if there is none.
    ///
    /// # Errors
    /// If the row cannot be read or decoded.
    pub fn read(view: &dyn Read, table: Table, key: &[u8]) -> Result<Self> {
        read_row(view, table, key)
    }

    /// Stores the mark under `key`.
    pub fn put(self, batch: &mut Batch, table: Table, key: &'static [u8]) {
        batch.put(table, key, self.encode_to_vec());
    }

    /// Returns whether every history that contains this mark is known to contain `other` too.
    pub fn includes(self, other: Self) -> bool {
        other.sequence == 0 || self.is_same_run(other) && other.sequence <= self.sequence
    }

    fn is_same_run(self, other: Self) -> bool {
        (self.recovery, self.term, self.since_ms) == (other.recovery, other.term, other.since_ms)
    }
}

impl std::fmt::Display for Mark {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.sequence {
            0 => f.write_str("no command"),
            sequence => write!(f, "command {sequence} of term {}", self.term),
        }
    }
}

impl From<Option<LogMark>> for Mark {
    fn from(mark: Option<LogMark>) -> Self {
        let LogMark { recovery, term, since_ms, sequence } = mark.unwrap_or_default();
        Self { recovery, term, since_ms, sequence }
    }
}

impl From<Mark> for Option<LogMark> {
    fn from(Mark { recovery, term, since_ms, sequence }: Mark) -> Self {
        Some(LogMark { recovery, term, since_ms, sequence })
    }
}

#[derive(Clone, PartialEq, Message)]
struct PastRuns {
    /// The last mark of each run, oldest first.
    #[prost(message, repeated, tag = "1")]
    runs: Vec<Mark>,
    /// The last sequence number of the runs that are no longer stored.
    #[prost(uint64, tag = "2")]
    dropped_through: u64,
}

/// A group's history, stored in two rows of one of the role's tables.
#[derive(Clone, Copy, Debug)]
pub struct Timeline(pub Table);

impl Timeline {
    /// Returns the latest mark.
    ///
    /// # Errors
    /// If the row cannot be read or decoded.
    pub fn head(self, view: &dyn Read) -> Result<Mark> {
        read_row(view, self.0, HEAD)
    }

    /// Returns whether the state in `view` includes the command at `mark`, or an admin has accepted its loss.
    ///
    /// # Errors
    /// If a row cannot be read or decoded.
    pub fn contains(self, view: &dyn Read, mark: Mark) -> Result<bool> {
        // ORDER: read the head first. If a run ends between the two reads, the second read finds it.
        let head = self.head(view)?;
        if mark.sequence == 0 || mark.recovery != head.recovery {
            return Ok(mark.recovery <= head.recovery);
        }
        if mark.is_same_run(head) {
            return Ok(mark.sequence <= head.sequence);
        }
        let past: PastRuns = read_row(view, self.0, PAST)?;
        Ok(mark.sequence <= past.dropped_through || past.runs.iter().any(|end| end.includes(mark)))
    }

    /// Makes the command with this stamp the latest mark.
    ///
    /// # Errors
    /// If a row cannot be read or decoded.
    pub fn advance(self, view: &dyn Read, stamp: Stamp, batch: &mut Batch) -> Result<()> {
        let head = self.head(view)?;
        let mut next = Mark { sequence: stamp.sequence, ..head };
        if head.sequence == 0 || head.term != stamp.term {
            next.term = stamp.term;
            next.since_ms = stamp.now_ms;
        }
        if head.sequence != 0 && head.term != stamp.term {
            let mut past: PastRuns = read_row(view, self.0, PAST)?;
            past.runs.push(head);
            if past.runs.len() > RUNS_MAX {
                past.dropped_through = past.runs.remove(0).sequence;
            }
            batch.put(self.0, PAST, past.encode_to_vec());
        }
        next.put(batch, self.0, HEAD);
        Ok(())
    }

    /// Accepts the loss of the history up to `lost`, the latest mark that another role holds. All existing marks are
    /// contained from now on, and a copy of the lost state is itself behind if it is started again.
    ///
    /// # Errors
    /// If the row cannot be read or decoded.
    pub fn accept_loss(self, view: &dyn Read, stamp: Stamp, lost: Mark, batch: &mut Batch) -> Result<()> {
        let recovery = self.head(view)?.recovery.max(lost.recovery).saturating_add(1);
        Mark { recovery, term: stamp.term, since_ms: stamp.now_ms, sequence: stamp.sequence }.put(batch, self.0, HEAD);
        batch.delete(self.0, PAST);
        Ok(())
    }
}

fn read_row<T: Message + Default>(view: &dyn Read, table: Table, key: &[u8]) -> Result<T> {
    let Some(value) = view.get(table, key)? else { return Ok(T::default()) };
    T::decode(value).map_err(|error| Error::Corrupt {
        attempted: format!("read row `{}` of table `{}`", String::from_utf8_lossy(key), table.0),
        detail: error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use ozone_common::env::mem_disk::MemDisk;
    use ozone_kvstore::mem::MemStore;
    use ozone_kvstore::{Store, TableOptions};
    use proptest::prelude::*;

    use super::*;

    const TABLE: Table = Table("meta");
    const TIMELINE: Timeline = Timeline(TABLE);

    /// A group's state, with the reference model: the set of all commands in its history.
    #[derive(Clone, Default)]
    struct State {
        batches: Vec<Batch>,
        term: u64,
        sequence: u64,
        history: BTreeSet<usize>,
    }

    impl State {
        fn store(&self) -> MemStore {
            let store = MemStore::new(Arc::new(MemDisk::new()), &[(TABLE, TableOptions::Resident)]);
            self.batches.iter().for_each(|batch| store.write(batch).unwrap());
            store
        }

        fn stamp(&mut self, now_ms: u64) -> Stamp {
            self.sequence += 1;
            Stamp { now_ms, previous_ms: 0, term: self.term, sequence: self.sequence, layout: 1 }
        }

        fn command(&mut self, store: &MemStore, now_ms: u64) -> Mark {
            let mut batch = Batch::new();
            TIMELINE.advance(store, self.stamp(now_ms), &mut batch).unwrap();
            store.write(&batch).unwrap();
            self.batches.push(batch);
            TIMELINE.head(store).unwrap()
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn timeline_contains_exactly_its_own_history(
            steps in prop::collection::vec((0..8u8, any::<prop::sample::Index>()), 0..60),
        ) {
            let (mut state, mut backups, mut marks) = (State::default(), vec![State::default()], Vec::new());
            for (now_ms, (step, backup)) in (1..).zip(steps) {
                match step {
                    0 => state.term += 1,
                    1 => backups.push(state.clone()),
                    2 => {
                        state = backup.get(&backups).clone();
                        state.term += 1;
                    }
                    _ => {
                        state.history.insert(marks.len());
                        marks.push(state.command(&state.store(), now_ms));
                    }
                }
                let store = state.store();
                for (command, mark) in marks.iter().enumerate() {
                    prop_assert_eq!(TIMELINE.contains(&store, *mark).unwrap(), state.history.contains(&command));
                }
            }
        }
    }

    #[test]
    fn accepting_a_loss_covers_old_marks_and_outdates_the_lost_state() {
        let mut newer = State::default();
        let newer_store = newer.store();
        newer.command(&newer_store, 1);
        let mut older = State { term: 1, ..newer.clone() };
        let lost = newer.command(&newer_store, 2);
        let store = older.store();
        assert!(!TIMELINE.contains(&store, lost).unwrap());

        let mut batch = Batch::new();
        TIMELINE.accept_loss(&store, older.stamp(3), lost, &mut batch).unwrap();
        store.write(&batch).unwrap();
        assert!(TIMELINE.contains(&store, lost).unwrap());
        let accepted = older.command(&store, 4);
        assert_eq!(lost.later(accepted), accepted);
        assert!(TIMELINE.contains(&store, accepted).unwrap());
        assert!(!TIMELINE.contains(&newer_store, accepted).unwrap());
    }

    #[test]
    fn limits_number_of_stored_runs() {
        let mut state = State::default();
        let store = state.store();
        let mut marks = Vec::new();
        for term in 1..=RUNS_MAX as u64 + 5 {
            state.term = term;
            marks.push(state.command(&store, term));
        }
        assert_eq!(read_row::<PastRuns>(&store, TABLE, PAST).unwrap().runs.len(), RUNS_MAX);
        assert!(marks.iter().all(|mark| TIMELINE.contains(&store, *mark).unwrap()));
    }
}
