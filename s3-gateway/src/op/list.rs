//! ListObjects and ListObjectsV2 (S3 API, "ListObjects", "ListObjectsV2"). Converts the query parameters to an OM
//! request, and the OM's page of keys to an XML document.

use std::borrow::Cow;

use bytes::Bytes;
use ozone_client::proto::om::v1 as om;
use ozone_common::Error;
use ozone_common::time::Utc;
use ozone_s3::etag::ETag;
use ring::hmac;
use tokio::task::spawn_blocking;

use super::backend::Backend;
use super::{Request, checksum_type, page};
use crate::body::Algorithm;
use crate::error::S3Result;
use crate::gateway::BucketService;
use crate::object_meta::storage_class_of;
use crate::response::Response;
use crate::route::Query;
use crate::xml::{Writer, document};

/// Maximum number of keys in a page that is serialized on the async runtime. Larger pages take long enough to be
/// serialized on a blocking thread.
const NONBLOCKING_KEYS_MAX: usize = 200;

/// Approximate size in bytes of one object's entry in a listing.
const ENTRY_SIZE_ESTIMATE: usize = 384;

/// The start position of a page, in the form in which the response echoes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Start {
    /// The `marker` parameter of ListObjects.
    Marker(String),
    /// The parameters of ListObjectsV2. The token takes precedence over `start-after`. The response echoes both
    /// unchanged.
    After {
        /// The `start-after` parameter.
        start_after: Option<String>,
        /// The `continuation-token` parameter, and the key that it encodes.
        token: Option<(String, Bytes)>,
    },
}

/// The parameters of a listing request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ListParams {
    prefix: String,
    delimiter: Option<String>,
    limit: u32,
    url_encode: bool,
    with_owner: bool,
    start: Start,
}

impl ListParams {
    /// Parses the parameters of ListObjects.
    ///
    /// # Errors
    /// `InvalidArgument`, with the name of the invalid parameter.
    pub fn v1(query: &Query) -> S3Result<Self> {
        let start = Start::Marker(query.text("marker")?.unwrap_or_default().to_owned());
        Self::parse_common(query, start, true)
    }

    /// Parses the parameters of ListObjectsV2.
    ///
    /// # Errors
    /// `InvalidArgument`, with the name of the invalid parameter. This includes a token that this cluster did not
    /// issue.
    pub fn v2(query: &Query, key: &hmac::Key) -> S3Result<Self> {
        let token = match query.text("continuation-token")? {
            None => None,
            Some(text) => Some((text.to_owned(), page::parse_token(key, text.as_bytes())?)),
        };
        let start = Start::After { start_after: query.text("start-after")?.map(str::to_owned), token };
        Self::parse_common(query, start, query.bytes("fetch-owner") == Some(b"true"))
    }

    fn parse_common(query: &Query, start: Start, with_owner: bool) -> S3Result<Self> {
        Ok(Self {
            prefix: query.text("prefix")?.unwrap_or_default().to_owned(),
            delimiter: query.text("delimiter")?.filter(|delimiter| !delimiter.is_empty()).map(str::to_owned),
            limit: page::limit(query, "max-keys")?,
            url_encode: page::url_encoded(query)?,
            with_owner,
            start,
        })
    }

    /// Builds the OM request. Returns `None` if `max-keys` is 0, because the page is then always empty.
    pub fn request(&self, bucket: om::BucketAddress) -> Option<om::ListKeys> {
        let start_after = match &self.start {
            Start::Marker(marker) => Bytes::copy_from_slice(marker.as_bytes()),
            Start::After { token: Some((_, last)), .. } => last.clone(),
            Start::After { start_after, .. } => {
                Bytes::copy_from_slice(start_after.as_deref().unwrap_or_default().as_bytes())
            }
        };
        (self.limit != 0).then(|| om::ListKeys {
            bucket: Some(bucket),
            prefix: Bytes::copy_from_slice(self.prefix.as_bytes()),
            delimiter: Bytes::copy_from_slice(self.delimiter.as_deref().unwrap_or_default().as_bytes()),
            start_after,
            limit: self.limit,
            brief: true,
            only_way: false,
        })
    }

