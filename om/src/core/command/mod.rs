//! The commands of the OM's state machine.
//!
//! A command is a fully resolved request: its names are parsed, its caller is authenticated, and any times, IDs and
//! random bytes are already chosen.

mod bucket;
mod file;
mod grant;
mod identity;
mod key;
mod multipart;
mod properties;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::id::{BucketId, ClientId, ContainerId, GrantId};
use ozone_common::name::{KeyName, VolumeName};
use ozone_common::replication::Replication;
pub use ozone_proto::om::v1::{S3Acl, SettingKind};

pub use self::bucket::{Address, BucketChange, CreateBucket, InlinePolicy, Quota, VolumeChange};
pub use self::file::{AddedBytes, OpenFile, OpenMode, Rename, SetAttributes, SyncFile};
pub use self::grant::AcquireGrant;
pub use self::identity::{IdentityChange, TenantChange};
pub use self::key::{
    CommitKey, Conditions, Data, DeleteKey, Intent, KeyAndVersion, LockChange, MetaChange, NewObject, ObjectMetadata,
    RewriteKey, RewriteWork, SetMeta,
};
pub use self::multipart::{CommitPart, CompleteUpload, InitiateUpload};
pub(crate) use self::properties::{Defined, Space, Writes};
pub use super::access::{Caller, Member, Operation, Origin, Policies, RangerCall, RequiredAccess};
pub use super::blocks::copy::SharedBlocks;
pub use super::blocks::pin::PinChange;
pub use super::buckets::binding::BoundName;
pub use super::buckets::share::ShareChange;
pub use super::directories::inherit::NewAttributes;
pub use super::directories::tree::UpdateDirectory;
pub use super::files::concat::{ConcatFiles, ConcatKeys};
pub use super::files::storage::{SetStorage, StorageChange};
pub use super::identity::acl::{AclChange, AclTarget};
pub use super::identity::declared_key::DeclaredKey;
pub use super::identity::delegation::TokenChange;
pub use super::identity::stored_secret::{NewSecret, ReencryptedRow};
pub use super::identity::user_state::UserChange;
pub use super::keys::condition::DeleteCondition;
pub use super::lifecycle::scan::ScanStep;
pub use super::ranger::RangerCommand;
pub use super::restore::RestoreCommand;
pub use super::site::SiteCommand;
pub use super::snapshots::schedule::ScheduleOf;
pub use super::work::WorkCommand;
pub use crate::tables::bucket::{BucketLockRow, Layout, Versioning};
pub use crate::tables::event::EventType;
pub use crate::tables::identity::IdentityKind;
use crate::tables::upload::UploadId;
pub use crate::tables::version::VersionId;

