//! Identity policies and their attachment to users and groups (IAM User Guide, "Managed policies and inline policies",
//! "IAM and AWS STS quotas").

use std::collections::BTreeSet;
use std::ops::Bound;

use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op};

use crate::core::Stop;
use crate::core::command::IdentityChange;
use crate::core::queries::list::{page_limit, scan_from};
use crate::core::transaction::{Tx, empty};
use crate::tables::identity::{self, IdentityRow, Kind, PolicyRow};
use crate::tables::{corrupt, decode, encode};

/// LIMIT: policies per user or group, and groups per user. Both limits are 10 in IAM.
const EACH_MAX: usize = 10;
/// LIMIT: users per group. IAM has this limit per account.
const USERS_MAX: usize = 5000;
/// LIMIT: policies per page of a listing. Each policy can be 6 KiB long.
const POLICIES_MAX: usize = 100;

fn no_entity(what: String) -> Stop {
    Error::new(ErrorCode::EntityNotFound, what).into()
}

fn find_policy(view: &dyn Read, name: &str) -> Result<PolicyRow, Stop> {
    identity::policy(view, name)?.ok_or_else(|| no_entity(format!("policy `{name}` does not exist")))
}

/// Adds `name` to `names` unless it is already present, and returns whether it was added.
///
/// # Errors
/// `LimitExceeded` if `names` already has `limit` entries. The message refers to the entries as `description`.
pub(crate) fn add(names: &mut Vec<String>, name: &str, most: usize, what: &str) -> Result<bool, Stop> {
    if names.iter().any(|known| known == name) {
        return Ok(false);
    }
    if names.len() >= most {
        return Err(Error::new(ErrorCode::LimitExceeded, format!("the maximum of {most} {what} is reached")).into());
    }
    names.push(name.to_owned());
    Ok(true)
}

fn remove(names: &mut Vec<String>, name: &str, of: &str) -> Result<(), Stop> {
    let at = names.iter().position(|known| known == name);
    names.remove(at.ok_or_else(|| no_entity(format!("`{name}` is not a policy or member of `{of}`")))?);
    Ok(())
}

/// Stores the row of a user or group, or deletes the row if it is empty.
pub(crate) fn put(tx: &mut Tx<'_>, kind: Kind, name: &str, row: &IdentityRow) {
    match *row == IdentityRow::default() {
        true => tx.batch.delete(identity::TABLE, kind.key(name)),
        false => tx.batch.put(identity::TABLE, kind.key(name), encode(row)),
    }
}

fn put_policy_row(tx: &mut Tx<'_>, name: &str, row: &PolicyRow) {
    tx.batch.put(identity::POLICIES, identity::policy_key(name), encode(row));
}

/// Creates or replaces a policy, or deletes it if `document` is `None`.
pub(crate) fn put_policy(tx: &mut Tx<'_>, name: &str, document: Option<String>) -> Result<Op, Stop> {
    let now_ms = tx.stamp.now_ms;
    let Some(document) = document else {
        let row = find_policy(tx.view, name)?;
        if row.attached != 0 {
            let text = format!("policy `{name}` is attached to {} users or groups; detach it first", row.attached);
            return Err(Error::new(ErrorCode::EntityInUse, text).into());
        }
        tx.batch.delete(identity::POLICIES, identity::policy_key(name));
        return Ok(empty());
    };
    let before = identity::policy(tx.view, name)?.unwrap_or(PolicyRow { created_ms: now_ms, ..PolicyRow::default() });
    put_policy_row(tx, name, &PolicyRow { document, modified_ms: now_ms, ..before });
    Ok(empty())
}

