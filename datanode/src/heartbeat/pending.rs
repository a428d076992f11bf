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
pub(super) struct PendingReport {
    replicas: BTreeMap<ContainerId, ReplicaReport>,
    pub corrupt: BTreeMap<BlockId, String>,
    pub delete_acks: BTreeSet<u64>,
    pub descriptions: Vec<wire::ReplicaDescription>,
    pub live_blocks: Vec<wire::LiveBlocks>,
    pub volumes_changed: bool,
    pub disk_results: Vec<wire::DiskResult>,
    /// During a full report, the last container ID that was sent, or 0 at the start.
    full_report_cursor: Option<u64>,
}

impl PendingReport {
    /// Records the new state of changed replicas.
    pub fn add_changes(&mut self, replicas: &[ReplicaReport]) {
        self.replicas.extend(replicas.iter().map(|replica| (replica.container, replica.clone())));
    }

    /// Starts a full report, or restarts the one in progress.
    pub fn start_full_report(&mut self) {
        self.full_report_cursor = Some(0);
    }

    /// Returns whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        self.all_replicas_sent()
            && self.corrupt.is_empty()
            && self.delete_acks.is_empty()
            && self.descriptions.is_empty()
            && self.live_blocks.is_empty()
            && !self.volumes_changed
            && self.disk_results.is_empty()
    }

    /// Returns whether no replicas remain to be reported.
    pub fn all_replicas_sent(&self) -> bool {
        self.replicas.is_empty() && self.full_report_cursor.is_none()
    }

    /// Builds the replica part of the next message: at most `limit` changed replicas, plus the next page of a full
    /// report.
    ///
    /// `read(after, limit)` must return the current state of the next `limit` containers, and the last ID of that page
    /// if more may follow. It must not return a state older than one passed to [`PendingReport::add_changes`].
    pub fn next_report(
        &mut self,
        limit: usize,
        read: impl FnOnce(Option<ContainerId>, usize) -> (Vec<ReplicaReport>, Option<ContainerId>),
    ) -> NodeReport {
        let mut report = NodeReport::default();
        if let Some(after) = self.full_report_cursor {
            let (replicas, last) = read(ContainerId::new(after), limit);
            report.containers = replicas.iter().map(replica_to_proto).collect();
            // Drop the pending changes of this page, because they are older than the state that was just read.
            self.replicas.retain(|id, _| id.get() <= after || last.is_some_and(|last| *id > last));
            self.full_report_cursor = last.map(ContainerId::get);
            report.full = true;
            report.after = after;
            report.up_to = self.full_report_cursor.unwrap_or(0);
        }
        let rest = self.replicas.keys().nth(limit).copied().map(|first| self.replicas.split_off(&first));
        let changed = std::mem::replace(&mut self.replicas, rest.unwrap_or_default());
        report.containers.extend(changed.values().map(replica_to_proto));
        report
    }
}

fn replica_to_proto(replica: &ReplicaReport) -> wire::ContainerReplicaReport {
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
        place: replica.member_position,
        deleted_blocks: Some(replica.deleted_count),
        block_ids: replica.block_ids,
        merged: replica.merged,
        revision: replica.revision,
        label: replica.label as i32,
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use proptest::prelude::*;

    use super::*;

    const PAGE_SIZE: usize = 3;

    /// Returns a replica report whose `used_bytes` holds the version of its state.
    fn replica(id: u64, version: u64) -> ReplicaReport {
        let (container, state) = (ContainerId::new(id).unwrap(), ReplicaState::Closed);
        let (digest, member_position) = (None, 1);
        ReplicaReport {
            deleted_count: 0,
            block_ids: 0,
            merged: 0,
            revision: 0,
            label: wire::LabelState::Missing,
            container,
            state,
            epoch: 1,
            used_bytes: version,
            block_count: 1,
            delete_sequence: 0,
            digest,
            member_position,
        }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Change(u64),
        Remove(u64),
        /// Passes the changes so far to the stream.
        Distribute,
        Send,
        FullReport,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            3 => (1..15u64).prop_map(Step::Change),
            2 => (1..15u64).prop_map(Step::Remove),
            3 => Just(Step::Distribute),
            5 => Just(Step::Send),
            1 => Just(Step::FullReport),
        ];
        prop::collection::vec(step, 0..80)
    }

    /// A model of a datanode's replicas, and of the SCM's view of them.
    #[derive(Default)]
    struct Model {
        store: BTreeMap<u64, u64>,
        changed: BTreeSet<u64>,
        pending: PendingReport,
        scm_view: BTreeMap<u64, u64>,
        versions: u64,
    }

    impl Model {
        fn distribute(&mut self) {
            let state = |id: u64| match self.store.get(&id) {
                Some(version) => replica(id, *version),
                None => ReplicaReport { state: ReplicaState::Deleted, ..replica(id, 0) },
            };
            let changes: Vec<_> = std::mem::take(&mut self.changed).into_iter().map(state).collect();
            self.pending.add_changes(&changes);
        }

        /// Builds the next message and applies it as the SCM does.
        fn send(&mut self) {
            let store = &self.store;
            let report = self.pending.next_report(PAGE_SIZE, |after, limit| {
                let after = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.get()));
                let found: Vec<_> =
                    store.range((after, Bound::Unbounded)).take(limit).map(|(id, v)| replica(*id, *v)).collect();
                let last = found.last().filter(|_| found.len() == limit).map(|last| last.container);
                (found, last)
            });
            assert!(report.containers.len() <= 2 * PAGE_SIZE);
            if report.full {
                let up_to = if report.up_to == 0 { u64::MAX } else { report.up_to };
                let is_named = |id: &u64| report.containers.iter().any(|replica| replica.container == *id);
                self.scm_view.retain(|id, _| *id <= report.after || *id > up_to || is_named(id));
            }
            for replica in &report.containers {
                let before = match replica.state() {
                    wire::ReplicaState::Deleted => self.scm_view.remove(&replica.container),
                    _ => self.scm_view.insert(replica.container, replica.used),
                };
                assert!(replica.used == 0 || before <= Some(replica.used), "a report went back to an older state");
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn scm_view_converges_despite_concurrent_changes(steps in steps(), reconnects: bool) {
            let mut model = Model::default();
            for step in steps {
                model.versions += 1;
                match step {
                    Step::Change(id) => {
                        model.store.insert(id, model.versions);
                        model.changed.insert(id);
                    }
                    Step::Remove(id) => {
                        model.store.remove(&id);
                        model.changed.insert(id);
                    }
                    Step::Distribute => model.distribute(),
                    Step::Send => model.send(),
                    Step::FullReport => model.pending.start_full_report(),
                }
            }
            if reconnects {
                // A new stream starts without pending changes, and the SCM's view can be arbitrarily old.
                model.pending = PendingReport::default();
                model.scm_view.extend([(3, 0), (20, 0)]);
                model.pending.start_full_report();
            }
            model.distribute();
            while !model.pending.is_empty() {
                model.send();
            }
            prop_assert_eq!(model.scm_view, model.store);
        }
    }
}
