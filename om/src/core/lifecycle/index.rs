//! Keeps the expiry index current.
//!
//! The entries are derived from a command's effects when it finishes, so no command can change a row and miss its
//! entry. In a bucket without rules, this reads and writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_consensus::overlay::{Overlay, View};
use ozone_kvstore::{Op, Read};
use ozone_proto::om::v1::lifecycle::Rule;

use super::due::{Evaluator, NEWER_MAX};
use super::{day_of, rules};
use crate::core::CoreError;
use crate::core::transaction::Tx;
use crate::tables::bucket::{self, Layout, Versioning};
use crate::tables::expiry::{self, Item, ItemRow, Kind};
use crate::tables::{decode, key, past, split_u64, version};

/// The items whose entries a command updates when it finishes.
pub(crate) type Updates = BTreeMap<BucketId, BTreeMap<Item, Update>>;

/// How to update the entry of one item.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Update {
    /// The earliest day of a new entry.
    not_before_day: u32,
    /// Whether an item that has an entry for an earlier day waits only until it is due. Otherwise a key that changes
    /// every day could postpone its expiry forever.
    keeps_earlier_entry: bool,
    /// The position in the batch of the command's last change of the row.
    op: Option<usize>,
}

impl Update {
    /// Returns the update that gives an item an entry, unless it has one for the right day.
    pub(super) const fn not_before(day: u32) -> Self {
        Self { not_before_day: day, keeps_earlier_entry: true, op: None }
    }

    /// Returns the update that replaces an item's entry with one for `day` or later.
    pub(super) const fn postponed_to(day: u32) -> Self {
        Self { not_before_day: day, keeps_earlier_entry: false, op: None }
    }

    fn day(self, due_day: u32, old_day: u32) -> u32 {
        let day = due_day.max(self.not_before_day);
        if self.keeps_earlier_entry && old_day != 0 { old_day.clamp(due_day, day) } else { day }
    }
}

impl Tx<'_> {
    /// Returns the first day on which something may expire because of this command. A change thus never takes effect
    /// before the next midnight, and adds no entry to the days that the leader has already processed.
    pub(super) fn tomorrow(&self) -> u32 {
        day_of(self.expiry_ms).saturating_add(1)
    }

    /// Updates the entry of an item when the command finishes.
    pub(super) fn update_entry(&mut self, bucket: BucketId, item: Item, update: Update) {
        self.expiry_updates.entry(bucket).or_default().insert(item, update);
    }

    /// Updates the entries of all rows that the command has changed. This must follow the last change of such a row.
    pub(in crate::core) fn update_expiry_index(&mut self) -> Result<(), CoreError> {
        let after_write = Update::not_before(self.tomorrow());
        let batch = std::mem::take(&mut self.batch);
        for (position, op) in batch.ops.iter().enumerate() {
            let (Op::Put { table, key, .. } | Op::Delete { table, key }) = op else { continue };
            let Some(kind) = Kind::of(*table) else { continue };
            let bucket = BucketId(split_u64(*table, key)?.0);
            if self.has_expiry_index(bucket)? {
                let updates = self.expiry_updates.entry(bucket).or_default();
                updates.entry(Item { kind, row_key: key.clone() }).or_insert(after_write).op = Some(position);
            }
        }
        self.batch = batch;
        for (bucket, updates) in std::mem::take(&mut self.expiry_updates) {
            self.update_entries(bucket, updates)?;
        }
        Ok(())
    }

    fn update_entries(&mut self, id: BucketId, mut updates: BTreeMap<Item, Update>) -> Result<(), CoreError> {
        let Some(bucket) = bucket::by_id(self.view, id)? else { return Ok(()) };
        let rules = rules::cached(self.view, &bucket)?;
        if !rules.iter().any(rules::acts_on_objects) {
            // The command that stored these rules has removed the entries of all keys and versions.
            updates.retain(|item, _| item.kind == Kind::Upload);
        }
        if updates.is_empty() {
            return Ok(());
        }
        let mut effects = Overlay::default();
        // Only paths and versions depend on other rows.
        if bucket.layout() == Layout::FileSystemOptimized || bucket.versioning() != Versioning::Off {
            effects.add(self.stamp.sequence, &self.batch);
        }
        let after = View::new(self.view, &effects);
        if bucket.versioning() != Versioning::Off {
            for name in changed_names(&updates)? {
                for item in affected_versions(&after, id, &name, &rules)? {
                    updates.entry(item).or_insert(Update::not_before(self.tomorrow()));
                }
            }
        }
        let mut evaluator = Evaluator::new(&after, &bucket, &rules);
        for (item, update) in updates {
            let old_row = item.get(self.view)?;
            let old_day = old_row.as_ref().map_or(0, ItemRow::expiry_day);
            let row = match update.op.and_then(|position| self.batch.ops.get(position)) {
                Some(Op::Put { value, .. }) => Some(ItemRow::decode(item.kind, value.clone())?),
                Some(_) => None,
                None => old_row,
            };
            let due_day = row.as_ref().map(|row| evaluator.due_day(&item, row)).transpose()?.flatten();
            let day = due_day.map_or(0, |due_day| update.day(due_day, old_day));
            if old_day != 0 && old_day != day {
                self.batch.delete(expiry::TABLE, item.entry_key(old_day));
            }
            // Even an unchanged day needs this, because rows keep their day when the bucket's index is removed.
            if day != 0 {
                self.batch.put(expiry::TABLE, item.entry_key(day), Bytes::new());
            }
            if let Some(row) = row.filter(|row| row.expiry_day() != day) {
                let put = Op::Put { table: item.kind.table(), key: item.row_key, value: row.encode_with_day(day) };
                match update.op.and_then(|position| self.batch.ops.get_mut(position)) {
                    Some(op) => *op = put,
                    None => self.batch.ops.push(put),
                }
            }
        }
        Ok(())
    }
}

