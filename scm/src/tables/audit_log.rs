//! The audit logs that the roles have had. A log cannot show that it is gone, so a search learns that from these rows.

use prost::Message;

use super::security::NamedRow;

/// The layout version from which the rows are stored.
pub const FIRST_LAYOUT: u32 = 4;
/// The name of the row that stands for all logs without a row. It has only `ended_ms`.
pub const UNKNOWN: &str = "unknown";

/// An audit log. The row's name is its serial in hex.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AuditLog {
    /// The random number that identifies the log.
    #[prost(fixed64, tag = "1")]
    pub serial: u64,
    /// The host on which the log was last written.
    #[prost(string, tag = "2")]
    pub host: String,
    /// The name of its role in activity reports.
    #[prost(string, tag = "3")]
    pub service: String,
    /// When its first process started, in UTC milliseconds.
    #[prost(uint64, tag = "4")]
    pub since_ms: u64,
    /// When the SCM found that no role writes it any more, in UTC milliseconds.
    #[prost(uint64, optional, tag = "5")]
    pub ended_ms: Option<u64>,
    /// Whether the records went to the process log.
    #[prost(bool, tag = "6")]
    pub has_no_file: bool,
}

impl AuditLog {
    /// Returns the row [`UNKNOWN`] of a cluster whose logs are all known after this time.
    pub fn unknown_until(ms: u64) -> Self {
        Self { ended_ms: Some(ms), ..Self::default() }
    }
}

impl NamedRow for AuditLog {
    const PREFIX: &'static str = "audit_log/";
}
