//! Recounts the usage of buckets and directories.
//!
//! A directory's counters must equal the sum of its entries and of the *recorded* counters of its subdirectories. The
//! difference is the directory's own error, and a counter's drift is the sum of the errors in its subtree. This needs
//! one scan in row order and no memory per directory. Later commands, including renames, leave each error unchanged, so
//! it can be corrected at any later time.

use std::collections::BTreeMap;
use std::ops::Bound;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Read, Result};
use ozone_proto::om::v1::FsckCounter;

use super::{Ancestry, count_rows, rows};
use crate::core::NamespaceView;
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::key::{self, KeyRow};
use crate::tables::part::{self, PartRow};
use crate::tables::past::{self, PastRow};
use crate::tables::shared::{self, SharedRow};
use crate::tables::snapshot::Scope;
use crate::tables::upload::{self, UploadRow};
use crate::tables::usage::{self, SIZE_CLASSES, UsageRow};
use crate::tables::version::{self, VersionRow};
use crate::tables::{event, split_u64};

/// A counter of a [`UsageRow`]: one of [`FIELDS`] or, after them, a class of the histogram.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Field(usize);

/// Each counter's name, whether it includes the subdirectories, and its place in the row.
const FIELDS: [(&str, bool, fn(&mut UsageRow) -> &mut u64); 18] = [
    ("keys", true, |row| &mut row.keys),
    ("bytes", true, |row| &mut row.bytes),
    ("replicatedBytes", true, |row| &mut row.replicated_bytes),
    ("directories", true, |row| &mut row.directories),
    ("snapshots", true, |row| &mut row.snapshots),
    ("snapshotBytes", true, |row| &mut row.snapshot_bytes),
    ("uploads", false, |row| &mut row.uploads),
    ("partBytes", false, |row| &mut row.part_bytes),
    ("replicatedPartBytes", false, |row| &mut row.replicated_part_bytes),
    ("retainedKeys", false, |row| &mut row.retained_keys),
    ("retainedBytes", false, |row| &mut row.retained_bytes),
    ("versions", false, |row| &mut row.versions),
    ("versionBytes", false, |row| &mut row.version_bytes),
    ("hiddenVersions", false, |row| &mut row.hidden_versions),
    ("hiddenBytes", false, |row| &mut row.hidden_bytes),
    ("sharedBytes", false, |row| &mut row.shared_bytes),
    ("events", false, |row| &mut row.events),
    ("smallFiles", false, |row| &mut row.small_files),
];

impl Field {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..FIELDS.len() + SIZE_CLASSES.len()).map(Self)
    }

    pub(crate) fn of(self, row: &mut UsageRow) -> &mut u64 {
        match FIELDS.get(self.0) {
            Some((_, _, counter)) => counter(row),
            None => row.sizes_mut().into_iter().nth(self.0 - FIELDS.len()).expect("a field is created by `all`"),
        }
    }

    fn name(self) -> String {
        match FIELDS.get(self.0) {
            Some((name, ..)) => (*name).to_owned(),
            None => format!("keysFrom{}Bytes", SIZE_CLASSES[self.0 - FIELDS.len()]),
        }
    }

    fn includes_subdirectories(self) -> bool {
        FIELDS.get(self.0).is_none_or(|(_, includes, _)| *includes)
    }
}

/// The error of one counter of one directory, excluding the errors of its subdirectories.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Correction {
    pub(super) bucket: BucketId,
    directory: DirectoryId,
    pub(super) field: Field,
    /// The amount to add to the counter.
    pub(super) difference: i128,
}

impl Correction {
    /// Returns the directories whose counters currently include this error. There are none if the directory was
    /// deleted, because that removed its recorded counters from its ancestors.
    pub(super) fn targets(&self, view: &dyn Read) -> Result<Vec<DirectoryId>> {
        let count = if self.field.includes_subdirectories() { usize::MAX } else { 1 };
        let ancestry = Ancestry::current(view, self.bucket, self.directory)?;
        Ok(ancestry.iter().flat_map(Ancestry::ids).take(count).collect())
    }
}

/// Returns `value` plus `difference`, within the range of a counter.
pub(super) fn corrected(value: u64, difference: i128) -> u64 {
    (i128::from(value) + difference).clamp(0, u64::MAX.into()) as u64
}

/// The errors of the usage counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageErrors {
    increases: Vec<Correction>,
    decreases: Vec<Correction>,
    has_dropped_increases: bool,
    has_dropped_decreases: bool,
}

impl UsageErrors {
    pub fn is_empty(&self) -> bool {
        self.increases.is_empty() && self.decreases.is_empty()
    }

    pub fn is_truncated(&self) -> bool {
        self.has_dropped_increases || self.has_dropped_decreases
    }

    /// Returns the corrections in the order in which they must be applied.
    ///
    /// ORDER: decreases follow all increases, so that no correction leaves a counter too low. A directory whose count
    /// is too low can be removed as empty.
    pub fn corrections(&self) -> Vec<Correction> {
        let decreases = self.decreases.iter().filter(|_| !self.has_dropped_increases);
        self.increases.iter().chain(decreases).copied().collect()
    }

