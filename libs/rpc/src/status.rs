//! Converts errors to and from gRPC statuses. The complete error is encoded in the status details, and the gRPC code is
//! set for third-party clients.

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1;
use prost::Message;
use tonic::{Code, Status};

/// Converts an error to a gRPC status.
pub fn to_status(error: Error) -> Status {
    let code = grpc_code(error.code);
    let message = error.message.clone();
    Status::with_details(code, message, Bytes::from(v1::Error::from(error).encode_to_vec()))
}

/// Converts a gRPC status to an error. A status without encoded details, such as a transport failure, is mapped by its
/// code and usually becomes `Unavailable`.
pub fn from_status(status: &Status) -> Error {
    if !status.details().is_empty()
        && let Ok(error) = v1::Error::decode(status.details())
    {
        return error.into();
    }
    match status.code() {
        Code::Unimplemented => Error::new(ErrorCode::NotSupported, "the server does not implement this RPC"),
        Code::ResourceExhausted | Code::OutOfRange => Error::new(ErrorCode::TooLarge, status.message()),
        _ => {
            let cause = std::error::Error::source(status).map(crate::channel::root_cause);
            Error::new(ErrorCode::Unavailable, cause.unwrap_or_else(|| status.message().to_owned()))
        }
    }
}

pub(crate) fn grpc_code(code: ErrorCode) -> Code {
    use ErrorCode as E;
    match code {
        E::Internal => Code::Internal,
        E::InvalidArgument
        | E::InvalidVolumeName
        | E::InvalidBucketName
        | E::InvalidKeyName
        | E::InvalidTag
        | E::LinkLoop
        | E::InvalidPath
        | E::NotAFile
        | E::NotADirectory
        | E::MetadataTooLarge
        | E::InvalidPart
        | E::InvalidPartOrder
        | E::EntityTooSmall
        | E::InvalidBlock
        | E::OutOfOrder
        | E::MalformedPolicy
        | E::TooLarge => Code::InvalidArgument,
        E::NotSupported => Code::Unimplemented,
        E::PermissionDenied => Code::PermissionDenied,
        E::Unauthenticated | E::InvalidToken => Code::Unauthenticated,
        E::DeadlineExceeded => Code::DeadlineExceeded,
        E::Overloaded
        | E::DiskFull
        | E::TooManyBuckets
        | E::TooManySnapshots
        | E::QuotaExceeded
        | E::NameQuotaExceeded
        | E::LimitExceeded => Code::ResourceExhausted,
        E::Unavailable
        | E::ShuttingDown
        | E::SafeMode
        | E::InsufficientDatanodes
        | E::ReplicasUnknown
        | E::VolumeFailed => Code::Unavailable,
        E::VolumeNotFound
        | E::BucketNotFound
        | E::KeyNotFound
        | E::VersionNotFound
        | E::PrefixNotFound
        | E::AttributeNotFound
        | E::DirectoryNotFound
        | E::SnapshotNotFound
        | E::UploadNotFound
        | E::SecretNotFound
        | E::EntityNotFound
        | E::TenantNotFound
        | E::ContainerNotFound
        | E::BlockNotFound
        | E::BlockDeleted => Code::NotFound,
        E::VolumeAlreadyExists
        | E::BucketAlreadyExists
        | E::KeyAlreadyExists
        | E::SecretAlreadyExists
        | E::SnapshotAlreadyExists => Code::AlreadyExists,
        E::NotLeader
        | E::ShardMoved
        | E::SessionExpired
        | E::VolumeNotEmpty
        | E::BucketNotEmpty
        | E::DirectoryNotEmpty
        | E::ContainsSnapshot
        | E::NotSnapshottable
        | E::EntityInUse
        | E::TenantNotEmpty
        | E::ObjectLocked
        | E::LockNotEnabled
        | E::InvalidBucketState
        | E::BucketChanged
        | E::KeyChanged
        | E::SourceChanged
        | E::PreconditionFailed
        | E::GrantExpired
        | E::LeaseHeld
        | E::LeaseEnded
        | E::ContainerNotOpen
        | E::StaleEpoch => Code::FailedPrecondition,
        E::ChecksumMismatch | E::Corrupt => Code::DataLoss,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_errors_and_maps_foreign_statuses() {
        let mut error = Error::new(ErrorCode::NotLeader, "member 2 is not the leader");
        error.leader = Some("127.0.0.1:9862".to_owned());
        assert_eq!(from_status(&to_status(error.clone())), error);
        assert_eq!(from_status(&Status::unavailable("gone")).code, ErrorCode::Unavailable);
        assert_eq!(from_status(&Status::unimplemented("")).code, ErrorCode::NotSupported);
    }
}
