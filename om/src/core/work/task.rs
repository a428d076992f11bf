//! Decides what one object needs, from its row, its bucket and the time.

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::lifecycle::STORAGE_CLASS_HEADER;
use ozone_proto::om::v1::WorkReason;

use super::fragments;
use crate::core::blocks::owners::{Owners, Remaining};
use crate::core::directories::path::path_of;
use crate::core::lifecycle::due_transition;
use crate::core::queries::contents::all_slices;
use crate::core::snapshots::holder;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::BucketRow;
use crate::tables::expiry::{Item, ItemRow, Kind};
use crate::tables::key::{self, Content, KeyRow, MetaRow, Metadata, Pair};
use crate::tables::past;
use crate::tables::shared::Lineage;
use crate::tables::version::VersionRow;
use crate::tables::work::{Amount, StateRow};

/// A current key or a noncurrent version. Directories and delete markers are not objects.
#[derive(Clone, Debug)]
pub(crate) struct Object {
    pub item: Item,
    pub row: KeyRow,
    /// Sequence number of the command that made the version noncurrent, or 0 if it is current.
    pub removed: u64,
}

impl Object {
    pub fn new(item: Item, row: ItemRow) -> Option<Self> {
        match row {
            ItemRow::Key(row) if !row.is_directory() => Some(Self { item, row, removed: 0 }),
            ItemRow::Version(VersionRow { row: Some(row), removed }) if removed != 0 => {
                Some(Self { item, row, removed })
            }
            _ => None,
        }
    }

    pub fn decode(item: Item, value: Bytes) -> Result<Option<Self>, CoreError> {
        let row = ItemRow::decode(item.kind, value)?;
        Ok(Self::new(item, row))
    }

    pub fn get(view: &dyn Read, item: &Item) -> Result<Option<Self>, CoreError> {
        Ok(item.get(view)?.and_then(|row| Self::new(item.clone(), row)))
    }

    /// Returns `row` in the form in which the object's table stores it.
    pub fn stored(&self, row: KeyRow) -> ItemRow {
        match self.removed {
            0 => ItemRow::Key(row),
            removed => ItemRow::Version(VersionRow { row: Some(row), removed }),
        }
    }

    /// Returns the name under which the key is stored.
    pub fn name(&self) -> Result<Bytes, CoreError> {
        let row_key = &self.item.row_key;
        Ok(match self.item.kind {
            Kind::Version => past::split(row_key)?.0,
            _ => row_key.slice_ref(key::split(row_key)?.1),
        })
    }

    pub const fn has_blocks(&self) -> bool {
        self.row.content.length != 0 && !self.row.is_inline()
    }

    pub fn is_fragmented(&self) -> bool {
        self.removed == 0 && fragments::is_fragmented(&self.row)
    }

    /// Returns whether the object's blocks take more space than its replication needs.
    fn is_wasteful(&self) -> bool {
        self.row.content.has_fallback || self.is_fragmented()
    }

    /// Returns whether a conversion would give the object its bucket's replication.
    pub fn is_unconverted(&self, bucket: &BucketRow, state: &StateRow) -> bool {
        if self.row.content.replication == bucket.replication {
            return false;
        }
        let meta = self.row.metadata.meta.as_ref();
        let chosen = meta.map_or(0, |meta| meta.replication_chosen);
        // Rows of earlier layouts do not record a choice, but only a choice explains a replication that the bucket
        // never had.
        let is_from_bucket = chosen == 0 && bucket.former_replications.contains(&self.row.content.replication);
        is_from_bucket || meta.and_then(MetaRow::storage_class).is_none() && chosen < state.started
    }

    /// Returns whether the bucket has a conversion that applies to the object.
    pub fn is_converting(&self, bucket: &BucketRow, state: &StateRow) -> bool {
        state.is_converting && self.is_unconverted(bucket, state)
    }

    /// Returns whether the object is not encrypted, although its bucket has a default encryption.
    pub fn is_unencrypted(&self, bucket: &BucketRow) -> bool {
        bucket.has_default_encryption && self.row.encryption().is_none()
    }

    /// Returns whether the object is to be encrypted.
    pub fn is_encrypting(&self, bucket: &BucketRow) -> bool {
        bucket.encrypts_objects() && self.is_unencrypted(bucket)
    }

    /// Returns the replication that was requested for the object's path. A later conversion overrides it.
    fn own_target(&self, bucket: &BucketRow, state: &StateRow) -> Option<Replication> {
        let target = self.row.due_target()?;
        let meta = self.row.metadata.meta.as_ref();
        let requested = meta.map_or(0, |meta| meta.replication_chosen).max(self.row.identity.generation);
        let is_overridden =
            requested < state.started && !state.is_cancelled && meta.and_then(MetaRow::storage_class).is_none();
        Some(match is_overridden {
            true if self.is_converting(bucket, state) => key::replication_of(bucket.replication),
            true => self.row.replication(),
            false => target,
        })
    }

