//! Bucket links: bucket names that point to a source bucket, possibly in another volume.
//!
//! An operation through a link uses the source bucket's keys, ACLs, quotas and snapshots. Operations on the name itself
//! (describing it, deleting it, changing its owner) apply to the link. As in Apache Ozone, the source's tags, lifecycle
//! rules and S3 ACL can be changed through a link, but not its other properties.

use ozone_common::name::{BucketName, VolumeName};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::SettingKind;

use crate::core::CoreError;
use crate::core::command::Address;
use crate::core::transaction::find_bucket_or_link;
use crate::tables::bucket::BucketRow;
use crate::tables::{bucket, corrupt};

/// LIMIT: maximum length of a chain of links.
const CHAIN_MAX: usize = 16;

/// Returns the address that a link points to, or `None` if `row` is not a link.
pub(crate) fn target(row: &BucketRow) -> Result<Option<Address>, CoreError> {
    let Some(link) = &row.link else { return Ok(None) };
    let invalid = |error: Error| corrupt(bucket::TABLE, error);
    Ok(Some(Address {
        volume: VolumeName::new(&*link.volume).map_err(invalid)?,
        bucket: BucketName::new(&*link.bucket).map_err(invalid)?,
    }))
}

/// Returns whether a change of this setting passes through a link.
pub(crate) const fn passes_on(kind: SettingKind) -> bool {
    matches!(kind, SettingKind::Acl | SettingKind::Lifecycle)
}

/// Follows links from `address` and returns the final bucket's row, with that bucket's address if a link was followed.
///
/// # Errors
/// - `BucketNotFound` or `VolumeNotFound` if a bucket or volume in the chain does not exist.
/// - `LinkLoop` if the links form a loop or the chain is too long.
pub(crate) fn follow(view: &dyn Read, address: &Address) -> Result<(Option<Address>, BucketRow), CoreError> {
    let mut row = find_bucket_or_link(view, address)?;
    let mut resolved = None;
    for _ in 0..=CHAIN_MAX {
        let Some(next) = target(&row)? else { return Ok((resolved, row)) };
        row = find_bucket_or_link(view, &next)?;
        resolved = Some(next);
    }
    let text = format!("bucket link `{address}` forms a loop or a chain of more than {CHAIN_MAX} links");
    Err(Error::new(ErrorCode::LinkLoop, text).into())
}

#[cfg(test)]
mod tests {
    use ozone_common::ErrorCode;
    use ozone_proto::om::v1 as om;

    use crate::core::command::*;
    use crate::core::invariants;
    use crate::core::queries::{list, read};
    use crate::core::test_support::{CoreFixture, address, bucket, delete, put};

    fn address_of(volume: &str, bucket: &str) -> Address {
        address(&(volume.to_owned(), bucket.to_owned()))
    }

    fn create(fixture: &mut CoreFixture, address: Address, source: Option<Address>) -> Result<(), ErrorCode> {
        let create = CreateBucket { source, ..bucket(address, "alice", Layout::ObjectStore) };
        fixture.run(Command::CreateBucket(create)).map(drop)
    }

    fn put_key(fixture: &mut CoreFixture, address: &Address, key: &[u8]) -> Result<(), ErrorCode> {
        fixture.run(Command::CommitKey(put(address.clone(), key, "alice", "x"))).map(drop)
    }

    #[test]
    fn resolves_links_and_rejects_dangling_links_and_loops() {
        let mut fixture = CoreFixture::new(1);
        let (real, link, chain) = (address_of("one", "real"), address_of("two", "link"), address_of("three", "chain"));
        let caller = Caller { user: "alice".into(), ..Caller::default() };
        create(&mut fixture, real.clone(), None).unwrap();
        // A link can be created before its source bucket.
        create(&mut fixture, chain.clone(), Some(link.clone())).unwrap();
        assert_eq!(put_key(&mut fixture, &chain, b"k"), Err(ErrorCode::VolumeNotFound));
        create(&mut fixture, link.clone(), Some(real.clone())).unwrap();
        put_key(&mut fixture, &chain, b"k").unwrap();
        let limit = |quota_names| BucketChange { quota_names, ..BucketChange::default() };
        let update = |address: &Address, change| Command::UpdateBucket {
            address: address.clone(),
            caller: caller.clone(),
            change,
        };
        assert_eq!(fixture.run(update(&link, limit(Some(1)))).err(), Some(ErrorCode::NotSupported));
        fixture.run(update(&real, limit(Some(1)))).unwrap();
        assert_eq!(
            put_key(&mut fixture, &chain, b"l"),
            Err(ErrorCode::QuotaExceeded),
            "the source bucket's quota must apply through links"
        );
        let snapshot = "monday".to_owned();
        let snapshot = Command::CreateSnapshot { address: chain.clone(), caller: caller.clone(), name: snapshot };
        fixture.run(snapshot).unwrap();
        fixture.apply(0);
        for address in [&real, &link, &chain] {
            let keys = list::keys(&fixture.view(), address, &om::ListKeys::default()).unwrap().keys;
            assert_eq!(keys.len(), 1, "{address}");
            let info = read::info_bucket(&fixture.store, address, 0, 1).unwrap();
            assert_eq!((info.key_count, info.source.is_some()), (1, address != &real));
            assert_eq!(info.address.unwrap().bucket, address.bucket.as_str(), "must report the requested name");
        }
        fixture.run(delete(link.clone(), b"k")).unwrap();
        assert!(fixture.run(delete(real.clone(), b"k")).is_err(), "the delete through the link removed this key");
        assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new());

        // Deleting a link does not affect its source bucket, but links that point to the deleted link now dangle.
        put_key(&mut fixture, &real, b"m").unwrap();
        fixture.run(Command::DeleteBucket { address: link.clone() }).unwrap();
        assert_eq!(put_key(&mut fixture, &chain, b"m"), Err(ErrorCode::BucketNotFound));
        create(&mut fixture, link.clone(), Some(chain.clone())).unwrap();
        assert_eq!(put_key(&mut fixture, &chain, b"m"), Err(ErrorCode::LinkLoop));
        fixture.apply(0);
        assert!(
            read::info_bucket(&fixture.store, &chain, 0, 1).unwrap().source.is_some(),
            "a link in a loop can still be described"
        );
        for address in [link, chain] {
            fixture.run(Command::DeleteBucket { address }).unwrap();
        }
        fixture.apply(0);
        assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new());
    }
}
