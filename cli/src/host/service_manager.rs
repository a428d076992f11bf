//! Reports the start and the state of a host's roles to systemd (sd_notify(3)).
//!
//! The start is complete once each role responds on its status port, keeps failing, or has run for a while without
//! responding. It never waits for a quorum or for another host, because that host may be booting too.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::future::join_all;
use ozone_cluster::{Health, check_health};
use ozone_server::{Role, Settings};
use sd_notify::NotifyState;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::keeper::Plan;

/// LIMIT: how long the start waits for a process that does not respond, because it recovers or waits for a manager.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(10);
/// LIMIT: the number of times that a role may end before the start stops waiting for it.
const EXITS_MAX: u32 = 3;
/// The pauses between health checks during the start, and after it.
const START_INTERVAL: Duration = Duration::from_millis(100);
const STATUS_INTERVAL: Duration = Duration::from_secs(2);
/// LIMIT: the maximum length of one role's state, in characters. systemd drops a message of more than 4 KiB.
const STATE_LENGTH_MAX: usize = 150;
/// LIMIT: the maximum number of roles that the status names.
const STATES_MAX: usize = 6;
/// How long a role may wait for its disk or its certificate before the start stops waiting for it.
const ADMISSION_WAIT_MAX: Duration = Duration::from_secs(2);

/// What the supervisor knows about the processes of a role.
#[derive(Clone, Copy, Default)]
pub struct Process {
    /// The start of the current process, if there is one.
    pub running_since: Option<Instant>,
    /// The number of processes that have ended since the role last ran for a long time.
    pub exits: u32,
    /// Since when the role has been waiting for its disk or its certificate, if it is.
    pub waiting_since: Option<Instant>,
}

/// The processes of all supervised roles.
pub type Processes = BTreeMap<Role, Process>;

/// The state of a role.
#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// The role is expected to respond soon.
    Starting,
    /// The role ends again and again.
    Failing,
    /// The role has no disk or no certificate.
    Waiting,
    /// The role responds, or has run for a long time without doing so.
    Running(Health),
}

impl State {
    fn new(health: Health, run_time: Option<Duration>, exits: u32) -> Self {
        let responds = !matches!(health, Health::Unreachable(_));
        match run_time {
            Some(time) if responds || time >= RESPONSE_WAIT_MAX => Self::Running(health),
            _ if exits >= EXITS_MAX => Self::Failing,
            _ => Self::Starting,
        }
    }
}

/// Sends one message to the service manager, if there is one.
pub fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "failed to notify the service manager");
    }
}

/// Awaits `work`, which needs another host. If that takes long, completes the start with `status`, so that the boot
/// continues.
pub async fn wait_for_other_hosts<T>(status: &str, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    if let Ok(outcome) = timeout(RESPONSE_WAIT_MAX, &mut work).await {
        return outcome;
    }
    notify(&[NotifyState::Ready, NotifyState::Status(status)]);
    work.await
}

/// Tells the service manager when the start is complete, and then keeps the status current. Returns only if the start
/// has failed, and never without a service manager.
///
/// # Errors
/// Fails if none of the roles that the host exists for can start.
pub(super) async fn report(plan: &watch::Sender<Plan>, processes: &watch::Sender<Processes>) -> Result<()> {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return std::future::pending().await;
    }
    let mut has_started = false;
    let mut reported = String::new();
    loop {
        let Plan { settings, roles } = plan.borrow().clone();
        let states = join_all(roles.into_iter().map(|role| check(&settings, role, processes))).await;
        let status = describe(&states);
        if status != reported {
            notify(&[NotifyState::Status(&status)]);
            reported = status;
        }
        if !has_started && states.iter().all(|(_, state)| *state != State::Starting) {
            check_start(&states)?;
            notify(&[NotifyState::Ready]);
            has_started = true;
        }
        sleep(if has_started { STATUS_INTERVAL } else { START_INTERVAL }).await;
    }
}

