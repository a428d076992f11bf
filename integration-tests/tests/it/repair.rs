//! Tests that replicas are repaired promptly after datanodes fail or are decommissioned. Also contains helpers shared
//! by other test modules.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ozone_integration_tests::{Cluster, DatanodeFaults, Disk, Options, eventually, files, run};
use serde_json::Value;

pub fn start(datanodes: u32) -> Cluster {
    start_with(datanodes, &[])
}

/// Starts a cluster with short failure detection and repair intervals, plus the given settings.
pub fn start_with(datanodes: u32, settings: &[&str]) -> Cluster {
    let scm = ["heartbeat=200ms", "stale_after=3s", "dead_after=5s", "replication_interval=300ms"];
    let mut set = scm.map(|setting| format!("scm.{setting}")).to_vec();
    set.extend(["datanode.scan_bandwidth=1GiB", "datanode.scan_interval=1s"].map(str::to_owned));
    set.extend(settings.iter().map(|setting| (*setting).to_owned()));
    let cluster = Cluster::start(Options { datanodes, set, ..Options::processes() });
    ok(&cluster, "admin safemode wait");
    cluster
}

pub fn ok(cluster: &Cluster, line: &str) -> String {
    let mut command = cluster.ozone(&line.split(' ').collect::<Vec<_>>());
    // `freon` measures the processes in `OZONE_PIDS`, and some of them may have been killed.
    run(command.env_remove("OZONE_PIDS"))
}

pub fn json(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&ok(cluster, &format!("{line} --json"))).expect("expected valid JSON")
}

const LOADS: [&str; 2] = ["-b small -s 20KiB -n 300", "-b large -s 3MiB -n 8"];

fn write(cluster: &Cluster) {
    LOADS.iter().for_each(|load| drop(ok(cluster, &format!("freon ockg {load} --inline never"))));
}

fn verify(cluster: &Cluster) {
    LOADS.iter().for_each(|load| drop(ok(cluster, &format!("freon ockv {load}"))));
}

/// Returns whether every non-empty container has three member datanodes, none of which is in `dead`.
fn is_fully_replicated(cluster: &Cluster, dead: &[String]) -> bool {
    let containers = json(cluster, "admin container list -a");
    let all = containers.as_array().expect("expected a JSON array");
    all.iter().filter(|container| container["numberOfBlocks"] != 0).all(|container| {
        let members = container["members"].as_array().expect("expected a members array");
        let alive = members.iter().filter(|member| dead.iter().all(|dead_id| *member != dead_id));
        members.len() == 3 && alive.count() == 3
    })
}

/// Returns the datanode ID of a role.
pub fn datanode_id(cluster: &Cluster, role: &str) -> String {
    let address = cluster.roles().into_iter().find(|info| info.name == role).expect("the role should exist").address;
    let nodes = json(cluster, "admin datanode list");
    let has_address =
        |node: &&Value| format!("{}:{}", node["hostName"].as_str().unwrap_or_default(), node["port"]) == address;
    nodes
        .as_array()
        .expect("expected a JSON array")
        .iter()
        .find(has_address)
        .expect("the datanode should be registered")["id"]
        .as_str()
        .expect("expected a string")
        .to_owned()
}

#[test]
fn replicas_of_dead_datanodes_are_replaced() {
    let mut cluster = start(5);
    write(&cluster);
    let mut dead = Vec::new();
    for role in ["dn1", "dn2"] {
        dead.push(datanode_id(&cluster, role));
        drop(cluster.kill_role(role));
        eventually("every container is on three live datanodes", || is_fully_replicated(&cluster, &dead).then_some(()));
    }
    // The report shows a repair only after the replication manager has checked the container again.
    eventually("no container is reported as under-replicated", || {
        let report = json(&cluster, "admin container report");
        assert_eq!(report["stats"]["MISSING"], 0, "{report}");
        (report["stats"]["UNDER_REPLICATED"] == 0).then_some(())
    });
    verify(&cluster);
}

