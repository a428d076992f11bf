//! The paths that the entries in a trash had before they were deleted. Access rules know them by these paths.
//!
//! A move into a trash stores the path in the moved row, and the entries in a directory follow from it. They keep
//! it anywhere in a trash. A move that brings a whole trash with it stores the paths of the entries directly in that
//! trash, so no entry enters one without a record on itself or above it.
//!
//! A deleted directory can take in entries from other paths, which have records of their own. Its other entries can
//! have records too, from an earlier stay in a trash, because only the moved row loses its record on the way out. To
//! tell them apart, the directory gets a *mark* at the first arrival, which the records of all arrivals repeat. It also
//! stores the *region* that all its entries came from, so that it can still be checked at once.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::trash_home;
use ozone_iam::{Original, TrashPath, may_contain_trash};

use super::children;
use super::path::{
    Directory, Entry, EntryLocation, Path, child_row_name, entry_path, find, innermost, resolve_directories,
};
use crate::core::command::{Address, Caller};
use crate::core::snapshots::history::{AsOf, row_at};
use crate::core::snapshots::snapshot;
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView};
use crate::migrate::{BucketNames, records_moves};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::decode;
use crate::tables::deletion::DeletionRow;
use crate::tables::key::{self, KeyRow};

/// Returns false only if `path` does not lead into a trash, also not in a snapshot.
pub(crate) fn may_be_in_trash(path: &[u8]) -> bool {
    path.split(|byte| *byte == b'/').any(|component| component == b".Trash")
}

/// Returns whether the caller has deleted the entry at `trash` herself.
pub(crate) fn is_deleter(caller: &Caller, trash: &TrashPath<'_>) -> bool {
    trash.deleter().is_some_and(|home| is_home_of(caller, home))
}

/// Returns whether `home` is the name of the caller's trash.
pub(crate) fn is_home_of(caller: &Caller, home: &[u8]) -> bool {
    let names = [caller.owner_name()].into_iter().chain(caller.member.as_ref().map(|it| it.qualified_name.as_str()));
    names.map(trash_home).any(|name| name.as_bytes() == home)
}

/// Returns the original of the entry at `path`, which need not exist, or `None` unless it is a deleted entry in a
/// trash. The path of a directory ends in `/`. `is_deleter` tells whether the reader has deleted an entry herself.
pub(crate) fn of(
    view: &NamespaceView<'_>,
    (address, bucket): (&Address, &BucketRow),
    path: &[u8],
    is_deleter: impl FnOnce(&TrashPath<'_>) -> bool,
) -> Result<Option<Original>, CoreError> {
    if bucket.layout() != Layout::FileSystemOptimized || !may_be_in_trash(path) {
        return Ok(None);
    }
    // The operation itself reports a missing snapshot or a malformed path.
    let snapshot::ResolvedPath { as_of, path, .. } = match snapshot::resolve(view, bucket, path) {
        Err(CoreError::Rejected(_)) => return Ok(None),
        resolved => resolved?,
    };
    let Some(trash) = TrashPath::inside(&path) else { return Ok(None) };
    let (mut ancestors, mut row) = (Vec::new(), None);
    if let Ok(Path { ancestors: names, last, is_directory }) = Path::parse(&path) {
        ancestors = resolve_directories(view, bucket, &names, as_of)?;
        if ancestors.len() == names.len() {
            row = row_at(view, BucketId(bucket.id), &child_row_name(innermost(&ancestors), last, is_directory), as_of)?;
        }
    }
    let recorded = recorded_at(&path, ancestors.iter().map(|directory| &directory.row).chain(&row));
    let is_deleted = |path: &[u8]| TrashPath::parse(path).is_some_and(|trash| trash.is_deleted_entry());
    let presume =
        |path: &[u8], is_for_deleter| BucketNames { address, links: &bucket.trash_links }.presume(path, is_for_deleter);
    Ok(Some(match recorded {
        None if trash.is_deleted_entry() => presume(&path, is_deleter(&trash)),
        None => return Ok(None),
        Some(recorded) if is_deleted(&recorded.path) => presume(&recorded.path, false),
        Some(recorded) => Original { region: recorded.region().to_vec(), path: recorded.path, alternatives: None },
    }))
}

/// What the rows on the way to an entry record about it.
struct Recorded<'r> {
    path: Vec<u8>,
    /// The records in force, outermost first, with the index of each one's row. The last has given `path`.
    records: Vec<(usize, &'r DeletionRow)>,
}

impl Recorded<'_> {
    /// Returns the innermost record, if its directory has taken in entries.
    fn marked(&self) -> Option<&DeletionRow> {
        self.records.last().map(|(_, record)| *record).filter(|record| record.mark != 0)
    }

    /// Returns whether this directory was in a trash before its move. The records in it are then as valid as they were.
    fn was_in_trash(&self) -> bool {
        TrashPath::parse(&self.path).is_some()
    }

    /// Returns whether `record`, of an entry in this directory, is about that entry's present stay in the trash.
    fn has_taken_in(&self, record: &DeletionRow) -> bool {
        self.was_in_trash() || self.marked().is_some_and(|own| own.mark == record.parent_mark)
    }

    /// See [`Original::region`].
    fn region(&self) -> &[u8] {
        let is_directory = self.path.ends_with(b"/");
        match self.marked() {
            _ if is_directory && may_contain_trash(&self.path) => b"",
            Some(record) if is_directory => &record.region,
            _ => &self.path,
        }
    }
}

