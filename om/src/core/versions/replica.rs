//! Replica writes, which copy a version from another store with its ID, time, ETag and lock.
//!
//! Generations still order the versions, so the writer names the version that must precede the new one. A late or
//! repeated write therefore has no effect. A replica write never destroys data that was written in this cluster.

use ozone_common::checksum::crc32c;
use ozone_common::id::BucketId;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, ReplicaWrite};

use super::{object_lock, version};
use crate::core::CoreError;
use crate::core::directories::path::{EntryLocation, find_object};
use crate::core::transaction::Tx;
use crate::tables::bucket::{BucketRow, Versioning};
use crate::tables::key::{KeyRow, LockRow};
use crate::tables::split_u64;
use crate::tables::version::{self as table, VersionId, VersionRow};

/// Returns the generation of the noncurrent version or delete marker that has `id` from another store.
///
/// # Errors
/// `InvalidArgument` if no version of the bucket can have an ID of this form.
pub(super) fn generation_of(
    view: &dyn Read,
    bucket: &BucketRow,
    name: &[u8],
    id: &VersionId,
) -> Result<Option<u64>, CoreError> {
    check_form(bucket, id)?;
    if !bucket.has_foreign_ids {
        return Ok(None);
    }
    let value = view.get(table::FOREIGN, &table::foreign_key(BucketId(bucket.id), name, &id.to_string()))?;
    Ok(value.map(|value| split_u64(table::FOREIGN, &value).map(|(generation, _)| generation)).transpose()?)
}

/// Checks that a version of the bucket can have an ID of this form.
pub(super) fn check_form(bucket: &BucketRow, id: &VersionId) -> Result<(), Error> {
    match id {
        VersionId::Foreign(text) if !bucket.has_foreign_ids => {
            Err(Error::invalid(format!("invalid version id `{}`", text.escape_debug())))
        }
        _ => Ok(()),
    }
}

fn refused(code: ErrorCode, key: &KeyName, reason: &str) -> CoreError {
    Error::new(code, format!("cannot write a replica of `{key}`: {reason}")).into()
}

/// Returns whether all of a row's data came from another store.
fn is_unchanged_replica(row: &KeyRow) -> bool {
    row.is_copy() && row.content.appended == 0 && row.identity.last_lease == 0 && !row.is_open()
}

/// Returns whether an import wrote all of a row's data to `key`, in this site or in the other one.
pub(crate) fn is_imported(key: &KeyName, row: &KeyRow) -> bool {
    let has_moved = row.origin.copied_key_crc32c.is_some_and(|crc| crc != crc32c(key.as_bytes()));
    is_unchanged_replica(row) && !has_moved && (!row.origin.is_replica || row.origin.has_imported_original)
}

