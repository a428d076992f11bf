//! Tests of a complete SCM without consensus. Fake datanodes, an OM and users talk to it over real connections.

mod replication;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::config::TimeSpan;
use ozone_common::env::{Env, ManualClock, RealDisk};
use ozone_common::id::{ClusterId, ContainerId, DatanodeId};
use ozone_common::peer::{ClusterSecret, PeerRole};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::mem::MemStore;
use ozone_proto::scm::v1::{self as wire, NodeReport, ReplicaState, node_command, scm_request, scm_response};
use ozone_rpc::Credentials;
use ozone_rpc::session::Identity;
use ozone_rpc::startup::Listeners;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;

use crate::config::Config;
use crate::core::Command;
use crate::log::Wakeups;
use crate::log_test::LocalLog;
use crate::scm::Scm;
use crate::server::{self, Handle};
use crate::tables::deleted_block;
use crate::test_support::{Caller, DEADLINE, empty_report, open, registration, secret, wait_until};

/// Returns settings under which a datanode stays healthy without heartbeats, however long the test takes.
fn config() -> Config {
    Config { stale_after: TimeSpan::mins(10), dead_after: TimeSpan::mins(20), ..crate::test_support::config() }
}

struct RunningScm {
    handle: Handle,
    scm: Arc<Scm>,
    shutdown: CancellationToken,
    store: MemStore,
}

async fn start(config: Config, store: Option<MemStore>) -> RunningScm {
    start_with_env(config, store, Env::system()).await
}

async fn start_with_env(config: Config, store: Option<MemStore>, env: Env) -> RunningScm {
    let wakeups = Arc::new(Wakeups::default());
    let log = match store {
        Some(store) => LocalLog::with_store(store, wakeups.clone()),
        None => LocalLog::new(wakeups.clone()),
    };
    let store = log.mem_store();
    let shutdown = CancellationToken::new();
    let listeners = Listeners::bind(&config.rpc_bind, &config.http_bind, config.security_enabled).await.unwrap();
    let (log, stop) = (Arc::new(log), shutdown.clone());
    let served = server::serve(config, secret(), env, listeners, None, log, wakeups, None, stop);
    let (handle, scm) = served.await.unwrap();
    RunningScm { handle, scm, shutdown, store }
}

impl RunningScm {
    async fn stop(self) {
        self.shutdown.cancel();
        tokio::time::timeout(DEADLINE, self.handle.join())
            .await
            .expect("timed out waiting for the SCM to stop")
            .unwrap();
    }
    fn client(&self, identity: Identity) -> Caller {
        Caller::connect(vec![self.address().to_string()], identity)
    }
    fn om(&self) -> Caller {
        self.client(Identity::Role(PeerRole::Om, secret()))
    }
    fn address(&self) -> SocketAddr {
        self.handle.rpc_address()
    }
}

/// The datanode's end of a heartbeat stream.
struct Datanode {
    n: u8,
    reports: mpsc::Sender<NodeReport>,
    commands: Streaming<wire::NodeCommand>,
    replicas: BTreeMap<u64, ReplicaState>,
    /// Free bytes on the datanode's 1 TiB disk.
    available: u64,
}

async fn rejection_reason(address: SocketAddr, register: wire::Register) -> String {
    let (_reports, mut commands) = open(address, register).await.unwrap();
    let command = tokio::time::timeout(DEADLINE, commands.message()).await.unwrap().unwrap().unwrap().command.unwrap();
    let node_command::Command::Refused(refused) = command else { panic!("{command:?}") };
    assert!(commands.message().await.is_err(), "the stream ends with the error");
    refused.reason
}

impl Datanode {
    async fn connect(address: SocketAddr, n: u8, incarnation: u8) -> Self {
        let (reports, commands) = open(address, registration(n, incarnation, &secret())).await.unwrap();
        let mut node = Self { n, reports, commands, replicas: BTreeMap::new(), available: 1 << 39 };
        let node_command::Command::Registered(registered) = node.next_command().await else { panic!("not registered") };
        assert_eq!((&registered.cluster[..], registered.heartbeat_ms), (&[7; 16][..], 20));
        node
    }
    fn empty_report(&self) -> NodeReport {
        let mut report = empty_report();
        report.volumes[0].available = self.available;
        report
    }
    async fn send(&self, report: NodeReport) {
        self.reports.send(report).await.unwrap();
    }
    async fn next_command(&mut self) -> node_command::Command {
        let command =
            tokio::time::timeout(DEADLINE, self.commands.message()).await.expect("timed out waiting for a command");
        command.unwrap().expect("the stream ended unexpectedly").command.unwrap()
    }
    async fn report(&mut self, container: u64, state: ReplicaState, used: u64) {
        self.replicas.insert(container, state);
        let replica = wire::ContainerReplicaReport {
            container,
            state: state as i32,
            epoch: 1,
            used,
            blocks: 1,
            digest: if state == ReplicaState::Closed { vec![9; 32].into() } else { Bytes::new() },
            ..Default::default()
        };
        self.send(NodeReport { containers: vec![replica], ..self.empty_report() }).await;
    }
    /// Waits for the commands to close `containers` and reports the replicas as closed. Returns the last command's
    /// epoch.
    async fn close(&mut self, containers: &[u64]) -> u32 {
        let mut remaining: BTreeSet<u64> = containers.iter().copied().collect();
        let mut epoch = 0;
        while !remaining.is_empty() {
            if let node_command::Command::Close(close) = self.next_command().await {
                self.report(close.container, ReplicaState::Closed, 5).await;
                remaining.remove(&close.container);
                epoch = close.epoch;
            }
        }
        epoch
    }
    async fn next_delete(&mut self) -> wire::DeleteBlocks {
        loop {
            if let node_command::Command::DeleteBlocks(delete) = self.next_command().await {
                return delete;
            }
        }
    }
    async fn ack_delete(&self, transaction: u64) {
        self.send(NodeReport { delete_transactions_done: vec![transaction], ..empty_report() }).await;
    }
}

