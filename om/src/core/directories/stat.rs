//! Filesystem queries: the status of an entry, directory listings and content summaries.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1 as om;

use super::path::child;
use super::tree::{find_either, require_directories};
use crate::core::command::Address;
use crate::core::keys::condition::no_key;
use crate::core::queries::list::page_limit;
use crate::core::queries::read::key_info;
use crate::core::snapshots::history::{Moment, entries};
use crate::core::snapshots::snapshot;
use crate::core::snapshots::snapshottable::Snapshottable;
use crate::core::transaction::find_bucket;
use crate::core::{NamespaceView, Stop};
use crate::tables::bucket::BucketRow;
use crate::tables::key::KeyRow;
use crate::tables::usage::{self, UsageRow};

/// The kind of entry that a path resolves to.
enum Seen {
    /// A file or directory, in the current state or in a snapshot.
    At(Moment),
    /// The virtual `.snapshot` directory of a snapshottable directory.
    Folder(Snapshottable),
}

/// Resolves a path to its bucket row and key row. A `path` of `None` refers to the bucket's root directory.
fn entry(
    view: &NamespaceView<'_>,
    address: &Address,
    path: Option<&KeyName>,
) -> Result<(BucketRow, KeyRow, Seen), Stop> {
    let bucket = find_bucket(view, address)?;
    let whole = path.map_or(&[][..], KeyName::as_bytes);
    if let Some(of) = Snapshottable::of_folder(view, &bucket, whole)? {
        return Ok((bucket, of.row.clone(), Seen::Folder(of)));
    }
    let at = snapshot::resolve(view, &bucket, whole)?;
    let row = match path.filter(|_| !at.path.is_empty()) {
        None => KeyRow { modified_ms: bucket.created_ms, ..KeyRow::default() },
        Some(path) => find_either(view, &bucket, &at.path, at.moment)?.ok_or_else(|| no_key(path))?.row,
    };
    Ok((bucket, row, Seen::At(at.moment)))
}

/// Returns whether `row` is a directory, including the bucket's root.
fn is_directory(row: &KeyRow) -> bool {
    row.directory != 0 || row.generation == 0
}

/// Returns the status of a file or directory. In an FSO bucket, the returned name is the last path component.
pub(crate) fn status(view: &NamespaceView<'_>, address: &Address, path: Option<&KeyName>) -> Result<om::KeyInfo, Stop> {
    let (bucket, row, _) = entry(view, address, path)?;
    let name = path.map_or_else(Bytes::new, |path| {
        let whole = path.to_shared();
        let end = whole.len() - usize::from(row.directory != 0 && whole.ends_with(b"/"));
        let start = whole[..end].iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
        if bucket.layout == 0 { whole } else { whole.slice(start..end) }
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
) -> Result<om::KeyList, Stop> {
    let (bucket, row, seen) = entry(view, address, path)?;
    require_directories(&bucket, address)?;
    let moment = match seen {
        Seen::At(moment) => moment,
        Seen::Folder(of) => return list_snapshots(view, &bucket, &of, after, limit),
    };
    let mut page = om::KeyList::default();
    if let Some(path) = path.filter(|_| !is_directory(&row)) {
        return Err(Error::new(ErrorCode::NotADirectory, format!("`{path}` is a file, not a directory")).into());
    }
    let at = |name: &[u8]| child(DirectoryId(row.directory), name, false);
    let (prefix, after) = (at(b""), at(after));
    let limit = page_limit(limit);
    for entry in entries(view, BucketId(bucket.id), &prefix, Bound::Excluded(&after), moment)? {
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
    of: &Snapshottable,
    after: &[u8],
    limit: u32,
) -> Result<om::KeyList, Stop> {
    let after = String::from_utf8_lossy(after);
    let (rows, truncated) = snapshot::page(view, of.scope, "", after.trim_end_matches('/'), limit)?;
    let mut page = om::KeyList { truncated, ..om::KeyList::default() };
    for (name, row) in rows {
        page.last = format!("{name}/").into();
        page.keys.push(om::KeyInfo { modified_ms: row.created_ms, ..of.describe(page.last.clone(), bucket) });
    }
    Ok(page)
}

/// Returns the total usage of an entry and everything below it. Reads the usage counters instead of walking the tree.
pub(crate) fn summary(
    view: &NamespaceView<'_>,
    address: &Address,
    path: Option<&KeyName>,
) -> Result<om::ContentSummary, Stop> {
    let (bucket, row, seen) = entry(view, address, path)?;
    if !matches!(seen, Seen::At(None)) {
        return Err(Error::new(ErrorCode::NotSupported, "content summaries are not supported in snapshots").into());
    }
    let mut sum =
        if row.generation == 0 { UsageRow { directories: 1, ..UsageRow::default() } } else { UsageRow::of(&row) };
    let inside = match is_directory(&row) {
        true => usage::get(view, BucketId(bucket.id), DirectoryId(row.directory))?,
        false => UsageRow::default(),
    };
    sum.add(&inside);
    let (quota_bytes, quota_names) = match path {
        None => (bucket.quota_bytes, bucket.quota_names),
        Some(_) => (inside.quota_bytes, inside.quota_names),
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
