//! Adds the entries of old buckets to the inode index and to the usage statistics, once the upgrade is finalized. Later
//! buckets have both from the start, so the loop has no further work once it has finished the buckets that it found.

use std::sync::Arc;

use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{Step, run};
use crate::core::command::Command;
use crate::core::directories::inodes;
use crate::core::statistics::backfill;
use crate::log::Log;
use crate::service::Om;
use crate::tables::{INODE_LAYOUT, STATISTICS_LAYOUT, bucket};

/// LIMIT: maximum number of entries that one command adds.
const ROWS_MAX: usize = 256;
/// Pause after each command, in milliseconds, in which client requests have the leader to themselves.
const PAUSE_MS: u64 = 2;
/// Interval at which a member checks whether it has become the leader of an upgraded group, in milliseconds.
const POLL_MS: u64 = 500;

// One check of the layout version serves both tasks.
const _: () = assert!(INODE_LAYOUT == STATISTICS_LAYOUT);

/// The structure that lacks entries of a bucket.
#[derive(Clone, Copy)]
enum Task {
    InodeIndex,
    Statistics,
}

/// The remaining work, with the next task last, or `None` until this member has searched for it.
type Remaining = Mutex<Option<Vec<(Task, BucketId)>>>;

/// Runs the loop until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(om: Arc<Om<L>>, shutdown: CancellationToken) {
    let remaining = Remaining::default();
    run("backfill", &Notify::new(), shutdown, || step(&om, &remaining)).await;
}

async fn step<L: Log>(om: &Om<L>, remaining: &Remaining) -> Result<Step, Error> {
    if remaining.lock().as_ref().is_some_and(Vec::is_empty) {
        return Ok(Step::Idle);
    }
    if !om.can_run_background_work().await {
        return Ok(Step::After(POLL_MS));
    }
    if remaining.lock().is_none() {
        // ORDER: the reply waits for all earlier commands, so the search sees every bucket of the previous layout.
        match om.log.propose_internal(Command::CheckInodeIndex).await {
            Err(error) if error.code == ErrorCode::NotSupported => return Ok(Step::After(POLL_MS)),
            checked => checked?,
        };
        let found = om.read_blocking(|view| {
            let statistics = backfill::pending_buckets(view)?.into_iter().map(|id| (Task::Statistics, id));
            let index = inodes::unindexed_buckets(view)?.into_iter().map(|id| (Task::InodeIndex, id));
            Ok(statistics.chain(index).collect::<Vec<_>>())
        });
        let found = found.await?;
        *remaining.lock() = Some(found);
    }
    let next = remaining.lock().as_ref().and_then(|tasks| tasks.last().copied());
    let Some((task, id)) = next else { return Ok(Step::Idle) };
    let command = match task {
        Task::InodeIndex => Command::IndexBucket { bucket: id, limit: ROWS_MAX },
        Task::Statistics => Command::BackfillStatistics { bucket: id, limit: ROWS_MAX },
    };
    om.log.propose_internal(command).await?;
    let row = bucket::by_id(&*om.log.store(), id).map_err(|error| crate::error::store(&error))?;
    match task {
        Task::InodeIndex if row.as_ref().is_some_and(inodes::is_unindexed) => return Ok(Step::After(PAUSE_MS)),
        Task::Statistics if row.as_ref().is_some_and(backfill::is_pending) => return Ok(Step::After(PAUSE_MS)),
        Task::InodeIndex => tracing::info!(bucket = %id, "indexed the inode IDs of a bucket"),
        Task::Statistics => tracing::info!(bucket = %id, "added the keys of a bucket to the usage statistics"),
    }
    remaining.lock().get_or_insert_default().pop();
    Ok(Step::After(PAUSE_MS))
}
