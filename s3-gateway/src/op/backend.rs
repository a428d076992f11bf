//! The cluster interface that S3 operations use: the client's RPCs, and writers and readers of object data.
//!
//! The interface is a trait so that every operation can also be tested against an in-memory fake.

use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use ozone_client::proto::om::v1 as om;
use ozone_client::read::ReadLease;
use ozone_client::upload::{Cluster, Sink};
use ozone_client::{CallContext, Client, KeyReader, KeyWriter, Written};
use ozone_common::Error;

use crate::minio::health::{self, Service};
use crate::response::ByteStream;

/// Writes the data of one object or part. Dropping the writer before `finish` discards the data.
pub(crate) trait ObjectWriter: Sink + 'static {
    /// Makes all data durable before the deadline of `ctx`, and returns the blocks to commit. Takes a new context
    /// because the writer's original one may have expired while the body was being received.
    fn finish(self, ctx: &CallContext) -> impl Future<Output = Result<Written, Error>> + Send;
}

/// Reads a byte range of one object.
pub(crate) trait ObjectReader: ByteStream + 'static {
    /// Returns the next chunk, which is never empty, or `None` at the end of the range. The context's deadline applies
    /// only until the first chunk arrives.
    fn next(&mut self) -> impl Future<Output = Result<Option<Bytes>, Error>> + Send;
}

macro_rules! backend {
    ($($method:ident($request:ident) -> $response:ty;)*) => {
        /// The cluster as S3 operations see it. Each method corresponds to the `Client` method of the same name.
        pub(crate) trait Backend: Cluster + 'static {
            /// The writer of one object or part.
            type Writer: ObjectWriter;
            /// The reader of a byte range of one object.
            type Reader: ObjectReader;
            $(
                #[doc = concat!("See `Client::", stringify!($method), "`.")]
                fn $method(
                    &self,
                    ctx: &CallContext,
                    request: om::$request,
                ) -> impl Future<Output = Result<$response, Error>> + Send;
            )*
            /// See `Client::await_placement`.
            fn await_placement(
                &self,
                _ctx: &CallContext,
                _bucket: &om::BucketInfo,
                _size_hint: Option<u64>,
            ) -> impl Future<Output = Result<(), Error>> + Send {
                std::future::ready(Ok(()))
            }
            /// Returns what the cluster can do with data.
            fn service(&self, _ctx: &CallContext) -> impl Future<Output = Service> + Send {
                std::future::ready(Service { can_read: true, can_write: true })
            }
            /// See `Client::stored_writer`.
            fn writer(
                &self,
                ctx: &CallContext,
                bucket: &om::BucketInfo,
                size_hint: Option<u64>,
            ) -> Result<Self::Writer, Error>;
            /// See `Client::reader`.
            fn reader(
                &self,
                ctx: &CallContext,
                bucket: &om::BucketAddress,
                found: &om::KeyFound,
                range: Range<u64>,
            ) -> Result<Self::Reader, Error>;
            /// See `Client::lease`. A backend without tokens needs no lease.
            fn lease(&self, _found: &om::KeyFound, _range: Range<u64>) -> Option<Arc<ReadLease>> {
                None
            }
            /// See `Client::leased_reader`. The reader has its own lease. A backend without tokens needs none.
            fn leased_reader(
                &self,
                ctx: &CallContext,
                bucket: &om::BucketAddress,
                found: &om::KeyFound,
                range: Range<u64>,
            ) -> Result<Self::Reader, Error> {
                self.reader(ctx, bucket, found, range)
            }
        }

        impl Backend for Client {
            type Writer = KeyWriter;
            type Reader = KeyReader;
            $(
                fn $method(
                    &self,
                    ctx: &CallContext,
                    request: om::$request,
                ) -> impl Future<Output = Result<$response, Error>> + Send {
                    Client::$method(self, ctx, request)
                }
            )*
            fn await_placement(
                &self,
                ctx: &CallContext,
                bucket: &om::BucketInfo,
                size_hint: Option<u64>,
            ) -> impl Future<Output = Result<(), Error>> + Send {
                Client::await_placement(self, ctx, bucket, size_hint)
            }
            fn service(&self, ctx: &CallContext) -> impl Future<Output = Service> + Send {
                health::service(self, ctx)
            }
            fn writer(
                &self,
                ctx: &CallContext,
                bucket: &om::BucketInfo,
                size_hint: Option<u64>,
            ) -> Result<KeyWriter, Error> {
                Client::stored_writer(self, ctx, bucket, size_hint)
            }
            fn reader(
                &self,
                ctx: &CallContext,
                bucket: &om::BucketAddress,
                found: &om::KeyFound,
                range: Range<u64>,
            ) -> Result<KeyReader, Error> {
                Client::reader(self, ctx, bucket, found, range)
            }
            fn lease(&self, found: &om::KeyFound, range: Range<u64>) -> Option<Arc<ReadLease>> {
                Some(Client::lease(self, found, range))
            }
            fn leased_reader(
                &self,
                ctx: &CallContext,
                bucket: &om::BucketAddress,
                found: &om::KeyFound,
                range: Range<u64>,
            ) -> Result<KeyReader, Error> {
                Client::leased_reader(self, ctx, bucket, found, range.clone(), Client::lease(self, found, range))
            }
        }
    };
}

