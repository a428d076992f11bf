//! Issues, renews and revokes certificates.

use ozone_common::id::DatanodeId;
use ozone_common::keyring::Purpose;
use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::scm::v1::{
    IssueCertificate, IssuedCertificate, JoinHostRequest, JoinRequest, JoinedHost, RenewCertificate, RevokeCertificate,
    RoleRequest,
};
use ozone_rpc::pki::{CertificateRole, SigningRequest, Subject};

use super::{
    active_root, addresses, authority, generate_key, issued, join_secrets, read, roots_pem, rotation, secrets, submit,
    tokens, trust,
};
use crate::core::security::holders::{SIBLING_SEPARATOR, usable_token};
use crate::core::security::{Enrollee, Revoke, SecurityChange};
use crate::scm::Scm;
use crate::tables::security::{Holder, Issued, NamedRow, Revocation, Secrets, Stage, Token};

/// Exchanges a join token for a certificate, and returns it with its subject.
pub(crate) async fn join(scm: &Scm, request: &JoinRequest) -> Result<(Subject, IssuedCertificate)> {
    let token = find_token(scm, &request.secret).await?;
    let (subject, key) = parse_request(scm, &token, &request.role, &request.id, &request.signing_request)?;
    let enrollee = sign_for_joining_node(scm, &subject, &key, request.clock_ms)?;
    submit(scm, SecurityChange::Enroll { enrollee, token_hash: Some(token.hash) }).await?;
    let certificate = recorded(scm, &subject.id)?;
    Ok((subject, certificate))
}

/// Exchanges one use of a join token for the certificates of a host, and returns them with their IDs.
pub(crate) async fn join_host(scm: &Scm, request: &JoinHostRequest) -> Result<(Vec<String>, JoinedHost)> {
    let token = find_token(scm, &request.secret).await?;
    if !request.host.is_empty() {
        ozone_rpc::address::check_host("cluster.host", &request.host)?;
    }
    let mut enrollees = Vec::new();
    let mut subjects = Vec::new();
    for RoleRequest { signing_request, role, id } in &request.roles {
        let (subject, key) = parse_request(scm, &token, role, id, signing_request)?;
        enrollees.push(sign_for_joining_node(scm, &subject, &key, request.clock_ms)?);
        subjects.push(subject);
    }
    let ids: Vec<String> = enrollees.iter().map(|enrollee| enrollee.id.clone()).collect();
    submit(scm, SecurityChange::EnrollHost { enrollees, token_hash: token.hash }).await?;
    if !request.host.is_empty() && !subjects.is_empty() {
        crate::hosts::joined(scm, &request.host, &subjects).await?;
    }
    let members = addresses::of_members(scm).await?;
    let mut revoked_ids = Vec::new();
    for id in &request.held_ids {
        revoked_ids.extend(read(scm, |view| Ok(Revocation::get(view, id)?))?.map(|_| id.clone()));
    }
    let joined = JoinedHost {
        certificates: ids.iter().map(|id| recorded(scm, id)).collect::<Result<_>>()?,
        cluster: scm.cluster.to_string(),
        roots: roots_pem(&secrets(scm)?),
        scm_addresses: addresses::one_per_host(scm.config.members.iter().chain(&members)),
        scope: token.role,
        scm_members: members,
        revoked_ids,
    };
    Ok((ids, joined))
}

/// Returns the token with this secret. One that is no longer usable still serves the retry of a join that succeeded.
async fn find_token(scm: &Scm, secret: &[u8]) -> Result<Token> {
    active_root(&secrets(scm)?)?;
    let hash = tokens::hash(secret);
    join_secrets::store_token(scm, &hash).await?;
    read(scm, |view| match Token::get(view, &Token::name(&hash))? {
        Some(token) if token.hash == hash => Ok(token),
        _ => usable_token(view, &hash, scm.now_ms()),
    })
}

fn parse_request(scm: &Scm, token: &Token, role: &str, id: &str, der: &[u8]) -> Result<(Subject, SigningRequest)> {
    let role = role.parse::<CertificateRole>()?;
    let key = SigningRequest::from_der(der)?;
    let id = match (id, token.id.as_str()) {
        ("", "") => format!("{role}-{}", Token::name(&tokens::hash(key.public_key()))),
        ("", id) | (id, _) => id.to_owned(),
    };
    Ok((Subject::new(scm.cluster, role, &id)?, key))
}

/// Issues the certificate of an admin.
pub(crate) async fn issue(scm: &Scm, request: &IssueCertificate) -> Result<IssuedCertificate> {
    let subject = Subject::new(scm.cluster, CertificateRole::Admin, &request.id)?;
    let lifetime_ms = match request.lifetime_ms {
        0 => lifetime_ms(scm, subject.role),
        1..1000 => return Err(Error::invalid("the lifetime of a certificate must be at least 1s")),
        lifetime_ms => lifetime_ms,
    };
    let enrollee = sign(scm, &subject, &SigningRequest::from_der(&request.signing_request)?, lifetime_ms)?;
    submit(scm, SecurityChange::Enroll { enrollee, token_hash: None }).await?;
    recorded(scm, &subject.id)
}

