//! Postpones the repair of replicas in a rack that is offline, or on an offline host that has several datanodes.
//!
//! Datanodes that stop together have probably lost a switch or their power, and return with their data. Copying all of
//! it takes hours, competes with clients, and is undone when they return. Repair therefore waits longer for them than
//! for one datanode, except with containers that the next failure would make unreadable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ozone_common::id::DatanodeId;

use super::replication::MissingReplica;
use super::spread::{FailureDomain, Level};
use crate::observe::node_health::HealthTimeouts;
use crate::tables::container::Container;

/// A datanode that is in service.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    /// The datanode's id.
    pub id: DatanodeId,
    /// Its rack and machine.
    pub domain: FailureDomain,
    /// The time since its last heartbeat.
    pub silence: Duration,
}

/// The datanodes that are offline together with their rack or host.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Outages {
    /// The boot time at which repair stops waiting for each datanode.
    deadlines: BTreeMap<DatanodeId, Duration>,
}

impl Outages {
    /// Updates the outages at the boot time `now`. Repair waits for a datanode until it has been silent for `wait_max`.
    ///
    /// A rack or host is offline if more than half of its datanodes, and at least two, are STALE or DEAD. Datanodes
    /// that have been silent for longer than `wait_max` do not count, and neither does a cluster's only rack or host.
    pub fn update(&mut self, now: Duration, nodes: &[Member], timeouts: HealthTimeouts, wait_max: Duration) {
        let nodes = || nodes.iter().filter(|node| node.silence < wait_max && wait_max > timeouts.dead);
        let is_silent = |node: &Member| node.silence >= timeouts.stale;
        let mut offline = BTreeSet::new();
        for level in [Level::Machine, Level::Rack] {
            let mut domains = BTreeMap::<u32, (usize, usize)>::new();
            for node in nodes() {
                let (silent, all) = domains.entry(node.domain.at(level)).or_default();
                *silent += usize::from(is_silent(node));
                *all += 1;
            }
            let found =
                domains.iter().filter(|(_, (silent, all))| domains.len() > 1 && *silent >= 2 && 2 * silent > *all);
            offline.extend(found.map(|(id, _)| (level, *id)));
        }
        let before = std::mem::take(&mut self.deadlines);
        for node in nodes().filter(|node| is_silent(node)) {
            let deadline = match Level::ALL.iter().any(|level| offline.contains(&(*level, node.domain.at(*level)))) {
                true => Some(now + (wait_max - node.silence)),
                // The datanodes return one by one, so the last ones get the usual time from then on.
                false => before.get(&node.id).map(|deadline| (*deadline).min(now + timeouts.dead)),
            };
            self.deadlines.extend(deadline.filter(|deadline| *deadline > now).map(|deadline| (node.id, deadline)));
        }
    }

    /// Returns the number of datanodes that repair waits for.
    pub fn datanode_count(&self) -> usize {
        self.deadlines.len()
    }

    /// Returns the boot time at which the first wait ends, if there is one.
    pub fn first_deadline(&self) -> Option<Duration> {
        self.deadlines.values().min().copied()
    }

    /// Returns the members of a container that repair waits for.
    pub fn awaited_members<'a>(&'a self, container: &'a Container) -> impl Iterator<Item = DatanodeId> + 'a {
        container.members.iter().copied().filter(|member| self.deadlines.contains_key(member))
    }

