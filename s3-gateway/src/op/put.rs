//! PutObject (S3 API, "PutObject"), and the code that streams any request body to the datanodes.

use std::collections::HashMap;

use bytes::Bytes;
use http::HeaderMap;
use ozone_client::Written;
use ozone_client::proto::om::v1 as om;
use ozone_common::limits::PUT_LENGTH_MAX;

use super::backend::Backend;
use super::bucket_cache::Bucket;
use super::bucket_encryption::protection;
use super::lifecycle::put_expiration;
use super::object::{self, Origin, put_checksum, put_etag};
use super::version::put_new_version;
use super::{Place, Request, append};
use crate::body::{Algorithm, Body, Checksum};
use crate::encryption::{Lock, Writing, put_encryption, stored_length};
use crate::error::{S3Code, S3Error, S3Result};
use crate::etag::ETag;
use crate::gateway::Gateway;
use crate::object_meta;
use crate::response::Response;

/// A body that is durable on the datanodes but is not committed to a key or part yet.
pub(super) struct Stored {
    pub written: Written,
    pub md5: [u8; 16],
    /// The checksum that is stored with the object.
    pub checksum: Checksum,
    /// The checksum that the client sent.
    pub named: Option<Checksum>,
    /// The encryption salt, or empty if the data is not encrypted.
    pub salt: Bytes,
    /// Number of stored bytes that encryption added.
    pub overhead: u64,
    /// Length of the body in bytes, without the encryption overhead.
    pub length: u64,
}

impl Stored {
    /// Returns the encryption metadata to store with a single-part object.
    pub fn encryption(&self, lock: Option<&Lock>) -> Option<om::Encryption> {
        let (salt, overhead) = (self.salt.clone(), self.overhead);
        lock.map(|lock| om::Encryption { salt, overhead, ..lock.encryption.clone() })
    }
}

/// Returns the error for a body that exceeds the maximum size of one PUT or part.
pub(super) fn too_large(length: u64) -> S3Error {
    S3Error::from(S3Code::EntityTooLarge)
        .detail("ProposedSize", length.to_string())
        .detail("MaxSizeAllowed", PUT_LENGTH_MAX.to_string())
}

impl<B: Backend> Gateway<B> {
    /// Returns the key with which to encrypt a new object, or `None` if the object is not to be encrypted.
    ///
    /// # Errors
    /// The errors of [`effective_encryption`] and of the KMS.
    pub(super) async fn lock(&self, headers: &HeaderMap, bucket: &Bucket) -> S3Result<Option<Lock>> {
        match protection(headers, bucket)? {
            Some(protection) => self.keys.lock(protection).await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns a writer for `length` bytes in a bucket, and the salt with which it encrypts them.
    pub(super) fn write(
        &self,
        place: &Place,
        bucket: &om::BucketInfo,
        length: Option<u64>,
        lock: Option<&Lock>,
    ) -> S3Result<(Writing<B::Writer>, Bytes)> {
        let Some(lock) = lock else {
            return Ok((Writing::new(self.client.writer(&place.ctx, bucket, length)?, None), Bytes::new()));
        };
        let salt = self.keys.salt();
        let writer = self.client.writer(&place.ctx, bucket, length.map(stored_length))?;
        Ok((Writing::new(writer, Some(lock.sealer(&salt))), salt))
    }

    /// Streams `prefix` and then a request body to the datanodes, without committing them. On success the body's
    /// length, signatures and checksums have been verified, and the caller can commit.
    ///
    /// cancel-safe: if the future is dropped, the written blocks are reclaimed when their grant ends.
    ///
    /// # Errors
    /// The errors of the body and of the writer, and `EntityTooLarge` if the body exceeds 5 GiB.
    pub(super) async fn store(
        &self,
        place: &Place,
        bucket: &om::BucketInfo,
        before: Bytes,
        body: &mut Body,
        kept: Algorithm,
        lock: Option<&Lock>,
    ) -> S3Result<Stored> {
        let announced = body.require_length()?;
        if let Some(length) = announced.filter(|length| *length > PUT_LENGTH_MAX) {
            return Err(too_large(length));
        }
        // ORDER: wait before reserving memory, so that a write that is waiting for datanodes holds no memory.
        self.client.await_placement(&place.ctx, bucket, announced).await?;
        let mut flow = self.memory.flow(announced.unwrap_or(u64::MAX).min(self.write_window())).await?;
        body.want(kept);
        body.allow_any_rate();
        let (mut writer, salt) = self.write(place, bucket, announced, lock)?;
        let written_before = before.len() as u64;
        writer.write(before).await?;
        let mut length = 0;
        loop {
            writer.set_narrow(flow.is_narrow()).await?;
            body.prepare(flow.is_narrow()).await?;
            let Some(next) = flow.receive(body.next()).await else { continue };
            let Some(bytes) = next? else { break };
            flow.received(bytes.len());
            length += bytes.len() as u64;
            if length > PUT_LENGTH_MAX {
                return Err(too_large(length));
            }
            writer.write(bytes).await?;
        }
        let digests = body.digests().unwrap_or_default();
        let (Some(md5), Some(checksum)) = (digests.md5, digests.kept) else {
            return Err(ozone_common::Error::internal("the body ended without an MD5 or checksum").into());
        };
        let written = writer.finish(&place.ctx.renewed(self.timeout())).await?;
        let overhead = written.length - written_before - length;
        Ok(Stored { written, md5, checksum, named: digests.named, salt, overhead, length })
    }

    /// Creates or overwrites an object, or appends to it.
    pub(super) async fn put_object(&self, mut request: Request, origin: Origin) -> S3Result<Response> {
        let place = self.place(&request)?;
        let offset = append::offset(&request.headers)?;
        if let Some(offset) = offset
            && let Some(found) = self.appended_to(&request, &place, offset).await?
        {
            return self.append_object(place, request, found).await;
        }
        let mut meta = object_meta::from_headers(&request.headers)?;
        let mut conditions = object::put_conditions(&request.headers)?;
        if offset.is_some() {
            // A concurrent request may create the object first.
            conditions.get_or_insert_default().if_absent = true;
        }
        let bucket = self.bucket(&request, &place.bucket).await?;
        self.own(&request, &bucket, &place.key, &mut meta).await?;
        let kept = request.body.announced_checksum().unwrap_or(Algorithm::Crc64Nvme);
        let tags = if bucket.settings.lifecycle.is_some() { meta.tags.clone() } else { HashMap::new() };
        let lock = self.lock(&request.headers, &bucket).await?;
        let kept_in = self.kept_in(&bucket, &mut meta)?;
        let stored = self.store(&place, &kept_in, Bytes::new(), &mut request.body, kept, lock.as_ref()).await?;
        meta.encryption = stored.encryption(lock.as_ref());
        let Stored { written, md5, checksum, length, .. } = stored;
        let checksum = checksum.to_om();
        let mut response = Response::ok();
        put_encryption(&mut response.headers, meta.encryption.as_ref());
        meta.etag_md5 = Bytes::copy_from_slice(&md5);
        meta.checksum = Some(checksum.clone());
        let committed = self.commit(&place, &kept_in, written, meta, conditions, origin).await;
        let committed = if offset.is_some() { committed.map_err(append::raced)? } else { committed? };
        put_expiration(&mut response.headers, &bucket, &place.key, length, &tags, committed.modified_ms);
        put_new_version(&mut response.headers, &committed.version);
        put_etag(&mut response.headers, ETag::Md5 { md5, parts: 0 });
        put_checksum(&mut response.headers, Some(&checksum));
        Ok(response)
    }
}
