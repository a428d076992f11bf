//! The documents that were downloaded from Apache Ranger, and the names that are bound to its services.
//!
//! - `ranger`: service name → [`ServiceRow`].
//! - `ranger_chunk`: service name ‖ 0 ‖ digest ‖ index as `u32` → a part of the [`Documents`], compressed with DEFLATE.
//! - `ranger_binding`: `/VOLUME` or `/VOLUME/BUCKET` → [`RangerBinding`].
//!
//! Names contain no 0 byte. A version is stored under its own digest before the service's row names it, so a reader
//! never sees a part of one.

use std::ops::Bound;

use bytes::Bytes;
use ozone_kvstore::{Direction, Read, Result, Table};
use ozone_proto::om::v1::RangerBinding;

/// The table of services.
pub const TABLE: Table = Table("ranger");
/// The table of their documents.
pub const CHUNKS: Table = Table("ranger_chunk");
/// The table of bound names.
pub const BINDINGS: Table = Table("ranger_binding");

/// The version of a service that is in force. Tags 1–4 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ServiceRow {
    /// The SHA-256 of the encoded [`Documents`], before compression.
    #[prost(bytes = "bytes", tag = "1")]
    pub digest: Bytes,
    /// Whether the service's type is `hdfs`. Otherwise it is `ozone`.
    #[prost(bool, tag = "2")]
    pub is_hdfs: bool,
    /// When this version came into force, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub updated_ms: u64,
    /// A recent time at which the source still had this version.
    #[prost(uint64, tag = "4")]
    pub checked_ms: u64,
}

/// The JSON documents of a service, as its source has sent them. Tags 1–3 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Documents {
    /// The policies.
    #[prost(bytes = "bytes", tag = "1")]
    pub policies: Bytes,
    /// The roles, if the source has sent them.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub roles: Option<Bytes>,
    /// The tags, if the source has sent them.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub tags: Option<Bytes>,
}

/// Reads the row of a service.
pub fn get(view: &dyn Read, service: &str) -> Result<Option<ServiceRow>> {
    super::get(view, TABLE, service.as_bytes())
}

/// Reads the binding of a name.
pub fn binding(view: &dyn Read, name: &str) -> Result<Option<RangerBinding>> {
    super::get(view, BINDINGS, name.as_bytes())
}

/// Reads the rows of all services, with their names.
pub fn all(view: &dyn Read) -> Result<Vec<(String, ServiceRow)>> {
    let rows = view.scan(TABLE, Bound::Unbounded, Bound::Unbounded, Direction::Forward)?;
    let parse =
        |(name, value): (Bytes, Bytes)| Ok((String::from_utf8_lossy(&name).into(), super::decode(TABLE, value)?));
    rows.map(|entry| parse(entry?)).collect()
}

/// Returns the row key prefix of one version's chunks, or with an empty digest that of all versions.
pub fn chunk_prefix(service: &str, digest: &[u8]) -> Vec<u8> {
    [service.as_bytes(), b"\0", digest].concat()
}

/// Returns the row key of a chunk.
pub fn chunk_key(service: &str, digest: &[u8], index: u32) -> Vec<u8> {
    [&chunk_prefix(service, digest)[..], &index.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_example() {
        let row = ServiceRow { digest: Bytes::from_static(&[0xab; 2]), is_hdfs: true, updated_ms: 1, checked_ms: 2 };
        crate::tables::test_support::check_example(&row, "ranger");
    }
}
