//! Converts between the tables and a seed, the file from which a group of SCMs gets its first roots and keys.

use std::collections::BTreeSet;

use ozone_common::id::ClusterId;
use ozone_common::keyring::Purpose;
use ozone_common::{Error, Result};
use ozone_proto::scm::v1::{self as wire, AuthoritySeed};
use ozone_rpc::pki::{Certificate, PrivateKey, SigningRequest};

use super::{first_certificate, issued, root_row};
use crate::core::security::{Enrollee, Seed};
use crate::tables::security::{KeyVersion, Root, Secrets, Stage, Token};

/// Validates a seed.
///
/// # Errors
/// `InvalidArgument` if a certificate or key is malformed, or if they do not belong together.
pub(super) fn parse(seed: &AuthoritySeed, cluster: ClusterId) -> Result<Seed> {
    let roots = if seed.root.is_empty() { Vec::new() } else { parse_roots(seed)? };
    let mut holders = Vec::new();
    for pem in &seed.certificates {
        let certificate = first_certificate(pem)?;
        let subject = certificate.subject()?;
        if subject.cluster != cluster {
            return Err(Error::invalid(format!("it belongs to cluster {}, not {cluster}", subject.cluster)));
        }
        let role = subject.role.name().to_owned();
        holders.push(Enrollee { id: subject.id, role, certificate: issued(&certificate, &roots)? });
    }
    let root = roots.last().map(|active| active.fingerprint.clone()).unwrap_or_default();
    let to_row = |wire::SeedToken { hash, role, expires_ms, uses, created_by }| Token {
        hash,
        role,
        expires_ms,
        uses,
        created_by,
        root: root.clone(),
        ..Token::default()
    };
    let keys = parse_keys(&seed.keys)?;
    let tokens = seed.tokens.iter().cloned().map(to_row).collect();
    Ok(Seed { roots, keys, defaults: Vec::new(), revoked: seed.revoked.clone(), holders, tokens })
}

fn parse_roots(seed: &AuthoritySeed) -> Result<Vec<Root>> {
    let list = |pem: &str| if pem.is_empty() { Ok(Vec::new()) } else { Certificate::from_pem(pem) };
    let certificate = first_certificate(&seed.root)?;
    let key = PrivateKey::from_pem(&seed.root_key)?;
    if SigningRequest::from_der(&key.signing_request()?)?.public_key() != certificate.public_key {
        return Err(Error::invalid("the root's private key does not match its certificate"));
    }
    let others = list(&seed.other_roots)?;
    let others = others.iter().filter(|other| **other != certificate);
    let mut roots: Vec<Root> =
        others.map(|other| Root { is_untracked: true, ..root_row(other, Stage::Replaced) }).collect();
    roots.push(Root {
        private_key: key.to_pem(),
        cross_certificates: list(&seed.cross_certificates)?.iter().map(Certificate::to_pem).collect(),
        ..root_row(&certificate, Stage::Active)
    });
    Ok(roots)
}

fn parse_keys(keys: &[wire::KeyVersion]) -> Result<Vec<KeyVersion>> {
    let mut rows = Vec::new();
    let mut seen = BTreeSet::new();
    for key in keys {
        let purpose: Purpose = key.purpose.parse()?;
        if key.secret.len() != 32 || !seen.insert((purpose, key.id)) {
            return Err(Error::invalid(format!("the {purpose} key {} is repeated or not 32 bytes long", key.id)));
        }
        if keys.iter().filter(|other| other.current && other.purpose == key.purpose).count() != 1 {
            return Err(Error::invalid(format!("exactly one {purpose} key must be current")));
        }
        rows.push(KeyVersion {
            purpose: key.purpose.clone(),
            id: key.id,
            secret: key.secret.clone(),
            permanent: purpose.protects_stored_data(),
            stage: if key.current { Stage::Active } else { Stage::Replaced }.into(),
            ..KeyVersion::default()
        });
    }
    Ok(rows)
}

/// Returns the seed from which a new group would continue with these secrets and revocations.
pub(super) fn export(secrets: &Secrets, revoked: &[String]) -> AuthoritySeed {
    let active = secrets.root(Stage::Active).cloned().unwrap_or_default();
    let others = secrets.roots.iter().filter(|root| root.stage() != Stage::Active);
    AuthoritySeed {
        root: active.certificate,
        root_key: active.private_key,
        cross_certificates: active.cross_certificates.concat(),
        other_roots: others.map(|root| root.certificate.as_str()).collect(),
        keys: secrets.keys.iter().map(wire_key).collect(),
        revoked: revoked.to_vec(),
        certificates: Vec::new(),
        tokens: Vec::new(),
    }
}

pub(super) fn wire_key(key: &KeyVersion) -> wire::KeyVersion {
    let current = key.stage() == Stage::Active;
    wire::KeyVersion { purpose: key.purpose.clone(), id: key.id, secret: key.secret.clone(), current }
}
