//! A P-256 key that is derived from another private key, and signs deterministically (RFC 6979).

use ozone_common::Error;
use p256::ecdsa::signature::Signer;
use p256::ecdsa::{Signature, SigningKey};
use p256::pkcs8::EncodePrivateKey;
use rcgen::{KeyPair, PublicKeyData, SignatureAlgorithm};
use ring::hmac;

use crate::PrivateKey;

/// A derived key. A certificate that it signs has the same bytes on every host.
pub(crate) struct DerivedKey {
    pub key: PrivateKey,
    pair: KeyPair,
    signer: SigningKey,
}

impl DerivedKey {
    /// Derives the key for the purpose `label`. It reveals nothing about `parent`.
    pub fn new(parent: &PrivateKey, label: &str) -> Result<Self, Error> {
        let failed = || Error::internal("failed to derive a P-256 key");
        let parent = hmac::Key::new(hmac::HMAC_SHA256, parent.der());
        // One value in 2^32 is not a valid key.
        let mut values = (0..=u8::MAX).map(|counter| hmac::sign(&parent, format!("{label} {counter}").as_bytes()));
        let signer = values.find_map(|value| SigningKey::from_slice(value.as_ref()).ok()).ok_or_else(failed)?;
        let key = PrivateKey::from_pkcs8(signer.to_pkcs8_der().map_err(|_| failed())?.as_bytes().to_vec());
        Ok(Self { pair: key.key_pair()?, key, signer })
    }
}

impl PublicKeyData for DerivedKey {
    fn der_bytes(&self) -> &[u8] {
        self.pair.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for DerivedKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature: Signature = self.signer.try_sign(message).map_err(|_| rcgen::Error::RemoteKeyError)?;
        Ok(signature.to_der().as_bytes().to_vec())
    }
}
