//! Decides who may replace stored bytes of a key that keeps its owner, ACLs and tags.
//!
//! A truncate does that openly. An append to an inline value, a merge of blocks and a rewrite claim to keep the bytes.
//! The OM does not read blocks, and a CRC can be forged, so it believes that claim only from a gateway.

use ozone_common::id::BucketId;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};

use crate::core::CoreError;
use crate::core::buckets::controls;
use crate::core::command::Data;
use crate::core::transaction::Tx;
use crate::tables::bucket::BucketRow;
use crate::tables::key::KeyRow;
use crate::tables::value;

/// Returns whether `data` is known to begin with all bytes of `old`, which must be inline or empty.
pub(crate) fn continues_inline(
    tx: &Tx<'_>,
    bucket: &BucketRow,
    old: &KeyRow,
    data: &Data,
    length: u64,
) -> Result<bool, CoreError> {
    let Some((prefix, _)) = value::get(tx.view, BucketId(bucket.id), old)? else { return Ok(old.content.length == 0) };
    Ok(match data {
        Data::Inline(bytes) if old.encryption().is_none() => bytes.starts_with(&prefix),
        _ => length >= old.content.length && (!tx.caller.direct || is_owned(tx, bucket, old)?),
    })
}

/// Returns whether the caller owns the key or its bucket, or needs no permissions in it.
pub(crate) fn is_owned(tx: &Tx<'_>, bucket: &BucketRow, row: &KeyRow) -> Result<bool, CoreError> {
    let caller = &tx.caller;
    Ok(caller.admin
        || bucket.posix_permissions && caller.superuser
        || caller.is(&bucket.owner)
        || caller.is(controls::effective_owner(tx.view, bucket, row)?))
}

/// Returns whether a caller who may read and write the key may replace its bytes with any others.
///
/// As in any filesystem, such a caller may. But tags and S3 grants were given to the old bytes, by a user with the
/// permission to do so, and an overwrite would lose them.
pub(crate) fn may_replace(tx: &Tx<'_>, bucket: &BucketRow, row: &KeyRow) -> Result<bool, CoreError> {
    let has_labels = row.metadata.meta.as_ref().is_some_and(|meta| !meta.tags.is_empty() || meta.s3_acl.is_some());
    let is_from_this_lease = row.is_open() && row.identity.generation >= row.identity.lease;
    Ok(!has_labels || is_from_this_lease || !tx.settings.enforces_acls(&tx.caller) || is_owned(tx, bucket, row)?)
}

/// Fails with `PermissionDenied` unless [`may_replace`] holds.
pub(crate) fn check_replace(tx: &Tx<'_>, bucket: &BucketRow, key: &KeyName, row: &KeyRow) -> Result<(), CoreError> {
    if may_replace(tx, bucket, row)? {
        return Ok(());
    }
    let text = format!(
        "user `{}` may not replace the data of `{key}` and keep its tags or S3 ACL; overwrite the key, or ask its owner",
        tx.caller.user
    );
    Err(Error::new(ErrorCode::PermissionDenied, text).into())
}
