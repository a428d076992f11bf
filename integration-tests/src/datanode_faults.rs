//! Fault injection for datanodes: kills, pauses, partitions, disk loss and corruption under a load that must see no
//! errors. At the end, all data must be readable and fully replicated.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::clients::run;
use crate::cluster::{Cluster, Options, RoleAt};
use crate::disks::Disk;
use crate::link::{End, Link};
use crate::load::Load;
use crate::random::Random;
use crate::wait::{within, within_or_why};

/// LIMIT: maximum time for replicas to be repaired and for killed datanodes to become ready.
const HEALING_MAX: Duration = Duration::from_secs(120);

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
const SETTLED_AFTER: Duration = Duration::from_secs(80);

/// A test that injects datanode faults under load.
#[derive(Clone, Debug)]
pub struct DatanodeFaults {
    /// How long to inject faults. The test runs longer if needed to inject every kind of fault once.
    pub time: Duration,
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
    Cut,
    /// Flips bits in the datanode's segments.
    Rot,
    /// Restarts the datanode with empty disks, so that it registers as a new datanode.
    Wipe,
    /// Fills one of the datanode's disks temporarily.
    Fill,
    /// Makes one disk read-only or unreadable until the datanode restarts.
    Break,
    /// Blocks writes to one disk until the datanode marks it as failed. The disk works again after a restart.
    Hang,
}

const FAULTS: [Fault; 6] = [Fault::Kill, Fault::Cut, Fault::Rot, Fault::Pause, Fault::Wipe, Fault::Kill];
const FAULTS_OF_DISKS: [Fault; 3] = [Fault::Break, Fault::Fill, Fault::Hang];

/// The address that datanodes advertise to clients and to each other. A [`Link`] forwards from here to each datanode's
/// listener.
const REACHED_AT: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

/// Each datanode's disks, by role name.
type Disks = BTreeMap<String, Vec<Disk>>;
/// The link in front of each datanode, by role name.
type Links = BTreeMap<String, Link>;

impl DatanodeFaults {
    /// Runs the test.
    ///
    /// # Panics
    /// If a request fails despite the client's retries, an acknowledged change is lost, or a container is not repaired.
    pub fn run(&self) {
        let set = SETTINGS.map(str::to_owned).to_vec();
        let volumes = format!("dev.volumes={}", if self.disks { 2 } else { 1 });
        let size = format!("scm.container_size={}MiB", self.container_mib);
        let set = [set, vec![volumes, size, format!("datanode.host={REACHED_AT}")]].concat();
        let mut cluster = Cluster::start(Options { datanodes: self.datanodes, set, ..Options::processes() });
        let disks = if self.disks { self.disks(&mut cluster) } else { Disks::new() };
        let links = links(&cluster);
        let replication = ["--replication", &self.replication];
        run(cluster.ozone(&["sh", "bucket", "create", "/s3v/load", "--inline", "never"]).args(replication));
        let load = Load::start(&cluster, "load", self.seed, true);
        load.progress(200);
        let mut random = Random(self.seed);
        let (started, mut count, mut last) = (Instant::now(), 0, None);
        let faults = [&FAULTS[..], if self.disks { &FAULTS_OF_DISKS } else { &[] }].concat();
        let mut round = Vec::new();
        while (started.elapsed() < self.time || count < faults.len()) && !load.has_ended() {
            if round.is_empty() {
                round.clone_from(&faults);
            }
            let fault = round.swap_remove(random.below(round.len() as u64) as usize);
            let role = format!("dn{}", 1 + random.below(self.datanodes.into()));
            if matches!(fault, Fault::Rot | Fault::Wipe | Fault::Break | Fault::Hang) {
                self.settled(&cluster, last);
                last = Some(fault);
            }
            eprintln!("{:5.1} s: {fault:?} {role}", started.elapsed().as_secs_f32());
            let disks = disks.get(&role).map_or(&[][..], Vec::as_slice);
            happen(fault, &mut cluster, &role, disks, &links[&role], &mut random);
            count += 1;
            load.progress(20);
        }
        eprintln!("{count} faults: {}", load.end());
        let ended = Instant::now();
        self.healed(&cluster);
        eprintln!("{}", Load::verify(&cluster, "load"));
        are_counted(&cluster);
        std::thread::sleep(SETTLED_AFTER.saturating_sub(ended.elapsed()));
        self.indexes_are_made_anew(&mut cluster);
        eprintln!("{}", Load::verify(&cluster, "load"));
        leaves_nothing(&cluster);
    }

