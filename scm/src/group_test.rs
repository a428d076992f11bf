//! Failover tests for a group of three SCMs with real Raft logs and connections. Fake datanodes report to all members
//! while the tests kill leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use ozone_common::config::TimeSpan;
use ozone_common::env::Env;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::peer::PeerRole;
use ozone_consensus::network::StartMode;
use ozone_proto::scm::v1::{self as wire, NodeReport, ReplicaState, node_command, scm_request, scm_response};
use ozone_rpc::session::Identity;
use ozone_rpc::session::hello::ConnectionInfo;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::config::Config;
use crate::scm::Scm;
use crate::server;
use crate::service::heartbeat::wait_until_recorded;
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::{deleted_block, node};
use crate::test_support::{Caller, DEADLINE, config, empty_report, open, registration, secret, wait_until};

/// An SCM on its own runtime, so that a test can stop it as abruptly as a killed process.
struct Member {
    runtime: Option<Runtime>,
    scm: Weak<Scm>,
    address: SocketAddr,
    directory: PathBuf,
}

impl Member {
    async fn start(directory: &Path, bind: &str, members: Vec<String>, beginning: StartMode) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let config = Config {
            data: directory.to_path_buf(),
            rpc_bind: bind.to_owned(),
            members,
            beginning,
            // With this delay, a new leader resumes allocation only if it tracked the datanodes as a follower.
            degraded_after: TimeSpan::hours(1),
            stale_after: Config::default().stale_after,
            ..config()
        };
        let started = runtime.spawn(async move {
            let deadline = Instant::now() + DEADLINE;
            loop {
                match server::open(config.clone(), secret(), Env::system(), CancellationToken::new()).await {
                    Ok((handle, scm)) => {
                        let address = handle.rpc_address();
                        tokio::spawn(handle.join());
                        return (address, Arc::downgrade(&scm));
                    }
                    // Threads of the killed member may still hold its port or directory, which a real process exit
                    // would have released.
                    Err(_) if Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(10)).await,
                    Err(error) => panic!("{error}"),
                }
            }
        });
        let (address, scm) = started.await.unwrap();
        Self { runtime: Some(runtime), scm, address, directory: directory.to_path_buf() }
    }

    fn scm(&self) -> Arc<Scm> {
        self.scm.upgrade().expect("the member is running")
    }

    fn is_leader(&self) -> bool {
        self.scm.upgrade().is_some_and(|scm| scm.log.status().leader)
    }

    /// Stops the member abruptly, without a clean shutdown.
    async fn kill(&mut self) {
        self.runtime.take().unwrap().shutdown_background();
        wait_until("the member has stopped", || async { self.scm.strong_count() == 0 }).await;
    }

    fn containers(&self) -> Vec<Container> {
        let scm = self.scm();
        let store = scm.log.store();
        container::scan(&*store, 0).unwrap().map(Result::unwrap).collect()
    }

    /// Returns whether this member has the record of, and an open stream from, the given incarnation of datanode `n`.
    fn is_connected_to(&self, n: u8, incarnation: u8) -> bool {
        let (scm, id) = (self.scm(), DatanodeId::from_bytes([n; 16]));
        let recorded =
            node::get(&*scm.log.store(), id).unwrap().is_some_and(|node| node.incarnation == [incarnation; 16]);
        let observed = scm.observed.lock();
        recorded && observed.nodes.get(id).is_some_and(|node| node.stream != 0 && node.incarnation == [incarnation; 16])
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

struct Group {
    members: Vec<Member>,
    addresses: Vec<String>,
    _directory: tempfile::TempDir,
}

impl Group {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut members: Vec<Member> = Vec::new();
        for name in ["a", "b", "c"] {
            let peers = members.iter().map(|member| member.address.to_string()).collect();
            let beginning = if members.is_empty() { StartMode::FoundIfAlone } else { StartMode::Join };
            members.push(Member::start(&directory.path().join(name), "127.0.0.1:0", peers, beginning).await);
            let all_vote = || async { members.iter().all(|member| member.scm().log.status().voter) };
            wait_until("all members are voters", all_vote).await;
        }
        let addresses = members.iter().map(|member| member.address.to_string()).collect();
        Self { members, addresses, _directory: directory }
    }

    fn om(&self) -> Caller {
        Caller::connect(self.addresses.clone(), Identity::Role(PeerRole::Om, secret()))
    }

    fn datanode(&self, n: u8, incarnation: u8) -> Datanode {
        Datanode::start(n, incarnation, BTreeMap::new(), self.members.iter().map(|member| member.address).collect())
    }

    async fn datanodes(&self) -> Vec<Datanode> {
        let nodes = (1..=3).map(|n| self.datanode(n, 1)).collect();
        let all_connected =
            || async { self.members.iter().all(|member| (1..=3).all(|n| member.is_connected_to(n, 1))) };
        wait_until("every datanode is connected to every member", all_connected).await;
        nodes
    }

    /// Kills the leader and returns its index.
    async fn kill_leader(&mut self) -> usize {
        wait_until("the group has a leader", || async { self.members.iter().any(Member::is_leader) }).await;
        let leader = self.members.iter().position(Member::is_leader).expect("the group has a leader");
        self.members[leader].kill().await;
        leader
    }

    async fn restart(&mut self, index: usize) {
        let others = self.addresses.iter().enumerate().filter(|(other, _)| *other != index);
        let others = others.map(|(_, address)| address.clone()).collect();
        let (directory, address) = (self.members[index].directory.clone(), self.addresses[index].clone());
        self.members[index] = Member::start(&directory, &address, others, StartMode::FoundIfAlone).await;
    }

    fn running_members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.runtime.is_some())
    }

    /// Waits until all running members have the same container records, and every container is OPEN or CLOSED.
    async fn wait_until_converged(&self) {
        let converged = || async {
            let mut all = self.running_members().map(Member::containers);
            let first = all.next().unwrap();
            all.all(|other| other == first)
                && first
                    .iter()
                    .all(|container| matches!(container.state, ContainerState::Open | ContainerState::Closed))
        };
        wait_until("containers converge", converged).await;
    }
}

