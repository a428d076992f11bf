//! Checks, while the clients run, that the history of their calls is linearizable.
//!
//! The checker follows the events in the order in which they happened, and keeps every state that the model may be in.
//! When a call ends, it tries all orders in which that call and the other pending ones could have taken effect. This is
//! the just-in-time algorithm of Lowe, "Testing for linearizability" (2017). The checker lags behind the clients,
//! because it waits for a call's outcome before it passes the call's start.
//!
//! A call with an unknown outcome stays pending until [`History::fence`], and can double the number of states.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;

use super::model::{Rules, State};
use super::operation::{Call, Operation, Outcome};

/// The number of possible states that the description of a violation shows.
const STATES_SHOWN: usize = 3;

/// An outcome that no order of the calls explains.
#[derive(Debug)]
pub struct Violation {
    pub invariant: &'static str,
    pub description: String,
}

#[derive(Clone, Copy)]
enum Event {
    Start(u64),
    End(u64),
    AbandonLease(u64),
    Fence,
    BeginPeriod(usize),
    EndPeriod,
}

/// A possible state, with the pending calls that have already taken effect in it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
struct Configuration {
    state: State,
    finished: BTreeSet<u64>,
}

impl Configuration {
    /// Returns a state in which no call takes another step.
    fn settled(mut state: State) -> Self {
        state.cancel_steps();
        Self { state, finished: BTreeSet::new() }
    }
}

/// The calls of all clients on one tree.
pub struct History {
    rules: Rules,
    next_id: u64,
    /// The events that the checker has not reached.
    events: VecDeque<Event>,
    /// The calls that await their outcome.
    running: BTreeMap<u64, Operation>,
    /// The calls that have an outcome, and whose start the checker has not reached.
    queued: BTreeMap<u64, Call>,
    /// The calls that may take effect at the checker's position.
    pending: BTreeMap<u64, Call>,
    /// Never empty.
    configurations: BTreeSet<Configuration>,
    /// For each backup, the states that the tree may have had while it ran.
    periods: Vec<BTreeSet<State>>,
    /// The backup that runs at the checker's position.
    period: Option<usize>,
}

impl History {
    /// Starts the history of an empty tree.
    pub fn new(rules: Rules) -> Self {
        Self {
            rules,
            next_id: 0,
            events: VecDeque::new(),
            running: BTreeMap::new(),
            queued: BTreeMap::new(),
            pending: BTreeMap::new(),
            configurations: BTreeSet::from([Configuration::default()]),
            periods: Vec::new(),
            period: None,
        }
    }

    /// Returns a state that the tree may have had recently, from which clients choose their paths.
    pub fn recent_state(&self) -> State {
        self.configurations.first().map(|first| first.state.clone()).unwrap_or_default()
    }

    /// Returns whether every call has been checked.
    pub fn is_checked(&self) -> bool {
        self.events.is_empty()
    }

    /// Records that a client is about to make a call, and returns the call's ID.
    pub fn start(&mut self, operation: Operation) -> u64 {
        self.next_id += 1;
        self.running.insert(self.next_id, operation);
        self.events.push_back(Event::Start(self.next_id));
        self.next_id
    }

    /// Records that a call has taken effect, unless its outcome is unknown. A read does so before its data arrives.
    pub fn end(&mut self, id: u64) {
        self.events.push_back(Event::End(id));
    }

    /// Records that a lease may end at any time from now on.
    pub fn abandon_lease(&mut self, lease: u64) {
        self.events.push_back(Event::AbandonLease(lease));
    }

    /// Records that none of the calls so far can take effect any more.
    pub fn fence(&mut self) {
        self.events.push_back(Event::Fence);
    }

    /// Records the start of a backup, and returns the number of its period. Periods must not overlap.
    pub fn begin_period(&mut self) -> usize {
        let period = self.periods.len();
        self.periods.push(BTreeSet::new());
        self.events.push_back(Event::BeginPeriod(period));
        period
    }

    /// Records the end of a backup.
    pub fn end_period(&mut self) {
        self.events.push_back(Event::EndPeriod);
    }

    /// Expects the tree to be as it was at some instant of `period`, and its writers to be gone. Every call must have
    /// been checked.
    pub fn rewind(&mut self, period: usize) {
        let states = &self.periods[period];
        let files = states.iter().flat_map(|state| state.tree.files.values());
        self.rules.abandoned_leases.extend(files.map(|file| file.lease));
        self.configurations = states.iter().cloned().map(Configuration::settled).collect();
        self.pending.clear();
    }

