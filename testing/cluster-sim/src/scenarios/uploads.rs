//! Scenarios in which an upload does not end normally. The last phase of the run requires that its space returns.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use ozone_client::Client;
use ozone_client::proto::om::v1 as om;
use ozone_common::ErrorCode;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::probe::{Bucket, call};
use super::steps::members;
use crate::cluster::Group;
use crate::faults::{Context, admin};

const MD5: Bytes = Bytes::from_static(&[7; 16]);

/// Starts an upload of `key` with one part, and returns its ID.
async fn upload_part(client: &Client, bucket: &Bucket, key: &str) -> Result<String> {
    let key = Bytes::from(key.to_owned());
    let request = om::InitiateUpload { bucket: bucket.address(), key: key.clone(), meta: None };
    let upload = client.initiate_upload(&call(), request).await?.upload;
    let mut writer = client.part_writer(&call(), bucket.info(), None, None)?;
    writer.write(vec![1; 5000].into()).await?;
    let part = om::CommitPart {
        bucket: bucket.address(),
        key,
        upload: upload.clone(),
        part: 1,
        md5: MD5,
        ..Default::default()
    };
    let (request, _hold) = writer.finish().await?.into_part(part);
    client.commit_part(&call(), request).await?;
    Ok(upload)
}

async fn exists(client: &Client, bucket: &Bucket, key: &str) -> Result<bool> {
    match bucket.lookup(client, key.to_owned()).await {
        Ok(_) => Ok(true),
        Err(error) if error.code == ErrorCode::KeyNotFound => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// A writer loses power with an unfinished block, an uncommitted block and an open multipart upload.
pub async fn writer_dies(context: &Context) -> Result<()> {
    let (cluster, admin) = (&context.cluster, context.cluster.admin());
    let bucket = Bucket::create(cluster, "THREE").await?;
    let (own_bucket, (written, is_written)) = (bucket.clone(), oneshot::channel());
    let writer = cluster.spawn_client("writer", async move |client| {
        let write = async {
            let upload = upload_part(&client, &own_bucket, "multipart").await?;
            let mut small = client.writer(&call(), own_bucket.info(), None)?;
            small.write(vec![2; 5000].into()).await?;
            let mut large = client.writer(&call(), own_bucket.info(), None)?;
            large.write(vec![3; 1_500_000].into()).await?;
            anyhow::Ok((upload, (small.finish().await?, large)))
        };
        let (outcome, _uncommitted) = match write.await {
            Ok((upload, uncommitted)) => (Ok(upload), Some(uncommitted)),
            Err(error) => (Err(error), None),
        };
        if written.send(outcome).is_ok() {
            std::future::pending::<()>().await;
        }
    });
    let upload = is_written.await??;
    sleep(Duration::from_secs(1)).await;
    writer.host().power_off();

    let list = om::ListKeys { bucket: bucket.address(), limit: 10, ..Default::default() };
    let keys = admin.list_keys(&call(), list).await?.keys;
    ensure!(keys.is_empty(), "uncommitted data is visible: {keys:?}");
    admin.abort_upload(&call(), om::AbortUpload { bucket: bucket.address(), key: "multipart".into(), upload }).await?;
    bucket.delete(cluster).await
}

/// An upload is completed and aborted at the same time, during a change of leader. Exactly one request succeeds.
pub async fn complete_races_abort(context: &Context) -> Result<()> {
    let (cluster, client) = (&context.cluster, context.cluster.admin());
    let bucket = Bucket::create(cluster, "THREE").await?;
    let jitter = || sleep(context.random.duration(Duration::ZERO..=Duration::from_millis(8)));
    for round in 0..20 {
        let name = format!("key-{round}");
        let (upload, key) = (upload_part(client, &bucket, &name).await?, Bytes::from(name.clone()));
        let abort = om::AbortUpload { bucket: bucket.address(), key: key.clone(), upload: upload.clone() };
        let parts = vec![om::CompletedPart { part: 1, md5: MD5, checksum: None }];
        let complete = om::CompleteUpload { bucket: bucket.address(), key, upload, parts, ..Default::default() };
        // The last round's transfer may still be in progress.
        sleep(Duration::from_millis(100)).await;
        let (_, followers) = members(context, Group::Om).await?;
        let (completed, aborted, transferred) = tokio::join!(
            async {
                jitter().await;
                client.complete_upload(&call(), complete.clone()).await
            },
            async {
                jitter().await;
                client.abort_upload(&call(), abort).await
            },
            admin::transfer(cluster, Group::Om, &followers[0]),
        );
        transferred?;
        match (&completed, &aborted) {
            (Ok(_), Err(error)) | (Err(error), Ok(_)) if error.code == ErrorCode::UploadNotFound => {}
            _ => bail!("I3: the completion returned {completed:?}, and the abort {aborted:?}"),
        }
        ensure!(exists(client, &bucket, &name).await? == completed.is_ok(), "I3: `{name}` contradicts {completed:?}");
        if let Ok(first) = completed {
            let second = client.complete_upload(&call(), complete).await?;
            ensure!(second.generation == first.generation, "a repeated completion replaced the object");
        }
    }
    bucket.delete(cluster).await
}
