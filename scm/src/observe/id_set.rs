//! A compact set of container ids that needs about two bytes per id. A datanode stores thousands out of millions of
//! containers.

use std::collections::BTreeMap;

use ozone_common::id::ContainerId;

/// A set of container ids. Ids that differ only in their low 16 bits are stored together in one sorted vector.
#[derive(Default, Debug)]
pub struct IdSet {
    groups: BTreeMap<u32, Vec<u16>>,
    count: usize,
}

const fn split(id: u64) -> (u32, u16) {
    ((id >> 16) as u32, id as u16)
}

impl IdSet {
    /// Returns the number of ids in the set.
    pub const fn len(&self) -> usize {
        self.count
    }

    /// Adds an id. Returns false if it was already in the set.
    pub fn insert(&mut self, id: ContainerId) -> bool {
        let (group, low) = split(id.get());
        let group = self.groups.entry(group).or_default();
        let Err(index) = group.binary_search(&low) else { return false };
        group.insert(index, low);
        self.count += 1;
        true
    }

    /// Removes an id. Returns false if it was not in the set.
    pub fn remove(&mut self, id: ContainerId) -> bool {
        let (number, low) = split(id.get());
        let Some(group) = self.groups.get_mut(&number) else { return false };
        let Ok(index) = group.binary_search(&low) else { return false };
        group.remove(index);
        if group.is_empty() {
            self.groups.remove(&number);
        }
        self.count -= 1;
        true
    }

    /// Returns the ids from `first` to `last` inclusive, in ascending order.
    pub fn range(&self, first: u64, last: u64) -> impl Iterator<Item = ContainerId> {
        // Container ids have 39 bits, so clamping the bounds to 48 bits loses none.
        let [from, to] = [first, last].map(|id| split(id.min(u64::from(u32::MAX) << 16)).0);
        let groups = (first <= last).then(|| self.groups.range(from..=to)).into_iter().flatten();
        let ids = groups.flat_map(|(group, lows)| lows.iter().map(|low| u64::from(*group) << 16 | u64::from(*low)));
        ids.filter(move |id| (first..=last).contains(id)).filter_map(ContainerId::new)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn behaves_like_btree_set(
            steps in prop::collection::vec((any::<bool>(), 0..3u64, 0..4u64), 0..60), first in 0..0x3_0005_u64, length in 0..0x3_0000_u64,
        ) {
            let (mut set, mut model) = (IdSet::default(), BTreeSet::new());
            for (is_in, group, low) in steps {
                let id = ContainerId::new((group << 16 | low) + 0xffff).unwrap();
                match is_in {
                    true => prop_assert_eq!(set.insert(id), model.insert(id)),
                    false => prop_assert_eq!(set.remove(id), model.remove(&id)),
                }
                prop_assert_eq!(set.len(), model.len());
            }
            prop_assert!(set.range(0, u64::MAX).eq(model.iter().copied()));
            let within = model.iter().copied().filter(|id| (first..=first + length).contains(&id.get()));
            prop_assert!(set.range(first, first + length).eq(within));
            prop_assert_eq!(set.range(5, 4).count(), 0);
        }
    }
}
