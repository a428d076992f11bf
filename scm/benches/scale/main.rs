//! Scale benchmark for three SCMs with as many datanodes and replicas as a large cluster has.
//!
//! It measures the leader's CPU and memory use after a start, in the steady state, and after the loss of the leader and of
//! a rack. Each SCM runs in its own process. The datanodes are simulated in this process and use real connections.
//!
//! Run it with `cargo bench -p ozone-scm --bench scale -- [DATANODES [REPLICAS]]`. `cargo test` runs a small version.

#![allow(missing_docs, reason = "a benchmark has no public API")]

mod cluster;
mod datanode;
mod process;
#[expect(dead_code, reason = "the benchmark uses only some of the test helpers")]
#[path = "../../src/test_support.rs"]
mod test_support;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ozone_common::config::TimeSpan;
use ozone_common::env::Env;
use ozone_common::peer::PeerRole;
use ozone_proto::consensus::v1::{GroupCommand, Member, group_command};
use ozone_proto::scm::v1::{self as wire, scm_request, scm_response};
use ozone_rpc::session::Identity;
use ozone_scm::config;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use cluster::{BLOCKS, Cluster, datanode_number};
use datanode::Fixture;
use process::{AS_SCM, ScmProcess};
use test_support::{Caller, secret};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The name under which test runners list and select the small version.
const TEST_NAME: &str = "small_cluster_recovers_from_a_lost_leader_and_a_lost_rack";
/// Number of allocation requests that the simulated OM sends per second.
const ALLOCATIONS_PER_SECOND: u32 = 10;
/// Number of containers in which the simulated OM deletes blocks per second.
const DELETES_PER_SECOND: u64 = 1000;
/// Timeout for each phase of the benchmark. A phase normally takes a few minutes at most.
const PHASE_TIMEOUT: Duration = Duration::from_secs(900);

fn runtime(name: &str, threads: usize) -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name(name)
        .enable_all()
        .build()
        .expect("failed to build the runtime")
}

/// Returns the length of the steady-state phase, and the time without heartbeats after which a datanode is DEAD.
fn durations(is_measured: bool) -> [Duration; 2] {
    (if is_measured { [20_000, 30_000] } else { [2000, 2000] }).map(Duration::from_millis)
}

/// Returns the SCM's settings.
fn config(directory: &Path, is_measured: bool) -> config::Config {
    let [heartbeat, stale] = if is_measured { [1000, 15_000] } else { [200, 1000] };
    let [_, dead] = durations(is_measured);
    config::Config {
        data: directory.join("scm"),
        rpc_bind: "127.0.0.1:0".into(),
        http_bind: "127.0.0.1:0".into(),
        heartbeat: TimeSpan::millis(heartbeat),
        stale_after: TimeSpan::millis(stale),
        dead_after: TimeSpan::millis(dead.as_millis() as u64),
        // The benchmark measures the repair of a lost rack, so the SCM must not wait for it.
        rack_dead_after: TimeSpan::millis(0),
        topology_table: Some(directory.join("topology")),
        ..config::Config::default()
    }
}

