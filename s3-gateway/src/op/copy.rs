//! CopyObject, and the source handling that it shares with UploadPartCopy (S3 API, "CopyObject").
//!
//! This file decides what is copied and with which metadata. [`super::copy_data`] shares or copies the data.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use http::HeaderMap;
use ozone_client::copy::{HEADERS_NOT_INHERITED, Inherit, inherited_meta};
use ozone_client::proto::om::v1 as om;
use ozone_client::read::ReadLease;
use ozone_common::limits::PUT_LENGTH_MAX;
use ozone_common::{Error, ErrorCode};
use ozone_iam::Action;
use ozone_s3::etag::ETag;
use ozone_s3::upload::DataDigests;
use parking_lot::Mutex;

use super::backend::Backend;
use super::copy_data::DataCopy;
use super::error_details::name_missing;
use super::get::encryption_of;
use super::lifecycle::put_expiration;
use super::object::{Origin, put_conditions, strict_text};
use super::put::{StoredBody, finish_upload};
use super::version::{put_new_version, put_source_version, version_id};
use super::{Admission, ObjectRef, Request, write_checksum};
use crate::access;
use crate::body::Algorithm;
use crate::condition::{ConditionResult, ReadConditions};
use crate::encryption::{EncryptionKey, customer_key_for_source, put_new_encryption_headers, requested_encryption};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::ObjectService;
use crate::object_meta;
use crate::response::{KEEP_ALIVE_DELAY, Response};
use crate::route::{Op, key_name, percent_decode};
use crate::time::iso_8601;
use crate::xml::document;

/// The header that names the source of a copy.
pub(super) const COPY_SOURCE: &str = "x-amz-copy-source";

/// The source of a copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct CopySource {
    pub bucket: String,
    pub key: Bytes,
    /// The version ID, or empty for the latest version.
    pub version: String,
}

impl CopySource {
    /// Parses the header `name`, which contains `bucket/key` with an optional leading `/`.
    ///
    /// The value is form-encoded, so `+` is a space and clients send `%2B` for a plus sign. S3 behaves this way, and
    /// s5cmd relies on it.
    ///
    /// # Errors
    /// `InvalidArgument` if the value is malformed, `InvalidURI` for bad percent-encoding, and `KeyTooLongError`.
    pub fn from_header(headers: &HeaderMap, name: &str) -> S3Result<Self> {
        let value = headers.get(name).map_or(&b""[..], |value| value.as_bytes());
        let invalid = |message: &'static str| S3Error::invalid_argument(name, value, message);
        // The version follows a literal `?`. A `?` within the key is percent-encoded.
        let (path, version) = match value.iter().position(|byte| *byte == b'?') {
            Some(index) => (&value[..index], Some(&value[index + 1..])),
            None => (value, None),
        };
        let version = match version {
            None => "",
            Some(version) => {
                let id = version.strip_prefix(b"versionId=");
                version_id(id.ok_or_else(|| invalid("only versionId may follow the key"))?)?
            }
        };
        let path = percent_decode(path, true)?;
        let path = path.strip_prefix(b"/").unwrap_or(&path);
        let slash =
            path.iter().position(|byte| *byte == b'/').ok_or_else(|| invalid("the source must be bucket/key"))?;
        let bucket = std::str::from_utf8(&path[..slash]).map_err(|_| invalid("the bucket name is not valid UTF-8"))?;
        let key = Bytes::copy_from_slice(&path[slash + 1..]);
        if bucket.is_empty() || key.is_empty() {
            return Err(invalid("the source must be bucket/key"));
        }
        key_name(key.clone())?;
        Ok(Self { bucket: bucket.to_owned(), key, version: version.to_owned() })
    }

    /// Returns the source in the canonical form `bucket/key` that policy conditions match against.
    pub fn name(&self) -> Vec<u8> {
        [self.bucket.as_bytes(), b"/", &self.key].concat()
    }
}

/// A copy source that exists and satisfies the request's preconditions.
pub(super) struct ResolvedSource {
    pub source: CopySource,
    /// The source object, and the authorization with which it is read.
    pub object: ObjectRef,
    pub found: om::KeyFound,
    pub info: om::KeyInfo,
    /// The decryption key, if the source is encrypted.
    pub lock: Option<EncryptionKey>,
    /// Keeps the data readable if the source is overwritten or deleted before the copy is committed.
    _lease: Option<Arc<ReadLease>>,
}

/// Who chooses the ID of a copy's version. The early response and the commit must agree on it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum VersionChoice {
    Open,
    /// The early response has this ID.
    Sent(u128),
    /// A commit without an ID has started.
    ByOm,
}

