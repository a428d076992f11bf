//! Encrypts object data with AES-256-GCM in frames of 64 KiB (docs/internals/formats/encrypted-object.md).
//!
//! A frame's nonce consists of its number and a last-frame flag, and each segment has its own key. Decryption
//! therefore fails if a frame is omitted, moved or taken from another object.

use bytes::{Bytes, BytesMut};
use ozone_common::env::Rng;
use ozone_common::{Error, ErrorCode};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

use crate::wrap::{self, DataKey};

/// The number of plaintext bytes in every frame except the last.
pub const FRAME_LEN: usize = 64 << 10;
/// The length in bytes of the authentication tag that follows each frame.
pub const TAG_LEN: usize = 16;
/// The length of a salt in bytes.
pub const SALT_LEN: usize = 16;
/// The length in bytes of the result of [`FrameKey::wrap`], which a segment stores in place of a salt.
pub const WRAPPED_KEY_LEN: usize = wrap::SALT_LEN + 32 + TAG_LEN;
const HKDF_INFO: &[u8] = b"ozone object frames v1";
const WRAP_INFO: &[u8] = b"ozone shared frame key v1";

/// Returns the stored length of a segment that has `length` bytes of plaintext.
pub const fn stored_length(length: u64) -> u64 {
    length.saturating_add(length.div_ceil(FRAME_LEN as u64) * TAG_LEN as u64)
}

/// Generates the random salt of a new segment.
pub fn generate_salt(rng: &dyn Rng) -> Bytes {
    let mut salt = [0; SALT_LEN];
    rng.fill(&mut salt);
    Bytes::copy_from_slice(&salt)
}

/// The key that encrypts the frames of one segment. A random salt makes it unique, even if objects share a data key.
pub struct FrameKey(LessSafeKey);

impl FrameKey {
    /// Derives the key. The encryption context is an input, so decryption with a different context fails.
    pub fn new(data_key: &DataKey, salt: &[u8], context: &str) -> Self {
        Self::from_bytes(&Self::derive(data_key, salt, context)).expect("a derived key has the length of an AES key")
    }

    /// Like [`FrameKey::new`], but returns the key's bytes. They reveal neither the data key nor any other frame key.
    pub fn derive(data_key: &DataKey, salt: &[u8], context: &str) -> Bytes {
        let secret = Salt::new(HKDF_SHA256, salt).extract(data_key.bytes());
        let info = [HKDF_INFO, context.as_bytes()];
        let mut key = vec![0; AES_256_GCM.key_len()];
        let filled = secret.expand(&info, &AES_256_GCM).and_then(|output| output.fill(&mut key));
        filled.expect("one key is within HKDF's output limit");
        key.into()
    }

    /// Wraps the key of a segment for a copy that shares the segment's blocks, and has its own data key and context.
    ///
    /// # Errors
    /// `InvalidArgument` if `key` is not 32 bytes long.
    pub fn wrap(data_key: &DataKey, key: &[u8], context: &str, rng: &dyn Rng) -> Result<Bytes, Error> {
        if key.len() != AES_256_GCM.key_len() {
            return Err(Error::invalid("the key of a shared segment is missing or malformed"));
        }
        Ok(wrap::seal(data_key.bytes(), &[WRAP_INFO, context.as_bytes()], key, rng))
    }

    /// Returns the key of a stored segment, which has either a salt or a result of [`FrameKey::wrap`].
    ///
    /// # Errors
    /// `Corrupt` if a wrapped key was modified, or belongs to another data key or context.
    pub fn of_stored(data_key: &DataKey, salt: &[u8], context: &str) -> Result<Bytes, Error> {
        if salt.len() != WRAPPED_KEY_LEN {
            return Ok(Self::derive(data_key, salt, context));
        }
        let key = wrap::open(data_key.bytes(), &[WRAP_INFO, context.as_bytes()], salt);
        key.map(Bytes::from)
            .ok_or_else(|| Error::new(ErrorCode::Corrupt, "failed to unwrap the key of a shared segment"))
    }

