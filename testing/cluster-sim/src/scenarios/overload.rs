//! Scenarios with full links and busy disks. Load may slow requests, but never fails them or lowers redundancy.
//!
//! The links and disks are very slow, so that a few MiB keep them busy for longer than any timeout of the client.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use ozone_client::Tuning;
use ozone_client::proto::scm::v1 as scm;
use ozone_common::replication::Replication;
use ozone_sim_os::{Host, net, now};

use super::gateways::{Buckets, Object, STRIPE, Sample, TINY, Verb, request};
use super::probe::call;
use super::steps::{FAILOVER, GROUPS, members, new_client_host, on_host, term, wait, within};
use super::upkeep::put;
use crate::cluster::{Cluster, Group, Node};
use crate::disk::{Device, Speed};
use crate::faults::Context;
use crate::plan::Plan;
use crate::report;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const SEEK: Duration = Duration::from_millis(10);
/// The client's longest timeout, `step_timeout`.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that a datanode which is dead or far too slow may cost a writer.
const AVOIDANCE: Duration = FAILOVER.saturating_mul(2);
/// The bytes that datanodes may send for each byte that is read.
const READ_AMPLIFICATION_MAX: f64 = 1.15;
/// The counters that show that a writer has treated a datanode as faulty. A client warns when it excludes one.
const FAULT_COUNTERS: [&str; 4] = [
    "log: warnings of ozone_client",
    "ozone_scm_replicas_failed_total",
    "ozone_client_blocks_moved_total",
    "ozone_client_ec_fallback_blocks_total",
];

/// The bytes per second of each host's link and of each disk volume.
#[derive(Clone, Copy)]
struct Rates {
    link: u64,
    disk: u64,
}

impl Rates {
    const SLOW_LINKS: Self = Self { link: 512 * KIB, disk: 4 * MIB };
    const SLOW_DISKS: Self = Self { link: 4 * MIB, disk: 384 * KIB };
    const ORDINARY: Self = Self { link: 25 * MIB, disk: 100 * MIB };

    fn apply(self, node: &Node) {
        net::set_bandwidth(node.host(), Some(self.link));
        disks(node).iter().for_each(|disk| disk.set_speed(Some(Speed { bytes_per_second: self.disk, seek: SEEK })));
    }

    /// Returns the time that one gateway's link needs to write `objects`.
    fn write_time(self, objects: &[Object]) -> Duration {
        Duration::from_secs(objects.iter().map(|object| object.stored_bytes).sum()) / self.link as u32
    }
}

/// Plans six datanodes with one disk each, and the default settings of all roles and clients. There is one OM and one
/// SCM, because idle Raft groups would take most of the CPU time.
pub fn plan(plan: &mut Plan) {
    super::basic(plan);
    (plan.datanodes, plan.volumes, plan.has_rotational_volumes) = (6, 1, plan.seed / 2 % 2 == 1);
    (plan.oms, plan.scms) = (1, 1);
    plan.use_default_timers();
    plan.settings.clear();
    plan.tuning = Tuning { local: false, ..Tuning::default() };
}

/// Like [`plan`], with three OMs and three SCMs.
pub fn plan_groups(run: &mut Plan) {
    plan(run);
    (run.oms, run.scms) = (3, 3);
}

/// Like [`plan`], but a datanode that is lost is replaced after 20 s.
pub fn plan_repair(run: &mut Plan) {
    plan(run);
    run.set("scm.dead_after", "20s");
}

/// Like [`plan`], with three datanodes.
pub fn plan_three(run: &mut Plan) {
    plan(run);
    run.datanodes = 3;
}

fn disks(node: &Node) -> Vec<Device> {
    node.volumes().iter().map(|volume| node.disk().device(volume)).collect()
}

/// Removes the limits of all nodes.
fn lift_limits(cluster: &Cluster) {
    for node in cluster.nodes() {
        net::set_bandwidth(node.host(), None);
        disks(&node).iter().for_each(|disk| disk.set_speed(None));
    }
}

