//! Decides which entries a restore moves back, instead of creating them anew and deleting them elsewhere.
//!
//! An entry is moved if both of its places are in the restored path, its old name is vacant, and its old directory
//! will be at its old path by then. The decision depends only on the two sides, so it is the same at either place and
//! in every pass. Moves are made from the top down, so none moves a directory into itself.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_common::id::DirectoryId;

use super::sides::{Place, Side, Sides};
use super::without_slash;
use crate::core::CoreError;
use crate::core::snapshots::diff::CURRENT;
use crate::core::snapshots::history::row_at;
use crate::core::snapshots::moves::{Interval, Moves};
use crate::tables::key::{self, KeyRow};
use crate::tables::{past, split_u64};

/// The restored path, which is the same directory or prefix on both sides.
pub(super) enum Within {
    Directory(DirectoryId),
    Prefix(Bytes),
}

/// The place from which an entry is moved back.
pub(super) struct Origin {
    pub side: Side,
    /// Its path below the restored one.
    pub path: Vec<u8>,
    /// The directories in that path, innermost first.
    pub ancestors: Vec<DirectoryId>,
}

pub(super) struct MovesBack<'a> {
    sides: Sides<'a>,
    within: Within,
    /// The restored path.
    top: &'a [u8],
    interval: Interval,
    /// The results of [`Self::is_kept`].
    kept: BTreeMap<DirectoryId, bool>,
}

fn parent_of(name: &[u8]) -> Result<DirectoryId, CoreError> {
    Ok(DirectoryId(split_u64(key::TABLE, name)?.0))
}

impl<'a> MovesBack<'a> {
    pub fn new(sides: Sides<'a>, within: Within, top: &'a [u8]) -> Self {
        let restore = sides.restore;
        let to = restore.before.unwrap_or(CURRENT);
        let interval = Interval { bucket: restore.bucket_id(), from: restore.row.snapshot, to };
        Self { sides, within, top, interval, kept: BTreeMap::new() }
    }

    /// Finds the file or directory of `row` at one end of the interval, unless it has never been renamed.
    fn find(&self, row: &KeyRow, sequence: u64) -> Result<Option<Side>, CoreError> {
        let Sides { view, restore, .. } = self.sides;
        let bucket = self.interval.bucket;
        let name = match row.directory_id() {
            Some(directory) => past::directory_at(view, bucket, directory, sequence)?,
            None if restore.row.is_indexed => Moves::new(view, self.interval, true).name_at(row.inode(), sequence)?,
            None => None,
        };
        let Some(name) = name else { return Ok(None) };
        let found = row_at(view, bucket, &name, Some(sequence))?.filter(|found| found.inode() == row.inode());
        Ok(found.map(|row| Side { name, row, place: Place::Side }))
    }

    /// Like [`Self::origin`], if the entry's old directory is kept.
    fn origin_if_kept(&self, source: &Side) -> Result<Option<Origin>, CoreError> {
        let Sides { view, restore, .. } = self.sides;
        let Interval { bucket, to, .. } = self.interval;
        let Some(side) = self.find(&source.row, to)? else { return Ok(None) };
        let old_name = if restore.has_directories() { without_slash(&source.name) } else { &source.name };
        if self.sides.entry(old_name, self.sides.before())?.is_some() {
            return Ok(None);
        }
        let top = match &self.within {
            Within::Directory(top) => *top,
            Within::Prefix(prefix) => {
                let path = side.name.strip_prefix(&prefix[..]).filter(|_| source.name.starts_with(prefix));
                return Ok(path.map(<[u8]>::to_vec).map(|path| Origin { side, path, ancestors: Vec::new() }));
            }
        };
        // Each directory above the entry, with the length of the path below it.
        let (mut ancestors, mut directories) = (Vec::new(), Vec::new());
        let (parent, part) = split_u64(key::TABLE, &side.name)?;
        let (mut parent, mut path) = (DirectoryId(parent), part.to_vec());
        while parent != top {
            let Some(name) = past::directory_at(view, bucket, parent, to)? else { return Ok(None) };
            let Some(row) = row_at(view, bucket, &name, restore.before)? else { return Ok(None) };
            ancestors.push(parent);
            directories.push((row, path.len()));
            let (next, part) = split_u64(key::TABLE, &name)?;
            path = [part, &path].concat();
            parent = DirectoryId(next);
        }
        let top = without_slash(self.top);
        let whole = [top, if top.is_empty() { b"" } else { b"/" }, &path].concat();
        let is_listable = |(row, below): &(KeyRow, usize)| {
            self.sides.before().require_listable(row, &whole[..whole.len() - below]).is_ok()
        };
        Ok(directories.iter().all(is_listable).then_some(Origin { side, path, ancestors }))
    }

    /// Returns whether a directory of the source is in the restored path, and is at its old path after the moves.
    fn is_kept(&mut self, directory: DirectoryId) -> Result<bool, CoreError> {
        let Within::Directory(top) = self.within else { return Ok(true) };
        let view = self.sides.view;
        let Interval { bucket, from, to } = self.interval;
        let mut visited = Vec::new();
        let mut current = directory;
        let is_kept = loop {
            if let Some(known) = (current == top).then_some(true).or_else(|| self.kept.get(&current).copied()) {
                break known;
            }
            visited.push(current);
            let Some(name) = past::directory_at(view, bucket, current, from)? else { break false };
            if past::directory_at(view, bucket, current, to)?.as_ref() != Some(&name) {
                let Some(row) = row_at(view, bucket, &name, Some(from))? else { break false };
                if self.origin_if_kept(&Side { name: name.clone(), row, place: Place::Side })?.is_none() {
                    break false;
                }
            }
            current = parent_of(&name)?;
        };
        self.kept.extend(visited.into_iter().map(|directory| (directory, is_kept)));
        Ok(is_kept)
    }

    /// Returns the place from which an entry of the source is moved back, if it is.
    pub fn origin(&mut self, source: &Side) -> Result<Option<Origin>, CoreError> {
        let parent = if self.sides.restore.has_directories() { parent_of(&source.name)? } else { DirectoryId::ROOT };
        if self.is_kept(parent)? { self.origin_if_kept(source) } else { Ok(None) }
    }

    /// Returns the directories whose usage loses an entry that leaves the `ancestors` of its [`Origin`]. If one of
    /// those is moved back, its usage takes the entry to the directories that are above it in the source.
    pub fn left_by(&mut self, ancestors: Vec<DirectoryId>) -> Result<Vec<DirectoryId>, CoreError> {
        let Within::Directory(top) = self.within else { return Ok(ancestors) };
        let Interval { bucket, from, .. } = self.interval;
        let mut left = Vec::new();
        for mut directory in ancestors {
            if self.is_kept(directory)? {
                while directory != top
                    && let Some(name) = past::directory_at(self.sides.view, bucket, directory, from)?
                {
                    left.push(directory);
                    directory = parent_of(&name)?;
                }
                break;
            }
            left.push(directory);
        }
        Ok(left)
    }

    /// Returns the name that an entry of the bucket has in the source, if it was renamed since.
    pub fn former_name(&self, before: &Side) -> Result<Option<Bytes>, CoreError> {
        Ok(self.find(&before.row, self.interval.from)?.map(|source| source.name).filter(|name| *name != before.name))
    }

    /// Returns whether an entry of the bucket is moved back to another name.
    pub fn leaves(&mut self, before: &Side) -> Result<bool, CoreError> {
        let Some(source) = self.find(&before.row, self.interval.from)? else { return Ok(false) };
        Ok(source.name != before.name && self.origin(&source)?.is_some())
    }
}
