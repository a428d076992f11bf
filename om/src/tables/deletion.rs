//! The part of a key row that records its move to a trash.

use bytes::Bytes;

/// The record of a move to a trash. See `core::directories::original`. Tags 1–4 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct DeletionRow {
    /// The path that the entry had before.
    #[prost(bytes = "bytes", tag = "1")]
    pub path: Bytes,
    /// If the directory has since taken in an entry from another path, the sequence number of the first such move.
    #[prost(uint64, tag = "2")]
    pub mark: u64,
    /// The `mark` of the deleted directory that has taken in this entry, or 0.
    #[prost(uint64, tag = "3")]
    pub parent_mark: u64,
    /// If `mark` is set, the directory that contained the originals of this directory and all its entries.
    #[prost(bytes = "bytes", tag = "4")]
    pub region: Bytes,
}
