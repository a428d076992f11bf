//! The settings of request and bandwidth limits.

use std::collections::BTreeMap;

use ozone_common::Error;
use ozone_common::config::ByteSize;
use serde::{Deserialize, Serialize};

/// The lowest bandwidth limit. At a lower rate, the pause after one chunk would exceed the timeouts of clients.
const BANDWIDTH_MIN: ByteSize = ByteSize(64 << 10);
/// The lowest limit for rewrites. At a lower rate, a datanode could discard the shard of an open block as idle.
const REWRITE_BANDWIDTH_MIN: ByteSize = ByteSize(1 << 20);

/// The `limits` section of the settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Requests per second of each user. 0 means no limit.
    pub user_requests: u32,
    /// Bytes per second that each user may upload and download through a gateway. 0 means no limit.
    pub user_bandwidth: ByteSize,
    /// Requests per second to each bucket. 0 means no limit.
    pub bucket_requests: u32,
    /// Bytes per second that may be uploaded to and downloaded from each bucket through a gateway. 0 means no limit.
    pub bucket_bandwidth: ByteSize,
    /// Bytes per second that each gateway rewrites in the background, for conversions and lifecycle transitions. An
    /// object counts as at least 256 KiB. 0 means no limit, and that rewrites do not yield to clients.
    pub rewrite_bandwidth: ByteSize,
    /// Limits of individual users, which replace the defaults, such as `etl = { requests = 0, bandwidth = "1GiB" }`.
    pub users: BTreeMap<String, Override>,
    /// Limits of individual buckets, which replace the defaults, such as `"/s3v/logs" = { requests = 500 }`.
    pub buckets: BTreeMap<String, Override>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            user_requests: 0,
            user_bandwidth: ByteSize(0),
            bucket_requests: 0,
            bucket_bandwidth: ByteSize(0),
            rewrite_bandwidth: ByteSize::mib(32),
            users: BTreeMap::new(),
            buckets: BTreeMap::new(),
        }
    }
}

/// The limits of one user or bucket. The default applies to a limit that is not set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Override {
    /// Requests per second. 0 means no limit.
    pub requests: Option<u32>,
    /// Bytes per second. 0 means no limit.
    pub bandwidth: Option<ByteSize>,
}

impl Limits {
    /// Validates the settings.
    ///
    /// # Errors
    /// `InvalidArgument`, with a message that names the setting and its valid values.
    pub fn validate(&self) -> Result<(), Error> {
        check_bandwidth("user_bandwidth", self.user_bandwidth, BANDWIDTH_MIN)?;
        check_bandwidth("bucket_bandwidth", self.bucket_bandwidth, BANDWIDTH_MIN)?;
        check_bandwidth("rewrite_bandwidth", self.rewrite_bandwidth, REWRITE_BANDWIDTH_MIN)?;
        for (table, overrides) in [("users", &self.users), ("buckets", &self.buckets)] {
            for (name, limits) in overrides {
                check_bandwidth(
                    &format!("{table}.{name}.bandwidth"),
                    limits.bandwidth.unwrap_or_default(),
                    BANDWIDTH_MIN,
                )?;
            }
        }
        match self.buckets.keys().find(|path| split_bucket_path(path).is_none()) {
            Some(path) => Err(Error::invalid(format!("limits.buckets: `{path}` must have the form `/VOLUME/BUCKET`"))),
            None => Ok(()),
        }
    }
}

/// Splits `/VOLUME/BUCKET` into its two names.
pub(super) fn split_bucket_path(path: &str) -> Option<(&str, &str)> {
    let (volume, bucket) = path.strip_prefix('/')?.split_once('/')?;
    (!volume.is_empty() && !bucket.is_empty() && !bucket.contains('/')).then_some((volume, bucket))
}

fn check_bandwidth(name: &str, bandwidth: ByteSize, minimum: ByteSize) -> Result<(), Error> {
    if bandwidth.get() != 0 && bandwidth < minimum {
        return Err(Error::invalid(format!("limits.{name}: must be 0 or at least {minimum}")));
    }
    Ok(())
}
