//! Commits written data as a key, with one function for each [`Intent`]. A PUT takes a single commit.

use bytes::Bytes;
use ozone_common::id::{BucketId, ClientId};
use ozone_common::limits::OBJECT_LENGTH_MAX;
use ozone_common::name::KeyName;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::condition::key_not_found;
use super::encryption::{self, Destination};
use super::in_place;
use super::key::AppendedBlocks;
use crate::core::CoreError;
use crate::core::blocks::copy::{NamedBlocks, Storage};
use crate::core::buckets::replication;
use crate::core::command::{CommitKey, Conditions, Data, Intent, NewObject};
use crate::core::directories::inherit::NewEntry;
use crate::core::directories::path::{Entry, EntryLocation, find_object};
use crate::core::directories::tree;
use crate::core::transaction::Tx;
use crate::core::versions::{assigned_id, object_lock, version};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::event::EventType;
use crate::tables::key::{ChecksumRow, Content, Identity, KeyRow, Metadata, Origin};
use crate::tables::version::{AssignedId, VersionId};

/// The key that a commit changes.
struct Target {
    bucket: BucketRow,
    key: KeyName,
    conditions: Conditions,
}

/// The data of a commit. [`CommitKey`] describes the fields.
struct Written {
    holder: ClientId,
    length: u64,
    data: Data,
    /// The replication of a new row. An append has that of its key.
    replication: Replication,
    members: u32,
}

/// A new object that is not stored yet.
struct NewVersion {
    location: EntryLocation,
    existing: Option<KeyRow>,
    row: KeyRow,
    event: EventType,
    is_bare_marker: bool,
}

/// Creates or replaces a key, or appends to one.
pub(crate) fn commit(tx: &mut Tx<'_>, commit: CommitKey) -> Result<Op, CoreError> {
    let bucket = tx.bucket(&commit.address)?;
    if commit.bucket.is_some_and(|written_for| written_for != BucketId(bucket.id)) {
        // The data was written with the durability and replication of a bucket that has since been deleted.
        let message = format!("bucket `{}` was deleted and recreated during the write", commit.address);
        return Err(Error::new(ErrorCode::BucketChanged, message).into());
    }
    let replication = replication::of_commit(tx, &bucket, &commit)?;
    let CommitKey { holder, key, length, data, intent, conditions, members, .. } = commit;
    let target = Target { bucket, key, conditions };
    let written = Written { holder, length, data, replication, members };
    match intent {
        Intent::Put(object, assigned_id) => {
            let new = target.new_version(tx, written, object, assigned_id)?;
            target.store(tx, new)
        }
        Intent::Replica(object, write) => {
            let new = target.new_version(tx, written, object, None)?;
            let row = tx.as_replica(&target.bucket, &target.key, Some(&write), new.row)?;
            target.store(tx, NewVersion { row, ..new })
        }
        Intent::Append { checksum } => target.append(tx, written, checksum.as_ref()),
        Intent::ExtendInline { .. } => target.extend_inline(tx, written),
    }
}

impl Written {
    /// Claims or stores the data.
    fn into_content(self, tx: &mut Tx<'_>, bucket: &BucketRow, is_encrypted: bool) -> Result<Content, CoreError> {
        let Self { holder, length, data, replication, members } = self;
        if length > OBJECT_LENGTH_MAX {
            let message = format!("object size of {length} bytes exceeds the maximum of {OBJECT_LENGTH_MAX}");
            return Err(Error::new(ErrorCode::TooLarge, message).into());
        }
        tx.store_data(Storage { bucket, replication, is_encrypted }, holder, data, length, tx.stamp.sequence, members)
    }
}

impl Target {
    fn new_version(
        &self,
        tx: &mut Tx<'_>,
        written: Written,
        NewObject { owner, metadata, event, is_bare_marker }: NewObject,
        assigned_id: Option<AssignedId>,
    ) -> Result<NewVersion, CoreError> {
        let Self { bucket, key, conditions } = self;
        let (location, existing) =
            tx.prepare_location(bucket, key, true, NewEntry::of_file(metadata.attributes.as_ref()))?;
        conditions.check(key, existing.as_ref().filter(|row| !row.identity.implicit))?;
        let meta = metadata.meta.as_ref();
        object_lock::check_new(tx, bucket, meta)?;
        if written.length != 0 && tx.has_data {
            encryption::check_default(tx.view, bucket, key, meta, Destination::NewKey)?;
        }
        if let Some(id) = assigned_id
            && !assigned_id::is_available(tx.view, bucket, (&location.name, existing.as_ref()), tx.stamp.sequence, id)?
        {
            let message = format!(
                "cannot commit `{key}` as version `{}`: versioning is no longer enabled, the ID is in use, or the key \
                 was overwritten too often during the write",
                VersionId::Assigned(id)
            );
            return Err(Error::new(ErrorCode::BucketChanged, message).into());
        }
        let data = written.into_content(tx, bucket, meta.is_some_and(|meta| meta.encryption.is_some()))?;
        let owner = tx.stored_owner(bucket, owner);
        let (owner, attributes) =
            tx.ownership_of_object(bucket, &location.ancestors, existing.as_ref(), (owner, None), metadata.attributes)?;
        let row = KeyRow {
            identity: Identity { generation: tx.stamp.sequence, assigned_id, ..Identity::default() },
            content: Content {
                etag_md5: metadata.etag_md5,
                etag_parts: metadata.etag_parts,
                checksum: metadata.checksum,
                ..data
            },
            metadata: Metadata {
                modified_ms: tx.stamp.now_ms,
                content_type: metadata.content_type,
                meta: tx.with_choice(bucket, metadata.meta, metadata.replication),
                attributes,
                owner,
                ..Metadata::default()
            },
            origin: Origin::default(),
        };
        Ok(NewVersion { location, existing, row, event, is_bare_marker })
    }

