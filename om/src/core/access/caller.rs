//! The user on whose behalf the OM acts.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};

use super::TreeScan;
use super::policy::Policies;
use super::ranger::RangerCall;
use crate::tables::secret::OriginRow;

/// The user on whose behalf a command runs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Caller {
    /// The user's name, or empty for an anonymous request.
    pub user: String,
    /// The groups that the user belongs to.
    pub groups: Vec<String>,
    /// The groups that give the user nothing, but whose denies apply. See `core::identity::directory`.
    pub unconfirmed_groups: Vec<String>,
    /// The tenant's user who is one user with the caller, if the request's bucket is in that tenant.
    pub member: Option<Arc<Member>>,
    /// Whether the call has an admin's privileges.
    pub admin: bool,
    /// Whether the user is an admin, even if a session policy restricts this call.
    pub is_admin_user: bool,
    /// Whether a gateway has already authorized the request under S3's access rules.
    pub gateway_authorized: bool,
    /// Whether the OM has found that a policy allows the request.
    pub policy_allows: bool,
    /// For a rename that policies do not allow as a whole, the one of its two paths at which a share allows it.
    pub shared_side: Option<Bytes>,
    /// Whether the user is in `om.superuser_group`, and so passes all checks of POSIX permissions.
    pub superuser: bool,
    /// Whether the modes of the user's own entries do not restrict the call, which could have changed them first.
    pub ignores_own_modes: bool,
    /// How a move checks the entries of its directory against Ranger's policies.
    pub tree_scan: TreeScan,
    /// Whether the service has just checked the whole locations of the Iceberg tables that the command removes.
    pub has_checked_tables: bool,
    /// The check of S3's access rules, as far as no S3 gateway has evaluated them.
    pub policies: Policies,
    /// The policies of the buckets that are bound to Ranger.
    pub ranger: RangerCall,
    /// Whether the user connected with the user's own credentials, rather than through a gateway or as an admin with a
    /// certificate.
    pub direct: bool,
    /// Whether the user has authenticated with an access key that does not expire, directly or in the console.
    pub uses_access_key: bool,
    /// The access key that the user's credential is, or was made with. Its time is 0 if a gateway has verified it.
    pub key: OriginRow,
    /// Whether ACLs apply to this request even if `om.acl_enabled` is off.
    pub always_checks_acls: bool,
    /// Whether the request copies another site's changes.
    pub is_other_site: bool,
    /// Whether the request is part of the expiry or purge of an Iceberg table.
    pub cleans_table: bool,
    /// The groups in `groups` that an identity provider asserted.
    pub asserted_groups: Vec<String>,
    /// The policy that restricts the user's session, or empty.
    pub session_policy: String,
    /// The origin of the request.
    pub origin: Origin,
    /// Whether the request comes from a Hadoop client.
    pub uses_hadoop: bool,
    /// Receives the rule that allows the request.
    pub rule_note: RuleNote,
}

/// Carries the name of the rule that has allowed a request to the audit log. The default discards it.
#[derive(Clone, Debug, Default)]
pub struct RuleNote(Option<Arc<parking_lot::Mutex<RuleNames>>>);

/// The rules that have allowed a request and the items of its batch. An empty name stands for none.
#[derive(Debug, Default)]
pub(crate) struct RuleNames {
    last: &'static str,
    by_item: Vec<&'static str>,
}

impl RuleNames {
    /// Returns the rule that has allowed the item at `index`, or else the whole request.
    pub(crate) fn of(&self, index: usize) -> &'static str {
        self.by_item.get(index).copied().unwrap_or(self.last)
    }
}

impl RuleNote {
    /// Returns a note that keeps the name.
    pub(crate) fn kept() -> Self {
        Self(Some(Arc::default()))
    }

