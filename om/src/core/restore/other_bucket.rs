//! The source of a restore from another bucket, and the rows that it gives.
//!
//! Such a restore writes what copies by its user would. An entry takes its contents and their description from the
//! source. Its owner, its permissions, its lock and its replication are those of a new entry in the target.

use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_proto::lifecycle::STORAGE_CLASS_HEADER;

use super::Restore;
use crate::core::access::USER_NAMESPACE;
use crate::core::blocks::copy::is_less_durable;
use crate::core::command::{Address, NewAttributes};
use crate::core::{CoreError, NamespaceView, find_bucket};
use crate::tables::bucket::BucketRow;
use crate::tables::key::{AttributesRow, EncryptionRow, KeyRow, MetaRow, Metadata};

/// The permission bits of an entry's owner.
const OWNER: u32 = 0o700;
/// The read bit of others.
const OTHERS_READ: u32 = 0o004;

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

    /// Returns the row of a source with only what its copy inherits.
    ///
    /// The result has a mode only if others may not read the source. Its copy is then private too, as with `cp`.
    pub fn inherited(&self, source: KeyRow) -> KeyRow {
        let is_private = |mode: &u32| self.bucket.posix_permissions && mode & OTHERS_READ == 0;
        let from = source.metadata.attributes.unwrap_or_default();
        let attributes = AttributesRow {
            mode: from.mode.checked_sub(1).filter(is_private).map_or(0, |mode| (mode & OWNER) + 1),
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
}

/// Returns `own` with the attributes of `source` that describe an entry, and have no bearing on access or storage.
fn described_by(source: &AttributesRow, own: AttributesRow) -> AttributesRow {
    let mut extended = own.extended;
    extended.extend(source.extended.iter().filter(|it| it.name.starts_with(USER_NAMESPACE)).cloned());
    extended.sort_by(|a, b| a.name.cmp(&b.name));
    AttributesRow { extended, block_size: source.block_size, crc_format: source.crc_format, ..own }
}

/// Returns the attributes that the copy of an [inherited](OtherBucket::inherited) row requests.
pub(super) fn requested_attributes(inherited: &KeyRow) -> Option<NewAttributes> {
    inherited.metadata.attributes.as_ref()?.mode.checked_sub(1).map(NewAttributes::with_mode)
}

/// Gives the copy `row` the owner and the attributes of a new entry, apart from those that describe it.
pub(super) fn set_ownership(row: &mut KeyRow, (owner, attributes): (String, Option<AttributesRow>)) {
    let attributes = described_by(&row.metadata.attributes.take().unwrap_or_default(), attributes.unwrap_or_default());
    row.metadata.attributes = (attributes != AttributesRow::default()).then_some(attributes);
    row.metadata.owner = owner;
}

/// Returns whether the directory `found` admits nobody whom the copy of the directory `inherited` must not.
pub(super) fn is_as_private(found: &KeyRow, inherited: &KeyRow) -> bool {
    let mode = found.metadata.attributes.as_ref().and_then(|attributes| attributes.mode.checked_sub(1));
    !inherited.has_mode() || mode.is_some_and(|mode| mode & !OWNER == 0)
}

impl Restore {
    /// Returns whether the file `before` has all that a new copy of `source` would inherit.
    pub(super) fn is_copy_of(&self, other: &OtherBucket, before: &KeyRow, source: &KeyRow) -> bool {
        let described = |row: &KeyRow| {
            let Metadata { modified_ms, content_type, meta, attributes, .. } = other.inherited(row.clone()).metadata;
            let meta = MetaRow { encryption: None, ..meta.unwrap_or_default() };
            let attributes = AttributesRow { mode: 0, ..attributes.unwrap_or_default() };
            // A version has the time of its restore.
            (row.object_length(), (!self.is_versioned()).then_some(modified_ms), content_type, meta, attributes)
        };
        before.has_same_data(source) && described(before) == described(source)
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
