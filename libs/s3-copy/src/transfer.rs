//! Streams the data of one version from the source to the target, and checks it before the commit.

use std::sync::atomic::Ordering;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use ozone_common::limits::PUT_LENGTH_MAX;
use ozone_http_client::{Body, Chunks};
use ozone_s3::checksum::Algorithm;
use ozone_s3::etag::ETag;
use ozone_s3::replica;
use quick_xml::escape::escape;
use serde::Deserialize;

use crate::copier::{Destination, Item};
use crate::error::{Error, Result};
use crate::foreign::label;
use crate::metadata::{Metadata, STORAGE_CLASS, Tags};
use crate::report::Outcome;
use crate::store::{Request, parse, text, value};

/// A body up to this size is read first, so that it is sent together with its headers.
const BUFFERED_MAX: u64 = 64 << 10;
const CHECKSUM_MODE: &str = "x-amz-checksum-mode";

/// How a version is divided into the parts of its upload.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Parts {
    /// The source serves its own parts.
    Original(u32),
    /// The parts are ranges of equal size.
    Ranges(u32),
}

/// A part in the target.
struct Part {
    length: u64,
    /// Its offset in the source. Apache Ozone and Ceph do not send it.
    start: Option<u64>,
    /// The response to its upload.
    headers: HeaderMap,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Initiated {
    upload_id: String,
}

fn etag_mismatch() -> Error {
    Error::invalid(
        "the data does not match its ETag or checksum; if the source's ETags are no MD5s, use --opaque-etags",
    )
}

impl<'a> Item<'a> {
    /// Creates the version in the target, directly above the version `after`.
    pub async fn copy_data(self, after: &str) -> Result<()> {
        let parts = self.parts().await?;
        let metadata = match parts {
            None if self.is_foreign() => self.copy_whole(after).await?,
            None => self.copier.target.store.retry(|| self.copy_whole(after)).await?,
            Some(parts) => Box::pin(self.copy_in_parts(parts, after)).await?,
        };
        if let Some(loss) = metadata.loss() {
            self.record(Outcome::Warning, &loss);
        }
        if metadata.checksum().is_some_and(|(_, sum)| sum.contains('-')) && !matches!(parts, Some(Parts::Original(_))) {
            self.record(Outcome::Warning, "the composite checksum was replaced, because the source serves no parts");
        }
        if self.version.storable_etag().is_none() {
            self.record(
                Outcome::Warning,
                &format!("the ETag `{}` was replaced by that of the data", self.version.etag),
            );
        }
        Ok(())
    }

    /// Returns `None` if the version is copied with one PUT.
    async fn parts(self) -> Result<Option<Parts>> {
        let size = self.version.size;
        let count = self.version.storable_etag().map_or(0, |(_, parts)| parts);
        if count != 0 && size != 0 {
            // The last number shows both that the source serves parts, and that their numbers have no gaps.
            let last = match self.pinned(Method::HEAD)?.query("partNumber", count.to_string()).fetch().await {
                Err(error) if matches!(error.status(), 400 | 404 | 416 | 501) => HeaderMap::new(),
                found => found?.into_parts().0.headers,
            };
            let ends_object = range_of(&last).is_none_or(|range| range.end == size);
            if ends_object && Metadata(last).number("x-amz-mp-parts-count") == Some(count.into()) {
                return Ok(Some(Parts::Original(count)));
            }
        }
        Ok((size > PUT_LENGTH_MAX).then(|| Parts::Ranges(count.max(size.div_ceil(PUT_LENGTH_MAX) as u32))))
    }

    /// Starts a read that fails if the `null` version was replaced after it was listed.
    fn pinned(self, method: Method) -> Result<Request<'a>> {
        let etag = Some(&self.version.etag).filter(|etag| !etag.is_empty() && self.source_copy_id().is_none());
        self.original(method).header("if-match", &etag.map(|etag| format!("\"{etag}\"")).unwrap_or_default())
    }

    /// Sends a GET to the source. Its data is paced and counted.
    async fn read(self, get: Request<'_>) -> Result<(Metadata, Chunks)> {
        let unreadable = |error: Error| match error.code() {
            "InvalidObjectState" | "InvalidRequest" => Error::Unreadable(error.into()),
            _ => error,
        };
        let (head, chunks) = get.open().await.map_err(unreadable)?.into_parts();
        let report = self.copier.report.clone();
        let counted = self.copier.limits.pace(chunks).inspect_ok(move |chunk| report.add_bytes(chunk.len() as u64));
        Ok((Metadata(head.headers), counted.boxed()))
    }

    /// Returns the digest that the data must have, if the ETag of an object with this many parts is one.
    fn expected_md5(self, metadata: &Metadata, parts: u32) -> Option<[u8; 16]> {
        let is_digest = metadata.encryption().is_none_or(|kind| kind == "AES256" && parts == 0);
        let (md5, own_parts) = self.version.storable_etag()?;
        (is_digest && own_parts == parts && !self.copier.options.has_opaque_etags).then_some(md5)
    }

