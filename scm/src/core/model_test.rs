//! Runs random commands with crashes and log replay, and checks the state against the invariants and against a simple
//! model of the acknowledged replies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ozone_common::ErrorCode;
use ozone_common::env::{SeededRng, mem_disk::MemDisk};
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Replication;
use ozone_consensus::executor::Stamp;
use ozone_consensus::group::FIRST_LAYOUT;
use ozone_kvstore::mem::MemStore;
use ozone_kvstore::{Batch, Read, Store, Table, TableOptions};
use proptest::prelude::*;

use super::{AllocateBlocks, Command, Outcome, Reply, execute, invariants, packing};
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::deleted_block::{self, Range};
use crate::tables::node::Node;
use crate::tables::switch::{Switch, Work};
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
struct Machine {
    store: MemStore,
    log: Vec<Batch>,
    now_ms: u64,
    sequence: u64,
}

impl Machine {
    fn new() -> Self {
        let tables: Vec<_> = TABLES.into_iter().chain([(POSITION, TableOptions::Rows)]).collect();
        let store = MemStore::new(Arc::new(MemDisk::new()), &tables);
        Self { store, log: Vec::new(), now_ms: 1_000, sequence: 0 }
    }

    fn run(&mut self, command: Command) -> Outcome {
        self.now_ms += 7;
        self.sequence += 1;
        let stamp = Stamp { now_ms: self.now_ms, term: 1, sequence: self.sequence, layout: FIRST_LAYOUT };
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
    Register { node: u8, incarnation: u8 },
    Allocate { replication: Replication, count: u32, reserve: u64, usable: Vec<u8>, spots: Vec<(u8, u8, u8)> },
    Fail { container: u64, epoch_back: u32, failed: Vec<u8> },
    Close { containers: Vec<u64> },
    Refill { container: u64, used: u64 },
    Drop { node: u8 },
    MarkClosed { container: u64, reporters: Vec<u8> },
    MarkReported { container: u64 },
    SetMembers { container: u64, members: Vec<u8> },
    Switch { work: Work, switch: Switch },
    Delete { repeat: bool, container: u64, first: u32, count: u32 },
    Finish { transaction: u64, acked: Vec<u8> },
    Pack { container: u64, members: Vec<u8> },
    GoOnPacking { container: u64, step: packing::Step },
    DeleteEmptied { container: u64 },
    MarkDeleted { container: u64 },
    Flush,
    Crash { seed: u64 },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let node = 1..=NODES;
    let nodes = || prop::collection::vec(1..=NODES, 0..=NODES as usize);
    let container = 1..8u64;
    let coded: Replication = "xor-2-1-1024k".parse().unwrap();
    let kinds = vec![Replication::ONE, Replication::THREE, coded, coded.small(), coded.small()];
    let steps = vec![packing::Step::Written, packing::Step::Use, packing::Step::GiveUp];
    let step = prop_oneof![
        2 => (node.clone(), 0..3u8).prop_map(|(node, incarnation)| Step::Register { node, incarnation }),
        8 => (prop::sample::select(kinds), 0..40u32, 0..400u64, nodes(), prop::collection::vec((1..=NODES, 1..=NODES, 1..=NODES), 0..4))
            .prop_map(|(replication, count, reserve, usable, spots)| Step::Allocate { replication, count, reserve, usable, spots }),
        4 => (container.clone(), 0..3u32, prop::collection::vec(1..=NODES, 0..3))
            .prop_map(|(container, epoch_back, failed)| Step::Fail { container, epoch_back, failed }),
        1 => prop::collection::vec(1..8u64, 0..3).prop_map(|containers| Step::Close { containers }),
        1 => (container.clone(), 0..900u64).prop_map(|(container, used)| Step::Refill { container, used }),
        1 => node.prop_map(|node| Step::Drop { node }),
        3 => (container.clone(), nodes()).prop_map(|(container, reporters)| Step::MarkClosed { container, reporters }),
        1 => container.clone().prop_map(|container| Step::MarkReported { container }),
        1 => (container.clone(), nodes()).prop_map(|(container, members)| Step::SetMembers { container, members }),
        1 => (prop::sample::select(vec![Work::ReplicationManager, Work::ContainerBalancer]), any::<bool>(), prop::option::of(0.01..=1.0))
            .prop_map(|(work, runs, threshold)| Step::Switch { work, switch: Switch { runs, threshold } }),
        4 => (any::<bool>(), container, prop_oneof![0..4u32, 0..60u32], prop_oneof![0..4u32, 0..30u32])
            .prop_map(|(repeat, container, first, count)| Step::Delete { repeat, container, first, count }),
        3 => (1..6u64, nodes()).prop_map(|(transaction, acked)| Step::Finish { transaction, acked }),
        3 => (1..8u64, nodes()).prop_map(|(container, members)| Step::Pack { container, members }),
        6 => (1..8u64, prop::sample::select(steps)).prop_map(|(container, step)| Step::GoOnPacking { container, step }),
        1 => (1..8u64).prop_map(|container| Step::DeleteEmptied { container }),
        1 => (1..12u64).prop_map(|container| Step::MarkDeleted { container }),
        1 => Just(Step::Flush),
        1 => any::<u64>().prop_map(|seed| Step::Crash { seed }),
    ];
    let begun = prop_oneof![Just(Vec::new()), (1..=packing_twice().len()).prop_map(|n| packing_twice()[..n].to_vec())];
    (begun, prop::collection::vec(step, 1..60)).prop_map(|(begun, rest)| [begun, rest].concat())
}

/// Returns the steps from allocating small blocks to packing them a second time. Half of all runs start with a prefix
/// of these steps, because random steps rarely reach these states.
fn packing_twice() -> Vec<Step> {
    let (replication, all) = ("xor-2-1-1024k".parse::<Replication>().unwrap().small(), || vec![1, 2, 3]);
    vec![
        Step::Allocate { replication, count: 30, reserve: 100, usable: all(), spots: vec![(1, 2, 3)] },
        Step::Close { containers: vec![1] },
        Step::MarkClosed { container: 1, reporters: all() },
        Step::Pack { container: 1, members: all() },
        Step::GoOnPacking { container: 1, step: packing::Step::Written },
        Step::MarkClosed { container: 2, reporters: all() },
        Step::GoOnPacking { container: 1, step: packing::Step::Use },
        Step::Pack { container: 1, members: all() },
    ]
}

/// The state that the replies have promised to callers.
#[derive(Default)]
struct Promised {
    blocks: BTreeSet<(ContainerId, u32)>,
    /// Delete transactions that must still be in the log, each with the container whose members must acknowledge it.
    deletions: BTreeMap<u64, ContainerId>,
    om_sequence: u64,
    switches: BTreeMap<Work, Switch>,
}

fn ids(numbers: &[u8]) -> Vec<DatanodeId> {
    numbers.iter().map(|n| node_id(*n)).collect()
}

fn step(machine: &mut Machine, promised: &mut Promised, step: &Step) {
    match step {
        Step::Register { node: n, incarnation } => {
            machine.run(Command::RegisterNode { node: node(*n, *incarnation) });
        }
        Step::Allocate { replication, count, reserve, usable, spots } => {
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
            let known: BTreeSet<_> = crate::tables::node::all(&machine.store).unwrap().iter().map(|n| n.id).collect();
            let request = AllocateBlocks {
                replication,
                count: *count,
                reserve_bytes: *reserve,
                placements: placements.collect(),
                container_size: 1000,
                open_target: 2,
                stripe: spots.len(),
                large_blocks: false,
                usable: usable.into_iter().filter(|id| known.contains(id)).collect(),
            };
            let allowed = request.usable.clone();
            let outcome = machine.run(Command::AllocateBlocks(request));
            let Ok(Reply::Allocated(ranges)) = outcome.reply else { return };
            let total: u32 = ranges.iter().map(|range| range.count).sum();
            assert!(total >= 1 && total <= *count);
            for range in ranges {
                let container = &range.container;
                assert_eq!(machine.containers()[&container.id], *container, "the reply must match the stored record");
                assert_eq!(container.state, ContainerState::Open);
                assert_eq!(container.replication, replication);
                assert!(container.members.iter().all(|member| allowed.contains(member)));
                assert_eq!(range.replicas.iter().map(|n| n.id).collect::<Vec<_>>(), container.members);
                for local in range.first_local..range.first_local + range.count {
                    assert!(container.id.block(local).is_some());
                    assert!(promised.blocks.insert((container.id, local)), "a block ID was allocated twice");
                }
            }
        }
        Step::Fail { container, epoch_back, failed } => {
            let id = ContainerId::new(*container).unwrap();
            let before = machine.containers().get(&id).cloned();
            let epoch = before.as_ref().map_or(1, |c| c.epoch.saturating_sub(*epoch_back).max(1));
            let failed = ids(failed);
            let report = Command::ReportFailedReplicas { container: id, epoch, failed: failed.clone() };
            match machine.run(report.clone()).reply {
                Ok(Reply::Container(told, nodes)) => {
                    assert_eq!(machine.containers()[&id], told, "the change must be logged before the reply");
                    let keeps_places = told.replication.scheme().is_some();
                    assert!(keeps_places || failed.iter().all(|node| !told.has(*node)), "only survivors may remain");
                    assert!(told.members.len() >= told.replication.min_replicas());
                    assert_eq!(nodes.len(), told.members.len());
                    let dropped = before.unwrap().members.len() != told.members.len();
                    assert!(!dropped || told.state == ContainerState::Closing);
                    assert_eq!(
                        machine.run(report).reply,
                        Ok(Reply::Container(told, nodes)),
                        "a repeated report must change nothing"
                    );
                }
                Ok(other) => panic!("{other:?}"),
                Err(error) => {
                    assert_eq!(machine.containers().get(&id), before.as_ref());
                    let known = match &before {
                        None => error.code == ErrorCode::ContainerNotFound,
                        Some(_) => matches!(error.code, ErrorCode::ContainerNotOpen | ErrorCode::InsufficientDatanodes),
                    };
                    assert!(known, "{error}");
                }
            }
        }
        Step::Refill { container, used } => {
            let containers = vec![(ContainerId::new(*container).unwrap(), *used)];
            machine.run(Command::RefillContainers { containers }).reply.unwrap();
        }
        Step::Close { containers } => {
            let containers: Vec<_> = containers.iter().map(|id| ContainerId::new(*id).unwrap()).collect();
            machine.run(Command::CloseContainers { containers: containers.clone() }).reply.unwrap();
            let all = machine.containers();
            assert!(containers.iter().all(|id| all.get(id).is_none_or(|c| c.state > ContainerState::Open)));
        }
        Step::Drop { node } => {
            let all: Vec<ContainerId> = machine.containers().into_keys().collect();
            machine.run(Command::DropMember { node: node_id(*node), containers: all }).reply.unwrap();
            let open = |c: &&Container| c.state == ContainerState::Open && c.has(node_id(*node));
            assert_eq!(machine.containers().values().find(open), None);
        }
        Step::MarkClosed { container, reporters } => {
            let id = ContainerId::new(*container).unwrap();
            let before = machine.containers().get(&id).cloned();
            machine.run(Command::MarkClosed { containers: vec![(id, ids(reporters))] }).reply.unwrap();
            let Some(before) = before else { return };
            let reported = before.members.iter().filter(|member| ids(reporters).contains(member)).count();
            let may = before.state == ContainerState::Closing && reported >= before.replication.readable_from();
            let closed = machine.containers()[&id].state == ContainerState::Closed;
            assert_eq!(closed, may || before.state == ContainerState::Closed);
        }
        Step::MarkReported { container } => {
            let containers = vec![ContainerId::new(*container).unwrap()];
            machine.run(Command::MarkReported { containers }).reply.unwrap();
        }
        Step::SetMembers { container, members } => {
            let id = ContainerId::new(*container).unwrap();
            let epoch = machine.containers().get(&id).map_or(1, |container| container.epoch);
            let members: Vec<_> = ids(members).into_iter().collect::<BTreeSet<_>>().into_iter().take(3).collect();
            machine.run(Command::SetMembers { containers: vec![(id, epoch, members)] }).reply.unwrap();
        }
        Step::Switch { work, switch } => {
            machine.run(Command::SetSwitch { work: *work, switch: *switch }).reply.unwrap();
            promised.switches.insert(*work, *switch);
        }
        Step::Delete { repeat, container, first, count } => {
            let sequence = if *repeat { promised.om_sequence } else { promised.om_sequence + 1 };
            let id = ContainerId::new(*container).unwrap();
            let last = Sequence::DeleteTransaction.last(&machine.store).unwrap();
            let ranges = vec![Range { first: *first, count: *count }];
            let outcome = machine.run(Command::QueueDeletes { om_sequence: sequence, containers: vec![(id, ranges)] });
            let now = Sequence::DeleteTransaction.last(&machine.store).unwrap();
            let given = (*first..first + count).all(|local| promised.blocks.contains(&(id, local))) && *count > 0;
            if *repeat {
                assert_eq!((outcome.reply, now), (Ok(Reply::Empty), last), "a repeated request must have no effect");
            } else if given {
                assert_eq!((outcome.reply, now), (Ok(Reply::Empty), last + 1));
                if machine.containers()[&id].state < ContainerState::Deleting {
                    promised.deletions.insert(now, id);
                }
                promised.om_sequence = sequence;
            } else {
                assert!(outcome.reply.is_err(), "deleting unallocated blocks must fail");
            }
        }
        Step::Finish { transaction, acked } => {
            let acked = ids(acked);
            machine.run(Command::FinishDeletes { done: vec![(*transaction, acked.clone())] }).reply.unwrap();
            if let Some(id) = promised.deletions.get(transaction) {
                let container = &machine.containers()[id];
                let all = container.members.iter().all(|member| acked.contains(member));
                if all || container.state >= ContainerState::Deleting {
                    promised.deletions.remove(transaction);
                }
            }
        }
        Step::Pack { container, members } => {
            let members = ids(members).into_iter().collect::<BTreeSet<_>>().into_iter().take(3).collect();
            let container = ContainerId::new(*container).unwrap();
            let without = tables::packing::deleted(&machine.store, container).unwrap().1;
            // The command is rejected if there is nothing to pack. The invariants check the result.
            let clean_through = 0;
            let _ = machine.run(Command::BeginPacking { container, members, without, clean_through }).reply;
        }
        Step::GoOnPacking { container, step } => {
            let container = ContainerId::new(*container).unwrap();
            let packing = tables::packing::get(&machine.store, container).unwrap();
            let Some(into) = packing.and_then(|packing| packing.next) else { return };
            let _ = machine.run(Command::GoOnPacking { container, into, step: *step }).reply;
        }
        Step::DeleteEmptied { container } => {
            let containers = vec![ContainerId::new(*container).unwrap()];
            machine.run(Command::DeleteEmptied { containers }).reply.unwrap();
        }
        Step::MarkDeleted { container } => {
            let containers = vec![ContainerId::new(*container).unwrap()];
            machine.run(Command::MarkDeleted { containers }).reply.unwrap();
        }
        Step::Flush => machine.store.flush().unwrap(),
        Step::Crash { seed } => machine.crash(*seed),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn commands_keep_their_promises_through_crashes(steps in steps()) {
        let (mut machine, mut promised) = (Machine::new(), Promised::default());
        for n in 1..=NODES {
            machine.run(Command::RegisterNode { node: node(n, 0) });
        }
        let mut before = machine.containers();
        for one in &steps {
            step(&mut machine, &mut promised, one);
            let after = machine.containers();
            prop_assert_eq!(invariants::check_state(&machine.store).unwrap(), vec![], "after {:?}", one);
            prop_assert_eq!(invariants::check_step(&before, &after), vec![], "by {:?}", one);
            let kept: Vec<u64> = deleted_block::scan(&machine.store, 0).unwrap().map(|d| d.unwrap().transaction).collect();
            prop_assert_eq!(kept, promised.deletions.keys().copied().collect::<Vec<_>>(), "a transaction is removed only after all members acknowledged it");
            for work in [Work::ReplicationManager, Work::ContainerBalancer] {
                prop_assert_eq!(work.switch(&machine.store).unwrap(), promised.switches.get(&work).copied(), "the last setting must be stored");
            }
            before = after;
        }
    }
}

fn allocate(machine: &mut Machine, members: &[u8], count: u32, reserve_bytes: u64) -> Outcome {
    machine.run(Command::AllocateBlocks(AllocateBlocks {
        replication: Replication::THREE,
        count,
        reserve_bytes,
        usable: ids(members),
        placements: vec![ids(members); 4],
        container_size: 1000,
        open_target: 2,
        stripe: 1,
        large_blocks: false,
    }))
}

fn ranges(outcome: Outcome) -> Vec<super::AllocatedRange> {
    match outcome.reply {
        Ok(Reply::Allocated(ranges)) => ranges,
        other => panic!("{other:?}"),
    }
}

fn three_nodes() -> Machine {
    let mut machine = Machine::new();
    for n in 1..=3 {
        machine.run(Command::RegisterNode { node: node(n, 0) });
    }
    machine
}

#[test]
fn two_containers_take_turns_and_are_spent_by_reservation() {
    let mut machine = three_nodes();
    let mut used = BTreeSet::new();
    for _ in 0..4 {
        for range in ranges(allocate(&mut machine, &[1, 2, 3], 10, 100)) {
            used.insert(range.container.id.get());
        }
    }
    assert_eq!(used, BTreeSet::from([1, 2]), "two containers are filled alternately");
    // 1,600 of 2,000 bytes are free, so the request fills both containers and continues in a third.
    let found = ranges(allocate(&mut machine, &[1, 2, 3], 20, 2000));
    let shares: Vec<(u64, u32, bool)> =
        found.iter().map(|r| (r.container.reserved_bytes, r.count, r.container.spent_ms > 0)).collect();
    assert_eq!(shares, [(1000, 8, true), (1000, 8, true), (400, 4, false)]);
    assert!(
        found.iter().all(|range| range.container.state == ContainerState::Open),
        "a spent container stays open until its blocks are written"
    );
    assert!(!ranges(allocate(&mut machine, &[1, 2, 3], 1, 1)).iter().any(|range| range.container.spent_ms > 0));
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
    }
}

#[test]
fn allocations_are_striped_evenly_and_reach_every_open_container() {
    let mut machine = three_nodes();
    let mut used = BTreeSet::new();
    for _ in 0..3 {
        let found = ranges(machine.run(Command::AllocateBlocks(request(Replication::THREE, 10, 12, 4))));
        assert_eq!(found.iter().map(|range| range.count).collect::<Vec<_>>(), [3, 3, 2, 2]);
        used.extend(found.iter().map(|range| range.container.id));
    }
    assert_eq!(used.len(), 12);
}

#[test]
fn a_refilled_container_allocates_new_ids_and_a_closing_one_is_not_refilled() {
    let mut machine = three_nodes();
    let spend = |machine: &mut Machine| {
        ranges(machine.run(Command::AllocateBlocks(request(Replication::THREE, 1000, 1, 1)))).remove(0)
    };
    let id = spend(&mut machine).container.id;
    let refill = Command::RefillContainers { containers: vec![(id, 70)] };
    machine.run(refill.clone()).reply.unwrap();
    let again = spend(&mut machine);
    assert_eq!((again.container.id, again.first_local, again.count), (id, 1001, 930));
    machine.run(Command::CloseContainers { containers: vec![id] }).reply.unwrap();
    assert!(machine.run(refill).rows.is_empty());
}

#[test]
fn large_blocks_in_copies_get_their_own_containers_and_are_never_packed() {
    let mut machine = three_nodes();
    let copies = "xor-2-1-1024k".parse::<Replication>().unwrap().small();
    let mut allocate = |large_blocks| {
        let request = AllocateBlocks { large_blocks, ..request(copies, 1, 1, 1) };
        ranges(machine.run(Command::AllocateBlocks(request)))[0].container.id
    };
    let (small, large) = (allocate(false), allocate(true));
    assert_ne!(small, large);
    assert_eq!((allocate(false), allocate(true)), (small, large));
    machine.run(Command::CloseContainers { containers: vec![small, large] }).reply.unwrap();
    let containers = vec![(small, ids(&[1, 2])), (large, ids(&[1, 2]))];
    machine.run(Command::MarkClosed { containers }).reply.unwrap();
    let resting = container::in_phase(&machine.store, container::Phase::Resting, None).unwrap();
    assert_eq!(resting.iter().map(|container| container.id).collect::<Vec<_>>(), [small]);
    let pack = Command::BeginPacking { container: large, members: ids(&[1, 2, 3]), without: 0, clean_through: 0 };
    assert_eq!(machine.run(pack).reply.unwrap_err().code, ErrorCode::InvalidArgument);
}

#[test]
fn an_exhausted_container_ends_at_its_last_local_number() {
    let mut machine = three_nodes();
    let id = ranges(allocate(&mut machine, &[1, 2, 3], 1, 1))[0].container.id;
    let before = container::get(&machine.store, id).unwrap().unwrap();
    let mut rows = Batch::new();
    Container { next_local: ozone_common::id::LOCAL_MAX - 1, ..before.clone() }.put(&mut rows, Some(&before));
    machine.apply(rows);
    let mut seen = Vec::new();
    for _ in 0..4 {
        seen.extend(ranges(allocate(&mut machine, &[1, 2, 3], 5, 5)).into_iter().filter(|r| r.container.id == id));
    }
    let [range] = &seen[..] else { panic!("{seen:?}") };
    assert_eq!((range.first_local, range.count), (ozone_common::id::LOCAL_MAX - 1, 2));
    assert!(range.container.spent_ms > 0);
}

#[test]
fn a_restarted_member_closes_its_open_containers_and_a_reconnect_does_not() {
    let mut machine = three_nodes();
    allocate(&mut machine, &[1, 2, 3], 10, 100).reply.unwrap();
    machine.run(Command::RegisterNode { node: Node { data_port: 99, ..node(1, 0) } });
    assert!(machine.containers().values().all(|c| c.state == ContainerState::Open), "same incarnation, new port");
    machine.run(Command::RegisterNode { node: node(1, 1) });
    assert!(
        machine
            .containers()
            .values()
            .all(|c| c.state == ContainerState::Closing && c.epoch == 1 && c.members.len() == 3)
    );
    let fresh = ranges(allocate(&mut machine, &[1, 2, 3], 1, 1));
    assert!(fresh[0].container.id.get() > 2, "a new container is opened");
}

#[test]
fn with_two_of_three_nodes_a_container_is_degraded_and_used_no_more_once_three_are_there() {
    let mut machine = three_nodes();
    let degraded = ranges(allocate(&mut machine, &[1, 2], 1, 1))[0].container.clone();
    assert_eq!(degraded.members.len(), 2);
    assert!(ranges(allocate(&mut machine, &[1, 2, 3], 1, 1))[0].container.id > degraded.id);
    let error = allocate(&mut machine, &[1], 1, 1).reply.unwrap_err();
    assert_eq!(error.code, ErrorCode::InsufficientDatanodes);
}

#[test]
fn a_closed_container_loses_no_member_and_a_report_about_an_unknown_epoch_is_refused() {
    let mut machine = three_nodes();
    let id = ranges(allocate(&mut machine, &[1, 2, 3], 1, 1))[0].container.id;
    let report = |machine: &mut Machine, epoch, failed: &[u8]| {
        machine.run(Command::ReportFailedReplicas { container: id, epoch, failed: ids(failed) }).reply
    };
    for epoch in [0, 2] {
        assert_eq!(report(&mut machine, epoch, &[1]).unwrap_err().code, ErrorCode::InvalidArgument);
    }
    machine.run(Command::CloseContainers { containers: vec![id] }).reply.unwrap();
    machine.run(Command::MarkClosed { containers: vec![(id, ids(&[1, 2, 3]))] }).reply.unwrap();
    assert_eq!(machine.containers()[&id].state, ContainerState::Closed);
    assert_eq!(report(&mut machine, 1, &[1]).unwrap_err().code, ErrorCode::ContainerNotOpen);
    assert!(
        matches!(report(&mut machine, 1, &[4]), Ok(Reply::Container(container, _)) if container.members.len() == 3)
    );
    machine.run(Command::DropMember { node: node_id(1), containers: vec![id] }).reply.unwrap();
    assert_eq!(
        machine.containers()[&id].members.len(),
        3,
        "only the replication manager changes the members of a closed container"
    );
}

#[test]
fn blocks_are_neither_deleted_nor_packed_by_the_id_of_the_container_that_they_are_packed_into() {
    let mut machine = three_nodes();
    packing_twice().iter().for_each(|one| step(&mut machine, &mut Promised::default(), one));
    for container in [2, 3].map(|packed| ContainerId::new(packed).unwrap()) {
        let containers = vec![(container, vec![Range { first: 1, count: 1 }])];
        for command in [
            Command::QueueDeletes { om_sequence: 1, containers },
            Command::BeginPacking { container, members: ids(&[1, 2, 3]), without: 0, clean_through: 0 },
        ] {
            assert_eq!(machine.run(command).reply.unwrap_err().code, ErrorCode::InvalidArgument);
        }
    }
}

/// Packs small blocks, deletes some, repacks the rest, and removes the packed container after the last delete.
#[test]
fn packed_blocks_are_read_somewhere_until_the_last_is_deleted() {
    let mut machine = three_nodes();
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
    });
    let id = ranges(machine.run(allocate))[0].container.id;
    let close = |machine: &mut Machine, id| {
        machine.run(Command::CloseContainers { containers: vec![id] }).reply.unwrap();
        machine.run(Command::MarkClosed { containers: vec![(id, ids(&[1, 2, 3]))] }).reply.unwrap();
    };
    let delete = |machine: &mut Machine, om_sequence, first, count| {
        let containers = vec![(id, vec![Range { first, count }])];
        machine.run(Command::QueueDeletes { om_sequence, containers }).reply.unwrap();
    };
    let begin_clean = |machine: &mut Machine, clean_through| {
        let without = tables::packing::deleted(&machine.store, id).unwrap().1;
        let begin = Command::BeginPacking { container: id, members: ids(&[3, 2, 1]), without, clean_through };
        match machine.run(begin).reply {
            Ok(Reply::Container(into, _)) => Ok(into.id),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.code),
        }
    };
    let begin = |machine: &mut Machine| begin_clean(machine, 0);
    let go_on = |machine: &mut Machine, into, step| {
        machine.run(Command::GoOnPacking { container: id, into, step }).reply.map(|_| ()).map_err(|error| error.code)
    };
    let state = |machine: &Machine, id| machine.containers()[&id].state;
    assert_eq!(begin(&mut machine), Err(ErrorCode::Unavailable), "the source is still open");
    close(&mut machine, id);
    delete(&mut machine, 1, 1, 1);
    assert_eq!(begin(&mut machine), Err(ErrorCode::Unavailable), "some replicas may still have the deleted block");
    let first = begin_clean(&mut machine, 1).expect("all members applied the delete, although it is still in the log");
    go_on(&mut machine, first, packing::Step::GiveUp).unwrap();
    machine.run(Command::FinishDeletes { done: vec![(1, ids(&[1, 2]))] }).reply.unwrap();

    let first = begin(&mut machine).unwrap();
    assert!(machine.containers()[&first].epoch > machine.containers()[&id].epoch, "the epoch must exceed the source's");
    assert_eq!(begin(&mut machine), Err(ErrorCode::Unavailable), "a packing is already in progress");
    assert_eq!(
        go_on(&mut machine, first, packing::Step::Use),
        Err(ErrorCode::Unavailable),
        "the target is not written"
    );
    close(&mut machine, first);
    assert_eq!(
        go_on(&mut machine, first, packing::Step::Use),
        Err(ErrorCode::Unavailable),
        "the target closed before it was written"
    );
    go_on(&mut machine, first, packing::Step::GiveUp).unwrap();
    assert_eq!((state(&machine, id), state(&machine, first)), (ContainerState::Closed, ContainerState::Deleting));

    // A member restarts either before or after the container is closed.
    for (incarnation, is_closed) in [(1, false), (2, true)] {
        let unsynced = begin(&mut machine).unwrap();
        go_on(&mut machine, unsynced, packing::Step::Written).unwrap();
        if is_closed {
            close(&mut machine, unsynced);
        }
        machine.run(Command::RegisterNode { node: node(2, incarnation) });
        if !is_closed {
            close(&mut machine, unsynced);
        }
        let used = go_on(&mut machine, unsynced, packing::Step::Use);
        assert_eq!(used, Err(ErrorCode::Unavailable), "a member may have lost the last writes");
        go_on(&mut machine, unsynced, packing::Step::GiveUp).unwrap();
    }

    let second = begin(&mut machine).unwrap();
    delete(&mut machine, 2, 2, 3);
    go_on(&mut machine, second, packing::Step::Written).unwrap();
    close(&mut machine, second);
    go_on(&mut machine, second, packing::Step::Use).unwrap();
    assert_eq!((state(&machine, id), state(&machine, second)), (ContainerState::Deleting, ContainerState::Closed));
    machine.run(Command::MarkDeleted { containers: vec![id, second] }).reply.unwrap();
    assert_eq!((state(&machine, id), state(&machine, second)), (ContainerState::Deleted, ContainerState::Closed));
    delete(&mut machine, 3, 5, 2);
    let noted = tables::packing::deleted(&machine.store, id).unwrap();
    assert_eq!(noted, (vec![Range { first: 2, count: 5 }], 3), "deletes during and after packing are recorded");
    assert!(deleted_block::get(&machine.store, 3).unwrap().is_none(), "deleting packed blocks needs no datanode");

    // One member is offline while the others close their replicas, and restarts afterwards.
    let unsynced = begin(&mut machine).unwrap();
    go_on(&mut machine, unsynced, packing::Step::Written).unwrap();
    machine.run(Command::MarkClosed { containers: vec![(unsynced, ids(&[1, 2]))] }).reply.unwrap();
    machine.run(Command::RegisterNode { node: node(3, 7) });
    assert_eq!(state(&machine, unsynced), ContainerState::Closed);
    assert_eq!(go_on(&mut machine, unsynced, packing::Step::Use), Err(ErrorCode::Unavailable));
    go_on(&mut machine, unsynced, packing::Step::GiveUp).unwrap();

    // A delete arrives after the packer has read the deleted ranges, but before the packing begins.
    let early = Command::BeginPacking { container: id, members: ids(&[3, 2, 1]), without: 2, clean_through: 0 };
    assert_eq!(machine.run(early).reply.map(drop).unwrap_err().code, ErrorCode::Unavailable);

    let third = begin(&mut machine).unwrap();
    // The members of the source container change during the packing.
    for members in [[2, 1, 3], [1, 2, 3]] {
        let epoch = machine.containers()[&second].epoch;
        machine.run(Command::SetMembers { containers: vec![(second, epoch, ids(&members))] }).reply.unwrap();
    }
    delete(&mut machine, 4, 7, 1);
    go_on(&mut machine, third, packing::Step::Written).unwrap();
    close(&mut machine, third);
    go_on(&mut machine, third, packing::Step::Use).unwrap();
    assert_eq!((state(&machine, second), state(&machine, third)), (ContainerState::Deleting, ContainerState::Closed));
    assert!(
        machine.containers()[&third].epoch > machine.containers()[&second].epoch,
        "the epoch must exceed the source's"
    );
    let noted = tables::packing::deleted(&machine.store, id).unwrap();
    assert_eq!(noted, (vec![Range { first: 7, count: 1 }], 4), "deletes of the excluded blocks are dropped");

    delete(&mut machine, 5, 8, 3);
    machine.run(Command::DeleteEmptied { containers: vec![id] }).reply.unwrap();
    assert_eq!(state(&machine, third), ContainerState::Deleting);
    assert_eq!(tables::packing::all(&machine.store).unwrap(), vec![]);
    assert_eq!(invariants::check_state(&machine.store).unwrap(), vec![]);
}
