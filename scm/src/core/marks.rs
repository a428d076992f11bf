//! Commands that store high-water marks and accept a rollback (docs/operations/recovery.md).

use bytes::Bytes;
use ozone_common::id::DatanodeId;
use ozone_consensus::executor::Stamp;
use ozone_consensus::timeline::Mark;
use ozone_kvstore::{Batch, Read, Result};

use super::node::open_containers;
use super::{Hint, Outcome, Reply, adoption};
use crate::tables::marks::{self, NodeMark, TIMELINE};
use crate::tables::node;
use crate::tables::recovery::Recovery;
use crate::tables::sequence::Sequence;

/// Number of container IDs and delete transactions to skip after a rollback, beyond the highest that any role reported.
/// The datanodes with the latest marks may be offline.
const SKIPPED_IDS: u64 = 1_000_000;

/// A change to the stored high-water marks.
#[derive(Clone, Debug)]
pub enum MarkChange {
    /// Stores the OM's mark if it is later than the stored one.
    RecordOm(Mark),
    /// Stores the progress of datanodes, and flags each datanode that started on older files.
    RecordNodes(Vec<NodeProgress>),
    /// Continues with the current state although other roles have seen a later one.
    AcceptScmRollback(HighWater),
    /// Makes the SCM accept its state by itself once the other roles have reported.
    RequestRecovery,
    /// Resumes the SCM's work after the reported containers have been adopted.
    FinishAdoption,
    /// Clears the list of datanodes that started on older files.
    AcceptNodeRollbacks,
    /// Takes these datanodes off that list, each only if it still runs with this incarnation.
    ClearNodeRollbacks(Vec<(DatanodeId, Bytes)>),
}

/// A datanode's counter of stored marks, as reported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeProgress {
    /// The reporting datanode.
    pub node: DatanodeId,
    /// Identifies the current run of the datanode's process.
    pub incarnation: Bytes,
    /// Value of the counter when that process started.
    pub saves_at_start: u64,
    /// Current value of the counter.
    pub saves: u64,
}

/// The latest state of the SCM that another role has seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HighWater {
    /// The position in the SCM's history.
    pub mark: Mark,
    /// The highest container ID.
    pub container: u64,
    /// The highest delete transaction.
    pub delete_transaction: u64,
}

impl HighWater {
    /// Returns the field-wise maximum.
    pub fn merge(self, other: Self) -> Self {
        Self {
            mark: self.mark.later(other.mark),
            container: self.container.max(other.container),
            delete_transaction: self.delete_transaction.max(other.delete_transaction),
        }
    }
}

pub(super) fn apply_change(view: &dyn Read, stamp: Stamp, apply_change: MarkChange) -> Result<Outcome> {
    let mut rows = Batch::new();
    match apply_change {
        MarkChange::RecordOm(mark) => {
            let stored = marks::om(view)?;
            if stored.later(mark) != stored {
                marks::put_om(&mut rows, mark);
            }
            // The older OM may have queued other deletes under positions that the lost history had already used.
            if mark.recovery > stored.recovery {
                Sequence::OmDelete.set(&mut rows, 0);
            }
        }
        MarkChange::RecordNodes(nodes) => {
            for progress in nodes {
                record_node(view, stamp, progress, &mut rows)?;
            }
        }
        MarkChange::AcceptScmRollback(seen) => return accept_scm_rollback(view, stamp, seen),
        MarkChange::RequestRecovery => Recovery { is_requested: true, ..Recovery::read(view)? }.put(&mut rows),
        MarkChange::FinishAdoption => Recovery { is_adopting: false, ..Recovery::read(view)? }.put(&mut rows),
        MarkChange::ClearNodeRollbacks(nodes) => {
            for (node, incarnation) in nodes {
                let mark = marks::node(view, node)?;
                if mark.incarnation == incarnation {
                    mark.cleared().put(&mut rows, node);
                }
            }
        }
        MarkChange::AcceptNodeRollbacks => {
            for (node, mark) in marks::rolled_back(view)? {
                mark.cleared().put(&mut rows, node);
            }
        }
    }
    Ok(Outcome::success(rows, Reply::Empty))
}

fn record_node(view: &dyn Read, stamp: Stamp, progress: NodeProgress, rows: &mut Batch) -> Result<()> {
    // A new leader may still have a half-open stream from a process that has been replaced. The counter of that process
    // is lower than its successor's, and would look like a rollback.
    if node::get(view, progress.node)?.is_some_and(|registered| progress.incarnation != registered.incarnation[..]) {
        return Ok(());
    }
    let stored = marks::node(view, progress.node)?;
    let mut next = NodeMark { incarnation: progress.incarnation, saves: progress.saves, ..stored.clone() };
    if next.incarnation == stored.incarnation {
        // A new leader may have seen fewer reports from this process than the previous leader did.
        next.saves = next.saves.max(stored.saves);
    } else if progress.saves_at_start < stored.saves {
        next.has_only_lost_marks =
            progress.saves_at_start == 0 && (stored.rolled_back_ms == 0 || stored.has_only_lost_marks);
        next.rolled_back_ms = stamp.now_ms.max(1);
        next.last_container = last_container_before_start(view, progress.node)?;
    }
    if next != stored {
        next.put(rows, progress.node);
    }
    Ok(())
}

/// Returns the highest ID of a container that `node` may have had before its registered incarnation started.
///
/// A start is recorded some time after the registration, and containers are opened in between. They have lost nothing,
/// and may stay open for good, which would keep the datanode from being verified.
fn last_container_before_start(view: &dyn Read, node: DatanodeId) -> Result<u64> {
    match open_containers(view, node)?.iter().map(|container| container.id.get()).min() {
        Some(first_open) => Ok(first_open - 1),
        None => Sequence::Container.last(view),
    }
}

/// Skips all IDs that the lost history may have issued, and begins the adoption of the reported containers.
fn accept_scm_rollback(view: &dyn Read, stamp: Stamp, seen: HighWater) -> Result<Outcome> {
    let mut rows = Batch::new();
    let closed = adoption::distrust_unsettled(view, &mut rows)?;
    let skip =
        |sequence: Sequence, seen: u64| sequence.last(view).map(|last| last.max(seen).saturating_add(SKIPPED_IDS));
    let last_container = skip(Sequence::Container, seen.container)?;
    Sequence::Container.set(&mut rows, last_container);
    Sequence::DeleteTransaction.set(&mut rows, skip(Sequence::DeleteTransaction, seen.delete_transaction)?);
    Recovery { is_requested: false, is_adopting: true, last_container }.put(&mut rows);
    TIMELINE.accept_loss(view, stamp, seen.mark, &mut rows)?;
    Ok(Outcome::success(rows, Reply::Empty).with_hint(Hint::Containers(closed)))
}
