//! The state that all processes of the workload share: the history, the calls in flight and the leases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ozone_sim_os::Process;
use parking_lot::{Mutex, MutexGuard};

use super::history::History;
use super::model::Rules;
use super::operation::{Operation, Outcome, Reply};
use crate::report;

/// How long the lease of a killed writer certainly lasts: the soft limit, less one interval between renewals.
const LEASE_OUTLIVES_WRITER: Duration = Duration::from_secs(39);

/// A handle to the shared [`Records`].
#[derive(Clone)]
pub struct Recorder(Arc<Mutex<Records>>);

struct RunningCall {
    process: Process,
    operation: Operation,
    /// Set for a read that only awaits its data.
    has_ended: bool,
}

/// The history, the calls in flight and the leases of all clients.
pub struct Records {
    pub history: History,
    /// The number in the name of the tree's root directory.
    pub epoch: u64,
    /// Whether an audit keeps the clients from starting calls.
    pub is_reserved: bool,
    pub is_stopping: bool,
    /// The number of changes with an unknown outcome since the last fence.
    unknown_changes: u32,
    running: BTreeMap<u64, RunningCall>,
    /// The process that renews each lease.
    writers: BTreeMap<u64, Process>,
    /// The leases on which no call with an unknown outcome can still act.
    settled_leases: BTreeSet<u64>,
    /// The leases of killed writers, with the time from which they may end.
    expiring_leases: Vec<(Duration, u64)>,
}

impl Recorder {
    pub fn new(rules: Rules) -> Self {
        Self(Arc::new(Mutex::new(Records {
            history: History::new(rules),
            epoch: 0,
            is_reserved: false,
            is_stopping: false,
            unknown_changes: 0,
            running: BTreeMap::new(),
            writers: BTreeMap::new(),
            settled_leases: BTreeSet::new(),
            expiring_leases: Vec::new(),
        })))
    }

    /// Locks the records. The caller must not block before it drops the guard, because its process may be killed.
    pub fn lock(&self) -> MutexGuard<'_, Records> {
        self.0.lock()
    }
}

impl Records {
    /// Records the start of a call by the current process, and returns the call's ID.
    pub fn start(&mut self, operation: &Operation) -> u64 {
        let id = self.history.start(operation.clone());
        let call = RunningCall { process: Process::current(), operation: operation.clone(), has_ended: false };
        self.running.insert(id, call);
        tracing::info!(id, ?operation, "filesystem call starts");
        id
    }

    /// Records that a call no longer depends on the state of the tree.
    pub fn end(&mut self, id: u64) {
        let now = ozone_sim_os::now();
        for (_, lease) in self.expiring_leases.extract_if(.., |(from, _)| *from <= now) {
            self.history.abandon_lease(lease);
        }
        if let Some(call) = self.running.get_mut(&id).filter(|call| !call.has_ended) {
            call.has_ended = true;
            self.history.end(id);
        }
    }

    /// Records the outcome of a call, and reports a violation if the history is no longer linearizable.
    pub fn finish(&mut self, id: u64, outcome: Outcome) {
        tracing::info!(id, ?outcome, "filesystem call ends");
        self.end(id);
        let Some(RunningCall { process, operation, .. }) = self.running.remove(&id) else { return };
        match (&operation, &outcome) {
            (_, Outcome::Replied(Reply::Opened { lease, .. })) => {
                self.writers.insert(*lease, process);
                self.settled_leases.insert(*lease);
            }
            (Operation::Sync { lease, .. } | Operation::Close { lease, .. }, Outcome::Unknown) => {
                self.settled_leases.remove(lease);
            }
            _ => {}
        }
        if outcome == Outcome::Unknown && !matches!(operation, Operation::Query { .. }) {
            self.unknown_changes += 1;
        }
        report::count(match outcome {
            Outcome::Replied(_) => "files: calls that succeeded",
            Outcome::Refused(_) => "files: calls that were refused",
            Outcome::Unknown => "files: calls with an unknown outcome",
        });
        if let Err(violation) = self.history.set_outcome(id, outcome) {
            report::violation(violation.invariant, violation.description);
        }
    }

    /// Records that a writer was dropped, which closes its file in the background.
    pub fn drop_writer(&mut self, lease: u64) {
        tracing::info!(lease, "the writer of a file is gone");
        self.writers.remove(&lease);
        self.history.abandon_lease(lease);
    }

    /// Ends the calls and gives up the leases of a process that no longer runs.
    pub fn reap(&mut self, process: Process) {
        let from = ozone_sim_os::now() + LEASE_OUTLIVES_WRITER;
        let leases = self.writers.extract_if(.., |_, writer| *writer == process);
        self.expiring_leases.extend(leases.map(|(lease, _)| (from, lease)));
        let calls = self.running.iter().filter(|(_, call)| call.process == process);
        for id in Vec::from_iter(calls.map(|(id, _)| *id)) {
            self.finish(id, Outcome::Unknown);
        }
    }

    /// Returns whether a client is waiting for a call that depends on the state of the tree.
    pub fn has_calls_in_flight(&self) -> bool {
        self.running.values().any(|call| !call.has_ended)
    }

    pub fn unknown_changes(&self) -> u32 {
        self.unknown_changes
    }

    /// Returns whether a call with an unknown outcome may still write under `lease`.
    pub fn is_in_doubt(&self, lease: u64) -> bool {
        lease != 0 && !self.settled_leases.contains(&lease)
    }

    /// Records that none of the calls so far can take effect any more.
    pub fn fence(&mut self) {
        self.unknown_changes = 0;
        self.history.fence();
    }
}
