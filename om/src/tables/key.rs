//! `key`: bucket id ‖ key → the object: the truth about its bytes.
//!
//! The order is that of listings. A row of a small file is some 50 bytes: defaults are left out (a single block is as long as the key, the
//! key is as its bucket says unless it says otherwise, common content types are numbers).

use std::collections::HashMap;

use bytes::Bytes;
use ozone_common::id::{BlockId, BucketId};
use ozone_common::name::POSIX_ACL;
use ozone_common::replication::Replication;
use ozone_kvstore::{Read, Result, Table};
use ozone_proto::common::v1 as common;
use ozone_proto::om::v1 as om;

use super::acl::AclRow;

/// The table.
pub const TABLE: Table = Table("key");

/// Tags 1–28 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct KeyRow {
    /// Number of the command that made it.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// UTC.
    #[prost(uint64, tag = "2")]
    pub modified_ms: u64,
    /// Bytes, as stored ([`KeyRow::own_length`]).
    #[prost(uint64, tag = "3")]
    pub length: u64,
    /// 16 bytes, or none for keys written without S3.
    #[prost(bytes = "bytes", tag = "4")]
    pub etag_md5: Bytes,
    /// N of the suffix "-N"; 0 = none.
    #[prost(uint32, tag = "5")]
    pub etag_parts: u32,
    /// Its bytes, in order; none where it is empty, inline, or made of parts.
    #[prost(message, repeated, tag = "6")]
    pub slices: Vec<Slice>,
    /// A known content type ([`CONTENT_TYPES`], from 1); 0 = none of them.
    #[prost(uint32, tag = "7")]
    pub content_type: u32,
    /// What else belongs to it.
    #[prost(message, optional, tag = "8")]
    pub meta: Option<MetaRow>,
    /// As the client named it.
    #[prost(message, optional, tag = "9")]
    pub checksum: Option<ChecksumRow>,
    /// Where its bytes are in the table `value`: how many copies counted when it was written; 0 = they are not there.
    #[prost(uint32, tag = "10")]
    pub inline_copies: u32,
    /// The upload whose part rows hold its bytes, 16 bytes; none where it was written whole.
    #[prost(bytes = "bytes", tag = "11")]
    pub upload: Bytes,
    /// User; none = the bucket's owner.
    #[prost(string, tag = "12")]
    pub owner: String,
    /// `Replication`'s number; 0 = THREE.
    #[prost(uint32, tag = "13")]
    pub replication: u32,
    /// Id of the directory that it is; 0 = a key with bytes.
    #[prost(uint64, tag = "14")]
    pub directory: u64,
    /// A directory that nobody asked for: it was needed for a key.
    #[prost(bool, tag = "15")]
    pub implicit: bool,
    /// Number of the command that gave it this name or what else belongs to it, where a snapshot shows it as it was before; 0 = its generation.
    #[prost(uint64, tag = "16")]
    pub since: u64,
    /// It was written while the bucket kept versions, so it has a version id of its own.
    #[prost(bool, tag = "17")]
    pub versioned: bool,
    /// Generation of the version `null`, where an earlier one is that.
    #[prost(uint64, tag = "18")]
    pub null_version: u64,
    /// Who but the owner may do what.
    #[prost(message, repeated, tag = "19")]
    pub acl: Vec<AclRow>,
    /// What only filesystems know.
    #[prost(message, optional, tag = "20")]
    pub attributes: Option<AttributesRow>,
    /// Of the writer that has it open; 0 = nobody.
    #[prost(uint64, tag = "21")]
    pub lease: u64,
    /// Number of the command that appended to it last; 0 = none did.
    #[prost(uint64, tag = "22")]
    pub appended: u64,
    /// How many of its first slices snapshots may show, and 1 more; 0 = it was not noted.
    #[prost(uint32, tag = "23")]
    pub shown: u32,
    /// The call that gave it this name, where that may be repeated in another session; else 0.
    #[prost(fixed64, tag = "24")]
    pub renamed_by: u64,
    /// Of the writer that opened it last, also once it is closed; 0 = it was written whole.
    #[prost(uint64, tag = "25")]
    pub last_lease: u64,
    /// Names the concat that appended to it last; 0 = none did, or it was truncated since.
    #[prost(fixed64, tag = "26")]
    pub last_concat: u64,
    /// CRC32C of the inline value. Absent if the bytes are not inline, and in rows written before it was stored.
    #[prost(fixed32, optional, tag = "27")]
    pub inline_crc32c: Option<u32>,
    /// No row between this one and that name is as old as a snapshot that predates this row. Empty = up to the end of
    /// the bucket. See `core::snapshots::skip_pointer`.
    #[prost(bytes = "bytes", optional, tag = "28")]
    pub skip_to: Option<Bytes>,
}

