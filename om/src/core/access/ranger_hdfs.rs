//! The checks of Ranger's HDFS plugin, which precede the modes in a bucket that is bound to an `hdfs` service.
//!
//! ```text
//!   a policy denies ──────▶ denied
//!   a policy allows ──────▶ allowed, whatever the modes of the entry and of its ancestors
//!   no policy decides ────▶ the modes decide, including those of all ancestors
//! ```
//! Traversal itself fails only on a deny. Ownership and the sticky bit bind as they do without Ranger.

use std::borrow::Cow;
use std::collections::BTreeMap;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::{Error, ErrorCode};
use ozone_iam::TrashPath;
use ozone_ranger::{Access, Outcome};

use super::Permissions;
use super::mode::{EXECUTE, READ, WRITE, access_name};
use super::ranger::{Answer, Ranger};
use super::resolve::Resolved;
use crate::core::directories::original::is_home_of;
use crate::core::{CoreError, NamespaceView};
use crate::tables::key::KeyRow;
use crate::tables::usage;

/// The number of components in `user/USER/.Trash`.
const TRASH_DEPTH_MAX: usize = 3;

/// Returns the path of an entry as [`Ranger`] takes it, from one that may have or lack slashes at its ends.
fn relative(path: &[u8], row: &KeyRow) -> Vec<u8> {
    let path = path.strip_prefix(b"/").unwrap_or(path);
    let path = path.strip_suffix(b"/").unwrap_or(path);
    [path, if row.is_directory() && !path.is_empty() { b"/" } else { b"" }].concat()
}

/// The state of a listing or a walk.
#[derive(Default)]
pub(super) struct Barriers {
    /// Whether the entries in a directory are barred, for the directories at which that changes.
    changes: BTreeMap<Vec<u8>, bool>,
    /// Whether the walk is in a snapshot, although it has the live paths. No trash is open there.
    is_in_snapshot: bool,
}

impl Barriers {
    pub(super) const fn new(is_in_snapshot: bool) -> Self {
        Self { changes: BTreeMap::new(), is_in_snapshot }
    }

    fn above(&self, path: &[u8]) -> Option<bool> {
        let ends = (0..path.len().saturating_sub(1)).rev().filter(|end| path[*end] == b'/');
        ends.into_iter().find_map(|end| self.changes.get(&path[..=end]).copied())
    }
}

impl<'a> Permissions<'a> {
    /// Returns whether `directory` is the caller's trash, and a policy opens it to her. The directories above it then do
    /// not bar it, so that she keeps the entries that only modes have given her.
    pub(super) fn is_open_trash(&self, directory: &[u8]) -> bool {
        let (Some(ranger), user) = (&self.ranger, &self.caller.user) else { return false };
        let directory = directory.strip_prefix(b"/").unwrap_or(directory);
        let directory = directory.strip_suffix(b"/").unwrap_or(directory);
        let top = TrashPath::parse(directory).filter(|trash| match trash.user {
            Some(home) if trash.is_shared() => directory.len() == trash.root.len() + 1 + home.len(),
            _ => directory == trash.root,
        });
        top.and_then(|trash| trash.user).is_some_and(|home| is_home_of(self.caller, home))
            && ranger.ask(&[directory, b"/"].concat(), user, Access::Read).outcome == Outcome::Allowed
    }

    /// Returns whether the entry `row` is barred, and whether the entries in it are. `is_barred` applies to its siblings.
    pub(super) fn pass(&self, is_barred: bool, row: &KeyRow, is_open_trash: impl FnOnce() -> bool) -> (bool, bool) {
        if self.ranger.is_none() || !row.is_directory() {
            return (is_barred, is_barred);
        }
        let is_barred = is_barred && !is_open_trash();
        (is_barred, is_barred || !self.attributes_allow(row, EXECUTE))
    }

