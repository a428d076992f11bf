//! The OM's pure state machine, which computes the row changes of each command.
//!
//! [`execute`] runs on the leader. It reads the applied rows plus the overlay, which holds the effects of all earlier
//! commands. It reads no clock, generates no random numbers and does no I/O other than reading its view. Timestamps,
//! IDs, random bytes, the caller's identity and block ranges are all resolved beforehand and passed in with the
//! [`command::Command`].
//!
//! Every command gets a response: an invalid command is rejected with an error for the client. Execution itself fails
//! only if the view cannot be read, and that stops the member.

pub mod command;
#[cfg(any(test, feature = "test-util"))]
pub mod invariants;

pub(crate) mod access;
pub(crate) mod blocks;
pub(crate) mod buckets;
pub(crate) mod cluster_pair;
pub(crate) mod directories;
pub(crate) mod event;
pub(crate) mod files;
pub(crate) mod fsck;
pub(crate) mod identity;
mod keys;
pub(crate) mod lifecycle;
mod limits;
pub(crate) mod maintenance;
mod multipart;
pub(crate) mod queries;
pub(crate) mod ranger;
pub(crate) mod recent_rows;
pub(crate) mod restore;
pub(crate) mod site;
pub(crate) mod snapshots;
pub(crate) mod statistics;
pub(crate) mod transaction;
pub(crate) mod versions;
mod view;
pub(crate) mod work;

#[cfg(test)]
mod cost_test;
#[cfg(test)]
mod metered_bucket;
#[cfg(test)]
mod model_test;
#[cfg(test)]
pub(crate) mod test_support;

use std::sync::Arc;

use ozone_common::Error;
use ozone_common::id::BucketId;
use ozone_consensus::executor::{Effects, Executor, Stamp};
use ozone_kvstore::Read;
use ozone_proto::om::v1::om_response::Op;

use blocks::{grant, purge};
pub(crate) use buckets::shard::ShardMap;
use buckets::{bucket, replication, setting, shard, volume};
use command::{Command, CommandRequest, RequiredAccess, Space};
pub use directories::cache::DirectoryCache;
use directories::tree;
pub use event::DropReason;
use files::{attributes, file};
pub(crate) use identity::secret::describe as describe_secret;
use identity::{acl, delegation, policy, secret, tenant};
pub(crate) use keys::encryption;
use keys::{key, metadata, rewrite};
pub use limits::Limits;
use maintenance::{rollback, time_repair};
pub(crate) use multipart::checksum::value_length as checksum_length;
use multipart::upload;
pub(crate) use multipart::upload::upload_not_found;
pub use queries::{list, read};
use snapshots::snapshot;
use transaction::Tx;
pub(crate) use transaction::{bucket_address, empty_response, find_bucket};
pub use view::NamespaceView;

use crate::migrate;

/// The leader's settings that affect the execution of commands.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// TTL of read tokens, in milliseconds. Deleted blocks are kept for at least this long before they are freed.
    pub read_token_ttl_ms: u64,
    /// Maximum size of an inline value in bytes, for buckets that allow inline values.
    pub inline_max: u32,
    /// Whether native ACLs are enforced.
    pub acl_enabled: bool,
    /// Whether S3's rules alone admit anonymous requests, without an entry in the volume's ACL.
    pub public_without_acl: bool,
    /// How long the writer of an open file must be idle before another writer may take over its lease, in milliseconds.
    pub lease_soft_limit_ms: u64,
    /// The limits of the views in which commands run.
    pub limits: &'static Limits,
}

impl Settings {
    /// Returns whether native ACLs, and S3's default deny, apply to `caller`.
    pub(crate) const fn enforces_acls(&self, caller: &command::Caller) -> bool {
        self.acl_enabled || caller.always_checks_acls
    }
}

/// A signal from a command to the background tasks, usually that new work is available.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hint {
    /// Blocks were queued for deletion.
    DeletedBlocks,
    /// The parts of an upload were queued for deletion.
    DeletedParts,
    /// The contents of a directory were queued for deletion.
    DeletedDirectories,
    /// A snapshot was deleted, so the rows that only it retained can be reclaimed.
    DeletedSnapshots,
    /// A pin has ended, so the blocks that only it held can be released.
    EndedPins,
    /// A grant was created, or its expiry time changed.
    Grants,
    /// An event was queued for a bucket notification.
    Events,
    /// A bucket's lifecycle rules changed, or one of its directories must be scanned for them.
    Lifecycle(BucketId),
    /// A pass over a bucket was started for the work table.
    Work(BucketId),
    /// The schedule of this bucket, or of any, may have changed.
    Schedules(Option<BucketId>),
    /// A restore of this bucket was started or cancelled.
    Restores(BucketId),
    /// Events were dropped.
    EventsDropped {
        /// The bucket of the events.
        bucket: BucketId,
        /// The number of events.
        count: u64,
        /// The cause.
        reason: DropReason,
    },
}

