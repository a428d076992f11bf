//! Limits the audit records of peers that fail to authenticate.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::Duration;

use lru::LruCache;
use ozone_common::telemetry::{Outcome, Record, Source, audit_from};
use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::connections::network_of;

/// The period after which all counts start again at 0.
const WINDOW: Duration = Duration::from_secs(60);
// LIMIT: failures per window of one address, for the same subject and in total.
const SAME_FAILURES_MAX: u32 = 10;
const ADDRESS_FAILURES_MAX: u32 = 100;
// LIMIT: audit records of refused peers per window and process.
const RECORDS_MAX: u32 = 1000;
// LIMIT: counts in memory. The least recently used one is dropped.
const COUNTS_MAX: usize = 32_768;

/// The failures in the current window, by address and by a subject such as the reason.
struct Failures {
    /// A key without the hash of a subject has the total of its address.
    counts: LruCache<(Option<IpAddr>, Option<u64>), u32>,
    hasher: RandomState,
    total: u32,
    window_end: Option<Instant>,
}

impl Default for Failures {
    fn default() -> Self {
        Self { counts: LruCache::unbounded(), hasher: RandomState::new(), total: 0, window_end: None }
    }
}

impl Failures {
    /// Returns the time until the window ends, if the address has reached a limit.
    fn blocked_for(&mut self, address: Option<IpAddr>, subject: &[u8], now: Instant) -> Option<Duration> {
        let end = self.start_window(now);
        let counts = self.keys(address, subject).map(|key| self.counts.peek(&key).copied().unwrap_or(0));
        (counts[0] >= SAME_FAILURES_MAX || counts[1] >= ADDRESS_FAILURES_MAX).then(|| end - now)
    }

    /// Counts a failure.
    fn add(&mut self, address: Option<IpAddr>, subject: &[u8], now: Instant) {
        self.start_window(now);
        self.total = self.total.saturating_add(1);
        for key in self.keys(address, subject) {
            *self.counts.get_or_insert_mut(key, || 0) += 1;
            if self.counts.len() > COUNTS_MAX {
                self.counts.pop_lru();
            }
        }
    }

    fn keys(&self, address: Option<IpAddr>, subject: &[u8]) -> [(Option<IpAddr>, Option<u64>); 2] {
        let network = address.map(network_of);
        [(network, Some(self.hasher.hash_one(subject))), (network, None)]
    }

    /// Starts a new window if the last one has ended, and returns the end of the current one.
    fn start_window(&mut self, now: Instant) -> Instant {
        if self.window_end.is_some_and(|end| now >= end) {
            *self = Self::default();
        }
        *self.window_end.get_or_insert(now + WINDOW)
    }
}

/// Decides which refusals are audited.
#[derive(Default)]
struct AuditBudget {
    recorded: Failures,
    omitted: u64,
}

impl AuditBudget {
    /// If the refusal is to be audited, returns the number of refusals that were omitted since the last record.
    fn admit(&mut self, address: Option<IpAddr>, reason: &str, now: Instant) -> Option<u64> {
        if self.recorded.blocked_for(address, reason.as_bytes(), now).is_some() || self.recorded.total >= RECORDS_MAX {
            self.omitted += 1;
            return None;
        }
        self.recorded.add(address, reason.as_bytes(), now);
        Some(std::mem::take(&mut self.omitted))
    }
}

/// Audits a peer that was refused before it had authenticated. The records are limited, because anybody on the network
/// could otherwise push all other records out of the audit files.
pub(crate) fn audit_refusal(record: &Record<'_>, source: Source<'_>) {
    static BUDGET: LazyLock<Mutex<AuditBudget>> = LazyLock::new(Mutex::default);
    let reason = match record.outcome {
        Outcome::Failure(error) => format!("{} {} {}", record.role, record.resource, error.message),
        Outcome::Success | Outcome::AllowedBy(_) => String::new(),
    };
    let Some(omitted) = BUDGET.lock().admit(source.client, &reason, Instant::now()) else { return };
    if omitted > 0 {
        let error = Error::new(ErrorCode::Unauthenticated, format!("{omitted} further refusals were not recorded"));
        let summary = Record { who: "", resource: &"", outcome: Outcome::Failure(&error), request_id: "", ..*record };
        audit_from(&summary, Source::default());
    }
    audit_from(record, source);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> Option<IpAddr> {
        Some(text.parse().unwrap())
    }

    #[test]
    fn blocks_one_subject_and_then_the_whole_network_until_the_window_ends() {
        let (mut failures, now, host) = (Failures::default(), Instant::now(), ip("2001:db8::1"));
        for _ in 0..SAME_FAILURES_MAX {
            assert_eq!(failures.blocked_for(host, b"alice", now), None);
            failures.add(host, b"alice", now);
        }
        assert_eq!(failures.blocked_for(ip("2001:db8::2"), b"alice", now), Some(WINDOW));
        assert_eq!(failures.blocked_for(ip("2001:db8:1::1"), b"alice", now), None);
        for key in SAME_FAILURES_MAX..ADDRESS_FAILURES_MAX {
            assert_eq!(failures.blocked_for(host, b"bob", now), None);
            failures.add(host, &key.to_be_bytes(), now);
        }
        assert_eq!(failures.blocked_for(host, b"bob", now), Some(WINDOW));
        assert_eq!(failures.blocked_for(host, b"alice", now + WINDOW), None);
        for address in 0..COUNTS_MAX as u32 {
            failures.add(Some(address.to_be_bytes().into()), b"", now + WINDOW);
        }
        assert_eq!(failures.counts.len(), COUNTS_MAX);
    }

    #[test]
    fn limits_audit_records_and_counts_the_others() {
        let (mut budget, now) = (AuditBudget::default(), Instant::now());
        let repeated = (0..50).filter_map(|_| budget.admit(ip("192.0.2.1"), "revoked", now)).count();
        assert_eq!(repeated, SAME_FAILURES_MAX as usize);
        assert_eq!(budget.admit(ip("192.0.2.1"), "expired", now), Some(40));
        let spread = (0..2000_u32).filter_map(|n| budget.admit(Some(n.to_be_bytes().into()), "expired", now)).count();
        assert_eq!(repeated + 1 + spread, RECORDS_MAX as usize);
        assert_eq!(budget.admit(None, "expired", now + WINDOW), Some(2000 - spread as u64));
    }
}
