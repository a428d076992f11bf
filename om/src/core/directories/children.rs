//! Reads the entries of a directory page by page, in the order of their names.
//!
//! Rows are stored in the order of S3 listings, in which the directory `d` is `d/` and follows `d.old`. HDFS sorts by
//! the bare name, and its clients resume a listing from a bare name. In that order a name has the same position whether
//! it is a file, a directory or deleted, so no change between two pages makes a listing skip or repeat an entry.

use std::ops::Bound;

use bytes::{Buf, Bytes};
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::Read;

use super::path::child_row_name;
use crate::core::snapshots::history::{AsOf, entries, row_at};
use crate::core::{CoreError, NamespaceView};
use crate::tables::{encode, key};

/// One page of a directory's entries.
pub(crate) struct Children {
    /// Each entry's name in the table `key`, and its encoded row. A decoded row is over ten times larger.
    pub rows: Vec<(Bytes, Bytes)>,
    /// Whether more entries follow.
    pub truncated: bool,
}

pub(in crate::core) fn without_slash(name: &[u8]) -> &[u8] {
    name.strip_suffix(b"/").unwrap_or(name)
}

/// Encoded rows with their names in the table `key`.
type Rows<'a> = Box<dyn Iterator<Item = Result<(Bytes, Bytes), CoreError>> + 'a>;

/// Scans the rows at `as_of` whose names start with `prefix` and follow `after`.
fn scan<'a>(
    view: &'a NamespaceView<'a>,
    bucket: BucketId,
    prefix: &[u8],
    after: &[u8],
    as_of: AsOf,
) -> Result<Rows<'a>, CoreError> {
    if as_of.is_some() {
        let rows = entries(view, bucket, prefix, Bound::Excluded(after), as_of)?;
        return Ok(Box::new(rows.map(|entry| entry.map(|(name, row)| (name, encode(&row))))));
    }
    let rows = view.scan_prefix(key::TABLE, &key::key(bucket, prefix), Bound::Excluded(&key::key(bucket, after)))?;
    Ok(Box::new(rows.map(|entry| {
        let (mut name, row) = entry?;
        // Unlike `slice`, this does not allocate a reference count.
        name.advance(size_of::<BucketId>());
        Ok((name, row))
    })))
}

/// Like [`page`] in the current state, but only of the entries at `paths`. Those of directories end in `/`.
pub(crate) fn named(
    view: &NamespaceView<'_>,
    (bucket, directory): (BucketId, DirectoryId),
    (after, limit): (&[u8], usize),
    paths: &[Bytes],
) -> Result<Children, CoreError> {
    let mut rows = Vec::new();
    for path in paths {
        let part = without_slash(path).rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let name = child_row_name(directory, part, path.ends_with(b"/"));
        if let Some(row) = view.get(key::TABLE, &key::key(bucket, &name))?.filter(|_| part > without_slash(after)) {
            rows.push((Bytes::from(name), row));
        }
    }
    rows.sort_by(|(one, _), (other, _)| without_slash(one).cmp(without_slash(other)));
    let truncated = rows.len() > limit;
    rows.truncate(limit);
    Ok(Children { rows, truncated })
}

/// Returns the first `limit` entries whose names sort after `after`, ignoring trailing slashes.
pub(crate) fn page(
    view: &NamespaceView<'_>,
    (bucket, directory): (BucketId, DirectoryId),
    after: &[u8],
    limit: usize,
    as_of: AsOf,
) -> Result<Children, CoreError> {
    let prefix = child_row_name(directory, b"", false);
    let after = child_row_name(directory, without_slash(after), false);
    let is_unlisted = |name: &[u8]| without_slash(name) > &after[..];
    let mut rows = Vec::new();
    for entry in scan(view, bucket, &prefix, &after, as_of)? {
        let (name, row) = entry?;
        // This skips only directories whose name is a prefix of `after`.
        if is_unlisted(&name) {
            rows.push((name, row));
        }
        if rows.len() > limit {
            break;
        }
    }
    let truncated = rows.len() > limit;
    if let Some(last) = rows.last().filter(|_| truncated).map(|(name, _)| name.clone()) {
        // A directory belongs before the last row but is stored after it if the last name continues the directory's
        // name with a byte below `/`.
        for end in (prefix.len() + 1..last.len()).filter(|end| last[*end] < b'/' && last[..*end] > after[..]) {
            let name = Bytes::from([&last[..end], b"/"].concat());
            rows.extend(row_at(view, bucket, &name, as_of)?.map(|row| (name, encode(&row))));
        }
    }
    rows.sort_by(|a, b| without_slash(&a.0).cmp(without_slash(&b.0)));
    rows.truncate(limit);
    Ok(Children { rows, truncated })
}
