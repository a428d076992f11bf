//! Registration and operational states of datanodes.
//!
//! After a restart, a datanode recovers the tails of its open containers and accepts no more appends to them.
//! Registering a new incarnation therefore closes, in the same batch, every open container of which the datanode is a
//! member. The next allocation opens new containers.

use ozone_common::id::DatanodeId;
use ozone_common::replication::Redundancy;
use ozone_consensus::executor::Stamp;
use ozone_kvstore::{Batch, Read, Result};

use super::{Hint, Outcome, Reply};
use crate::tables::audit_log::{self, AuditLog};
use crate::tables::container::{self, Container, ContainerState, Phase};
use crate::tables::node::{self, Node, Removal};
use crate::tables::operational_state::{self, OperationalState};
use crate::tables::packing::{self, Packing};
use crate::tables::security::NamedRow;

/// Changes the operational state of datanodes. Skips a datanode that is no longer in the expected state.
pub(super) fn set_operational_state(
    view: &dyn Read,
    nodes: &[(DatanodeId, OperationalState, OperationalState)],
) -> Result<Outcome> {
    let mut rows = Batch::new();
    for (id, from, to) in nodes {
        if node::get(view, *id)?.is_some() && operational_state::get(view, *id)? == *from {
            to.put(*id, &mut rows);
        }
    }
    Ok(Outcome::success(rows, Reply::Empty))
}

pub(super) fn set_rows<R: NamedRow>(changes: Vec<(String, Option<R>)>) -> Outcome {
    let mut rows = Batch::new();
    for (name, row) in changes {
        match row {
            Some(row) => row.put(&mut rows, &name),
            None => R::delete(&mut rows, &name),
        }
    }
    Outcome::success(rows, Reply::Empty)
}

pub(super) fn remove(stamp: Stamp, node: DatanodeId) -> Outcome {
    let mut rows = Batch::new();
    Removal { removed_ms: stamp.now_ms }.put(&mut rows, &node.to_string());
    Outcome::success(rows, Reply::Empty)
}

/// Marks the packings whose target includes the restarted `node` as not written, so that they are redone.
///
/// Packed data is durable only after every member has closed its replica. A member that restarted before that may have
/// lost some data, even if the container was closed without that member.
fn invalidate_unsynced_packings(view: &dyn Read, node: DatanodeId, rows: &mut Batch) -> Result<()> {
    let mut packings = Vec::new();
    for container in container::in_phase(view, Phase::AwaitingPacking, None)? {
        packings.extend(packing::get(view, container.id)?);
    }
    // Containers that are being repacked are not in that phase. Finding them takes a scan of all packings, which may be
    // very many, so scan only while a packed container on this datanode is closing.
    let is_packed_on_node = |container: &Container| {
        matches!(container.replication.redundancy, Redundancy::EcPacked(_)) && container.has_member(node)
    };
    if container::in_phase(view, Phase::Closing, None)?.iter().any(is_packed_on_node) {
        packings = packing::all(view)?;
    }
    for packing in packings.into_iter().filter(|packing| packing.is_written) {
        let next = packing.next.map(|next| container::get(view, next)).transpose()?.flatten();
        if next.is_some_and(|next| next.has_member(node)) {
            Packing { is_written: false, ..packing }.put(rows);
        }
    }
    Ok(())
}

/// Returns the OPEN containers of which `node` is a member. All were opened after its registered incarnation started.
pub(super) fn open_containers(view: &dyn Read, node: DatanodeId) -> Result<Vec<Container>> {
    let mut open = container::in_phase(view, Phase::Filling, None)?;
    open.extend(container::in_phase(view, Phase::Spent, None)?);
    open.retain(|container| container.has_member(node));
    Ok(open)
}

pub(super) fn register(view: &dyn Read, stamp: Stamp, mut node: Node) -> Result<Outcome> {
    let before = node::get(view, node.id)?;
    node.registered_ms = before.as_ref().map_or(stamp.now_ms, |before| before.registered_ms);
    let mut rows = Batch::new();
    let mut closed = Vec::new();
    if before.as_ref() != Some(&node) {
        node.put(&mut rows);
    }
    // Only a new cluster has no datanode, and the SCM learns of all its audit logs.
    let may_be_first = stamp.layout >= audit_log::FIRST_LAYOUT && AuditLog::get(view, audit_log::UNKNOWN)?.is_none();
    if may_be_first && node::all(view)?.is_empty() {
        AuditLog::unknown_until(0).put(&mut rows, audit_log::UNKNOWN);
    }
    if node::is_removed(view, node.id)? {
        Removal::delete(&mut rows, &node.id.to_string());
    }
    let has_restarted = before.is_some_and(|before| before.incarnation != node.incarnation);
    if has_restarted {
        for before in open_containers(view, node.id)? {
            let after = Container { state: ContainerState::Closing, ..before.clone() };
            after.put(&mut rows, Some(&before));
            closed.push(before.id);
        }
        invalidate_unsynced_packings(view, node.id, &mut rows)?;
    }
    let outcome = Outcome::success(rows, Reply::Empty);
    Ok(if closed.is_empty() { outcome } else { outcome.with_hint(Hint::Containers(closed)) })
}
