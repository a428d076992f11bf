//! The S3 actions that policies refer to (Service Authorization Reference, "Actions, resources, and condition keys for
//! Amazon S3").

use std::fmt;

use crate::glob::{self, Case};

macro_rules! actions {
    ($($name:ident)*) => {
        /// An S3 action on a bucket or an object.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        #[repr(u8)]
        pub enum Action {
            $(#[doc = concat!("`s3:", stringify!($name), "`.")] $name,)*
        }
        impl Action {
            /// All actions, in the order of their discriminants.
            pub const ALL: &'static [Action] = &[$(Self::$name),*];
            /// Returns the action's name without the `s3:` prefix.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }
        }
    };
}

// ORDER: the actions on objects come last, from `GetObject` on.
actions! {
    ListAllMyBuckets CreateBucket DeleteBucket TagResource
    ListBucket ListBucketVersions ListBucketMultipartUploads GetBucketLocation
    GetBucketVersioning PutBucketVersioning GetBucketAcl PutBucketAcl GetBucketTagging PutBucketTagging
    GetBucketPolicy PutBucketPolicy DeleteBucketPolicy GetBucketPolicyStatus
    GetBucketPublicAccessBlock PutBucketPublicAccessBlock GetBucketOwnershipControls PutBucketOwnershipControls
    GetBucketCORS PutBucketCORS GetBucketWebsite PutBucketWebsite DeleteBucketWebsite
    GetBucketLogging PutBucketLogging GetBucketNotification PutBucketNotification
    GetBucketRequestPayment PutBucketRequestPayment GetAccelerateConfiguration PutAccelerateConfiguration
    GetEncryptionConfiguration PutEncryptionConfiguration GetLifecycleConfiguration PutLifecycleConfiguration
    GetReplicationConfiguration PutReplicationConfiguration GetBucketObjectLockConfiguration PutBucketObjectLockConfiguration
    GetAnalyticsConfiguration PutAnalyticsConfiguration GetInventoryConfiguration PutInventoryConfiguration
    GetMetricsConfiguration PutMetricsConfiguration GetIntelligentTieringConfiguration PutIntelligentTieringConfiguration
    GetObject GetObjectVersion GetObjectAttributes GetObjectVersionAttributes GetObjectTorrent GetObjectVersionTorrent
    PutObject DeleteObject DeleteObjectVersion RestoreObject
    GetObjectAcl GetObjectVersionAcl PutObjectAcl PutObjectVersionAcl
    GetObjectTagging GetObjectVersionTagging PutObjectTagging PutObjectVersionTagging DeleteObjectTagging DeleteObjectVersionTagging
    AbortMultipartUpload ListMultipartUploadParts
    GetObjectRetention PutObjectRetention GetObjectLegalHold PutObjectLegalHold BypassGovernanceRetention
    ReplicateObject ReplicateDelete ReplicateTags GetObjectVersionForReplication ObjectOwnerOverrideToBucketOwner InitiateReplication
}

impl Action {
    /// Returns whether the action's resource is an object, and not a bucket.
    pub(crate) const fn is_on_object(self) -> bool {
        self as u8 >= Self::GetObject as u8
    }

    /// Returns whether the action lets its user choose the ID, time and ETag of a version. Only admins, and statements
    /// that name it in full, have such an action.
    pub const fn is_replica_write(self) -> bool {
        matches!(self, Self::ReplicateObject | Self::ReplicateDelete)
    }

    /// Returns this action's counterpart for specific versions.
    pub(crate) const fn on_versions(self) -> Option<Self> {
        match self {
            Self::ListBucket => Some(Self::ListBucketVersions),
            Self::GetObject => Some(Self::GetObjectVersion),
            Self::GetObjectAttributes => Some(Self::GetObjectVersionAttributes),
            Self::GetObjectTorrent => Some(Self::GetObjectVersionTorrent),
            Self::GetObjectAcl => Some(Self::GetObjectVersionAcl),
            Self::GetObjectTagging => Some(Self::GetObjectVersionTagging),
            _ => None,
        }
    }
}

/// The actions that only MinIO has.
const MINIO_ACTIONS: [&str; 3] = ["ForceDeleteBucket", "PutObjectFanOut", "ResetBucketReplicationState"];

/// S3 actions that a policy may name although no request to this server uses them. A name that is in no list of this
/// module counts as a typo.
const UNUSED_ACTIONS: &str = "\
    AllowVendedLogDeliveryForResource AssociateAccessGrantsIdentityCenter CreateAccessGrant \
    CreateAccessGrantsInstance CreateAccessGrantsLocation CreateAccessPoint CreateAccessPointForObjectLambda \
    CreateBucketMetadataTableConfiguration CreateJob CreateMultiRegionAccessPoint CreateStorageLensGroup \
    DeleteAccessGrant DeleteAccessGrantsInstance DeleteAccessGrantsInstanceResourcePolicy DeleteAccessGrantsLocation \
    DeleteAccessPoint DeleteAccessPointForObjectLambda DeleteAccessPointPolicy \
    DeleteAccessPointPolicyForObjectLambda DeleteBucketMetadataTableConfiguration DeleteJobTagging \
    DeleteMultiRegionAccessPoint DeleteObjectAnnotation DeleteObjectVersionAnnotation DeleteStorageLensConfiguration \
    DeleteStorageLensConfigurationTagging DeleteStorageLensGroup DescribeJob DescribeMultiRegionAccessPointOperation \
    DissociateAccessGrantsIdentityCenter GetAccessGrant GetAccessGrantsInstance GetAccessGrantsInstanceForPrefix \
    GetAccessGrantsInstanceResourcePolicy GetAccessGrantsLocation GetAccessPoint \
    GetAccessPointConfigurationForObjectLambda GetAccessPointForObjectLambda GetAccessPointPolicy \
    GetAccessPointPolicyForObjectLambda GetAccessPointPolicyStatus GetAccessPointPolicyStatusForObjectLambda \
    GetAccountPublicAccessBlock GetBucketAbac GetBucketMetadataTableConfiguration GetDataAccess GetJobTagging \
    GetMultiRegionAccessPoint GetMultiRegionAccessPointPolicy GetMultiRegionAccessPointPolicyStatus \
    GetMultiRegionAccessPointRoutes GetObjectAnnotation GetObjectVersionAnnotation \
    GetObjectVersionAnnotationForReplication GetStorageLensConfiguration GetStorageLensConfigurationTagging \
    GetStorageLensDashboard GetStorageLensGroup ListAccessGrants ListAccessGrantsInstances ListAccessGrantsLocations \
    ListAccessPoints ListAccessPointsForObjectLambda ListCallerAccessGrants ListJobs ListMultiRegionAccessPoints \
    ListObjectAnnotations ListObjectVersionAnnotations ListStorageLensConfigurations ListStorageLensGroups \
    ListTagsForResource PauseReplication PutAccessGrantsInstanceResourcePolicy \
    PutAccessPointConfigurationForObjectLambda PutAccessPointPolicy PutAccessPointPolicyForObjectLambda \
    PutAccessPointPublicAccessBlock PutAccountPublicAccessBlock PutBucketAbac PutJobTagging \
    PutMultiRegionAccessPointPolicy PutObjectAnnotation PutObjectVersionAnnotation PutStorageLensConfiguration \
    PutStorageLensConfigurationTagging ReplicateObjectAnnotation SubmitMultiRegionAccessPointRoutes UntagResource \
    UpdateAccessGrantsLocation UpdateBucketMetadataAnnotationTableConfiguration \
    UpdateBucketMetadataInventoryTableConfiguration UpdateBucketMetadataJournalTableConfiguration UpdateJobPriority \
    UpdateJobStatus UpdateObjectEncryption UpdateStorageLensGroup";

/// Names of API operations that published policies list as actions. IAM accepts them, and they match no request.
const OPERATION_NAMES: &str = "\
    CompleteMultipartUpload CopyObject CreateMultipartUpload DeleteBucketCors DeleteBucketEncryption \
    DeleteBucketLifecycle DeleteBucketOwnershipControls DeleteBucketPublicAccessBlock DeleteBucketTagging \
    DeleteObjects DeletePublicAccessBlock GetBucketEncryption GetBucketLifecycle GetBucketLifecycleConfiguration \
    GetBucketNotificationConfiguration GetBucketReplication GetObjectLockConfiguration GetPublicAccessBlock \
    HeadBucket HeadObject ListBuckets ListenBucketNotification ListenNotification ListMultipartUploads ListObjects \
    ListObjectsV2 ListObjectVersions ListParts PostObject PutBucketEncryption PutBucketLifecycle \
    PutBucketLifecycleConfiguration PutBucketNotificationConfiguration PutBucketReplication \
    PutObjectLockConfiguration PutPublicAccessBlock RenameObject SelectObjectContent UploadPart UploadPartCopy";

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3:{}", self.name())
    }
}

