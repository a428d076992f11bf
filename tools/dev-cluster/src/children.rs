//! Runs each role in a separate child process.

use std::fs::File;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use ozone_consensus::network::StartMode;
use ozone_server::{Role, Settings};
use rustix::process::Signal;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::Error;
use crate::home::{Home, Lock};
use crate::processes::{Pids, Process};

/// LIMIT: time for one role to stop. `stop` kills a process after four times this long, which is safe because every
/// role recovers from a crash.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the command that runs one role of the cluster in `home` and logs to the cluster's log directory.
pub fn role_command(program: &Path, home: &Home, settings: &Settings, role: Role) -> std::process::Command {
    let mut command = std::process::Command::new(program);
    command.arg(role.command()).arg("--config").arg(home.settings_file());
    ozone_server::share_cores(&mut command);
    // A role with a join token would switch to certificates.
    command.env_remove("OZONE_JOIN_TOKEN");
    // `ozone dev` itself applies the declarations, for the invoking user.
    for variable in ozone_server::apply::ROOT_VARIABLES {
        command.env_remove(variable);
    }
    if settings.cluster.apply.is_some() {
        command.args(["--set", "cluster.apply="]);
    }
    let mut set = |name: &str, value: &str| {
        command.arg("--set").arg(format!("{name}={value}"));
    };
    let log = home.log_dir();
    let path = |name: String| log.join(name).to_string_lossy().into_owned();
    set("telemetry.log_file", &path(format!("{role}.log")));
    set("telemetry.audit_file", &path(format!("{role}-audit.log")));
    let instance = settings.for_dev_role(role, home.path());
    if let Some(certificates) = &instance.cluster.certificates {
        set("cluster.certificates", &certificates.to_string_lossy());
    }
    match role {
        Role::Datanode(_) => {
            let volumes = instance.datanode.volumes.iter().map(|volume| volume.to_string().into());
            set("datanode.data", &instance.datanode.data.to_string_lossy());
            set("datanode.volumes", &toml::Value::Array(volumes.collect()).to_string());
            set("datanode.data_bind", &instance.datanode.data_bind);
            set("datanode.http_bind", &instance.datanode.http_bind);
        }
        Role::Om(2..) => {
            set("om.data", &instance.om.data.to_string_lossy());
            set("om.rpc_bind", &instance.om.rpc_bind);
            set("om.http_bind", &instance.om.http_bind);
        }
        Role::Scm(2..) => {
            set("scm.data", &instance.scm.data.to_string_lossy());
            set("scm.rpc_bind", &instance.scm.rpc_bind);
            set("scm.http_bind", &instance.scm.http_bind);
        }
        Role::Om(_) | Role::Scm(_) | Role::S3g | Role::Httpfs | Role::Console => {}
    }
    let beginning = match role {
        Role::Om(_) => instance.om.beginning,
        Role::Scm(_) => instance.scm.beginning,
        _ => StartMode::RequireExisting,
    };
    if beginning == StartMode::Join {
        command.arg("--bootstrap");
    }
    command
}

/// The child process of one role.
struct RoleProcess {
    role: Role,
    process: Process,
    child: Child,
}

/// The child processes of a cluster.
pub(crate) struct Children(Vec<RoleProcess>);

impl Children {
    /// Starts all roles. Each child inherits the cluster's lock, so the lock is held until the last child exits.
    pub(crate) fn start(program: &Path, home: &Home, settings: &Settings, lock: &Lock) -> Result<Self, Error> {
        let mut this = Self(Vec::new());
        lock.set_inheritable(true)?;
        let started = Role::all(settings.dev.counts()).try_for_each(|role| {
            this.0.push(spawn(program, home, settings, role)?);
            Ok(())
        });
        lock.set_inheritable(false)?;
        match started {
            Ok(()) => Ok(this),
            Err(error) => {
                this.kill();
                Err(error)
            }
        }
    }

    /// Returns the process of each role.
    pub(crate) fn pids(&self) -> Pids {
        Pids(self.0.iter().map(|started| (started.role.to_string(), started.process)).collect())
    }

    /// Fails if a process has exited. The error contains the last line that the process wrote to stderr.
    pub(crate) fn check(&mut self, home: &Home) -> Result<(), Error> {
        for started in &mut self.0 {
            let status = started.child.try_wait().map_err(|error| Error::role(started.role.to_string(), error))?;
            if let Some(status) = status {
                return Err(Error::role(started.role.to_string(), exit_reason(home, started.role, status)));
            }
        }
        Ok(())
    }

