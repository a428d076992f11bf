//! Runs the passes that fill the work table ([`crate::core::work::scan`]), and updates the metrics of the work. Buckets
//! that have a pass take turns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use metrics::gauge;
use ozone_common::Error;
use ozone_common::id::BucketId;
use ozone_common::replication::Replication;
use ozone_proto::om::v1 as om;
use ozone_proto::scm::v1::{self as scm, scm_request, scm_response};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::{Step, Wakers, buckets_left, task};
use crate::blocks::scm_client::unexpected_response;
use crate::core::command::{Command, WorkCommand};
use crate::core::work::scan::{self, Limits, Plan, ScanStep};
use crate::log::Log;
use crate::service::WorkService;

/// Interval between the searches for buckets that have a pass, which also update the metrics.
const SEARCH_INTERVAL: Duration = Duration::from_secs(15);
/// Interval at which a follower, and a paused pass, check whether they can continue.
const POLL: Duration = Duration::from_millis(500);
/// Pause after each command, in milliseconds, in which client requests have the leader to themselves.
const PAUSE_MS: u64 = 2;
/// LIMIT: containers in one request to the SCM.
const CONTAINERS_MAX: usize = 1000;

/// The loop's state, which a new leader rebuilds from the rows.
#[derive(Default)]
pub(crate) struct Progress {
    /// The term of the last search, and when the next one is due.
    searched: Option<(u64, Duration)>,
    /// The buckets that may have a pass, each with the time of its next step.
    buckets: BTreeMap<BucketId, Duration>,
}

/// Runs the loop until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(service: Arc<WorkService<L>>, wakers: Arc<Wakers>, shutdown: CancellationToken) {
    let progress = Mutex::new(Progress::default());
    set_gauges(&om::WorkSummary::default());
    let task = task(&service.shared, "conversion scan");
    task.run(&wakers.work, shutdown, || async {
        let mut progress = progress.lock().await;
        let hinted = std::mem::take(&mut *wakers.work_buckets.lock());
        for bucket in hinted {
            progress.buckets.entry(bucket).or_default();
        }
        let result = step(&service, &mut progress).await;
        task.set_progress(&buckets_left(progress.buckets.len()));
        result
    })
    .await;
}

pub(crate) async fn step<L: Log>(service: &WorkService<L>, progress: &mut Progress) -> Result<Step, Error> {
    let after = |delay: Duration| Step::After(delay.as_millis() as u64 + 1);
    if !service.shared.can_run_background_work().await {
        if std::mem::take(progress).searched.is_some() {
            set_gauges(&om::WorkSummary::default());
        }
        return Ok(after(POLL));
    }
    let term = service.shared.log.state().term;
    let now = service.shared.env.clock.boot();
    let search_at = match progress.searched {
        Some((searched_in, next)) if searched_in == term && now < next => next,
        _ => {
            for bucket in service.shared.read_blocking(move |view| scan::pending_buckets(view)).await? {
                progress.buckets.entry(bucket).or_default();
            }
            set_gauges(&service.work_progress().await?);
            progress.searched.insert((term, now + SEARCH_INTERVAL)).1
        }
    };
    let Some((&bucket, due)) = progress.buckets.iter_mut().min_by_key(|(_, due)| **due) else {
        return Ok(after(search_at - now));
    };
    if *due > now {
        return Ok(after(*due - now));
    }
    if service.lacks_space_for_work().await? {
        return Ok(after(POLL));
    }
    // The turn passes on even if this step fails, so that one bucket cannot block the others.
    *due = now;
    let mut next = match service.shared.read_blocking(move |view| scan::plan(view, bucket, Limits::STEP)).await? {
        Plan::Step(next) => next,
        Plan::Paused => {
            *due = now + POLL;
            return Ok(Step::Again);
        }
        Plan::Finished => {
            progress.buckets.remove(&bucket);
            return Ok(Step::Again);
        }
    };
    retain_replicated(service, &mut next).await?;
    service.shared.log.propose_internal(Command::Work(WorkCommand::Scan(bucket, next))).await?;
    Ok(Step::After(PAUSE_MS))
}

/// Keeps the suspects of a survey whose large blocks are in containers of replicas. Only the SCM knows these.
async fn retain_replicated<L: Log>(service: &WorkService<L>, step: &mut ScanStep) -> Result<(), Error> {
    let containers: Vec<u64> = step.suspects.keys().map(|id| id.get()).collect();
    let mut replicated = BTreeSet::new();
    for chunk in containers.chunks(CONTAINERS_MAX) {
        let request = scm::GetContainers { containers: chunk.to_vec() };
        let scm_response::Op::Containers(list) =
            service.shared.scm.call(scm_request::Op::GetContainers(request)).await?
        else {
            return Err(unexpected_response("GetContainers"));
        };
        for container in list.containers {
            if container.replication.parse::<Replication>()?.small_of().is_some() {
                replicated.insert(container.id);
            }
        }
    }
    step.suspects.retain(|id, _| replicated.contains(&id.get()));
    Ok(())
}

fn set_gauges(summary: &om::WorkSummary) {
    let total = summary.total.unwrap_or_default();
    for (state, amount) in [
        ("left", total.left),
        ("skipped", total.skipped),
        ("failed", total.failed),
        ("below", total.below),
        ("fallback", total.fallback),
        ("unencrypted", total.unencrypted),
    ] {
        let om::WorkAmount { keys, bytes } = amount.unwrap_or_default();
        gauge!("ozone_om_work_keys", "state" => state).set(keys as f64);
        gauge!("ozone_om_work_bytes", "state" => state).set(bytes as f64);
    }
    gauge!("ozone_om_work_oldest_seconds").set(total.oldest_age_ms as f64 / 1000.0);
}
