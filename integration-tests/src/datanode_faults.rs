//! Fault injection for datanodes: kills, pauses, partitions, disk loss and corruption under a load that must see no
//! errors. At the end, all data must be readable and fully replicated.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::clients::run;
use crate::cluster::{Cluster, Options, RoleInfo};
use crate::disks::Disk;
use crate::files::files;
use crate::link::{End, Link};
use crate::load::Load;
use crate::random::Random;
use crate::wait::{wait_until, wait_until_ok};

/// LIMIT: maximum time for replicas to be repaired and for killed datanodes to become ready.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// LIMIT: size of each disk in bytes, if the datanodes use loop devices.
const DISK_BYTES: u64 = 1 << 30;

/// The directories of a datanode's disk volumes. The second exists only if the datanodes use loop devices.
const VOLUMES: [&str; 2] = ["volume", "volume2"];

/// Settings that make the cluster detect failures and repair replicas quickly.
const SETTINGS: [&str; 12] = [
    "scm.heartbeat=200ms",
    "scm.stale_after=1s",
    "scm.dead_after=3s",
    "scm.replication_interval=300ms",
    // Otherwise only handshakes would pass through the links that the test partitions.
    "datanode.local=false",
    "datanode.scan_bandwidth=1GiB",
    "datanode.scan_interval=1s",
    "datanode.metadata_scan_interval=1s",
    "datanode.disk_timeout=10s",
    // Pack the small keys of erasure-coded buckets as soon as their containers close.
    "scm.pack_after=0s",
    "om.grant_ttl=60s",
    "om.read_token_ttl=10s",
];

/// Time after the end of the load by which all uncommitted and unreferenced blocks have been deleted.
const CLEANUP_DELAY: Duration = Duration::from_secs(80);

/// A test that injects datanode faults under load.
#[derive(Clone, Debug)]
pub struct DatanodeFaults {
    /// How long to inject faults. The test runs longer if needed to inject every kind of fault once.
    pub duration: Duration,
    /// Seed for the faults and the load.
    pub seed: u64,
    /// The bucket's replication, such as `THREE` or `rs-3-2-1024k`.
    pub replication: String,
    /// Number of datanodes, at least as many as the replication needs. Without spares, erasure-coded writes wait while
    /// a datanode is down.
    pub datanodes: u32,
    /// Container size in MiB. A smaller size produces more containers.
    pub container_mib: u32,
    /// Whether each datanode gets two small disks, which also fail. Requires [`Disk::is_supported`].
    pub disks: bool,
}

/// A fault injected into one datanode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    /// Kills the datanode with SIGKILL and restarts it, either before or after the SCM declares it dead.
    Kill,
    /// Pauses the datanode for a similar time.
    Pause,
    /// Delays the datanode's requests or its responses for a similar time.
    Partition,
    /// Flips bits in the datanode's segments.
    Corrupt,
    /// Restarts the datanode with empty disks, so that it registers as a new datanode.
    Wipe,
    /// Fills one of the datanode's disks temporarily.
    FillDisk,
    /// Makes one disk read-only or unreadable until the datanode restarts.
    FailDisk,
    /// Blocks writes to one disk until the datanode marks it as failed. The disk then returns by itself.
    HangDisk,
}

const FAULTS: [Fault; 6] = [Fault::Kill, Fault::Partition, Fault::Corrupt, Fault::Pause, Fault::Wipe, Fault::Kill];
const DISK_FAULTS: [Fault; 3] = [Fault::FailDisk, Fault::FillDisk, Fault::HangDisk];

/// The address that datanodes advertise to clients and to each other. A [`Link`] forwards from here to each datanode's
/// listener.
const ADVERTISED_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

/// Each datanode's disks, by role name.
type Disks = BTreeMap<String, Vec<Disk>>;
/// The link in front of each datanode, by role name.
type Links = BTreeMap<String, Link>;

