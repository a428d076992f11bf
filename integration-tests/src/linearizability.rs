//! Linearizability test: kills and pauses managers while clients contend for keys, then passes the clients' history to
//! an independent checker.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::clients::{python, run};
use crate::cluster::{Cluster, Options};
use crate::load::Load;
use crate::managers::Group;
use crate::program::root;
use crate::random::Random;
use crate::wait::eventually;

/// A test that injects a sequence of faults into three OMs and three SCMs while clients contend for a few keys.
#[derive(Clone, Debug)]
pub struct LinearizabilityTest {
    /// How long to inject faults.
    pub duration: Duration,
    /// Minimum time between the starts of two faults.
    pub interval: Duration,
    /// Seed for the faults and the clients' operations.
    pub seed: u64,
}

/// A fault injected into a group. Each fault is undone before the next one starts.
#[derive(Clone, Copy, Debug)]
enum Fault {
    KillLeader,
    KillFollower,
    KillAll,
    /// Pauses the leader until another member takes over. The old leader then resumes, still believing that it leads.
    PauseLeader,
    /// Like `PauseLeader`, but also kills the new leader, so that the quorum needs the old leader.
    PauseLeaderKillSuccessor,
    /// Pauses random members for about one election timeout each, so that leadership changes repeatedly and leases
    /// expire.
    RandomPauses,
}

const FAULTS: [Fault; 6] = [
    Fault::KillLeader,
    Fault::PauseLeader,
    Fault::KillAll,
    Fault::RandomPauses,
    Fault::PauseLeaderKillSuccessor,
    Fault::KillFollower,
];

impl LinearizabilityTest {
    /// Runs the test and checks the history.
    ///
    /// # Panics
    /// If the history is not linearizable, a response is invalid for S3, the cluster does not recover, or its members
    /// diverge. The history, its visualizations and the logs are then kept, and their location is printed.
    pub fn run(&self) {
        let mut cluster = Cluster::start(Options { oms: 3, scms: 3, ..Options::processes() });
        let artifacts = FailureArtifacts::new(&cluster);
        // One bucket stores small values inline in the OM, and the other stores them on datanodes.
        for (bucket, inline) in [("inline", "always"), ("blocks", "never")] {
            run(&mut cluster.ozone(&["sh", "bucket", "create", &format!("/s3v/{bucket}"), "--inline", inline]));
        }
        let history = artifacts.path().join("history.jsonl");
        // Use two gateways, because they may disagree about the leader.
        let endpoints = [cluster.endpoint().to_owned(), start_second_gateway(&mut cluster)];
        let mut client = python(&cluster, "colliding_load.py");
        client.arg("--history").arg(&history).args(["--seed", &self.seed.to_string()]);
        client.args(["--bucket", "inline", "blocks", "--endpoint"]).args(&endpoints);
        let mut load = Load::spawn(client);
        load.wait_for_acks(100);

        let mut rng = Random(self.seed);
        let (started, mut faults) = (Instant::now(), 0);
        // Cycle through the faults, so that even a short run includes all of them. Targets and durations are random.
        for fault in FAULTS.iter().cycle() {
            let fault_started = Instant::now();
            if started.elapsed() >= self.duration || load.has_ended() {
                break;
            }
            let group = if rng.below(4) == 0 { Group::Scm } else { Group::Om };
            fault.inject(group, &mut cluster, &mut load, &mut rng);
            eventually("the group has a leader", || group.leader(&cluster));
            load.wait_for_acks(50);
            faults += 1;
            std::thread::sleep(self.interval.saturating_sub(fault_started.elapsed()));
        }
        let summary = load.finish();
        let verdict = check_history(&history);
        eprintln!("{faults} faults, {summary}\n{verdict}");
        Group::Om.wait_for_convergence(&cluster);
        Group::Scm.wait_for_convergence(&cluster);
    }
}

