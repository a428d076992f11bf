//! What the OM knows of a user: her groups, her policies and her place in a tenant.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ozone_common::name::S3_VOLUME;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{Policy, is_federated_name, plain_name, stored_identity_policy};
use ozone_kvstore::Read;
use ozone_proto::om::v1::TenantRole;

use super::Member;
use crate::core::identity::{policy, tenant, user_state};
use crate::tables::identity::{self, IdentityKind};

/// A user's groups and permissions.
#[derive(Debug, Default)]
pub(crate) struct Principal {
    /// The user's name.
    pub user: String,
    /// The user's groups from all sources, sorted.
    pub groups: Vec<String>,
    /// The groups that give the user nothing, but whose denies apply, sorted.
    pub unconfirmed_groups: Vec<String>,
    /// The policies of the user and the groups. `None` means the default permissions of an account.
    pub policies: Option<Vec<Policy>>,
    /// Whether the user has an owner's permissions on all buckets of the tenant.
    pub is_tenant_admin: bool,
    /// Whether the name belongs to a tenant that has revoked the user, or has never assigned the user.
    pub is_unassigned: bool,
    /// Whether the user has lost policies, and no admin has lifted the restriction since.
    pub is_restricted: bool,
    /// The time until which the user is suspended, or 0.
    pub suspended_until_ms: u64,
    /// The names under which a tenant's user is one user in the tenant.
    pub member: Option<Arc<Member>>,
    /// The reason that the LDAP directory does not admit the user.
    account_refusal: Option<Error>,
    is_tenant_user: bool,
}

impl Principal {
    /// Reads a user's rows. `external_groups` are the groups that the OM does not store.
    pub fn read(view: &dyn Read, user: &str, external_groups: Vec<String>) -> ozone_kvstore::Result<Self> {
        Self::read_with_unconfirmed(view, user, external_groups, Vec::new())
    }

    /// Like [`Self::read`], for a user who may have unconfirmed groups.
    pub fn read_with_unconfirmed(
        view: &dyn Read,
        user: &str,
        external_groups: Vec<String>,
        mut unconfirmed_groups: Vec<String>,
    ) -> ozone_kvstore::Result<Self> {
        let row = identity::get(view, IdentityKind::User, user)?;
        let documents = policy::documents(view, &row, &external_groups, &unconfirmed_groups)?;
        let parse = |document: &String| stored_identity_policy(user, document);
        // A federated user has no default permissions.
        let has_policies = !documents.is_empty() || is_federated_name(user);
        let groups = Vec::from_iter(BTreeSet::from_iter(external_groups.iter().chain(&row.memberships).cloned()));
        unconfirmed_groups.retain(|group| !groups.contains(group));
        let member = tenant::tenant_of(user).filter(|_| row.role != 0).and_then(|tenant| {
            let name = plain_name(user, tenant)?.to_owned();
            let qualified_name = user.to_owned();
            Some(Arc::new(Member { tenant: tenant.to_owned(), name, qualified_name, groups: groups.clone() }))
        });
        Ok(Self {
            user: user.to_owned(),
            policies: has_policies.then(|| documents.iter().map(parse).collect()),
            is_tenant_admin: row.role >= TenantRole::TenantAdmin as u32,
            is_unassigned: tenant::is_unassigned(view, user)?,
            is_restricted: row.is_restricted,
            suspended_until_ms: user_state::suspended_until_ms(view, user, &row)?,
            is_tenant_user: row.role != 0,
            account_refusal: None,
            groups,
            unconfirmed_groups,
            member,
        })
    }

    /// Fails with `PermissionDenied` if no call may be made for the user. `now_ms` returns the time.
    pub fn require_admitted(&self, now_ms: impl FnOnce() -> u64) -> Result<(), Error> {
        // A connection outlives its credential by up to a second, and the revocation has removed the user's `Deny`.
        if self.is_unassigned {
            let text = format!("user `{}` is not assigned to the tenant", self.user);
            return Err(Error::new(ErrorCode::PermissionDenied, text));
        }
        if self.suspended_until_ms != 0 && now_ms() < self.suspended_until_ms {
            return Err(user_state::suspended(&self.user, self.suspended_until_ms));
        }
        Ok(())
    }

    /// Fails with `PermissionDenied` if the user needs an account in the LDAP directory, and has no usable one.
    pub fn require_account(&self) -> Result<(), Error> {
        self.account_refusal.clone().map_or(Ok(()), Err)
    }

    /// Returns this principal with the reason that the directory does not admit the user.
    pub fn refused_by(self, account_refusal: Option<Error>) -> Self {
        Self { account_refusal, ..self }
    }

    fn tenant(&self) -> Option<&str> {
        tenant::tenant_of(&self.user).filter(|_| self.is_tenant_user)
    }

    /// Returns the volume that contains the user's S3 buckets.
    pub fn volume(&self) -> &str {
        self.tenant().unwrap_or(S3_VOLUME)
    }
}

/// The tenant that contains the target of a request.
#[derive(Clone, Debug)]
pub(crate) struct Tenancy {
    pub tenant: Arc<str>,
    /// The tenant's user who is one user with the caller, if there is one.
    pub principal: Option<Arc<Principal>>,
    /// Whether a link leads into the tenant from another volume.
    pub is_behind_link: bool,
}

/// A user whom the OM has admitted, as policies see her.
#[derive(Clone)]
pub(crate) struct Subject {
    /// The user's groups and policies.
    pub principal: Arc<Principal>,
    /// The tenant that contains the request's bucket.
    pub tenancy: Option<Tenancy>,
    /// Whether the user is an admin. A session policy restricts an admin's permissions like anyone else's.
    pub is_admin: bool,
    /// Whether the user is in `om.superuser_group`, and has no session policy.
    pub is_superuser: bool,
    /// The policy that restricts the caller's session.
    pub session: Option<Arc<Policy>>,
    /// Whether the caller's credential is an STS session.
    pub is_session: bool,
    /// Whether O3 itself acts for the user. That meets the conditions on a request's form, which the user could meet too.
    pub is_delegated: bool,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// Whether the client's connection is encrypted.
    pub is_encrypted: bool,
    /// The time of the request, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

impl Subject {
    /// Returns the caller's names and groups in the tenant of the request's bucket.
    pub fn member(&self) -> Option<Arc<Member>> {
        self.tenancy.as_ref()?.principal.as_ref()?.member.clone()
    }

    /// Returns whether a link leads into the user's tenant. An S3 gateway knows only the policies of the user who signed.
    pub fn has_other_policies(&self) -> bool {
        self.tenancy.as_ref().is_some_and(|tenancy| tenancy.is_behind_link) && self.member().is_some()
    }

    /// Returns this user in `tenancy`.
    ///
    /// # Errors
    /// `PermissionDenied` if the tenant's user is suspended or revoked. Only a federated user's suspension ends by
    /// itself.
    pub fn in_tenancy(self, tenancy: Option<Tenancy>) -> Result<Self, Error> {
        if let Some(principal) = tenancy.as_ref().and_then(|tenancy| tenancy.principal.as_ref()) {
            principal.require_admitted(|| 0)?;
        }
        Ok(Self { tenancy, ..self })
    }

    /// Returns the user whose policies and role apply: the tenant's user who is one with the caller, or else the caller.
    pub fn acting(&self) -> &Principal {
        self.tenancy.as_ref().and_then(|tenancy| tenancy.principal.as_deref()).unwrap_or(&self.principal)
    }
}
