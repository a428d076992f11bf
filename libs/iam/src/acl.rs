//! Access control lists of buckets and objects (S3 User Guide, "Access control list (ACL) overview").

use crate::action::Action;

/// LIMIT: grants of a list (S3).
pub const GRANTS_MAX: usize = 100;

/// What a grant gives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission {
    /// Of a bucket: list it. Of an object: read it.
    Read,
    /// Of a bucket: make, replace and delete objects. Of an object it means nothing.
    Write,
    /// Read the list.
    ReadAcp,
    /// Change the list.
    WriteAcp,
    /// All of these.
    FullControl,
}

impl Permission {
    /// Every permission, in the order in which headers give them.
    pub const ALL: [Self; 5] = [Self::Read, Self::Write, Self::ReadAcp, Self::WriteAcp, Self::FullControl];

    /// As documents name it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "READ",
            Self::Write => "WRITE",
            Self::ReadAcp => "READ_ACP",
            Self::WriteAcp => "WRITE_ACP",
            Self::FullControl => "FULL_CONTROL",
        }
    }

    /// The permission of a name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|permission| permission.name() == name)
    }
}

/// Whom a grant is for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Grantee {
    /// One user.
    User(String),
    /// Everybody, also who does not say who they are.
    AllUsers,
    /// Everybody who does.
    AuthenticatedUsers,
    /// The service that delivers access logs.
    LogDelivery,
}

impl Grantee {
    /// The URI of a group; `None` of a user.
    pub const fn uri(&self) -> Option<&'static str> {
        match self {
            Self::User(_) => None,
            Self::AllUsers => Some("http://acs.amazonaws.com/groups/global/AllUsers"),
            Self::AuthenticatedUsers => Some("http://acs.amazonaws.com/groups/global/AuthenticatedUsers"),
            Self::LogDelivery => Some("http://acs.amazonaws.com/groups/s3/LogDelivery"),
        }
    }

    /// The group of a URI.
    pub fn group(uri: &str) -> Option<Self> {
        [Self::AllUsers, Self::AuthenticatedUsers, Self::LogDelivery].into_iter().find(|group| group.uri() == Some(uri))
    }

    const fn is_public(&self) -> bool {
        matches!(self, Self::AllUsers | Self::AuthenticatedUsers)
    }
}

/// An entry of a list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Grant {
    /// For whom.
    pub grantee: Grantee,
    /// What.
    pub permission: Permission,
}

/// A list. Owners need no entry: what is theirs is theirs whatever it says.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Acl {
    /// As it was given.
    pub grants: Vec<Grant>,
}

/// Lists that have a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Canned {
    /// The owner alone.
    Private,
    /// Everybody reads.
    PublicRead,
    /// Everybody reads and writes.
    PublicReadWrite,
    /// Every user reads.
    AuthenticatedRead,
    /// The bucket's owner reads the object.
    BucketOwnerRead,
    /// The bucket's owner has it too.
    BucketOwnerFullControl,
    /// Access logs may be written to the bucket.
    LogDeliveryWrite,
}

impl Canned {
    /// The list of a name.
    pub fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "private" => Self::Private,
            "public-read" => Self::PublicRead,
            "public-read-write" => Self::PublicReadWrite,
            "authenticated-read" => Self::AuthenticatedRead,
            "bucket-owner-read" => Self::BucketOwnerRead,
            "bucket-owner-full-control" => Self::BucketOwnerFullControl,
            "log-delivery-write" => Self::LogDeliveryWrite,
            _ => return None,
        })
    }

    /// Written out: for what `owner` has, in a bucket of `bucket_owner`.
    pub fn of(self, owner: &str, bucket_owner: &str) -> Acl {
        let grant = |grantee, permission| Grant { grantee, permission };
        let to = |user: &str, permission| grant(Grantee::User(user.to_owned()), permission);
        let own = to(owner, Permission::FullControl);
        let grants = match self {
            Self::Private => vec![own],
            Self::PublicRead => vec![grant(Grantee::AllUsers, Permission::Read), own],
            Self::PublicReadWrite => {
                vec![grant(Grantee::AllUsers, Permission::Read), grant(Grantee::AllUsers, Permission::Write), own]
            }
            Self::AuthenticatedRead => vec![grant(Grantee::AuthenticatedUsers, Permission::Read), own],
            Self::BucketOwnerRead | Self::BucketOwnerFullControl if owner == bucket_owner => vec![own],
            Self::BucketOwnerRead => vec![own, to(bucket_owner, Permission::Read)],
            Self::BucketOwnerFullControl => vec![own, to(bucket_owner, Permission::FullControl)],
            Self::LogDeliveryWrite => vec![
                grant(Grantee::LogDelivery, Permission::Write),
                grant(Grantee::LogDelivery, Permission::ReadAcp),
                own,
            ],
        };
        Acl { grants }
    }
}

