//! The changes that one heartbeat stream still has to report, split into messages of bounded size.
//!
//! A full report walks through the containers in order, over as many messages as necessary. Each message names the
//! range of containers that it covers, and has their state at the time it is built. Incremental changes can therefore
//! be sent in between, and the SCM can apply each message without waiting for the last one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ozone_common::id::{BlockId, ContainerId};
use ozone_proto::scm::v1::{self as wire, NodeReport};

use crate::store::{ReplicaReport, ReplicaState};

/// LIMIT: maximum number of changed replicas in a message, and of containers from a full report (about 80 KB each).
/// Between two messages the SCM can process the reports of other datanodes.
pub(super) const REPLICAS_MAX: usize = 1024;

/// The changes that have not yet been sent on one stream.
#[derive(Default)]
pub(super) struct Pending {
    replicas: BTreeMap<ContainerId, ReplicaReport>,
    pub corrupt: BTreeMap<BlockId, String>,
    pub answers: BTreeSet<u64>,
    pub volumes: bool,
    /// During a full report, the last container ID that was sent, or 0 at the start.
    all_after: Option<u64>,
}

impl Pending {
    /// Records the new state of changed replicas.
    pub fn change(&mut self, replicas: &[ReplicaReport]) {
        self.replicas.extend(replicas.iter().map(|replica| (replica.container, replica.clone())));
    }

    /// Starts a full report, or restarts the one in progress.
    pub fn tell_all(&mut self) {
        self.all_after = Some(0);
    }

    /// Returns whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        self.has_told_replicas() && self.corrupt.is_empty() && self.answers.is_empty() && !self.volumes
    }

    /// Returns whether no replicas remain to be reported.
    pub fn has_told_replicas(&self) -> bool {
        self.replicas.is_empty() && self.all_after.is_none()
    }

    /// Builds the replica part of the next message: at most `limit` changed replicas, plus the next page of a full
    /// report.
    ///
    /// `read(after, limit)` must return the current state of the next `limit` containers, and the last ID of that page
    /// if more may follow. It must not return a state older than one passed to [`PendingReport::add_changes`].
    pub fn next(
        &mut self,
        most: usize,
        read: impl FnOnce(Option<ContainerId>, usize) -> (Vec<ReplicaReport>, Option<ContainerId>),
    ) -> NodeReport {
        let mut report = NodeReport::default();
        if let Some(after) = self.all_after {
            let (replicas, last) = read(ContainerId::new(after), most);
            report.containers = replicas.iter().map(wire_replica).collect();
            // Drop the pending changes of this page, because they are older than the state that was just read.
            self.replicas.retain(|id, _| id.get() <= after || last.is_some_and(|last| *id > last));
            self.all_after = last.map(ContainerId::get);
            (report.full, report.after, report.up_to) = (true, after, self.all_after.unwrap_or(0));
        }
        let rest = self.replicas.keys().nth(most).copied().map(|first| self.replicas.split_off(&first));
        let changed = std::mem::replace(&mut self.replicas, rest.unwrap_or_default());
        report.containers.extend(changed.values().map(wire_replica));
        report
    }
}

