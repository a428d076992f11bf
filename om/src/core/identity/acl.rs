//! Apache Ozone's native ACLs for volumes, buckets, prefixes and keys. Access is denied unless the caller owns the
//! target or an ACL grants the permission.
//!
//! ```text
//!   target   required permissions
//!   volume   the requested permission; WRITE to create a bucket in the volume
//!   bucket   READ on the volume, and the requested permission on the bucket
//!   key      READ on the volume;
//!            READ (for writes: WRITE) on the bucket and on the longest prefix that has an ACL;
//!            except for writes, the requested permission on the key
//! ```
//! A request that the S3 gateway has authorized skips the ACLs of the bucket and key. It must still pass the volume's
//! ACL, so that a bucket owner cannot override an admin's decision about the whole volume.
//!
//! Admins have all permissions. Owners have all permissions on their volume or bucket and everything in it. Renaming or
//! deleting a whole directory needs a permission only on the directory, because the change is a single step regardless
//! of the directory's size.

use std::sync::Arc;

use ozone_common::acl::{ACL_LENGTH_MAX, Entry, Right, Rights, Scope, Subject};
use ozone_common::id::BucketId;
use ozone_common::name::trash_home;
use ozone_common::name::{KeyName, VolumeName, split_snapshot};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::tenant;
use crate::core::buckets::link;
use crate::core::command::{Address, Caller, VersionId};
use crate::core::directories::path::Directory;
use crate::core::directories::{trash, tree};
use crate::core::keys::condition::no_key;
use crate::core::snapshots::snapshot;
use crate::core::snapshots::snapshottable::Snapshottable;
use crate::core::transaction::{Tx, find_bucket, find_own_bucket, no_volume};
use crate::core::versions::version;
use crate::core::{NamespaceView, Stop};
use crate::tables::acl::{self, AclRow, PrefixRow};
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::encode;
use crate::tables::key::KeyRow;
use crate::tables::volume::{self, VolumeRow};

/// A resource that can have an ACL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Object {
    /// A volume.
    Volume(VolumeName),
    /// A bucket.
    Bucket(Address),
    /// A key, a directory, or a specific version of a key.
    Key(Address, KeyName, Option<VersionId>),
    /// All keys that start with a prefix. The prefix ends in `/`.
    Prefix(Address, KeyName),
}

impl std::fmt::Display for Object {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Volume(volume) => write!(f, "volume `/{volume}`"),
            Self::Bucket(address) => write!(f, "bucket `{address}`"),
            Self::Key(address, key, _) => write!(f, "key `{address}/{key}`"),
            Self::Prefix(address, prefix) => write!(f, "prefix `{address}/{prefix}`"),
        }
    }
}

/// A permission that an operation requires on a target.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Need {
    /// The resource that the operation accesses.
    pub object: Object,
    /// The required permission.
    pub right: Right,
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

fn owns(by: &Caller, owner: &str) -> bool {
    !by.user.is_empty() && by.user == owner
}

fn is_given(by: &Caller, owner: &str, list: &[AclRow], right: Right) -> bool {
    owns(by, owner) || list.iter().any(|row| row.gives(&by.user, &by.groups, right))
}

/// Returns whether the caller has `right` on a volume. A tenant's users implicitly have READ, WRITE and LIST on the
/// tenant's volume, because they create their buckets there.
fn volume_gives(view: &dyn Read, by: &Caller, name: &str, row: &VolumeRow, right: Right) -> Result<bool, Stop> {
    if is_given(by, &row.owner, &row.acl, right) {
        return Ok(true);
    }
    let may_be_theirs = row.tenant && matches!(right, Right::Read | Right::Write | Right::List);
    Ok(may_be_theirs && tenant::of(&by.user) == Some(name) && tenant::role(view, by, name)? != 0)
}

fn denied(by: &Caller, right: Right, on: &Object) -> Stop {
    Error::new(ErrorCode::PermissionDenied, format!("user `{}` lacks permission {right} on {on}", by.user)).into()
}