async fn three_nodes(scm: &RunningScm) -> [Datanode; 3] {
    let connect = |n| Datanode::connect(scm.address(), n, 1);
    [connect(1).await, connect(2).await, connect(3).await]
}

/// Sends heartbeats for the datanodes in the background until the returned handle is dropped.
fn spawn_heartbeats(nodes: &[Datanode]) -> tokio_util::task::AbortOnDropHandle<()> {
    let senders: Vec<_> = nodes.iter().map(|node| (node.reports.clone(), node.empty_report())).collect();
    tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            for (sender, report) in &senders {
                // The send fails if the datanode's stream has ended, which stops its heartbeats as intended.
                let _ = sender.try_send(report.clone());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }))
}

#[tokio::test]
async fn allocation_waits_for_datanodes_and_returns_unique_block_ids() {
    let scm = start(Config { degraded_after: TimeSpan::secs(60), ..config() }, None).await;
    let om = scm.om();
    let error = om.allocate(1).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::SafeMode);
    assert!(error.message.contains("DataNodeSafeModeRule: 0 datanodes registered, 1 needed"), "{error}");
    let one = Datanode::connect(scm.address(), 1, 1).await;
    wait_until("safe mode ends", || async { om.allocate(1).await.unwrap_err().code != ErrorCode::SafeMode }).await;
    let error = om.allocate(1).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::InsufficientDatanodes, "shortly after startup, the SCM waits for more datanodes");
    assert!(error.message.contains("needs 3 datanodes; 1 are known, 1 healthy"), "{error}");
    let nodes = [one, Datanode::connect(scm.address(), 2, 1).await, Datanode::connect(scm.address(), 3, 1).await];
    let _heartbeats = spawn_heartbeats(&nodes);
    let mut seen = BTreeSet::new();
    for _ in 0..4 {
        for range in om.allocate(8).await.unwrap() {
            assert_eq!((range.epoch, range.replicas.len()), (1, 3));
            let ports: BTreeSet<u32> = range.replicas.iter().map(|r| r.data_port).collect();
            assert_eq!(ports, BTreeSet::from([1001, 1002, 1003]));
            assert!(
                (range.first_local..range.first_local + range.count).all(|local| seen.insert((range.container, local)))
            );
        }
    }
    assert_eq!(seen.len(), 32);
    assert_eq!(
        seen.iter().map(|(container, _)| container).collect::<BTreeSet<_>>().len(),
        2,
        "only the minimum number of containers is open"
    );
    scm.stop().await;
}

#[tokio::test]
async fn allocation_error_has_datanode_counts_and_retry_class() {
    use ozone_common::RetryClass::{Never, Same};
    let scm = start(Config { stale_after: TimeSpan::secs(1), ..config() }, None).await;
    let nodes = three_nodes(&scm).await;
    let om = scm.om();
    let allocation_error = async |replication: &str, exclude: &[u8]| {
        let request = wire::AllocateBlocks {
            replication: replication.into(),
            count: 1,
            max_block_length: 1 << 20,
            exclude: exclude.iter().map(|n| vec![*n; 16].into()).collect(),
            ..Default::default()
        };
        om.call(scm_request::Op::AllocateBlocks(request)).await.err()
    };
    let expect = async |replication: &str, exclude: &[u8], retry, text: &str| {
        let is_expected =
            |error: Error| (error.retry, error.retry_after_ms) == (retry, None) && error.message.contains(text);
        wait_until(text, || async { allocation_error(replication, exclude).await.is_some_and(is_expected) }).await;
    };
    let all = spawn_heartbeats(&nodes);
    expect("rs-3-2-1024k", &[], Never, "needs 5 datanodes; 3 are known, 3 healthy").await;
    expect("THREE", &[1, 2], Same, "needs 2 datanodes; 3 are known, 3 healthy, 2 excluded").await;
    drop(all);
    let _one = spawn_heartbeats(&nodes[..1]);
    expect("THREE", &[], Same, "needs 2 datanodes; 3 are known, 1 healthy").await;
    let [_first, second, third] = nodes;
    drop((second, third));
    expect("THREE", &[], Never, "needs 2 datanodes; 3 are known, 1 healthy").await;
    expect("xor-2-1-1024k", &[], Same, "needs 3 datanodes; 3 are known, 1 healthy").await;
    scm.stop().await;
}

