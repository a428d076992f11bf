//! Paginated listings in key order. The cost of a listing is proportional to the size of the page.
//!
//! With a delimiter, keys that are equal up to the first delimiter after the prefix form one entry, the common prefix.
//! The scan seeks past these keys, so their number does not affect the cost. Start positions are exclusive: every entry
//! on a page, including a common prefix, is greater than `start_after`. The last entry of a page is therefore the start
//! position of the next page.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::name::KeyName;
use ozone_iam::TrashPath;
use ozone_kvstore::{Direction, Read, Rows, Table, prefix_end};
use ozone_proto::om::v1 as om;

use super::read::{brief_key_info, bucket_info, inline_max, key_info, part_info, volume_info};
use super::walk::Walk;
use crate::core::access::Permissions;
use crate::core::buckets::quota;
use crate::core::command::Address;
use crate::core::directories::trash;
use crate::core::multipart::upload::upload_not_found;
use crate::core::snapshots::snapshot;
use crate::core::transaction::{find_bucket, volume_not_found};
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::key::unpack_meta;
use crate::tables::part::{self, PartRow};
use crate::tables::upload::{self, UploadId, UploadRow};
use crate::tables::volume::{self, VolumeRow};
use crate::tables::{decode, usage};

/// A page that exceeds this many keys is likely to fill up, so its full capacity is reserved at once.
const RESERVE_THRESHOLD: usize = 32;

/// Returns the page size for a requested limit, where 0 means the maximum.
///
/// LIMIT: a page has at most [`LIST_LIMIT_MAX`] entries.
pub(crate) fn page_limit(requested: u32) -> usize {
    if requested == 0 { LIST_LIMIT_MAX as usize } else { requested.min(LIST_LIMIT_MAX) as usize }
}

/// Scans the rows whose keys start with `prefix`, beginning at `from` or at `prefix`, whichever is later. The scan is
/// empty if `from` is past all such keys.
pub(crate) fn scan_from<'a>(
    view: &'a dyn Read,
    table: Table,
    prefix: &[u8],
    from: Bound<&[u8]>,
) -> ozone_kvstore::Result<Rows<'a>> {
    let start = match from {
        Bound::Included(key) | Bound::Excluded(key) if key >= prefix => from,
        _ => Bound::Included(prefix),
    };
    let end = prefix_end(prefix);
    if let (Bound::Included(key) | Bound::Excluded(key), Some(end)) = (start, &end)
        && key >= end.as_slice()
    {
        return Ok(Box::new(std::iter::empty()));
    }
    view.scan(table, start, end.as_deref().map_or(Bound::Unbounded, Bound::Excluded), Direction::Forward)
}

/// Returns the common prefix of `key`: the part up to and including the first delimiter after `prefix`.
pub(crate) fn common_prefix<'a>(key: &'a [u8], prefix: &[u8], delimiter: &[u8]) -> Option<&'a [u8]> {
    if delimiter.is_empty() {
        return None;
    }
    let rest = key.strip_prefix(prefix)?;
    let position = match delimiter {
        [byte] => rest.iter().position(|b| b == byte),
        _ => rest.windows(delimiter.len()).position(|window| window == delimiter),
    }?;
    key.get(..prefix.len() + position + delimiter.len())
}

/// An entry of a listing.
enum Entry<T> {
    /// A single row of the table.
    Row(T),
    /// A common prefix, which stands for one or more rows.
    CommonPrefix(Bytes),
}

/// The table that a listing scans, and the encoding of names in its row keys.
struct Scan<'a> {
    view: &'a dyn Read,
    table: Table,
    /// Converts a name prefix to the row key prefix of all matching rows.
    row_prefix: &'a dyn Fn(&[u8]) -> Vec<u8>,
    /// Extracts the name from a row key.
    name: &'a dyn Fn(&[u8]) -> ozone_kvstore::Result<Bytes>,
    /// Returns whether the row with this name and value is listed.
    is_visible: &'a dyn Fn(&[u8], &Bytes) -> Result<bool, CoreError>,
}

