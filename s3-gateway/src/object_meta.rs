//! Converts object metadata from request headers to the OM's format, and back to response headers (S3 API, "PutObject",
//! "GetObject"; S3 User Guide, "Working with object metadata").

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use ozone_client::proto::om::v1 as om;
use ozone_common::limits::USER_METADATA_MAX;
use ozone_common::tag::{self, OBJECT_TAGS_MAX};
pub(crate) use ozone_s3::header::{REDIRECT, STORAGE_CLASS};
pub(crate) use ozone_s3::upload::STORAGE_CLASSES;

use crate::encryption::put_encryption_headers;
use crate::error::{S3Code, S3Error, S3Result};
use crate::route::percent_decode;
use crate::time::{iso_8601, parse_iso_8601};

/// The prefix of user metadata headers.
const USER_PREFIX: &str = "x-amz-meta-";
/// LIMIT: maximum length of a redirect location in bytes, as in S3.
const REDIRECT_MAX: usize = 2 << 10;
/// The header that contains an object's tags.
pub(crate) const TAGGING: &str = "x-amz-tagging";
/// The default storage class.
pub(crate) const STANDARD: &str = "STANDARD";
pub(crate) const LOCK_MODE: HeaderName = HeaderName::from_static("x-amz-object-lock-mode");
pub(crate) const LOCK_UNTIL: HeaderName = HeaderName::from_static("x-amz-object-lock-retain-until-date");
pub(crate) const LEGAL_HOLD: HeaderName = HeaderName::from_static("x-amz-object-lock-legal-hold");
/// The header that requests a bypass of retention in GOVERNANCE mode.
pub(crate) static GOVERNANCE_BYPASS: HeaderName = HeaderName::from_static("x-amz-bypass-governance-retention");
/// The response header that contains the number of tags. The tags themselves require a separate request.
pub(crate) const TAGGING_COUNT: HeaderName = HeaderName::from_static("x-amz-tagging-count");
/// The response header that contains the number of user metadata entries that cannot be sent as headers.
const MISSING_META: HeaderName = HeaderName::from_static("x-amz-missing-meta");
/// The content type that S3 returns for an object that has none.
const DEFAULT_CONTENT_TYPE: &str = "binary/octet-stream";
/// LIMIT: maximum length of one standard header's value, in bytes.
const STANDARD_HEADER_MAX: usize = 4 << 10;

/// The standard headers that are stored with an object, each with the query parameter that overrides it in a response.
const STANDARD_HEADERS: [(HeaderName, &str); 6] = [
    (header::CACHE_CONTROL, "response-cache-control"),
    (header::CONTENT_DISPOSITION, "response-content-disposition"),
    (header::CONTENT_ENCODING, "response-content-encoding"),
    (header::CONTENT_LANGUAGE, "response-content-language"),
    (header::CONTENT_TYPE, "response-content-type"),
    (header::EXPIRES, "response-expires"),
];

/// Parses the metadata of a new object from the request headers.
///
/// # Errors
/// `MetadataTooLarge` if the user metadata exceeds 2 KiB, `InvalidArgument` if a header is too long,
/// `InvalidStorageClass` or `InvalidRedirectLocation`.
pub(crate) fn from_headers(headers: &HeaderMap) -> S3Result<om::ObjectMeta> {
    let mut meta = om::ObjectMeta::default();
    for (name, _) in &STANDARD_HEADERS {
        let Some(text) = joined_values(headers, name) else { continue };
        if text.len() > STANDARD_HEADER_MAX {
            let message =
                format!("{name} is {} bytes long, which exceeds the maximum of {STANDARD_HEADER_MAX}", text.len());
            return Err(S3Error::invalid_argument(name.as_str(), b"", message));
        }
        if !text.is_empty() {
            meta.headers.insert(name.as_str().to_owned(), text);
        }
    }
    if let Some(class) = parse_storage_class(headers)? {
        meta.headers.insert(STORAGE_CLASS.to_owned(), class);
    }
    if let Some(location) = parse_redirect(headers)? {
        meta.headers.insert(REDIRECT.to_owned(), location);
    }
    meta.tags = tags(headers)?;
    meta.lock = parse_lock(headers)?;
    let mut size = 0;
    for name in headers.keys() {
        let Some(user_key) = name.as_str().strip_prefix(USER_PREFIX).filter(|user_key| !user_key.is_empty()) else {
            continue;
        };
        let text = joined_values(headers, name).unwrap_or_default();
        size += user_key.len() + text.len();
        if size > USER_METADATA_MAX {
            return Err(S3Error::new(
                S3Code::MetadataTooLarge,
                format!("user metadata exceeds the maximum of {USER_METADATA_MAX} bytes"),
            )
            .detail("MaxSizeAllowed", USER_METADATA_MAX.to_string()));
        }
        meta.user.insert(user_key.to_owned(), text);
    }
    Ok(meta)
}

