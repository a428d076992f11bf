//! The table of keys and directories. A key's row is the authoritative record of its length, blocks and checksums.
//!
//! `key`: bucket id ‖ key name → [`KeyRow`].
//!
//! Rows are in listing order. The row of a small file takes about 50 bytes, because defaults are omitted: a single
//! block has the key's length, the owner defaults to the bucket's, and common content types are stored as numbers.

use std::collections::HashMap;

use bytes::Bytes;
use ozone_common::id::{BlockId, BucketId, DirectoryId};
use ozone_common::name::POSIX_ACL;
use ozone_common::replication::Replication;
use ozone_kvstore::{Read, Result, Table};
use ozone_proto::common::v1 as common;
use ozone_proto::lifecycle::STORAGE_CLASS_HEADER;
use ozone_proto::om::v1 as om;

use super::acl::AclRow;
use super::deletion::DeletionRow;
use super::upload::UploadId;

/// The table of keys and directories.
pub const TABLE: Table = Table("key");

/// A key or directory. Tags 1–29, 32–35 and 40–62 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct KeyRow {
    /// Sequence number of the command that created the key's data.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// Modification time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub modified_ms: u64,
    /// Stored length in bytes, including encryption overhead. See [`KeyRow::object_length`].
    #[prost(uint64, tag = "3")]
    pub length: u64,
    /// The 16-byte MD5 in the ETag. Empty for keys that were not written over S3.
    #[prost(bytes = "bytes", tag = "4")]
    pub etag_md5: Bytes,
    /// The part count in the ETag's suffix `-N`; 0 = no suffix.
    #[prost(uint32, tag = "5")]
    pub etag_parts: u32,
    /// The key's blocks in order, after those of its parts. Empty if the key has no data, or it is inline or in parts.
    #[prost(message, repeated, tag = "6")]
    pub slices: Vec<Slice>,
    /// The content type as a 1-based index into [`CONTENT_TYPES`]; 0 = absent, or stored in `meta`.
    #[prost(uint32, tag = "7")]
    pub content_type: u32,
    /// Headers, user metadata and other optional metadata.
    #[prost(message, optional, tag = "8")]
    pub meta: Option<MetaRow>,
    /// The object's S3 checksum, with the algorithm that the client chose.
    #[prost(message, optional, tag = "9")]
    pub checksum: Option<ChecksumRow>,
    /// For an inline value, the number of replicas that it was counted as when written; 0 = the data is not inline.
    #[prost(uint32, tag = "10")]
    pub inline_replicas: u32,
    /// The 16-byte id of the upload whose part rows hold the data that precedes `slices`. Empty if there is none.
    #[prost(bytes = "bytes", tag = "11")]
    pub upload: Bytes,
    /// The user that owns the key. Empty means the bucket's owner.
    #[prost(string, tag = "12")]
    pub owner: String,
    /// The number of the key's `Replication`; 0 = THREE.
    #[prost(uint32, tag = "13")]
    pub replication: u32,
    /// The directory's id if this row is a directory; 0 = a regular key.
    #[prost(uint64, tag = "14")]
    pub directory: u64,
    /// Whether the directory was created only as the parent of a key, and not explicitly.
    #[prost(bool, tag = "15")]
    pub implicit: bool,
    /// Sequence number of the command that renamed the key or changed its metadata while a snapshot showed the previous
    /// row; 0 = same as `generation`.
    #[prost(uint64, tag = "16")]
    pub since: u64,
    /// Whether the key was written while versioning was enabled. Otherwise its version id is `null`.
    #[prost(bool, tag = "17")]
    pub versioned: bool,
    /// Generation of the key's `null` version, if that is a noncurrent version.
    #[prost(uint64, tag = "18")]
    pub null_version: u64,
    /// The native ACL, without the owner's implicit entry.
    #[prost(message, repeated, tag = "19")]
    pub acl: Vec<AclRow>,
    /// Filesystem attributes, which S3 does not use.
    #[prost(message, optional, tag = "20")]
    pub attributes: Option<AttributesRow>,
    /// The lease of the writer that has the file open; 0 = not open.
    #[prost(uint64, tag = "21")]
    pub lease: u64,
    /// Sequence number of the last command that appended to the key; 0 = none.
    #[prost(uint64, tag = "22")]
    pub appended: u64,
    /// One more than the number of leading slices that may be visible in snapshots; 0 = not recorded.
    #[prost(uint32, tag = "23")]
    pub snapshot_slice_bound: u32,
    /// Id of the call that renamed the key to this name, if the call may be retried in another session; otherwise 0.
    #[prost(fixed64, tag = "24")]
    pub renamed_by: u64,
    /// The lease of the last writer that opened the file, retained after the close; 0 = the key was written in one
    /// commit.
    #[prost(uint64, tag = "25")]
    pub last_lease: u64,
    /// Id of the last concat that appended to the file; 0 = none, or the file was truncated since.
    #[prost(fixed64, tag = "26")]
    pub last_concat: u64,
    /// CRC32C of the inline value. Absent if the bytes are not inline, and in rows written before it was stored.
    #[prost(fixed32, optional, tag = "27")]
    pub inline_crc32c: Option<u32>,
    /// A skip pointer: no row between this row and the given name is visible in a snapshot that predates this row.
    /// Empty = the end of the bucket. See `core::snapshots::skip_pointer`.
    #[prost(bytes = "bytes", optional, tag = "28")]
    pub skip_to: Option<Bytes>,
    /// The day of the row's entry in the [expiry index](super::expiry); 0 = none.
    #[prost(uint32, tag = "29")]
    pub expiry_day: u32,
    /// The version ID, if it was assigned before the commit instead of being the generation.
    #[prost(message, optional, tag = "32")]
    pub assigned_id: Option<super::version::AssignedId>,
    /// A file's inode id, if its data was replaced since it was created; 0 = same as `generation`.
    #[prost(uint64, tag = "40")]
    pub inode: u64,
    /// For a directory in the table `past`, the `entries_changed_ms` of its usage row at that time.
    #[prost(uint64, tag = "41")]
    pub entries_changed_ms: u64,
    /// Number of slices that appends have moved from this row to part rows. See `core::files::spill`.
    #[prost(uint32, tag = "42")]
    pub spilled_slices: u32,
    /// Whether the key is erasure-coded, but has large blocks that were written as replicas during an outage.
    #[prost(bool, tag = "43")]
    pub has_fallback: bool,
    /// For a directory in the table `past`, the number of its entries at that time, if that was known.
    #[prost(uint64, optional, tag = "44")]
    pub child_count: Option<u64>,
    /// The number of the `Replication` to which the key has yet to be converted; 0 = none. See `core::files::storage`.
    #[prost(uint32, tag = "45")]
    pub target_replication: u32,
    /// If the version was copied from another store, its ID there, which is also its ID here.
    #[prost(string, tag = "46")]
    pub foreign_id: String,
    /// Sequence number of the last command that moved the current key's data to new blocks; 0 = none, or not recorded.
    #[prost(uint64, tag = "47")]
    pub rewritten: u64,
    /// Whether site replication wrote the version.
    #[prost(bool, tag = "48")]
    pub is_replica: bool,
    /// If a mirror's round wrote the file, the identity of its data in the source. An interrupted round resumes by it.
    #[prost(fixed64, tag = "49")]
    pub mirrored: u64,
    /// If a client has set `modified_ms` back, the time that the key had before; otherwise 0.
    #[prost(uint64, tag = "50")]
    pub backdated_from_ms: u64,
    /// If a replica write has asserted `modified_ms`, the time of that write; otherwise 0.
    #[prost(uint64, tag = "51")]
    pub copied_ms: u64,
    /// If the other site has erased the version, the time at which this copy was hidden; otherwise 0. See
    /// `core::versions::hidden`.
    #[prost(uint64, tag = "52")]
    pub hidden_ms: u64,
    /// Whether the retention of another site's version is this bucket's default, and not the original's.
    #[prost(bool, tag = "53")]
    pub has_default_retention: bool,
    /// When a client of either site last set the version's owner or an ACL; 0 = never, or not recorded. See
    /// `core::site::access`.
    #[prost(uint64, tag = "54")]
    pub access_changed_ms: u64,
    /// Whether the original of another site's version is an import's unchanged copy.
    #[prost(bool, tag = "55")]
    pub has_imported_original: bool,
    /// The epoch of the primary that made the change of `access_changed_ms`.
    #[prost(uint64, tag = "56")]
    pub access_changed_epoch: u64,
    /// If a restore wrote the row, the [`KeyRow::etag_generation`] of its source; otherwise 0, as after an append.
    #[prost(uint64, tag = "57")]
    pub restored_from: u64,
    /// Sequence number of the last command in which a user rewrote the data, which the OM cannot verify; 0 = none, or
    /// not recorded.
    #[prost(uint64, tag = "58")]
    pub replaced_by_user: u64,
    /// Whether such a rewrite came directly from the client of a user who is no admin. Since layout version 5.
    #[prost(bool, tag = "35")]
    pub has_unverified_data: bool,
    /// If a replica write created the version, the CRC-32C of its key, by which a rename shows, also of a directory above.
    #[prost(fixed32, optional, tag = "60")]
    pub copied_key_crc32c: Option<u32>,
    /// If the entry was moved to a trash, the record of that move.
    #[prost(message, optional, boxed, tag = "61")]
    pub deletion: Option<Box<DeletionRow>>,
    /// For a directory in the table `past`, its properties at that time. Absent before layout version 5.
    #[prost(message, optional, boxed, tag = "62")]
    pub properties: Option<Box<super::past::PropertiesRow>>,
    /// In a versioned bucket, the start of the version's last [period](super::period); 0 = before the history began.
    #[prost(uint64, tag = "33")]
    pub current_from_ms: u64,
    /// For a noncurrent version, the end of that period; 0 = the row has none.
    #[prost(uint64, tag = "34")]
    pub current_until_ms: u64,
}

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
    fn to_wire(&self, full: bool) -> om::Attributes {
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

/// The byte range of one block that is part of a key, with the block's epoch and checksum. Tags 1–8 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct Slice {
    /// The block's id.
    #[prost(uint64, tag = "1")]
    pub block: u64,
    /// The epoch in which the block was finished or sealed.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    /// The block's final length in bytes; 0 = the row's length, if this is the row's only slice.
    #[prost(uint64, tag = "3")]
    pub sealed_length: u64,
    /// CRC32C of the whole block.
    #[prost(fixed32, tag = "4")]
    pub crc32c: u32,
    /// Offset in the block of the first byte that belongs to the key.
    #[prost(uint64, tag = "5")]
    pub offset: u64,
    /// Number of bytes at the end of the block that do not belong to the key.
    #[prost(uint64, tag = "6")]
    pub hidden_length: u64,
    /// Sequence number of the command that committed the block, or of a grant if the file had a write stream; 0 = not
    /// before the key's generation, or unknown for a part. It decides which [pins](super::pinned) hold the block.
    #[prost(uint64, tag = "7")]
    pub committed: u64,
    /// Sequence number of the command in which a copy shared the block; 0 = none. Since layout version 5.
    #[prost(uint64, tag = "8")]
    pub lineage: u64,
}

