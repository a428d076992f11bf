//! How a bucket's public access block and object ownership apply to native ACLs, and so to every protocol.
//!
//! A stored setting always applies. S3's defaults, which block public access and enforce the bucket's owner, apply only
//! to the buckets of `s3v` and of tenants. Other buckets are not S3's, and their users share them through `world`
//! entries and ownership.
//!
//! The settings are read only once a public entry or another user's ownership matters, so owners do not pay for them.

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::name::S3_VOLUME;
use ozone_kvstore::Read;
use ozone_proto::om::v1::{ObjectOwnership, OwnershipControls, PublicAccessBlock, SettingKind};
use prost::Message;

use crate::core::command::CreateBucket;
use crate::core::identity::acl::owner_of;
use crate::core::identity::tenant::is_tenant;
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView};
use crate::migrate;
use crate::tables::acl::AclRow;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::key::KeyRow;
use crate::tables::setting;

fn is_s3_volume(view: &dyn Read, name: &str) -> Result<bool, CoreError> {
    Ok(name == S3_VOLUME || is_tenant(view, name)?)
}

/// Returns whether S3's defaults apply to the bucket.
pub(crate) fn is_s3_bucket(view: &dyn Read, row: &BucketRow) -> Result<bool, CoreError> {
    match view.get(bucket::NAMES, &bucket::name_key(BucketId(row.id)))? {
        Some(name) => is_s3_volume(view, bucket::split(&name)?.0),
        None => Ok(false),
    }
}

fn document(view: &NamespaceView<'_>, bucket: &BucketRow, kind: SettingKind) -> Result<Option<Bytes>, CoreError> {
    Ok(if bucket.settings_revision == 0 { None } else { setting::get(view, BucketId(bucket.id), kind)? })
}

/// Returns the block in `stored`. Without a document, public ACLs are blocked if `has_defaults` says so.
fn parse_block(
    stored: Option<Bytes>,
    has_defaults: impl FnOnce() -> Result<bool, CoreError>,
) -> Result<PublicAccessBlock, CoreError> {
    let is_blocked = match stored.map(PublicAccessBlock::decode) {
        Some(Ok(block)) if !block.removed => return Ok(block),
        Some(Ok(_)) => false,
        // Earlier releases stored any document. A malformed one grants nothing.
        Some(Err(_)) => true,
        None => has_defaults()?,
    };
    Ok(PublicAccessBlock { block_public_acls: is_blocked, ignore_public_acls: is_blocked, ..Default::default() })
}

/// Returns the public access block that applies to the native ACLs of a bucket, its prefixes and its keys.
pub(crate) fn public_access_block(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
) -> Result<PublicAccessBlock, CoreError> {
    let stored = document(view, bucket, SettingKind::PublicAccessBlock)?;
    parse_block(stored, || Ok(is_s3_bucket(view, bucket)? && !migrate::keeps_public_entries(view, bucket)?))
}

/// Like [`public_access_block`], for a bucket that does not exist yet.
pub(crate) fn initial_block(view: &NamespaceView<'_>, create: &CreateBucket) -> Result<PublicAccessBlock, CoreError> {
    let stored = create.settings.iter().rfind(|(kind, _)| *kind == SettingKind::PublicAccessBlock);
    let has_defaults = || is_s3_volume(view, create.address.volume.as_str());
    parse_block(stored.map(|(_, document)| document.clone()), has_defaults)
}

/// Returns whether the bucket's own ACL opens it, or the keys that inherit from it, to all users.
pub(crate) fn has_public_acl(view: &NamespaceView<'_>, bucket: &BucketRow) -> Result<bool, CoreError> {
    Ok(bucket.acl.iter().any(AclRow::is_public) && !public_access_block(view, bucket)?.ignore_public_acls)
}

/// Returns whether the bucket has `BucketOwnerEnforced`.
pub(crate) fn enforces_owner(view: &NamespaceView<'_>, bucket: &BucketRow) -> Result<bool, CoreError> {
    Ok(match document(view, bucket, SettingKind::OwnershipControls)?.map(OwnershipControls::decode) {
        Some(Ok(controls)) => controls.ownership() == ObjectOwnership::BucketOwnerEnforced,
        Some(Err(_)) => true,
        None => is_s3_bucket(view, bucket)?,
    })
}

/// Returns whether the bucket's owner owns each entry that does not [need its own owner](needs_own_owner).
pub(crate) fn is_owner_enforced(view: &NamespaceView<'_>, bucket: &BucketRow) -> Result<bool, CoreError> {
    Ok(!bucket.is_shared() && enforces_owner(view, bucket)?)
}

/// Returns whether POSIX permissions decide on the entry, which they cannot do without its owner.
pub(crate) fn needs_own_owner(bucket: &BucketRow, row: &KeyRow) -> bool {
    bucket.is_shared() || bucket.posix_permissions && row.has_mode()
}

/// Returns the user who has an owner's permissions on a key or directory.
pub(crate) fn effective_owner<'a>(
    view: &NamespaceView<'_>,
    bucket: &'a BucketRow,
    row: &'a KeyRow,
) -> Result<&'a str, CoreError> {
    let is_overridden =
        !row.metadata.owner.is_empty() && !needs_own_owner(bucket, row) && enforces_owner(view, bucket)?;
    Ok(if is_overridden { &bucket.owner } else { owner_of(row, bucket) })
}

impl Tx<'_> {
    /// Gives a new key, version or directory to the bucket's owner if the bucket enforces that.
    pub fn with_enforced_owner(&self, bucket: &BucketRow, mut row: KeyRow) -> Result<KeyRow, CoreError> {
        if !row.metadata.owner.is_empty() && !needs_own_owner(bucket, &row) && enforces_owner(self.view, bucket)? {
            row.metadata.owner.clear();
        }
        Ok(row)
    }
}
