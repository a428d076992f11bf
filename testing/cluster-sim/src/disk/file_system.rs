//! The directories, files and journal of one device. Paths are relative to its mount point.
//!
//! Each change to directories is an atomic transaction, which stays in the journal until it is durable. A power loss
//! undoes some of the journal's transactions. It keeps a transaction only with the earlier ones that it depends on.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ozone_sim_os::Process;
use rustix::io::Errno;

use super::ActiveDamage;
use super::contents::Contents;
use crate::random::Random;

/// LIMIT: the number of transactions in the journal. Older ones become durable without a sync.
const JOURNAL_MAX: usize = 128;

pub(super) type Inode = u64;
const ROOT: Inode = 0;

/// The process that has a file open or locked, or `None` outside a simulation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Owner(Option<Process>);

impl Owner {
    pub fn current() -> Self {
        Self(ozone_sim_os::is_running().then(Process::current))
    }

    pub fn is_alive(self) -> bool {
        self.0.is_none_or(Process::is_alive)
    }
}

#[derive(Clone, Default)]
pub(super) struct File {
    pub contents: Contents,
    links: u32,
    pub opened_by: Vec<Owner>,
    pub locked_by: Option<Owner>,
    /// Bit rot in the contents, which the file shares with its copies in images.
    pub rot: Option<Arc<ActiveDamage>>,
}

impl File {
    fn is_open(&self) -> bool {
        self.opened_by.iter().any(|owner| owner.is_alive())
    }
}

/// A change to one directory entry.
#[derive(Clone)]
struct Change {
    directory: Inode,
    name: String,
    old: Option<Inode>,
}

#[derive(Clone)]
struct Transaction {
    sequence: u64,
    changes: Vec<Change>,
}

impl Transaction {
    /// Returns whether `self` changes the same entry as `earlier`, or removes a directory that it changed.
    fn depends_on(&self, earlier: &Self) -> bool {
        let conflicts = |a: &Change, b: &Change| {
            (a.directory == b.directory && a.name == b.name) || (self.changes.len() == 1 && a.old == Some(b.directory))
        };
        self.changes.iter().any(|a| earlier.changes.iter().any(|b| conflicts(a, b)))
    }
}

#[derive(Clone)]
pub(super) struct FileSystem {
    directories: BTreeMap<Inode, BTreeMap<String, Inode>>,
    files: BTreeMap<Inode, File>,
    /// The files without a name. They are kept while they are open, or while a power loss can bring a name back.
    unlinked: BTreeSet<Inode>,
    /// The space of the files that have a name, in bytes.
    linked_bytes: u64,
    journal: Vec<Transaction>,
    /// The last inode or sequence number that was assigned.
    counter: u64,
}

impl FileSystem {
    pub fn new() -> Self {
        Self {
            directories: BTreeMap::from([(ROOT, BTreeMap::new())]),
            files: BTreeMap::new(),
            unlinked: BTreeSet::new(),
            linked_bytes: 0,
            journal: Vec::new(),
            counter: ROOT,
        }
    }

    /// Returns the space in use, including that of removed files that are still open.
    pub fn used(&self) -> u64 {
        self.linked_bytes + self.unlinked_bytes()
    }

    /// Returns the space of removed files that are still open.
    pub fn unlinked_bytes(&self) -> u64 {
        let open = self.unlinked.iter().map(|inode| &self.files[inode]).filter(|file| file.is_open());
        open.map(|file| file.contents.allocated()).sum()
    }

    pub fn resolve(&self, path: &Path) -> io::Result<Inode> {
        path.iter().try_fold(ROOT, |inode, name| {
            let entries = self.directories.get(&inode).ok_or(Errno::NOTDIR)?;
            Ok(*entries.get(&*name.to_string_lossy()).ok_or(Errno::NOENT)?)
        })
    }

