//! Ties each group's name to entries of the LDAP directory, and keeps the times of passwords that it can lose.
//!
//! The entries that have a name when it is first recorded are *confirmed* for it. A later entry is not, until an admin
//! resumes the name. Its members get nothing from the name, but the name's denies apply to them. The same holds for a
//! name that a confirmed entry no longer has, so that a rename drops no deny.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ozone_common::acl::Subject;
use ozone_common::name::POSIX_ACL;
use ozone_kvstore::Read;
use ozone_ldap::Group;
use ozone_proto::om::v1::{self as om, om_response::Op};

use crate::core::CoreError;
use crate::core::command::{AclChange, Command, IdentityChange, ShareChange};
use crate::core::queries::list::scan_from;
use crate::core::transaction::{Tx, empty_response};
use crate::migrate::records_deleted_names;
use crate::tables::identity::{self, IdentityKind};
use crate::tables::ldap_entry;

/// How the names of one entry compare with the recorded ones.
#[derive(Default)]
pub(crate) struct GroupState {
    /// The names that belong to other entries.
    pub replaced: BTreeSet<String>,
    /// The names that the entry is confirmed for, but no longer has.
    pub former: BTreeSet<String>,
    /// The names that have no record yet. They count as confirmed.
    pub unrecorded: BTreeSet<String>,
}

impl GroupState {
    pub fn read(view: &dyn Read, group: &Group) -> ozone_kvstore::Result<Self> {
        let mut state = Self { former: &ldap_entry::group_names(view, &group.id)? - &group.names, ..Self::default() };
        for name in &group.names {
            match ldap_entry::group_ids(view, name)? {
                Some(ids) if !ids.contains(&group.id) => state.replaced.extend([name.clone()]),
                None if !group.id.is_empty() => state.unrecorded.extend([name.clone()]),
                _ => {}
            }
        }
        Ok(state)
    }

    /// Returns whether an admin has yet to confirm the entry.
    pub fn is_pending(&self) -> bool {
        !self.replaced.is_empty() || !self.former.is_empty()
    }
}

/// Confirms the entries among `groups` for those of `names` that they have. Only an admin's word replaces a record.
pub(crate) fn record_groups(
    tx: &mut Tx<'_>,
    names: BTreeSet<String>,
    groups: &[Group],
    replaces: bool,
) -> Result<Op, CoreError> {
    if !records_deleted_names(tx.stamp.layout) {
        return Ok(empty_response());
    }
    // The view does not show the command's own changes.
    let [mut ids_by_name, mut names_by_id]: [BTreeMap<String, BTreeSet<String>>; 2] = Default::default();
    for name in names {
        let mut entries = Vec::from_iter(groups.iter().filter(|group| group.names.contains(&name)));
        if entries.is_empty() || !replaces && ldap_entry::group_ids(tx.view, &name)?.is_some() {
            continue;
        } else if replaces && entries.iter().any(|group| group.id.is_empty()) {
            tx.batch.delete(ldap_entry::TABLE, ldap_entry::group_key(&name));
            continue;
        } else if !replaces && identity::get(tx.view, IdentityKind::Group, &name)?.is_deleted() {
            entries.clear();
        }
        for group in &entries {
            let mut own =
                names_by_id.remove(&group.id).map_or_else(|| ldap_entry::group_names(tx.view, &group.id), Ok)?;
            for former in Vec::from_iter(own.extract_if(.., |it| replaces && !group.names.contains(it))) {
                if let Some(stored) = ldap_entry::group_ids(tx.view, &former)? {
                    ids_by_name.entry(former).or_insert(stored).remove(&group.id);
                }
            }
            own.insert(name.clone());
            names_by_id.insert(group.id.clone(), own);
        }
        ids_by_name.insert(name, entries.iter().map(|group| group.id.clone()).collect());
    }
    for (name, ids) in ids_by_name {
        tx.batch.put(ldap_entry::TABLE, ldap_entry::group_key(&name), ldap_entry::encode_set(&ids));
    }
    for (id, names) in names_by_id.into_iter().filter(|(id, _)| !id.is_empty()) {
        tx.batch.put(ldap_entry::TABLE, ldap_entry::group_id_key(&id), ldap_entry::encode_set(&names));
    }
    Ok(empty_response())
}

/// Returns the groups to which a command gives permissions.
pub(crate) fn granted_groups(command: &Command) -> BTreeSet<String> {
    match command {
        Command::ChangeIdentity { kind: IdentityKind::Group, name, change: IdentityChange::Attach(_) } => {
            [name.clone()].into()
        }
        Command::ChangeShare { change: ShareChange::Grant(share, _), .. } if share.is_group => {
            [share.name.clone()].into()
        }
        Command::ChangeAcl { change: AclChange::Add(entries) | AclChange::Set(entries), .. } => {
            let groups = entries.iter().filter(|entry| matches!(entry.subject, Subject::Group(_)));
            groups.map(|entry| entry.subject.name().to_owned()).collect()
        }
        Command::SetAttributes(set) => {
            let acls = set.extended.iter().filter(|(name, _)| name == POSIX_ACL);
            let entries = acls.filter_map(|(_, acl)| str::from_utf8(acl).ok()).flat_map(|acl| acl.split(','));
            let named = entries.filter_map(|it| it.trim_start_matches("default:").strip_prefix("group:"));
            let names = named.filter_map(|rest| Some(rest.rsplit_once(':')?.0)).chain(set.group.as_deref());
            names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
        }
        _ => BTreeSet::new(),
    }
}

