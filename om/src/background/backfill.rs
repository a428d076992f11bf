//! Adds the entries of old buckets to the inode index and to the usage statistics, and old uploads to the index by age,
//! once the upgrade is finalized. Later rows are indexed from the start, so the loop has no further work once it has
//! finished the tasks that it found.

use std::sync::Arc;

use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{Step, task};
use crate::core::command::Command;
use crate::core::directories::inodes;
use crate::core::statistics::backfill;
use crate::log::Log;
use crate::service::Shared;
use crate::tables::{Feature, bucket, expiry};

/// LIMIT: maximum number of entries that one command adds.
const ROWS_MAX: usize = 256;
/// Pause after each command, in milliseconds, in which client requests have the leader to themselves.
const PAUSE_MS: u64 = 2;
/// Interval at which a member checks whether it has become the leader of an upgraded group, in milliseconds.
const POLL_MS: u64 = 500;

// One check of the layout version serves all tasks.
const _: () = assert!(Feature::InodeIndex.layout() == Feature::Statistics.layout());
const _: () = assert!(Feature::InodeIndex.layout() == Feature::ExpiryIndex.layout());

/// The structure that lacks entries.
#[derive(Clone, Copy)]
enum Task {
    InodeIndex(BucketId),
    Statistics(BucketId),
    UploadAges,
}

/// The remaining work, with the next task last, or `None` until this member has searched for it.
type Remaining = Mutex<Option<Vec<Task>>>;

/// Runs the loop until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(shared: Arc<Shared<L>>, shutdown: CancellationToken) {
    let remaining = Remaining::default();
    task(&shared, "backfill").run(&Notify::new(), shutdown, || step(&shared, &remaining)).await;
}

async fn step<L: Log>(shared: &Shared<L>, remaining: &Remaining) -> Result<Step, Error> {
    if remaining.lock().as_ref().is_some_and(Vec::is_empty) {
        return Ok(Step::Idle);
    }
    if !shared.can_run_background_work().await {
        return Ok(Step::After(POLL_MS));
    }
    if remaining.lock().is_none() {
        // ORDER: the reply waits for all earlier commands, so the search sees every bucket of the previous layout.
        match shared.log.propose_internal(Command::CheckInodeIndex).await {
            Err(error) if error.code == ErrorCode::NotSupported => return Ok(Step::After(POLL_MS)),
            checked => checked?,
        };
        let found = shared.read_blocking(|view| {
            let statistics = backfill::pending_buckets(view)?.into_iter().map(Task::Statistics);
            let index = inodes::unindexed_buckets(view)?.into_iter().map(Task::InodeIndex);
            let uploads = (!expiry::upload_ages_backfill(view)?.done).then_some(Task::UploadAges);
            Ok(statistics.chain(index).chain(uploads).collect::<Vec<_>>())
        });
        let found = found.await?;
        *remaining.lock() = Some(found);
    }
    let next = remaining.lock().as_ref().and_then(|tasks| tasks.last().copied());
    let Some(task) = next else { return Ok(Step::Idle) };
    let command = match task {
        Task::InodeIndex(bucket) => Command::IndexBucket { bucket, limit: ROWS_MAX },
        Task::Statistics(bucket) => Command::BackfillStatistics { bucket, limit: ROWS_MAX },
        Task::UploadAges => Command::IndexUploads { limit: ROWS_MAX },
    };
    shared.log.propose_internal(command).await?;
    if is_pending(&shared.log.view(), task).map_err(|error| crate::error::store(&error))? {
        return Ok(Step::After(PAUSE_MS));
    }
    match task {
        Task::InodeIndex(id) => tracing::info!(bucket = %id, "indexed the inode IDs of a bucket"),
        Task::Statistics(id) => tracing::info!(bucket = %id, "added the keys of a bucket to the usage statistics"),
        Task::UploadAges => tracing::debug!("indexed the multipart uploads by age"),
    }
    remaining.lock().get_or_insert_default().pop();
    Ok(Step::After(PAUSE_MS))
}

fn is_pending(view: &dyn Read, task: Task) -> ozone_kvstore::Result<bool> {
    Ok(match task {
        Task::InodeIndex(id) => bucket::by_id(view, id)?.as_ref().is_some_and(inodes::is_unindexed),
        Task::Statistics(id) => bucket::by_id(view, id)?.as_ref().is_some_and(backfill::is_pending),
        Task::UploadAges => !expiry::upload_ages_backfill(view)?.done,
    })
}
