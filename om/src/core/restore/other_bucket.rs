//! The source of a restore from another bucket, and the rows that it gives.
//!
//! Such a restore writes what copies by its user would. An entry takes its contents and their description from the
//! source. Its owner, its permissions, its lock and its replication are those of a new entry in the target.
//!
//! A copy is *private*, so only its owner has permissions, if its source or any directory above that was closed to
//! another user. Each entry has such a mode itself, because the directories that the target has already keep theirs.

use std::sync::Arc;

use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_proto::inode::{DIRECTORY_MODE, FILE_MODE};
use ozone_proto::lifecycle::STORAGE_CLASS_HEADER;

use super::Restore;
use crate::core::access::{EXECUTE, Inode, READ, USER_NAMESPACE};
use crate::core::blocks::copy::is_less_durable;
use crate::core::command::{Address, NewAttributes};
use crate::core::directories::path::Directory;
use crate::core::{CoreError, NamespaceView, find_bucket};
use crate::tables::bucket::BucketRow;
use crate::tables::key::{AttributesRow, EncryptionRow, KeyRow, MetaRow, Metadata};

/// The permission bits of an entry's owner.
pub(super) const OWNER: u32 = 0o700;

/// The cause for which a private copy is skipped if its mode would have no effect.
pub(super) const NEEDS_MODES: &str =
    "it is private in the source, and the target does not enforce modes; turn on the target's POSIX permissions";

/// The bucket of a restore's source, if that is not the bucket that it changes.
#[derive(Debug)]
pub(super) struct OtherBucket {
    /// The name that the user has given, which may be a link's.
    pub address: Address,
    pub bucket: BucketRow,
}

impl OtherBucket {
    /// Finds the source of a restore into the bucket `target`, and checks that its rows suit that bucket.
    pub fn find(
        view: &NamespaceView<'_>,
        address: &Address,
        (name, target): (&Address, &BucketRow),
    ) -> Result<Self, CoreError> {
        let bucket = find_bucket(view, address)?;
        let (code, reason) = if bucket.id == target.id {
            (ErrorCode::InvalidArgument, "they are the same bucket; use one name for it")
        } else if bucket.layout() != target.layout() {
            (ErrorCode::NotSupported, "only one of them has directories; restore to a bucket of the same layout")
        } else if is_less_durable(&bucket, target) {
            (ErrorCode::NotSupported, "only the source has the durability `memory`; copy the keys instead")
        } else {
            return Ok(Self { address: address.clone(), bucket });
        };
        Err(Error::new(code, format!("cannot restore from `{address}` to `{name}`: {reason}")).into())
    }

    /// Returns whether the mode or the POSIX ACL of this bucket's entry keeps anybody but its owner from reading it.
    pub fn is_closed(&self, row: &KeyRow) -> bool {
        let wanted = if row.is_directory() { READ | EXECUTE } else { READ };
        self.bucket.posix_permissions && !Inode::new("", row).allows_others(wanted)
    }

    /// Returns whether all copies in `target` of entries below this bucket's `root` and `ancestors` are private.
    pub fn is_closed_below(&self, root: &KeyRow, ancestors: &[Arc<Directory>], target: &BucketRow) -> bool {
        // Only grants admit users to a bucket that is not shared.
        let is_shared = self.bucket.posix_permissions && root.has_mode();
        !is_shared && target.is_shared()
            || self.is_closed(root)
            || ancestors.iter().any(|directory| self.is_closed(&directory.row))
    }
}

/// Returns the row of a source with only what its copy inherits. It has a mode exactly if the copy `is_private`.
pub(super) fn inherited(source: KeyRow, is_private: bool) -> KeyRow {
    let default_mode = if source.is_directory() { DIRECTORY_MODE } else { FILE_MODE };
    let from = source.metadata.attributes.unwrap_or_default();
    let attributes = AttributesRow {
        mode: if is_private { (from.mode.checked_sub(1).unwrap_or(default_mode) & OWNER) + 1 } else { 0 },
        ..described_by(&from, AttributesRow::default())
    };
    // An implicit directory may still have the metadata of a deleted marker.
    let is_visible = !source.identity.implicit;
    let from = source.metadata.meta.filter(|_| is_visible).unwrap_or_default();
    let meta = MetaRow {
        headers: from.headers.into_iter().filter(|header| header.name != STORAGE_CLASS_HEADER).collect(),
        user: from.user,
        tags: from.tags,
        encryption: from.encryption.map(|encryption| EncryptionRow { is_added: false, ..encryption }),
        ..MetaRow::default()
    };
    let metadata = Metadata {
        modified_ms: source.metadata.modified_ms,
        content_type: if is_visible { source.metadata.content_type } else { 0 },
        meta: meta.unless_empty(),
        attributes: (attributes != AttributesRow::default()).then_some(attributes),
        ..Metadata::default()
    };
    KeyRow { metadata, ..source }
}

