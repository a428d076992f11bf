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
//! ACL, so that a bucket owner cannot override an admin's decision about the whole volume.
//!
//! Outside the tenant's volume, a tenant's user is an *outsider*. The `world` entries of volumes and buckets give an
//! outsider nothing but the passage through a volume, to a bucket that is shared with the user in another way.
//!
//! A bucket's public access block and object ownership limit the entries and owners in it (see [`controls`]).
//!
//! Admins have all permissions. Owners have all permissions on their volume or bucket and everything in it. Renaming or
//! deleting a whole directory needs a permission on the directory. `permissions/contents.rs` checks the entries in it.

use std::borrow::Cow;
use std::ops::Bound;
use std::sync::Arc;

use ozone_common::acl::{ACL_LENGTH_MAX, Entry, Right, Rights, Scope, Subject};
use ozone_common::id::BucketId;
use ozone_common::name::trash_home;
use ozone_common::name::{KeyName, VolumeName, split_snapshot};
use ozone_common::{Error, ErrorCode};
use ozone_iam::{Action, Aliases, BucketNames};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::tenant;
use crate::core::buckets::{controls, link};
use crate::core::command::{Address, Caller, Member, RequiredAccess, VersionId};
use crate::core::directories::path::Directory;
use crate::core::directories::{trash, tree};
use crate::core::keys::condition::key_not_found;
use crate::core::permissions::TREE_PATHS_MAX;
use crate::core::site;
use crate::core::snapshots::snapshot;
use crate::core::snapshots::snapshottable::Snapshottable;
use crate::core::transaction::{Tx, bucket_address, find_bucket, find_bucket_or_link, volume_not_found};
use crate::core::versions::version;
use crate::core::{CoreError, NamespaceView};
use crate::tables::acl::{self, AclRow, PrefixRow};
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::cluster_pair::is_leftovers;
use crate::tables::key::KeyRow;
use crate::tables::volume::{self, VolumeRow};
use crate::tables::{decode, encode};

/// A resource that can have an ACL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AclTarget {
    /// A volume.
    Volume(VolumeName),
    /// A bucket.
    Bucket(Address),
    /// A key, a directory, or a specific version of a key.
    Key(Address, KeyName, Option<VersionId>),
    /// All keys that start with a prefix. The prefix ends in `/`.
    Prefix(Address, KeyName),
}

impl std::fmt::Display for AclTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Volume(volume) => write!(f, "volume `/{volume}`"),
            Self::Bucket(address) => write!(f, "bucket `{address}`"),
            Self::Key(address, key, _) => write!(f, "key `{address}/{key}`"),
            Self::Prefix(address, prefix) => write!(f, "prefix `{address}/{prefix}`"),
        }
    }
}

/// A change to an ACL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AclChange {
    /// Adds permissions.
    Add(Vec<Entry>),
    /// Removes permissions.
    Remove(Vec<Entry>),
    /// Replaces the whole ACL.
    Set(Vec<Entry>),
}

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
            if !volume_allows(view, caller, ignores_world, address.volume.as_str(), &volume, volume_right)? {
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
            && has_permission_in(view, &self.bucket, caller, (owner, &row.acl), right)?)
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
                if !prefix_allows(view, caller, bucket, key, version.as_ref(), required)? {
                    return Err(denied(caller, parent_right(right), &required.target));
                }
                let Some(row) = find_row(view, bucket, key, version.as_ref())? else { return Ok(()) };
                let right = match right {
                    // Creating an existing directory changes nothing in it, but a marker replaces its metadata.
                    Right::Create if row.is_subdirectory() && (row.implicit || !required.overwrites()) => return Ok(()),
                    Right::Create => Right::Write,
                    right => right,
                };
                let owner = controls::effective_owner(view, bucket, &row)?;
                match has_permission_in(view, bucket, caller, (owner, &row.acl), right)? {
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
            AclTarget::Key(_, key, version) => prefix_allows(view, caller, bucket, key, version.as_ref(), required),
            _ => Ok(true),
        }
    }
}

