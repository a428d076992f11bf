//! Moves the small blocks of erasure-coded buckets into packed containers, and repacks containers that became sparse.
//!
//! ```text
//!  source CLOSED ── begin ─▶ target OPEN ── written ─▶ CLOSING ─▶ CLOSED ── activate ─▶ reads use the target;
//!                              └── abort ─▶ target DELETING                              source DELETING
//! ```
//! Block IDs do not change. A packed container is immutable, so the SCM records the deletes that arrive during or after
//! the packing instead.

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

/// LIMIT: maximum number of delete transactions to search for a container's blocks, counted from the last transaction
/// that the packer checked. If there are more, the command is rejected and the packer checks again.
const DELETIONS_MAX: usize = 1000;

/// Rejects a packing command that was planned for a state that no longer holds. The packer then plans again.
fn moved_on(id: ContainerId) -> Outcome {
    Outcome::refuse(Error::new(
        ErrorCode::Unavailable,
        format!("cannot pack container {id} now: its state has changed"),
    ))
}

/// Rejects a command that refers to blocks by the ID of their packed container instead of their original container.
pub(super) fn wrong_id(id: ContainerId) -> Outcome {
    Outcome::refuse(Error::invalid(format!(
        "container {id} is a packed container; refer to its blocks by the ID of their original container"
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
    // Another delete was recorded after the packer read the list. Its blocks would be neither left out nor counted.
    if before.is_some() && without != 0 && packing::deleted(view, id)?.1 != without {
        return Ok(moved_on(id));
    }
    let (Redundancy::EcSmall(scheme) | Redundancy::EcPacked(scheme)) = from.replication.redundancy else {
        return Ok(Outcome::refuse(Error::invalid(format!(
            "cannot pack container {id}: its replication {} is not for small blocks",
            from.replication
        ))));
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
        // A higher epoch makes the new location supersede any cached location of the source.
        epoch: from.epoch + 1,
        members: nodes,
        reserved_bytes: from.reserved_bytes,
        next_local: container.next_local,
        opened_ms: stamp.now_ms,
        // A packed container never allocates blocks.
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

/// Returns whether a transaction after `after` may have deleted blocks from only some of the container's replicas.
fn has_deletes(view: &dyn Read, id: ContainerId, after: u64) -> Result<bool> {
    for (number, deletion) in deleted_block::scan(view, after)?.enumerate() {
        if number == DELETIONS_MAX || deletion?.containers.iter().any(|(of, _)| *of == id) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The next step of a packing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// All blocks are written, so the target starts closing.
    Written,
    /// The target is CLOSED and complete, so reads switch to it.
    Use,
    /// The target cannot be completed and is deleted.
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
            // The source's members may have changed several times during the packing, and each change raised its epoch.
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
                // The replicated source has applied the deletes itself, so their records are not needed.
                None => packing::remove(&mut rows, id),
            }
        }
        Step::Written | Step::Use => return Ok(moved_on(id)),
    }
    Ok(Outcome::done(rows, Reply::Empty).hint(super::Hint::Containers(vec![into])))
}

/// Starts deleting containers that have no blocks left. For packed blocks, `ids` contains the original container's ID.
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
