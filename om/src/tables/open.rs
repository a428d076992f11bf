//! The tables of file leases.
//!
//! - `open`: bucket id ‖ lease → [`OpenRow`].
//! - `lease_holder`: writer name → [`HolderRow`].

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Result, Table};

/// The table of files that are open for writing.
pub const TABLE: Table = Table("open");
/// The table of writers that have open files.
pub const HOLDERS: Table = Table("lease_holder");

/// A file that is open for writing. Tags 1–8 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct OpenRow {
    /// The file's row key in the table `key`, without the bucket id.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// The name of the writer that holds the lease.
    #[prost(string, tag = "2")]
    pub holder: String,
    /// Time at which the file was opened, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub opened_ms: u64,
    /// Id of the call that opened the file, if the call may be retried in another session; otherwise 0.
    #[prost(fixed64, tag = "4")]
    pub call: u64,
    /// The epoch in which the writer last resumed the file. Syncs from earlier epochs are rejected.
    #[prost(uint64, tag = "5")]
    pub epoch: u64,
    /// The only user who may write to the file, if the writer is a user who connected directly.
    #[prost(string, tag = "6")]
    pub user: String,
    /// The user who opened the file, if the bucket has POSIX permissions or took the ownership of the new file.
    #[prost(string, tag = "7")]
    pub opener: String,
    /// The location of the data that the writer's gateway has acknowledged but not yet synced.
    #[prost(message, optional, tag = "8")]
    pub stream: Option<StreamRow>,
}

/// The stored form of a `WriteStream` message, which describes the fields. Tags 1–6 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct StreamRow {
    /// The gateway's data transfer address.
    #[prost(string, tag = "1")]
    pub gateway: String,
    /// The gateway's description of the writer.
    #[prost(bytes = "bytes", tag = "2")]
    pub writer: Bytes,
    /// The uncommitted block that contains the data, or 0.
    #[prost(fixed64, tag = "3")]
    pub block: u64,
    /// The offset in the file at which the block starts.
    #[prost(uint64, tag = "4")]
    pub offset: u64,
    /// The gateway's epoch.
    #[prost(uint64, tag = "5")]
    pub epoch: u64,
    /// The client ID of the gateway's process, or empty if the stream predates layout version 4.
    #[prost(bytes = "bytes", tag = "6")]
    pub process: Bytes,
}

/// A writer that holds file leases. Tags 1–2 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct HolderRow {
    /// Time of the last lease renewal, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "1")]
    pub renewed_ms: u64,
    /// Number of files that the writer has open. The row is deleted when the last file is closed.
    #[prost(uint64, tag = "2")]
    pub files: u64,
}

/// Returns the row key of an open file.
pub fn key(bucket: BucketId, lease: u64) -> Vec<u8> {
    [bucket.get(), lease].map(u64::to_be_bytes).concat()
}

/// Splits a row key into its bucket id and lease.
pub fn split(key: &[u8]) -> Result<(BucketId, u64)> {
    let (bucket, rest) = super::split_u64(TABLE, key)?;
    match super::split_u64(TABLE, rest)? {
        (lease, []) => Ok((BucketId(bucket), lease)),
        _ => Err(super::corrupt(TABLE, "row key is longer than 16 bytes")),
    }
}

/// Reads the row of an open file.
pub fn get(view: &dyn Read, bucket: BucketId, lease: u64) -> Result<Option<OpenRow>> {
    super::get(view, TABLE, &key(bucket, lease))
}

/// Reads the row of a lease holder.
pub fn holder(view: &dyn Read, name: &str) -> Result<Option<HolderRow>> {
    super::get(view, HOLDERS, name.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_examples() {
        let row = OpenRow { name: "cat.jpg".into(), holder: "spark-7".into(), opened_ms: 61_000, ..OpenRow::default() };
        crate::tables::test_support::check_example(&row, "open");
        crate::tables::test_support::check_example(&HolderRow { renewed_ms: 61_000, files: 2 }, "lease_holder");
        assert_eq!(split(&key(BucketId(7), 9)).unwrap(), (BucketId(7), 9));
        assert!(split(&[0; 15]).is_err() && split(&[0; 17]).is_err());
    }
}