/// Limits all nodes, and returns three gateways with the objects that each will write. Two run on the hosts of the
/// leaders, so that Raft and heartbeats share the full links.
async fn prepare_load(context: &Context, buckets: &Buckets, rates: Rates) -> Result<Vec<(Host, Vec<Object>)>> {
    let ((om, _), (scm, _)) = (members(context, Group::Om).await?, members(context, Group::Scm).await?);
    let third = new_client_host(&context.cluster);
    net::set_bandwidth(third, Some(rates.link));
    context.cluster.nodes().iter().for_each(|node| rates.apply(node));
    Ok([om.host(), scm.host(), third].map(|host| (host, buckets.objects(&[STRIPE, 2 * STRIPE]))).into())
}

fn slowest(samples: &[Sample], is_selected: impl Fn(&Sample) -> bool) -> Duration {
    samples.iter().filter(|sample| is_selected(sample)).map(|sample| sample.latency).max().unwrap_or_default()
}

/// The gateways' links are full for more than a minute.
pub async fn full_links(context: &Context) -> Result<()> {
    overload(context, Rates::SLOW_LINKS, 1).await
}

/// All disks have long queues. A new client cannot tell them from a hung datanode, so it hedges its first reads. The
/// later rounds must make up for that.
pub async fn busy_disks(context: &Context) -> Result<()> {
    overload(context, Rates::SLOW_DISKS, 10).await
}

/// No request fails, no datanode counts as faulty, no leader changes, and reads transfer each byte about once.
async fn overload(context: &Context, rates: Rates, read_rounds: usize) -> Result<()> {
    let cluster = &context.cluster;
    let (buckets, first_terms) = (Buckets::create(cluster).await?, terms(context).await?);
    let gateways = prepare_load(context, &buckets, rates).await?;
    let sent = || cluster.datanodes().iter().map(|node| net::traffic(node.host()).sent).sum::<u64>();
    let load = async {
        let write = slowest(&buckets.transfer(Verb::Write, &gateways).await?, |sample| sample.verb == Verb::Write);
        // A read that waits in a disk's queue makes no progress, so the queues must stay below `step_timeout`.
        cluster.nodes().iter().for_each(|node| Rates { disk: rates.disk * 4, ..rates }.apply(node));
        let sent_before = sent();
        let samples = buckets.repeat_transfer(Verb::Read, &gateways, read_rounds).await?;
        // The responses to abandoned requests may still be on their way.
        wait(5).await;
        let read: u64 = samples.iter().filter(|sample| sample.verb == Verb::Read).map(|sample| sample.length).sum();
        anyhow::Ok((write, (sent() - sent_before) as f64 / read as f64))
    };
    let (slowest_write, amplification) = tokio::select! {
        biased;
        outcome = load => outcome?,
        Err(error) = watch_datanodes(cluster) => return Err(error),
    };
    tracing::info!(?slowest_write, amplification, "the load has ended");
    lift_limits(cluster);
    for counter in FAULT_COUNTERS {
        ensure!(report::counted(counter) == 0, "without a fault, `{counter}` is {}", report::counted(counter));
    }
    expect_first_members(cluster).await?;
    ensure!(terms(context).await? == first_terms, "the load caused an election");
    ensure!(amplification <= READ_AMPLIFICATION_MAX, "datanodes sent {amplification:.2} bytes per byte read");
    ensure!(slowest_write > STEP_TIMEOUT, "the load is too light: no write took more than {slowest_write:?}");
    buckets.delete().await
}

async fn terms(context: &Context) -> Result<Vec<u64>> {
    try_join_all(GROUPS.map(async |group| term(&context.cluster, &members(context, group).await?.0).await)).await
}

/// Fails as soon as the SCM reports a datanode that is not healthy, or a failed disk.
async fn watch_datanodes(cluster: &Cluster) -> Result<Infallible> {
    loop {
        for info in cluster.admin().scm()?.list_nodes(&call(), scm::ListNodes::default()).await?.nodes {
            let host = info.address.unwrap_or_default().host;
            ensure!(info.health == "HEALTHY", "the datanode at {host} is {}", info.health);
            ensure!(info.volumes.iter().all(|volume| !volume.failed), "a disk of the datanode at {host} has failed");
        }
        wait(1).await;
    }
}

