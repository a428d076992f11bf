//! The reference model of a bucket. Clients report their requests to it, and it checks invariants I1 to I4.

mod history;
#[cfg(test)]
mod history_test;
mod key;
mod object;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ozone_client::proto::om::v1 as om;
use ozone_sim_os::Process;

use self::history::{History, Record, Stamp};
pub use self::key::{Condition, Lock, ObjectId, Operation, VersionId, Versioning};
pub use self::object::Object;
use super::content::Content;
use super::lifecycle::Rules;
use crate::report;

/// LIMIT: changes of a key that are in flight or have an unknown outcome. The check tries all their orders.
const PENDING_MAX: usize = 4;
/// LIMIT: changes of a versioned key between two listings of its versions, which reveal their order.
const UNLISTED_MAX: usize = 5;
/// LIMIT: changes of a key. Clients then move on to another name.
const CHANGES_MAX: usize = 40;

/// What a request does to each key.
pub type Effects = Vec<(String, Operation)>;

/// Identifies a request in flight.
pub struct CallId(u64);

/// How a request ended.
pub enum Outcome {
    /// The response shows these effects.
    Known(Effects),
    /// The intended effects may happen at any later time, or never.
    Unknown,
}

struct Call {
    process: Process,
    label: Arc<str>,
    start: Stamp,
    intended: Effects,
}

struct Key {
    history: History,
    in_flight: usize,
    changes: usize,
    unlisted: usize,
}

impl Key {
    fn new(history: History) -> Self {
        Self { history, in_flight: 0, changes: 0, unlisted: 0 }
    }
}

/// A multipart upload whose parts are all acknowledged.
#[derive(Clone, Debug)]
pub struct Upload {
    pub key: String,
    pub id: String,
    /// The parts to complete it with.
    pub parts: Vec<(om::CompletedPart, Content)>,
}

/// The keys of a snapshot.
pub type Snapshot = Arc<BTreeMap<String, ObjectId>>;

/// The time during which a backup ran, with the snapshots and uploads whose state was certain for all of it.
pub struct Period {
    start: u64,
    end: Stamp,
    snapshots: BTreeMap<String, Snapshot>,
    deleted_snapshots: BTreeSet<String>,
    abandoned_uploads: Vec<Upload>,
    ended_uploads: BTreeSet<String>,
}

/// What the clients know about a bucket.
pub struct Model {
    name: String,
    versioning: Versioning,
    rules: Option<Rules>,
    /// The most by which the OM's time may be ahead of the true time.
    pub clock_lead_ms: u64,
    counter: u64,
    /// The requests in flight, by the tick of their start.
    calls: BTreeMap<u64, Call>,
    keys: BTreeMap<String, Key>,
    /// The keys that have unchecked events.
    unchecked: BTreeSet<String>,
    /// All objects that a client has tried to commit, by ETag.
    objects: BTreeMap<Bytes, Arc<Object>>,
    /// The snapshots that no client has tried to delete.
    pub snapshots: BTreeMap<String, Snapshot>,
    pub deleted_snapshots: BTreeSet<String>,
    /// The uploads that no client has tried to complete or abort.
    pub abandoned_uploads: Vec<Upload>,
    /// The IDs of the uploads that were completed or aborted.
    pub ended_uploads: BTreeSet<String>,
}

impl Model {
    /// Creates the model of an empty bucket.
    pub fn new(name: &str, versioning: Versioning, rules: Option<Rules>) -> Self {
        Self {
            name: name.to_owned(),
            versioning,
            rules,
            clock_lead_ms: 0,
            counter: 0,
            calls: BTreeMap::new(),
            keys: BTreeMap::new(),
            unchecked: BTreeSet::new(),
            objects: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            deleted_snapshots: BTreeSet::new(),
            abandoned_uploads: Vec::new(),
            ended_uploads: BTreeSet::new(),
        }
    }

    /// Returns a number that is greater than all earlier ones.
    pub fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Registers an object. One from a multipart upload has the ETag that the OM will compute.
    pub fn new_object(&mut self, parts: Vec<Content>, multipart_etag: Option<Bytes>) -> Arc<Object> {
        let id = ObjectId(self.next_number());
        let etag_parts = if multipart_etag.is_some() { parts.len() as u32 } else { 0 };
        let etag = multipart_etag.unwrap_or_else(|| Bytes::copy_from_slice(&u128::from(id.0).to_be_bytes()));
        let object = Arc::new(Object { id, etag: etag.clone(), etag_parts, parts });
        self.objects.insert(etag, object.clone());
        object
    }

    /// Returns the object that a response describes, or `None` for a delete marker. Reports a violation if no client
    /// wrote such an object.
    pub fn identify(&self, info: &om::KeyInfo) -> Option<Arc<Object>> {
        let object = info.meta.as_ref().and_then(|meta| self.objects.get(&meta.etag_md5));
        if !info.delete_marker && object.is_none_or(|object| object.length() != info.length) {
            report::violation(
                "I2",
                format!("bucket {}: no client wrote {info:?}; its ETag is {object:?}'s", self.name),
            );
        }
        object.filter(|_| !info.delete_marker).cloned()
    }