/// Polls `condition` until it is true, and returns the elapsed seconds. Panics after `limit`.
async fn wait_until(description: &str, limit: Duration, mut condition: impl AsyncFnMut() -> bool) -> f64 {
    let started = Instant::now();
    while !condition().await {
        assert!(started.elapsed() < limit, "timed out waiting until {description}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    started.elapsed().as_secs_f64()
}

/// Simulates the OM of a busy cluster, which allocates blocks for new data and deletes old blocks.
async fn generate_load(fixture: Arc<Fixture>, om: Caller) {
    let mut ticker = tokio::time::interval(Duration::from_secs(1) / ALLOCATIONS_PER_SECOND);
    for tick in 0_u64..=u64::MAX {
        ticker.tick().await;
        for range in om.allocate(64).await.expect("failed to allocate blocks") {
            for member in range.replicas {
                fixture.open[datanode_number(&member.datanode)].lock().entry(range.container).or_default();
            }
        }
        if tick.is_multiple_of(ALLOCATIONS_PER_SECOND.into()) {
            let sequence = tick / u64::from(ALLOCATIONS_PER_SECOND) + 1;
            let blocks_to_delete = |n: u64| wire::ContainerBlocks {
                container: 1 + (sequence * 7919 + n * 104_729) % fixture.cluster.containers,
                ranges: vec![wire::LocalRange { first: 1 + sequence as u32 % BLOCKS, count: 1 }],
            };
            let containers =
                (0..DELETES_PER_SECOND.min(fixture.cluster.containers / 10)).map(blocks_to_delete).collect();
            let delete = wire::QueueDeletes { om_sequence: sequence, containers, marks: None };
            om.call(scm_request::Op::QueueDeletes(delete)).await.expect("failed to queue deletes");
        }
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let has_flag = |flag: &str| arguments.iter().any(|argument| argument == flag);
    // cargo-nextest requests the names of an executable's tests before it runs them.
    if has_flag("--list") {
        if !has_flag("--ignored") {
            println!("{TEST_NAME}: test");
        }
        return;
    }
    let is_measured = has_flag("--bench");
    if let [first, directory, rest @ ..] = &arguments[..]
        && first == AS_SCM
    {
        return process::serve(Path::new(directory), rest.iter().find(|it| !it.starts_with('-')), is_measured);
    }
    let filter = arguments.iter().find(|argument| !argument.starts_with('-') && argument.parse::<u64>().is_err());
    if !is_measured && filter.is_some_and(|filter| !TEST_NAME.contains(filter.as_str())) {
        return;
    }
    let sizes: Vec<u64> = arguments.iter().filter_map(|argument| argument.parse().ok()).collect();
    let (datanodes, replicas) = match sizes[..] {
        [datanodes, replicas, ..] => (datanodes, replicas),
        [datanodes] => (datanodes, datanodes * 10_000),
        [] if is_measured => (500, 5_000_000),
        [] => (40, 10_000),
    };
    // Use separate runtimes, so that the OM's calls do not wait while hundreds of datanodes build their reports.
    let datanode_runtime = runtime("datanodes", 1);
    runtime("om", 1).block_on(run(Cluster::new(datanodes as usize, replicas), &datanode_runtime, is_measured));
}

async fn members(om: &Caller) -> Vec<Member> {
    let describe = GroupCommand { command: Some(group_command::Command::Describe(Default::default())) };
    match om.call(scm_request::Op::Group(describe)).await.expect("failed to describe the group") {
        scm_response::Op::Group(group) => group.members,
        other => panic!("unexpected response {other:?}"),
    }
}

/// Returns the index of the leader in `scms`.
async fn leader(om: &Caller, scms: &[ScmProcess]) -> usize {
    let mut index = None;
    wait_until("the group has a leader", PHASE_TIMEOUT, async || {
        let leader = members(om).await.into_iter().find(|member| member.leader);
        index = leader.and_then(|leader| scms.iter().position(|scm| scm.address.to_string() == leader.address));
        index.is_some()
    })
    .await;
    index.expect("the wait has found the leader")
}

/// Starts the SCM that has the containers, and two more that copy its store. Returns them with a client.
async fn start_group(directory: &Path, is_measured: bool) -> (Vec<ScmProcess>, Caller) {
    let started = Instant::now();
    let mut scms = vec![ScmProcess::start(directory, None, is_measured)];
    println!("SCM started in {:.1} s, {} MiB", started.elapsed().as_secs_f64(), scms[0].resident_bytes("VmRSS") >> 20);
    for _ in 0..2 {
        scms.push(ScmProcess::start(directory, Some(scms[0].address), is_measured));
    }
    let addresses = scms.iter().map(|scm| scm.address.to_string()).collect();
    let mut om = Caller::connect(addresses, Identity::Role(PeerRole::Om, secret()));
    // On a loaded machine, a call can exceed the default timeout.
    om.timeout = PHASE_TIMEOUT;
    let voters = async || members(&om).await.iter().filter(|member| member.voter).count();
    wait_until("all SCMs vote", PHASE_TIMEOUT, async || voters().await == scms.len()).await;
    println!("two more SCMs joined after {:.1} s", started.elapsed().as_secs_f64());
    (scms, om)
}

async fn run(cluster: Cluster, datanode_runtime: &Runtime, is_measured: bool) {
    let [steady_for, dead] = durations(is_measured);
    let directory = tempfile::tempdir_in(".").expect("failed to create a temporary directory");
    let (env, settings) = (Env::system(), config(directory.path(), is_measured));
    let table = settings.topology_table.as_ref().expect("the benchmark sets topology_table");
    env.disk.write_atomic(table, cluster.topology().as_bytes()).expect("failed to write the topology table");
    let fill_started = Instant::now();
    let record = |id| cluster.record(id);
    ozone_scm::bulk::load_containers(&settings, &secret(), &env, cluster.containers, record)
        .await
        .expect("failed to bulk-load containers");
    let replicas_by_datanode = cluster.replicas_by_datanode();
    let replicas: u64 = replicas_by_datanode.iter().map(|holds| holds.len() as u64).sum();
    let (datanodes, containers) = (cluster.datanodes(), cluster.containers);
    println!("{datanodes} datanodes in {} racks, {containers} containers, {replicas} replicas", cluster.racks);
    println!("containers loaded in {:.1} s", fill_started.elapsed().as_secs_f64());

    let (mut scms, om) = start_group(directory.path(), is_measured).await;
    let started = Instant::now();
    let fixture = Arc::new(Fixture {
        cluster,
        scms: scms.iter().map(|scm| scm.address).collect(),
        killed: Default::default(),
        secret: secret(),
        heartbeat: settings.heartbeat.duration(),
        replication_time: Duration::from_millis(100),
        open: (0..datanodes).map(|_| Default::default()).collect(),
        replications: Default::default(),
        removed: Default::default(),
        deletes: Default::default(),
    });
    let lost: u64 = replicas_by_datanode[..cluster.rack_size].iter().map(|holds| holds.len() as u64).sum();
    let run = |(n, holds)| datanode_runtime.spawn(datanode::run(fixture.clone(), n, holds));
    let mut running: Vec<JoinHandle<()>> = replicas_by_datanode.into_iter().enumerate().map(run).collect();
    let mut longest = Duration::ZERO;
    wait_until("all replicas are reported", PHASE_TIMEOUT, async || {
        let call_started = Instant::now();
        let nodes = om.nodes().await;
        longest = longest.max(call_started.elapsed());
        nodes.iter().map(|node| u64::from(node.containers)).sum::<u64>() == replicas
    })
    .await;
    let scm = &scms[leader(&om, &scms).await];
    println!(
        "all replicas reported {:.1} s after the datanodes started, {:.1} CPU s",
        started.elapsed().as_secs_f64(),
        scm.cpu_seconds()
    );
    println!("slowest call until then: {:.1} s; {} MiB", longest.as_secs_f64(), scm.resident_bytes("VmRSS") >> 20);
    let report = async || om.replication().await;
    let check_seconds =
        wait_until("all containers are checked", PHASE_TIMEOUT, async || report().await.healthy >= containers).await;
    println!("all containers checked {check_seconds:.1} s later, {:.1} CPU s", scm.cpu_seconds());

    let loading = tokio::spawn(generate_load(fixture.clone(), om.clone()));
    tokio::time::sleep(steady_for / 4).await;
    let (before, started) = (scm.cpu_seconds(), Instant::now());
    tokio::time::sleep(steady_for).await;
    let cores = (scm.cpu_seconds() - before) / started.elapsed().as_secs_f64();
    println!(
        "steady state: {cores:.3} cores; {} delete transactions acknowledged",
        fixture.deletes.load(Ordering::Relaxed)
    );
    let (resident, peak) = (scm.resident_bytes("VmRSS"), scm.resident_bytes("VmHWM"));
    println!(
        "{} MiB, {:.1} bytes per replica; peak {} MiB",
        resident >> 20,
        resident as f64 / replicas as f64,
        peak >> 20
    );

    let scm = scms.remove(leader(&om, &scms).await);
    *fixture.killed.lock() = Some(scm.address);
    let before = Vec::from_iter(scms.iter().map(ScmProcess::cpu_seconds));
    let killed = Instant::now();
    drop(scm);
    om.allocate(1).await.expect("failed to allocate a block after the loss of the leader");
    println!("killed the leader: a block allocated after {:.1} s", killed.elapsed().as_secs_f64());
    wait_until("all containers are checked again", PHASE_TIMEOUT, async || report().await.healthy >= containers).await;
    let index = leader(&om, &scms).await;
    let (scm, seconds) = (&scms[index], killed.elapsed().as_secs_f64());
    println!("all containers checked after {seconds:.1} s, {:.1} CPU s", scm.cpu_seconds() - before[index]);
    loading.abort();
    assert!(
        loading.await.expect_err("the load task never finishes").is_cancelled(),
        "a call of the simulated OM failed"
    );

    for datanode in running.drain(..cluster.rack_size) {
        datanode.abort();
    }
    wait_until("the rack's datanodes are DEAD", dead * 2, async || {
        om.nodes().await.iter().filter(|node| node.health == "DEAD").count() == cluster.rack_size
    })
    .await;
    let (before, died) = (scm.cpu_seconds(), Instant::now());
    let elapsed = || format!("{:.1} s, {:.1} CPU s", died.elapsed().as_secs_f64(), scm.cpu_seconds() - before);
    let copied = || fixture.replications.load(Ordering::Relaxed);
    wait_until("replication has started for all lost replicas", PHASE_TIMEOUT, async || copied() >= lost).await;
    println!("lost a rack: all {lost} replication tasks sent after {}", elapsed());
    wait_until("all containers are healthy", PHASE_TIMEOUT, async || {
        let status = report().await;
        status.under_replicated + status.missing + status.over_replicated == 0 && status.healthy >= containers
    })
    .await;
    println!("all containers healthy after {}; peak {} MiB", elapsed(), scm.resident_bytes("VmHWM") >> 20);
    running.iter().for_each(JoinHandle::abort);
    scms.into_iter().for_each(ScmProcess::stop);
}
