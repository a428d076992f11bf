//! Handlers that describe, suspend and delete users, and explain their access. Admins may ask about any user, and
//! others about themselves.

use std::net::IpAddr;

use bytes::Bytes;
use ozone_common::name::{BucketName, VolumeName};
use ozone_common::{Error, ErrorCode};
use ozone_iam::{Action, is_federated_name};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::authorization::ExternalGroups;
use super::identity::check_identity_name;
use super::{Context, UserService, reply};
use crate::core::CoreError;
use crate::core::access::Subject;
use crate::core::command::{Address, Caller, Command, IdentityKind, RequiredAccess, UserChange};
use crate::core::identity::{deleted_name, user};
use crate::log::Log;
use crate::prepare::accounts::Standing;
use crate::prepare::caller::Actor;
use crate::prepare::explain::{Probe, parse_action};

/// LIMIT: groups that a request to explain access can assert.
const GROUPS_MAX: usize = 100;

fn denied(text: String) -> Error {
    Error::new(ErrorCode::PermissionDenied, text)
}

/// Returns the tester's response for a user who may do nothing at all.
fn user_refused(Error { message: detail, .. }: Error) -> Bytes {
    let rule = om::AccessRule::UserRefused.into();
    reply(Op::AccessExplanation(om::AccessExplanation { rule, detail, ..Default::default() }))
}

/// Returns whether `user` is the caller. Fails if it is not, unless the caller is an admin.
fn require_self_or_admin(context: &Context<'_>, user: &str) -> Result<bool, Error> {
    let is_self = context.identity.user == user;
    if is_self || context.identity.admin {
        return Ok(is_self);
    }
    Err(denied(format!("user `{}` may not inspect other users: only admins are allowed", context.identity.user)))
}

impl<L: Log> UserService<L> {
    pub(super) async fn list_users(&self, request: om::ListUsers) -> Result<Bytes, Error> {
        // Only the leader knows the uses of access keys that are not stored yet.
        self.shared.log.require_leader().await?;
        let request = om::ListUsers { limit: self.shared.lookup_page_limit(request.limit), ..request };
        if request.of_directory {
            return Ok(reply(Op::Users(self.shared.list_directory_users(request).await?)));
        }
        let admins = self.shared.config.with_admins(<[String]>::to_vec);
        let now_ms = self.shared.now_ms();
        let mut page = self.shared.read_blocking(move |view| Ok(user::list(view, &request, admins, now_ms)?)).await?;
        for user in &mut page.users {
            user.admin = self.shared.config.is_admin(&user.name);
            self.access.key_uses.complete(user);
        }
        self.shared.mark_refused(&mut page.users).await;
        Ok(reply(Op::Users(page)))
    }

    pub(super) async fn change_user(&self, context: &Context<'_>, request: om::ChangeUser) -> Result<Bytes, Error> {
        let user = check_identity_name(request.user, "user")?;
        let change = match om::UserChange::try_from(request.change) {
            Ok(om::UserChange::SuspendUser) => UserChange::Suspend,
            Ok(om::UserChange::ResumeUser) => UserChange::Resume,
            Ok(om::UserChange::DeleteUser) => UserChange::Delete,
            _ => return Err(Error::invalid(format!("unknown user change {}", request.change))),
        };
        if change == UserChange::Suspend && user == context.identity.real_user {
            return Err(denied(format!("user `{user}` cannot suspend their own account; ask another admin")));
        }
        let confirms = change == UserChange::Resume && self.shared.is_confirmed_by_resume(&user).await?;
        let response = self.shared.propose_change(context, Command::ChangeUser { user: user.clone(), change }).await?;
        if confirms {
            self.shared.confirm_entry(&user).await?;
        }
        Ok(response)
    }

    pub(super) async fn get_user(&self, context: &Context<'_>, request: om::GetUser) -> Result<Bytes, Error> {
        let is_self = require_self_or_admin(context, &request.user)?;
        let name = check_identity_name(request.user, "user")?;
        self.shared.log.require_leader().await?;
        let asserted = if is_self { &context.identity.asserted_groups[..] } else { &[] };
        let (Standing { is_replaced, refusal, .. }, ExternalGroups { groups: mut external_groups, unconfirmed }) =
            self.access.standing(&name, asserted).await?;
        external_groups.sort_unstable();
        external_groups.dedup();
        let admin = self.shared.config.is_admin(&name);
        let now_ms = self.shared.now_ms();
        let shows_inheritance = is_replaced && context.identity.admin;
        let describe = self.shared.read_blocking(move |view| {
            let find = || deleted_name::inheritance(view, IdentityKind::User, &name, Some(""));
            let inheritance = shows_inheritance.then(find).transpose()?.unwrap_or_default();
            Ok(om::UserInfo { inheritance, is_replaced, ..user::describe(view, name, now_ms)? })
        });
        let mut info = describe.await?;
        self.access.key_uses.complete(&mut info);
        info.unconfirmed_groups = unconfirmed.into_iter().filter(|name| !info.groups.contains(name)).collect();
        Ok(reply(Op::User(om::UserInfo { admin, external_groups, lacks_account: refusal.is_some(), ..info })))
    }

