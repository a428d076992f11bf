//! The operations on files and directories.

use bytes::Bytes;
use ozone_common::acl::Right;
use ozone_common::limits::DELETE_KEYS_MAX;
use ozone_iam::Action as A;
use ozone_proto::om::v1::OpenMode;

use super::Resource::Cluster;
use super::resource::{bucket, key};
use super::{ITEMS_MAX, NO_LIST};
use crate::core::access::{EXECUTE, READ, WRITE};
use crate::core::command::Operation::{
    Access, ChangeStorage, Create, Delete, List, MakeDirectory, Own, ReadInline, ReadTree, Stat,
};
use crate::prepare::access;
use crate::prepare::needs::{self, Target, snapshot_listing, without_slash};

/// LIMIT: results in one `PollWriteStreams`.
const STREAM_RESULTS_MAX: usize = 64;

declare! { |r|
    CreateDirectory = "CREATE_DIRECTORY", Change, User, key(&r.bucket, &r.path), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.put(&Bytes::from([&without_slash(&r.path)[..], b"/"].concat()), None),
        native: access::create(&r.bucket, &r.path, MakeDirectory, r.attributes.as_ref()),
    }
    UpdateDirectory = "UPDATE_DIRECTORY", Change, User, key(&r.bucket, &r.path), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.administer(),
        native: access::owned_content(&r.bucket),
    }
    // As in S3, a rename reads and deletes its source.
    RenameKey = "RENAME_KEY", Change, Data, key(&r.bucket, &r.from), NO_LIST => {
        s3: needs::bucket(&r.bucket)?
            .grant(A::GetObject, Target::Tree(r.from.clone()))
            .grant(A::DeleteObject, Target::Tree(r.from.clone()))
            .grant(A::PutObject, Target::MovedTree(r.from.clone(), r.to.clone())),
        native: access::rename(r),
    }
    DeletePath = "DELETE_PATH", Change, Data, key(&r.bucket, &r.path), NO_LIST => {
        s3: {
            let target = if r.recursive { Target::Tree(r.path.clone()) } else { Target::Entry(r.path.clone()) };
            needs::bucket(&r.bucket)?.grant(A::DeleteObject, target)
        },
        native: access::key(&r.bucket, &r.path, Right::Delete, Delete),
    }
    GetStatus = "GET_FILE_STATUS", SelfCheckedRead, User, key(&r.bucket, &r.path), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::ListBucket, Target::Status(r.path.clone())),
        native: access::key(&r.bucket, &r.path, Right::Read, Stat),
    }
    // The handler checks it as a `GetStatus`, once the inode ID has identified the entry.
    LookupInode = "LOOKUP_INODE", SelfCheckedRead, User, Cluster, NO_LIST => rule_only
    ListStatus = "LIST_STATUS", SelfCheckedRead, User, key(&r.bucket, &r.path), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::ListBucket, Target::Children(r.path.clone())),
        native: access::key(&r.bucket, &r.path, Right::Read, List),
    }
    ListEntries = "LIST_STATUS", SelfCheckedRead, User, key(&r.bucket, &r.path), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::ListBucket, Target::Children(r.path.clone())),
        native: access::key(&r.bucket, &r.path, Right::Read, List),
    }
    GetContentSummary = "GET_CONTENT_SUMMARY", SelfCheckedRead, User, key(&r.bucket, &r.path), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::ListBucket, Target::Children(r.path.clone())),
        native: access::key(&r.bucket, &r.path, Right::Read, ReadTree(READ | EXECUTE)),
    }
    SetAttributes = "SET_ATTRIBUTES", Change, User, key(&r.bucket, &r.path),
        (r.extended.len() + r.removed.len() + r.if_extended.len() + r.if_absent.len(), ITEMS_MAX, "attributes") => {
        s3: needs::set_attributes(r)?,
        native: access::set_attributes(r),
    }

    SetStorage = "SET_STORAGE", Change, User, key(&r.bucket, &r.path), NO_LIST => {
        s3: match r.path.is_empty() {
            true => needs::bucket(&r.bucket)?.administer(),
            false => needs::bucket(&r.bucket)?.grant(A::PutObject, Target::Entry(r.path.clone())),
        },
        native: access::key(&r.bucket, &r.path, Right::Write, ChangeStorage),
    }
    ConcatFiles = "CONCAT_FILES", Change, User, key(&r.bucket, &r.target),
        (r.sources.len(), DELETE_KEYS_MAX, "sources") => {
        s3: r.sources.iter().fold(needs::bucket(&r.bucket)?.put(&r.target, None), |all, source| {
            all.grant(A::GetObject, needs::key(&source.path)).grant(A::DeleteObject, needs::key(&source.path))
        }),
        native: access::concat(r),
    }
    // The response to an append contains the file's state and its inline bytes, so an append is also a read.
    OpenFile = "OPEN_FILE", Change, User, key(&r.bucket, &r.path), NO_LIST => {
        s3: needs::bucket(&r.bucket)?
            .put(&r.path, needs::opened_meta(r))
            .veto_if(r.path.ends_with(b"/"), A::PutObject, || needs::key(&without_slash(&r.path)))
            .grant_if(r.mode() == OpenMode::Append, A::GetObject, || Target::Entry(r.path.clone())),
        native: if r.mode() == OpenMode::Append {
            let write = access::key(&r.bucket, &r.path, Right::Write, Access(WRITE))?;
            Ok([write, access::key(&r.bucket, &r.path, Right::Read, ReadInline)?].concat())
        } else {
            let replace = r.mode() == OpenMode::Overwrite;
            access::create(&r.bucket, &r.path, Create { replace }, r.attributes.as_ref())
        },
    }
    // The next three commands check the file's own permissions, once the lease has identified the file.
    SyncFile = "SYNC_FILE", Change, User, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::PutObject, Target::Lease(r.lease)),
        native: access::root(&r.bucket, Right::Write, Stat),
    }
    ResumeFile = "RESUME_FILE", Change, User, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::PutObject, Target::Lease(r.lease)),
        native: access::root(&r.bucket, Right::Write, Stat),
    }
    SetWriteStream = "SET_WRITE_STREAM", Change, FsGateway, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::PutObject, Target::Lease(r.lease)),
        native: access::root(&r.bucket, Right::Write, Stat),
    }
    GetWriteStream = "GET_WRITE_STREAM", Read, FsGateway, bucket(&r.bucket), NO_LIST => rule_only
    PollWriteStreams = "POLL_WRITE_STREAMS", Probe, FsGateway, Cluster,
        (r.results.len(), STREAM_RESULTS_MAX, "results") => rule_only
    RecoverLease = "RECOVER_LEASE", Change, User, key(&r.bucket, &r.path), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::PutObject, Target::Entry(r.path.clone())),
        native: access::key(&r.bucket, &r.path, Right::Write, Access(WRITE)),
    }
    RenewLease = "RENEW_LEASE", Renewal, Process, Cluster, NO_LIST => rule_only
    // Without a bucket, the handler admits only admins.
    ListOpenFiles = "LIST_OPEN_FILES", Read, User, bucket(&r.bucket), NO_LIST => {
        s3: match r.bucket {
            Some(_) => Some(needs::bucket(&r.bucket)?.grant(A::ListBucketMultipartUploads, snapshot_listing(""))),
            None => None,
        },
        native: if r.bucket.is_some() { access::root(&r.bucket, Right::List, Own) } else { Ok(Vec::new()) },
    }
}
