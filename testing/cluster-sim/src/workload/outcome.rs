//! Decides what a failed operation means for the models, and whether it was allowed to fail.

use std::fmt::Display;

use ozone_common::{Error, ErrorCode, RetryClass};

use crate::disk::{DamageLog, DamagePosition};
use crate::report;

/// Returns whether a request that failed with `error` may have taken effect, or may still do so. Every other error
/// promises that the request has no effect, and the models rely on that promise.
pub fn may_take_effect(error: &Error) -> bool {
    error.retry == RetryClass::Unknown
}

/// The errors with which the operations of one task may fail.
///
/// `Internal` and `Corrupt` are allowed only for an operation that overlaps damage to stored data. Damage is active
/// from its fault until the cluster's status shows that the role has recovered. Bit rot can go unnoticed, so it is also
/// active for as long as its file exists. Crashes, partitions, wrong clocks and slow or full disks are not damage.
#[derive(Clone)]
pub struct Failures {
    are_allowed: bool,
    damage_log: DamageLog,
    operation_start: DamagePosition,
}

impl Failures {
    /// Allows the failures that faults can cause if `has_faults` is set, and none otherwise.
    pub fn new(has_faults: bool, damage_log: &DamageLog) -> Self {
        Self { are_allowed: has_faults, damage_log: damage_log.clone(), operation_start: damage_log.position() }
    }

    /// Requires every operation to succeed.
    pub fn forbidden() -> Self {
        Self::new(false, &DamageLog::default())
    }

    /// Returns whether faults may make an operation fail.
    pub fn are_allowed(&self) -> bool {
        self.are_allowed
    }

    /// Begins the task's next operation, whose errors no earlier damage explains.
    pub fn begin_operation(&mut self) {
        self.operation_start = self.damage_log.position();
    }

    /// Reports a violation unless a fault explains the error of the present operation.
    pub fn check(&self, operation: impl Display, error: &Error) {
        if let Some((invariant, reason)) = self.violation(error.code) {
            report::violation(invariant, format!("{operation} failed {reason}: {error}"));
        }
        tracing::info!(%operation, %error, retry = ?error.retry, "an operation failed");
        report::count(&format!("operations failed: {:?}", error.code));
    }

    /// Returns the invariant that an error with `code` breaks, and the reason.
    fn violation(&self, code: ErrorCode) -> Option<(&'static str, &'static str)> {
        let needs_damage = matches!(code, ErrorCode::Internal | ErrorCode::Corrupt);
        if !self.are_allowed {
            Some(("availability", "in a healthy cluster"))
        } else if !can_result_from_fault(code) {
            Some(("I10", "with an error that no fault explains"))
        } else if needs_damage && !self.damage_log.has_damage_since(self.operation_start) {
            Some(("I10", "although no stored data was damaged at the time"))
        } else {
            None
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

#[cfg(test)]
mod tests {
    use super::*;

    const CODES: [ErrorCode; 4] =
        [ErrorCode::Unavailable, ErrorCode::Internal, ErrorCode::Corrupt, ErrorCode::BucketNotFound];

    fn allowed(failures: &Failures) -> Vec<ErrorCode> {
        CODES.into_iter().filter(|code| failures.violation(*code).is_none()).collect()
    }

    #[test]
    fn internal_and_corrupt_need_damage_during_the_operation() {
        let (without_damage, with_damage) = (&CODES[..1], &CODES[..3]);
        let log = DamageLog::default();
        let mut failures = Failures::new(true, &log);
        assert_eq!(allowed(&failures), without_damage, "before any damage");

        drop(log.begin());
        assert_eq!(allowed(&failures), with_damage, "the damage began and ended during the operation");
        failures.begin_operation();
        assert_eq!(allowed(&failures), without_damage, "the damage ended before the operation");

        let (first, second) = (log.begin(), log.begin());
        drop(second);
        failures.begin_operation();
        assert_eq!(allowed(&failures), with_damage, "one of two damages is still active");
        drop(first);
        assert_eq!(allowed(&failures), with_damage, "the damage ended during the operation");
        failures.begin_operation();
        assert_eq!(allowed(&failures), without_damage, "both damages ended before the operation");
    }

    #[test]
    fn a_run_without_faults_allows_no_error() {
        let log = DamageLog::default();
        let _damage = log.begin();
        assert_eq!(allowed(&Failures::new(false, &log)), []);
    }
}
