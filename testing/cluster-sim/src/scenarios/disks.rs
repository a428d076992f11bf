//! Scenarios in which a sync fails or lies, a disk stalls, or a disk is mounted late.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::probe::{Bucket, Load, Probe};
use super::steps::{FAILOVER, GROUPS, elect_among, members, verify_without_any_two, victim, wait, within};
use crate::checks;
use crate::cluster::{Cluster, Group, Node};
use crate::disk::{Device, Fault};
use crate::faults::disk::mount_late;
use crate::faults::{Context, admin};
use crate::plan::Plan;

/// How long a disk stalls. It exceeds the `datanode.disk_timeout` of [`plan_stall`].
const STALL_SECONDS: u64 = 25;
/// The time in which a disk volume is taken out of use, or in use again after its fault.
const VOLUME_CHANGE: Duration = Duration::from_secs(30);

/// A leader whose sync fails stops instead of trying again, and another member takes over.
pub async fn failed_sync_on_leader(context: &Context) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::REPLICATED).await?;
    let (leader, followers) = members(context, Group::Om).await?;
    let device = leader.disk().device(&leader.data_directory());
    device.inject(Fault::FailSyncs(u32::MAX));
    elect_among(&context.cluster, &followers).await?;
    wait(5).await;
    ensure!(!leader.exits().is_empty(), "{leader} continues after a failed sync");
    device.heal();
    context.await_recovery().await?;
    // The data of the failed sync stays readable until now.
    leader.power_off();
    leader.start();
    context.await_recovery().await?;
    probe.expect("while the leader's syncs fail", FAILOVER).await?;
    probe.finish().await
}

/// The call whose entry the leader fails to sync succeeds on the next leader.
pub async fn failed_sync_of_a_call(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let (leader, _) = members(context, Group::Om).await?;
    let device = leader.disk().device(&leader.data_directory());
    let before = Bucket::create(cluster, "THREE").await?;
    device.inject(Fault::FailSyncs(u32::MAX));
    let during = Bucket::create(cluster, "THREE").await?;
    wait(5).await;
    ensure!(!leader.exits().is_empty(), "{leader} continues after a failed sync");
    device.heal();
    context.await_recovery().await?;
    before.delete(cluster).await?;
    during.delete(cluster).await
}

/// A datanode whose sync fails takes the disk volume out of use, and writes continue elsewhere.
pub async fn failed_sync_on_datanode(context: &Context) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::REPLICATED).await?;
    let node = probe.holder().await?;
    let victim = victim(context, &node).await?;
    let devices = volume_devices(&node);
    devices.iter().for_each(|device| device.inject(Fault::FailSyncs(1)));
    within(Duration::from_secs(60), "take the disk volume out of use", async || {
        let has_failed = admin::datanode(&context.cluster, &node).await?.volumes.iter().any(|volume| volume.failed);
        ensure!(has_failed || !node.exits().is_empty(), "{node} reports no failed disk volume");
        Ok(())
    })
    .await?;
    devices.iter().for_each(Device::heal);
    drop(victim);
    context.await_recovery().await?;
    // The data of the failed sync is still readable, so only this check sees whether recovery has written it again.
    let volatile = checks::volatile_files(&node);
    ensure!(volatile.is_empty(), "{}", volatile.join("; "));
    node.power_off();
    node.start();
    context.await_recovery().await?;
    probe.expect("while a datanode's sync fails", FAILOVER).await?;
    probe.finish().await
}

/// A datanode loses blocks that it has acknowledged. It gets them back before the cluster counts as healthy.
pub async fn lying_sync_on_datanode(context: &Context) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::REPLICATED).await?;
    let holders = probe.holders().await?;
    victim(context, &holders[0]).await?.lie_about_syncs(Duration::from_secs(10)).await?;
    context.await_recovery().await?;
    probe.expect("while a datanode loses writes", FAILOVER).await?;
    probe.stop().await;
    context.await_recovery().await?;
    verify_without_any_two(context, &probe, &holders).await?;
    probe.finish().await
}

/// A leader loses entries that it has committed, and gets them back from the other members.
pub async fn lying_sync_on_manager(context: &Context) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::REPLICATED).await?;
    for group in GROUPS {
        let (leader, _) = members(context, group).await?;
        victim(context, &leader).await?.lie_about_syncs(Duration::from_secs(10)).await?;
        context.await_recovery().await?;
        probe.expect(&format!("while {leader} loses writes"), FAILOVER).await?;
    }
    probe.finish().await
}

/// Shortens the time after which a disk counts as hung.
pub fn plan_stall(plan: &mut Plan) {
    super::basic(plan);
    plan.set("datanode.disk_timeout", "10s");
}

fn volume_devices(node: &Node) -> Vec<Device> {
    node.volumes().iter().map(|volume| node.disk().device(volume)).collect()
}

/// Returns the causes that the SCM shows for a datanode's failed disk volumes.
async fn failures(cluster: &Cluster, node: &Node) -> Result<Vec<String>> {
    let volumes = admin::datanode(cluster, node).await?.volumes;
    Ok(volumes.into_iter().filter(|volume| volume.failed).map(|volume| volume.failure).collect())
}

/// Waits until the SCM shows a failed disk volume of `node` whose cause contains all of `words`.
async fn await_failure(cluster: &Cluster, node: &Node, words: &[&str]) -> Result<()> {
    within(VOLUME_CHANGE, "name the cause of a failed disk volume", async || {
        let causes = failures(cluster, node).await?;
        ensure!(causes.iter().any(|cause| words.iter().all(|word| cause.contains(word))), "{node} reports {causes:?}");
        Ok(())
    })
    .await
}

