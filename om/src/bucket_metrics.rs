//! The metrics of the namespace's usage. The leader reads them from the buckets' counters at each scrape, so a deleted
//! bucket or a former leader leaves no series.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use metrics::gauge;
use ozone_common::Error;
use ozone_common::delegation::verify_secret;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::peer::read_private;
use ozone_common::telemetry::{Collector, Scraper};
use ozone_kvstore::Read;
use ozone_rpc::local_trust::LocalTrust;
use ozone_rpc::status_http::TokenCheck;
use tokio_util::sync::CancellationToken;

use crate::Config;
use crate::core::CoreError;
use crate::core::buckets::quota::bucket_used_bytes;
use crate::core::site::Site;
use crate::core::statistics::space;
use crate::log::Log;
use crate::service::SiteService;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::cluster_pair::ClusterRow;
use crate::tables::{decode, usage};

/// LIMIT: buckets that have series because of their bytes, and again because of their keys.
const LARGEST_MAX: usize = 50;
/// LIMIT: buckets that have series because they are nearest to a quota.
const FULLEST_MAX: usize = 100;
/// LIMIT: bytes in `om.metrics_token_file`.
const TOKEN_FILE_MAX: u64 = 4 << 10;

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
pub(crate) async fn run<L: Log>(service: Arc<SiteService<L>>, shutdown: CancellationToken) {
    let _collector = Collector::register_by_scraper(move |scraper| {
        if service.shared.log.state().leader
            && let Err(error) = report(&service.shared.log.view(), scraper)
                .and_then(|()| report_sites(&service, scraper))
                .map_err(Error::from)
        {
            tracing::warn!(%error, "failed to read the usage of buckets for the metrics");
        }
    });
    shutdown.cancelled().await;
}

/// Reads the token in `om.metrics_token_file`.
pub(crate) fn read_token(file: &Path) -> Result<String, Error> {
    let invalid = |reason: String| Error::invalid(format!("om.metrics_token_file: {reason}"));
    let text = read_private(file, TOKEN_FILE_MAX).map_err(|error| invalid(error.to_string()))?;
    match text.trim() {
        "" => Err(invalid(format!("`{}` is empty", file.display()))),
        token => Ok(token.to_owned()),
    }
}

/// Returns the check of a scrape's bearer token against the content of `file`.
pub(crate) fn token_check(file: PathBuf) -> TokenCheck {
    Arc::new(move |token: &[u8]| match read_token(&file) {
        Ok(expected) => verify_secret(expected.as_bytes(), token).is_ok(),
        Err(error) => {
            tracing::warn!(%error, "failed to verify the token of a scrape");
            false
        }
    })
}

/// Returns the local clients that get the series that name buckets without a token, if any do.
pub(crate) fn trust_without_token(config: &Config) -> Option<LocalTrust> {
    (config.metrics_token_file.is_none() && !config.security_enabled).then(|| config.local_trust.clone())
}

fn report(view: &dyn Read, scraper: Scraper) -> Result<(), CoreError> {
    let mut samples = Vec::new();
    let mut keys = 0.0;
    let mut bytes = 0.0;
    let mut split = space::of_deleted_blocks(view)?;
    for entry in view.scan_prefix(bucket::TABLE, &[], Bound::Unbounded)? {
        let (row_key, value) = entry?;
        let row: BucketRow = decode(bucket::TABLE, value)?;
        if row.link.is_none() {
            let used = usage::get(view, BucketId(row.id), DirectoryId::ROOT)?;
            space::add_bucket(&mut split, &row, &used);
            keys += used.keys as f64;
            bytes += used.bytes as f64;
            let used_bytes = bucket_used_bytes(&row, &used);
            let names = used.keys.saturating_add(used.directories);
            let quota_bytes = row.quota_bytes;
            let quota_names = row.quota_names;
            samples.push(Sample { row_key, used_bytes, quota_bytes, names, quota_names });
        }
    }
    gauge!("ozone_om_buckets").set(samples.len() as f64);
    gauge!("ozone_om_keys").set(keys);
    gauge!("ozone_om_key_bytes").set(bytes);
    gauge!("ozone_om_used_bytes").set(samples.iter().map(|sample| sample.used_bytes as f64).sum::<f64>());
    space::subtract_copies(view, &mut split)?;
    gauge!("ozone_om_saved_bytes").set(split.saved as f64);
    for (kind, bytes) in space::by_kind(&split) {
        gauge!("ozone_om_space_bytes", "kind" => kind).set(bytes as f64);
    }
    if scraper == Scraper::Anonymous {
        return Ok(());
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

/// Reports each bucket of site replication, and the pair of clusters as `/`. A scraper that may not see names gets a
/// bucket's ID, so that the alerts still work.
fn report_sites<L: Log>(service: &SiteService<L>, scraper: Scraper) -> Result<(), CoreError> {
    let view = service.shared.log.view();
    let describe = service.site_describer();
    let mut all = Vec::from_iter(ClusterRow::get(&view)?.map(|row| ("/".to_owned(), service.describe_cluster(row))));
    for site in Site::all(&view)? {
        let bucket = if scraper == Scraper::Authenticated { site.address.to_string() } else { site.id.to_string() };
        all.push((bucket, describe(&view, &site)?));
    }
    for (bucket, status) in all {
        let role = status.role.unwrap_or_default();
        let flag = |is_set: bool| f64::from(u8::from(is_set));
        // Any user can pair an ordinary bucket, so only its source raises alerts.
        let lag_ms = if status.is_destination && !role.is_replica { 0 } else { status.lag_ms };
        gauge!("ozone_om_site_lag_seconds", "bucket" => bucket.clone()).set(lag_ms as f64 / 1000.0);
        gauge!("ozone_om_site_interval_seconds", "bucket" => bucket.clone()).set(status.interval_ms as f64 / 1000.0);
        gauge!("ozone_om_site_failing", "bucket" => bucket.clone()).set(flag(!status.error.is_empty()));
        gauge!("ozone_om_site_fenced", "bucket" => bucket.clone()).set(flag(role.is_fenced()));
        for (state, keys) in
            [("pending", status.pending_keys), ("failed", status.failed_keys), ("kept", status.kept_keys)]
        {
            gauge!("ozone_om_site_keys", "bucket" => bucket.clone(), "state" => state).set(keys as f64);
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
    fn names_need_the_token_if_it_is_set_or_the_cluster_is_secure() {
        for (security_enabled, has_token, is_shown) in
            [(false, false, true), (true, false, false), (false, true, false)]
        {
            let metrics_token_file = has_token.then(PathBuf::new);
            let config = Config { security_enabled, metrics_token_file, ..Config::default() };
            assert_eq!(trust_without_token(&config).is_some(), is_shown, "{security_enabled} {has_token}");
        }
    }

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
