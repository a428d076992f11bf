//! Multipart uploads (S3 API, "CreateMultipartUpload", "UploadPart", "UploadPartCopy", "CompleteMultipartUpload",
//! "AbortMultipartUpload").

use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, TryFutureExt};
use http::HeaderMap;
use http::header::HeaderValue;
use ozone_client::proto::om::v1 as om;
use ozone_common::limits::{PART_NUMBER_MAX, PUT_LENGTH_MAX};
use ozone_common::{Error, ErrorCode};
use ozone_s3::etag::ETag;
use ozone_s3::range::parse_copy_range;
use ozone_s3::upload::{ChecksumKind, UploadSettings, part_md5};
use tokio::task::spawn_blocking;

use super::backend::Backend;
use super::copy::requested_algorithm;
use super::copy_data::DataCopy;
use super::lifecycle::{put_abort_date, put_expiration};
use super::object::{self, CHECKSUM_TYPE, put_checksum, put_etag};
use super::put::{StoredBody, finish_upload, too_large};
use super::version::{put_new_version, put_source_version, put_upload_version};
use super::{ObjectRef, Request, checksum_type, write_checksum};
use crate::body::{Algorithm, Checksum};
use crate::encryption::{customer_key_for_part, put_encryption_headers, put_new_encryption_headers};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::ObjectService;
use crate::object_meta;
use crate::response::Response;
use crate::time::iso_8601;
use crate::xml::{Element, document, parse};

/// LIMIT: maximum size of a CompleteMultipartUpload body in bytes. 10,000 parts with an ETag and a SHA-256 each take
/// about 2.5 MiB.
const COMPLETE_MAX: usize = 8 << 20;

/// Parses the checksum headers of CreateMultipartUpload.
///
/// # Errors
/// `InvalidRequest` for combinations that S3 does not support: a full-object SHA hash, a composite CRC64NVME, or a type
/// without an algorithm.
fn requested_kind(headers: &HeaderMap) -> S3Result<Option<ChecksumKind>> {
    let invalid = |message: String| Err(S3Error::new(S3Code::InvalidRequest, message));
    let composite = is_composite_requested(headers)?;
    let Some(algorithm) = requested_algorithm(headers)? else {
        return match composite {
            Some(_) => invalid("x-amz-checksum-type requires x-amz-checksum-algorithm".to_owned()),
            None => Ok(None),
        };
    };
    let composite = composite.unwrap_or(algorithm != Algorithm::Crc64Nvme);
    let is_supported = if composite { algorithm != Algorithm::Crc64Nvme } else { algorithm.is_crc() };
    if !is_supported {
        let kind = checksum_type(composite);
        let name = algorithm.name();
        return invalid(format!("the checksum type {kind} cannot be used with {name}"));
    }
    Ok(Some(ChecksumKind { algorithm, composite }))
}

/// Returns whether `x-amz-checksum-type` is `COMPOSITE`, or `None` if the header is absent.
fn is_composite_requested(headers: &HeaderMap) -> S3Result<Option<bool>> {
    match headers.get(&CHECKSUM_TYPE).map(HeaderValue::as_bytes) {
        None => Ok(None),
        Some(b"COMPOSITE") => Ok(Some(true)),
        Some(b"FULL_OBJECT") => Ok(Some(false)),
        Some(_) => Err(S3Error::new(S3Code::InvalidRequest, "x-amz-checksum-type must be COMPOSITE or FULL_OBJECT")),
    }
}

/// Returns the commit of a request's part, without its data.
fn planned_part(request: &Request, object: &ObjectRef) -> S3Result<om::CommitPart> {
    let part = object::part_number(request.query.bytes("partNumber").unwrap_or_default())?;
    let bucket = Some(object.address());
    let key = object.key.clone();
    let upload = request.upload_id()?;
    Ok(om::CommitPart { bucket, key, upload, part, ..Default::default() })
}

