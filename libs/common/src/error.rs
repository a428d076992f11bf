//! The error type that crosses process boundaries.
//!
//! Programs act on the [`ErrorCode`] and the [`RetryClass`]. The message is for people: it says which operation failed,
//! on what, and how to fix the problem. Modules may define more detailed error enums, which they convert to this type
//! at the service boundary.

use std::fmt;

/// A `Result` whose error type defaults to [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $text:literal, $retry:ident;)*) => {
        /// The kind of an error. The numbers are part of the wire format and are never reused.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        #[repr(u32)]
        pub enum ErrorCode {
            $($(#[$doc])* $name = $number,)*
        }
        impl ErrorCode {
            /// All error codes.
            pub const ALL: &'static [ErrorCode] = &[$(ErrorCode::$name),*];
            /// Returns the code for a wire number, or `Internal` for an unknown number from a newer peer.
            pub fn from_number(number: u32) -> Self {
                match number { $($number => Self::$name,)* _ => Self::Internal }
            }
            /// Returns the name that users see, such as `KEY_NOT_FOUND`.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
            /// Returns the retry class of errors with this code, unless an error overrides it.
            pub const fn default_retry(self) -> RetryClass {
                match self { $(Self::$name => RetryClass::$retry,)* }
            }
        }
    };
}

