//! What clients were answered, held against the journal of what had effect.
//!
//! Every operation has a place in one order: a change its number, what only looked the number of the last change it saw. A history is linearizable if
//! each operation's answer is that of its place, and no place lies before that of an operation that had ended before it began.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};

#[derive(Clone, Copy, Debug)]
pub(super) struct Ended {
    pub register: u8,
    /// What was written; `None` where it only looked.
    pub wrote: Option<u64>,
    pub place: u64,
    /// What the register held before.
    pub found: u64,
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// The last place at which an operation has ended.
    floor: u64,
    ended: Vec<Ended>,
}

impl History {
    /// What an operation that begins now must not fall behind.
    pub fn floor(&self) -> u64 {
        self.floor
    }

    pub fn len(&self) -> usize {
        self.ended.len()
    }

    /// An operation that began at `floor` was answered.
    pub fn end(&mut self, floor: u64, ended: Ended) -> Result<()> {
        let in_order = if ended.wrote.is_some() { ended.place > floor } else { ended.place >= floor };
        ensure!(in_order, "{ended:?} falls behind {floor}, where something had ended before it began");
        self.floor = self.floor.max(ended.place);
        self.ended.push(ended);
        Ok(())
    }

    /// Holds all answers against the changes that had effect.
    pub fn check(&self, journal: &BTreeMap<u64, (u8, u64)>) -> Result<()> {
        let values: BTreeSet<u64> = journal.values().map(|(_, value)| *value).collect();
        ensure!(values.len() == journal.len(), "a call had effect twice");
        let numbers = journal.keys().copied();
        ensure!(numbers.eq(1..=journal.len() as u64), "numbers of changes have gaps: {:?}", journal.keys());
        for ended in &self.ended {
            // What the register held right after `place`, or right before a change at `place`.
            let end = if ended.wrote.is_some() { ended.place } else { ended.place + 1 };
            let before = journal.range(..end).rev().find(|(_, (register, _))| *register == ended.register);
            let held = before.map_or(0, |(_, (_, value))| *value);
            ensure!(ended.found == held, "{ended:?}, but the register held {held}");
            if let Some(value) = ended.wrote {
                let at =
                    journal.get(&ended.place).with_context(|| format!("{ended:?} was acknowledged and is gone"))?;
                ensure!(*at == (ended.register, value), "{ended:?} was acknowledged, but there is {at:?}");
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

    /// Whether the answers pass, each begun when all before it had ended.
    fn passes(answers: &[Ended], journal: &[(u8, u64)]) -> bool {
        let mut history = History::default();
        let ended = answers.iter().all(|ended| history.end(history.floor(), *ended).is_ok());
        let journal = (1..).zip(journal.iter().copied()).collect();
        ended && history.check(&journal).is_ok()
    }

    #[test]
    fn the_judge_knows_right_from_wrong() {
        assert!(passes(&[wrote(1, 7, 0), saw(1, 7), wrote(2, 8, 7), saw(3, 8)], &[(1, 7), (1, 8), (2, 9)]));
        assert!(!passes(&[wrote(1, 7, 0), saw(0, 0)], &[(1, 7)]), "a read that goes back");
        assert!(!passes(&[wrote(1, 7, 0)], &[]), "a lost write");
        assert!(!passes(&[wrote(1, 7, 0)], &[(1, 8)]), "another's write in its place");
        assert!(!passes(&[saw(1, 0)], &[(1, 7)]), "a stale value");
        assert!(!passes(&[], &[(1, 7), (1, 7)]), "one call, two effects");
        assert!(!passes(&[wrote(2, 8, 0)], &[(1, 7), (1, 8)]), "a wrong value before");
    }
}
