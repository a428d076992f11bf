//! Faults of disks that end by themselves.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};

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

/// Restarts a datanode before one of its disks is mounted.
pub(super) async fn random_late_mount(context: &Context) -> Result<()> {
    let Some(node) = context.random.pick(&context.cluster.datanodes()).cloned() else { return Ok(()) };
    let Some(_disks) = context.claims.try_claim(node.host(), Aspect::Disks) else { return Ok(()) };
    // No datanode can tell a new disk from the empty mount point of a disk that it has never used.
    let file = node.data_directory().join("DATANODE");
    let identity = String::from_utf8_lossy(&node.disk().device(&file).inspect(&file).unwrap_or_default()).into_owned();
    let mut used = node.volumes();
    used.retain(|path| identity.contains(&format!("volume {}\n", path.display())));
    let Some(volume) = context.random.pick(&used).cloned() else { return Ok(()) };
    mount_late(context, &node, &[volume], context.hold()).await
}

/// Restarts a datanode without the disks of `volumes`, and mounts them once `meanwhile` has returned its result.
///
/// # Errors
/// Fails if the datanode has written to an empty mount point.
pub async fn mount_late<T>(
    context: &Context,
    node: &Node,
    volumes: &[PathBuf],
    meanwhile: impl Future<Output = T>,
) -> Result<T> {
    let devices: Vec<Device> = volumes.iter().map(|volume| node.disk().device(volume)).collect();
    let process = context.claims.claim_process(node.host()).await;
    context.record("late mount", format_args!("{volumes:?} of {node}"));
    node.power_off();
    devices.iter().for_each(|device| device.set_mounted(false));
    context.start(node);
    drop(process);
    let result = meanwhile.await;
    let mut written = volumes.iter().flat_map(|volume| node.disk().device(volume).files());
    let stray = written.find(|file| volumes.iter().any(|volume| file.starts_with(volume)));
    tracing::info!("mounting {volumes:?} of {node}");
    devices.iter().for_each(|device| device.set_mounted(true));
    ensure!(stray.is_none(), "{node} has written {stray:?} to an empty mount point");
    Ok(result)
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
    if fault == Fault::Hung && context.random.chance(0.5) {
        // Few faults would otherwise last until a datanode takes the disk out of use.
        context.sleep(node.settings().datanode.disk_timeout.duration()).await;
    }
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
