//! The volume tables.
//!
//! - `volume`: name → [`VolumeRow`].
//! - `volume_usage`: name → [`VolumeUsageRow`].

use bytes::Bytes;
use ozone_kvstore::{Read, Result, Table};

use super::acl::AclRow;

/// The table of volumes.
pub const TABLE: Table = Table("volume");

/// A volume. Tags 1–11 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct VolumeRow {
    /// The user that owns the volume.
    #[prost(string, tag = "1")]
    pub owner: String,
    /// Creation time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub created_ms: u64,
    /// Time of the last change to the volume or its set of buckets, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub modified_ms: u64,
    /// Number of buckets in the volume.
    #[prost(uint64, tag = "4")]
    pub bucket_count: u64,
    /// Maximum number of buckets; 0 = no quota.
    #[prost(uint64, tag = "5")]
    pub quota_buckets: u64,
    /// The native ACL, without the owner's implicit entry.
    #[prost(message, repeated, tag = "6")]
    pub acl: Vec<AclRow>,
    /// Whether the volume holds the S3 buckets of the tenant with the same name.
    #[prost(bool, tag = "7")]
    pub tenant: bool,
    /// The space quota that an admin has set, if the owner has set another one; 0 = none.
    #[prost(uint64, optional, tag = "8")]
    pub admin_quota_bytes: Option<u64>,
    /// The maximum number of buckets that an admin has set, if the owner has set another one; 0 = none.
    #[prost(uint64, optional, tag = "9")]
    pub admin_quota_buckets: Option<u64>,
    /// The user that created the volume. Empty before layout version 3.
    #[prost(string, tag = "10")]
    pub creator: String,
    /// The default snapshot schedule of its buckets.
    #[prost(message, optional, tag = "11")]
    pub snapshot_schedule: Option<ozone_proto::om::v1::SnapshotSchedule>,
}

/// The table of volume usage. Only volumes with a byte quota have a row.
pub const USAGE: Table = Table("volume_usage");

/// The usage and byte quota of a volume. Tags 1–2 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct VolumeUsageRow {
    /// Bytes that the volume's buckets occupy after replication.
    #[prost(uint64, tag = "1")]
    pub used: u64,
    /// Maximum number of bytes after replication.
    #[prost(uint64, tag = "2")]
    pub quota: u64,
}

/// Reads a volume's usage, which is tracked only if the volume has a byte quota.
pub fn usage(view: &dyn Read, name: &str) -> Result<Option<VolumeUsageRow>> {
    super::get(view, USAGE, name.as_bytes())
}

/// Returns the row key of a volume, which is its name.
pub fn key(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

/// Reads a volume's row.
pub fn get(view: &dyn Read, name: &str) -> Result<Option<VolumeRow>> {
    super::get(view, TABLE, name.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_example() {
        let row = VolumeRow {
            owner: "root".into(),
            created_ms: 1000,
            modified_ms: 2000,
            bucket_count: 3,
            ..VolumeRow::default()
        };
        crate::tables::test_support::check_example(&row, "volume");
        let row = VolumeUsageRow { used: 12288, quota: 1 << 20 };
        crate::tables::test_support::check_example(&row, "volume_usage");
    }
}
