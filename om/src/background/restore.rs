//! Runs the restores ([`crate::core::restore`]), and deletes their records in time. Buckets take turns.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode, RetryClass};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::{LEADER_POLL_MS, Step, Wakers, buckets_left, task};
use crate::core::command::{Command, RestoreCommand};
use crate::core::identity::{origin, user_state};
use crate::core::restore::{plan, record};
use crate::log::Log;
use crate::service::AccessService;
use crate::tables::secret::OriginRow;
use crate::tables::snapshot_restore::{self as table, RestoreRow};

/// Interval between the searches for expired records.
const SEARCH_INTERVAL_MS: u64 = 60 * 60 * 1000;

/// The loop's state, which a new leader rebuilds from the records.
#[derive(Default)]
pub(crate) struct Progress {
    /// The term and the interval of the last search.
    searched: Option<(u64, u64)>,
    /// The buckets that may have a restore to run.
    pub buckets: BTreeSet<BucketId>,
    /// The ID from which the bucket of the next step is chosen.
    next_bucket: u64,
}

/// Runs the loop until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(service: Arc<AccessService<L>>, wakers: Arc<Wakers>, shutdown: CancellationToken) {
    let progress = Mutex::new(Progress::default());
    let task = task(&service.shared, "restores");
    task.run(&wakers.restores, shutdown, || async {
        let mut progress = progress.lock().await;
        progress.buckets.append(&mut wakers.restore_buckets.lock());
        let result = step(&service, &mut progress).await;
        task.set_progress(&buckets_left(progress.buckets.len()));
        result
    })
    .await;
}

pub(crate) async fn step<L: Log>(service: &AccessService<L>, progress: &mut Progress) -> Result<Step, Error> {
    let shared = &service.shared;
    if !shared.can_run_background_work().await {
        *progress = Progress::default();
        return Ok(Step::After(LEADER_POLL_MS));
    }
    let expiry_ms = shared.time().expiry_ms;
    let search = Some((shared.log.state().term, expiry_ms / SEARCH_INTERVAL_MS));
    if progress.searched != search {
        let records = shared.read_blocking(|view| Ok(table::all(view, None)?.collect::<Result<Vec<_>, _>>()?)).await?;
        for (bucket, id, record) in records {
            progress.buckets.extend(record.is_active().then_some(bucket));
            if record::has_expired(&record, expiry_ms) {
                shared.log.propose_internal(Command::Restore(RestoreCommand::Expire(bucket, id))).await?;
            }
        }
        progress.searched = search;
    }
    let mut in_turn = progress.buckets.range(BucketId(progress.next_bucket)..).chain(&progress.buckets);
    let Some(&bucket) = in_turn.next() else { return Ok(Step::After(LEADER_POLL_MS)) };
    // The turn passes on even if this step fails, so that one bucket cannot block the others.
    progress.next_bucket = bucket.get() + 1;
    let active = shared.read_blocking(move |view| record::all_active(view, bucket)).await?;
    let Some((id, row)) = active.into_iter().next() else {
        progress.buckets.remove(&bucket);
        return Ok(Step::Again);
    };
    match advance(service, (bucket, id), &row).await {
        Err(error) if is_lasting(&error) => {
            tracing::warn!(%error, %bucket, restore = id, "a restore has failed");
            shared.log.propose_internal(Command::Restore(RestoreCommand::Fail(bucket, id, error.message))).await?;
        }
        result => result?,
    }
    Ok(Step::Again)
}

/// A restore outlasts a change of the leader or a full disk, but not the loss of its user's key or permissions.
fn is_lasting(error: &Error) -> bool {
    error.retry == RetryClass::Never
}

async fn advance<L: Log>(service: &AccessService<L>, restore: (BucketId, u64), row: &RestoreRow) -> Result<(), Error> {
    let shared = &service.shared;
    let (author, origin) = (&row.author.user, OriginRow::or_unknown(row.origin.as_ref()));
    origin::require_current(&shared.log.view(), author, &origin, ErrorCode::PermissionDenied, "the restore")?;
    shared.require_origin(author, &origin, "the restore").await?;
    user_state::require_active(&shared.log.view(), author, shared.now_ms())?;
    let user = service.restore_rights(&row.author, row.always_checks_acls).await?;
    let settings = shared.config.settings();
    let steps = shared.read_blocking(move |view| plan::next_steps(view, &settings, restore, user)).await?;
    // No step waits for an earlier one to become durable. One that overtakes another does nothing, and is planned again.
    let proposed = steps.into_iter().map(|step| shared.log.propose_internal(Command::Restore(step)));
    join_all(proposed).await.into_iter().try_for_each(|result| result.map(drop))
}