    /// Returns whether a copy must wait, because a snapshot would keep the old blocks as well.
    pub fn is_retained(&self, view: &dyn Read, bucket: &BucketRow, state: &StateRow) -> Result<bool, CoreError> {
        let is_safer = |target| tolerance(key::replication_number(target)) > tolerance(self.row.content.replication);
        // With regular snapshots, a file would never get the protection that its user requested.
        let is_forced = || {
            self.own_target(bucket, state).is_some_and(is_safer)
                || state.copies_retained && self.is_converting(bucket, state)
        };
        // Under a schedule, some snapshot always shows a current key. Its old blocks are freed once those expire.
        let is_kept_for_good = bucket.last_manual() >= self.row.identity.generation;
        Ok((self.removed != 0 || is_kept_for_good && !is_forced()) && self.is_in_snapshot(view, bucket)?)
    }

    /// Returns whether a snapshot refers to the object's blocks.
    pub fn is_in_snapshot(&self, view: &dyn Read, bucket: &BucketRow) -> Result<bool, CoreError> {
        Ok(self.has_blocks() && self.is_shown(view, bucket)?)
    }

    /// Returns whether a snapshot refers to the object's data, wherever that is stored.
    pub fn is_shown(&self, view: &dyn Read, bucket: &BucketRow) -> Result<bool, CoreError> {
        if bucket.last_snapshot < self.row.identity.generation {
            return Ok(false);
        }
        let lifetime = match self.removed {
            0 => self.row.data_since()..u64::MAX,
            removed => self.row.identity.generation..removed,
        };
        Ok(holder::find(view, BucketId(bucket.id), (&self.name()?, &self.row), lifetime)?.is_some())
    }

