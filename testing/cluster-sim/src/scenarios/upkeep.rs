//! Scenarios for the background work on stored data: repair, scans, and the removal of deleted bytes.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ozone_client::proto::om::v1 as om;
use ozone_client::proto::scm::v1 as scm;
use ozone_common::id::BlockId;
use tokio::time::sleep;

use super::probe::{Bucket, call, key};
use super::steps::{wait, within};
use crate::cluster::{Cluster, Node};
use crate::faults::{Context, admin};
use crate::plan::Plan;
use crate::workload::content::Content;

const DEAD_AFTER: Duration = Duration::from_secs(30);
const RACK_DEAD_AFTER: Duration = Duration::from_secs(240);
const SCAN_INTERVAL: Duration = Duration::from_secs(60);
/// The value of `scm.repack_after` and `datanode.compact_after`.
const REWRITE_AFTER: Duration = Duration::from_secs(60);
/// The time for a small container to be closed, copied or packed.
pub const WORK: Duration = Duration::from_secs(45);

pub fn plan_racks(plan: &mut Plan) {
    (plan.datanodes, plan.racks, plan.volumes, plan.duration) = (9, 3, 1, RACK_DEAD_AFTER);
    plan.set("scm.dead_after", DEAD_AFTER.as_secs());
    plan.set("scm.rack_dead_after", RACK_DEAD_AFTER.as_secs());
}

pub fn plan_scans(plan: &mut Plan) {
    plan.duration = 2 * SCAN_INTERVAL;
    plan.set("datanode.scan_interval", SCAN_INTERVAL.as_secs());
}

pub fn plan_rewrites(plan: &mut Plan) {
    plan.duration = 5 * REWRITE_AFTER;
    // The grants end first. Their unused block IDs would count as deleted, and make the packed container sparse.
    plan.set("scm.pack_after", "100s");
    plan.set("scm.repack_after", REWRITE_AFTER.as_secs());
    plan.set("datanode.compact_after", REWRITE_AFTER.as_secs());
}

/// Writes an object, and returns it with the ID of its container.
pub async fn put(cluster: &Cluster, bucket: &Bucket, length: u64) -> Result<(Content, u64)> {
    let content = Content { seed: cluster.random().next_u64(), length };
    bucket.put(cluster.admin(), content).await?;
    let found = bucket.lookup(cluster.admin(), key(content)).await?;
    let block = found.blocks.first().and_then(|located| BlockId::new(located.block.as_ref()?.id));
    Ok((content, block.context("the object has no block")?.container().get()))
}

/// Writes objects until the container of the first is large enough to be packed. Returns that container, and each
/// object with its container.
pub async fn fill_small_container(cluster: &Cluster, bucket: &Bucket) -> Result<(u64, Vec<(Content, u64)>)> {
    let mut objects = vec![put(cluster, bucket, 120_000).await?];
    let source = objects[0].1;
    // Writes take turns among the open containers, and a container is packed only if it holds 1 MiB.
    while objects.iter().filter(|(_, container)| *container == source).count() < 12 {
        ensure!(objects.len() < 200, "container {source} gets no more blocks");
        objects.push(put(cluster, bucket, 120_000).await?);
    }
    Ok((source, objects))
}

pub async fn container(cluster: &Cluster, id: u64) -> Result<scm::ContainerInfo> {
    let mut list = cluster.admin().scm()?.get_containers(&call(), scm::GetContainers { containers: vec![id] }).await?;
    list.containers.pop().with_context(|| format!("the SCM has no container {id}"))
}

/// Closes a container, and waits until it is no longer open or closing.
pub async fn close(cluster: &Cluster, id: u64) -> Result<()> {
    cluster.admin().scm()?.close_containers(&call(), scm::CloseContainers { containers: vec![id] }).await?;
    within(WORK, "close a container", async || {
        let state = container(cluster, id).await?.state;
        ensure!(state != "OPEN" && state != "CLOSING", "container {id} is {state}");
        Ok(())
    })
    .await
}

/// Returns the running datanodes that have reported a replica of a container.
async fn holders(cluster: &Cluster, id: u64) -> Result<Vec<Node>> {
    let replicas = container(cluster, id).await?.replicas;
    let hosts = Vec::from_iter(replicas.into_iter().filter_map(|replica| Some(replica.address?.host)));
    let mut nodes = cluster.datanodes();
    nodes.retain(|node| node.is_running() && hosts.contains(&node.host().ip().to_string()));
    Ok(nodes)
}

