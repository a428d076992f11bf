//! The reference model of a directory tree: two maps from paths to entries, with usage computed by counting.

use std::collections::BTreeMap;

use ozone_common::ErrorCode;

use super::operation::{Entry, Extent, Quota, Usage, is_within, join, parent};

/// The error codes with which the filesystem may refuse a call.
pub type Refusal = &'static [ErrorCode];

const NOT_FOUND: Refusal = &[ErrorCode::KeyNotFound];
const NO_PARENT: Refusal = &[ErrorCode::DirectoryNotFound];
const EXISTS: Refusal = &[ErrorCode::KeyAlreadyExists];
const NOT_EMPTY: Refusal = &[ErrorCode::DirectoryNotEmpty];
/// The second code applies if an ancestor of the open file was deleted.
const LEASE_ENDED: Refusal = &[ErrorCode::LeaseEnded, ErrorCode::KeyNotFound];
const OVER_QUOTA: Refusal = &[ErrorCode::QuotaExceeded, ErrorCode::NameQuotaExceeded];

/// The number of times that a byte counts toward a space quota. Plans set such quotas only if this is exact.
pub const REPLICAS: u64 = 3;

/// The synced data of a file, and its lease.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct File {
    pub data: Vec<Extent>,
    /// 0 if the file is closed.
    pub lease: u64,
}

impl File {
    pub fn length(&self) -> u64 {
        self.data.iter().map(|extent| extent.length).sum()
    }

    pub fn truncate(&mut self, mut length: u64) {
        self.data.retain_mut(|extent| {
            extent.length = extent.length.min(length);
            length -= extent.length;
            extent.length != 0
        });
    }

    /// Returns whether the file has `bytes` at `offset`.
    pub fn contains(&self, mut offset: u64, mut bytes: &[u8], pool: &[u8]) -> bool {
        for extent in &self.data {
            let skipped = offset.min(extent.length);
            offset -= skipped;
            let expected = &pool[(extent.offset + skipped) as usize..(extent.offset + extent.length) as usize];
            let (compared, rest) = bytes.split_at(expected.len().min(bytes.len()));
            if !expected.starts_with(compared) {
                return false;
            }
            bytes = rest;
        }
        bytes.is_empty()
    }
}

/// The properties of a directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Directory {
    pub quota: Quota,
    /// One bit for each user that has an ACL entry.
    pub acl: u8,
}

/// A tree. A method that returns a [`Refusal`] may leave it partly changed, so callers work on a copy.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Tree {
    /// Includes the root.
    pub directories: BTreeMap<String, Directory>,
    pub files: BTreeMap<String, File>,
}

impl Default for Tree {
    fn default() -> Self {
        Self { directories: BTreeMap::from([(String::new(), Directory::default())]), files: BTreeMap::new() }
    }
}

impl Tree {
    pub fn directory(&mut self, path: &str) -> Result<&mut Directory, Refusal> {
        self.directories.get_mut(path).ok_or(NOT_FOUND)
    }

    pub fn file(&mut self, path: &str) -> Result<&mut File, Refusal> {
        self.files.get_mut(path).ok_or(NOT_FOUND)
    }

    pub fn leased_file(&mut self, lease: u64) -> Result<&mut File, Refusal> {
        self.files.values_mut().find(|file| file.lease == lease).ok_or(LEASE_ENDED)
    }

    pub fn closed_file(&mut self, path: &str) -> Result<&mut File, Refusal> {
        match self.file(path)? {
            file if file.lease == 0 => Ok(file),
            _ => Err(&[ErrorCode::LeaseHeld]),
        }
    }

    fn exists(&self, path: &str) -> bool {
        self.files.contains_key(path) || self.directories.contains_key(path)
    }

    fn has_children(&self, path: &str) -> bool {
        self.files.keys().chain(self.directories.keys()).any(|other| other != path && is_within(other, path))
    }

    /// Returns whether the ACL of a directory or of one of its ancestors keeps `user` out.
    pub fn denies(&self, path: &str, user: u8) -> bool {
        self.directories.iter().any(|(top, directory)| is_within(path, top) && directory.acl & (1 << user) != 0)
    }

    pub fn usage(&self, top: &str) -> Usage {
        let files = || self.files.iter().filter(|(path, _)| is_within(path, top));
        Usage {
            files: files().count() as u64,
            directories: self.directories.keys().filter(|path| is_within(path, top)).count() as u64,
            length: files().map(|(_, file)| file.length()).sum(),
        }
    }

