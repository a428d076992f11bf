//! What a closed container needs so that it has as many copies as it should. Of shards see [`super::shards`].
//!
//! ```text
//!  too few copies ─▶ copy to another node ─▶ its replica has a member's digest: it becomes a member ─▶ members that are lost or leave go ─▶ what is no member's is removed
//! ```
//! [`super::compare`] then takes out every step that would give up a replica with unique data.
//! Each step is decided anew from the record and from what is reported, so nothing has to be remembered.
//!
//! Once no copy is whole, what is left is kept on one node more than copies there should be: what is made of all the others may be whole again.

use ozone_common::id::DatanodeId;
use ozone_proto::scm::v1::ReplicaState;

use crate::tables::container::Container;
use crate::tables::operation::Operation;

/// A node that holds a replica, or should.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holder {
    /// Who.
    pub node: DatanodeId,
    /// What admins want of it.
    pub operation: Operation,
    /// What is known of its replica.
    pub replica: Known,
    /// Its place among the members that its replica was made with, from 1; 0 where that is not known.
    pub place: u32,
}

/// What is known of a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Known {
    /// As it was reported; its digest once it is CLOSED.
    Reported(ReplicaState, Option<[u8; 32]>),
    /// Its node was not heard of yet, or is silent, and is not given up.
    Awaited,
    /// Its node is given up, or does not have it.
    Lost,
}

impl Holder {
    /// Its digest, where it can be read and copied.
    pub fn sound(&self) -> Option<&[u8; 32]> {
        match &self.replica {
            Known::Reported(ReplicaState::Closed, digest) => digest.as_ref(),
            _ => None,
        }
    }

    /// Whether it has what is left of a damaged replica.
    pub(crate) fn is_damaged(&self) -> bool {
        matches!(self.replica, Known::Reported(ReplicaState::Unhealthy, _))
    }

    pub(super) fn is_there(&self) -> bool {
        self.sound().is_some() || self.replica == Known::Awaited
    }

    /// Whether it is one of the copies that there should be.
    pub(super) fn counts(&self) -> bool {
        self.is_there() && self.operation == Operation::InService
    }

    /// Whether it has a copy that comes back with its node.
    pub(super) fn is_away(&self) -> bool {
        self.is_there() && self.operation.is_maintenance()
    }
}

/// How a container is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Health {
    /// No copy can be read, and none is awaited.
    Missing,
    /// None is whole, and none is awaited; most of it can still be read.
    Unhealthy,
    /// Fewer copies than it should have.
    UnderReplicated,
    /// More.
    OverReplicated,
    /// As it should be.
    Healthy,
}

impl Health {
    /// Ozone's word for it.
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

/// A replica that is to be made on another node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Missing {
    /// Which shard, from 1; 0 = a whole copy.
    pub shard: u32,
    /// Whose damaged replica may make way for it where no other node can take one.
    pub renew: Option<DatanodeId>,
    /// Without blocks that are lost it is better than nothing.
    pub partial: bool,
}

impl Missing {
    /// Whether what a node has of the container already lets it make this.
    pub fn can_be_on(&self, node: DatanodeId, container: &Container, holders: &[Holder]) -> bool {
        let is_in_the_way = |holder: &Holder| match (self.shard, container.place(node)) {
            (0, _) => holder.replica != Known::Lost,
            // What others have of old can make way.
            (_, 0) => false,
            // A member is for its own shard alone.
            (shard, place) => place != shard || holder.replica != Known::Lost,
        };
        !holders.iter().any(|holder| holder.node == node && is_in_the_way(holder))
    }
}

/// What is to be done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// How it is.
    pub health: Health,
    /// Replicas that can be read.
    pub sound: usize,
    /// What is to be made.
    pub missing: Vec<Missing>,
    /// Who has a replica that differs from the members', and may be all that is needed once it is brought up to date.
    pub update: Option<DatanodeId>,
    /// Its members from now on, where they change.
    pub members: Option<Vec<DatanodeId>>,
    /// Whose replicas are to be removed.
    pub remove: Vec<DatanodeId>,
}

/// Plans the next step of a CLOSED container. `holders` are its members and all who reported a replica.
pub fn plan(container: &Container, holders: &[Holder]) -> Plan {
    match container.replication.scheme() {
        Some(_) => super::shards::plan(container, holders),
        None => plan_copies(container, holders),
    }
}

/// What is to be done once all members are damaged or lost.
fn plan_damaged(container: &Container, holders: &[Holder]) -> Plan {
    let damaged =
        |member: bool| holders.iter().filter(move |holder| container.has(holder.node) == member && holder.is_damaged());
    let serves = |holder: &&Holder| holder.operation == Operation::InService;
    // Made of the others, with nothing missing.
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
            // It came back, and may have what the rest do not: it is kept together with what is made of all.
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
        // Who lost theirs may come back with a whole one.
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
    // A member that is away for a while needs no substitute while enough others are there.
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
    // Who is only awaited stands in for nobody who is there.
    let firm = |holder: &Holder| holder.counts() && holder.sound().is_some();
    if members().filter(|holder| firm(holder)).count() + adopted.len() >= needed {
        let stays = |node: &DatanodeId| {
            let holder = holders.iter().find(|holder| holder.node == *node);
            holder.is_none_or(|holder| holder.counts() || holder.is_away())
        };
        after.retain(stays);
        // One too many: who is not there, else the last that came. Those that are away count for nothing until they are back.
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
    // What is damaged may still have blocks that two others lost.
    let reported = holders.iter().filter(|holder| matches!(holder.replica, Known::Reported(..))).count();
    let mut renewed = holders.iter().filter(|holder| holder.is_damaged() && holder.operation == Operation::InService);
    let renew = renewed.next().filter(|_| reported > 2).map(|holder| holder.node);
    // Removed only once the record says who stays, and all of these were heard of.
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

    /// A cluster in small that does what is planned: copies appear, removed replicas go.
    /// Without `others` there is no node that has none of it. Damaged replicas are `complete` where none lost what all others did.
    fn settle(container: &mut Container, holders: &mut Vec<Holder>, others: bool, complete: bool) -> Plan {
        for _ in 0..20 {
            let plan = plan(container, holders);
            let readable = |holder: &&Holder| container.has(holder.node) && holder.sound().is_some();
            let before = holders.iter().filter(readable).count();
            if let Some(members) = &plan.members {
                assert!(plan.remove.is_empty(), "first the record");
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
                let at = holders.iter().position(|holder| holder.node == node).expect("it holds something");
                assert!(!container.has(node) || holders[at].sound().is_none());
                holders[at].replica = source.expect("a copy has a source").replica;
                continue;
            }
            for _ in &plan.missing {
                let source = source.clone().expect("a copy has a source");
                let n = (1..=250).find(|n| holders.iter().all(|holder| holder.node != node(*n))).unwrap();
                holders.push(Holder { node: node(n), operation: Operation::InService, ..source });
            }
            assert!(plan.remove.iter().all(|gone| !container.has(*gone)), "no member's replica is removed");
            holders.retain(|holder| !plan.remove.contains(&holder.node));
            let members = || holders.iter().filter(|holder| container.has(holder.node));
            let after = members().filter(|holder| holder.sound().is_some()).count();
            // One that is off for maintenance comes back.
            let off = members().filter(|holder| holder.sound().is_none() && holder.is_away()).count();
            assert!(after + off >= before.min(3), "{before} readable copies, then {after}: {plan:?}");
        }
        panic!("it never settles: {container:?} {holders:?}");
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
            // Of so many every block can be read that is left of any: they are not joined in one more.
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