async fn expect_holders(cluster: &Cluster, ids: &[u64], expected: usize) -> Result<()> {
    for id in ids {
        let count = holders(cluster, *id).await?.len();
        ensure!(count == expected, "container {id} has {count} replicas on running datanodes instead of {expected}");
    }
    Ok(())
}

pub async fn overview(cluster: &Cluster) -> Result<scm::Overview> {
    Ok(cluster.admin().scm()?.get_overview(&call(), scm::GetOverview {}).await?)
}

/// Writes closed containers with one replica in each rack, and then powers off the datanodes of one rack.
async fn lose_rack(context: &Context) -> Result<(Bucket, Vec<u64>, Vec<Node>)> {
    let cluster = &context.cluster;
    let (bucket, mut ids) = (Bucket::create(cluster, "THREE").await?, Vec::new());
    for _ in 0..4 {
        let (_, id) = put(cluster, &bucket, 3000).await?;
        close(cluster, id).await?;
        ids.push(id);
    }
    context.await_recovery().await?;
    let (rack, mut nodes) = (context.random.below(3) as u32, cluster.datanodes());
    nodes.retain(|node| node.rack() == rack);
    nodes.iter().for_each(Node::power_off);
    Ok((bucket, ids, nodes))
}

/// A rack is offline for six times `scm.dead_after`, and returns slowly. No closed container is copied.
pub async fn rack_briefly_offline(context: &Context) -> Result<()> {
    let (cluster, (bucket, ids, offline)) = (&context.cluster, lose_rack(context).await?);
    sleep(6 * DEAD_AFTER).await;
    expect_holders(cluster, &ids, 2).await?;
    let status = overview(cluster).await?;
    let waits = Vec::from_iter(status.repair_waits.iter().map(|wait| wait.reason.as_str()));
    let wait_left = status.repair.and_then(|repair| repair.rack_wait_ms).map(Duration::from_millis);
    ensure!(waits.contains(&"RACK_OFFLINE"), "the status does not name the rack: {waits:?}");
    ensure!(wait_left.is_some_and(|left| left <= RACK_DEAD_AFTER - 6 * DEAD_AFTER), "repair waits for {wait_left:?}");
    for node in offline {
        node.start();
        wait(10).await;
    }
    context.await_recovery().await?;
    for id in ids {
        ensure!(container(cluster, id).await?.epoch == 1, "the members of container {id} have changed");
    }
    bucket.delete(cluster).await
}

/// A rack stays offline. A container that is down to one replica gets a second one at once, and all containers are
/// repaired after `scm.rack_dead_after`.
pub async fn rack_stays_offline(context: &Context) -> Result<()> {
    let (cluster, (bucket, ids, offline)) = (&context.cluster, lose_rack(context).await?);
    let deadline = tokio::time::Instant::now() + RACK_DEAD_AFTER;
    let second = holders(cluster, ids[0]).await?.pop().context("the container has no replica")?;
    second.power_off();
    within(DEAD_AFTER + WORK, "copy the last replica", async || expect_holders(cluster, &ids[..1], 2).await).await?;
    tokio::time::sleep_until(deadline - DEAD_AFTER).await;
    expect_holders(cluster, &ids, 2).await.context("while repair waits for the rack")?;
    within(DEAD_AFTER + WORK, "replace the rack", async || expect_holders(cluster, &ids, 3).await).await?;
    offline.iter().chain([&second]).for_each(Node::start);
    context.await_recovery().await?;
    bucket.delete(cluster).await
}

