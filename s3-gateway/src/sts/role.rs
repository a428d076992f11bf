//! Roles. A role gives no permissions: it names the policy that limits the session.

use std::borrow::Cow;

use ozone_common::name::S3_VOLUME;
use ozone_iam::{Caller, ConditionKey, Evaluator, RequestContext, Scope, ServiceAction};

use crate::auth::{Account, RolePolicy, SessionClaims};
use crate::connection::Peer;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::StsService;

/// The role that limits nothing.
const ANY: &str = "any";
/// The roles with which `ozone login` and the console of release 0.3.0 log in.
const LOGINS: [&str; 2] = ["login", "console"];

/// A request to assume a role.
#[derive(Clone, Copy)]
pub(crate) struct Role<'a> {
    pub(super) action: ServiceAction,
    /// The role's name, with its IAM path if it has one.
    pub(super) path: &'a str,
    pub(super) peer: Peer,
}

impl Role<'_> {
    fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    /// Fails if one of the user's policies denies the request.
    pub(super) fn authorize<B>(&self, sts: &StsService<B>, account: &Account) -> S3Result<()> {
        let joins_names = account.joins_names && &*account.volume != S3_VOLUME;
        let caller = Caller {
            user: &account.user,
            groups: [&account.groups, &[]],
            volume: &account.volume,
            is_admin: account.is_admin,
            is_tenant_admin: account.is_tenant_admin,
            policies: account.policies.as_deref(),
            restrictions: &[],
            session: None,
            is_confined: true,
            has_tenant_account: joins_names,
        };
        let evaluator = Evaluator { caller, scope: Scope::of_volume(&account.volume, "", joins_names), observer: None };
        let now_ms = sts.shared.env.clock.now_ms();
        let context = Conditions { peer: self.peer, now_ms, region: &sts.shared.config.region };
        let Some(reason) = evaluator.service_refusal(self.action, self.name(), &context) else { return Ok(()) };
        let text = format!("user `{}` may not perform {} on `{}`: {reason}", account.user, self.action, self.path);
        Err(S3Error::new(S3Code::AccessDenied, text))
    }

    /// Authorizes the request, and returns `claims` within the limits of the role.
    ///
    /// # Errors
    /// `AccessDenied` if a policy denies the request, or if nothing would limit a role other than `any`.
    pub(super) async fn assume<B>(
        &self,
        sts: &StsService<B>,
        account: &Account,
        claims: SessionClaims,
    ) -> S3Result<SessionClaims> {
        self.authorize(sts, account)?;
        let name = self.name();
        if name == ANY {
            return Ok(claims);
        }
        let is_login = self.action == ServiceAction::AssumeRoleWithWebIdentity && LOGINS.contains(&name);
        match sts.access.authenticator.role_policy(name, &claims.policy).await? {
            RolePolicy::Found(policy) => return Ok(SessionClaims { policy, ..claims }),
            // Catalogs and engines send a session policy with a role that they need only for AWS.
            _ if is_login || !claims.policy.is_empty() => {}
            RolePolicy::Unsupported if !account.is_admin => {}
            RolePolicy::Missing | RolePolicy::Unsupported => {
                let text = format!(
                    "no policy is named `{name}`, so the session would have all of its user's permissions; name a \
                     policy as the role, add a session policy, or assume the role `{ANY}`"
                );
                return Err(S3Error::new(S3Code::AccessDenied, text));
            }
        }
        // The role limits nothing, so it must not pass a `Deny` of the role `any`.
        Self { path: ANY, ..*self }.authorize(sts, account).map(|()| claims)
    }
}

/// The condition keys of a request to STS.
struct Conditions<'a> {
    peer: Peer,
    now_ms: u64,
    region: &'a str,
}

impl RequestContext for Conditions<'_> {
    fn values(&self, key: &ConditionKey) -> Vec<Cow<'_, str>> {
        let value: Option<Cow<'_, str>> = match key {
            ConditionKey::SourceIp => Some(self.peer.client.to_canonical().to_string().into()),
            ConditionKey::SecureTransport => Some(self.peer.secure.to_string().into()),
            ConditionKey::TlsVersion => self.peer.tls_version.map(Cow::from),
            ConditionKey::Time => Some((self.now_ms / 1000).to_string().into()),
            ConditionKey::Region => Some(self.region.into()),
            _ => None,
        };
        value.into_iter().collect()
    }
}
