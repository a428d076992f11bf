//! Plans the repair of a closed container, so that it has the right number of replicas. Erasure-coded containers are
//! planned in [`super::shards`].
//!
//! ```text
//!  too few replicas
//!    ─▶ replicate to another datanode
//!    ─▶ the new replica has a member's digest, so its datanode becomes a member
//!    ─▶ lost and decommissioning members are dropped
//!    ─▶ replicas on non-members are removed
//! ```
//!
//! [`super::compare`] then removes every step that would delete a replica with unique data. Each step is derived from
//! the container's record and the current reports, so the planner keeps no state.
//!
//! If all replicas are corrupt, the remaining data is kept on one more datanode than the replication requires. The
//! extra replica combines the blocks of all others, and may therefore be complete again.

use ozone_common::id::DatanodeId;
use ozone_proto::scm::v1::ReplicaState;

use crate::tables::container::Container;
use crate::tables::operation::Operation;

/// A datanode that has a replica of a container, or should have one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holder {
    /// The datanode's id.
    pub node: DatanodeId,
    /// The datanode's operational state, such as in service or decommissioning.
    pub operation: Operation,
    /// The status of its replica.
    pub replica: Known,
    /// The datanode's 1-based position among the members when its replica was created, or 0 if it is unknown.
    pub place: u32,
}

/// The status of a replica, as far as the SCM can determine it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Known {
    /// The replica was reported with this state. It has a digest once it is CLOSED.
    Reported(ReplicaState, Option<[u8; 32]>),
    /// The datanode has not reported yet or is missing heartbeats, but is not DEAD.
    Awaited,
    /// The datanode is DEAD, or does not have the replica.
    Lost,
}

impl Holder {
    /// Returns the replica's digest if the replica is CLOSED, and can therefore be read and replicated.
    pub fn sound(&self) -> Option<&[u8; 32]> {
        match &self.replica {
            Known::Reported(ReplicaState::Closed, digest) => digest.as_ref(),
            _ => None,
        }
    }

    /// Returns whether the datanode has a corrupt replica, of which some blocks may still be readable.
    pub(crate) fn is_damaged(&self) -> bool {
        matches!(self.replica, Known::Reported(ReplicaState::Unhealthy, _))
    }

    /// Returns whether the replica is healthy, or is assumed to be until its datanode reports.
    pub(super) fn is_there(&self) -> bool {
        self.sound().is_some() || self.replica == Known::Awaited
    }

    /// Returns whether the replica counts toward the required number of replicas.
    pub(super) fn counts(&self) -> bool {
        self.is_there() && self.operation == Operation::InService
    }

    /// Returns whether the replica is on a datanode in maintenance, and is expected to return with it.
    pub(super) fn is_away(&self) -> bool {
        self.is_there() && self.operation.is_maintenance()
    }
}

/// The health of a container, ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Health {
    /// No replica is readable, and none is awaited.
    Missing,
    /// All remaining replicas are corrupt, and none is awaited. Most blocks can usually still be read.
    Unhealthy,
    /// The container has fewer replicas than required.
    UnderReplicated,
    /// The container has more replicas than required.
    OverReplicated,
    /// The container has the required number of replicas.
    Healthy,
}

impl Health {
    /// Returns the name that Apache Ozone uses for this state.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Missing => "MISSING",
            Self::Unhealthy => "UNHEALTHY",
            Self::UnderReplicated => "UNDER_REPLICATED",
            Self::OverReplicated => "OVER_REPLICATED",
            Self::Healthy => "HEALTHY",
        }
    }
}

/// A replica that has to be created.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Missing {
    /// The 1-based shard to create, or 0 for a full replica.
    pub shard: u32,
    /// A datanode whose corrupt replica may be overwritten if no other datanode can take the new replica.
    pub renew: Option<DatanodeId>,
    /// Whether the new replica may omit unrecoverable blocks, because an incomplete replica is better than none.
    pub partial: bool,
}

impl Missing {
    /// Returns whether the replica can be created on `node`, given any replica of the container that `node` already
    /// has.
    pub fn can_be_on(&self, node: DatanodeId, container: &Container, holders: &[Holder]) -> bool {
        let is_in_the_way = |holder: &Holder| match (self.shard, container.place(node)) {
            (0, _) => holder.replica != Known::Lost,
            // An old shard on a non-member can be overwritten.
            (_, 0) => false,
            // A member can store only its own shard.
            (shard, place) => place != shard || holder.replica != Known::Lost,
        };
        !holders.iter().any(|holder| holder.node == node && is_in_the_way(holder))
    }
}

