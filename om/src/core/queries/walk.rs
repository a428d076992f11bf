//! Iterates over a bucket's entries in the order of their full paths, in the current state or in a snapshot.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::{Error, ErrorCode};

use crate::core::directories::path::child_row_name;
use crate::core::snapshots::history::{AsOf, Entries, entries, row_at};
use crate::core::view::Passage;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::KeyRow;

/// A directory that the walk has entered.
struct Level<'a> {
    id: DirectoryId,
    /// The directory's path with a trailing slash, or empty for the bucket's root.
    path: Vec<u8>,
    /// The name at which the scan starts when `rows` is opened.
    from: Bound<Vec<u8>>,
    rows: Option<Entries<'a>>,
    /// See [`Passage::Closed`]. Its scan starts at the beginning, so that the start of a listing cannot probe for names.
    is_closed: bool,
}

/// A depth-first iterator over a bucket's entries. A directory is returned immediately before its contents.
pub(crate) struct Walk<'a> {
    view: &'a NamespaceView<'a>,
    bucket: BucketId,
    /// Whether the bucket has directories (layout FILE_SYSTEM_OPTIMIZED).
    is_tree: bool,
    as_of: AsOf,
    levels: Vec<Level<'a>>,
    /// See [`Walk::within`].
    within: Vec<u8>,
}

impl<'a> Walk<'a> {
    /// Starts a walk at the first entry whose path satisfies the lower bound `from`.
    pub fn from(
        view: &'a NamespaceView<'a>,
        bucket: &BucketRow,
        from: Bound<&[u8]>,
        as_of: AsOf,
    ) -> Result<Self, CoreError> {
        let id = BucketId(bucket.id);
        let is_tree = bucket.layout() == Layout::FileSystemOptimized;
        let mut walk = Self { view, bucket: id, is_tree, as_of, levels: Vec::new(), within: Vec::new() };
        if !is_tree {
            let from = from.map(<[u8]>::to_vec);
            walk.levels.push(Level { id: DirectoryId::ROOT, path: Vec::new(), from, rows: None, is_closed: false });
            return Ok(walk);
        }
        let (path, included) = match from {
            Bound::Included(path) => (path, true),
            Bound::Excluded(path) => (path, false),
            Bound::Unbounded => (&b""[..], true),
        };
        let mut directory = DirectoryId::ROOT;
        let mut offset = 0;
        loop {
            let (parent_path, rest) = path.split_at(offset);
            let slash = rest.iter().position(|byte| *byte == b'/');
            let name = slash.map_or(rest, |slash| &rest[..=slash]);
            let is_last_component = slash.is_none_or(|slash| slash + 1 == rest.len());
            // Entries in this directory compare with the full path as they compare with this component. If the walk
            // starts inside that subdirectory, this level resumes after it.
            let from = match is_last_component && included {
                true => Bound::Included(name.to_vec()),
                false => Bound::Excluded(name.to_vec()),
            };
            walk.levels.push(Level { id: directory, path: parent_path.to_vec(), from, rows: None, is_closed: false });
            if slash.is_none() || is_last_component && included {
                return Ok(walk);
            }
            let Some(row) = row_at(view, id, &child_row_name(directory, name, false), as_of)? else { return Ok(walk) };
            directory = DirectoryId(row.identity.directory);
            offset += name.len();
            let passage = view.passage(&path[..offset], &row);
            if passage != Passage::Open {
                walk.enter(directory, path[..offset].to_vec(), passage);
                return Ok(walk);
            }
        }
    }

    fn enter(&mut self, id: DirectoryId, path: Vec<u8>, passage: Passage) {
        let rows: Option<Entries<'a>> =
            if passage == Passage::Skipped { Some(Box::new(std::iter::empty())) } else { None };
        self.levels.push(Level { id, path, from: Bound::Unbounded, rows, is_closed: passage == Passage::Closed });
    }

    /// Limits a walk through a snapshot to the paths that start with `prefix`, so that it does not search the rest of
    /// the bucket for the snapshot's next key. The walk must start at or after `prefix`.
    pub fn within(mut self, prefix: &[u8]) -> Self {
        if self.as_of.is_some() {
            self.within = prefix.to_vec();
        }
        self
    }

    /// Returns the path and row of the next entry.
    ///
    /// # Errors
    /// `PermissionDenied` if that is in a closed directory.
    pub fn next(&mut self) -> Result<Option<(Bytes, KeyRow)>, CoreError> {
        while let Some(level) = self.levels.last_mut() {
            let prefix = if self.is_tree { child_row_name(level.id, b"", false) } else { Vec::new() };
            let rows = match &mut level.rows {
                Some(rows) => rows,
                closed => {
                    let from = level.from.as_ref().map(|name| [&prefix[..], name].concat());
                    let from = from.as_ref().map(|name| &name[..]);
                    // In an ancestor of the prefix's directory, all remaining entries sort after the prefix.
                    let rest = self.within.strip_prefix(&level.path[..]).unwrap_or_default();
                    let bounded;
                    let scanned = match rest {
                        [] => &prefix,
                        rest => {
                            bounded = [&prefix[..], rest].concat();
                            &bounded
                        }
                    };
                    closed.insert(entries(self.view, self.bucket, scanned, from, self.as_of)?)
                }
            };
            let Some(entry) = rows.next() else {
                self.levels.pop();
                continue;
            };
            let (name, row) = entry?;
            if level.is_closed {
                let path = String::from_utf8_lossy(&level.path);
                let text = format!(
                    "the listing includes the directory `{path}`, which the user may not list; use a delimiter or a \
                     prefix that leaves it out"
                );
                return Err(Error::new(ErrorCode::PermissionDenied, text).into());
            }
            if !self.is_tree {
                return Ok(Some((name, row)));
            }
            let path = [&level.path[..], &name[prefix.len()..]].concat();
            if let Some(id) = row.directory_id() {
                self.enter(id, path.clone(), self.view.passage(&path, &row));
            }
            return Ok(Some((path.into(), row)));
        }
        Ok(None)
    }

    /// Skips the contents of the directory that [`Walk::next`] just returned.
    pub fn skip_directory(&mut self) {
        self.levels.pop();
    }
}
