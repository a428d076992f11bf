//! The errors of the REST specification.

use std::fmt::Display;

/// The result of a catalog operation.
pub type Result<T> = std::result::Result<T, Error>;

/// Determines the status and the `type` of an error response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the specification names and defines them")]
pub enum ErrorKind {
    BadRequest,
    IllegalArgument,
    NotAuthorized,
    Forbidden,
    NotFound,
    NoSuchWarehouse,
    NoSuchNamespace,
    NoSuchTable,
    NoSuchView,
    UnsupportedOperation,
    AlreadyExists,
    NamespaceNotEmpty,
    /// The change certainly did not happen, so the client may delete the files that it wrote.
    CommitFailed,
    UnprocessableEntity,
    TooManyRequests,
    CommitStateUnknown,
    ServiceFailure,
    ServiceUnavailable,
}

impl ErrorKind {
    /// Returns the HTTP status.
    pub const fn status(self) -> u16 {
        match self {
            Self::BadRequest | Self::IllegalArgument => 400,
            Self::NotAuthorized => 401,
            Self::Forbidden => 403,
            Self::NotFound | Self::NoSuchWarehouse | Self::NoSuchNamespace | Self::NoSuchTable | Self::NoSuchView => {
                404
            }
            Self::UnsupportedOperation => 406,
            Self::AlreadyExists | Self::NamespaceNotEmpty | Self::CommitFailed => 409,
            Self::UnprocessableEntity => 422,
            Self::TooManyRequests => 429,
            Self::CommitStateUnknown | Self::ServiceFailure => 500,
            Self::ServiceUnavailable => 503,
        }
    }

    /// Returns an error of this kind.
    pub fn with(self, message: impl Display) -> Error {
        Error { kind: self, message: message.to_string() }
    }
}

/// An error for the client. Iceberg's test suite prescribes how some messages begin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Error {
    /// The class of the error.
    pub kind: ErrorKind,
    /// Its cause.
    pub message: String,
}

impl Error {
    /// Returns the body of the response.
    pub fn to_json(&self) -> String {
        let name = format!("{:?}Exception", self.kind);
        serde_json::json!({ "error": { "message": self.message, "type": name, "code": self.kind.status() } })
            .to_string()
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        invalid(format_args!("invalid document: {error}"))
    }
}

pub(crate) fn invalid(message: impl Display) -> Error {
    ErrorKind::BadRequest.with(message)
}

/// Returns `BadRequest` unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err($crate::error::invalid(format_args!($($message)+)));
        }
    };
}
pub(crate) use ensure;
