//! Bucket settings, such as policies and CORS rules: documents that the OM stores for the S3 gateways.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_iceberg::TableName;
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op};
use prost::Message;

use super::job;
use crate::core::command::{Address, Caller, SettingKind};
use crate::core::directories::path;
use crate::core::transaction::{Tx, empty_response, find_bucket, find_bucket_or_link};
use crate::core::{CoreError, event};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::setting;

/// LIMIT: maximum size of a setting in bytes. S3 limits a policy by its length, and other settings by their number of
/// entries, which the gateway checks.
pub(crate) const fn length_max(kind: SettingKind) -> usize {
    match kind {
        SettingKind::Policy => 20 << 10,
        _ => 512 << 10,
    }
}

/// Stores a bucket setting, or deletes the setting if `document` is `None`.
pub(crate) fn put(
    tx: &mut Tx<'_>,
    address: &Address,
    caller: &Caller,
    kind: SettingKind,
    document: Option<Bytes>,
) -> Result<Op, CoreError> {
    let find = if super::link::passes_on(kind) { find_bucket } else { find_bucket_or_link };
    let row = find(tx.view, address)?;
    let mut row = tx.latest_bucket(BucketId(row.id))?.unwrap_or(row);
    caller.require_owner(&row.owner, format_args!("bucket `{address}`"))?;
    if row.link.is_some() {
        let text = format!("bucket `{address}` is a link: update its source bucket instead");
        return Err(Error::new(ErrorCode::NotSupported, text).into());
    }
    job::check_change(tx.view, caller, BucketId(row.id), kind)?;
    if kind == SettingKind::Policy {
        let source = super::link::follow(tx.view, address)?.0.unwrap_or_else(|| address.clone());
        let old = setting::get(tx.view, BucketId(row.id), kind)?;
        super::share::check_new(tx.view, caller, (&source, &row), [old.as_deref(), document.as_deref()])?;
    }
    let has_author = document.as_ref().is_some_and(|document| job::has_author(kind, document));
    let key = setting::key(BucketId(row.id), kind).to_vec();
    let notifies = if kind == SettingKind::Notification {
        // Earlier events belong to the rules that this command replaces.
        event::queue::dispatch(tx, BucketId(row.id))?;
        !event::rules::parse(document.as_ref())?.is_empty()
    } else {
        row.has_notifications
    };
    if kind == SettingKind::Lifecycle && setting::get(tx.view, BucketId(row.id), kind)? != document {
        check_no_tables(tx, &row, document.clone())?;
        tx.change_rules(&mut row, document.clone())?;
    }
    if kind == SettingKind::Encryption {
        crate::core::work::encryption::follow_default(tx, &mut row, document.as_deref(), true)?;
    }
    match document {
        Some(document) => tx.batch.put(setting::TABLE, key, document),
        None if setting::get(tx.view, BucketId(row.id), kind)?.is_none() => return Ok(empty_response()),
        None => tx.batch.delete(setting::TABLE, key),
    }
    job::record(tx, &caller.as_author(), BucketId(row.id), kind, has_author);
    row.settings_revision = tx.stamp.sequence;
    row.has_notifications = notifies;
    tx.put_bucket(&row)?;
    Ok(empty_response())
}

/// Refuses expiry in an Iceberg warehouse, whose tables need files of any age.
fn check_no_tables(tx: &Tx<'_>, bucket: &BucketRow, document: Option<Bytes>) -> Result<(), CoreError> {
    let can_have_tables = bucket.layout() == Layout::FileSystemOptimized;
    if !can_have_tables || path::find(tx.view, bucket, TableName::CATALOG.as_bytes(), None)?.is_none() {
        return Ok(());
    }
    let lifecycle = om::Lifecycle::decode(document.unwrap_or_default()).map_err(|it| Error::invalid(it.to_string()))?;
    if lifecycle.rules.iter().any(om::lifecycle::Rule::expires_keys) {
        let text = "the bucket has Iceberg tables in `.ozone-catalog`, and expiry would delete files that they need";
        return Err(Error::new(ErrorCode::InvalidBucketState, text).into());
    }
    Ok(())
}

