//! Tenants (Apache Ozone, "S3 Multi-Tenancy"). A tenant is a set of users whose S3 buckets are in a separate volume.
//! The volume has the tenant's name, and the users' access keys are `TENANT$USER`.

use std::ops::Bound;

use ozone_common::name::VolumeName;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{TenantRole, om_response::Op};

use super::{policy, secret};
use crate::core::Stop;
use crate::core::command::{Caller, TenantChange};
use crate::core::transaction::Tx;
use crate::tables::identity::{self as rows, IdentityRow, Kind};
use crate::tables::{decode, volume};

const USER: u32 = TenantRole::TenantUser as u32;
const ADMIN: u32 = TenantRole::TenantAdmin as u32;
const DELEGATED_ADMIN: u32 = TenantRole::TenantDelegatedAdmin as u32;

/// Returns the tenant of a user name of the form `TENANT$USER`.
pub(crate) fn of(user: &str) -> Option<&str> {
    user.split_once('$').map(|(tenant, _)| tenant)
}

fn is_tenant(view: &dyn Read, name: &str) -> ozone_kvstore::Result<bool> {
    Ok(volume::get(view, name)?.is_some_and(|row| row.tenant))
}

/// Rejects a name `TENANT$USER` if the tenant exists and the user is not assigned to it. A tenant's users get their
/// secrets only by assignment.
pub(super) fn require_user(view: &dyn Read, user: &str) -> Result<(), Stop> {
    let Some(tenant) = of(user) else { return Ok(()) };
    if is_tenant(view, tenant)? && rows::get(view, Kind::User, user)?.role == 0 {
        return Err(no_user(user));
    }
    Ok(())
}

fn no_user(user: &str) -> Stop {
    Error::new(ErrorCode::EntityNotFound, format!("user `{user}` is not assigned to the tenant")).into()
}

