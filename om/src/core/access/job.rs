//! What background work needs beyond a request: a permission for all keys that its rules can ever cover.

use std::collections::BTreeSet;

use ozone_common::{Error, ErrorCode};
use ozone_iam::Action;
use ozone_ranger::{Access, Kind, Outcome};

use super::Caller;
use super::policy::{Need, Target};
use super::ranger::Ranger;
use crate::core::buckets::link;
use crate::core::command::Address;
use crate::core::{CoreError, NamespaceView, find_bucket};
use crate::tables::bucket::BucketRow;

/// Checks that the author of a job may perform `grants`, after [`super::decide`] has allowed them.
///
/// Native ACLs and modes are per key, and say nothing about future keys. So only a policy can allow the work, and only
/// the owner, who can turn modes off, is exempt from them.
pub(crate) fn check_work(
    view: &NamespaceView<'_>,
    caller: &Caller,
    address: &Address,
    grants: &[Need],
) -> Result<(), CoreError> {
    let denied = |text| Err(Error::new(ErrorCode::PermissionDenied, text).into());
    let bucket = find_bucket(view, address)?;
    if !caller.admin && bucket.ranger.is_some() {
        let source = link::follow(view, address)?.0.unwrap_or_else(|| address.clone());
        let ranger = Ranger::of(view, caller, (&source, &bucket))?;
        let is_owner = caller.is(&bucket.owner) || caller.superuser;
        let refusal = ranger.map_or(Ok(None), |ranger| ranger_refusal(view, &ranger, &bucket, grants, is_owner))?;
        caller.ranger.require_complete()?;
        return refusal.map_or(Ok(()), |reason| denied(format!("`{source}` is bound to Ranger, and {reason}")));
    }
    let actions = Vec::from_iter(BTreeSet::from_iter(grants.iter().map(|(action, _)| action.to_string())));
    let reason = if caller.is(&bucket.owner) || actions.is_empty() {
        return Ok(());
    } else if !caller.policy_allows && !caller.is_admin_user {
        format!("no policy allows {} for all keys of the rules", actions.join(" and "))
    } else if bucket.posix_permissions && !caller.superuser && !caller.admin {
        "modes can protect its files".to_owned()
    } else {
        return Ok(());
    };
    denied(format!("user `{}` does not own `{address}`, and {reason}", caller.user))
}

/// Returns the reason that Ranger does not allow a job's actions for all keys that its rules can ever cover.
fn ranger_refusal(
    view: &NamespaceView<'_>,
    ranger: &Ranger<'_>,
    bucket: &BucketRow,
    grants: &[Need],
    is_owner: bool,
) -> Result<Option<String>, CoreError> {
    let is_hdfs = ranger.kind() == Kind::Hdfs;
    let owner = if is_hdfs { String::new() } else { ranger.enter(view, bucket)? };
    for (action, target) in grants {
        let (Target::Prefix(prefix) | Target::Listing(prefix, _)) = target else { continue };
        let accesses: &[Access] = match action {
            // The other site would not apply the policies.
            Action::ListBucketVersions => return Ok(Some("only an admin can replicate it".to_owned())),
            Action::ListBucket if is_hdfs => &[Access::Read],
            Action::ListBucket => &[Access::List],
            Action::PutObject if is_hdfs => &[Access::Write],
            _ if is_hdfs && !is_owner => return Ok(Some("the sticky bit can protect its files".to_owned())),
            _ if is_hdfs => &[Access::Write],
            Action::PutObject => &[Access::Create, Access::Write],
            _ => &[Access::Delete],
        };
        let directory = &prefix[..prefix.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)];
        let allows_at = |path: &[u8], access| ranger.ask(path, &owner, access).outcome == Outcome::Allowed;
        let allows = |access: &&Access| match **access {
            Access::List => allows_at(b"", Access::List),
            access => ranger.allows_all_below(directory, access) && (!is_hdfs || allows_at(directory, access)),
        };
        if is_hdfs && ranger.may_deny_below(directory, Access::Execute) {
            return Ok(Some("a policy may deny execute for a directory of the rules".to_owned()));
        } else if let Some(access) = accesses.iter().find(|access| !allows(access)) {
            return Ok(Some(format!("no policy allows {} for all keys of the rules", access.name())));
        }
    }
    Ok(None)
}
