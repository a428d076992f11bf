//! The pure state machine: what each change does to the rows.
//!
//! `execute` runs on the leader, on the applied rows with the effects of everything executed before; it reads no clock, draws no
//! random number and does no I/O besides its view. Time, ids, random bytes, identity and block ranges are settled before, in
//! the [`command::Command`]. Every input is answered: an invalid command is a refusal. The only error is a view that cannot be read, which
//! stops the member.

pub mod command;
#[cfg(test)]
pub mod invariants;

pub(crate) mod buckets;
pub(crate) mod directories;
mod event;
pub(crate) mod files;
mod grants;
pub(crate) mod identity;
mod keys;
pub(crate) mod maintenance;
mod multipart;
pub(crate) mod queries;
pub(crate) mod snapshots;
mod transaction;
pub(crate) mod versions;
mod view;

#[cfg(test)]
mod model_test;
#[cfg(test)]
mod test_support;

use std::sync::Arc;

use ozone_common::Error;
use ozone_consensus::executor::{Effects, Executor, Stamp};
use ozone_kvstore::Read;
use ozone_proto::om::v1::om_response::Op;

pub(crate) use buckets::shard::ShardMap;
use buckets::{bucket, setting, shard, volume};
use command::{Change, Command};
pub use directories::cache::Directories;
use directories::tree;
use files::{attributes, file};
use grants::grant;
pub(crate) use identity::secret::describe as describe_secret;
use identity::{acl, delegation, policy, secret, tenant};
use keys::{key, metadata};
use maintenance::{purge, rollback, time_repair};
pub(crate) use multipart::checksum::value_length as checksum_length;
use multipart::upload;
pub(crate) use multipart::upload::no_upload;
pub use queries::{list, read};
use snapshots::snapshot;
use transaction::Tx;
pub(crate) use transaction::find_bucket;
use versions::lifecycle;
pub use view::NamespaceView;

/// What the leader's settings say about changes.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// How long a token for reading lives; blocks are freed no earlier than that after their delete.
    pub read_token_life_ms: u64,
    /// Most bytes of an inline value where a bucket may have them.
    pub inline_max: u32,
    /// Whether lists of rights are in force.
    pub acl_enabled: bool,
    /// How long the writer of an open file is silent before others may go on with it.
    pub lease_soft_limit_ms: u64,
}

/// Work that became possible.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hint {
    /// There are blocks to free.
    Deleted,
    /// There are uploads whose parts are to be freed.
    DeletedParts,
    /// There are directories of which all is to be freed.
    DeletedDirectories,
    /// There are moments that no snapshot shows any more.
    DeletedSnapshots,
    /// There is a new grant, or one with another expiry.
    Grants,
    /// Something happened that somebody wants to be told of.
    Events,
    /// Something happened, and too much waits already for it to be told.
    EventDropped,
}

/// Why a command does nothing.
#[derive(Debug)]
pub(crate) enum Stop {
    /// It is refused.
    Refused(Error),
    /// The view cannot be read.
    Store(ozone_kvstore::Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}
impl From<ozone_kvstore::Error> for Stop {
    fn from(error: ozone_kvstore::Error) -> Self {
        Self::Store(error)
    }
}

/// The key-space manager's executor.
#[derive(Clone, Debug)]
pub struct Core {
    settings: Settings,
    directories: Arc<Directories>,
    expiry_ms: u64,
}

impl Core {
    /// Makes one.
    pub fn new(settings: Settings) -> Self {
        Self { settings, directories: Arc::default(), expiry_ms: u64::MAX }
    }
}

impl Executor for Core {
    type Command = Change;
    type Hint = Hint;

    const EXPIRES_DATA: bool = true;

    fn set_expiry_time(&mut self, expiry_ms: u64) {
        self.expiry_ms = expiry_ms;
    }

    fn frees(change: &Change) -> bool {
        change.command.frees()
    }

    fn sequence_floor(change: &Change) -> u64 {
        if let Command::AcceptRollback { next_sequence, .. } = change.command { next_sequence } else { 0 }
    }

