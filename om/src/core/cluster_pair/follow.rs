//! Makes one name of the replica equal to the primary's, unless that would replace something that is the replica's own.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ozone_common::Error;
use ozone_common::acl::{Entry, Right, Scope, Subject};
use ozone_common::id::BucketId;
use ozone_common::name::VolumeName;
use ozone_kvstore::{Direction, Read};
use ozone_proto::om::v1::{self as om, definition::Value};
use ozone_proto::site::PAIR_USER;

use super::definition::{self, Kind};
use super::{Received, bucket, refusal};
use crate::core::buckets::{binding, quota, volume as volumes};
use crate::core::identity::{credentials, deleted_name, policy, tenant};
use crate::core::site::Site;
use crate::core::transaction::Tx;
use crate::core::{CoreError, Hint};
use crate::tables::acl::AclRow;
use crate::tables::cluster_pair::{self, ClusterRow, SharedRow, shared};
use crate::tables::identity::{self, IdentityKind, IdentityRow};
use crate::tables::secret::{self, SecretRow};
use crate::tables::volume::{self, VolumeRow, VolumeUsageRow};
use crate::tables::{decode, encode};

/// Returns the shared names after `after` with their hashes, up to `last` if there is one.
pub(crate) fn agreed(view: &dyn Read, after: &str, last: Option<&str>) -> Result<Vec<(String, SharedRow)>, CoreError> {
    let start = Bound::Excluded(after.as_bytes().max(cluster_pair::PAIR));
    let end = last.map_or(Bound::Unbounded, |last| Bound::Included(last.as_bytes()));
    let rows = view.scan(cluster_pair::TABLE, start, end, Direction::Forward)?;
    rows.map(|row| {
        let (name, value) = row?;
        Ok((String::from_utf8_lossy(&name).into_owned(), decode(cluster_pair::TABLE, value)?))
    })
    .collect()
}

/// Returns the names in the range of a page that the replica must be sent.
pub(crate) fn compare(view: &dyn Read, page: &om::DefinitionPage) -> Result<Vec<String>, CoreError> {
    let last = page.hashes.last().filter(|_| !page.is_last).map(|last| &*last.name);
    let mut differing: BTreeSet<_> = agreed(view, &page.after, last)?.into_iter().map(|(name, _)| name).collect();
    for om::DefinitionHash { name, hash, bucket: source } in &page.hashes {
        let known = shared(view, name)?.filter(|row| row.hash == *hash);
        let mut is_agreed = known.is_some();
        if let Some(known) = known.filter(|_| source.is_some()) {
            is_agreed = definition::bucket_id(view, name)? == known.bucket_id
                && bucket::other_partner(&Site::get(view, BucketId(known.bucket_id))?, *source).is_none();
        }
        match is_agreed && definition::read_hash(view, name)? == *hash {
            true => differing.remove(name),
            false => differing.insert(name.clone()),
        };
    }
    Ok(differing.into_iter().collect())
}

/// Returns the names that a former primary has never sent.
pub(crate) fn unsent(view: &dyn Read, pair: &ClusterRow, own_users: &[String]) -> Result<Vec<String>, CoreError> {
    let mut names = Vec::new();
    if pair.role.epoch != 0 {
        let listing = definition::list(view, pair, &pair.partner, own_users)?;
        for name in listing.hashes.into_keys().chain(listing.left_out.into_keys()) {
            names.extend(shared(view, &name)?.is_none().then_some(name));
        }
    }
    Ok(names)
}

/// Orders the names to send. Keys are revoked before their users lose restrictions, each definition follows those that
/// it needs, and nothing is removed while it is in use.
pub(crate) fn in_order(names: BTreeSet<String>, defined: &BTreeMap<String, u64>) -> Vec<String> {
    let (kept, removed): (Vec<_>, Vec<_>) = names.into_iter().partition(|name| defined.contains_key(name));
    let (early, late): (Vec<_>, Vec<_>) = removed.into_iter().rev().partition(|name| *name >= Kind::User.name(""));
    [early, kept, late].concat()
}

pub(crate) fn record(tx: &mut Tx<'_>, name: &str, row: Option<SharedRow>) {
    match row {
        Some(row) => tx.batch.put(cluster_pair::TABLE, name.as_bytes().to_vec(), encode(&row)),
        None => tx.batch.delete(cluster_pair::TABLE, name.as_bytes().to_vec()),
    }
}

/// Returns the names of a user's access keys.
fn keys_of(view: &dyn Read, user: &str) -> Result<Vec<String>, CoreError> {
    let mut keys = identity::get(view, IdentityKind::User, user)?.access_keys;
    keys.extend(secret::get_owned(view, user, user)?.map(|_| user.to_owned()));
    Ok(keys.iter().map(|key| Kind::Key.name(key)).collect())
}

