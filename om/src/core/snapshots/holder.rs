//! Decides which snapshot retains the data of a removed file.
//!
//! The history of rows covers the whole bucket, but a directory's snapshot shows only the files that were below the
//! directory, and an [undo snapshot](super::undo) only the restored paths. Data is retained only for a snapshot that
//! shows it. One such snapshot is the data's *holder*, and one of a directory is preferred, because that directory is
//! [charged](super::charge). When the holder is deleted, the data passes to another one or is freed.

use std::ops::{Bound, Range};

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Direction, Read};

use super::undo;
use crate::core::CoreError;
use crate::core::directories::ancestry::Ancestry;
use crate::core::transaction::Tx;
use crate::tables::bucket::{self, Layout};
use crate::tables::key::{self, KeyRow};
use crate::tables::past::{self, PastRow};
use crate::tables::snapshot::{self, DeletedSnapshotRow, MoveRow, Scope};
use crate::tables::{self, decode, split_u64, usage};

/// LIMIT: places of one file that are searched for a snapshot. A file whose path changed between more snapshots is
/// retained as if they all showed it.
pub(super) const PLACES_MAX: usize = 32;

/// The reason to retain a file's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Holder {
    /// The snapshot of this directory with this sequence number shows the file.
    Directory(DirectoryId, u64),
    /// The snapshot of the bucket, or of restored paths in it, with this sequence number shows the file.
    Bucket(u64),
    /// Any snapshot from the file's lifetime may show it.
    Any,
}

/// Returns a snapshot from `lifetime` that shows the file of `row`, whose last name in the table `key` is `name`.
pub(crate) fn find(
    view: &dyn Read,
    bucket: BucketId,
    (name, row): (&[u8], &KeyRow),
    lifetime: Range<u64>,
) -> ozone_kvstore::Result<Option<Holder>> {
    let first = snapshot::first_after(view, bucket, lifetime.start.saturating_sub(1))?;
    if first == 0 || first >= lifetime.end {
        return Ok(None);
    }
    let has_undo = Scope::partial(bucket).latest(view, lifetime.clone())?.is_some();
    let has_directory_snapshots = usage::get(view, bucket, DirectoryId::ROOT)?.snapshots != 0;
    if row.is_subdirectory() || !has_undo && !has_directory_snapshots {
        return Ok(Some(Holder::Any));
    }
    if !has_directory_snapshots && let Some(whole) = Scope::root(bucket).latest(view, lifetime.clone())? {
        return Ok(Some(Holder::Bucket(whole)));
    }
    let is_tree = has_directory_snapshots
        || bucket::by_id(view, bucket)?.is_some_and(|row| row.layout() == Layout::FileSystemOptimized);
    let (mut end, mut undo) = (lifetime.end, None);
    for _ in 0..=PLACES_MAX {
        let latest = snapshot::latest_before(view, bucket, end)?;
        if latest < first {
            // Snapshots from before the index are older than all others, so it suffices to check the first.
            if Scope::all(bucket).latest(view, first..first + 1)?.is_none() {
                break;
            }
            return Ok(Scope::root(bucket).latest(view, lifetime)?.or(undo).map(Holder::Bucket));
        }
        let place = place_at(view, (bucket, is_tree), (name, row.inode()), latest)?;
        let Some(Place { ancestry, part, arrived }) = place else { break };
        for directory in ancestry.ids().filter(|directory| *directory != DirectoryId::ROOT) {
            if let Some(sequence) = (Scope { bucket, directory }).latest(view, arrived.max(first)..end)? {
                return Ok(Some(Holder::Directory(directory, sequence)));
            }
        }
        if has_undo && undo.is_none() {
            let path = [&ancestry.path()[..], &part].concat();
            undo = undo::showing(view, bucket, (&path, is_tree), arrived.max(first)..end)?;
        }
        end = arrived.max(first);
    }
    Ok(Some(Holder::Any))
}

/// Where a file was at a snapshot.
struct Place {
    ancestry: Ancestry,
    /// Its name in the innermost directory, or its whole key in a bucket without directories.
    part: Bytes,
    /// The last earlier command that moved the file or one of its directories, or 0.
    arrived: u64,
}

