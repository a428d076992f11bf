//! Finds the names that a renamed file had on the two sides of a snapshot diff.
//!
//! The table `move` records each rename of an entry that a snapshot may show. It is complete for the snapshots
//! that are [indexed](crate::tables::snapshot::SnapshotRow::is_indexed). For an older snapshot, the renames are
//! collected from the journal and cached, so that only the first page of a diff pays for them.
//!
//! No migration can index an older snapshot: its moves between directories were never recorded, and a wrong guess
//! would free data that it shows.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Direction, Read, Rows};
use parking_lot::Mutex;

use super::history::row_at;
use crate::core::transaction::Tx;
use crate::core::{CoreError, DirectoryCache, NamespaceView};
use crate::tables::key::KeyRow;
use crate::tables::snapshot::{self, ChangeRow, MoveRow};
use crate::tables::{decode, encode};

/// LIMIT: diffs in the cache.
const CACHED_DIFFS_MAX: usize = 16;

/// The commands after the snapshot `from`, up to and including `to`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::core) struct Interval {
    pub bucket: BucketId,
    pub from: u64,
    pub to: u64,
}

impl Interval {
    fn journal(self, view: &dyn Read, direction: Direction) -> ozone_kvstore::Result<Rows<'_>> {
        let begin = snapshot::change_key(self.bucket, self.from + 1, 0, 0);
        let end = snapshot::change_key(self.bucket, self.to + 1, 0, 0);
        view.scan(snapshot::CHANGES, Bound::Included(&begin), Bound::Excluded(&end), direction)
    }
}

impl Tx<'_> {
    /// Records that the file or directory of `row` moves between two names in the table `key`.
    pub fn record_move(&mut self, bucket: BucketId, row: &KeyRow, from: &[u8], to: &[u8]) -> Result<(), CoreError> {
        // A file's inode ID is the sequence number of its creation, so no snapshot shows a file with a higher one.
        // A directory's ID starts with that number.
        let created = row.directory_id().map_or(row.inode(), |directory| directory.get() >> 16);
        if created > self.last_snapshot(bucket)? {
            return Ok(());
        }
        let moved = MoveRow { from: Bytes::copy_from_slice(from), to: Bytes::copy_from_slice(to) };
        self.batch.put(snapshot::MOVES, snapshot::move_key(bucket, row.inode(), self.stamp.sequence), encode(&moved));
        let change = ChangeRow { name: moved.from, moved_inode: row.inode(), ..ChangeRow::default() };
        self.append_to_journal(bucket, 0, &change);
        Ok(())
    }
}

/// The names on both sides of a diff, by inode ID.
type Collected = Arc<BTreeMap<u64, MoveRow>>;

/// The renames of recent diffs, oldest first. Each is stored with the last key of its part of the journal, because a
/// diff with the current state is out of date once the journal grows. Only reads of committed rows use the cache.
#[derive(Default)]
pub(crate) struct MoveCache(Mutex<VecDeque<((Interval, Bytes), Collected)>>);

impl MoveCache {
    fn get(&self, key: &(Interval, Bytes)) -> Option<Collected> {
        self.0.lock().iter().find(|(cached, _)| cached == key).map(|(_, moves)| moves.clone())
    }

    fn insert(&self, key: (Interval, Bytes), moves: Collected, moves_max: usize) {
        let mut diffs = self.0.lock();
        diffs.retain(|((interval, _), _)| *interval != key.0);
        diffs.push_back((key, moves));
        while diffs.len() > CACHED_DIFFS_MAX || diffs.iter().map(|(_, moves)| moves.len()).sum::<usize>() > moves_max {
            diffs.pop_front();
        }
    }
}

/// The renames of files in an interval.
pub(in crate::core) struct Moves<'a> {
    view: &'a NamespaceView<'a>,
    interval: Interval,
    is_indexed: bool,
    collected: Option<Collected>,
}

impl<'a> Moves<'a> {
    pub const fn new(view: &'a NamespaceView<'a>, interval: Interval, is_indexed: bool) -> Self {
        Self { view, interval, is_indexed, collected: None }
    }

    /// Returns the name that a file last had at `sequence`, which is either end of the interval. Returns `None` if the
    /// file was not renamed. The caller must check that the file still existed.
    pub fn name_at(&mut self, inode: u64, sequence: u64) -> Result<Option<Bytes>, CoreError> {
        let Interval { bucket, from, to } = self.interval;
        if inode > from {
            return Ok(None);
        }
        let found = if self.is_indexed {
            let (begin, end) = (snapshot::move_key(bucket, inode, from), snapshot::move_key(bucket, inode, to));
            let direction = if sequence == from { Direction::Forward } else { Direction::Reverse };
            let nearest =
                self.view.scan(snapshot::MOVES, Bound::Excluded(&begin), Bound::Included(&end), direction)?.next();
            nearest.map(|entry| decode::<MoveRow>(snapshot::MOVES, entry?.1)).transpose()?
        } else {
            let collected = match self.collected.take() {
                Some(collected) => collected,
                None => self.load()?,
            };
            self.collected.insert(collected).get(&inode).cloned()
        };
        Ok(found.map(|moved| if sequence == from { moved.from } else { moved.to }).filter(|name| !name.is_empty()))
    }

    fn load(&self) -> Result<Collected, CoreError> {
        let last = self.interval.journal(self.view, Direction::Reverse)?.next().transpose()?;
        let key = (self.interval, last.map(|(change_key, _)| change_key).unwrap_or_default());
        let cache = self.view.cache().map(DirectoryCache::moves);
        if let Some(cached) = cache.and_then(|cache| cache.get(&key)) {
            return Ok(cached);
        }
        let collected = Arc::new(collect(self.view, self.interval)?);
        if let Some(cache) = cache {
            cache.insert(key, collected.clone(), self.view.limits.collected_moves);
        }
        Ok(collected)
    }
}

/// Finds the old files that arrived under a new name, and then the names that they left.
fn collect(view: &NamespaceView<'_>, interval: Interval) -> Result<BTreeMap<u64, MoveRow>, CoreError> {
    let Interval { bucket, from, to } = interval;
    let old_file = |name: &[u8], sequence: u64| -> Result<Option<u64>, CoreError> {
        let file = row_at(view, bucket, name, Some(sequence))?.filter(|row| !row.is_subdirectory());
        Ok(file.map(|row| row.inode()).filter(|inode| *inode <= from))
    };
    let mut moves = BTreeMap::new();
    for entry in interval.journal(view, Direction::Forward)? {
        let ChangeRow { name, past_since, .. } = decode(snapshot::CHANGES, entry?.1)?;
        if past_since == 0
            && let Some(inode) = old_file(&name, to)?
            && old_file(&name, from)? != Some(inode)
        {
            moves.insert(inode, MoveRow { from: Bytes::new(), to: name });
        }
        if moves.len() > view.limits.collected_moves {
            let text = format!(
                "more than {} files were renamed since a snapshot from before the upgrade; compare \
                 snapshots that are closer in time",
                view.limits.collected_moves
            );
            return Err(Error::new(ErrorCode::TooLarge, text).into());
        }
    }
    if moves.is_empty() {
        return Ok(moves);
    }
    for entry in interval.journal(view, Direction::Forward)? {
        let ChangeRow { name, past_since, .. } = decode(snapshot::CHANGES, entry?.1)?;
        if (1..=from).contains(&past_since)
            && let Some(moved) = old_file(&name, from)?.and_then(|inode| moves.get_mut(&inode))
        {
            moved.from = name;
        }
    }
    Ok(moves)
}