impl Fault {
    fn inject(self, group: Group, cluster: &mut Cluster, load: &mut Load, rng: &mut Random) {
        let leader = eventually("the group has a leader", || group.leader(cluster));
        let members = group.members(cluster);
        let followers: Vec<&String> = members.iter().filter(|member| **member != leader).collect();
        let downtime = Duration::from_millis(rng.below(2000));
        let pause = Duration::from_millis(1000 + rng.below(4000));
        let kill = |cluster: &mut Cluster, load: &mut Load, victims: &[&String]| {
            load.send_line(&format!("fault kill -9 of {victims:?}"));
            // Pause all victims first so that they fail simultaneously, because each kill waits for its process to
            // exit.
            victims.iter().for_each(|victim| cluster.pause_role(victim));
            let dead: Vec<_> = victims.iter().map(|victim| (*victim, cluster.kill_role(victim))).collect();
            std::thread::sleep(downtime);
            for (victim, restart) in dead {
                load.send_line(&format!("fault start of {victim}"));
                cluster.spawn_role(victim, restart);
            }
        };
        match self {
            Self::KillLeader => kill(cluster, load, &[&leader]),
            Self::KillFollower => kill(cluster, load, &[followers[rng.below(followers.len() as u64) as usize]]),
            Self::KillAll => kill(cluster, load, &members.iter().collect::<Vec<_>>()),
            Self::RandomPauses => {
                for _ in 0..6 {
                    let member = &members[rng.below(members.len() as u64) as usize];
                    let pause = Duration::from_millis(50 + rng.below(1000));
                    load.send_line(&format!("fault SIGSTOP of {member} for {pause:?}"));
                    cluster.pause_role(member);
                    std::thread::sleep(pause);
                    cluster.resume_role(member);
                }
            }
            Self::PauseLeader | Self::PauseLeaderKillSuccessor => {
                load.send_line(&format!("fault SIGSTOP of {leader}"));
                cluster.pause_role(&leader);
                std::thread::sleep(pause);
                if matches!(self, Self::PauseLeaderKillSuccessor) {
                    let successor = eventually("a new leader is elected", || {
                        group.leader(cluster).filter(|current| *current != leader)
                    });
                    load.send_line(&format!("fault kill -9 of {successor}"));
                    let restart = cluster.kill_role(&successor);
                    load.send_line(&format!("fault SIGCONT of {leader}"));
                    cluster.resume_role(&leader);
                    std::thread::sleep(downtime);
                    load.send_line(&format!("fault start of {successor}"));
                    cluster.spawn_role(&successor, restart);
                } else {
                    load.send_line(&format!("fault SIGCONT of {leader}"));
                    cluster.resume_role(&leader);
                }
            }
        }
    }
}

/// Checks a history with the Go program in `integration-tests/judge`, and returns its summary.
///
/// # Panics
/// If the history is not linearizable. The message includes the checker's output.
pub fn check_history(history: &Path) -> String {
    run(go().args(["run", ".", "-limit", "60s"]).arg(history)).trim().to_owned()
}

/// Returns a `go` command that runs in the checker's directory. Go downloads the checker's dependency once and caches
/// it.
pub fn go() -> Command {
    let mut command = Command::new("go");
    command
        .current_dir(root().join("integration-tests/judge"))
        .env("GOTOOLCHAIN", "local")
        .env("GOFLAGS", "-mod=readonly -buildvcs=false");
    command
}

/// Starts a second S3 gateway and returns its endpoint.
fn start_second_gateway(cluster: &mut Cluster) -> String {
    let port = || {
        TcpListener::bind("127.0.0.1:0")
            .and_then(|socket| socket.local_addr())
            .expect("failed to find a free port")
            .port()
    };
    let address = format!("127.0.0.1:{}", port());
    let log = cluster.data().join("log/s3g2");
    let mut command = cluster.command_of("s3g");
    for setting in [
        format!("s3.bind={address}"),
        "s3.tls_bind=127.0.0.1:0".to_owned(),
        format!("s3.http_bind=127.0.0.1:{}", port()),
        format!("telemetry.log_file={}.log", log.display()),
        format!("telemetry.audit_file={}-audit.log", log.display()),
    ] {
        command.arg("--set").arg(setting);
    }
    cluster.spawn_role("s3g2", command);
    eventually("the second gateway listens", || std::net::TcpStream::connect(&address).ok());
    format!("http://{address}")
}

/// A temporary directory for the history. If the test panics, the directory is kept and the cluster's logs are copied
/// into it.
struct FailureArtifacts {
    temp_dir: Option<TempDir>,
    logs: PathBuf,
}

impl FailureArtifacts {
    /// Creates the directory. The result must be dropped before the cluster, which deletes the logs.
    fn new(cluster: &Cluster) -> Self {
        let temp_dir = tempfile::Builder::new()
            .prefix("ozone-history-")
            .tempdir()
            .expect("failed to create a temporary directory");
        Self { temp_dir: Some(temp_dir), logs: cluster.data().join("log") }
    }

    fn path(&self) -> &Path {
        self.temp_dir.as_ref().expect("the directory should exist until drop").path()
    }
}

impl Drop for FailureArtifacts {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(temp_dir) = self.temp_dir.take()
        {
            let path = temp_dir.keep();
            // `cp` prints its own errors, and nothing more can be done about them here.
            let _status = Command::new("cp").arg("-r").arg(&self.logs).arg(&path).status();
            eprintln!("history and logs are kept in {}", path.display());
        }
    }
}
