//! Scenarios for the gateways' workers: conversions, the re-encoding of replicated blocks, and lifecycle transitions.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ozone_client::proto::om::v1::lifecycle::{Rule, Transition};
use ozone_client::proto::om::v1::{self as om, ConversionState};
use ozone_common::ErrorCode;
use ozone_common::config::ByteSize;
use ozone_common::replication::Replication;
use prost::Message;

use super::idle_cost::no_workload;
use super::probe::{Bucket, call, key};
use super::steps::{RESTART, members, restart, wait, within};
use super::upkeep::put;
use crate::checks::{has_fallback_blocks, versions};
use crate::cluster::{Cluster, Group, Node};
use crate::faults::Context;
use crate::plan::Plan;
use crate::workload::content::Content;
use crate::workload::{self, WorkerPlan};
use crate::{metrics, report};

/// The time in which a few objects are rewritten, including the expiry of a lease or the delay after a failure.
const REWRITE: Duration = Duration::from_secs(240);
/// The length of an object that is written as shards.
const LARGE: u64 = 1_200_000;
const CODE: &str = "EC/rs-3-2-512k";

/// Plans the smallest cluster that can write shards.
pub fn plan(plan: &mut Plan) {
    super::basic(plan);
    (plan.oms, plan.scms, plan.volumes) = (1, 1, 1);
}

/// Runs one worker and no clients.
pub fn one_worker(workload: &mut workload::Plan) {
    no_workload(workload);
    workload.workers = WorkerPlan { count: 1, bandwidth: ByteSize::mib(1), kills: 0 };
}

/// Buckets are converted under clients while workers, the OM's leader and a datanode die. Right after a last rewrite,
/// all datanodes lose power.
pub async fn conversion_under_crashes(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let (bucket, objects) = versioned_bucket(cluster, "ONE", &[3000, 200_000, LARGE]).await?;
    let before = describe(cluster, &bucket).await?;
    let request = om::StartConversion { bucket: bucket.address(), replication: CODE.into(), ..Default::default() };
    cluster.admin().start_conversion(&call(), request).await?;
    within(REWRITE, "kill a worker", async || {
        ensure!(report::counted("objects: workers killed") > 0, "no object has been rewritten");
        Ok(())
    })
    .await?;
    let datanode = context.random.pick(&cluster.datanodes()).context("there is no datanode")?.clone();
    for node in [members(context, Group::Om).await?.0, datanode] {
        node.kill();
        wait(2).await;
        restart(cluster, &node).await?;
    }
    within(REWRITE, "finish the conversion", async || {
        let work = work(cluster, &bucket).await?;
        ensure!(work.conversion() == ConversionState::Done, "{work:?}");
        Ok(())
    })
    .await?;
    let expected = Vec::from_iter(before.into_iter().map(|info| om::KeyInfo { replication: CODE.into(), ..info }));
    let after = describe(cluster, &bucket).await?;
    ensure!(after == expected, "I2: the versions are {after:?} instead of {expected:?}");

    // The time of a worker's commit is unknown, but this rewrite copies the data in the same way.
    let address = bucket.address().unwrap_or_default();
    cluster.admin().rewrite_key(&call(), &address, key(objects[1]).into(), Replication::THREE).await?;
    cluster.datanodes().iter().for_each(Node::power_off);
    cluster.datanodes().iter().for_each(Node::start);
    for content in objects {
        within(RESTART, "read a converted object (I1)", async || bucket.get(cluster.admin(), content).await).await?;
    }
    bucket.delete(cluster).await
}

