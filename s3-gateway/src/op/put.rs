//! PutObject (S3 API, "PutObject"), and the code that streams any request body to the datanodes.

use std::collections::HashMap;

use bytes::Bytes;
use http::HeaderMap;
use ozone_client::CallContext;
use ozone_client::Written;
use ozone_client::proto::om::v1 as om;
use ozone_client::upload::{Sink, Source, Upload};
use ozone_common::limits::PUT_LENGTH_MAX;
use ozone_encryption::SSE_KMS;
use ozone_iam::ServiceAction;
use ozone_s3::upload::DataDigests;

use super::backend::Backend;
use super::bucket_cache::Bucket;
use super::bucket_encryption::effective_encryption;
use super::lifecycle::put_expiration;
use super::object::{self, Origin, put_checksum, put_etag};
use super::version::put_new_version;
use super::{ObjectRef, Request, append};
use crate::body::{Algorithm, Body, Checksum};
use crate::encryption::{
    CustomerKey, EncryptingWriter, EncryptionKey, EncryptionMode, put_new_encryption_headers, requested_bucket_key,
    stored_length,
};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::ObjectService;
use crate::object_meta;
use crate::response::Response;

/// A body that is durable on the datanodes but is not committed to a key or part yet.
pub(super) struct StoredBody<B: Backend> {
    /// Pass this to [`finish_upload`] with the result of the commit. A copy that moves no data has none.
    pub upload: Option<Upload<B>>,
    pub written: Written,
    pub digests: DataDigests,
    /// The checksum that the client sent.
    pub client_checksum: Option<Checksum>,
    /// The encryption salt, or empty if the data is not encrypted.
    pub salt: Bytes,
    /// Number of stored bytes that encryption added.
    pub overhead: u64,
    /// Length of the body in bytes, without the encryption overhead.
    pub length: u64,
}

impl<B: Backend> StoredBody<B> {
    /// Returns the encryption metadata to store with a single-part object.
    pub fn encryption(&self, lock: Option<&EncryptionKey>) -> Option<om::Encryption> {
        let salt = self.salt.clone();
        let overhead = self.overhead;
        lock.map(|lock| om::Encryption { salt, overhead, ..lock.encryption.clone() })
    }
}

/// Returns the error for a body that exceeds the maximum size of one PUT or part.
pub(super) fn too_large(length: u64) -> S3Error {
    S3Error::from(S3Code::EntityTooLarge)
        .detail("ProposedSize", length.to_string())
        .detail("MaxSizeAllowed", PUT_LENGTH_MAX.to_string())
}

/// Ends an upload with the result of its commit, and returns that result.
pub(super) fn finish_upload<B: Backend, T>(upload: Option<Upload<B>>, committed: S3Result<T>) -> S3Result<T> {
    let Some(upload) = upload else { return committed };
    match committed.as_ref().map_err(|error| error.cause.as_deref()) {
        Ok(_) => upload.finish(None),
        Err(Some(cause)) => upload.finish(Some(cause)),
        Err(None) => drop(upload),
    }
    committed
}

impl Source for Body {
    type Error = S3Error;

    fn prepare(&mut self, is_narrow: bool) -> impl Future<Output = S3Result<()>> + Send {
        Body::prepare(self, is_narrow)
    }

    fn next(&mut self) -> impl Future<Output = S3Result<Option<Bytes>>> + Send {
        Body::next(self)
    }

    fn too_large(length: u64) -> S3Error {
        too_large(length)
    }
}

impl<B: Backend> ObjectService<B> {
    /// Returns the key with which a request encrypts its new object, or `None` if the object is not to be encrypted.
    ///
    /// # Errors
    /// `AccessDenied` if the user may not use the SSE-KMS key, and the errors of [`effective_encryption`] and the KMS.
    pub(super) async fn new_object_key(&self, request: &Request, bucket: &Bucket) -> S3Result<Option<EncryptionKey>> {
        let Some(protection) = effective_encryption(&request.headers, bucket)? else { return Ok(None) };
        if let EncryptionMode::Kms { key, .. } = &protection {
            self.access.authorize_kms_key(request, Some(bucket), ServiceAction::GenerateDataKey, key)?;
        }
        self.generate_key(request.identity.user(), protection, &request.headers, bucket).await.map(Some)
    }