    /// Deletes every datanode's block indexes, and checks that the rebuilt indexes describe the same replicas.
    #[expect(clippy::disallowed_methods, reason = "the test modifies the files of another process")]
    fn indexes_are_made_anew(&self, cluster: &mut Cluster) {
        run(&mut cluster.ozone(&["admin", "replicationmanager", "stop"]));
        let before = replicas(cluster);
        for role in (1..=self.datanodes).map(|n| format!("dn{n}")) {
            let again = cluster.kill_role(&role);
            let indexes = VOLUMES.map(|volume| cluster.data().join(&role).join(volume).join("index"));
            for index in indexes.iter().filter(|index| index.exists()) {
                std::fs::remove_dir_all(index).expect("failed to remove the index");
            }
            cluster.revive(&role, again);
        }
        let mut told = Instant::now();
        within(HEALING_MAX, "datanodes report the same replicas as before", || {
            let now = replicas(cluster);
            let is_other = |(id, replicas): &(&u64, &Replicas)| {
                // Some containers were deleted or repacked in the meantime.
                let Some(now) = now.get(*id) else { return false };
                // Rebuilding the index may reveal corruption that no read had detected.
                replicas.iter().any(|(node, had)| now.get(node).is_none_or(|has| has != had && has != "UNHEALTHY"))
            };
            let other: Vec<_> = before.iter().filter(is_other).collect();
            if told.elapsed() > HEALING_MAX / 4 {
                let now = other.iter().map(|(id, _)| now.get(*id)).collect::<Vec<_>>();
                eprintln!("still waiting for {} containers; expected {other:?}, found {now:?}", before.len());
                told = Instant::now();
            }
            other.is_empty().then_some(())
        });
        run(&mut cluster.ozone(&["admin", "replicationmanager", "start"]));
    }

    fn disks(&self, cluster: &mut Cluster) -> Disks {
        run(&mut cluster.dev("stop"));
        let of = |role: String| {
            let disk = |volume: &str| {
                let image = cluster.scratch().join(format!("{role}-{volume}.img"));
                Disk::under(&cluster.data().join(&role).join(volume), image, DISK_BYTES)
            };
            let disks = VOLUMES.map(disk).into();
            (role, disks)
        };
        let disks = (1..=self.datanodes).map(|n| of(format!("dn{n}"))).collect();
        cluster.start_again();
        disks
    }

    /// Waits until all data written so far is fully replicated, so that the next destructive fault cannot destroy the
    /// last replica. Closes the containers, waits for the scanners if the previous fault was corruption, and waits for
    /// repair.
    fn settled(&self, cluster: &Cluster, last: Option<Fault>) {
        let active = || -> Vec<u64> {
            let all = ask(cluster, &["admin", "container", "list", "-a"]);
            let is_active = |container: &&Value| container["state"] == "OPEN" || container["state"] == "CLOSING";
            let active = all.as_array().expect("expected a JSON array").iter().filter(is_active);
            active.filter_map(|container| container["containerID"].as_u64()).collect()
        };
        let concerned = active();
        let ids: Vec<String> = concerned.iter().map(u64::to_string).collect();
        if !ids.is_empty() {
            run(cluster.ozone(&["admin", "container", "close"]).args(ids));
        }
        within(HEALING_MAX, "the containers are closed", || {
            let left = active();
            concerned.iter().all(|id| !left.contains(id)).then_some(())
        });
        // Wait for three scans: the one in progress, one complete scan, and one during which its findings are reported.
        for _ in 0..if last == Some(Fault::Rot) { 3 } else { 0 } {
            let before = self.scans(cluster);
            within_or_why(HEALING_MAX, "every disk starts a new scan", || {
                let now = self.scans(cluster);
                let still = before.iter().find(|(note, turn)| now.get(*note) == Some(turn));
                still.map_or(Ok(()), |(note, _)| Err(format!("{} has not changed", note.display())))
            });
        }
        self.healed(cluster);
    }

