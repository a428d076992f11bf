//! Settled requests: names parsed, identity known, time, ids and random bytes drawn.

use bytes::Bytes;
use ozone_common::id::{BucketId, ClientId, ContainerId, GrantId};
use ozone_common::name::{BucketName, KeyName, VolumeName};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::CompletedPart;
pub use ozone_proto::om::v1::{S3Acl, SettingKind};

pub use super::directories::tree::UpdateDirectory;
pub use super::identity::acl::{AclChange, Need, Object};
pub use super::identity::delegation::TokenChange;
pub use crate::tables::bucket::{BucketLockRow, Layout, Versioning};
pub use crate::tables::event::What;
use crate::tables::grant::GrantRange;
pub use crate::tables::identity::Kind;
use crate::tables::key::{AttributesRow, ChecksumRow, MetaRow, Pair};
use crate::tables::lifecycle::PassRow;
use crate::tables::upload::UploadId;
pub use crate::tables::version::VersionId;

/// A bucket by its names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Address {
    /// Its volume.
    pub volume: VolumeName,
    /// Its name.
    pub bucket: BucketName,
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "/{}/{}", self.volume, self.bucket)
    }
}

/// Whether small values go into the commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum InlinePolicy {
    /// While the group has `min_replicas` members: one copy is never called three.
    #[default]
    Auto,
    /// The bucket asks for it.
    Always,
    /// Never.
    Never,
}

/// What a new volume or bucket may hold; 0 = as much as there is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Quota {
    /// After replication.
    pub bytes: u64,
    /// Of what is in it.
    pub names: u64,
}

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

/// Who asks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Caller {
    /// The user; none = nobody's.
    pub user: String,
    /// Groups of that user.
    pub groups: Vec<String>,
    /// Whether that is an admin.
    pub admin: bool,
    /// A gateway judged what they do by the rules of S3, and these allow it.
    pub judged: bool,
}

impl Caller {
    /// Lets an admin pass, and the owner, and whom the rules of S3 let do it.
    ///
    /// # Errors
    /// `PermissionDenied`.
    pub fn require_owner(&self, owner: &str, what: impl std::fmt::Display) -> Result<(), Error> {
        if self.admin || self.judged || !self.user.is_empty() && self.user == owner {
            return Ok(());
        }
        let text = format!("user `{}` may not change {what}: it belongs to `{owner}`", self.user);
        Err(Error::new(ErrorCode::PermissionDenied, text))
    }
}

/// New properties of a volume; those not named stay.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeChange {
    /// Whose it is.
    pub owner: Option<String>,
    /// Most bytes of its buckets after replication; 0 = no quota.
    pub quota_bytes: Option<u64>,
    /// Most buckets; 0 = no quota.
    pub quota_buckets: Option<u64>,
    /// Whether it is for the tenant of its name.
    pub tenant: Option<bool>,
}

/// A change of what a user or group has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IdentityChange {
    /// They are given a policy,
    Attach(String),
    /// or it is taken from them.
    Detach(String),
    /// A user comes into the group,
    AddUser(String),
    /// or leaves it.
    RemoveUser(String),
}

/// A change of a tenant's user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TenantChange {
    /// They become one, with a new secret.
    Assign,
    /// They are none any more.
    Revoke,
    /// Their secret is answered, and made where there is none.
    Secret,
    /// They get this one.
    SetSecret(String),
    /// What they are to the tenant (`IdentityRow::role`).
    Role(u32),
}

/// New properties of a bucket; those not named stay.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BucketChange {
    /// Whose it is.
    pub owner: Option<String>,
    /// Most bytes after replication; 0 = no quota.
    pub quota_bytes: Option<u64>,
    /// Most keys and directories; 0 = no quota.
    pub quota_names: Option<u64>,
    /// What becomes of what keys were before.
    pub versioning: Option<Versioning>,
    /// Its tags.
    pub tags: Option<Vec<Pair>>,
    /// Has object lock from now on, with this retention of new keys.
    pub lock: Option<BucketLockRow>,
}

/// See [`Command::Rename`].
#[derive(Clone, Debug)]
pub struct Rename {
    /// The bucket.
    pub address: Address,
    /// What is there.
    pub from: KeyName,
    /// Where it is to be. The directory of that is there.
    pub to: KeyName,
    /// In the place of a file, or of an empty directory, that is there.
    pub replace: bool,
    /// Whether a directory is no answer to `from`.
    pub key_only: bool,
    /// Judged now, of what is at `from`.
    pub if_from: Conditions,
    /// And of what is at `to`.
    pub if_to: Conditions,
    /// Names it across sessions; 0 = nothing does.
    pub call: u64,
}

