//! Names every public item of each release with its type, so that this file compiles only while they all exist.
//!
//! Do not update the names here. If you rename an item, keep the old name as a deprecated alias. The generated messages
//! below `proto` are covered by `cli/testdata/*/protocol.txt`.

#![allow(deprecated, dead_code, reason = "the old names only have to compile")]

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use ozone_client::client::Client;
use ozone_client::config::{Config, Identity, Tuning};
use ozone_client::context::CallContext;
use ozone_client::exclude::Excluded;
use ozone_client::fs::acl::{AclChange, AclEntry, Kind};
use ozone_client::fs::checksum::{BlockChecksum, FileChecksum, Finished};
use ozone_client::fs::path::{Place, Root};
use ozone_client::fs::status::FileStatus;
use ozone_client::fs::{Creation, FileSystem, Listing, Summary};
use ozone_client::lease::LeasePool;
use ozone_client::memory::{Memory, Reservation};
use ozone_client::proto::common::v1::Block;
use ozone_client::proto::consensus::v1::{Group, GroupCommand};
use ozone_client::proto::om::v1::{self as om, BucketAddress, BucketInfo, KeyFound};
use ozone_client::proto::scm::v1 as scm;
use ozone_client::read::KeyReader;
use ozone_client::scm::Scm;
use ozone_client::write::{FileWriter, Hold, KeyWriter, Written};
use ozone_client::{fs, health, read, write};
use ozone_common::Error;
use ozone_common::config::{ByteSize, TimeSpan};
use ozone_common::env::Env;
use ozone_common::id::DatanodeId;
use ozone_common::replication::Replication;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpListener;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

#[expect(unused_imports, reason = "the paths only have to resolve")]
mod other_paths {
    use ozone_client::{
        CallContext, Client, Config, FileWriter, Hold, Identity, KeyReader, KeyWriter, Tuning, Written, as_stored, meta,
    };
}

macro_rules! traits {
    ($($type:ident: $($bound:path),*;)*) => {
        $(const _: () = {
            const fn check<T: $($bound +)*>() {}
            check::<$type>();
        };)*
    };
}

macro_rules! constants {
    ($($path:path: $type:ty;)*) => {
        $(const _: $type = $path;)*
    };
}

macro_rules! fields {
    ($($owner:ident.$field:ident: $type:ty;)*) => {
        $(const _: fn(&$owner) -> &$type = |value| &value.$field;)*
    };
}

macro_rules! variants {
    ($($type:ident: $pattern:pat,)*) => {
        $(const _: fn(&$type) -> bool = |value| matches!(value, $pattern);)*
    };
}

macro_rules! functions {
    ($($($path:ident)::+($($argument:ident: $type:ty),*) $(-> $output:ty)?;)*) => {
        $(const _: () = {
            fn check($($argument: $type),*) {
                $(let _output: $output =)? $($path)::+($($argument),*);
            }
        };)*
    };
}

macro_rules! async_functions {
    ($($($path:ident)::+($($argument:ident: $type:ty),*) $(-> $output:ty)?;)*) => {
        $(const _: () = {
            async fn check($($argument: $type),*) {
                $(let _output: $output =)? $($path)::+($($argument),*).await;
            }
        };)*
    };
}

fn attributes(status: &FileStatus) -> impl Iterator<Item = &(String, Bytes)> {
    status.attributes()
}

fn entries<'a>(
    fs: &'a FileSystem,
    context: impl Fn() -> CallContext + Send + 'a,
    place: &'a Place,
) -> BoxStream<'a, Result<FileStatus, Error>> {
    fs.entries(context, place)
}

