//! GetObjectAttributes (S3 API, "GetObjectAttributes").

use http::header::{self, HeaderMap, HeaderValue};
use ozone_client::proto::om::v1 as om;
use ozone_common::limits::{LIST_LIMIT_MAX, PART_NUMBER_MAX};
use ozone_s3::etag::ETag;

use super::backend::Backend;
use super::get::{encryption_of, part_count};
use super::object::{self, text};
use super::version::put_version;
use super::{Request, write_checksum};
use crate::encryption::{Keyring, customer_key_for_read};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::MetadataService;
use crate::object_meta::storage_class_of;
use crate::response::Response;
use crate::time::http_date;
use crate::xml::{Writer, document};

/// The attributes that a request selects.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
struct RequestedAttributes {
    etag: bool,
    checksum: bool,
    parts: bool,
    class: bool,
    size: bool,
}

impl RequestedAttributes {
    fn from_headers(headers: &HeaderMap) -> S3Result<Self> {
        const NAME: &str = "x-amz-object-attributes";
        let mut requested = Self::default();
        for value in headers.get_all(NAME) {
            for name in value.as_bytes().split(|byte| *byte == b',').map(<[u8]>::trim_ascii) {
                match name {
                    b"ETag" => requested.etag = true,
                    b"Checksum" => requested.checksum = true,
                    b"ObjectParts" => requested.parts = true,
                    b"StorageClass" => requested.class = true,
                    b"ObjectSize" => requested.size = true,
                    other => {
                        let message = "the attribute must be ETag, Checksum, ObjectParts, StorageClass or ObjectSize";
                        return Err(S3Error::invalid_argument(NAME, other, message));
                    }
                }
            }
        }
        match requested == Self::default() {
            true => Err(S3Error::new(S3Code::InvalidRequest, "the x-amz-object-attributes header is missing or empty")),
            false => Ok(requested),
        }
    }
}

/// Parses a numeric header. Returns `default` if the header is absent.
fn number_header(headers: &HeaderMap, name: &str, default: u32) -> S3Result<u32> {
    let Some(value) = headers.get(name) else { return Ok(default) };
    let parsed = text(headers, name).and_then(|text| text.trim().parse::<u32>().ok());
    parsed.ok_or_else(|| {
        S3Error::invalid_argument(name, HeaderValue::as_bytes(value), "the value must be a non-negative integer")
    })
}

fn write_parts(out: &mut Writer, info: &om::KeyInfo, marker: u32, limit: u32) {
    if part_count(info) == 0 {
        return;
    }
    let remaining: Vec<&om::PartInfo> = info.parts.iter().filter(|part| part.part > marker).collect();
    let page = &remaining[..remaining.len().min(limit as usize)];
    out.element("ObjectParts", |out| {
        out.value("PartsCount", part_count(info));
        out.value("PartNumberMarker", marker);
        out.value("NextPartNumberMarker", page.last().map_or(marker, |part| part.part));
        out.value("MaxParts", limit);
        out.value("IsTruncated", page.len() < remaining.len());
        for part in page {
            out.element("Part", |out| {
                out.value("PartNumber", part.part);
                out.value("Size", part.length);
                write_checksum(out, part.checksum.as_ref(), false);
            });
        }
    });
}

impl<B: Backend> MetadataService<B> {
    /// Returns an object's attributes without its data.
    pub(super) async fn get_object_attributes(&self, request: Request) -> S3Result<Response> {
        let requested = RequestedAttributes::from_headers(&request.headers)?;
        let limit = number_header(&request.headers, "x-amz-max-parts", LIST_LIMIT_MAX)?.min(LIST_LIMIT_MAX);
        let marker = number_header(&request.headers, "x-amz-part-number-marker", 0)?.min(PART_NUMBER_MAX);
        // One more part shows whether the page is truncated.
        let part_count = if requested.parts { limit + 1 } else { 0 };
        let want_checksum = requested.checksum;
        let wanted = om::LookupKey { first_part: marker + 1, part_count, want_checksum, ..Default::default() };
        let info = self.stat_with(&request, wanted).await?;
        Keyring::check_customer_key(encryption_of(&info), customer_key_for_read(&request.headers)?.as_ref())?;
        if let Some(response) = object::check_preconditions(&request, &info)? {
            return Ok(response);
        }
        let meta = info.meta.as_ref();
        let response = Response::xml(document("GetObjectAttributesResponse", |out| {
            if requested.etag {
                out.value("ETag", ETag::from_key(&info));
            }
            if requested.checksum
                && let Some(sum) = meta.and_then(|meta| meta.checksum.as_ref())
            {
                out.element("Checksum", |out| write_checksum(out, Some(sum), true));
            }
            if requested.parts {
                write_parts(out, &info, marker, limit);
            }
            if requested.class {
                out.text("StorageClass", storage_class_of(meta));
            }
            if requested.size {
                out.value("ObjectSize", info.length);
            }
        }));
        let mut response = response.text(header::LAST_MODIFIED, &http_date(info.modified_ms))?;
        put_version(&mut response.headers, &info.version);
        Ok(response)
    }
}
