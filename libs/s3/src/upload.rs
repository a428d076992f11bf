//! What an upload stores besides its data, and the settings that the parts of a multipart upload share.

use bytes::Bytes;
use ozone_common::limits::PART_NUMBER_MAX;
use ozone_proto::om::v1 as om;

use crate::checksum::{Algorithm, Checksum};
use crate::etag::ETag;

/// The storage classes that S3 defines.
pub const STORAGE_CLASSES: [&str; 11] = [
    "STANDARD",
    "REDUCED_REDUNDANCY",
    "STANDARD_IA",
    "ONEZONE_IA",
    "INTELLIGENT_TIERING",
    "GLACIER",
    "DEEP_ARCHIVE",
    "OUTPOSTS",
    "GLACIER_IR",
    "SNOW",
    "EXPRESS_ONEZONE",
];

/// The digests that are stored with an object or a part.
#[derive(Clone, Copy, Debug)]
pub struct DataDigests {
    /// The MD5, which is the ETag.
    pub md5: [u8; 16],
    /// The checksum.
    pub checksum: Checksum,
}

impl DataDigests {
    /// Returns the ETag of the data.
    pub const fn etag(&self) -> ETag {
        ETag::Md5 { md5: self.md5, parts: 0 }
    }

    /// Records the digests in the metadata of a new object.
    pub fn describe(&self, meta: &mut om::ObjectMeta) {
        meta.etag_md5 = Bytes::copy_from_slice(&self.md5);
        meta.checksum = Some(self.checksum.to_om());
    }

    /// Adds the digests to the commit of a part.
    pub fn describe_part(&self, part: om::CommitPart) -> om::CommitPart {
        om::CommitPart { md5: Bytes::copy_from_slice(&self.md5), checksum: Some(self.checksum.to_om()), ..part }
    }
}

/// The checksum algorithm and type of a multipart object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChecksumKind {
    /// The algorithm of each part's checksum.
    pub algorithm: Algorithm,
    /// Whether the object's checksum covers the checksums of its parts instead of its data.
    pub composite: bool,
}

impl ChecksumKind {
    /// The checksum that S3 stores if the client requests none.
    pub const DEFAULT: Self = Self { algorithm: Algorithm::DEFAULT, composite: false };

    /// Returns the checksum without a value with which an upload is started.
    pub fn to_om(self) -> om::Checksum {
        om::Checksum { algorithm: self.algorithm as u32, composite: self.composite, ..Default::default() }
    }
}

/// The settings that apply to all parts of an upload.
#[derive(Debug)]
pub struct UploadSettings {
    /// The checksum of the parts and of the object.
    pub kind: ChecksumKind,
    /// The encryption of the parts, if any.
    pub encryption: Option<om::Encryption>,
    /// The replication of the parts, or empty to use the bucket's.
    replication: String,
}

impl UploadSettings {
    /// Returns the request that finds an upload without listing a part.
    pub fn request(bucket: om::BucketAddress, key: Bytes, upload: String) -> om::ListParts {
        om::ListParts { bucket: Some(bucket), key, upload, after_part: PART_NUMBER_MAX, limit: 1 }
    }

    /// Reads the response to [`Self::request`].
    pub fn new(found: om::PartList) -> Self {
        let om::ObjectMeta { checksum, encryption, replication, .. } = found.meta.unwrap_or_default();
        let kind = checksum.and_then(|sum| {
            Algorithm::from_number(sum.algorithm).map(|algorithm| ChecksumKind { algorithm, composite: sum.composite })
        });
        Self { kind: kind.unwrap_or(ChecksumKind::DEFAULT), encryption, replication }
    }

    /// Returns the properties with which a part is written to `bucket`. A part's row cannot hold inline data.
    ///
    /// Fetch `bucket` after the upload, and not from a cache. An upload cannot outlive its bucket, so the part then
    /// gets the durability of the bucket that really contains the upload.
    pub fn bucket_for_parts(&self, bucket: om::BucketInfo) -> om::BucketInfo {
        let replication = if self.replication.is_empty() { bucket.replication } else { self.replication.clone() };
        om::BucketInfo { inline_max: 0, replication, ..bucket }
    }
}

/// Returns the MD5 that a completion lists as the ETag of a part, or `None` if the ETag is not an MD5.
pub fn part_md5(etag: &str) -> Option<Bytes> {
    let ETag::Md5 { md5, parts: 0 } = ETag::parse(etag)? else { return None };
    Some(Bytes::copy_from_slice(&md5))
}
