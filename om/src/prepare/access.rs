//! Builds the native ACL permissions and the POSIX permissions that the [operations](super::operations) require.

use bytes::Bytes;
use ozone_common::acl::Right;
use ozone_common::name::{POSIX_ACL, VolumeName};
use ozone_common::{Error, ErrorCode};
use ozone_iam::TrashPath;
use ozone_proto::convert::required;
use ozone_proto::om::v1 as om;

use super::convert;
use crate::core::access::{EXECUTE, READ, WRITE};
use crate::core::command::{AclChange, AclTarget, Operation, RequiredAccess, VersionId};

/// Parses the ACL target of a request.
pub fn acl_target(object: Option<om::AclObject>) -> Result<AclTarget, Error> {
    let om::AclObject { volume, bucket, key, prefix } = required(object, "object")?;
    if bucket.is_empty() {
        return Ok(AclTarget::Volume(VolumeName::new(volume)?));
    }
    let address = convert::address(Some(om::BucketAddress { volume, bucket }))?;
    match prefix {
        true if !key.ends_with(b"/") => Err(Error::new(ErrorCode::InvalidPath, "a prefix must end in `/`")),
        true => Ok(AclTarget::Prefix(address, convert::key(key)?)),
        false if key.is_empty() => Ok(AclTarget::Bucket(address)),
        false => Ok(AclTarget::Key(address, convert::key(key)?, None)),
    }
}

/// Parses an ACL change from its mode and entries.
pub fn acl_change(mode: i32, entries: &[String]) -> Result<AclChange, Error> {
    let entries = entries.iter().map(|entry| entry.parse()).collect::<Result<_, _>>()?;
    match om::AclMode::try_from(mode) {
        Ok(om::AclMode::Add) => Ok(AclChange::Add(entries)),
        Ok(om::AclMode::Remove) => Ok(AclChange::Remove(entries)),
        Ok(om::AclMode::Set) => Ok(AclChange::Set(entries)),
        _ => Err(Error::invalid(format!("unknown ACL change mode {mode}"))),
    }
}

pub type Required = Result<Vec<RequiredAccess>, Error>;
type Bucket = Option<om::BucketAddress>;

pub fn volume(name: &str, right: Right) -> Required {
    Ok(vec![RequiredAccess::new(AclTarget::Volume(VolumeName::new(name)?), right)])
}

/// Requires `right` on a bucket. POSIX permissions cannot take its place.
pub fn bucket(address: &Bucket, right: Right) -> Required {
    Ok(vec![RequiredAccess::new(AclTarget::Bucket(convert::address(address.clone())?), right)])
}

/// Requires access to the volume of a bucket or link that the command itself restricts to its owner.
pub fn owned_name(address: &Bucket) -> Required {
    Ok(vec![RequiredAccess::to_pass(convert::address(address.clone())?.volume)])
}

/// Like [`owned_name`], for a command that follows links. It also requires access to those links and their volumes.
pub fn owned_content(address: &Bucket) -> Required {
    Ok(vec![RequiredAccess::to_reach(convert::address(address.clone())?)])
}

/// Requires `right` on a bucket, and `operation` on a path in it.
pub fn in_bucket(address: &Bucket, right: Right, path: Bytes, operation: Operation) -> Required {
    Ok(vec![
        RequiredAccess::new(AclTarget::Bucket(convert::address(address.clone())?), right).on_path(path, [operation]),
    ])
}

/// Requires `right` on a bucket, and `operation` on its root directory.
pub fn root(address: &Bucket, right: Right, operation: Operation) -> Required {
    in_bucket(address, right, Bytes::new(), operation)
}

/// Requires READ or WRITE on a bucket, and permission to traverse its root directory.
pub fn reader_or_writer(address: &Bucket) -> Required {
    let required = RequiredAccess::new(AclTarget::Bucket(convert::address(address.clone())?), Right::Read);
    Ok(vec![RequiredAccess { admits_writers: true, ..required.on_path(Bytes::new(), [Operation::Access(EXECUTE)]) }])
}

