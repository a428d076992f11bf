//! Suspends, resumes and deletes users.
//!
//! A suspension removes nothing. The OM checks it whenever it verifies or looks up a credential, and for every call
//! that is made for a user, so no gateway needs to know of it. Its number, which `revocation` records, then keeps her
//! earlier sessions, tokens and restores ended.

use std::ops::Bound;

use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Direction, Read};
use ozone_proto::om::v1::om_response::Op;

use super::{credentials, deleted_name, origin, policy, user};
use crate::core::CoreError;
use crate::core::buckets::job;
use crate::core::transaction::{Tx, empty_response};
use crate::migrate::{records_deleted_names, records_origins};
use crate::tables::cluster_pair::ClusterRow;
use crate::tables::decode;
use crate::tables::identity::{self, DELETED, IdentityKind, IdentityRow, SUSPENDED};
use crate::tables::revocation::{self, RevocationRow};
use crate::tables::volume::{self, VolumeRow};

/// A change to a user, and to every `TENANT$USER` of that name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UserChange {
    /// Refuses all of the user's credentials and logins, and ends all but her access keys for good.
    Suspend,
    /// Ends a suspension. Without one, confirms that a name stands for the same person as its other holders.
    Resume,
    /// Removes the user's credentials, policies, groups and tenant roles, and suspends the name.
    Delete,
}

/// Returns the time until which the user with this row is suspended. A tenant's user is also suspended with the user
/// who has the same name without the tenant.
pub(crate) fn suspended_until_ms(view: &dyn Read, user: &str, row: &IdentityRow) -> ozone_kvstore::Result<u64> {
    let inherited = match user.split_once('$').filter(|_| row.role != 0) {
        Some((_, name)) => identity::get(view, IdentityKind::User, name)?.suspended_until_ms,
        None => 0,
    };
    Ok(row.suspended_until_ms.max(inherited))
}

/// Returns the record of a user's latest suspension or deletion, including an inherited one. It is empty without any.
pub(crate) fn last_suspension(view: &dyn Read, user: &str) -> ozone_kvstore::Result<RevocationRow> {
    let own = revocation::suspension(view, user)?.unwrap_or_default();
    let Some((_, name)) = user.split_once('$') else { return Ok(own) };
    let is_member = identity::get(view, IdentityKind::User, user)?.role != 0;
    Ok(revocation::suspension(view, name)?.filter(|it| is_member && it.sequence > own.sequence).unwrap_or(own))
}

/// Returns the error for a call or a credential of a user who is suspended until `until_ms`.
pub(crate) fn suspended(user: &str, until_ms: u64) -> Error {
    let state = if until_ms == DELETED { "was deleted" } else { "is suspended" };
    Error::new(ErrorCode::PermissionDenied, format!("user `{user}` {state}"))
}

/// Fails with `PermissionDenied` if a user is suspended.
pub(crate) fn require_active(view: &dyn Read, user: &str, now_ms: u64) -> Result<(), CoreError> {
    let until_ms = suspended_until_ms(view, user, &identity::get(view, IdentityKind::User, user)?)?;
    if now_ms < until_ms { Err(suspended(user, until_ms).into()) } else { Ok(()) }
}

/// Fails unless the caller could still authenticate, without the key `expiring`.
///
/// A connection outlives its credential by up to a second. Checking again in the order of the log keeps a deleted user
/// from creating a new credential, and two admins from locking out each other.
pub(crate) fn require_caller_keeps_access(tx: &Tx<'_>, expiring: &str) -> Result<(), CoreError> {
    let caller = &tx.caller.user;
    let now_ms = tx.stamp.now_ms;
    require_active(tx.view, caller, now_ms)?;
    origin::require_current(tx.view, caller, &tx.caller.key, ErrorCode::PermissionDenied, "the connection")?;
    let keys = user::describe(tx.view, caller.clone(), now_ms)?.access_keys;
    if tx.caller.uses_access_key && !keys.iter().any(|key| key.expires_ms == 0 && key.access_key != expiring) {
        let text = match expiring {
            "" => format!("the access key of user `{caller}` was revoked, or has been given an expiry"),
            _ => format!("this would lock out `{caller}`, who must keep an access key that does not expire"),
        };
        return Err(Error::new(ErrorCode::PermissionDenied, text).into());
    }
    Ok(())
}

