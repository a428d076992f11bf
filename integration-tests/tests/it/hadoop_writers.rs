//! Tests writes from Hadoop's Java client while the client, datanodes and gateways are killed.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use ozone_integration_tests::{Cluster, Options, eventually, root, run};

use crate::heal::ok;

const MIB: u64 = 1 << 20;

/// A Hadoop client process (`clients/hadoop/Puppet.java`) that executes steps sent to its stdin. Dropping it kills the
/// process with SIGKILL.
struct Puppet {
    child: Child,
    answers: Lines<BufReader<ChildStdout>>,
}

fn hadoop(program: &str) -> Command {
    let mut command = Command::new(root().join("scripts/hadoop-client.sh"));
    command.arg(program);
    command
}

fn gateway(cluster: &Cluster) -> String {
    cluster.variable("OZONE_HDFS_URI").replace("hdfs://", "")
}

impl Puppet {
    fn start(gateways: &[String]) -> Self {
        let mut child = hadoop("Puppet").args(gateways).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Self { answers: BufReader::new(child.stdout.take().unwrap()).lines(), child }
    }

    fn answer(&mut self) -> Result<u64, String> {
        let line = self.answers.next().expect("the Hadoop client exited early").unwrap();
        line.parse().map_err(|_| line)
    }

    fn attempt(&mut self, step: &str) -> Result<u64, String> {
        writeln!(self.child.stdin.as_ref().unwrap(), "{step}").unwrap();
        self.answer()
    }

    /// Runs steps separated by `; `, and returns the response to the last one.
    fn does(&mut self, steps: &str) -> u64 {
        steps.split("; ").fold(0, |_, step| self.attempt(step).unwrap_or_else(|why| panic!("{step}: {why}")))
    }

    /// Waits until the client's log file is longer than `length` bytes.
    fn logs_beyond(&mut self, length: u64) {
        while self.answer().unwrap() <= length {}
    }

    /// Waits for one more record, then kills the client while it is writing its log. Returns the last length that was
    /// acknowledged as durable.
    fn dies(mut self) -> u64 {
        let synced = self.answer().unwrap();
        self.child.kill().unwrap();
        self.answers.by_ref().fold(synced, |_, line| line.unwrap().parse().unwrap())
    }

    fn has_lost_its_lease(&mut self) {
        let failure = self.attempt("hsync").unwrap_err();
        assert!(failure.contains("LeaseExpiredException"), "{failure}");
    }
}