/// Returns up to `limit` recorded names of groups for a listing, and whether there are more.
pub(crate) fn list_groups(
    view: &dyn Read,
    request: &om::ListIdentities,
    limit: usize,
) -> Result<(Vec<String>, bool), CoreError> {
    if !request.prefix.is_empty() {
        let name = ldap_entry::group_ids(view, &request.prefix)?.map(|_| request.prefix.clone());
        return Ok((Vec::from_iter(name), false));
    }
    let (prefix, after) = (ldap_entry::group_key(""), ldap_entry::group_key(&request.start_after));
    let mut rows = scan_from(view, ldap_entry::TABLE, &prefix, Bound::Excluded(after.as_slice()))?;
    let names = rows.by_ref().take(limit).map(|row| Ok(String::from_utf8_lossy(&row?.0[prefix.len()..]).into_owned()));
    Ok((names.collect::<ozone_kvstore::Result<_>>()?, rows.next().is_some()))
}

/// Stores the time at which a user's password may have changed, unless a later one is stored.
pub(crate) fn record_password_time(tx: &mut Tx<'_>, user: &str, time_ms: u64) -> Result<Op, CoreError> {
    if records_deleted_names(tx.stamp.layout) && ldap_entry::password_time_ms(tx.view, user)? < time_ms {
        tx.batch.put(ldap_entry::TABLE, ldap_entry::password_key(user), time_ms.to_string());
    }
    Ok(empty_response())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::test_support::CoreFixture;

    /// Parses `ID:NAME NAME`.
    fn group(text: &str) -> Group {
        let (id, names) = text.split_once(':').unwrap();
        Group { dn: String::new(), id: id.into(), names: names.split(' ').map(str::to_owned).collect() }
    }

    fn record(fixture: &mut CoreFixture, names: &str, groups: &[&str], replaces: bool) {
        let (names, groups) =
            (names.split(' ').map(str::to_owned).collect(), groups.iter().map(|it| group(it)).collect());
        fixture.run(Command::RecordGroups { names, groups, replaces }).unwrap();
        fixture.apply(0);
    }

    #[track_caller]
    fn check(fixture: &CoreFixture, entry: &str, replaced: &str, former: &str) {
        let state = GroupState::read(&fixture.store, &group(entry)).unwrap();
        assert_eq!([state.replaced, state.former].map(|names| Vec::from_iter(names).join(" ")), [replaced, former]);
    }

    #[test]
    fn only_the_first_entries_of_a_name_are_confirmed_without_an_admin() {
        let fixture = &mut CoreFixture::new(1);
        record(fixture, "a b", &["1:a", "2:a b"], false);
        record(fixture, "a", &["3:a"], false);
        for (entry, replaced) in [("1:a", ""), ("2:a b", ""), ("3:a", "a"), ("3:c", ""), (":a", "a"), ("1:a b", "b")] {
            check(fixture, entry, replaced, "");
        }
        record(fixture, "a", &[], true);
        check(fixture, "3:a", "a", "");
        record(fixture, "a", &["3:a"], true);
        check(fixture, "3:a", "", "");
        check(fixture, "1:a", "a", "");
        record(fixture, "a", &[":a"], true);
        check(fixture, ":a", "", "");
    }

    #[test]
    fn a_former_name_stays_with_its_entry_until_an_admin_resumes_the_new_one() {
        let fixture = &mut CoreFixture::new(1);
        record(fixture, "a b", &["1:a b", "2:a"], false);
        record(fixture, "c", &["1:c", "2:c"], false);
        check(fixture, "1:c", "", "a b");
        record(fixture, "c", &["1:c", "2:c"], true);
        for id in ["1", "2"] {
            check(fixture, &format!("{id}:c"), "", "");
            check(fixture, &format!("{id}:a"), "a", "c");
        }
    }

    #[test]
    fn the_name_of_a_deleted_group_is_not_free_for_an_entry() {
        let fixture = &mut CoreFixture::new(1);
        for change in [IdentityChange::AddUser("bob".into()), IdentityChange::RemoveUser("bob".into())] {
            fixture.run(Command::ChangeIdentity { kind: IdentityKind::Group, name: "a".into(), change }).unwrap();
        }
        record(fixture, "a", &["1:a"], false);
        check(fixture, "1:a", "a", "");
    }
}
