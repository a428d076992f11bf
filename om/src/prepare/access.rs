//! Maps each operation to the native ACL permissions that it requires.

use bytes::Bytes;
use ozone_common::acl::Right;
use ozone_common::name::VolumeName;
use ozone_common::{Error, ErrorCode};
use ozone_proto::convert::required;
use ozone_proto::om::v1::{self as om, om_request::Op};

use super::convert;
use crate::core::command::{AclChange, AclTarget, RequiredAccess, VersionId};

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

fn volume(name: &str, right: Right) -> Result<Vec<RequiredAccess>, Error> {
    Ok(vec![RequiredAccess { target: AclTarget::Volume(VolumeName::new(name)?), right }])
}

fn bucket(address: &Option<om::BucketAddress>, right: Right) -> Result<Vec<RequiredAccess>, Error> {
    Ok(vec![RequiredAccess { target: AclTarget::Bucket(convert::address(address.clone())?), right }])
}

/// Requires `right` on a key. An empty key is the bucket's root directory, which requires `right` on the bucket.
fn key(address: &Option<om::BucketAddress>, key: &Bytes, right: Right) -> Result<Vec<RequiredAccess>, Error> {
    version(address, key, None, right)
}

fn version(
    address: &Option<om::BucketAddress>,
    key: &Bytes,
    version: Option<VersionId>,
    right: Right,
) -> Result<Vec<RequiredAccess>, Error> {
    let target = match convert::path(key.clone())? {
        None => return bucket(address, right),
        Some(key) => AclTarget::Key(convert::address(address.clone())?, key, version),
    };
    Ok(vec![RequiredAccess { target, right }])
}

/// Returns the permissions that a `CheckAccess` request tests for.
fn access_to_check(request: &om::CheckAccess) -> Result<Vec<RequiredAccess>, Error> {
    if request.object.is_none() {
        return Ok(Vec::new());
    }
    let target = acl_target(request.object.clone())?;
    let read_right = if matches!(target, AclTarget::Volume(_)) { Right::List } else { Right::Read };
    let rights = [request.read.then_some(read_right), request.write.then_some(Right::Write)];
    Ok(rights.into_iter().flatten().map(|right| RequiredAccess { target: target.clone(), right }).collect())
}