impl Slice {
    /// Returns the slice of a whole block, with its length.
    pub fn of(block: &common::Block) -> Self {
        let common::Block { id, epoch, length, crc32c } = *block;
        Self { block: id, epoch, sealed_length: length, crc32c, ..Self::default() }
    }

    /// Returns the block's length, given that of the row or part that has the slice.
    pub const fn length_in(&self, row_length: u64) -> u64 {
        if self.sealed_length == 0 { row_length } else { self.sealed_length }
    }
}

/// The retention and legal hold of a version. Tags 1–3 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct LockRow {
    /// The retention mode: 0 = none, 1 = GOVERNANCE, 2 = COMPLIANCE.
    #[prost(uint32, tag = "1")]
    pub mode: u32,
    /// End of the retention period, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub until_ms: u64,
    /// Whether a legal hold prevents deletion until the hold is removed. `None` = never set.
    #[prost(bool, optional, tag = "3")]
    pub legal_hold: Option<bool>,
}

/// The optional metadata of an object or upload. Tags 1–8 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct MetaRow {
    /// Standard HTTP headers, sorted by name.
    #[prost(message, repeated, tag = "1")]
    pub headers: Vec<Pair>,
    /// User metadata, sorted by name.
    #[prost(message, repeated, tag = "2")]
    pub user: Vec<Pair>,
    /// Tags, sorted by name.
    #[prost(message, repeated, tag = "3")]
    pub tags: Vec<Pair>,
    /// The encryption parameters, or `None` if the data is not encrypted.
    #[prost(message, optional, tag = "4")]
    pub encryption: Option<EncryptionRow>,
    /// The S3 ACL, in the same format as a bucket's ACL setting.
    #[prost(message, optional, tag = "5")]
    pub s3_acl: Option<om::S3Acl>,
    /// For an upload, whether the bucket's owner will own the completed object.
    #[prost(bool, tag = "6")]
    pub owned_by_bucket_owner: bool,
    /// The object lock.
    #[prost(message, optional, tag = "7")]
    pub lock: Option<LockRow>,
    /// Sequence number of the command in which the writer or the storage class chose the object's replication; 0 = the
    /// object has a replication of its bucket, or predates the [work table](super::work).
    #[prost(uint64, tag = "8")]
    pub replication_chosen: u64,
}