/// The reason why a command or query failed. A failed command has no effects.
#[derive(Debug)]
pub(crate) enum CoreError {
    /// The request is invalid or not allowed. The client receives this error.
    Rejected(Error),
    /// The view could not be read.
    Store(ozone_kvstore::Error),
}

impl From<Error> for CoreError {
    fn from(error: Error) -> Self {
        Self::Rejected(error)
    }
}
impl From<ozone_kvstore::Error> for CoreError {
    fn from(error: ozone_kvstore::Error) -> Self {
        Self::Store(error)
    }
}

/// The OM's [`Executor`], which runs commands for the consensus group.
#[derive(Clone, Debug)]
pub struct Core {
    settings: Settings,
    directories: Arc<DirectoryCache>,
    expiry_ms: u64,
}

impl Core {
    /// Creates an executor with an empty directory cache.
    pub fn new(settings: Settings) -> Self {
        Self { settings, directories: Arc::default(), expiry_ms: u64::MAX }
    }
}

impl Executor for Core {
    type Command = CommandRequest;
    type Hint = Hint;

    const EXPIRES_DATA: bool = true;

    fn set_expiry_time(&mut self, expiry_ms: u64) {
        self.expiry_ms = expiry_ms;
    }

    fn frees_space(request: &CommandRequest) -> bool {
        request.command.properties().space == Space::Frees
    }

    fn may_free_space(request: &CommandRequest) -> bool {
        request.command.properties().space == Space::MovesBlocks
    }

    fn sequence_floor(request: &CommandRequest) -> u64 {
        if let Command::AcceptRollback { next_sequence, .. } = request.command { next_sequence } else { 0 }
    }

    fn execute(
        &mut self,
        view: &dyn Read,
        stamp: Stamp,
        request: CommandRequest,
    ) -> ozone_kvstore::Result<Effects<Hint>> {
        self.directories.begin_command(stamp);
        let rows = recent_rows::RecentRows::new(view);
        let view = NamespaceView::cached(&rows, &self.directories).with_limits(self.settings.limits);
        execute_until(self.expiry_ms, &self.settings, &view, stamp, request)
    }
}

/// Computes the effects of a command.
///
/// # Errors
/// Fails only if `view` cannot be read or contains corrupt rows. A rejected command is reported in the effects.
pub fn execute(
    settings: &Settings,
    view: &NamespaceView<'_>,
    stamp: Stamp,
    request: impl Into<CommandRequest>,
) -> ozone_kvstore::Result<Effects<Hint>> {
    execute_until(stamp.now_ms, settings, view, stamp, request.into())
}

/// Computes the effects of a command. Data expires and object locks end only up to the confirmed time `expiry_ms`.
fn execute_until(
    expiry_ms: u64,
    settings: &Settings,
    view: &NamespaceView<'_>,
    stamp: Stamp,
    CommandRequest { caller, acl_checks, command }: CommandRequest,
) -> ozone_kvstore::Result<Effects<Hint>> {
    let mut tx = Tx::new(settings, view, stamp, caller);
    tx.expiry_ms = expiry_ms.min(stamp.now_ms);
    match authorize_and_run(&mut tx, &acl_checks, command).and_then(|reply| tx.finish(reply)) {
        Ok(effects) => Ok(effects),
        Err(CoreError::Rejected(error)) => Ok(Effects::reject(error)),
        Err(CoreError::Store(error)) => Err(error),
    }
}

/// Checks whether a command would succeed, and for a commit, once its data exists.
pub(crate) fn check_commit(
    settings: &Settings,
    view: &NamespaceView<'_>,
    stamp: Stamp,
    CommandRequest { caller, acl_checks, command }: CommandRequest,
) -> Result<(), CoreError> {
    let mut tx = Tx::new(settings, view, stamp, caller);
    tx.has_data = false;
    let reply = authorize_and_run(&mut tx, &acl_checks, command)?;
    tx.finish(reply).map(drop)
}

fn authorize_and_run(tx: &mut Tx<'_>, acl_checks: &[RequiredAccess], command: Command) -> Result<Op, CoreError> {
    migrate::admit_command(tx.stamp.layout, &command)?;
    tx.authorize(acl_checks, None)?;
    let properties = command.properties();
    tx.writer = site::roles::Writer::of(properties.writes, &tx.caller);
    if properties.manages_credentials {
        identity::user_state::require_caller_keeps_access(tx, "")?;
    }
    let reply = run(tx, command)?;
    identity::revocation::record(tx)?;
    if let Some(defined) = properties.defines {
        cluster_pair::note_change(tx, defined)?;
    }
    Ok(reply)
}