/// Returns what `rows`, which are those of the first components of `path`, record about it.
fn recorded_at<'r>(path: &[u8], rows: impl Iterator<Item = &'r KeyRow>) -> Option<Recorded<'r>> {
    let root = TrashPath::inside(path)?.root;
    let mut rows = rows.fuse();
    let (mut found, mut start): (Option<Recorded<'r>>, _) = (None, 0);
    for (index, component) in path.split_inclusive(|byte| *byte == b'/').enumerate() {
        let record = rows.next().and_then(|row| row.metadata.deletion.as_deref()).filter(|_| start > root.len());
        match (&mut found, record) {
            (None, None) => {}
            (None, Some(record)) => {
                found = Some(Recorded { path: record.path.to_vec(), records: vec![(index, record)] })
            }
            (Some(parent), Some(record)) if parent.has_taken_in(record) => {
                parent.path = record.path.to_vec();
                parent.records.push((index, record));
            }
            (Some(parent), _) => parent.path.extend_from_slice(component),
        }
        start += component.len();
    }
    found
}

fn recorded_in(Entry { location, row }: &Entry) -> Option<Recorded<'_>> {
    let rows = location.ancestors.iter().map(|directory| &directory.row).chain([row]);
    recorded_at(&entry_path(&location.ancestors, &location.name), rows)
}

/// Returns the recorded original of an entry.
pub(crate) fn recorded_of(entry: &Entry) -> Option<Vec<u8>> {
    recorded_in(entry).map(|recorded| recorded.path)
}

/// Returns the region of the directory `row`, if it has a record and the directories above it in the trash have none.
pub(crate) fn region_of(row: &KeyRow) -> Option<Vec<u8>> {
    let record = row.metadata.deletion.as_deref()?;
    Some(Recorded { path: record.path.to_vec(), records: vec![(0, record)] }.region().to_vec())
}

/// Returns whether moves to a trash of `bucket` are recorded.
pub(crate) fn is_recorded(tx: &Tx<'_>, bucket: &BucketRow) -> bool {
    bucket.layout() == Layout::FileSystemOptimized && records_moves(tx.stamp.layout)
}

/// Returns the innermost directory that contains `directory` and `path`.
fn common_directory<'p>(directory: &'p [u8], path: &[u8]) -> &'p [u8] {
    let shared = directory.iter().zip(path).take_while(|(one, other)| one == other).count();
    &directory[..directory[..shared].iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)]
}

