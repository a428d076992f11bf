//! The caller as policies see it, and the values of the condition keys.

use std::borrow::Cow;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use ozone_iam::{ConditionKey, Policy, RequestContext};

use crate::prepare::principal::Principal;
use crate::tables::key::Pair;

/// The caller of a request.
#[derive(Clone)]
pub(crate) struct Subject {
    /// The user's groups and policies.
    pub principal: Arc<Principal>,
    /// Whether the user is an admin. A session policy restricts an admin's permissions like anyone else's.
    pub is_admin: bool,
    /// The policy that restricts the caller's session.
    pub session: Option<Arc<Policy>>,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// Whether the client's connection is encrypted.
    pub is_encrypted: bool,
    /// The time of the request, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// The values of the condition keys for one decision. Keys that describe an HTTP request to S3 are absent.
#[derive(Clone, Copy)]
pub(super) struct Conditions<'a> {
    pub subject: &'a Subject,
    pub bucket_owner: &'a str,
    pub request_tags: &'a HashMap<String, String>,
    pub existing_tags: &'a [Pair],
    /// The prefix and the delimiter of a listing.
    pub listing: Option<(&'a [u8], &'a [u8])>,
    /// The requested version, or empty for the latest.
    pub version: &'a str,
}

impl RequestContext for Conditions<'_> {
    fn values(&self, key: &ConditionKey) -> Vec<Cow<'_, str>> {
        let Subject { principal, address, is_encrypted, now_ms, .. } = self.subject;
        let value: Option<Cow<'_, str>> = match key {
            ConditionKey::SourceIp => address.map(|address| address.to_canonical().to_string().into()),
            ConditionKey::SecureTransport => Some(is_encrypted.to_string().into()),
            ConditionKey::Time => Some(format!("{}.{:03}", now_ms / 1000, now_ms % 1000).into()),
            ConditionKey::UserName | ConditionKey::PrincipalArn if principal.user.is_empty() => None,
            ConditionKey::PrincipalType if principal.user.is_empty() => Some("Anonymous".into()),
            ConditionKey::UserName => Some(principal.short_name().into()),
            ConditionKey::PrincipalArn => Some(principal.arn().into()),
            ConditionKey::PrincipalType => Some("Account".into()),
            ConditionKey::ResourceAccount => Some(self.bucket_owner.into()),
            ConditionKey::Prefix => self.listing.map(|(prefix, _)| String::from_utf8_lossy(prefix)),
            ConditionKey::Delimiter => self
                .listing
                .filter(|(_, delimiter)| !delimiter.is_empty())
                .map(|(_, delimiter)| String::from_utf8_lossy(delimiter)),
            ConditionKey::VersionId => (!self.version.is_empty()).then_some(self.version.into()),
            ConditionKey::ExistingTag(name) => {
                self.existing_tags.iter().find(|tag| tag.name == *name).map(|tag| tag.value.as_str().into())
            }
            ConditionKey::RequestTag(name) => self.request_tags.get(name).map(|value| value.as_str().into()),
            ConditionKey::RequestTagNames => {
                return self.request_tags.keys().map(|name| name.as_str().into()).collect();
            }
            ConditionKey::AlwaysFalse => Some("false".into()),
            ConditionKey::TlsVersion
            | ConditionKey::UserAgent
            | ConditionKey::Referer
            | ConditionKey::MaxKeys
            | ConditionKey::AuthType
            | ConditionKey::SignatureVersion
            | ConditionKey::SignatureAge
            | ConditionKey::LocationConstraint
            | ConditionKey::Header(_)
            | ConditionKey::AlwaysAbsent(_) => None,
        };
        value.into_iter().collect()
    }
}
