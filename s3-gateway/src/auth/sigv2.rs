//! Signature Version 2, in presigned URLs and in the `Authorization` header (S3 User Guide, "Signing and authenticating
//! REST requests").
//!
//! boto3 and AWS CLI 1 still presign with version 2 by default, so the gateway always accepts it in URLs. Headers need
//! `s3.accept_sigv2_headers`, because every current client can sign them with version 4.
//!
//! A version 2 signature covers less than version 4: it omits the host, the body, and all parameters except
//! [`SIGNED_PARAMETERS`]. A URL with any other S3 parameter is rejected, because its holder could otherwise turn it
//! into a different operation.
//!
//! This module is pure: the caller supplies the secret and checks the time.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use ring::hmac;

use super::RequestHead;
use super::sigv4::{AMZ_DATE, reencode_path, request_date};
use crate::error::{S3Code, S3Error, S3Result};
use crate::route::{Query, is_s3_parameter};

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

/// The signature parameters of a request, not yet verified.
#[derive(Debug)]
pub(super) struct SignatureParams {
    pub access_key: String,
    signature: [u8; 20],
    pub time: SignatureTime,
}

/// The time that limits the validity of a signature.
#[derive(Clone, Copy, Debug)]
pub(super) enum SignatureTime {
    /// The expiry time of a presigned URL, in seconds since the Unix epoch.
    Expires(u64),
    /// The signing time of an `Authorization` header, in milliseconds since the Unix epoch.
    SignedMs(u64),
}

fn parse_signature(text: &str) -> Option<[u8; 20]> {
    STANDARD.decode(text).ok()?.try_into().ok()
}

/// Returns the access key and the signature of an `Authorization` header.
pub(super) fn header_fields(text: &str) -> Option<(&str, &str)> {
    text.strip_prefix("AWS ")?.trim().rsplit_once(':')
}

/// Parses an `Authorization` header of the form `AWS ACCESS_KEY:SIGNATURE`.
///
/// # Errors
/// `InvalidArgument` if the header has another form. `AccessDenied` if the request has no valid date.
pub(super) fn from_header(value: &[u8], headers: &HeaderMap) -> S3Result<SignatureParams> {
    let fields = std::str::from_utf8(value).ok().and_then(header_fields);
    let Some((access_key, signature)) = fields.filter(|(access_key, _)| !access_key.is_empty()) else {
        let message = "the authorization header must have the form `AWS ACCESS_KEY:SIGNATURE`";
        return Err(S3Error::invalid_argument("Authorization", value, message));
    };
    let (_, signed_ms) = request_date(headers)?;
    Ok(SignatureParams {
        access_key: access_key.into(),
        signature: parse_signature(signature).ok_or(S3Code::SignatureDoesNotMatch)?,
        time: SignatureTime::SignedMs(signed_ms),
    })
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
    let signature = parse_signature(get("Signature")?);
    let is_signed = |name: &[u8]| SIGNED_PARAMETERS.iter().any(|parameter| parameter.as_bytes() == name);
    // These parameters become headers in any letter case, but are signed only in lowercase.
    let is_unsigned_header = |name: &[u8]| {
        HEADERS_IN_QUERY.iter().any(|header| name.eq_ignore_ascii_case(header.as_bytes()) && name != header.as_bytes())
    };
    let is_unsigned = |name: &&[u8]| is_s3_parameter(name) && !is_signed(name) || is_unsigned_header(name);
    if let Some(name) = query.names().find(is_unsigned) {
        let name = String::from_utf8_lossy(name);
        return Err(denied(format!(
            "signature version 2 does not cover the parameter `{name}`; please use AWS4-HMAC-SHA256"
        )));
    }
    // Values are signed without escaping, so `a=1&b=2` could be either one parameter or two.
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
        time: SignatureTime::Expires(expires),
    })
}

/// Verifies the signature.
///
/// # Errors
/// `SignatureDoesNotMatch`, which includes the string to sign that the gateway computed.
pub(super) fn verify(params: &SignatureParams, head: RequestHead<'_>, secret: &[u8]) -> S3Result<()> {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret);
    let is_signed = |path: &[u8]| hmac::verify(&key, &string_to_sign(params, head, path), &params.signature).is_ok();
    let path = head.path.as_bytes();
    // botocore sends `/bucket` but signs `/bucket/`.
    let is_bucket_path = head.host_bucket.is_none() && head.path.len() > 1 && head.path.rfind('/') == Some(0);
    if is_signed(path)
        || reencode_path(path).is_some_and(|path| is_signed(&path))
        || is_bucket_path && is_signed(&[path, b"/"].concat())
    {
        return Ok(());
    }
    Err(S3Error::from(S3Code::SignatureDoesNotMatch)
        .detail("AWSAccessKeyId", params.access_key.as_str())
        .detail("StringToSign", String::from_utf8_lossy(&string_to_sign(params, head, path))))
}

fn string_to_sign(params: &SignatureParams, head: RequestHead<'_>, path: &[u8]) -> Vec<u8> {
    // Only a presigned URL can carry headers in its query.
    let no_query = Query::default();
    let hoisted = if matches!(params.time, SignatureTime::Expires(_)) { head.query } else { &no_query };
    let value = |name: &HeaderName| {
        let header = head.headers.get(name).map(HeaderValue::as_bytes);
        header.or_else(|| hoisted.bytes(name.as_str())).unwrap_or_default().trim_ascii()
    };
    let mut text = Vec::with_capacity(256);
    for line in [head.method.as_str().as_bytes(), value(&CONTENT_MD5), value(&header::CONTENT_TYPE)] {
        text.extend_from_slice(line);
        text.push(b'\n');
    }
    match params.time {
        SignatureTime::Expires(seconds) => text.extend_from_slice(seconds.to_string().as_bytes()),
        // `x-amz-date` replaces `Date`, and is signed with the other `x-amz-*` headers.
        SignatureTime::SignedMs(_) if head.headers.contains_key(&AMZ_DATE) => {}
        SignatureTime::SignedMs(_) => text.extend_from_slice(value(&header::DATE)),
    }
    text.push(b'\n');
    write_amz_headers(head.headers, hoisted, &mut text);
    if let Some(bucket) = head.host_bucket {
        text.push(b'/');
        text.extend_from_slice(bucket.as_bytes());
    }
    text.extend_from_slice(path);
    write_parameters(head.query, &mut text);
    text
}

/// Appends the `x-amz-*` headers as sorted `name:value` lines, joining the values of a repeated header. An `x-amz-*`
/// parameter of `hoisted` is included if no header has the same name.
fn write_amz_headers(headers: &HeaderMap, hoisted: &Query, text: &mut Vec<u8>) {
    let mut lines: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
    for name in headers.keys().filter(|name| name.as_str().starts_with("x-amz-")) {
        let values: Vec<&[u8]> = headers.get_all(name).iter().map(|value| value.as_bytes().trim_ascii()).collect();
        lines.push((name.as_str().as_bytes().to_vec(), values.join(&b',')));
    }
    for (name, value) in hoisted.pairs() {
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