traits! {
    Client: Clone, Send;
    Identity: Clone, Debug, Send;
    Config: Clone, Debug, Send;
    Tuning: Clone, Debug, PartialEq, Serialize, DeserializeOwned, Default, Send;
    CallContext: Clone, Debug, Send;
    Excluded: Send;
    Kind: Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Send;
    AclEntry: Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Display, FromStr, Send;
    AclChange: Clone, Debug, Send;
    BlockChecksum: Default, Send;
    Finished: Clone, Copy, PartialEq, Eq, Debug, Send;
    FileChecksum: Clone, PartialEq, Eq, Debug, Send;
    FileSystem: Clone, Send;
    Listing: Clone, Debug, Default, Send;
    Summary: Clone, Copy, Debug, Default, Send;
    Place: Clone, PartialEq, Eq, Hash, Debug, Send;
    Root: Clone, PartialEq, Eq, Debug, Default, FromStr, Send;
    FileStatus: Clone, PartialEq, Debug, From<om::KeyInfo>, Send;
    Creation: Clone, Copy, Debug, Send;
    LeasePool: Send;
    Memory: Send;
    Reservation: Send;
    KeyReader: Send;
    Scm: Clone, Send;
    FileWriter: Send;
    Written: Clone, PartialEq, Debug, Default, Send;
    Hold: Default, Clone, PartialEq, Debug, Send;
    KeyWriter: Send;
}

constants! {
    fs::checksum::BYTES_PER_CRC: usize;
    fs::path::ALL_VOLUMES: &str;
    fs::status::BLOCK_SIZE: u64;
}

fields! {
    Config.om_addresses: Vec<String>;
    Config.scm_addresses: Vec<String>;
    Config.identity: Identity;
    Config.tuning: Tuning;
    Config.cache_max: ByteSize;
    Tuning.block_size: ByteSize;
    Tuning.chunk_size: ByteSize;
    Tuning.read_size: ByteSize;
    Tuning.prefetch: usize;
    Tuning.hedge_min: TimeSpan;
    Tuning.hedge_max: TimeSpan;
    Tuning.late_replica: TimeSpan;
    Tuning.late_finish: TimeSpan;
    Tuning.step_timeout: TimeSpan;
    Tuning.exclude_for: TimeSpan;
    Tuning.lease_blocks_max: u32;
    Tuning.connect_timeout: TimeSpan;
    Tuning.local: bool;
    CallContext.request_id: Arc<str>;
    CallContext.user: Option<Arc<str>>;
    CallContext.is_judged: bool;
    CallContext.deadline: Instant;
    AclEntry.is_default: bool;
    AclEntry.kind: Kind;
    AclEntry.name: String;
    AclEntry.rights: u8;
    Finished.md5: [u8; 16];
    Finished.count: u64;
    Finished.crc32c: u32;
    FileChecksum.algorithm: String;
    FileChecksum.bytes: Vec<u8>;
    Listing.entries: Vec<FileStatus>;
    Listing.more: bool;
    Summary.used: om::ContentSummary;
    Summary.quota_names: Option<u64>;
    Summary.quota_bytes: Option<u64>;
    FileStatus.name: Bytes;
    FileStatus.is_directory: bool;
    FileStatus.length: u64;
    FileStatus.modified_ms: u64;
    FileStatus.accessed_ms: u64;
    FileStatus.mode: u32;
    FileStatus.owner: String;
    FileStatus.group: String;
    FileStatus.replication: u32;
    FileStatus.kept: Option<Replication>;
    FileStatus.block_size: u64;
    FileStatus.content: u64;
    FileStatus.generation: u64;
    FileStatus.lease: u64;
    FileStatus.last_lease: u64;
    FileStatus.is_encrypted: bool;
    FileStatus.extended: Vec<(String, Bytes)>;
    Creation.overwrite: bool;
    Creation.mode: u32;
    Creation.block_size: u64;
    Creation.only_last: bool;
    Written.length: u64;
    Written.blocks: Vec<Block>;
    Written.grants: Vec<u64>;
    Written.inline: Option<Bytes>;
    Written.crc32c: u32;
    Written.hold: Hold;
}

variants! {
    Identity: Identity::User(_),
    Identity: Identity::Gateway(_),
    Kind: Kind::User,
    Kind: Kind::Group,
    Kind: Kind::Mask,
    Kind: Kind::Other,
    AclChange: AclChange::Modify(_),
    AclChange: AclChange::Remove(_),
    AclChange: AclChange::Set(_),
    AclChange: AclChange::RemoveDefault,
    AclChange: AclChange::RemoveAll,
    Place: Place::Top,
    Place: Place::Volume(_),
    Place: Place::In(_, _),
    Root: Root::Volumes,
    Root: Root::Bucket(_),
}