    /// Notes the rule that has allowed the request, or one `item` of its batch.
    pub(super) fn set(&self, name: &'static str, item: Option<usize>) {
        let Some(mut names) = self.0.as_ref().map(|note| note.lock()) else { return };
        let Some(index) = item else { return names.last = name };
        if names.by_item.len() <= index {
            names.by_item.resize(index + 1, "");
        }
        names.by_item[index] = name;
    }

    /// Removes the names from the note, and returns them.
    pub(crate) fn take(&self) -> RuleNames {
        self.0.as_ref().map(|note| std::mem::take(&mut *note.lock())).unwrap_or_default()
    }
}

/// A note is no property of its caller.
impl PartialEq for RuleNote {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for RuleNote {}

/// A tenant's user, who has two names in the tenant's buckets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// The tenant, such as `acme`.
    pub tenant: String,
    /// The name without the tenant, such as `bob`.
    pub name: String,
    /// The name with the tenant, such as `acme$bob`.
    pub qualified_name: String,
    /// The groups of `qualified_name`.
    pub groups: Vec<String>,
}

/// The origin of a request, as bucket notifications report it. It is empty for the OM's own commands.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Origin {
    /// The client's IP address.
    pub address: Option<IpAddr>,
    /// The ID that the client received in the response.
    pub request_id: String,
    /// The ID of the S3 gateway that served the request, or empty.
    pub gateway: String,
}

impl Caller {
    /// Returns the OM itself, which no rule restricts. `Caller::new` returns all other callers.
    pub fn cluster() -> Self {
        Self { admin: true, ..Self::default() }
    }

    /// Returns whether a name that is stored in the request's bucket is the caller's. An anonymous caller has no name.
    pub fn is(&self, name: &str) -> bool {
        match &self.member {
            Some(member) => member.name == name || member.qualified_name == name,
            None => !self.user.is_empty() && self.user == name,
        }
    }

    /// Returns whether the caller is in a group that is named in the request's bucket.
    pub fn is_in(&self, group: &str) -> bool {
        self.groups.iter().chain(self.member.iter().flat_map(|member| &member.groups)).any(|name| name == group)
    }

    /// Returns the name to store as the owner of what the caller creates.
    pub fn owner_name(&self) -> &str {
        self.member.as_ref().map_or(&self.user, |member| &member.name)
    }

    /// Returns whether the request's bucket is in `volume`, and the caller is that tenant's user.
    pub fn is_member_of(&self, volume: &str) -> bool {
        self.member.as_ref().is_some_and(|member| member.tenant == volume)
    }

    /// Returns the caller with only its own name and groups, which is all that counts outside a tenant's buckets.
    pub(crate) fn without_member(&self) -> Cow<'_, Self> {
        match self.member {
            Some(_) => Cow::Owned(Self {
                user: self.user.clone(),
                groups: self.groups.clone(),
                unconfirmed_groups: self.unconfirmed_groups.clone(),
                ..Self::default()
            }),
            None => Cow::Borrowed(self),
        }
    }

    /// Returns the caller for the part of the request that concerns `path`.
    pub(super) fn at(&self, path: &[u8]) -> Cow<'_, Self> {
        match &self.shared_side {
            Some(side) if side == path => Cow::Owned(Self { policy_allows: true, ..self.clone() }),
            _ => Cow::Borrowed(self),
        }
    }

    /// Returns whether a policy, an S3 ACL or S3's ownership allows the request.
    pub fn is_allowed_by_policy(&self) -> bool {
        self.gateway_authorized || self.policy_allows
    }

    /// Checks that the caller is an admin, is `owner`, or is allowed by a policy.
    ///
    /// # Errors
    /// `PermissionDenied` otherwise. The message names `resource`.
    pub fn require_owner(&self, owner: &str, resource: impl std::fmt::Display) -> Result<(), Error> {
        if self.admin || self.is_allowed_by_policy() || self.is(owner) {
            return Ok(());
        }
        let text = format!("user `{}` may not change {resource}: it is owned by `{owner}`", self.user);
        Err(Error::new(ErrorCode::PermissionDenied, text))
    }
}
