//! Tests that replicas are spread across racks, including replicas written before the topology was configured.

use std::collections::BTreeSet;

use ozone_integration_tests::{Cluster, Options, eventually};
use serde_json::Value;

use crate::repair::{json, ok};

/// Returns the racks of a container's member datanodes.
fn racks(nodes: &Value, container: &Value) -> BTreeSet<String> {
    let rack = |member: &Value| {
        let nodes = nodes.as_array().expect("expected a JSON array");
        let node = nodes.iter().find(|node| node["id"] == *member).expect("the datanode should be registered");
        node["networkLocation"].as_str().expect("expected a string").to_owned()
    };
    container["members"].as_array().expect("expected a members array").iter().map(rack).collect()
}

#[test]
fn replicas_spread_across_racks_after_topology_change() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let table = tempfile::NamedTempFile::new_in(&directory).expect("failed to create a temporary file");
    let mut set = ["heartbeat=200ms", "stale_after=3s", "dead_after=60s", "replication_interval=300ms"]
        .map(|s| format!("scm.{s}"))
        .to_vec();
    set.push(format!("scm.topology_table={}", table.path().display()));
    let mut cluster = Cluster::unstarted(Options { datanodes: 4, set, ..Options::default() });
    cluster.give_to_servers(directory.path());
    cluster.launch();
    ok(&cluster, "admin safemode wait");
    ok(&cluster, "freon ockg -b apart -s 20KiB -n 200 --inline never");
    let written = json(&cluster, "admin container list -a");
    let ids: Vec<String> = written
        .as_array()
        .expect("expected a JSON array")
        .iter()
        .map(|container| container["containerID"].to_string())
        .collect();
    ids.iter().for_each(|id| drop(ok(&cluster, &format!("admin container close {id}"))));

    // All four datanodes start in one rack. Move a datanode that is not a member of the first container to a second
    // rack, so that at least one container is misplaced.
    let nodes = json(&cluster, "admin printTopology");
    let nodes = nodes.as_array().expect("expected a JSON array");
    assert!(nodes.iter().all(|node| node["networkLocation"] == "/default-rack"));
    let members = &written[0]["members"].as_array().expect("expected a members array").clone();
    let other = nodes.iter().find(|node| !members.contains(&node["id"])).expect("expected a non-member datanode");
    let line = |node: &Value| {
        let rack = if node["id"] == other["id"] { "/row1/b" } else { "/row1/a" };
        format!("{} {rack}\n", node["id"].as_str().expect("expected a string"))
    };
    std::fs::write(table.path(), nodes.iter().map(line).collect::<String>()).expect("failed to write the file");
    eventually("every container is in both racks", || {
        let nodes = json(&cluster, "admin printTopology");
        let containers = json(&cluster, "admin container list -a");
        // Empty containers are deleted, so ignore them.
        let is_live =
            |container: &&Value| !container["state"].as_str().expect("expected a string").starts_with("DELET");
        let mut live = containers.as_array().expect("expected a JSON array").iter().filter(is_live);
        let spans_racks = |container: &Value| container["state"] == "CLOSED" && racks(&nodes, container).len() == 2;
        let blocks: u64 = live.clone().filter_map(|container| container["numberOfBlocks"].as_u64()).sum();
        (blocks == 200 && live.all(spans_racks)).then_some(())
    });
    let report = json(&cluster, "admin container report");
    assert_eq!(report["stats"]["MISSING"], 0, "{report}");
    ok(&cluster, "freon ockv -b apart -s 20KiB -n 200");
}
