//! The permissions that HDFS requires for each operation. Denials have HDFS's messages, because clients match on them.

use std::borrow::Cow;

use bytes::Bytes;
use ozone_common::name::{POSIX_ACL, split_snapshot};
use ozone_common::{Error, ErrorCode};
use ozone_iam::{Share, TrashPath};
use ozone_proto::om::v1 as om;
use parking_lot::Mutex;

use super::Extent;
use super::mode::{EXECUTE, Inode, READ, WRITE, access_name};
use super::ranger::Ranger;
use super::ranger_hdfs::Barriers;
use super::resolve::Resolved;
use super::subtree::TreeAccess;
use crate::core::buckets::controls;
use crate::core::command::Caller;
use crate::core::identity::acl::owner_of;
use crate::core::snapshots::snapshot;
use crate::core::view::Passage;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::BucketRow;
use crate::tables::key::KeyRow;

/// The only namespace of extended attributes that users other than superusers may use.
pub(crate) const USER_NAMESPACE: &str = "user.";

/// An operation on a path. Unless stated otherwise, it also requires execute permission on each ancestor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Reads the entry's status.
    Stat,
    /// Reads the status of each of these paths instead.
    StatAll(Vec<Bytes>),
    /// Requires these permission bits on the entry.
    Access(u32),
    /// Receives the data of an inline file, which an append needs. A gateway does not pass it on to its client.
    ReadInline,
    /// Lists a directory, or reads the status of a file.
    List,
    /// Lists the keys that start with the path, which need not end at a whole component.
    ListPrefix,
    /// Requires these permission bits on the directory and on each directory below it.
    ReadTree(u32),
    /// Creates a file or directory marker, with its missing ancestors.
    Create {
        /// Whether an existing file is overwritten.
        replace: bool,
    },
    /// Creates a directory with its missing ancestors, unless it exists.
    MakeDirectory,
    /// Writes to a file that is already open. The ancestors' permissions do not matter.
    WriteOpenFile,
    /// Removes the entry from its directory.
    Unlink,
    /// Removes the entry and everything below it.
    Delete,
    /// Moves an entry to the path.
    RenameTo {
        /// Whether an existing entry is replaced.
        replace: bool,
    },
    /// Changes the entry's mode, POSIX ACL, owner or group.
    Own,
    /// Changes the entry's native ACL or S3 ACL.
    Share,
    /// Makes this user the entry's owner.
    SetOwner(String),
    /// Gives the entry this group.
    SetGroup(String),
    /// Sets or removes the extended attribute with this name.
    ChangeAttribute(String),
    /// Changes the entry's replication or storage policies, which the files of all users in a directory inherit.
    ChangeStorage,
}

/// The permissions of a caller who is not a superuser, in a bucket with POSIX permissions.
#[derive(Clone)]
pub(crate) struct Permissions<'a> {
    pub(super) caller: &'a Caller,
    pub(super) bucket: BucketRow,
    /// The policies that precede the modes.
    pub(super) ranger: Option<Ranger<'a>>,
    /// Whether modes and grants can allow anything. Only Ranger admits a caller for whom they cannot.
    pub(super) admits_modes: bool,
    /// Whether the entries in question are *barred*: they are below a directory whose mode stops the caller, so only a
    /// policy of Ranger can allow anything.
    pub(super) is_barred: bool,
    /// Whether a policy, a native ACL or ownership of the bucket allows the request.
    pub(super) has_grant: bool,
    /// The permission bits that a share gives on every entry of the request.
    pub(super) lent: u32,
    /// See [`super::share::erasable`].
    pub(super) erasable: Vec<Share>,
    /// For a listing, the caller's shares.
    pub(super) listed_shares: Vec<Share>,
    /// Whether default modes give only execute permission to users other than the owner.
    pub(super) is_private: bool,
    /// Whether the entries without a mode belong to the bucket's owner, whoever wrote them.
    pub(super) is_owner_enforced: bool,
    /// Whether the caller is a tenant's user outside the tenant, to whom the permissions of others do not apply.
    pub(super) is_outsider: bool,
}

