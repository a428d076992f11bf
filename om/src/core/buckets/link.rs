//! Bucket links: bucket names that point to a source bucket, possibly in another volume.
//!
//! An operation through a link uses the source bucket's keys, ACLs, quotas and snapshots. Operations on the name itself
//! (describing it, deleting it, changing its owner) apply to the link.

use ozone_common::name::{BucketName, VolumeName};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;

use crate::core::Stop;
use crate::core::command::Address;
use crate::core::transaction::find_own_bucket;
use crate::tables::bucket::BucketRow;
use crate::tables::{bucket, corrupt};

/// LIMIT: maximum length of a chain of links.
const CHAIN_MAX: usize = 16;

/// Returns the address that a link points to, or `None` if `row` is not a link.
pub(crate) fn target(row: &BucketRow) -> Result<Option<Address>, Stop> {
    let Some(link) = &row.link else { return Ok(None) };
    let invalid = |error: Error| corrupt(bucket::TABLE, error);
    Ok(Some(Address {
        volume: VolumeName::new(&*link.volume).map_err(invalid)?,
        bucket: BucketName::new(&*link.bucket).map_err(invalid)?,
    }))
}

/// Follows links from `address` and returns the final bucket's row, with that bucket's address if a link was followed.
///
/// # Errors
/// - `BucketNotFound` or `VolumeNotFound` if a bucket or volume in the chain does not exist.
/// - `LinkLoop` if the links form a loop or the chain is too long.
pub(crate) fn follow(view: &dyn Read, address: &Address) -> Result<(Option<Address>, BucketRow), Stop> {
    let (mut row, mut at) = (find_own_bucket(view, address)?, None);
    for _ in 0..=CHAIN_MAX {
        let Some(next) = target(&row)? else { return Ok((at, row)) };
        row = find_own_bucket(view, &next)?;
        at = Some(next);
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
    use crate::core::test_support::{World, address, bucket, delete, put};

    fn at(volume: &str, bucket: &str) -> Address {
        address(&(volume.to_owned(), bucket.to_owned()))
    }

    fn create(world: &mut World, address: Address, source: Option<Address>) -> Result<(), ErrorCode> {
        let create = CreateBucket { source, ..bucket(address, "alice", Layout::ObjectStore) };
        world.run(Command::CreateBucket(create)).map(drop)
    }

    fn make(world: &mut World, address: &Address, key: &[u8]) -> Result<(), ErrorCode> {
        world.run(Command::CommitKey(put(address.clone(), key, "alice", "x"))).map(drop)
    }

    #[test]
    fn links_lead_to_a_bucket_or_are_refused() {
        let mut world = World::new(1);
        let (real, link, chain) = (at("one", "real"), at("two", "link"), at("three", "chain"));
        let by = Caller { user: "alice".into(), ..Caller::default() };
        create(&mut world, real.clone(), None).unwrap();
        // A link can be created before its source bucket.
        create(&mut world, chain.clone(), Some(link.clone())).unwrap();
        assert_eq!(make(&mut world, &chain, b"k"), Err(ErrorCode::VolumeNotFound));
        create(&mut world, link.clone(), Some(real.clone())).unwrap();
        make(&mut world, &chain, b"k").unwrap();
        let limit = |quota_names| BucketChange { quota_names, ..BucketChange::default() };
        let update =
            |address: &Address, change| Command::UpdateBucket { address: address.clone(), by: by.clone(), change };
        assert_eq!(world.run(update(&link, limit(Some(1)))).err(), Some(ErrorCode::NotSupported));
        world.run(update(&real, limit(Some(1)))).unwrap();
        assert_eq!(
            make(&mut world, &chain, b"l"),
            Err(ErrorCode::QuotaExceeded),
            "the source bucket's quota must apply through links"
        );
        let snapshot = "monday".to_owned();
        let snapshot = Command::CreateSnapshot { address: chain.clone(), by: by.clone(), name: snapshot };
        world.run(snapshot).unwrap();
        world.apply(0);
        for address in [&real, &link, &chain] {
            let keys = list::keys(&world.view(), address, &om::ListKeys::default()).unwrap().keys;
            assert_eq!(keys.len(), 1, "{address}");
            let info = read::info_bucket(&world.store, address, 0, 1).unwrap();
            assert_eq!((info.key_count, info.source.is_some()), (1, address != &real));
            assert_eq!(info.address.unwrap().bucket, address.bucket.as_str(), "must report the requested name");
        }
        world.run(delete(link.clone(), b"k")).unwrap();
        assert!(world.run(delete(real.clone(), b"k")).is_err(), "the delete through the link removed this key");
        assert_eq!(invariants::check(&world.store).unwrap(), Vec::<String>::new());

        // Deleting a link does not affect its source bucket, but links that point to the deleted link now dangle.
        make(&mut world, &real, b"m").unwrap();
        world.run(Command::DeleteBucket { address: link.clone() }).unwrap();
        assert_eq!(make(&mut world, &chain, b"m"), Err(ErrorCode::BucketNotFound));
        create(&mut world, link.clone(), Some(chain.clone())).unwrap();
        assert_eq!(make(&mut world, &chain, b"m"), Err(ErrorCode::LinkLoop));
        world.apply(0);
        assert!(
            read::info_bucket(&world.store, &chain, 0, 1).unwrap().source.is_some(),
            "a link in a loop can still be described"
        );
        for address in [link, chain] {
            world.run(Command::DeleteBucket { address }).unwrap();
        }
        world.apply(0);
        assert_eq!(invariants::check(&world.store).unwrap(), Vec::<String>::new());
    }
}