#[tokio::test]
async fn avoiding_a_slow_datanode_never_lowers_redundancy() {
    let scm = start(config(), None).await;
    let _nodes = three_nodes(&scm).await;
    let om = scm.om();
    let allocate = |replication: &str, avoid: &[u8]| {
        om.call(scm_request::Op::AllocateBlocks(wire::AllocateBlocks {
            replication: replication.into(),
            count: 1,
            max_block_length: 1 << 20,
            avoid: avoid.iter().map(|n| vec![*n; 16].into()).collect(),
            ..Default::default()
        }))
    };
    assert_eq!(om.allocate(1).await.unwrap()[0].replicas.len(), 3);
    let Ok(scm_response::Op::AllocatedBlocks(blocks)) = allocate("ONE", &[1, 2]).await else { panic!() };
    assert_eq!(blocks.ranges[0].replicas[0].datanode, vec![3; 16]);
    let error = allocate("THREE", &[1]).await.unwrap_err();
    assert!(error.message.contains("only 2 datanodes are left"), "{error}");
    scm.stop().await;
}

#[tokio::test]
async fn stripes_allocation_over_all_disks() {
    let scm = start(config(), None).await;
    let nodes = three_nodes(&scm).await;
    for node in &nodes {
        node.send(NodeReport { volumes: vec![empty_report().volumes.remove(0); 8], ..empty_report() }).await;
    }
    let om = scm.om();
    wait_until("all disks are reported", || async { om.nodes().await.iter().all(|node| node.volumes.len() == 8) })
        .await;
    let ranges = om.allocate(16).await.unwrap();
    assert_eq!(ranges.iter().map(|range| range.count).collect::<Vec<_>>(), [2; 8]);
    let containers = vec![ranges[0].container, 999];
    let located = om.call(scm_request::Op::LocateContainers(wire::GetContainers { containers })).await;
    let Ok(scm_response::Op::Containers(list)) = located else { panic!("{located:?}") };
    assert_eq!(list.containers.len(), 1, "an unknown container is left out");
    assert_eq!(list.containers[0].members, ranges[0].replicas);
    scm.stop().await;
}

#[tokio::test]
async fn spreads_large_blocks_evenly_over_any_number_of_datanodes() {
    for (count, replication, data) in [(4, "RATIS/THREE", 0), (8, "RATIS/THREE", 0), (12, "EC/rs-3-2-1024k", 3)] {
        let scm = start(config(), None).await;
        let mut nodes = Vec::new();
        for number in 1..=count {
            nodes.push(Datanode::connect(scm.address(), number, 1).await);
        }
        let (om, _heartbeats) = (scm.om(), spawn_heartbeats(&nodes));
        wait_until("all datanodes have space", || async {
            om.nodes().await.iter().filter(|node| !node.volumes.is_empty()).count() == nodes.len()
        })
        .await;
        let (replication, max_block_length) = (replication.into(), 2 << 20);
        let request = wire::AllocateBlocks { replication, count: 16, max_block_length, ..Default::default() };
        let response = om.call(scm_request::Op::AllocateBlocks(request)).await;
        let Ok(scm_response::Op::AllocatedBlocks(allocated)) = response else { panic!("{response:?}") };
        let mut loads = std::collections::BTreeMap::<_, (u32, u32)>::new();
        for range in &allocated.ranges {
            for (position, node) in range.replicas.iter().enumerate() {
                let (written, read) = loads.entry(&node.datanode).or_default();
                (*written, *read) = (*written + range.count, *read + u32::from(position < data));
            }
        }
        let written: std::collections::BTreeSet<_> = loads.values().map(|(written, _)| written).collect();
        assert_eq!((loads.len(), written.len()), (nodes.len(), 1), "{loads:?}");
        assert!(loads.values().all(|(_, read)| *read as usize <= data + 1), "{loads:?}");
        scm.stop().await;
    }
}

