//! Takes and deletes the snapshots of schedules ([`crate::core::snapshots::schedule`]).
//!
//! The leader remembers until when each bucket needs nothing, so it reads no rows between two ticks.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use futures::future::join_all;
use ozone_common::id::BucketId;
use ozone_common::time::Utc;
use ozone_common::{Error, RetryClass};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::{LEADER_POLL_MS, Step, Wakers, task};
use crate::core::command::Command;
use crate::core::snapshots::schedule::{self, Need};
use crate::log::Log;
use crate::service::Shared;

/// LIMIT: buckets that one step advances.
const BATCH_MAX: usize = 128;
/// The pause before a bucket whose snapshot was not taken is tried again.
const RETRY_MS: u64 = 1000;
/// How long a mirror's round may delay a snapshot before that counts as missed.
const ROUND_GRACE_MS: u64 = 15 * 60 * 1000;
/// Interval between the searches for scheduled buckets, which compensate for lost hints.
const SEARCH_INTERVAL_MS: u64 = 60 * 60 * 1000;

/// The buckets that lack a snapshot that is due, each with the cause. Only the leader knows them.
#[derive(Default)]
pub(crate) struct Missed(pub parking_lot::Mutex<BTreeMap<BucketId, String>>);

/// The loop's state, which a new leader rebuilds from the rows.
#[derive(Default)]
pub(crate) struct Progress {
    /// The term and the interval of the last search.
    searched: Option<(u64, u64)>,
    /// The scheduled buckets, each with the times at which it needs nothing.
    buckets: BTreeMap<BucketId, Range<u64>>,
}

impl Progress {
    /// Notes that the schedule of a bucket, or of any, may have changed.
    pub fn note(&mut self, bucket: Option<BucketId>) {
        match bucket {
            Some(bucket) => drop(self.buckets.insert(bucket, 0..0)),
            None => self.searched = None,
        }
    }
}

/// Runs the loop until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(shared: Arc<Shared<L>>, wakers: Arc<Wakers>, shutdown: CancellationToken) {
    let progress = Mutex::new(Progress::default());
    let task = task(&shared, "snapshot schedules");
    task.run(&wakers.schedules, shutdown, || async {
        let mut progress = progress.lock().await;
        std::mem::take(&mut *wakers.schedule_buckets.lock()).into_iter().for_each(|bucket| progress.note(bucket));
        let result = step(&shared, &mut progress).await;
        shared.metrics.snapshots_missed.set(shared.missed_snapshots.0.lock().len() as f64);
        result
    })
    .await;
}

pub(crate) async fn step<L: Log>(shared: &Shared<L>, progress: &mut Progress) -> Result<Step, Error> {
    if !shared.can_run_background_work().await {
        *progress = Progress::default();
        shared.missed_snapshots.0.lock().clear();
        return Ok(Step::After(LEADER_POLL_MS));
    }
    let now_ms = shared.now_ms();
    let search = Some((shared.log.state().term, now_ms / SEARCH_INTERVAL_MS));
    if progress.searched != search {
        let found = shared.read_blocking(|view| schedule::buckets(view)).await?;
        let known = progress.buckets.keys().copied();
        progress.buckets = found.into_iter().chain(known).map(|bucket| (bucket, 0..0)).collect();
        progress.searched = search;
    }
    let due = progress.buckets.iter().filter(|(_, idle)| !idle.contains(&now_ms)).map(|(bucket, _)| *bucket);
    let due = Vec::from_iter(due.take(BATCH_MAX));
    if due.is_empty() {
        let next_ms = progress.buckets.values().map(|idle| idle.end - now_ms).min();
        return Ok(Step::After(next_ms.map_or(LEADER_POLL_MS, |next_ms| next_ms.min(LEADER_POLL_MS))));
    }
    let read = shared.read_blocking(move |view| {
        due.into_iter().map(|bucket| Ok((bucket, schedule::need(view, bucket, now_ms)?))).collect::<Result<Vec<_>, _>>()
    });
    let served =
        read.await?.into_iter().map(|(bucket, need)| async move { (bucket, serve(shared, bucket, need).await) });
    let mut outcome = Ok(Step::Again);
    for (bucket, result) in join_all(served).await {
        let (idle, cause) = match result {
            Ok(Outcome::Unscheduled) => (None, None),
            Ok(Outcome::Idle(idle)) => (Some(idle), None),
            Ok(Outcome::Delayed(cause)) => (Some(now_ms..now_ms + RETRY_MS), cause),
            Err(error) => {
                outcome = Err(error);
                continue;
            }
        };
        match idle {
            Some(idle) => progress.buckets.insert(bucket, idle),
            None => progress.buckets.remove(&bucket),
        };
        let mut missed = shared.missed_snapshots.0.lock();
        match cause {
            Some(cause) if missed.insert(bucket, cause.clone()).is_none() => {
                tracing::warn!(%bucket, cause, "a scheduled snapshot was missed");
            }
            Some(_) => {}
            None => drop(missed.remove(&bucket)),
        }
    }
    outcome
}

enum Outcome {
    Unscheduled,
    /// The bucket needs nothing during these times, which may be none.
    Idle(Range<u64>),
    /// Its snapshot was not taken. It counts as missed if there is a cause.
    Delayed(Option<String>),
}

async fn serve<L: Log>(shared: &Shared<L>, bucket: BucketId, need: Option<Need>) -> Result<Outcome, Error> {
    Ok(match need {
        None => Outcome::Unscheduled,
        Some(Need::Nothing(idle)) => Outcome::Idle(idle),
        Some(Need::EndOfRound(since_ms)) => {
            Outcome::Delayed((shared.now_ms() > since_ms + ROUND_GRACE_MS).then(|| {
                format!(
                    "the bucket is a mirror, and has been in the middle of a round since {}",
                    Utc::from_ms(since_ms)
                )
            }))
        }
        Some(Need::Tick | Need::Expiry(_)) => match shared.log.propose_internal(Command::AdvanceSchedule(bucket)).await
        {
            Ok(_) => Outcome::Idle(0..0),
            Err(error) if error.retry == RetryClass::Never => Outcome::Delayed(Some(error.message)),
            Err(error) => return Err(error),
        },
    })
}
