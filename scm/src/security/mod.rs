//! The certificate authority and the key service (docs/operations/certificates.md).
//!
//! Every node polls the leader for its roots, revocations and keys ([`trust`]), and thereby acknowledges what it has.
//! The leader uses those acknowledgements to decide when a new key or root may be used ([`rotation`]). This module
//! generates and signs; [`crate::core::security`] decides what is stored.

mod addresses;
pub(crate) mod certificates;
#[cfg(test)]
mod host_test;
pub(crate) mod https;
pub(crate) mod join_secrets;
pub(crate) mod report;
pub(crate) mod rotation;
#[cfg(test)]
mod security_test;
mod seed;
#[cfg(test)]
pub(crate) mod test_cluster;
pub(crate) mod tokens;
pub(crate) mod trust;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::keyring::Purpose;
use ozone_common::{Error, ErrorCode, Result};
use ozone_kvstore::Read;
use ozone_rpc::pki::{Authority, Certificate, PrivateKey};
use parking_lot::Mutex;

use crate::config::Config;
use crate::core::Command;
use crate::core::security::{self as core, Failure, SecurityChange, Seed};
use crate::scm::{Scm, storage_error};
use crate::tables::security::{Issued, KeyVersion, Root, Secrets, Stage};

/// The soft state of the certificate authority.
pub(crate) struct Security {
    seed: Option<Seed>,
    /// The last term in which this member has imported its seed.
    imported_term: AtomicU64,
    /// The last poll of each certificate ID.
    polls: Mutex<BTreeMap<String, Poll>>,
}

/// A holder's last call of `SyncTrust` on this member.
#[derive(Clone)]
struct Poll {
    /// The boot time of the call.
    at: Duration,
    /// The trust version that the holder has applied.
    version: u64,
}

impl Security {
    /// Returns whether the holder of a certificate ID has called this process.
    pub(crate) fn has_polled(&self, id: &str) -> bool {
        self.polls.lock().contains_key(id)
    }

    /// Returns the boot time of the last call from the holder of a certificate ID.
    pub(crate) fn last_poll(&self, id: &str) -> Option<Duration> {
        self.polls.lock().get(id).map(|poll| poll.at)
    }

    /// Returns the boot time of the last call from a sibling of `id`. A revocation of `id` includes its siblings.
    pub(crate) fn last_poll_of_siblings(&self, id: &str) -> Option<Duration> {
        let prefix = format!("{id}{}", crate::core::security::holders::SIBLING_SEPARATOR);
        self.polls.lock().iter().filter(|(other, _)| other.starts_with(&prefix)).map(|(_, poll)| poll.at).max()
    }

    /// # Errors
    /// `InvalidArgument` if the seed is malformed.
    pub(crate) fn new(config: &Config, cluster: ClusterId) -> Result<Self> {
        let seed = config.seed.as_ref().map(|seed| seed::parse(seed, cluster)).transpose();
        let seed = seed.map_err(|error| error.context("invalid seed in the SCM's certificate directory"))?;
        Ok(Self { seed, imported_term: AtomicU64::new(0), polls: Mutex::default() })
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Rejected(error) => error,
            Failure::Storage(error) => storage_error(error),
        }
    }
}

/// Runs `read` on a consistent view of the applied tables.
fn read<T>(scm: &Scm, read: impl FnOnce(&dyn Read) -> std::result::Result<T, Failure>) -> Result<T> {
    let view = scm.log.view();
    Ok(read(&view)?)
}

fn secrets(scm: &Scm) -> Result<Secrets> {
    Secrets::read(&scm.log.view()).map_err(storage_error)
}

/// Makes a change. Nothing is logged if the applied tables show that it is invalid or has no effect, so the caller must
/// have passed a read barrier.
async fn submit(scm: &Scm, change: SecurityChange) -> Result<()> {
    if !read(scm, |view| core::rows(view, scm.now_ms(), change.clone()))?.is_empty() {
        scm.log.propose(None, Command::Security(change)).await?;
    }
    Ok(())
}

