//! Detects that the OM started on older state, and fences it if it did (docs/operations/recovery.md).
//!
//! After changes, the leader logs a checkpoint and has the SCM store its mark. The OM is *behind* if its timeline does
//! not contain the mark that the SCM holds. It then rejects all changes and frees no blocks, but still serves reads.
//!
//! The same exchange returns the SCM's own mark, which the OM stores before it grants the ids of an allocation.

mod marked_scm;
pub(crate) mod unrecorded;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use metrics::gauge;
use ozone_common::telemetry::{Outcome, RateLimit, Record, audit};
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_consensus::timeline::Mark;
use ozone_proto::consensus::v1::LogMark;
use ozone_proto::scm::v1::{self as scm, scm_request, scm_response};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub(crate) use self::marked_scm::MarkedScm;
use crate::blocks::scm_client::unexpected_response;
use crate::core::command::Command;
use crate::error::store;
use crate::log::Log;
use crate::service::Shared;
use crate::tables::marks::{self, TIMELINE};
use crate::tables::restore;

/// How often the leader checks for changes that need a checkpoint. A rollback by less than this interval cannot be
/// detected.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(100);
/// How often the marks are compared when nothing changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long after process startup a change waits for the first comparison. If the SCM does not respond in that time,
/// changes that need no blocks are accepted.
const FIRST_COMPARISON_WAIT: Duration = Duration::from_secs(5);
/// Minimum time that a change waits for the first comparison.
const FIRST_COMPARISON_WAIT_MIN: Duration = Duration::from_secs(1);
/// Number of sequence numbers to skip beyond the SCM's mark after a rollback. Version, bucket and grant ids are derived
/// from sequence numbers, and the lost history may have issued more of them after its last checkpoint.
const SKIPPED_SEQUENCES: u64 = 1 << 24;

/// The reason why a restored OM refuses changes at first.
const AWAITING_MARKS: &str = "the OM was restored from a backup, and waits for the SCM and the datanodes; start them";

/// The result of the last comparison.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
enum Verdict {
    /// No comparison has succeeded yet.
    #[default]
    Unknown,
    /// Neither manager is behind.
    Current,
    /// The SCM is behind. The string describes the cause and the admin's next step.
    ScmBehind(String),
    /// The SCM is adopting containers, which ends without an admin. The string describes its progress.
    ScmRecovering(String),
    /// This OM was restored from a backup, and accepts its older state once the SCM has heard from the datanodes.
    Restored {
        /// The latest mark that the SCM or a datanode holds.
        lost: Mark,
        /// The highest sequence number of the OM that they have seen.
        sequence: u64,
        /// Whether the SCM is current and knows the datanodes' marks.
        can_accept: bool,
    },
    /// This OM is behind.
    Behind {
        /// The mark that the SCM holds.
        lost: Mark,
        /// The highest sequence number of the OM that the SCM has seen.
        sequence: u64,
    },
}

/// The state of the exchange with the SCM.
#[derive(Default)]
struct Exchange {
    /// The log index up to which all changes are covered by a checkpoint.
    covered: u64,
    /// The mark that the SCM last returned, if the timeline contains it.
    verified: Option<Mark>,
    /// The datanodes' marks that the SCM last returned, if the timeline contains them.
    witnessed_verified: Vec<LogMark>,
    /// Whether the SCM holds the latest checkpoint.
    is_recorded: bool,
    /// Whether no datanode had presented its marks to the SCM yet.
    datanodes_pending: bool,
}

/// The OM's fence against rollbacks.
pub(crate) struct Fence {
    scm: Arc<MarkedScm>,
    /// The boot clock's time at process startup.
    started: Duration,
    /// Whether changes are accepted without checking `verdict`.
    is_open: AtomicBool,
    verdict: Mutex<Verdict>,
    /// Held during a comparison, so that concurrent callers do not each log a checkpoint.
    exchange: tokio::sync::Mutex<Exchange>,
}

impl Fence {
    pub fn new(scm: Arc<MarkedScm>, started: Duration) -> Self {
        let (is_open, verdict, exchange) = Default::default();
        Self { scm, started, is_open, verdict, exchange }
    }

