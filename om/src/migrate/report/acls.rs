//! The changes in what native ACLs, modes and ownership allow.

use std::collections::BTreeSet;

use ozone_common::acl::{Right, Rights};
use ozone_common::name::S3_VOLUME;

use super::bucket::{Bucket, USER, covers, has_right, subject_of};
use super::change::Change;
use super::keys::Keys;
use super::policies::PolicyText;
use super::{Cluster, Findings, commands};
use crate::tables::acl::AclRow;
use crate::tables::bucket::Layout;

/// Reports the public entries of a bucket for which the migration does not keep them working.
pub(super) fn public_entries(bucket: &Bucket, keys: &Keys, found: &mut Findings) {
    let mut entries = bucket.row.acl.iter().chain(bucket.prefixes.iter().flat_map(|(_, prefix)| &prefix.acl));
    if bucket.is_s3 && !bucket.has_block && (keys.has_public_entry || entries.any(AclRow::is_public)) {
        found.add(Change::PublicAcls, bucket, "it or its keys have such entries", vec![open_acl_flags(bucket)]);
    }
}

fn open_acl_flags(bucket: &Bucket) -> String {
    commands::apply(bucket, "block_public_access", r#"["BlockPublicPolicy", "RestrictPublicBuckets"]"#)
}

/// Reports the S3 volumes whose new buckets inherit a public entry.
pub(super) fn public_defaults(cluster: &Cluster<'_>, found: &mut Findings) {
    for (name, row) in cluster.volumes.iter().filter(|(name, row)| *name == S3_VOLUME || row.tenant) {
        if cluster.settings.enforces_acls && row.acl.iter().any(|entry| entry.default && entry.is_public()) {
            let detail = "each new bucket needs those flags off to use the volume's public `[DEFAULT]` entry";
            found.add(Change::PublicAcls, format_args!("volume /{name}"), detail, Vec::new());
        }
    }
}

/// `is_open` says that the migration keeps the bucket's public entries, which it does only while S3 ACLs are disabled.
pub(super) fn writers(bucket: &Bucket, keys: &Keys, is_open: bool, found: &mut Findings) {
    if !bucket.is_s3 || bucket.has_ownership || bucket.row.is_shared() {
        return;
    }
    let past = keys.writers.iter().map(|user| format!("user {user}"));
    let writers = BTreeSet::from_iter(past.chain(bucket.writers()));
    if writers.is_empty() {
        return;
    }
    let detail = format!("its writers are {}", found.list(writers));
    if bucket.policy.is_some() {
        let detail = format!("{detail}. With `ObjectWriter`, its policy would no longer open their objects to others");
        return found.add(Change::Writers, bucket, detail, Vec::new());
    }
    let command = commands::apply(bucket, "object_ownership", r#""ObjectWriter""#);
    let commands = Vec::from_iter(is_open.then(|| open_acl_flags(bucket)).into_iter().chain([command]));
    found.add(Change::Writers, bucket, detail, commands);
}

pub(super) fn overwrites(bucket: &Bucket, keys: &Keys, found: &mut Findings) {
    let entries = keys.own_entries.iter().cloned();
    let entries = Vec::from_iter(entries.map(|(kind, name, rights)| AclRow { kind, name, rights, default: true }));
    let has_other_writers = bucket.row.is_shared() || bucket.policy.is_some() || !bucket.writers().is_empty();
    let file_owners = keys.file_owners.iter().filter(|owner| has_other_writers || **owner != bucket.row.owner);
    // Under S3's default ownership, the owners of keys lose their permissions even without an overwrite.
    let key_owners = keys.key_owners.iter().filter(|_| !bucket.is_s3 || bucket.has_ownership);
    let owners = BTreeSet::from_iter(file_owners.chain(key_owners));
    let mut details = Vec::new();
    if !entries.is_empty() {
        let subjects = BTreeSet::from_iter(entries.iter().map(subject_of));
        details.push(format!("keys have entries of their own for {}", found.list(subjects)));
    }
    if keys.lacks_defaults {
        details.push("keys lack `[DEFAULT]` entries that they would gain".to_owned());
    }
    if !owners.is_empty() {
        details.push(format!("keys belong to {}", found.list(owners)));
    }
    if !details.is_empty() {
        // A public entry that all new keys inherit would publish them.
        let shown = Vec::from_iter(entries.into_iter().filter(|entry| !entry.is_public()).take(found.limit));
        let command = (!shown.is_empty()).then(|| commands::add_acl("bucket", &bucket.path(), shown));
        found.add(Change::Overwrites, bucket, details.join("; "), Vec::from_iter(command));
    }
}

pub(super) fn prefixes(bucket: &Bucket, found: &mut Findings) {
    if bucket.row.layout() != Layout::FileSystemOptimized {
        return;
    }
    let needed = [Right::Read, Right::Write];
    for (prefix, row) in &bucket.prefixes {
        let is_refused = |entry: &&AclRow| {
            let is_owner = entry.kind == USER && entry.name == row.owner;
            !is_owner && needed.iter().any(|right| has_right(entry, *right) && !covers(&row.acl, entry, *right))
        };
        let refused = Vec::from_iter(bucket.grants.iter().filter(is_refused));
        let by_mode = bucket.is_shared.then(|| "the users whom the modes admit".to_owned());
        if refused.is_empty() && by_mode.is_none() {
            continue;
        }
        let path = format!("{}/{prefix}", bucket.path());
        let mask = Rights::from_iter(needed).bits();
        let entries =
            refused.iter().take(found.limit).map(|&entry| AclRow { rights: entry.rights & mask, ..entry.clone() });
        let command = (!refused.is_empty()).then(|| commands::add_acl("prefix", &path, entries));
        let users = found.list(refused.into_iter().map(subject_of).chain(by_mode));
        found.add(
            Change::PrefixAcls,
            format!("prefix {path}"),
            format!("it may stop {users}"),
            Vec::from_iter(command),
        );
    }
}

pub(super) fn locks(bucket: &Bucket, found: &mut Findings) {
    let writers = bucket.writers();
    if bucket.row.lock.is_none() || writers.is_empty() {
        return;
    }
    // No command grants the actions, because a policy cannot be limited to the keys that their ACLs let a user write.
    let commands = if bucket.policy.is_some() { commands::show_bucket_policy(bucket) } else { Vec::new() };
    found.add(Change::Locks, bucket, format!("its writers are {}", found.list(writers)), commands);
}

pub(super) fn rewrites(cluster: &Cluster<'_>, bucket: &Bucket, keys: &Keys, found: &mut Findings) {
    let writers = bucket.writers();
    if !cluster.settings.enforces_acls {
        return;
    }
    if keys.has_shared_data && !writers.is_empty() {
        found.add(Change::Rewrites, bucket, format!("its writers are {}", found.list(writers)), Vec::new());
    } else if bucket.policy.as_ref().is_some_and(PolicyText::allows_rewrites) {
        found.add(Change::Rewrites, bucket, "its policy lets others read, write and delete", Vec::new());
    }
}

pub(super) fn diffs(cluster: &Cluster<'_>, bucket: &Bucket, found: &mut Findings) {
    if bucket.row.last_snapshot == 0 || !cluster.settings.enforces_acls {
        return;
    }
    let everybody_lists = bucket.grants_of(Right::List).any(AclRow::is_public);
    let readers = bucket.grants_of(Right::Read).filter(|entry| !covers(&bucket.grants, entry, Right::List));
    let readers = Vec::from_iter(readers);
    if !readers.is_empty() && !everybody_lists {
        let list = |&entry: &&AclRow| AclRow { rights: Rights::from(Right::List).bits(), ..entry.clone() };
        let command = commands::add_acl("bucket", &bucket.path(), readers.iter().take(found.limit).map(list));
        let detail = format!("`r` without `l` is granted to {}", found.list(readers.into_iter().map(subject_of)));
        found.add(Change::SnapshotDiffs, bucket, detail, vec![command]);
    }
}
