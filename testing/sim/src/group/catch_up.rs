//! A new member copies a snapshot while the group writes many times the log that it normally retains.

use ozone_consensus::group::Limits;

use super::cluster::{Cluster, FOUNDER};

const SECOND_US: u64 = 1_000_000;
const KEPT_LOG_BYTES: u64 = 500;

fn run_for(cluster: &mut Cluster, seconds: u64) {
    let end = cluster.now_us + seconds * SECOND_US;
    while cluster.now_us < end {
        cluster.step().unwrap();
    }
}

fn converge(cluster: &mut Cluster) {
    let deadline = cluster.now_us + 60 * SECOND_US;
    while !cluster.has_converged() {
        cluster.step().unwrap();
        assert!(cluster.now_us < deadline, "the group did not converge:\n  {}", cluster.describe());
    }
}

#[test]
fn new_member_needs_one_snapshot_however_long_the_copy_takes() {
    // Members exchange reports if the seed is a multiple of 4.
    for (seed, changes_leader) in [(0, false), (4, false), (8, true), (12, true), (16, true), (20, true)] {
        let mut cluster = Cluster::new(seed, false).unwrap();
        cluster.limits = Limits { snapshot_log_bytes: 5_000, kept_log_bytes: KEPT_LOG_BYTES, ..cluster.limits };
        cluster.target_voters = 3;
        // The founder restarts with these limits.
        cluster.crash(FOUNDER);
        cluster.heal().unwrap();
        run_for(&mut cluster, 10);
        converge(&mut cluster);

        let fetches_before = cluster.report.fetches;
        (cluster.target_voters, cluster.copy_us) = (4, 20 * SECOND_US);
        run_for(&mut cluster, 10);
        let leader = cluster.leaders()[0];
        let member = cluster.nodes[&leader].member.as_ref().unwrap();
        assert!(member.log_bytes() > 32 * KEPT_LOG_BYTES, "seed {seed}: only {} bytes", member.log_bytes());
        if changes_leader {
            let successor = member.members().members.iter().find(|other| other.voter && !other.leader).unwrap().id;
            let _response = member.transfer_leadership(successor).unwrap();
            run_for(&mut cluster, 2);
            assert_eq!(cluster.leaders(), [successor], "seed {seed}");
        }
        converge(&mut cluster);
        assert_eq!(cluster.report.fetches - fetches_before, 1, "seed {seed}");
        cluster.verify_history().unwrap();
    }
}
