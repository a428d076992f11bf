//! Runs the replication manager's checks and choices of targets on a model cluster, until nothing is left to do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ozone_common::env::Env;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Replication;
use ozone_kvstore::Batch;
use ozone_proto::common::v1::Media;
use ozone_proto::scm::v1::{ContainerReplicaReport, DiskVolumeReport, NodeReport, ReplicaState};
use proptest::prelude::*;

use super::health_check::{CheckResult, ClusterView};
use super::in_flight::{InFlight, PendingOp};
use super::repair_queue::CheckBatch;
use super::replicator::Replicator;
use super::targets::Targets;
use crate::leadership::LeaderTerm;
use crate::log::{ReplicatedLog, Wakeups};
use crate::log_test::LocalLog;
use crate::observe::topology::Topology;
use crate::plan::spread::{FailureDomain, Level};
use crate::plan::spread_test::{best_level, level, replication, topology};
use crate::scm::{RepairSettings, Scm};
use crate::tables::container::Container;
use crate::tables::node::Node;
use crate::tables::switch::BalancerLimits;
use crate::test_support::{config, empty_report, secret};

const GIB: u64 = 1 << 30;

fn id(n: usize) -> DatanodeId {
    DatanodeId::from_bytes([n as u8; 16])
}

fn index(node: DatanodeId) -> usize {
    node.as_bytes()[0].into()
}

/// Returns the datanodes of hosts in one rack that have the given numbers of disks.
fn hosts(disks: &[usize]) -> Vec<FailureDomain> {
    let machines = (0..).zip(disks).flat_map(|(machine, count)| std::iter::repeat_n(machine, *count));
    machines.zip(0..).map(|(machine, disk)| FailureDomain { rack: 0, machine, disk }).collect()
}

/// A cluster with one container, whose datanodes execute every command at once.
struct Model {
    replicator: Replicator,
    domains: Vec<FailureDomain>,
    container: Container,
    /// The position of each datanode's replica.
    replicas: BTreeMap<usize, u32>,
    /// The datanodes whose replicas are corrupt.
    corrupt: Vec<usize>,
    ssds: Vec<usize>,
    /// The datanodes that are 90 % full. The others are at 10 %.
    fuller: Vec<usize>,
    /// The datanodes that are full, and whose managers need the space of their replica.
    overfilled: Vec<usize>,
    /// The targets of all copies.
    copies: Vec<usize>,
}

impl Model {
    fn new(replication: Replication, domains: Vec<FailureDomain>, members: &[usize]) -> Self {
        let wakeups = Arc::new(Wakeups::default());
        let log = Arc::new(LocalLog::new(wakeups.clone()));
        let container = Container {
            reserved_bytes: 5,
            large_blocks: true,
            ..Container::closed(1, replication, members.iter().copied().map(id))
        };
        let mut rows = Batch::new();
        container.put(&mut rows, None);
        log.store().write(&rows).unwrap();
        let replicator = Replicator::new(Scm::new(config(), secret().cluster, Env::system(), log, wakeups).unwrap());
        let replicas = members.iter().copied().zip(1..).collect();
        let (corrupt, ssds, fuller, overfilled, copies) = Default::default();
        Self { replicator, domains, container, replicas, corrupt, ssds, fuller, overfilled, copies }
    }

    fn report(&self) {
        let scm = &self.replicator.scm;
        let table: String = self.domains.iter().map(|it| format!("host-{} /{}\n", it.machine, it.rack)).collect();
        let topology = Topology::parse(&table).unwrap();
        for (n, domain) in self.domains.iter().enumerate() {
            let stream = scm.observed.lock().nodes.register(id(n), [1; 16], scm.env.clock.boot());
            let (host, incarnation, version) = (format!("host-{}", domain.machine), [1; 16], String::new());
            let node = Node { id: id(n), host, data_port: 1, http_port: 1, incarnation, version, registered_ms: 0 };
            scm.observed.lock().nodes.update_failure_domain(&node, &topology);
            let volume = DiskVolumeReport {
                capacity: 100 * GIB,
                available: if self.fuller.contains(&n) { 10 * GIB } else { 90 * GIB },
                media: if self.ssds.contains(&n) { Media::Ssd } else { Media::Hdd } as i32,
                device: u64::from(domain.disk) + 1,
                ..Default::default()
            };
            let volume = match self.overfilled.contains(&n) {
                true => DiskVolumeReport { available: 0, manager_space: 99 * GIB, overfill: 5, ..volume },
                false => volume,
            };
            let replica = |place: &u32| ContainerReplicaReport {
                container: 1,
                state: if self.corrupt.contains(&n) { ReplicaState::Unhealthy } else { ReplicaState::Closed } as i32,
                blocks: 1,
                used: 5,
                place: *place,
                digest: vec![self.container.replication.scheme().map_or(0, |_| *place as u8); 32].into(),
                ..Default::default()
            };
            let containers = self.replicas.get(&n).map(replica).into_iter().collect();
            let report = NodeReport { full: true, containers, volumes: vec![volume], ..empty_report() };
            assert!(scm.process_report(id(n), stream, report));
        }
    }