/// An operation that modifies the OM's state.
#[derive(Clone, Debug)]
pub enum Command {
    /// Moves deadlines that are in the future back to the present.
    RepairTimes(super::maintenance::time_repair::TimeRepair),
    /// Creates a volume.
    CreateVolume {
        /// The volume's name.
        volume: VolumeName,
        /// The user who owns the volume.
        owner: String,
        /// The volume's quotas. The name quota limits the number of buckets.
        quota: Quota,
        /// Whether the volume belongs to the tenant of the same name.
        tenant: bool,
    },
    /// Deletes an empty volume.
    DeleteVolume {
        /// The volume's name.
        volume: VolumeName,
    },
    /// Updates a volume's properties.
    UpdateVolume {
        /// The volume's name.
        volume: VolumeName,
        /// The user who requests the update.
        caller: Caller,
        /// The properties to update.
        change: VolumeChange,
    },
    /// Creates a bucket.
    CreateBucket(CreateBucket),
    /// Updates a bucket's properties.
    UpdateBucket {
        /// The bucket to update.
        address: Address,
        /// The user who requests the update.
        caller: Caller,
        /// The properties to update.
        change: BucketChange,
    },
    /// Changes the replication of a bucket's new keys.
    SetBucketReplication {
        /// The bucket to update.
        address: Address,
        /// The new replication.
        replication: Replication,
        /// The current number of members in the OM group.
        members: u32,
    },
    /// Deletes an empty bucket.
    DeleteBucket {
        /// The bucket to delete.
        address: Address,
    },
    /// Stores or deletes a bucket setting.
    PutSetting {
        /// The bucket to update.
        address: Address,
        /// The user who requests the update.
        caller: Caller,
        /// The kind of setting.
        kind: SettingKind,
        /// The new document, or `None` to delete the setting.
        document: Option<Bytes>,
    },
    /// Grants or revokes the access of a user or group to a path.
    ChangeShare {
        /// The bucket to update.
        address: Address,
        /// The change of its policy.
        change: ShareChange,
    },
    /// Creates a grant.
    AcquireGrant(AcquireGrant),
    /// Extends a grant's TTL.
    RenewGrant {
        /// The client that holds the grant.
        holder: ClientId,
        /// The grant to renew.
        grant: GrantId,
        /// The new TTL in milliseconds, measured from this command.
        ttl_ms: u64,
    },
    /// Ends a grant and frees its uncommitted block IDs.
    ReleaseGrant {
        /// The client that holds the grant.
        holder: ClientId,
        /// The grant to release.
        grant: GrantId,
    },
    /// Records in a grant that a container's epoch has increased.
    RecordEpoch {
        /// The client that reported the failed write.
        holder: ClientId,
        /// The client's grant.
        grant: GrantId,
        /// The container that lost replicas.
        container: ContainerId,
        /// The container's new epoch, as logged by the SCM.
        epoch: u32,
    },
    /// Ends grants that have expired.
    ExpireGrants {
        /// The candidates for expiry. A grant that was renewed in the meantime is kept.
        grants: Vec<GrantId>,
    },
    /// Creates or replaces a key, or appends to one.
    CommitKey(CommitKey),
    /// Replaces a key's blocks with a copy that has another replication.
    RewriteKey(RewriteKey),
    /// Converts a bucket, or advances the work that rewrites objects in the background.
    Work(WorkCommand),
    /// Controls or advances site replication.
    Site(SiteCommand),
    /// A command of the pair of clusters.
    Cluster(super::cluster_pair::ClusterCommand),
    /// Deletes a key or one of its versions.
    DeleteKey(DeleteKey),
    /// Deletes several keys or versions.
    DeleteKeys {
        /// The bucket that contains the keys.
        address: Address,
        /// The keys to delete. An invalid key is represented by its validation error.
        keys: Vec<Result<KeyAndVersion, Error>>,
        /// Whether to bypass governance-mode retention.
        bypass: bool,
    },
    /// Starts a multipart upload.
    InitiateUpload(InitiateUpload),
    /// Creates or replaces a part of a multipart upload.
    CommitPart(CommitPart),
    /// Completes a multipart upload by combining its parts into a key.
    CompleteUpload(CompleteUpload),
    /// Aborts a multipart upload and frees its parts.
    AbortUpload {
        /// The bucket that contains the upload.
        address: Address,
        /// The key that was being uploaded.
        key: KeyName,
        /// The upload to abort.
        upload: UploadId,
    },
    /// Returns a user's S3 secret.
    GetSecret {
        /// The user who owns the secret.
        user: String,
        /// Whether to create a secret if the user has none.
        create: bool,
        /// The random secret to store if one is created.
        new_secret: NewSecret,
    },
    /// Sets a user's S3 secret.
    SetSecret {
        /// The user who owns the secret.
        user: String,
        /// The new secret.
        secret_key: NewSecret,
    },
    /// Creates an additional access key for a user.
    CreateAccessKey {
        /// The user who owns the access key.
        user: String,
        /// The new access key.
        access_key: String,
        /// The random secret for the new access key.
        new_secret: NewSecret,
        /// When the key expires, or 0 for never.
        expires_ms: u64,
    },
    /// Changes when an access key expires.
    SetKeyExpiry {
        /// The user who owns the access key.
        user: String,
        /// The access key.
        access_key: String,
        /// The new expiry, or 0 for never.
        expires_ms: u64,
    },
    /// Stores when access keys were last used.
    RecordKeyUses {
        /// Each access key with the time of its use.
        uses: Vec<(String, u64)>,
    },
    /// Stores which entries of the LDAP directory users are.
    RecordEntries {
        /// The ID of each user's entry, by her name.
        ids: std::collections::BTreeMap<String, String>,
        /// Whether to replace an ID or a name that is already stored.
        replaces: bool,
    },
    /// Stores which entries of the LDAP directory groups are.
    RecordGroups {
        /// The names to record.
        names: std::collections::BTreeSet<String>,
        /// All entries that have one of the names.
        groups: Vec<ozone_ldap::Group>,
        /// Whether to replace what is already stored.
        replaces: bool,
    },
    /// Stores when a user's password in the LDAP directory may have changed.
    RecordPasswordTime {
        /// The user's name.
        user: String,
        /// The time of the last edit of her entry.
        time_ms: u64,
    },
    /// Suspends, resumes or deletes a user.
    ChangeUser {
        /// The user's name.
        user: String,
        /// The change to apply.
        change: UserChange,
    },
    /// Stores an access key with a chosen name and secret.
    PutAccessKey {
        /// The key and its user.
        key: DeclaredKey,
        /// The new secret.
        secret_key: NewSecret,
    },
    /// Revokes one or all of a user's secrets.
    RevokeSecret {
        /// The user who owns the secrets.
        user: String,
        /// The access key whose secret is revoked. If empty, all of the user's secrets are revoked.
        access_key: String,
    },
    /// Replaces secrets and token passwords with their encryption under the current key.
    ReencryptSecrets {
        /// The rows to replace.
        rows: Vec<ReencryptedRow>,
    },
    /// Issues, renews or cancels a delegation token.
    Token(TokenChange),
    /// Creates, replaces or deletes an identity policy.
    PutPolicy {
        /// The policy's name.
        name: String,
        /// The policy document, or `None` to delete the policy.
        document: Option<String>,
    },
    /// Changes the policies of a user or group, or the members of a group.
    ChangeIdentity {
        /// Whether `name` is a user or a group.
        kind: IdentityKind,
        /// The name of the user or group.
        name: String,
        /// The change to apply.
        change: IdentityChange,
    },
    /// Changes a user's membership, role or secret in a tenant.
    ChangeTenantUser {
        /// The tenant's name.
        tenant: VolumeName,
        /// The user's name, without the tenant prefix.
        user: String,
        /// The change to apply.
        change: TenantChange,
        /// The random secret to store if the change creates one.
        new_secret: NewSecret,
    },
    /// Removes a range of rows from `deleted` after the SCM has accepted their blocks for deletion.
    Purged {
        /// The sequence number of the first row.
        from: u64,
        /// The sequence number of the last row, inclusive.
        through: u64,
    },
    /// Changes the pins of backups, or releases the blocks of an ended pin.
    ChangePins(PinChange),
    /// Moves blocks that are still being read from these rows of `deleted` to the end of the queue.
    DeferDeletes {
        /// The sequence number of the first row.
        from: u64,
        /// The sequence number of the last row, inclusive.
        through: u64,
        /// The IDs of the blocks to defer, in ascending order.
        blocks: Vec<u64>,
    },
    /// Moves the blocks of the first upload in `deleted_parts` to `deleted`.
    ReclaimParts {
        /// Maximum number of parts to process.
        limit: usize,
    },
    /// Checks the items of expiry entries against the lifecycle rules, and removes those that are due.
    ExpireEntries {
        /// The bucket of the entries.
        bucket: BucketId,
        /// The row keys of the entries.
        entries: Vec<Bytes>,
    },
    /// Adds the expiry entries that scans have found to be missing, and advances the scans.
    IndexExpiries {
        /// The scanned bucket.
        bucket: BucketId,
        /// The progress of each scanned directory.
        steps: Vec<ScanStep>,
    },
    /// Moves a bucket's oldest events to the queues of their targets.
    DispatchEvents {
        /// The bucket that has events.
        bucket: BucketId,
    },
    /// Removes delivered or dropped events from their queues.
    RemoveEvents {
        /// The row keys in `event_delivery`.
        rows: Vec<Bytes>,
    },
    /// Advances the OM's timeline.
    Checkpoint {
        /// The latest state of the SCM that the leader has seen.
        scm: crate::tables::marks::ScmMark,
    },
    /// Continues with the current state although the SCM has seen a later one.
    AcceptRollback {
        /// The OM's high-water mark as stored by the SCM.
        lost: ozone_consensus::timeline::Mark,
        /// The sequence number with which the OM continues. It is higher than any issued in the lost history.
        next_sequence: u64,
    },
    /// Ends the hold that a restore put on the queue of deleted blocks.
    ReleaseRestore,
    /// Ends the request for a review of the credentials that a restore or a rollback may have revived.
    ConfirmRevocations,
    /// Records the progress of a consistency check, or repairs its findings.
    Fsck(super::fsck::repair::FsckCommand),
    /// Adds a shard for new buckets.
    AddShard,
    /// Converts rows of an earlier release.
    Migrate(crate::migrate::Step),
    /// Replaces a key's tags or S3 ACL, or changes its object lock.
    SetMeta(SetMeta),
    /// Changes a native ACL.
    ChangeAcl {
        /// The volume, bucket, prefix or key whose ACL changes.
        object: AclTarget,
        /// The change to apply.
        change: AclChange,
    },
    /// Creates a directory and its missing ancestors.
    CreateDirectory {
        /// The bucket in which to create the directory.
        address: Address,
        /// The directory's path.
        path: KeyName,
        /// The filesystem attributes of the new directory.
        attributes: Option<NewAttributes>,
        /// Whether the parent directory must already exist.
        require_parent: bool,
    },
    /// Updates a directory's properties.
    UpdateDirectory(UpdateDirectory),
    /// Moves a key or directory to another path in its bucket.
    Rename(Rename),
    /// Deletes a file or directory.
    DeletePath {
        /// The bucket that contains the path.
        address: Address,
        /// The path to delete.
        path: KeyName,
        /// Whether to delete a non-empty directory with all its contents.
        recursive: bool,
        /// Whether to move the entry to the caller's trash instead. Ignored unless the bucket is an FSO bucket.
        to_trash: bool,
        /// The state that the entry must have.
        condition: Option<DeleteCondition>,
    },
    /// Updates the filesystem attributes of a key or directory.
    SetAttributes(SetAttributes),
    /// Creates a file for writing, or opens an existing file for appending.
    OpenFile(OpenFile),
    /// Adds data to an open file, and optionally closes the file.
    SyncFile(SyncFile),
    /// Returns the current state of an open file, and blocks further syncs from the writer's previous gateways.
    ResumeFile {
        /// The bucket that contains the file.
        address: Address,
        /// The ID of the file's lease.
        lease: u64,
        /// The writer that must hold the lease.
        holder: String,
        /// The new epoch. Syncs with a lower epoch are rejected from now on.
        epoch: u64,
    },
    /// Records where the data of an open file is that its gateway has not synced yet.
    SetWriteStream {
        /// The bucket that contains the file.
        address: Address,
        /// The ID of the file's lease.
        lease: u64,
        /// The new stream.
        stream: crate::tables::open::StreamRow,
        /// The calling process.
        holder: ClientId,
        /// Its grant that contains the stream's block.
        grant: GrantId,
    },
    /// Changes the number of replicas, the storage policy or the erasure coding of a path.
    SetStorage(SetStorage),
    /// Moves the blocks of files to the end of another file, and deletes those files.
    ConcatFiles(ConcatFiles),
    /// Closes an open file, regardless of which writer holds its lease.
    RecoverLease {
        /// The bucket that contains the file.
        address: Address,
        /// The file's path.
        path: KeyName,
    },
    /// Renews the leases of all files that a writer has open.
    RenewLease {
        /// The writer's name.
        holder: String,
    },
    /// Closes files whose writers have stopped renewing their leases.
    ExpireLeases {
        /// The bucket and lease ID of each candidate. A file whose lease was renewed in the meantime stays open.
        files: Vec<(BucketId, u64)>,
        /// How long a writer must have been idle, in milliseconds.
        idle_ms: u64,
    },
    /// Creates a snapshot of a bucket or directory. In all snapshot commands, a directory snapshot is named `DIR/NAME`.
    CreateSnapshot {
        /// The bucket to snapshot, or the bucket that contains the directory.
        address: Address,
        /// The user who requests the snapshot.
        caller: Caller,
        /// The snapshot's name.
        name: String,
    },
    /// Deletes a snapshot.
    DeleteSnapshot {
        /// The snapshot's bucket.
        address: Address,
        /// The user who requests the delete.
        caller: Caller,
        /// The snapshot's name.
        name: String,
    },
    /// Renames a snapshot.
    RenameSnapshot {
        /// The snapshot's bucket.
        address: Address,
        /// The user who requests the rename.
        caller: Caller,
        /// The snapshot's current name.
        name: String,
        /// The new name, without the directory.
        to: String,
    },
    /// Sets or removes a snapshot schedule.
    SetSchedule(ScheduleOf, Option<ozone_proto::om::v1::SnapshotSchedule>),
    /// Takes or deletes a snapshot, if the bucket's schedule needs that.
    AdvanceSchedule(BucketId),
    /// Starts, advances or ends a restore.
    Restore(RestoreCommand),
    /// Changes a Ranger service or a binding.
    Ranger(RangerCommand),
    /// Frees the rows that only the first snapshot in `deleted_snapshot` retained.
    ReclaimSnapshot {
        /// Maximum number of change journal entries to process.
        limit: usize,
    },
    /// Frees entries of the first directory in `deleted_directory`.
    ReclaimDirectory {
        /// Maximum number of entries to free.
        limit: usize,
    },
}

/// A command together with its caller and the permissions that it requires.
#[derive(Clone, Debug)]
pub struct CommandRequest {
    /// The user on whose behalf the command runs.
    pub caller: Caller,
    /// The permissions to check when the command executes.
    pub acl_checks: Vec<RequiredAccess>,
    /// The command to execute.
    pub command: Command,
}

impl CommandRequest {
    /// Wraps a command that the OM issues itself, which no rule restricts.
    pub fn of_cluster(command: Command) -> Self {
        Self { caller: Caller::cluster(), acl_checks: Vec::new(), command }
    }
}

#[cfg(any(test, feature = "test-util"))]
impl From<Command> for CommandRequest {
    fn from(command: Command) -> Self {
        Self::of_cluster(command)
    }
}
