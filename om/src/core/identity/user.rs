//! Describes users without their secrets. A user exists if it has an access key or a row in `identity`, or is an
//! admin.

use std::collections::BTreeSet;
use std::ops::Bound;

use ozone_kvstore::{Read, Result};
use ozone_proto::om::v1 as om;

use super::user_state;
use crate::core::queries::list::{page_limit, scan_from};
use crate::tables::identity::{self, IdentityKind, IdentityRow};
use crate::tables::secret::{self, SecretRow};
use crate::tables::{decode, ldap_entry};

/// Returns what the OM stores about a user. All lists are empty for an unknown user.
pub(crate) fn describe(view: &dyn Read, name: String, now_ms: u64) -> Result<om::UserInfo> {
    let row = identity::get(view, IdentityKind::User, &name)?;
    let is_suspended = now_ms < user_state::suspended_until_ms(view, &name, &row)?;
    let is_deleted = row.is_deleted();
    let IdentityRow { policies, memberships: groups, access_keys, role, is_restricted, .. } = row;
    let mut keys = Vec::new();
    for access_key in [name.clone()].into_iter().chain(access_keys) {
        if let Some(row) = secret::get_owned(view, &name, &access_key)? {
            let is_expired = row.is_expired(now_ms);
            let SecretRow { created_ms, is_root, expires_ms, last_used_ms, .. } = row;
            keys.push(om::AccessKeyInfo { access_key, created_ms, is_root, expires_ms, is_expired, last_used_ms });
        }
    }
    let role = role as i32;
    Ok(om::UserInfo {
        name,
        access_keys: keys,
        policies,
        groups,
        role,
        is_suspended,
        is_deleted,
        is_restricted,
        ..om::UserInfo::default()
    })
}

/// Returns one page of users, in the order of their names.
pub(crate) fn list(view: &dyn Read, request: &om::ListUsers, admins: Vec<String>, now_ms: u64) -> Result<om::UserList> {
    let limit = page_limit(request.limit);
    let mut names = BTreeSet::new();
    let after = Bound::Excluded(request.start_after.as_bytes());
    for entry in scan_from(view, secret::TABLE, request.prefix.as_bytes(), after)? {
        let (access_key, value) = entry?;
        if decode::<SecretRow>(secret::TABLE, value)?.user.is_empty() {
            names.insert(String::from_utf8_lossy(&access_key).into_owned());
        }
        if names.len() > limit {
            break;
        }
    }
    let prefix = IdentityKind::User.key(&request.prefix);
    let after = IdentityKind::User.key(&request.start_after);
    let mut count = 0;
    for entry in scan_from(view, identity::TABLE, &prefix, Bound::Excluded(after.as_slice()))? {
        let (key, value) = entry?;
        let row: IdentityRow = decode(identity::TABLE, value)?;
        if now_ms < row.suspended_until_ms && !row.is_deleted() || !row.is_remnant() {
            names.insert(identity::name(&key)?);
            count += 1;
        }
        if count > limit {
            break;
        }
    }
    names.extend(admins.into_iter().filter(|name| name.starts_with(&request.prefix) && *name > request.start_after));
    let truncated = names.len() > limit;
    let users = names.into_iter().take(limit).map(|name| describe(view, name, now_ms)).collect::<Result<_>>()?;
    Ok(om::UserList { users, truncated })
}

/// Like [`list`], for the users whose entry in the LDAP directory is recorded.
pub(crate) fn list_recorded(view: &dyn Read, request: &om::ListUsers, now_ms: u64) -> Result<om::UserList> {
    let (prefix, after) = (ldap_entry::name_key(&request.prefix), ldap_entry::name_key(&request.start_after));
    let mut page = om::UserList::default();
    for entry in scan_from(view, ldap_entry::TABLE, &prefix, Bound::Excluded(after.as_slice()))? {
        let name = String::from_utf8_lossy(&entry?.0[1..]).into_owned();
        if page.users.len() == page_limit(request.limit) {
            page.truncated = true;
            break;
        } else if !identity::get(view, IdentityKind::User, &name)?.is_deleted() {
            page.users.push(describe(view, name, now_ms)?);
        }
    }
    Ok(page)
}
