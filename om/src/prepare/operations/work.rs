//! The operations on conversions, and those of the gateways' workers.

use bytes::Bytes;
use ozone_iam::Action as A;
use ozone_proto::om::v1 as om;

use super::NO_LIST;
use super::Resource::Cluster;
use super::resource::{bucket, key};
use crate::prepare::access;
use crate::prepare::needs::{self, Target};

/// LIMIT: running items, and results, in one `ReportWork`.
const REPORTED_MAX: usize = 256;

declare! { |r|
    StartConversion = "START_CONVERSION", Change, User, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.administer(),
        native: access::owned_name(&r.bucket),
    }
    CancelConversion = "CANCEL_CONVERSION", Change, User, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.administer(),
        native: access::owned_name(&r.bucket),
    }
    // The handler shows the names of keys only to the bucket's owner and to admins.
    GetBucketWork = "GET_BUCKET_WORK", Read, Data, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::ListBucket, Target::Status(Bytes::new())),
        native: access::reader_or_writer(&r.bucket),
    }
    GetWorkSummary = "GET_WORK_SUMMARY", Probe, Operator, Cluster, NO_LIST => rule_only

    // A worker reaches only the objects that the OM has queued, and cannot change their content.
    LeaseWork = "LEASE_WORK", Probe, Gateway, Cluster, NO_LIST => rule_only
    LookupWork = "LOOKUP_WORK", Probe, Gateway, Cluster, NO_LIST => rule_only
    ReportWork = "REPORT_WORK", Probe, Gateway, Cluster,
        (r.running.len().max(r.results.len()), REPORTED_MAX, "work items") => rule_only
    CheckAccessLog = "CHECK_ACCESS_LOG", Probe, S3Gateway, Cluster, NO_LIST => rule_only
    ReportAccessLog = "REPORT_ACCESS_LOG", Probe, S3Gateway, Cluster, NO_LIST => rule_only
    IssueWorkKeys(om::IssueSegmentKeys) = "ISSUE_WORK_KEYS", Probe, Gateway, Cluster, NO_LIST => rule_only
    RewriteWork(om::RewriteKey) = "REWRITE_WORK", Change, Gateway, key(&r.bucket, &r.key), NO_LIST => rule_only
}