/// Checks that the caller has the required access. The check passes if the target does not exist, so that the operation
/// itself reports the missing target.
///
/// # Errors
/// `PermissionDenied`, which names the missing permission and its target.
pub(crate) fn require(view: &NamespaceView<'_>, by: &Caller, need: &Need) -> Result<(), Stop> {
    if by.admin {
        return Ok(());
    }
    let right = need.right;
    let address = match &need.object {
        Object::Volume(name) => {
            return match volume::get(view, name.as_str())? {
                None if right == Right::Create => Err(denied(by, right, &need.object)),
                Some(row) if !volume_gives(view, by, name.as_str(), &row, right)? => {
                    Err(denied(by, right, &need.object))
                }
                _ => Ok(()),
            };
        }
        Object::Bucket(address) | Object::Key(address, ..) | Object::Prefix(address, _) => address,
    };
    let Some(volume) = volume::get(view, address.volume.as_str())? else { return Ok(()) };
    let to_volume = match (&need.object, right) {
        (Object::Bucket(_), Right::Create) => Right::Write,
        _ => Right::Read,
    };
    if !volume_gives(view, by, address.volume.as_str(), &volume, to_volume)? {
        return Err(denied(by, to_volume, &Object::Volume(address.volume.clone())));
    }
    let Some(bucket) = bucket::get(view, address.volume.as_str(), address.bucket.as_str())? else { return Ok(()) };
    let owns_volume = owns(by, &volume.owner);
    // On a bucket link, these permissions apply to the link itself. All others apply to the bucket that it points to.
    let of_name = matches!(right, Right::Create | Right::Delete | Right::ReadAcl | Right::WriteAcl);
    if let Some(real) = link::target(&bucket)?
        && !(of_name && matches!(need.object, Object::Bucket(_)))
    {
        if !by.judged && !owns_volume && !is_given(by, &bucket.owner, &bucket.acl, Right::Read) {
            return Err(denied(by, Right::Read, &Object::Bucket(address.clone())));
        }
        let object = match &need.object {
            Object::Key(_, key, version) => Object::Key(real, key.clone(), *version),
            Object::Prefix(_, prefix) => Object::Prefix(real, prefix.clone()),
            _ => Object::Bucket(real),
        };
        return match link::follow(view, address) {
            Ok(_) => require(view, by, &Need { object, right }),
            // The link is dangling or part of a cycle.
            Err(Stop::Refused(_)) => Ok(()),
            Err(stop) => Err(stop),
        };
    }
    // A volume's owner owns the buckets in the volume, but not the targets of its links, which were checked above.
    if owns_volume || by.judged {
        return Ok(());
    }
    let on_bucket = |right| match is_given(by, &bucket.owner, &bucket.acl, right) {
        true => Ok(()),
        false => Err(denied(by, right, &Object::Bucket(address.clone()))),
    };
    let writes = matches!(right, Right::Create | Right::Write);
    let to_parents = if writes { Right::Write } else { Right::Read };
    match &need.object {
        Object::Volume(_) => Ok(()),
        Object::Bucket(_) if right == Right::Create => Ok(()),
        Object::Bucket(_) => on_bucket(right),
        _ if owns(by, &bucket.owner) => Ok(()),
        Object::Prefix(_, prefix) => {
            on_bucket(to_parents)?;
            match acl::get(view, BucketId(bucket.id), prefix.as_bytes())? {
                Some(row) if !is_given(by, &row.owner, &row.acl, right) => Err(denied(by, right, &need.object)),
                Some(_) => Ok(()),
                // Creating a prefix ACL can lock other users out, so it requires the same permission on the bucket.
                None => on_bucket(right),
            }
        }
        Object::Key(_, key, version) => {
            on_bucket(to_parents)?;
            if !prefixes_give(view, by, &bucket, key, *version, to_parents)? {
                return Err(denied(by, to_parents, &need.object));
            }
            if writes {
                return Ok(());
            }
            match find(view, &bucket, key, *version)? {
                Some(row) if !is_given(by, owner_of(&row, &bucket), &row.acl, right) => {
                    Err(denied(by, right, &need.object))
                }
                _ => Ok(()),
            }
        }
    }
}

