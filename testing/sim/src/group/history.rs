//! Checks the clients' responses for linearizability against the journal of applied writes.
//!
//! Every operation has a position in one total order. A write's position is its sequence number, and a read's position
//! is the sequence number of the last write that it saw. A history is linearizable if each response matches the state
//! at its position, and no operation is positioned before one that completed before it started.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};

#[derive(Clone, Copy, Debug)]
pub(super) struct CompletedOperation {
    pub register: u8,
    /// The value that was written, or `None` if the operation only read.
    pub wrote: Option<u64>,
    pub position: u64,
    /// The register's value before the operation.
    pub observed: u64,
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// The highest position of any completed operation.
    floor: u64,
    completed: Vec<CompletedOperation>,
}

impl History {
    /// Returns the lowest position that an operation starting now may observe.
    pub fn floor(&self) -> u64 {
        self.floor
    }

    pub fn len(&self) -> usize {
        self.completed.len()
    }

    /// Records the completion of an operation. `floor` is the value of [`History::floor`] when the operation started.
    pub fn complete(&mut self, floor: u64, operation: CompletedOperation) -> Result<()> {
        let in_order = if operation.wrote.is_some() { operation.position > floor } else { operation.position >= floor };
        ensure!(in_order, "{operation:?} is ordered before position {floor}, which completed before it started");
        self.floor = self.floor.max(operation.position);
        self.completed.push(operation);
        Ok(())
    }

    /// Checks all responses against the journal of applied writes.
    pub fn check(&self, journal: &BTreeMap<u64, (u8, u64)>) -> Result<()> {
        let values: BTreeSet<u64> = journal.values().map(|(_, value)| *value).collect();
        ensure!(values.len() == journal.len(), "a call was applied twice");
        let numbers = journal.keys().copied();
        ensure!(numbers.eq(1..=journal.len() as u64), "sequence numbers have gaps: {:?}", journal.keys());
        for operation in &self.completed {
            // A read observes the value just after its position, and a write observes the value just before its
            // position.
            let end = if operation.wrote.is_some() { operation.position } else { operation.position + 1 };
            let before = journal.range(..end).rev().find(|(_, (register, _))| *register == operation.register);
            let expected = before.map_or(0, |(_, (_, value))| *value);
            ensure!(operation.observed == expected, "{operation:?}, but the register contained {expected}");
            if let Some(value) = operation.wrote {
                let entry = journal
                    .get(&operation.position)
                    .with_context(|| format!("{operation:?} was acknowledged but lost"))?;
                ensure!(
                    *entry == (operation.register, value),
                    "{operation:?} was acknowledged, but the journal has {entry:?}"
                );
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(position: u64, value: u64, observed: u64) -> CompletedOperation {
        CompletedOperation { register: 1, wrote: Some(value), position, observed }
    }

    fn read(position: u64, observed: u64) -> CompletedOperation {
        CompletedOperation { register: 1, wrote: None, position, observed }
    }

    /// Returns whether the history is accepted if each operation starts after the previous one has completed.
    fn is_linearizable(operations: &[CompletedOperation], journal: &[(u8, u64)]) -> bool {
        let mut history = History::default();
        let completed = operations.iter().all(|completed| history.complete(history.floor(), *completed).is_ok());
        let journal = (1..).zip(journal.iter().copied()).collect();
        completed && history.check(&journal).is_ok()
    }

    #[test]
    fn accepts_valid_histories_and_rejects_anomalies() {
        assert!(is_linearizable(&[write(1, 7, 0), read(1, 7), write(2, 8, 7), read(3, 8)], &[(1, 7), (1, 8), (2, 9)]));
        assert!(!is_linearizable(&[write(1, 7, 0), read(0, 0)], &[(1, 7)]), "a read that misses a completed write");
        assert!(!is_linearizable(&[write(1, 7, 0)], &[]), "a lost write");
        assert!(!is_linearizable(&[write(1, 7, 0)], &[(1, 8)]), "a different write at the same position");
        assert!(!is_linearizable(&[read(1, 0)], &[(1, 7)]), "a stale value");
        assert!(!is_linearizable(&[], &[(1, 7), (1, 7)]), "a call applied twice");
        assert!(!is_linearizable(&[write(2, 8, 0)], &[(1, 7), (1, 8)]), "a wrong previous value");
    }
}
