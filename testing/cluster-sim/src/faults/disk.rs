//! Faults of disks that end by themselves.

use std::time::Duration;

use anyhow::Result;

use super::claims::Aspect;
use super::{Context, damage};
use crate::cluster::Node;
use crate::disk::{Device, Fault};

/// Makes a disk slow, or makes it hang.
pub(super) async fn slow(context: &Context) -> Result<()> {
    let Some((node, _claim)) = context.claim_any(Aspect::Disks).await else { return Ok(()) };
    let delay = context.random.log_duration(Duration::from_millis(5)..=Duration::from_secs(3));
    let (name, fault) =
        if context.random.chance(0.7) { ("slow disk", Fault::Slow(delay)) } else { ("hung disk", Fault::Hung) };
    inject(context, &node, name, fault).await;
    Ok(())
}

/// Fills a disk with other files.
pub(super) async fn full(context: &Context) -> Result<()> {
    let Some((node, _claim)) = context.claim_any(Aspect::Disks).await else { return Ok(()) };
    let available = if context.random.chance(0.3) { 0 } else { context.random.log_range(4096..=256 << 20) };
    inject(context, &node, "full disk", Fault::Full { available }).await;
    Ok(())
}

/// Makes a disk return errors. This counts as damage, because a failed write or sync can lose earlier data.
pub(super) async fn errors(context: &Context) -> Result<()> {
    let Some(victim) = damage::choose_victim(context).await else { return Ok(()) };
    let count = context.random.log_range(1..=8) as u32;
    let (name, fault) = match context.random.below(6) {
        0 => ("failed disk", Fault::Failed),
        1 => ("read-only disk", Fault::ReadOnly),
        2 => ("failing writes", Fault::FailWrites(count)),
        3 => ("failing reads", Fault::FailReads(count)),
        _ => ("failing syncs", Fault::FailSyncs(count)),
    };
    inject(context, &victim.node, name, fault).await;
    Ok(())
}

async fn inject(context: &Context, node: &Node, name: &str, fault: Fault) {
    let Some(device) = context.random.pick(&devices(node)).cloned() else { return };
    context.record(name, format_args!("{} of {node}, {fault:?}", device.mount_point().display()));
    device.inject(fault);
    context.hold().await;
    tracing::info!("healing {} of {node}", device.mount_point().display());
    device.heal();
}

/// Returns the devices of a node's data directory and disk volumes.
pub(super) fn devices(node: &Node) -> Vec<Device> {
    let mut paths = node.volumes();
    paths.push(node.data_directory());
    paths.iter().map(|path| node.disk().device(path)).collect()
}