impl DatanodeFaults {
    /// Runs the test.
    ///
    /// # Panics
    /// If a request fails, an acknowledged change is lost, or a container is not repaired.
    pub fn run(&self) {
        let set = SETTINGS.map(str::to_owned).to_vec();
        let volumes = format!("dev.volumes={}", if self.disks { 2 } else { 1 });
        let size = format!("scm.container_size={}MiB", self.container_mib);
        let set = [set, vec![volumes, size, format!("datanode.host={ADVERTISED_IP}")]].concat();
        let mut cluster = Cluster::start(Options { datanodes: self.datanodes, set, ..Options::processes() });
        let disks = if self.disks { self.mount_disks(&mut cluster) } else { Disks::new() };
        let links = create_links(&cluster);
        let replication = ["--replication", &self.replication];
        run(cluster.ozone(&["sh", "bucket", "create", "/s3v/load", "--inline", "never"]).args(replication));
        let load = Load::start(&cluster, "load", self.seed, true);
        load.wait_for_acks(200);
        let mut rng = Random(self.seed);
        let (started, mut count, mut last_data_loss) = (Instant::now(), 0, None);
        let faults = [&FAULTS[..], if self.disks { &DISK_FAULTS } else { &[] }].concat();
        let mut round = Vec::new();
        while (started.elapsed() < self.duration || count < faults.len()) && !load.has_ended() {
            if round.is_empty() {
                round.clone_from(&faults);
            }
            let fault = round.swap_remove(rng.below(round.len() as u64) as usize);
            let role = format!("dn{}", 1 + rng.below(self.datanodes.into()));
            if matches!(fault, Fault::Corrupt | Fault::Wipe | Fault::FailDisk | Fault::HangDisk) {
                self.wait_for_full_redundancy(&cluster, last_data_loss);
                last_data_loss = Some(fault);
            }
            eprintln!("{:5.1} s: {fault:?} {role}", started.elapsed().as_secs_f32());
            let disks = disks.get(&role).map_or(&[][..], Vec::as_slice);
            inject(fault, &mut cluster, &role, disks, &links[&role], &mut rng);
            count += 1;
            load.wait_for_acks(20);
        }
        eprintln!("{count} faults: {}", load.finish());
        let ended = Instant::now();
        self.wait_for_repair(&cluster);
        eprintln!("{}", Load::verify(&cluster, "load"));
        assert_usage_matches_listing(&cluster);
        std::thread::sleep(CLEANUP_DELAY.saturating_sub(ended.elapsed()));
        self.check_index_rebuild(&mut cluster);
        eprintln!("{}", Load::verify(&cluster, "load"));
        assert_no_leaked_blocks(&cluster);
    }

    /// Deletes every datanode's block indexes, and checks that the rebuilt indexes describe the same replicas.
    #[expect(clippy::disallowed_methods, reason = "the test modifies the files of another process")]
    fn check_index_rebuild(&self, cluster: &mut Cluster) {
        run(&mut cluster.ozone(&["admin", "replicationmanager", "stop"]));
        let before = closed_replicas(cluster);
        for role in (1..=self.datanodes).map(|n| format!("dn{n}")) {
            let restart = cluster.kill_role(&role);
            let indexes = VOLUMES.map(|volume| cluster.data().join(&role).join(volume).join("index"));
            for index in indexes.iter().filter(|index| index.exists()) {
                std::fs::remove_dir_all(index).expect("failed to remove the index");
            }
            cluster.spawn_role(&role, restart);
        }
        let mut last_logged = Instant::now();
        wait_until(REPAIR_TIMEOUT, "datanodes report the same replicas as before", || {
            let now = closed_replicas(cluster);
            let has_changed = |(id, replicas): &(&u64, &Replicas)| {
                // Some containers were deleted or repacked in the meantime.
                let Some(now) = now.get(*id) else { return false };
                // Rebuilding the index may reveal corruption that no read had detected.
                replicas.iter().any(|(node, old)| now.get(node).is_none_or(|new| new != old && new != "UNHEALTHY"))
            };
            let changed: Vec<_> = before.iter().filter(has_changed).collect();
            if last_logged.elapsed() > REPAIR_TIMEOUT / 4 {
                let now = changed.iter().map(|(id, _)| now.get(*id)).collect::<Vec<_>>();
                eprintln!("still waiting for {} containers; expected {changed:?}, found {now:?}", before.len());
                last_logged = Instant::now();
            }
            changed.is_empty().then_some(())
        });
        run(&mut cluster.ozone(&["admin", "replicationmanager", "start"]));
    }

