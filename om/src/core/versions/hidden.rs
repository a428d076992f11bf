//! Hides the copies of versions that the other site has erased.
//!
//! A hidden version is a noncurrent one that never becomes current again and is never sent anywhere, so the key looks
//! the same on both sites. Its data and its lock stay, so a mistake in the source destroys no copy.
//! Clients can list and read it, except while the bucket stands in for its partner.

use std::collections::BTreeSet;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1 as om;

use super::version;
use crate::core::CoreError;
use crate::core::command::Address;
use crate::core::directories::path::EntryLocation;
use crate::core::site::queue;
use crate::core::site::roles::Writer;
use crate::core::transaction::{Tx, find_bucket};
use crate::tables::bucket::BucketRow;
use crate::tables::key::{Identity, KeyRow, Origin};
use crate::tables::version::{self as table, AssignedId, VersionId, VersionRow};
use crate::tables::{encode, past};

impl Tx<'_> {
    /// Hides the copy of an erased version. If `deletes` is set, deletes it instead, unless a lock protects it.
    pub(super) fn erase_copy(
        &mut self,
        bucket: &BucketRow,
        key: &KeyName,
        id: &VersionId,
        deletes: bool,
    ) -> Result<om::KeyDeleted, CoreError> {
        let role = bucket.site.unwrap_or_default();
        if !(self.caller.gateway_authorized && self.caller.is_other_site && role.is_paired) {
            let text = format!("cannot erase a version of `{key}`: only the source of a paired bucket can");
            return Err(Error::new(ErrorCode::PermissionDenied, text).into());
        }
        let name = key.as_bytes();
        let Some(found) = version::find_stored(self.view, bucket, name, id)?.filter(|found| !found.is_hidden()) else {
            return Ok(om::KeyDeleted::default());
        };
        let row = found.clone().into_row();
        let source_had_it = match role.has_rules {
            true => queue::is_sent(self.view, bucket, name, &row)?,
            false => role.is_replica && row.is_copy(),
        };
        if !row.origin.is_replica && !source_had_it {
            let text = format!("version `{id}` of `{key}` stays, because the other site has never had it");
            return Err(Error::new(ErrorCode::PreconditionFailed, text).into());
        }
        if (deletes || found.is_marker())
            && let Some(Ok(deleted)) = self.delete_versions(bucket, name, &[(id.clone(), false)])?.pop()
        {
            return Ok(deleted);
        }
        self.hide(BucketId(bucket.id), name, found)?;
        Ok(om::KeyDeleted { version: id.to_string(), delete_marker: false })
    }

    fn hide(&mut self, bucket: BucketId, name: &[u8], version: VersionRow) -> Result<(), CoreError> {
        let removed = version.removed;
        let old = version.into_row();
        let mut hidden = old.clone();
        hidden.origin.hidden_ms = self.stamp.now_ms.max(1);
        // A key finds its `null` version through its latest one, which it may now lack.
        let hidden = if old.identity.versioned { hidden } else { self.with_own_id(hidden) };
        if removed != u64::MAX {
            let usage = self.usage(bucket, DirectoryId::ROOT)?;
            usage.subtract_version(&old);
            usage.add_version(&hidden);
            self.replace_version(bucket, name, hidden, removed);
            return Ok(());
        }
        let location = EntryLocation { name: name.to_vec(), ancestors: Vec::new() };
        self.delete_entry(bucket, &location, &old)?;
        self.make_noncurrent(bucket, &location, &old, hidden)?;
        self.reveal_newest(bucket, &location, &BTreeSet::new())
    }

    /// Gives a hidden version another ID, because the source sends a version with its ID again.
    pub(super) fn release_id(&mut self, bucket: BucketId, name: &[u8], hidden: VersionRow) {
        let removed = hidden.removed;
        let row = hidden.into_row();
        if let Some(entry) = table::foreign_key_of(bucket, name, &row) {
            self.batch.delete(table::FOREIGN, entry);
        }
        self.replace_version(bucket, name, self.with_own_id(row), removed);
    }

    fn with_own_id(&self, row: KeyRow) -> KeyRow {
        let id = AssignedId {
            after: row.identity.generation - 1,
            random: self.stamp.now_ms ^ self.stamp.sequence.reverse_bits(),
        };
        KeyRow {
            identity: Identity { versioned: true, assigned_id: Some(id), ..row.identity },
            origin: Origin { foreign_id: String::new(), ..row.origin },
            ..row
        }
    }

    fn replace_version(&mut self, bucket: BucketId, name: &[u8], row: KeyRow, removed: u64) {
        let key = past::key(bucket, name, row.identity.generation);
        self.batch.put(table::TABLE, key, encode(&VersionRow { row: Some(row), removed }));
    }

    /// Returns the bucket in which the command deletes `id`. Even a replica lets a client delete a hidden version,
    /// because the source does not have it.
    pub fn bucket_of_deleted_version(
        &mut self,
        address: &Address,
        key: &KeyName,
        id: &VersionId,
    ) -> Result<BucketRow, CoreError> {
        let refusal = match self.bucket(address) {
            Err(refusal) if self.writer == Writer::Client => refusal,
            found => return found,
        };
        let bucket = find_bucket(self.view, address)?;
        let is_hidden = bucket.site.is_some_and(|role| role.is_replica)
            && version::find(self.view, &bucket, key.as_bytes(), id)?.is_some_and(|found| found.is_hidden());
        if !is_hidden {
            return Err(refusal);
        }
        self.writer = Writer::Maintenance;
        self.bucket(address)
    }
}
