//! A cluster of the program under test, in a folder of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::program::program;
use crate::wait::within;

/// LIMIT: for a killed process to be gone, or a started one to serve.
const PATIENCE: Duration = Duration::from_secs(60);

/// What has ports of its own, by the program's flags.
const ROLES: [&str; 11] =
    ["s3", "s3-tls", "s3-http", "hdfs", "webhdfs", "om", "om-http", "scm", "scm-http", "datanode", "datanode-http"];
/// What takes the ports after `hdfs`, by setting.
const BESIDE_HDFS: [&str; 3] = ["fs.ofs_bind", "fs.data_bind", "fs.http_bind"];
/// Members of a role take ports one after the other.
const PORTS_PER_ROLE: u16 = 12;
/// Roles without members, at the start of [`ROLES`]; each takes one port.
const SINGLE_ROLES: u16 = 5;
/// Ports of one cluster: the claim, [`BESIDE_HDFS`], the single roles and the roles with members.
const PORTS_PER_CLUSTER: u16 = 4 + SINGLE_ROLES + (ROLES.len() as u16 - SINGLE_ROLES) * PORTS_PER_ROLE;
/// Ports that neither an outgoing connection nor `ozone dev` picks by itself.
const PORTS: std::ops::Range<u16> = 10_100..16_000;

/// Claims a block of free ports by listening on its first port. While the listener lives, no test of any process takes
/// the block, so a cluster keeps its ports when its roles are down.
fn claim_ports() -> TcpListener {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let blocks = u32::from((PORTS.end - PORTS.start) / PORTS_PER_CLUSTER);
    within(10 * PATIENCE, "a block of ports is free", || {
        let block = std::process::id().wrapping_mul(31).wrapping_add(COUNT.fetch_add(1, Ordering::Relaxed)) % blocks;
        let first = PORTS.start + block as u16 * PORTS_PER_CLUSTER;
        let claim = TcpListener::bind(("127.0.0.1", first)).ok()?;
        // Bound without listening: a child that another thread spawns meanwhile would keep a listener open.
        (first + 1..first + PORTS_PER_CLUSTER).all(|port| hold(&format!("127.0.0.1:{port}")).is_some()).then_some(claim)
    })
}

/// How to start one.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Each role in a process of its own.
    pub processes: bool,
    /// Members of the key-space manager; 0 = the default.
    pub oms: u32,
    /// Members of the container manager; 0 = the default.
    pub scms: u32,
    /// How many datanodes; 0 = the default.
    pub datanodes: u32,
    /// S3 over TLS too.
    pub tls: bool,
    /// Further settings, `section.key=value`.
    pub set: Vec<String>,
}

impl Options {
    /// Each role in a process of its own.
    pub fn processes() -> Self {
        Self { processes: true, ..Self::default() }
    }
}

/// A running cluster. Dropping it kills it and removes its folder; where a test panics its logs are shown first.
pub struct Cluster {
    folder: TempDir,
    /// See [`claim_ports`].
    ports: TcpListener,
    options: Options,
    environment: BTreeMap<String, String>,
    /// Roles that were killed and started again, by name.
    revived: BTreeMap<String, Child>,
    /// Ports of roles that were killed: nobody else may take them meanwhile.
    held: Vec<OwnedFd>,
}

/// A socket that is bound and never listens: the role may bind beside it, and who looks for a free port passes it over.
fn hold(address: &str) -> Option<OwnedFd> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
    let address: SocketAddr = address.parse().ok()?;
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None).ok()?;
    sockopt::set_socket_reuseaddr(&socket, true).ok()?;
    bind(&socket, &address).ok()?;
    Some(socket)
}

/// A role of a cluster.
#[derive(Clone, Debug)]
pub struct RoleAt {
    /// Such as `om`, `om2`, `dn1`.
    pub name: String,
    /// Where its clients reach it.
    pub address: String,
    /// Where its status is.
    pub http: String,
}

impl Cluster {
    /// Starts one on free ports.
    ///
    /// # Panics
    /// Where it does not start.
    pub fn start(options: Options) -> Self {
        let mut cluster = Self::unstarted(options);
        cluster.start_again();
        cluster
    }

