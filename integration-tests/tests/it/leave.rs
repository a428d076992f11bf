//! Tests decommission and maintenance of datanodes while clients write, read and delete. No request may fail, no data
//! may be lost, and no replica may be copied unnecessarily.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ozone_integration_tests::{Cluster, Load, eventually, within, within_or_why};
use serde_json::Value;

use crate::heal::{id, json, ok, start_with};

/// Maximum time for a datanode to finish decommissioning or entering maintenance.
const PATIENCE: Duration = Duration::from_secs(60);

/// Returns a datanode's entry in `ozone admin datanode list`.
fn node(cluster: &Cluster, id: &str) -> Value {
    json(cluster, &format!("admin datanode list --id {id}"))[0].take()
}

/// Starts decommission or maintenance, and waits until the datanode reaches `state`. Asserts that the transition never
/// needs an admin's intervention.
fn let_go(cluster: &Cluster, load: &Load, verb: &str, id: &str, state: &str) {
    ok(cluster, &format!("admin datanode {verb} {id}"));
    let kind = verb.split(' ').next().expect("the verb should not be empty");
    within_or_why(PATIENCE, &format!("{id} is {state}"), || {
        let found = json(cluster, &format!("admin datanode status {kind} --id {id}"))[0].take();
        let waits = found["waits"].as_array().cloned().unwrap_or_default();
        assert!(waits.iter().all(|wait| wait["needsAdmin"] == false), "{found:#}");
        if found["opState"] == state || load.has_ended() { Ok(()) } else { Err(format!("{found:#}")) }
    });
}

fn members(container: &Value) -> BTreeSet<String> {
    let members = container["members"].as_array().expect("expected a members array").iter();
    members.map(|member| member.as_str().expect("expected a string").to_owned()).collect()
}

/// Returns the member datanodes of each closed, non-empty container that has a replica on datanode `id`.
fn held(cluster: &Cluster, id: &str) -> BTreeMap<u64, BTreeSet<String>> {
    let containers = json(cluster, "admin container list -a --state CLOSED");
    let one = |container: &Value| {
        let members = members(container);
        let has_it = container["numberOfBlocks"] != 0 && members.contains(id);
        has_it.then(|| (container["containerID"].as_u64().expect("expected a number"), members))
    };
    containers.as_array().expect("expected a JSON array").iter().filter_map(one).collect()
}

fn leave_and_come_back(datanodes: u32, replication: &str) {
    let mut cluster = start_with(datanodes, &["scm.balancer=false", "scm.container_size=16MiB"]);
    ok(&cluster, &format!("sh bucket create /s3v/load --inline never {replication}"));
    let load = Load::start(&cluster, "load", 11, true);
    load.progress(300);

    // Decommission a datanode.
    let gone = id(&cluster, "dn2");
    let_go(&cluster, &load, "decommission", &gone, "DECOMMISSIONED");
    assert_eq!(held(&cluster, &gone), BTreeMap::new());
    drop(cluster.kill_role("dn2"));
    load.progress(100);

    // Put a datanode into maintenance. It returns with all of its replicas.
    let away = id(&cluster, "dn3");
    let_go(&cluster, &load, "maintenance", &away, "IN_MAINTENANCE");
    let before = held(&cluster, &away);
    assert!(!before.is_empty(), "the datanode should hold containers");
    let again = cluster.kill_role("dn3");
    eventually("the datanode is declared dead", || (node(&cluster, &away)["healthState"] == "DEAD").then_some(()));
    load.progress(100);
    for (id, before) in before {
        let after = json(&cluster, &format!("admin container info {id}"))[0].take();
        // Skip containers that are being deleted because all of their blocks were deleted in the meantime.
        if after["state"] == "CLOSED" {
            assert_eq!(members(&after), before, "container {id} must not be re-replicated: {after:#}");
        }
    }
    cluster.revive("dn3", again);
    eventually("the datanode is healthy again", || (node(&cluster, &away)["healthState"] == "HEALTHY").then_some(()));
    ok(&cluster, &format!("admin datanode recommission {away}"));
    assert_eq!(node(&cluster, &away)["opState"], "IN_SERVICE");
    load.progress(100);

    // Let the maintenance window expire, after which the datanode's replicas count as lost.
    let_go(&cluster, &load, "maintenance", &away, "IN_MAINTENANCE");
    drop(cluster.kill_role("dn3"));
    ok(&cluster, &format!("admin datanode maintenance --end 1s {away}"));
    within(PATIENCE, "the datanode's replicas are replaced", || {
        let is_over = node(&cluster, &away)["opState"] == "IN_SERVICE";
        (is_over && held(&cluster, &away).is_empty()).then_some(())
    });
    load.progress(100);
    eprintln!("{}", load.end());
    eprintln!("{}", Load::verify(&cluster, "load"));
    let report = json(&cluster, "admin container report");
    assert_eq!(report["stats"]["MISSING"], 0, "{report}");
}

#[test]
fn datanodes_with_copies_leave_and_come_back_under_load() {
    leave_and_come_back(5, "-r THREE");
}

#[test]
fn datanodes_with_shards_leave_and_come_back_under_load() {
    leave_and_come_back(7, "-t EC -r rs-3-2-1024k");
}