    fn check(&self) -> (CheckResult, Targets) {
        self.report();
        let scm = &self.replicator.scm;
        let now = scm.env.clock.boot();
        let settings = RepairSettings { repair_enabled: true, balancer_enabled: true, threshold: 0.1, limits: None };
        let targets = Targets::new(scm.candidates(&[]).unwrap(), &self.replicator.in_flight, 1);
        let mut view =
            ClusterView::new(scm, LeaderTerm { term: 1, since: now }, now, settings, targets.nodes()).unwrap();
        view.moving = self.replicator.moving.clone();
        let batch = CheckBatch { ids: BTreeSet::new(), pass_step: 10, pass_cursor: 0, tasks_max: 0 };
        (super::health_check::check_containers(scm, &view, &batch).unwrap(), targets)
    }

    /// Runs one iteration, and returns whether it changed anything.
    fn step(&mut self) -> bool {
        let (mut result, mut targets) = self.check();
        self.replicator.moving = std::mem::take(&mut result.moving);
        let mut copies = Vec::new();
        for task in &result.replicate {
            for missing in &task.missing {
                let Some(target) = self.replicator.choose_target(&targets, task, *missing) else { break };
                let op = PendingOp::Replicate { from: None, shard: Some(missing.shard), bytes: 5, partial: false };
                self.replicator.in_flight.add(task.container.id, target, op, self.replicator.scm.env.clock.boot());
                copies.push((index(target), missing.shard));
            }
        }
        let copy = |_: &mut Replicator, _: &_, missing: crate::plan::replication::MissingReplica, target| {
            copies.push((index(target), missing.shard));
            Ok(true)
        };
        self.replicator.relocate(&mut targets, &mut result, copy).unwrap();
        self.replicator.in_flight = InFlight::default();
        self.copies.extend(copies.iter().map(|(target, _)| *target));
        self.corrupt.retain(|n| copies.iter().all(|(target, _)| target != n));
        self.replicas.extend(copies.iter().map(|(target, shard)| (*target, (*shard).max(1))));
        self.replicas.retain(|n, _| !result.remove.iter().any(|(node, _)| index(*node) == *n));
        for (_, _, members) in &result.members {
            let (before, mut rows) = (self.container.clone(), Batch::new());
            self.container.members.clone_from(members);
            self.container.put(&mut rows, Some(&before));
            self.replicator.scm.log.store().write(&rows).unwrap();
        }
        !(copies.is_empty() && result.remove.is_empty() && result.members.is_empty())
    }

    /// Makes a datanode too busy for a copy during the next step.
    fn occupy(&mut self, n: usize) {
        let now = self.replicator.scm.env.clock.boot();
        for other in (2..).map_while(ContainerId::new).take(1000) {
            let op = PendingOp::Replicate { from: None, shard: None, bytes: 0, partial: false };
            self.replicator.in_flight.add(other, id(n), op, now);
        }
    }

    /// Returns the level that the members' replicas survive.
    fn level(&self) -> Option<Level> {
        let members = self.members().into_iter().filter(|n| self.replicas.contains_key(n));
        level(self.container.replication, &Vec::from_iter(members.map(|n| self.domains[n])))
    }

    fn members(&self) -> Vec<usize> {
        self.container.members.iter().copied().map(index).collect()
    }

