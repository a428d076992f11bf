//! The S3 operations: the request type that they receive, their shared helpers, and the dispatch to their handlers.
//!
//! ```text
//!   put      body ──▶ writer (datanodes) ──▶ verify length and digests ──▶ commit (OM)
//!   get      lookup (OM) ──▶ conditions, range ──▶ reader (datanodes) ──▶ first byte ──▶ response ──▶ rest
//!   copy     lookup ──▶ plan ──▶ reader, hashes and writer, as far as needed ──▶ commit
//!   others   one call to the OM, whose reply becomes response headers or an XML document
//! ```
//! A write is invisible until it is committed, and is committed only after it is verified. If an operation is dropped
//! at any point, such as when the client disconnects, it leaves at most unreferenced blocks, which are freed when their
//! grant ends. A write that would be refused is refused before its body is read ([`ozone_client::upload`]).

mod acl;
#[cfg(test)]
mod admission_test;
mod append;
mod attributes;
mod authorize;
#[cfg(test)]
mod authorize_test;
mod backend;
mod bucket;
mod bucket_cache;
mod bucket_encryption;
#[cfg(test)]
mod bucket_test;
mod class;
#[cfg(test)]
mod condition_key_test;
mod copy;
mod copy_data;
mod cors;
mod delete;
pub mod documents;
#[cfg(test)]
mod encryption_test;
mod error_details;
#[cfg(test)]
pub(crate) mod fake_backend;
#[cfg(test)]
mod fake_streams;
mod get;
#[cfg(test)]
mod hostile_test;
mod lifecycle;
mod list;
mod list_multipart;
#[cfg(test)]
mod list_test;
mod lock;
mod logging;
mod mirror;
mod multipart;
#[cfg(test)]
mod multipart_test;
mod notification;
mod object;
#[cfg(test)]
mod object_test;
mod page;
mod policy;
mod post;
#[cfg(test)]
mod post_test;
mod put;
mod rate_limit;
mod rejected_part;
mod rename;
mod replica;
mod restore;
mod settings;
mod shared;
mod site_rules;
#[cfg(test)]
mod slow_copy_test;
mod tagging;
#[cfg(test)]
mod test_support;
mod version;
mod warehouse;
mod way;
mod website;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use ozone_client::CallContext;
use ozone_client::proto::om::v1::{self as om, BucketAddress, SettingKind};
use ozone_common::Error;
use ozone_common::name::{BucketName, KeyName};
use ozone_common::telemetry::Protocol;
use ozone_iam::Action;
use ozone_s3::checksum::checksum_text;

pub(crate) use self::authorize::Admission;
pub(crate) use self::backend::{Backend, ObjectReader, ObjectWriter};
pub(crate) use self::bucket_cache::{Bucket, BucketCache};
pub(crate) use self::cors::CrossOrigin;
use self::error_details::ErrorDetails;
pub(crate) use self::list::write_owner;
use self::object::Origin;
pub(crate) use self::object::strict_text;
#[cfg(test)]
pub(crate) use self::settings::Settings;
pub(crate) use self::warehouse::CallersBucket;
pub(crate) use self::website::serve_website;
use crate::access;
use crate::auth::{Claim, VerifiedIdentity};
use crate::body::{Algorithm, Body};
use crate::connection::Peer;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::Gateway;
use crate::response::Response;
use crate::route::{Op, Query, Target};
use crate::xml::Writer;

/// A request that has been authenticated and routed.
pub(crate) struct Request {
    /// The caller's identity.
    pub identity: VerifiedIdentity,
    /// The request ID, which is passed to every role that handles the request.
    pub id: Arc<str>,
    /// The requested operation.
    pub op: Op,
    /// The service, bucket or object that the operation applies to.
    pub target: Target,
    /// The query parameters. The router has removed the ones that the operation does not use.
    pub query: Query,
    /// The request headers, with `aws-chunked` removed from `Content-Encoding`.
    pub headers: HeaderMap,
    /// The request body, which has not been read yet.
    pub body: Body,
    /// The client's address and whether the connection uses TLS.
    pub peer: Peer,
    /// The connection on which the request arrived.
    pub connection: ozone_rpc::connections::ConnectionHandle,
    /// The inputs of authorization that are not in the URL or the headers.
    pub extras: access::Extras,
    /// The result of authorization.
    pub admission: Admission,
}