/// Returns one setting of a bucket.
///
/// # Errors
/// `BucketNotFound` or `VolumeNotFound` if the bucket does not exist.
pub(crate) fn get(view: &dyn Read, address: &Address, kind: SettingKind) -> Result<om::Setting, CoreError> {
    let id = BucketId(find_bucket(view, address)?.id);
    Ok(om::Setting { kind: kind as i32, document: setting::get(view, id, kind)? })
}

/// Returns the owner of a bucket. For a link, returns the source bucket's owner, or the link's own owner if the link
/// does not resolve.
pub(crate) fn owner(view: &dyn Read, address: &Address) -> Result<String, CoreError> {
    match find_bucket(view, address) {
        Ok(row) => Ok(row.owner),
        Err(CoreError::Rejected(_)) => Ok(find_bucket_or_link(view, address)?.owner),
        Err(error) => Err(error),
    }
}

/// Returns all settings of a bucket.
pub(crate) fn all(view: &dyn Read, bucket: BucketId) -> Result<Vec<om::Setting>, CoreError> {
    let mut found = Vec::new();
    for entry in view.scan_prefix(setting::TABLE, &bucket.get().to_be_bytes(), Bound::Unbounded)? {
        let (key, document) = entry?;
        found.push(om::Setting { kind: setting::split(&key)?.1 as i32, document: Some(document) });
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::command::{Command, Layout};
    use crate::core::invariants;
    use crate::core::queries::read;
    use crate::core::test_support::{CoreFixture, address, bucket};

    #[test]
    fn settings_are_stored_and_deleted_with_bucket() {
        let mut fixture = CoreFixture::new(1);
        let (one, two) = (address(&("s3v".into(), "one".into())), address(&("s3v".into(), "two".into())));
        let alice = Caller { user: "alice".into(), ..Caller::default() };
        for address in [&one, &two] {
            fixture.run(Command::CreateBucket(bucket(address.clone(), "alice", Layout::ObjectStore))).unwrap();
        }
        let put = |address: &Address, caller: &Caller, kind, document: Option<&'static str>| Command::PutSetting {
            address: address.clone(),
            caller: caller.clone(),
            kind,
            document: document.map(Bytes::from),
        };
        let revision = |fixture: &mut CoreFixture| {
            fixture.apply(0);
            assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new());
            let info = read::info_bucket(&fixture.store, &one, 0, 1).unwrap();
            (info.settings, all(&fixture.store, BucketId(info.id)).unwrap())
        };
        assert_eq!(revision(&mut fixture), (0, Vec::new()));
        fixture.run(put(&one, &alice, SettingKind::Cors, None)).unwrap();
        assert_eq!(revision(&mut fixture), (0, Vec::new()), "deleting an unset setting is not a change");

        fixture.run(put(&one, &alice, SettingKind::Cors, Some("c"))).unwrap();
        fixture.run(put(&two, &alice, SettingKind::Cors, Some(""))).unwrap();
        let (first, _) = revision(&mut fixture);
        fixture.run(put(&one, &alice, SettingKind::Policy, Some("p"))).unwrap();
        let (second, both) = revision(&mut fixture);
        assert!(0 < first && first < second);
        let both: Vec<_> = both.iter().map(|setting| (setting.kind(), setting.document().to_vec())).collect();
        assert_eq!(both, [(SettingKind::Cors, b"c".to_vec()), (SettingKind::Policy, b"p".to_vec())]);
        assert_eq!(get(&fixture.store, &two, SettingKind::Cors).unwrap().document, Some(Bytes::new()));

        let bob = Caller { user: "bob".into(), ..Caller::default() };
        let denied = fixture.run(put(&one, &bob, SettingKind::Cors, None)).err();
        assert_eq!(denied, Some(ErrorCode::PermissionDenied));
        fixture.run(put(&one, &alice, SettingKind::Cors, None)).unwrap();
        let (third, remaining) = revision(&mut fixture);
        assert!(second < third && remaining.len() == 1);

        for address in [&one, &two] {
            fixture.run(Command::DeleteBucket { address: address.clone() }).unwrap();
        }
        fixture.apply(0);
        assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new(), "settings must not be orphaned");
    }
}
