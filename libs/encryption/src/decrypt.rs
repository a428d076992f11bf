//! Decrypts a range of an object from the stored bytes of its frames.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::Segment;

use crate::frame::{FRAME_LEN, FrameKey, TAG_LEN};
use crate::segment::{self, Overlap};

/// The bytes of one segment that a read has yet to return.
struct Unread {
    key: Bytes,
    /// The length of the whole segment.
    length: u64,
    range: Range<u64>,
}

/// Turns stored bytes into a range of plaintext. It returns no byte before its whole frame is authenticated.
pub struct FrameDecryptor {
    segments: VecDeque<Unread>,
    /// The key of the first of `segments`, expanded on first use.
    key: Option<FrameKey>,
    remaining: u64,
    buffer: BytesMut,
}

impl FrameDecryptor {
    /// Creates a decryptor for the plaintext `range`. Also returns the range of stored bytes to [push](Self::push).
    ///
    /// # Errors
    /// `Internal` if the segments end before the range.
    pub fn new(segments: &[Segment], range: &Range<u64>) -> Result<(Self, Range<u64>), Error> {
        let unread = |Overlap { index, range, .. }: Overlap| {
            let Segment { key, length, .. } = &segments[index];
            Unread { key: key.clone(), length: *length, range }
        };
        let unread: VecDeque<Unread> = segment::overlaps(segments, range).into_iter().map(unread).collect();
        let remaining: u64 = unread.iter().map(|segment| segment.range.end - segment.range.start).sum();
        if remaining != range.end.saturating_sub(range.start) {
            return Err(Error::internal("failed to read an encrypted object: the range extends past its last segment"));
        }
        let decryptor = Self { segments: unread, key: None, remaining, buffer: BytesMut::new() };
        Ok((decryptor, segment::stored_range(segments, range)))
    }

    /// Decrypts the whole range from all of its stored bytes.
    ///
    /// # Errors
    /// Those of [`Self::decrypt_next`], and `Corrupt` if `stored` is too short.
    pub fn decrypt_all(mut self, stored: Bytes) -> Result<Bytes, Error> {
        let mut stored = Some(stored);
        let mut plaintext = Vec::new();
        while self.remaining > 0 {
            match self.decrypt_next()? {
                Some(bytes) => plaintext.extend_from_slice(&bytes),
                None => self.push(stored.take())?,
            }
        }
        Ok(plaintext.into())
    }

    /// Returns the number of plaintext bytes that are left to return.
    pub fn remaining(&self) -> u64 {
        self.remaining
    }

    /// Adds the next stored bytes, or `None` if there are no more.
    ///
    /// # Errors
    /// `Corrupt` if `fragment` is `None`.
    pub fn push(&mut self, fragment: Option<Bytes>) -> Result<(), Error> {
        let fragment = fragment
            .ok_or_else(|| Error::new(ErrorCode::Corrupt, "the encrypted object is truncated within a frame"))?;
        // Copy the fragment, because frames do not align with fragments and are decrypted in place.
        self.buffer.extend_from_slice(&fragment);
        Ok(())
    }

    /// Decrypts the next frame and returns its requested bytes. Returns `None` if the frame is not fully buffered yet,
    /// or if the range is complete.
    ///
    /// # Errors
    /// `Corrupt` if the frame fails authentication, or `Internal` if its segment has no key.
    pub fn decrypt_next(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(segment) = self.segments.front_mut() else { return Ok(None) };
        let number = segment.range.start / FRAME_LEN as u64;
        let start = number * FRAME_LEN as u64;
        let end = segment.length.min(start + FRAME_LEN as u64);
        let stored = (end - start) as usize + TAG_LEN;
        if self.buffer.len() < stored {
            return Ok(None);
        }
        let key = self.key.take().map_or_else(|| FrameKey::from_bytes(&segment.key), Ok)?;
        let frame = key.decrypt(number, end == segment.length, self.buffer.split_to(stored))?;
        let bytes = frame.slice((segment.range.start - start) as usize..(segment.range.end.min(end) - start) as usize);
        segment.range.start += bytes.len() as u64;
        self.remaining -= bytes.len() as u64;
        if segment.range.is_empty() {
            self.segments.pop_front();
        } else {
            self.key = Some(key);
        }
        Ok(Some(bytes))
    }

