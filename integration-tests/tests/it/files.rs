//! Tests files that are read while they are being written, file checksums, and the trash.

use ozone_integration_tests::{Cluster, Options, eventually, run};
use serde_json::Value;

const RECORD_SIZE: usize = 1000;

#[test]
fn synced_data_survives_killed_writer() {
    let cluster = Cluster::shared();
    let ok = |line: &str| run(&mut cluster.ozone(&line.split(' ').collect::<Vec<_>>()));
    let open_files =
        || -> Value { serde_json::from_str(&ok("admin om list-open-files -p /synced/logs --json")).unwrap() };
    ok("admin safemode wait");
    ok("sh volume create /synced");
    ok("sh bucket create /synced/logs");
    let load = format!("freon hg -v synced -b logs -p wal -t 1 -s {RECORD_SIZE}");
    let endless_load = format!("{load} -n 1000000000");
    let mut writer = cluster.ozone(&endless_load.split(' ').collect::<Vec<_>>()).spawn().unwrap();
    eventually("some records are synced", || open_files()[0]["dataSize"].as_u64().filter(|length| *length >= 20_000));
    let path = "/synced/logs/wal/0000000000";
    assert_eq!(open_files()[0]["path"], path);
    writer.kill().unwrap();
    writer.wait().unwrap();

    let count_records = |extra: usize| {
        let bytes = cluster.ozone(&["sh", "key", "cat", path]).output().unwrap().stdout;
        assert!(
            bytes.len() >= (20 + extra) * RECORD_SIZE && bytes.len().is_multiple_of(RECORD_SIZE),
            "{} bytes",
            bytes.len()
        );
        assert!(bytes.chunks(RECORD_SIZE).all(|record| record == &bytes[..RECORD_SIZE]));
        bytes.len() / RECORD_SIZE
    };
    let synced = count_records(0);
    // Another writer must wait for the lease's soft limit, unless an admin recovers the lease.
    let append = format!("{load} -n 5 --append");
    let rejected = cluster.ozone(&append.split(' ').collect::<Vec<_>>()).output().unwrap();
    let is_lease_error = String::from_utf8_lossy(&rejected.stdout).contains("KEY_UNDER_LEASE_SOFT_LIMIT_PERIOD");
    assert!(!rejected.status.success() && is_lease_error, "{rejected:?}");
    ok(&format!("admin om lease recover --path {path}"));
    assert_eq!(open_files(), Value::Array(Vec::new()));
    // The OM may have committed the writer's last sync after the first read. The recovery fixes the length.
    let recovered = count_records(0);
    assert!((synced..=synced + 1).contains(&recovered), "{synced} records became {recovered}");
    ok(&append);
    assert_eq!(count_records(5), recovered + 5);
    assert_eq!(open_files(), Value::Array(Vec::new()), "the load generator must close its files");
}

#[test]
fn deleted_keys_stay_in_trash_until_expiry() {
    let cluster = Cluster::start(Options { set: vec!["om.trash_interval=2s".into()], ..Options::default() });
    let ok = |line: &str| run(&mut cluster.ozone(&line.split(' ').collect::<Vec<_>>()));
    ok("admin safemode wait");
    ok("sh volume create /vol1");
    ok("sh volume update /vol1 --user alice");
    ok("sh bucket create /vol1/files");
    for key in ["a/one", "a/two", "b"] {
        ok(&format!("sh key put /vol1/files/{key} Cargo.toml"));
    }
    ok("sh key delete --skipTrash /vol1/files/b");
    ok("sh key delete -r /vol1/files/a --as alice");
    let listed = ok("sh key list /vol1/files");
    assert!(listed.contains(".Trash/alice/Current/a/two") && !listed.contains("/b"), "{listed}");
    eventually("the trash is emptied", || (!ok("sh key list /vol1/files").contains("two")).then_some(()));
}