    /// Like [`Self::new_object_key`], for an object that the gateway itself writes for `user`. The caller must
    /// authorize the use of an SSE-KMS key.
    pub(super) async fn default_key(&self, user: &str, bucket: &Bucket) -> S3Result<Option<EncryptionKey>> {
        let headers = HeaderMap::new();
        let Some(protection) = effective_encryption(&headers, bucket)? else { return Ok(None) };
        self.generate_key(user, protection, &headers, bucket).await.map(Some)
    }

    /// Unwraps the data key of an object or upload, if it is encrypted, for a request that reads or writes its data.
    ///
    /// # Errors
    /// `AccessDenied` if the user may not use the SSE-KMS key, and the errors of the keyring.
    pub(super) async fn existing_key(
        &self,
        request: &Request,
        (object, action): (&ObjectRef, ServiceAction),
        encryption: Option<&om::Encryption>,
        customer: Option<&CustomerKey>,
    ) -> S3Result<Option<EncryptionKey>> {
        if let Some(encryption) = encryption.filter(|encryption| encryption.kind == SSE_KMS) {
            let bucket = Box::pin(self.shared.bucket(request, &object.bucket)).await?;
            self.access.authorize_kms_key(request, Some(&bucket), action, &encryption.key)?;
        }
        self.keyring.unwrap_key(request.identity.user(), encryption, customer).await
    }

    async fn generate_key(
        &self,
        user: &str,
        protection: EncryptionMode,
        headers: &HeaderMap,
        bucket: &Bucket,
    ) -> S3Result<EncryptionKey> {
        let bucket_default = bucket.settings.encryption.as_ref().and_then(|default| default.bucket_key);
        let bucket_key = matches!(protection, EncryptionMode::Kms { .. })
            && requested_bucket_key(headers)?.or(bucket_default) == Some(true);
        let mut key = self.keyring.generate_key(user, protection).await?;
        key.encryption.bucket_key = bucket_key;
        Ok(key)
    }

    /// Returns a writer for `length` bytes in a bucket, and the salt with which it encrypts them.
    pub(super) fn open_writer(
        &self,
        ctx: &CallContext,
        bucket: &om::BucketInfo,
        length: Option<u64>,
        lock: Option<&EncryptionKey>,
    ) -> S3Result<(EncryptingWriter<B::Writer>, Bytes)> {
        let Some(lock) = lock else {
            return Ok((EncryptingWriter::new(self.shared.client.writer(ctx, bucket, length)?, None), Bytes::new()));
        };
        let salt = self.keyring.generate_salt();
        let writer = self.shared.client.writer(ctx, bucket, length.map(stored_length))?;
        Ok((EncryptingWriter::new(writer, Some(lock.encryptor(&salt))), salt))
    }

