//! Keeps incoming connections from using up the file descriptors of the process.
//!
//! A role needs descriptors for its log, its tables and its connections to other roles. Without a reserve, clients that
//! only open connections could make those fail.

use std::os::fd::{AsFd, AsRawFd};

use ozone_common::telemetry::RateLimit;
use rustix::process::{Resource, getrlimit};

/// LIMIT: a quarter of the descriptors is reserved, but at most this many.
const RESERVE_MAX: u64 = 1024;

/// Returns whether a newly accepted connection may stay open.
pub(crate) fn admit(connection: &impl AsFd) -> bool {
    let limit = getrlimit(Resource::Nofile).current;
    let Some(limit) = limit.filter(|limit| is_reserved(connection.as_fd().as_raw_fd() as u64, *limit)) else {
        return true;
    };
    metrics::counter!("ozone_rpc_descriptor_refusals_total").increment(1);
    static WARNINGS: RateLimit = RateLimit::every_ms(10_000);
    if let Some(suppressed) = WARNINGS.pass() {
        tracing::warn!(limit, suppressed, "closed a new connection: few file descriptors are left; raise `ulimit -n`");
    }
    false
}

/// The kernel assigns the lowest free number, so all descriptors below a new one are in use.
fn is_reserved(descriptor: u64, limit: u64) -> bool {
    (limit - (limit / 4).min(RESERVE_MAX)..limit).contains(&descriptor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserves_the_highest_descriptors() {
        for (limit, first_reserved) in [(256, 192), (4096, 3072), (1 << 20, (1 << 20) - 1024)] {
            assert!(!is_reserved(first_reserved - 1, limit));
            assert!(is_reserved(first_reserved, limit) && is_reserved(limit - 1, limit));
        }
    }
}
