//! Tests the replication manager's decisions on an SCM without network connections.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::env::Env;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Replication;
use ozone_kvstore::Batch;
use ozone_proto::scm::v1::{ContainerReplicaReport, NodeReport, ReplicaState};

use super::health_check::{CheckResult, ClusterView, MOVE_CATCH_UP_TIMEOUT, Move, MoveReason, RepairTask};
use super::in_flight::PendingOp;
use super::reconcile::observed_replicas;
use super::repair_queue::CheckBatch;
use super::replicator::Replicator;
use super::targets::Targets;
use crate::leadership::LeaderTerm;
use crate::log::{ReplicatedLog, Wakeups};
use crate::log_test::LocalLog;
use crate::observe::topology::Topology;
use crate::plan::availability::Cause;
use crate::plan::compare::Comparison;
use crate::plan::replication::{ContainerHealth, Holder, MissingReplica, ReplicaStatus};
use crate::scm::Scm;
use crate::tables::container::{Container, ContainerState};
use crate::tables::container_mark::Mark;
use crate::tables::node::Node;
use crate::tables::operational_state::OperationalState;
use crate::test_support::{config, empty_report, secret};

fn id(n: u8) -> DatanodeId {
    DatanodeId::from_bytes([n; 16])
}

fn container(replication: Replication, members: std::ops::RangeInclusive<u8>) -> Container {
    Container { reserved_bytes: 5, ..Container::closed(1, replication, members.map(id)) }
}

fn replica(container: &Container, blocks: u64, digest: u8) -> ContainerReplicaReport {
    ContainerReplicaReport {
        container: 1,
        state: ReplicaState::Closed as i32,
        blocks,
        used: container.reserved_bytes,
        digest: vec![digest; 32].into(),
        ..Default::default()
    }
}

/// Returns the replication manager of an SCM whose datanodes are numbered from 1. `racks` gives each datanode's rack,
/// and the datanodes in `holders` have reported a replica of `container`.
fn replicator(container: &Container, racks: &[u8], holders: &[u8]) -> Replicator {
    let wakeups = Arc::new(Wakeups::default());
    let log = Arc::new(LocalLog::new(wakeups.clone()));
    let mut rows = Batch::new();
    container.put(&mut rows, None);
    log.store().write(&rows).unwrap();
    let scm = Scm::new(config(), secret().cluster, Env::system(), log, wakeups).unwrap();
    let table: String = racks.iter().zip(1..).map(|(rack, n)| format!("datanode-{n} /{rack}\n")).collect();
    let topology = Topology::parse(&table).unwrap();
    for n in 1..=racks.len() as u8 {
        let stream = scm.observed.lock().nodes.register(id(n), [1; 16], scm.env.clock.boot());
        let node = Node {
            id: id(n),
            host: format!("datanode-{n}"),
            data_port: 1,
            http_port: 1,
            incarnation: [1; 16],
            version: String::new(),
            registered_ms: 0,
        };
        scm.observed.lock().nodes.update_failure_domain(&node, &topology);
        let containers = if holders.contains(&n) { vec![replica(container, 1, 9)] } else { Vec::new() };
        assert!(scm.process_report(id(n), stream, NodeReport { full: true, containers, ..empty_report() }));
    }
    Replicator::new(scm)
}

async fn cluster_view(replicator: &Replicator) -> ClusterView {
    let scm = &replicator.scm;
    let now = scm.env.clock.boot();
    let settings = scm.repair_settings().await.unwrap();
    let nodes = scm.candidates(&[]).unwrap();
    ClusterView::new(scm, LeaderTerm { term: 1, since: now }, now, settings, &nodes).unwrap()
}

async fn check(replicator: &Replicator) -> CheckResult {
    let cluster = cluster_view(replicator).await;
    replicator
        .check(cluster, CheckBatch { ids: Default::default(), pass_step: 10, pass_cursor: 0, tasks_max: 0 })
        .await
        .unwrap()
}

