//! Apache Ozone's native ACLs for volumes, buckets, prefixes and keys. Access is denied unless the caller owns the
//! target or an ACL grants the permission.
//!
//! ```text
//!   target   required permissions
//!   volume   the requested permission; WRITE to create a bucket in the volume
//!   bucket   READ on the volume, and the requested permission on the bucket
//!   key      READ on the volume;
//!            READ (for writes: WRITE) on the bucket and on the longest prefix that has an ACL;
//!            the requested permission on the key if it exists; WRITE to replace it
//! ```
//! A request that a policy allows skips the ACLs of the bucket and key. It must still pass the volume's
//! ACL, so that a bucket owner cannot override an admin's decision about the whole volume. Only a share
//! that an admin or the volume's owner has made can take its place.
//!
//! Outside the tenant's volume, a tenant's user is an *outsider*. The `world` entries of volumes and buckets give an
//! outsider nothing but the passage through a volume, to a bucket that is shared with the user in another way.
//!
//! A bucket's public access block and object ownership limit the entries and owners in it (see [`controls`]).
//!
//! Admins have all permissions. Owners have all permissions on their volume or bucket and everything in it. Renaming or
//! deleting a whole directory needs a permission on the directory. `contents.rs` checks the entries in it.

use std::borrow::Cow;
use std::ops::Bound;

use ozone_common::acl::Right;
use ozone_common::id::BucketId;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_iam::Place;
use ozone_kvstore::Read;

use super::{Caller, Member, RequiredAccess, share};
use crate::core::buckets::{controls, link};
use crate::core::command::{AclTarget, Address, VersionId};
use crate::core::directories::original;
use crate::core::identity::acl::{find_row, longest_prefix};
use crate::core::identity::tenant;
use crate::core::{CoreError, NamespaceView};
use crate::tables::acl::{self, AclRow, PrefixRow};
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::cluster_pair::is_leftovers;
use crate::tables::decode;
use crate::tables::key::KeyRow;
use crate::tables::volume::{self, VolumeRow};

/// Returns whether an entry grants `right` to the caller, under any of the caller's names.
fn entry_allows(row: &AclRow, caller: &Caller, right: Right) -> bool {
    let allows_member =
        |it: &Member| row.allows(&it.name, &it.groups, right) || row.allows(&it.qualified_name, &[], right);
    row.allows(&caller.user, &caller.groups, right) || caller.member.as_deref().is_some_and(allows_member)
}

/// Returns whether the caller is `owner` or has `right` in `entries`. For an outsider, `world` entries are ignored.
fn is_admitted(caller: &Caller, ignores_world: bool, owner: &str, entries: &[AclRow], right: Right) -> bool {
    let allows = |row: &AclRow| !(ignores_world && row.is_world()) && entry_allows(row, caller, right);
    caller.is(owner) || entries.iter().any(allows)
}

/// Like [`is_admitted`], for the ACL of `bucket` or of a prefix or key in it, whose public entries may be blocked.
fn has_permission_in(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    caller: &Caller,
    (owner, entries): (&str, &[AclRow]),
    right: Right,
) -> Result<bool, CoreError> {
    let mut matching = entries.iter().filter(|row| entry_allows(row, caller, right)).peekable();
    let has_match = matching.peek().is_some();
    Ok(caller.is(owner)
        || matching.any(|row| !row.is_public())
        || has_match && !controls::public_access_block(view, bucket)?.ignore_public_acls)
}

/// Returns whether the caller has `right` on a volume. A tenant's users implicitly have READ, WRITE and LIST on the
/// tenant's volume, because they create their buckets there. The volume's owner and ACL match only the caller's own
/// name, because a tenant's admin can assign any name.
fn volume_allows(
    view: &NamespaceView<'_>,
    caller: &Caller,
    ignores_world: bool,
    name: &str,
    row: &VolumeRow,
    right: Right,
) -> Result<bool, CoreError> {
    if is_admitted(&caller.without_member(), ignores_world, &row.owner, &row.acl, right) {
        return Ok(true);
    }
    let is_tenant_right = row.tenant && matches!(right, Right::Read | Right::Write | Right::List);
    let is_named_in_tenant = caller.is_member_of(name) || tenant::tenant_of(&caller.user) == Some(name);
    Ok(is_tenant_right
        && (is_named_in_tenant || tenant::is_joined(view, caller, name)?)
        && tenant::role(view, caller, name)? != 0)
}

