//! Runs random commands with crashes and log replay, and checks the state against the invariants and against a simple
//! model of the acknowledged replies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ozone_common::ErrorCode;
use ozone_common::env::{SeededRng, mem_disk::MemDisk};
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Replication;
use ozone_consensus::executor::Stamp;
use ozone_kvstore::mem::MemStore;
use ozone_kvstore::{Batch, Read, Store, Table, TableOptions};
use proptest::prelude::*;

use super::{AllocateBlocks, Command, Outcome, Reply, execute, invariants, packing};
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::deleted_block::{self, Range};
use crate::tables::node::Node;
use crate::tables::switch::{BackgroundService, Switch};
use crate::tables::{self, TABLES, sequence::Sequence};

const POSITION: Table = Table("position");
const NODES: u8 = 5;

fn node_id(n: u8) -> DatanodeId {
    DatanodeId::from_bytes([n; 16])
}

fn node(n: u8, incarnation: u8) -> Node {
    Node {
        id: node_id(n),
        host: format!("host{n}"),
        data_port: 1000 + u16::from(n),
        http_port: 2000,
        incarnation: [incarnation; 16],
        version: "0.1.0".into(),
        registered_ms: 0,
    }
}

/// A minimal stand-in for a consensus group: a log of effects, and a store that replays the log after a crash.
struct FakeGroup {
    store: MemStore,
    log: Vec<Batch>,
    now_ms: u64,
    sequence: u64,
    layout: u32,
}

impl FakeGroup {
    fn new() -> Self {
        let tables: Vec<_> = TABLES.into_iter().chain([(POSITION, TableOptions::Rows)]).collect();
        let store = MemStore::new(Arc::new(MemDisk::new()), &tables);
        Self { store, log: Vec::new(), now_ms: 1_000, sequence: 0, layout: crate::tables::LAYOUT }
    }

    fn run(&mut self, command: Command) -> Outcome {
        self.now_ms += 7;
        self.sequence += 1;
        let stamp =
            Stamp { now_ms: self.now_ms, previous_ms: 0, term: 1, sequence: self.sequence, layout: self.layout };
        let outcome = execute(&self.store, stamp, command).unwrap();
        assert!(outcome.reply.is_ok() || outcome.rows.is_empty(), "a rejected command must change no rows");
        self.apply(outcome.rows.clone());
        outcome
    }

    fn apply(&mut self, mut rows: Batch) {
        self.log.push(rows.clone());
        rows.put(POSITION, "", (self.log.len() as u64).to_be_bytes().to_vec());
        self.store.write(&rows).unwrap();
    }

    fn crash(&mut self, seed: u64) {
        let before = dump(&self.store);
        self.store.crash(&SeededRng::new(seed));
        let position = self.store.get(POSITION, b"").unwrap();
        let position = position.map_or(0, |bytes| u64::from_be_bytes(bytes[..].try_into().unwrap())) as usize;
        for rows in self.log.split_off(position) {
            self.apply(rows);
        }
        assert_eq!(dump(&self.store), before, "replay must restore the same state");
    }

    fn containers(&self) -> BTreeMap<ContainerId, Container> {
        invariants::containers(&self.store).unwrap()
    }
}

fn dump(store: &MemStore) -> Vec<(Table, bytes::Bytes, bytes::Bytes)> {
    let rows = TABLES.iter().flat_map(|(table, _)| {
        store
            .scan_prefix(*table, b"", std::ops::Bound::Unbounded)
            .unwrap()
            .map(|row| row.unwrap())
            .map(|(k, v)| (*table, k, v))
    });
    rows.collect()
}

