//! The operations: what each gets, and which function serves it.
//!
//! ```text
//!   put      body ──▶ writer (datanodes) ──▶ the body's end: all its claims hold ──▶ commit (OM)
//!   get      look-up (OM) ──▶ conditions, range ──▶ reader (datanodes) ──▶ first byte ──▶ answer ──▶ the rest
//!   copy     look-up ──▶ reader ──▶ hashes, writer ──▶ commit
//!   others   one call to the OM, and its answer as headers or a document
//! ```
//! Nothing is visible before its commit, and nothing is committed that was not verified. Dropping an operation at any point, as when a
//! client goes away, leaves at most blocks that belong to nothing and go back with their grant.

mod acl;
mod admit;
#[cfg(test)]
mod admit_test;
mod append;
mod attributes;
mod backend;
mod bucket;
mod bucket_cache;
mod bucket_encryption;
#[cfg(test)]
mod bucket_test;
mod class;
mod copy;
mod cors;
mod delete;
#[cfg(test)]
mod encryption_test;
#[cfg(test)]
pub(crate) mod fake_backend;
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
mod rename;
mod settings;
mod tagging;
#[cfg(test)]
mod test_support;
mod version;
mod website;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use ozone_client::CallContext;
use ozone_client::memory::Reservation;
use ozone_client::proto::om::v1::{self as om, BucketAddress, SettingKind};
use ozone_common::Error;
use ozone_common::name::{BucketName, KeyName, S3_VOLUME};
use ozone_iam::Action;

pub(crate) use self::admit::Admission;
pub(crate) use self::backend::{Backend, ObjectReader, ObjectWriter};
pub(crate) use self::bucket_cache::{Bucket, BucketCache};
pub(crate) use self::cors::CrossOrigin;
pub(crate) use self::list::write_owner;
use self::object::Origin;
pub(crate) use self::object::required_text;
#[cfg(test)]
pub(crate) use self::settings::Settings;
pub(crate) use self::website::browse;
use crate::access;
use crate::auth::Verified;
use crate::body::{Algorithm, Body};
use crate::connection::Peer;
use crate::encryption::brings_key;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::Gateway;
use crate::response::Response;
use crate::route::{Op, Query, Target};
use crate::xml::Writer;

/// A request that has passed the gate and the router.
pub(crate) struct Request {
    /// Who asks.
    pub identity: Verified,
    /// Its id, from here to the disks.
    pub id: Arc<str>,
    /// What is asked for.
    pub op: Op,
    /// On what.
    pub target: Target,
    /// The parameters, among them only such as the operation takes.
    pub query: Query,
    /// The headers; `aws-chunked` is gone from `Content-Encoding`.
    pub headers: HeaderMap,
    /// The body, which nobody has read yet.
    pub body: Body,
    /// Over which connection it came.
    pub peer: Peer,
    /// Tags that its body sets, where that was read.
    pub tags: Option<HashMap<String, String>>,
    /// Whether it may go on.
    pub admission: Admission,
}

impl Request {
    /// The bucket.
    ///
    /// # Errors
    /// `InternalError` where there is none: the router gives operations only what the table says they are about.
    pub fn bucket(&self) -> S3Result<&BucketName> {
        self.target.bucket().ok_or_else(|| misrouted(self.op))
    }

    /// The key.
    ///
    /// # Errors
    /// As [`Request::bucket`].
    pub fn key(&self) -> S3Result<&KeyName> {
        match &self.target {
            Target::Object(_, key) => Ok(key),
            Target::Service | Target::Bucket(_) => Err(misrouted(self.op)),
        }
    }

    /// The volume of the user's buckets: a name is another bucket for users of another tenant.
    pub fn volume(&self) -> &Arc<str> {
        &self.identity.account().volume
    }

    /// The bucket as the OM is asked for it.
    ///
    /// # Errors
    /// As [`Request::bucket`].
    pub fn bucket_address(&self) -> S3Result<BucketAddress> {
        let bucket = self.bucket()?.as_str().to_owned();
        Ok(BucketAddress { volume: self.volume().to_string(), bucket })
    }

    /// The multipart upload that the query names.
    ///
    /// # Errors
    /// `NoSuchUpload` where it names none that could be.
    pub fn upload(&self) -> S3Result<String> {
        match self.query.text("uploadId") {
            Ok(Some(upload)) if !upload.is_empty() => Ok(upload.to_owned()),
            _ => Err(S3Code::NoSuchUpload.into()),
        }
    }

