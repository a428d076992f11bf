//! ListParts and ListMultipartUploads (S3 API, "ListParts", "ListMultipartUploads").

use ozone_client::proto::om::v1 as om;
use ozone_common::limits::PART_NUMBER_MAX;
use ozone_s3::etag::ETag;

use super::backend::Backend;
use super::lifecycle::put_abort_date;
use super::list::write_owner;
use super::version::{put_upload_version, upload_version};
use super::{Request, checksum_type, page, write_checksum};
use crate::body::Algorithm;
use crate::error::S3Result;
use crate::gateway::BucketService;
use crate::object_meta::{STANDARD, STORAGE_CLASS, storage_class_of};
use crate::response::Response;
use crate::time::iso_8601;
use crate::xml::{Writer, document};

fn write_checksum_kind(out: &mut Writer, sum: Option<&om::Checksum>) {
    if let Some((sum, algorithm)) = sum.and_then(|sum| Some((sum, Algorithm::from_number(sum.algorithm)?))) {
        out.value("ChecksumAlgorithm", algorithm.name());
        out.value("ChecksumType", checksum_type(sum.composite));
    }
}

impl<B: Backend> BucketService<B> {
    /// Lists a page of a multipart upload's parts.
    pub(super) async fn list_parts(&self, request: Request) -> S3Result<Response> {
        let object = self.shared.target_object(&request)?;
        let upload = request.upload_id()?;
        let limit = page::limit(&request.query, "max-parts")?;
        let marker = request.query.number("part-number-marker")?.unwrap_or(0);
        let url_encode = page::url_encoded(&request.query)?;
        let list = om::ListParts {
            bucket: Some(object.address()),
            key: object.key.clone(),
            upload: upload.clone(),
            // Query the OM even for an empty page, to check that the upload exists.
            after_part: if limit == 0 { PART_NUMBER_MAX } else { marker.min(PART_NUMBER_MAX) },
            limit: limit.max(1),
        };
        let page = self.shared.client.list_parts(&object.ctx, list).await?;
        let bucket = self.shared.bucket(&request, &object.bucket).await?;
        let is_bucket_owned = page.meta.as_ref().is_some_and(|meta| meta.is_bucket_owners);
        let owner = if is_bucket_owned { &bucket.owner } else { &page.owner };
        let next = page.parts.last().map_or(marker, |part| part.part);
        let kind = page.meta.as_ref().and_then(|meta| meta.checksum.as_ref());
        let mut response = Response::xml(document("ListPartsResult", |out| {
            out.text("Bucket", &object.bucket);
            out.text("Key", &page::format_name(&object.key, url_encode));
            out.text("UploadId", &upload);
            if url_encode {
                out.value("EncodingType", "url");
            }
            write_owner(out, "Initiator", &page.owner);
            write_owner(out, "Owner", owner);
            out.text("StorageClass", storage_class_of(page.meta.as_ref()));
            out.value("PartNumberMarker", marker);
            out.value("NextPartNumberMarker", next);
            out.value("MaxParts", limit);
            out.value("IsTruncated", page.truncated);
            write_checksum_kind(out, kind);
            for part in &page.parts {
                out.element("Part", |out| {
                    out.value("PartNumber", part.part);
                    out.value("LastModified", iso_8601(part.modified_ms));
                    if let Some(etag) = ETag::from_part_md5(&part.md5) {
                        out.text("ETag", &etag.quoted());
                    }
                    out.value("Size", part.length);
                    write_checksum(out, part.checksum.as_ref(), false);
                });
            }
        }));
        put_upload_version(&mut response.headers, &bucket, &upload);
        put_abort_date(&mut response.headers, &bucket, &object.key, page.initiated_ms);
        Ok(response)
    }

    /// Lists a page of a bucket's incomplete multipart uploads.
    pub(super) async fn list_multipart_uploads(&self, request: Request) -> S3Result<Response> {
        let query = &request.query;
        let get = |name: &str| query.text(name).map(Option::unwrap_or_default);
        let limit = page::limit(query, "max-uploads")?;
        let url_encode = page::url_encoded(query)?;
        let prefix = get("prefix")?;
        let delimiter = get("delimiter")?;
        let key_marker = get("key-marker")?;
        // S3 ignores `upload-id-marker` unless `key-marker` is also set.
        let upload_marker = if key_marker.is_empty() { "" } else { get("upload-id-marker")? };
        let ctx = self.shared.ctx(&request);
        let address = request.bucket_address()?;
        let page = if limit == 0 {
            self.shared.client.info_bucket(&ctx, om::InfoBucket { address: Some(address) }).await?;
            om::UploadList::default()
        } else {
            let list = om::ListUploads {
                bucket: Some(address),
                prefix: prefix.to_owned().into(),
                delimiter: delimiter.to_owned().into(),
                key_marker: key_marker.to_owned().into(),
                upload_marker: upload_marker.to_owned(),
                limit,
            };
            self.shared.client.list_uploads(&ctx, list).await?
        };
        let name = |text: &str| page::format_name(text.as_bytes(), url_encode).into_owned();
        let (next_key, next_upload) = next_markers(&page);
        let bucket_name = request.bucket()?.as_str();
        let bucket = self.shared.bucket(&request, bucket_name).await?;
        let has_acls = bucket.rules().ownership.acls_enabled();
        Ok(Response::xml(document("ListMultipartUploadsResult", |out| {
            out.text("Bucket", bucket_name);
            out.text("KeyMarker", &name(key_marker));
            out.text("UploadIdMarker", upload_marker);
            if page.truncated {
                out.text("NextKeyMarker", &page::format_name(next_key, url_encode));
                out.text("NextUploadIdMarker", next_upload);
            }
            out.text("Prefix", &name(prefix));
            if !delimiter.is_empty() {
                out.text("Delimiter", &name(delimiter));
            }
            if url_encode {
                out.value("EncodingType", "url");
            }
            out.value("MaxUploads", limit);
            out.value("IsTruncated", page.truncated);
            for upload in &page.uploads {
                out.element("Upload", |out| {
                    out.text("Key", &page::format_name(&upload.key, url_encode));
                    out.text("UploadId", &upload.upload);
                    if let Some(version) = upload_version(&bucket, &upload.upload) {
                        out.text("VersionId", version);
                    }
                    write_owner(out, "Initiator", &upload.owner);
                    write_owner(out, "Owner", if has_acls { &upload.owner } else { &bucket.owner });
                    out.text("StorageClass", upload.headers.get(STORAGE_CLASS).map_or(STANDARD, String::as_str));
                    out.value("Initiated", iso_8601(upload.initiated_ms));
                    write_checksum_kind(out, upload.checksum.as_ref());
                });
            }
            for common_prefix in &page.common_prefixes {
                out.element("CommonPrefixes", |out| out.text("Prefix", &page::format_name(common_prefix, url_encode)));
            }
        })))
    }
}

/// Returns the key and upload ID of the page's last entry. The upload ID is empty if that entry is a common prefix.
fn next_markers(page: &om::UploadList) -> (&[u8], &str) {
    let upload = page.uploads.last().map(|upload| (upload.key.as_ref(), upload.upload.as_str()));
    let common = page.common_prefixes.last().map(|common| (common.as_ref(), ""));
    match (upload, common) {
        (Some(upload), Some(common)) => {
            if upload.0 > common.0 {
                upload
            } else {
                common
            }
        }
        (Some(one), None) | (None, Some(one)) => one,
        (None, None) => (b"", ""),
    }
}
