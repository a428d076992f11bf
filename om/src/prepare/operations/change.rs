//! Says what a request does to access rights, for the audit log. An operation's name and resource often do not.

use ozone_common::time::Utc;
use ozone_proto::om::v1::{self as om, om_request::Op, om_response};

use crate::prepare::convert;

/// Begins the change of a restore that covers all keys whose paths start with its resource.
pub const PREFIX_RESTORE: &str = "restore by prefix";

/// Returns the change of one path of a restore. It names the source if that is in another bucket.
pub(super) fn restored(request: &om::StartRestore, path: &om::RestorePath) -> String {
    let Some(source) = request.other_bucket.as_ref().and_then(|other| convert::address(other.bucket.clone()).ok())
    else {
        return if path.is_prefix { PREFIX_RESTORE.to_owned() } else { String::new() };
    };
    let verb = if path.is_prefix { PREFIX_RESTORE } else { "restore" };
    format!("{verb} from /{}/{}/{}", source.volume, source.bucket, String::from_utf8_lossy(&path.path))
}

/// Returns the change that a request asks for, or `None` if its operation and resource tell it.
pub(super) fn requested(op: &Op) -> Option<String> {
    let kind = |is_group: bool| if is_group { "group" } else { "user" };
    let verb = |has_document: bool| if has_document { "put" } else { "delete" };
    Some(match op {
        Op::SetSecret(request) => format!("set key {}", request.user),
        Op::PutAccessKey(request) if request.is_root => format!("replace the root key with {}", request.access_key),
        Op::PutAccessKey(request) => format!("set key {}", request.access_key),
        Op::SetKeyExpiry(om::SetKeyExpiry { access_key, expires_ms, .. }) => match expires_ms {
            0 => format!("never expire key {access_key}"),
            ms => format!("expire key {access_key} at {}", Utc::from_ms(*ms)),
        },
        Op::RevokeSecret(request) if request.access_key.is_empty() => "revoke all keys".to_owned(),
        Op::RevokeSecret(request) => format!("revoke key {}", request.access_key),
        Op::PutPolicy(request) => format!("{} policy", verb(request.document.is_some())),
        Op::ChangeIdentity(request) => {
            let (what, kind) = (&request.what, kind(request.group));
            match request.change() {
                om::IdentityChange::AttachPolicy => format!("attach policy {what} to {kind}"),
                om::IdentityChange::DetachPolicy => format!("detach policy {what} from {kind}"),
                om::IdentityChange::AddUser => format!("add user {what} to {kind}"),
                om::IdentityChange::RemoveUser => format!("remove user {what} from {kind}"),
                om::IdentityChange::Unrestrict => format!("unrestrict {kind}"),
                om::IdentityChange::ResumeGroup => format!("resume {kind}"),
                om::IdentityChange::Unspecified => return None,
            }
        }
        Op::ChangeUser(request) => words(request.change().as_str_name(), ""),
        Op::ChangeTenantUser(request) => words(request.change().as_str_name(), ""),
        Op::ChangeAcl(request) => {
            format!("{} {}", words(request.mode().as_str_name(), "ACL_MODE_"), request.entries.join(","))
        }
        Op::ChangeShare(om::ChangeShare { share: Some(share), revoke, .. }) => {
            let rights = [(share.read, " read"), (share.write, " write")];
            let rights = String::from_iter(rights.into_iter().filter_map(|(has, right)| has.then_some(right)));
            let (verb, preposition) = if *revoke { ("revoke", "from") } else { ("grant", "to") };
            format!("{verb}{rights} {preposition} {} {}", kind(share.group), share.name)
        }
        Op::PutSetting(request) => {
            format!("{} {}", verb(request.document.is_some()), words(request.kind().as_str_name(), "SETTING_KIND_"))
        }
        Op::BindRanger(om::BindRanger { binding: Some(binding), .. }) => format!("bind to {}", binding.service),
        Op::BindRanger(_) => "unbind".to_owned(),
        Op::StartRestore(request) => format!("undo restore {}", request.undo),
        _ => return None,
    })
}

/// Returns the change that only the reply to a request for a secret tells, because the OM chooses a new key's ID.
pub fn of_secret(reply: &om_response::Op) -> Option<String> {
    let om_response::Op::Secret(om::Secret { access_key, created, .. }) = reply else { return None };
    Some(format!("{} key {access_key}", if *created { "create" } else { "read" }))
}

/// Turns a name such as `SUSPEND_USER` into `suspend user`.
fn words(name: &str, prefix: &str) -> String {
    name.trim_start_matches(prefix).replace('_', " ").to_ascii_lowercase()
}
