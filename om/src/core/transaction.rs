//! The transaction in which one command executes.
//!
//! Rows that a command can update more than once, such as usage counters and the delete queue, are accumulated in the
//! transaction and written once at the end.

use std::collections::btree_map::Entry as MapEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::{BucketName, VolumeName};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_consensus::executor::{Effects, Stamp};
use ozone_kvstore::{Batch, Read};
use ozone_proto::om::v1::{OmResponse, SiteRole, om_response::Op};

use super::blocks::freed::Freed;
use super::blocks::owners::Owners;
use super::blocks::per_user::UserCounts;
use super::buckets::link;
use super::buckets::quota::{self, BucketQuota, Margin};
use super::command::{Address, Caller};
use super::directories::path::{Directory, Entry, EntryLocation};
use super::files::file::LeaseHolders;
use super::lifecycle::index::Updates;
use super::site::queue::Erased;
use super::site::roles::Writer;
use super::snapshots::history::Removal;
use super::statistics::count::Sign;
use super::versions::periods::Recorded;
use super::work::ledger::Ledger;
use super::{CoreError, Hint, NamespaceView, Settings};
use crate::migrate;
use crate::tables::bucket::{self, BucketRow, Layout, Versioning};
use crate::tables::deleted::{self, DeletedDirectoryRow, DeletedPartsRow};
use crate::tables::key::{self, KeyRow};
use crate::tables::meta;
use crate::tables::open;
use crate::tables::snapshot::{self, ScopeRow};
use crate::tables::statistics::{self, Node};
use crate::tables::usage::{self, UsageRow};
use crate::tables::volume;
use crate::tables::{corrupt, encode, value};

/// The state of one executing command: the view that it reads, the rows that it writes and the blocks that it frees.
pub(crate) struct Tx<'a> {
    pub settings: &'a Settings,
    pub view: &'a NamespaceView<'a>,
    pub stamp: Stamp,
    /// The time up to which data expires and object locks end. It lags behind the stamp while the time is not
    /// confirmed.
    pub expiry_ms: u64,
    pub caller: Caller,
    /// The path of the share that lets the caller write where modes apply.
    pub(super) shared_path: Option<String>,
    pub(super) writer: Writer,
    pub batch: Batch,
    /// The rows of a nested transaction that has finished. They precede `batch`.
    nested: Batch,
    pub hints: Vec<Hint>,
    pub(super) freed: Freed,
    /// The blocks whose owners this command has changed.
    pub(super) owners: Owners,
    freed_uploads: u16,
    freed_directories: u16,
    new_directories: u16,
    usage: BTreeMap<(BucketId, DirectoryId), UsageChange>,
    prefix_usage: BTreeMap<(BucketId, Bytes), UsageChange>,
    limits: BTreeMap<BucketId, BucketQuota>,
    /// Whether the command is rejected if it exceeds a quota.
    pub(super) enforces_quotas: bool,
    /// By how much it may exceed one.
    pub(super) margin: Margin,
    /// False if a commit only announces its length, without blocks or encryption. Its effects are discarded.
    pub(super) has_data: bool,
    buckets: BTreeMap<BucketId, BucketState>,
    /// The bucket rows that this command has written, which the view does not show.
    updated_buckets: BTreeMap<BucketId, BucketRow>,
    /// The new row keys of the buckets that this command has renamed.
    renamed_buckets: BTreeMap<BucketId, Bytes>,
    /// The lease holders that this command has read or updated.
    pub(super) holders: LeaseHolders,
    /// The per-user counters that this command has updated.
    pub(super) user_counts: UserCounts,
    /// Number of rows that this command has written to the snapshot change journal.
    pub(super) journal_entries: u32,
    /// The rows of [`snapshot::SCOPES`] that this command has updated, by row key.
    pub(super) scope_rows: BTreeMap<Vec<u8>, ScopeRow>,
    /// Number of events that this command has queued.
    pub(super) queued_events: u16,
    /// Whether this command's deletes are lifecycle expirations.
    pub(super) is_expiry: bool,
    /// The versions that this command has deleted for good from buckets with a role in site replication.
    pub(super) erased: Vec<Erased>,
    /// The records of periods that this command has added.
    pub(super) periods: Recorded,
    /// The time of this command in the history of versions, once it is needed.
    pub(super) history_ms: Option<u64>,
    /// The row keys of the revocations of tokens and users that this command has made.
    pub(super) revoked: BTreeSet<Vec<u8>>,
    /// The items whose entries in the expiry index this command updates.
    pub(super) expiry_updates: Updates,
    /// The buckets whose work this command may change.
    pub(super) ledgers: BTreeMap<BucketId, Ledger>,
    /// Buckets in which this command changed or removed an existing directory.
    pub(super) changed_directories: BTreeSet<BucketId>,
    /// Directories whose modification time this command changed while a snapshot shows their rows.
    pub(super) touched_directories: BTreeMap<(BucketId, DirectoryId), Arc<Directory>>,
    /// Directories whose rows this command moved to `past`.
    pub(super) preserved_directories: BTreeSet<(BucketId, DirectoryId)>,
    /// Removed buckets and directories, whose usage rows must be deleted.
    deleted_usage: BTreeSet<(BucketId, DirectoryId)>,
}