    fn execute(&mut self, view: &dyn Read, stamp: Stamp, change: Change) -> ozone_kvstore::Result<Effects<Hint>> {
        self.directories.begin(stamp);
        execute_until(self.expiry_ms, &self.settings, &NamespaceView::cached(view, &self.directories), stamp, change)
    }
}

/// Decides what a change does.
///
/// # Errors
/// Only where `view` cannot be read or holds rows that cannot be ours.
pub fn execute(
    settings: &Settings,
    view: &NamespaceView<'_>,
    stamp: Stamp,
    change: impl Into<Change>,
) -> ozone_kvstore::Result<Effects<Hint>> {
    execute_until(stamp.now_ms, settings, view, stamp, change.into())
}

/// Decides what a change does while data may expire, and locks may end, only up to `expiry_ms`.
fn execute_until(
    expiry_ms: u64,
    settings: &Settings,
    view: &NamespaceView<'_>,
    stamp: Stamp,
    Change { by, needs, command }: Change,
) -> ozone_kvstore::Result<Effects<Hint>> {
    let allowed = needs.iter().try_for_each(|need| acl::require(view, &by, need));
    let mut tx = Tx::new(settings, view, stamp, by);
    tx.expiry_ms = expiry_ms.min(stamp.now_ms);
    match allowed.and_then(|()| run(&mut tx, command)).and_then(|reply| tx.finish(reply)) {
        Ok(effects) => Ok(effects),
        Err(Stop::Refused(error)) => Ok(Effects::refuse(error)),
        Err(Stop::Store(error)) => Err(error),
    }
}

fn run(tx: &mut Tx<'_>, command: Command) -> Result<Op, Stop> {
    match command {
        Command::CreateVolume { volume, owner, quota, tenant } => volume::create(tx, &volume, &owner, quota, tenant),
        Command::DeleteVolume { volume } => volume::delete(tx, &volume),
        Command::CreateBucket(create) => bucket::create(tx, &create),
        Command::UpdateVolume { volume, by, change } => volume::update(tx, &volume, &by, change),
        Command::UpdateBucket { address, by, change } => bucket::update(tx, &address, &by, change),
        Command::DeleteBucket { address } => bucket::delete(tx, &address),
        Command::PutSetting { address, by, kind, document } => setting::put(tx, &address, &by, kind, document),
        Command::AcquireGrant(acquire) => grant::acquire(tx, acquire),
        Command::RenewGrant { holder, grant, life_ms } => grant::renew(tx, holder, grant, life_ms),
        Command::ReleaseGrant { holder, grant } => grant::release(tx, holder, grant),
        Command::RecordEpoch { holder, grant, container, epoch } => {
            grant::record_epoch(tx, holder, grant, container, epoch)
        }
        Command::ExpireGrants { grants } => grant::expire(tx, &grants),
        Command::CommitKey(commit) => key::commit(tx, commit),
        Command::DeleteKey(delete) => key::delete(tx, &delete),
        Command::DeleteKeys { address, keys, bypass } => key::delete_many(tx, &address, keys, bypass),
        Command::InitiateUpload(initiate) => upload::initiate(tx, initiate),
        Command::CommitPart(part) => upload::commit_part(tx, part),
        Command::CompleteUpload(complete) => upload::complete(tx, complete),
        Command::AbortUpload { address, key, upload } => upload::abort(tx, &address, &key, upload),
        Command::GetSecret { user, create, fresh } => secret::get(tx, &user, create, fresh),
        Command::CreateAccessKey { user, access_key, fresh } => {
            secret::create_access_key(tx, &user, &access_key, fresh)
        }
        Command::RevokeSecret { user, access_key } => secret::revoke(tx, &user, &access_key),
        Command::Token(change) => delegation::change(tx, change),
        Command::PutPolicy { name, document } => policy::put_policy(tx, &name, document),
        Command::ChangeIdentity { kind, name, change } => policy::change(tx, kind, &name, &change),
        Command::ChangeTenantUser { tenant, user, change, fresh } => tenant::change(tx, &tenant, &user, change, fresh),
        Command::DeferDeletes { from, through, blocks } => purge::defer(tx, from, through, &blocks),
        Command::Purged { from, through } => purge::purged(tx, from, through),
        Command::ReclaimParts { limit } => purge::reclaim_parts(tx, limit),
        Command::Expire { bucket, pass } => lifecycle::expire(tx, bucket, &pass),
        Command::EventsTold { bucket, through } => event::told(tx, bucket, through),
        Command::Checkpoint { scm } => rollback::checkpoint(tx, scm),
        Command::AcceptRollback { lost, .. } => rollback::accept_rollback(tx, lost),
        Command::RepairTimes(repair) => time_repair::repair(tx, repair),
        Command::AddShard => shard::add(tx),
        Command::SetMeta(set) => metadata::set(tx, &set),
        Command::ChangeAcl { object, change } => acl::change(tx, &object, &change),
        Command::CreateDirectory { address, path, attributes, only_last } => {
            tree::make_directory(tx, &address, &path, attributes, only_last)
        }
        Command::UpdateDirectory(update) => tree::update_directory(tx, &update),
        Command::Rename(rename) => tree::rename(tx, &rename),
        Command::DeletePath { address, path, recursive, to_trash, if_closed_at } => {
            tree::delete(tx, &address, &path, recursive, to_trash, if_closed_at)
        }
        Command::SetAttributes(set) => attributes::set(tx, set),
        Command::OpenFile(request) => file::open(tx, request),
        Command::SyncFile(request) => file::sync(tx, request),
        Command::ResumeFile { address, lease, holder, epoch } => file::resume(tx, &address, lease, &holder, epoch),
        Command::RecoverLease { address, path } => file::recover(tx, &address, &path),
        Command::RenewLease { holder } => file::renew(tx, &holder),
        Command::ExpireLeases { files, silent_ms } => file::expire(tx, &files, silent_ms),
        Command::CreateSnapshot { address, by, name } => snapshot::create(tx, &address, &by, &name),
        Command::DeleteSnapshot { address, by, name } => snapshot::delete(tx, &address, &by, &name),
        Command::RenameSnapshot { address, by, name, to } => snapshot::rename(tx, &address, &by, &name, &to),
        Command::ReclaimSnapshot { limit } => snapshot::reclaim(tx, limit),
        Command::ReclaimDirectory { limit } => tree::reclaim(tx, limit),
    }
}

/// Finds a key and where its bytes are; for benches and offline tools.
///
/// # Errors
/// As the operation LookupKey.
pub fn lookup(
    view: &NamespaceView<'_>,
    address: &command::Address,
    key: &ozone_common::name::KeyName,
) -> Result<ozone_proto::om::v1::KeyInfo, Error> {
    let at = read::find_key(view, address, key, read::Wanted::default())?;
    Ok(read::describe_key(view, key, &at, true)?.info)
}

/// A page of keys; for benches and offline tools.
///
/// # Errors
/// As the operation ListKeys.
pub fn list_keys(
    view: &NamespaceView<'_>,
    address: &command::Address,
    start_after: bytes::Bytes,
) -> Result<ozone_proto::om::v1::KeyList, Error> {
    let request = ozone_proto::om::v1::ListKeys { start_after, ..Default::default() };
    Ok(list::keys(view, address, &request)?)
}
