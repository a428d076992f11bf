//! Encrypts the objects that predate their bucket's default encryption, or that a restore has brought back.
//!
//! The bucket's row records that it has a default, so that a write to any other bucket reads nothing more. A KMS key is
//! used with the permissions of the user who stored the default, its *author*.

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_encryption::{SSE_KMS, SSE_S3};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, Author, SettingKind, WorkReason};
use prost::Message;

use super::queue::find_copy;
use crate::core::command::Address;
use crate::core::encryption::{bucket_default, is_required_by, kms_key, malformed_default, uses_kms};
use crate::core::transaction::{Tx, bucket_address};
use crate::core::versions::object_lock;
use crate::core::{CoreError, NamespaceView};
use crate::migrate;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::key::{EncryptionRow, KeyRow};
use crate::tables::{self, corrupt, setting};

/// Returns the cause for which the objects of a bucket with [`BucketRow::lacks_key_author`] wait.
pub(super) fn no_author() -> Error {
    let text = "the default encryption predates the upgrade; set it again to encrypt older objects with its KMS key";
    Error::new(ErrorCode::InvalidBucketState, text)
}

/// Records in `bucket` that its encryption setting is now `document`, and starts or ends the work. The caller must
/// store the row.
pub(crate) fn follow_default(
    tx: &mut Tx<'_>,
    bucket: &mut BucketRow,
    document: Option<&[u8]>,
    has_author: bool,
) -> Result<(), CoreError> {
    let had_default = bucket.has_default_encryption;
    let required = document.filter(|it| migrate::encrypts_objects(tx.stamp.layout) && is_required_by(it));
    if !had_default && required.is_none() {
        return Ok(());
    }
    bucket.has_default_encryption = required.is_some();
    bucket.lacks_key_author = !has_author && required.is_some_and(uses_kms);
    let ledger = tx.ledger(bucket)?;
    match had_default == bucket.has_default_encryption {
        true => ledger.review(),
        false => ledger.recount(),
    }
    if bucket.encrypts_objects() {
        ledger.state.queue_cursor = Some(Bytes::new());
    }
    Ok(())
}

/// Returns whether a bucket has a default encryption that its row does not record.
pub(crate) fn has_unrecorded_default(view: &dyn Read, bucket: &BucketRow) -> Result<bool, CoreError> {
    Ok(!bucket.has_default_encryption && bucket_default(view, bucket)?.is_some())
}

/// Like [`follow_default`], for a setting that release 0.3.0 has stored, in this cluster or in its primary.
pub(crate) fn adopt_default(tx: &mut Tx<'_>, id: BucketId, document: Option<&[u8]>) -> Result<(), CoreError> {
    let Some(mut bucket) = tx.latest_bucket(id)? else { return Ok(()) };
    follow_default(tx, &mut bucket, document, false)?;
    tx.put_bucket(&bucket)
}

/// Returns the encryption that an object gets at the confirmed time `now_ms`.
///
/// A locked version gets the cluster's key. Whoever controls a KMS key could otherwise destroy the version with it.
pub(in crate::core) fn wanted(
    view: &dyn Read,
    bucket: &BucketRow,
    row: &KeyRow,
    now_ms: u64,
) -> Result<om::DefaultEncryption, CoreError> {
    if object_lock::is_locked(row, now_ms) {
        return Ok(om::DefaultEncryption { algorithm: "AES256".to_owned(), ..Default::default() });
    }
    let default = bucket_default(view, bucket)?.and_then(|document| om::DefaultEncryption::decode(document).ok());
    Ok(default.ok_or_else(malformed_default)?)
}

/// Checks that a worker's encryption still is the `wanted` one.
pub(crate) fn check_wanted(wanted: &om::DefaultEncryption, encryption: &EncryptionRow) -> Result<(), Error> {
    let expected = kms_key(wanted).map_or((SSE_S3, ""), |key| (SSE_KMS, key));
    if (encryption.kind, &*encryption.key) == expected {
        return Ok(());
    }
    Err(Error::new(ErrorCode::KeyChanged, "the object's lock or its bucket's encryption changed during the copy"))
}

/// What the service needs to issue the keys for a leased object.
pub(crate) struct KeyRequest {
    pub address: Address,
    pub wanted: om::DefaultEncryption,
    /// The user who must be allowed to use the KMS key, if one is wanted.
    pub author: Option<Author>,
}

/// Returns the keys that a leased row needs.
///
/// # Errors
/// `KeyChanged` if the row has changed, or if its task is not to encrypt the object.
pub(crate) fn key_request(view: &NamespaceView<'_>, id: &om::WorkId, expiry_ms: u64) -> Result<KeyRequest, CoreError> {
    let (bucket, object, task) = find_copy(view, id, expiry_ms)?;
    if task.reason != WorkReason::Encryption {
        return Err(Error::new(ErrorCode::KeyChanged, "the object is not to be encrypted now").into());
    }
    let id = BucketId(bucket.id);
    let address = bucket_address(view, id)?;
    let address = address.ok_or_else(|| corrupt(bucket::NAMES, format_args!("no name for bucket {id}")))?;
    let wanted = wanted(view, &bucket, &object.row, expiry_ms)?;
    if kms_key(&wanted).is_none() {
        return Ok(KeyRequest { address, wanted, author: None });
    }
    let author: Option<Author> = tables::get(view, setting::AUTHORS, &setting::key(id, SettingKind::Encryption))?;
    Ok(KeyRequest { address, wanted, author: Some(author.ok_or_else(no_author)?) })
}
