//! Checks the entries that a rename or a delete takes along, so that no move lets its user read more than before.
//!
//! An entry's owner, ACL and mode move with it. Only prefix ACLs and policies depend on its path, so a directory is
//! scanned only if one of them can matter. The command scans all of it, because a user could move other entries into
//! the directory after an earlier check. [`TreeScan`] has the exception.

use std::ops::Bound;

use ozone_common::acl::Right;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{TrashPath, may_contain_trash};
use ozone_ranger::Kind;

use super::ranger::Ranger;
use super::share::{Shares, widest_written};
use super::{EXECUTE, Extent, Operation, Permissions, READ, RequiredAccess, check, native};
use crate::core::buckets::link;
use crate::core::command::{AclTarget, Address, Caller};
use crate::core::directories::trash;
use crate::core::directories::tree::find_file_or_directory;
use crate::core::queries::walk::Walk;
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView, find_bucket};
use crate::migrate::{BucketNames, records_moves};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::KeyRow;
use crate::tables::usage;

/// How a move checks the entries of its directory against Ranger's policies.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum TreeScan {
    /// It refuses a directory with more than `Limits::tree_paths` entries to check.
    #[default]
    Limited,
    /// It checks them all. That is for a dry run on a blocking thread.
    Whole,
    /// A dry run has allowed the move. That holds until another entry is moved to a place below the directory.
    Done {
        /// The directory's ID.
        directory: u64,
        /// Its `UsageRow::last_arrival` at the time.
        last_arrival: u64,
    },
}

impl TreeScan {
    /// Returns the state of a directory, if it is too large for a command and is in a bucket that is bound to Ranger.
    pub(crate) fn of_large_directory(
        view: &NamespaceView<'_>,
        address: &Address,
        path: &KeyName,
    ) -> Result<Option<Self>, CoreError> {
        let find = || {
            let bucket = find_bucket(view, address)?;
            let entry = if bucket.ranger.is_some() {
                find_file_or_directory(view, &bucket, path.as_bytes(), None)?
            } else {
                None
            };
            entry.map_or(Ok(None), |entry| Self::if_large(view, &bucket, &entry.row))
        };
        match find() {
            // The command reports a missing bucket or a malformed path.
            Err(CoreError::Rejected(_)) => Ok(None),
            found => found,
        }
    }

    fn if_large(view: &NamespaceView<'_>, bucket: &BucketRow, row: &KeyRow) -> Result<Option<Self>, CoreError> {
        let Some(directory) = row.directory_id() else { return Ok(None) };
        let contents = usage::get(view, BucketId(bucket.id), directory)?;
        let is_large = contents.keys + contents.directories > view.limits.tree_paths as u64;
        Ok(is_large.then_some(Self::Done { directory: directory.get(), last_arrival: contents.last_arrival }))
    }
}

/// The destination of an entry that leaves its path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Destination<'a> {
    /// Another path.
    Path(&'a KeyName),
    /// The caller's trash.
    Trash,
    /// The entry is deleted permanently.
    Nowhere,
}

/// Returns the key that the entry `row` has at `path`.
fn key_of(row: &KeyRow, path: &KeyName) -> Vec<u8> {
    let suffix: &[u8] = if row.is_subdirectory() { b"/" } else { b"" };
    [path.as_bytes().strip_suffix(b"/").unwrap_or(path.as_bytes()), suffix].concat()
}

/// Returns the access that shows the entry at `path`.
fn status_of(address: &Address, path: &KeyName) -> RequiredAccess {
    RequiredAccess::new(AclTarget::Key(address.clone(), path.clone(), None), Right::Read)
        .on_path(path.to_shared(), [Operation::Stat])
}

