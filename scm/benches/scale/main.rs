//! Scale benchmark for a single-member SCM with as many datanodes and replicas as a large cluster has.
//!
//! It measures the SCM's CPU and memory use after a restart, in the steady state, and after the loss of a rack. The SCM
//! runs in its own process. The datanodes are simulated in this process and use real connections.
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
use ozone_proto::scm::v1::{self as wire, scm_request};
use ozone_rpc::session::Identity;
use ozone_scm::config;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use cluster::{BLOCKS, Cluster, datanode_number};
use datanode::World;
use process::{AS_SCM, Scm};
use test_support::{Caller, secret};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Number of allocation requests that the simulated OM sends per second.
const ALLOCATIONS: u32 = 10;
/// Number of containers in which the simulated OM deletes blocks per second.
const DELETES: u64 = 1000;
/// Timeout for each phase of the benchmark. A phase normally takes a few minutes at most.
const PATIENCE: Duration = Duration::from_secs(900);

fn runtime(name: &str, threads: usize) -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name(name)
        .enable_all()
        .build()
        .expect("failed to build the runtime")
}

/// Returns the length of the steady-state phase, and the time without heartbeats after which a datanode is DEAD.
fn times(is_measured: bool) -> [Duration; 2] {
    (if is_measured { [20_000, 30_000] } else { [2000, 2000] }).map(Duration::from_millis)
}

/// Returns the SCM's settings.
fn config(folder: &Path, is_measured: bool) -> config::Config {
    let [heartbeat, stale] = if is_measured { [1000, 15_000] } else { [200, 1000] };
    let [_, dead] = times(is_measured);
    config::Config {
        data: folder.join("scm"),
        rpc_bind: "127.0.0.1:0".into(),
        http_bind: "127.0.0.1:0".into(),
        heartbeat: TimeSpan::millis(heartbeat),
        stale_after: TimeSpan::millis(stale),
        dead_after: TimeSpan::millis(dead.as_millis() as u64),
        topology_table: Some(folder.join("topology")),
        ..config::Config::default()
    }
}