/// Requires `right` and `operation` on a key. An empty key is the bucket's root directory, which requires `right` on
/// the bucket.
pub fn key(address: &Bucket, key: &Bytes, right: Right, operation: Operation) -> Required {
    entry(address, (key, None), right, vec![operation])
}

/// Like [`key`], for one version of the key, or for the latest if `version` is empty.
pub fn version(address: &Bucket, key: &Bytes, version: &str, right: Right, operation: Operation) -> Required {
    entry(address, (key, convert::version(version)?), right, vec![operation])
}

fn entry(
    address: &Bucket,
    (key, version): (&Bytes, Option<VersionId>),
    right: Right,
    operations: Vec<Operation>,
) -> Required {
    let address = convert::address(address.clone())?;
    let target = match convert::path(key.clone())? {
        None => AclTarget::Bucket(address),
        Some(key) => AclTarget::Key(address, key, version),
    };
    Ok(vec![RequiredAccess::new(target, right).on_path(key.clone(), operations)])
}

/// Requires the permissions for `operation`, which creates an entry with `attributes`.
pub fn create(address: &Bucket, key: &Bytes, operation: Operation, attributes: Option<&om::Attributes>) -> Required {
    let group = attributes.map(|attributes| &attributes.group).filter(|group| !group.is_empty());
    let operations = [operation].into_iter().chain(group.cloned().map(Operation::SetGroup)).collect();
    entry(address, (key, None), Right::Create, operations)
}

/// Requires `right` on the target of an ACL request, and `operation` if that is a key.
pub fn acl_object(object: &Option<om::AclObject>, right: Right, operation: Operation) -> Required {
    let required = RequiredAccess::new(acl_target(object.clone())?, right);
    let path = if let AclTarget::Key(_, key, _) = &required.target { Some(key.to_shared()) } else { None };
    Ok(vec![match path {
        Some(path) => required.on_path(path, [operation]),
        None => required,
    }])
}

/// Returns the permissions that a `CheckAccess` request tests for.
pub fn access_to_check(request: &om::CheckAccess) -> Required {
    let Some(object) = &request.object else { return Ok(Vec::new()) };
    let target = acl_target(Some(object.clone()))?;
    let bits = [(request.read, READ), (request.write, WRITE), (request.execute, EXECUTE)];
    let access = Operation::Access(bits.iter().filter(|(is_wanted, _)| *is_wanted).map(|(_, bit)| bit).sum());
    let read_right = if matches!(target, AclTarget::Volume(_)) { Right::List } else { Right::Read };
    let checks = [
        (request.read, read_right, access.clone()),
        (request.write, Right::Write, access.clone()),
        (request.execute, Right::Read, access),
        (request.delete, Right::Delete, Operation::Unlink),
    ];
    let required = checks.into_iter().filter(|(is_wanted, ..)| *is_wanted).map(|(_, right, operation)| {
        let required = RequiredAccess::new(target.clone(), right);
        if object.prefix { required } else { required.on_path(object.key.clone(), [operation]) }
    });
    Ok(required.collect())
}

/// Requires the permissions for each change in a `SetAttributes` request.
pub fn set_attributes(request: &om::SetAttributes) -> Required {
    let (acl, mut names): (Vec<_>, Vec<_>) =
        request.extended.keys().chain(&request.removed).partition(|name| *name == POSIX_ACL);
    names.sort_unstable();
    let mut operations = Vec::new();
    if request.mode.is_some() || request.owner.is_some() || request.group.is_some() || !acl.is_empty() {
        operations.push(Operation::Own);
    }
    operations.extend(request.owner.clone().map(Operation::SetOwner));
    operations.extend(request.group.clone().map(Operation::SetGroup));
    operations.extend(names.into_iter().cloned().map(Operation::ChangeAttribute));
    if request.modified_ms.is_some() || request.accessed_ms.is_some() || operations.is_empty() {
        operations.push(Operation::Access(WRITE));
    }
    // A condition reveals the value that it tests.
    if request.if_extended.keys().any(|name| name != POSIX_ACL) {
        operations.push(Operation::Access(READ));
    }
    entry(&request.bucket, (&request.path, None), Right::Write, operations)
}

