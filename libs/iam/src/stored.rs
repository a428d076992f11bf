//! Converts the access settings that the OM stores into rules. The S3 gateway and the OM share this code, so that both
//! read the same meaning from a setting.

use ozone_proto::om::v1 as om;

use crate::{Acl, Bucket, Grant, Grantee, Ownership, Permission, Policy, PolicyError, PublicAccessBlock};

/// A policy that denies everything. It stands in for a bucket policy that cannot be parsed, so that the only possible
/// operation is to replace that policy. It is simple enough that no later version can misread it.
const DENY_ALL_POLICY: &str = r#"{"Statement": {"Effect": "Deny", "Principal": "*", "Action": "*", "Resource": "*"}}"#;

/// A bucket's access control settings.
#[derive(Clone, PartialEq, Debug)]
pub struct BucketAccess {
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

    /// Returns the settings in the form that [`authorize`](crate::authorize) evaluates, for a bucket owned by `owner`.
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

/// Converts an ACL from the OM's format. Drops grants whose grantee or permission is unknown to this version.
pub fn acl_from_om(acl: &om::S3Acl) -> Acl {
    let grant = |grant: &om::S3Grant| {
        let grantee = match grant.grantee() {
            om::S3Grantee::User if !grant.user.is_empty() => Grantee::User(grant.user.clone()),
            om::S3Grantee::AllUsers => Grantee::AllUsers,
            om::S3Grantee::AuthenticatedUsers => Grantee::AuthenticatedUsers,
            om::S3Grantee::LogDelivery => Grantee::LogDelivery,
            om::S3Grantee::Unspecified | om::S3Grantee::User => return None,
        };
        let permission = match grant.permission() {
            om::S3Permission::Read => Permission::Read,
            om::S3Permission::Write => Permission::Write,
            om::S3Permission::ReadAcp => Permission::ReadAcp,
            om::S3Permission::WriteAcp => Permission::WriteAcp,
            om::S3Permission::FullControl => Permission::FullControl,
            om::S3Permission::Unspecified => return None,
        };
        Some(Grant { grantee, permission })
    };
    Acl { grants: acl.grants.iter().filter_map(grant).collect() }
}

/// Parses a stored identity policy of `user`. A policy that this version cannot parse denies everything.
pub fn stored_identity_policy(user: &str, document: &str) -> Policy {
    or_deny_all(user, Policy::parse_identity_policy(document))
}

/// Like [`stored_identity_policy`], for the policy of a session.
pub fn stored_session_policy(user: &str, document: &str) -> Policy {
    or_deny_all(user, Policy::parse_session_policy(document))
}

fn or_deny_all(user: &str, parsed: Result<Policy, PolicyError>) -> Policy {
    parsed.unwrap_or_else(|error| {
        tracing::error!(user, %error, "failed to parse identity policy; denying all access");
        let deny_all = r#"{"Statement": {"Effect": "Deny", "Action": "*", "Resource": "*"}}"#;
        Policy::parse_identity_policy(deny_all).expect("the deny-all policy is valid")
    })
}
