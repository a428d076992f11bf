//! Runs the consistency check and its repairs in the leader (docs/internals/fsck.md).
//!
//! The leader keeps one [`Run`] in memory: the latest check of its term, with its findings. Only the progress is
//! replicated, so that another leader can continue the check.

mod check;
mod cluster;
mod findings;
#[cfg(test)]
mod model_test;
#[cfg(test)]
mod owners_test;
mod repair;
mod scan;
#[cfg(test)]
mod test_support;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{FsckPhase, FsckStatus, FsckTotals};
use ozone_rpc::background;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

pub(crate) use self::cluster::{DatanodeClient, Datanodes, original_container};
pub(crate) use self::findings::Findings;
use crate::log::Log;
use crate::service::FsckService;
use crate::tables::fsck::ProgressRow;

/// How often a running task verifies that this member still leads.
const LEADERSHIP_INTERVAL: Duration = Duration::from_millis(100);

/// The resources that a check may use.
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// Bytes of each of these: a pass's references, a recount, the candidate findings, and those that are kept.
    memory: usize,
    /// The minimum time between two saves of the progress.
    save_interval: Duration,
}

/// LIMIT: 128 MiB hold the references to about 400 million small blocks, or to 300,000 containers of large blocks.
const LIMITS: Limits = Limits { memory: 128 << 20, save_interval: Duration::from_secs(2) };

/// The work that a run is waiting for.
#[derive(Debug)]
enum Task {
    Check(ProgressRow),
    Repair { orphans: bool, counters: bool },
}

/// One check, and the repair that may follow it.
pub(crate) struct Run {
    term: u64,
    /// The only containers to check, or empty for a check of everything.
    scope: BTreeSet<u64>,
    status: watch::Sender<FsckStatus>,
    findings: Mutex<Arc<Findings>>,
    task: Mutex<Option<Task>>,
    /// Whether a repair has started. The findings are outdated from then on.
    is_repair_started: Mutex<bool>,
    stop: CancellationToken,
}

impl Run {
    /// Creates a check that continues from `progress`.
    pub fn new(term: u64, scope: BTreeSet<u64>, progress: ProgressRow, resumed: bool) -> Self {
        let status = FsckStatus {
            id: progress.id,
            phase: FsckPhase::Namespace.into(),
            started_ms: progress.started_ms,
            resumed,
            totals: Some(FsckTotals::default()),
            scope: scope.iter().copied().collect(),
            ..FsckStatus::default()
        };
        Self {
            term,
            scope,
            status: watch::Sender::new(status),
            findings: Mutex::default(),
            task: Mutex::new(Some(Task::Check(progress))),
            is_repair_started: Mutex::new(false),
            stop: CancellationToken::new(),
        }
    }

    pub fn id(&self) -> u64 {
        self.status.borrow().id
    }

    pub fn phase(&self) -> FsckPhase {
        self.status.borrow().phase()
    }

    pub fn status(&self) -> FsckStatus {
        self.status.borrow().clone()
    }

    pub fn findings(&self) -> Arc<Findings> {
        self.findings.lock().clone()
    }

    /// Waits until no check or repair is running.
    pub async fn ended(&self) {
        let mut status = self.status.subscribe();
        // The sender outlives this call, so `changed` cannot fail.
        while !has_ended(self.phase()) && status.changed().await.is_ok() {}
    }

    /// Stops the running check or repair, if there is one, and reports `cause` as its error.
    pub fn fail(&self, cause: &str) {
        if self.update(|status| (status.phase, status.error) = (FsckPhase::Failed.into(), cause.to_owned())) {
            self.stop.cancel();
        }
    }

    /// Changes the status and returns true, unless the task has ended.
    fn update(&self, change: impl FnOnce(&mut FsckStatus)) -> bool {
        self.status.send_if_modified(|status| {
            let is_running = !has_ended(status.phase());
            if is_running {
                change(status);
            }
            is_running
        })
    }
}

fn has_ended(phase: FsckPhase) -> bool {
    matches!(phase, FsckPhase::Done | FsckPhase::Failed)
}

/// The latest run of this member.
#[derive(Default)]
pub(crate) struct Runs {
    latest: Mutex<Option<Arc<Run>>>,
    has_task: Notify,
}