/// The next repair steps for a container.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The container's current health.
    pub health: Health,
    /// Number of members with a healthy replica.
    pub sound: usize,
    /// The replicas to create.
    pub missing: Vec<Missing>,
    /// A datanode whose replica differs from the members' replicas. Once it has caught up, a new replica may be
    /// unnecessary.
    pub update: Option<DatanodeId>,
    /// The container's new members, if they change.
    pub members: Option<Vec<DatanodeId>>,
    /// The datanodes whose replicas are to be removed.
    pub remove: Vec<DatanodeId>,
}

/// Plans the next steps for a CLOSED container. `holders` contains its members and all other datanodes that reported a
/// replica.
pub fn plan(container: &Container, holders: &[Holder]) -> Plan {
    match container.replication.scheme() {
        Some(_) => super::shards::plan(container, holders),
        None => plan_copies(container, holders),
    }
}

/// Plans the repair of a container whose members are all corrupt or lost.
fn plan_damaged(container: &Container, holders: &[Holder]) -> Plan {
    let damaged =
        |member: bool| holders.iter().filter(move |holder| container.has(holder.node) == member && holder.is_damaged());
    let serves = |holder: &&Holder| holder.operation == Operation::InService;
    // A replica is complete if it was built from the corrupt ones and no block is missing.
    let is_whole = |holder: &&Holder| {
        let same = |of: &Holder| matches!(&of.replica, Known::Reported(_, digest) if digest.as_ref() == holder.sound());
        !container.has(holder.node) && holder.sound().is_some() && damaged(true).any(same)
    };
    let mut after = container.members.clone();
    let (mut missing, all) = (0, container.replication.replicas() + 1);
    if let Some(whole) = holders.iter().filter(serves).find(is_whole) {
        after.push(whole.node);
    } else {
        let lacking = all.saturating_sub(damaged(true).filter(serves).count());
        let others: Vec<DatanodeId> = damaged(false).filter(serves).map(|holder| holder.node).collect();
        match (lacking, &others[..]) {
            // A former member returned and may have blocks that the others lack. Keep it, and build a new replica from
            // all of them.
            (0, [_]) => missing = 1,
            (0, both) => after.extend(both),
            (_, some) => {
                after.extend(some.iter().take(lacking));
                missing = lacking.saturating_sub(some.len());
            }
        }
        let of = |node: &DatanodeId| holders.iter().find(|holder| holder.node == *node);
        if missing == 0 {
            after.retain(|node| of(node).is_none_or(|holder| holder.operation != Operation::Decommissioning));
        }
        // Members that lost their replica may return with a complete one, so drop them only if the list grows too long.
        while after.len() > 2 * all
            && let Some(at) = after.iter().position(|node| of(node).is_none_or(|holder| !holder.is_damaged()))
        {
            after.remove(at);
        }
    }
    Plan {
        health: Health::Unhealthy,
        sound: 0,
        missing: vec![Missing { shard: 0, renew: None, partial: true }; missing],
        update: None,
        members: (after != container.members).then_some(after),
        remove: Vec::new(),
    }
}

