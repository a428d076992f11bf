//! The caller of a command, and arguments of the commands for users, groups and tenants.

use std::net::IpAddr;

use ozone_common::{Error, ErrorCode};

use super::{Command, NewSecret, Policies, TokenChange};

/// The user on whose behalf a command runs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Caller {
    /// The user's name, or empty for an anonymous request.
    pub user: String,
    /// The groups that the user belongs to.
    pub groups: Vec<String>,
    /// Whether the user is an admin.
    pub admin: bool,
    /// Whether a gateway has already authorized the request under S3's access rules.
    pub gateway_authorized: bool,
    /// Whether the OM has found that a policy allows the request.
    pub policy_allows: bool,
    /// Whether the user is in `om.superuser_group`, and so passes all checks of POSIX permissions.
    pub superuser: bool,
    /// The check of S3's access rules, unless an S3 gateway has evaluated them.
    pub policies: Policies,
    /// Whether the user connected with the user's own credentials, rather than through a gateway or as an admin with a
    /// certificate.
    pub direct: bool,
    /// Whether the user has authenticated with an access key that does not expire, directly or in the console.
    pub uses_access_key: bool,
    /// Whether ACLs apply to this request even if `om.acl_enabled` is off.
    pub always_checks_acls: bool,
    /// The origin of the request.
    pub origin: Origin,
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
    /// Returns whether a policy, an S3 ACL or S3's ownership allows the request.
    pub fn is_allowed_by_policy(&self) -> bool {
        self.gateway_authorized || self.policy_allows
    }

    /// Checks that the caller is an admin, is `owner`, or is allowed by a policy.
    ///
    /// # Errors
    /// `PermissionDenied` otherwise. The message names `resource`.
    pub fn require_owner(&self, owner: &str, resource: impl std::fmt::Display) -> Result<(), Error> {
        if self.admin || self.is_allowed_by_policy() || !self.user.is_empty() && self.user == owner {
            return Ok(());
        }
        let text = format!("user `{}` may not change {resource}: it is owned by `{owner}`", self.user);
        Err(Error::new(ErrorCode::PermissionDenied, text))
    }
}

impl Command {
    /// Returns whether the command can give out a credential, or decide who may use one.
    pub(crate) const fn manages_credentials(&self) -> bool {
        matches!(
            self,
            Self::GetSecret { .. }
                | Self::SetSecret { .. }
                | Self::CreateAccessKey { .. }
                | Self::PutAccessKey { .. }
                | Self::SetKeyExpiry { .. }
                | Self::ChangeUser { .. }
                | Self::ChangeTenantUser { .. }
                | Self::Token(TokenChange::Issue { .. })
        )
    }
}

/// A change to the policies of a user or group, or to the members of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IdentityChange {
    /// Attaches the named policy to the user or group.
    Attach(String),
    /// Detaches the named policy from the user or group.
    Detach(String),
    /// Adds the named user to the group.
    AddUser(String),
    /// Removes the named user from the group.
    RemoveUser(String),
}

/// A change to a user of a tenant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TenantChange {
    /// Adds the user to the tenant and creates a new secret.
    Assign,
    /// Removes the user from the tenant.
    Revoke,
    /// Returns the user's secret, creating one if the user has none.
    Secret,
    /// Sets the user's secret to this value.
    SetSecret(NewSecret),
    /// Sets the user's role in the tenant (see `IdentityRow::role`).
    Role(u32),
}