/// Mode, group, time of access, extended attributes and size of blocks. Tags 1–5 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct AttributesRow {
    /// Permission bits + 1; 0 = never set.
    #[prost(uint32, tag = "1")]
    pub mode: u32,
    /// Group.
    #[prost(string, tag = "2")]
    pub group: String,
    /// UTC.
    #[prost(uint64, tag = "3")]
    pub accessed_ms: u64,
    /// Sorted by name.
    #[prost(message, repeated, tag = "4")]
    pub extended: Vec<ExtendedRow>,
    /// That its writer asked for, bytes; 0 = none did.
    #[prost(uint64, tag = "5")]
    pub block_size: u64,
}

/// An extended attribute. Tags 1–2 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct ExtendedRow {
    /// With its namespace: `user.colour`.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Any bytes.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

impl AttributesRow {
    /// As the wire has them; `whole` = with the extended ones. Otherwise a POSIX ACL is only named: its entries are for those who may read the key.
    fn describe(&self, whole: bool) -> om::Attributes {
        let extended = self.extended.iter().filter(|row| whole || row.name == POSIX_ACL);
        let value = |row: &ExtendedRow| if whole { row.value.clone() } else { Bytes::new() };
        om::Attributes {
            mode: self.mode.checked_sub(1),
            group: self.group.clone(),
            accessed_ms: self.accessed_ms,
            extended: extended.map(|row| (row.name.clone(), value(row))).collect(),
            block_size: self.block_size,
        }
    }
}

/// A stretch of a block that is a stretch of the key, and what is true of that block. Tags 1–6 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct Slice {
    /// Block id.
    #[prost(uint64, tag = "1")]
    pub block: u64,
    /// Under which it was sealed.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    /// Sealed length, bytes; 0 = the length of the row, whose only slice this is.
    #[prost(uint64, tag = "3")]
    pub sealed: u64,
    /// Of all bytes of the block.
    #[prost(fixed32, tag = "4")]
    pub crc32c: u32,
    /// Where the visible bytes start in the block.
    #[prost(uint64, tag = "5")]
    pub offset: u64,
    /// How many bytes at the block's end are not visible.
    #[prost(uint64, tag = "6")]
    pub hidden: u64,
}

/// Until when a version cannot be deleted. Tags 1–3 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct LockRow {
    /// 0 = it is not retained, 1 = GOVERNANCE, 2 = COMPLIANCE.
    #[prost(uint32, tag = "1")]
    pub mode: u32,
    /// UTC.
    #[prost(uint64, tag = "2")]
    pub until_ms: u64,
    /// Legal hold: not before somebody ends that. `None` = never said.
    #[prost(bool, optional, tag = "3")]
    pub held: Option<bool>,
}

/// Headers, user metadata, tags, S3 ACL, lock, and how the bytes are encrypted. Tags 1–7 in use.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct MetaRow {
    /// Sorted by name.
    #[prost(message, repeated, tag = "1")]
    pub headers: Vec<Pair>,
    /// Sorted by name.
    #[prost(message, repeated, tag = "2")]
    pub user: Vec<Pair>,
    /// Sorted by name.
    #[prost(message, repeated, tag = "3")]
    pub tags: Vec<Pair>,
    /// None where they are stored as they are.
    #[prost(message, optional, tag = "4")]
    pub encryption: Option<EncryptionRow>,
    /// Who but the owner may do what over S3, as settings of buckets have it.
    #[prost(message, optional, tag = "5")]
    pub s3_acl: Option<om::S3Acl>,
    /// Of an upload: the object will be the bucket owner's.
    #[prost(bool, tag = "6")]
    pub is_bucket_owners: bool,
    /// Object lock.
    #[prost(message, optional, tag = "7")]
    pub lock: Option<LockRow>,
}

