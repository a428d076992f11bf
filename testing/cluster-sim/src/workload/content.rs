//! Generated data, which the models describe by a seed instead of storing it.

use std::ops::Range;

use bytes::Bytes;

use crate::disk::MARKER;

const WORD: u64 = 8;
/// In secret content, the last of this many words is the marker.
const MARKER_INTERVAL: u64 = 8;
/// The upper half of the seed of secret content.
const SECRET_TAG: u64 = 0x5ec2_e75e;

/// A sequence of bytes in which each byte depends on the seed and on its offset, so that misplaced data is detected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Content {
    /// Selects the bytes.
    pub seed: u64,
    /// The number of bytes.
    pub length: u64,
}

impl Content {
    /// Returns content of the same length that may reach a disk only encrypted, because it contains [`MARKER`].
    pub fn secret(self) -> Self {
        Self { seed: SECRET_TAG << 32 | self.seed & u64::from(u32::MAX), ..self }
    }

    /// Returns the bytes in `range`.
    pub fn bytes(&self, range: Range<u64>) -> Bytes {
        let words = range.start / WORD..range.end.div_ceil(WORD);
        let mut bytes = vec![0; ((words.end - words.start) * WORD) as usize];
        let mut state = self.seed.wrapping_mul(0xbf58_476d_1ce4_e5b9).wrapping_add(words.start);
        for word in bytes.as_chunks_mut::<{ WORD as usize }>().0 {
            let mixed = state.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            *word = (mixed ^ mixed >> 32).to_le_bytes();
            state = state.wrapping_add(1);
        }
        if self.seed >> 32 == SECRET_TAG {
            let first = MARKER_INTERVAL - 1 - words.start % MARKER_INTERVAL;
            let marked = bytes
                .as_chunks_mut::<{ WORD as usize }>()
                .0
                .iter_mut()
                .skip(first as usize)
                .step_by(MARKER_INTERVAL as usize);
            marked.for_each(|word| word.copy_from_slice(MARKER.as_bytes()));
        }
        let skipped = (range.start % WORD) as usize;
        Bytes::from(bytes).slice(skipped..skipped + (range.end - range.start) as usize)
    }

    /// Compares `actual` with the bytes from `offset` on, and returns the offset of the first wrong or surplus byte.
    pub fn mismatch(&self, offset: u64, actual: &[u8]) -> Option<u64> {
        let end = self.length.min(offset + actual.len() as u64).max(offset);
        let expected = self.bytes(offset..end);
        (expected != actual).then(|| offset + expected.iter().zip(actual).take_while(|(a, b)| a == b).count() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_wrong_misplaced_and_surplus_bytes() {
        let content = Content { seed: 7, length: 100 };
        let all = content.bytes(0..100);
        assert_eq!(content.bytes(13..59), all.slice(13..59));
        assert_eq!(content.secret().bytes(13..99), content.secret().bytes(0..100).slice(13..99));
        assert_eq!(content.mismatch(13, &all[13..59]), None);
        assert!(content.mismatch(8, &all[16..32]).is_some());
        assert!(Content { seed: 8, ..content }.mismatch(0, &all).is_some());
        assert_eq!(Content { length: 90, ..content }.mismatch(0, &all), Some(90));
        let mut flipped = all.to_vec();
        flipped[41] ^= 1;
        assert_eq!(content.mismatch(0, &flipped), Some(41));
    }
}