    /// Streams `prefix` and then a request body to the datanodes, without committing them. On success the body's
    /// length, signatures and checksums have been verified, and the caller can commit. No byte is read if the OM
    /// would refuse `commit`.
    ///
    /// cancel-safe: if the future is dropped, the written blocks are released.
    ///
    /// # Errors
    /// The errors of the upload, the body and the writer, and `EntityTooLarge` if the body exceeds 5 GiB.
    pub(super) async fn store_body(
        &self,
        object: &ObjectRef,
        commit: om::authorize::Op,
        bucket: &om::BucketInfo,
        prefix: Bytes,
        body: &mut Body,
        algorithm: Algorithm,
        lock: Option<&EncryptionKey>,
    ) -> S3Result<StoredBody<B>> {
        let announced = body.require_length()?;
        if let Some(length) = announced.filter(|length| *length > PUT_LENGTH_MAX) {
            return Err(too_large(length));
        }
        let mut upload = self.uploads.begin(&self.shared.client, &object.ctx, commit, announced).await?;
        // ORDER: wait before reserving memory, so that a write that is waiting for datanodes holds no memory.
        self.shared.client.await_placement(&object.ctx, bucket, announced).await?;
        let mut flow = self.shared.memory.flow(announced.unwrap_or(u64::MAX).min(self.shared.write_window())).await?;
        flow.set_throttle(self.access.throttle(object));
        body.enable_digests(algorithm);
        body.allow_any_rate();
        let (mut writer, salt) = self.open_writer(&object.ctx, bucket, announced, lock)?;
        let prefix_length = prefix.len() as u64;
        writer.write(prefix).await?;
        let length = upload.receive(&mut flow, body, &mut writer).await?;
        let computed = body.digests().unwrap_or_default();
        let digests = computed.to_store()?;
        let written = writer.finish(&object.ctx.renewed(self.shared.timeout())).await?;
        let overhead = written.length - prefix_length - length;
        let client_checksum = computed.declared;
        Ok(StoredBody { upload: Some(upload), written, digests, client_checksum, salt, overhead, length })
    }

    /// Creates or overwrites an object, or appends to it.
    pub(super) async fn put_object(&self, mut request: Request, origin: Origin) -> S3Result<Response> {
        let object = self.shared.target_object(&request)?;
        let offset = append::offset(&request.headers)?;
        if let Some(offset) = offset
            && let Some(found) = self.find_append_target(&request, &object, offset).await?
        {
            return self.append_object(object, request, found).await;
        }
        let mut meta = object_meta::from_headers(&request.headers)?;
        let mut conditions = object::put_conditions(&request.headers)?;
        if offset.is_some() {
            // A concurrent request may create the object first.
            conditions.get_or_insert_default().if_absent = true;
        }
        let bucket = self.shared.bucket(&request, &object.bucket).await?;
        self.permissions.apply_ownership(&request, &bucket, &object.key, &mut meta).await?;
        let source_etag = super::replica::add_to(&mut conditions, &request);
        // A replica write carries the lock itself, because it may have expired.
        meta.lock.take_if(|_| request.extras.replica.is_some());
        let algorithm = request.body.declared_checksum().unwrap_or(Algorithm::DEFAULT);
        let tags = if bucket.settings.lifecycle.is_some() { meta.tags.clone() } else { HashMap::new() };
        let lock = self.new_object_key(&request, &bucket).await?;
        let write_bucket = self.apply_storage_class(&bucket, &mut meta)?;
        let commit = object.planned_commit(&meta, conditions.clone(), Origin::Put);
        let body = &mut request.body;
        let stored =
            self.store_body(&object, commit, &write_bucket, Bytes::new(), body, algorithm, lock.as_ref()).await?;
        meta.encryption = stored.encryption(lock.as_ref());
        let StoredBody { upload, written, digests, length, .. } = stored;
        digests.describe(&mut meta);
        let mut response = Response::ok();
        put_new_encryption_headers(&mut response.headers, meta.encryption.as_ref());
        put_checksum(&mut response.headers, meta.checksum.as_ref());
        let committed = self.commit(&object, &write_bucket, written, meta, conditions, origin).await;
        let committed = finish_upload(upload, committed);
        let committed = if offset.is_some() { committed.map_err(append::map_write_conflict)? } else { committed? };
        put_expiration(&mut response.headers, &bucket, &object.key, length, &tags, committed.modified_ms);
        put_new_version(&mut response.headers, &committed.version);
        put_etag(&mut response.headers, source_etag.unwrap_or(digests.etag()));
        Ok(if offset.is_some() { response.number(append::OBJECT_SIZE, length) } else { response })
    }
}
