//! A range of times, as the rows of keys and buckets store it.

/// The times from `from_ms` up to, but without, `until_ms`. Tags 1–2 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct TimeRange {
    /// The start, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "1")]
    pub from_ms: u64,
    /// The end; all bits set = none yet.
    #[prost(uint64, tag = "2")]
    pub until_ms: u64,
}

impl TimeRange {
    /// Returns whether the range contains a time.
    pub const fn contains(self, time_ms: u64) -> bool {
        self.from_ms <= time_ms && time_ms < self.until_ms
    }
}