/// Waits until `node` uses all its disk volumes. Unlike [`Context::await_recovery`], this does not call the operator.
async fn await_all_volumes(cluster: &Cluster, node: &Node) -> Result<()> {
    within(VOLUME_CHANGE, "use all disk volumes again", async || {
        let causes = failures(cluster, node).await?;
        ensure!(causes.is_empty(), "{node} reports {causes:?}");
        Ok(())
    })
    .await
}

/// The storage under all datanodes stalls twice, as in a SAN failover. The cluster serves again without a restart.
pub async fn storage_stall(context: &Context) -> Result<()> {
    let (cluster, probe) = (&context.cluster, Probe::start(&context.cluster, Load::REPLICATED).await?);
    let nodes = cluster.datanodes();
    let devices: Vec<Device> = nodes.iter().flat_map(volume_devices).collect();
    for _ in 0..2 {
        let holder = probe.holder().await?;
        devices.iter().for_each(|device| device.inject(Fault::Hung));
        wait(STALL_SECONDS).await;
        await_failure(cluster, &holder, &["hanging", "returns by itself"]).await?;
        devices.iter().for_each(Device::heal);
        for node in &nodes {
            await_all_volumes(cluster, node).await?;
        }
        probe.expect_recovery("after the stall", VOLUME_CHANGE).await?;
    }
    ensure!(nodes.iter().all(|node| node.exits().is_empty()), "a datanode has exited");
    context.await_recovery().await?;
    probe.finish().await
}

/// The disk of each leader stalls. Clients move to the new leader, and the member returns without a restart.
pub async fn manager_disk_stall(context: &Context) -> Result<()> {
    let (cluster, probe) = (&context.cluster, Probe::start(&context.cluster, Load::REPLICATED).await?);
    for group in GROUPS {
        let (leader, followers) = members(context, group).await?;
        let device = leader.disk().device(&leader.data_directory());
        device.inject(Fault::Hung);
        wait(STALL_SECONDS).await;
        elect_among(cluster, &followers).await?;
        probe.expect_recovery(&format!("while the disk of {leader} stalls"), FAILOVER).await?;
        let problems = cluster.describe(group).await?.problems;
        let names_cause = |problem: &String| problem.contains(&leader.address()) && problem.contains("stalled");
        ensure!(problems.iter().any(names_cause), "the status hides the stall of {leader}: {problems:?}");
        device.heal();
        context.await_recovery().await?;
        ensure!(leader.exits().is_empty(), "{leader} has exited");
    }
    probe.finish().await
}

/// The data directories of all datanodes stall while they have a new SCM term to store. Reads continue.
pub async fn data_directory_stall(context: &Context) -> Result<()> {
    let (cluster, probe) = (&context.cluster, Probe::start(&context.cluster, Load::REPLICATED).await?);
    let nodes = cluster.datanodes();
    let devices: Vec<Device> = nodes.iter().map(|node| node.disk().device(&node.data_directory())).collect();
    let (_, followers) = members(context, Group::Scm).await?;
    devices.iter().for_each(|device| device.inject(Fault::Hung));
    admin::transfer(cluster, Group::Scm, &followers[0]).await?;
    wait(STALL_SECONDS).await;
    probe.verify().await?;
    devices.iter().for_each(Device::heal);
    probe.expect_recovery("after the stall", VOLUME_CHANGE).await?;
    context.await_recovery().await?;
    ensure!(nodes.iter().all(|node| node.exits().is_empty()), "a datanode has exited");
    probe.finish().await
}

/// A disk whose hung accesses end in errors stays out of use, even if it works afterwards, until an admin enables it.
pub async fn stall_ends_in_error(context: &Context) -> Result<()> {
    let (cluster, probe) = (&context.cluster, Probe::start(&context.cluster, Load::REPLICATED).await?);
    let node = probe.holder().await?;
    let (victim, devices) = (victim(context, &node).await?, volume_devices(&node));
    devices.iter().for_each(|device| device.inject(Fault::Hung));
    wait(STALL_SECONDS).await;
    await_failure(cluster, &node, &["hanging", "returns by itself"]).await?;
    for device in &devices {
        device.heal();
        device.inject(Fault::Failed);
    }
    await_failure(cluster, &node, &["hanging", "stays out of use"]).await?;
    devices.iter().for_each(Device::heal);
    wait(VOLUME_CHANGE.as_secs()).await;
    await_failure(cluster, &node, &["hanging", "stays out of use"]).await?;
    drop(victim);
    context.await_recovery().await?;
    probe.finish().await
}

/// A datanode starts before one of its disks is mounted, and then before all are. The disks return by themselves,
/// although their replicas were changed and repaired elsewhere in the meantime.
pub async fn late_mount(context: &Context) -> Result<()> {
    let (cluster, probe) = (&context.cluster, Probe::start(&context.cluster, Load::REPLICATED).await?);
    let node = probe.holder().await?;
    let volumes = node.volumes();
    let meanwhile = async {
        wait(STALL_SECONDS).await;
        await_failure(cluster, &node, &["is its disk mounted?", "returns by itself"]).await
    };
    mount_late(context, &node, &volumes[..1], meanwhile).await??;
    await_all_volumes(cluster, &node).await?;
    context.await_recovery().await?;
    mount_late(context, &node, &volumes, wait(STALL_SECONDS)).await?;
    context.await_recovery().await?;
    probe.expect("while disks are not mounted", FAILOVER).await?;
    probe.finish().await
}
