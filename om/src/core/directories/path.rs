//! Path resolution: finds the row key of an entry and the ancestor directories whose usage includes the entry.
//!
//! In an `OBJECT_STORE` (OBS) bucket, a row is stored under its key name. In a `FILE_SYSTEM_OPTIMIZED` (FSO) bucket, a
//! row is stored under the ID of its parent directory followed by the last component of its path, and a directory's row
//! key ends in `/`. As a result, renaming a directory changes a single row, and the rows in a directory sort in the
//! same order as their full paths.
//!
//! A directory that was created only as the ancestor of a key is *implicit*. It is invisible to S3, and it is removed
//! when S3 deletes its last entry, unless it has [chosen settings](super::chosen).

use std::sync::Arc;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::limits::PATH_PART_LENGTH_MAX;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;

use super::inherit::{self, NewAttributes, NewEntry};
use super::trash;
use crate::core::identity::acl;
use crate::core::snapshots::history::{AsOf, directory_path, row_at};
use crate::core::snapshots::snapshot::check_name;
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::{self, Identity, KeyRow, Metadata};
use crate::tables::split_u64;

/// An ancestor directory of an entry.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    pub id: DirectoryId,
    /// The key of the directory's row, without the bucket ID.
    pub name: Vec<u8>,
    pub row: KeyRow,
}

/// The location of an entry in its bucket: its row key and its ancestor directories.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntryLocation {
    /// The key of the entry's row, without the bucket ID.
    pub name: Vec<u8>,
    /// The ancestor directories, outermost first, excluding the bucket's root.
    pub ancestors: Vec<Arc<Directory>>,
}

/// An existing key or directory, with its location and row.
pub(crate) struct Entry {
    pub location: EntryLocation,
    pub row: KeyRow,
}

/// A parsed path in an FSO bucket.
pub(crate) struct Path<'a> {
    pub ancestors: Vec<&'a [u8]>,
    pub last: &'a [u8],
    /// Whether the path ends in `/`.
    pub is_directory: bool,
}

impl<'a> Path<'a> {
    /// Splits a path into its components.
    ///
    /// # Errors
    /// `InvalidPath` if a component is empty, `.`, `..` or too long.
    pub fn parse(key: &'a [u8]) -> Result<Self, Error> {
        let invalid = |reason: &str| {
            let text = format!("invalid path `{}`: {reason}", String::from_utf8_lossy(key));
            Err(Error::new(ErrorCode::InvalidPath, text))
        };
        let (path, is_directory) = match key.strip_suffix(b"/") {
            Some(path) => (path, true),
            None => (key, false),
        };
        let mut ancestors: Vec<&[u8]> = path.split(|byte| *byte == b'/').collect();
        for part in &ancestors {
            match *part {
                b"" => return invalid("a path component is empty"),
                b"." | b".." => return invalid("`.` and `..` are not allowed as path components"),
                part if part.len() > PATH_PART_LENGTH_MAX => {
                    return invalid(&format!(
                        "a component of {} bytes exceeds the maximum of {PATH_PART_LENGTH_MAX}",
                        part.len()
                    ));
                }
                _ => {}
            }
        }
        let last = ancestors.pop().unwrap_or_default();
        Ok(Self { ancestors, last, is_directory })
    }
}

/// Returns the row key, without the bucket ID, of the entry named `part` in `directory`.
pub(crate) fn child_row_name(directory: DirectoryId, part: &[u8], is_directory: bool) -> Vec<u8> {
    let mut name = Vec::with_capacity(8 + part.len() + 1);
    name.extend_from_slice(&directory.get().to_be_bytes());
    name.extend_from_slice(part);
    if is_directory {
        name.push(b'/');
    }
    name
}

/// Returns the ID of the innermost directory in `ancestors`, or the bucket's root if there is none.
pub(crate) fn innermost(ancestors: &[Arc<Directory>]) -> DirectoryId {
    ancestors.last().map_or(DirectoryId::ROOT, |directory| directory.id)
}

/// Resolves the directories named by `parts`, in the current state or in a snapshot. Stops at the first directory that
/// does not exist.
pub(crate) fn resolve_directories(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    parts: &[&[u8]],
    as_of: AsOf,
) -> Result<Vec<Arc<Directory>>, CoreError> {
    let id = BucketId(bucket.id);
    let changed = bucket.directories_changed;
    let cache = view.cache().filter(|_| as_of.is_none());
    let mut ancestors = cache.map_or_else(Vec::new, |cache| cache.resolve_prefix(id, parts, changed));
    for part in parts.iter().skip(ancestors.len()) {
        let name = child_row_name(innermost(&ancestors), part, true);
        let Some(row) = row_at(view, id, &name, as_of)? else { break };
        let directory = Arc::new(Directory { id: DirectoryId(row.identity.directory), name, row });
        if let Some(cache) = cache {
            cache.put(id, changed, directory.clone());
        }
        ancestors.push(directory);
    }
    Ok(ancestors)
}

