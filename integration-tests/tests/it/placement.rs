//! Tests block placement, and that reads and writes continue while datanodes or SCM members are down.

use std::path::Path;

use ozone_integration_tests::{Cluster, Options, eventually};

use crate::repair::{json, ok, start};

const MIB: u64 = 1 << 20;

/// Runs a `freon` command, and returns its output as an error if it fails.
fn freon(cluster: &Cluster, line: &str) -> Result<(), String> {
    let line = format!("freon {line}");
    let mut command = cluster.ozone(&line.split(' ').collect::<Vec<_>>());
    // `freon` measures the listed processes, and some of them were killed.
    let output = command.env_remove("OZONE_PIDS").output().expect("failed to run ozone");
    let text = String::from_utf8_lossy(&output.stderr) + String::from_utf8_lossy(&output.stdout);
    if output.status.success() { Ok(()) } else { Err(text.into_owned()) }
}

#[test]
fn key_written_with_one_datanode_down_survives_two_more_failures() {
    let mut cluster = start(5);
    ok(&cluster, "sh bucket create /s3v/coded --type EC --replication rs-3-2-1024k --inline never");
    let load = "-v s3v -b coded -s 5MiB -n 6";
    ok(&cluster, &format!("freon ockg {load} -p before"));
    let restart_dn1 = cluster.kill_role("dn1");
    ok(&cluster, &format!("freon ockg {load} -p during"));
    ["dn2", "dn3"].iter().for_each(|role| drop(cluster.kill_role(role)));
    ok(&cluster, &format!("freon ockv {load} -p during"));

    let error = freon(&cluster, &format!("ockg {load} -p refused")).expect_err("a write with two datanodes must fail");
    assert!(error.contains("needs 3 datanodes; 5 are known"), "{error}");
    cluster.spawn_role("dn1", restart_dn1);
    eventually("writes resume", || freon(&cluster, &format!("ockg {load} -p after")).ok());
    ok(&cluster, &format!("freon ockv {load} -p before"));
}

#[test]
fn restarted_om_serves_reads_without_scm_quorum() {
    let mut cluster = Cluster::start(Options { scms: 3, ..Options::processes() });
    let load = "-b kept -s 20KiB -n 20";
    ok(&cluster, &format!("freon ockg {load} --inline never"));
    // A member responds from its own tables, so the survivor must have applied the allocation.
    let survivor =
        cluster.roles().into_iter().find(|role| role.name == "scm3").expect("the member should exist").address;
    eventually("the survivor has caught up", || {
        let roles = json(&cluster, "admin scm roles");
        let members = roles["members"].as_array()?;
        let newest = members.iter().filter_map(|member| member["matched"].as_u64()).max()?;
        members.iter().any(|member| member["address"] == survivor && member["matched"] == newest).then_some(())
    });
    ["scm", "scm2"].iter().for_each(|role| drop(cluster.kill_role(role)));
    let om = cluster.kill_role("om");
    cluster.spawn_role("om", om);
    eventually("the keys are readable", || freon(&cluster, &format!("ockv {load}")).ok());
}

fn contains_data(path: &Path) -> bool {
    match std::fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| contains_data(&entry.expect("failed to read a directory entry").path())),
        Err(_) => std::fs::metadata(path).is_ok_and(|file| file.len() >= 64 << 10),
    }
}

#[test]
fn writes_reach_every_disk_and_fill_their_containers() {
    let set = ["dev.volumes=3", "datanode.reserved=1MiB", "scm.container_size=32MiB"].map(str::to_owned).to_vec();
    let cluster = Cluster::start(Options { datanodes: 3, set, ..Options::processes() });
    ok(&cluster, "sh bucket create /s3v/spread --inline never --durability memory");
    ok(&cluster, "freon ockg -v s3v -b spread -p small -s 16KiB -n 100");
    for datanode in ["dn1", "dn2", "dn3"] {
        let entries = std::fs::read_dir(cluster.data().join(datanode)).expect("failed to list the directory");
        let busy = entries.filter(|entry| {
            contains_data(&entry.as_ref().expect("failed to read a directory entry").path().join("containers"))
        });
        assert_eq!(busy.count(), 3, "disks of {datanode} with blocks");
    }
    // Reserving 16 MiB for each of these keys would use 60 containers.
    ok(&cluster, "freon ockg -v s3v -b spread -p large -s 1100KiB -n 120 -t 2");
    let containers = json(&cluster, "admin container list -a");
    let count = containers.as_array().expect("expected a JSON array").len() as u64;
    assert!(count * 32 * MIB <= 4 * 120 * (1100 << 10), "{containers:#}");
}
