//! Applies S3 lifecycle rules, which expire current versions, noncurrent versions and delete markers that no longer
//! hide a version.
//!
//! A *pass* scans every version in a bucket. It runs once a day, because all expirations take effect at midnight UTC,
//! and after each change of the rules. Its position is stored in a row, so that a new leader can resume it. Only the
//! command decides what has expired, when it executes. The background task scans ahead only to skip versions that have
//! not expired.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::name::{BucketName, KeyName, VolumeName};
use ozone_kvstore::{Direction, Read};
use ozone_proto::om::v1::lifecycle::Rule;
use ozone_proto::om::v1::{Lifecycle, SettingKind, om_response::Op};

use super::version::Versions;
use crate::core::command::{Address, KeyAndVersion};
use crate::core::keys::key as keys;
use crate::core::transaction::{FREED_MAX, Tx, empty_response};
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{self, BucketRow, Versioning};
use crate::tables::key::{self, KeyRow};
use crate::tables::lifecycle::{self, PassRow};
use crate::tables::version::{self, VersionId};
use crate::tables::{decode, encode, past, setting};

/// LIMIT: newer versions of a key that are counted. No rule can retain this many.
const NEWER_MAX: usize = 1_000;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// LIMIT: versions that one command scans, and versions that it expires.
const COMMAND_LIMITS: ScanLimits = match cfg!(test) {
    // Small limits make a pass over a few keys take several commands.
    true => ScanLimits { scanned: 5, due: 2 },
    false => ScanLimits { scanned: 512, due: 128 },
};

/// The maximum numbers of versions that one call of [`scan_versions`] scans and returns as due.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScanLimits {
    pub scanned: usize,
    pub due: usize,
}

/// Returns a bucket's enabled lifecycle rules.
pub(crate) fn rules(view: &dyn Read, bucket: BucketId) -> Result<Vec<Rule>, CoreError> {
    let document = setting::get(view, bucket, SettingKind::Lifecycle)?;
    let rules = document.map(|document| decode::<Lifecycle>(setting::TABLE, document)).transpose()?;
    Ok(rules.unwrap_or_default().rules.into_iter().filter(|rule| !rule.disabled).collect())
}

/// A bucket that needs a pass, and the position from which the pass continues.
#[derive(Clone, Debug)]
pub(crate) struct PendingPass {
    /// The bucket's row key in the table `bucket`.
    pub name: Bytes,
    pub bucket: BucketId,
    pub pass: PassRow,
}

/// Returns the first bucket after the row key `after` that has lifecycle rules and has not completed a pass since
/// midnight UTC and since its settings last changed.
pub(crate) fn next_pending_pass(view: &dyn Read, after: &[u8], now_ms: u64) -> Result<Option<PendingPass>, CoreError> {
    for entry in view.scan(bucket::TABLE, Bound::Excluded(after), Bound::Unbounded, Direction::Forward)? {
        let (name, value) = entry?;
        let row: BucketRow = decode(bucket::TABLE, value)?;
        let id = BucketId(row.id);
        if row.settings_revision == 0 || rules(view, id)?.is_empty() {
            continue;
        }
        let pass = lifecycle::get(view, id)?;
        let new_pass = PassRow { day: now_ms / DAY_MS, settings_revision: row.settings_revision, ..PassRow::default() };
        let is_current = (pass.day, pass.settings_revision) == (new_pass.day, new_pass.settings_revision);
        match pass {
            // Finish an incomplete pass first, so that a pass that takes more than a day still reaches the end.
            pass if pass.day != 0 && !pass.done => return Ok(Some(PendingPass { name, bucket: id, pass })),
            _ if is_current => {}
            _ => return Ok(Some(PendingPass { name, bucket: id, pass: new_pass })),
        }
    }
    Ok(None)
}

/// The result of [`scan_versions`].
#[derive(Debug)]
pub(crate) struct ScanResult {
    /// The keys and versions that are due to expire.
    pub due: Vec<KeyAndVersion>,
    /// The position after the last version that was scanned.
    pub pass: PassRow,
    /// Whether the scan stopped at a further version that is due.
    pub is_next_due: bool,
}