#[tokio::test]
async fn keeps_an_excess_replica_while_a_member_is_disconnected() {
    let container = container(Replication::THREE, 1..=3);
    let replicator = replicator(&container, &[1, 2, 3, 4], &[1, 2, 3, 4]);
    assert_eq!(check(&replicator).await.remove, [(id(4), container.id)], "the fourth replica is excess");
    assert!(replicator.scm.observed.lock().nodes.stream_ended(id(3), 3));
    assert_eq!(check(&replicator).await.remove, []);
    let stream = replicator.scm.observed.lock().nodes.register(id(3), [1; 16], replicator.scm.env.clock.boot());
    assert_eq!(check(&replicator).await.remove, [], "the member has not sent its report yet");
    let full_report = NodeReport { full: true, containers: vec![replica(&container, 1, 9)], ..empty_report() };
    assert!(replicator.scm.process_report(id(3), stream, full_report));
    assert_eq!(check(&replicator).await.remove, [(id(4), container.id)]);
}

#[tokio::test]
async fn closed_container_with_an_open_replica_is_handed_to_the_closer() {
    let container = container(Replication::THREE, 1..=3);
    let replicator = replicator(&container, &[1, 2, 3, 4], &[1, 2, 3]);
    let open = ContainerReplicaReport { state: ReplicaState::Open as i32, ..replica(&container, 1, 9) };
    assert!(replicator.scm.process_report(id(4), 4, NodeReport { containers: vec![open], ..empty_report() }));
    assert_eq!(check(&replicator).await.for_closer, [container.id]);
}

#[tokio::test]
async fn full_pass_hands_deleted_and_empty_containers_to_the_closer() {
    for (state, bytes, is_handed_over) in [
        (ContainerState::Closed, 5, false),
        (ContainerState::Closed, 0, true),
        (ContainerState::Deleting, 5, true),
        // For example, a datanode was offline while the container was deleted.
        (ContainerState::Deleted, 5, true),
    ] {
        let container = Container { state, reserved_bytes: bytes, ..container(Replication::THREE, 1..=3) };
        let result = check(&replicator(&container, &[1, 2, 3], &[1, 2, 3])).await;
        assert_eq!(!result.for_closer.is_empty(), is_handed_over, "{state:?} with {bytes} bytes");
    }
}

#[tokio::test]
async fn placeholder_replicas_are_not_replicated() {
    // Test with one member lacking a replica, and with all members present, whose disks may still be offline.
    for members in [3, 2] {
        let container = container(Replication::THREE, 1..=members);
        for (blocks, tasks) in [(0, 0), (1, 1)] {
            let replicator = replicator(&container, &[1, 2, 3, 4], &[1, 2]);
            for n in 1..=2 {
                let report = replica(&container, blocks, 9);
                replicator.scm.observed.lock().replicas.apply_report(id(n), None, &[(container.id, &report)]);
            }
            let result = check(&replicator).await;
            assert_eq!((result.replicate.len(), result.for_closer.len()), (tasks, 1 - tasks), "{blocks} blocks");
            let health = result.findings.iter().map(|(_, finding)| finding.health).collect::<Vec<_>>();
            let expected = if blocks == 0 { ContainerHealth::Missing } else { ContainerHealth::UnderReplicated };
            assert_eq!(health, [Some(expected)], "{blocks} blocks");
        }
    }
}

/// A datanode that was offline may have blocks that all others deleted. Those blocks must be neither replicated nor
/// kept.
#[tokio::test]
async fn merges_all_replicas_even_while_under_replicated() {
    let container = container(Replication::THREE, 1..=3);
    let replicator = replicator(&container, &[1, 2, 3, 4], &[1, 2]);
    let other = replica(&container, 2, 8);
    replicator.scm.observed.lock().replicas.apply_report(id(4), None, &[(container.id, &other)]);
    let result = check(&replicator).await;
    assert_eq!(result.replicate.len(), 1);
    assert_eq!(result.merges.iter().map(|behind| behind.node).collect::<Vec<_>>(), [id(1), id(2), id(4)]);
}

