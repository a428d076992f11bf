//! Adds the elements with which S3's error documents name the subject of an error, such as `Key` or `Condition` (S3
//! API Reference, "Error responses"). The OM's errors carry only a code and a message, so the values come from the
//! request.

use http::HeaderMap;
use ozone_common::ErrorCode;
use ozone_common::limits::PART_LENGTH_MIN;

use super::Request;
use crate::error::{S3Code, S3Error};
use crate::route::{Op, Target};

/// The headers that make a write conditional, as the `Condition` element spells them.
const WRITE_CONDITIONS: [&str; 4] =
    ["If-Match", IF_NONE_MATCH, "x-amz-rename-source-if-match", "x-amz-rename-source-if-none-match"];
const IF_NONE_MATCH: &str = "If-None-Match";

/// Names the missing bucket, key or version in an error, unless the error already names it.
pub(super) fn name_missing(error: S3Error, bucket: &str, key: &[u8], version: &[u8]) -> S3Error {
    let text = String::from_utf8_lossy;
    match error.code {
        S3Code::NoSuchBucket => error.default_detail("BucketName", bucket),
        S3Code::NoSuchKey => error.default_detail("Key", text(key)),
        S3Code::NoSuchVersion => error.default_detail("Key", text(key)).default_detail("VersionId", text(version)),
        _ => error,
    }
}

/// The parts of a request that its error document may name. They outlive the request, which its operation consumes.
pub(super) struct ErrorDetails {
    op: Op,
    target: Target,
    version: Vec<u8>,
    upload: Vec<u8>,
    /// The request's only write condition that compares ETags, or `None` if it has none or several.
    etag_condition: Option<&'static str>,
}

impl ErrorDetails {
    /// Copies the details from a request.
    pub fn of(request: &Request) -> Self {
        let parameter = |name| request.query.bytes(name).unwrap_or_default().to_vec();
        Self {
            op: request.op,
            target: request.target.clone(),
            version: parameter("versionId"),
            upload: parameter("uploadId"),
            etag_condition: only_etag_condition(&request.headers),
        }
    }

    /// Adds the elements that belong to the error's code.
    pub fn add_to(&self, error: S3Error) -> S3Error {
        use S3Code as S;
        let (bucket, key) = match &self.target {
            Target::Service => return error,
            Target::Bucket(bucket) => (bucket.as_str(), &b""[..]),
            Target::Object(bucket, key) => (bucket.as_str(), key.as_bytes()),
        };
        match error.code {
            S::BucketNotEmpty
            | S::NoSuchBucketPolicy
            | S::NoSuchCORSConfiguration
            | S::NoSuchLifecycleConfiguration
            | S::NoSuchPublicAccessBlockConfiguration
            | S::NoSuchTagSet
            | S::NoSuchWebsiteConfiguration
            | S::ObjectLockConfigurationNotFoundError
            | S::OwnershipControlsNotFoundError
            | S::ReplicationConfigurationNotFoundError
            | S::ServerSideEncryptionConfigurationNotFoundError => error.default_detail("BucketName", bucket),
            S::NoSuchUpload | S::InvalidPart | S::InvalidPartOrder => {
                error.default_detail("UploadId", String::from_utf8_lossy(&self.upload))
            }
            S::EntityTooSmall if self.op == Op::CompleteMultipartUpload => {
                error.default_detail("MinSizeAllowed", PART_LENGTH_MIN.to_string())
            }
            S::MethodNotAllowed => {
                // Only operations whose names start with their method can address a delete marker.
                let name = self.op.name().to_ascii_uppercase();
                match ["GET", "HEAD", "PUT", "DELETE"].into_iter().find(|method| name.starts_with(method)) {
                    Some(method) => error.default_detail("Method", method),
                    None => error,
                }
            }
            S::PreconditionFailed => {
                let key_exists = error.cause.as_ref().is_some_and(|cause| cause.code == ErrorCode::KeyAlreadyExists);
                match if key_exists { Some(IF_NONE_MATCH) } else { self.etag_condition } {
                    Some(condition) => error.default_detail("Condition", condition),
                    None => error,
                }
            }
            _ => name_missing(error, bucket, key, &self.version),
        }
    }
}

fn only_etag_condition(headers: &HeaderMap) -> Option<&'static str> {
    let mut conditions =
        WRITE_CONDITIONS.into_iter().filter(|name| headers.get(*name).is_some_and(|value| value != "*"));
    conditions.next().filter(|_| conditions.next().is_none())
}
