//! The steps of the cluster's own work: conversions, the pins of backups, and reclaiming.

use std::collections::BTreeSet;

use ozone_common::id::{BucketId, GrantId};
use ozone_common::replication::Replication;
use ozone_proto::om::v1 as om;

use super::model::{Extent, Format, Kind, Name, Object, Pin};
use super::{BUCKETS, Test};
use crate::core::command::*;
use crate::core::test_support::{client, name};
use crate::core::work::queue::{self, Demand};
use crate::core::work::scan::{self, Limits, Plan};
use crate::tables::{deleted, pinned, snapshot};

impl Test {
    /// Writes the bytes of an object to new blocks.
    fn rewritten(&mut self, object: &Object, replication: Replication) -> (Object, Vec<GrantId>) {
        let elsewhere = self.buckets.iter().flat_map(|bucket| bucket.extents());
        let is_copied = |(other, _): (Extent, _)| {
            object.extents.iter().any(|own| own.block.id == other.block.id && own.charge != other.charge)
        };
        let has_copies = elsewhere.into_iter().any(is_copied);
        self.cover("conversion of an object whose copy keeps its blocks", has_copies);
        let (ids, grants) = self.grant(replication, object.extents.len());
        let mut extents = object.extents.clone();
        for (extent, id) in extents.iter_mut().zip(ids) {
            (extent.block.id, extent.charge) = (id, self.number());
        }
        (Object { format: Format { replication, ..object.format }, extents }, grants)
    }

    /// Changes the replication of one key, as its owner does.
    pub(super) fn rewrite(&mut self, bucket: usize) -> Option<()> {
        let (key, object) = self.pick(self.buckets[bucket].tree("")).filter(|(_, it)| !it.extents.is_empty())?;
        let (generation, replication) = (self.generation(bucket, &key), self.any_replication());
        let (object, grants) = self.rewritten(&object, replication);
        let rewrite = RewriteKey {
            holder: client(0),
            address: self.buckets[bucket].address.clone(),
            key: name(key.as_bytes()),
            generation,
            replication,
            blocks: object.blocks(),
            grants: grants.clone(),
        };
        self.commit(Command::RewriteKey(rewrite), &grants).unwrap();
        self.buckets[bucket].versions.get_mut(&key)?.last_mut()?.object = Some(object);
        Some(())
    }

    /// Starts the conversion of a bucket, and does some of its work.
    pub(super) fn convert(&mut self, bucket: usize) -> Option<()> {
        let (address, replication) = (self.buckets[bucket].address.clone(), self.any_replication());
        let (copy_retained, id) = (!self.one_in(3), self.bucket_id(bucket));
        self.run(Command::Work(WorkCommand::StartConversion {
            address,
            replication: Some(replication),
            copy_retained,
        }));
        self.buckets[bucket].replication = replication;
        for _ in 0..self.below(16) {
            self.fixture.apply(0);
            if let Plan::Step(mut step) = scan::plan(&self.fixture.store, id, Limits::STEP).unwrap() {
                step.suspects.retain(|container, _| self.containers[container.get() as usize - 1].scheme().is_none());
                self.run(Command::Work(WorkCommand::Scan(id, step)));
            }
            self.work(id);
        }
        Some(())
    }