    /// Returns all files, sorted by path.
    pub fn file_entries(&self) -> impl Iterator<Item = Entry> {
        self.files.iter().map(|(path, file)| Entry {
            path: path.clone(),
            is_directory: false,
            length: file.length(),
            lease: file.lease,
        })
    }

    /// Returns the children of a directory, sorted by path.
    pub fn children(&self, directory: &str) -> Result<Vec<Entry>, Refusal> {
        self.directories.get(directory).ok_or(NOT_FOUND)?;
        let directories =
            self.directories.keys().map(|path| Entry { path: path.clone(), is_directory: true, length: 0, lease: 0 });
        let is_child = |entry: &Entry| !entry.path.is_empty() && parent(&entry.path) == directory;
        let mut entries: Vec<_> = directories.chain(self.file_entries()).filter(is_child).collect();
        entries.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(entries)
    }

    fn prepare_parent(&mut self, path: &str, creates_parents: bool) -> Result<(), Refusal> {
        match self.directories.contains_key(parent(path)) {
            true => Ok(()),
            false if creates_parents => self.make_directory(parent(path), true),
            false => Err(NO_PARENT),
        }
    }

    pub fn make_directory(&mut self, path: &str, creates_parents: bool) -> Result<(), Refusal> {
        self.prepare_parent(path, creates_parents)?;
        self.directories.entry(path.to_owned()).or_default();
        Ok(())
    }

    pub fn create(&mut self, path: &str, file: File, overwrite: bool, creates_parents: bool) -> Result<(), Refusal> {
        self.prepare_parent(path, creates_parents)?;
        match self.files.insert(path.to_owned(), file) {
            Some(_) if !overwrite => Err(EXISTS),
            _ => Ok(()),
        }
    }

    pub fn delete(&mut self, top: &str, recursive: bool) -> Result<(), Refusal> {
        if !self.exists(top) {
            return Err(NOT_FOUND);
        }
        if !recursive && self.has_children(top) {
            return Err(NOT_EMPTY);
        }
        self.files.retain(|path, _| !is_within(path, top));
        self.directories.retain(|path, _| !is_within(path, top));
        Ok(())
    }

    pub fn rename(&mut self, from: &str, to: &str, replace: bool) -> Result<(), Refusal> {
        if !self.exists(from) {
            return Err(NOT_FOUND);
        }
        self.prepare_parent(to, false)?;
        if from == to {
            return Ok(());
        }
        if is_within(to, from) {
            return Err(&[ErrorCode::InvalidArgument]);
        }
        if self.exists(to) {
            if !replace {
                return Err(EXISTS);
            }
            self.delete(to, false)?;
        }
        move_entries(&mut self.files, from, to);
        move_entries(&mut self.directories, from, to);
        Ok(())
    }

    /// Refuses a change that raises the usage of a directory above its quota. A directory that the change moved to
    /// `moved_to` took its usage along, and is exempt.
    pub fn check_quotas(&self, before: &Self, moved_to: Option<&str>) -> Result<(), Refusal> {
        let is_moved = |path: &str| moved_to.is_some_and(|top| is_within(path, top));
        let exceeds = |quota: u64, old: u64, new: u64| quota != 0 && new > old && new > quota;
        for (path, Directory { quota, .. }) in &self.directories {
            if *quota == Quota::default() || is_moved(path) {
                continue;
            }
            let (old, new) = (before.usage(path), self.usage(path));
            if exceeds(quota.names, old.files + old.directories, new.files + new.directories)
                || exceeds(quota.bytes, old.length * REPLICAS, new.length * REPLICAS)
            {
                return Err(OVER_QUOTA);
            }
        }
        Ok(())
    }

    /// Returns the tree as a snapshot records it, without leases and quotas.
    pub fn snapshot(&self) -> Self {
        let mut copy = self.clone();
        copy.files.values_mut().for_each(|file| file.lease = 0);
        copy.directories.values_mut().for_each(|directory| directory.quota = Quota::default());
        copy
    }
}

fn move_entries<T>(entries: &mut BTreeMap<String, T>, from: &str, to: &str) {
    let moved = |path: String| match is_within(&path, from) {
        true => join(to, path[from.len()..].trim_start_matches('/')),
        false => path,
    };
    *entries = std::mem::take(entries).into_iter().map(|(path, entry)| (moved(path), entry)).collect();
}
