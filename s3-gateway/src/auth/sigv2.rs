//! Signature Version 2 for presigned URLs (S3 User Guide, "Signing and authenticating REST requests", "Query string
//! request authentication alternative").
//!
//! boto3 and AWS CLI 1 still presign with version 2 by default. The gateway accepts version 2 only in URLs, because
//! every client can sign the `Authorization` header with version 4.
//!
//! A version 2 signature covers less than version 4: it omits the host, the body, and all parameters except
//! [`SIGNED_PARAMETERS`]. A URL with any other parameter is rejected, because its holder could otherwise turn it into a
//! different operation.
//!
//! This module is pure: the caller supplies the secret and checks the time.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use ring::hmac;

use crate::error::{S3Code, S3Error, S3Result};
use crate::route::{Query, percent_decode, percent_encode};

/// Query parameters that the signature covers.
const SIGNED_PARAMETERS: [&str; 37] = [
    "accelerate",
    "acl",
    "analytics",
    "cors",
    "defaultObjectAcl",
    "delete",
    "inventory",
    "lifecycle",
    "location",
    "logging",
    "metrics",
    "notification",
    "object-lock",
    "partNumber",
    "policy",
    "replication",
    "requestPayment",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
    "restore",
    "retention",
    "select",
    "select-type",
    "storageClass",
    "tagging",
    "torrent",
    "uploadId",
    "uploads",
    "versionId",
    "versioning",
    "versions",
    "website",
    "legal-hold",
];
/// Headers that SDKs copy into the query string of a presigned URL.
const HEADERS_IN_QUERY: [&str; 2] = ["content-type", "content-md5"];
static CONTENT_MD5: HeaderName = HeaderName::from_static("content-md5");

/// The signature parameters of a presigned URL, not yet verified.
#[derive(Debug)]
pub(super) struct SignatureParams {
    pub access_key: String,
    signature: [u8; 20],
    /// Expiry time, in seconds since the Unix epoch.
    expires: u64,
}

impl SignatureParams {
    /// Returns the URL's expiry time, in milliseconds since the Unix epoch.
    pub fn expires_ms(&self) -> u64 {
        self.expires.saturating_mul(1000)
    }
}

/// Returns whether a query parameter belongs to the signature rather than to the operation.
pub(crate) fn is_sigv2_parameter(name: &[u8]) -> bool {
    matches!(name, b"AWSAccessKeyId" | b"Signature" | b"Expires")
        || HEADERS_IN_QUERY.iter().any(|header_name| header_name.as_bytes() == name)
}

/// Parses the signature parameters of a presigned URL.
///
/// # Errors
/// `AccessDenied` if a parameter is missing, malformed, or not covered by the signature.
pub(super) fn from_query(query: &Query) -> S3Result<SignatureParams> {
    let denied = |reason: String| S3Error::new(S3Code::AccessDenied, reason);
    let get = |name: &str| -> S3Result<&str> {
        query.text(name).ok().flatten().filter(|value| !value.is_empty()).ok_or_else(|| {
            denied(
                "query-string authentication requires the Signature, Expires and AWSAccessKeyId parameters".to_owned(),
            )
        })
    };
    let expires = get("Expires")?;
    let is_decimal = expires.bytes().all(|digit| digit.is_ascii_digit());
    let expires = expires.parse::<u64>().ok().filter(|_| is_decimal);
    let expires = expires.ok_or_else(|| denied("invalid date (Expires should be seconds since epoch)".to_owned()))?;
    let signature = STANDARD.decode(get("Signature")?).ok().and_then(|bytes| bytes.try_into().ok());
    let unsigned = query.names().find(|name| {
        let signed = SIGNED_PARAMETERS.iter().any(|parameter| parameter.as_bytes() == *name);
        !signed && !is_sigv2_parameter(name) && !name.to_ascii_lowercase().starts_with(b"x-")
    });
    if let Some(name) = unsigned {
        let name = String::from_utf8_lossy(name);
        return Err(denied(format!(
            "signature version 2 does not cover the parameter `{name}`; please use AWS4-HMAC-SHA256"
        )));
    }
    // Values are signed without escaping, so `a=1&b=2` could be either one parameter or two.
    let is_signed = |name: &[u8]| SIGNED_PARAMETERS.iter().any(|parameter| parameter.as_bytes() == name);
    let starts_with_signed_name = |part: &[u8]| is_signed(part.split(|byte| *byte == b'=').next().unwrap_or_default());
    let is_ambiguous = |(name, value): (&[u8], &[u8])| {
        is_signed(name) && value.split(|byte| *byte == b'&').skip(1).any(starts_with_signed_name)
    };
    if query.pairs().any(is_ambiguous) {
        return Err(denied(
            "a query value with an embedded parameter is ambiguous in signature version 2; please use AWS4-HMAC-SHA256"
                .to_owned(),
        ));
    }
    Ok(SignatureParams {
        access_key: get("AWSAccessKeyId")?.into(),
        signature: signature.ok_or(S3Code::SignatureDoesNotMatch)?,
        expires,
    })
}