#[tokio::test]
async fn container_with_only_placeholders_is_missing_once_all_members_reported() {
    let container = container(Replication::THREE, 1..=3);
    let replicator = replicator(&container, &[1, 2, 3], &[1, 2]);
    let placeholder = replica(&container, 0, 9);
    for n in 1..=2 {
        replicator.scm.observed.lock().replicas.apply_report(id(n), None, &[(container.id, &placeholder)]);
    }
    let mut cluster = cluster_view(&replicator).await;
    assert!(cluster.node_states.reported_or_lost.remove(&id(3)));
    let batch = CheckBatch { ids: Default::default(), pass_step: 10, pass_cursor: 0, tasks_max: 0 };
    let result = replicator.check(cluster, batch).await.unwrap();
    assert!(result.findings.is_empty(), "the third member has not reported");
    assert_eq!(check(&replicator).await.findings[0].1.health, Some(ContainerHealth::Missing));
}

#[tokio::test]
async fn members_that_differ_are_merged_and_not_healthy() {
    // Each case gives the third member's block count and digest, and the datanodes that must merge.
    for (replication, blocks, digest, expected) in [
        (Replication::THREE, 1, 9, &[][..]),
        (Replication::THREE, 1, 8, &[1, 2, 3]),
        ("rs-3-2-1024k".parse().unwrap(), 1, 8, &[]),
        ("rs-3-2-1024k".parse().unwrap(), 2, 8, &[1, 2, 3, 4, 5]),
    ] {
        let container = container(replication, 1..=replication.replicas() as u8);
        let replicator = replicator(&container, &[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5][..replication.replicas()]);
        let other = replica(&container, blocks, digest);
        replicator.scm.observed.lock().replicas.apply_report(id(3), None, &[(container.id, &other)]);
        let result = check(&replicator).await;
        let health = result.findings.first().map(|(_, finding)| (finding.health, finding.cause));
        assert_eq!(
            health,
            expected.first().map(|_| (Some(ContainerHealth::UnderReplicated), Some(Cause::ReplicasDiffer)))
        );
        let merging: Vec<DatanodeId> = result.merges.iter().map(|behind| behind.node).collect();
        assert_eq!(merging, expected.iter().map(|n| id(*n)).collect::<Vec<_>>(), "{replication} {blocks} {digest}");
    }
}

#[tokio::test]
async fn move_completes_only_with_an_identical_replica() {
    let container = container(Replication::THREE, 1..=3);
    let mut replicator = replicator(&container, &[1, 2, 3, 4], &[1, 2, 3, 4]);
    let (from, to) = (id(1), id(4));
    let moved = Move { reason: MoveReason::Overutilized, from, to, bytes: 5, differs_since: None };
    replicator.moving.insert(container.id, moved);
    assert_eq!(check(&replicator).await.members[0].2, [4, 2, 3].map(id));

    // A delete completed while the replica was being copied.
    let other = replica(&container, 1, 8);
    replicator.scm.observed.lock().replicas.apply_report(to, None, &[(container.id, &other)]);
    let result = check(&replicator).await;
    assert!(result.members.is_empty() && result.remove.is_empty());
    let merging: Vec<DatanodeId> = result.merges.iter().map(|merging| merging.node).collect();
    assert_eq!(merging, [1, 2, 3, 4].map(id), "the target must catch up, and the members must merge its unique data");
    let since = result.moving[&container.id].differs_since;
    assert!(since.is_some());
    replicator.moving = result.moving;
    assert_eq!(check(&replicator).await.moving[&container.id].differs_since, since);

    let long_ago = since.unwrap().checked_sub(MOVE_CATCH_UP_TIMEOUT);
    replicator.moving.insert(container.id, Move { differs_since: long_ago, ..moved });
    let result = check(&replicator).await;
    assert!(result.moving.is_empty() && result.members.is_empty());
    assert_eq!(result.remove, [], "the target may hold blocks that the members lack");
    report_merged(&replicator, &container, 1..=3, |_| replica(&container, 1, 9));
    assert_eq!(check(&replicator).await.remove, [(to, container.id)]);
}

