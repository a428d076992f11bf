//! Reads the two sides of a restore's comparison: its source, and the bucket before the restore.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Table, prefix_end};
use ozone_proto::om::v1::RestorePath;

use super::changed::Names;
use super::versions::Source;
use super::{Restore, lossy, without_slash};
use crate::core::access::Permissions;
use crate::core::directories::children;
use crate::core::directories::path::{Directory, Path, child_row_name, innermost, resolve_directories};
use crate::core::queries::list::scan_from;
use crate::core::snapshots::history::{AsOf, entries, row_at};
use crate::core::snapshots::snapshot::root_at;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::BucketRow;
use crate::tables::key::{self, KeyRow};
use crate::tables::snapshot::Scope;
use crate::tables::usage::{self, UsageRow};
use crate::tables::{decode, past, period, version};

/// What a resolved path stands for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// A file or a directory, in a bucket that has directories.
    Tree,
    Key,
    Prefix,
}

impl Shape {
    pub fn of(restore: &Restore, path: &RestorePath) -> Self {
        match path.is_prefix || path.path.is_empty() || path.path.ends_with(b"/") {
            _ if restore.has_directories() => Self::Tree,
            true => Self::Prefix,
            false => Self::Key,
        }
    }
}

/// An entry on one side.
#[derive(Clone, Debug)]
pub(super) struct Side {
    /// Its name in the table `key`.
    pub name: Bytes,
    pub row: KeyRow,
    pub place: Place,
}

/// Where the row of an entry is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Place {
    /// In the snapshot of its side.
    Side,
    /// Among the key's versions.
    Version,
    /// In this snapshot, because the version was erased.
    OtherSnapshot(u64),
}

/// The entries that both sides have at one path.
#[derive(Default)]
pub(super) struct Pair {
    /// The last component of the path, or the part of a key that follows the prefix.
    pub part: Bytes,
    pub source: Option<Side>,
    /// Whether the source is unknown, because the version of its time was erased.
    pub is_erased: bool,
    pub before: Option<Side>,
}

/// What is at one of the restore's paths.
#[derive(Default)]
pub(super) struct Top {
    pub pair: Pair,
    /// The directories above the source, and those above the target that exist. Both start at the outermost.
    pub source_ancestors: Vec<Arc<Directory>>,
    pub ancestors: Vec<Arc<Directory>>,
    /// The number of directories above the target that do not exist, and the path of the outermost.
    pub missing: usize,
    pub first_missing: Option<Vec<u8>>,
}

/// The beginnings of the names of a directory's entries, or of the keys under a prefix, on each side that has it.
pub(super) struct Level {
    pub source: Option<Vec<u8>>,
    pub before: Option<Vec<u8>>,
}

#[derive(Clone, Copy)]
pub(super) struct Sides<'a> {
    pub view: &'a NamespaceView<'a>,
    pub restore: &'a Restore,
    /// The user's permissions in the restore's bucket, if they restrict what she may list.
    pub permissions: Option<&'a Permissions<'a>>,
    /// Likewise, those in the source's bucket.
    pub source_permissions: Option<&'a Permissions<'a>>,
}

/// The state of a bucket that one side shows.
#[derive(Clone, Copy)]
pub(super) struct State<'a> {
    pub bucket: &'a BucketRow,
    pub as_of: AsOf,
    permissions: Option<&'a Permissions<'a>>,
}

impl State<'_> {
    pub const fn id(&self) -> BucketId {
        BucketId(self.bucket.id)
    }

    /// Checks that the user may list a directory.
    pub fn require_listable(&self, directory: &KeyRow, path: &[u8]) -> Result<(), CoreError> {
        let Some(permissions) = self.permissions else { return Ok(()) };
        permissions.require_readable(directory, path)?;
        permissions.require_searchable(directory, &lossy(path))
    }
}

/// The entry at a path, its existing ancestors, and the number of the missing ones.
type Found = (Option<Side>, Vec<Arc<Directory>>, usize);

