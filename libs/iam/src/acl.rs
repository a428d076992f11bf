//! Access control lists of buckets and objects (S3 User Guide, "Access control list (ACL) overview").

use crate::action::Action;
use crate::authorize::Requester;

/// LIMIT: Maximum number of grants in an ACL, as in S3.
pub const GRANTS_MAX: usize = 100;

/// A permission that an ACL can grant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission {
    /// Allows listing a bucket or reading an object.
    Read,
    /// Allows creating, overwriting and deleting objects in a bucket. Has no effect on an object.
    Write,
    /// Allows reading the ACL.
    ReadAcp,
    /// Allows changing the ACL.
    WriteAcp,
    /// Includes all other permissions.
    FullControl,
}

impl Permission {
    /// All permissions, in the order of the `x-amz-grant-*` headers.
    pub const ALL: [Self; 5] = [Self::Read, Self::Write, Self::ReadAcp, Self::WriteAcp, Self::FullControl];

    /// Returns the permission's name in ACL documents.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "READ",
            Self::Write => "WRITE",
            Self::ReadAcp => "READ_ACP",
            Self::WriteAcp => "WRITE_ACP",
            Self::FullControl => "FULL_CONTROL",
        }
    }

    /// Parses a permission name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|permission| permission.name() == name)
    }
}

/// The user or group that receives a grant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Grantee {
    /// A single user.
    User(String),
    /// All requesters, including anonymous ones.
    AllUsers,
    /// All authenticated users.
    AuthenticatedUsers,
    /// The service that delivers access logs.
    LogDelivery,
}

impl Grantee {
    /// Returns the URI of a group, or `None` for a user.
    pub const fn uri(&self) -> Option<&'static str> {
        match self {
            Self::User(_) => None,
            Self::AllUsers => Some("http://acs.amazonaws.com/groups/global/AllUsers"),
            Self::AuthenticatedUsers => Some("http://acs.amazonaws.com/groups/global/AuthenticatedUsers"),
            Self::LogDelivery => Some("http://acs.amazonaws.com/groups/s3/LogDelivery"),
        }
    }

    /// Returns the group that `uri` identifies.
    pub fn from_group_uri(uri: &str) -> Option<Self> {
        [Self::AllUsers, Self::AuthenticatedUsers, Self::LogDelivery].into_iter().find(|group| group.uri() == Some(uri))
    }

    const fn is_public(&self) -> bool {
        matches!(self, Self::AllUsers | Self::AuthenticatedUsers)
    }
}

/// An entry of an ACL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Grant {
    /// The recipient of the permission.
    pub grantee: Grantee,
    /// The granted permission.
    pub permission: Permission,
}

/// An access control list. The owner of a resource has access to it regardless of the ACL.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Acl {
    /// The grants, in the order in which they were set.
    pub grants: Vec<Grant>,
}

/// A predefined ACL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CannedAcl {
    /// Only the owner has access.
    Private,
    /// All requesters may read.
    PublicRead,
    /// All requesters may read and write.
    PublicReadWrite,
    /// All authenticated users may read.
    AuthenticatedRead,
    /// The bucket owner may read the object.
    BucketOwnerRead,
    /// The bucket owner also has full control of the object.
    BucketOwnerFullControl,
    /// The log delivery service may write access logs to the bucket.
    LogDeliveryWrite,
}

impl CannedAcl {
    const NAMES: [(&'static str, Self); 7] = [
        ("private", Self::Private),
        ("public-read", Self::PublicRead),
        ("public-read-write", Self::PublicReadWrite),
        ("authenticated-read", Self::AuthenticatedRead),
        ("bucket-owner-read", Self::BucketOwnerRead),
        ("bucket-owner-full-control", Self::BucketOwnerFullControl),
        ("log-delivery-write", Self::LogDeliveryWrite),
    ];

    /// Parses the name of a canned ACL.
    pub fn parse(name: &str) -> Option<Self> {
        Self::NAMES.into_iter().find(|(known, _)| *known == name).map(|(_, canned)| canned)
    }

    /// Returns the names of the canned ACLs that [expand](Self::to_acl) into `acl`.
    pub fn names_of(acl: &Acl, owner: &str, bucket_owner: &str) -> Vec<&'static str> {
        let matching = Self::NAMES.into_iter().filter(|(_, canned)| canned.to_acl(owner, bucket_owner) == *acl);
        matching.map(|(name, _)| name).collect()
    }

