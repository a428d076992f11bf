//! Keeps the work table and its counters current.
//!
//! As in the expiry index, the changes are derived from a command's effects when it finishes. A row therefore follows
//! its object through renames and new versions, and ends with it. A command that writes ordinary keys to a bucket
//! without work reads and writes nothing here.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::replication::Replication;
use ozone_kvstore::{Op, Read};

use super::fragments::is_fragmented;
use super::task::{Object, Task};
use crate::core::transaction::Tx;
use crate::core::{CoreError, Hint};
use crate::tables::bucket::{BucketRow, Versioning};
use crate::tables::expiry::{Item, Kind};
use crate::tables::key::{self, KeyRow, MetaRow};
use crate::tables::work::{self, Amount, StateRow, WorkRow};
use crate::tables::{encode, split_u64};

/// The work of one bucket, as the current command has changed it.
pub(crate) struct Ledger {
    /// The state before the command.
    stored: StateRow,
    pub state: StateRow,
    /// The rows that the command has changed, before and after.
    rows: BTreeMap<Item, (Option<WorkRow>, Option<WorkRow>)>,
    sequence: u64,
    now_ms: u64,
}

/// Returns whether a pass with this cursor has visited an item.
pub(super) fn has_passed(cursor: Option<&Bytes>, item: &Item) -> bool {
    cursor.is_none_or(|cursor| work::subject(item) <= cursor)
}

impl Ledger {
    /// Returns the row of an item.
    pub fn get(&self, view: &dyn Read, item: &Item) -> Result<Option<WorkRow>, CoreError> {
        match self.rows.get(item) {
            Some((_, row)) => Ok(row.clone()),
            None => Ok(work::get(view, item)?),
        }
    }

    /// Replaces or removes the row of an item.
    pub fn set(&mut self, view: &dyn Read, item: &Item, row: Option<WorkRow>) -> Result<(), CoreError> {
        let (_, current) = match self.rows.entry(item.clone()) {
            Entry::Occupied(rows) => rows.into_mut(),
            Entry::Vacant(slot) => {
                let stored = work::get(view, item)?;
                slot.insert((stored.clone(), stored))
            }
        };
        current.iter().for_each(|old| self.state.count_row(old, Amount::minus));
        row.iter().for_each(|new| self.state.count_row(new, Amount::plus));
        *current = row;
        Ok(())
    }

    /// Returns a row for an object that is ready for its first attempt. It has the age of the row that it `replaces`.
    pub fn new_row(&self, bucket: &BucketRow, object: &Object, replaces: Option<&WorkRow>) -> WorkRow {
        let is_conversion = object.is_converting(bucket, &self.state);
        WorkRow {
            sequence: self.sequence,
            generation: object.row.identity.generation,
            length: object.row.content.length,
            queued_ms: replaces.map_or(self.now_ms, |row| row.queued_ms),
            is_conversion,
            is_encryption: !is_conversion && object.is_unencrypted(bucket),
            ..WorkRow::default()
        }
    }

    /// Gives an object a row, unless it has one.
    pub fn enqueue(&mut self, view: &dyn Read, bucket: &BucketRow, object: &Object) -> Result<(), CoreError> {
        if self.get(view, &object.item)?.is_none() {
            self.set(view, &object.item, Some(self.new_row(bucket, object, None)))?;
        }
        Ok(())
    }

    /// Removes the row of an object whose task the command has finished, unless another task waits.
    pub fn complete(&mut self, view: &dyn Read, object: &Object, task: &Task) -> Result<(), CoreError> {
        self.state.done = self.state.done.plus(Amount::of(object.row.content.length));
        if task.is_interim { Ok(()) } else { self.set(view, &object.item, None) }
    }

    /// Starts the pass that evaluates each row again, because its task may have changed.
    pub fn review(&mut self) {
        self.state.review_cursor = (self.state.queued().keys != 0).then(Bytes::new);
    }

    /// Starts to count the objects again, because the meaning of the counters has changed.
    pub fn recount(&mut self) {
        let state = &mut self.state;
        (state.unconverted, state.below, state.fallback, state.unencrypted) = Default::default();
        state.count_cursor = Some(Bytes::new());
        self.review();
    }

