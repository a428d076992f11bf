//! A bucket's default encryption (S3 API, "PutBucketEncryption", "GetBucketEncryption", "DeleteBucketEncryption").

use http::HeaderMap;
use ozone_client::proto::om::v1::{self as om, SettingKind};

use super::Request;
use super::backend::Backend;
use super::bucket_cache::Bucket;
use crate::encryption::{EncryptionMode, requested_encryption};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::Gateway;
use crate::response::Response;
use crate::xml::{document, parse};

/// LIMIT: maximum size of an encryption configuration in bytes.
const CONFIGURATION_MAX: usize = 16 << 10;
const ROOT: &str = "ServerSideEncryptionConfiguration";

/// Returns the encryption for a new object: the one in the request headers, or else the bucket's default.
///
/// # Errors
/// The errors of [`writing`].
pub(super) fn effective_encryption(headers: &HeaderMap, bucket: &Bucket) -> S3Result<Option<EncryptionMode>> {
    match (requested_encryption(headers)?, &bucket.settings.encryption) {
        (None, Some(default)) => default_protection(default).map(Some),
        (requested, _) => Ok(requested),
    }
}

fn default_protection(default: &om::DefaultEncryption) -> S3Result<EncryptionMode> {
    EncryptionMode::from_algorithm(&default.algorithm, Some(default.key.as_str()).filter(|key| !key.is_empty()), None)
}

fn parse_configuration(bytes: &[u8]) -> S3Result<om::DefaultEncryption> {
    let malformed = |message: &'static str| S3Error::new(S3Code::MalformedXML, message);
    let root = parse(bytes, ROOT)?;
    root.allow_only(&["Rule"])?;
    let mut rules = root.all("Rule");
    let (Some(rule), None) = (rules.next(), rules.next()) else {
        return Err(malformed("the configuration must contain exactly one Rule"));
    };
    rule.allow_only(&["ApplyServerSideEncryptionByDefault", "BucketKeyEnabled"])?;
    let default = rule.all("ApplyServerSideEncryptionByDefault").next();
    let default = default.ok_or_else(|| malformed("a Rule must contain ApplyServerSideEncryptionByDefault"))?;
    default.allow_only(&["SSEAlgorithm", "KMSMasterKeyID"])?;
    let parsed = om::DefaultEncryption {
        algorithm: default.require("SSEAlgorithm")?.trim().to_owned(),
        key: default.get("KMSMasterKeyID")?.unwrap_or_default().trim().to_owned(),
        bucket_key: match rule.get("BucketKeyEnabled")?.map(str::trim) {
            None => None,
            Some("true") => Some(true),
            Some("false") => Some(false),
            Some(_) => return Err(malformed("BucketKeyEnabled must be true or false")),
        },
    };
    default_protection(&parsed)?;
    Ok(parsed)
}

impl<B: Backend> Gateway<B> {
    /// Returns a bucket's default encryption.
    pub(super) async fn get_bucket_encryption(&self, request: Request) -> S3Result<Response> {
        let default: Option<om::DefaultEncryption> = self.get_setting(&request, SettingKind::Encryption).await?;
        let om::DefaultEncryption { algorithm, key, bucket_key } =
            default.ok_or(S3Code::ServerSideEncryptionConfigurationNotFoundError)?;
        Ok(Response::xml(document(ROOT, |out| {
            out.element("Rule", |out| {
                out.element("ApplyServerSideEncryptionByDefault", |out| {
                    out.text("SSEAlgorithm", &algorithm);
                    if !key.is_empty() {
                        out.text("KMSMasterKeyID", &key);
                    }
                });
                out.value("BucketKeyEnabled", bucket_key.unwrap_or(false));
            });
        })))
    }

    /// Sets a bucket's default encryption.
    pub(super) async fn put_bucket_encryption(&self, mut request: Request) -> S3Result<Response> {
        let (document, _reservation) = self.read_document(&mut request, CONFIGURATION_MAX).await?;
        self.put_setting(&request, SettingKind::Encryption, &parse_configuration(&document)?).await?;
        Ok(Response::ok())
    }
}
