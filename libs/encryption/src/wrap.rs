//! Data keys and key wrapping. A data key is stored encrypted with a 32-byte master key, which belongs to the cluster,
//! a key file or a client (docs/internals/formats/encrypted-object.md).

use std::fmt;

use bytes::Bytes;
use ozone_common::env::Rng;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

pub(crate) const SALT_LEN: usize = 16;
const HKDF_INFO: &[u8] = b"ozone wrapped key v1";

/// The secret from which an object's frame keys are derived.
#[derive(Clone, PartialEq, Eq)]
pub struct DataKey(Vec<u8>);

impl DataKey {
    /// Creates a data key from bytes that a KMS generated.
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    /// Generates a random data key.
    fn random(rng: &dyn Rng) -> Self {
        let mut bytes = vec![0; 32];
        rng.fill(&mut bytes);
        Self(bytes)
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DataKey(..)")
    }
}

/// Derives the key that wraps one other key. Each salt yields a different key, so a constant nonce is safe.
fn wrapping_key(secret: &[u8], info: &[&[u8]], salt: &[u8]) -> LessSafeKey {
    let secret = Salt::new(HKDF_SHA256, salt).extract(secret);
    let key = secret.expand(info, &AES_256_GCM).expect("one key is within HKDF's output limit");
    LessSafeKey::new(UnboundKey::from(key))
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

/// Wraps `key` with `secret`, for the purpose `info`. Returns salt ‖ encrypted key ‖ tag.
pub(crate) fn seal(secret: &[u8], info: &[&[u8]], key: &[u8], rng: &dyn Rng) -> Bytes {
    let mut wrapped = vec![0; SALT_LEN];
    rng.fill(&mut wrapped);
    let mut ciphertext = key.to_vec();
    let sealed = wrapping_key(secret, info, &wrapped).seal_in_place_append_tag(nonce(), Aad::empty(), &mut ciphertext);
    sealed.expect("a key is within GCM's input limit");
    wrapped.extend_from_slice(&ciphertext);
    wrapped.into()
}

/// Reverses [`seal`]. Returns `None` if `wrapped` is corrupt, or has another secret or purpose.
pub(crate) fn open(secret: &[u8], info: &[&[u8]], wrapped: &[u8]) -> Option<Vec<u8>> {
    let (salt, ciphertext) = wrapped.split_at_checked(SALT_LEN)?;
    let mut ciphertext = ciphertext.to_vec();
    Some(wrapping_key(secret, info, salt).open_in_place(nonce(), Aad::empty(), &mut ciphertext).ok()?.to_vec())
}

/// Generates a data key, and returns it with its wrapped form.
pub fn generate_key(master: &[u8; 32], rng: &dyn Rng) -> (DataKey, Bytes) {
    let data_key = DataKey::random(rng);
    let wrapped = seal(master, &[HKDF_INFO], &data_key.0, rng);
    (data_key, wrapped)
}

/// Unwraps a data key. Returns `None` if it is corrupt or was wrapped with a different master key.
pub fn unwrap(master: &[u8; 32], wrapped: &[u8]) -> Option<DataKey> {
    open(master, &[HKDF_INFO], wrapped).map(DataKey)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ozone_common::env::SeededRng;

    #[test]
    fn unwraps_only_with_the_correct_master_key() {
        let rng = SeededRng::new(1);
        let ((first, wrapped), (second, second_wrapped)) = (generate_key(&[1; 32], &rng), generate_key(&[1; 32], &rng));
        assert!(first != second && wrapped != second_wrapped, "each call should generate a different key");
        assert_eq!(unwrap(&[1; 32], &wrapped), Some(first));
        assert_eq!(unwrap(&[2; 32], &wrapped), None);
        for index in 0..wrapped.len() {
            let mut corrupted = wrapped.to_vec();
            corrupted[index] ^= 1;
            assert_eq!(unwrap(&[1; 32], &corrupted), None, "byte {index}");
            assert_eq!(unwrap(&[1; 32], &wrapped[..index]), None, "{index} bytes");
        }
    }
}
