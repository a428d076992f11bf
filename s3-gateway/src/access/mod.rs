//! Inputs to S3 authorization: converts a request and its bucket's access settings to the types that `ozone-iam`
//! evaluates. `op/authorize.rs` runs the evaluation and adds the object's own owner, ACL and tags.

mod acl;
mod action;
mod request_context;

use ozone_client::proto::om::v1::{self as om, SettingKind};
use ozone_iam::{Acl, Bucket, Ownership, Policy, PublicAccessBlock};
use prost::Message;

pub(crate) use self::acl::{RequestedAcl, acl_from_document, acl_from_headers, acl_from_om, acl_to_om, write_acl};
pub(crate) use self::action::{action, is_authorized_after_body, reads_object};
pub(crate) use self::request_context::S3RequestContext;

/// A policy that denies everything. It stands in for a bucket policy that cannot be parsed, so that the only possible
/// operation is to replace that policy. It is simple enough that no later version can misread it.
const DENY_ALL_POLICY: &str = r#"{"Statement": {"Effect": "Deny", "Principal": "*", "Action": "*", "Resource": "*"}}"#;

/// A bucket's access control settings.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct BucketAccess {
    /// The bucket policy, if one is set.
    pub policy: Option<Policy>,
    /// The bucket ACL, if one is set.
    pub acl: Option<Acl>,
    /// The public access block. `None` if it was deleted.
    pub public_access_block: Option<PublicAccessBlock>,
    /// The ownership controls. `None` if they were deleted, in which case the writer of an object owns it.
    pub ownership: Option<Ownership>,
}

/// The defaults are those of a new S3 bucket: ACLs are disabled and all public access is blocked. Buckets that were not
/// created through S3 are therefore private too.
impl Default for BucketAccess {
    fn default() -> Self {
        let block =
            PublicAccessBlock { block_acls: true, ignore_acls: true, block_policy: true, restrict_public: true };
        Self {
            policy: None,
            acl: None,
            public_access_block: Some(block),
            ownership: Some(Ownership::BucketOwnerEnforced),
        }
    }
}

impl BucketAccess {
    /// Parses and sets the bucket policy. A policy that this version cannot parse denies all access to the bucket, but
    /// can still be replaced.
    pub fn set_policy(&mut self, bucket: &str, document: &[u8]) {
        let text = String::from_utf8_lossy(document);
        let policy = Policy::parse_bucket_policy(&text, bucket).unwrap_or_else(|error| {
            tracing::error!(bucket, %error, "failed to parse bucket policy; denying access until it is replaced");
            Policy::parse_bucket_policy(DENY_ALL_POLICY, bucket).expect("the deny-all policy is valid")
        });
        self.policy = Some(policy);
    }

    /// Sets the bucket ACL.
    pub fn set_acl(&mut self, acl: &om::S3Acl) {
        self.acl = Some(acl_from_om(acl));
    }

    /// Sets or removes the public access block.
    pub fn set_public_access_block(&mut self, block: &om::PublicAccessBlock) {
        self.public_access_block = (!block.removed).then_some(PublicAccessBlock {
            block_acls: block.block_public_acls,
            ignore_acls: block.ignore_public_acls,
            block_policy: block.block_public_policy,
            restrict_public: block.restrict_public_buckets,
        });
    }

    /// Sets or removes the ownership controls.
    pub fn set_ownership(&mut self, controls: &om::OwnershipControls) {
        self.ownership = match controls.ownership() {
            om::ObjectOwnership::BucketOwnerEnforced => Some(Ownership::BucketOwnerEnforced),
            om::ObjectOwnership::BucketOwnerPreferred => Some(Ownership::BucketOwnerPreferred),
            om::ObjectOwnership::ObjectWriter => Some(Ownership::ObjectWriter),
            om::ObjectOwnership::Removed => None,
        };
    }

    /// Returns the settings in the form that `ozone-iam` evaluates, for a bucket owned by `owner`.
    pub fn rules<'a>(&'a self, owner: &'a str) -> Bucket<'a> {
        Bucket {
            owner,
            policy: self.policy.as_ref(),
            acl: self.acl.as_ref(),
            public_access_block: self.public_access_block.unwrap_or_default(),
            ownership: self.ownership.unwrap_or(Ownership::ObjectWriter),
            is_cross_account: false,
        }
    }
}

/// Encodes a public access block as an OM bucket setting. `None` records that the block was deleted.
pub(crate) fn public_access_block_setting(block: Option<PublicAccessBlock>) -> om::Setting {
    let document = match block {
        None => om::PublicAccessBlock { removed: true, ..Default::default() },
        Some(block) => om::PublicAccessBlock {
            block_public_acls: block.block_acls,
            ignore_public_acls: block.ignore_acls,
            block_public_policy: block.block_policy,
            restrict_public_buckets: block.restrict_public,
            removed: false,
        },
    };
    encode_setting(SettingKind::PublicAccessBlock, &document)
}

/// Encodes ownership controls as an OM bucket setting. `None` records that the controls were deleted.
pub(crate) fn ownership_setting(ownership: Option<Ownership>) -> om::Setting {
    let ownership = match ownership {
        None => om::ObjectOwnership::Removed,
        Some(Ownership::BucketOwnerEnforced) => om::ObjectOwnership::BucketOwnerEnforced,
        Some(Ownership::BucketOwnerPreferred) => om::ObjectOwnership::BucketOwnerPreferred,
        Some(Ownership::ObjectWriter) => om::ObjectOwnership::ObjectWriter,
    };
    encode_setting(SettingKind::OwnershipControls, &om::OwnershipControls { ownership: ownership as i32 })
}

/// Encodes a bucket ACL as an OM bucket setting.
pub(crate) fn acl_setting(acl: &Acl) -> om::Setting {
    encode_setting(SettingKind::Acl, &acl_to_om(acl))
}

fn encode_setting(kind: SettingKind, document: &impl Message) -> om::Setting {
    om::Setting { kind: kind as i32, document: Some(document.encode_to_vec().into()) }
}

#[cfg(test)]
mod tests {
    use ozone_iam::CannedAcl;

    use super::*;
    use crate::op::Settings;

    fn read_access(settings: &[om::Setting]) -> BucketAccess {
        Settings::read("b", 1, settings).unwrap().access
    }

    #[test]
    fn settings_round_trip_and_default_to_private() {
        assert_eq!(read_access(&[]), BucketAccess::default());
        for controls in Ownership::ALL.map(Some).into_iter().chain([None]) {
            assert_eq!(read_access(&[ownership_setting(controls)]).ownership, controls);
        }
        for block in [
            None,
            Some(PublicAccessBlock::default()),
            Some(PublicAccessBlock { ignore_acls: true, ..PublicAccessBlock::default() }),
        ] {
            assert_eq!(read_access(&[public_access_block_setting(block)]).public_access_block, block);
        }
        let acl = CannedAcl::PublicReadWrite.to_acl("alice", "alice");
        assert_eq!(read_access(&[acl_setting(&acl)]).acl, Some(acl));
    }

    #[test]
    fn unparsable_policy_denies_all_access() {
        let policy = om::Setting { kind: SettingKind::Policy as i32, document: Some("{}".into()) };
        assert_eq!(read_access(&[policy]).policy, Some(Policy::parse_bucket_policy(DENY_ALL_POLICY, "b").unwrap()));
    }
}
