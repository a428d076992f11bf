//! Scenarios in which a sync fails or lies.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::probe::{Load, Probe};
use super::steps::{FAILOVER, GROUPS, elect_among, members, verify_without_any_two, victim, wait, within};
use crate::checks;
use crate::cluster::Group;
use crate::disk::{Device, Fault};
use crate::faults::{Context, admin};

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

/// A datanode whose sync fails takes the disk volume out of use, and writes continue elsewhere.
pub async fn failed_sync_on_datanode(context: &Context) -> Result<()> {
    let probe = Probe::start(&context.cluster, Load::REPLICATED).await?;
    let node = probe.holder().await?;
    let victim = victim(context, &node).await?;
    let devices: Vec<Device> = node.volumes().iter().map(|volume| node.disk().device(volume)).collect();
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