pub(super) fn directory_prefix(directory: DirectoryId) -> Vec<u8> {
    child_row_name(directory, b"", false)
}

impl<'a> Sides<'a> {
    /// Returns the sides for reads that the user's permissions do not restrict.
    pub const fn unrestricted(view: &'a NamespaceView<'a>, restore: &'a Restore) -> Self {
        Self { view, restore, permissions: None, source_permissions: None }
    }

    /// Returns the source's snapshot, or the current state of its bucket if the source is the versions.
    pub fn source(&self) -> State<'a> {
        let (bucket, as_of) = (self.restore.source_bucket(), self.restore.snapshot());
        State { bucket, as_of, permissions: self.source_permissions }
    }

    pub const fn before(&self) -> State<'a> {
        State { bucket: &self.restore.bucket, as_of: self.restore.before, permissions: self.permissions }
    }

    /// Returns the current usage of a directory in the restore's bucket, or of that bucket.
    pub fn usage(&self, directory: &KeyRow) -> Result<UsageRow, CoreError> {
        Ok(usage::get(self.view, self.restore.bucket_id(), DirectoryId(directory.identity.directory))?)
    }

    /// Returns the entry with a name in the table `key`. In a tree, it is a file or a directory.
    pub fn entry(&self, name: &[u8], state: State<'_>) -> Result<Option<Side>, CoreError> {
        let as_directory = self.restore.has_directories().then(|| [name, b"/"].concat());
        for name in [name.to_vec()].into_iter().chain(as_directory) {
            if let Some(row) = row_at(self.view, state.id(), &name, state.as_of)? {
                return Ok(Some(Side { name: name.into(), row, place: Place::Side }));
            }
        }
        Ok(None)
    }

    /// Completes a pair whose source is a snapshot's entry, unless the source is the versions.
    fn with_version(&self, level: &Level, pair: Pair) -> Result<Pair, CoreError> {
        let Some(prefix) = level.source.as_ref().filter(|_| self.restore.snapshot().is_none()) else { return Ok(pair) };
        Ok(match self.version_at(&[prefix, &pair.part[..]].concat(), self.restore.row.history_ms)? {
            Source::Absent => pair,
            Source::Present(side) => Pair { source: Some(*side), ..pair },
            Source::Erased => Pair { is_erased: true, ..pair },
        })
    }

    pub fn pair(&self, level: &Level, part: Bytes) -> Result<Pair, CoreError> {
        let entry = |prefix: &Vec<u8>, state| self.entry(&[prefix, &part[..]].concat(), state);
        let source = level.source.as_ref().zip(self.restore.snapshot()).map(|(prefix, _)| entry(prefix, self.source()));
        let before = level.before.as_ref().map(|prefix| entry(prefix, self.before()));
        let (source, before) = (source.transpose()?.flatten(), before.transpose()?.flatten());
        self.with_version(level, Pair { part, source, is_erased: false, before })
    }

    pub fn top(&self, path: &RestorePath) -> Result<Top, CoreError> {
        let restore = self.restore;
        let level = match Shape::of(restore, path) {
            Shape::Prefix => return Ok(Top::default()),
            Shape::Key => Level { source: Some(path.path.to_vec()), before: Some(path.target().to_vec()) },
            Shape::Tree => return self.top_of_tree(path),
        };
        Ok(Top { pair: self.pair(&level, Bytes::new())?, ..Top::default() })
    }

    /// Finds the source of a path in a tree.
    pub fn find_source(&self, path: &RestorePath) -> Result<Found, CoreError> {
        let restore = self.restore;
        // The snapshot's directory may have had another path.
        let mut source_path = root_at(self.view, restore.scope(), restore.row.snapshot)?;
        source_path.extend_from_slice(path.path.get(restore.row.directory_length as usize..).unwrap_or_default());
        self.find(&source_path, self.source(), path)
    }

    fn top_of_tree(&self, path: &RestorePath) -> Result<Top, CoreError> {
        let (source, source_ancestors, _) = self.find_source(path)?;
        let (before, ancestors, missing) = self.find(path.target(), self.before(), path)?;
        let parts = path.target().split(|byte| *byte == b'/');
        let first_missing = (missing != 0).then(|| Vec::from_iter(parts.take(ancestors.len() + 1)).join(&b'/'));
        Ok(Top {
            pair: Pair { source, before, ..Pair::default() },
            source_ancestors,
            ancestors,
            missing,
            first_missing,
        })
    }

    /// Returns the row of the bucket's root on one side.
    pub fn root(&self, state: State<'_>) -> Result<KeyRow, CoreError> {
        let mut root = state.bucket.root();
        if let Some(sequence) = state.as_of
            && let Some((_, snapshot)) = Scope::root(state.id()).at(self.view, sequence)?
        {
            root.metadata.attributes = snapshot.root_attributes;
        }
        Ok(root)
    }

    fn find(&self, path: &[u8], state: State<'_>, requested: &RestorePath) -> Result<Found, CoreError> {
        let State { bucket, as_of, permissions } = state;
        let root = self.root(state)?;
        if path.is_empty() {
            return Ok((Some(Side { name: Bytes::new(), row: root, place: Place::Side }), Vec::new(), 0));
        }
        let parts = Path::parse(path)?;
        let ancestors = resolve_directories(self.view, bucket, &parts.ancestors, as_of)?;
        if let Some(permissions) = permissions {
            let mut rows = [&root].into_iter().chain(ancestors.iter().map(|directory| &directory.row));
            rows.try_for_each(|row| permissions.require_searchable(row, &lossy(&requested.path)))?;
        }
        let missing = parts.ancestors.len() - ancestors.len();
        let name = child_row_name(innermost(&ancestors), parts.last, false);
        Ok((if missing == 0 { self.entry(&name, state)? } else { None }, ancestors, missing))
    }

    /// Returns whether a bucket without directories has a key that starts with `prefix`.
    pub fn has_keys(&self, prefix: &[u8], state: State<'_>) -> Result<bool, CoreError> {
        let mut keys = entries(self.view, state.id(), prefix, Bound::Unbounded, state.as_of)?;
        Ok(keys.next().transpose()?.is_some())
    }

    /// Returns whether a key that starts with `prefix` existed in the source.
    pub fn source_has(&self, prefix: &[u8]) -> Result<bool, CoreError> {
        let level = Level { source: Some(prefix.to_vec()), before: None };
        let mut pairs = self.pairs(&level, None)?;
        while let Some(last) = pairs.last() {
            if pairs.iter().any(|pair| pair.source.is_some() || pair.is_erased) {
                return Ok(true);
            }
            pairs = self.pairs(&level, Some(&last.part))?;
        }
        Ok(false)
    }

    /// Returns the next entries of one side that follow the part `after`.
    fn list(&self, prefix: &[u8], after: Option<&Bytes>, state: State<'_>) -> Result<Vec<(Bytes, Side)>, CoreError> {
        let (id, as_of) = (state.id(), state.as_of);
        let side =
            |name: Bytes, end: usize, row| (name.slice(prefix.len()..end), Side { name, row, place: Place::Side });
        if !self.restore.has_directories() {
            let after = after.map(|after| [prefix, after].concat());
            let from = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let keys = entries(self.view, id, prefix, from, as_of)?.take(self.view.limits.restore_batch);
            return keys.map(|entry| entry.map(|(name, row)| side(name.clone(), name.len(), row))).collect();
        }
        let directory = DirectoryId(crate::tables::split_u64(key::TABLE, prefix)?.0);
        let page = children::page(
            self.view,
            (id, directory),
            after.map_or(&[][..], |it| it),
            self.view.limits.restore_batch,
            as_of,
        )?;
        let rows = page.rows.into_iter();
        rows.map(|(name, row)| Ok(side(name.clone(), without_slash(&name).len(), decode(key::TABLE, row)?))).collect()
    }

    /// Returns the parts of the next rows in the table `version` or `period`. A key with several rows is repeated.
    fn earlier_parts(&self, table: Table, prefix: &[u8], after: Option<&Bytes>) -> Result<Vec<Bytes>, CoreError> {
        let id = self.restore.source_id();
        let start = after.and_then(|after| prefix_end(&past::prefix(id, &[prefix, after].concat())));
        let from = start.as_deref().map_or(Bound::Unbounded, Bound::Included);
        let rows = scan_from(self.view, table, &past::partial_name_prefix(id, prefix), from)?;
        rows.take(self.view.limits.restore_batch)
            .map(|entry| Ok(past::split(&entry?.0)?.0.slice(prefix.len()..)))
            .collect()
    }

    /// Returns the next pairs of a level that follow the part `after`. There are none only at its end.
    pub fn pairs(&self, level: &Level, after: Option<&Bytes>) -> Result<Vec<Pair>, CoreError> {
        let restore = self.restore;
        let mut pairs: BTreeMap<Bytes, Pair> = BTreeMap::new();
        // A full batch says nothing about the names after its last one.
        let mut ends = Vec::new();
        if let Some(prefix) = &level.before {
            let listed = self.list(prefix, after, self.before())?;
            ends.extend(listed.get(self.view.limits.restore_batch - 1).map(|(part, _)| part.clone()));
            listed.into_iter().for_each(|(part, side)| pairs.entry(part).or_default().before = Some(side));
        }
        if let Some(prefix) = &level.source {
            if restore.snapshot().is_some() {
                let listed = self.list(prefix, after, self.source())?;
                ends.extend(listed.get(self.view.limits.restore_batch - 1).map(|(part, _)| part.clone()));
                listed.into_iter().for_each(|(part, side)| pairs.entry(part).or_default().source = Some(side));
            } else {
                let current = self.list(prefix, after, self.source())?.into_iter().map(|(part, _)| part).collect();
                let [versions, erased] =
                    [version::TABLE, period::TABLE].map(|it| self.earlier_parts(it, prefix, after));
                for parts in [current, versions?, erased?] {
                    ends.extend(parts.get(self.view.limits.restore_batch - 1).cloned());
                    parts.into_iter().for_each(|part| _ = pairs.entry(part).or_default());
                }
            }
        }
        let end = ends.into_iter().min();
        let complete = pairs.into_iter().take_while(|(part, _)| end.as_ref().is_none_or(|end| part <= end));
        complete.map(|(part, pair)| self.with_version(level, Pair { part, ..pair })).collect()
    }

    /// Like [`Self::pairs`] for a level that is the same on both sides, but reads only the names that have changed.
    pub fn changed_pairs(&self, level: &Level, after: Option<&Bytes>, names: &Names) -> Result<Vec<Pair>, CoreError> {
        let prefix = level.source.as_deref().unwrap_or_default();
        let start = [prefix, after.map_or(&[][..], |after| after)].concat();
        let from = if after.is_some() { Bound::Excluded(&start[..]) } else { Bound::Included(&start[..]) };
        let changed = names.range::<[u8], _>((from, Bound::Unbounded)).take_while(|name| name.starts_with(prefix));
        changed.take(self.view.limits.restore_batch).map(|name| self.pair(level, name.slice(prefix.len()..))).collect()
    }

    /// Reads the source of a change again, because a conversion may have given it other blocks since the plan.
    pub fn reread(&self, side: &Side) -> Result<Side, CoreError> {
        let found = match self.restore.snapshot() {
            Some(snapshot) => {
                let row = row_at(self.view, self.restore.source_id(), &side.name, Some(snapshot))?;
                row.map(|row| Side { name: side.name.clone(), row, place: Place::Side })
            }
            None => match self.version_at(&side.name, self.restore.row.history_ms)? {
                Source::Present(side) => Some(*side),
                Source::Absent | Source::Erased => None,
            },
        };
        let erased = || Error::new(ErrorCode::VersionNotFound, "its version was erased during the restore").into();
        found.ok_or_else(erased)
    }
}
