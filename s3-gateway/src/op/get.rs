//! GetObject and HeadObject (S3 API, "GetObject", "HeadObject").

use http::StatusCode;
use http::header::{self, HeaderValue};
use ozone_client::proto::om::v1 as om;
use ozone_client::{CallContext, as_stored};
use ozone_common::{Error, ErrorCode};
use std::ops::Range;

use super::backend::{Backend, ObjectReader};
use super::lifecycle::put_expiration;
use super::object::{self, PARTS_COUNT};
use super::version::{refuse_marker, version_of};
use super::{Place, Request, action};
use crate::auth::Means;
use crate::condition::range_fits;
use crate::encryption::{Keys, Lock, Reading, reading};
use crate::error::{S3Code, S3Error, S3Result};
use crate::etag::ETag;
use crate::gateway::Gateway;
use crate::range::{ByteRange, NotSatisfiable};
use crate::response::{Pieces, Response};

/// Look-ups of an object that is replaced again and again before its first byte is there.
const ATTEMPTS_MAX: u32 = 4;

/// Bytes of a response that need no flow while they go out: not more than a connection's buffers hold in any case.
const SMALL_MAX: usize = 64 << 10;

/// What of an object is asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Wanted {
    Whole,
    Range(ByteRange),
    Part(u32),
}

impl Wanted {
    fn read(request: &Request) -> S3Result<Self> {
        let range = object::text(&request.headers, header::RANGE);
        let Some(text) = request.query.bytes("partNumber") else {
            return Ok(range.and_then(ByteRange::parse).map_or(Self::Whole, Self::Range));
        };
        if range.is_some() {
            return Err(S3Error::new(
                S3Code::InvalidRequest,
                "a Range header and partNumber together are not possible",
            ));
        }
        object::part_number(text).map(Self::Part)
    }

    /// Which of the object's bytes to ask the OM for; the length may not be known yet.
    fn hint(self) -> (u64, u64) {
        match self {
            Self::Range(ByteRange::From(first, Some(last))) => (first, last.saturating_sub(first).saturating_add(1)),
            Self::Range(ByteRange::From(first, None)) => (first, 0),
            Self::Range(ByteRange::Last(_)) | Self::Whole | Self::Part(_) => (0, 0),
        }
    }

    /// The bytes, where they are not the whole object, and the part they are.
    fn resolve(self, info: &om::KeyInfo) -> S3Result<(Option<Range<u64>>, Option<&om::PartInfo>)> {
        match self {
            Self::Whole => Ok((None, None)),
            Self::Range(range) => match range.resolve(info.length) {
                Ok(range) => Ok((Some(range), None)),
                Err(NotSatisfiable) => Err(not_satisfiable(info.length)),
            },
            Self::Part(1) if info.parts.is_empty() => Ok((Some(0..info.length), None)),
            Self::Part(number) => {
                let before = info.parts.iter().take_while(|part| part.part < number);
                let start = before.map(|part| part.length).sum::<u64>();
                match info.parts.iter().find(|part| part.part == number) {
                    Some(part) => Ok((Some(start..start + part.length), Some(part))),
                    None => Err(S3Error::new(S3Code::InvalidPartNumber, "the object has no part of this number")
                        .detail("PartNumberRequested", number.to_string())
                        .detail("ActualPartCount", info.parts.len().max(1).to_string())),
                }
            }
        }
    }
}

/// How an object is encrypted.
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

/// An answer's headers, and the bytes to put behind them.
struct Answer {
    response: Response,
    length: u64,
    range: Range<u64>,
}

/// Judges conditions and ranges. `Ok(Err(_))` is the answer where no bytes follow.
fn answer(request: &Request, wanted: Wanted, info: &om::KeyInfo) -> S3Result<Result<Answer, Response>> {
    // A page could make a script of what somebody put there as an image.
    if request.identity.means() == Means::Nothing && request.query.names().any(|name| name.starts_with(b"response-")) {
        let message = "headers of the answer can be chosen in signed requests only";
        return Err(S3Error::new(S3Code::InvalidRequest, message));
    }
    if let Some(response) = object::judge(&request.headers, info)? {
        return Ok(Err(response));
    }
    let if_range = object::text(&request.headers, header::IF_RANGE);
    let wanted = match wanted {
        Wanted::Range(_) if !range_fits(if_range, &ETag::of(info), info.modified_ms) => Wanted::Whole,
        wanted => wanted,
    };
    let (range, part) = wanted.resolve(info)?;
    let mut response = Response::new(if range.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK });
    object::put_facts(&mut response.headers, info, |name| request.query.bytes(name))?;
    let part_wanted = matches!(wanted, Wanted::Part(_));
    if object::wants_checksum(&request.headers) {
        let whole = info.meta.as_ref().and_then(|meta| meta.checksum.as_ref());
        match (part, &range) {
            // The part's value, of the kind that the object's is made of.
            (Some(part), _) => {
                let composite = whole.is_some_and(|sum| sum.composite);
                let sum = part.checksum.clone().map(|sum| om::Checksum { composite, parts: 0, ..sum });
                object::put_checksum(&mut response.headers, sum.as_ref());
            }
            (None, None) => object::put_checksum(&mut response.headers, whole),
            (None, Some(_)) if part_wanted => object::put_checksum(&mut response.headers, whole),
            // No checksum is that of some bytes in the middle.
            (None, Some(_)) => {}
        }
    }
    if part_wanted && !info.parts.is_empty() {
        response.headers.insert(PARTS_COUNT.clone(), HeaderValue::from(info.parts.len()));
    }
    if let Some(range) = range.as_ref().filter(|range| !range.is_empty())
        && let Ok(value) = HeaderValue::try_from(format!("bytes {}-{}/{}", range.start, range.end - 1, info.length))
    {
        response.headers.insert(header::CONTENT_RANGE, value);
    }
    let range = range.unwrap_or(0..info.length);
    let length = range.end - range.start;
    Ok(Ok(Answer { response, length, range }))
}

