//! Measures the space of the inline values for their [limit](crate::service::inline_limit). Followers do so too,
//! because they serve reads and can become the leader.

use std::sync::Arc;

use ozone_common::Error;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{Step, task};
use crate::log::Log;
use crate::service::BucketService;
use crate::tables::value;

/// The interval between two measurements. At 30,000 values of 4 KiB a second, the space grows by 1.2 GB in that time.
const INTERVAL_MS: u64 = 10_000;

/// Measures the inline values until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(service: Arc<BucketService<L>>, shutdown: CancellationToken) {
    task(&service.shared, "measurement of inline values").run(&Notify::new(), shutdown, || step(&service)).await;
}

pub(crate) async fn step<L: Log>(service: &BucketService<L>) -> Result<Step, Error> {
    let view = service.shared.log.view();
    let bytes = tokio::task::spawn_blocking(move || view.table_bytes(value::TABLE))
        .await
        .map_err(|error| Error::internal(format!("the measurement of inline values was interrupted: {error}")))?
        .map_err(|error| crate::error::store(&error))?;
    service.shared.metrics.inline_bytes.set(bytes as f64);
    service.inline_limit.update(bytes, service.shared.config.inline_total_max.get());
    Ok(Step::After(INTERVAL_MS))
}
