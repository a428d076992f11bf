//! Faults that destroy data on one node: lying syncs, bit rot, lost disks, wiped nodes and older copies.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;

use super::budget::Permit;
use super::claims::{Aspect, Claim};
use super::{Context, Tier, admin, disk};
use crate::cluster::Node;
use crate::disk::{Device, Fault, Image};

/// A node that may be damaged until this value is dropped.
pub struct Victim<'a> {
    /// The node.
    pub node: Node,
    context: &'a Context,
    _claims: [Claim; 2],
    _permit: Permit<'a>,
}

/// The contents of a node's disks at one instant, like the snapshot of a virtual machine.
pub struct Backup(Vec<(Device, Image)>);

impl Backup {
    /// Copies all disks of a node.
    pub fn of(node: &Node) -> Self {
        Self::of_devices(disk::devices(node))
    }

    fn of_devices(devices: Vec<Device>) -> Self {
        Self(devices.into_iter().map(|device| (device.clone(), device.save())).collect())
    }

    /// Puts the copy back. The node must be powered off.
    pub fn restore(&self) {
        self.0.iter().for_each(|(device, image)| device.restore(image));
    }

    /// Writes the copy to the disks of another node, which must be powered off.
    pub fn restore_to(&self, node: &Node) {
        self.0.iter().for_each(|(device, image)| node.disk().device(device.mount_point()).restore(image));
    }
}

impl<'a> Victim<'a> {
    /// Reserves `node` for damage, unless its tier could not survive that now.
    pub fn new(context: &'a Context, node: &Node) -> Option<Self> {
        // A smaller group has no quorum without the damaged member.
        if Tier::of(node).nodes(&context.cluster).len() < 3 {
            return None;
        }
        let claim = |aspect| context.claims.try_claim(node.host(), aspect);
        let _claims = [claim(Aspect::Identity)?, claim(Aspect::Disks)?];
        Some(Self { node: node.clone(), context, _claims, _permit: context.budget.take(node)? })
    }

    /// Makes the node's disks acknowledge syncs that they do not perform, and cuts the power after `duration`.
    ///
    /// # Errors
    /// Fails if the other members of a manager's group make no progress.
    pub async fn lie_about_syncs(self, duration: Duration) -> Result<()> {
        // After another fault's power loss, the node must not start without the wait in `restart_after`.
        let process = self.context.claims.claim_process(self.node.host()).await;
        self.context.record("lying sync", &self.node);
        let devices = disk::devices(&self.node);
        devices.iter().for_each(|device| device.inject(Fault::LyingSync));
        self.context.sleep(duration).await;
        self.restart_after(process, || devices.iter().for_each(Device::heal)).await
    }

    /// Starts the node on a copy of its disks that is older by `age`. `only_one_disk` spares its other disks.
    ///
    /// # Errors
    /// Fails if the other members of a manager's group make no progress.
    pub async fn restore_older_copy(self, age: Duration, only_one_disk: bool) -> Result<()> {
        let mut devices = disk::devices(&self.node);
        self.context.random.shuffle(&mut devices);
        devices.truncate(if only_one_disk { 1 } else { usize::MAX });
        tracing::info!("copying {} disks of {}", devices.len(), self.node);
        let backup = Backup::of_devices(devices);
        self.context.sleep(age).await;
        self.context.record("older copy", &self.node);
        self.while_off(|| backup.restore()).await
    }

    /// Empties all disks of the node, and starts it again after `outage`.
    pub async fn wipe(self, outage: Duration) {
        let _process = self.context.claims.claim_process(self.node.host()).await;
        self.context.record("wipe", &self.node);
        erase(self.context, &self.node);
        self.context.sleep(outage).await;
        self.context.start(&self.node);
    }

    /// Corrupts up to `count` random places of the data that the node stores.
    ///
    /// # Errors
    /// Fails if the other members of a manager's group make no progress.
    pub async fn rot(self, count: u64) -> Result<()> {
        let (context, node) = (self.context, self.node.clone());
        let corrupt = || {
            let is_datanode = Tier::of(&node) == Tier::Datanodes;
            let directories = if is_datanode { node.volumes() } else { vec![node.data_directory()] };
            let in_directory = |directory: &std::path::PathBuf| {
                let mut files = node.disk().device(directory).files();
                files.retain(|file| file.starts_with(directory));
                files
            };
            let files: Vec<_> = directories.iter().flat_map(in_directory).collect();
            for file in (0..count).filter_map(|_| context.random.pick(&files)) {
                let (device, is_flip) = (node.disk().device(file), context.random.chance(0.7));
                let damage = if is_flip { Device::flip_bit } else { Device::lose_sector };
                if damage(&device, file, context.cluster.damage_log()) {
                    context.budget.set_latent(&node, true);
                    let fault = if is_flip { "flipped bit" } else { "unreadable sector" };
                    context.record(fault, format_args!("{} of {node}", file.display()));
                }
            }
        };
        if Tier::of(&node) == Tier::Datanodes {
            corrupt();
            return Ok(());
        }
        // Corruption in the last frame of a Raft log looks like a torn write, so it has the effect of an older copy.
        self.while_off(corrupt).await
    }

