//! Stores and extends the data of keys, and deletes keys with S3 semantics.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ozone_common::acl::Right;
use ozone_common::checksum::crc32c;
use ozone_common::id::{BucketId, ClientId};
use ozone_common::limits::{DELETE_KEYS_MAX, OBJECT_LENGTH_MAX};
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::checksum;
use super::condition::key_not_found;
use super::encryption::{self};
use crate::core::CoreError;
use crate::core::blocks::claim::BLOCKS_PER_COMMIT_MAX;
use crate::core::blocks::copy::{NamedBlocks, OwnedSlices, Storage};
use crate::core::command::{AclTarget, Address, Conditions, Data, DeleteKey, KeyAndVersion, Operation, RequiredAccess};
use crate::core::directories::path::{Entry, EntryLocation, find_object};
use crate::core::directories::tree;
use crate::core::queries::read;
use crate::core::statistics::count::Sign;
use crate::core::transaction::{EmptyDirectoryPolicy, Tx};
use crate::core::versions::version;
use crate::tables::bucket::{BucketRow, Versioning};
use crate::tables::key::{self, ChecksumRow, Content, KeyRow, SegmentRow};
use crate::tables::value;
use crate::tables::version::{VersionId, VersionRow};

/// The blocks to append to a key.
pub(crate) struct AppendedBlocks<'a> {
    pub slices: OwnedSlices,
    /// The key's new modification time.
    pub modified_ms: u64,
    /// The checksum of the plaintext after the key's present end.
    pub checksum: Option<&'a ChecksumRow>,
    /// The number of blocks at the end of the key that the new blocks replace. The new blocks include their data.
    pub replaced_blocks: usize,
    /// If the key is encrypted, all of its segments after the append.
    pub segments: Vec<SegmentRow>,
}

impl Tx<'_> {
    /// Appends blocks to a key, and writes and returns the new row.
    ///
    /// # Errors
    /// `TooLarge` if the key would have too many bytes or blocks, or any error of
    /// [`Self::supersede_without_last_blocks`].
    pub fn append(
        &mut self,
        bucket: BucketId,
        location: &EntryLocation,
        old_row: &KeyRow,
        appended: AppendedBlocks<'_>,
    ) -> Result<KeyRow, CoreError> {
        let checksum = checksum::after_append(self.view, bucket, old_row, &appended)?;
        let AppendedBlocks {
            slices: OwnedSlices { slices, length, has_fallback },
            modified_ms,
            replaced_blocks,
            segments,
            ..
        } = appended;
        let kept_length = old_row.content.length - old_row.last_blocks_length(replaced_blocks)?;
        let kept_blocks =
            old_row.content.spilled_slices as usize + old_row.content.slices.len().saturating_sub(replaced_blocks);
        if kept_length.saturating_add(length) > OBJECT_LENGTH_MAX || kept_blocks + slices.len() > BLOCKS_PER_COMMIT_MAX
        {
            let message = format!(
                "the key would exceed the maximum of {OBJECT_LENGTH_MAX} bytes or {BLOCKS_PER_COMMIT_MAX} blocks"
            );
            return Err(Error::new(ErrorCode::TooLarge, message).into());
        }
        let mut row = self.supersede_without_last_blocks(bucket, &location.name, old_row, replaced_blocks)?;
        row.metadata.modified_ms = modified_ms;

        row.content.append((slices, length), has_fallback, checksum, self.stamp.sequence);
        encryption::set_segments(&mut row.metadata.meta, segments);
        if row.object_length() != old_row.object_length() {
            row.forget_client_digests();
        }
        self.spill_slices(bucket, &mut row)?;
        self.put_row(bucket, &location.name, &row)?;
        self.count_entry(bucket, location, old_row, Sign::Subtract)?;
        self.count_entry(bucket, location, &row, Sign::Add)?;
        Ok(row)
    }

    /// Replaces the data of a file that stays the same file, and writes its new row, from [`KeyRow::with_new_data`].
    pub fn replace_data(
        &mut self,
        bucket: BucketId,
        location: &EntryLocation,
        old_row: KeyRow,
        row: &KeyRow,
    ) -> Result<(), CoreError> {
        // The lease continues in the new row.
        self.retire_entry(bucket, location, &old_row.closed())?;
        self.put_entry(bucket, location, row)
    }

    /// Claims the blocks, or stores the inline value, of the key generation that this command creates. Returns its
    /// content, without digests. `born` is the birth of the new blocks.
    ///
    /// # Errors
    /// - The errors of [`Self::take_blocks`], for blocks.
    /// - `InvalidArgument` if the inline value's length differs from `length`.
    /// - `TooLarge` if the inline value is larger than the bucket allows.
    pub(crate) fn store_data(
        &mut self,
        storage: Storage<'_>,
        holder: ClientId,
        data: Data,
        length: u64,
        born: u64,
        members: u32,
    ) -> Result<Content, CoreError> {
        let content =
            Content { length, replication: key::replication_number(storage.replication), ..Content::default() };
        match data {
            Data::Blocks { blocks: new, grants, shared } => {
                let OwnedSlices { slices, has_fallback, .. } =
                    self.take_blocks(storage, NamedBlocks { holder, new, grants, shared, length, born })?;
                let slices = key::compact(slices, length, self.stamp.sequence);
                Ok(Content { slices, has_fallback, ..content })
            }
            Data::Inline(bytes) => {
                let Storage { bucket, replication, .. } = storage;
                let inline_max = read::inline_max_of(self.settings.inline_max, bucket, replication, members);
                if bytes.len() as u64 != length {
                    let message = format!("inline data has {} bytes, but the key length is {length}", bytes.len());
                    return Err(Error::invalid(message).into());
                }
                if length > u64::from(inline_max) {
                    let message =
                        format!("inline data of {length} bytes exceeds the bucket's current maximum of {inline_max}");
                    return Err(Error::new(ErrorCode::TooLarge, message).into());
                }
                if bytes.is_empty() {
                    return Ok(content);
                }
                let value_key = value::key(BucketId(bucket.id), self.stamp.sequence);
                let inline_crc32c = Some(crc32c(&bytes));
                self.batch.put(value::TABLE, value_key.to_vec(), bytes);
                Ok(Content { inline_replicas: members.max(1), inline_crc32c, ..content })
            }
        }
    }
}

