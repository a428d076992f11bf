//! Bucket settings, such as policies and CORS rules: documents that the OM stores for the S3 gateways.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op};

use crate::core::command::{Address, Caller, SettingKind};
use crate::core::transaction::{Tx, empty, find_bucket, find_own_bucket};
use crate::core::{Stop, event};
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
    by: &Caller,
    kind: SettingKind,
    document: Option<Bytes>,
) -> Result<Op, Stop> {
    let mut row = find_own_bucket(tx.view, address)?;
    by.require_owner(&row.owner, format_args!("bucket `{address}`"))?;
    if row.link.is_some() {
        let text = format!("bucket `{address}` is a link: update its source bucket instead");
        return Err(Error::new(ErrorCode::NotSupported, text).into());
    }
    let key = setting::key(BucketId(row.id), kind).to_vec();
    let notifies = if kind == SettingKind::Notification { event::wants(document.as_ref())? } else { row.notifies };
    match document {
        Some(document) => tx.batch.put(setting::TABLE, key, document),
        None if setting::get(tx.view, BucketId(row.id), kind)?.is_none() => return Ok(empty()),
        None => tx.batch.delete(setting::TABLE, key),
    }
    row.settings = tx.stamp.sequence;
    row.notifies = notifies;
    tx.put_bucket(&row)?;
    Ok(empty())
}

/// Returns one setting of a bucket.
///
/// # Errors
/// `BucketNotFound` or `VolumeNotFound` if the bucket does not exist.
pub(crate) fn get(view: &dyn Read, address: &Address, kind: SettingKind) -> Result<om::Setting, Stop> {
    let id = BucketId(find_bucket(view, address)?.id);
    Ok(om::Setting { kind: kind as i32, document: setting::get(view, id, kind)? })
}

/// Returns the owner of a bucket. For a link, returns the source bucket's owner, or the link's own owner if the link
/// does not resolve.
pub(crate) fn owner(view: &dyn Read, address: &Address) -> Result<String, Stop> {
    match find_bucket(view, address) {
        Ok(row) => Ok(row.owner),
        Err(Stop::Refused(_)) => Ok(find_own_bucket(view, address)?.owner),
        Err(stop) => Err(stop),
    }
}

/// Returns all settings of a bucket.
pub(crate) fn all(view: &dyn Read, bucket: BucketId) -> Result<Vec<om::Setting>, Stop> {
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
    use crate::core::test_support::{World, address, bucket};

    #[test]
    fn settings_live_and_go_with_their_bucket() {
        let mut world = World::new(1);
        let (one, two) = (address(&("s3v".into(), "one".into())), address(&("s3v".into(), "two".into())));
        let alice = Caller { user: "alice".into(), ..Caller::default() };
        for address in [&one, &two] {
            world.run(Command::CreateBucket(bucket(address.clone(), "alice", Layout::ObjectStore))).unwrap();
        }
        let put = |address: &Address, by: &Caller, kind, document: Option<&'static str>| Command::PutSetting {
            address: address.clone(),
            by: by.clone(),
            kind,
            document: document.map(Bytes::from),
        };
        let revision = |world: &mut World| {
            world.apply(0);
            assert_eq!(invariants::check(&world.store).unwrap(), Vec::<String>::new());
            let info = read::info_bucket(&world.store, &one, 0, 1).unwrap();
            (info.settings, all(&world.store, BucketId(info.id)).unwrap())
        };
        assert_eq!(revision(&mut world), (0, Vec::new()));
        world.run(put(&one, &alice, SettingKind::Cors, None)).unwrap();
        assert_eq!(revision(&mut world), (0, Vec::new()), "deleting an unset setting is not a change");

        world.run(put(&one, &alice, SettingKind::Cors, Some("c"))).unwrap();
        world.run(put(&two, &alice, SettingKind::Cors, Some(""))).unwrap();
        let (first, _) = revision(&mut world);
        world.run(put(&one, &alice, SettingKind::Policy, Some("p"))).unwrap();
        let (second, both) = revision(&mut world);
        assert!(0 < first && first < second);
        let both: Vec<_> = both.iter().map(|setting| (setting.kind(), setting.document().to_vec())).collect();
        assert_eq!(both, [(SettingKind::Cors, b"c".to_vec()), (SettingKind::Policy, b"p".to_vec())]);
        assert_eq!(get(&world.store, &two, SettingKind::Cors).unwrap().document, Some(Bytes::new()));

        let bob = Caller { user: "bob".into(), ..Caller::default() };
        let denied = world.run(put(&one, &bob, SettingKind::Cors, None)).err();
        assert_eq!(denied, Some(ErrorCode::PermissionDenied));
        world.run(put(&one, &alice, SettingKind::Cors, None)).unwrap();
        let (third, left) = revision(&mut world);
        assert!(second < third && left.len() == 1);

        for address in [&one, &two] {
            world.run(Command::DeleteBucket { address: address.clone() }).unwrap();
        }
        world.apply(0);
        assert_eq!(invariants::check(&world.store).unwrap(), Vec::<String>::new(), "settings must not be orphaned");
    }
}
