//! Runs the roles of a host as child processes, restarts them, and stops them in order.

use std::cell::Cell;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::{join, join_all};
use ozone_common::config::Sources;
use ozone_server::{Role, Settings};
use rustix::process::{Pid, Signal, getppid, kill_process, set_parent_process_death_signal};
use sd_notify::NotifyState;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::output::relay;
use super::service_manager::{Process, notify, report};

/// The roles that stop together, in order. Each role needs the later ones to finish its requests.
const STOP_ORDER: [&[Role]; 4] =
    [&[Role::S3g, Role::Httpfs, Role::Console], &[Role::Om(1)], &[Role::Datanode(1)], &[Role::Scm(1)]];
/// LIMIT: the time for a role to stop, in addition to a gateway's time to drain. Every role recovers from a kill.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// LIMIT: the range of the pause before a restart.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The run time after which the next restart has the shortest pause again.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// How long to wait for the last output of a role. A program that the role started may keep the pipe open.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// Makes the kernel kill this role when its `supervisor` ends, so that the host's lock covers all roles.
///
/// # Errors
/// Fails if the supervisor has already ended.
pub fn end_with(supervisor: i32) -> Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    ensure!(Pid::as_raw(getppid()) == supervisor, "`ozone server` has ended");
    // The process is otherwise named after the path that started it, `exe`.
    Ok(rustix::thread::set_name(c"ozone")?)
}

/// Returns the pause before a restart, given the previous pause and the time for which the role ran.
fn backoff(previous: Duration, ran_for: Duration) -> Duration {
    if ran_for >= STABLE_AFTER { BACKOFF_MIN } else { (previous * 2).clamp(BACKOFF_MIN, BACKOFF_MAX) }
}

/// Returns a role's own variant of a log file, because processes cannot share a file that is rotated.
fn file_of(role: Role, path: &Path) -> PathBuf {
    let mut name = path.file_stem().unwrap_or_default().to_owned();
    name.push(format!("-{}", role.command()));
    path.with_file_name(name).with_added_extension(path.extension().unwrap_or_default())
}

/// Returns whether more than one of `roles` works for each request. The SCM and the console are mostly idle.
fn has_several_busy_roles(roles: &[Role]) -> bool {
    roles.iter().filter(|role| !matches!(role, Role::Scm(_) | Role::Console)).count() > 1
}

fn send(child: &Child, signal: Signal) -> io::Result<()> {
    // A child has no ID once it has been reaped, so the signal cannot reach another process.
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    pid.map_or(Ok(()), |pid| Ok(kill_process(pid, signal)?))
}

/// The supervisor of a host's roles.
pub struct Supervisor<'a> {
    settings: &'a Settings,
    /// The arguments that all roles get.
    arguments: Vec<OsString>,
    shutdown: &'a CancellationToken,
}

impl<'a> Supervisor<'a> {
    /// Returns a supervisor whose roles read their settings from `sources`.
    ///
    /// # Errors
    /// Fails if the path of the settings file is invalid.
    pub fn new(sources: &Sources, settings: &'a Settings, shutdown: &'a CancellationToken) -> Result<Self> {
        let mut arguments: Vec<OsString> = vec![format!("--supervisor={}", std::process::id()).into()];
        if let Some(file) = &sources.file {
            arguments.extend([OsString::from("--config"), std::path::absolute(file)?.into_os_string()]);
        }
        arguments.extend(sources.flags.iter().map(|(name, value)| OsString::from(format!("--set={name}={value}"))));
        Ok(Self { settings, arguments, shutdown })
    }

