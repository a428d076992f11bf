//! GetObject and HeadObject (S3 API, "GetObject", "HeadObject").

use http::StatusCode;
use http::header::{self, HeaderValue};
use ozone_client::CallContext;
use ozone_client::proto::om::v1 as om;
use ozone_common::{Error, ErrorCode};
use ozone_s3::etag::ETag;
use ozone_s3::range::{ByteRange, NotSatisfiable};
use std::ops::Range;

use super::backend::{Backend, ObjectReader};
use super::lifecycle::put_expiration;
use super::object::{self, PARTS_COUNT};
use super::version::{reject_delete_marker, version_of};
use super::{ObjectRef, Request, action};
use crate::auth::AuthMethod;
use crate::condition::if_range_matches;
use crate::encryption::{EncryptionKey, Keyring, PlaintextReader, customer_key_for_read};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::ObjectService;
use crate::response::{ByteStream, Response};

/// Maximum number of lookups for an object that keeps being overwritten before its first byte is read.
const ATTEMPTS_MAX: u32 = 4;

/// Maximum size in bytes of a response that is sent without holding a memory reservation. A connection's buffers hold
/// this much anyway.
const SMALL_RESPONSE_MAX: usize = 64 << 10;

/// The portion of an object that a request selects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Selection {
    Whole,
    Range(ByteRange),
    Part(u32),
}

impl Selection {
    fn from_request(request: &Request) -> S3Result<Self> {
        let range = object::text(&request.headers, header::RANGE);
        let Some(text) = request.query.bytes("partNumber") else {
            return Ok(range.and_then(ByteRange::parse).map_or(Self::Whole, Self::Range));
        };
        if range.is_some() {
            return Err(S3Error::new(
                S3Code::InvalidRequest,
                "cannot specify both a Range header and the partNumber parameter",
            ));
        }
        object::part_number(text).map(Self::Part)
    }

    /// Returns a lookup of only the selected data, before the object's size is known.
    fn lookup(self) -> om::LookupKey {
        let whole = om::LookupKey::default();
        match self {
            Self::Whole => whole,
            Self::Range(ByteRange::From(first, last)) => {
                let data_length = last.map_or(0, |last| last.saturating_sub(first).saturating_add(1));
                om::LookupKey { data_offset: first, data_length, ..whole }
            }
            Self::Range(ByteRange::Last(count)) => om::LookupKey { last_bytes: count.max(1), ..whole },
            Self::Part(number) => om::LookupKey { first_part: number, part_count: 1, ..whole },
        }
    }

    /// Returns the selected byte range (`None` for the whole object), and the part if the request selects one.
    fn resolve(self, info: &om::KeyInfo) -> S3Result<(Option<Range<u64>>, Option<&om::PartInfo>)> {
        match self {
            Self::Whole => Ok((None, None)),
            Self::Range(range) => match range.resolve(info.length) {
                Ok(range) => Ok((Some(range), None)),
                Err(NotSatisfiable) => Err(not_satisfiable(info.length)),
            },
            Self::Part(1) if part_count(info) == 0 => Ok((Some(0..info.length), None)),
            Self::Part(number) => {
                let before = info.parts.iter().take_while(|part| part.part < number);
                let start =
                    info.parts.first().map_or(0, |first| first.offset) + before.map(|part| part.length).sum::<u64>();
                match info.parts.iter().find(|part| part.part == number) {
                    Some(part) => Ok((Some(start..start + part.length), Some(part))),
                    None => Err(S3Error::new(S3Code::InvalidPartNumber, "the object has no part with this number")
                        .detail("PartNumberRequested", number.to_string())
                        .detail("ActualPartCount", part_count(info).max(1).to_string())),
                }
            }
        }
    }
}

/// Returns the number of an object's parts, of which a lookup may list only some.
pub(super) fn part_count(info: &om::KeyInfo) -> usize {
    info.parts.len().max(info.part_count as usize)
}

/// Returns an object's encryption metadata, or `None` if it is not encrypted.
pub(super) fn encryption_of(info: &om::KeyInfo) -> Option<&om::Encryption> {
    info.meta.as_ref()?.encryption.as_ref()
}

fn not_satisfiable(length: u64) -> S3Error {
    let error = S3Error::from(S3Code::InvalidRange).detail("ActualObjectSize", length.to_string());
    match HeaderValue::try_from(format!("bytes */{length}")) {
        Ok(value) => error.header(header::CONTENT_RANGE, value),
        Err(_) => error,
    }
}

/// The headers of a response, and the byte range to send as its body.
struct PreparedResponse {
    response: Response,
    length: u64,
    range: Range<u64>,
}