/// Requires that each container was opened with all its members, and has kept them.
async fn expect_first_members(cluster: &Cluster) -> Result<()> {
    let request = scm::ListContainers { limit: 1000, ..Default::default() };
    let list = cluster.admin().scm()?.list_containers(&call(), request).await?;
    ensure!(!list.containers.is_empty() && !list.truncated, "the SCM lists {} containers", list.containers.len());
    for scm::ContainerInfo { id, replication, members, epoch, .. } in list.containers {
        let (count, expected) = (members.len(), replication.parse::<Replication>()?.replicas());
        ensure!(count == expected && epoch == 1, "container {id} ({replication}) has {count} members in epoch {epoch}");
    }
    Ok(())
}

/// Cuts the power of a datanode, or makes its link or its disk `factor` times slower, depending on the seed.
fn impair(context: &Context, node: &Node, rates: Rates, factor: u64) -> String {
    let bytes_per_second = rates.link.min(rates.disk) / factor;
    let fault = match context.cluster.plan().seed % 3 {
        0 => {
            node.power_off();
            format!("{node} has no power")
        }
        1 => {
            net::set_bandwidth(node.host(), Some(bytes_per_second));
            format!("the link of {node} carries {bytes_per_second} bytes per second")
        }
        _ => {
            let speed = Speed { bytes_per_second, seek: SEEK * factor.min(100) as u32 };
            disks(node).iter().for_each(|disk| disk.set_speed(Some(speed)));
            format!("the disk of {node} transfers {bytes_per_second} bytes per second")
        }
    };
    tracing::info!("FAULT {fault}");
    fault
}

/// Returns a datanode of an open, replicated container.
async fn holder(cluster: &Cluster, buckets: &Buckets) -> Result<Node> {
    let bucket = buckets.objects(&[TINY]).remove(0).bucket;
    let (content, _) = put(cluster, &bucket, TINY).await?;
    bucket.holders(cluster, content).await?.pop().context("no datanode stores the object")
}

/// Ends the limits and the fault, and requires that all objects are intact.
async fn verify_and_delete(context: &Context, buckets: &Buckets, objects: &[Object]) -> Result<()> {
    let cluster = &context.cluster;
    lift_limits(cluster);
    cluster.datanodes().iter().for_each(Node::start);
    context.await_recovery().await?;
    for object in objects {
        request(cluster.admin(), Verb::Read, object).await?;
    }
    buckets.delete().await
}

/// One datanode of an idle cluster dies or becomes very slow. That costs a series of writes only a few seconds.
pub async fn bad_datanode(context: &Context) -> Result<()> {
    let (cluster, rates) = (&context.cluster, Rates::ORDINARY);
    let (buckets, host) = (Buckets::create(cluster).await?, new_client_host(cluster));
    let (victim, objects) = (holder(cluster, &buckets).await?, buckets.objects(&[STRIPE; 4]));
    cluster.nodes().iter().for_each(|node| rates.apply(node));
    net::set_bandwidth(host, Some(rates.link));
    let fault = impair(context, &victim, rates, context.random.log_range(100..=1000));
    let (series, started) = (objects.clone(), now());
    let writes = on_host(cluster, host, async move |client| {
        for object in &series {
            request(&client, Verb::Write, object).await?;
        }
        let ended = now();
        client.shutdown().await;
        Ok(ended)
    });
    let took = writes.await.with_context(|| format!("while {fault}"))? - started;
    // A sync may stall for all of `AVOIDANCE`, and a shard must then be moved.
    let limit = rates.write_time(&objects).mul_f64(1.5) + AVOIDANCE + FAILOVER;
    tracing::info!(?took, ?limit, "the writes have ended");
    ensure!(took <= limit, "while {fault}, the writes took {took:?}, which is more than {limit:?}");
    verify_and_delete(context, &buckets, &objects).await
}

