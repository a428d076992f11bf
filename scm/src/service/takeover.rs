//! Lets the new certificate of a reinstalled host take over the datanode whose disks the host has kept.
//!
//! A datanode's ID is no secret, so a join token alone must not be enough. The earlier certificate is revoked only if
//! the new one has never served a datanode, connects from the registered host, and finds the earlier holder silent.

use std::net::IpAddr;
use std::time::Duration;

use ozone_common::telemetry::{Outcome, Record, audit};
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::scm::v1::RevokeCertificate;
use ozone_rpc::address::{is_local, resolve};
use ozone_rpc::pki::{CertificateRole, Subject};

use crate::scm::{Scm, storage_error};
use crate::security::certificates;
use crate::tables::node::{self, Node};
use crate::tables::security::{Binding, NamedRow};

/// What the SCM knows about a claim to a datanode that belongs to another certificate ID.
struct Claim {
    /// Whether the claimant advertises the host in the datanode's record, and connects from there.
    is_from_host: bool,
    /// Whether the claimant's certificate ID is bound to another datanode.
    has_datanode: bool,
    /// The time since the last heartbeat or poll of the owner or its siblings, or since this SCM became the leader,
    /// which alone receives the polls.
    silence: Duration,
}

impl Claim {
    /// Returns why the claim is refused, if it is.
    fn obstacle(&self, stale_after: Duration) -> Option<&'static str> {
        if !self.is_from_host {
            Some("this is not the host on which the datanode ran, but has one of its disks")
        } else if self.has_datanode {
            Some("this certificate ID already serves another datanode")
        } else if self.silence < stale_after {
            Some("a reinstalled host takes the datanode over once the earlier one has been silent for scm.stale_after")
        } else {
            None
        }
    }
}

/// Returns whether `peer` is an address of `host`. A role on the SCM's own machine may use any of its addresses.
pub(crate) async fn connects_from(host: &str, peer: Option<IpAddr>) -> Result<bool> {
    let (Some(peer), host) = (peer, host.to_owned()) else { return Ok(false) };
    let is_match = move |address: IpAddr| address == peer.to_canonical() || is_local(peer) && is_local(address);
    let lookup = tokio::task::spawn_blocking(move || resolve(&host).into_iter().any(is_match));
    lookup.await.map_err(|error| Error::internal(format!("failed to resolve a datanode's host: {error}")))
}

/// Binds a registering datanode to its certificate, and first revokes the one from before its host's reinstallation.
///
/// # Errors
/// `PermissionDenied` with the cause if the datanode stays bound to another certificate ID.
pub(super) async fn bind(scm: &Scm, node: &Node, caller: &Subject, peer: Option<IpAddr>) -> Result<()> {
    let refusal = match certificates::bind(scm, node.id, &caller.id).await {
        Err(error) if error.code == ErrorCode::PermissionDenied => error,
        outcome => return outcome,
    };
    let owner = Binding::current(&scm.log.view(), node.id).map_err(storage_error)?;
    let stored = node::get(&scm.log.view(), node.id).map_err(storage_error)?;
    let (Some(owner), Some(stored)) = (owner, stored) else { return Err(refusal) };
    let is_from_host = stored.host == node.host && connects_from(&node.host, peer).await?;
    let bindings = Binding::all(&scm.log.view()).map_err(storage_error)?;
    let last_heartbeat = scm.observed.lock().nodes.get(node.id).map(|seen| seen.last_heartbeat);
    let last_poll = scm.security.last_poll(&owner.id).max(scm.security.last_poll_of_siblings(&owner.id));
    // A recovery suspends the leader's work until the datanodes have registered.
    let leads_since = scm.leadership.even_if_suspended().map_or_else(|| scm.env.clock.boot(), |term| term.since);
    let last_heard = last_heartbeat.max(last_poll).unwrap_or_default().max(leads_since);
    let claim = Claim {
        is_from_host,
        has_datanode: bindings.iter().any(|(_, binding)| binding.id == caller.id),
        silence: scm.env.clock.boot().saturating_sub(last_heard),
    };
    if let Some(obstacle) = claim.obstacle(scm.health_timeouts().stale) {
        return Err(Error::new(refusal.code, format!("{}: {obstacle}. {}", refusal.message, advice(&owner.id))));
    }
    let role = CertificateRole::Datanode.name().to_owned();
    certificates::revoke(scm, caller, &RevokeCertificate { id: owner.id.clone(), role, keeps_keys: false }).await?;
    tracing::warn!(
        datanode = %node.id, host = node.host, revoked = owner.id, successor = caller.id,
        "a reinstalled host took over its datanode"
    );
    let who = &caller.id;
    let resource = &owner.id;
    audit(&Record { role: "scm", who, op: "TAKE_OVER_DATANODE", resource, outcome: Outcome::Success, request_id: "" });
    certificates::bind(scm, node.id, &caller.id).await
}

fn advice(owner: &str) -> String {
    format!(
        "If the earlier datanode is gone for good, `ozone admin cert revoke {owner} --role datanode` admits this one"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_certificate_on_the_silent_datanodes_own_host_takes_it_over() {
        let stale_after = Duration::from_secs(15);
        let claim = || Claim { is_from_host: true, has_datanode: false, silence: stale_after };
        assert_eq!(claim().obstacle(stale_after), None);
        for refused in [
            Claim { is_from_host: false, ..claim() },
            Claim { has_datanode: true, ..claim() },
            Claim { silence: stale_after - Duration::from_millis(1), ..claim() },
        ] {
            assert!(refused.obstacle(stale_after).is_some());
        }
    }

    #[tokio::test]
    async fn a_peer_must_have_an_address_of_the_host() {
        for (host, peer, expected) in [
            ("203.0.113.7", "203.0.113.7", true),
            ("203.0.113.7", "::ffff:203.0.113.7", true),
            ("203.0.113.7", "203.0.113.8", false),
            ("127.3.4.5", "203.0.113.8", false),
            ("127.3.4.5", "127.0.0.1", true),
        ] {
            assert_eq!(connects_from(host, peer.parse().ok()).await.unwrap(), expected, "{peer} as {host}");
        }
    }
}
