//! Directories that were looked up lately, so that a path costs about the same at any depth.
//!
//! A bucket's row says which command last changed a directory that was there (`directories_changed`). What was found under the same number is so in every view that has that number: a
//! directory that came since is not yet there in an earlier view, and neither is anything in it. So nothing is ever told to forget.
//!
//! Commands of a leader that was lost gave out numbers which the next one gives out again. So a cache belongs to the views of one kind: those of rows that all members have, or those of a
//! leader in one term.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_consensus::executor::Stamp;
use parking_lot::Mutex;

use super::path::{Directory, innermost};
use crate::core::snapshots::gap_cache::Gaps;
use crate::tables::key;

/// LIMIT: directories remembered, of some 300 bytes each.
const ENTRIES_MAX: usize = 32 << 10;

#[derive(Default)]
struct Known {
    term: u64,
    /// Number of the last command.
    sequence: u64,
    /// By the key of its row: found while that number was the bucket's.
    directories: BTreeMap<Bytes, (u64, Arc<Directory>)>,
}

/// The cache of directories. The same views use the cache of gaps in snapshots, so it is kept here too.
#[derive(Default)]
pub struct Directories(Mutex<Known>, Gaps);

impl std::fmt::Debug for Directories {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} directories", self.0.lock().directories.len())
    }
}

impl Directories {
    pub(crate) fn gaps(&self) -> &Gaps {
        &self.1
    }

    /// A command begins. Forgets everything where the last ones did not come to be: in another term than theirs, or where their numbers are given out again,
    /// as after a hand-over of leadership that failed.
    pub(crate) fn begin(&self, Stamp { term, sequence, .. }: Stamp) {
        let mut known = self.0.lock();
        if known.term != term || sequence <= known.sequence {
            known.directories.clear();
        }
        (known.term, known.sequence) = (term, sequence);
    }

    /// The directories of a path, as far as they are known to be so under the number `changed`.
    pub(crate) fn follow(&self, bucket: BucketId, parts: &[&[u8]], changed: u64) -> Vec<Arc<Directory>> {
        let known = self.0.lock();
        let (mut above, mut row_key) = (Vec::with_capacity(parts.len()), Vec::with_capacity(64));
        for part in parts {
            row_key.clear();
            row_key.extend_from_slice(&bucket.get().to_be_bytes());
            row_key.extend_from_slice(&innermost(&above).get().to_be_bytes());
            row_key.extend_from_slice(part);
            row_key.push(b'/');
            match known.directories.get(&row_key[..]) {
                Some((at, directory)) if *at == changed => above.push(directory.clone()),
                _ => break,
            }
        }
        above
    }

    /// Takes note of a directory.
    pub(crate) fn put(&self, bucket: BucketId, changed: u64, directory: Arc<Directory>) {
        let directories = &mut self.0.lock().directories;
        if directories.len() >= ENTRIES_MAX {
            // Any eighth will do: what is in use is found again.
            (0..ENTRIES_MAX / 8).for_each(|_| drop(directories.pop_first()));
        }
        directories.insert(key::key(bucket, &directory.name), (changed, directory));
    }
}