/// The properties of a bucket, from before the command, that determine which rows a change of a key writes.
#[derive(Default)]
struct BucketState {
    /// The sequence number of the latest snapshot, or 0 if the bucket has none.
    last_snapshot: u64,
    layout: Layout,
    is_versioned: bool,
    /// The name up to which keys are in the usage statistics, or `None` if all keys are.
    statistics_cursor: Option<Bytes>,
    has_expiry_index: bool,
    has_work: bool,
    has_default_encryption: bool,
    replication: u32,
    site: Option<SiteRole>,
    /// Whether each block has one owner. That is unknown for a deleted bucket.
    has_only_own_blocks: bool,
}

impl From<&BucketRow> for BucketState {
    fn from(row: &BucketRow) -> Self {
        let statistics_cursor = migrate::statistics_cursor(row).cloned();
        Self {
            last_snapshot: row.last_snapshot,
            layout: row.layout(),
            is_versioned: row.versioning() != Versioning::Off,
            statistics_cursor,
            has_expiry_index: row.lifecycle_revision != 0,
            has_work: row.has_work,
            has_default_encryption: row.has_default_encryption,
            replication: row.replication,
            site: row.site,
            has_only_own_blocks: !row.shares_blocks,
        }
    }
}

/// A usage row before and after the command.
struct UsageChange {
    before: UsageRow,
    after: UsageRow,
}

impl UsageChange {
    /// Stores or deletes the row of `node`, and updates its ranks.
    fn write(&self, batch: &mut Batch, bucket: BucketId, node: &Node, is_deleted: bool) {
        if is_deleted {
            batch.delete(usage::TABLE, node.key(bucket));
            statistics::update_ranks(batch, bucket, node, &self.before, &UsageRow::default());
        } else {
            batch.put(usage::TABLE, node.key(bucket), encode(&self.after));
            statistics::update_ranks(batch, bucket, node, &self.before, &self.after);
        }
    }
}

/// How to treat an implicit directory when its last entry is removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EmptyDirectoryPolicy {
    /// Remove the directory unless it has chosen settings, because S3 clients could not see it.
    Remove,
    /// Keep the directory and make it explicit, because filesystem clients could see it.
    Keep,
    /// `Keep` for this number of the outermost directories, and `Remove` for those below them.
    KeepOuter(usize),
}

/// LIMIT: maximum number of blocks that one background command frees, and maximum bytes of rows that it writes. The
/// command's last key may exceed both. They are far below the size at which a command is rejected, and below the number
/// of blocks that the SCM accepts in one call.
pub(super) const FREED_MAX: usize = 50_000;
const ROWS_BYTES_MAX: usize = 1 << 20;
/// The size of the change of a shared block's row, which is written only at the end.
const SHARED_ROW_BYTES: usize = 48;

