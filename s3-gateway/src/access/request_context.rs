//! Supplies the values of policy condition keys for a request. Each key has exactly one source, and a header is used
//! only for a key that is defined as that header.

use std::borrow::Cow;
use std::collections::HashMap;

use http::{HeaderMap, header};
use ozone_iam::{ConditionKey, RequestContext, remaining_retention_days};

use crate::auth::AuthMethod;
use crate::object_meta;
use crate::op::{Request, copy_source_name};
use crate::route::Op;
use crate::time::parse_iso_8601;

/// The inputs of a decision that are not in a request's URL or headers.
#[derive(Default)]
pub(crate) struct Extras {
    /// The tags of the object, if they come from the body, a copy's source or a multipart upload.
    pub tags: Option<HashMap<String, String>>,
    /// For a part or a completion, the headers with which the upload was started. For a rename, those of its source.
    pub upload_headers: Option<Box<HeaderMap>>,
    /// The body of CreateBucket, once it has been parsed.
    pub new_bucket: Option<Box<NewBucket>>,
    /// The `ETag` of the entry of DeleteObjects that is being authorized.
    pub entry_etag: Option<String>,
    /// Whether a listing may show only the way to the user's shares.
    pub lists_only_way: bool,
    /// Whether the request is for a page of a website.
    pub is_website: bool,
    /// Whether the request is an authorized write of another site, or one of its reads.
    pub is_other_site: bool,
    /// Whether it comes from the user whom an admin has named as the replica's writer.
    pub is_site_writer: bool,
    /// Whether the gateway itself reads a leased bucket, which no policy or rate limit restricts.
    pub is_site_worker: bool,
    /// Whether the Iceberg catalog makes the request for its caller, whose own request the rate limits have counted.
    pub is_for_catalog: bool,
    /// Whether the catalog reads one of its keys only to protect that table from a purge, which no policy restricts.
    pub is_survey: bool,
    /// Whether it is part of the expiry or purge of a table.
    pub cleans_table: bool,
    /// Whether the new object is retained for 0 days without a date, although its bucket has a default retention.
    pub skips_default_retention: bool,
    /// The request's replica write, once it is authorized.
    pub replica: Option<Box<ozone_client::proto::om::v1::ReplicaWrite>>,
}

/// The configuration in a CreateBucket request.
pub(crate) struct NewBucket {
    pub location: String,
    pub tags: HashMap<String, String>,
}

/// A request and its target resource, against which policy conditions are evaluated.
pub(crate) struct S3RequestContext<'a> {
    pub request: &'a Request,
    /// The current time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The gateway's region.
    pub region: &'a str,
    /// The object's current tags, if the object was looked up.
    pub existing_tags: Option<&'a HashMap<String, String>>,
    /// Overrides the `versionId` parameter with a version named in the body or a header. Empty means the latest
    /// version.
    pub version: Option<&'a str>,
}

/// Returns the values of a header as operations read them: all of them, trimmed, and without empty ones.
fn header_values<'a>(headers: &'a HeaderMap, name: &str) -> Vec<Cow<'a, str>> {
    let values = headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
    values.filter(|value| !value.trim().is_empty()).map(|value| value.trim().to_owned().into()).collect()
}

fn optional<'a>(value: Option<impl Into<Cow<'a, str>>>) -> Vec<Cow<'a, str>> {
    value.map(Into::into).into_iter().collect()
}

impl S3RequestContext<'_> {
    /// Returns the value of `s3:ObjectCreationOperation`, which only writes have.
    fn creates_object(&self) -> Option<bool> {
        match self.request.op {
            Op::PutObject | Op::CopyObject | Op::RenameObject | Op::CompleteMultipartUpload => Some(true),
            Op::CreateMultipartUpload | Op::UploadPart | Op::UploadPartCopy => Some(false),
            _ => None,
        }
    }

    /// Returns the value of a header's key. A header that the operation ignores must not satisfy a condition.
    fn header(&self, name: &'static str) -> Vec<Cow<'_, str>> {
        let Request { op, headers, extras, identity, .. } = self.request;
        let mut values = header_values(headers, name);
        match (name, op) {
            // Use the decoded source that the operation copies, so that a different encoding cannot bypass a condition.
            ("x-amz-copy-source", Op::CopyObject | Op::UploadPartCopy) => {
                optional(copy_source_name(headers).map(|name| String::from_utf8_lossy(&name).into_owned()))
            }
            ("x-amz-copy-source", _) | ("if-match", Op::RenameObject) => Vec::new(),
            ("if-match", Op::DeleteObjects) => optional(extras.entry_etag.as_deref().filter(|etag| !etag.is_empty())),
            // With an ETag, the header does not prevent an overwrite.
            ("if-none-match", _) if self.creates_object().is_some() => {
                values.retain(|value| value == "*");
                values
            }
            ("x-amz-content-sha256", _) => match identity.auth_method() {
                AuthMethod::QueryV4 if values.is_empty() => vec!["UNSIGNED-PAYLOAD".into()],
                AuthMethod::FormV2 | AuthMethod::FormV4 => Vec::new(),
                _ => values,
            },
            _ if !ConditionKey::Header(name).describes_new_object() => values,
            (_, Op::RenameObject) if extras.upload_headers.is_none() => Vec::new(),
            _ => extras.upload_headers.as_ref().map_or(values, |upload| header_values(upload, name)),
        }
    }

    fn parameter(&self, name: &str) -> Vec<Cow<'_, str>> {
        self.request.query.bytes(name).map(String::from_utf8_lossy).into_iter().collect()
    }

    /// Returns the tags that the request sets.
    fn tags(&self) -> Cow<'_, HashMap<String, String>> {
        match &self.request.extras.tags {
            Some(tags) => Cow::Borrowed(tags),
            None if self.request.op == Op::RenameObject => Cow::default(),
            // The operation itself rejects tags that cannot be parsed.
            None => Cow::Owned(object_meta::tags(&self.request.headers).unwrap_or_default()),
        }
    }
}

