//! The certificate authority: a root certificate with its private key.

use ozone_common::Error;
use ozone_common::id::ClusterId;
use ozone_common::time::Utc;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyUsagePurpose, PublicKeyData, SanType, SigningKey,
};
use ring::digest::{SHA256, digest};
use ring::hmac;
use ring::rand::SystemRandom;
use time::OffsetDateTime;

use crate::derived_key::DerivedKey;
use crate::https_name::ROLE_DOMAIN;
use crate::key::signing_error;
use crate::{Certificate, CertificateRole, HTTPS_NAMES_MAX, PrivateKey, SigningRequest, Subject, https_name};

/// How long before its issue a certificate becomes valid, in milliseconds. This is the tolerated clock skew.
pub const BACKDATE_MS: u64 = 5 * 60 * 1000;

/// The start of 2025. A clock that shows an earlier time is wrong.
const EARLIEST_MS: u64 = 1_735_689_600_000;
/// The validity period of a derived root, from 2025 to 2125. It cannot depend on when the root is derived.
const DERIVED_VALIDITY_MS: (u64, u64) = (EARLIEST_MS, 4_891_363_200_000);
/// The encoding of an Ed25519 private key in PKCS #8, up to its 32 bytes (RFC 8410, section 7).
const ED25519_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// A root certificate with its private key.
#[derive(Clone, Debug)]
pub struct Authority {
    /// The self-signed root certificate.
    pub certificate: Certificate,
    /// The root's private key.
    pub key: PrivateKey,
}

impl Authority {
    /// Generates a new root for `cluster`, which ends `lifetime_ms` after `now_ms`. Clients keep a root for years, so
    /// it tolerates a wrong clock: it is valid from 2025 at the latest, and its lifetime never starts before then.
    ///
    /// # Errors
    /// `InvalidArgument` if the validity period is out of range.
    pub fn generate(cluster: ClusterId, now_ms: u64, lifetime_ms: u64) -> Result<Self, Error> {
        let key = PrivateKey::generate()?;
        let pair = key.key_pair()?;
        let params = root_params(cluster, &pair, now_ms, now_ms.max(EARLIEST_MS).saturating_add(lifetime_ms))?;
        let certificate = Certificate::from_der(params.self_signed(&pair).map_err(signing_error)?.der())?;
        Ok(Self { certificate, key })
    }

