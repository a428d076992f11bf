//! The rules for encrypted data: a bucket's default encryption, and the segments of a key.
//!
//! Stored ciphertext never changes. Each sync adds a segment that has its own key, and a merge replaces whole segments
//! with a new one. The core never sees a key in clear, so none can reach the log or a stored reply.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_encryption::{SSE_C, stored_length};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, SettingKind};
use prost::Message;

use crate::core::CoreError;
use crate::core::blocks::claim::BLOCKS_PER_COMMIT_MAX;
use crate::core::command::SyncFile;
use crate::core::transaction::Tx;
use crate::tables::bucket::BucketRow;
use crate::tables::key::{self, EncryptionRow, KeyRow, MetaRow, SegmentRow};
use crate::tables::part::{self, PartRow};
use crate::tables::upload::UploadId;
use crate::tables::{corrupt, decode, setting};

/// LIMIT: maximum number of segments in a key.
pub(crate) const SEGMENTS_MAX: usize = BLOCKS_PER_COMMIT_MAX;

/// Returns whether an encryption setting requires encryption. A malformed one does, so that it blocks all writes.
pub(crate) fn is_required_by(document: &[u8]) -> bool {
    !om::DefaultEncryption::decode(document).is_ok_and(|default| default.algorithm.is_empty())
}

/// Returns the error for a default encryption that the OM cannot use.
pub(crate) fn malformed_default() -> Error {
    Error::invalid("the bucket's default encryption is malformed; set it again")
}

/// Returns the encoded `DefaultEncryption` of a bucket, if it requires encryption.
pub(crate) fn bucket_default(view: &dyn Read, bucket: &BucketRow) -> Result<Option<Bytes>, CoreError> {
    if bucket.settings_revision == 0 {
        return Ok(None);
    }
    Ok(setting::get(view, BucketId(bucket.id), SettingKind::Encryption)?.filter(|document| is_required_by(document)))
}

/// Returns the SSE-KMS key of a bucket's default encryption. Nothing is written with a malformed default.
pub(crate) fn default_kms_key(view: &dyn Read, bucket: &BucketRow) -> Result<Option<String>, CoreError> {
    let default = bucket_default(view, bucket)?.and_then(|document| om::DefaultEncryption::decode(document).ok());
    Ok(default.as_ref().and_then(kms_key).map(str::to_owned))
}

/// Returns whether a bucket's encryption setting blocks new objects with SSE-C.
pub(crate) fn blocks_customer_keys(view: &dyn Read, bucket: &BucketRow) -> Result<bool, CoreError> {
    let document = setting::get(view, BucketId(bucket.id), SettingKind::Encryption)?.unwrap_or_default();
    let default = om::DefaultEncryption::decode(document).map_err(|_| malformed_default())?;
    Ok(default.blocked_types.iter().any(|name| name == "SSE-C"))
}

/// Returns the SSE-KMS key of a default encryption, if it uses one.
pub(crate) fn kms_key(default: &om::DefaultEncryption) -> Option<&str> {
    let key = if default.key.is_empty() { ozone_kms::DEFAULT_KEY } else { &default.key };
    (default.algorithm == "aws:kms").then_some(key)
}

/// Returns whether an encoded `DefaultEncryption` uses an SSE-KMS key.
pub(crate) fn uses_kms(document: &[u8]) -> bool {
    om::DefaultEncryption::decode(document).is_ok_and(|default| kms_key(&default).is_some())
}

/// Where data is about to be committed. This decides what its writer can do after a refusal.
#[derive(Clone, Copy)]
pub(crate) enum Destination {
    NewKey,
    Upload,
    ExistingKey,
}

/// Checks that data with the metadata `meta` is encrypted, or that the bucket does not require it to be.
pub(crate) fn check_default(
    view: &dyn Read,
    bucket: &BucketRow,
    key: &KeyName,
    meta: Option<&MetaRow>,
    destination: Destination,
) -> Result<(), CoreError> {
    if meta.is_some_and(|meta| meta.encryption.is_some()) || bucket_default(view, bucket)?.is_none() {
        return Ok(());
    }
    let (code, advice) = match destination {
        Destination::NewKey => (ErrorCode::BucketChanged, "write it again, with a client that encrypts"),
        Destination::Upload => (ErrorCode::InvalidArgument, "abort this multipart upload and start a new one"),
        Destination::ExistingKey => (ErrorCode::NotSupported, "wait until O3 has encrypted it, or write to a copy"),
    };
    let text = format!("cannot write unencrypted data to `{key}`, because the bucket has default encryption: {advice}");
    Err(Error::new(code, text).into())
}