impl<'a> Tx<'a> {
    pub fn new(settings: &'a Settings, view: &'a NamespaceView<'a>, stamp: Stamp, caller: Caller) -> Self {
        Self {
            settings,
            view,
            stamp,
            expiry_ms: stamp.now_ms,
            margin: Margin::of(&caller),
            caller,
            writer: Writer::default(),
            batch: Batch::new(),
            nested: Batch::new(),
            hints: Vec::new(),
            freed: Freed::new(stamp.now_ms.saturating_add(settings.read_token_ttl_ms)),
            owners: Owners::default(),
            freed_uploads: 0,
            freed_directories: 0,
            new_directories: 0,
            usage: BTreeMap::new(),
            prefix_usage: BTreeMap::new(),
            limits: BTreeMap::new(),
            enforces_quotas: true,
            has_data: true,
            buckets: BTreeMap::new(),
            updated_buckets: BTreeMap::new(),
            renamed_buckets: BTreeMap::new(),
            holders: LeaseHolders::new(),
            user_counts: UserCounts::new(),
            journal_entries: 0,
            scope_rows: BTreeMap::new(),
            queued_events: 0,
            is_expiry: false,
            shared_path: None,
            erased: Vec::new(),
            periods: Recorded::new(),
            history_ms: None,
            revoked: BTreeSet::new(),
            expiry_updates: Updates::new(),
            ledgers: BTreeMap::new(),
            changed_directories: BTreeSet::new(),
            touched_directories: BTreeMap::new(),
            preserved_directories: BTreeSet::new(),
            deleted_usage: BTreeSet::new(),
        }
    }

    /// Returns whether this command has reached its size limits and should leave remaining work to the next command.
    pub fn is_full(&self) -> bool {
        self.freed.span_count > FREED_MAX
            || self.batch.size() + self.owners.row_count() * SHARED_ROW_BYTES > ROWS_BYTES_MAX
    }

    /// Returns the row of a bucket, following links, and records the bucket's quotas and latest snapshot.
    ///
    /// # Errors
    /// `VolumeNotFound`, `BucketNotFound` or `LinkLoop` if the address does not resolve to a bucket, or
    /// `InvalidBucketState` if its role in site replication forbids the command.
    pub fn bucket(&mut self, address: &Address) -> Result<BucketRow, CoreError> {
        let (target, row) = link::follow(self.view, address)?;
        let volume = &target.as_ref().unwrap_or(address).volume;
        self.buckets.insert(BucketId(row.id), BucketState::from(&row));
        self.limits.entry(BucketId(row.id)).or_insert_with(|| BucketQuota::new(volume.as_str(), &row));
        row.site.map_or(Ok(()), |role| self.check_role(BucketId(row.id), role))?;
        Ok(row)
    }

    /// Writes a bucket's row. Finds the row key by bucket ID, because the caller may have reached the bucket by a link.
    pub fn put_bucket(&mut self, row: &BucketRow) -> Result<(), CoreError> {
        let id = BucketId(row.id);
        let name = match self.renamed_buckets.get(&id) {
            Some(name) => Some(name.clone()),
            None => self.view.get(bucket::NAMES, &bucket::name_key(id))?,
        };
        let name = name.ok_or_else(|| corrupt(bucket::NAMES, format_args!("no name for bucket {id}")))?;
        self.batch.put(bucket::TABLE, name, encode(row));
        self.updated_buckets.insert(id, row.clone());
        self.begin_history(row)
    }

