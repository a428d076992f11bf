//! A cache of recently resolved directories, which makes the cost of a path lookup nearly independent of its depth.
//!
//! A bucket's row stores the sequence number of the last command that changed an existing directory
//! (`directories_changed`). Each cache entry is tagged with that number, and is valid in every view in which the bucket
//! has the same number. This is safe even for a directory that was created after an older view was taken, because that
//! view contains none of the directory's entries either. So entries never need to be invalidated explicitly.
//!
//! After a failover, the new leader reuses the sequence numbers of lost commands. Therefore one cache serves only one
//! kind of view: either views of committed rows, or the views of one leader in one term.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_consensus::executor::Stamp;
use parking_lot::Mutex;

use super::path::{Directory, innermost};
use crate::core::access::policy::BucketRulesCache;
use crate::core::lifecycle::rules::RuleCache;
use crate::core::restore::changed::ChangedCache;
use crate::core::snapshots::gap_cache::Gaps;
use crate::core::snapshots::moves::MoveCache;
use crate::tables::key;

/// LIMIT: maximum number of cached directories, at about 350 bytes each.
const ENTRIES_MAX: usize = 32 << 10;

#[derive(Default)]
struct CacheState {
    term: u64,
    /// The sequence number of the last command that used the cache.
    sequence: u64,
    /// The directories by row key, each with its bucket's `directories_changed` at the time of the lookup.
    directories: BTreeMap<Bytes, (u64, Arc<Directory>)>,
    /// The same entries by directory ID.
    by_id: BTreeMap<(BucketId, DirectoryId), (u64, Arc<Directory>)>,
}

/// The directory cache. It also holds the caches of snapshot gaps, lifecycle rules, renames and policies,
/// for the same views.
#[derive(Default)]
pub struct DirectoryCache(Mutex<CacheState>, Gaps, RuleCache, MoveCache, ChangedCache, BucketRulesCache);

impl std::fmt::Debug for DirectoryCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} directories", self.0.lock().directories.len())
    }
}

impl DirectoryCache {
    pub(crate) fn gaps(&self) -> &Gaps {
        &self.1
    }

    pub(crate) fn rules(&self) -> &RuleCache {
        &self.2
    }

    pub(crate) fn moves(&self) -> &MoveCache {
        &self.3
    }

    pub(crate) fn changed_names(&self) -> &ChangedCache {
        &self.4
    }

    pub(crate) fn bucket_rules(&self) -> &BucketRulesCache {
        &self.5
    }

    /// Prepares the cache for the next command.
    ///
    /// Clears the cache if earlier commands may have been discarded: if the term has changed, or if a sequence number
    /// is being reused, as happens after a failed leadership transfer.
    pub(crate) fn begin_command(&self, Stamp { term, sequence, .. }: Stamp) {
        let mut state = self.0.lock();
        if state.term != term || sequence <= state.sequence {
            state.directories.clear();
            state.by_id.clear();
            self.rules().clear();
            self.bucket_rules().clear();
        }
        state.term = term;
        state.sequence = sequence;
    }

    /// Returns the leading directories of a path, as far as they are cached under the bucket's `directories_changed`.
    pub(crate) fn resolve_prefix(
        &self,
        bucket: BucketId,
        parts: &[&[u8]],
        directories_changed: u64,
    ) -> Vec<Arc<Directory>> {
        let state = self.0.lock();
        let mut ancestors = Vec::with_capacity(parts.len());
        let mut row_key = Vec::with_capacity(64);
        for part in parts {
            row_key.clear();
            row_key.extend_from_slice(&bucket.get().to_be_bytes());
            row_key.extend_from_slice(&innermost(&ancestors).get().to_be_bytes());
            row_key.extend_from_slice(part);
            row_key.push(b'/');
            match state.directories.get(&row_key[..]) {
                Some((cached_at, directory)) if *cached_at == directories_changed => ancestors.push(directory.clone()),
                _ => break,
            }
        }
        ancestors
    }

    /// Returns the path of a directory, which ends in `/` unless it is the root, if it and all its ancestors are cached
    /// under the bucket's `directories_changed`.
    pub(crate) fn path_of(&self, bucket: BucketId, mut id: DirectoryId, directories_changed: u64) -> Option<Vec<u8>> {
        let state = self.0.lock();
        let mut parts = Vec::new();
        while id != DirectoryId::ROOT {
            let (_, directory) =
                state.by_id.get(&(bucket, id)).filter(|(cached_at, _)| *cached_at == directories_changed)?;
            let (parent, part) = directory.name.split_first_chunk()?;
            parts.push(part);
            id = DirectoryId(u64::from_be_bytes(*parent));
        }
        parts.reverse();
        Some(parts.concat())
    }

    /// Adds a directory to the cache.
    pub(crate) fn put(&self, bucket: BucketId, directories_changed: u64, directory: Arc<Directory>) {
        let state = &mut *self.0.lock();
        let row_key = key::key(bucket, &directory.name);
        insert_bounded(&mut state.by_id, (bucket, directory.id), (directories_changed, directory.clone()));
        insert_bounded(&mut state.directories, row_key, (directories_changed, directory));
    }
}

fn insert_bounded<K: Ord, V>(entries: &mut BTreeMap<K, V>, key: K, value: V) {
    if entries.len() >= ENTRIES_MAX {
        // Evict an arbitrary eighth. Directories that are still in use are cached again by their next lookup.
        (0..ENTRIES_MAX / 8).for_each(|_| drop(entries.pop_first()));
    }
    entries.insert(key, value);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::directories::path::child_row_name;
    use crate::tables::key::KeyRow;

    #[test]
    fn path_is_known_only_while_every_ancestor_is_current() {
        let (cache, bucket) = (DirectoryCache::default(), BucketId(1));
        let put = |parent, part: &str, id, changed| {
            let name = child_row_name(parent, part.as_bytes(), true);
            cache.put(bucket, changed, Arc::new(Directory { id, name, row: KeyRow::default() }));
        };
        let (outer, inner) = (DirectoryId(7), DirectoryId(8));
        put(DirectoryId::ROOT, "a", outer, 5);
        put(outer, "b", inner, 5);
        assert_eq!(cache.path_of(bucket, inner, 5), Some(b"a/b/".to_vec()));
        assert_eq!(cache.path_of(BucketId(2), inner, 5), None);

        // The outer directory was renamed or deleted.
        put(outer, "b", inner, 6);
        assert_eq!(cache.path_of(bucket, inner, 6), None);
        put(DirectoryId::ROOT, "c", outer, 6);
        assert_eq!(cache.path_of(bucket, inner, 6), Some(b"c/b/".to_vec()));

        cache.begin_command(Stamp { term: 2, sequence: 6, now_ms: 0, previous_ms: 0, layout: 1 });
        assert_eq!(cache.path_of(bucket, inner, 6), None, "a new leader reuses sequence numbers");
    }
}
