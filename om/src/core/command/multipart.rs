//! Arguments of the commands for multipart uploads.

use bytes::Bytes;
use ozone_common::id::{ClientId, GrantId};
use ozone_common::name::KeyName;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::CompletedPart;

use super::{Address, Conditions, Facts};
use crate::tables::key::ChecksumRow;
use crate::tables::upload::UploadId;

/// See [`Command::InitiateUpload`](super::Command::InitiateUpload).
#[derive(Clone, Debug)]
pub struct InitiateUpload {
    /// The bucket.
    pub address: Address,
    /// The key to be.
    pub key: KeyName,
    /// Whose.
    pub owner: String,
    /// What else; no etag.
    pub facts: Facts,
    /// So that an upload id cannot be guessed.
    pub random: u64,
}

/// See [`Command::CommitPart`](super::Command::CommitPart).
#[derive(Clone, Debug)]
pub struct CommitPart {
    /// The writer.
    pub holder: ClientId,
    /// The bucket.
    pub address: Address,
    /// The key.
    pub key: KeyName,
    /// The upload.
    pub upload: UploadId,
    /// 1..=10,000.
    pub part: u16,
    /// Bytes.
    pub length: u64,
    /// 16 bytes, or none.
    pub md5: Bytes,
    /// As the client named it.
    pub checksum: Option<ChecksumRow>,
    /// Of an upload that is encrypted.
    pub salt: Bytes,
    /// How many of the bytes are not the object's own.
    pub overhead: u64,
    /// In order.
    pub blocks: Vec<Block>,
    /// Where they come from.
    pub grants: Vec<GrantId>,
}

/// See [`Command::CompleteUpload`](super::Command::CompleteUpload).
#[derive(Clone, Debug)]
pub struct CompleteUpload {
    /// The bucket.
    pub address: Address,
    /// The key.
    pub key: KeyName,
    /// The upload.
    pub upload: UploadId,
    /// In order.
    pub parts: Vec<CompletedPart>,
    /// Of the whole, as the client expects it.
    pub checksum: Option<ChecksumRow>,
    /// 0 = not said.
    pub expected_length: u64,
    /// Judged now.
    pub conditions: Conditions,
}