    /// Frees the buffer capacity that large fragments left behind, by copying the buffered bytes.
    pub fn shrink(&mut self) {
        self.buffer = BytesMut::from(&self.buffer[..]);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::frame::SALT_LEN;
    use crate::frame::tests::encrypt_frames;
    use crate::wrap::DataKey;

    fn data_key() -> DataKey {
        DataKey::new(vec![7; 32])
    }

    /// Builds an object whose segments have the given lengths. Returns its plaintext, its segments and its ciphertext.
    fn object(lengths: &[usize]) -> (Vec<u8>, Vec<Segment>, Bytes) {
        let (mut bytes, mut segments, mut stored) = (Vec::new(), Vec::new(), Vec::new());
        for (index, length) in lengths.iter().enumerate() {
            let plaintext: Vec<u8> = (0..*length).map(|byte| (byte / 7 + index) as u8).collect();
            let salt = Bytes::from(vec![index as u8; SALT_LEN]);
            stored.extend(encrypt_frames(FrameKey::new(&data_key(), &salt, ""), &plaintext, 50_000).concat());
            segments.push(Segment { length: *length as u64, salt, ..Segment::default() });
            bytes.extend(plaintext);
        }
        (bytes, segments, stored.into())
    }

    fn read(segments: &[Segment], stored: &Bytes, range: Range<u64>, fragment_size: usize) -> Result<Vec<u8>, Error> {
        let mut segments = segments.to_vec();
        assert!(!segment::has_keys(&segments, &range));
        segment::derive_keys(&mut segments, &range, &data_key(), "").unwrap();
        let length: u64 = segments.iter().map(|segment| segment.length).sum();
        assert_eq!(segment::has_keys(&segments, &range), range.end <= length);
        let (mut decryptor, needed) = FrameDecryptor::new(&segments, &range)?;
        let mut fragments = stored[needed.start as usize..needed.end as usize].chunks(fragment_size);
        let mut out = Vec::new();
        while decryptor.remaining() != 0 {
            match decryptor.decrypt_next()? {
                Some(bytes) => {
                    assert!(!bytes.is_empty());
                    out.extend_from_slice(&bytes);
                }
                None => decryptor.push(fragments.next().map(Bytes::copy_from_slice))?,
            }
        }
        Ok(out)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        /// For any segment lengths, a range read returns the same bytes as that range of the plaintext.
        #[test]
        fn reads_any_range_of_any_segments(
            lengths in proptest::collection::vec(prop_oneof![0..3usize, Just(FRAME_LEN), 1..3 * FRAME_LEN], 1..5),
            from in any::<prop::sample::Index>(),
            to in any::<prop::sample::Index>(),
            fragment_size in 1000..200_000usize,
        ) {
            let (bytes, segments, stored) = object(&lengths);
            prop_assume!(!bytes.is_empty());
            let (a, b) = (from.index(bytes.len()), to.index(bytes.len()));
            let range = a.min(b)..a.max(b) + 1;
            let found = read(&segments, &stored, range.start as u64..range.end as u64, fragment_size).unwrap();
            prop_assert!(found == bytes[range]);
        }
    }

    #[test]
    fn reads_only_the_frames_in_the_range() {
        let (_, segments, stored) = object(&[3 * FRAME_LEN, 2 * FRAME_LEN + 1]);
        let (length, frame) = (FRAME_LEN as u64, (FRAME_LEN + TAG_LEN) as u64);
        for (range, expected) in [
            (0..1, 0..frame),
            (length..length + 1, frame..2 * frame),
            (3 * length - 1..3 * length + 1, 2 * frame..4 * frame),
            (0..5 * length + 1, 0..stored.len() as u64),
            (7..7, 0..0),
        ] {
            assert_eq!(segment::stored_range(&segments, &range), expected, "{range:?}");
        }
    }

    #[test]
    fn detects_truncation_and_corruption() {
        let (bytes, segments, stored) = object(&[2 * FRAME_LEN]);
        let whole = 0..bytes.len() as u64;
        assert!(read(&segments, &stored, whole.clone(), 9999).unwrap() == bytes);
        let truncated = [Segment { length: FRAME_LEN as u64, ..segments[0].clone() }];
        let error = read(&truncated, &stored, 0..FRAME_LEN as u64, 9999).unwrap_err();
        assert_eq!(error.code, ErrorCode::Corrupt, "the last frame is missing");
        assert_eq!(read(&truncated, &stored, whole.clone(), 9999).unwrap_err().code, ErrorCode::Internal);
        let mut corrupted = stored.to_vec();
        corrupted[FRAME_LEN + TAG_LEN] ^= 1;
        assert_eq!(read(&segments, &corrupted.into(), whole, 9999).unwrap_err().code, ErrorCode::Corrupt);
    }
}
