//! The filesystem attributes of a key or directory.

use bytes::Bytes;
use ozone_common::name::POSIX_ACL;
use ozone_proto::om::v1 as om;

/// The filesystem attributes of a file or directory. Tags 1–10 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct AttributesRow {
    /// The permission bits plus 1; 0 = never set.
    #[prost(uint32, tag = "1")]
    pub mode: u32,
    /// The owning group.
    #[prost(string, tag = "2")]
    pub group: String,
    /// Access time, in milliseconds since the Unix epoch; 0 = never set, and all bits set = the time 0.
    #[prost(uint64, tag = "3")]
    pub accessed_ms: u64,
    /// Extended attributes, sorted by name.
    #[prost(message, repeated, tag = "4")]
    pub extended: Vec<ExtendedRow>,
    /// The block size that the writer requested, in bytes; 0 = not specified.
    #[prost(uint64, tag = "5")]
    pub block_size: u64,
    /// The format of the file's HDFS checksum, as on the wire; absent = the default.
    #[prost(message, optional, tag = "6")]
    pub crc_format: Option<om::CrcFormat>,
    /// The entry's own storage policy.
    #[prost(enumeration = "om::StoragePolicy", tag = "7")]
    pub storage_policy: i32,
    /// The entry's own erasure coding, as the number of a `Replication`; 0 = the bucket's, and absent = inherited.
    #[prost(uint32, optional, tag = "8")]
    pub erasure_coding: Option<u32>,
    /// The number of replicas that was last requested for the file; 0 = none.
    #[prost(uint32, tag = "9")]
    pub replicas: u32,
    /// Whether a `chmod` has given the directory the default mode. Since layout version 5.
    #[prost(bool, tag = "10")]
    pub has_chosen_default_mode: bool,
}

/// An extended attribute. Tags 1–2 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct ExtendedRow {
    /// The name including its namespace, such as `user.color`.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The value, which can be any bytes.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

impl AttributesRow {
    /// Converts the attributes to their wire form. Extended attributes are included only if `full` is set. Otherwise a
    /// POSIX ACL appears by name only, because its entries require read permission on the key.
    pub(super) fn to_wire(&self, full: bool) -> om::Attributes {
        let extended = self.extended.iter().filter(|row| full || row.name == POSIX_ACL);
        let value = |row: &ExtendedRow| if full { row.value.clone() } else { Bytes::new() };
        om::Attributes {
            mode: self.mode.checked_sub(1),
            group: self.group.clone(),
            accessed_ms: self.accessed_ms,
            extended: extended.map(|row| (row.name.clone(), value(row))).collect(),
            block_size: self.block_size,
            unmasked_mode: None,
            base_mode: None,
            crc_format: self.crc_format,
        }
    }
}
