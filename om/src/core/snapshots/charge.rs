//! Charges directories for the data that their snapshots hold, unless another owner of the same blocks is charged.
//!
//! A restored file [shares](crate::core::blocks::restored) the blocks of the row that owns its source's data. Both are listed
//! in the [`SharedRow`] of their first block, for as long as each is a file or is held by a directory's snapshot. A
//! change of that list changes the charges by the difference in [`SharedRow::uncharged`].

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::{Direction, Read};

use super::holder::{self, Holder};
use crate::core::CoreError;
use crate::core::directories::ancestry::Ancestry;
use crate::core::queries::contents::all_blocks;
use crate::core::transaction::Tx;
use crate::migrate;
use crate::tables::key::{self, KeyRow};
use crate::tables::part::{self, PartRow};
use crate::tables::past::{self, PastRow};
use crate::tables::shared::{Lineage, OwnerRow, SharedRow};
use crate::tables::snapshot::{self, MoveRow, Scope, ScopeRow};
use crate::tables::{self, decode, split_u64};

/// LIMIT: owners that are listed for one block. Any further one is charged in full.
const OWNERS_MAX: usize = 32;
/// LIMIT: renames that the search for the owner of a source's data follows. An owner beyond them is charged in full.
const MOVES_MAX: usize = 1000;
/// Stands for a holder that was deleted, and so has no charge, until it has passed the row on.
const DELETED_SNAPSHOT: u64 = u64::MAX;

/// Returns the lineage of a row's first block, if it has blocks.
fn first_lineage(view: &dyn Read, bucket: BucketId, row: &KeyRow) -> ozone_kvstore::Result<Option<Lineage>> {
    let Some(upload) = row.upload_id()? else {
        return Ok(row.content.slices.first().map(|slice| Lineage::of(bucket, slice)));
    };
    let first = view.scan_prefix(part::TABLE, &part::prefix(bucket, upload), Bound::Unbounded)?.next();
    let part = first.map(|entry| decode::<PartRow>(part::TABLE, entry?.1)).transpose()?;
    Ok(part.and_then(|part| part.slices.first().map(|slice| Lineage::of(bucket, slice))))
}

/// Returns the bytes for which a directory is charged, because its snapshot `sequence` holds `row`.
#[cfg(any(test, feature = "test-util"))]
pub(in crate::core) fn of_row(
    view: &dyn Read,
    bucket: BucketId,
    sequence: u64,
    row: &KeyRow,
) -> ozone_kvstore::Result<u64> {
    let shared =
        first_lineage(view, bucket, row)?.map(|lineage| crate::tables::shared::get(view, lineage)).transpose()?;
    let mut uncharged = shared.iter().flat_map(SharedRow::uncharged);
    let own = uncharged.find(|(owner, _)| (owner.generation, owner.snapshot) == (row.identity.generation, sequence));
    Ok(row.replicated_bytes() - own.map_or(0, |(_, bytes)| bytes))
}

/// Returns the row that owns the data of `source`, which a snapshot shows under `name`, with the directory and the
/// snapshot that hold it. Both are 0 for a file. Returns `None` if no directory is charged for the data.
fn charged_owner(
    view: &dyn Read,
    bucket: BucketId,
    (name, source): (&[u8], &KeyRow),
) -> ozone_kvstore::Result<Option<(KeyRow, (u64, u64))>> {
    let [from, to] = [source.since(), u64::MAX].map(|sequence| snapshot::move_key(bucket, source.inode(), sequence));
    let moves = view.scan(snapshot::MOVES, Bound::Excluded(&from), Bound::Excluded(&to), Direction::Forward)?;
    let later_names = moves.take(MOVES_MAX).map(|entry| decode::<MoveRow>(snapshot::MOVES, entry?.1).map(|it| it.to));
    let is_owner =
        |row: &KeyRow| (row.identity.generation, row.data_since()) == (source.identity.generation, source.data_since());
    for name in [Ok(Bytes::copy_from_slice(name))].into_iter().chain(later_names) {
        let name = name?;
        if let Some(row) = key::get(view, bucket, &name)?.filter(is_owner) {
            return Ok(Some((row, (0, 0))));
        }
        let (newest, oldest) = (past::prefix(bucket, &name), past::key(bucket, &name, source.since()));
        // The owner is among the oldest of these rows.
        for entry in view.scan(past::TABLE, Bound::Included(&newest), Bound::Included(&oldest), Direction::Reverse)? {
            let (past_key, value) = entry?;
            let PastRow { row, removed, shares_data, .. } = decode(past::TABLE, value)?;
            let Some(row) = row.filter(|row| !shares_data && is_owner(row)) else { continue };
            let holder = holder::find(view, bucket, (&name, &row), row.data_since()..removed)?;
            let Some(Holder::Directory(directory, sequence)) = holder else { return Ok(None) };
            let is_held = view.get(snapshot::HELD, &snapshot::held_key(bucket, sequence, &past_key))?.is_some();
            return Ok(Some((row, (directory.get(), if is_held { sequence } else { DELETED_SNAPSHOT }))));
        }
    }
    Ok(None)
}

