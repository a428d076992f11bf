//! Deletes a bucket with all its contents, including the ones that the model does not know of.

use std::time::Duration;

use anyhow::{Context, Result};
use ozone_client::proto::om::v1 as om;
use ozone_common::{Error, ErrorCode};

use crate::cluster::Cluster;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The time within which all retention periods must end.
const RETENTION_WAIT_MAX: Duration = Duration::from_secs(5 * 60);
const RETENTION_POLL: Duration = Duration::from_secs(5);

/// Deletes `bucket`. Waits for the retention periods that cannot be bypassed.
pub async fn delete_bucket(cluster: &Cluster, bucket: &om::BucketAddress) -> Result<()> {
    let deadline = ozone_sim_os::now() + RETENTION_WAIT_MAX;
    loop {
        let locked =
            delete_contents(cluster, bucket).await.with_context(|| format!("failed to empty {}", bucket.bucket))?;
        let request = om::DeleteBucket { address: Some(bucket.clone()) };
        match cluster.admin().delete_bucket(&cluster.context(TIMEOUT), request).await {
            Err(error) if error.code == ErrorCode::BucketNotEmpty && ozone_sim_os::now() < deadline => {
                tokio::time::sleep(RETENTION_POLL).await;
            }
            result => {
                return result
                    .map(drop)
                    .with_context(|| format!("failed to delete {} (lock: {locked:?})", bucket.bucket));
            }
        }
    }
}

/// Deletes a page of snapshots.
pub async fn delete_snapshots(cluster: &Cluster, bucket: &om::BucketAddress) -> Result<(), Error> {
    let (client, ctx) = (cluster.admin(), cluster.context(TIMEOUT));
    let request = om::ListSnapshots { bucket: Some(bucket.clone()), ..Default::default() };
    for om::SnapshotInfo { bucket, name, .. } in client.list_snapshots(&ctx, request).await?.snapshots {
        client.delete_snapshot(&ctx, om::DeleteSnapshot { bucket, name }).await?;
    }
    Ok(())
}

/// Aborts a page of multipart uploads, which faults leave unfinished.
pub async fn abort_uploads(cluster: &Cluster, bucket: &om::BucketAddress) -> Result<(), Error> {
    let (client, ctx) = (cluster.admin(), cluster.context(TIMEOUT));
    let request = om::ListUploads { bucket: Some(bucket.clone()), ..Default::default() };
    for om::UploadInfo { key, upload, .. } in client.list_uploads(&ctx, request).await?.uploads {
        client.abort_upload(&ctx, om::AbortUpload { bucket: Some(bucket.clone()), key, upload }).await?;
    }
    Ok(())
}

/// Deletes a page each of snapshots, uploads and versions. Returns the error of a version that is still locked.
async fn delete_contents(cluster: &Cluster, bucket: &om::BucketAddress) -> Result<Option<Error>, Error> {
    let (client, ctx) = (cluster.admin(), cluster.context(TIMEOUT));
    delete_snapshots(cluster, bucket).await?;
    abort_uploads(cluster, bucket).await?;
    let address = || Some(bucket.clone());
    let page = client.list_versions(&ctx, om::ListVersions { bucket: address(), ..Default::default() }).await?;
    let (keys, versions): (Vec<_>, Vec<_>) =
        page.versions.into_iter().filter_map(|version| version.info).map(|info| (info.key, info.version)).unzip();
    let request = om::DeleteKeys { bucket: address(), keys, versions, bypass_governance: true };
    let reply = client.delete_keys(&ctx, request.clone()).await?;
    let mut locked = None;
    for ((key, version), error) in request.keys.into_iter().zip(request.versions).zip(reply.errors) {
        match (error.code != 0).then(|| Error::from(error)) {
            Some(error) if error.code == ErrorCode::ObjectLocked => {
                let lock = Some(om::Lock { held: Some(false), ..Default::default() });
                client
                    .set_lock(&ctx, om::SetLock { bucket: address(), key, version, lock, ..Default::default() })
                    .await?;
                locked = Some(error);
            }
            Some(error) => return Err(error),
            None => {}
        }
    }
    Ok(locked)
}