impl MetaRow {
    /// Returns the metadata as a row stores it, which is not at all if it has only defaults.
    pub fn unless_empty(self) -> Option<Self> {
        (self != Self::default()).then_some(self)
    }

    /// Returns the object's storage class, unless it is `STANDARD`.
    pub fn storage_class(&self) -> Option<&str> {
        self.headers.iter().find(|header| header.name == STORAGE_CLASS_HEADER).map(|header| &*header.value)
    }
}

/// An object's server-side encryption parameters. Tags 1–10 in use, the first eight as on the wire.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct EncryptionRow {
    /// The holder of the key that wraps the data key: 1 = the cluster (SSE-S3), 2 = a KMS (SSE-KMS), 3 = the client
    /// (SSE-C).
    #[prost(uint32, tag = "1")]
    pub kind: u32,
    /// The name of the wrapping key in the KMS.
    #[prost(string, tag = "2")]
    pub key: String,
    /// The wrapped data key.
    #[prost(bytes = "bytes", tag = "3")]
    pub wrapped: Bytes,
    /// The KMS encryption context.
    #[prost(string, tag = "4")]
    pub context: String,
    /// The salt of an object that has one segment. Empty if it has several, or has parts with their own salts.
    #[prost(bytes = "bytes", tag = "5")]
    pub salt: Bytes,
    /// Number of stored bytes that encryption added.
    #[prost(uint64, tag = "6")]
    pub overhead: u64,
    /// Whether an S3 Bucket Key was requested.
    #[prost(bool, tag = "7")]
    pub bucket_key: bool,
    /// For SSE-S3, the ID of the cluster's key that wraps the data key.
    #[prost(uint32, tag = "8")]
    pub master_key_id: u32,
    /// The object's segments in order, if it has several and is not a multipart object.
    #[prost(message, repeated, tag = "9")]
    pub segments: Vec<SegmentRow>,
    /// Whether the data was encrypted in the background, and so had other stored bytes under the same generation.
    #[prost(bool, tag = "10")]
    pub is_added: bool,
}

