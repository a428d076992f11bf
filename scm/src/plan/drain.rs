//! Decides whether the data of datanodes that leave for good fits on the others, with the protection that it has now.

use ozone_common::replication::Replication;

/// Why the containers of a replication cannot move off the datanodes that leave.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// Fewer datanodes would remain than a container has replicas, so the decommission cannot finish.
    TooFewDatanodes,
    /// The containers can survive the loss of a host now, and then could not.
    TooFewHosts,
}

/// Returns whether a container can be placed so that it survives the loss of any host. Each element of `hosts` is the
/// number of datanodes of one host.
fn survives_a_host(replication: Replication, hosts: &[usize]) -> bool {
    let spare = replication.replicas() - replication.readable_from();
    hosts.iter().map(|datanodes| spare.min(*datanodes)).sum::<usize>() >= replication.replicas()
}

/// Returns the obstacle, if there is one, given the number of datanodes of each host before and after.
pub fn obstacle(replication: Replication, before: &[usize], after: &[usize]) -> Option<Obstacle> {
    if after.iter().sum::<usize>() < replication.replicas() {
        return Some(Obstacle::TooFewDatanodes);
    }
    (survives_a_host(replication, before) && !survives_a_host(replication, after)).then_some(Obstacle::TooFewHosts)
}

#[cfg(test)]
mod tests {
    use Obstacle::{TooFewDatanodes, TooFewHosts};

    use super::*;

    #[test]
    fn the_other_datanodes_must_hold_every_replica_with_the_same_protection() {
        for (replication, before, after, expected) in [
            ("RATIS/THREE", &[1, 1, 1][..], &[1, 1][..], Some(TooFewDatanodes)),
            ("RATIS/THREE", &[1, 1, 1, 1], &[1, 1, 1], None),
            ("RATIS/THREE", &[4, 4, 4], &[4, 4], None),
            ("RATIS/THREE", &[4, 4], &[4], Some(TooFewHosts)),
            ("RATIS/THREE", &[4], &[3], None),
            ("RATIS/ONE", &[1, 1], &[1], None),
            ("EC/rs-6-3-1024k", &[4, 4, 4], &[4, 4], Some(TooFewDatanodes)),
            ("EC/rs-6-3-1024k", &[4, 4, 4], &[4, 4, 2], Some(TooFewHosts)),
            ("EC/rs-3-2-1024k", &[4, 4, 4], &[4, 4], Some(TooFewHosts)),
            ("EC/rs-3-2-1024k", &[4, 4, 4], &[4, 4, 1], None),
        ] {
            let found = obstacle(replication.parse().unwrap(), before, after);
            assert_eq!(found, expected, "{replication} from {before:?} to {after:?}");
        }
    }
}
