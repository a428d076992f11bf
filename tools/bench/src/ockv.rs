//! `ozone freon ockv`: reads the keys that `ockg` wrote and validates every byte.

use std::sync::Arc;

use anyhow::Result;
use ozone_client::Client;
use ozone_client::proto::om::v1::BucketAddress;

use crate::driver::{LoadOptions, Measurements};
use crate::workload::{Action, Step, Workload};
use crate::{KeySpace, Naming, Report};

/// Returns the function that chooses each step. A run with `--duration` wraps around after `key_count` keys.
pub fn plan(key_count: u64) -> impl Fn(usize, u64) -> Step {
    move |_, n| Step::new("GET", Action::Validate, n % key_count.max(1))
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
    let workload = Workload::at(client, bucket.clone(), keys, Naming::Padded);
    workload.measure("ockv", load, Arc::new(plan(load.number_of_tests)), Box::new(progress)).await
}
