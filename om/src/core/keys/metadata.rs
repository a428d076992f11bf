//! Updates of a key's tags, S3 ACL and object lock. They belong to one version and change without creating a new one.

use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::condition::no_key;
use crate::core::Stop;
use crate::core::command::{Conditions, MetaChange, SetMeta};
use crate::core::directories::path::find_object;
use crate::core::transaction::Tx;
use crate::core::versions::{object_lock, version};
use crate::tables::bucket::BucketRow;
use crate::tables::key::{KeyRow, MetaRow};
use crate::tables::version::{self as versions, VersionId, VersionRow};
use crate::tables::{encode, past};

/// Returns a copy of `row` with `change` applied.
fn changed(tx: &Tx<'_>, bucket: &BucketRow, row: &KeyRow, change: &MetaChange) -> Result<KeyRow, Stop> {
    let meta = row.meta.clone().unwrap_or_default();
    let meta = match change {
        MetaChange::Tags(tags) => MetaRow { tags: tags.clone(), ..meta },
        MetaChange::S3Acl(acl) => MetaRow { s3_acl: Some(acl.clone()), ..meta },
        MetaChange::Lock(change) => MetaRow { lock: Some(object_lock::change(tx, bucket, meta.lock, change)?), ..meta },
    };
    Ok(KeyRow { meta: (meta != MetaRow::default()).then_some(meta), ..row.clone() })
}

/// Replaces the tags or S3 ACL of a key or version, or updates its object lock.
pub(crate) fn set(tx: &mut Tx<'_>, set: &SetMeta) -> Result<Op, Stop> {
    let SetMeta { address, key, version, if_generation, change } = set;
    let conditions = Conditions { if_generation: *if_generation, ..Conditions::default() };
    let bucket = tx.bucket(address)?;
    let id = BucketId(bucket.id);
    let row = match find_object(tx.view, &bucket, key.as_bytes(), None)? {
        Some(entry) if version.is_none_or(|version| version == VersionId::of(&entry.row)) => {
            conditions.check(key, Some(&entry.row))?;
            let row = tx.supersede(id, &entry.place.name, &entry.row)?;
            let row = changed(tx, &bucket, &row, change)?;
            tx.put_row(id, &entry.place.name, &row)?;
            row
        }
        _ => {
            let Some(version) = version else { return Err(no_key(key).into()) };
            let found = version::find(tx.view, &bucket, key.as_bytes(), *version)?;
            let Some(found) = found.filter(|found| !found.is_marker()) else {
                let text = format!("version `{version}` of key `{key}` does not exist or is a delete marker");
                return Err(Error::new(ErrorCode::VersionNotFound, text).into());
            };
            let removed = found.removed;
            let row = found.into_row();
            conditions.check(key, Some(&row))?;
            let row = changed(tx, &bucket, &row, change)?;
            let earlier = VersionRow { row: Some(row.clone()), removed };
            tx.batch.put(versions::TABLE, past::key(id, key.as_bytes(), row.generation), encode(&earlier));
            row
        }
    };
    Ok(Op::KeyCommitted(om::KeyCommitted {
        generation: row.generation,
        modified_ms: row.modified_ms,
        replaced: true,
        version: version::id_text(&bucket, &row),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::command::*;
    use crate::core::test_support::{World, address, bucket, name, put};

    #[test]
    fn an_acl_meant_for_one_object_is_never_that_of_its_successor() {
        let mut world = World::new(1);
        let at = address(&("s3v".into(), "bucket".into()));
        world.run(Command::CreateBucket(bucket(at.clone(), "alice", Layout::ObjectStore))).unwrap();
        let mut make = |owner| match world.run(Command::CommitKey(put(at.clone(), b"k", owner, "x"))).unwrap() {
            Op::KeyCommitted(made) => made.generation,
            other => panic!("{other:?}"),
        };
        let (of_alice, of_bob) = (make("alice"), make("bob"));
        let set = |if_generation| {
            let change = MetaChange::S3Acl(S3Acl::default());
            Command::SetMeta(SetMeta { address: at.clone(), key: name(b"k"), version: None, if_generation, change })
        };
        assert_eq!(world.run(set(of_alice)).map(drop), Err(ErrorCode::KeyChanged));
        assert_eq!(world.run(set(of_bob)).map(drop), Ok(()));
    }
}
