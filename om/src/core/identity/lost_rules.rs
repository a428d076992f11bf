//! Finds the access rules that the restore of a backup sets back, so that an admin can review them.
//!
//! Every difference counts, because both adding and removing a rule can take access away: a policy may be a `Deny`.
//! Whatever was deleted counts too, because its rules may have changed before that.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::name::POSIX_ACL;
use ozone_kvstore::{Read, Result, Table};
use serde::Serialize;

use crate::core::buckets::binding;
use crate::core::directories::path::path_of;
use crate::core::{CoreError, Limits};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::identity::{self, IdentityKind, IdentityRow, PolicyRow};
use crate::tables::key::{self, KeyRow, Metadata};
use crate::tables::version::{self, VersionRow};
use crate::tables::volume::{self, VolumeRow};
use crate::tables::{acl, decode, ldap_entry, setting, site, snapshot};

type Outcome<T = ()> = std::result::Result<T, CoreError>;

/// What has the access rules of a backup again, as names such as `user bob` or `bucket /s3v/pay`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LostRules {
    /// What had other rules in the replaced state.
    pub changed: BTreeSet<String>,
    /// What was deleted, moved or replaced there, so that its last rules are unknown.
    pub revived: BTreeSet<String>,
}

/// Compares the `restored` rows with the `newer` ones that they replace. It reads the whole namespace of both.
pub(super) fn find(restored: &dyn Read, newer: &dyn Read) -> Outcome<LostRules> {
    let mut comparison = Comparison { restored, newer, lost: LostRules::default() };
    comparison.identities()?;
    comparison.bindings_and_remotes()?;
    comparison.volumes()?;
    for entry in restored.scan_prefix(bucket::TABLE, b"", Bound::Unbounded)? {
        let (key, value) = entry?;
        let (volume, name) = bucket::split(&key)?;
        let (row, path): (BucketRow, _) = (decode(bucket::TABLE, value)?, format!("/{volume}/{name}"));
        match bucket::get(newer, volume, name)?.filter(|it| it.id == row.id) {
            Some(newer_row) => comparison.bucket(&path, &row, &newer_row)?,
            None => comparison.lost.revived.extend([format!("bucket {path}")]),
        }
    }
    Ok(comparison.lost)
}

struct Comparison<'a> {
    restored: &'a dyn Read,
    newer: &'a dyn Read,
    lost: LostRules,
}

