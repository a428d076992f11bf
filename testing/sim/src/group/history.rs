//! Checks the clients' responses for linearizability against the journal of applied writes.
//!
//! Every operation has a position in one total order. A write's position is its sequence number, and a read's position
//! is the sequence number of the last write that it saw. A history is linearizable if each response matches the state
//! at its position, and no operation is positioned before one that completed before it started.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};

#[derive(Clone, Copy, Debug)]
pub(super) struct Ended {
    pub register: u8,
    /// The value that was written, or `None` if the operation only read.
    pub wrote: Option<u64>,
    pub place: u64,
    /// The register's value before the operation.
    pub found: u64,
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// The highest position of any completed operation.
    floor: u64,
    ended: Vec<Ended>,
}

impl History {
    /// Returns the lowest position that an operation starting now may observe.
    pub fn floor(&self) -> u64 {
        self.floor
    }

    pub fn len(&self) -> usize {
        self.ended.len()
    }

    /// Records the completion of an operation. `floor` is the value of [`History::floor`] when the operation started.
    pub fn end(&mut self, floor: u64, ended: Ended) -> Result<()> {
        let in_order = if ended.wrote.is_some() { ended.place > floor } else { ended.place >= floor };
        ensure!(in_order, "{ended:?} is ordered before position {floor}, which completed before it started");
        self.floor = self.floor.max(ended.place);
        self.ended.push(ended);
        Ok(())
    }

    /// Checks all responses against the journal of applied writes.
    pub fn check(&self, journal: &BTreeMap<u64, (u8, u64)>) -> Result<()> {
        let values: BTreeSet<u64> = journal.values().map(|(_, value)| *value).collect();
        ensure!(values.len() == journal.len(), "a call was applied twice");
        let numbers = journal.keys().copied();
        ensure!(numbers.eq(1..=journal.len() as u64), "sequence numbers have gaps: {:?}", journal.keys());
        for ended in &self.ended {
            // A read observes the value just after its position, and a write observes the value just before its
            // position.
            let end = if ended.wrote.is_some() { ended.place } else { ended.place + 1 };
            let before = journal.range(..end).rev().find(|(_, (register, _))| *register == ended.register);
            let held = before.map_or(0, |(_, (_, value))| *value);
            ensure!(ended.found == held, "{ended:?}, but the register contained {held}");
            if let Some(value) = ended.wrote {
                let at = journal.get(&ended.place).with_context(|| format!("{ended:?} was acknowledged but lost"))?;
                ensure!(*at == (ended.register, value), "{ended:?} was acknowledged, but the journal has {at:?}");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wrote(place: u64, value: u64, found: u64) -> Ended {
        Ended { register: 1, wrote: Some(value), place, found }
    }

    fn saw(place: u64, found: u64) -> Ended {
        Ended { register: 1, wrote: None, place, found }
    }

    /// Returns whether the history is accepted if each operation starts after the previous one has completed.
    fn passes(answers: &[Ended], journal: &[(u8, u64)]) -> bool {
        let mut history = History::default();
        let ended = answers.iter().all(|ended| history.end(history.floor(), *ended).is_ok());
        let journal = (1..).zip(journal.iter().copied()).collect();
        ended && history.check(&journal).is_ok()
    }

    #[test]
    fn the_judge_knows_right_from_wrong() {
        assert!(passes(&[wrote(1, 7, 0), saw(1, 7), wrote(2, 8, 7), saw(3, 8)], &[(1, 7), (1, 8), (2, 9)]));
        assert!(!passes(&[wrote(1, 7, 0), saw(0, 0)], &[(1, 7)]), "a read that misses a completed write");
        assert!(!passes(&[wrote(1, 7, 0)], &[]), "a lost write");
        assert!(!passes(&[wrote(1, 7, 0)], &[(1, 8)]), "a different write at the same position");
        assert!(!passes(&[saw(1, 0)], &[(1, 7)]), "a stale value");
        assert!(!passes(&[], &[(1, 7), (1, 7)]), "a call applied twice");
        assert!(!passes(&[wrote(2, 8, 0)], &[(1, 7), (1, 8)]), "a wrong previous value");
    }
}
