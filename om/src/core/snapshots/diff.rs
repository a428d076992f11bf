//! Snapshot diffs, at a cost proportional to the number of changes and without state between pages.
//!
//! A diff walks the change journal between its two sides. The journal can list a name many times, but only one command
//! *decides* the name: the command that removed its earlier row or, if it had none, that wrote its later row. The name
//! is compared at its first entry in that command. A position in the journal is therefore a complete cursor.
//!
//! An entry is renamed if it has a different name, and modified if it has different data or metadata or was replaced.
//! It can be both. The contents of a renamed or deleted directory are not reported separately. Paths are relative to
//! the snapshots' directory, so an entry that was moved out is reported as deleted, and one moved in as created.
//! If a side is an [undo snapshot](super::undo), only its restored paths are compared.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::split_snapshot;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Direction, Read};
use ozone_proto::lifecycle::STORAGE_CLASS_HEADER;
use ozone_proto::om::v1::{self as om, DiffEntry, DiffKind};

use super::history::{directory_path, past_row_at, row_at};
use super::moves::{Interval, Moves};
use super::snapshot::snapshot_not_found;
use super::snapshottable::Snapshottable;
use crate::core::access::Permissions;
use crate::core::command::Address;
use crate::core::directories::ancestry::Ancestry;
use crate::core::directories::tree::find_file_or_directory;
use crate::core::queries::list::page_limit;
use crate::core::transaction::find_bucket;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::{self, Identity, KeyRow, MetaRow, Metadata, Origin};
use crate::tables::snapshot::{self, ChangeRow, SnapshotRow};
use crate::tables::{decode, past, split_u64};

/// LIMIT: directories whose paths one page remembers.
const PATHS_MAX: usize = 1024;
/// The sequence number that stands for the current state.
pub(crate) const CURRENT: u64 = u64::MAX - 1;

/// Returns one page of the differences between two snapshots, or between a snapshot and the current state if `to` is
/// empty. With `permissions`, fails at the first change under a directory that the caller may not read.
pub(crate) fn page(
    view: &NamespaceView<'_>,
    address: &Address,
    request: &om::DiffSnapshots,
    permissions: Option<&Permissions<'_>>,
) -> Result<om::SnapshotDiff, CoreError> {
    let bucket = find_bucket(view, address)?;
    let (directory, from, subdirectory) = split_name(&request.from);
    let (Snapshottable { scope, .. }, _) = Snapshottable::from_snapshot_name(view, &bucket, directory)?;
    let find = |name: &str| scope.get(view, name)?.ok_or_else(|| snapshot_not_found(address, name));
    let earlier = find(from)?;
    let later = (!request.to.is_empty()).then(|| find(&request.to)).transpose()?;
    let to = later.as_ref().map_or(CURRENT, |later| later.sequence);
    if to < earlier.sequence {
        return Err(Error::invalid(format!("snapshot `{}` is newer than `{}`", request.from, request.to)).into());
    }
    let interval = Interval { bucket: BucketId(bucket.id), from: earlier.sequence, to };
    let root = match subdirectory {
        "" => scope.directory,
        _ => {
            let path = format!("{directory}{subdirectory}");
            find_subdirectory(view, &bucket, scope.directory, &path, interval, permissions)?
        }
    };
    let root_path = format!("{directory}{subdirectory}");
    let mut undos = Vec::new();
    for undo in [&earlier].into_iter().chain(&later).filter(|it| !it.restored_paths().is_empty()) {
        let then = directory_path(view, interval.bucket, root, undo.sequence)?;
        let then = then.unwrap_or_else(|| format!("{}/", root_path.trim_end_matches('/')).into_bytes());
        if !undo.shows(&then) {
            let text =
                format!("`{root_path}` is outside the restored paths, which are all that an undo snapshot shows");
            return Err(Error::new(ErrorCode::SnapshotNotFound, text).into());
        }
        undos.push((undo, then));
    }
    let mut diff = Diff {
        view,
        interval,
        layout: bucket.layout(),
        root,
        root_path,
        undos,
        permissions,
        moves: Moves::new(view, interval, earlier.is_indexed),
        paths: BTreeMap::new(),
        changed_names: 0,
    };
    let limit = page_limit(request.limit);
    let Some(cursor) = &request.cursor else { return diff.sorted_page(request.skip, limit) };
    let mut entries = Vec::new();
    let next = diff.walk(Position::parse(cursor, interval)?, limit, &mut entries)?;
    sort(&mut entries);
    let cursor = next.map(|next| next.to_cursor(interval)).unwrap_or_default();
    Ok(om::SnapshotDiff { entries, truncated: next.is_some(), next: Some(cursor) })
}