/// Returns whether a tenant has any users.
pub(crate) fn has_users(view: &dyn Read, tenant: &str) -> Result<bool, Stop> {
    for entry in view.scan_prefix(rows::TABLE, &Kind::User.key(&format!("{tenant}$")), Bound::Unbounded)? {
        if decode::<IdentityRow>(rows::TABLE, entry?.1)?.role != 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the caller's role in a tenant, or 0 if the caller has none. The caller may be named `TENANT$USER` or `USER`.
/// Cluster admins count as delegated admins.
pub(crate) fn role(view: &dyn Read, by: &Caller, tenant: &str) -> ozone_kvstore::Result<u32> {
    match by {
        Caller { admin: true, .. } => Ok(DELEGATED_ADMIN),
        Caller { user, .. } if user.is_empty() => Ok(0),
        Caller { user, .. } if of(user) == Some(tenant) => Ok(rows::get(view, Kind::User, user)?.role),
        Caller { user, .. } => Ok(rows::get(view, Kind::User, &format!("{tenant}${user}"))?.role),
    }
}

/// Returns whether the caller is an admin of the tenant. Admins can assign and list the tenant's users.
pub(crate) fn is_admin(view: &dyn Read, by: &Caller, tenant: &str) -> ozone_kvstore::Result<bool> {
    Ok(role(view, by, tenant)? >= ADMIN)
}

/// Changes a user's assignment, role or secret in a tenant. `new_secret` is used if a secret must be created.
pub(crate) fn change(
    tx: &mut Tx<'_>,
    tenant: &VolumeName,
    user: &str,
    change: TenantChange,
    fresh: String,
) -> Result<Op, Stop> {
    if !is_tenant(tx.view, tenant.as_str())? {
        return Err(Error::new(ErrorCode::TenantNotFound, format!("tenant `{tenant}` does not exist")).into());
    }
    let access_key = format!("{tenant}${user}");
    let row = rows::get(tx.view, Kind::User, &access_key)?;
    let is_own = tx.by.user == access_key || tx.by.user == user;
    let needed = match change {
        TenantChange::Secret | TenantChange::SetSecret(_) if is_own && row.role != 0 => USER,
        // Only a delegated admin may change an admin or appoint one.
        _ if row.role >= ADMIN => DELEGATED_ADMIN,
        TenantChange::Role(role) if role >= ADMIN => DELEGATED_ADMIN,
        _ => ADMIN,
    };
    if role(tx.view, &tx.by, tenant.as_str())? < needed {
        let text = format!("user `{}` lacks the tenant admin role required to change `{access_key}`", tx.by.user);
        return Err(Error::new(ErrorCode::PermissionDenied, text).into());
    }
    match change {
        TenantChange::Assign if row.role != 0 => Err(Error::new(
            ErrorCode::SecretAlreadyExists,
            format!("user `{access_key}` is already assigned to the tenant"),
        )
        .into()),
        TenantChange::Assign => {
            policy::put(tx, Kind::User, &access_key, &IdentityRow { role: USER, ..row });
            // This replaces any secret that a user of the same name had before the tenant was created.
            Ok(secret::set(tx, &access_key, fresh))
        }
        _ if row.role == 0 => Err(no_user(&access_key)),
        TenantChange::Secret => secret::get(tx, &access_key, true, fresh),
        TenantChange::SetSecret(chosen) => Ok(secret::set(tx, &access_key, chosen)),
        TenantChange::Role(role) => {
            policy::put(tx, Kind::User, &access_key, &IdentityRow { role, ..row });
            Ok(secret::none(access_key))
        }
        TenantChange::Revoke => {
            secret::remove(tx, std::iter::once(&access_key).chain(&row.access_keys));
            policy::forget(tx, &access_key, &row)?;
            Ok(secret::none(access_key))
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::om::v1::Secret;

    use super::*;
    use crate::core::command::{Change, Command, Quota, VolumeChange};
    use crate::core::invariants;
    use crate::core::test_support::World;

    fn by(user: &str, command: Command) -> Change {
        let by = Caller { user: user.into(), admin: user == "root", ..Caller::default() };
        Change { by, needs: Vec::new(), command }
    }

    fn acme() -> VolumeName {
        VolumeName::new("acme").unwrap()
    }

    fn create(user: &str) -> Change {
        let command =
            Command::CreateVolume { volume: acme(), owner: user.into(), quota: Quota::default(), tenant: true };
        by(user, command)
    }

    fn ask(world: &mut World, who: &str, user: &str, change: TenantChange) -> Result<Secret, ErrorCode> {
        let fresh = format!("secret{}", world.sequence);
        let command = Command::ChangeTenantUser { tenant: acme(), user: user.into(), change, fresh };
        match world.run(by(who, command))? {
            Op::Secret(secret) => Ok(secret),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn admins_of_a_tenant_assign_its_users_and_nobody_else_does() {
        use TenantChange::{Assign, Revoke, Role, Secret, SetSecret};
        let mut world = World::new(1);
        let denied = Err(ErrorCode::PermissionDenied);
        assert_eq!(ask(&mut world, "root", "bob", Assign), Err(ErrorCode::TenantNotFound));
        assert_eq!(world.run(create("bob")).err(), Some(ErrorCode::PermissionDenied));
        world.run(create("root")).unwrap();
        let plain = Command::GetSecret { user: "acme$eve".into(), create: true, fresh: "x".into() };
        assert_eq!(world.run(plain).err(), Some(ErrorCode::EntityNotFound), "an unassigned user gets no secret");

        let made = ask(&mut world, "root", "bob", Assign).unwrap();
        assert_eq!((made.access_key.as_str(), made.user.as_str()), ("acme$bob", "acme$bob"));
        assert_eq!(ask(&mut world, "root", "bob", Assign), Err(ErrorCode::SecretAlreadyExists));
        assert_eq!(ask(&mut world, "bob", "bob", Secret).unwrap().secret_key, made.secret_key);
        assert_eq!(ask(&mut world, "acme$bob", "bob", SetSecret("chosen".into())).unwrap().secret_key, "chosen");
        for who in ["eve", "other$bob", "acme$eve", ""] {
            assert_eq!(ask(&mut world, who, "bob", Secret), denied, "{who}");
        }
        assert_eq!(ask(&mut world, "bob", "carol", Assign), denied);
        assert_eq!(ask(&mut world, "bob", "bob", Role(ADMIN)), denied);

        ask(&mut world, "root", "bob", Role(ADMIN)).unwrap();
        ask(&mut world, "bob", "carol", Assign).unwrap();
        assert_eq!(ask(&mut world, "bob", "carol", Role(ADMIN)), denied, "only delegated admins appoint admins");
        ask(&mut world, "root", "bob", Role(DELEGATED_ADMIN)).unwrap();
        ask(&mut world, "bob", "carol", Role(ADMIN)).unwrap();
        assert_eq!(ask(&mut world, "carol", "bob", Revoke), denied, "only delegated admins revoke admins");

        let end = |tenant| {
            let change = VolumeChange { tenant: Some(tenant), ..VolumeChange::default() };
            let root = Caller { user: "root".into(), admin: true, ..Caller::default() };
            by("root", Command::UpdateVolume { volume: acme(), by: root, change })
        };
        assert_eq!(world.run(end(false)).err(), Some(ErrorCode::TenantNotEmpty));
        let delete = || Command::DeleteVolume { volume: acme() };
        assert_eq!(world.run(delete()).err(), Some(ErrorCode::TenantNotEmpty));
        for user in ["carol", "bob"] {
            ask(&mut world, "root", user, Revoke).unwrap();
            assert_eq!(ask(&mut world, "root", user, Secret), Err(ErrorCode::EntityNotFound));
        }
        world.run(end(false)).unwrap();
        world.run(delete()).unwrap();
        world.apply(0);
        assert_eq!(invariants::check(&world.store).unwrap(), Vec::<String>::new());
        assert!(crate::tables::secret::get(&world.store, "acme$bob").unwrap().is_none());
    }
}
