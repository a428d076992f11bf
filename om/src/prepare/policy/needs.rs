//! Maps each operation to the S3 actions that have the same effect. The match is exhaustive, so a new operation does not
//! compile until it has an entry.

use std::collections::HashMap;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::limits::PATH_LENGTH_MAX;
use ozone_iam::{Action, acl_from_om};
use ozone_proto::om::v1::{self as om, SettingKind, om_request::Op};
use prost::Message;

use crate::core::command::Address;
use crate::prepare::convert;

/// LIMIT: bytes in a path, prefix, delimiter or ID that is matched against policies. No valid one comes close.
const TEXT_LENGTH_MAX: usize = 2 * PATH_LENGTH_MAX;

/// The resource of an action.
#[derive(Clone, Debug)]
pub(super) enum Target {
    /// The bucket itself.
    Bucket,
    /// A listing with this prefix and delimiter.
    Listing(Bytes, Bytes),
    /// A key, and its version or an empty string.
    Key(Bytes, String),
    /// A file or a directory. The path may lack a directory's trailing slash, or add one to a file.
    Entry(Bytes),
    /// An entry and everything below it.
    Tree(Bytes),
    /// The paths that the tree at the first path has after a move to the second.
    MovedTree(Bytes, Bytes),
    /// The status of an entry or, if the path is empty, of the bucket.
    Status(Bytes),
    /// The entries of a directory, or the status of a file.
    Children(Bytes),
    /// A key and the ID of one of its multipart uploads.
    Upload(Bytes, String),
    /// The open file with this lease.
    Lease(u64),
    /// A new ACL that is public.
    PublicAcl,
    /// A new bucket policy, which may be public.
    NewPolicy(Bytes),
}

impl Target {
    /// Returns the length of the longest text in the target that a policy can match.
    fn text_length(&self) -> usize {
        match self {
            Self::Listing(one, other) | Self::MovedTree(one, other) => one.len().max(other.len()),
            Self::Key(path, id) | Self::Upload(path, id) => path.len().max(id.len()),
            Self::Entry(path) | Self::Tree(path) | Self::Status(path) | Self::Children(path) => path.len(),
            Self::Bucket | Self::Lease(_) | Self::PublicAcl | Self::NewPolicy(_) => 0,
        }
    }
}

/// An action on a resource.
pub(super) type Need = (Action, Target);

/// The resource that contains the targets of a request.
#[derive(Debug)]
pub(super) enum Scope {
    /// An existing bucket.
    Bucket(Address),
    /// A volume, and the name of the bucket to create in it or an empty string.
    Volume(String, String),
}

/// The actions of a request. The rules refuse the request if they refuse any of them.
#[derive(Debug)]
pub(super) struct Needs {
    pub scope: Scope,
    /// The actions that make up the request. If the rules allow all of them, no native ACL is needed.
    pub grants: Vec<Need>,
    /// Actions that only resemble the request or a part of it. An `Allow` for them grants nothing.
    pub vetoes: Vec<Need>,
    /// For a batch, the actions of each key.
    pub items: Vec<Vec<Need>>,
    /// The tags that the request sets.
    pub tags: HashMap<String, String>,
}

impl Needs {
    fn new(scope: Scope) -> Self {
        Self { scope, grants: Vec::new(), vetoes: Vec::new(), items: Vec::new(), tags: HashMap::new() }
    }

    /// Fails if a path is too long to be matched against policies.
    pub fn check_lengths(&self) -> Result<(), Error> {
        let needs = self.grants.iter().chain(&self.vetoes).chain(self.items.iter().flatten());
        match needs.map(|(_, target)| target.text_length()).find(|length| *length > TEXT_LENGTH_MAX) {
            Some(length) => {
                Err(Error::invalid(format!("a name of {length} bytes exceeds the maximum of {TEXT_LENGTH_MAX}")))
            }
            None => Ok(()),
        }
    }

    fn grant(mut self, action: Action, target: Target) -> Self {
        self.grants.push((action, target));
        self
    }