/// Returns `own` with the attributes of `source` that describe an entry, and have no bearing on access or storage.
fn described_by(source: &AttributesRow, own: AttributesRow) -> AttributesRow {
    let mut extended = own.extended;
    extended.extend(source.extended.iter().filter(|it| it.name.starts_with(USER_NAMESPACE)).cloned());
    extended.sort_by(|a, b| a.name.cmp(&b.name));
    AttributesRow { extended, block_size: source.block_size, crc_format: source.crc_format, ..own }
}

/// Returns the attributes that the copy of an [`inherited`] row requests.
pub(super) fn requested_attributes(inherited: &KeyRow) -> Option<NewAttributes> {
    inherited.metadata.attributes.as_ref()?.mode.checked_sub(1).map(NewAttributes::with_mode)
}

/// Gives the copy `row` the owner and the attributes of a new entry, apart from those that describe it.
pub(super) fn set_ownership(row: &mut KeyRow, (owner, attributes): (String, Option<AttributesRow>)) {
    let attributes = described_by(&row.metadata.attributes.take().unwrap_or_default(), attributes.unwrap_or_default());
    row.metadata.attributes = (attributes != AttributesRow::default()).then_some(attributes);
    row.metadata.owner = owner;
}

/// Returns whether the entry `found` admits nobody whom the copy of the row `inherited` must not.
pub(super) fn is_as_private(found: &KeyRow, inherited: &KeyRow) -> bool {
    let mode = found.metadata.attributes.as_ref().and_then(|attributes| attributes.mode.checked_sub(1));
    !inherited.has_mode() || mode.is_some_and(|mode| mode & !OWNER == 0)
}

impl Restore {
    /// Returns whether the file `before` has all that a new copy of the [`inherited`] row `source` would have.
    pub(super) fn is_copy_of(&self, before: &KeyRow, source: &KeyRow) -> bool {
        let described = |row: &KeyRow| {
            let Metadata { modified_ms, content_type, meta, attributes, .. } = inherited(row.clone(), false).metadata;
            let meta = MetaRow { encryption: None, ..meta.unwrap_or_default() };
            // A version has the time of its restore.
            (row.object_length(), (!self.is_versioned()).then_some(modified_ms), content_type, meta, attributes)
        };
        before.has_same_data(source) && described(before) == described(source) && is_as_private(before, source)
    }

    /// Fails if the source in another bucket is gone. Nothing keeps its owner from deleting it, and its rows may then
    /// only await reclaiming.
    pub(super) fn require_source(&self, view: &NamespaceView<'_>) -> Result<(), CoreError> {
        let Some(OtherBucket { address, .. }) = &self.other else { return Ok(()) };
        if find_bucket(view, address)?.id != self.row.source_bucket {
            let text = format!("`{address}` is no longer the bucket that it was at the start of the restore");
            return Err(Error::new(ErrorCode::BucketNotFound, text).into());
        }
        if let Some(sequence) = self.snapshot()
            && self.scope().at(view, sequence)?.is_none()
        {
            let text = format!("snapshot `{}` of `{address}` was deleted during the restore", self.row.source.snapshot);
            return Err(Error::new(ErrorCode::SnapshotNotFound, text).into());
        }
        Ok(())
    }

    /// Returns the bucket that has the source.
    pub(super) fn source_bucket(&self) -> &BucketRow {
        self.other.as_ref().map_or(&self.bucket, |other| &other.bucket)
    }

    pub(super) fn source_id(&self) -> BucketId {
        BucketId(self.source_bucket().id)
    }

    pub(super) fn source_address(&self) -> &Address {
        self.other.as_ref().map_or(&self.address, |other| &other.address)
    }
}