/// A range of an encrypted object that has its own key. Tags 1–2 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct SegmentRow {
    /// Length of the plaintext in bytes.
    #[prost(uint64, tag = "1")]
    pub length: u64,
    /// The salt from which the segment's key is derived.
    #[prost(bytes = "bytes", tag = "2")]
    pub salt: Bytes,
}

/// A header, user metadata entry or tag. Tags 1–2 in use.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, ::prost::Message)]
pub struct Pair {
    /// The entry's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The entry's value.
    #[prost(string, tag = "2")]
    pub value: String,
}

/// An S3 checksum. Tags 1–4 in use, as on the wire.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct ChecksumRow {
    /// The algorithm: 1 = CRC32, 2 = CRC32C, 3 = CRC64NVME, 4 = SHA1, 5 = SHA256.
    #[prost(uint32, tag = "1")]
    pub algorithm: u32,
    /// The checksum's value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// Whether this is a checksum of the parts' checksums, rather than of the data.
    #[prost(bool, tag = "3")]
    pub composite: bool,
    /// The part count in a composite checksum's suffix `-N`.
    #[prost(uint32, tag = "4")]
    pub parts: u32,
}

/// Common content types, which are stored in two bytes. Only append to this list, because rows store the 1-based index.
pub const CONTENT_TYPES: &[&str] = &[
    "application/octet-stream",
    "binary/octet-stream",
    "text/plain",
    "text/html",
    "text/css",
    "text/csv",
    "text/javascript",
    "text/markdown",
    "text/xml",
    "application/json",
    "application/xml",
    "application/pdf",
    "application/zip",
    "application/gzip",
    "application/x-tar",
    "application/javascript",
    "application/x-directory",
    "application/vnd.apache.parquet",
    "application/x-www-form-urlencoded",
    "image/png",
    "image/jpeg",
    "image/gif",
    "image/webp",
    "image/svg+xml",
    "image/tiff",
    "audio/mpeg",
    "video/mp4",
    "text/plain; charset=utf-8",
    "text/html; charset=utf-8",
    "application/json; charset=utf-8",
    "application/x-ndjson",
    "application/wasm",
    "text/x-python",
    "text/rust",
    "application/toml",
    "application/yaml",
];

