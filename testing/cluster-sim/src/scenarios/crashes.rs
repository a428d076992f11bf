//! Scenarios in which processes die or hosts lose power.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ozone_client::proto::scm::v1 as scm;
use ozone_sim_os::net::Link;
use tokio::time::sleep;

use super::probe::{Bucket, Load, Probe, call};
use super::steps::{FAILOVER, GROUPS, RESTART, elect_among, members, restart, verify_without_any_two, wait, within};
use super::upkeep::put;
use crate::cluster::{Group, Node};
use crate::faults::Context;
use crate::faults::network::Hosts;

/// A leader that is killed closes its connections, and one that loses power does not. Both are replaced in time.
pub async fn kill_leaders(context: &Context) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::REPLICATED).await?;
    for group in GROUPS {
        for stop in [Node::kill, Node::power_off] {
            let (leader, followers) = members(context, group).await?;
            stop(&leader);
            elect_among(&context.cluster, &followers).await?;
            wait(3).await;
            restart(&context.cluster, &leader).await?;
            probe.expect(&format!("without {leader}"), FAILOVER).await?;
        }
    }
    probe.finish().await
}

/// The workload's clients rename and delete the same directories at once, while the OM's leader dies again and again.
pub async fn rename_races(context: &Context) -> Result<()> {
    let end = ozone_sim_os::now() + context.cluster.plan().duration;
    while ozone_sim_os::now() < end {
        let (leader, followers) = members(context, Group::Om).await?;
        leader.kill();
        elect_among(&context.cluster, &followers).await?;
        restart(&context.cluster, &leader).await?;
        sleep(context.random.duration(Duration::from_secs(1)..=Duration::from_secs(5))).await;
    }
    ensure!(crate::report::counted("files: calls in rename races") > 0, "no renames have raced");
    Ok(())
}

/// No operation fails while one random node after another is killed.
pub async fn kill_random_roles(context: &Context) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::REPLICATED).await?;
    for _ in 0..10 {
        let node = context.random.pick(&context.cluster.nodes()).cloned().context("the cluster is empty")?;
        node.kill();
        sleep(context.random.duration(Duration::from_secs(1)..=Duration::from_secs(5))).await;
        restart(&context.cluster, &node).await?;
        probe.expect(&format!("without {node}"), FAILOVER).await?;
    }
    probe.finish().await
}

/// The OMs' stores refuse writes. Each member rebuilds its store without a restart, and survives a power loss
/// during a second rebuild.
pub async fn store_rebuild(context: &Context) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::REPLICATED).await?;
    let store_of = |node: &Node| {
        let store = crate::store::open_stores().into_iter().find(|store| Some(store.process) == node.process());
        store.with_context(|| format!("{node} has no open store"))
    };
    let (leader, followers) = members(context, Group::Om).await?;
    for node in [leader].iter().chain(&followers) {
        let process = node.process();
        store_of(node)?.refuses_writes.store(true, Ordering::Relaxed);
        within(RESTART, "replace the store", async || {
            ensure!(!store_of(node)?.refuses_writes.load(Ordering::Relaxed), "{node} still has its old store");
            Ok(())
        })
        .await?;
        ensure!(node.process() == process, "{node} has restarted");
        probe.expect(&format!("while {node} rebuilds its store"), FAILOVER).await?;

        let (device, victim) = (node.disk().device(&node.data_directory()), node.clone());
        store_of(node)?.refuses_writes.store(true, Ordering::Relaxed);
        device.on_change(context.random.below(50), move || victim.power_off());
        wait(2).await;
        device.heal();
        node.power_off();
        restart(&context.cluster, node).await?;
        probe.expect(&format!("without {node}"), FAILOVER).await?;
    }
    probe.finish().await
}

/// All nodes are killed at once, and serve again soon after their start.
pub async fn kill_all(context: &Context) -> Result<()> {
    restart_all(context, Node::kill).await
}

/// All nodes lose power at once, and start in any order.
pub async fn cluster_power_loss(context: &Context) -> Result<()> {
    restart_all(context, Node::power_off).await
}

