//! Finds the directories along a path, which may lead into a snapshot.

use std::sync::Arc;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::split_snapshot;

use crate::core::directories::path::{Directory, Path, child_row_name, resolve_directories};
use crate::core::snapshots::history::{AsOf, row_at};
use crate::core::snapshots::snapshottable::Snapshottable;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::BucketRow;
use crate::tables::key::KeyRow;

/// A path, and the entries along it as far as they exist.
pub(super) struct Resolved<'p> {
    /// The path's components. `.snapshot/NAME` counts as one.
    parts: Vec<&'p [u8]>,
    /// The existing ancestors, starting with the bucket's root. The path of the n-th consists of n components.
    pub ancestors: Vec<Arc<Directory>>,
    /// The file or directory at the path.
    pub entry: Option<KeyRow>,
    /// Whether the path continues below a file.
    pub is_below_file: bool,
    /// The snapshot that contains the entry.
    pub as_of: AsOf,
}

fn unnamed(row: KeyRow) -> Arc<Directory> {
    Arc::new(Directory { id: DirectoryId(row.identity.directory), name: Vec::new(), row })
}

fn components(path: &[u8]) -> Result<Vec<&[u8]>, CoreError> {
    if path.is_empty() {
        return Ok(Vec::new());
    }
    let Path { mut ancestors, last, .. } = Path::parse(path)?;
    ancestors.push(last);
    Ok(ancestors)
}

impl<'p> Resolved<'p> {
    /// Resolves a path in an FSO bucket. A trailing slash is ignored.
    ///
    /// # Errors
    /// `InvalidPath` if the path is malformed.
    pub fn new(view: &NamespaceView<'_>, bucket: &BucketRow, path: &'p [u8]) -> Result<Self, CoreError> {
        let root = Some(bucket.root());
        let mut resolved =
            Self { parts: Vec::new(), ancestors: Vec::new(), entry: root, is_below_file: false, as_of: None };
        if bucket.last_snapshot != 0
            && let Some((directory, name, rest)) = split_snapshot(path)
            && let Some(found) = Snapshottable::find(view, bucket, directory)?
            && let Ok(name) = std::str::from_utf8(name)
            && let Some(snapshot) = found.scope.get(view, name)?
        {
            resolved.descend_from_root(view, bucket, components(directory)?)?;
            resolved.as_of = Some(snapshot.sequence);
            let top = found.row_in(view, snapshot)?;
            // As in HDFS, a snapshot keeps the permissions of its directory. But closing the root closes the bucket.
            resolved.ancestors.push(unnamed(if directory.is_empty() { bucket.root() } else { top.clone() }));
            resolved.parts.push(&path[directory.len()..directory.len() + ".snapshot/".len() + name.len()]);
            resolved.entry = Some(top);
            for part in components(rest)? {
                resolved.descend(view, bucket, part)?;
            }
        } else {
            resolved.descend_from_root(view, bucket, components(path)?)?;
        }
        Ok(resolved)
    }

    /// Follows `parts` from the root, with the help of the directory cache.
    fn descend_from_root(
        &mut self,
        view: &NamespaceView<'_>,
        bucket: &BucketRow,
        parts: Vec<&'p [u8]>,
    ) -> Result<(), CoreError> {
        let Some((_, directories)) = parts.split_last() else { return Ok(()) };
        let found = resolve_directories(view, bucket, directories, None)?;
        let depth = found.len();
        self.ancestors.extend(self.entry.take().map(unnamed).into_iter().chain(found));
        self.entry = self.find_child(view, bucket, parts[depth])?;
        if depth < directories.len() {
            self.is_below_file = self.entry.take().is_some();
        }
        self.parts = parts;
        Ok(())
    }

    /// Follows one more component.
    fn descend(&mut self, view: &NamespaceView<'_>, bucket: &BucketRow, part: &'p [u8]) -> Result<(), CoreError> {
        self.parts.push(part);
        match self.entry.take() {
            Some(row) if row.is_directory() => {
                self.ancestors.push(unnamed(row));
                self.entry = self.find_child(view, bucket, part)?;
            }
            Some(_) => self.is_below_file = true,
            None => {}
        }
        Ok(())
    }

    /// Returns the file or directory `part` in the innermost ancestor.
    fn find_child(
        &self,
        view: &NamespaceView<'_>,
        bucket: &BucketRow,
        part: &[u8],
    ) -> Result<Option<KeyRow>, CoreError> {
        let Some(parent) = self.ancestors.last() else { return Ok(None) };
        for is_directory in [false, true] {
            let name = child_row_name(parent.id, part, is_directory);
            if let Some(row) = row_at(view, BucketId(bucket.id), &name, self.as_of)? {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Returns the directory that contains the entry, or would contain it.
    pub fn parent(&self) -> Option<&KeyRow> {
        self.ancestors.last().filter(|_| self.ancestors.len() == self.parts.len()).map(|parent| &parent.row)
    }

    /// Returns the number of the path's components.
    pub fn depth(&self) -> usize {
        self.parts.len()
    }

    /// Returns the path of the ancestor at `depth` for a message. It starts at the bucket's root.
    pub fn display(&self, depth: usize) -> String {
        let parts = &self.parts[..depth];
        let mut path = String::with_capacity(parts.iter().map(|part| part.len() + 1).sum());
        for part in parts {
            path.push('/');
            path.push_str(&String::from_utf8_lossy(part));
        }
        if parts.is_empty() { "/".to_owned() } else { path }
    }

    /// Returns the path of the innermost existing ancestor for a message.
    pub fn display_ancestor(&self) -> String {
        self.display(self.ancestors.len().saturating_sub(1))
    }

    /// Returns the whole path for a message.
    pub fn display_entry(&self) -> String {
        self.display(self.parts.len())
    }
}
