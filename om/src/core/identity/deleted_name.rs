//! Keeps a name from silently giving one person or group what another has left.
//!
//! Files, rules and tenants know only names. So a name that was deleted, that a tenant's user has, or that has passed
//! to another entry of the LDAP directory is refused until an admin resumes it.

use std::collections::BTreeMap;
use std::ops::Bound;

use ozone_common::name::{BucketName, VolumeName};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::om_response::Op;

use super::{policy, tenant, user_state};
use crate::core::access::named::Names;
use crate::core::command::Address;
use crate::core::transaction::{Tx, empty_response};
use crate::core::{CoreError, NamespaceView};
use crate::migrate::records_deleted_names;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::identity::{self, DELETED, IdentityKind, IdentityRow};
use crate::tables::{decode, ldap_entry, secret};

const NAMED_MAX: usize = 10;

/// Returns the error for creating `name`. `fact` describes the name's other holder.
pub(crate) fn refusal(kind: IdentityKind, name: &str, fact: &str, inherited: &[String]) -> Error {
    let (noun, same) = if kind == IdentityKind::User { ("user", "person") } else { ("group", "group") };
    let text = format!(
        "{noun} `{name}` {fact}, and a new one would inherit {}; choose another name, or if this is the same {same}, \
         have an admin run `ozone s3 {noun} resume` with that name",
        inherited.join(", ")
    );
    Error::new(ErrorCode::EntityInUse, text)
}

/// Fails if `user` was deleted, and no admin has resumed the name since.
pub(super) fn require_free(view: &NamespaceView<'_>, user: &str, is_for_admin: bool) -> Result<(), CoreError> {
    require_not_deleted(view, IdentityKind::User, user, shown_volume(user, is_for_admin))
}

/// Only an admin learns which buckets know a name, and a tenant's admin those of her tenant.
fn shown_volume(user: &str, is_for_admin: bool) -> Option<&str> {
    if is_for_admin { Some("") } else { tenant::tenant_of(user) }
}

/// Like [`require_free`], for a group that gets a member.
pub(super) fn require_free_group(view: &NamespaceView<'_>, group: &str) -> Result<(), CoreError> {
    require_not_deleted(view, IdentityKind::Group, group, Some(""))
}

fn require_not_deleted(
    view: &NamespaceView<'_>,
    kind: IdentityKind,
    name: &str,
    shown: Option<&str>,
) -> Result<(), CoreError> {
    match identity::get(view, kind, name)?.is_deleted() {
        true => Err(refusal(kind, name, "was deleted", &inheritance(view, kind, name, shown)?).into()),
        false => Ok(()),
    }
}

/// Checks that `member`, who is `user` in a tenant, may be assigned. All tenants' users of a name are one person.
pub(super) fn admit_member(tx: &mut Tx<'_>, member: &str, user: &str) -> Result<(), CoreError> {
    let is_admin = tx.caller.admin;
    require_free(tx.view, user, is_admin)?;
    require_free(tx.view, member, is_admin)?;
    if !records_deleted_names(tx.stamp.layout) {
        return Ok(());
    }
    let others = members_named(tx.view, user)?;
    if !others.is_empty() && !identity::get(tx.view, IdentityKind::User, member)?.is_confirmed {
        let fact = match is_admin {
            true => format!("has the name of `{}`", others.join("` and `")),
            false => "has a name that is in use outside the tenant".to_owned(),
        };
        let mut inherited = inheritance(tx.view, IdentityKind::User, member, shown_volume(member, is_admin))?;
        inherited.insert(0, format!("the identity of the user `{user}` (who can read its secret)"));
        return Err(refusal(IdentityKind::User, member, &fact, &inherited).into());
    }
    // An existing user stays the same person when she has to replace all her keys.
    let row = identity::get(tx.view, IdentityKind::User, user)?;
    let is_confirmed = has_keys(tx.view, user, &row)? || row.is_confirmed && !others.is_empty();
    if is_confirmed != row.is_confirmed {
        policy::put_identity(tx, IdentityKind::User, user, &IdentityRow { is_confirmed, ..row });
    }
    Ok(())
}

/// Fails if a first access key would give `user` the place of a tenant's user. The error is for admins.
pub(crate) fn require_no_member(view: &NamespaceView<'_>, user: &str) -> Result<(), CoreError> {
    let row = identity::get(view, IdentityKind::User, user)?;
    if row.is_confirmed || has_keys(view, user, &row)? {
        return Ok(());
    }
    let members = members_named(view, user)?;
    if members.is_empty() {
        return Ok(());
    }
    let mut inherited = inheritance(view, IdentityKind::User, user, Some(""))?;
    inherited.insert(0, "that user's secret and role".to_owned());
    Err(refusal(IdentityKind::User, user, &format!("has the name of `{}`", members.join("` and `")), &inherited).into())
}

fn has_keys(view: &dyn Read, user: &str, row: &IdentityRow) -> ozone_kvstore::Result<bool> {
    Ok(!row.access_keys.is_empty() || secret::get_owned(view, user, user)?.is_some())
}

