//! Tests `ozone sh`, `admin`, `s3` and the other commands against a cluster, including their errors and exit codes.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use ozone_integration_tests::{Cluster, aws, eventually, program, run, sha256};
use serde_json::Value;

/// Runs `ozone` with the space-separated arguments in `line`, asserts that it succeeds, and returns its stdout.
pub fn ok(cluster: &Cluster, line: &str) -> String {
    run(&mut cluster.ozone(&words(line)))
}

pub fn words(line: &str) -> Vec<&str> {
    line.split(' ').filter(|word| !word.is_empty()).collect()
}

pub fn json(cluster: &Cluster, line: &str) -> Value {
    let text = ok(cluster, &format!("{line} --json"));
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{line}: {error}: {text}"))
}

/// Asserts that a command exits with `code`, prints nothing to stdout, and prints an error that contains `expected`.
/// The error must be a single line unless it is a usage error.
pub fn assert_fails(cluster: &Cluster, line: &str, code: i32, expected: &str) {
    let Output { status, stdout, stderr } = cluster.ozone(&words(line)).output().unwrap();
    let stderr = String::from_utf8(stderr).unwrap();
    assert_eq!((status.code(), stdout.as_slice()), (Some(code), &b""[..]), "{line}: {stderr}");
    assert!(stderr.contains(expected), "{line}: {stderr}");
    if code != 2 {
        assert!(stderr.starts_with("ozone: ") && stderr.lines().count() == 1, "{line}: {stderr}");
    }
}

/// Asserts that a command succeeds, and returns its stderr.
fn warnings(cluster: &Cluster, line: &str) -> String {
    let Output { status, stderr, .. } = cluster.ozone(&words(line)).output().unwrap();
    let stderr = String::from_utf8(stderr).unwrap();
    assert!(status.success(), "{line}: {stderr}");
    stderr
}

fn write_random_file(path: &Path, length: usize) {
    let mut state = length as u64 + 1;
    let bytes: Vec<u8> = std::iter::repeat_with(|| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    })
    .take(length)
    .collect();
    std::fs::write(path, bytes).unwrap();
}

#[test]
fn all_commands_work() {
    let cluster = Cluster::single();
    eventually("the cluster accepts writes", || {
        let status = cluster.ozone(&["admin", "safemode", "wait", "--wait-timeout", "1s"]).status().unwrap();
        status.success().then_some(())
    });
    volumes(&cluster);
    buckets(&cluster);
    keys(&cluster);
    listings(&cluster);
    recursive_deletes(&cluster);
    admin_commands(&cluster);
    shards(&cluster);
    directories(&cluster);
    quotas(&cluster);
    snapshots(&cluster);
    links(&cluster);
    versions(&cluster);
    secrets(&cluster);
    settings(&cluster);
    completion();
}