impl Acl {
    /// Whether it gives anything to everybody, or to every user.
    pub fn is_public(&self) -> bool {
        self.grants.iter().any(|grant| grant.grantee.is_public())
    }

    /// Whether it gives nothing to anybody but `owner`.
    pub fn is_private(&self, owner: &str) -> bool {
        self.grants.iter().all(|grant| matches!(&grant.grantee, Grantee::User(user) if user == owner))
    }

    /// Whether `user`, or nobody known where that is empty, has a permission. Entries for everybody count only with `public`, and those that name a user are for accounts.
    pub(crate) fn gives(&self, user: &str, is_account: bool, permission: Permission, public: bool) -> bool {
        self.grants.iter().any(|grant| {
            let is_meant = match &grant.grantee {
                Grantee::User(name) => is_account && !user.is_empty() && name == user,
                Grantee::AllUsers => public,
                Grantee::AuthenticatedUsers => public && !user.is_empty(),
                Grantee::LogDelivery => false,
            };
            is_meant && (grant.permission == permission || grant.permission == Permission::FullControl)
        })
    }
}

/// Whose list gives an action, and with which permission (S3 User Guide, "Mapping of ACL permissions and access policy permissions").
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Needed {
    OfBucket(Permission),
    OfObject(Permission),
}

pub(crate) const fn needed(action: Action) -> Option<Needed> {
    use Action as A;
    Some(match action {
        A::ListBucket | A::ListBucketVersions | A::ListBucketMultipartUploads => Needed::OfBucket(Permission::Read),
        A::PutObject | A::DeleteObject => Needed::OfBucket(Permission::Write),
        A::GetBucketAcl => Needed::OfBucket(Permission::ReadAcp),
        A::PutBucketAcl => Needed::OfBucket(Permission::WriteAcp),
        A::GetObject | A::GetObjectVersion => Needed::OfObject(Permission::Read),
        A::GetObjectAcl | A::GetObjectVersionAcl => Needed::OfObject(Permission::ReadAcp),
        A::PutObjectAcl | A::PutObjectVersionAcl => Needed::OfObject(Permission::WriteAcp),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canned_lists_written_out() {
        for (name, public, private) in [
            ("private", false, true),
            ("public-read", true, false),
            ("public-read-write", true, false),
            ("authenticated-read", true, false),
            ("bucket-owner-read", false, false),
            ("bucket-owner-full-control", false, false),
            ("log-delivery-write", false, false),
        ] {
            let acl = Canned::parse(name).unwrap().of("bob", "alice");
            assert_eq!((acl.is_public(), acl.is_private("bob")), (public, private), "{name}");
            assert!(acl.gives("bob", true, Permission::WriteAcp, false), "{name}: the owner has it");
        }
        assert_eq!(Canned::parse("public"), None);
        assert_eq!(Canned::BucketOwnerRead.of("alice", "alice").grants.len(), 1);
    }

    #[test]
    fn names_read_back() {
        for permission in Permission::ALL {
            assert_eq!(Permission::parse(permission.name()), Some(permission));
        }
        for group in [Grantee::AllUsers, Grantee::AuthenticatedUsers, Grantee::LogDelivery] {
            assert_eq!(Grantee::group(group.uri().unwrap()), Some(group));
        }
        assert_eq!((Grantee::group("AllUsers"), Permission::parse("read")), (None, None));
    }
}