/// Returns the assigned users `TENANT$user`.
fn members_named(view: &dyn Read, user: &str) -> ozone_kvstore::Result<Vec<String>> {
    Ok(user_state::names_of(view, user)?.split_off(1))
}

/// Returns a user's row after an admin has said that the name stands for the same person as its other holders.
pub(super) fn confirm(tx: &Tx<'_>, user: &str, row: IdentityRow) -> Result<IdentityRow, CoreError> {
    let plain = tenant::tenant_of(user).and_then(|tenant| ozone_iam::plain_name(user, tenant)).unwrap_or(user);
    let is_confirmed =
        records_deleted_names(tx.stamp.layout) && row.role == 0 && !members_named(tx.view, plain)?.is_empty();
    Ok(IdentityRow { is_confirmed, ..row })
}

/// Returns the row to store for a group that had `old`. A group is deleted when it has lost all members and policies.
/// One that never had a member is not, because it is defined elsewhere or is yet to be created.
pub(super) fn track_group(layout: u32, old: &IdentityRow, new: &IdentityRow) -> IdentityRow {
    let row = new.clone();
    if !row.memberships.is_empty() {
        return IdentityRow { is_emptied: false, suspended_until_ms: 0, ..row };
    }
    let is_emptied = records_deleted_names(layout) && (row.is_emptied || !old.memberships.is_empty());
    match is_emptied && row.is_remnant() {
        true => IdentityRow { is_emptied: false, suspended_until_ms: DELETED, ..row },
        false => IdentityRow { is_emptied, ..row },
    }
}

/// Ties names to the IDs of the directory's entries. Only an admin's word replaces an earlier ID or name.
pub(crate) fn record_entries(tx: &mut Tx<'_>, ids: BTreeMap<String, String>, replaces: bool) -> Result<Op, CoreError> {
    if !records_deleted_names(tx.stamp.layout) {
        return Ok(empty_response());
    }
    for (name, id) in ids {
        if !replaces && ldap_entry::id_of(tx.view, &name)?.is_some() {
            continue;
        } else if id.is_empty() {
            forget_entry(tx, &name)?;
            continue;
        }
        if replaces || ldap_entry::name_of(tx.view, &id)?.is_none() {
            tx.batch.put(ldap_entry::TABLE, ldap_entry::id_key(&id), name.clone());
        }
        tx.batch.put(ldap_entry::TABLE, ldap_entry::name_key(&name), id);
    }
    Ok(empty_response())
}

/// Frees a name for another entry. Its entry stays tied to it, and so cannot return under another name.
pub(crate) fn forget_entry(tx: &mut Tx<'_>, name: &str) -> Result<(), CoreError> {
    if ldap_entry::id_of(tx.view, name)?.is_some() {
        tx.batch.delete(ldap_entry::TABLE, ldap_entry::name_key(name));
    }
    Ok(())
}

/// Describes what a name gives its holder. It names the buckets of the volume `shown`, or all if that is empty.
pub(crate) fn inheritance(
    view: &NamespaceView<'_>,
    kind: IdentityKind,
    name: &str,
    shown: Option<&str>,
) -> Result<Vec<String>, CoreError> {
    let mut found = shown.map(|volume| buckets_of(view, kind, name, volume)).transpose()?.unwrap_or_default();
    found.push("any file or ACL entry with that name".to_owned());
    Ok(found)
}

/// Describes the buckets that a user owns, or whose rules name her or the group.
fn buckets_of(view: &NamespaceView<'_>, kind: IdentityKind, own: &str, shown: &str) -> Result<Vec<String>, CoreError> {
    let mut found = Vec::new();
    let prefix = if shown.is_empty() { Vec::new() } else { bucket::key(shown, "").to_vec() };
    for (index, entry) in view.scan_prefix(bucket::TABLE, &prefix, Bound::Unbounded)?.enumerate() {
        if index == view.limits.deleted_name_buckets || found.len() == NAMED_MAX {
            found.push("perhaps further buckets".to_owned());
            break;
        }
        let (key, value) = entry?;
        let (row, (volume, name)): (BucketRow, _) = (decode(bucket::TABLE, value)?, bucket::split(&key)?);
        let address = Address { volume: VolumeName::new(volume)?, bucket: BucketName::new(name)? };
        // In a tenant's buckets, its user has a name with the tenant and one without.
        let volume = address.volume.as_str();
        let other = ozone_iam::plain_name(own, volume).map_or_else(|| format!("{volume}${own}"), str::to_owned);
        if kind == IdentityKind::User && (row.owner == own || row.owner == other) {
            found.push(format!("the bucket `{address}`"));
        } else if row.link.is_none() {
            let Names { users, groups } = Names::in_rules(view, (&address, &row), b"")?;
            let is_named = match kind {
                IdentityKind::User => users.contains(own) || users.contains(&other),
                IdentityKind::Group => groups.contains(own),
            };
            found.extend(is_named.then(|| format!("rules of `{address}`")));
        }
    }
    Ok(found)
}