/// Scans the versions after the position `pass` and collects the ones that are due to expire.
pub(crate) fn scan_versions(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    pass: &PassRow,
    now_ms: u64,
    limits: ScanLimits,
) -> Result<ScanResult, CoreError> {
    let id = BucketId(bucket.id);
    let rules = rules(view, id)?;
    let (mut position, mut due, mut is_next_due) = (pass.clone(), Vec::<KeyAndVersion>::new(), false);
    // Number of noncurrent versions of the key that are newer than the next version to scan.
    let mut newer = count_newer(view, bucket, pass)?;
    let mut blocks = 0;
    let mut versions = resume_scan(view, bucket, pass)?;
    for _ in 0..limits.scanned {
        let Some((name, version, latest)) = versions.next()? else {
            position.done = true;
            break;
        };
        if !rules.iter().any(|rule| name.starts_with(rule.prefix.as_bytes())) {
            let later = rules.iter().map(|rule| rule.prefix.as_bytes()).filter(|prefix| *prefix > &name[..]).min();
            let Some(prefix) = later else {
                position.done = true;
                break;
            };
            versions = Versions::from(view, bucket, b"", Bound::Included(prefix))?;
            continue;
        }
        let (is_marker, row) = (version.is_marker(), version.into_row());
        if latest {
            newer = 0;
        }
        let expires = |rule: &Rule| match (latest, is_marker) {
            (true, false) => rule.expiry_ms(row.modified_ms),
            (true, true) => rule.marker_expiry_ms(row.modified_ms),
            // A version became noncurrent when its successor was written, which is the previous version in the scan.
            (false, _) => rule.noncurrent_expiry_ms(position.modified_ms, newer),
        };
        let covering = rules.iter().filter(|rule| rule.covers(&name, row.object_length(), |tag| tag_of(&row, tag)));
        let is_due = covering.filter_map(expires).any(|ms| ms <= now_ms)
            && !row.implicit
            && row.lease == 0
            && !(latest && is_marker && has_older_version(view, id, &name, row.generation)?);
        if is_due {
            let named = (KeyName::new(name.clone())?, (!latest || is_marker).then(|| VersionId::of(&row)));
            // A key and its noncurrent versions are expired by separate commands, so that the second sees the changes
            // of the first.
            let follows_its_key = due.last().is_some_and(|(key, version)| *key == named.0 && version.is_none());
            is_next_due = due.len() == limits.due || follows_its_key || blocks > FREED_MAX;
            if is_next_due {
                break;
            }
            blocks += row.slices.len();
            due.push(named);
        }
        // An expired current version becomes noncurrent if the bucket retains it.
        let is_retained = bucket.versioning() == Versioning::Enabled || row.versioned;
        let remains_as_noncurrent = if latest { is_due && !is_marker && is_retained } else { !is_due };
        newer += u32::from(remains_as_noncurrent);
        (position.name, position.generation, position.modified_ms) = (name, row.generation, row.modified_ms);
    }
    Ok(ScanResult { due, pass: position, is_next_due })
}

/// Counts the noncurrent versions of the key at the pass's position, from the newest to the last one scanned. They are
/// counted again because some may have been deleted since.
fn count_newer(view: &NamespaceView<'_>, bucket: &BucketRow, pass: &PassRow) -> Result<u32, CoreError> {
    let (id, name) = (BucketId(bucket.id), &pass.name);
    if name.is_empty() || bucket.versioning() == Versioning::Off {
        return Ok(0);
    }
    let end = past::key(id, name, pass.generation);
    let mut count = 0u32;
    for entry in view.scan_prefix(version::TABLE, &past::prefix(id, name), Bound::Unbounded)?.take(NEWER_MAX) {
        if entry?.0[..] > end[..] {
            break;
        }
        count += 1;
    }
    // If the key has no current row, its newest row in `version` is the latest delete marker, which does not count.
    Ok(count.saturating_sub(u32::from(key::get(view, id, name)?.is_none())))
}

/// Returns an iterator over the versions after the position `pass`.
fn resume_scan<'a>(view: &'a NamespaceView<'a>, bucket: &BucketRow, pass: &PassRow) -> Result<Versions<'a>, CoreError> {
    let (id, name) = (BucketId(bucket.id), &pass.name);
    if name.is_empty() {
        return Versions::from(view, bucket, b"", Bound::Unbounded);
    }
    if bucket.versioning() == Versioning::Off {
        return Versions::from(view, bucket, b"", Bound::Excluded(name));
    }
    let latest = match key::get(view, id, name)? {
        Some(row) => Some(row.generation),
        None => version::latest(view, id, name)?.map(|latest| latest.into_row().generation),
    };
    // If all scanned versions of the key have been deleted, the next version is now the latest and must be evaluated as
    // such.
    match latest.is_some_and(|latest| latest < pass.generation) {
        true => Versions::from(view, bucket, b"", Bound::Included(name)),
        false => Versions::after(view, bucket, b"", name, pass.generation),
    }
}

fn tag_of<'r>(row: &'r KeyRow, name: &str) -> Option<&'r str> {
    let tags = &row.meta.as_ref()?.tags;
    tags.iter().find(|tag| tag.name == name).map(|tag| &*tag.value)
}

/// Returns whether the key has a version older than the delete marker with generation `marker`.
fn has_older_version(view: &dyn Read, bucket: BucketId, name: &[u8], marker: u64) -> Result<bool, CoreError> {
    let from = past::key(bucket, name, marker);
    let earlier = view.scan_prefix(version::TABLE, &past::prefix(bucket, name), Bound::Excluded(&from))?.next();
    Ok(earlier.transpose()?.is_some())
}

/// Expires the versions that are due after the position `pass`, and stores the new position.
pub(crate) fn expire(tx: &mut Tx<'_>, id: BucketId, pass: &PassRow) -> Result<Op, CoreError> {
    let Some(name) = tx.view.get(bucket::NAMES, &bucket::name_key(id))? else { return Ok(empty_response()) };
    let (volume, name) = bucket::split(&name)?;
    let address = Address { volume: VolumeName::new(volume)?, bucket: BucketName::new(name)? };
    let row = tx.bucket(&address)?;
    let ScanResult { due, pass, .. } = scan_versions(tx.view, &row, pass, tx.expiry_ms, COMMAND_LIMITS)?;
    tx.is_expiry = true;
    // Each delete succeeds or fails on its own, so locked versions remain.
    keys::delete_many(tx, &address, due.into_iter().map(Ok).collect(), false)?;
    tx.batch.put(lifecycle::TABLE, lifecycle::key(id).to_vec(), encode(&pass));
    Ok(empty_response())
}
