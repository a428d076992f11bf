//! Filesystem queries: the status of an entry, directory listings and content summaries.

use bytes::{Buf, Bytes};
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::{KeyName, split_snapshot};
use ozone_common::{Error, ErrorCode};
use ozone_iam::Place;
use ozone_kvstore::Read;
use ozone_proto::inode::SNAPSHOTTABLE;
use ozone_proto::om::v1 as om;
use prost::Message;

use super::path::{Entry, EntryLocation};
use super::tree::{find_file_or_directory, require_fso_layout};
use super::{children, times, trash};
use crate::core::command::Address;
use crate::core::files::storage::PathPolicies;
use crate::core::keys::condition::key_not_found;
use crate::core::queries::list::page_limit;
use crate::core::queries::read::key_info;
use crate::core::snapshots::history::AsOf;
use crate::core::snapshots::snapshot;
use crate::core::snapshots::snapshottable::Snapshottable;
use crate::core::transaction::find_bucket;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::{self, KeyRow};
use crate::tables::snapshot::Scope;
use crate::tables::usage::{self, UsageRow};
use crate::tables::{corrupt, decode};

/// The kind of entry that a path resolves to.
enum Resolved {
    /// A file or directory, in the current state or in a snapshot, with its location.
    Entry(AsOf, EntryLocation),
    /// The virtual `.snapshot` directory of a snapshottable directory.
    SnapshotDirectory(Snapshottable),
}

impl Resolved {
    fn inherited(&self, bucket: &BucketRow) -> PathPolicies {
        match self {
            Self::Entry(_, location) => PathPolicies::inherited(bucket, &location.ancestors),
            Self::SnapshotDirectory(_) => PathPolicies::default(),
        }
    }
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
    let (row, location) = match path.filter(|_| !resolved.path.is_empty()) {
        None => (bucket.root(), EntryLocation::default()),
        Some(path) => {
            let found = find_file_or_directory(view, &bucket, &resolved.path, resolved.as_of)?;
            let Entry { location, row } = found.ok_or_else(|| key_not_found(path))?;
            (row, location)
        }
    };
    Ok((bucket, row, Resolved::Entry(resolved.as_of, location)))
}

/// Converts a row, which is stored under `row_name`, to its status for filesystem clients. Unlike S3 clients, they see
/// a directory's modification time change with its entries.
pub(crate) fn describe(
    view: &dyn Read,
    bucket: &BucketRow,
    name: Bytes,
    (row_name, row): (&[u8], &KeyRow),
    as_of: AsOf,
    full: bool,
) -> Result<om::KeyInfo, CoreError> {
    let (modified_ms, child_count) = times::time_and_child_count(view, BucketId(bucket.id), row_name, row, as_of)?;
    let info =
        om::KeyInfo { is_directory: row.is_directory(), modified_ms, child_count, ..key_info(name, row, bucket, full) };
    Ok(mark_snapshottable(info, is_snapshottable(view, bucket, row, as_of)?))
}

fn is_snapshottable(view: &dyn Read, bucket: &BucketRow, row: &KeyRow, as_of: AsOf) -> Result<bool, CoreError> {
    // An OBS bucket reserves `.snapshot/` only while it has snapshots.
    Ok(row.is_directory()
        && as_of.is_none()
        && (bucket.layout() == Layout::FileSystemOptimized || bucket.last_snapshot != 0)
        && (Scope { bucket: BucketId(bucket.id), directory: DirectoryId(row.identity.directory) })
            .is_snapshottable(view)?)
}

fn mark_snapshottable(mut info: om::KeyInfo, is_snapshottable: bool) -> om::KeyInfo {
    if is_snapshottable {
        info.attributes.get_or_insert_default().extended.insert(SNAPSHOTTABLE.to_owned(), Bytes::new());
    }
    info
}

/// Returns the row of a snapshot's top directory, if `path` is `DIR/.snapshot/NAME`.
fn snapshot_top(view: &NamespaceView<'_>, bucket: &BucketRow, path: &[u8]) -> Result<Option<KeyRow>, CoreError> {
    let Some((directory, name, [])) = split_snapshot(path) else { return Ok(None) };
    let Some(parent) = Snapshottable::find(view, bucket, directory)? else { return Ok(None) };
    let snapshot = parent.scope.get(view, &String::from_utf8_lossy(name))?;
    snapshot.map(|snapshot| parent.row_in(view, snapshot)).transpose()
}