/// Splits `DIR/NAME` or `DIR/.snapshot/NAME/SUB` into `DIR/`, `NAME` and `SUB`.
pub(crate) fn split_name(from: &str) -> (&str, &str, &str) {
    if let Some((directory, name, rest @ [_, ..])) = split_snapshot(from.as_bytes()) {
        let (head, rest) = from.split_at(from.len() - rest.len());
        return (&head[..directory.len()], &head[head.len() - name.len() - 1..head.len() - 1], rest);
    }
    let (directory, name) = from.split_at(from.rfind('/').map_or(0, |slash| slash + 1));
    (directory, name, "")
}

/// Returns the directory at `path`. On each side of the diff, it must not exist yet, or be below `root` and readable.
fn find_subdirectory(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    root: DirectoryId,
    path: &str,
    interval: Interval,
    permissions: Option<&Permissions<'_>>,
) -> Result<DirectoryId, CoreError> {
    let directory =
        match find_file_or_directory(view, bucket, path.as_bytes(), None)?.map(|entry| entry.row.identity.directory) {
            None => return Err(Error::new(ErrorCode::KeyNotFound, format!("`{path}` does not exist")).into()),
            Some(0) => return Err(Error::new(ErrorCode::NotADirectory, format!("`{path}` is not a directory")).into()),
            Some(id) => DirectoryId(id),
        };
    for sequence in [interval.from, interval.to] {
        let Some(ancestry) = Ancestry::at(view, interval.bucket, directory, sequence)? else { continue };
        if ancestry.ids().all(|id| id != root) {
            let text = format!("`{path}` was outside the snapshottable directory when a snapshot was created");
            return Err(Error::new(ErrorCode::SnapshotNotFound, text).into());
        }
        // The request was authorized by the current path, but the directory may have been elsewhere.
        let Some(permissions) = permissions else { continue };
        for id in ancestry.ids().take_while(|id| *id != root) {
            let Some(name) = past::directory_at(view, interval.bucket, id, sequence)? else { continue };
            match row_at(view, interval.bucket, &name, Some(sequence))? {
                Some(row) if id == directory => permissions.require_readable(&row, path.as_bytes())?,
                Some(row) => permissions.require_searchable(&row, path)?,
                None => {}
            }
        }
    }
    Ok(directory)
}

fn sort(entries: &mut [DiffEntry]) {
    entries.sort_unstable_by(|a, b| (a.kind, &a.path).cmp(&(b.kind, &b.path)));
}

/// The next journal entry to examine.
#[derive(Clone, Copy)]
struct Position {
    sequence: u64,
    /// The entry's number in its command.
    index: u32,
    /// The number of the entry's changes that earlier pages returned.
    returned: usize,
}

impl Position {
    const fn after_command(sequence: u64) -> Self {
        Self { sequence: sequence + 1, index: 0, returned: 0 }
    }

    /// The cursor names both sides, so that it is not applied to a new snapshot that has the name of a deleted one.
    fn to_cursor(self, Interval { from, to, .. }: Interval) -> String {
        format!("{from:x}-{to:x}-{:x}-{:x}-{:x}", self.sequence, self.index, self.returned)
    }

    fn parse(cursor: &str, Interval { from, to, .. }: Interval) -> Result<Self, Error> {
        if cursor.is_empty() {
            return Ok(Self::after_command(from));
        }
        let parse = || {
            let (sequence, rest) = cursor.strip_prefix(&format!("{from:x}-{to:x}-"))?.split_once('-')?;
            let (index, returned) = rest.split_once('-')?;
            Some(Self {
                sequence: u64::from_str_radix(sequence, 16).ok().filter(|sequence| *sequence > from)?,
                index: u32::from_str_radix(index, 16).ok()?,
                returned: usize::from_str_radix(returned, 16).ok()?,
            })
        };
        parse().ok_or_else(|| Error::invalid("invalid cursor: it is not from an earlier page of these two snapshots"))
    }
}

