//! The transaction in which one command executes.
//!
//! Rows that a command can update more than once, such as usage counters and the delete queue, are accumulated in the
//! transaction and written once at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::{Error, ErrorCode};
use ozone_consensus::executor::{Effects, Stamp};
use ozone_kvstore::{Batch, Read};
use ozone_proto::om::v1::{OmResponse, om_response::Op};
use prost::Message;

use super::buckets::link;
use super::buckets::quota::{self, Limits};
use super::command::{Address, Caller};
use super::directories::path::{Directory, Entry, Place};
use super::files::file::Holders;
use super::snapshots::history::Leaving;
use super::{Hint, NamespaceView, Settings, Stop};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::deleted::{self, BlockSpan, DeletedDirectoryRow, DeletedPartsRow, DeletedRow};
use crate::tables::key::{self, KeyRow, Slice};
use crate::tables::open;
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
    pub by: Caller,
    pub batch: Batch,
    pub hints: Vec<Hint>,
    freed: Vec<BlockSpan>,
    freed_not_before_ms: u64,
    freed_uploads: u16,
    freed_directories: u16,
    new_directories: u16,
    usage: BTreeMap<(BucketId, DirectoryId), Counted>,
    limits: BTreeMap<BucketId, Limits>,
    /// Whether the command is rejected if it exceeds a quota.
    pub(super) is_judged: bool,
    /// The sequence number of each bucket's latest snapshot, or 0 if the bucket has none.
    snapshots: BTreeMap<BucketId, u64>,
    /// The lease holders that this command has read or updated.
    pub(super) holders: Holders,
    /// Number of rows that this command has written to the snapshot change journal.
    pub(super) changes: u32,
    /// Number of events that this command has queued.
    pub(super) events: u16,
    /// Whether this command's deletes are lifecycle expirations.
    pub(super) is_expiry: bool,
    /// Buckets in which this command changed or removed an existing directory.
    pub(super) changed_directories: BTreeSet<BucketId>,
    /// Removed buckets and directories, whose usage rows must be deleted.
    gone: BTreeSet<(BucketId, DirectoryId)>,
}

/// A usage row before and after the command.
struct Counted {
    before: UsageRow,
    now: UsageRow,
}

/// How to treat an implicit directory when its last entry is removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Emptied {
    /// Remove the directory, because it was never visible to S3 clients.
    Goes,
    /// Keep the directory and make it explicit, because filesystem clients could see it.
    Stays,
}

/// LIMIT: maximum number of blocks that one background command frees, and maximum bytes of rows that it writes. The
/// command's last key may exceed both. They are far below the size at which a command is rejected, and below the number
/// of blocks that the SCM accepts in one call.
pub(super) const FREED_MAX: usize = 50_000;
const ROWS_BYTES_MAX: usize = 1 << 20;

impl<'a> Tx<'a> {
    pub fn new(settings: &'a Settings, view: &'a NamespaceView<'a>, stamp: Stamp, by: Caller) -> Self {
        Self {
            settings,
            view,
            stamp,
            expiry_ms: stamp.now_ms,
            by,
            batch: Batch::new(),
            hints: Vec::new(),
            freed: Vec::new(),
            freed_not_before_ms: stamp.now_ms.saturating_add(settings.read_token_life_ms),
            freed_uploads: 0,
            freed_directories: 0,
            new_directories: 0,
            usage: BTreeMap::new(),
            limits: BTreeMap::new(),
            is_judged: true,
            snapshots: BTreeMap::new(),
            holders: Holders::new(),
            changes: 0,
            events: 0,
            is_expiry: false,
            changed_directories: BTreeSet::new(),
            gone: BTreeSet::new(),
        }
    }

    /// Returns whether this command has reached its size limits and should leave remaining work to the next command.
    pub fn is_full(&self) -> bool {
        self.freed.len() > FREED_MAX || self.batch.size() > ROWS_BYTES_MAX
    }

