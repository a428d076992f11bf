//! Starts a development cluster and runs it until shutdown.

use std::path::Path;

use ozone_common::config::Sources;
use ozone_common::env::Env;
use ozone_server::{Hangups, Role, Settings};
use rustix::process::Signal;
use tokio_util::sync::CancellationToken;

use crate::children::Children;
use crate::env_file::ConnectionInfo;
use crate::home::{Home, Lock};
use crate::in_process::InProcess;
use crate::prepare::{Prepared, prepare};
use crate::processes::{Pids, Process};
use crate::{ClusterSpec, Error, readiness};

/// A cluster that was started and is ready.
pub struct Cluster {
    home: Home,
    settings: Settings,
    connection_info: ConnectionInfo,
    roles: Roles,
}

enum Roles {
    InProcess { roles: InProcess, _lock: Lock },
    Processes(Children, Hangups),
}

impl Cluster {
    /// Starts all roles in this process, on the current runtime. `before_start` is called after the directory is
    /// prepared and before the roles start, so that the caller can set up logging there.
    ///
    /// # Errors
    /// Fails if the cluster does not become ready, or if `stop` is canceled during the start. No role is left running,
    /// and a directory that contains something other than a cluster is not changed.
    pub async fn start_in_process(
        spec: &ClusterSpec,
        env: &Env,
        stop: &CancellationToken,
        before_start: impl FnOnce(&Home, &Settings) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let hangups = Hangups::listen()?;
        let Prepared { home, mut settings, credentials, declared, lock, reservations } = prepare(spec, env)?;
        before_start(&home, &settings)?;
        // The flags of this start have been saved in the file.
        let sources = Sources::of_process(Some(home.settings_file()));
        let all = Role::all(settings.dev.counts()).collect();
        hangups.reload(&mut settings, all, move || Settings::load(&sources))?;
        let pids = Pids(vec![("all".into(), Process::current())]);
        home.save_pids(&pids)?;
        let roles = InProcess::start(&home, &settings, env).await?;
        drop(reservations);
        let startup = async {
            readiness::wait_until_ready(&home, &settings, &credentials, env, &mut || {
                check_interrupted(stop).and_then(|()| roles.check())
            })
            .await?;
            readiness::apply(&declared, &settings, &credentials, env).await?;
            readiness::write_env_file(&home, &settings, &credentials, env, pids.to_string()).await
        };
        match startup.await {
            Ok(connection_info) => {
                Ok(Self { home, settings, connection_info, roles: Roles::InProcess { roles, _lock: lock } })
            }
            Err(error) => {
                if let Err(error) = roles.stop().await {
                    tracing::warn!(%error, "failed to stop the roles after a failed start");
                }
                Err(error)
            }
        }
    }

    /// Starts each role as a child process that runs `program`.
    ///
    /// # Errors
    /// Fails in the same cases as [`Cluster::start_in_process`].
    pub async fn start_processes(
        spec: &ClusterSpec,
        env: &Env,
        stop: &CancellationToken,
        program: &Path,
    ) -> Result<Self, Error> {
        let hangups = Hangups::listen()?;
        let Prepared { home, settings, credentials, declared, lock, reservations } = prepare(spec, env)?;
        let mut children = Children::start(program, &home, &settings, &lock)?;
        let pids = children.pids();
        let startup = async {
            home.save_pids(&pids)?;
            readiness::wait_until_ready(&home, &settings, &credentials, env, &mut || {
                check_interrupted(stop).and_then(|()| children.check(&home))
            })
            .await?;
            readiness::apply(&declared, &settings, &credentials, env).await?;
            readiness::write_env_file(&home, &settings, &credentials, env, pids.to_string()).await
        };
        match startup.await {
            // From here on, the roles' processes hold the directory's lock.
            Ok(connection_info) => {
                Ok(Self { home, settings, connection_info, roles: Roles::Processes(children, hangups) })
            }
            Err(error) => {
                drop(reservations);
                if let Err(error) = children.stop().await {
                    tracing::warn!(%error, "failed to stop the roles after a failed start");
                }
                Err(error)
            }
        }
    }

    /// Returns the cluster's endpoints and credentials.
    pub const fn connection_info(&self) -> &ConnectionInfo {
        &self.connection_info
    }

    /// Returns the cluster's settings.
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the cluster's directory.
    pub const fn home(&self) -> &Home {
        &self.home
    }

    /// Runs the cluster until `shutdown` is canceled, then stops the roles in order.
    ///
    /// In a single process, the first role that fails stops the whole cluster. With one process per role, `on_failure`
    /// is called and the other roles keep running.
    ///
    /// # Errors
    /// Fails if a role in this process stopped unexpectedly, or if a role did not stop cleanly.
    pub async fn run(self, shutdown: CancellationToken, on_failure: impl FnMut(String)) -> Result<(), Error> {
        match self.roles {
            Roles::InProcess { roles, _lock } => {
                let failure = tokio::select! {
                    () = shutdown.cancelled() => None,
                    failure = roles.wait_for_failure() => Some(failure),
                };
                let stopped = roles.stop().await;
                failure.map_or(stopped, Err)
            }
            Roles::Processes(mut children, mut hangups) => {
                let pids = children.pids();
                let forward_hangups = async {
                    while hangups.next().await.is_some() {
                        pids.alive().for_each(|(_, process)| process.signal(Signal::HUP));
                    }
                };
                tokio::select! {
                    () = forward_hangups => children.stop().await,
                    () = shutdown.cancelled() => children.stop().await,
                    () = children.wait(&self.home, on_failure) => Ok(()),
                }
            }
        }
    }
}

/// Returns [`Error::Interrupted`] if `stop` is canceled.
fn check_interrupted(stop: &CancellationToken) -> Result<(), Error> {
    if stop.is_cancelled() { Err(Error::Interrupted) } else { Ok(()) }
}