/// Returns the permissions that an operation requires. Owner-only changes, and the individual keys of `DeleteKeys`, are
/// checked when the command executes.
///
/// # Errors
/// Fails if the request contains an invalid name.
pub fn required_access(op: &Op) -> Result<Vec<RequiredAccess>, Error> {
    match op {
        Op::CreateVolume(r) => volume(&r.volume, Right::Create),
        Op::InfoVolume(r) => volume(&r.volume, Right::Read),
        Op::DeleteVolume(r) => volume(&r.volume, Right::Delete),
        Op::ListBuckets(r) => volume(&r.volume, Right::List),
        Op::CreateBucket(r) => bucket(&r.address, Right::Create),
        Op::InfoBucket(r) => bucket(&r.address, Right::Read),
        Op::GetSetting(r) => bucket(&r.address, Right::Read),
        Op::DeleteBucket(r) => bucket(&r.address, Right::Delete),
        Op::ListKeys(r) => bucket(&r.bucket, Right::List),
        Op::ListVersions(r) => bucket(&r.bucket, Right::List),
        Op::ListUploads(r) => bucket(&r.bucket, Right::List),
        Op::ListSnapshots(r) => bucket(&r.bucket, Right::List),
        Op::ListSnapshottable(r) => bucket(&r.bucket, Right::List),
        Op::StatKeys(r) => bucket(&r.bucket, Right::List),
        Op::InfoSnapshot(r) => bucket(&r.bucket, Right::Read),
        Op::DiffSnapshots(r) => bucket(&r.bucket, Right::Read),
        Op::DeleteKeys(r) => bucket(&r.bucket, Right::Read),
        Op::CommitKey(r) => key(&r.bucket, &r.key, Right::Create),
        // A rewrite discards the old data even in a versioned bucket, so it also requires DELETE.
        Op::RewriteKey(r) => {
            Ok([key(&r.bucket, &r.key, Right::Write)?, key(&r.bucket, &r.key, Right::Delete)?].concat())
        }
        Op::InitiateUpload(r) => key(&r.bucket, &r.key, Right::Create),
        Op::CreateDirectory(r) => key(&r.bucket, &r.path, Right::Create),
        Op::SetTags(r) => key(&r.bucket, &r.key, Right::Write),
        Op::SetLock(r) => key(&r.bucket, &r.key, Right::Write),
        Op::SetS3Acl(r) => version(&r.bucket, &r.key, convert::version(&r.version)?, Right::WriteAcl),
        // The response to an append includes the file's current state, so it also requires READ.
        Op::OpenFile(r) if r.mode() == om::OpenMode::Append => {
            Ok([key(&r.bucket, &r.path, Right::Read)?, key(&r.bucket, &r.path, Right::Write)?].concat())
        }
        Op::OpenFile(r) => key(&r.bucket, &r.path, Right::Create),
        Op::SetAttributes(r) => key(&r.bucket, &r.path, Right::Write),
        Op::RecoverLease(r) => key(&r.bucket, &r.path, Right::Write),
        // The file's own ACL is checked during execution, once the lease has identified the file.
        Op::SyncFile(r) => bucket(&r.bucket, Right::Write),
        Op::ResumeFile(r) => bucket(&r.bucket, Right::Write),
        Op::ListOpenFiles(om::ListOpenFiles { bucket: address @ Some(_), .. }) => bucket(address, Right::List),
        Op::CommitPart(r) => key(&r.bucket, &r.key, Right::Write),
        Op::CompleteUpload(r) => key(&r.bucket, &r.key, Right::Write),
        Op::AbortUpload(r) => key(&r.bucket, &r.key, Right::Write),
        Op::ListParts(r) => key(&r.bucket, &r.key, Right::Write),
        Op::LookupKey(r) => version(&r.bucket, &r.key, convert::version(&r.version)?, Right::Read),
        Op::GetStatus(r) => key(&r.bucket, &r.path, Right::Read),
        Op::ListStatus(r) => key(&r.bucket, &r.path, Right::Read),
        Op::GetContentSummary(r) => key(&r.bucket, &r.path, Right::Read),
        Op::DeleteKey(r) => version(&r.bucket, &r.key, convert::version(&r.version)?, Right::Delete),
        Op::DeletePath(r) => key(&r.bucket, &r.path, Right::Delete),
        Op::RenameKey(r) => {
            Ok([key(&r.bucket, &r.from, Right::Delete)?, key(&r.bucket, &r.to, Right::Create)?].concat())
        }
        Op::GetAcl(r) => Ok(vec![RequiredAccess { target: acl_target(r.object.clone())?, right: Right::ReadAcl }]),
        Op::ChangeAcl(r) => Ok(vec![RequiredAccess { target: acl_target(r.object.clone())?, right: Right::WriteAcl }]),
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
        // These operations access no user's data.
        | Op::RenewLease(_)
        | Op::RenewRead(_)
        | Op::ListVolumes(_)
        | Op::GetCaller(_)
        | Op::GetCapacity(_)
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
        | Op::RevokeSecret(_)
        | Op::IssueToken(_)
        | Op::RenewToken(_)
        | Op::CancelToken(_)
        | Op::LookupToken(_)
        | Op::LookupSecret(_)
        | Op::PutPolicy(_)
        | Op::ListPolicies(_)
        | Op::ChangeIdentity(_)
        | Op::LookupBucket(_)
        | Op::Status(_)
        | Op::GetShardMap(_)
        | Op::AddShard(_)
        | Op::AcceptRollback(_)
        | Op::RollbackStatus(_)
        | Op::Group(_) => Ok(Vec::new()),
    }
}