    /// Returns the `missing` replicas that must be created now. `readable` members have a healthy replica.
    pub fn due(&self, container: &Container, missing: &[MissingReplica], readable: usize) -> Vec<MissingReplica> {
        let mut due = missing.to_vec();
        for member in self.awaited_members(container) {
            let shards = [0, container.replica_index(member)];
            if let Some(index) = due.iter().rposition(|missing| shards.contains(&missing.shard)) {
                due.remove(index);
            }
        }
        // One new replica restores the margin, and the others can wait.
        if due.is_empty() && readable <= container.replication.readable_from() {
            due.extend(missing.first());
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TIMEOUTS: HealthTimeouts = HealthTimeouts { stale: Duration::from_secs(15), dead: Duration::from_secs(300) };
    const WAIT_MAX: Duration = Duration::from_secs(1800);

    fn node(n: usize) -> DatanodeId {
        DatanodeId::from_bytes([n as u8; 16])
    }

    /// Updates `outages` from the seconds of silence of each rack's datanodes. Returns the number of awaited ones.
    fn update(outages: &mut Outages, now: u64, racks: &[&[u64]]) -> usize {
        update_at(Level::Rack, outages, now, racks)
    }

    /// Like [`update`], for the datanodes of each domain of `level`.
    fn update_at(level: Level, outages: &mut Outages, now: u64, domains: &[&[u64]]) -> usize {
        let silences = domains.iter().zip(0..).flat_map(|(domain, id)| domain.iter().map(move |it| (id, *it)));
        let member = |(disk, (id, silence)): (u32, (u32, u64))| {
            let (rack, machine) = if level == Level::Rack { (id, disk) } else { (0, id) };
            let (domain, silence) = (FailureDomain { rack, machine, disk }, Duration::from_secs(silence));
            Member { id: node(disk as usize), domain, silence }
        };
        let nodes: Vec<_> = (0..).zip(silences).map(member).collect();
        outages.update(Duration::from_secs(now), &nodes, TIMEOUTS, WAIT_MAX);
        outages.datanode_count()
    }

    #[test]
    fn a_rack_or_host_is_offline_if_most_of_its_datanodes_stopped_recently() {
        let cases: [(&[&[u64]], usize); 9] = [
            (&[&[400, 400, 400], &[0]], 3),
            (&[&[400, 15, 0], &[0, 400]], 2),
            (&[&[400, 14, 0], &[0]], 0),
            (&[&[400, 400, 0, 0], &[0]], 0),
            (&[&[400], &[0]], 0),
            (&[&[400, 400, 0]], 0),
            (&[&[1799, 1799], &[0]], 2),
            (&[&[1800, 1800], &[0]], 0),
            (&[&[9000, 9000, 400], &[0]], 0),
        ];
        for (racks, expected) in cases {
            for level in [Level::Rack, Level::Machine] {
                assert_eq!(update_at(level, &mut Outages::default(), 10_000, racks), expected, "{level:?} {racks:?}");
            }
        }
    }

    #[test]
    fn the_last_datanode_of_a_returning_rack_gets_the_usual_time() {
        let mut outages = Outages::default();
        assert_eq!(update(&mut outages, 600, &[&[600, 600, 600], &[0]]), 3);
        assert_eq!(outages.first_deadline(), Some(WAIT_MAX));
        for (now, expected) in [(700, 1), (999, 1), (1000, 0)] {
            assert_eq!(update(&mut outages, now, &[&[0, 0, now], &[0]]), expected, "at {now} s");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn only_replicas_in_the_offline_rack_wait_and_never_the_last_margin(
            replication in prop::sample::select(vec!["RATIS/THREE", "rs-3-2-1024k", "rs-6-3-1024k"]),
            // For each member: 0 if it is in the offline rack, 1 if it is lost otherwise, and else it is healthy.
            states in prop::collection::vec(0..5, 9),
        ) {
            let replication: ozone_common::replication::Replication = replication.parse().unwrap();
            let members = || (0..replication.replicas()).map(|n| (n, states[n]));
            let container = Container::closed(7, replication, members().map(|(n, _)| node(n)));
            let missing_if = |is_included: fn(i32) -> bool| -> Vec<MissingReplica> {
                let shard = |n: usize| replication.scheme().map_or(0, |_| n as u32 + 1);
                let missing = |(n, _)| MissingReplica { shard: shard(n), overwrite_on: None, allow_partial: false };
                members().filter(|(_, state)| is_included(*state)).map(missing).collect()
            };
            let (missing, lost_elsewhere) = (missing_if(|state| state < 2), missing_if(|state| state == 1));
            let offline = members().filter(|(_, state)| *state == 0);
            let outages = Outages { deadlines: offline.map(|(n, _)| (node(n), WAIT_MAX)).collect() };
            let readable = replication.replicas() - missing.len();
            let due = outages.due(&container, &missing, readable);
            if lost_elsewhere.is_empty() && readable <= replication.readable_from() {
                prop_assert_eq!(due.len(), 1);
            } else {
                prop_assert_eq!(due, lost_elsewhere);
            }
        }
    }
}