/// After an SCM restart, a thousand datanodes have gigabytes of full reports to send.
#[tokio::test]
async fn queued_full_report_applies_backpressure_and_keeps_datanode_healthy() {
    const PARTS_MAX: u64 = 40;
    let scm = start(Config { stale_after: TimeSpan::millis(500), ..config() }, None).await;
    let node = Datanode::connect(scm.address(), 1, 1).await;
    let permit = scm.scm.full_reports.acquire().await.unwrap();
    let replica = |container| wire::ContainerReplicaReport {
        container,
        state: ReplicaState::Closed as i32,
        digest: vec![9; 32].into(),
        ..Default::default()
    };
    // Each part is 50 KB, as large as a real datanode's.
    let part = |n: u64| {
        let (after, up_to) = (n * 1024, (n + 1) * 1024);
        NodeReport {
            full: true,
            after,
            up_to,
            containers: (after + 1..=up_to).map(replica).collect(),
            ..empty_report()
        }
    };
    let mut parts_sent = 0;
    while let Ok(sent) = tokio::time::timeout(Duration::from_secs(1), node.reports.send(part(parts_sent))).await {
        sent.unwrap();
        parts_sent += 1;
        assert!(parts_sent < PARTS_MAX, "the SCM buffers megabytes of reports that it cannot process yet");
    }
    let om = scm.om();
    wait_until("the datanode is HEALTHY", || async { om.nodes().await[0].health == "HEALTHY" }).await;
    drop(permit);
    wait_until("all replicas are recorded", || async {
        u64::from(om.nodes().await[0].containers) == parts_sent * 1024
    })
    .await;
    scm.stop().await;
}

#[tokio::test]
async fn admin_can_force_exit_from_safe_mode() {
    let scm = start(Config { safemode_min_datanodes: 9, ..config() }, None).await;
    let exit = |user: &str| {
        let caller = scm.client(Identity::User(user.into()));
        async move { caller.call(scm_request::Op::ExitSafeMode(wire::ExitSafeMode {})).await }
    };
    assert_eq!(exit("eve").await.unwrap_err().code, ErrorCode::PermissionDenied);
    assert_eq!(scm.om().allocate(1).await.unwrap_err().code, ErrorCode::SafeMode);
    let Ok(scm_response::Op::SafeMode(mode)) = exit("root").await else { panic!("expected a SafeMode response") };
    assert!(!mode.in_safe_mode && !mode.rules[0].satisfied);
    assert_ne!(scm.om().allocate(1).await.unwrap_err().code, ErrorCode::SafeMode);
    scm.stop().await;
}

#[tokio::test]
async fn reconcile_makes_members_fetch_deletes_immediately() {
    let scm = start(config(), None).await;
    let mut nodes = three_nodes(&scm).await;
    let (om, admin) = (scm.om(), scm.client(Identity::User("root".into())));
    let container = om.allocate(1).await.unwrap()[0].container;
    let _heartbeats = spawn_heartbeats(&nodes);
    let reconcile =
        || admin.call(scm_request::Op::ReconcileContainers(wire::ReconcileContainers { containers: vec![container] }));
    assert_eq!(reconcile().await.unwrap_err().code, ErrorCode::InvalidArgument, "the container is still open");
    admin.call(scm_request::Op::CloseContainers(wire::CloseContainers { containers: vec![container] })).await.unwrap();
    for node in &mut nodes {
        node.close(&[container]).await;
    }
    wait_until("the container is CLOSED", || async { om.container(container).await.state == "CLOSED" }).await;
    reconcile().await.unwrap();
    for node in &mut nodes {
        let task = loop {
            if let node_command::Command::Replicate(task) = node.next_command().await {
                break task;
            }
        };
        assert_eq!((task.container, task.only_deletes, task.sources.len()), (container, true, 2));
    }
    scm.stop().await;
}

#[tokio::test]
async fn prune_deletes_only_closed_containers_without_blocks() {
    let scm = start(config(), None).await;
    let mut nodes = three_nodes(&scm).await;
    let (om, admin) = (scm.om(), scm.client(Identity::User("root".into())));
    let container = om.allocate(1).await.unwrap()[0].container;
    let _heartbeats = spawn_heartbeats(&nodes);
    let prune = |containers| admin.call(scm_request::Op::PruneContainers(wire::PruneContainers { containers }));
    assert_eq!(prune(vec![container, container + 1000]).await.unwrap_err().code, ErrorCode::ContainerNotFound);
    let Ok(scm_response::Op::Containers(list)) = prune(vec![container]).await else { panic!("expected containers") };
    assert_eq!(list.containers[0].state, "OPEN");
    admin.call(scm_request::Op::CloseContainers(wire::CloseContainers { containers: vec![container] })).await.unwrap();
    for node in &mut nodes {
        node.close(&[container]).await;
    }
    wait_until("the container is CLOSED", || async { om.container(container).await.state == "CLOSED" }).await;
    let refused = prune(vec![container]).await.unwrap_err();
    assert!(refused.message.contains("a replica has blocks"), "{refused}");
    assert_eq!(om.container(container).await.state, "CLOSED");
    scm.stop().await;
}