impl VersionChoice {
    /// Makes `choice` the choice if it is still open. Returns the ID that the commit must use, if any.
    fn decide(&mut self, choice: Self) -> Option<u128> {
        if *self == Self::Open {
            *self = choice;
        }
        if let Self::Sent(version) = *self { Some(version) } else { None }
    }
}

/// Whether a copy takes its metadata or tags from the source or from the request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Directive {
    Copy,
    Replace,
}

impl Directive {
    fn from_header(headers: &HeaderMap, name: &'static str) -> S3Result<Self> {
        match headers.get(name).map(|value| value.as_bytes()) {
            None | Some(b"COPY") => Ok(Self::Copy),
            Some(b"REPLACE") => Ok(Self::Replace),
            Some(other) => Err(S3Error::invalid_argument(name, other, "the directive must be COPY or REPLACE")),
        }
    }
}

impl<B: Backend> ObjectService<B> {
    /// Looks up the copy source, or only `range` of it, and evaluates its preconditions.
    ///
    /// # Errors
    /// `NoSuchKey`, `NoSuchBucket`, `PreconditionFailed`, and the errors of [`CopySource::from_header`] and
    /// [`strict_text`].
    pub(super) async fn find_source(&self, request: &Request, range: Option<&Range<u64>>) -> S3Result<ResolvedSource> {
        let headers = &request.headers;
        let source = CopySource::from_header(headers, COPY_SOURCE)?;
        let conditions = ReadConditions {
            if_match: strict_text(headers, "x-amz-copy-source-if-match")?,
            if_none_match: strict_text(headers, "x-amz-copy-source-if-none-match")?,
            if_modified_since: strict_text(headers, "x-amz-copy-source-if-modified-since")?,
            if_unmodified_since: strict_text(headers, "x-amz-copy-source-if-unmodified-since")?,
        };
        let has_version = !source.version.is_empty();
        let action = if has_version { Action::GetObjectVersion } else { Action::GetObject };
        let mut object = self.shared.other_object(request, &source.bucket, source.key.clone());
        let version = source.version.clone();
        let (data_offset, data_length) = range.map_or((0, 0), |range| (range.start, range.end - range.start));
        let lookup = om::LookupKey {
            want_data: true,
            data_offset,
            data_length,
            version,
            markers: has_version,
            ..Default::default()
        };
        let found = self.access.lookup_authorized(request, action, &mut object, lookup).await;
        let found =
            found.map_err(|error| name_missing(error, &source.bucket, &source.key, source.version.as_bytes()))?;
        let info = found.info.clone().ok_or_else(|| Error::internal("the OM's lookup response has no key info"))?;
        if info.delete_marker {
            return Err(S3Error::new(S3Code::InvalidRequest, "the source version of the copy is a delete marker"));
        }
        let failed = |name: &str| {
            Err(S3Error::from(S3Code::PreconditionFailed).detail("Condition", format!("{COPY_SOURCE}-{name}")))
        };
        match conditions.evaluate(&ETag::from_key(&info), info.modified_ms) {
            ConditionResult::Satisfied => {
                let lease = self.shared.client.lease(&found, range.cloned().unwrap_or(0..info.length));
                let customer = customer_key_for_source(headers)?;
                let purpose = (&object, ozone_iam::ServiceAction::Decrypt);
                let lock = self.existing_key(request, purpose, encryption_of(&info), customer.as_ref()).await?;
                Ok(ResolvedSource { source, object, found, info, lock, _lease: lease })
            }
            ConditionResult::NotModified if conditions.if_none_match.is_some() => failed("If-None-Match"),
            ConditionResult::NotModified => failed("If-Modified-Since"),
            ConditionResult::Failed(name) => failed(name),
        }
    }