functions! {
    Client::connect(config: Config, env: Env) -> Result<Client, Error>;
    Client::scm(this: &Client) -> Result<&Scm, Error>;
    Config::new(om_addresses: Vec<String>, identity: Identity) -> Config;
    Tuning::validate(this: &Tuning) -> Result<(), Error>;
    CallContext::new(request_id: impl Into<Arc<str>>, user: Option<Arc<str>>, timeout: Duration) -> CallContext;
    CallContext::judged(this: CallContext) -> CallContext;
    CallContext::renewed(this: &CallContext, timeout: Duration) -> CallContext;
    Excluded::new(keep: Duration) -> Excluded;
    Excluded::add(this: &Excluded, node: DatanodeId);
    Excluded::contains(this: &Excluded, node: DatanodeId) -> bool;
    Excluded::now(this: &Excluded) -> Vec<DatanodeId>;
    fs::acl::rights_text(rights: u8) -> String;
    fs::acl::parse(text: &str) -> Result<Vec<AclEntry>, Error>;
    FileStatus::has_acl(this: &FileStatus) -> bool;
    FileStatus::acl(this: &FileStatus) -> Vec<AclEntry>;
    BlockChecksum::update(this: &mut BlockChecksum, bytes: &[u8]);
    BlockChecksum::finish(this: BlockChecksum) -> Finished;
    FileSystem::new(client: Client, root: Root) -> FileSystem;
    FileSystem::with_root(this: &FileSystem, root: Root) -> FileSystem;
    FileSystem::client(this: &FileSystem) -> &Client;
    FileSystem::find(this: &FileSystem, path: &str) -> Result<Place, Error>;
    Place::join(this: &Place, name: &[u8]) -> Result<Place, Error>;
    Place::name(this: &Place) -> &[u8];
    Root::find(this: &Root, path: &str) -> Result<Place, Error>;
    FileStatus::group(this: &FileStatus) -> &str;
    Creation::request(this: Creation, place: &Place, holder: String) -> Result<om::OpenFile, Error>;
    LeasePool::new(small_max: u32) -> LeasePool;
    Memory::new(size: ByteSize, wait: Duration, waits: metrics::Counter) -> Memory;
    read::as_stored(found: KeyFound) -> KeyFound;
    read::is_fresh(found: &KeyFound, now_ms: u64) -> bool;
    Client::reader(this: &Client, ctx: &CallContext, bucket: &BucketAddress, found: &KeyFound, range: Range<u64>)
        -> Result<KeyReader, Error>;
    KeyReader::remaining(this: &KeyReader) -> u64;
    KeyReader::poll_next(this: &mut KeyReader, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Error>>;
    write::kept_as(bucket: om::BucketInfo, kept: Option<Replication>) -> om::BucketInfo;
    Client::leased_writer(this: &Client, ctx: &CallContext, bucket: om::BucketInfo, lease: u64, length: u64)
        -> FileWriter;
    FileWriter::length(this: &FileWriter) -> u64;
    FileWriter::lease(this: &FileWriter) -> u64;
    FileWriter::set_epoch(this: &mut FileWriter, epoch: u64);
    FileWriter::begin_anew(this: &mut FileWriter);
    Written::into_commit(this: Written, request: om::CommitKey) -> (om::CommitKey, Hold);
    Client::writer(this: &Client, ctx: &CallContext, bucket: &BucketInfo, size_hint: Option<u64>)
        -> Result<KeyWriter, Error>;
    KeyWriter::renew(this: &mut KeyWriter, ctx: &CallContext);
    KeyWriter::use_blocks(this: &mut KeyWriter);
    KeyWriter::length(this: &KeyWriter) -> u64;
}

async_functions! {
    Client::shutdown(this: &Client);
    FileSystem::change_acl(this: &FileSystem, ctx: &CallContext, place: &Place, wanted: AclChange) -> Result<(), Error>;
    FileChecksum::read(status: &FileStatus, reader: Option<KeyReader>) -> Result<FileChecksum, Error>;
    FileSystem::bucket(this: &FileSystem, ctx: &CallContext, address: &om::BucketAddress)
        -> Result<om::BucketInfo, Error>;
    FileSystem::status(this: &FileSystem, ctx: &CallContext, place: &Place) -> Result<FileStatus, Error>;
    FileSystem::look(this: &FileSystem, ctx: &CallContext, place: &Place) -> Result<Option<FileStatus>, Error>;
    FileSystem::list(this: &FileSystem, ctx: &CallContext, place: &Place, after: &[u8], limit: u32)
        -> Result<Listing, Error>;
    FileSystem::make_directory(this: &FileSystem, ctx: &CallContext, place: &Place, mode: u32, only_last: bool)
        -> Result<(), Error>;
    FileSystem::rename(this: &FileSystem, ctx: &CallContext, from: &Place, to: &Place, replace: bool, call: u64)
        -> Result<(), Error>;
    FileSystem::move_to(this: &FileSystem, ctx: &CallContext, from: &Place, to: &Place, call: u64)
        -> Result<Option<Place>, Error>;
    FileSystem::delete(this: &FileSystem, ctx: &CallContext, place: &Place, recursive: bool) -> Result<bool, Error>;
    FileSystem::summary(this: &FileSystem, ctx: &CallContext, place: &Place) -> Result<Summary, Error>;
    FileSystem::set_attributes(this: &FileSystem, ctx: &CallContext, place: &Place, set: om::SetAttributes)
        -> Result<(), Error>;
    FileSystem::open(this: &FileSystem, ctx: &CallContext, place: &Place, offset: u64, length: Option<u64>)
        -> Result<(FileStatus, Option<KeyReader>), Error>;
    FileSystem::locate(this: &FileSystem, ctx: &CallContext, place: &Place, offset: u64, length: u64)
        -> Result<om::KeyFound, Error>;
    FileSystem::open_new(
        this: &FileSystem, ctx: &CallContext, place: &Place, creation: Creation, holder: String, call: u64
    ) -> Result<om::FileOpened, Error>;
    FileSystem::create(this: &FileSystem, ctx: &CallContext, place: &Place, creation: Creation)
        -> Result<FileWriter, Error>;
    FileSystem::begin(this: &FileSystem, ctx: &CallContext, place: &Place, creation: Creation)
        -> Result<KeyWriter, Error>;
    FileSystem::finish(this: &FileSystem, ctx: &CallContext, place: &Place, creation: Creation, written: Written)
        -> Result<(), Error>;
    FileSystem::append(this: &FileSystem, ctx: &CallContext, place: &Place) -> Result<FileWriter, Error>;
    FileSystem::truncate(this: &FileSystem, ctx: &CallContext, place: &Place, length: u64) -> Result<(), Error>;
    FileSystem::concat(this: &FileSystem, ctx: &CallContext, target: &Place, sources: &[Place]) -> Result<(), Error>;
    health::serve(listener: TcpListener, client: Client, shutdown: CancellationToken);
    Memory::reserve(this: &Memory, bytes: u64) -> Result<Reservation, Error>;
    Client::om_group(this: &Client, ctx: &CallContext, command: GroupCommand) -> Result<Group, Error>;
    Client::delete_keys(this: &Client, ctx: &CallContext, request: om::DeleteKeys)
        -> Result<om::DeleteKeysReply, Error>;
    Client::create_volume(this: &Client, ctx: &CallContext, request: om::CreateVolume) -> Result<om::VolumeInfo, Error>;
    Client::info_volume(this: &Client, ctx: &CallContext, request: om::InfoVolume) -> Result<om::VolumeInfo, Error>;
    Client::list_volumes(this: &Client, ctx: &CallContext, request: om::ListVolumes) -> Result<om::VolumeList, Error>;
    Client::update_volume(this: &Client, ctx: &CallContext, request: om::UpdateVolume) -> Result<om::VolumeInfo, Error>;
    Client::delete_volume(this: &Client, ctx: &CallContext, request: om::DeleteVolume) -> Result<om::Empty, Error>;
    Client::create_bucket(this: &Client, ctx: &CallContext, request: om::CreateBucket) -> Result<om::BucketInfo, Error>;
    Client::info_bucket(this: &Client, ctx: &CallContext, request: om::InfoBucket) -> Result<om::BucketInfo, Error>;
    Client::list_buckets(this: &Client, ctx: &CallContext, request: om::ListBuckets) -> Result<om::BucketList, Error>;
    Client::update_bucket(this: &Client, ctx: &CallContext, request: om::UpdateBucket) -> Result<om::BucketInfo, Error>;
    Client::delete_bucket(this: &Client, ctx: &CallContext, request: om::DeleteBucket) -> Result<om::Empty, Error>;
    Client::put_setting(this: &Client, ctx: &CallContext, request: om::PutSetting) -> Result<om::Empty, Error>;
    Client::get_setting(this: &Client, ctx: &CallContext, request: om::GetSetting) -> Result<om::Setting, Error>;
    Client::lookup_bucket(this: &Client, ctx: &CallContext, request: om::LookupBucket)
        -> Result<om::BucketFound, Error>;
    Client::acquire_grant(this: &Client, ctx: &CallContext, request: om::AcquireGrant) -> Result<om::Grant, Error>;
    Client::renew_grant(this: &Client, ctx: &CallContext, request: om::RenewGrant) -> Result<om::Grant, Error>;
    Client::release_grant(this: &Client, ctx: &CallContext, request: om::ReleaseGrant) -> Result<om::Empty, Error>;
    Client::report_failed_write(this: &Client, ctx: &CallContext, request: om::ReportFailedWrite)
        -> Result<om::FailedWriteReply, Error>;
    Client::commit_key(this: &Client, ctx: &CallContext, request: om::CommitKey) -> Result<om::KeyCommitted, Error>;
    Client::lookup_key(this: &Client, ctx: &CallContext, request: om::LookupKey) -> Result<om::KeyFound, Error>;
    Client::stat_keys(this: &Client, ctx: &CallContext, request: om::StatKeys) -> Result<om::KeyStats, Error>;
    Client::list_keys(this: &Client, ctx: &CallContext, request: om::ListKeys) -> Result<om::KeyList, Error>;
    Client::list_versions(this: &Client, ctx: &CallContext, request: om::ListVersions)
        -> Result<om::VersionList, Error>;
    Client::delete_key(this: &Client, ctx: &CallContext, request: om::DeleteKey) -> Result<om::KeyDeleted, Error>;
    Client::delete_keys_at_once(this: &Client, ctx: &CallContext, request: om::DeleteKeys)
        -> Result<om::DeleteKeysReply, Error>;
    Client::create_directory(this: &Client, ctx: &CallContext, request: om::CreateDirectory)
        -> Result<om::Empty, Error>;
    Client::update_directory(this: &Client, ctx: &CallContext, request: om::UpdateDirectory)
        -> Result<om::Empty, Error>;
    Client::rename_key(this: &Client, ctx: &CallContext, request: om::RenameKey) -> Result<om::Empty, Error>;
    Client::delete_path(this: &Client, ctx: &CallContext, request: om::DeletePath) -> Result<om::PathDeleted, Error>;
    Client::get_status(this: &Client, ctx: &CallContext, request: om::GetStatus) -> Result<om::KeyFound, Error>;
    Client::set_attributes(this: &Client, ctx: &CallContext, request: om::SetAttributes) -> Result<om::Empty, Error>;
    Client::open_file(this: &Client, ctx: &CallContext, request: om::OpenFile) -> Result<om::FileOpened, Error>;
    Client::sync_file(this: &Client, ctx: &CallContext, request: om::SyncFile) -> Result<om::KeyCommitted, Error>;
    Client::resume_file(this: &Client, ctx: &CallContext, request: om::ResumeFile) -> Result<om::FileOpened, Error>;
    Client::recover_lease(this: &Client, ctx: &CallContext, request: om::RecoverLease) -> Result<om::Empty, Error>;
    Client::renew_lease(this: &Client, ctx: &CallContext, request: om::RenewLease) -> Result<om::Empty, Error>;
    Client::list_open_files(this: &Client, ctx: &CallContext, request: om::ListOpenFiles)
        -> Result<om::OpenFileList, Error>;
    Client::list_status(this: &Client, ctx: &CallContext, request: om::ListStatus) -> Result<om::KeyList, Error>;
    Client::content_summary(this: &Client, ctx: &CallContext, request: om::GetContentSummary)
        -> Result<om::ContentSummary, Error>;
    Client::create_snapshot(this: &Client, ctx: &CallContext, request: om::CreateSnapshot)
        -> Result<om::SnapshotInfo, Error>;
    Client::delete_snapshot(this: &Client, ctx: &CallContext, request: om::DeleteSnapshot) -> Result<om::Empty, Error>;
    Client::rename_snapshot(this: &Client, ctx: &CallContext, request: om::RenameSnapshot)
        -> Result<om::SnapshotInfo, Error>;
    Client::info_snapshot(this: &Client, ctx: &CallContext, request: om::InfoSnapshot)
        -> Result<om::SnapshotInfo, Error>;
    Client::list_snapshots(this: &Client, ctx: &CallContext, request: om::ListSnapshots)
        -> Result<om::SnapshotList, Error>;
    Client::list_snapshottable(this: &Client, ctx: &CallContext, request: om::ListSnapshottable)
        -> Result<om::SnapshottableList, Error>;
    Client::diff_snapshots(this: &Client, ctx: &CallContext, request: om::DiffSnapshots)
        -> Result<om::SnapshotDiff, Error>;
    Client::set_tags(this: &Client, ctx: &CallContext, request: om::SetTags) -> Result<om::KeyCommitted, Error>;
    Client::set_lock(this: &Client, ctx: &CallContext, request: om::SetLock) -> Result<om::KeyCommitted, Error>;
    Client::set_s3_acl(this: &Client, ctx: &CallContext, request: om::SetS3Acl) -> Result<om::KeyCommitted, Error>;
    Client::get_acl(this: &Client, ctx: &CallContext, request: om::GetAcl) -> Result<om::Acl, Error>;
    Client::change_acl(this: &Client, ctx: &CallContext, request: om::ChangeAcl) -> Result<om::Acl, Error>;
    Client::check_access(this: &Client, ctx: &CallContext, request: om::CheckAccess) -> Result<om::Empty, Error>;
    Client::initiate_upload(this: &Client, ctx: &CallContext, request: om::InitiateUpload)
        -> Result<om::UploadInitiated, Error>;
    Client::commit_part(this: &Client, ctx: &CallContext, request: om::CommitPart) -> Result<om::PartCommitted, Error>;
    Client::list_parts(this: &Client, ctx: &CallContext, request: om::ListParts) -> Result<om::PartList, Error>;
    Client::list_uploads(this: &Client, ctx: &CallContext, request: om::ListUploads) -> Result<om::UploadList, Error>;
    Client::complete_upload(this: &Client, ctx: &CallContext, request: om::CompleteUpload)
        -> Result<om::KeyCommitted, Error>;
    Client::abort_upload(this: &Client, ctx: &CallContext, request: om::AbortUpload) -> Result<om::Empty, Error>;
    Client::get_secret(this: &Client, ctx: &CallContext, request: om::GetSecret) -> Result<om::Secret, Error>;
    Client::revoke_secret(this: &Client, ctx: &CallContext, request: om::RevokeSecret) -> Result<om::Empty, Error>;
    Client::lookup_secret(this: &Client, ctx: &CallContext, request: om::LookupSecret) -> Result<om::Secret, Error>;
    Client::issue_token(this: &Client, ctx: &CallContext, request: om::IssueToken)
        -> Result<om::DelegationToken, Error>;
    Client::renew_token(this: &Client, ctx: &CallContext, request: om::RenewToken)
        -> Result<om::DelegationToken, Error>;
    Client::cancel_token(this: &Client, ctx: &CallContext, request: om::CancelToken) -> Result<om::Empty, Error>;
    Client::lookup_token(this: &Client, ctx: &CallContext, request: om::LookupToken)
        -> Result<om::DelegationToken, Error>;
    Client::put_policy(this: &Client, ctx: &CallContext, request: om::PutPolicy) -> Result<om::Empty, Error>;
    Client::list_policies(this: &Client, ctx: &CallContext, request: om::ListPolicies) -> Result<om::PolicyList, Error>;
    Client::change_identity(this: &Client, ctx: &CallContext, request: om::ChangeIdentity)
        -> Result<om::Identity, Error>;
    Client::list_identities(this: &Client, ctx: &CallContext, request: om::ListIdentities)
        -> Result<om::IdentityList, Error>;
    Client::change_tenant_user(this: &Client, ctx: &CallContext, request: om::ChangeTenantUser)
        -> Result<om::Secret, Error>;
    Client::shard_map(this: &Client, ctx: &CallContext, request: om::GetShardMap) -> Result<om::ShardMap, Error>;
    Client::add_shard(this: &Client, ctx: &CallContext, request: om::AddShard) -> Result<om::ShardMap, Error>;
    Client::om_status(this: &Client, ctx: &CallContext, request: om::Status) -> Result<om::StatusReply, Error>;
    KeyReader::next(this: &mut KeyReader) -> Result<Option<Bytes>, Error>;
    KeyReader::next_summed(this: &mut KeyReader) -> Result<Option<(Bytes, Vec<u32>)>, Error>;
    Scm::group(this: &Scm, ctx: &CallContext, command: GroupCommand) -> Result<Group, Error>;
    Scm::safe_mode_status(this: &Scm, ctx: &CallContext, request: scm::SafeModeStatus)
        -> Result<scm::SafeModeReply, Error>;
    Scm::exit_safe_mode(this: &Scm, ctx: &CallContext, request: scm::ExitSafeMode) -> Result<scm::SafeModeReply, Error>;
    Scm::list_nodes(this: &Scm, ctx: &CallContext, request: scm::ListNodes) -> Result<scm::NodeList, Error>;
    Scm::list_containers(this: &Scm, ctx: &CallContext, request: scm::ListContainers)
        -> Result<scm::ContainerList, Error>;
    Scm::get_containers(this: &Scm, ctx: &CallContext, request: scm::GetContainers)
        -> Result<scm::ContainerList, Error>;
    Scm::close_containers(this: &Scm, ctx: &CallContext, request: scm::CloseContainers)
        -> Result<scm::ContainerList, Error>;
    Scm::reconcile_containers(this: &Scm, ctx: &CallContext, request: scm::ReconcileContainers)
        -> Result<scm::ContainerList, Error>;
    Scm::set_node_operation(this: &Scm, ctx: &CallContext, request: scm::SetNodeOperation) -> Result<scm::Empty, Error>;
    Scm::replication_status(this: &Scm, ctx: &CallContext, request: scm::ReplicationStatus)
        -> Result<scm::ReplicationReport, Error>;
    Scm::set_replication_manager(this: &Scm, ctx: &CallContext, request: scm::SetReplicationManager)
        -> Result<scm::Empty, Error>;
    Scm::set_container_balancer(this: &Scm, ctx: &CallContext, request: scm::SetContainerBalancer)
        -> Result<scm::Empty, Error>;
    Scm::container_balancer_status(this: &Scm, ctx: &CallContext, request: scm::ContainerBalancerStatus)
        -> Result<scm::ContainerBalancerReport, Error>;
    Scm::status(this: &Scm, ctx: &CallContext, request: scm::Status) -> Result<scm::StatusReply, Error>;
    Client::file_writer(this: &Client, ctx: &CallContext, bucket: om::BucketInfo, request: om::OpenFile)
        -> Result<FileWriter, Error>;
    FileWriter::write(this: &mut FileWriter, bytes: Bytes) -> Result<(), Error>;
    FileWriter::sync(this: &mut FileWriter) -> Result<(), Error>;
    FileWriter::close(this: FileWriter) -> Result<(), Error>;
    KeyWriter::write(this: &mut KeyWriter, bytes: Bytes) -> Result<(), Error>;
    KeyWriter::finish(this: KeyWriter) -> Result<Written, Error>;
}

#[test]
fn tuning_deserializes_from_the_old_setting_names() {
    let fields = [("late_replica", "7s"), ("late_finish", "8s")];
    let deserializer = serde::de::value::MapDeserializer::<_, serde::de::value::Error>::new(fields.into_iter());
    let tuning: Tuning = serde::Deserialize::deserialize(deserializer).unwrap();
    assert_eq!((tuning.late_replica, tuning.late_finish), (TimeSpan::secs(7), TimeSpan::secs(8)));
}

#[allow(unused_imports, clippy::all, reason = "the list is generated and only has to compile")]
mod release_c9a61cb1 {
    include!("../../../../cli/testdata/c9a61cb1/items-rust.txt");
}

#[allow(unused_imports, clippy::all, reason = "the list is generated and only has to compile")]
mod release_7a78f328 {
    include!("../../../../cli/testdata/7a78f328/items-rust.txt");
}
