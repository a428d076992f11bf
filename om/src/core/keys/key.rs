//! Commands that commit, append to and delete keys, with S3 semantics. A PUT takes a single commit.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ozone_common::acl::Right;
use ozone_common::checksum::crc32c;
use ozone_common::id::{BucketId, ClientId};
use ozone_common::limits::{DELETE_KEYS_MAX, OBJECT_LENGTH_MAX};
use ozone_common::name::KeyName;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::condition::no_key;
use crate::core::Stop;
use crate::core::command::{Address, CommitKey, Conditions, Data, DeleteKey, Named, Need, Object};
use crate::core::directories::path::{Entry, Place, find_object};
use crate::core::directories::tree;
use crate::core::grants::claim::{BLOCKS_PER_COMMIT_MAX, claim};
use crate::core::multipart::checksum::whole;
use crate::core::queries::read;
use crate::core::transaction::{Emptied, Tx};
use crate::core::versions::{object_lock, version};
use crate::tables::bucket::{BucketRow, Layout, Versioning};
use crate::tables::event::What;
use crate::tables::key::{self, ChecksumRow, KeyRow, Slice};
use crate::tables::usage::UsageRow;
use crate::tables::value;
use crate::tables::version::{VersionId, VersionRow};

/// Creates or replaces a key, or appends to one.
pub(crate) fn commit(tx: &mut Tx<'_>, commit: CommitKey) -> Result<Op, Stop> {
    let bucket = tx.bucket(&commit.address)?;
    let id = BucketId(bucket.id);
    if commit.bucket.is_some_and(|written_for| written_for != id) {
        // The data was written with the durability and replication of a bucket that has since been deleted.
        let message = format!("bucket `{}` was deleted and recreated during the write", commit.address);
        return Err(Error::new(ErrorCode::BucketChanged, message).into());
    }
    if commit.append {
        return append(tx, &bucket, commit);
    }
    let (place, existing) = tx.make_place(&bucket, &commit.key, true)?;
    commit.conditions.check(&commit.key, existing.as_ref().filter(|row| !row.implicit))?;
    object_lock::check_new(&bucket, commit.facts.meta.as_ref(), tx.stamp.now_ms)?;
    if commit.length > OBJECT_LENGTH_MAX {
        let message = format!("object size of {} bytes exceeds the maximum of {OBJECT_LENGTH_MAX}", commit.length);
        return Err(Error::new(ErrorCode::TooLarge, message).into());
    }
    let replication = commit.facts.replication.unwrap_or_else(|| key::replication_of(bucket.replication));
    let Stored { slices, inline_copies, inline_crc32c } =
        tx.take_data(&bucket, replication, commit.holder, commit.data, commit.length, commit.members)?;
    let row = KeyRow {
        generation: tx.stamp.sequence,
        modified_ms: tx.stamp.now_ms,
        length: commit.length,
        etag_md5: commit.facts.etag_md5,
        etag_parts: commit.facts.etag_parts,
        slices,
        content_type: commit.facts.content_type,
        meta: commit.facts.meta,
        attributes: commit.facts.attributes,
        checksum: commit.facts.checksum,
        inline_copies,
        inline_crc32c,
        upload: Bytes::new(),
        owner: if commit.owner == bucket.owner { String::new() } else { commit.owner },
        replication: key::replication_number(replication),
        ..KeyRow::default()
    };
    if bucket.layout() == Layout::FileSystemOptimized && place.name.ends_with(b"/") {
        if row.length != 0 {
            return Err(Error::new(
                ErrorCode::NotAFile,
                format!("`{}` is a directory path and cannot contain data", commit.key),
            )
            .into());
        }
        return tree::put_marker(tx, &bucket, &place, existing, row);
    }
    let (length, etag) = (row.own_length(), (row.etag_md5.clone(), row.etag_parts));
    let made = tx.put_key(&bucket, &place, existing.as_ref(), row)?;
    tx.tell_made(&bucket, commit.event, &commit.key, length, &made, etag)?;
    Ok(Op::KeyCommitted(made))
}

