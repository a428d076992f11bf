//! Maps each operation to the native ACL permissions and the POSIX permissions that it requires.

use bytes::Bytes;
use ozone_common::acl::Right;
use ozone_common::limits::STAT_KEYS_MAX;
use ozone_common::name::{POSIX_ACL, VolumeName};
use ozone_common::{Error, ErrorCode};
use ozone_proto::convert::required;
use ozone_proto::om::v1::{self as om, om_request::Op};

use super::convert;
use crate::core::command::{AclChange, AclTarget, Operation, RequiredAccess, VersionId};
use crate::core::directories::trash;
use crate::core::permissions::{EXECUTE, READ, WRITE};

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

type Required = Result<Vec<RequiredAccess>, Error>;
type Bucket = Option<om::BucketAddress>;

fn volume(name: &str, right: Right) -> Required {
    Ok(vec![RequiredAccess::new(AclTarget::Volume(VolumeName::new(name)?), right)])
}

/// Requires `right` on a bucket. POSIX permissions cannot take its place.
fn bucket(address: &Bucket, right: Right) -> Required {
    Ok(vec![RequiredAccess::new(AclTarget::Bucket(convert::address(address.clone())?), right)])
}

/// Requires `right` on a bucket, and `operation` on a path in it.
fn in_bucket(address: &Bucket, right: Right, path: Bytes, operation: Operation) -> Required {
    Ok(vec![
        RequiredAccess::new(AclTarget::Bucket(convert::address(address.clone())?), right).on_path(path, [operation]),
    ])
}

/// Requires `right` on a bucket, and `operation` on its root directory.
fn root(address: &Bucket, right: Right, operation: Operation) -> Required {
    in_bucket(address, right, Bytes::new(), operation)
}

/// Requires `right` and `operation` on a key. An empty key is the bucket's root directory, which requires `right` on
/// the bucket.
fn key(address: &Bucket, key: &Bytes, right: Right, operation: Operation) -> Required {
    version(address, (key, None), right, vec![operation])
}

