//! Prepares a stopped SCM for a recovery.

use ozone_common::Result;
use ozone_common::env::Env;
use ozone_rpc::Credentials;
use tokio_util::sync::CancellationToken;

use crate::Config;
use crate::core::Command;
use crate::core::marks::MarkChange;
use crate::server::open_member;

/// Makes a stopped SCM, which must be the only voter of its group, adopt the datanodes' containers at its next start.
///
/// # Errors
/// Fails if the member cannot be opened, or on a disk error.
pub async fn request_recovery(config: &Config, credentials: &Credentials, env: &Env) -> Result<()> {
    let stopped = CancellationToken::new();
    let address = config.advertised_address();
    let member = open_member(config, address, credentials, env, Default::default(), stopped.clone()).await?;
    let requested = member.group.propose(None, Command::Marks(MarkChange::RequestRecovery)).await;
    stopped.cancel();
    requested.and(member.close().await)
}