    /// Reserves a folder and ports. The caller may fill [`Cluster::data`] before [`Cluster::start_again`].
    ///
    /// # Panics
    /// If no temporary folder can be created.
    pub fn unstarted(options: Options) -> Self {
        let folder = tempfile::Builder::new().prefix("ozone-test-").tempdir().expect("a temporary folder");
        let (environment, revived, held) = Default::default();
        Self { folder, ports: claim_ports(), options, environment, revived, held }
    }

    /// One process with the default number of datanodes.
    pub fn single() -> Self {
        Self::start(Options::default())
    }

    /// Starts it in its folder, after it was stopped or killed; ports and keys stay.
    ///
    /// # Panics
    /// Where it does not start.
    pub fn start_again(&mut self) {
        let output = self.start_command().output().expect("the program runs");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "the cluster does not start: {stderr}\n{}", self.logs());
        self.environment = source(&self.data().join("cluster.env"));
    }

    /// The command that starts it.
    pub fn start_command(&self) -> Command {
        let mut command = Command::new(program());
        command.args(["dev", "--detach", "--data"]).arg(self.data());
        if self.environment.is_empty() || !self.data().exists() {
            command.args(self.port_arguments());
        }
        for (flag, wanted) in [("--processes", self.options.processes), ("--tls", self.options.tls)] {
            if wanted {
                command.arg(flag);
            }
        }
        let Options { oms, scms, datanodes, .. } = self.options;
        for (flag, count) in [("--oms", oms), ("--scms", scms), ("--datanodes", datanodes)] {
            if count > 0 {
                command.arg(flag).arg(count.to_string());
            }
        }
        for setting in &self.options.set {
            command.arg("--set").arg(setting);
        }
        command
    }

    /// The flags that give every role its ports from the claimed block.
    fn port_arguments(&self) -> Vec<String> {
        let mut port = self.ports.local_addr().expect("the claim is bound").port() + 1;
        let mut arguments = Vec::new();
        for setting in BESIDE_HDFS {
            arguments.push(format!("--set={setting}=127.0.0.1:{port}"));
            port += 1;
        }
        for (index, role) in (0..).zip(ROLES) {
            arguments.push(format!("--{role}-port={port}"));
            let (setting, members) = match role {
                "om" => ("om_rpc_binds", self.options.oms),
                "om-http" => ("om_http_binds", self.options.oms),
                "scm" => ("scm_rpc_binds", self.options.scms),
                "scm-http" => ("scm_http_binds", self.options.scms),
                _ => ("", 0),
            };
            if members > 1 {
                let binds: Vec<_> = (1..members).map(|n| format!("127.0.0.1:{}", u32::from(port) + n)).collect();
                arguments.push(format!("--set=dev.{setting}={binds:?}"));
            }
            port += if index < SINGLE_ROLES { 1 } else { PORTS_PER_ROLE };
        }
        arguments
    }

    /// `ozone dev VERB --data DIR`.
    pub fn dev(&self, verb: &str) -> Command {
        let mut command = Command::new(program());
        command.args(["dev", verb, "--data"]).arg(self.data());
        command
    }

    /// The program with its cluster's addresses in the environment.
    pub fn ozone(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(program());
        command.args(arguments).envs(self.environment());
        command
    }

    /// Its folder.
    pub fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// A folder beside it for whatever the test needs.
    pub fn scratch(&self) -> &Path {
        self.folder.path()
    }

    /// What `cluster.env` gives a shell.
    pub fn environment(&self) -> &BTreeMap<String, String> {
        &self.environment
    }

    /// One variable of it.
    ///
    /// # Panics
    /// Where it is absent.
    pub fn variable(&self, name: &str) -> &str {
        self.environment.get(name).unwrap_or_else(|| panic!("cluster.env has no {name}"))
    }

    /// The S3 endpoint.
    pub fn endpoint(&self) -> &str {
        self.variable("OZONE_S3_ENDPOINT")
    }

    /// Role and process, as `OZONE_PIDS` has them.
    ///
    /// # Panics
    /// Where the variable is malformed.
    pub fn pids(&self) -> Vec<(String, u32)> {
        let entry = |entry: &str| {
            let (role, pid) = entry.split_once('=').expect("role=pid");
            (role.to_owned(), pid.parse().expect("a number"))
        };
        self.variable("OZONE_PIDS").split(' ').map(entry).collect()
    }

    /// Every role and its address.
    ///
    /// # Panics
    /// Where the program does not tell.
    pub fn roles(&self) -> Vec<RoleAt> {
        let output = self.dev("status").arg("--json").output().expect("the program runs");
        let roles: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout).expect("JSON");
        let text = |value: &serde_json::Value| value.as_str().expect("text").to_owned();
        let role = |role: &serde_json::Value| RoleAt {
            name: text(&role["role"]),
            address: text(&role["address"]),
            http: text(&role["http_address"]),
        };
        roles.iter().map(role).collect()
    }

    /// The process of a role.
    ///
    /// # Panics
    /// Where there is none.
    pub fn pid(&self, role: &str) -> u32 {
        if let Some(child) = self.revived.get(role) {
            return child.id();
        }
        let pids = self.pids();
        pids.iter().find(|(name, _)| name == role).unwrap_or_else(|| panic!("no {role} in {pids:?}")).1
    }

    /// kill -9 of every process, and waits until they are gone.
    pub fn kill_all(&mut self) {
        let mut roles: BTreeSet<String> = self.pids().into_iter().map(|(role, _)| role).collect();
        roles.extend(self.revived.keys().cloned());
        let pids: Vec<_> = roles.into_iter().map(|role| (self.pid(&role), role)).collect();
        for (pid, _) in &pids {
            kill(*pid);
        }
        for (pid, role) in pids {
            gone(pid);
            self.reap(&role);
        }
    }

    /// The command that a role runs as.
    ///
    /// # Panics
    /// Where it does not run.
    pub fn command_of(&self, role: &str) -> Command {
        let line = std::fs::read(format!("/proc/{}/cmdline", self.pid(role))).expect("it runs");
        let words: Vec<String> = line
            .split(|byte| *byte == 0)
            .filter(|word| !word.is_empty())
            .map(|word| String::from_utf8_lossy(word).into_owned())
            .collect();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).stdin(Stdio::null()).stdout(Stdio::null());
        command
    }

    /// kill -9 of one role's process; returns the command that starts it again.
    ///
    /// # Panics
    /// Where it does not run.
    pub fn kill_role(&mut self, role: &str) -> Command {
        let command = self.command_of(role);
        let (pid, at) = (self.pid(role), self.roles().into_iter().find(|at| at.name == role));
        kill(pid);
        gone(pid);
        self.held.extend(at.into_iter().flat_map(|at| [at.address, at.http]).filter_map(|address| hold(&address)));
        self.reap(role);
        command
    }

    /// SIGSTOP: the role's process stands still, with its connections open, until it is resumed.
    pub fn pause_role(&self, role: &str) {
        signal(self.pid(role), Signal::STOP);
    }

    /// SIGCONT: the role goes on as if no time had passed.
    pub fn resume_role(&self, role: &str) {
        signal(self.pid(role), Signal::CONT);
    }

    /// Starts a killed role again, or one more; it ends with the cluster.
    ///
    /// # Panics
    /// Where the program does not run.
    pub fn revive(&mut self, role: &str, mut command: Command) {
        self.revived.insert(role.to_owned(), command.spawn().expect("the program runs"));
    }

    /// Kills a role that was started with [`Cluster::revive`], unless it has ended by itself.
    pub fn kill_revived(&mut self, role: &str) {
        if let Some(pid) = self.revived.get(role).map(Child::id).filter(|_| self.exit_of(role).is_none()) {
            kill(pid);
        }
        self.reap(role);
    }

    /// Returns how a role that was started with [`Cluster::revive`] has ended; `None` while it runs.
    pub fn exit_of(&mut self, role: &str) -> Option<ExitStatus> {
        self.revived.get_mut(role)?.try_wait().expect("the process is a child")
    }

    fn reap(&mut self, role: &str) {
        if let Some(mut child) = self.revived.remove(role) {
            // It was killed.
            let _ended = child.wait();
        }
    }

    /// Searches all its logs for its own secret key, and for those that a script printed as lines `secret: TEXT`.
    ///
    /// # Panics
    /// Where one is found, or the script told of none.
    pub fn check_logs_keep_secrets(&self, printed: &str) {
        let mut secrets: Vec<&str> = printed.lines().filter_map(|line| line.strip_prefix("secret: ")).collect();
        assert!(!secrets.is_empty(), "the script tells its secrets: {printed}");
        secrets.push(self.variable("AWS_SECRET_ACCESS_KEY"));
        let mut grep = Command::new("grep");
        grep.args(["-raF", "-e"]).arg(secrets.join("\n")).arg(self.data().join("log"));
        let found = grep.output().expect("grep runs");
        // 1 says that everything was read and nothing found.
        assert_eq!(found.status.code(), Some(1), "{found:?}");
    }

    /// Errors in its logs, and their tails.
    pub fn logs(&self) -> String {
        let mut text = String::new();
        let mut paths: Vec<_> = std::fs::read_dir(self.data().join("log"))
            .map(|entries| entries.filter_map(|entry| Some(entry.ok()?.path())).collect())
            .unwrap_or_default();
        paths.sort();
        for path in paths.iter().filter(|path| !path.to_string_lossy().contains("audit")) {
            let log = std::fs::read_to_string(path).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let (before, tail) = lines.split_at(lines.len().saturating_sub(40));
            let errors = before.iter().filter(|line| line.contains(" ERROR ")).take(20);
            let shown: Vec<&str> = errors.chain(tail).copied().collect();
            text += &format!("---- {}\n{}\n", path.display(), shown.join("\n"));
        }
        text
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
            if let Some(folder) = std::env::var_os("OZONE_KEEP_LOGS") {
                // The cause was told already.
                let _ = Command::new("cp").arg("-r").arg(self.data().join("log")).arg(folder).status();
            }
        }
        for child in self.revived.values_mut() {
            // It may have ended by itself, or with the others.
            let _ = child.kill().and_then(|()| child.wait());
        }
        if self.environment.contains_key("OZONE_PIDS") {
            for (_, pid) in self.pids() {
                // Only what is still the program under test, not another process that has the number by now.
                let file = std::fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
                if file.file_name() == program().file_name() {
                    kill(pid);
                }
            }
        }
    }
}