async fn check(settings: &Settings, role: Role, processes: &watch::Sender<Processes>) -> (Role, State) {
    let health = check_health(&crate::health::status_address(role, settings)).await;
    let Process { running_since, exits, waiting_since } = processes.borrow().get(&role).copied().unwrap_or_default();
    if waiting_since.is_some_and(|since| since.elapsed() >= ADMISSION_WAIT_MAX) {
        return (role, State::Waiting);
    }
    (role, State::new(health, running_since.map(|since| since.elapsed()), exits))
}

/// Fails if all of the host's managers and its datanode are failing, or all roles of a host that has none of them.
/// While one of them runs, the host is still useful, and stopping it would only make the fault worse.
fn check_start(states: &[(Role, State)]) -> Result<()> {
    let stores_data = |role: &Role| matches!(role, Role::Scm(_) | Role::Om(_) | Role::Datanode(_));
    let has_storage = states.iter().any(|(role, _)| stores_data(role));
    let essential = || states.iter().filter(|(role, _)| stores_data(role) || !has_storage);
    let names: Vec<String> = essential().map(|(role, _)| role.name()).collect();
    if !names.is_empty() && essential().all(|(_, state)| *state == State::Failing) {
        bail!("failed to start {}; the lines of each role in the log name the cause", names.join(", "));
    }
    Ok(())
}

/// Returns the line that `systemctl status` shows.
fn describe(states: &[(Role, State)]) -> String {
    let problems = states.iter().filter_map(|(role, state)| {
        let text = match state {
            State::Running(Health::Ready) => return None,
            State::Running(health) => health.to_string(),
            State::Starting => "starting".to_owned(),
            State::Failing => "keeps failing, see the log".to_owned(),
            State::Waiting => "waiting for its disk or its certificate, see the log".to_owned(),
        };
        let text: String = text.chars().filter(|character| !character.is_control()).take(STATE_LENGTH_MAX).collect();
        Some(format!("{}: {text}", role.name()))
    });
    let mut problems: Vec<String> = problems.collect();
    if problems.len() > STATES_MAX {
        let omitted = problems.drain(STATES_MAX..).count();
        problems.push(format!("and {omitted} more"));
    }
    if problems.is_empty() { "all roles are ready".to_owned() } else { problems.join(" | ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READY: State = State::Running(Health::Ready);

    #[test]
    fn a_role_is_starting_only_for_a_limited_time() {
        let (silent, waiting) = (Health::Unreachable("refused".into()), Health::NotReady(vec!["no leader".into()]));
        for (health, run_time, exits, expected) in [
            (&waiting, Some(Duration::ZERO), EXITS_MAX, State::Running(waiting.clone())),
            (&silent, Some(RESPONSE_WAIT_MAX / 2), EXITS_MAX - 1, State::Starting),
            (&silent, Some(RESPONSE_WAIT_MAX), 0, State::Running(silent.clone())),
            (&silent, Some(Duration::ZERO), EXITS_MAX, State::Failing),
            (&silent, None, EXITS_MAX - 1, State::Starting),
            // The response is from another process.
            (&Health::Ready, None, EXITS_MAX, State::Failing),
        ] {
            assert_eq!(State::new(health.clone(), run_time, exits), expected, "{health} {run_time:?} {exits}");
        }
    }

    #[test]
    fn the_start_fails_only_if_no_essential_role_runs() {
        for (states, fails) in [
            (vec![(Role::Om(1), State::Failing), (Role::Datanode(1), State::Failing), (Role::S3g, READY)], true),
            (vec![(Role::Om(1), READY), (Role::Datanode(1), State::Failing), (Role::S3g, State::Failing)], false),
            (vec![(Role::S3g, State::Failing), (Role::Httpfs, State::Failing)], true),
            (vec![(Role::S3g, State::Failing), (Role::Httpfs, READY)], false),
        ] {
            assert_eq!(check_start(&states).is_err(), fails, "{states:?}");
        }
    }

    #[test]
    fn the_status_is_one_line_that_systemd_accepts() {
        assert_eq!(describe(&[(Role::S3g, READY)]), "all roles are ready");
        let long = State::Running(Health::NotReady(vec!["\u{10000}\n".repeat(4096)]));
        let status = describe(&vec![(Role::Datanode(1), long); 70]);
        assert!(status.starts_with("datanode: not ready: ") && status.len() < 4000 && !status.contains('\n'));
    }
}
