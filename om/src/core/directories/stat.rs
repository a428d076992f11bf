//! Filesystem queries: the status of an entry, directory listings and content summaries.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1 as om;

use super::path::child_row_name;
use super::tree::{find_file_or_directory, require_fso_layout};
use crate::core::command::Address;
use crate::core::keys::condition::key_not_found;
use crate::core::queries::list::page_limit;
use crate::core::queries::read::key_info;
use crate::core::snapshots::history::{AsOf, entries};
use crate::core::snapshots::snapshot;
use crate::core::snapshots::snapshottable::Snapshottable;
use crate::core::transaction::find_bucket;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::BucketRow;
use crate::tables::key::KeyRow;
use crate::tables::usage::{self, UsageRow};

/// The kind of entry that a path resolves to.
enum Resolved {
    /// A file or directory, in the current state or in a snapshot.
    Entry(AsOf),
    /// The virtual `.snapshot` directory of a snapshottable directory.
    SnapshotDirectory(Snapshottable),
}

/// Resolves a path to its bucket row and key row. A `path` of `None` refers to the bucket's root directory.
fn resolve_path(
    view: &NamespaceView<'_>,
    address: &Address,
    path: Option<&KeyName>,
) -> Result<(BucketRow, KeyRow, Resolved), CoreError> {
    let bucket = find_bucket(view, address)?;
    let full_path = path.map_or(&[][..], KeyName::as_bytes);
    if let Some(parent) = Snapshottable::from_snapshot_directory(view, &bucket, full_path)? {
        return Ok((bucket, parent.row.clone(), Resolved::SnapshotDirectory(parent)));
    }
    let resolved = snapshot::resolve(view, &bucket, full_path)?;
    let row = match path.filter(|_| !resolved.path.is_empty()) {
        None => KeyRow { modified_ms: bucket.created_ms, ..KeyRow::default() },
        Some(path) => {
            find_file_or_directory(view, &bucket, &resolved.path, resolved.as_of)?
                .ok_or_else(|| key_not_found(path))?
                .row
        }
    };
    Ok((bucket, row, Resolved::Entry(resolved.as_of)))
}

/// Returns whether `row` is a directory, including the bucket's root.
fn is_directory(row: &KeyRow) -> bool {
    row.directory != 0 || row.generation == 0
}

/// Returns the status of a file or directory. In an FSO bucket, the returned name is the last path component.
pub(crate) fn status(
    view: &NamespaceView<'_>,
    address: &Address,
    path: Option<&KeyName>,
) -> Result<om::KeyInfo, CoreError> {
    let (bucket, row, _) = resolve_path(view, address, path)?;
    let name = path.map_or_else(Bytes::new, |path| {
        let full_path = path.to_shared();
        let end = full_path.len() - usize::from(row.directory != 0 && full_path.ends_with(b"/"));
        let start = full_path[..end].iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
        if bucket.layout == 0 { full_path } else { full_path.slice(start..end) }
    });
    Ok(om::KeyInfo { is_directory: is_directory(&row), ..key_info(name, &row, &bucket, true) })
}

/// Returns one page of a directory's direct children. Directory names end in `/`. Any returned name can be passed as
/// `after` to continue the listing.
pub(crate) fn list(
    view: &NamespaceView<'_>,
    address: &Address,
    path: Option<&KeyName>,
    after: &[u8],
    limit: u32,
) -> Result<om::KeyList, CoreError> {
    let (bucket, row, resolved) = resolve_path(view, address, path)?;
    require_fso_layout(&bucket, address)?;
    let as_of = match resolved {
        Resolved::Entry(as_of) => as_of,
        Resolved::SnapshotDirectory(parent) => return list_snapshots(view, &bucket, &parent, after, limit),
    };
    let mut page = om::KeyList::default();
    if let Some(path) = path.filter(|_| !is_directory(&row)) {
        return Err(Error::new(ErrorCode::NotADirectory, format!("`{path}` is a file, not a directory")).into());
    }
    let row_name = |name: &[u8]| child_row_name(DirectoryId(row.directory), name, false);
    let (prefix, after) = (row_name(b""), row_name(after));
    let limit = page_limit(limit);
    for entry in entries(view, BucketId(bucket.id), &prefix, Bound::Excluded(&after), as_of)? {
        if page.keys.len() == limit {
            page.truncated = true;
            break;
        }
        let (found, row) = entry?;
        page.last = found.slice(prefix.len()..);
        page.keys.push(key_info(page.last.clone(), &row, &bucket, false));
    }
    Ok(page)
}

/// Returns one page of a `.snapshot` directory. Each snapshot appears as a directory whose modification time is the
/// snapshot's creation time.
fn list_snapshots(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    parent: &Snapshottable,
    after: &[u8],
    limit: u32,
) -> Result<om::KeyList, CoreError> {
    let after = String::from_utf8_lossy(after);
    let (rows, truncated) = snapshot::page(view, parent.scope, "", after.trim_end_matches('/'), limit)?;
    let mut page = om::KeyList { truncated, ..om::KeyList::default() };
    for (name, row) in rows {
        page.last = format!("{name}/").into();
        page.keys.push(om::KeyInfo { modified_ms: row.created_ms, ..parent.describe(page.last.clone(), bucket) });
    }
    Ok(page)
}

/// Returns the total usage of an entry and everything below it. Reads the usage counters instead of walking the tree.
pub(crate) fn summary(
    view: &NamespaceView<'_>,
    address: &Address,
    path: Option<&KeyName>,
) -> Result<om::ContentSummary, CoreError> {
    let (bucket, row, resolved) = resolve_path(view, address, path)?;
    if !matches!(resolved, Resolved::Entry(None)) {
        return Err(Error::new(ErrorCode::NotSupported, "content summaries are not supported in snapshots").into());
    }
    let mut sum =
        if row.generation == 0 { UsageRow { directories: 1, ..UsageRow::default() } } else { UsageRow::of(&row) };
    let contents = match is_directory(&row) {
        true => usage::get(view, BucketId(bucket.id), DirectoryId(row.directory))?,
        false => UsageRow::default(),
    };
    sum.add(&contents);
    let (quota_bytes, quota_names) = match path {
        None => (bucket.quota_bytes, bucket.quota_names),
        Some(_) => (contents.quota_bytes, contents.quota_names),
    };
    Ok(om::ContentSummary {
        length: sum.bytes,
        files: sum.keys,
        directories: sum.directories,
        space_consumed: sum.replicated_bytes,
        quota_bytes,
        quota_names,
        snapshots: sum.snapshots,
    })
}
