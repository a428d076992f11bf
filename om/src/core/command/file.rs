//! Arguments of the filesystem commands: renames, attributes and open files.

use bytes::Bytes;
use ozone_common::id::ClientId;
use ozone_common::name::KeyName;
use ozone_proto::om::v1::CrcFormat;

use super::{Address, Conditions, Data, ObjectMetadata};
use crate::tables::key::SegmentRow;

/// Arguments of [`Command::Rename`](super::Command::Rename).
#[derive(Clone, Debug)]
pub struct Rename {
    /// The bucket that contains both paths.
    pub address: Address,
    /// The source path.
    pub from: KeyName,
    /// The destination path. Its parent directory must exist.
    pub to: KeyName,
    /// Whether to replace a file or empty directory at the destination.
    pub replace: bool,
    /// Whether to treat a directory at `from` as not found.
    pub key_only: bool,
    /// Preconditions on the source, checked when the command executes.
    pub if_from: Conditions,
    /// Preconditions on the destination, checked when the command executes.
    pub if_to: Conditions,
    /// An ID that identifies retries of this rename across RPC sessions, or 0 for none.
    pub call_id: u64,
}

impl Rename {
    /// Creates a rename without preconditions or a call ID.
    pub fn unconditional(address: Address, from: KeyName, to: KeyName, replace: bool) -> Self {
        let (if_from, if_to) = Default::default();
        Self { address, from, to, replace, key_only: false, if_from, if_to, call_id: 0 }
    }
}

/// Arguments of [`Command::SetAttributes`](super::Command::SetAttributes). Fields that are `None` are left unchanged.
#[derive(Clone, Debug)]
pub struct SetAttributes {
    /// The bucket that contains the path.
    pub address: Address,
    /// The path of the key or directory, or `None` for the bucket's root.
    pub path: Option<KeyName>,
    /// The POSIX permission bits.
    pub mode: Option<u32>,
    /// The owning user.
    pub owner: Option<String>,
    /// The owning group.
    pub group: Option<String>,
    /// The modification time, in milliseconds since the Unix epoch.
    pub modified_ms: Option<u64>,
    /// The access time, in milliseconds since the Unix epoch.
    pub accessed_ms: Option<u64>,
    /// Extended attributes to add or replace.
    pub extended: Vec<(String, Bytes)>,
    /// The names of extended attributes to remove.
    pub removed: Vec<String>,
    /// The mode that the entry must have, unless it has never been given one.
    pub expected_mode: Option<u32>,
    /// The values that extended attributes must have, where `None` means that the attribute must not exist.
    pub expected_extended: Vec<(String, Option<Bytes>)>,
    /// Whether the bucket must enforce modes and POSIX ACLs.
    pub requires_enforcement: bool,
}

/// How a file is opened for writing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// Creates a new file, and fails if the path exists.
    Create,
    /// Creates a new file, replacing any existing file.
    Overwrite,
    /// Appends to an existing file.
    Append,
}

/// Arguments of [`Command::OpenFile`](super::Command::OpenFile).
#[derive(Clone, Debug)]
pub struct OpenFile {
    /// The bucket that contains the file.
    pub address: Address,
    /// The file's path.
    pub path: KeyName,
    /// The name of the writer that will hold the lease.
    pub holder: String,
    /// Whether to create, overwrite or append.
    pub mode: OpenMode,
    /// The metadata of a new file, without an ETag.
    pub metadata: ObjectMetadata,
    /// Whether the parent directory of a new file must already exist.
    pub require_parent: bool,
    /// An ID that identifies retries of this call across RPC sessions, or 0 for none.
    pub call_id: u64,
}

/// The bytes after a file's present end, or all of its bytes if a sync replaces them.
#[derive(Clone, Copy, Debug)]
pub struct AddedBytes {
    /// Their number.
    pub length: u64,
    /// Their CRC32C.
    pub crc32c: u32,
}

/// Arguments of [`Command::SyncFile`](super::Command::SyncFile).
#[derive(Clone, Debug)]
pub struct SyncFile {
    /// The client that holds the grants for the blocks.
    pub holder: ClientId,
    /// The bucket that contains the file.
    pub address: Address,
    /// The ID of the file's lease.
    pub lease: u64,
    /// The offset in the file at which the data starts.
    pub offset: u64,
    /// The stored length of the data in bytes.
    pub length: u64,
    /// The segments that the data forms, if it is encrypted.
    pub segments: Vec<SegmentRow>,
    /// The writer's description of the plaintext that it adds to an encrypted file.
    pub added: Option<AddedBytes>,
    /// The blocks or inline value to add.
    pub data: Data,
    /// Whether to close the file and end its lease.
    pub close: bool,
    /// Whether the data replaces the file's entire content.
    pub replace_content: bool,
    /// The number of blocks at the end of the file that the data replaces.
    pub replaced_blocks: usize,
    /// The writer's epoch. The sync is rejected if the file was resumed with a higher epoch. 0 skips this check.
    pub epoch: u64,
    /// The ID of the concat that ends with this close, or 0 for none. A retry with the same ID is rejected.
    pub concat_id: u64,
    /// Whether the modification time advances. By default, it advances if the sync has data.
    pub sets_time: Option<bool>,
    /// The format that an empty file gets with this data.
    pub crc_format: Option<CrcFormat>,
    /// The current number of members in the OM group.
    pub members: u32,
}

impl SyncFile {
    /// Returns the length of the data without the overhead of encryption.
    pub fn object_length(&self) -> u64 {
        self.segments.iter().map(|segment| segment.length).reduce(u64::saturating_add).unwrap_or(self.length)
    }
}