/// Appends data to a key atomically: a reader sees either all of the new data or none of it.
fn append(tx: &mut Tx<'_>, bucket: &BucketRow, commit: CommitKey) -> Result<Op, Stop> {
    let key = &commit.key;
    version::require_none(bucket, "appending to a key", "write the whole key in one commit")?;
    let Entry { place, row } = find_object(tx.view, bucket, key.as_bytes(), None)?.ok_or_else(|| no_key(key))?;
    commit.conditions.check(key, Some(&row))?;
    if row.lease != 0 {
        return Err(Error::new(ErrorCode::LeaseHeld, format!("cannot append to `{key}`: it is an open file")).into());
    }
    let Data::Blocks { blocks, grants } = commit.data else {
        return Err(Error::invalid("cannot append inline data").into());
    };
    if row.directory != 0 || row.inline_copies != 0 || row.encryption().is_some() {
        let message = format!("cannot append to `{key}`: it is a directory, an inline value or encrypted");
        return Err(Error::new(ErrorCode::NotSupported, message).into());
    }
    let id = BucketId(bucket.id);
    claim(tx, commit.holder, row.replication(), &grants, &blocks, commit.length)?;
    let sum = commit.facts.checksum.as_ref();
    let more = More { blocks: &blocks, length: commit.length, sum, replaces: 0 };
    let row = tx.append(id, &place, &row, more)?;
    let (generation, modified_ms) = (row.written(), row.modified_ms);
    let made = om::KeyCommitted { generation, modified_ms, replaced: true, ..Default::default() };
    tx.tell_made(bucket, What::Put, key, row.length, &made, (Bytes::new(), 0))?;
    Ok(Op::KeyCommitted(made))
}

/// The blocks to append to a key.
pub(crate) struct More<'a> {
    /// The new blocks, which the caller has already claimed from their grants.
    pub blocks: &'a [Block],
    /// The total length of the new blocks in bytes.
    pub length: u64,
    /// The checksum of the new data.
    pub sum: Option<&'a ChecksumRow>,
    /// The number of blocks at the end of the key that the new blocks replace. The new blocks include their data.
    pub replaces: usize,
}

/// The fields of a [`KeyRow`] that locate the key's data.
#[derive(Default)]
pub(crate) struct Stored {
    pub slices: Vec<Slice>,
    pub inline_copies: u32,
    pub inline_crc32c: Option<u32>,
}

impl Tx<'_> {
    /// Appends blocks to a key, and writes and returns the new row. Combines the old and new checksums if possible.
    ///
    /// # Errors
    /// - `TooLarge` if the key would have too many bytes or blocks.
    /// - `ContainsSnapshot` if a block that is to be replaced may be visible in a snapshot.
    pub fn append(&mut self, bucket: BucketId, place: &Place, was: &KeyRow, more: More<'_>) -> Result<KeyRow, Stop> {
        let More { blocks, length, sum, replaces } = more;
        if was.length.saturating_add(length) > OBJECT_LENGTH_MAX
            || was.slices.len() + blocks.len() > BLOCKS_PER_COMMIT_MAX
        {
            let message = format!(
                "the key would exceed the maximum of {OBJECT_LENGTH_MAX} bytes or {BLOCKS_PER_COMMIT_MAX} blocks \
                 (each append adds a block)"
            );
            return Err(Error::new(ErrorCode::TooLarge, message).into());
        }
        let before = was.checksum.as_ref().filter(|sum| !sum.composite);
        let sums = [(was.length, before), (length, sum)];
        let mut row = KeyRow {
            appended: self.stamp.sequence,
            modified_ms: self.stamp.now_ms,
            etag_md5: Bytes::new(),
            etag_parts: 0,
            checksum: sum.and_then(|sum| whole(sum.algorithm, false, sums.into_iter())),
            ..self.supersede(bucket, &place.name, was)?
        };
        if replaces != 0 {
            let left = (row.slices.len() + 1).saturating_sub(replaces);
            let is_shown = row.shown == 0 || left < row.shown as usize;
            if is_shown && self.last_snapshot(bucket)? >= row.generation {
                let text = "cannot replace blocks that may be part of a snapshot";
                return Err(Error::new(ErrorCode::ContainsSnapshot, text).into());
            }
            self.free_slices(&row.drop_last(replaces)?);
        }
        row.append(blocks, length);
        self.put_row(bucket, &place.name, &row)?;
        let (less, more) = (UsageRow::of(was), UsageRow::of(&row));
        self.count(bucket, &place.above, |usage| {
            usage.subtract(&less);
            usage.add(&more);
        })?;
        Ok(row)
    }

    /// Claims the blocks, or stores the inline value, of the key generation that this command creates. Returns the row
    /// fields that locate the data.
    ///
    /// # Errors
    /// - The errors of [`claim`], for blocks.
    /// - `InvalidArgument` if the inline value's length differs from `length`.
    /// - `TooLarge` if the inline value is larger than the bucket allows.
    pub(crate) fn take_data(
        &mut self,
        bucket: &BucketRow,
        replication: Replication,
        holder: ClientId,
        data: Data,
        length: u64,
        members: u32,
    ) -> Result<Stored, Stop> {
        match data {
            Data::Blocks { blocks, grants } => {
                claim(self, holder, replication, &grants, &blocks, length)?;
                Ok(Stored { slices: key::slices(&blocks, length), ..Stored::default() })
            }
            Data::Inline(bytes) => {
                let most = read::inline_max_of(self.settings.inline_max, bucket, replication, members);
                if bytes.len() as u64 != length {
                    let message = format!("inline data has {} bytes, but the key length is {length}", bytes.len());
                    return Err(Error::invalid(message).into());
                }
                if length > u64::from(most) {
                    let message =
                        format!("inline data of {length} bytes exceeds the bucket's current maximum of {most}");
                    return Err(Error::new(ErrorCode::TooLarge, message).into());
                }
                if bytes.is_empty() {
                    return Ok(Stored::default());
                }
                let at = value::key(BucketId(bucket.id), self.stamp.sequence);
                let inline_crc32c = Some(crc32c(&bytes));
                self.batch.put(value::TABLE, at.to_vec(), bytes);
                Ok(Stored { slices: Vec::new(), inline_copies: members.max(1), inline_crc32c })
            }
        }
    }
}

