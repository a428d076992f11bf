//! Helpers shared by object operations: request headers, preconditions, response headers and commits.

use http::StatusCode;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use ozone_client::Written;
use ozone_client::proto::om::v1 as om;
use ozone_client::upload::Sink;
use ozone_common::ErrorCode;
use ozone_common::limits::PART_NUMBER_MAX;
use ozone_s3::checksum::checksum_text;
use ozone_s3::etag::ETag;

use super::backend::{Backend, ObjectWriter};
use super::version::put_version;
use super::{ObjectRef, Request, checksum_type};
use crate::body::Algorithm;
use crate::condition::{ConditionResult, ReadConditions, UnsupportedCondition, write_conditions};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::ObjectService;
use crate::object_meta;
use crate::response::Response;
use crate::route::{bucket_of_host, percent_encode};
use crate::time::http_date;

pub(super) static CHECKSUM_TYPE: HeaderName = HeaderName::from_static("x-amz-checksum-type");
pub(super) static PARTS_COUNT: HeaderName = HeaderName::from_static("x-amz-mp-parts-count");
static CHECKSUM_MODE: HeaderName = HeaderName::from_static("x-amz-checksum-mode");

/// The kind of request that creates or extends an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Origin {
    Put,
    Copy {
        /// The version ID that the client has already received, if any.
        version: Option<u128>,
    },
    Form,
    /// The new blocks are appended to an existing object.
    Appended,
    /// The data is an object's inline value, followed by appended bytes.
    AppendedInline,
}

impl Origin {
    /// Returns a commit with only the fields that tell the OM its purpose.
    pub(super) fn to_commit(self) -> om::CommitKey {
        om::CommitKey {
            append: self == Self::Appended,
            extends_inline: self == Self::AppendedInline,
            origin: self.to_om() as i32,
            version: match self {
                Self::Copy { version: Some(version) } => format!("{version:032x}"),
                _ => String::new(),
            },
            ..om::CommitKey::default()
        }
    }

    const fn to_om(self) -> om::KeyOrigin {
        match self {
            Self::Put | Self::Appended | Self::AppendedInline => om::KeyOrigin::Put,
            Self::Copy { .. } => om::KeyOrigin::Copy,
            Self::Form => om::KeyOrigin::Form,
        }
    }
}

/// Returns a header's value, or `None` if the header is absent or not ASCII text.
pub(super) fn text(headers: &HeaderMap, name: impl http::header::AsHeaderName) -> Option<&str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Returns the value of a header that must not be silently ignored, such as a precondition or an expected size.
/// Treating an unreadable value as absent could allow a write that the client meant to prevent.
///
/// # Errors
/// `InvalidArgument` if the value is not ASCII text, or if the header is repeated and therefore ambiguous.
pub(crate) fn strict_text<'a>(headers: &'a HeaderMap, name: &str) -> S3Result<Option<&'a str>> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    let invalid =
        |reason: &str| S3Error::invalid_argument(name, value.as_bytes(), format!("the header {name} {reason}"));
    if values.next().is_some() {
        return Err(invalid("must not be repeated"));
    }
    value.to_str().map(Some).map_err(|_| invalid("contains non-ASCII characters"))
}

/// Parses the `partNumber` query parameter.
///
/// # Errors
/// `InvalidArgument` if the value is not an integer from 1 to 10,000.
pub(super) fn part_number(value: &[u8]) -> S3Result<u32> {
    let number = std::str::from_utf8(value).ok().and_then(|text| text.parse::<u32>().ok());
    number.filter(|number| (1..=PART_NUMBER_MAX).contains(number)).ok_or_else(|| {
        let message = format!("partNumber must be an integer from 1 to {PART_NUMBER_MAX}");
        S3Error::invalid_argument("partNumber", value, message)
    })
}