/// Checks that a writer may open a file that has the metadata `meta`.
pub(crate) fn check_open(
    tx: &Tx<'_>,
    bucket: &BucketRow,
    path: &KeyName,
    meta: Option<&MetaRow>,
    destination: Destination,
) -> Result<(), CoreError> {
    match meta.and_then(|meta| meta.encryption.as_ref()) {
        None => check_default(tx.view, bucket, path, meta, destination),
        Some(encryption) if encryption.kind == SSE_C => {
            let text = format!("cannot append to `{path}`: it is encrypted with SSE-C, whose key only its user has");
            Err(Error::new(ErrorCode::NotSupported, text).into())
        }
        Some(_) => Ok(()),
    }
}

/// Makes `segments` the contents of an encrypted key, whose metadata is `meta`.
pub(crate) fn set_segments(meta: &mut Option<MetaRow>, segments: Vec<SegmentRow>) {
    let Some(encryption) = meta.as_mut().and_then(|meta| meta.encryption.as_mut()) else { return };
    encryption.overhead = segments.iter().map(|segment| stored_length(segment.length) - segment.length).sum();
    (encryption.salt, encryption.segments) = match &segments[..] {
        [only] => (only.salt.clone(), Vec::new()),
        _ => (Bytes::new(), segments),
    };
}

/// Returns the segments of an encrypted key. The parts of a multipart object are its segments.
pub(crate) fn segments(
    view: &dyn Read,
    bucket: BucketId,
    row: &KeyRow,
    encryption: &EncryptionRow,
) -> Result<Vec<SegmentRow>, CoreError> {
    if !encryption.segments.is_empty() || row.content.length == 0 {
        return Ok(encryption.segments.clone());
    }
    if row.content.upload.is_empty() {
        return Ok(vec![SegmentRow { length: row.object_length(), salt: encryption.salt.clone() }]);
    }
    let upload = UploadId::from_slice(&row.content.upload)
        .ok_or_else(|| corrupt(key::TABLE, "upload id is not 16 bytes long"))?;
    let mut segments = Vec::new();
    for entry in view.scan_prefix(part::TABLE, &part::prefix(bucket, upload), Bound::Unbounded)? {
        let part: PartRow = decode(part::TABLE, entry?.1)?;
        segments.push(SegmentRow { length: part.object_length(), salt: part.salt });
    }
    segments.retain(|segment| segment.length != 0);
    Ok(segments)
}

/// The shortest sequence of blocks that starts and ends where segments do. A merge replaces only whole runs.
#[derive(Clone, Copy, Default)]
struct Run {
    blocks: usize,
    segments: usize,
    /// Length of the plaintext in bytes.
    length: u64,
}

/// Returns up to `count` of the last runs of an encrypted file, starting with the last.
fn last_runs(row: &KeyRow, encryption: &EncryptionRow, count: usize) -> Result<Vec<Run>, CoreError> {
    let only = encryption.segments.is_empty().then(|| row.object_length());
    let mut lengths = encryption.segments.iter().map(|segment| segment.length).chain(only).rev();
    let mut runs = Vec::new();
    let mut run = Run::default();
    let mut in_blocks = 0;
    let mut in_segments = 0;
    for (_, block) in row.blocks()?.iter().rev() {
        if runs.len() == count {
            break;
        }
        run.blocks += 1;
        in_blocks += block.length;
        while in_segments < in_blocks
            && let Some(length) = lengths.next()
        {
            run.segments += 1;
            run.length += length;
            in_segments += stored_length(length);
        }
        if in_segments == in_blocks {
            runs.push(std::mem::take(&mut run));
        }
    }
    Ok(runs)
}

/// Returns the lengths of up to `count` of a file's last blocks in order, as its writer sees them: in an encrypted
/// file, each run counts as one block that has the length of its plaintext.
pub(crate) fn last_block_lengths(row: &KeyRow, count: usize) -> Result<Vec<u64>, CoreError> {
    if let Some(encryption) = row.encryption() {
        return Ok(last_runs(row, encryption, count)?.iter().rev().map(|run| run.length).collect());
    }
    let blocks = row.blocks()?;
    Ok(blocks[blocks.len().saturating_sub(count)..].iter().map(|(_, block)| block.length).collect())
}

