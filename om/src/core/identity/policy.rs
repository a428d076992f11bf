//! Identity policies and their attachment to users and groups (IAM User Guide, "Managed policies and inline policies",
//! "IAM and AWS STS quotas").

use std::collections::BTreeSet;
use std::ops::Bound;

use ozone_common::{Error, ErrorCode};
use ozone_iam::Policy;
use ozone_kvstore::{Op as RowOp, Read, Table};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::deleted_name;
use crate::core::CoreError;
use crate::core::command::IdentityChange;
use crate::core::queries::list::{page_limit, scan_from};
use crate::core::transaction::{Tx, empty_response};
use crate::tables::identity::{self, IdentityKind, IdentityRow, PolicyRow};
use crate::tables::revocation::Revoked;
use crate::tables::{corrupt, decode, encode};

/// LIMIT: policies per user or group, and groups per user. Both limits are 10 in IAM.
pub const PER_IDENTITY_MAX: usize = 10;
/// LIMIT: users per group. IAM has this limit per account.
const USERS_MAX: usize = 5000;
/// LIMIT: policies per page of a listing. Each policy can be 6 KiB long.
const POLICIES_PER_PAGE_MAX: usize = 100;

/// The policy of a restricted user who has no other. It matches no request.
pub(crate) const EMPTY_POLICY: &str =
    r#"{"Version":"2012-10-17","Statement":[{"Effect":"Deny","NotAction":"*","Resource":"*"}]}"#;

