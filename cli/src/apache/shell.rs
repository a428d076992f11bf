//! Apache Ozone's text for `ozone sh`, `ozone tenant` and `ozone s3`.

use std::{fmt, io};

use ozone_client::proto::om::v1::AclMode;
use ozone_common::acl::Entry;
use serde_json::json;

use crate::render::{self, Output};
use crate::tenant::TenantUserJson;

/// Selects JSON for the commands for which Ozone prints it, and no text for those for which it prints nothing.
pub fn adjust(output: &mut Output, command: &[&str], is_verbose: bool) {
    match command {
        _ if !output.is_apache => {}
        ["sh", "user", "info" | "list"] => {}
        ["sh", _, "info" | "list" | "update" | "getacl" | "checksum" | "listDiff"] => output.json = true,
        ["sh", "volume" | "bucket", "create" | "link"] | ["tenant", "linkbucket"] if is_verbose => output.json = true,
        ["tenant", "create" | "delete"] | ["sh" | "tenant", "user", "assignadmin" | "revokeadmin"] if is_verbose => {
            output.json = true;
        }
        ["sh", _, "create" | "link" | "setquota" | "clrquota" | "set-replication-config" | "set-encryption-key"]
        | ["sh", "key", "put" | "get" | "cp" | "rename" | "rewrite"]
        | ["sh", "snapshot", "delete" | "rename"]
        | ["tenant", "create" | "delete" | "linkbucket"]
        | ["sh" | "tenant", "user", "revoke" | "assignadmin" | "revokeadmin"] => output.is_silent = true,
        _ => {}
    }
}

/// A result that Ozone reports in other words than O3.
pub enum Report<'a> {
    VolumeDeleted(&'a str),
    BucketDeleted(&'a str),
    /// The key's path in the trash, which is empty if it was deleted permanently.
    KeyDeleted(&'a [u8]),
    SecretRevoked,
    TokenCanceled,
}

impl Report<'_> {
    /// Prints Ozone's line if its rendering is selected, and otherwise O3's `own`.
    pub fn print_or(self, output: Output, own: impl fmt::Display) -> io::Result<()> {
        match self {
            _ if !output.is_apache => output.line(own),
            Self::VolumeDeleted(name) => output.line(format_args!("Volume {name} is deleted")),
            Self::BucketDeleted(name) => output.line(format_args!("Bucket {name} is deleted")),
            Self::KeyDeleted([]) => Ok(()),
            Self::KeyDeleted(path) => output.line(format_args!("Key moved inside Trash: {}", render::name(path))),
            Self::SecretRevoked => output.line("S3 secret revoked."),
            Self::TokenCanceled => output.line("Token canceled successfully."),
        }
    }
}

/// Describes the change of an ACL by `entry`, or its replacement.
pub fn acl_change(mode: AclMode, entry: &Entry, has_changed: bool) -> String {
    match (mode, has_changed) {
        (AclMode::Add, true) => format!("ACL {entry} added successfully."),
        (AclMode::Add, false) => format!("ACL {entry} already exists."),
        (AclMode::Remove, true) => format!("ACL {entry} removed successfully."),
        (AclMode::Remove, false) => format!("ACL {entry} doesn't exist."),
        (AclMode::Set | AclMode::Unspecified, _) => "ACLs set successfully.".to_owned(),
    }
}

/// Returns the JSON of `tenant list`.
pub fn tenants(names: &[String]) -> serde_json::Value {
    names.iter().map(|name| json!({ "tenantId": name, "bucketNamespaceName": name })).collect()
}

/// Prints the users of a tenant or, with `user`, the tenants of that user.
pub fn tenant_users(output: Output, user: Option<&str>, members: &[TenantUserJson]) -> io::Result<()> {
    let line = |member: &TenantUserJson| {
        let subject = match (user, member.is_admin, member.is_delegated_admin) {
            (None, ..) => format!("User '{}'", member.user),
            (_, _, true) => format!("Tenant '{}' delegated admin", member.tenant_id),
            (_, true, _) => format!("Tenant '{}' admin", member.tenant_id),
            _ => format!("Tenant '{}'", member.tenant_id),
        };
        format!("- {subject} with accessId '{}'", member.access_id)
    };
    let lines = user.map(|user| format!("User '{user}' is assigned to:")).into_iter().chain(members.iter().map(line));
    let text = || lines.map(|line| render::name(line.as_bytes()) + "\n").collect();
    match user {
        Some(user) => output.show(&json!({ "user": user, "tenants": members }), text),
        None => output.show(&members, text),
    }
}
