//! Quota checks, based on the usage that would result from a command.
//!
//! Commands execute one at a time, so concurrent writers cannot exceed a quota together.
//!
//! - A bucket's quotas limit its bytes after replication and its names (keys and directories). The bytes include
//!   noncurrent versions, parts of uploads in progress and data retained by snapshots. A shared block counts once.
//! - A directory's quotas limit the bytes after replication of the keys below it and of the data that snapshots there
//!   hold, and its names. As in HDFS, the directory itself counts as one name.
//! - A volume's quotas limit the bytes after replication of all its buckets, and its number of buckets. The table
//!   `volume_usage` tracks a volume's bytes only while the volume has a space quota.
//!
//! The hidden versions of a paired primary do not count, because its clients can neither see nor delete them. They
//! arise only while the bucket receives another site's changes, when they do count, so its quota still bounds them.
//!
//! A command that reduces usage is never rejected, even if the usage exceeds a quota that was lowered. An Iceberg
//! table's expiry must write a metadata file before it can delete any, so it has a [`Margin`].

use std::ops::Bound;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;

use crate::core::CoreError;
use crate::core::command::Caller;
use crate::core::directories::path::EntryLocation;
use crate::core::snapshots::history::directory_path;
use crate::core::transaction::Tx;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::usage::UsageRow;
use crate::tables::volume::{self, VolumeUsageRow};
use crate::tables::{decode, encode, usage};

/// A bucket's quotas, with the volume name and initial replication that are needed to check them.
pub(crate) struct BucketQuota {
    volume: String,
    replication: Replication,
    bytes: u64,
    names: u64,
    conceals_erased: bool,
}

/// The amounts by which a command may exceed each quota.
#[derive(Clone, Copy, Default)]
pub(crate) struct Margin {
    bytes: u64,
    /// Further bytes, as a multiple of the quota.
    quotas: u64,
    names: u64,
}

impl Margin {
    /// LIMIT: five replicated metadata files of the largest size.
    const TABLE_CLEANUP: Self = Self { bytes: 256 << 20, quotas: 0, names: 100 };

    /// LIMIT: the copies of inline values by which a restore to their own paths may exceed a quota. The originals are
    /// freed only with the snapshot, which the user cannot give up before she has restored them.
    pub const RESTORE: Self = Self { bytes: 256 << 20, quotas: 0, names: 0 };

    /// LIMIT: the ciphertext of data whose plaintext a snapshot retains. It has room for a full bucket and its restore.
    /// Without a bound, a user could fill the cluster by restoring the same plaintext again and again.
    pub const ENCRYPTION: Self = Self { bytes: 256 << 20, quotas: 3, names: 0 };

    const fn bytes_over(self, quota: u64) -> u64 {
        self.bytes.saturating_add(quota.saturating_mul(self.quotas))
    }

    pub fn of(caller: &Caller) -> Self {
        if caller.cleans_table { Self::TABLE_CLEANUP } else { Self::default() }
    }
}

/// Returns whether a bucket or its volume has used nine tenths of a quota.
pub(crate) fn is_nearly_full(view: &dyn Read, volume: &str, bucket: &BucketRow) -> Result<bool, CoreError> {
    let own = usage::get(view, BucketId(bucket.id), DirectoryId::ROOT)?;
    let quotas =
        [(bucket_used_bytes(bucket, &own), bucket.quota_bytes), (own.keys + own.directories, bucket.quota_names)];
    let of_volume = volume::usage(view, volume)?.map(|row| (row.used, row.quota));
    Ok(quotas.into_iter().chain(of_volume).any(|(used, quota)| quota != 0 && used >= quota - quota / 10))
}

fn quota_exceeded(message: String) -> CoreError {
    Error::new(ErrorCode::QuotaExceeded, message).into()
}

/// Returns the bytes after replication that count toward a bucket's quota: current keys, data retained by snapshots,
/// noncurrent versions and parts of uploads in progress. `replication` is the bucket's initial replication.
fn replicated_usage(row: &UsageRow, replication: Replication, conceals_erased: bool) -> u64 {
    let parts = row.upload_bytes(replication);
    let versions = row.version_bytes.saturating_sub(if conceals_erased { row.hidden_bytes } else { 0 });
    let all = row.replicated_bytes.saturating_add(row.retained_bytes).saturating_add(versions).saturating_add(parts);
    all.saturating_sub(row.shared_bytes)
}

