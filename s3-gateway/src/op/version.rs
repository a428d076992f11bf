//! Object versioning (S3 API, "PutBucketVersioning", "GetBucketVersioning", "ListObjectVersions"), and the version
//! handling that other operations share.

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use ozone_client::proto::om::v1::{self as om, SettingKind};
use ozone_common::{Error, ErrorCode};

use super::backend::Backend;
use super::list::{write_object_summary, write_owner};
use super::{ObjectRef, Request, action, page};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::MetadataService;
use crate::response::Response;
use crate::route::Query;
use crate::time::{http_date, iso_8601};
use crate::xml::{document, parse};

static VERSION_ID: HeaderName = HeaderName::from_static("x-amz-version-id");
static SOURCE_VERSION_ID: HeaderName = HeaderName::from_static("x-amz-copy-source-version-id");
pub(super) static DELETE_MARKER: HeaderName = HeaderName::from_static("x-amz-delete-marker");

/// LIMIT: maximum size of a versioning configuration in bytes.
const VERSIONING_MAX: usize = 4 << 10;

/// Validates a version ID and returns it as a string.
///
/// # Errors
/// `InvalidArgument` if the ID is empty or not UTF-8.
pub(super) fn version_id(value: &[u8]) -> S3Result<&str> {
    let text = std::str::from_utf8(value).ok().filter(|text| !text.is_empty());
    text.ok_or_else(|| S3Error::invalid_argument("versionId", value, "the version ID is empty or not valid UTF-8"))
}

/// Returns the `versionId` query parameter, or an empty string for the latest version.
///
/// # Errors
/// Same as [`version_id`].
pub(super) fn version_of(query: &Query) -> S3Result<&str> {
    query.bytes("versionId").map_or(Ok(""), version_id)
}

fn put_version_header(out: &mut HeaderMap, name: &HeaderName, version: &str) {
    if let Some(value) = HeaderValue::from_bytes(version.as_bytes()).ok().filter(|value| !value.is_empty()) {
        out.insert(name.clone(), value);
    }
}

/// Sets `x-amz-version-id` if the object's bucket has or had versioning enabled.
pub(super) fn put_version(out: &mut HeaderMap, version: &str) {
    put_version_header(out, &VERSION_ID, version);
}

/// Sets `x-amz-version-id` for the version that a write created, unless the ID is `null`.
pub(super) fn put_new_version(out: &mut HeaderMap, version: &str) {
    if version != "null" {
        put_version(out, version);
    }
}

/// Returns the version ID that a multipart upload's object will have, or `None` if versioning is not enabled.
pub(super) fn upload_version<'u>(bucket: &om::BucketInfo, upload: &'u str) -> Option<&'u str> {
    (bucket.versioning() == om::Versioning::Enabled).then_some(upload)
}

/// Sets `x-amz-version-id` to the [`upload_version`].
pub(super) fn put_upload_version(out: &mut HeaderMap, bucket: &om::BucketInfo, upload: &str) {
    put_version(out, upload_version(bucket, upload).unwrap_or_default());
}

/// Sets `x-amz-copy-source-version-id` to the version that was copied.
pub(super) fn put_source_version(out: &mut HeaderMap, version: &str) {
    put_version_header(out, &SOURCE_VERSION_ID, version);
}

/// Fails if the lookup found a delete marker, which has no data to read.
///
/// # Errors
/// `NoSuchKey` if the marker is the latest version, and `MethodNotAllowed` if the client requested it by version ID.
pub(super) fn reject_delete_marker(found: om::KeyFound, requested_version: &str) -> S3Result<om::KeyFound> {
    let Some(info) = found.info.as_ref().filter(|info| info.delete_marker) else { return Ok(found) };
    let error = if requested_version.is_empty() {
        S3Error::from(S3Code::NoSuchKey)
    } else {
        let modified = HeaderValue::try_from(http_date(info.modified_ms));
        let error = S3Error::new(S3Code::MethodNotAllowed, "the version is a delete marker")
            .detail("ResourceType", "DeleteMarker")
            .header(header::ALLOW, HeaderValue::from_static("DELETE"));
        modified.map_or(error.clone(), |modified| error.header(header::LAST_MODIFIED, modified))
    };
    let error = error.header(DELETE_MARKER.clone(), HeaderValue::from_static("true"));
    Err(match HeaderValue::from_bytes(info.version.as_bytes()) {
        Ok(version) => error.header(VERSION_ID.clone(), version),
        Err(_) => error,
    })
}

impl<B: Backend> MetadataService<B> {
    /// Authorizes the request's action, and returns the metadata of the object or of the version in the query.
    ///
    /// # Errors
    /// The errors of [`AccessService::lookup_authorized`] and [`reject_delete_marker`].
    pub(super) async fn stat(&self, request: &Request) -> S3Result<om::KeyInfo> {
        self.stat_with(request, om::LookupKey::default()).await
    }

    /// Like [`MetadataService::stat`], but also returns the parts and the checksum that `wanted` requests.
    pub(super) async fn stat_with(&self, request: &Request, wanted: om::LookupKey) -> S3Result<om::KeyInfo> {
        let mut object = self.shared.target_object(request)?;
        let version = version_of(&request.query)?;
        let lookup = om::LookupKey { version: version.to_owned(), markers: true, ..wanted };
        let found = reject_delete_marker(
            self.access.lookup_authorized(request, action(request), &mut object, lookup).await?,
            version,
        )?;
        Ok(found.info.unwrap_or_default())
    }

