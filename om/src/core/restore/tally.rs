//! Adds up a restore's changes, and checks the sums against the quotas before anything changes.
//!
//! The steps do not enforce quotas, because one may exceed a quota that a later one meets again.
//!
//! Shared blocks take no new space, so they count only toward the quotas of directories that their source is not in,
//! as they would for a move. Inline values are copied, and count toward all quotas. So does everything from
//! another bucket.
//!
//! A directory's quota that the restore replaces refuses nothing, like that of a directory which the restore creates.

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::{Error, ErrorCode};

use super::change::{Change, Kind};
use super::directory::quotas;
use super::sides::Sides;
use super::{Restore, without_slash};
use crate::core::buckets::quota::{self, BucketQuota, Margin};
use crate::core::command::Address;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::BucketRow;
use crate::tables::key::KeyRow;
use crate::tables::past::PropertiesRow;
use crate::tables::snapshot_restore::{Growth, Tally};
use crate::tables::usage::{self, UsageRow};

/// LIMIT: directories with a quota whose usage one restore changes.
const QUOTAS_MAX: usize = 10_000;

impl Growth {
    fn of(row: &KeyRow) -> Self {
        Self { names: 1, bytes: row.replicated_bytes().cast_signed() }
    }

    const fn plus(self, other: Self) -> Self {
        Self { names: self.names.saturating_add(other.names), bytes: self.bytes.saturating_add(other.bytes) }
    }

    const fn negated(self) -> Self {
        Self { names: self.names.saturating_neg(), bytes: self.bytes.saturating_neg() }
    }

    const fn applied_to(self, used: &UsageRow) -> UsageRow {
        let names = (used.keys + used.directories).saturating_add_signed(self.names);
        let replicated_bytes = used.replicated_bytes.saturating_add_signed(self.bytes);
        UsageRow { keys: names, directories: 0, replicated_bytes, ..*used }
    }
}

/// Returns the number of directories that are above both paths.
fn common_depth(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).filter(|(byte, _)| **byte == b'/').count()
}

/// Returns the number of missing directories that are created above a change. An earlier path may create some of them.
fn new_ancestors(restore: &Restore, change: &Change) -> usize {
    if change.parent.missing == 0 {
        return 0;
    }
    let path = without_slash(&change.path);
    let earlier = restore.row.paths.iter().take(change.index).map(|it| common_depth(path, it.target()));
    change.parent.missing.min(common_depth(path, path) - earlier.max().unwrap_or(0))
}

/// Returns the quotas that still apply if a restore changes a directory's `present` ones: the parts that it keeps.
fn lasting_quotas(present: &PropertiesRow, restored: &PropertiesRow) -> PropertiesRow {
    let [quota_bytes, quota_names] = [0, 1].map(|index| {
        let [(old, old_limit), (new, new_limit)] = [quotas(present)[index], quotas(restored)[index]];
        let limit = Some(old_limit.unwrap_or(old)).filter(|limit| *limit == new_limit.unwrap_or(new));
        if old == new { old } else { limit.unwrap_or(0) }
    });
    PropertiesRow { quota_bytes, quota_names, ..PropertiesRow::default() }
}

/// Returns whether a restore from `source` counts toward all space quotas.
fn is_charged(restore: &Restore, source: &KeyRow) -> bool {
    source.is_inline() || restore.other.is_some()
}

