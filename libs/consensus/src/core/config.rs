//! The configuration of one member, including the resource limits of the Raft core.

use std::time::Duration;

use super::id::MemberId;

/// The configuration of one member. [`Config::new`] provides the defaults.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's ID.
    pub id: MemberId,
    /// A follower starts an election after one to two times this duration without contact from a leader. A leader steps
    /// down after this duration without contact from a quorum. Must be the same on all members.
    pub election_timeout: Duration,
    /// The interval between a leader's heartbeats. Must be at most a third of `election_timeout`.
    pub heartbeat_interval: Duration,
    /// LIMIT: Maximum bytes of entries in one append message. A larger entry is sent in a message of its own.
    pub append_bytes_max: usize,
    /// LIMIT: Maximum number of unacknowledged append messages per follower. Must be at least 1.
    pub inflight_appends_max: usize,
    /// LIMIT: Maximum bytes of uncommitted proposals, above which further proposals are rejected. A larger proposal is
    /// accepted if no other is pending. Must be at least 1.
    pub uncommitted_bytes_max: usize,
    /// LIMIT: Maximum bytes of entries cached in memory. Entries that are not yet persisted are always kept. May be 0.
    pub cache_bytes_max: usize,
    /// LIMIT: Maximum number of pending read barriers, above which further barriers are rejected. Must be at least 1.
    pub reads_max: usize,
    /// Whether a leader that holds a lease serves reads without contacting a quorum. Must be the same on all members.
    pub leases: bool,
    /// The seed for randomized election timeouts. Must differ between members and between starts, or two members may
    /// split the vote repeatedly.
    pub seed: u64,
}

/// An invalid [`Config`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The heartbeat interval is zero, or so long that one lost heartbeat could trigger an election.
    #[error(
        "heartbeat interval {heartbeat:?} must be above zero and at most a third of the election timeout {election:?}"
    )]
    Heartbeat {
        /// The configured heartbeat interval.
        heartbeat: Duration,
        /// The configured election timeout.
        election: Duration,
    },
    /// The named limit is zero, which would prevent all progress.
    #[error("`{0}` must be at least 1")]
    Zero(&'static str),
}

impl Config {
    /// Returns the default configuration, which suits members on a local network.
    pub fn new(id: MemberId, seed: u64) -> Self {
        Self {
            id,
            election_timeout: Duration::from_millis(600),
            heartbeat_interval: Duration::from_millis(100),
            append_bytes_max: 1 << 20,
            inflight_appends_max: 64,
            uncommitted_bytes_max: 64 << 20,
            cache_bytes_max: 16 << 20,
            reads_max: 16 << 10,
            leases: true,
            seed,
        }
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// Returns an error that names the invalid setting and its allowed range.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.heartbeat_interval.is_zero() || self.heartbeat_interval * 3 > self.election_timeout {
            return Err(ConfigError::Heartbeat { heartbeat: self.heartbeat_interval, election: self.election_timeout });
        }
        let limits = [
            ("append_bytes_max", self.append_bytes_max),
            ("inflight_appends_max", self.inflight_appends_max),
            ("uncommitted_bytes_max", self.uncommitted_bytes_max),
            ("reads_max", self.reads_max),
        ];
        match limits.iter().find(|(_, limit)| *limit == 0) {
            Some((name, _)) => Err(ConfigError::Zero(name)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validation_names_the_invalid_setting() {
        assert_eq!(Config::new(MemberId(1), 0).validate(), Ok(()));
        let slow = Config { heartbeat_interval: Duration::from_millis(400), ..Config::new(MemberId(1), 0) };
        assert!(slow.validate().unwrap_err().to_string().contains("400ms"));
        let no_reads = Config { reads_max: 0, ..Config::new(MemberId(1), 0) };
        assert_eq!(no_reads.validate(), Err(ConfigError::Zero("reads_max")));
    }
}
