//! Streams an object's data to a client, as an attachment or as a preview.
//!
//! Both responses put the content into a sandbox, so a browser never runs it in the console's origin.

use std::ops::Range;
use std::task::{Poll, ready};

use axum::Extension;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::header::{self, HeaderMap};
use http::{StatusCode, response};
use ozone_client::proto::om::v1 as om;
use ozone_client::read::check_readable;
use ozone_common::Error;
use ozone_s3::etag::ETag;
use ozone_s3::range::ByteRange;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::content::{ObjectPreview, TEXT_PREVIEW_MAX, attachment, reject_customer_key};
use super::transfer::Transfers;
use super::{BucketPath, ObjectQuery};
use crate::auth::Caller;
use crate::error::ApiError;
use crate::extract::{Path, Query};
use crate::state::State;

const DOWNLOAD_POLICY: &str = "sandbox; default-src 'none'; frame-ancestors 'none'";
/// Browsers show a text or an image in a document of their own making, which has inline styles.
const PREVIEW_POLICY: &str =
    "sandbox; default-src 'none'; img-src 'self'; style-src 'unsafe-inline'; frame-ancestors 'self'";

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::new().routes(routes!(download_object)).routes(routes!(preview_object))
}

/// The bytes of an object.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
pub(super) struct ObjectData(#[expect(dead_code, reason = "the type only describes a body")] Vec<u8>);

/// An object that the caller may read.
struct Source<'a> {
    state: &'a State,
    caller: &'a Caller,
    path: &'a BucketPath,
    info: om::KeyInfo,
    found: om::KeyFound,
}

impl<'a> Source<'a> {
    async fn open(
        state: &'a State,
        caller: &'a Caller,
        path: &'a BucketPath,
        query: &ObjectQuery,
        range: Option<ByteRange>,
    ) -> Result<Self, ApiError> {
        let mut lookup = om::LookupKey { want_data: true, ..Default::default() };
        match range {
            Some(ByteRange::From(first, last)) => {
                lookup.data_offset = first;
                lookup.data_length = last.map_or(0, |last| (last - first).saturating_add(1));
            }
            Some(ByteRange::Last(count)) => lookup.last_bytes = count,
            None => {}
        }
        let (info, found) = query.look_up_with(state, caller, path, lookup).await?;
        reject_customer_key(&info)?;
        check_readable(&found)?;
        Ok(Self { state, caller, path, info, found })
    }

    /// Completes a response with the bytes of `range`.
    async fn send(
        self,
        transfers: &Transfers,
        head: response::Builder,
        range: Range<u64>,
    ) -> Result<Response, ApiError> {
        let length = range.end - range.start;
        let mut transfer = transfers.open(&self.caller.user, Some(length)).await?;
        let mut reader = self.state.client.reader(&self.caller.context(), &self.path.address(), &self.found, range)?;
        reader.set_window(transfer.flow().window());
        // Read the first bytes while a failure can still become an error response.
        let mut first = reader.next().await?;
        let chunks = futures::stream::poll_fn(move |cx| {
            let flow = transfer.flow();
            let writable = flow.poll_send(cx);
            reader.set_window(flow.window());
            ready!(writable);
            let next = match first.take() {
                Some(bytes) => Ok(Some(bytes)),
                None => ready!(reader.poll_next(cx)),
            };
            match &next {
                Ok(bytes) => flow.sent(bytes.as_ref().map_or(0, |bytes| bytes.len())),
                // The error closes the connection before `Content-Length` is reached, so the client sees a failure.
                Err(error) => tracing::warn!(%error, "failed to read an object; aborting its download"),
            }
            Poll::Ready(next.transpose())
        });
        let response = head
            .header(header::CONTENT_LENGTH, length)
            .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
            .header(header::CACHE_CONTROL, "no-store")
            .body(Body::from_stream(chunks));
        Ok(response.map_err(|error| Error::internal(format!("failed to build a download's headers: {error}")))?)
    }
}

