//! Commands that store high-water marks and accept a rollback (docs/operations/rollback.md).

use bytes::Bytes;
use ozone_common::id::{DatanodeId, LOCAL_MAX};
use ozone_consensus::executor::Stamp;
use ozone_consensus::timeline::Mark;
use ozone_kvstore::{Batch, Read, Result};

use super::{Hint, Outcome, Reply};
use crate::tables::container::{self, Container, ContainerState, Phase};
use crate::tables::marks::{self, NodeMark, TIMELINE};
use crate::tables::sequence::Sequence;

/// Number of container IDs and delete transactions to skip after a rollback, beyond the highest that any role reported.
/// The lost history may have issued a few more after the last mark was stored.
const SKIPPED_IDS: u64 = 10_000;

/// A change to the stored high-water marks.
#[derive(Clone, Debug)]
pub enum MarkChange {
    /// Stores the OM's mark if it is later than the stored one.
    RecordOm(Mark),
    /// Stores the progress of datanodes, and flags each datanode that started on older files.
    RecordNodes(Vec<NodeProgress>),
    /// Continues with the current state although other roles have seen a later one.
    AcceptScmRollback(HighWater),
    /// Clears the list of datanodes that started on older files.
    AcceptNodeRollbacks,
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
        MarkChange::AcceptNodeRollbacks => {
            for (node, mark) in marks::rolled_back(view)? {
                NodeMark { rolled_back_ms: 0, last_container: 0, ..mark }.put(&mut rows, node);
            }
        }
    }
    Ok(Outcome::success(rows, Reply::Empty))
}

fn record_node(view: &dyn Read, stamp: Stamp, progress: NodeProgress, rows: &mut Batch) -> Result<()> {
    let stored = marks::node(view, progress.node)?;
    let mut next = NodeMark { incarnation: progress.incarnation, saves: progress.saves, ..stored.clone() };
    if next.incarnation == stored.incarnation {
        // A new leader may have seen fewer reports from this process than the previous leader did.
        next.saves = next.saves.max(stored.saves);
    } else if progress.saves_at_start < stored.saves {
        next.rolled_back_ms = stamp.now_ms.max(1);
        next.last_container = Sequence::Container.last(view)?;
    }
    if next != stored {
        next.put(rows, progress.node);
    }
    Ok(())
}

/// The lost history may have issued any remaining block ID of the containers that were filling. This closes those
/// containers and counts all their IDs as issued, so that no ID is issued twice and the SCM accepts the OM's deletes of
/// those blocks.
fn accept_scm_rollback(view: &dyn Read, stamp: Stamp, seen: HighWater) -> Result<Outcome> {
    let (mut rows, mut closed) = (Batch::new(), Vec::new());
    for phase in [Phase::Filling, Phase::Spent, Phase::Closing] {
        for before in container::in_phase(view, phase, None)? {
            let after = Container {
                state: ContainerState::Closing,
                next_local: LOCAL_MAX + 1,
                spent_ms: before.spent_ms.max(1),
                ..before.clone()
            };
            after.put(&mut rows, Some(&before));
            closed.push(before.id);
        }
    }
    for (sequence, seen) in
        [(Sequence::Container, seen.container), (Sequence::DeleteTransaction, seen.delete_transaction)]
    {
        sequence.set(&mut rows, sequence.last(view)?.max(seen).saturating_add(SKIPPED_IDS));
    }
    TIMELINE.accept_loss(view, stamp, seen.mark, &mut rows)?;
    Ok(Outcome::success(rows, Reply::Empty).with_hint(Hint::Containers(closed)))
}