    /// Returns these permissions for entries that are barred or not.
    pub(super) fn barred(&self, is_barred: bool) -> Cow<'_, Self> {
        if is_barred == self.is_barred { Cow::Borrowed(self) } else { Cow::Owned(Self { is_barred, ..self.clone() }) }
    }

    /// Like [`Self::pass`], for the entry of a path, which need not exist.
    pub(super) fn pass_to(&self, resolved: &Resolved<'_>) -> (bool, bool) {
        let is_open_trash = |depth| self.is_open_trash(resolved.display(depth).as_bytes());
        let is_barred = resolved.ancestors.iter().enumerate().fold(false, |is_barred, (depth, directory)| {
            self.pass(is_barred, &directory.row, || is_open_trash(depth)).1
        });
        if let Some(row) = &resolved.entry {
            return self.pass(is_barred, row, || is_open_trash(resolved.depth()));
        }
        // The request may create the trash.
        let is_barred =
            is_barred && !(resolved.ancestors.len()..=resolved.depth().min(TRASH_DEPTH_MAX)).any(is_open_trash);
        (is_barred, is_barred)
    }

    /// Returns the permissions that apply to the entry of a path.
    pub(super) fn at(&self, resolved: &Resolved<'_>) -> Cow<'_, Self> {
        self.barred(self.pass_to(resolved).0)
    }

    /// Asks about each of the permission bits `wanted`. Beside another one, execute need only not be denied.
    fn ask(&self, ranger: &Ranger<'a>, row: &KeyRow, wanted: u32, path: &[u8]) -> Answer<'a> {
        let ask = |access| ranger.ask(path, self.owner(row), access);
        let others = [(READ, Access::Read), (WRITE, Access::Write)].into_iter().filter(|(bit, _)| wanted & bit != 0);
        match others.map(|(_, access)| ask(access)).reduce(Answer::and) {
            Some(answer) if wanted & EXECUTE != 0 => answer.unless_denied(ask(Access::Execute)),
            Some(answer) => answer,
            None => ask(Access::Execute),
        }
    }

    /// Returns whether the caller has the permissions `wanted` on the entry at `path`, and records nothing.
    pub(super) fn allows(&self, row: &KeyRow, wanted: u32, path: &[u8]) -> bool {
        match self.ranger.as_ref().map(|ranger| self.ask(ranger, row, wanted, &relative(path, row)).outcome) {
            Some(Outcome::Allowed) => true,
            Some(Outcome::Denied) => false,
            Some(Outcome::Undetermined) | None => self.modes_allow(row, wanted),
        }
    }

    /// Like [`Self::allows`], for the entries of a walk, which must include the directories above them.
    pub(super) fn allows_in_walk(&self, barriers: &mut Barriers, row: &KeyRow, wanted: u32, path: &[u8]) -> bool {
        let Some(ranger) = &self.ranger else { return self.modes_allow(row, wanted) };
        let above = barriers.above(path).unwrap_or(self.is_barred);
        let (is_barred, inside) = self.pass(above, row, || !barriers.is_in_snapshot && self.is_open_trash(path));
        if inside != above {
            barriers.changes.insert(path.to_vec(), inside);
        }
        match self.ask(ranger, row, wanted, path).outcome {
            Outcome::Undetermined => !is_barred && self.attributes_allow(row, wanted),
            outcome => outcome == Outcome::Allowed,
        }
    }

    /// Checks the permissions `wanted` on the entry at `path`. `by_modes` decides unless a policy does.
    pub(super) fn decide(
        &self,
        (row, wanted): (&KeyRow, u32),
        path: impl Fn() -> String,
        by_modes: impl FnOnce() -> Result<(), CoreError>,
    ) -> Result<(), CoreError> {
        let Some(ranger) = &self.ranger else { return by_modes() };
        let name = relative(path().as_bytes(), row);
        let answer = self.ask(ranger, row, wanted, &name);
        let result = match answer.outcome {
            Outcome::Allowed => Ok(()),
            Outcome::Undetermined if self.has_modes() => by_modes(),
            Outcome::Undetermined | Outcome::Denied => Err(self.ranger_denial(ranger, &answer, wanted, &path())),
        };
        ranger.record(&name, self.owner(row), &answer, result.is_ok());
        result
    }

    fn ranger_denial(&self, ranger: &Ranger<'_>, answer: &Answer<'_>, wanted: u32, path: &str) -> CoreError {
        let (user, access, reason) = (&self.caller.user, access_name(wanted), ranger.reason(answer));
        let text = format!("Permission denied: user={user}, access={access}, inode=\"{path}\" ({reason})");
        Error::new(ErrorCode::PermissionDenied, text).into()
    }

    /// Checks that no policy denies execute on the innermost directory of a path.
    pub(super) fn check_traversal(&self, ranger: &Ranger<'a>, resolved: &Resolved<'_>) -> Result<(), CoreError> {
        if !ranger.may_deny(Access::Execute) {
            return Ok(());
        }
        let (row, path) = match (&resolved.entry, resolved.ancestors.last()) {
            (Some(row), _) if row.is_directory() => (row, resolved.display_entry()),
            (_, Some(ancestor)) => (&ancestor.row, resolved.display_ancestor()),
            (_, None) => return Ok(()),
        };
        let name = relative(path.as_bytes(), row);
        let answer = self.ask(ranger, row, EXECUTE, &name);
        if answer.outcome != Outcome::Denied {
            return Ok(());
        }
        ranger.record(&name, self.owner(row), &answer, false);
        Err(self.ranger_denial(ranger, &answer, EXECUTE, &path))
    }

    /// Checks that the caller may see the status of a file. Ranger shows it to everybody, but here it includes the ETag,
    /// so the caller must reach the file by modes, or have some permission on it or on its directory.
    pub(super) fn check_file_status(&self, file: &KeyRow, resolved: &Resolved<'_>) -> Result<(), CoreError> {
        if self.has_modes() && (!self.is_private || file.has_mode()) {
            return Ok(());
        }
        let (path, directory) = (resolved.display_entry(), resolved.display_ancestor());
        let in_parent = |bit| {
            let ask = |ranger, row| self.ask(ranger, row, bit, &relative(directory.as_bytes(), row)).outcome;
            self.ranger
                .as_ref()
                .zip(resolved.parent())
                .is_some_and(|(ranger, row)| ask(ranger, row) == Outcome::Allowed)
        };
        if [READ, WRITE].into_iter().any(|bit| in_parent(bit) || self.allows(file, bit, path.as_bytes())) {
            return Ok(());
        }
        self.require(file, READ, || path.clone())
    }

    /// Checks that a rename of the entry `top` neither lets the caller read more, nor takes anything from under a deny.
    /// Ranger allows that. `target` has the permissions at `to`. Returns the reason for a refusal.
    pub(super) fn check_move(
        &self,
        view: &NamespaceView<'_>,
        (top, target): (&KeyRow, &Self),
        (from, to): (&[u8], &[u8]),
        keeps_name: bool,
    ) -> Result<Option<String>, CoreError> {
        let Some(ranger) = &self.ranger else { return Ok(None) };
        let source = self.at(&Resolved::new(view, &self.bucket, from)?);
        let target = target.at(&Resolved::new(view, &self.bucket, to)?);
        let opens_modes = target.has_modes() && !source.has_modes();
        let (mut before, mut after) = (Barriers::default(), Barriers::default());
        let mut check = |row: &KeyRow, rest: &[u8], (accesses, may_reveal): (&[Access], bool)| {
            let (old, new) = ([from, rest].concat(), [if keeps_name { from } else { to }, rest].concat());
            let is_denied = |path, access| ranger.ask(path, self.owner(row), access).outcome == Outcome::Denied;
            let mut accesses = accesses.iter().filter(|access| row.is_directory() || **access != Access::Execute);
            if accesses.any(|access| is_denied(&old, *access) && !is_denied(&new, *access)) {
                return Some("that would take an entry from under a deny of Ranger".to_owned());
            }
            let wanted = if row.is_directory() { READ | EXECUTE } else { READ };
            let was_readable = !may_reveal || source.allows_in_walk(&mut before, row, wanted, &old);
            let is_readable = may_reveal && target.allows_in_walk(&mut after, row, wanted, &new);
            // The policies of her trash cover the user's own entries.
            let is_covered = || self.ask(ranger, row, wanted, &[to, rest].concat()).outcome == Outcome::Allowed;
            let is_revealed = !was_readable && (is_readable || self.caller.is(self.owner(row)) && is_covered());
            is_revealed.then(|| "the user could then read entries that the user cannot read now".to_owned())
        };
        let mut accesses = vec![Access::Read, Access::Write, Access::Execute];
        if keeps_name {
            accesses.clear();
        }
        let reason = check(top, b"", (&accesses, true));
        if reason.is_some() || !top.is_directory() {
            return Ok(reason);
        }
        accesses.retain(|access| ranger.may_deny_below(from, *access));
        let may_open = match keeps_name {
            true if TrashPath::parse(from).is_some_and(|trash| trash.typed.is_some()) => opens_modes,
            true => !source.has_modes(),
            false => opens_modes || ranger.may_allow_below(to, Access::Read),
        };
        // An entry that a policy decides on is either readable or under a deny.
        let may_reveal = may_open && !ranger.decides_all_below(from, Access::Read);
        if accesses.is_empty() && !may_reveal {
            return Ok(None);
        }
        if usage::get(view, BucketId(self.bucket.id), DirectoryId(top.identity.directory))?.snapshots != 0 {
            return Ok(Some("Ranger's policies differ within it, and it has snapshots".to_owned()));
        }
        ranger.check_entries((view, &self.bucket), from, |row, rest| check(row, rest, (&accesses, may_reveal)))
    }
}