#[test]
fn fs_prints_checksums_and_expunges_only_the_callers_trash() {
    let cluster = Cluster::start(Options { set: vec!["om.trash_interval=1h".into()], ..Options::default() });
    let ok = |line: &str| run(&mut cluster.ozone(&line.split(' ').collect::<Vec<_>>()));
    let code = |line: &str| cluster.ozone(&line.split(' ').collect::<Vec<_>>()).output().unwrap().status.code();
    ok("admin safemode wait");
    ok("fs -mkdir -p /vol1/one /vol1/two");
    ok("sh volume addacl /vol1 -a world::rl");
    for bucket in ["one", "two"] {
        ok(&format!("fs -chmod 777 /vol1/{bucket}"));
    }
    ok("fs -touchz /vol1/one/a /vol1/one/b /vol1/one/c /vol1/two/a");
    let local = cluster.scratch().join("word");
    std::io::Write::write_all(&mut std::fs::File::create(&local).unwrap(), b"world\n").unwrap();
    run(cluster.ozone(&["fs", "-put"]).arg(&local).arg("/vol1/one"));
    assert_eq!(
        ok("fs -checksum /vol1/one/word /vol1/one/a"),
        "/vol1/one/word\tMD5-of-0MD5-of-512CRC32C\t000002000000000000000000a74dcf6d5ba98e50ae0182c9d5d886fe\n\
         /vol1/one/a\tMD5-of-0MD5-of-0CRC32\t00000000000000000000000070bc8f4b72a86921468bf8e8441dce51\n"
    );
    assert_eq!(code("fs -checksum /vol1/one"), Some(1));
    assert_eq!(code("fs -checksum /vol1/one/none"), Some(3));

    ok("sh bucket create /vol1/flat -l OBJECT_STORE");
    ok("sh key put /vol1/flat/.Trash/alice/Current/key Cargo.toml");
    ok("sh bucket link /absent/absent /vol1/dangling");
    ok("fs -count /");
    assert!(ok("fs -du /vol1").contains("/vol1/two"));
    assert_ne!(code("fs -du /vol1/dangling"), Some(0));
    let all = ok("fs -ls -R /");
    assert!(all.contains("/vol1/flat\n") && all.contains("/vol1/two/a\n"), "{all}");
    assert_ne!(code("fs -ls -R /vol1/flat"), Some(0));
    ok("fs -rm /vol1/one/c --as alice2");
    ok("fs -rm /vol1/one/a /vol1/two/a --as alice");
    ok("fs -expunge --as alice");
    ok("fs -rm /vol1/one/b --as alice");
    ok("fs -expunge --as alice");
    let listed = ok("fs -ls -R /vol1/one/.Trash/alice");
    assert!(listed.contains("/a\n") && listed.contains("/b\n") && !listed.contains("Current"), "{listed}");
    for wrong in ["--as ..", "--as alice2/Current", "--as alice -fs /vol1/one/word"] {
        assert_eq!(code(&format!("fs -expunge -immediate {wrong}")), Some(2), "{wrong}");
    }
    let has_trash = |bucket: &str| code(&format!("fs -test -e /vol1/{bucket}/.Trash/alice")) == Some(0);
    ok("fs -expunge -immediate -fs /vol1/one --as alice");
    assert_eq!((has_trash("one"), has_trash("two")), (false, true));
    ok("fs -expunge -immediate --as alice");
    assert!(!has_trash("two"));
    for kept in ["one/word", "one/.Trash/alice2/Current/c", "flat/.Trash/alice/Current/key"] {
        ok(&format!("sh key info /vol1/{kept}"));
    }

    // Globs must work even if some buckets cannot be listed or the bucket has a trash directory.
    ok("fs -touchz /vol1/two/part-0 /vol1/two/part-1 /vol1/two/part-*");
    assert_eq!(ok("fs -cat /vol1/*/word"), "world\n");
    ok(r"fs -rm /vol1/two/part-\*");
    assert_eq!(ok("fs -stat %n o3fs://two.vol1/{part-?,none}"), "part-0\npart-1\n");
    assert_ne!(code("fs -mv /vol1/two/part-* /vol1/two/single"), Some(0));
    for (verb, expected) in [("-test -f", 0), ("-rm -f", 0), ("-test -e", 1), ("-rm", 3), ("-rm -f", 0)] {
        assert_eq!(code(&format!("fs {verb} /vol1/two/part-*")), Some(expected), "{verb}");
    }
    ok("fs -rm -r /vol1/one/*");
    assert_eq!(ok("fs -stat %n /vol1/one/* /vol1/one/.Trash/alice2/Current/c"), ".Trash\nc\n");
}

#[test]
fn failed_delete_of_bucket_with_snapshot_keeps_keys() {
    let cluster = Cluster::shared();
    let command = |line: &str| cluster.ozone(&line.split(' ').collect::<Vec<_>>());
    let ok = |line: &str| run(&mut command(line));
    ok("admin safemode wait");
    ok("fs -mkdir -p /snapshots/kept");
    ok("sh snapshot create /snapshots/kept monday");
    ok("fs -touchz /snapshots/kept/newer");
    let remove = "fs -rm -r --skipTrash /snapshots/kept";
    assert!(!command(remove).output().unwrap().status.success());
    ok("fs -test -e /snapshots/kept/newer");
    ok("sh snapshot delete /snapshots/kept monday");
    eventually("the bucket is deleted", || command(remove).output().unwrap().status.success().then_some(()));
}
