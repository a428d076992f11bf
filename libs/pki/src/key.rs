//! Private keys and certificate signing requests.

use std::fmt;

use ozone_common::Error;
use rcgen::{CertificateParams, CertificateSigningRequestParams, KeyPair, PublicKeyData};

/// The encoding of a private key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Pkcs8,
    Pkcs1,
    Sec1,
}

impl Encoding {
    const fn pem_tag(self) -> &'static str {
        match self {
            Self::Pkcs8 => "PRIVATE KEY",
            Self::Pkcs1 => "RSA PRIVATE KEY",
            Self::Sec1 => "EC PRIVATE KEY",
        }
    }
}

/// A private key.
#[derive(Clone, PartialEq, Eq)]
pub struct PrivateKey {
    encoding: Encoding,
    der: Vec<u8>,
}

impl PrivateKey {
    /// Generates an ECDSA key on the curve P-256.
    ///
    /// # Errors
    /// `Internal` if the operating system provides no randomness.
    pub fn generate() -> Result<Self, Error> {
        let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(|error| Error::internal(format!("failed to generate a private key: {error}")))?;
        Ok(Self::from_pkcs8(pair.serialize_der()))
    }

    /// Wraps a key in PKCS #8. The key is validated when it is used.
    pub const fn from_pkcs8(der: Vec<u8>) -> Self {
        Self { encoding: Encoding::Pkcs8, der }
    }

    /// Returns the first private key of a PEM text, which may be in PKCS #8, PKCS #1 or SEC 1.
    ///
    /// # Errors
    /// `InvalidArgument` if the text is malformed or has no unencrypted private key.
    pub fn from_pem(text: &str) -> Result<Self, Error> {
        ozone_common::text::check_unencrypted(text).map_err(|error| Error::invalid(error.to_string()))?;
        let key = pem_sections(text)?.into_iter().find_map(|section| {
            let encodings = [Encoding::Pkcs8, Encoding::Pkcs1, Encoding::Sec1];
            let encoding = encodings.into_iter().find(|encoding| encoding.pem_tag() == section.tag())?;
            Some(Self { encoding, der: section.into_contents() })
        });
        key.ok_or_else(|| Error::invalid("no unencrypted private key found: expected `-----BEGIN PRIVATE KEY-----`"))
    }

    /// Returns the DER encoding. For a generated key, it is PKCS #8.
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// Returns the PEM encoding, which ends with a newline.
    pub fn to_pem(&self) -> String {
        encode_pem(self.encoding.pem_tag(), &self.der)
    }

    /// Returns a certificate signing request (PKCS #10) in DER, which shows that the sender holds this key.
    ///
    /// # Errors
    /// `InvalidArgument` if the key is malformed or not in PKCS #8.
    pub fn signing_request(&self) -> Result<Vec<u8>, Error> {
        let request = CertificateParams::default().serialize_request(&self.key_pair()?);
        Ok(request.map_err(signing_error)?.der().to_vec())
    }

    pub(crate) fn key_pair(&self) -> Result<KeyPair, Error> {
        KeyPair::try_from(&self.der[..]).map_err(|error| Error::invalid(format!("invalid private key: {error}")))
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(..)")
    }
}

/// The public key of a verified signing request. The names and extensions that the request asks for are discarded.
#[derive(Debug)]
pub struct SigningRequest(pub(crate) rcgen::PublicKey);

impl SigningRequest {
    /// LIMIT: the maximum size of an encoded request, in bytes.
    pub const SIZE_MAX: usize = 4096;

    /// Parses a request in DER and verifies its signature.
    ///
    /// # Errors
    /// `InvalidArgument` if the request is too large, malformed or not signed with its own key.
    pub fn from_der(der: &[u8]) -> Result<Self, Error> {
        let invalid = |reason: &dyn fmt::Display| Error::invalid(format!("invalid signing request: {reason}"));
        if der.len() > Self::SIZE_MAX {
            return Err(invalid(&format_args!("it exceeds the maximum of {} bytes", Self::SIZE_MAX)));
        }
        let request = CertificateSigningRequestParams::from_der(&der.into()).map_err(|error| invalid(&error))?;
        Ok(Self(request.public_key))
    }

    /// Returns the public key, in the form of [`Certificate::public_key`](crate::Certificate::public_key).
    pub fn public_key(&self) -> &[u8] {
        self.0.der_bytes()
    }
}

pub(crate) fn signing_error(error: rcgen::Error) -> Error {
    Error::internal(format!("failed to sign: {error}"))
}

pub(crate) fn pem_sections(text: &str) -> Result<Vec<pem::Pem>, Error> {
    // The parser's error can quote the text, which may be a private key.
    pem::parse_many(text).map_err(|_| Error::invalid("the text is not valid PEM"))
}

pub(crate) fn encode_pem(tag: &str, der: &[u8]) -> String {
    pem::encode_config(&pem::Pem::new(tag, der), pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF))
}