/// Returns the place of a file at the snapshot `sequence`, or `None` if the history does not confirm it.
fn place_at(
    view: &dyn Read,
    (bucket, is_tree): (BucketId, bool),
    (name, inode): (&[u8], u64),
    sequence: u64,
) -> ozone_kvstore::Result<Option<Place>> {
    let nearest_move = |inode, range: Range<u64>, direction| {
        let (from, to) = (snapshot::move_key(bucket, inode, range.start), snapshot::move_key(bucket, inode, range.end));
        view.scan(snapshot::MOVES, Bound::Included(&from), Bound::Excluded(&to), direction)?.next().transpose()
    };
    let name = match nearest_move(inode, sequence..u64::MAX, Direction::Forward)? {
        Some((_, next)) => decode::<MoveRow>(snapshot::MOVES, next)?.from,
        None => Bytes::copy_from_slice(name),
    };
    let row = match key::get(view, bucket, &name)? {
        Some(row) if row.since() <= sequence => Some(row),
        _ => super::history::past_row_at(view, bucket, &name, sequence)?.map(|(row, _)| row),
    };
    let (parent, part) = if is_tree { split_u64(key::TABLE, &name)? } else { (DirectoryId::ROOT.get(), &name[..]) };
    let ancestry = Ancestry::at(view, bucket, DirectoryId(parent), sequence)?;
    let is_confirmed = match row {
        Some(row) if is_tree => row.inode() == inode,
        // A row that no snapshot shows is deleted with the blocks that it owns, and a key may have had another version.
        // The index still has all moves.
        _ => Scope::all(bucket).latest(view, sequence..sequence + 1)?.is_some(),
    };
    let Some(ancestry) = ancestry.filter(|_| is_confirmed) else { return Ok(None) };
    let directories = ancestry.ids().filter(|directory| *directory != DirectoryId::ROOT);
    let mut arrived = 0;
    for inode in directories.map(ozone_proto::inode::of_directory).chain([inode]) {
        if let Some((move_key, _)) = nearest_move(inode, 0..sequence, Direction::Reverse)? {
            arrived = arrived.max(snapshot::last_number(snapshot::MOVES, &move_key)?);
        }
    }
    Ok(Some(Place { ancestry, part: name.slice_ref(part), arrived }))
}

impl Tx<'_> {
    /// Like [`find`], for a file that the command `removed` has removed, or this command if it is 0.
    pub fn holder(
        &mut self,
        bucket: BucketId,
        name: &[u8],
        row: &KeyRow,
        removed: u64,
    ) -> Result<Option<Holder>, CoreError> {
        let written = row.data_since();
        let latest = self.snapshot_before(bucket, removed)?;
        if latest == 0 || latest < written {
            return Ok(None);
        }
        // Only a bucket that shares blocks has had a restore.
        if self.usage(bucket, DirectoryId::ROOT)?.snapshots == 0 && !self.shares_blocks(bucket)? {
            return Ok(Some(Holder::Any));
        }
        Ok(find(self.view, bucket, (name, row), written..latest + 1)?)
    }

    /// Records that `holder` retains the data `owned` of the row of `past` with this name and `since`. `is_current` is
    /// set if the command takes the data from a current file.
    pub(super) fn hold(
        &mut self,
        bucket: BucketId,
        holder: Holder,
        (name, since): (&[u8], u64),
        owned: &KeyRow,
        is_current: bool,
    ) -> Result<(), CoreError> {
        if let Holder::Directory(_, sequence) | Holder::Bucket(sequence) = holder {
            let key = snapshot::held_key(bucket, sequence, &past::key(bucket, name, since));
            self.batch.put(snapshot::HELD, key, Bytes::new());
        }
        let file = is_current.then_some(name);
        if let Holder::Directory(directory, sequence) = holder {
            self.charge((Scope { bucket, directory }, sequence), owned.replicated_bytes().cast_signed(), file)?;
        }
        self.move_charge(bucket, (owned, file), Some(holder))
    }

    /// Passes on or frees at most `limit` files of a deleted snapshot. Returns whether it still held any.
    pub(super) fn release(&mut self, queued: &mut DeletedSnapshotRow, limit: usize) -> Result<bool, CoreError> {
        let view = self.view;
        let bucket = BucketId(queued.bucket);
        let prefix = snapshot::held_key(bucket, queued.sequence, &[]);
        let after = [&prefix[..], &queued.released].concat();
        let mut has_held = false;
        for entry in view.scan_prefix(snapshot::HELD, &prefix, Bound::Excluded(&after))?.take(limit) {
            let held_key = entry?.0;
            let past_key = held_key[prefix.len()..].to_vec();
            queued.released = past_key.clone().into();
            has_held = true;
            self.batch.delete(snapshot::HELD, held_key);
            // The work for another deleted snapshot may have freed the row.
            let Some(past) = tables::get::<PastRow>(view, past::TABLE, &past_key)? else { continue };
            let (Some(row), Some(owned)) = (&past.row, past.owned_data()?) else { continue };
            let (name, since) = past::split(&past_key)?;
            match find(view, bucket, (&name, row), past.needed_from()..past.removed)? {
                Some(holder) => self.hold(bucket, holder, (&name, since), &owned, false)?,
                None => self.delete_past_row(bucket, past_key, &past)?,
            }
            if self.is_full() {
                break;
            }
        }
        Ok(has_held)
    }
}