/// Returns a user's name, and the names under which the user is assigned to tenants.
pub(super) fn names_of(view: &dyn Read, user: &str) -> ozone_kvstore::Result<Vec<String>> {
    let mut names = vec![user.to_owned()];
    for entry in view.scan(volume::TABLE, Bound::Unbounded, Bound::Unbounded, Direction::Forward)? {
        let (tenant, value) = entry?;
        if decode::<VolumeRow>(volume::TABLE, value)?.tenant {
            let name = format!("{}${user}", String::from_utf8_lossy(&tenant));
            if identity::get(view, IdentityKind::User, &name)?.role != 0 {
                names.push(name);
            }
        }
    }
    Ok(names)
}

/// Changes a user, even one of whom the OM stores nothing, because a Kerberos or OpenID Connect user needs no row.
pub(crate) fn change(tx: &mut Tx<'_>, user: &str, change: UserChange) -> Result<Op, CoreError> {
    let names = names_of(tx.view, user)?;
    if change != UserChange::Resume && names.contains(&tx.caller.user) {
        let text = format!("user `{}` cannot suspend or delete their own account; ask another admin", tx.caller.user);
        return Err(Error::new(ErrorCode::PermissionDenied, text).into());
    }
    let row = identity::get(tx.view, IdentityKind::User, user)?;
    let row = match change {
        UserChange::Suspend if row.is_deleted() => row,
        UserChange::Suspend => IdentityRow { suspended_until_ms: SUSPENDED, ..row },
        UserChange::Resume => {
            let confirms = row.is_deleted() || row.suspended_until_ms <= tx.stamp.now_ms;
            let row = if confirms { deleted_name::confirm(tx, user, row)? } else { row };
            let last_suspended_ms = suspension_to_share(tx, user, &row)?.unwrap_or(row.last_suspended_ms);
            let row = IdentityRow { suspended_until_ms: 0, last_suspended_ms, ..row };
            let is_inherited = tx.stamp.now_ms < suspended_until_ms(tx.view, user, &row)?;
            if let Some((_, name)) = user.split_once('$').filter(|_| is_inherited) {
                return Err(
                    Error::invalid(format!("`{user}` is suspended because `{name}` is; resume `{name}`")).into()
                );
            }
            row
        }
        UserChange::Delete => return delete(tx, user, &names),
    };
    policy::put_identity(tx, IdentityKind::User, user, &row);
    Ok(empty_response())
}

/// Returns the start of a suspension that is ending, if a replica must learn of it. An admin's suspension on the replica
/// leaves no trace, so that the user follows the primary again after it.
fn suspension_to_share(tx: &Tx<'_>, user: &str, row: &IdentityRow) -> ozone_kvstore::Result<Option<u64>> {
    let is_primary = ClusterRow::get(tx.view)?.is_some_and(|pair| !pair.role.is_read_only());
    if row.suspended_until_ms == 0 || !is_primary || !records_origins(tx.stamp.layout) {
        return Ok(None);
    }
    Ok(Some(revocation::suspension(tx.view, user)?.map_or(tx.stamp.now_ms, |it| it.revoked_ms)))
}

/// The suspension also refuses a user who needs no key, such as one with a Kerberos ticket or a federated session.
fn delete(tx: &mut Tx<'_>, user: &str, names: &[String]) -> Result<Op, CoreError> {
    job::orphan(tx, names)?;
    for name in names {
        let mut row = credentials::end_all(tx, name)?;
        if name == user {
            row.suspended_until_ms = if records_deleted_names(tx.stamp.layout) { DELETED } else { SUSPENDED };
        }
        policy::remove_user(tx, name, &row)?;
    }
    Ok(empty_response())
}
