//! Runs the roles of a host as child processes, restarts them, and stops them in order.

use std::cell::Cell;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join3;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use ozone_common::backoff::Doubling;
use ozone_common::config::Sources;
use ozone_server::{Hangups, Role, Settings};
use rustix::process::{Pid, Signal, getppid, kill_process, set_parent_process_death_signal};
use sd_notify::NotifyState;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::keeper::{Keeper, Plan};
use super::output::relay;
use super::service_manager::{Process, Processes, notify, report};

/// LIMIT: the time for a role to stop, in addition to a gateway's time to drain. Every role recovers from a kill.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// LIMIT: the range of the pause before a restart.
const RESTARTS: Doubling = Doubling::from_ms(250, 30_000);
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
    if ran_for >= STABLE_AFTER { RESTARTS.initial } else { RESTARTS.next(previous) }
}

/// Returns a role's own variant of a log file, because processes cannot share a file that is rotated.
fn file_of(role: Role, path: &Path) -> PathBuf {
    let mut name = path.file_stem().unwrap_or_default().to_owned();
    name.push(format!("-{}", role.name()));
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
    sources: &'a Sources,
    settings: &'a Settings,
    /// The arguments that all roles get.
    arguments: Vec<OsString>,
    shutdown: &'a CancellationToken,
    plan: watch::Sender<Plan>,
    /// Has an entry for as long as a role is supervised.
    processes: watch::Sender<Processes>,
}

impl<'a> Supervisor<'a> {
    /// Returns a supervisor whose roles read their settings from `sources`.
    ///
    /// # Errors
    /// Fails if the path of the settings file is invalid.
    pub fn new(sources: &'a Sources, settings: &'a Settings, shutdown: &'a CancellationToken) -> Result<Self> {
        let mut arguments: Vec<OsString> = vec![format!("--supervisor={}", std::process::id()).into()];
        if let Some(file) = &sources.file {
            arguments.extend([OsString::from("--config"), std::path::absolute(file)?.into_os_string()]);
        }
        arguments.extend(sources.flags.iter().map(|(name, value)| OsString::from(format!("--set={name}={value}"))));
        let plan = watch::Sender::new(settings.clone().into());
        let processes = watch::Sender::default();
        Ok(Self { sources, settings, arguments, shutdown, plan, processes })
    }

    /// Returns the current roles and settings, which change with the host's disks.
    pub(super) fn plans(&self) -> watch::Receiver<Plan> {
        self.plan.subscribe()
    }