impl Rename {
    /// One that depends on nothing but what is there.
    pub fn plain(address: Address, from: KeyName, to: KeyName, replace: bool) -> Self {
        let (if_from, if_to) = Default::default();
        Self { address, from, to, replace, key_only: false, if_from, if_to, call: 0 }
    }
}

/// See [`Command::CreateBucket`].
#[derive(Clone, Debug)]
pub struct CreateBucket {
    /// Its names.
    pub address: Address,
    /// Whose it is.
    pub owner: String,
    /// Copies of its blocks.
    pub replication: Replication,
    /// Whether writes may be answered from page caches.
    pub memory_durability: bool,
    /// About inline values.
    pub inline: InlinePolicy,
    /// How keys are kept.
    pub layout: Layout,
    /// It is a link, and leads there.
    pub source: Option<Address>,
    /// What it may hold; its names are keys and directories.
    pub quota: Quota,
    /// Has object lock, and so keeps versions.
    pub lock: Option<BucketLockRow>,
    /// Make the volume too where it is absent.
    pub create_volume: bool,
    /// Members of the group now.
    pub members: u32,
    /// Settings that it has from the start.
    pub settings: Vec<(SettingKind, Bytes)>,
    /// Its tags, sorted by name.
    pub tags: Vec<Pair>,
}

/// See [`Command::AcquireGrant`].
#[derive(Clone, Debug)]
pub struct AcquireGrant {
    /// The writer.
    pub holder: ClientId,
    /// Copies.
    pub replication: Replication,
    /// Bytes per block.
    pub max_block_length: u64,
    /// Blocks that no grant had before.
    pub ranges: Vec<GrantRange>,
    /// From now on.
    pub life_ms: u64,
    /// Fewest replicas with which a block may be committed.
    pub min_replicas: u32,
}

/// What must hold of the key that is there.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Conditions {
    /// There is none.
    pub if_absent: bool,
    /// There is one.
    pub if_present: bool,
    /// Its etag is this: MD5 and number of parts.
    pub if_match: Option<(Bytes, u32)>,
    /// The key must not have this etag; there may be none.
    pub unless: Option<(Bytes, u32)>,
    /// Its generation is this; 0 = any.
    pub if_generation: u64,
}

/// What belongs to an object besides its bytes, as rows hold it.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Facts {
    /// MD5; empty where there is none.
    pub etag_md5: Bytes,
    /// N of the suffix.
    pub etag_parts: u32,
    /// As the client named it.
    pub checksum: Option<ChecksumRow>,
    /// A known content type.
    pub content_type: u32,
    /// Headers and user metadata.
    pub meta: Option<MetaRow>,
    /// What only filesystems know.
    pub attributes: Option<AttributesRow>,
    /// How its bytes are kept, where not as its bucket says.
    pub replication: Option<Replication>,
}

/// Where an object's bytes are.
#[derive(Clone, PartialEq, Debug)]
pub enum Data {
    /// In blocks of the writer's grants.
    Blocks {
        /// In order.
        blocks: Vec<Block>,
        /// Where they come from.
        grants: Vec<GrantId>,
    },
    /// Here.
    Inline(Bytes),
}

/// See [`Command::CommitKey`].
#[derive(Clone, Debug)]
pub struct CommitKey {
    /// The writer: holder of the grants.
    pub holder: ClientId,
    /// Whose key it is.
    pub owner: String,
    /// The bucket.
    pub address: Address,
    /// Id of the bucket that the bytes were written for; `None` = whichever has the name.
    pub bucket: Option<BucketId>,
    /// The key.
    pub key: KeyName,
    /// Bytes.
    pub length: u64,
    /// What else.
    pub facts: Facts,
    /// The bytes.
    pub data: Data,
    /// Whether they go behind those that the key has.
    pub append: bool,
    /// How the key comes about.
    pub event: What,
    /// Judged now.
    pub conditions: Conditions,
    /// Members of the group now.
    pub members: u32,
}

/// A key, or a version of it.
pub type Named = (KeyName, Option<VersionId>);

/// See [`Command::DeleteKey`].
#[derive(Clone, Debug)]
pub struct DeleteKey {
    /// Its bucket.
    pub address: Address,
    /// The key.
    pub key: KeyName,
    /// This version of it, for good.
    pub version: Option<VersionId>,
    /// Judged now, where no version is named.
    pub conditions: Conditions,
    /// Whether the key's absence is an error.
    pub must_exist: bool,
    /// Retentions that can be passed by are.
    pub bypass: bool,
}

/// See [`Command::SetMeta`].
#[derive(Clone, Debug)]
pub struct SetMeta {
    /// Its bucket.
    pub address: Address,
    /// The key.
    pub key: KeyName,
    /// This version of it; `None` = the latest.
    pub version: Option<VersionId>,
    /// `KeyChanged` where it has another; 0 = any.
    pub if_generation: u64,
    /// What.
    pub change: MetaChange,
}

