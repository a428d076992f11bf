//! Converts errors of the core and the store to [`Error`], the type that RPC responses carry.

use ozone_common::{Error, ErrorCode, RetryClass};

use crate::core::CoreError;

impl From<CoreError> for Error {
    fn from(core_error: CoreError) -> Self {
        match core_error {
            CoreError::Rejected(error) => error,
            CoreError::Store(error) => store(&error),
        }
    }
}

/// Logs a failed read of the store and converts it to a retryable error, because another member may be able to serve
/// the request.
pub(crate) fn store(error: &ozone_kvstore::Error) -> Error {
    tracing::error!(%error, "failed to read the OM's store");
    let code = match error {
        ozone_kvstore::Error::Corrupt { .. } => ErrorCode::Corrupt,
        _ => ErrorCode::Internal,
    };
    Error::new(code, format!("failed to read the OM's store: {error}")).with_retry(RetryClass::Same)
}
