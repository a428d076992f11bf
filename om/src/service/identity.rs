//! Handlers for identity policies, users, groups and tenant users.

use bytes::Bytes;
use ozone_common::name::VolumeName;
use ozone_common::{Error, ErrorCode};
use ozone_iam::Policy;
use ozone_proto::om::v1::{self as om, TenantRole, TenantUserChange, om_response::Op};

use super::secret::check_name;
use super::{Context, Om, reply};
use crate::core::command::{Command, IdentityChange, Kind, TenantChange};
use crate::core::identity::{policy, tenant};
use crate::log::Log;

/// LIMIT: maximum size of a policy in bytes. AWS IAM allows this many characters in a managed policy.
const POLICY_LENGTH_MAX: usize = 6144;
/// Allowed length of a secret key that a user chooses.
const SECRET_LENGTH: std::ops::RangeInclusive<usize> = 8..=128;

/// Validates a policy document. A policy that gateways cannot parse would lock out every user that it is attached to.
fn check_policy(document: &str) -> Result<(), Error> {
    let malformed = |why: String| Error::new(ErrorCode::MalformedPolicy, why);
    if document.len() > POLICY_LENGTH_MAX {
        return Err(malformed(format!(
            "policy of {} bytes exceeds the maximum of {POLICY_LENGTH_MAX}",
            document.len()
        )));
    }
    Policy::of_identity(document).map(|_| ()).map_err(|error| malformed(error.to_string()))
}

impl<L: Log> Om<L> {
    pub(super) async fn put_policy(&self, context: &Context<'_>, request: om::PutPolicy) -> Result<Bytes, Error> {
        let om::PutPolicy { name, document } = request;
        document.as_deref().map_or(Ok(()), check_policy)?;
        self.change(context, Command::PutPolicy { name: check_name(name, "policy")?, document }).await
    }

    pub(super) async fn list_policies(&self, request: om::ListPolicies) -> Result<Bytes, Error> {
        Ok(reply(Op::Policies(self.read_many(move |view| policy::list_policies(view, &request)).await?)))
    }

    pub(super) async fn change_identity(
        &self,
        context: &Context<'_>,
        request: om::ChangeIdentity,
    ) -> Result<Bytes, Error> {
        let kind = if request.group { Kind::Group } else { Kind::User };
        let name = check_name(request.name, if request.group { "group" } else { "user" })?;
        let what = request.what;
        let change = match (om::IdentityChange::try_from(request.change), kind) {
            (Ok(om::IdentityChange::AttachPolicy), _) => IdentityChange::Attach(what),
            (Ok(om::IdentityChange::DetachPolicy), _) => IdentityChange::Detach(what),
            (Ok(om::IdentityChange::AddUser), Kind::Group) => IdentityChange::AddUser(check_name(what, "user")?),
            (Ok(om::IdentityChange::RemoveUser), Kind::Group) => IdentityChange::RemoveUser(what),
            _ => return Err(Error::invalid(format!("identity change {} is not valid for a {kind:?}", request.change))),
        };
        self.change(context, Command::ChangeIdentity { kind, name, change }).await
    }

    pub(super) async fn list_identities(
        &self,
        context: &Context<'_>,
        request: om::ListIdentities,
    ) -> Result<Bytes, Error> {
        let by = context.caller();
        let page = self.read_many(move |view| {
            let tenant = tenant::of(&request.prefix).filter(|_| !request.groups);
            let may = by.admin || tenant.map_or(Ok(false), |tenant| tenant::is_admin(view, &by, tenant))?;
            match may {
                true => policy::list(view, &request),
                false => {
                    let text =
                        format!("user `{}` may not list users and groups: admin privileges are required", by.user);
                    Err(Error::new(ErrorCode::PermissionDenied, text).into())
                }
            }
        });
        Ok(reply(Op::Identities(page.await?)))
    }