/// The parts of a request that its signature covers.
pub(super) struct SignableRequest<'a> {
    pub method: &'a str,
    /// The bucket named in the `Host` header, for a virtual-hosted-style request.
    pub host_bucket: Option<&'a str>,
    /// The path as received, without percent-decoding.
    pub path: &'a str,
    pub query: &'a Query,
    pub headers: &'a HeaderMap,
}

/// Verifies the signature.
///
/// # Errors
/// `SignatureDoesNotMatch`, which includes the string to sign that the gateway computed.
pub(super) fn verify(params: &SignatureParams, request: &SignableRequest<'_>, secret: &[u8]) -> S3Result<()> {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret);
    let text = string_to_sign(params, request, request.path.as_bytes());
    if hmac::verify(&key, &text, &params.signature).is_ok() {
        return Ok(());
    }
    // Most clients sign the path as they send it, but some percent-encode more characters when signing.
    if let Ok(decoded) = percent_decode(request.path.as_bytes(), false) {
        let mut encoded = Vec::with_capacity(request.path.len());
        percent_encode(&decoded, true, &mut encoded);
        if hmac::verify(&key, &string_to_sign(params, request, &encoded), &params.signature).is_ok() {
            return Ok(());
        }
    }
    Err(S3Error::from(S3Code::SignatureDoesNotMatch)
        .detail("AWSAccessKeyId", params.access_key.as_str())
        .detail("StringToSign", String::from_utf8_lossy(&text)))
}

fn string_to_sign(params: &SignatureParams, request: &SignableRequest<'_>, path: &[u8]) -> Vec<u8> {
    let value = |name: &HeaderName| {
        let header = request.headers.get(name).map(HeaderValue::as_bytes);
        header.or_else(|| request.query.bytes(name.as_str())).unwrap_or_default().trim_ascii()
    };
    let mut text = Vec::with_capacity(256);
    for line in [request.method.as_bytes(), value(&CONTENT_MD5), value(&header::CONTENT_TYPE)] {
        text.extend_from_slice(line);
        text.push(b'\n');
    }
    text.extend_from_slice(params.expires.to_string().as_bytes());
    text.push(b'\n');
    write_amz_headers(request, &mut text);
    if let Some(bucket) = request.host_bucket {
        text.push(b'/');
        text.extend_from_slice(bucket.as_bytes());
    }
    text.extend_from_slice(path);
    write_parameters(request.query, &mut text);
    text
}

/// Appends the `x-amz-*` headers as sorted `name:value` lines, joining the values of a repeated header. An `x-amz-*`
/// query parameter is included if no header has the same name.
fn write_amz_headers(request: &SignableRequest<'_>, text: &mut Vec<u8>) {
    let mut lines: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
    let names = request.headers.keys().filter(|name| name.as_str().starts_with("x-amz-"));
    for name in names {
        let values: Vec<&[u8]> =
            request.headers.get_all(name).iter().map(|value| value.as_bytes().trim_ascii()).collect();
        lines.push((name.as_str().as_bytes().to_vec(), values.join(&b',')));
    }
    for (name, value) in request.query.pairs() {
        let name = name.to_ascii_lowercase();
        if name.starts_with(b"x-amz-") && !lines.iter().any(|(existing, _)| *existing == name) {
            lines.push((name, value.trim_ascii().to_vec()));
        }
    }
    lines.sort();
    for (name, value) in lines {
        for part in [&name[..], b":", &value, b"\n"] {
            text.extend_from_slice(part);
        }
    }
}

fn write_parameters(query: &Query, text: &mut Vec<u8>) {
    let mut signed: Vec<(&[u8], &[u8])> = query
        .pairs()
        .filter(|(name, _)| SIGNED_PARAMETERS.iter().any(|parameter| parameter.as_bytes() == *name))
        .collect();
    signed.sort();
    for (index, (name, value)) in signed.into_iter().enumerate() {
        text.push(if index == 0 { b'?' } else { b'&' });
        text.extend_from_slice(name);
        if !value.is_empty() {
            text.push(b'=');
            text.extend_from_slice(value);
        }
    }
}