/// Requires only that the volumes and links on the way to a bucket admit the caller.
pub fn reach(address: &Bucket) -> Required {
    Ok(vec![RequiredAccess::to_reach(convert::address(address.clone())?)])
}

/// Requires LIST on the bucket of a restore. The handler of an undo checks the paths that its restore has recorded.
pub fn restore(request: &om::StartRestore) -> Required {
    if request.undo == 0 { root(&request.bucket, Right::List, Operation::Stat) } else { reach(&request.bucket) }
}

/// Requires READ on the volume if the address has no bucket, and otherwise what `on_bucket` does.
pub fn volume_or(address: &Bucket, on_bucket: impl FnOnce(&Bucket) -> Required) -> Required {
    match address {
        Some(address) if address.bucket.is_empty() => volume(&address.volume, Right::Read),
        _ => on_bucket(address),
    }
}

pub fn rename(request: &om::RenameKey) -> Required {
    let om::RenameKey { bucket, from, to, replace, .. } = request;
    // A superuser empties the trash, so moving a tree there requires the permissions to delete it.
    let [source, target] = [from, to].map(|path| TrashPath::parse(path).map(|trash| trash.root));
    let enters_trash = target.is_some() && source != target;
    let removal = if enters_trash { Operation::Delete } else { Operation::Unlink };
    let addition = Operation::RenameTo { replace: *replace };
    Ok([
        key(bucket, from, Right::Delete, removal)?,
        // A policy or a prefix ACL may let the caller read the new name.
        key(bucket, from, Right::Read, Operation::Stat)?,
        // `Create` needs no permission on an existing directory.
        key(bucket, to, if *replace { Right::Write } else { Right::Create }, addition)?,
    ]
    .concat())
}

pub fn concat(request: &om::ConcatFiles) -> Required {
    let mut required = key(&request.bucket, &request.target, Right::Write, Operation::Access(WRITE))?;
    for om::ConcatSource { path, .. } in &request.sources {
        required.extend(key(&request.bucket, path, Right::Read, Operation::Access(READ))?);
        required.extend(key(&request.bucket, path, Right::Delete, Operation::Unlink)?);
    }
    Ok(required)
}

/// Splits a snapshot's name `DIR/NAME` into `DIR/` and `NAME`.
fn split_snapshot_name(name: &str) -> (&str, &str) {
    name.split_at(name.rfind('/').map_or(0, |slash| slash + 1))
}

/// Requires `right` on a bucket, and permission to read the directory of the snapshot `name`.
pub fn snapshot_directory(address: &Bucket, right: Right, name: &str) -> Required {
    in_bucket(address, right, split_snapshot_name(name).0.to_owned().into(), Operation::Access(READ))
}

/// Requires permission to read all directories on both sides of a diff. A later page checks only the directories of
/// its own changes, as it finds them.
pub fn diff(request: &om::DiffSnapshots) -> Required {
    let (directory, from, subdirectory) = crate::core::snapshots::diff::split_name(&request.from);
    let current = format!("{directory}{subdirectory}");
    let is_continued = request.cursor.as_ref().is_some_and(|cursor| !cursor.is_empty());
    let side = |name: &str| {
        let operation = if is_continued { Operation::Access(READ) } else { Operation::ReadTree(READ) };
        let path = match (name, subdirectory) {
            ("", _) => current.clone(),
            (_, "") => format!("{directory}.snapshot/{name}"),
            _ => format!("{directory}.snapshot/{name}/{subdirectory}"),
        };
        in_bucket(&request.bucket, Right::Read, path.into(), operation)
    };
    let mut required = [side(from)?, side(&request.to)?].concat();
    // The snapshots may show the subdirectory under another name.
    if !subdirectory.is_empty() {
        required.extend(in_bucket(&request.bucket, Right::Read, current.into(), Operation::Access(READ))?);
    }
    Ok(required)
}