fn run(tx: &mut Tx<'_>, command: Command) -> Result<Op, CoreError> {
    match command {
        Command::CreateVolume { volume, owner, quota, tenant } => volume::create(tx, &volume, &owner, quota, tenant),
        Command::DeleteVolume { volume } => volume::delete(tx, &volume),
        Command::CreateBucket(create) => bucket::create(tx, &create),
        Command::UpdateVolume { volume, caller, change } => volume::update(tx, &volume, &caller, change),
        Command::UpdateBucket { address, mut caller, change } => {
            caller.policy_allows |= tx.caller.policy_allows;
            bucket::update(tx, &address, &caller, change)
        }
        Command::SetBucketReplication { address, replication, members } => {
            replication::set(tx, &address, replication, members)
        }
        Command::DeleteBucket { address } => bucket::delete(tx, &address),
        Command::PutSetting { address, mut caller, kind, document } => {
            caller.policy_allows |= tx.caller.policy_allows;
            setting::put(tx, &address, &caller, kind, document)
        }
        Command::ChangeShare { address, change } => buckets::share::change(tx, &address, change),
        Command::AcquireGrant(acquire) => grant::acquire(tx, acquire),
        Command::RenewGrant { holder, grant, ttl_ms } => grant::renew(tx, holder, grant, ttl_ms),
        Command::ReleaseGrant { holder, grant } => grant::release(tx, holder, grant),
        Command::RecordEpoch { holder, grant, container, epoch } => {
            grant::record_epoch(tx, holder, grant, container, epoch)
        }
        Command::ExpireGrants { grants } => grant::expire(tx, &grants),
        Command::CommitKey(commit) => keys::commit::commit(tx, commit),
        Command::RewriteKey(request) => rewrite::rewrite(tx, request),
        Command::Work(command) => work::run(tx, command),
        Command::Site(command) => site::run(tx, command),
        Command::Cluster(command) => cluster_pair::run(tx, command),
        Command::DeleteKey(delete) => key::delete(tx, &delete),
        Command::DeleteKeys { address, keys, bypass } => key::delete_many(tx, &address, keys, bypass),
        Command::InitiateUpload(initiate) => upload::initiate(tx, initiate),
        Command::CommitPart(part) => upload::commit_part(tx, part),
        Command::CompleteUpload(complete) => upload::complete(tx, complete),
        Command::AbortUpload { address, key, upload } => upload::abort(tx, &address, &key, upload),
        Command::GetSecret { user, create, new_secret } => secret::get(tx, &user, create, new_secret),
        Command::SetSecret { user, secret_key } => secret::set_chosen(tx, &user, secret_key),
        Command::CreateAccessKey { user, access_key, new_secret, expires_ms } => {
            secret::create_access_key(tx, &user, &access_key, new_secret, expires_ms)
        }
        Command::SetKeyExpiry { user, access_key, expires_ms } => {
            identity::key_times::set_expiry(tx, &user, &access_key, expires_ms)
        }
        Command::RecordKeyUses { uses } => identity::key_times::record_uses(tx, uses),
        Command::RecordEntries { ids, replaces } => identity::deleted_name::record_entries(tx, ids, replaces),
        Command::RecordGroups { names, groups, replaces } => {
            identity::directory::record_groups(tx, names, &groups, replaces)
        }
        Command::RecordPasswordTime { user, time_ms } => identity::directory::record_password_time(tx, &user, time_ms),
        Command::ChangeUser { user, change } => identity::user_state::change(tx, &user, change),
        Command::PutAccessKey { key, secret_key } => identity::declared_key::put(tx, &key, secret_key),
        Command::RevokeSecret { user, access_key } => secret::revoke(tx, &user, &access_key),
        Command::ReencryptSecrets { rows } => identity::stored_secret::replace(tx, rows),
        Command::Token(change) => delegation::change(tx, change),
        Command::PutPolicy { name, document } => policy::put_policy(tx, &name, document),
        Command::ChangeIdentity { kind, name, change } => policy::change(tx, kind, &name, &change),
        Command::ChangeTenantUser { tenant, user, change, new_secret } => {
            tenant::change(tx, &tenant, &user, change, new_secret)
        }
        Command::ChangePins(change) => blocks::pin::change(tx, change),
        Command::DeferDeletes { from, through, blocks } => purge::defer(tx, from, through, &blocks),
        Command::Purged { from, through } => purge::remove_purged(tx, from, through),
        Command::ReclaimParts { limit } => purge::reclaim_parts(tx, limit),
        Command::ExpireEntries { bucket, entries } => lifecycle::expire::expire_entries(tx, bucket, &entries),
        Command::IndexExpiries { bucket, steps } => lifecycle::scan::apply(tx, bucket, steps),
        Command::DispatchEvents { bucket } => event::queue::dispatch(tx, bucket),
        Command::RemoveEvents { rows } => event::queue::remove(tx, rows),
        Command::Checkpoint { scm } => rollback::checkpoint(tx, scm),
        Command::AcceptRollback { lost, .. } => rollback::accept_rollback(tx, lost),
        Command::ReleaseRestore => rollback::release_restore(tx),
        Command::ConfirmRevocations => identity::revocation::confirm_review(tx),
        Command::RepairTimes(repair) => time_repair::repair(tx, repair),
        Command::Fsck(command) => fsck::repair::run(tx, command),
        Command::AddShard => shard::add(tx),
        Command::Migrate(step) => migrate::run(tx, step),
        Command::SetMeta(set) => metadata::set(tx, &set),
        Command::ChangeAcl { object, change } => acl::change(tx, &object, &change),
        Command::CreateDirectory { address, path, attributes, require_parent } => {
            tree::create_directory(tx, &address, &path, attributes, require_parent)
        }
        Command::UpdateDirectory(update) => tree::update_directory(tx, &update),
        Command::Rename(rename) => tree::rename(tx, &rename),
        Command::DeletePath { address, path, recursive, to_trash, condition } => {
            tree::delete(tx, &address, &path, recursive, to_trash, condition)
        }
        Command::SetAttributes(set) => attributes::set(tx, set),
        Command::OpenFile(request) => file::open(tx, request),
        Command::SyncFile(request) => file::sync(tx, request),
        Command::SetWriteStream { address, lease, stream, holder, grant } => {
            files::stream::set(tx, &address, lease, stream, holder, grant)
        }
        Command::ResumeFile { address, lease, holder, epoch } => file::resume(tx, &address, lease, &holder, epoch),
        Command::SetStorage(set) => files::storage::set(tx, &set),
        Command::ConcatFiles(concat) => files::concat::run(tx, &concat),
        Command::RecoverLease { address, path } => file::recover(tx, &address, &path),
        Command::RenewLease { holder } => file::renew(tx, &holder),
        Command::ExpireLeases { files, idle_ms } => file::expire(tx, &files, idle_ms),
        Command::CreateSnapshot { address, caller, name } => snapshot::create(tx, &address, &caller, &name),
        Command::DeleteSnapshot { address, caller, name } => snapshot::delete(tx, &address, &caller, &name),
        Command::RenameSnapshot { address, caller, name, to } => snapshot::rename(tx, &address, &caller, &name, &to),
        Command::SetSchedule(of, schedule) => snapshots::schedule::set(tx, &of, schedule),
        Command::AdvanceSchedule(bucket) => snapshots::schedule::advance(tx, bucket),
        Command::Ranger(command) => ranger::run(tx, command),
        Command::Restore(command) => restore::run(tx, command),
        Command::ReclaimSnapshot { limit } => snapshots::reclaim::reclaim(tx, limit),
        Command::ReclaimDirectory { limit } => tree::reclaim(tx, limit),
    }
}