/// Returns whether a volume lets the caller pass to its buckets.
pub(crate) fn volume_admits(view: &NamespaceView<'_>, caller: &Caller, name: &str) -> Result<bool, CoreError> {
    volume_allows(view, caller, false, name, &volume::get(view, name)?.unwrap_or_default(), Right::Read)
}

/// Returns the error for a missing permission.
pub(crate) fn denied(caller: &Caller, right: Right, target: &AclTarget) -> CoreError {
    Error::new(ErrorCode::PermissionDenied, format!("user `{}` lacks permission {right} on {target}", caller.user))
        .into()
}

/// The bucket that contains the target of a request, after any links.
pub(crate) struct ReachedBucket {
    pub address: Address,
    pub bucket: BucketRow,
    /// Whether the caller owns the bucket's volume.
    owns_volume: bool,
    /// Whether ACLs are enabled, and the caller is a tenant's user and the bucket is outside the tenant.
    is_outsider: bool,
}

/// Finds the bucket of a target. If `is_enabled`, also checks the ACLs of the volumes and links on the way. Returns
/// `None` if nothing remains to be checked: the target is a volume or a new bucket, or its bucket does not exist.
///
/// The ACL of a pair's leftovers is always checked, because their buckets have lost the policies that protected them.
///
/// # Errors
/// `PermissionDenied`, which names the missing permission and its target.
pub(crate) fn reach_bucket(
    view: &NamespaceView<'_>,
    caller: &Caller,
    required: &RequiredAccess,
    is_enabled: bool,
) -> Result<Option<ReachedBucket>, CoreError> {
    let right = required.right;
    let mut address = match &required.target {
        AclTarget::Volume(name) if !is_enabled && !is_leftovers(view, name.as_str())? => return Ok(None),
        AclTarget::Volume(name) => {
            let is_allowed = match volume::get(view, name.as_str())? {
                None => right != Right::Create,
                Some(row) => {
                    let ignores_world =
                        !required.is_reach_only && tenant::is_outsider(view, &caller.user, name.as_str())?;
                    volume_allows(view, caller, ignores_world, name.as_str(), &row, right)?
                }
            };
            return if is_allowed { Ok(None) } else { Err(denied(caller, right, &required.target)) };
        }
        AclTarget::Bucket(address) | AclTarget::Key(address, ..) | AclTarget::Prefix(address, _) => address.clone(),
    };
    let creates_bucket = matches!(required.target, AclTarget::Bucket(_)) && right == Right::Create;
    loop {
        let mut owns_volume = false;
        let mut is_tenant = false;
        let is_outsider = is_enabled && tenant::is_outsider(view, &caller.user, address.volume.as_str())?;
        if is_enabled || is_leftovers(view, address.volume.as_str())? {
            let ignores_world = is_outsider && creates_bucket;
            let volume = match volume::get(view, address.volume.as_str())? {
                Some(volume) => volume,
                // The S3 volume is created with its first bucket, and then has only a `world` entry.
                None if ignores_world => VolumeRow::default(),
                None => return Ok(None),
            };
            let volume_right = if creates_bucket { Right::Write } else { Right::Read };
            if !volume_allows(view, caller, ignores_world, address.volume.as_str(), &volume, volume_right)?
                && !share::enters_volume(view, caller, &address, required)?
            {
                return Err(denied(caller, volume_right, &AclTarget::Volume(address.volume)));
            }
            owns_volume = !caller.user.is_empty() && caller.user == volume.owner;
            is_tenant = volume.tenant;
        }
        let bucket = bucket::get(view, address.volume.as_str(), address.bucket.as_str())?;
        let Some(bucket) = bucket.filter(|_| !creates_bucket) else { return Ok(None) };
        let is_member = caller.is_member_of(address.volume.as_str());
        let Some(link_target) = link::target(&bucket)?.filter(|_| required.follows_links()) else {
            // The caller's tenancy was resolved before the request ran, and a link or an assignment may have changed.
            if !is_member
                && (caller.member.is_some() || is_tenant && tenant::is_joined(view, caller, address.volume.as_str())?)
            {
                let text = format!("the tenant of {} changed during the request; try again", required.target);
                return Err(Error::new(ErrorCode::PermissionDenied, text).into());
            }
            return Ok(Some(ReachedBucket { address, bucket, owns_volume, is_outsider }));
        };
        let at_link = if is_member { Cow::Borrowed(caller) } else { caller.without_member() };
        if is_enabled
            && !caller.is_allowed_by_policy()
            && !owns_volume
            && !is_admitted(&at_link, is_outsider, &bucket.owner, &bucket.acl, Right::Read)
        {
            return Err(denied(caller, Right::Read, &AclTarget::Bucket(address)));
        }
        match link::follow(view, &address) {
            Ok(_) => address = link_target,
            // The link is dangling or part of a cycle.
            Err(CoreError::Rejected(_)) => return Ok(None),
            Err(stop) => return Err(stop),
        }
    }
}