    fn store(
        &self,
        tx: &mut Tx<'_>,
        NewVersion { location, existing, row, event, is_bare_marker }: NewVersion,
    ) -> Result<Op, CoreError> {
        let Self { bucket, key, .. } = self;
        if bucket.layout() == Layout::FileSystemOptimized && location.name.ends_with(b"/") {
            if row.content.length != 0 {
                let message = format!("`{key}` is a directory path and cannot contain data");
                return Err(Error::new(ErrorCode::NotAFile, message).into());
            }
            if is_bare_marker && let Some(existing) = existing {
                return tree::confirm_directory(tx, bucket, key, Entry { location, row: existing }, row);
            }
            tx.enqueue_directory_event(bucket, event, key, &row)?;
            return tree::put_directory_marker(tx, bucket, &location, existing, row);
        }
        let length = row.object_length();
        let etag = (row.content.etag_md5.clone(), row.content.etag_parts);
        let committed = tx.put_key(bucket, &location, existing.as_ref(), row)?;
        tx.enqueue_created_event(bucket, event, key, length, &committed, etag)?;
        Ok(Op::KeyCommitted(committed))
    }

    fn cannot_append(&self, code: ErrorCode, reason: &str) -> CoreError {
        Error::new(code, format!("cannot append to `{}`: {reason}", self.key)).into()
    }

    /// Returns the key's entry, after the checks that both kinds of append need.
    fn find_appendable(&self, tx: &Tx<'_>) -> Result<Entry, CoreError> {
        let Self { bucket, key, conditions } = self;
        version::require_unversioned(bucket, "appending to a key", "write the whole key in one commit")?;
        let entry = find_object(tx.view, bucket, key.as_bytes(), None)?.ok_or_else(|| key_not_found(key))?;
        conditions.check(key, Some(&entry.row))?;
        if entry.row.is_open() {
            return Err(self.cannot_append(ErrorCode::LeaseHeld, "it is an open file"));
        }
        if entry.row.is_subdirectory() || entry.row.encryption().is_some() {
            return Err(self.cannot_append(ErrorCode::NotSupported, "it is a directory or encrypted"));
        }
        encryption::check_default(tx.view, bucket, key, None, Destination::ExistingKey)?;
        Ok(entry)
    }

    /// Appends blocks atomically: a reader sees either all of the new data or none of it.
    fn append(&self, tx: &mut Tx<'_>, written: Written, checksum: Option<&ChecksumRow>) -> Result<Op, CoreError> {
        let Entry { location, row } = self.find_appendable(tx)?;
        let Written { holder, length, data: Data::Blocks { blocks: new, grants, shared }, .. } = written else {
            return Err(Error::invalid("cannot append inline data").into());
        };
        if row.is_inline() {
            return Err(self.cannot_append(ErrorCode::NotSupported, "it is an inline value"));
        }
        let named = NamedBlocks { holder, new, grants, shared, length, born: tx.stamp.sequence };
        let appended = AppendedBlocks {
            slices: tx.take_blocks(Storage::of(&self.bucket, &row), named)?,
            modified_ms: tx.stamp.now_ms,
            checksum,
            replaced_blocks: 0,
            segments: Vec::new(),
        };
        let row = tx.append(BucketId(self.bucket.id), &location, &row, appended)?;
        self.report_append(tx, &row)
    }

    fn extend_inline(&self, tx: &mut Tx<'_>, written: Written) -> Result<Op, CoreError> {
        let Entry { location, row: old } = self.find_appendable(tx)?;
        if tx.has_data && !in_place::continues_inline(tx, &self.bucket, &old, &written.data, written.length)? {
            let reason = "the key must be an inline value, and the data an inline value that begins with it";
            return Err(self.cannot_append(ErrorCode::InvalidArgument, reason));
        }
        let content = written.into_content(tx, &self.bucket, false)?;
        let row = old.with_new_data(content, tx.stamp.sequence, tx.stamp.now_ms);
        tx.replace_data(BucketId(self.bucket.id), &location, old, &row)?;
        self.report_append(tx, &row)
    }

    fn report_append(&self, tx: &mut Tx<'_>, row: &KeyRow) -> Result<Op, CoreError> {
        let generation = row.client_generation();
        let committed = om::KeyCommitted {
            generation,
            modified_ms: row.metadata.modified_ms,
            replaced: true,
            ..Default::default()
        };
        tx.enqueue_created_event(
            &self.bucket,
            EventType::Put,
            &self.key,
            row.content.length,
            &committed,
            (Bytes::new(), 0),
        )?;
        Ok(Op::KeyCommitted(committed))
    }
}