fn kill(pid: u32) {
    signal(pid, Signal::KILL);
}

fn signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(pid.try_into().expect("a process number")).expect("not 0");
    // It may have ended by itself; whoever waits for its end sees that.
    let _ = kill_process(pid, signal);
}

fn gone(pid: u32) {
    within(PATIENCE, &format!("process {pid} is gone"), || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok();
        let lives = stat.is_some_and(|stat| !stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('Z')));
        // While another of its threads waits for a disk, its ports are taken.
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
        (!lives && threads <= 1).then_some(())
    });
}

/// What a shell has after sourcing the file, of the names that the file sets.
fn source(path: &Path) -> BTreeMap<String, String> {
    let text = std::fs::read_to_string(path).expect("cluster.env was written");
    let names: Vec<&str> = text.lines().filter_map(|line| Some(line.split_once('=')?.0)).collect();
    let script = format!(". '{}'; for name in {}; do printenv $name; done", path.display(), names.join(" "));
    let output =
        Command::new("sh").args(["-euc", &script]).env_clear().env("PATH", "/usr/bin:/bin").output().expect("sh runs");
    assert!(
        output.status.success(),
        "{} cannot be sourced: {}",
        path.display(),
        String::from_utf8_lossy(&output.stderr)
    );
    let values = String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(values.len(), names.len(), "every name is exported: {text}");
    names.into_iter().map(str::to_owned).zip(values).collect()
}

/// Waits until `ozone dev status` says that every role serves.
///
/// # Panics
/// Where that does not happen within a minute.
pub fn ready_to_serve(cluster: &Cluster) {
    within(PATIENCE, "every role serves", || cluster.dev("status").output().ok()?.status.success().then_some(()));
}