const CONTENT_TYPE: &str = "content-type";

/// Converts a map to its stored form, which is sorted by name.
pub fn to_pairs(map: HashMap<String, String>) -> Vec<Pair> {
    let mut pairs: Vec<Pair> = map.into_iter().map(|(name, value)| Pair { name, value }).collect();
    pairs.sort_unstable();
    pairs
}

/// Converts stored pairs to a map.
pub fn to_map(pairs: &[Pair]) -> HashMap<String, String> {
    pairs.iter().map(|pair| (pair.name.clone(), pair.value.clone())).collect()
}

/// Converts object metadata to its stored form. Returns the content type's number in [`CONTENT_TYPES`], or 0, and the
/// remaining metadata if there is any.
pub fn pack_meta(meta: om::ObjectMeta) -> (u32, Option<MetaRow>) {
    let mut headers = to_pairs(meta.headers);
    let mut content_type = 0;
    if let Some(header_index) = headers.iter().position(|pair| pair.name == CONTENT_TYPE)
        && let Some(type_index) = CONTENT_TYPES.iter().position(|common| *common == headers[header_index].value)
    {
        content_type = type_index as u32 + 1;
        headers.remove(header_index);
    }
    let lock = meta.lock.map(|lock| LockRow { mode: lock.mode, until_ms: lock.until_ms, legal_hold: lock.held });
    let row = MetaRow {
        headers,
        user: to_pairs(meta.user),
        tags: to_pairs(meta.tags),
        encryption: meta.encryption.map(Into::into),
        s3_acl: meta.acl,
        owned_by_bucket_owner: meta.is_bucket_owners,
        lock,
        replication_chosen: 0,
    };
    (content_type, row.unless_empty())
}

/// Reverses [`pack_meta`]. Unless `full` is set, returns only the headers, as needed for listings.
pub fn unpack_meta(content_type: u32, meta: Option<&MetaRow>, full: bool) -> om::ObjectMeta {
    let mut headers = meta.map_or_else(HashMap::new, |meta| to_map(&meta.headers));
    let common_type = (content_type as usize).checked_sub(1).and_then(|index| CONTENT_TYPES.get(index));
    if let Some(common_type) = common_type {
        headers.insert(CONTENT_TYPE.to_owned(), (*common_type).to_owned());
    }
    let Some(meta) = meta.filter(|_| full) else { return om::ObjectMeta { headers, ..Default::default() } };
    om::ObjectMeta {
        headers,
        user: to_map(&meta.user),
        tags: to_map(&meta.tags),
        acl: meta.s3_acl.clone(),
        is_bucket_owners: meta.owned_by_bucket_owner,
        lock: meta.lock.map(|LockRow { mode, until_ms, legal_hold: held }| om::Lock { mode, until_ms, held }),
        encryption: meta.encryption.clone().map(Into::into),
        ..Default::default()
    }
}

impl From<om::Encryption> for EncryptionRow {
    fn from(wire: om::Encryption) -> Self {
        let om::Encryption { kind, key, wrapped, context, salt, overhead, bucket_key, master_key_id } = wire;
        Self { kind, key, wrapped, context, salt, overhead, bucket_key, master_key_id, ..Self::default() }
    }
}

impl From<EncryptionRow> for om::Encryption {
    fn from(row: EncryptionRow) -> Self {
        let EncryptionRow { kind, key, wrapped, context, salt, overhead, bucket_key, master_key_id, .. } = row;
        Self { kind, key, wrapped, context, salt, overhead, bucket_key, master_key_id }
    }
}

impl From<om::Checksum> for ChecksumRow {
    fn from(sum: om::Checksum) -> Self {
        Self { algorithm: sum.algorithm, value: sum.value, composite: sum.composite, parts: sum.parts }
    }
}

impl From<&ChecksumRow> for om::Checksum {
    fn from(row: &ChecksumRow) -> Self {
        Self { algorithm: row.algorithm, value: row.value.clone(), composite: row.composite, parts: row.parts }
    }
}