    /// Returns the headers that create the copy, apart from its lock and checksum.
    async fn headers(self, metadata: &Metadata, tags: &Tags) -> Result<HeaderMap> {
        let mut copy = Metadata(metadata.to_headers(tags, &self.copier.options)?);
        if !self.is_foreign() {
            return Ok(copy.0);
        }
        copy.set_label(&label(self.version))?;
        let mut headers = copy.0;
        let own_class = text(&headers, STORAGE_CLASS).filter(|_| self.copier.options.storage_class.is_none());
        if let Some(class) = own_class.filter(|class| *class != "STANDARD")
            && !Box::pin(self.has_class(class)).await?
        {
            self.record(Outcome::Warning, &format!("the destination has no storage class {class}"));
            headers.remove(STORAGE_CLASS);
        }
        Ok(headers)
    }

    /// Returns whether another store has a storage class. It may refuse an upload before it has read the data, and the
    /// reason is then lost, so the test sends none.
    async fn has_class(self, class: &str) -> Result<bool> {
        let target = &self.copier.target;
        if let Some(known) = target.store.classes.lock().get(class) {
            return Ok(*known);
        }
        let create = target.object(Method::POST, self.key).query("uploads", "").header(STORAGE_CLASS, class)?;
        let has_class = match create.fetch_document().await {
            Ok(Initiated { upload_id }) => {
                target.object(Method::DELETE, self.key).query("uploadId", &upload_id).fetch().await.map(|_| true)?
            }
            Err(error) if error.code() == "InvalidStorageClass" => false,
            Err(error) => return Err(error),
        };
        target.store.classes.lock().insert(class.to_owned(), has_class);
        Ok(has_class)
    }

    /// Reads data of this site an additional time, and returns its `Content-MD5`. Under object lock, Amazon takes no
    /// upload without a digest.
    async fn content_md5(self, get: Request<'_>) -> Result<HeaderValue> {
        let mut chunks = get.open().await?.into_body();
        let mut md5 = ozone_md5::Context::default();
        while let Some(chunk) = chunks.try_next().await.map_err(|it| self.copier.source.store.connection_error(it))? {
            md5.update(&chunk);
        }
        value(&BASE64_STANDARD.encode(md5.finish()))
    }

