//! Failover tests for a group of three SCMs with real Raft logs and connections. Fake datanodes report to all members
//! while the tests kill leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ozone_common::config::TimeSpan;
use ozone_common::env::Env;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::peer::PeerRole;
use ozone_consensus::network::Beginning;
use ozone_proto::scm::v1::{self as wire, NodeReport, ReplicaState, node_command, scm_request, scm_response};
use ozone_rpc::session::Identity;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::config::Config;
use crate::scm::Scm;
use crate::server;
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::{deleted_block, node};
use crate::test_support::{Caller, DEADLINE, config, empty_report, open, registration, secret, until};

/// An SCM on its own runtime, so that a test can stop it as abruptly as a killed process.
struct Member {
    runtime: Option<Runtime>,
    scm: Weak<Scm>,
    address: SocketAddr,
    folder: PathBuf,
}

impl Member {
    async fn start(folder: &Path, bind: &str, members: Vec<String>, beginning: Beginning) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let config = Config {
            data: folder.to_path_buf(),
            rpc_bind: bind.to_owned(),
            members,
            beginning,
            // With this delay, a new leader resumes allocation in time only if it tracked the datanodes as a follower.
            degraded_after: TimeSpan::secs(3),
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
        Self { runtime: Some(runtime), scm, address, folder: folder.to_path_buf() }
    }

    fn scm(&self) -> Arc<Scm> {
        self.scm.upgrade().expect("the member is running")
    }

    fn leads(&self) -> bool {
        self.scm.upgrade().is_some_and(|scm| scm.log.status().leader)
    }

    /// Stops the member abruptly, without a clean shutdown.
    async fn kill(&mut self) {
        self.runtime.take().unwrap().shutdown_background();
        until("the member has stopped", || async { self.scm.strong_count() == 0 }).await;
    }

    fn containers(&self) -> Vec<Container> {
        let scm = self.scm();
        let store = scm.log.store();
        container::scan(&*store, 0).unwrap().map(Result::unwrap).collect()
    }

    /// Returns whether this member has the record of, and an open stream from, the given incarnation of datanode `n`.
    fn knows(&self, n: u8, incarnation: u8) -> bool {
        let (scm, id) = (self.scm(), DatanodeId::from_bytes([n; 16]));
        let recorded =
            node::get(&*scm.log.store(), id).unwrap().is_some_and(|node| node.incarnation == [incarnation; 16]);
        let seen = scm.seen.lock();
        recorded && seen.nodes.get(id).is_some_and(|node| node.stream != 0 && node.incarnation == [incarnation; 16])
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
    _folder: tempfile::TempDir,
}

impl Group {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut members: Vec<Member> = Vec::new();
        for name in ["a", "b", "c"] {
            let known = members.iter().map(|member| member.address.to_string()).collect();
            let beginning = if members.is_empty() { Beginning::Alone } else { Beginning::Join };
            members.push(Member::start(&folder.path().join(name), "127.0.0.1:0", known, beginning).await);
            let all_vote = || async { members.iter().all(|member| member.scm().log.status().voter) };
            until("all members are voters", all_vote).await;
        }
        let addresses = members.iter().map(|member| member.address.to_string()).collect();
        Self { members, addresses, _folder: folder }
    }

    fn om(&self) -> Caller {
        Caller::connect(self.addresses.clone(), Identity::Role(PeerRole::Om, secret()))
    }

    fn datanode(&self, n: u8, incarnation: u8) -> Datanode {
        Datanode::start(n, incarnation, BTreeMap::new(), self.members.iter().map(|member| member.address).collect())
    }

    async fn datanodes(&self) -> Vec<Datanode> {
        let nodes = (1..=3).map(|n| self.datanode(n, 1)).collect();
        let all = || async { self.members.iter().all(|member| (1..=3).all(|n| member.knows(n, 1))) };
        until("every datanode is connected to every member", all).await;
        nodes
    }

    /// Kills the leader and returns its index.
    async fn kill_leader(&mut self) -> usize {
        let leader = self.members.iter().position(Member::leads).expect("the group has a leader");
        self.members[leader].kill().await;
        leader
    }

    async fn restart(&mut self, at: usize) {
        let others = self.addresses.iter().enumerate().filter(|(other, _)| *other != at);
        let others = others.map(|(_, address)| address.clone()).collect();
        let (folder, address) = (self.members[at].folder.clone(), self.addresses[at].clone());
        self.members[at] = Member::start(&folder, &address, others, Beginning::Alone).await;
    }

