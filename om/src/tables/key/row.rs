//! A key's row, and the questions that it answers.

use ozone_common::id::{BlockId, DirectoryId};
use ozone_common::replication::Replication;
use ozone_kvstore::Result;
use ozone_proto::common::v1 as common;
use ozone_proto::om::v1 as om;

use super::{Content, EncryptionRow, Identity, Metadata, Origin, Slice, TABLE, blocks, replication_of, unpack_meta};
use crate::tables;
use crate::tables::upload::UploadId;

/// A key or directory. The groups exist only in memory: `encoding.rs` stores their fields as one flat message.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeyRow {
    /// Which entry and version the row is.
    pub identity: Identity,
    /// The data.
    pub content: Content,
    /// Times, headers, ownership and permissions.
    pub metadata: Metadata,
    /// Where the version came from, if it is a copy from another store.
    pub origin: Origin,
}

impl KeyRow {
    /// Returns the sequence number from which the row has existed in its current form.
    pub const fn since(&self) -> u64 {
        if self.identity.since == 0 { self.identity.generation } else { self.identity.since }
    }

    /// Returns the lowest sequence number of a snapshot that may show the row's stored data.
    pub fn data_since(&self) -> u64 {
        self.identity.generation.min(self.since()).max(self.content.rewritten)
    }

    /// Returns whether the row is a directory, including a bucket's [root](crate::tables::bucket::BucketRow::root).
    pub const fn is_directory(&self) -> bool {
        self.is_subdirectory() || self.identity.generation == 0
    }

    /// Returns whether the row is a directory other than a bucket's root.
    pub const fn is_subdirectory(&self) -> bool {
        self.identity.directory != 0
    }

    /// Returns the ID of a subdirectory, or `None` for a file or a bucket's root.
    pub fn directory_id(&self) -> Option<DirectoryId> {
        self.is_subdirectory().then_some(DirectoryId(self.identity.directory))
    }

    /// Returns whether a writer has the file open.
    pub const fn is_open(&self) -> bool {
        self.identity.lease != 0
    }

    /// Returns whether the data is in the table [`value`](crate::tables::value). An empty key has none.
    pub const fn is_inline(&self) -> bool {
        self.content.inline_replicas != 0
    }

    /// Returns whether a replica write copied the version from another store.
    pub const fn is_copy(&self) -> bool {
        !self.origin.foreign_id.is_empty()
    }

    /// Returns whether the version is the copy of one that the other site has erased.
    pub const fn is_hidden(&self) -> bool {
        self.origin.hidden_ms != 0
    }

    /// Returns the time from which lifecycle rules count the version's age. No later request can move it back.
    pub fn age_start_ms(&self) -> u64 {
        self.metadata.modified_ms.max(self.metadata.backdated_from_ms)
    }

    /// Returns the time at which this version made its predecessor noncurrent, whatever time its writer has asserted.
    pub fn succession_ms(&self) -> u64 {
        self.age_start_ms().max(self.origin.copied_ms)
    }

    /// Returns whether the entry has a mode of its own, rather than the default for its type.
    pub fn has_mode(&self) -> bool {
        self.metadata.attributes.as_ref().is_some_and(|attributes| attributes.mode != 0)
    }

    /// Returns the inode id of a stored file or directory.
    pub const fn inode(&self) -> u64 {
        match (self.identity.directory, self.identity.inode) {
            (0, 0) => self.identity.generation,
            (0, inode) => inode,
            (directory, _) => ozone_proto::inode::of_directory(DirectoryId(directory)),
        }
    }

    /// Returns the sequence number of the command that last wrote or appended data. Clients see it as the key's
    /// generation.
    pub fn client_generation(&self) -> u64 {
        self.identity.generation.max(self.content.appended)
    }

    /// Returns the sequence number of the last command that changed the entry's data, name or metadata.
    pub fn revision(&self) -> u64 {
        self.since().max(self.client_generation())
    }

    /// Returns the generation with which the key's data was first written. A restore keeps it.
    pub fn etag_generation(&self) -> u64 {
        if self.content.restored_from == 0 { self.client_generation() } else { self.content.restored_from }
    }

    /// Returns whether two files are known to have the same bytes.
    pub fn has_same_data(&self, other: &Self) -> bool {
        (self.etag_generation(), self.content.replaced_by_user)
            == (other.etag_generation(), other.content.replaced_by_user)
    }