    /// For calls into the cluster on the user's behalf, which end in `timeout`.
    fn context_by(&self, admission: Admission, timeout: Duration) -> CallContext {
        // Who was not judged acts for nobody, and the cluster refuses that.
        let user = (admission != Admission::None).then(|| self.identity.user().clone());
        let ctx = CallContext::new(self.id.clone(), user, timeout);
        if admission == Admission::ByRules { ctx.judged() } else { ctx }
    }
}

/// The action that a request is, on what it names.
fn action(request: &Request) -> Action {
    access::action(request.op, request.query.has("versionId"))
}

/// The source of a copy as policies name it; `None` where there is none that could be.
pub(crate) fn copy_source_name(headers: &HeaderMap) -> Option<Vec<u8>> {
    copy::CopySource::read(headers, copy::COPY_SOURCE).ok().map(|source| source.name())
}

fn misrouted(op: Op) -> S3Error {
    Error::internal(format!("the router gave {} a target of another kind", op.name())).into()
}

/// An object, and on whose behalf it is used.
pub(crate) struct Place {
    ctx: CallContext,
    admission: Admission,
    volume: Arc<str>,
    bucket: String,
    key: Bytes,
}

impl Place {
    fn address(&self) -> BucketAddress {
        BucketAddress { volume: self.volume.to_string(), bucket: self.bucket.clone() }
    }
}

impl<B: Backend> Gateway<B> {
    /// How long an operation may take, not counting the transfer of its body.
    fn timeout(&self) -> Duration {
        self.config.request_timeout.duration()
    }

    fn ctx(&self, request: &Request) -> CallContext {
        request.context_by(request.admission, self.timeout())
    }

    fn place(&self, request: &Request) -> S3Result<Place> {
        let (bucket, key) = (request.bucket()?.as_str().to_owned(), request.key()?.to_shared());
        let volume = request.volume().clone();
        Ok(Place { ctx: self.ctx(request), admission: request.admission, volume, bucket, key })
    }

    /// An object that a request speaks of besides its target; who may use it is judged when it is looked up.
    fn place_beside(&self, request: &Request, bucket: &str, key: Bytes) -> Place {
        let ctx = request.context_by(Admission::None, self.timeout());
        let volume = request.volume().clone();
        Place { ctx, admission: Admission::None, volume, bucket: bucket.to_owned(), key }
    }

    /// A bucket with its settings; may be a second old.
    ///
    /// # Errors
    /// `NoSuchBucket`; those of a cluster that does not answer.
    async fn bucket(&self, request: &Request, name: &str) -> S3Result<Arc<Bucket>> {
        let (ctx, volume) = (request.context_by(Admission::None, self.timeout()), request.volume());
        let ask = |known| self.ask_for_bucket(&ctx, volume, name, known);
        Ok(match request.identity.user().is_empty() {
            true => self.buckets.get_for_stranger(name, ask).await?,
            false => self.buckets.get(volume, name, ask).await?,
        })
    }

    /// The request's bucket as it is now.
    async fn fresh_bucket(&self, request: &Request) -> S3Result<Arc<Bucket>> {
        let name = request.bucket()?.as_str();
        self.buckets.forget(request.volume(), name);
        self.bucket(request, name).await
    }

    /// A bucket for a request whose signature was not verified.
    async fn find_bucket_for_stranger(&self, ctx: &CallContext, bucket: &BucketName) -> S3Result<Arc<Bucket>> {
        let name = bucket.as_str();
        Ok(self.buckets.get_for_stranger(name, |known| self.ask_for_bucket(ctx, S3_VOLUME, name, known)).await?)
    }

    async fn ask_for_bucket(
        &self,
        ctx: &CallContext,
        volume: &str,
        bucket: &str,
        known_settings: u64,
    ) -> Result<om::BucketFound, Error> {
        let address = BucketAddress { volume: volume.to_owned(), bucket: bucket.to_owned() };
        self.client.lookup_bucket(ctx, om::LookupBucket { address: Some(address), known_settings }).await
    }

    /// Refuses a key of the client's that others could have read on its way (S3 User Guide, "Using server-side encryption with customer-provided keys").
    /// Whoever is on this host sends nothing past them.
    fn check_keys_are_secret(&self, request: &Request) -> S3Result<()> {
        let Peer { client, secure } = request.peer;
        if secure || self.config.plain_customer_keys || client.to_canonical().is_loopback() {
            return Ok(());
        }
        match brings_key(&request.headers) {
            true => Err(S3Error::new(
                S3Code::InvalidRequest,
                "requests that bring a key for encryption must be made over a secure connection",
            )),
            false => Ok(()),
        }
    }