/// Parses the part list of a CompleteMultipartUpload request.
fn parse_parts(bytes: &[u8]) -> S3Result<Vec<om::CompletedPart>> {
    let malformed = |message: String| S3Error::new(S3Code::MalformedXML, message);
    let root = parse(bytes, "CompleteMultipartUpload")?;
    let mut parts = Vec::new();
    for element in root.all("Part") {
        let number = element.require("PartNumber")?.trim();
        let part = match number.parse::<u32>() {
            Ok(part) if (1..=PART_NUMBER_MAX).contains(&part) => part,
            Ok(_) => {
                let message = format!("PartNumber must be from 1 to {PART_NUMBER_MAX}");
                return Err(S3Error::invalid_argument("PartNumber", number.as_bytes(), message));
            }
            Err(_) => return Err(malformed("PartNumber is not a number".to_owned())),
        };
        // An ETag that is not an MD5 matches no part. Let the OM report that, because it first checks that the upload
        // exists.
        let md5 = part_md5(element.require("ETag")?).unwrap_or_default();
        // If a part is listed twice in a row, the last entry wins.
        parts.pop_if(|previous: &mut om::CompletedPart| previous.part == part);
        parts.push(om::CompletedPart { part, md5, checksum: part_checksum(element)? });
    }
    if parts.is_empty() || parts.len() > PART_NUMBER_MAX as usize {
        return Err(malformed(format!("expected 1 to {PART_NUMBER_MAX} parts, found {}", parts.len())));
    }
    Ok(parts)
}

fn part_checksum(element: &Element<'_>) -> S3Result<Option<om::Checksum>> {
    let mut found = None;
    for algorithm in Algorithm::ALL {
        let Some(text) = element.get(algorithm.element())? else { continue };
        let Some(sum) = Checksum::from_base64(algorithm, text.trim().as_bytes()) else {
            let message = format!("the value of {} is invalid", algorithm.element());
            return Err(S3Error::new(S3Code::InvalidRequest, message));
        };
        if found.replace(sum.to_om()).is_some() {
            return Err(S3Error::new(S3Code::InvalidRequest, "a part has more than one checksum"));
        }
    }
    Ok(found)
}

/// Parses the whole-object checksum in the headers of CompleteMultipartUpload. A composite checksum ends in `-N`, where
/// N is the number of parts.
fn expected_checksum(headers: &HeaderMap, parts: usize) -> S3Result<Option<om::Checksum>> {
    let mut found = None;
    for algorithm in Algorithm::ALL {
        for value in headers.get_all(algorithm.header()) {
            // A non-ASCII value becomes empty, and is rejected below as an invalid checksum.
            let text = value.to_str().unwrap_or_default();
            let (value, count) = match text.split_once('-') {
                Some((value, count)) => (value, Some(count)),
                None => (text, None),
            };
            let Some(sum) = Checksum::from_base64(algorithm, value.as_bytes()) else {
                let message = format!("the value for {} is invalid", algorithm.header());
                return Err(S3Error::new(S3Code::InvalidRequest, message));
            };
            if count.is_some_and(|count| count.parse() != Ok(parts)) {
                return Err(S3Error::new(S3Code::BadDigest, "the checksum's part count does not match the part list"));
            }
            if found.replace(sum.to_om()).is_some() {
                let message = "expected a single x-amz-checksum-* header, found several";
                return Err(S3Error::new(S3Code::InvalidRequest, message));
            }
        }
    }
    Ok(found)
}

fn object_size(headers: &HeaderMap) -> S3Result<Option<u64>> {
    const NAME: &str = "x-amz-mp-object-size";
    match object::strict_text(headers, NAME)? {
        None => Ok(None),
        Some(text) => match text.parse() {
            Ok(size) => Ok(Some(size)),
            Err(_) => Err(S3Error::invalid_argument(NAME, text.as_bytes(), "the object size is not a number")),
        },
    }
}