/// Returns [`replicated_usage`] for a bucket.
pub(crate) fn bucket_used_bytes(row: &BucketRow, used: &UsageRow) -> u64 {
    replicated_usage(used, row.initial_replication(), row.conceals_erased())
}

/// Changes the bytes that a volume uses, if they are tracked, without enforcing its quota. A second change of the same
/// volume in one command replaces the first.
pub(crate) fn change_volume_usage(
    tx: &mut Tx<'_>,
    name: &str,
    change: impl FnOnce(u64) -> u64,
) -> Result<(), CoreError> {
    if let Some(usage) = volume::usage(tx.view, name)? {
        tx.batch.put(volume::USAGE, volume::key(name), encode(&VolumeUsageRow { used: change(usage.used), ..usage }));
    }
    Ok(())
}

impl BucketQuota {
    /// Loads the quotas of a bucket by its ID. Returns `None` if the bucket was deleted.
    pub fn load(view: &dyn Read, bucket: BucketId) -> Result<Option<Self>, CoreError> {
        let Some(name) = view.get(bucket::NAMES, &bucket::name_key(bucket))? else { return Ok(None) };
        let row = bucket::by_id(view, bucket)?;
        row.map(|row| Ok(Self::new(bucket::split(&name)?.0, &row))).transpose()
    }

    pub fn new(volume: &str, row: &BucketRow) -> Self {
        let replication = row.initial_replication();
        Self {
            volume: volume.to_owned(),
            replication,
            bytes: row.quota_bytes,
            names: row.quota_names,
            conceals_erased: row.conceals_erased(),
        }
    }

    fn used_bytes(&self, used: &UsageRow) -> u64 {
        replicated_usage(used, self.replication, self.conceals_erased)
    }

    /// Returns the volume's usage after a change of the bucket's usage, without enforcing any quota. Returns `None` if
    /// the volume's usage is untracked or unchanged.
    pub fn updated_volume_usage(
        &self,
        view: &dyn Read,
        before: &UsageRow,
        after: &UsageRow,
    ) -> Result<Option<VolumeUsageRow>, CoreError> {
        let Some(volume) = volume::usage(view, &self.volume)? else { return Ok(None) };
        let (old_bytes, new_bytes) = (self.used_bytes(before), self.used_bytes(after));
        let used = volume.used.saturating_sub(old_bytes).saturating_add(new_bytes);
        Ok((used != volume.used).then_some(VolumeUsageRow { used, ..volume }))
    }

    /// Returns the name of the bucket's volume.
    pub fn volume(&self) -> &str {
        &self.volume
    }

    /// Checks a change of the bucket's usage against the bucket and volume quotas. Returns the volume's name and new
    /// usage if that usage is tracked and has changed.
    pub fn check(
        &self,
        view: &dyn Read,
        before: &UsageRow,
        after: &UsageRow,
        margin: Margin,
    ) -> Result<Option<(&str, VolumeUsageRow)>, CoreError> {
        let (old_bytes, new_bytes) = (self.used_bytes(before), self.used_bytes(after));
        if self.bytes != 0
            && new_bytes > old_bytes
            && new_bytes > self.bytes.saturating_add(margin.bytes_over(self.bytes))
        {
            return Err(quota_exceeded(format!(
                "the bucket would use {new_bytes} bytes after replication, which exceeds its quota of {}",
                self.bytes
            )));
        }
        let (old_names, new_names) = (before.keys + before.directories, after.keys + after.directories);
        if self.names != 0 && new_names > old_names && new_names > self.names.saturating_add(margin.names) {
            return Err(quota_exceeded(format!(
                "the bucket would have {new_names} keys and directories, which exceeds its quota of {}",
                self.names
            )));
        }
        if old_bytes == new_bytes {
            return Ok(None);
        }
        let Some(volume) = volume::usage(view, &self.volume)? else { return Ok(None) };
        let used = volume.used.saturating_sub(old_bytes).saturating_add(new_bytes);
        if new_bytes > old_bytes && used > volume.quota.saturating_add(margin.bytes_over(volume.quota)) {
            let text = format!(
                "volume `{}` would use {used} bytes after replication, which exceeds its quota of {}",
                self.volume, volume.quota
            );
            return Err(quota_exceeded(text));
        }
        Ok(Some((&self.volume, VolumeUsageRow { used, ..volume })))
    }
}