    /// Returns the row of a bucket, following links, and records the bucket's quotas and latest snapshot.
    ///
    /// # Errors
    /// `VolumeNotFound`, `BucketNotFound` or `LinkLoop` if the address does not resolve to a bucket.
    pub fn bucket(&mut self, address: &Address) -> Result<BucketRow, Stop> {
        let (real, row) = link::follow(self.view, address)?;
        let volume = &real.as_ref().unwrap_or(address).volume;
        self.snapshots.insert(BucketId(row.id), row.last_snapshot);
        self.limits.entry(BucketId(row.id)).or_insert_with(|| Limits::of(volume.as_str(), &row));
        Ok(row)
    }

    /// Writes a bucket's row. Finds the row key by bucket ID, because the caller may have reached the bucket by a link.
    pub fn put_bucket(&mut self, row: &BucketRow) -> Result<(), Stop> {
        let name = self.view.get(bucket::NAMES, &bucket::name_key(BucketId(row.id)))?;
        let name = name.ok_or_else(|| corrupt(bucket::NAMES, format_args!("no name for bucket {}", row.id)))?;
        self.batch.put(bucket::TABLE, name, encode(row));
        Ok(())
    }

    /// Returns the sequence number of a bucket's latest snapshot, or 0 if the bucket has none.
    pub fn last_snapshot(&mut self, bucket: BucketId) -> Result<u64, Stop> {
        if let Some(moment) = self.snapshots.get(&bucket) {
            return Ok(*moment);
        }
        let moment = bucket::by_id(self.view, bucket)?.map_or(0, |row| row.last_snapshot);
        self.snapshots.insert(bucket, moment);
        Ok(moment)
    }

    /// Returns the usage counters of a bucket or one of its directories for updating.
    pub fn usage(&mut self, bucket: BucketId, directory: DirectoryId) -> Result<&mut UsageRow, Stop> {
        Ok(match self.usage.entry((bucket, directory)) {
            std::collections::btree_map::Entry::Occupied(row) => &mut row.into_mut().now,
            std::collections::btree_map::Entry::Vacant(place) => {
                let before = usage::get(self.view, bucket, directory)?;
                &mut place.insert(Counted { before, now: before }).now
            }
        })
    }

    /// Applies `change` to the usage counters of a bucket and of an entry's ancestor directories.
    pub fn count(
        &mut self,
        bucket: BucketId,
        above: &[Arc<Directory>],
        change: impl Fn(&mut UsageRow),
    ) -> Result<(), Stop> {
        change(self.usage(bucket, DirectoryId::ROOT)?);
        above.iter().try_for_each(|directory| {
            change(self.usage(bucket, directory.id)?);
            Ok(())
        })
    }

    /// Deletes the usage row of a removed bucket or directory when the command finishes.
    pub fn forget_usage(&mut self, bucket: BucketId, directory: DirectoryId) {
        self.gone.insert((bucket, directory));
    }

    /// Allocates the ID of a new directory.
    pub fn directory_id(&mut self) -> DirectoryId {
        let id = DirectoryId(self.stamp.sequence << 16 | u64::from(self.new_directories));
        self.new_directories += 1; // Bounded by the number of components in a path.
        id
    }

    /// Queues blocks for deletion.
    pub fn free(&mut self, spans: impl IntoIterator<Item = BlockSpan>) {
        self.freed.extend(spans);
    }

    /// Queues blocks for deletion no earlier than `not_before_ms`, if that is later than the default time.
    pub fn free_not_before(&mut self, spans: impl IntoIterator<Item = BlockSpan>, not_before_ms: u64) {
        self.freed_not_before_ms = self.freed_not_before_ms.max(not_before_ms);
        self.free(spans);
    }

    /// Queues the blocks of `slices` for deletion.
    pub fn free_slices(&mut self, slices: &[Slice]) {
        self.free(slices.iter().map(|slice| BlockSpan { first: slice.block, more: 0 }));
    }