#[tokio::test]
async fn replica_being_removed_does_not_replace_a_lost_one() {
    // Datanode 3 lost its replica just after datanode 4 was told to remove an excess replica.
    let container = container(Replication::THREE, 1..=3);
    let mut replicator = replicator(&container, &[1, 2, 3, 4, 5], &[1, 2, 4]);
    let result = check(&replicator).await;
    assert_eq!(result.members[0].2, [1, 2, 4].map(id), "without a pending removal, the replica becomes a member");
    let now = replicator.scm.env.clock.boot();
    replicator.in_flight.add(container.id, id(4), PendingOp::Remove, now);
    let result = check(&replicator).await;
    assert!(result.members.is_empty());
    assert_eq!(result.replicate[0].missing.len(), 1);
    let targets = Targets::new(replicator.scm.candidates(&[]).unwrap(), &replicator.in_flight, 0);
    let target = replicator.choose_target(&targets, &result.replicate[0], result.replicate[0].missing[0]);
    assert!([3, 5].map(id).contains(&target.unwrap()), "{target:?}");
}

#[tokio::test]
async fn concurrently_rebuilt_shards_go_to_different_racks() {
    let container = container("rs-3-2-1024k".parse().unwrap(), 1..=5);
    // Three shards are left. The two datanodes that lost their shards share a rack.
    let mut replicator = replicator(&container, &[1, 2, 3, 6, 6, 7, 7, 8], &[]);
    let holder = |n: u8| {
        let digest = (n <= 3).then_some([n; 32]);
        let replica =
            digest.map_or(ReplicaStatus::Lost, |digest| ReplicaStatus::Reported(ReplicaState::Closed, Some(digest)));
        Holder { node: id(n), operation: OperationalState::InService, replica, position: n.into() }
    };
    let missing = [4, 5].map(|shard| MissingReplica { shard, overwrite_on: None, allow_partial: false });
    let holders: Vec<Holder> = (1..=5).map(holder).collect();
    let task = RepairTask {
        container,
        holders,
        missing: missing.to_vec(),
        catching_up: None,
        protected: Vec::new(),
        readable: 3,
        spare: 0,
        used: 1,
    };
    let targets = Targets::new(replicator.scm.candidates(&[]).unwrap(), &replicator.in_flight, 0);
    let mut racks = Vec::new();
    for missing in missing {
        let target = replicator.choose_target(&targets, &task, missing).unwrap();
        racks.push(targets.location(target).unwrap().rack);
        let (op, now) = (
            PendingOp::Replicate { from: None, shard: Some(missing.shard), bytes: 1, partial: false },
            replicator.scm.env.clock.boot(),
        );
        replicator.in_flight.add(task.container.id, target, op, now);
    }
    assert_ne!(racks[0], racks[1]);
}

