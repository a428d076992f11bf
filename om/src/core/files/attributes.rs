//! Filesystem attributes of keys and directories: mode, owner, group, times and extended attributes.

use ozone_common::acl::Right;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::limits::{EXTENDED_ATTRIBUTES_LENGTH_MAX, EXTENDED_ATTRIBUTES_MAX};
use ozone_common::{Error, ErrorCode};
use ozone_proto::inode::ACCESSED_AT_EPOCH;
use ozone_proto::inode::DIRECTORY_MODE;
use ozone_proto::om::v1::om_response::Op;

use crate::core::CoreError;
use crate::core::buckets::controls;
use crate::core::command::{Address, SetAttributes};
use crate::core::directories::path::{Entry, EntryLocation};
use crate::core::directories::tree::find_file_or_directory;
use crate::core::keys::condition::key_not_found;
use crate::core::site;
use crate::core::transaction::{Tx, empty_response};
use crate::migrate::records_chosen_modes;
use crate::tables::acl::AclRow;
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::{AttributesRow, ExtendedRow, KeyRow};

/// LIMIT: the latest allowed modification time, which is the end of the year 9999. S3 clients cannot parse a later
/// date, and fail on any listing that contains one.
pub(crate) const MODIFIED_MS_MAX: u64 = 253_402_300_799_999;

/// Updates the attributes that the request sets, and leaves the others unchanged.
pub(crate) fn set(tx: &mut Tx<'_>, set: SetAttributes) -> Result<Op, CoreError> {
    let SetAttributes { address, owner, .. } = &set;
    let path = display_path(&set);
    if set.modified_ms.is_some_and(|ms| ms > MODIFIED_MS_MAX) {
        return Err(Error::invalid(format!("modification time of `{path}` must be in the years 1970 to 9999")).into());
    }
    if set.accessed_ms.is_some_and(|ms| i64::try_from(ms).is_err()) {
        return Err(Error::invalid(format!("access time of `{path}` must not be before 1970")).into());
    }
    let bucket = tx.bucket(address)?;
    let id = BucketId(bucket.id);
    let entry = match &set.path {
        None => Entry { location: EntryLocation::default(), row: bucket.root() },
        Some(key) => {
            find_file_or_directory(tx.view, &bucket, key.as_bytes(), None)?.ok_or_else(|| key_not_found(key))?
        }
    };
    if tx.settings.acl_enabled && !tx.caller.admin && !bucket.posix_permissions {
        let is_owner = tx.caller.is(controls::effective_owner(tx.view, &bucket, &entry.row)?);
        if owner.is_some() || set.group.is_some() && !is_owner {
            let text = format!("user `{}` may not change the owner or group of `{path}`", tx.caller.user);
            return Err(Error::new(ErrorCode::PermissionDenied, text).into());
        }
    }
    if set.requires_enforcement {
        check_enforced(&bucket, address)?;
    }
    check_not_opened(tx, &bucket, &entry.row, &set)?;
    let mut attributes = updated_attributes(&entry.row, &set)?;
    if set.mode.is_some() && set.path.is_some() && entry.row.is_directory() && records_chosen_modes(tx.stamp.layout) {
        attributes.has_chosen_default_mode = set.mode == Some(DIRECTORY_MODE);
    }
    let attributes = (attributes != AttributesRow::default()).then_some(attributes);
    if set.modified_ms.is_some() && entry.row.is_directory() {
        tx.usage(id, DirectoryId(entry.row.identity.directory))?.entries_changed_ms = 0;
    }
    if set.path.is_none() {
        if owner.as_ref().is_some_and(|owner| *owner != bucket.owner) {
            let text = format!("the root of bucket `{address}` has the bucket's owner: use `ozone sh bucket update`");
            return Err(Error::new(ErrorCode::NotSupported, text).into());
        }
        let root_modified_ms = set.modified_ms.or(bucket.root_modified_ms);
        tx.put_bucket(&BucketRow { root_attributes: attributes, root_modified_ms, ..bucket })?;
        return Ok(empty_response());
    }
    if set.modified_ms.is_some() && bucket.site.is_some() && !tx.has_directories(id)? {
        let text = format!("cannot change the time of `{path}`, because site replication identifies the version by it");
        return Err(Error::new(ErrorCode::InvalidBucketState, text).into());
    }
    let mut row = tx.supersede(id, &entry.location.name, &entry.row)?;
    // A time in the future is not kept, so that a wrong one can be corrected.
    let age_start_ms = row.age_start_ms().min(tx.stamp.now_ms);
    if let Some(modified_ms) = set.modified_ms {
        row.metadata.modified_ms = modified_ms;
        if modified_ms < age_start_ms {
            row.metadata.backdated_from_ms = age_start_ms;
        }
    }
    if let Some(owner) = &set.owner {
        row.metadata.owner = if *owner == bucket.owner { String::new() } else { owner.clone() };
    }
    row.metadata.attributes = attributes;
    // Make the directory explicit, so that its attributes are not lost with its last key.
    row.identity.implicit = false;
    let row = if set.owner.is_some() { site::access::changed(tx, &bucket, row) } else { row };
    tx.put_row(id, &entry.location.name, &row)?;
    Ok(empty_response())
}