impl Tx<'_> {
    /// Gives the row of a new version the identity of its source, if `write` is set.
    pub fn as_replica(
        &mut self,
        bucket: &BucketRow,
        key: &KeyName,
        write: Option<&ReplicaWrite>,
        mut row: KeyRow,
    ) -> Result<KeyRow, CoreError> {
        let Some(write) = write else { return Ok(row) };
        self.check_predecessor(bucket, key, write)?;
        match VersionId::parse(&write.version) {
            Some(VersionId::Null) | None => self.check_replaced(bucket, key, write)?,
            Some(id) => self.claim_id(bucket, key, &id)?,
        }
        if let Some(om::Lock { mode, until_ms, held }) = write.lock {
            bucket.lock.as_ref().ok_or_else(object_lock::not_enabled)?;
            row.metadata.meta.get_or_insert_default().lock = Some(LockRow { mode, until_ms, legal_hold: held });
        }
        if !write.etag_md5.is_empty() {
            // Readers take the number of stored parts from the ETag.
            if !row.content.upload.is_empty() && write.etag_parts != row.content.etag_parts && self.has_data {
                return Err(refused(ErrorCode::InvalidArgument, key, "its ETag has another number of parts"));
            }
            row.content.etag_md5 = write.etag_md5.clone();
            row.content.etag_parts = write.etag_parts;
        }
        row.origin.copied_ms = self.stamp.now_ms;
        row.origin.copied_key_crc32c = Some(crc32c(key.as_bytes()));
        row.origin.is_replica = self.caller.is_other_site;
        row.origin.has_imported_original = row.origin.is_replica && write.is_imported;
        row.origin.foreign_id.clone_from(&write.version);
        row.identity.assigned_id = None;
        row.metadata.modified_ms = write.modified_ms;
        Ok(row)
    }

    /// Copies a delete marker, removes the copied marker `removed`, or follows the erasure of a version.
    pub fn delete_as_replica(
        &mut self,
        bucket: &BucketRow,
        key: &KeyName,
        write: &ReplicaWrite,
        removed: Option<&VersionId>,
    ) -> Result<om::KeyDeleted, CoreError> {
        require_versioning(bucket, key)?;
        if let Some(id) = VersionId::parse(&write.version).filter(|_| write.is_erased) {
            let is_known = check_form(bucket, &id).is_ok();
            return if is_known {
                self.erase_copy(bucket, key, &id, removed == Some(&id))
            } else {
                Ok(Default::default())
            };
        }
        let name = key.as_bytes();
        let Some(id) = removed else {
            let marker = self.new_marker(bucket);
            let marker = self.as_replica(bucket, key, Some(&ReplicaWrite { lock: None, ..write.clone() }), marker)?;
            let existing = find_object(self.view, bucket, name, None)?.map(|entry| entry.row);
            let location = EntryLocation { name: name.to_vec(), ancestors: Vec::new() };
            return self.put_marker(bucket, &location, existing.as_ref(), marker);
        };
        self.check_predecessor(bucket, key, write)?;
        let marker = version::find(self.view, bucket, name, id)?.filter(VersionRow::is_marker);
        // A former primary has its own markers, which the new one may remove.
        let is_replica = bucket.site.is_some_and(|role| role.is_replica);
        if !marker.is_some_and(|marker| is_replica || is_unchanged_replica(&marker.into_row())) {
            let reason = "only a copied delete marker can be removed, not a client's delete in this cluster";
            return Err(refused(ErrorCode::InvalidBucketState, key, reason));
        }
        let mut deleted = self.delete_versions(bucket, name, &[(id.clone(), false)])?;
        Ok(deleted.pop().transpose()?.unwrap_or_default())
    }

    /// Checks that an import may delete a version that its source no longer has. Returns whether the version exists.
    pub fn check_erased_copy(&self, bucket: &BucketRow, key: &KeyName, id: &VersionId) -> Result<bool, CoreError> {
        match version::find(self.view, bucket, key.as_bytes(), id)?.map(VersionRow::into_row) {
            Some(row) if !is_imported(key, &row) => {
                let text = format!("`{key}` stays, because no import has written it");
                Err(Error::new(ErrorCode::PreconditionFailed, text).into())
            }
            found => Ok(found.is_some()),
        }
    }

    fn check_predecessor(&self, bucket: &BucketRow, key: &KeyName, write: &ReplicaWrite) -> Result<(), CoreError> {
        if !self.caller.gateway_authorized {
            return Err(refused(ErrorCode::PermissionDenied, key, "only an S3 gateway can authorize that"));
        }
        let latest = match find_object(self.view, bucket, key.as_bytes(), None)? {
            Some(entry) => Some(entry.row).filter(|row| !row.identity.implicit),
            None if bucket.versioning() == Versioning::Off => None,
            None => table::latest(self.view, BucketId(bucket.id), key.as_bytes())?.map(VersionRow::into_row),
        };
        if latest.as_ref().map(VersionId::of) != VersionId::parse(&write.after_version) {
            return Err(refused(ErrorCode::PreconditionFailed, key, "its latest version is not the expected one"));
        }
        Ok(())
    }

    /// Checks that a replica may replace the key's `null` version.
    fn check_replaced(&self, bucket: &BucketRow, key: &KeyName, write: &ReplicaWrite) -> Result<(), CoreError> {
        let old = version::find(self.view, bucket, key.as_bytes(), &VersionId::Null)?.map(VersionRow::into_row);
        let reason = match old.filter(|old| !old.is_directory()) {
            None => return Ok(()),
            Some(old) if !is_unchanged_replica(&old) => "it would replace an object that was written in this cluster",
            Some(old) if old.metadata.modified_ms > write.modified_ms => "it would replace a newer copy",
            Some(old) => return Ok(object_lock::check_delete(self, &old, false)?),
        };
        Err(refused(ErrorCode::InvalidBucketState, key, reason))
    }

    fn claim_id(&mut self, bucket: &BucketRow, key: &KeyName, id: &VersionId) -> Result<(), CoreError> {
        require_versioning(bucket, key)?;
        if check_form(bucket, id).is_ok()
            && let Some(other) = version::find_stored(self.view, bucket, key.as_bytes(), id)?
        {
            if !other.is_hidden() {
                return Err(refused(ErrorCode::PreconditionFailed, key, "it already has a version with this ID"));
            }
            self.release_id(BucketId(bucket.id), key.as_bytes(), other);
        }
        if !bucket.has_foreign_ids {
            self.put_bucket(&BucketRow { has_foreign_ids: true, ..bucket.clone() })?;
        }
        Ok(())
    }
}

fn require_versioning(bucket: &BucketRow, key: &KeyName) -> Result<(), CoreError> {
    match bucket.versioning() {
        Versioning::Off => Err(refused(ErrorCode::InvalidBucketState, key, "the bucket has no versioning")),
        _ => Ok(()),
    }
}
