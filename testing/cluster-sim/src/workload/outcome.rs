//! Decides what a failed operation means for the models, and whether it was allowed to fail.

use std::fmt::Display;

use ozone_common::{Error, ErrorCode, RetryClass};

use crate::report;

/// Returns whether a request that failed with `error` may have taken effect, or may still do so. Every other error
/// promises that the request has no effect, and the models rely on that promise.
pub fn may_take_effect(error: &Error) -> bool {
    error.retry == RetryClass::Unknown
}

/// Whether operations may fail.
#[derive(Clone, Debug)]
pub struct Failures {
    are_allowed: bool,
}

impl Failures {
    /// Allows the failures that faults can cause if `has_faults` is set, and none otherwise.
    pub fn new(has_faults: bool) -> Self {
        Self { are_allowed: has_faults }
    }

    /// Requires every operation to succeed.
    pub fn forbidden() -> Self {
        Self::new(false)
    }

    /// Returns whether faults may make an operation fail.
    pub fn are_allowed(&self) -> bool {
        self.are_allowed
    }

    /// Reports a violation unless a fault explains the error.
    pub fn check(&self, operation: impl Display, error: &Error) {
        if !self.are_allowed {
            report::violation("availability", format!("{operation} failed in a healthy cluster: {error}"));
        } else if !can_result_from_fault(error.code) {
            report::violation("I10", format!("{operation} failed with an error that no fault explains: {error}"));
        } else {
            tracing::info!(%operation, %error, retry = ?error.retry, "an operation failed");
            report::count("operations failed");
        }
    }
}

fn can_result_from_fault(code: ErrorCode) -> bool {
    use ErrorCode::*;
    code.is_server_fault()
        || matches!(code, NotLeader | ShuttingDown | SessionExpired | GrantExpired | StaleEpoch | KeyChanged)
        || matches!(code, ContainerNotFound | ContainerNotOpen | ReplicasUnknown | BlockNotFound | BlockDeleted)
        // A wrong clock invalidates tokens and handshakes.
        || matches!(code, InvalidToken | Unauthenticated)
        // The maximum size of an inline value depends on the number of OMs.
        || code == TooLarge
}