    fn grant_if(self, condition: bool, action: Action, target: impl FnOnce() -> Target) -> Self {
        if condition { self.grant(action, target()) } else { self }
    }

    fn veto(mut self, action: Action, target: Target) -> Self {
        self.vetoes.push((action, target));
        self
    }

    fn veto_if(self, condition: bool, action: Action, target: impl FnOnce() -> Target) -> Self {
        if condition { self.veto(action, target()) } else { self }
    }

    /// Marks a change that S3 does not have and that takes full control of the bucket.
    fn administer(self) -> Self {
        self.veto(Action::PutBucketPolicy, Target::Bucket)
    }

    /// Adds the actions that write the object `name` with `meta`.
    fn put(self, name: &Bytes, meta: Option<&om::ObjectMeta>) -> Self {
        let needs = self.grant(Action::PutObject, key(name));
        let Some(om::ObjectMeta { acl, lock, tags, .. }) = meta else { return needs };
        let lock = lock.as_ref();
        Self { tags: tags.clone(), ..needs }
            .veto_if(!tags.is_empty(), Action::PutObjectTagging, || key(name))
            .veto_if(acl.is_some(), Action::PutObjectAcl, || key(name))
            .veto_if(is_public(acl.as_ref()), Action::PutObjectAcl, || Target::PublicAcl)
            .grant_if(lock.is_some_and(|lock| lock.mode != 0), Action::PutObjectRetention, || key(name))
            .grant_if(lock.is_some_and(|lock| lock.held.is_some()), Action::PutObjectLegalHold, || key(name))
    }
}

fn bucket(address: &Option<om::BucketAddress>) -> Result<Needs, Error> {
    Ok(Needs::new(Scope::Bucket(convert::address(address.clone())?)))
}

fn key(name: &Bytes) -> Target {
    Target::Key(name.clone(), String::new())
}

/// Returns `latest` on a key, or `versioned` on one of its versions.
fn on_version([latest, versioned]: [Action; 2], name: &Bytes, version: &str) -> Need {
    (if version.is_empty() { latest } else { versioned }, Target::Key(name.clone(), version.to_owned()))
}

fn with_version(needs: Needs, actions: [Action; 2], name: &Bytes, version: &str) -> Needs {
    let (action, target) = on_version(actions, name, version);
    needs.grant(action, target)
}

fn delete(name: &Bytes, version: &str, bypass_governance: bool) -> Vec<Need> {
    let delete = on_version([Action::DeleteObject, Action::DeleteObjectVersion], name, version);
    let bypass = bypass_governance.then(|| (Action::BypassGovernanceRetention, delete.1.clone()));
    [delete].into_iter().chain(bypass).collect()
}

fn is_public(acl: Option<&om::S3Acl>) -> bool {
    acl.is_some_and(|acl| acl_from_om(acl).is_public())
}

fn without_slash(path: &Bytes) -> Bytes {
    path.slice(..path.strip_suffix(b"/").map_or(path.len(), <[u8]>::len))
}

/// Returns the listing of the directory whose snapshot has the name `DIR/NAME` or `NAME`.
fn snapshot_listing(name: &str) -> Target {
    Target::Listing(snapshot_directory(name), Bytes::new())
}

fn snapshot_directory(name: &str) -> Bytes {
    Bytes::copy_from_slice(&name.as_bytes()[..name.rfind('/').map_or(0, |slash| slash + 1)])
}