    /// Creates a key from the result of [`FrameKey::derive`].
    ///
    /// # Errors
    /// `Internal` if `bytes` is not 32 bytes long.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        let key = UnboundKey::new(&AES_256_GCM, bytes)
            .map_err(|_| Error::internal("the key of an encrypted object's segment is missing or malformed"))?;
        Ok(Self(LessSafeKey::new(key)))
    }

    fn nonce(number: u64, last: bool) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[0] = last.into();
        nonce[4..].copy_from_slice(&number.to_be_bytes());
        Nonce::assume_unique_for_key(nonce)
    }

    /// Encrypts a frame in place and appends its tag.
    fn encrypt(&self, number: u64, last: bool, frame: &mut BytesMut) {
        let result = self.0.seal_in_place_append_tag(Self::nonce(number, last), Aad::empty(), frame);
        result.expect("64 KiB is within GCM's input limit");
    }

    /// Decrypts a frame and returns its plaintext.
    ///
    /// # Errors
    /// `Corrupt` if the frame was modified, or belongs to another position or object.
    pub(crate) fn decrypt(&self, number: u64, last: bool, mut frame: BytesMut) -> Result<Bytes, Error> {
        let result = self.0.open_in_place(Self::nonce(number, last), Aad::empty(), &mut frame).map(|bytes| bytes.len());
        let length = result.map_err(|_| {
            Error::new(
                ErrorCode::Corrupt,
                format!("failed to decrypt frame {number} of an object: the frame is corrupt"),
            )
        })?;
        frame.truncate(length);
        Ok(frame.freeze())
    }
}

/// Splits a byte stream into frames and encrypts them.
pub struct FrameEncryptor {
    key: FrameKey,
    number: u64,
    frame: BytesMut,
}

impl FrameEncryptor {
    /// Creates an encryptor that starts at the first byte of a segment. No other encryptor may ever get the same key.
    pub fn new(key: FrameKey) -> Self {
        Self { key, number: 0, frame: BytesMut::new() }
    }

    /// Consumes input from `bytes`. Returns an encrypted frame if the frame is full and more input follows, or `None`
    /// once `bytes` is empty.
    pub fn next_frame(&mut self, bytes: &mut Bytes) -> Option<Bytes> {
        let count = bytes.len().min(FRAME_LEN - self.frame.len());
        if self.frame.is_empty() {
            self.frame.reserve(count + TAG_LEN);
        }
        // Copy the input, because it is still being hashed and cannot be encrypted in place.
        self.frame.extend_from_slice(&bytes.split_to(count));
        (!bytes.is_empty()).then(|| self.encrypt_frame(false))
    }

    /// Returns the last frame, or `None` if there was no input.
    pub fn finish(mut self) -> Option<Bytes> {
        (!self.frame.is_empty()).then(|| self.encrypt_frame(true))
    }