    /// Returns the start time of each disk volume's current scan.
    fn scans(&self, cluster: &Cluster) -> BTreeMap<PathBuf, String> {
        let notes = (1..=self.datanodes)
            .flat_map(|n| VOLUMES.map(|volume| cluster.data().join(format!("dn{n}/{volume}/scanned"))));
        let begun = |path: PathBuf| {
            let note = std::fs::read_to_string(&path).ok()?;
            Some((path, note.split(' ').next()?.to_owned()))
        };
        notes.filter_map(begun).collect()
    }

    /// Waits until all datanodes are healthy and every closed container has the right number of identical replicas.
    fn healed(&self, cluster: &Cluster) {
        let mut told = Instant::now();
        let whole = || {
            let report = ask(cluster, &["admin", "container", "report"]);
            let healthy = ask(cluster, &["admin", "datanode", "list", "--health", "healthy"]);
            let bad = ["MISSING", "UNHEALTHY", "UNDER_REPLICATED", "OVER_REPLICATED"];
            let unwell = bad.iter().any(|health| report["stats"][health] != 0);
            let all_there = healthy.as_array().is_some_and(|nodes| nodes.len() == self.datanodes as usize);
            if told.elapsed() > HEALING_MAX / 4 {
                eprintln!("still waiting for repair: {report}; healthy datanodes out of {}: {healthy}", self.datanodes);
                for container in report["worst"].as_array().into_iter().flatten().take(3) {
                    eprintln!(
                        "{}",
                        ask(cluster, &["admin", "container", "info", &container["containerID"].to_string()])
                    );
                }
                told = Instant::now();
            }
            (!unwell && all_there && report["copying"] == 0).then_some(())
        };
        within(HEALING_MAX, "all containers are repaired", whole);
    }
}

/// A container's replicas by datanode. Each value is the block count, size and digest, or `UNHEALTHY`.
type Replicas = BTreeMap<String, String>;

/// Returns the replicas of all closed containers, by container ID.
fn replicas(cluster: &Cluster) -> BTreeMap<u64, Replicas> {
    let all = ask(cluster, &["admin", "container", "list", "-a"]);
    let closed = all.as_array().into_iter().flatten().filter(|container| container["state"] == "CLOSED");
    let of = |replica: &Value| {
        let content = ["numberOfBlocks", "usedBytes", "digest"].map(|part| replica[part].to_string()).join(" ");
        let is_unhealthy = replica["state"] == "UNHEALTHY";
        (replica["datanode"].to_string(), if is_unhealthy { "UNHEALTHY".to_owned() } else { content })
    };
    let replicas = |container: &Value| container["replicas"].as_array().into_iter().flatten().map(of).collect();
    closed.filter_map(|container| Some((container["containerID"].as_u64()?, replicas(container)))).collect()
}