    /// Moves a bucket's row to another name, under which the rest of the command writes it too.
    pub fn move_bucket(&mut self, row: &BucketRow, from: &Address, to: &Address) -> Result<(), CoreError> {
        let name = bucket::key(to.volume.as_str(), to.bucket.as_str());
        self.batch.delete(bucket::TABLE, bucket::key(from.volume.as_str(), from.bucket.as_str()));
        self.batch.put(bucket::NAMES, bucket::name_key(BucketId(row.id)).to_vec(), name.clone());
        self.renamed_buckets.insert(BucketId(row.id), name);
        self.put_bucket(row)
    }

    /// Returns a bucket's row, including this command's changes, or `None` if the bucket was deleted earlier.
    pub fn latest_bucket(&self, id: BucketId) -> Result<Option<BucketRow>, CoreError> {
        match self.updated_buckets.get(&id) {
            Some(row) => Ok(Some(row.clone())),
            None => Ok(bucket::by_id(self.view, id)?),
        }
    }

    fn bucket_state(&mut self, bucket: BucketId) -> Result<&BucketState, CoreError> {
        Ok(match self.buckets.entry(bucket) {
            MapEntry::Occupied(state) => state.into_mut(),
            MapEntry::Vacant(slot) => {
                slot.insert(bucket::by_id(self.view, bucket)?.as_ref().map(BucketState::from).unwrap_or_default())
            }
        })
    }

    /// Returns whether the usage statistics cover the key that is stored under `name`.
    pub fn is_in_statistics(&mut self, bucket: BucketId, name: &[u8]) -> Result<bool, CoreError> {
        Ok(self.bucket_state(bucket)?.statistics_cursor.as_deref().is_none_or(|cursor| name <= cursor))
    }

    /// Returns the sequence number of a bucket's latest snapshot, or 0 if the bucket has none.
    pub fn last_snapshot(&mut self, bucket: BucketId) -> Result<u64, CoreError> {
        Ok(self.bucket_state(bucket)?.last_snapshot)
    }

    /// Returns whether a bucket exists and has the FSO layout.
    pub fn has_directories(&mut self, bucket: BucketId) -> Result<bool, CoreError> {
        Ok(self.bucket_state(bucket)?.layout == Layout::FileSystemOptimized)
    }

    /// Returns whether a bucket exists and has ever had versioning.
    pub fn is_versioned(&mut self, bucket: BucketId) -> Result<bool, CoreError> {
        Ok(self.bucket_state(bucket)?.is_versioned)
    }

    /// Returns whether a bucket exists and has an expiry index.
    pub fn has_expiry_index(&mut self, bucket: BucketId) -> Result<bool, CoreError> {
        Ok(self.bucket_state(bucket)?.has_expiry_index)
    }

    /// Returns whether a bucket exists and has rows or counters in the work table.
    pub fn has_work(&mut self, bucket: BucketId) -> Result<bool, CoreError> {
        Ok(self.bucket_state(bucket)?.has_work)
    }

    /// Returns whether a bucket's row records a default encryption.
    pub fn has_default_encryption(&mut self, bucket: BucketId) -> Result<bool, CoreError> {
        Ok(self.bucket_state(bucket)?.has_default_encryption)
    }

    /// Returns whether a restore may have shared a block in a bucket.
    pub fn shares_blocks(&mut self, bucket: BucketId) -> Result<bool, CoreError> {
        Ok(!self.bucket_state(bucket)?.has_only_own_blocks)
    }

    /// Returns a bucket's role in site replication, if it has one.
    pub fn site_role(&mut self, bucket: BucketId) -> Result<Option<SiteRole>, CoreError> {
        Ok(self.bucket_state(bucket)?.site)
    }

    /// Returns the stored number of a bucket's replication.
    pub fn bucket_replication(&mut self, bucket: BucketId) -> Result<u32, CoreError> {
        Ok(self.bucket_state(bucket)?.replication)
    }

    /// Returns the usage counters of a bucket or one of its directories for updating.
    pub fn usage(&mut self, bucket: BucketId, directory: DirectoryId) -> Result<&mut UsageRow, CoreError> {
        Ok(match self.usage.entry((bucket, directory)) {
            MapEntry::Occupied(row) => &mut row.into_mut().after,
            MapEntry::Vacant(slot) => {
                let before = usage::get(self.view, bucket, directory)?;
                &mut slot.insert(UsageChange { before, after: before }).after
            }
        })
    }

