//! Starts a role in this process.

use futures::future::BoxFuture;
use ozone_common::env::Env;
use ozone_common::peer::ClusterSecret;
use tokio_util::sync::CancellationToken;

use crate::permissions::{data_directories, restrict_or_warn};
use crate::{Error, Role, Settings};

/// A future that completes when a role has stopped.
type RoleFuture = BoxFuture<'static, Result<(), ozone_common::Error>>;

/// Starts one role on the current runtime, with its section of the settings. The returned future completes when the
/// role has stopped.
///
/// # Errors
/// Returns [`Error::Role`] if the role fails to start.
pub async fn start_role(
    role: Role,
    settings: Settings,
    secret: ClusterSecret,
    env: Env,
    stop: CancellationToken,
) -> Result<RoleFuture, Error> {
    let role_error = |error: ozone_common::Error| Error::role(role.to_string(), error.message);
    for warning in &settings.warnings {
        tracing::warn!(%role, "{warning}");
    }
    let directories = data_directories(role, &settings);
    let running: RoleFuture = match role {
        Role::Om(_) => {
            let handle = ozone_om::start(settings.om, secret.into(), env, stop).await.map_err(role_error)?;
            Box::pin(handle.join())
        }
        Role::Scm(_) => {
            let handle = ozone_scm::start(settings.scm, secret.into(), env, stop).await.map_err(role_error)?;
            Box::pin(handle.join())
        }
        Role::Datanode(_) => {
            let handle =
                ozone_datanode::start(settings.datanode, secret.into(), env, stop).await.map_err(role_error)?;
            Box::pin(handle.join())
        }
        Role::S3g => {
            let handle = ozone_s3_gateway::start(settings.s3, secret.into(), env, stop).await.map_err(role_error)?;
            Box::pin(handle.join())
        }
        Role::Httpfs => {
            let handle = ozone_fs_gateway::start(settings.fs, secret.into(), env, stop).await.map_err(role_error)?;
            Box::pin(handle.join())
        }
    };
    // ORDER: permissions change only after the role has accepted its directories, so that a mistyped path is not
    // modified. The role does not wait for the change, because a volume may be large or its disk may hang.
    tokio::task::spawn_blocking(move || {
        for (directory, _) in directories.iter().filter(|(directory, identity)| directory.join(identity).exists()) {
            restrict_or_warn(directory);
        }
    });
    Ok(running)
}