/// Asserts that the OM's usage counters for the bucket match a listing of its keys.
fn are_counted(cluster: &Cluster) {
    let bucket = ask(cluster, &["sh", "bucket", "info", "/s3v/load"]);
    let keys = ask(cluster, &["sh", "key", "list", "-a", "/s3v/load"]);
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
fn leaves_nothing(cluster: &Cluster) {
    run(&mut cluster.ozone(&["sh", "bucket", "delete", "-r", "--yes", "/s3v/load"]));
    let mut told = Instant::now();
    within(2 * HEALING_MAX, "no datanode has a block", || {
        let all = ask(cluster, &["admin", "container", "list", "-a"]);
        let has_blocks = |container: &&Value| {
            container["replicas"].as_array().into_iter().flatten().any(|replica| replica["numberOfBlocks"] != 0)
        };
        let left: Vec<&Value> = all.as_array()?.iter().filter(has_blocks).collect();
        if told.elapsed() > HEALING_MAX {
            eprintln!("still waiting for blocks to be deleted: {left:?}");
            told = Instant::now();
        }
        left.is_empty().then_some(())
    });
}

/// Runs an `ozone` command with `--json` and returns its output, or `Null` if the command fails.
fn ask(cluster: &Cluster, line: &[&str]) -> Value {
    let output = cluster.ozone(&[line, &["--json"]].concat()).output().expect("failed to run ozone");
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

/// Returns whether the SCM knows of a failed disk volume on the datanode.
fn has_failed_volume(cluster: &Cluster, role: &str) -> bool {
    let port = cluster.roles().iter().find(|at| at.name == role).map(|at| at.address.clone());
    let port = port.and_then(|address| Some(address.parse::<SocketAddr>().ok()?.port()));
    let nodes = ask(cluster, &["admin", "datanode", "list"]);
    let mut here = nodes.as_array().into_iter().flatten().filter(|node| node["port"].as_u64() == port.map(u64::from));
    here.any(|node| node["volumes"].as_array().into_iter().flatten().any(|volume| volume["failed"] == true))
}

fn links(cluster: &Cluster) -> Links {
    let datanodes = cluster.roles().into_iter().filter(|role| role.name.starts_with("dn"));
    let link = |role: RoleAt| {
        let listens: SocketAddr = role.address.parse().expect("expected a socket address");
        (role.name, Link::new(SocketAddr::new(REACHED_AT, listens.port()), listens))
    };
    datanodes.map(link).collect()
}

#[expect(clippy::disallowed_methods, reason = "the test modifies the files of another process")]
fn happen(fault: Fault, cluster: &mut Cluster, role: &str, disks: &[Disk], link: &Link, random: &mut Random) {
    let away = Duration::from_millis(random.below(5_000));
    match fault {
        Fault::Kill => {
            let again = cluster.kill_role(role);
            std::thread::sleep(away);
            cluster.revive(role, again);
        }
        Fault::Pause => {
            cluster.pause_role(role);
            std::thread::sleep(away);
            cluster.resume_role(role);
        }
        Fault::Cut => {
            link.cut(if random.below(2) == 0 { End::Client } else { End::Server });
            std::thread::sleep(away);
            link.heal();
        }
        Fault::Rot => rot(&cluster.data().join(role), random),
        Fault::Wipe => {
            let again = cluster.kill_role(role);
            disks.iter().for_each(Disk::replace);
            for entry in std::fs::read_dir(cluster.data().join(role)).expect("failed to list the datanode's directory")
            {
                let path = entry.expect("failed to read a directory entry").path();
                if disks.iter().all(|disk| disk.path() != path) {
                    let gone = if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
                    gone.expect("failed to wipe the datanode's directory");
                }
            }
            cluster.revive(role, again);
            // Wait for initialization, because the datanode correctly rejects a new disk that is already full.
            let is_volume = |disk: &Disk| disk.path().join("index").exists();
            within(HEALING_MAX, "the new disks are initialized", || disks.iter().all(is_volume).then_some(()));
        }
        Fault::Fill => {
            let give_back = disks[random.below(2) as usize].fill();
            std::thread::sleep(away);
            give_back();
        }
        Fault::Hang => {
            let answer_again = disks[random.below(2) as usize].hang();
            within(HEALING_MAX, "the hung disk is marked as failed", || has_failed_volume(cluster, role).then_some(()));
            answer_again();
            let again = cluster.kill_role(role);
            cluster.revive(role, again);
        }
        Fault::Break => {
            let disk = &disks[random.below(2) as usize];
            if random.below(2) == 0 {
                disk.cut()
            } else {
                disk.go_read_only()
            }
            std::thread::sleep(away);
            let again = cluster.kill_role(role);
            disk.restore();
            cluster.revive(role, again);
        }
    }
}

/// Flips one random bit in some of a datanode's segments.
#[expect(clippy::disallowed_methods, reason = "the test modifies the files of another process")]
fn rot(folder: &Path, random: &mut Random) {
    use std::os::unix::fs::FileExt;
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|end| end == "bulk" || end == "small");
    for path in files(folder).into_iter().filter(is_segment) {
        // The datanode may have just deleted or compacted the segment.
        let Ok(file) = std::fs::File::options().read(true).write(true).open(&path) else { continue };
        let length = file.metadata().map_or(0, |file| file.len());
        if length == 0 || random.below(4) != 0 {
            continue;
        }
        let (at, mut byte) = (random.below(length), [0]);
        file.read_exact_at(&mut byte, at).expect("failed to read the segment");
        file.write_all_at(&[byte[0] ^ 1 << random.below(8)], at).expect("failed to corrupt the segment");
    }
}

/// Returns all files under a directory, recursively.
pub fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}
