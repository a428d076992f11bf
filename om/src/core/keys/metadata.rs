//! Updates of a key's tags, S3 ACL and object lock. They belong to one version and change without creating a new one.

use ozone_common::id::BucketId;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::condition::key_not_found;
use crate::core::CoreError;
use crate::core::command::{Conditions, LockChange, MetaChange, SetMeta};
use crate::core::directories::path::find_object;
use crate::core::site::access;
use crate::core::transaction::Tx;
use crate::core::versions::{object_lock, version};
use crate::tables::bucket::BucketRow;
use crate::tables::key::{KeyRow, MetaRow};
use crate::tables::version::{self as versions, VersionId, VersionRow};
use crate::tables::{encode, past};

/// Returns a copy of `row` with `change` applied.
fn updated_row(tx: &Tx<'_>, bucket: &BucketRow, row: &KeyRow, change: &MetaChange) -> Result<KeyRow, CoreError> {
    let meta = row.metadata.meta.clone().unwrap_or_default();
    let mut has_default_retention = row.origin.has_default_retention;
    if let MetaChange::Lock(LockChange { retention: Some((mode, until_ms)), .. }) = *change {
        let own = meta.lock.unwrap_or_default();
        // The source does not know the default retention of its copy, so it can only extend that.
        if has_default_retention && tx.caller.is_other_site && (mode < own.mode || until_ms < own.until_ms) {
            return Ok(row.clone());
        }
        has_default_retention = false;
    }
    let meta = match change {
        MetaChange::Tags(tags) => {
            debug_assert!(tags.is_sorted(), "tags must be sorted by name");
            MetaRow { tags: tags.clone(), ..meta }
        }
        MetaChange::S3Acl(acl) => MetaRow { s3_acl: Some(acl.clone()), ..meta },
        MetaChange::Lock(change) => MetaRow { lock: Some(object_lock::change(tx, bucket, meta.lock, change)?), ..meta },
    };
    let mut row = row.clone();
    row.metadata.meta = meta.unless_empty();
    row.origin.has_default_retention = has_default_retention;
    Ok(if matches!(change, MetaChange::S3Acl(_)) { access::changed(tx, bucket, row) } else { row })
}

/// Replaces the row of a key or version by what `change` makes of it, and returns that.
pub(in crate::core) fn update(
    tx: &mut Tx<'_>,
    bucket: &BucketRow,
    key: &KeyName,
    version: Option<&VersionId>,
    conditions: &Conditions,
    change: impl FnOnce(&Tx<'_>, &KeyRow) -> Result<KeyRow, CoreError>,
) -> Result<KeyRow, CoreError> {
    let id = BucketId(bucket.id);
    match find_object(tx.view, bucket, key.as_bytes(), None)? {
        Some(entry) if version.is_none_or(|version| *version == VersionId::of(&entry.row)) => {
            conditions.check(key, Some(&entry.row))?;
            let row = tx.supersede(id, &entry.location.name, &entry.row)?;
            let row = change(tx, &row)?;
            tx.put_row(id, &entry.location.name, &row)?;
            Ok(row)
        }
        _ => {
            let Some(version) = version else { return Err(key_not_found(key).into()) };
            let found = version::find(tx.view, bucket, key.as_bytes(), version)?;
            let Some(found) = found.filter(|found| !found.is_marker()) else {
                let text = format!("version `{version}` of key `{key}` does not exist or is a delete marker");
                return Err(Error::new(ErrorCode::VersionNotFound, text).into());
            };
            let removed = found.removed;
            let row = found.into_row();
            conditions.check(key, Some(&row))?;
            let changed = change(tx, &row)?;
            let row = tx.change_noncurrent(id, key.as_bytes(), &row, changed)?;
            let version_row = VersionRow { row: Some(row.clone()), removed };
            tx.batch.put(versions::TABLE, past::key(id, key.as_bytes(), row.identity.generation), encode(&version_row));
            Ok(row)
        }
    }
}

/// Replaces the tags or S3 ACL of a key or version, or updates its object lock.
pub(crate) fn set(tx: &mut Tx<'_>, set: &SetMeta) -> Result<Op, CoreError> {
    let SetMeta { address, key, version, if_generation, change } = set;
    let conditions = Conditions { if_generation: *if_generation, ..Conditions::default() };
    let bucket = tx.bucket(address)?;
    let row = update(tx, &bucket, key, version.as_ref(), &conditions, |tx, row| updated_row(tx, &bucket, row, change))?;
    Ok(Op::KeyCommitted(om::KeyCommitted {
        generation: row.identity.generation,
        modified_ms: row.metadata.modified_ms,
        replaced: true,
        version: version::id_string(&bucket, &row),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::command::*;
    use crate::core::test_support::{CoreFixture, address, bucket, name, put};

    #[test]
    fn rejects_acl_update_for_overwritten_generation() {
        let mut fixture = CoreFixture::new(1);
        let bucket_address = address(&("s3v".into(), "bucket".into()));
        fixture.run(Command::CreateBucket(bucket(bucket_address.clone(), "alice", Layout::ObjectStore))).unwrap();
        let mut put_as =
            |owner| match fixture.run(Command::CommitKey(put(bucket_address.clone(), b"k", owner, "x"))).unwrap() {
                Op::KeyCommitted(committed) => committed.generation,
                other => panic!("{other:?}"),
            };
        let (alice_generation, bob_generation) = (put_as("alice"), put_as("bob"));
        let set = |if_generation| {
            let change = MetaChange::S3Acl(S3Acl::default());
            Command::SetMeta(SetMeta {
                address: bucket_address.clone(),
                key: name(b"k"),
                version: None,
                if_generation,
                change,
            })
        };
        assert_eq!(fixture.run(set(alice_generation)).map(drop), Err(ErrorCode::KeyChanged));
        assert_eq!(fixture.run(set(bob_generation)).map(drop), Ok(()));
    }
}