    /// Refuses where a bucket is not the one that the client takes it for (S3 User Guide, "Verifying bucket ownership").
    async fn check_owners(&self, request: &Request) -> S3Result<()> {
        let check = async |bucket: &str, expected: &HeaderValue| match self.bucket(request, bucket).await? {
            known if known.owner.as_bytes() == expected.as_bytes() => Ok(()),
            _ => Err(S3Error::from(S3Code::AccessDenied)),
        };
        if request.op != Op::CreateBucket
            && let Some(expected) = request.headers.get("x-amz-expected-bucket-owner")
            && let Ok(bucket) = request.bucket()
        {
            check(bucket.as_str(), expected).await?;
        }
        if let Some(expected) = request.headers.get("x-amz-source-expected-bucket-owner")
            && matches!(request.op, Op::CopyObject | Op::UploadPartCopy)
        {
            check(&copy::CopySource::read(&request.headers, copy::COPY_SOURCE)?.bucket, expected).await?;
        }
        Ok(())
    }

    /// The document that a request brings, of at most `max` bytes, and the memory it takes. Deadlines of calls on its behalf begin behind
    /// this: the client's speed is not theirs.
    ///
    /// # Errors
    /// `SlowDown` where others have the memory, and those of [`Body::collect`].
    async fn document(&self, request: &mut Request, max: usize) -> S3Result<(Bytes, Reservation)> {
        let bytes = request.body.length().unwrap_or(u64::MAX).min(max as u64);
        let reservation = self.memory.reserve(bytes).await?;
        Ok((request.body.collect(max).await?, reservation))
    }

    /// Memory for a window of a write of `length` bytes.
    async fn reserve_write(&self, length: u64) -> S3Result<Reservation> {
        Ok(self.memory.reserve(length.min(self.write_window())).await?)
    }

    /// Memory for a copy: taken at once, since two that each hold half of what they need would wait for each other.
    async fn reserve_copy(&self, length: u64) -> S3Result<Reservation> {
        Ok(self.memory.reserve(length.min(self.read_window()) + length.min(self.write_window())).await?)
    }

    fn read_window(&self) -> u64 {
        let tuning = &self.config.client;
        tuning.read_size.get().saturating_mul(tuning.prefetch as u64)
    }

    /// Chunks of two blocks on their way to the datanodes, and two batches that are hashed.
    fn write_window(&self) -> u64 {
        const CHUNKS: u64 = 8;
        self.config.client.chunk_size.get().saturating_mul(CHUNKS)
    }
}

/// A checksum's value as headers and documents show it: with the count of parts where it is a checksum of checksums.
fn checksum_text(sum: &om::Checksum) -> String {
    let mut text = STANDARD.encode(&sum.value);
    if sum.composite && sum.parts != 0 {
        text.push('-');
        text.push_str(&sum.parts.to_string());
    }
    text
}

const fn checksum_type(composite: bool) -> &'static str {
    if composite { "COMPOSITE" } else { "FULL_OBJECT" }
}

/// Writes the element of a checksum, and that of its type where it is an object's.
fn write_checksum(out: &mut Writer, sum: Option<&om::Checksum>, with_type: bool) {
    let Some(sum) = sum else { return };
    let Some(algorithm) = Algorithm::from_number(sum.algorithm) else { return };
    out.value(algorithm.element(), checksum_text(sum));
    if with_type {
        out.value("ChecksumType", checksum_type(sum.composite));
    }
}