/// Evaluates preconditions and ranges, and builds the response headers. `Ok(Err(_))` is a complete response without a
/// body (304 Not Modified).
fn prepare_response(
    request: &Request,
    selection: Selection,
    info: &om::KeyInfo,
) -> S3Result<Result<PreparedResponse, Response>> {
    // An anonymous override of `Content-Type` would let a web page run an uploaded image as a script.
    if request.identity.auth_method() == AuthMethod::Anonymous
        && request.query.names().any(|name| name.starts_with(b"response-"))
    {
        let message = "response-* header overrides cannot be used in anonymous requests";
        return Err(S3Error::new(S3Code::InvalidRequest, message));
    }
    if let Some(response) = object::check_preconditions(request, info)? {
        return Ok(Err(response));
    }
    let if_range = object::text(&request.headers, header::IF_RANGE);
    let selection = match selection {
        Selection::Range(_) if !if_range_matches(if_range, &ETag::from_key(info), info.modified_ms) => Selection::Whole,
        other => other,
    };
    let requested_range = object::text(&request.headers, header::RANGE).unwrap_or_default();
    let (range, part) = selection.resolve(info).map_err(|error| match error.code {
        S3Code::InvalidRange => error.detail("RangeRequested", requested_range),
        _ => error,
    })?;
    // A 206 response needs `Content-Range`, which cannot describe an empty part (RFC 9110 §15.3.7).
    let is_partial = range.as_ref().is_some_and(|range| !range.is_empty());
    let mut response = Response::new(if is_partial { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK });
    object::put_object_headers(&mut response.headers, info, |name| request.query.bytes(name))?;
    if info.has_default_retention && request.extras.is_site_worker {
        response.headers.insert(ozone_s3::replica::DEFAULT_RETENTION, HeaderValue::from_static("true"));
    }
    let is_part_request = matches!(selection, Selection::Part(_));
    if object::wants_checksum(&request.headers) {
        let whole = info.meta.as_ref().and_then(|meta| meta.checksum.as_ref());
        match (part, &range) {
            // Return the part's checksum value, with the checksum type of the whole object.
            (Some(part), _) => {
                let composite = whole.is_some_and(|sum| sum.composite);
                let sum = part.checksum.clone().map(|sum| om::Checksum { composite, parts: 0, ..sum });
                object::put_checksum(&mut response.headers, sum.as_ref());
            }
            (None, None) => object::put_checksum(&mut response.headers, whole),
            (None, Some(_)) if is_part_request => object::put_checksum(&mut response.headers, whole),
            // No checksum is stored for an arbitrary range.
            (None, Some(_)) => {}
        }
    }
    if is_part_request && part_count(info) != 0 {
        response.headers.insert(PARTS_COUNT.clone(), HeaderValue::from(part_count(info)));
    }
    if let Some(range) = range.as_ref().filter(|range| !range.is_empty())
        && let Ok(value) = HeaderValue::try_from(format!("bytes {}-{}/{}", range.start, range.end - 1, info.length))
    {
        response.headers.insert(header::CONTENT_RANGE, value);
    }
    let range = range.unwrap_or(0..info.length);
    let length = range.end - range.start;
    Ok(Ok(PreparedResponse { response, length, range }))
}

impl<B: Backend> ObjectService<B> {
    /// Returns a reader for a byte range of an object that has been looked up. `lock` decrypts an encrypted object.
    pub(super) fn open_reader(
        &self,
        ctx: &CallContext,
        bucket: &om::BucketAddress,
        found: &om::KeyFound,
        range: Range<u64>,
        lock: Option<&EncryptionKey>,
    ) -> Result<PlaintextReader<B::Reader>, Error> {
        PlaintextReader::new(found, lock, range, |found, range| self.shared.client.reader(ctx, bucket, found, range))
    }

    async fn lookup_for_read(
        &self,
        request: &Request,
        object: &mut ObjectRef,
        selection: Selection,
        want_data: bool,
    ) -> S3Result<om::KeyFound> {
        let may_be_whole = request.headers.contains_key(header::IF_RANGE);
        let selection =
            if may_be_whole && matches!(selection, Selection::Range(_)) { Selection::Whole } else { selection };
        let version = version_of(&request.query)?;
        let want_checksum = object::wants_checksum(&request.headers) && !matches!(selection, Selection::Range(_));
        let version_id = version.to_owned();
        let lookup =
            om::LookupKey { want_data, want_checksum, version: version_id, markers: true, ..selection.lookup() };
        reject_delete_marker(self.access.lookup_authorized(request, action(request), object, lookup).await?, version)
    }

