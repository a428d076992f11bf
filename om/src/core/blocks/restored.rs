//! Lets a restored key share the blocks of an earlier row, as a further [owner](super::owners). Within a bucket it
//! joins their lineages, and in another it begins its own. Part rows and inline values are never shared, but copied.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::Read;

use super::freed::birth;
use crate::core::CoreError;
use crate::core::multipart::index::PartStart;
use crate::core::transaction::Tx;
use crate::tables::key::{self, Identity, KeyRow, Slice};
use crate::tables::part::{self, PartRow};
use crate::tables::shared::Lineage;
use crate::tables::upload::UploadId;
use crate::tables::{corrupt, decode, encode, value};

impl Tx<'_> {
    /// Returns a row of this command's generation that has the data of `source`, and no metadata.
    ///
    /// `buckets` are that of `source` and that of the new row, which must have
    /// [`shares_blocks`](crate::tables::bucket::BucketRow::shares_blocks) set. The data must be retained: `source` is a
    /// key, a version, or a row that a snapshot shows.
    pub fn share_data(&mut self, buckets: (BucketId, BucketId), source: &KeyRow) -> Result<KeyRow, CoreError> {
        let (source_bucket, bucket) = buckets;
        assert!(self.shares_blocks(bucket)?, "blocks are shared only in a bucket that looks for their owners");
        let generation = self.stamp.sequence;
        if let Some((bytes, _)) = value::get(self.view, source_bucket, source)? {
            self.batch.put(value::TABLE, value::key(bucket, generation).to_vec(), bytes);
        }
        let mut end = 0;
        let upload = match source.upload_id()? {
            Some(upload) => self.share_parts(buckets, source, upload, &mut end)?,
            None => Bytes::new(),
        };
        // The pins of backups must not take the blocks for as young as their new row.
        let with_birth = |slice: &Slice| Slice { committed: birth(slice, source.identity.generation), ..*slice };
        let mut slices = Vec::from_iter(source.content.slices.iter().map(with_birth));
        self.add_owner(buckets, source, (&mut slices, source.content.length), &mut end)?;
        Ok(KeyRow {
            identity: Identity { generation, ..Identity::default() },
            content: source.restored_content(slices, upload),
            ..KeyRow::default()
        })
    }

    /// Copies the part rows of `source`, and returns the upload ID of the copies.
    fn share_parts(
        &mut self,
        buckets @ (source_bucket, bucket): (BucketId, BucketId),
        source: &KeyRow,
        from: UploadId,
        end: &mut u64,
    ) -> Result<Bytes, CoreError> {
        let to = from.moved_by(self.stamp.sequence);
        let parts_length = source.parts_length()?;
        let view = self.view;
        let mut parts = Vec::new();
        for entry in view.scan_prefix(part::TABLE, &part::prefix(source_bucket, from), Bound::Unbounded)? {
            let (row_key, value) = entry?;
            let mut part: PartRow = decode(part::TABLE, value)?;
            // Further parts belong to a newer row of the key.
            if *end + part.length > parts_length {
                break;
            }
            let number = part::split(&row_key)?.2;
            self.add_owner(buckets, source, (&mut part.slices, part.length), end)?;
            self.batch.put(part::TABLE, part::key(bucket, to, number).to_vec(), encode(&part));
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
        (source_bucket, bucket): (BucketId, BucketId),
        source: &KeyRow,
        (slices, length): (&mut [Slice], u64),
        end: &mut u64,
    ) -> Result<(), CoreError> {
        let replication = source.replication();
        for slice in slices {
            // These differences add up to the row's own count, however parity is rounded.
            let before = replication.stored(*end);
            *end += slice.length_in(length);
            if source_bucket != bucket {
                let mut copy = [Slice { sealed_length: slice.length_in(length), ..*slice }];
                self.add_copies(&mut copy, replication)?;
                slice.lineage = copy[0].lineage;
                continue;
            }
            let bytes = replication.stored(*end).saturating_sub(before);
            self.owners.add_restored(self.view, Lineage::of(bucket, slice), bytes)?;
            let usage = self.usage(bucket, DirectoryId::ROOT)?;
            usage.shared_bytes = usage.shared_bytes.saturating_add(bytes);
        }
        Ok(())
    }
}
