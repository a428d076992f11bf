//! Tests the replication manager's decisions on an SCM without network connections.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::env::Env;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Replication;
use ozone_kvstore::Batch;
use ozone_proto::scm::v1::{ContainerReplicaReport, NodeReport, ReplicaState};

use super::agenda::Looks;
use super::in_flight::Ask;
use super::reconcile::observe;
use super::replicator::Replicator;
use super::survey::{DIFFERS_MAX, Move, Reason, Surroundings, Survey, Wanted};
use super::targets::Targets;
use crate::leading::Leading;
use crate::log::{ReplicatedLog, Wakeups};
use crate::log_test::LocalLog;
use crate::observe::topology::Topology;
use crate::plan::availability::Cause;
use crate::plan::compare::Comparison;
use crate::plan::replication::{Health, Holder, Known, Missing};
use crate::scm::Scm;
use crate::tables::container::{Container, ContainerState};
use crate::tables::container_mark::Mark;
use crate::tables::node::Node;
use crate::tables::operation::Operation;
use crate::test_support::{config, empty_report, secret};

fn id(n: u8) -> DatanodeId {
    DatanodeId::from_bytes([n; 16])
}

fn container(replication: Replication, members: std::ops::RangeInclusive<u8>) -> Container {
    Container {
        id: ContainerId::new(1).unwrap(),
        state: ContainerState::Closed,
        replication,
        epoch: 1,
        members: members.map(id).collect(),
        reserved_bytes: 5,
        next_local: 9,
        opened_ms: 1,
        spent_ms: 1,
        reported: true,
        large_blocks: false,
        mark: None,
    }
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
fn replicator(container: &Container, racks: &[u8], has: &[u8]) -> Replicator {
    let wakeups = Arc::new(Wakeups::default());
    let log = Arc::new(LocalLog::new(wakeups.clone()));
    let mut rows = Batch::new();
    container.put(&mut rows, None);
    log.store().write(&rows).unwrap();
    let scm = Scm::new(config(), secret().cluster, Env::system(), log, wakeups).unwrap();
    let table: String = racks.iter().zip(1..).map(|(rack, n)| format!("datanode-{n} /{rack}\n")).collect();
    let topology = Topology::parse(&table).unwrap();
    for n in 1..=racks.len() as u8 {
        let stream = scm.seen.lock().nodes.register(id(n), [1; 16], scm.env.clock.boot());
        let node = Node {
            id: id(n),
            host: format!("datanode-{n}"),
            data_port: 1,
            http_port: 1,
            incarnation: [1; 16],
            version: String::new(),
            registered_ms: 0,
        };
        scm.seen.lock().nodes.locate(&node, &topology);
        let containers = if has.contains(&n) { vec![replica(container, 1, 9)] } else { Vec::new() };
        assert!(scm.take_report(id(n), stream, NodeReport { full: true, containers, ..empty_report() }));
    }
    Replicator::new(scm)
}

async fn surroundings(replicator: &Replicator) -> Surroundings {
    let scm = &replicator.scm;
    let now = scm.env.clock.boot();
    let steering = scm.steering().await.unwrap();
    let nodes = scm.candidates(&[]).unwrap();
    Surroundings::new(scm, Leading { term: 1, since: now }, now, steering, &nodes).unwrap()
}

async fn look(replicator: &Replicator) -> Survey {
    let around = surroundings(replicator).await;
    replicator.survey(around, Looks { ids: Default::default(), step: 10, after: 0, copies: 0 }).await.unwrap()
}

#[tokio::test]
async fn nothing_is_given_up_for_a_replica_of_a_node_that_is_silent() {
    let container = container(Replication::THREE, 1..=3);
    let replicator = replicator(&container, &[1, 2, 3, 4], &[1, 2, 3, 4]);
    assert_eq!(look(&replicator).await.remove, [(id(4), container.id)], "the fourth replica is excess");
    assert!(replicator.scm.seen.lock().nodes.stream_ended(id(3), 3));
    assert_eq!(look(&replicator).await.remove, []);
    let stream = replicator.scm.seen.lock().nodes.register(id(3), [1; 16], replicator.scm.env.clock.boot());
    assert_eq!(look(&replicator).await.remove, [], "the member has not sent its report yet");
    let all = NodeReport { full: true, containers: vec![replica(&container, 1, 9)], ..empty_report() };
    assert!(replicator.scm.take_report(id(3), stream, all));
    assert_eq!(look(&replicator).await.remove, [(id(4), container.id)]);
}

#[tokio::test]
async fn on_the_way_round_the_closer_is_told_of_what_goes_and_of_what_may_be_empty() {
    for (state, bytes, is_told) in [
        (ContainerState::Closed, 5, false),
        (ContainerState::Closed, 0, true),
        (ContainerState::Deleting, 5, true),
        // For example, a datanode was offline while the container was deleted.
        (ContainerState::Deleted, 5, true),
    ] {
        let container = Container { state, reserved_bytes: bytes, ..container(Replication::THREE, 1..=3) };
        let survey = look(&replicator(&container, &[1, 2, 3], &[1, 2, 3])).await;
        assert_eq!(!survey.settle.is_empty(), is_told, "{state:?} with {bytes} bytes");
    }
}

#[tokio::test]
async fn emptiness_is_not_copied_while_others_may_know_better_and_whoever_has_it_is_asked() {
    // Test with one member lacking a replica, and with all members present, whose disks may still be offline.
    for members in [3, 2] {
        let container = container(Replication::THREE, 1..=members);
        for (blocks, copies) in [(0, 0), (1, 1)] {
            let replicator = replicator(&container, &[1, 2, 3, 4], &[1, 2]);
            for n in 1..=2 {
                let hollow = replica(&container, blocks, 9);
                replicator.scm.seen.lock().replicas.report(id(n), None, &[(container.id, &hollow)]);
            }
            let survey = look(&replicator).await;
            assert_eq!((survey.copy.len(), survey.settle.len()), (copies, 1 - copies), "{blocks} blocks");
            let health = survey.findings.iter().map(|(_, finding)| finding.health).collect::<Vec<_>>();
            let expected = if blocks == 0 { Health::Missing } else { Health::UnderReplicated };
            assert_eq!(health, [Some(expected)], "{blocks} blocks");
        }
    }
}

/// A datanode that was offline may have blocks that all others deleted. Those blocks must be neither replicated nor
/// kept.
#[tokio::test]
async fn deletes_are_told_to_whoever_has_a_copy_also_where_copies_are_missing() {
    let container = container(Replication::THREE, 1..=3);
    let replicator = replicator(&container, &[1, 2, 3, 4], &[1, 2]);
    let other = replica(&container, 2, 8);
    replicator.scm.seen.lock().replicas.report(id(4), None, &[(container.id, &other)]);
    let survey = look(&replicator).await;
    assert_eq!(survey.copy.len(), 1);
    assert_eq!(survey.behind.iter().map(|behind| behind.node).collect::<Vec<_>>(), [id(1), id(2), id(4)]);
}

#[tokio::test]
async fn a_container_of_which_only_hollow_replicas_are_left_is_missing_once_nobody_else_may_have_it() {
    let container = container(Replication::THREE, 1..=3);
    let replicator = replicator(&container, &[1, 2, 3], &[1, 2]);
    let hollow = replica(&container, 0, 9);
    for n in 1..=2 {
        replicator.scm.seen.lock().replicas.report(id(n), None, &[(container.id, &hollow)]);
    }
    let mut around = surroundings(&replicator).await;
    assert!(around.basis.answered.remove(&id(3)));
    let looks = Looks { ids: Default::default(), step: 10, after: 0, copies: 0 };
    let survey = replicator.survey(around, looks).await.unwrap();
    assert!(survey.findings.is_empty(), "the third member has not reported");
    assert_eq!(look(&replicator).await.findings[0].1.health, Some(Health::Missing));
}

#[tokio::test]
async fn members_that_differ_are_merged_and_not_healthy() {
    // Each case gives the third member's block count and digest, and the datanodes that must merge.
    for (replication, blocks, digest, behind) in [
        (Replication::THREE, 1, 9, &[][..]),
        (Replication::THREE, 1, 8, &[1, 2, 3]),
        ("rs-3-2-1024k".parse().unwrap(), 1, 8, &[]),
        ("rs-3-2-1024k".parse().unwrap(), 2, 8, &[1, 2, 3, 4, 5]),
    ] {
        let container = container(replication, 1..=replication.replicas() as u8);
        let replicator = replicator(&container, &[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5][..replication.replicas()]);
        let other = replica(&container, blocks, digest);
        replicator.scm.seen.lock().replicas.report(id(3), None, &[(container.id, &other)]);
        let survey = look(&replicator).await;
        let health = survey.findings.first().map(|(_, finding)| (finding.health, finding.cause));
        assert_eq!(health, behind.first().map(|_| (Some(Health::UnderReplicated), Some(Cause::ReplicasDiffer))));
        let found: Vec<DatanodeId> = survey.behind.iter().map(|behind| behind.node).collect();
        assert_eq!(found, behind.iter().map(|n| id(*n)).collect::<Vec<_>>(), "{replication} {blocks} {digest}");
    }
}

#[tokio::test]
async fn a_replica_is_replaced_by_one_that_is_the_same_or_not_at_all() {
    let container = container(Replication::THREE, 1..=3);
    let mut replicator = replicator(&container, &[1, 2, 3, 4], &[1, 2, 3, 4]);
    let (from, to) = (id(1), id(4));
    let moved = Move { reason: Reason::Full, from, to, bytes: 5, differs_since: None };
    replicator.moving.insert(container.id, moved);
    assert_eq!(look(&replicator).await.members[0].2, [4, 2, 3].map(id));

    // A delete completed while the replica was being copied.
    let other = replica(&container, 1, 8);
    replicator.scm.seen.lock().replicas.report(to, None, &[(container.id, &other)]);
    let survey = look(&replicator).await;
    assert!(survey.members.is_empty() && survey.remove.is_empty());
    let behind: Vec<DatanodeId> = survey.behind.iter().map(|behind| behind.node).collect();
    assert_eq!(behind, [1, 2, 3, 4].map(id), "the target must catch up, and the members must merge its unique data");
    let since = survey.moving[&container.id].differs_since;
    assert!(since.is_some());
    replicator.moving = survey.moving;
    assert_eq!(look(&replicator).await.moving[&container.id].differs_since, since);

    let long_ago = since.unwrap().checked_sub(DIFFERS_MAX);
    replicator.moving.insert(container.id, Move { differs_since: long_ago, ..moved });
    let survey = look(&replicator).await;
    assert!(survey.moving.is_empty() && survey.members.is_empty());
    assert_eq!(survey.remove, [], "the target may hold blocks that the members lack");
    report_merged(&replicator, &container, 1..=3, |_| replica(&container, 1, 9));
    assert_eq!(look(&replicator).await.remove, [(to, container.id)]);
}

#[tokio::test]
async fn a_replica_that_is_being_removed_stands_in_for_none_that_is_lost() {
    // Datanode 3 lost its replica just after datanode 4 was told to remove an excess replica.
    let container = container(Replication::THREE, 1..=3);
    let mut replicator = replicator(&container, &[1, 2, 3, 4, 5], &[1, 2, 4]);
    let survey = look(&replicator).await;
    assert_eq!(survey.members[0].2, [1, 2, 4].map(id), "without a pending removal, the replica becomes a member");
    let now = replicator.scm.env.clock.boot();
    replicator.in_flight.add(container.id, id(4), Ask::Remove, now);
    let survey = look(&replicator).await;
    assert!(survey.members.is_empty());
    assert_eq!(survey.copy[0].missing.len(), 1);
    let targets = Targets::new(replicator.scm.candidates(&[]).unwrap(), &replicator.in_flight);
    let target = replicator.target(&targets, &survey.copy[0], survey.copy[0].missing[0]);
    assert!([3, 5].map(id).contains(&target.unwrap()), "{target:?}");
}

#[tokio::test]
async fn shards_that_are_made_at_the_same_time_go_to_different_racks() {
    let container = container("rs-3-2-1024k".parse().unwrap(), 1..=5);
    // Three shards are left. The two datanodes that lost their shards share a rack.
    let mut replicator = replicator(&container, &[1, 2, 3, 6, 6, 7, 7, 8], &[]);
    let holder = |n: u8| {
        let digest = (n <= 3).then_some([n; 32]);
        let replica = digest.map_or(Known::Lost, |digest| Known::Reported(ReplicaState::Closed, Some(digest)));
        Holder { node: id(n), operation: Operation::InService, replica, place: n.into() }
    };
    let missing = [4, 5].map(|shard| Missing { shard, renew: None, partial: false });
    let holders: Vec<Holder> = (1..=5).map(holder).collect();
    let wanted = Wanted {
        container,
        holders,
        missing: missing.to_vec(),
        update: None,
        kept: Vec::new(),
        sound: 3,
        spare: 0,
        used: 1,
    };
    let targets = Targets::new(replicator.scm.candidates(&[]).unwrap(), &replicator.in_flight);
    let mut racks = Vec::new();
    for missing in missing {
        let target = replicator.target(&targets, &wanted, missing).unwrap();
        racks.push(targets.place(target).unwrap().rack);
        let (ask, now) = (
            Ask::Copy { from: None, shard: Some(missing.shard), bytes: 1, partial: false },
            replicator.scm.env.clock.boot(),
        );
        replicator.in_flight.add(wanted.container.id, target, ask, now);
    }
    assert_ne!(racks[0], racks[1]);
}

#[tokio::test]
async fn copies_come_from_the_same_rack_where_they_can_and_few_from_others() {
    let container = container(Replication::THREE, 1..=3);
    let mut replicator = replicator(&container, &[1, 2, 3, 2, 5], &[1, 2, 3]);
    let now = replicator.scm.env.clock.boot();
    {
        let seen = replicator.scm.seen.lock();
        replicator.in_flight.refresh(&seen.nodes, &seen.replicas, now);
    }
    let replica = Known::Reported(ReplicaState::Closed, Some([9; 32]));
    let holder = |n| Holder { node: id(n), operation: Operation::InService, replica: replica.clone(), place: 0 };
    let holders = (1..=3).map(holder).collect();
    let wanted =
        Wanted { container, holders, missing: Vec::new(), update: None, kept: Vec::new(), sound: 3, spare: 0, used: 1 };
    assert_eq!(replicator.sources(&wanted, 0, id(4)), [2, 1, 3].map(id));
    assert_eq!(replicator.sources(&wanted, 0, id(5)), [1, 2, 3].map(id));
    for other in 0..replicator.scm.config.rack_replication_tasks_max as u64 {
        let ask = Ask::Copy { from: Some(id(4)), shard: None, bytes: 0, partial: false };
        replicator.in_flight.add(ContainerId::new(100 + other).unwrap(), id(5), ask, now);
    }
    assert!(replicator.sources(&wanted, 0, id(5)).is_empty(), "the uplink of the target's rack is at its limit");
    assert_eq!(
        replicator.sources(&wanted, 0, id(4)),
        [2, 1, 3].map(id),
        "a source in the target's rack needs no uplink"
    );
}

fn report(replicator: &Replicator, n: u8, report: &ContainerReplicaReport) {
    replicator.scm.seen.lock().replicas.report(id(n), None, &[(ContainerId::new(1).unwrap(), report)]);
}

/// Makes `nodes` report that they have completed a merge of the current replicas.
fn report_merged(
    replicator: &Replicator,
    container: &Container,
    nodes: std::ops::RangeInclusive<u8>,
    replica: impl Fn(u8) -> ContainerReplicaReport,
) {
    let replicas = observe(&replicator.scm.seen.lock(), container.id, &Default::default());
    let merged = Comparison { container, replicas: &replicas }.token();
    nodes.for_each(|n| report(replicator, n, &ContainerReplicaReport { merged, ..replica(n) }));
}

fn health(survey: &Survey) -> Option<(Health, Option<Cause>)> {
    survey.findings.first().and_then(|(_, finding)| Some((finding.health?, finding.cause)))
}

#[tokio::test]
async fn stale_datanodes_show_in_the_health_of_open_and_closed_containers_and_start_no_repair() {
    use ContainerState::{Closed, Closing, Open};
    for state in [Open, Closing, Closed] {
        for (replication, stale, expected) in [
            ("THREE", 0, None),
            ("THREE", 1, Some(Health::UnderReplicated)),
            ("THREE", 3, Some(Health::Missing)),
            ("rs-3-2-1024k", 2, Some(Health::UnderReplicated)),
            ("rs-3-2-1024k", 3, Some(Health::Missing)),
        ] {
            let replication: Replication = replication.parse().unwrap();
            let container = Container { state, ..container(replication, 1..=replication.replicas() as u8) };
            let replicator = replicator(&container, &[1, 2, 3, 4, 5, 6], &[1, 2, 3, 4, 5][..replication.replicas()]);
            let mut around = surroundings(&replicator).await;
            around.basis.stale = (1..=stale).map(id).collect();
            let looks = Looks { ids: Default::default(), step: 10, after: 0, copies: 0 };
            let survey = replicator.survey(around, looks).await.unwrap();
            assert_eq!(health(&survey), expected.map(|it| (it, Some(Cause::DatanodeDown))), "{state} {replication}");
            assert!(survey.copy.is_empty() && survey.members.is_empty());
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
        assert_eq!(health(&look(&replicator).await), None, "{state} {placeholders}");
    }
}

#[tokio::test]
async fn replicas_that_all_went_back_in_time_are_not_healthy() {
    let mark = Mark { blocks: 5, deleted: 2, is_final: true, ..Mark::default() };
    let container = Container { mark: Some(mark), ..container(Replication::THREE, 1..=3) };
    for (blocks, deleted, expected, is_lost) in [
        (5, 2, None, false),
        (3, 4, None, false),
        (7, 0, Some(Health::Unhealthy), false),
        (4, 2, Some(Health::Unhealthy), true),
        (0, 0, Some(Health::Missing), true),
    ] {
        let replicator = replicator(&container, &[1, 2, 3], &[]);
        let held =
            |place| ContainerReplicaReport { place, deleted_blocks: Some(deleted), ..replica(&container, blocks, 9) };
        (1..=3).for_each(|n| report(&replicator, n, &held(n.into())));
        let survey = look(&replicator).await;
        assert_eq!(health(&survey), expected.map(|health| (health, Some(Cause::WentBack))), "{blocks} {deleted}");
        assert_eq!(survey.marks.iter().any(|(.., mark)| mark.is_lost), is_lost);
    }
}

#[tokio::test]
async fn a_dropped_replica_catches_up_instead_of_being_copied_but_not_for_ever() {
    let container = container(Replication::THREE, 1..=2);
    let mut replicator = replicator(&container, &[1, 2, 3, 4], &[1, 2]);
    let open =
        ContainerReplicaReport { container: 1, state: ReplicaState::Open as i32, place: 3, ..Default::default() };
    for (dropped, is_merged) in [(open, false), (replica(&container, 1, 8), true)] {
        report(&replicator, 3, &dropped);
        let survey = look(&replicator).await;
        assert_eq!(survey.behind.iter().any(|behind| behind.node == id(3)), is_merged);
        assert!(replicator.waits_for_catch_up(&survey.copy[0], Duration::from_secs(1)));
        assert!(!replicator.waits_for_catch_up(&survey.copy[0], Duration::from_secs(100)));
    }
    report(&replicator, 3, &replica(&container, 1, 9));
    assert_eq!(look(&replicator).await.members[0].2, [1, 2, 3].map(id));
}

#[tokio::test]
async fn a_former_member_takes_over_when_all_members_are_lost() {
    for (mark, is_doubted) in [(None, true), (Some(Mark { blocks: 1, is_final: true, ..Mark::default() }), false)] {
        let container = Container { mark, ..container(Replication::THREE, 1..=3) };
        let survey = look(&replicator(&container, &[1, 2, 3, 4], &[4])).await;
        assert_eq!(survey.members[0].2, [1, 2, 3, 4].map(id));
        assert_eq!(survey.marks.iter().any(|(.., mark)| mark.is_lost), is_doubted);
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
    let survey = look(&replicator).await;
    let wanted = &survey.copy[0];
    assert_eq!(wanted.missing.iter().map(|missing| missing.shard).collect::<Vec<_>>(), [4, 5]);
    assert_eq!(replicator.sources(wanted, 4, id(6)), [1, 2, 3].map(id));
    assert!(survey.marks.is_empty() && survey.behind.is_empty());
}
