//! Applies lifecycle rules in layout version 1, which has no expiry index.
//!
//! A *pass* scans every version in a bucket, once a day and after each change of the rules. Its position is stored in a
//! row, so that a new leader can resume it. Only the command decides what has expired, when it executes. The background
//! task scans ahead only to skip versions that have not expired. Once the upgrade is finalized, the next command starts
//! the bucket's index instead.

use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_common::name::KeyName;
use ozone_kvstore::Read;
use ozone_proto::om::v1::lifecycle::Rule;
use ozone_proto::om::v1::{SettingKind, om_response::Op};

use super::due::{NEWER_MAX, covers, has_older_version};
use super::{DAY_MS, rules};
use crate::core::command::{Command, KeyAndVersion};
use crate::core::keys::key as keys;
use crate::core::transaction::{FREED_MAX, Tx, bucket_address, empty_response};
use crate::core::versions::version::Versions;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{BucketRow, Versioning};
use crate::tables::lifecycle::{self, PassRow};
use crate::tables::version::{self, VersionId};
use crate::tables::{Feature, encode, key, past, setting};

/// Maximum number of steps between saves of the position if no version is due. A new leader repeats these steps.
const STEPS_UNSAVED_MAX: u32 = 50;
/// LIMIT: versions that one command scans, and versions that it expires.
const COMMAND_LIMITS: ScanLimits = match cfg!(test) {
    // Small limits make a pass over a few keys take several commands.
    true => ScanLimits { scanned: 5, due: 2 },
    false => ScanLimits { scanned: 512, due: 128 },
};

/// The maximum numbers of versions that one call of [`scan_versions`] scans and returns as due.
#[derive(Clone, Copy, Debug)]
struct ScanLimits {
    scanned: usize,
    due: usize,
}

/// Returns the position from which a bucket's pass continues, if the bucket has rules and has not completed a pass
/// since midnight UTC and since its settings last changed.
pub(super) fn pending(view: &dyn Read, bucket: &BucketRow, now_ms: u64) -> Result<Option<PassRow>, CoreError> {
    let id = BucketId(bucket.id);
    if bucket.settings_revision == 0 || rules::read(view, id)?.is_empty() {
        return Ok(None);
    }
    let pass = lifecycle::get(view, id)?;
    // Finish an incomplete pass first, so that a pass that takes more than a day still reaches the end.
    if pass.settings_revision != 0 && !pass.done {
        return Ok(Some(pass));
    }
    let day = now_ms / DAY_MS;
    let settings_revision = bucket.settings_revision;
    let is_current = (pass.day, pass.settings_revision) == (day, settings_revision);
    Ok((!is_current).then(|| PassRow { day, settings_revision, ..PassRow::default() }))
}

/// The position up to which the background task has found nothing that is due, if that is ahead of the stored one.
#[derive(Default)]
pub(super) struct ReadAhead {
    pass: Option<PassRow>,
    unsaved_steps: u32,
}

impl ReadAhead {
    /// Scans up to `scanned` versions. Returns the next command, if one is needed, or `None` if no pass is pending.
    pub fn next_step(
        &mut self,
        view: &NamespaceView<'_>,
        bucket: &BucketRow,
        now_ms: u64,
        scanned: usize,
    ) -> Result<Option<Vec<Command>>, CoreError> {
        let Self { pass, unsaved_steps } = std::mem::take(self);
        let Some(pass) = (if pass.is_some() { pass } else { pending(view, bucket, now_ms)? }) else { return Ok(None) };
        let ScanResult { pass, is_next_due, .. } =
            scan_versions(view, bucket, &pass, now_ms, ScanLimits { scanned, due: 0 })?;
        if !pass.done && !is_next_due && unsaved_steps < STEPS_UNSAVED_MAX {
            *self = Self { pass: Some(pass), unsaved_steps: unsaved_steps + 1 };
            return Ok(Some(Vec::new()));
        }
        // Leave `done` unset, because the command must reach the end of the bucket itself.
        Ok(Some(vec![Command::Expire { bucket: BucketId(bucket.id), pass: PassRow { done: false, ..pass } }]))
    }
}