impl<B: Backend> ObjectService<B> {
    /// Starts a multipart upload.
    pub(super) async fn create_multipart_upload(&self, request: Request) -> S3Result<Response> {
        let object = self.shared.target_object(&request)?;
        let requested = requested_kind(&request.headers)?;
        let mut meta = object_meta::from_headers(&request.headers)?;
        meta.checksum = Some(requested.unwrap_or(ChecksumKind::DEFAULT).to_om());
        let bucket = self.shared.bucket(&request, &object.bucket).await?;
        self.permissions.apply_ownership(&request, &bucket, &object.key, &mut meta).await?;
        meta.encryption = self.new_object_key(&request, &bucket).await?.map(|lock| lock.encryption);
        let encryption = meta.encryption.clone();
        self.apply_storage_class(&bucket, &mut meta)?;
        let initiate = om::InitiateUpload { bucket: Some(object.address()), key: object.key.clone(), meta: Some(meta) };
        let om::UploadInitiated { upload, initiated_ms } =
            self.shared.client.initiate_upload(&object.ctx, initiate).await?;
        let mut response = Response::xml(document("InitiateMultipartUploadResult", |out| {
            out.text("Bucket", &object.bucket);
            out.bytes("Key", &object.key);
            out.text("UploadId", &upload);
        }));
        put_new_encryption_headers(&mut response.headers, encryption.as_ref());
        put_upload_version(&mut response.headers, &bucket, &upload);
        put_abort_date(&mut response.headers, &bucket, &object.key, initiated_ms);
        if let Some(ChecksumKind { algorithm, composite }) = requested {
            let headers = &mut response.headers;
            headers.insert("x-amz-checksum-algorithm", HeaderValue::from_static(algorithm.name()));
            headers.insert(CHECKSUM_TYPE.clone(), HeaderValue::from_static(checksum_type(composite)));
        }
        Ok(response)
    }

    /// Fetches an upload's checksum, encryption and replication settings. This also verifies that the upload exists
    /// before any data of a part is read.
    async fn upload_settings(&self, object: &ObjectRef, upload: &str) -> Result<UploadSettings, Error> {
        let request = UploadSettings::request(object.address(), object.key.clone(), upload.to_owned());
        Ok(UploadSettings::new(self.shared.client.list_parts(&object.ctx, request).await?))
    }

    async fn commit_part(
        &self,
        object: &ObjectRef,
        part: om::CommitPart,
        stored: StoredBody<B>,
    ) -> S3Result<om::PartCommitted> {
        let StoredBody { upload, written, digests, salt, overhead, .. } = stored;
        let (part, _hold) = written.into_part(digests.describe_part(part));
        // The gateway has encrypted the data itself, so the writer knows neither value.
        let part = om::CommitPart { salt, overhead, ..part };
        let committed = self.shared.client.commit_part(&object.ctx.renewed(self.shared.timeout()), part).await;
        finish_upload(upload, committed.map_err(S3Error::from))
    }

    async fn bucket_for_parts(&self, object: &ObjectRef, settings: &UploadSettings) -> S3Result<om::BucketInfo> {
        let request = om::InfoBucket { address: Some(object.address()) };
        Ok(settings.bucket_for_parts(self.shared.client.info_bucket(&object.ctx, request).await?))
    }

    /// Stores the request body as a part.
    pub(super) async fn upload_part(&self, mut request: Request) -> S3Result<Response> {
        let object = self.shared.target_object(&request)?;
        let part = planned_part(&request, &object)?;
        let settings = self.upload_settings(&object, &part.upload).await?;
        let kind = settings.kind;
        let encryption = settings.encryption.as_ref();
        let customer_key = customer_key_for_part(&request.headers, encryption)?;
        let purpose = (&object, ozone_iam::ServiceAction::GenerateDataKey);
        let lock = self.existing_key(&request, purpose, encryption, customer_key.as_ref()).await?;
        let announced = request.body.declared_checksum();
        if let Some(announced) = announced
            && announced != kind.algorithm
            && kind != ChecksumKind::DEFAULT
        {
            let message = format!(
                "the part has a {} checksum, but the upload was created with {}",
                announced.name(),
                kind.algorithm.name()
            );
            return Err(S3Error::new(S3Code::InvalidRequest, message));
        }
        let bucket = self.bucket_for_parts(&object, &settings).await?;
        let commit = om::authorize::Op::CommitPart(part.clone());
        let body = &mut request.body;
        let stored =
            self.store_body(&object, commit, &bucket, Bytes::new(), body, kind.algorithm, lock.as_ref()).await?;
        let mut response = Response::ok();
        put_upload_version(&mut response.headers, &bucket, &part.upload);
        put_etag(&mut response.headers, stored.digests.etag());
        put_checksum(&mut response.headers, Some(&stored.client_checksum.unwrap_or(stored.digests.checksum).to_om()));
        put_encryption_headers(&mut response.headers, encryption);
        response.headers.remove(&CHECKSUM_TYPE);
        self.commit_part(&object, part, stored).await?;
        Ok(response)
    }