/// Returns the actions that read, write and delete a bucket setting.
fn setting_actions(kind: SettingKind) -> [Action; 3] {
    use Action as A;
    let (get, put) = match kind {
        // The operation itself rejects an unknown setting.
        SettingKind::Policy | SettingKind::Unspecified => {
            return [A::GetBucketPolicy, A::PutBucketPolicy, A::DeleteBucketPolicy];
        }
        SettingKind::Website => return [A::GetBucketWebsite, A::PutBucketWebsite, A::DeleteBucketWebsite],
        SettingKind::Cors => (A::GetBucketCORS, A::PutBucketCORS),
        SettingKind::PublicAccessBlock => (A::GetBucketPublicAccessBlock, A::PutBucketPublicAccessBlock),
        SettingKind::OwnershipControls => (A::GetBucketOwnershipControls, A::PutBucketOwnershipControls),
        SettingKind::Acl => (A::GetBucketAcl, A::PutBucketAcl),
        SettingKind::Encryption => (A::GetEncryptionConfiguration, A::PutEncryptionConfiguration),
        SettingKind::Lifecycle => (A::GetLifecycleConfiguration, A::PutLifecycleConfiguration),
        SettingKind::Logging => (A::GetBucketLogging, A::PutBucketLogging),
        SettingKind::Notification => (A::GetBucketNotification, A::PutBucketNotification),
        SettingKind::MfaDeleteDisabled => (A::GetBucketVersioning, A::PutBucketVersioning),
    };
    [get, put, put]
}

fn put_setting(request: &om::PutSetting) -> Result<Needs, Error> {
    let (needs, [_, put, delete]) = (bucket(&request.address)?, setting_actions(request.kind()));
    let Some(document) = &request.document else { return Ok(needs.grant(delete, Target::Bucket)) };
    let is_public_acl = || is_public(om::S3Acl::decode(document.clone()).ok().as_ref());
    Ok(needs
        .grant(put, Target::Bucket)
        .veto_if(request.kind() == SettingKind::Policy, put, || Target::NewPolicy(document.clone()))
        .veto_if(request.kind() == SettingKind::Acl && is_public_acl(), put, || Target::PublicAcl))
}

fn create_bucket(request: &om::CreateBucket) -> Needs {
    let om::BucketAddress { volume, bucket } = request.address.clone().unwrap_or_default();
    let needs = Needs::new(Scope::Volume(volume, bucket)).veto(Action::CreateBucket, Target::Bucket);
    request.settings.iter().fold(needs, |needs, setting| needs.veto(setting_actions(setting.kind())[1], Target::Bucket))
}

fn update_bucket(request: &om::UpdateBucket) -> Result<Needs, Error> {
    let om::UpdateBucket { versioning, tags, lock, .. } = request;
    let mut needs = bucket(&request.address)?
        .grant_if(versioning.is_some(), Action::PutBucketVersioning, || Target::Bucket)
        .grant_if(tags.is_some(), Action::PutBucketTagging, || Target::Bucket)
        .grant_if(lock.is_some(), Action::PutBucketObjectLockConfiguration, || Target::Bucket);
    // Compare whole requests, so that no other field, present or future, is covered by the actions above.
    let address = request.address.clone();
    let s3_fields =
        om::UpdateBucket { address, versioning: *versioning, tags: tags.clone(), lock: *lock, ..Default::default() };
    if *request == s3_fields {
        return Ok(needs);
    }
    needs.vetoes.append(&mut needs.grants);
    Ok(needs.administer())
}

fn set_attributes(request: &om::SetAttributes) -> Result<Needs, Error> {
    let is_acl = |name: &String| name == ozone_common::name::POSIX_ACL;
    let changes_permissions = request.mode.is_some()
        || request.owner.is_some()
        || request.group.is_some()
        || request.extended.keys().chain(&request.removed).any(is_acl);
    let (needs, entry) = (bucket(&request.bucket)?, || Target::Entry(request.path.clone()));
    Ok(match request.path.is_empty() {
        true => needs.veto(Action::PutBucketAcl, Target::Bucket),
        false => needs.grant(Action::PutObject, entry()).grant_if(changes_permissions, Action::PutObjectAcl, entry),
    })
}

/// Returns the actions for access to a native ACL. A volume has no S3 equivalent.
fn native_acl(object: &Option<om::AclObject>, [on_bucket, on_key]: [Action; 2]) -> Result<Option<Needs>, Error> {
    let Some((needs, object)) = in_bucket(object)? else { return Ok(None) };
    Ok(Some(match object.prefix || object.key.is_empty() {
        true => needs.veto(on_bucket, Target::Bucket),
        false => needs.veto(on_key, Target::Entry(object.key.clone())),
    }))
}