/// What belongs to a version of a key, and changes without it.
#[derive(Clone, Debug)]
pub enum MetaChange {
    /// All its tags, sorted by name.
    Tags(Vec<Pair>),
    /// Its S3 ACL.
    S3Acl(S3Acl),
    /// Its lock.
    Lock(LockChange),
}

/// What is `None` stays.
#[derive(Clone, Copy, Debug)]
pub struct LockChange {
    /// Mode and end of its retention.
    pub retention: Option<(u32, u64)>,
    /// Its legal hold.
    pub held: Option<bool>,
    /// A retention that can be passed by is.
    pub bypass: bool,
}

/// See [`Command::SetAttributes`]. What is `None` stays.
#[derive(Clone, Debug)]
pub struct SetAttributes {
    /// Its bucket.
    pub address: Address,
    /// The key or directory.
    pub path: KeyName,
    /// Permission bits.
    pub mode: Option<u32>,
    /// User.
    pub owner: Option<String>,
    /// Group.
    pub group: Option<String>,
    /// UTC.
    pub modified_ms: Option<u64>,
    /// UTC.
    pub accessed_ms: Option<u64>,
    /// Extended attributes to add or replace.
    pub extended: Vec<(String, Bytes)>,
    /// Those to remove.
    pub removed: Vec<String>,
}

/// What a file is opened for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// To be made.
    Create,
    /// To be made, in the place of what is there.
    Overwrite,
    /// To be appended to.
    Append,
}

/// See [`Command::OpenFile`].
#[derive(Clone, Debug)]
pub struct OpenFile {
    /// The bucket.
    pub address: Address,
    /// The file.
    pub path: KeyName,
    /// Who writes.
    pub holder: String,
    /// What for.
    pub mode: OpenMode,
    /// What else belongs to a new one; no etag.
    pub facts: Facts,
    /// The directory of a new one has to be there.
    pub only_last: bool,
    /// Names it across sessions; 0 = nothing does.
    pub call: u64,
}

/// See [`Command::SyncFile`].
#[derive(Clone, Debug)]
pub struct SyncFile {
    /// The writer: holder of the grants.
    pub holder: ClientId,
    /// The bucket.
    pub address: Address,
    /// The file's.
    pub lease: u64,
    /// Where the bytes go.
    pub offset: u64,
    /// Bytes.
    pub length: u64,
    /// The bytes.
    pub data: Data,
    /// The lease ends.
    pub close: bool,
    /// They take the place of what the file has.
    pub anew: bool,
    /// Or of so many of its last blocks.
    pub replaces: usize,
    /// Refused once the file was resumed in a later one; 0 = never.
    pub epoch: u64,
    /// Names the concat that ends with this close, so that a repeat is refused; 0 = none.
    pub concat: u64,
    /// Members of the group now.
    pub members: u32,
}

/// See [`Command::InitiateUpload`].
#[derive(Clone, Debug)]
pub struct InitiateUpload {
    /// The bucket.
    pub address: Address,
    /// The key to be.
    pub key: KeyName,
    /// Whose.
    pub owner: String,
    /// What else; no etag.
    pub facts: Facts,
    /// So that an upload id cannot be guessed.
    pub random: u64,
}

/// See [`Command::CommitPart`].
#[derive(Clone, Debug)]
pub struct CommitPart {
    /// The writer.
    pub holder: ClientId,
    /// The bucket.
    pub address: Address,
    /// The key.
    pub key: KeyName,
    /// The upload.
    pub upload: UploadId,
    /// 1..=10,000.
    pub part: u16,
    /// Bytes.
    pub length: u64,
    /// 16 bytes, or none.
    pub md5: Bytes,
    /// As the client named it.
    pub checksum: Option<ChecksumRow>,
    /// Of an upload that is encrypted.
    pub salt: Bytes,
    /// How many of the bytes are not the object's own.
    pub overhead: u64,
    /// In order.
    pub blocks: Vec<Block>,
    /// Where they come from.
    pub grants: Vec<GrantId>,
}

/// See [`Command::CompleteUpload`].
#[derive(Clone, Debug)]
pub struct CompleteUpload {
    /// The bucket.
    pub address: Address,
    /// The key.
    pub key: KeyName,
    /// The upload.
    pub upload: UploadId,
    /// In order.
    pub parts: Vec<CompletedPart>,
    /// Of the whole, as the client expects it.
    pub checksum: Option<ChecksumRow>,
    /// 0 = not said.
    pub expected_length: u64,
    /// Judged now.
    pub conditions: Conditions,
}