    /// Expands the canned ACL into grants, for a resource of `owner` in a bucket of `bucket_owner`.
    pub fn to_acl(self, owner: &str, bucket_owner: &str) -> Acl {
        let grant = |grantee, permission| Grant { grantee, permission };
        let user_grant = |user: &str, permission| grant(Grantee::User(user.to_owned()), permission);
        let owner_grant = user_grant(owner, Permission::FullControl);
        let grants = match self {
            Self::Private => vec![owner_grant],
            Self::PublicRead => vec![grant(Grantee::AllUsers, Permission::Read), owner_grant],
            Self::PublicReadWrite => {
                vec![
                    grant(Grantee::AllUsers, Permission::Read),
                    grant(Grantee::AllUsers, Permission::Write),
                    owner_grant,
                ]
            }
            Self::AuthenticatedRead => vec![grant(Grantee::AuthenticatedUsers, Permission::Read), owner_grant],
            Self::BucketOwnerRead | Self::BucketOwnerFullControl if owner == bucket_owner => vec![owner_grant],
            Self::BucketOwnerRead => vec![owner_grant, user_grant(bucket_owner, Permission::Read)],
            Self::BucketOwnerFullControl => vec![owner_grant, user_grant(bucket_owner, Permission::FullControl)],
            Self::LogDeliveryWrite => vec![
                grant(Grantee::LogDelivery, Permission::Write),
                grant(Grantee::LogDelivery, Permission::ReadAcp),
                owner_grant,
            ],
        };
        Acl { grants }
    }
}

impl Acl {
    /// Returns whether the ACL grants any permission to all requesters or to all authenticated users.
    pub fn is_public(&self) -> bool {
        self.grants.iter().any(|grant| grant.grantee.is_public())
    }

    /// Returns whether the ACL grants permissions only to `owner`.
    pub fn is_private(&self, owner: &str) -> bool {
        self.names_only(|user| user == owner)
    }

    /// Returns whether the ACL grants permissions only to users that `accepts` selects.
    pub fn names_only(&self, accepts: impl Fn(&str) -> bool) -> bool {
        self.grants.iter().all(|grant| matches!(&grant.grantee, Grantee::User(user) if accepts(user)))
    }

    /// Returns whether the ACL grants `permission` to `requester`. Grants to public groups count only if `allow_public`
    /// is set, and grants to a named user only if `is_account` is set.
    pub(crate) fn allows(
        &self,
        requester: Requester<'_>,
        is_account: bool,
        permission: Permission,
        allow_public: bool,
    ) -> bool {
        self.grants.iter().any(|grant| {
            let matches_grantee = match &grant.grantee {
                Grantee::User(name) => is_account && requester.is(name),
                Grantee::AllUsers => allow_public,
                Grantee::AuthenticatedUsers => allow_public && !requester.user.is_empty(),
                Grantee::LogDelivery => false,
            };
            matches_grantee && (grant.permission == permission || grant.permission == Permission::FullControl)
        })
    }
}

/// The ACL and permission that an action requires (S3 User Guide, "Mapping of ACL permissions and access policy
/// permissions").
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RequiredPermission {
    OnBucket(Permission),
    OnObject(Permission),
}

pub(crate) const fn required_permission(action: Action) -> Option<RequiredPermission> {
    use Action as A;
    Some(match action {
        A::ListBucket | A::ListBucketVersions | A::ListBucketMultipartUploads => {
            RequiredPermission::OnBucket(Permission::Read)
        }
        A::PutObject | A::DeleteObject => RequiredPermission::OnBucket(Permission::Write),
        A::GetBucketAcl => RequiredPermission::OnBucket(Permission::ReadAcp),
        A::PutBucketAcl => RequiredPermission::OnBucket(Permission::WriteAcp),
        A::GetObject | A::GetObjectVersion => RequiredPermission::OnObject(Permission::Read),
        A::GetObjectAcl | A::GetObjectVersionAcl => RequiredPermission::OnObject(Permission::ReadAcp),
        A::PutObjectAcl | A::PutObjectVersionAcl => RequiredPermission::OnObject(Permission::WriteAcp),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_canned_acls() {
        for (name, public, private) in [
            ("private", false, true),
            ("public-read", true, false),
            ("public-read-write", true, false),
            ("authenticated-read", true, false),
            ("bucket-owner-read", false, false),
            ("bucket-owner-full-control", false, false),
            ("log-delivery-write", false, false),
        ] {
            let acl = CannedAcl::parse(name).unwrap().to_acl("bob", "alice");
            assert_eq!((acl.is_public(), acl.is_private("bob")), (public, private), "{name}");
            assert!(
                acl.allows(Requester::new("bob"), true, Permission::WriteAcp, false),
                "{name}: the owner should have full control"
            );
        }
        assert_eq!(CannedAcl::parse("public"), None);
        assert_eq!(CannedAcl::BucketOwnerRead.to_acl("alice", "alice").grants.len(), 1);
    }

    #[test]
    fn names_round_trip() {
        for permission in Permission::ALL {
            assert_eq!(Permission::parse(permission.name()), Some(permission));
        }
        for group in [Grantee::AllUsers, Grantee::AuthenticatedUsers, Grantee::LogDelivery] {
            assert_eq!(Grantee::from_group_uri(group.uri().unwrap()), Some(group));
        }
        assert_eq!((Grantee::from_group_uri("AllUsers"), Permission::parse("read")), (None, None));
    }
}