impl Request {
    /// Returns the name of the target bucket.
    ///
    /// # Errors
    /// `InternalError` if the target has no bucket. That would be a bug, because the router matches each operation to
    /// its kind of target.
    pub fn bucket(&self) -> S3Result<&BucketName> {
        self.target.bucket().ok_or_else(|| misrouted(self.op))
    }

    /// Returns the key of the target object.
    ///
    /// # Errors
    /// `InternalError` if the target is not an object. See [`Request::bucket`].
    pub fn key(&self) -> S3Result<&KeyName> {
        match &self.target {
            Target::Object(_, key) => Ok(key),
            Target::Service | Target::Bucket(_) => Err(misrouted(self.op)),
        }
    }

    /// Returns the volume that contains the caller's buckets. Each tenant has its own volume, and so its own bucket
    /// names.
    pub fn volume(&self) -> &Arc<str> {
        &self.identity.account().volume
    }

    /// Returns the target bucket's address for calls to the OM.
    ///
    /// # Errors
    /// The same as [`Request::bucket`].
    pub fn bucket_address(&self) -> S3Result<BucketAddress> {
        let bucket = self.bucket()?.as_str().to_owned();
        Ok(BucketAddress { volume: self.volume().to_string(), bucket })
    }

    /// Returns the `uploadId` query parameter.
    ///
    /// # Errors
    /// `NoSuchUpload` if the parameter is missing, empty or not valid text.
    pub fn upload_id(&self) -> S3Result<String> {
        match self.query.text("uploadId") {
            Ok(Some(upload)) if !upload.is_empty() => Ok(upload.to_owned()),
            _ => Err(S3Code::NoSuchUpload.into()),
        }
    }

    /// Adds the caller's access key to `ctx`, and the origin, groups and policy of her session. The OM's checks and
    /// records need them in every call.
    fn add_credential(&self, ctx: CallContext) -> CallContext {
        let ctx = ctx.with_access_key(self.identity.access_key());
        let Some(claims) = self.identity.session().map(|session| &session.claims) else { return ctx };
        let ctx = ctx.with_origin_key(&claims.access_key);
        ctx.with_session(&claims.groups, Some(&*claims.policy).filter(|policy| !policy.is_empty()))
    }

    /// Returns the context for calls to the cluster on the caller's behalf, with a deadline of `timeout` from now.
    fn call_context(&self, admission: Admission, timeout: Duration) -> CallContext {
        // A request that has not been authorized carries no user, so the cluster rejects its calls.
        let user = (admission != Admission::None).then(|| self.identity.user().clone());
        let ctx = CallContext::new(self.id.clone(), user, timeout).with_protocol(Protocol::S3, self.peer.secure);
        let mut ctx = self.add_credential(ctx);
        if matches!(self.op, Op::CopyObject | Op::UploadPartCopy)
            && let Some(source) = copy_source_name(&self.headers)
        {
            ctx = ctx.with_copy_source(&format!("/{}/{}", self.volume(), String::from_utf8_lossy(&source)));
        }
        let ctx = if self.extras.is_other_site { ctx.with_other_site() } else { ctx };
        let ctx = if self.extras.is_site_worker { ctx.with_site_worker() } else { ctx };
        let ctx = if self.extras.cleans_table { ctx.with_table_cleanup() } else { ctx };
        if admission == Admission::ByS3Rules { ctx.authorized() } else { ctx }
    }
}

/// Returns the IAM action that a request performs on its target.
fn action(request: &Request) -> Action {
    access::action(request.op, request.query.has("versionId"))
}

/// Returns the copy source as it appears in policy conditions, or `None` if the header is missing or invalid.
pub(crate) fn copy_source_name(headers: &HeaderMap) -> Option<Vec<u8>> {
    copy::CopySource::from_header(headers, copy::COPY_SOURCE).ok().map(|source| source.name())
}

fn misrouted(op: Op) -> S3Error {
    Error::internal(format!("{} was routed with the wrong kind of target", op.name())).into()
}

