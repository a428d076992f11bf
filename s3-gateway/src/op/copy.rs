//! CopyObject, and the source handling that it shares with UploadPartCopy (S3 API, "CopyObject").
//!
//! A block belongs to exactly one key, so a copy reads and rewrites the data. The data streams through the gateway in a
//! bounded window of chunks.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use http::HeaderMap;
use ozone_client::proto::om::v1 as om;
use ozone_common::limits::PUT_LENGTH_MAX;
use ozone_common::{Error, ErrorCode};
use ozone_iam::Action;
use ozone_s3::etag::ETag;

use super::backend::{Backend, ObjectReader};
use super::error_details::name_missing;
use super::get::encryption_of;
use super::lifecycle::put_expiration;
use super::object::{Origin, put_conditions, strict_text};
use super::put::{StoredBody, finish_upload};
use super::version::{put_new_version, put_source_version, version_id};
use super::{Admission, ObjectRef, Request, write_checksum};
use crate::access;
use crate::body::{Algorithm, DigestOptions, Digester};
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
    object: ObjectRef,
    found: om::KeyFound,
    pub info: om::KeyInfo,
    /// The decryption key, if the source is encrypted.
    lock: Option<EncryptionKey>,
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
                let customer = customer_key_for_source(headers)?;
                let purpose = (&object, ozone_iam::ServiceAction::Decrypt);
                let lock = self.existing_key(request, purpose, encryption_of(&info), customer.as_ref()).await?;
                Ok(ResolvedSource { source, object, found, info, lock })
            }
            ConditionResult::NotModified if conditions.if_none_match.is_some() => failed("If-None-Match"),
            ConditionResult::NotModified => failed("If-Modified-Since"),
            ConditionResult::Failed(name) => failed(name),
        }
    }

    /// Copies a byte range of the source into new blocks of the destination bucket, without committing them.
    ///
    /// # Errors
    /// The errors of the upload, the reader and the writer.
    pub(super) async fn store_copy(
        &self,
        destination: &ObjectRef,
        commit: om::authorize::Op,
        bucket: &om::BucketInfo,
        resolved: &ResolvedSource,
        range: Range<u64>,
        algorithm: Algorithm,
        lock: Option<&EncryptionKey>,
    ) -> S3Result<StoredBody<B>> {
        let length = range.end - range.start;
        let mut upload = self.uploads.begin(&self.shared.client, &destination.ctx, commit, Some(length)).await?;
        self.shared.client.await_placement(&destination.ctx, bucket, Some(length)).await?;
        let _reservation = self.shared.reserve_copy(length).await?;
        let source = resolved.object.address();
        let mut reader =
            self.open_reader(&resolved.object.ctx, &source, &resolved.found, range, resolved.lock.as_ref())?;
        let (mut writer, salt) = self.open_writer(&destination.ctx, bucket, Some(length), lock)?;
        let required_digests = DigestOptions { md5: true, stored: Some(algorithm), ..DigestOptions::default() };
        let mut digester = Digester::new(required_digests, self.shared.md5.clone());
        while let Some(bytes) = reader.next().await? {
            digester.ready().await?;
            digester.push(&bytes);
            upload.write(&mut writer, bytes).await?;
        }
        if digester.length() != length {
            return Err(Error::internal(format!(
                "the copy source ended after {} of {length} bytes",
                digester.length()
            ))
            .into());
        }
        let digests = digester.finish().await?.to_store()?;
        let written = writer.finish(&destination.ctx.renewed(self.shared.timeout())).await?;
        let overhead = written.length - length;
        Ok(StoredBody { upload, written, digests, client_checksum: None, salt, overhead, length })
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
            || object_meta::NOT_COPIED.into_iter().any(|name| request.headers.contains_key(name))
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
        let source_meta = resolved.info.meta.clone().unwrap_or_default();
        let from_source = source_meta.checksum.as_ref().and_then(|sum| Algorithm::from_number(sum.algorithm));
        let algorithm = requested.or(from_source).unwrap_or(Algorithm::DEFAULT);
        let tags = if tagging == Directive::Copy { source_meta.tags } else { request_meta.tags.clone() };
        let mut meta = match directive {
            Directive::Replace => request_meta,
            Directive::Copy => {
                let mut headers = source_meta.headers;
                for name in object_meta::NOT_COPIED {
                    headers.remove(name);
                    if let Some(text) = request_meta.headers.get(name) {
                        headers.insert(name.to_owned(), text.clone());
                    }
                }
                om::ObjectMeta { headers, user: source_meta.user, lock: request_meta.lock, ..Default::default() }
            }
        };
        if tagging == Directive::Copy && !tags.is_empty() {
            let version = &resolved.source.version;
            let action = access::action(Op::GetObjectTagging, !version.is_empty());
            self.access.authorize_on_found_object(&request, &resolved.object, action, &resolved.info, version).await?;
        }
        let bucket = self.shared.bucket(&request, &destination.bucket).await?;
        if tagging == Directive::Copy && (request.headers.contains_key(object_meta::TAGGING) || !tags.is_empty()) {
            // The new object's tags are known only now, so authorize again for policies with conditions on tags.
            request.extras.tags = Some(tags.clone());
            self.access.authorize_also(&mut request, &bucket, Action::PutObject, &destination.key)?;
            destination = self.shared.target_object(&request)?;
        }
        meta.tags = tags;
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
        // The early response or the commit sets this, whichever comes first, so both use the same version ID.
        let assigned_version = Arc::new(OnceLock::<Option<u128>>::new());
        let service = self.clone();
        let version = assigned_version.clone();
        let work = async move {
            let commit = destination.planned_commit(&meta, conditions.clone(), Origin::Put);
            let key = lock.as_ref();
            let stored =
                service.store_copy(&destination, commit, &write_bucket, &resolved, 0..length, algorithm, key).await?;
            meta.encryption = stored.encryption(lock.as_ref());
            stored.digests.describe(&mut meta);
            let origin = Origin::Copy { version: *version.get_or_init(|| None) };
            let committed = service.commit(&destination, &write_bucket, stored.written, meta, conditions, origin).await;
            let committed = finish_upload(stored.upload, committed)?;
            put_new_version(&mut headers, &committed.version);
            put_expiration(&mut headers, &bucket, &destination.key, length, &tags, committed.modified_ms);
            let result = document("CopyObjectResult", |out| {
                out.value("LastModified", iso_8601(committed.modified_ms));
                out.text("ETag", &stored.digests.etag().quoted());
                write_checksum(out, Some(&stored.digests.checksum.to_om()), true);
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
            Ok(Some(version)) if assigned_version.set(Some(version)).is_ok() => {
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
