//! Tests datanodes that restart with outdated replicas. The cluster must merge the replicas, or report that it cannot.

use std::path::{Path, PathBuf};
use std::process::Command;

use ozone_integration_tests::{Cluster, eventually, run};
use serde_json::Value;

use crate::repair::{json, ok, start_with};

/// Starts a cluster that has no spare datanodes and declares none dead, so that only merges can repair it.
fn start(datanodes: u32, replication: &str) -> Cluster {
    let cluster = start_with(datanodes, &["scm.dead_after=10min", "scm.open_containers=1"]);
    ok(&cluster, &format!("sh bucket create /s3v/data --inline never --replication {replication}"));
    cluster
}

fn file(cluster: &Cluster, key: u8) -> PathBuf {
    let path = cluster.scratch().join(format!("key{key}"));
    let bytes: Vec<u8> = (0..3_200_000_u32).map(|offset| (offset % 251) as u8 ^ key).collect();
    #[expect(clippy::disallowed_methods, reason = "the file is input for another process")]
    std::fs::write(&path, bytes).expect("failed to write the file");
    path
}

fn put(cluster: &Cluster, key: u8) {
    ok(cluster, &format!("sh key put /s3v/data/key{key} {}", file(cluster, key).display()));
}

fn verify(cluster: &Cluster, key: u8) {
    let read = cluster.scratch().join("read");
    ok(cluster, &format!("sh key get --force /s3v/data/key{key} {}", read.display()));
    run(Command::new("cmp").arg(read).arg(file(cluster, key)));
}

fn copy(from: &Path, to: &Path) {
    run(Command::new("rm").arg("-rf").arg(to));
    run(Command::new("cp").arg("-a").arg(from).arg(to));
}

/// Copies the directory of a running datanode, like a snapshot of its virtual machine.
fn snapshot(cluster: &mut Cluster, role: &str, name: &str) {
    cluster.pause_role(role);
    cluster.wait_until_paused(role);
    copy(&cluster.data().join(role), &cluster.scratch().join(format!("{role}-{name}")));
    cluster.resume_role(role);
}

fn roll_back(cluster: &mut Cluster, roles: &[&str], name: &str) {
    let commands: Vec<_> = roles.iter().map(|role| cluster.kill_role(role)).collect();
    for (role, command) in roles.iter().zip(commands) {
        copy(&cluster.scratch().join(format!("{role}-{name}")), &cluster.data().join(role));
        cluster.spawn_role(role, command);
    }
}

fn written_containers(cluster: &Cluster) -> Vec<Value> {
    let all = json(cluster, "admin container list -a");
    all.as_array()
        .expect("expected a JSON array")
        .iter()
        .filter(|container| container["numberOfBlocks"] != 0)
        .cloned()
        .collect()
}

/// Waits until all non-empty containers are closed and healthy, and each member datanode holds a total of `blocks`
/// blocks.
fn wait_until_merged(cluster: &Cluster, members: usize, blocks: u64) {
    eventually("every member has every block", || {
        let (containers, stats) =
            (written_containers(cluster), json(cluster, "admin container report")["stats"].take());
        let replicas = containers.iter().flat_map(|container| container["replicas"].as_array().into_iter().flatten());
        let closed = replicas.filter(|replica| replica["state"] == "CLOSED" && replica["member"] == true);
        let total_blocks: u64 = closed.filter_map(|replica| replica["numberOfBlocks"].as_u64()).sum();
        let is_healthy = ["MISSING", "UNHEALTHY", "UNDER_REPLICATED"].iter().all(|health| stats[health] == 0);
        (total_blocks == members as u64 * blocks && is_healthy && stats["CLOSING"] == 0).then_some(())
    });
}

fn wait_for_report(cluster: &Cluster, health: &str, cause: &str) {
    eventually(&format!("the report shows {health} because of {cause}"), || {
        let worst = json(cluster, "admin container report")["worst"][0].clone();
        (worst["health"] == health && worst["cause"] == cause).then_some(())
    });
}

#[test]
fn stale_replicas_are_merged_and_full_rollback_is_reported() {
    let (mut cluster, roles) = (start(3, "THREE"), ["dn1", "dn2", "dn3"]);
    // A single writer uses one grant, and therefore one container.
    let load = "-b data -s 20KiB -n 40";
    put(&cluster, 1);
    roles.iter().for_each(|role| snapshot(&mut cluster, role, "early"));
    ok(&cluster, &format!("freon ockg {load} -v s3v --inline never"));
    put(&cluster, 2);

    ok(&cluster, "admin replicationmanager stop");
    roll_back(&mut cluster, &roles[..2], "early");
    wait_for_report(&cluster, "UNDER_REPLICATED", "REPLICAS_DIFFER");
    ok(&cluster, "admin replicationmanager start");
    wait_until_merged(&cluster, 3, 42);
    snapshot(&mut cluster, "dn1", "late");

    for accepts_loss in [false, true] {
        roll_back(&mut cluster, &roles, "early");
        let lost: Vec<String> = eventually("the loss is reported", || {
            let report = json(&cluster, "admin container report");
            let worst = report["worst"].as_array()?;
            let is_lost = |container: &Value| {
                container["cause"] == "REPLICAS_WENT_BACK" && container["health"] != "UNDER_REPLICATED"
            };
            let ids = worst.iter().map(|container| container["containerID"].to_string());
            worst.iter().any(is_lost).then(|| ids.collect())
        });
        if accepts_loss {
            ok(&cluster, &format!("admin container accept-loss --yes {}", lost.join(" ")));
            wait_until_merged(&cluster, 3, 1);
        }
        roll_back(&mut cluster, &roles[..1], "late");
        wait_until_merged(&cluster, 3, 42);
    }

    drop(cluster.kill_role("dn1"));
    drop(cluster.kill_role("dn3"));
    wait_for_report(&cluster, "UNDER_REPLICATED", "DATANODE_DOWN");
    ok(&cluster, &format!("freon ockv {load} -v s3v"));
    [1, 2].into_iter().for_each(|key| verify(&cluster, key));
    drop(cluster.kill_role("dn2"));
    wait_for_report(&cluster, "MISSING", "DATANODE_DOWN");
}

#[test]
fn stale_shards_are_reconstructed() {
    let mut cluster = start(5, "rs-3-2-1024k");
    put(&cluster, 1);
    snapshot(&mut cluster, "dn1", "early");
    put(&cluster, 2);
    snapshot(&mut cluster, "dn2", "early");
    put(&cluster, 3);
    roll_back(&mut cluster, &["dn1", "dn2"], "early");
    wait_until_merged(&cluster, 5, 3);
    drop(cluster.kill_role("dn3"));
    drop(cluster.kill_role("dn4"));
    (1..=3).for_each(|key| verify(&cluster, key));
}
