//! Mutual TLS 1.3 between the roles and their clients.
//!
//! A peer is identified by the [`Subject`] in its certificate, so host names are not verified. A server accepts a
//! client without a certificate, because users and joining nodes have none, and each service decides what such a client
//! may do. Sessions are never resumed, so every connection is verified against the current roots and revocations.

mod handshake;
mod read_ahead;
mod stream;
#[cfg(test)]
mod tls_test;
mod verify;

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use ozone_common::Error;
use ozone_common::id::ClusterId;
use ozone_common::peer::read_private;
use ozone_pki::{Certificate, Fingerprint, PrivateKey, Subject, files};
use parking_lot::RwLock;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;

use self::stream::OpenConnections;
pub use self::stream::{ChannelBinding, Stream};
pub use self::verify::is_expiry;
use crate::https::IssuedCertificate;

/// A server sends up to this many roots after its chain, so that a joining node finds the one that its token pins.
const SENT_ROOTS_MAX: usize = 4;

/// The TLS configuration of a process: whom it trusts, and its own certificate. Clones share it, and a change applies
/// to all later connections.
#[derive(Clone)]
pub struct Tls(Arc<Shared>);

struct Shared {
    /// The cluster of the process's own certificate. Peers must belong to it.
    cluster: Option<ClusterId>,
    state: RwLock<State>,
    connections: OpenConnections,
    https: Arc<IssuedCertificate>,
}

#[derive(Clone)]
struct State {
    trust: Trust,
    identity: Option<Arc<OwnIdentity>>,
    revoked: Arc<BTreeSet<String>>,
}

#[derive(Clone)]
enum Trust {
    Roots(Arc<[Certificate]>, Arc<RootCertStore>),
    /// The root is taken from the server's chain.
    Pinned(Fingerprint),
    /// Any root in the server's chain will do.
    Unverified,
}

struct OwnIdentity {
    subject: Subject,
    chain: Vec<Certificate>,
    key: CertifiedKey,
}

impl Trust {
    fn from_roots(roots: Vec<Certificate>) -> Result<Self, Error> {
        if roots.is_empty() {
            return Err(Error::invalid("at least one root certificate is required"));
        }
        let mut store = RootCertStore::empty();
        for root in &roots {
            let added = store.add(CertificateDer::from(root.der()));
            added.map_err(|error| Error::invalid(format!("invalid root certificate `{}`: {error}", root.name)))?;
        }
        Ok(Self::Roots(roots.into(), Arc::new(store)))
    }
}

impl OwnIdentity {
    fn new(chain: Vec<Certificate>, key: &PrivateKey) -> Result<Self, Error> {
        let subject = chain.first().ok_or_else(|| Error::invalid("the certificate chain is empty"))?.subject()?;
        let key = PrivateKeyDer::try_from(key.der().to_vec())
            .map_err(|reason| Error::invalid(format!("invalid private key: {reason}")))?;
        if verify::PROVIDER.key_provider.load_private_key(key.clone_key()).is_err() {
            return Err(Error::invalid(format!("invalid private key: {}", crate::https::UNSUPPORTED_KEY)));
        }
        let encoded = chain.iter().map(|certificate| certificate.der().to_vec().into()).collect();
        let key = CertifiedKey::from_der(encoded, key, &verify::PROVIDER).map_err(|error| {
            Error::invalid(format!(
                "the private key is invalid or does not match the certificate of {subject}: {error}"
            ))
        })?;
        Ok(Self { subject, chain, key })
    }
}

impl Tls {
    fn from_parts(trust: Trust, identity: Option<OwnIdentity>) -> Self {
        let cluster = identity.as_ref().map(|identity| identity.subject.cluster);
        let state = State { trust, identity: identity.map(Arc::new), revoked: Arc::default() };
        let connections = OpenConnections::default();
        Self(Arc::new(Shared { cluster, state: RwLock::new(state), connections, https: Arc::default() }))
    }

    /// Creates the configuration of a role or an admin. `chain` starts with the certificate of `key`.
    ///
    /// # Errors
    /// `InvalidArgument` if there is no root, the certificate names no subject, or the key does not match it.
    pub fn new(roots: Vec<Certificate>, chain: Vec<Certificate>, key: &PrivateKey) -> Result<Self, Error> {
        Ok(Self::from_parts(Trust::from_roots(roots)?, Some(OwnIdentity::new(chain, key)?)))
    }

    /// Creates the configuration of a user, who has no certificate.
    ///
    /// # Errors
    /// `InvalidArgument` if there is no root or a root is malformed.
    pub fn client(roots: Vec<Certificate>) -> Result<Self, Error> {
        Ok(Self::from_parts(Trust::from_roots(roots)?, None))
    }