/// The address of an object, together with the context and authorization with which a request accesses it.
pub(crate) struct ObjectRef {
    ctx: CallContext,
    admission: Admission,
    volume: Arc<str>,
    bucket: String,
    key: Bytes,
}

impl ObjectRef {
    fn address(&self) -> BucketAddress {
        BucketAddress { volume: self.volume.to_string(), bucket: self.bucket.clone() }
    }

    /// Returns the commit of this object with `replication`, without data, for the OM to authorize. The OM does
    /// not test `conditions`, but a write with `if_absent` needs no permission to replace an object.
    fn planned_commit(
        &self,
        meta: &om::ObjectMeta,
        conditions: Option<om::Conditions>,
        origin: Origin,
    ) -> om::authorize::Op {
        // The label of an Iceberg table decides which permissions the commit needs.
        let label = meta.headers.iter().filter(|(_, value)| value.starts_with(ozone_iceberg::LABELLED));
        let headers = label.map(|(name, value)| (name.clone(), value.clone())).collect();
        let meta = Some(om::ObjectMeta { replication: meta.replication.clone(), headers, ..Default::default() });
        let bucket = Some(self.address());
        let key = self.key.clone();
        om::authorize::Op::CommitKey(om::CommitKey { bucket, key, meta, conditions, ..origin.to_commit() })
    }
}

const fn checksum_type(composite: bool) -> &'static str {
    if composite { "COMPOSITE" } else { "FULL_OBJECT" }
}

/// Writes a checksum element. `with_type` adds the `ChecksumType` element, which objects have but parts do not.
fn write_checksum(out: &mut Writer, checksum: Option<&om::Checksum>, with_type: bool) {
    let Some(checksum) = checksum else { return };
    let Some(algorithm) = Algorithm::from_number(checksum.algorithm) else { return };
    out.value(algorithm.element(), checksum_text(checksum));
    if with_type {
        out.value("ChecksumType", checksum_type(checksum.composite));
    }
}

/// Authorizes a request and runs its operation. A POST form names its signer in the body, so it reports the signer in
/// `form_claim`, even if it fails.
///
/// # Errors
/// The error to return to the client.
pub(crate) async fn serve<B: Backend>(
    gateway: &Arc<Gateway<B>>,
    request: Request,
    form_claim: &mut Claim,
) -> S3Result<Response> {
    let details = ErrorDetails::of(&request);
    let is_replica_write = replica::is_requested(&request);
    // The future of all operations is large. Unboxed, each caller would copy it on the stack, which an unoptimized
    // build overflows.
    let response = boxed(|| dispatch(gateway, request, form_claim)).await.map_err(|error| details.add_to(error))?;
    Ok(replica::announce(response, is_replica_write))
}

/// Creates a future in a frame of its own. Unoptimized code reserves stack for every future that a function creates.
pub(crate) fn boxed<F: Future>(create: impl FnOnce() -> F) -> std::pin::Pin<Box<F>> {
    Box::pin(create())
}

async fn dispatch<B: Backend>(
    gateway: &Arc<Gateway<B>>,
    mut request: Request,
    form_claim: &mut Claim,
) -> S3Result<Response> {
    gateway.access.admit_request(&request).await?;
    gateway.shared.require_tls_for_customer_keys(&request)?;
    if request.headers.contains_key(ozone_s3::replica::VOLUME) {
        Box::pin(gateway.access.admit_source(&mut request)).await?;
    }
    gateway.shared.check_expected_owners(&request).await?;
    let authorized = gateway.access.authorize(&mut request).await;
    // The answer is prepared now, because the operation takes the request.
    let on_way = match request.admission {
        authorize::Admission::ByS3Rules => None,
        _ => gateway.access.answer_on_way(&request).await,
    };
    let served = match authorized {
        Ok(()) => run_operation(gateway, request, form_claim).await,
        Err(error) => Err(error),
    };
    match on_way {
        Some(answer) if served.as_ref().is_err_and(|error| error.code.status() == http::StatusCode::FORBIDDEN) => {
            answer
        }
        _ => served,
    }
}