fn version(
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
fn create(address: &Bucket, key: &Bytes, operation: Operation, attributes: Option<&om::Attributes>) -> Required {
    let group = attributes.map(|attributes| &attributes.group).filter(|group| !group.is_empty());
    let operations = [operation].into_iter().chain(group.cloned().map(Operation::SetGroup)).collect();
    version(address, (key, None), Right::Create, operations)
}

/// Requires `right` on the target of an ACL request, and `operation` if that is a key.
fn acl_object(object: &Option<om::AclObject>, right: Right, operation: Operation) -> Required {
    let required = RequiredAccess::new(acl_target(object.clone())?, right);
    let path = if let AclTarget::Key(_, key, _) = &required.target { Some(key.to_shared()) } else { None };
    Ok(vec![match path {
        Some(path) => required.on_path(path, [operation]),
        None => required,
    }])
}

/// Returns the permissions that a `CheckAccess` request tests for.
fn access_to_check(request: &om::CheckAccess) -> Required {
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

/// Returns the operations that a `SetAttributes` request performs.
fn attribute_changes(request: &om::SetAttributes) -> Vec<Operation> {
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
    operations
}

fn rename(request: &om::RenameKey) -> Required {
    let om::RenameKey { bucket, from, to, replace, .. } = request;
    let is_trash = |path: &[u8]| trash::contains(path) || trash::split(path).is_some();
    // A superuser empties the trash, so moving a tree there requires the permissions to delete it.
    let removal = if is_trash(to) && !is_trash(from) { Operation::Delete } else { Operation::Unlink };
    let addition = Operation::RenameTo { replace: *replace };
    Ok([key(bucket, from, Right::Delete, removal)?, key(bucket, to, Right::Create, addition)?].concat())
}

/// Splits a snapshot's name `DIR/NAME` into `DIR/` and `NAME`.
fn split_snapshot_name(name: &str) -> (&str, &str) {
    name.split_at(name.rfind('/').map_or(0, |slash| slash + 1))
}

/// Requires `right` on a bucket, and permission to read the directory of the snapshot `name`.
fn snapshot_directory(address: &Bucket, right: Right, name: &str) -> Required {
    in_bucket(address, right, split_snapshot_name(name).0.to_owned().into(), Operation::Access(READ))
}

/// Requires permission to read all directories on both sides of a diff. A later page checks only the directories of
/// its own changes, as it finds them.
fn diff(request: &om::DiffSnapshots) -> Required {
    let (directory, from) = split_snapshot_name(&request.from);
    let is_continued = request.cursor.as_ref().is_some_and(|cursor| !cursor.is_empty());
    let side = |name: &str| {
        let operation = if is_continued { Operation::Access(READ) } else { Operation::ReadTree(READ) };
        let path = if name.is_empty() { directory.to_owned() } else { format!("{directory}.snapshot/{name}") };
        in_bucket(&request.bucket, Right::Read, path.into(), operation)
    };
    Ok([side(from)?, side(&request.to)?].concat())
}

/// Returns whether the handler of a read checks [`required_access`] itself, against the rows that it returns.
pub fn is_checked_with_read(op: &Op) -> bool {
    matches!(
        op,
        Op::LookupKey(_)
            | Op::StatKeys(_)
            | Op::ListKeys(_)
            | Op::ListVersions(_)
            | Op::ListUploads(_)
            | Op::GetStatus(_)
            | Op::ListStatus(_)
            | Op::ListEntries(_)
            | Op::GetContentSummary(_)
            | Op::ListSnapshottable(_)
            | Op::DiffSnapshots(_)
    )
}

/// Returns the permissions that an operation requires. Owner-only changes, and the individual keys of `DeleteKeys`, are
/// checked when the command executes.
///
/// # Errors
/// Fails if the request contains an invalid name.
pub fn required_access(op: &Op) -> Result<Vec<RequiredAccess>, Error> {
    use Operation::{Access, Create, Stat};
    const PUT: Operation = Create { replace: true };
    match op {
        Op::CreateVolume(r) => volume(&r.volume, Right::Create),
        Op::InfoVolume(r) => volume(&r.volume, Right::Read),
        Op::DeleteVolume(r) => volume(&r.volume, Right::Delete),
        Op::ListBuckets(r) => volume(&r.volume, Right::List),
        // Only a gateway may create a filesystem's root, which its handler checks.
        Op::CreateBucket(r) if r.root_mode.is_some() => Ok(Vec::new()),
        Op::CreateBucket(r) => bucket(&r.address, Right::Create),
        // Writers need the bucket's replication and default encryption.
        Op::InfoBucket(r) => root(&r.address, Right::Read, Access(EXECUTE)),
        Op::GetSetting(r) if r.kind() == om::SettingKind::Encryption => root(&r.address, Right::Read, Access(EXECUTE)),
        // The keys protect only data that does not exist yet, and its commit is authorized separately.
        Op::IssueSegmentKeys(r) => root(&r.bucket, Right::Read, Access(EXECUTE)),
        Op::GetSetting(r) => bucket(&r.address, Right::Read),
        Op::DeleteBucket(r) => bucket(&r.address, Right::Delete),
        Op::ListKeys(r) => in_bucket(&r.bucket, Right::List, r.prefix.clone(), Operation::ListPrefix),
        Op::ListVersions(r) => in_bucket(&r.bucket, Right::List, r.prefix.clone(), Operation::ListPrefix),
        Op::ListUploads(r) => root(&r.bucket, Right::List, Access(EXECUTE)),
        Op::ListSnapshots(r) => snapshot_directory(&r.bucket, Right::List, &r.prefix),
        Op::ListSnapshottable(r) => root(&r.bucket, Right::List, Stat),
        Op::StatKeys(r) => {
            root(&r.bucket, Right::List, Operation::StatAll(r.keys.iter().take(STAT_KEYS_MAX).cloned().collect()))
        }
        Op::InfoSnapshot(r) => snapshot_directory(&r.bucket, Right::Read, &r.name),
        Op::DiffSnapshots(r) => diff(r),
        Op::DeleteKeys(r) => root(&r.bucket, Right::Read, Stat),
        Op::CommitKey(r) if r.append => key(&r.bucket, &r.key, Right::Write, Access(WRITE)),
        Op::CommitKey(r) => {
            let replace = !r.conditions.as_ref().is_some_and(|conditions| conditions.if_absent);
            create(&r.bucket, &r.key, Create { replace }, r.attributes.as_ref())
        }
        // A rewrite discards the old data even in a versioned bucket, so it also requires DELETE.
        Op::RewriteKey(r) => Ok([
            key(&r.bucket, &r.key, Right::Write, Access(WRITE))?,
            key(&r.bucket, &r.key, Right::Delete, Access(WRITE))?,
        ]
        .concat()),
        Op::InitiateUpload(r) => key(&r.bucket, &r.key, Right::Create, PUT),
        Op::CreateDirectory(r) => create(&r.bucket, &r.path, Operation::MakeDirectory, r.attributes.as_ref()),
        Op::SetTags(r) => {
            version(&r.bucket, (&r.key, convert::version(&r.version)?), Right::Write, vec![Access(WRITE)])
        }
        Op::SetLock(r) => {
            version(&r.bucket, (&r.key, convert::version(&r.version)?), Right::Write, vec![Access(WRITE)])
        }
        Op::SetS3Acl(r) => {
            version(&r.bucket, (&r.key, convert::version(&r.version)?), Right::WriteAcl, vec![Operation::Share])
        }
        // The response to an append includes the file's current state, so it also requires READ.
        Op::OpenFile(r) if r.mode() == om::OpenMode::Append => Ok([
            key(&r.bucket, &r.path, Right::Write, Access(WRITE))?,
            key(&r.bucket, &r.path, Right::Read, Operation::ReadInline)?,
        ]
        .concat()),
        Op::OpenFile(r) => {
            let replace = r.mode() == om::OpenMode::Overwrite;
            create(&r.bucket, &r.path, Create { replace }, r.attributes.as_ref())
        }
        Op::SetAttributes(r) => version(&r.bucket, (&r.path, None), Right::Write, attribute_changes(r)),
        Op::RecoverLease(r) => key(&r.bucket, &r.path, Right::Write, Access(WRITE)),
        // The file's own permissions are checked during execution, once the lease has identified the file.
        Op::SyncFile(r) => root(&r.bucket, Right::Write, Stat),
        Op::ResumeFile(r) => root(&r.bucket, Right::Write, Stat),
        Op::SetWriteStream(r) => root(&r.bucket, Right::Write, Stat),
        Op::ListOpenFiles(om::ListOpenFiles { bucket: address @ Some(_), .. }) => {
            root(address, Right::List, Operation::Own)
        }
        Op::CommitPart(r) => key(&r.bucket, &r.key, Right::Write, Create { replace: false }),
        Op::CompleteUpload(r) => key(&r.bucket, &r.key, Right::Write, PUT),
        Op::AbortUpload(r) => key(&r.bucket, &r.key, Right::Write, Create { replace: false }),
        Op::ListParts(r) => key(&r.bucket, &r.key, Right::Write, Create { replace: false }),
        Op::LookupKey(r) => version(&r.bucket, (&r.key, convert::version(&r.version)?), Right::Read, vec![Access(READ)]),
        Op::GetStatus(r) => key(&r.bucket, &r.path, Right::Read, Stat),
        Op::ListStatus(r) => key(&r.bucket, &r.path, Right::Read, Operation::List),
        Op::ListEntries(r) => key(&r.bucket, &r.path, Right::Read, Operation::List),
        Op::GetContentSummary(r) => key(&r.bucket, &r.path, Right::Read, Operation::ReadTree(READ | EXECUTE)),
        Op::DeleteKey(r) => {
            version(&r.bucket, (&r.key, convert::version(&r.version)?), Right::Delete, vec![Operation::Unlink])
        }
        Op::DeletePath(r) => key(&r.bucket, &r.path, Right::Delete, Operation::Delete),
        Op::RenameKey(r) => rename(r),
        Op::GetAcl(r) => acl_object(&r.object, Right::ReadAcl, Stat),
        Op::ChangeAcl(r) => acl_object(&r.object, Right::WriteAcl, Operation::Share),
        Op::CheckAccess(r) => access_to_check(r),
        // Restricted to owners and admins, which is checked elsewhere.
        Op::UpdateVolume(_)
        | Op::UpdateBucket(_)
        | Op::SetBucketReplication(_)
        | Op::UpdateDirectory(_)
        | Op::PutSetting(_)
        | Op::CreateSnapshot(_)
        | Op::DeleteSnapshot(_)
        | Op::RenameSnapshot(_)
        | Op::ListOpenFiles(_)
        // Checked once the inode ID has identified the entry.
        | Op::LookupInode(_)
        // Checked as a listing of each bucket that it covers.
        | Op::GetUsage(_)
        // These operations access no user's data.
        | Op::RenewLease(_)
        | Op::RenewRead(_)
        | Op::ListVolumes(_)
        | Op::GetCaller(_)
        | Op::GetCapacity(_)
        | Op::GetSpace(_)
        | Op::AcquireGrant(_)
        | Op::RenewGrant(_)
        | Op::ReleaseGrant(_)
        | Op::ReportFailedWrite(_)
        // Authorized by the caller's role in the tenant.
        | Op::ListIdentities(_)
        | Op::ChangeTenantUser(_)
        // Checked by `authorize`.
        | Op::GetSecret(_)
        | Op::SetSecret(_)
        | Op::PutAccessKey(_)
        | Op::RevokeSecret(_)
        | Op::IssueToken(_)
        | Op::RenewToken(_)
        | Op::CancelToken(_)
        | Op::CancelUserTokens(_)
        | Op::LookupToken(_)
        | Op::LookupSecret(_)
        | Op::VerifyLogin(_)
        | Op::PutPolicy(_)
        | Op::ListPolicies(_)
        | Op::ListUsers(_)
        | Op::GetUser(_)
        | Op::ExplainAccess(_)
        | Op::ChangeIdentity(_)
        | Op::LookupBucket(_)
        | Op::GetWriteStream(_)
        | Op::Checkpoint(_)
        | Op::PinBlocks(_)
        | Op::NarrowPin(_)
        | Op::UnpinBlocks(_)
        | Op::ListDeleteHolds(_)
        | Op::DescribeUser(_)
        | Op::Status(_)
        | Op::StartFsck(_)
        | Op::GetFsck(_)
        | Op::CancelFsck(_)
        | Op::RepairFsck(_)
        | Op::ListAffectedKeys(_)
        | Op::GetShardMap(_)
        | Op::AddShard(_)
        | Op::AcceptRollback(_)
        | Op::ReleaseRestore(_)
        | Op::RollbackStatus(_)
        | Op::Group(_) => Ok(Vec::new()),
    }
}
