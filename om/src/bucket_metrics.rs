//! The metrics of the namespace's usage. The leader reads them from the buckets' counters at each scrape, so a deleted
//! bucket or a former leader leaves no series.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use metrics::gauge;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::telemetry::Collector;
use ozone_kvstore::{Read, Result};
use tokio_util::sync::CancellationToken;

use crate::core::buckets::quota::bucket_used_bytes;
use crate::core::statistics::space;
use crate::log::Log;
use crate::service::Om;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::{decode, usage};

/// LIMIT: buckets that have series because of their bytes, and again because of their keys.
const LARGEST_MAX: usize = 50;
/// LIMIT: buckets that have series because they are nearest to a quota.
const FULLEST_MAX: usize = 100;

/// The usage of one bucket, in the units of its quotas.
#[derive(Clone, Default)]
struct Sample {
    row_key: Bytes,
    used_bytes: u64,
    quota_bytes: u64,
    names: u64,
    quota_names: u64,
}

impl Sample {
    /// Returns the used part of the quota that is nearest, in millionths, or `None` if the bucket has no quota.
    fn fullness(&self) -> Option<u128> {
        let part = |used: u64, quota: u64| (u128::from(used) * 1_000_000).checked_div(quota.into());
        part(self.used_bytes, self.quota_bytes).max(part(self.names, self.quota_names))
    }
}

/// Reports the metrics until `shutdown` is cancelled.
pub(crate) async fn run<L: Log>(om: Arc<Om<L>>, shutdown: CancellationToken) {
    let _collector = Collector::register(move || {
        if om.log.state().leader
            && let Err(error) = report(&om.log.view())
        {
            tracing::warn!(%error, "failed to read the usage of buckets for the metrics");
        }
    });
    shutdown.cancelled().await;
}

fn report(view: &dyn Read) -> Result<()> {
    let (mut samples, mut keys, mut bytes) = (Vec::new(), 0.0, 0.0);
    let mut split = space::of_deleted_blocks(view)?;
    for entry in view.scan_prefix(bucket::TABLE, &[], Bound::Unbounded)? {
        let (row_key, value) = entry?;
        let row: BucketRow = decode(bucket::TABLE, value)?;
        if row.link.is_none() {
            let used = usage::get(view, BucketId(row.id), DirectoryId::ROOT)?;
            space::add_bucket(&mut split, &row, &used);
            keys += used.keys as f64;
            bytes += used.bytes as f64;
            let (used_bytes, names) = (bucket_used_bytes(&row, &used), used.keys.saturating_add(used.directories));
            let (quota_bytes, quota_names) = (row.quota_bytes, row.quota_names);
            samples.push(Sample { row_key, used_bytes, quota_bytes, names, quota_names });
        }
    }
    gauge!("ozone_om_buckets").set(samples.len() as f64);
    gauge!("ozone_om_keys").set(keys);
    gauge!("ozone_om_key_bytes").set(bytes);
    gauge!("ozone_om_used_bytes").set(samples.iter().map(|sample| sample.used_bytes as f64).sum::<f64>());
    for (kind, bytes) in space::by_kind(&split) {
        gauge!("ozone_om_space_bytes", "kind" => kind).set(bytes as f64);
    }
    for index in select(&samples) {
        let sample = &samples[index];
        let (volume, bucket) = bucket::split(&sample.row_key)?;
        gauge!("ozone_om_bucket_used_bytes", "volume" => volume.to_owned(), "bucket" => bucket.to_owned())
            .set(sample.used_bytes as f64);
        gauge!("ozone_om_bucket_keys", "volume" => volume.to_owned(), "bucket" => bucket.to_owned())
            .set(sample.names as f64);
        if sample.quota_bytes != 0 {
            gauge!("ozone_om_bucket_quota_bytes", "volume" => volume.to_owned(), "bucket" => bucket.to_owned())
                .set(sample.quota_bytes as f64);
        }
        if sample.quota_names != 0 {
            gauge!("ozone_om_bucket_quota_keys", "volume" => volume.to_owned(), "bucket" => bucket.to_owned())
                .set(sample.quota_names as f64);
        }
    }
    Ok(())
}

/// Returns the indexes of the buckets that get series of their own.
fn select(samples: &[Sample]) -> BTreeSet<usize> {
    let top = |limit: usize, value: fn(&Sample) -> Option<u128>| {
        let values = samples.iter().enumerate().filter_map(|(index, sample)| Some((Reverse(value(sample)?), index)));
        let mut values: Vec<_> = values.collect();
        values.sort_unstable();
        values.into_iter().take(limit).map(|(_, index)| index)
    };
    top(LARGEST_MAX, |sample| Some(sample.used_bytes.into()))
        .chain(top(LARGEST_MAX, |sample| Some(sample.names.into())))
        .chain(top(FULLEST_MAX, Sample::fullness))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_the_largest_and_the_fullest_buckets() {
        let large = (0..100).map(|n| Sample { used_bytes: 1000 + n, ..Sample::default() });
        let numerous = (0..100).map(|n| Sample { names: 1000 + n, ..Sample::default() });
        let limited = (0..200).map(|n| match n % 2 {
            0 => Sample { used_bytes: n, quota_bytes: 200, ..Sample::default() },
            _ => Sample { names: n, quota_names: 200, quota_bytes: u64::MAX, ..Sample::default() },
        });
        let samples: Vec<Sample> = large.chain(numerous).chain(limited).collect();
        assert_eq!(select(&samples), (50..100).chain(150..200).chain(300..400).collect());
        assert_eq!(select(&samples[..3]).len(), 3);
    }
}
