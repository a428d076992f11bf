//! Frames: 64 KiB of an object's bytes each, sealed by AES-256-GCM (docs/internals/formats/encrypted-object.md).
//!
//! A frame opens only as the one that it is: its number, and whether it is the last, are its nonce, and the key is that of one object or part. So none can be left
//! out, moved, or taken from elsewhere.

use bytes::{Bytes, BytesMut};
use ozone_common::{Error, ErrorCode};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

use super::wrap::DataKey;

/// Bytes of the object in each frame but the last.
pub const FRAME: usize = 64 << 10;
/// Bytes that each frame takes beyond that.
pub const TAG: usize = 16;
/// Bytes of a salt.
pub const SALT: usize = 16;
const PURPOSE: &[u8] = b"ozone object frames v1";

/// How many bytes are stored for `length` bytes of an object or part.
pub(crate) const fn stored_length(length: u64) -> u64 {
    length + length.div_ceil(FRAME as u64) * TAG as u64
}

/// The key of the frames of one object or part. `salt` is random, so that no two of a data key have the same.
pub struct FrameKey(LessSafeKey);

impl FrameKey {
    /// Makes it. An encryption context is part of it: whoever names another one reads nothing.
    pub fn new(data_key: &DataKey, salt: &[u8], context: &str) -> Self {
        let secret = Salt::new(HKDF_SHA256, salt).extract(data_key.bytes());
        let info = [PURPOSE, context.as_bytes()];
        let key = secret.expand(&info, &AES_256_GCM).expect("one key is within HKDF's limit");
        Self(LessSafeKey::new(UnboundKey::from(key)))
    }

    fn nonce(number: u64, last: bool) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[0] = last.into();
        nonce[4..].copy_from_slice(&number.to_be_bytes());
        Nonce::assume_unique_for_key(nonce)
    }

    /// Encrypts a frame where it is, and puts its tag behind it.
    fn seal(&self, number: u64, last: bool, frame: &mut BytesMut) {
        let sealed = self.0.seal_in_place_append_tag(Self::nonce(number, last), Aad::empty(), frame);
        sealed.expect("64 KiB are within GCM's limit");
    }

    /// The bytes of a frame.
    ///
    /// # Errors
    /// `Corrupt` where it is not that frame of that object.
    pub fn open(&self, number: u64, last: bool, mut frame: BytesMut) -> Result<Bytes, Error> {
        let opened = self.0.open_in_place(Self::nonce(number, last), Aad::empty(), &mut frame).map(|bytes| bytes.len());
        let length = opened.map_err(|_| {
            Error::new(ErrorCode::Corrupt, format!("frame {number} of an encrypted object is not what was written"))
        })?;
        frame.truncate(length);
        Ok(frame.freeze())
    }
}

/// Cuts bytes into frames and encrypts them.
pub(crate) struct Sealer {
    key: FrameKey,
    number: u64,
    frame: BytesMut,
}

impl Sealer {
    /// Begins with the first byte of an object or part.
    pub fn new(key: FrameKey) -> Self {
        Self { key, number: 0, frame: BytesMut::new() }
    }

    /// Takes bytes until a frame is full and more follow: that frame. `None` once all are taken.
    pub fn take(&mut self, bytes: &mut Bytes) -> Option<Bytes> {
        let count = bytes.len().min(FRAME - self.frame.len());
        if self.frame.is_empty() {
            self.frame.reserve(count + TAG);
        }
        // Copied: others still hash the bytes that came.
        self.frame.extend_from_slice(&bytes.split_to(count));
        (!bytes.is_empty()).then(|| self.seal(false))
    }

    /// The last frame; `None` of no bytes at all.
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

    /// Frames of `bytes`, which come in pieces of `piece`.
    pub fn sealed(key: FrameKey, bytes: &[u8], piece: usize) -> Vec<Bytes> {
        let mut sealer = Sealer::new(key);
        let mut frames = Vec::new();
        for piece in bytes.chunks(piece) {
            let mut piece = Bytes::copy_from_slice(piece);
            while let Some(frame) = sealer.take(&mut piece) {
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
                assert_eq!(opened.collect::<Vec<_>>().concat(), bytes, "{length} in pieces of {piece}");
            }
        }
    }

    #[test]
    fn a_frame_opens_as_itself_only() {
        let frames = sealed(key(1), &vec![1; 2 * FRAME + 9], 5000);
        let open = |key: FrameKey, number, last, frame: &[u8]| key.open(number, last, BytesMut::from(frame)).is_ok();
        assert!(open(key(1), 1, false, &frames[1]));
        assert!(!open(key(1), 0, false, &frames[1]), "moved");
        assert!(!open(key(1), 1, true, &frames[1]), "made the last by cutting off what follows");
        assert!(!open(key(1), 2, false, &frames[2]), "the last, with something put behind it");
        assert!(!open(key(2), 1, false, &frames[1]), "of another object or part");
        assert!(
            !open(FrameKey::new(&DataKey::new(vec![7; 32]), &[1; SALT], "{}"), 1, false, &frames[1]),
            "other context"
        );
        assert!(!open(FrameKey::new(&DataKey::new(vec![8; 32]), &[1; SALT], ""), 1, false, &frames[1]), "other key");
        let mut harmed = frames[1].to_vec();
        harmed[100] ^= 1;
        assert!(!open(key(1), 1, false, &harmed));
        assert!(!open(key(1), 1, false, &[]) && !open(key(1), 1, false, &frames[1][1..]));
    }

    /// The example of docs/internals/formats/encrypted-object.md: what is written today is read for ever.
    #[test]
    fn example() {
        let text = include_str!("../../../docs/internals/formats/encrypted-object.md");
        let example = |name: &str| {
            let (_, rest) = text.split_once(&format!("<!-- {name} -->\n`")).expect("the example is there");
            hex::decode(rest.split_once('`').expect("it ends").0.replace(' ', "")).expect("hexadecimal digits")
        };
        let master: [u8; 32] = example("master").try_into().unwrap();
        let data_key = super::super::wrap::unwrap(&master, &example("wrapped")).expect("it opens");
        assert_eq!(data_key.bytes(), example("data-key"));
        let key = || FrameKey::new(&data_key, &example("salt"), "");
        let frames = sealed(key(), b"hello", 5);
        assert_eq!((frames.len(), hex::encode(&frames[0])), (1, hex::encode(example("frame"))));
        assert_eq!(key().open(0, true, BytesMut::from(&frames[0][..])).unwrap(), "hello");
    }
}