/// Adds a change. It is below the directories `above`, and a move starts below `origin`.
pub(super) fn add(
    sides: Sides<'_>,
    tally: &mut Tally,
    change: &Change,
    (above, origin): (Vec<DirectoryId>, Vec<DirectoryId>),
) -> Result<(), CoreError> {
    let wire = change.to_wire();
    if !wire.cause.is_empty() {
        return Ok(());
    }
    tally.counts.add(wire.action(), wire.length);
    if let Kind::Update { source, before } = &change.kind
        && let Some((present, restored)) =
            before.metadata.properties.as_deref().zip(source.row.metadata.properties.as_deref())
        && quotas(present) != quotas(restored)
        && (present.quota_bytes != 0 || present.quota_names != 0)
    {
        tally.quotas.insert(before.identity.directory, lasting_quotas(present, restored));
    }
    let growth = match &change.kind {
        Kind::Put { source, before } => {
            let ancestors = Growth { names: new_ancestors(sides.restore, change) as i64, bytes: 0 };
            Growth::of(&source.row).plus(ancestors).plus(before.as_ref().map(Growth::of).unwrap_or_default().negated())
        }
        Kind::Delete { before } => Growth::of(before).negated(),
        Kind::Move { before, .. } if before.row.is_directory() => {
            let UsageRow { keys, directories, replicated_bytes, .. } = sides.usage(&before.row)?;
            Growth { names: (keys + directories + 1).cast_signed(), bytes: replicated_bytes.cast_signed() }
        }
        Kind::Move { before, .. } => Growth::of(&before.row),
        Kind::Update { .. } | Kind::Hide { .. } | Kind::Time { .. } | Kind::Skip { .. } => Growth::default(),
    };
    // The undo snapshot keeps the bytes that are replaced.
    let copied = match &change.kind {
        Kind::Put { source, .. } => Some(&source.row),
        Kind::Update { source, .. } => sides.restore.is_versioned().then_some(&source.row),
        _ => None,
    };
    let is_move = matches!(change.kind, Kind::Move { .. });
    let bytes = copied.filter(|row| is_charged(sides.restore, row)).map_or(0, |row| Growth::of(row).bytes);
    tally.bucket = tally.bucket.plus(Growth { names: if is_move { 0 } else { growth.names }, bytes });

    let shared = match &change.kind {
        Kind::Put { source, .. } if !is_charged(sides.restore, &source.row) => Growth::of(&source.row).bytes,
        Kind::Move { .. } => growth.bytes,
        _ => 0,
    };
    let elsewhere = sides.restore.row.paths.get(change.index).filter(|path| !path.to.is_empty());
    let above_source = elsewhere.map_or(usize::MAX, |path| common_depth(&path.path, &path.to));
    // A move changes nothing in the directories that are above both of its places.
    let is_passed = |directory: &DirectoryId| is_move && above.contains(directory) && origin.contains(directory);
    let entered = above.iter().copied().enumerate().map(|(depth, directory)| {
        (directory, growth.plus(Growth { names: 0, bytes: if depth < above_source { -shared } else { 0 } }))
    });
    let left = origin.iter().copied().filter(|_| is_move).map(|directory| (directory, growth.negated()));
    for (directory, growth) in entered.chain(left).filter(|(directory, _)| !is_passed(directory)) {
        let used = usage::get(sides.view, sides.restore.bucket_id(), directory)?;
        if used.quota_bytes != 0 || used.quota_names != 0 {
            let sum = tally.directories.entry(directory.get()).or_default();
            *sum = sum.plus(growth);
        }
    }
    if tally.directories.len().max(tally.quotas.len()) > QUOTAS_MAX {
        let text = format!("more than {QUOTAS_MAX} directories with a quota would change; restore fewer at once");
        return Err(Error::new(ErrorCode::TooLarge, text).into());
    }
    Ok(())
}

fn check_bucket(
    view: &NamespaceView<'_>,
    (address, bucket): (&Address, &BucketRow),
    growth: Growth,
    margin: Margin,
) -> Result<(), CoreError> {
    let used = usage::get(view, BucketId(bucket.id), DirectoryId::ROOT)?;
    BucketQuota::new(address.volume.as_str(), bucket).check(view, &used, &growth.applied_to(&used), margin).map(drop)
}

/// Checks that the copy of a file from another bucket fits the space quotas of the bucket and its volume. Others may
/// have filled those since the check, and no later step returns space to them.
pub(super) fn check_space(
    view: &NamespaceView<'_>,
    bucket: (&Address, &BucketRow),
    source: &KeyRow,
) -> Result<(), CoreError> {
    check_bucket(view, bucket, Growth { names: 0, ..Growth::of(source) }, Margin::default())
}

/// Returns why the changes must not be made, if they would exceed a quota.
pub(super) fn refusal(sides: Sides<'_>, tally: &Tally) -> Result<Option<String>, CoreError> {
    let Sides { view, restore, permissions, .. } = sides;
    let id = restore.bucket_id();
    let is_in_place = restore.row.paths.iter().all(|path| restore.is_in_place(path));
    let margin = if is_in_place { Margin::RESTORE } else { Margin::default() };
    let check = || {
        check_bucket(view, (&restore.address, &restore.bucket), tally.bucket, margin)?;
        for (&directory, growth) in tally.directories.iter().take(QUOTAS_MAX) {
            let mut used = usage::get(view, id, DirectoryId(directory))?;
            if let Some(lasting) = tally.quotas.get(&directory) {
                (used.quota_bytes, used.quota_names) = (lasting.quota_bytes, lasting.quota_names);
            }
            match quota::check_directory(view, (id, DirectoryId(directory)), &used, &growth.applied_to(&used), margin) {
                // The sums of a dry run come from its client, who must not learn the path of any directory from them.
                Err(CoreError::Rejected(error)) if permissions.is_some() => {
                    return Err(Error::new(error.code, "a directory would exceed its quota").into());
                }
                checked => checked?,
            }
        }
        Ok(())
    };
    match check() {
        Ok(()) => Ok(None),
        Err(CoreError::Rejected(error)) => Ok(Some(error.message)),
        Err(stop) => Err(stop),
    }
}