    /// Adds the errors of the bucket with this row key, and calls `report` with each counter that they make wrong.
    /// `view` must be a snapshot.
    pub fn check_bucket(
        &mut self,
        view: &NamespaceView<'_>,
        row_key: &[u8],
        row: &BucketRow,
        report: &mut dyn FnMut(FsckCounter),
    ) -> Result<()> {
        let id = BucketId(row.id);
        let known = (self.increases.len(), self.decreases.len());
        let mut root = self.check_directories(view, row)?;
        count_other_rows(view, id, &mut root)?;
        self.compare(view, id, DirectoryId::ROOT, root)?;

        let mut drift: BTreeMap<(DirectoryId, Field), i128> = BTreeMap::new();
        for correction in self.increases[known.0..].iter().chain(&self.decreases[known.1..]) {
            for directory in correction.targets(view)? {
                *drift.entry((directory, correction.field)).or_default() += correction.difference;
            }
        }
        let (volume, name) = bucket::split(row_key)?;
        for ((directory, field), difference) in drift.into_iter().filter(|(_, difference)| *difference != 0) {
            let path = Ancestry::current(view, id, directory)?.as_ref().map(Ancestry::path).unwrap_or_default();
            let recorded = *field.of(&mut usage::get(view, id, directory)?);
            report(FsckCounter {
                owner: format!("/{volume}/{name}/{}", String::from_utf8_lossy(&path)).trim_end_matches('/').to_owned(),
                name: field.name(),
                recorded,
                actual: corrected(recorded, difference),
            });
        }
        Ok(())
    }

    /// Checks all directories except the root, and returns the sum of the root's entries.
    fn check_directories(&mut self, view: &NamespaceView<'_>, bucket: &BucketRow) -> Result<UsageRow> {
        let id = BucketId(bucket.id);
        let mut root = UsageRow::default();
        let mut finish = |errors: &mut Self, directory: DirectoryId, mut sum: UsageRow| -> Result<()> {
            if directory == DirectoryId::ROOT {
                root = sum;
                return Ok(());
            }
            if bucket.last_snapshot != 0 {
                let scope = Scope { bucket: id, directory };
                sum.snapshots = sum.snapshots.saturating_add(scope.count(view)?.into());
                sum.snapshot_bytes = sum.snapshot_bytes.saturating_add(scope.total_held_bytes(view)?);
            }
            errors.compare(view, id, directory, sum)
        };
        let mut current = DirectoryId::ROOT;
        let mut sum = UsageRow::default();
        for entry in rows::<KeyRow>(view, key::TABLE, &key::key(id, b""))? {
            let (row_key, row) = entry?;
            let parent = match bucket.layout() {
                Layout::ObjectStore => DirectoryId::ROOT,
                Layout::FileSystemOptimized => DirectoryId(split_u64(key::TABLE, key::split(&row_key)?.1)?.0),
            };
            if parent != current {
                finish(self, std::mem::replace(&mut current, parent), std::mem::take(&mut sum))?;
            }
            let name = key::split(&row_key)?.1;
            let entry =
                if crate::migrate::is_counted(bucket, name) { UsageRow::with_size(&row) } else { UsageRow::of(&row) };
            sum.add(&entry);
            // In an OBS bucket, the row of a key's prefix counts it as a small file.
            if bucket.layout() == Layout::FileSystemOptimized || !name.contains(&b'/') {
                sum.small_files += entry.small_keys();
            }
            if let Some(directory) = row.directory_id() {
                sum.add(&usage::get(view, id, directory)?);
                // The scan never arrives at a directory that has no entries.
                let entries = key::key(id, &row.identity.directory.to_be_bytes());
                if view.scan_prefix(key::TABLE, &entries, Bound::Unbounded)?.next().transpose()?.is_none() {
                    finish(self, directory, UsageRow::default())?;
                }
            }
        }
        finish(self, current, sum)?;
        Ok(root)
    }

    fn compare(
        &mut self,
        view: &NamespaceView<'_>,
        bucket: BucketId,
        directory: DirectoryId,
        mut sum: UsageRow,
    ) -> Result<()> {
        let mut recorded = usage::get(view, bucket, directory)?;
        for field in Field::all() {
            let difference = i128::from(*field.of(&mut sum)) - i128::from(*field.of(&mut recorded));
            // The counters below a deleted directory are not maintained while its contents are freed.
            if difference == 0 || Ancestry::current(view, bucket, directory)?.is_none() {
                continue;
            }
            let (corrections, has_dropped) = match difference > 0 {
                true => (&mut self.increases, &mut self.has_dropped_increases),
                false => (&mut self.decreases, &mut self.has_dropped_decreases),
            };
            match corrections.len() < view.limits.fsck_corrections {
                true => corrections.push(Correction { bucket, directory, field, difference }),
                false => *has_dropped = true,
            }
        }
        Ok(())
    }
}

/// Adds the rows that only the bucket's own counters count.
fn count_other_rows(view: &dyn Read, bucket: BucketId, sum: &mut UsageRow) -> Result<()> {
    let prefix = bucket.get().to_be_bytes();
    for entry in rows::<PastRow>(view, past::TABLE, &prefix)? {
        if let Some(owned) = entry?.1.owned_data()? {
            sum.retained_keys += 1;
            sum.retained_bytes = sum.retained_bytes.saturating_add(owned.replicated_bytes());
        }
    }
    for entry in rows::<VersionRow>(view, version::TABLE, &prefix)? {
        sum.add_version(&entry?.1.into_row());
    }
    for entry in rows::<UploadRow>(view, upload::TABLE, &prefix)? {
        let (row_key, row) = entry?;
        sum.uploads += 1;
        for part in rows::<PartRow>(view, part::TABLE, &part::prefix(bucket, upload::split(&row_key)?.2))? {
            sum.add_part(row.replication(), part?.1.length);
        }
    }
    for entry in rows::<SharedRow>(view, shared::TABLE, &prefix)? {
        sum.shared_bytes = sum.shared_bytes.saturating_add(entry?.1.bytes);
    }
    sum.events = count_rows(view, event::TABLE, &prefix)?;
    Ok(())
}
