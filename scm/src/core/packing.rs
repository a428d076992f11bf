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

use super::{Outcome, Reply, member_records};
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::deleted_block;
use crate::tables::packing::{self, Packing};
use crate::tables::sequence::Sequence;

/// LIMIT: maximum number of delete transactions to search for a container's blocks, counted from the last transaction
/// that the packer checked. If there are more, the command is rejected and the packer checks again.
const DELETIONS_MAX: usize = 1000;

/// Rejects a packing command that was planned for a state that no longer holds. The packer then plans again.
fn reject_outdated(id: ContainerId) -> Outcome {
    Outcome::reject(Error::new(
        ErrorCode::Unavailable,
        format!("cannot pack container {id} now: its state has changed"),
    ))
}

/// Rejects a command that refers to blocks by the ID of their packed container instead of their original container.
pub(super) fn reject_packed_id(id: ContainerId) -> Outcome {
    Outcome::reject(Error::invalid(format!(
        "container {id} is a packed container; refer to its blocks by the ID of their original container"
    )))
}

pub(super) fn begin(
    view: &dyn Read,
    stamp: Stamp,
    id: ContainerId,
    nodes: Vec<DatanodeId>,
    excluded_through: u64,
    clean_through: u64,
) -> Result<Outcome> {
    let Some(container) = container::get(view, id)? else { return Ok(reject_outdated(id)) };
    if matches!(container.replication.redundancy, Redundancy::EcPacked(_)) {
        return Ok(reject_packed_id(id));
    }
    if container.large_blocks {
        return Ok(Outcome::reject(Error::invalid(format!("container {id} holds large blocks and cannot be packed"))));
    }
    let before = packing::get(view, id)?;
    let source = match before {
        None if has_pending_deletes(view, id, clean_through)? => return Ok(reject_outdated(id)),
        None => container.clone(),
        Some(Packing { packed: Some(packed), next: None, .. }) => match container::get(view, packed)? {
            Some(packed) => packed,
            None => return Ok(reject_outdated(id)),
        },
        Some(_) => return Ok(reject_outdated(id)),
    };
    // Another delete was recorded after the packer read the list. Its blocks would be neither left out nor counted.
    if before.is_some() && excluded_through != 0 && packing::deleted_ranges(view, id)?.1 != excluded_through {
        return Ok(reject_outdated(id));
    }
    let (Redundancy::EcSmall(scheme) | Redundancy::EcPacked(scheme)) = source.replication.redundancy else {
        return Ok(Outcome::reject(Error::invalid(format!(
            "cannot pack container {id}: its replication {} is not for small blocks",
            source.replication
        ))));
    };
    let mut distinct = nodes.clone();
    distinct.sort_unstable();
    distinct.dedup();
    if source.state != ContainerState::Closed
        || distinct.len() != scheme.code().shards()
        || nodes.len() != distinct.len()
    {
        return Ok(reject_outdated(id));
    }
    let Some(target_id) = ContainerId::new(Sequence::Container.last(view)? + 1) else { return Ok(reject_outdated(id)) };
    let target = Container {
        id: target_id,
        state: ContainerState::Open,
        replication: Replication { redundancy: Redundancy::EcPacked(scheme), ..source.replication },
        // A higher epoch makes the new location supersede any cached location of the source.
        epoch: source.epoch + 1,
        members: nodes,
        reserved_bytes: source.reserved_bytes,
        next_local: container.next_local,
        opened_ms: stamp.now_ms,
        // A packed container never allocates blocks.
        spent_ms: stamp.now_ms.max(1),
        reported: false,
        large_blocks: false,
        mark: None,
    };
    let nodes = match member_records(view, &target)? {
        Ok(nodes) => nodes,
        Err(error) => return Ok(Outcome::reject(error)),
    };
    let mut rows = Batch::new();
    Sequence::Container.set(&mut rows, target_id.get());
    target.put(&mut rows, None);
    let packed = before.and_then(|before| before.packed);
    // The deleted blocks stay until the switch.
    let deleted_since_ms = before.map_or(0, |before| before.oldest_delete_ms(&source).unwrap_or(0));
    Packing {
        container: id,
        packed,
        next: Some(target_id),
        is_written: false,
        excluded_through,
        deleted: 0,
        deleted_since_ms,
    }
    .put(&mut rows);
    Ok(Outcome::success(rows, Reply::Container(target, nodes)))
}