/// Returns the status of a file or directory. In an FSO bucket, the returned name is the last path component.
pub(crate) fn status(
    view: &NamespaceView<'_>,
    address: &Address,
    path: Option<&KeyName>,
) -> Result<om::KeyInfo, CoreError> {
    let (bucket, row, resolved) = resolve_path(view, address, path)?;
    let name = path.map_or_else(Bytes::new, |path| {
        let full_path = path.to_shared();
        let end = full_path.len() - usize::from(row.is_subdirectory() && full_path.ends_with(b"/"));
        let start = full_path[..end].iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
        if bucket.layout == 0 { full_path } else { full_path.slice(start..end) }
    });
    let storage = resolved.inherited(&bucket).describe(&row);
    let (as_of, row_name) = match resolved {
        Resolved::Entry(as_of, location) => (as_of, location.name),
        Resolved::SnapshotDirectory(_) => (None, Vec::new()),
    };
    if let (Some(_), Some(path)) = (as_of, path)
        && let Some(top) = snapshot_top(view, &bucket, path.as_bytes())?
    {
        let (_, child_count) = times::time_and_child_count(view, BucketId(bucket.id), &row_name, &row, as_of)?;
        return Ok(om::KeyInfo { is_directory: true, child_count, storage, ..key_info(name, &top, &bucket, true) });
    }
    let mut info = om::KeyInfo {
        storage,
        revision: row.revision(),
        ..describe(view, &bucket, name, (&row_name, &row), as_of, true)?
    };
    if bucket.posix_permissions && !bucket.is_shared() && !row.has_mode() {
        describe_private(&bucket, &row, &mut info);
    }
    Ok(info)
}

/// Completes the status of an entry without a mode in a private bucket, where default modes admit no other users.
/// Clients derive a new mode from the status, and the result must admit only the users whom their change names.
fn describe_private(bucket: &BucketRow, row: &KeyRow, info: &mut om::KeyInfo) {
    if row.identity.generation == 0 {
        info.attributes.get_or_insert_default().mode = Some(0o700);
    } else if !bucket.acl.is_empty() {
        // The bucket's native ACL lets its users reach the entry, and a stored mode would then count for them.
        info.attributes.get_or_insert_default().base_mode = Some(if row.is_directory() { 0o711 } else { 0o600 });
    }
}

/// An entry of a directory.
pub(super) struct Child<'a> {
    pub bucket: &'a BucketRow,
    /// The last path component. A directory's name ends in `/`.
    pub name: Bytes,
    /// The entry's row. The visitor may take its fields.
    pub row: &'a mut KeyRow,
    /// The modification time that filesystem clients see.
    pub modified_ms: u64,
    pub child_count: Option<u64>,
    pub inherited: PathPolicies,
    pub is_snapshottable: bool,
}

/// The part of a directory that a page shows.
#[derive(Clone, Copy)]
pub(crate) struct Selection<'a> {
    pub after: &'a [u8],
    pub limit: u32,
    /// If set, the paths of the only entries to show.
    pub only: Option<&'a [Bytes]>,
}

impl<'a> Selection<'a> {
    pub const fn page(after: &'a [u8], limit: u32) -> Self {
        Self { after, limit, only: None }
    }
}

