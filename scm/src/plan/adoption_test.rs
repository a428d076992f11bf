//! Tests of the adoption: its plans, executed by the state machine and checked against the invariants.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::env::mem_disk::MemDisk;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Replication;
use ozone_consensus::executor::Stamp;
use ozone_kvstore::Store;
use ozone_kvstore::mem::MemStore;
use ozone_proto::scm::v1::{ReplicaDescription, ReplicaLabel, ReplicaState};

use super::adoption::{Context, Found, plan};
use super::compare::{Comparison, ReplicaSummary};
use super::marks::{explains_emptiness, review};
use crate::core::marks::{HighWater, MarkChange};
use crate::core::{self, Command, invariants};
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::deleted_block::{self, Range};
use crate::tables::packing::{self, Packing};
use crate::tables::{LAYOUT, TABLES, node};

const THREE: &str = "RATIS/THREE";
const SHARDS: &str = "EC/xor-2-1-1024k";
const SMALL: &str = "EC-SMALL/xor-2-1-1024k";
const PACKED: &str = "EC-PACKED/xor-2-1-1024k";

fn id(id: u64) -> ContainerId {
    ContainerId::new(id).unwrap()
}

fn datanode(number: u8) -> DatanodeId {
    DatanodeId::from_bytes([number; 16])
}

/// Returns a closed, labeled replica of a container that was created on datanodes 1 to 3.
fn replica(node: u8, position: u32, blocks: u32, replication: &str) -> Found {
    let replica = ReplicaSummary {
        node: datanode(node),
        incarnation: [1; 16],
        is_current: true,
        state: ReplicaState::Closed,
        digest: Some([blocks as u8; 32]),
        position,
        blocks,
        deleted: Some(0),
        block_ids: blocks,
        merge_token: 0,
        revision: 0,
    };
    let replication = replication.parse::<Replication>().unwrap().number();
    let description = ReplicaDescription {
        label: Some(ReplicaLabel { replication, ..Default::default() }),
        members: (1..=3).map(|number| Bytes::from(vec![number; 16])).collect(),
        ..Default::default()
    };
    Found { replica, epoch: 1, is_late: true, description }
}

fn packed_shards(count: u8, origin: u64, incomplete: bool) -> Vec<Found> {
    let shard = |node: u8| {
        let mut found = replica(node, node.into(), 5, PACKED);
        found.description.label = found.description.label.map(|label| ReplicaLabel { origin, incomplete, ..label });
        found
    };
    (1..=count).map(shard).collect()
}

/// The tables of an SCM that has accepted a rollback.
struct Recovered {
    store: MemStore,
    recovery: u64,
}

impl Recovered {
    fn new() -> Self {
        let mut scm = Self { store: MemStore::new(Arc::new(MemDisk::new()), &TABLES), recovery: 0 };
        scm.accept();
        scm
    }

    fn run(&self, command: Command) {
        let stamp = Stamp { now_ms: 1000, previous_ms: 0, term: 1, sequence: 1, layout: LAYOUT };
        let outcome = core::execute(&self.store, stamp, command).unwrap();
        outcome.reply.unwrap();
        self.store.write(&outcome.rows).unwrap();
        assert_eq!(invariants::check_state(&self.store).unwrap(), []);
    }

    fn accept(&mut self) {
        self.run(Command::Marks(MarkChange::AcceptScmRollback(HighWater::default())));
        self.recovery += 1;
    }

    fn record(&self, container: u64) -> Option<Container> {
        container::get(&self.store, id(container)).unwrap()
    }

    fn adopt(&self, container: u64, found: &[Found]) -> Option<Container> {
        let reported = found.iter().map(|it| it.replica.node).collect();
        let context = Context { recovery: self.recovery, reported, now_ms: 1000 };
        if let Some(adoption) = plan(id(container), self.record(container).as_ref(), found, &context) {
            self.run(Command::Adopt(Box::new(adoption)));
        }
        self.record(container)
    }

    fn state(&self, container: u64) -> Option<ContainerState> {
        self.record(container).map(|record| record.state)
    }

    fn location(&self, origin: u64) -> Option<u64> {
        packing::get(&self.store, id(origin)).unwrap()?.packed.map(ContainerId::get)
    }
}

#[test]
fn members_are_the_most_complete_replicas_and_then_the_datanodes_that_may_still_report() {
    let full = |node, blocks| replica(node, 1, blocks, THREE);
    let shard = |node, position| replica(node, position, 5, SHARDS);
    for (found, members) in [
        (vec![full(3, 2), full(4, 9), full(5, 9), full(6, 9)], vec![4, 5, 6]),
        (vec![full(2, 9), full(1, 8)], vec![2, 1, 3]),
        (vec![shard(7, 3), shard(1, 1), shard(5, 2)], vec![1, 5, 7]),
        (vec![shard(3, 3), shard(1, 1)], vec![1, 2, 3]),
    ] {
        let scm = Recovered::new();
        let record = scm.adopt(7, &found).unwrap();
        assert_eq!(record.members, members.into_iter().map(datanode).collect::<Vec<_>>());
        assert_eq!((record.state, record.local_ids_left()), (ContainerState::Closed, 0));
        assert_eq!(scm.adopt(7, &found), Some(record), "a second pass changes nothing");
    }
}