/// Deletes a key or one of its versions.
pub(crate) fn delete(tx: &mut Tx<'_>, delete: &DeleteKey) -> Result<Op, Stop> {
    let DeleteKey { address, key, version, conditions, must_exist, bypass } = delete;
    let bucket = tx.bucket(address)?;
    if let Some(version) = wanted_version(&bucket, *version) {
        if *conditions != Conditions::default() {
            let there = version::find(tx.view, &bucket, key.as_bytes(), version)?.filter(|found| !found.is_marker());
            conditions.check(key, there.map(VersionRow::into_row).as_ref())?;
        }
        let bypass = tx.may_bypass(&bucket, *bypass);
        let deleted = tx.delete_versions(&bucket, key.as_bytes(), &[version], bypass)?;
        let deleted = deleted.into_iter().next().transpose()?.unwrap_or_default();
        tx.tell_deleted(&bucket, key, &deleted, true)?;
        return Ok(Op::KeyDeleted(deleted));
    }
    let existing = find_object(tx.view, &bucket, key.as_bytes(), None)?;
    conditions.check(key, existing.as_ref().map(|entry| &entry.row))?;
    if existing.is_none() && *must_exist {
        return Err(no_key(key).into());
    }
    Ok(Op::KeyDeleted(remove(tx, &bucket, key, existing)?))
}

/// Returns the specific version that a request refers to, or `None` if it refers to the current key. In a bucket that
/// never had versioning, the version `null` is the current key.
fn wanted_version(bucket: &BucketRow, version: Option<VersionId>) -> Option<VersionId> {
    version.filter(|version| bucket.versioning() != Versioning::Off || *version != VersionId::Null)
}

