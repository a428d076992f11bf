//! Builds the TLS configuration from the system's root certificates and any extra CA certificates.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::Error;

/// Adds every certificate in `pem` to `roots`.
pub(crate) fn add_pem(roots: &mut RootCertStore, pem: &[u8]) -> Result<(), Error> {
    let before = roots.len();
    for certificate in CertificateDer::pem_slice_iter(pem) {
        let certificate = certificate.map_err(|error| Error::InvalidCa(error.into()))?;
        roots.add(certificate).map_err(|error| Error::InvalidCa(error.into()))?;
    }
    if roots.len() == before {
        return Err(Error::InvalidCa("the PEM data contains no certificate".into()));
    }
    Ok(())
}

/// Returns the configuration for one connection.
///
/// The system's root certificates are read on every call, so a change to them takes effect without a restart. A caller
/// that sends frequent HTTPS requests would need a cache here.
pub(crate) fn client_config(extra_roots: &RootCertStore) -> Result<ClientConfig, Error> {
    let system = rustls_native_certs::load_native_certs();
    let mut roots = extra_roots.clone();
    roots.add_parsable_certificates(system.certs);
    // One unreadable file in the system's store must not disable the other certificates.
    if roots.is_empty()
        && let Some(error) = system.errors.into_iter().next()
    {
        return Err(Error::TlsConfig(error.into()));
    }
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::TlsConfig(error.into()))?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// Returns the ring provider, because ring is the project's only cryptographic library.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but the alternative is a second library, in C")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
