//! The operations of site replication. A bucket's rules are one of its settings.

use ozone_proto::om::v1 as om;

use super::Resource::{Cluster, Remote};
use super::resource::bucket;
use super::{ITEMS_MAX, NO_LIST};

fn remote(request: &om::PutRemote) -> super::Resource {
    Remote(request.remote.as_ref().map(|remote| remote.name.clone()).unwrap_or_default())
}

/// Returns whether a request leaves the destination's data as it is.
pub(super) const fn changes_no_data(request: &om::ApplyMirror) -> bool {
    use om::apply_mirror::Step;
    match &request.step {
        Some(Step::Cluster(step)) => step.definitions.is_empty(),
        step => matches!(
            step,
            None | Some(
                Step::Describe(_)
                    | Step::Update(_)
                    | Step::Digests(_)
                    | Step::Lost(_)
                    | Step::Hash(_)
                    | Step::ListAccess(_)
            )
        ),
    }
}

declare! { |r|
    PutRemote = "PUT_REMOTE", Change, Admin, remote(r), NO_LIST => rule_only
    CheckRemote(om::PutRemote) = "CHECK_REMOTE", Read, Admin, remote(r), NO_LIST => rule_only
    DeleteRemote = "DELETE_REMOTE", Change, Admin, Remote(r.name.clone()), NO_LIST => rule_only
    ListRemotes = "LIST_REMOTES", Read, Admin, Cluster, NO_LIST => rule_only
    ChangeSite = "CHANGE_SITE", Change, Admin, bucket(&r.bucket), NO_LIST => rule_only
    GetSiteStatus = "GET_SITE_STATUS", Probe, Operator, bucket(&r.bucket), NO_LIST => rule_only
    VerifySite = "VERIFY_SITE", Read, Admin, bucket(&r.bucket), NO_LIST => rule_only

    LeaseSites = "LEASE_SITES", Probe, S3Gateway, Cluster, NO_LIST => rule_only
    PullSiteWork = "PULL_SITE_WORK", Probe, S3Gateway, Cluster,
        (r.running.len().max(r.results.len()).max(r.limit as usize), ITEMS_MAX, "keys") => rule_only
    ReadMirror = "READ_MIRROR", Probe, S3Gateway, Cluster, NO_LIST => rule_only
    // The handler admits only admins, the bucket's writer, and users whom the S3 rules let replicate.
    ApplyMirror = "APPLY_MIRROR", Change, S3Gateway, bucket(&r.bucket), NO_LIST => rule_only
    DescribeMirror(om::ApplyMirror) = "DESCRIBE_MIRROR", Probe, S3Gateway, bucket(&r.bucket), NO_LIST => rule_only
}