/// Signs a certificate, unless the node's clock shows that it could not use it. A leader that has only just started may
/// not know yet that its own clock is wrong, and the node's token would be used up.
fn sign_for_joining_node(scm: &Scm, subject: &Subject, key: &SigningRequest, node_clock_ms: u64) -> Result<Enrollee> {
    let enrollee = sign(scm, subject, key, lifetime_ms(scm, subject.role))?;
    let Issued { not_before_ms, not_after_ms, .. } = enrollee.certificate;
    if node_clock_ms == 0 || (not_before_ms..not_after_ms).contains(&node_clock_ms) {
        return Ok(enrollee);
    }
    let own = Utc::from_ms(scm.common_clock_ms());
    let node = Utc::from_ms(node_clock_ms);
    let text = format!("the SCM's clock says {own}, but the joining host's says {node}; synchronize the clocks");
    Err(Error::new(ErrorCode::Unavailable, text))
}

/// Returns the certificate on record, so that a retry gets the certificate of the first attempt.
fn recorded(scm: &Scm, id: &str) -> Result<IssuedCertificate> {
    let (holder, secrets) = read(scm, |view| Ok((Holder::get(view, id)?, Secrets::read(view)?)))?;
    let holder = holder.ok_or_else(|| Error::internal(format!("the certificate of `{id}` was not recorded")))?;
    Ok(with_chain(&holder.latest, &secrets))
}

/// Issues another certificate for the caller, or one for the datanode of a new disk on its host.
pub(crate) async fn renew(scm: &Scm, caller: &Subject, request: &RenewCertificate) -> Result<IssuedCertificate> {
    let key = SigningRequest::from_der(&request.signing_request)?;
    let subject = match (request.sibling.as_str(), caller.role) {
        ("", _) => caller.clone(),
        (suffix, CertificateRole::Datanode) => {
            Subject::new(scm.cluster, caller.role, &format!("{}{SIBLING_SEPARATOR}{suffix}", caller.id))?
        }
        _ => return Err(Error::new(ErrorCode::PermissionDenied, "only a datanode may add a datanode to its host")),
    };
    let enrollee = sign(scm, &subject, &key, lifetime_ms(scm, caller.role))?;
    let certificate = enrollee.certificate.clone();
    submit(scm, SecurityChange::Renew(enrollee)).await?;
    Ok(with_chain(&certificate, &secrets(scm)?))
}

fn lifetime_ms(scm: &Scm, role: CertificateRole) -> u64 {
    match role {
        CertificateRole::Admin => scm.config.admin_certificate_lifetime.as_millis(),
        _ => scm.config.certificate_lifetime.as_millis(),
    }
}

fn sign(scm: &Scm, subject: &Subject, key: &SigningRequest, lifetime_ms: u64) -> Result<Enrollee> {
    let secrets = secrets(scm)?;
    let root = active_root(&secrets)?;
    // Peers check the validity against their clocks, so neither one wrong clock nor the log's time may date it.
    let certificate = authority(root)?.issue(subject, key, scm.common_clock_ms(), lifetime_ms)?;
    let certificate = issued(&certificate, std::slice::from_ref(root))?;
    Ok(Enrollee { id: subject.id.clone(), role: subject.role.name().to_owned(), certificate })
}

fn with_chain(certificate: &Issued, secrets: &Secrets) -> IssuedCertificate {
    let root = secrets.roots.iter().find(|root| root.fingerprint == certificate.root);
    let cross_certificates = root.map(|root| root.cross_certificates.concat()).unwrap_or_default();
    IssuedCertificate { chain: format!("{}{cross_certificates}", certificate.pem), roots: roots_pem(secrets) }
}

/// Revokes an ID, and starts to replace the secrets that its holder has.
pub(crate) async fn revoke(scm: &Scm, caller: &Subject, request: &RevokeCertificate) -> Result<()> {
    let id = &Subject::new(scm.cluster, CertificateRole::Admin, &request.id)?.id;
    let (holder, revocation) = read(scm, |view| Ok((Holder::get(view, id)?, Revocation::get(view, id)?)))?;
    if revocation.is_some() {
        return Ok(());
    }
    let role: CertificateRole = match holder {
        _ if !request.role.is_empty() => request.role.parse()?,
        Some(holder) => holder.role.parse()?,
        None => {
            let text = format!("the SCM has no record of certificate ID `{id}`; to revoke it anyway, give its --role");
            return Err(Error::new(ErrorCode::EntityNotFound, text));
        }
    };
    let mut purposes = role.key_purposes().to_vec();
    let mut quorum = None;
    let mut root = None;
    if role == CertificateRole::Scm {
        // An SCM holds every key, and the root's private key.
        purposes = Purpose::ALL.to_vec();
        let needed = scm.log.status().voters as usize / 2 + 1;
        quorum = Some((trust::running_scms(scm, id, needed).await?, needed));
        root = secrets(scm)?.root(Stage::Active).map(|active| rotation::successor(scm, active)).transpose()?;
    }
    if request.keeps_keys {
        purposes = Vec::new();
        root = None;
    }
    let keys = purposes.into_iter().map(|purpose| generate_key(&scm.env, purpose)).collect();
    let revoke = Revoke { id: id.clone(), role: role.name().to_owned(), by: caller.id.clone(), quorum, keys, root };
    submit(scm, SecurityChange::Revoke(Box::new(revoke))).await
}

/// Binds a datanode to the certificate ID with which it registers.
///
/// # Errors
/// `PermissionDenied` if the datanode is bound to another ID that has not been revoked.
pub(crate) async fn bind(scm: &Scm, node: DatanodeId, id: &str) -> Result<()> {
    scm.log.read_barrier().await?;
    submit(scm, SecurityChange::Bind { node, id: id.to_owned() }).await
}