codes! {
    /// An unexpected internal failure.
    Internal = 1, "INTERNAL_ERROR", Unknown;
    /// A field of the request is invalid.
    InvalidArgument = 2, "INVALID_ARGUMENT", Never;
    /// This version recognizes the request but does not support it.
    NotSupported = 3, "NOT_SUPPORTED", Never;
    /// The caller is authenticated but not authorized.
    PermissionDenied = 4, "PERMISSION_DENIED", Never;
    /// Authentication failed: the key or cluster is wrong, or the credential is stale or replayed.
    Unauthenticated = 5, "UNAUTHENTICATED", Never;
    /// The caller's deadline passed. The call may have taken effect.
    DeadlineExceeded = 6, "DEADLINE_EXCEEDED", Unknown;
    /// A bounded queue is full.
    Overloaded = 7, "OVERLOADED", Same;
    /// The peer is unreachable or the connection broke. The call may have taken effect.
    Unavailable = 8, "UNAVAILABLE", Unknown;
    /// This member is not the leader of its group.
    NotLeader = 9, "NOT_LEADER", FollowLeader;
    /// The caller's shard map is out of date.
    ShardMoved = 10, "SHARD_MOVED", AfterRefresh;
    /// The caller's session has expired. The call was rejected without being executed.
    SessionExpired = 11, "SESSION_EXPIRED", Never;
    /// The process is shutting down.
    ShuttingDown = 12, "SHUTTING_DOWN", Unknown;
    /// A message exceeds the maximum size.
    TooLarge = 13, "TOO_LARGE", Never;

    /// The volume does not exist.
    VolumeNotFound = 100, "VOLUME_NOT_FOUND", Never;
    /// The volume already exists.
    VolumeAlreadyExists = 101, "VOLUME_ALREADY_EXISTS", Never;
    /// The volume still has buckets.
    VolumeNotEmpty = 102, "VOLUME_NOT_EMPTY", Never;
    /// The volume name is invalid.
    InvalidVolumeName = 103, "INVALID_VOLUME_NAME", Never;
    /// The bucket does not exist.
    BucketNotFound = 110, "BUCKET_NOT_FOUND", Never;
    /// The bucket already exists.
    BucketAlreadyExists = 111, "BUCKET_ALREADY_EXISTS", Never;
    /// The bucket still has keys or uploads.
    BucketNotEmpty = 112, "BUCKET_NOT_EMPTY", Never;
    /// The bucket name is invalid.
    InvalidBucketName = 113, "INVALID_BUCKET_NAME", Never;
    /// Bucket links form a cycle.
    LinkLoop = 109, "DETECTED_LOOP_IN_BUCKET_LINKS", Never;
    /// The cluster has reached the maximum number of buckets.
    TooManyBuckets = 114, "TOO_MANY_BUCKETS", Never;
    /// The request would exceed a quota of the bucket or its volume, or a directory's space quota.
    QuotaExceeded = 116, "QUOTA_EXCEEDED", Never;
    /// The request would exceed a directory's name quota.
    NameQuotaExceeded = 108, "NAME_QUOTA_EXCEEDED", Never;
    /// The bucket was deleted and recreated after the caller looked it up.
    BucketChanged = 115, "BUCKET_CHANGED", AfterRefresh;
    /// The key does not exist.
    KeyNotFound = 120, "KEY_NOT_FOUND", Never;
    /// The tags are too many or too long, or contain invalid characters.
    InvalidTag = 139, "INVALID_TAG", Never;
    /// The prefix has no ACL.
    PrefixNotFound = 117, "PREFIX_NOT_FOUND", Never;
    /// The key has no version with this ID.
    VersionNotFound = 118, "VERSION_NOT_FOUND", Never;
    /// The key already exists, and the request required it to be absent.
    KeyAlreadyExists = 121, "KEY_ALREADY_EXISTS", Never;
    /// The key name is empty or too long.
    InvalidKeyName = 122, "INVALID_KEY_NAME", Never;
    /// The key's generation differs from the generation in the request.
    KeyChanged = 123, "KEY_CHANGED", AfterRefresh;
    /// The source of a copy no longer has the blocks that the commit was to share.
    SourceChanged = 185, "SOURCE_CHANGED", Never;
    /// A precondition of the request is not met.
    PreconditionFailed = 124, "PRECONDITION_FAILED", Never;
    /// The user metadata exceeds the maximum size.
    MetadataTooLarge = 125, "METADATA_TOO_LARGE", Never;
    /// The operation requires a file, but the path is a directory.
    NotAFile = 126, "NOT_A_FILE", Never;
    /// The operation requires a directory, but the path or one of its ancestors is a file.
    NotADirectory = 127, "NOT_A_DIRECTORY", Never;
    /// The directory does not exist.
    DirectoryNotFound = 128, "DIRECTORY_NOT_FOUND", Never;
    /// The directory is not empty.
    DirectoryNotEmpty = 129, "DIRECTORY_NOT_EMPTY", Never;
    /// A path component is empty, `.`, `..` or too long.
    InvalidPath = 119, "INVALID_PATH", Never;
    /// The bucket has no such snapshot.
    SnapshotNotFound = 180, "SNAPSHOT_NOT_FOUND", Never;
    /// The bucket already has a snapshot with this name.
    SnapshotAlreadyExists = 181, "SNAPSHOT_ALREADY_EXISTS", Never;
    /// The cluster has reached the maximum number of snapshots.
    TooManySnapshots = 182, "TOO_MANY_SNAPSHOTS", Never;
    /// The bucket or directory still has snapshots.
    ContainsSnapshot = 183, "CONTAINS_SNAPSHOT", Never;
    /// The directory does not allow snapshots.
    NotSnapshottable = 184, "NOT_SNAPSHOTTABLE", Never;
    /// The object version is under retention or legal hold.
    ObjectLocked = 190, "OBJECT_LOCKED", Never;
    /// Object lock is not enabled on the bucket.
    LockNotEnabled = 191, "OBJECT_LOCK_NOT_ENABLED", Never;
    /// The bucket's versioning state is incompatible with object lock.
    InvalidBucketState = 192, "INVALID_BUCKET_STATE", Never;
    /// The multipart upload does not exist.
    UploadNotFound = 130, "NO_SUCH_MULTIPART_UPLOAD_ERROR", Never;
    /// A part in the completion request does not exist or does not match the uploaded part.
    InvalidPart = 131, "INVALID_PART", Never;
    /// The parts in the completion request are not in ascending order.
    InvalidPartOrder = 132, "INVALID_PART_ORDER", Never;
    /// A part other than the last is below the minimum size.
    EntityTooSmall = 133, "ENTITY_TOO_SMALL", Never;
    /// The checksum that the client provided does not match the data.
    ChecksumMismatch = 134, "CHECKSUM_MISMATCH", Never;
    /// Another writer has the file open.
    LeaseHeld = 136, "KEY_UNDER_LEASE_SOFT_LIMIT_PERIOD", Never;
    /// The file is already closed, or another writer now holds its lease.
    LeaseEnded = 137, "KEY_ALREADY_CLOSED", Never;
    /// The key has no such extended attribute.
    AttributeNotFound = 138, "ATTRIBUTE_NOT_FOUND", Never;
    /// The user or access key has no secret.
    SecretNotFound = 140, "S3_SECRET_NOT_FOUND", Never;
    /// The user already has a secret.
    SecretAlreadyExists = 141, "S3_SECRET_ALREADY_EXISTS", Never;
    /// The policy or group does not exist, or the specified attachment or membership does not exist.
    EntityNotFound = 142, "NO_SUCH_ENTITY", Never;
    /// The policy is still attached to a user or group.
    EntityInUse = 143, "DELETE_CONFLICT", Never;
    /// The document is not a valid identity policy.
    MalformedPolicy = 144, "MALFORMED_POLICY_DOCUMENT", Never;
    /// A per-user or per-group limit has been reached.
    LimitExceeded = 145, "LIMIT_EXCEEDED", Never;
    /// The tenant does not exist.
    TenantNotFound = 146, "TENANT_NOT_FOUND", Never;
    /// The tenant still has users, or the volume still belongs to a tenant.
    TenantNotEmpty = 147, "TENANT_NOT_EMPTY", Never;

    /// The grant has ended or never existed, so its blocks can no longer be committed.
    GrantExpired = 150, "GRANT_EXPIRED", AfterRefresh;
    /// The commit refers to a block that this writer is not allowed to commit.
    InvalidBlock = 151, "INVALID_BLOCK", Never;
    /// The SCM is in safe mode.
    SafeMode = 160, "SAFE_MODE_EXCEPTION", Same;
    /// Too few datanodes are available to store the replicas.
    InsufficientDatanodes = 161, "INSUFFICIENT_DATANODES", Same;
    /// The container does not exist.
    ContainerNotFound = 162, "CONTAINER_NOT_FOUND", Never;
    /// The container no longer accepts blocks or appends.
    ContainerNotOpen = 163, "CONTAINER_NOT_OPEN", OtherReplica;
    /// The container's replicas have not been reported yet.
    ReplicasUnknown = 164, "REPLICAS_UNKNOWN", Same;
    /// The block was sealed, so its epoch on the datanode is higher than the writer's.
    StaleEpoch = 165, "STALE_EPOCH", AfterRefresh;
    /// The replica lacks the block, or its copy is too short or has the wrong epoch.
    BlockNotFound = 166, "BLOCK_NOT_FOUND", OtherReplica;
    /// The block was deleted, so late writes to it are rejected.
    BlockDeleted = 167, "BLOCK_DELETED", Never;
    /// Data on this replica does not match its checksum.
    Corrupt = 168, "CORRUPT", OtherReplica;
    /// The token is invalid or expired, or does not cover the request.
    InvalidToken = 169, "INVALID_TOKEN", AfterRefresh;
    /// The disk volume failed.
    VolumeFailed = 170, "DISK_VOLUME_FAILED", OtherReplica;
    /// The disk volume has no space left.
    DiskFull = 171, "DISK_FULL", OtherReplica;
    /// A chunk does not start at the current end of the block.
    OutOfOrder = 172, "OUT_OF_ORDER", Never;
}

