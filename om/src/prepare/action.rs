//! Operations and what they are about, as decisions, the audit trail and metrics name them.

use std::fmt;

use bytes::Bytes;
use ozone_common::delegation::Identifier;
use ozone_proto::consensus::v1::group_command;
use ozone_proto::om::v1::om_request::Op;

macro_rules! actions {
    ($($(#[$doc:meta])* $name:ident = $text:literal, $changes:literal;)*) => {
        /// An operation.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(usize)]
        pub enum Action {
            $($(#[$doc])* $name,)*
        }
        impl Action {
            /// Every action, in order of its number.
            pub const ALL: &'static [Action] = &[$(Action::$name),*];
            /// As the audit trail names it.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
            /// Whether it changes the namespace: then it has a line in the audit trail.
            pub const fn changes(self) -> bool {
                match self { $(Self::$name => $changes,)* }
            }
        }
    };
}

actions! {
    /// Make a volume.
    CreateVolume = "CREATE_VOLUME", true;
    /// Describe a volume.
    InfoVolume = "INFO_VOLUME", false;
    /// List volumes.
    ListVolumes = "LIST_VOLUMES", false;
    /// Change a volume's owner or quotas.
    UpdateVolume = "UPDATE_VOLUME", true;
    /// Remove a volume.
    DeleteVolume = "DELETE_VOLUME", true;
    /// Make a bucket.
    CreateBucket = "CREATE_BUCKET", true;
    /// Describe a bucket.
    InfoBucket = "INFO_BUCKET", false;
    /// List buckets.
    ListBuckets = "LIST_BUCKETS", false;
    /// Change a bucket's properties.
    UpdateBucket = "UPDATE_BUCKET", true;
    /// Remove a bucket.
    DeleteBucket = "DELETE_BUCKET", true;
    /// Change a setting of a bucket.
    PutSetting = "PUT_BUCKET_SETTING", true;
    /// Read one.
    GetSetting = "GET_BUCKET_SETTING", false;
    /// Find a bucket and all its settings, for judging who may use it.
    LookupBucket = "LOOKUP_BUCKET", false;
    /// Take blocks to write.
    AcquireGrant = "ACQUIRE_GRANT", false;
    /// Keep them longer.
    RenewGrant = "RENEW_GRANT", false;
    /// Give them back.
    ReleaseGrant = "RELEASE_GRANT", false;
    /// Report replicas lost while writing.
    ReportFailedWrite = "REPORT_FAILED_WRITE", true;
    /// Make or replace a key.
    CommitKey = "COMMIT_KEY", true;
    /// Find a key.
    LookupKey = "LOOKUP_KEY", false;
    /// Find many keys.
    StatKeys = "STAT_KEYS", false;
    /// List keys.
    ListKeys = "LIST_KEYS", false;
    /// List versions of keys.
    ListVersions = "LIST_KEY_VERSIONS", false;
    /// Replace a key's tags.
    SetTags = "PUT_OBJECT_TAGGING", true;
    /// Change a key's lock.
    SetLock = "PUT_OBJECT_LOCK", true;
    /// Replace a key's S3 ACL.
    SetS3Acl = "PUT_OBJECT_ACL", true;
    /// Remove a key.
    DeleteKey = "DELETE_KEY", true;
    /// Remove keys.
    DeleteKeys = "DELETE_KEYS", true;
    /// Make a directory.
    CreateDirectory = "CREATE_DIRECTORY", true;
    /// Change its properties.
    UpdateDirectory = "UPDATE_DIRECTORY", true;
    /// Give a key or directory another path.
    RenameKey = "RENAME_KEY", true;
    /// Remove a file or directory.
    DeletePath = "DELETE_PATH", true;
    /// Describe a file or directory.
    GetStatus = "GET_FILE_STATUS", false;
    /// Change mode, owner, times or extended attributes.
    SetAttributes = "SET_ATTRIBUTES", true;
    /// Open a file to write to it.
    OpenFile = "OPEN_FILE", true;
    /// Add bytes to it, or close it.
    SyncFile = "SYNC_FILE", true;
    /// Go on with it through another gateway.
    ResumeFile = "RESUME_FILE", true;
    /// Close it for its writer.
    RecoverLease = "RECOVER_LEASE", true;
    /// Keep files open.
    RenewLease = "RENEW_LEASE", false;
    /// Keep blocks that are being read.
    RenewRead = "RENEW_READ", false;
    /// List open files.
    ListOpenFiles = "LIST_OPEN_FILES", false;
    /// List a directory.
    ListStatus = "LIST_STATUS", false;
    /// Add up a directory.
    GetContentSummary = "GET_CONTENT_SUMMARY", false;
    /// Make a snapshot of a bucket.
    CreateSnapshot = "CREATE_SNAPSHOT", true;
    /// Remove one.
    DeleteSnapshot = "DELETE_SNAPSHOT", true;
    /// Give one another name.
    RenameSnapshot = "RENAME_SNAPSHOT", true;
    /// Describe one.
    InfoSnapshot = "SNAPSHOT_INFO", false;
    /// List a bucket's.
    ListSnapshots = "LIST_SNAPSHOT", false;
    /// Compare two.
    DiffSnapshots = "SNAPSHOT_DIFF", false;
    /// List the directories that may have some.
    ListSnapshottable = "LIST_SNAPSHOTTABLE_DIRECTORIES", false;
    /// Read a list of rights.
    GetAcl = "GET_ACL", false;
    /// Change one.
    ChangeAcl = "CHANGE_ACL", true;
    /// Ask what the lists allow.
    CheckAccess = "CHECK_ACCESS", false;
    /// Begin a multipart upload.
    InitiateUpload = "INITIATE_MULTIPART_UPLOAD", true;
    /// Make or replace a part.
    CommitPart = "COMMIT_MULTIPART_UPLOAD_PARTKEY", true;
    /// List parts.
    ListParts = "LIST_MULTIPART_UPLOAD_PARTS", false;
    /// List uploads.
    ListUploads = "LIST_MULTIPART_UPLOADS", false;
    /// Join parts.
    CompleteUpload = "COMPLETE_MULTIPART_UPLOAD", true;
    /// Give an upload up.
    AbortUpload = "ABORT_MULTIPART_UPLOAD", true;
    /// Get or make a secret.
    GetSecret = "GET_S3_SECRET", true;
    /// Remove a secret.
    RevokeSecret = "REVOKE_S3_SECRET", true;
    /// Find the secret of an access key, for verifying signatures.
    LookupSecret = "LOOKUP_S3_SECRET", false;
    /// Make a delegation token.
    IssueToken = "GET_DELEGATION_TOKEN", true;
    /// Extend one.
    RenewToken = "RENEW_DELEGATION_TOKEN", true;
    /// End one.
    CancelToken = "CANCEL_DELEGATION_TOKEN", true;
    /// Find the password of one, for authenticating its holder.
    LookupToken = "LOOKUP_DELEGATION_TOKEN", false;
    /// Make, replace or remove a policy of users and groups.
    PutPolicy = "PUT_POLICY", true;
    /// List them.
    ListPolicies = "LIST_POLICIES", false;
    /// Change what a user or group has.
    ChangeIdentity = "CHANGE_IDENTITY", true;
    /// List users or groups.
    ListIdentities = "LIST_IDENTITIES", false;
    /// Change who belongs to a tenant.
    ChangeTenantUser = "CHANGE_TENANT_USER", true;
    /// How the service stands.
    Status = "STATUS", false;
    /// Which shards there are.
    GetShardMap = "GET_SHARD_MAP", false;
    /// Have one more.
    AddShard = "ADD_SHARD", true;
    /// Continue with older state.
    AcceptRollback = "ACCEPT_ROLLBACK", true;
    /// Who belongs to the group of key-space managers.
    DescribeGroup = "DESCRIBE_GROUP", false;
    /// Change that, or who leads.
    ChangeGroup = "CHANGE_GROUP", true;
}

/// What an operation is about.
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
    /// A policy of users and groups.
    Policy(String),
    /// A user or group.
    Identity(String),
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
        }
    }
}

fn acl_object(object: Option<&ozone_proto::om::v1::AclObject>) -> Resource {
    match object.cloned().unwrap_or_default() {
        at if at.bucket.is_empty() => Resource::Volume(at.volume),
        at if at.key.is_empty() => Resource::Bucket(at.volume, at.bucket),
        at => Resource::Key(at.volume, at.bucket, at.key),
    }
}

/// What a request asks for, and about what.
pub fn of(op: &Op) -> (Action, Resource) {
    let bucket = |address: &Option<ozone_proto::om::v1::BucketAddress>| {
        address.as_ref().map_or(Resource::Cluster, |at| Resource::Bucket(at.volume.clone(), at.bucket.clone()))
    };
    let key = |address: &Option<ozone_proto::om::v1::BucketAddress>, key: &Bytes| {
        address
            .as_ref()
            .map_or(Resource::Cluster, |at| Resource::Key(at.volume.clone(), at.bucket.clone(), key.clone()))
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
        Op::DeleteBucket(r) => (Action::DeleteBucket, bucket(&r.address)),
        Op::PutSetting(r) => (Action::PutSetting, bucket(&r.address)),
        Op::GetSetting(r) => (Action::GetSetting, bucket(&r.address)),
        Op::LookupBucket(r) => (Action::LookupBucket, bucket(&r.address)),
        Op::AcquireGrant(_) => (Action::AcquireGrant, Resource::Cluster),
        Op::RenewGrant(r) => (Action::RenewGrant, Resource::Grant(r.grant)),
        Op::ReleaseGrant(r) => (Action::ReleaseGrant, Resource::Grant(r.grant)),
        Op::ReportFailedWrite(r) => (Action::ReportFailedWrite, Resource::Grant(r.grant)),
        Op::CommitKey(r) => (Action::CommitKey, key(&r.bucket, &r.key)),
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
        Op::SetAttributes(r) => (Action::SetAttributes, key(&r.bucket, &r.path)),
        Op::OpenFile(r) => (Action::OpenFile, key(&r.bucket, &r.path)),
        Op::SyncFile(r) => (Action::SyncFile, bucket(&r.bucket)),
        Op::ResumeFile(r) => (Action::ResumeFile, bucket(&r.bucket)),
        Op::RecoverLease(r) => (Action::RecoverLease, key(&r.bucket, &r.path)),
        Op::RenewRead(_) => (Action::RenewRead, Resource::Cluster),
        Op::RenewLease(_) => (Action::RenewLease, Resource::Cluster),
        Op::ListOpenFiles(r) => (Action::ListOpenFiles, bucket(&r.bucket)),
        Op::ListStatus(r) => (Action::ListStatus, key(&r.bucket, &r.path)),
        Op::GetContentSummary(r) => (Action::GetContentSummary, key(&r.bucket, &r.path)),
        Op::CreateSnapshot(r) => (Action::CreateSnapshot, bucket(&r.bucket)),
        Op::DeleteSnapshot(r) => (Action::DeleteSnapshot, bucket(&r.bucket)),
        Op::RenameSnapshot(r) => (Action::RenameSnapshot, bucket(&r.bucket)),
        Op::InfoSnapshot(r) => (Action::InfoSnapshot, bucket(&r.bucket)),
        Op::ListSnapshots(r) => (Action::ListSnapshots, bucket(&r.bucket)),
        Op::ListSnapshottable(r) => (Action::ListSnapshottable, bucket(&r.bucket)),
        Op::DiffSnapshots(r) => (Action::DiffSnapshots, bucket(&r.bucket)),
        Op::GetAcl(r) => (Action::GetAcl, acl_object(r.object.as_ref())),
        Op::ChangeAcl(r) => (Action::ChangeAcl, acl_object(r.object.as_ref())),
        Op::CheckAccess(r) if r.object.is_none() => (Action::CheckAccess, Resource::Cluster),
        Op::CheckAccess(r) => (Action::CheckAccess, acl_object(r.object.as_ref())),
        Op::InitiateUpload(r) => (Action::InitiateUpload, key(&r.bucket, &r.key)),
        Op::CommitPart(r) => (Action::CommitPart, key(&r.bucket, &r.key)),
        Op::ListParts(r) => (Action::ListParts, key(&r.bucket, &r.key)),
        Op::ListUploads(r) => (Action::ListUploads, bucket(&r.bucket)),
        Op::CompleteUpload(r) => (Action::CompleteUpload, key(&r.bucket, &r.key)),
        Op::AbortUpload(r) => (Action::AbortUpload, key(&r.bucket, &r.key)),
        Op::GetSecret(r) => (Action::GetSecret, Resource::Secret(r.user.clone())),
        Op::RevokeSecret(r) => (Action::RevokeSecret, Resource::Secret(r.user.clone())),
        Op::LookupSecret(_) => (Action::LookupSecret, Resource::Cluster),
        Op::IssueToken(_) => (Action::IssueToken, Resource::Cluster),
        Op::RenewToken(r) => (Action::RenewToken, Resource::Token(r.identifier.clone())),
        Op::CancelToken(r) => (Action::CancelToken, Resource::Token(r.identifier.clone())),
        Op::LookupToken(r) => (Action::LookupToken, Resource::Token(r.identifier.clone())),
        Op::PutPolicy(r) => (Action::PutPolicy, Resource::Policy(r.name.clone())),
        Op::ListPolicies(_) => (Action::ListPolicies, Resource::Cluster),
        Op::ChangeIdentity(r) => (Action::ChangeIdentity, Resource::Identity(r.name.clone())),
        Op::ListIdentities(_) => (Action::ListIdentities, Resource::Cluster),
        Op::ChangeTenantUser(r) => (Action::ChangeTenantUser, Resource::Identity(format!("{}${}", r.tenant, r.user))),
        Op::Status(_) | Op::RollbackStatus(_) => (Action::Status, Resource::Cluster),
        Op::GetShardMap(_) => (Action::GetShardMap, Resource::Cluster),
        Op::AcceptRollback(_) => (Action::AcceptRollback, Resource::Cluster),
        Op::AddShard(_) => (Action::AddShard, Resource::Cluster),
        Op::Group(r) => match r.command {
            Some(group_command::Command::Describe(_)) => (Action::DescribeGroup, Resource::Cluster),
            _ => (Action::ChangeGroup, Resource::Cluster),
        },
    }
}
