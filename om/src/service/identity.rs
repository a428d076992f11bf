//! Handlers for identity policies, users, groups and tenant users.

use bytes::Bytes;
use ozone_common::limits::USER_LENGTH_MAX;
use ozone_common::name::VolumeName;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{Policy, is_federated_name};
use ozone_proto::om::v1::{self as om, TenantRole, TenantUserChange, om_response::Op};

use super::secret::{check_name, check_secret, check_user_name};
use super::{Context, UserService, reply};
use crate::core::command::{Command, IdentityChange, IdentityKind, TenantChange};
use crate::core::identity::{policy, tenant};
use crate::log::Log;

/// LIMIT: maximum size of a policy in bytes. AWS IAM allows this many characters in a managed policy.
const POLICY_LENGTH_MAX: usize = 6144;

/// Validates a policy document. A policy that gateways cannot parse would lock out every user that it is attached to.
pub fn check_policy(document: &str) -> Result<(), Error> {
    let malformed = |message: String| Error::new(ErrorCode::MalformedPolicy, message);
    if document.len() > POLICY_LENGTH_MAX {
        return Err(malformed(format!(
            "policy of {} bytes exceeds the maximum of {POLICY_LENGTH_MAX}",
            document.len()
        )));
    }
    Policy::parse_identity_policy(document)
        .and_then(Policy::validate_new)
        .map(|_| ())
        .map_err(|error| malformed(error.to_string()))
}

/// Validates the name of a user that policies are attached to.
pub fn check_identity_name(name: String, kind: &str) -> Result<String, Error> {
    if is_federated_name(&name) { check_external_name(name, kind) } else { check_user_name(name, kind) }
}

/// Validates the name of a group, or of a federated user. A directory or an identity provider chooses such names, and
/// they never serve as access keys, so they may contain any printable character.
pub fn check_external_name(name: String, kind: &str) -> Result<String, Error> {
    if name.trim().is_empty() || name.len() > USER_LENGTH_MAX || name.contains(char::is_control) {
        return Err(Error::invalid(format!(
            "invalid {kind} name `{}`: expected 1 to {USER_LENGTH_MAX} bytes without control characters",
            name.escape_debug()
        )));
    }
    Ok(name)
}

impl<L: Log> UserService<L> {
    pub(super) async fn put_policy(&self, context: &Context<'_>, request: om::PutPolicy) -> Result<Bytes, Error> {
        let om::PutPolicy { name, document } = request;
        document.as_deref().map_or(Ok(()), check_policy)?;
        self.shared.propose_change(context, Command::PutPolicy { name: check_name(name, "policy")?, document }).await
    }

    pub(super) async fn list_policies(&self, request: om::ListPolicies) -> Result<Bytes, Error> {
        Ok(reply(Op::Policies(self.shared.read_blocking(move |view| policy::list_policies(view, &request)).await?)))
    }

    pub(super) async fn change_identity(
        &self,
        context: &Context<'_>,
        request: om::ChangeIdentity,
    ) -> Result<Bytes, Error> {
        let kind = if request.group { IdentityKind::Group } else { IdentityKind::User };
        let name = match kind {
            IdentityKind::Group => check_external_name(request.name, "group")?,
            IdentityKind::User => check_identity_name(request.name, "user")?,
        };
        let target = request.what;
        let change = match (om::IdentityChange::try_from(request.change), kind) {
            (Ok(om::IdentityChange::AttachPolicy), _) => IdentityChange::Attach(target),
            (Ok(om::IdentityChange::DetachPolicy), _) => IdentityChange::Detach(target),
            (Ok(om::IdentityChange::Unrestrict), _) => IdentityChange::Unrestrict,
            (Ok(om::IdentityChange::ResumeGroup), IdentityKind::Group) => IdentityChange::Resume,
            (Ok(om::IdentityChange::AddUser), IdentityKind::Group) => {
                IdentityChange::AddUser(check_identity_name(target, "user")?)
            }
            (Ok(om::IdentityChange::RemoveUser), IdentityKind::Group) => IdentityChange::RemoveUser(target),
            _ => return Err(Error::invalid(format!("identity change {} is not valid for a {kind:?}", request.change))),
        };
        let resumed = matches!(change, IdentityChange::Resume).then(|| name.clone());
        let response = self.shared.propose_grant(context, Command::ChangeIdentity { kind, name, change }).await?;
        if let Some(group) = resumed {
            self.shared.confirm_group(group).await?;
        }
        Ok(response)
    }