async fn restart_all(context: &Context, stop: fn(&Node)) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::REPLICATED).await?;
    for _ in 0..3 {
        sleep(context.random.duration(Duration::from_secs(1)..=Duration::from_secs(5))).await;
        let mut nodes = context.cluster.nodes();
        nodes.iter().for_each(stop);
        context.random.shuffle(&mut nodes);
        for node in nodes {
            sleep(context.random.log_duration(Duration::from_millis(1)..=Duration::from_secs(3))).await;
            node.start();
        }
        probe.expect_recovery("after the last node's start", RESTART).await?;
    }
    probe.finish().await
}

/// One of three racks loses power, with an OM, an SCM and a third of the datanodes. Service continues.
pub async fn rack_loss(context: &Context) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::REPLICATED).await?;
    wait(5).await;
    let rack = members(context, Group::Om).await?.0.rack();
    let mut nodes = context.cluster.nodes();
    nodes.retain(|node| node.rack() == rack);
    nodes.iter().for_each(Node::power_off);
    wait(40).await;
    // An operation may wait for the OM, the SCM and a datanode in turn.
    probe.expect("without a rack", 2 * FAILOVER).await?;
    probe.verify().await?;
    nodes.iter().for_each(Node::start);
    context.await_recovery().await?;
    probe.expect("while the rack returns", FAILOVER).await?;
    probe.finish().await
}

/// All datanodes of an open container lose power while a client has connections to them. Its writes go elsewhere.
pub async fn all_replicas_vanish(context: &Context) -> Result<()> {
    /// Enough writes to use each open container.
    const WRITES: usize = 12;
    let cluster = &context.cluster;
    let bucket = Bucket::create(cluster, "ONE").await?;
    for length in [3000, 1_500_000] {
        let holders = bucket.holders(cluster, put(cluster, &bucket, length).await?.0).await?;
        holders.iter().for_each(Node::power_off);
        let started = ozone_sim_os::now();
        for _ in 0..WRITES {
            put(cluster, &bucket, length).await?;
        }
        let took = ozone_sim_os::now() - started;
        ensure!(took > Duration::from_secs(1), "no write of {length} bytes has tried the container");
        ensure!(took < 2 * FAILOVER, "writes of {length} bytes took {took:?}");
        holders.iter().for_each(Node::start);
        context.await_recovery().await?;
    }
    bucket.delete(cluster).await
}

/// The SCM's leader changes again and again during a repair, while reports arrive late and the lost datanode returns.
pub async fn scm_failover_during_repair(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let probe = Probe::start(cluster, Load::REPLICATED).await?;
    wait(10).await;
    let lost = probe.holder().await?;
    lost.power_off();
    let datanodes = || Hosts::of(&cluster.datanodes());
    let late = Link { latency: Duration::from_millis(300), jitter: Duration::from_millis(500), ..Link::LAN };
    let slow_copies = context.network.degrade(datanodes(), datanodes(), late);
    let late_reports = context.network.degrade(datanodes(), Hosts::of(&cluster.scms()), late);
    within(Duration::from_secs(100), "start the repair", async || {
        let report = cluster.admin().scm()?.replication_status(&call(), scm::ReplicationStatus {}).await?;
        ensure!(report.copying > 0, "no copy is in flight");
        Ok(())
    })
    .await?;
    for round in 0..4 {
        let (leader, followers) = members(context, Group::Scm).await?;
        leader.kill();
        elect_among(cluster, &followers).await?;
        restart(cluster, &leader).await?;
        if round == 1 {
            lost.start();
        }
        sleep(context.random.duration(Duration::ZERO..=Duration::from_secs(4))).await;
    }
    drop((slow_copies, late_reports));
    context.await_recovery().await?;
    probe.expect("during the repair", 2 * FAILOVER).await?;
    probe.stop().await;
    verify_without_any_two(context, &probe, &cluster.datanodes()[..3]).await?;
    probe.finish().await
}

/// Two datanodes of a stripe die under load. Afterwards, any two shards may be missing.
pub async fn shard_loss(context: &Context) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::ERASURE_CODED).await?;
    let holders = probe.holders().await?;
    ensure!(holders.len() == 5, "the block is on {holders:?}");
    holders[0].kill();
    holders[1].power_off();
    wait(6).await;
    probe.expect("without two shards", FAILOVER).await?;
    probe.stop().await;
    holders.iter().for_each(Node::start);
    context.await_recovery().await?;
    verify_without_any_two(context, &probe, &holders).await?;
    probe.finish().await
}