    fn mount_disks(&self, cluster: &mut Cluster) -> Disks {
        run(&mut cluster.dev("stop"));
        let disks_of = |role: String| {
            let disk = |volume: &str| {
                let image = cluster.scratch().join(format!("{role}-{volume}.img"));
                Disk::mount_at(&cluster.data().join(&role).join(volume), image, DISK_BYTES)
            };
            let disks = VOLUMES.map(disk).into();
            (role, disks)
        };
        let disks = (1..=self.datanodes).map(|n| disks_of(format!("dn{n}"))).collect();
        cluster.launch();
        disks
    }

    /// Waits until all data written so far is fully replicated, so that the next destructive fault cannot destroy the
    /// last replica. Closes the containers, waits for the scanners if the previous fault was corruption, and waits for
    /// repair.
    fn wait_for_full_redundancy(&self, cluster: &Cluster, last_data_loss: Option<Fault>) {
        let active = || -> Vec<u64> {
            let all = query_json(cluster, &["admin", "container", "list", "-a"]);
            let is_active = |container: &&Value| container["state"] == "OPEN" || container["state"] == "CLOSING";
            let active = all.as_array().expect("expected a JSON array").iter().filter(is_active);
            active.filter_map(|container| container["containerID"].as_u64()).collect()
        };
        let to_close = active();
        let ids: Vec<String> = to_close.iter().map(u64::to_string).collect();
        if !ids.is_empty() {
            run(cluster.ozone(&["admin", "container", "close"]).args(ids));
        }
        wait_until(REPAIR_TIMEOUT, "the containers are closed", || {
            let remaining = active();
            to_close.iter().all(|id| !remaining.contains(id)).then_some(())
        });
        // Wait for three scans: the one in progress, one complete scan, and one during which its findings are reported.
        for _ in 0..if last_data_loss == Some(Fault::Corrupt) { 3 } else { 0 } {
            let before = self.scan_start_times(cluster);
            wait_until_ok(REPAIR_TIMEOUT, "every disk starts a new scan", || {
                let now = self.scan_start_times(cluster);
                let unchanged = before.iter().find(|(path, start)| now.get(*path) == Some(start));
                unchanged.map_or(Ok(()), |(path, _)| Err(format!("{} has not changed", path.display())))
            });
        }
        self.wait_for_repair(cluster);
    }

    /// Returns the start time of each disk volume's current scan.
    fn scan_start_times(&self, cluster: &Cluster) -> BTreeMap<PathBuf, String> {
        let state_files = (1..=self.datanodes)
            .flat_map(|n| VOLUMES.map(|volume| cluster.data().join(format!("dn{n}/{volume}/scanned"))));
        let read_start_time = |path: PathBuf| {
            let content = std::fs::read_to_string(&path).ok()?;
            Some((path, content.split(' ').next()?.to_owned()))
        };
        state_files.filter_map(read_start_time).collect()
    }

    /// Waits until all datanodes are healthy and every closed container has the right number of identical replicas.
    fn wait_for_repair(&self, cluster: &Cluster) {
        let mut last_logged = Instant::now();
        let is_repaired = || {
            let report = query_json(cluster, &["admin", "container", "report"]);
            let healthy = query_json(cluster, &["admin", "datanode", "list", "--health", "healthy"]);
            let bad = ["MISSING", "UNHEALTHY", "UNDER_REPLICATED", "OVER_REPLICATED"];
            let has_problems = bad.iter().any(|health| report["stats"][health] != 0);
            let all_healthy = healthy.as_array().is_some_and(|nodes| nodes.len() == self.datanodes as usize);
            if last_logged.elapsed() > REPAIR_TIMEOUT / 4 {
                eprintln!("still waiting for repair: {report}; healthy datanodes out of {}: {healthy}", self.datanodes);
                for container in report["worst"].as_array().into_iter().flatten().take(3) {
                    eprintln!(
                        "{}",
                        query_json(cluster, &["admin", "container", "info", &container["containerID"].to_string()])
                    );
                }
                last_logged = Instant::now();
            }
            (!has_problems && all_healthy && report["copying"] == 0).then_some(())
        };
        wait_until(REPAIR_TIMEOUT, "all containers are repaired", is_repaired);
    }
}

