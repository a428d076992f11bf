//! A bucket's default encryption (S3 API, "PutBucketEncryption", "GetBucketEncryption", "DeleteBucketEncryption").

use http::HeaderMap;
use ozone_client::proto::om::v1::{self as om, SettingKind};

use super::Request;
use super::backend::Backend;
use super::bucket_cache::Bucket;
use crate::encryption::{EncryptionMode, requested_encryption};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::BucketService;
use crate::response::Response;
use crate::xml::{document, parse};

/// LIMIT: maximum size of an encryption configuration in bytes.
pub(super) const CONFIGURATION_MAX: usize = 16 << 10;
const ROOT: &str = "ServerSideEncryptionConfiguration";
/// The only encryption type that a bucket can block.
const SSE_C: &str = "SSE-C";

/// Returns the encryption for a new object: the one in the request headers, or else the bucket's default.
///
/// # Errors
/// `AccessDenied` if the bucket blocks the requested encryption, and the errors of [`requested_encryption`].
pub(super) fn effective_encryption(headers: &HeaderMap, bucket: &Bucket) -> S3Result<Option<EncryptionMode>> {
    match (requested_encryption(headers)?, &bucket.settings.encryption) {
        (None, Some(default)) if !default.algorithm.is_empty() => default_protection(default).map(Some),
        (Some(EncryptionMode::Customer(_)), Some(default))
            if default.blocked_types.iter().any(|name| name == SSE_C) =>
        {
            Err(S3Error::new(S3Code::AccessDenied, "the bucket's encryption configuration blocks uploads with SSE-C"))
        }
        (requested, _) => Ok(requested),
    }
}

fn default_protection(default: &om::DefaultEncryption) -> S3Result<EncryptionMode> {
    EncryptionMode::from_algorithm(&default.algorithm, Some(default.key.as_str()).filter(|key| !key.is_empty()), None)
}

pub(super) fn parse_configuration(bytes: &[u8]) -> S3Result<om::DefaultEncryption> {
    let malformed = |message: &'static str| S3Error::new(S3Code::MalformedXML, message);
    let root = parse(bytes, ROOT)?;
    root.allow_only(&["Rule"])?;
    let mut rules = root.all("Rule");
    let (Some(rule), None) = (rules.next(), rules.next()) else {
        return Err(malformed("the configuration must contain exactly one Rule"));
    };
    rule.allow_only(&["ApplyServerSideEncryptionByDefault", "BucketKeyEnabled", "BlockedEncryptionTypes"])?;
    let mut parsed = om::DefaultEncryption {
        bucket_key: match rule.get("BucketKeyEnabled")?.map(str::trim) {
            None => None,
            Some("true") => Some(true),
            Some("false") => Some(false),
            Some(_) => return Err(malformed("BucketKeyEnabled must be true or false")),
        },
        ..Default::default()
    };
    if let Some(blocked) = rule.child("BlockedEncryptionTypes")? {
        blocked.allow_only(&["EncryptionType"])?;
        parsed.blocked_types = blocked.texts("EncryptionType")?;
        if parsed.blocked_types.iter().any(|name| name != SSE_C && name != "NONE") {
            return Err(malformed("a blocked EncryptionType must be SSE-C or NONE"));
        }
    }
    if let Some(default) = rule.child("ApplyServerSideEncryptionByDefault")? {
        default.allow_only(&["SSEAlgorithm", "KMSMasterKeyID"])?;
        parsed.algorithm = default.require("SSEAlgorithm")?.trim().to_owned();
        parsed.key = default.get("KMSMasterKeyID")?.unwrap_or_default().trim().to_owned();
        default_protection(&parsed)?;
    } else if parsed.blocked_types.is_empty() {
        return Err(malformed("a Rule must contain ApplyServerSideEncryptionByDefault or BlockedEncryptionTypes"));
    }
    Ok(parsed)
}

impl<B: Backend> BucketService<B> {
    /// Returns a bucket's default encryption.
    pub(super) async fn get_bucket_encryption(&self, request: Request) -> S3Result<Response> {
        let default: Option<om::DefaultEncryption> = self.shared.get_setting(&request, SettingKind::Encryption).await?;
        let om::DefaultEncryption { algorithm, key, bucket_key, blocked_types } =
            default.ok_or(S3Code::ServerSideEncryptionConfigurationNotFoundError)?;
        Ok(Response::xml(document(ROOT, |out| {
            out.element("Rule", |out| {
                if !algorithm.is_empty() {
                    out.element("ApplyServerSideEncryptionByDefault", |out| {
                        out.text("SSEAlgorithm", &algorithm);
                        if !key.is_empty() {
                            out.text("KMSMasterKeyID", &key);
                        }
                    });
                }
                out.value("BucketKeyEnabled", bucket_key.unwrap_or(false));
                if !blocked_types.is_empty() {
                    out.element("BlockedEncryptionTypes", |out| {
                        blocked_types.iter().for_each(|name| out.text("EncryptionType", name));
                    });
                }
            });
        })))
    }

    /// Sets a bucket's default encryption.
    pub(super) async fn put_bucket_encryption(&self, mut request: Request) -> S3Result<Response> {
        let (document, _reservation) = self.shared.read_document(&mut request, CONFIGURATION_MAX).await?;
        self.shared.put_setting(&request, SettingKind::Encryption, &parse_configuration(&document)?).await?;
        Ok(Response::ok())
    }
}
