//! The uses of the cluster's versioned master key: the data keys of SSE-S3, and the receipts for salts.

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::env::Rng;
use ozone_common::keyring::{KeyRing, Purpose};
use ozone_proto::om::v1::Encryption;
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::hmac::{self, HMAC_SHA256};

use crate::SSE_S3;
use crate::wrap::{self, DataKey};

const RECEIPT_INFO: &[u8] = b"ozone salt receipt v1";

/// Generates the data key of a new SSE-S3 object, and wraps it with the current master key.
///
/// # Errors
/// Fails if `ring` has no master key.
pub fn generate(ring: &KeyRing, rng: &dyn Rng) -> Result<(DataKey, Encryption), Error> {
    let master = ring.current(Purpose::ObjectEncryption)?;
    let (data_key, wrapped) = wrap::generate_key(master.bytes(), rng);
    Ok((data_key, Encryption { kind: SSE_S3, wrapped, master_key_id: master.id, ..Encryption::default() }))
}

/// Unwraps the data key of an SSE-S3 object with the master key that the object names.
///
/// # Errors
/// `Unavailable` if `ring` lacks that master key, or `Internal` if it has a different key under that ID.
pub fn unwrap(ring: &KeyRing, encryption: &Encryption) -> Result<DataKey, Error> {
    let id = encryption.master_key_id;
    let failed = |error: Error| error.context("failed to unwrap an object's data key");
    let master = ring.get(Purpose::ObjectEncryption, id).map_err(failed)?;
    wrap::unwrap(master.bytes(), &encryption.wrapped).ok_or_else(|| {
        failed(Error::internal(format!("master key {id} does not match; the cluster secret may have changed")))
    })
}

fn receipt_key(master: &[u8; 32]) -> hmac::Key {
    let secret = Salt::new(HKDF_SHA256, &[]).extract(master);
    secret.expand(&[RECEIPT_INFO], HMAC_SHA256).expect("one key is within HKDF's output limit").into()
}

/// Returns the proof that an OM chose `salt`: the master key's ID ‖ HMAC of the salt.
///
/// # Errors
/// Fails if `ring` has no master key.
pub fn receipt(ring: &KeyRing, salt: &[u8]) -> Result<Bytes, Error> {
    let master = ring.current(Purpose::ObjectEncryption)?;
    let tag = hmac::sign(&receipt_key(master.bytes()), salt);
    Ok([&master.id.to_be_bytes()[..], tag.as_ref()].concat().into())
}

/// Returns whether `receipt` is a result of [`receipt`] for `salt`.
pub fn is_receipt(ring: &KeyRing, salt: &[u8], receipt: &[u8]) -> bool {
    receipt.split_first_chunk().is_some_and(|(id, tag)| {
        let master = ring.get(Purpose::ObjectEncryption, u32::from_be_bytes(*id));
        master.is_ok_and(|master| hmac::verify(&receipt_key(master.bytes()), salt, tag).is_ok())
    })
}

#[cfg(test)]
mod tests {
    use ozone_common::ErrorCode;
    use ozone_common::env::SeededRng;
    use ozone_common::id::ClusterId;
    use ozone_common::keyring::Key;
    use ozone_common::peer::ClusterSecret;

    use super::*;

    fn secret() -> ClusterSecret {
        ClusterSecret::new(ClusterId::from_bytes([1; 16]), [7; 32])
    }

    fn rotate(ring: &KeyRing, id: u8) {
        ring.update(Purpose::ObjectEncryption, id.into(), vec![Key::new(id.into(), [id; 32])]).unwrap();
    }

    #[test]
    fn new_objects_use_the_current_key_and_old_ones_stay_readable() {
        let (ring, rng) = (KeyRing::from_secret(&secret()), SeededRng::new(1));
        // Release 0.1.0 wrapped with this key, and recorded no ID.
        let (released, wrapped) = wrap::generate_key(&secret().derive(b"ozone s3 master key v1"), &rng);
        let mut objects = vec![(released, Encryption { kind: SSE_S3, wrapped, ..Encryption::default() })];
        for id in 1..=3 {
            rotate(&ring, id);
            objects.push(generate(&ring, &rng).unwrap());
        }
        for (id, (data_key, encryption)) in (0..).zip(&objects) {
            assert_eq!((encryption.master_key_id, &unwrap(&ring, encryption).unwrap()), (id, data_key));
        }
        let named = |master_key_id| Encryption { master_key_id, ..objects[1].1.clone() };
        assert_eq!(unwrap(&ring, &named(2)).unwrap_err().code, ErrorCode::Internal);
        assert_eq!(unwrap(&ring, &named(9)).unwrap_err().code, ErrorCode::Unavailable);
        assert!(generate(&KeyRing::default(), &rng).is_err(), "a role without the key cannot encrypt");
    }

    #[test]
    fn receipt_is_valid_only_for_its_salt_and_survives_a_rotation() {
        let ring = KeyRing::from_secret(&secret());
        let issued = receipt(&ring, b"salt").unwrap();
        rotate(&ring, 1);
        assert!(is_receipt(&ring, b"salt", &issued));
        assert!(!is_receipt(&ring, b"other", &issued) && !is_receipt(&KeyRing::default(), b"salt", &issued));
        for index in 0..issued.len() {
            let mut changed = issued.to_vec();
            changed[index] ^= 1;
            assert!(!is_receipt(&ring, b"salt", &changed) && !is_receipt(&ring, b"salt", &issued[..index]), "{index}");
        }
    }
}