/// Serves a request.
///
/// # Errors
/// What the client is told.
pub(crate) async fn serve<B: Backend>(gateway: &Arc<Gateway<B>>, mut request: Request) -> S3Result<Response> {
    gateway.check_keys_are_secret(&request)?;
    gateway.check_owners(&request).await?;
    gateway.admit(&mut request).await?;
    match request.op {
        Op::GetObject => gateway.get_object(request).await,
        Op::HeadObject => gateway.head_object(request).await,
        Op::PutObject => gateway.put_object(request, Origin::Put).await,
        Op::PostObject => gateway.post_object(request).await,
        Op::DeleteObject => gateway.delete_object(request).await,
        Op::DeleteObjects => gateway.delete_objects(request).await,
        Op::CopyObject => gateway.clone().copy_object(request).await,
        Op::RenameObject => gateway.rename_object(request).await,
        Op::ListObjects => gateway.list_objects(request).await,
        Op::ListObjectsV2 => gateway.list_objects_v2(request).await,
        Op::ListObjectVersions => gateway.list_object_versions(request).await,
        Op::GetObjectAttributes => gateway.get_object_attributes(request).await,
        Op::CreateMultipartUpload => gateway.create_multipart_upload(request).await,
        Op::UploadPart => gateway.upload_part(request).await,
        Op::UploadPartCopy => gateway.clone().upload_part_copy(request).await,
        Op::CompleteMultipartUpload => gateway.clone().complete_multipart_upload(request).await,
        Op::AbortMultipartUpload => gateway.abort_multipart_upload(request).await,
        Op::ListParts => gateway.list_parts(request).await,
        Op::ListMultipartUploads => gateway.list_multipart_uploads(request).await,
        Op::ListBuckets => gateway.list_buckets(request).await,
        Op::CreateBucket => gateway.create_bucket(request).await,
        Op::HeadBucket => gateway.head_bucket(request).await,
        Op::DeleteBucket => gateway.delete_bucket(request).await,
        Op::GetBucketLocation => gateway.get_bucket_location(request).await,
        Op::GetBucketVersioning => gateway.get_bucket_versioning(request).await,
        Op::PutBucketVersioning => gateway.put_bucket_versioning(request).await,
        Op::GetBucketEncryption => gateway.get_bucket_encryption(request).await,
        Op::PutBucketEncryption => gateway.put_bucket_encryption(request).await,
        Op::DeleteBucketEncryption => gateway.delete_setting(request, SettingKind::Encryption).await,
        Op::GetBucketCors => gateway.get_bucket_cors(request).await,
        Op::PutBucketCors => gateway.put_bucket_cors(request).await,
        Op::DeleteBucketCors => gateway.delete_setting(request, SettingKind::Cors).await,
        Op::GetBucketLifecycleConfiguration => gateway.get_bucket_lifecycle(request).await,
        Op::PutBucketLifecycleConfiguration => gateway.put_bucket_lifecycle(request).await,
        Op::DeleteBucketLifecycle => gateway.delete_setting(request, SettingKind::Lifecycle).await,
        Op::GetBucketLogging => gateway.get_bucket_logging(request).await,
        Op::PutBucketLogging => gateway.put_bucket_logging(request).await,
        Op::GetBucketWebsite => gateway.get_bucket_website(request).await,
        Op::PutBucketWebsite => gateway.put_bucket_website(request).await,
        Op::DeleteBucketWebsite => gateway.delete_setting(request, SettingKind::Website).await,
        Op::GetBucketAcl => gateway.get_bucket_acl(request).await,
        Op::PutBucketAcl => gateway.put_bucket_acl(request).await,
        Op::GetBucketPolicy => gateway.get_bucket_policy(request).await,
        Op::PutBucketPolicy => gateway.put_bucket_policy(request).await,
        Op::DeleteBucketPolicy => gateway.delete_setting(request, SettingKind::Policy).await,
        Op::GetBucketPolicyStatus => gateway.get_bucket_policy_status(request).await,
        Op::GetPublicAccessBlock => gateway.get_public_access_block(request).await,
        Op::PutPublicAccessBlock => gateway.put_public_access_block(request).await,
        Op::DeletePublicAccessBlock => gateway.delete_public_access_block(request).await,
        Op::GetBucketOwnershipControls => gateway.get_bucket_ownership_controls(request).await,
        Op::PutBucketOwnershipControls => gateway.put_bucket_ownership_controls(request).await,
        Op::DeleteBucketOwnershipControls => gateway.delete_bucket_ownership_controls(request).await,
        Op::GetBucketRequestPayment | Op::GetBucketAccelerateConfiguration | Op::GetBucketReplication => {
            gateway.bucket_setting(request).await
        }
        Op::GetObjectLockConfiguration => gateway.get_object_lock_configuration(request).await,
        Op::PutObjectLockConfiguration => gateway.put_object_lock_configuration(request).await,
        Op::GetObjectRetention => gateway.get_object_retention(request).await,
        Op::PutObjectRetention => gateway.put_object_retention(request).await,
        Op::GetObjectLegalHold => gateway.get_object_legal_hold(request).await,
        Op::PutObjectLegalHold => gateway.put_object_legal_hold(request).await,
        Op::GetBucketNotificationConfiguration => gateway.get_bucket_notification(request).await,
        Op::PutBucketNotificationConfiguration => gateway.put_bucket_notification(request).await,
        Op::GetObjectAcl => gateway.get_object_acl(request).await,
        Op::PutObjectAcl => gateway.put_object_acl(request).await,
        Op::GetObjectTagging => gateway.get_object_tagging(request).await,
        Op::PutObjectTagging => gateway.put_object_tagging(request).await,
        Op::DeleteObjectTagging => gateway.delete_object_tagging(request).await,
        Op::GetBucketTagging => gateway.get_bucket_tagging(request).await,
        Op::PutBucketTagging => gateway.put_bucket_tagging(request).await,
        Op::DeleteBucketTagging => gateway.delete_bucket_tagging(request).await,
    }
}