fn volumes(cluster: &Cluster) {
    assert_eq!(ok(cluster, "sh volume create /vol-a --user alice"), "volume vol-a created\n");
    assert_fails(cluster, "sh volume create /vol-a", 1, "VOLUME_ALREADY_EXISTS");
    assert_fails(cluster, "sh volume create /V", 2, "volume name `V`");
    assert_fails(cluster, "sh volume create /vol/buck", 2, "expected the address of a volume");
    assert_fails(cluster, "sh volume create ofs://om/vol", 2, "unsupported scheme ofs://");
    ok(cluster, "sh volume create vol-b --quota 1GB --namespace-quota 7");
    let limited = json(cluster, "sh volume info vol-b");
    assert_eq!((&limited["quotaInBytes"], &limited["quotaInNamespace"]), (&(1 << 30).into(), &7.into()));
    let info = json(cluster, "sh volume info /vol-a");
    assert_eq!((&info["name"], &info["owner"]), (&"vol-a".into(), &"alice".into()));
    assert_fails(cluster, "sh volume info /vol-c", 3, "VOLUME_NOT_FOUND");
    let names = |line: &str| -> Vec<String> {
        let list = json(cluster, line);
        list.as_array().unwrap().iter().map(|volume| volume["name"].as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(names("sh volume list --prefix vol-"), ["vol-a", "vol-b"]);
    assert_eq!(names("sh volume list --prefix vol- --start vol-a"), ["vol-b"]);
    assert_eq!(names("sh volume list --prefix vol- --length 1"), ["vol-a"]);
    assert_eq!(names("sh volume list --user alice"), ["vol-a"]);
    assert!(ok(cluster, "sh volume list").starts_with("NAME "));
    assert_eq!(ok(cluster, "sh volume delete /vol-b"), "volume vol-b deleted\n");
    assert_fails(cluster, "sh volume delete /vol-b", 3, "VOLUME_NOT_FOUND");

    // A URI may include the OM's address. An unreachable address is reported immediately.
    let om = cluster.variable("OZONE_OM_ADDRESS").to_owned();
    let mut command = cluster.ozone(&["sh", "volume", "info", &format!("o3://{om}/vol-a")]);
    let output = command.env_remove("OZONE_OM_ADDRESS").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_fails(cluster, "sh volume info o3://127.0.0.1:1/vol-a", 4, "cannot reach the OM at 127.0.0.1:1");

    // `ozone-sh` is installed next to `ozone` and is equivalent to `ozone sh`.
    let ozone_sh = program().with_file_name("ozone-sh");
    let same = run(Command::new(&ozone_sh).args(["volume", "info", "/vol-a", "--json"]).envs(cluster.environment()));
    assert_eq!(serde_json::from_str::<Value>(&same).unwrap(), info);
    let absent =
        Command::new(ozone_sh).args(["volume", "info", "/vol-c"]).envs(cluster.environment()).output().unwrap();
    assert_eq!(absent.status.code(), Some(3));
    assert!(absent.stderr.starts_with(b"ozone-sh: VOLUME_NOT_FOUND"));
}

fn buckets(cluster: &Cluster) {
    ok(cluster, "sh bucket create /vol-a/disk --layout OBS --type RATIS --replication THREE --inline never");
    ok(cluster, "sh bucket create /vol-a/memory --durability memory --replication ONE --inline always");
    ok(cluster, "sh bucket create /s3v/over-s3");
    assert_fails(cluster, "sh bucket create /vol-a/disk", 1, "BUCKET_ALREADY_EXISTS");
    assert_fails(cluster, "sh bucket create /vol-c/disk", 3, "VOLUME_NOT_FOUND");
    assert_fails(cluster, "sh bucket create /vol-a/x-x --layout LEGACY", 2, "no such layout");
    assert_fails(cluster, "sh bucket create /vol-a/x-x --type EC", 2, "needs --replication");
    assert_fails(cluster, "sh bucket create /vol-a/x-x --type EC --replication THREE", 2, "conflicts with");
    ok(cluster, "sh bucket create /vol-a/coded --type EC --replication rs-3-2-1024k");
    assert_eq!(json(cluster, "sh bucket info /vol-a/coded")["replicationConfig"]["requiredNodes"], 5);
    assert_fails(cluster, "sh bucket create /vol-a/x-x --replication EC-SMALL/rs-3-2-1024k", 1, "use EC/rs-3-2-1024k");
    ok(cluster, "sh bucket delete /vol-a/coded");
    assert_fails(cluster, "sh bucket create /vol-a", 2, "expected the address of a bucket");
    let disk = json(cluster, "sh bucket info /vol-a/disk");
    assert_eq!(
        (&disk["durability"], &disk["inline"], &disk["inlineMax"]),
        (&"disk".into(), &"never".into(), &0.into())
    );
    assert_eq!(disk["replicationConfig"]["replicationFactor"], "THREE");
    assert_eq!(disk["bucketLayout"], "OBJECT_STORE");
    let memory = json(cluster, "sh bucket info /vol-a/memory");
    assert_eq!((&memory["durability"], &memory["inline"]), (&"memory".into(), &"always".into()));
    assert!(memory["inlineMax"].as_u64().unwrap() > 0);
    assert!(ok(cluster, "sh bucket info /vol-a/memory").contains("Durability       memory\n"));
    let list = json(cluster, "sh bucket list /vol-a");
    let names: Vec<_> = list.as_array().unwrap().iter().map(|bucket| bucket["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["disk", "memory"]);
    assert_fails(cluster, "sh bucket list /vol-c", 3, "VOLUME_NOT_FOUND");
    assert_fails(cluster, "sh bucket info /vol-a/gone", 3, "BUCKET_NOT_FOUND");
    assert_fails(cluster, "sh volume delete /vol-a", 1, "VOLUME_NOT_EMPTY");
}

fn keys(cluster: &Cluster) {
    let directory = cluster.scratch().join("shell");
    std::fs::create_dir(&directory).unwrap();
    let path_of = |name: &str| directory.join(name).to_str().unwrap().to_owned();
    let names = || {
        let mut names: Vec<String> = std::fs::read_dir(&directory)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    };
    // Sizes include an empty key, exactly one frame, one frame plus a byte, and several chunks.
    for length in [0, 1, 5_000, 1 << 20, (1 << 20) + 1, 9_000_001] {
        let file = path_of(&format!("up-{length}"));
        write_random_file(Path::new(&file), length);
        for bucket in ["disk", "memory"] {
            let key = format!("/vol-a/{bucket}/dir/key-{length}");
            let stored = json(cluster, &format!("sh key put {key} {file}"));
            assert_eq!(stored["dataSize"], length);
            let downloaded = path_of(&format!("down-{bucket}-{length}"));
            ok(cluster, &format!("sh key get {key} {downloaded}"));
            assert_eq!(sha256(Path::new(&file)), sha256(Path::new(&downloaded)), "{key}");
            let cat = cluster.ozone(&["sh", "key", "cat", &key]).output().unwrap();
            assert!(cat.status.success() && cat.stdout == std::fs::read(&file).unwrap(), "{key}");
        }
    }
    // A local file is overwritten only with `--force`, and a failed download leaves no file behind.
    let before = names();
    let downloaded = path_of("down-disk-5000");
    assert_fails(cluster, &format!("sh key get /vol-a/disk/dir/key-1 {downloaded}"), 1, "--force");
    assert_eq!(std::fs::metadata(&downloaded).unwrap().len(), 5_000);
    ok(cluster, &format!("sh key get /vol-a/disk/dir/key-1 {downloaded} --force"));
    assert_eq!(std::fs::metadata(&downloaded).unwrap().len(), 1);
    assert_fails(cluster, &format!("sh key get /vol-a/disk/none {}", path_of("none")), 3, "KEY_NOT_FOUND");
    assert_fails(cluster, &format!("sh key put /vol-a/disk/none {}", path_of("none")), 1, "cannot read");
    assert_fails(cluster, &format!("sh key put /vol-a/disk/none {}", directory.display()), 1, "it is a directory");
    assert_fails(cluster, "sh key info /vol-a/disk/none", 3, "KEY_NOT_FOUND");
    assert_eq!(names(), before);
    let fetched = ok(cluster, &format!("sh key get /vol-a/disk/dir/key-5000 {}", directory.display()));
    assert_eq!(fetched, format!("{} (4.88 KiB)\n", path_of("key-5000")));

    // Upload from stdin, metadata, and conditional writes.
    let mut put = cluster.ozone(&[
        "sh",
        "key",
        "put",
        "/vol-a/disk/odd \u{1b}[1m//",
        "-",
        "-m",
        "Colour=blue",
        "--content-type",
        "text/x",
    ]);
    let mut put = put.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    put.stdin.take().unwrap().write_all(b"from a pipe").unwrap();
    assert!(put.wait().unwrap().success());
    let info = cluster.ozone(&["sh", "key", "info", "/vol-a/disk/odd \u{1b}[1m//", "--json"]).output().unwrap();
    let info: Value = serde_json::from_slice(&info.stdout).unwrap();
    assert_eq!((&info["name"], &info["dataSize"]), (&"odd \u{1b}[1m//".into(), &11.into()));
    assert_eq!((&info["metadata"]["colour"], &info["headers"]["content-type"]), (&"blue".into(), &"text/x".into()));
    let shown = cluster.ozone(&["sh", "key", "info", "/vol-a/disk/odd \u{1b}[1m//"]).output().unwrap();
    assert!(!shown.stdout.contains(&0x1b), "escape sequences in key names must not reach the terminal");
    let file = path_of("up-1");
    assert_fails(cluster, &format!("sh key put /vol-a/disk/dir/key-1 {file} --if-absent"), 1, "KEY_ALREADY_EXISTS");
    let generation = json(cluster, "sh key info /vol-a/disk/dir/key-1")["generation"].as_u64().unwrap();
    let expecting =
        |generation: u64| format!("sh key put /vol-a/disk/dir/key-1 {file} --expected-generation {generation}");
    assert!(json(cluster, &expecting(generation))["generation"].as_u64().unwrap() > generation);
    assert_fails(cluster, &expecting(generation), 1, "KEY_CHANGED");
    assert_fails(cluster, &format!("sh key put /vol-a/disk/x {file} -t EC -r ONE"), 2, "conflicts with");

    // Block locations.
    let info = json(cluster, "sh key info /vol-a/disk/dir/key-9000001");
    let blocks = info["ozoneKeyLocations"].as_array().unwrap();
    assert_eq!(blocks.iter().map(|block| block["length"].as_u64().unwrap()).sum::<u64>(), 9_000_001);
    assert!(blocks.iter().all(|block| block["datanodes"].as_array().unwrap().len() == 3), "{info}");
    assert_eq!(json(cluster, "sh key info /vol-a/memory/dir/key-1")["inline"], true);

    // Key copies.
    ok(cluster, "sh key cp /vol-a/disk/dir/key-9000001 /vol-a/memory/copy");
    ok(cluster, "sh key cp /vol-a/memory copy again");
    ok(cluster, &format!("sh key get /vol-a/memory/again {}", path_of("again")));
    assert_eq!(sha256(Path::new(&path_of("up-9000001"))), sha256(Path::new(&path_of("again"))));
    assert_fails(cluster, "sh key cp /vol-a/memory copy again --if-absent", 1, "KEY_ALREADY_EXISTS");
    assert_fails(cluster, "sh key cp /vol-a/memory none again", 3, "KEY_NOT_FOUND");

    assert_eq!(ok(cluster, "sh key delete /vol-a/memory/again"), "key /vol-a/memory/again deleted\n");
    assert_fails(cluster, "sh key delete /vol-a/memory/again", 3, "KEY_NOT_FOUND");
    assert_fails(cluster, "sh key cat /vol-a/memory/again", 3, "KEY_NOT_FOUND");
}

fn listings(cluster: &Cluster) {
    ok(cluster, "sh bucket create /vol-a/many --inline always");
    let report = json(cluster, "freon ockg -v vol-a -b many -p n -n 1234 -t 16 -s 10B");
    assert_eq!((&report["errors"], &report["operations"][0]["count"]), (&0.into(), &1234.into()), "{report}");
    let names = |line: &str| -> Vec<String> {
        let list = json(cluster, line);
        list.as_array().unwrap().iter().map(|key| key["name"].as_str().unwrap().to_owned()).collect()
    };
    let name = |n: u32| format!("n/{n:010}");
    assert_eq!(names("sh key list /vol-a/many"), (0..100).map(name).collect::<Vec<_>>());
    assert_eq!(names("sh key list /vol-a/many --all"), (0..1234).map(name).collect::<Vec<_>>());
    assert_eq!(names("sh key list /vol-a/many -l 1100").len(), 1100);
    assert_eq!(names("sh key list /vol-a/many --prefix n/00000012 -a").len(), 34);
    assert_eq!(names("sh key list /vol-a/many --start n/0000001231"), [name(1232), name(1233)]);
    assert_eq!(json(cluster, "sh key list /vol-a/many --delimiter /"), serde_json::json!([{"prefix": "n/"}]));
    assert_eq!(json(cluster, "sh key list /vol-a/many --prefix nothing"), serde_json::json!([]));
    let truncated = cluster.ozone(&["sh", "key", "list", "/vol-a/many", "-l", "2"]).output().unwrap();
    assert_eq!(String::from_utf8(truncated.stdout).unwrap().lines().count(), 3);
    assert!(String::from_utf8(truncated.stderr).unwrap().contains("--start 'n/0000000001'"));
    assert_fails(cluster, "sh key list /vol-a/gone", 3, "BUCKET_NOT_FOUND");
    // If the reader closes the pipe, the command prints no error and exits with 141, as after SIGPIPE.
    let mut listing = cluster.ozone(&["sh", "key", "list", "/vol-a/many", "--all"]);
    let mut listing = listing.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(listing.stdout.take());
    let output = listing.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stderr.as_slice()), (Some(141), &b""[..]));
}

fn recursive_deletes(cluster: &Cluster) {
    assert_fails(cluster, "sh bucket delete /vol-a/many", 1, "BUCKET_NOT_EMPTY");
    assert_fails(cluster, "sh bucket delete /vol-a/many --recursive", 2, "--yes");
    ok(cluster, "sh bucket delete /vol-a/many --recursive --yes");
    assert_fails(cluster, "sh bucket info /vol-a/many", 3, "BUCKET_NOT_FOUND");
    ok(cluster, "sh volume delete /vol-a -r -y");
    assert_fails(cluster, "sh volume info /vol-a", 3, "VOLUME_NOT_FOUND");
}

fn admin_commands(cluster: &Cluster) {
    assert_eq!(ok(cluster, "admin safemode status"), "SCM is out of safe mode.\n");
    assert_eq!(json(cluster, "admin safemode status")["inSafeMode"], false);
    let nodes = json(cluster, "admin datanode list");
    let nodes = nodes.as_array().unwrap();
    assert_eq!(nodes.len(), 3);
    assert!(nodes.iter().all(|node| node["healthState"] == "HEALTHY" && node["opState"] == "IN_SERVICE"), "{nodes:?}");
    let id = nodes[0]["id"].as_str().unwrap();
    assert_eq!(json(cluster, &format!("admin datanode list --id {id}")).as_array().unwrap().len(), 1);
    assert_eq!(json(cluster, "admin datanode list --health dead"), serde_json::json!([]));
    assert_eq!(ok(cluster, "admin datanode list").lines().count(), 4);
    assert_eq!(json(cluster, "admin datanode list --operational-state IN_MAINTENANCE"), serde_json::json!([]));
    let fullest = json(cluster, "admin datanode usageinfo --most-used --count 1");
    assert!(fullest[0]["usedPercent"].as_f64().unwrap() > 0.0 && fullest.as_array().unwrap().len() == 1);
    assert_eq!(json(cluster, "admin safemode exit")["inSafeMode"], false);
    let pipelines = json(cluster, "admin pipeline list -t RATIS");
    assert!(pipelines[0]["state"] == "OPEN" && pipelines[0]["containers"][0].is_u64(), "{pipelines}");
    for filter in ["--state QUASI_CLOSED", "-t EC", "-r rs-10-4-1024k"] {
        assert_eq!(json(cluster, &format!("admin container list {filter}")), serde_json::json!([]));
    }
    let containers = json(cluster, "admin container list --all");
    let first = containers[0]["containerID"].as_u64().unwrap();
    let info = json(cluster, &format!("admin container info {first}"));
    assert_eq!(info[0]["containerID"], first);
    assert!(ok(cluster, &format!("admin container info {first}")).contains("REPLICA ON"));
    assert_fails(cluster, "admin container info 123456789", 3, "CONTAINER_NOT_FOUND");
    assert_fails(cluster, "admin container info 0", 2, "numbered from 1");
    assert!(ok(cluster, "admin replicationmanager status").starts_with("ReplicationManager is Running.\nOPEN "));
    assert_eq!(ok(cluster, "admin replicationmanager stop"), "Stopping ReplicationManager...\n");
    assert!(ok(cluster, "admin replicationmanager status").starts_with("ReplicationManager is Not Running.\n"));
    assert_eq!(json(cluster, "admin replicationmanager start")["running"], true);
    let started = "Container Balancer started successfully.\n";
    assert_eq!(ok(cluster, "admin containerbalancer start --threshold 25"), started);
    assert_eq!(json(cluster, "admin containerbalancer status")["threshold"], 0.25);
    assert_fails(
        cluster,
        "admin containerbalancer start -t 0.5",
        1,
        "the balancer's threshold must be between 1 and 100 %",
    );
    assert_eq!(ok(cluster, "admin containerbalancer stop"), "Container Balancer stopped.\n");
    assert_eq!(ok(cluster, "admin containerbalancer start --dry-run"), "Nothing would be moved now.\n");
    assert!(ok(cluster, "admin containerbalancer status").starts_with("ContainerBalancer is Not Running.\n"));
    let om = json(cluster, "admin om status");
    assert_eq!((&om["leader"], &om["members"], &om["writable"]), (&true.into(), &1.into(), &true.into()));
    assert_eq!(json(cluster, "admin scm status")["clusterID"], om["clusterID"]);
    assert_fails(cluster, "admin safemode status --scm 127.0.0.1:1", 4, "cannot reach the SCM");
}

/// Checks that clients with an outdated shard map, such as the gateway, keep working after a shard is added.
fn shards(cluster: &Cluster) {
    assert_eq!(json(cluster, "admin om shards"), serde_json::json!({ "shards": 1, "version": 1 }));
    run(&mut aws(cluster, ["s3", "mb", "s3://one-shard"]));
    assert_eq!(ok(cluster, "admin om shards --add"), "2 (map version 2)\n");
    // New buckets are assigned to the shards round-robin.
    for bucket in ["s3://shard-a", "s3://shard-b", "s3://shard-c"] {
        run(&mut aws(cluster, ["s3", "mb", bucket]));
        run(&mut aws(cluster, ["s3", "cp", "Cargo.toml", &format!("{bucket}/x")]));
        assert!(run(&mut aws(cluster, ["s3", "ls", bucket])).contains(" x"));
        run(&mut aws(cluster, ["s3", "rb", "--force", bucket]));
    }
    run(&mut aws(cluster, ["s3", "rb", "s3://one-shard"]));
}

/// Checks that S3 and the shell see the same directory tree.
fn directories(cluster: &Cluster) {
    ok(cluster, "sh bucket create /s3v/tree -l FSO");
    assert_eq!(json(cluster, "sh bucket info /s3v/tree")["bucketLayout"], "FILE_SYSTEM_OPTIMIZED");
    run(&mut aws(cluster, ["s3", "sync", "src", "s3://tree/a/src"]));
    run(&mut aws(cluster, ["s3api", "put-object", "--bucket", "tree", "--key", "kept/"]));
    assert_fails(cluster, "sh key put /s3v/tree/a Cargo.toml", 1, "NOT_A_FILE");
    assert_fails(cluster, "sh key put /s3v/tree/kept/../x Cargo.toml", 1, "INVALID_PATH");
    ok(cluster, "sh key rename /s3v/tree a/src kept/moved");
    assert_fails(cluster, "sh key rename /s3v/tree kept kept/moved/in", 1, "into itself");
    let listed = run(&mut aws(cluster, ["s3", "ls", "--recursive", "s3://tree/"]));
    assert!(listed.contains("kept/moved/bin/load-checker.rs") && !listed.contains("a/src"), "{listed}");
    assert!(run(&mut aws(cluster, ["s3", "ls", "s3://tree/"])).contains("PRE kept/"));
    run(&mut aws(cluster, ["s3", "cp", "s3://tree/kept/moved/lib.rs", "-"]));
    assert_fails(cluster, "sh key delete /s3v/tree/kept", 1, "DIRECTORY_NOT_EMPTY");
    assert_eq!(json(cluster, "sh key info /s3v/tree/kept/moved/bin")["name"], "bin");
    ok(cluster, "sh key delete -r /s3v/tree/kept/moved");
    assert_eq!(ok(cluster, "sh key list /s3v/tree").lines().count(), 3, "the heading, `a/` and `kept/`");
    run(&mut aws(cluster, ["s3", "sync", "src", "s3://tree/b"]));
    run(&mut aws(cluster, ["s3", "rb", "--force", "s3://tree"]));
}

/// Checks that 32 concurrent writers fill a bucket exactly to its quota and no further.
fn quotas(cluster: &Cluster) {
    ok(cluster, "sh bucket create /s3v/limited --quota 480KB");
    let load = "freon ockg -v s3v -b limited -n 100 -t 32 -s 4KiB";
    let load = cluster.ozone(&words(load)).output().unwrap();
    assert!(!load.status.success() && String::from_utf8_lossy(&load.stdout).contains("QUOTA_EXCEEDED"), "{load:?}");
    let info = json(cluster, "sh bucket info /s3v/limited");
    assert_eq!((&info["usedNamespace"], &info["quotaInBytes"]), (&40.into(), &(480 << 10).into()), "{info}");
    assert_eq!((&info["usedBytes"], &info["dataSize"]), (&info["quotaInBytes"], &(160 << 10).into()), "{info}");
    assert_eq!(json(cluster, "sh volume info /s3v")["usedBytes"], info["usedBytes"], "the only bucket with data");
    let rejected = aws(cluster, ["s3", "cp", "Cargo.toml", "s3://limited/x"]).output().unwrap();
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("(QuotaExceeded)"), "{rejected:?}");
    assert_fails(cluster, "sh bucket setquota /s3v/limited --namespace-quota 39", 1, "QUOTA_EXCEEDED");
    assert_fails(cluster, "sh bucket update /s3v/limited -u bob --as carol", 1, "PERMISSION_DENIED");
    ok(cluster, "sh volume setquota /s3v --namespace-quota 100 --quota 1TB");
    ok(cluster, "sh bucket clrquota /s3v/limited --quota");
    run(&mut aws(cluster, ["s3", "cp", "Cargo.toml", "s3://limited/x"]));
    ok(cluster, "sh volume clrquota /s3v --namespace-quota --quota");
    run(&mut aws(cluster, ["s3", "rb", "--force", "s3://limited"]));
}

/// Checks that every client can reach a bucket through a link, and that deleting the link, even recursively, leaves the
/// source bucket intact.
fn links(cluster: &Cluster) {
    ok(cluster, "sh volume create /elsewhere");
    ok(cluster, "sh bucket create /elsewhere/linked");
    assert_eq!(warnings(cluster, "sh bucket link /elsewhere/linked /s3v/link"), "");
    assert!(warnings(cluster, "sh bucket link /elsewhere/mistyped /s3v/dangling").contains("leads to no bucket"));
    ok(cluster, "sh bucket delete /s3v/dangling");
    ok(cluster, "sh bucket addacl /s3v/link -a user:reader:r");
    assert!(warnings(cluster, "sh bucket removeacl /s3v/link -a user:raeder:r").contains("nothing was removed"));
    assert!(!warnings(cluster, "sh bucket removeacl /s3v/link -a user:reader:r").contains("warning"));
    run(&mut aws(cluster, ["s3", "cp", "Cargo.toml", "s3://link/k"]));
    assert!(ok(cluster, "sh key cat /elsewhere/linked/k").contains("ozone-integration-tests"));
    let info = json(cluster, "sh bucket info /s3v/link");
    assert_eq!(
        (&info["link"], &info["sourceVolume"], &info["usedNamespace"]),
        (&true.into(), &"elsewhere".into(), &1.into())
    );
    assert!(ok(cluster, "sh bucket ls /s3v").contains("-> /elsewhere/linked"));
    ok(cluster, "sh bucket delete /s3v/link -r --yes");
    ok(cluster, "sh key info /elsewhere/linked/k");
    ok(cluster, "sh bucket delete /elsewhere/linked -r --yes");
}

/// Checks that a recursive delete of a versioned bucket also deletes its old versions.
fn versions(cluster: &Cluster) {
    ok(cluster, "sh bucket create /s3v/versions");
    assert_fails(cluster, "sh bucket update /s3v/versions", 2, "--versioning");
    assert_eq!(json(cluster, "sh bucket update /s3v/versions --versioning enabled")["versioning"], true);
    for _ in 0..2 {
        ok(cluster, "sh key put /s3v/versions/k Cargo.toml");
        ok(cluster, "sh key delete /s3v/versions/k");
    }
    assert_fails(cluster, "sh key rename /s3v/versions k l", 1, "NOT_SUPPORTED");
    assert_fails(cluster, "sh bucket delete /s3v/versions", 1, "4 noncurrent versions and delete markers");
    assert!(
        ok(cluster, "sh bucket update /s3v/versions --versioning suspended").contains("Versioning       suspended\n")
    );
    ok(cluster, "sh bucket delete /s3v/versions -r --yes");
}

/// Checks that a snapshot's contents stay readable by every client, and that the diff reports all changes.
fn snapshots(cluster: &Cluster) {
    ok(cluster, "sh bucket create /s3v/kept -l FSO");
    run(&mut aws(cluster, ["s3", "sync", "src", "s3://kept/a/src"]));
    ok(cluster, "sh snapshot create /s3v/kept monday");
    ok(cluster, "sh key put /s3v/kept/a/src/lib.rs Cargo.toml");
    ok(cluster, "sh key rename /s3v/kept a/src/bin programs");
    ok(cluster, "sh key delete /s3v/kept/a/src/wait.rs");
    ok(cluster, "sh key put /s3v/kept/new Cargo.toml");
    let diff = ok(cluster, "sh snapshot diff /s3v/kept monday");
    let expected = "Difference between snapshot: monday and now\n-\t./a/src/wait.rs\nR\t./a/src/bin -> ./programs\n+\t./new\nM\t./a/src/lib.rs\n";
    assert_eq!(diff, expected);
    let old = std::fs::read_to_string("src/lib.rs").unwrap();
    assert_eq!(run(&mut aws(cluster, ["s3", "cp", "s3://kept/.snapshot/monday/a/src/lib.rs", "-"])), old);
    assert_eq!(ok(cluster, "sh key cat /s3v/kept/.snapshot/monday/a/src/lib.rs"), old);
    assert_fails(cluster, "sh key put /s3v/kept/.snapshot/monday/x Cargo.toml", 1, "INVALID_PATH");
    assert_fails(cluster, "sh key delete -r /s3v/kept/.snapshot/monday/a", 1, "read-only");
    let listed = ok(cluster, "sh key list /s3v/kept/.snapshot/monday -p a/src/w");
    assert!(listed.ends_with("  .snapshot/monday/a/src/wait.rs\n"), "{listed}");
    assert_fails(cluster, "sh bucket delete /s3v/kept -r -y", 1, "delete its snapshots first");
    ok(cluster, "sh key info /s3v/kept/new");
    assert_fails(cluster, "sh snapshot create /s3v/kept monday", 1, "SNAPSHOT_ALREADY_EXISTS");
    ok(cluster, "sh snapshot rename /s3v/kept monday friday");
    assert_eq!(json(cluster, "sh snapshot list /s3v/kept")[0]["name"], "friday");
    run(&mut aws(cluster, ["s3", "rm", "--recursive", "s3://kept"]));
    assert_fails(cluster, "sh bucket delete /s3v/kept", 1, "CONTAINS_SNAPSHOT");
    assert_eq!(ok(cluster, "sh key cat /s3v/kept/.snapshot/friday/a/src/lib.rs"), old);
    ok(cluster, "sh snapshot delete /s3v/kept friday");
    assert_fails(cluster, "sh snapshot info /s3v/kept friday", 3, "SNAPSHOT_NOT_FOUND");
    ok(cluster, "sh bucket delete -r -y /s3v/kept");
}

fn secrets(cluster: &Cluster) {
    let own = json(cluster, "s3 getsecret");
    assert_eq!(own["accessKey"], cluster.variable("AWS_ACCESS_KEY_ID"));
    assert_eq!(own["secretKey"], cluster.variable("AWS_SECRET_ACCESS_KEY"));
    let bob = json(cluster, "s3 getsecret -u bob");
    assert_eq!(json(cluster, "s3 getsecret -u bob"), bob, "a second call must return the same secret");
    let secret = bob["secretKey"].as_str().unwrap();
    assert_eq!(
        ok(cluster, "s3 getsecret -u bob -e"),
        format!("export AWS_ACCESS_KEY_ID='bob'\nexport AWS_SECRET_ACCESS_KEY='{secret}'\n")
    );
    assert_fails(cluster, "s3 getsecret -u bob --as carol", 1, "PERMISSION_DENIED");
    ok(cluster, "s3 revokesecret -y -u bob");
    assert_fails(cluster, "s3 revokesecret -u bob", 3, "S3_SECRET_NOT_FOUND");
    assert_ne!(json(cluster, "s3 getsecret -u bob"), bob, "a revoked secret must be replaced");
}

fn settings(cluster: &Cluster) {
    let text = ok(cluster, "config default");
    assert!(text.contains("\n[om]\n") && text.contains("\n#rpc_bind = \"127.0.0.1:9862\"\n"), "{text}");
    let path = cluster.scratch().join("ozone.toml");
    std::fs::write(&path, text).unwrap();
    ok(cluster, &format!("config check {}", path.display()));
    std::fs::write(&path, "[om]\nrcp_bind = 'x'").unwrap();
    assert_fails(cluster, &format!("config check {}", path.display()), 1, "did you mean `rpc_bind`?");
    // Tools read addresses from the configuration file if neither a flag nor the environment sets them.
    let (om, ca_file) = (cluster.variable("OZONE_OM_ADDRESS"), cluster.variable("OZONE_CA_FILE"));
    std::fs::write(&path, format!("[client]\nom_addresses = ['{om}']\nca_file = '{ca_file}'")).unwrap();
    let key = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name, cluster.variable(name)));
    let output =
        Command::new(program()).args(["sh", "volume", "list", "--config"]).arg(&path).envs(key).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn completion() {
    for shell in ["bash", "zsh", "fish"] {
        for name in ["ozone", "ozone-sh"] {
            let script = run(Command::new(program()).args(["completion", shell, "--program", name]));
            assert!(script.contains("volume") && script.contains(name), "{shell} {name}");
        }
    }
    let script = run(Command::new(program()).args(["completion", "bash"]));
    let mut bash = Command::new("bash").args(["-n"]).stdin(Stdio::piped()).spawn().unwrap();
    bash.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
    assert!(bash.wait().unwrap().success());
}
