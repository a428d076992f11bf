//! Arguments of the commands for multipart uploads.

use bytes::Bytes;
use ozone_common::id::{ClientId, GrantId};
use ozone_common::name::KeyName;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::CompletedPart;

use super::{Address, Conditions, ObjectMetadata};
use crate::tables::key::ChecksumRow;
use crate::tables::upload::UploadId;

/// Arguments of [`Command::InitiateUpload`](super::Command::InitiateUpload).
#[derive(Clone, Debug)]
pub struct InitiateUpload {
    /// The bucket to upload to.
    pub address: Address,
    /// The key that the upload will create.
    pub key: KeyName,
    /// The user who will own the key.
    pub owner: String,
    /// The key's metadata, without an ETag.
    pub metadata: ObjectMetadata,
    /// Random bits that make the upload ID unguessable.
    pub random: u64,
}

/// Arguments of [`Command::CommitPart`](super::Command::CommitPart).
#[derive(Clone, Debug)]
pub struct CommitPart {
    /// The client that holds the grants for the blocks.
    pub holder: ClientId,
    /// The bucket that contains the upload.
    pub address: Address,
    /// The key that is being uploaded.
    pub key: KeyName,
    /// The upload that the part belongs to.
    pub upload: UploadId,
    /// The part number, from 1 to 10,000.
    pub part: u16,
    /// The part's stored length in bytes.
    pub length: u64,
    /// The part's 16-byte MD5, or empty if it has none.
    pub md5: Bytes,
    /// The checksum that the client supplied.
    pub checksum: Option<ChecksumRow>,
    /// The salt of the part's encryption key, if the upload is encrypted.
    pub salt: Bytes,
    /// The number of stored bytes that are encryption overhead rather than object data.
    pub overhead: u64,
    /// The blocks, in the order of the part's bytes.
    pub blocks: Vec<Block>,
    /// The grants that contain the blocks.
    pub grants: Vec<GrantId>,
    /// Further blocks, which another object has.
    pub shared: Option<Box<super::SharedBlocks>>,
}

/// Arguments of [`Command::CompleteUpload`](super::Command::CompleteUpload).
#[derive(Clone, Debug)]
pub struct CompleteUpload {
    /// The bucket that contains the upload.
    pub address: Address,
    /// The key to create.
    pub key: KeyName,
    /// The upload to complete.
    pub upload: UploadId,
    /// The parts that make up the object, in order.
    pub parts: Vec<CompletedPart>,
    /// The checksum that the client expects for the whole object.
    pub checksum: Option<ChecksumRow>,
    /// The object length in bytes that the client expects, or 0 if unspecified.
    pub expected_length: u64,
    /// Preconditions, checked when the command executes.
    pub conditions: Conditions,
}
