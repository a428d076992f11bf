//! Tests that slow clients use little gateway memory and do not block other clients, and that their downloads survive
//! an overwrite.

use ozone_integration_tests::{Cluster, Options, run};
use serde_json::Value;

/// Runs `ozone freon slow`, which fails if any transfer does, and returns its report.
fn run_slow_clients(cluster: &Cluster, arguments: &str) -> Value {
    let line = format!("freon slow --json {arguments}");
    let report = run(&mut cluster.ozone(&line.split(' ').collect::<Vec<_>>()));
    serde_json::from_str(&report).expect("expected a JSON report")
}

#[test]
fn hundreds_of_paused_transfers_hold_little_memory_and_finish() {
    const TRANSFERS: u64 = 300;
    // Without a limit, each transfer would hold more than 1 MiB of read-ahead, write buffers or parity. The memory
    // budget is small so that the windows of fast transfers do not hide this. Local transport is off because memory
    // shared with datanodes would also count as resident.
    let set = ["s3.memory_max=64MiB", "fs.memory_max=64MiB", "fs.cache_max=0", "datanode.local=false"];
    let cluster = Cluster::start(Options { datanodes: 5, set: set.map(str::to_owned).into(), ..Options::processes() });
    run(&mut cluster.ozone(&["sh", "bucket", "create", "/s3v/coded", "--replication", "rs-3-2-1024k"]));
    for (role, load) in [
        ("s3g", "--direction get --encrypt"),
        ("s3g", "--direction get --bucket coded"),
        ("s3g", "--direction put --burst 900KiB"),
        ("s3g", "--direction put --burst 400KiB --bucket coded"),
        ("httpfs", "--direction get --protocol webhdfs"),
        ("httpfs", "--direction get --protocol hdfs"),
        ("httpfs", "--direction put --protocol webhdfs --bucket web"),
        ("httpfs", "--direction put --protocol hdfs --burst 400KiB"),
    ] {
        let pid = cluster.pid(role);
        let report = run_slow_clients(
            &cluster,
            &format!("-n {TRANSFERS} --size 12MiB --rate 0 -d 100ms --finish 1 --pid {pid} {load}"),
        );
        let resident_mib = report["beside"]["resident_mib"].as_u64().expect("expected a number");
        assert!(resident_mib < TRANSFERS, "{load}: {report}");
    }
}

#[test]
fn paused_download_survives_overwrite() {
    // The downloads pause for three times as long as the old blocks would be kept without a read lease.
    let cluster = Cluster::start(Options { set: vec!["om.read_token_ttl=4s".into()], ..Options::default() });
    std::thread::scope(|scope| {
        for protocol in ["s3", "webhdfs", "hdfs"] {
            let load = format!(
                "-n 2 --size 48MiB --rate 0 -d 10s --overwrite --protocol {protocol} --bucket {protocol}-files"
            );
            let cluster = &cluster;
            scope.spawn(move || assert_eq!(run_slow_clients(cluster, &load)["errors"], 0));
        }
    });
}
