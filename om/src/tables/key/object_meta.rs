//! The S3 metadata of an object or upload, and its conversion from and to the wire form.

use std::collections::HashMap;

use bytes::Bytes;
use ozone_proto::lifecycle::STORAGE_CLASS_HEADER;
use ozone_proto::om::v1 as om;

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
    /// object has a replication of its bucket, or predates the [work table](crate::tables::work).
    #[prost(uint64, tag = "8")]
    pub replication_chosen: u64,
}

impl MetaRow {
    /// Returns the metadata as a row stores it, which is not at all if it has only defaults.
    pub fn unless_empty(self) -> Option<Self> {
        (self != Self::default()).then_some(self)
    }

    /// Returns the metadata without the MD5s that rclone and s3cmd store in it, for an object whose bytes change. With
    /// a stale one, they would take a download for corrupt, or a changed object for current.
    pub fn without_client_digests(mut self) -> Option<Self> {
        self.user.retain(|pair| pair.name != "md5chksum");
        for pair in self.user.iter_mut().filter(|pair| pair.name == "s3cmd-attrs") {
            pair.value = pair.value.split('/').filter(|it| !it.starts_with("md5:")).collect::<Vec<_>>().join("/");
        }
        self.unless_empty()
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