/// Parses the `x-amz-tagging` header, which has the format of a URL query string.
///
/// # Errors
/// `InvalidArgument` if the header is malformed, or `InvalidTag` if a tag is invalid or duplicated.
pub(crate) fn tags(headers: &HeaderMap) -> S3Result<HashMap<String, String>> {
    let Some(text) = joined_values(headers, &HeaderName::from_static(TAGGING)) else { return Ok(HashMap::new()) };
    let invalid =
        || S3Error::invalid_argument(TAGGING, text.as_bytes(), "tags must have the form name=value&name=value");
    let decode = |part: &[u8]| {
        let decoded = percent_decode(part, true).map_err(|_| invalid())?;
        String::from_utf8(decoded).map_err(|_| invalid())
    };
    let mut tags = HashMap::new();
    for pair in text.as_bytes().split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()) {
        let separator = pair.iter().position(|byte| *byte == b'=').unwrap_or(pair.len());
        let value = decode(pair.get(separator + 1..).unwrap_or_default())?;
        if tags.insert(decode(&pair[..separator])?, value).is_some() {
            return Err(S3Error::new(S3Code::InvalidTag, "duplicate tag key"));
        }
    }
    tag::check(tags.iter().map(|(name, value)| (name.as_str(), value.as_str())), OBJECT_TAGS_MAX)?;
    Ok(tags)
}

/// Parses the name of a retention mode into the number that the OM stores.
pub(crate) fn lock_mode(name: &str) -> Option<u32> {
    match name {
        "GOVERNANCE" => Some(1),
        "COMPLIANCE" => Some(2),
        _ => None,
    }
}

/// Returns the name of a retention mode.
pub const fn lock_mode_name(mode: u32) -> &'static str {
    if mode == 1 { "GOVERNANCE" } else { "COMPLIANCE" }
}

/// Replaces a request's Object Lock headers with the values from its body, so that authorization evaluates those
/// values.
pub(crate) fn set_lock_headers(headers: &mut HeaderMap, lock: &om::Lock) {
    let is_retained = lock.mode != 0;
    let values = [
        (LOCK_MODE, is_retained.then(|| lock_mode_name(lock.mode).to_owned())),
        (LOCK_UNTIL, is_retained.then(|| iso_8601(lock.until_ms))),
        (LEGAL_HOLD, lock.held.map(|held| if held { "ON" } else { "OFF" }.to_owned())),
    ];
    for (name, value) in values {
        headers.remove(&name);
        if let Some(value) = value.and_then(|value| HeaderValue::try_from(value).ok()) {
            headers.insert(name, value);
        }
    }
}

/// Parses the retention and legal hold headers. Returns `None` if the request sets neither.
pub(crate) fn parse_lock(headers: &HeaderMap) -> S3Result<Option<om::Lock>> {
    let [mode, until, hold] = [LOCK_MODE, LOCK_UNTIL, LEGAL_HOLD].map(|name| (joined_values(headers, &name), name));
    let invalid = |(text, name): &(Option<String>, HeaderName), reason: &'static str| {
        let text = text.as_deref().unwrap_or_default().as_bytes();
        Err(S3Error::invalid_argument(name.as_str(), text, reason))
    };
    let (mode, until_ms) = match (mode.0.as_deref().map(lock_mode), until.0.as_deref().map(parse_iso_8601)) {
        (None, None) => (0, 0),
        (Some(None), _) => return invalid(&mode, "the retention mode must be GOVERNANCE or COMPLIANCE"),
        (_, Some(None)) => return invalid(&until, "the retain-until date must look like 2030-01-01T00:00:00Z"),
        (Some(Some(mode)), Some(Some(until_ms))) => (mode, until_ms),
        _ => {
            return invalid(
                &mode,
                "x-amz-object-lock-retain-until-date and x-amz-object-lock-mode must both be supplied",
            );
        }
    };
    let held = match hold.0.as_deref() {
        None => None,
        Some("ON") => Some(true),
        Some("OFF") => Some(false),
        Some(_) => return invalid(&hold, "the legal hold status must be ON or OFF"),
    };
    Ok((mode != 0 || held.is_some()).then_some(om::Lock { mode, until_ms, held }))
}

/// Parses the storage class header. Returns `None` for the default class.
fn parse_storage_class(headers: &HeaderMap) -> S3Result<Option<String>> {
    match joined_values(headers, &HeaderName::from_static(STORAGE_CLASS)) {
        None => Ok(None),
        Some(class) if class == STANDARD => Ok(None),
        Some(class) if STORAGE_CLASSES.contains(&class.as_str()) => Ok(Some(class)),
        Some(class) => {
            Err(S3Error::new(S3Code::InvalidStorageClass, "unknown storage class")
                .detail("StorageClassRequested", class))
        }
    }
}