/// Tags 1–6 in use, as on the wire.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct EncryptionRow {
    /// Who has the key that the data key is under: 1 the cluster, 2 a KMS, 3 the client.
    #[prost(uint32, tag = "1")]
    pub kind: u32,
    /// The KMS's name of it.
    #[prost(string, tag = "2")]
    pub key: String,
    /// The data key.
    #[prost(bytes = "bytes", tag = "3")]
    pub wrapped: Bytes,
    /// The KMS's encryption context.
    #[prost(string, tag = "4")]
    pub context: String,
    /// Of the bytes' own key; parts have their own.
    #[prost(bytes = "bytes", tag = "5")]
    pub salt: Bytes,
    /// How many of the row's bytes are not the object's own.
    #[prost(uint64, tag = "6")]
    pub overhead: u64,
}

/// Tags 1–2 in use.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, ::prost::Message)]
pub struct Pair {
    /// Name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Value.
    #[prost(string, tag = "2")]
    pub value: String,
}

/// Tags 1–4 in use, as on the wire.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct ChecksumRow {
    /// 1 CRC32, 2 CRC32C, 3 CRC64NVME, 4 SHA1, 5 SHA256.
    #[prost(uint32, tag = "1")]
    pub algorithm: u32,
    /// Its bytes.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// Of the parts' checksums.
    #[prost(bool, tag = "3")]
    pub composite: bool,
    /// N of the suffix.
    #[prost(uint32, tag = "4")]
    pub parts: u32,
}

/// Content types that take two bytes. Append only: the position, from 1, is stored.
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

/// A map as rows have it.
pub fn pairs(map: HashMap<String, String>) -> Vec<Pair> {
    let mut pairs: Vec<Pair> = map.into_iter().map(|(name, value)| Pair { name, value }).collect();
    pairs.sort_unstable();
    pairs
}

/// A map as the wire has it.
pub fn map(pairs: &[Pair]) -> HashMap<String, String> {
    pairs.iter().map(|pair| (pair.name.clone(), pair.value.clone())).collect()
}

/// Headers, user metadata and tags as rows have them; the content type is taken out where it is a known one.
pub fn pack_meta(meta: om::ObjectMeta) -> (u32, Option<MetaRow>) {
    let mut headers = pairs(meta.headers);
    let mut content_type = 0;
    if let Some(at) = headers.iter().position(|pair| pair.name == CONTENT_TYPE)
        && let Some(known) = CONTENT_TYPES.iter().position(|known| *known == headers[at].value)
    {
        content_type = known as u32 + 1;
        headers.remove(at);
    }
    let lock = meta.lock.map(|lock| LockRow { mode: lock.mode, until_ms: lock.until_ms, held: lock.held });
    let row = MetaRow {
        headers,
        user: pairs(meta.user),
        tags: pairs(meta.tags),
        encryption: meta.encryption.map(Into::into),
        s3_acl: meta.acl,
        is_bucket_owners: meta.is_bucket_owners,
        lock,
    };
    (content_type, (row != MetaRow::default()).then_some(row))
}

/// What [`pack_meta`] took; with headers alone as listings have it.
pub fn unpack_meta(content_type: u32, meta: Option<&MetaRow>, whole: bool) -> om::ObjectMeta {
    let mut headers = meta.map_or_else(HashMap::new, |meta| map(&meta.headers));
    let known = (content_type as usize).checked_sub(1).and_then(|at| CONTENT_TYPES.get(at));
    if let Some(known) = known {
        headers.insert(CONTENT_TYPE.to_owned(), (*known).to_owned());
    }
    let Some(meta) = meta.filter(|_| whole) else { return om::ObjectMeta { headers, ..Default::default() } };
    om::ObjectMeta {
        headers,
        user: map(&meta.user),
        tags: map(&meta.tags),
        acl: meta.s3_acl.clone(),
        is_bucket_owners: meta.is_bucket_owners,
        lock: meta.lock.map(|LockRow { mode, until_ms, held }| om::Lock { mode, until_ms, held }),
        encryption: meta.encryption.clone().map(Into::into),
        ..Default::default()
    }
}