fn shared_keys(view: &dyn Read, user: &str) -> Result<Vec<String>, CoreError> {
    let mut names = Vec::new();
    for name in keys_of(view, user)? {
        names.extend(shared(view, &name)?.map(|_| name));
    }
    Ok(names)
}

/// Returns whether the clusters share a key or the properties of a user.
pub(super) fn is_shared_user(view: &dyn Read, user: &str) -> Result<bool, CoreError> {
    Ok(shared(view, &Kind::User.name(user))?.is_some() || !shared_keys(view, user)?.is_empty())
}

/// Returns whether a user has access keys, and nothing of her came from the other cluster.
pub(super) fn is_own_user(view: &dyn Read, user: &str) -> Result<bool, CoreError> {
    Ok(!is_shared_user(view, user)? && !keys_of(view, user)?.is_empty())
}

/// Returns the shared keys that have been replaced, or whose users are suspended, although that has not followed.
pub(crate) fn outdated_keys(view: &dyn Read, unshared: &[String]) -> Result<BTreeSet<String>, CoreError> {
    let mut keys = BTreeSet::new();
    for name in unshared {
        match Kind::split(name) {
            Ok((Kind::Key, _)) => {
                let hash = definition::read_hash(view, name)?;
                keys.extend(shared(view, name)?.filter(|row| row.hash != hash).map(|_| name.clone()));
            }
            Ok((Kind::User, user)) if identity::get(view, IdentityKind::User, user)?.suspended_until_ms != 0 => {
                keys.extend(shared_keys(view, user)?);
            }
            _ => {}
        }
    }
    Ok(keys)
}

/// Returns why a new name would give its permissions or data to a user of this cluster's own, if it would.
fn namesake(
    view: &dyn Read,
    Received { definition: new, is_admins, .. }: &Received,
) -> Result<Option<String>, CoreError> {
    let owner = definition::owner_of(new.value.as_ref()).filter(|_| !is_admins);
    if let Some(user) = definition::user_of(&new.name, new.value.as_ref()).or(owner) {
        return Ok(is_own_user(view, user)?.then(|| format!("the replica has a user `{user}` of its own")));
    } else if let (Kind::Group, group) = Kind::split(&new.name)? {
        for member in identity::get(view, IdentityKind::Group, group)?.memberships {
            if !is_shared_user(view, &member)? {
                return Ok(Some(format!("on the replica, it has the member `{member}`")));
            }
        }
    }
    Ok(None)
}

/// Fails if taking a definition would replace or join something of this cluster's own.
fn check_not_own(view: &dyn Read, received: &Received, own_hash: u64) -> Result<(), CoreError> {
    let new = &received.definition;
    let kind = Kind::split(&new.name)?.0;
    let reason = match shared(view, &new.name)? {
        // A revocation always applies.
        Some(_) if new.value.is_none() && kind == Kind::Key => None,
        Some(SharedRow { hash, bucket_id }) if hash == own_hash || hash == 0 && bucket_id != 0 => None,
        Some(_) => Some("it was changed on the replica".to_owned()),
        None if own_hash != 0 => Some("the replica has its own, which differs".to_owned()),
        None => namesake(view, received)?,
    };
    reason.map_or(Ok(()), |it| Err(refusal(format!("{it}; `ozone site demote / --force` there takes the primary's"))))
}

/// Returns the user whose last shared key, or whose properties without such a key, a removal takes away.
fn departing_user(view: &dyn Read, name: &str) -> Result<Option<String>, CoreError> {
    let own = definition::read(view, name)?;
    let Some(user) = definition::user_of(name, own.as_ref()) else { return Ok(None) };
    for key in keys_of(view, user)? {
        let is_root = secret::get(view, Kind::split(&key)?.1)?.is_some_and(|row| row.is_root);
        if is_root || key != name && shared(view, &key)?.is_some() {
            return Ok(None);
        }
    }
    Ok(Some(user.to_owned()))
}

/// Removes a user's last suspension from a definition, for a replica that cannot store it yet. The rest must follow,
/// because it may suspend her again.
pub(super) fn drop_last_suspension(definition: &mut om::Definition) {
    if let Some(Value::Identity(user)) = &mut definition.value {
        user.last_suspended_ms = 0;
        if *user == om::SharedIdentity::default() {
            definition.value = None;
        }
    }
}