#[tokio::test]
async fn prefers_sources_in_the_same_rack_and_limits_cross_rack_tasks() {
    let container = container(Replication::THREE, 1..=3);
    let mut replicator = replicator(&container, &[1, 2, 3, 2, 5], &[1, 2, 3]);
    let now = replicator.scm.env.clock.boot();
    {
        let seen = replicator.scm.observed.lock();
        replicator.in_flight.refresh(&seen.nodes, &seen.replicas, now);
    }
    let replica = ReplicaStatus::Reported(ReplicaState::Closed, Some([9; 32]));
    let holder =
        |n| Holder { node: id(n), operation: OperationalState::InService, replica: replica.clone(), position: 0 };
    let holders = (1..=3).map(holder).collect();
    let task = RepairTask {
        container,
        holders,
        missing: Vec::new(),
        catching_up: None,
        protected: Vec::new(),
        readable: 3,
        spare: 0,
        used: 1,
    };
    assert_eq!(replicator.sources(&task, 0, id(4)), [2, 1, 3].map(id));
    assert_eq!(replicator.sources(&task, 0, id(5)), [1, 2, 3].map(id));
    for other in 0..replicator.scm.config.rack_replication_tasks_max as u64 {
        let op = PendingOp::Replicate { from: Some(id(4)), shard: None, bytes: 0, partial: false };
        replicator.in_flight.add(ContainerId::new(100 + other).unwrap(), id(5), op, now);
    }
    assert!(replicator.sources(&task, 0, id(5)).is_empty(), "the uplink of the target's rack is at its limit");
    assert_eq!(replicator.sources(&task, 0, id(4)), [2, 1, 3].map(id), "a source in the target's rack needs no uplink");
}

fn report(replicator: &Replicator, n: u8, report: &ContainerReplicaReport) {
    replicator.scm.observed.lock().replicas.apply_report(id(n), None, &[(ContainerId::new(1).unwrap(), report)]);
}

/// Makes `nodes` report that they have completed a merge of the current replicas.
fn report_merged(
    replicator: &Replicator,
    container: &Container,
    nodes: std::ops::RangeInclusive<u8>,
    replica: impl Fn(u8) -> ContainerReplicaReport,
) {
    let replicas = observed_replicas(&replicator.scm.observed.lock(), container.id, &Default::default());
    let merged = Comparison { container, replicas: &replicas }.token();
    nodes.for_each(|n| report(replicator, n, &ContainerReplicaReport { merged, ..replica(n) }));
}

fn health(result: &CheckResult) -> Option<(ContainerHealth, Option<Cause>)> {
    result.findings.first().and_then(|(_, finding)| Some((finding.health?, finding.cause)))
}

#[tokio::test]
async fn stale_datanodes_affect_container_health_but_start_no_repair() {
    use ContainerState::{Closed, Closing, Open};
    for state in [Open, Closing, Closed] {
        for (replication, stale, expected) in [
            ("THREE", 0, None),
            ("THREE", 1, Some(ContainerHealth::UnderReplicated)),
            ("THREE", 3, Some(ContainerHealth::Missing)),
            ("rs-3-2-1024k", 2, Some(ContainerHealth::UnderReplicated)),
            ("rs-3-2-1024k", 3, Some(ContainerHealth::Missing)),
        ] {
            let replication: Replication = replication.parse().unwrap();
            let container = Container { state, ..container(replication, 1..=replication.replicas() as u8) };
            let replicator = replicator(&container, &[1, 2, 3, 4, 5, 6], &[1, 2, 3, 4, 5][..replication.replicas()]);
            let mut cluster = cluster_view(&replicator).await;
            cluster.node_states.stale = (1..=stale).map(id).collect();
            let batch = CheckBatch { ids: Default::default(), pass_step: 10, pass_cursor: 0, tasks_max: 0 };
            let result = replicator.check(cluster, batch).await.unwrap();
            assert_eq!(health(&result), expected.map(|it| (it, Some(Cause::DatanodeDown))), "{state} {replication}");
            assert!(result.replicate.is_empty() && result.members.is_empty());
        }
    }
}

#[tokio::test]
async fn a_container_that_was_never_written_is_not_missing() {
    for (state, reported, mark, placeholders) in [
        (ContainerState::Closed, true, Some(Mark::default()), 3),
        (ContainerState::Closed, true, Some(Mark::default()), 0),
        (ContainerState::Closing, false, None, 0),
    ] {
        let container = Container { state, reported, mark, ..container(Replication::THREE, 1..=3) };
        let replicator = replicator(&container, &[1, 2, 3], &[]);
        (1..=placeholders).for_each(|n| report(&replicator, n, &replica(&container, 0, 0)));
        assert_eq!(health(&check(&replicator).await), None, "{state} {placeholders}");
    }
}