fn in_bucket(object: &Option<om::AclObject>) -> Result<Option<(Needs, &om::AclObject)>, Error> {
    let Some(object) = object.as_ref().filter(|object| !object.bucket.is_empty()) else { return Ok(None) };
    let address = om::BucketAddress { volume: object.volume.clone(), bucket: object.bucket.clone() };
    Ok(Some((bucket(&Some(address))?, object)))
}

fn check_access(request: &om::CheckAccess) -> Result<Option<Needs>, Error> {
    Ok(in_bucket(&request.object)?.map(|(needs, om::AclObject { key, .. })| {
        needs
            .grant(Action::ListBucket, Target::Status(key.clone()))
            .grant_if(request.read, Action::GetObject, || Target::Children(key.clone()))
            .grant_if(request.write, Action::PutObject, || Target::Entry(key.clone()))
            .grant_if(request.delete, Action::DeleteObject, || Target::Entry(key.clone()))
    }))
}

/// Returns the actions of `op`, or `None` if it concerns no bucket.
///
/// # Errors
/// Fails if the request contains an invalid name.
pub(super) fn of(op: &Op) -> Result<Option<Needs>, Error> {
    use Action as A;
    let listing = |prefix: &Bytes, delimiter: &Bytes| Target::Listing(prefix.clone(), delimiter.clone());
    let upload = |name: &Bytes, id: &String| Target::Upload(name.clone(), id.clone());
    Ok(Some(match op {
        Op::ListBuckets(r) => {
            Needs::new(Scope::Volume(r.volume.clone(), String::new())).veto(A::ListAllMyBuckets, Target::Bucket)
        }
        // A gateway creates the root of its filesystem for an admin, whichever user connects first.
        Op::CreateBucket(r) if r.root_mode.is_some() => return Ok(None),
        Op::CreateBucket(r) => create_bucket(r),
        Op::InfoBucket(r) => bucket(&r.address)?.grant(A::ListBucket, Target::Status(Bytes::new())),
        Op::IssueSegmentKeys(r) => bucket(&r.bucket)?.grant(A::ListBucket, Target::Status(Bytes::new())),
        Op::DeleteBucket(r) => bucket(&r.address)?.grant(A::DeleteBucket, Target::Bucket),
        Op::UpdateBucket(r) => update_bucket(r)?,
        Op::SetBucketReplication(r) => bucket(&r.address)?.administer(),
        Op::UpdateDirectory(r) => bucket(&r.bucket)?.administer(),
        Op::GetSetting(r) => bucket(&r.address)?.grant(setting_actions(r.kind())[0], Target::Bucket),
        Op::PutSetting(r) => put_setting(r)?,

        Op::CommitKey(r) => bucket(&r.bucket)?.put(&r.key, r.meta.as_ref()),
        // A rewrite discards the old data even in a versioned bucket.
        Op::RewriteKey(r) => bucket(&r.bucket)?.veto(A::PutObject, key(&r.key)).veto(A::DeleteObject, key(&r.key)).veto(A::DeleteObjectVersion, key(&r.key)),
        Op::LookupKey(r) => with_version(bucket(&r.bucket)?, [A::GetObject, A::GetObjectVersion], &r.key, &r.version),
        Op::StatKeys(r) => {
            let grants = r.keys.iter().map(|name| (A::ListBucket, listing(name, &Bytes::new()))).collect();
            Needs { grants, ..bucket(&r.bucket)? }
        }
        Op::ListKeys(r) => bucket(&r.bucket)?.grant(A::ListBucket, listing(&r.prefix, &r.delimiter)),
        Op::ListVersions(r) => bucket(&r.bucket)?.grant(A::ListBucketVersions, listing(&r.prefix, &r.delimiter)),
        Op::DeleteKey(r) => Needs { grants: delete(&r.key, &r.version, r.bypass_governance), ..bucket(&r.bucket)? },
        Op::DeleteKeys(r) => {
            let version = |index: usize| r.versions.get(index).map_or("", String::as_str);
            let items = r.keys.iter().enumerate().map(|(i, name)| delete(name, version(i), r.bypass_governance));
            Needs { items: items.collect(), ..bucket(&r.bucket)? }
        }
        Op::SetTags(r) => {
            let actions = match r.tags.is_empty() {
                true => [A::DeleteObjectTagging, A::DeleteObjectVersionTagging],
                false => [A::PutObjectTagging, A::PutObjectVersionTagging],
            };
            with_version(Needs { tags: r.tags.clone(), ..bucket(&r.bucket)? }, actions, &r.key, &r.version)
        }
        Op::SetS3Acl(r) => {
            let needs = bucket(&r.bucket)?.veto_if(is_public(r.acl.as_ref()), A::PutObjectAcl, || Target::PublicAcl);
            with_version(needs, [A::PutObjectAcl, A::PutObjectVersionAcl], &r.key, &r.version)
        }
        Op::SetLock(r) => {
            let version = || Target::Key(r.key.clone(), r.version.clone());
            let sets_hold = r.lock.as_ref().is_some_and(|lock| lock.held.is_some());
            bucket(&r.bucket)?
                .grant_if(r.retention, A::PutObjectRetention, version)
                .grant_if(sets_hold || !r.retention, A::PutObjectLegalHold, version)
                .grant_if(r.bypass_governance, A::BypassGovernanceRetention, version)
        }

        Op::InitiateUpload(r) => bucket(&r.bucket)?.put(&r.key, r.meta.as_ref()),
        Op::CommitPart(r) => bucket(&r.bucket)?.put(&r.key, None),
        Op::CompleteUpload(r) => bucket(&r.bucket)?.put(&r.key, None),
        Op::AbortUpload(r) => bucket(&r.bucket)?.grant(A::AbortMultipartUpload, upload(&r.key, &r.upload)),
        Op::ListParts(r) => bucket(&r.bucket)?.grant(A::ListMultipartUploadParts, upload(&r.key, &r.upload)),
        Op::ListUploads(r) => bucket(&r.bucket)?.grant(A::ListBucketMultipartUploads, listing(&r.prefix, &r.delimiter)),

        Op::CreateDirectory(r) => {
            bucket(&r.bucket)?.put(&Bytes::from([&without_slash(&r.path)[..], b"/"].concat()), None)
        }
        // As in S3, a rename reads and deletes its source.
        Op::RenameKey(r) => bucket(&r.bucket)?
            .grant(A::GetObject, Target::Tree(r.from.clone()))
            .grant(A::DeleteObject, Target::Tree(r.from.clone()))
            .grant(A::PutObject, Target::MovedTree(r.from.clone(), r.to.clone())),
        Op::DeletePath(r) if r.recursive => bucket(&r.bucket)?.grant(A::DeleteObject, Target::Tree(r.path.clone())),
        Op::DeletePath(r) => bucket(&r.bucket)?.grant(A::DeleteObject, Target::Entry(r.path.clone())),
        Op::GetStatus(r) => bucket(&r.bucket)?.grant(A::ListBucket, Target::Status(r.path.clone())),
        Op::ListStatus(r) => bucket(&r.bucket)?.grant(A::ListBucket, Target::Children(r.path.clone())),
        Op::ListEntries(r) => bucket(&r.bucket)?.grant(A::ListBucket, Target::Children(r.path.clone())),
        Op::GetContentSummary(r) => bucket(&r.bucket)?.grant(A::ListBucket, Target::Children(r.path.clone())),
        Op::SetAttributes(r) => set_attributes(r)?,
        // The response to an append contains the file's inline bytes.
        Op::OpenFile(r) => bucket(&r.bucket)?
            .put(&r.path, r.meta.as_ref())
            .veto_if(r.path.ends_with(b"/"), A::PutObject, || key(&without_slash(&r.path)))
            .grant_if(r.mode() == om::OpenMode::Append, A::GetObject, || Target::Entry(r.path.clone())),
        Op::SyncFile(r) => bucket(&r.bucket)?.grant(A::PutObject, Target::Lease(r.lease)),
        Op::SetWriteStream(r) => bucket(&r.bucket)?.grant(A::PutObject, Target::Lease(r.lease)),
        Op::ResumeFile(r) => bucket(&r.bucket)?.grant(A::PutObject, Target::Lease(r.lease)),
        Op::RecoverLease(r) => bucket(&r.bucket)?.grant(A::PutObject, Target::Entry(r.path.clone())),
        Op::ListOpenFiles(om::ListOpenFiles { bucket: address @ Some(_), .. }) => {
            bucket(address)?.grant(A::ListBucketMultipartUploads, snapshot_listing(""))
        }

        // Snapshots keep old data as versions do.
        Op::CreateSnapshot(r) => bucket(&r.bucket)?.veto(A::PutBucketVersioning, Target::Bucket),
        Op::RenameSnapshot(r) => bucket(&r.bucket)?.veto(A::PutBucketVersioning, Target::Bucket),
        Op::DeleteSnapshot(r) => bucket(&r.bucket)?
            .veto(A::PutBucketVersioning, Target::Bucket)
            .veto(A::DeleteObjectVersion, key(&snapshot_directory(&r.name))),
        Op::InfoSnapshot(r) => bucket(&r.bucket)?.grant(A::ListBucket, snapshot_listing(&r.name)),
        Op::ListSnapshots(r) => bucket(&r.bucket)?.grant(A::ListBucket, snapshot_listing(&r.prefix)),
        Op::DiffSnapshots(r) => bucket(&r.bucket)?
            .grant(A::ListBucket, snapshot_listing(&r.from))
            .grant(A::ListBucket, snapshot_listing(&r.to)),
        Op::ListSnapshottable(r) => bucket(&r.bucket)?.grant(A::ListBucket, snapshot_listing("")),

        Op::GetAcl(r) => return native_acl(&r.object, [A::GetBucketAcl, A::GetObjectAcl]),
        Op::ChangeAcl(r) => return native_acl(&r.object, [A::PutBucketAcl, A::PutObjectAcl]),
        Op::CheckAccess(r) => return check_access(r),

        // Checked as a `GetStatus`, once the inode ID has identified the entry.
        Op::LookupInode(_)
        // These operations concern no bucket. `authorize` decides who may call them.
        | Op::ListOpenFiles(_)
        | Op::CreateVolume(_)
        | Op::InfoVolume(_)
        | Op::ListVolumes(_)
        | Op::UpdateVolume(_)
        | Op::DeleteVolume(_)
        | Op::LookupBucket(_)
        | Op::GetWriteStream(_)
        | Op::AcquireGrant(_)
        | Op::RenewGrant(_)
        | Op::ReleaseGrant(_)
        | Op::ReportFailedWrite(_)
        | Op::RenewLease(_)
        | Op::RenewRead(_)
        | Op::GetSecret(_)
        | Op::SetSecret(_)
        | Op::PutAccessKey(_)
        | Op::RevokeSecret(_)
        | Op::LookupSecret(_)
        | Op::VerifyLogin(_)
        | Op::IssueToken(_)
        | Op::RenewToken(_)
        | Op::CancelToken(_)
        | Op::CancelUserTokens(_)
        | Op::LookupToken(_)
        | Op::PutPolicy(_)
        | Op::ListPolicies(_)
        | Op::ListUsers(_)
        | Op::GetUser(_)
        | Op::ExplainAccess(_)
        | Op::ChangeIdentity(_)
        | Op::ListIdentities(_)
        | Op::ChangeTenantUser(_)
        | Op::GetCaller(_)
        | Op::Checkpoint(_)
        | Op::PinBlocks(_)
        | Op::NarrowPin(_)
        | Op::UnpinBlocks(_)
        | Op::ListDeleteHolds(_)
        | Op::DescribeUser(_)
        | Op::GetCapacity(_)
        | Op::GetSpace(_)
        | Op::GetUsage(_)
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
        | Op::Group(_) => return Ok(None),
    }))
}
