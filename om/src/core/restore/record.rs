//! The records of restores: their start, their end and their expiry, and what users see of them.

use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_common::name::{BucketName, VolumeName};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, RestoreState, SnapshotOrigin, om_response::Op};

use super::Restore;
use super::other_bucket::OtherBucket;
use super::request::Request;
use crate::core::command::{Address, Caller};
use crate::core::identity::origin;
use crate::core::keys::encryption::default_kms_key;
use crate::core::queries::list::page_limit;
use crate::core::snapshots::snapshot;
use crate::core::transaction::{Tx, bucket_address, empty_response, find_bucket};
use crate::core::{CoreError, Hint, NamespaceView};
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::snapshot::Scope;
use crate::tables::snapshot_restore::{self as table, Position, ProgressRow, RestoreRow, Tally};
use crate::tables::{self, corrupt, decode, encode};

/// Starts the names of undo snapshots.
const PREFIX: &str = "before-restore-";
/// How long a restore's record and undo snapshot are kept after its end.
const KEPT_MS: u64 = 7 * 24 * 3_600_000;
/// LIMIT: restores in one page.
const LISTED_MAX: usize = 100;

fn progress(view: &dyn Read, bucket: BucketId, id: u64) -> Result<Option<ProgressRow>, CoreError> {
    Ok(tables::get(view, table::PROGRESS, &table::key(bucket, id))?)
}

/// Returns the progress of a restore that has not ended.
pub(super) fn active(view: &dyn Read, bucket: BucketId, id: u64) -> Result<Option<ProgressRow>, CoreError> {
    Ok(progress(view, bucket, id)?.filter(ProgressRow::is_active))
}

fn row(view: &dyn Read, bucket: BucketId, id: u64) -> Result<RestoreRow, CoreError> {
    let row = tables::get(view, table::TABLE, &table::key(bucket, id))?;
    Ok(row.ok_or_else(|| corrupt(table::TABLE, format_args!("restore {id} has only its progress")))?)
}

/// Returns the paths that a restore changes, the last first as an undo needs them, if it still has its record.
pub(super) fn targets(view: &dyn Read, bucket: BucketId, id: u64) -> Result<Option<Vec<om::RestorePath>>, CoreError> {
    let row: Option<RestoreRow> = tables::get(view, table::TABLE, &table::key(bucket, id))?;
    Ok(row.map(|row| row.paths.iter().rev().map(om::RestorePath::for_undo).collect()))
}

pub(super) fn load_active(
    view: &NamespaceView<'_>,
    id: BucketId,
    undo: u64,
) -> Result<Option<(Restore, ProgressRow)>, CoreError> {
    let Some(progress) = active(view, id, undo)? else { return Ok(None) };
    let Some((bucket, address)) = bucket::by_id(view, id)?.zip(bucket_address(view, id)?) else { return Ok(None) };
    let row = row(view, id, undo)?;
    let other = row.source.bucket.as_ref().map(|other| {
        let other = Address { volume: VolumeName::new(&*other.volume)?, bucket: BucketName::new(&*other.bucket)? };
        OtherBucket::find(view, &other, (&address, &bucket))
    });
    let other = other.transpose()?;
    let kms_key = default_kms_key(view, other.as_ref().map_or(&bucket, |other| &other.bucket))?;
    Ok(Some((Restore { address, bucket, other, row, before: Some(undo), until: undo, kms_key }, progress)))
}

/// Returns the restores of a bucket that have not ended, with their IDs. The first one runs, and the others wait.
pub(crate) fn all_active(view: &dyn Read, bucket: BucketId) -> Result<Vec<(u64, RestoreRow)>, CoreError> {
    let mut found = Vec::new();
    for entry in table::all(view, Some(bucket))? {
        let (_, id, progress) = entry?;
        if progress.is_active() {
            found.push((id, row(view, bucket, id)?));
        }
    }
    Ok(found)
}

/// Returns whether a restore's record is due to be deleted at the confirmed time `expiry_ms`.
pub(crate) const fn has_expired(progress: &ProgressRow, expiry_ms: u64) -> bool {
    !progress.is_active() && progress.ended_ms.saturating_add(KEPT_MS) <= expiry_ms
}

