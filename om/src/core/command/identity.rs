//! The caller of a command, and arguments of the commands for users, groups and tenants.

use ozone_common::{Error, ErrorCode};

/// Who asks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Caller {
    /// The user; none = nobody's.
    pub user: String,
    /// Groups of that user.
    pub groups: Vec<String>,
    /// Whether that is an admin.
    pub admin: bool,
    /// A gateway judged what they do by the rules of S3, and these allow it.
    pub judged: bool,
}

impl Caller {
    /// Lets an admin pass, and the owner, and whom the rules of S3 let do it.
    ///
    /// # Errors
    /// `PermissionDenied`.
    pub fn require_owner(&self, owner: &str, what: impl std::fmt::Display) -> Result<(), Error> {
        if self.admin || self.judged || !self.user.is_empty() && self.user == owner {
            return Ok(());
        }
        let text = format!("user `{}` may not change {what}: it belongs to `{owner}`", self.user);
        Err(Error::new(ErrorCode::PermissionDenied, text))
    }
}

/// A change of what a user or group has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IdentityChange {
    /// They are given a policy,
    Attach(String),
    /// or it is taken from them.
    Detach(String),
    /// A user comes into the group,
    AddUser(String),
    /// or leaves it.
    RemoveUser(String),
}

/// A change of a tenant's user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TenantChange {
    /// They become one, with a new secret.
    Assign,
    /// They are none any more.
    Revoke,
    /// Their secret is answered, and made where there is none.
    Secret,
    /// They get this one.
    SetSecret(String),
    /// What they are to the tenant (`IdentityRow::role`).
    Role(u32),
}