impl Scan<'_> {
    /// Calls `visit` for each entry in order, starting at the row key `from`, until `visit` returns `false` because the
    /// page is full. Returns whether the page was truncated.
    fn run(
        &self,
        prefix: &[u8],
        delimiter: &[u8],
        from: Bound<Vec<u8>>,
        mut visit: impl FnMut(Entry<(Bytes, Bytes, Bytes)>) -> Result<bool, CoreError>,
    ) -> Result<bool, CoreError> {
        let key_prefix = (self.row_prefix)(prefix);
        let mut from = from;
        'seek: loop {
            let bound = match &from {
                Bound::Included(key) => Bound::Included(key.as_slice()),
                Bound::Excluded(key) => Bound::Excluded(key.as_slice()),
                Bound::Unbounded => Bound::Unbounded,
            };
            for row in scan_from(self.view, self.table, &key_prefix, bound)? {
                let (row_key, row_value) = row?;
                let name = (self.name)(&row_key)?;
                if !(self.is_visible)(&name, &row_value)? {
                    continue;
                }
                match common_prefix(&name, prefix, delimiter) {
                    Some(common) => {
                        let common = name.slice(..common.len());
                        let next = prefix_end(&(self.row_prefix)(&common));
                        if !visit(Entry::CommonPrefix(common))? {
                            return Ok(true);
                        }
                        match next {
                            Some(next) => from = Bound::Included(next),
                            None => return Ok(false),
                        }
                        continue 'seek;
                    }
                    None => {
                        if !visit(Entry::Row((name, row_key, row_value)))? {
                            return Ok(true);
                        }
                    }
                }
            }
            return Ok(false);
        }
    }

    /// Returns the start of the page after `marker`, if the marker is a common prefix or lies under one.
    fn after_common(&self, prefix: &[u8], delimiter: &[u8], marker: &[u8]) -> Option<Bound<Vec<u8>>> {
        let common = common_prefix(marker, prefix, delimiter)?;
        prefix_end(&(self.row_prefix)(common)).map(Bound::Included)
    }
}

/// Returns one page of a bucket's keys. Implicit directories are omitted, because each contains a key that is listed.
pub(crate) fn keys(
    view: &NamespaceView<'_>,
    address: &Address,
    request: &om::ListKeys,
) -> Result<om::KeyList, CoreError> {
    let bucket = find_bucket(view, address)?;
    let om::ListKeys { prefix, delimiter, start_after, .. } = request;
    let limit = page_limit(request.limit);
    let snapshot::ResolvedPath { as_of, path, rest_length } = match snapshot::resolve(view, &bucket, prefix) {
        Err(CoreError::Rejected(_)) => return Ok(om::KeyList::default()),
        resolved => resolved?,
    };
    // In a snapshot, the scan uses the paths of that time, and results are mapped back to the requested
    // `.snapshot/NAME/` path.
    let snapshot_path = prefix.slice(..prefix.len() - rest_length);
    let root = &path[..path.len() - rest_length];
    if !root.is_empty() && !root.ends_with(b"/") {
        // Without a trailing slash, the prefix would also match the directory's siblings, which are not in its
        // snapshot.
        return Ok(om::KeyList::default());
    }
    let to_requested_path = |name: Bytes| {
        if snapshot_path.is_empty() { name } else { [&snapshot_path[..], &name[root.len()..]].concat().into() }
    };
    let marker = match start_after.strip_prefix(&snapshot_path[..]) {
        Some(marker) => [root, marker].concat(),
        None if start_after < &snapshot_path => Vec::new(),
        None => return Ok(om::KeyList::default()),
    };
    let prefix = &path[..];
    let marker = &marker[..];
    let common_prefix_end = common_prefix(marker, prefix, delimiter).map(prefix_end);
    let from = match &common_prefix_end {
        Some(None) => return Ok(om::KeyList::default()),
        Some(Some(name)) => Bound::Included(&name[..]),
        None if marker < prefix => Bound::Included(prefix),
        None if marker.is_empty() => Bound::Unbounded,
        None => Bound::Excluded(marker),
    };
    let mut walk = Walk::from(view, &bucket, from, as_of)?.within(prefix);
    let mut page = om::KeyList::default();
    loop {
        let is_full = page.keys.len() + page.common_prefixes.len() == limit;
        let (name, mut row) = match walk.next() {
            Ok(Some(entry)) => entry,
            Ok(None) => break,
            // A closed directory fails only the page that would have its entries.
            Err(CoreError::Rejected(_)) if is_full => return Ok(om::KeyList { truncated: true, ..page }),
            Err(error) => return Err(error),
        };
        if !name.starts_with(prefix) {
            // The name sorts before or after all names with the prefix.
            if name[..] > prefix[..] {
                break;
            }
            continue;
        }
        let common = common_prefix(&name, prefix, delimiter).map(|common| name.slice(..common.len()));
        if common.is_none() && row.identity.implicit {
            continue;
        }
        if common.as_ref() == Some(&name)
            && row.is_subdirectory()
            && TrashPath::parse(prefix).is_none()
            && trash::is_hidden(view, BucketId(bucket.id), (&name, &row), as_of)?
        {
            walk.skip_directory();
            continue;
        }
        if is_full {
            page.truncated = true;
            break;
        }
        match common {
            None => {
                page.last = to_requested_path(name);
                view.redact(|| page.last.clone(), &mut row);
                if page.keys.len() == RESERVE_THRESHOLD {
                    page.keys.reserve_exact(limit - RESERVE_THRESHOLD);
                }
                page.keys.push(match request.brief {
                    true => brief_key_info(page.last.clone(), row, &bucket),
                    false => key_info(page.last.clone(), &row, &bucket, false),
                });
            }
            Some(common) => {
                let next = prefix_end(&common);
                if common == name && row.is_subdirectory() {
                    walk.skip_directory();
                } else if let Some(next) = &next {
                    walk = Walk::from(view, &bucket, Bound::Included(next), as_of)?.within(prefix);
                }
                page.last = to_requested_path(common);
                page.common_prefixes.push(page.last.clone());
                if next.is_none() {
                    break;
                }
            }
        }
    }
    Ok(page)
}