    /// Updates the rows and counters for the new values of keys and versions. `None` stands for a deleted row.
    fn follow(
        &mut self,
        view: &dyn Read,
        bucket: &BucketRow,
        changes: BTreeMap<Item, Option<Bytes>>,
    ) -> Result<(), CoreError> {
        // An object keeps its generation when it moves to another row.
        let mut queued: BTreeMap<u64, (KeyRow, WorkRow)> = BTreeMap::new();
        for item in changes.keys() {
            let Some(old) = Object::get(view, item)? else { continue };
            self.count(bucket, &old, Amount::minus);
            if self.state.queued().keys != 0
                && let Some(row) = self.get(view, item)?
            {
                self.set(view, item, None)?;
                queued.insert(old.row.identity.generation, (old.row, row));
            }
        }
        for (item, value) in changes {
            let Some(new) = value.map(|value| Object::decode(item, value)).transpose()?.flatten() else { continue };
            self.count(bucket, &new, Amount::plus);
            let is_due = new.row.content.has_fallback
                || new.row.due_target().is_some()
                || new.is_fragmented()
                || (new.is_converting(bucket, &self.state) || new.is_encrypting(bucket))
                    && has_passed(self.state.queue_cursor.as_ref(), &new.item);
            let row = match queued.remove(&new.row.identity.generation) {
                // The object was encrypted while another task had to wait.
                Some((old, row)) if old.encryption().is_none() && new.row.encryption().is_some() => {
                    self.new_row(bucket, &new, Some(&row))
                }
                Some((old, row)) if has_same_task(&old, &new.row) => row,
                replaced if is_due => self.new_row(bucket, &new, replaced.as_ref().map(|(_, row)| row)),
                _ => continue,
            };
            self.set(view, &new.item, Some(row))?;
        }
        Ok(())
    }

    fn count(&mut self, bucket: &BucketRow, object: &Object, change: fn(Amount, Amount) -> Amount) {
        if has_passed(self.state.count_cursor.as_ref(), &object.item) {
            object.count(bucket, &mut self.state, change);
        }
    }
}

/// Returns whether a change of an object leaves its row of the work table valid. An open file keeps it until the close.
fn has_same_task(old: &KeyRow, new: &KeyRow) -> bool {
    let data = |row: &KeyRow| {
        (
            row.client_generation(),
            row.content.replication,
            row.content.target_replication,
            row.content.has_fallback,
            row.identity.lease,
        )
    };
    old.is_open() && new.is_open() || data(old) == data(new)
}