/// Checks a change of a directory's usage against the quotas in its usage row.
pub(crate) fn check_directory(
    view: &dyn Read,
    (bucket, directory): (BucketId, DirectoryId),
    before: &UsageRow,
    after: &UsageRow,
    margin: Margin,
) -> Result<(), CoreError> {
    let names = |row: &UsageRow| row.keys + row.directories + 1;
    let (old_bytes, new_bytes) = (before.charged_bytes(), after.charged_bytes());
    let more_bytes = margin.bytes_over(after.quota_bytes);
    for (code, unit, quota, margin, old, new) in [
        (ErrorCode::NameQuotaExceeded, "names", after.quota_names, margin.names, names(before), names(after)),
        (ErrorCode::QuotaExceeded, "bytes after replication", after.quota_bytes, more_bytes, old_bytes, new_bytes),
    ] {
        if quota != 0 && new > old && new > quota.saturating_add(margin) {
            let path = directory_path(view, bucket, directory, u64::MAX)?.unwrap_or_default();
            let path = String::from_utf8_lossy(&path);
            let text = format!("directory `{path}` would use {new} {unit}, which exceeds its quota of {quota}");
            return Err(Error::new(code, text).into());
        }
    }
    Ok(())
}

/// Returns the bytes after replication by which an entry can grow within the quotas of its bucket and directories, or
/// `None` if there is no such quota.
pub(crate) fn space_left(tx: &Tx<'_>, bucket: &BucketRow, location: &EntryLocation) -> Result<Option<u64>, CoreError> {
    let id = BucketId(bucket.id);
    let mut left = Vec::new();
    if bucket.quota_bytes != 0 {
        left.push(bucket.quota_bytes.saturating_sub(bucket_used_bytes(bucket, &tx.read_usage(id, DirectoryId::ROOT)?)));
    }
    for directory in &location.ancestors {
        let used = tx.read_usage(id, directory.id)?;
        left.extend((used.quota_bytes != 0).then(|| used.quota_bytes.saturating_sub(used.charged_bytes())));
    }
    Ok(left.into_iter().min())
}

/// Rejects new bucket quotas that the current usage already exceeds.
pub(crate) fn check_new_quota(row: &BucketRow, used: &UsageRow) -> Result<(), CoreError> {
    let bytes = bucket_used_bytes(row, used);
    let names = used.keys + used.directories;
    if row.quota_bytes != 0 && bytes > row.quota_bytes {
        return Err(quota_exceeded(format!(
            "the bucket already uses {bytes} bytes after replication; a quota of {} is too small",
            row.quota_bytes
        )));
    }
    if row.quota_names != 0 && names > row.quota_names {
        return Err(quota_exceeded(format!(
            "the bucket already has {names} keys and directories; a quota of {} is too small",
            row.quota_names
        )));
    }
    Ok(())
}

/// Returns a volume's space quota and usage. Computes the usage from the buckets if the volume has no quota.
pub(crate) fn volume_usage(view: &dyn Read, name: &str) -> Result<VolumeUsageRow, CoreError> {
    match volume::usage(view, name)? {
        Some(tracked) => Ok(tracked),
        None => Ok(VolumeUsageRow { used: compute_volume_bytes(view, name)?, quota: 0 }),
    }
}

/// Computes a volume's bytes after replication by summing the usage of all its buckets.
pub(crate) fn compute_volume_bytes(view: &dyn Read, volume: &str) -> Result<u64, CoreError> {
    let mut sum = 0u64;
    for entry in view.scan_prefix(bucket::TABLE, &bucket::prefix(volume), Bound::Unbounded)? {
        let row: BucketRow = decode(bucket::TABLE, entry?.1)?;
        let used = usage::get(view, BucketId(row.id), DirectoryId::ROOT)?;
        sum = sum.saturating_add(bucket_used_bytes(&row, &used));
    }
    Ok(sum)
}
