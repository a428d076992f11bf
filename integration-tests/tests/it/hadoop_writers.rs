//! Tests writes from Hadoop's Java client while the client, datanodes and gateways are killed.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use ozone_integration_tests::{Cluster, Options, aws, eventually, root, run};

use crate::hadoop_metadata::webhdfs;
use crate::rate_limits::curl;
use crate::repair::ok;

const MIB: u64 = 1 << 20;

/// A Hadoop client process (`clients/hadoop/Puppet.java`) that executes steps sent to its stdin. Dropping it kills the
/// process with SIGKILL.
struct HadoopClient {
    child: Child,
    responses: Lines<BufReader<ChildStdout>>,
}

fn hadoop(program: &str) -> Command {
    let mut command = Command::new(root().join("scripts/hadoop-client.sh"));
    command.arg(program);
    command
}

fn gateway(cluster: &Cluster) -> String {
    cluster.variable("OZONE_HDFS_URI").replace("hdfs://", "")
}

impl HadoopClient {
    fn start(gateways: &[String]) -> Self {
        let mut child = hadoop("Puppet").args(gateways).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Self { responses: BufReader::new(child.stdout.take().unwrap()).lines(), child }
    }

    fn read_response(&mut self) -> Result<u64, String> {
        let line = self.responses.next().expect("the Hadoop client exited early").unwrap();
        line.parse().map_err(|_| line)
    }

    fn try_step(&mut self, step: &str) -> Result<u64, String> {
        writeln!(self.child.stdin.as_ref().unwrap(), "{step}").unwrap();
        self.read_response()
    }

    /// Runs steps separated by `; `, and returns the response to the last one.
    fn run_steps(&mut self, steps: &str) -> u64 {
        steps.split("; ").fold(0, |_, step| self.try_step(step).unwrap_or_else(|error| panic!("{step}: {error}")))
    }

    /// Waits until the client's log file is longer than `length` bytes.
    fn wait_for_log_length(&mut self, length: u64) {
        while self.read_response().unwrap() <= length {}
    }

    /// Waits for one more record, then kills the client while it is writing its log. Returns the last length that was
    /// acknowledged as durable.
    fn kill(mut self) -> u64 {
        let synced = self.read_response().unwrap();
        self.child.kill().unwrap();
        self.responses.by_ref().fold(synced, |_, line| line.unwrap().parse().unwrap())
    }

    fn assert_lease_lost(&mut self) {
        let failure = self.try_step("hsync").unwrap_err();
        assert!(failure.contains("LeaseExpiredException"), "{failure}");
    }
}

