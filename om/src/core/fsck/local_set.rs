//! A set of the blocks of one container.

/// A set of local block IDs. The SCM allocates them consecutively, so the bitmap takes about one bit per block, and at
/// most 2 MiB.
#[derive(Clone, Debug, Default)]
pub(crate) struct LocalSet(Vec<u64>);

impl LocalSet {
    /// Converts a bitmap in which ID `i` is bit `i % 8` of byte `i / 8`.
    pub fn from_bitmap(bytes: &[u8]) -> Self {
        let word = |bytes: &[u8]| bytes.iter().rev().fold(0, |word: u64, byte| word << 8 | u64::from(*byte));
        Self(bytes.chunks(8).map(word).collect())
    }

    /// Adds `count` consecutive IDs. IDs beyond the range of local IDs are ignored.
    pub fn insert(&mut self, first: u32, count: u32) {
        let mut next = first;
        let end = first.saturating_add(count).min(ozone_common::id::LOCAL_MAX + 1);
        while next < end {
            let word = next as usize / 64;
            let bits = (end - next).min(64 - next % 64);
            if word >= self.0.len() {
                self.0.resize(word + 1, 0);
            }
            self.0[word] |= (u64::MAX >> (64 - bits)) << (next % 64);
            next += bits;
        }
    }

    pub fn contains(&self, local: u32) -> bool {
        self.0.get(local as usize / 64).is_some_and(|word| word >> (local % 64) & 1 == 1)
    }

    pub fn len(&self) -> u64 {
        self.0.iter().map(|word| u64::from(word.count_ones())).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    /// Returns the bytes of memory that the bitmap takes.
    pub fn size(&self) -> usize {
        8 * self.0.capacity()
    }

    /// Returns the IDs in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        self.0.iter().enumerate().flat_map(|(index, word)| {
            let without_lowest = |rest: &u64| Some(rest & rest.wrapping_sub(1));
            let remainders = std::iter::successors(Some(*word), without_lowest).take_while(|rest| *rest != 0);
            remainders.map(move |rest| 64 * index as u32 + rest.trailing_zeros())
        })
    }

    /// Adds the IDs of `other`.
    pub fn add(&mut self, other: &Self) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        self.0.iter_mut().zip(&other.0).for_each(|(word, other)| *word |= other);
    }

    /// Removes the IDs of `other`.
    pub fn subtract(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(word, other)| *word &= !other);
        self.trim();
    }

    /// Removes the IDs that `other` lacks.
    pub fn intersect(&mut self, other: &Self) {
        self.0.truncate(other.0.len());
        self.0.iter_mut().zip(&other.0).for_each(|(word, other)| *word &= other);
        self.trim();
    }

    fn trim(&mut self) {
        self.0.truncate(self.0.iter().rposition(|word| *word != 0).map_or(0, |last| last + 1));
        self.0.shrink_to_fit();
    }
}

impl FromIterator<u32> for LocalSet {
    fn from_iter<I: IntoIterator<Item = u32>>(ids: I) -> Self {
        let mut set = Self::default();
        ids.into_iter().for_each(|local| set.insert(local, 1));
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn build(ranges: &[(u32, u32)]) -> (LocalSet, BTreeSet<u32>) {
        let mut set = LocalSet::default();
        ranges.iter().for_each(|(first, count)| set.insert(*first, *count));
        (set, ranges.iter().flat_map(|(first, count)| *first..first + count).collect())
    }

    proptest! {
        #[test]
        fn matches_a_set(
            left in prop::collection::vec((0u32..400, 0u32..150), 0..4),
            right in prop::collection::vec((0u32..400, 0u32..150), 0..4),
        ) {
            let ((set, model), (other, other_model)) = (build(&left), build(&right));
            prop_assert_eq!((set.len(), set.is_empty()), (model.len() as u64, model.is_empty()));
            prop_assert!((0..600).all(|local| set.contains(local) == model.contains(&local)));
            let cases: [(fn(&mut LocalSet, &LocalSet), BTreeSet<u32>); 3] = [
                (LocalSet::add, &model | &other_model),
                (LocalSet::subtract, &model - &other_model),
                (LocalSet::intersect, &model & &other_model),
            ];
            for (operation, expected) in cases {
                let mut result = set.clone();
                operation(&mut result, &other);
                prop_assert_eq!(result.iter().collect::<Vec<_>>(), Vec::from_iter(expected));
            }
        }
    }

    #[test]
    fn converts_a_bitmap_of_bytes() {
        let set = LocalSet::from_bitmap(&[0b10, 1, 0, 0, 0, 0, 0, 0x80, 1]);
        assert_eq!(set.iter().collect::<Vec<_>>(), [1, 8, 63, 64]);
    }
}
