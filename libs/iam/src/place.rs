//! Where a path leads: to a current entry, into a snapshot or into a trash.

use std::borrow::Cow;
use std::cell::LazyCell;

use ozone_common::limits::KEY_LENGTH_MAX;
use ozone_common::name::split_snapshot;

/// The end of a key that only `*` matches: policies are UTF-8, and no key that a row of `?` describes is this long.
pub const UNNAMED: &[u8] = &[0xff; KEY_LENGTH_MAX + 1];

const TRASH: &[u8] = b".Trash";

/// A key or the prefix of a listing, parsed.
#[derive(PartialEq, Eq, Debug)]
pub struct Place<'p> {
    /// The path without `.snapshot/NAME/`.
    pub path: Cow<'p, [u8]>,
    /// Whether the path leads into a snapshot.
    pub is_in_snapshot: bool,
    /// Whether the path is a directory `.snapshot`, whose entries are the snapshots.
    pub lists_snapshots: bool,
    has_directories: bool,
}

impl<'p> Place<'p> {
    /// Parses a path. A bucket without directories has no trash, and only the bucket itself can have snapshots.
    pub fn parse(path: &'p [u8], has_directories: bool) -> Self {
        let current = Self { path: path.into(), is_in_snapshot: false, lists_snapshots: false, has_directories };
        match split_snapshot(path).filter(|(directory, ..)| has_directories || directory.is_empty()) {
            None => current,
            Some((_, [], _)) => Self { lists_snapshots: true, ..current },
            Some((directory, _, rest)) => {
                Self { path: [directory, rest].concat().into(), is_in_snapshot: true, ..current }
            }
        }
    }

    /// Returns the position in a trash, if the path is inside one. A snapshot can show a trash too.
    pub fn trash(&self) -> Option<TrashPath<'_>> {
        TrashPath::inside(&self.path).filter(|_| self.has_directories)
    }

    /// Returns whether the path is in a snapshot or in a trash, which hold deleted data.
    pub fn is_past(&self) -> bool {
        self.is_in_snapshot || self.lists_snapshots || self.trash().is_some()
    }
}

/// A path of the form `.Trash/USER/CHECKPOINT/TYPED`, or `user/USER/.Trash/CHECKPOINT/TYPED`, which `hdfs://` clients
/// use. It can end anywhere after `.Trash`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TrashPath<'p> {
    /// `.Trash` or `user/USER/.Trash`.
    pub root: &'p [u8],
    /// The user whose trash has the path. `.Trash` itself is no user's.
    pub user: Option<&'p [u8]>,
    /// The part below the checkpoint, which is empty for the checkpoint itself. Clients put the path that the user has
    /// typed there.
    pub typed: Option<&'p [u8]>,
}

impl<'p> TrashPath<'p> {
    /// Parses a path that is a trash or is inside one.
    pub fn parse(path: &'p [u8]) -> Option<Self> {
        let is_slash = |byte: &u8| *byte == b'/';
        if let Some(rest) = path.strip_prefix(b"user/") {
            let mut parts = rest.splitn(4, is_slash);
            let user = parts.next()?;
            parts.next().filter(|name| *name == TRASH)?;
            let root = &path[..b"user/".len() + user.len() + 1 + TRASH.len()];
            return Some(Self { root, user: Some(user), typed: parts.nth(1) });
        }
        let mut parts = path.splitn(4, is_slash);
        let root = parts.next().filter(|name| *name == TRASH)?;
        Some(Self { root, user: parts.next().filter(|user| !user.is_empty()), typed: parts.nth(1) })
    }

    /// Like [`Self::parse`], but not for a path that ends with `.Trash`, which can be a file's.
    pub fn inside(path: &'p [u8]) -> Option<Self> {
        Self::parse(path).filter(|trash| trash.root.len() < path.len())
    }

    /// Returns whether the trash is the bucket's `.Trash`, which the OM fills and empties.
    pub fn is_shared(&self) -> bool {
        self.root == TRASH
    }

    /// Returns whether the path is below a checkpoint, where deleted entries are.
    pub fn is_deleted_entry(&self) -> bool {
        self.typed.is_some_and(|typed| !typed.is_empty())
    }

