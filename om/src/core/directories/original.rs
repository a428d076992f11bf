//! The paths that the entries in a trash had before they were deleted. Access rules know them by these paths.
//!
//! A move below a checkpoint stores the path in the moved row, and the entries in a directory follow from it. So that a
//! whole directory can be checked at once, it takes in only entries that came from the same directory.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::name::trash_home;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{Original, TrashPath, without_trash_suffix};

use super::path::{Directory, Entry, Path, child_row_name, entry_path, innermost, resolve_directories};
use crate::core::command::{Address, Caller};
use crate::core::snapshots::history::row_at;
use crate::core::snapshots::snapshot;
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView};
use crate::migrate::{BucketNames, records_moves};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::KeyRow;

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

/// Returns the original of the entry at `path`, which need not exist, or `None` unless that is below a checkpoint of a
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
    if !TrashPath::parse(&path).is_some_and(|trash| trash.is_deleted_entry()) {
        return Ok(None);
    }
    let mut recorded = None;
    if let Ok(Path { ancestors: names, last, is_directory }) = Path::parse(&path) {
        let ancestors = resolve_directories(view, bucket, &names, as_of)?;
        let name = child_row_name(innermost(&ancestors), last, is_directory);
        let row = if ancestors.len() == names.len() { row_at(view, BucketId(bucket.id), &name, as_of)? } else { None };
        recorded = recorded_path(&path, ancestors.iter().map(|directory| &directory.row).chain(&row));
    }
    let name = recorded.as_deref().unwrap_or(&path);
    Ok(Some(match TrashPath::parse(name).filter(TrashPath::is_deleted_entry) {
        Some(trash) => {
            let is_for_deleter = recorded.is_none() && is_deleter(&trash);
            BucketNames { address, links: &bucket.trash_links }.presume(name, is_for_deleter)
        }
        None => Original { path: name.to_vec(), alternatives: None },
    }))
}

/// Returns the original of `path` according to `rows`, which are those of its first components, or `None` if they
/// record none.
fn recorded_path<'r>(path: &[u8], rows: impl Iterator<Item = &'r KeyRow>) -> Option<Vec<u8>> {
    let first_deleted = path.len() - TrashPath::parse(path)?.typed?.len();
    let mut rows = rows.fuse();
    let (mut original, mut start) = (None, 0);
    for component in path.split_inclusive(|byte| *byte == b'/') {
        // A row can keep its record while a directory above it leaves the trash.
        let record =
            rows.next().map(|row| &row.original_path[..]).filter(|it| !it.is_empty() && start >= first_deleted);
        original = match (original, record) {
            (parent, Some(record)) if can_contain(parent.as_deref(), record) => Some(record.to_vec()),
            (parent, _) => parent.map(|parent: Vec<u8>| [&parent[..], component].concat()),
        };
        start += component.len();
    }
    original
}

/// Returns whether a directory in a trash, whose recorded original is `parent`, can have an entry that was at `path`.
fn can_contain(parent: Option<&[u8]>, path: &[u8]) -> bool {
    let Some(parent) = parent.filter(|parent| TrashPath::parse(parent).is_none()) else { return true };
    let names = |path| Vec::from_iter(<[u8]>::split(path, |byte| *byte == b'/').filter(|name| !name.is_empty()));
    let (parent, path) = (names(parent), names(path));
    // A client gives a directory a suffix if a deleted file has its name.
    let is_same = |(name, original): (&&[u8], &&[u8])| name == original || without_trash_suffix(name) == Some(original);
    path.len() == parent.len() + 1 && parent.iter().zip(&path).all(is_same)
}

/// Returns the recorded original of an entry.
pub(crate) fn recorded_of(Entry { location, row }: &Entry) -> Option<Vec<u8>> {
    let rows = location.ancestors.iter().map(|directory| &directory.row).chain([row]);
    recorded_path(&entry_path(&location.ancestors, &location.name), rows)
}

/// Returns the recorded original of an entry, or else its own path.
pub(crate) fn of_entry(entry: &Entry) -> Vec<u8> {
    recorded_of(entry).unwrap_or_else(|| entry_path(&entry.location.ancestors, &entry.location.name))
}

/// Returns the record of `source` after a move into the directory with `ancestors`. It is empty unless that is a
/// checkpoint or is in one.
///
/// # Errors
/// `InvalidPath` if that directory is a deleted one from which `source` does not come.
pub(crate) fn record(
    tx: &Tx<'_>,
    bucket: &BucketRow,
    source: &Entry,
    ancestors: &[Arc<Directory>],
) -> Result<Bytes, Error> {
    if bucket.layout() != Layout::FileSystemOptimized || !records_moves(tx.stamp.layout) {
        return Ok(Bytes::new());
    }
    let directory = entry_path(ancestors, b"");
    if TrashPath::parse(&directory).is_none_or(|trash| trash.typed.is_none()) {
        return Ok(Bytes::new());
    }
    let original = of_entry(source);
    if !can_contain(recorded_path(&directory, ancestors.iter().map(|it| &it.row)).as_deref(), &original) {
        let directory = String::from_utf8_lossy(&directory);
        let text = format!("cannot move an entry into `{directory}`, which was deleted from another place");
        return Err(Error::new(ErrorCode::InvalidPath, text));
    }
    Ok(original.into())
}