    /// Returns the prefix to echo in the response.
    ///
    /// botocore URL-decodes the prefix only in ListObjectsV2, while other clients decode it in both versions. So
    /// ListObjects returns the prefix unencoded if decoding would not change it, which works for both kinds of client.
    fn echoed_prefix(&self) -> Cow<'_, str> {
        let decodes_to_itself = |c: char| !matches!(c, '%' | '+') && (!c.is_control() || matches!(c, '\n' | '\t'));
        let is_verbatim = matches!(self.start, Start::Marker(_)) && self.prefix.chars().all(decodes_to_itself);
        page::format_name(self.prefix.as_bytes(), self.url_encode && !is_verbatim)
    }

    /// Builds the response document.
    pub fn document(&self, bucket: &str, page: &om::KeyList, key: &hmac::Key) -> Bytes {
        document("ListBucketResult", |out| {
            out.text("Name", bucket);
            out.text("Prefix", &self.echoed_prefix());
            self.write_start(out, page, key);
            out.value("MaxKeys", self.limit);
            if let Some(delimiter) = &self.delimiter {
                out.text("Delimiter", &page::format_name(delimiter.as_bytes(), self.url_encode));
            }
            if self.url_encode {
                out.value("EncodingType", "url");
            }
            out.value("IsTruncated", page.truncated);
            out.reserve(page.keys.len() * ENTRY_SIZE_ESTIMATE);
            for key in &page.keys {
                out.element("Contents", |out| {
                    out.text("Key", &page::format_name(&key.key, self.url_encode));
                    write_object_summary(out, key, self.with_owner);
                });
            }
            for common_prefix in &page.common_prefixes {
                out.element("CommonPrefixes", |out| {
                    out.text("Prefix", &page::format_name(common_prefix, self.url_encode))
                });
            }
        })
    }

    fn write_start(&self, out: &mut Writer, page: &om::KeyList, key: &hmac::Key) {
        match &self.start {
            Start::Marker(marker) => {
                out.text("Marker", &page::format_name(marker.as_bytes(), self.url_encode));
                if page.truncated && self.delimiter.is_some() {
                    out.text("NextMarker", &page::format_name(&page.last, self.url_encode));
                }
            }
            Start::After { start_after, token } => {
                if let Some((token, _)) = token {
                    out.text("ContinuationToken", token);
                }
                if page.truncated {
                    out.text("NextContinuationToken", &page::token(key, &page.last));
                }
                if let Some(after) = start_after {
                    out.text("StartAfter", &page::format_name(after.as_bytes(), self.url_encode));
                }
                out.value("KeyCount", page.keys.len() + page.common_prefixes.len());
            }
        }
    }
}

/// Writes the elements of a listing entry other than its key: time, ETag, checksum, size, owner and storage class.
pub(super) fn write_object_summary(out: &mut Writer, key: &om::KeyInfo, with_owner: bool) {
    out.value("LastModified", Utc::from_ms(key.modified_ms));
    out.value("ETag", format_args!("&quot;{}&quot;", ETag::from_key(key)));
    let sum = key.meta.as_ref().and_then(|meta| meta.checksum.as_ref());
    if let Some((sum, algorithm)) = sum.and_then(|sum| Some((sum, Algorithm::from_number(sum.algorithm)?))) {
        out.value("ChecksumAlgorithm", algorithm.name());
        out.value("ChecksumType", checksum_type(sum.composite));
    }
    out.value("Size", key.length);
    if with_owner {
        write_owner(out, "Owner", &key.owner);
    }
    out.text("StorageClass", storage_class_of(key.meta.as_ref()));
}

/// Writes an element that identifies a user. The user name serves as both ID and display name.
pub(crate) fn write_owner(out: &mut Writer, element: &'static str, user: &str) {
    out.element(element, |out| {
        out.text("ID", user);
        out.text("DisplayName", user);
    });
}

impl<B: Backend> BucketService<B> {
    /// Lists a page of objects, using markers for pagination.
    pub(super) async fn list_objects(&self, request: Request) -> S3Result<Response> {
        let parameters = ListParams::v1(&request.query)?;
        self.list(&request, parameters).await
    }

    /// Lists a page of objects, using continuation tokens for pagination.
    pub(super) async fn list_objects_v2(&self, request: Request) -> S3Result<Response> {
        let parameters = ListParams::v2(&request.query, &self.token_key)?;
        self.list(&request, parameters).await
    }

    async fn list(&self, request: &Request, parameters: ListParams) -> S3Result<Response> {
        let ctx = self.shared.ctx(request);
        let address = request.bucket_address()?;
        let page = match parameters.request(address.clone()) {
            Some(list) => {
                let only_way = request.extras.lists_only_way;
                self.shared.client.list_keys(&ctx, om::ListKeys { only_way, ..list }).await?
            }
            None => {
                self.shared.client.info_bucket(&ctx, om::InfoBucket { address: Some(address) }).await?;
                om::KeyList::default()
            }
        };
        let bucket = request.bucket()?.as_str().to_owned();
        if page.keys.len() <= NONBLOCKING_KEYS_MAX {
            return Ok(Response::xml(parameters.document(&bucket, &page, &self.token_key)));
        }
        let key = self.token_key.clone();
        let document = spawn_blocking(move || parameters.document(&bucket, &page, &key)).await;
        Ok(Response::xml(document.map_err(|error| Error::internal(format!("failed to serialize a listing: {error}")))?))
    }
}
