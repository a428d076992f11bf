//! Cleans up abandoned state with logged commands: closes files whose leases have expired, aborts old multipart
//! uploads, and empties the trash.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use ozone_common::Error;
use ozone_common::name::KeyName;
use ozone_consensus::group::GroupTime;
use ozone_kvstore::{Direction, Read, Table};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{Step, Wakers, task};
use crate::config::Config;
use crate::core::command::Command;
use crate::core::directories::trash;
use crate::core::{CoreError, NamespaceView, bucket_address};
use crate::log::Log;
use crate::service::{FileService, trash_auditor};
use crate::tables::open::{self, HolderRow, OpenRow};
use crate::tables::upload;
use crate::tables::{decode, expiry};

/// LIMIT: maximum number of upload aborts per step, of trash commands per step, and of files that one command closes.
const STEP_MAX: usize = 64;
/// LIMIT: maximum number of rows that one step scans in each table.
const SCANNED_MAX: usize = 10_000;
/// How often all buckets are searched for purged tables, in a cluster whose passes skip the trash.
const PURGED_SCAN_MS: u64 = 600_000;

/// The progress of a pass, which scans each table once. A scan continues after the key in its cursor. A cursor of
/// `None` means that the scan is complete.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Pass {
    files: Option<Bytes>,
    upload_ages: Option<Bytes>,
    trash: bool,
    /// Whether the trash is scanned even if it is not enabled.
    purged: bool,
}