    /// Creates an object by copying another object's data.
    pub(super) async fn copy_object(self: Arc<Self>, mut request: Request) -> S3Result<Response> {
        let mut destination = self.shared.target_object(&request)?;
        let directive = Directive::from_header(&request.headers, "x-amz-metadata-directive")?;
        let tagging = Directive::from_header(&request.headers, "x-amz-tagging-directive")?;
        let request_meta = object_meta::from_headers(&request.headers)?;
        let conditions = put_conditions(&request.headers)?;
        let requested = requested_algorithm(&request.headers)?;
        let resolved = self.find_source(&request, None).await?;
        let to_itself = resolved.source.bucket == destination.bucket
            && resolved.source.key == destination.key
            && resolved.source.version.is_empty();
        let changes = directive == Directive::Replace
            || HEADERS_NOT_INHERITED.into_iter().any(|name| request.headers.contains_key(name))
            || requested_encryption(&request.headers)?.is_some();
        if to_itself && !changes {
            return Err(S3Error::new(
                S3Code::InvalidRequest,
                "an object cannot be copied to itself without changing its metadata, storage class or encryption",
            ));
        }
        if resolved.info.length > PUT_LENGTH_MAX {
            let message = format!("the copy source exceeds the maximum of {PUT_LENGTH_MAX} bytes; use UploadPartCopy");
            return Err(S3Error::new(S3Code::InvalidRequest, message));
        }
        let inherit = Inherit { metadata: directive == Directive::Copy, tags: tagging == Directive::Copy };
        let inherited = inherited_meta(&resolved.info, inherit)?;
        let from_source = inherited.checksum.as_ref().and_then(|sum| Algorithm::from_number(sum.algorithm));
        let algorithm = requested.or(from_source).unwrap_or(Algorithm::DEFAULT);
        let mut meta = new_meta(request_meta, inherited, inherit);
        if inherit.tags && !meta.tags.is_empty() {
            let version = &resolved.source.version;
            let action = access::action(Op::GetObjectTagging, !version.is_empty());
            self.access.authorize_on_found_object(&request, &resolved.object, action, &resolved.info, version).await?;
        }
        let bucket = self.shared.bucket(&request, &destination.bucket).await?;
        if inherit.tags && (request.headers.contains_key(object_meta::TAGGING) || !meta.tags.is_empty()) {
            // The new object's tags are known only now, so authorize again for policies with conditions on tags.
            request.extras.tags = Some(meta.tags.clone());
            self.access.authorize_also(&mut request, &bucket, Action::PutObject, &destination.key)?;
            destination = self.shared.target_object(&request)?;
        }
        self.permissions.apply_ownership(&request, &bucket, &destination.key, &mut meta).await?;
        let lock = self.new_object_key(&request, &bucket).await?;
        let write_bucket = self.apply_storage_class(&bucket, &mut meta)?.into_owned();
        let length = resolved.info.length;
        let tags = if bucket.settings.lifecycle.is_some() { meta.tags.clone() } else { HashMap::new() };
        let mut headers = HeaderMap::new();
        put_new_encryption_headers(&mut headers, lock.as_ref().map(|lock| &lock.encryption));
        put_source_version(&mut headers, &resolved.info.version);
        // A slow copy sends its headers before its modification time is known. The expiration then counts from now.
        let mut early_headers = headers.clone();
        put_expiration(&mut early_headers, &bucket, &destination.key, length, &tags, self.shared.env.clock.now_ms());
        let choice = Arc::new(Mutex::new(VersionChoice::Open));
        let service = self.clone();
        let version = choice.clone();
        let work = async move {
            let commit = destination.planned_commit(&meta, conditions.clone(), Origin::Put);
            let (source, range, key) = (&resolved, 0..length, lock.as_ref());
            let copy =
                DataCopy { source, range, destination: &destination, commit, bucket: &write_bucket, algorithm, key };
            let commit = |stored| service.commit_copy(&copy, stored, meta.clone(), conditions.clone(), &version);
            let (committed, digests) = service.copy_data(&copy, commit).await?;
            put_new_version(&mut headers, &committed.version);
            put_expiration(&mut headers, &bucket, &destination.key, length, &tags, committed.modified_ms);
            let result = document("CopyObjectResult", |out| {
                out.value("LastModified", iso_8601(committed.modified_ms));
                out.text("ETag", &digests.etag().quoted());
                write_checksum(out, Some(&digests.checksum.to_om()), true);
            });
            Ok::<_, S3Error>(Response::xml(result).with_headers(headers))
        };
        let mut work = work.boxed();
        let assign_when_slow = async {
            tokio::time::sleep(KEEP_ALIVE_DELAY).await;
            self.assign_version(&request).await
        };
        let assigned = tokio::select! {
            biased;
            outcome = &mut work => return outcome,
            assigned = assign_when_slow => assigned,
        };
        match assigned {
            Ok(None) => {}
            Ok(Some(version)) if choice.lock().decide(VersionChoice::Sent(version)).is_some() => {
                put_new_version(&mut early_headers, &format!("{version:032x}"));
            }
            // The commit has already started, and will return the version ID.
            Ok(Some(_)) => return work.await,
            Err(error) => {
                tracing::debug!(%error, request_id = &*request.id, "failed to assign a version ID; awaiting the copy");
                return work.await;
            }
        }
        Ok(Response::deferred(request.id, work).with_headers(early_headers))
    }