    /// Queues all parts of an upload for deletion by a background task.
    pub fn free_upload(&mut self, bucket: BucketId, upload: Bytes) {
        let row = DeletedPartsRow {
            not_before_ms: self.freed_not_before_ms,
            bucket: bucket.get(),
            upload,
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
        self.free_directory_as(bucket, directory, self.freed_not_before_ms, self.stamp.sequence);
    }

    /// Like [`Self::free_directory`], but frees no blocks before `not_before_ms`, and records `removed` as the sequence
    /// number of the command that deleted the directory.
    pub fn free_directory_as(&mut self, bucket: BucketId, directory: DirectoryId, not_before_ms: u64, removed: u64) {
        let (bucket, directory) = (bucket.get(), directory.get());
        let row = DeletedDirectoryRow { not_before_ms, bucket, directory, removed, ..Default::default() };
        let key = deleted::parts_key(self.stamp.sequence, self.freed_directories);
        self.batch.put(deleted::DIRECTORIES, key.to_vec(), encode(&row));
        self.freed_directories += 1; // Cannot overflow: a command frees at most 1,000 entries.
        self.hints.push(Hint::DeletedDirectories);
    }

    /// Frees the blocks, inline value or parts that `row` references. Blocks are freed no earlier than `not_before_ms`,
    /// if that is later than the default time. The caller must update or delete the row itself.
    pub fn free_content(&mut self, bucket: BucketId, row: &KeyRow, not_before_ms: u64) {
        self.free_not_before(row.slices.iter().map(|slice| BlockSpan { first: slice.block, more: 0 }), not_before_ms);
        if row.inline_copies != 0 {
            self.batch.delete(value::TABLE, value::key(bucket, row.generation).to_vec());
        }
        if !row.upload.is_empty() {
            self.free_upload(bucket, row.upload.clone());
        }
    }

    /// Writes an entry at a vacant location and adds it to the usage counters.
    pub fn put_entry(&mut self, bucket: BucketId, place: &Place, row: &KeyRow) -> Result<(), Stop> {
        self.put_row(bucket, &place.name, row)?;
        let more = UsageRow::of(row);
        self.count(bucket, &place.above, |usage| usage.add(&more))
    }

    /// Retires an entry's content and subtracts it from the usage counters. The caller must overwrite or delete the
    /// row.
    pub fn replace_entry(&mut self, bucket: BucketId, place: &Place, row: &KeyRow) -> Result<(), Stop> {
        self.retire(bucket, &place.name, row, Leaving::default())?;
        let less = UsageRow::of(row);
        self.count(bucket, &place.above, |usage| usage.subtract(&less))
    }

    /// Removes a key, or a directory whose contents are no longer counted in the usage of its ancestors.
    ///
    /// # Errors
    /// `ContainsSnapshot` if the directory contains snapshots. In that case the transaction is unchanged.
    pub fn remove_entry(&mut self, bucket: BucketId, entry: &Entry) -> Result<(), Stop> {
        if entry.row.directory != 0 {
            self.require_no_snapshots(bucket, &entry.row)?;
            self.forget_snapshottable(bucket, DirectoryId(entry.row.directory))?;
            self.forget_usage(bucket, DirectoryId(entry.row.directory));
        }
        self.batch.delete(key::TABLE, key::key(bucket, &entry.place.name));
        self.replace_entry(bucket, &entry.place, &entry.row)
    }

    /// Makes an implicit directory explicit. Does nothing if the directory is already explicit.
    pub fn make_explicit(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), Stop> {
        if !row.implicit {
            return Ok(());
        }
        let row = KeyRow { implicit: false, ..self.supersede(bucket, name, row)? };
        self.put_row(bucket, name, &row)
    }

    /// Applies `policy` to the implicit ancestors of a removed entry that are now empty, innermost first.
    pub fn settle(&mut self, bucket: BucketId, above: &[Arc<Directory>], emptied: Emptied) -> Result<(), Stop> {
        for (at, directory) in above.iter().enumerate().rev() {
            let known_gone = self.gone.contains(&(bucket, directory.id));
            if known_gone || !directory.row.implicit || !self.usage(bucket, directory.id)?.is_empty() {
                return Ok(());
            }
            if emptied == Emptied::Stays || self.usage(bucket, directory.id)?.snapshots != 0 {
                return self.make_explicit(bucket, &directory.name, &directory.row);
            }
            let place = Place { name: directory.name.clone(), above: above[..at].to_vec() };
            self.remove_entry(bucket, &Entry { place, row: directory.row.clone() })?;
        }
        Ok(())
    }

    /// Writes the accumulated rows, checks quotas and returns the command's effects.
    pub fn finish(mut self, reply: Op) -> Result<Effects<Hint>, Stop> {
        if !self.freed.is_empty() {
            deleted::merge(&mut self.freed);
            let row = DeletedRow { not_before_ms: self.freed_not_before_ms, ranges: std::mem::take(&mut self.freed) };
            self.batch.put(deleted::TABLE, deleted::key(self.stamp.sequence).to_vec(), encode(&row));
            self.hints.push(Hint::Deleted);
        }
        for bucket in std::mem::take(&mut self.changed_directories) {
            if let Some(row) = bucket::by_id(self.view, bucket)? {
                self.put_bucket(&BucketRow { directories_changed: self.stamp.sequence, ..row })?;
            }
        }
        self.follow_volumes()?;
        for (of, row) in &self.usage {
            if self.is_judged {
                quota::check_directory(self.view, *of, &row.before, &row.now)?;
            }
            let key = usage::key(of.0, of.1);
            match self.gone.contains(of) {
                true => self.batch.delete(usage::TABLE, key),
                false => self.batch.put(usage::TABLE, key, encode(&row.now)),
            }
        }
        for (name, row) in &self.holders {
            match row.files {
                0 => self.batch.delete(open::HOLDERS, name.clone().into_bytes()),
                _ => self.batch.put(open::HOLDERS, name.clone().into_bytes(), encode(row)),
            }
        }
        let reply = OmResponse { op: Some(reply) }.encode_to_vec();
        Ok(Effects { rows: self.batch, reply: Ok(reply.into()), hints: self.hints })
    }
}

impl Tx<'_> {
    /// Checks the new usage of each bucket against the bucket and volume quotas, and updates the volume's usage.
    fn follow_volumes(&mut self) -> Result<(), Stop> {
        let buckets = self.usage.iter().filter(|((_, directory), _)| *directory == DirectoryId::ROOT);
        for ((bucket, _), Counted { before, now }) in buckets {
            let now = if self.gone.contains(&(*bucket, DirectoryId::ROOT)) { &UsageRow::default() } else { now };
            let counted = match self.limits.get(bucket).filter(|_| self.is_judged) {
                Some(limits) => limits.check(self.view, before, now)?.map(|(volume, row)| (volume.to_owned(), row)),
                // A quota must not block background work, so only update the counter.
                None => match Limits::of_bucket(self.view, *bucket)? {
                    Some(limits) => limits.follow(self.view, before, now)?.map(|row| (limits.volume().to_owned(), row)),
                    None => None,
                },
            };
            if let Some((volume, row)) = counted {
                self.batch.put(volume::USAGE, volume::key(&volume), encode(&row));
            }
        }
        Ok(())
    }
}

/// Returns the row of the bucket at `address`, following links.
pub(crate) fn find_bucket(view: &dyn Read, address: &Address) -> Result<BucketRow, Stop> {
    Ok(link::follow(view, address)?.1)
}

/// Returns the row of the bucket or link at `address`, without following links.
///
/// # Errors
/// `VolumeNotFound` or `BucketNotFound`, depending on which name does not exist.
pub(crate) fn find_own_bucket(view: &dyn Read, address: &Address) -> Result<BucketRow, Stop> {
    match bucket::get(view, address.volume.as_str(), address.bucket.as_str())? {
        Some(row) => Ok(row),
        None if crate::tables::volume::get(view, address.volume.as_str())?.is_none() => {
            Err(no_volume(address.volume.as_str()).into())
        }
        None => Err(Error::new(ErrorCode::BucketNotFound, format!("bucket `{address}` does not exist")).into()),
    }
}

/// Returns the error for a volume that does not exist.
pub(crate) fn no_volume(name: &str) -> Error {
    Error::new(ErrorCode::VolumeNotFound, format!("volume `{name}` does not exist"))
}

/// Returns the response of a command that succeeded without a result.
pub(crate) fn empty() -> Op {
    Op::Empty(ozone_proto::om::v1::Empty {})
}