/// Returns the preconditions of a read.
fn read_conditions(headers: &HeaderMap) -> ReadConditions<'_> {
    ReadConditions {
        if_match: text(headers, header::IF_MATCH),
        if_none_match: text(headers, header::IF_NONE_MATCH),
        if_modified_since: text(headers, header::IF_MODIFIED_SINCE),
        if_unmodified_since: text(headers, header::IF_UNMODIFIED_SINCE),
    }
}

/// Returns the preconditions of a write.
///
/// # Errors
/// `NotImplemented` for conditions that S3 does not support on writes, because ignoring them could cause a lost update.
/// Also the errors of [`strict_text`].
pub(super) fn put_conditions(headers: &HeaderMap) -> S3Result<Option<om::Conditions>> {
    for name in [header::IF_MODIFIED_SINCE, header::IF_UNMODIFIED_SINCE] {
        if headers.contains_key(&name) {
            return Err(unsupported_condition(name.as_str()));
        }
    }
    let if_match = strict_text(headers, header::IF_MATCH.as_str())?;
    let if_none_match = strict_text(headers, header::IF_NONE_MATCH.as_str())?;
    write_conditions(if_match, if_none_match).map_err(|UnsupportedCondition(name)| unsupported_condition(name))
}

fn unsupported_condition(name: &str) -> S3Error {
    S3Error::not_implemented(format_args!("this form of {name} on a write"))
}

/// Returns true if the client asked for checksums with `x-amz-checksum-mode`.
pub(super) fn wants_checksum(headers: &HeaderMap) -> bool {
    text(headers, &CHECKSUM_MODE).is_some_and(|mode| mode.eq_ignore_ascii_case("enabled"))
}

/// The headers that a 304 response repeats from the 200 response, so that a cache can update its copy (RFC 9110
/// §15.4.5).
const NOT_MODIFIED_HEADERS: [&str; 6] =
    ["etag", "last-modified", "cache-control", "expires", "x-amz-version-id", object_meta::REDIRECT];

/// Evaluates the preconditions of a read. Returns a 304 response if the client's copy is current, and `None` if the
/// read should proceed.
///
/// # Errors
/// `PreconditionFailed` if a precondition does not hold, and the errors of [`put_object_headers`].
pub(super) fn check_preconditions(request: &Request, info: &om::KeyInfo) -> S3Result<Option<Response>> {
    match read_conditions(&request.headers).evaluate(&ETag::from_key(info), info.modified_ms) {
        ConditionResult::Satisfied => Ok(None),
        ConditionResult::NotModified => {
            let mut all = HeaderMap::new();
            put_object_headers(&mut all, info, |name| request.query.bytes(name))?;
            let repeated = |name: &'static str| Some((HeaderName::from_static(name), all.remove(name)?));
            let headers = NOT_MODIFIED_HEADERS.into_iter().filter_map(repeated).collect();
            Ok(Some(Response::new(StatusCode::NOT_MODIFIED).with_headers(headers)))
        }
        ConditionResult::Failed(name) => Err(S3Error::from(S3Code::PreconditionFailed).detail("Condition", name)),
    }
}

/// Sets the headers for a checksum's value and type.
pub(super) fn put_checksum(out: &mut HeaderMap, sum: Option<&om::Checksum>) {
    let Some(sum) = sum else { return };
    let Some(algorithm) = Algorithm::from_number(sum.algorithm) else { return };
    if let Ok(value) = HeaderValue::try_from(checksum_text(sum)) {
        out.insert(algorithm.header().clone(), value);
        out.insert(CHECKSUM_TYPE.clone(), HeaderValue::from_static(checksum_type(sum.composite)));
    }
}

/// Sets the `ETag` header.
pub(super) fn put_etag(out: &mut HeaderMap, etag: ETag) {
    if let Ok(value) = HeaderValue::try_from(etag.quoted()) {
        out.insert(header::ETAG, value);
    }
}