    pub(super) async fn explain_access(
        &self,
        context: &Context<'_>,
        request: om::ExplainAccess,
    ) -> Result<Bytes, Error> {
        let om::ExplainAccess { user, action, bucket, key, address, encrypted, mut groups } = request;
        let identity = context.identity;
        let is_self = require_self_or_admin(context, &user)?;
        let user = if user.is_empty() { user } else { check_identity_name(user, "user")? };
        let action = parse_action(&action)?;
        let parsed = Some(address).filter(|text| !text.is_empty()).map(|text| text.parse::<IpAddr>()).transpose();
        let address = parsed.map_err(|_| Error::invalid("the client address is not an IPv4 or IPv6 address"))?;
        if !groups.is_empty() && !identity.admin {
            return Err(denied("only admins may test a request with additional groups".to_owned()));
        }
        if groups.len() > GROUPS_MAX || user.is_empty() && !groups.is_empty() {
            return Err(Error::invalid(format!("a user has at most {GROUPS_MAX} groups, and an anonymous one none")));
        }
        groups =
            groups.into_iter().map(|group| super::check_external_name(group, "group")).collect::<Result<_, _>>()?;
        groups.extend(identity.asserted_groups.iter().filter(|_| is_self).cloned());
        let is_for_admin = identity.admin;
        let (own_address, is_own_encrypted) = (identity.origin.address, identity.is_encrypted);
        let actor =
            Actor::Tested { user: &user, groups: &groups, address: address.or(own_address), is_encrypted: true };
        let rights = match self.access.rights(actor).await {
            Err(error) if error.code == ErrorCode::PermissionDenied => return Ok(user_refused(error)),
            rights => rights?,
        };
        let explanation = self.shared.read_blocking(move |view| {
            let volume = VolumeName::new(rights.subject.principal.volume())?;
            let required = match action {
                Action::ListAllMyBuckets | Action::CreateBucket | Action::DeleteBucket => {
                    RequiredAccess::to_pass(volume)
                }
                _ => RequiredAccess::to_reach(Address { volume, bucket: BucketName::new(bucket.as_str())? }),
            };
            let subject = match rights.subject_in(view, &[required]) {
                Err(CoreError::Rejected(error)) if error.code == ErrorCode::PermissionDenied => {
                    return Ok(user_refused(error));
                }
                subject => subject?,
            };
            // The S3 gateway treats no federated user as an admin.
            let is_admin = subject.is_admin && !is_federated_name(&user);
            let probe = |address: Option<IpAddr>, is_encrypted: bool| Probe {
                view,
                settings: rights.settings,
                buckets: &rights.buckets,
                subject: Subject { is_admin, address, is_encrypted, ..subject.clone() },
                caller: Caller { member: subject.member(), ..rights.caller.clone() },
                action,
                volume: subject.principal.volume(),
                bucket: &bucket,
                key: key.clone(),
                is_for_admin,
                assumes_key: false,
            };
            let shows_bucket_policy = is_for_admin || probe(own_address, is_own_encrypted).may_read_bucket_policy()?;
            // Trying addresses would reveal the networks that the policy names.
            if !shows_bucket_policy && address.is_some_and(|address| Some(address) != own_address) {
                let text = "only users who may read the bucket's policy can test another client address";
                return Err(denied(text.to_owned()).into());
            }
            let address = address.or(own_address);
            let encrypted = encrypted.unwrap_or(is_own_encrypted);
            let mut explanation = probe(address, encrypted).explain()?;
            explanation.statements.retain(|statement| shows_bucket_policy || !statement.policy.is_empty());
            let address = address.map(|address| address.to_canonical().to_string()).unwrap_or_default();
            let hides_bucket_policy = !shows_bucket_policy;
            Ok(reply(Op::AccessExplanation(om::AccessExplanation {
                address,
                encrypted,
                hides_bucket_policy,
                ..explanation
            })))
        });
        explanation.await
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::om::v1::om_request::Op as Request;
    use ozone_proto::om::v1::{AccessRule, OmRequest};

    use super::*;
    use crate::service::service_test::{ServiceFixture, client, setup};

    async fn call(fixture: &ServiceFixture, user: &str, op: Request) -> Result<Op, ErrorCode> {
        let request = OmRequest { op: Some(op), ..OmRequest::default() };
        fixture.call_as(client(7, user), fixture.sequence(), user, request).await.map_err(|error| error.code)
    }

    #[tokio::test]
    async fn lists_each_user_once_on_pages_of_any_size() {
        let fixture = setup(10, |config| config.os_groups = false);
        for (user, another) in [("ann", false), ("bob", false), ("bob", true), ("dan", true), ("root", false)] {
            let get = om::GetSecret { user: user.into(), create: true, another };
            call(&fixture, "root", Request::GetSecret(get)).await.unwrap();
        }
        let change = om::IdentityChange::AddUser.into();
        let join = om::ChangeIdentity { name: "dev".into(), group: true, change, what: "cat".into() };
        call(&fixture, "root", Request::ChangeIdentity(join)).await.unwrap();
        for limit in 1..=6 {
            let (mut found, mut request) = (Vec::new(), om::ListUsers { limit, ..Default::default() });
            loop {
                let reply = call(&fixture, "root", Request::ListUsers(request.clone())).await.unwrap();
                let Op::Users(page) = reply else { panic!("{reply:?}") };
                found.extend(page.users.iter().map(|it| format!("{} {} {}", it.name, it.access_keys.len(), it.admin)));
                if !page.truncated {
                    break;
                }
                request.start_after = page.users.last().unwrap().name.clone();
            }
            assert_eq!(found, ["ann 1 false", "bob 2 false", "cat 0 false", "dan 1 false", "root 1 true"], "{limit}");
        }
        for (caller, expected) in [("root", None), ("bob", None), ("ann", Some(ErrorCode::PermissionDenied))] {
            let get = Request::GetUser(om::GetUser { user: "bob".into() });
            assert_eq!(call(&fixture, caller, get).await.err(), expected, "{caller}");
        }
    }

    #[tokio::test]
    async fn the_tester_refuses_a_suspended_user_with_the_reason_of_her_requests() {
        let fixture = setup(10, |config| config.os_groups = false);
        let address = Some(om::BucketAddress { volume: "s3v".into(), bucket: "lake".into() });
        let create = om::CreateBucket { address, owner: "ann".into(), create_volume: true, ..Default::default() };
        let suspend = om::ChangeUser { user: "ann".into(), change: om::UserChange::SuspendUser.into() };
        let key = om::GetSecret { user: "ann".into(), create: true, another: false };
        for op in [Request::CreateBucket(create.clone()), Request::GetSecret(key), Request::ChangeUser(suspend)] {
            call(&fixture, "root", op).await.unwrap();
        }
        let (action, bucket) = ("ListBucket".into(), "lake".into());
        let test = om::ExplainAccess { user: "ann".into(), action, bucket, ..Default::default() };
        let Ok(Op::AccessExplanation(verdict)) = call(&fixture, "root", Request::ExplainAccess(test)).await else {
            panic!()
        };
        let list = Request::ListKeys(om::ListKeys { bucket: create.address, ..Default::default() });
        let request = OmRequest { op: Some(list), ..OmRequest::default() };
        let refusal = fixture.call_as(client(7, "ann"), fixture.sequence(), "ann", request).await.unwrap_err();
        assert_eq!(
            (verdict.allowed, verdict.rule(), verdict.detail),
            (false, AccessRule::UserRefused, refusal.message)
        );
    }

    #[tokio::test]
    async fn explains_access_without_native_acls_and_rejects_bad_input() {
        use ErrorCode::{BucketNotFound, InvalidArgument, InvalidKeyName, PermissionDenied};
        let fixture = setup(10, |config| (config.os_groups, config.acl_enabled) = (false, Some(false)));
        let address = Some(om::BucketAddress { volume: "s3v".into(), bucket: "lake".into() });
        let create = om::CreateBucket { address, owner: "ann".into(), create_volume: true, ..Default::default() };
        call(&fixture, "root", Request::CreateBucket(create)).await.unwrap();
        let put = |user: &str| om::ExplainAccess {
            user: user.into(),
            action: "s3:PutObject".into(),
            bucket: "lake".into(),
            key: "a".into(),
            ..Default::default()
        };
        let in_groups = |count| om::ExplainAccess { groups: vec!["dev".to_owned(); count], ..put("bob") };
        for (caller, request, expected) in [
            ("ann", put("ann"), Ok((true, AccessRule::Owner))),
            ("bob", put("bob"), Ok((false, AccessRule::DefaultDeny))),
            ("root", in_groups(GROUPS_MAX), Ok((false, AccessRule::DefaultDeny))),
            ("root", in_groups(GROUPS_MAX + 1), Err(InvalidArgument)),
            ("bob", in_groups(1), Err(PermissionDenied)),
            ("bob", put("ann"), Err(PermissionDenied)),
            ("bob", put(""), Err(PermissionDenied)),
            ("bob", om::ExplainAccess { address: "192.0.2.1".into(), ..put("bob") }, Err(PermissionDenied)),
            ("root", om::ExplainAccess { address: "nowhere".into(), ..put("bob") }, Err(InvalidArgument)),
            ("root", om::ExplainAccess { action: "s3:RestoreObject".into(), ..put("bob") }, Err(InvalidArgument)),
            ("root", om::ExplainAccess { action: "s3:Get*".into(), ..put("bob") }, Err(InvalidArgument)),
            ("root", om::ExplainAccess { bucket: "none".into(), ..put("bob") }, Err(BucketNotFound)),
            ("root", om::ExplainAccess { key: Bytes::new(), ..put("bob") }, Err(InvalidKeyName)),
        ] {
            let verdict = call(&fixture, caller, Request::ExplainAccess(request.clone())).await.map(|reply| {
                let Op::AccessExplanation(explanation) = reply else { panic!("{reply:?}") };
                (explanation.allowed, explanation.rule())
            });
            assert_eq!(verdict, expected, "{caller}: {request:?}");
        }
    }
}