/// Attaches or detaches a policy of a user or group, or changes a group's members.
pub(crate) fn change(tx: &mut Tx<'_>, kind: Kind, name: &str, change: &IdentityChange) -> Result<Op, Stop> {
    let mut row = identity::get(tx.view, kind, name)?;
    match change {
        IdentityChange::Attach(policy) => {
            let found = find_policy(tx.view, policy)?;
            if add(&mut row.policies, policy, EACH_MAX, "attached policies")? {
                put_policy_row(tx, policy, &PolicyRow { attached: found.attached + 1, ..found });
            }
        }
        IdentityChange::Detach(policy) => {
            remove(&mut row.policies, policy, name)?;
            release(tx, policy)?;
        }
        IdentityChange::AddUser(user) => {
            let mut member = identity::get(tx.view, Kind::User, user)?;
            if add(&mut row.others, user, USERS_MAX, "users per group")? {
                add(&mut member.others, name, EACH_MAX, "groups per user")?;
                put(tx, Kind::User, user, &member);
            }
        }
        IdentityChange::RemoveUser(user) => {
            remove(&mut row.others, user, name)?;
            let mut member = identity::get(tx.view, Kind::User, user)?;
            member.others.retain(|group| group != name);
            put(tx, Kind::User, user, &member);
        }
    }
    put(tx, kind, name, &row);
    Ok(Op::Identity(describe(kind, name.to_owned(), row)))
}

/// Decrements a policy's attachment count.
fn release(tx: &mut Tx<'_>, policy: &str) -> Result<(), Stop> {
    let found = find_policy(tx.view, policy)?;
    put_policy_row(tx, policy, &PolicyRow { attached: found.attached.saturating_sub(1), ..found });
    Ok(())
}

/// Removes a user from all groups and detaches the user's policies, so that a later user with the same name does not
/// inherit them.
pub(crate) fn forget(tx: &mut Tx<'_>, user: &str, row: &IdentityRow) -> Result<(), Stop> {
    row.policies.iter().try_for_each(|policy| release(tx, policy))?;
    for group in &row.others {
        let mut found = identity::get(tx.view, Kind::Group, group)?;
        found.others.retain(|member| member != user);
        put(tx, Kind::Group, group, &found);
    }
    put(tx, Kind::User, user, &IdentityRow::default());
    Ok(())
}

/// Returns the documents of all policies that apply to a user: directly, through the groups in `row`, and through
/// `groups`, which are managed outside the OM.
pub(crate) fn documents(view: &dyn Read, row: &IdentityRow, groups: &[String]) -> ozone_kvstore::Result<Vec<String>> {
    let mut names: BTreeSet<String> = row.policies.iter().cloned().collect();
    for group in row.others.iter().chain(groups) {
        names.extend(identity::get(view, Kind::Group, group)?.policies);
    }
    let document = |name: &String| match identity::policy(view, name)? {
        Some(row) => Ok(row.document),
        None => Err(corrupt(identity::POLICIES, format_args!("attached policy `{name}` is missing"))),
    };
    names.iter().map(document).collect()
}

fn describe(kind: Kind, name: String, row: IdentityRow) -> om::Identity {
    let IdentityRow { policies, others, access_keys, role } = row;
    om::Identity { name, group: kind == Kind::Group, policies, others, access_keys, role: role as i32 }
}