#[derive(Default)]
struct DatanodeState {
    replicas: BTreeMap<u64, ReplicaState>,
    /// Term and transaction id of each delete command received.
    deletes: Vec<(u64, u64)>,
}

/// A fake datanode that executes the SCM's commands. It keeps a stream to each member and reopens streams that end.
struct Datanode {
    state: Arc<Mutex<DatanodeState>>,
    /// Whether the datanode acknowledges delete commands.
    acks_deletes: Arc<AtomicBool>,
    _streams: Vec<AbortOnDropHandle<()>>,
}

impl Datanode {
    fn start(n: u8, incarnation: u8, replicas: BTreeMap<u64, ReplicaState>, members: Vec<SocketAddr>) -> Self {
        let state = Arc::new(Mutex::new(DatanodeState { replicas, ..DatanodeState::default() }));
        let acks_deletes = Arc::new(AtomicBool::new(true));
        let stream = |address| {
            let (state, acks_deletes) = (state.clone(), acks_deletes.clone());
            AbortOnDropHandle::new(tokio::spawn(async move {
                loop {
                    Self::run_stream(address, n, incarnation, &state, &acks_deletes).await;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }))
        };
        let streams = members.into_iter().map(stream).collect();
        Self { state, acks_deletes, _streams: streams }
    }

    async fn run_stream(
        address: SocketAddr,
        n: u8,
        incarnation: u8,
        shared: &Mutex<DatanodeState>,
        acks_deletes: &AtomicBool,
    ) {
        let Ok((reports, mut commands)) = open(address, registration(n, incarnation, &secret())).await else { return };
        let mut done = BTreeSet::new();
        let mut heartbeat = tokio::time::interval(Duration::from_millis(20));
        loop {
            tokio::select! {
                command = commands.message() => {
                    let Ok(Some(command)) = command else { return };
                    match command.command {
                        Some(node_command::Command::Close(close)) => {
                            shared.lock().replicas.insert(close.container, ReplicaState::Closed);
                        }
                        Some(node_command::Command::DeleteBlocks(delete)) => {
                            shared.lock().deletes.push((command.term, delete.transaction));
                            done.insert(delete.transaction);
                        }
                        Some(node_command::Command::Refused(refused)) => panic!("{}", refused.reason),
                        _ => {}
                    }
                }
                _ = heartbeat.tick() => {
                    let done = if acks_deletes.load(Ordering::SeqCst) { std::mem::take(&mut done) } else { BTreeSet::new() };
                    let report = |(container, state): (&u64, &ReplicaState)| {
                        let (container, state) = (*container, *state as i32);
                        wire::ContainerReplicaReport { container, state, epoch: 1, used: 1, blocks: 1, ..Default::default() }
                    };
                    let containers = shared.lock().replicas.iter().map(report).collect();
                    let report = NodeReport {
                        full: true,
                        containers,
                        delete_transactions_done: done.into_iter().collect(),
                        ..empty_report()
                    };
                    if reports.send(report).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    fn write(&self, container: u64) {
        self.state.lock().replicas.entry(container).or_insert(ReplicaState::Open);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn allocation_survives_failover_without_duplicate_block_ids() {
    let mut group = Group::start().await;
    let nodes = group.datanodes().await;
    let om = group.om();
    wait_until("allocation succeeds", || async { om.allocate(1).await.is_ok() }).await;
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..4)
        .map(|_| {
            let (om, stop) = (om.clone(), stop.clone());
            tokio::spawn(async move {
                let (mut blocks, mut longest) = (Vec::new(), Duration::ZERO);
                while !stop.load(Ordering::SeqCst) {
                    let started = Instant::now();
                    for range in om.allocate(3).await.expect("a failover only delays the OM's call") {
                        blocks.extend((0..range.count).map(|n| (range.container, range.first_local + n)));
                    }
                    longest = longest.max(started.elapsed());
                }
                (blocks, longest)
            })
        })
        .collect();
    for _ in 0..2 {
        let killed = group.kill_leader().await;
        wait_until("a new leader is elected", || async { group.running_members().any(Member::is_leader) }).await;
        let leader_applied = |group: &Group| {
            group.running_members().find(|member| member.is_leader()).map(|member| member.scm().log.status().applied)
        };
        let before = leader_applied(&group);
        wait_until("allocations continue", || async { leader_applied(&group) > before.map(|applied| applied + 10) })
            .await;
        group.restart(killed).await;
        wait_until("the datanodes reconnect to the restarted member", || async {
            (1..=3).all(|n| group.members[killed].is_connected_to(n, 1))
        })
        .await;
        // Until it has caught up, a member cannot rule out that it started on older state, and delays its vote.
        let committed = leader_applied(&group);
        let applied = || Some(group.members[killed].scm().log.status().applied);
        wait_until("the restarted member has caught up", || async { applied() > committed }).await;
    }
    stop.store(true, Ordering::SeqCst);
    let mut seen = BTreeSet::new();
    for writer in writers {
        let (blocks, longest) = writer.await.unwrap();
        // An election takes one to two seconds. Only a soak run checks latency, because it needs an idle machine.
        if std::env::var_os("OZONE_TEST_LONG").is_some() {
            assert!(longest < Duration::from_secs(4), "{longest:?}");
        }
        for block in blocks {
            assert!(seen.insert(block), "{block:?} was allocated twice");
        }
    }
    let containers: BTreeSet<u64> = seen.iter().map(|(container, _)| *container).collect();
    for node in &nodes {
        containers.iter().for_each(|container| node.write(*container));
    }
    om.report_failed(*containers.first().unwrap(), 1, &[3]).await.unwrap();
    group.wait_until_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_finishes_pending_deletes_and_keeps_admin_settings() {
    let mut group = Group::start().await;
    let mut nodes = group.datanodes().await;
    let om = group.om();
    wait_until("allocation succeeds", || async { om.allocate(1).await.is_ok() }).await;
    let container = om.allocate(8).await.unwrap()[0].container;
    for node in &nodes {
        node.write(container);
        node.acks_deletes.store(false, Ordering::SeqCst);
    }
    om.delete(1, container, 1, 2).await.unwrap();
    let last_delete = |node: &Datanode| node.state.lock().deletes.last().copied();
    wait_until("every datanode has received the delete", || async {
        nodes.iter().all(|node| last_delete(node).is_some())
    })
    .await;
    let (old_term, _) = last_delete(&nodes[0]).unwrap();

    let admin = Caller::connect(group.addresses.clone(), Identity::User("root".into()));
    admin.set_balancer(true, Some(0.25)).await.unwrap();
    admin.set_repair(false).await.unwrap();

    // A datanode restarts while the group has no leader, so its replica no longer accepts writes.
    let killed = group.kill_leader().await;
    let replicas = nodes[2].state.lock().replicas.clone();
    drop(nodes.pop());
    let members = group.members.iter().map(|member| member.address).collect();
    nodes.push(Datanode::start(3, 2, replicas, members));
    wait_until("both remaining members have registered the datanode", || async {
        group.running_members().all(|member| member.is_connected_to(3, 2))
    })
    .await;
    nodes.iter().for_each(|node| node.acks_deletes.store(true, Ordering::SeqCst));
    let pending_deletes = |member: &Member| deleted_block::scan(&*member.scm().log.store(), 0).unwrap().count();
    wait_until("the deletes are done", || async { group.running_members().all(|member| pending_deletes(member) == 0) })
        .await;
    for node in &nodes {
        assert!(
            last_delete(node).is_some_and(|(term, transaction)| term > old_term && transaction == 1),
            "the new leader resent the delete"
        );
    }
    assert!(admin.replication().await.stopped);
    assert_eq!(admin.balancer(wire::ContainerBalancerStatus::default()).await.threshold, 0.25);
    let id = ContainerId::new(container).unwrap();
    let state = |member: &Member| container::get(&*member.scm().log.store(), id).unwrap().unwrap().state;
    wait_until("the restarted datanode's container closes", || async {
        group.running_members().all(|m| state(m) == ContainerState::Closed)
    })
    .await;

    group.restart(killed).await;
    wait_until("the restarted member has registered the datanode", || async {
        group.members[killed].is_connected_to(3, 2)
    })
    .await;
    group.wait_until_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_track_datanodes_and_redirect_calls_to_leader() {
    let group = Group::start().await;
    let _nodes = group.datanodes().await;
    for member in &group.members {
        let scm = member.scm();
        wait_until("safe mode ends on the member", || async { !scm.observed.lock().safe_mode.is_on() }).await;
        wait_until("the member's leadership state matches its Raft role", || async {
            scm.leadership.current().is_some() == member.is_leader()
        })
        .await;
    }
    let follower = group.members.iter().position(|member| !member.is_leader()).unwrap();
    let caller = Caller::connect(vec![group.addresses[follower].clone()], Identity::User("eve".into()));
    let status = scm_request::Op::Status(wire::Status {});
    match caller.call(status.clone()).await.unwrap() {
        scm_response::Op::Status(status) => assert!(!status.leader, "the follower itself responds to Status"),
        other => panic!("{other:?}"),
    }
    assert!(caller.nodes().await.iter().all(|node| node.health == "HEALTHY"));
    match caller.call(status).await.unwrap() {
        scm_response::Op::Status(status) => assert!(status.leader, "the caller has been redirected to the leader"),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_hands_over_to_the_member_that_hears_the_datanodes() {
    let group = Group::start().await;
    let nodes = group.datanodes().await;
    let om = group.om();
    wait_until("allocation succeeds", || async { om.allocate(1).await.is_ok() }).await;
    let follower = group.members.iter().find(|member| !member.is_leader()).unwrap();
    drop(nodes);
    let _nodes: Vec<_> = (1..=3).map(|n| Datanode::start(n, 1, BTreeMap::new(), vec![follower.address])).collect();
    wait_until("that member leads", || async { follower.is_leader() }).await;
    om.allocate(1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_registration_does_not_replace_a_later_process() {
    let group = Group::start().await;
    let follower = group.members.iter().find(|member| !member.is_leader()).unwrap();
    let (id, host, version) = (DatanodeId::from_bytes([1; 16]), "127.0.0.1".to_owned(), String::new());
    let earlier = node::Node { id, host, data_port: 1, http_port: 1, incarnation: [1; 16], version, registered_ms: 0 };
    let (scm, connection) = (follower.scm(), ConnectionInfo::default());
    let mut waiting = Box::pin(wait_until_recorded(&scm, &connection, &earlier));
    assert!(waiting.as_mut().now_or_never().is_none());

    let _later = group.datanode(1, 2);
    wait_until("the later process is registered", || async { follower.is_connected_to(1, 2) }).await;
    let error = waiting.await.unwrap_err();
    assert!(error.message.contains("another process"), "{error}");
}