impl Tx<'_> {
    /// Checks access to a target that is known only while the command executes. Passes if ACLs are disabled.
    pub fn allows(&self, need: &Need) -> Result<(), Stop> {
        if self.settings.acl_enabled { require(self.view, &self.by, need) } else { Ok(()) }
    }

    /// Returns the owner to store in a new row: the caller, or an empty string if the caller owns the bucket.
    pub fn own(&self, bucket: &BucketRow) -> String {
        if self.by.user == bucket.owner { String::new() } else { self.by.user.clone() }
    }
}

fn owner_of<'a>(row: &'a KeyRow, bucket: &'a BucketRow) -> &'a str {
    if row.owner.is_empty() { &bucket.owner } else { &row.owner }
}

/// Returns the row of the key, directory or version that a lookup of `key` would return.
fn find(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    key: &KeyName,
    version: Option<VersionId>,
) -> Result<Option<KeyRow>, Stop> {
    if let Some(version) = version {
        return Ok(version::find(view, bucket, key.as_bytes(), version)?.and_then(|found| found.row));
    }
    let found = snapshot::resolve(view, bucket, key.as_bytes()).and_then(|at| {
        match Snapshottable::of_folder(view, bucket, key.as_bytes())? {
            // `.snapshot` has the ACL of its parent directory. The bucket's root directory has no ACL.
            Some(of) => Ok(Some(of.row).filter(|row| row.directory != 0)),
            None if at.path.is_empty() => Ok(None),
            None => Ok(tree::find_either(view, bucket, &at.path, at.moment)?.map(|entry| entry.row)),
        }
    });
    match found {
        Ok(found) => Ok(found),
        // The operation itself reports the invalid name.
        Err(Stop::Refused(_)) => Ok(None),
        Err(stop) => Err(stop),
    }
}

/// Returns whether the longest prefix of `key` that has an ACL grants `right`.
///
/// A path into a snapshot is matched without its `.snapshot/NAME/` component. A directory is matched with a trailing
/// slash, so a prefix ACL covers the directory of the same name.
fn prefixes_give(
    view: &NamespaceView<'_>,
    by: &Caller,
    bucket: &BucketRow,
    key: &KeyName,
    version: Option<VersionId>,
    right: Right,
) -> Result<bool, Stop> {
    if bucket.prefixes == 0 {
        return Ok(true);
    }
    let is_past = match snapshot::resolve(view, bucket, key.as_bytes()) {
        Ok(at) => at.moment.is_some(),
        Err(Stop::Refused(_)) => false,
        Err(stop) => return Err(stop),
    };
    let mut path = match split_snapshot(key.as_bytes()) {
        Some((directory, _, rest)) if is_past => [directory, rest].concat(),
        _ => key.as_bytes().to_vec(),
    };
    if !path.ends_with(b"/") && find(view, bucket, key, version)?.is_some_and(|row| row.directory != 0) {
        path.push(b'/');
    }
    let gives = |path: &[u8]| -> Result<bool, Stop> {
        Ok(longest(view, bucket, path)?.is_none_or(|row| is_given(by, &row.owner, &row.acl, right)))
    };
    if bucket.layout() == Layout::FileSystemOptimized
        && let Some((home, old)) = trash::split(&path)
    {
        // A name that collides in the trash gets a numeric suffix, so it may no longer match its original prefix. Other
        // users are therefore denied all access to a user's trash.
        let is_own = home == trash_home(&by.user).as_bytes();
        if !is_own || (right == Right::Read && !gives(old)?) {
            return Ok(false);
        }
    }
    gives(&path)
}

/// Returns the row of the longest prefix of `key` that has an ACL.
fn longest(view: &dyn Read, bucket: &BucketRow, key: &[u8]) -> Result<Option<PrefixRow>, Stop> {
    if bucket.prefixes == 0 {
        return Ok(None);
    }
    for (at, _) in key.iter().enumerate().rev().filter(|(_, byte)| **byte == b'/') {
        if let Some(row) = acl::get(view, BucketId(bucket.id), &key[..=at])? {
            return Ok(Some(row));
        }
    }
    Ok(None)
}

/// Returns the ACL that a new child inherits from its parent's `entries`. Each DEFAULT entry becomes an ACCESS entry. A
/// directory also keeps the DEFAULT entries, for its own children.
fn passed_on(list: &[AclRow], to_directory: bool) -> Vec<AclRow> {
    let defaults = || list.iter().filter(|row| row.default);
    let mut out: Vec<AclRow> = defaults().map(|row| AclRow { default: false, ..row.clone() }).collect();
    if to_directory {
        out.extend(defaults().cloned());
    }
    out
}