    /// Like [`Self::usage`], but the command does not write the row.
    pub fn read_usage(&self, bucket: BucketId, directory: DirectoryId) -> Result<UsageRow, CoreError> {
        match self.usage.get(&(bucket, directory)) {
            Some(row) => Ok(row.after),
            None => Ok(usage::get(self.view, bucket, directory)?),
        }
    }

    /// Changes a directory's charge for data that a snapshot holds. Its quota can reject that only if `is_limited`.
    pub fn add_snapshot_bytes(
        &mut self,
        bucket: BucketId,
        directory: DirectoryId,
        bytes: i64,
        is_limited: bool,
    ) -> Result<(), CoreError> {
        let add = |row: &mut UsageRow| row.snapshot_bytes = row.snapshot_bytes.saturating_add_signed(bytes);
        add(self.usage(bucket, directory)?);
        if !is_limited {
            self.usage.entry((bucket, directory)).and_modify(|change| add(&mut change.before));
        }
        Ok(())
    }

    /// Returns the usage counters of a key prefix for updating.
    pub fn prefix_usage(&mut self, bucket: BucketId, prefix: Bytes) -> Result<&mut UsageRow, CoreError> {
        Ok(match self.prefix_usage.entry((bucket, prefix)) {
            MapEntry::Occupied(row) => &mut row.into_mut().after,
            MapEntry::Vacant(slot) => {
                let before = Node::Prefix(slot.key().1.clone()).get(self.view, bucket)?;
                &mut slot.insert(UsageChange { before, after: before }).after
            }
        })
    }

    /// Returns the number of usage rows that this command has read for updating.
    pub fn usage_row_count(&self) -> usize {
        self.usage.len() + self.prefix_usage.len()
    }

    /// Applies `change` to the usage counters of a bucket and of an entry's ancestor directories.
    pub fn update_usage(
        &mut self,
        bucket: BucketId,
        ancestors: &[Arc<Directory>],
        change: impl Fn(&mut UsageRow),
    ) -> Result<(), CoreError> {
        self.update_directories(bucket, ancestors.iter().map(|directory| directory.id), change)
    }

    /// Like [`Self::update_usage`], for the IDs of the ancestors, outermost first.
    pub fn update_directories(
        &mut self,
        bucket: BucketId,
        ancestors: impl Iterator<Item = DirectoryId>,
        change: impl Fn(&mut UsageRow),
    ) -> Result<(), CoreError> {
        change(self.usage(bucket, DirectoryId::ROOT)?);
        let mut parent = DirectoryId::ROOT;
        for directory in ancestors {
            change(self.usage_under(bucket, parent, directory)?);
            parent = directory;
        }
        Ok(())
    }

    /// Returns the usage counters of a directory for updating, and ranks it among the children of `parent`.
    pub fn usage_under(
        &mut self,
        bucket: BucketId,
        parent: DirectoryId,
        directory: DirectoryId,
    ) -> Result<&mut UsageRow, CoreError> {
        let row = self.usage(bucket, directory)?;
        row.parent = Some(parent.get());
        Ok(row)
    }

    /// Deletes the usage row of a removed bucket or directory when the command finishes.
    pub fn delete_usage(&mut self, bucket: BucketId, directory: DirectoryId) {
        self.deleted_usage.insert((bucket, directory));
    }

    /// Allocates the ID of a new directory.
    pub fn next_directory_id(&mut self) -> DirectoryId {
        let id = DirectoryId(self.stamp.sequence << 16 | u64::from(self.new_directories));
        self.new_directories += 1; // Bounded by the number of components in a path.
        id
    }

