//! Starts and cancels conversions. They change no object, so the models need not know of them.

use ozone_client::proto::om::v1 as om;

use super::Actor;
use crate::report;
use crate::workload::bucket::Bucket;

/// LIMIT: the number of conversions in a run, because each copies a whole bucket.
const CONVERSIONS_MAX: u64 = 4;
const STARTED: &str = "objects: conversions";

impl Actor {
    pub(super) async fn convert(&self, bucket: &Bucket) -> Option<()> {
        (report::counted(STARTED) < CONVERSIONS_MAX).then_some(())?;
        if self.random.chance(0.15) {
            let request = om::CancelConversion { bucket: bucket.address() };
            let cancelled = self.client.cancel_conversion(&self.context(), request).await;
            return self.check(bucket, "cancel a conversion", cancelled).map(drop);
        }
        let current = bucket.info.lock().replication.clone();
        let others = Vec::from_iter(self.shared.plan.replications.iter().filter(|other| **other != current));
        let request = om::StartConversion {
            bucket: bucket.address(),
            replication: self.random.pick(&others)?.to_string(),
            copy_retained: self.random.chance(0.5),
        };
        report::count(STARTED);
        let work =
            self.check(bucket, "start a conversion", self.client.start_conversion(&self.context(), request).await)?;
        tracing::info!(bucket = bucket.name, work.replication, "started a conversion");
        // Writers keep the former replication for a while, as gateways do.
        tokio::time::sleep(self.random.duration(super::millis(0)..=super::millis(2000))).await;
        let info = self.client.info_bucket(&self.context(), om::InfoBucket { address: bucket.address() }).await;
        *bucket.info.lock() = self.check(bucket, "refresh the bucket", info)?;
        Some(())
    }
}
