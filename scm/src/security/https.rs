//! Issues the certificates of HTTPS ports. Users trust them, so a caller gets only names that lead to it.

use std::net::IpAddr;
use std::time::Duration;

use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::scm::v1::{IssueHttpsCertificate, IssuedCertificate};
use ozone_rpc::address::{is_loopback, parse_ip, resolve};
use ozone_rpc::pki::{CertificateRole, HTTPS_NAMES_MAX, SigningRequest, Subject, https_name};

use super::{active_root, authority, read, roots_pem, secrets};
use crate::core::security::holders::require_unrevoked;
use crate::hosts::certificates::instance;
use crate::scm::Scm;

/// LIMIT: how long the DNS lookups of one request may take together. The caller asks again for a name that it lacks.
const LOOKUPS_TIMEOUT: Duration = Duration::from_secs(2);

/// Issues a certificate for those of the requested names that belong to the caller, who connects from `peer`.
pub(crate) async fn issue(
    scm: &Scm,
    caller: &Subject,
    peer: Option<IpAddr>,
    request: &IssueHttpsCertificate,
) -> Result<IssuedCertificate> {
    if !matches!(caller.role, CertificateRole::S3Gateway | CertificateRole::FsGateway | CertificateRole::Console) {
        return Err(Error::new(ErrorCode::PermissionDenied, "only a gateway or a console serves HTTPS"));
    }
    if request.hosts.len() > HTTPS_NAMES_MAX {
        return Err(Error::invalid(format!("a certificate for HTTPS has at most {HTTPS_NAMES_MAX} names")));
    }
    let key = SigningRequest::from_der(&request.signing_request)?;
    let requested = request.hosts.iter().map(|host| https_name(host)).collect::<Result<Vec<_>>>()?;
    let hosts = own_names(scm, caller, peer.map(|peer| peer.to_canonical()), requested).await;
    read(scm, |view| require_unrevoked(view, &caller.id))?;
    let secrets = secrets(scm)?;
    let root = active_root(&secrets)?;
    let lifetime_ms = scm.config.certificate_lifetime.as_millis();
    let chain = authority(root)?.issue_for_hosts(scm.cluster, &hosts, &key, scm.common_clock_ms(), lifetime_ms)?;
    Ok(IssuedCertificate { chain: chain + &root.cross_certificates.concat(), roots: roots_pem(&secrets) })
}

/// Keeps loopback, the names that the settings give to the caller's role, the host under which the caller joined with
/// its addresses, and the caller's address with the names that resolve to it.
async fn own_names(scm: &Scm, caller: &Subject, peer: Option<IpAddr>, mut names: Vec<String>) -> Vec<String> {
    let is_shared = |name: &str| scm.config.https_names.iter().any(|(role, it)| *role == caller.role && it == name);
    let is_host = |name: &str| !name.starts_with('*') && instance(&caller.id, name).is_some();
    let mut own: Vec<String> = peer.iter().map(IpAddr::to_string).collect();
    let deadline = tokio::time::Instant::now() + LOOKUPS_TIMEOUT;
    let is_resolvable = |name: &str| parse_ip(name).is_none() && !name.starts_with('*');
    let unknown = names.iter().filter(|name| is_resolvable(name) && !is_loopback(name) && !is_shared(name));
    for name in unknown.cloned().collect::<Vec<_>>() {
        let host = name.clone();
        let lookup = tokio::time::timeout_at(deadline, tokio::task::spawn_blocking(move || resolve(&host)));
        let Ok(Ok(addresses)) = lookup.await else { break };
        if is_host(&name) {
            own.extend(addresses.iter().map(IpAddr::to_string));
        } else if peer.is_some_and(|peer| addresses.contains(&peer)) {
            own.push(name);
        }
    }
    names.retain(|name| is_loopback(name) || is_shared(name) || is_host(name) || own.contains(name));
    names
}
