//! Prepares a stopped SCM, which must be the only voter of its group, for a recovery.

use std::collections::BTreeSet;

use ozone_common::Result;
use ozone_common::env::Env;
use ozone_consensus::group::Group;
use ozone_rpc::Credentials;
use ozone_rpc::address::host_of;
use ozone_rpc::pki::JoinToken;
use tokio_util::sync::CancellationToken;

use crate::Config;
use crate::core::Command;
use crate::core::marks::MarkChange;
use crate::executor::ScmExecutor;
use crate::scm::storage_error;
use crate::security::{tokens, trust};
use crate::server::open_member;
use crate::tables::host::Host;
use crate::tables::security::NamedRow;

async fn with_group<T>(
    config: &Config,
    credentials: &Credentials,
    env: &Env,
    work: impl AsyncFnOnce(&Group<ScmExecutor>) -> Result<T>,
) -> Result<T> {
    let stopped = CancellationToken::new();
    let address = config.advertised_address();
    let member = open_member(config, address, credentials, env, Default::default(), stopped.clone()).await?;
    let outcome = work(&member.group).await;
    stopped.cancel();
    let closed = member.close().await;
    outcome.and_then(|value| closed.map(|()| value))
}

/// Makes the SCM adopt the datanodes' containers at its next start.
///
/// # Errors
/// Fails if the member cannot be opened, or on a disk error.
pub async fn request_recovery(config: &Config, credentials: &Credentials, env: &Env) -> Result<()> {
    let command = Command::Marks(MarkChange::RequestRecovery);
    with_group(config, credentials, env, async |group| group.propose(None, command).await.map(drop)).await
}

/// Returns the other hosts that had an SCM, by the SCM's records or by `members`, with a token for that many managers.
/// Returns `None` if there are no such hosts, or if the SCM issues no certificates.
///
/// # Errors
/// Fails if the member cannot be opened, or on a disk error.
pub async fn invite_managers(
    config: &Config,
    members: &[String],
    credentials: &Credentials,
    env: &Env,
) -> Result<Option<(Vec<String>, JoinToken)>> {
    let invite = async |group: &Group<ScmExecutor>| {
        group.read_barrier().await?;
        // ORDER: the import may replace the root, which the token names.
        let import = trust::import_after_restore(&*group.store(), config, credentials.cluster, env)?;
        if let Some(import) = import {
            group.propose(None, Command::Security(import)).await?;
            group.read_barrier().await?;
        }
        let store = group.store();
        let own = config.advertised_address();
        let roles = Host::all(&*store).map_err(storage_error)?.into_iter().flat_map(|(_, host)| host.roles);
        let recorded: Vec<String> = roles.filter(|role| role.service == "scm").map(|role| role.address).collect();
        let hosts = members.iter().chain(&recorded).map(|address| host_of(address));
        let hosts: BTreeSet<&str> = hosts.filter(|host| !["", "localhost", host_of(&own)].contains(host)).collect();
        let token = if hosts.is_empty() { None } else { tokens::for_managers(&*store, hosts.len() as u32, env)? };
        let Some((token, change)) = token else { return Ok(None) };
        group.propose(None, Command::Security(change)).await?;
        Ok(Some((hosts.into_iter().map(str::to_owned).collect(), token)))
    };
    with_group(config, credentials, env, invite).await
}
