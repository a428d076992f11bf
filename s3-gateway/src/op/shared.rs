//! What all operations use: call contexts, the lookup of buckets, and the memory for bodies.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::HeaderValue;
use ozone_client::CallContext;
use ozone_client::memory::Reservation;
use ozone_client::proto::om::v1::{self as om, BucketAddress, SettingKind};
use ozone_common::Error;

use super::{Admission, Backend, Bucket, ObjectRef, Request, copy};
use crate::encryption::has_customer_key;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::Shared;
use crate::route::{Op, Target};

impl<B: Backend> Shared<B> {
    /// Returns the timeout for an operation, which excludes the transfer of its body.
    pub(crate) fn timeout(&self) -> Duration {
        self.config.request_timeout.duration()
    }

    pub(super) fn ctx(&self, request: &Request) -> CallContext {
        self.ctx_with(request, request.admission)
    }

    /// Returns the context for calls under `admission`. It names the client, for the audit log and bucket
    /// notifications.
    pub(super) fn ctx_with(&self, request: &Request, admission: Admission) -> CallContext {
        request.call_context(admission, self.timeout()).with_origin(request.peer.client, self.request_ids.gateway_id())
    }

    /// Returns a reference to the request's target object.
    pub(super) fn target_object(&self, request: &Request) -> S3Result<ObjectRef> {
        let bucket = request.bucket()?.as_str().to_owned();
        let key = request.key()?.to_shared();
        let volume = request.volume().clone();
        Ok(ObjectRef { ctx: self.ctx(request), admission: request.admission, volume, bucket, key })
    }

    /// Returns a reference to an object other than the request's target, such as a copy source. Access to the object is
    /// authorized when it is looked up.
    pub(super) fn other_object(&self, request: &Request, bucket: &str, key: Bytes) -> ObjectRef {
        let ctx = request.call_context(Admission::None, self.timeout());
        let volume = request.volume().clone();
        ObjectRef { ctx, admission: Admission::None, volume, bucket: bucket.to_owned(), key }
    }

    /// Returns a bucket and its settings from the cache. The result may be up to one second old.
    ///
    /// # Errors
    /// `NoSuchBucket`, or an error from the call to the OM.
    pub(super) async fn bucket(&self, request: &Request, name: &str) -> S3Result<Arc<Bucket>> {
        let ctx = request.call_context(Admission::None, self.timeout());
        let volume = request.volume();
        let fetch = |revision| self.fetch_bucket(&ctx, volume, name, revision);
        Ok(match request.identity.user().is_empty() {
            true => self.bucket_cache.get_anonymous(volume, name, fetch).await?,
            false => self.bucket_cache.get(volume, name, fetch).await?,
        })
    }

    /// Returns the request's bucket, bypassing the cache.
    ///
    /// # Errors
    /// `AccessDenied` if the request is for the bucket itself, and the OM does not let the caller read its settings.
    pub(super) async fn fresh_bucket(&self, request: &Request) -> S3Result<Arc<Bucket>> {
        // The gateway looks up buckets in its own name, so the lookup alone would reveal the settings to any user.
        // The volume's ACL applies even if the S3 rules allow the request.
        if !matches!(request.target, Target::Object(..)) {
            let get = om::GetSetting { address: Some(request.bucket_address()?), kind: SettingKind::Acl as i32 };
            self.client.get_setting(&self.ctx(request), get).await?;
        }
        let name = request.bucket()?.as_str();
        self.bucket_cache.invalidate(request.volume(), name);
        self.bucket(request, name).await
    }

    pub(super) async fn fetch_bucket(
        &self,
        ctx: &CallContext,
        volume: &str,
        bucket: &str,
        known_settings: u64,
    ) -> Result<om::BucketFound, Error> {
        let address = BucketAddress { volume: volume.to_owned(), bucket: bucket.to_owned() };
        self.client.lookup_bucket(ctx, om::LookupBucket { address: Some(address), known_settings }).await
    }

    /// Rejects an SSE-C key that an eavesdropper could have read (S3 User Guide, "Using server-side encryption with
    /// customer-provided keys"). Loopback clients are exempt, because their traffic does not leave the host.
    pub(super) fn require_tls_for_customer_keys(&self, request: &Request) -> S3Result<()> {
        if self.config.plain_customer_keys || !has_customer_key(&request.headers) {
            return Ok(());
        }
        request.peer.require_privacy(&self.config, &request.headers).map_err(|refusal| {
            let text = format!("requests with an SSE-C key must be made over a secure connection: {}", refusal.message);
            S3Error::new(S3Code::InvalidRequest, text)
        })
    }

    /// Rejects a request if a bucket's owner is not the owner that the client expects (S3 User Guide, "Verifying bucket
    /// ownership").
    pub(super) async fn check_expected_owners(&self, request: &Request) -> S3Result<()> {
        let check = async |bucket: &str, expected: &HeaderValue| match self.bucket(request, bucket).await? {
            found if str::from_utf8(expected.as_bytes()).is_ok_and(|user| found.is_owned_by(user)) => Ok(()),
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
            check(&copy::CopySource::from_header(&request.headers, copy::COPY_SOURCE)?.bucket, expected).await?;
        }
        Ok(())
    }

    /// Reads a request body of at most `max` bytes, and returns it with its memory reservation. Create call contexts
    /// after this, so that a slow client does not use up their deadlines.
    ///
    /// # Errors
    /// `SlowDown` if no memory is available, or an error from [`Body::collect`].
    pub(super) async fn read_document(&self, request: &mut Request, max: usize) -> S3Result<(Bytes, Reservation)> {
        let bytes = request.body.length().unwrap_or(u64::MAX).min(max as u64);
        let reservation = self.memory.reserve(bytes).await?;
        Ok((request.body.collect(max).await?, reservation))
    }

    /// Reserves the buffer memory for a write of `length` bytes.
    pub(super) async fn reserve_write(&self, length: u64) -> S3Result<Reservation> {
        Ok(self.memory.reserve(length.min(self.write_window())).await?)
    }

    /// Reserves the read and write buffers of a copy in one step. Two copies that each held only one of them could
    /// deadlock.
    pub(super) async fn reserve_copy(&self, read: u64, written: u64) -> S3Result<Reservation> {
        Ok(self.memory.reserve(read.min(self.read_window()) + written.min(self.write_window())).await?)
    }

    pub(crate) fn read_window(&self) -> u64 {
        let tuning = &self.config.client;
        tuning.read_size.get().saturating_mul(tuning.prefetch as u64)
    }

    /// Returns the buffer size of a write: in-flight chunks for two blocks, plus two batches that are being hashed.
    pub(super) fn write_window(&self) -> u64 {
        const CHUNKS: u64 = 8;
        self.config.client.chunk_size.get().saturating_mul(CHUNKS)
    }
}
