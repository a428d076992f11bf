//! The tables of S3 users, groups and identity policies.
//!
//! - `identity`: kind ‖ name → [`IdentityRow`].
//! - `policy`: name → [`PolicyRow`].
//!
//! A user has a row only if the user has policies, groups, additional access keys, a tenant, a restriction or a
//! suspension. A user without a row has the permissions of an AWS account.

use bytes::Bytes;
use ozone_kvstore::{Read, Result, Table};

/// The table of users and groups.
pub const TABLE: Table = Table("identity");
/// The table of identity policies.
pub const POLICIES: Table = Table("policy");

/// The kind of an identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IdentityKind {
    /// A user.
    User,
    /// A group.
    Group,
}

/// A user or group. Tags 1–6 and 8–10 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct IdentityRow {
    /// The names of the attached policies.
    #[prost(string, repeated, tag = "1")]
    pub policies: Vec<String>,
    /// The groups of a user, or the users of a group.
    #[prost(string, repeated, tag = "2")]
    pub memberships: Vec<String>,
    /// A user's access keys, other than the one that equals the user name.
    #[prost(string, repeated, tag = "3")]
    pub access_keys: Vec<String>,
    /// The role of a user `TENANT$USER` in that tenant: 0 = none, 1 = user, 2 = admin, 3 = delegated admin, which can
    /// appoint admins.
    #[prost(uint32, tag = "4")]
    pub role: u32,
    /// The time until which the user is suspended, in milliseconds since the Unix epoch, or [`SUSPENDED`] or
    /// [`DELETED`]. Only releases up to 0.3.0 write a time.
    #[prost(uint64, tag = "5")]
    pub suspended_until_ms: u64,
    /// Whether the user, or each member of the group, lacks the permissions of an account even without a policy.
    #[prost(bool, tag = "6")]
    pub is_restricted: bool,
    /// Whether the user is known to be the same person as the tenants' users of that name. Since layout version 5.
    #[prost(bool, tag = "8")]
    pub is_confirmed: bool,
    /// Whether the group has lost its last member, and still has a policy. Since layout version 5.
    #[prost(bool, tag = "9")]
    pub is_emptied: bool,
    /// The start of the user's last suspension that the primary of a pair has ended, in milliseconds since the Unix
    /// epoch, or 0. A replica that has missed the suspension learns of it from this. Since layout version 5.
    #[prost(uint64, tag = "10")]
    pub last_suspended_ms: u64,
}

/// The suspension that an admin has ordered, which has no end.
pub const SUSPENDED: u64 = u64::MAX;
/// The suspension of the name of a deleted user or group, which has no end either.
pub const DELETED: u64 = u64::MAX - 1;

impl IdentityRow {
    /// Returns whether the user or group was deleted, and the name was not resumed since.
    pub const fn is_deleted(&self) -> bool {
        self.suspended_until_ms == DELETED
    }

    /// Returns whether the row takes the permissions of an account from its user or its members.
    pub const fn restricts(&self) -> bool {
        self.is_restricted || !self.policies.is_empty()
    }

    /// Returns whether the row has only what outlasts the deletion of a user or group.
    pub const fn is_remnant(&self) -> bool {
        self.policies.is_empty() && self.memberships.is_empty() && self.access_keys.is_empty() && self.role == 0
    }
}

/// An identity policy. Tags 1–4 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct PolicyRow {
    /// The policy document, in JSON.
    #[prost(string, tag = "1")]
    pub document: String,
    /// Creation time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub created_ms: u64,
    /// Modification time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub modified_ms: u64,
    /// Number of users and groups that the policy is attached to.
    #[prost(uint64, tag = "4")]
    pub attached: u64,
}

impl IdentityKind {
    /// Returns the row key of an identity of this kind.
    pub fn key(self, name: &str) -> Vec<u8> {
        let kind = match self {
            Self::User => b'u',
            Self::Group => b'g',
        };
        [&[kind], name.as_bytes()].concat()
    }
}

/// Returns the name in a row key of `identity`.
pub fn name(key: &[u8]) -> Result<String> {
    let name = key.get(1..).and_then(|name| std::str::from_utf8(name).ok());
    name.map(str::to_owned).ok_or_else(|| super::corrupt(TABLE, "row key has no valid name"))
}

/// Reads the row of a user or group. A missing row reads as an empty one.
pub fn get(view: &dyn Read, kind: IdentityKind, name: &str) -> Result<IdentityRow> {
    Ok(super::get(view, TABLE, &kind.key(name))?.unwrap_or_default())
}

/// Reads a policy's row.
pub fn policy(view: &dyn Read, name: &str) -> Result<Option<PolicyRow>> {
    super::get(view, POLICIES, name.as_bytes())
}

/// Returns the row key of a policy, which is its name.
pub fn policy_key(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::test_support::check_example;

    #[test]
    fn matches_documented_examples() {
        let row = IdentityRow {
            policies: vec!["readonly".into()],
            memberships: vec!["dev".into()],
            access_keys: vec!["OZ7".into()],
            role: 1,
            ..IdentityRow::default()
        };
        check_example(&row, "identity");
        let row = PolicyRow { document: "{}".into(), created_ms: 1000, modified_ms: 2000, attached: 1 };
        check_example(&row, "policy");
    }

    #[test]
    fn user_and_group_with_the_same_name_have_different_keys() {
        assert_ne!(IdentityKind::User.key("dev"), IdentityKind::Group.key("dev"));
        assert_eq!(name(&IdentityKind::Group.key("dev")).unwrap(), "dev");
        assert!(name(b"").is_err());
    }
}
