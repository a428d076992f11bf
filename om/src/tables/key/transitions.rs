//! The ways in which a key's data changes, and the fields that each keeps.
//!
//! A transition names every field of a group that it changes, in a literal or a pattern without `..`. A new field
//! therefore does not compile until each transition has decided about it.

use bytes::Bytes;

use super::{ChecksumRow, Content, Identity, KeyRow, MetaRow, Metadata, Origin, Slice, compact};

/// The new blocks of a rewrite.
pub struct Placement {
    /// The stored length, which changes only if the rewrite encrypts.
    pub length: u64,
    /// The blocks, unless they are in parts.
    pub slices: Vec<Slice>,
    /// The upload ID of the parts, if there are any.
    pub upload: Bytes,
    /// Whether there is a fallback block.
    pub has_fallback: bool,
}

impl Content {
    /// Appends slices with their total length, in the command `sequence`. `whole` is the checksum of the result.
    pub fn append(
        &mut self,
        (added, added_length): (Vec<Slice>, u64),
        adds_fallback: bool,
        whole: Option<ChecksumRow>,
        sequence: u64,
    ) {
        #[rustfmt::skip]
        let Self {
            length, slices, has_fallback, etag_md5, etag_parts, checksum, appended, restored_from,
            // The earlier bytes stay where they are, and keep their history.
            upload: _, spilled_slices: _, snapshot_slice_bound: _, replication: _, target_replication: _,
            last_concat: _, rewritten: _, replaced_by_user: _, has_unverified_data: _,
            // An inline value grows through `KeyRow::with_new_data`.
            inline_replicas: _, inline_crc32c: _,
        } = self;
        if let [only] = &mut slices[..] {
            only.sealed_length = only.length_in(*length);
        }
        *length += added_length;
        slices.extend(compact(added, *length, 0));
        *has_fallback |= adds_fallback;
        *etag_md5 = Bytes::new();
        *etag_parts = 0;
        *checksum = whole;
        *appended = sequence;
        *restored_from = 0;
    }

    /// Returns the same bytes in other blocks. The caller records a new replication, and who made the copy.
    fn moved(&self, Placement { length, slices, upload, has_fallback }: Placement) -> Self {
        Self {
            length,
            slices,
            upload,
            has_fallback,
            spilled_slices: 0,
            snapshot_slice_bound: 0,
            inline_replicas: 0,
            inline_crc32c: None,
            replication: self.replication,
            target_replication: self.target_replication,
            etag_md5: self.etag_md5.clone(),
            etag_parts: self.etag_parts,
            checksum: self.checksum.clone(),
            appended: self.appended,
            last_concat: self.last_concat,
            restored_from: self.restored_from,
            rewritten: self.rewritten,
            replaced_by_user: self.replaced_by_user,
            has_unverified_data: self.has_unverified_data,
        }
    }

    /// Takes the ETag and the checksum of `original`, which has the same bytes in another site.
    pub fn adopt_digests(&mut self, original: Self) {
        #[rustfmt::skip]
        let Self {
            etag_md5, etag_parts, checksum,
            // Each site has its own storage and its own commands.
            length: _, slices: _, upload: _, spilled_slices: _, snapshot_slice_bound: _, inline_replicas: _,
            inline_crc32c: _, replication: _, target_replication: _, has_fallback: _, appended: _, last_concat: _,
            restored_from: _, rewritten: _, replaced_by_user: _, has_unverified_data: _,
        } = original;
        self.etag_md5 = etag_md5;
        self.checksum = checksum;
        // Readers take the number of stored parts from the ETag.
        if self.upload.is_empty() {
            self.etag_parts = etag_parts;
        }
    }
}

impl KeyRow {
    /// Returns the row after a rewrite: the same object, with its bytes in other blocks.
    #[must_use]
    pub fn moved_to(&self, placement: Placement) -> Self {
        Self {
            identity: self.identity.clone(),
            content: self.content.moved(placement),
            metadata: self.metadata.clone(),
            origin: self.origin.clone(),
        }
    }

    /// Returns the same file with `content` as its new `generation`: after a truncate, or an append to an inline value.
    #[must_use]
    pub fn with_new_data(&self, content: Content, generation: u64, modified_ms: u64) -> Self {
        #[rustfmt::skip]
        let Identity {
            generation: _, since: _, inode: _,
            // These stay.
            directory: _, implicit: _, versioned: _, null_version: _, assigned_id: _, current_from_ms: _,
            current_until_ms: _, lease: _, last_lease: _, renamed_by: _, skip_to: _, expiry_day: _,
        } = self.identity;
        #[rustfmt::skip]
        let Content {
            // These belong to the file: a concat is applied once, and a requested conversion is still due.
            last_concat, target_replication: _,
            // These describe the old bytes.
            length: _, slices: _, upload: _, spilled_slices: _, snapshot_slice_bound: _, inline_replicas: _,
            inline_crc32c: _, replication: _, has_fallback: _, etag_md5: _, etag_parts: _, checksum: _, appended: _,
            restored_from: _, rewritten: _, replaced_by_user: _, has_unverified_data: _,
        } = self.content;
        #[rustfmt::skip]
        let Origin {
            // The owner and the ACLs stay.
            access_changed_ms, access_changed_epoch,
            // The new bytes are no copy.
            foreign_id: _, is_replica: _, mirrored: _, copied_ms: _, copied_key_crc32c: _, hidden_ms: _,
            has_default_retention: _, has_imported_original: _,
        } = self.origin;
        let mut row = Self {
            identity: Identity { generation, since: 0, inode: self.inode(), ..self.identity.clone() },
            content: Content { last_concat, ..content },
            metadata: Metadata { modified_ms, ..self.metadata.clone() },
            origin: Origin { access_changed_ms, access_changed_epoch, ..Origin::default() },
        };
        if let Some(target) = self.target() {
            row.set_target(target);
        }
        // The metadata of a new file describes its first data.
        if self.content.length != 0 || self.identity.generation < self.identity.lease {
            row.forget_client_digests();
        }
        row
    }