    /// Returns the directory entry of `path`, which need not exist.
    fn entry(&self, path: &Path) -> io::Result<Change> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Err(Errno::BUSY.into()) };
        let (directory, name) = (self.resolve(parent)?, name.to_string_lossy().into_owned());
        let old = self.directories.get(&directory).ok_or(Errno::NOTDIR)?.get(&name).copied();
        Ok(Change { directory, name, old })
    }

    pub fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        Ok(self.directories.get(&self.resolve(path)?).ok_or(Errno::NOTDIR)?.keys().cloned().collect())
    }

    /// Returns the paths and inodes of all files and directories.
    fn walk(&self) -> Vec<(PathBuf, Inode)> {
        let mut found = vec![(PathBuf::new(), ROOT)];
        let mut next = 0;
        while let Some((path, inode)) = found.get(next).cloned() {
            let entries = self.directories.get(&inode).into_iter().flatten();
            found.extend(entries.map(|(name, child)| (path.join(name), *child)));
            next += 1;
        }
        found
    }

    /// Returns the paths of all files.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.walk().into_iter().filter(|(_, inode)| self.files.contains_key(inode)).map(|(path, _)| path).collect()
    }

    /// Calls `change` on a file, and accounts for its space.
    pub fn with_file<T>(&mut self, inode: Inode, change: impl FnOnce(&mut File) -> T) -> io::Result<T> {
        let file = self.files.get_mut(&inode).ok_or(Errno::ISDIR)?;
        let linked_bytes = |file: &File| if file.links > 0 { file.contents.allocated() } else { 0 };
        self.linked_bytes -= linked_bytes(file);
        let result = change(file);
        self.linked_bytes += linked_bytes(file);
        Ok(result)
    }

    /// Creates a directory, unless the name exists.
    pub fn create_directory(&mut self, path: &Path) -> io::Result<()> {
        let entry = self.entry(path)?;
        if entry.old.is_none() {
            self.counter += 1;
            self.directories.insert(self.counter, BTreeMap::new());
            self.commit(vec![(entry, Some(self.counter))]);
        }
        Ok(())
    }

    /// Creates a file, unless the name exists.
    pub fn create_file(&mut self, path: &Path) -> io::Result<()> {
        let entry = self.entry(path)?;
        if entry.old.is_none() {
            self.counter += 1;
            self.files.insert(self.counter, File::default());
            self.commit(vec![(entry, Some(self.counter))]);
        }
        Ok(())
    }

    pub fn link(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let (inode, entry) = (self.resolve(from)?, self.entry(to)?);
        if entry.old.is_some() {
            return Err(Errno::EXIST.into());
        }
        if !self.files.contains_key(&inode) {
            return Err(Errno::PERM.into());
        }
        self.commit(vec![(entry, Some(inode))]);
        Ok(())
    }

    pub fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let (source, target) = (self.entry(from)?, self.entry(to)?);
        let inode = source.old.ok_or(Errno::NOENT)?;
        if target.old == Some(inode) {
            return Ok(());
        }
        if to.starts_with(from) {
            return Err(Errno::INVAL.into());
        }
        match (self.directories.contains_key(&inode), target.old.map(|old| self.directories.get(&old))) {
            (true, Some(None)) => return Err(Errno::NOTDIR.into()),
            (true, Some(Some(entries))) if !entries.is_empty() => return Err(Errno::NOTEMPTY.into()),
            (false, Some(Some(_))) => return Err(Errno::ISDIR.into()),
            _ => self.commit(vec![(target, Some(inode)), (source, None)]),
        }
        Ok(())
    }

    pub fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        let entry = self.entry(path)?;
        if !self.files.contains_key(&entry.old.ok_or(Errno::NOENT)?) {
            return Err(Errno::ISDIR.into());
        }
        self.commit(vec![(entry, None)]);
        Ok(())
    }

    pub fn remove_directory(&mut self, path: &Path) -> io::Result<()> {
        if !self.list(path)?.is_empty() {
            return Err(Errno::NOTEMPTY.into());
        }
        self.commit(vec![(self.entry(path)?, None)]);
        Ok(())
    }

    fn commit(&mut self, changes: Vec<(Change, Option<Inode>)>) {
        for (change, new) in &changes {
            self.set_entry(change, *new);
        }
        self.counter += 1;
        let changes = changes.into_iter().map(|(change, _)| change).collect();
        self.journal.push(Transaction { sequence: self.counter, changes });
        if self.journal.len() > JOURNAL_MAX {
            self.journal.remove(0);
        }
    }

    fn set_entry(&mut self, entry: &Change, new: Option<Inode>) {
        let entries = self.directories.entry(entry.directory).or_default();
        let old = match new {
            Some(inode) => entries.insert(entry.name.clone(), inode),
            None => entries.remove(&entry.name),
        };
        for (inode, difference) in [(new, 1), (old, -1)] {
            let Some((inode, file)) = inode.and_then(|inode| Some((inode, self.files.get_mut(&inode)?))) else {
                continue;
            };
            let was_linked = file.links > 0;
            file.links = file.links.saturating_add_signed(difference);
            if file.links == 0 {
                self.linked_bytes -= file.contents.allocated();
                self.unlinked.insert(inode);
            } else if !was_linked {
                self.linked_bytes += file.contents.allocated();
                self.unlinked.remove(&inode);
            }
        }
    }

    /// Returns the sequence number up to which a sync that starts now is effective.
    pub fn journal_end(&self) -> u64 {
        self.counter
    }

    pub fn sync_directory(&mut self, directory: Inode, journal_end: u64) {
        self.make_durable(|transaction| {
            transaction.sequence <= journal_end && transaction.changes.iter().any(|c| c.directory == directory)
        });
    }

    /// Removes the chosen transactions from the journal, with those that they depend on.
    fn make_durable(&mut self, is_chosen: impl Fn(&Transaction) -> bool) {
        let mut durable: Vec<Transaction> = Vec::new();
        for transaction in std::mem::take(&mut self.journal).into_iter().rev() {
            if is_chosen(&transaction) || durable.iter().any(|later| later.depends_on(&transaction)) {
                durable.push(transaction);
            } else {
                self.journal.push(transaction);
            }
        }
        self.journal.reverse();
        let can_return = |inode: &Inode| self.journal.iter().flat_map(|t| &t.changes).any(|c| c.old == Some(*inode));
        let is_garbage = |inode: &&Inode| !can_return(inode) && !self.files[*inode].is_open();
        for inode in self.unlinked.iter().filter(is_garbage).copied().collect::<Vec<_>>() {
            self.unlinked.remove(&inode);
            self.files.remove(&inode);
        }
    }

    pub fn power_loss(&mut self, random: &Random) {
        // ext4 and XFS keep a prefix of the journal. POSIX allows any subset.
        let last_kept = random.pick(&self.journal).map_or(0, |transaction| transaction.sequence);
        match random.below(4) {
            0 => {}
            1 => self.make_durable(|_| random.chance(0.5)),
            _ => self.make_durable(|transaction| transaction.sequence <= last_kept),
        }
        for transaction in std::mem::take(&mut self.journal).into_iter().rev() {
            for change in transaction.changes.iter().rev() {
                self.set_entry(change, change.old);
            }
        }
        self.files.values_mut().for_each(|file| file.contents.power_loss(random));
        self.remount();
    }

    /// Closes all files, and frees the files and directories that have no path.
    pub fn remount(&mut self) {
        let mut links: BTreeMap<Inode, u32> = BTreeMap::new();
        for (_, inode) in self.walk() {
            *links.entry(inode).or_default() += 1;
        }
        self.directories.retain(|inode, _| links.contains_key(inode));
        self.files.retain(|inode, file| {
            (file.links, file.opened_by, file.locked_by) = (links.get(inode).copied().unwrap_or(0), Vec::new(), None);
            file.links > 0
        });
        self.journal.clear();
        self.unlinked.clear();
        self.linked_bytes = self.files.values().map(|file| file.contents.allocated()).sum();
    }

    /// Makes everything durable that reads return.
    pub fn sync_all(&mut self) {
        self.make_durable(|_| true);
        for file in self.files.values_mut() {
            file.contents.finish_sync(file.contents.begin_sync());
        }
    }
}