    /// Returns whether one of the object's blocks has another owner.
    pub fn is_shared(&self, view: &dyn Read, bucket: &BucketRow) -> Result<bool, CoreError> {
        let id = BucketId(bucket.id);
        let mut owners = Owners::default();
        for slice in all_slices(view, id, &self.row)? {
            if owners.remove(view, Lineage::of(id, &slice), bucket.shares_blocks)? != Remaining::Nothing {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Applies `change`, which is [`Amount::plus`] or [`Amount::minus`], to the counters that include the object.
    pub fn count(&self, bucket: &BucketRow, state: &mut StateRow, change: fn(Amount, Amount) -> Amount) {
        let amount = Amount::of(self.row.content.length);
        if self.is_unconverted(bucket, state) {
            state.unconverted = change(state.unconverted, amount);
            // An inline value is as safe as the metadata, whatever its replication is called.
            if self.has_blocks() && tolerance(self.row.content.replication) < tolerance(bucket.replication) {
                state.below = change(state.below, amount);
            }
        }
        if self.row.content.has_fallback {
            state.fallback = change(state.fallback, amount);
        }
        if self.is_unencrypted(bucket) {
            Amount::change_optional(&mut state.unencrypted, change, amount);
        }
    }
}

/// Returns the number of lost replicas or shards that a stored replication survives.
fn tolerance(number: u32) -> usize {
    let replication = key::replication_of(number);
    replication.replicas() - replication.readable_from()
}

/// What an object must become.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    pub reason: WorkReason,
    pub replication: Replication,
    /// The new storage class of a transition.
    class: Option<String>,
    /// Whether the replication was chosen for the object's path, and differs from the bucket's.
    is_chosen: bool,
    /// Whether the object has another task, which must wait.
    pub is_interim: bool,
    /// The key's current path.
    pub path: Vec<u8>,
    pub step: Step,
}

/// The next step of a [`Task`].
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Step {
    /// A worker must copy the data.
    Copy,
    /// Only the row changes.
    Relabel,
    /// The task must wait.
    Skip(Error),
}

impl Step {
    fn wait_for_close() -> Self {
        Self::Skip(Error::new(ErrorCode::LeaseHeld, "the file is open for writing"))
    }

    fn wait_for_snapshot() -> Self {
        Self::Skip(Error::new(ErrorCode::ContainsSnapshot, "a snapshot retains the data"))
    }
}

impl Task {
    /// Returns the object's task at the confirmed time `now_ms`, if it has one. Encryption is a copy of its own and
    /// comes last, so that redundancy never waits for a KMS.
    pub fn of(
        view: &NamespaceView<'_>,
        bucket: &BucketRow,
        state: &StateRow,
        object: &Object,
        now_ms: u64,
    ) -> Result<Option<Self>, CoreError> {
        let storage = Self::of_storage(view, bucket, state, object, now_ms)?;
        if !object.is_encrypting(bucket) || storage.as_ref().is_some_and(|it| !matches!(it.step, Step::Skip(_))) {
            return Ok(storage);
        }
        let Object { row, removed, .. } = object;
        let Some(path) = path_of(view, bucket, &object.name()?)? else { return Ok(None) };
        // A noncurrent version owns the data that snapshots show, also an inline value. A current key can leave its
        // data to them.
        let step = if row.is_open() {
            Step::wait_for_close()
        } else if *removed != 0 && object.is_shown(view, bucket)? {
            Step::wait_for_snapshot()
        } else {
            Step::Copy
        };
        let (reason, replication, is_interim) = (WorkReason::Encryption, row.replication(), storage.is_some());
        Ok(Some(Self { reason, replication, class: None, is_chosen: false, is_interim, path, step }))
    }

    /// Returns the task that changes how the object is stored. A transition takes precedence, because it also ends the
    /// other reasons.
    fn of_storage(
        view: &NamespaceView<'_>,
        bucket: &BucketRow,
        state: &StateRow,
        object: &Object,
        now_ms: u64,
    ) -> Result<Option<Self>, CoreError> {
        let row = &object.row;
        let transition = match bucket.lifecycle_revision {
            0 => None,
            _ => due_transition(view, bucket, &object.item, &object.stored(row.clone()), now_ms)?,
        };
        let own_target = object.own_target(bucket, state).filter(|_| transition.is_none());
        // The other owners would keep the fragments, so a merged copy would only add to them.
        let is_mergeable = object.is_fragmented() && !object.is_shared(view, bucket)?;
        let (reason, replication, class) = match (transition, own_target) {
            (Some(due), _) => (WorkReason::Transition, due.replication.parse()?, Some(due.storage_class)),
            (_, Some(target)) => (WorkReason::Conversion, target, None),
            _ if object.is_converting(bucket, state) => {
                (WorkReason::Conversion, key::replication_of(bucket.replication), None)
            }
            _ if row.content.has_fallback => (WorkReason::Fallback, row.replication(), None),
            _ if is_mergeable => (WorkReason::Fragmented, row.replication(), None),
            _ => return Ok(None),
        };
        let Some(path) = path_of(view, bucket, &object.name()?)? else { return Ok(None) };
        let target = key::replication_number(replication);
        let step = if row.is_open() {
            Step::wait_for_close()
        } else if !object.has_blocks() && own_target.is_none()
            || replication == row.replication() && !row.content.has_fallback && !is_mergeable
        {
            Step::Relabel
        } else if bucket.lock.is_some() && tolerance(target) == 0 && tolerance(row.content.replication) > 0 {
            // The owner could otherwise expose locked data to the next failure of a disk.
            Step::Skip(Error::new(ErrorCode::ObjectLocked, "the bucket has object lock, so its data stays redundant"))
        } else if object.is_retained(view, bucket, state)? {
            Step::wait_for_snapshot()
        } else {
            Step::Copy
        };
        let is_chosen = own_target.is_some() && target != bucket.replication;
        Ok(Some(Self { reason, replication, class, is_chosen, is_interim: false, path, step }))
    }

    /// Returns whether the copy takes less space than the object does on the same disks.
    pub fn is_smaller(&self, object: &Object) -> bool {
        let old = object.row.replication();
        let new = self.replication;
        let length = object.row.content.length;
        (object.is_wasteful() || new.stored(length) < old.stored(length))
            && new.media.is_none_or(|it| old.media == Some(it))
    }

    /// Returns `row` with the task's replication and storage class. `sequence` is that of the current command.
    pub fn label(&self, row: KeyRow, sequence: u64) -> KeyRow {
        if self.reason == WorkReason::Encryption {
            return row;
        }
        let mut meta = row.metadata.meta.unwrap_or_default();
        if let Some(class) = &self.class {
            meta.headers.retain(|header| header.name != STORAGE_CLASS_HEADER);
            meta.headers.push(Pair { name: STORAGE_CLASS_HEADER.to_owned(), value: class.clone() });
            meta.headers.sort_unstable();
            meta.replication_chosen = sequence;
        } else if self.reason == WorkReason::Conversion {
            meta.replication_chosen = if self.is_chosen { sequence } else { 0 };
        }
        let meta = meta.unless_empty();
        KeyRow {
            content: Content {
                replication: key::replication_number(self.replication),
                target_replication: 0,
                ..row.content
            },
            metadata: Metadata { meta, ..row.metadata },
            ..row
        }
    }
}
