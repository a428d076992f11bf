//! Compares the OM's rows and its queue of deleted blocks with the model.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Table};

use super::model::Name;
use super::{BUCKETS, KEYS, Test};
use crate::core::command::{Command, PinChange, VersionId};
use crate::core::queries::read::{self, KeyDetails, KeySelector};
use crate::core::test_support::name;
use crate::core::{CoreError, find_bucket, invariants};
use crate::tables::deleted::{self, BlockSpan, DeletedRow};
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::pinned::{self, PinnedRow};
use crate::tables::{copied, decode, key, part, past, shared, version};

/// The most by which the rounding of parity changes the usage of a bucket. It is far less than a block.
const ROUNDING: u64 = 4096;

fn blocks_in(spans: Vec<BlockSpan>) -> impl Iterator<Item = u64> {
    spans.into_iter().flat_map(|span| span.first..span.first + span.count())
}

/// These methods read only applied rows.
impl Test {
    fn values(&self, table: Table) -> Vec<bytes::Bytes> {
        self.fixture.store.scan_prefix(table, &[], Bound::Unbounded).unwrap().map(|row| row.unwrap().1).collect()
    }

    pub(super) fn count(&self, table: Table) -> usize {
        self.values(table).len()
    }

    pub(super) fn bucket_id(&self, bucket: usize) -> BucketId {
        BucketId(find_bucket(&self.fixture.store, &self.buckets[bucket].address).unwrap().id)
    }

    pub(super) fn used_bytes(&self, bucket: usize) -> u64 {
        read::info_bucket(&self.fixture.store, &self.buckets[bucket].address, 0, 1).unwrap().used_replicated_bytes
    }

    /// Returns an object or a delete marker.
    pub(super) fn lookup(&self, bucket: usize, Name { key, version }: &Name) -> Option<KeyDetails> {
        let (view, key) = (self.fixture.view(), name(key.as_bytes()));
        let selector = KeySelector { version: VersionId::parse(version), include_markers: true, content: 0 };
        match read::find_key(&view, &self.buckets[bucket].address, &key, selector) {
            Err(CoreError::Rejected(_)) => None,
            found => Some(read::describe_key(&view, &key, &found.unwrap(), true).unwrap()),
        }
    }

    pub(super) fn generation(&self, bucket: usize, key: &str) -> u64 {
        self.lookup(bucket, &Name::latest(key)).unwrap().info.generation
    }
}

impl Test {
    /// Returns the blocks that the model has in some buckets.
    pub(super) fn blocks_of(&self, buckets: impl IntoIterator<Item = usize>) -> BTreeSet<u64> {
        let extents = buckets.into_iter().flat_map(|bucket| self.buckets[bucket].extents());
        extents.map(|(extent, _)| extent.block.id).collect()
    }

    /// Checks the rows and all objects, and passes the queued blocks to the SCM.
    pub(super) fn check(&mut self) {
        self.fixture.apply(0);
        assert_eq!(invariants::check(&self.fixture.store).unwrap(), Vec::<String>::new());
        (0..BUCKETS).for_each(|bucket| self.check_objects(bucket));
        self.purge();
    }

    fn check_objects(&self, index: usize) {
        let bucket = &self.buckets[index];
        for (name, object) in bucket.readable() {
            let found = self.lookup(index, &name).unwrap_or_else(|| panic!("{name:?} in {} is lost", bucket.address));
            let blocks = Vec::from_iter(found.blocks.iter().map(|(_, block, _)| *block));
            assert_eq!((blocks, found.info.length), (object.blocks(), object.length()), "{name:?}");
            let has_replication = found.info.replication == object.format.replication.to_string();
            assert!(has_replication || object.extents.is_empty(), "{name:?} has {}", found.info.replication);
            let segments = found.segments.into_iter().map(|it| (it.length, it.salt)).filter(|it| it.0 != 0);
            assert!(segments.eq(object.segments().into_iter().map(|it| (it.length, it.salt))), "{name:?}");
        }
        for key in KEYS.into_iter().filter(|key| bucket.get(key).is_none()) {
            let found = self.lookup(index, &Name::latest(key)).filter(|found| !found.info.delete_marker);
            assert!(found.is_none(), "`{key}` in {} has come back", bucket.address);
        }
    }

