//! Tests the `ozone freon` load generators: data written through one protocol is validated through the same or another.

use std::io::Write;

use ozone_integration_tests::{Cluster, Options, run};
use serde_json::Value;

fn freon(cluster: &Cluster, line: &str) -> (Option<i32>, Value) {
    let words: Vec<&str> = line.split(' ').collect();
    let output = cluster.ozone(&[&["freon"], &words[..], &["--json"]].concat()).output().unwrap();
    let report = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{line}: {error}: {}", String::from_utf8_lossy(&output.stderr)));
    (output.status.code(), report)
}

fn count(report: &Value, operation: &str) -> u64 {
    let found = report["operations"].as_array().unwrap().iter().find(|entry| entry["name"] == operation);
    found.map_or(0, |entry| entry["count"].as_u64().unwrap())
}

/// Runs a load, asserts that it completes `expected` operations without errors, and returns its report.
fn check(cluster: &Cluster, line: &str, operation: &str, expected: u64) -> Value {
    let (code, report) = freon(cluster, line);
    assert_eq!((code, &report["errors"]), (Some(0), &0.into()), "{line}: {report}");
    assert_eq!(count(&report, operation), expected, "{line}: {report}");
    report
}

#[test]
fn validator_checks_generated_keys() {
    let cluster = Cluster::start(Options::processes());
    for (bucket, size) in [("-b small", "-s 5000"), ("-b large", "-s 3MiB -n 6 -t 2"), ("-b empty", "-s 0 -n 20")] {
        let keys = if size.contains("-n") { "" } else { " -n 300 -t 8" };
        let number = if size.contains("-n 6") {
            6
        } else if size.contains("-n 20") {
            20
        } else {
            300
        };
        let written = check(&cluster, &format!("ockg {bucket} {size}{keys} --inline never"), "PUT", number);
        let roles: Vec<_> =
            written["processes"].as_array().unwrap().iter().map(|p| p["role"].as_str().unwrap()).collect();
        assert_eq!(roles, ["scm", "om", "dn1", "dn2", "dn3", "s3g", "httpfs", "console", "total"]);
        check(&cluster, &format!("ockv {bucket} {size}{keys}"), "GET", number);
    }
    let prices = cluster.scratch().join("prices.toml");
    std::fs::File::create(&prices).unwrap().write_all(b"core_hour = 0.04\n").unwrap();
    let (code, report) = freon(&cluster, &format!("dfsio -b files -s 3MiB -n 4 -t 2 --prices {}", prices.display()));
    assert_eq!(code, Some(0), "{report}");
    for phase in [&report["write"], &report["read"]] {
        assert_eq!((&phase["files"], &phase["bytes"]), (&4.into(), &(12 << 20).into()), "{report}");
        assert!(phase["throughput"].as_f64().unwrap() > 0.0 && phase["cost"].as_f64().unwrap() > 0.0, "{report}");
    }
    // The validator must report a different seed, a different length, and keys that were never written.
    for wrong in ["-s 5000 -n 300 --seed 2", "-s 5001 -n 300", "-s 5000 -n 20 -p absent"] {
        let (code, report) = freon(&cluster, &format!("ockv -b small -t 4 --errors-max 10 {wrong}"));
        assert_eq!((code, count(&report, "GET")), (Some(1), 0), "{wrong}: {report}");
        assert!(report["errors"].as_u64().unwrap() >= 10, "{wrong}: {report}");
    }
}

#[test]
fn metadata_operations() {
    let cluster = Cluster::shared();
    run(&mut cluster.ozone(&["admin", "safemode", "wait"]));
    check(&cluster, "ommg -b names -n 3000 -t 64 -r ONE", "CREATE", 3000);
    check(&cluster, "ommg -b names -o stat -n 500 -k 3000", "STAT", 500);
    let many = check(&cluster, "ommg -b names -o stat -n 10 -k 3000 --batch 1000", "STAT", 10);
    assert_eq!(many["operations"][0]["items"], 10_000, "{many}");
    check(&cluster, "ommg -b names -o list -n 10 -k 3000 --batch 1000", "LIST", 10);
    check(&cluster, "ommg -b names -o delete -n 2 --batch 1000", "DELETE", 2);
    check(&cluster, "ommg -b names -o delete -n 1000 --first 2000", "DELETE", 1000);
    let (code, after_delete) = freon(&cluster, "ommg -b names -o stat -n 20 -k 3000 --errors-max 20");
    assert_eq!((code, &after_delete["errors"]), (Some(1), &20.into()), "{after_delete}");
}

#[test]
fn all_s3_request_types() {
    let cluster = Cluster::shared();
    run(&mut cluster.ozone(&["admin", "safemode", "wait"]));
    let s3 = |line: &str| format!("s3kg -b freon {line}");
    check(&cluster, &s3("-n 1100 -s 4KiB"), "PUT", 1100);
    check(&cluster, &s3("-n 500 -k 1100 -m get --validate -s 4KiB"), "GET", 500);
    check(&cluster, &s3("-n 500 -k 1100 -m head -s 4KiB"), "HEAD", 500);
    let listed = check(&cluster, &s3("-n 4 -m list -t 1"), "LIST", 4);
    assert_eq!(listed["operations"][0]["items"], 2 * 1100, "expected two listings of two pages each: {listed}");
    // Keys written through S3 can also be validated through the native client.
    check(&cluster, "ockv -v s3v -b freon -n 1100 -t 8 -s 4KiB", "GET", 1100);
    let (code, mixed) = freon(&cluster, &s3("-n 400 -k 1100 -m get=4,head=3,put=2,delete=1 --validate -s 4KiB"));
    assert_eq!((code, &mixed["errors"], count(&mixed, "ALL")), (Some(0), &0.into(), 400), "{mixed}");
    let (code, deleted) = freon(&cluster, &s3("-n 10000 -k 1600 -m delete-many -s 4KiB"));
    assert_eq!((code, &deleted["operations"][0]["items"]), (Some(0), &1600.into()), "{deleted}");
    let listed = check(&cluster, &s3("-n 1 -m list"), "LIST", 1);
    assert_eq!(listed["operations"][0]["items"], 0, "{listed}");
    check(&cluster, &s3("-n 3 -p large -s 10MiB --unsigned-payload"), "PUT", 3);
    check(&cluster, &s3("-n 6 -p large -k 3 -m get -s 10MiB --validate"), "GET", 6);
}