#[tokio::test]
async fn rejects_unauthorized_peers_and_duplicate_datanode_ids() {
    // A process counts as live for three heartbeat intervals. Use a long interval, because on a loaded machine the test
    // takes longer than three times 20 ms.
    let slow_heartbeats = Config { heartbeat: TimeSpan::secs(10), stale_after: TimeSpan::secs(30), ..config() };
    let scm = start(slow_heartbeats, None).await;
    let other = Credentials::from(ClusterSecret::new(ClusterId::from_bytes([8; 16]), [1; 32]));
    assert!(rejection_reason(scm.address(), registration(1, 1, &other)).await.contains("belongs to cluster 08080808-"));
    let forged = Credentials::from(ClusterSecret::new(secret().cluster, [2; 32]));
    assert!(
        rejection_reason(scm.address(), registration(1, 1, &forged)).await.contains("does not hold this cluster's key")
    );
    let used = registration(1, 1, &secret());
    let (_reports, mut commands) = open(scm.address(), used.clone()).await.unwrap();
    assert!(matches!(commands.message().await.unwrap().unwrap().command, Some(node_command::Command::Registered(_))));
    assert!(rejection_reason(scm.address(), used).await.contains("already used"));
    let reason = rejection_reason(scm.address(), registration(1, 2, &secret())).await;
    assert!(reason.contains("another live process"), "{reason}");
    let broken = wire::Register { incarnation: Bytes::from_static(b"x"), ..registration(2, 1, &secret()) };
    assert!(rejection_reason(scm.address(), broken).await.contains("incarnation"));
    let user = scm.client(Identity::User("eve".into()));
    assert_eq!(user.allocate(1).await.unwrap_err().code, ErrorCode::PermissionDenied);
    assert_eq!(user.delete(1, 1, 1, 1).await.unwrap_err().code, ErrorCode::PermissionDenied);
    assert_eq!(user.nodes().await.len(), 1, "a user may still list datanodes");
    scm.stop().await;
}

#[tokio::test]
async fn failed_replica_raises_epoch_and_closes_container() {
    let scm = start(config(), None).await;
    let mut nodes = three_nodes(&scm).await;
    let _heartbeats = spawn_heartbeats(&nodes);
    let om = scm.om();
    let container = om.allocate(1).await.unwrap()[0].container;
    for node in &mut nodes {
        node.report(container, ReplicaState::Open, 1).await;
    }
    let updated = om.report_failed(container, 1, &[3]).await.unwrap();
    assert_eq!((updated.epoch, &updated.state[..]), (2, "CLOSING"));
    let members: BTreeSet<u8> = updated.members.iter().map(|member| member.datanode[0]).collect();
    assert_eq!(members, BTreeSet::from([1, 2]));
    assert_eq!(
        om.report_failed(container, 1, &[3]).await.unwrap().epoch,
        2,
        "a repeated report does not raise the epoch again"
    );
    let error = om.report_failed(container, 2, &[2]).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::InsufficientDatanodes, "at least two replicas must remain");
    let [one, two, three] = &mut nodes;
    for node in [one, two, three] {
        assert_eq!(
            node.close(&[container]).await,
            2,
            "datanode {} receives the close command even if it was dropped",
            node.n
        );
    }
    wait_until("the container is CLOSED", || async { om.container(container).await.state == "CLOSED" }).await;
    let info = om.container(container).await;
    assert_eq!(info.replicas.iter().map(|replica| replica.member).collect::<Vec<_>>(), [true, true, false]);
    assert!(info.replicas.iter().all(|replica| replica.state == "CLOSED"));
    assert!(om.allocate(1).await.unwrap().iter().all(|range| range.container != container));
    scm.stop().await;
}

#[tokio::test]
async fn failure_report_of_a_user_does_not_affect_other_containers() {
    let scm = start(Config { suspect_for: TimeSpan::secs(600), open_containers: 1, ..config() }, None).await;
    let nodes = three_nodes(&scm).await;
    let _heartbeats = spawn_heartbeats(&nodes);
    let om = scm.om();
    let mut range = om.allocate(1).await.unwrap().remove(0);
    for (untrusted, replicas) in [(true, 3), (false, 2)] {
        let (container, failed) = (range.container, vec![vec![3; 16].into()]);
        let report = wire::ReportFailedReplicas { container, epoch: 1, failed, untrusted, ..Default::default() };
        om.call(scm_request::Op::ReportFailedReplicas(report)).await.unwrap();
        range = om.allocate(1).await.unwrap().remove(0);
        assert_eq!(range.replicas.len(), replicas);
    }
    scm.stop().await;
}