/// Parses the website redirect header, which contains a path on the same site or a URL.
fn parse_redirect(headers: &HeaderMap) -> S3Result<Option<String>> {
    let location = joined_values(headers, &HeaderName::from_static(REDIRECT));
    let Some(location) = location.filter(|text| !text.is_empty()) else { return Ok(None) };
    if location.len() > REDIRECT_MAX
        || !["/", "http://", "https://"].into_iter().any(|start| location.starts_with(start))
    {
        let message =
            format!("the redirect must start with `/`, `http://` or `https://` and be at most {REDIRECT_MAX} bytes");
        return Err(S3Error::new(S3Code::InvalidRedirectLocation, message));
    }
    Ok(Some(location))
}

/// Joins all values of a header with commas. A value that is not UTF-8 is decoded as Latin-1, HTTP's legacy encoding.
fn joined_values(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    let mut text: Option<String> = None;
    for value in headers.get_all(name) {
        let bytes = value.as_bytes();
        let value = match std::str::from_utf8(bytes) {
            Ok(value) => value.trim().to_owned(),
            Err(_) => bytes.iter().map(|byte| char::from(*byte)).collect::<String>().trim().to_owned(),
        };
        text = Some(match text {
            None => value,
            Some(previous) => format!("{previous},{value}"),
        });
    }
    text
}

/// Writes an object's metadata to the response headers. `overrides` returns the value of a `response-*` query
/// parameter.
///
/// # Errors
/// `InvalidArgument` if an override is not a valid header value.
pub(crate) fn to_headers<'q>(
    meta: Option<&om::ObjectMeta>,
    overrides: impl Fn(&str) -> Option<&'q [u8]>,
    out: &mut HeaderMap,
) -> S3Result<()> {
    for (name, parameter) in STANDARD_HEADERS {
        if let Some(text) = overrides(parameter) {
            let value = HeaderValue::from_bytes(text).map_err(|_| {
                S3Error::invalid_argument(parameter, text, "the value contains characters that are invalid in a header")
            })?;
            out.insert(name, value);
        } else if let Some(text) = meta.and_then(|meta| meta.headers.get(name.as_str())) {
            insert_if_valid(out, name, text);
        } else if name == header::CONTENT_TYPE {
            out.insert(name, HeaderValue::from_static(DEFAULT_CONTENT_TYPE));
        }
    }
    let Some(meta) = meta else { return Ok(()) };
    for name in [STORAGE_CLASS, REDIRECT] {
        if let Some(text) = meta.headers.get(name) {
            insert_if_valid(out, HeaderName::from_static(name), text);
        }
    }
    if let Some(lock) = &meta.lock {
        if lock.mode != 0 {
            out.insert(LOCK_MODE, HeaderValue::from_static(lock_mode_name(lock.mode)));
            insert_if_valid(out, LOCK_UNTIL, &iso_8601(lock.until_ms));
        }
        if let Some(held) = lock.held {
            out.insert(LEGAL_HOLD, HeaderValue::from_static(if held { "ON" } else { "OFF" }));
        }
    }
    put_encryption_headers(out, meta.encryption.as_ref());
    if !meta.tags.is_empty() {
        out.insert(TAGGING_COUNT, HeaderValue::from(meta.tags.len()));
    }
    let mut user: Vec<(&String, &String)> = meta.user.iter().collect();
    user.sort_unstable();
    let mut missing = 0u32;
    for (name, text) in user {
        // A key that was not written through S3 can have metadata that is invalid in a header.
        let name = HeaderName::from_bytes(format!("{USER_PREFIX}{name}").as_bytes());
        let value = if text.is_ascii() { HeaderValue::from_str(text) } else { encode_rfc2047(text).parse() };
        match (name, value) {
            (Ok(name), Ok(value)) if !out.contains_key(&name) => drop(out.insert(name, value)),
            _ => missing += 1,
        }
    }
    if missing != 0 {
        out.insert(MISSING_META, HeaderValue::from(missing));
    }
    Ok(())
}

/// Inserts a header, unless `text` is not a valid header value. Text that arrived in a header is always valid, but the
/// OM can store other text too.
fn insert_if_valid(out: &mut HeaderMap, name: HeaderName, text: &str) {
    if let Ok(value) = HeaderValue::from_bytes(text.as_bytes()) {
        out.insert(name, value);
    }
}

/// Encodes non-ASCII text as an RFC 2047 encoded word, as S3 does.
fn encode_rfc2047(text: &str) -> String {
    format!("=?UTF-8?B?{}?=", BASE64.encode(text))
}

