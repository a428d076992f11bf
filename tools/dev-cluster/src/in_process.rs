//! All roles in this process, on one runtime.

use std::time::Duration;

use futures::future::BoxFuture;
use ozone_common::env::Env;
use ozone_common::peer::ClusterSecret;
use ozone_consensus::network::Founding;
use ozone_om::bulk::Fill;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::Error;
use crate::home::Home;
use crate::permissions::{data_directories, restrict_or_warn};
use crate::role::{Role, STOP_ORDER};
use crate::settings::Settings;

/// LIMIT: how long one role may take to end; its state is safe in any case, as after a crash.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

type Join = BoxFuture<'static, Result<(), ozone_common::Error>>;

/// Makes the folder of the first member of a role's group; one that is there stays as it is.
///
/// # Errors
/// A role that has no group, or [`Error::Role`] in the role's own words.
pub fn found_group(role: Role, settings: &Settings, secret: &ClusterSecret, env: &Env) -> Result<(), Error> {
    let made = match role {
        Role::Om(_) => ozone_om::init(&settings.om, secret, env),
        Role::Scm(_) => ozone_scm::init(&settings.scm, secret, env),
        Role::Datanode(_) | Role::S3g | Role::Httpfs => {
            Err(ozone_common::Error::invalid("it belongs to no group that could be founded"))
        }
    };
    made.map_err(|error| Error::role(role.to_string(), error.message))
}

/// Prepares a manager's empty folder without founding a second group. Returns a sentence for the admin.
///
/// # Errors
/// A role that has no group, or [`Error::Role`] in the role's own words.
pub async fn init_member(
    role: Role,
    settings: &Settings,
    secret: &ClusterSecret,
    env: &Env,
    force: bool,
) -> Result<String, Error> {
    let founding = match force {
        true => Founding::Forced,
        false if crate::access::is_group_known(role, settings, secret, env).await? => Founding::Forbidden,
        false => Founding::Allowed,
    };
    let made = match role {
        Role::Om(_) => ozone_om::init_member(&settings.om, secret, env, founding).await,
        Role::Scm(_) => ozone_scm::init_member(&settings.scm, secret, env, founding).await,
        _ => Err(ozone_common::Error::invalid("it belongs to no group that could be founded")),
    };
    made.map_err(|error| Error::role(role.to_string(), error.message))
}

/// Makes a stopped manager the only voter of its group. Returns a sentence for the admin.
///
/// # Errors
/// A role that has no group, or [`Error::Role`] in the role's own words.
pub async fn recover_group(
    role: Role,
    settings: &Settings,
    secret: &ClusterSecret,
    env: &Env,
) -> Result<String, Error> {
    let made = match role {
        Role::Om(_) => ozone_om::recover(&settings.om, secret, env).await,
        Role::Scm(_) => ozone_scm::recover(&settings.scm, secret, env).await,
        _ => Err(ozone_common::Error::invalid("it belongs to no group that could be recovered")),
    };
    made.map_err(|error| Error::role(role.to_string(), error.message))
}

/// Fills the key-space manager of these settings, which must not run, with many keys.
///
/// # Errors
/// [`Error::Role`] in the role's own words; the state is as before then.
pub async fn fill_om(settings: &Settings, secret: &ClusterSecret, env: &Env, fill: Fill<'_>) -> Result<(), Error> {
    let filled = ozone_om::bulk::fill(&settings.om, secret, env, fill).await;
    filled.map_err(|error| Error::role(Role::Om(1).to_string(), error.message))
}

