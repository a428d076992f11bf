//! Tenants (Apache Ozone, "S3 Multi-Tenancy"). A tenant is a set of users whose S3 buckets are in a separate volume.
//! The volume has the tenant's name, and the users' access keys are `TENANT$USER`.

use std::ops::Bound;

use ozone_common::name::VolumeName;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{TenantRole, om_response::Op};

use super::{credentials, deleted_name, policy, secret};
use crate::core::command::{Caller, NewSecret, TenantChange};
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView};
use crate::migrate;
use crate::tables::identity::{self as rows, IdentityKind, IdentityRow};
use crate::tables::{decode, volume};

const USER: u32 = TenantRole::TenantUser as u32;
const ADMIN: u32 = TenantRole::TenantAdmin as u32;
const DELEGATED_ADMIN: u32 = TenantRole::TenantDelegatedAdmin as u32;

/// Returns the first part of a user name of the form `TENANT$USER`. Active Directory's `NAME$` is not of that form.
pub(crate) fn tenant_of(user: &str) -> Option<&str> {
    user.split_once('$').filter(|(_, name)| !name.is_empty()).map(|(tenant, _)| tenant)
}

/// Returns whether `user` is the name of a tenant's user, and `volume` is not that tenant's. The user need not be
/// assigned, so that revoking a user allows nothing new.
pub(crate) fn is_outsider(view: &dyn Read, user: &str, volume: &str) -> ozone_kvstore::Result<bool> {
    tenant_of(user).filter(|tenant| *tenant != volume).map_or(Ok(false), |tenant| is_tenant(view, tenant))
}

/// Returns whether `user` is named `TENANT$USER` after an existing tenant, but was revoked or never assigned.
pub(crate) fn is_unassigned(view: &dyn Read, user: &str) -> ozone_kvstore::Result<bool> {
    let Some(tenant) = tenant_of(user) else { return Ok(false) };
    Ok(rows::get(view, IdentityKind::User, user)?.role == 0 && is_tenant(view, tenant)?)
}

/// Returns whether the volume `name` exists and is a tenant's.
pub(crate) fn is_tenant(view: &dyn Read, name: &str) -> ozone_kvstore::Result<bool> {
    Ok(volume::get(view, name)?.is_some_and(|row| row.tenant))
}

/// Returns whether `TENANT$USER` and `USER` are one user in the buckets of `volume`.
pub(crate) fn joins_names(view: &NamespaceView<'_>, volume: &str) -> Result<bool, CoreError> {
    Ok(is_tenant(view, volume)? && migrate::joins_names(view)?)
}

/// Returns the name of the tenant's user who, if assigned, is one user with `user`. An admin has none, because a tenant
/// must not be able to restrict an admin.
pub(crate) fn qualified_name(user: &str, is_admin: bool, tenant: &str) -> Option<String> {
    (!is_admin && ozone_iam::is_plain_name(user)).then(|| format!("{tenant}${user}"))
}

/// Returns whether the caller is named `USER`, and is one user with the assigned `TENANT$USER`.
pub(crate) fn is_joined(view: &NamespaceView<'_>, caller: &Caller, tenant: &str) -> Result<bool, CoreError> {
    let Some(name) = qualified_name(&caller.user, caller.is_admin_user, tenant) else { return Ok(false) };
    Ok(rows::get(view, IdentityKind::User, &name)?.role != 0 && migrate::joins_names(view)?)
}

/// Rejects a name `TENANT$USER` if the tenant exists and the user is not assigned to it. A tenant's users get their
/// credentials only while they are assigned.
pub(super) fn require_assigned(view: &dyn Read, user: &str) -> Result<(), CoreError> {
    if is_unassigned(view, user)? { Err(user_not_assigned(user)) } else { Ok(()) }
}

fn user_not_assigned(user: &str) -> CoreError {
    Error::new(ErrorCode::EntityNotFound, format!("user `{user}` is not assigned to the tenant")).into()
}

