//! Adds the entries that existing rows lack after a change of the rules, or after a directory has moved below a rule's
//! prefix.
//!
//! Each directory to scan has a row with its position, so a new leader resumes the scan, and a rename cannot hide rows
//! from it. The leader reads the rows in the background and proposes only those that need an entry. A row that changes
//! in between gets its entry from that change.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Batch, Direction, Read, Rows, prefix_end};
use ozone_proto::om::v1::lifecycle::Rule;
use ozone_proto::om::v1::om_response::Op;

use super::due::Evaluator;
use super::index::Update;
use super::rules;
use crate::core::directories::path::{Entry, EntryLocation, child_row_name};
use crate::core::transaction::{Tx, empty_response};
use crate::core::{CoreError, Hint};
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::expiry::{self, Item, ItemRow, Kind, ScanRow};
use crate::tables::{self, decode, encode, key, lifecycle, past, upload};

/// LIMIT: maximum total size of the rows that one command gives an entry, apart from the last row.
const INDEXED_BYTES_MAX: usize = 512 << 10;

/// The progress of one directory's scan, and its findings.
#[derive(Clone, Debug)]
pub struct ScanStep {
    pub(super) directory: DirectoryId,
    before: ScanRow,
    /// The new position, or `None` if the scan is complete.
    after: Option<ScanRow>,
    /// The items that lack an entry, or whose entry is too late.
    items: Vec<Item>,
    subdirectories: Vec<DirectoryId>,
}

/// Starts the scan of a directory, or restarts it.
pub(crate) fn request(batch: &mut Batch, bucket: BucketId, directory: DirectoryId, sequence: u64, not_before_day: u32) {
    let row = ScanRow { requested: sequence, not_before_day, ..ScanRow::default() };
    batch.put(expiry::TABLE, expiry::scan_key(bucket, directory), encode(&row));
}

impl Tx<'_> {
    /// Starts to apply a new lifecycle document. The caller must store the document and the bucket's row.
    pub fn change_rules(&mut self, row: &mut BucketRow, document: Option<Bytes>) -> Result<(), CoreError> {
        let id = BucketId(row.id);
        self.hints.push(Hint::Lifecycle(id));
        let rules = rules::parse(document)?;
        if row.has_work {
            self.ledger(row)?.review();
        }
        if row.lifecycle_revision != 0 && !rules.iter().any(rules::acts_on_objects) {
            lifecycle::delete_all(&mut self.batch, id);
        }
        row.lifecycle_revision = if rules.is_empty() { 0 } else { self.stamp.sequence };
        if !rules.is_empty() {
            request(&mut self.batch, id, DirectoryId::ROOT, self.stamp.sequence, 0);
        }
        Ok(())
    }

    /// Requests a scan of a directory that moves to `to`, if its contents may then lack entries.
    pub(in crate::core) fn scan_moved_directory(
        &mut self,
        id: BucketId,
        source: &Entry,
        to: &EntryLocation,
    ) -> Result<(), CoreError> {
        if !self.has_expiry_index(id)? {
            return Ok(());
        }
        let Some(bucket) = bucket::by_id(self.view, id)? else { return Ok(()) };
        let (old_path, new_path) = (path_at(&source.location), path_at(to));
        let covers_more = |rule: &Rule| {
            let (old, new) = (rules::prefix_within(rule, &old_path), rules::prefix_within(rule, &new_path));
            rules::acts_on_objects(rule) && new.is_some_and(|new| old.is_none_or(|old| !new.starts_with(old)))
        };
        let mut needs_scan = rules::cached(self.view, &bucket)?.iter().any(covers_more);
        // The unfinished scan of a former ancestor will no longer reach the directory.
        for ancestor in source.location.ancestors.iter().map(|directory| directory.id).chain([DirectoryId::ROOT]) {
            needs_scan = needs_scan || self.view.get(expiry::TABLE, &expiry::scan_key(id, ancestor))?.is_some();
        }
        if needs_scan {
            let tomorrow = self.tomorrow();
            request(&mut self.batch, id, DirectoryId(source.row.identity.directory), self.stamp.sequence, tomorrow);
            self.hints.push(Hint::Lifecycle(id));
        }
        Ok(())
    }
}