/// Starts one role on this runtime, with its own section of the settings. The future that comes back ends when the role has.
///
/// # Errors
/// [`Error::Role`] in the role's own words.
pub async fn start_role(
    role: Role,
    settings: Settings,
    secret: ClusterSecret,
    env: Env,
    stop: CancellationToken,
) -> Result<Join, Error> {
    let wrong = |error: ozone_common::Error| Error::role(role.to_string(), error.message);
    let directories = data_directories(role, &settings);
    let ended: Join = match role {
        Role::Om(_) => {
            let handle = ozone_om::start(settings.om, secret, env, stop).await.map_err(wrong)?;
            Box::pin(handle.join())
        }
        Role::Scm(_) => {
            let handle = ozone_scm::start(settings.scm, secret, env, stop).await.map_err(wrong)?;
            Box::pin(handle.join())
        }
        Role::Datanode(_) => {
            let handle = ozone_datanode::start(settings.datanode, secret, env, stop).await.map_err(wrong)?;
            Box::pin(handle.join())
        }
        Role::S3g => {
            let handle = ozone_s3_gateway::start(settings.s3, secret, env, stop).await.map_err(wrong)?;
            Box::pin(handle.join())
        }
        Role::Httpfs => {
            let handle = ozone_fs_gateway::start(settings.fs, secret, env, stop).await.map_err(wrong)?;
            Box::pin(handle.join())
        }
    };
    // ORDER: after the role accepted its directories, so that a mistyped path is left alone. The role does not wait,
    // because a volume may be large or its disk may hang.
    tokio::task::spawn_blocking(move || {
        for (directory, _) in directories.iter().filter(|(directory, identity)| directory.join(identity).exists()) {
            restrict_or_warn(directory);
        }
    });
    Ok(ended)
}

/// A role that runs.
struct Started {
    role: Role,
    stop: CancellationToken,
    ended: JoinHandle<Result<(), ozone_common::Error>>,
}

/// The roles of this process.
pub(crate) struct InProcess(Vec<Started>);

impl InProcess {
    /// Starts all roles side by side; all or none of them run afterwards.
    pub(crate) async fn start(
        home: &Home,
        settings: &Settings,
        secret: &ClusterSecret,
        env: &Env,
    ) -> Result<Self, Error> {
        let starting: Vec<_> = Role::all(settings.dev.counts())
            .map(|role| {
                let stop = CancellationToken::new();
                let (settings, secret, env) = (settings.of(role, home.path()), secret.clone(), env.clone());
                let start = tokio::spawn(start_role(role, settings, secret, env, stop.clone()));
                (role, stop, start)
            })
            .collect();
        let mut this = Self(Vec::new());
        let mut failure = None;
        for (role, stop, start) in starting {
            match start.await {
                Ok(Ok(join)) => this.0.push(Started { role, stop, ended: tokio::spawn(join) }),
                Ok(Err(error)) => failure = failure.or(Some(error)),
                Err(panic) => failure = failure.or_else(|| Some(Error::role(role.to_string(), panic))),
            }
        }
        let Some(failure) = failure else { return Ok(this) };
        if let Err(error) = this.stop().await {
            tracing::warn!(%error, "stopping after a start that failed");
        }
        Err(failure)
    }

    /// Fails where a role has ended by itself.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self.0.iter().find(|started| started.stop.is_cancelled()) {
            None => Ok(()),
            Some(started) => Err(by_itself(started.role)),
        }
    }

    /// Waits for the first role that ends by itself. A role's own failure cancels its token.
    pub(crate) async fn failed(&self) -> Error {
        let ends = self.0.iter().map(|started| Box::pin(started.stop.cancelled()));
        let ((), index, _) = futures::future::select_all(ends).await;
        by_itself(self.0[index].role)
    }

    /// Stops the roles: the doors first, then those that it needs, so that what was begun can end. The first failure is
    /// returned, after all have been stopped.
    pub(crate) async fn stop(self) -> Result<(), Error> {
        let mut failure = None;
        let mut left = self.0;
        for order in STOP_ORDER {
            let (group, others): (Vec<_>, Vec<_>) = left.into_iter().partition(|started| order(started.role));
            left = others;
            for started in &group {
                started.stop.cancel();
            }
            for started in group {
                let name = started.role.to_string();
                let outcome = match tokio::time::timeout(STOP_TIMEOUT, started.ended).await {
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

fn by_itself(role: Role) -> Error {
    Error::role(role.to_string(), "stopped by itself; the logs say why")
}
