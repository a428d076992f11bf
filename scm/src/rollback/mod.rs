//! Detects that the SCM or a datanode started on older state, and fences the SCM if it did
//! (docs/operations/recovery.md).
//!
//! The OM and the datanodes are *witnesses*: they present the latest state of the SCM that they have seen. While the
//! SCM's tables lack something that a witness has seen, the SCM is *behind*. It then issues no ids, accepts no deletes
//! and sends no commands to datanodes, but it still serves reads.
//!
//! A lagging follower or a deposed leader also lacks state that witnesses have seen. That resolves itself when the
//! member catches up, so the condition is reported only after a read barrier ([`require_current`]).

pub(crate) mod calls;
pub(crate) mod monitor;
pub(crate) mod offline;
mod reinstalled;
#[cfg(test)]
mod rollback_test;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;

use ozone_common::id::DatanodeId;
use ozone_common::{Error, ErrorCode, Result, RetryClass};
use ozone_consensus::timeline::Mark;
use ozone_kvstore::Read;
use ozone_proto::scm::v1::{Marks, NodeMarks, NodeReport};
use parking_lot::Mutex;

use crate::core::Command;
use crate::core::marks::{HighWater, MarkChange};
use crate::plan::placement::RETRY_AFTER_MS;
use crate::scm::{Scm, storage_error};
use crate::tables::marks::{self, TIMELINE};
use crate::tables::node;
use crate::tables::recovery::Recovery;
use crate::tables::sequence::Sequence;

const AWAITING_REPORTS: &str = "the SCM is recovering, and waits for the OM and the datanodes to report; start them";
const ADOPTING: &str = "the SCM is recovering, and is adopting the containers that the datanodes report";

/// A role that holds a mark of the SCM.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Witness {
    Om,
    Datanode(DatanodeId),
}

impl fmt::Display for Witness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Om => f.write_str("the OM"),
            Self::Datanode(id) => write!(f, "datanode {id}"),
        }
    }
}

/// The state of the SCM that a witness has seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Evidence {
    seen: HighWater,
    /// The highest term from which a datanode has accepted a command. It rejects commands of lower terms.
    term: u64,
}

impl Evidence {
    pub(crate) fn from_marks(marks: Option<Marks>) -> Self {
        let Marks { scm, container, delete_transaction, .. } = marks.unwrap_or_default();
        Self { seen: HighWater { mark: scm.into(), container, delete_transaction }, term: 0 }
    }

    /// Describes the first part of the evidence that the SCM's tables lack, if any.
    fn missing_from(&self, view: &dyn Read, term: u64) -> ozone_kvstore::Result<Option<String>> {
        let HighWater { mark, container, .. } = self.seen;
        let head = TIMELINE.head(view)?;
        let last_container = Sequence::Container.last(view)?;
        Ok(if !TIMELINE.contains(view, mark)? {
            Some(format!("has seen {mark}, which the SCM does not have"))
        } else if container > last_container {
            Some(format!("has seen container {container}, but the SCM has issued ids only up to {last_container}"))
        } else if self.term > term && mark.recovery >= head.recovery {
            Some(format!("has accepted commands from an SCM of term {}, but the SCM is in term {term}", self.term))
        } else {
            None
        })
    }
}

/// The evidence that this process has received from witnesses.
#[derive(Default)]
pub(crate) struct Witnesses(Mutex<State>);

#[derive(Default)]
struct State {
    /// Witnesses that have seen more than the tables contain. An entry stays after its witness disconnects.
    ahead: BTreeMap<Witness, Evidence>,
    /// The latest marks of each datanode that supports them.
    nodes: BTreeMap<DatanodeId, ReportedMarks>,
    /// Marks of the OM that datanodes registered with, until the OM has verified that its history contains them. They
    /// are not merged with the stored mark, because a restored OM can overtake them.
    om_unverified: BTreeMap<DatanodeId, Mark>,
    /// Whether the OM has presented its marks.
    has_heard_from_om: bool,
    /// A lower bound of the container sequence, which saves reading it for each report.
    container_floor: u64,
    /// The cause, while the SCM is known to be behind rather than lagging.
    confirmed: Option<String>,
    /// Containers that cannot be read without datanodes that started on older files.
    affected: monitor::AffectedContainers,
}