    /// Queues all parts of an upload for deletion by a background task.
    pub fn free_upload(&mut self, bucket: BucketId, upload: Bytes, replication: Replication) {
        let row = DeletedPartsRow {
            not_before_ms: self.freed.not_before_ms,
            bucket: bucket.get(),
            upload,
            replication: key::replication_number(replication),
            ..Default::default()
        };
        self.batch.put(
            deleted::PARTS,
            deleted::parts_key(self.stamp.sequence, self.freed_uploads).to_vec(),
            encode(&row),
        );
        self.freed_uploads += 1; // Cannot overflow: a command has at most 1,000 keys, each with at most one upload.
        self.hints.push(Hint::DeletedParts);
    }

    /// Queues the contents of an unreachable directory for deletion by a background task.
    pub fn free_directory(&mut self, bucket: BucketId, directory: DirectoryId) {
        self.free_directory_at(bucket, directory, self.freed.not_before_ms, self.stamp.sequence);
    }

    /// Like [`Self::free_directory`], but frees no blocks before `not_before_ms`, and records `removed` as the sequence
    /// number of the command that deleted the directory.
    pub fn free_directory_at(&mut self, bucket: BucketId, directory: DirectoryId, not_before_ms: u64, removed: u64) {
        let bucket = bucket.get();
        let directory = directory.get();
        let row = DeletedDirectoryRow { not_before_ms, bucket, directory, removed, ..Default::default() };
        let key = deleted::parts_key(self.stamp.sequence, self.freed_directories);
        self.batch.put(deleted::DIRECTORIES, key.to_vec(), encode(&row));
        self.freed_directories += 1; // Cannot overflow: a command frees at most 1,000 entries.
        self.hints.push(Hint::DeletedDirectories);
    }

    /// Frees the blocks, inline value or parts that `row` references. Blocks are freed no earlier than `not_before_ms`,
    /// if that is later than the default time. The caller must update or delete the row itself.
    pub fn free_content(&mut self, bucket: BucketId, row: &KeyRow, not_before_ms: u64) -> Result<(), CoreError> {
        self.delay_frees(not_before_ms);
        self.free_slices(bucket, &row.content.slices, row)?;
        if row.is_inline() {
            self.batch.delete(value::TABLE, value::key(bucket, row.identity.generation).to_vec());
        }
        if !row.content.upload.is_empty() {
            self.free_upload(bucket, row.content.upload.clone(), row.replication());
        }
        Ok(())
    }

    /// Writes an entry at a vacant location and adds it to the usage counters.
    pub fn put_entry(&mut self, bucket: BucketId, location: &EntryLocation, row: &KeyRow) -> Result<(), CoreError> {
        self.put_row(bucket, &location.name, row)?;
        self.count_entry(bucket, location, row, Sign::Add)
    }

    /// Writes a new file or directory at a vacant location, and updates the parent's time and the inode index.
    pub fn create_entry(&mut self, bucket: BucketId, location: &EntryLocation, row: &KeyRow) -> Result<(), CoreError> {
        self.put_entry(bucket, location, row)?;
        self.index_entry(bucket, &location.name, row)?;
        self.touch(bucket, location.ancestors.last())
    }

    /// Deletes the row of a file or directory, and updates the parent's time and the inode index. The caller must
    /// retire the entry.
    pub fn delete_entry(&mut self, bucket: BucketId, location: &EntryLocation, row: &KeyRow) -> Result<(), CoreError> {
        self.delete_row(bucket, &location.name, row)?;
        self.unindex_entry(bucket, row)?;
        self.touch(bucket, location.ancestors.last())
    }

    /// Retires an entry's content and subtracts it from the usage counters. The caller must overwrite or delete the
    /// row.
    pub fn retire_entry(&mut self, bucket: BucketId, location: &EntryLocation, row: &KeyRow) -> Result<(), CoreError> {
        self.retire(bucket, &location.name, row, Removal::default())?;
        self.count_entry(bucket, location, row, Sign::Subtract)
    }