    /// Runs until nothing changes. The data must never survive less than before.
    fn settle(&mut self) {
        for _ in 0..60 {
            let before = self.level();
            if !self.step() {
                return;
            }
            assert!(self.level() >= before, "{:?} of {:?}", self.members(), self.domains);
        }
        panic!("the replicas keep moving: {:?}", self.copies);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn repair_and_moves_reach_the_widest_level_and_copy_no_replica_twice(
        domains in topology().prop_shuffle(), replication in replication(), lost in 0..3_usize,
    ) {
        if domains.len() >= replication.replicas() {
            let mut model = Model::new(replication, domains.clone(), &Vec::from_iter(0..replication.replicas()));
            model.replicas.retain(|n, _| *n >= lost.min(replication.replicas() - replication.readable_from()));
            model.settle();
            prop_assert_eq!(model.level(), best_level(replication, &domains));
            prop_assert_eq!(Vec::from_iter(BTreeSet::from_iter(model.members())), Vec::from_iter(model.replicas.keys().copied()));
            prop_assert!(lost > 0 || model.copies.iter().all(|target| model.members().contains(target)), "{:?}", model.copies);
            let placement = model.check().0.placement;
            let reported = placement.weakest.unwrap().survives.widest().map(|(level, _)| level);
            prop_assert_eq!((placement.misplaced, reported), (0, model.level()));
        }
    }
}

#[test]
fn growing_to_three_hosts_moves_each_shard_once_and_resumes_under_a_new_leader() {
    let mut model = Model::new("rs-6-3-1024k".parse().unwrap(), hosts(&[9]), &Vec::from_iter(0..9));
    for (disks, moves) in [(&[9, 6][..], 3), (&[9, 6, 4], 3)] {
        model.domains = hosts(disks);
        assert_eq!(model.check().0.placement.misplaced_bytes, 5 * moves);
        model.step();
        model.replicator.moving.clear();
        model.settle();
    }
    assert_eq!((model.level(), model.copies.len()), (Some(Level::Machine), 6));
}

#[test]
fn a_shard_is_rebuilt_on_its_own_host_even_if_that_means_waiting() {
    let mut model = Model::new("rs-6-3-1024k".parse().unwrap(), hosts(&[4, 4, 4]), &[0, 1, 2, 4, 5, 6, 8, 9, 10]);
    model.replicas.remove(&5);
    model.occupy(5);
    model.occupy(7);
    assert!(!model.step());
    model.settle();
    assert!(matches!(model.copies[..], [5 | 7]), "{:?}", model.copies);
}

#[test]
fn a_corrupt_replica_is_rebuilt_in_place_if_no_other_datanode_can_take_it() {
    for (replication, members) in [("TWO", &[0, 1][..]), ("THREE", &[0, 1, 2])] {
        let mut model = Model::new(replication.parse().unwrap(), hosts(&[members.len()]), members);
        model.corrupt = vec![1];
        model.settle();
        assert_eq!((model.members(), model.copies), (members.to_vec(), vec![1]), "{replication}");
    }
    let mut model = Model::new("TWO".parse().unwrap(), hosts(&[3]), &[0, 1]);
    model.corrupt = vec![1];
    model.occupy(2);
    assert!(!model.step());
    model.settle();
    assert_eq!((model.members(), model.copies), (vec![0, 2], vec![2]));
}

#[test]
fn a_left_over_copy_does_not_replace_a_member_if_the_data_would_survive_less() {
    let mut model = Model::new("TWO@SSD".parse().unwrap(), hosts(&[2, 2]), &[0, 2]);
    model.ssds = vec![1, 3];
    model.replicas.insert(3, 1);
    model.settle();
    assert_eq!((model.members(), model.copies), (vec![1, 3], vec![1]));
}

#[test]
fn balancing_keeps_the_spread_and_the_media() {
    let mut model = Model::new("TWO@SSD".parse().unwrap(), hosts(&[3, 3]), &[0, 3]);
    (model.ssds, model.fuller) = (vec![0, 3, 4], vec![0]);
    model.settle();
    assert!(model.copies.is_empty(), "the only other SSD is on the host of the second replica");
    model.ssds.push(2);
    model.settle();
    assert_eq!(model.members(), [2, 3]);
}

#[test]
fn a_spent_budget_delays_balancing_but_no_other_move() {
    let limits = Some(BalancerLimits { bytes: Some(1), ..Default::default() });
    let mut model = Model::new(Replication::THREE, hosts(&[1; 8]), &[0, 1, 2]);
    model.fuller = vec![0, 1];
    model.replicator.budget.renew(limits, 0);
    model.settle();
    assert_eq!(model.copies.len(), 1);
    model.overfilled = vec![2];
    model.settle();
    assert_eq!(model.copies.len(), 2);
    model.replicator.budget.renew(limits, 70 * 60_000);
    model.settle();
    assert!(model.members().iter().all(|member| *member > 2), "{:?}", model.members());
}

#[test]
fn replicas_return_to_their_media_unless_they_would_survive_less() {
    let mut model = Model::new("THREE@SSD".parse().unwrap(), hosts(&[3, 2, 2]), &[0, 3, 5]);
    model.ssds = vec![0, 1, 2];
    model.settle();
    assert!(model.copies.is_empty(), "all SSDs are on one host");
    model.ssds = vec![1, 4, 6];
    model.settle();
    assert_eq!((model.members(), model.copies.len()), (vec![1, 4, 6], 3));
}

#[test]
fn replicas_make_space_for_managers_even_on_other_media_but_keep_the_spread() {
    let mut model = Model::new("TWO@SSD".parse().unwrap(), hosts(&[2, 2]), &[0, 2]);
    // The balancer would not choose a target that is as full as this one.
    (model.ssds, model.overfilled, model.fuller) = (vec![0, 2, 3], vec![0], vec![1]);
    model.settle();
    assert_eq!((model.members(), model.copies), (vec![1, 2], vec![1]));

    let mut model = Model::new("TWO".parse().unwrap(), hosts(&[1, 2]), &[0, 1]);
    model.overfilled = vec![0, 1];
    model.settle();
    assert_eq!(model.members(), [0, 2], "only the second replica has another disk on its host");
}