/// Converts a writer's blocks to the slices of a row that is `length` bytes long.
pub fn slices(blocks: &[common::Block], length: u64) -> Vec<Slice> {
    compact(blocks.iter().map(Slice::of).collect(), length, 0)
}

/// Omits from slices what follows from their row, which is `length` bytes long and has this `generation`, or 0.
pub fn compact(mut slices: Vec<Slice>, length: u64, generation: u64) -> Vec<Slice> {
    if let [only] = &mut slices[..]
        && only.sealed_length == length
    {
        only.sealed_length = 0;
    }
    slices.iter_mut().filter(|slice| slice.committed == generation).for_each(|slice| slice.committed = 0);
    slices
}

/// Converts the slices of a row that is `length` bytes long to blocks. Returns `None` if a block id is invalid.
pub fn blocks(slices: &[Slice], length: u64) -> Option<Vec<(BlockId, common::Block)>> {
    slices
        .iter()
        .map(|slice| {
            let block = common::Block {
                id: slice.block,
                epoch: slice.epoch,
                length: slice.length_in(length),
                crc32c: slice.crc32c,
            };
            BlockId::new(slice.block).map(|id| (id, block))
        })
        .collect()
}

impl KeyRow {
    /// Returns the sequence number from which the row has existed in its current form.
    pub const fn since(&self) -> u64 {
        if self.since == 0 { self.generation } else { self.since }
    }

    /// Returns the lowest sequence number of a snapshot that may show the row's stored data.
    pub fn data_since(&self) -> u64 {
        self.generation.min(self.since()).max(self.rewritten)
    }

    /// Returns whether the row is a directory, including a bucket's [root](super::bucket::BucketRow::root).
    pub const fn is_directory(&self) -> bool {
        self.is_subdirectory() || self.generation == 0
    }

    /// Returns whether the row is a directory other than a bucket's root.
    pub const fn is_subdirectory(&self) -> bool {
        self.directory != 0
    }

    /// Returns the ID of a subdirectory, or `None` for a file or a bucket's root.
    pub fn directory_id(&self) -> Option<DirectoryId> {
        self.is_subdirectory().then_some(DirectoryId(self.directory))
    }

    /// Returns whether a writer has the file open.
    pub const fn is_open(&self) -> bool {
        self.lease != 0
    }

    /// Returns whether the data is in the table [`value`](super::value). An empty key has none.
    pub const fn is_inline(&self) -> bool {
        self.inline_replicas != 0
    }

    /// Returns whether a replica write copied the version from another store.
    pub const fn is_copy(&self) -> bool {
        !self.foreign_id.is_empty()
    }

    /// Returns whether the version is the copy of one that the other site has erased.
    pub const fn is_hidden(&self) -> bool {
        self.hidden_ms != 0
    }

    /// Returns the time from which lifecycle rules count the version's age. No later request can move it back.
    pub fn age_start_ms(&self) -> u64 {
        self.modified_ms.max(self.backdated_from_ms)
    }

    /// Returns the time at which this version made its predecessor noncurrent, whatever time its writer has asserted.
    pub fn succession_ms(&self) -> u64 {
        self.age_start_ms().max(self.copied_ms)
    }

    /// Returns whether the entry has a mode of its own, rather than the default for its type.
    pub fn has_mode(&self) -> bool {
        self.attributes.as_ref().is_some_and(|attributes| attributes.mode != 0)
    }

    /// Returns the inode id of a stored file or directory.
    pub const fn inode(&self) -> u64 {
        match (self.directory, self.inode) {
            (0, 0) => self.generation,
            (0, inode) => inode,
            (directory, _) => ozone_proto::inode::of_directory(DirectoryId(directory)),
        }
    }

    /// Returns the sequence number of the command that last wrote or appended data. Clients see it as the key's
    /// generation.
    pub fn client_generation(&self) -> u64 {
        self.generation.max(self.appended)
    }

    /// Returns the generation with which the key's data was first written. A restore keeps it.
    pub fn etag_generation(&self) -> u64 {
        if self.restored_from == 0 { self.client_generation() } else { self.restored_from }
    }

    /// Returns whether two files are known to have the same bytes.
    pub fn has_same_data(&self, other: &Self) -> bool {
        (self.etag_generation(), self.replaced_by_user) == (other.etag_generation(), other.replaced_by_user)
    }

    /// Returns the filesystem attributes in wire form. `full` includes the extended attributes.
    pub fn attributes(&self, full: bool) -> Option<om::Attributes> {
        self.attributes.as_ref().map(|row| row.to_wire(full))
    }

