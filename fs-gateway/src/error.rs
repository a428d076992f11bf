//! Maps O3's errors to the Java exceptions that Hadoop clients expect.

use ozone_common::{Error, ErrorCode};

/// A type of exception that an HDFS server throws.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Exception {
    FileNotFound,
    FileAlreadyExists,
    ParentNotDirectory,
    PathIsNotDirectory,
    NotEmpty,
    AccessControl,
    InvalidToken,
    InvalidPath,
    IllegalArgument,
    HadoopIllegalArgument,
    Acl,
    XAttrNotFound,
    NoEcPolicySet,
    Unsupported,
    AlreadyBeingCreated,
    LeaseExpired,
    QuotaExceeded,
    NameQuotaExceeded,
    SafeMode,
    Snapshot,
    SnapshotAccessControl,
    StartAfterNotFound,
    Retriable,
    Standby,
    Eof,
    Io,
}

impl Exception {
    /// Returns the fully qualified name of the Java class.
    pub const fn class(self) -> &'static str {
        match self {
            Self::FileNotFound => "java.io.FileNotFoundException",
            Self::FileAlreadyExists => "org.apache.hadoop.fs.FileAlreadyExistsException",
            Self::ParentNotDirectory => "org.apache.hadoop.fs.ParentNotDirectoryException",
            Self::PathIsNotDirectory => "org.apache.hadoop.fs.PathIsNotDirectoryException",
            Self::NotEmpty => "org.apache.hadoop.fs.PathIsNotEmptyDirectoryException",
            Self::AccessControl => "org.apache.hadoop.security.AccessControlException",
            Self::InvalidToken => "org.apache.hadoop.security.token.SecretManager$InvalidToken",
            Self::InvalidPath => "org.apache.hadoop.fs.InvalidPathException",
            Self::IllegalArgument => "java.lang.IllegalArgumentException",
            Self::HadoopIllegalArgument => "org.apache.hadoop.HadoopIllegalArgumentException",
            Self::Acl => "org.apache.hadoop.hdfs.protocol.AclException",
            Self::XAttrNotFound => "org.apache.hadoop.hdfs.protocol.XAttrNotFoundException",
            Self::NoEcPolicySet => "org.apache.hadoop.hdfs.protocol.NoECPolicySetException",
            Self::Unsupported => "java.lang.UnsupportedOperationException",
            Self::AlreadyBeingCreated => "org.apache.hadoop.hdfs.protocol.AlreadyBeingCreatedException",
            Self::LeaseExpired => "org.apache.hadoop.hdfs.server.namenode.LeaseExpiredException",
            Self::QuotaExceeded => "org.apache.hadoop.hdfs.protocol.DSQuotaExceededException",
            Self::NameQuotaExceeded => "org.apache.hadoop.hdfs.protocol.NSQuotaExceededException",
            Self::SafeMode => "org.apache.hadoop.hdfs.server.namenode.SafeModeException",
            Self::Snapshot => "org.apache.hadoop.hdfs.protocol.SnapshotException",
            Self::StartAfterNotFound => "org.apache.hadoop.fs.DirectoryListingStartAfterNotFoundException",
            Self::SnapshotAccessControl => "org.apache.hadoop.hdfs.protocol.SnapshotAccessControlException",
            Self::Retriable => "org.apache.hadoop.ipc.RetriableException",
            Self::Standby => "org.apache.hadoop.ipc.StandbyException",
            Self::Eof => "java.io.EOFException",
            Self::Io => "java.io.IOException",
        }
    }

    /// Returns the exception that corresponds to an error code.
    pub const fn from_code(code: ErrorCode) -> Self {
        use ErrorCode as E;
        match code {
            E::KeyNotFound
            | E::DirectoryNotFound
            | E::BucketNotFound
            | E::VolumeNotFound
            | E::NotAFile
            | E::VersionNotFound
            | E::PrefixNotFound => Self::FileNotFound,
            E::KeyAlreadyExists | E::BucketAlreadyExists | E::VolumeAlreadyExists => Self::FileAlreadyExists,
            E::NotADirectory => Self::ParentNotDirectory,
            E::DirectoryNotEmpty | E::BucketNotEmpty | E::VolumeNotEmpty | E::TenantNotEmpty => Self::NotEmpty,
            E::PermissionDenied | E::Unauthenticated => Self::AccessControl,
            E::InvalidToken => Self::InvalidToken,
            E::InvalidPath | E::InvalidKeyName | E::InvalidBucketName | E::InvalidVolumeName => Self::InvalidPath,
            E::InvalidArgument | E::InvalidTag => Self::IllegalArgument,
            E::NotSupported => Self::Unsupported,
            E::LeaseHeld => Self::AlreadyBeingCreated,
            E::LeaseEnded => Self::LeaseExpired,
            E::QuotaExceeded | E::TooManyBuckets | E::TooManySnapshots => Self::QuotaExceeded,
            E::NameQuotaExceeded => Self::NameQuotaExceeded,
            E::SafeMode => Self::SafeMode,
            E::SnapshotNotFound | E::SnapshotAlreadyExists | E::ContainsSnapshot | E::NotSnapshottable => {
                Self::Snapshot
            }
            // The client library has already retried these until its deadline, but the HDFS client may retry for
            // longer.
            E::Overloaded
            | E::Unavailable
            | E::NotLeader
            | E::ShardMoved
            | E::ShuttingDown
            | E::DeadlineExceeded
            | E::SessionExpired
            | E::BucketChanged
            | E::ReplicasUnknown
            | E::InsufficientDatanodes => Self::Retriable,
            E::Internal
            | E::TooLarge
            | E::LinkLoop
            | E::KeyChanged
            | E::SourceChanged
            | E::PreconditionFailed
            | E::MetadataTooLarge
            | E::ObjectLocked
            | E::LockNotEnabled
            | E::InvalidBucketState
            | E::UploadNotFound
            | E::InvalidPart
            | E::InvalidPartOrder
            | E::EntityTooSmall
            | E::ChecksumMismatch
            | E::AttributeNotFound
            | E::SecretNotFound
            | E::SecretAlreadyExists
            | E::EntityNotFound
            | E::EntityInUse
            | E::MalformedPolicy
            | E::LimitExceeded
            | E::TenantNotFound
            | E::GrantExpired
            | E::InvalidBlock
            | E::ContainerNotFound
            | E::ContainerNotOpen
            | E::StaleEpoch
            | E::BlockNotFound
            | E::BlockDeleted
            | E::Corrupt
            | E::VolumeFailed
            | E::DiskFull
            | E::OutOfOrder => Self::Io,
        }
    }
}

