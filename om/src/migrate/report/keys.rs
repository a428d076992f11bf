//! Summarizes the owners, ACLs and modes of a bucket's keys in one scan.

use std::collections::BTreeSet;

use ozone_common::acl::Right;

use super::bucket::{Bucket, USER, has_right};
use super::users::Pairs;
use super::{Cluster, scan};
use crate::core::CoreError;
use crate::tables::acl::AclRow;
use crate::tables::key::{self, KeyRow};
use crate::tables::usage;
use crate::tables::version::{self, VersionRow};

/// The bits of a mode that let the group or others write.
const WRITABLE_BY_OTHERS: u32 = 0o022;

/// The kind, name and permissions of an ACL entry.
pub(super) type Grant = (u32, String, u32);

/// What the keys and directories of a bucket have in common. The size depends on the number of users, not of keys.
#[derive(Default)]
pub(super) struct Keys {
    /// The users who have permissions on an entry or a version only because they wrote it.
    pub writers: BTreeSet<String>,
    /// The owners of the current keys that do not belong to the bucket's owner, and have no mode.
    pub key_owners: BTreeSet<String>,
    /// The owners, other than admins, of the files whose mode is enforced.
    pub file_owners: BTreeSet<String>,
    /// The entries that a key has, and does not inherit from the bucket.
    pub own_entries: BTreeSet<Grant>,
    /// Whether a key lacks an entry that it would inherit from the bucket.
    pub lacks_defaults: bool,
    pub has_public_entry: bool,
    /// Whether an ACL entry or a mode lets others write to a key that only its owners may now rewrite.
    pub has_shared_data: bool,
    pub has_directory_quota: bool,
}

impl Keys {
    /// Reads the bucket's keys, unless no change can depend on them.
    pub fn read(cluster: &Cluster<'_>, bucket: &Bucket, pairs: &mut Pairs) -> Result<Self, CoreError> {
        let mut keys = Self::default();
        if !cluster.has_first_rules && bucket.writers().is_empty() {
            return Ok(keys);
        }
        let prefix = key::key(bucket.id(), b"");
        let defaults = grants(cluster, bucket, bucket.row.acl.iter().filter(|entry| entry.default));
        for row in scan::<KeyRow>(&cluster.view, key::TABLE, &prefix)? {
            let (_, row) = row?;
            pairs.note_row(&row.metadata.owner, &row.metadata.acl);
            keys.note_writer(cluster, bucket, &row);
            keys.has_public_entry |= row.metadata.acl.iter().any(AclRow::is_public);
            match row.directory_id() {
                Some(_) if keys.has_directory_quota || !cluster.has_first_rules => {}
                Some(directory) => {
                    let usage = usage::get(&cluster.view, bucket.id(), directory)?;
                    keys.has_directory_quota = usage.quota_bytes != 0 || usage.quota_names != 0;
                }
                None => keys.note_key(cluster, bucket, &row, &defaults),
            }
        }
        if cluster.has_first_rules {
            for row in scan::<VersionRow>(&cluster.view, version::TABLE, &prefix)? {
                let (_, version) = row?;
                if !version.is_marker() {
                    keys.note_writer(cluster, bucket, &version.into_row());
                }
            }
        }
        Ok(keys)
    }

    fn note_writer(&mut self, cluster: &Cluster<'_>, bucket: &Bucket, row: &KeyRow) {
        let keeps_owner = bucket.row.is_shared() || bucket.row.posix_permissions && row.has_mode();
        if !keeps_owner && row.metadata.owner != bucket.row.owner && cluster.checks_acls_of(&row.metadata.owner) {
            insert(&mut self.writers, &row.metadata.owner);
        }
    }

    fn note_key(&mut self, cluster: &Cluster<'_>, bucket: &Bucket, row: &KeyRow, defaults: &BTreeSet<Grant>) {
        let owner = if row.metadata.owner.is_empty() { &bucket.row.owner } else { &row.metadata.owner };
        let mode = row.metadata.attributes.as_ref().and_then(|attributes| attributes.mode.checked_sub(1));
        let mode = mode.filter(|_| bucket.row.posix_permissions);
        match mode {
            Some(_) if !cluster.is_admin(owner) => insert(&mut self.file_owners, owner),
            None if *owner != bucket.row.owner && cluster.checks_acls_of(owner) => insert(&mut self.key_owners, owner),
            _ => {}
        }
        let entries = grants(cluster, bucket, row.metadata.acl.iter().filter(|entry| !entry.default));
        self.lacks_defaults |= !defaults.is_subset(&entries);
        self.own_entries.extend(entries.difference(defaults).cloned());
        let is_writable = mode.is_some_and(|mode| mode & WRITABLE_BY_OTHERS != 0)
            || row.metadata.acl.iter().any(|entry| has_right(entry, Right::Write));
        self.has_shared_data |= is_writable && (!row.is_inline() || row.identity.versioned);
    }
}

/// Returns those of `entries` that are enforced.
fn grants<'a>(cluster: &Cluster<'_>, bucket: &Bucket, entries: impl Iterator<Item = &'a AclRow>) -> BTreeSet<Grant> {
    let is_enforced = |entry: &&AclRow| match entry.kind {
        USER => cluster.checks_acls_of(&entry.name),
        _ => cluster.settings.enforces_acls && (bucket.admits_public || !entry.is_public()),
    };
    entries.filter(is_enforced).map(|entry| (entry.kind, entry.name.clone(), entry.rights)).collect()
}

/// Adds `name` without allocating if it is present, as it is for most keys.
fn insert(names: &mut BTreeSet<String>, name: &str) {
    if !names.contains(name) {
        names.insert(name.to_owned());
    }
}
