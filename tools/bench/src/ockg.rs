//! `ozone freon ockg`: writes keys through the client library.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use ozone_client::Client;
use ozone_client::proto::om::v1::BucketInfo;

use crate::driver::{LoadOptions, Measurements};
use crate::workload::{Action, Step, Workload};
use crate::{KeySpace, Naming, Report};

/// Timeout for one operation.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the step that writes key number `n`.
pub const fn plan(_worker: usize, n: u64) -> Step {
    Step::new("PUT", Action::Put, n)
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
    let workload = Workload::new(client, bucket.clone(), keys, Naming::Padded);
    workload.measure("ockg", load, Arc::new(plan), Box::new(progress)).await
}