/// Polls `condition` until it is true, and returns the elapsed seconds. Panics after `limit`.
async fn until(what: &str, limit: Duration, mut holds: impl AsyncFnMut() -> bool) -> f64 {
    let started = Instant::now();
    while !holds().await {
        assert!(started.elapsed() < limit, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    started.elapsed().as_secs_f64()
}

/// Simulates the OM of a busy cluster, which allocates blocks for new data and deletes old blocks.
async fn load(world: Arc<World>, om: Caller) {
    let mut beats = tokio::time::interval(Duration::from_secs(1) / ALLOCATIONS);
    for turn in 0_u64.. {
        beats.tick().await;
        for range in om.allocate(64).await.expect("failed to allocate blocks") {
            for member in range.replicas {
                world.open[datanode_number(&member.datanode)].lock().entry(range.container).or_default();
            }
        }
        if turn.is_multiple_of(ALLOCATIONS.into()) {
            let sequence = turn / u64::from(ALLOCATIONS) + 1;
            let one = |n: u64| wire::ContainerBlocks {
                container: 1 + (sequence * 7919 + n * 104_729) % world.cluster.containers,
                ranges: vec![wire::LocalRange { first: 1 + sequence as u32 % BLOCKS, count: 1 }],
            };
            let containers = (0..DELETES.min(world.cluster.containers / 10)).map(one).collect();
            let delete = wire::QueueDeletes { om_sequence: sequence, containers, marks: None };
            om.call(scm_request::Op::QueueDeletes(delete)).await.expect("failed to queue deletes");
        }
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let is_measured = arguments.iter().any(|argument| argument == "--bench");
    if let [first, folder, ..] = &arguments[..]
        && first == AS_SCM
    {
        return process::serve(Path::new(folder), is_measured);
    }
    let sizes: Vec<u64> = arguments.iter().filter_map(|argument| argument.parse().ok()).collect();
    let (datanodes, replicas) = match sizes[..] {
        [datanodes, replicas, ..] => (datanodes, replicas),
        [datanodes] => (datanodes, datanodes * 20_000),
        [] if is_measured => (1000, 20_000_000),
        [] => (40, 10_000),
    };
    // Use separate runtimes, so that the OM's calls do not wait while a thousand datanodes build their reports.
    let outside = runtime("datanodes", 1);
    runtime("om", 1).block_on(run(Cluster::new(datanodes as usize, replicas), &outside, is_measured));
}

async fn run(cluster: Cluster, outside: &Runtime, is_measured: bool) {
    let [steady_for, dead] = times(is_measured);
    let folder = tempfile::tempdir_in(".").expect("failed to create a temporary directory");
    let (env, settings) = (Env::system(), config(folder.path(), is_measured));
    let table = settings.topology_table.as_ref().expect("the benchmark sets topology_table");
    env.disk.write_atomic(table, cluster.topology().as_bytes()).expect("failed to write the topology table");
    let filling = Instant::now();
    let record = |id| cluster.record(id);
    ozone_scm::bulk::fill(&settings, &secret(), &env, cluster.containers, record)
        .await
        .expect("failed to bulk-load containers");
    let holdings = cluster.holdings();
    let replicas: u64 = holdings.iter().map(|holds| holds.len() as u64).sum();
    let (datanodes, containers) = (cluster.datanodes(), cluster.containers);
    println!("{datanodes} datanodes in {} racks, {containers} containers, {replicas} replicas", cluster.racks);
    println!("containers loaded in {:.1} s", filling.elapsed().as_secs_f64());

    let started = Instant::now();
    let scm = Scm::start(folder.path(), is_measured);
    println!("SCM started in {:.1} s, {} MiB", started.elapsed().as_secs_f64(), scm.resident("VmRSS") >> 20);
    let world = Arc::new(World {
        cluster,
        scm: scm.address,
        secret: secret(),
        heartbeat: settings.heartbeat.duration(),
        copy_time: Duration::from_millis(100),
        open: (0..datanodes).map(|_| Default::default()).collect(),
        copies: Default::default(),
        removed: Default::default(),
        deletes: Default::default(),
    });
    let lost: u64 = holdings[..cluster.rack_size].iter().map(|holds| holds.len() as u64).sum();
    let run = |(n, holds)| outside.spawn(datanode::run(world.clone(), n, holds));
    let mut running: Vec<JoinHandle<()>> = holdings.into_iter().enumerate().map(run).collect();
    let mut om = Caller::connect(vec![world.scm.to_string()], Identity::Role(PeerRole::Om, secret()));
    // On a loaded machine, a call can exceed the default timeout.
    om.patience = PATIENCE;
    let mut longest = Duration::ZERO;
    until("all replicas are reported", PATIENCE, async || {
        let asked = Instant::now();
        let nodes = om.nodes().await;
        longest = longest.max(asked.elapsed());
        nodes.iter().map(|node| u64::from(node.containers)).sum::<u64>() == replicas
    })
    .await;
    println!(
        "all replicas reported {:.1} s after startup, {:.1} CPU s",
        started.elapsed().as_secs_f64(),
        scm.cpu_seconds()
    );
    println!("slowest call until then: {:.1} s; {} MiB", longest.as_secs_f64(), scm.resident("VmRSS") >> 20);
    let report = async || om.replication().await;
    let settled = until("all containers are checked", PATIENCE, async || report().await.healthy >= containers).await;
    println!("all containers checked {settled:.1} s later, {:.1} CPU s", scm.cpu_seconds());

    let loading = tokio::spawn(load(world.clone(), om.clone()));
    tokio::time::sleep(steady_for / 4).await;
    let (before, started) = (scm.cpu_seconds(), Instant::now());
    tokio::time::sleep(steady_for).await;
    let cores = (scm.cpu_seconds() - before) / started.elapsed().as_secs_f64();
    println!(
        "steady state: {cores:.3} cores; {} delete transactions acknowledged",
        world.deletes.load(Ordering::Relaxed)
    );
    let (now, most) = (scm.resident("VmRSS"), scm.resident("VmHWM"));
    println!("{} MiB, {:.1} bytes per replica; peak {} MiB", now >> 20, now as f64 / replicas as f64, most >> 20);
    loading.abort();
    assert!(
        loading.await.expect_err("the load task never finishes").is_cancelled(),
        "a call of the simulated OM failed"
    );

    for datanode in running.drain(..cluster.rack_size) {
        datanode.abort();
    }
    until("the rack's datanodes are DEAD", dead * 2, async || {
        om.nodes().await.iter().filter(|node| node.health == "DEAD").count() == cluster.rack_size
    })
    .await;
    let (before, died) = (scm.cpu_seconds(), Instant::now());
    let since = || format!("{:.1} s, {:.1} CPU s", died.elapsed().as_secs_f64(), scm.cpu_seconds() - before);
    let copied = || world.copies.load(Ordering::Relaxed);
    until("the containers that lost a replica are found", PATIENCE, async || {
        let now = report().await;
        // Require 90 % of the lost replicas, so that the condition is not true before the SCM has started its scan. The
        // sum is inexact: a container that is being replicated can count in either term, or in both.
        now.to_look_at == 0 && now.under_replicated + copied() >= lost * 9 / 10
    })
    .await;
    println!(
        "lost a rack: {lost} containers found and ranked after {}; {} replication tasks started by then",
        since(),
        copied()
    );
    until("replication has started for all lost replicas", PATIENCE, async || copied() >= lost).await;
    println!("all replication tasks sent after {}", since());
    until("all containers are healthy", PATIENCE, async || {
        let now = report().await;
        now.under_replicated + now.missing + now.over_replicated == 0 && now.healthy >= containers
    })
    .await;
    println!("all containers healthy after {}; peak {} MiB", since(), scm.resident("VmHWM") >> 20);
    running.iter().for_each(JoinHandle::abort);
    scm.stop();
}