/// Returns the record that `source` needs after a move to `to`, and updates those of the directories there. It needs
/// none outside a trash, or if its original follows from theirs.
pub(crate) fn record(
    tx: &mut Tx<'_>,
    bucket: &BucketRow,
    source: &Entry,
    to: &EntryLocation,
) -> Result<Option<Box<DeletionRow>>, CoreError> {
    if !is_recorded(tx, bucket) {
        return Ok(None);
    }
    let (id, path) = (BucketId(bucket.id), entry_path(&to.ancestors, &to.name));
    let parent = recorded_parent(tx, id, to)?;
    if !is_below_root(&path) {
        record_trashes(tx, id, source, &path)?;
        return Ok(None);
    }
    if parent.is_none() && keeps_level(source, &path) {
        return Ok(None);
    }
    let (own, record) = own_record(source);
    place(tx, id, (&own, record), (parent, to))
}

/// Like [`record`], for a new entry at `to` that is a copy of the row `name` at `as_of`, whose path was `from`. The
/// entries of a new directory follow one by one.
pub(crate) fn record_copy(
    tx: &mut Tx<'_>,
    bucket: &BucketRow,
    (from, name, as_of): (&[u8], &[u8], AsOf),
    to: &EntryLocation,
) -> Result<Option<Box<DeletionRow>>, CoreError> {
    if !is_recorded(tx, bucket) {
        return Ok(None);
    }
    let (id, path) = (BucketId(bucket.id), entry_path(&to.ancestors, &to.name));
    if !is_below_root(&path) {
        return Ok(None);
    }
    let source = find(tx.view, bucket, from, as_of)?.filter(|source| source.location.name == name);
    let (original, parent) = (source.as_ref().and_then(recorded_of), recorded_parent(tx, id, to)?);
    if original.is_none() && (path.ends_with(b"/") || parent.is_none() && from == path) {
        return Ok(None);
    }
    let own = Recorded { path: original.unwrap_or_else(|| from.to_vec()), records: Vec::new() };
    let record = DeletionRow { path: Bytes::copy_from_slice(&own.path), ..DeletionRow::default() };
    place(tx, id, (&own, record), (parent, to))
}

/// Returns what is recorded about the directory of `to`. Removes the other records on the way there, because they can
/// come into force again, and would then pass for that of the new entry too.
fn recorded_parent<'t>(
    tx: &mut Tx<'_>,
    bucket: BucketId,
    to: &'t EntryLocation,
) -> Result<Option<Recorded<'t>>, CoreError> {
    let parent = recorded_at(&entry_path(&to.ancestors, b""), to.ancestors.iter().map(|it| &it.row));
    for (index, directory) in to.ancestors.iter().enumerate().filter(|(_, it)| it.row.metadata.deletion.is_some()) {
        if parent.as_ref().is_none_or(|parent| parent.records.iter().all(|(at, _)| *at != index)) {
            replace_record(tx, bucket, (&directory.name, &directory.row), None)?;
        }
    }
    Ok(parent)
}

