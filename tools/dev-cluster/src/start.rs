//! Starts a development cluster and runs it until shutdown.

use std::path::Path;

use ozone_common::env::Env;
use ozone_server::{Role, Settings};
use tokio_util::sync::CancellationToken;

use crate::children::Children;
use crate::env_file::Access;
use crate::home::{Home, Lock};
use crate::in_process::InProcess;
use crate::prepare::{Prepared, prepare};
use crate::processes::{Pids, Process};
use crate::{Error, Spec, access};

/// The stages of a shutdown. Each predicate selects the roles that stop together. The gateways stop first and the roles
/// that they depend on later, so that requests in flight can finish.
pub(crate) const STOP_ORDER: [fn(Role) -> bool; 4] = [
    |role| matches!(role, Role::S3g | Role::Httpfs),
    |role| matches!(role, Role::Om(_)),
    |role| matches!(role, Role::Datanode(_)),
    |role| matches!(role, Role::Scm(_)),
];

/// A cluster that was started and is ready.
pub struct Cluster {
    home: Home,
    settings: Settings,
    access: Access,
    roles: Roles,
}

enum Roles {
    Here { roles: InProcess, _lock: Lock },
    Apart(Children),
}

impl Cluster {
    /// Starts all roles in this process, on the current runtime. `before_start` is called after the directory is
    /// prepared and before the roles start, so that the caller can set up logging there.
    ///
    /// # Errors
    /// Fails if the cluster does not become ready, or if `stop` is canceled during the start. No role is left running,
    /// and a directory that contains something other than a cluster is not changed.
    pub async fn start_here(
        spec: &Spec,
        env: &Env,
        stop: &CancellationToken,
        begin: impl FnOnce(&Home, &Settings) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let Prepared { home, settings, secret, lock, held } = prepare(spec, env)?;
        begin(&home, &settings)?;
        let pids = Pids(vec![("all".into(), Process::own())]);
        home.save_pids(&pids)?;
        let roles = InProcess::start(&home, &settings, &secret, env).await?;
        drop(held);
        let opened = async {
            access::ready(&home, &settings, env, &mut || asked(stop).and_then(|()| roles.check())).await?;
            access::grant(&home, &settings, env, pids.to_string()).await
        };
        match opened.await {
            Ok(access) => Ok(Self { home, settings, access, roles: Roles::Here { roles, _lock: lock } }),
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
    pub async fn start_apart(spec: &Spec, env: &Env, stop: &CancellationToken, program: &Path) -> Result<Self, Error> {
        // The roles read the secret themselves.
        let Prepared { home, settings, secret: _, lock, held } = prepare(spec, env)?;
        let mut children = Children::start(program, &home, &settings, &lock)?;
        let pids = children.pids();
        let opened = async {
            home.save_pids(&pids)?;
            access::ready(&home, &settings, env, &mut || asked(stop).and_then(|()| children.check(&home))).await?;
            access::grant(&home, &settings, env, pids.to_string()).await
        };
        match opened.await {
            // From here on, the roles' processes hold the directory's lock.
            Ok(access) => Ok(Self { home, settings, access, roles: Roles::Apart(children) }),
            Err(error) => {
                drop(held);
                if let Err(error) = children.stop().await {
                    tracing::warn!(%error, "failed to stop the roles after a failed start");
                }
                Err(error)
            }
        }
    }

    /// Returns the cluster's endpoints and credentials.
    pub const fn access(&self) -> &Access {
        &self.access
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
    pub async fn run(self, shutdown: CancellationToken, lost: impl FnMut(String)) -> Result<(), Error> {
        match self.roles {
            Roles::Here { roles, _lock } => {
                let failure = tokio::select! {
                    () = shutdown.cancelled() => None,
                    failure = roles.failed() => Some(failure),
                };
                let stopped = roles.stop().await;
                failure.map_or(stopped, Err)
            }
            Roles::Apart(mut children) => {
                tokio::select! {
                    () = shutdown.cancelled() => children.stop().await,
                    () = children.wait(&self.home, lost) => Ok(()),
                }
            }
        }
    }
}

/// Returns [`Error::Interrupted`] if `stop` is canceled.
fn asked(stop: &CancellationToken) -> Result<(), Error> {
    if stop.is_cancelled() { Err(Error::Interrupted) } else { Ok(()) }
}