/// Returns one page of the multipart uploads in progress, as far as `permissions` let the caller see them.
pub(crate) fn uploads(
    view: &NamespaceView<'_>,
    address: &Address,
    request: &om::ListUploads,
    permissions: Option<&Permissions<'_>>,
) -> Result<om::UploadList, CoreError> {
    let id = BucketId(find_bucket(view, address)?.id);
    let row_prefix = |prefix: &[u8]| upload::prefix(id, prefix);
    let name = |row_key: &[u8]| upload::split(row_key).map(|(_, name, _)| name);
    let is_visible = |key: &[u8], value: &Bytes| -> Result<bool, CoreError> {
        let Some(permissions) = permissions else { return Ok(true) };
        let shown = common_prefix(key, &request.prefix, &request.delimiter).unwrap_or(key);
        let shown = shown.strip_suffix(b"/").unwrap_or(shown);
        permissions.may_see_upload(view, shown, &decode::<UploadRow>(upload::TABLE, value.clone())?.owner)
    };
    let scan = Scan { view, table: upload::TABLE, row_prefix: &row_prefix, name: &name, is_visible: &is_visible };
    let marker = &request.key_marker;
    let from = match scan.after_common(&request.prefix, &request.delimiter, marker) {
        Some(from) => from,
        None if marker.is_empty() => Bound::Unbounded,
        None if request.upload_marker.is_empty() => {
            // Without an upload id marker, the page starts after all uploads of the marker's key.
            prefix_end(&upload::key_prefix(id, marker)).map_or(Bound::Unbounded, Bound::Included)
        }
        None => {
            let after = UploadId::parse(&request.upload_marker).ok_or_else(|| {
                ozone_common::Error::invalid(format!("invalid upload id marker `{}`", request.upload_marker))
            })?;
            Bound::Excluded(upload::key(id, marker, after))
        }
    };
    let limit = page_limit(request.limit);
    let mut page = om::UploadList::default();
    page.truncated = scan.run(&request.prefix, &request.delimiter, from, |entry| {
        if page.uploads.len() + page.common_prefixes.len() == limit {
            return Ok(false);
        }
        match entry {
            Entry::CommonPrefix(common) => page.common_prefixes.push(common),
            Entry::Row((name, row_key, value)) => {
                let row: UploadRow = decode(upload::TABLE, value)?;
                page.uploads.push(om::UploadInfo {
                    key: name,
                    upload: upload::split(&row_key)?.2.to_string(),
                    initiated_ms: row.initiated_ms,
                    owner: row.owner,
                    checksum: row.checksum.as_ref().map(Into::into),
                    headers: crate::tables::key::unpack_meta(row.content_type, row.meta.as_ref(), false).headers,
                });
            }
        }
        Ok(true)
    })?;
    Ok(page)
}

