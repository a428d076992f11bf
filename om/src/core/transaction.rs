//! One command at work: the view it reads, the rows it will change, what it frees.
//!
//! Rows that a command touches more than once (usage, the queues) are gathered here and put once at the end.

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

/// See the module.
pub(crate) struct Tx<'a> {
    pub settings: &'a Settings,
    pub view: &'a NamespaceView<'a>,
    pub stamp: Stamp,
    /// The time by which data expires and locks end. It is before the stamp while the clocks are not confirmed.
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
    /// Whether quotas are.
    pub(super) is_judged: bool,
    /// Moments of buckets' latest snapshots; 0 = none.
    snapshots: BTreeMap<BucketId, u64>,
    /// Writers of open files.
    pub(super) holders: Holders,
    /// Entries of the journal written.
    pub(super) changes: u32,
    /// Events taken down.
    pub(super) events: u16,
    /// What it deletes expired.
    pub(super) is_expiry: bool,
    /// Buckets in which a directory that was there is not as it was.
    pub(super) changed_directories: BTreeSet<BucketId>,
    /// Directories that are no more: their usage goes too.
    gone: BTreeSet<(BucketId, DirectoryId)>,
}

/// Usage as it was, and as the command leaves it.
struct Counted {
    before: UsageRow,
    now: UsageRow,
}

/// What becomes of an implicit directory that holds nothing any more.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Emptied {
    /// To S3 it never was there.
    Goes,
    /// To a filesystem it was.
    Stays,
}