/// Refuses a first mode from a Hadoop client that would let the users of a private bucket's native ACL read an entry.
/// Its shell derives `chmod g+w` from the default mode, whose permission for others is not in force there.
fn check_not_opened(tx: &Tx<'_>, bucket: &BucketRow, row: &KeyRow, set: &SetAttributes) -> Result<(), Error> {
    let is_private = tx.settings.acl_enabled && bucket.posix_permissions && !bucket.is_shared() && !row.has_mode();
    let opens = set.path.is_some() && set.expected_mode.is_none() && set.mode.is_some_and(|mode| mode & 0o004 != 0);
    let reads = |entry: &&AclRow| entry.name != bucket.owner && entry.gives(Right::Read);
    let is_new = |entry: &AclRow| {
        !row.metadata.acl.iter().filter(reads).any(|own| (own.kind, &own.name) == (entry.kind, &entry.name))
    };
    if tx.caller.uses_hadoop && is_private && opens && bucket.acl.iter().filter(reads).any(is_new) {
        let text = format!(
            "this mode would let all users of the bucket's native ACL read `{}`; add `o-r` to the change, or use \
             `ozone fs -chmod`",
            display_path(set)
        );
        return Err(Error::new(ErrorCode::PermissionDenied, text));
    }
    Ok(())
}

/// Checks that modes and POSIX ACLs decide on access in the bucket.
fn check_enforced(bucket: &BucketRow, address: &Address) -> Result<(), Error> {
    let remedy = if bucket.layout() == Layout::ObjectStore {
        "it has no directories; control access with a policy or `ozone sh key addacl`, or use a bucket from \
         `ozone sh bucket create --layout FILE_SYSTEM_OPTIMIZED`"
            .to_owned()
    } else if bucket.ranger.as_ref().is_some_and(|binding| binding.path.is_empty()) {
        format!("Ranger's policies replace them; change those, or run `ozone ranger unbind {address}`")
    } else if !bucket.posix_permissions {
        format!("they are turned off; run `ozone sh bucket update --posix-permissions {address}` first")
    } else {
        return Ok(());
    };
    let text = format!("bucket `{address}` does not enforce modes and POSIX ACLs, because {remedy}");
    Err(Error::new(ErrorCode::NotSupported, text))
}

/// Returns the request's path for error messages.
fn display_path(set: &SetAttributes) -> String {
    set.path.as_ref().map_or_else(|| "/".to_owned(), ToString::to_string)
}

