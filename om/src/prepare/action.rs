//! The action and resource of each request, as used for authorization, the audit log and metrics.

use std::fmt;

use bytes::Bytes;
use ozone_common::delegation::Identifier;
use ozone_proto::consensus::v1::{checkpoint_command, group_command};
use ozone_proto::om::v1::om_request::Op;

macro_rules! actions {
    ($($(#[$doc:meta])* $name:ident = $text:literal, $changes:literal;)*) => {
        /// The type of an OM operation.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(usize)]
        pub enum Action {
            $($(#[$doc])* $name,)*
        }
        impl Action {
            /// All actions, in the order of their discriminants.
            pub const ALL: &'static [Action] = &[$(Action::$name),*];
            /// Returns the action's name in the audit log.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
            /// Returns whether the action is a change that is written to the audit log.
            pub const fn changes(self) -> bool {
                match self { $(Self::$name => $changes,)* }
            }
        }
    };
}

actions! {
    /// Create a volume.
    CreateVolume = "CREATE_VOLUME", true;
    /// Describe a volume.
    InfoVolume = "INFO_VOLUME", false;
    /// List volumes.
    ListVolumes = "LIST_VOLUMES", false;
    /// Change a volume's owner or quotas.
    UpdateVolume = "UPDATE_VOLUME", true;
    /// Delete a volume.
    DeleteVolume = "DELETE_VOLUME", true;
    /// Create a bucket.
    CreateBucket = "CREATE_BUCKET", true;
    /// Describe a bucket.
    InfoBucket = "INFO_BUCKET", false;
    /// List buckets.
    ListBuckets = "LIST_BUCKETS", false;
    /// Change a bucket's properties.
    UpdateBucket = "UPDATE_BUCKET", true;
    /// Change the replication of a bucket's new keys.
    SetBucketReplication = "SET_BUCKET_REPLICATION", true;
    /// Delete a bucket.
    DeleteBucket = "DELETE_BUCKET", true;
    /// Change a bucket setting.
    PutSetting = "PUT_BUCKET_SETTING", true;
    /// Read a bucket setting.
    GetSetting = "GET_BUCKET_SETTING", false;
    /// Look up a bucket with all its settings, so that a gateway can authorize requests.
    LookupBucket = "LOOKUP_BUCKET", false;
    /// Acquire a grant of blocks to write.
    AcquireGrant = "ACQUIRE_GRANT", false;
    /// Extend a grant.
    RenewGrant = "RENEW_GRANT", false;
    /// Release a grant.
    ReleaseGrant = "RELEASE_GRANT", false;
    /// Report replicas that failed during a write.
    ReportFailedWrite = "REPORT_FAILED_WRITE", true;
    /// Create or replace a key.
    CommitKey = "COMMIT_KEY", true;
    /// Replace a key's blocks with a copy that has another replication.
    RewriteKey = "REWRITE_KEY", true;
    /// Look up a key.
    LookupKey = "LOOKUP_KEY", false;
    /// Issue keys with which a writer encrypts new data.
    IssueSegmentKeys = "ISSUE_SEGMENT_KEYS", false;
    /// Look up several keys.
    StatKeys = "STAT_KEYS", false;
    /// List keys.
    ListKeys = "LIST_KEYS", false;
    /// List versions of keys.
    ListVersions = "LIST_KEY_VERSIONS", false;
    /// Replace a key's tags.
    SetTags = "PUT_OBJECT_TAGGING", true;
    /// Change a key's retention or legal hold.
    SetLock = "PUT_OBJECT_LOCK", true;
    /// Replace a key's S3 ACL.
    SetS3Acl = "PUT_OBJECT_ACL", true;
    /// Delete a key.
    DeleteKey = "DELETE_KEY", true;
    /// Delete several keys.
    DeleteKeys = "DELETE_KEYS", true;
    /// Create a directory.
    CreateDirectory = "CREATE_DIRECTORY", true;
    /// Change a directory's properties.
    UpdateDirectory = "UPDATE_DIRECTORY", true;
    /// Rename a key or directory.
    RenameKey = "RENAME_KEY", true;
    /// Delete a file or directory.
    DeletePath = "DELETE_PATH", true;
    /// Describe a file or directory.
    GetStatus = "GET_FILE_STATUS", false;
    /// Find the path of a file or directory by its inode ID.
    LookupInode = "LOOKUP_INODE", false;
    /// Change mode, owner, times or extended attributes.
    SetAttributes = "SET_ATTRIBUTES", true;
    /// Open a file for writing.
    OpenFile = "OPEN_FILE", true;
    /// Commit more data to an open file, or close it.
    SyncFile = "SYNC_FILE", true;
    /// Resume writing an open file through another gateway.
    ResumeFile = "RESUME_FILE", true;
    SetWriteStream = "SET_WRITE_STREAM", true;
    GetWriteStream = "GET_WRITE_STREAM", false;
    /// Close a file on behalf of its writer.
    RecoverLease = "RECOVER_LEASE", true;
    /// Renew a writer's file leases.
    RenewLease = "RENEW_LEASE", false;
    /// Renew the read lease on blocks that are being read.
    RenewRead = "RENEW_READ", false;
    /// List open files.
    ListOpenFiles = "LIST_OPEN_FILES", false;
    /// List a directory.
    ListStatus = "LIST_STATUS", false;
    /// Summarize a directory's usage.
    GetContentSummary = "GET_CONTENT_SUMMARY", false;
    /// Read usage statistics.
    GetUsage = "GET_USAGE", false;
    /// Create a snapshot of a bucket or directory.
    CreateSnapshot = "CREATE_SNAPSHOT", true;
    /// Delete a snapshot.
    DeleteSnapshot = "DELETE_SNAPSHOT", true;
    /// Rename a snapshot.
    RenameSnapshot = "RENAME_SNAPSHOT", true;
    /// Describe a snapshot.
    InfoSnapshot = "SNAPSHOT_INFO", false;
    /// List snapshots.
    ListSnapshots = "LIST_SNAPSHOT", false;
    /// Compare two snapshots.
    DiffSnapshots = "SNAPSHOT_DIFF", false;
    /// List snapshottable directories.
    ListSnapshottable = "LIST_SNAPSHOTTABLE_DIRECTORIES", false;
    /// Read a native ACL.
    GetAcl = "GET_ACL", false;
    /// Change a native ACL.
    ChangeAcl = "CHANGE_ACL", true;
    /// Check whether the native ACLs allow an access.
    CheckAccess = "CHECK_ACCESS", false;
    /// Start a multipart upload.
    InitiateUpload = "INITIATE_MULTIPART_UPLOAD", true;
    /// Create or replace a part.
    CommitPart = "COMMIT_MULTIPART_UPLOAD_PARTKEY", true;
    /// List an upload's parts.
    ListParts = "LIST_MULTIPART_UPLOAD_PARTS", false;
    /// List multipart uploads.
    ListUploads = "LIST_MULTIPART_UPLOADS", false;
    /// Complete a multipart upload.
    CompleteUpload = "COMPLETE_MULTIPART_UPLOAD", true;
    /// Abort a multipart upload.
    AbortUpload = "ABORT_MULTIPART_UPLOAD", true;
    /// Get or create an S3 secret.
    GetSecret = "GET_S3_SECRET", true;
    /// Set an S3 secret.
    SetSecret = "SET_S3_SECRET", true;
    /// Store an access key with a chosen name and secret.
    PutAccessKey = "PUT_S3_ACCESS_KEY", true;
    /// Report what storing such an access key would change.
    CheckAccessKey = "CHECK_S3_ACCESS_KEY", false;
    /// Revoke an S3 secret.
    RevokeSecret = "REVOKE_S3_SECRET", true;
    /// Look up the secret of an access key, so that a gateway can verify signatures.
    LookupSecret = "LOOKUP_S3_SECRET", false;
    /// Verify the credential with which a user logs in to the console.
    VerifyLogin = "VERIFY_LOGIN", false;
    /// Issue a delegation token.
    IssueToken = "GET_DELEGATION_TOKEN", true;
    /// Renew a delegation token.
    RenewToken = "RENEW_DELEGATION_TOKEN", true;
    /// Cancel a delegation token.
    CancelToken = "CANCEL_DELEGATION_TOKEN", true;
    /// Cancel all delegation tokens of a user.
    CancelUserTokens = "CANCEL_USER_TOKENS", true;
    /// Look up a delegation token's password, so that a gateway can authenticate its holder.
    LookupToken = "LOOKUP_DELEGATION_TOKEN", false;
    /// Create, replace or delete an identity policy.
    PutPolicy = "PUT_POLICY", true;
    /// List identity policies.
    ListPolicies = "LIST_POLICIES", false;
    /// Change the policies of a user or group, or a group's members.
    ChangeIdentity = "CHANGE_IDENTITY", true;
    /// List users or groups.
    ListIdentities = "LIST_IDENTITIES", false;
    /// Change a user's assignment, role or secret in a tenant.
    ChangeTenantUser = "CHANGE_TENANT_USER", true;
    /// List users with their access keys.
    ListUsers = "LIST_USERS", false;
    /// Describe a user's access keys, policies and groups.
    GetUser = "GET_USER", false;
    /// Explain why an S3 request would be allowed or denied.
    ExplainAccess = "EXPLAIN_ACCESS", false;
    /// Get the groups of a user, for a gateway.
    DescribeUser = "DESCRIBE_USER", false;
    /// Get the OM's status.
    Status = "STATUS", false;
    /// Describe the caller's own identity.
    GetCaller = "GET_CALLER", false;
    /// Get the total size of the datanodes' disks.
    GetCapacity = "GET_CAPACITY", false;
    /// Reads what the cluster's space is used for.
    GetSpace = "GET_SPACE", false;
    /// Get the map of namespace shards.
    GetShardMap = "GET_SHARD_MAP", false;
    /// Create a checkpoint of the store for a backup.
    CreateCheckpoint = "CREATE_CHECKPOINT", true;
    /// Read or release a checkpoint.
    ReadCheckpoint = "READ_CHECKPOINT", false;
    /// Pin the blocks of a backup.
    PinBlocks = "PIN_BLOCKS", true;
    /// Limits a pin to the blocks of its backup.
    NarrowPin = "NARROW_PIN", true;
    /// Remove the pin of a backup.
    UnpinBlocks = "UNPIN_BLOCKS", true;
    /// List the holds on the delete queue.
    ListDeleteHolds = "LIST_DELETE_HOLDS", false;
    /// Add a namespace shard.
    AddShard = "ADD_SHARD", true;
    /// Accept a rollback and continue with the older state.
    AcceptRollback = "ACCEPT_ROLLBACK", true;
    /// Let the OM free blocks again after a restore.
    ReleaseRestore = "RELEASE_RESTORE", true;
    /// Start a consistency check.
    StartFsck = "START_FSCK", true;
    /// Get the status of a consistency check.
    GetFsck = "GET_FSCK", false;
    /// Stop a consistency check or its repair.
    CancelFsck = "CANCEL_FSCK", true;
    /// Repair the findings of a consistency check.
    RepairFsck = "REPAIR_FSCK", true;
    /// List the keys that have damaged blocks, or blocks in a container.
    ListAffectedKeys = "LIST_AFFECTED_KEYS", false;
    /// Describe the members of the OM group.
    DescribeGroup = "DESCRIBE_GROUP", false;
    /// Change the members or the leader of the OM group.
    ChangeGroup = "CHANGE_GROUP", true;
}

/// The resource that an operation acts on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Resource {
    /// The service as a whole.
    Cluster,
    /// A volume.
    Volume(String),
    /// A bucket.
    Bucket(String, String),
    /// A key.
    Key(String, String, Bytes),
    /// A block grant.
    Grant(u64),
    /// A user's secret.
    Secret(String),
    /// A delegation token, by its identifier.
    Token(Bytes),
    /// An identity policy.
    Policy(String),
    /// A user or group.
    Identity(String),
    /// A backup.
    Backup(String),
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("/"),
            Self::Volume(volume) => write!(f, "/{volume}"),
            Self::Bucket(volume, bucket) => write!(f, "/{volume}/{bucket}"),
            Self::Key(volume, bucket, key) => write!(f, "/{volume}/{bucket}/{}", String::from_utf8_lossy(key)),
            Self::Grant(grant) => write!(f, "grant {grant}"),
            Self::Secret(user) => write!(f, "secret {user}"),
            Self::Token(identifier) => match Identifier::decode(identifier) {
                Ok(token) => write!(f, "{token}"),
                Err(_) => f.write_str("a malformed token"),
            },
            Self::Policy(name) => write!(f, "policy {name}"),
            Self::Identity(name) => write!(f, "identity {name}"),
            Self::Backup(id) => write!(f, "backup {id}"),
        }
    }
}

fn acl_resource(object: Option<&ozone_proto::om::v1::AclObject>) -> Resource {
    match object.cloned().unwrap_or_default() {
        target if target.bucket.is_empty() => Resource::Volume(target.volume),
        target if target.key.is_empty() => Resource::Bucket(target.volume, target.bucket),
        target => Resource::Key(target.volume, target.bucket, target.key),
    }
}

/// Returns the action and the resource of a request.
pub fn classify(op: &Op) -> (Action, Resource) {
    let bucket = |address: &Option<ozone_proto::om::v1::BucketAddress>| {
        address
            .as_ref()
            .map_or(Resource::Cluster, |address| Resource::Bucket(address.volume.clone(), address.bucket.clone()))
    };
    let key = |address: &Option<ozone_proto::om::v1::BucketAddress>, key: &Bytes| {
        address.as_ref().map_or(Resource::Cluster, |address| {
            Resource::Key(address.volume.clone(), address.bucket.clone(), key.clone())
        })
    };
    match op {
        Op::CreateVolume(r) => (Action::CreateVolume, Resource::Volume(r.volume.clone())),
        Op::InfoVolume(r) => (Action::InfoVolume, Resource::Volume(r.volume.clone())),
        Op::ListVolumes(_) => (Action::ListVolumes, Resource::Cluster),
        Op::UpdateVolume(r) => (Action::UpdateVolume, Resource::Volume(r.volume.clone())),
        Op::DeleteVolume(r) => (Action::DeleteVolume, Resource::Volume(r.volume.clone())),
        Op::CreateBucket(r) => (Action::CreateBucket, bucket(&r.address)),
        Op::InfoBucket(r) => (Action::InfoBucket, bucket(&r.address)),
        Op::ListBuckets(r) => (Action::ListBuckets, Resource::Volume(r.volume.clone())),
        Op::UpdateBucket(r) => (Action::UpdateBucket, bucket(&r.address)),
        Op::SetBucketReplication(r) => (Action::SetBucketReplication, bucket(&r.address)),
        Op::DeleteBucket(r) => (Action::DeleteBucket, bucket(&r.address)),
        Op::PutSetting(r) => (Action::PutSetting, bucket(&r.address)),
        Op::IssueSegmentKeys(r) => (Action::IssueSegmentKeys, bucket(&r.bucket)),
        Op::GetSetting(r) => (Action::GetSetting, bucket(&r.address)),
        Op::LookupBucket(r) => (Action::LookupBucket, bucket(&r.address)),
        Op::AcquireGrant(_) => (Action::AcquireGrant, Resource::Cluster),
        Op::RenewGrant(r) => (Action::RenewGrant, Resource::Grant(r.grant)),
        Op::ReleaseGrant(r) => (Action::ReleaseGrant, Resource::Grant(r.grant)),
        Op::ReportFailedWrite(r) => (Action::ReportFailedWrite, Resource::Grant(r.grant)),
        Op::CommitKey(r) => (Action::CommitKey, key(&r.bucket, &r.key)),
        Op::RewriteKey(r) => (Action::RewriteKey, key(&r.bucket, &r.key)),
        Op::LookupKey(r) => (Action::LookupKey, key(&r.bucket, &r.key)),
        Op::StatKeys(r) => (Action::StatKeys, bucket(&r.bucket)),
        Op::ListKeys(r) => (Action::ListKeys, bucket(&r.bucket)),
        Op::ListVersions(r) => (Action::ListVersions, bucket(&r.bucket)),
        Op::SetTags(r) => (Action::SetTags, key(&r.bucket, &r.key)),
        Op::SetLock(r) => (Action::SetLock, key(&r.bucket, &r.key)),
        Op::SetS3Acl(r) => (Action::SetS3Acl, key(&r.bucket, &r.key)),
        Op::DeleteKey(r) => (Action::DeleteKey, key(&r.bucket, &r.key)),
        Op::DeleteKeys(r) => (Action::DeleteKeys, bucket(&r.bucket)),
        Op::CreateDirectory(r) => (Action::CreateDirectory, key(&r.bucket, &r.path)),
        Op::UpdateDirectory(r) => (Action::UpdateDirectory, key(&r.bucket, &r.path)),
        Op::RenameKey(r) => (Action::RenameKey, key(&r.bucket, &r.from)),
        Op::DeletePath(r) => (Action::DeletePath, key(&r.bucket, &r.path)),
        Op::GetStatus(r) => (Action::GetStatus, key(&r.bucket, &r.path)),
        Op::LookupInode(_) => (Action::LookupInode, Resource::Cluster),
        Op::SetAttributes(r) => (Action::SetAttributes, key(&r.bucket, &r.path)),
        Op::OpenFile(r) => (Action::OpenFile, key(&r.bucket, &r.path)),
        Op::SyncFile(r) => (Action::SyncFile, bucket(&r.bucket)),
        Op::SetWriteStream(r) => (Action::SetWriteStream, bucket(&r.bucket)),
        Op::GetWriteStream(r) => (Action::GetWriteStream, bucket(&r.bucket)),
        Op::ResumeFile(r) => (Action::ResumeFile, bucket(&r.bucket)),
        Op::RecoverLease(r) => (Action::RecoverLease, key(&r.bucket, &r.path)),
        Op::RenewRead(_) => (Action::RenewRead, Resource::Cluster),
        Op::RenewLease(_) => (Action::RenewLease, Resource::Cluster),
        Op::ListOpenFiles(r) => (Action::ListOpenFiles, bucket(&r.bucket)),
        Op::ListStatus(r) => (Action::ListStatus, key(&r.bucket, &r.path)),
        Op::ListEntries(r) => (Action::ListStatus, key(&r.bucket, &r.path)),
        Op::GetContentSummary(r) => (Action::GetContentSummary, key(&r.bucket, &r.path)),
        Op::GetUsage(r) if r.volume.is_empty() => (Action::GetUsage, Resource::Cluster),
        Op::GetUsage(r) if r.bucket.is_empty() => (Action::GetUsage, Resource::Volume(r.volume.clone())),
        Op::GetUsage(r) => (Action::GetUsage, Resource::Key(r.volume.clone(), r.bucket.clone(), r.prefix.clone())),
        Op::CreateSnapshot(r) => (Action::CreateSnapshot, bucket(&r.bucket)),
        Op::DeleteSnapshot(r) => (Action::DeleteSnapshot, bucket(&r.bucket)),
        Op::RenameSnapshot(r) => (Action::RenameSnapshot, bucket(&r.bucket)),
        Op::InfoSnapshot(r) => (Action::InfoSnapshot, bucket(&r.bucket)),
        Op::ListSnapshots(r) => (Action::ListSnapshots, bucket(&r.bucket)),
        Op::ListSnapshottable(r) => (Action::ListSnapshottable, bucket(&r.bucket)),
        Op::DiffSnapshots(r) => (Action::DiffSnapshots, bucket(&r.bucket)),
        Op::GetAcl(r) => (Action::GetAcl, acl_resource(r.object.as_ref())),
        Op::ChangeAcl(r) => (Action::ChangeAcl, acl_resource(r.object.as_ref())),
        Op::CheckAccess(r) if r.object.is_none() => (Action::CheckAccess, Resource::Cluster),
        Op::CheckAccess(r) => (Action::CheckAccess, acl_resource(r.object.as_ref())),
        Op::InitiateUpload(r) => (Action::InitiateUpload, key(&r.bucket, &r.key)),
        Op::CommitPart(r) => (Action::CommitPart, key(&r.bucket, &r.key)),
        Op::ListParts(r) => (Action::ListParts, key(&r.bucket, &r.key)),
        Op::ListUploads(r) => (Action::ListUploads, bucket(&r.bucket)),
        Op::CompleteUpload(r) => (Action::CompleteUpload, key(&r.bucket, &r.key)),
        Op::AbortUpload(r) => (Action::AbortUpload, key(&r.bucket, &r.key)),
        Op::GetSecret(r) => (Action::GetSecret, Resource::Secret(r.user.clone())),
        Op::PutAccessKey(r) if r.dry_run => (Action::CheckAccessKey, Resource::Secret(r.user.clone())),
        Op::PutAccessKey(r) => (Action::PutAccessKey, Resource::Secret(r.user.clone())),
        Op::SetSecret(r) => (Action::SetSecret, Resource::Secret(r.user.clone())),
        Op::RevokeSecret(r) => (Action::RevokeSecret, Resource::Secret(r.user.clone())),
        Op::LookupSecret(_) => (Action::LookupSecret, Resource::Cluster),
        Op::VerifyLogin(r) => (Action::VerifyLogin, Resource::Secret(r.access_key.clone())),
        Op::IssueToken(_) => (Action::IssueToken, Resource::Cluster),
        Op::RenewToken(r) => (Action::RenewToken, Resource::Token(r.identifier.clone())),
        Op::CancelToken(r) => (Action::CancelToken, Resource::Token(r.identifier.clone())),
        Op::CancelUserTokens(r) => (Action::CancelUserTokens, Resource::Identity(r.user.clone())),
        Op::LookupToken(r) => (Action::LookupToken, Resource::Token(r.identifier.clone())),
        Op::PutPolicy(r) => (Action::PutPolicy, Resource::Policy(r.name.clone())),
        Op::ListPolicies(_) => (Action::ListPolicies, Resource::Cluster),
        Op::ChangeIdentity(r) => (Action::ChangeIdentity, Resource::Identity(r.name.clone())),
        Op::ListIdentities(_) => (Action::ListIdentities, Resource::Cluster),
        Op::ListUsers(_) => (Action::ListUsers, Resource::Cluster),
        Op::GetUser(r) => (Action::GetUser, Resource::Identity(r.user.clone())),
        Op::ExplainAccess(r) => (Action::ExplainAccess, Resource::Identity(r.user.clone())),
        Op::ChangeTenantUser(r) => (Action::ChangeTenantUser, Resource::Identity(format!("{}${}", r.tenant, r.user))),
        Op::Status(_) | Op::RollbackStatus(_) => (Action::Status, Resource::Cluster),
        Op::Checkpoint(r) => match r.command {
            Some(checkpoint_command::Command::Create(_)) => (Action::CreateCheckpoint, Resource::Cluster),
            _ => (Action::ReadCheckpoint, Resource::Cluster),
        },
        Op::PinBlocks(r) => (Action::PinBlocks, Resource::Backup(r.backup.clone())),
        Op::NarrowPin(r) => (Action::NarrowPin, Resource::Backup(r.backup.clone())),
        Op::UnpinBlocks(r) => (Action::UnpinBlocks, Resource::Backup(r.backup.clone())),
        Op::ListDeleteHolds(_) => (Action::ListDeleteHolds, Resource::Cluster),
        Op::GetCaller(_) => (Action::GetCaller, Resource::Cluster),
        Op::GetCapacity(_) => (Action::GetCapacity, Resource::Cluster),
        Op::GetSpace(_) => (Action::GetSpace, Resource::Cluster),
        Op::DescribeUser(r) => (Action::DescribeUser, Resource::Identity(r.user.clone())),
        Op::StartFsck(_) => (Action::StartFsck, Resource::Cluster),
        Op::GetFsck(_) => (Action::GetFsck, Resource::Cluster),
        Op::CancelFsck(_) => (Action::CancelFsck, Resource::Cluster),
        Op::RepairFsck(_) => (Action::RepairFsck, Resource::Cluster),
        Op::ListAffectedKeys(_) => (Action::ListAffectedKeys, Resource::Cluster),
        Op::GetShardMap(_) => (Action::GetShardMap, Resource::Cluster),
        Op::ReleaseRestore(_) => (Action::ReleaseRestore, Resource::Cluster),
        Op::AcceptRollback(_) => (Action::AcceptRollback, Resource::Cluster),
        Op::AddShard(_) => (Action::AddShard, Resource::Cluster),
        Op::Group(r) => match r.command {
            Some(group_command::Command::Describe(_)) => (Action::DescribeGroup, Resource::Cluster),
            _ => (Action::ChangeGroup, Resource::Cluster),
        },
    }
}