#[derive(Clone, Debug)]
enum Step {
    Register {
        node: u8,
        incarnation: u8,
    },
    Allocate {
        replication: Replication,
        count: u32,
        reserve: u64,
        usable: Vec<u8>,
        placement_choices: Vec<(u8, u8, u8)>,
    },
    Fail {
        container: u64,
        epoch_back: u32,
        failed: Vec<u8>,
    },
    Close {
        containers: Vec<u64>,
    },
    Refill {
        container: u64,
        used: u64,
    },
    Drop {
        node: u8,
    },
    MarkClosed {
        container: u64,
        reporters: Vec<u8>,
    },
    MarkReported {
        container: u64,
    },
    SetMembers {
        container: u64,
        members: Vec<u8>,
    },
    Switch {
        work: BackgroundService,
        switch: Switch,
    },
    Delete {
        repeat: bool,
        container: u64,
        first: u32,
        count: u32,
    },
    Finish {
        transaction: u64,
        acked: Vec<u8>,
    },
    Pack {
        container: u64,
        members: Vec<u8>,
    },
    AdvancePacking {
        container: u64,
        step: packing::Step,
    },
    DeleteEmptied {
        container: u64,
    },
    DeleteUnreferenced {
        container: u64,
    },
    MarkDeleted {
        container: u64,
    },
    Flush,
    Crash {
        seed: u64,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let node = 1..=NODES;
    let nodes = || prop::collection::vec(1..=NODES, 0..=NODES as usize);
    let container = 1..8u64;
    let erasure_coded: Replication = "xor-2-1-1024k".parse().unwrap();
    let kinds = vec![Replication::ONE, Replication::THREE, erasure_coded, erasure_coded.small(), erasure_coded.small()];
    let steps = vec![packing::Step::Written, packing::Step::Activate, packing::Step::Abort];
    let step = prop_oneof![
        2 => (node.clone(), 0..3u8).prop_map(|(node, incarnation)| Step::Register { node, incarnation }),
        8 => (prop::sample::select(kinds), 0..40u32, 0..400u64, nodes(), prop::collection::vec((1..=NODES, 1..=NODES, 1..=NODES), 0..4))
            .prop_map(|(replication, count, reserve, usable, spots)| Step::Allocate { replication, count, reserve, usable, placement_choices: spots }),
        4 => (container.clone(), 0..3u32, prop::collection::vec(1..=NODES, 0..3))
            .prop_map(|(container, epoch_back, failed)| Step::Fail { container, epoch_back, failed }),
        1 => prop::collection::vec(1..8u64, 0..3).prop_map(|containers| Step::Close { containers }),
        1 => (container.clone(), 0..900u64).prop_map(|(container, used)| Step::Refill { container, used }),
        1 => node.prop_map(|node| Step::Drop { node }),
        3 => (container.clone(), nodes()).prop_map(|(container, reporters)| Step::MarkClosed { container, reporters }),
        1 => container.clone().prop_map(|container| Step::MarkReported { container }),
        1 => (container.clone(), nodes()).prop_map(|(container, members)| Step::SetMembers { container, members }),
        1 => (prop::sample::select(vec![BackgroundService::ReplicationManager, BackgroundService::ContainerBalancer]), any::<bool>(), prop::option::of(0.01..=1.0))
            .prop_map(|(work, runs, threshold)| Step::Switch { work, switch: Switch { enabled: runs, threshold, limits: None } }),
        4 => (any::<bool>(), container, prop_oneof![0..4u32, 0..60u32], prop_oneof![0..4u32, 0..30u32])
            .prop_map(|(repeat, container, first, count)| Step::Delete { repeat, container, first, count }),
        3 => (1..6u64, nodes()).prop_map(|(transaction, acked)| Step::Finish { transaction, acked }),
        3 => (1..8u64, nodes()).prop_map(|(container, members)| Step::Pack { container, members }),
        6 => (1..8u64, prop::sample::select(steps)).prop_map(|(container, step)| Step::AdvancePacking { container, step }),
        1 => (1..8u64).prop_map(|container| Step::DeleteEmptied { container }),
        1 => (1..8u64).prop_map(|container| Step::DeleteUnreferenced { container }),
        1 => (1..12u64).prop_map(|container| Step::MarkDeleted { container }),
        1 => Just(Step::Flush),
        1 => any::<u64>().prop_map(|seed| Step::Crash { seed }),
    ];
    let prefix = prop_oneof![Just(Vec::new()), (1..=packing_twice().len()).prop_map(|n| packing_twice()[..n].to_vec())];
    (prefix, prop::collection::vec(step, 1..60)).prop_map(|(begun, rest)| [begun, rest].concat())
}

/// Returns the steps from allocating small blocks to packing them a second time. Half of all runs start with a prefix
/// of these steps, because random steps rarely reach these states.
fn packing_twice() -> Vec<Step> {
    let (replication, all) = ("xor-2-1-1024k".parse::<Replication>().unwrap().small(), || vec![1, 2, 3]);
    vec![
        Step::Allocate { replication, count: 30, reserve: 100, usable: all(), placement_choices: vec![(1, 2, 3)] },
        Step::Close { containers: vec![1] },
        Step::MarkClosed { container: 1, reporters: all() },
        Step::Pack { container: 1, members: all() },
        Step::AdvancePacking { container: 1, step: packing::Step::Written },
        Step::MarkClosed { container: 2, reporters: all() },
        Step::AdvancePacking { container: 1, step: packing::Step::Activate },
        Step::Pack { container: 1, members: all() },
    ]
}

/// The state that the replies have promised to callers.
#[derive(Default)]
struct Model {
    blocks: BTreeSet<(ContainerId, u32)>,
    /// Delete transactions that must still be in the log, each with the container whose members must acknowledge it.
    deletions: BTreeMap<u64, ContainerId>,
    om_sequence: u64,
    switches: BTreeMap<BackgroundService, Switch>,
}

fn ids(numbers: &[u8]) -> Vec<DatanodeId> {
    numbers.iter().map(|n| node_id(*n)).collect()
}

fn run_step(group: &mut FakeGroup, model: &mut Model, run_step: &Step) {
    match run_step {
        Step::Register { node: n, incarnation } => {
            group.run(Command::RegisterNode { node: node(*n, *incarnation) });
        }
        Step::Allocate { replication, count, reserve, usable, placement_choices: spots } => {
            let replication = *replication;
            let mut usable = ids(usable);
            usable.sort_unstable();
            usable.dedup();
            let placements = spots.iter().map(|(a, b, c)| {
                let mut members = ids(&[*a, *b, *c][..replication.replicas()]);
                members.sort_unstable();
                members.dedup();
                members
            });
            let registered: BTreeSet<_> =
                crate::tables::node::all(&group.store).unwrap().iter().map(|n| n.id).collect();
            let request = AllocateBlocks {
                replication,
                count: *count,
                reserve_bytes: *reserve,
                placements: placements.collect(),
                container_size: 1000,
                open_target: 2,
                stripe: spots.len(),
                large_blocks: false,
                skipped: Vec::new(),
                usable: usable.into_iter().filter(|id| registered.contains(id)).collect(),
            };
            let allowed = request.usable.clone();
            let outcome = group.run(Command::AllocateBlocks(request));
            let Ok(Reply::Allocated(ranges)) = outcome.reply else { return };
            let total: u32 = ranges.iter().map(|range| range.count).sum();
            assert!(total >= 1 && total <= *count);
            for range in ranges {
                let container = &range.container;
                assert_eq!(group.containers()[&container.id], *container, "the reply must match the stored record");
                assert_eq!(container.state, ContainerState::Open);
                assert_eq!(container.replication, replication);
                assert!(container.members.iter().all(|member| allowed.contains(member)));
                assert_eq!(range.replicas.iter().map(|n| n.id).collect::<Vec<_>>(), container.members);
                for local in range.first_local..range.first_local + range.count {
                    assert!(container.id.block(local).is_some());
                    assert!(model.blocks.insert((container.id, local)), "a block ID was allocated twice");
                }
            }
        }
        Step::Fail { container, epoch_back, failed } => {
            let id = ContainerId::new(*container).unwrap();
            let before = group.containers().get(&id).cloned();
            let epoch = before.as_ref().map_or(1, |c| c.epoch.saturating_sub(*epoch_back).max(1));
            let failed = ids(failed);
            let report = Command::ReportFailedReplicas { container: id, epoch, failed: failed.clone() };
            match group.run(report.clone()).reply {
                Ok(Reply::Container(reported, nodes)) => {
                    assert_eq!(group.containers()[&id], reported, "the change must be logged before the reply");
                    let keeps_positions = reported.replication.scheme().is_some();
                    assert!(
                        keeps_positions || failed.iter().all(|node| !reported.has_member(*node)),
                        "only survivors may remain"
                    );
                    assert!(reported.members.len() >= reported.replication.min_replicas());
                    assert_eq!(nodes.len(), reported.members.len());
                    let dropped = before.unwrap().members.len() != reported.members.len();
                    assert!(!dropped || reported.state == ContainerState::Closing);
                    assert_eq!(
                        group.run(report).reply,
                        Ok(Reply::Container(reported, nodes)),
                        "a repeated report must change nothing"
                    );
                }
                Ok(other) => panic!("{other:?}"),
                Err(error) => {
                    assert_eq!(group.containers().get(&id), before.as_ref());
                    let is_expected = match &before {
                        None => error.code == ErrorCode::ContainerNotFound,
                        Some(_) => matches!(error.code, ErrorCode::ContainerNotOpen | ErrorCode::InsufficientDatanodes),
                    };
                    assert!(is_expected, "{error}");
                }
            }
        }
        Step::Refill { container, used } => {
            let containers = vec![(ContainerId::new(*container).unwrap(), *used)];
            group.run(Command::RefillContainers { containers }).reply.unwrap();
        }
        Step::Close { containers } => {
            let containers: Vec<_> = containers.iter().map(|id| ContainerId::new(*id).unwrap()).collect();
            group.run(Command::CloseContainers { containers: containers.clone() }).reply.unwrap();
            let all = group.containers();
            assert!(containers.iter().all(|id| all.get(id).is_none_or(|c| c.state > ContainerState::Open)));
        }
        Step::Drop { node } => {
            let all: Vec<ContainerId> = group.containers().into_keys().collect();
            group.run(Command::DropMember { node: node_id(*node), containers: all }).reply.unwrap();
            let open = |c: &&Container| c.state == ContainerState::Open && c.has_member(node_id(*node));
            assert_eq!(group.containers().values().find(open), None);
        }
        Step::MarkClosed { container, reporters } => {
            let id = ContainerId::new(*container).unwrap();
            let before = group.containers().get(&id).cloned();
            group.run(Command::MarkClosed { containers: vec![(id, ids(reporters))] }).reply.unwrap();
            let Some(before) = before else { return };
            let reported = before.members.iter().filter(|member| ids(reporters).contains(member)).count();
            let may_close = before.state == ContainerState::Closing && reported >= before.replication.readable_from();
            let closed = group.containers()[&id].state == ContainerState::Closed;
            assert_eq!(closed, may_close || before.state == ContainerState::Closed);
        }
        Step::MarkReported { container } => {
            let containers = vec![ContainerId::new(*container).unwrap()];
            group.run(Command::MarkReported { containers }).reply.unwrap();
        }
        Step::SetMembers { container, members } => {
            let id = ContainerId::new(*container).unwrap();
            let epoch = group.containers().get(&id).map_or(1, |container| container.epoch);
            let members: Vec<_> = ids(members).into_iter().collect::<BTreeSet<_>>().into_iter().take(3).collect();
            group.run(Command::SetMembers { containers: vec![(id, epoch, members)] }).reply.unwrap();
        }
        Step::Switch { work, switch } => {
            group.run(Command::SetSwitch { service: *work, switch: *switch }).reply.unwrap();
            model.switches.insert(*work, *switch);
        }
        Step::Delete { repeat, container, first, count } => {
            let sequence = if *repeat { model.om_sequence } else { model.om_sequence + 1 };
            let id = ContainerId::new(*container).unwrap();
            let last = Sequence::DeleteTransaction.last(&group.store).unwrap();
            let ranges = vec![Range { first: *first, count: *count }];
            let outcome = group.run(Command::QueueDeletes { om_sequence: sequence, containers: vec![(id, ranges)] });
            let now = Sequence::DeleteTransaction.last(&group.store).unwrap();
            let is_allocated = (*first..first + count).all(|local| model.blocks.contains(&(id, local))) && *count > 0;
            if *repeat {
                assert_eq!((outcome.reply, now), (Ok(Reply::Empty), last), "a repeated request must have no effect");
            } else if is_allocated {
                assert_eq!((outcome.reply, now), (Ok(Reply::Empty), last + 1));
                if group.containers()[&id].state < ContainerState::Deleting {
                    model.deletions.insert(now, id);
                }
                model.om_sequence = sequence;
            } else {
                assert!(outcome.reply.is_err(), "deleting unallocated blocks must fail");
            }
        }
        Step::Finish { transaction, acked } => {
            let acked = ids(acked);
            group.run(Command::FinishDeletes { done: vec![(*transaction, acked.clone())] }).reply.unwrap();
            if let Some(id) = model.deletions.get(transaction) {
                let container = &group.containers()[id];
                let all_acked = container.members.iter().all(|member| acked.contains(member));
                if all_acked || container.state >= ContainerState::Deleting {
                    model.deletions.remove(transaction);
                }
            }
        }
        Step::Pack { container, members } => {
            let members = ids(members).into_iter().collect::<BTreeSet<_>>().into_iter().take(3).collect();
            let container = ContainerId::new(*container).unwrap();
            let excluded_through = tables::packing::deleted_ranges(&group.store, container).unwrap().1;
            // The command is rejected if there is nothing to pack. The invariants check the result.
            let clean_through = 0;
            let _ = group.run(Command::BeginPacking { container, members, excluded_through, clean_through }).reply;
        }
        Step::AdvancePacking { container, step } => {
            let container = ContainerId::new(*container).unwrap();
            let packing = tables::packing::get(&group.store, container).unwrap();
            let Some(into) = packing.and_then(|packing| packing.next) else { return };
            let _ = group.run(Command::AdvancePacking { container, target: into, step: *step }).reply;
        }
        Step::DeleteEmptied { container } => {
            let containers = vec![ContainerId::new(*container).unwrap()];
            group.run(Command::DeleteEmptied { containers }).reply.unwrap();
        }
        Step::DeleteUnreferenced { container } => {
            let containers = vec![ContainerId::new(*container).unwrap()];
            group.run(Command::DeleteUnreferenced { containers }).reply.unwrap();
        }
        Step::MarkDeleted { container } => {
            let containers = vec![ContainerId::new(*container).unwrap()];
            group.run(Command::MarkDeleted { containers }).reply.unwrap();
        }
        Step::Flush => group.store.flush().unwrap(),
        Step::Crash { seed } => group.crash(*seed),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn random_commands_match_the_model_across_crashes(steps in steps()) {
        let (mut group, mut model) = (FakeGroup::new(), Model::default());
        for n in 1..=NODES {
            group.run(Command::RegisterNode { node: node(n, 0) });
        }
        let mut before = group.containers();
        for step in &steps {
            run_step(&mut group, &mut model, step);
            let after = group.containers();
            prop_assert_eq!(invariants::check_state(&group.store).unwrap(), vec![], "after {:?}", step);
            prop_assert_eq!(invariants::check_step(&before, &after), vec![], "by {:?}", step);
            let pending: Vec<u64> = deleted_block::scan(&group.store, 0).unwrap().map(|d| d.unwrap().transaction).collect();
            prop_assert_eq!(pending, model.deletions.keys().copied().collect::<Vec<_>>(), "a transaction is removed only after all members acknowledged it");
            for service in [BackgroundService::ReplicationManager, BackgroundService::ContainerBalancer] {
                prop_assert_eq!(service.switch(&group.store).unwrap(), model.switches.get(&service).copied(), "the last setting must be stored");
            }
            before = after;
        }
    }
}

fn allocate(group: &mut FakeGroup, members: &[u8], count: u32, reserve_bytes: u64) -> Outcome {
    group.run(Command::AllocateBlocks(AllocateBlocks {
        replication: Replication::THREE,
        count,
        reserve_bytes,
        usable: ids(members),
        placements: vec![ids(members); 4],
        container_size: 1000,
        open_target: 2,
        stripe: 1,
        large_blocks: false,
        skipped: Vec::new(),
    }))
}

fn ranges(outcome: Outcome) -> Vec<super::AllocatedRange> {
    match outcome.reply {
        Ok(Reply::Allocated(ranges)) => ranges,
        other => panic!("{other:?}"),
    }
}

fn three_nodes() -> FakeGroup {
    let mut group = FakeGroup::new();
    for n in 1..=3 {
        group.run(Command::RegisterNode { node: node(n, 0) });
    }
    group
}

#[test]
fn allocation_alternates_between_containers_until_reservations_fill_them() {
    let mut group = three_nodes();
    let mut used = BTreeSet::new();
    for _ in 0..4 {
        for range in ranges(allocate(&mut group, &[1, 2, 3], 10, 100)) {
            used.insert(range.container.id.get());
        }
    }
    assert_eq!(used, BTreeSet::from([1, 2]), "two containers are filled alternately");
    // 1,600 of 2,000 bytes are free, so the request fills both containers and continues in a third.
    let allocated = ranges(allocate(&mut group, &[1, 2, 3], 20, 2000));
    let summary: Vec<(u64, u32, bool)> =
        allocated.iter().map(|r| (r.container.reserved_bytes, r.count, r.container.spent_ms > 0)).collect();
    assert_eq!(summary, [(1000, 8, true), (1000, 8, true), (400, 4, false)]);
    assert!(
        allocated.iter().all(|range| range.container.state == ContainerState::Open),
        "a spent container stays open until its blocks are written"
    );
    assert!(!ranges(allocate(&mut group, &[1, 2, 3], 1, 1)).iter().any(|range| range.container.spent_ms > 0));
}

fn request(replication: Replication, count: u32, open_target: usize, stripe: usize) -> AllocateBlocks {
    AllocateBlocks {
        replication,
        count,
        reserve_bytes: count.into(),
        usable: ids(&[1, 2, 3]),
        placements: vec![ids(&[1, 2, 3][..replication.replicas()]); open_target],
        container_size: 1000,
        open_target,
        stripe,
        large_blocks: false,
        skipped: Vec::new(),
    }
}

#[test]
fn allocations_are_striped_evenly_and_reach_every_open_container() {
    let mut group = three_nodes();
    let mut used = BTreeSet::new();
    for _ in 0..3 {
        let allocated = ranges(group.run(Command::AllocateBlocks(request(Replication::THREE, 10, 12, 4))));
        assert_eq!(allocated.iter().map(|range| range.count).collect::<Vec<_>>(), [3, 3, 2, 2]);
        used.extend(allocated.iter().map(|range| range.container.id));
    }
    assert_eq!(used.len(), 12);
}

#[test]
fn a_refilled_container_allocates_new_ids_and_a_closing_one_is_not_refilled() {
    let mut group = three_nodes();
    let spend = |group: &mut FakeGroup| {
        ranges(group.run(Command::AllocateBlocks(request(Replication::THREE, 1000, 1, 1)))).remove(0)
    };
    let id = spend(&mut group).container.id;
    let refill = Command::RefillContainers { containers: vec![(id, 70)] };
    group.run(refill.clone()).reply.unwrap();
    let again = spend(&mut group);
    assert_eq!((again.container.id, again.first_local, again.count), (id, 1001, 930));
    group.run(Command::CloseContainers { containers: vec![id] }).reply.unwrap();
    assert!(group.run(refill).rows.is_empty());
}

#[test]
fn large_replicated_blocks_get_their_own_containers_and_are_never_packed() {
    let mut group = three_nodes();
    let replicated = "xor-2-1-1024k".parse::<Replication>().unwrap().small();
    let mut allocate = |large_blocks| {
        let request = AllocateBlocks { large_blocks, ..request(replicated, 1, 1, 1) };
        ranges(group.run(Command::AllocateBlocks(request)))[0].container.id
    };
    let (small, large) = (allocate(false), allocate(true));
    assert_ne!(small, large);
    assert_eq!((allocate(false), allocate(true)), (small, large));
    group.run(Command::CloseContainers { containers: vec![small, large] }).reply.unwrap();
    let containers = vec![(small, ids(&[1, 2])), (large, ids(&[1, 2]))];
    group.run(Command::MarkClosed { containers }).reply.unwrap();
    let awaiting_packing = container::in_phase(&group.store, container::Phase::AwaitingPacking, None).unwrap();
    assert_eq!(awaiting_packing.iter().map(|container| container.id).collect::<Vec<_>>(), [small]);
    let pack =
        Command::BeginPacking { container: large, members: ids(&[1, 2, 3]), excluded_through: 0, clean_through: 0 };
    assert_eq!(group.run(pack).reply.unwrap_err().code, ErrorCode::InvalidArgument);
}

#[test]
fn container_is_spent_after_its_last_local_id() {
    let mut group = three_nodes();
    let id = ranges(allocate(&mut group, &[1, 2, 3], 1, 1))[0].container.id;
    let before = container::get(&group.store, id).unwrap().unwrap();
    let mut rows = Batch::new();
    Container { next_local: ozone_common::id::LOCAL_MAX - 1, ..before.clone() }.put(&mut rows, Some(&before));
    group.apply(rows);
    let mut seen = Vec::new();
    for _ in 0..4 {
        seen.extend(ranges(allocate(&mut group, &[1, 2, 3], 5, 5)).into_iter().filter(|r| r.container.id == id));
    }
    let [range] = &seen[..] else { panic!("{seen:?}") };
    assert_eq!((range.first_local, range.count), (ozone_common::id::LOCAL_MAX - 1, 2));
    assert!(range.container.spent_ms > 0);
}

#[test]
fn member_restart_closes_open_containers_but_reconnect_does_not() {
    let mut group = three_nodes();
    allocate(&mut group, &[1, 2, 3], 10, 100).reply.unwrap();
    group.run(Command::RegisterNode { node: Node { data_port: 99, ..node(1, 0) } });
    assert!(group.containers().values().all(|c| c.state == ContainerState::Open), "same incarnation, new port");
    group.run(Command::RegisterNode { node: node(1, 1) });
    assert!(
        group.containers().values().all(|c| c.state == ContainerState::Closing && c.epoch == 1 && c.members.len() == 3)
    );
    let fresh = ranges(allocate(&mut group, &[1, 2, 3], 1, 1));
    assert!(fresh[0].container.id.get() > 2, "a new container is opened");
}

#[test]
fn degraded_container_is_used_only_while_datanodes_are_missing() {
    let mut group = three_nodes();
    let degraded = ranges(allocate(&mut group, &[1, 2], 1, 1))[0].container.clone();
    assert_eq!(degraded.members.len(), 2);
    assert!(ranges(allocate(&mut group, &[1, 2, 3], 1, 1))[0].container.id > degraded.id);
    let error = allocate(&mut group, &[1], 1, 1).reply.unwrap_err();
    assert_eq!(error.code, ErrorCode::InsufficientDatanodes);
}

#[test]
fn rejects_failure_reports_for_closed_containers_and_unknown_epochs() {
    let mut group = three_nodes();
    let id = ranges(allocate(&mut group, &[1, 2, 3], 1, 1))[0].container.id;
    let report = |group: &mut FakeGroup, epoch, failed: &[u8]| {
        group.run(Command::ReportFailedReplicas { container: id, epoch, failed: ids(failed) }).reply
    };
    for epoch in [0, 2] {
        assert_eq!(report(&mut group, epoch, &[1]).unwrap_err().code, ErrorCode::InvalidArgument);
    }
    group.run(Command::CloseContainers { containers: vec![id] }).reply.unwrap();
    group.run(Command::MarkClosed { containers: vec![(id, ids(&[1, 2, 3]))] }).reply.unwrap();
    assert_eq!(group.containers()[&id].state, ContainerState::Closed);
    assert_eq!(report(&mut group, 1, &[1]).unwrap_err().code, ErrorCode::ContainerNotOpen);
    assert!(matches!(report(&mut group, 1, &[4]), Ok(Reply::Container(container, _)) if container.members.len() == 3));
    group.run(Command::DropMember { node: node_id(1), containers: vec![id] }).reply.unwrap();
    assert_eq!(
        group.containers()[&id].members.len(),
        3,
        "only the replication manager changes the members of a closed container"
    );
}

#[test]
fn rejects_deletes_and_packing_by_the_packed_container_id() {
    let mut group = three_nodes();
    packing_twice().iter().for_each(|step| run_step(&mut group, &mut Model::default(), step));
    for container in [2, 3].map(|packed| ContainerId::new(packed).unwrap()) {
        let containers = vec![(container, vec![Range { first: 1, count: 1 }])];
        for command in [
            Command::QueueDeletes { om_sequence: 1, containers },
            Command::BeginPacking { container, members: ids(&[1, 2, 3]), excluded_through: 0, clean_through: 0 },
        ] {
            assert_eq!(group.run(command).reply.unwrap_err().code, ErrorCode::InvalidArgument);
        }
    }
}

/// Packs small blocks, deletes some, repacks the rest, and removes the packed container after the last delete.
#[test]
fn packed_blocks_stay_readable_until_the_last_is_deleted() {
    let mut group = three_nodes();
    let small = "xor-2-1-1024k".parse::<Replication>().unwrap().small();
    let allocate = Command::AllocateBlocks(AllocateBlocks {
        replication: small,
        count: 10,
        reserve_bytes: 100,
        usable: ids(&[1, 2, 3]),
        placements: vec![ids(&[1, 2])],
        container_size: 1000,
        open_target: 1,
        stripe: 1,
        large_blocks: false,
        skipped: Vec::new(),
    });
    let id = ranges(group.run(allocate))[0].container.id;
    let close = |group: &mut FakeGroup, id| {
        group.run(Command::CloseContainers { containers: vec![id] }).reply.unwrap();
        group.run(Command::MarkClosed { containers: vec![(id, ids(&[1, 2, 3]))] }).reply.unwrap();
    };
    let delete = |group: &mut FakeGroup, om_sequence, first, count| {
        let containers = vec![(id, vec![Range { first, count }])];
        group.run(Command::QueueDeletes { om_sequence, containers }).reply.unwrap();
    };
    let begin_clean = |group: &mut FakeGroup, clean_through| {
        let excluded_through = tables::packing::deleted_ranges(&group.store, id).unwrap().1;
        let begin = Command::BeginPacking { container: id, members: ids(&[3, 2, 1]), excluded_through, clean_through };
        match group.run(begin).reply {
            Ok(Reply::Container(target, _)) => Ok(target.id),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.code),
        }
    };
    let begin = |group: &mut FakeGroup| begin_clean(group, 0);
    let advance = |group: &mut FakeGroup, target, step| {
        group.run(Command::AdvancePacking { container: id, target, step }).reply.map(|_| ()).map_err(|error| error.code)
    };
    let state = |group: &FakeGroup, id| group.containers()[&id].state;
    assert_eq!(begin(&mut group), Err(ErrorCode::Unavailable), "the source is still open");
    close(&mut group, id);
    delete(&mut group, 1, 1, 1);
    assert_eq!(begin(&mut group), Err(ErrorCode::Unavailable), "some replicas may still have the deleted block");
    let first = begin_clean(&mut group, 1).expect("all members applied the delete, although it is still in the log");
    advance(&mut group, first, packing::Step::Abort).unwrap();
    group.run(Command::FinishDeletes { done: vec![(1, ids(&[1, 2]))] }).reply.unwrap();

    let first = begin(&mut group).unwrap();
    assert!(group.containers()[&first].epoch > group.containers()[&id].epoch, "the epoch must exceed the source's");
    assert_eq!(begin(&mut group), Err(ErrorCode::Unavailable), "a packing is already in progress");
    assert_eq!(
        advance(&mut group, first, packing::Step::Activate),
        Err(ErrorCode::Unavailable),
        "the target is not written"
    );
    close(&mut group, first);
    assert_eq!(
        advance(&mut group, first, packing::Step::Activate),
        Err(ErrorCode::Unavailable),
        "the target closed before it was written"
    );
    advance(&mut group, first, packing::Step::Abort).unwrap();
    assert_eq!((state(&group, id), state(&group, first)), (ContainerState::Closed, ContainerState::Deleting));

    // A member restarts either before or after the container is closed.
    for (incarnation, is_closed) in [(1, false), (2, true)] {
        let unsynced = begin(&mut group).unwrap();
        advance(&mut group, unsynced, packing::Step::Written).unwrap();
        if is_closed {
            close(&mut group, unsynced);
        }
        group.run(Command::RegisterNode { node: node(2, incarnation) });
        if !is_closed {
            close(&mut group, unsynced);
        }
        let activated = advance(&mut group, unsynced, packing::Step::Activate);
        assert_eq!(activated, Err(ErrorCode::Unavailable), "a member may have lost the last writes");
        advance(&mut group, unsynced, packing::Step::Abort).unwrap();
    }

    let second = begin(&mut group).unwrap();
    delete(&mut group, 2, 2, 3);
    advance(&mut group, second, packing::Step::Written).unwrap();
    close(&mut group, second);
    advance(&mut group, second, packing::Step::Activate).unwrap();
    assert_eq!((state(&group, id), state(&group, second)), (ContainerState::Deleting, ContainerState::Closed));
    group.run(Command::MarkDeleted { containers: vec![id, second] }).reply.unwrap();
    assert_eq!((state(&group, id), state(&group, second)), (ContainerState::Deleted, ContainerState::Closed));
    delete(&mut group, 3, 5, 2);
    let recorded = tables::packing::deleted_ranges(&group.store, id).unwrap();
    assert_eq!(recorded, (vec![Range { first: 2, count: 5 }], 3), "deletes during and after packing are recorded");
    assert!(deleted_block::get(&group.store, 3).unwrap().is_none(), "deleting packed blocks needs no datanode");

    // One member is offline while the others close their replicas, and restarts afterwards.
    let unsynced = begin(&mut group).unwrap();
    advance(&mut group, unsynced, packing::Step::Written).unwrap();
    group.run(Command::MarkClosed { containers: vec![(unsynced, ids(&[1, 2]))] }).reply.unwrap();
    group.run(Command::RegisterNode { node: node(3, 7) });
    assert_eq!(state(&group, unsynced), ContainerState::Closed);
    assert_eq!(advance(&mut group, unsynced, packing::Step::Activate), Err(ErrorCode::Unavailable));
    advance(&mut group, unsynced, packing::Step::Abort).unwrap();

    // A delete arrives after the packer has read the deleted ranges, but before the packing begins.
    let outdated =
        Command::BeginPacking { container: id, members: ids(&[3, 2, 1]), excluded_through: 2, clean_through: 0 };
    assert_eq!(group.run(outdated).reply.map(drop).unwrap_err().code, ErrorCode::Unavailable);

    let third = begin(&mut group).unwrap();
    // The members of the source container change during the packing.
    for members in [[2, 1, 3], [1, 2, 3]] {
        let epoch = group.containers()[&second].epoch;
        group.run(Command::SetMembers { containers: vec![(second, epoch, ids(&members))] }).reply.unwrap();
    }
    delete(&mut group, 4, 7, 1);
    advance(&mut group, third, packing::Step::Written).unwrap();
    close(&mut group, third);
    advance(&mut group, third, packing::Step::Activate).unwrap();
    assert_eq!((state(&group, second), state(&group, third)), (ContainerState::Deleting, ContainerState::Closed));
    assert!(group.containers()[&third].epoch > group.containers()[&second].epoch, "the epoch must exceed the source's");
    let recorded = tables::packing::deleted_ranges(&group.store, id).unwrap();
    assert_eq!(recorded, (vec![Range { first: 7, count: 1 }], 4), "deletes of the excluded blocks are dropped");

    delete(&mut group, 5, 8, 3);
    group.run(Command::DeleteEmptied { containers: vec![id] }).reply.unwrap();
    assert_eq!(state(&group, third), ContainerState::Deleting);
    assert_eq!(tables::packing::all(&group.store).unwrap(), vec![]);
    assert_eq!(invariants::check_state(&group.store).unwrap(), vec![]);
}

#[test]
fn evidence_for_a_recovery_is_stored() {
    use crate::core::marks::{MarkChange, NodeProgress};
    use crate::tables::container_mark::{Mark, SoleReplica};

    let mut group = FakeGroup::new();
    // The datanode starts again without its marks.
    for incarnation in [1, 2] {
        group.run(Command::RegisterNode { node: node(1, incarnation) }).reply.unwrap();
        let incarnation = vec![incarnation; 16].into();
        let progress = NodeProgress { node: node_id(1), incarnation, saves_at_start: 0, saves: 10 };
        group.run(Command::Marks(MarkChange::RecordNodes(vec![progress]))).reply.unwrap();
    }
    assert!(tables::marks::node(&group.store, node_id(1)).unwrap().has_only_lost_marks);

    let replication = "RATIS/ONE".parse().unwrap();
    let allocate =
        Step::Allocate { replication, count: 1, reserve: 1, usable: vec![1], placement_choices: vec![(1, 1, 1)] };
    run_step(&mut group, &mut Model::default(), &allocate);
    let id = *group.containers().keys().next().unwrap();
    let mark = Mark { sole_replica: Some(SoleReplica { datanode: vec![1; 16].into(), epoch: 1 }), ..Mark::default() };
    group.run(Command::SetContainerMarks { containers: vec![(id, None, mark)] }).reply.unwrap();
    assert!(group.containers()[&id].mark.as_ref().unwrap().sole_replica.is_some());
}

#[test]
fn below_the_floor_datanodes_register_and_nothing_else_changes() {
    let mut group = FakeGroup { layout: tables::LAYOUT_FLOOR - 1, ..FakeGroup::new() };
    group.run(Command::RegisterNode { node: node(1, 1) }).reply.unwrap();
    let error = group.run(Command::RemoveNode { node: node_id(1) }).reply.unwrap_err();
    assert!(error.message.contains("run `ozone admin upgrade finalize`"), "{error}");
    group.layout = tables::LAYOUT_FLOOR;
    group.run(Command::RemoveNode { node: node_id(1) }).reply.unwrap();
}
