//! S3 error codes and responses, and the mapping from internal error codes to them.
//!
//! Source: S3 API Reference, "Error responses". The gateway returns a 5xx status only if the server is at fault,
//! because clients retry such responses.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode};
use ozone_common::{Error, ErrorCode};

macro_rules! s3_codes {
    ($($name:ident $status:literal;)*) => {
        /// The S3 error codes that this gateway returns.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub(crate) enum S3Code {
            $(#[doc = concat!("`", stringify!($name), "`, HTTP ", stringify!($status), ".")] $name,)*
        }
        impl S3Code {
            /// All error codes.
            #[cfg(test)]
            pub const ALL: &'static [S3Code] = &[$(Self::$name),*];
            /// Returns the code as it appears in an error response.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }
            /// Returns the HTTP status for this code.
            pub fn status(self) -> StatusCode {
                let number: u16 = match self { $(Self::$name => $status,)* };
                StatusCode::from_u16(number).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
            }
        }
    };
}

s3_codes! {
    AccessControlListNotSupported 400;
    AccessDenied 403;
    AccessForbidden 403;
    AuthorizationHeaderMalformed 400;
    AuthorizationQueryParametersError 400;
    BadDigest 400;
    BadRequest 400;
    BucketAlreadyExists 409;
    BucketAlreadyOwnedByYou 409;
    BucketNotEmpty 409;
    EntityTooLarge 400;
    EntityTooSmall 400;
    ExpiredToken 400;
    ExpiredTokenException 400;
    IDPCommunicationError 400;
    IllegalVersioningConfigurationException 400;
    IncompleteBody 400;
    InternalError 500;
    InvalidAccessKeyId 403;
    InvalidAction 400;
    InvalidArgument 400;
    InvalidBucketAclWithBlockPublicAccessError 400;
    InvalidBucketAclWithObjectOwnership 400;
    InvalidBucketName 400;
    InvalidBucketState 409;
    InvalidDigest 400;
    InvalidEncryptionAlgorithmError 400;
    InvalidIdentityToken 400;
    InvalidLocationConstraint 400;
    InvalidPart 400;
    InvalidPartNumber 416;
    InvalidPartOrder 400;
    InvalidPolicyDocument 400;
    InvalidRange 416;
    InvalidRedirectLocation 400;
    InvalidRequest 400;
    InvalidRetentionPeriod 400;
    InvalidStorageClass 400;
    InvalidTag 400;
    InvalidTargetBucketForLogging 400;
    InvalidToken 400;
    InvalidURI 400;
    InvalidWriteOffset 400;
    KeyTooLongError 400;
    MalformedACLError 400;
    MalformedPOSTRequest 400;
    MalformedPolicy 400;
    MalformedPolicyDocument 400;
    MalformedTrailerError 400;
    MalformedXML 400;
    MaxMessageLengthExceeded 400;
    MaxPostPreDataLengthExceededError 400;
    MetadataTooLarge 400;
    MethodNotAllowed 405;
    MissingContentLength 411;
    NoSuchBucket 404;
    NoSuchBucketPolicy 404;
    NoSuchCORSConfiguration 404;
    NoSuchKey 404;
    NoSuchLifecycleConfiguration 404;
    NoSuchObjectLockConfiguration 404;
    NoSuchPublicAccessBlockConfiguration 404;
    NoSuchTagSet 404;
    NoSuchUpload 404;
    NoSuchVersion 404;
    NoSuchWebsiteConfiguration 404;
    NotImplemented 501;
    ObjectLockConfigurationNotFoundError 404;
    OwnershipControlsNotFoundError 404;
    PreconditionFailed 412;
    QuotaExceeded 403;
    ReplicationConfigurationNotFoundError 404;
    RequestHeaderSectionTooLarge 400;
    RequestTimeTooSkewed 403;
    RequestTimeout 400;
    ServerSideEncryptionConfigurationNotFoundError 404;
    ServiceUnavailable 503;
    SignatureDoesNotMatch 403;
    SlowDown 503;
    TooManyBuckets 400;
    TooManyRequests 429;
    ValidationError 400;
    XAmzContentSHA256Mismatch 400;
}

