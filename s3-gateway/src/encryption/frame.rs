//! Encrypts object data with AES-256-GCM in frames of 64 KiB (docs/internals/formats/encrypted-object.md).
//!
//! A frame's nonce consists of its number and a last-frame flag, and each object or part has its own key. Decryption
//! therefore fails if a frame is omitted, moved or taken from another object.

use bytes::{Bytes, BytesMut};
use ozone_common::{Error, ErrorCode};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

use super::wrap::DataKey;

/// The number of plaintext bytes in every frame except the last.
pub const FRAME: usize = 64 << 10;
/// The length in bytes of the authentication tag that follows each frame.
pub const TAG: usize = 16;
/// The length of a salt in bytes.
pub const SALT: usize = 16;
const PURPOSE: &[u8] = b"ozone object frames v1";

/// Returns the stored length of an object or part that has `length` bytes of plaintext.
pub(crate) const fn stored_length(length: u64) -> u64 {
    length + length.div_ceil(FRAME as u64) * TAG as u64
}

/// The key that encrypts the frames of one object or part. A random salt makes it unique, even if objects share a data
/// key.
pub struct FrameKey(LessSafeKey);

impl FrameKey {
    /// Derives the key. The encryption context is an input, so decryption with a different context fails.
    pub fn new(data_key: &DataKey, salt: &[u8], context: &str) -> Self {
        let secret = Salt::new(HKDF_SHA256, salt).extract(data_key.bytes());
        let info = [PURPOSE, context.as_bytes()];
        let key = secret.expand(&info, &AES_256_GCM).expect("one key is within HKDF's output limit");
        Self(LessSafeKey::new(UnboundKey::from(key)))
    }

