//! Quotas, judged by the usage that a command would leave. Commands execute one after the other, so no two writers go beyond one together.
//!
//! - Of a bucket: bytes after replication, with earlier versions, parts of uploads under way and what snapshots keep; and names: keys and directories.
//! - Of a directory: bytes after replication of the keys below it now; and names, its own included, as in HDFS.
//! - Of a volume: bytes likewise, over all its buckets; and how many buckets. What the buckets of a volume hold is counted while it has a quota only (`volume_usage`).
//!
//! What makes usage smaller is never refused, also where a quota is exceeded since it was lowered.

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

/// What a bucket may hold, and whose it is.
pub(crate) struct Limits {
    volume: String,
    replication: Replication,
    bytes: u64,
    names: u64,
}

fn exceeded(what: String) -> Stop {
    Error::new(ErrorCode::QuotaExceeded, what).into()
}

/// Bytes that a bucket takes after replication, with all that the module's list names.
fn space(row: &UsageRow, replication: Replication) -> u64 {
    let parts = replication.stored(row.part_bytes).saturating_add(row.other_part_bytes);
    row.replicated_bytes.saturating_add(row.kept_bytes).saturating_add(row.version_bytes).saturating_add(parts)
}

/// [`space`] by the bucket's row.
pub(crate) fn taken(row: &BucketRow, used: &UsageRow) -> u64 {
    space(used, key::replication_of(row.replication))
}

impl Limits {
    /// Of a bucket by its id; `None` where it is gone.
    pub fn of_bucket(view: &dyn Read, bucket: BucketId) -> Result<Option<Self>, Stop> {
        let Some(name) = view.get(bucket::NAMES, &bucket::name_key(bucket))? else { return Ok(None) };
        let row = bucket::by_id(view, bucket)?;
        row.map(|row| Ok(Self::of(bucket::split(&name)?.0, &row))).transpose()
    }

    pub fn of(volume: &str, row: &BucketRow) -> Self {
        let replication = key::replication_of(row.replication);
        Self { volume: volume.to_owned(), replication, bytes: row.quota_bytes, names: row.quota_names }
    }

    /// What a change of the bucket's usage that nobody judges makes of the volume's, where that is counted.
    pub fn follow(&self, view: &dyn Read, before: &UsageRow, after: &UsageRow) -> Result<Option<VolumeUsageRow>, Stop> {
        let Some(volume) = volume::usage(view, &self.volume)? else { return Ok(None) };
        let (had, has) = (space(before, self.replication), space(after, self.replication));
        let used = volume.used.saturating_sub(had).saturating_add(has);
        Ok((used != volume.used).then_some(VolumeUsageRow { used, ..volume }))
    }

    /// The volume.
    pub fn volume(&self) -> &str {
        &self.volume
    }

    /// Judges a change of the bucket's usage. Answers the volume's new usage where that is counted.
    pub fn check(
        &self,
        view: &dyn Read,
        before: &UsageRow,
        after: &UsageRow,
    ) -> Result<Option<(&str, VolumeUsageRow)>, Stop> {
        let (had, has) = (space(before, self.replication), space(after, self.replication));
        if self.bytes != 0 && has > had && has > self.bytes {
            return Err(exceeded(format!(
                "the bucket would take {has} bytes after replication; its quota is {}",
                self.bytes
            )));
        }
        let (had_names, names) = (before.keys + before.directories, after.keys + after.directories);
        if self.names != 0 && names > had_names && names > self.names {
            return Err(exceeded(format!(
                "the bucket would have {names} keys and directories; its quota is {}",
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
                "volume `{}` would take {used} bytes after replication; its quota is {}",
                self.volume, volume.quota
            );
            return Err(exceeded(text));
        }
        Ok(Some((&self.volume, VolumeUsageRow { used, ..volume })))
    }
}

/// Judges a change of a directory's usage by the quotas in its row.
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
            let text = format!("directory `{path}` would take {has} {unit}; its quota is {quota}");
            return Err(Error::new(code, text).into());
        }
    }
    Ok(())
}

/// Refuses a quota of a bucket that is exceeded already.
pub(crate) fn check_new(row: &BucketRow, used: &UsageRow) -> Result<(), Stop> {
    let (space, names) = (taken(row, used), used.keys + used.directories);
    if row.quota_bytes != 0 && space > row.quota_bytes {
        return Err(exceeded(format!(
            "the bucket takes {space} bytes after replication; a quota of {} is too small",
            row.quota_bytes
        )));
    }
    if row.quota_names != 0 && names > row.quota_names {
        return Err(exceeded(format!(
            "the bucket has {names} keys and directories; a quota of {} is too small",
            row.quota_names
        )));
    }
    Ok(())
}

/// What a volume may hold, and holds.
pub(crate) fn of_volume(view: &dyn Read, name: &str) -> Result<VolumeUsageRow, Stop> {
    match volume::usage(view, name)? {
        Some(limited) => Ok(limited),
        None => Ok(VolumeUsageRow { used: count_volume(view, name)?, quota: 0 }),
    }
}

/// What the buckets of a volume take after replication: counted anew.
pub(crate) fn count_volume(view: &dyn Read, volume: &str) -> Result<u64, Stop> {
    let mut sum = 0u64;
    for entry in view.scan_prefix(bucket::TABLE, &bucket::prefix(volume), Bound::Unbounded)? {
        let row: BucketRow = decode(bucket::TABLE, entry?.1)?;
        let used = usage::get(view, BucketId(row.id), DirectoryId::ROOT)?;
        sum = sum.saturating_add(taken(&row, &used));
    }
    Ok(sum)
}