    /// Returns a message with the cause and the admin's next step if this OM is behind.
    pub fn behind_reason(&self) -> Option<String> {
        let (lost, sequence) = match *self.verdict.lock() {
            Verdict::Behind { lost, sequence } => (lost, sequence),
            Verdict::Restored { .. } => return Some(AWAITING_MARKS.to_owned()),
            _ => return None,
        };
        let seen = if sequence > lost.sequence { format!("command {sequence}") } else { lost.to_string() };
        Some(format!(
            "the OM's state is older than the cluster's, so it refuses changes and frees no blocks: the SCM has seen \
             {seen}, which the OM does not have. Stop all OMs and start them on their newest data directories; if \
             those are lost, see `ozone admin rollback accept --help`"
        ))
    }

    fn refuse_if_behind(&self) -> Result<(), Error> {
        match self.behind_reason() {
            Some(cause) if cause == AWAITING_MARKS => Err(Error::new(ErrorCode::SafeMode, cause)),
            cause => cause.map_or(Ok(()), |cause| Err(fenced_error(cause))),
        }
    }

    fn refuse_if_either_is_behind(&self) -> Result<(), Error> {
        match &*self.verdict.lock() {
            Verdict::ScmBehind(cause) => return Err(fenced_error(cause.clone())),
            Verdict::ScmRecovering(cause) => return Err(Error::new(ErrorCode::SafeMode, cause.clone())),
            _ => {}
        }
        self.refuse_if_behind()
    }

    fn is_unknown(&self) -> bool {
        *self.verdict.lock() == Verdict::Unknown
    }

    fn set_verdict(&self, verdict: Verdict) {
        let is_behind = matches!(verdict, Verdict::Behind { .. } | Verdict::Restored { .. });
        let mut current = self.verdict.lock();
        self.is_open.store(!is_behind, Ordering::Relaxed);
        *current = verdict;
        gauge!("ozone_om_state_behind").set(f64::from(u8::from(is_behind)));
    }
}

/// Returns the error for a fenced request. It is not retryable, because an admin must act first.
fn fenced_error(cause: String) -> Error {
    Error::new(ErrorCode::SafeMode, cause).with_retry(RetryClass::Never)
}

impl<L: Log> Shared<L> {
    /// Rejects a change while this OM is behind. The first change after startup waits for the comparison.
    pub(crate) async fn admit_change(&self) -> Result<(), Error> {
        if self.fence.is_open.load(Ordering::Relaxed) {
            return Ok(());
        }
        if self.fence.is_unknown() {
            // Check for a quorum first, so that its absence is reported as such and does not use up the wait for the
            // SCM.
            self.log.read_barrier().await?;
            let uptime = self.env.clock.boot().saturating_sub(self.fence.started);
            let wait = FIRST_COMPARISON_WAIT.saturating_sub(uptime).max(FIRST_COMPARISON_WAIT_MIN);
            let cause = match tokio::time::timeout(wait, Box::pin(self.compare_once())).await {
                Ok(compared) => compared.err().map(|error| error.to_string()),
                Err(elapsed) => Some(elapsed.to_string()),
            };
            if self.fence.is_unknown() && self.awaits_acceptance()? {
                return Err(Error::new(ErrorCode::SafeMode, AWAITING_MARKS));
            }
            let verdict = self.fence.verdict.lock();
            if *verdict == Verdict::Unknown && !self.fence.is_open.swap(true, Ordering::Relaxed) {
                tracing::warn!(cause, "failed to compare marks with the SCM; accepting changes that need no blocks");
            }
        }
        self.fence.refuse_if_behind()
    }

    /// Returns whether this OM was restored from a backup and has not accepted its older state yet.
    fn awaits_acceptance(&self) -> Result<bool, Error> {
        Ok(restore::get(&self.log.view()).map_err(|error| store(&error))?.is_some_and(|row| !row.is_accepted))
    }

    /// Returns a health warning while a restore keeps the OM from freeing blocks.
    pub(crate) fn restore_warning(&self) -> Option<String> {
        match restore::get(&self.log.view()) {
            Ok(row) => row.map(|row| {
                format!(
                    "no space is freed since the restore of backup {}; see `ozone admin restore status`",
                    row.backup
                )
            }),
            Err(error) => Some(format!("failed to read the state of the last restore: {error}")),
        }
    }

    /// Returns whether background tasks may change the state, which requires that this member leads, serves the
    /// layout version and is not behind.
    pub(crate) async fn can_run_background_work(&self) -> bool {
        self.log.state().leader && self.require_layout().await.is_ok() && self.admit_change().await.is_ok()
    }

