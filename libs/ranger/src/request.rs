//! The questions that the engine takes, and its decisions.

use std::net::IpAddr;

/// The type of a Ranger service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// Policies name paths.
    Hdfs,
    /// Policies name volumes, buckets and keys.
    Ozone,
}

impl Kind {
    /// Returns the name of the service type in Ranger.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hdfs => "hdfs",
            Self::Ozone => "ozone",
        }
    }
}

/// The object of a request. Paths and keys may be invalid UTF-8. A resource of the other [`Kind`] is always denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    /// An absolute path, without repeated or trailing slashes. No allow with the macro `{FILENAME}` applies to it.
    Path(&'a [u8]),
    /// A path that is known to name a file.
    File(&'a [u8]),
    /// A volume.
    Volume(&'a str),
    /// A volume and a bucket.
    Bucket(&'a str, &'a str),
    /// A volume, a bucket and a key.
    Key(&'a str, &'a str, &'a [u8]),
}

/// An access type. `hdfs` has the first three, and `ozone` all but `Execute`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "the names are Ranger's")]
pub enum Access {
    Read,
    Write,
    Execute,
    Create,
    List,
    Delete,
    ReadAcl,
    WriteAcl,
}

impl Access {
    /// All access types.
    pub const ALL: [Self; 8] =
        [Self::Read, Self::Write, Self::Execute, Self::Create, Self::List, Self::Delete, Self::ReadAcl, Self::WriteAcl];

    /// Returns the name of the access type in Ranger.
    pub fn name(self) -> &'static str {
        ["read", "write", "execute", "create", "list", "delete", "read_acl", "write_acl"][self as usize]
    }

    /// Returns the access type with this name, in any letter case.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|access| access.name().eq_ignore_ascii_case(name))
    }

    pub(crate) fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// One access of one user to one resource.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The user's short name.
    pub user: &'a str,
    /// The user's groups.
    pub groups: &'a [String],
    /// The groups that the user may be in. Their denies apply, but not their allows.
    pub unconfirmed_groups: &'a [String],
    /// The value of `{OWNER}`, or empty if the resource has no owner.
    pub owner: &'a str,
    /// The resource.
    pub resource: Resource<'a>,
    /// The access type.
    pub access: Access,
    /// The time in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The client's address. Without it, every deny with an `ip-range` applies, and no such allow.
    pub address: Option<IpAddr>,
}

/// What the policies say about a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome {
    /// A policy allows the request, or the user is a superuser of the service.
    Allowed,
    /// A policy denies the request.
    Denied,
    /// No policy decides. Ranger's HDFS plugin then checks the mode, and its Ozone plugin refuses.
    Undetermined,
}

/// An outcome and its cause.
#[derive(Clone, Copy, Debug)]
pub struct Decision<'e> {
    /// The outcome.
    pub outcome: Outcome,
    /// The deciding policy. Of several with equal rank, it is the one with the lowest ID.
    pub policy: Option<&'e PolicyInfo>,
}

/// The identity of a policy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PolicyInfo {
    /// The ID in Ranger Admin, or -1.
    pub id: i64,
    /// The version of this policy, or -1.
    pub version: i64,
    /// The name.
    pub name: String,
    /// The security zone, or empty.
    pub zone: String,
    /// Whether the policy belongs to the tag service.
    pub is_tag: bool,
}

/// The facts of an audit line that the request lacks.
#[derive(Clone, Copy)]
pub struct Event<'a> {
    /// The final result, which modes may have decided.
    pub is_allowed: bool,
    /// The operation as HDFS names it, such as `open` or `getfileinfo`. Lines of `ozone` have the access type instead.
    pub operation: &'a str,
    /// A unique ID of the line, which is formatted only if the line is written.
    pub id: &'a dyn std::fmt::Display,
    /// The host that decided.
    pub host: &'a str,
}