/// Sets `ETag` and `Last-Modified`.
fn put_validators(out: &mut HeaderMap, info: &om::KeyInfo) {
    put_etag(out, ETag::from_key(info));
    if let Ok(value) = HeaderValue::try_from(http_date(info.modified_ms)) {
        out.insert(header::LAST_MODIFIED, value);
    }
}

/// Sets all response headers that describe an object, except its length and checksum.
///
/// # Errors
/// `InvalidArgument` if a `response-*` override is not a valid header value.
pub(super) fn put_object_headers<'q>(
    out: &mut HeaderMap,
    info: &om::KeyInfo,
    overrides: impl Fn(&str) -> Option<&'q [u8]>,
) -> S3Result<()> {
    put_validators(out, info);
    put_version(out, &info.version);
    if info.copy_status() != om::CopyStatus::None {
        let status = info.copy_status().as_str_name().trim_start_matches("COPY_STATUS_");
        out.insert("x-amz-replication-status", HeaderValue::from_static(status));
    }
    if info.is_copy {
        out.insert(ozone_s3::replica::IS_COPY, HeaderValue::from_static("true"));
    }
    out.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    object_meta::to_headers(info.meta.as_ref(), overrides, out)
}

impl<B: Backend> ObjectService<B> {
    /// Returns the URL of the request's object, in the addressing style that the request used.
    pub(super) fn object_url(&self, request: &Request) -> S3Result<String> {
        let host = text(&request.headers, header::HOST).unwrap_or_default();
        let mut url = format!("{}://{host}/", request.peer.scheme()).into_bytes();
        if bucket_of_host(host.as_bytes(), &self.shared.config.domains).is_none() {
            url.extend_from_slice(request.bucket()?.as_str().as_bytes());
            url.push(b'/');
        }
        percent_encode(request.key()?.as_bytes(), true, &mut url);
        Ok(String::from_utf8_lossy(&url).into_owned())
    }

    /// Commits written data as a key, or appends it to an existing key.
    ///
    /// # Errors
    /// The OM's errors. `ServiceUnavailable` if the bucket was recreated or got a default encryption in the meantime;
    /// the client's retry then uses the new settings.
    pub(super) async fn commit(
        &self,
        object: &ObjectRef,
        bucket: &om::BucketInfo,
        written: Written,
        meta: om::ObjectMeta,
        conditions: Option<om::Conditions>,
        origin: Origin,
    ) -> S3Result<om::KeyCommitted> {
        let ctx = object.ctx.renewed(self.shared.timeout());
        let (request, _hold) = written.into_commit(om::CommitKey {
            bucket: Some(object.address()),
            key: object.key.clone(),
            meta: Some(meta),
            conditions,
            bucket_id: bucket.id,
            ..origin.to_commit()
        });
        // Only the commit of an inline value is ever retried.
        let retry_request = request.is_inline.then(|| request.clone());
        let commit_error = match self.shared.client.commit_key(&ctx, request).await {
            Ok(committed) => return Ok(committed),
            Err(error) => error,
        };
        // These errors mean that the cached bucket info is stale.
        let stale =
            matches!(commit_error.code, ErrorCode::BucketNotFound | ErrorCode::BucketChanged | ErrorCode::TooLarge);
        if stale {
            self.shared.bucket_cache.invalidate(&object.volume, &object.bucket);
        }
        match (commit_error.code, retry_request) {
            (ErrorCode::TooLarge, Some(mut request)) => {
                // The bucket no longer accepts inline values of this size, so write the value to a block.
                let bucket = om::BucketInfo { inline_max: 0, ..bucket.clone() };
                let mut writer = self.shared.client.writer(&ctx, &bucket, None)?;
                writer.write(std::mem::take(&mut request.inline)).await?;
                let (request, _hold) = writer.finish(&ctx).await?.into_commit(request);
                self.shared.client.commit_key(&ctx, request).await.map_err(S3Error::from_conditional_write)
            }
            _ => Err(S3Error::from_conditional_write(commit_error)),
        }
    }
}