    /// Does the next task of any bucket, as a gateway's worker does.
    fn work(&mut self, first_bucket: BucketId) -> Option<()> {
        self.fixture.apply(0);
        let (now_ms, leased, paused) = (self.fixture.now_ms, BTreeSet::new(), BTreeSet::new());
        let (limit, bytes_max, can_encrypt) = (1, u64::MAX, true);
        let demand = Demand { limit, bytes_max, first_bucket, leased, paused, can_encrypt, now_ms, expiry_ms: now_ms };
        let mut offer = queue::offer(&self.fixture.view(), &demand).unwrap();
        self.run(Command::Work(WorkCommand::Settle(offer.to_settle)));
        self.fixture.apply(0);
        (0..BUCKETS).for_each(|bucket| self.record_empty_files(bucket));
        let om::WorkItem { id, bucket, replication, .. } = offer.items.pop()?;
        let (id, replication) = (id?, replication.parse().unwrap());
        let bucket = (0..BUCKETS).find(|index| bucket == Some(self.buckets[*index].address.to_wire())).unwrap();
        let info = queue::lookup(&self.fixture.view(), &id, now_ms).unwrap().0.info;
        let (key, is_versioned) = (String::from_utf8_lossy(&info.key), self.buckets[bucket].kind == Kind::Versioned);
        let versions = &self.buckets[bucket].versions[&*key];
        let index = versions.iter().position(|version| !is_versioned || version.id == info.version).unwrap();
        let (object, grants) = self.rewritten(&versions[index].object.clone().unwrap(), replication);
        let (holder, generation, blocks) = (client(0), info.generation, object.blocks());
        let work =
            RewriteWork { holder, id, encryption: None, generation, replication, blocks, grants: grants.clone() };
        self.commit(Command::Work(WorkCommand::Rewrite(work)), &grants).unwrap();
        let versions = self.buckets[bucket].versions.get_mut(&*key)?;
        versions[index].object = Some(object);
        let is_noncurrent = index + 1 < versions.len();
        self.cover(if is_noncurrent { "conversion of a noncurrent version" } else { "conversion of a key" }, true);
        Some(())
    }

    /// Records the replication of empty files, which a conversion changes without a worker.
    fn record_empty_files(&mut self, bucket: usize) {
        for (name, mut object) in self.buckets[bucket].tree("").into_iter().filter(|(_, it)| it.extents.is_empty()) {
            let info = self.lookup(bucket, &Name::latest(&name)).unwrap().info;
            object.format.replication = info.replication.parse().unwrap();
            self.buckets[bucket].set(&name, info.version, Some(object));
        }
    }

    /// Creates, narrows or removes a pin.
    pub(super) fn change_pins(&mut self) -> Option<()> {
        let change = match self.pins.iter().position(|pin| pin.last_block.is_none()) {
            Some(open) if !self.one_in(5) => return self.narrow(open),
            _ if self.below(3) < self.pins.len() => {
                PinChange::Unpin { backup: self.pins.swap_remove(self.below(self.pins.len())).backup }
            }
            _ => {
                let backup = format!("backup-{}", self.number());
                self.pins.push(Pin { backup: backup.clone(), blocks: self.blocks_of(0..BUCKETS), last_block: None });
                PinChange::Pin { backup, ttl_ms: 1 << 40 }
            }
        };
        let is_brief = matches!(change, PinChange::Pin { .. }) && self.one_in(2);
        self.run(Command::ChangePins(change));
        is_brief.then(|| self.narrow(self.pins.len() - 1))?
    }

    fn narrow(&mut self, pin: usize) -> Option<()> {
        self.pins[pin].last_block = Some(self.granted.last().copied().unwrap_or(0));
        self.run(Command::ChangePins(PinChange::Narrow { backup: self.pins[pin].backup.clone() }));
        Some(())
    }

    /// Processes a few rows of each queue that is chosen.
    pub(super) fn reclaim_some(&mut self) -> Option<()> {
        let limit = 1 + self.below(6);
        for _ in 0..3 {
            self.run(match self.below(4) {
                0 => Command::ReclaimDirectory { limit },
                1 => Command::ReclaimSnapshot { limit },
                2 => Command::ReclaimParts { limit },
                _ => Command::ChangePins(PinChange::Release { limit }),
            });
        }
        Some(())
    }

    /// Empties all queues in a random order, and checks the space that is then in use.
    pub(super) fn settle(&mut self) -> Option<()> {
        self.fixture.apply(0);
        while [deleted::DIRECTORIES, snapshot::DELETED, deleted::PARTS].into_iter().any(|queue| self.count(queue) != 0)
            || pinned::first_ended(&self.fixture.store).unwrap().is_some()
        {
            self.reclaim_some();
            self.fixture.apply(0);
        }
        self.check();
        self.check_space();
        Some(())
    }
}
