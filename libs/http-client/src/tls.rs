//! Builds the TLS configuration from the system's root certificates, extra CA certificates and a client certificate.

use std::fmt;
use std::sync::{Arc, LazyLock};

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::Error;
use crate::verifier::Verifier;

const UNSUPPORTED_KEY: &str =
    "the key is malformed or of an unsupported type; use ECDSA P-256 or P-384, Ed25519, or RSA of 2048 to 4096 bits";

/// The system's root certificates, and the first error from reading them. They are read once per process.
static SYSTEM_ROOTS: LazyLock<(RootCertStore, Option<String>)> = LazyLock::new(|| {
    let system = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(system.certs);
    (roots, system.errors.first().map(ToString::to_string))
});

/// A certificate chain and its private key, both in PEM format, for servers that authenticate their clients.
#[derive(Clone, Copy)]
pub struct ClientIdentity<'a> {
    /// The client's certificate, followed by any intermediate certificates.
    pub certificate_pem: &'a [u8],
    /// The unencrypted private key, in PKCS#8, PKCS#1 or SEC1 form.
    pub key_pem: &'a [u8],
}

/// The TLS settings of a client. Clones share the certificates and the session cache.
#[derive(Clone)]
pub struct TlsConfig(Arc<ClientConfig>);

impl TlsConfig {
    /// Creates a configuration that trusts the system's root certificates and the certificates in `extra_ca_pem`, and
    /// presents `identity` if the server requests a client certificate. `extra_ca_pem` may contain the server's own
    /// self-signed certificate.
    ///
    /// # Errors
    /// Returns [`Error::InvalidCa`] or [`Error::InvalidIdentity`] if an argument is malformed, and [`Error::TlsConfig`]
    /// if no root certificate is available because the system's are unreadable.
    pub fn new(extra_ca_pem: Option<&[u8]>, identity: Option<ClientIdentity<'_>>) -> Result<Self, Error> {
        let (system_roots, system_error) = &*SYSTEM_ROOTS;
        let mut roots = system_roots.clone();
        let configured = extra_ca_pem.map_or(Ok(Vec::new()), parse_certificates);
        let configured = configured.map_err(|error| Error::InvalidCa(error.into()))?;
        for certificate in &configured {
            roots.add(certificate.clone()).map_err(|error| Error::InvalidCa(error.into()))?;
        }
        // One unreadable file in the system's store must not disable the other certificates.
        if roots.is_empty()
            && let Some(error) = system_error
        {
            return Err(Error::TlsConfig(error.clone().into()));
        }
        let provider = provider();
        let verifier = Verifier { roots, configured, algorithms: provider.signature_verification_algorithms };
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| Error::TlsConfig(error.into()))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let Some(identity) = identity else { return Ok(Self(Arc::new(builder.with_no_client_auth()))) };
        let chain =
            parse_certificates(identity.certificate_pem).map_err(|error| Error::InvalidIdentity(error.into()))?;
        // The parser's error may quote a line of the key, so it is not passed on.
        let key = PrivateKeyDer::from_pem_slice(identity.key_pem)
            .map_err(|_| Error::InvalidIdentity("the PEM data contains no unencrypted private key".into()))?;
        if provider.key_provider.load_private_key(key.clone_key()).is_err() {
            return Err(Error::InvalidIdentity(UNSUPPORTED_KEY.into()));
        }
        let config = builder.with_client_auth_cert(chain, key).map_err(|error| Error::InvalidIdentity(error.into()))?;
        Ok(Self(Arc::new(config)))
    }

    /// Returns the rustls configuration, for protocols other than HTTP.
    pub fn rustls(&self) -> Arc<ClientConfig> {
        self.0.clone()
    }
}

impl fmt::Debug for TlsConfig {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("TlsConfig").finish_non_exhaustive()
    }
}

/// Returns the certificates in `pem`, of which there must be at least one.
fn parse_certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let certificates = certificates.map_err(|error| error.to_string())?;
    if certificates.is_empty() {
        return Err("the PEM data contains no certificate".to_owned());
    }
    Ok(certificates)
}

/// Returns the ring provider, because ring is the project's only cryptographic library.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but the alternative is a second library, in C")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