    fn purge(&mut self) {
        let rows =
            self.values(deleted::TABLE).into_iter().map(|row| decode::<DeletedRow>(deleted::TABLE, row).unwrap());
        for block in rows.flat_map(|row| blocks_in(row.ranges)) {
            assert!(self.freed.insert(block), "block {block:#x} is freed twice");
        }
        let owned = self.blocks_of(0..BUCKETS);
        assert_eq!(owned.intersection(&self.freed).next(), None, "an object has lost this block");
        for pin in &mut self.pins {
            pin.blocks.extend(owned.iter().filter(|_| pin.last_block.is_none()));
            assert_eq!(pin.blocks.intersection(&self.freed).next(), None, "{} has lost this block", pin.backup);
        }
        if self.count(deleted::TABLE) != 0 {
            self.run(Command::Purged { from: 0, through: self.fixture.sequence });
            self.fixture.apply(0);
        }
    }

    /// Checks what is charged and what is kept, once nothing awaits reclaiming. A snapshot can retain more than it
    /// shows, such as the parts that appends have added to a file since.
    pub(super) fn check_space(&mut self) {
        for bucket in 0..BUCKETS {
            let extents = self.buckets[bucket].extents().into_iter();
            let charges = extents.map(|(extent, replication)| (extent.charge, replication.stored(extent.block.length)));
            let (charged, used) = (BTreeMap::from_iter(charges).values().sum::<u64>(), self.used_bytes(bucket));
            let is_exact = self.buckets[bucket].snapshots.is_empty();
            let is_right = charged <= used + ROUNDING && (!is_exact || used <= charged + ROUNDING);
            assert!(is_right, "bucket {bucket} uses {used} bytes instead of {charged}");
        }
        let rows = self.values(pinned::TABLE).into_iter().map(|row| decode::<PinnedRow>(pinned::TABLE, row).unwrap());
        let held = BTreeSet::from_iter(rows.flat_map(|row| blocks_in(row.ranges)));
        let last_held = self.pins.iter().map(|pin| pin.last_block.unwrap_or(u64::MAX)).max();
        assert!(held.last() <= last_held.as_ref(), "a pin holds a block that is younger than its backup");
        let owned = self.blocks_of(0..BUCKETS);
        let is_known = |block: &&u64| [&owned, &held, &self.freed].iter().any(|blocks| blocks.contains(block));
        let leaked = self.granted.iter().find(|block| !is_known(block));
        assert!(leaked.is_none() || self.buckets.iter().any(|it| !it.snapshots.is_empty()), "{leaked:x?} has leaked");
        self.cover("blocks that only a pin holds", !held.is_empty());
        self.cover("blocks with copies and restores", self.count(copied::TABLE) * self.count(shared::TABLE) != 0);
    }

    /// Deletes all buckets, and then the pins. Every block must have been freed, and no count may remain.
    pub(super) fn delete_everything(&mut self) {
        for bucket in 0..BUCKETS {
            self.delete_bucket(bucket);
            self.buckets[bucket] = self.create_bucket(bucket, super::Kind::Flat);
            self.check();
        }
        self.settle();
        while let Some(pin) = self.pins.pop() {
            self.run(Command::ChangePins(PinChange::Unpin { backup: pin.backup }));
            self.settle();
        }
        assert_eq!(self.granted.symmetric_difference(&self.freed).next(), None, "this block was never freed");
        for table in [copied::TABLE, shared::TABLE, key::TABLE, part::TABLE, past::TABLE, version::TABLE, pinned::TABLE]
        {
            assert_eq!(self.count(table), 0, "{table:?}");
        }
        assert_eq!(meta::get(&self.fixture.store, GlobalCounter::CopiedBytes).unwrap(), 0);
    }
}
