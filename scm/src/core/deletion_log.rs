//! The deletion log. The SCM accepts each batch of deletes from the OM once, and keeps it until every member has
//! acknowledged it.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::id::{ContainerId, DatanodeId, LOCAL_MAX};
use ozone_common::replication::Redundancy;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Batch, Read, Result};

use super::{Hint, Outcome, Reply};
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::deleted_block::{self, Deletion, Range};
use crate::tables::packing;
use crate::tables::recovery::Recovery;
use crate::tables::sequence::Sequence;

pub(super) fn queue_deletes(
    view: &dyn Read,
    now_ms: u64,
    om_sequence: u64,
    deletes: Vec<(ContainerId, Vec<Range>)>,
) -> Result<Outcome> {
    let mut rows = Batch::new();
    if om_sequence <= Sequence::OmDelete.last(view)? {
        return Ok(Outcome::success(rows, Reply::Empty));
    }
    let mut containers: BTreeMap<ContainerId, (Option<Container>, Vec<Range>)> = BTreeMap::new();
    let last_lost = Recovery::read(view)?.last_container;
    let ids: Vec<ContainerId> = deletes.iter().map(|(id, _)| *id).collect();
    for (found, (id, ranges)) in container::get_many(view, &ids).zip(deletes) {
        // An ID that was never allocated means that the OM's metadata is wrong. Reject the command, because skipping
        // the ID would hide leaked space or lost data.
        let (_, container) = found?;
        if container.is_none() && id.get() > last_lost {
            let text = format!("cannot delete blocks of container {id}: the container does not exist");
            return Ok(Outcome::reject(Error::new(ErrorCode::ContainerNotFound, text)));
        }
        if container
            .as_ref()
            .is_some_and(|container| matches!(container.replication.redundancy, Redundancy::EcPacked(_)))
        {
            return Ok(super::packing::reject_packed_id(id));
        }
        let next_local = container.as_ref().map_or(LOCAL_MAX + 1, |container| container.next_local);
        for range in &ranges {
            let end = range.first.checked_add(range.count);
            if range.first == 0 || range.count == 0 || end.is_none_or(|end| end > next_local) {
                let text = format!(
                    "cannot delete {} blocks from local ID {} of container {id}: the range was never allocated",
                    range.count, range.first
                );
                return Ok(Outcome::reject(Error::invalid(text)));
            }
        }
        containers.entry(id).or_insert_with(|| (container, Vec::new())).1.extend(ranges);
    }
    Sequence::OmDelete.set(&mut rows, om_sequence);
    containers.retain(|_, (_, ranges)| !ranges.is_empty());
    if containers.is_empty() {
        return Ok(Outcome::success(rows, Reply::Empty));
    }
    let transaction = Sequence::DeleteTransaction.last(view)? + 1;
    Sequence::DeleteTransaction.set(&mut rows, transaction);
    let mut live = Vec::with_capacity(containers.len());
    let mut packings = Vec::new();
    for (id, (container, ranges)) in containers {
        let Some(container) = container else {
            // The record was lost in a rollback. The delete waits until a datanode reports the container.
            packing::put_delete(&mut rows, id, transaction, &ranges);
            continue;
        };
        if let Some(packing) = packing::get(view, id)? {
            packing.record_delete(&mut rows, transaction, &ranges, now_ms);
            packings.push(id);
        }
        // A container that is being deleted needs no block deletes.
        if container.state < ContainerState::Deleting {
            live.push((id, ranges));
        }
    }
    if !live.is_empty() {
        Deletion { transaction, containers: live }.put(&mut rows);
    }
    Ok(Outcome::success(rows, Reply::Empty).with_hint(Hint::Deletes).with_hint(Hint::Packings(packings)))
}

/// Returns whether `acked` includes every current member of every container in the transaction. A member that was
/// dropped in the meantime is not required, because its replica does not count until it has been reconciled.
pub fn is_done(view: &dyn Read, deletion: &Deletion, acked: &[DatanodeId]) -> Result<bool> {
    let ids: Vec<ContainerId> = deletion.containers.iter().map(|(id, _)| *id).collect();
    let acked: BTreeSet<&DatanodeId> = acked.iter().collect();
    for container in container::get_many(view, &ids) {
        if let (_, Some(container)) = container?
            && container.state < ContainerState::Deleting
            && !container.members.iter().all(|member| acked.contains(member))
        {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(super) fn finish_deletes(view: &dyn Read, done: &[(u64, Vec<DatanodeId>)]) -> Result<Outcome> {
    let mut rows = Batch::new();
    for (transaction, acked) in done {
        if let Some(deletion) = deleted_block::get(view, *transaction)?
            && is_done(view, &deletion, acked)?
        {
            deleted_block::remove(&mut rows, *transaction);
        }
    }
    Ok(Outcome::success(rows, Reply::Empty))
}