    pub(super) async fn change_tenant_user(
        &self,
        context: &Context<'_>,
        request: om::ChangeTenantUser,
    ) -> Result<Bytes, Error> {
        let om::ChangeTenantUser { tenant, user, change, secret_key } = request;
        let (tenant, user) = (VolumeName::new(tenant)?, check_name(user, "user")?);
        if user.contains('$') {
            return Err(Error::invalid(format!("invalid user name `{user}`: `$` is reserved as the tenant separator")));
        }
        let change = match TenantUserChange::try_from(change) {
            Ok(TenantUserChange::AssignUser) => TenantChange::Assign,
            Ok(TenantUserChange::RevokeUser) => TenantChange::Revoke,
            Ok(TenantUserChange::GetTenantSecret) => TenantChange::Secret,
            Ok(TenantUserChange::SetTenantSecret) => {
                let fits =
                    SECRET_LENGTH.contains(&secret_key.len()) && secret_key.bytes().all(|b| b.is_ascii_graphic());
                if !fits {
                    return Err(Error::invalid("a secret key must have 8 to 128 visible ASCII characters"));
                }
                TenantChange::SetSecret(secret_key)
            }
            Ok(TenantUserChange::AssignAdmin) => TenantChange::Role(TenantRole::TenantAdmin as u32),
            Ok(TenantUserChange::AssignDelegatedAdmin) => TenantChange::Role(TenantRole::TenantDelegatedAdmin as u32),
            Ok(TenantUserChange::RevokeAdmin) => TenantChange::Role(TenantRole::TenantUser as u32),
            _ => return Err(Error::invalid(format!("unknown tenant user change {change}"))),
        };
        self.change(context, Command::ChangeTenantUser { tenant, user, change, fresh: self.fresh_secret() }).await
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::om::v1::OmRequest;
    use ozone_proto::om::v1::om_request::Op as Ask;

    use super::*;
    use crate::service::service_test::{Setup, client, gateway, setup};

    const READ: &str = r#"{"Statement": {"Effect": "Allow", "Action": "s3:Get*", "Resource": "*"}}"#;

    async fn ask(setup: &Setup, user: &str, op: Ask) -> Result<Op, ErrorCode> {
        let request = OmRequest { shard_map_version: 0, judged: false, op: Some(op) };
        let peer = if user.is_empty() { gateway() } else { client(7, user) };
        setup.call_as(peer, setup.sequence(), user, request).await.map_err(|error| error.code)
    }

    fn put(document: &str) -> Ask {
        Ask::PutPolicy(om::PutPolicy { name: "read".into(), document: Some(document.into()) })
    }

    fn attach(name: &str, group: bool) -> Ask {
        Ask::ChangeIdentity(om::ChangeIdentity { name: name.into(), group, change: 1, what: "read".into() })
    }

    async fn look_up(setup: &Setup, request: om::LookupSecret) -> om::Secret {
        match ask(setup, "", Ask::LookupSecret(request)).await.unwrap() {
            Op::Secret(secret) => secret,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn gateways_get_a_secret_with_what_its_user_was_given() {
        let it = setup(10, |config| config.groups = [("ops".to_owned(), vec!["carol".to_owned()])].into());
        for (document, expected) in [
            (READ, Ok(())),
            ("{}", Err(ErrorCode::MalformedPolicy)),
            (&READ.replace("Get*", "Gte"), Err(ErrorCode::MalformedPolicy)),
            (&format!("{READ}{}", " ".repeat(POLICY_LENGTH_MAX)), Err(ErrorCode::MalformedPolicy)),
        ] {
            assert_eq!(ask(&it, "root", put(document)).await.map(|_| ()), expected, "{document}");
        }
        for op in [put(READ), attach("bob", false), Ask::ListPolicies(om::ListPolicies::default())] {
            assert_eq!(ask(&it, "bob", op).await.err(), Some(ErrorCode::PermissionDenied));
        }
        ask(&it, "root", attach("bob", false)).await.unwrap();
        ask(&it, "root", attach("ops", true)).await.unwrap();
        for (user, policies) in [("alice", &[][..]), ("bob", &[READ]), ("carol", &[READ])] {
            let get = Ask::GetSecret(om::GetSecret { user: user.into(), create: true, another: user == "bob" });
            let Op::Secret(made) = ask(&it, "root", get).await.unwrap() else { panic!() };
            let found = look_up(&it, om::LookupSecret { access_key: made.access_key, ..Default::default() }).await;
            assert_eq!(found.user, user);
            assert_eq!(found.policies, policies);
        }
        let federated = |groups: &[&str]| om::LookupSecret {
            federated: "oidc:eve".into(),
            groups: groups.iter().map(|group| (*group).to_owned()).collect(),
            ..Default::default()
        };
        assert_eq!(look_up(&it, federated(&["none"])).await.policies, Vec::<String>::new());
        assert_eq!(look_up(&it, federated(&["ops"])).await.policies, [READ]);
        it.check();
    }

    #[tokio::test]
    async fn a_tenants_users_are_told_to_its_admins_only() {
        let it = setup(10, |_| {});
        let create = om::CreateVolume { volume: "acme".into(), tenant: true, ..Default::default() };
        ask(&it, "root", Ask::CreateVolume(create)).await.unwrap();
        let change = |user: &str, change: TenantUserChange| {
            Ask::ChangeTenantUser(om::ChangeTenantUser {
                tenant: "acme".into(),
                user: user.into(),
                change: change as i32,
                ..Default::default()
            })
        };
        for user in ["bob", "eve"] {
            ask(&it, "root", change(user, TenantUserChange::AssignUser)).await.unwrap();
        }
        ask(&it, "root", change("bob", TenantUserChange::AssignAdmin)).await.unwrap();
        assert_eq!(
            ask(&it, "root", change("a$b", TenantUserChange::AssignUser)).await.err(),
            Some(ErrorCode::InvalidArgument)
        );
        let found = look_up(&it, om::LookupSecret { access_key: "acme$bob".into(), ..Default::default() }).await;
        assert_eq!((found.tenant.as_str(), found.role()), ("acme", TenantRole::TenantAdmin));
        let list =
            |prefix: &str| Ask::ListIdentities(om::ListIdentities { prefix: prefix.into(), ..Default::default() });
        let Op::Identities(users) = ask(&it, "bob", list("acme$")).await.unwrap() else { panic!() };
        assert_eq!(users.identities.iter().map(|user| &*user.name).collect::<Vec<_>>(), ["acme$bob", "acme$eve"]);
        for (user, prefix) in [("eve", "acme$"), ("bob", "acme"), ("bob", "other$"), ("bob", "")] {
            assert_eq!(ask(&it, user, list(prefix)).await.err(), Some(ErrorCode::PermissionDenied), "{user} {prefix}");
        }
        it.check();
    }
}