    /// Returns the user whose trash has the path, unless the entry came from another trash.
    pub fn deleter(&self) -> Option<&'p [u8]> {
        let mut components = self.typed.unwrap_or_default().split(|byte| *byte == b'/');
        self.user.filter(|_| components.all(|component| !component.starts_with(TRASH)))
    }
}

/// Returns whether a path below `directory`, which ends in `/`, can be in a trash.
pub fn may_contain_trash(directory: &[u8]) -> bool {
    let is_home = directory
        .strip_prefix(b"user/")
        .is_some_and(|rest| rest.split(|byte| *byte == b'/').nth(1).is_none_or(<[u8]>::is_empty));
    is_home || TrashPath::parse(directory).is_some()
}

/// The path that an entry in a trash had before it was deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Original {
    /// The recorded path. Without a record, it is the most likely one.
    pub path: Vec<u8>,
    /// `None` if the path is recorded, and otherwise the further paths that the entry may have had.
    pub alternatives: Option<Vec<Vec<u8>>>,
    /// The path of a file. For a directory, one that is or contained the originals of it and all its entries. It is
    /// the root unless the path is recorded.
    pub region: Vec<u8>,
}

impl Original {
    /// Returns the result of `decide` for the path. Most alternatives never existed, so they allow nothing, and count
    /// only if a rule singles them out. A lower `rank` is more restrictive.
    pub fn decide<T, R: Ord>(&self, decide: impl Fn(&[u8]) -> T, rank: impl Fn(&T) -> R) -> T {
        let usual = LazyCell::new(|| rank(&decide(UNNAMED)));
        self.alternatives.iter().flatten().map(|path| decide(path)).fold(decide(&self.path), |worst, other| {
            if rank(&other) < rank(&worst) && rank(&other) < *usual { other } else { worst }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_current_entries_from_the_past() {
        // The columns are the path outside the snapshot, and whether it is past without and with directories.
        for (path, outside, is_past) in [
            ("a/b", "a/b", [false, false]),
            (".Trash", ".Trash", [false, false]),
            ("user/u/a", "user/u/a", [false, false]),
            ("a/.Trash/b", "a/.Trash/b", [false, false]),
            (".snapshot/", ".snapshot/", [true, true]),
            (".snapshot/s/b", "b", [true, true]),
            ("a/.snapshot/s/b", "a/b", [false, true]),
            (".Trash/", ".Trash/", [false, true]),
            ("user/u/.Trash/Current/a", "user/u/.Trash/Current/a", [false, true]),
        ] {
            assert_eq!(Place::parse(path.as_bytes(), true).path, outside.as_bytes(), "{path}");
            assert_eq!([false, true].map(|it| Place::parse(path.as_bytes(), it).is_past()), is_past, "{path}");
        }
    }

    #[test]
    fn parses_both_trashes() {
        for (path, expected) in [
            (".Trash/", Some((".Trash", None, None))),
            (".Trash/al/Current", Some((".Trash", Some("al"), None))),
            (".Trash/al/Current/a/b", Some((".Trash", Some("al"), Some("a/b")))),
            ("user/al/.Trash", Some(("user/al/.Trash", Some("al"), None))),
            ("user/al/.Trash/261217123045/", Some(("user/al/.Trash", Some("al"), Some("")))),
            ("user/al/.Trash/Current/a/b", Some(("user/al/.Trash", Some("al"), Some("a/b")))),
            ("user/al/work/Current/a", None),
            ("users/al/.Trash/Current/a", None),
            (".Trashes/al/Current/a", None),
        ] {
            let expected = expected.map(|(root, user, typed): (&str, Option<&str>, Option<&str>)| TrashPath {
                root: root.as_bytes(),
                user: user.map(str::as_bytes),
                typed: typed.map(str::as_bytes),
            });
            assert_eq!(TrashPath::parse(path.as_bytes()), expected, "{path}");
        }
    }

    #[test]
    fn finds_the_directories_that_can_contain_trash() {
        for directory in [".Trash/", ".Trash/u/Current/a/", "user/", "user/u/", "user/u/.Trash/Current/"] {
            assert!(may_contain_trash(directory.as_bytes()), "{directory}");
        }
        for directory in ["a/", "a/.Trash/", "users/", "user/u/data/"] {
            assert!(!may_contain_trash(directory.as_bytes()), "{directory}");
        }
    }
}
