//! Supplies the values of policy condition keys for a request. Each key has exactly one source, and a header is used
//! only for a key that is defined as that header.

use std::borrow::Cow;
use std::collections::HashMap;

use http::header;
use ozone_iam::{ConditionKey, RequestContext};

use crate::object_meta;
use crate::op::{Request, copy_source_name};

/// A request and its target resource, against which policy conditions are evaluated.
#[derive(Clone, Copy)]
pub(crate) struct S3RequestContext<'a> {
    pub request: &'a Request,
    /// The current time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The bucket owner.
    pub owner: &'a str,
    /// The object's current tags, if the object was looked up.
    pub existing_tags: Option<&'a HashMap<String, String>>,
    /// Overrides the `prefix` parameter. Used to check whether the requester may learn that a key does not exist.
    pub prefix: Option<&'a [u8]>,
    /// Overrides the `versionId` parameter with a version named in the body or a header. Empty means the latest
    /// version.
    pub version: Option<&'a str>,
}

impl S3RequestContext<'_> {
    fn header(&self, name: &str) -> Vec<Cow<'_, str>> {
        // A repeated header contributes all of its values.
        self.request.headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes())).collect()
    }

    fn parameter(&self, name: &str) -> Vec<Cow<'_, str>> {
        self.request.query.bytes(name).map(String::from_utf8_lossy).into_iter().collect()
    }

    /// Returns the tags that the request sets.
    fn tags(&self) -> Cow<'_, HashMap<String, String>> {
        match &self.request.tags {
            Some(tags) => Cow::Borrowed(tags),
            // The operation itself rejects tags that cannot be parsed.
            None => Cow::Owned(object_meta::tags(&self.request.headers).unwrap_or_default()),
        }
    }
}

impl RequestContext for S3RequestContext<'_> {
    fn values(&self, key: &ConditionKey) -> Vec<Cow<'_, str>> {
        let identity = &self.request.identity;
        let account = identity.account();
        let user = || Some(&*account.user).filter(|user| !user.is_empty());
        let single_value = |value: String| vec![Cow::Owned(value)];
        match key {
            ConditionKey::SourceIp => single_value(self.request.peer.client.to_canonical().to_string()),
            ConditionKey::SecureTransport => single_value(self.request.peer.secure.to_string()),
            ConditionKey::AlwaysFalse => vec!["false".into()],
            ConditionKey::TlsVersion | ConditionKey::AlwaysAbsent(_) => Vec::new(),
            ConditionKey::Time => single_value(format!("{}.{:03}", self.now_ms / 1000, self.now_ms % 1000)),
            ConditionKey::UserAgent => self.header(header::USER_AGENT.as_str()),
            ConditionKey::Referer => self.header(header::REFERER.as_str()),
            ConditionKey::UserName => user().map(|_| account.name().into()).into_iter().collect(),
            ConditionKey::PrincipalArn => user().map(|_| account.arn().into()).into_iter().collect(),
            ConditionKey::PrincipalType => vec![if user().is_some() { "Account" } else { "Anonymous" }.into()],
            ConditionKey::ResourceAccount => vec![self.owner.into()],
            ConditionKey::Prefix => match self.prefix {
                Some(key) => vec![String::from_utf8_lossy(key)],
                None => self.parameter("prefix"),
            },
            ConditionKey::Delimiter => self.parameter("delimiter"),
            ConditionKey::MaxKeys => self.parameter("max-keys"),
            ConditionKey::VersionId => match self.version {
                Some(version) => {
                    Some(version).filter(|version| !version.is_empty()).map(Cow::Borrowed).into_iter().collect()
                }
                None => self.parameter("versionId"),
            },
            ConditionKey::AuthType => identity.auth_method().auth_type().map(Cow::Borrowed).into_iter().collect(),
            ConditionKey::SignatureVersion => {
                identity.auth_method().signature_version().map(Cow::Borrowed).into_iter().collect()
            }
            ConditionKey::SignatureAge => match identity.signed_ms() {
                Some(signed_ms) => single_value(self.now_ms.saturating_sub(signed_ms).to_string()),
                None => Vec::new(),
            },
            ConditionKey::LocationConstraint => Vec::new(),
            // Use the decoded source that the operation copies, so that a different encoding cannot bypass a condition.
            ConditionKey::Header("x-amz-copy-source") => copy_source_name(&self.request.headers)
                .map(|name| String::from_utf8_lossy(&name).into_owned().into())
                .into_iter()
                .collect(),
            ConditionKey::Header(name) => self.header(name),
            ConditionKey::ExistingTag(name) => {
                self.existing_tags.and_then(|tags| tags.get(name)).map(|tag| tag.as_str().into()).into_iter().collect()
            }
            ConditionKey::RequestTag(name) => {
                self.tags().get(name).map(|tag| Cow::Owned(tag.clone())).into_iter().collect()
            }
            ConditionKey::RequestTagNames => self.tags().keys().map(|name| Cow::Owned(name.clone())).collect(),
        }
    }
}
