//! Path resolution: finds the row key of an entry and the ancestor directories whose usage includes the entry.
//!
//! In an `OBJECT_STORE` (OBS) bucket, a row is stored under its key name. In a `FILE_SYSTEM_OPTIMIZED` (FSO) bucket, a
//! row is stored under the ID of its parent directory followed by the last component of its path, and a directory's row
//! key ends in `/`. As a result, renaming a directory changes a single row, and the rows in a directory sort in the
//! same order as their full paths.
//!
//! A directory that was created only as the ancestor of a key is *implicit*. It is invisible to S3, and it is removed
//! when S3 deletes its last entry.

use std::sync::Arc;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::limits::PATH_PART_LENGTH_MAX;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};

use crate::core::identity::acl;
use crate::core::snapshots::history::{Moment, row_at};
use crate::core::snapshots::snapshot::check_name;
use crate::core::transaction::Tx;
use crate::core::{NamespaceView, Stop};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::{self, KeyRow};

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
pub(crate) struct Place {
    /// The key of the entry's row, without the bucket ID.
    pub name: Vec<u8>,
    /// The ancestor directories, outermost first, excluding the bucket's root.
    pub above: Vec<Arc<Directory>>,
}

/// An existing key or directory, with its location and row.
pub(crate) struct Entry {
    pub place: Place,
    pub row: KeyRow,
}

/// A parsed path in an FSO bucket.
pub(crate) struct Path<'a> {
    pub above: Vec<&'a [u8]>,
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
        let refuse = |why: &str| {
            let text = format!("invalid path `{}`: {why}", String::from_utf8_lossy(key));
            Err(Error::new(ErrorCode::InvalidPath, text))
        };
        let (path, is_directory) = match key.strip_suffix(b"/") {
            Some(path) => (path, true),
            None => (key, false),
        };
        let mut above: Vec<&[u8]> = path.split(|byte| *byte == b'/').collect();
        for part in &above {
            match *part {
                b"" => return refuse("a path component is empty"),
                b"." | b".." => return refuse("`.` and `..` are not allowed as path components"),
                part if part.len() > PATH_PART_LENGTH_MAX => {
                    return refuse(&format!(
                        "a component of {} bytes exceeds the maximum of {PATH_PART_LENGTH_MAX}",
                        part.len()
                    ));
                }
                _ => {}
            }
        }
        let last = above.pop().unwrap_or_default();
        Ok(Self { above, last, is_directory })
    }
}

/// Returns the row key, without the bucket ID, of the entry named `part` in `directory`.
pub(crate) fn child(directory: DirectoryId, part: &[u8], is_directory: bool) -> Vec<u8> {
    let mut name = Vec::with_capacity(8 + part.len() + 1);
    name.extend_from_slice(&directory.get().to_be_bytes());
    name.extend_from_slice(part);
    if is_directory {
        name.push(b'/');
    }
    name
}

/// Returns the ID of the innermost directory in `ancestors`, or the bucket's root if there is none.
pub(crate) fn innermost(above: &[Arc<Directory>]) -> DirectoryId {
    above.last().map_or(DirectoryId::ROOT, |directory| directory.id)
}

/// Resolves the directories named by `parts`, in the current state or in a snapshot. Stops at the first directory that
/// does not exist.
pub(crate) fn descend(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    parts: &[&[u8]],
    moment: Moment,
) -> Result<Vec<Arc<Directory>>, Stop> {
    let (id, changed) = (BucketId(bucket.id), bucket.directories_changed);
    let known = view.cache().filter(|_| moment.is_none());
    let mut above = known.map_or_else(Vec::new, |known| known.follow(id, parts, changed));
    for part in parts.iter().skip(above.len()) {
        let name = child(innermost(&above), part, true);
        let Some(row) = row_at(view, id, &name, moment)? else { break };
        let directory = Arc::new(Directory { id: DirectoryId(row.directory), name, row });
        if let Some(known) = known {
            known.put(id, changed, directory.clone());
        }
        above.push(directory);
    }
    Ok(above)
}

