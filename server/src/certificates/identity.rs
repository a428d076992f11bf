//! A certificate chain with its private key.

use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode, Result};
use ozone_rpc::pki::{BACKDATE_MS, Certificate, PrivateKey, Subject};

/// A certificate chain with its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    /// Not empty. The holder's certificate comes first.
    chain: Vec<Certificate>,
    pub key: PrivateKey,
    pub subject: Subject,
}

impl Identity {
    /// Combines a key with a chain in PEM, which must start with a certificate that names a subject.
    pub fn new(chain: &str, key: PrivateKey) -> Result<Self> {
        let chain = Certificate::from_pem(chain)?;
        Ok(Self { subject: chain[0].subject()?, chain, key })
    }

    pub fn certificate(&self) -> &Certificate {
        &self.chain[0]
    }

    pub fn chain(&self) -> Vec<Certificate> {
        self.chain.clone()
    }

    /// Returns the key followed by the chain, in PEM.
    pub fn to_pem(&self) -> String {
        self.key.to_pem() + &self.chain.iter().map(Certificate::to_pem).collect::<String>()
    }

    pub fn is_expired(&self, now_ms: u64) -> bool {
        now_ms > self.certificate().not_after_ms
    }

    /// Returns whether a third of the certificate's lifetime has passed.
    pub fn is_due(&self, now_ms: u64) -> bool {
        let certificate = self.certificate();
        let issued_ms = certificate.not_before_ms + BACKDATE_MS;
        now_ms >= issued_ms + certificate.not_after_ms.saturating_sub(issued_ms) / 3
    }

    /// Fails with a message that compares the validity period with the clock, unless the certificate is valid now.
    pub fn check_validity(&self, now_ms: u64) -> Result<()> {
        let (certificate, now) = (self.certificate(), Utc::from_ms(now_ms));
        let problem = if self.is_expired(now_ms) {
            format!("expired at {}, and this host's clock says {now}", Utc::from_ms(certificate.not_after_ms))
        } else if now_ms < certificate.not_before_ms {
            let start = Utc::from_ms(certificate.not_before_ms);
            format!("is not valid before {start}, but this host's clock says {now}; synchronize the clocks")
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorCode::Unauthenticated, format!("the certificate of `{}` {problem}", self.subject.id)))
    }
}