/// A byte of an open container rots, and no client reads it. The scan finds it within its interval.
pub async fn rot_in_open_container(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let bucket = Bucket::create(cluster, "THREE").await?;
    let (content, id) = put(cluster, &bucket, 100_000).await?;
    let node = holders_of(cluster, content)?.pop().context("no datanode stores the object")?;
    let (path, position) = find(&node, content)?.context("the object has moved")?;
    let file = node.env().disk.open(&path, false)?;
    file.write_all_at(&mut [std::io::IoSlice::new(&[!content.bytes(0..1)[0]])], position)?;
    file.sync_data()?;
    drop(file);
    ensure!(container(cluster, id).await?.state == "OPEN", "container {id} has closed too early");
    within(SCAN_INTERVAL + Duration::from_secs(5), "find the corrupt block", async || {
        ensure!(admin::datanode(cluster, &node).await?.corrupt_blocks > 0, "{node} has reported no corrupt block");
        Ok(())
    })
    .await?;
    within(2 * WORK, "replace the corrupt replica", async || {
        ensure!(holders_of(cluster, content)?.len() == 3, "too few datanodes store the object");
        Ok(())
    })
    .await?;
    context.await_recovery().await?;
    ensure!(disks_behind(cluster).await? == 0, "a scan is reported as behind");
    bucket.get(cluster.admin(), content).await?;

    // At this rate, the object alone takes longer than the interval and its tolerance.
    let slow = holders_of(cluster, content)?.remove(0);
    slow.set("datanode.scan_bandwidth", 512);
    slow.set("datanode.scan_interval", "1s");
    slow.stop().await;
    slow.start();
    within(WORK, "report a scan that is too slow", async || {
        ensure!(disks_behind(cluster).await? > 0, "no scan is reported as behind");
        Ok(())
    })
    .await?;
    slow.set("datanode.scan_bandwidth", "10MiB");
    slow.set("datanode.scan_interval", SCAN_INTERVAL.as_secs());
    slow.stop().await;
    slow.start();
    context.await_recovery().await?;
    bucket.delete(cluster).await
}

async fn disks_behind(cluster: &Cluster) -> Result<usize> {
    Ok(overview(cluster).await?.nodes.iter().flat_map(|node| &node.volumes).filter(|disk| disk.scan_behind).count())
}

/// Returns the segment file and the position at which a datanode stores the first bytes of an object.
fn find(node: &Node, content: Content) -> Result<Option<(std::path::PathBuf, u64)>> {
    let start = content.bytes(0..32);
    for device in node.volumes().iter().map(|volume| node.disk().device(volume)) {
        for path in device.files().into_iter().filter(|path| path.extension().is_some_and(|it| it == "small")) {
            if let Some(position) = device.inspect(&path)?.windows(start.len()).position(|window| window == start) {
                return Ok(Some((path, position as u64)));
            }
        }
    }
    Ok(None)
}

/// Returns the datanodes whose files contain a small object.
fn holders_of(cluster: &Cluster, content: Content) -> Result<Vec<Node>> {
    let holder = |node: Node| find(&node, content).map(|found| found.map(|_| node)).transpose();
    cluster.datanodes().into_iter().filter_map(holder).collect()
}

/// One of many objects is deleted from a packed container, and one from an open replicated container. Their bytes leave
/// all disks in time, although they free little space.
pub async fn deleted_bytes_leave(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let (coded, replicated) = (Bucket::create(cluster, "rs-3-2-1024k").await?, Bucket::create(cluster, "THREE").await?);
    let (source, written) = fill_small_container(cluster, &coded).await?;
    let packed = written[0].0;
    let mut objects = Vec::from_iter(written.into_iter().map(|object| (&coded, object)));
    for _ in 0..2 {
        objects.push((&replicated, put(cluster, &replicated, 3000).await?));
    }
    close(cluster, source).await?;
    within(4 * WORK, "pack the container", async || {
        let state = container(cluster, source).await?.state;
        ensure!(state == "DELETED", "container {source} is {state}");
        Ok(())
    })
    .await?;
    let deleted =
        [(&coded, packed), objects.pop().map(|(bucket, (content, _))| (bucket, content)).context("no object")?];
    for (bucket, content) in deleted {
        ensure!(!holders_of(cluster, content)?.is_empty(), "{} is on no disk", key(content));
        let request = om::DeleteKey { bucket: bucket.address(), key: key(content).into(), ..Default::default() };
        cluster.admin().delete_key(&call(), request).await?;
    }
    // The OM keeps a deleted block for running reads, and so does a datanode with a rewritten segment.
    let read_grace = Duration::from_secs(60);
    sleep(read_grace + REWRITE_AFTER + read_grace + WORK).await;
    for (_, content) in deleted {
        let holders = Vec::from_iter(holders_of(cluster, content)?.iter().map(Node::to_string));
        ensure!(holders.is_empty(), "the bytes of the deleted {} are still on {holders:?}", key(content));
    }
    for (bucket, (content, _)) in &objects[1..] {
        bucket.get(cluster.admin(), *content).await?;
    }
    coded.delete(cluster).await?;
    replicated.delete(cluster).await
}