/// Returns the ancestor directories of a new entry, which must all exist. The result is empty for an OBS bucket.
///
/// # Errors
/// - `DirectoryNotFound` if an ancestor does not exist.
/// - `NotADirectory` if an ancestor is a file.
/// - `InvalidPath` if the path is malformed.
pub(crate) fn require_ancestors(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    path: &KeyName,
) -> Result<Vec<Arc<Directory>>, CoreError> {
    if bucket.layout() == Layout::ObjectStore {
        return Ok(Vec::new());
    }
    let parts = Path::parse(path.as_bytes())?;
    let ancestors = resolve_directories(view, bucket, &parts.ancestors, None)?;
    let Some(missing) = parts.ancestors.get(ancestors.len()) else { return Ok(ancestors) };
    if key::get(view, BucketId(bucket.id), &child_row_name(innermost(&ancestors), missing, false))?.is_some() {
        return Err(not_a_directory(path, missing));
    }
    Err(Error::new(ErrorCode::DirectoryNotFound, format!("the parent directory of `{path}` does not exist")).into())
}

/// Looks up a key. In an FSO bucket, a key that ends in `/` refers to a directory.
///
/// # Errors
/// `InvalidPath` if the bucket is an FSO bucket and the key is not a valid path.
pub(crate) fn find(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    key: &[u8],
    as_of: AsOf,
) -> Result<Option<Entry>, CoreError> {
    let id = BucketId(bucket.id);
    let location = match bucket.layout() {
        Layout::ObjectStore => EntryLocation { name: key.to_vec(), ancestors: Vec::new() },
        Layout::FileSystemOptimized => {
            let path = Path::parse(key)?;
            let ancestors = resolve_directories(view, bucket, &path.ancestors, as_of)?;
            if ancestors.len() < path.ancestors.len() {
                return Ok(None);
            }
            EntryLocation { name: child_row_name(innermost(&ancestors), path.last, path.is_directory), ancestors }
        }
    };
    Ok(row_at(view, id, &location.name, as_of)?.map(|row| Entry { location, row }))
}

/// Like [`find`], but ignores implicit directories, which are invisible to S3.
pub(crate) fn find_object(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    key: &[u8],
    as_of: AsOf,
) -> Result<Option<Entry>, CoreError> {
    Ok(find(view, bucket, key, as_of)?.filter(|entry| !entry.row.identity.implicit))
}

/// Returns the full path of an existing row, or `None` if an ancestor directory was deleted.
pub(crate) fn path_of(view: &dyn Read, bucket: &BucketRow, name: &[u8]) -> Result<Option<Vec<u8>>, CoreError> {
    if bucket.layout() == Layout::ObjectStore {
        return Ok(Some(name.to_vec()));
    }
    let (parent, part) = split_u64(key::TABLE, name)?;
    let parent_path = directory_path(view, BucketId(bucket.id), DirectoryId(parent), u64::MAX)?;
    Ok(parent_path.map(|parent_path| [&parent_path, part].concat()))
}

/// Like [`path_of`], but reads no rows if the ancestors are in the directory cache.
pub(crate) fn cached_path_of(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    name: &[u8],
) -> Result<Option<Vec<u8>>, CoreError> {
    if let Some(cache) = view.cache().filter(|_| bucket.layout() == Layout::FileSystemOptimized) {
        let (parent, part) = split_u64(key::TABLE, name)?;
        if let Some(path) = cache.path_of(BucketId(bucket.id), DirectoryId(parent), bucket.directories_changed) {
            return Ok(Some([&path, part].concat()));
        }
    }
    path_of(view, bucket, name)
}

fn not_a_directory(key: &KeyName, part: &[u8]) -> CoreError {
    let text = format!("path `{key}`: `{}` is a file, not a directory", String::from_utf8_lossy(part));
    Error::new(ErrorCode::NotADirectory, text).into()
}