/// One datanode dies or becomes very slow while the gateways' links are full. Writers still tell it from the others.
pub async fn bad_datanode_under_load(context: &Context) -> Result<()> {
    let (cluster, rates) = (&context.cluster, Rates::SLOW_LINKS);
    let buckets = Buckets::create(cluster).await?;
    let victim = holder(cluster, &buckets).await?;
    let gateways = prepare_load(context, &buckets, rates).await?;
    let (samples, fault) = tokio::join!(buckets.transfer(Verb::Write, &gateways), async {
        wait(context.random.range(1..=20)).await;
        impair(context, &victim, rates, context.random.log_range(20..=100))
    });
    let samples = samples.with_context(|| format!("while {fault}"))?;
    let is_tiny_write = |sample: &Sample| sample.verb == Verb::Write && sample.length == TINY;
    let (tiny, large) = (slowest(&samples, is_tiny_write), slowest(&samples, |sample| sample.length >= STRIPE));
    // A writer waits 8 times as long as the other members took, because the load could explain less. It may then have
    // to send the block again.
    let limit = rates.write_time(&gateways[0].1) * (8 + 2) + AVOIDANCE;
    tracing::info!(?tiny, ?large, ?limit, "the load has ended");
    ensure!(tiny <= AVOIDANCE, "while {fault}, a write of {TINY} bytes took {tiny:?}");
    ensure!(large <= limit, "while {fault}, a large write took {large:?}, which is more than {limit:?}");
    verify_and_delete(context, &buckets, &Vec::from_iter(gateways.into_iter().flat_map(|(_, objects)| objects))).await
}

/// One of three datanodes dies or becomes slow during a write, which cannot move. Only a death costs a replica.
pub async fn bad_one_of_three(context: &Context) -> Result<()> {
    let (cluster, rates) = (&context.cluster, Rates::SLOW_LINKS);
    let buckets = Buckets::create(cluster).await?;
    let victim = holder(cluster, &buckets).await?;
    let object = buckets.objects(&[2 * STRIPE]).remove(0);
    let (host, written) = (new_client_host(cluster), object.clone());
    cluster.nodes().iter().for_each(|node| rates.apply(node));
    let write = on_host(cluster, host, async move |client| {
        request(&client, Verb::Write, &written).await?;
        client.shutdown().await;
        Ok(())
    });
    let (outcome, fault) = tokio::join!(write, async {
        // The write can end within 7 s.
        wait(context.random.range(2..=4)).await;
        // A disk shows no progress until it has written a whole batch, so a far slower one would count as stalled.
        impair(context, &victim, rates, if cluster.plan().seed % 3 == 2 { 2 } else { 20 })
    });
    outcome.with_context(|| format!("while {fault}"))?;
    let (reported, has_died) =
        (report::counted("ozone_scm_replicas_failed_total"), cluster.plan().seed.is_multiple_of(3));
    ensure!((reported != 0) == has_died, "while {fault}, writers reported {reported} failed replicas");
    verify_and_delete(context, &buckets, &[object]).await
}

/// A datanode is lost while users keep the links full. Its replicas and shards are rebuilt, and no request fails.
pub async fn repair_under_load(context: &Context) -> Result<()> {
    /// The time from the loss to the end of the repair. Idle links would need less than a minute.
    const REPAIR_MAX: Duration = Duration::from_secs(300);
    let cluster = &context.cluster;
    let buckets = Buckets::create(cluster).await?;
    let (objects, mut holders) = (buckets.objects(&[2 * STRIPE]), cluster.datanodes());
    for object in &objects {
        request(cluster.admin(), Verb::Write, object).await?;
        let nodes = object.bucket.holders(cluster, object.content).await?;
        holders.retain(|node| nodes.contains(node));
    }
    let lost = holders.pop().context("no datanode stores both objects")?;
    let hosts = prepare_load(context, &buckets, Rates::SLOW_LINKS).await?.into_iter().map(|(host, _)| host);
    lost.power_off();
    let is_repaired = std::cell::Cell::new(false);
    let repair = async {
        within(REPAIR_MAX, "repair under load", async || {
            for object in &objects {
                let nodes = object.bucket.holders(cluster, object.content).await?;
                ensure!(nodes.len() == object.holders && !nodes.contains(&lost), "an object is on {nodes:?}");
            }
            Ok(())
        })
        .await?;
        is_repaired.set(true);
        anyhow::Ok(())
    };
    let load = hosts.map(async |host| {
        while !is_repaired.get() {
            let gateway = [(host, buckets.objects(&[STRIPE]))];
            buckets.transfer(Verb::Write, &gateway).await?;
            buckets.transfer(Verb::Read, &gateway).await?;
        }
        anyhow::Ok(())
    });
    tokio::try_join!(repair, try_join_all(load))?;
    verify_and_delete(context, &buckets, &objects).await
}