/// Returns the container with the most bytes.
fn largest_container(cluster: &Cluster) -> Value {
    let containers = json(cluster, "admin container list -a");
    let all = containers.as_array().expect("expected a JSON array").iter();
    all.max_by_key(|container| container["usedBytes"].as_u64()).expect("expected at least one container").clone()
}

/// Opens for writing the largest segment with the given file extension in one datanode's replica of a container.
fn open_largest_segment(cluster: &Cluster, role: &str, container: u64, extension: &str) -> File {
    let directory = format!("{container:010x}");
    let is_match = |path: &PathBuf| {
        path.extension().is_some_and(|found| found == extension) && path.to_string_lossy().contains(&directory)
    };
    let segment = files(&cluster.data().join(role)).into_iter().filter(is_match).max_by_key(|path| file_length(path));
    File::options()
        .write(true)
        .open(segment.expect("the replica should have a segment"))
        .expect("failed to open the segment")
}

/// Corrupts one of three replicas. The replica must be repaired even though no client reads it.
#[test]
fn corruption_is_detected_and_repaired() {
    let cluster = start(3);
    write(&cluster);
    let id = largest_container(&cluster)["containerID"].as_u64().expect("expected a number");
    ok(&cluster, &format!("admin container close {id}"));
    let replicas = || {
        let info = json(&cluster, &format!("admin container info {id}"))[0].take();
        info["replicas"].as_array().cloned().unwrap_or_default()
    };
    let is_healthy = || {
        let replicas = replicas();
        let all_match =
            replicas.iter().all(|replica| replica["state"] == "CLOSED" && replica["digest"] == replicas[0]["digest"]);
        (all_match && replicas.len() == 3).then_some(())
    };
    eventually("the container is closed", is_healthy);

    let segment = open_largest_segment(&cluster, "dn2", id, "bulk");
    segment.write_all_at(&[0x55; 4096], 1 << 20).expect("failed to corrupt the segment");
    segment.sync_all().expect("failed to sync the segment");
    eventually("the corruption is detected", || {
        let nodes = json(&cluster, "admin datanode list");
        nodes.as_array().expect("expected a JSON array").iter().any(|node| node["corruptBlocks"] != 0).then_some(())
    });
    eventually("the replica is repaired", is_healthy);
    verify(&cluster);
}

/// Two replicas are lost and the third is corrupt. Only the corrupt block may be lost.
#[test]
fn intact_blocks_of_last_replica_are_preserved() {
    let mut cluster = start(6);
    ok(&cluster, &format!("freon ockg {} --inline never", LOADS[0]));
    let largest = largest_container(&cluster);
    let container = largest["containerID"].as_u64().expect("expected a number");
    ok(&cluster, &format!("admin container close {container}"));
    let replicas = |cluster: &Cluster, state: &str| {
        let info = json(cluster, &format!("admin container info {container}"))[0].take();
        info["replicas"].as_array().into_iter().flatten().filter(|replica| replica["state"] == state).count()
    };
    eventually("the container is closed", || (replicas(&cluster, "CLOSED") == 3).then_some(()));
    ok(&cluster, "admin replicationmanager stop");

    let roles: Vec<String> = (1..=6).map(|n| format!("dn{n}")).collect();
    let mut members = roles.iter().filter(|role| {
        let id = datanode_id(&cluster, role);
        largest["members"].as_array().into_iter().flatten().any(|member| *member == *id)
    });
    let survivor = members.next().expect("the member should exist").clone();
    let others: Vec<String> = members.cloned().collect();
    let segment = open_largest_segment(&cluster, &survivor, container, "small");
    segment.write_all_at(&[0x55; 10], 500_000).expect("failed to corrupt the segment");
    eventually("the corruption is detected", || (replicas(&cluster, "UNHEALTHY") == 1).then_some(()));
    others.iter().for_each(|role| drop(cluster.kill_role(role)));

    ok(&cluster, "admin replicationmanager start");
    eventually("the intact blocks are on all four live datanodes", || {
        let stats = json(&cluster, "admin container report")["stats"].take();
        let is_preserved = stats["UNHEALTHY"] == 1 && stats["MISSING"] == 0 && stats["UNDER_REPLICATED"] == 0;
        (is_preserved && replicas(&cluster, "UNHEALTHY") == 4).then_some(())
    });
    drop(cluster.kill_role(&survivor));
    let check = format!("freon ockv {} --json", LOADS[0]);
    let checked = cluster.ozone(&check.split(' ').collect::<Vec<_>>()).env_remove("OZONE_PIDS").output();
    let checked = checked.expect("failed to run ozone");
    let report: Value = serde_json::from_slice(&checked.stdout).expect("expected valid JSON");
    assert_eq!(report["errors"], 1, "{report:#} {}", String::from_utf8_lossy(&checked.stderr));
}

