//! Runs all roles in this process, on one runtime.

use std::time::Duration;

use ozone_common::env::Env;
use ozone_server::{Role, Settings, start_role};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::Error;
use crate::home::Home;

/// LIMIT: maximum time to wait for one role to stop. Giving up is safe, because every role recovers from a crash.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// A role that runs as a task in this process.
struct RoleTask {
    role: Role,
    stop: CancellationToken,
    task: JoinHandle<Result<(), ozone_common::Error>>,
}

/// The roles that run in this process.
pub(crate) struct InProcess(Vec<RoleTask>);

impl InProcess {
    /// Starts all roles concurrently. If one fails to start, stops the others and returns its error.
    pub(crate) async fn start(home: &Home, settings: &Settings, env: &Env) -> Result<Self, Error> {
        let starting: Vec<_> = Role::all(settings.dev.counts())
            .map(|role| {
                let stop = CancellationToken::new();
                let mut settings = settings.for_dev_role(role, home.path());
                let env = env.clone();
                let path = home.path().to_owned();
                settings.updates = settings.updates.map(move |reloaded| reloaded.for_dev_role(role, &path));
                let start = tokio::spawn(start_role(role, settings, None, env, stop.clone()));
                (role, stop, start)
            })
            .collect();
        let mut this = Self(Vec::new());
        let mut failure = None;
        for (role, stop, start) in starting {
            match start.await {
                Ok(Ok(join)) => this.0.push(RoleTask { role, stop, task: tokio::spawn(join) }),
                Ok(Err(error)) => failure = failure.or(Some(error.into())),
                Err(panic) => failure = failure.or_else(|| Some(Error::role(role.to_string(), panic))),
            }
        }
        let Some(failure) = failure else { return Ok(this) };
        if let Err(error) = this.stop().await {
            tracing::warn!(%error, "failed to stop the roles after a failed start");
        }
        Err(failure)
    }

    /// Fails if a role has stopped unexpectedly.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self.0.iter().find(|started| started.stop.is_cancelled()) {
            None => Ok(()),
            Some(started) => Err(unexpected_stop(started.role)),
        }
    }

    /// Waits until a role stops unexpectedly, and returns the error for it. A role that fails cancels its own token.
    pub(crate) async fn wait_for_failure(&self) -> Error {
        let cancellations = self.0.iter().map(|started| Box::pin(started.stop.cancelled()));
        let ((), index, _) = futures::future::select_all(cancellations).await;
        unexpected_stop(self.0[index].role)
    }

    /// Stops the roles stage by stage. Returns the first failure, after all roles have been stopped.
    pub(crate) async fn stop(self) -> Result<(), Error> {
        let mut failure = None;
        let mut remaining = self.0;
        for stage in 0..Role::STOP_STAGES {
            let (group, others): (Vec<_>, Vec<_>) =
                remaining.into_iter().partition(|started| started.role.stop_stage() == stage);
            remaining = others;
            for started in &group {
                started.stop.cancel();
            }
            for started in group {
                let name = started.role.to_string();
                let outcome = match tokio::time::timeout(STOP_TIMEOUT, started.task).await {
                    Ok(Ok(Ok(()))) => continue,
                    Ok(Ok(Err(error))) => Error::role(name, error),
                    Ok(Err(panic)) => Error::role(name, panic),
                    Err(_) => Error::role(name, format!("did not stop within {} s", STOP_TIMEOUT.as_secs())),
                };
                failure = failure.or(Some(outcome));
            }
        }
        failure.map_or(Ok(()), Err)
    }
}

fn unexpected_stop(role: Role) -> Error {
    Error::role(role.to_string(), "stopped unexpectedly; see the logs for the cause")
}
