//! Quota checks, based on the usage that would result from a command.
//!
//! Commands execute one at a time, so concurrent writers cannot exceed a quota together.
//!
//! - A bucket's quotas limit its bytes after replication and its names (keys and directories). The bytes include
//!   noncurrent versions, parts of uploads in progress and data retained by snapshots.
//! - A directory's quotas limit the bytes after replication of the current keys below it, and its names. As in HDFS,
//!   the directory itself counts as one name.
//! - A volume's quotas limit the bytes after replication of all its buckets, and its number of buckets. The table
//!   `volume_usage` tracks a volume's bytes only while the volume has a space quota.
//!
//! A command that reduces usage is never rejected, even if the usage exceeds a quota that was lowered.

use std::ops::Bound;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;

use crate::core::Stop;
use crate::core::snapshots::history::directory_path;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::usage::UsageRow;
use crate::tables::volume::{self, VolumeUsageRow};
use crate::tables::{decode, key, usage};

/// A bucket's quotas, with the volume name and replication that are needed to check them.
pub(crate) struct Limits {
    volume: String,
    replication: Replication,
    bytes: u64,
    names: u64,
}

fn exceeded(what: String) -> Stop {
    Error::new(ErrorCode::QuotaExceeded, what).into()
}

/// Returns the bytes after replication that count toward a bucket's quota: current keys, data retained by snapshots,
/// noncurrent versions and parts of uploads in progress.
fn space(row: &UsageRow, replication: Replication) -> u64 {
    let parts = replication.stored(row.part_bytes).saturating_add(row.other_part_bytes);
    row.replicated_bytes.saturating_add(row.kept_bytes).saturating_add(row.version_bytes).saturating_add(parts)
}

/// Returns [`replicated_usage`] for the bucket's own replication.
pub(crate) fn taken(row: &BucketRow, used: &UsageRow) -> u64 {
    space(used, key::replication_of(row.replication))
}

impl Limits {
    /// Loads the quotas of a bucket by its ID. Returns `None` if the bucket was deleted.
    pub fn of_bucket(view: &dyn Read, bucket: BucketId) -> Result<Option<Self>, Stop> {
        let Some(name) = view.get(bucket::NAMES, &bucket::name_key(bucket))? else { return Ok(None) };
        let row = bucket::by_id(view, bucket)?;
        row.map(|row| Ok(Self::of(bucket::split(&name)?.0, &row))).transpose()
    }

    pub fn of(volume: &str, row: &BucketRow) -> Self {
        let replication = key::replication_of(row.replication);
        Self { volume: volume.to_owned(), replication, bytes: row.quota_bytes, names: row.quota_names }
    }

    /// Returns the volume's usage after a change of the bucket's usage, without enforcing any quota. Returns `None` if
    /// the volume's usage is untracked or unchanged.
    pub fn follow(&self, view: &dyn Read, before: &UsageRow, after: &UsageRow) -> Result<Option<VolumeUsageRow>, Stop> {
        let Some(volume) = volume::usage(view, &self.volume)? else { return Ok(None) };
        let (had, has) = (space(before, self.replication), space(after, self.replication));
        let used = volume.used.saturating_sub(had).saturating_add(has);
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
    ) -> Result<Option<(&str, VolumeUsageRow)>, Stop> {
        let (had, has) = (space(before, self.replication), space(after, self.replication));
        if self.bytes != 0 && has > had && has > self.bytes {
            return Err(exceeded(format!(
                "the bucket would use {has} bytes after replication, which exceeds its quota of {}",
                self.bytes
            )));
        }
        let (had_names, names) = (before.keys + before.directories, after.keys + after.directories);
        if self.names != 0 && names > had_names && names > self.names {
            return Err(exceeded(format!(
                "the bucket would have {names} keys and directories, which exceeds its quota of {}",
                self.names
            )));
        }
        if had == has {
            return Ok(None);
        }
        let Some(volume) = volume::usage(view, &self.volume)? else { return Ok(None) };
        let used = volume.used.saturating_sub(had).saturating_add(has);
        if has > had && used > volume.quota {
            let text = format!(
                "volume `{}` would use {used} bytes after replication, which exceeds its quota of {}",
                self.volume, volume.quota
            );
            return Err(exceeded(text));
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
) -> Result<(), Stop> {
    let names = |row: &UsageRow| row.keys + row.directories + 1;
    let (had_bytes, bytes) = (before.replicated_bytes, after.replicated_bytes);
    for (code, unit, quota, had, has) in [
        (ErrorCode::NameQuotaExceeded, "names", after.quota_names, names(before), names(after)),
        (ErrorCode::QuotaExceeded, "bytes after replication", after.quota_bytes, had_bytes, bytes),
    ] {
        if quota != 0 && has > had && has > quota {
            let path = directory_path(view, bucket, directory, u64::MAX)?.unwrap_or_default();
            let path = String::from_utf8_lossy(&path);
            let text = format!("directory `{path}` would use {has} {unit}, which exceeds its quota of {quota}");
            return Err(Error::new(code, text).into());
        }
    }
    Ok(())
}

/// Rejects new bucket quotas that the current usage already exceeds.
pub(crate) fn check_new(row: &BucketRow, used: &UsageRow) -> Result<(), Stop> {
    let (space, names) = (taken(row, used), used.keys + used.directories);
    if row.quota_bytes != 0 && space > row.quota_bytes {
        return Err(exceeded(format!(
            "the bucket already uses {space} bytes after replication; a quota of {} is too small",
            row.quota_bytes
        )));
    }
    if row.quota_names != 0 && names > row.quota_names {
        return Err(exceeded(format!(
            "the bucket already has {names} keys and directories; a quota of {} is too small",
            row.quota_names
        )));
    }
    Ok(())
}

/// Returns a volume's space quota and usage. Computes the usage from the buckets if the volume has no quota.
pub(crate) fn of_volume(view: &dyn Read, name: &str) -> Result<VolumeUsageRow, Stop> {
    match volume::usage(view, name)? {
        Some(limited) => Ok(limited),
        None => Ok(VolumeUsageRow { used: count_volume(view, name)?, quota: 0 }),
    }
}

/// Computes a volume's bytes after replication by summing the usage of all its buckets.
pub(crate) fn count_volume(view: &dyn Read, volume: &str) -> Result<u64, Stop> {
    let mut sum = 0u64;
    for entry in view.scan_prefix(bucket::TABLE, &bucket::prefix(volume), Bound::Unbounded)? {
        let row: BucketRow = decode(bucket::TABLE, entry?.1)?;
        let used = usage::get(view, BucketId(row.id), DirectoryId::ROOT)?;
        sum = sum.saturating_add(taken(&row, &used));
    }
    Ok(sum)
}
