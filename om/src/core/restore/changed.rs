//! Collects the names that may differ between a snapshot and a later state, from the bucket's change journal.
//!
//! A restore compares only these names, so its cost follows the difference. If reading the journal would cost more
//! than listing the restored path, it lists the path instead.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Direction, Read};
use parking_lot::Mutex;

use super::{Restore, without_slash};
use crate::core::snapshots::history::journal;
use crate::core::{CoreError, DirectoryCache, NamespaceView};
use crate::tables::snapshot::{self, ChangeRow};
use crate::tables::{decode, key, past, split_u64};

/// LIMIT: comparisons in the cache. Each name takes about 100 bytes.
const CACHED_MAX: usize = 4;

/// Names in the table `key`, without the slash of a directory. They include the directories that the snapshot shows
/// above each changed name.
pub(super) type Names = BTreeSet<Bytes>;

/// A bucket, a snapshot, and the last command that changed the bucket.
type Interval = (BucketId, u64, u64);

/// The names of recent comparisons, oldest first, or `None` if there are too many. Only reads of committed rows use it.
#[derive(Default)]
pub(crate) struct ChangedCache(Mutex<VecDeque<(Interval, Option<Arc<Names>>)>>);

/// Returns the last command up to `until` that changed the bucket, or 0 if its journal has none.
pub(super) fn last_change(view: &dyn Read, bucket: BucketId, until: u64) -> Result<u64, CoreError> {
    let (first, last) =
        (snapshot::change_key(bucket, 0, 0, 0), snapshot::change_key(bucket, until, u64::MAX, u32::MAX));
    let mut rows = view.scan(snapshot::CHANGES, Bound::Included(&first), Bound::Included(&last), Direction::Reverse)?;
    Ok(rows.next().map(|entry| snapshot::change_sequence(&entry?.0)).transpose()?.unwrap_or(0))
}

/// Returns the changed names, or `None` if the path should be listed. `is_smaller` says whether the path has fewer
/// entries than its argument, at a cost that is at most proportional to that.
pub(super) fn names(
    view: &NamespaceView<'_>,
    restore: &Restore,
    is_smaller: impl Fn(usize) -> Result<bool, CoreError>,
) -> Result<Option<Arc<Names>>, CoreError> {
    let Some(snapshot) = Some(restore.row.snapshot).filter(|sequence| *sequence != 0) else { return Ok(None) };
    let interval = (restore.bucket_id(), snapshot, last_change(view, restore.bucket_id(), restore.until)?);
    if let Some(names) = cached(view, interval) {
        return Ok(names);
    }
    let mut limit = view.limits.restore_first_journal_entries;
    let names = loop {
        match collect(view, interval, limit, |_| true)? {
            Some(names) if restore.has_directories() => break Some(Arc::new(with_ancestors(view, interval, names)?)),
            Some(names) => break Some(Arc::new(names)),
            None if limit >= view.limits.restore_journal_entries => break None,
            None if is_smaller(limit)? => return Ok(None),
            None => limit *= 4,
        }
    };
    remember(view, interval, names.clone());
    Ok(names)
}

/// Returns the names that were changed after a dry run, or `None` if there are too many.
pub(super) fn since_dry_run(
    view: &NamespaceView<'_>,
    restore: &Restore,
    sequence: u64,
) -> Result<Option<Arc<Names>>, CoreError> {
    let (bucket, last) = (restore.bucket_id(), last_change(view, restore.bucket_id(), restore.until)?);
    if last <= sequence {
        return Ok(Some(Arc::default()));
    }
    // The complement tells these names from those of a snapshot.
    let key = (bucket, !sequence, last);
    if let Some(names) = cached(view, key) {
        return Ok(names);
    }
    let names = collect(view, (bucket, sequence, last), view.limits.restore_journal_entries, |row| !row.is_hidden)?;
    let names = names.map(Arc::new);
    remember(view, key, names.clone());
    Ok(names)
}

/// The cache also remembers that there are too many names.
fn cached(view: &NamespaceView<'_>, interval: Interval) -> Option<Option<Arc<Names>>> {
    let cached = view.cache().map(DirectoryCache::changed_names)?.0.lock();
    cached.iter().find(|(key, _)| *key == interval).map(|(_, names)| names.clone())
}

fn remember(view: &NamespaceView<'_>, interval: Interval, names: Option<Arc<Names>>) {
    if let Some(cache) = view.cache().map(DirectoryCache::changed_names) {
        let mut cached = cache.0.lock();
        cached.push_back((interval, names));
        if cached.len() > CACHED_MAX {
            cached.pop_front();
        }
    }
}

/// Returns the names in the journal, or `None` if it has more than `limit` entries.
fn collect(
    view: &dyn Read,
    (bucket, mut from, to): Interval,
    limit: usize,
    counts: fn(&ChangeRow) -> bool,
) -> Result<Option<Names>, CoreError> {
    let mut names = Names::new();
    let mut examined = 0;
    'seek: while from < to {
        for entry in journal(view, bucket, Bound::Unbounded, from, to)? {
            examined += 1;
            if examined > limit {
                return Ok(None);
            }
            let (change_key, value) = entry?;
            let (sequence, written_by, _) = snapshot::split_change_key(&change_key)?;
            // Later commands add the contents of a deleted directory, which are listed anyway.
            if written_by != sequence {
                from = sequence;
                continue 'seek;
            }
            // A copy does not keep the store's buffer alive.
            let row: ChangeRow = decode(snapshot::CHANGES, value)?;
            names.extend(counts(&row).then(|| Bytes::copy_from_slice(&row.name)));
        }
        break;
    }
    Ok(Some(names))
}

fn with_ancestors(view: &dyn Read, (bucket, snapshot, _): Interval, changed: Names) -> Result<Names, CoreError> {
    let mut names = Names::new();
    let mut seen = BTreeSet::from([DirectoryId::ROOT]);
    for name in changed {
        let mut next = Some(name);
        while let Some(name) = next.take() {
            let parent = DirectoryId(split_u64(key::TABLE, &name)?.0);
            names.insert(name.slice_ref(without_slash(&name)));
            if seen.insert(parent) {
                next = past::directory_at(view, bucket, parent, snapshot)?;
            }
        }
    }
    Ok(names)
}