/// Returns the keys of which the command has changed a version.
fn changed_names(updates: &BTreeMap<Item, Update>) -> Result<BTreeSet<Bytes>, CoreError> {
    let mut names = BTreeSet::new();
    for (Item { kind, row_key }, _) in updates.iter().filter(|(_, update)| update.op.is_some()) {
        names.extend(match kind {
            Kind::Key => Some(row_key.slice_ref(key::split(row_key)?.1)),
            Kind::Version => Some(past::split(row_key)?.0),
            Kind::Upload => None,
        });
    }
    Ok(names)
}

/// Returns the versions that may expire earlier after a change of another version of their key: the latest delete
/// marker, the newest noncurrent version, and the newest version that each rule does not retain.
fn affected_versions(view: &dyn Read, bucket: BucketId, name: &[u8], rules: &[Rule]) -> Result<Vec<Item>, CoreError> {
    let matching = rules.iter().filter(|rule| rules::acts_on_objects(rule) && name.starts_with(rule.prefix.as_bytes()));
    let mut positions: BTreeSet<usize> = matching.flat_map(rules::kept_versions).collect();
    if positions.is_empty() {
        return Ok(Vec::new());
    }
    positions.insert(0);
    if key::get(view, bucket, name)?.is_none() {
        // The first row is the latest delete marker, which no rule counts.
        positions = positions.into_iter().map(|position| position + 1).chain([0]).collect();
    }
    let rows = view.scan_prefix(version::TABLE, &past::prefix(bucket, name), Bound::Unbounded)?;
    let mut items = Vec::new();
    let mut visible = 0;
    // A hidden version counts all newer ones, and any other only those that are not hidden.
    for (position, row) in rows.enumerate() {
        let (row_key, value) = row?;
        let is_hidden = decode::<version::VersionRow>(version::TABLE, value)?.is_hidden();
        let is_affected = positions.contains(if is_hidden { &position } else { &visible });
        items.extend(is_affected.then_some(Item { kind: Kind::Version, row_key }));
        visible += usize::from(!is_hidden);
        if positions.last().is_none_or(|last| visible > *last || position > last + NEWER_MAX) {
            break;
        }
    }
    Ok(items)
}
