//! Settled requests: names parsed, identity known, time, ids and random bytes drawn.

mod bucket;
mod file;
mod grant;
mod identity;
mod key;
mod multipart;
mod reserved_space;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::id::{BucketId, ClientId, ContainerId, GrantId};
use ozone_common::name::{KeyName, VolumeName};
pub use ozone_proto::om::v1::{S3Acl, SettingKind};

pub use self::bucket::{Address, BucketChange, CreateBucket, InlinePolicy, Quota, VolumeChange};
pub use self::file::{OpenFile, OpenMode, Rename, SetAttributes, SyncFile};
pub use self::grant::AcquireGrant;
pub use self::identity::{Caller, IdentityChange, TenantChange};
pub use self::key::{CommitKey, Conditions, Data, DeleteKey, Facts, LockChange, MetaChange, Named, SetMeta};
pub use self::multipart::{CommitPart, CompleteUpload, InitiateUpload};
pub use super::directories::tree::UpdateDirectory;
pub use super::identity::acl::{AclChange, Need, Object};
pub use super::identity::delegation::TokenChange;
pub use crate::tables::bucket::{BucketLockRow, Layout, Versioning};
pub use crate::tables::event::What;
pub use crate::tables::identity::Kind;
use crate::tables::key::AttributesRow;
use crate::tables::lifecycle::PassRow;
use crate::tables::upload::UploadId;
pub use crate::tables::version::VersionId;