/// Returns one page of policies.
pub(crate) fn list_policies(view: &dyn Read, request: &om::ListPolicies) -> Result<om::PolicyList, Stop> {
    let limit = page_limit(request.limit).min(POLICIES_MAX);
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
pub(crate) fn list(view: &dyn Read, request: &om::ListIdentities) -> Result<om::IdentityList, Stop> {
    let kind = if request.groups { Kind::Group } else { Kind::User };
    let limit = page_limit(request.limit);
    let mut page = om::IdentityList::default();
    let after = kind.key(&request.start_after);
    let after = Bound::Excluded(after.as_slice());
    for entry in scan_from(view, identity::TABLE, &kind.key(&request.prefix), after)? {
        if page.identities.len() == limit {
            page.truncated = true;
            break;
        }
        let (key, value) = entry?;
        page.identities.push(describe(kind, identity::name(&key)?, decode(identity::TABLE, value)?));
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::command::Command;
    use crate::core::invariants;
    use crate::core::test_support::World;

    fn put_policy(name: &str, document: Option<&str>) -> Command {
        Command::PutPolicy { name: name.into(), document: document.map(str::to_owned) }
    }

    fn change(kind: Kind, name: &str, change: IdentityChange) -> Command {
        Command::ChangeIdentity { kind, name: name.into(), change }
    }

    fn documents_of(world: &mut World, user: &str, groups: &[&str]) -> Vec<String> {
        world.apply(0);
        assert_eq!(invariants::check(&world.store).unwrap(), Vec::<String>::new());
        let groups: Vec<String> = groups.iter().map(|group| (*group).to_owned()).collect();
        documents(&world.store, &identity::get(&world.store, Kind::User, user).unwrap(), &groups).unwrap()
    }

    #[test]
    fn policies_come_by_user_and_group_and_go_only_when_nobody_has_them() {
        use IdentityChange::{AddUser, Attach, Detach, RemoveUser};
        let mut world = World::new(1);
        let missing = change(Kind::User, "bob", Attach("read".into()));
        assert_eq!(world.run(missing).err(), Some(ErrorCode::EntityNotFound));
        for (name, document) in [("read", "r"), ("write", "w"), ("all", "a")] {
            world.run(put_policy(name, Some(document))).unwrap();
        }
        assert_eq!(documents_of(&mut world, "bob", &[]), Vec::<String>::new());
        for _ in 0..2 {
            // Repeating these changes has no effect.
            world.run(change(Kind::User, "bob", Attach("read".into()))).unwrap();
            world.run(change(Kind::Group, "dev", Attach("write".into()))).unwrap();
            world.run(change(Kind::Group, "dev", AddUser("bob".into()))).unwrap();
        }
        world.run(change(Kind::Group, "ops", Attach("all".into()))).unwrap();
        assert_eq!(documents_of(&mut world, "bob", &[]), ["r", "w"]);
        assert_eq!(documents_of(&mut world, "bob", &["ops", "dev", "none"]), ["a", "r", "w"]);
        world.run(put_policy("write", Some("w2"))).unwrap();
        assert_eq!(documents_of(&mut world, "bob", &[]), ["r", "w2"]);
        assert_eq!(world.run(put_policy("write", None)).err(), Some(ErrorCode::EntityInUse));

        world.run(change(Kind::Group, "dev", RemoveUser("bob".into()))).unwrap();
        let again = change(Kind::Group, "dev", RemoveUser("bob".into()));
        assert_eq!(world.run(again).err(), Some(ErrorCode::EntityNotFound));
        assert_eq!(documents_of(&mut world, "bob", &[]), ["r"]);
        world.run(change(Kind::Group, "dev", Detach("write".into()))).unwrap();
        world.run(put_policy("write", None)).unwrap();
        assert_eq!(world.run(put_policy("write", None)).err(), Some(ErrorCode::EntityNotFound));
        world.run(change(Kind::User, "bob", Detach("read".into()))).unwrap();
        documents_of(&mut world, "bob", &[]);
        let left = list(&world.store, &om::ListIdentities::default()).unwrap();
        assert_eq!(left.identities, [], "an empty identity has no row");
        let groups = list(&world.store, &om::ListIdentities { groups: true, ..Default::default() }).unwrap();
        assert_eq!(groups.identities.iter().map(|group| &*group.name).collect::<Vec<_>>(), ["ops"]);
    }

    #[test]
    fn what_one_may_have_is_bounded() {
        let mut world = World::new(1);
        for number in 0..=EACH_MAX {
            let name = number.to_string();
            world.run(put_policy(&name, Some("x"))).unwrap();
            let attached = world.run(change(Kind::User, "bob", IdentityChange::Attach(name.clone())));
            let joined = world.run(change(Kind::Group, &name, IdentityChange::AddUser("bob".into())));
            let expected = (number == EACH_MAX).then_some(ErrorCode::LimitExceeded);
            assert_eq!((attached.err(), joined.err()), (expected, expected));
        }
        assert_eq!(documents_of(&mut world, "bob", &[]).len(), EACH_MAX);
    }
}
