//! Gathers what the authorization of a call needs.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_request, om_response};
use ozone_rpc::session::IncomingCall;

use super::directory_group::Memberships;
use super::{AccessService, Context, reply};
use crate::config::Config;
use crate::core::access::policy::{BucketRulesCache, Change, Needs, Standard};
use crate::core::access::{Policies, Principal, RangerCall, RequiredAccess, Subject, catalog};
use crate::core::directories::original::may_be_in_trash;
use crate::log::Log;
use crate::prepare::accounts::Standing;
use crate::prepare::authorize::Rule;
use crate::prepare::caller::Actor;
use crate::prepare::identity::{CredentialKind, Identity, PeerKind};
use crate::prepare::operations::{self, Action, Kind};
use crate::prepare::os_groups;
use crate::prepare::principal::{PrincipalCache, Recent};
use crate::prepare::tenancy::TenancyResolver;

/// The cached inputs of authorization.
pub(super) struct Caches {
    pub principals: PrincipalCache,
    pub tenancies: TenancyResolver,
    pub buckets: Arc<BucketRulesCache>,
    /// The bucket behind each link, for the audit log.
    pub links: Recent<Option<Arc<str>>>,
}

impl Caches {
    pub fn new(config: &Config) -> Self {
        let tenancies = TenancyResolver::new(Arc::new(config.groups.clone()));
        Self { principals: PrincipalCache::default(), tenancies, buckets: Arc::default(), links: Recent::default() }
    }
}

/// The groups of a user that the OM does not store.
pub(super) struct ExternalGroups {
    pub groups: Vec<String>,
    /// The groups that give her nothing, but whose denies apply, sorted.
    pub unconfirmed: Vec<String>,
}

/// Discards the cached tenancies and links when it is dropped, which includes the cancellation of a call.
pub(super) struct Invalidation<'a> {
    caches: &'a Caches,
    includes_principals: bool,
}

impl Drop for Invalidation<'_> {
    fn drop(&mut self) {
        if self.includes_principals {
            self.caches.principals.invalidate();
        }
        self.caches.tenancies.invalidate();
        self.caches.links.invalidate();
    }
}

/// Returns false only if a request neither names nor lists an entry in a trash.
fn may_reach_trash(op: &om_request::Op, required: &[RequiredAccess]) -> bool {
    match op {
        om_request::Op::ListKeys(_) | om_request::Op::ListVersions(_) => true,
        om_request::Op::DeleteKeys(om::DeleteKeys { keys, .. }) => keys.iter().any(|key| may_be_in_trash(key)),
        _ => required.iter().filter_map(|required| required.posix.as_ref()).any(|(path, _)| may_be_in_trash(path)),
    }
}

/// Returns false only if a request changes no entry of the Iceberg catalog.
fn may_change_catalog(op: &om_request::Op, required: &[RequiredAccess]) -> bool {
    match op {
        om_request::Op::DeleteKeys(om::DeleteKeys { keys, .. }) => keys.iter().any(|key| catalog::contains(key)),
        _ => required.iter().any(|required| catalog::changed_path(required).is_some()),
    }
}

