//! Small blocks of erasure-coded buckets move into packed containers, and out of those that have become sparse.
//!
//! ```text
//!  CLOSED, whole copies ── begin ─▶ another, OPEN for this alone ── written ─▶ CLOSING ─▶ CLOSED ── use ─▶ blocks are read there; the copies are DELETING
//!                                     └── given up: DELETING
//! ```
//! Block ids stay. What is deleted meanwhile, or later, is noted: nothing in a packed container changes.

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::{Redundancy, Replication};
use ozone_common::{Error, ErrorCode};
use ozone_consensus::executor::Stamp;
use ozone_kvstore::{Batch, Read, Result};

use super::{Outcome, Reply, members};
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::deleted_block;
use crate::tables::packing::{self, Packing};
use crate::tables::sequence::Sequence;

/// LIMIT: delete transactions that are looked through for blocks of a container, of those that came since it was found to be clean; where there are more, it is looked at anew.
const DELETIONS_MAX: usize = 1000;

/// A command about a packing that is not (any more) as it was thought: it is looked at anew.
fn moved_on(id: ContainerId) -> Outcome {
    Outcome::refuse(Error::new(ErrorCode::Unavailable, format!("container {id} is not to be packed so now")))
}

/// A command about blocks names the container that they are packed into.
pub(super) fn wrong_id(id: ContainerId) -> Outcome {
    Outcome::refuse(Error::invalid(format!(
        "container {id} is packed: its blocks go by the id of the one that handed them out"
    )))
}

pub(super) fn begin(
    view: &dyn Read,
    stamp: Stamp,
    id: ContainerId,
    nodes: Vec<DatanodeId>,
    without: u64,
    clean_through: u64,
) -> Result<Outcome> {
    let Some(container) = container::get(view, id)? else { return Ok(moved_on(id)) };
    if matches!(container.replication.redundancy, Redundancy::EcPacked(_)) {
        return Ok(wrong_id(id));
    }
    if container.large_blocks {
        return Ok(Outcome::refuse(Error::invalid(format!("container {id} holds large blocks and cannot be packed"))));
    }
    let before = packing::get(view, id)?;
    let from = match before {
        None if has_deletes(view, id, clean_through)? => return Ok(moved_on(id)),
        None => container.clone(),
        Some(Packing { packed: Some(packed), next: None, .. }) => match container::get(view, packed)? {
            Some(packed) => packed,
            None => return Ok(moved_on(id)),
        },
        Some(_) => return Ok(moved_on(id)),
    };
    // One more was noted since: it would be neither left out nor counted.
    if before.is_some() && without != 0 && packing::deleted(view, id)?.1 != without {
        return Ok(moved_on(id));
    }
    let (Redundancy::EcSmall(scheme) | Redundancy::EcPacked(scheme)) = from.replication.redundancy else {
        return Ok(Outcome::refuse(Error::invalid(format!("container {id} is {}; no small blocks", from.replication))));
    };
    let mut different = nodes.clone();
    different.sort_unstable();
    different.dedup();
    if from.state != ContainerState::Closed
        || different.len() != scheme.code().shards()
        || nodes.len() != different.len()
    {
        return Ok(moved_on(id));
    }
    let Some(next) = ContainerId::new(Sequence::Container.last(view)? + 1) else { return Ok(moved_on(id)) };
    let into = Container {
        id: next,
        state: ContainerState::Open,
        replication: Replication { redundancy: Redundancy::EcPacked(scheme), ..from.replication },
        // Whoever knows where the blocks were takes this for newer.
        epoch: from.epoch + 1,
        members: nodes,
        reserved_bytes: from.reserved_bytes,
        next_local: container.next_local,
        opened_ms: stamp.now_ms,
        // It hands out no blocks.
        spent_ms: stamp.now_ms.max(1),
        reported: false,
        large_blocks: false,
        mark: None,
    };
    let nodes = match members(view, &into)? {
        Ok(nodes) => nodes,
        Err(error) => return Ok(Outcome::refuse(error)),
    };
    let mut rows = Batch::new();
    Sequence::Container.set(&mut rows, next.get());
    into.put(&mut rows, None);
    let packed = before.and_then(|before| before.packed);
    Packing { container: id, packed, next: Some(next), is_written: false, without, deleted: 0 }.put(&mut rows);
    Ok(Outcome::done(rows, Reply::Container(into, nodes)))
}

