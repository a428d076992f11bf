//! Scenarios in which a packed container cannot simply be repacked: the disks are full, or shards are lost.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ozone_client::proto::{om::v1 as om, scm::v1 as scm};

use super::probe::{Bucket, call, key};
use super::steps::{wait, within};
use super::upkeep::{WORK, close, container, overview, put};
use crate::checks;
use crate::cluster::{Cluster, Node};
use crate::disk::{Device, Fault};
use crate::faults::damage::Backup;
use crate::faults::rollback::lose_scm_state;
use crate::faults::{Context, admin};
use crate::plan::Plan;
use crate::workload::content::Content;

const MIB: u64 = 1 << 20;
const OBJECT_BYTES: u64 = 200_000;

pub fn plan(plan: &mut Plan) {
    (plan.volumes, plan.duration) = (1, Duration::from_secs(30));
    // These runs are long, and idle managers would take much of their CPU time.
    (plan.oms, plan.scms) = (1, 1);
    // The grants end first. Their unused block IDs would count as deleted, and make the packed container sparse.
    plan.set("scm.pack_after", "100s");
    plan.set("scm.open_containers", 1);
    plan.set("scm.dead_after", "20s");
    // The reserve is too small for a shard, as it is with the default sizes.
    plan.set("datanode.reserved", "1MiB");
    plan.set("scm.min_free_space", "1MiB");
}

/// The objects of one packed container.
struct Packed {
    bucket: Bucket,
    /// The original container.
    source: u64,
    objects: Vec<Content>,
}

impl Packed {
    async fn write(cluster: &Cluster, count: usize) -> Result<Self> {
        let bucket = Bucket::create(cluster, "rs-3-2-1024k").await?;
        let (first, source) = put(cluster, &bucket, OBJECT_BYTES).await?;
        let mut objects = vec![first];
        while objects.len() < count {
            let (content, id) = put(cluster, &bucket, OBJECT_BYTES).await?;
            ensure!(id == source, "an object is in container {id} instead of {source}");
            objects.push(content);
        }
        close(cluster, source).await?;
        await_deletion(cluster, source, 4 * WORK).await?;
        Ok(Self { bucket, source, objects })
    }

    /// Returns the packed container that stores the objects now.
    async fn location(&self, cluster: &Cluster) -> Result<scm::ContainerInfo> {
        Ok(*container(cluster, self.source).await?.packed.context("the container is not packed")?)
    }

    /// Deletes all objects except the first `kept`.
    async fn truncate(&mut self, cluster: &Cluster, kept: usize) -> Result<()> {
        let keys = self.objects.drain(kept..).map(|content| key(content).into()).collect();
        let request = om::DeleteKeys { bucket: self.bucket.address(), keys, ..Default::default() };
        cluster.admin().delete_keys(&call(), request).await?;
        Ok(())
    }

    async fn verify(&self, cluster: &Cluster) -> Result<()> {
        for content in &self.objects {
            self.bucket.get(cluster.admin(), *content).await?;
        }
        Ok(())
    }
}

async fn await_deletion(cluster: &Cluster, id: u64, limit: Duration) -> Result<()> {
    within(limit, "delete a container", async || {
        let state = container(cluster, id).await?.state;
        ensure!(state == "DELETED", "container {id} is {state}");
        Ok(())
    })
    .await
}

/// Returns the members of a container, in the order of their shards.
fn members(cluster: &Cluster, info: &scm::ContainerInfo) -> Vec<Node> {
    let node_at = |host: &str| cluster.datanodes().into_iter().find(|node| node.host().ip().to_string() == host);
    info.members.iter().filter_map(|member| node_at(&member.host)).collect()
}

async fn await_obstacle(cluster: &Cluster, expected: Option<&str>) -> Result<()> {
    within(4 * WORK, "report what blocks the repacking", async || {
        let obstacles = overview(cluster).await?.repack_obstacles;
        let matches = expected.map_or(obstacles.is_empty(), |text| obstacles.iter().any(|it| it.contains(text)));
        ensure!(matches, "the status reports {obstacles:?} instead of {expected:?}");
        Ok(())
    })
    .await
}