/// Looks up a key and its blocks. Used by benchmarks and offline tools.
///
/// # Errors
/// Returns the same errors as the `LookupKey` operation.
pub fn lookup(
    view: &NamespaceView<'_>,
    address: &command::Address,
    key: &ozone_common::name::KeyName,
) -> Result<ozone_proto::om::v1::KeyInfo, Error> {
    let found = read::find_key(view, address, key, read::KeySelector::default())?;
    Ok(read::describe_key(view, key, &found, true)?.info)
}

/// Returns one page of a snapshot diff. Used by benchmarks.
///
/// # Errors
/// Returns the same errors as the `DiffSnapshots` operation.
pub fn diff_snapshots(
    view: &NamespaceView<'_>,
    address: &command::Address,
    request: &ozone_proto::om::v1::DiffSnapshots,
) -> Result<ozone_proto::om::v1::SnapshotDiff, Error> {
    Ok(snapshots::diff::page(view, address, request, None)?)
}

/// Returns one page of a bucket's keys. Used by benchmarks and offline tools.
///
/// # Errors
/// Returns the same errors as the `ListKeys` operation.
pub fn list_keys(
    view: &NamespaceView<'_>,
    address: &command::Address,
    start_after: bytes::Bytes,
) -> Result<ozone_proto::om::v1::KeyList, Error> {
    let request = ozone_proto::om::v1::ListKeys { start_after, ..Default::default() };
    Ok(list::keys(view, address, &request)?)
}