/// Whether blocks of a container may be about to be deleted in some of its replicas only, by a transaction after `after`.
fn has_deletes(view: &dyn Read, id: ContainerId, after: u64) -> Result<bool> {
    for (number, deletion) in deleted_block::scan(view, after)?.enumerate() {
        if number == DELETIONS_MAX || deletion?.containers.iter().any(|(of, _)| *of == id) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// What a packing has come to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// All blocks are written: it is closed.
    Written,
    /// It is CLOSED and whole: blocks are read there from now on.
    Use,
    /// It will not be whole.
    GiveUp,
}

pub(super) fn go_on(view: &dyn Read, stamp: Stamp, id: ContainerId, into: ContainerId, step: Step) -> Result<Outcome> {
    let Some(packing) = packing::get(view, id)?.filter(|packing| packing.next == Some(into)) else {
        return Ok(moved_on(id));
    };
    let (Some(container), Some(next)) = (container::get(view, id)?, container::get(view, into)?) else {
        return Ok(moved_on(id));
    };
    let mut rows = Batch::new();
    match step {
        Step::Written if next.state == ContainerState::Open => {
            Container { state: ContainerState::Closing, ..next.clone() }.put(&mut rows, Some(&next));
            Packing { is_written: true, ..packing }.put(&mut rows);
        }
        Step::Use if next.state == ContainerState::Closed && packing.is_written => {
            let old = match packing.packed {
                Some(packed) => container::get(view, packed)?,
                None => Some(container),
            };
            old.iter().for_each(|old| old.begin_to_delete(stamp.now_ms).put(&mut rows, Some(old)));
            // Its members may have changed meanwhile, more than once.
            if let Some(old) = old.filter(|old| old.epoch >= next.epoch) {
                Container { epoch: old.epoch + 1, ..next.clone() }.put(&mut rows, Some(&next));
            }
            packing::forget_deletes(&mut rows, id, packing.without);
            Packing { packed: Some(into), next: None, is_written: false, without: 0, ..packing }.put(&mut rows);
        }
        Step::GiveUp => {
            next.begin_to_delete(stamp.now_ms).put(&mut rows, Some(&next));
            match packing.packed {
                Some(_) => {
                    let deleted = packing::count(&packing::deleted(view, id)?.0);
                    Packing { next: None, is_written: false, without: 0, deleted, ..packing }.put(&mut rows);
                }
                // Deletes were carried out in the copies as well.
                None => packing::remove(&mut rows, id),
            }
        }
        Step::Written | Step::Use => return Ok(moved_on(id)),
    }
    Ok(Outcome::done(rows, Reply::Empty).hint(super::Hint::Containers(vec![into])))
}

/// Removes containers that have no blocks left. Of packed ones the id that the blocks had is named.
pub(super) fn delete_emptied(view: &dyn Read, stamp: Stamp, ids: &[ContainerId]) -> Result<Outcome> {
    let (mut rows, mut changed) = (Batch::new(), Vec::new());
    for id in ids {
        let emptied = match packing::get(view, *id)? {
            None => {
                container::get(view, *id)?.filter(|it| !matches!(it.replication.redundancy, Redundancy::EcPacked(_)))
            }
            Some(Packing { packed: Some(packed), next: None, .. }) => {
                packing::remove(&mut rows, *id);
                container::get(view, packed)?
            }
            Some(_) => None,
        };
        if let Some(emptied) = emptied.filter(|emptied| emptied.state == ContainerState::Closed) {
            emptied.begin_to_delete(stamp.now_ms).put(&mut rows, Some(&emptied));
            changed.push(emptied.id);
        }
    }
    Ok(Outcome::done(rows, Reply::Empty).hint(super::Hint::Containers(changed)))
}