impl RequestContext for S3RequestContext<'_> {
    fn values(&self, key: &ConditionKey) -> Vec<Cow<'_, str>> {
        let identity = &self.request.identity;
        let single_value = |value: String| vec![Cow::Owned(value)];
        let seconds = |ms: u64| format!("{}.{:03}", ms / 1000, ms % 1000);
        let new_bucket = self.request.extras.new_bucket.as_deref();
        match key {
            ConditionKey::SourceIp => single_value(self.request.peer.client.to_canonical().to_string()),
            ConditionKey::SecureTransport => single_value(self.request.peer.secure.to_string()),
            ConditionKey::TlsVersion => optional(self.request.peer.tls_version),
            ConditionKey::Time => single_value(seconds(self.now_ms)),
            ConditionKey::TokenIssueTime => {
                optional(identity.session().map(|session| seconds(session.claims.issued_ms)))
            }
            ConditionKey::Region => vec![self.region.into()],
            ConditionKey::UserAgent => header_values(&self.request.headers, header::USER_AGENT.as_str()),
            ConditionKey::Referer => header_values(&self.request.headers, header::REFERER.as_str()),
            ConditionKey::Delimiter => self.parameter("delimiter"),
            ConditionKey::MaxKeys => self.parameter("max-keys"),
            ConditionKey::VersionId => match self.version {
                Some(version) => optional(Some(version).filter(|version| !version.is_empty())),
                None => self.parameter("versionId"),
            },
            ConditionKey::AuthType => optional(identity.auth_method().auth_type()),
            ConditionKey::SignatureVersion => optional(identity.auth_method().signature_version()),
            ConditionKey::SignatureAge => match identity.signed_ms() {
                Some(signed_ms) => single_value(self.now_ms.saturating_sub(signed_ms).to_string()),
                None => Vec::new(),
            },
            ConditionKey::LocationConstraint => {
                optional(new_bucket.map(|bucket| &*bucket.location).filter(|location| !location.is_empty()))
            }
            ConditionKey::NewBucketTag(name) => optional(new_bucket.and_then(|bucket| bucket.tags.get(name))),
            ConditionKey::NewBucketTagNames => {
                new_bucket.into_iter().flat_map(|bucket| bucket.tags.keys()).map(Cow::from).collect()
            }
            ConditionKey::ObjectCreation => optional(self.creates_object().map(|creates| creates.to_string())),
            ConditionKey::RetentionDays => {
                let dates = self.header("x-amz-object-lock-retain-until-date");
                if dates.is_empty() && self.request.extras.skips_default_retention {
                    return vec!["0".into()];
                }
                let times = dates.iter().filter_map(|date| parse_iso_8601(date));
                times.map(|until_ms| remaining_retention_days(until_ms, self.now_ms).to_string().into()).collect()
            }
            ConditionKey::Header(name) => self.header(name),
            ConditionKey::ExistingTag(name) => {
                self.existing_tags.and_then(|tags| tags.get(name)).map(|tag| tag.as_str().into()).into_iter().collect()
            }
            ConditionKey::RequestTag(name) => {
                self.tags().get(name).map(|tag| Cow::Owned(tag.clone())).into_iter().collect()
            }
            ConditionKey::RequestTagNames => self.tags().keys().map(|name| Cow::Owned(name.clone())).collect(),
            // The evaluator supplies the other keys.
            _ => Vec::new(),
        }
    }
}