impl Comparison<'_> {
    fn identities(&mut self) -> Outcome {
        let names = |row: &IdentityRow, is_user: bool| {
            let groups = row.memberships.iter().filter(|_| is_user);
            (BTreeSet::from_iter(row.policies.clone()), BTreeSet::from_iter(groups.cloned()))
        };
        for (kind, noun) in [(IdentityKind::User, "user"), (IdentityKind::Group, "group")] {
            // A row that only the newer state has can restrict a user who needs none, such as one of Kerberos.
            for view in [self.restored, self.newer] {
                for entry in view.scan_prefix(identity::TABLE, &kind.key(""), Bound::Unbounded)? {
                    let (name, is_user) = (identity::name(&entry?.0)?, kind == IdentityKind::User);
                    let old = identity::get(self.restored, kind, &name)?;
                    let new = identity::get(self.newer, kind, &name)?;
                    if names(&old, is_user) != names(&new, is_user)
                        || old.role > new.role
                        || new.is_restricted && !old.is_restricted
                    {
                        self.lost.changed.insert(format!("{noun} {name}"));
                    }
                }
            }
        }
        // A name that has passed to another entry of the LDAP directory belongs to the earlier one again.
        for (prefix, noun) in [(ldap_entry::name_key(""), "user"), (ldap_entry::group_key(""), "group")] {
            for_each_changed((self.restored, self.newer), ldap_entry::TABLE, &prefix, |name, _, _| {
                self.lost.changed.insert(format!("{noun} {}", String::from_utf8_lossy(name)));
                Ok(())
            })?;
        }
        // A policy that only one state has matters only to its holders, whose rows differ.
        for_each_changed((self.restored, self.newer), identity::POLICIES, b"", |name, old, new| {
            let document = |value| decode::<PolicyRow>(identity::POLICIES, value).map(|row| row.document);
            if let Some(new) = new
                && document(old)? != document(new)?
            {
                self.lost.changed.insert(format!("policy {}", String::from_utf8_lossy(name)));
            }
            Ok(())
        })
    }

    fn bindings_and_remotes(&mut self) -> Outcome {
        let (old, new) = (binding::all(self.restored)?, binding::all(self.newer)?);
        let names = old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
        self.lost.changed.extend(names.map(|name| format!("Ranger binding {name}")));
        for_each_changed((self.restored, self.newer), site::REMOTES, b"", |name, _, new| {
            self.lost.revived.extend(new.is_none().then(|| format!("remote {}", String::from_utf8_lossy(name))));
            Ok(())
        })
    }

    fn volumes(&mut self) -> Outcome {
        let rules = |value| decode::<VolumeRow>(volume::TABLE, value).map(|row| (row.owner, row.acl, row.tenant));
        for_each_changed((self.restored, self.newer), volume::TABLE, b"", |name, old, new| {
            let name = format!("volume /{}", String::from_utf8_lossy(name));
            match new.map(rules).transpose()? {
                Some(new) => self.lost.changed.extend((rules(old)? != new).then_some(name)),
                None => self.lost.revived.extend([name]),
            }
            Ok(())
        })
    }

    fn bucket(&mut self, path: &str, old: &BucketRow, new: &BucketRow) -> Outcome {
        let (views, prefix) = ((self.restored, self.newer), key::key(BucketId(old.id), b""));
        let LostRules { changed, revived } = &mut self.lost;
        if bucket_rules(views.0, old)? != bucket_rules(views.1, new)? {
            changed.insert(format!("bucket {path}"));
        }
        let mut named = 0;
        let mut is_revived = false;
        for_each_changed(views, key::TABLE, &prefix, |name, value, newer| {
            let row: KeyRow = decode(key::TABLE, value)?;
            let newer: Option<KeyRow> = newer.map(|value| decode(key::TABLE, value)).transpose()?;
            match newer.filter(|it| {
                (it.identity.generation, it.identity.directory) == (row.identity.generation, row.identity.directory)
            }) {
                None => is_revived = true,
                Some(newer) if key_rules(&row) == key_rules(&newer) => {}
                Some(_) if named == Limits::DEFAULT.lost_rule_paths => {
                    changed.extend([format!("further keys in {path}")])
                }
                Some(_) => {
                    let key = path_of(views.0, old, name)?;
                    changed.extend(key.map(|key| format!("key {path}/{}", String::from_utf8_lossy(&key))));
                    named += 1;
                }
            }
            Ok(())
        })?;
        for_each_changed(views, version::TABLE, &prefix, |_, value, newer| {
            let rules = |value| decode::<VersionRow>(version::TABLE, value).map(|it| key_rules(&it.into_row()));
            match newer.map(rules).transpose()? {
                Some(newer) if rules(value)? != newer => changed.extend([format!("older versions in {path}")]),
                Some(_) => {}
                None => is_revived = true,
            }
            Ok(())
        })?;
        revived.extend(is_revived.then(|| format!("keys in {path}")));
        for table in [snapshot::TABLE, snapshot::DIRECTORY_SNAPSHOTS] {
            for_each_changed(views, table, &prefix, |_, _, newer| {
                revived.extend(newer.is_none().then(|| format!("snapshots in {path}")));
                Ok(())
            })?;
        }
        Ok(())
    }
}

/// Calls `visit` for each restored row under `prefix` that the newer state lacks or has changed, with the rest of the
/// row's key and both values.
fn for_each_changed(
    (restored, newer): (&dyn Read, &dyn Read),
    table: Table,
    prefix: &[u8],
    mut visit: impl FnMut(&[u8], Bytes, Option<Bytes>) -> Outcome,
) -> Outcome {
    let mut newer = newer.scan_prefix(table, prefix, Bound::Unbounded)?;
    let mut next = newer.next().transpose()?;
    for entry in restored.scan_prefix(table, prefix, Bound::Unbounded)? {
        let (key, value) = entry?;
        while next.as_ref().is_some_and(|(other, _)| *other < key) {
            next = newer.next().transpose()?;
        }
        let newer_value = next.as_ref().filter(|(other, _)| *other == key).map(|(_, value)| value);
        if newer_value != Some(&value) {
            visit(&key[prefix.len()..], value, newer_value.cloned())?;
        }
    }
    Ok(())
}

/// Returns the parts of a key or directory that decide who may use it. A policy's condition can test its tags.
fn key_rules(row: &KeyRow) -> impl PartialEq + use<> {
    let KeyRow { metadata: Metadata { owner, acl, attributes, meta, .. }, .. } = row.clone();
    let (attributes, meta) = (attributes.unwrap_or_default(), meta.unwrap_or_default());
    let posix_acl = attributes.extended.into_iter().find(|it| it.name == POSIX_ACL);
    (owner, acl, attributes.mode, attributes.group, posix_acl, meta.s3_acl, meta.tags, meta.lock)
}

/// Like [`key_rules`], for a bucket. It includes all settings, because a website, a notification or a replication rule
/// passes data on too.
fn bucket_rules(view: &dyn Read, row: &BucketRow) -> Result<impl PartialEq + use<>> {
    let prefix = key::key(BucketId(row.id), b"");
    let rows = |table| view.scan_prefix(table, &prefix, Bound::Unbounded)?.collect::<Result<Vec<_>>>();
    let BucketRow { owner, acl: entries, posix_permissions, tags, lock, .. } = row.clone();
    Ok((
        owner,
        entries,
        posix_permissions,
        tags,
        lock,
        key_rules(&row.root()),
        rows(setting::TABLE)?,
        rows(acl::TABLE)?,
    ))
}
