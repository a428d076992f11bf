//! The leader's background loops, which free deleted data and expire grants, among other tasks.
//!
//! Each loop plans its work from the rows, performs one bounded step, and sleeps until there is more work. It wakes on
//! a hint from the core, at the next deadline, or for an infrequent poll that compensates for lost hints. On followers,
//! only `inline_size` does any work.

pub mod backfill;
pub mod grant_expiry;
pub mod housekeeping;
pub mod inline_size;
pub mod key_purge;
pub mod key_use;
pub mod lifecycle;
pub mod notify;
pub mod reclaim;
pub mod reencrypt;
pub mod site;
pub mod time;
pub mod work;

use std::collections::BTreeSet;
use std::time::Duration;

use ozone_common::id::BucketId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::core::Hint;

/// Maximum time that a loop sleeps, because a hint may be lost or this member may become the leader.
const SLEEP_MAX: Duration = Duration::from_secs(60);
/// Delay before the first retry of a failed step. The delay doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
/// Maximum delay between retries.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The signals that wake the background loops.
#[derive(Debug, Default)]
pub struct Wakers {
    deleted: Notify,
    reclaim: Notify,
    grants: Notify,
    events: Notify,
    lifecycle: Notify,
    /// The buckets of the lifecycle hints that the loop has not taken yet.
    lifecycle_buckets: Mutex<BTreeSet<BucketId>>,
    work: Notify,
    /// The buckets of the work hints that the loop has not taken yet.
    work_buckets: Mutex<BTreeSet<BucketId>>,
    /// Never notified, because housekeeping runs only on a timer.
    housekeeping: Notify,
}

impl Wakers {
    /// Wakes the loop that handles `hint`.
    pub fn wake(&self, hint: Hint) {
        match hint {
            Hint::DeletedBlocks => self.deleted.notify_one(),
            Hint::DeletedParts | Hint::DeletedDirectories | Hint::DeletedSnapshots | Hint::EndedPins => {
                self.reclaim.notify_one();
            }
            Hint::Grants => self.grants.notify_one(),
            Hint::Events => self.events.notify_one(),
            Hint::Lifecycle(bucket) => {
                self.lifecycle_buckets.lock().insert(bucket);
                self.lifecycle.notify_one();
            }
            Hint::Work(bucket) => {
                self.work_buckets.lock().insert(bucket);
                self.work.notify_one();
            }
            Hint::EventsDropped { bucket, count, reason } => notify::report_dropped(bucket, None, count, reason),
        }
    }
}

/// The result of one step of a loop, which determines when the next step runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// More work may be available immediately.
    Again,
    /// No work is due for this many milliseconds.
    After(u64),
    /// No work is due until a hint arrives.
    Idle,
}

/// Calls `step` until `shutdown` is cancelled. Sleeps between calls as each [`Step`] requests, and backs off after
/// errors.
async fn run<F: Future<Output = Result<Step, ozone_common::Error>>>(
    task: &'static str,
    waker: &Notify,
    shutdown: CancellationToken,
    mut step: impl FnMut() -> F,
) {
    let mut backoff = BACKOFF_MIN;
    loop {
        let sleep = match step().await {
            Ok(next) => {
                backoff = BACKOFF_MIN;
                match next {
                    Step::Again => Duration::ZERO,
                    Step::After(ms) => Duration::from_millis(ms).min(SLEEP_MAX),
                    Step::Idle => SLEEP_MAX,
                }
            }
            Err(error) => {
                // The growing backoff limits the rate of this warning.
                tracing::warn!(%error, task, retry_ms = backoff.as_millis() as u64, "background task failed; retrying");
                let delay = backoff;
                backoff = (backoff * 2).min(BACKOFF_MAX);
                tokio::select! {
                    () = shutdown.cancelled() => return,
                    () = tokio::time::sleep(delay) => continue,
                }
            }
        };
        if shutdown.is_cancelled() {
            return;
        }
        if !sleep.is_zero() {
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = waker.notified() => {}
                () = tokio::time::sleep(sleep) => {}
            }
        }
    }
}
