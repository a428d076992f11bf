//! The container health that is shown to admins. Unlike the repair plan, it counts a STALE datanode as unavailable
//! without waiting until the datanode is DEAD.

use std::collections::BTreeSet;

use ozone_common::id::DatanodeId;

use super::replication::{ContainerHealth, Holder, ReplicaStatus};
use crate::tables::container::{Container, ContainerState};

/// The reason why a container is not HEALTHY, if the number of its replicas does not explain that.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cause {
    /// The replicas hold fewer blocks or deletes than the SCM recorded.
    RolledBack,
    /// The replicas hold different blocks or deletes.
    ReplicasDiffer,
    /// A member is STALE or DEAD.
    DatanodeDown,
}

impl Cause {
    /// Returns the name shown in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::RolledBack => "REPLICAS_WENT_BACK",
            Self::ReplicasDiffer => "REPLICAS_DIFFER",
            Self::DatanodeDown => "DATANODE_DOWN",
        }
    }
}

/// The current availability of a container for reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Availability {
    /// One of `Missing`, `UnderReplicated` and `Healthy`.
    pub health: ContainerHealth,
    /// Number of members that have a replica and are not STALE.
    pub live: usize,
    /// Whether a member is STALE or DEAD.
    pub has_stale_member: bool,
}

/// Counts the members of a container, in any state, that can serve reads. `stale` includes DEAD datanodes.
pub fn availability(container: &Container, holders: &[Holder], stale: &BTreeSet<DatanodeId>) -> Availability {
    let members = || holders.iter().filter(|holder| container.has_member(holder.node));
    // The first reports of an open container arrive one by one. The container has a mark once all members have
    // reported.
    let may_lag = container.state < ContainerState::Closed && container.mark.is_none();
    let is_live =
        |holder: &&Holder| !stale.contains(&holder.node) && (may_lag || holder.replica != ReplicaStatus::Lost);
    let live = members().filter(is_live).count();
    let intact = members().filter(is_live).filter(|holder| !holder.is_corrupt()).count();
    let in_maintenance = members().filter(|holder| !is_live(holder) && holder.operation.is_maintenance()).count();
    let health = match container.replication {
        replication if live < replication.readable_from() => ContainerHealth::Missing,
        replication if intact + in_maintenance < replication.replicas() => ContainerHealth::UnderReplicated,
        _ => ContainerHealth::Healthy,
    };
    Availability { health, live, has_stale_member: container.members.iter().any(|member| stale.contains(member)) }
}