/// Receives an entry of a page, and returns whether the entry fits. If not, the page ends before the entry.
type Visitor<'a> = &'a mut dyn FnMut(Child<'_>) -> Result<bool, CoreError>;

/// Returns one page of a directory's direct children, in the order of their names. The returned names of directories
/// end in `/`, which does not affect the order. Any name can be passed as `after` to continue the listing.
pub(crate) fn list(
    view: &NamespaceView<'_>,
    address: &Address,
    path: Option<&KeyName>,
    after: &[u8],
    limit: u32,
) -> Result<om::KeyList, CoreError> {
    list_selected(view, address, path, Selection::page(after, limit))
}

/// Like [`list`], for any selection.
pub(crate) fn list_selected(
    view: &NamespaceView<'_>,
    address: &Address,
    path: Option<&KeyName>,
    selection: Selection<'_>,
) -> Result<om::KeyList, CoreError> {
    let mut keys = Vec::new();
    let truncated = visit_page(view, address, path, selection, &mut |child| {
        let Child { bucket, name, row, modified_ms, child_count, inherited, is_snapshottable } = child;
        let parent = path.map_or(&[][..], KeyName::as_bytes);
        let separator = if parent.is_empty() || parent.ends_with(b"/") || name.is_empty() { &b""[..] } else { b"/" };
        view.redact(|| [parent, separator, &name].concat().into(), row);
        let info = om::KeyInfo {
            is_directory: row.is_directory(),
            modified_ms,
            child_count,
            storage: inherited.describe(row),
            ..key_info(name, row, bucket, false)
        };
        keys.push(mark_snapshottable(info, is_snapshottable));
        Ok(true)
    })?;
    let last = keys.last().map(|info| info.key.clone()).unwrap_or_default();
    Ok(om::KeyList { keys, truncated, last, ..om::KeyList::default() })
}

/// Passes the entries that [`list`] returns to `visit`. Returns whether more entries follow.
pub(super) fn visit_page(
    view: &NamespaceView<'_>,
    address: &Address,
    path: Option<&KeyName>,
    Selection { after, limit, only }: Selection<'_>,
    visit: Visitor<'_>,
) -> Result<bool, CoreError> {
    let (bucket, row, resolved) = resolve_path(view, address, path)?;
    require_fso_layout(&bucket, address)?;
    let inherited = resolved.inherited(&bucket).with(row.metadata.attributes.as_ref());
    let as_of = match resolved {
        Resolved::Entry(as_of, _) => as_of,
        Resolved::SnapshotDirectory(parent) => return visit_snapshots(view, &bucket, &parent, (after, limit), visit),
    };
    if let Some(path) = path.filter(|_| !row.is_directory()) {
        return Err(Error::new(ErrorCode::NotADirectory, format!("`{path}` is a file, not a directory")).into());
    }
    let id = BucketId(bucket.id);
    let directory = (id, DirectoryId(row.identity.directory));
    let mut found = match only {
        None => children::page(view, directory, after, page_limit(limit), as_of)?,
        Some(paths) => children::named(view, directory, (after, page_limit(limit)), paths)?,
    };
    if let Some(index) = found.rows.iter().position(|(name, _)| &name[size_of::<DirectoryId>()..] == b".Trash/") {
        let parent = path.map_or(&[][..], |path| children::without_slash(path.as_bytes()));
        let trash = [parent, if parent.is_empty() { b"" } else { b"/" }, b".Trash/"].concat();
        let row = decode(key::TABLE, found.rows[index].1.clone())?;
        if trash::is_hidden(view, id, (&Place::parse(&trash, true).path, &row), as_of)? {
            found.rows.remove(index);
        }
        if found.rows.is_empty() && found.truncated {
            found = children::page(view, directory, b".Trash", page_limit(limit), as_of)?;
        }
    }
    // All entries are decoded into one row, so that they share its allocations.
    let row = &mut KeyRow::default();
    for (mut name, encoded) in found.rows {
        row.clear();
        row.merge(&encoded[..]).map_err(|error| corrupt(key::TABLE, error))?;
        let (modified_ms, child_count) = times::time_and_child_count(view, id, &name, row, as_of)?;
        let is_snapshottable = is_snapshottable(view, &bucket, row, as_of)?;
        name.advance(size_of::<DirectoryId>());
        if !visit(Child { bucket: &bucket, name, row, modified_ms, child_count, inherited, is_snapshottable })? {
            return Ok(true);
        }
    }
    Ok(found.truncated)
}

/// Like [`visit_page`], for a `.snapshot` directory, in which each snapshot appears as a directory.
fn visit_snapshots(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    parent: &Snapshottable,
    (after, limit): (&[u8], u32),
    visit: Visitor<'_>,
) -> Result<bool, CoreError> {
    let after = String::from_utf8_lossy(after);
    let (snapshots, truncated) = snapshot::page(view, parent.scope, "", after.trim_end_matches('/'), limit)?;
    // As in HDFS, each listed snapshot has the current count of its directory.
    let child_count = usage::get(view, parent.scope.bucket, parent.scope.directory)?.child_count();
    for (name, snapshot) in snapshots {
        let name = Bytes::from(format!("{name}/"));
        let row = &mut parent.row_in(view, snapshot)?;
        if !visit(Child {
            bucket,
            name,
            modified_ms: row.metadata.modified_ms,
            row,
            child_count,
            inherited: PathPolicies::default(),
            is_snapshottable: false,
        })? {
            return Ok(true);
        }
    }
    Ok(truncated)
}

/// Returns the total usage of an entry and everything below it. Reads the usage counters instead of walking the tree.
pub(crate) fn summary(
    view: &NamespaceView<'_>,
    address: &Address,
    path: Option<&KeyName>,
) -> Result<om::ContentSummary, CoreError> {
    let (bucket, row, resolved) = resolve_path(view, address, path)?;
    if !matches!(resolved, Resolved::Entry(None, _)) {
        return Err(Error::new(ErrorCode::NotSupported, "content summaries are not supported in snapshots").into());
    }
    let mut sum = if row.identity.generation == 0 {
        UsageRow { directories: 1, ..UsageRow::default() }
    } else {
        UsageRow::of(&row)
    };
    let contents = match row.is_directory() {
        true => usage::get(view, BucketId(bucket.id), DirectoryId(row.identity.directory))?,
        false => UsageRow::default(),
    };
    sum.add(&contents);
    let (quota_bytes, quota_names) = match path {
        None => (bucket.quota_bytes, bucket.quota_names),
        Some(_) => (contents.quota_bytes, contents.quota_names),
    };
    Ok(om::ContentSummary {
        erasure_coding: resolved.inherited(&bucket).erasure_coding_of(&row).map_or(0, |coding| coding.number()),
        length: sum.bytes,
        files: sum.keys,
        directories: sum.directories,
        space_consumed: sum.charged_bytes(),
        quota_bytes,
        quota_names,
        snapshots: sum.snapshots,
        snapshot_space: sum.snapshot_bytes,
    })
}