impl Tx<'_> {
    /// Returns whether rules still know an entry by the same path after a move, which is one into a trash or to another
    /// of its checkpoints.
    fn keeps_name(&self, names: BucketNames<'_>, from: &[u8], to: &[u8]) -> bool {
        let Some(target) = TrashPath::parse(to).filter(|trash| trash.typed.is_some()) else { return false };
        let is_same_place = TrashPath::parse(from).is_some_and(|it| (it.user, it.typed) == (target.user, target.typed));
        match records_moves(self.stamp.layout) {
            true => is_same_place || target.is_deleted_entry(),
            false => target.deleter().is_some() && (is_same_place || names.most_likely(to) == from),
        }
    }

    /// Returns the reason that Ranger's policies keep the entry `top` at `from`.
    fn check_ranger_contents(
        &self,
        address: &Address,
        top: &KeyRow,
        (from, to): (&[u8], Option<&[u8]>),
        is_trashed: bool,
    ) -> Result<Option<String>, CoreError> {
        // The user can change the modes of her own entries after the move.
        let (view, caller) = (self.view, &Caller { ignores_own_modes: true, ..self.caller.clone() });
        let status = |path: &[u8]| Ok::<_, CoreError>(status_of(address, &KeyName::new(path.to_vec())?));
        let Some(reached) = native::reach_bucket(view, caller, &status(from)?, false)? else { return Ok(None) };
        let names = BucketNames { address: &reached.address, links: &reached.bucket.trash_links };
        let is_tree = reached.bucket.layout() == Layout::FileSystemOptimized;
        let keeps_name = |to: &[u8]| is_tree && self.keeps_name(names, from, to);
        let reason = match (Ranger::of(view, caller, (&reached.address, &reached.bucket))?, to) {
            (Some(ranger), _) if ranger.kind() == Kind::Ozone && top.is_subdirectory() => {
                let to = to.filter(|_| !is_trashed);
                ranger.check_ozone_contents(view, &reached.bucket, top, (from, to), to.is_some_and(keeps_name))
            }
            (Some(ranger), Some(to)) if ranger.kind() == Kind::Hdfs => {
                let permissions = |path| check(view, self.settings, caller, &status(path)?, Extent::Limited);
                let Some((source, target)) = permissions(from)?.zip(permissions(to)?) else { return Ok(None) };
                let in_trash = is_trashed.then(|| [to, trash::CURRENT.as_bytes(), b"/", from].concat());
                let to = in_trash.as_deref().unwrap_or(to);
                source.check_move(view, (top, &target), (from, to), keeps_name(to))
            }
            _ => Ok(None),
        };
        caller.ranger.require_complete().and(reason)
    }

    /// Checks that the caller can read all that her move brings into a share, where modes no longer protect it.
    fn check_move_into_share(
        &self,
        (address, bucket, shares): (&Address, &BucketRow, &Shares),
        top: &KeyRow,
        (path, to): (&KeyName, &KeyName),
    ) -> Result<(), CoreError> {
        let (view, caller, from) = (self.view, &*self.caller.at(path.as_bytes()), key_of(top, path));
        if caller.is(&bucket.owner) || !shares.reveal(&from, &key_of(top, to)) {
            return Ok(());
        }
        let Some(permissions) = check(view, self.settings, caller, &status_of(address, path), Extent::Limited)? else {
            return Ok(());
        };
        let mut walk = Walk::from(view, bucket, Bound::Excluded(&from[..]), None)?;
        let mut row = top.clone();
        for _ in 0..=self.view.limits.tree_paths {
            let wanted = if row.is_directory() { READ | EXECUTE } else { READ };
            if !permissions.modes_allow(&row, wanted) && !permissions.inode(&row).is_owned_by(caller) {
                break;
            }
            match walk.next()?.filter(|(entry, _)| top.is_subdirectory() && entry.starts_with(&from)) {
                Some((_, next)) => row = next,
                None => return Ok(()),
            }
        }
        let text = format!(
            "user `{}` may not rename `{address}/{path}`: a grant covers the new path, and the user cannot read all \
             of its entries, or there are more than {}",
            caller.user, self.view.limits.tree_paths
        );
        Err(Error::new(ErrorCode::PermissionDenied, text).into())
    }

    /// Returns the reason that the caller's share does not suffice to take the entry `top` from `path`: she could read
    /// it or its snapshots in its new place, or it is the shared folder, which would come back without its settings.
    fn check_move_from_share(
        &self,
        (address, bucket, shares): (&Address, &BucketRow, &Shares),
        (top, path): (&KeyRow, &KeyName),
        destination: Destination<'_>,
    ) -> Result<Option<&'static str>, CoreError> {
        let (view, caller, from) = (self.view, &*self.caller.at(path.as_bytes()), key_of(top, path));
        let Some(shared) = widest_written(shares.held_by(caller), &from).filter(|_| caller.is_allowed_by_policy())
        else {
            return Ok(None);
        };
        let is_refused = |operation| {
            let permissions = check(view, self.settings, caller, &status_of(address, path), Extent::Limited)?;
            let unshared = permissions.map(|permissions| Permissions { lent: 0, ..permissions });
            match unshared.map_or(Ok(()), |it| it.check(view, path.as_bytes(), &[operation], Extent::Limited)) {
                Err(CoreError::Rejected(error)) if error.code == ErrorCode::PermissionDenied => Ok(true),
                checked => checked.map(|()| false),
            }
        };
        if shared.as_bytes() == from
            && top.is_subdirectory()
            && let Some(entry) = find_file_or_directory(view, bucket, &from, None)?
            && self.has_chosen_settings(BucketId(bucket.id), &entry.location.ancestors, top)?
            && is_refused(Operation::Unlink)?
        {
            return Ok(Some("a grant covers what is in this folder, but not its owner, mode and other settings"));
        }
        let leaves = match destination {
            Destination::Path(to) => !to.as_bytes().starts_with(shared.as_bytes()),
            Destination::Trash => true,
            Destination::Nowhere => false,
        };
        if let Some(directory) = top.directory_id().filter(|_| leaves)
            && usage::get(view, BucketId(bucket.id), directory)?.snapshots != 0
            && is_refused(Operation::Unlink)?
        {
            return Ok(Some("a grant does not cover its snapshots"));
        }
        let is_readable = shares.held_by(caller).any(|share| share.read && share.covers(&from));
        let is_revealed = leaves && !is_readable && is_refused(Operation::Access(READ))?;
        Ok(is_revealed.then_some("the user may only write it; skip the trash to delete it"))
    }

    /// Checks that the caller may take the entry `top` at `path`, and everything below it, to `destination`. The
    /// operation's own permissions have been checked.
    ///
    /// # Errors
    /// `PermissionDenied`. The message names no path below `path`, because the caller may be unable to list it.
    pub fn check_contents(
        &self,
        (address, bucket, path): (&Address, &BucketRow, &KeyName),
        top: &KeyRow,
        destination: Destination<'_>,
    ) -> Result<(), CoreError> {
        let view = self.view;
        let is_directory = top.is_subdirectory();
        if bucket.posix_permissions && bucket.settings_revision != 0 {
            let source = link::follow(view, address)?.0;
            let shared = (address, bucket, &Shares::of(view, source.as_ref().unwrap_or(address), bucket)?);
            if let Destination::Path(to) = destination {
                self.check_move_into_share(shared, top, (path, to))?;
            }
            if let Some(reason) = self.check_move_from_share(shared, (top, path), destination)? {
                let text = format!("user `{}` may not move or delete `{address}/{path}`: {reason}", self.caller.user);
                return Err(Error::new(ErrorCode::PermissionDenied, text).into());
            }
        }
        let is_allowed = self.caller.is_allowed_by_policy();
        let has_acls = self.settings.enforces_acls(&self.caller);
        // Policies that allow a rename also allow reading its source.
        let is_exempt = !has_acls || is_allowed && destination != Destination::Trash;
        if self.caller.admin || is_exempt && bucket.ranger.is_none() {
            return Ok(());
        }
        let from = key_of(top, path);
        let (to, verb, advice) = match destination {
            Destination::Path(to) => (Some(key_of(top, to)), "rename", ""),
            Destination::Trash => (Some(trash::home(&self.caller)), "trash", "; skip the trash to delete it"),
            Destination::Nowhere => (None, "delete", ""),
        };
        let refusal = |reason: &str| {
            let text = format!("user `{}` may not {verb} `{address}/{path}`: {reason}", self.caller.user);
            CoreError::from(Error::new(ErrorCode::PermissionDenied, text))
        };
        if bucket.ranger.is_some() {
            let is_trashed = destination == Destination::Trash;
            let scan = self.caller.tree_scan;
            let is_done = matches!(scan, TreeScan::Done { .. }) && TreeScan::if_large(view, bucket, top)? == Some(scan);
            if !is_done
                && let Some(reason) = self.check_ranger_contents(address, top, (&from, to.as_deref()), is_trashed)?
            {
                return Err(refusal(&format!("{reason}{advice}")));
            }
            if is_exempt || bucket.ranger.as_ref().is_some_and(|binding| binding.path.is_empty()) {
                return Ok(());
            }
        }
        let exposure =
            || refusal(&format!("a policy may then allow reading entries that the user cannot read{advice}"));
        let as_exposure = |error: CoreError| match error {
            CoreError::Rejected(error) if error.code == ErrorCode::PermissionDenied => exposure(),
            error => error,
        };
        let is_exposed = match &to {
            Some(to) => self.caller.policies.exposes(view, self.stamp.term, &from, to).map_err(as_exposure)?,
            None => false,
        };
        if !is_exposed && (is_allowed || !is_directory) {
            return Ok(());
        }

        let required = status_of(address, path);
        let caller = &Caller { policy_allows: false, ..self.caller.clone() };
        let Some(reached) = native::reach_bucket(view, caller, &required, true)? else { return Ok(()) };
        let bucket = &reached.bucket;
        if reached.is_owned_by(caller) || bucket.posix_permissions && caller.superuser {
            return Ok(());
        }
        let permissions = match is_exposed {
            true => check(view, self.settings, caller, &required, Extent::Limited).map_err(as_exposure)?,
            false => None,
        };
        // In a shared bucket, a policy gives no more read access than the modes do, except to an outsider.
        let checks_entries = is_exposed && permissions.as_ref().is_none_or(|p| p.is_private || p.is_outsider);
        let is_revealed = |row: &KeyRow| match &permissions {
            _ if !checks_entries => Ok(false),
            Some(permissions) if permissions.mode_allows(row, READ) => Ok(false),
            Some(permissions) if row.has_mode() => Ok(permissions.inode(row).allows(caller, false, READ)),
            _ => reached.entry_allows(view, caller, row, Right::Read).map(|is_readable| !is_readable),
        };
        if is_revealed(top)? {
            return Err(exposure());
        }
        if !is_directory {
            return Ok(());
        }

        let has_prefixes = bucket.prefix_acl_count != 0;
        let is_rename = matches!(destination, Destination::Path(_));
        // The operation checked the new name only as the request spelled it, with or without its trailing slash.
        if let Some(to) = to.as_deref().filter(|_| has_prefixes && is_rename) {
            for name in [to, &to[..to.len() - 1]] {
                if !reached.path_allows(view, caller, name, Right::Write)? {
                    return Err(refusal("a prefix ACL protects its new path"));
                }
            }
        }
        let checks_source = has_prefixes
            && (may_contain_trash(&from) || native::refuses_below(view, caller, bucket, &from, Right::Read)?);
        let checked_target = match to.filter(|_| has_prefixes && is_rename) {
            Some(to) => native::refuses_below(view, caller, bucket, &to, Right::Write)?.then_some(to),
            None => None,
        };
        if !checks_entries && !checks_source && checked_target.is_none() {
            return Ok(());
        }
        let usage_of = |row: &KeyRow| usage::get(view, BucketId(bucket.id), DirectoryId(row.identity.directory));
        let contents = usage_of(top)?;
        if contents.snapshots != 0 && (checks_entries || checks_source) {
            return Err(refusal("its entries need permissions of their own, and it has snapshots"));
        }
        if !checks_entries && contents.directories == 0 {
            return Ok(());
        }
        let mut walk = Walk::from(view, bucket, Bound::Excluded(&from[..]), None)?;
        for _ in 0..=self.view.limits.tree_paths {
            let Some((entry, row)) = walk.next()? else { return Ok(()) };
            let Some(rest) = entry.strip_prefix(&from[..]) else { return Ok(()) };
            if is_revealed(&row)? {
                return Err(exposure());
            }
            // A file has the prefix ACL of its directory.
            if !row.is_subdirectory() {
                continue;
            }
            if checks_source && !reached.path_allows(view, caller, &entry, Right::Read)? {
                return Err(refusal("a prefix ACL protects a directory in it"));
            }
            if let Some(to) = &checked_target
                && !reached.path_allows(view, caller, &[&to[..], rest].concat(), Right::Write)?
            {
                return Err(refusal("a prefix ACL protects the new path of a directory in it"));
            }
            if !checks_entries && usage_of(&row)?.directories == 0 {
                walk.skip_directory();
            }
        }
        Err(refusal(&format!(
            "its entries need permissions of their own, and it has more than {}; process its \
             subdirectories separately",
            self.view.limits.tree_paths
        )))
    }
}