#[test]
fn reads_use_former_member_when_all_members_are_dead() {
    // Otherwise the OM's location cache would still list the former member as a member.
    let mut cluster = start_with(4, &["om.location_cache_ttl=1s"]);
    let load = "-b one -s 20KiB -n 1";
    ok(&cluster, &format!("freon ockg {load} --inline never"));
    let container = eventually("the block is reported", || {
        Some(largest_container(&cluster)).filter(|it| it["numberOfBlocks"] == 1)
    });
    let roles = ["dn1", "dn2", "dn3", "dn4"];
    let former = roles
        .into_iter()
        .find(|role| container["members"][0] == datanode_id(&cluster, role))
        .expect("the member should exist");
    let dead = [datanode_id(&cluster, former)];
    let command = cluster.kill_role(former);
    let info = format!("admin container info {}", container["containerID"]);
    eventually("the dead member is replaced", || {
        let members = json(&cluster, &info)[0]["members"].take();
        (is_fully_replicated(&cluster, &dead) && members.as_array()?.iter().all(|member| *member != dead[0]))
            .then_some(())
    });

    roles.into_iter().filter(|role| *role != former).for_each(|role| drop(cluster.kill_role(role)));
    let reported = |cluster: &Cluster| json(cluster, &info)[0]["replicas"].as_array().map(Vec::len);
    eventually("all members are declared dead", || (reported(&cluster) == Some(0)).then_some(()));
    cluster.spawn_role(former, command);
    eventually("the former member reports its replica", || (reported(&cluster) == Some(1)).then_some(()));
    ok(&cluster, &format!("freon ockv {load}"));
}

fn file_length(path: &Path) -> u64 {
    std::fs::metadata(path).map_or(0, |file| file.len())
}

#[test]
fn decommissioned_datanode_can_be_shut_down() {
    let mut cluster = start(4);
    write(&cluster);
    let leaving = datanode_id(&cluster, "dn3");
    ok(&cluster, &format!("admin datanode decommission {leaving}"));
    eventually("the datanode is decommissioned", || {
        let status = json(&cluster, "admin datanode status decommission");
        (status[0]["opState"] == "DECOMMISSIONED").then_some(())
    });
    assert!(is_fully_replicated(&cluster, std::slice::from_ref(&leaving)));
    write(&cluster);
    assert!(
        is_fully_replicated(&cluster, std::slice::from_ref(&leaving)),
        "new containers must avoid the decommissioned datanode"
    );
    drop(cluster.kill_role("dn3"));
    verify(&cluster);
}

#[test]
fn no_request_fails_during_datanode_faults() {
    faults(50, false).run();
}

#[test]
fn no_request_fails_during_disk_faults() {
    if Disk::is_supported() {
        faults(52, true).run();
    }
}

fn faults(seed: u64, disks: bool) -> DatanodeFaults {
    DatanodeFaults {
        duration: Duration::from_secs(40),
        seed,
        replication: "THREE".into(),
        datanodes: 5,
        container_mib: 16,
        disks,
    }
}