impl Tx<'_> {
    /// Returns the owner to store in a new row: the caller, or an empty string if the caller owns the bucket.
    pub fn owner_for_new_row(&self, bucket: &BucketRow) -> String {
        self.stored_owner(bucket, self.caller.owner_name().to_owned())
    }

    /// Returns the form in which a row stores `owner`, which is empty for the bucket's owner.
    pub fn stored_owner(&self, bucket: &BucketRow, owner: String) -> String {
        let owns_bucket = owner == bucket.owner || self.caller.is(&owner) && self.caller.is(&bucket.owner);
        if owns_bucket { String::new() } else { owner }
    }
}

/// Returns the user who owns a key or directory.
pub(crate) fn owner_of<'a>(row: &'a KeyRow, bucket: &'a BucketRow) -> &'a str {
    if row.owner.is_empty() { &bucket.owner } else { &row.owner }
}

/// Returns the row of the key, directory or version that a lookup of `key` would return.
pub(crate) fn find_row(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    key: &KeyName,
    version: Option<&VersionId>,
) -> Result<Option<KeyRow>, CoreError> {
    if let Some(version) = version {
        return Ok(version::find(view, bucket, key.as_bytes(), version)?.and_then(|found| found.row));
    }
    let found = snapshot::resolve(view, bucket, key.as_bytes()).and_then(|resolved| {
        match Snapshottable::from_snapshot_directory(view, bucket, key.as_bytes())? {
            // `.snapshot` has the ACL of its parent directory. The bucket's root directory has no ACL.
            Some(directory) => Ok(Some(directory.row).filter(|row| row.is_subdirectory())),
            None if resolved.path.is_empty() => Ok(None),
            None => {
                Ok(tree::find_file_or_directory(view, bucket, &resolved.path, resolved.as_of)?.map(|entry| entry.row))
            }
        }
    });
    match found {
        Ok(found) => Ok(found),
        // The operation itself reports the invalid name.
        Err(CoreError::Rejected(_)) => Ok(None),
        Err(stop) => Err(stop),
    }
}

/// Returns whether the longest prefix of `key` that has an ACL permits the `required` access to the key.
///
/// A path into a snapshot is matched without its `.snapshot/NAME/` component. A directory is matched with a trailing
/// slash, so a prefix ACL covers the directory of the same name.
fn prefix_allows(
    view: &NamespaceView<'_>,
    caller: &Caller,
    bucket: &BucketRow,
    key: &KeyName,
    version: Option<&VersionId>,
    required: &RequiredAccess,
) -> Result<bool, CoreError> {
    if bucket.prefix_acl_count == 0 {
        return Ok(true);
    }
    let in_snapshot = match snapshot::resolve(view, bucket, key.as_bytes()) {
        Ok(resolved) => resolved.as_of.is_some(),
        Err(CoreError::Rejected(_)) => false,
        Err(stop) => return Err(stop),
    };
    let mut path = match split_snapshot(key.as_bytes()) {
        Some((directory, _, rest)) if in_snapshot => [directory, rest].concat(),
        _ => key.as_bytes().to_vec(),
    };
    if !path.ends_with(b"/")
        && (required.makes_directory()
            || find_row(view, bucket, key, version)?.is_some_and(|row| row.is_subdirectory()))
    {
        path.push(b'/');
    }
    path_allows(view, caller, bucket, &path, parent_right(required.right))
}