#[tokio::test]
async fn closes_open_container_when_member_loses_its_replica() {
    let scm = start(config(), None).await;
    let mut nodes = three_nodes(&scm).await;
    let _heartbeats = spawn_heartbeats(&nodes);
    let om = scm.om();
    let container = om.allocate(1).await.unwrap()[0].container;
    for node in &mut nodes {
        node.report(container, ReplicaState::Open, 1).await;
    }
    nodes[1].report(container, ReplicaState::Deleted, 0).await;
    wait_until("the container is no longer OPEN", || async { om.container(container).await.state != "OPEN" }).await;
    scm.stop().await;
}

#[tokio::test]
async fn closes_full_containers_and_containers_of_restarted_datanode() {
    let scm = start(config(), None).await;
    let mut nodes = three_nodes(&scm).await;
    let om = scm.om();
    let first = om.allocate(1).await.unwrap()[0].container;
    let second = om.allocate(1).await.unwrap()[0].container;
    assert_ne!(first, second);
    nodes[0].report(first, ReplicaState::Open, 64 << 20).await;
    wait_until("the full container starts closing", || async { om.container(first).await.state == "CLOSING" }).await;
    let [one, two, three] = nodes;
    drop(three);
    let three = Datanode::connect(scm.address(), 3, 2).await;
    assert_eq!(
        om.container(second).await.state,
        "CLOSING",
        "the container starts closing before the restarted datanode is used"
    );
    let mut nodes = [one, two, three];
    let _heartbeats = spawn_heartbeats(&nodes);
    for node in &mut nodes {
        node.close(&[first, second]).await;
    }
    wait_until("both containers are CLOSED", || async {
        om.container(first).await.state == "CLOSED" && om.container(second).await.state == "CLOSED"
    })
    .await;
    scm.stop().await;
}

#[tokio::test]
async fn resends_deletes_until_every_member_acknowledges() {
    let scm = start(config(), None).await;
    let mut nodes = three_nodes(&scm).await;
    let om = scm.om();
    let container = om.allocate(8).await.unwrap()[0].container;
    om.delete(5, container, 1, 3).await.unwrap();
    om.delete(5, container, 1, 3).await.unwrap();
    let error = om.delete(6, container, 8, 2).await.unwrap_err();
    assert!(error.message.contains("never allocated"), "{error}");
    for node in &mut nodes {
        let delete = node.next_delete().await;
        assert_eq!(delete.transaction, 1);
        assert_eq!(delete.containers[0].ranges, [wire::LocalRange { first: 1, count: 3 }]);
    }
    let pending_deletes = || deleted_block::scan(&scm.store, 0).unwrap().count();
    nodes[0].ack_delete(1).await;
    nodes[1].ack_delete(1).await;
    wait_until("two datanodes have acknowledged", || async { scm.scm.deletes.lock().acked_by(1).len() == 2 }).await;
    wait_until("the deleter has processed the acknowledgments", || async { scm.scm.deletes.lock().in_flight() == 1 })
        .await;
    // The third datanode reconnects without having acknowledged, and receives the delete again. The first one also
    // reconnects, but has acknowledged and does not receive it again.
    let [one, two, three] = nodes;
    drop((one, three));
    let mut one = Datanode::connect(scm.address(), 1, 2).await;
    let mut three = Datanode::connect(scm.address(), 3, 2).await;
    let resent = tokio::time::timeout(Duration::from_secs(5), three.next_delete())
        .await
        .expect("the delete is resent on reconnect, not at the next periodic check");
    assert_eq!(resent.transaction, 1);
    assert_eq!(pending_deletes(), 1, "the transaction is kept until all members acknowledge it");
    three.ack_delete(1).await;
    wait_until("the deletion log is empty", || async { pending_deletes() == 0 }).await;
    // The SCM does not wait for a member that was dropped from the container.
    om.delete(7, container, 4, 1).await.unwrap();
    assert_eq!(one.next_delete().await.transaction, 2, "the first transaction was already acknowledged");
    one.ack_delete(2).await;
    two.ack_delete(2).await;
    wait_until("both datanodes have acknowledged", || async { scm.scm.deletes.lock().acked_by(2).len() == 2 }).await;
    assert_eq!(pending_deletes(), 1);
    om.report_failed(container, 1, &[3]).await.unwrap();
    crate::execute::deleter::tick(&scm.scm, true).await.unwrap();
    assert_eq!(pending_deletes(), 0);
    scm.stop().await;
}

