//! Takes and deletes the snapshots of schedules ([`crate::core::snapshots::schedule`]).
//!
//! The leader keeps the scheduled buckets in a [`Queue`], so it reads no rows between two ticks. The bucket that has
//! waited longest goes first. Whether a snapshot is missed follows from its deadline and the clock, so a miss shows
//! even if the loop never reaches the bucket.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ozone_common::id::BucketId;
use ozone_common::time::Utc;
use ozone_common::{Error, RetryClass};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::{LEADER_POLL_MS, Step, Wakers, task};
use crate::core::command::Command;
use crate::core::snapshots::schedule::{self, Deadline, Need};
use crate::log::Log;
use crate::service::Shared;

/// LIMIT: buckets that one step advances.
const BATCH_MAX: usize = 128;
/// The pause before a bucket whose snapshot was not taken is tried again.
const RETRY_MS: u64 = 1000;
/// Interval between the searches for scheduled buckets, which compensate for lost hints.
const SEARCH_INTERVAL_MS: u64 = 60 * 60 * 1000;
/// Interval between the updates of the metric of missed snapshots.
const METRIC_INTERVAL: Duration = Duration::from_secs(1);

/// A bucket in the [`Queue`].
struct Entry {
    need: Need,
    deadline: Deadline,
    /// The time from which the bucket waits to be served.
    turn_ms: u64,
    failure: Option<Failure>,
}

/// The failure of a bucket's last command.
struct Failure {
    error: Error,
    retry_ms: u64,
}

impl Entry {
    fn is_missed(&self, now_ms: u64) -> bool {
        let is_refused = self.failure.as_ref().is_some_and(|it| it.error.retry == RetryClass::Never);
        now_ms >= if is_refused { self.deadline.due_ms } else { self.deadline.missed_ms }
    }
}

/// The scheduled buckets. It is empty on a follower.
#[derive(Default)]
pub(crate) struct Queue {
    entries: BTreeMap<BucketId, Entry>,
    /// The `turn_ms` of each entry.
    order: BTreeSet<(u64, BucketId)>,
    /// The reason why the OM accepts no changes, if it does not.
    pause: Option<Error>,
}

impl Queue {
    fn insert(&mut self, bucket: BucketId, entry: Entry) {
        self.order.insert((entry.turn_ms, bucket));
        self.entries.insert(bucket, entry);
    }

    fn remove(&mut self, bucket: BucketId) -> Option<Entry> {
        self.entries.remove(&bucket).inspect(|entry| _ = self.order.remove(&(entry.turn_ms, bucket)))
    }

    /// Returns the buckets that have waited longest, each with whether it needs a command.
    fn batch(&self, now_ms: u64) -> Vec<(BucketId, bool)> {
        let waiting = self.order.iter().take_while(|(turn_ms, _)| *turn_ms <= now_ms).take(BATCH_MAX);
        waiting.map(|(_, bucket)| (*bucket, self.entries[bucket].need != Need::EndOfRound)).collect()
    }

    fn missed_entries(&self, now_ms: u64) -> impl Iterator<Item = (&BucketId, &Entry)> {
        self.entries.iter().filter(move |(_, entry)| entry.is_missed(now_ms))
    }

    /// Returns up to `limit` buckets that have missed a snapshot, each with the cause, the longest wait first.
    pub fn missed(&self, now_ms: u64, limit: usize) -> Vec<(BucketId, String)> {
        let mut all = Vec::from_iter(self.missed_entries(now_ms).map(|(bucket, it)| (it.deadline.due_ms, *bucket)));
        all.sort_unstable();
        all.iter().take(limit).filter_map(|&(_, bucket)| Some((bucket, self.cause_of_miss(bucket, now_ms)?))).collect()
    }

    /// Returns the cause, if the bucket has missed a snapshot.
    pub fn cause_of_miss(&self, bucket: BucketId, now_ms: u64) -> Option<String> {
        let entry = self.entries.get(&bucket).filter(|entry| entry.is_missed(now_ms))?;
        let due = Utc::from_ms(entry.deadline.due_ms);
        Some(match self.pause.as_ref().or_else(|| entry.failure.as_ref().map(|it| &it.error)) {
            Some(error) => error.message.clone(),
            None if entry.need == Need::EndOfRound => {
                format!("it has been due since {due}, but the bucket is a mirror in the middle of a round")
            }
            None => format!("it has been due since {due}, but the OM cannot keep up with the schedules"),
        })
    }
}

/// The loop's state, which a new leader rebuilds from the rows.
#[derive(Default)]
pub(crate) struct Progress {
    /// The term and the interval of the last search.
    searched: Option<(u64, u64)>,
    /// The time of the last step.
    stepped_ms: u64,
    /// The buckets whose rows may differ from their entries.
    stale: BTreeSet<BucketId>,
}

impl Progress {
    /// Notes that the schedule of a bucket, or of any, may have changed.
    pub fn note(&mut self, bucket: Option<BucketId>) {
        match bucket {
            Some(bucket) => _ = self.stale.insert(bucket),
            None => self.searched = None,
        }
    }
}