    /// Copies an object, or a range of it, into a part.
    pub(super) async fn upload_part_copy(self: Arc<Self>, request: Request) -> S3Result<Response> {
        let object = self.shared.target_object(&request)?;
        let part = planned_part(&request, &object)?;
        let range = match object::strict_text(&request.headers, "x-amz-copy-source-range")? {
            None => None,
            Some(text) => Some(parse_copy_range(text).ok_or_else(|| {
                let message = "the range must be of the form bytes=first-last";
                S3Error::invalid_argument("x-amz-copy-source-range", text.as_bytes(), message)
            })?),
        };
        let settings = self.upload_settings(&object, &part.upload).await?;
        let kind = settings.kind;
        let encryption = settings.encryption.as_ref();
        let customer_key = customer_key_for_part(&request.headers, encryption)?;
        let purpose = (&object, ozone_iam::ServiceAction::GenerateDataKey);
        let lock = self.existing_key(&request, purpose, encryption, customer_key.as_ref()).await?;
        let source = self.find_source(&request, range.as_ref()).await?;
        let length = source.info.length;
        let range = match range {
            Some(range) if range.end > length => {
                let message = format!("the range exceeds the source object's size of {length} bytes");
                return Err(S3Error::new(S3Code::InvalidRange, message).detail("ActualObjectSize", length.to_string()));
            }
            Some(range) => range,
            None => 0..length,
        };
        if range.end - range.start > PUT_LENGTH_MAX {
            return Err(too_large(range.end - range.start));
        }
        let bucket = self.bucket_for_parts(&object, &settings).await?;
        let mut headers = HeaderMap::new();
        put_encryption_headers(&mut headers, encryption);
        put_source_version(&mut headers, &source.info.version);
        put_upload_version(&mut headers, &bucket, &part.upload);
        let work = async move {
            let commit = om::authorize::Op::CommitPart(part.clone());
            let (algorithm, key) = (kind.algorithm, lock.as_ref());
            let copy =
                DataCopy { source: &source, range, destination: &object, commit, bucket: &bucket, algorithm, key };
            let commit = |stored: StoredBody<B>| {
                let digests = stored.digests;
                self.commit_part(&object, part.clone(), stored).map_ok(move |committed| (committed, digests))
            };
            let (committed, digests) = self.copy_data(&copy, commit).await?;
            Ok(Response::xml(document("CopyPartResult", |out| {
                out.value("LastModified", iso_8601(committed.modified_ms));
                out.text("ETag", &digests.etag().quoted());
                write_checksum(out, Some(&digests.checksum.to_om()), false);
            })))
        };
        Ok(Response::with_keep_alive(request.id, work.boxed()).await?.with_headers(headers))
    }