impl<L: Log> AccessService<L> {
    /// Returns the context of a call that has passed `authorize`.
    pub(super) async fn context<'a>(
        &self,
        call: &'a IncomingCall,
        identity: &'a Identity,
        action: Action,
        op: &om_request::Op,
    ) -> Result<Context<'a>, Error> {
        let required_access = operations::required_access(op)?;
        let actor = Actor::Call(call, identity);
        let ranger = self.ranger_call(actor);
        let context = Context { call, identity, required_access, subject: None, policies: Policies::default(), ranger };
        if identity.is_site_worker
            && let om_request::Op::LookupKey(om::LookupKey { bucket, .. })
            | om_request::Op::ListVersions(om::ListVersions { bucket, .. }) = op
        {
            Box::pin(self.check_replicated_read(bucket, op)).await?;
            return Ok(Context { required_access: Vec::new(), ..context });
        }
        // Only a gateway may set a write stream, but it does so with the writer's permissions.
        let needs_permissions =
            matches!(action.rule(), Rule::Data | Rule::User | Rule::Unrestricted) || action == Action::SetWriteStream;
        if !identity.real_user.is_empty() {
            self.require_active(&identity.real_user)?;
        }
        let changes_catalog = may_change_catalog(op, &context.required_access);
        // Administration must work without a leader and without the user database.
        if identity.user.is_empty() && !(changes_catalog && identity.gateway_authorized) || !needs_permissions {
            // The SCM's backups do not depend on the admin in whose name they run.
            let is_scheduled = action.rule() == Rule::Backup && identity.peer != PeerKind::Client;
            if action.rule().is_for_user() && !identity.user.is_empty() && !is_scheduled {
                self.require_active(&identity.user)?;
            }
            return Ok(context);
        }
        let subject = self.admit(actor).await?;
        // The operations with this rule change volumes, and a tenant's user has no second name there.
        let required = if action.rule() == Rule::Unrestricted { &[][..] } else { &context.required_access };
        let view = || Box::new(self.shared.log.view());
        let tenancy = self.authorizer.tenancies.resolve(view, &subject, required, self.shared.env.clock.boot())?;
        let mut subject = subject.in_tenancy(tenancy)?;
        let standard = if !identity.has_passed_policies() || subject.has_other_policies() {
            Standard::of_request(self.enforces_acls(identity))
        } else if changes_catalog || may_reach_trash(op, &context.required_access) {
            // The gateway has tested the conditions on the request's form.
            subject.is_delegated = true;
            Standard::OriginalsOnly
        } else {
            return Ok(Context { subject: Some(subject), ..context });
        };
        let policies = match operations::s3_actions(op)? {
            Some(needs) => {
                let needs = Needs { change: Change::of(op)?, ..needs };
                Policies::new(needs, subject.clone(), &self.authorizer.buckets, standard)?
            }
            None => Policies::default(),
        };
        Ok(Context { subject: Some(subject), policies, ..context })
    }

    /// Returns the user for whom `actor` stands.
    ///
    /// # Errors
    /// `PermissionDenied` if nothing may be done for her: she is suspended, revoked or deleted, or has no usable account.
    pub(super) async fn admit(&self, actor: Actor<'_>) -> Result<Subject, Error> {
        let (user, config) = (actor.user(), &self.shared.config);
        let principal = self.principal(user, actor.asserted_groups()).await?;
        principal.require_admitted(|| self.shared.now_ms())?;
        let session = Some(actor.session_policy()).filter(|document| !document.is_empty());
        let subject = Subject {
            tenancy: None,
            is_admin: false,
            // A session policy cancels a superuser's privileges, as it does an admin's.
            is_superuser: config.is_superuser_group(&principal.groups) && session.is_none(),
            is_session: session.is_some(),
            session: session.map(|document| self.authorizer.principals.session_policy(user, document)),
            is_delegated: false,
            address: actor.address(),
            is_encrypted: true,
            now_ms: self.shared.env.clock.now_ms(),
            principal,
        };
        match actor {
            Actor::Call(call, identity) => {
                // An admin's certificate vouches for its own user.
                let has_certificate = identity.peer == PeerKind::Client && call.peer.certificate().is_some();
                if !user.is_empty() && (!has_certificate || !identity.real_user.is_empty()) {
                    subject.principal.require_account()?;
                }
                if !has_certificate && !identity.real_user.is_empty() {
                    Box::pin(self.shared.require_account(&identity.real_user)).await?;
                }
                Ok(Subject {
                    is_admin: identity.is_admin_user,
                    is_session: matches!(identity.credential, CredentialKind::Session | CredentialKind::PasswordLogin),
                    is_delegated: identity.is_delegated(),
                    is_encrypted: identity.is_encrypted,
                    ..subject
                })
            }
            Actor::Author { author, .. } if author.is_deleted => {
                Err(Error::new(ErrorCode::PermissionDenied, format!("user `{user}` was deleted")))
            }
            Actor::Author { .. } => {
                subject.principal.require_account()?;
                Ok(Subject { is_admin: config.is_admin(user), is_delegated: true, ..subject })
            }
            Actor::Tested { user: "", is_encrypted, .. } => Ok(Subject { is_encrypted, ..subject }),
            Actor::Tested { is_encrypted, .. } => {
                subject.principal.require_account()?;
                Ok(Subject { is_admin: config.is_admin(user), is_encrypted, ..subject })
            }
        }
    }

    pub(super) fn ranger_call(&self, actor: Actor<'_>) -> RangerCall {
        self.shared.ranger.call(|| self.shared.env.clock.now_ms(), actor.address())
    }

    /// Returns whether ACLs, and S3's default deny, apply to a call.
    pub(super) fn enforces_acls(&self, identity: &Identity) -> bool {
        self.shared.config.enforces_acls() || identity.is_console()
    }

    pub(super) async fn principal(&self, user: &str, asserted_groups: &[String]) -> Result<Arc<Principal>, Error> {
        let load = async {
            let (Standing { refusal, .. }, ExternalGroups { groups, unconfirmed }) =
                Box::pin(self.standing(user, asserted_groups)).await?;
            self.shared.log.read_barrier().await?;
            let principal = Principal::read_with_unconfirmed(&self.shared.log.view(), user, groups, unconfirmed);
            principal.map(|principal| principal.refused_by(refusal)).map_err(|error| crate::error::store(&error))
        };
        self.authorizer.principals.get((user, asserted_groups), self.shared.env.clock.boot(), load).await
    }

    /// Returns what the OM does not store about a user. The groups are those that an identity provider asserted, and
    /// those in `om.groups`, in the LDAP directory and in the operating system.
    pub(super) async fn standing(&self, user: &str, asserted: &[String]) -> Result<(Standing, ExternalGroups), Error> {
        let standing = self.shared.standing(user).await?;
        let Memberships { confirmed, mut unconfirmed, former } = match &standing.account {
            Some(account) => Box::pin(self.shared.memberships(user, &account.groups)).await?,
            None => Memberships::default(),
        };
        let mut groups = asserted.to_vec();
        if self.shared.config.os_groups && os_groups::may_have_account(user) {
            groups.extend(self.shared.os_groups.get(user).await?);
        }
        // These two sources can mirror the directory, even in another letter case, but show no IDs.
        let folded = Vec::from_iter(unconfirmed.iter().map(|name| name.to_lowercase()));
        unconfirmed.extend(groups.extract_if(.., |name| folded.contains(&name.to_lowercase())));
        groups.extend(self.shared.config.groups_of(user).into_iter().chain(confirmed));
        let unconfirmed = unconfirmed.union(&former).filter(|name| !groups.contains(name)).cloned().collect();
        Ok((standing, ExternalGroups { groups, unconfirmed }))
    }

    /// Returns a guard that must live until `action` has been applied, if the action can outdate a cache.
    pub(super) fn invalidate_caches_after(&self, action: Action) -> Option<Invalidation<'_>> {
        use Action::{CreateBucket, CreateVolume, DeleteBucket, DeleteVolume, EnableStrictAccess, UpdateVolume};
        let includes_principals = action.kind() == Kind::IdentityChange;
        let changes_tenants = matches!(
            action,
            CreateVolume | UpdateVolume | DeleteVolume | CreateBucket | DeleteBucket | EnableStrictAccess
        );
        (includes_principals || changes_tenants).then(|| Invalidation { caches: &self.authorizer, includes_principals })
    }

    pub(super) async fn describe_user(&self, request: om::DescribeUser) -> Result<Bytes, Error> {
        let user = request.user;
        crate::prepare::convert::name(&user, "a user")?;
        let groups = self.principal(&user, &[]).await?.groups.clone();
        let admin = self.shared.config.is_admin(&user);
        Ok(reply(om_response::Op::Caller(om::CallerInfo { user, groups, admin, ..Default::default() })))
    }
}