    /// Removes a key, or a directory whose contents are no longer counted in the usage of its ancestors.
    ///
    /// # Errors
    /// `ContainsSnapshot` if the directory contains snapshots. In that case the transaction is unchanged.
    pub fn remove_entry(&mut self, bucket: BucketId, entry: &Entry) -> Result<(), CoreError> {
        if let Some(directory) = entry.row.directory_id() {
            self.require_no_snapshots(bucket, &entry.row)?;
            self.clear_snapshottable(bucket, directory)?;
            self.delete_usage(bucket, directory);
        }
        self.delete_entry(bucket, &entry.location, &entry.row)?;
        self.retire_entry(bucket, &entry.location, &entry.row)
    }

    /// Makes an implicit directory explicit. Does nothing if the directory is already explicit.
    pub fn make_explicit(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), CoreError> {
        if !row.identity.implicit {
            return Ok(());
        }
        let mut row = self.supersede(bucket, name, row)?;
        row.identity.implicit = false;
        self.put_row(bucket, name, &row)
    }

    /// Applies `policy` to the implicit ancestors of a removed entry that are now empty, innermost first.
    pub fn handle_empty_ancestors(
        &mut self,
        bucket: BucketId,
        ancestors: &[Arc<Directory>],
        policy: EmptyDirectoryPolicy,
    ) -> Result<(), CoreError> {
        if self.writer == Writer::Mirror {
            return Ok(());
        }
        for (depth, directory) in ancestors.iter().enumerate().rev() {
            let is_removed = self.deleted_usage.contains(&(bucket, directory.id));
            if is_removed || !directory.row.identity.implicit || !self.usage(bucket, directory.id)?.is_empty() {
                return Ok(());
            }
            if policy == EmptyDirectoryPolicy::Keep
                || matches!(policy, EmptyDirectoryPolicy::KeepOuter(count) if depth < count)
                || self.has_chosen_settings(bucket, &ancestors[..depth], &directory.row)?
            {
                return self.make_explicit(bucket, &directory.name, &directory.row);
            }
            let location = EntryLocation { name: directory.name.clone(), ancestors: ancestors[..depth].to_vec() };
            self.remove_entry(bucket, &Entry { location, row: directory.row.clone() })?;
        }
        Ok(())
    }

    /// Adds the effects of a nested transaction. They stay out of `batch`, because [`Self::finish`] would otherwise
    /// derive rows from them again, and overwrite the nested changes of a bucket's row.
    pub fn add_nested(&mut self, effects: Effects<Hint>) {
        self.nested.extend(effects.rows);
        self.hints.extend(effects.hints);
    }

    /// Writes the accumulated rows, checks quotas and returns the command's effects.
    pub fn finish(mut self, reply: Op) -> Result<Effects<Hint>, CoreError> {
        self.preserve_touched_directories()?;
        self.update_sites()?;
        self.update_work()?;
        self.update_expiry_index()?;
        self.finish_periods()?;
        self.write_freed()?;
        std::mem::take(&mut self.owners).write(self.view, &mut self.batch)?;
        self.record_changed_directories()?;
        self.update_volume_usage()?;
        for (id, row) in &self.usage {
            if self.enforces_quotas {
                quota::check_directory(self.view, *id, &row.before, &row.after, self.margin)?;
            }
            row.write(&mut self.batch, id.0, &Node::Directory(id.1), self.deleted_usage.contains(id));
        }
        for ((bucket, prefix), row) in self.prefix_usage.iter().filter(|(_, row)| row.before != row.after) {
            row.write(&mut self.batch, *bucket, &Node::Prefix(prefix.clone()), row.after.keys == 0);
        }
        for (key, row) in std::mem::take(&mut self.scope_rows) {
            self.batch.put(snapshot::SCOPES, key, encode(&row));
        }
        for (name, row) in &self.holders {
            match row.files {
                0 => self.batch.delete(open::HOLDERS, name.clone().into_bytes()),
                _ => self.batch.put(open::HOLDERS, name.clone().into_bytes(), encode(row)),
            }
        }
        for ((counter, user), count) in &self.user_counts {
            meta::put_for_user(&mut self.batch, *counter, user, *count);
        }
        self.finish_eras()?;
        migrate::mark_new_cluster(&mut self);
        let reply = OmResponse { op: Some(reply) }.to_bytes();
        if !self.nested.is_empty() {
            self.nested.extend(self.batch);
            self.batch = self.nested;
        }
        Ok(Effects { rows: self.batch, reply: Ok(reply), hints: self.hints })
    }
}