    /// Removes the digests that clients have stored in the user metadata, because the bytes change.
    pub fn forget_client_digests(&mut self) {
        self.metadata.meta = self.metadata.meta.take().and_then(MetaRow::without_client_digests);
    }

    /// Returns the content of a restored row that shares this row's bytes, through `slices` and the parts of `upload`.
    pub fn restored_content(&self, slices: Vec<Slice>, upload: Bytes) -> Content {
        let own = &self.content;
        Content {
            slices,
            upload,
            restored_from: self.etag_generation(),
            length: own.length,
            spilled_slices: own.spilled_slices,
            inline_replicas: own.inline_replicas,
            inline_crc32c: own.inline_crc32c,
            replication: own.replication,
            target_replication: own.target_replication,
            has_fallback: own.has_fallback,
            replaced_by_user: own.replaced_by_user,
            has_unverified_data: own.has_unverified_data,
            // The restore adds the digests, together with the metadata.
            etag_md5: Bytes::new(),
            etag_parts: 0,
            checksum: None,
            // No command has changed the new row.
            appended: 0,
            last_concat: 0,
            rewritten: 0,
            snapshot_slice_bound: 0,
        }
    }

    /// Returns the row without its writer's lease.
    #[must_use]
    pub const fn closed(mut self) -> Self {
        self.identity.lease = 0;
        self
    }

    /// Returns the row as the table `past` stores it, which records neither leases nor skip pointers.
    #[must_use]
    pub fn preserved(&self) -> Self {
        let mut row = self.clone().closed();
        row.identity.skip_to = None;
        row
    }

    /// Records a rename by the call `call_id` in the command `sequence`. The data and the metadata stay.
    pub fn rename(&mut self, sequence: u64, call_id: u64) {
        #[rustfmt::skip]
        let Identity {
            since, renamed_by,
            generation: _, directory: _, implicit: _, inode: _, versioned: _, null_version: _, assigned_id: _,
            current_from_ms: _, current_until_ms: _, lease: _, last_lease: _,
            // The write of the row computes these for its new name.
            skip_to: _, expiry_day: _,
        } = &mut self.identity;
        #[rustfmt::skip]
        let Origin {
            foreign_id,
            is_replica: _, mirrored: _, copied_ms: _, copied_key_crc32c: _, hidden_ms: _, has_default_retention: _,
            has_imported_original: _, access_changed_ms: _, access_changed_epoch: _,
        } = &mut self.origin;
        *since = sequence;
        *renamed_by = call_id;
        // Under its new name, the key is not the copy of anything.
        foreign_id.clear();
    }

    /// Returns the part of the content whose change is a modification. That excludes where and how the bytes are
    /// stored, because every change of the bytes themselves also changes `generation` or `appended`.
    pub fn visible_content(&self) -> Content {
        #[rustfmt::skip]
        let Content {
            etag_md5, etag_parts, appended, restored_from,
            // Encryption in the background stores the checksum that the blocks implied.
            checksum: _,
            length: _, slices: _, upload: _, spilled_slices: _, snapshot_slice_bound: _, inline_replicas: _,
            inline_crc32c: _, replication: _, target_replication: _, has_fallback: _, last_concat: _, rewritten: _,
            replaced_by_user: _, has_unverified_data: _,
        } = &self.content;
        Content {
            length: self.object_length(),
            etag_md5: etag_md5.clone(),
            etag_parts: *etag_parts,
            appended: *appended,
            restored_from: *restored_from,
            ..Content::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::replication::Replication;

    use super::*;

    #[test]
    fn new_data_has_neither_the_history_nor_the_origin_of_the_old() {
        let mut old = KeyRow::default();
        old.identity = Identity { generation: 3, since: 5, lease: 6, ..old.identity };
        old.content =
            Content { rewritten: 5, replaced_by_user: 5, has_unverified_data: true, last_concat: 7, ..old.content };
        old.origin = Origin { foreign_id: "null".into(), is_replica: true, mirrored: 8, ..old.origin };
        old.set_target(Replication::ONE);

        let row = old.with_new_data(Content { length: 4, ..Content::default() }, 9, 1000);
        assert_eq!(row.identity, Identity { generation: 9, inode: 3, lease: 6, ..Identity::default() });
        assert_eq!(row.content, Content { length: 4, last_concat: 7, target_replication: 1, ..Content::default() });
        assert_eq!(row.origin, Origin::default());

        let converted = old.with_new_data(Content { replication: 1, ..Content::default() }, 9, 1000);
        assert_eq!(converted.target(), None);
    }
}