impl Tx<'_> {
    /// Changes the bytes for which the snapshot `sequence` of a directory, the directory and its ancestors are charged.
    ///
    /// If the command changes a current `file`, the quotas of the directories above that name apply. No other quota
    /// rejects the command, because the command has written nothing there.
    pub(super) fn charge(
        &mut self,
        (scope, sequence): (Scope, u64),
        bytes: i64,
        file: Option<&[u8]>,
    ) -> Result<(), CoreError> {
        let Scope { bucket, directory } = scope;
        let row = match self.scope_rows.entry(scope.sequence_key(sequence)) {
            Entry::Occupied(row) => row.into_mut(),
            Entry::Vacant(slot) => match tables::get::<ScopeRow>(self.view, snapshot::SCOPES, slot.key())? {
                Some(row) => slot.insert(row),
                // The deletion of the snapshot has ended all its charges.
                None => return Ok(()),
            },
        };
        row.held_bytes = row.held_bytes.saturating_add_signed(bytes);
        let above_file = match file {
            Some(name) => Ancestry::current(self.view, bucket, DirectoryId(split_u64(key::TABLE, name)?.0))?,
            None => None,
        };
        for charged in Ancestry::current(self.view, bucket, directory)?.iter().flat_map(Ancestry::ids) {
            let is_limited = above_file.iter().flat_map(Ancestry::ids).any(|above| above == charged);
            self.add_snapshot_bytes(bucket, charged, bytes, is_limited)?;
        }
        Ok(())
    }

    /// Changes the list of the owners that share the first block of `row`. `file` is that of [`Self::charge`].
    fn change_owners(
        &mut self,
        bucket: BucketId,
        (row, file): (&KeyRow, Option<&[u8]>),
        change: impl FnOnce(&mut Vec<OwnerRow>),
    ) -> Result<(), CoreError> {
        if !self.shares_blocks(bucket)? || !self.has_directories(bucket)? {
            return Ok(());
        }
        let Some(lineage) = first_lineage(self.view, bucket, row)? else { return Ok(()) };
        let before = self.owners.lineage(self.view, lineage)?;
        let mut after: SharedRow = before.clone();
        change(&mut after.owners);
        if after == before {
            return Ok(());
        }
        let mut charges = BTreeMap::<_, i64>::new();
        for (shared, sign) in [(&before, 1), (&after, -1)] {
            for (owner, bytes) in shared.uncharged() {
                *charges.entry((owner.directory, owner.snapshot)).or_default() += sign * bytes.cast_signed();
            }
        }
        self.owners.set_lineage(lineage, after);
        for ((directory, sequence), bytes) in charges.into_iter().filter(|(_, bytes)| *bytes != 0) {
            self.charge((Scope { bucket, directory: DirectoryId(directory) }, sequence), bytes, file)?;
        }
        Ok(())
    }

    /// Records that this command's file shares the blocks of `source`, which a snapshot shows under `name`.
    pub fn share_charge(&mut self, bucket: BucketId, name: &[u8], source: &KeyRow) -> Result<(), CoreError> {
        if source.is_inline() || !self.has_directories(bucket)? || !migrate::lists_owners(self.stamp.layout) {
            return Ok(());
        }
        let (content, bytes) = (source.etag_generation(), source.replicated_bytes());
        let mut new = vec![OwnerRow { generation: self.stamp.sequence, content, bytes, directory: 0, snapshot: 0 }];
        if let Some((row, (directory, snapshot))) = charged_owner(self.view, bucket, (name, source))? {
            // The owner may have replaced its last blocks since.
            let blocks = all_blocks(self.view, bucket, source)?.into_iter().zip(all_blocks(self.view, bucket, &row)?);
            let length = blocks.take_while(|(one, other)| one.0 == other.0).map(|(one, _)| one.1.length).sum();
            let bytes = row.replication().stored(length);
            new.extend((bytes != 0).then_some(OwnerRow {
                generation: row.identity.generation,
                content,
                bytes,
                directory,
                snapshot,
            }));
        }
        self.change_owners(bucket, (source, None), |owners| {
            for owner in new {
                match owners.iter().position(|listed| listed.generation == owner.generation) {
                    Some(index) => owners[index] = owner,
                    None if owners.len() < OWNERS_MAX => owners.push(owner),
                    None => {}
                }
            }
        })
    }

    /// Records that `holder` now has the data that `row` owns, or that nothing has. `file` is that of [`Self::charge`].
    pub fn move_charge(
        &mut self,
        bucket: BucketId,
        (row, file): (&KeyRow, Option<&[u8]>),
        holder: Option<Holder>,
    ) -> Result<(), CoreError> {
        self.change_owners(bucket, (row, file), |owners| {
            let Some(index) = owners.iter().position(|owner| owner.generation == row.identity.generation) else {
                return;
            };
            match holder {
                Some(Holder::Directory(directory, snapshot)) => {
                    owners[index] = OwnerRow { directory: directory.get(), snapshot, ..owners[index] };
                }
                Some(Holder::Bucket(_) | Holder::Any) | None => _ = owners.remove(index),
            }
        })
    }

    /// Records that the file `name` keeps only the first `bytes`, after replication, of the blocks of `row`.
    pub(super) fn shorten_charge(
        &mut self,
        bucket: BucketId,
        (name, row): (&[u8], &KeyRow),
        bytes: u64,
    ) -> Result<(), CoreError> {
        self.change_owners(bucket, (row, Some(name)), |owners| {
            for owner in owners.iter_mut().filter(|owner| owner.generation == row.identity.generation) {
                owner.bytes = owner.bytes.min(bytes);
            }
            owners.retain(|owner| owner.bytes != 0);
        })
    }
}
