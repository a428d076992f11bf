//! Object and bucket tags (S3 API, "PutObjectTagging", "PutBucketTagging" and the corresponding GET and DELETE
//! operations).

use std::collections::{BTreeMap, HashMap};

use http::StatusCode;
use ozone_client::proto::om::v1 as om;
use ozone_common::tag::{self, BUCKET_TAGS_MAX, OBJECT_TAGS_MAX};

use super::Request;
use super::backend::Backend;
use super::version::{put_version, version_of};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::MetadataService;
use crate::response::Response;
use crate::xml::{Element, document, parse};

/// LIMIT: maximum size of a tagging document in bytes, enough for 50 fully escaped tags.
const TAGGING_MAX: usize = 256 << 10;

/// Parses a tagging document that contains at most `max_tags` tags.
///
/// # Errors
/// `MalformedXML` or `InvalidTag`.
pub(super) fn parse_tagging(bytes: &[u8], max_tags: usize) -> S3Result<HashMap<String, String>> {
    let root = parse(bytes, "Tagging")?;
    let mut sets = root.all("TagSet");
    let (Some(set), None) = (sets.next(), sets.next()) else {
        return Err(S3Error::new(S3Code::MalformedXML, "Tagging must contain exactly one TagSet"));
    };
    parse_tag_set(set, max_tags)
}

/// Parses the `Tag` children of an element.
///
/// # Errors
/// Same as [`parse_tagging`].
pub(super) fn parse_tag_set(set: &Element<'_>, max_tags: usize) -> S3Result<HashMap<String, String>> {
    let mut tags = HashMap::new();
    for tag in set.all("Tag") {
        let (name, value) = (tag.require("Key")?, tag.require("Value")?);
        if tags.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(S3Error::new(S3Code::InvalidTag, format!("duplicate tag key `{name}`")));
        }
    }
    tag::check(tags.iter().map(|(name, value)| (name.as_str(), value.as_str())), max_tags)?;
    Ok(tags)
}

fn tagging_response(tags: HashMap<String, String>) -> Response {
    let tags: BTreeMap<String, String> = tags.into_iter().collect();
    Response::xml(document("Tagging", |out| {
        out.element("TagSet", |out| {
            for (name, value) in &tags {
                out.element("Tag", |out| {
                    out.text("Key", name);
                    out.text("Value", value);
                });
            }
        });
    }))
}

impl<B: Backend> MetadataService<B> {
    /// Returns an object's tags.
    pub(super) async fn get_object_tagging(&self, request: Request) -> S3Result<Response> {
        let info = self.stat(&request).await?;
        let mut response = tagging_response(info.meta.unwrap_or_default().tags);
        put_version(&mut response.headers, &info.version);
        Ok(response)
    }

    /// Replaces an object's tags.
    pub(super) async fn put_object_tagging(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.shared.read_document(&mut request, TAGGING_MAX).await?;
        let tags = parse_tagging(&bytes, OBJECT_TAGS_MAX)?;
        request.extras.tags = Some(tags.clone());
        self.access.authorize_after_body(&mut request).await?;
        self.tag_object(&request, tags, Response::ok()).await
    }

    /// Removes an object's tags.
    pub(super) async fn delete_object_tagging(&self, request: Request) -> S3Result<Response> {
        self.tag_object(&request, HashMap::new(), Response::no_content()).await
    }

    async fn tag_object(
        &self,
        request: &Request,
        tags: HashMap<String, String>,
        mut response: Response,
    ) -> S3Result<Response> {
        let object = self.shared.target_object(request)?;
        let version = version_of(&request.query)?;
        let set =
            om::SetTags { bucket: Some(object.address()), key: object.key.clone(), version: version.into(), tags };
        let tagged = match self.shared.client.set_tags(&object.ctx, set).await {
            Ok(tagged) => tagged,
            Err(error) => return Err(self.metadata_update_error(&object, version, error).await),
        };
        put_version(&mut response.headers, &tagged.version);
        Ok(response)
    }

    /// Returns a bucket's tags.
    pub(super) async fn get_bucket_tagging(&self, request: Request) -> S3Result<Response> {
        let info = om::InfoBucket { address: Some(request.bucket_address()?) };
        let bucket = self.shared.client.info_bucket(&self.shared.ctx(&request), info).await?;
        if bucket.tags.is_empty() { Err(S3Code::NoSuchTagSet.into()) } else { Ok(tagging_response(bucket.tags)) }
    }

    /// Replaces a bucket's tags.
    pub(super) async fn put_bucket_tagging(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.shared.read_document(&mut request, TAGGING_MAX).await?;
        self.tag_bucket(&request, parse_tagging(&bytes, BUCKET_TAGS_MAX)?).await
    }

    /// Removes a bucket's tags.
    pub(super) async fn delete_bucket_tagging(&self, request: Request) -> S3Result<Response> {
        self.tag_bucket(&request, HashMap::new()).await
    }

    async fn tag_bucket(&self, request: &Request, tags: HashMap<String, String>) -> S3Result<Response> {
        let address = Some(request.bucket_address()?);
        let update = om::UpdateBucket { address, tags: Some(om::Tags { tags }), ..Default::default() };
        self.shared.client.update_bucket(&self.shared.ctx(request), update).await?;
        Ok(Response::new(StatusCode::NO_CONTENT))
    }
}