/// Runs the loop until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(shared: Arc<Shared<L>>, wakers: Arc<Wakers>, shutdown: CancellationToken) {
    let progress = Mutex::new(Progress::default());
    let task = task(&shared, "snapshot schedules");
    let steps = task.run(&wakers.schedules, shutdown.clone(), || async {
        let mut progress = progress.lock().await;
        std::mem::take(&mut *wakers.schedule_buckets.lock()).into_iter().for_each(|bucket| progress.note(bucket));
        step(&shared, &mut progress).await
    });
    // The metric must also rise while a step hangs, or while the task pauses after an error.
    let metric = async {
        while shutdown.run_until_cancelled(tokio::time::sleep(METRIC_INTERVAL)).await.is_some() {
            let count = shared.schedules.lock().missed_entries(shared.now_ms()).count();
            shared.metrics.snapshots_missed.set(count as f64);
        }
    };
    futures::future::join(steps, metric).await;
}

pub(crate) async fn step<L: Log>(shared: &Shared<L>, progress: &mut Progress) -> Result<Step, Error> {
    if !shared.log.state().leader || shared.require_layout().await.is_err() {
        *progress = Progress::default();
        *shared.schedules.lock() = Queue::default();
        return Ok(Step::After(LEADER_POLL_MS));
    }
    let pause = shared.admit_change().await.err();
    let is_paused = pause.is_some();
    shared.schedules.lock().pause = pause;
    search(shared, progress).await?;
    refresh(shared, progress).await?;
    if is_paused {
        return Ok(Step::After(LEADER_POLL_MS));
    }
    let now_ms = shared.now_ms();
    let batch = shared.schedules.lock().batch(now_ms);
    if batch.is_empty() {
        let next_ms = shared.schedules.lock().order.first().map_or(u64::MAX, |(turn_ms, _)| turn_ms - now_ms);
        return Ok(Step::After(next_ms.min(LEADER_POLL_MS)));
    }
    progress.stale.extend(batch.iter().map(|(bucket, _)| *bucket));
    let commands = batch.into_iter().filter(|(_, needs_command)| *needs_command);
    let results = join_all(commands.map(|(bucket, _)| advance(shared, bucket))).await;
    refresh(shared, progress).await?;
    results.into_iter().collect::<Result<(), _>>().map(|()| Step::Again)
}

/// Marks all scheduled buckets as stale, if hints may have been lost or the clock was set back.
async fn search<L: Log>(shared: &Shared<L>, progress: &mut Progress) -> Result<(), Error> {
    let now_ms = shared.now_ms();
    let search = Some((shared.log.state().term, now_ms / SEARCH_INTERVAL_MS));
    if progress.searched != search || now_ms < progress.stepped_ms {
        progress.stale.extend(shared.read_blocking(|view| schedule::buckets(view)).await?);
        progress.stale.extend(shared.schedules.lock().entries.keys());
        progress.searched = search;
    }
    progress.stepped_ms = now_ms;
    Ok(())
}

/// Updates the entries of the stale buckets from their rows.
async fn refresh<L: Log>(shared: &Shared<L>, progress: &mut Progress) -> Result<(), Error> {
    if progress.stale.is_empty() {
        return Ok(());
    }
    let now_ms = shared.now_ms();
    let stale: Vec<_> = {
        let queue = shared.schedules.lock();
        let noticed_ms = |bucket| queue.entries.get(&bucket).map_or(now_ms, |entry| entry.deadline.due_ms);
        progress.stale.iter().map(|&bucket| (bucket, noticed_ms(bucket))).collect()
    };
    let read = shared.read_blocking(move |view| {
        let need = |(bucket, noticed_ms)| Ok((bucket, schedule::need(view, bucket, now_ms, noticed_ms)?));
        stale.into_iter().map(need).collect::<Result<Vec<_>, _>>()
    });
    let needs = read.await?;
    progress.stale.clear();
    let mut queue = shared.schedules.lock();
    for (bucket, found) in needs {
        let old = queue.remove(bucket);
        let Some((need, deadline)) = found else { continue };
        let failure = old.and_then(|old| old.failure).filter(|_| matches!(need, Need::Tick | Need::Expiry(_)));
        let turn_ms = match (need, &failure) {
            (_, Some(failure)) => failure.retry_ms.min(now_ms + RETRY_MS),
            (Need::EndOfRound, _) => now_ms + RETRY_MS,
            (Need::Expiry(_), _) => deadline.due_ms.min(now_ms),
            (Need::Tick | Need::Nothing, _) => deadline.due_ms,
        };
        queue.insert(bucket, Entry { need, deadline, turn_ms, failure });
    }
    Ok(())
}

/// Proposes a bucket's command, and records the outcome in its entry. A refusal concerns only that bucket, so it is
/// not returned.
async fn advance<L: Log>(shared: &Shared<L>, bucket: BucketId) -> Result<(), Error> {
    let error = shared.log.propose_internal(Command::AdvanceSchedule(bucket)).await.err();
    let failure = error.clone().map(|error| Failure { error, retry_ms: shared.now_ms() + RETRY_MS });
    let earlier =
        shared.schedules.lock().entries.get_mut(&bucket).and_then(|it| std::mem::replace(&mut it.failure, failure));
    match error {
        Some(error) if error.retry != RetryClass::Never => return Err(error),
        Some(error) if earlier.is_none() => tracing::warn!(%bucket, %error, "failed to advance a snapshot schedule"),
        _ => {}
    }
    Ok(())
}