impl<B: Backend> Gateway<B> {
    /// Reads a range of an object that was found, which `lock` opens where it is encrypted.
    pub(super) fn read(
        &self,
        ctx: &CallContext,
        bucket: &om::BucketAddress,
        found: &om::KeyFound,
        range: Range<u64>,
        lock: Option<&Lock>,
    ) -> Result<Reading<B::Reader>, Error> {
        match (lock, &found.info) {
            (Some(lock), Some(info)) => {
                let stored = as_stored(found.clone());
                Reading::opened(info, lock, range, |range| self.client.reader(ctx, bucket, &stored, range))
            }
            _ => self.client.reader(ctx, bucket, found, range).map(Reading::Plain),
        }
    }

    async fn look_up(
        &self,
        request: &Request,
        place: &mut Place,
        wanted: Wanted,
        want_data: bool,
    ) -> S3Result<om::KeyFound> {
        let may_be_whole = request.headers.contains_key(header::IF_RANGE);
        let (data_offset, data_length) = if may_be_whole { (0, 0) } else { wanted.hint() };
        let version = version_of(&request.query)?;
        let lookup = om::LookupKey {
            want_data,
            data_offset,
            data_length,
            version: version.to_owned(),
            markers: true,
            ..Default::default()
        };
        refuse_marker(self.seek(request, action(request), place, lookup).await?, version)
    }

    /// An object's metadata.
    pub(super) async fn head_object(&self, request: Request) -> S3Result<Response> {
        let mut place = self.place(&request)?;
        let wanted = Wanted::read(&request)?;
        let found = self.look_up(&request, &mut place, wanted, false).await?;
        let info = found.info.clone().unwrap_or_default();
        Keys::check(encryption_of(&info), reading(&request.headers)?.as_ref())?;
        match answer(&request, wanted, &info)? {
            Ok(mut answer) => {
                self.put_expiration(&mut answer.response, &request, &place, &found).await?;
                Ok(answer.response.number(header::CONTENT_LENGTH, answer.length))
            }
            Err(response) => Ok(response),
        }
    }

    /// An object, or a range of it.
    pub(super) async fn get_object(&self, request: Request) -> S3Result<Response> {
        let mut place = self.place(&request)?;
        let wanted = Wanted::read(&request)?;
        for _ in 1..ATTEMPTS_MAX {
            match self.try_get(&request, &mut place, wanted).await? {
                Ok(response) => return Ok(response),
                // It was replaced between the look-up and the first byte.
                Err(error) => {
                    tracing::debug!(%error, request_id = &*place.ctx.request_id, "an object is looked up anew")
                }
            }
        }
        self.try_get(&request, &mut place, wanted).await?.map_err(S3Error::from)
    }

    /// Says when the object expires. Where its bucket has no settings, nobody is asked.
    async fn put_expiration(
        &self,
        response: &mut Response,
        request: &Request,
        place: &Place,
        found: &om::KeyFound,
    ) -> S3Result<()> {
        if found.settings != 0 && !request.query.has("versionId") {
            let bucket = self.bucket(request, &place.bucket).await?;
            let info = found.info.as_ref();
            let tags = info.and_then(|info| info.meta.as_ref()).map(|meta| &meta.tags);
            if let (Some(info), Some(tags)) = (info, tags) {
                put_expiration(&mut response.headers, &bucket, &info.key, info.length, tags, info.modified_ms);
            }
        }
        Ok(())
    }

    /// The inner error is one after which another look-up may help.
    async fn try_get(&self, request: &Request, place: &mut Place, wanted: Wanted) -> S3Result<Result<Response, Error>> {
        let found = self.look_up(request, place, wanted, true).await?;
        let info = found.info.as_ref().ok_or_else(|| Error::internal("the OM's answer has no key"))?;
        let lock = self.keys.unlock(encryption_of(info), reading(&request.headers)?.as_ref()).await?;
        let Answer { mut response, length, range } = match answer(request, wanted, info)? {
            Ok(answer) => answer,
            Err(response) => return Ok(Ok(response)),
        };
        self.put_expiration(&mut response, request, place, &found).await?;
        if length == 0 {
            return Ok(Ok(response));
        }
        let mut reader = self.read(&place.ctx, &place.address(), &found, range, lock.as_ref())?;
        let flow = self.memory.flow(length.min(self.read_window())).await?;
        reader.set_window(flow.window());
        // An error before the first byte is still an answer of its own.
        let first = match reader.next().await {
            Ok(Some(first)) => first,
            Ok(None) => return Err(Error::internal("a reader ended early").into()),
            Err(error) if error.code == ErrorCode::KeyChanged => return Ok(Err(error)),
            Err(error) => return Err(error.into()),
        };
        Ok(Ok(match reader.remaining() {
            0 if first.len() <= SMALL_MAX => response.bytes(first),
            _ => response.stream(first, Box::new(reader), flow),
        }))
    }
}
