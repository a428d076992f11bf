//! What was known lately: a bounded memory in which nothing has to be.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

use parking_lot::Mutex;

/// By key, and keys in the order in which they came.
type Entries<K, V> = (HashMap<K, V>, VecDeque<K>);

/// The latest entries put; the oldest goes first.
pub(crate) struct Recent<K, V> {
    most: usize,
    entries: Mutex<Entries<K, V>>,
}

impl<K: Clone + Eq + Hash, V: Clone> Recent<K, V> {
    /// One of at most `most` entries.
    pub fn new(most: usize) -> Self {
        Self { most, entries: Mutex::default() }
    }

    /// What was put under a key.
    pub fn get(&self, key: &K) -> Option<V> {
        self.entries.lock().0.get(key).cloned()
    }

    /// Puts it in the place of what was there.
    pub fn put(&self, key: K, value: V) {
        self.add(&mut self.entries.lock(), key, value);
    }

    fn add(&self, (map, order): &mut Entries<K, V>, key: K, value: V) {
        if map.insert(key.clone(), value).is_none() {
            order.push_back(key);
        }
        if order.len() > self.most
            && let Some(oldest) = order.pop_front()
        {
            map.remove(&oldest);
        }
    }

    /// What is under a key, or else is put there now.
    pub fn get_or_put(&self, key: &K, value: impl FnOnce() -> V) -> V {
        let mut entries = self.entries.lock();
        if let Some(there) = entries.0.get(key) {
            return there.clone();
        }
        let value = value();
        self.add(&mut entries, key.clone(), value.clone());
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_goes_first() {
        let recent = Recent::new(2);
        for n in [1, 2, 1, 3] {
            recent.put(n, n * 10);
        }
        assert_eq!([1, 2, 3].map(|n| recent.get(&n)), [None, Some(20), Some(30)]);
        assert_eq!((recent.get_or_put(&3, || 0), recent.get_or_put(&4, || 0)), (30, 0));
        assert_eq!([2, 3, 4].map(|n| recent.get(&n)), [None, Some(30), Some(0)]);
    }
}
