//! Background rewrites finish once the faults have ended, and leave the data as the OM reports it (I7).

use anyhow::{Result, ensure};
use ozone_client::proto::om::v1::{self as om, ConversionState};
use ozone_common::ErrorCode;
use ozone_common::limits::SMALL_BLOCK_MAX;
use ozone_common::replication::Replication;

use super::{CALL_TIMEOUT, listed, wait};
use crate::cluster::Cluster;

/// Waits until a bucket's work has ended without help. Then requires that only the versions which snapshots retain lack
/// the replication of the bucket's conversion, or have replicas instead of shards.
pub async fn await_rewritten(cluster: &Cluster, bucket: &om::BucketAddress) -> Result<()> {
    let (client, context, address) = (cluster.admin(), || cluster.context(CALL_TIMEOUT), || Some(bucket.clone()));
    let fetch = async || client.get_bucket_work(&context(), om::GetBucketWork { bucket: address() }).await;
    let unfinished = async || {
        let work = fetch().await?;
        let is_idle = work.conversion() != ConversionState::Running
            && work.progress.is_some_and(|progress| !progress.is_counting && progress.left == progress.skipped);
        Ok(Vec::from_iter((!is_idle).then(|| format!("{work:?}"))))
    };
    let await_idle =
        async || wait(cluster, "I7: rewrites have not finished", async || listed(unfinished().await)).await;
    await_idle().await?;
    let is_converting = matches!(fetch().await?.conversion(), ConversionState::Waiting | ConversionState::Done);
    if is_converting {
        // A key keeps a replication that a client chose after the start.
        client.start_conversion(&context(), om::StartConversion { bucket: address(), ..Default::default() }).await?;
        await_idle().await?;
    }
    let work = fetch().await?;
    let mut remaining = Vec::new();
    for found in versions(cluster, bucket).await?.into_iter().filter(|found| !found.blocks.is_empty()) {
        let is_unconverted = found.info.as_ref().is_some_and(|info| info.replication != work.replication);
        if is_converting && is_unconverted || has_fallback_blocks(&found)? {
            remaining.push(found.info);
        }
    }
    let request = om::ListSnapshots { bucket: address(), ..Default::default() };
    let snapshots = client.list_snapshots(&context(), request).await?.snapshots;
    let skipped = work.progress.and_then(|progress| progress.skipped).unwrap_or_default().keys;
    let retained = if snapshots.is_empty() { 0 } else { skipped };
    ensure!(remaining.len() as u64 <= retained, "I7: {remaining:?} were not rewritten: {work:?}");
    Ok(())
}

/// Returns whether an erasure-coded version has a large block that is replicated.
pub fn has_fallback_blocks(found: &om::KeyFound) -> Result<bool> {
    let replication: Replication = found.info.as_ref().map_or("", |info| &info.replication).parse()?;
    let mut replicated = found.blocks.iter().filter(|located| located.scheme.is_empty()).filter_map(|it| it.block);
    Ok(replication.scheme().is_some() && replicated.any(|block| block.length > SMALL_BLOCK_MAX as u64))
}

/// Looks up all versions of a bucket with their blocks, in the order of a listing.
pub async fn versions(cluster: &Cluster, bucket: &om::BucketAddress) -> Result<Vec<om::KeyFound>> {
    let (client, context, bucket) = (cluster.admin(), || cluster.context(CALL_TIMEOUT), Some(bucket.clone()));
    let (mut request, mut found) = (om::ListVersions { bucket: bucket.clone(), ..Default::default() }, Vec::new());
    loop {
        let page = client.list_versions(&context(), request.clone()).await?;
        for om::KeyInfo { key, version, .. } in page.versions.into_iter().filter_map(|version| version.info) {
            let bucket = bucket.clone();
            let lookup = om::LookupKey { bucket, key, version, want_data: true, markers: true, ..Default::default() };
            match client.lookup_key(&context(), lookup).await {
                // A lifecycle rule has removed it since the listing.
                Err(error) if matches!(error.code, ErrorCode::KeyNotFound | ErrorCode::VersionNotFound) => {}
                outcome => found.push(outcome?),
            }
        }
        if !page.truncated {
            return Ok(found);
        }
        (request.key_marker, request.version_marker) = (page.last_key, page.last_version);
    }
}
