//! Maps each S3 operation to the policy action that it requires. The match is exhaustive, so a new operation does not
//! compile until it has an action.

use ozone_iam::Action;

use crate::route::Op;

/// Returns the action that `op` performs on the request's bucket or object (S3 API Reference, "Permissions" of each
/// operation). `has_version_id` is true if the request names an object version.
pub(crate) fn action(op: Op, has_version_id: bool) -> Action {
    use Action as A;
    let by_version = |latest, versioned| if has_version_id { versioned } else { latest };
    match op {
        Op::ListBuckets => A::ListAllMyBuckets,
        Op::CreateBucket => A::CreateBucket,
        Op::DeleteBucket => A::DeleteBucket,
        Op::HeadBucket | Op::ListObjects | Op::ListObjectsV2 => A::ListBucket,
        Op::ListObjectVersions => A::ListBucketVersions,
        Op::ListMultipartUploads => A::ListBucketMultipartUploads,
        Op::GetBucketLocation => A::GetBucketLocation,
        Op::GetBucketVersioning => A::GetBucketVersioning,
        Op::PutBucketVersioning => A::PutBucketVersioning,
        Op::GetBucketAcl => A::GetBucketAcl,
        Op::PutBucketAcl => A::PutBucketAcl,
        Op::GetBucketLogging => A::GetBucketLogging,
        Op::PutBucketLogging => A::PutBucketLogging,
        Op::GetBucketNotificationConfiguration => A::GetBucketNotification,
        Op::PutBucketNotificationConfiguration => A::PutBucketNotification,
        Op::GetBucketRequestPayment => A::GetBucketRequestPayment,
        Op::GetBucketAccelerateConfiguration => A::GetAccelerateConfiguration,
        Op::GetBucketCors => A::GetBucketCORS,
        Op::PutBucketCors | Op::DeleteBucketCors => A::PutBucketCORS,
        Op::GetBucketEncryption => A::GetEncryptionConfiguration,
        Op::PutBucketEncryption | Op::DeleteBucketEncryption => A::PutEncryptionConfiguration,
        Op::GetBucketLifecycleConfiguration => A::GetLifecycleConfiguration,
        Op::PutBucketLifecycleConfiguration | Op::DeleteBucketLifecycle => A::PutLifecycleConfiguration,
        Op::GetObjectLockConfiguration => A::GetBucketObjectLockConfiguration,
        Op::PutObjectLockConfiguration => A::PutBucketObjectLockConfiguration,
        Op::GetBucketOwnershipControls => A::GetBucketOwnershipControls,
        Op::PutBucketOwnershipControls | Op::DeleteBucketOwnershipControls => A::PutBucketOwnershipControls,
        Op::GetBucketPolicy => A::GetBucketPolicy,
        Op::PutBucketPolicy => A::PutBucketPolicy,
        Op::DeleteBucketPolicy => A::DeleteBucketPolicy,
        Op::GetBucketPolicyStatus => A::GetBucketPolicyStatus,
        Op::GetPublicAccessBlock => A::GetBucketPublicAccessBlock,
        Op::PutPublicAccessBlock | Op::DeletePublicAccessBlock => A::PutBucketPublicAccessBlock,
        Op::PutBucketReplication | Op::DeleteBucketReplication => A::PutReplicationConfiguration,
        Op::ApplyMirror => A::ReplicateObject,
        Op::GetBucketReplication => A::GetReplicationConfiguration,
        Op::GetBucketTagging => A::GetBucketTagging,
        Op::PutBucketTagging | Op::DeleteBucketTagging => A::PutBucketTagging,
        Op::GetBucketWebsite => A::GetBucketWebsite,
        Op::PutBucketWebsite => A::PutBucketWebsite,
        Op::DeleteBucketWebsite => A::DeleteBucketWebsite,
        Op::GetObject | Op::HeadObject => by_version(A::GetObject, A::GetObjectVersion),
        Op::GetObjectAttributes => by_version(A::GetObjectAttributes, A::GetObjectVersionAttributes),
        Op::GetObjectAcl => by_version(A::GetObjectAcl, A::GetObjectVersionAcl),
        Op::PutObjectAcl => by_version(A::PutObjectAcl, A::PutObjectVersionAcl),
        Op::GetObjectTagging => by_version(A::GetObjectTagging, A::GetObjectVersionTagging),
        Op::PutObjectTagging => by_version(A::PutObjectTagging, A::PutObjectVersionTagging),
        Op::DeleteObjectTagging => by_version(A::DeleteObjectTagging, A::DeleteObjectVersionTagging),
        Op::GetObjectRetention => A::GetObjectRetention,
        Op::PutObjectRetention => A::PutObjectRetention,
        Op::GetObjectLegalHold => A::GetObjectLegalHold,
        Op::PutObjectLegalHold => A::PutObjectLegalHold,
        Op::DeleteObject | Op::DeleteObjects => by_version(A::DeleteObject, A::DeleteObjectVersion),
        Op::PutObject
        | Op::PostObject
        | Op::CopyObject
        | Op::RenameObject
        | Op::CreateMultipartUpload
        | Op::UploadPart
        | Op::UploadPartCopy
        | Op::CompleteMultipartUpload => A::PutObject,
        Op::AbortMultipartUpload => A::AbortMultipartUpload,
        Op::ListParts => A::ListMultipartUploadParts,
    }
}

/// Returns whether the operation looks up the object and authorizes the request against the result. The response then
/// describes the same object that was authorized, even if the key is overwritten concurrently.
pub(crate) const fn reads_object(op: Op) -> bool {
    matches!(
        op,
        Op::GetObject
            | Op::HeadObject
            | Op::GetObjectAttributes
            | Op::GetObjectAcl
            | Op::GetObjectTagging
            | Op::GetObjectRetention
            | Op::GetObjectLegalHold
    )
}

/// Returns whether authorization depends on the request body. Such an operation authorizes the request after it has
/// read the body.
pub(crate) const fn is_authorized_after_body(op: Op) -> bool {
    matches!(
        op,
        Op::DeleteObjects
            | Op::PutObjectTagging
            | Op::PutObjectAcl
            | Op::PutObjectRetention
            | Op::PutObjectLegalHold
            | Op::PostObject
    )
}