/// Like [`prefix_allows`], for a path that is not in a snapshot, and that ends in `/` if it is a directory's.
pub(crate) fn path_allows(
    view: &NamespaceView<'_>,
    caller: &Caller,
    bucket: &BucketRow,
    path: &[u8],
    right: Right,
) -> Result<bool, CoreError> {
    let allows = |path: &[u8]| -> Result<bool, CoreError> {
        let Some(row) = longest_prefix(view, bucket, path)? else { return Ok(true) };
        has_permission_in(view, bucket, caller, (&row.owner, &row.acl), right)
    };
    if bucket.layout() == Layout::FileSystemOptimized
        && let Some((home, _)) = trash::split(path)
    {
        // The original path is not always known, so other users are denied all access to a user's trash.
        let is_home_of = |user: &str| home == trash_home(user).as_bytes();
        let is_own_trash = is_home_of(caller.owner_name())
            || caller.member.as_ref().is_some_and(|member| is_home_of(&member.qualified_name));
        if !is_own_trash {
            return Ok(false);
        }
        let action = if right == Right::Read { Action::GetObject } else { Action::PutObject };
        let address = bucket_address(view, BucketId(bucket.id))?;
        let names = address.as_ref().map(|address| BucketNames {
            volume: address.volume.as_str(),
            bucket: address.bucket.as_str(),
            links: &bucket.trash_links,
        });
        for original in Aliases::of(path, action, names).originals {
            if !allows(&original)? {
                return Ok(false);
            }
        }
    }
    allows(path)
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
        if index == TREE_PATHS_MAX || !has_permission_in(view, bucket, caller, (&row.owner, &row.acl), right)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the row of the longest prefix of `key` that has an ACL.
fn longest_prefix(view: &NamespaceView<'_>, bucket: &BucketRow, key: &[u8]) -> Result<Option<PrefixRow>, CoreError> {
    if bucket.prefix_acl_count == 0 {
        return Ok(None);
    }
    for (slash, _) in key.iter().enumerate().rev().filter(|(_, byte)| **byte == b'/') {
        if let Some(row) = acl::get(view, BucketId(bucket.id), &key[..=slash])? {
            return Ok(Some(row));
        }
    }
    Ok(None)
}

/// Returns the ACL that a new child inherits from its parent's `entries`. Each DEFAULT entry becomes an ACCESS entry. A
/// directory also keeps the DEFAULT entries, for its own children.
fn inherited_entries(entries: &[AclRow], to_directory: bool) -> Vec<AclRow> {
    let defaults = || entries.iter().filter(|row| row.default);
    let mut inherited: Vec<AclRow> = defaults().map(|row| AclRow { default: false, ..row.clone() }).collect();
    if to_directory {
        inherited.extend(defaults().cloned());
    }
    inherited
}

/// Like [`inherited_entries`], for a child in `bucket`. It inherits no public entry while the bucket blocks new ones.
fn inherited_in(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    entries: &[AclRow],
    to_directory: bool,
) -> Result<Vec<AclRow>, CoreError> {
    let mut inherited = inherited_entries(entries, to_directory);
    if inherited.iter().any(AclRow::is_public) && controls::public_access_block(view, bucket)?.block_public_acls {
        inherited.retain(|row| !row.is_public());
    }
    Ok(inherited)
}

/// Returns the initial ACL of a new bucket. A link is readable by all authenticated users, because the ACL of its
/// target decides what they may do.
pub(crate) fn for_new_bucket(volume: &VolumeRow, is_link: bool) -> Vec<AclRow> {
    if is_link {
        let rights = Right::Read.into();
        return vec![AclRow::from(&Entry { subject: Subject::World, rights, scope: Scope::Access })];
    }
    inherited_entries(&volume.acl, false)
}

/// Returns the ACL of a volume that is created for the filesystem's root, which all users must be able to reach.
pub(crate) fn for_filesystem_volume() -> Vec<AclRow> {
    vec![AclRow::from(&Entry { subject: Subject::World, rights: Right::Read.into(), scope: Scope::Access })]
}

/// Returns the initial ACL of a new directory, inherited from its parent directory or, at the top level, the bucket.
pub(crate) fn for_new_directory(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    ancestors: &[Arc<Directory>],
) -> Result<Vec<AclRow>, CoreError> {
    inherited_in(view, bucket, ancestors.last().map_or(&bucket.acl, |parent| &parent.row.acl), true)
}

/// Returns the initial ACL of a new key. It is inherited from the longest prefix that has an ACL, else from the parent
/// directory, else from the bucket.
pub(crate) fn for_new_key(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    ancestors: &[Arc<Directory>],
    name: &[u8],
) -> Result<Vec<AclRow>, CoreError> {
    let path = match bucket.layout() {
        Layout::ObjectStore => name.to_vec(),
        // The last path component is not needed, because a prefix ends in `/`.
        Layout::FileSystemOptimized => ancestors.iter().flat_map(|directory| &directory.name[8..]).copied().collect(),
    };
    if let Some(prefix) = longest_prefix(view, bucket, &path)? {
        return inherited_in(view, bucket, &prefix.acl, false);
    }
    inherited_in(view, bucket, ancestors.last().map_or(&bucket.acl, |parent| &parent.row.acl), false)
}

/// Returns whether `entry` is an ACCESS entry for the owner, who has all permissions anyway.
fn is_owner_entry(entry: &Entry, owner: &str) -> bool {
    entry.scope == Scope::Access && matches!(&entry.subject, Subject::User(user) if user == owner)
}

/// Applies `change` to an ACL and returns whether the ACL changed.
fn apply(rows: &mut Vec<AclRow>, owner: &str, change: &AclChange) -> Result<bool, Error> {
    let before = rows.clone();
    let is_owner_entry = |entry: &Entry| is_owner_entry(entry, owner);
    let (AclChange::Add(entries) | AclChange::Remove(entries) | AclChange::Set(entries)) = change;
    if matches!(change, AclChange::Remove(_)) && entries.iter().any(is_owner_entry) {
        return Err(Error::invalid(format!("cannot remove permissions of owner `{owner}`; change the owner first")));
    }
    if matches!(change, AclChange::Set(_)) {
        rows.clear();
    }
    for entry in entries.iter().filter(|entry| !is_owner_entry(entry)) {
        let row = AclRow::from(entry);
        let index =
            rows.iter().position(|old| (old.kind, &old.name, old.default) == (row.kind, &row.name, row.default));
        let old = index.map_or(Rights::default(), |index| Rights::from_bits(rows[index].rights));
        let rights = match change {
            AclChange::Remove(_) => old.without(entry.rights),
            _ => old.with(entry.rights),
        };
        match index {
            Some(index) if rights.is_empty() => drop(rows.remove(index)),
            Some(index) => rows[index].rights = rights.bits(),
            None if rights.is_empty() => {}
            None => rows.push(row),
        }
    }
    if rows.len() > ACL_LENGTH_MAX {
        return Err(Error::invalid(format!("ACL of {} entries exceeds the maximum of {ACL_LENGTH_MAX}", rows.len())));
    }
    Ok(*rows != before)
}

/// Converts an ACL to its wire form, which starts with the owner's implicit entry.
fn acl_info(owner: &str, rows: &[AclRow], changed: bool) -> om::Acl {
    let owner_entry = Entry { subject: Subject::User(owner.to_owned()), rights: Rights::ALL, scope: Scope::Access };
    let entries = Some(owner_entry).into_iter().filter(|_| !owner.is_empty()).chain(rows.iter().map(Entry::from));
    om::Acl { entries: entries.map(|entry| entry.to_string()).collect(), changed }
}

fn prefix_not_found(object: &AclTarget) -> CoreError {
    Error::new(ErrorCode::PrefixNotFound, format!("{object} has no ACL")).into()
}

/// Returns the ACL of a target.
pub(crate) fn get(view: &NamespaceView<'_>, target: &AclTarget) -> Result<om::Acl, CoreError> {
    match target {
        AclTarget::Volume(name) => {
            let row = volume::get(view, name.as_str())?.ok_or_else(|| volume_not_found(name.as_str()))?;
            Ok(acl_info(&row.owner, &row.acl, false))
        }
        AclTarget::Bucket(address) => {
            let row = find_bucket_or_link(view, address)?;
            Ok(acl_info(&row.owner, &row.acl, false))
        }
        AclTarget::Key(address, key, version) => {
            let bucket = find_bucket(view, address)?;
            let row = find_row(view, &bucket, key, version.as_ref())?.ok_or_else(|| key_not_found(key))?;
            Ok(acl_info(controls::effective_owner(view, &bucket, &row)?, &row.acl, false))
        }
        AclTarget::Prefix(address, prefix) => {
            let bucket = find_bucket(view, address)?;
            let row =
                acl::get(view, BucketId(bucket.id), prefix.as_bytes())?.ok_or_else(|| prefix_not_found(target))?;
            Ok(acl_info(&row.owner, &row.acl, false))
        }
    }
}

/// Refuses a public entry in a bucket that blocks public ACLs. The ACL of a volume or link opens no bucket by itself.
fn check_public_entries(view: &NamespaceView<'_>, target: &AclTarget, change: &AclChange) -> Result<(), CoreError> {
    let (AclChange::Add(entries) | AclChange::Set(entries)) = change else { return Ok(()) };
    let Some(entry) = entries.iter().find(|entry| AclRow::from(*entry).is_public()) else { return Ok(()) };
    let bucket = match target {
        AclTarget::Volume(_) => return Ok(()),
        AclTarget::Bucket(address) => find_bucket_or_link(view, address)?,
        AclTarget::Key(address, ..) | AclTarget::Prefix(address, _) => find_bucket(view, address)?,
    };
    if bucket.link.is_some() || !controls::public_access_block(view, &bucket)?.block_public_acls {
        return Ok(());
    }
    let text = format!(
        "cannot grant `{entry}` on {target}: the bucket blocks public access; name users or groups, or change its \
         public access block in the console or over S3"
    );
    Err(Error::new(ErrorCode::PermissionDenied, text).into())
}

/// Changes the ACL of a target and returns the resulting ACL.
pub(crate) fn change(tx: &mut Tx<'_>, target: &AclTarget, change: &AclChange) -> Result<Op, CoreError> {
    check_public_entries(tx.view, target, change)?;
    let reply = match target {
        AclTarget::Volume(name) => {
            let mut row = volume::get(tx.view, name.as_str())?.ok_or_else(|| volume_not_found(name.as_str()))?;
            let changed = apply(&mut row.acl, &row.owner, change)?;
            crate::core::buckets::volume::put(tx, name, &row);
            acl_info(&row.owner, &row.acl, changed)
        }
        AclTarget::Bucket(address) => {
            let mut row = find_bucket_or_link(tx.view, address)?;
            let changed = apply(&mut row.acl, &row.owner, change)?;
            if let Some(source) = link::target(&row)?.filter(|_| !changed && matches!(change, AclChange::Remove(_))) {
                let text =
                    format!("link `{address}` has no such entry; to revoke access, change its source `{source}`");
                return Err(Error::invalid(text).into());
            }
            tx.put_bucket(&row)?;
            acl_info(&row.owner, &row.acl, changed)
        }
        AclTarget::Key(address, key, _) => {
            let bucket = tx.bucket(address)?;
            let id = BucketId(bucket.id);
            let entry = tree::find_file_or_directory(tx.view, &bucket, key.as_bytes(), None)?
                .ok_or_else(|| key_not_found(key))?;
            let mut entries = entry.row.acl.clone();
            let owner = controls::effective_owner(tx.view, &bucket, &entry.row)?;
            let changed = apply(&mut entries, owner, change)?;
            let reply = acl_info(owner, &entries, changed);
            if changed {
                let row =
                    KeyRow { acl: entries, implicit: false, ..tx.supersede(id, &entry.location.name, &entry.row)? };
                tx.put_row(id, &entry.location.name, &site::access::changed(tx, &bucket, row))?;
            }
            reply
        }
        AclTarget::Prefix(address, prefix) => {
            let mut bucket = tx.bucket(address)?;
            let id = BucketId(bucket.id);
            let existing = acl::get(tx.view, id, prefix.as_bytes())?;
            if existing.is_none() && matches!(change, AclChange::Remove(_)) {
                return Err(prefix_not_found(target));
            }
            let is_new = existing.is_none();
            let mut row = existing
                .unwrap_or_else(|| PrefixRow { owner: tx.caller.owner_name().to_owned(), ..PrefixRow::default() });
            // A prefix ACL without entries restricts the prefix to its owner. The ACL is deleted if it is set to an
            // empty list, or if the owner's entry is removed when no other entries remain.
            let delete_row = match change {
                AclChange::Add(_) => false,
                AclChange::Set(entries) => entries.is_empty(),
                AclChange::Remove(entries) => {
                    row.acl.is_empty()
                        && !entries.is_empty()
                        && entries.iter().all(|entry| is_owner_entry(entry, &row.owner))
                }
            };
            let changed = if delete_row {
                row.acl.clear();
                !is_new
            } else {
                apply(&mut row.acl, &row.owner, change)? || is_new
            };
            let count = u64::from(!delete_row);
            bucket.prefix_acl_count = bucket.prefix_acl_count + count - u64::from(!is_new);
            tx.put_bucket(&bucket)?;
            match count {
                0 => tx.batch.delete(acl::TABLE, acl::key(id, prefix.as_bytes())),
                _ => tx.batch.put(acl::TABLE, acl::key(id, prefix.as_bytes()), encode(&row)),
            }
            acl_info(&row.owner, &row.acl, changed)
        }
    };
    Ok(Op::Acl(reply))
}