/// Returns the path of a location in an FSO bucket.
fn path_at(location: &EntryLocation) -> Vec<u8> {
    let names = location.ancestors.iter().map(|directory| &directory.name).chain([&location.name]);
    names.flat_map(|name| name.iter().skip(8).copied()).collect()
}

/// Stores the findings and the new positions of scans. Ignores a scan that was restarted or has advanced meanwhile.
pub(crate) fn apply(tx: &mut Tx<'_>, bucket: BucketId, steps: Vec<ScanStep>) -> Result<Op, CoreError> {
    let mut requests = Batch::new();
    for ScanStep { directory, before, after, items, subdirectories } in steps {
        let row_key = expiry::scan_key(bucket, directory);
        if tables::get::<ScanRow>(tx.view, expiry::TABLE, &row_key)?.as_ref() != Some(&before) {
            continue;
        }
        match after {
            Some(after) => tx.batch.put(expiry::TABLE, row_key, encode(&after)),
            None => tx.batch.delete(expiry::TABLE, row_key),
        }
        for item in items {
            tx.update_entry(bucket, item, Update::not_before(before.not_before_day));
        }
        for directory in subdirectories {
            request(&mut requests, bucket, directory, tx.stamp.sequence, before.not_before_day);
        }
    }
    // ORDER: the restart of a subdirectory's scan overrides the progress of its earlier scan.
    tx.batch.extend(requests);
    Ok(empty_response())
}

/// Reads ahead in the scans of one bucket, as far as one command can store.
pub(super) struct Scanner<'a> {
    view: &'a dyn Read,
    bucket: &'a BucketRow,
    rules: &'a [Rule],
    evaluator: Evaluator<'a>,
    /// The remaining number of rows to read.
    rows_left: usize,
    /// The remaining number of items, subdirectories and scans in the command.
    changes_left: usize,
    /// The remaining size of the items' rows.
    bytes_left: usize,
}

impl<'a> Scanner<'a> {
    pub fn new(view: &'a dyn Read, bucket: &'a BucketRow, rules: &'a [Rule], rows: usize, changes: usize) -> Self {
        let evaluator = Evaluator::new(view, bucket, rules);
        Self { view, bucket, rules, evaluator, rows_left: rows, changes_left: changes, bytes_left: INDEXED_BYTES_MAX }
    }

    /// Continues the scans of the directories from the ID `from` on.
    pub fn plan(&mut self, from: DirectoryId) -> Result<Vec<ScanStep>, CoreError> {
        let id = BucketId(self.bucket.id);
        let view = self.view;
        let from = expiry::scan_key(id, from);
        let mut steps = Vec::new();
        for scan in view.scan_prefix(expiry::TABLE, &expiry::scan_prefix(id), Bound::Included(&from))? {
            let (row_key, value) = scan?;
            steps.push(self.continue_scan(expiry::split_scan(&row_key)?, decode(expiry::TABLE, value)?)?);
            self.changes_left = self.changes_left.saturating_sub(1);
            if self.is_full() {
                break;
            }
        }
        Ok(steps)
    }

    const fn is_full(&self) -> bool {
        self.rows_left == 0 || self.changes_left == 0 || self.bytes_left == 0
    }