/// Deletes several keys or versions, and reports a separate result for each.
pub(crate) fn delete_many(
    tx: &mut Tx<'_>,
    address: &Address,
    keys: Vec<Result<Named, Error>>,
    bypass: bool,
) -> Result<Op, Stop> {
    if keys.len() > DELETE_KEYS_MAX {
        return Err(
            Error::invalid(format!("deleting {} keys exceeds the maximum of {DELETE_KEYS_MAX}", keys.len())).into()
        );
    }
    let bucket = tx.bucket(address)?;
    // The view does not include this command's own deletes. So delete a repeated key only once, and delete all versions
    // of a key in one step.
    let mut seen = BTreeSet::new();
    let mut versions: BTreeMap<KeyName, Vec<(usize, VersionId)>> = BTreeMap::new();
    // Process directory markers last and deepest first, so that a directory's contents are deleted before the check of
    // whether the directory is empty.
    let mut keys: Vec<(usize, Result<Named, Error>)> = keys.into_iter().enumerate().collect();
    keys.sort_by_key(|(_, named)| {
        let key = named.as_ref().map_or(&b""[..], |(key, _)| key.as_bytes());
        (key.ends_with(b"/"), Reverse(key.len()))
    });
    let mut reply = om::DeleteKeysReply {
        errors: vec![ozone_proto::common::v1::Error::default(); keys.len()],
        deleted: vec![om::KeyDeleted::default(); keys.len()],
    };
    for (at, named) in keys {
        let outcome = match named {
            Err(error) => Err(error),
            Ok((key, version)) => {
                let need = Need { object: Object::Key(address.clone(), key.clone(), version), right: Right::Delete };
                match (tx.allows(&need), wanted_version(&bucket, version)) {
                    (Err(Stop::Refused(error)), _) => Err(error),
                    (Err(stop), _) => return Err(stop),
                    (Ok(()), Some(version)) => {
                        versions.entry(key).or_default().push((at, version));
                        Ok(om::KeyDeleted::default())
                    }
                    (Ok(()), None) => match find_object(tx.view, &bucket, key.as_bytes(), None) {
                        Ok(existing) if seen.insert(key.clone()) => match remove(tx, &bucket, &key, existing) {
                            // The failed delete changed nothing, so the other keys can still be deleted.
                            Err(Stop::Refused(error)) if error.code == ErrorCode::ContainsSnapshot => Err(error),
                            removed => Ok(removed?),
                        },
                        Ok(_) => Ok(om::KeyDeleted::default()),
                        Err(Stop::Refused(error)) => Err(error),
                        Err(stop) => return Err(stop),
                    },
                }
            }
        };
        match outcome {
            Ok(deleted) => reply.deleted[at] = deleted,
            Err(error) => reply.errors[at] = error.into(),
        }
    }
    if bucket.versioning() != Versioning::Off
        && let Some(key) = versions.keys().find(|key| seen.contains(*key))
    {
        return Err(Error::invalid(format!("key `{key}` is listed both with and without a version ID")).into());
    }
    let bypass = tx.may_bypass(&bucket, bypass);
    for (key, wanted) in versions {
        let ids: Vec<VersionId> = wanted.iter().map(|(_, version)| *version).collect();
        for ((at, _), deleted) in wanted.iter().zip(tx.delete_versions(&bucket, key.as_bytes(), &ids, bypass)?) {
            match deleted {
                Ok(deleted) => {
                    tx.tell_deleted(&bucket, &key, &deleted, true)?;
                    reply.deleted[*at] = deleted;
                }
                Err(error) => reply.errors[*at] = error.into(),
            }
        }
    }
    Ok(Op::Deleted(reply))
}

/// Deletes the current entry of a key. In a versioned bucket, adds a delete marker even if the key does not exist.
fn remove(tx: &mut Tx<'_>, bucket: &BucketRow, key: &KeyName, existing: Option<Entry>) -> Result<om::KeyDeleted, Stop> {
    let id = BucketId(bucket.id);
    match existing {
        Some(entry) if entry.row.directory != 0 => {
            tree::delete_marker(tx, id, &entry)?;
            Ok(om::KeyDeleted::default())
        }
        Some(entry) => {
            let deleted = tx.delete_key(bucket, &entry.place, Some(&entry.row))?;
            tx.settle(id, &entry.place.above, Emptied::Goes)?;
            tx.tell_deleted(bucket, key, &deleted, false)?;
            Ok(deleted)
        }
        None if bucket.versioning() == Versioning::Off => Ok(om::KeyDeleted::default()),
        None => {
            let place = Place { name: key.as_bytes().to_vec(), above: Vec::new() };
            let deleted = tx.delete_key(bucket, &place, None)?;
            tx.tell_deleted(bucket, key, &deleted, false)?;
            Ok(deleted)
        }
    }
}
