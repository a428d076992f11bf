//! Derives from a request the properties that the conditions of policies can test.

use ozone_common::Error;
use ozone_proto::lifecycle::STORAGE_CLASS_HEADER;
use ozone_proto::om::v1::{self as om, om_request::Op};

use super::commit::Purpose;
use super::needs::opened_meta;
use crate::core::access::policy::Change;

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
        Self { headers: vec![(STORAGE_CLASS_HEADER, class.to_owned())], stores_no_data: true, ..Self::default() }
    }

    /// Returns the properties of an expiry, which deletes only the object that it has examined.
    pub(super) fn of_expiry() -> Self {
        Self { if_match: true, ..Self::default() }
    }

    /// Adds what the OM knows of a commit that a restore has derived from a stored row. A client only asserts that.
    pub fn with_stored(mut self, op: &Op) -> Self {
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
        let names = [STORAGE_CLASS_HEADER, "x-amz-website-redirect-location"].into_iter();
        let headers = names.filter_map(|name| Some((name, meta.headers.get(name)?.clone()))).collect();
        let label = meta.headers.get("content-type").filter(|it| it.starts_with(ozone_iceberg::LABELLED)).cloned();
        Self { lock: meta.lock.unwrap_or_default(), acl: meta.acl.clone(), headers, label, ..self }
    }

    fn with_conditions(self, conditions: Option<&om::Conditions>) -> Self {
        let Some(conditions) = conditions else { return self };
        let if_match = conditions.if_present || conditions.if_generation != 0 || !conditions.if_match_md5.is_empty();
        Self { if_absent: conditions.if_absent, if_match, ..self }
    }
}
