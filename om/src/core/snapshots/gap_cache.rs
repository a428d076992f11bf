//! A cache of the name ranges in which a snapshot has no key.
//!
//! Skip pointers ([`super::skip_pointer`]) do not cover rows that only other snapshots keep, or rows written by
//! releases without pointers. A listing that had to read many such rows records the range here, and later listings jump
//! over it. A snapshot never changes, so an entry never becomes stale. Only reads of committed rows use the cache.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_common::id::BucketId;
use parking_lot::Mutex;

/// LIMIT: cached ranges. Each range stores two names.
const ENTRIES_MAX: usize = 32 << 10;

/// A bucket and the sequence number of one of its snapshots.
pub(super) type Snapshot = (BucketId, u64);

/// The first name after a range; `None` is the end of the bucket.
pub(super) type End = Option<Bytes>;

/// Disjoint name ranges, stored as a map from snapshot and first name to the range's end.
#[derive(Default)]
pub(crate) struct Gaps(Mutex<BTreeMap<(Snapshot, Bytes), End>>);

fn is_before(name: &[u8], end: &End) -> bool {
    end.as_ref().is_none_or(|end| name < &end[..])
}

impl Gaps {
    /// Returns the end of the cached range that contains `name`.
    pub(super) fn end_of(&self, snapshot: Snapshot, name: &Bytes) -> Option<End> {
        let gaps = self.0.lock();
        let (_, end) = gaps.range((snapshot, Bytes::new())..=(snapshot, name.clone())).next_back()?;
        is_before(name, end).then(|| end.clone())
    }

    /// Records that the snapshot has no key from `start` up to `end`, and merges overlapping ranges.
    pub(crate) fn insert(&self, snapshot: Snapshot, mut start: Bytes, mut end: End) {
        let mut gaps = self.0.lock();
        if let Some(((_, earlier), earlier_end)) =
            gaps.range((snapshot, Bytes::new())..(snapshot, start.clone())).next_back()
            && is_before(&start, earlier_end)
        {
            start = earlier.clone();
        }
        while let Some((key, _)) = gaps.range((snapshot, start.clone())..).next()
            && key.0 == snapshot
            && is_before(&key.1, &end)
        {
            let key = key.clone();
            let other = gaps.remove(&key).flatten();
            end = end.zip(other).map(|(end, other)| end.max(other));
        }
        if gaps.len() >= ENTRIES_MAX {
            // Listings add the ranges that are still in use again. This also drops the ranges of deleted snapshots.
            gaps.clear();
        }
        gaps.insert((snapshot, start), end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_ranges_merge_and_snapshots_stay_apart() {
        let (gaps, snapshot) = (Gaps::default(), (BucketId(1), 9));
        for (start, end) in [("d", Some("f")), ("b", Some("e")), ("c", Some("d")), ("x", None), ("w", Some("y"))] {
            gaps.insert(snapshot, start.into(), end.map(Bytes::from));
        }
        let f = Some(Some(Bytes::from("f")));
        for (name, expected) in
            [("a", None), ("b", f.clone()), ("e", f), ("f", None), ("w", Some(None)), ("z", Some(None))]
        {
            assert_eq!(gaps.end_of(snapshot, &name.into()), expected, "{name}");
            assert_eq!(gaps.end_of((BucketId(1), 10), &name.into()), None);
        }
    }
}