/// A set of actions.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct ActionSet(u128);

const _: () = assert!(Action::ALL.len() < 128);

impl ActionSet {
    /// Returns the actions for which `is_member` holds.
    pub fn of(is_member: impl Fn(Action) -> bool) -> Self {
        Self(Action::ALL.iter().filter(|action| is_member(**action)).fold(0, |set, action| set | 1 << *action as u8))
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub const fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    pub const fn contains(self, action: Action) -> bool {
        self.0 >> action as u8 & 1 == 1
    }

    pub const fn complement(self) -> Self {
        Self(!self.0 & ((1 << Action::ALL.len()) - 1))
    }

    /// Adds the actions that match a case-insensitive pattern such as `s3:Get*`. Returns what the pattern names, or
    /// `None` if it is invalid.
    pub fn add<'a>(&mut self, pattern: &'a str) -> Option<Named<'a>> {
        let names = match pattern.split_once(':') {
            None if pattern == "*" => "*",
            None => return None,
            Some((service, names)) if service.eq_ignore_ascii_case("s3") => names,
            Some((service, _)) => return is_service_name(service).then_some(Named::OtherService(service)),
        };
        let is_match = |name: &str| glob::matches(names.as_bytes(), name.as_bytes(), Case::Insensitive);
        let matched = Self::of(|action| is_match(action.name()));
        self.0 |= matched.0;
        if !matched.is_empty() {
            return Some(Named::Actions);
        }
        if UNUSED_ACTIONS.split(' ').chain(MINIO_ACTIONS).any(is_match) {
            return Some(Named::Unused);
        }
        OPERATION_NAMES.split(' ').any(is_match).then_some(Named::Operation)
    }
}