#[tokio::test]
async fn container_is_not_healthy_if_all_replicas_rolled_back() {
    let mark = Mark { blocks: 5, deleted: 2, is_final: true, ..Mark::default() };
    let container = Container { mark: Some(mark), ..container(Replication::THREE, 1..=3) };
    for (blocks, deleted, expected, is_lost) in [
        (5, 2, None, false),
        (3, 4, None, false),
        (7, 0, Some(ContainerHealth::Unhealthy), false),
        (4, 2, Some(ContainerHealth::Unhealthy), true),
        (0, 0, Some(ContainerHealth::Missing), true),
    ] {
        let replicator = replicator(&container, &[1, 2, 3], &[]);
        let report_for =
            |place| ContainerReplicaReport { place, deleted_blocks: Some(deleted), ..replica(&container, blocks, 9) };
        (1..=3).for_each(|n| report(&replicator, n, &report_for(n.into())));
        let result = check(&replicator).await;
        assert_eq!(health(&result), expected.map(|health| (health, Some(Cause::RolledBack))), "{blocks} {deleted}");
        assert_eq!(result.marks.iter().any(|(.., mark)| mark.is_lost), is_lost);
    }
}

#[tokio::test]
async fn replication_waits_a_limited_time_for_a_dropped_replica_to_catch_up() {
    let container = container(Replication::THREE, 1..=2);
    let mut replicator = replicator(&container, &[1, 2, 3, 4], &[1, 2]);
    let open =
        ContainerReplicaReport { container: 1, state: ReplicaState::Open as i32, place: 3, ..Default::default() };
    for (dropped, is_merged) in [(open, false), (replica(&container, 1, 8), true)] {
        report(&replicator, 3, &dropped);
        let result = check(&replicator).await;
        assert_eq!(result.merges.iter().any(|behind| behind.node == id(3)), is_merged);
        assert!(replicator.waits_for_catch_up(&result.replicate[0], Duration::from_secs(1)));
        assert!(!replicator.waits_for_catch_up(&result.replicate[0], Duration::from_secs(100)));
    }
    report(&replicator, 3, &replica(&container, 1, 9));
    assert_eq!(check(&replicator).await.members[0].2, [1, 2, 3].map(id));
}

#[tokio::test]
async fn a_former_member_takes_over_when_all_members_are_lost() {
    for (mark, is_lost) in [(None, true), (Some(Mark { blocks: 1, is_final: true, ..Mark::default() }), false)] {
        let container = Container { mark, ..container(Replication::THREE, 1..=3) };
        let result = check(&replicator(&container, &[1, 2, 3, 4], &[4])).await;
        assert_eq!(result.members[0].2, [1, 2, 3, 4].map(id));
        assert_eq!(result.marks.iter().any(|(.., mark)| mark.is_lost), is_lost);
    }
}

#[tokio::test]
async fn a_packed_shard_below_its_mark_is_rebuilt_and_never_defines_the_groups() {
    let mark = Mark { shards: vec![4, 4, 4, 2, 2], is_final: true, ..Mark::default() };
    let container = Container { mark: Some(mark), ..container("EC-PACKED/rs-3-2-1024k".parse().unwrap(), 1..=5) };
    let replicator = replicator(&container, &[1, 2, 3, 4, 5, 6], &[]);
    for (n, blocks) in (1..).zip([4, 4, 4, 1, 1]) {
        report(&replicator, n, &ContainerReplicaReport { place: n.into(), ..replica(&container, blocks, n) });
    }
    let result = check(&replicator).await;
    let task = &result.replicate[0];
    assert_eq!(task.missing.iter().map(|missing| missing.shard).collect::<Vec<_>>(), [4, 5]);
    assert_eq!(replicator.sources(task, 4, id(6)), [1, 2, 3].map(id));
    assert!(result.marks.is_empty() && result.merges.is_empty());
}