impl Drop for Puppet {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

#[test]
fn every_synced_byte_of_a_log_outlives_its_writer_and_a_datanode() {
    let mut cluster = Cluster::start(Options::processes());
    let gateways = [gateway(&cluster)];
    let mut successor = Puppet::start(&gateways);
    for (log, datanode) in [("/wal/1", None), ("/wal/2", Some("dn2"))] {
        let mut writer = Puppet::start(&gateways);
        writer.does(&format!("create {log}; log"));
        writer.logs_beyond(MIB);
        drop(datanode.map(|role| cluster.kill_role(role)));
        let seen = successor.does(&format!("verify {log}"));
        assert!(seen > MIB, "readers must see synced data immediately");
        writer.logs_beyond(seen + MIB);
        let synced = writer.dies();
        let recovered = successor.does(&format!("recover {log}"));
        assert!(recovered >= synced, "recovered only {recovered} of {synced} synced bytes");
        assert_eq!(successor.does(&format!("append {log}; write 5; close; msync; verify {log}")), recovered + 5);
    }
    // Recover the lease of a writer that is still alive.
    let mut writer = Puppet::start(&gateways);
    writer.does("create /wal/3; write 700; hsync; write 700");
    assert_eq!(successor.does("recover /wal/3"), 700);
    writer.attempt("hsync").unwrap_err();
    assert_eq!(successor.does("verify /wal/3"), 700);
    // Recover the lease of a writer that has no block yet.
    writer.does("create /wal/empty; write 700");
    assert_eq!(successor.does("recover /wal/empty"), 0);
    writer.has_lost_its_lease();
    // The writer sends a corrupt packet and has no other gateway to fail over to.
    writer.does("create /wal/4; write 700; hsync; garble; write 700");
    writer.attempt("hsync").unwrap_err();
    assert_eq!(successor.does("recover /wal/4; verify /wal/4"), 700);
}

#[test]
fn files_are_written_to_their_end_whichever_gateway_dies() {
    let mut cluster = Cluster::start(Options::processes());
    // The cluster's own gateway keeps its ports reserved, so the extra gateways can use the same ports on other
    // loopback addresses.
    let port: u16 = gateway(&cluster).rsplit(':').next().unwrap().parse().unwrap();
    let address = |host: u8, after: u16| format!("127.0.0.{host}:{}", port + after);
    let start = |cluster: &mut Cluster, host: u8| {
        let mut command = cluster.command_of("httpfs");
        for (setting, after) in ["rpc_bind", "ofs_bind", "data_bind", "http_bind", "bind"].into_iter().zip(0..) {
            command.arg("--set").arg(format!("fs.{setting}={}", address(host, after)));
        }
        command.arg("--set").arg(format!("fs.peer_gateways={:?}", [address(3, 2), address(4, 2)]));
        cluster.revive(&format!("fs{host}"), command);
        eventually("the gateway listens", || std::net::TcpStream::connect(address(host, 3)).ok());
    };
    start(&mut cluster, 3);
    start(&mut cluster, 4);
    let gateways = [address(3, 0), address(4, 0)];
    // Writes go through the first gateway. The second is the standby, and has already released the first 32 MiB.
    for dying in [3, 4] {
        let (mut logger, mut streamer) = (Puppet::start(&gateways), Puppet::start(&gateways));
        logger.does("create /log; write 1000; hsync; write 1000");
        streamer.does(&format!("create /stream; write {}", 44 * MIB));
        // Stop the gateway immediately, before it treats the pause in writes as a flush.
        cluster.pause_role(&format!("fs{dying}"));
        drop(cluster.kill_role(&format!("fs{dying}")));
        assert_eq!(streamer.does(&format!("write {}; close; verify /stream", 10 * MIB + 1)), 54 * MIB + 1);
        assert_eq!(logger.does("hsync; write 1000; close; verify /log"), 3000);
        start(&mut cluster, dying);
    }
    let mut client = Puppet::start(&gateways);
    assert_eq!(client.does("create /a; write 512; hsync; garble; write 9; close; verify /a"), 521);
    assert_eq!(client.does("create /b; write 512; hsync; lose-end; close; verify /b"), 512);
    // Recover a lease through another gateway, once in the middle of a block and once at a block boundary.
    let mut successor = Puppet::start(&gateways[1..]);
    for length in [700, 48 * MIB] {
        client.does(&format!("create /c{length}; write {length}; hsync; write 9"));
        assert_eq!(successor.does(&format!("recover /c{length}")), length);
        client.has_lost_its_lease();
    }
}

#[test]
fn erasure_coded_files_are_written_and_read_without_two_datanodes() {
    let mut cluster = Cluster::start(Options { datanodes: 5, ..Options::processes() });
    ok(&cluster, "sh volume create /vol1");
    ok(&cluster, "sh bucket create /vol1/coded --layout fso --type EC --replication rs-3-2-1024k");
    let (mut client, file) = (Puppet::start(&[gateway(&cluster)]), "/.reserved/volumes/vol1/coded/file");
    let length = client.does(&format!("create {file}; write {}; hsync; write {}; close", 7 * MIB + 3, 4 * MIB));
    assert!(run(&mut cluster.ozone(&["sh", "key", "info", "/vol1/coded/file"])).contains("rs-3-2"));
    ["dn1", "dn4"].iter().for_each(|role| drop(cluster.kill_role(role)));
    assert_eq!(client.does(&format!("verify {file}")), length);
}

#[test]
fn more_files_than_a_page_are_created_listed_renamed_counted_and_deleted() {
    let cluster = Cluster::single();
    run(hadoop("ManyFiles").arg(format!("{}/many", cluster.variable("OZONE_HDFS_URI"))).args(["1100", "10", "16"]));
}