    /// Records the outcome of a call, and checks as much of the history as possible.
    pub fn set_outcome(&mut self, id: u64, outcome: Outcome) -> Result<(), Violation> {
        if let Some(operation) = self.running.remove(&id) {
            self.queued.insert(id, Call { id, operation, outcome });
        }
        while let Some(event) = self.events.front().copied() {
            if let (Some(period), Event::End(_) | Event::EndPeriod) = (self.period, event) {
                let reached = self.explore(|_| false);
                self.periods[period].extend(reached.into_iter().map(|configuration| configuration.state));
            }
            match event {
                Event::Start(id) => match self.queued.remove(&id) {
                    Some(call) => self.admit(call),
                    None => break,
                },
                Event::End(id) => self.linearize(id)?,
                Event::AbandonLease(lease) => {
                    self.rules.abandoned_leases.insert(lease);
                }
                Event::Fence => self.cancel_pending(),
                Event::BeginPeriod(period) => self.period = Some(period),
                Event::EndPeriod => self.period = None,
            }
            self.events.pop_front();
        }
        Ok(())
    }

    fn admit(&mut self, call: Call) {
        if !matches!(call.outcome, Outcome::Replied(_)) {
            self.rules.abandoned_leases.insert(call.new_lease());
        }
        if call.outcome != Outcome::Unknown || !call.is_read_only() {
            self.pending.insert(call.id, call);
        }
    }

    /// Keeps only the configurations in which the call `id` has taken effect.
    fn linearize(&mut self, id: u64) -> Result<(), Violation> {
        let Some(call) = self.pending.get(&id).filter(|call| call.outcome != Outcome::Unknown) else { return Ok(()) };
        let reached = self.explore(|configuration| configuration.finished.contains(&id));
        let without_call =
            |mut configuration: Configuration| configuration.finished.remove(&id).then_some(configuration);
        let configurations: BTreeSet<_> = reached.into_iter().filter_map(without_call).collect();
        if configurations.is_empty() {
            return Err(self.describe(call));
        }
        self.configurations = configurations;
        self.pending.remove(&id);
        Ok(())
    }

    /// Keeps the states that result if each pending call has either taken effect or never will.
    fn cancel_pending(&mut self) {
        let reached = self.explore(|_| false).into_iter();
        self.configurations = reached.map(|configuration| Configuration::settled(configuration.state)).collect();
        self.pending.clear();
    }

    /// Returns the configurations that pending calls can lead to. The search does not continue beyond a goal.
    fn explore(&self, is_goal: impl Fn(&Configuration) -> bool) -> BTreeSet<Configuration> {
        let (mut reached, mut stack) = (BTreeSet::new(), Vec::from_iter(self.configurations.iter().cloned()));
        while let Some(mut current) = stack.pop() {
            self.finish_reads(&mut current);
            if !reached.insert(current.clone()) || is_goal(&current) {
                continue;
            }
            for call in self.pending.values().filter(|call| !current.finished.contains(&call.id)) {
                for successor in current.state.successors(call, &self.rules) {
                    let mut finished = current.finished.clone();
                    finished.extend(successor.is_last.then_some(call.id));
                    stack.push(Configuration { state: successor.state, finished });
                }
            }
        }
        reached
    }

    /// Finishes the read-only calls that the state explains. Delaying such a call could not explain anything more.
    fn finish_reads(&self, Configuration { state, finished }: &mut Configuration) {
        for call in self.pending.values().filter(|call| call.is_read_only()) {
            let is_explained = || state.successors(call, &self.rules).iter().any(|next| next.state == *state);
            if !finished.contains(&call.id) && is_explained() {
                finished.insert(call.id);
            }
        }
    }

    fn describe(&self, call: &Call) -> Violation {
        let mut description = format!("no order of the filesystem calls explains {call:?}");
        for other in self.pending.values().filter(|other| other.id != call.id) {
            write!(description, "\n  pending: {other:?}").expect("a string accepts any write");
        }
        for (number, Configuration { state, .. }) in (1..=STATES_SHOWN).zip(&self.configurations) {
            write!(description, "\n  state {number} of {}: {state:?}", self.configurations.len())
                .expect("a string accepts any write");
        }
        Violation { invariant: call.operation.invariant(), description }
    }
}