impl Witnesses {
    pub(crate) fn has_heard_from_om(&self) -> bool {
        self.0.lock().has_heard_from_om
    }

    /// Returns the number of accepted rollbacks in a datanode's mark of the SCM, if the datanode has marks.
    pub(crate) fn recovery_of(&self, node: DatanodeId) -> Option<u64> {
        self.0.lock().nodes.get(&node).map(|reported| Evidence::from_marks(reported.marks.marks).seen.mark.recovery)
    }

    /// Returns the cause and the next step if the SCM was behind at the last check after a read barrier.
    pub(crate) fn confirmed_behind(&self) -> Option<String> {
        self.0.lock().confirmed.clone()
    }

    /// Returns the number of containers that cannot be read without datanodes that started on older files.
    pub(crate) fn affected_containers(&self) -> u64 {
        self.0.lock().affected.count
    }

    /// Returns the number of datanodes that started on older files, and [`Self::affected_containers`].
    pub(crate) fn rolled_back_counts(&self) -> (usize, u64) {
        let affected = &self.0.lock().affected;
        (affected.nodes.len(), affected.count)
    }
}

/// Compares the SCM's tables with the state that `witness` has seen, and suspends the SCM's background work if they
/// lack any of it.
pub(crate) fn observe(scm: &Scm, witness: Witness, evidence: Evidence) {
    // If the tables cannot be read, the SCM stays suspended until `review` can read them and reports the error.
    if matches!(evidence.missing_from(&scm.log.view(), scm.log.status().term), Ok(None)) {
        return;
    }
    let mut state = scm.witnesses.0.lock();
    let previous = state.ahead.entry(witness).or_default();
    // A datanode's term starts again with each accepted rollback.
    let term = match evidence.seen.mark.recovery.cmp(&previous.seen.mark.recovery) {
        Ordering::Greater => evidence.term,
        Ordering::Equal | Ordering::Less => previous.term.max(evidence.term),
    };
    *previous = Evidence { seen: evidence.seen.merge(previous.seen), term };
    scm.leadership.suspend(true);
}

/// A datanode's marks, with the process and the stream that reported them.
struct ReportedMarks {
    marks: NodeMarks,
    incarnation: [u8; 16],
    stream: u64,
}

/// Extracts the evidence from a datanode's report. Must be called before the report's replicas are used.
pub(crate) fn observe_report(scm: &Scm, node: DatanodeId, stream: u64, report: &NodeReport) {
    let container = report.containers.iter().map(|replica| replica.container).max().unwrap_or(0);
    let mut evidence = Evidence::default();
    if let Some(marks) = report.marks {
        evidence = Evidence { term: marks.scm_term, ..Evidence::from_marks(marks.marks) };
        // A report of an earlier process can arrive after the next has registered, and would look like a rollback.
        let incarnation =
            scm.observed.lock().nodes.get(node).filter(|seen| seen.stream == stream).map(|seen| seen.incarnation);
        let om = Mark::from(marks.marks.and_then(|marks| marks.om));
        let is_stored = || marks::om(&scm.log.view()).is_ok_and(|stored| stored.includes(om));
        let is_unverified = report.register.is_some() && !is_stored();
        let mut state = scm.witnesses.0.lock();
        state.om_unverified.extend(is_unverified.then_some((node, om)));
        if let Some(incarnation) = incarnation
            && state.nodes.get(&node).is_none_or(|latest| latest.stream <= stream)
        {
            state.nodes.insert(node, ReportedMarks { marks, incarnation, stream });
        }
    } else if container <= scm.witnesses.0.lock().container_floor {
        return;
    }
    // A replica is evidence too, also from a datanode that has no marks.
    evidence.seen.container = evidence.seen.container.max(container);
    observe(scm, Witness::Datanode(node), evidence);
    match Sequence::Container.last(&scm.log.view()) {
        Ok(last) => scm.witnesses.0.lock().container_floor = last,
        Err(error) => tracing::warn!(%error, "failed to read the container sequence"),
    }
}

