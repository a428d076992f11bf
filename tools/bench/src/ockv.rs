//! `ozone freon ockv`: reads the keys that `ockg` wrote and validates every byte.

use anyhow::{Result, bail};
use ozone_client::proto::om::v1::{self as om, BucketAddress};
use ozone_client::{CallContext, Client};

use crate::content::KeyContents;
use crate::driver::{CompletedOperation, LoadOptions, Measurements, StepOutcome, Worker, run_workers};
use crate::ockg::TIMEOUT;
use crate::{KeySpace, Report};

struct Validator {
    client: Client,
    bucket: BucketAddress,
    keys: KeySpace,
    contents: KeyContents,
    /// Number of existing keys. A run with `--duration` wraps around to the first key after the last one.
    key_count: u64,
}

/// Reads and validates keys in `bucket`. Reads each key once, or repeatedly if `load.duration` is set.
///
/// # Errors
/// Fails if a monitored process has exited. Failed reads and content mismatches are counted in the report instead.
pub async fn run(
    client: &Client,
    bucket: &BucketAddress,
    load: &LoadOptions,
    keys: &KeySpace,
    progress: impl Fn(u64) + Send + Sync + 'static,
) -> Result<Report> {
    let measured = measure(client, bucket, load, keys, progress).await?;
    Ok(Report::new("ockv", load, keys.size.get(), &measured))
}

/// Validates keys like [`run`], but returns the raw measurements.
pub(crate) async fn measure(
    client: &Client,
    bucket: &BucketAddress,
    load: &LoadOptions,
    keys: &KeySpace,
    progress: impl Fn(u64) + Send + Sync + 'static,
) -> Result<Measurements> {
    let contents = keys.contents();
    let workers = std::iter::repeat_with(|| Validator {
        client: client.clone(),
        bucket: bucket.clone(),
        keys: keys.clone(),
        contents: contents.clone(),
        key_count: load.number_of_tests.max(1),
    });
    run_workers(load, workers, progress).await
}

impl Validator {
    async fn validate(&self, n: u64) -> Result<()> {
        let (key, size) = (self.keys.name(n % self.key_count), self.keys.size.get());
        let ctx = CallContext::new(format!("ockv-{n:x}"), None, TIMEOUT);
        let request = om::LookupKey {
            bucket: Some(self.bucket.clone()),
            key: key.clone(),
            want_data: true,
            ..Default::default()
        };
        let lookup = self.client.lookup_key(&ctx, request).await?;
        let length = lookup.info.as_ref().map_or(0, |info| info.length);
        let name = String::from_utf8_lossy(&key);
        if length != size {
            bail!("size mismatch in key {name}: expected {size} bytes, found {length}");
        }
        let mut reader = self.client.reader(&ctx, &self.bucket, &lookup, 0..length)?;
        let mut offset = 0;
        while let Some(bytes) = reader.next().await? {
            if !self.contents.matches(&key, offset, &bytes) {
                bail!("content mismatch in key {name}, within the {} bytes at offset {offset}", bytes.len());
            }
            offset += bytes.len() as u64;
        }
        if offset != length {
            bail!("short read of key {name}: received {offset} of {length} bytes");
        }
        Ok(())
    }
}

impl Worker for Validator {
    async fn step(&mut self, n: u64) -> StepOutcome {
        match self.validate(n).await {
            Ok(()) => {
                StepOutcome::Completed(CompletedOperation { operation: "GET", items: 1, bytes: self.keys.size.get() })
            }
            Err(error) => StepOutcome::Failed("GET", error),
        }
    }
}