    /// Refuses to issue block ids unless the marks were compared and neither manager is behind.
    pub(crate) async fn admit_allocation(&self) -> Result<(), Error> {
        if self.fence.is_unknown() {
            self.compare_once().await?;
        }
        // Another member may have been the leader since this member last compared marks.
        self.fence.scm.raise(marks::scm(&self.log.view()).map_err(|error| store(&error))?);
        self.fence.refuse_if_either_is_behind()
    }

    /// Stores the SCM's mark of the latest allocation. Its ids may be granted only afterwards: otherwise an SCM that is
    /// restored from before the allocation could issue them again.
    pub(crate) async fn record_allocation(&self) -> Result<(), Error> {
        let stored = marks::scm(&self.log.view()).map_err(|error| store(&error))?;
        let scm = self.fence.scm.raise(stored);
        if scm != stored {
            self.log.propose_internal(Command::Checkpoint { scm }).await?;
        }
        Ok(())
    }

    /// Refuses to free blocks unless the SCM holds a checkpoint of the current state. Otherwise, an OM restored from an
    /// older copy could reuse the queue positions of these deletes without being detected.
    pub(crate) async fn admit_deletes(&self) -> Result<(), Error> {
        let mut exchange = self.fence.exchange.lock().await;
        self.compare(&mut exchange).await?;
        if !exchange.is_recorded {
            // The first comparison only verifies the SCM's mark.
            self.compare(&mut exchange).await?;
        }
        self.fence.refuse_if_either_is_behind()?;
        if exchange.datanodes_pending || !exchange.is_recorded {
            let message = "deletes wait until a datanode has confirmed that the OM's and the SCM's state are current";
            return Err(Error::new(ErrorCode::SafeMode, message));
        }
        Ok(())
    }

    /// Continues with the current state although the SCM has seen a later state of the OM.
    pub(crate) async fn accept_rollback(&self) -> Result<(), Error> {
        let mut exchange = self.fence.exchange.lock().await;
        self.compare(&mut exchange).await?;
        self.accept_older_state(&mut exchange).await
    }

    async fn accept_older_state(&self, exchange: &mut Exchange) -> Result<(), Error> {
        let (Verdict::Behind { lost, sequence } | Verdict::Restored { lost, sequence, .. }) =
            *self.fence.verdict.lock()
        else {
            return Err(Error::invalid("the OM is not behind, so there is no rollback to accept"));
        };
        let next_sequence = sequence.saturating_add(SKIPPED_SEQUENCES);
        self.log.propose_internal(Command::AcceptRollback { lost, next_sequence }).await?;
        tracing::warn!(%lost, "the OM continues with its older state");
        let (op, outcome) = ("LOSE_CHANGES", Outcome::AllowedBy("restore-or-rollback"));
        audit(&Record { role: "om", who: "", op, resource: &"/", outcome, request_id: "" });
        self.compare(exchange).await
    }

    /// Compares the marks, and accepts the state of a restore once the other roles' marks are known.
    async fn compare_and_recover(&self, exchange: &mut Exchange) -> Result<(), Error> {
        self.compare(exchange).await?;
        let can_accept = matches!(*self.fence.verdict.lock(), Verdict::Restored { can_accept: true, .. });
        if can_accept && self.log.state().leader { self.accept_older_state(exchange).await } else { Ok(()) }
    }

    /// Compares the marks unless another caller has done so meanwhile.
    async fn compare_once(&self) -> Result<(), Error> {
        let mut exchange = self.fence.exchange.lock().await;
        if self.fence.is_unknown() { self.compare(&mut exchange).await } else { Ok(()) }
    }