/// An entry on one side of a diff.
struct Side {
    path: Bytes,
    row: KeyRow,
}

struct Diff<'a> {
    view: &'a NamespaceView<'a>,
    interval: Interval,
    layout: Layout,
    /// The directory that is compared.
    root: DirectoryId,
    /// Its current path, by which policies know the directories in it.
    root_path: String,
    /// The sides that show only restored paths, each with the path that the directory had in it.
    undos: Vec<(&'a SnapshotRow, Vec<u8>)>,
    permissions: Option<&'a Permissions<'a>>,
    moves: Moves<'a>,
    /// The results of [`Diff::directory_path`].
    paths: BTreeMap<(DirectoryId, u64), Option<Bytes>>,
    changed_names: usize,
}

impl Diff<'_> {
    /// Computes and sorts the whole diff, and returns `limit` entries after the first `skip`.
    fn sorted_page(&mut self, skip: u64, limit: usize) -> Result<om::SnapshotDiff, CoreError> {
        let mut entries = Vec::new();
        let mut next = Some(Position::after_command(self.interval.from));
        while let Some(position) = next {
            next = self.walk(position, usize::MAX, &mut entries)?;
            if self.changed_names > self.view.limits.sorted_diff_names {
                let text = format!(
                    "more than {} names changed; use a client that pages with a cursor",
                    self.view.limits.sorted_diff_names
                );
                return Err(Error::new(ErrorCode::TooLarge, text).into());
            }
        }
        sort(&mut entries);
        let skip = usize::try_from(skip).unwrap_or(usize::MAX);
        let truncated = entries.len() > skip.saturating_add(limit);
        Ok(om::SnapshotDiff { entries: entries.into_iter().skip(skip).take(limit).collect(), truncated, next: None })
    }

    /// Adds the changes from `start` to `entries`, until it has `limit` of them or has examined enough. Returns
    /// where to continue, or `None` at the end.
    fn walk(
        &mut self,
        start: Position,
        limit: usize,
        entries: &mut Vec<DiffEntry>,
    ) -> Result<Option<Position>, CoreError> {
        let view = self.view;
        let Interval { bucket, to, .. } = self.interval;
        let end = snapshot::change_key(bucket, to, u64::MAX, u32::MAX);
        // For each name that was seen, the first command that can still decide it.
        let mut undecided_from: BTreeMap<Bytes, u64> = BTreeMap::new();
        let mut first_command = start.sequence;
        let mut examined = 0;
        'seek: while first_command <= to {
            let begin = snapshot::change_key(bucket, first_command, 0, 0);
            for entry in
                view.scan(snapshot::CHANGES, Bound::Included(&begin), Bound::Included(&end), Direction::Forward)?
            {
                let (change_key, value) = entry?;
                let (sequence, written_by, index) = snapshot::split_change_key(&change_key)?;
                // Later commands add the rows that they free under the command that removed them. These decide nothing,
                // and a deleted directory can have millions.
                if written_by != sequence {
                    if examined >= self.view.limits.diff_entries {
                        return Ok(Some(Position::after_command(sequence)));
                    }
                    first_command = sequence + 1;
                    examined += 1;
                    continue 'seek;
                }
                let name = decode::<ChangeRow>(snapshot::CHANGES, value)?.name;
                if (sequence, index) < (start.sequence, start.index) {
                    undecided_from.insert(name, sequence + 1);
                    continue;
                }
                if examined >= self.view.limits.diff_entries {
                    return Ok(Some(Position { sequence, index, returned: 0 }));
                }
                examined += 1;
                if undecided_from.get(&name).is_some_and(|first| sequence < *first) {
                    continue;
                }
                let (deciding, changes) = self.examine(&name, sequence)?;
                undecided_from.insert(name, if deciding > sequence { deciding } else { u64::MAX });
                self.changed_names += usize::from(!changes.is_empty());
                let skip = if (sequence, index) == (start.sequence, start.index) { start.returned } else { 0 };
                for (returned, change) in changes.into_iter().enumerate().skip(skip) {
                    if entries.len() == limit {
                        return Ok(Some(Position { sequence, index, returned }));
                    }
                    entries.push(change);
                }
            }
            break;
        }
        Ok(None)
    }

    /// Returns the command that decides `name`, or 0 if none does. If that is `sequence`, also returns the changes.
    fn examine(&mut self, name: &[u8], sequence: u64) -> Result<(u64, Vec<DiffEntry>), CoreError> {
        let Interval { bucket, from, to } = self.interval;
        let current = key::get(self.view, bucket, name)?;
        if current.as_ref().is_some_and(|row| row.since() <= from) {
            return Ok((0, Vec::new()));
        }
        let before = past_row_at(self.view, bucket, name, from)?;
        if let Some((_, removed)) = before.as_ref().filter(|(_, removed)| *removed != sequence) {
            return Ok((*removed, Vec::new()));
        }
        let after = match current {
            Some(row) if row.since() <= to => Some(row),
            _ => past_row_at(self.view, bucket, name, to)?.map(|(row, _)| row),
        };
        let written = after.as_ref().map_or(0, KeyRow::since);
        if before.is_none() && written != sequence {
            return Ok((written, Vec::new()));
        }
        let (before, after) = (self.side(name, before.map(|(row, _)| row), from)?, self.side(name, after, to)?);
        Ok((sequence, self.compare(name, before, after)?))
    }

    /// Returns the changes between the two entries that had the same name.
    fn compare(&mut self, name: &[u8], before: Option<Side>, after: Option<Side>) -> Result<Vec<DiffEntry>, CoreError> {
        let Interval { from, to, .. } = self.interval;
        let change = |kind: DiffKind, path: &Bytes, target| DiffEntry { kind: kind as i32, path: path.clone(), target };
        let modification = |old: &Side, new: &Side| {
            (normalized(&old.row) != normalized(&new.row)).then(|| change(DiffKind::Modified, &old.path, Bytes::new()))
        };
        if let (Some(old), Some(new)) = (&before, &after)
            && old.row.inode() == new.row.inode()
        {
            return Ok(Vec::from_iter(modification(old, new)));
        }
        let mut created = match after {
            Some(new) if self.find_at(&new.row, from)?.is_none() => Some(new.path),
            _ => None,
        };
        let mut changes = Vec::new();
        if let Some(old) = before {
            if let Some(new) = self.find_at(&old.row, to)? {
                changes.push(change(DiffKind::Renamed, &old.path, new.path.clone()));
                changes.extend(modification(&old, &new));
            } else if let Some(replacement) = created.take() {
                changes.push(change(DiffKind::Modified, &old.path, replacement));
            } else if self.directory_path(self.split_name(name)?.0, to)?.is_some() {
                // An entry that was removed with its directory is covered by the directory's own entry.
                changes.push(change(DiffKind::Deleted, &old.path, Bytes::new()));
            }
        }
        changes.extend(created.map(|path| change(DiffKind::Created, &path, Bytes::new())));
        Ok(changes)
    }

    /// Finds the file or directory of `row` on the other side, where it does not have the same name.
    fn find_at(&mut self, row: &KeyRow, sequence: u64) -> Result<Option<Side>, CoreError> {
        let bucket = self.interval.bucket;
        let name = match row.identity.directory {
            0 => self.moves.name_at(row.inode(), sequence)?,
            directory => past::directory_at(self.view, bucket, DirectoryId(directory), sequence)?,
        };
        let Some(name) = name else { return Ok(None) };
        let found = row_at(self.view, bucket, &name, Some(sequence))?.filter(|found| found.inode() == row.inode());
        self.side(&name, found, sequence)
    }

    /// Adds its path to the row that `name` had at `sequence`. Returns `None` unless it was under the root.
    fn side(&mut self, name: &[u8], row: Option<KeyRow>, sequence: u64) -> Result<Option<Side>, CoreError> {
        let Some(row) = row else { return Ok(None) };
        let (parent, part) = self.split_name(name)?;
        let Some(directory) = self.directory_path(parent, sequence)? else { return Ok(None) };
        let is_shown = self.is_shown(&[&directory, part, if row.is_subdirectory() { b"/" } else { b"" }]);
        Ok(is_shown.then(|| Side { path: [&directory[..], part].concat().into(), row }))
    }

    /// Returns whether both sides show the path from the root that consists of `parts`.
    fn is_shown(&self, parts: &[&[u8]]) -> bool {
        self.undos.iter().all(|(undo, root)| undo.shows(&[&root[..], &parts.concat()].concat()))
    }

    /// Splits a name in the table `key` into its directory and its path in that directory.
    fn split_name<'n>(&self, name: &'n [u8]) -> Result<(DirectoryId, &'n [u8]), CoreError> {
        if self.layout == Layout::ObjectStore {
            return Ok((DirectoryId::ROOT, name));
        }
        let (parent, part) = split_u64(key::TABLE, name)?;
        Ok((DirectoryId(parent), part.strip_suffix(b"/").unwrap_or(part)))
    }

    /// Returns a directory's path from the root, with a trailing slash, or `None` unless it was under the root at
    /// `sequence`.
    fn directory_path(&mut self, directory: DirectoryId, sequence: u64) -> Result<Option<Bytes>, CoreError> {
        if let Some(path) = self.paths.get(&(directory, sequence)) {
            return Ok(path.clone());
        }
        let path = self.read_directory_path(directory, sequence)?;
        if self.paths.len() == PATHS_MAX {
            self.paths.clear();
        }
        self.paths.insert((directory, sequence), path.clone());
        Ok(path)
    }

    fn read_directory_path(&self, mut directory: DirectoryId, sequence: u64) -> Result<Option<Bytes>, CoreError> {
        let bucket = self.interval.bucket;
        let mut names = Vec::new();
        while directory != self.root {
            // The bucket's root has no location.
            let Some(name) = past::directory_at(self.view, bucket, directory, sequence)? else { return Ok(None) };
            directory = self.split_name(&name)?.0;
            names.push(name);
        }
        let mut path = Vec::new();
        for name in names.iter().rev() {
            path.extend_from_slice(split_u64(key::TABLE, name)?.1);
            if !self.is_shown(&[&path]) {
                return Ok(None);
            }
            if let Some(permissions) = self.permissions
                && let Some(row) = row_at(self.view, bucket, name, Some(sequence))?
            {
                let slash: &[u8] = if self.root_path.is_empty() || self.root_path.ends_with('/') { b"" } else { b"/" };
                permissions.require_readable(&row, &[self.root_path.as_bytes(), slash, &path].concat())?;
            }
        }
        Ok(Some(path.into()))
    }
}