/// Returns the initial ACL of a new bucket. A link is readable by all authenticated users, because the ACL of its
/// target decides what they may do.
pub(crate) fn of_new_bucket(volume: &VolumeRow, is_link: bool) -> Vec<AclRow> {
    if is_link {
        let rights = Right::Read.into();
        return vec![AclRow::from(&Entry { subject: Subject::World, rights, scope: Scope::Access })];
    }
    passed_on(&volume.acl, false)
}

/// Returns the initial ACL of a new directory, inherited from its parent directory or, at the top level, the bucket.
pub(crate) fn of_new_directory(bucket: &BucketRow, above: &[Arc<Directory>]) -> Vec<AclRow> {
    passed_on(above.last().map_or(&bucket.acl, |parent| &parent.row.acl), true)
}

/// Returns the initial ACL of a new key. It is inherited from the longest prefix that has an ACL, else from the parent
/// directory, else from the bucket.
pub(crate) fn of_new_key(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    above: &[Arc<Directory>],
    name: &[u8],
) -> Result<Vec<AclRow>, Stop> {
    let path = match bucket.layout() {
        Layout::ObjectStore => name.to_vec(),
        // The last path component is not needed, because a prefix ends in `/`.
        Layout::FileSystemOptimized => above.iter().flat_map(|directory| &directory.name[8..]).copied().collect(),
    };
    if let Some(prefix) = longest(view, bucket, &path)? {
        return Ok(passed_on(&prefix.acl, false));
    }
    Ok(passed_on(above.last().map_or(&bucket.acl, |parent| &parent.row.acl), false))
}

/// Returns whether `entry` is an ACCESS entry for the owner, who has all permissions anyway.
fn is_owners(entry: &Entry, owner: &str) -> bool {
    entry.scope == Scope::Access && matches!(&entry.subject, Subject::User(user) if user == owner)
}

/// Applies `change` to an ACL and returns whether the ACL changed.
fn apply(list: &mut Vec<AclRow>, owner: &str, change: &AclChange) -> Result<bool, Error> {
    let before = list.clone();
    let is_owners = |entry: &Entry| is_owners(entry, owner);
    let (AclChange::Add(entries) | AclChange::Remove(entries) | AclChange::Set(entries)) = change;
    if matches!(change, AclChange::Remove(_)) && entries.iter().any(is_owners) {
        return Err(Error::invalid(format!("cannot remove permissions of owner `{owner}`; change the owner first")));
    }
    if matches!(change, AclChange::Set(_)) {
        list.clear();
    }
    for entry in entries.iter().filter(|entry| !is_owners(entry)) {
        let row = AclRow::from(entry);
        let at = list.iter().position(|old| (old.kind, &old.name, old.default) == (row.kind, &row.name, row.default));
        let old = at.map_or(Rights::default(), |at| Rights::from_bits(list[at].rights));
        let rights = match change {
            AclChange::Remove(_) => old.without(entry.rights),
            _ => old.with(entry.rights),
        };
        match at {
            Some(at) if rights.is_empty() => drop(list.remove(at)),
            Some(at) => list[at].rights = rights.bits(),
            None if rights.is_empty() => {}
            None => list.push(row),
        }
    }
    if list.len() > ACL_LENGTH_MAX {
        return Err(Error::invalid(format!("ACL of {} entries exceeds the maximum of {ACL_LENGTH_MAX}", list.len())));
    }
    Ok(*list != before)
}

/// Converts an ACL to its wire form, which starts with the owner's implicit entry.
fn describe(owner: &str, list: &[AclRow], changed: bool) -> om::Acl {
    let own = Entry { subject: Subject::User(owner.to_owned()), rights: Rights::ALL, scope: Scope::Access };
    let entries = Some(own).into_iter().filter(|_| !owner.is_empty()).chain(list.iter().map(Entry::from));
    om::Acl { entries: entries.map(|entry| entry.to_string()).collect(), changed }
}

fn no_prefix(object: &Object) -> Stop {
    Error::new(ErrorCode::PrefixNotFound, format!("{object} has no ACL")).into()
}

