//! Tests that erasure-coded keys survive as many datanode failures as they have parity shards, and that lost shards are
//! reconstructed.

use std::path::PathBuf;
use std::time::Duration;

use ozone_integration_tests::{Cluster, DatanodeFaults, eventually};

use crate::repair::{datanode_id, json, ok, start};

const MIB: usize = 1 << 20;
/// Key lengths near the boundaries of small blocks, checksum windows, cells, and stripes of three and six cells.
const LENGTHS: [usize; 12] = [
    1,
    MIB,
    3 * MIB - 1,
    3 * MIB,
    3 * MIB + 1,
    4 * MIB,
    4 * MIB + (16 << 10),
    5 * MIB - 7,
    6 * MIB,
    9 * MIB + 12_345,
    20 * MIB - 1,
    33 * MIB,
];

fn file(cluster: &Cluster, length: usize) -> PathBuf {
    cluster.scratch().join(format!("file-{length}"))
}

fn write(cluster: &Cluster, scheme: &str) {
    ok(cluster, "sh volume create /vol-ec");
    ok(cluster, &format!("sh bucket create /vol-ec/coded --type EC --replication {scheme} --inline never"));
    for length in LENGTHS {
        let mut state = length as u32;
        let mut byte = || {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 24) as u8
        };
        let path = file(cluster, length);
        std::fs::write(&path, (0..length).map(|_| byte()).collect::<Vec<u8>>()).expect("failed to write the file");
        ok(cluster, &format!("sh key put /vol-ec/coded/{length} {}", path.display()));
    }
}

fn verify(cluster: &Cluster) {
    let target = cluster.scratch().join("read");
    for length in LENGTHS {
        ok(cluster, &format!("sh key get --force /vol-ec/coded/{length} {}", target.display()));
        let same = std::fs::read(&target).expect("failed to read the download")
            == std::fs::read(file(cluster, length)).expect("failed to read the source");
        assert!(same, "the key of {length} bytes differs from its source");
    }
}

/// Returns `Some` if all containers are fully replicated and none depends on a datanode in `dead`.
fn is_repaired(cluster: &Cluster, dead: &[String]) -> Option<()> {
    let report = json(cluster, "admin container report");
    let has_problems =
        ["MISSING", "UNDER_REPLICATED", "OVER_REPLICATED"].iter().any(|health| report["stats"][health] != 0);
    let containers = json(cluster, "admin container list -a");
    let has_dead_member = |container: &serde_json::Value| {
        // A container that never had a block needs no repair.
        let may_have_blocks = container["state"] != "CLOSED" || container["numberOfBlocks"] != 0;
        let mut members = container["members"].as_array().expect("expected a members array").iter();
        may_have_blocks && members.any(|member| dead.iter().any(|dead_id| member == dead_id))
    };
    let any_dead_member = containers.as_array().expect("expected a JSON array").iter().any(has_dead_member);
    (!has_problems && !any_dead_member && report["copying"] == 0).then_some(())
}

/// Kills two datanodes, waits until their shards are reconstructed on the others, and then kills `parity` more.
fn check_losses(data: u32, parity: u32) {
    let mut cluster = start(data + parity + 2);
    write(&cluster, &format!("rs-{data}-{parity}-1024k"));
    verify(&cluster);
    let dead = ["dn1", "dn2"].map(|role| datanode_id(&cluster, role));
    ["dn1", "dn2"].iter().for_each(|role| drop(cluster.kill_role(role)));
    verify(&cluster);
    eventually("the lost shards are reconstructed", || is_repaired(&cluster, &dead));
    (3..3 + parity).for_each(|n| drop(cluster.kill_role(&format!("dn{n}"))));
    verify(&cluster);
}

#[test]
fn rs_3_2_survives_two_failures_and_two_more_after_repair() {
    check_losses(3, 2);
}

#[test]
fn rs_6_3_survives_two_failures_and_three_more_after_repair() {
    check_losses(6, 3);
}

#[test]
fn no_request_fails_during_datanode_faults() {
    let replication = "rs-3-2-1024k".into();
    DatanodeFaults {
        duration: Duration::from_secs(40),
        seed: 51,
        replication,
        datanodes: 7,
        container_mib: 16,
        disks: false,
    }
    .run();
}