/// Checks that the attributes from which the caller derived its change are still current.
fn check_expected(row: &AttributesRow, set: &SetAttributes) -> Result<(), Error> {
    let failure = |reason: String| {
        Err(Error::new(ErrorCode::PreconditionFailed, format!("cannot change `{}`: {reason}", display_path(set))))
    };
    if let (Some(expected), Some(mode)) = (set.expected_mode, row.mode.checked_sub(1))
        && mode != expected
    {
        return failure(format!("its mode is {mode:o} instead of {expected:o}"));
    }
    for (name, expected) in &set.expected_extended {
        if row.extended.iter().find(|row| row.name == *name).map(|row| &row.value) != expected.as_ref() {
            return failure(format!("its extended attribute `{name}` is not as expected"));
        }
    }
    Ok(())
}

fn updated_attributes(entry: &KeyRow, set: &SetAttributes) -> Result<AttributesRow, Error> {
    let row = entry.metadata.attributes.clone().unwrap_or_default();
    check_expected(&row, set)?;
    // A file's access time defaults to its modification time, so it must be stored before that is set.
    let is_default_lost = set.modified_ms.is_some() && row.accessed_ms == 0 && !entry.is_directory();
    let accessed_ms = match set.accessed_ms.or(is_default_lost.then_some(entry.metadata.modified_ms)) {
        None => row.accessed_ms,
        Some(0) => ACCESSED_AT_EPOCH,
        Some(ms) => ms,
    };
    let mut extended = row.extended;
    for name in &set.removed {
        let index = extended.iter().position(|row| row.name == *name).ok_or_else(|| {
            Error::new(
                ErrorCode::AttributeNotFound,
                format!("`{}` has no extended attribute `{name}`", display_path(set)),
            )
        })?;
        extended.remove(index);
    }
    for (name, value) in &set.extended {
        extended.retain(|row| row.name != *name);
        extended.push(ExtendedRow { name: name.clone(), value: value.clone() });
    }
    extended.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let length: usize = extended.iter().map(|row| row.name.len() + row.value.len()).sum();
    // An inherited ACL can exceed the limit, which must not prevent other changes.
    let exceeds_limit = extended.len() > EXTENDED_ATTRIBUTES_MAX || length > EXTENDED_ATTRIBUTES_LENGTH_MAX;
    if exceeds_limit && !set.extended.is_empty() {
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
        accessed_ms,
        extended,
        ..row
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ozone_common::name::POSIX_ACL;

    use super::*;
    use crate::core::command::{Caller, Command};
    use crate::core::directories::stat;
    use crate::core::test_support::{CoreFixture, address, bucket, name, put};

    #[test]
    fn updates_only_given_attributes_and_preserves_snapshots() {
        let mut fixture = CoreFixture::new(1);
        let bucket_address = address(&("vol".into(), "buc".into()));
        fixture.run(Command::CreateBucket(bucket(bucket_address.clone(), "o", Layout::FileSystemOptimized))).unwrap();
        fixture.run(Command::CommitKey(put(bucket_address.clone(), b"d/f", "o", "bytes"))).unwrap();
        let empty_update = SetAttributes {
            address: bucket_address.clone(),
            path: Some(name(b"d/f")),
            mode: None,
            owner: None,
            group: None,
            modified_ms: None,
            accessed_ms: None,
            extended: Vec::new(),
            removed: Vec::new(),
            expected_mode: None,
            expected_extended: Vec::new(),
            requires_enforcement: false,
        };
        let value = |length: usize| Bytes::from(vec![1; length]);
        let extended = vec![("user.a".to_owned(), value(3)), ("user.b".to_owned(), value(0))];
        let first = SetAttributes { mode: Some(0), group: Some("dev".into()), extended, ..empty_update.clone() };
        fixture.run(Command::SetAttributes(first)).unwrap();
        let caller = Caller { user: "o".into(), ..Caller::default() };
        let snapshot = Command::CreateSnapshot { address: bucket_address.clone(), caller, name: "then".into() };
        fixture.run(snapshot).unwrap();
        let second = SetAttributes {
            owner: Some("alice".into()),
            modified_ms: Some(5),
            accessed_ms: Some(6),
            removed: vec!["user.b".into()],
            ..empty_update.clone()
        };
        fixture.run(Command::SetAttributes(second.clone())).unwrap();
        assert_eq!(fixture.run(Command::SetAttributes(second)).unwrap_err(), ErrorCode::AttributeNotFound);
        fixture
            .run(Command::SetAttributes(SetAttributes {
                path: Some(name(b"d")),
                mode: Some(0o1777),
                ..empty_update.clone()
            }))
            .unwrap();

        fixture.apply(0);
        let status = |path: &str| stat::status(&fixture.view(), &bucket_address, Some(&name(path.as_bytes()))).unwrap();
        let (in_snapshot, current) = (status(".snapshot/then/d/f"), status("d/f"));
        assert_eq!(
            (in_snapshot.owner.as_str(), current.owner.as_str(), current.modified_ms, current.length),
            ("o", "alice", 5, 5)
        );
        let (in_snapshot, current) = (in_snapshot.attributes.unwrap(), current.attributes.unwrap());
        assert_eq!(
            (in_snapshot.mode, in_snapshot.group.as_str(), in_snapshot.accessed_ms, in_snapshot.extended.len()),
            (Some(0), "dev", 0, 2)
        );
        assert_eq!((current.mode, current.group.as_str(), current.accessed_ms), (Some(0), "dev", 6));
        assert_eq!(current.extended, [("user.a".to_owned(), value(3))].into());
        assert_eq!(status("d").attributes.unwrap().mode, Some(0o1777));

        // Test each limit and the first value beyond it.
        for (ms, expected_error) in [(MODIFIED_MS_MAX, None), (MODIFIED_MS_MAX + 1, Some(ErrorCode::InvalidArgument))] {
            let outcome =
                fixture.run(Command::SetAttributes(SetAttributes { modified_ms: Some(ms), ..empty_update.clone() }));
            assert_eq!(outcome.err(), expected_error);
        }
        let accessed = |accessed_ms| SetAttributes { accessed_ms: Some(accessed_ms), ..empty_update.clone() };
        fixture.run(Command::SetAttributes(accessed(u64::MAX >> 1))).unwrap();
        assert_eq!(fixture.run(Command::SetAttributes(accessed(1 << 63))).unwrap_err(), ErrorCode::InvalidArgument);
        let many = |count: usize| (1..count).map(|index| (format!("user.{index}"), value(1))).collect();
        for (extended, fits) in [
            (many(EXTENDED_ATTRIBUTES_MAX), true),
            (many(EXTENDED_ATTRIBUTES_MAX + 1), false),
            (vec![("user.a".to_owned(), value(EXTENDED_ATTRIBUTES_LENGTH_MAX))], false),
        ] {
            let outcome = fixture.run(Command::SetAttributes(SetAttributes { extended, ..empty_update.clone() }));
            assert_eq!(outcome.err(), (!fits).then_some(ErrorCode::MetadataTooLarge));
        }
    }

    #[test]
    fn listing_reports_posix_acl_without_its_entries() {
        let mut fixture = CoreFixture::new(1);
        let bucket_address = address(&("vol".into(), "buc".into()));
        fixture.run(Command::CreateBucket(bucket(bucket_address.clone(), "o", Layout::FileSystemOptimized))).unwrap();
        fixture.run(Command::CommitKey(put(bucket_address.clone(), b"f", "o", "bytes"))).unwrap();
        let set = SetAttributes {
            address: bucket_address.clone(),
            path: Some(name(b"f")),
            mode: None,
            owner: None,
            group: None,
            modified_ms: None,
            accessed_ms: None,
            extended: vec![(POSIX_ACL.into(), "user:bob:r--".into()), ("user.a".into(), "x".into())],
            removed: Vec::new(),
            expected_mode: None,
            expected_extended: Vec::new(),
            requires_enforcement: false,
        };
        fixture.run(Command::SetAttributes(set)).unwrap();
        fixture.apply(0);
        let listed = stat::list(&fixture.view(), &bucket_address, None, b"", 10).unwrap().keys.remove(0);
        assert_eq!(listed.attributes.unwrap().extended, [(POSIX_ACL.to_owned(), Bytes::new())].into());
    }
}
