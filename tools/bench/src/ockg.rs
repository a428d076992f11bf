//! `ozone freon ockg`: writes keys through the client library.

use std::time::Duration;

use anyhow::Result;
use ozone_client::proto::om::v1::{self as om, BucketInfo};
use ozone_client::upload::check_key;
use ozone_client::{CallContext, Client};

use crate::content::KeyContents;
use crate::driver::{CompletedOperation, LoadOptions, Measurements, StepOutcome, Worker, run_workers};
use crate::{KeySpace, Report};

/// Timeout for one operation.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

struct Writer {
    client: Client,
    bucket: BucketInfo,
    keys: KeySpace,
    contents: KeyContents,
}

/// Writes keys to `bucket`.
///
/// # Errors
/// Fails if a monitored process has exited. Failed writes are counted in the report instead.
pub async fn run(
    client: &Client,
    bucket: &BucketInfo,
    load: &LoadOptions,
    keys: &KeySpace,
    progress: impl Fn(u64) + Send + Sync + 'static,
) -> Result<Report> {
    let measured = measure(client, bucket, load, keys, progress).await?;
    Ok(Report::new("ockg", load, keys.size.get(), &measured))
}

/// Writes keys like [`run`], but returns the raw measurements.
pub(crate) async fn measure(
    client: &Client,
    bucket: &BucketInfo,
    load: &LoadOptions,
    keys: &KeySpace,
    progress: impl Fn(u64) + Send + Sync + 'static,
) -> Result<Measurements> {
    let contents = keys.contents();
    let workers = std::iter::repeat_with(|| Writer {
        client: client.clone(),
        bucket: bucket.clone(),
        keys: keys.clone(),
        contents: contents.clone(),
    });
    run_workers(load, workers, progress).await
}

impl Writer {
    async fn write(&self, n: u64) -> Result<()> {
        let (key, size) = (self.keys.name(n), self.keys.size.get());
        let ctx = CallContext::new(format!("ockg-{n:x}"), None, TIMEOUT);
        let (bucket, bucket_id) = (self.bucket.address.clone(), self.bucket.id);
        let request = om::CommitKey { bucket, bucket_id, key, ..Default::default() };
        check_key(&self.client, &ctx, &request, size).await?;
        let mut writer = self.client.writer(&ctx, &self.bucket, Some(size))?;
        for slice in self.contents.slices(&request.key, size) {
            writer.write(slice).await?;
        }
        let (request, _hold) = writer.finish().await?.into_commit(request);
        self.client.commit_key(&ctx.renewed(TIMEOUT), request).await?;
        Ok(())
    }
}

impl Worker for Writer {
    async fn step(&mut self, n: u64) -> StepOutcome {
        match self.write(n).await {
            Ok(()) => {
                StepOutcome::Completed(CompletedOperation { operation: "PUT", items: 1, bytes: self.keys.size.get() })
            }
            Err(error) => StepOutcome::Failed("PUT", error),
        }
    }
}