backend! {
    create_bucket(CreateBucket) -> om::BucketInfo;
    info_bucket(InfoBucket) -> om::BucketInfo;
    list_buckets(ListBuckets) -> om::BucketList;
    update_bucket(UpdateBucket) -> om::BucketInfo;
    delete_bucket(DeleteBucket) -> om::Empty;
    put_setting(PutSetting) -> om::Empty;
    get_setting(GetSetting) -> om::Setting;
    password_login(PasswordLogin) -> om::LoginSession;
    check_access_log(CheckAccessLog) -> om::Empty;
    report_access_log(ReportAccessLog) -> om::Empty;
    apply_mirror(ApplyMirror) -> om::MirrorReply;
    lookup_bucket(LookupBucket) -> om::BucketFound;
    commit_key(CommitKey) -> om::KeyCommitted;
    lookup_key(LookupKey) -> om::KeyFound;
    list_keys(ListKeys) -> om::KeyList;
    list_versions(ListVersions) -> om::VersionList;
    set_tags(SetTags) -> om::KeyCommitted;
    set_lock(SetLock) -> om::KeyCommitted;
    rename_key(RenameKey) -> om::Empty;
    set_s3_acl(SetS3Acl) -> om::KeyCommitted;
    delete_key(DeleteKey) -> om::KeyDeleted;
    delete_path(DeletePath) -> om::PathDeleted;
    delete_keys(DeleteKeys) -> om::DeleteKeysReply;
    initiate_upload(InitiateUpload) -> om::UploadInitiated;
    commit_part(CommitPart) -> om::PartCommitted;
    list_parts(ListParts) -> om::PartList;
    list_uploads(ListUploads) -> om::UploadList;
    complete_upload(CompleteUpload) -> om::KeyCommitted;
    abort_upload(AbortUpload) -> om::Empty;
}

impl ObjectWriter for KeyWriter {
    fn finish(mut self, ctx: &CallContext) -> impl Future<Output = Result<Written, Error>> + Send {
        self.renew(ctx);
        KeyWriter::finish(self)
    }
}

impl ObjectReader for KeyReader {
    fn next(&mut self) -> impl Future<Output = Result<Option<Bytes>, Error>> + Send {
        KeyReader::next(self)
    }
}

impl ByteStream for KeyReader {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Error>> {
        KeyReader::poll_next(self, cx)
    }
    fn remaining(&self) -> u64 {
        KeyReader::remaining(self)
    }
    fn set_window(&mut self, bytes: u64) {
        KeyReader::set_window(self, bytes);
    }
}