impl Tx<'_> {
    /// Invalidates the cached directories of each bucket in which an existing directory changed.
    fn record_changed_directories(&mut self) -> Result<(), CoreError> {
        for id in std::mem::take(&mut self.changed_directories) {
            if let Some(row) = self.latest_bucket(id)? {
                self.put_bucket(&BucketRow { directories_changed: self.stamp.sequence, ..row })?;
            }
        }
        Ok(())
    }

    /// Checks the new usage of each bucket against the bucket and volume quotas, and updates the volume's usage.
    fn update_volume_usage(&mut self) -> Result<(), CoreError> {
        let buckets = self.usage.iter().filter(|((_, directory), _)| *directory == DirectoryId::ROOT);
        for ((bucket, _), UsageChange { before, after }) in buckets {
            let after =
                if self.deleted_usage.contains(&(*bucket, DirectoryId::ROOT)) { &UsageRow::default() } else { after };
            let volume_usage = match self.limits.get(bucket).filter(|_| self.enforces_quotas) {
                Some(limits) => {
                    limits.check(self.view, before, after, self.margin)?.map(|(volume, row)| (volume.to_owned(), row))
                }
                // A quota must not block background work, so only update the counter.
                None => match BucketQuota::load(self.view, *bucket)? {
                    Some(limits) => limits
                        .updated_volume_usage(self.view, before, after)?
                        .map(|row| (limits.volume().to_owned(), row)),
                    None => None,
                },
            };
            if let Some((volume, row)) = volume_usage {
                self.batch.put(volume::USAGE, volume::key(&volume), encode(&row));
            }
        }
        Ok(())
    }
}

/// Returns the row of the bucket at `address`, following links.
pub(crate) fn find_bucket(view: &dyn Read, address: &Address) -> Result<BucketRow, CoreError> {
    Ok(link::follow(view, address)?.1)
}

/// Returns the row of the bucket or link at `address`, without following links.
///
/// # Errors
/// `VolumeNotFound` or `BucketNotFound`, depending on which name does not exist.
pub(crate) fn find_bucket_or_link(view: &dyn Read, address: &Address) -> Result<BucketRow, CoreError> {
    match bucket::get(view, address.volume.as_str(), address.bucket.as_str())? {
        Some(row) => Ok(row),
        None if crate::tables::volume::get(view, address.volume.as_str())?.is_none() => {
            Err(volume_not_found(address.volume.as_str()).into())
        }
        None => Err(Error::new(ErrorCode::BucketNotFound, format!("bucket `{address}` does not exist")).into()),
    }
}

/// Returns the address of the bucket with this ID, or `None` if it was deleted.
pub(crate) fn bucket_address(view: &dyn Read, id: BucketId) -> Result<Option<Address>, CoreError> {
    let Some(name) = view.get(bucket::NAMES, &bucket::name_key(id))? else { return Ok(None) };
    let (volume, name) = bucket::split(&name)?;
    Ok(Some(Address { volume: VolumeName::new(volume)?, bucket: BucketName::new(name)? }))
}

/// Returns the error for a volume that does not exist.
pub(crate) fn volume_not_found(name: &str) -> Error {
    Error::new(ErrorCode::VolumeNotFound, format!("volume `{name}` does not exist"))
}

/// Returns the response of a command that succeeded without a result.
pub(crate) fn empty_response() -> Op {
    Op::Empty(ozone_proto::om::v1::Empty {})
}