/// Returns the permission that access to a key or prefix requires on the bucket and on the enclosing prefix.
fn parent_right(right: Right) -> Right {
    if matches!(right, Right::Create | Right::Write) { Right::Write } else { Right::Read }
}

impl ReachedBucket {
    /// Returns whether the caller owns the bucket, or its ACL gives the caller `right`.
    fn allows(&self, view: &NamespaceView<'_>, caller: &Caller, right: Right) -> Result<bool, CoreError> {
        let BucketRow { owner, acl, .. } = &self.bucket;
        Ok(is_admitted(caller, self.is_outsider, owner, acl, right)
            && has_permission_in(view, &self.bucket, caller, (owner, acl), right)?)
    }

    /// Returns whether the caller owns the bucket or its volume. For a link, that is the source's volume.
    pub fn is_owned_by(&self, caller: &Caller) -> bool {
        self.owns_volume || caller.is(&self.bucket.owner)
    }

    /// Returns whether the ACLs of the bucket and of the entry `row` give the caller `right` on the entry.
    pub fn entry_allows(
        &self,
        view: &NamespaceView<'_>,
        caller: &Caller,
        row: &KeyRow,
        right: Right,
    ) -> Result<bool, CoreError> {
        let owner = controls::effective_owner(view, &self.bucket, row)?;
        Ok(self.allows(view, caller, parent_right(right))?
            && has_permission_in(view, &self.bucket, caller, (owner, &row.metadata.acl), right)?)
    }

    /// Returns whether the caller is an outsider whom the bucket's ACL does not admit for this access.
    pub fn excludes_outsider(
        &self,
        view: &NamespaceView<'_>,
        caller: &Caller,
        required: &RequiredAccess,
    ) -> Result<bool, CoreError> {
        Ok(self.is_outsider && !self.allows(view, caller, parent_right(required.right))?)
    }

    /// Checks the ACLs of the bucket, and of the prefix or key in it.
    ///
    /// # Errors
    /// `PermissionDenied`, which names the missing permission and its target.
    pub fn check(&self, view: &NamespaceView<'_>, caller: &Caller, required: &RequiredAccess) -> Result<(), CoreError> {
        let Self { address, bucket, .. } = self;
        let right = required.right;
        if caller.is_allowed_by_policy() || self.is_owned_by(caller) {
            return Ok(());
        }
        let check_bucket = |right| match self.allows(view, caller, right)? {
            true => Ok(()),
            false => Err(denied(caller, right, &AclTarget::Bucket(address.clone()))),
        };
        match &required.target {
            AclTarget::Bucket(_) if required.admits_writers && self.allows(view, caller, Right::Write)? => Ok(()),
            AclTarget::Volume(_) | AclTarget::Bucket(_) => check_bucket(right),
            AclTarget::Prefix(_, prefix) => {
                check_bucket(parent_right(right))?;
                match acl::get(view, BucketId(bucket.id), prefix.as_bytes())? {
                    Some(row) if !has_permission_in(view, bucket, caller, (&row.owner, &row.acl), right)? => {
                        Err(denied(caller, right, &required.target))
                    }
                    Some(_) => Ok(()),
                    // Creating a prefix ACL can lock other users out, so it requires the same permission on the bucket.
                    None => check_bucket(right),
                }
            }
            AclTarget::Key(_, key, version) => {
                check_bucket(parent_right(right))?;
                if !self.prefix_allows(view, caller, key, version.as_ref(), required)? {
                    return Err(denied(caller, parent_right(right), &required.target));
                }
                let Some(row) = find_row(view, bucket, key, version.as_ref())? else { return Ok(()) };
                let right = match right {
                    // Creating an existing directory changes nothing in it, but a marker replaces its metadata.
                    Right::Create if row.is_subdirectory() && (row.identity.implicit || !required.overwrites()) => {
                        return Ok(());
                    }
                    Right::Create => Right::Write,
                    right => right,
                };
                let owner = controls::effective_owner(view, bucket, &row)?;
                match has_permission_in(view, bucket, caller, (owner, &row.metadata.acl), right)? {
                    true => Ok(()),
                    false => Err(denied(caller, right, &required.target)),
                }
            }
        }
    }

