//! Members of the groups that keep names and containers die, are lost for good, and are replaced, under a load that notices nothing.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ozone_integration_tests::{Cluster, Group, LeaderKills, Load, Options, aws, eventually, run};

#[test]
fn no_request_fails_while_leaders_die() {
    LeaderKills { time: Duration::from_secs(12), every: Duration::from_secs(3), seed: 40 }.run();
}

/// The member that answers at an address, as the others list it.
fn member_at(cluster: &Cluster, address: &str) -> Option<serde_json::Value> {
    let roles = Group::Om.roles(cluster, None);
    let mut there = roles["members"].as_array()?.iter().filter(|member| member["address"] == address);
    there.next().filter(|_| there.next().is_none()).cloned()
}

/// Damages the files of a member of the OM's group, and waits until it votes under a new id and the old one is out.
fn damage(cluster: &mut Cluster, load: &Load, role: &str, damage: impl FnOnce(&Path)) {
    let address = cluster.roles().into_iter().find(|at| at.name == role).expect("a member").address;
    let before = member_at(cluster, &address).expect("it is a member");
    let again = cluster.kill_role(role);
    damage(&cluster.data().join(role));
    load.progress(100);
    cluster.revive(role, again);
    eventually("a new member votes in its place", || {
        let now = member_at(cluster, &address)?;
        (now["id"] != before["id"] && now["role"] != "LISTENER").then_some(())
    });
}

/// A page of one key of what the load left.
fn page(cluster: &Cluster, more: &[&str]) -> serde_json::Value {
    let mut list = aws(cluster, ["s3api", "list-objects-v2", "--bucket", "load", "--no-paginate", "--max-keys", "1"]);
    serde_json::from_str(&run(list.args(more))).expect("JSON")
}

fn first_file(folder: &Path, prefix: &str) -> PathBuf {
    let entries = std::fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    let named = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix));
    entries.filter(named).min().expect("there is one")
}

#[test]
fn a_member_whose_disk_is_lost_or_rots_is_rebuilt_under_load() {
    let mut cluster = Cluster::start(Options { oms: 3, ..Options::processes() });
    run(&mut cluster.ozone(&["sh", "bucket", "create", "/s3v/load"]));
    let load = Load::start(&cluster, "load", 41, true);
    load.progress(300);
    damage(&mut cluster, &load, "om2", |folder| std::fs::remove_dir_all(folder).expect("its disk is gone"));
    damage(&mut cluster, &load, "om3", |folder| {
        let log = std::fs::File::options().write(true).open(first_file(&folder.join("log"), "0")).expect("its log");
        // Behind the file's header, in what was acknowledged.
        log.write_all_at(b"rot", 200).expect("a write");
    });
    damage(&mut cluster, &load, "om3", |folder| {
        let store = std::fs::File::options().write(true).open(first_file(&folder.join("store"), "MANIFEST"));
        store.expect("its store").set_len(10).expect("it is cut");
    });
    load.progress(100);
    eprintln!("{}", load.end());
    eprintln!("{}", Load::verify(&cluster, "load"));
    let after = Group::Om.roles(&cluster, None);
    assert_eq!(after["members"].as_array().map(Vec::len), Some(3), "{after}");
    Group::Om.agree(&cluster);
    eventually("what was set aside is gone", || (!cluster.data().join("om3/damaged").exists()).then_some(()));

    let first = page(&cluster, &[]);
    let token = format!("--continuation-token={}", first["NextContinuationToken"].as_str().expect("more keys"));
    let second = page(&cluster, &[token.as_str()]);
    assert_ne!(first["Contents"], second["Contents"]);

    // Its leader is taken out, and the others go on, also after all of them ended.
    let members = after["members"].as_array().expect("members");
    let leader = members.iter().find(|member| member["role"] == "LEADER").expect("a leader");
    let left =
        run(&mut cluster.ozone(&["admin", "om", "decommission", "--nodeid", leader["id"].as_str().expect("an id")]));
    assert!(left.contains("LEADER") && left.lines().count() == 4, "{left}");
    cluster.kill_all();
    cluster.start_again();
    assert_eq!(Group::Om.roles(&cluster, None)["members"].as_array().map(Vec::len), Some(2));
    assert_eq!(page(&cluster, &[token.as_str()]), second, "a token outlives its leader and its gateway");
    eprintln!("{}", Load::verify(&cluster, "load"));
}