    fn encrypt_frame(&mut self, last: bool) -> Bytes {
        let mut frame = std::mem::take(&mut self.frame);
        self.key.encrypt(self.number, last, &mut frame);
        self.number += 1;
        frame.freeze()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub fn key(salt: u8) -> FrameKey {
        FrameKey::new(&DataKey::new(vec![7; 32]), &[salt; SALT_LEN], "")
    }

    /// Encrypts `bytes` into frames, passing the input in fragments of `fragment_size` bytes.
    pub fn encrypt_frames(key: FrameKey, bytes: &[u8], fragment_size: usize) -> Vec<Bytes> {
        let mut encryptor = FrameEncryptor::new(key);
        let mut frames = Vec::new();
        for fragment in bytes.chunks(fragment_size) {
            let mut fragment = Bytes::copy_from_slice(fragment);
            while let Some(frame) = encryptor.next_frame(&mut fragment) {
                frames.push(frame);
            }
        }
        frames.extend(encryptor.finish());
        frames
    }

    #[test]
    fn round_trips_lengths_near_frame_boundaries() {
        for length in [0, 1, FRAME_LEN - 1, FRAME_LEN, FRAME_LEN + 1, 3 * FRAME_LEN, 3 * FRAME_LEN + 5] {
            let bytes: Vec<u8> = (0..length).map(|index| (index / 251) as u8 ^ index as u8).collect();
            for fragment_size in [1000, FRAME_LEN, FRAME_LEN + 1, 10 * FRAME_LEN] {
                let frames = encrypt_frames(key(1), &bytes, fragment_size);
                let stored: usize = frames.iter().map(Bytes::len).sum();
                assert_eq!(stored as u64, stored_length(length as u64), "{length}");
                let count = frames.len();
                let decrypted = frames.iter().enumerate().map(|(index, frame)| {
                    key(1).decrypt(index as u64, index + 1 == count, BytesMut::from(&frame[..])).unwrap()
                });
                assert_eq!(decrypted.collect::<Vec<_>>().concat(), bytes, "{length} in fragments of {fragment_size}");
            }
        }
    }

    #[test]
    fn rejects_moved_modified_and_foreign_frames() {
        let frames = encrypt_frames(key(1), &vec![1; 2 * FRAME_LEN + 9], 5000);
        let decrypts =
            |key: FrameKey, number, last, frame: &[u8]| key.decrypt(number, last, BytesMut::from(frame)).is_ok();
        assert!(decrypts(key(1), 1, false, &frames[1]));
        assert!(!decrypts(key(1), 0, false, &frames[1]), "frame moved to another position");
        assert!(!decrypts(key(1), 1, true, &frames[1]), "object truncated after this frame");
        assert!(!decrypts(key(1), 2, false, &frames[2]), "data appended after the last frame");
        assert!(!decrypts(key(2), 1, false, &frames[1]), "frame from another object or part");
        assert!(
            !decrypts(FrameKey::new(&DataKey::new(vec![7; 32]), &[1; SALT_LEN], "{}"), 1, false, &frames[1]),
            "different encryption context"
        );
        assert!(
            !decrypts(FrameKey::new(&DataKey::new(vec![8; 32]), &[1; SALT_LEN], ""), 1, false, &frames[1]),
            "different data key"
        );
        let mut corrupted = frames[1].to_vec();
        corrupted[100] ^= 1;
        assert!(!decrypts(key(1), 1, false, &corrupted));
        assert!(!decrypts(key(1), 1, false, &[]) && !decrypts(key(1), 1, false, &frames[1][1..]));
    }

    #[test]
    fn a_wrapped_key_opens_only_with_its_data_key_and_context() {
        let rng = ozone_common::env::SeededRng::new(1);
        let [own, other] = [7, 8].map(|byte| DataKey::new(vec![byte; 32]));
        let wrapped = FrameKey::wrap(&own, &[3; 32], "{}", &rng).unwrap();
        assert_eq!(FrameKey::of_stored(&own, &wrapped, "{}").unwrap(), [3; 32][..]);
        assert_ne!(FrameKey::wrap(&own, &[3; 32], "{}", &rng).unwrap(), wrapped);
        for (data_key, context) in [(&other, "{}"), (&own, "")] {
            assert_eq!(FrameKey::of_stored(data_key, &wrapped, context).unwrap_err().code, ErrorCode::Corrupt);
        }
        assert_eq!(FrameKey::wrap(&own, &[], "", &rng).unwrap_err().code, ErrorCode::InvalidArgument);
    }

    /// Checks the example in docs/internals/formats/encrypted-object.md, because stored objects must stay readable
    /// forever.
    #[test]
    fn matches_documented_example() {
        let text = include_str!("../../../docs/internals/formats/encrypted-object.md");
        let example = |name: &str| {
            let (_, rest) =
                text.split_once(&format!("<!-- {name} -->\n`")).expect("the document should contain the example");
            hex::decode(rest.split_once('`').expect("the example should end with a backtick").0.replace(' ', ""))
                .expect("the example should be hex")
        };
        let master: [u8; 32] = example("master").try_into().unwrap();
        let data_key = crate::wrap::unwrap(&master, &example("wrapped")).expect("the data key should unwrap");
        assert_eq!(data_key.bytes(), example("data-key"));
        let key = || FrameKey::new(&data_key, &example("salt"), "");
        let frames = encrypt_frames(key(), b"hello", 5);
        assert_eq!((frames.len(), hex::encode(&frames[0])), (1, hex::encode(example("frame"))));
        assert_eq!(key().decrypt(0, true, BytesMut::from(&frames[0][..])).unwrap(), "hello");
        let shared = FrameKey::of_stored(&data_key, &example("shared-key"), "").unwrap();
        assert_eq!(shared, FrameKey::derive(&data_key, &example("salt"), ""));
    }
}