/// Objects fill all five datanodes. Deleting half of the packed ones lets writes resume. Other files then take the last
/// space and a datanode stops, so the status says why nothing is repacked. Deleting the rest still frees their space.
pub async fn full_disks(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let mut packed = Packed::write(cluster, 40).await?;
    let disk_of = |node: &Node| node.disk().device(&node.volumes()[0]);
    let devices: Vec<Device> = cluster.datanodes().iter().map(disk_of).collect();
    let used = || devices.iter().map(Device::used).sum::<u64>();
    // The erasure code stores five thirds of the data.
    let stored = |objects: u64| objects * OBJECT_BYTES * 5 / 3;
    devices.iter().for_each(|device| device.inject(Fault::Full { available: 9 * MIB }));
    let (filler, mut written) = (Bucket::create(cluster, "rs-3-2-1024k").await?, 0);
    let fill = async || put(cluster, &filler, 1_100_000).await;
    wait(2).await;
    while fill().await.is_ok() {
        written += 1;
        ensure!(written < 50, "the disks do not fill up");
        wait(2).await;
    }

    let (before, first) = (used(), packed.location(cluster).await?);
    packed.truncate(cluster, 20).await?;
    await_deletion(cluster, first.id, 2 * WORK).await.context("after deleting half of the objects")?;
    ensure!(used() + stored(20) * 3 / 4 < before, "the disks hold {} of {before} bytes", used());
    within(WORK, "resume writes", &fill).await?;
    packed.verify(cluster).await?;

    devices.iter().for_each(|device| device.inject(Fault::Full { available: 0 }));
    packed.truncate(cluster, 10).await?;
    await_obstacle(cluster, Some("MiB of free space")).await?;
    let second = packed.location(cluster).await?;
    let stopped = members(cluster, &second).remove(context.random.below(5) as usize);
    stopped.power_off();
    await_obstacle(cluster, Some("a shard is missing")).await?;
    packed.verify(cluster).await?;

    let before = used();
    packed.truncate(cluster, 0).await?;
    await_deletion(cluster, second.id, 2 * WORK).await.context("after deleting all objects")?;
    ensure!(used() + stored(20) / 2 < before, "the disks hold {} of {before} bytes", used());
    await_obstacle(cluster, None).await?;
    devices.iter().for_each(Device::heal);
    stopped.start();
    context.await_recovery().await?;
    // The SCM refuses writes until the next heartbeats tell it of the space.
    within(WORK, "report the free space", async || {
        let nodes = cluster.admin().scm()?.list_nodes(&call(), scm::ListNodes::default()).await?.nodes;
        ensure!(nodes.iter().flat_map(|node| &node.volumes).all(|volume| volume.available > 9 * MIB), "a disk is full");
        Ok(())
    })
    .await?;
    filler.delete(cluster).await?;
    packed.bucket.delete(cluster).await
}

/// The SCM returns to a state from before a packed container was emptied. The operator prunes that container.
pub async fn emptied_after_copy(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let mut packed = Packed::write(cluster, 8).await?;
    let (id, older) = (packed.location(cluster).await?.id, Vec::from_iter(cluster.scms().iter().map(Backup::of)));
    packed.truncate(cluster, 0).await?;
    await_deletion(cluster, id, 2 * WORK).await?;
    wait(3).await;
    lose_scm_state(context, &older).await?;
    await_deletion(cluster, id, WORK).await?;
    packed.bucket.delete(cluster).await
}

/// Three of five datanodes are lost for good, with a packed container and an open one. The commands of the manual keep
/// the objects that are still readable, and leave a healthy cluster.
pub async fn lost_for_good(context: &Context) -> Result<()> {
    let (cluster, scm) = (&context.cluster, context.cluster.admin().scm()?);
    let mut packed = Packed::write(cluster, 12).await?;
    let accept = async |id| scm.accept_container_loss(&call(), scm::AcceptContainerLoss { containers: vec![id] }).await;
    let single = Bucket::create(cluster, "ONE").await?;
    let (unprotected, open) = put(cluster, &single, 3000).await?;
    wait(3).await;
    let (holder, first) = (single.holders(cluster, unprotected).await?, packed.location(cluster).await?);
    ensure!(accept(first.id).await.is_err(), "the loss of an intact container was accepted");
    let mut lost = members(cluster, &first);
    let survivors = Vec::from_iter(lost.iter().filter(|node| !holder.contains(node)).take(2).cloned());
    lost.retain(|node| !survivors.contains(node));
    let mut ids = Vec::new();
    for node in &lost {
        ids.push(admin::id_of(&admin::datanode(cluster, node).await?));
    }
    for node in &lost {
        cluster.retire(node);
    }
    wait(30).await;
    ensure!(accept(first.id).await.is_err(), "the loss was accepted although the datanodes may return");
    for datanode in ids {
        scm.remove_node(&call(), scm::RemoveNode { datanode, force: true, ..Default::default() }).await?;
        cluster.add_datanode(0);
    }

    let (mut readable, mut unreadable) = (Vec::new(), Vec::new());
    for content in std::mem::take(&mut packed.objects) {
        match packed.bucket.get(cluster.admin(), content).await {
            Ok(()) => readable.push(content),
            Err(_) => unreadable.push(content),
        }
    }
    ensure!(!readable.is_empty() && !unreadable.is_empty(), "{} objects are readable", readable.len());
    packed.objects = [&readable[..], &unreadable].concat();
    packed.truncate(cluster, readable.len()).await?;
    single.delete(cluster).await?;
    accept(packed.source).await?;
    await_deletion(cluster, first.id, 2 * WORK).await?;
    checks::prune(cluster).await?;
    await_deletion(cluster, open, WORK).await?;
    context.await_recovery().await?;
    // The objects have their redundancy again.
    survivors.iter().for_each(Node::kill);
    packed.verify(cluster).await?;
    survivors.iter().for_each(Node::start);
    context.await_recovery().await?;
    packed.bucket.delete(cluster).await
}
