//! Writes the records of containers again after the SCM has lost state (docs/internals/adoption.md).

use ozone_common::id::{ContainerId, LOCAL_MAX};
use ozone_common::replication::{Redundancy, Replication};
use ozone_common::{Error, ErrorCode};
use ozone_consensus::executor::Stamp;
use ozone_kvstore::{Batch, Read, Result};

use super::{Hint, Outcome, Reply};
use crate::tables::container::{self, Container, ContainerState, Phase};
use crate::tables::container_mark::Mark;
use crate::tables::deleted_block::Deletion;
use crate::tables::node::{self, Node};
use crate::tables::packing::{self, Packing};
use crate::tables::recovery::Recovery;
use crate::tables::sequence::Sequence;

/// The record that a container's reported replicas call for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Adoption {
    /// The record on which the plan is based.
    pub before: Option<Container>,
    /// The new record.
    pub after: Container,
    /// For a complete packed container without a record: the original container, whose blocks it stores.
    pub origin: Option<ContainerId>,
}

/// Prepares the containers whose records may have changed in any way in the lost history. Returns those that it closes.
pub(super) fn distrust_unsettled(view: &dyn Read, rows: &mut Batch) -> Result<Vec<ContainerId>> {
    // A packing may have been completed and its source deleted, so aborting it could delete the only copy. Its target
    // loses its record instead, and the labels of its replicas decide.
    let mut targets = Vec::new();
    for packing in packing::all(view)? {
        let Some(next) = packing.next else { continue };
        targets.push(next);
        if let Some(target) = container::get(view, next)? {
            target.remove(rows);
        }
        match packing.packed {
            Some(packed) => settled_packing(view, packing.container, packed)?.put(rows),
            None => packing::remove(rows, packing.container),
        }
    }
    let mut closed = Vec::new();
    for phase in [Phase::Filling, Phase::Spent, Phase::Closing] {
        for before in container::in_phase(view, phase, None)?.into_iter().filter(|it| !targets.contains(&it.id)) {
            let provisional = || {
                let mark = before.mark.clone().unwrap_or_default();
                Mark { blocks: mark.blocks.max(before.reported.into()), is_provisional: true, ..mark }
            };
            let can_drop_members = before.replication.redundancy == Redundancy::Three;
            let after = Container {
                state: ContainerState::Closing,
                // The lost history may have issued any remaining block ID, and the OM may delete those blocks.
                next_local: LOCAL_MAX + 1,
                spent_ms: before.spent_ms.max(1),
                // The replicas may have moved, so a member without one must not conclude that the container is empty.
                opened_ms: 0,
                mark: if can_drop_members { Some(provisional()) } else { before.mark.clone() },
                ..before.clone()
            };
            after.put(rows, Some(&before));
            closed.push(before.id);
        }
    }
    Ok(closed)
}

/// Returns the row of an original container whose blocks are in `packed`, with no packing in progress.
fn settled_packing(view: &dyn Read, container: ContainerId, packed: ContainerId) -> Result<Packing> {
    let deleted = packing::count_blocks(&packing::deleted_ranges(view, container)?.0);
    Ok(Packing {
        container,
        packed: Some(packed),
        next: None,
        is_written: false,
        excluded_through: 0,
        deleted,
        deleted_since_ms: 0,
    })
}

pub(super) fn adopt(view: &dyn Read, stamp: Stamp, adoption: Adoption) -> Result<Outcome> {
    let Adoption { before, mut after, origin } = adoption;
    let id = after.id;
    if id.get() > Recovery::read(view)?.last_container || container::get(view, id)? != before {
        let text = format!("cannot adopt container {id} now: its state has changed");
        return Ok(Outcome::reject(Error::new(ErrorCode::Unavailable, text)));
    }
    let mut rows = Batch::new();
    let mut changed = vec![id];
    for member in &after.members {
        if node::get(view, *member)?.is_none() {
            Node::unregistered(*member, stamp.now_ms).put(&mut rows);
        }
    }
    match origin {
        Some(origin) => changed.extend(switch_reads(view, stamp, origin, &mut after, &mut rows)?),
        None if before.is_none() => queue_waiting_deletes(view, id, &mut rows)?,
        None => {}
    }
    after.put(&mut rows, before.as_ref());
    let outcome = Outcome::success(rows, Reply::Empty).with_hint(Hint::Containers(changed)).with_hint(Hint::Deletes);
    Ok(outcome.with_hint(Hint::Packings(Vec::from_iter(origin))))
}

/// Moves the deletes that arrived while the container had no record to the deletion log.
fn queue_waiting_deletes(view: &dyn Read, id: ContainerId, rows: &mut Batch) -> Result<()> {
    let (ranges, last) = packing::deleted_ranges(view, id)?;
    if !ranges.is_empty() {
        let transaction = Sequence::DeleteTransaction.last(view)? + 1;
        Sequence::DeleteTransaction.set(rows, transaction);
        Deletion { transaction, containers: vec![(id, ranges)] }.put(rows);
        packing::forget_deletes(rows, id, last);
    }
    Ok(())
}

/// Makes `packed` the location of the blocks of `origin`, and deletes their earlier locations, which it returns. If the
/// blocks have since been packed again or deleted, deletes `packed` instead.
fn switch_reads(
    view: &dyn Read,
    stamp: Stamp,
    origin: ContainerId,
    packed: &mut Container,
    rows: &mut Batch,
) -> Result<Vec<ContainerId>> {
    let original = container::get(view, origin)?;
    let packing = packing::get(view, origin)?;
    let current = packing.and_then(|packing| packing.packed);
    let is_obsolete = match current {
        Some(current) => current > packed.id,
        None => original.as_ref().is_some_and(|original| original.state >= ContainerState::Deleting),
    };
    if is_obsolete {
        *packed = packed.to_deleting(stamp.now_ms);
        return Ok(Vec::new());
    }
    if original.is_none()
        && let Some(scheme) = packed.replication.scheme()
    {
        let replication = Replication { redundancy: Redundancy::EcSmall(scheme), ..packed.replication };
        let members = packed.members.iter().copied().take(replication.replicas()).collect();
        Container { id: origin, replication, members, ..packed.to_deleting(stamp.now_ms) }.put(rows, None);
    }
    let earlier: Vec<ContainerId> =
        [Some(origin), current, packing.and_then(|packing| packing.next)].into_iter().flatten().collect();
    for id in &earlier {
        if let Some(old) = container::get(view, *id)?.filter(|old| old.state < ContainerState::Deleting) {
            // A higher epoch makes the new location supersede any cached one.
            packed.epoch = packed.epoch.max(old.epoch.saturating_add(1));
            old.to_deleting(stamp.now_ms).put(rows, Some(&old));
        }
    }
    settled_packing(view, origin, packed.id)?.put(rows);
    Ok(earlier)
}