/// Runs the operation of a request that has passed `authorize`.
async fn run_operation<B: Backend>(
    gateway: &Arc<Gateway<B>>,
    mut request: Request,
    form_claim: &mut Claim,
) -> S3Result<Response> {
    if replica::is_requested(&request) {
        Box::pin(gateway.access.authorize_replica_write(&mut request)).await?;
    }
    if request.headers.contains_key(ozone_s3::replica::OTHER_SITE) {
        Box::pin(gateway.access.authorize_other_site(&mut request)).await?;
    }
    match request.op {
        Op::GetObject => boxed(|| gateway.objects.get_object(request)).await,
        Op::HeadObject => boxed(|| gateway.objects.head_object(request)).await,
        Op::PutObject => boxed(|| gateway.objects.put_object(request, Origin::Put)).await,
        Op::PostObject => boxed(|| gateway.objects.post_object(request, form_claim)).await,
        Op::DeleteObject => boxed(|| gateway.objects.delete_object(request)).await,
        Op::DeleteObjects => boxed(|| gateway.objects.delete_objects(request)).await,
        Op::CopyObject => boxed(|| gateway.objects.clone().copy_object(request)).await,
        Op::RenameObject => boxed(|| gateway.objects.rename_object(request)).await,
        Op::ListObjects => boxed(|| gateway.buckets.list_objects(request)).await,
        Op::ListObjectsV2 => boxed(|| gateway.buckets.list_objects_v2(request)).await,
        Op::ListObjectVersions => boxed(|| gateway.metadata.list_object_versions(request)).await,
        Op::GetObjectAttributes => boxed(|| gateway.metadata.get_object_attributes(request)).await,
        Op::CreateMultipartUpload => boxed(|| gateway.objects.create_multipart_upload(request)).await,
        Op::UploadPart => boxed(|| gateway.objects.upload_part(request)).await,
        Op::UploadPartCopy => boxed(|| gateway.objects.clone().upload_part_copy(request)).await,
        Op::CompleteMultipartUpload => boxed(|| gateway.objects.complete_multipart_upload(request)).await,
        Op::AbortMultipartUpload => boxed(|| gateway.objects.abort_multipart_upload(request)).await,
        Op::ListParts => boxed(|| gateway.buckets.list_parts(request)).await,
        Op::ListMultipartUploads => boxed(|| gateway.buckets.list_multipart_uploads(request)).await,
        Op::ListBuckets => boxed(|| gateway.buckets.list_buckets(request)).await,
        Op::CreateBucket => boxed(|| gateway.buckets.create_bucket(request)).await,
        Op::HeadBucket => boxed(|| gateway.buckets.head_bucket(request)).await,
        Op::DeleteBucket => boxed(|| gateway.buckets.delete_bucket(request)).await,
        Op::GetBucketLocation => boxed(|| gateway.buckets.get_bucket_location(request)).await,
        Op::GetBucketVersioning => boxed(|| gateway.metadata.get_bucket_versioning(request)).await,
        Op::PutBucketVersioning => boxed(|| gateway.metadata.put_bucket_versioning(request)).await,
        Op::GetBucketEncryption => boxed(|| gateway.buckets.get_bucket_encryption(request)).await,
        Op::PutBucketEncryption => boxed(|| gateway.buckets.put_bucket_encryption(request)).await,
        Op::DeleteBucketEncryption => boxed(|| gateway.shared.delete_setting(request, SettingKind::Encryption)).await,
        Op::GetBucketCors => boxed(|| gateway.buckets.get_bucket_cors(request)).await,
        Op::PutBucketCors => boxed(|| gateway.buckets.put_bucket_cors(request)).await,
        Op::DeleteBucketCors => boxed(|| gateway.shared.delete_setting(request, SettingKind::Cors)).await,
        Op::GetBucketLifecycleConfiguration => boxed(|| gateway.buckets.get_bucket_lifecycle(request)).await,
        Op::PutBucketLifecycleConfiguration => boxed(|| gateway.buckets.put_bucket_lifecycle(request)).await,
        Op::DeleteBucketLifecycle => boxed(|| gateway.shared.delete_setting(request, SettingKind::Lifecycle)).await,
        Op::GetBucketLogging => boxed(|| gateway.logs.get_bucket_logging(request)).await,
        Op::PutBucketLogging => boxed(|| gateway.logs.put_bucket_logging(request)).await,
        Op::GetBucketWebsite => boxed(|| gateway.buckets.get_bucket_website(request)).await,
        Op::PutBucketWebsite => boxed(|| gateway.buckets.put_bucket_website(request)).await,
        Op::DeleteBucketWebsite => boxed(|| gateway.shared.delete_setting(request, SettingKind::Website)).await,
        Op::GetBucketAcl => boxed(|| gateway.permissions.get_bucket_acl(request)).await,
        Op::PutBucketAcl => boxed(|| gateway.permissions.put_bucket_acl(request)).await,
        Op::GetBucketPolicy => boxed(|| gateway.permissions.get_bucket_policy(request)).await,
        Op::PutBucketPolicy => boxed(|| gateway.permissions.put_bucket_policy(request)).await,
        Op::DeleteBucketPolicy => boxed(|| gateway.shared.delete_setting(request, SettingKind::Policy)).await,
        Op::GetBucketPolicyStatus => boxed(|| gateway.permissions.get_bucket_policy_status(request)).await,
        Op::GetPublicAccessBlock => boxed(|| gateway.permissions.get_public_access_block(request)).await,
        Op::PutPublicAccessBlock => boxed(|| gateway.permissions.put_public_access_block(request)).await,
        Op::DeletePublicAccessBlock => boxed(|| gateway.permissions.delete_public_access_block(request)).await,
        Op::GetBucketOwnershipControls => boxed(|| gateway.permissions.get_bucket_ownership_controls(request)).await,
        Op::PutBucketOwnershipControls => boxed(|| gateway.permissions.put_bucket_ownership_controls(request)).await,
        Op::DeleteBucketOwnershipControls => {
            boxed(|| gateway.permissions.delete_bucket_ownership_controls(request)).await
        }
        Op::GetBucketReplication => boxed(|| gateway.buckets.get_bucket_replication(request)).await,
        Op::PutBucketReplication => boxed(|| gateway.buckets.put_bucket_replication(request)).await,
        Op::DeleteBucketReplication => boxed(|| gateway.shared.delete_setting(request, SettingKind::SiteRules)).await,
        Op::ApplyMirror => boxed(|| gateway.sites.apply_mirror(request)).await,
        Op::GetBucketRequestPayment | Op::GetBucketAccelerateConfiguration => {
            gateway.shared.get_unsupported_setting(request).await
        }
        Op::GetObjectLockConfiguration => boxed(|| gateway.metadata.get_object_lock_configuration(request)).await,
        Op::PutObjectLockConfiguration => boxed(|| gateway.metadata.put_object_lock_configuration(request)).await,
        Op::GetObjectRetention => boxed(|| gateway.metadata.get_object_retention(request)).await,
        Op::PutObjectRetention => boxed(|| gateway.metadata.put_object_retention(request)).await,
        Op::GetObjectLegalHold => boxed(|| gateway.metadata.get_object_legal_hold(request)).await,
        Op::PutObjectLegalHold => boxed(|| gateway.metadata.put_object_legal_hold(request)).await,
        Op::GetBucketNotificationConfiguration => boxed(|| gateway.buckets.get_bucket_notification(request)).await,
        Op::PutBucketNotificationConfiguration => boxed(|| gateway.buckets.put_bucket_notification(request)).await,
        Op::GetObjectAcl => boxed(|| gateway.permissions.get_object_acl(request)).await,
        Op::PutObjectAcl => boxed(|| gateway.permissions.put_object_acl(request)).await,
        Op::GetObjectTagging => boxed(|| gateway.metadata.get_object_tagging(request)).await,
        Op::PutObjectTagging => boxed(|| gateway.metadata.put_object_tagging(request)).await,
        Op::DeleteObjectTagging => boxed(|| gateway.metadata.delete_object_tagging(request)).await,
        Op::GetBucketTagging => boxed(|| gateway.metadata.get_bucket_tagging(request)).await,
        Op::PutBucketTagging => boxed(|| gateway.metadata.put_bucket_tagging(request)).await,
        Op::DeleteBucketTagging => boxed(|| gateway.metadata.delete_bucket_tagging(request)).await,
    }
}