    /// Returns an object's metadata.
    pub(super) async fn head_object(&self, request: Request) -> S3Result<Response> {
        let mut object = self.shared.target_object(&request)?;
        let selection = Selection::from_request(&request)?;
        let found = self.lookup_for_read(&request, &mut object, selection, false).await?;
        let info = found.info.clone().unwrap_or_default();
        Keyring::check_customer_key(encryption_of(&info), customer_key_for_read(&request.headers)?.as_ref())?;
        match prepare_response(&request, selection, &info)? {
            Ok(mut prepared) => {
                self.put_expiration(&mut prepared.response, &request, &object, &found).await?;
                self.access.remove_forbidden_headers(&request, &object, &info, &mut prepared.response.headers).await?;
                Ok(prepared.response.number(header::CONTENT_LENGTH, prepared.length))
            }
            Err(response) => Ok(response),
        }
    }

    /// Returns an object, or a range of it.
    pub(super) async fn get_object(&self, request: Request) -> S3Result<Response> {
        let mut object = self.shared.target_object(&request)?;
        let selection = Selection::from_request(&request)?;
        for _ in 1..ATTEMPTS_MAX {
            match self.try_get(&request, &mut object, selection).await? {
                Ok(response) => return Ok(response),
                // The object was overwritten between the lookup and the first byte.
                Err(error) => {
                    tracing::debug!(%error, request_id = object.ctx.id(), "object changed; retrying the lookup")
                }
            }
        }
        self.try_get(&request, &mut object, selection).await?.map_err(S3Error::from)
    }

    /// Sets the `x-amz-expiration` header. Skips the bucket lookup if the bucket has no settings.
    async fn put_expiration(
        &self,
        response: &mut Response,
        request: &Request,
        object: &ObjectRef,
        found: &om::KeyFound,
    ) -> S3Result<()> {
        if found.settings != 0 && !request.query.has("versionId") {
            let bucket = self.shared.bucket(request, &object.bucket).await?;
            let info = found.info.as_ref();
            let tags = info.and_then(|info| info.meta.as_ref()).map(|meta| &meta.tags);
            if let (Some(info), Some(tags)) = (info, tags) {
                let start_ms = info.modified_ms.max(info.age_start_ms);
                put_expiration(&mut response.headers, &bucket, &info.key, info.length, tags, start_ms);
            }
        }
        Ok(())
    }

    /// Makes one attempt at a GET. An inner error means that the object changed, so a new lookup may succeed.
    async fn try_get(
        &self,
        request: &Request,
        object: &mut ObjectRef,
        selection: Selection,
    ) -> S3Result<Result<Response, Error>> {
        let found = self.lookup_for_read(request, object, selection, true).await?;
        let info = found.info.as_ref().ok_or_else(|| Error::internal("the OM's lookup response has no key info"))?;
        let customer = customer_key_for_read(&request.headers)?;
        let purpose = (&*object, ozone_iam::ServiceAction::Decrypt);
        let lock = self.existing_key(request, purpose, encryption_of(info), customer.as_ref()).await?;
        let PreparedResponse { mut response, length, range } = match prepare_response(request, selection, info)? {
            Ok(prepared) => prepared,
            Err(response) => return Ok(Ok(response)),
        };
        self.put_expiration(&mut response, request, object, &found).await?;
        self.access.remove_forbidden_headers(request, object, info, &mut response.headers).await?;
        if length == 0 {
            return Ok(Ok(response));
        }
        // S3A names the object's last byte where other clients leave the range open.
        let is_seek = matches!(selection, Selection::Range(ByteRange::From(1.., _))) && range.end == info.length;
        let mut reader = self.open_reader(&object.ctx, &object.address(), &found, range, lock.as_ref())?;
        let mut flow = self.shared.memory.flow(length.min(self.shared.read_window())).await?;
        if is_seek {
            flow.expect_early_end();
        }
        if !request.extras.is_site_worker {
            flow.set_throttle(self.access.limiter.throttle(request.identity.user(), &object.volume, &object.bucket));
        }
        reader.set_window(flow.window());
        // Read the first chunk before sending the headers, so that an early failure can still become an error response.
        let first = match reader.next().await {
            Ok(Some(first)) => first,
            Ok(None) => return Err(Error::internal("the object reader ended before the first byte").into()),
            Err(error) if error.code == ErrorCode::KeyChanged => return Ok(Err(error)),
            Err(error) => return Err(error.into()),
        };
        Ok(Ok(match reader.remaining() {
            0 if first.len() <= SMALL_RESPONSE_MAX => {
                flow.sent(first.len());
                response.bytes(first)
            }
            _ => response.stream(first, Box::new(reader), flow),
        }))
    }
}