/// An error that is returned to an S3 client.
#[derive(Clone, Debug)]
pub(crate) struct S3Error {
    /// The machine-readable error code.
    pub code: S3Code,
    /// The internal error from which this error was converted, if any.
    pub cause: Option<Box<Error>>,
    /// The human-readable message.
    pub message: Cow<'static, str>,
    /// Additional elements of the error document, such as `BucketName`.
    pub details: Vec<(&'static str, String)>,
    /// Additional response headers, such as `Content-Range` for an unsatisfiable range.
    pub headers: Vec<(HeaderName, HeaderValue)>,
}

/// A `Result` whose error is an [`S3Error`].
pub(crate) type S3Result<T> = Result<T, S3Error>;

impl S3Error {
    /// Creates an error with a custom message.
    pub fn new(code: S3Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self { code, cause: None, message: message.into(), details: Vec::new(), headers: Vec::new() }
    }

    /// Creates an `InvalidArgument` error with S3's `ArgumentName` and `ArgumentValue` elements.
    pub fn invalid_argument(name: &str, value: &[u8], message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(S3Code::InvalidArgument, message)
            .detail("ArgumentName", name)
            .detail("ArgumentValue", String::from_utf8_lossy(value))
    }

    /// Creates a `NotImplemented` error that names the unsupported feature.
    pub fn not_implemented(feature: impl fmt::Display) -> Self {
        Self::new(S3Code::NotImplemented, format!("{feature} is not implemented by this server"))
    }

    /// Adds an element to the error document.
    pub fn detail(mut self, element: &'static str, text: impl Into<String>) -> Self {
        self.details.push((element, text.into()));
        self
    }

    /// Adds an element to the error document, unless the document already has it.
    pub fn default_detail(self, element: &'static str, text: impl Into<String>) -> Self {
        if self.details.iter().any(|(name, _)| *name == element) { self } else { self.detail(element, text) }
    }

    /// Returns the XML error document. Control characters are replaced with U+FFFD, because XML cannot contain them,
    /// and a client whose parser fails would not see the error code.
    pub fn document(&self, resource: &str, request_id: &str) -> Bytes {
        let printable = |text: &str| text.replace(|c: char| c.is_control() && !matches!(c, '\n' | '\t'), "\u{fffd}");
        crate::xml::plain_document("Error", |error| {
            error.text("Code", self.code.name());
            error.text("Message", &printable(&self.message));
            for (element, text) in &self.details {
                error.text(element, &printable(text));
            }
            error.text("Resource", resource);
            error.text("RequestId", request_id);
        })
    }

    /// Logs the error, including the cause of an internal error, which the client does not see. Call this when the
    /// error is converted to a response.
    pub fn log(&self, request_id: &str) {
        if self.code == S3Code::InternalError {
            let error = self.cause.as_ref().map_or_else(|| self.to_string(), ToString::to_string);
            tracing::error!(request_id, error, "request failed with an internal error");
        } else {
            tracing::debug!(request_id, error = %self, "request rejected");
        }
    }

    /// Adds a header to the error response.
    pub fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }
}

impl fmt::Display for S3Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code.name(), self.message)
    }
}

impl std::error::Error for S3Error {}

impl From<S3Code> for S3Error {
    fn from(code: S3Code) -> Self {
        Self::new(code, default_message(code))
    }
}

impl S3Error {
    /// Converts the error of a conditional write. An ETag can be a generation, so `KeyChanged` means that the
    /// precondition failed.
    pub fn from_conditional_write(error: Error) -> Self {
        let is_precondition_failure = error.code == ErrorCode::KeyChanged;
        let converted = Self::from(error);
        if is_precondition_failure { Self { code: S3Code::PreconditionFailed, ..converted } } else { converted }
    }
}

/// Converts an internal error. For an `InternalError`, the client gets only a generic message, and the details go to
/// the log.
impl From<Error> for S3Error {
    fn from(error: Error) -> Self {
        let code = s3_code(error.code);
        let converted = match code {
            S3Code::InternalError => Self::from(code),
            _ => Self::new(code, error.message.clone()),
        };
        Self { cause: Some(Box::new(error)), ..converted }
    }
}