    /// Commits the data of a CopyObject.
    async fn commit_copy(
        &self,
        copy: &DataCopy<'_>,
        stored: StoredBody<B>,
        mut meta: om::ObjectMeta,
        conditions: Option<om::Conditions>,
        choice: &Mutex<VersionChoice>,
    ) -> S3Result<(om::KeyCommitted, DataDigests)> {
        // The segments of shared blocks replace the salt and the overhead.
        meta.encryption = stored.encryption(copy.key);
        stored.digests.describe(&mut meta);
        let version = choice.lock().decide(VersionChoice::ByOm);
        let origin = Origin::Copy { version };
        let committed = self.commit(copy.destination, copy.bucket, stored.written, meta, conditions, origin).await;
        if committed.is_err() && version.is_none() {
            // Copying the bytes instead may be slow enough for an early response.
            *choice.lock() = VersionChoice::Open;
        }
        Ok((finish_upload(stored.upload, committed)?, stored.digests))
    }

    /// Chooses the ID of the version that a request will create, in the format of `CommitKey.version`. Returns `None`
    /// if versioning is not enabled.
    async fn assign_version(&self, request: &Request) -> S3Result<Option<u128>> {
        let object = self.shared.target_object(request)?;
        if self.shared.bucket(request, &object.bucket).await?.versioning() != om::Versioning::Enabled {
            return Ok(None);
        }
        // The caller needs no permission to read the key, because only its generation is used.
        let ctx = request.call_context(Admission::ByS3Rules, self.shared.timeout());
        let lookup = om::LookupKey {
            bucket: Some(object.address()),
            key: object.key,
            markers: true,
            only_range: true,
            ..Default::default()
        };
        let generation = match self.shared.client.lookup_key(&ctx, lookup).await {
            Ok(found) => found.info.map_or(0, |info| info.generation),
            Err(error) if error.code == ErrorCode::KeyNotFound => 0,
            Err(error) => return Err(error.into()),
        };
        Ok(Some((u128::from(generation) << 64) | u128::from(self.shared.env.rng.next_u64())))
    }
}

/// Returns the metadata of a copy without its digests: what it inherits, and for the rest what the request sets.
fn new_meta(mut requested: om::ObjectMeta, inherited: om::ObjectMeta, inherit: Inherit) -> om::ObjectMeta {
    if inherit.metadata {
        requested.headers.retain(|name, _| HEADERS_NOT_INHERITED.contains(&name.as_str()));
        requested.headers.extend(inherited.headers);
        requested.user = inherited.user;
    }
    if inherit.tags {
        requested.tags = inherited.tags;
    }
    requested
}

/// Parses the `x-amz-checksum-algorithm` header.
///
/// # Errors
/// `InvalidRequest` if the algorithm is not supported.
pub(super) fn requested_algorithm(headers: &HeaderMap) -> S3Result<Option<Algorithm>> {
    match headers.get("x-amz-checksum-algorithm") {
        None => Ok(None),
        Some(name) => match Algorithm::from_name(name.as_bytes()) {
            Some(algorithm) => Ok(Some(algorithm)),
            None => Err(S3Error::new(
                S3Code::InvalidRequest,
                "x-amz-checksum-algorithm must be CRC32, CRC32C, CRC64NVME, SHA1 or SHA256",
            )),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_copy_sources() {
        let read = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("x-amz-copy-source", value.parse().unwrap());
            CopySource::from_header(&headers, COPY_SOURCE)
                .map(|source| (source.bucket, source.key.to_vec(), source.version))
                .map_err(|error| error.code)
        };
        let found_version = |bucket: &str, key: &str, version: &str| {
            Ok((bucket.to_owned(), key.as_bytes().to_vec(), version.to_owned()))
        };
        let found = |bucket: &str, key: &str| found_version(bucket, key, "");
        assert_eq!(read("b/k"), found("b", "k"));
        assert_eq!(read("/b/k/l"), found("b", "k/l"));
        assert_eq!(read("b%2Fk"), found("b", "k"));
        assert_eq!(read("b/a+b%2Bc%20d"), found("b", "a b+c d"));
        assert_eq!(read("b/%E2%82%AC%3F"), found("b", "€?"));
        assert_eq!(read("b/k?versionId=null"), found_version("b", "k", "null"));
        assert_eq!(read("b//k"), found("b", "/k"));
        for bad in ["", "b", "/b", "b/", "/", "//k", "b/k?x=y", "b/k?versionId="] {
            assert_eq!(read(bad), Err(S3Code::InvalidArgument), "{bad}");
        }
        assert_eq!(read(&format!("b/{}", "k".repeat(1025))), Err(S3Code::KeyTooLongError));
    }
}