/// Returns whether `selects` accepts any policy that is attached to a user or group.
pub(crate) fn any_attached(view: &dyn Read, selects: fn(&Policy) -> bool) -> Result<bool, CoreError> {
    for entry in view.scan_prefix(identity::POLICIES, &[], Bound::Unbounded)? {
        let row: PolicyRow = decode(identity::POLICIES, entry?.1)?;
        if row.attached != 0 && Policy::parse_identity_policy(&row.document).is_ok_and(|policy| selects(&policy)) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn entity_not_found(message: String) -> CoreError {
    Error::new(ErrorCode::EntityNotFound, message).into()
}

/// Returns the stored policy, or else the first row of the built-in policy with that name.
fn stored_or_built_in(tx: &Tx<'_>, name: &str) -> Result<PolicyRow, CoreError> {
    match ozone_iam::built_in_policy(name) {
        Some(document) if identity::policy(tx.view, name)?.is_none() => {
            Ok(PolicyRow { document, created_ms: tx.stamp.now_ms, modified_ms: tx.stamp.now_ms, attached: 0 })
        }
        _ => find_policy(tx.view, name),
    }
}

fn find_policy(view: &dyn Read, name: &str) -> Result<PolicyRow, CoreError> {
    identity::policy(view, name)?.ok_or_else(|| entity_not_found(format!("policy `{name}` does not exist")))
}

/// Adds `name` to `names` unless it is already present, and returns whether it was added.
///
/// # Errors
/// `LimitExceeded` if `names` already has `limit` entries. The message refers to the entries as `description`.
pub(crate) fn add_name(
    names: &mut Vec<String>,
    name: &str,
    limit: usize,
    description: &str,
) -> Result<bool, CoreError> {
    if names.iter().any(|existing| existing == name) {
        return Ok(false);
    }
    if names.len() >= limit {
        return Err(
            Error::new(ErrorCode::LimitExceeded, format!("the maximum of {limit} {description} is reached")).into()
        );
    }
    names.push(name.to_owned());
    Ok(true)
}

fn remove_name(names: &mut Vec<String>, name: &str, kind: &str, identity_name: &str) -> Result<(), CoreError> {
    let index = names.iter().position(|existing| existing == name);
    names.remove(index.ok_or_else(|| entity_not_found(format!("`{identity_name}` has no {kind} `{name}`")))?);
    Ok(())
}

/// Stores the row of a user or group, or deletes the row if it is empty.
pub(crate) fn put_identity(tx: &mut Tx<'_>, kind: IdentityKind, name: &str, row: &IdentityRow) {
    match *row == IdentityRow::default() {
        true => tx.batch.delete(identity::TABLE, kind.key(name)),
        false => tx.batch.put(identity::TABLE, kind.key(name), encode(row)),
    }
}

/// Stores the row of a group that had the row `old`, and notes if that deletes the group.
pub(crate) fn put_group(tx: &mut Tx<'_>, name: &str, old: &IdentityRow, new: &IdentityRow) {
    let row = deleted_name::track_group(tx.stamp.layout, old, new);
    put_identity(tx, IdentityKind::Group, name, &row);
}

fn put_policy_row(tx: &mut Tx<'_>, name: &str, row: &PolicyRow) {
    tx.batch.put(identity::POLICIES, identity::policy_key(name), encode(row));
}

/// Creates or replaces a policy, or deletes it if `document` is `None`.
pub(crate) fn put_policy(tx: &mut Tx<'_>, name: &str, document: Option<String>) -> Result<Op, CoreError> {
    let now_ms = tx.stamp.now_ms;
    let Some(document) = document else {
        let row = find_policy(tx.view, name)?;
        if row.attached != 0 {
            let text = format!("policy `{name}` is attached to {} users or groups; detach it first", row.attached);
            return Err(Error::new(ErrorCode::EntityInUse, text).into());
        }
        tx.batch.delete(identity::POLICIES, identity::policy_key(name));
        return Ok(empty_response());
    };
    let before = identity::policy(tx.view, name)?.unwrap_or(PolicyRow { created_ms: now_ms, ..PolicyRow::default() });
    put_policy_row(tx, name, &PolicyRow { document, modified_ms: now_ms, ..before });
    Ok(empty_response())
}

/// Attaches or detaches a policy of a user or group, or changes a group's members.
pub(crate) fn change(
    tx: &mut Tx<'_>,
    kind: IdentityKind,
    name: &str,
    change: &IdentityChange,
) -> Result<Op, CoreError> {
    let old = identity::get(tx.view, kind, name)?;
    let mut row = old.clone();
    match change {
        IdentityChange::Attach(policy) => {
            let found = stored_or_built_in(tx, policy)?;
            if add_name(&mut row.policies, policy, PER_IDENTITY_MAX, "attached policies")? {
                put_policy_row(tx, policy, &PolicyRow { attached: found.attached + 1, ..found });
            }
        }
        IdentityChange::Detach(policy) => {
            remove_name(&mut row.policies, policy, "attached policy", name)?;
            decrement_attachments(tx, policy)?;
            row.is_restricted |= row.policies.is_empty();
        }
        IdentityChange::Unrestrict => row.is_restricted = false,
        IdentityChange::Resume => row.suspended_until_ms = 0,
        IdentityChange::AddUser(user) => {
            deleted_name::require_free_group(tx.view, name)?;
            deleted_name::require_free(tx.view, user, tx.caller.admin)?;
            let mut member = identity::get(tx.view, IdentityKind::User, user)?;
            if add_name(&mut row.memberships, user, USERS_MAX, "users per group")? {
                add_name(&mut member.memberships, name, PER_IDENTITY_MAX, "groups per user")?;
                put_identity(tx, IdentityKind::User, user, &member);
            }
        }
        IdentityChange::RemoveUser(user) => {
            remove_name(&mut row.memberships, user, "member", name)?;
            let mut member = identity::get(tx.view, IdentityKind::User, user)?;
            member.memberships.retain(|group| group != name);
            member.is_restricted |= row.restricts();
            put_identity(tx, IdentityKind::User, user, &member);
        }
    }
    match kind {
        IdentityKind::User => put_identity(tx, kind, name, &row),
        IdentityKind::Group => put_group(tx, name, &old, &row),
    }
    Ok(Op::Identity(identity_info(kind, name.to_owned(), row)))
}

/// Reads a row as this command has left it, because a command that removes several users can change it repeatedly.
fn latest<M: prost::Message + Default>(tx: &Tx<'_>, table: Table, key: &[u8]) -> ozone_kvstore::Result<Option<M>> {
    let written = tx.batch.ops.iter().rev().filter(|op| op.table() == table).find_map(|op| match op {
        RowOp::Put { key: written, value, .. } if written == key => Some(Some(value.clone())),
        RowOp::Delete { key: written, .. } if written == key => Some(None),
        _ => None,
    });
    written.map_or_else(|| tx.view.get(table, key), Ok)?.map(|value| decode(table, value)).transpose()
}

/// Decrements a policy's attachment count.
fn decrement_attachments(tx: &mut Tx<'_>, policy: &str) -> Result<(), CoreError> {
    let found: Option<PolicyRow> = latest(tx, identity::POLICIES, policy.as_bytes())?;
    let found = found.ok_or_else(|| entity_not_found(format!("policy `{policy}` does not exist")))?;
    put_policy_row(tx, policy, &PolicyRow { attached: found.attached.saturating_sub(1), ..found });
    Ok(())
}

/// Updates the attachment counts for a user or group whose policies change from `old` to `new`.
pub(crate) fn recount_attachments(tx: &mut Tx<'_>, old: &[String], new: &[String]) -> Result<(), CoreError> {
    old.iter().filter(|policy| !new.contains(policy)).try_for_each(|policy| decrement_attachments(tx, policy))?;
    for policy in new.iter().filter(|policy| !old.contains(policy)) {
        let found = find_policy(tx.view, policy)?;
        put_policy_row(tx, policy, &PolicyRow { attached: found.attached + 1, ..found });
    }
    Ok(())
}

/// Removes a user from all groups and detaches the user's policies, so that a later user with the same name does not
/// inherit them. A suspension and a restriction remain, so that the removal lets nobody in.
pub(crate) fn remove_user(tx: &mut Tx<'_>, user: &str, row: &IdentityRow) -> Result<(), CoreError> {
    tx.revoked.insert(Revoked::User(user).key());
    row.policies.iter().try_for_each(|policy| decrement_attachments(tx, policy))?;
    let mut was_restricted = row.restricts();
    for group in &row.memberships {
        let old: IdentityRow = latest(tx, identity::TABLE, &IdentityKind::Group.key(group))?.unwrap_or_default();
        was_restricted |= old.restricts();
        let mut new = old.clone();
        new.memberships.retain(|member| member != user);
        put_group(tx, group, &old, &new);
    }
    let remaining = IdentityRow {
        suspended_until_ms: row.suspended_until_ms,
        is_restricted: was_restricted,
        ..IdentityRow::default()
    };
    put_identity(tx, IdentityKind::User, user, &remaining);
    deleted_name::forget_entry(tx, user)
}

/// Returns the names of all policies that apply to a user: directly, through the groups in `row`, and through `groups`,
/// which are managed outside the OM.
pub(crate) fn names(view: &dyn Read, row: &IdentityRow, groups: &[String]) -> ozone_kvstore::Result<BTreeSet<String>> {
    Ok(with_groups(view, row, groups)?.policies.into_iter().collect())
}

/// Returns a user's row with the policies and restrictions of all her groups.
fn with_groups(view: &dyn Read, row: &IdentityRow, groups: &[String]) -> ozone_kvstore::Result<IdentityRow> {
    let mut merged = row.clone();
    for name in row.memberships.iter().chain(groups) {
        let group = identity::get(view, IdentityKind::Group, name)?;
        merged.policies.extend(group.policies);
        merged.is_restricted |= group.is_restricted;
    }
    Ok(merged)
}

/// Returns the documents of the policies that [`names`] returns, in the same order. The result is empty only for a
/// user who has the permissions of an account. The policies that only `unconfirmed` groups have allow nothing.
pub(crate) fn documents(
    view: &dyn Read,
    row: &IdentityRow,
    groups: &[String],
    unconfirmed: &[String],
) -> ozone_kvstore::Result<Vec<String>> {
    let confirmed = with_groups(view, row, groups)?;
    let merged = with_groups(view, &IdentityRow { memberships: Vec::new(), ..confirmed.clone() }, unconfirmed)?;
    let document = |name: &String| match identity::policy(view, name)? {
        Some(row) if confirmed.policies.contains(name) => Ok(row.document),
        Some(row) => Ok(ozone_iam::denies_of(&row.document)),
        None => Err(corrupt(identity::POLICIES, format_args!("attached policy `{name}` is missing"))),
    };
    if merged.policies.is_empty() && merged.is_restricted {
        return Ok(vec![EMPTY_POLICY.to_owned()]);
    }
    BTreeSet::from_iter(merged.policies).iter().map(document).collect()
}

pub(crate) fn identity_info(kind: IdentityKind, name: String, row: IdentityRow) -> om::Identity {
    let IdentityRow { policies, memberships: others, access_keys, role, is_restricted, .. } = row;
    om::Identity {
        name,
        group: kind == IdentityKind::Group,
        policies,
        others,
        access_keys,
        role: role as i32,
        is_restricted,
        ..om::Identity::default()
    }
}

/// Returns one page of policies.
pub(crate) fn list_policies(view: &dyn Read, request: &om::ListPolicies) -> Result<om::PolicyList, CoreError> {
    let limit = page_limit(request.limit).min(POLICIES_PER_PAGE_MAX);
    let mut page = om::PolicyList::default();
    let after = Bound::Excluded(request.start_after.as_bytes());
    for entry in scan_from(view, identity::POLICIES, request.prefix.as_bytes(), after)? {
        if page.policies.len() == limit {
            page.truncated = true;
            break;
        }
        let (name, value) = entry?;
        let PolicyRow { document, created_ms, modified_ms, attached } = decode(identity::POLICIES, value)?;
        let name = String::from_utf8_lossy(&name).into_owned();
        page.policies.push(om::Policy { name, document, created_ms, modified_ms, attached });
    }
    Ok(page)
}

/// Returns one page of users or groups. Only identities that have a row are listed.
pub(crate) fn list(view: &dyn Read, request: &om::ListIdentities) -> Result<om::IdentityList, CoreError> {
    let kind = if request.groups { IdentityKind::Group } else { IdentityKind::User };
    let limit = page_limit(request.limit);
    let mut page = om::IdentityList::default();
    let after = kind.key(&request.start_after);
    let after = Bound::Excluded(after.as_slice());
    for entry in scan_from(view, identity::TABLE, &kind.key(&request.prefix), after)? {
        let (key, value) = entry?;
        let row: IdentityRow = decode(identity::TABLE, value)?;
        if row.is_remnant() && (row.suspended_until_ms == 0 || row.is_deleted()) {
            continue;
        }
        if page.identities.len() == limit {
            page.truncated = true;
            break;
        }
        page.identities.push(identity_info(kind, identity::name(&key)?, row));
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::command::Command;
    use crate::core::invariants;
    use crate::core::test_support::CoreFixture;

    fn put_policy(name: &str, document: Option<&str>) -> Command {
        Command::PutPolicy { name: name.into(), document: document.map(str::to_owned) }
    }

    fn change(kind: IdentityKind, name: &str, change: IdentityChange) -> Command {
        Command::ChangeIdentity { kind, name: name.into(), change }
    }

    fn documents_of(fixture: &mut CoreFixture, user: &str, groups: &[&str]) -> Vec<String> {
        fixture.apply(0);
        assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new());
        let groups: Vec<String> = groups.iter().map(|group| (*group).to_owned()).collect();
        let row = identity::get(&fixture.store, IdentityKind::User, user).unwrap();
        documents(&fixture.store, &row, &groups, &[]).unwrap()
    }

    #[test]
    fn policies_apply_through_user_and_groups_and_cannot_be_deleted_while_attached() {
        use IdentityChange::{AddUser, Attach, Detach, RemoveUser};
        let mut fixture = CoreFixture::new(1);
        let missing = change(IdentityKind::User, "bob", Attach("read".into()));
        assert_eq!(fixture.run(missing).err(), Some(ErrorCode::EntityNotFound));
        for (name, document) in [("read", "r"), ("write", "w"), ("all", "a")] {
            fixture.run(put_policy(name, Some(document))).unwrap();
        }
        assert_eq!(documents_of(&mut fixture, "bob", &[]), Vec::<String>::new());
        for _ in 0..2 {
            // Repeating these changes has no effect.
            fixture.run(change(IdentityKind::User, "bob", Attach("read".into()))).unwrap();
            fixture.run(change(IdentityKind::Group, "dev", Attach("write".into()))).unwrap();
            fixture.run(change(IdentityKind::Group, "dev", AddUser("bob".into()))).unwrap();
        }
        fixture.run(change(IdentityKind::Group, "ops", Attach("all".into()))).unwrap();
        assert_eq!(documents_of(&mut fixture, "bob", &[]), ["r", "w"]);
        assert_eq!(documents_of(&mut fixture, "bob", &["ops", "dev", "none"]), ["a", "r", "w"]);
        fixture.run(put_policy("write", Some("w2"))).unwrap();
        assert_eq!(documents_of(&mut fixture, "bob", &[]), ["r", "w2"]);
        assert_eq!(fixture.run(put_policy("write", None)).err(), Some(ErrorCode::EntityInUse));

        fixture.run(change(IdentityKind::Group, "dev", RemoveUser("bob".into()))).unwrap();
        let again = change(IdentityKind::Group, "dev", RemoveUser("bob".into()));
        assert_eq!(fixture.run(again).err(), Some(ErrorCode::EntityNotFound));
        assert_eq!(documents_of(&mut fixture, "bob", &[]), ["r"]);
        fixture.run(change(IdentityKind::Group, "dev", Detach("write".into()))).unwrap();
        fixture.run(put_policy("write", None)).unwrap();
        assert_eq!(fixture.run(put_policy("write", None)).err(), Some(ErrorCode::EntityNotFound));
        fixture.run(change(IdentityKind::User, "bob", Detach("read".into()))).unwrap();
        documents_of(&mut fixture, "bob", &[]);
        let users = list(&fixture.store, &om::ListIdentities::default()).unwrap();
        assert_eq!(users.identities, [], "an empty identity is not listed");
        let groups = list(&fixture.store, &om::ListIdentities { groups: true, ..Default::default() }).unwrap();
        assert_eq!(groups.identities.iter().map(|group| &*group.name).collect::<Vec<_>>(), ["ops"]);
    }

    #[test]
    fn a_built_in_policy_is_stored_when_attached_unless_its_name_is_taken() {
        let mut fixture = CoreFixture::new(1);
        fixture.run(put_policy("readwrite", Some("own"))).unwrap();
        for (kind, name) in [(IdentityKind::User, "bob"), (IdentityKind::Group, "dev")] {
            for policy in ["readonly", "readwrite"] {
                fixture.run(change(kind, name, IdentityChange::Attach(policy.into()))).unwrap();
            }
        }
        let readonly = ozone_iam::built_in_policy("readonly").unwrap();
        assert_eq!(documents_of(&mut fixture, "bob", &[]), [&readonly, "own"]);
        let stored = list_policies(&fixture.store, &om::ListPolicies::default()).unwrap().policies;
        let counts: Vec<_> = stored.iter().map(|policy| (&*policy.name, policy.attached)).collect();
        assert_eq!(counts, [("readonly", 2), ("readwrite", 2)]);
    }

    #[test]
    fn limits_policies_and_groups_per_user() {
        let mut fixture = CoreFixture::new(1);
        for number in 0..=PER_IDENTITY_MAX {
            let name = number.to_string();
            fixture.run(put_policy(&name, Some("x"))).unwrap();
            let attached = fixture.run(change(IdentityKind::User, "bob", IdentityChange::Attach(name.clone())));
            let joined = fixture.run(change(IdentityKind::Group, &name, IdentityChange::AddUser("bob".into())));
            let expected = (number == PER_IDENTITY_MAX).then_some(ErrorCode::LimitExceeded);
            assert_eq!((attached.err(), joined.err()), (expected, expected));
        }
        assert_eq!(documents_of(&mut fixture, "bob", &[]).len(), PER_IDENTITY_MAX);
    }
}