fn plan_copies(container: &Container, holders: &[Holder]) -> Plan {
    let is_member = |holder: &&Holder| container.has(holder.node);
    let members = || holders.iter().filter(is_member);
    if members().any(Holder::is_damaged) && !members().any(Holder::is_there) {
        return plan_damaged(container, holders);
    }
    let sound = members().filter(|holder| holder.sound().is_some()).count();
    // A member in maintenance needs no replacement as long as enough other replicas are available.
    let away = members().filter(|holder| holder.is_away()).count();
    let all = container.replication.replicas();
    let needed = all.saturating_sub(away).max(all.min(2));
    let counted = members().filter(|holder| holder.counts()).count();

    let same = |holder: &Holder| members().any(|member| member.sound().is_some() && member.sound() == holder.sound());
    let outsiders = || holders.iter().filter(|holder| !container.has(holder.node));
    let fit = outsiders().filter(|holder| holder.operation == Operation::InService && same(holder));
    let adopted: Vec<DatanodeId> = fit.take(needed.saturating_sub(counted)).map(|holder| holder.node).collect();
    let counted = counted + adopted.len();

    let mut after: Vec<DatanodeId> = container.members.clone();
    after.extend(&adopted);
    // Do not drop a live replica in favor of one whose datanode has not reported yet.
    let firm = |holder: &Holder| holder.counts() && holder.sound().is_some();
    if members().filter(|holder| firm(holder)).count() + adopted.len() >= needed {
        let stays = |node: &DatanodeId| {
            let holder = holders.iter().find(|holder| holder.node == *node);
            holder.is_none_or(|holder| holder.counts() || holder.is_away())
        };
        after.retain(stays);
        // Drop surplus members: first an unconfirmed one, otherwise the newest. Members in maintenance are not counted
        // until they return.
        let find = |node: &DatanodeId| holders.iter().find(|holder| holder.node == *node && holder.counts());
        while after.iter().filter(|node| find(node).is_some()).count() > all {
            let absent = after.iter().rposition(|node| find(node).is_some_and(|holder| !firm(holder)));
            let Some(last) = absent.or_else(|| after.iter().rposition(|node| find(node).is_some())) else { break };
            after.remove(last);
        }
    }
    let changed = after != container.members;
    let closed = |holder: &&Holder| holder.sound().is_some() && holder.operation == Operation::InService;
    let update = outsiders().filter(closed).find(|holder| !same(holder)).map(|holder| holder.node);
    // A corrupt replica may have blocks that another replica lost, so overwrite it only if at least two others exist.
    let reported = holders.iter().filter(|holder| matches!(holder.replica, Known::Reported(..))).count();
    let mut renewed = holders.iter().filter(|holder| holder.is_damaged() && holder.operation == Operation::InService);
    let renew = renewed.next().filter(|_| reported > 2).map(|holder| holder.node);
    // Remove replicas only after the record has the final membership and enough members have reported a healthy
    // replica.
    let settled = !changed && counted >= needed && sound >= needed.min(container.members.len());
    let remove = outsiders().filter(|holder| settled && matches!(holder.replica, Known::Reported(..)));
    let remove: Vec<DatanodeId> = remove.map(|holder| holder.node).collect();
    let health = match sound {
        0 if members().all(|holder| holder.replica != Known::Awaited) => Health::Missing,
        _ if counted < needed => Health::UnderReplicated,
        _ if !remove.is_empty() || changed => Health::OverReplicated,
        _ => Health::Healthy,
    };
    Plan {
        health,
        sound,
        missing: if sound == 0 {
            Vec::new()
        } else {
            vec![Missing { shard: 0, renew, partial: false }; needed.saturating_sub(counted)]
        },
        update,
        members: changed.then_some(after),
        remove,
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::id::ContainerId;
    use ozone_common::replication::Replication;
    use proptest::prelude::*;

    use super::*;
    use crate::tables::container::ContainerState;

    fn node(n: u8) -> DatanodeId {
        DatanodeId::from_bytes([n; 16])
    }

    fn container(members: &[u8]) -> Container {
        Container {
            id: ContainerId::new(7).unwrap(),
            state: ContainerState::Closed,
            replication: Replication::THREE,
            epoch: 1,
            members: members.iter().map(|n| node(*n)).collect(),
            reserved_bytes: 0,
            next_local: 9,
            opened_ms: 1,
            spent_ms: 1,
            reported: true,
            large_blocks: false,
            mark: None,
        }
    }

    fn replica(digest: u8) -> Known {
        Known::Reported(ReplicaState::Closed, Some([digest; 32]))
    }

    fn operation() -> impl Strategy<Value = Operation> {
        prop_oneof![
            6 => Just(Operation::InService),
            1 => Just(Operation::Decommissioning),
            1 => Just(Operation::EnteringMaintenance(0)),
            1 => Just(Operation::InMaintenance(0)),
        ]
    }

    fn known() -> impl Strategy<Value = Known> {
        prop_oneof![
            6 => Just(replica(1)),
            1 => Just(replica(2)),
            1 => Just(Known::Reported(ReplicaState::Unhealthy, Some([1; 32]))),
            1 => Just(Known::Awaited),
            1 => Just(Known::Lost),
        ]
    }

    /// Executes plans on a model cluster until no step is left, and returns the last plan.
    ///
    /// `has_spare` says whether datanodes without a replica are available. `complete` says whether every block survives
    /// on at least one of the corrupt replicas.
    fn settle(container: &mut Container, holders: &mut Vec<Holder>, others: bool, complete: bool) -> Plan {
        for _ in 0..20 {
            let plan = plan(container, holders);
            let readable = |holder: &&Holder| container.has(holder.node) && holder.sound().is_some();
            let before = holders.iter().filter(readable).count();
            if let Some(members) = &plan.members {
                assert!(plan.remove.is_empty(), "the membership changes before any replica is removed");
                container.members.clone_from(members);
            } else if plan.missing.is_empty() && plan.remove.is_empty() {
                return plan;
            }
            let source = holders.iter().find(|holder| container.has(holder.node) && holder.sound().is_some()).cloned();
            if source.is_none() && plan.missing.first().is_some_and(|missing| missing.partial) {
                assert!(plan.remove.is_empty() && plan.missing.iter().all(|missing| missing.renew.is_none()));
                if !others {
                    return plan;
                }
                let state = if complete { ReplicaState::Closed } else { ReplicaState::Unhealthy };
                let replica = Known::Reported(state, Some([1; 32]));
                let n = (1..=250).find(|n| holders.iter().all(|holder| holder.node != node(*n))).unwrap();
                holders.push(Holder { node: node(n), operation: Operation::InService, replica, place: 0 });
                continue;
            }
            if !others && let Some(first) = plan.missing.first() {
                let Some(node) = plan.update.or(first.renew) else { return plan };
                let at = holders.iter().position(|holder| holder.node == node).expect("the target has a replica");
                assert!(!container.has(node) || holders[at].sound().is_none());
                holders[at].replica = source.expect("a new replica has a source").replica;
                continue;
            }
            for _ in &plan.missing {
                let source = source.clone().expect("a new replica has a source");
                let n = (1..=250).find(|n| holders.iter().all(|holder| holder.node != node(*n))).unwrap();
                holders.push(Holder { node: node(n), operation: Operation::InService, ..source });
            }
            assert!(plan.remove.iter().all(|gone| !container.has(*gone)), "no member's replica is removed");
            holders.retain(|holder| !plan.remove.contains(&holder.node));
            let members = || holders.iter().filter(|holder| container.has(holder.node));
            let after = members().filter(|holder| holder.sound().is_some()).count();
            // A member that is offline for maintenance will return.
            let off = members().filter(|holder| holder.sound().is_none() && holder.is_away()).count();
            assert!(after + off >= before.min(3), "{before} readable replicas, then {after}: {plan:?}");
        }
        panic!("the repair does not converge: {container:?} {holders:?}");
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 20_000, failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn whatever_is_there_becomes_enough_and_no_copy_is_given_up_for_nothing(
            all in prop::collection::vec((operation(), known()), 1..7), members in 1..4usize, others: bool, complete: bool,
        ) {
            let mut holders: Vec<Holder> = (1..).zip(all).map(|(n, (operation, replica))| Holder { node: node(n), operation, replica, place: 0 }).collect();
            let members = members.min(holders.len());
            let mut container = container(&(1..=members as u8).collect::<Vec<_>>());
            let readable = holders.iter().take(members).filter(|holder| holder.sound().is_some()).count();
            let awaited = holders.iter().take(members).filter(|holder| holder.replica == Known::Awaited).count();
            let damaged = holders.iter().filter(|holder| holder.is_damaged()).count();
            let left = holders.iter().take(members).filter(|holder| holder.is_damaged()).count();
            let is_whole = |holder: &Holder| holder.operation == Operation::InService && holder.sound() == Some(&[1; 32]);
            // With exactly 4 or 6 corrupt replicas, the planner keeps them all as members and builds no combined
            // replica.
            let serving = holders.iter().filter(|holder| holder.is_damaged() && holder.operation == Operation::InService).count();
            let comes_back = others && complete && ![4, 6].contains(&serving) || holders.iter().any(is_whole);
            let plan = settle(&mut container, &mut holders, others, complete);
            if readable + awaited == 0 && left > 0 && !comes_back {
                prop_assert_eq!(plan.health, Health::Unhealthy);
                let kept = holders.iter().filter(|holder| container.has(holder.node) && holder.is_damaged()).count();
                prop_assert!(!others || kept > 3, "{holders:?}");
                let is_left_out = |holder: &Holder| holder.operation == Operation::InService && holder.is_damaged() && !container.has(holder.node);
                prop_assert!(!others || !holders.iter().any(is_left_out), "{container:?} {holders:?}");
                return Ok(());
            }
            if !others && let Some(first) = plan.missing.first() {
                prop_assert!(plan.update.is_none() && (damaged == 0 || first.renew.is_none()));
                return Ok(());
            }
            if readable == 0 && (left == 0 || awaited > 0) {
                prop_assert_eq!(plan.health == Health::Missing, awaited == 0, "{:?}", holders);
                return Ok(());
            }
            prop_assert_eq!(plan.health, Health::Healthy);
            let counts = holders.iter().filter(|holder| container.has(holder.node) && holder.counts()).count();
            let away = holders.iter().filter(|holder| container.has(holder.node) && holder.operation.is_maintenance()).count();
            prop_assert!((2..=3).contains(&counts) && counts + away >= 3, "{counts} {away} {holders:?}");
        }
    }
}