pub(super) fn apply(tx: &mut Tx<'_>, pair: &ClusterRow, received: &Received) -> Result<(), CoreError> {
    let new = &received.definition;
    let (kind, own) = Kind::split(&new.name)?;
    let hash = definition::hash(new.value.as_ref());
    let own_hash = definition::read_hash(tx.view, &new.name)?;
    if new.value.is_none() && shared(tx.view, &new.name)?.is_none() {
        return Ok(());
    } else if definition::path_of(&new.name, new.value.as_ref()).is_some_and(|path| pair.excludes(&path)) {
        return Err(refusal("the replica excludes it; `--exclude` accepts that"));
    }
    if hash != own_hash {
        if !pair.accepts_any {
            check_not_own(tx.view, received, own_hash)?;
        }
        for om::DefinitionHash { name, hash, .. } in &new.needs {
            if definition::read_hash(tx.view, name)? != *hash {
                return Err(refusal(format!("it needs {}, which differs", definition::describe(name))));
            }
        }
    }
    // The keys and tokens that she has got from this cluster end too.
    let departing = if new.value.is_none() { departing_user(tx.view, &new.name)? } else { None };
    let ended = departing.map(|user| credentials::end_all(tx, &user)).transpose()?;
    match (kind, new.value.clone()) {
        (Kind::Bucket, Some(Value::Bucket(bucket))) => return bucket::put(tx, pair, received, &bucket, hash),
        (Kind::Bucket, None) => bucket::remove(tx, own)?,
        (Kind::Volume, Some(Value::Volume(volume))) => put_volume(tx, &VolumeName::new(own)?, volume)?,
        _ if hash == own_hash => {}
        (Kind::Volume, None) => remove_volume(tx, &VolumeName::new(own)?)?,
        (Kind::Binding, Some(Value::Ranger(new))) => binding::follow(tx, &definition::bound_name(own)?, Some(new))?,
        (Kind::Binding, None) => binding::follow(tx, &definition::bound_name(own)?, None)?,
        (Kind::Policy, Some(Value::Policy(document))) => drop(policy::put_policy(tx, own, Some(document))?),
        (Kind::Policy, None) => drop(policy::put_policy(tx, own, None)?),
        (Kind::Group, Some(Value::Identity(group))) => put_identity(tx, IdentityKind::Group, own, None, group)?,
        (Kind::Group, None) => put_identity(tx, IdentityKind::Group, own, None, Default::default())?,
        (Kind::User, Some(Value::Identity(user))) => put_identity(tx, IdentityKind::User, own, None, user)?,
        (Kind::User, None) => put_identity(tx, IdentityKind::User, own, ended, Default::default())?,
        (Kind::Key, Some(Value::Key(key))) => put_key(tx, own, Some((key, received)))?,
        (Kind::Key, None) if ended.is_some() => {}
        (Kind::Key, None) => put_key(tx, own, None)?,
        _ => return Err(Error::invalid("its definition is of another kind").into()),
    }
    record(tx, &new.name, (hash != 0).then_some(SharedRow { hash, bucket_id: 0 }));
    Ok(())
}

/// Records in the primary what the replica has taken.
pub(super) fn confirm(tx: &mut Tx<'_>, pair: &ClusterRow, agreed: &om::DefinitionHash) -> Result<(), CoreError> {
    let mut row = SharedRow { hash: agreed.hash, bucket_id: 0 };
    match Kind::split(&agreed.name)? {
        (Kind::Bucket, path) if agreed.hash == 0 => bucket::stop(tx, pair, path)?,
        _ if agreed.hash == 0 => {}
        (Kind::Bucket, path) => row.bucket_id = bucket::start(tx, pair, path)?,
        // The other cluster writes here after a failover.
        (Kind::Volume, own) => {
            if let Some(volume) = volume::get(tx.view, own)? {
                volumes::put(tx, &VolumeName::new(own)?, &VolumeRow { acl: with_pair(volume.acl.clone()), ..volume });
            }
        }
        _ => {}
    }
    record(tx, &agreed.name, Some(row).filter(|row| row.hash != 0));
    Ok(())
}

pub(crate) fn parse_acl(entries: &[String]) -> Result<Vec<AclRow>, Error> {
    entries.iter().map(|text| Ok(AclRow::from(&text.parse::<Entry>()?))).collect()
}

/// Returns a volume's ACL with the entry that the other cluster needs.
fn with_pair(mut acl: Vec<AclRow>) -> Vec<AclRow> {
    let subject = Subject::User(PAIR_USER.to_owned());
    let rights = [Right::Read].into_iter().collect();
    acl.retain(|entry| !definition::is_for_pair(entry));
    acl.push(AclRow::from(&Entry { subject, rights, scope: Scope::Access }));
    acl
}