/// Returns the ACL of a target.
pub(crate) fn get(view: &NamespaceView<'_>, object: &Object) -> Result<om::Acl, Stop> {
    match object {
        Object::Volume(name) => {
            let row = volume::get(view, name.as_str())?.ok_or_else(|| no_volume(name.as_str()))?;
            Ok(describe(&row.owner, &row.acl, false))
        }
        Object::Bucket(address) => {
            let row = find_own_bucket(view, address)?;
            Ok(describe(&row.owner, &row.acl, false))
        }
        Object::Key(address, key, version) => {
            let bucket = find_bucket(view, address)?;
            let row = find(view, &bucket, key, *version)?.ok_or_else(|| no_key(key))?;
            Ok(describe(owner_of(&row, &bucket), &row.acl, false))
        }
        Object::Prefix(address, prefix) => {
            let bucket = find_bucket(view, address)?;
            let row = acl::get(view, BucketId(bucket.id), prefix.as_bytes())?.ok_or_else(|| no_prefix(object))?;
            Ok(describe(&row.owner, &row.acl, false))
        }
    }
}

/// Changes the ACL of a target and returns the resulting ACL.
pub(crate) fn change(tx: &mut Tx<'_>, object: &Object, change: &AclChange) -> Result<Op, Stop> {
    let described = match object {
        Object::Volume(name) => {
            let mut row = volume::get(tx.view, name.as_str())?.ok_or_else(|| no_volume(name.as_str()))?;
            let changed = apply(&mut row.acl, &row.owner, change)?;
            crate::core::buckets::volume::put(tx, name, &row);
            describe(&row.owner, &row.acl, changed)
        }
        Object::Bucket(address) => {
            let mut row = find_own_bucket(tx.view, address)?;
            let changed = apply(&mut row.acl, &row.owner, change)?;
            tx.put_bucket(&row)?;
            describe(&row.owner, &row.acl, changed)
        }
        Object::Key(address, key, _) => {
            let bucket = tx.bucket(address)?;
            let id = BucketId(bucket.id);
            let entry = tree::find_either(tx.view, &bucket, key.as_bytes(), None)?.ok_or_else(|| no_key(key))?;
            let mut list = entry.row.acl.clone();
            let owner = owner_of(&entry.row, &bucket);
            let changed = apply(&mut list, owner, change)?;
            let described = describe(owner, &list, changed);
            if changed {
                let row = KeyRow { acl: list, ..tx.supersede(id, &entry.place.name, &entry.row)? };
                tx.put_row(id, &entry.place.name, &row)?;
            }
            described
        }
        Object::Prefix(address, prefix) => {
            let mut bucket = tx.bucket(address)?;
            let id = BucketId(bucket.id);
            let there = acl::get(tx.view, id, prefix.as_bytes())?;
            if there.is_none() && matches!(change, AclChange::Remove(_)) {
                return Err(no_prefix(object));
            }
            let is_new = there.is_none();
            let mut row = there.unwrap_or_else(|| PrefixRow { owner: tx.by.user.clone(), ..PrefixRow::default() });
            // A prefix ACL without entries restricts the prefix to its owner. The ACL is deleted if it is set to an
            // empty list, or if the owner's entry is removed when no other entries remain.
            let ends = match change {
                AclChange::Add(_) => false,
                AclChange::Set(entries) => entries.is_empty(),
                AclChange::Remove(entries) => {
                    row.acl.is_empty() && entries.iter().all(|entry| is_owners(entry, &row.owner))
                }
            };
            let changed = if ends {
                row.acl.clear();
                !is_new
            } else {
                apply(&mut row.acl, &row.owner, change)? || is_new
            };
            let count = u64::from(!ends);
            bucket.prefixes = bucket.prefixes + count - u64::from(!is_new);
            tx.put_bucket(&bucket)?;
            match count {
                0 => tx.batch.delete(acl::TABLE, acl::key(id, prefix.as_bytes())),
                _ => tx.batch.put(acl::TABLE, acl::key(id, prefix.as_bytes()), encode(&row)),
            }
            describe(&row.owner, &row.acl, changed)
        }
    };
    Ok(Op::Acl(described))
}