/// Drops the evidence that the tables now contain, and resumes background work if none is left. Otherwise returns a
/// message with the cause and the admin's next step.
pub(crate) fn review(scm: &Scm) -> Result<Option<String>> {
    let mut state = scm.witnesses.0.lock();
    let view = scm.log.view();
    let term = scm.log.status().term;
    let recovery = Recovery::read(&view).map_err(storage_error)?;
    if recovery.is_running() {
        scm.leadership.suspend(true);
    }
    if recovery.is_requested {
        return Ok(Some(AWAITING_REPORTS.to_owned()));
    }
    while let Some((witness, evidence)) = state.ahead.first_key_value() {
        if let Some(missing) = evidence.missing_from(&view, term).map_err(storage_error)? {
            let witness = match witness {
                Witness::Om => witness.to_string(),
                Witness::Datanode(id) => format!("{witness} (address {})", scm.datanode_address(*id)),
            };
            return Ok(Some(format!(
                "the SCM's state is older than the cluster's, so it issues no block ids and deletes nothing: \
                 {witness} {missing}. Stop all SCMs and start them on their newest data directories; if those are \
                 lost, see `ozone admin rollback accept --help`"
            )));
        }
        state.ahead.pop_first();
    }
    if recovery.is_adopting {
        return Ok(Some(ADOPTING.to_owned()));
    }
    state.confirmed = None;
    scm.leadership.suspend(false);
    Ok(None)
}

/// Returns the cause and the admin's next step if the SCM is behind, as opposed to lagging.
///
/// # Errors
/// Fails if the read barrier fails or the tables cannot be read.
pub(crate) async fn check_behind(scm: &Scm) -> Result<Option<String>> {
    if review(scm)?.is_none() {
        return Ok(None);
    }
    // Only evidence from before the barrier proves a rollback. Later evidence may refer to commands after the barrier.
    let before = scm.witnesses.0.lock().ahead.clone();
    scm.log.read_barrier().await?;
    let view = scm.log.view();
    let term = scm.log.status().term;
    let mut is_behind = Recovery::read(&view).map_err(storage_error)?.is_running();
    for evidence in before.values() {
        is_behind |= evidence.missing_from(&view, term).map_err(storage_error)?.is_some();
    }
    let cause = review(scm)?.filter(|_| is_behind);
    if is_behind {
        scm.witnesses.0.lock().confirmed.clone_from(&cause);
    }
    Ok(cause)
}

/// Returns whether a cause from [`check_behind`] ends without an admin.
fn is_recovering(cause: &str) -> bool {
    [AWAITING_REPORTS, ADOPTING].contains(&cause)
}

/// Continues with the current state, gives up everything later that the witnesses have seen, and begins the adoption.
pub(crate) async fn accept_older_state(scm: &Scm) -> Result<()> {
    let seen = scm.witnesses.0.lock().ahead.values().fold(HighWater::default(), |all, it| all.merge(it.seen));
    scm.log.propose(None, Command::Marks(MarkChange::AcceptScmRollback(seen))).await?;
    tracing::warn!(lost = %seen.mark, "the SCM continues with its older state, and adopts the reported containers");
    Ok(())
}

/// Rejects a change while the SCM is behind.
///
/// # Errors
/// `SafeMode` with the cause and the next step. Unless the SCM is recovering, a retry is pointless until an admin acts.
pub(crate) async fn require_current(scm: &Scm) -> Result<()> {
    match check_behind(scm).await? {
        Some(cause) if is_recovering(&cause) => {
            let mut error = Error::new(ErrorCode::SafeMode, cause);
            error.retry_after_ms = Some(RETRY_AFTER_MS);
            Err(error)
        }
        Some(cause) => Err(Error::new(ErrorCode::SafeMode, cause).with_retry(RetryClass::Never)),
        None => Ok(()),
    }
}

/// Returns the SCM's own marks, and its stored mark of the OM.
pub(crate) fn current_marks(scm: &Scm) -> Result<Marks> {
    let view = scm.log.view();
    let read = || {
        Ok(Marks {
            scm: TIMELINE.head(&view)?.into(),
            om: marks::om(&view)?.into(),
            container: Sequence::Container.last(&view)?,
            delete_transaction: Sequence::DeleteTransaction.last(&view)?,
        })
    };
    read().map_err(storage_error)
}

/// Returns whether the cluster has datanodes and none has registered with this process yet.
fn datanodes_pending(scm: &Scm) -> Result<bool> {
    let any_reported = scm.observed.lock().nodes.iter().any(|(_, node)| node.has_full_report);
    Ok(!any_reported && !node::all(&scm.log.view()).map_err(storage_error)?.is_empty())
}