    pub(super) async fn list_identities(
        &self,
        context: &Context<'_>,
        request: om::ListIdentities,
    ) -> Result<Bytes, Error> {
        let caller = context.caller();
        if request.of_directory && caller.admin {
            return Ok(reply(Op::Identities(self.shared.list_directory_groups(request).await?)));
        }
        let page = self.shared.read_blocking(move |view| {
            let tenant = request.prefix.split_once('$').map(|(tenant, _)| tenant).filter(|_| !request.groups);
            let is_allowed =
                caller.admin || tenant.map_or(Ok(false), |tenant| tenant::is_admin(view, &caller, tenant))?;
            match is_allowed {
                true => policy::list(view, &request),
                false => {
                    let text =
                        format!("user `{}` may not list users and groups: admin privileges are required", caller.user);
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
        let tenant = VolumeName::new(tenant)?;
        let user = check_name(user, "user")?;
        if user.contains('$') {
            return Err(Error::invalid(format!("invalid user name `{user}`: `$` is reserved as the tenant separator")));
        }
        let change = match TenantUserChange::try_from(change) {
            Ok(TenantUserChange::AssignUser) => TenantChange::Assign,
            Ok(TenantUserChange::RevokeUser) => TenantChange::Revoke,
            Ok(TenantUserChange::GetTenantSecret) => TenantChange::Secret,
            Ok(TenantUserChange::SetTenantSecret) => {
                TenantChange::SetSecret(self.access.secrets.protect(check_secret(secret_key)?)?)
            }
            Ok(TenantUserChange::AssignAdmin) => TenantChange::Role(TenantRole::TenantAdmin as u32),
            Ok(TenantUserChange::AssignDelegatedAdmin) => TenantChange::Role(TenantRole::TenantDelegatedAdmin as u32),
            Ok(TenantUserChange::RevokeAdmin) => TenantChange::Role(TenantRole::TenantUser as u32),
            _ => return Err(Error::invalid(format!("unknown tenant user change {change}"))),
        };
        let new_secret = self.generate_secret()?;
        let assigned = (change == TenantChange::Assign).then(|| format!("{tenant}${user}"));
        let command = Command::ChangeTenantUser { tenant, user, change, new_secret };
        let response = self.propose_with_secret(context, command).await?;
        if let Some(user) = assigned {
            // This records the entry to which the key belongs. After a failure, a background task does.
            self.shared.standing(&user).await.ok();
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::om::v1::OmRequest;
    use ozone_proto::om::v1::om_request::Op as RequestOp;

    use super::*;
    use crate::service::service_test::{ServiceFixture, client, gateway, setup};
    use crate::tables::{LAYOUT, LAYOUT_FLOOR};

    const READ_POLICY: &str = r#"{"Statement": {"Effect": "Allow", "Action": "s3:Get*", "Resource": "*"}}"#;

    async fn call_as(setup: &ServiceFixture, user: &str, op: RequestOp) -> Result<Op, ErrorCode> {
        let request = OmRequest { shard_map_version: 0, judged: false, origin: None, op: Some(op) };
        let peer = if user.is_empty() { gateway() } else { client(7, user) };
        setup.call_as(peer, setup.sequence(), user, request).await.map_err(|error| error.code)
    }

    fn put_policy(document: &str) -> RequestOp {
        RequestOp::PutPolicy(om::PutPolicy { name: "read".into(), document: Some(document.into()) })
    }

    fn attach(name: &str, group: bool) -> RequestOp {
        RequestOp::ChangeIdentity(om::ChangeIdentity { name: name.into(), group, change: 1, what: "read".into() })
    }

    #[tokio::test]
    async fn forms_that_the_last_release_cannot_read_wait_for_the_finalization() {
        let fixture = setup(1000, |_| ());
        let role = |session_policy: &str| {
            let (role, session_policy) = ("readonly".into(), session_policy.into());
            RequestOp::LookupSecret(om::LookupSecret { role, session_policy, ..Default::default() })
        };
        let misspelt = READ_POLICY.replace("Get*", "Gte");
        for (layout, expected) in [(LAYOUT_FLOOR, Some(ErrorCode::NotSupported)), (LAYOUT, None)] {
            fixture.om.shared.log.layout.store(layout, std::sync::atomic::Ordering::Relaxed);
            call_as(&fixture, "root", put_policy(READ_POLICY)).await.unwrap();
            call_as(&fixture, "", role("")).await.unwrap();
            assert_eq!(call_as(&fixture, "root", put_policy(&misspelt)).await.err(), expected);
            assert_eq!(call_as(&fixture, "", role(READ_POLICY)).await.err(), expected);
        }
    }

    async fn lookup_secret(setup: &ServiceFixture, request: om::LookupSecret) -> om::Secret {
        match call_as(setup, "", RequestOp::LookupSecret(request)).await.unwrap() {
            Op::Secret(secret) => secret,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn secret_lookup_returns_user_and_group_policies() {
        let fixture = setup(10, |config| config.groups = [("ops".to_owned(), vec!["carol".to_owned()])].into());
        for (document, expected) in [
            (READ_POLICY, Ok(())),
            ("{}", Err(ErrorCode::MalformedPolicy)),
            (&READ_POLICY.replace("Get*", "Gte").replace("Allow", "Deny"), Err(ErrorCode::MalformedPolicy)),
            (&format!("{READ_POLICY}{}", " ".repeat(POLICY_LENGTH_MAX)), Err(ErrorCode::MalformedPolicy)),
        ] {
            assert_eq!(call_as(&fixture, "root", put_policy(document)).await.map(|_| ()), expected, "{document}");
        }
        for op in [put_policy(READ_POLICY), attach("bob", false), RequestOp::ListPolicies(om::ListPolicies::default())]
        {
            assert_eq!(call_as(&fixture, "bob", op).await.err(), Some(ErrorCode::PermissionDenied));
        }
        call_as(&fixture, "root", attach("bob", false)).await.unwrap();
        call_as(&fixture, "root", attach("ops", true)).await.unwrap();
        for (user, policies) in [("alice", &[][..]), ("bob", &[READ_POLICY]), ("carol", &[READ_POLICY])] {
            let get = RequestOp::GetSecret(om::GetSecret { user: user.into(), create: true, another: user == "bob" });
            let Op::Secret(created) = call_as(&fixture, "root", get).await.unwrap() else { panic!() };
            let found =
                lookup_secret(&fixture, om::LookupSecret { access_key: created.access_key, ..Default::default() })
                    .await;
            assert_eq!(found.user, user);
            assert_eq!(found.policies, policies);
        }
        let federated = |groups: &[&str]| om::LookupSecret {
            federated: "oidc:eve".into(),
            groups: groups.iter().map(|group| (*group).to_owned()).collect(),
            ..Default::default()
        };
        assert_eq!(lookup_secret(&fixture, federated(&["none"])).await.policies, Vec::<String>::new());
        assert_eq!(lookup_secret(&fixture, federated(&["ops"])).await.policies, [READ_POLICY]);
        fixture.check_invariants();
    }

    #[tokio::test]
    async fn only_groups_and_federated_users_may_contain_separators() {
        let fixture = setup(10, |_| {});
        call_as(&fixture, "root", put_policy(READ_POLICY)).await.unwrap();
        let (user, group) = ("oidc.ci:repo:acme/lake:ref:refs/heads/main", "oidc:/Équipe A/cn=x,ou=y");
        for op in [attach(user, false), attach(group, true), attach("a/b", true)] {
            call_as(&fixture, "root", op).await.unwrap();
        }
        for (federated, groups) in [(user, vec![]), ("oidc:eve", vec![group.to_owned()])] {
            let request = om::LookupSecret { federated: federated.into(), groups, ..Default::default() };
            assert_eq!(lookup_secret(&fixture, request).await.policies, [READ_POLICY]);
        }
        let access_key = RequestOp::GetSecret(om::GetSecret { user: user.into(), create: true, another: false });
        let too_long = format!("oidc:{}", "x".repeat(USER_LENGTH_MAX));
        for op in
            [attach("a/b", false), attach(" ", true), attach("oidc:a\nb", true), attach(&too_long, false), access_key]
        {
            assert_eq!(call_as(&fixture, "root", op).await.err(), Some(ErrorCode::InvalidArgument));
        }
        fixture.check_invariants();
    }

    #[tokio::test]
    async fn only_tenant_admins_can_list_tenant_users() {
        let fixture = setup(10, |_| {});
        let create = om::CreateVolume { volume: "acme".into(), tenant: true, ..Default::default() };
        call_as(&fixture, "root", RequestOp::CreateVolume(create)).await.unwrap();
        let change = |user: &str, change: TenantUserChange| {
            RequestOp::ChangeTenantUser(om::ChangeTenantUser {
                tenant: "acme".into(),
                user: user.into(),
                change: change as i32,
                ..Default::default()
            })
        };
        for user in ["bob", "eve"] {
            call_as(&fixture, "root", change(user, TenantUserChange::AssignUser)).await.unwrap();
        }
        call_as(&fixture, "root", change("bob", TenantUserChange::AssignAdmin)).await.unwrap();
        assert_eq!(
            call_as(&fixture, "root", change("a$b", TenantUserChange::AssignUser)).await.err(),
            Some(ErrorCode::InvalidArgument)
        );
        let found =
            lookup_secret(&fixture, om::LookupSecret { access_key: "acme$bob".into(), ..Default::default() }).await;
        assert_eq!((found.tenant.as_str(), found.role()), ("acme", TenantRole::TenantAdmin));
        let list = |prefix: &str| {
            RequestOp::ListIdentities(om::ListIdentities { prefix: prefix.into(), ..Default::default() })
        };
        let Op::Identities(users) = call_as(&fixture, "bob", list("acme$")).await.unwrap() else { panic!() };
        assert_eq!(users.identities.iter().map(|user| &*user.name).collect::<Vec<_>>(), ["acme$bob", "acme$eve"]);
        for (user, prefix) in [("eve", "acme$"), ("bob", "acme"), ("bob", "other$"), ("bob", "")] {
            assert_eq!(
                call_as(&fixture, user, list(prefix)).await.err(),
                Some(ErrorCode::PermissionDenied),
                "{user} {prefix}"
            );
        }
        fixture.check_invariants();
    }
}
