//! The error responses of the API.

use axum::response::{IntoResponse, Response};
use http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use ozone_common::{Error, ErrorCode};
use serde::Serialize;
use utoipa::ToSchema;

use crate::exchange::request_id;

/// A failed request.
#[derive(Clone, Debug)]
pub(crate) struct ApiError {
    pub status: StatusCode,
    pub code: &'static str,
    pub message: String,
    /// The value of `Retry-After`, in seconds.
    pub retry_after: Option<u64>,
}

/// The body of every error response.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ErrorBody {
    /// The kind of the error, for programs.
    #[schema(example = "BUCKET_NOT_FOUND")]
    code: String,
    /// What failed and why, for people.
    message: String,
    /// The ID under which the request appears in the logs and the audit log.
    request_id: String,
}

impl ApiError {
    pub fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into(), retry_after: None }
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Error::invalid(message).into()
    }

    pub fn unauthenticated(message: impl Into<String>) -> Self {
        Error::new(ErrorCode::Unauthenticated, message).into()
    }

    pub fn forbidden(message: impl Into<String>) -> Self {
        Error::new(ErrorCode::PermissionDenied, message).into()
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "NOT_FOUND", message)
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        let message = match error.code {
            ErrorCode::Unavailable | ErrorCode::DeadlineExceeded | ErrorCode::NotLeader => {
                format!("the cluster is down or did not respond in time: {}", error.message)
            }
            _ => error.message,
        };
        Self::new(status(error.code), error.code.name(), message)
    }
}

/// Returns the HTTP status of an error of the cluster.
const fn status(code: ErrorCode) -> StatusCode {
    use ErrorCode::*;
    match code {
        InvalidArgument | NotSupported | InvalidVolumeName | InvalidBucketName | InvalidTag | InvalidKeyName
        | MetadataTooLarge | InvalidPath | InvalidPart | InvalidPartOrder | EntityTooSmall | ChecksumMismatch
        | MalformedPolicy => StatusCode::BAD_REQUEST,
        Unauthenticated => StatusCode::UNAUTHORIZED,
        PermissionDenied | ObjectLocked => StatusCode::FORBIDDEN,
        VolumeNotFound | BucketNotFound | KeyNotFound | PrefixNotFound | VersionNotFound | DirectoryNotFound
        | SnapshotNotFound | UploadNotFound | AttributeNotFound | SecretNotFound | EntityNotFound | TenantNotFound
        | ContainerNotFound => StatusCode::NOT_FOUND,
        VolumeAlreadyExists
        | VolumeNotEmpty
        | BucketAlreadyExists
        | BucketNotEmpty
        | LinkLoop
        | TooManyBuckets
        | QuotaExceeded
        | NameQuotaExceeded
        | BucketChanged
        | KeyAlreadyExists
        | KeyChanged
        | SourceChanged
        | PreconditionFailed
        | NotAFile
        | NotADirectory
        | DirectoryNotEmpty
        | SnapshotAlreadyExists
        | TooManySnapshots
        | ContainsSnapshot
        | NotSnapshottable
        | LockNotEnabled
        | InvalidBucketState
        | LeaseHeld
        | LeaseEnded
        | SecretAlreadyExists
        | EntityInUse
        | LimitExceeded
        | TenantNotEmpty
        | ContainerNotOpen => StatusCode::CONFLICT,
        TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        DeadlineExceeded
        | Overloaded
        | Unavailable
        | NotLeader
        | ShardMoved
        | SessionExpired
        | ShuttingDown
        | GrantExpired
        | SafeMode
        | InsufficientDatanodes
        | ReplicasUnknown
        | VolumeFailed
        | DiskFull => StatusCode::SERVICE_UNAVAILABLE,
        Internal | InvalidBlock | StaleEpoch | BlockNotFound | BlockDeleted | Corrupt | InvalidToken | OutOfOrder => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let request_id = request_id().to_string();
        if self.status == StatusCode::INTERNAL_SERVER_ERROR {
            tracing::error!(request_id, code = self.code, error = self.message, "a request failed");
        }
        let body = ErrorBody { code: self.code.to_owned(), message: self.message, request_id };
        let mut response = (self.status, axum::Json(body)).into_response();
        if let Some(seconds) = self.retry_after {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            // A challenge for Basic would make the browser ask for a password, and then send it with forged requests.
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Session realm=\"ozone\""));
        }
        response
    }
}