/// An error that is sent to a Hadoop client, which sees it as a `RemoteException`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct HdfsError {
    pub exception: Exception,
    pub message: String,
}

impl HdfsError {
    pub fn new(exception: Exception, message: impl Into<String>) -> Self {
        Self { exception, message: message.into() }
    }

    /// Returns whether the cluster could not serve the request. A plain `IOException` may be the client's fault.
    pub const fn is_server_fault(&self) -> bool {
        matches!(self.exception, Exception::Retriable | Exception::SafeMode)
    }

    /// Returns the error for a path that does not exist. The message is HDFS's, because clients match on it.
    pub fn not_found(path: &str) -> Self {
        Self::new(Exception::FileNotFound, format!("File does not exist: {path}"))
    }

    /// Returns HDFS's error for a directory at a path that must be a file.
    pub fn not_a_file(path: &str) -> Self {
        Self::new(Exception::FileNotFound, format!("Path is not a file: {path}"))
    }

    /// Returns HDFS's error for a file at a path that must be a directory.
    pub fn not_a_directory(path: &str) -> Self {
        Self::new(Exception::PathIsNotDirectory, format!("{path}: Is not a directory"))
    }

    /// Returns HDFS's error for an append to a directory.
    pub fn append_to_directory(path: &str) -> Self {
        let text = format!("Cannot append to directory {path}; already exists as a directory.");
        Self::new(Exception::FileAlreadyExists, text)
    }

    /// Converts the error of creating a file or directory. Names a missing volume, which the user may not have the
    /// right to create.
    pub fn of_create(error: Error, path: &str) -> Self {
        match error.code {
            ErrorCode::VolumeNotFound => Self::not_found(&format!("{path} ({})", error.message)),
            _ => Self::with_path(error, path),
        }
    }

    /// Converts the error of opening a file for appending.
    pub fn of_append(error: Error, path: &str) -> Self {
        if error.code == ErrorCode::NotAFile { Self::append_to_directory(path) } else { Self::with_path(error, path) }
    }

    /// Changes the type of exception if it is `from`, for calls in which HDFS throws `to` instead.
    pub fn replace(self, from: Exception, to: Exception) -> Self {
        if self.exception == from { Self { exception: to, ..self } } else { self }
    }

    /// Converts `error` and adds the requested path. Uses HDFS's message if HDFS has one for the error.
    pub fn with_path(error: Error, path: &str) -> Self {
        match (error.code, Exception::from_code(error.code)) {
            (ErrorCode::NotAFile, _) => Self::not_a_file(path),
            (_, Exception::FileNotFound) => Self::not_found(path),
            (_, Exception::NotEmpty) => {
                Self::new(Exception::NotEmpty, format!("{path} is non empty: Directory is not empty"))
            }
            // A denial names its subject, and those of POSIX permissions already have HDFS's form.
            (ErrorCode::PermissionDenied, _) => error.into(),
            (_, exception) => Self::new(exception, format!("{path}: {}", error.message)),
        }
    }
}

impl From<Error> for HdfsError {
    fn from(error: Error) -> Self {
        Self::new(Exception::from_code(error.code), error.message)
    }
}

pub(crate) type HdfsResult<T> = Result<T, HdfsError>;
