//! The data of a key.

use bytes::Bytes;

use super::{ChecksumRow, Slice};

/// Where a key's bytes are stored, their digests, and the commands that changed them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// Stored length in bytes, including encryption overhead. See [`object_length`](super::KeyRow::object_length).
    pub length: u64,
    /// The key's blocks in order, after those of its parts. Empty if the key has no data, or it is inline or in parts.
    pub slices: Vec<Slice>,
    /// The 16-byte id of the upload whose part rows hold the data that precedes `slices`. Empty if there is none.
    pub upload: Bytes,
    /// Number of slices that appends have moved from this row to part rows. See `core::files::spill`.
    pub spilled_slices: u32,
    /// One more than the number of leading slices that may be visible in snapshots; 0 = not recorded.
    pub snapshot_slice_bound: u32,
    /// For an inline value, the number of replicas that it was counted as when written; 0 = the data is not inline.
    pub inline_replicas: u32,
    /// CRC32C of the inline value. Absent if the bytes are not inline, and in rows written before it was stored.
    pub inline_crc32c: Option<u32>,
    /// The number of the key's `Replication`; 0 = THREE.
    pub replication: u32,
    /// The number of the `Replication` to which the key has yet to be converted; 0 = none. See `core::files::storage`.
    pub target_replication: u32,
    /// Whether the key is erasure-coded, but has large blocks that were written as replicas during an outage.
    pub has_fallback: bool,
    /// The 16-byte MD5 in the ETag. Empty for keys that were not written over S3.
    pub etag_md5: Bytes,
    /// The part count in the ETag's suffix `-N`; 0 = no suffix.
    pub etag_parts: u32,
    /// The object's S3 checksum: its writer's, or else a CRC32C that is costly to derive. See `core::keys::checksum`.
    pub checksum: Option<ChecksumRow>,
    /// Sequence number of the last command that appended to the key; 0 = none.
    pub appended: u64,
    /// Id of the last concat that appended to the file; 0 = none, or the file was truncated since.
    pub last_concat: u64,
    /// If a restore wrote the row, the `etag_generation` of its source; otherwise 0, as after an append.
    pub restored_from: u64,
    /// Sequence number of the last command that moved the current key's data to new blocks; 0 = none, or not recorded.
    pub rewritten: u64,
    /// Sequence number of the last command in which a user rewrote the data, which the OM cannot verify; 0 = none, or
    /// not recorded.
    pub replaced_by_user: u64,
    /// Whether such a rewrite came directly from the client of a user who is no admin. Since layout version 5.
    pub has_unverified_data: bool,
}