/// Deletes a key or one of its versions.
pub(crate) fn delete(tx: &mut Tx<'_>, delete: &DeleteKey) -> Result<Op, CoreError> {
    let DeleteKey { address, key, version, conditions, must_exist, bypass } = delete;
    let bucket = match version {
        Some(id) => tx.bucket_of_deleted_version(address, key, id)?,
        None => tx.bucket(address)?,
    };
    if let Some(id) = version
        && conditions.replica.as_ref().is_some_and(|write| write.is_erased && !tx.caller.is_other_site)
    {
        let plain = DeleteKey { conditions: Conditions::default(), ..delete.clone() };
        let exists = tx.check_erased_copy(&bucket, key, id)?;
        return if exists { self::delete(tx, &plain) } else { Ok(Op::KeyDeleted(om::KeyDeleted::default())) };
    }
    if let Some(write) = &conditions.replica {
        let deleted = tx.delete_as_replica(&bucket, key, write, version.as_ref())?;
        tx.enqueue_deleted_event(&bucket, key, &deleted, version.is_some())?;
        return Ok(Op::KeyDeleted(deleted));
    }
    if let Some(version) = requested_version(&bucket, version.clone()) {
        if *conditions != Conditions::default() {
            let existing =
                version::find(tx.view, &bucket, key.as_bytes(), &version)?.filter(|found| !found.is_marker());
            conditions.check(key, existing.map(VersionRow::into_row).as_ref())?;
        }
        let bypass = tx.may_bypass(&bucket, *bypass);
        let deleted = tx.delete_versions(&bucket, key.as_bytes(), &[(version, bypass)])?;
        let deleted = deleted.into_iter().next().transpose()?.unwrap_or_default();
        tx.enqueue_deleted_event(&bucket, key, &deleted, true)?;
        return Ok(Op::KeyDeleted(deleted));
    }
    let existing = find_object(tx.view, &bucket, key.as_bytes(), None)?;
    conditions.check(key, existing.as_ref().map(|entry| &entry.row))?;
    if existing.is_none() && *must_exist {
        return Err(key_not_found(key).into());
    }
    Ok(Op::KeyDeleted(remove(tx, &bucket, key, existing)?))
}

/// Returns the specific version that a request refers to, or `None` if it refers to the current key. In a bucket that
/// never had versioning, the version `null` is the current key.
fn requested_version(bucket: &BucketRow, version: Option<VersionId>) -> Option<VersionId> {
    version.filter(|version| bucket.versioning() != Versioning::Off || *version != VersionId::Null)
}