/// Clears the fields whose change is not a modification, such as the class and the encryption of the stored data.
pub(crate) fn normalized(row: &KeyRow) -> KeyRow {
    let mut meta = MetaRow { replication_chosen: 0, encryption: None, ..row.metadata.meta.clone().unwrap_or_default() };
    meta.headers.retain(|header| header.name != STORAGE_CLASS_HEADER);
    #[rustfmt::skip]
    let Identity {
        generation, directory, inode, versioned, null_version, assigned_id,
        since: _, implicit: _, current_from_ms: _, current_until_ms: _, lease: _, last_lease: _, renamed_by: _,
        skip_to: _, expiry_day: _,
    } = row.identity;
    KeyRow {
        identity: Identity {
            generation,
            directory,
            inode,
            versioned,
            null_version,
            assigned_id,
            ..Identity::default()
        },
        content: row.visible_content(),
        metadata: Metadata {
            modified_ms: row.metadata.modified_ms,
            backdated_from_ms: row.metadata.backdated_from_ms,
            content_type: row.metadata.content_type,
            meta: Some(meta),
            owner: row.metadata.owner.clone(),
            acl: row.metadata.acl.clone(),
            attributes: row.metadata.attributes.clone(),
            deletion: None,
            entries_changed_ms: 0,
            child_count: None,
            properties: None,
        },
        origin: Origin { foreign_id: String::new(), copied_key_crc32c: None, ..row.origin },
    }
}