    fn living(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.runtime.is_some())
    }

    /// Waits until all running members have the same container records, and every container is OPEN or CLOSED.
    async fn until_settled(&self) {
        let settled = || async {
            let mut all = self.living().map(Member::containers);
            let first = all.next().unwrap();
            all.all(|other| other == first)
                && first.iter().all(|one| matches!(one.state, ContainerState::Open | ContainerState::Closed))
        };
        until("containers converge", settled).await;
    }
}

#[derive(Default)]
struct Held {
    replicas: BTreeMap<u64, ReplicaState>,
    /// Term and transaction id of each delete command received.
    deletes: Vec<(u64, u64)>,
}

/// A fake datanode that executes the SCM's commands. It keeps a stream to each member and reopens streams that end.
struct Datanode {
    held: Arc<Mutex<Held>>,
    /// Whether the datanode acknowledges delete commands.
    deletes: Arc<AtomicBool>,
    _streams: Vec<AbortOnDropHandle<()>>,
}

impl Datanode {
    fn start(n: u8, incarnation: u8, replicas: BTreeMap<u64, ReplicaState>, members: Vec<SocketAddr>) -> Self {
        let held = Arc::new(Mutex::new(Held { replicas, ..Held::default() }));
        let deletes = Arc::new(AtomicBool::new(true));
        let stream = |address| {
            let (held, deletes) = (held.clone(), deletes.clone());
            AbortOnDropHandle::new(tokio::spawn(async move {
                loop {
                    Self::stream(address, n, incarnation, &held, &deletes).await;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }))
        };
        let streams = members.into_iter().map(stream).collect();
        Self { held, deletes, _streams: streams }
    }

    async fn stream(address: SocketAddr, n: u8, incarnation: u8, held: &Mutex<Held>, deletes: &AtomicBool) {
        let Ok((up, mut down)) = open(address, registration(n, incarnation, &secret())).await else { return };
        let mut done = BTreeSet::new();
        let mut beat = tokio::time::interval(Duration::from_millis(20));
        loop {
            tokio::select! {
                command = down.message() => {
                    let Ok(Some(command)) = command else { return };
                    match command.command {
                        Some(node_command::Command::Close(close)) => {
                            held.lock().replicas.insert(close.container, ReplicaState::Closed);
                        }
                        Some(node_command::Command::DeleteBlocks(delete)) => {
                            held.lock().deletes.push((command.term, delete.transaction));
                            done.insert(delete.transaction);
                        }
                        Some(node_command::Command::Refused(refused)) => panic!("{}", refused.reason),
                        _ => {}
                    }
                }
                _ = beat.tick() => {
                    let done = if deletes.load(Ordering::SeqCst) { std::mem::take(&mut done) } else { BTreeSet::new() };
                    let report = |(container, state): (&u64, &ReplicaState)| {
                        let (container, state) = (*container, *state as i32);
                        wire::ContainerReplicaReport { container, state, epoch: 1, used: 1, blocks: 1, ..Default::default() }
                    };
                    let containers = held.lock().replicas.iter().map(report).collect();
                    let report = NodeReport {
                        full: true,
                        containers,
                        delete_transactions_done: done.into_iter().collect(),
                        ..empty_report()
                    };
                    if up.send(report).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    fn write(&self, container: u64) {
        self.held.lock().replicas.entry(container).or_insert(ReplicaState::Open);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocks_are_handed_out_on_when_leaders_die_and_none_twice() {
    let mut group = Group::start().await;
    let nodes = group.datanodes().await;
    let om = group.om();
    until("allocation succeeds", || async { om.allocate(1).await.is_ok() }).await;
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..4)
        .map(|_| {
            let (om, stop) = (om.clone(), stop.clone());
            tokio::spawn(async move {
                let (mut blocks, mut longest) = (Vec::new(), Duration::ZERO);
                while !stop.load(Ordering::SeqCst) {
                    let began = Instant::now();
                    for range in om.allocate(3).await.expect("a failover only delays the OM's call") {
                        blocks.extend((0..range.count).map(|n| (range.container, range.first_local + n)));
                    }
                    longest = longest.max(began.elapsed());
                }
                (blocks, longest)
            })
        })
        .collect();
    for _ in 0..2 {
        let killed = group.kill_leader().await;
        until("a new leader is elected", || async { group.living().any(Member::leads) }).await;
        let last = |group: &Group| {
            group.living().find(|member| member.leads()).map(|member| member.scm().log.status().applied)
        };
        let then = last(&group);
        until("allocations continue", || async { last(&group) > then.map(|applied| applied + 10) }).await;
        group.restart(killed).await;
        until("the datanodes reconnect to the restarted member", || async {
            (1..=3).all(|n| group.members[killed].knows(n, 1))
        })
        .await;
        // Until it has caught up, a member cannot rule out that it started on older state, and delays its vote.
        let committed = last(&group);
        let applied = || Some(group.members[killed].scm().log.status().applied);
        until("the restarted member has caught up", || async { applied() > committed }).await;
    }
    stop.store(true, Ordering::SeqCst);
    let (mut seen, mut longest) = (BTreeSet::new(), Duration::ZERO);
    for writer in writers {
        let (blocks, pause) = writer.await.unwrap();
        longest = longest.max(pause);
        for block in blocks {
            assert!(seen.insert(block), "{block:?} was allocated twice");
        }
    }
    // An election takes one to two seconds. The rest of the limit is a margin for a loaded machine.
    assert!(longest < Duration::from_secs(4), "{longest:?}");
    let containers: BTreeSet<u64> = seen.iter().map(|(container, _)| *container).collect();
    for node in &nodes {
        containers.iter().for_each(|container| node.write(*container));
    }
    om.report_failed(*containers.first().unwrap(), 1, &[3]).await.unwrap();
    group.until_settled().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_finishes_what_the_last_one_began() {
    let mut group = Group::start().await;
    let mut nodes = group.datanodes().await;
    let om = group.om();
    until("allocation succeeds", || async { om.allocate(1).await.is_ok() }).await;
    let container = om.allocate(8).await.unwrap()[0].container;
    for node in &nodes {
        node.write(container);
        node.deletes.store(false, Ordering::SeqCst);
    }
    om.delete(1, container, 1, 2).await.unwrap();
    let asked = |node: &Datanode| node.held.lock().deletes.last().copied();
    until("every datanode has received the delete", || async { nodes.iter().all(|node| asked(node).is_some()) }).await;
    let (old, _) = asked(&nodes[0]).unwrap();

    let admin = Caller::connect(group.addresses.clone(), Identity::User("root".into()));
    admin.set_balancer(true, Some(0.25)).await.unwrap();
    admin.set_repair(false).await.unwrap();

    // A datanode restarts while the group has no leader, so its replica no longer accepts writes.
    let killed = group.kill_leader().await;
    let replicas = nodes[2].held.lock().replicas.clone();
    drop(nodes.pop());
    let members = group.members.iter().map(|member| member.address).collect();
    nodes.push(Datanode::start(3, 2, replicas, members));
    until("both remaining members have registered the datanode", || async {
        group.living().all(|member| member.knows(3, 2))
    })
    .await;
    nodes.iter().for_each(|node| node.deletes.store(true, Ordering::SeqCst));
    let left = |member: &Member| deleted_block::scan(&*member.scm().log.store(), 0).unwrap().count();
    until("the deletes are done", || async { group.living().all(|member| left(member) == 0) }).await;
    for node in &nodes {
        assert!(
            asked(node).is_some_and(|(term, transaction)| term > old && transaction == 1),
            "the new leader resent the delete"
        );
    }
    assert!(admin.replication().await.stopped);
    assert_eq!(admin.balancer(wire::ContainerBalancerStatus::default()).await.threshold, 0.25);
    let id = ContainerId::new(container).unwrap();
    let state = |member: &Member| container::get(&*member.scm().log.store(), id).unwrap().unwrap().state;
    until("the restarted datanode's container closes", || async {
        group.living().all(|m| state(m) == ContainerState::Closed)
    })
    .await;

    group.restart(killed).await;
    until("the restarted member has registered the datanode", || async { group.members[killed].knows(3, 2) }).await;
    group.until_settled().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_see_what_the_leader_sees_and_send_callers_to_it() {
    let group = Group::start().await;
    let _nodes = group.datanodes().await;
    for member in &group.members {
        let scm = member.scm();
        until("safe mode ends on the member", || async { !scm.seen.lock().safe_mode.is_on() }).await;
        until("the member's leadership state matches its Raft role", || async {
            scm.leadership.now().is_some() == member.leads()
        })
        .await;
    }
    let follower = group.members.iter().position(|member| !member.leads()).unwrap();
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
