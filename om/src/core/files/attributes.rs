//! Filesystem attributes of keys and directories: mode, owner, group, times and extended attributes.

use ozone_common::id::BucketId;
use ozone_common::limits::{EXTENDED_ATTRIBUTES_LENGTH_MAX, EXTENDED_ATTRIBUTES_MAX};
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::om_response::Op;

use crate::core::Stop;
use crate::core::command::SetAttributes;
use crate::core::directories::tree::find_either;
use crate::core::keys::condition::no_key;
use crate::core::transaction::{Tx, empty};
use crate::tables::key::{AttributesRow, ExtendedRow, KeyRow};

/// LIMIT: the latest allowed modification time, which is the end of the year 9999. S3 clients cannot parse a later
/// date, and fail on any listing that contains one.
const MODIFIED_MS_MAX: u64 = 253_402_300_799_999;

/// Updates the attributes that the request sets, and leaves the others unchanged.
pub(crate) fn set(tx: &mut Tx<'_>, set: SetAttributes) -> Result<Op, Stop> {
    let SetAttributes { address, path, owner, .. } = &set;
    if set.modified_ms.is_some_and(|ms| ms > MODIFIED_MS_MAX) {
        return Err(Error::invalid(format!("modification time of `{path}` must be in the years 1970 to 9999")).into());
    }
    let bucket = tx.bucket(address)?;
    let id = BucketId(bucket.id);
    let entry = find_either(tx.view, &bucket, path.as_bytes(), None)?.ok_or_else(|| no_key(path))?;
    if tx.settings.acl_enabled && !tx.by.admin {
        let is_owner = tx.by.user == if entry.row.owner.is_empty() { &*bucket.owner } else { &*entry.row.owner };
        if owner.is_some() || set.group.is_some() && !is_owner {
            let text = format!("user `{}` may not change the owner or group of `{path}`", tx.by.user);
            return Err(Error::new(ErrorCode::PermissionDenied, text).into());
        }
    }
    let row = tx.supersede(id, &entry.place.name, &entry.row)?;
    let attributes = changed(row.attributes.clone().unwrap_or_default(), &set)?;
    let row = KeyRow {
        modified_ms: set.modified_ms.unwrap_or(row.modified_ms),
        owner: match &set.owner {
            Some(owner) if *owner == bucket.owner => String::new(),
            Some(owner) => owner.clone(),
            None => row.owner,
        },
        attributes: (attributes != AttributesRow::default()).then_some(attributes),
        // Make the directory explicit, so that its attributes are not lost with its last key.
        implicit: false,
        ..row
    };
    tx.put_row(id, &entry.place.name, &row)?;
    Ok(empty())
}