    /// Cuts the node's power, runs `change`, and starts the node again.
    async fn while_off(self, change: impl FnOnce()) -> Result<()> {
        let process = self.context.claims.claim_process(self.node.host()).await;
        self.restart_after(process, change).await
    }

    async fn restart_after(self, _process: Claim, change: impl FnOnce()) -> Result<()> {
        let (context, node) = (self.context, &self.node);
        node.power_off();
        change();
        if Tier::of(node) != Tier::Datanodes {
            await_other_members(context, node).await?;
        }
        context.sleep(context.duration() / 4).await;
        context.start(node);
        Ok(())
    }
}

/// Waits until the other members have every entry that the stopped member `node` may have acknowledged.
///
/// Otherwise `node` could forget an entry and form a majority with a member that never saw it, while the only member
/// that has it is unreachable. The documentation of consensus excludes that case.
async fn await_other_members(context: &Context, node: &Node) -> Result<()> {
    let describe_others = || async {
        let mut others = Tier::of(node).nodes(&context.cluster);
        others.retain(|other| other != node);
        try_join_all(others.iter().map(|other| admin::describe(&context.cluster, other))).await
    };
    let groups = context.persist("reach the other members", describe_others).await?;
    let last = groups.iter().map(|group| group.last).max().unwrap_or(0);
    let have_caught_up = || async {
        let groups = describe_others().await?;
        // A new leader may have replaced the last entries with fewer.
        let has_all = |group: &ozone_client::proto::consensus::v1::Group| {
            group.applied >= last || groups.iter().all(|other| other.last == group.applied)
        };
        ensure!(groups.iter().all(has_all), "not all members have applied entry {last}");
        Ok(())
    };
    context.persist("let the other members catch up", have_caught_up).await
}

/// Powers a node off and empties its disks.
pub(super) fn erase(context: &Context, node: &Node) {
    node.wipe();
    context.budget.spend(node);
    context.budget.set_latent(node, false);
}

/// Reserves a random node for damage, if the budget allows any.
pub(super) async fn choose_victim(context: &Context) -> Option<Victim<'_>> {
    context.candidates().await.iter().find_map(|node| Victim::new(context, node))
}

pub(super) async fn random_lying_sync(context: &Context) -> Result<()> {
    let Some(victim) = choose_victim(context).await else { return Ok(()) };
    victim.lie_about_syncs(context.duration() + Duration::from_secs(2)).await
}

pub(super) async fn random_older_copy(context: &Context) -> Result<()> {
    let Some(victim) = choose_victim(context).await else { return Ok(()) };
    victim.restore_older_copy(context.duration() + Duration::from_secs(2), context.random.chance(0.3)).await
}

pub(super) async fn random_wipe(context: &Context) -> Result<()> {
    if let Some(victim) = choose_victim(context).await {
        victim.wipe(context.duration()).await;
    }
    Ok(())
}

pub(super) async fn random_rot(context: &Context) -> Result<()> {
    let Some(victim) = choose_victim(context).await else { return Ok(()) };
    victim.rot(context.random.log_range(1..=10)).await
}

/// Fails a disk volume for good, and puts an empty disk in its place.
pub(super) async fn random_lost_disk(context: &Context) -> Result<()> {
    let mut datanodes = context.cluster.datanodes();
    context.random.shuffle(&mut datanodes);
    let Some(victim) = datanodes.iter().find_map(|node| Victim::new(context, node)) else { return Ok(()) };
    let Some(volume) = context.random.pick(&victim.node.volumes()).cloned() else { return Ok(()) };
    let device = victim.node.disk().device(&volume);
    context.record("lost disk", format_args!("{} of {}", volume.display(), victim.node));
    device.inject(Fault::Failed);
    context.hold().await;
    let replace = || {
        device.heal();
        device.wipe();
    };
    victim.while_off(replace).await
}