impl Drop for HadoopClient {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

#[test]
fn synced_log_survives_writer_and_datanode_failure() {
    let mut cluster = Cluster::start(Options::processes());
    let gateways = [gateway(&cluster)];
    let mut successor = HadoopClient::start(&gateways);
    for (log, datanode) in [("/wal/1", None), ("/wal/2", Some("dn2"))] {
        let mut writer = HadoopClient::start(&gateways);
        writer.run_steps(&format!("create {log}; log"));
        writer.wait_for_log_length(MIB);
        drop(datanode.map(|role| cluster.kill_role(role)));
        let visible = successor.run_steps(&format!("verify {log}"));
        assert!(visible > MIB, "readers must see synced data immediately");
        writer.wait_for_log_length(visible + MIB);
        let synced = writer.kill();
        let recovered = successor.run_steps(&format!("recover {log}"));
        assert!(recovered >= synced, "recovered only {recovered} of {synced} synced bytes");
        assert_eq!(successor.run_steps(&format!("append {log}; write 5; close; msync; verify {log}")), recovered + 5);
    }
    // Recover the lease of a writer that is still alive.
    let mut writer = HadoopClient::start(&gateways);
    writer.run_steps("create /wal/3; write 700; hsync; write 700");
    assert_eq!(successor.run_steps("recover /wal/3"), 700);
    writer.assert_lease_lost();
    assert_eq!(successor.run_steps("verify /wal/3"), 700);
    // Recover the lease of a writer that has no block yet.
    writer.run_steps("create /wal/empty; write 700");
    assert_eq!(successor.run_steps("recover /wal/empty"), 0);
    writer.assert_lease_lost();
    // The writer sends a corrupt packet and has no other gateway to fail over to.
    writer.run_steps("create /wal/4; write 700; hsync; garble; write 700");
    writer.try_step("hsync").unwrap_err();
    assert_eq!(successor.run_steps("recover /wal/4; verify /wal/4"), 700);
}

#[test]
fn writer_over_a_quota_gets_the_exception_of_hdfs() {
    let cluster = Cluster::shared();
    ok(&cluster, "fs -mkdir -p /hdfs-quota/files/d");
    let (mut client, root) = (HadoopClient::start(&[gateway(&cluster)]), "/.reserved/volumes/hdfs-quota/files");
    let set = |path: &str, quota: &str| {
        assert!(webhdfs(&cluster, "root", "PUT", &format!("{root}{path}?op=SETQUOTA&{quota}")).is_null());
    };
    let assert_fails = |client: &mut HadoopClient, step: &str, exception: &str| {
        let failure = client.try_step(step).unwrap_err();
        assert!(failure.contains(exception), "{failure}");
    };
    client.run_steps(&format!("create {root}/d/within-block; write 700; hsync; write 9000"));
    set("/d", "storagespacequota=5000");
    assert_fails(&mut client, "hsync", "DSQuotaExceededException");
    assert_eq!(client.run_steps(&format!("verify {root}/d/within-block")), 700);
    client.run_steps(&format!("create {root}/d/new-block; write 1"));
    assert_fails(&mut client, "close", "DSQuotaExceededException");
    set("", "namespacequota=4");
    assert_fails(&mut client, &format!("create {root}/fits/next/file"), "NSQuotaExceededException");
    ok(&cluster, "fs -test -d /hdfs-quota/files/fits");
}

/// Returns an address of the gateway on `127.0.0.HOST`. The cluster's own gateway keeps its ports reserved, so further
/// gateways can use the same ports on other loopback addresses.
fn extra_address(cluster: &Cluster, host: u8, offset: u16) -> String {
    let port: u16 = gateway(cluster).rsplit(':').next().unwrap().parse().unwrap();
    format!("127.0.0.{host}:{}", port + offset)
}

/// Starts one of the two gateways on the hosts 3 and 4, and returns its RPC address.
fn start(cluster: &mut Cluster, host: u8) -> String {
    let mut command = cluster.command_of("httpfs");
    for (setting, offset) in ["rpc_bind", "ofs_bind", "data_bind", "http_bind", "bind"].into_iter().zip(0..) {
        command.arg("--set").arg(format!("fs.{setting}={}", extra_address(cluster, host, offset)));
    }
    command.arg("--set").arg(format!("fs.tls_bind=127.0.0.{host}:0"));
    command.arg("--set").arg(format!("fs.peer_gateways={:?}", [3, 4].map(|peer| extra_address(cluster, peer, 2))));
    cluster.spawn_role(&format!("fs{host}"), command);
    eventually("the gateway listens", || std::net::TcpStream::connect(extra_address(cluster, host, 3)).ok());
    extra_address(cluster, host, 0)
}

#[test]
fn writes_complete_when_either_gateway_dies() {
    let mut cluster = Cluster::start(Options::processes());
    let gateways = [3, 4].map(|host| start(&mut cluster, host));
    // The gateways take turns, so the log goes through the first one and the stream through the second. The standby of an
    // encrypted stream has already released the first 32 MiB.
    let kill_during_writes = |cluster: &mut Cluster, victim: u8| {
        let (mut logger, mut streamer) = (HadoopClient::start(&gateways), HadoopClient::start(&gateways));
        logger.run_steps("create /log; write 1000; hsync; write 1000");
        streamer.run_steps(&format!("create /stream; write {}", 44 * MIB));
        // Stop the gateway immediately, before it treats the pause in writes as a flush.
        cluster.pause_role(&format!("fs{victim}"));
        drop(cluster.kill_role(&format!("fs{victim}")));
        assert_eq!(streamer.run_steps(&format!("write {}; close; verify /stream", 10 * MIB + 1)), 54 * MIB + 1);
        assert_eq!(logger.run_steps("hsync; write 1000; close; verify /log"), 3000);
        start(cluster, victim);
    };
    kill_during_writes(&mut cluster, 3);
    kill_during_writes(&mut cluster, 4);
    let mut client = HadoopClient::start(&gateways);
    assert_eq!(client.run_steps("create /a; write 512; hsync; garble; write 9; close; verify /a"), 521);
    assert_eq!(client.run_steps("create /b; write 512; hsync; lose-end; close; verify /b"), 512);
    // Recover a lease through another gateway, once in the middle of a block and once at a block boundary.
    let mut successor = HadoopClient::start(&gateways[1..]);
    for length in [700, 48 * MIB] {
        client.run_steps(&format!("create /c{length}; write {length}; hsync; write 9"));
        assert_eq!(successor.run_steps(&format!("recover /c{length}")), length);
        client.assert_lease_lost();
    }

    // Pipeline recovery of an encrypted file continues with another key.
    let rules = r#"{"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}"#;
    let put = "s3api put-bucket-encryption --bucket hdfs --server-side-encryption-configuration";
    run(&mut aws(&cluster, put.split(' ').chain([rules])));
    assert_eq!(client.run_steps("create /d; write 512; hsync; garble; write 9; close; verify /d"), 521);
    assert_eq!(client.run_steps("create /e; write 512; hsync; lose-end; close; verify /e"), 512);
    if std::env::var_os("OZONE_TEST_LONG").is_some() {
        kill_during_writes(&mut cluster, 3);
        kill_during_writes(&mut cluster, 4);
    }
}

#[test]
fn erasure_coded_writes_complete_when_a_gateway_dies() {
    let mut cluster = Cluster::start(Options { datanodes: 6, ..Options::processes() });
    let second = start(&mut cluster, 4);
    ok(&cluster, "sh volume create /vol1");
    // A stripe of larger cells exceeds the client's window, so the standby holds its start.
    for (round, cell, datanode) in [(1, "1024k", None), (2, "2048k", None), (3, "1024k", Some("dn2"))] {
        ok(
            &cluster,
            &format!("sh bucket create /vol1/round{round} --layout fso --type EC --replication rs-3-2-{cell}"),
        );
        // A new gateway takes the first turn itself.
        let mut client = HadoopClient::start(&[start(&mut cluster, 3), second.clone()]);
        let file = format!("/.reserved/volumes/vol1/round{round}/file");
        client.run_steps(&format!("create {file}; write {}", 25 * MIB));
        cluster.pause_role("fs3");
        drop(cluster.kill_role("fs3"));
        drop(datanode.map(|role| cluster.kill_role(role)));
        assert_eq!(client.run_steps(&format!("write {}; close; verify {file}", 7 * MIB + 1)), 32 * MIB + 1);
        let metrics = curl(&format!("http://{}/metrics", extra_address(&cluster, 4, 3)), &[]);
        assert!(metrics.contains(&format!("\nozone_fs_pipeline_recoveries_total {round}\n")), "{metrics}");
    }
}

#[test]
fn sole_gateway_finishes_a_stream_after_sigterm() {
    let cluster = Cluster::start(Options::processes());
    let gateways = [gateway(&cluster)];
    let mut client = HadoopClient::start(&gateways);
    client.run_steps("create /last; write 1000; hsync");
    run(Command::new("kill").arg(cluster.pid("httpfs").to_string()));
    let webhdfs = cluster.variable("OZONE_WEBHDFS_ENDPOINT").replace("http://", "");
    eventually("the gateway drains", || std::net::TcpStream::connect(&webhdfs).is_err().then_some(()));
    // The stream needs a second block, and therefore further calls and a new connection.
    client.run_steps(&format!("write {}; close", 49 * MIB));
    eventually("the gateway stops", || std::net::TcpStream::connect(&gateways[0]).is_err().then_some(()));
    let info: serde_json::Value = serde_json::from_str(&ok(&cluster, "sh key info /s3v/hdfs/last --json")).unwrap();
    assert_eq!(info["dataSize"], 49 * MIB + 1000);
}

#[test]
fn erasure_coded_file_is_readable_without_two_datanodes() {
    let mut cluster = Cluster::start(Options { datanodes: 5, ..Options::processes() });
    ok(&cluster, "sh volume create /vol1");
    ok(&cluster, "sh bucket create /vol1/coded --layout fso --type EC --replication rs-3-2-1024k");
    let (mut client, file) = (HadoopClient::start(&[gateway(&cluster)]), "/.reserved/volumes/vol1/coded/file");
    let length = client.run_steps(&format!("create {file}; write {}; hsync; write {}; close", 7 * MIB + 3, 4 * MIB));
    assert!(run(&mut cluster.ozone(&["sh", "key", "info", "/vol1/coded/file"])).contains("rs-3-2"));
    check_policies_of_paths(&cluster, &mut client);
    ["dn1", "dn4"].iter().for_each(|role| drop(cluster.kill_role(role)));
    assert_eq!(client.run_steps(&format!("verify {file}")), length);
}

fn check_policies_of_paths(cluster: &Cluster, client: &mut HadoopClient) {
    for file in ["/two", "/table/day/old"] {
        client.run_steps(&format!("create {file}; write {}; close", 2 * MIB));
    }
    assert_eq!(webhdfs(cluster, "root", "PUT", "/two?op=SETREPLICATION&replication=2")["boolean"], true);
    // Only a conversion that frees space also runs if the disk is almost full, so no existing file becomes cold.
    ok(cluster, "fs -mkdir /s3v/hdfs/table/cold");
    for change in ["?op=SETECPOLICY&ecpolicy=RS-3-2-1024k", "/cold?op=SETSTORAGEPOLICY&storagepolicy=COLD"] {
        assert!(webhdfs(cluster, "root", "PUT", &format!("/table{change}")).is_null());
    }
    client.run_steps(&format!("create /table/cold/a; write {MIB}; close; append /table/cold/a; write {MIB}; close"));
    for (file, stored) in [("/two", "TWO"), ("/table/day/old", "rs-3-2-1024k"), ("/table/cold/a", "rs-3-2-1024k@HDD")] {
        let info = || ok(cluster, &format!("sh key info /s3v/hdfs{file}"));
        eventually(&format!("{file} is {stored}"), || info().contains(stored).then_some(()));
        assert_eq!(client.run_steps(&format!("verify {file}")), 2 * MIB);
    }
}

#[test]
fn handles_directory_larger_than_one_listing_page() {
    let cluster = Cluster::shared();
    run(hadoop("ManyFiles").arg(format!("{}/many", cluster.variable("OZONE_HDFS_URI"))).args(["1100", "10", "16"]));
}