fn changed(row: AttributesRow, set: &SetAttributes) -> Result<AttributesRow, Error> {
    let mut extended = row.extended;
    for name in &set.removed {
        let at = extended.iter().position(|row| row.name == *name).ok_or_else(|| {
            Error::new(ErrorCode::AttributeNotFound, format!("`{}` has no extended attribute `{name}`", set.path))
        })?;
        extended.remove(at);
    }
    for (name, value) in &set.extended {
        extended.retain(|row| row.name != *name);
        extended.push(ExtendedRow { name: name.clone(), value: value.clone() });
    }
    extended.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let length: usize = extended.iter().map(|row| row.name.len() + row.value.len()).sum();
    if extended.len() > EXTENDED_ATTRIBUTES_MAX || length > EXTENDED_ATTRIBUTES_LENGTH_MAX {
        let text = format!(
            "{} extended attributes totaling {length} bytes exceed the maximum of \
             {EXTENDED_ATTRIBUTES_MAX} attributes or {EXTENDED_ATTRIBUTES_LENGTH_MAX} bytes",
            extended.len()
        );
        return Err(Error::new(ErrorCode::MetadataTooLarge, text));
    }
    Ok(AttributesRow {
        mode: set.mode.map_or(row.mode, |mode| mode + 1),
        group: set.group.clone().unwrap_or(row.group),
        accessed_ms: set.accessed_ms.unwrap_or(row.accessed_ms),
        extended,
        block_size: row.block_size,
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ozone_common::name::POSIX_ACL;

    use super::*;
    use crate::core::command::{Caller, Command, Layout};
    use crate::core::directories::stat;
    use crate::core::test_support::{World, address, bucket, name, put};

    #[test]
    fn what_is_not_named_stays_and_a_snapshot_shows_what_was() {
        let mut world = World::new(1);
        let at = address(&("vol".into(), "buc".into()));
        world.run(Command::CreateBucket(bucket(at.clone(), "o", Layout::FileSystemOptimized))).unwrap();
        world.run(Command::CommitKey(put(at.clone(), b"d/f", "o", "bytes"))).unwrap();
        let none = SetAttributes {
            address: at.clone(),
            path: name(b"d/f"),
            mode: None,
            owner: None,
            group: None,
            modified_ms: None,
            accessed_ms: None,
            extended: Vec::new(),
            removed: Vec::new(),
        };
        let value = |length: usize| Bytes::from(vec![1; length]);
        let extended = vec![("user.a".to_owned(), value(3)), ("user.b".to_owned(), value(0))];
        let first = SetAttributes { mode: Some(0), group: Some("dev".into()), extended, ..none.clone() };
        world.run(Command::SetAttributes(first)).unwrap();
        let by = Caller { user: "o".into(), ..Caller::default() };
        let snapshot = Command::CreateSnapshot { address: at.clone(), by, name: "then".into() };
        world.run(snapshot).unwrap();
        let second = SetAttributes {
            owner: Some("alice".into()),
            modified_ms: Some(5),
            accessed_ms: Some(6),
            removed: vec!["user.b".into()],
            ..none.clone()
        };
        world.run(Command::SetAttributes(second.clone())).unwrap();
        assert_eq!(world.run(Command::SetAttributes(second)).unwrap_err(), ErrorCode::AttributeNotFound);
        world
            .run(Command::SetAttributes(SetAttributes { path: name(b"d"), mode: Some(0o1777), ..none.clone() }))
            .unwrap();

        world.apply(0);
        let status = |path: &str| stat::status(&world.view(), &at, Some(&name(path.as_bytes()))).unwrap();
        let (then, now) = (status(".snapshot/then/d/f"), status("d/f"));
        assert_eq!((then.owner.as_str(), now.owner.as_str(), now.modified_ms, now.length), ("o", "alice", 5, 5));
        let (then, now) = (then.attributes.unwrap(), now.attributes.unwrap());
        assert_eq!((then.mode, then.group.as_str(), then.accessed_ms, then.extended.len()), (Some(0), "dev", 0, 2));
        assert_eq!((now.mode, now.group.as_str(), now.accessed_ms), (Some(0), "dev", 6));
        assert_eq!(now.extended, [("user.a".to_owned(), value(3))].into());
        assert_eq!(status("d").attributes.unwrap().mode, Some(0o1777));

        // Test each limit and the first value beyond it.
        for (ms, refusal) in [(MODIFIED_MS_MAX, None), (MODIFIED_MS_MAX + 1, Some(ErrorCode::InvalidArgument))] {
            let outcome = world.run(Command::SetAttributes(SetAttributes { modified_ms: Some(ms), ..none.clone() }));
            assert_eq!(outcome.err(), refusal);
        }
        let many = |count: usize| (1..count).map(|at| (format!("user.{at}"), value(1))).collect();
        for (extended, fits) in [
            (many(EXTENDED_ATTRIBUTES_MAX), true),
            (many(EXTENDED_ATTRIBUTES_MAX + 1), false),
            (vec![("user.a".to_owned(), value(EXTENDED_ATTRIBUTES_LENGTH_MAX))], false),
        ] {
            let outcome = world.run(Command::SetAttributes(SetAttributes { extended, ..none.clone() }));
            assert_eq!(outcome.err(), (!fits).then_some(ErrorCode::MetadataTooLarge));
        }
    }

    #[test]
    fn a_listing_tells_that_there_is_an_acl_and_no_more() {
        let mut world = World::new(1);
        let at = address(&("vol".into(), "buc".into()));
        world.run(Command::CreateBucket(bucket(at.clone(), "o", Layout::FileSystemOptimized))).unwrap();
        world.run(Command::CommitKey(put(at.clone(), b"f", "o", "bytes"))).unwrap();
        let set = SetAttributes {
            address: at.clone(),
            path: name(b"f"),
            mode: None,
            owner: None,
            group: None,
            modified_ms: None,
            accessed_ms: None,
            extended: vec![(POSIX_ACL.into(), "user:bob:r--".into()), ("user.a".into(), "x".into())],
            removed: Vec::new(),
        };
        world.run(Command::SetAttributes(set)).unwrap();
        world.apply(0);
        let listed = stat::list(&world.view(), &at, None, b"", 10).unwrap().keys.remove(0);
        assert_eq!(listed.attributes.unwrap().extended, [(POSIX_ACL.to_owned(), Bytes::new())].into());
    }
}
