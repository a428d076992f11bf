//! A bounded, thread-safe cache that evicts entries in insertion order.

use std::hash::Hash;
use std::num::NonZeroUsize;

use lru::LruCache;
use parking_lot::Mutex;

/// A cache that evicts its oldest entry. Reading or replacing a value does not change the entry's age.
pub(crate) struct FifoCache<K, V>(Mutex<LruCache<K, V>>);

impl<K: Clone + Eq + Hash, V: Clone> FifoCache<K, V> {
    /// Creates a cache of at most `capacity` entries. Memory is allocated as entries are added.
    pub fn new(capacity: usize) -> Self {
        let capacity = NonZeroUsize::new(capacity).expect("capacities are positive constants");
        Self(Mutex::new(LruCache::sparse(capacity)))
    }

    /// Returns the value of `key`.
    pub fn get(&self, key: &K) -> Option<V> {
        self.0.lock().peek(key).cloned()
    }

    /// Inserts or replaces the value of `key`.
    pub fn put(&self, key: K, value: V) {
        let mut entries = self.0.lock();
        match entries.peek_mut(&key) {
            Some(existing) => *existing = value,
            None => drop(entries.put(key, value)),
        }
    }

    /// Removes the value of `key`.
    pub fn remove(&self, key: &K) {
        self.0.lock().pop(key);
    }

    /// Returns the value of `key`, after inserting the result of `value` if the key is absent.
    pub fn get_or_put(&self, key: &K, value: impl FnOnce() -> V) -> V {
        let mut entries = self.0.lock();
        if let Some(existing) = entries.peek(key) {
            return existing.clone();
        }
        let value = value();
        entries.put(key.clone(), value.clone());
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_oldest_entry() {
        let cache = FifoCache::new(2);
        for n in [1, 2, 1, 3] {
            cache.put(n, n * 10);
        }
        assert_eq!([1, 2, 3].map(|n| cache.get(&n)), [None, Some(20), Some(30)]);
        assert_eq!((cache.get_or_put(&3, || 0), cache.get_or_put(&4, || 0)), (30, 0));
        assert_eq!([2, 3, 4].map(|n| cache.get(&n)), [None, Some(30), Some(0)]);
    }
}