    /// Returns the names of all keys that a request has referred to, in order.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.keys.keys()
    }

    /// Returns whether clients should use another name instead of this one from now on.
    pub fn is_retired(&self, name: &str) -> bool {
        self.keys.get(name).is_some_and(|key| key.changes >= CHANGES_MAX || key.history.unresolved() + 1 >= PENDING_MAX)
    }

    /// Returns whether the key's versions must be listed before it can be changed again.
    pub fn needs_listing(&self, name: &str) -> bool {
        self.versioning != Versioning::Off && self.keys.get(name).is_some_and(|key| key.unlisted >= UNLISTED_MAX)
    }

    /// Records the start of a request of the calling process. Returns `None` if the request must not be sent, because
    /// a history would become too costly to check.
    pub fn begin(&mut self, label: &str, intended: Effects) -> Option<CallId> {
        let is_busy = |key: &Key| key.in_flight + key.history.unresolved() >= PENDING_MAX;
        if intended.iter().any(|(name, _)| self.needs_listing(name) || self.keys.get(name).is_some_and(is_busy)) {
            return None;
        }
        for (name, _) in &intended {
            let key = self.key(name);
            if key.in_flight > 0 {
                report::count("objects: concurrent changes of a key");
            }
            key.in_flight += 1;
            key.changes += 1;
            key.unlisted += 1;
        }
        let start = self.stamp();
        self.calls.insert(start.tick, Call { process: Process::current(), label: label.into(), start, intended });
        Some(CallId(start.tick))
    }

    /// Records the end of a request, and checks all events that no request in flight can precede.
    pub fn end(&mut self, call: CallId, outcome: Outcome) {
        let Call { label, start, intended, .. } = self.calls.remove(&call.0).expect("a call ends once");
        intended.iter().for_each(|(name, _)| self.key(name).in_flight -= 1);
        let (effects, end) = match outcome {
            Outcome::Known(effects) => (effects, Some(self.stamp())),
            Outcome::Unknown => (intended, None),
        };
        for (name, operation) in effects {
            let key = self.key(&name);
            if let Operation::ListVersions(_) = operation {
                key.unlisted = key.in_flight;
            }
            if end.is_none() {
                report::count("objects: changes with an unknown outcome");
            }
            key.history.add(Record { label: label.clone(), operation, start, end });
            self.unchecked.insert(name);
        }
        self.check();
    }

    /// Ends the requests of a process that has died.
    pub fn end_calls_of(&mut self, process: Process) {
        let ticks = self.calls.iter().filter(|(_, call)| call.process == process).map(|(tick, _)| *tick);
        for tick in Vec::from_iter(ticks) {
            self.end(CallId(tick), Outcome::Unknown);
        }
    }

    /// Records the start of a backup.
    pub fn begin_period(&mut self) -> Period {
        let now = self.stamp();
        Period {
            start: now.tick,
            end: now,
            snapshots: self.snapshots.clone(),
            deleted_snapshots: self.deleted_snapshots.clone(),
            abandoned_uploads: self.abandoned_uploads.clone(),
            ended_uploads: self.ended_uploads.clone(),
        }
    }

    /// Records the end of a backup.
    pub fn end_period(&mut self, period: &mut Period) {
        period.end = self.stamp();
        period.snapshots.retain(|name, _| self.snapshots.contains_key(name));
        period.abandoned_uploads.retain(|upload| self.abandoned_uploads.iter().any(|other| other.id == upload.id));
    }

    /// Expects each key to be as it was at some instant of `period`. A model can be rewound once, while it is idle.
    pub fn rewind(&mut self, period: &Period) {
        assert!(self.calls.is_empty(), "a request is in flight");
        let offset_ms = self.offset_ms();
        for (name, key) in &mut self.keys {
            match key.history.rewind(period.start, period.end, offset_ms) {
                Ok(history) => *key = Key::new(history),
                Err(text) => report::violation("I3", format!("key {}/{name}: {text}", self.name)),
            }
        }
        self.snapshots.clone_from(&period.snapshots);
        self.deleted_snapshots.clone_from(&period.deleted_snapshots);
        self.abandoned_uploads.clone_from(&period.abandoned_uploads);
        self.ended_uploads.clone_from(&period.ended_uploads);
    }

    fn offset_ms(&self) -> u64 {
        ozone_sim_os::EPOCH.as_millis() as u64 + self.clock_lead_ms
    }

    fn check(&mut self) {
        let (horizon, offset_ms) = (self.calls.keys().next().copied().unwrap_or(u64::MAX), self.offset_ms());
        self.unchecked.retain(|name| {
            let history = &mut self.keys.get_mut(name).expect("keys are never removed").history;
            if let Err(text) = history.check(horizon, offset_ms) {
                report::violation("I3", format!("key {}/{name}: {text}", self.name));
            }
            history.has_unchecked()
        });
    }

    fn stamp(&mut self) -> Stamp {
        Stamp { tick: self.next_number(), time: ozone_sim_os::now() }
    }

    fn key(&mut self, name: &str) -> &mut Key {
        self.keys.entry(name.to_owned()).or_insert_with(|| {
            Key::new(History::new(self.versioning, self.rules.and_then(|rules| rules.earliest_expiry_ms(name))))
        })
    }
}