fn denied(text: String) -> CoreError {
    Error::new(ErrorCode::PermissionDenied, text).into()
}

/// Returns the directory whose entries a listing of `prefix` reveals.
fn listed_directory(prefix: &[u8]) -> &[u8] {
    match split_snapshot(prefix) {
        Some((_, [_, ..], [])) => prefix,
        _ => &prefix[..prefix.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)],
    }
}

impl Permissions<'_> {
    pub(super) fn owner<'r>(&'r self, row: &'r KeyRow) -> &'r str {
        let is_overridden = self.is_owner_enforced && !controls::needs_own_owner(&self.bucket, row);
        if is_overridden { &self.bucket.owner } else { owner_of(row, &self.bucket) }
    }

    pub(super) fn inode<'r>(&'r self, row: &'r KeyRow) -> Inode<'r> {
        Inode::new(self.owner(row), row)
    }

    /// Returns whether a grant takes the place of the entry's mode. A grant is a permission on the bucket, so it also
    /// covers the root, except that the owner is bound by the mode that she gave it.
    fn takes_grants(&self, row: &KeyRow) -> bool {
        let is_root = row.identity.generation == 0;
        !row.has_mode() || is_root && !self.caller.is(&self.bucket.owner)
    }

    fn is_covered_by_grant(&self, row: &KeyRow) -> bool {
        self.has_grant() && self.takes_grants(row)
    }

    /// Returns whether the entry's own attributes, or a share in their place, give the caller the permissions `wanted`.
    pub(super) fn mode_allows(&self, row: &KeyRow, wanted: u32) -> bool {
        if self.lent != 0 && wanted & !self.lent == 0 {
            return true;
        }
        let inode = self.inode(row);
        let is_withheld = self.is_private && !row.has_mode() && wanted != EXECUTE && !inode.is_owned_by(self.caller);
        !is_withheld && inode.allows(self.caller, self.is_outsider, wanted)
            || self.caller.ignores_own_modes && inode.is_owned_by(self.caller)
    }

    /// Returns whether the caller's grant or the entry's attributes give the permissions `wanted`.
    pub(super) fn modes_allow(&self, row: &KeyRow, wanted: u32) -> bool {
        !self.is_barred && self.attributes_allow(row, wanted)
    }

    /// Like [`Self::modes_allow`], whatever the directories above the entry.
    pub(super) fn attributes_allow(&self, row: &KeyRow, wanted: u32) -> bool {
        self.admits_modes && (self.has_grant && self.takes_grants(row) || self.mode_allows(row, wanted))
    }

    /// Returns whether modes and grants can allow anything here.
    pub(super) const fn has_modes(&self) -> bool {
        self.admits_modes && !self.is_barred
    }

    /// Runs a listing of `prefix` on a view in which the directories that the caller may not list are closed.
    pub(crate) fn list<T>(
        &self,
        view: &NamespaceView<'_>,
        prefix: &[u8],
        list: impl FnOnce(&NamespaceView<'_>) -> Result<T, CoreError>,
    ) -> Result<T, CoreError> {
        // A listing may start at its directory, without a visit to that directory or to those above it.
        let top = self.ranger.as_ref().map(|_| Resolved::new(view, &self.bucket, listed_directory(prefix)));
        let permissions = match top {
            Some(Ok(top)) => self.barred(self.pass_to(&top).1),
            Some(Err(CoreError::Rejected(_))) | None => Cow::Borrowed(self),
            Some(Err(stop)) => return Err(stop),
        };
        let barriers = Mutex::new(Barriers::new(split_snapshot(prefix).is_some()));
        let prefix = match snapshot::resolve(view, &self.bucket, prefix) {
            Ok(resolved) => resolved.path,
            Err(CoreError::Rejected(_)) => prefix.into(),
            Err(stop) => return Err(stop),
        };
        // A share does not extend into a trash below its path.
        let enters_trash = |path: &[u8]| TrashPath::inside(path).is_some() && TrashPath::inside(&prefix).is_none();
        let at = |path: &[u8]| match permissions.lent != 0 && enters_trash(path) {
            true => Cow::Owned(Self { lent: 0, ..Self::clone(&permissions) }),
            false => Cow::Borrowed(&*permissions),
        };
        // The directories on the way to the prefix were checked with the request.
        let filter = |path: &[u8], row: &KeyRow| match view.passage(path, row) {
            Passage::Open if prefix.starts_with(path) => Passage::Open,
            Passage::Open if at(path).allows_in_walk(&mut barriers.lock(), row, READ | EXECUTE, path) => Passage::Open,
            Passage::Open if enters_trash(path) => Passage::Skipped,
            Passage::Open => Passage::Closed,
            other => other,
        };
        // Without a mode, S3's rule applies: whoever may list an object sees its ETag.
        let may_read = |path: &[u8], row: &KeyRow| {
            let is_shared = || self.listed_shares.iter().any(|share| share.read && share.covers(path));
            !row.has_mode() || at(path).allows(row, READ, path) || is_shared()
        };
        list(&view.filtered(&filter).for_reader(&may_read))
    }

    /// Returns whether a listing includes a multipart upload that `initiator` has started, and that it shows as `key`.
    /// A user without a grant lists only her own uploads.
    ///
    /// # Errors
    /// `PermissionDenied` if it does, and the caller may not list the key's directory.
    pub(crate) fn may_see_upload(
        &self,
        view: &NamespaceView<'_>,
        key: &[u8],
        initiator: &str,
    ) -> Result<bool, CoreError> {
        if self.caller.is(initiator) || !self.has_grant() {
            return Ok(self.caller.is(initiator));
        }
        self.check(view, key, &[Operation::ListPrefix], Extent::Limited).map(|()| true)
    }

    /// Returns whether more than modes gives the caller access to the bucket.
    pub(crate) const fn has_grant(&self) -> bool {
        self.has_grant && !self.is_barred
    }

    /// Returns whether the caller is the user `owner`.
    pub(crate) fn is_user(&self, owner: &str) -> bool {
        self.caller.is(owner)
    }

    /// Removes from the status of `path` what only its readers, or only superusers, may see.
    pub(crate) fn redact(
        &self,
        view: &NamespaceView<'_>,
        path: &[u8],
        info: &mut om::KeyInfo,
    ) -> Result<(), CoreError> {
        let has_attributes = info.attributes.as_ref().is_some_and(|attributes| !attributes.extended.is_empty());
        if !has_attributes && info.meta.as_ref().is_none_or(|meta| *meta == om::ObjectMeta::default()) {
            return Ok(());
        }
        let resolved = Resolved::new(view, &self.bucket, path)?;
        let may_read = resolved.entry.as_ref().is_some_and(|row| self.at(&resolved).allows(row, READ, path));
        hide_attributes(info, may_read);
        Ok(())
    }

    /// Checks that the caller may perform all `operations` on `path`.
    pub(super) fn check(
        &self,
        view: &NamespaceView<'_>,
        path: &[u8],
        operations: &[Operation],
        extent: Extent,
    ) -> Result<(), CoreError> {
        let resolved = match operations {
            [Operation::ListPrefix] => match Resolved::new(view, &self.bucket, listed_directory(path)) {
                // No key starts with a malformed path.
                Err(CoreError::Rejected(_)) => return Ok(()),
                resolved => resolved?,
            },
            _ => Resolved::new(view, &self.bucket, path)?,
        };
        let check_all = |permissions: &Self| {
            operations.iter().try_for_each(|it| permissions.check_operation(view, path, &resolved, it, extent))
        };
        if operations == [Operation::WriteOpenFile] {
            return check_all(self);
        }
        if let Some(ranger) = &self.ranger {
            self.check_traversal(ranger, &resolved)?;
            return check_all(&self.at(&resolved));
        }
        for (depth, directory) in resolved.ancestors.iter().enumerate() {
            self.require(&directory.row, EXECUTE, || resolved.display(depth))?;
        }
        check_all(self)
    }

    fn check_operation(
        &self,
        view: &NamespaceView<'_>,
        path: &[u8],
        resolved: &Resolved<'_>,
        operation: &Operation,
        extent: Extent,
    ) -> Result<(), CoreError> {
        let user = &self.caller.user;
        let here = || resolved.display_entry();
        let has_ranger = self.ranger.is_some();
        match (operation, &resolved.entry) {
            (Operation::Stat | Operation::List, Some(row)) if has_ranger && !row.is_directory() => {
                self.check_file_status(row, resolved)
            }
            (Operation::Stat, _) if has_ranger => Ok(()),
            // This stands for the traversal of the bucket's root.
            (Operation::Access(EXECUTE), _) if has_ranger && path.is_empty() => Ok(()),
            // Without a grant, the objects of a private bucket are as hidden as in any other bucket.
            (Operation::Stat, Some(row)) if self.is_private && !row.has_mode() => self.require(row, READ, here),
            (Operation::StatAll(paths), _) => {
                paths.iter().try_for_each(|path| self.check(view, path, &[Operation::Stat], extent))
            }
            (Operation::Access(bits), Some(row)) => self.require(row, *bits, here),
            (Operation::ReadInline, Some(row)) if row.is_inline() && self.caller.direct => {
                self.require(row, READ, here)
            }
            (Operation::List | Operation::ListPrefix, Some(row)) if row.is_directory() => {
                self.require(row, READ | EXECUTE, here)
            }
            (Operation::ReadTree(bits), Some(_)) => self.check_tree(view, resolved, TreeAccess::Read(*bits), extent),
            (Operation::Create { replace }, entry) => {
                self.check_new_entry(resolved)?;
                let replaced = entry.as_ref().filter(|row| *replace && row.is_directory() == path.ends_with(b"/"));
                replaced.map_or(Ok(()), |row| self.require(row, WRITE, here))
            }
            (Operation::MakeDirectory | Operation::RenameTo { .. }, None) => self.check_new_entry(resolved),
            // HDFS ignores the sticky bit here, which would let any user replace another's file in `/tmp`.
            (Operation::RenameTo { replace: true }, Some(_)) => self.check_unlink(resolved),
            // A rename to an existing directory fails, and Hadoop's clients then move the source into that directory.
            (Operation::RenameTo { .. }, Some(row)) if !row.is_directory() => self.check_new_entry(resolved),
            (Operation::WriteOpenFile, Some(row)) if !self.inode(row).is_owned_by(self.caller) => {
                self.require(row, WRITE, here)
            }
            (Operation::Unlink, _) => self.check_unlink(resolved),
            (Operation::Delete, _) => {
                self.check_unlink(resolved)?;
                self.check_tree(view, resolved, TreeAccess::Delete, extent)
            }
            (Operation::Own, Some(row)) if row.has_mode() || !self.caller.is(&self.bucket.owner) => {
                self.require_owner(row, resolved)
            }
            (Operation::Share, Some(row)) if !self.is_covered_by_grant(row) => self.require_owner(row, resolved),
            (Operation::SetOwner(owner), _) if !self.caller.is(owner) => {
                Err(denied(format!("User {user} is not a super user (non-super user cannot change owner).")))
            }
            (Operation::SetGroup(group), _) if !self.caller.is_in(group) => {
                Err(denied(format!("User {user} does not belong to {group}")))
            }
            (Operation::ChangeAttribute(name), _) if !name.starts_with(USER_NAMESPACE) => {
                Err(denied(format!("User doesn't have permission for xattr: {name}")))
            }
            (Operation::ChangeAttribute(_) | Operation::ChangeStorage, Some(row)) => {
                match self.inode(row).is_sticky() {
                    true => self.require_owner(row, resolved),
                    false => self.require(row, WRITE, here),
                }
            }
            _ => Ok(()),
        }
    }

    /// Checks that the caller has the permissions `wanted` on the entry at `path`.
    pub(super) fn require(&self, row: &KeyRow, wanted: u32, path: impl Fn() -> String) -> Result<(), CoreError> {
        let by_modes = || if self.modes_allow(row, wanted) { Ok(()) } else { Err(self.denial(row, wanted, &path())) };
        self.decide((row, wanted), &path, by_modes)
    }

    pub(super) fn denial(&self, row: &KeyRow, wanted: u32, path: &str) -> CoreError {
        let user = &self.caller.user;
        let access = access_name(wanted);
        let inode = self.inode(row);
        let hint = match inode.allows(self.caller, false, wanted) {
            true if self.is_outsider => " (the permissions of others do not apply outside the user's tenant)",
            true => " (the bucket is private until its owner sets the mode of its root)",
            false => "",
        };
        denied(format!("Permission denied: user={user}, access={access}, inode=\"{path}\":{inode}{hint}"))
    }

    fn require_owner(&self, row: &KeyRow, resolved: &Resolved<'_>) -> Result<(), CoreError> {
        if self.inode(row).is_owned_by(self.caller) {
            return Ok(());
        }
        let user = &self.caller.user;
        let path = resolved.display_entry();
        Err(denied(format!("Permission denied. user={user} is not the owner of inode={path}")))
    }

    /// Checks that the caller may add an entry to the innermost existing ancestor.
    fn check_new_entry(&self, resolved: &Resolved<'_>) -> Result<(), CoreError> {
        let Some(ancestor) = resolved.ancestors.last() else { return Ok(()) };
        let checked = self.require(&ancestor.row, WRITE, || resolved.display_ancestor());
        if checked.is_err() && resolved.is_below_file {
            let text = format!("`{}` is a file, not a directory", resolved.display(resolved.ancestors.len()));
            return Err(Error::new(ErrorCode::NotADirectory, text).into());
        }
        checked
    }

    fn check_unlink(&self, resolved: &Resolved<'_>) -> Result<(), CoreError> {
        let Some(parent) = resolved.parent() else { return Ok(()) };
        match &resolved.entry {
            Some(row) => self.check_removal(parent, row, || (resolved.display_ancestor(), resolved.display_entry())),
            None => self.require(parent, WRITE, || resolved.display_ancestor()),
        }
    }

    /// Checks that the caller may remove `entry` from `parent`. `paths` returns the paths of the two.
    ///
    /// A grant does not remove another user's entry that has a mode, because it could not overwrite that entry either.
    pub(super) fn check_removal(
        &self,
        parent: &KeyRow,
        entry: &KeyRow,
        paths: impl Fn() -> (String, String),
    ) -> Result<(), CoreError> {
        let directory = self.inode(parent);
        let inode = self.inode(entry);
        let owns_entry = inode.is_owned_by(self.caller);
        let is_granted = self.is_covered_by_grant(parent) && (owns_entry || !entry.has_mode());
        if !is_granted && directory.is_sticky() && !owns_entry && !directory.is_owned_by(self.caller) {
            let user = &self.caller.user;
            let (parent, path) = paths();
            return Err(denied(format!(
                "Permission denied by sticky bit: user={user}, path=\"{path}\":{inode}, parent=\"{parent}\":{directory}"
            )));
        }
        self.decide(
            (parent, WRITE),
            || paths().0,
            || {
                if is_granted || self.mode_allows(parent, WRITE) {
                    Ok(())
                } else {
                    Err(self.denial(parent, WRITE, &paths().0))
                }
            },
        )
    }
}

/// Removes the extended attributes that only superusers may see. Unless the caller `may_read` the entry, also removes
/// the user's attributes and the object's metadata.
pub(crate) fn hide_attributes(info: &mut om::KeyInfo, may_read: bool) {
    if let Some(attributes) = &mut info.attributes {
        let is_public = |name: &str| name == POSIX_ACL || name == ozone_proto::inode::SNAPSHOTTABLE;
        attributes.extended.retain(|name, _| is_public(name) || may_read && name.starts_with(USER_NAMESPACE));
    }
    if let Some(meta) = info.meta.as_mut().filter(|_| !may_read) {
        *meta = om::ObjectMeta { encryption: meta.encryption.take(), ..om::ObjectMeta::default() };
    }
}
