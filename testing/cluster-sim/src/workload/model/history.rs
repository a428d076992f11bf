//! Checks that the history of one key is linearizable.
//!
//! The check follows the calls and returns in real-time order, and keeps every state that some order of the operations
//! can explain. It applies an operation only when a return forces it to (Lowe, "Testing for linearizability", 2017).
//! An operation with an unknown outcome never returns, so it can take effect at any later time, or never.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use super::key::{KeyState, Operation, Versioning};

/// The number of operations that a violation shows, in addition to the ones with an unknown outcome.
const SHOWN_MAX: usize = 20;

/// A point in real time. The tick orders events that happen at the same time.
#[derive(Clone, Copy, Debug)]
pub struct Stamp {
    pub tick: u64,
    /// The true time since the start of the simulation.
    pub time: Duration,
}

/// A finished operation.
#[derive(Clone, Debug)]
pub struct Record {
    /// The client and its request.
    pub label: Arc<str>,
    pub operation: Operation,
    pub start: Stamp,
    /// `None` if the outcome is unknown.
    pub end: Option<Stamp>,
}

/// One explanation of the events so far.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
struct Candidate {
    state: KeyState,
    /// The open operations that have taken effect.
    applied: BTreeSet<usize>,
}

impl Candidate {
    /// Returns the candidate after a step to `state`, which applies an operation unless it is an expiry.
    fn after(&self, state: KeyState, operation: Option<usize>) -> Self {
        Self { state, applied: self.applied.iter().copied().chain(operation).collect() }
    }
}

/// The operations on one key.
pub struct History {
    versioning: Versioning,
    /// The time from which a lifecycle rule may expire the key.
    expiry_ms: Option<u64>,
    records: Vec<Record>,
    /// The unchecked events by tick and record. A return has its time.
    events: BTreeMap<(u64, usize), Option<Duration>>,
    /// The records whose call has been checked, and whose return has not.
    open: BTreeSet<usize>,
    candidates: Vec<Candidate>,
    unresolved: usize,
}

impl History {
    /// Creates the history of a key that does not exist.
    pub fn new(versioning: Versioning, expiry_ms: Option<u64>) -> Self {
        Self {
            versioning,
            expiry_ms,
            records: Vec::new(),
            events: BTreeMap::new(),
            open: BTreeSet::new(),
            candidates: vec![Candidate::default()],
            unresolved: 0,
        }
    }

    /// Adds an operation, which must not have started before the horizon of an earlier check.
    pub fn add(&mut self, record: Record) {
        let index = self.records.len();
        self.events.insert((record.start.tick, index), None);
        match record.end {
            Some(end) => self.events.extend([((end.tick, index), Some(end.time))]),
            None => self.unresolved += 1,
        }
        self.records.push(record);
    }

    /// Returns the number of operations with an unknown outcome that may still take effect.
    pub fn unresolved(&self) -> usize {
        self.unresolved
    }

    /// Returns whether some events have not been checked.
    pub fn has_unchecked(&self) -> bool {
        !self.events.is_empty()
    }

    /// Checks the events before the tick `horizon`. The OM's time is at most `offset_ms` plus the time of an event.
    ///
    /// # Errors
    /// Describes the first operation that no order can explain, and the recent history.
    pub fn check(&mut self, horizon: u64, offset_ms: u64) -> Result<(), String> {
        while let Some(event) = self.events.first_entry().filter(|event| event.key().0 < horizon) {
            let ((_, index), returned) = event.remove_entry();
            self.open.insert(index);
            if let Some(time) = returned {
                let candidates = self.linearize(index, offset_ms + time.as_millis() as u64);
                if candidates.is_empty() {
                    return Err(self.describe(index));
                }
                self.open.remove(&index);
                self.candidates = self.without_redundant(candidates);
                self.resolve();
            }
        }
        Ok(())
    }

    /// Returns the history that starts with any state that the key may have had between the tick `start` and `end`.
    /// This history must have started with a key that does not exist, and must have all operations up to `end`.
    ///
    /// # Errors
    /// Fails like [`Self::check`].
    pub fn rewind(&self, start: u64, end: Stamp, offset_ms: u64) -> Result<Self, String> {
        let new = || Self::new(self.versioning, self.expiry_ms);
        let (mut replay, mut states) = (new(), BTreeSet::new());
        self.records.iter().for_each(|record| replay.add(record.clone()));
        // Only a return excludes states, so it is enough to look before each one.
        let returns = self.records.iter().filter_map(|record| Some(record.end?.tick));
        for horizon in BTreeSet::from_iter(returns.filter(|tick| (start..end.tick).contains(tick)).chain([end.tick])) {
            replay.check(horizon, offset_ms)?;
            states.extend(replay.reachable(offset_ms + end.time.as_millis() as u64));
        }
        let candidates = states.into_iter().map(|state| Candidate { state, applied: BTreeSet::new() }).collect();
        Ok(Self { candidates, ..new() })
    }