    /// Creates the configuration of a joining node, which knows only a root's fingerprint.
    pub fn pinned(root: Fingerprint) -> Self {
        Self::from_parts(Trust::Pinned(root), None)
    }

    /// Creates a configuration that accepts the servers of any cluster. The caller must send no secret, and must
    /// authenticate each response itself.
    pub fn unverified() -> Self {
        Self::from_parts(Trust::Unverified, None)
    }

    /// Loads the configuration of a role or an admin from its certificate directory ([`files`]).
    ///
    /// # Errors
    /// `InvalidArgument` if a file is missing or invalid, or if other users can read the private key.
    pub fn from_directory(directory: &Path) -> Result<Self, Error> {
        let roots = read_certificates(&directory.join(files::ROOTS))?;
        let path = directory.join(files::IDENTITY);
        let text = read_private(&path, files::SIZE_MAX).map_err(|error| Error::invalid(error.to_string()))?;
        let load = || Self::new(roots, Certificate::from_pem(&text)?, &PrivateKey::from_pem(&text)?);
        load().map_err(|error| error.context(format_args!("`{}`", path.display())))
    }

    /// Returns the subject of this process's certificate, if it has one.
    pub fn subject(&self) -> Option<Subject> {
        self.0.state.read().identity.as_ref().map(|identity| identity.subject.clone())
    }

    /// Returns this process's certificate followed by its intermediates, or nothing if it has no certificate.
    pub fn chain(&self) -> Vec<Certificate> {
        self.0.state.read().identity.as_ref().map(|identity| identity.chain.clone()).unwrap_or_default()
    }

    /// Returns the trusted roots, or nothing if the root is pinned.
    pub fn roots(&self) -> Vec<Certificate> {
        match &self.0.state.read().trust {
            Trust::Roots(roots, _) => roots.to_vec(),
            Trust::Pinned(_) | Trust::Unverified => Vec::new(),
        }
    }

    /// Replaces the trusted roots. Open connections are not verified again.
    ///
    /// # Errors
    /// `InvalidArgument` if there is no root or a root is malformed. Nothing changes in that case.
    pub fn set_roots(&self, roots: Vec<Certificate>) -> Result<(), Error> {
        self.0.state.write().trust = Trust::from_roots(roots)?;
        Ok(())
    }

    /// Replaces this process's certificate with another one for the same subject.
    ///
    /// # Errors
    /// `InvalidArgument` if the subject differs or the key does not match. Nothing changes in that case.
    pub fn set_identity(&self, chain: Vec<Certificate>, key: &PrivateKey) -> Result<(), Error> {
        let identity = OwnIdentity::new(chain, key)?;
        if self.subject().as_ref() != Some(&identity.subject) {
            return Err(Error::invalid(format!("the new certificate is for another subject, {}", identity.subject)));
        }
        self.0.state.write().identity = Some(Arc::new(identity));
        Ok(())
    }

    /// Replaces the set of revoked subject IDs, and ends all open connections with those subjects.
    pub fn set_revoked(&self, ids: BTreeSet<String>) {
        let ids = Arc::new(ids);
        // ORDER: publish the set first. A connection checks it after registering, so it cannot miss a revocation.
        self.0.state.write().revoked = ids.clone();
        self.0.connections.end(&ids);
    }

    /// Returns whether the subject with this ID is revoked.
    pub fn is_revoked(&self, id: &str) -> bool {
        self.0.state.read().revoked.contains(id)
    }

    /// Returns a token that is cancelled once an SCM has refused this process's own certificate as revoked.
    pub fn own_revocation(&self) -> tokio_util::sync::CancellationToken {
        self.0.connections.own_revocation.child_token()
    }

    /// Returns the certificate that the cluster's CA has issued for this role's HTTPS port.
    pub fn https(&self) -> &Arc<IssuedCertificate> {
        &self.0.https
    }

    fn state(&self) -> State {
        self.0.state.read().clone()
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.subject() {
            Some(subject) => write!(f, "Tls({subject})"),
            None => f.write_str("Tls(no certificate)"),
        }
    }
}

/// Reads the certificates of a PEM file, such as a CA file.
///
/// # Errors
/// `InvalidArgument` if the file is unreadable, too large or has no valid certificate.
pub fn read_certificates(path: &Path) -> Result<Vec<Certificate>, Error> {
    let text = std::fs::File::open(path).and_then(|file| ozone_common::text::read(file, files::SIZE_MAX));
    let certificates =
        text.map_err(|error| Error::invalid(error.to_string())).and_then(|text| Certificate::from_pem(&text));
    certificates.map_err(|error| error.context(format_args!("failed to read certificates from `{}`", path.display())))
}