fn put_volume(tx: &mut Tx<'_>, name: &VolumeName, new: om::SharedVolume) -> Result<(), CoreError> {
    if !new.is_tenant && tenant::has_users(tx.view, name.as_str())? && tenant::is_tenant(tx.view, name.as_str())? {
        return Err(refusal("its tenant still has users on the replica"));
    }
    let old = volume::get(tx.view, name.as_str())?;
    let quota = new.quota.unwrap_or_default();
    let row = VolumeRow {
        owner: new.owner,
        tenant: new.is_tenant,
        snapshot_schedule: new.snapshot_schedule,
        acl: with_pair(parse_acl(&new.acl)?),
        quota_buckets: quota.names,
        admin_quota_bytes: quota.admin_bytes,
        admin_quota_buckets: quota.admin_names,
        ..old.unwrap_or_else(|| volumes::new_row(tx, name, ""))
    };
    tx.hints.extend(row.snapshot_schedule.is_some().then_some(Hint::Schedules(None)));
    volumes::put(tx, name, &row);
    match quota.bytes {
        0 => tx.batch.delete(volume::USAGE, volume::key(name.as_str())),
        quota => {
            let usage = VolumeUsageRow { quota, ..quota::volume_usage(tx.view, name.as_str())? };
            tx.batch.put(volume::USAGE, volume::key(name.as_str()), encode(&usage));
        }
    }
    Ok(())
}

/// A volume that still has buckets or users stays, as this cluster's own.
fn remove_volume(tx: &mut Tx<'_>, name: &VolumeName) -> Result<(), CoreError> {
    let is_empty = volume::get(tx.view, name.as_str())?.is_some_and(|row| row.bucket_count == 0);
    if is_empty && !tenant::has_users(tx.view, name.as_str())? {
        tx.batch.delete(volume::TABLE, volume::key(name.as_str()));
        tx.batch.delete(volume::USAGE, volume::key(name.as_str()));
    }
    Ok(())
}

/// `changed` is the row, if this command has already changed it.
fn put_identity(
    tx: &mut Tx<'_>,
    kind: IdentityKind,
    name: &str,
    changed: Option<IdentityRow>,
    new: om::SharedIdentity,
) -> Result<(), CoreError> {
    let old = changed.map_or_else(|| identity::get(tx.view, kind, name), Ok)?;
    policy::recount_attachments(tx, &old.policies, &new.policies)?;
    let mut row = IdentityRow { policies: new.policies, is_restricted: new.is_restricted, ..old.clone() };
    if kind == IdentityKind::User {
        let left = BTreeSet::from_iter(&old.memberships);
        let joined = BTreeSet::from_iter(&new.groups);
        for group in left.symmetric_difference(&joined) {
            let before = identity::get(tx.view, IdentityKind::Group, group)?;
            let mut members = before.clone();
            members.memberships.retain(|member| member != name);
            members.memberships.extend(joined.contains(group).then(|| name.to_owned()));
            policy::put_group(tx, group, &before, &members);
        }
        row.role = new.tenant_role;
        row.suspended_until_ms = new.suspended_until_ms;
        row.last_suspended_ms = new.last_suspended_ms;
        row.memberships = new.groups;
        // The primary's admin has resumed the name, perhaps for another entry of the directory.
        if old.is_deleted() {
            deleted_name::forget_entry(tx, name)?;
        }
        policy::put_identity(tx, kind, name, &row);
    } else {
        policy::put_group(tx, name, &old, &row);
    }
    Ok(())
}

fn put_key(tx: &mut Tx<'_>, access_key: &str, new: Option<(om::SharedKey, &Received)>) -> Result<(), CoreError> {
    let old = secret::get(tx.view, access_key)?;
    if old.as_ref().is_some_and(|old| old.is_root) {
        return Err(refusal("it is the replica's root credential"));
    }
    let owner = new.as_ref().map(|(key, _)| &*key.user);
    let users = BTreeSet::from_iter(old.iter().map(|old| old.owner(access_key)).chain(owner));
    // A user's row lists all her keys except the one that has her name.
    for user in users.into_iter().filter(|user| *user != access_key) {
        let mut row = identity::get(tx.view, IdentityKind::User, user)?;
        row.access_keys.retain(|key| key != access_key);
        row.access_keys.extend((owner == Some(user)).then(|| access_key.to_owned()));
        policy::put_identity(tx, IdentityKind::User, user, &row);
    }
    let Some((om::SharedKey { user, created_ms, expires_ms }, received)) = new else {
        tx.batch.delete(secret::TABLE, access_key.as_bytes().to_vec());
        return Ok(());
    };
    let user = if user == access_key { String::new() } else { user };
    let encrypted = received.encrypted_secret.clone();
    let row = SecretRow { user, encrypted, created_ms, expires_ms, ..SecretRow::default() };
    tx.batch.put(secret::TABLE, access_key.as_bytes().to_vec(), encode(&row));
    Ok(())
}