#[test]
fn a_single_replica_is_not_trusted_until_a_late_datanode_or_disk_confirms_it() {
    for is_late in [true, false] {
        let scm = Recovered::new();
        let stale = replica(3, 3, 1, THREE);
        let record = scm.adopt(7, std::slice::from_ref(&stale)).unwrap();
        assert!(!explains_emptiness(&record, Some(100)), "deleting its blocks must not delete the container");
        assert_eq!(node::get(&scm.store, datanode(1)).unwrap().unwrap().host, "255.255.255.255");
        let reviewed = review(Comparison { container: &record, replicas: std::slice::from_ref(&stale.replica) }, true);
        assert!(reviewed.rolled_back);
        scm.run(Command::SetContainerMarks { containers: vec![(id(7), record.mark, reviewed.update.unwrap())] });

        let stale = Found { is_late: false, ..stale };
        let copy = Found { is_late: false, epoch: record.epoch, ..replica(4, 4, 1, THREE) };
        assert!(scm.adopt(7, &[stale.clone(), copy.clone()]).unwrap().mark.unwrap().is_provisional);
        let record = scm.adopt(7, &[stale, copy, Found { is_late, ..replica(9, 1, 6, THREE) }]).unwrap();
        assert!(record.has_member(datanode(9)));
        assert!(explains_emptiness(&record, Some(100)));
    }
}

#[test]
fn replicas_without_labels_are_adopted_only_if_they_agree() {
    for (inferred, expected) in [
        (["", ""], None),
        ([THREE, SHARDS], None),
        ([SHARDS, ""], Some(SHARDS)),
        (["EC-SMALL/rs-6-3-512k", THREE], Some(THREE)),
    ] {
        let unlabeled = |(node, inferred): (u8, &str)| {
            let mut found = replica(node, node.into(), 5, inferred);
            let label = found.description.label.take().filter(|_| !inferred.is_empty());
            found.description.inferred_replication = label.map_or(0, |label| label.replication);
            found
        };
        let found: Vec<Found> = (1..).zip(inferred).map(unlabeled).collect();
        let adopted = Recovered::new().adopt(7, &found).map(|record| record.replication.to_string());
        assert_eq!(adopted.as_deref(), expected, "{inferred:?}");
    }
}

#[test]
fn the_latest_complete_packing_wins_in_any_order() {
    let reports = [
        (1, vec![replica(1, 1, 5, SMALL), replica(2, 2, 5, SMALL)]),
        (2, packed_shards(3, 1, false)),
        (3, packed_shards(2, 1, false)),
        (4, packed_shards(3, 1, true)),
        (5, packed_shards(1, 1, false)),
    ];
    for (first, step) in (0..5).flat_map(|first| (1..5).map(move |step| (first, step))) {
        let scm = Recovered::new();
        for (container, found) in (0..5).map(|index| &reports[(first + index * step) % 5]) {
            scm.adopt(*container, found);
        }
        let (deleting, closed) = (Some(ContainerState::Deleting), Some(ContainerState::Closed));
        assert_eq!([1, 2, 3, 4, 5].map(|container| scm.state(container)), [deleting, deleting, closed, deleting, None]);
        assert_eq!(scm.location(1), Some(3));
    }
}

#[test]
fn a_packing_in_progress_is_not_aborted_because_it_may_have_completed() {
    let mut scm = Recovered::new();
    scm.adopt(1, &[replica(1, 1, 5, SMALL), replica(2, 2, 5, SMALL)]);
    let members = (1..=3).map(datanode).collect();
    scm.adopt(2, &[replica(3, 3, 5, THREE)]);
    scm.run(Command::BeginPacking { container: id(1), members, excluded_through: 0, clean_through: 0 });
    let Some(Packing { next: Some(target), .. }) = packing::get(&scm.store, id(1)).unwrap() else {
        panic!("no packing")
    };
    scm.accept();
    assert_eq!((scm.record(target.get()), scm.state(1)), (None, Some(ContainerState::Closed)));
    let adopted = scm.adopt(target.get(), &packed_shards(3, 1, false)).unwrap();
    assert_eq!(scm.location(1), Some(target.get()));
    assert!(adopted.epoch > scm.record(1).unwrap().epoch);
}

#[test]
fn deletes_wait_for_a_container_without_a_record() {
    let scm = Recovered::new();
    let ranges = vec![Range { first: 3, count: 2 }];
    scm.run(Command::QueueDeletes {
        om_sequence: 1,
        containers: vec![(id(1), ranges.clone()), (id(7), ranges.clone())],
    });
    assert_eq!(deleted_block::scan(&scm.store, 0).unwrap().count(), 0);
    scm.adopt(7, &[replica(1, 1, 5, THREE), replica(2, 2, 5, THREE)]);
    scm.adopt(2, &packed_shards(3, 1, false));
    let queued: Vec<_> = deleted_block::scan(&scm.store, 0).unwrap().map(|it| it.unwrap().containers).collect();
    assert_eq!(queued, [vec![(id(7), ranges)]]);
    assert_eq!(packing::get(&scm.store, id(1)).unwrap().unwrap().deleted, 2);
}