/// Returns a restore that has not ended and needs the snapshot `sequence`, as its source or as its undo snapshot.
pub(in crate::core) fn reader_of(view: &dyn Read, bucket: &BucketRow, sequence: u64) -> Result<Option<u64>, CoreError> {
    if !bucket.shares_blocks {
        return Ok(None);
    }
    for entry in table::all(view, Some(BucketId(bucket.id)))? {
        let (_, id, progress) = entry?;
        if progress.is_active() && (id == sequence || progress.snapshot == sequence) {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

pub(super) fn start(tx: &mut Tx<'_>, request: &Request) -> Result<Op, CoreError> {
    let bucket = BucketRow { shares_blocks: true, ..tx.bucket(request.address())? };
    let (bucket_id, id) = (BucketId(bucket.id), tx.stamp.sequence);
    let (started_ms, origin) = (tx.stamp.now_ms, origin::of_caller(tx)?);
    let row = RestoreRow { started_ms, origin, ..request.resolve(tx.view, tx.settings, &tx.caller)?.into_row(tx)? };
    make_room(tx, bucket_id)?;
    let layout = bucket.layout();
    let undo_snapshot = snapshot::create_automatic(tx, bucket, PREFIX, SnapshotOrigin::Restore, &row.paths)?;
    let progress = ProgressRow {
        state: RestoreState::Checking.into(),
        snapshot: row.snapshot,
        user: tx.caller.user.clone(),
        ..ProgressRow::default()
    };
    tx.batch.put(table::TABLE, table::key(bucket_id, id), encode(&row));
    tx.batch.put(table::PROGRESS, table::key(bucket_id, id), encode(&progress));
    tx.hints.push(Hint::Restores(bucket_id));
    Ok(Op::Restore(to_wire(id, (row, layout), progress, undo_snapshot)))
}

/// If the caller has too many records, deletes her oldest that no longer has an undo snapshot to expire.
fn make_room(tx: &mut Tx<'_>, bucket: BucketId) -> Result<(), CoreError> {
    let mut records = table::all(tx.view, Some(bucket))?.collect::<Result<Vec<_>, _>>()?;
    records.retain(|(_, _, progress)| progress.user == tx.caller.user);
    if records.len() < tx.view.limits.restore_records {
        return Ok(());
    }
    for (_, id, progress) in records {
        if !progress.is_active() && snapshot::automatic(tx.view, bucket, id, SnapshotOrigin::Restore)?.is_none() {
            forget(tx, bucket, id, &progress);
            return Ok(());
        }
    }
    let text = format!(
        "you have {} restores in this bucket that can be undone; wait until they expire, or have the bucket's \
         owner delete their snapshots `{PREFIX}*`",
        tx.view.limits.restore_records
    );
    Err(Error::new(ErrorCode::TooManySnapshots, text).into())
}

fn forget(tx: &mut Tx<'_>, bucket: BucketId, id: u64, progress: &ProgressRow) {
    tx.batch.delete(table::TABLE, table::key(bucket, id));
    tx.batch.delete(table::PROGRESS, table::key(bucket, id));
    if progress.skipped != 0 {
        tx.batch.delete_range(table::SKIPPED, table::key(bucket, id), table::key(bucket, id + 1));
    }
}

/// Deletes the records of a bucket that is deleted. It has no snapshots, so all its restores have ended.
pub(in crate::core) fn forget_all(tx: &mut Tx<'_>, bucket: &BucketRow) -> Result<(), CoreError> {
    for entry in table::all(tx.view, Some(BucketId(bucket.id)))? {
        let (bucket, id, progress) = entry?;
        forget(tx, bucket, id, &progress);
    }
    Ok(())
}

/// Returns whether no other restore needs the undo snapshot of `id`.
fn is_unused(view: &dyn Read, bucket: BucketId, id: u64) -> Result<bool, CoreError> {
    let mut readers = table::all(view, Some(bucket))?;
    let is_reader = |(_, _, progress): &(_, _, ProgressRow)| progress.is_active() && progress.snapshot == id;
    Ok(readers.find(|entry| entry.as_ref().map_or(true, is_reader)).transpose()?.is_none())
}

/// Ends a restore, and returns its status. If it has changed nothing, its undo snapshot is deleted.
pub(super) fn end(
    tx: &mut Tx<'_>,
    bucket: BucketRow,
    id: u64,
    progress: ProgressRow,
    state: RestoreState,
) -> Result<om::RestoreStatus, CoreError> {
    let bucket_id = BucketId(bucket.id);
    let progress = ProgressRow {
        state: state.into(),
        ended_ms: tx.stamp.now_ms.max(1),
        position: Position::default(),
        planned: Tally { counts: progress.planned.counts, ..Tally::default() },
        ..progress
    };
    tx.batch.put(table::PROGRESS, table::key(bucket_id, id), encode(&progress));
    tx.hints.extend([Hint::Restores(bucket_id), Hint::Schedules(Some(bucket_id))]);
    let mut status = status(tx.view, &bucket, id, progress)?;
    if status.done.unwrap_or_default().total() == 0
        && snapshot::automatic(tx.view, bucket_id, id, SnapshotOrigin::Restore)?.is_some()
        && is_unused(tx.view, bucket_id, id)?
    {
        snapshot::delete_automatic(tx, bucket, id, SnapshotOrigin::Restore)?;
        status.undo_snapshot.clear();
    }
    Ok(status)
}

pub(super) fn fail(tx: &mut Tx<'_>, bucket: BucketId, id: u64, error: String) -> Result<Op, CoreError> {
    if let Some((progress, row)) = active(tx.view, bucket, id)?.zip(bucket::by_id(tx.view, bucket)?) {
        end(tx, row, id, ProgressRow { error, ..progress }, RestoreState::Failed)?;
    }
    Ok(empty_response())
}

pub(super) fn cancel(tx: &mut Tx<'_>, address: &Address, id: u64) -> Result<Op, CoreError> {
    let bucket = tx.bucket(address)?;
    let (row, progress) = visible(tx.view, &tx.caller, (address, &bucket), id)?;
    if !progress.is_active() {
        return Ok(Op::Restore(status(tx.view, &bucket, id, progress)?));
    }
    if row.author.is_admin && !tx.caller.admin {
        let text = format!("an admin has started restore {id}; only an admin may cancel it");
        return Err(Error::new(ErrorCode::PermissionDenied, text).into());
    }
    end(tx, bucket, id, progress, RestoreState::Cancelled).map(Op::Restore)
}

pub(super) fn expire(tx: &mut Tx<'_>, bucket: BucketId, id: u64) -> Result<Op, CoreError> {
    if let Some(progress) = progress(tx.view, bucket, id)?.filter(|progress| has_expired(progress, tx.expiry_ms))
        && let Some(row) = bucket::by_id(tx.view, bucket)?
        && is_unused(tx.view, bucket, id)?
    {
        snapshot::delete_automatic(tx, row, id, SnapshotOrigin::Restore)?;
        forget(tx, bucket, id, &progress);
    }
    Ok(empty_response())
}

fn to_wire(
    id: u64,
    (row, layout): (RestoreRow, Layout),
    progress: ProgressRow,
    undo_snapshot: String,
) -> om::RestoreStatus {
    om::RestoreStatus {
        id,
        state: progress.state,
        source: Some(row.reported_source(layout)),
        user: row.author.user,
        paths: row.paths,
        undo_snapshot,
        started_ms: row.started_ms,
        ended_ms: progress.ended_ms,
        expires_ms: if progress.is_active() { 0 } else { progress.ended_ms.saturating_add(KEPT_MS) },
        planned: Some(progress.planned.counts),
        done: Some(progress.done),
        skipped: progress.skipped,
        error: progress.error,
        skipped_changes: Vec::new(),
    }
}

fn status(view: &dyn Read, bucket: &BucketRow, id: u64, progress: ProgressRow) -> Result<om::RestoreStatus, CoreError> {
    let (layout, bucket) = (bucket.layout(), BucketId(bucket.id));
    let undo_snapshot = Scope::root(bucket).at(view, id)?.map(|(name, _)| name).unwrap_or_default();
    Ok(to_wire(id, (row(view, bucket, id)?, layout), progress, undo_snapshot))
}

fn is_author(caller: &Caller, row: &RestoreRow) -> bool {
    caller.user == row.author.user && caller.session_policy == row.author.session_policy
}

fn may_see(caller: &Caller, bucket: &BucketRow, row: &RestoreRow) -> bool {
    caller.admin || caller.is(&bucket.owner) && caller.session_policy.is_empty() || is_author(caller, row)
}

pub(super) fn visible(
    view: &dyn Read,
    caller: &Caller,
    (address, bucket): (&Address, &BucketRow),
    id: u64,
) -> Result<(RestoreRow, ProgressRow), CoreError> {
    if let Some(progress) = progress(view, BucketId(bucket.id), id)? {
        let row = row(view, BucketId(bucket.id), id)?;
        if may_see(caller, bucket, &row) {
            return Ok((row, progress));
        }
    }
    Err(Error::new(ErrorCode::KeyNotFound, format!("bucket `{address}` has no restore {id} that you may see")).into())
}

/// Returns a restore's status, with one page of its skipped changes.
pub(crate) fn get(
    view: &dyn Read,
    caller: &Caller,
    address: &Address,
    request: &om::GetRestore,
) -> Result<om::RestoreStatus, CoreError> {
    let bucket = find_bucket(view, address)?;
    let (bucket_id, id) = (BucketId(bucket.id), request.id);
    let (row, progress) = visible(view, caller, (address, &bucket), id)?;
    let mut status = status(view, &bucket, id, progress)?;
    // The owner of this bucket may be unable to list the names in another.
    if request.skipped_limit != 0 && (row.source_bucket == 0 || caller.admin || is_author(caller, &row)) {
        let start = table::skipped_key(bucket_id, id, request.skipped_start);
        let rows = view.scan_prefix(table::SKIPPED, &table::key(bucket_id, id), Bound::Included(&start))?;
        let page = rows.take(page_limit(request.skipped_limit)).map(|entry| decode(table::SKIPPED, entry?.1));
        status.skipped_changes = page.collect::<Result<_, _>>()?;
    }
    Ok(status)
}

/// Returns the latest restores that the caller may see, among those with an ID below `before` unless that is 0.
pub(crate) fn list(
    view: &dyn Read,
    caller: &Caller,
    address: &Address,
    before: u64,
) -> Result<om::RestoreList, CoreError> {
    let bucket = find_bucket(view, address)?;
    let records = table::all(view, Some(BucketId(bucket.id)))?.collect::<Result<Vec<_>, _>>()?;
    let mut page = om::RestoreList::default();
    for (bucket_id, id, progress) in records.into_iter().rev().filter(|(_, id, _)| before == 0 || *id < before) {
        if may_see(caller, &bucket, &row(view, bucket_id, id)?) {
            page.truncated = page.restores.len() == LISTED_MAX;
            if page.truncated {
                break;
            }
            page.restores.push(status(view, &bucket, id, progress)?);
        }
    }
    Ok(page)
}
