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

/// S3 actions that a policy may name although no request to this server uses them. A name that is in no list of this
/// module is rejected as a typo.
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

const _: () = assert!(Action::ALL.len() <= 128);

impl ActionSet {
    pub const fn contains(self, action: Action) -> bool {
        self.0 >> action as u8 & 1 == 1
    }

    pub const fn complement(self) -> Self {
        Self(!self.0)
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
        let matched = Action::ALL.iter().filter(|action| is_match(action.name()));
        let matched = matched.fold(0u128, |set, action| set | 1 << *action as u8);
        self.0 |= matched;
        if matched != 0 || UNUSED_ACTIONS.split(' ').any(is_match) {
            return Some(Named::Actions);
        }
        OPERATION_NAMES.split(' ').any(is_match).then_some(Named::Operation)
    }
}

/// What an entry of `Action` or `NotAction` names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Named<'a> {
    /// At least one S3 action.
    Actions,
    /// An S3 operation whose action has another name, such as `s3:HeadBucket`.
    Operation,
    /// Actions of this service, which is not S3.
    OtherService(&'a str),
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