    /// Appends slices, which have their lengths.
    pub fn append(&mut self, slices: Vec<Slice>) {
        if let [only] = &mut self.slices[..]
            && only.sealed_length == 0
        {
            only.sealed_length = self.length;
        }
        self.length += slices.iter().map(|slice| slice.sealed_length).sum::<u64>();
        self.slices.extend(compact(slices, self.length, 0));
    }

    /// Returns the total length of the last `count` blocks.
    pub fn last_blocks_length(&self, count: usize) -> Result<u64> {
        Ok(self.blocks()?.iter().rev().take(count).map(|(_, block)| block.length).sum())
    }

    /// Removes the last `count` blocks, shortens the key accordingly, and returns their slices.
    pub fn remove_last_blocks(&mut self, count: usize) -> Result<Vec<Slice>> {
        let removed_length = self.last_blocks_length(count)?;
        if let [only] = &mut self.slices[..]
            && only.sealed_length == 0
        {
            only.sealed_length = self.length;
        }
        self.length -= removed_length;
        Ok(self.slices.split_off(self.slices.len().saturating_sub(count)))
    }

    /// Returns the encryption parameters, if the data is encrypted.
    pub fn encryption(&self) -> Option<&EncryptionRow> {
        self.meta.as_ref()?.encryption.as_ref()
    }

    /// Returns the object's length as clients see it, which excludes the encryption overhead.
    pub fn object_length(&self) -> u64 {
        self.length.saturating_sub(self.encryption().map_or(0, |encryption| encryption.overhead))
    }

    /// Returns the key's blocks, or a corruption error if a block id is invalid.
    pub fn blocks(&self) -> Result<Vec<(BlockId, common::Block)>> {
        blocks(&self.slices, self.length).ok_or_else(|| super::corrupt(TABLE, "block id has no valid container id"))
    }

    /// Returns the ID under which the key's parts are stored, if it has any.
    pub fn upload_id(&self) -> Result<Option<UploadId>> {
        let parse = || {
            UploadId::from_slice(&self.upload).ok_or_else(|| super::corrupt(TABLE, "upload id is not 16 bytes long"))
        };
        (!self.upload.is_empty()).then(parse).transpose()
    }

    /// Returns whether clients see the key's parts. After an append, a key is no longer a multipart object.
    pub fn is_multipart(&self) -> bool {
        !self.upload.is_empty() && self.etag_parts != 0
    }

    /// Returns the number of stored bytes that precede the row's slices: those of its parts, or of its inline value.
    pub fn parts_length(&self) -> Result<u64> {
        let rest =
            self.slices.iter().try_fold(self.length, |rest, slice| rest.checked_sub(slice.length_in(self.length)));
        rest.ok_or_else(|| super::corrupt(TABLE, "block lengths do not add up to the key's length"))
    }

    /// Returns the replication of the key's blocks.
    pub fn replication(&self) -> Replication {
        Replication::from_number(self.replication).unwrap_or_default()
    }

    /// Returns the replication to which the key has yet to be converted.
    pub fn target(&self) -> Option<Replication> {
        (self.target_replication != 0).then(|| replication_of(self.target_replication))
    }

    /// Requests a conversion, or cancels it if the key already has this replication.
    pub fn set_target(&mut self, target: Replication) {
        self.target_replication = if target == self.replication() { 0 } else { target.number() };
    }

    /// Returns the target if it needs a copy now. An inline value waits for an append, unless it has too few replicas.
    pub fn due_target(&self) -> Option<Replication> {
        self.target()
            .filter(|target| self.length != 0 && (self.inline_replicas as usize) < target.small().min_replicas())
    }

    /// Returns the number of bytes that the key occupies after replication.
    pub fn replicated_bytes(&self) -> u64 {
        match self.inline_replicas {
            0 => self.replication().stored(self.length),
            replicas => self.length.saturating_mul(replicas.into()),
        }
    }

    /// Returns the object's metadata in wire form. `full` includes the metadata that listings omit.
    pub fn object_meta(&self, full: bool) -> om::ObjectMeta {
        om::ObjectMeta {
            etag_md5: self.etag_md5.clone(),
            etag_parts: self.etag_parts,
            checksum: self.checksum.as_ref().map(Into::into),
            ..unpack_meta(self.content_type, self.meta.as_ref(), full)
        }
    }
}

