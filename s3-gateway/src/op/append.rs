//! PutObject with `x-amz-write-offset-bytes` (S3 User Guide, "Appending data to objects").
//!
//! Amazon S3 supports appends only in directory buckets. O3 supports them in every unversioned bucket.

use bytes::Bytes;
use http::header::{HeaderMap, HeaderName};
use ozone_client::proto::om::v1 as om;
use ozone_common::{Error, ErrorCode};
use ozone_iam::Action;
use ozone_s3::etag::ETag;

use super::backend::Backend;
use super::bucket_encryption::effective_encryption;
use super::get::encryption_of;
use super::lifecycle::put_expiration;
use super::object::{self, Origin, put_checksum, put_etag, strict_text};
use super::put::finish_upload;
use super::{ObjectRef, Request};
use crate::body::Algorithm;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::ObjectService;
use crate::object_meta;
use crate::response::Response;

const OFFSET: &str = "x-amz-write-offset-bytes";
/// The response header that contains the object's length after an append.
pub(super) const OBJECT_SIZE: HeaderName = HeaderName::from_static("x-amz-object-size");

/// Returns the offset at which the request appends, or `None` if it writes a whole object.
///
/// # Errors
/// `InvalidArgument` if the offset is not a number.
pub(super) fn offset(headers: &HeaderMap) -> S3Result<Option<u64>> {
    let Some(text) = strict_text(headers, OFFSET)? else { return Ok(None) };
    let number = text
        .parse()
        .map_err(|_| S3Error::invalid_argument(OFFSET, text.as_bytes(), "the offset must be a non-negative integer"));
    number.map(Some)
}

fn offset_mismatch(offset: u64, length: u64) -> S3Error {
    S3Error::new(
        S3Code::InvalidWriteOffset,
        format!("the write offset {offset} does not match the object size {length}"),
    )
}

/// Maps a commit that failed because of a concurrent write to `InvalidWriteOffset`. Returns other errors unchanged.
pub(super) fn map_write_conflict(error: S3Error) -> S3Error {
    match error.cause.as_ref().map(|cause| cause.code) {
        Some(ErrorCode::KeyChanged | ErrorCode::KeyAlreadyExists) => {
            S3Error::new(S3Code::InvalidWriteOffset, "the object was modified by a concurrent write")
        }
        _ => error,
    }
}

impl<B: Backend> ObjectService<B> {
    /// Looks up the object to append to. Returns `None` if it does not exist and `offset` is 0, in which case the
    /// request creates it.
    ///
    /// # Errors
    /// `InvalidWriteOffset` if the object does not end at `offset`. `NotImplemented` if the object is encrypted, or if
    /// the request or the bucket asks for encryption.
    pub(super) async fn find_append_target(
        &self,
        request: &Request,
        object: &ObjectRef,
        offset: u64,
    ) -> S3Result<Option<om::KeyFound>> {
        let lookup = om::LookupKey {
            bucket: Some(object.address()),
            key: object.key.clone(),
            want_data: true,
            omit_keys: true,
            // Only an inline value is needed, and no block lies after the end.
            only_range: true,
            data_offset: offset,
            data_length: 1,
            ..Default::default()
        };
        let found = match self.shared.client.lookup_key(&object.ctx, lookup).await {
            Ok(found) => found,
            Err(error) if error.code == ErrorCode::KeyNotFound && offset == 0 => return Ok(None),
            Err(error) if error.code == ErrorCode::KeyNotFound => return Err(offset_mismatch(offset, 0)),
            Err(error) => return Err(error.into()),
        };
        let info = found.info.as_ref().ok_or_else(|| Error::internal("the OM's lookup response has no key info"))?;
        if info.length != offset {
            return Err(offset_mismatch(offset, info.length));
        }
        if encryption_of(info).is_some()
            || effective_encryption(&request.headers, &*self.shared.bucket(request, &object.bucket).await?)?.is_some()
        {
            return Err(S3Error::not_implemented("appending to an encrypted object"));
        }
        Ok(Some(found))
    }

    /// Appends the request body to an object. If several requests append at the same offset, only one succeeds.
    pub(super) async fn append_object(
        &self,
        object: ObjectRef,
        mut request: Request,
        found: om::KeyFound,
    ) -> S3Result<Response> {
        let conditions = object::put_conditions(&request.headers)?.unwrap_or_default();
        let info = found.info.unwrap_or_default();
        let bucket = self.shared.bucket(&request, &object.bucket).await?;
        let is_owner = bucket.owner_name(&info.owner) == bucket.owner_name(request.identity.user());
        if found.is_inline && bucket.rules().ownership.acls_enabled() && !is_owner {
            // An append to an inline value reads and rewrites its bytes.
            self.access.authorize_on_found_object(&request, &object, Action::GetObject, &info, "").await?;
        }
        self.access.authorize_append(&mut request, &bucket, &info).await?;
        if ![0, info.generation].contains(&conditions.if_generation) {
            return Err(S3Code::PreconditionFailed.into());
        }
        let conditions = om::Conditions { if_generation: info.generation, ..conditions };
        let mut meta = info.meta.unwrap_or_default();
        // Use the object's checksum algorithm if it is a CRC, because only CRCs can be combined.
        let algorithm = meta.checksum.as_ref().and_then(|sum| Algorithm::from_number(sum.algorithm));
        let algorithm = algorithm.filter(|algorithm| algorithm.is_crc()).unwrap_or(Algorithm::DEFAULT);
        // Authorize only the metadata that the request sets. The existing metadata is kept and needs no permission.
        let mut requested_meta = object_meta::from_headers(&request.headers)?;
        self.permissions.apply_ownership(&request, &bucket, &object.key, &mut requested_meta).await?;
        meta.is_bucket_owners = requested_meta.is_bucket_owners;
        // An inline value is rewritten together with the new bytes. Existing blocks stay in place.
        let (write_bucket, origin) = match found.is_inline {
            true => (self.apply_storage_class(&bucket, &mut meta)?.into_owned(), Origin::AppendedInline),
            false => {
                let bucket = (**bucket).clone();
                (om::BucketInfo { replication: info.replication, inline_max: 0, ..bucket }, Origin::Appended)
            }
        };
        let commit = object.planned_commit(&meta, None, origin);
        let body = &mut request.body;
        let stored = self.store_body(&object, commit, &write_bucket, found.inline, body, algorithm, None).await?;
        let length = info.length + stored.length;
        let tags = meta.tags.clone();
        meta.checksum = (!found.is_inline).then_some(stored.digests.checksum.to_om());
        meta.etag_md5 = Bytes::new();
        meta.etag_parts = 0;
        let checksum = stored.client_checksum.unwrap_or(stored.digests.checksum).to_om();
        let committed = self.commit(&object, &write_bucket, stored.written, meta, Some(conditions), origin).await;
        let committed = finish_upload(stored.upload, committed).map_err(map_write_conflict)?;
        let mut response = Response::ok();
        put_etag(&mut response.headers, ETag::Generation(committed.generation));
        put_checksum(&mut response.headers, Some(&checksum));
        put_expiration(&mut response.headers, &bucket, &object.key, length, &tags, committed.modified_ms);
        Ok(response.number(OBJECT_SIZE, length))
    }
}