/// A container's replicas by datanode. Each value is the block count, size and digest, or `UNHEALTHY`.
type Replicas = BTreeMap<String, String>;

/// Returns the replicas of all closed containers, by container ID.
fn closed_replicas(cluster: &Cluster) -> BTreeMap<u64, Replicas> {
    let all = query_json(cluster, &["admin", "container", "list", "-a"]);
    let closed = all.as_array().into_iter().flatten().filter(|container| container["state"] == "CLOSED");
    let summarize = |replica: &Value| {
        let content = ["numberOfBlocks", "usedBytes", "digest"].map(|part| replica[part].to_string()).join(" ");
        let is_unhealthy = replica["state"] == "UNHEALTHY";
        (replica["datanode"].to_string(), if is_unhealthy { "UNHEALTHY".to_owned() } else { content })
    };
    let replicas = |container: &Value| container["replicas"].as_array().into_iter().flatten().map(summarize).collect();
    closed.filter_map(|container| Some((container["containerID"].as_u64()?, replicas(container)))).collect()
}

/// Asserts that the OM's usage counters for the bucket match a listing of its keys.
fn assert_usage_matches_listing(cluster: &Cluster) {
    let bucket = query_json(cluster, &["sh", "bucket", "info", "/s3v/load"]);
    let keys = query_json(cluster, &["sh", "key", "list", "-a", "/s3v/load"]);
    let keys = keys.as_array().expect("expected a JSON array");
    let bytes: u64 = keys.iter().filter_map(|key| key["dataSize"].as_u64()).sum();
    let counted = (bucket["usedNamespace"].as_u64(), bucket["dataSize"].as_u64());
    assert_eq!(
        counted,
        (Some(keys.len() as u64), Some(bytes)),
        "the key and byte counts do not match the listing: {bucket}"
    );
}

/// Deletes all keys, and asserts that no datanode holds a block once the unused grants have expired.
fn assert_no_leaked_blocks(cluster: &Cluster) {
    run(&mut cluster.ozone(&["sh", "bucket", "delete", "-r", "--yes", "/s3v/load"]));
    let mut last_logged = Instant::now();
    wait_until(2 * REPAIR_TIMEOUT, "no datanode has a block", || {
        let all = query_json(cluster, &["admin", "container", "list", "-a"]);
        let has_blocks = |container: &&Value| {
            container["replicas"].as_array().into_iter().flatten().any(|replica| replica["numberOfBlocks"] != 0)
        };
        let remaining: Vec<&Value> = all.as_array()?.iter().filter(has_blocks).collect();
        if last_logged.elapsed() > REPAIR_TIMEOUT {
            eprintln!("still waiting for blocks to be deleted: {remaining:?}");
            last_logged = Instant::now();
        }
        remaining.is_empty().then_some(())
    });
}