/// Whether and how a caller may retry after an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum RetryClass {
    /// Do not retry: the same request will fail again.
    Never = 0,
    /// Retry the same request later.
    Same = 1,
    /// Retry the same request on another replica.
    OtherReplica = 2,
    /// Retry the same request on the leader.
    FollowLeader = 3,
    /// Retry after refreshing cached state, such as locations, grants or the shard map.
    AfterRefresh = 4,
    /// The request may or may not have taken effect. Only a call that has a call ID is safe to retry.
    Unknown = 5,
}

impl RetryClass {
    /// Returns the class for a wire number. An unrecognized number maps to `Unknown`, the most conservative class.
    pub const fn from_number(number: u32) -> Self {
        match number {
            0 => Self::Never,
            1 => Self::Same,
            2 => Self::OtherReplica,
            3 => Self::FollowLeader,
            4 => Self::AfterRefresh,
            _ => Self::Unknown,
        }
    }
}

/// An error with a stable code, a retry class and a human-readable message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Error {
    /// The machine-readable kind of the error.
    pub code: ErrorCode,
    /// Whether and how the caller may retry.
    pub retry: RetryClass,
    /// Describes which operation failed, and on what. Starts in lower case and has no final period.
    pub message: String,
    /// The leader's address, if `retry` is `FollowLeader` and the leader is known.
    pub leader: Option<String>,
    /// An overloaded server's hint of how long to wait before retrying, in milliseconds.
    pub retry_after_ms: Option<u32>,
}

impl ErrorCode {
    /// Returns whether the code means that the cluster, and not the request, is at fault.
    pub const fn is_server_fault(self) -> bool {
        matches!(
            self,
            Self::Internal
                | Self::DeadlineExceeded
                | Self::Overloaded
                | Self::Unavailable
                | Self::SafeMode
                | Self::InsufficientDatanodes
                | Self::Corrupt
                | Self::VolumeFailed
                | Self::DiskFull
        )
    }
}

impl Error {
    /// Creates an error with the code's default retry class.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, retry: code.default_retry(), message: message.into(), leader: None, retry_after_ms: None }
    }
    /// Overrides the retry class.
    pub fn with_retry(mut self, retry: RetryClass) -> Self {
        self.retry = retry;
        self
    }
    /// Creates an `InvalidArgument` error.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::InvalidArgument, message)
    }
    /// Creates an `Internal` error.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Internal, message)
    }
    /// Prefixes the message with a description of the failed operation.
    pub fn context(mut self, operation: impl fmt::Display) -> Self {
        self.message = format!("{operation}: {}", self.message);
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code.name(), self.message)
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_have_distinct_numbers_and_names() {
        let mut names: Vec<_> = ErrorCode::ALL.iter().map(|c| c.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), ErrorCode::ALL.len());
        for code in ErrorCode::ALL {
            assert_eq!(ErrorCode::from_number(*code as u32), *code);
        }
        assert_eq!(ErrorCode::from_number(99_999), ErrorCode::Internal);
    }
}