impl Pass {
    pub(crate) const START: Self =
        Self { files: Some(Bytes::new()), upload_ages: Some(Bytes::new()), trash: true, purged: false };
    pub(crate) const END: Self = Self { files: None, upload_ages: None, trash: false, purged: false };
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
    let ttl_ms = config.multipart_upload_ttl.as_millis();
    commands.extend(plan_upload_aborts(view, time.expiry_ms, ttl_ms, &mut pass.upload_ages)?);
    let interval_ms = config.trash_interval.as_millis();
    if std::mem::take(&mut pass.trash) && interval_ms != 0 || pass.purged {
        let due = trash::plan(
            &NamespaceView::uncached(view).with_limits(config.internal_limits),
            time,
            interval_ms,
            STEP_MAX,
        )?;
        // A warehouse that lacks space loses one purged table at a time.
        pass.purged = !due.is_empty();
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
    // A writer has one row for all of its files, so the files are read only if a writer has stopped.
    if cursor.as_ref().is_some_and(Bytes::is_empty) && !has_idle_holder(view, now_ms, hard_limit_ms)? {
        *cursor = None;
    }
    let files = scan(view, open::TABLE, cursor, |key, value| {
        let row: OpenRow = decode(open::TABLE, value)?;
        let renewed_ms = open::holder(view, &row.holder)?.map_or(0, |holder| holder.renewed_ms);
        Ok((renewed_ms.saturating_add(hard_limit_ms) <= now_ms).then(|| open::split(key)).transpose()?)
    })?;
    Ok((!files.is_empty()).then_some(Command::ExpireLeases { files, idle_ms: hard_limit_ms }))
}

fn has_idle_holder(view: &dyn Read, now_ms: u64, hard_limit_ms: u64) -> Result<bool, CoreError> {
    for entry in view.scan(open::HOLDERS, Bound::Unbounded, Bound::Unbounded, Direction::Forward)? {
        if decode::<HolderRow>(open::HOLDERS, entry?.1)?.renewed_ms.saturating_add(hard_limit_ms) <= now_ms {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns commands that abort the oldest uploads, if they are older than `ttl_ms`. A `ttl_ms` of 0 means no age limit.
fn plan_upload_aborts(
    view: &dyn Read,
    now_ms: u64,
    ttl_ms: u64,
    cursor: &mut Option<Bytes>,
) -> Result<Vec<Command>, CoreError> {
    let mut commands = Vec::new();
    let (Some(after), Some(latest_ms)) = (cursor.take(), now_ms.checked_sub(ttl_ms)) else { return Ok(commands) };
    let end = expiry::upload_age_key(latest_ms + 1, &[]);
    if ttl_ms == 0 || after >= end {
        return Ok(commands);
    }
    let rows = view.scan(expiry::TABLE, Bound::Excluded(&after), Bound::Excluded(&end), Direction::Forward)?;
    for (index, entry) in rows.take(STEP_MAX).enumerate() {
        let (age_key, _) = entry?;
        let (id, key, upload) = upload::split(expiry::split_upload_age(&age_key)?.1)?;
        let key = KeyName::new(key)?;
        commands.extend(bucket_address(view, id)?.map(|address| Command::AbortUpload { address, key, upload }));
        *cursor = (index + 1 == STEP_MAX).then_some(age_key);
    }
    Ok(commands)
}

/// Recovers the acknowledged data of the files that `command` closes. A file for which that fails stays open.
async fn with_recovered_streams<L: Log>(service: &FileService<L>, command: Command) -> Command {
    let Command::ExpireLeases { files, idle_ms } = command else { return command };
    let outcomes = join_all(files.iter().map(|file| service.recover_stream(*file))).await;
    let mut recovered = Vec::new();
    for (file, outcome) in files.into_iter().zip(outcomes) {
        match outcome {
            Ok(()) => recovered.push(file),
            Err(error) => tracing::warn!(%error, lease = file.1, "failed to close a file whose lease has expired"),
        }
    }
    Command::ExpireLeases { files: recovered, idle_ms }
}

/// Runs the housekeeping loop until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(service: Arc<FileService<L>>, wakers: Arc<Wakers>, shutdown: CancellationToken) {
    let pass = Mutex::new(Pass::START);
    let mut period = 0;
    let step = || {
        let now = service.shared.now_ms() / PURGED_SCAN_MS;
        pass.lock().purged |= std::mem::replace(&mut period, now) != now;
        step(&service, &pass)
    };
    task(&service.shared, "housekeeping").run(&wakers.housekeeping, shutdown, step).await;
}

pub(crate) async fn step<L: Log>(service: &FileService<L>, progress: &Mutex<Pass>) -> Result<Step, Error> {
    let limits = [
        service.shared.config.lease_hard_limit,
        service.shared.config.multipart_upload_ttl,
        service.shared.config.trash_interval,
    ];
    let idle = limits.iter().map(|limit| limit.as_millis()).filter(|ms| *ms != 0).min().map_or(Step::Idle, Step::After);
    let mut pass = std::mem::replace(&mut *progress.lock(), Pass::START);
    if !service.shared.can_run_background_work().await {
        progress.lock().purged = pass.purged;
        return Ok(idle);
    }
    let time = service.shared.time();
    let view = service.shared.log.view();
    let config = service.shared.config.clone();
    let planned = tokio::task::spawn_blocking(move || (plan(&view, &config, time, &mut pass), pass)).await;
    let (commands, pass) =
        planned.map_err(|error| Error::internal(format!("the housekeeping scan was interrupted: {error}")))?;
    let commands = commands?;
    let is_complete = pass == Pass::END;
    if !is_complete {
        *progress.lock() = pass;
    }
    let propose = |command| async move {
        let audit = trash_auditor(&command);
        let outcome = service.shared.log.propose_internal(with_recovered_streams(service, command).await).await;
        if let Some(audit) = audit.filter(|_| outcome.is_ok()) {
            audit();
        }
        outcome
    };
    let outcomes = join_all(commands.into_iter().map(propose)).await;
    // A single command may be rejected because a client changed the row first. The loop backs off only if all commands
    // fail.
    if let Some(Err(error)) = outcomes.last().filter(|_| outcomes.iter().all(Result::is_err)) {
        let mut pass = progress.lock();
        (pass.trash, pass.purged) = (is_complete, false);
        return Err(error.clone());
    }
    Ok(if is_complete { idle } else { Step::Again })
}