/// No member acknowledges the delete, so no acknowledgment makes the deleter notice that the membership has changed.
#[tokio::test]
async fn sends_unacknowledged_deletes_to_new_members() {
    let scm = start(config(), None).await;
    let mut nodes = three_nodes(&scm).await;
    let om = scm.om();
    let container = om.allocate(8).await.unwrap()[0].container;
    let mut other = Datanode::connect(scm.address(), 4, 1).await;
    om.delete(5, container, 1, 3).await.unwrap();
    for node in &mut nodes {
        node.next_delete().await;
    }
    let id = ContainerId::new(container).unwrap();
    let members = |last: u8| [1, 2, last].map(|n| DatanodeId::from_bytes([n; 16])).to_vec();
    for command in [
        Command::CloseContainers { containers: vec![id] },
        Command::MarkClosed { containers: vec![(id, members(3))] },
        Command::SetMembers { containers: vec![(id, 1, members(4))] },
    ] {
        scm.scm.log.propose(None, command).await.unwrap();
    }
    crate::execute::deleter::tick(&scm.scm, true).await.unwrap();
    crate::execute::deleter::tick(&scm.scm, true).await.unwrap();
    assert_eq!(other.next_delete().await.transaction, 1);
    scm.stop().await;
}

#[tokio::test]
async fn drops_datanode_from_containers_after_missed_heartbeats() {
    let short_timeouts = Config { stale_after: TimeSpan::millis(500), dead_after: TimeSpan::millis(1000), ..config() };
    let clock = Arc::new(ManualClock::at(Env::system().clock.now_ms()));
    let scm = start_with_env(short_timeouts, None, Env { clock: clock.clone(), ..Env::system() }).await;
    // Advances the clock in steps, so that the first two datanodes never miss their heartbeats.
    let advance = async |ms: u64| {
        for _ in 0..ms / 100 {
            clock.advance(100);
            let now = scm.scm.env.clock.boot();
            let has_reported = |n: u8| {
                let observed = scm.scm.observed.lock();
                observed.nodes.get(DatanodeId::from_bytes([n; 16])).is_some_and(|node| node.last_heartbeat >= now)
            };
            wait_until("two datanodes send heartbeats", || std::future::ready(has_reported(1) && has_reported(2)))
                .await;
        }
    };
    let mut nodes = three_nodes(&scm).await;
    let om = scm.om();
    let container = om.allocate(1).await.unwrap()[0].container;
    let heartbeats = spawn_heartbeats(&nodes[..2]);
    let health = || async { om.nodes().await.into_iter().map(|node| node.health).collect::<Vec<_>>() };
    advance(500).await;
    wait_until("the third datanode is STALE", || async { health().await == ["HEALTHY", "HEALTHY", "STALE"] }).await;
    let degraded = om.allocate(1).await.unwrap();
    assert!(degraded.iter().all(|range| range.replicas.len() == 2 && range.container != container));
    advance(500).await;
    wait_until("the third datanode is DEAD", || async { health().await == ["HEALTHY", "HEALTHY", "DEAD"] }).await;
    wait_until("the DEAD datanode is dropped from the container", || async {
        om.container(container).await.epoch == 2
    })
    .await;
    let info = om.container(container).await;
    assert_eq!((&info.state[..], info.members.len()), ("CLOSING", 2));
    // The SCM has discarded the DEAD datanode's replicas, so it requests a full report.
    nodes[2].send(empty_report()).await;
    while !matches!(nodes[2].next_command().await, node_command::Command::FullReport(_)) {}
    let _all = self::spawn_heartbeats(&nodes);
    wait_until("all datanodes are HEALTHY again", || async { health().await == ["HEALTHY", "HEALTHY", "HEALTHY"] })
        .await;
    advance(100).await;
    let id = degraded[0].container;
    wait_until("the degraded container closes", || async { om.container(id).await.state != "OPEN" }).await;
    drop(heartbeats);
    scm.stop().await;
}