    /// Converts the error of an update to an object's metadata. The OM treats a delete marker as missing, so this looks
    /// the version up to return the errors of [`reject_delete_marker`].
    pub(super) async fn metadata_update_error(&self, object: &ObjectRef, version: &str, error: Error) -> S3Error {
        if matches!(error.code, ErrorCode::KeyNotFound | ErrorCode::VersionNotFound) {
            let bucket = Some(object.address());
            let key = object.key.clone();
            let lookup = om::LookupKey {
                bucket,
                key,
                version: version.to_owned(),
                markers: true,
                only_range: true,
                ..Default::default()
            };
            if let Ok(found) = self.shared.client.lookup_key(&object.ctx, lookup).await
                && let Err(marker_error) = reject_delete_marker(found, version)
            {
                return marker_error;
            }
        }
        error.into()
    }

    /// Returns a bucket's versioning state.
    pub(super) async fn get_bucket_versioning(&self, request: Request) -> S3Result<Response> {
        let info = om::InfoBucket { address: Some(request.bucket_address()?) };
        let bucket = self.shared.client.info_bucket(&self.shared.ctx(&request), info).await?;
        let status = match bucket.versioning() {
            om::Versioning::Off => return Ok(Response::xml(document("VersioningConfiguration", |_| {}))),
            om::Versioning::Enabled => "Enabled",
            om::Versioning::Suspended => "Suspended",
        };
        let mfa_delete: Option<om::Empty> = self.shared.get_setting(&request, SettingKind::MfaDeleteDisabled).await?;
        Ok(Response::xml(document("VersioningConfiguration", |out| {
            out.value("Status", status);
            if mfa_delete.is_some() {
                out.value("MfaDelete", "Disabled");
            }
        })))
    }

    /// Enables or suspends versioning of a bucket.
    pub(super) async fn put_bucket_versioning(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.shared.read_document(&mut request, VERSIONING_MAX).await?;
        let root = parse(&bytes, "VersioningConfiguration")?;
        let mfa_delete = root.get("MfaDelete")?;
        if mfa_delete.is_some_and(|mfa| mfa.trim() != "Disabled") {
            return Err(S3Error::not_implemented("MFA delete"));
        }
        let versioning = match root.get("Status")?.map(str::trim) {
            Some("Enabled") => om::Versioning::Enabled,
            Some("Suspended") => om::Versioning::Suspended,
            _ => {
                let message = "the status must be Enabled or Suspended";
                return Err(S3Error::new(S3Code::IllegalVersioningConfigurationException, message));
            }
        };
        let update = om::UpdateBucket {
            address: Some(request.bucket_address()?),
            versioning: Some(versioning as i32),
            ..Default::default()
        };
        let updated = self.shared.client.update_bucket(&self.shared.ctx(&request), update).await;
        self.shared.bucket_cache.invalidate(request.volume(), request.bucket()?.as_str());
        updated?;
        if mfa_delete.is_some() {
            self.shared.change_setting(&request, SettingKind::MfaDeleteDisabled, Some(Bytes::new())).await?;
        }
        Ok(Response::ok())
    }

    /// Lists a page of object versions and delete markers.
    pub(super) async fn list_object_versions(&self, request: Request) -> S3Result<Response> {
        let query = &request.query;
        let text = |name| query.text(name).map(Option::unwrap_or_default);
        let prefix = text("prefix")?;
        let delimiter = text("delimiter")?;
        let key_marker = text("key-marker")?;
        let version_marker = text("version-id-marker")?;
        if !version_marker.is_empty() && key_marker.is_empty() {
            let message = "version-id-marker requires key-marker";
            return Err(S3Error::invalid_argument("version-id-marker", version_marker.as_bytes(), message));
        }
        let limit = page::limit(query, "max-keys")?;
        let url_encode = page::url_encoded(query)?;
        let ctx = self.shared.ctx(&request);
        let address = request.bucket_address()?;
        let page = if limit == 0 {
            self.shared.client.info_bucket(&ctx, om::InfoBucket { address: Some(address) }).await?;
            om::VersionList::default()
        } else {
            let list = om::ListVersions {
                bucket: Some(address),
                prefix: prefix.to_owned().into(),
                delimiter: delimiter.to_owned().into(),
                key_marker: key_marker.to_owned().into(),
                version_marker: version_marker.to_owned(),
                limit,
            };
            self.shared.client.list_versions(&ctx, list).await?
        };
        Ok(Response::xml(document("ListVersionsResult", |out| {
            out.text("Name", request.bucket().map_or("", |bucket| bucket.as_str()));
            out.text("Prefix", &page::format_name(prefix.as_bytes(), url_encode));
            out.text("KeyMarker", &page::format_name(key_marker.as_bytes(), url_encode));
            out.text("VersionIdMarker", version_marker);
            if page.truncated {
                out.text("NextKeyMarker", &page::format_name(&page.last_key, url_encode));
                out.text("NextVersionIdMarker", &page.last_version);
            }
            out.value("MaxKeys", limit);
            if !delimiter.is_empty() {
                out.text("Delimiter", &page::format_name(delimiter.as_bytes(), url_encode));
            }
            if url_encode {
                out.value("EncodingType", "url");
            }
            out.value("IsTruncated", page.truncated);
            for version in &page.versions {
                let Some(info) = &version.info else { continue };
                out.element(if info.delete_marker { "DeleteMarker" } else { "Version" }, |out| {
                    out.text("Key", &page::format_name(&info.key, url_encode));
                    out.text("VersionId", if info.version.is_empty() { "null" } else { &info.version });
                    out.value("IsLatest", version.latest);
                    if info.delete_marker {
                        out.value("LastModified", iso_8601(info.modified_ms));
                        write_owner(out, "Owner", &info.owner);
                    } else {
                        write_object_summary(out, info, true);
                    }
                });
            }
            for common_prefix in &page.common_prefixes {
                out.element("CommonPrefixes", |out| out.text("Prefix", &page::format_name(common_prefix, url_encode)));
            }
        })))
    }
}