    fn nonce(number: u64, last: bool) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[0] = last.into();
        nonce[4..].copy_from_slice(&number.to_be_bytes());
        Nonce::assume_unique_for_key(nonce)
    }

    /// Encrypts a frame in place and appends its tag.
    fn seal(&self, number: u64, last: bool, frame: &mut BytesMut) {
        let sealed = self.0.seal_in_place_append_tag(Self::nonce(number, last), Aad::empty(), frame);
        sealed.expect("64 KiB is within GCM's input limit");
    }

    /// Decrypts a frame and returns its plaintext.
    ///
    /// # Errors
    /// `Corrupt` if the frame was modified, or belongs to another position or object.
    pub fn open(&self, number: u64, last: bool, mut frame: BytesMut) -> Result<Bytes, Error> {
        let opened = self.0.open_in_place(Self::nonce(number, last), Aad::empty(), &mut frame).map(|bytes| bytes.len());
        let length = opened.map_err(|_| {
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
pub(crate) struct Sealer {
    key: FrameKey,
    number: u64,
    frame: BytesMut,
}

impl Sealer {
    /// Creates an encryptor that starts at the first byte of an object or part.
    pub fn new(key: FrameKey) -> Self {
        Self { key, number: 0, frame: BytesMut::new() }
    }

    /// Consumes input from `bytes`. Returns an encrypted frame if the frame is full and more input follows, or `None`
    /// once `bytes` is empty.
    pub fn take(&mut self, bytes: &mut Bytes) -> Option<Bytes> {
        let count = bytes.len().min(FRAME - self.frame.len());
        if self.frame.is_empty() {
            self.frame.reserve(count + TAG);
        }
        // Copy the input, because it is still being hashed and cannot be encrypted in place.
        self.frame.extend_from_slice(&bytes.split_to(count));
        (!bytes.is_empty()).then(|| self.seal(false))
    }

    /// Returns the last frame, or `None` if there was no input.
    pub fn finish(mut self) -> Option<Bytes> {
        (!self.frame.is_empty()).then(|| self.seal(true))
    }

    fn seal(&mut self, last: bool) -> Bytes {
        let mut frame = std::mem::take(&mut self.frame);
        self.key.seal(self.number, last, &mut frame);
        self.number += 1;
        frame.freeze()
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn key(salt: u8) -> FrameKey {
        FrameKey::new(&DataKey::new(vec![7; 32]), &[salt; SALT], "")
    }

    /// Encrypts `bytes` into frames, passing the input in fragments of `fragment_size` bytes.
    pub fn sealed(key: FrameKey, bytes: &[u8], piece: usize) -> Vec<Bytes> {
        let mut sealer = Sealer::new(key);
        let mut frames = Vec::new();
        for fragment in bytes.chunks(piece) {
            let mut fragment = Bytes::copy_from_slice(fragment);
            while let Some(frame) = sealer.take(&mut fragment) {
                frames.push(frame);
            }
        }
        frames.extend(sealer.finish());
        frames
    }

    #[test]
    fn each_length_near_an_edge_comes_back() {
        for length in [0, 1, FRAME - 1, FRAME, FRAME + 1, 3 * FRAME, 3 * FRAME + 5] {
            let bytes: Vec<u8> = (0..length).map(|at| (at / 251) as u8 ^ at as u8).collect();
            for piece in [1000, FRAME, FRAME + 1, 10 * FRAME] {
                let frames = sealed(key(1), &bytes, piece);
                let stored: usize = frames.iter().map(Bytes::len).sum();
                assert_eq!(stored as u64, stored_length(length as u64), "{length}");
                let count = frames.len();
                let opened = frames
                    .iter()
                    .enumerate()
                    .map(|(at, frame)| key(1).open(at as u64, at + 1 == count, BytesMut::from(&frame[..])).unwrap());
                assert_eq!(opened.collect::<Vec<_>>().concat(), bytes, "{length} in fragments of {piece}");
            }
        }
    }

    #[test]
    fn a_frame_opens_as_itself_only() {
        let frames = sealed(key(1), &vec![1; 2 * FRAME + 9], 5000);
        let open = |key: FrameKey, number, last, frame: &[u8]| key.open(number, last, BytesMut::from(frame)).is_ok();
        assert!(open(key(1), 1, false, &frames[1]));
        assert!(!open(key(1), 0, false, &frames[1]), "frame moved to another position");
        assert!(!open(key(1), 1, true, &frames[1]), "object truncated after this frame");
        assert!(!open(key(1), 2, false, &frames[2]), "data appended after the last frame");
        assert!(!open(key(2), 1, false, &frames[1]), "frame from another object or part");
        assert!(
            !open(FrameKey::new(&DataKey::new(vec![7; 32]), &[1; SALT], "{}"), 1, false, &frames[1]),
            "different encryption context"
        );
        assert!(
            !open(FrameKey::new(&DataKey::new(vec![8; 32]), &[1; SALT], ""), 1, false, &frames[1]),
            "different data key"
        );
        let mut harmed = frames[1].to_vec();
        harmed[100] ^= 1;
        assert!(!open(key(1), 1, false, &harmed));
        assert!(!open(key(1), 1, false, &[]) && !open(key(1), 1, false, &frames[1][1..]));
    }

    /// Checks the example in docs/internals/formats/encrypted-object.md, because stored objects must stay readable
    /// forever.
    #[test]
    fn example() {
        let text = include_str!("../../../docs/internals/formats/encrypted-object.md");
        let example = |name: &str| {
            let (_, rest) =
                text.split_once(&format!("<!-- {name} -->\n`")).expect("the document should contain the example");
            hex::decode(rest.split_once('`').expect("the example should end with a backtick").0.replace(' ', ""))
                .expect("the example should be hex")
        };
        let master: [u8; 32] = example("master").try_into().unwrap();
        let data_key = super::super::wrap::unwrap(&master, &example("wrapped")).expect("the data key should unwrap");
        assert_eq!(data_key.bytes(), example("data-key"));
        let key = || FrameKey::new(&data_key, &example("salt"), "");
        let frames = sealed(key(), b"hello", 5);
        assert_eq!((frames.len(), hex::encode(&frames[0])), (1, hex::encode(example("frame"))));
        assert_eq!(key().open(0, true, BytesMut::from(&frames[0][..])).unwrap(), "hello");
    }
}
