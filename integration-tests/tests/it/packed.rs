//! Tests packing. Small keys in an erasure-coded bucket are replicated at first, and are packed once their container
//! has been idle. Packed keys must survive as many datanode failures as before.

use ozone_integration_tests::{Cluster, eventually};
use serde_json::Value;

use crate::repair::{datanode_id, json, ok, start_with};

const KEPT_LOAD: &str = "-b stays -s 20KiB -n 400";
const DELETED_LOAD: &str = "-b goes -s 20KiB -n 600";
const TOTAL_BYTES: u64 = 1000 * (20 << 10);

/// Returns the containers whose replication starts with `replication`, except for deleted containers and empty
/// replicated ones.
fn containers(cluster: &Cluster, replication: &str) -> Vec<Value> {
    let all = json(cluster, "admin container list -a");
    let is_match = |container: &&Value| {
        let actual = container["replication"].as_str().expect("expected a string");
        let was_written = container["numberOfBlocks"] != 0 || actual.starts_with("EC-PACKED/");
        actual.starts_with(replication)
            && was_written
            && container["state"] != "DELETED"
            && container["state"] != "DELETING"
    };
    all.as_array().expect("expected a JSON array").iter().filter(is_match).cloned().collect()
}

fn stored_bytes(containers: &[Value]) -> u64 {
    let replicas =
        containers.iter().flat_map(|container| container["replicas"].as_array().expect("expected a JSON array"));
    replicas.map(|replica| replica["usedBytes"].as_u64().expect("expected a number")).sum()
}

/// Returns the packed containers once all replicated containers have been packed and none is missing a shard.
fn packed_containers(cluster: &Cluster) -> Option<Vec<Value>> {
    let report = json(cluster, "admin container report");
    let has_problems = ["MISSING", "UNDER_REPLICATED"].iter().any(|health| report["stats"][health] != 0);
    let packed = containers(cluster, "EC-PACKED/");
    let is_done = packed.iter().all(|container| container["state"] == "CLOSED");
    (containers(cluster, "EC-SMALL/").is_empty() && is_done && !packed.is_empty() && !has_problems).then_some(packed)
}

#[test]
fn packing_saves_space_and_survives_datanode_failures() {
    let mut cluster = start_with(7, &["scm.pack_after=0s", "scm.open_containers=1"]);
    for load in [KEPT_LOAD, DELETED_LOAD] {
        ok(&cluster, &format!("freon ockg {load} --inline never --replication rs-3-2-1024k"));
    }
    let replicated = eventually("each block has parity + 1 replicas", || {
        let replicated = containers(&cluster, "EC-SMALL/");
        (stored_bytes(&replicated) == 3 * TOTAL_BYTES).then_some(replicated)
    });
    for container in &replicated {
        ok(&cluster, &format!("admin container close {}", container["containerID"]));
    }
    // Deletes of unused block IDs may cause a second packing, during which the blocks are stored twice.
    eventually("the packed keys use less than 1.8 times their size", || {
        packed_containers(&cluster).filter(|packed| stored_bytes(packed) < TOTAL_BYTES * 18 / 10)
    });
    for load in [KEPT_LOAD, DELETED_LOAD] {
        ok(&cluster, &format!("freon ockv {load}"));
    }
    // Lost shards are computed from the others: first on demand for readers, and then permanently by repair.
    let dead = ["dn1", "dn2"].map(|role| datanode_id(&cluster, role));
    ["dn1", "dn2"].iter().for_each(|role| drop(cluster.kill_role(role)));
    ok(&cluster, &format!("freon ockv {KEPT_LOAD}"));
    ok(&cluster, &format!("freon ockv {DELETED_LOAD}"));
    eventually("the lost shards are reconstructed", || {
        let members = |container: &Value| container["members"].as_array().expect("expected a members array").clone();
        let is_dead = |member: &Value| dead.iter().any(|dead_id| member == dead_id);
        packed_containers(&cluster).filter(|packed| !packed.iter().flat_map(members).any(|member| is_dead(&member)))
    });
    ["dn3", "dn4"].iter().for_each(|role| drop(cluster.kill_role(role)));
    ok(&cluster, &format!("freon ockv {KEPT_LOAD}"));
}

#[test]
fn repacking_reclaims_space_of_deleted_keys() {
    let cluster = start_with(5, &["scm.pack_after=0s", "scm.open_containers=1", "om.read_token_ttl=1s"]);
    for load in [KEPT_LOAD, DELETED_LOAD] {
        ok(&cluster, &format!("freon ockg {load} --inline never --replication rs-3-2-1024k"));
    }
    for container in containers(&cluster, "EC-SMALL/") {
        ok(&cluster, &format!("admin container close {}", container["containerID"]));
    }
    let before = eventually("the keys are packed", || packed_containers(&cluster));
    ok(&cluster, "sh bucket delete -r --yes /vol1/goes");
    eventually("the remaining keys are repacked", || {
        packed_containers(&cluster).filter(|now| stored_bytes(now) < stored_bytes(&before) * 6 / 10)
    });
    ok(&cluster, &format!("freon ockv {KEPT_LOAD}"));
    ok(&cluster, "sh bucket delete -r --yes /vol1/stays");
    eventually("all containers are deleted", || containers(&cluster, "EC-").is_empty().then_some(()));
}