/// LIMIT: blocks that work of the background frees in one command, and bytes of rows that it writes, but for those of the last key: far from where a command is refused, and
/// from what the SCM takes at once.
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

    /// Whether the rest had better be another command's.
    pub fn is_full(&self) -> bool {
        self.freed.len() > FREED_MAX || self.batch.size() > ROWS_BYTES_MAX
    }

    /// The row of a bucket, or the refusal that says which of its names is not there.
    pub fn bucket(&mut self, address: &Address) -> Result<BucketRow, Stop> {
        let (real, row) = link::follow(self.view, address)?;
        let volume = &real.as_ref().unwrap_or(address).volume;
        self.snapshots.insert(BucketId(row.id), row.last_snapshot);
        self.limits.entry(BucketId(row.id)).or_insert_with(|| Limits::of(volume.as_str(), &row));
        Ok(row)
    }

    /// Puts a bucket's row, by whatever name it was found.
    pub fn put_bucket(&mut self, row: &BucketRow) -> Result<(), Stop> {
        let name = self.view.get(bucket::NAMES, &bucket::name_key(BucketId(row.id)))?;
        let name = name.ok_or_else(|| corrupt(bucket::NAMES, format_args!("no bucket of id {}", row.id)))?;
        self.batch.put(bucket::TABLE, name, encode(row));
        Ok(())
    }

    /// Moment of a bucket's latest snapshot; 0 = none.
    pub fn last_snapshot(&mut self, bucket: BucketId) -> Result<u64, Stop> {
        if let Some(moment) = self.snapshots.get(&bucket) {
            return Ok(*moment);
        }
        let moment = bucket::by_id(self.view, bucket)?.map_or(0, |row| row.last_snapshot);
        self.snapshots.insert(bucket, moment);
        Ok(moment)
    }

    /// Usage of a bucket, or of a directory in it, to be changed.
    pub fn usage(&mut self, bucket: BucketId, directory: DirectoryId) -> Result<&mut UsageRow, Stop> {
        Ok(match self.usage.entry((bucket, directory)) {
            std::collections::btree_map::Entry::Occupied(row) => &mut row.into_mut().now,
            std::collections::btree_map::Entry::Vacant(place) => {
                let before = usage::get(self.view, bucket, directory)?;
                &mut place.insert(Counted { before, now: before }).now
            }
        })
    }

    /// Changes what a bucket and the directories above an entry count.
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

    /// Its counters go: it is no more.
    pub fn forget_usage(&mut self, bucket: BucketId, directory: DirectoryId) {
        self.gone.insert((bucket, directory));
    }

    /// An id for a directory to be made.
    pub fn directory_id(&mut self) -> DirectoryId {
        let id = DirectoryId(self.stamp.sequence << 16 | u64::from(self.new_directories));
        self.new_directories += 1; // at most as many as a path has parts
        id
    }

    /// Frees blocks.
    pub fn free(&mut self, spans: impl IntoIterator<Item = BlockSpan>) {
        self.freed.extend(spans);
    }

    /// Frees blocks no earlier than `not_before_ms`, where that is later than usual.
    pub fn free_not_before(&mut self, spans: impl IntoIterator<Item = BlockSpan>, not_before_ms: u64) {
        self.freed_not_before_ms = self.freed_not_before_ms.max(not_before_ms);
        self.free(spans);
    }

    /// Frees the blocks of slices.
    pub fn free_slices(&mut self, slices: &[Slice]) {
        self.free(slices.iter().map(|slice| BlockSpan { first: slice.block, more: 0 }));
    }

    /// Frees all parts of an upload, later, in the background.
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
        self.freed_uploads += 1; // at most one a key, and a command has at most 1,000 keys
        self.hints.push(Hint::DeletedParts);
    }

    /// Frees all that is in a directory that nothing leads to any more, later, in the background.
    pub fn free_directory(&mut self, bucket: BucketId, directory: DirectoryId) {
        self.free_directory_as(bucket, directory, self.freed_not_before_ms, self.stamp.sequence);
    }

    /// The same no earlier than `not_before_ms`, and as of the command `removed`.
    pub fn free_directory_as(&mut self, bucket: BucketId, directory: DirectoryId, not_before_ms: u64, removed: u64) {
        let (bucket, directory) = (bucket.get(), directory.get());
        let row = DeletedDirectoryRow { not_before_ms, bucket, directory, removed, ..Default::default() };
        let key = deleted::parts_key(self.stamp.sequence, self.freed_directories);
        self.batch.put(deleted::DIRECTORIES, key.to_vec(), encode(&row));
        self.freed_directories += 1; // a command frees at most 1,000 entries
        self.hints.push(Hint::DeletedDirectories);
    }

    /// Frees what a row refers to, no earlier than `not_before_ms` where that is later than usual. The row itself is the caller's to change.
    pub fn free_content(&mut self, bucket: BucketId, row: &KeyRow, not_before_ms: u64) {
        self.free_not_before(row.slices.iter().map(|slice| BlockSpan { first: slice.block, more: 0 }), not_before_ms);
        if row.inline_copies != 0 {
            self.batch.delete(value::TABLE, value::key(bucket, row.generation).to_vec());
        }
        if !row.upload.is_empty() {
            self.free_upload(bucket, row.upload.clone());
        }
    }

    /// Puts an entry where none was, and counts it.
    pub fn put_entry(&mut self, bucket: BucketId, place: &Place, row: &KeyRow) -> Result<(), Stop> {
        self.put_row(bucket, &place.name, row)?;
        let more = UsageRow::of(row);
        self.count(bucket, &place.above, |usage| usage.add(&more))
    }

    /// An entry's content leaves and is counted no longer; its row is to be replaced.
    pub fn replace_entry(&mut self, bucket: BucketId, place: &Place, row: &KeyRow) -> Result<(), Stop> {
        self.retire(bucket, &place.name, row, Leaving::default())?;
        let less = UsageRow::of(row);
        self.count(bucket, &place.above, |usage| usage.subtract(&less))
    }

    /// Removes an entry: a key, or a directory in which nothing is counted any more.
    ///
    /// # Errors
    /// `ContainsSnapshot`, before anything is changed.
    pub fn remove_entry(&mut self, bucket: BucketId, entry: &Entry) -> Result<(), Stop> {
        if entry.row.directory != 0 {
            self.require_no_snapshots(bucket, &entry.row)?;
            self.forget_snapshottable(bucket, DirectoryId(entry.row.directory))?;
            self.forget_usage(bucket, DirectoryId(entry.row.directory));
        }
        self.batch.delete(key::TABLE, key::key(bucket, &entry.place.name));
        self.replace_entry(bucket, &entry.place, &entry.row)
    }

    /// Makes an implicit directory one that was asked for.
    pub fn make_explicit(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<(), Stop> {
        if !row.implicit {
            return Ok(());
        }
        let row = KeyRow { implicit: false, ..self.supersede(bucket, name, row)? };
        self.put_row(bucket, name, &row)
    }

    /// Sees to the directories above an entry that left: what becomes of implicit ones that hold nothing now.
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

    /// The effects, with the gathered rows.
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
    /// Judges what buckets take now, and carries it into what their volumes do.
    fn follow_volumes(&mut self) -> Result<(), Stop> {
        let buckets = self.usage.iter().filter(|((_, directory), _)| *directory == DirectoryId::ROOT);
        for ((bucket, _), Counted { before, now }) in buckets {
            let now = if self.gone.contains(&(*bucket, DirectoryId::ROOT)) { &UsageRow::default() } else { now };
            let counted = match self.limits.get(bucket).filter(|_| self.is_judged) {
                Some(limits) => limits.check(self.view, before, now)?.map(|(volume, row)| (volume.to_owned(), row)),
                // Work of the background, which a quota must not stop.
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

/// The row of the bucket that an address leads to.
pub(crate) fn find_bucket(view: &dyn Read, address: &Address) -> Result<BucketRow, Stop> {
    Ok(link::follow(view, address)?.1)
}

/// The row of a bucket or link, or the refusal that says which of its names is not there.
pub(crate) fn find_own_bucket(view: &dyn Read, address: &Address) -> Result<BucketRow, Stop> {
    match bucket::get(view, address.volume.as_str(), address.bucket.as_str())? {
        Some(row) => Ok(row),
        None if crate::tables::volume::get(view, address.volume.as_str())?.is_none() => {
            Err(no_volume(address.volume.as_str()).into())
        }
        None => Err(Error::new(ErrorCode::BucketNotFound, format!("bucket `{address}` does not exist")).into()),
    }
}

/// There is no such volume.
pub(crate) fn no_volume(name: &str) -> Error {
    Error::new(ErrorCode::VolumeNotFound, format!("volume `{name}` does not exist"))
}

/// Success without a value.
pub(crate) fn empty() -> Op {
    Op::Empty(ozone_proto::om::v1::Empty {})
}