/// Returns one page of an upload's parts.
pub(crate) fn parts(
    view: &dyn Read,
    address: &Address,
    key_name: &KeyName,
    id: UploadId,
    after: u32,
    limit: u32,
) -> Result<om::PartList, CoreError> {
    let bucket_row = find_bucket(view, address)?;
    let bucket = BucketId(bucket_row.id);
    let row = upload::get(view, bucket, key_name.as_bytes(), id)?.ok_or_else(|| upload_not_found(id))?;
    let mut page = om::PartList {
        parts: Vec::new(),
        truncated: false,
        meta: Some(om::ObjectMeta {
            checksum: row.checksum.as_ref().map(Into::into),
            replication: row.replication().unwrap_or_else(|| bucket_row.initial_replication()).to_string(),
            ..unpack_meta(row.content_type, row.meta.as_ref(), true)
        }),
        owner: row.owner,
        initiated_ms: row.initiated_ms,
    };
    let Ok(after) = u16::try_from(after) else { return Ok(page) };
    let limit = page_limit(limit);
    let from = part::key(bucket, id, after);
    for entry in scan_from(view, part::TABLE, &part::prefix(bucket, id), Bound::Excluded(&from))? {
        if page.parts.len() == limit {
            page.truncated = true;
            break;
        }
        let (part_key, value) = entry?;
        let row: PartRow = decode(part::TABLE, value)?;
        page.parts.push(part_info(part::split(&part_key)?.2, &row));
    }
    Ok(page)
}

/// Returns whether the caller may see the volume or bucket with this name and owner.
///
/// A page ends only at a visible entry, because clients continue after its last name, and any other position would
/// reveal a hidden one. LIMIT: a page can thus examine all volumes, which only admins create, or 100,000 buckets.
pub(crate) type IsVisible<'a> = &'a dyn Fn(&str, &str) -> Result<bool, CoreError>;

/// Returns one page of volumes.
pub(crate) fn volumes(
    view: &dyn Read,
    request: &om::ListVolumes,
    is_visible: IsVisible<'_>,
) -> Result<om::VolumeList, CoreError> {
    let limit = page_limit(request.limit);
    let mut page = om::VolumeList::default();
    let after = Bound::Excluded(request.start_after.as_bytes());
    for entry in scan_from(view, volume::TABLE, request.prefix.as_bytes(), after)? {
        let (name, value) = entry?;
        let row: VolumeRow = decode(volume::TABLE, value)?;
        let name = String::from_utf8_lossy(&name);
        if !is_visible(&name, &row.owner)? {
            continue;
        }
        if page.volumes.len() == limit {
            page.truncated = true;
            break;
        }
        page.volumes.push(volume_info(&name, &row, &quota::volume_usage(view, &name)?));
    }
    Ok(page)
}

/// Returns one page of a volume's buckets. `is_visible` applies the request's `owner`, who can have two names.
pub(crate) fn buckets(
    view: &dyn Read,
    request: &om::ListBuckets,
    inline_setting: u32,
    members: u32,
    is_visible: IsVisible<'_>,
) -> Result<om::BucketList, CoreError> {
    if volume::get(view, &request.volume)?.is_none() {
        return Err(volume_not_found(&request.volume).into());
    }
    let limit = page_limit(request.limit);
    let mut page = om::BucketList::default();
    let prefix = bucket::key(&request.volume, &request.prefix);
    let after = bucket::key(&request.volume, &request.start_after);
    for entry in scan_from(view, bucket::TABLE, &prefix, Bound::Excluded(&after))? {
        let (row_key, value) = entry?;
        let row: BucketRow = decode(bucket::TABLE, value)?;
        let (volume, name) = bucket::split(&row_key)?;
        if !is_visible(name, &row.owner)? {
            continue;
        }
        if page.buckets.len() == limit {
            page.truncated = true;
            break;
        }
        let usage = usage::get(view, BucketId(row.id), DirectoryId::ROOT)?;
        page.buckets.push(bucket_info(volume, name, &row, &usage, inline_max(inline_setting, &row, members)));
    }
    Ok(page)
}