/// Passes a read barrier, and imports this member's seed once in each term. Every request starts with this.
///
/// # Errors
/// `Unavailable` if neither the tables nor this member's seed have any keys.
pub(crate) async fn prepare(scm: &Scm) -> Result<()> {
    let term = scm.log.status().term;
    scm.log.read_barrier().await?;
    if term != 0 && scm.security.imported_term.load(Ordering::SeqCst) == term {
        return Ok(());
    }
    let mut seed = match &scm.security.seed {
        Some(seed) => seed.clone(),
        None if secrets(scm)?.keys.is_empty() => {
            let text = "the SCM's leader has no seed in its certificate directory; copy it from `ozone init`";
            return Err(Error::new(ErrorCode::Unavailable, text));
        }
        None => Seed::default(),
    };
    seed.defaults = Purpose::ALL.map(|purpose| generate_key(&scm.env, purpose)).into();
    submit(scm, SecurityChange::Import(seed)).await?;
    scm.security.imported_term.store(term, Ordering::SeqCst);
    Ok(())
}

/// Generates a key. Its ID is random, so that an SCM that was restored from a backup does not use an ID twice.
fn generate_key(env: &Env, purpose: Purpose) -> KeyVersion {
    let mut secret = vec![0; 32];
    env.rng.fill(&mut secret);
    KeyVersion {
        purpose: purpose.name().to_owned(),
        // 0 is the ID of the key that is derived from a cluster secret.
        id: (env.rng.next_u64() as u32).max(1),
        secret: secret.into(),
        permanent: purpose.protects_stored_data(),
        ..KeyVersion::default()
    }
}

/// Returns the root that issues certificates.
///
/// # Errors
/// `NotSupported` if the site uses its own PKI.
fn active_root(secrets: &Secrets) -> Result<&Root> {
    secrets.root(Stage::Active).ok_or_else(|| {
        let text = "the SCM issues no certificates, because this cluster uses the site's own PKI; get one from there";
        Error::new(ErrorCode::NotSupported, text)
    })
}

fn authority(root: &Root) -> Result<Authority> {
    Ok(Authority { certificate: first_certificate(&root.certificate)?, key: PrivateKey::from_pem(&root.private_key)? })
}

fn first_certificate(pem: &str) -> Result<Certificate> {
    Certificate::from_pem(pem)?.into_iter().next().ok_or_else(|| Error::invalid("no certificate found"))
}

/// Returns the row of a root. It is due for rotation in the last fifth of its lifetime and in its last two years.
fn root_row(certificate: &Certificate, stage: Stage) -> Root {
    let lifetime_ms = certificate.not_after_ms.saturating_sub(certificate.not_before_ms);
    Root {
        fingerprint: certificate.fingerprint().to_string(),
        certificate: certificate.to_pem(),
        stage: stage.into(),
        rotate_ms: certificate.not_after_ms - lifetime_ms.min(rotation::ROOT_LIFETIME_MS) / 5,
        ..Root::default()
    }
}

/// Returns the record of a certificate. Its root is the one of `roots` that has the name of its issuer, if any.
fn issued(certificate: &Certificate, roots: &[Root]) -> Result<Issued> {
    let mut issuer = String::new();
    for root in roots {
        if first_certificate(&root.certificate)?.name == certificate.issuer {
            issuer.clone_from(&root.fingerprint);
        }
    }
    Ok(Issued {
        pem: certificate.to_pem(),
        root: issuer,
        public_key: certificate.public_key.clone().into(),
        not_before_ms: certificate.not_before_ms,
        not_after_ms: certificate.not_after_ms,
    })
}

/// Returns the certificates of all trusted roots, newest first.
fn roots_pem(secrets: &Secrets) -> String {
    secrets.roots.iter().rev().map(|root| root.certificate.as_str()).collect()
}
