//! Tests decommission and maintenance of datanodes while clients write, read and delete. No request may fail, no data
//! may be lost, and no replica may be copied unnecessarily.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ozone_integration_tests::{Cluster, Load, eventually, wait_until, wait_until_ok};
use serde_json::Value;

use crate::repair::{datanode_id, json, ok, start_with};

/// Maximum time for a datanode to finish decommissioning or entering maintenance.
const TRANSITION_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a datanode's entry in `ozone admin datanode list`.
fn node(cluster: &Cluster, id: &str) -> Value {
    json(cluster, &format!("admin datanode list --id {id}"))[0].take()
}

/// Starts decommission or maintenance, and waits until the datanode reaches `state`. Asserts that the transition never
/// needs an admin's intervention.
fn take_out_of_service(cluster: &Cluster, load: &Load, verb: &str, id: &str, state: &str) {
    ok(cluster, &format!("admin datanode {verb} {id}"));
    let kind = verb.split(' ').next().expect("the verb should not be empty");
    wait_until_ok(TRANSITION_TIMEOUT, &format!("{id} is {state}"), || {
        let status = json(cluster, &format!("admin datanode status {kind} --id {id}"))[0].take();
        let waits = status["waits"].as_array().cloned().unwrap_or_default();
        assert!(waits.iter().all(|wait| wait["needsAdmin"] == false), "{status:#}");
        if status["opState"] == state || load.has_ended() { Ok(()) } else { Err(format!("{status:#}")) }
    });
}

fn members(container: &Value) -> BTreeSet<String> {
    let members = container["members"].as_array().expect("expected a members array").iter();
    members.map(|member| member.as_str().expect("expected a string").to_owned()).collect()
}

/// Returns the member datanodes of each closed, non-empty container that has a replica on datanode `id`.
fn containers_on(cluster: &Cluster, id: &str) -> BTreeMap<u64, BTreeSet<String>> {
    let containers = json(cluster, "admin container list -a --state CLOSED");
    let entry_of = |container: &Value| {
        let members = members(container);
        let has_replica = container["numberOfBlocks"] != 0 && members.contains(id);
        has_replica.then(|| (container["containerID"].as_u64().expect("expected a number"), members))
    };
    containers.as_array().expect("expected a JSON array").iter().filter_map(entry_of).collect()
}

fn check_decommission_and_maintenance(datanodes: u32, replication: &str) {
    let mut cluster = start_with(datanodes, &["scm.balancer=false", "scm.container_size=16MiB"]);
    ok(&cluster, &format!("sh bucket create /s3v/load --inline never {replication}"));
    let load = Load::start(&cluster, "load", 11, true);
    load.wait_for_acks(300);

    // Decommission a datanode.
    let decommissioned = datanode_id(&cluster, "dn2");
    take_out_of_service(&cluster, &load, "decommission", &decommissioned, "DECOMMISSIONED");
    assert_eq!(containers_on(&cluster, &decommissioned), BTreeMap::new());
    drop(cluster.kill_role("dn2"));
    load.wait_for_acks(100);

    // Put a datanode into maintenance. It returns with all of its replicas.
    let in_maintenance = datanode_id(&cluster, "dn3");
    take_out_of_service(&cluster, &load, "maintenance", &in_maintenance, "IN_MAINTENANCE");
    let before = containers_on(&cluster, &in_maintenance);
    assert!(!before.is_empty(), "the datanode should hold containers");
    let restart = cluster.kill_role("dn3");
    eventually("the datanode is declared dead", || {
        (node(&cluster, &in_maintenance)["healthState"] == "DEAD").then_some(())
    });
    load.wait_for_acks(100);
    for (id, before) in before {
        let after = json(&cluster, &format!("admin container info {id}"))[0].take();
        // Skip containers that are being deleted because all of their blocks were deleted in the meantime.
        if after["state"] == "CLOSED" {
            assert_eq!(members(&after), before, "container {id} must not be re-replicated: {after:#}");
        }
    }
    cluster.spawn_role("dn3", restart);
    eventually("the datanode is healthy again", || {
        (node(&cluster, &in_maintenance)["healthState"] == "HEALTHY").then_some(())
    });
    ok(&cluster, &format!("admin datanode recommission {in_maintenance}"));
    assert_eq!(node(&cluster, &in_maintenance)["opState"], "IN_SERVICE");
    load.wait_for_acks(100);

    // Let the maintenance window expire, after which the datanode's replicas count as lost.
    take_out_of_service(&cluster, &load, "maintenance", &in_maintenance, "IN_MAINTENANCE");
    drop(cluster.kill_role("dn3"));
    ok(&cluster, &format!("admin datanode maintenance --end 1s {in_maintenance}"));
    wait_until(TRANSITION_TIMEOUT, "the datanode's replicas are replaced", || {
        let has_expired = node(&cluster, &in_maintenance)["opState"] == "IN_SERVICE";
        (has_expired && containers_on(&cluster, &in_maintenance).is_empty()).then_some(())
    });
    load.wait_for_acks(100);
    eprintln!("{}", load.finish());
    eprintln!("{}", Load::verify(&cluster, "load"));
    let report = json(&cluster, "admin container report");
    assert_eq!(report["stats"]["MISSING"], 0, "{report}");
}

#[test]
fn decommission_and_maintenance_with_replication() {
    check_decommission_and_maintenance(5, "-r THREE");
}

#[test]
fn decommission_and_maintenance_with_erasure_coding() {
    check_decommission_and_maintenance(7, "-t EC -r rs-3-2-1024k");
}