/// Deletes several keys or versions, and reports a separate result for each.
pub(crate) fn delete_many(
    tx: &mut Tx<'_>,
    address: &Address,
    keys: Vec<Result<KeyAndVersion, Error>>,
    bypass: bool,
) -> Result<Op, CoreError> {
    if keys.len() > DELETE_KEYS_MAX {
        return Err(
            Error::invalid(format!("deleting {} keys exceeds the maximum of {DELETE_KEYS_MAX}", keys.len())).into()
        );
    }
    let bucket = tx.bucket(address)?;
    // The view does not include this command's own deletes. So delete a repeated key only once, and delete all versions
    // of a key in one step.
    let mut seen = BTreeSet::new();
    let mut versions: BTreeMap<KeyName, Vec<(usize, (VersionId, bool))>> = BTreeMap::new();
    // Process directory markers last and deepest first, so that a directory's contents are deleted before the check of
    // whether the directory is empty.
    let mut keys: Vec<(usize, Result<KeyAndVersion, Error>)> = keys.into_iter().enumerate().collect();
    keys.sort_by_key(|(_, item)| {
        let key = item.as_ref().map_or(&b""[..], |(key, _)| key.as_bytes());
        (key.ends_with(b"/"), Reverse(key.len()))
    });
    let mut reply = om::DeleteKeysReply {
        errors: vec![ozone_proto::common::v1::Error::default(); keys.len()],
        deleted: vec![om::KeyDeleted::default(); keys.len()],
    };
    for (index, item) in keys {
        let outcome = match item {
            Err(error) => Err(error),
            Ok((key, version)) => {
                let permission =
                    RequiredAccess::new(AclTarget::Key(address.clone(), key.clone(), version.clone()), Right::Delete)
                        .on_path(key.to_shared(), [Operation::Unlink]);
                match (tx.authorize(&[permission], Some(index)), requested_version(&bucket, version)) {
                    (Err(CoreError::Rejected(error)), _) => Err(error),
                    (Err(stop), _) => return Err(stop),
                    (Ok(()), Some(version)) => {
                        // The policies have been evaluated for this version alone.
                        versions.entry(key).or_default().push((index, (version, tx.may_bypass(&bucket, bypass))));
                        Ok(om::KeyDeleted::default())
                    }
                    (Ok(()), None) => match find_object(tx.view, &bucket, key.as_bytes(), None) {
                        Ok(existing) if seen.insert(key.clone()) => match remove(tx, &bucket, &key, existing) {
                            // The failed delete changed nothing, so the other keys can still be deleted.
                            Err(CoreError::Rejected(error)) if error.code == ErrorCode::ContainsSnapshot => Err(error),
                            removed => Ok(removed?),
                        },
                        Ok(_) => Ok(om::KeyDeleted::default()),
                        Err(CoreError::Rejected(error)) => Err(error),
                        Err(error) => return Err(error),
                    },
                }
            }
        };
        match outcome {
            Ok(deleted) => reply.deleted[index] = deleted,
            Err(error) => reply.errors[index] = error.into(),
        }
    }
    if bucket.versioning() != Versioning::Off
        && let Some(key) = versions.keys().find(|key| seen.contains(*key))
    {
        return Err(Error::invalid(format!("key `{key}` is listed both with and without a version ID")).into());
    }
    for (key, requested) in versions {
        let ids: Vec<_> = requested.iter().map(|(_, version)| version.clone()).collect();
        for ((index, _), deleted) in requested.iter().zip(tx.delete_versions(&bucket, key.as_bytes(), &ids)?) {
            match deleted {
                Ok(deleted) => {
                    tx.enqueue_deleted_event(&bucket, &key, &deleted, true)?;
                    reply.deleted[*index] = deleted;
                }
                Err(error) => reply.errors[*index] = error.into(),
            }
        }
    }
    Ok(Op::Deleted(reply))
}

/// Deletes the current entry of a key. In a versioned bucket, adds a delete marker even if the key does not exist.
fn remove(
    tx: &mut Tx<'_>,
    bucket: &BucketRow,
    key: &KeyName,
    existing: Option<Entry>,
) -> Result<om::KeyDeleted, CoreError> {
    let id = BucketId(bucket.id);
    match existing {
        Some(entry) if entry.row.is_subdirectory() => {
            if tree::delete_directory_marker(tx, id, &entry)? {
                tx.enqueue_deleted_event(bucket, key, &om::KeyDeleted::default(), true)?;
            }
            Ok(om::KeyDeleted::default())
        }
        Some(entry) => {
            let deleted = tx.delete_key(bucket, &entry.location, Some(&entry.row))?;
            tx.handle_empty_ancestors(id, &entry.location.ancestors, EmptyDirectoryPolicy::Remove)?;
            tx.enqueue_deleted_event(bucket, key, &deleted, false)?;
            Ok(deleted)
        }
        None if bucket.versioning() == Versioning::Off => Ok(om::KeyDeleted::default()),
        None => {
            let location = EntryLocation { name: key.as_bytes().to_vec(), ancestors: Vec::new() };
            let deleted = tx.delete_key(bucket, &location, None)?;
            tx.enqueue_deleted_event(bucket, key, &deleted, false)?;
            Ok(deleted)
        }
    }
}