    const fn keeper(&self) -> Keeper<'_> {
        Keeper { sources: self.sources, plan: &self.plan, processes: &self.processes }
    }

    fn update(&self, role: Role, change: impl FnOnce(&mut Process)) {
        self.processes.send_modify(|processes| change(processes.entry(role).or_default()));
    }

    /// Runs the roles until `shutdown` is cancelled, and then stops them. The main thread must poll this future,
    /// because a role is killed when the thread that started it ends.
    ///
    /// # Errors
    /// Fails if a role had to be killed, or if the start under a service manager has failed.
    pub async fn run(&self) -> Result<()> {
        let names: Vec<String> = self.settings.roles().into_iter().map(Role::name).collect();
        tracing::info!(host = self.settings.cluster.host, roles = names.join(","), "starting the roles of this host");
        let lifecycle = async {
            let start = self.shutdown.run_until_cancelled(report(&self.plan, &self.processes)).await;
            if start.is_none() {
                notify(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
            }
            self.shutdown.cancel();
            start
        };
        let keeper = self.keeper();
        let disks = self.shutdown.run_until_cancelled(keeper.run(Hangups::listen()?));
        let (start, _, outcomes) = join3(lifecycle, disks, self.run_roles()).await;
        start.into_iter().chain(outcomes).collect()
    }

    /// Starts each role of the plan, without waiting for the others. At the shutdown, stops them stage by stage.
    async fn run_roles(&self) -> Vec<Result<()>> {
        let stops = [(); Role::STOP_STAGES].map(|()| CancellationToken::new());
        let mut plans = self.plans();
        let mut tasks = FuturesUnordered::new();
        let mut outcomes = Vec::new();
        while !self.shutdown.is_cancelled() {
            let roles = plans.borrow_and_update().roles.clone();
            for role in roles.into_iter().filter(|role| !self.processes.borrow().contains_key(role)) {
                self.update(role, |_| ());
                let supervised = self.supervise(role, &stops[role.stop_stage()]);
                tasks.push(
                    supervised.inspect(move |_| self.processes.send_modify(|all| all.retain(|it, _| *it != role))),
                );
            }
            tokio::select! {
                _ = plans.changed() => {}
                Some(outcome) = tasks.next() => outcomes.push(outcome),
                () = self.shutdown.cancelled() => {}
            }
        }
        for (index, stop) in stops.iter().enumerate() {
            stop.cancel();
            while self.processes.borrow().keys().any(|role| role.stop_stage() == index) {
                outcomes.extend(tasks.next().await);
            }
        }
        outcomes
    }

    /// Returns once the plan no longer has `role`.
    async fn dropped(&self, role: Role) {
        // The sender outlives this future, so the wait cannot fail.
        drop(self.plans().wait_for(|plan| !plan.roles.contains(&role)).await);
    }

    /// Awaits `work`, unless the host shuts down or the plan drops `role` first.
    async fn while_wanted<T>(&self, role: Role, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.shutdown.cancelled() => None,
            () = self.dropped(role) => None,
            output = work => Some(output),
        }
    }

    /// Keeps one role running until `stop` is cancelled, or until the plan drops it.
    async fn supervise(&self, role: Role, stop: &CancellationToken) -> Result<()> {
        let name = role.name();
        let keeper = self.keeper();
        let mut pause = Duration::ZERO;
        loop {
            self.update(role, |process| process.waiting_since = Some(Instant::now()));
            let Some(seat) = self.while_wanted(role, keeper.admit(role)).await else { return Ok(()) };
            let started = Instant::now();
            let has_lost_disk = Cell::new(false);
            self.update(role, |process| (process.waiting_since, process.running_since) = (None, Some(started)));
            let halt = async {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = self.dropped(role) => {}
                    () = keeper.watch(role, &seat) => has_lost_disk.set(true),
                }
            };
            let outcome = self.run_once(role, halt).await;
            self.update(role, |process| {
                let earlier_exits = if started.elapsed() < STABLE_AFTER { process.exits } else { 0 };
                process.running_since = None;
                process.exits = earlier_exits.saturating_add(1);
            });
            if has_lost_disk.get() {
                tracing::warn!(role = name, "a role has stopped, because its disk is gone or has moved");
                continue;
            }
            if self.shutdown.is_cancelled() {
                let status = outcome.with_context(|| format!("failed to stop {name}"))?;
                ensure!(status.signal() != Some(Signal::KILL.as_raw()), "{name} was killed before it had stopped");
                tracing::info!(role = name, %status, "a role has stopped");
                return Ok(());
            }
            let cause = outcome.map_or_else(|error| error.to_string(), |status| status.to_string());
            if !self.plan.borrow().roles.contains(&role) {
                tracing::info!(role = name, status = cause, "a role has stopped for a change of the disk layout");
                return Ok(());
            }
            pause = backoff(pause, started.elapsed());
            tracing::error!(role = name, cause, ?pause, "a role has ended; restarting it after a pause");
            if self.while_wanted(role, sleep(pause)).await.is_none() {
                return Ok(());
            }
        }
    }

    /// Runs one process of a role until it exits, or until `halt` has completed and it has stopped.
    async fn run_once(&self, role: Role, halt: impl Future<Output = ()>) -> io::Result<ExitStatus> {
        let mut hangups = signal(SignalKind::hangup())?;
        let mut plans = self.plans();
        let mut halt = std::pin::pin!(halt);
        let (mut child, output) = self.spawn(role)?;
        tracing::info!(role = role.name(), pid = child.id(), "started a role");
        let status = loop {
            tokio::select! {
                biased;
                status = child.wait() => break status?,
                () = &mut halt => break self.stop(role, &mut child).await?,
                _ = hangups.recv() => send(&child, Signal::HUP)?,
                // The layout may have given the datanode another directory on its device.
                _ = plans.changed(), if matches!(role, Role::Datanode(_)) => send(&child, Signal::HUP)?,
            }
        };
        if let Ok(Ok(Err(error))) = timeout(OUTPUT_TIMEOUT, output).await {
            tracing::warn!(role = role.name(), %error, "failed to read the output of a role");
        }
        Ok(status)
    }

    /// Starts a role's process and the task that relays its output.
    fn spawn(&self, role: Role) -> io::Result<(Child, JoinHandle<io::Result<()>>)> {
        // This path stays the running program if an upgrade replaces the file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("ozone").arg(role.command()).args(&self.arguments);
        command.args(role.is_manager().then_some("--bootstrap"));
        command.args((role.number() > 1).then(|| format!("--instance={}", role.number())));
        let roles = self.plan.borrow().roles.clone();
        if has_several_busy_roles(&roles) {
            let datanodes =
                roles.iter().filter(|other| matches!((role, other), (Role::Datanode(_), Role::Datanode(_))));
            ozone_server::share_cores_among(command.as_std_mut(), datanodes.count());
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
        Ok((child, tokio::task::spawn_blocking(move || relay(&role.name(), format, reader, io::stderr()))))
    }

    async fn stop(&self, role: Role, child: &mut Child) -> io::Result<ExitStatus> {
        let Settings { s3, fs, console, .. } = self.settings;
        let drain = match role {
            Role::S3g => s3.drain_delay.duration() + s3.drain_timeout.duration(),
            Role::Httpfs => fs.drain_delay.duration() + fs.drain_timeout.duration(),
            Role::Console => console.drain_timeout.duration(),
            Role::Om(_) | Role::Scm(_) | Role::Datanode(_) => Duration::ZERO,
        };
        tracing::info!(role = role.name(), "stopping a role");
        send(child, Signal::TERM)?;
        if let Ok(status) = timeout(drain + STOP_TIMEOUT, child.wait()).await {
            return status;
        }
        tracing::error!(role = role.name(), "a role did not stop in time; killing it");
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
        assert_eq!(backoff(RESTARTS.max, STABLE_AFTER), RESTARTS.initial);
    }

    #[test]
    fn each_role_has_its_own_log_file() {
        for (path, expected) in [("/log/o3.log", "/log/o3-om.log"), ("/log/a.b.c", "/log/a.b-om.c"), ("/a", "/a-om")] {
            assert_eq!(file_of(Role::Om(1), Path::new(path)), Path::new(expected));
        }
    }
}