impl From<om::Encryption> for EncryptionRow {
    fn from(wire: om::Encryption) -> Self {
        let om::Encryption { kind, key, wrapped, context, salt, overhead } = wire;
        Self { kind, key, wrapped, context, salt, overhead }
    }
}

impl From<EncryptionRow> for om::Encryption {
    fn from(row: EncryptionRow) -> Self {
        let EncryptionRow { kind, key, wrapped, context, salt, overhead } = row;
        Self { kind, key, wrapped, context, salt, overhead }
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

/// Blocks as a writer names them, as slices of a row of `length` bytes.
pub fn slices(blocks: &[common::Block], length: u64) -> Vec<Slice> {
    let only = blocks.len() == 1;
    blocks
        .iter()
        .map(|block| Slice {
            block: block.id,
            epoch: block.epoch,
            sealed: if only && block.length == length { 0 } else { block.length },
            crc32c: block.crc32c,
            offset: 0,
            hidden: 0,
        })
        .collect()
}

/// Slices of a row of `length` bytes, as blocks; `None` where they name no valid block.
pub fn blocks(slices: &[Slice], length: u64) -> Option<Vec<(BlockId, common::Block)>> {
    slices
        .iter()
        .map(|slice| {
            let block = common::Block {
                id: slice.block,
                epoch: slice.epoch,
                length: if slice.sealed == 0 { length } else { slice.sealed },
                crc32c: slice.crc32c,
            };
            BlockId::new(slice.block).map(|id| (id, block))
        })
        .collect()
}

impl KeyRow {
    /// Number of the command from which on it is there as it is.
    pub const fn since(&self) -> u64 {
        if self.since == 0 { self.generation } else { self.since }
    }

    /// Number of the command that wrote the last of its bytes: its generation to others.
    pub fn written(&self) -> u64 {
        self.generation.max(self.appended)
    }

    /// [`AttributesRow::describe`].
    pub fn attributes(&self, whole: bool) -> Option<om::Attributes> {
        self.attributes.as_ref().map(|row| row.describe(whole))
    }

    /// Adds blocks of `length` bytes together behind those that it has.
    pub fn append(&mut self, blocks: &[common::Block], length: u64) {
        if let [only] = &mut self.slices[..]
            && only.sealed == 0
        {
            only.sealed = self.length;
        }
        self.length += length;
        self.slices.extend(slices(blocks, self.length));
    }

    /// Bytes of its last `count` blocks.
    pub fn last_blocks(&self, count: usize) -> Result<u64> {
        Ok(self.blocks()?.iter().rev().take(count).map(|(_, block)| block.length).sum())
    }

    /// Takes its last `count` blocks away, with their bytes.
    pub fn drop_last(&mut self, count: usize) -> Result<Vec<Slice>> {
        let gone = self.last_blocks(count)?;
        if let [only] = &mut self.slices[..]
            && only.sealed == 0
        {
            only.sealed = self.length;
        }
        self.length -= gone;
        Ok(self.slices.split_off(self.slices.len().saturating_sub(count)))
    }

    /// How its bytes are encrypted.
    pub fn encryption(&self) -> Option<&EncryptionRow> {
        self.meta.as_ref()?.encryption.as_ref()
    }

    /// Bytes of the object itself: what encryption adds is not told to anybody.
    pub fn own_length(&self) -> u64 {
        self.length.saturating_sub(self.encryption().map_or(0, |encryption| encryption.overhead))
    }

    /// Its blocks; an error where the row cannot be ours.
    pub fn blocks(&self) -> Result<Vec<(BlockId, common::Block)>> {
        blocks(&self.slices, self.length).ok_or_else(|| super::corrupt(TABLE, "a block id without container"))
    }

    /// How its blocks are kept.
    pub fn replication(&self) -> Replication {
        Replication::from_number(self.replication).unwrap_or_default()
    }

    /// Bytes that it takes after replication.
    pub fn replicated_bytes(&self) -> u64 {
        match self.inline_copies {
            0 => self.replication().stored(self.length),
            copies => self.length.saturating_mul(copies.into()),
        }
    }

    /// What belongs to the object besides its bytes, in the wire's form.
    pub fn object_meta(&self, with_user: bool) -> om::ObjectMeta {
        om::ObjectMeta {
            etag_md5: self.etag_md5.clone(),
            etag_parts: self.etag_parts,
            checksum: self.checksum.as_ref().map(Into::into),
            ..unpack_meta(self.content_type, self.meta.as_ref(), with_user)
        }
    }
}

/// `Replication` as rows hold it.
pub fn replication_number(replication: Replication) -> u32 {
    match replication {
        Replication::THREE => 0,
        other => other.number(),
    }
}

/// The `Replication` of a row's number.
pub fn replication_of(number: u32) -> Replication {
    match number {
        0 => Replication::THREE,
        other => Replication::from_number(other).unwrap_or_default(),
    }
}

/// The key of an object.
pub fn key(bucket: BucketId, key: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(8 + key.len());
    out.extend_from_slice(&bucket.get().to_be_bytes());
    out.extend_from_slice(key);
    out.into()
}

/// Bucket and key of a row's key.
pub fn split(row: &[u8]) -> Result<(BucketId, &[u8])> {
    super::split_u64(TABLE, row).map(|(bucket, key)| (BucketId(bucket), key))
}

/// The row of an object.
pub fn get(view: &dyn Read, bucket: BucketId, of: &[u8]) -> Result<Option<KeyRow>> {
    super::get(view, TABLE, &key(bucket, of))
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
    fn example_and_size_of_a_small_file() {
        crate::tables::test_support::check_example(&small(), "key");
        // 8 bytes of bucket and 40 of name are the key; 8 more are RocksDB's.
        let whole = 8 + 40 + 8 + small().encoded_len();
        assert!(whole <= 115, "{whole} bytes before compression; 130 on disk are the budget");
    }

    #[test]
    fn a_single_block_is_as_long_as_its_row() {
        let block = common::Block { id: 7 << 24 | 10, epoch: 1, length: 4096, crc32c: 9 };
        let two = [block, common::Block { id: 7 << 24 | 11, ..block }];
        assert_eq!(slices(&[block], 4096)[0].sealed, 0);
        for (list, length) in [(&two[..1], 4096), (&two[..], 8192)] {
            let back: Vec<_> = blocks(&slices(list, length), length).unwrap().into_iter().map(|(_, b)| b).collect();
            assert_eq!(back, list);
        }
    }

    #[test]
    fn known_content_types_are_numbers_and_come_back() {
        let map = |pairs: &[(&str, &str)]| -> HashMap<String, String> {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        for (headers, user, rest) in [
            (map(&[(CONTENT_TYPE, "text/plain")]), map(&[]), 0),
            (map(&[(CONTENT_TYPE, "text/strange")]), map(&[]), 1),
            (map(&[(CONTENT_TYPE, "image/png"), ("cache-control", "no-cache")]), map(&[("a", "b"), ("c", "")]), 1),
            (map(&[]), map(&[]), 0),
        ] {
            let whole = om::ObjectMeta { headers, tags: user.clone(), user, ..Default::default() };
            let (content_type, meta) = pack_meta(whole.clone());
            assert_eq!(meta.as_ref().map_or(0, |meta| meta.headers.len()), rest);
            assert_eq!(unpack_meta(content_type, meta.as_ref(), true), whole);
            let listed = om::ObjectMeta { headers: whole.headers, ..Default::default() };
            assert_eq!(unpack_meta(content_type, meta.as_ref(), false), listed);
        }
        let mut distinct = CONTENT_TYPES.to_vec();
        distinct.sort_unstable();
        distinct.dedup();
        assert_eq!(distinct.len(), CONTENT_TYPES.len());
        assert_eq!(CONTENT_TYPES[2], "text/plain", "positions are stored");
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
