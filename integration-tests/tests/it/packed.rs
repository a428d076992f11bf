//! Tests packing. Small keys in an erasure-coded bucket are replicated at first, and are packed once their container
//! has been idle. Packed keys must survive as many datanode failures as before.

use ozone_integration_tests::{Cluster, eventually};
use serde_json::Value;

use crate::heal::{id, json, ok, start_with};

const STAYS: &str = "-b stays -s 20KiB -n 400";
const GOES: &str = "-b goes -s 20KiB -n 600";
const BYTES: u64 = 1000 * (20 << 10);

/// Returns the containers whose replication starts with `replication`, except for deleted containers and empty
/// replicated ones.
fn containers(cluster: &Cluster, replication: &str) -> Vec<Value> {
    let all = json(cluster, "admin container list -a");
    let is_meant = |container: &&Value| {
        let of = container["replication"].as_str().expect("expected a string");
        let was_written = container["numberOfBlocks"] != 0 || of.starts_with("EC-PACKED/");
        of.starts_with(replication)
            && was_written
            && container["state"] != "DELETED"
            && container["state"] != "DELETING"
    };
    all.as_array().expect("expected a JSON array").iter().filter(is_meant).cloned().collect()
}

fn stored(containers: &[Value]) -> u64 {
    let replicas =
        containers.iter().flat_map(|container| container["replicas"].as_array().expect("expected a JSON array"));
    replicas.map(|replica| replica["usedBytes"].as_u64().expect("expected a number")).sum()
}

/// Returns the packed containers once all replicated containers have been packed and none is missing a shard.
fn packed(cluster: &Cluster) -> Option<Vec<Value>> {
    let report = json(cluster, "admin container report");
    let unwell = ["MISSING", "UNDER_REPLICATED"].iter().any(|health| report["stats"][health] != 0);
    let packed = containers(cluster, "EC-PACKED/");
    let is_done = packed.iter().all(|container| container["state"] == "CLOSED");
    (containers(cluster, "EC-SMALL/").is_empty() && is_done && !packed.is_empty() && !unwell).then_some(packed)
}

#[test]
fn small_keys_are_packed_outlive_datanodes_and_give_their_space_back() {
    let mut cluster = start_with(7, &["scm.pack_after=0s", "scm.open_containers=1"]);
    for load in [STAYS, GOES] {
        ok(&cluster, &format!("freon ockg {load} --inline never --replication rs-3-2-1024k"));
    }
    let copies = eventually("each block has parity + 1 replicas", || {
        let copies = containers(&cluster, "EC-SMALL/");
        (stored(&copies) == 3 * BYTES).then_some(copies)
    });
    for container in &copies {
        ok(&cluster, &format!("admin container close {}", container["containerID"]));
    }
    // Deletes of unused block IDs may cause a second packing, during which the blocks are stored twice.
    eventually("the packed keys use less than 1.8 times their size", || {
        packed(&cluster).filter(|it| stored(it) < BYTES * 18 / 10)
    });
    for load in [STAYS, GOES] {
        ok(&cluster, &format!("freon ockv {load}"));
    }
    // Lost shards are computed from the others: first on demand for readers, and then permanently by repair.
    let gone = ["dn1", "dn2"].map(|role| id(&cluster, role));
    ["dn1", "dn2"].iter().for_each(|role| drop(cluster.kill_role(role)));
    ok(&cluster, &format!("freon ockv {STAYS}"));
    ok(&cluster, &format!("freon ockv {GOES}"));
    eventually("the lost shards are reconstructed", || {
        let members = |container: &Value| container["members"].as_array().expect("expected a members array").clone();
        let is_gone = |member: &Value| gone.iter().any(|gone| member == gone);
        packed(&cluster).filter(|packed| !packed.iter().flat_map(members).any(|member| is_gone(&member)))
    });
    ["dn3", "dn4"].iter().for_each(|role| drop(cluster.kill_role(role)));
    ok(&cluster, &format!("freon ockv {STAYS}"));
}

#[test]
fn packed_containers_give_back_the_space_of_deleted_keys() {
    let cluster = start_with(5, &["scm.pack_after=0s", "scm.open_containers=1", "om.read_token_ttl=1s"]);
    for load in [STAYS, GOES] {
        ok(&cluster, &format!("freon ockg {load} --inline never --replication rs-3-2-1024k"));
    }
    for container in containers(&cluster, "EC-SMALL/") {
        ok(&cluster, &format!("admin container close {}", container["containerID"]));
    }
    let before = eventually("the keys are packed", || packed(&cluster));
    ok(&cluster, "sh bucket delete -r --yes /vol1/goes");
    eventually("the remaining keys are repacked", || {
        packed(&cluster).filter(|now| stored(now) < stored(&before) * 6 / 10)
    });
    ok(&cluster, &format!("freon ockv {STAYS}"));
    ok(&cluster, "sh bucket delete -r --yes /vol1/stays");
    eventually("all containers are deleted", || containers(&cluster, "EC-").is_empty().then_some(()));
}