/// What an entry of `Action` or `NotAction` names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Named<'a> {
    /// At least one S3 action.
    Actions,
    /// Only actions of Amazon S3 or MinIO that O3 lacks.
    Unused,
    /// An S3 operation whose action has another name, such as `s3:HeadBucket`.
    Operation,
    /// Actions of this service, which is not S3.
    OtherService(&'a str),
}

/// Returns whether `pattern` matches an action that only MinIO has.
pub(crate) fn is_minio_action(pattern: &str) -> bool {
    let matches = |name| glob::matches(pattern.as_bytes(), format!("s3:{name}").as_bytes(), Case::Insensitive);
    MINIO_ACTIONS.into_iter().any(matches)
}

/// Returns whether `name` has the form of a service's prefix, such as `kms` or `s3-object-lambda`.
pub(crate) fn is_service_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_select_actions() {
        let count_matches = |pattern: &str| {
            let mut actions = ActionSet::default();
            actions.add(pattern).map(|_| Action::ALL.iter().filter(|action| actions.contains(**action)).count())
        };
        assert_eq!(count_matches("*"), Some(Action::ALL.len()));
        assert_eq!(count_matches("s3:*"), Some(Action::ALL.len()));
        assert_eq!(count_matches("S3:getobject"), Some(1));
        assert_eq!(count_matches("s3:GetObject?cl"), Some(1));
        assert_eq!(count_matches("s3:*Bucket"), Some(3));
        assert_eq!(count_matches("s3:CreateJob"), Some(0));
        assert_eq!(count_matches("s3:HeadBucket"), Some(0));
        assert_eq!(count_matches("ec2:RunInstances"), Some(0));
        for bad in ["", "s3:DeleteObjct", "s3:", "GetObject", ":x", "s 3:x"] {
            assert_eq!(count_matches(bad), None, "{bad}");
        }
        let mut one = ActionSet::default();
        one.add("s3:PutObject");
        assert!(
            one.contains(Action::PutObject)
                && !one.complement().contains(Action::PutObject)
                && one.complement().contains(Action::GetObject)
        );
        assert_eq!(Action::PutObjectAcl.to_string(), "s3:PutObjectAcl");
    }
}
