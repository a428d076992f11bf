//! The operations on block grants, keys and multipart uploads.

use bytes::Bytes;
use ozone_common::acl::Right;
use ozone_common::limits::{DELETE_KEYS_MAX, PART_NUMBER_MAX, STAT_KEYS_MAX};
use ozone_iam::Action as A;

use super::NO_LIST;
use super::Resource::{Cluster, Grant};
use super::resource::{bucket, key};
use crate::core::access::{EXECUTE, READ, WRITE};
use crate::core::command::Operation::{Access, Create, ListPrefix, Share, Stat, StatAll, Unlink};
use crate::prepare::access;
use crate::prepare::commit::Purpose;
use crate::prepare::needs::{self, Needs, Target, listing, upload};

declare! { |r|
    // Grants belong to a process, and the block tokens in a `RenewRead` are its authorization.
    AcquireGrant = "ACQUIRE_GRANT", Read, Process, Cluster, NO_LIST => rule_only
    RenewGrant = "RENEW_GRANT", Renewal, Process, Grant(r.grant), NO_LIST => rule_only
    ReleaseGrant = "RELEASE_GRANT", Read, Process, Grant(r.grant), NO_LIST => rule_only
    ReportFailedWrite = "REPORT_FAILED_WRITE", Change, Process, Grant(r.grant), NO_LIST => rule_only
    RenewRead = "RENEW_READ", Renewal, Process, Cluster, NO_LIST => rule_only
    // The keys protect only data that does not exist yet, and its commit is authorized separately.
    IssueSegmentKeys = "ISSUE_SEGMENT_KEYS", Read, User, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::ListBucket, Target::Status(Bytes::new())),
        native: access::reader_or_writer(&r.bucket),
    }

    // The handler applies the declaration of the operation inside.
    Authorize = "AUTHORIZE", SelfCheckedRead, Data,
        super::wrapped(r).map_or(Cluster, |op| super::classify(&op).1), NO_LIST => rule_only
    CommitKey = "COMMIT_KEY", Change, Data, key(&r.bucket, &r.key), NO_LIST => {
        s3: Purpose::of(r)?.s3_actions(r)?,
        native: Purpose::of(r)?.required_access(r),
    }
    // A rewrite discards the old data even in a versioned bucket, so it counts as a read, a write and a delete.
    RewriteKey = "REWRITE_KEY", Change, User, key(&r.bucket, &r.key), NO_LIST => {
        s3: needs::bucket(&r.bucket)?
            .veto(A::GetObject, needs::key(&r.key))
            .veto(A::PutObject, needs::key(&r.key))
            .veto(A::DeleteObject, needs::key(&r.key))
            .veto(A::DeleteObjectVersion, needs::key(&r.key)),
        native: Ok([
            access::key(&r.bucket, &r.key, Right::Read, Access(READ))?,
            access::key(&r.bucket, &r.key, Right::Write, Access(WRITE))?,
            access::key(&r.bucket, &r.key, Right::Delete, Access(WRITE))?,
        ].concat()),
    }
    LookupKey = "LOOKUP_KEY", SelfCheckedRead, Data, key(&r.bucket, &r.key), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant_version([A::GetObject, A::GetObjectVersion], &r.key, &r.version),
        native: access::version(&r.bucket, &r.key, &r.version, Right::Read, Access(READ)),
    }
    StatKeys = "STAT_KEYS", SelfCheckedRead, Data, bucket(&r.bucket), (r.keys.len(), STAT_KEYS_MAX, "keys") => {
        s3: Needs {
            grants: r.keys.iter().map(|name| (A::ListBucket, listing(name, &Bytes::new()))).collect(),
            ..needs::bucket(&r.bucket)?
        },
        native: access::root(&r.bucket, Right::List, StatAll(r.keys.clone())),
    }
    ListKeys = "LIST_KEYS", SelfCheckedRead, Data, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::ListBucket, listing(&r.prefix, &r.delimiter)),
        native: access::in_bucket(&r.bucket, Right::List, r.prefix.clone(), ListPrefix),
    }
    ListVersions = "LIST_KEY_VERSIONS", SelfCheckedRead, Data, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::ListBucketVersions, listing(&r.prefix, &r.delimiter)),
        native: access::in_bucket(&r.bucket, Right::List, r.prefix.clone(), ListPrefix),
    }
    SetTags = "PUT_OBJECT_TAGGING", Change, Data, key(&r.bucket, &r.key), NO_LIST => {
        s3: {
            let actions = match r.tags.is_empty() {
                true => [A::DeleteObjectTagging, A::DeleteObjectVersionTagging],
                false => [A::PutObjectTagging, A::PutObjectVersionTagging],
            };
            let tags = r.tags.clone().into_iter().collect();
            Needs { tags, ..needs::bucket(&r.bucket)? }.grant_version(actions, &r.key, &r.version)
        },
        native: access::version(&r.bucket, &r.key, &r.version, Right::Write, Access(WRITE)),
    }
    SetLock = "PUT_OBJECT_LOCK", Change, Data, key(&r.bucket, &r.key), NO_LIST => {
        s3: {
            let version = || Target::Key(r.key.clone(), r.version.clone());
            let sets_hold = r.lock.as_ref().is_some_and(|lock| lock.held.is_some());
            needs::bucket(&r.bucket)?
                .grant_if(r.retention, A::PutObjectRetention, version)
                .grant_if(sets_hold || !r.retention, A::PutObjectLegalHold, version)
                .grant_if(r.bypass_governance, A::BypassGovernanceRetention, version)
        },
        native: access::version(&r.bucket, &r.key, &r.version, Right::Write, Access(WRITE)),
    }
    SetS3Acl = "PUT_OBJECT_ACL", Change, Data, key(&r.bucket, &r.key), NO_LIST => {
        s3: needs::bucket(&r.bucket)?
            .veto_if(needs::is_public(r.acl.as_ref()), A::PutObjectAcl, || Target::PublicAcl)
            .grant_version([A::PutObjectAcl, A::PutObjectVersionAcl], &r.key, &r.version),
        native: access::version(&r.bucket, &r.key, &r.version, Right::WriteAcl, Share),
    }
    DeleteKey = "DELETE_KEY", Change, Data, key(&r.bucket, &r.key), NO_LIST => {
        s3: Needs { grants: needs::delete(&r.key, &r.version, r.bypass_governance), ..needs::bucket(&r.bucket)? },
        native: access::version(&r.bucket, &r.key, &r.version, Right::Delete, Unlink),
    }
    // The command checks the permissions of each key.
    DeleteKeys = "DELETE_KEYS", Change, Data, bucket(&r.bucket), (r.keys.len(), DELETE_KEYS_MAX, "keys") => {
        s3: {
            let version = |index: usize| r.versions.get(index).map_or("", String::as_str);
            let items = r.keys.iter().enumerate().map(|(i, name)| needs::delete(name, version(i), r.bypass_governance));
            Needs { items: items.collect(), ..needs::bucket(&r.bucket)? }
        },
        native: access::root(&r.bucket, Right::Read, Stat),
    }

    InitiateUpload = "INITIATE_MULTIPART_UPLOAD", Change, Data, key(&r.bucket, &r.key), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.put(&r.key, r.meta.as_ref()),
        native: access::key(&r.bucket, &r.key, Right::Create, Create { replace: true }),
    }
    CommitPart = "COMMIT_MULTIPART_UPLOAD_PARTKEY", Change, Data, key(&r.bucket, &r.key), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.put(&r.key, None),
        native: access::key(&r.bucket, &r.key, Right::Write, Create { replace: false }),
    }
    ListParts = "LIST_MULTIPART_UPLOAD_PARTS", Read, Data, key(&r.bucket, &r.key), NO_LIST => {
        // A request that can return no part reads only the settings with which parts are written.
        s3: match r.after_part >= PART_NUMBER_MAX {
            true => needs::bucket(&r.bucket)?.put(&r.key, None),
            false => needs::bucket(&r.bucket)?.grant(A::ListMultipartUploadParts, upload(&r.key, &r.upload)),
        },
        native: access::key(&r.bucket, &r.key, Right::Write, Create { replace: false }),
    }
    ListUploads = "LIST_MULTIPART_UPLOADS", SelfCheckedRead, Data, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::ListBucketMultipartUploads, listing(&r.prefix, &r.delimiter)),
        native: access::root(&r.bucket, Right::List, Access(EXECUTE)),
    }
    CompleteUpload = "COMPLETE_MULTIPART_UPLOAD", Change, Data, key(&r.bucket, &r.key), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.put(&r.key, None),
        native: access::key(&r.bucket, &r.key, Right::Write, Create { replace: true }),
    }
    AbortUpload = "ABORT_MULTIPART_UPLOAD", Change, Data, key(&r.bucket, &r.key), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::AbortMultipartUpload, upload(&r.key, &r.upload)),
        native: access::key(&r.bucket, &r.key, Right::Write, Create { replace: false }),
    }
}