impl Runs {
    /// Returns the latest run, if it belongs to `term`.
    pub fn latest(&self, term: u64) -> Option<Arc<Run>> {
        self.latest.lock().clone().filter(|run| run.term == term)
    }

    /// Starts `run`. With `may_join`, returns the run that is in progress instead, if it has the same scope.
    ///
    /// # Errors
    /// `EntityInUse` if any other check or a repair is in progress.
    pub fn start(&self, run: Run, may_join: bool) -> Result<Arc<Run>, Error> {
        let mut latest = self.latest.lock();
        match latest.as_ref().filter(|other| other.term == run.term && !has_ended(other.phase())) {
            Some(other) if may_join && other.scope == run.scope && other.phase() != FsckPhase::Repairing => {
                Ok(other.clone())
            }
            Some(_) => {
                let text = "another check or a repair is running; follow it with `ozone admin fsck --resume`, or stop \
                            it with `ozone admin fsck --cancel`";
                Err(Error::new(ErrorCode::EntityInUse, text))
            }
            None => {
                self.has_task.notify_one();
                Ok(latest.insert(Arc::new(run)).clone())
            }
        }
    }

    /// Starts to repair the findings of `run`.
    ///
    /// # Errors
    /// `PreconditionFailed` unless `run` is the latest one, has finished and has not been repaired.
    pub fn start_repair(&self, run: &Arc<Run>, orphans: bool, counters: bool) -> Result<(), Error> {
        let latest = self.latest.lock();
        let is_latest = latest.as_ref().is_some_and(|latest| Arc::ptr_eq(latest, run));
        if !is_latest || run.phase() != FsckPhase::Done || std::mem::replace(&mut *run.is_repair_started.lock(), true) {
            let text = "cannot repair: the check is unfinished, or its findings are outdated; check again";
            return Err(Error::new(ErrorCode::PreconditionFailed, text));
        }
        run.status.send_modify(|status| status.set_phase(FsckPhase::Repairing));
        *run.task.lock() = Some(Task::Repair { orphans, counters });
        self.has_task.notify_one();
        Ok(())
    }
}

/// What a check or a repair works with.
struct Job<'a, L> {
    service: &'a FsckService<L>,
    datanodes: &'a dyn Datanodes,
    run: &'a Run,
    limits: Limits,
}

/// Executes the requested checks and repairs, one at a time, until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(
    service: Arc<FsckService<L>>,
    datanodes: DatanodeClient,
    shutdown: CancellationToken,
) {
    let listed = crate::background::task(&service.shared, "fsck");
    let running = async {
        loop {
            service.runs.has_task.notified().await;
            listed.step(step(&service, &datanodes, LIMITS, &listed).map(Ok)).await;
        }
    };
    shutdown.run_until_cancelled(running).await;
}

/// Executes the task of the latest run, if it has one.
async fn step<L: Log>(service: &FsckService<L>, datanodes: &dyn Datanodes, limits: Limits, listed: &background::Task) {
    let Some(run) = service.runs.latest.lock().clone() else { return };
    let Some(task) = run.task.lock().take() else { return };
    let job = Job { service, datanodes, run: &run, limits };
    let work = async {
        match task {
            Task::Check(progress) => job.check(progress).await,
            Task::Repair { orphans, counters } => job.repair(orphans, counters).await,
        }
    };
    let deposed = async {
        while service.shared.log.state().leader && service.shared.log.state().term == run.term {
            tokio::time::sleep(LEADERSHIP_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = run.stop.cancelled() => {}
        () = deposed => run.fail("the OM's leader has changed"),
        outcome = work => match outcome {
            Ok(()) => {
                run.update(|status| status.set_phase(FsckPhase::Done));
                tracing::info!(totals = ?run.status().totals.unwrap_or_default(), "fsck finished");
            }
            Err(error) => {
                tracing::warn!(%error, "fsck failed");
                run.fail(&error.message);
            }
        },
    }
    // The run fails as an item, because nothing retries it, and so a stuck task would stay in the status.
    if run.phase() == FsckPhase::Failed {
        listed.fail_item(run.status().error);
    }
}
