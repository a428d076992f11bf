//! Lets a restored key share the blocks of an earlier row in its bucket, as a further [owner](super::owners) in their
//! lineages. Part rows and inline values are never shared, but copied.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::Read;

use super::freed::birth;
use crate::core::CoreError;
use crate::core::multipart::index::PartStart;
use crate::core::transaction::Tx;
use crate::tables::key::{self, Content, Identity, KeyRow, Slice};
use crate::tables::part::{self, PartRow};
use crate::tables::shared::Lineage;
use crate::tables::upload::UploadId;
use crate::tables::{corrupt, decode, value};

impl Tx<'_> {
    /// Returns a row of this command's generation that has the data of `source`, and no metadata.
    ///
    /// The data must be retained: `source` is a key, a version, or a row that a snapshot shows. The bucket must have
    /// [`shares_blocks`](crate::tables::bucket::BucketRow::shares_blocks) set.
    pub fn share_data(&mut self, bucket: BucketId, source: &KeyRow) -> Result<KeyRow, CoreError> {
        assert!(self.shares_blocks(bucket)?, "blocks are shared only in a bucket that looks for their owners");
        let generation = self.stamp.sequence;
        if let Some((bytes, _)) = value::get(self.view, bucket, source)? {
            self.batch.put(value::TABLE, value::key(bucket, generation).to_vec(), bytes);
        }
        let mut end = 0;
        let upload = match source.upload_id()? {
            Some(upload) => self.share_parts(bucket, source, upload, &mut end)?,
            None => Bytes::new(),
        };
        self.add_owner(bucket, source, (&source.content.slices, source.content.length), &mut end)?;
        // The pins of backups must not take the blocks for as young as their new row.
        let with_birth = |slice: &Slice| Slice { committed: birth(slice, source.identity.generation), ..*slice };
        Ok(KeyRow {
            identity: Identity { generation, ..Identity::default() },
            content: Content {
                length: source.content.length,
                slices: source.content.slices.iter().map(with_birth).collect(),
                upload,
                spilled_slices: source.content.spilled_slices,
                inline_replicas: source.content.inline_replicas,
                inline_crc32c: source.content.inline_crc32c,
                replication: source.content.replication,
                target_replication: source.content.target_replication,
                has_fallback: source.content.has_fallback,
                restored_from: source.etag_generation(),
                replaced_by_user: source.content.replaced_by_user,
                has_unverified_data: source.content.has_unverified_data,
                ..Content::default()
            },
            ..KeyRow::default()
        })
    }

    /// Copies the part rows of `source`, and returns the upload ID of the copies.
    fn share_parts(
        &mut self,
        bucket: BucketId,
        source: &KeyRow,
        from: UploadId,
        end: &mut u64,
    ) -> Result<Bytes, CoreError> {
        let to = from.moved_by(self.stamp.sequence);
        let parts_length = source.parts_length()?;
        let view = self.view;
        let mut parts = Vec::new();
        for entry in view.scan_prefix(part::TABLE, &part::prefix(bucket, from), Bound::Unbounded)? {
            let (row_key, value) = entry?;
            let part: PartRow = decode(part::TABLE, value.clone())?;
            // Further parts belong to a newer row of the key.
            if *end + part.length > parts_length {
                break;
            }
            let number = part::split(&row_key)?.2;
            self.add_owner(bucket, source, (&part.slices, part.length), end)?;
            self.batch.put(part::TABLE, part::key(bucket, to, number).to_vec(), value);
            parts.push((number, part));
        }
        if *end != parts_length {
            return Err(corrupt(key::TABLE, "part lengths do not add up to the key's length").into());
        }
        let numbered = parts.iter().map(|(number, part)| (*number, part));
        self.index_parts((bucket, to), self.stamp.sequence, PartStart::default(), numbered);
        Ok(Bytes::copy_from_slice(&to.0))
    }

    /// Adds an owner to the slices of a row or part of `length` bytes, which follow the offset `end` in `source`.
    fn add_owner(
        &mut self,
        bucket: BucketId,
        source: &KeyRow,
        (slices, length): (&[Slice], u64),
        end: &mut u64,
    ) -> Result<(), CoreError> {
        let replication = source.replication();
        for slice in slices {
            // These differences add up to the row's own count, however parity is rounded.
            let before = replication.stored(*end);
            *end += slice.length_in(length);
            let bytes = replication.stored(*end).saturating_sub(before);
            self.owners.add_restored(self.view, Lineage::of(bucket, slice), bytes)?;
            let usage = self.usage(bucket, DirectoryId::ROOT)?;
            usage.shared_bytes = usage.shared_bytes.saturating_add(bytes);
        }
        Ok(())
    }
}