    /// Returns whether POSIX permissions may allow a request that the ACLs do not allow. A prefix ACL still restricts
    /// its keys, and so does the ACL of a bucket that is not shared.
    pub fn admits(
        &self,
        view: &NamespaceView<'_>,
        caller: &Caller,
        required: &RequiredAccess,
    ) -> Result<bool, CoreError> {
        let bucket = &self.bucket;
        let right = parent_right(required.right);
        if !bucket.is_shared() && !self.allows(view, caller, right)? {
            return Ok(false);
        }
        match &required.target {
            AclTarget::Key(_, key, version) => self.prefix_allows(view, caller, key, version.as_ref(), required),
            _ => Ok(true),
        }
    }

    /// Returns whether the longest prefix of `key` that has an ACL permits the `required` access to the key. A directory
    /// is matched with a trailing slash, so a prefix ACL covers the directory of the same name.
    fn prefix_allows(
        &self,
        view: &NamespaceView<'_>,
        caller: &Caller,
        key: &KeyName,
        version: Option<&VersionId>,
        required: &RequiredAccess,
    ) -> Result<bool, CoreError> {
        if self.bucket.prefix_acl_count == 0 {
            return Ok(true);
        }
        let mut path = key.as_bytes().to_vec();
        if !path.ends_with(b"/")
            && (required.makes_directory()
                || find_row(view, &self.bucket, key, version)?.is_some_and(|row| row.is_subdirectory()))
        {
            path.push(b'/');
        }
        self.path_allows(view, caller, &path, parent_right(required.right))
    }

    /// Like [`Self::prefix_allows`], for a path that ends in `/` if it is a directory's. A path in a snapshot is matched
    /// without its `.snapshot/NAME/`, and one in the trash also under its original.
    pub fn path_allows(
        &self,
        view: &NamespaceView<'_>,
        caller: &Caller,
        path: &[u8],
        right: Right,
    ) -> Result<bool, CoreError> {
        let Self { address, bucket, .. } = self;
        let allows = |path: &[u8]| -> Result<bool, CoreError> {
            let Some(row) = longest_prefix(view, bucket, path)? else { return Ok(true) };
            has_permission_in(view, bucket, caller, (&row.owner, &row.acl), right)
        };
        let place = Place::parse(path, bucket.layout() == Layout::FileSystemOptimized);
        if let Some(home) = place.trash().filter(|trash| trash.typed.is_some()).and_then(|trash| trash.user) {
            // The entry has left the prefix that protected it from the bucket's other users.
            if !original::is_home_of(caller, home) {
                return Ok(false);
            }
            let original =
                if right == Right::Read { original::of(view, (address, bucket), path, |_| true)? } else { None };
            for path in original.into_iter().flat_map(|it| it.alternatives.into_iter().flatten().chain([it.path])) {
                if !allows(&path)? {
                    return Ok(false);
                }
            }
        }
        // Until a bucket has snapshots, its keys can have any name.
        allows(if bucket.last_snapshot == 0 { path } else { &place.path })
    }
}

/// Returns whether a prefix ACL below `directory` may refuse the caller `right`.
pub(crate) fn refuses_below(
    view: &NamespaceView<'_>,
    caller: &Caller,
    bucket: &BucketRow,
    directory: &[u8],
    right: Right,
) -> Result<bool, CoreError> {
    let start = acl::key(BucketId(bucket.id), directory);
    for (index, entry) in view.scan_prefix(acl::TABLE, &start, Bound::Unbounded)?.enumerate() {
        let row: PrefixRow = decode(acl::TABLE, entry?.1)?;
        if index == view.limits.tree_paths || !has_permission_in(view, bucket, caller, (&row.owner, &row.acl), right)? {
            return Ok(true);
        }
    }
    Ok(false)
}