/// Returns the ancestor directories of a new entry, which must all exist. The result is empty for an OBS bucket.
///
/// # Errors
/// - `DirectoryNotFound` if an ancestor does not exist.
/// - `NotADirectory` if an ancestor is a file.
/// - `InvalidPath` if the path is malformed.
pub(crate) fn require_directory(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    path: &KeyName,
) -> Result<Vec<Arc<Directory>>, Stop> {
    if bucket.layout() == Layout::ObjectStore {
        return Ok(Vec::new());
    }
    let parts = Path::parse(path.as_bytes())?;
    let above = descend(view, bucket, &parts.above, None)?;
    let Some(missing) = parts.above.get(above.len()) else { return Ok(above) };
    if key::get(view, BucketId(bucket.id), &child(innermost(&above), missing, false))?.is_some() {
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
    moment: Moment,
) -> Result<Option<Entry>, Stop> {
    let id = BucketId(bucket.id);
    let place = match bucket.layout() {
        Layout::ObjectStore => Place { name: key.to_vec(), above: Vec::new() },
        Layout::FileSystemOptimized => {
            let path = Path::parse(key)?;
            let above = descend(view, bucket, &path.above, moment)?;
            if above.len() < path.above.len() {
                return Ok(None);
            }
            Place { name: child(innermost(&above), path.last, path.is_directory), above }
        }
    };
    Ok(row_at(view, id, &place.name, moment)?.map(|row| Entry { place, row }))
}

/// Like [`find`], but ignores implicit directories, which are invisible to S3.
pub(crate) fn find_object(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    key: &[u8],
    moment: Moment,
) -> Result<Option<Entry>, Stop> {
    Ok(find(view, bucket, key, moment)?.filter(|entry| !entry.row.implicit))
}

fn not_a_directory(key: &KeyName, part: &[u8]) -> Stop {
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
    pub fn make_place(
        &mut self,
        bucket: &BucketRow,
        key: &KeyName,
        implicit: bool,
    ) -> Result<(Place, Option<KeyRow>), Stop> {
        let id = BucketId(bucket.id);
        check_name(bucket, key.as_bytes())?;
        if bucket.layout() == Layout::ObjectStore {
            let name = key.as_bytes().to_vec();
            let there = key::get(self.view, id, &name)?;
            return Ok((Place { name, above: Vec::new() }, there));
        }
        let path = Path::parse(key.as_bytes())?;
        let mut above = descend(self.view, bucket, &path.above, None)?;
        let there = above.len();
        for (at, part) in path.above.iter().enumerate().skip(there) {
            let parent = innermost(&above);
            // Only the first missing directory can conflict with a file, because the others have a new, empty parent.
            if at == there && key::get(self.view, id, &child(parent, part, false))?.is_some() {
                return Err(not_a_directory(key, part));
            }
            let name = child(parent, part, true);
            let row = self.new_directory(bucket, &above, implicit);
            let place = Place { name, above };
            self.put_entry(id, &place, &row)?;
            above = place.above;
            above.push(Arc::new(Directory { id: DirectoryId(row.directory), name: place.name, row }));
        }
        let parent = innermost(&above);
        let name = child(parent, path.last, path.is_directory);
        if above.len() > there {
            return Ok((Place { name, above }, None));
        }
        if key::get(self.view, id, &child(parent, path.last, !path.is_directory))?.is_some() {
            return Err(match path.is_directory {
                true => not_a_directory(key, path.last),
                false => Error::new(ErrorCode::NotAFile, format!("path `{key}` is a directory")).into(),
            });
        }
        let there = key::get(self.view, id, &name)?;
        Ok((Place { name, above }, there))
    }

    /// Returns the row for a new directory, with a newly allocated ID.
    pub fn new_directory(&mut self, bucket: &BucketRow, above: &[Arc<Directory>], implicit: bool) -> KeyRow {
        KeyRow {
            generation: self.stamp.sequence,
            modified_ms: self.stamp.now_ms,
            directory: self.directory_id().get(),
            implicit,
            owner: self.own(bucket),
            acl: acl::of_new_directory(bucket, above),
            ..KeyRow::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_taken_apart_or_refused() {
        let parse = |path: &str| {
            let path = Path::parse(path.as_bytes())?;
            let text = |part: &[u8]| String::from_utf8_lossy(part).into_owned();
            Ok::<_, Error>((
                path.above.iter().map(|part| text(part)).collect::<Vec<_>>(),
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