/// Returns whether a transaction after `after` may have deleted blocks from only some of the container's replicas.
fn has_pending_deletes(view: &dyn Read, id: ContainerId, after: u64) -> Result<bool> {
    for (index, deletion) in deleted_block::scan(view, after)?.enumerate() {
        if index == DELETIONS_MAX || deletion?.containers.iter().any(|(container, _)| *container == id) {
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
    Activate,
    /// The target cannot be completed and is deleted.
    Abort,
}

pub(super) fn advance(
    view: &dyn Read,
    stamp: Stamp,
    id: ContainerId,
    target: ContainerId,
    step: Step,
) -> Result<Outcome> {
    let Some(packing) = packing::get(view, id)?.filter(|packing| packing.next == Some(target)) else {
        return Ok(reject_outdated(id));
    };
    let (Some(container), Some(next)) = (container::get(view, id)?, container::get(view, target)?) else {
        return Ok(reject_outdated(id));
    };
    let mut rows = Batch::new();
    match step {
        Step::Written if next.state == ContainerState::Open => {
            Container { state: ContainerState::Closing, ..next.clone() }.put(&mut rows, Some(&next));
            Packing { is_written: true, ..packing }.put(&mut rows);
        }
        Step::Activate if next.state == ContainerState::Closed && packing.is_written => {
            let old = match packing.packed {
                Some(packed) => container::get(view, packed)?,
                None => Some(container),
            };
            old.iter().for_each(|old| old.to_deleting(stamp.now_ms).put(&mut rows, Some(old)));
            // The source's members may have changed several times during the packing, and each change raised its epoch.
            if let Some(old) = old.filter(|old| old.epoch >= next.epoch) {
                Container { epoch: old.epoch + 1, ..next.clone() }.put(&mut rows, Some(&next));
            }
            packing::forget_deletes(&mut rows, id, packing.excluded_through);
            // The target omits the blocks that were deleted before it was opened.
            let deleted_since_ms = if packing.deleted > 0 { packing.deleted_since_ms.max(next.opened_ms) } else { 0 };
            Packing {
                packed: Some(target),
                next: None,
                is_written: false,
                excluded_through: 0,
                deleted_since_ms,
                ..packing
            }
            .put(&mut rows);
        }
        Step::Abort => {
            next.to_deleting(stamp.now_ms).put(&mut rows, Some(&next));
            match packing.packed {
                Some(_) => {
                    let deleted = packing::count_blocks(&packing::deleted_ranges(view, id)?.0);
                    Packing { next: None, is_written: false, excluded_through: 0, deleted, ..packing }.put(&mut rows);
                }
                // The replicated source has applied the deletes itself, so their records are not needed.
                None => packing::remove(&mut rows, id),
            }
        }
        Step::Written | Step::Activate => return Ok(reject_outdated(id)),
    }
    Ok(Outcome::success(rows, Reply::Empty).with_hint(super::Hint::Containers(vec![target])))
}

/// Starts deleting containers that have no blocks left. For packed blocks, `ids` contains the original container's ID.
pub(super) fn delete_emptied(view: &dyn Read, stamp: Stamp, ids: &[ContainerId]) -> Result<Outcome> {
    let mut rows = Batch::new();
    let mut changed = Vec::new();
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
            emptied.to_deleting(stamp.now_ms).put(&mut rows, Some(&emptied));
            changed.push(emptied.id);
        }
    }
    Ok(Outcome::success(rows, Reply::Empty).with_hint(super::Hint::Containers(changed)))
}