/// Returns whether a tenant has any users.
pub(crate) fn has_users(view: &dyn Read, tenant: &str) -> Result<bool, CoreError> {
    for entry in view.scan_prefix(rows::TABLE, &IdentityKind::User.key(&format!("{tenant}$")), Bound::Unbounded)? {
        if decode::<IdentityRow>(rows::TABLE, entry?.1)?.role != 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the caller's role in a tenant, or 0 if the caller has none. The caller may be named `TENANT$USER` or `USER`.
/// Cluster admins count as delegated admins. A suspended user has no role.
pub(crate) fn role(view: &dyn Read, caller: &Caller, tenant: &str) -> ozone_kvstore::Result<u32> {
    let row = match &caller.user {
        _ if caller.admin => return Ok(DELEGATED_ADMIN),
        user if tenant_of(user) == Some(tenant) => rows::get(view, IdentityKind::User, user)?,
        user if user.is_empty() || user.contains('$') => return Ok(0),
        user => rows::get(view, IdentityKind::User, &format!("{tenant}${user}"))?,
    };
    Ok(if row.suspended_until_ms == rows::SUSPENDED { 0 } else { row.role })
}

/// Returns whether the caller is an admin of the tenant. Admins can assign and list the tenant's users.
pub(crate) fn is_admin(view: &dyn Read, caller: &Caller, tenant: &str) -> ozone_kvstore::Result<bool> {
    Ok(role(view, caller, tenant)? >= ADMIN)
}

/// Changes a user's assignment, role or secret in a tenant. `new_secret` is used if a secret must be created.
pub(crate) fn change(
    tx: &mut Tx<'_>,
    tenant: &VolumeName,
    user: &str,
    change: TenantChange,
    new_secret: NewSecret,
) -> Result<Op, CoreError> {
    if !is_tenant(tx.view, tenant.as_str())? {
        return Err(Error::new(ErrorCode::TenantNotFound, format!("tenant `{tenant}` does not exist")).into());
    }
    let access_key = format!("{tenant}${user}");
    let row = rows::get(tx.view, IdentityKind::User, &access_key)?;
    let is_self = tx.caller.user == access_key || tx.caller.user == user;
    let required_role = match change {
        TenantChange::Secret | TenantChange::SetSecret(_) if is_self && row.role != 0 => USER,
        // Only a delegated admin may change an admin or appoint one.
        _ if row.role >= ADMIN => DELEGATED_ADMIN,
        TenantChange::Role(role) if role >= ADMIN => DELEGATED_ADMIN,
        _ => ADMIN,
    };
    if role(tx.view, &tx.caller, tenant.as_str())? < required_role {
        let kind = if required_role == DELEGATED_ADMIN { "delegated admin" } else { "admin" };
        let text = format!("user `{}` may not change `{access_key}`: only the tenant's {kind}s may", tx.caller.user);
        return Err(Error::new(ErrorCode::PermissionDenied, text).into());
    }
    match change {
        TenantChange::Assign if row.role != 0 => Err(Error::new(
            ErrorCode::SecretAlreadyExists,
            format!("user `{access_key}` is already assigned to the tenant"),
        )
        .into()),
        TenantChange::Assign => {
            deleted_name::admit_member(tx, &access_key, user)?;
            // The credentials of an earlier user of the same name must not admit their holder to the tenant.
            let row = credentials::end_all(tx, &access_key)?;
            let row = IdentityRow { role: USER, is_confirmed: false, ..row };
            policy::put_identity(tx, IdentityKind::User, &access_key, &row);
            secret::set(tx, &access_key, new_secret)
        }
        _ if row.role == 0 => Err(user_not_assigned(&access_key)),
        TenantChange::Secret => secret::get(tx, &access_key, true, new_secret),
        TenantChange::SetSecret(chosen) => secret::set(tx, &access_key, chosen),
        TenantChange::Role(role) => {
            policy::put_identity(tx, IdentityKind::User, &access_key, &IdentityRow { role, ..row });
            Ok(secret::reply_without_secret(access_key))
        }
        TenantChange::Revoke => {
            let mut row = credentials::end_all(tx, &access_key)?;
            if migrate::records_deleted_names(tx.stamp.layout) {
                row.suspended_until_ms = rows::DELETED;
            }
            policy::remove_user(tx, &access_key, &row)?;
            Ok(secret::reply_without_secret(access_key))
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::om::v1::Secret;

    use super::*;
    use crate::core::command::{Command, CommandRequest, Quota, VolumeChange};
    use crate::core::invariants;
    use crate::core::test_support::CoreFixture;

    fn as_user(user: &str, command: Command) -> CommandRequest {
        let by = Caller { user: user.into(), admin: user == "root", ..Caller::default() };
        CommandRequest { caller: by, acl_checks: Vec::new(), command }
    }

    fn acme() -> VolumeName {
        VolumeName::new("acme").unwrap()
    }

    fn create(user: &str) -> CommandRequest {
        let command =
            Command::CreateVolume { volume: acme(), owner: user.into(), quota: Quota::default(), tenant: true };
        as_user(user, command)
    }

    fn change_user(
        fixture: &mut CoreFixture,
        caller: &str,
        user: &str,
        change: TenantChange,
    ) -> Result<Secret, ErrorCode> {
        let fresh = format!("secret{}", fixture.sequence);
        let command =
            Command::ChangeTenantUser { tenant: acme(), user: user.into(), change, new_secret: fresh.as_str().into() };
        match fixture.run(as_user(caller, command))? {
            Op::Secret(secret) => Ok(secret),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn revoking_all_keys_of_a_user_covers_her_tenants() {
        let mut fixture = CoreFixture::new(1);
        fixture.run(create("root")).unwrap();
        fixture.run(Command::SetSecret { user: "bob".into(), secret_key: "own".into() }).unwrap();
        let [bob, eve] = ["bob", "eve"].map(|user| change_user(&mut fixture, "root", user, TenantChange::Assign));
        fixture.run(Command::RevokeSecret { user: "bob".into(), access_key: String::new() }).unwrap();
        for (user, before, is_kept) in [("bob", bob, false), ("eve", eve, true)] {
            let after = change_user(&mut fixture, "root", user, TenantChange::Secret);
            assert_eq!(after.unwrap().secret_key == before.unwrap().secret_key, is_kept, "{user}");
        }
    }

    #[test]
    fn only_tenant_admins_assign_users() {
        use TenantChange::{Assign, Revoke, Role, Secret, SetSecret};
        let mut fixture = CoreFixture::new(1);
        let denied = Err(ErrorCode::PermissionDenied);
        assert_eq!(change_user(&mut fixture, "root", "bob", Assign), Err(ErrorCode::TenantNotFound));
        assert_eq!(fixture.run(create("bob")).err(), Some(ErrorCode::PermissionDenied));
        fixture.run(create("root")).unwrap();
        let get_secret = Command::GetSecret { user: "acme$eve".into(), create: true, new_secret: "x".into() };
        assert_eq!(fixture.run(get_secret).err(), Some(ErrorCode::EntityNotFound), "an unassigned user gets no secret");

        let assigned = change_user(&mut fixture, "root", "bob", Assign).unwrap();
        assert_eq!((assigned.access_key.as_str(), assigned.user.as_str()), ("acme$bob", "acme$bob"));
        assert_eq!(change_user(&mut fixture, "root", "bob", Assign), Err(ErrorCode::SecretAlreadyExists));
        assert_eq!(change_user(&mut fixture, "bob", "bob", Secret).unwrap().secret_key, assigned.secret_key);
        assert_eq!(
            change_user(&mut fixture, "acme$bob", "bob", SetSecret("chosen".into())).unwrap().secret_key,
            "chosen"
        );
        for caller in ["eve", "other$bob", "acme$eve", ""] {
            assert_eq!(change_user(&mut fixture, caller, "bob", Secret), denied, "{caller}");
        }
        assert_eq!(change_user(&mut fixture, "bob", "carol", Assign), denied);
        assert_eq!(change_user(&mut fixture, "bob", "bob", Role(ADMIN)), denied);

        change_user(&mut fixture, "root", "bob", Role(ADMIN)).unwrap();
        change_user(&mut fixture, "bob", "carol", Assign).unwrap();
        assert_eq!(
            change_user(&mut fixture, "bob", "carol", Role(ADMIN)),
            denied,
            "only delegated admins appoint admins"
        );
        change_user(&mut fixture, "root", "bob", Role(DELEGATED_ADMIN)).unwrap();
        change_user(&mut fixture, "bob", "carol", Role(ADMIN)).unwrap();
        assert_eq!(change_user(&mut fixture, "carol", "bob", Revoke), denied, "only delegated admins revoke admins");

        let set_tenant = |tenant| {
            let change = VolumeChange { tenant: Some(tenant), ..VolumeChange::default() };
            let root = Caller { user: "root".into(), admin: true, ..Caller::default() };
            as_user("root", Command::UpdateVolume { volume: acme(), caller: root, change })
        };
        assert_eq!(fixture.run(set_tenant(false)).err(), Some(ErrorCode::TenantNotEmpty));
        let delete = || Command::DeleteVolume { volume: acme() };
        assert_eq!(fixture.run(delete()).err(), Some(ErrorCode::TenantNotEmpty));
        for user in ["carol", "bob"] {
            change_user(&mut fixture, "root", user, Revoke).unwrap();
            assert_eq!(change_user(&mut fixture, "root", user, Secret), Err(ErrorCode::EntityNotFound));
        }
        fixture.run(set_tenant(false)).unwrap();
        fixture.run(delete()).unwrap();
        fixture.apply(0);
        assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new());
        assert!(crate::tables::secret::get(&fixture.store, "acme$bob").unwrap().is_none());
    }
}