    /// Returns the filesystem attributes in wire form. `full` includes the extended attributes.
    pub fn attributes(&self, full: bool) -> Option<om::Attributes> {
        self.metadata.attributes.as_ref().map(|row| row.to_wire(full))
    }

    /// Returns the total length of the last `count` blocks.
    pub fn last_blocks_length(&self, count: usize) -> Result<u64> {
        Ok(self.blocks()?.iter().rev().take(count).map(|(_, block)| block.length).sum())
    }

    /// Removes the last `count` blocks, shortens the key accordingly, and returns their slices.
    pub fn remove_last_blocks(&mut self, count: usize) -> Result<Vec<Slice>> {
        let removed_length = self.last_blocks_length(count)?;
        if let [only] = &mut self.content.slices[..]
            && only.sealed_length == 0
        {
            only.sealed_length = self.content.length;
        }
        self.content.length -= removed_length;
        Ok(self.content.slices.split_off(self.content.slices.len().saturating_sub(count)))
    }

    /// Returns the encryption parameters, if the data is encrypted.
    pub fn encryption(&self) -> Option<&EncryptionRow> {
        self.metadata.meta.as_ref()?.encryption.as_ref()
    }

    /// Returns the object's length as clients see it, which excludes the encryption overhead.
    pub fn object_length(&self) -> u64 {
        self.content.length.saturating_sub(self.encryption().map_or(0, |encryption| encryption.overhead))
    }

    /// Returns the key's blocks, or a corruption error if a block id is invalid.
    pub fn blocks(&self) -> Result<Vec<(BlockId, common::Block)>> {
        blocks(&self.content.slices, self.content.length)
            .ok_or_else(|| tables::corrupt(TABLE, "block id has no valid container id"))
    }

    /// Returns the ID under which the key's parts are stored, if it has any.
    pub fn upload_id(&self) -> Result<Option<UploadId>> {
        let parse = || {
            UploadId::from_slice(&self.content.upload)
                .ok_or_else(|| tables::corrupt(TABLE, "upload id is not 16 bytes long"))
        };
        (!self.content.upload.is_empty()).then(parse).transpose()
    }

    /// Returns whether clients see the key's parts. After an append, a key is no longer a multipart object.
    pub fn is_multipart(&self) -> bool {
        !self.content.upload.is_empty() && self.content.etag_parts != 0
    }

    /// Returns the number of stored bytes that precede the row's slices: those of its parts, or of its inline value.
    pub fn parts_length(&self) -> Result<u64> {
        let rest = self
            .content
            .slices
            .iter()
            .try_fold(self.content.length, |rest, slice| rest.checked_sub(slice.length_in(self.content.length)));
        rest.ok_or_else(|| tables::corrupt(TABLE, "block lengths do not add up to the key's length"))
    }

    /// Returns the replication of the key's blocks.
    pub fn replication(&self) -> Replication {
        Replication::from_number(self.content.replication).unwrap_or_default()
    }

    /// Returns the replication to which the key has yet to be converted.
    pub fn target(&self) -> Option<Replication> {
        (self.content.target_replication != 0).then(|| replication_of(self.content.target_replication))
    }

    /// Requests a conversion, or cancels it if the key already has this replication.
    pub fn set_target(&mut self, target: Replication) {
        self.content.target_replication = if target == self.replication() { 0 } else { target.number() };
    }

    /// Returns the target if it needs a copy now. An inline value waits for an append, unless it has too few replicas.
    pub fn due_target(&self) -> Option<Replication> {
        self.target().filter(|target| {
            self.content.length != 0 && (self.content.inline_replicas as usize) < target.small().min_replicas()
        })
    }

    /// Returns the number of bytes that the key occupies after replication.
    pub fn replicated_bytes(&self) -> u64 {
        match self.content.inline_replicas {
            0 => self.replication().stored(self.content.length),
            replicas => self.content.length.saturating_mul(replicas.into()),
        }
    }

    /// Returns the object's metadata in wire form. `full` includes the metadata that listings omit.
    pub fn object_meta(&self, full: bool) -> om::ObjectMeta {
        om::ObjectMeta {
            etag_md5: self.content.etag_md5.clone(),
            etag_parts: self.content.etag_parts,
            checksum: self.content.checksum.as_ref().map(Into::into),
            ..unpack_meta(self.metadata.content_type, self.metadata.meta.as_ref(), full)
        }
    }
}
