//! A cluster whose machines run several datanodes grows from one machine to three, and then loses the first.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ozone_client::proto::scm::v1::FailureLevel;
use tokio::time::sleep;

use super::probe::Bucket;
use super::steps::within;
use super::upkeep::{WORK, container, overview, put};
use crate::cluster::Cluster;
use crate::faults::Context;
use crate::plan::Plan;

const DEAD_AFTER: Duration = Duration::from_secs(20);
const HOST_DEAD_AFTER: Duration = Duration::from_secs(90);
/// The size of an object that is striped, and of one that is stored as replicas.
const LENGTHS: [u64; 2] = [1_200_000, 3000];

pub fn plan(plan: &mut Plan) {
    super::basic(plan);
    (plan.datanodes, plan.volumes, plan.machines) = (5, 1, vec![1, 1, 1, 1, 1, 2, 2, 3, 3, 4, 4]);
    plan.set("scm.dead_after", DEAD_AFTER.as_secs());
    plan.set("scm.rack_dead_after", HOST_DEAD_AFTER.as_secs());
}

/// Waits until nothing has to move, and the stored data survives a failure of `level` and of no wider one.
async fn expect_level(cluster: &Cluster, level: FailureLevel) -> Result<()> {
    within(2 * WORK, "reach the expected tolerance", async || {
        let status = overview(cluster).await?;
        let tolerance = status.tolerance.context("the overview has no tolerance")?;
        let survives = tolerance.stored.and_then(|stored| stored.survives).context("no data is stored")?;
        ensure!(status.is_checked && tolerance.spreading.is_none(), "{:?} is left to move", tolerance.spreading);
        ensure!(survives.level() == level, "the data survives {survives:?} instead of {level:?}");
        Ok(())
    })
    .await
}

pub async fn grow_and_lose_a_host(context: &Context) -> Result<()> {
    let (cluster, first_host) = (&context.cluster, context.cluster.datanodes());
    let (mut buckets, mut objects) = (Vec::new(), Vec::new());
    for replication in ["rs-3-2-1024k", "TWO"] {
        buckets.push(Bucket::create(cluster, replication).await?);
    }
    let mut write = async || {
        for (bucket, length) in buckets.iter().flat_map(|bucket| LENGTHS.map(|length| (bucket, length))) {
            objects.push((bucket, put(cluster, bucket, length).await?));
        }
        anyhow::Ok(objects[1].1.1)
    };
    let add_host = async || {
        (0..2).for_each(|_| drop(cluster.add_datanode(0)));
        sleep(Duration::from_secs(15)).await;
    };
    write().await?;
    expect_level(cluster, FailureLevel::Disk).await?;
    for level in [FailureLevel::Disk, FailureLevel::Host] {
        add_host().await;
        write().await?;
        expect_level(cluster, level).await?;
    }

    context.await_recovery().await?;
    first_host.iter().for_each(|node| cluster.retire(node));
    let deadline = tokio::time::Instant::now() + HOST_DEAD_AFTER;
    sleep(2 * DEAD_AFTER).await;
    let small = write().await?;
    let epoch = container(cluster, small).await?.epoch;
    let repair = overview(cluster).await?.repair.context("nothing is under-replicated")?;
    ensure!(repair.rack_wait_ms.is_some(), "repair does not wait for the host");
    tokio::time::sleep_until(deadline).await;
    within(WORK, "repair onto the other hosts", async || {
        ensure!(container(cluster, small).await?.epoch > epoch, "container {small} still has its lost member");
        Ok(())
    })
    .await?;

    add_host().await;
    expect_level(cluster, FailureLevel::Host).await?;
    context.await_recovery().await?;
    for (bucket, (content, _)) in &objects {
        bucket.get(cluster.admin(), *content).await?;
    }
    for bucket in &buckets {
        bucket.delete(cluster).await?;
    }
    Ok(())
}