    fn continue_scan(&mut self, directory: DirectoryId, before: ScanRow) -> Result<ScanStep, CoreError> {
        let mut step =
            ScanStep { directory, before: before.clone(), after: None, items: Vec::new(), subdirectories: Vec::new() };
        let tables = if directory == DirectoryId::ROOT { Kind::ALL.len() } else { 1 };
        let mut cursor = before.cursor.clone();
        for (tables_done, kind) in (0..).zip(Kind::ALL).take(tables).skip(before.tables_done as usize) {
            for prefix in self.row_prefixes(kind, directory)? {
                for row in rows_after(self.view, kind, &prefix, &cursor)? {
                    let (row_key, value) = row?;
                    self.check_row(Item { kind, row_key: row_key.clone() }, value, &mut step)?;
                    if self.is_full() {
                        step.after = Some(ScanRow { tables_done, cursor: row_key, ..before });
                        return Ok(step);
                    }
                }
            }
            cursor.clear();
        }
        Ok(step)
    }

    fn check_row(&mut self, item: Item, value: Bytes, step: &mut ScanStep) -> Result<(), CoreError> {
        self.rows_left = self.rows_left.saturating_sub(1);
        let size = item.row_key.len() + value.len();
        let row = ItemRow::decode(item.kind, value)?;
        if let ItemRow::Key(row) = &row
            && row.is_directory()
        {
            step.subdirectories.push(DirectoryId(row.identity.directory));
            self.changes_left = self.changes_left.saturating_sub(1);
        }
        let Some(due_day) = self.evaluator.due_day(&item, &row)? else { return Ok(()) };
        let is_in_time = (1..=due_day.max(step.before.not_before_day)).contains(&row.expiry_day());
        if !is_in_time || self.view.get(expiry::TABLE, &item.entry_key(row.expiry_day()))?.is_none() {
            step.items.push(item);
            self.changes_left = self.changes_left.saturating_sub(1);
            self.bytes_left = self.bytes_left.saturating_sub(size);
        }
        Ok(())
    }

    /// Returns disjoint prefixes of the row keys that a rule may cover, in the order in which they are scanned.
    fn row_prefixes(&mut self, kind: Kind, directory: DirectoryId) -> Result<Vec<Vec<u8>>, CoreError> {
        let id = BucketId(self.bucket.id);
        let rules = self.rules;
        let layout = self.bucket.layout();
        let Some(path) = self.evaluator.directory_path(directory)? else { return Ok(Vec::new()) };
        let applies =
            |rule: &&Rule| if kind == Kind::Upload { rule.abort_days != 0 } else { rules::acts_on_objects(rule) };
        let row_prefix = |prefix: &[u8]| match (kind, layout) {
            (Kind::Key, Layout::ObjectStore) => key::key(id, prefix).to_vec(),
            (Kind::Key, Layout::FileSystemOptimized) => {
                let component = prefix.split_inclusive(|byte| *byte == b'/').next().unwrap_or_default();
                key::key(id, &child_row_name(directory, component, false)).to_vec()
            }
            (Kind::Upload, _) => upload::prefix(id, prefix),
            (Kind::Version, _) => past::partial_name_prefix(id, prefix),
        };
        let mut prefixes: Vec<_> =
            rules.iter().filter(applies).filter_map(|rule| rules::prefix_within(rule, path)).map(row_prefix).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, kept| longer.starts_with(kept));
        if kind == Kind::Version {
            prefixes.reverse();
        }
        Ok(prefixes)
    }
}

/// Returns the rows under `prefix` that follow `cursor`. Versions are scanned in reverse, so that the oldest version of
/// a key gets its entry, and expires, first.
fn rows_after<'v>(view: &'v dyn Read, kind: Kind, prefix: &[u8], cursor: &[u8]) -> Result<Rows<'v>, CoreError> {
    let table = kind.table();
    let is_within = cursor.starts_with(prefix);
    let is_passed = !cursor.is_empty() && !is_within && (cursor > prefix) != (kind == Kind::Version);
    if is_passed {
        return Ok(Box::new(std::iter::empty()));
    }
    if kind != Kind::Version {
        return Ok(view.scan_prefix(table, prefix, Bound::Excluded(cursor))?);
    }
    let end = if is_within { Some(cursor.to_vec()) } else { prefix_end(prefix) };
    let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    Ok(view.scan(table, Bound::Included(prefix), end, Direction::Reverse)?)
}