    /// Derives a cluster's ID and its root from a random secret. Every holder of the secret gets the same certificate,
    /// because Ed25519 signatures are deterministic.
    ///
    /// # Errors
    /// `Internal` if the certificate cannot be signed.
    pub fn derive(secret: &[u8]) -> Result<(ClusterId, Self), Error> {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, secret);
        let mut id = [0; 16];
        id.copy_from_slice(&hmac::sign(&secret, b"ozone bootstrap cluster ID").as_ref()[..16]);
        let seed = hmac::sign(&secret, b"ozone bootstrap root key");
        let key = PrivateKey::from_pkcs8([&ED25519_PREFIX[..], seed.as_ref()].concat());
        let cluster = ClusterId::from_bytes(id);
        Ok((cluster, Self { certificate: derived_root(cluster, &key.key_pair()?)?, key }))
    }

    /// Returns the root that certifies HTTPS servers in place of this one, if this one is [derived](Self::derive).
    /// Browsers, Windows and Java before 15 cannot verify Ed25519, so it has a P-256 key that is derived in turn.
    ///
    /// # Errors
    /// `Internal` if the certificate cannot be signed.
    pub fn https_root(&self, cluster: ClusterId) -> Result<Option<Self>, Error> {
        if !self.key.der().starts_with(&ED25519_PREFIX) {
            return Ok(None);
        }
        let derived = DerivedKey::new(&self.key, "ozone HTTPS root key")?;
        Ok(Some(Self { certificate: derived_root(cluster, &derived)?, key: derived.key }))
    }

    /// Issues a certificate for the key of `request`. It ends after `lifetime_ms`, or with the root if that is earlier.
    ///
    /// # Errors
    /// `InvalidArgument` if the root has expired or is malformed.
    pub fn issue(
        &self,
        subject: &Subject,
        request: &SigningRequest,
        now_ms: u64,
        lifetime_ms: u64,
    ) -> Result<Certificate, Error> {
        let mut params = base_params(&subject.id, now_ms, self.end_ms(now_ms, lifetime_ms)?)?;
        params.subject_alt_names = vec![SanType::URI(subject.to_string().try_into().map_err(signing_error)?)];
        if matches!(subject.role, CertificateRole::Om | CertificateRole::Scm) {
            // Standard gRPC clients verify a DNS name. It names the role, because the CA cannot verify host names.
            let name = format!("{}.{ROLE_DOMAIN}", subject.role);
            params.subject_alt_names.push(SanType::DnsName(name.try_into().map_err(signing_error)?));
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if subject.role != CertificateRole::Admin {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        self.sign(params, &request.0)
    }

    /// Generates a key and issues a certificate for it, as [`Self::issue`] does.
    ///
    /// # Errors
    /// See [`Self::issue`].
    pub fn issue_with_key(
        &self,
        subject: &Subject,
        now_ms: u64,
        lifetime_ms: u64,
    ) -> Result<(Certificate, PrivateKey), Error> {
        let key = PrivateKey::generate()?;
        let request = SigningRequest::from_der(&key.signing_request()?)?;
        Ok((self.issue(subject, &request, now_ms, lifetime_ms)?, key))
    }

    /// Issues a certificate for an HTTPS server at these host names or IP addresses, and returns its chain in PEM. It
    /// names no role, so it opens no connection inside the cluster.
    ///
    /// # Errors
    /// `InvalidArgument` if [`https_name`] refuses a host, if there are none or too many, or if the root has expired.
    pub fn issue_for_hosts(
        &self,
        cluster: ClusterId,
        hosts: &[String],
        request: &SigningRequest,
        now_ms: u64,
        lifetime_ms: u64,
    ) -> Result<String, Error> {
        if !(1..=HTTPS_NAMES_MAX).contains(&hosts.len()) {
            return Err(Error::invalid(format!("a certificate for HTTPS needs 1 to {HTTPS_NAMES_MAX} names")));
        }
        let hosts = hosts.iter().map(|host| https_name(host)).collect::<Result<Vec<_>, _>>()?;
        // Some clients take the common name for a host name, which this one cannot be.
        let mut params = base_params("O3 HTTPS server", now_ms, self.end_ms(now_ms, lifetime_ms)?)?;
        params.subject_alt_names = CertificateParams::new(hosts).map_err(signing_error)?.subject_alt_names;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        Ok(self.sign_for_all_clients(cluster, params, &request.0, now_ms)?.iter().map(Certificate::to_pem).collect())
    }

    /// Certifies the root `next` of `cluster`. A client that trusts only this root, or only its HTTPS root, accepts the
    /// certificates of `next` if their chain includes the result.
    ///
    /// # Errors
    /// `InvalidArgument` if this root has expired or a key is malformed.
    pub fn cross_sign(&self, cluster: ClusterId, next: &Self, now_ms: u64) -> Result<Vec<Certificate>, Error> {
        let pair = next.key.key_pair()?;
        let params = root_params(cluster, &pair, now_ms, self.end_ms(now_ms, u64::MAX)?)?;
        self.sign_for_all_clients(cluster, params, &pair, now_ms)
    }

    /// Returns a chain that leads to this root, by way of its HTTPS root if it has one.
    fn sign_for_all_clients(
        &self,
        cluster: ClusterId,
        params: CertificateParams,
        key: &impl PublicKeyData,
        now_ms: u64,
    ) -> Result<Vec<Certificate>, Error> {
        let Some(root) = self.https_root(cluster)? else { return Ok(vec![self.sign(params, key)?]) };
        let pair = root.key.key_pair()?;
        let link = self.sign(root_params(cluster, &pair, now_ms, self.end_ms(now_ms, u64::MAX)?)?, &pair)?;
        Ok(vec![root.sign(params, key)?, link])
    }

    fn end_ms(&self, now_ms: u64, lifetime_ms: u64) -> Result<u64, Error> {
        match self.certificate.not_after_ms {
            end_ms if end_ms <= now_ms => Err(Error::invalid(format!(
                "the root certificate expired at {}, and the clock says {}",
                Utc::from_ms(end_ms),
                Utc::from_ms(now_ms)
            ))),
            end_ms => Ok(end_ms.min(now_ms.saturating_add(lifetime_ms))),
        }
    }

    fn sign(&self, mut params: CertificateParams, key: &impl PublicKeyData) -> Result<Certificate, Error> {
        let issuer = Issuer::from_ca_cert_der(&self.certificate.der().into(), self.key.key_pair()?)
            .map_err(|error| Error::invalid(format!("invalid root certificate: {error}")))?;
        params.use_authority_key_identifier_extension = true;
        Certificate::from_der(params.signed_by(key, &issuer).map_err(signing_error)?.der())
    }
}

/// Returns a root that depends only on its cluster and its key, provided that the key signs deterministically.
fn derived_root(cluster: ClusterId, key: &impl SigningKey) -> Result<Certificate, Error> {
    let mut params = root_params(cluster, key, DERIVED_VALIDITY_MS.0, DERIVED_VALIDITY_MS.1)?;
    params.serial_number = Some(vec![1_u8].into());
    Certificate::from_der(params.self_signed(key).map_err(signing_error)?.der())
}

/// Returns the fields of a root. Its name includes a hash of its key, so that the roots of a cluster differ in name.
fn root_params(
    cluster: ClusterId,
    key: &impl PublicKeyData,
    now_ms: u64,
    end_ms: u64,
) -> Result<CertificateParams, Error> {
    let hash = hex::encode(&digest(&SHA256, key.der_bytes()).as_ref()[..4]);
    let mut params = base_params(&format!("O3 {cluster} root {hash}"), now_ms.min(EARLIEST_MS), end_ms)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn base_params(name: &str, now_ms: u64, end_ms: u64) -> Result<CertificateParams, Error> {
    let to_time = |ms: u64| {
        let time = i64::try_from(ms / 1000).ok().and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok());
        time.ok_or_else(|| Error::invalid("a certificate must end before the year 10000"))
    };
    let random = ring::rand::generate(&SystemRandom::new());
    let mut serial: [u8; 16] = random.map_err(|_| Error::internal("failed to generate a serial number"))?.expose();
    // The number is positive, and its encoding always has 16 bytes.
    serial[0] = serial[0] & 0x3f | 0x40;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(serial.to_vec().into());
    params.not_before = to_time(now_ms.saturating_sub(BACKDATE_MS))?;
    params.not_after = to_time(end_ms)?;
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);

    #[test]
    fn takes_only_the_public_key_from_a_request() {
        let authority = Authority::generate(CLUSTER, NOW_MS, 60_000).unwrap();
        let mut asked = CertificateParams::default();
        asked.subject_alt_names = vec![SanType::URI(format!("ozone://{CLUSTER}/scm/scm1").try_into().unwrap())];
        let key = PrivateKey::generate().unwrap();
        let der = asked.serialize_request(&key.key_pair().unwrap()).unwrap().der().to_vec();
        let request = SigningRequest::from_der(&der).unwrap();
        let subject = Subject::new(CLUSTER, CertificateRole::Datanode, "dn1").unwrap();
        let issued = authority.issue(&subject, &request, NOW_MS, 600_000).unwrap();
        assert_eq!((issued.subject().unwrap(), issued.is_ca), (subject.clone(), false));
        assert_eq!(issued.public_key, request.public_key());
        assert_eq!((issued.not_before_ms, issued.not_after_ms), (NOW_MS - BACKDATE_MS, NOW_MS + 60_000));
        assert!(authority.issue(&subject, &request, NOW_MS + 60_000, 1).unwrap_err().message.contains("expired"));

        for position in 0..der.len() {
            let mut changed = der.clone();
            changed[position] ^= 0x10;
            let parsed = SigningRequest::from_der(&changed);
            assert!(parsed.is_err() || parsed.unwrap().public_key() == request.public_key(), "{position}");
        }
        assert!(SigningRequest::from_der(&[0; SigningRequest::SIZE_MAX + 1]).unwrap_err().message.contains("maximum"));
    }

    #[test]
    fn root_and_cross_certificate_from_a_wrong_clock_are_valid_at_the_true_time() {
        const YEAR_MS: u64 = 365 * 24 * 3_600_000;
        let first = Authority::generate(CLUSTER, NOW_MS, 10 * YEAR_MS).unwrap();
        for clock_ms in [0, NOW_MS - YEAR_MS, NOW_MS + 9 * YEAR_MS] {
            let next = Authority::generate(CLUSTER, clock_ms, 10 * YEAR_MS).unwrap();
            for certificate in [first.cross_sign(CLUSTER, &next, clock_ms).unwrap().remove(0), next.certificate] {
                assert!(certificate.not_before_ms < NOW_MS, "{clock_ms}");
                assert!(certificate.not_after_ms > NOW_MS + 7 * YEAR_MS, "{clock_ms}");
            }
        }
    }

    #[test]
    fn derived_root_depends_only_on_the_secret() {
        let [(cluster, first), (same, second), (other, third)] =
            [b"one", b"one", b"two"].map(|secret| Authority::derive(secret).unwrap());
        assert_eq!((cluster, &first.certificate), (same, &second.certificate));
        assert!(cluster != other && first.key != third.key);
        let subject = Subject::new(cluster, CertificateRole::Om, "om").unwrap();
        assert_eq!(first.issue_with_key(&subject, NOW_MS, 1000).unwrap().0.issuer, second.certificate.name);
        let request = SigningRequest::from_der(&first.key.signing_request().unwrap()).unwrap();
        assert_eq!(request.public_key(), first.certificate.public_key);
    }

    #[test]
    fn https_root_depends_only_on_the_derived_root() {
        let [first, second, other] = [b"one", b"one", b"two"].map(|secret| {
            let (cluster, authority) = Authority::derive(secret).unwrap();
            authority.https_root(cluster).unwrap().unwrap()
        });
        assert_eq!(first.certificate, second.certificate);
        assert_ne!(first.certificate.public_key, other.certificate.public_key);
        assert_eq!(first.key.key_pair().unwrap().algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
        x509_parser::parse_x509_certificate(first.certificate.der()).unwrap().1.verify_signature(None).unwrap();
        assert!(Authority::generate(CLUSTER, NOW_MS, 1000).unwrap().https_root(CLUSTER).unwrap().is_none());
    }

    #[test]
    fn reads_a_key_and_its_chain_from_one_text() {
        let authority = Authority::generate(CLUSTER, NOW_MS, 60_000).unwrap();
        let key = PrivateKey::generate().unwrap();
        let request = SigningRequest::from_der(&key.signing_request().unwrap()).unwrap();
        let hosts = ["localhost", "192.0.2.1", "::1"].map(String::from);
        let chain = authority.issue_for_hosts(CLUSTER, &hosts, &request, NOW_MS, 1000).unwrap();
        let leaf = Certificate::from_pem(&chain).unwrap().remove(0);
        assert_eq!(leaf.hosts, hosts);
        let text = [key.to_pem(), leaf.to_pem(), authority.certificate.to_pem()].concat();
        assert_eq!(PrivateKey::from_pem(&text).unwrap(), key);
        assert!(leaf.subject().is_err());
        assert_eq!(Certificate::from_pem(&text).unwrap(), [leaf.clone(), authority.certificate]);
        assert!(PrivateKey::from_pem(&leaf.to_pem()).is_err());
        assert!(Certificate::from_pem(&key.to_pem()).is_err());
    }
}