    /// Returns the states that the open changes can lead to.
    fn reachable(&self, time_ms: u64) -> impl Iterator<Item = KeyState> + use<> {
        let (mut visited, mut stack) = (BTreeSet::new(), self.candidates.clone());
        while let Some(candidate) = stack.pop() {
            if !visited.insert(candidate.clone()) {
                continue;
            }
            for index in &self.open - &candidate.applied {
                let operation = &self.records[index].operation;
                if !operation.is_read() {
                    let states = candidate.state.apply(operation, self.versioning, time_ms);
                    stack.extend(states.into_iter().map(|state| candidate.after(state, Some(index))));
                }
            }
            stack.extend(self.expire(&candidate.state, time_ms).into_iter().map(|state| candidate.after(state, None)));
        }
        visited.into_iter().map(|candidate| candidate.state)
    }

    /// Returns the states that can follow if a lifecycle rule is due.
    fn expire(&self, state: &KeyState, time_ms: u64) -> Vec<KeyState> {
        let is_due = self.expiry_ms.is_some_and(|expiry_ms| expiry_ms <= time_ms);
        if is_due { state.expire(self.versioning) } else { Vec::new() }
    }

    /// Returns the candidates in which the operation `returning` has taken effect, after any other open operations.
    fn linearize(&self, returning: usize, time_ms: u64) -> BTreeSet<Candidate> {
        let (mut found, mut visited) = (BTreeSet::new(), BTreeSet::new());
        let mut stack = self.candidates.clone();
        while let Some(mut candidate) = stack.pop() {
            let mut steps = Vec::new();
            for index in &self.open - &candidate.applied {
                let operation = &self.records[index].operation;
                for state in candidate.state.apply(operation, self.versioning, time_ms) {
                    // Applying a read as early as possible excludes no order, and keeps the search small.
                    if operation.is_read() && state == candidate.state {
                        candidate.applied.insert(index);
                    } else {
                        steps.push((state, Some(index)));
                    }
                }
            }
            if candidate.applied.remove(&returning) {
                found.insert(candidate);
            } else if visited.insert(candidate.clone()) {
                steps.extend(self.expire(&candidate.state, time_ms).into_iter().map(|state| (state, None)));
                stack.extend(steps.into_iter().map(|(state, index)| candidate.after(state, index)));
            }
        }
        found
    }

    /// Drops each candidate that differs from another only in having applied more operations with an unknown outcome.
    fn without_redundant(&self, candidates: BTreeSet<Candidate>) -> Vec<Candidate> {
        let subsumes = |other: &Candidate, candidate: &Candidate| {
            other.applied.len() < candidate.applied.len()
                && other.applied.is_subset(&candidate.applied)
                && candidate.applied.difference(&other.applied).all(|index| self.records[*index].end.is_none())
        };
        let sorted = Vec::from_iter(candidates);
        let needed = sorted.chunk_by(|a, b| a.state == b.state).flat_map(|group| {
            group.iter().filter(move |candidate| !group.iter().any(|other| subsumes(other, candidate)))
        });
        needed.cloned().collect()
    }

    /// Closes the operations with an unknown outcome that have taken effect in every candidate.
    fn resolve(&mut self) {
        self.open.retain(|index| {
            let is_resolved = self.records[*index].end.is_none()
                && self.candidates.iter().all(|candidate| candidate.applied.contains(index));
            if is_resolved {
                self.candidates.iter_mut().for_each(|candidate| candidate.applied.retain(|other| other != index));
                self.unresolved -= 1;
            }
            !is_resolved
        });
    }

    fn describe(&self, failed: usize) -> String {
        let end_tick = self.records[failed].end.map_or(u64::MAX, |end| end.tick);
        let mut earlier = Vec::from_iter((0..self.records.len()).filter(|i| self.records[*i].start.tick < end_tick));
        earlier.sort_by_key(|index| self.records[*index].start.tick);
        let last_write = earlier.iter().rev().find(|index| !self.records[**index].operation.is_read());
        let mut text = String::from("no order of the operations explains the marked result");
        for (position, index) in earlier.iter().enumerate() {
            if position + SHOWN_MAX >= earlier.len() || self.open.contains(index) || last_write == Some(index) {
                let Record { label, operation, start, end } = &self.records[*index];
                let end = end.map_or("unknown".to_owned(), |end| format!("{:.4}", end.time.as_secs_f64()));
                let (mark, start) = (if *index == failed { '>' } else { ' ' }, start.time.as_secs_f64());
                write!(text, "\n {mark} {start:.4} to {end}  {label}: {operation:?}").expect("a string can grow");
            }
        }
        let states = BTreeSet::from_iter(self.candidates.iter().map(|candidate| &candidate.state));
        format!("{text}\n   possible states before it: {:?}", Vec::from_iter(states.into_iter().take(4)))
    }
}