impl Tx<'_> {
    /// Returns the work of a bucket for updating.
    pub fn ledger(&mut self, bucket: &BucketRow) -> Result<&mut Ledger, CoreError> {
        Ok(match self.ledgers.entry(BucketId(bucket.id)) {
            Entry::Occupied(ledger) => ledger.into_mut(),
            Entry::Vacant(slot) => {
                let state = work::state(self.view, bucket)?;
                let sequence = self.stamp.sequence;
                let now_ms = self.stamp.now_ms;
                slot.insert(Ledger { stored: state.clone(), state, rows: BTreeMap::new(), sequence, now_ms })
            }
        })
    }

    /// Notes a key that may be the first in its bucket to need work.
    pub fn note_key(&mut self, id: BucketId, row: &KeyRow) -> Result<(), CoreError> {
        if !row.is_directory()
            && (row.content.has_fallback
                || row.due_target().is_some()
                || is_fragmented(row)
                || row.encryption().is_none() && self.has_default_encryption(id)?
                || row.content.replication != self.bucket_replication(id)?)
            && let Some(bucket) = self.latest_bucket(id)?
        {
            self.ledger(&bucket)?;
        }
        Ok(())
    }

    /// Returns `meta` with a record of whether the writer has `requested` a replication that must not follow the
    /// bucket's.
    pub fn with_choice(
        &self,
        bucket: &BucketRow,
        meta: Option<MetaRow>,
        requested: Option<Replication>,
    ) -> Option<MetaRow> {
        let Some(requested) = requested else { return meta };
        let meta = meta.unwrap_or_default();
        let is_own = meta.storage_class().is_some() || key::replication_number(requested) != bucket.replication;
        let meta = MetaRow { replication_chosen: if is_own { self.stamp.sequence } else { 0 }, ..meta };
        meta.unless_empty()
    }

    /// Ends the conversion of a bucket whose replication has changed, and counts the objects that now differ from it.
    pub fn replication_changed(&mut self, bucket: &BucketRow) -> Result<(), CoreError> {
        let ledger = self.ledger(bucket)?;
        ledger.state.is_converting = false;
        ledger.state.is_cancelled = false;
        ledger.state.queue_cursor.take_if(|_| !bucket.encrypts_objects());
        ledger.recount();
        Ok(())
    }

    /// Has the objects that were skipped for a snapshot evaluated again. `bucket` is its row before the deletion.
    pub fn snapshot_deleted(&mut self, bucket: &BucketRow, sequence: u64) -> Result<(), CoreError> {
        // Current keys wait only for manual snapshots, and a later one of the whole bucket retains them all.
        let is_covered = sequence != bucket.last_manual()
            && bucket.versioning() == Versioning::Off
            && self.usage(BucketId(bucket.id), ozone_common::id::DirectoryId::ROOT)?.snapshots == 0
            && crate::core::snapshots::undo::partial(self.view, BucketId(bucket.id), bucket.last_manual())?.is_none();
        if bucket.has_work && !is_covered {
            let state = &mut self.ledger(bucket)?.state;
            state.is_rescan_due |= state.is_converting || state.skipped.keys != 0;
        }
        Ok(())
    }

    /// Derives the changes of the work table from the command's effects, and writes them. This must follow the last
    /// change of a key or version, other than that of its expiry day.
    pub(in crate::core) fn update_work(&mut self) -> Result<(), CoreError> {
        let mut changes: BTreeMap<BucketId, BTreeMap<Item, Option<Bytes>>> = BTreeMap::new();
        let batch = std::mem::take(&mut self.batch);
        for op in &batch.ops {
            let (table, row_key, value) = match op {
                Op::Put { table, key, value } => (*table, key, Some(value)),
                Op::Delete { table, key } => (*table, key, None),
                Op::DeleteRange { .. } => continue,
            };
            let Some(kind) = Kind::of(table).filter(|kind| *kind != Kind::Upload) else { continue };
            let id = BucketId(split_u64(table, row_key)?.0);
            if self.has_work(id)? || self.ledgers.contains_key(&id) {
                changes.entry(id).or_default().insert(Item { kind, row_key: row_key.clone() }, value.cloned());
            }
        }
        self.batch = batch;
        for id in self.ledgers.keys() {
            changes.entry(*id).or_default();
        }
        for (id, changes) in changes {
            let Some(bucket) = self.latest_bucket(id)? else { continue };
            let view = self.view;
            self.ledger(&bucket)?.follow(view, &bucket, changes)?;
            if let Some(ledger) = self.ledgers.remove(&id) {
                self.write_ledger(bucket, ledger)?;
            }
        }
        Ok(())
    }

    fn write_ledger(&mut self, bucket: BucketRow, ledger: Ledger) -> Result<(), CoreError> {
        let Ledger { stored, state, rows, .. } = ledger;
        for (item, (before, after)) in rows.into_iter().filter(|(_, (before, after))| before != after) {
            if let Some(before) = before {
                self.batch.delete(work::QUEUE, before.queue_key(&work::key(&item)));
            }
            match after {
                Some(after) => {
                    self.batch.put(work::QUEUE, after.queue_key(&work::key(&item)), Bytes::new());
                    self.batch.put(work::TABLE, work::key(&item), encode(&after));
                }
                None => self.batch.delete(work::TABLE, work::key(&item)),
            }
        }
        if state == stored {
            return Ok(());
        }
        let id = BucketId(bucket.id);
        match state == StateRow::default() {
            true => self.batch.delete(work::STATES, work::prefix(id)),
            false => self.batch.put(work::STATES, work::prefix(id), encode(&state)),
        }
        if state.has_passes() && !stored.has_passes() {
            self.hints.push(Hint::Work(id));
        }
        if bucket.has_work != state.has_work() {
            self.put_bucket(&BucketRow { has_work: state.has_work(), ..bucket })?;
        }
        Ok(())
    }
}