impl Tx<'_> {
    /// Returns the location for a new entry, and the row that currently occupies that location. Creates any missing
    /// ancestor directories, as implicit directories if `implicit` is set.
    ///
    /// # Errors
    /// - `InvalidPath` if the path is malformed.
    /// - `NotADirectory` if a file exists where a directory is needed.
    /// - `NotAFile` if a directory exists where a file is needed.
    pub fn prepare_location(
        &mut self,
        bucket: &BucketRow,
        key: &KeyName,
        implicit: bool,
        entry: NewEntry<'_>,
    ) -> Result<(EntryLocation, Option<KeyRow>), CoreError> {
        let id = BucketId(bucket.id);
        check_name(bucket, key.as_bytes())?;
        if bucket.layout() == Layout::ObjectStore {
            let name = key.as_bytes().to_vec();
            let existing = key::get(self.view, id, &name)?;
            return Ok((EntryLocation { name, ancestors: Vec::new() }, existing));
        }
        let path = Path::parse(key.as_bytes())?;
        let mut ancestors = resolve_directories(self.view, bucket, &path.ancestors, None)?;
        let existing_depth = ancestors.len();
        for (depth, part) in path.ancestors.iter().enumerate().skip(existing_depth) {
            let parent = innermost(&ancestors);
            // Only the first missing directory can conflict with a file, because the others have a new, empty parent.
            if depth == existing_depth && key::get(self.view, id, &child_row_name(parent, part, false))?.is_some() {
                return Err(not_a_directory(key, part));
            }
            let name = child_row_name(parent, part, true);
            let request = inherit::parent_request(bucket, &ancestors[..existing_depth], entry);
            let mut row = self.new_directory(bucket, (&ancestors, &name), Some(request))?;
            row.identity.implicit = implicit;
            if bucket.posix_permissions && trash::is_shared(key.as_bytes()) {
                trash::protect_new_directory(bucket, key, &ancestors, &mut row);
            }
            let location = EntryLocation { name, ancestors };
            self.create_entry(id, &location, &row)?;
            ancestors = location.ancestors;
            ancestors.push(Arc::new(Directory { id: DirectoryId(row.identity.directory), name: location.name, row }));
        }
        let parent = innermost(&ancestors);
        let name = child_row_name(parent, path.last, path.is_directory);
        if ancestors.len() > existing_depth {
            return Ok((EntryLocation { name, ancestors }, None));
        }
        if key::get(self.view, id, &child_row_name(parent, path.last, !path.is_directory))?.is_some() {
            return Err(match path.is_directory {
                true => not_a_directory(key, path.last),
                false => Error::new(ErrorCode::NotAFile, format!("path `{key}` is a directory")).into(),
            });
        }
        let existing = key::get(self.view, id, &name)?;
        Ok((EntryLocation { name, ancestors }, existing))
    }

    /// Returns the row for the new explicit directory `name` below `ancestors`, with a newly allocated ID. One on the
    /// [way to a share](Self::owner_on_way) has its parent's owner and no mode.
    pub fn new_directory(
        &mut self,
        bucket: &BucketRow,
        (ancestors, name): (&[Arc<Directory>], &[u8]),
        attributes: Option<NewAttributes>,
    ) -> Result<KeyRow, CoreError> {
        let owner_on_way = self.owner_on_way(bucket, ancestors, name);
        let row = KeyRow {
            identity: Identity {
                generation: self.stamp.sequence,
                directory: self.next_directory_id().get(),
                ..Identity::default()
            },
            metadata: Metadata {
                modified_ms: self.stamp.now_ms,
                attributes: inherit::for_directory(bucket, ancestors, attributes.filter(|_| owner_on_way.is_none())),
                owner: self.owner_for_new_row(bucket),
                acl: acl::for_new_directory(self.view, bucket, ancestors)?,
                ..Metadata::default()
            },
            ..KeyRow::default()
        };
        let row = self.with_enforced_owner(bucket, row)?;
        Ok(match owner_on_way {
            Some(owner) => KeyRow { metadata: Metadata { owner, ..row.metadata }, ..row },
            None => row,
        })
    }
}

/// Returns the path of the entry below `ancestors` whose name in the table `key` is `name`, which may be empty.
pub(crate) fn entry_path(ancestors: &[Arc<Directory>], name: &[u8]) -> Vec<u8> {
    let names = ancestors.iter().map(|directory| &directory.name[..]).chain([name]);
    names.flat_map(|name| name.iter().skip(size_of::<DirectoryId>())).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_valid_paths_and_rejects_invalid_ones() {
        let parse = |path: &str| {
            let path = Path::parse(path.as_bytes())?;
            let text = |part: &[u8]| String::from_utf8_lossy(part).into_owned();
            Ok::<_, Error>((
                path.ancestors.iter().map(|part| text(part)).collect::<Vec<_>>(),
                text(path.last),
                path.is_directory,
            ))
        };
        assert_eq!(parse("a").unwrap(), (vec![], "a".into(), false));
        assert_eq!(parse("a/b c/d/").unwrap(), (vec!["a".into(), "b c".into()], "d".into(), true));
        let longest = "x".repeat(PATH_PART_LENGTH_MAX);
        assert!(parse(&format!("a/{longest}")).is_ok());
        for bad in ["/", "/a", "a//b", "a//", "./a", "a/../b", "a/.", &format!("a/{longest}x/b")] {
            assert_eq!(parse(bad).unwrap_err().code, ErrorCode::InvalidPath, "{bad}");
        }
    }
}
