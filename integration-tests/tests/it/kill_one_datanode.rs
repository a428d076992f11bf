//! Tests a cluster of four datanodes in which a datanode dies or returns corrupt data. Clients must see no errors, but
//! the failure must be visible to the operator.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ozone_integration_tests::{Cluster, Load, Options, aws, eventually, files, run, wait_until, wait_until_ready};
use serde_json::Value;

const DATANODES: u32 = 4;
const KEYS: usize = 6;

fn start_cluster() -> Cluster {
    Cluster::start(Options { datanodes: DATANODES, ..Options::processes() })
}

#[test]
fn no_request_fails_when_datanode_dies_under_load() {
    let mut cluster = start_cluster();
    run(&mut cluster.ozone(&["sh", "bucket", "create", "/s3v/load"]));
    let load = Load::start(&cluster, "load", 7, true);
    load.wait_for_acks(300);
    let restart = cluster.kill_role("dn2");
    // Continue well past the point at which clients stop using the dead datanode.
    load.wait_for_acks(1500);
    assert!(
        !cluster.dev("status").status().expect("failed to run ozone").success(),
        "status must report the dead datanode"
    );
    cluster.spawn_role("dn2", restart);
    wait_until_healthy(&cluster, "dn2");
    load.wait_for_acks(300);
    eprintln!("{}", load.finish());
    eprintln!("{}", Load::verify(&cluster, "load"));
}

/// Waits until the SCM reports the datanode as healthy again.
fn wait_until_healthy(cluster: &Cluster, role: &str) {
    let address = cluster.roles().into_iter().find(|info| info.name == role).expect("the role should exist").address;
    eventually(&format!("{role} is healthy"), || {
        let nodes = nodes(cluster);
        let address_of = |node: &Value| Some(format!("{}:{}", node["hostName"].as_str()?, node["port"].as_u64()?));
        let node = nodes.iter().find(|node| address_of(node).as_ref() == Some(&address))?;
        (node["healthState"] == "HEALTHY").then_some(())
    });
}

fn nodes(cluster: &Cluster) -> Vec<Value> {
    let text = run(&mut cluster.ozone(&["admin", "datanode", "list", "--json"]));
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
fn corrupt_replica_is_bypassed_and_reported() {
    let cluster = start_cluster();
    run(&mut cluster.ozone(&["sh", "bucket", "create", "/s3v/flip"]));
    // The pattern occurs in no other file and fits in one chunk. With this many consecutive blocks, each replica is the
    // first choice for some read.
    let pattern: Vec<u8> = (0..12_000_u32).flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
    let (source, target) = (cluster.scratch().join("source"), cluster.scratch().join("target"));
    std::fs::create_dir(&source).expect("failed to create a directory");
    for key in 0..KEYS {
        std::fs::write(source.join(key.to_string()), &pattern).expect("failed to write the file");
    }
    let copy = |from: &str, to: &str| run(&mut aws(&cluster, ["s3", "cp", "--quiet", "--recursive", from, to]));
    copy(&source.to_string_lossy(), "s3://flip/");

    let mut locations_by_datanode = Vec::new();
    for n in 1..=DATANODES {
        let mut locations = Vec::new();
        find_occurrences(&cluster.data().join(format!("dn{n}")), &pattern[8000..8064], &mut locations);
        locations_by_datanode.push(locations);
    }
    assert_eq!(
        locations_by_datanode.iter().map(Vec::len).sum::<usize>(),
        3 * KEYS,
        "expected three replicas of each key: {locations_by_datanode:?}"
    );
    // Corrupt two of the four datanodes, which affects one or two of any three replicas.
    for (path, offset) in locations_by_datanode[..2].iter().flatten() {
        let file = OpenOptions::new().read(true).write(true).open(path).expect("failed to open the segment");
        let mut byte = [0];
        file.read_exact_at(&mut byte, *offset).expect("failed to read the segment");
        file.write_all_at(&[byte[0] ^ 0x10], *offset).expect("failed to corrupt the segment");
    }
    copy("s3://flip/", &target.to_string_lossy());
    for key in 0..KEYS {
        let found = std::fs::read(target.join(key.to_string())).expect("failed to read the download");
        assert!(found == pattern, "the downloaded bytes differ from the uploaded bytes");
    }
    wait_until(Duration::from_secs(30), "the corruption is reported", || {
        let reported: u64 = nodes(&cluster).iter().filter_map(|node| node["corruptBlocks"].as_u64()).sum();
        (reported >= 1).then_some(())
    });
    wait_until_ready(&cluster);
}

/// Appends the file and offset of every occurrence of `bytes` under `directory` to `locations`.
fn find_occurrences(directory: &Path, bytes: &[u8], locations: &mut Vec<(PathBuf, u64)>) {
    for path in files(directory) {
        if let Ok(content) = std::fs::read(&path) {
            let windows = content.windows(bytes.len()).enumerate();
            locations.extend(
                windows.filter(|(_, window)| *window == bytes).map(|(offset, _)| (path.clone(), offset as u64)),
            );
        }
    }
}