fn wire_replica(replica: &ReplicaReport) -> wire::ContainerReplicaReport {
    let state = match replica.state {
        ReplicaState::Open => wire::ReplicaState::Open,
        ReplicaState::Closing => wire::ReplicaState::Closing,
        ReplicaState::Closed => wire::ReplicaState::Closed,
        ReplicaState::Unhealthy => wire::ReplicaState::Unhealthy,
        ReplicaState::Deleted => wire::ReplicaState::Deleted,
    };
    wire::ContainerReplicaReport {
        container: replica.container.get(),
        state: state as i32,
        epoch: replica.epoch,
        used: replica.used_bytes,
        blocks: replica.block_count,
        delete_sequence: replica.delete_sequence,
        digest: replica.digest.map(|digest| Bytes::copy_from_slice(&digest)).unwrap_or_default(),
        place: replica.place,
        deleted_blocks: Some(replica.deleted_count),
        block_ids: replica.block_ids,
        merged: replica.merged,
        revision: replica.revision,
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use proptest::prelude::*;

    use super::*;

    const MOST: usize = 3;

    /// Returns a replica report whose `used_bytes` holds the version of its state.
    fn replica(id: u64, version: u64) -> ReplicaReport {
        let (container, state) = (ContainerId::new(id).unwrap(), ReplicaState::Closed);
        let (digest, place) = (None, 1);
        ReplicaReport {
            deleted_count: 0,
            block_ids: 0,
            merged: 0,
            revision: 0,
            container,
            state,
            epoch: 1,
            used_bytes: version,
            block_count: 1,
            delete_sequence: 0,
            digest,
            place,
        }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Change(u64),
        Remove(u64),
        /// Passes the changes so far to the stream.
        HandOn,
        Send,
        TellAll,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            3 => (1..15u64).prop_map(Step::Change),
            2 => (1..15u64).prop_map(Step::Remove),
            3 => Just(Step::HandOn),
            5 => Just(Step::Send),
            1 => Just(Step::TellAll),
        ];
        prop::collection::vec(step, 0..80)
    }

    /// A model of a datanode's replicas, and of the SCM's view of them.
    #[derive(Default)]
    struct World {
        store: BTreeMap<u64, u64>,
        changed: BTreeSet<u64>,
        pending: Pending,
        known: BTreeMap<u64, u64>,
        versions: u64,
    }

    impl World {
        fn hand_on(&mut self) {
            let state = |id: u64| match self.store.get(&id) {
                Some(version) => replica(id, *version),
                None => ReplicaReport { state: ReplicaState::Deleted, ..replica(id, 0) },
            };
            let changes: Vec<_> = std::mem::take(&mut self.changed).into_iter().map(state).collect();
            self.pending.change(&changes);
        }

        /// Builds the next message and applies it as the SCM does.
        fn send(&mut self) {
            let store = &self.store;
            let report = self.pending.next(MOST, |after, most| {
                let after = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.get()));
                let found: Vec<_> =
                    store.range((after, Bound::Unbounded)).take(most).map(|(id, v)| replica(*id, *v)).collect();
                let last = found.last().filter(|_| found.len() == most).map(|last| last.container);
                (found, last)
            });
            assert!(report.containers.len() <= 2 * MOST);
            if report.full {
                let up_to = if report.up_to == 0 { u64::MAX } else { report.up_to };
                let is_named = |id: &u64| report.containers.iter().any(|replica| replica.container == *id);
                self.known.retain(|id, _| *id <= report.after || *id > up_to || is_named(id));
            }
            for replica in &report.containers {
                let before = match replica.state() {
                    wire::ReplicaState::Deleted => self.known.remove(&replica.container),
                    _ => self.known.insert(replica.container, replica.used),
                };
                assert!(replica.used == 0 || before <= Some(replica.used), "a report went back to an older state");
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn whatever_changes_between_two_messages_all_is_known_in_the_end(steps in steps(), lost: bool) {
            let mut world = World::default();
            for step in steps {
                world.versions += 1;
                match step {
                    Step::Change(id) => {
                        world.store.insert(id, world.versions);
                        world.changed.insert(id);
                    }
                    Step::Remove(id) => {
                        world.store.remove(&id);
                        world.changed.insert(id);
                    }
                    Step::HandOn => world.hand_on(),
                    Step::Send => world.send(),
                    Step::TellAll => world.pending.tell_all(),
                }
            }
            if lost {
                // A new stream starts without pending changes, and the SCM's view can be arbitrarily old.
                world.pending = Pending::default();
                world.known.extend([(3, 0), (20, 0)]);
                world.pending.tell_all();
            }
            world.hand_on();
            while !world.pending.is_empty() {
                world.send();
            }
            prop_assert_eq!(world.known, world.store);
        }
    }
}