/// The result of [`scan_versions`].
#[derive(Debug)]
struct ScanResult {
    /// The keys and versions that are due to expire.
    due: Vec<KeyAndVersion>,
    /// The position after the last version that was scanned.
    pass: PassRow,
    /// Whether the scan stopped at a further version that is due.
    is_next_due: bool,
}

/// Scans the versions after the position `pass` and collects the ones that are due to expire.
fn scan_versions(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    pass: &PassRow,
    now_ms: u64,
    limits: ScanLimits,
) -> Result<ScanResult, CoreError> {
    let id = BucketId(bucket.id);
    let rules = rules::read(view, id)?;
    let mut position = pass.clone();
    let mut due = Vec::<KeyAndVersion>::new();
    let mut is_next_due = false;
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
        // Hidden versions are younger than the expiry index, which takes over from this pass.
        if version.is_hidden() {
            continue;
        }
        let is_marker = version.is_marker();
        let row = version.into_row();
        if latest {
            newer = 0;
        }
        let expires = |rule: &Rule| match (latest, is_marker) {
            (true, false) => rule.expiry_ms(row.modified_ms),
            (true, true) => rule.marker_expiry_ms(row.modified_ms),
            // A version became noncurrent when its successor was written, which is the previous version in the scan.
            (false, _) => rule.noncurrent_expiry_ms(position.modified_ms, newer),
        };
        let covering = rules.iter().filter(|rule| covers(rule, &name, &row));
        let can_expire = !row.implicit && !row.is_open();
        let is_due = covering.filter_map(expires).any(|ms| ms <= now_ms)
            && can_expire
            && !(latest && is_marker && has_older_version(view, id, &name, row.generation)?);
        // Renames can make a path too long for a key name. Such a file must not stop the pass.
        if is_due && let Ok(key) = KeyName::new(name.clone()) {
            let named = (key, (!latest || is_marker).then(|| VersionId::of(&row)));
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
        position.name = name;
        position.generation = row.generation;
        position.modified_ms = row.modified_ms;
    }
    Ok(ScanResult { due, pass: position, is_next_due })
}

/// Counts the noncurrent versions of the key at the pass's position, from the newest to the last one scanned. They are
/// counted again because some may have been deleted since.
fn count_newer(view: &NamespaceView<'_>, bucket: &BucketRow, pass: &PassRow) -> Result<u32, CoreError> {
    let id = BucketId(bucket.id);
    let name = &pass.name;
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
    let id = BucketId(bucket.id);
    let name = &pass.name;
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

/// Expires the versions that are due after the position `pass`, and stores the new position.
pub(crate) fn expire(tx: &mut Tx<'_>, id: BucketId, pass: &PassRow) -> Result<Op, CoreError> {
    let Some(address) = bucket_address(tx.view, id)? else { return Ok(empty_response()) };
    let mut row = tx.bucket(&address)?;
    if tx.has(Feature::ExpiryIndex) {
        if row.lifecycle_revision == 0 {
            let document = setting::get(tx.view, id, SettingKind::Lifecycle)?;
            tx.change_rules(&mut row, document)?;
            tx.put_bucket(&row)?;
        }
        return Ok(empty_response());
    }
    let ScanResult { due, pass, .. } = scan_versions(tx.view, &row, pass, tx.expiry_ms, COMMAND_LIMITS)?;
    tx.is_expiry = true;
    // Each delete succeeds or fails on its own, so locked versions remain.
    keys::delete_many(tx, &address, due.into_iter().map(Ok).collect(), false)?;
    tx.batch.put(lifecycle::TABLE, lifecycle::key(id).to_vec(), encode(&pass));
    Ok(empty_response())
}
