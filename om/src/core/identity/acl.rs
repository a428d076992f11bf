//! Stores, inherits and changes native ACLs. [`access`](crate::core::access) decides by them.

use std::sync::Arc;

use ozone_common::acl::{ACL_LENGTH_MAX, Entry, Right, Rights, Scope, Subject};
use ozone_common::id::BucketId;
use ozone_common::name::{KeyName, VolumeName};
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};

use crate::core::buckets::{controls, link};
use crate::core::command::{Address, VersionId};
use crate::core::directories::path::Directory;
use crate::core::directories::tree;
use crate::core::keys::condition::key_not_found;
use crate::core::site;
use crate::core::snapshots::snapshot;
use crate::core::snapshots::snapshottable::Snapshottable;
use crate::core::transaction::{Tx, find_bucket, find_bucket_or_link, volume_not_found};
use crate::core::versions::version;
use crate::core::{CoreError, NamespaceView};
use crate::tables::acl::{self, AclRow, PrefixRow};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::encode;
use crate::tables::key::KeyRow;
use crate::tables::volume::{self, VolumeRow};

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
    if row.metadata.owner.is_empty() { &bucket.owner } else { &row.metadata.owner }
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

/// Returns the row of the longest prefix of `key` that has an ACL.
pub(crate) fn longest_prefix(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    key: &[u8],
) -> Result<Option<PrefixRow>, CoreError> {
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
    inherited_in(view, bucket, ancestors.last().map_or(&bucket.acl, |parent| &parent.row.metadata.acl), true)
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
    inherited_in(view, bucket, ancestors.last().map_or(&bucket.acl, |parent| &parent.row.metadata.acl), false)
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
            Ok(acl_info(controls::effective_owner(view, &bucket, &row)?, &row.metadata.acl, false))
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
            let mut entries = entry.row.metadata.acl.clone();
            let owner = controls::effective_owner(tx.view, &bucket, &entry.row)?;
            let changed = apply(&mut entries, owner, change)?;
            let reply = acl_info(owner, &entries, changed);
            if changed {
                let mut row = tx.supersede(id, &entry.location.name, &entry.row)?;
                row.metadata.acl = entries;
                row.identity.implicit = false;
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