/// Returns an object's storage class, as shown in listings.
pub(crate) fn storage_class_of(meta: Option<&om::ObjectMeta>) -> &str {
    meta.and_then(|meta| meta.headers.get(STORAGE_CLASS)).map_or(STANDARD, String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(list: &[(&str, &[u8])]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in list {
            map.append(HeaderName::from_bytes(name.as_bytes()).unwrap(), HeaderValue::from_bytes(value).unwrap());
        }
        map
    }

    fn round_trip(list: &[(&str, &[u8])]) -> Vec<(String, String)> {
        let meta = from_headers(&headers(list)).unwrap();
        let mut out = HeaderMap::new();
        to_headers(Some(&meta), |_| None, &mut out).unwrap();
        let mut out: Vec<_> = out
            .iter()
            .map(|(name, value)| (name.to_string(), String::from_utf8(value.as_bytes().to_vec()).unwrap()))
            .collect();
        out.sort();
        out
    }

    fn assert_round_trip(list: &[(&str, &[u8])], expected: &[(&str, &str)]) {
        let expected: Vec<_> = expected.iter().map(|(name, text)| (name.to_string(), text.to_string())).collect();
        assert_eq!(round_trip(list), expected, "{list:?}");
    }

    #[test]
    fn headers_round_trip() {
        let default = ("content-type", DEFAULT_CONTENT_TYPE);
        assert_round_trip(&[], &[default]);
        assert_round_trip(
            &[("content-type", b"text/plain"), ("cache-control", b"no-cache"), ("expires", b"never")],
            &[("cache-control", "no-cache"), ("content-type", "text/plain"), ("expires", "never")],
        );
        assert_round_trip(&[("x-amz-storage-class", b"STANDARD")], &[default]);
        assert_round_trip(&[("x-amz-storage-class", b"GLACIER")], &[default, ("x-amz-storage-class", "GLACIER")]);
        assert_round_trip(&[("x-amz-meta-b", b" x "), ("x-amz-meta-b", b"y")], &[default, ("x-amz-meta-b", "x,y")]);
        assert_round_trip(&[("x-amz-meta-", b"x")], &[default]);
        assert_round_trip(&[("x-amz-meta-u", "é".as_bytes())], &[default, ("x-amz-meta-u", "=?UTF-8?B?w6k=?=")]);
        assert_round_trip(&[("x-amz-meta-l", b"\xe9")], &[default, ("x-amz-meta-l", "=?UTF-8?B?w6k=?=")]);
    }

    #[test]
    fn counts_metadata_that_cannot_be_a_header() {
        let user = [("A", "1"), ("a", "same name"), ("a name", "2"), ("b", "two\nlines")];
        let user = user.map(|(name, text)| (name.to_owned(), text.to_owned())).into();
        let mut out = HeaderMap::new();
        to_headers(Some(&om::ObjectMeta { user, ..Default::default() }), |_| None, &mut out).unwrap();
        assert_eq!(out["x-amz-meta-a"], "1");
        assert_eq!(out[MISSING_META], "3");
    }

    #[test]
    fn rejects_oversized_and_invalid_metadata() {
        let parse = |name: &str, value: &str| from_headers(&headers(&[(name, value.as_bytes())])).map_err(|e| e.code);
        assert!(parse("x-amz-meta-k", &"v".repeat(USER_METADATA_MAX - 1)).is_ok());
        assert_eq!(parse("x-amz-meta-k", &"v".repeat(USER_METADATA_MAX)).unwrap_err(), S3Code::MetadataTooLarge);
        assert_eq!(parse("cache-control", &"v".repeat(STANDARD_HEADER_MAX + 1)).unwrap_err(), S3Code::InvalidArgument);
        assert_eq!(parse("x-amz-storage-class", "TAPE").unwrap_err(), S3Code::InvalidStorageClass);
        assert!(parse(REDIRECT, &"/".repeat(REDIRECT_MAX)).is_ok());
        for location in ["/".repeat(REDIRECT_MAX + 1).as_str(), "page", "javascript:x"] {
            assert_eq!(parse(REDIRECT, location).unwrap_err(), S3Code::InvalidRedirectLocation);
        }
    }

    #[test]
    fn applies_and_validates_response_overrides() {
        let meta = from_headers(&headers(&[("content-type", b"text/plain")])).unwrap();
        let mut out = HeaderMap::new();
        let overrides = |name: &str| match name {
            "response-content-type" => Some(&b"foo/bar"[..]),
            "response-expires" => Some(&b"123"[..]),
            _ => None,
        };
        to_headers(Some(&meta), overrides, &mut out).unwrap();
        assert_eq!(out["content-type"], "foo/bar");
        assert_eq!(out["expires"], "123");
        let bad = |name: &str| (name == "response-content-type").then_some(&b"a\r\nb: c"[..]);
        assert_eq!(to_headers(None, bad, &mut out).unwrap_err().code, S3Code::InvalidArgument);
    }
}