/// Returns the number under which rows store a replication.
pub fn replication_number(replication: Replication) -> u32 {
    match replication {
        Replication::THREE => 0,
        other => other.number(),
    }
}

/// Returns the replication for a number stored in a row.
pub fn replication_of(number: u32) -> Replication {
    match number {
        0 => Replication::THREE,
        other => Replication::from_number(other).unwrap_or_default(),
    }
}

/// Returns the row key of a key.
pub fn key(bucket: BucketId, key: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(8 + key.len());
    out.extend_from_slice(&bucket.get().to_be_bytes());
    out.extend_from_slice(key);
    out.into()
}

/// Splits a row key into its bucket id and key name.
pub fn split(row: &[u8]) -> Result<(BucketId, &[u8])> {
    super::split_u64(TABLE, row).map(|(bucket, key)| (BucketId(bucket), key))
}

/// Reads a key's row.
pub fn get(view: &dyn Read, bucket: BucketId, name: &[u8]) -> Result<Option<KeyRow>> {
    super::get(view, TABLE, &key(bucket, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use prost::Message;

    fn small() -> KeyRow {
        KeyRow {
            generation: 1_000_000,
            modified_ms: 1_790_000_000_000,
            length: 4096,
            etag_md5: vec![0xcd; 16].into(),
            slices: vec![Slice { block: 7 << 24 | 10, epoch: 1, crc32c: 0x0102_0304, ..Slice::default() }],
            content_type: 2,
            ..KeyRow::default()
        }
    }

    #[test]
    fn small_file_matches_documented_example_and_size_budget() {
        crate::tables::test_support::check_example(&small(), "key");
        // The row key has 8 bytes of bucket id and a name of 40 bytes. RocksDB adds 8 bytes.
        let total = 8 + 40 + 8 + small().encoded_len();
        assert!(total <= 115, "{total} bytes before compression; the budget is 130 bytes on disk");
    }

    #[test]
    fn single_block_omits_its_length() {
        let block = common::Block { id: 7 << 24 | 10, epoch: 1, length: 4096, crc32c: 9 };
        let two = [block, common::Block { id: 7 << 24 | 11, ..block }];
        assert_eq!(slices(&[block], 4096)[0].sealed_length, 0);
        for (list, length) in [(&two[..1], 4096), (&two[..], 8192)] {
            let decoded: Vec<_> = blocks(&slices(list, length), length).unwrap().into_iter().map(|(_, b)| b).collect();
            assert_eq!(decoded, list);
        }
    }

    #[test]
    fn common_content_types_round_trip_as_numbers() {
        let map = |pairs: &[(&str, &str)]| -> HashMap<String, String> {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        for (headers, user, rest) in [
            (map(&[(CONTENT_TYPE, "text/plain")]), map(&[]), 0),
            (map(&[(CONTENT_TYPE, "text/strange")]), map(&[]), 1),
            (map(&[(CONTENT_TYPE, "image/png"), ("cache-control", "no-cache")]), map(&[("a", "b"), ("c", "")]), 1),
            (map(&[]), map(&[]), 0),
        ] {
            let original = om::ObjectMeta { headers, tags: user.clone(), user, ..Default::default() };
            let (content_type, meta) = pack_meta(original.clone());
            assert_eq!(meta.as_ref().map_or(0, |meta| meta.headers.len()), rest);
            assert_eq!(unpack_meta(content_type, meta.as_ref(), true), original);
            let listed = om::ObjectMeta { headers: original.headers, ..Default::default() };
            assert_eq!(unpack_meta(content_type, meta.as_ref(), false), listed);
        }
        let mut distinct = CONTENT_TYPES.to_vec();
        distinct.sort_unstable();
        distinct.dedup();
        assert_eq!(distinct.len(), CONTENT_TYPES.len());
        assert_eq!(CONTENT_TYPES[2], "text/plain", "rows store these indexes, so they must not change");
    }

    proptest! {
        #[test]
        fn order_is_by_bucket_then_key(a in (0..3u64, proptest::collection::vec(any::<u8>(), 1..5)), b in (0..3u64, proptest::collection::vec(any::<u8>(), 1..5))) {
            let (ka, kb) = (key(BucketId(a.0), &a.1), key(BucketId(b.0), &b.1));
            prop_assert_eq!(ka.cmp(&kb), a.cmp(&b));
            prop_assert_eq!(split(&ka).unwrap(), (BucketId(a.0), a.1.as_slice()));
        }
    }
}
