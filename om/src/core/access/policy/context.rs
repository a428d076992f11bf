//! The values of the condition keys.

use std::borrow::Cow;
use std::collections::BTreeMap;

use ozone_common::time::Utc;
use ozone_iam::{Assumption, CannedAcl, ConditionKey, RequestContext, acl_from_om, remaining_retention_days};
use ozone_proto::lifecycle::STORAGE_CLASS_HEADER;
use ozone_proto::om::v1 as om;

use crate::core::access::Subject;
use crate::tables::key::Pair;

/// The properties of a change that an S3 request has in its headers or its body.
#[derive(Default, Debug)]
pub struct Change {
    /// Whether a write creates an object, or only continues or prepares one. `None` for other operations.
    pub creates: Option<bool>,
    /// Whether the change fails if the key exists.
    pub if_absent: bool,
    /// Whether the change requires the key to exist, or to have certain contents.
    pub if_match: bool,
    pub lock: om::Lock,
    pub acl: Option<om::S3Acl>,
    /// The storage class, the website redirect, and a restored object's encryption.
    pub headers: Vec<(&'static str, String)>,
    /// The tags of a new bucket.
    pub bucket_tags: BTreeMap<String, String>,
    /// Whether the change stores no new data: it changes only the storage class, or restores a directory.
    pub stores_no_data: bool,
    /// The new object's content type, if that has the label of an Iceberg table.
    pub label: Option<String>,
}

impl Change {
    /// Returns the value that a header would have if `user` made the change through S3.
    fn header(&self, name: &str, user: &str, bucket_owner: &str) -> Option<Cow<'_, str>> {
        let om::Lock { mode, until_ms, held } = self.lock;
        match name {
            "if-none-match" => self.if_absent.then_some("*".into()),
            "if-match" => self.if_match.then_some("*".into()),
            "x-amz-object-lock-mode" => (mode != 0).then(|| if mode == 1 { "GOVERNANCE" } else { "COMPLIANCE" }.into()),
            "x-amz-object-lock-retain-until-date" => (mode != 0).then(|| Utc::from_ms(until_ms).to_string().into()),
            "x-amz-object-lock-legal-hold" => held.map(|held| if held { "ON" } else { "OFF" }.into()),
            "x-amz-acl" => {
                let names = CannedAcl::names_of(&acl_from_om(self.acl.as_ref()?), user, bucket_owner);
                names.first().map(|name| Cow::Borrowed(*name))
            }
            _ => self.headers.iter().find(|(header, _)| *header == name).map(|(_, value)| value.into()),
        }
    }
}

/// The values of the condition keys that depend on the protocol.
pub(super) struct Conditions<'a> {
    pub subject: &'a Subject,
    pub bucket_owner: &'a str,
    pub change: &'a Change,
    pub request_tags: &'a BTreeMap<String, String>,
    pub existing_tags: &'a [Pair],
    /// The delimiter of a listing, or empty.
    pub delimiter: &'a [u8],
    /// The requested version, or empty for the latest.
    pub version: &'a str,
}

impl RequestContext for Conditions<'_> {
    /// A change without new data cannot violate the conditions that a policy sets for uploads.
    fn assumption(&self, key: &ConditionKey) -> Option<Assumption> {
        let is_about_upload = match key {
            ConditionKey::Header(name) => *name != STORAGE_CLASS_HEADER,
            key => key.describes_new_object() || *key == ConditionKey::ObjectCreation,
        };
        (self.change.stores_no_data && is_about_upload).then_some(Assumption::Best)
    }

    fn values(&self, key: &ConditionKey) -> Vec<Cow<'_, str>> {
        let Subject { address, is_encrypted, is_session, is_delegated, now_ms, .. } = self.subject;
        let value: Option<Cow<'_, str>> = match key {
            ConditionKey::SourceIp => address.map(|address| address.to_canonical().to_string().into()),
            ConditionKey::SecureTransport => Some(is_encrypted.to_string().into()),
            ConditionKey::Time => Some(format!("{}.{:03}", now_ms / 1000, now_ms % 1000).into()),
            ConditionKey::SignatureVersion if *is_delegated => Some("AWS4-HMAC-SHA256".into()),
            ConditionKey::AuthType if *is_delegated => Some("REST-HEADER".into()),
            ConditionKey::SignatureAge if *is_delegated => Some("0".into()),
            ConditionKey::TlsVersion if *is_delegated => is_encrypted.then_some("1.3".into()),
            // The OM knows neither value exactly. With the lowest possible one, a required minimum is never bypassed.
            ConditionKey::TlsVersion => is_encrypted.then_some("1.2".into()),
            ConditionKey::TokenIssueTime => is_session.then_some("0".into()),
            ConditionKey::Delimiter => (!self.delimiter.is_empty()).then(|| String::from_utf8_lossy(self.delimiter)),
            ConditionKey::VersionId => (!self.version.is_empty()).then_some(self.version.into()),
            ConditionKey::ExistingTag(name) => {
                self.existing_tags.iter().find(|tag| tag.name == *name).map(|tag| tag.value.as_str().into())
            }
            ConditionKey::RequestTag(name) => self.request_tags.get(name).map(|value| value.as_str().into()),
            ConditionKey::RequestTagNames => {
                return self.request_tags.keys().map(|name| name.as_str().into()).collect();
            }
            ConditionKey::Header(name) => {
                let acting = self.subject.acting();
                let writer = acting.member.as_ref().filter(|_| self.subject.tenancy.is_some());
                self.change.header(name, writer.map_or(&acting.user, |member| &member.name), self.bucket_owner)
            }
            ConditionKey::ObjectCreation => self.change.creates.map(|creates| creates.to_string().into()),
            ConditionKey::RetentionDays => {
                let om::Lock { mode, until_ms, .. } = self.change.lock;
                (mode != 0).then(|| remaining_retention_days(until_ms, *now_ms).to_string().into())
            }
            ConditionKey::NewBucketTag(name) => self.change.bucket_tags.get(name).map(Cow::from),
            ConditionKey::NewBucketTagNames => return self.change.bucket_tags.keys().map(Cow::from).collect(),
            // The evaluator supplies the other keys, or they have a meaning only in S3's protocol.
            _ => None,
        };
        value.into_iter().collect()
    }
}