/// Maps an internal error code to an S3 error code.
fn s3_code(code: ErrorCode) -> S3Code {
    use ErrorCode as E;
    use S3Code as S;
    match code {
        E::Internal => S::InternalError,
        E::InvalidArgument => S::InvalidArgument,
        E::NotSupported => S::NotImplemented,
        E::PermissionDenied => S::AccessDenied,
        // The cluster rejected the gateway's credentials, not the client's.
        E::Unauthenticated => S::InternalError,
        E::DeadlineExceeded => S::ServiceUnavailable,
        E::Overloaded => S::SlowDown,
        E::Unavailable => S::ServiceUnavailable,
        E::NotLeader => S::ServiceUnavailable,
        E::ShardMoved => S::ServiceUnavailable,
        E::SessionExpired => S::ServiceUnavailable,
        E::ShuttingDown => S::ServiceUnavailable,
        E::TooLarge => S::EntityTooLarge,
        // The S3 volume is created together with its first bucket.
        E::VolumeNotFound => S::NoSuchBucket,
        E::VolumeAlreadyExists => S::InternalError,
        E::VolumeNotEmpty => S::InternalError,
        E::InvalidVolumeName => S::InternalError,
        E::BucketNotFound | E::LinkLoop => S::NoSuchBucket,
        E::BucketAlreadyExists => S::BucketAlreadyExists,
        E::BucketNotEmpty => S::BucketNotEmpty,
        E::BucketChanged => S::ServiceUnavailable,
        E::InvalidBucketName => S::InvalidBucketName,
        E::TooManyBuckets => S::TooManyBuckets,
        E::QuotaExceeded | E::NameQuotaExceeded => S::QuotaExceeded,
        E::InvalidTag => S::InvalidTag,
        E::ObjectLocked => S::AccessDenied,
        E::LockNotEnabled => S::InvalidRequest,
        E::InvalidBucketState => S::InvalidBucketState,
        E::KeyNotFound => S::NoSuchKey,
        E::VersionNotFound => S::NoSuchVersion,
        E::KeyAlreadyExists => S::PreconditionFailed,
        E::InvalidKeyName => S::KeyTooLongError,
        // These occur in buckets with the FSO layout, whose keys are paths.
        E::InvalidPath | E::NotAFile | E::NotADirectory => S::InvalidArgument,
        E::DirectoryNotFound | E::DirectoryNotEmpty => S::InternalError,
        // These concern open files and extended attributes, which S3 does not have.
        E::LeaseHeld | E::LeaseEnded | E::AttributeNotFound => S::InternalError,
        E::ContainsSnapshot => S::BucketNotEmpty,
        E::SnapshotNotFound
        | E::SnapshotAlreadyExists
        | E::NotSnapshottable
        | E::TooManySnapshots
        | E::PrefixNotFound => S::InternalError,
        // The object was repeatedly replaced between the lookup and the first byte.
        E::KeyChanged | E::SourceChanged => S::ServiceUnavailable,
        E::PreconditionFailed => S::PreconditionFailed,
        E::MetadataTooLarge => S::MetadataTooLarge,
        E::UploadNotFound => S::NoSuchUpload,
        E::InvalidPart => S::InvalidPart,
        E::InvalidPartOrder => S::InvalidPartOrder,
        E::EntityTooSmall => S::EntityTooSmall,
        E::ChecksumMismatch => S::BadDigest,
        E::SecretNotFound => S::InvalidAccessKeyId,
        // Only the admin tools for identities and policies can cause these.
        E::SecretAlreadyExists
        | E::EntityNotFound
        | E::EntityInUse
        | E::MalformedPolicy
        | E::LimitExceeded
        | E::TenantNotFound
        | E::TenantNotEmpty => S::InternalError,
        E::GrantExpired => S::ServiceUnavailable,
        E::InvalidBlock => S::InternalError,
        E::SafeMode => S::ServiceUnavailable,
        E::InsufficientDatanodes => S::ServiceUnavailable,
        E::ContainerNotFound => S::InternalError,
        E::ContainerNotOpen => S::ServiceUnavailable,
        E::ReplicasUnknown => S::ServiceUnavailable,
        E::StaleEpoch => S::ServiceUnavailable,
        E::BlockNotFound => S::InternalError,
        E::BlockDeleted => S::InternalError,
        E::Corrupt => S::InternalError,
        E::InvalidToken => S::InternalError,
        E::VolumeFailed => S::ServiceUnavailable,
        E::DiskFull => S::ServiceUnavailable,
        E::OutOfOrder => S::InternalError,
    }
}