/// A change.
#[derive(Clone, Debug)]
pub enum Command {
    /// Moves deadlines that are in the future back to the present.
    RepairTimes(super::maintenance::time_repair::TimeRepair),
    /// Makes a volume.
    CreateVolume {
        /// Its name.
        volume: VolumeName,
        /// Whose it is.
        owner: String,
        /// What it may hold; its names are buckets.
        quota: Quota,
        /// Whether it is for the tenant of its name.
        tenant: bool,
    },
    /// Removes an empty volume.
    DeleteVolume {
        /// Its name.
        volume: VolumeName,
    },
    /// Changes a volume's properties.
    UpdateVolume {
        /// Which.
        volume: VolumeName,
        /// Who asks.
        by: Caller,
        /// What changes.
        change: VolumeChange,
    },
    /// Makes a bucket.
    CreateBucket(CreateBucket),
    /// Changes a bucket's properties.
    UpdateBucket {
        /// Which.
        address: Address,
        /// Who asks.
        by: Caller,
        /// What changes.
        change: BucketChange,
    },
    /// Removes an empty bucket.
    DeleteBucket {
        /// Which.
        address: Address,
    },
    /// Changes a setting of a bucket.
    PutSetting {
        /// Which.
        address: Address,
        /// Who asks.
        by: Caller,
        /// Which setting.
        kind: SettingKind,
        /// How it is to be; `None` = not set.
        document: Option<Bytes>,
    },
    /// Makes a grant.
    AcquireGrant(AcquireGrant),
    /// Lets a grant live on.
    RenewGrant {
        /// Who asks.
        holder: ClientId,
        /// Which.
        grant: GrantId,
        /// From now on.
        life_ms: u64,
    },
    /// Ends a grant; ids not committed are freed.
    ReleaseGrant {
        /// Who asks.
        holder: ClientId,
        /// Which.
        grant: GrantId,
    },
    /// Takes note of a container's higher epoch.
    RecordEpoch {
        /// Who reported.
        holder: ClientId,
        /// Its grant.
        grant: GrantId,
        /// The container that lost replicas.
        container: ContainerId,
        /// Its epoch, as the SCM logged it.
        epoch: u32,
    },
    /// Ends grants whose time is over.
    ExpireGrants {
        /// Candidates; those renewed meanwhile stay.
        grants: Vec<GrantId>,
    },
    /// Makes or replaces a key.
    CommitKey(CommitKey),
    /// Removes a key.
    DeleteKey(DeleteKey),
    /// Removes keys.
    DeleteKeys {
        /// Their bucket.
        address: Address,
        /// The keys, or what is wrong with them.
        keys: Vec<Result<Named, Error>>,
        /// Retentions that can be passed by are.
        bypass: bool,
    },
    /// Begins a multipart upload.
    InitiateUpload(InitiateUpload),
    /// Makes or replaces a part.
    CommitPart(CommitPart),
    /// Joins parts to a key.
    CompleteUpload(CompleteUpload),
    /// Ends an upload; its parts are freed.
    AbortUpload {
        /// Its bucket.
        address: Address,
        /// Its key.
        key: KeyName,
        /// Which.
        upload: UploadId,
    },
    /// Answers a user's secret.
    GetSecret {
        /// Whose.
        user: String,
        /// Make one where there is none.
        create: bool,
        /// What it would be.
        fresh: String,
    },
    /// Makes a further access key.
    CreateAccessKey {
        /// Whose.
        user: String,
        /// What it is.
        access_key: String,
        /// Its secret.
        fresh: String,
    },
    /// Removes a user's secrets.
    RevokeSecret {
        /// Whose.
        user: String,
        /// Only that of this key; empty: all.
        access_key: String,
    },
    /// Issues, renews or cancels a delegation token.
    Token(TokenChange),
    /// Makes, replaces or removes a policy of users and groups.
    PutPolicy {
        /// Its name.
        name: String,
        /// What it says; none: it goes.
        document: Option<String>,
    },
    /// Changes what a user or group has.
    ChangeIdentity {
        /// Which of them.
        kind: Kind,
        /// Who.
        name: String,
        /// How.
        change: IdentityChange,
    },
    /// Changes who belongs to a tenant, or a secret there.
    ChangeTenantUser {
        /// The tenant.
        tenant: VolumeName,
        /// The user, without the tenant's name.
        user: String,
        /// How.
        change: TenantChange,
        /// What a new secret would be.
        fresh: String,
    },
    /// The SCM has the blocks of these rows of `deleted`.
    Purged {
        /// The first sequence.
        from: u64,
        /// The last.
        through: u64,
    },
    /// Moves blocks that are still being read from these rows of `deleted` to the end of the queue.
    DeferDeletes {
        /// The first sequence.
        from: u64,
        /// The last sequence.
        through: u64,
        /// Block ids in ascending order.
        blocks: Vec<u64>,
    },
    /// Moves the blocks of parts of the first upload in `deleted_parts` to `deleted`.
    ReclaimParts {
        /// So many parts at most.
        limit: usize,
    },
    /// Ends what expired in a bucket, from where a pass over it is.
    Expire {
        /// Which.
        bucket: BucketId,
        /// How far it is.
        pass: PassRow,
    },
    /// Events of a bucket up to this row were told.
    EventsTold {
        /// Which.
        bucket: BucketId,
        /// The last row's key.
        through: Bytes,
    },
    /// Advances the OM's timeline.
    Checkpoint {
        /// The latest state of the SCM that the leader has seen.
        scm: crate::tables::marks::ScmMark,
    },
    /// Continues with the current state although the SCM has seen a later one.
    AcceptRollback {
        /// The mark of the OM that the SCM holds.
        lost: ozone_consensus::timeline::Mark,
        /// The sequence number with which the OM continues; above any that the lost history issued.
        next_sequence: u64,
    },
    /// Adds a shard for new buckets.
    AddShard,
    /// Replaces a key's tags or S3 ACL, or changes its lock.
    SetMeta(SetMeta),
    /// Changes a list of rights.
    ChangeAcl {
        /// Whose.
        object: Object,
        /// How.
        change: AclChange,
    },
    /// Makes a directory and those above it.
    CreateDirectory {
        /// Its bucket.
        address: Address,
        /// Its path.
        path: KeyName,
        /// Of those that are made.
        attributes: Option<AttributesRow>,
        /// The one above has to be there.
        only_last: bool,
    },
    /// Changes a directory's properties.
    UpdateDirectory(UpdateDirectory),
    /// Gives a key or a directory another path.
    Rename(Rename),
    /// Removes a file, or a directory.
    DeletePath {
        /// Its bucket.
        address: Address,
        /// Its path.
        path: KeyName,
        /// With all that is in it.
        recursive: bool,
        /// Into the caller's trash, where the bucket has directories.
        to_trash: bool,
        /// Only a closed file of this generation; 0 = no condition.
        if_closed_at: u64,
    },
    /// Changes what only filesystems know.
    SetAttributes(SetAttributes),
    /// Makes a file that is written to, or takes one to append.
    OpenFile(OpenFile),
    /// Adds bytes to an open file.
    SyncFile(SyncFile),
    /// Tells how far an open file is, and keeps earlier gateways from adding to it.
    ResumeFile {
        /// The bucket.
        address: Address,
        /// The file's.
        lease: u64,
        /// Whose it has to be.
        holder: String,
        /// Syncs of earlier ones are refused from now on.
        epoch: u64,
    },
    /// Closes an open file.
    RecoverLease {
        /// Its bucket.
        address: Address,
        /// Its path.
        path: KeyName,
    },
    /// A writer was heard of.
    RenewLease {
        /// Which.
        holder: String,
    },
    /// Closes files of silent writers.
    ExpireLeases {
        /// Bucket and lease of candidates; those heard of meanwhile stay open.
        files: Vec<(BucketId, u64)>,
        /// For so long.
        silent_ms: u64,
    },
    /// Makes a snapshot of a bucket, or of a directory: then its name is `DIR/NAME`, here and below.
    CreateSnapshot {
        /// Its bucket.
        address: Address,
        /// Who asks.
        by: Caller,
        /// Its name.
        name: String,
    },
    /// Gives a snapshot up.
    DeleteSnapshot {
        /// Its bucket.
        address: Address,
        /// Who asks.
        by: Caller,
        /// Its name.
        name: String,
    },
    /// Gives a snapshot another name.
    RenameSnapshot {
        /// Its bucket.
        address: Address,
        /// Who asks.
        by: Caller,
        /// Its name.
        name: String,
        /// The new one, without the directory.
        to: String,
    },
    /// Frees what only the first snapshot in `deleted_snapshot` showed.
    ReclaimSnapshot {
        /// So many changes at most.
        limit: usize,
    },
    /// Frees entries of the first directory in `deleted_directory`.
    ReclaimDirectory {
        /// So many at most.
        limit: usize,
    },
}

/// A change, with who makes it and what that needs.
#[derive(Clone, Debug)]
pub struct Change {
    /// Who.
    pub by: Caller,
    /// Rights, judged when it is made; none where lists are not in force.
    pub needs: Vec<Need>,
    /// What.
    pub command: Command,
}

/// The service's own.
impl From<Command> for Change {
    fn from(command: Command) -> Self {
        Self { by: Caller { admin: true, ..Caller::default() }, needs: Vec::new(), command }
    }
}