/// Runs an `ozone` command with `--json` and returns its output, or `Null` if the command fails.
fn query_json(cluster: &Cluster, line: &[&str]) -> Value {
    let output = cluster.ozone(&[line, &["--json"]].concat()).output().expect("failed to run ozone");
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

/// Returns whether the SCM knows of a failed disk volume on the datanode.
fn has_failed_volume(cluster: &Cluster, role: &str) -> bool {
    let port = cluster.roles().iter().find(|info| info.name == role).map(|info| info.address.clone());
    let port = port.and_then(|address| Some(address.parse::<SocketAddr>().ok()?.port()));
    let nodes = query_json(cluster, &["admin", "datanode", "list"]);
    let mut matching =
        nodes.as_array().into_iter().flatten().filter(|node| node["port"].as_u64() == port.map(u64::from));
    matching.any(|node| node["volumes"].as_array().into_iter().flatten().any(|volume| volume["failed"] == true))
}

fn create_links(cluster: &Cluster) -> Links {
    let datanodes = cluster.roles().into_iter().filter(|role| role.name.starts_with("dn"));
    let link = |role: RoleInfo| {
        let listen_address: SocketAddr = role.address.parse().expect("expected a socket address");
        (role.name, Link::new(SocketAddr::new(ADVERTISED_IP, listen_address.port()), listen_address))
    };
    datanodes.map(link).collect()
}

#[expect(clippy::disallowed_methods, reason = "the test modifies the files of another process")]
fn inject(fault: Fault, cluster: &mut Cluster, role: &str, disks: &[Disk], link: &Link, rng: &mut Random) {
    let downtime = Duration::from_millis(rng.below(5_000));
    match fault {
        Fault::Kill => {
            let restart = cluster.kill_role(role);
            std::thread::sleep(downtime);
            cluster.spawn_role(role, restart);
        }
        Fault::Pause => {
            cluster.pause_role(role);
            std::thread::sleep(downtime);
            cluster.resume_role(role);
        }
        Fault::Partition => {
            link.partition(if rng.below(2) == 0 { End::Client } else { End::Server });
            std::thread::sleep(downtime);
            link.heal();
        }
        Fault::Corrupt => corrupt_segments(&cluster.data().join(role), rng),
        Fault::Wipe => {
            let restart = cluster.kill_role(role);
            disks.iter().for_each(Disk::replace);
            for entry in std::fs::read_dir(cluster.data().join(role)).expect("failed to list the datanode's directory")
            {
                let path = entry.expect("failed to read a directory entry").path();
                if disks.iter().all(|disk| disk.path() != path) {
                    let removed =
                        if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
                    removed.expect("failed to wipe the datanode's directory");
                }
            }
            cluster.spawn_role(role, restart);
            // Wait for initialization, because the datanode correctly rejects a new disk that is already full.
            let is_volume = |disk: &Disk| disk.path().join("index").exists();
            wait_until(REPAIR_TIMEOUT, "the new disks are initialized", || disks.iter().all(is_volume).then_some(()));
        }
        Fault::FillDisk => {
            let free_space = disks[rng.below(2) as usize].fill();
            std::thread::sleep(downtime);
            free_space();
        }
        Fault::HangDisk => {
            let unfreeze = disks[rng.below(2) as usize].hang();
            wait_until(REPAIR_TIMEOUT, "the hung disk is marked as failed", || {
                has_failed_volume(cluster, role).then_some(())
            });
            unfreeze();
            wait_until(REPAIR_TIMEOUT, "the disk returns", || (!has_failed_volume(cluster, role)).then_some(()));
        }
        Fault::FailDisk => {
            let disk = &disks[rng.below(2) as usize];
            if rng.below(2) == 0 {
                disk.cut_power()
            } else {
                disk.make_read_only()
            }
            std::thread::sleep(downtime);
            let restart = cluster.kill_role(role);
            disk.restore();
            cluster.spawn_role(role, restart);
        }
    }
}

/// Flips one random bit in some of a datanode's segments.
#[expect(clippy::disallowed_methods, reason = "the test modifies the files of another process")]
fn corrupt_segments(directory: &Path, rng: &mut Random) {
    use std::os::unix::fs::FileExt;
    let is_segment =
        |path: &PathBuf| path.extension().is_some_and(|extension| extension == "bulk" || extension == "small");
    for path in files(directory).into_iter().filter(is_segment) {
        // The datanode may have just deleted or compacted the segment.
        let Ok(file) = std::fs::File::options().read(true).write(true).open(&path) else { continue };
        let length = file.metadata().map_or(0, |file| file.len());
        if length == 0 || rng.below(4) != 0 {
            continue;
        }
        let (offset, mut byte) = (rng.below(length), [0]);
        file.read_exact_at(&mut byte, offset).expect("failed to read the segment");
        file.write_all_at(&[byte[0] ^ 1 << rng.below(8)], offset).expect("failed to corrupt the segment");
    }
}
