//! Keeps a role from serving once its certificate is revoked, as after `ozone admin host remove`.
//!
//! Its peers refuse it anyway, but a gateway could still answer from its caches. The role therefore stops, and the
//! process serves only its status port, which names the cause. A supervisor would restart a process that exits.

use std::sync::Arc;
use std::time::Duration;

use ozone_rpc::startup::RoleFuture;
use ozone_rpc::{listener, status_http};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::Agent;
use crate::{Error, Role, Settings};

/// How long a role that has failed waits to learn whether a revocation is the cause.
const CAUSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Serves the status of a revoked role.
struct Standstill {
    role: Role,
    id: String,
    http_bind: String,
    stop: CancellationToken,
}

impl Standstill {
    async fn serve(self) -> Result<(), ozone_common::Error> {
        let Self { role, id, http_bind, stop } = self;
        let reason = format!(
            "the cluster refuses certificate `{id}`: it is revoked, so this host was removed or replaced; to add it \
             again, stop it and run `ozone join`"
        );
        tracing::error!(%role, "{reason}");
        // A role with a certificate always has security enabled.
        let listener = listener::bind(&http_bind, true).await?;
        let served = status_http::serve(listener, Arc::new(move || vec![reason.clone()]), stop).await;
        served.map_err(|panic| ozone_common::Error::internal(panic.to_string()))
    }
}

/// Runs the agent, and the role that `start` starts with a token that stops it, until `stop` or a revocation.
pub(crate) async fn run_until_revoked<F: Future<Output = Result<RoleFuture, Error>>>(
    agent: Agent,
    role: Role,
    settings: Settings,
    stop: CancellationToken,
    start: impl FnOnce(Settings, CancellationToken) -> F,
) -> Result<RoleFuture, Error> {
    let http_bind = match role {
        Role::Scm(_) => &settings.scm.http_bind,
        Role::Om(_) => &settings.om.http_bind,
        Role::Datanode(_) => &settings.datanode.http_bind,
        Role::S3g => &settings.s3.http_bind,
        Role::Httpfs => &settings.fs.http_bind,
        Role::Console => &settings.console.http_bind,
    };
    let standstill = Standstill { role, id: agent.id().to_owned(), http_bind: http_bind.clone(), stop: stop.clone() };
    if agent.is_revoked() {
        return Ok(Box::pin(standstill.serve()));
    }
    let stop_role = stop.child_token();
    let revoked = agent.revocation();
    // The agent does not end with `stop`, because a role that is draining still needs new keys and revocations.
    let agent = AbortOnDropHandle::new(tokio::spawn(agent.run(stop_role.clone())));
    // Yields whether the role has ended because of a revocation, once that is on disk.
    let conclude = async move {
        if !stop.is_cancelled() {
            tokio::time::timeout(CAUSE_TIMEOUT, revoked.cancelled()).await.unwrap_or_default();
        }
        if !revoked.is_cancelled() {
            agent.abort();
        }
        match agent.await {
            Err(panic) if panic.is_panic() => Err(ozone_common::Error::internal(panic.to_string())),
            _ => Ok(revoked.is_cancelled() && !stop.is_cancelled()),
        }
    };
    let running = match start(settings, stop_role.clone()).await {
        Ok(running) => running,
        Err(error) => {
            let is_revoked = conclude.await.map_err(|panic| Error::role(role.to_string(), panic.message))?;
            return if is_revoked { Ok(Box::pin(standstill.serve())) } else { Err(error) };
        }
    };
    Ok(Box::pin(async move {
        let outcome = running.await;
        if conclude.await? {
            return standstill.serve().await;
        }
        // A role reports its failure by cancelling its token.
        standstill.stop.cancel();
        outcome
    }))
}