    /// Waits until all processes have exited, and calls `on_failure` for each one that fails. The other processes keep
    /// running after a failure.
    pub(crate) async fn wait(&mut self, home: &Home, mut on_failure: impl FnMut(String)) {
        while !self.0.is_empty() {
            let waits = self.0.iter_mut().map(|started| Box::pin(started.child.wait()));
            let (status, index, _) = futures::future::select_all(waits).await;
            let started = self.0.swap_remove(index);
            match status {
                Ok(status) if status.success() => {}
                Ok(status) => {
                    let reason = exit_reason(home, started.role, status);
                    on_failure(format!("{} (pid {}): {reason}", started.role, started.process.pid));
                }
                Err(error) => on_failure(format!("{}: failed to wait for the process: {error}", started.role)),
            }
        }
    }

    /// Stops the processes stage by stage.
    pub(crate) async fn stop(mut self) -> Result<(), Error> {
        let stopped = stop(&self.pids()).await;
        for started in &mut self.0 {
            // The process has exited or was killed. Reap it, so that it does not remain a zombie.
            if let Err(error) = started.child.wait().await {
                tracing::warn!(role = %started.role, %error, "failed to wait for the process");
            }
        }
        stopped
    }

    /// Kills all processes after a failed start.
    fn kill(&mut self) {
        for started in &mut self.0 {
            started.process.signal(Signal::KILL);
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "log files are not user data and do not go through `Disk`")]
fn spawn(program: &Path, home: &Home, settings: &Settings, role: Role) -> Result<RoleProcess, Error> {
    let stderr_path = home.log_dir().join(format!("{role}.err"));
    let file = || -> std::io::Result<File> {
        std::fs::OpenOptions::new().write(true).create(true).truncate(true).open(&stderr_path)
    };
    let mut command = Command::from(role_command(program, home, settings, role));
    // Use a separate process group, so that Ctrl-C reaches only the parent, which stops the roles in order.
    command.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0).current_dir("/");
    command.stderr(file().map_err(Error::io("open", &stderr_path))?);
    let fail = |error| Error::Role {
        role: role.to_string(),
        message: format!("failed to execute `{}`: {error}", program.display()),
    };
    let child = command.spawn().map_err(fail)?;
    let pid = child.id().unwrap_or(0);
    let process = Process::from_pid(pid).unwrap_or(Process { pid, started: 0 });
    Ok(RoleProcess { role, process, child })
}

/// Returns the last line that a role's process wrote to stderr, or its exit status if it wrote nothing.
fn exit_reason(home: &Home, role: Role, status: ExitStatus) -> String {
    let stderr = std::fs::read_to_string(home.log_dir().join(format!("{role}.err"))).unwrap_or_default();
    match stderr.lines().next_back() {
        Some(line) => line.strip_prefix("ozone: ").unwrap_or(line).to_owned(),
        None => status.to_string(),
    }
}

/// Sends SIGTERM to the processes in shutdown order, and kills each process that does not exit in time.
///
/// # Errors
/// Returns [`Error::Role`] for the first process that had to be killed.
pub async fn stop(pids: &Pids) -> Result<(), Error> {
    let mut failure = None;
    let in_order = (0..Role::STOP_STAGES).map(|stage| {
        let belongs = |name: &str| name.parse::<Role>().is_ok_and(|role| role.stop_stage() == stage);
        pids.0.iter().filter(move |(name, _)| belongs(name)).collect::<Vec<_>>()
    });
    let single_process = pids.0.iter().filter(|(name, _)| name == "all").collect();
    for group in in_order.chain([single_process]) {
        for (_, process) in &group {
            process.signal(Signal::TERM);
        }
        // A process that runs all roles needs one timeout for each of the four shutdown stages.
        let deadline = Instant::now() + STOP_TIMEOUT * 4;
        for (name, process) in group {
            if !process.wait_for_exit(deadline).await {
                process.signal(Signal::KILL);
                let message = format!("pid {} did not stop in time and was killed", process.pid);
                failure = failure.or_else(|| Some(Error::role(name.clone(), message)));
            }
        }
    }
    failure.map_or(Ok(()), Err)
}
