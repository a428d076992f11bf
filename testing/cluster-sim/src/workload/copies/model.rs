//! The reference model of the copier's keys.

use std::ops::Range;

use bytes::Bytes;

use crate::workload::content::Content;

/// A range of the bytes that a client has uploaded.
#[derive(Clone, Debug)]
pub struct Data {
    pub content: Content,
    pub range: Range<u64>,
}

impl Data {
    pub fn bytes(&self) -> Bytes {
        self.content.bytes(self.range.clone())
    }

    pub fn length(&self) -> u64 {
        self.range.end - self.range.start
    }

    pub fn slice(&self, range: &Range<u64>) -> Self {
        Self { content: self.content, range: self.range.start + range.start..self.range.start + range.end }
    }
}

/// What the client knows of a key. A key passes through these states in order, and can stay in any.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum State {
    Writing,
    Written,
    Deleting,
    Deleted,
}

#[derive(Clone, Debug)]
pub struct Key {
    pub bucket: String,
    pub name: String,
    pub data: Data,
    /// Whether it is written as a file, which is empty until it is closed.
    pub is_file: bool,
    pub state: State,
    /// The number of the key's writes that may still take effect.
    pub pending_writes: u32,
}

impl Key {
    pub fn must_exist(&self) -> bool {
        self.state == State::Written
    }

    pub fn may_exist(&self) -> bool {
        self.state != State::Deleted || self.pending_writes != 0
    }
}

/// The states of the keys during a backup. A key whose state has changed meanwhile may or may not be in the backup.
pub type Period = Vec<State>;

/// All keys that the client has tried to write, in that order.
#[derive(Default)]
pub struct Model {
    pub keys: Vec<Key>,
}

impl Model {
    /// Records the start of a backup.
    pub fn begin_period(&self) -> Period {
        self.keys.iter().map(|key| key.state).collect()
    }

    /// Records its end.
    pub fn end_period(&self, period: &mut Period) {
        period.resize(self.keys.len(), State::Writing);
        let changed = period.iter_mut().zip(&self.keys).filter(|(state, key)| **state != key.state);
        changed.for_each(|(state, _)| *state = State::Writing);
    }

    /// Expects the keys to be as they were during a backup.
    pub fn rewind(&mut self, period: &Period) {
        let (earlier, later) = self.keys.split_at_mut(period.len());
        earlier.iter_mut().zip(period).for_each(|(key, state)| key.state = *state);
        later.iter_mut().for_each(|key| (key.state, key.pending_writes) = (State::Deleted, 0));
    }
}
