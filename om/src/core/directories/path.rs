//! Where the row of an entry lies, and which directories count it.
//!
//! In an OBJECT_STORE bucket a row lies under its key. In a FILE_SYSTEM_OPTIMIZED one it lies under the id of its directory and the last part of its path; a
//! directory's own ends in `/`. So all that is in a directory moves with one row, and a directory's rows are in the order in which whole paths have them.
//!
//! A directory that was only needed for a key below it is *implicit*: to S3 it is not there, and it goes with the last thing in it.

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

/// A directory above an entry.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    pub id: DirectoryId,
    /// Its row's place.
    pub name: Vec<u8>,
    pub row: KeyRow,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(crate) struct Place {
    /// What follows the bucket's id in the row's key.
    pub name: Vec<u8>,
    /// The directories above it but for the bucket's own, outermost first.
    pub above: Vec<Arc<Directory>>,
}

/// A place with what is there.
pub(crate) struct Entry {
    pub place: Place,
    pub row: KeyRow,
}

/// A path of a FILE_SYSTEM_OPTIMIZED bucket.
pub(crate) struct Path<'a> {
    pub above: Vec<&'a [u8]>,
    pub last: &'a [u8],
    /// It ends in `/`.
    pub is_directory: bool,
}

impl<'a> Path<'a> {
    /// Takes a path apart.
    ///
    /// # Errors
    /// `InvalidPath`: a part is empty, `.`, `..` or too long.
    pub fn parse(key: &'a [u8]) -> Result<Self, Error> {
        let refuse = |why: &str| {
            let text = format!("path `{}`: {why}", String::from_utf8_lossy(key));
            Err(Error::new(ErrorCode::InvalidPath, text))
        };
        let (path, is_directory) = match key.strip_suffix(b"/") {
            Some(path) => (path, true),
            None => (key, false),
        };
        let mut above: Vec<&[u8]> = path.split(|byte| *byte == b'/').collect();
        for part in &above {
            match *part {
                b"" => return refuse("a part between slashes is empty"),
                b"." | b".." => return refuse("`.` and `..` are no names"),
                part if part.len() > PATH_PART_LENGTH_MAX => {
                    return refuse(&format!("a part has {} bytes; {PATH_PART_LENGTH_MAX} are the most", part.len()));
                }
                _ => {}
            }
        }
        let last = above.pop().unwrap_or_default();
        Ok(Self { above, last, is_directory })
    }
}

/// Where the row of `part` in `directory` lies.
pub(crate) fn child(directory: DirectoryId, part: &[u8], is_directory: bool) -> Vec<u8> {
    let mut name = Vec::with_capacity(8 + part.len() + 1);
    name.extend_from_slice(&directory.get().to_be_bytes());
    name.extend_from_slice(part);
    if is_directory {
        name.push(b'/');
    }
    name
}

/// The innermost of `above`, or the bucket's own.
pub(crate) fn innermost(above: &[Arc<Directory>]) -> DirectoryId {
    above.last().map_or(DirectoryId::ROOT, |directory| directory.id)
}

/// The directories of a path, as far as they are, or were, there.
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

/// The directories above an entry that is to be, which have to be there; none where the bucket has no directories.
///
/// # Errors
/// `DirectoryNotFound`; `NotADirectory` where a file is in the way; `InvalidPath`.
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
    Err(Error::new(ErrorCode::DirectoryNotFound, format!("the directory of `{path}` does not exist")).into())
}

/// Finds a key. In a FILE_SYSTEM_OPTIMIZED bucket one that ends in `/` is a directory.
///
/// # Errors
/// `InvalidPath` where it can be none of the bucket's.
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

/// [`find`] as S3 sees it: no implicit directories.
pub(crate) fn find_object(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    key: &[u8],
    moment: Moment,
) -> Result<Option<Entry>, Stop> {
    Ok(find(view, bucket, key, moment)?.filter(|entry| !entry.row.implicit))
}

fn not_a_directory(key: &KeyName, part: &[u8]) -> Stop {
    let text = format!("path `{key}`: `{}` is a file", String::from_utf8_lossy(part));
    Error::new(ErrorCode::NotADirectory, text).into()
}

impl Tx<'_> {
    /// The place of an entry to be made, and what is there. Directories above it that are missing are made, `implicit` or on purpose.
    ///
    /// # Errors
    /// `InvalidPath`; `NotADirectory`, `NotAFile`: a file is where a directory is needed, or the other way round.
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
            // In a directory that is new itself there is nothing.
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

    /// The row of a directory to be made.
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