/// The effect of a sync on the data of a file.
#[derive(Default)]
pub(crate) struct SyncPlan {
    /// The plaintext offset at which the new data must start.
    pub offset: u64,
    /// The number of stored blocks that the new data replaces.
    pub replaced_blocks: usize,
    /// All segments of the file after the sync. Empty if the file is not encrypted.
    pub segments: Vec<SegmentRow>,
}

/// Checks that a sync's data is encrypted like its file, and plans the sync.
pub(crate) fn plan_sync(
    tx: &Tx<'_>,
    bucket: &BucketRow,
    path: &KeyName,
    row: &KeyRow,
    sync: &SyncFile,
    replaces_content: bool,
) -> Result<SyncPlan, CoreError> {
    if sync.length != 0 {
        check_default(tx.view, bucket, path, row.metadata.meta.as_ref(), Destination::ExistingKey)?;
        if tx.has_data && sync.segments.is_empty() == row.encryption().is_some() {
            let text = format!("the data for `{path}` must be encrypted if and only if the file is encrypted");
            return Err(Error::invalid(text).into());
        }
    }
    if replaces_content {
        return Ok(SyncPlan { segments: sync.segments.clone(), ..SyncPlan::default() });
    }
    let Some(encryption) = row.encryption() else {
        let offset = row.content.length - row.last_blocks_length(sync.replaced_blocks)?;
        return Ok(SyncPlan { offset, replaced_blocks: sync.replaced_blocks, segments: Vec::new() });
    };
    let mut plan = SyncPlan { offset: row.object_length(), ..SyncPlan::default() };
    plan.segments = segments(tx.view, BucketId(bucket.id), row, encryption)?;
    for run in last_runs(row, encryption, sync.replaced_blocks)? {
        plan.offset = plan.offset.saturating_sub(run.length);
        plan.replaced_blocks += run.blocks;
        plan.segments.truncate(plan.segments.len().saturating_sub(run.segments));
    }
    plan.segments.extend_from_slice(&sync.segments);
    if plan.segments.len() > SEGMENTS_MAX {
        let text = format!("`{path}` would exceed the maximum of {SEGMENTS_MAX} encrypted segments");
        return Err(Error::new(ErrorCode::TooLarge, text).into());
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use ozone_proto::common::v1::Block;

    use super::*;
    use crate::tables::key::{Content, Metadata};

    fn meta(lengths: &[u64]) -> Option<MetaRow> {
        let mut meta = Some(MetaRow { encryption: Some(EncryptionRow::default()), ..MetaRow::default() });
        let segment = |length: &u64| SegmentRow { length: *length, salt: vec![1; 16].into() };
        set_segments(&mut meta, lengths.iter().map(segment).collect());
        meta
    }

    #[test]
    fn writer_can_replace_only_blocks_that_start_with_a_segment() {
        let cases: [(&[u64], &[u64], &[u64]); 7] = [
            (&[], &[], &[]),
            (&[4], &[20], &[4]),
            (&[4, 5, 6], &[20, 21, 22], &[4, 5, 6]),
            (&[4, 5], &[20, 1, 20], &[4, 5]),
            (&[4, 5, 6], &[41, 22], &[9, 6]),
            (&[4, 5, 6], &[21, 21, 21], &[15]),
            // The first two segments are parts, whose blocks are in other rows.
            (&[4, 5, 6], &[22], &[6]),
        ];
        for (segments, blocks, expected) in cases {
            let block = |length: &u64| Block { id: 1 << 24, epoch: 1, length: *length, crc32c: 0 };
            let length = segments.iter().copied().map(stored_length).sum();
            let slices = key::compact(blocks.iter().map(|length| key::Slice::of(&block(length))).collect(), length, 0);
            let row = KeyRow {
                content: Content { length, slices, ..Content::default() },
                metadata: Metadata { meta: meta(segments), ..Metadata::default() },
                ..KeyRow::default()
            };
            assert_eq!(last_block_lengths(&row, 9).unwrap(), expected, "{segments:?} in {blocks:?}");
            assert_eq!(last_block_lengths(&row, 1).unwrap().last(), expected.last());
        }
    }
}
