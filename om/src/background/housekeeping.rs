//! Cleans up abandoned state with logged commands: closes files whose leases have expired, aborts old multipart
//! uploads, and empties the trash.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use ozone_common::Error;
use ozone_common::id::BucketId;
use ozone_common::name::{BucketName, KeyName, VolumeName};
use ozone_consensus::group::GroupTime;
use ozone_kvstore::{Direction, Read, Table};
use ozone_proto::om::v1::lifecycle::Rule;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{Step, Wakers, run};
use crate::config::Config;
use crate::core::command::{Address, Command};
use crate::core::directories::trash;
use crate::core::versions::lifecycle;
use crate::core::{CoreError, NamespaceView};
use crate::log::Log;
use crate::service::Om;
use crate::tables::open::{self, OpenRow};
use crate::tables::upload::{self, UploadRow};
use crate::tables::{bucket, decode};

/// LIMIT: maximum number of upload aborts per step, of trash commands per step, and of files that one command closes.
const STEP_MAX: usize = 64;
/// LIMIT: maximum number of rows that one step scans in each table.
const SCANNED_MAX: usize = 10_000;

/// The progress of a pass, which scans each table once. A scan continues after the key in its cursor. A cursor of
/// `None` means that the scan is complete.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Pass {
    files: Option<Bytes>,
    uploads: Option<Bytes>,
    trash: bool,
}

impl Pass {
    pub(crate) const START: Self = Self { files: Some(Bytes::new()), uploads: Some(Bytes::new()), trash: true };
    const END: Self = Self { files: None, uploads: None, trash: false };
}

/// Returns the next commands that are due at `time`, and advances `pass`. Does not change any rows.
pub(crate) fn plan(
    view: &dyn Read,
    config: &Config,
    time: GroupTime,
    pass: &mut Pass,
) -> Result<Vec<Command>, CoreError> {
    let mut commands =
        Vec::from_iter(plan_lease_expiry(view, time.expiry_ms, config.lease_hard_limit.as_millis(), &mut pass.files)?);
    commands.extend(plan_upload_aborts(
        view,
        time.expiry_ms,
        config.multipart_upload_ttl.as_millis(),
        &mut pass.uploads,
    )?);
    let interval_ms = config.trash_interval.as_millis();
    if std::mem::take(&mut pass.trash) && interval_ms != 0 {
        let due = trash::plan(&NamespaceView::uncached(view), time, interval_ms, STEP_MAX)?;
        pass.trash = due.len() >= STEP_MAX;
        commands.extend(due);
    }
    Ok(commands)
}

/// Scans the rows after `cursor` within the limits of one step, returns the values that `pick` selects, and advances
/// the cursor.
fn scan<T>(
    view: &dyn Read,
    table: Table,
    cursor: &mut Option<Bytes>,
    mut pick: impl FnMut(&Bytes, Bytes) -> Result<Option<T>, CoreError>,
) -> Result<Vec<T>, CoreError> {
    let mut selected = Vec::new();
    let Some(after) = cursor.take() else { return Ok(selected) };
    for (index, entry) in
        view.scan(table, Bound::Excluded(&after[..]), Bound::Unbounded, Direction::Forward)?.enumerate()
    {
        let (key, value) = entry?;
        selected.extend(pick(&key, value)?);
        if selected.len() == STEP_MAX || index + 1 == SCANNED_MAX {
            *cursor = Some(key);
            break;
        }
    }
    Ok(selected)
}

/// Returns a command that closes the open files whose leases have not been renewed for `hard_limit_ms`.
fn plan_lease_expiry(
    view: &dyn Read,
    now_ms: u64,
    hard_limit_ms: u64,
    cursor: &mut Option<Bytes>,
) -> Result<Option<Command>, CoreError> {
    let files = scan(view, open::TABLE, cursor, |key, value| {
        let row: OpenRow = decode(open::TABLE, value)?;
        let renewed_ms = open::holder(view, &row.holder)?.map_or(0, |holder| holder.renewed_ms);
        Ok((renewed_ms.saturating_add(hard_limit_ms) <= now_ms).then(|| open::split(key)).transpose()?)
    })?;
    Ok((!files.is_empty()).then_some(Command::ExpireLeases { files, idle_ms: hard_limit_ms }))
}

/// Returns commands that abort the uploads that are older than `ttl_ms` or that a lifecycle rule of their bucket
/// expires. A `ttl_ms` of 0 means no age limit.
fn plan_upload_aborts(
    view: &dyn Read,
    now_ms: u64,
    ttl_ms: u64,
    cursor: &mut Option<Bytes>,
) -> Result<Vec<Command>, CoreError> {
    let mut rules = (BucketId(0), Vec::new());
    scan(view, upload::TABLE, cursor, |row_key, value| {
        let row: UploadRow = decode(upload::TABLE, value)?;
        let (id, key, upload) = upload::split(row_key)?;
        if rules.0 != id {
            rules = (id, lifecycle::rules(view, id)?);
        }
        let is_old = ttl_ms != 0 && row.initiated_ms.saturating_add(ttl_ms) <= now_ms;
        let is_due = |rule: &Rule| rule.abort_ms(&key, row.initiated_ms).is_some_and(|ms| ms <= now_ms);
        if !is_old && !rules.1.iter().any(is_due) {
            return Ok(None);
        }
        let key = KeyName::new(key)?;
        Ok(bucket_address(view, id)?.map(|address| Command::AbortUpload { address, key, upload }))
    })
}

fn bucket_address(view: &dyn Read, id: BucketId) -> Result<Option<Address>, CoreError> {
    let Some(name) = view.get(bucket::NAMES, &bucket::name_key(id))? else { return Ok(None) };
    let (volume, name) = bucket::split(&name)?;
    Ok(Some(Address { volume: VolumeName::new(volume)?, bucket: BucketName::new(name)? }))
}

/// Runs the housekeeping loop until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(om: Arc<Om<L>>, wakers: Arc<Wakers>, shutdown: CancellationToken) {
    let pass = Mutex::new(Pass::START);
    run("housekeeping", &wakers.housekeeping, shutdown, || step(&om, &pass)).await;
}

pub(crate) async fn step<L: Log>(om: &Om<L>, progress: &Mutex<Pass>) -> Result<Step, Error> {
    let limits = [om.config.lease_hard_limit, om.config.multipart_upload_ttl, om.config.trash_interval];
    let idle = limits.iter().map(|limit| limit.as_millis()).filter(|ms| *ms != 0).min().map_or(Step::Idle, Step::After);
    let mut pass = std::mem::replace(&mut *progress.lock(), Pass::START);
    if !om.can_run_background_work().await {
        return Ok(idle);
    }
    let (time, store, config) = (om.time(), om.log.store(), om.config.clone());
    let planned = tokio::task::spawn_blocking(move || (plan(&*store, &config, time, &mut pass), pass)).await;
    let (commands, pass) =
        planned.map_err(|error| Error::internal(format!("the housekeeping scan was interrupted: {error}")))?;
    let (commands, is_complete) = (commands?, pass == Pass::END);
    if !is_complete {
        *progress.lock() = pass;
    }
    let outcomes = join_all(commands.into_iter().map(|command| om.log.propose_internal(command))).await;
    // A single command may be rejected because a client changed the row first. The loop backs off only if all commands
    // fail.
    if let Some(Err(error)) = outcomes.last().filter(|_| outcomes.iter().all(Result::is_err)) {
        progress.lock().trash = is_complete;
        return Err(error.clone());
    }
    Ok(if is_complete { idle } else { Step::Again })
}