/// Returns the default message for an error code.
fn default_message(code: S3Code) -> &'static str {
    use S3Code as S;
    match code {
        S::AccessControlListNotSupported => "the bucket does not allow ACLs",
        S::AccessDenied => "Access Denied",
        S::BadDigest => "the specified digest does not match the received data",
        S::BucketAlreadyOwnedByYou => "the bucket already exists and you own it",
        S::BucketAlreadyExists => "the bucket already exists and belongs to another user",
        S::BucketNotEmpty => "the bucket is not empty",
        S::EntityTooLarge => "the upload exceeds the maximum allowed size",
        S::IncompleteBody => "the request body is shorter than its declared length",
        S::InternalError => "an internal error occurred; search the gateway's log for this request ID",
        S::InvalidAccessKeyId => "no such access key",
        S::InvalidBucketAclWithBlockPublicAccessError => {
            "a bucket cannot have a public ACL while public access is blocked"
        }
        S::InvalidBucketAclWithObjectOwnership => {
            "a bucket cannot have an ACL with BucketOwnerEnforced; choose another object ownership setting"
        }
        S::InvalidDigest => "Content-MD5 must be 16 bytes encoded in base64",
        S::InvalidRange => "the range cannot be satisfied",
        S::KeyTooLongError => "the key exceeds the maximum length of 1,024 bytes",
        S::MalformedXML => "the XML is not well-formed or does not match this operation's schema",
        S::MissingContentLength => "the Content-Length header is required",
        S::NoSuchBucket => "no such bucket",
        S::NoSuchBucketPolicy => "the bucket has no policy",
        S::NoSuchCORSConfiguration => "the bucket has no CORS configuration",
        S::NoSuchKey => "no such key",
        S::NoSuchLifecycleConfiguration => "the bucket has no lifecycle configuration",
        S::NoSuchObjectLockConfiguration => "the object has no such lock setting",
        S::NoSuchPublicAccessBlockConfiguration => "the bucket has no public access block",
        S::NoSuchTagSet => "the bucket has no tags",
        S::NoSuchUpload => "no such upload: it may have been completed or aborted",
        S::NoSuchWebsiteConfiguration => "the bucket has no website configuration",
        S::ObjectLockConfigurationNotFoundError => "the bucket does not have object lock enabled",
        S::OwnershipControlsNotFoundError => "the bucket has no ownership controls",
        S::ReplicationConfigurationNotFoundError => "the bucket has no replication configuration",
        S::ServerSideEncryptionConfigurationNotFoundError => "the bucket has no default encryption",
        S::PreconditionFailed => "at least one of the request's preconditions failed",
        S::SignatureDoesNotMatch => "the request signature does not match; check your secret key and signing method",
        S::SlowDown => "the server is busy; try again later",
        S::XAmzContentSHA256Mismatch => "x-amz-content-sha256 does not match the hash of the received data",
        other => other.name(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_every_internal_code_and_hides_internal_messages() {
        for code in ErrorCode::ALL {
            let error = S3Error::from(Error::new(*code, "what happened"));
            assert!(error.code.status().as_u16() >= 400, "{code:?}");
            let is_exposed = error.message == "what happened";
            assert_eq!(
                is_exposed,
                error.code != S3Code::InternalError,
                "{code:?}: only internal errors should hide their message"
            );
        }
    }

    #[test]
    fn every_code_has_an_error_status_and_a_message() {
        for code in S3Code::ALL {
            assert!(code.status().is_client_error() || code.status().is_server_error(), "{code:?}");
            assert!(!S3Error::from(*code).message.is_empty());
        }
    }
}
