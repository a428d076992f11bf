//! Verifies a peer's certificate, and explains why one was refused.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, LazyLock, OnceLock};

use ozone_common::id::ClusterId;
use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode};
use ozone_pki::{Certificate, CertificateRole, Fingerprint, Subject};
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::crypto::ring::cipher_suite::{
    TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256,
};
use tokio_rustls::rustls::crypto::ring::kx_group::X25519;
use tokio_rustls::rustls::crypto::{CryptoProvider, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, DistinguishedName, Error as TlsError, OtherError,
    PeerIncompatible, RootCertStore, SignatureScheme,
};

use super::Trust;

/// The cryptography of all connections. AES-128 comes first because it costs the least CPU per byte.
pub(super) static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let cipher_suites = vec![TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256];
    Arc::new(CryptoProvider { cipher_suites, ..CryptoProvider::clone(&crate::https::crypto_provider()) })
});

/// The cryptography that a client offers. X25519 is as strong as AES-128 and the certificates. A server would choose
/// P-384 if that were offered too, in any order, and P-384 takes most of a handshake's CPU time.
pub(super) static CLIENT_PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(CryptoProvider { kx_groups: vec![X25519], ..CryptoProvider::clone(&PROVIDER) }));

/// Verifies the peer of one connection.
pub(super) struct Verifier {
    pub trust: Trust,
    pub revoked: Arc<BTreeSet<String>>,
    /// The cluster that the peer must belong to, if this process knows it.
    pub cluster: Option<ClusterId>,
    /// The role that the peer must have. A server accepts every role.
    pub role: Option<CertificateRole>,
    /// The subject that the peer presented. It is verified only if the handshake succeeds.
    pub presented: OnceLock<Subject>,
}

impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Verifier")
    }
}

fn refusal(reason: String) -> TlsError {
    CertificateError::Other(OtherError(Arc::new(io::Error::other(reason)))).into()
}

impl Verifier {
    fn roots(&self, intermediates: &[CertificateDer<'_>]) -> Result<Arc<RootCertStore>, TlsError> {
        match &self.trust {
            Trust::Roots(_, store) => Ok(store.clone()),
            Trust::Pinned(fingerprint) => {
                let root = intermediates.iter().find(|der| Fingerprint::of(der) == *fingerprint).ok_or_else(|| {
                    refusal("its root is not the one in the join token; the token may be for another cluster".into())
                })?;
                let mut store = RootCertStore::empty();
                store.add(root.clone())?;
                Ok(Arc::new(store))
            }
            Trust::Unverified => {
                let mut store = RootCertStore::empty();
                store.add_parsable_certificates(intermediates.iter().cloned());
                Ok(Arc::new(store))
            }
        }
    }

    /// Records the subject of `leaf`, runs `verify_chain`, and then checks the subject.
    fn verify(&self, leaf: &[u8], verify_chain: impl FnOnce() -> Result<(), TlsError>) -> Result<(), TlsError> {
        let subject = Certificate::from_der(leaf).and_then(|certificate| certificate.subject());
        let subject = subject.map(|subject| self.presented.get_or_init(|| subject));
        // A revoked peer learns that cause even after its root has been retired.
        let is_ours = |subject: &Subject| self.cluster.is_none_or(|cluster| cluster == subject.cluster);
        if subject.as_ref().is_ok_and(|subject| is_ours(subject) && self.revoked.contains(&subject.id)) {
            return Err(CertificateError::Revoked.into());
        }
        verify_chain()?;
        let subject = subject.map_err(|error| refusal(error.message))?;
        if let Some(cluster) = self.cluster.filter(|cluster| *cluster != subject.cluster) {
            return Err(refusal(format!("it belongs to cluster {}, but this is cluster {cluster}", subject.cluster)));
        }
        if let Some(role) = self.role.filter(|role| *role != subject.role) {
            return Err(refusal(format!("it has the role {}, but the role {role} is required", subject.role)));
        }
        Ok(())
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        self.verify(leaf, || {
            let parsed = ParsedCertificate::try_from(leaf)?;
            let roots = self.roots(intermediates)?;
            let algorithms = PROVIDER.signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, algorithms)
        })?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        verify_tls13_signature(message, leaf, signature, &PROVIDER.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, TlsError> {
        self.verify(leaf, || {
            let builder = WebPkiClientVerifier::builder_with_provider(self.roots(intermediates)?, PROVIDER.clone());
            let verifier = builder.build().map_err(|error| TlsError::General(error.to_string()))?;
            verifier.verify_client_cert(leaf, intermediates, now).map(drop)
        })?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        ServerCertVerifier::verify_tls12_signature(self, message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        ServerCertVerifier::verify_tls13_signature(self, message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(self)
    }
}

/// Returns whether the peer refused this process's certificate as revoked.
pub(super) fn is_own_revocation(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|error| error.downcast_ref::<TlsError>());
    matches!(error, Some(TlsError::AlertReceived(AlertDescription::CertificateRevoked)))
}

const PEER_EXPIRED: &str = "it expired at";
const OWN_EXPIRED: &str = "it has expired, or the clocks of the two hosts differ";

/// Returns whether a connection failed because the certificate of either end has expired. Unlike other refusals, that
/// can end without an admin, because a running manager replaces its certificate by itself.
///
/// The text comes from `explain_refusal` in this process. `ErrorCode` cannot gain a variant, and another retry class
/// would make clients wait for their deadline instead of reporting the expiry.
pub fn is_expiry(error: &Error) -> bool {
    error.code == ErrorCode::Unauthenticated
        && [PEER_EXPIRED, OWN_EXPIRED].iter().any(|reason| error.message.contains(reason))
}

/// Returns why a certificate was refused, by either end. Returns `None` if `error` has another cause.
pub(super) fn explain_refusal(error: &io::Error) -> Option<String> {
    let date = |time: &UnixTime| Utc::from_ms(time.as_secs().saturating_mul(1000));
    match error.get_ref()?.downcast_ref::<TlsError>()? {
        TlsError::InvalidCertificate(error) => {
            let reason = match error {
                CertificateError::ExpiredContext { time, not_after } => {
                    format!("{PEER_EXPIRED} {}, and this host's clock says {}", date(not_after), date(time))
                }
                CertificateError::NotValidYetContext { time, not_before } => format!(
                    "it is not valid before {}, but this host's clock says {}; synchronize the clocks, or if they are \
                     right, replace the certificate",
                    date(not_before),
                    date(time)
                ),
                CertificateError::Revoked => "it is revoked".to_owned(),
                CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                    "it was not issued by a trusted CA; the peer or the CA file may belong to another cluster"
                        .to_owned()
                }
                CertificateError::Other(other) => other.to_string(),
                other => other.to_string(),
            };
            Some(format!("the peer's certificate was refused: {reason}"))
        }
        TlsError::AlertReceived(alert) => {
            let reason = match alert {
                AlertDescription::CertificateExpired => OWN_EXPIRED,
                AlertDescription::CertificateRevoked => "it is revoked",
                AlertDescription::UnknownCA | AlertDescription::DecryptError => "the peer does not trust its CA",
                AlertDescription::CertificateUnknown => "it is for another cluster or role",
                AlertDescription::BadCertificate | AlertDescription::UnsupportedCertificate => {
                    "it is malformed, or lacks the extended key usage for clients or servers"
                }
                _ => return None,
            };
            Some(format!("the peer refused this process's certificate: {reason}"))
        }
        _ => None,
    }
}
