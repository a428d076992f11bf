//! The caller as policies see it, and the values of the condition keys.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use ozone_common::Error;
use ozone_common::time::Utc;
use ozone_iam::{Assumption, CannedAcl, ConditionKey, Policy, RequestContext, acl_from_om, remaining_retention_days};
use ozone_proto::om::v1::{self as om, om_request::Op};

use super::needs::opened_meta;
use crate::prepare::commit::Purpose;
use crate::prepare::principal::Principal;
use crate::prepare::tenancy::Tenancy;
use crate::tables::key::Pair;

const STORAGE_CLASS: &str = "x-amz-storage-class";

/// The caller of a request.
#[derive(Clone)]
pub(crate) struct Subject {
    /// The user's groups and policies.
    pub principal: Arc<Principal>,
    /// The tenant that contains the request's bucket.
    pub tenancy: Option<Tenancy>,
    /// Whether the user is an admin. A session policy restricts an admin's permissions like anyone else's.
    pub is_admin: bool,
    /// The policy that restricts the caller's session.
    pub session: Option<Arc<Policy>>,
    /// Whether the caller's credential is an STS session.
    pub is_session: bool,
    /// Whether O3 itself acts for the user. That meets the conditions on a request's form, which the user could meet too.
    pub is_delegated: bool,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// Whether the client's connection is encrypted.
    pub is_encrypted: bool,
    /// The time of the request, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

impl Subject {
    /// Returns the user whose policies and role apply: the tenant's user who is one with the caller, or else the caller.
    pub fn acting(&self) -> &Principal {
        self.tenancy.as_ref().and_then(|tenancy| tenancy.principal.as_deref()).unwrap_or(&self.principal)
    }
}

/// The properties of a change that an S3 request has in its headers or its body.
#[derive(Default, Debug)]
pub struct Change {
    /// Whether a write creates an object, or only continues or prepares one. `None` for other operations.
    creates: Option<bool>,
    /// Whether the change fails if the key exists.
    if_absent: bool,
    /// Whether the change requires the key to exist, or to have certain contents.
    if_match: bool,
    lock: om::Lock,
    acl: Option<om::S3Acl>,
    /// The storage class, the website redirect, and a restored object's encryption.
    headers: Vec<(&'static str, String)>,
    /// The tags of a new bucket.
    bucket_tags: BTreeMap<String, String>,
    /// Whether the change stores no new data: it changes only the storage class, or restores a directory.
    stores_no_data: bool,
}

impl Change {
    /// Returns the properties of `op`.
    pub fn of(op: &Op) -> Result<Self, Error> {
        let write = |creates| Self { creates: Some(creates), ..Self::default() };
        Ok(match op {
            Op::CommitKey(r) => write(true).with_meta(Purpose::of(r)?.meta()).with_conditions(r.conditions.as_ref()),
            Op::CompleteUpload(r) => write(true).with_conditions(r.conditions.as_ref()),
            Op::OpenFile(r) => {
                Self { if_absent: r.mode() == om::OpenMode::Create, ..write(true) }.with_meta(opened_meta(r))
            }
            Op::ConcatFiles(_) => write(true),
            Op::CreateDirectory(_) => Self { if_absent: true, ..write(true) },
            Op::RenameKey(r) => {
                Self { if_absent: !r.replace || r.if_to.as_ref().is_some_and(|to| to.if_absent), ..write(true) }
            }
            Op::InitiateUpload(r) => write(false).with_meta(r.meta.as_ref()),
            Op::CommitPart(_) | Op::SyncFile(_) | Op::SetWriteStream(_) | Op::ResumeFile(_) => write(false),
            Op::DeleteKey(r) => Self::default().with_conditions(r.conditions.as_ref()),
            Op::SetLock(r) => Self { lock: r.lock.unwrap_or_default(), ..Self::default() },
            Op::SetS3Acl(r) => Self { acl: r.acl.clone(), ..Self::default() },
            Op::CreateBucket(r) => Self { bucket_tags: r.tags.clone().into_iter().collect(), ..Self::default() },
            _ => Self::default(),
        })
    }

    /// Returns the properties of a lifecycle rule's transition to a storage class.
    pub(super) fn of_transition(class: &str) -> Self {
        Self { headers: vec![(STORAGE_CLASS, class.to_owned())], stores_no_data: true, ..Self::default() }
    }

    /// Returns the properties of an expiry, which deletes only the object that it has examined.
    pub(super) fn of_expiry() -> Self {
        Self { if_match: true, ..Self::default() }
    }

    /// Adds what the OM knows of a commit that a restore has derived from a stored row. A client only asserts that.
    pub(super) fn with_stored(mut self, op: &Op) -> Self {
        let Op::CommitKey(om::CommitKey { key, length, meta: Some(meta), .. }) = op else { return self };
        self.stores_no_data = key.ends_with(b"/") && *length == 0 && meta.acl.is_none();
        match meta.encryption.as_ref().map(|encryption| (encryption.kind, &encryption.key)) {
            Some((1, _)) => self.headers.push(("x-amz-server-side-encryption", "AES256".into())),
            Some((2, key)) => self.headers.extend([
                ("x-amz-server-side-encryption", "aws:kms".into()),
                ("x-amz-server-side-encryption-aws-kms-key-id", key.clone()),
            ]),
            Some(_) => self.headers.push(("x-amz-server-side-encryption-customer-algorithm", "AES256".into())),
            None => {}
        }
        self
    }

    fn with_meta(self, meta: Option<&om::ObjectMeta>) -> Self {
        let Some(meta) = meta else { return self };
        let names = [STORAGE_CLASS, "x-amz-website-redirect-location"].into_iter();
        let headers = names.filter_map(|name| Some((name, meta.headers.get(name)?.clone()))).collect();
        Self { lock: meta.lock.unwrap_or_default(), acl: meta.acl.clone(), headers, ..self }
    }

    fn with_conditions(self, conditions: Option<&om::Conditions>) -> Self {
        let Some(conditions) = conditions else { return self };
        let if_match = conditions.if_present || conditions.if_generation != 0 || !conditions.if_match_md5.is_empty();
        Self { if_absent: conditions.if_absent, if_match, ..self }
    }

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
    pub request_tags: &'a HashMap<String, String>,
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
            ConditionKey::Header(name) => *name != STORAGE_CLASS,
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
