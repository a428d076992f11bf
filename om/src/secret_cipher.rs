//! Encrypts the S3 secrets and token passwords that the OM stores, with AES-256-GCM.
//!
//! ```text
//!   key ID (u32) ‖ nonce (12 bytes) ‖ ciphertext ‖ tag (16 bytes)
//! ```

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::env::Rng;
use ozone_common::keyring::{KeyRing, Purpose};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::core::command::NewSecret;

/// Encrypts with the current key for stored secrets, and decrypts with any of its versions.
#[derive(Clone)]
pub(crate) struct SecretCipher {
    keys: KeyRing,
    rng: Arc<dyn Rng>,
}

fn aead_key(bytes: &[u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, bytes).expect("an AES-256 key has 32 bytes"))
}

/// Returns the ID of the key that encrypted a secret, or `None` if `encrypted` is empty.
pub(crate) fn key_id(encrypted: &[u8]) -> Option<u32> {
    encrypted.first_chunk().copied().map(u32::from_be_bytes)
}

impl SecretCipher {
    pub fn new(keys: KeyRing, rng: Arc<dyn Rng>) -> Self {
        Self { keys, rng }
    }

    /// Returns the ID of the key that encrypts new secrets.
    pub fn current_key_id(&self) -> Result<u32, Error> {
        Ok(self.keys.current(Purpose::StoredSecret)?.id)
    }

    /// Encrypts a secret with the current key.
    pub fn encrypt(&self, plain: &[u8]) -> Result<Bytes, Error> {
        let key = self.keys.current(Purpose::StoredSecret)?;
        let mut nonce = [0; NONCE_LEN];
        let mut ciphertext = plain.to_vec();
        self.rng.fill(&mut nonce);
        aead_key(key.bytes())
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut ciphertext)
            .map_err(|_| Error::internal("failed to encrypt a secret: it is too long"))?;
        Ok([&key.id.to_be_bytes()[..], &nonce, &ciphertext].concat().into())
    }

    /// Prepares a secret for a command that stores it.
    pub fn protect<T: AsRef<[u8]> + Default>(&self, plain: T) -> Result<NewSecret<T>, Error> {
        let encrypted = self.encrypt(plain.as_ref())?;
        Ok(NewSecret::new(plain, encrypted))
    }

    /// Returns a secret from the two fields that can hold it in a row or a stored reply.
    pub fn reveal(&self, plain: Bytes, encrypted: &[u8]) -> Result<Bytes, Error> {
        if encrypted.is_empty() {
            return Ok(plain);
        }
        let truncated = || Error::internal("failed to decrypt a stored secret: it is truncated");
        let (id, rest) = encrypted.split_first_chunk().ok_or_else(truncated)?;
        let (nonce, ciphertext) = rest.split_first_chunk().ok_or_else(truncated)?;
        let id = u32::from_be_bytes(*id);
        let key = self.keys.get(Purpose::StoredSecret, id)?;
        let mut buffer = ciphertext.to_vec();
        match aead_key(key.bytes()).open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut buffer) {
            Ok(plain) => Ok(Bytes::copy_from_slice(plain)),
            Err(_) => Err(Error::internal(format!(
                "failed to decrypt a stored secret with key {id}: the cluster's keys were replaced after it was \
                 stored; restore them, or set the secret again"
            ))),
        }
    }

    /// Like [`Self::reveal`], for an S3 secret.
    pub fn reveal_text(&self, plain: String, encrypted: &[u8]) -> Result<String, Error> {
        String::from_utf8(self.reveal(plain.into(), encrypted)?.into())
            .map_err(|_| Error::internal("a stored S3 secret is not valid UTF-8"))
    }
}