#[tokio::test]
async fn restart_awaits_reported_containers_and_counts_corrupt_blocks() {
    let scm = start(config(), None).await;
    let mut nodes = three_nodes(&scm).await;
    let om = scm.om();
    let container = om.allocate(1).await.unwrap()[0].container;
    let unused = om.allocate(1).await.unwrap()[0].container;
    for node in &mut nodes {
        node.report(container, ReplicaState::Open, 1).await;
    }
    let reported = |store: &MemStore, id| {
        let id = ozone_common::id::ContainerId::new(id).unwrap();
        crate::tables::container::get(store, id).unwrap().unwrap().reported
    };
    wait_until("the container is recorded as reported", || async { reported(&scm.store, container) }).await;
    assert!(!reported(&scm.store, unused));
    let store = scm.store.clone();
    scm.stop().await;

    let scm = start(config(), Some(store)).await;
    let om = scm.om();
    let node = Datanode::connect(scm.address(), 1, 1).await;
    wait_until("the datanode is HEALTHY", || async { om.nodes().await[0].health == "HEALTHY" }).await;
    let Ok(scm_response::Op::SafeMode(mode)) = om.call(scm_request::Op::SafeModeStatus(wire::SafeModeStatus {})).await
    else {
        panic!("expected a SafeMode response")
    };
    assert!(mode.in_safe_mode);
    assert_eq!(
        mode.rules[1].status, "0 of 1 containers have a replica reported, 1 needed",
        "safe mode does not wait for the unused container"
    );
    let mut node = node;
    node.report(container, ReplicaState::Open, 1).await;
    let in_safe_mode = || async {
        match om.call(scm_request::Op::SafeModeStatus(wire::SafeModeStatus {})).await.unwrap() {
            scm_response::Op::SafeMode(mode) => mode.in_safe_mode,
            other => panic!("{other:?}"),
        }
    };
    wait_until("safe mode ends", || async { !in_safe_mode().await }).await;
    let corrupt = vec![wire::CorruptBlock { block: container << 24 | 1, what: "window 3".into() }; 2];
    node.send(NodeReport { corrupt, ..empty_report() }).await;
    wait_until("the corrupt block is counted once", || async { om.nodes().await[0].corrupt_blocks == 1 }).await;
    let text = str::to_owned;
    for (state, of_type, replication, expected) in [
        ("open", "", "", (1, true, container)),
        ("", "ratis", "three", (1, true, container)),
        ("", "", "rs-3-2-1024k", (0, false, unused)),
        ("", "EC", "", (0, false, unused)),
        ("CLOSED", "", "", (0, false, unused)),
        ("quasi_closed", "", "", (0, false, 0)),
    ] {
        let (state, r#type, replication) = (text(state), text(of_type), text(replication));
        let list = wire::ListContainers { after: 0, limit: 1, state, r#type, replication };
        match om.call(scm_request::Op::ListContainers(list)).await.unwrap() {
            scm_response::Op::Containers(list) => {
                assert_eq!((list.containers.len(), list.truncated, list.last_seen), expected);
            }
            other => panic!("{other:?}"),
        }
    }
    let error: Error = om.report_failed(999, 1, &[1]).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::ContainerNotFound);
    assert_eq!(
        DatanodeId::from_bytes([1; 16]).as_bytes()[..],
        om.nodes().await[0].address.as_ref().unwrap().datanode[..]
    );
    let _ = scm.scm.log.status();
    scm.stop().await;
}

#[tokio::test]
async fn state_survives_crash_and_restart_on_real_log() {
    let directory = tempfile::tempdir().unwrap();
    let (first, killed) = (directory.path().join("scm"), directory.path().join("killed"));
    let start = async |data: &std::path::Path| {
        let shutdown = CancellationToken::new();
        let config = Config { data: data.to_path_buf(), ..config() };
        let handle = crate::start(config, secret(), Env::system(), shutdown.clone()).await.unwrap();
        let address = handle.rpc_address();
        let om = Caller::connect(vec![address.to_string()], Identity::Role(PeerRole::Om, secret()));
        let nodes = [1, 2, 3].map(|n| Datanode::connect(address, n, 1));
        (handle, om, futures::future::join_all(nodes).await, shutdown)
    };
    let stop = async |handle: Handle, shutdown: CancellationToken| {
        shutdown.cancel();
        tokio::time::timeout(DEADLINE, handle.join()).await.expect("timed out waiting for the SCM to stop").unwrap();
    };
    let block_ids = |ranges: &[ozone_proto::common::v1::BlockRange]| -> BTreeSet<(u64, u32)> {
        ranges.iter().flat_map(|r| (r.first_local..r.first_local + r.count).map(|local| (r.container, local))).collect()
    };

    let (handle, om, nodes, shutdown) = start(&first).await;
    let _heartbeats = spawn_heartbeats(&nodes);
    let mut allocated = BTreeSet::new();
    for _ in 0..20 {
        allocated.extend(block_ids(&om.allocate(10).await.unwrap()));
    }
    assert_eq!(allocated.len(), 200);
    let (container, local) = *allocated.first().unwrap();
    let epoch = om.report_failed(container, 1, &[2]).await.unwrap().epoch;
    om.delete(1, container, local, 1).await.unwrap();
    RealDisk.copy_directory(&first, &killed).unwrap();
    stop(handle, shutdown).await;

    for directory in [&first, &killed] {
        let (handle, om, mut nodes, shutdown) = start(directory).await;
        let _heartbeats = spawn_heartbeats(&nodes);
        let found = om.container(container).await;
        assert_eq!((found.epoch, found.members.len()), (epoch, 2), "{}", directory.display());
        // Report every container, so that safe mode ends.
        for node in &mut nodes {
            for id in allocated.iter().map(|(id, _)| *id).collect::<BTreeSet<_>>() {
                node.report(id, ReplicaState::Open, 5).await;
            }
        }
        let mut highest = None;
        wait_until("allocation succeeds", || async { om.allocate(10).await.is_ok() }).await;
        for _ in 0..5 {
            let more = block_ids(&om.allocate(10).await.unwrap());
            assert!(more.is_disjoint(&allocated), "no block id is allocated twice");
            highest = highest.max(more.last().copied());
        }
        assert!(highest.is_some());
        stop(handle, shutdown).await;
    }
}
