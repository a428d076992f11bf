//! Named invariants of the SCM's state. They are plain functions over a view, so that property tests, the simulator and
//! offline checks can all use them.

use std::collections::BTreeMap;

use ozone_common::id::{ContainerId, LOCAL_MAX};
use ozone_common::replication::Redundancy;
use ozone_kvstore::{Read, Result};

use crate::tables::container::{self, Container, ContainerState};
use crate::tables::sequence::Sequence;
use crate::tables::{deleted_block, node, packing};

/// A violated invariant: its name, and a description of the offending state.
pub type Violation = (&'static str, String);

/// Returns all containers in a view.
pub fn containers(view: &dyn Read) -> Result<BTreeMap<ContainerId, Container>> {
    container::scan(view, 0)?.map(|container| container.map(|container| (container.id, container))).collect()
}

/// Returns the invariants that a single state violates.
pub fn check_state(view: &dyn Read) -> Result<Vec<Violation>> {
    let mut violations = Vec::new();
    let all = containers(view)?;
    let last = Sequence::Container.last(view)?;
    for container in all.values() {
        let id = container.id;
        let mut members = container.members.clone();
        members.sort_unstable();
        members.dedup();
        let mut check = |name, holds: bool| {
            if !holds {
                violations.push((name, format!("{container:?}")));
            }
        };
        check("a container's ID has been allocated", id.get() <= last);
        check("a container's members are distinct", members.len() == container.members.len());
        check(
            "a container has no more members than replicas until it is CLOSED",
            members.len() <= container.replication.replicas() || container.state >= ContainerState::Closed,
        );
        check("every container keeps min_replicas members", members.len() >= container.replication.min_replicas());
        check("epochs begin at 1", container.epoch >= 1);
        check("local IDs are between 1 and the maximum", (1..=LOCAL_MAX + 1).contains(&container.next_local));
        check("a container without free local IDs is spent", container.local_ids_left() > 0 || container.spent_ms > 0);
        check("a CLOSED container was reported", container.state != ContainerState::Closed || container.reported);
        for member in members {
            if node::get(view, member)?.is_none() {
                violations.push(("every member has a record", format!("{member} of {container:?}")));
            }
        }
    }
    let packings = packing::all(view)?;
    for container in all.values() {
        let packing_of = |id: ContainerId| packings.iter().find(|packing| packing.container == id);
        let packed = packing_of(container.id).and_then(|packing| packing.packed).and_then(|packed| all.get(&packed));
        let is_read_elsewhere = packed.is_some_and(|packed| packed.state == ContainerState::Closed);
        let is_packed = matches!(container.replication.redundancy, Redundancy::EcPacked(_));
        let is_deleting = container.state >= ContainerState::Deleting;
        if packing_of(container.id).is_some() && is_deleting != is_read_elsewhere {
            violations.push(("packed blocks are read from exactly one container", format!("{container:?}")));
        }
        let references =
            packings.iter().filter(|packing| [packing.packed, packing.next].contains(&Some(container.id))).count();
        if is_packed && usize::from(!is_deleting) != references {
            violations.push(("a live packed container belongs to exactly one packing", format!("{container:?}")));
        }
    }
    let mut index: Vec<_> = all.values().filter_map(container::index_key).collect();
    index.sort_unstable();
    if index != container::active_keys(view)? {
        violations.push(("the index contains exactly the active containers", format!("{index:?}")));
    }
    let last = Sequence::DeleteTransaction.last(view)?;
    for deletion in deleted_block::scan(view, 0)? {
        let deletion = deletion?;
        if deletion.transaction > last {
            violations.push(("a transaction's number has been allocated", format!("{deletion:?}")));
        }
        for (id, ranges) in &deletion.containers {
            let record = all.get(id);
            let is_allocated = |r: &deleted_block::Range| {
                r.first > 0 && r.count > 0 && record.is_some_and(|c| r.first + r.count <= c.next_local)
            };
            if ranges.is_empty() || !ranges.iter().all(is_allocated) {
                violations.push(("only allocated blocks are deleted", format!("{deletion:?}")));
            }
        }
    }
    Ok(violations)
}

/// Returns the invariants that the transition from `before` to `after` violates.
pub fn check_step(
    before: &BTreeMap<ContainerId, Container>,
    after: &BTreeMap<ContainerId, Container>,
) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (id, old) in before {
        let Some(new) = after.get(id) else {
            violations.push(("a container's record is never removed", format!("{old:?}")));
            continue;
        };
        let mut check = |name, holds: bool| {
            if !holds {
                violations.push((name, format!("{old:?} became {new:?}")));
            }
        };
        check("a container's state only moves forward", new.state >= old.state);
        check("an epoch never decreases", new.epoch >= old.epoch);
        check("a change of members raises the epoch", new.members == old.members || new.epoch > old.epoch);
        let is_closed = old.state == ContainerState::Closed;
        check(
            "only a CLOSED container gains members",
            is_closed || new.members.iter().all(|member| old.has_member(*member)),
        );
        check("shards keep their positions", {
            let moved = || old.members.iter().zip(&new.members).any(|(old, new)| old != new);
            old.replication.scheme().is_none() || old.members.len() == new.members.len() && (is_closed || !moved())
        });
        check("a block ID is allocated only once", new.next_local >= old.next_local);
        check("a spent or closing container allocates no blocks", {
            new.next_local == old.next_local || (old.state == ContainerState::Open && old.spent_ms == 0)
        });
        let is_refilled = old.can_refill() && new.spent_ms == 0;
        check("reservations shrink only by a refill", new.reserved_bytes >= old.reserved_bytes || is_refilled);
        check("a reported container stays reported", new.reported || !old.reported);
        check("a container keeps its replication", new.replication == old.replication);
    }
    violations
}