/// A block that was written as replicas while a datanode was down becomes shards after its return, and not before.
pub async fn fallback_reencoded(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let bucket = Bucket::create(cluster, CODE).await?;
    let datanode = context.random.pick(&cluster.datanodes()).context("there is no datanode")?.clone();
    datanode.kill();
    let (content, _) = put(cluster, &bucket, LARGE).await?;
    let is_replicated = async || has_fallback_blocks(&bucket.lookup(cluster.admin(), key(content)).await?);
    ensure!(is_replicated().await?, "the object has shards although a datanode is down");
    let replicated_blocks = metrics::total("ozone_client_ec_fallback_blocks_total");
    within(REWRITE, "report why the object stays replicated", async || {
        let problems = work(cluster, &bucket).await?.problems;
        let cause = problems.first().and_then(|problem| problem.cause.as_ref());
        ensure!(cause.is_some_and(|it| it.code == ErrorCode::InsufficientDatanodes as u32), "{problems:?}");
        Ok(())
    })
    .await?;
    ensure!(metrics::total("ozone_client_ec_fallback_blocks_total") == replicated_blocks, "the worker wrote replicas");
    restart(cluster, &datanode).await?;
    within(REWRITE, "re-encode the object", async || {
        ensure!(!is_replicated().await?, "{:?}", work(cluster, &bucket).await?);
        Ok(())
    })
    .await?;
    bucket.get(cluster.admin(), content).await?;
    bucket.delete(cluster).await
}

/// Current objects move to one class at once, and noncurrent versions to another at midnight. Small objects stay.
pub async fn transition(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let (bucket, objects) = versioned_bucket(cluster, "THREE", &[3000, LARGE]).await?;
    let before = describe(cluster, &bucket).await?;
    let (current, noncurrent) = (("STANDARD_IA", CODE), ("GLACIER", "EC/xor-2-1-512k"));
    let to = |(class, replication): (&str, &str), date_ms| {
        vec![Transition { storage_class: class.into(), replication: replication.into(), date_ms, days: 0, keep: 0 }]
    };
    let rule =
        Rule { transitions: to(current, Some(0)), noncurrent_transitions: to(noncurrent, None), ..Rule::default() };
    let document = Some(om::Lifecycle { rules: vec![Rule { id: "cool".into(), ..rule }] }.encode_to_vec().into());
    let request = om::PutSetting { address: bucket.address(), kind: om::SettingKind::Lifecycle as i32, document };
    cluster.admin().put_setting(&call(), request).await?;

    let mut expected = before.clone();
    let mut large = (0..before.len()).filter(|index| before[*index].length == LARGE);
    for (class, replication) in [current, noncurrent] {
        let info = &mut expected[large.next().context("a version is missing")?];
        info.replication = replication.into();
        info.meta.get_or_insert_default().headers.insert("x-amz-storage-class".into(), class.into());
        within(REWRITE, "move a version", async || {
            let actual = describe(cluster, &bucket).await?;
            ensure!(actual == expected, "the versions are {actual:?} instead of {expected:?}");
            Ok(())
        })
        .await?;
    }
    for content in objects {
        bucket.get(cluster.admin(), content).await?;
    }
    bucket.delete(cluster).await
}

/// Creates a bucket with two versions of an object of each length.
async fn versioned_bucket(cluster: &Cluster, replication: &str, lengths: &[u64]) -> Result<(Bucket, Vec<Content>)> {
    let (bucket, mut objects) = (Bucket::create(cluster, replication).await?, Vec::new());
    let versioning = Some(om::Versioning::Enabled as i32);
    let request = om::UpdateBucket { address: bucket.address(), versioning, ..Default::default() };
    cluster.admin().update_bucket(&call(), request).await?;
    for length in lengths {
        let (content, _) = put(cluster, &bucket, *length).await?;
        bucket.put(cluster.admin(), content).await?;
        objects.push(content);
    }
    Ok((bucket, objects))
}

/// Returns everything that clients see of each version, the newest of a key first.
async fn describe(cluster: &Cluster, bucket: &Bucket) -> Result<Vec<om::KeyInfo>> {
    let found = versions(cluster, &bucket.address().unwrap_or_default()).await?;
    Ok(found.into_iter().filter_map(|found| found.info).collect())
}

async fn work(cluster: &Cluster, bucket: &Bucket) -> Result<om::BucketWork> {
    Ok(cluster.admin().get_bucket_work(&call(), om::GetBucketWork { bucket: bucket.address() }).await?)
}