    /// Assembles the uploaded parts into an object. This moves no data and takes one commit, like the end of a PUT, so
    /// the response needs no keep-alive and always has its real status and headers.
    pub(super) async fn complete_multipart_upload(&self, mut request: Request) -> S3Result<Response> {
        let upload = request.upload_id()?;
        let mut conditions = object::put_conditions(&request.headers)?;
        let (list, _reservation) = self.shared.read_document(&mut request, COMPLETE_MAX).await?;
        let object = self.shared.target_object(&request)?;
        // Parsing 10,000 parts takes milliseconds, which is too long for a runtime thread.
        let list_to_parse = list.clone();
        let parsed = spawn_blocking(move || parse_parts(&list_to_parse)).await;
        let mut parts = parsed.map_err(|error| Error::internal(format!("failed to parse a part list: {error}")))??;
        let checksum = expected_checksum(&request.headers, parts.len())?;
        let size = object_size(&request.headers)?;
        let requested_composite = is_composite_requested(&request.headers)?;
        // If the upload is missing, an earlier attempt of this request may have completed it. The OM detects that case.
        let encryption = match self.upload_settings(&object, &upload).await {
            Ok(UploadSettings { kind, encryption, .. }) => {
                if requested_composite.is_some_and(|composite| composite != kind.composite) {
                    let message =
                        format!("the upload was created with the checksum type {}", checksum_type(kind.composite));
                    return Err(S3Error::new(S3Code::InvalidRequest, message));
                }
                if kind == ChecksumKind::DEFAULT {
                    // The parts could use any checksum algorithm. Those checksums were verified on upload, but only
                    // CRC64NVME was stored.
                    for part in &mut parts {
                        part.checksum.take_if(|sum| sum.algorithm != kind.algorithm as u32);
                    }
                }
                encryption
            }
            Err(error) if error.code == ErrorCode::UploadNotFound => None,
            Err(error) => return Err(error.into()),
        };
        let etag = super::replica::add_to(&mut conditions, &request).unwrap_or_else(|| ETag::from_parts(&parts));
        let location = self.object_url(&request)?;
        let bucket = self.shared.bucket(&request, &object.bucket).await?;
        let complete = om::CompleteUpload {
            bucket: Some(object.address()),
            key: object.key.clone(),
            upload,
            parts,
            checksum,
            expected_length: size.unwrap_or(0),
            conditions,
        };
        let ctx = object.ctx.renewed(self.shared.timeout());
        let committed = match self.shared.client.complete_upload(&ctx, complete.clone()).await {
            Ok(committed) => committed,
            Err(error) => {
                let error = S3Error::from_conditional_write(error);
                return Err(self.name_rejected_part(error, &object, &complete, list).await);
            }
        };
        let om::KeyInfo { meta, length, .. } = self.lookup_committed(&object, &committed).await.unwrap_or_default();
        let meta = meta.unwrap_or_default();
        let mut response = Response::xml(document("CompleteMultipartUploadResult", |out| {
            out.text("Location", &location);
            out.text("Bucket", &object.bucket);
            out.bytes("Key", &object.key);
            out.text("ETag", &etag.quoted());
            write_checksum(out, meta.checksum.as_ref(), true);
        }));
        put_encryption_headers(&mut response.headers, meta.encryption.as_ref().or(encryption.as_ref()));
        put_new_version(&mut response.headers, &committed.version);
        put_expiration(&mut response.headers, &bucket, &object.key, length, &meta.tags, committed.modified_ms);
        Ok(response)
    }

    /// Looks up the object that a commit created. Returns `None` if the lookup fails, for example because the object
    /// was already overwritten.
    async fn lookup_committed(&self, object: &ObjectRef, committed: &om::KeyCommitted) -> Option<om::KeyInfo> {
        let request = om::LookupKey {
            bucket: Some(object.address()),
            key: object.key.clone(),
            version: committed.version.clone(),
            content: committed.generation,
            only_range: true,
            ..Default::default()
        };
        match self.shared.client.lookup_key(&object.ctx.renewed(self.shared.timeout()), request).await {
            Ok(found) => found.info,
            Err(error) => {
                // The upload is complete, so omitting the checksum from the response is not a failure.
                tracing::debug!(%error, request_id = object.ctx.id(), "failed to look up a completed object");
                None
            }
        }
    }

    /// Aborts a multipart upload.
    pub(super) async fn abort_multipart_upload(&self, request: Request) -> S3Result<Response> {
        let object = self.shared.target_object(&request)?;
        let upload = request.upload_id()?;
        let bucket = self.shared.bucket(&request, &object.bucket).await?;
        let mut response = Response::no_content();
        put_upload_version(&mut response.headers, &bucket, &upload);
        let abort = om::AbortUpload { bucket: Some(object.address()), key: object.key.clone(), upload };
        self.shared.client.abort_upload(&object.ctx, abort).await?;
        Ok(response)
    }
}