    /// Logs a checkpoint if one is due, exchanges marks with the SCM and updates the verdict.
    async fn compare(&self, exchange: &mut Exchange) -> Result<(), Error> {
        let stored = marks::scm(&self.log.view()).map_err(|error| store(&error))?;
        let seen = self.fence.scm.raise(stored);
        let state = self.log.state();
        if state.leader && self.fence.behind_reason().is_none() && (state.applied > exchange.covered || seen != stored)
        {
            exchange.is_recorded = false;
            self.log.propose_internal(Command::Checkpoint { scm: seen }).await?;
            // The checkpoint is in the next entry at the earliest, and covers everything up to its own entry.
            exchange.covered = state.applied + 1;
        }
        let head = TIMELINE.head(&self.log.view()).map_err(|error| store(&error))?;
        let request = scm::CompareMarks {
            marks: Some(scm::Marks { om: head.into(), ..seen.into() }),
            om_verified: exchange.verified.filter(|_| state.leader).and_then(Into::into),
            witnessed_verified: exchange.witnessed_verified.clone(),
            om_leader_term: if state.leader { state.term } else { 0 },
            om_replication: self.config.default_replication(),
        };
        let scm_response::Op::MarksCompared(reply) = self.scm.call(scm_request::Op::CompareMarks(request)).await?
        else {
            return Err(unexpected_response("CompareMarks"));
        };
        // ORDER: the barrier follows the SCM's response, so the rows contain every mark that this group's history has
        // sent to the SCM.
        self.log.read_barrier().await?;
        let view = self.log.view();
        let marks = reply.marks.unwrap_or_default();
        let mark_at_scm = Mark::from(marks.om);
        let mut missing = Vec::new();
        for mark in reply.om_witnessed.iter().map(|mark| Mark::from(Some(*mark))).chain([mark_at_scm]) {
            if !TIMELINE.contains(&view, mark).map_err(|error| store(&error))? {
                missing.push(mark);
            }
        }
        // State written by an earlier SCM release has no mark, only the position of the last delete. The leader's
        // checkpoint is newer than any delete that its history sent to the SCM, but a follower's may not be.
        let lacks_deletes = state.leader && mark_at_scm.sequence == 0 && reply.om_delete_sequence > head.sequence;
        let is_restored = self.awaits_acceptance()?;
        let is_current = missing.is_empty() && !lacks_deletes && !is_restored;
        let lost = missing.into_iter().fold(mark_at_scm, Mark::later);
        exchange.verified = is_current.then_some(mark_at_scm);
        exchange.is_recorded = is_current && mark_at_scm.later(head) == mark_at_scm && reply.om_witnessed.is_empty();
        exchange.witnessed_verified = if is_current { reply.om_witnessed } else { Vec::new() };
        exchange.datanodes_pending = reply.datanodes_pending;
        if reply.scm_behind.is_empty() {
            self.fence.scm.raise(marks.into());
        }
        let sequence = lost.sequence.max(reply.om_delete_sequence);
        let can_accept = !reply.datanodes_pending && reply.scm_behind.is_empty();
        self.fence.set_verdict(match is_current {
            false if is_restored => Verdict::Restored { lost, sequence: sequence.max(head.sequence), can_accept },
            false => Verdict::Behind { lost, sequence },
            true if reply.scm_recovering => Verdict::ScmRecovering(reply.scm_behind),
            true if reply.scm_behind.is_empty() => Verdict::Current,
            true => Verdict::ScmBehind(reply.scm_behind),
        });
        Ok(())
    }
}

/// Logs checkpoints and compares marks until `shutdown`.
pub(crate) async fn run_loop<L: Log>(shared: Arc<Shared<L>>, shutdown: CancellationToken) {
    gauge!("ozone_om_state_behind").increment(0.0);
    let task = crate::background::task(&shared, "comparison of high-water marks");
    let running = async {
        let mut next_idle = Duration::ZERO;
        loop {
            let mut exchange = shared.fence.exchange.lock().await;
            let state = shared.log.state();
            let now = shared.env.clock.boot();
            let is_current = *shared.fence.verdict.lock() == Verdict::Current;
            let has_changes = state.leader && is_current && (state.applied > exchange.covered || !exchange.is_recorded);
            // A follower that was current stays current by replicating its leader, so it needs no further comparisons.
            let is_idle_due = state.has_leader && (state.leader || !is_current) && now >= next_idle;
            if has_changes || is_idle_due {
                task.step(shared.compare_and_recover(&mut exchange)).await;
                next_idle = now + IDLE_INTERVAL;
                log_if_behind(&shared.fence);
            } else if !state.leader && is_current {
                task.stand_by();
            }
            drop(exchange);
            tokio::time::sleep(CHECKPOINT_INTERVAL).await;
        }
    };
    shutdown.run_until_cancelled(running).await;
}

fn log_if_behind(fence: &Fence) {
    static BEHIND: RateLimit = RateLimit::every_ms(60_000);
    if let Some(cause) = fence.behind_reason()
        && BEHIND.pass().is_some()
    {
        tracing::error!("{cause}");
    }
}