    /// Adds the lock and the origin to a request. Only a replica write takes a retention that has ended.
    fn described(self, metadata: &Metadata, mut request: Request<'a>) -> Result<Request<'a>> {
        if self.copier.destination == Destination::Site && metadata.0.contains_key(replica::IS_COPY) {
            request = request.header(replica::IMPORTED, "true")?;
        }
        metadata.lock(request, if self.is_foreign() { self.copier.target.store.now_ms() } else { 0 })
    }

    /// Fails unless another store confirms that it encrypts as requested, because some ignore the headers. The test
    /// uploads an empty part, so that no data arrives before the result is known.
    async fn check_encryption(self, metadata: &Metadata) -> Result<()> {
        let store = &self.copier.target.store;
        if !self.is_foreign() || metadata.encryption().is_none() || store.encrypts.load(Ordering::Relaxed) {
            return Ok(());
        }
        let create = self.copier.target.object(Method::POST, self.key).query("uploads", "");
        let created = create.headers(self.headers(metadata, &Tags::default()).await?).fetch().await?;
        let Initiated { upload_id } = parse(created.body())?;
        let upload = |method| self.copier.target.object(method, self.key).query("uploadId", &upload_id);
        let part = upload(Method::PUT).query("partNumber", "1").fetch().await;
        upload(Method::DELETE).fetch().await?;
        if [created, part?].into_iter().all(|response| Metadata(response.into_parts().0.headers).encryption().is_none())
        {
            return Err(Error::invalid("the object is encrypted, but the destination ignores requests for encryption"));
        }
        store.encrypts.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the `Content-MD5` for another store, unless the ETag is that.
    ///
    /// ORDER: this precedes the read that is sent, because two open reads could wait for each other's memory.
    async fn missing_digest(self) -> Result<Option<HeaderValue>> {
        if !self.is_foreign() {
            return Ok(None);
        }
        let head = match self.pinned(Method::HEAD)?.fetch().await {
            // The read reports that it needs a customer's key.
            Err(error) if error.status() == 400 => return Ok(None),
            head => Metadata(head?.into_parts().0.headers),
        };
        match self.expected_md5(&head, 0) {
            Some(_) => Ok(None),
            None => self.content_md5(self.pinned(Method::GET)?).await.map(Some),
        }
    }

    async fn copy_whole(self, after: &str) -> Result<Metadata> {
        let size = self.version.size;
        let _slot = self.copier.limits.transfer_slot().await?;
        let get = self.pinned(Method::GET)?.header(CHECKSUM_MODE, "ENABLED")?;
        let digest = Box::pin(self.missing_digest()).await?;
        let (mut metadata, chunks) = self.read(get).await?;
        if metadata.number("content-length") != Some(size) {
            return Err(Error::invalid(format_args!("the source does not send the {size} bytes that it lists")));
        }
        if !self.copier.get_has_metadata.load(Ordering::Relaxed) {
            match metadata.user_size() {
                (_, 0) => {
                    metadata.complete(&Metadata(self.pinned(Method::HEAD)?.fetch().await?.into_parts().0.headers))
                }
                _ => self.copier.get_has_metadata.store(true, Ordering::Relaxed),
            }
        }
        Box::pin(self.check_encryption(&metadata)).await?;
        let body = match size <= BUFFERED_MAX {
            true => Body::Whole(self.copier.source.store.collect(chunks).await?),
            false => Body::Stream(chunks),
        };
        let tags = if metadata.has_tags() { Tags::read(self.original(Method::GET)).await? } else { Tags::default() };
        let mut headers = self.headers(&metadata, &tags).await?;
        if let Some(md5) = self.expected_md5(&metadata, 0) {
            headers.insert("content-md5", value(&BASE64_STANDARD.encode(md5))?);
        } else if let Some(digest) = digest {
            headers.insert("content-md5", digest);
        }
        if let Some((algorithm, sum)) = metadata.checksum().filter(|(_, sum)| !sum.contains('-')) {
            headers.insert(algorithm.header().clone(), value(sum)?);
        }
        let put = self.described(&metadata, self.replica_write(Method::PUT, after)?)?.headers(headers);
        match put.upload(size, body).await {
            Err(error) if error.code() == "BadDigest" => Err(etag_mismatch()),
            stored => stored.map(|_| metadata),
        }
    }

    async fn copy_in_parts(self, parts: Parts, after: &str) -> Result<Metadata> {
        let head = self.pinned(Method::HEAD)?.header(CHECKSUM_MODE, "ENABLED")?.fetch().await?;
        let metadata = Metadata(head.into_parts().0.headers);
        let tags = Tags::read(self.original(Method::GET)).await?;
        self.check_encryption(&metadata).await?;
        let headers = self.headers(&metadata, &tags).await?;
        let mut create = self.copier.target.object(Method::POST, self.key).query("uploads", "").headers(headers);
        if let Some((algorithm, sum)) = self.kept_checksum(&metadata, parts) {
            let kind = if sum.contains('-') { "COMPOSITE" } else { "FULL_OBJECT" };
            create =
                create.header("x-amz-checksum-algorithm", algorithm.name())?.header("x-amz-checksum-type", kind)?;
        }
        if self.is_foreign() {
            create = self.described(&metadata, create)?;
        }
        let Initiated { upload_id } = create.fetch_document().await?;
        let Err(error) = self.upload(&upload_id, parts, &metadata, after).await else { return Ok(metadata) };
        match self.copier.target.object(Method::DELETE, self.key).query("uploadId", &upload_id).fetch().await {
            Err(abort) if abort.status() != 404 => {
                self.record(Outcome::Warning, &format!("an upload remains: {abort}"))
            }
            _ => {}
        }
        Err(error)
    }

    async fn upload(self, upload: &str, parts: Parts, metadata: &Metadata, after: &str) -> Result<()> {
        let (Parts::Original(count) | Parts::Ranges(count)) = parts;
        let checksum = self.kept_checksum(metadata, parts);
        let copy = move |number| self.copier.target.store.retry(move || self.copy_part(upload, parts, number));
        let mut copied = stream::iter(1..=count).map(copy).buffered(self.copier.options.jobs).boxed();
        let mut list = String::new();
        let mut digests = Vec::new();
        let mut end = 0;
        while let Some(Part { length, start, headers }) = copied.try_next().await? {
            if start.is_some_and(|start| start != end) || end + length > self.version.size {
                return Err(Error::invalid("the source's parts do not follow each other"));
            }
            let etag =
                text(&headers, "etag").ok_or_else(|| Error::invalid("the target returned no ETag for a part"))?;
            // In another store, the ETag of an encrypted part is no MD5.
            let is_opaque = self.is_foreign() && Metadata(headers.clone()).encryption().is_some();
            digests.push(match ETag::parse(etag) {
                Some(ETag::Md5 { md5, .. }) if !is_opaque => Some(md5),
                _ => None,
            });
            end += length;
            list += &format!("<Part><PartNumber>{}</PartNumber><ETag>{}</ETag>", digests.len(), escape(etag));
            if let Some((algorithm, _)) = checksum
                && let Some(sum) = text(&headers, algorithm.header().as_str())
            {
                list += &format!("<{0}>{1}</{0}>", algorithm.element(), escape(sum));
            }
            list += "</Part>";
        }
        if end != self.version.size {
            return Err(Error::invalid(format_args!(
                "the source's parts have {end} bytes, which is less than it lists"
            )));
        }
        let expected = self.expected_md5(metadata, count).filter(|_| parts == Parts::Original(count));
        let digests: Option<Vec<_>> = digests.into_iter().collect();
        if expected.zip(digests).is_some_and(|(md5, digests)| md5 != ozone_md5::md5(digests.as_flattened())) {
            return Err(etag_mismatch());
        }
        let mut complete = self.replica_write(Method::POST, after)?.query("uploadId", upload);
        if !self.is_foreign() {
            complete = self.described(metadata, complete)?;
        }
        if let Some((algorithm, sum)) = checksum {
            complete = complete.headers(HeaderMap::from_iter([(algorithm.header().clone(), value(sum)?)]));
        }
        let complete = complete.header("x-amz-mp-object-size", &self.version.size.to_string())?;
        complete.submit(&format!("<CompleteMultipartUpload>{list}</CompleteMultipartUpload>")).await.map(drop)
    }

    async fn copy_part(self, upload: &str, parts: Parts, number: u32) -> Result<Part> {
        let _slot = self.copier.limits.transfer_slot().await?;
        let get = self.pinned(Method::GET)?;
        let size = self.version.size;
        let get = match parts {
            Parts::Original(_) => get.query("partNumber", number.to_string()),
            Parts::Ranges(count) => {
                let end_of = |number: u32| u128::from(size) * u128::from(number) / u128::from(count);
                get.header("range", &format!("bytes={}-{}", end_of(number - 1), end_of(number) - 1))?
            }
        };
        let digest = if self.is_foreign() { Some(Box::pin(self.content_md5(get.clone())).await?) } else { None };
        let (metadata, chunks) =
            self.read(get.header(CHECKSUM_MODE, if self.is_foreign() { "ENABLED" } else { "" })?).await?;
        let (length, start) = match (metadata.number("content-length"), range_of(&metadata.0)) {
            // An empty last part has no valid range.
            (Some(length @ 0), _) | (Some(length), None) => (length, None),
            (Some(length), Some(range)) if range.end - range.start == length => (length, Some(range.start)),
            _ => return Err(Error::invalid(format_args!("the source does not send the length of part {number}"))),
        };
        let put = self.copier.target.object(Method::PUT, self.key).query("uploadId", upload);
        let mut put = put.query("partNumber", number.to_string());
        put = put.headers(digest.map(|digest| (HeaderName::from_static("content-md5"), digest)).into_iter().collect());
        if let Some((algorithm, sum)) = metadata.checksum().filter(|_| self.is_foreign()) {
            put = put.headers(HeaderMap::from_iter([(algorithm.header().clone(), value(sum)?)]));
        }
        Ok(Part { length, start, headers: put.upload(length, Body::Stream(chunks)).await?.into_parts().0.headers })
    }

    /// Reads the version from both sides, and fails at the first difference.
    pub async fn compare_data(self) -> Result<()> {
        let (_, original) = self.read(self.pinned(Method::GET)?).await?;
        let copy = self.duplicate(Method::GET).open().await?.into_body();
        let mut sides = [(&self.copier.source, original, Bytes::new()), (&self.copier.target, copy, Bytes::new())];
        loop {
            for (bucket, chunks, rest) in &mut sides {
                while rest.is_empty()
                    && let Some(chunk) = chunks.try_next().await.map_err(|it| bucket.store.connection_error(it))?
                {
                    *rest = chunk;
                }
            }
            let [(.., original), (.., copy)] = &mut sides;
            match original.len().min(copy.len()) {
                0 if original == copy => return Ok(()),
                length if length != 0 && original.split_to(length) == copy.split_to(length) => {}
                _ => return Err(Error::invalid("the copy has other data")),
            }
        }
    }

    /// Returns the checksum, unless it depends on parts that the copy does not have. Only O3 computes those of parts.
    fn kept_checksum(self, metadata: &Metadata, parts: Parts) -> Option<(Algorithm, &str)> {
        let is_original = matches!(parts, Parts::Original(_));
        let checksum = metadata.checksum().filter(|_| is_original || !self.is_foreign());
        checksum.filter(|(algorithm, sum)| if sum.contains('-') { is_original } else { algorithm.is_crc() })
    }
}

/// Parses `Content-Range`.
fn range_of(headers: &HeaderMap) -> Option<std::ops::Range<u64>> {
    let (first, last) = text(headers, "content-range")?.strip_prefix("bytes ")?.split_once('/')?.0.split_once('-')?;
    Some(first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?).filter(|range| !range.is_empty())
}
