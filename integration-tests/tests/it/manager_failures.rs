//! Tests that OM and SCM members can crash, lose their data and be replaced under a load that sees no errors.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ozone_integration_tests::{Cluster, Group, LeaderKills, Load, Options, aws, eventually, run};

#[test]
fn no_request_fails_while_leaders_die() {
    LeaderKills { duration: Duration::from_secs(12), interval: Duration::from_secs(3), seed: 40 }.run();
}

/// Returns the OM member at `address` from the group's member list, or `None` unless exactly one member has that
/// address.
fn member_at(cluster: &Cluster, address: &str) -> Option<serde_json::Value> {
    let roles = Group::Om.roles(cluster, None);
    let mut matching = roles["members"].as_array()?.iter().filter(|member| member["address"] == address);
    matching.next().filter(|_| matching.next().is_none()).cloned()
}

/// Kills an OM, applies `corrupt` to its directory and restarts it. Waits until it is a voter with a new ID and its old
/// ID has been removed.
fn damage_member(cluster: &mut Cluster, load: &Load, role: &str, corrupt: impl FnOnce(&Path)) {
    let address = cluster.roles().into_iter().find(|info| info.name == role).expect("the member should exist").address;
    let before = member_at(cluster, &address).expect("the role should be in the member list");
    let restart = cluster.kill_role(role);
    corrupt(&cluster.data().join(role));
    load.wait_for_acks(100);
    cluster.spawn_role(role, restart);
    eventually("the member is replaced by a new voter", || {
        let current = member_at(cluster, &address)?;
        (current["id"] != before["id"] && current["role"] != "LISTENER").then_some(())
    });
}

/// Lists one page, with a single key, of the load's bucket.
fn list_page(cluster: &Cluster, extra_arguments: &[&str]) -> serde_json::Value {
    let mut list = aws(cluster, ["s3api", "list-objects-v2", "--bucket", "load", "--no-paginate", "--max-keys", "1"]);
    serde_json::from_str(&run(list.args(extra_arguments))).expect("expected valid JSON")
}

fn first_file(directory: &Path, prefix: &str) -> PathBuf {
    let entries = std::fs::read_dir(directory)
        .expect("failed to list the directory")
        .map(|entry| entry.expect("failed to read a directory entry").path());
    let has_prefix = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix));
    entries.filter(has_prefix).min().expect("expected a file with this prefix")
}

#[test]
fn member_with_lost_or_corrupt_disk_is_rebuilt_under_load() {
    let mut cluster = Cluster::start(Options { oms: 3, ..Options::processes() });
    run(&mut cluster.ozone(&["sh", "bucket", "create", "/s3v/load"]));
    let load = Load::start(&cluster, "load", 41, true);
    load.wait_for_acks(300);
    damage_member(&mut cluster, &load, "om2", |directory| {
        std::fs::remove_dir_all(directory).expect("failed to wipe the directory")
    });
    damage_member(&mut cluster, &load, "om3", |directory| {
        let log = std::fs::File::options()
            .write(true)
            .open(first_file(&directory.join("log"), "0"))
            .expect("failed to open the log");
        // Corrupt acknowledged entries, past the file header.
        log.write_all_at(b"rot", 200).expect("failed to corrupt the log");
    });
    damage_member(&mut cluster, &load, "om3", |directory| {
        let store = std::fs::File::options().write(true).open(first_file(&directory.join("store"), "MANIFEST"));
        store.expect("failed to open the manifest").set_len(10).expect("failed to truncate the manifest");
    });
    load.wait_for_acks(100);
    eprintln!("{}", load.finish());
    eprintln!("{}", Load::verify(&cluster, "load"));
    let after = Group::Om.roles(&cluster, None);
    assert_eq!(after["members"].as_array().map(Vec::len), Some(3), "{after}");
    Group::Om.wait_for_convergence(&cluster);
    eventually("the quarantined files are deleted", || (!cluster.data().join("om3/damaged").exists()).then_some(()));

    let first = list_page(&cluster, &[]);
    let token = format!(
        "--continuation-token={}",
        first["NextContinuationToken"].as_str().expect("expected a continuation token")
    );
    let second = list_page(&cluster, &[token.as_str()]);
    assert_ne!(first["Contents"], second["Contents"]);

    // Decommission the leader. The other members must continue, even after all of them restart.
    let members = after["members"].as_array().expect("expected a members array");
    let leader = members.iter().find(|member| member["role"] == "LEADER").expect("the group should have a leader");
    let output = run(&mut cluster.ozone(&[
        "admin",
        "om",
        "decommission",
        "--nodeid",
        leader["id"].as_str().expect("expected a member ID"),
    ]));
    assert!(output.contains("LEADER") && output.lines().count() == 4, "{output}");
    cluster.kill_all();
    cluster.launch();
    assert_eq!(Group::Om.roles(&cluster, None)["members"].as_array().map(Vec::len), Some(2));
    assert_eq!(
        list_page(&cluster, &[token.as_str()]),
        second,
        "a continuation token must survive a change of leader and gateway"
    );
    eprintln!("{}", Load::verify(&cluster, "load"));
}