    /// Runs the roles until `shutdown` is cancelled, and then stops them. The main thread must poll this future,
    /// because a role is killed when the thread that started it ends.
    ///
    /// # Errors
    /// Fails if a role had to be killed, or if the start under a service manager has failed.
    pub async fn run(&self) -> Result<()> {
        let roles = self.settings.roles();
        let names: Vec<&str> = roles.iter().map(|role| role.command()).collect();
        tracing::info!(host = self.settings.cluster.host, roles = names.join(","), "starting the roles of this host");
        let processes: Vec<(Role, Cell<Process>)> = roles.iter().map(|role| (*role, Cell::default())).collect();
        let stops = STOP_ORDER.map(|_| CancellationToken::new());
        // The roles start in the reverse order, without waiting for each other.
        let stages = STOP_ORDER.iter().zip(&stops).enumerate().rev().map(|(index, (stage, stop))| {
            let tasks = stage.iter().filter_map(|role| processes.iter().find(|(other, _)| other == role));
            let tasks = tasks.map(|(role, process)| self.supervise(*role, process, stop));
            let (tasks, next) = (join_all(tasks), stops.get(index + 1));
            async move {
                let outcomes = tasks.await;
                stop.cancelled().await;
                next.into_iter().for_each(CancellationToken::cancel);
                outcomes
            }
        });
        let lifecycle = async {
            let start = self.shutdown.run_until_cancelled(report(self.settings, &processes)).await;
            if start.is_none() {
                notify(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
            }
            self.shutdown.cancel();
            stops[0].cancel();
            start
        };
        let (outcomes, start) = join(join_all(stages), lifecycle).await;
        start.into_iter().chain(outcomes.into_iter().flatten()).collect()
    }

    /// Keeps one role running until `stop` is cancelled.
    async fn supervise(&self, role: Role, process: &Cell<Process>, stop: &CancellationToken) -> Result<()> {
        let (name, mut pause) = (role.command(), Duration::ZERO);
        loop {
            let started = Instant::now();
            process.set(Process { running_since: Some(started), ..process.get() });
            let outcome = self.run_once(role, stop).await;
            let earlier_exits = if started.elapsed() < STABLE_AFTER { process.get().exits } else { 0 };
            process.set(Process { running_since: None, exits: earlier_exits.saturating_add(1) });
            if self.shutdown.is_cancelled() {
                let status = outcome.with_context(|| format!("failed to stop {name}"))?;
                ensure!(status.signal() != Some(Signal::KILL.as_raw()), "{name} was killed before it had stopped");
                tracing::info!(role = name, %status, "a role has stopped");
                return Ok(());
            }
            pause = backoff(pause, started.elapsed());
            let cause = outcome.map_or_else(|error| error.to_string(), |status| status.to_string());
            tracing::error!(role = name, cause, ?pause, "a role has ended; restarting it after a pause");
            if self.shutdown.run_until_cancelled(sleep(pause)).await.is_none() {
                return Ok(());
            }
        }
    }

    /// Runs one process of a role until it exits, or until `stop` is cancelled and it has stopped.
    async fn run_once(&self, role: Role, stop: &CancellationToken) -> io::Result<ExitStatus> {
        let mut hangups = signal(SignalKind::hangup())?;
        let (mut child, output) = self.spawn(role)?;
        tracing::info!(role = role.command(), pid = child.id(), "started a role");
        let status = loop {
            tokio::select! {
                status = child.wait() => break status?,
                _ = hangups.recv() => send(&child, Signal::HUP)?,
                () = stop.cancelled() => break self.stop(role, &mut child).await?,
            }
        };
        if let Ok(Ok(Err(error))) = timeout(OUTPUT_TIMEOUT, output).await {
            tracing::warn!(role = role.command(), %error, "failed to read the output of a role");
        }
        Ok(status)
    }

    /// Starts a role's process and the task that relays its output.
    fn spawn(&self, role: Role) -> io::Result<(Child, JoinHandle<io::Result<()>>)> {
        // This path stays the running program if an upgrade replaces the file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("ozone").arg(role.command()).args(&self.arguments);
        if matches!(role, Role::Om(_) | Role::Scm(_)) {
            command.arg("--bootstrap");
        }
        if has_several_busy_roles(&self.settings.roles()) {
            ozone_server::share_cores(command.as_std_mut());
        }
        let telemetry = &self.settings.telemetry;
        for (name, path) in [("log_file", &telemetry.log_file), ("audit_file", &telemetry.audit_file)] {
            if let Some(path) = path {
                command.arg(format!("--set=telemetry.{name}={}", file_of(role, path).display()));
            }
        }
        let (reader, writer) = io::pipe()?;
        command.env_remove("NOTIFY_SOCKET").env_remove("OZONE_JOIN_TOKEN");
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        // With its own process group, a role does not get the terminal's Ctrl-C, and stops in its turn.
        let child = command.process_group(0).kill_on_drop(true).spawn()?;
        let format = telemetry.log_format;
        Ok((child, tokio::task::spawn_blocking(move || relay(role.command(), format, reader, io::stderr()))))
    }

    async fn stop(&self, role: Role, child: &mut Child) -> io::Result<ExitStatus> {
        let Settings { s3, fs, console, .. } = self.settings;
        let drain = match role {
            Role::S3g => s3.drain_delay.duration() + s3.drain_timeout.duration(),
            Role::Httpfs => fs.drain_delay.duration() + fs.drain_timeout.duration(),
            Role::Console => console.drain_timeout.duration(),
            Role::Om(_) | Role::Scm(_) | Role::Datanode(_) => Duration::ZERO,
        };
        tracing::info!(role = role.command(), "stopping a role");
        send(child, Signal::TERM)?;
        if let Ok(status) = timeout(drain + STOP_TIMEOUT, child.wait()).await {
            return status;
        }
        tracing::error!(role = role.command(), "a role did not stop in time; killing it");
        child.start_kill()?;
        // A process that waits for a failed disk may never end, and must not keep the other roles from stopping.
        timeout(STOP_TIMEOUT, child.wait()).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_keeps_all_cores_beside_idle_roles() {
        assert!(!has_several_busy_roles(&[Role::Scm(1), Role::Om(1), Role::Console]));
        assert!(has_several_busy_roles(&[Role::Datanode(1), Role::S3g]));
    }

    #[test]
    fn pause_doubles_up_to_its_limit_until_the_role_is_stable() {
        let pauses = std::iter::successors(Some(Duration::ZERO), |pause| Some(backoff(*pause, Duration::ZERO)));
        let pauses: Vec<u128> = pauses.skip(1).take(9).map(|pause| pause.as_millis()).collect();
        assert_eq!(pauses, [250, 500, 1000, 2000, 4000, 8000, 16_000, 30_000, 30_000]);
        assert_eq!(backoff(BACKOFF_MAX, STABLE_AFTER), BACKOFF_MIN);
    }

    #[test]
    fn each_role_has_its_own_log_file() {
        for (path, expected) in [("/log/o3.log", "/log/o3-om.log"), ("/log/a.b.c", "/log/a.b-om.c"), ("/a", "/a-om")] {
            assert_eq!(file_of(Role::Om(1), Path::new(path)), Path::new(expected));
        }
    }
}