/// Returns the range that a request asks for, unless `If-Range` says that the client has parts of another object.
fn requested_range(headers: &HeaderMap, etag: &str) -> Option<ByteRange> {
    if headers.get(header::IF_RANGE).is_some_and(|expected| expected != etag) {
        return None;
    }
    ByteRange::parse(headers.get(header::RANGE)?.to_str().ok()?)
}

/// Download an object
///
/// The response is always an attachment of the type `application/octet-stream`. It supports `Range` with one range, and
/// `If-Range` with an ETag. If the read fails after the response has started, the connection is closed.
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/object/download", tag = "Objects", params(BucketPath, ObjectQuery),
    responses(
        (status = 200, description = "The object.", body = ObjectData, content_type = "application/octet-stream"),
        (status = 206, description = "The range.", body = ObjectData, content_type = "application/octet-stream"),
    ),
)]
async fn download_object(
    state: State,
    caller: Caller,
    Extension(transfers): Extension<Transfers>,
    Path(path): Path<BucketPath>,
    Query(query): Query<ObjectQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    // With `If-Range`, the response may be the whole object.
    let certain_range = requested_range(&headers, "").filter(|_| !headers.contains_key(header::IF_RANGE));
    let source = Source::open(&state, &caller, &path, &query, certain_range).await?;
    let etag = ETag::from_key(&source.info).quoted();
    let length = source.info.length;
    let head = Response::builder()
        .header(header::CONTENT_TYPE, "application/octet-stream")
        .header(header::CONTENT_DISPOSITION, attachment(&query.key))
        .header(header::CONTENT_SECURITY_POLICY, DOWNLOAD_POLICY)
        .header(header::ACCEPT_RANGES, "bytes")
        .header(header::ETAG, etag.as_str());
    match requested_range(&headers, &etag).map(|range| range.resolve(length)) {
        None => source.send(&transfers, head, 0..length).await,
        Some(Ok(range)) => {
            let content_range = format!("bytes {}-{}/{length}", range.start, range.end - 1);
            let head = head.status(StatusCode::PARTIAL_CONTENT).header(header::CONTENT_RANGE, content_range);
            source.send(&transfers, head, range).await
        }
        Some(Err(_)) => {
            let message = format!("the range is outside the object, which has {length} bytes");
            let error = ApiError::new(StatusCode::RANGE_NOT_SATISFIABLE, "INVALID_RANGE", message);
            Ok(([(header::CONTENT_RANGE, format!("bytes */{length}"))], error).into_response())
        }
    }
}

/// Preview an object
///
/// Returns a raster image of up to 32 MiB, or the first 256 KiB of a text. HTML, SVG and XML are returned as plain text.
/// The response is meant for a sandboxed frame.
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/object/preview", tag = "Objects", params(BucketPath, ObjectQuery),
    responses((
        status = 200, description = "The preview.", content((String = "text/plain"), (ObjectData = "image/*")),
    )),
)]
async fn preview_object(
    state: State,
    caller: Caller,
    Extension(transfers): Extension<Transfers>,
    Path(path): Path<BucketPath>,
    Query(query): Query<ObjectQuery>,
) -> Result<Response, ApiError> {
    let source = Source::open(&state, &caller, &path, &query, None).await?;
    let Some((preview, content_type)) = ObjectPreview::of(&query.key, &source.info) else {
        return Err(ApiError::bad_request("only texts, and raster images of up to 32 MiB, have a preview"));
    };
    let length = if preview == ObjectPreview::PartialText { TEXT_PREVIEW_MAX } else { source.info.length };
    let head = Response::builder()
        .header(header::CONTENT_TYPE, content_type)
        .header(header::CONTENT_SECURITY_POLICY, PREVIEW_POLICY)
        .header(header::X_FRAME_OPTIONS, "SAMEORIGIN");
    source.send(&transfers, head, 0..length).await
}