/// Returns the record with which an entry keeps its original `own` at `to`, and marks the deleted directories there.
fn place(
    tx: &mut Tx<'_>,
    id: BucketId,
    (own, mut record): (&Recorded<'_>, DeletionRow),
    (parent, to): (Option<Recorded<'_>>, &EntryLocation),
) -> Result<Option<Box<DeletionRow>>, CoreError> {
    let Some(parent) = parent else { return Ok(Some(Box::new(record))) };
    let follows = own.path == [&parent.path[..], &entry_path(&[], &to.name)].concat();
    if follows && record.mark == 0 && parent.marked().is_none() && !parent.was_in_trash() {
        return Ok(None);
    }
    for (index, old) in parent.records {
        let (mark, region) = if old.mark == 0 { (tx.stamp.sequence, &old.path) } else { (old.mark, &old.region) };
        let new = DeletionRow { mark, region: region.slice_ref(common_directory(region, own.region())), ..old.clone() };
        if new != *old {
            let Directory { name, row, .. } = &*to.ancestors[index];
            replace_record(tx, id, (name, row), Some(Box::new(new)))?;
        }
        record.parent_mark = mark;
    }
    Ok(Some(Box::new(record)))
}

/// Returns whether `path` is that of an entry in a trash, other than the trash itself.
fn is_below_root(path: &[u8]) -> bool {
    TrashPath::inside(path).is_some_and(|trash| trash.root.len() + 1 < path.len())
}

/// Returns whether `source` is a checkpoint or a user's trash without a record, and is one at `to` too. The records in
/// it then stay in force.
fn keeps_level(source: &Entry, to: &[u8]) -> bool {
    let from = entry_path(&source.location.ancestors, &source.location.name);
    let is_same = |(from, to): (TrashPath<'_>, TrashPath<'_>)| !to.is_deleted_entry() && from.typed == to.typed;
    recorded_in(source).is_none() && TrashPath::inside(&from).zip(TrashPath::inside(to)).is_some_and(is_same)
}

/// Returns the original of `source`, and the record that keeps it outside any deleted directory.
fn own_record(source: &Entry) -> (Recorded<'_>, DeletionRow) {
    let path = || entry_path(&source.location.ancestors, &source.location.name);
    let own = recorded_in(source).unwrap_or_else(|| Recorded { path: path(), records: Vec::new() });
    let inherited = own.marked().filter(|_| source.row.is_subdirectory()).cloned().unwrap_or_default();
    let record = DeletionRow { path: Bytes::copy_from_slice(&own.path), parent_mark: 0, ..inherited };
    (own, record)
}

/// Records the entries directly in each trash that `source` is or contains after its move to the path `to`.
fn record_trashes(tx: &mut Tx<'_>, bucket: BucketId, source: &Entry, to: &[u8]) -> Result<(), CoreError> {
    let mut pending = Vec::new();
    if source.row.is_subdirectory() && may_contain_trash(to) {
        pending.push((source.location.clone(), source.row.clone(), to.to_vec()));
    }
    let mut budget = tx.view.limits.tree_paths;
    while let Some((EntryLocation { name, mut ancestors }, row, path)) = pending.pop() {
        let id = DirectoryId(row.identity.directory);
        let trash = [&path[..], b".Trash/"].concat();
        let page = match TrashPath::parse(&path).is_none() && TrashPath::parse(&trash).is_some() {
            true => children::named(tx.view, (bucket, id), (b"", budget), &[trash.into()])?,
            false => children::page(tx.view, (bucket, id), b"", budget, None)?,
        };
        if page.truncated {
            let (to, max) = (String::from_utf8_lossy(to), tx.view.limits.tree_paths);
            let text = format!("`{to}` would have over {max} homes, trashes and checkpoints; move them separately");
            return Err(Error::invalid(text).into());
        }
        budget -= page.rows.len();
        ancestors.push(Arc::new(Directory { id, name, row }));
        for (name, row) in page.rows {
            let path = [&path[..], &entry_path(&[], &name)].concat();
            let location = EntryLocation { name: name.to_vec(), ancestors: ancestors.clone() };
            let child = Entry { location, row: decode(key::TABLE, row)? };
            if is_below_root(&path) && !keeps_level(&child, &path) {
                replace_record(tx, bucket, (&name, &child.row), Some(Box::new(own_record(&child).1)))?;
            } else if !is_below_root(&path) && child.row.is_subdirectory() {
                pending.push((child.location, child.row, path));
            }
        }
    }
    Ok(())
}

fn replace_record(
    tx: &mut Tx<'_>,
    bucket: BucketId,
    (name, row): (&[u8], &KeyRow),
    deletion: Option<Box<DeletionRow>>,
) -> Result<(), CoreError> {
    let mut row = tx.supersede(bucket, name, row)?;
    row.metadata.deletion = deletion;
    tx.put_row(bucket, name, &row)
}
