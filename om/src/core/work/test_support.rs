//! A bucket with a background loop and a worker, whose steps a test runs one at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ozone_common::checksum::crc32c_combine;
use ozone_common::id::{BucketId, ContainerId, GrantId};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_encryption::{SSE_KMS, SSE_S3, stored_length};
use ozone_kvstore::Read;
use ozone_proto::common::v1::Block;
use ozone_proto::lifecycle::STORAGE_CLASS_HEADER;
use ozone_proto::om::v1::lifecycle::{Rule, Transition};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::encryption;
use super::progress::{self, Time};
use super::queue::{self, Acknowledgment, Demand};
use super::scan::{self, Limits, Plan};
use super::task::Object;
use crate::core::command::Intent;
use crate::core::command::*;
use crate::core::encryption::kms_key;
use crate::core::find_bucket;
use crate::core::lifecycle::test_support::{put_rules, run_due_work};
use crate::core::metered_bucket::MeteredBucket;
use crate::core::queries::read::{self, FoundKey};
use crate::core::test_support::{Outcome, client, name, put};
use crate::tables::expiry::{Item, Kind};
use crate::tables::grant::GrantRange;
use crate::tables::key::{EncryptionRow, MetaRow, Pair, SegmentRow};

pub(super) const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// A length that needs a large block.
pub(super) const LARGE: u64 = 2 << 20;
/// Small limits make the work on a few keys take several steps.
pub(super) const LIMITS: Limits = Limits { rows: 3, ready: 4, failed: 6 };

pub(super) fn ec() -> Replication {
    "rs-3-2-1024k".parse().unwrap()
}

/// Returns the replication of a storage class.
pub(super) fn of_class(class: &str) -> Replication {
    match class {
        "REDUCED_REDUNDANCY" => Replication::ONE,
        "STANDARD_IA" => "THREE@HDD".parse().unwrap(),
        _ => "rs-6-3-1024k@HDD".parse().unwrap(),
    }
}

pub(super) fn transition(days: u32, class: &str) -> Transition {
    Transition { days, storage_class: class.into(), replication: of_class(class).to_string(), ..Default::default() }
}

/// Returns the metadata of an object in a storage class that the gateway maps to a replication.
pub(super) fn in_class(class: &str) -> ObjectMetadata {
    let headers = vec![Pair { name: STORAGE_CLASS_HEADER.into(), value: class.into() }];
    let meta = Some(MetaRow { headers, ..MetaRow::default() });
    ObjectMetadata { meta, replication: Some(of_class(class)), ..ObjectMetadata::default() }
}

/// Returns a description without the fields that the work may change.
pub(super) fn without_storage(mut info: om::KeyInfo) -> om::KeyInfo {
    info.replication.clear();
    info.meta.iter_mut().for_each(|meta| drop(meta.headers.remove(STORAGE_CLASS_HEADER)));
    info
}

pub(super) struct Test {
    pub bucket: MeteredBucket,
    /// Whether the worker is newer than release 0.3.0.
    pub can_encrypt: bool,
    /// The replication of each container, as the SCM knows it.
    containers: BTreeMap<ContainerId, Replication>,
}

impl Test {
    pub fn new(layout: Layout) -> Self {
        Self { bucket: MeteredBucket::new(layout), can_encrypt: true, containers: BTreeMap::new() }
    }

    pub fn address(&self) -> Address {
        self.bucket.address.clone()
    }

    pub fn id(&self) -> BucketId {
        BucketId(find_bucket(&self.bucket.fixture.store, &self.bucket.address).unwrap().id)
    }

    pub fn set_replication(&mut self, replication: Replication) {
        self.bucket.run(Command::SetBucketReplication { address: self.address(), replication, members: 1 });
    }

    pub fn convert(&mut self, replication: Option<Replication>, copy_retained: bool) {
        let start = WorkCommand::StartConversion { address: self.address(), replication, copy_retained };
        self.bucket.run(Command::Work(start));
    }

    pub fn cancel(&mut self) {
        self.bucket.run(Command::Work(WorkCommand::CancelConversion(self.address())));
    }

    pub fn set_rules(&mut self, rules: Vec<Rule>) {
        self.bucket.run(put_rules(&self.address(), rules));
    }

    /// Advances the time, and processes the expiry index.
    pub fn pass_days(&mut self, days: u64) {
        self.bucket.fixture.now_ms += days * DAY_MS;
        run_due_work(&mut self.bucket.fixture);
    }

    /// Writes a block to a new container with the replication `granted`.
    pub fn block(&mut self, granted: Replication, length: u64, crc32c: u32) -> (Block, GrantId) {
        let container = ContainerId::new(self.containers.len() as u64 + 1).unwrap();
        self.containers.insert(container, granted);
        let range = GrantRange { container: container.get(), first_local: 1, count: 1, epoch: 1, epoch_increase: 0 };
        self.bucket.run(Command::AcquireGrant(AcquireGrant {
            holder: client(0),
            replication: granted,
            max_block_length: length,
            ranges: vec![range],
            ttl_ms: 1000 * DAY_MS,
            min_replicas: 1,
            allowance: u64::MAX,
        }));
        let block = Block { id: container.block(1).unwrap().get(), epoch: 1, length, crc32c };
        (block, GrantId(self.bucket.fixture.sequence))
    }

    /// Like [`Self::block`], with a checksum that no other block has.
    pub fn data(&mut self, granted: Replication, length: u64) -> (Vec<Block>, Vec<GrantId>) {
        let (block, grant) = self.block(granted, length, self.containers.len() as u32 + 1);
        (vec![block], vec![grant])
    }

    /// Commits a key of one block.
    pub fn try_put(&mut self, key: &str, granted: Replication, length: u64, metadata: ObjectMetadata) -> Outcome {
        let (blocks, grants) = self.data(granted, length);
        let empty = put(self.address(), key.as_bytes(), "o", "");
        let data = Data::Blocks { blocks, grants, shared: None };
        self.bucket.try_run(Command::CommitKey(CommitKey { length, intent: Intent::put("o", metadata), data, ..empty }))
    }

    pub fn put(&mut self, key: &str, granted: Replication) {
        self.try_put(key, granted, LARGE, ObjectMetadata::default()).unwrap();
    }

    /// Returns the next command of the passes, or `None` if they are paused or finished.
    pub fn plan_scan(&self) -> Option<Command> {
        let id = self.id();
        let Plan::Step(mut step) = self.bucket.read(|view, _| scan::plan(view, id, LIMITS)).unwrap() else {
            return None;
        };
        step.suspects.retain(|container, _| self.containers[container].scheme().is_none());
        Some(Command::Work(WorkCommand::Scan(id, step)))
    }

    /// Runs the passes until they are paused or finished.
    pub fn scan(&mut self) {
        while let Some(command) = self.plan_scan() {
            self.bucket.run(command);
        }
    }

    pub fn offer(&self, limit: usize) -> queue::Offer {
        let (now_ms, leased, paused) = (self.bucket.fixture.now_ms, BTreeSet::new(), BTreeSet::new());
        let (first_bucket, bytes_max, can_encrypt) = (BucketId(0), u64::MAX, self.can_encrypt);
        let demand = Demand { limit, bytes_max, first_bucket, leased, paused, can_encrypt, now_ms, expiry_ms: now_ms };
        self.bucket.read(|view, _| queue::offer(view, &demand)).unwrap()
    }

    /// Returns the items of a lease, and whether the OM has settled other rows.
    pub fn lease(&mut self, limit: usize) -> (Vec<om::WorkItem>, bool) {
        let offer = self.offer(limit);
        let has_settled = !offer.to_settle.is_empty();
        self.bucket.run(Command::Work(WorkCommand::Settle(offer.to_settle)));
        (offer.items, has_settled)
    }

    /// Copies the data of an item to one block per part, and returns the arguments of the commit.
    pub fn copy(&mut self, item: &om::WorkItem) -> Result<RewriteWork, ErrorCode> {
        let (id, now_ms) = (item.id.clone().unwrap(), self.bucket.fixture.now_ms);
        let found = self.bucket.read(|view, _| queue::lookup(view, &id, now_ms));
        let (details, _) = found.map_err(|error| Error::from(error).code)?;
        let mut parts: Vec<(u64, u32)> = details.blocks.iter().map(|(_, old, _)| (old.length, old.crc32c)).collect();
        if details.info.parts.is_empty() {
            let inline = details.inline_crc32c.unwrap_or(0);
            let crc32c = parts.iter().fold(inline, |sum, (length, crc32c)| crc32c_combine(sum, *crc32c, *length));
            let overhead = details.info.meta.and_then(|meta| meta.encryption).map_or(0, |it| it.overhead);
            parts = vec![(details.info.length + overhead, crc32c)];
        }
        parts.retain(|(length, _)| *length != 0);
        let mut encryption = None;
        if item.reason() == om::WorkReason::Encryption {
            let request = self.bucket.read(|view, _| encryption::key_request(view, &id, now_ms));
            let wanted = request.map_err(|error| Error::from(error).code)?.wanted;
            let (kind, key) = kms_key(&wanted).map_or((SSE_S3, ""), |key| (SSE_KMS, key));
            let segment =
                |(length, crc32c): &(u64, u32)| SegmentRow { length: *length, salt: crc32c.to_string().into() };
            let segments = parts.iter().map(segment).collect();
            encryption = Some(EncryptionRow { kind, key: key.into(), segments, ..EncryptionRow::default() });
            parts.iter_mut().for_each(|(length, _)| *length = stored_length(*length));
        }
        let replication = item.replication.parse().unwrap();
        let (blocks, grants) =
            parts.into_iter().map(|(length, crc32c)| self.block(replication, length, crc32c)).unzip();
        let generation = details.info.generation;
        Ok(RewriteWork { holder: client(0), id, generation, replication, blocks, grants, encryption })
    }

    pub fn commit(&mut self, copy: RewriteWork) -> Result<Op, ErrorCode> {
        self.bucket.try_run(Command::Work(WorkCommand::Rewrite(copy)))
    }

    pub fn fail(&mut self, id: om::WorkId, code: ErrorCode) {
        let acknowledgment = Acknowledgment { id, error: Some(Error::new(code, "é".repeat(1000))) };
        self.bucket.run(Command::Work(WorkCommand::Settle(vec![acknowledgment])));
    }

    /// Does all work that is due, and returns the number of copies.
    pub fn drain(&mut self) -> usize {
        let mut copies = 0;
        for _ in 0..1000 {
            self.scan();
            let (items, has_settled) = self.lease(2);
            if items.is_empty() && !has_settled {
                self.bucket.check_invariants();
                return copies;
            }
            for item in items {
                let copy = self.copy(&item).unwrap();
                self.commit(copy).unwrap();
                copies += 1;
            }
        }
        panic!("the work did not finish");
    }

    pub fn work(&self) -> om::BucketWork {
        let now_ms = self.bucket.fixture.now_ms;
        self.bucket
            .read(|view, address| progress::of_bucket(view, address, Time { now_ms, expiry_ms: now_ms }))
            .unwrap()
    }

    /// Returns the number of keys in one of the amounts of the progress.
    pub fn keys(&self, amount: fn(om::WorkProgress) -> Option<om::WorkAmount>) -> u64 {
        amount(self.work().progress.unwrap()).unwrap().keys
    }

    pub fn objects(&self) -> Vec<Object> {
        let (store, mut objects) = (&self.bucket.fixture.store, Vec::new());
        for kind in [Kind::Key, Kind::Version] {
            for row in store.scan_prefix(kind.table(), &[], Bound::Unbounded).unwrap() {
                let (row_key, value) = row.unwrap();
                objects.extend(Object::decode(Item { kind, row_key }, value).unwrap());
            }
        }
        objects
    }

    /// Returns what a client sees of each object, apart from its replication and class, and the checksum of its data.
    pub fn contents(&self) -> Vec<(Item, om::KeyInfo, u32)> {
        let store = &self.bucket.fixture.store;
        let bucket = find_bucket(store, &self.bucket.address).unwrap();
        let describe = |Object { item, row, .. }| {
            let found = FoundKey { bucket: bucket.clone(), row, is_marker: false, in_snapshot: false };
            let details = read::describe_key(store, &name(b"k"), &found, true).unwrap();
            let blocks = details.blocks.iter().map(|(_, block, _)| block);
            let inline = details.inline_crc32c.unwrap_or(0);
            let crc32c = blocks.fold(inline, |sum, block| crc32c_combine(sum, block.crc32c, block.length));
            (item, without_storage(details.info), crc32c)
        };
        self.objects().into_iter().map(describe).collect()
    }

    /// Returns the storage class and the replication of each object: the current keys, and then the newest versions.
    pub fn storage(&self) -> Vec<(String, Replication)> {
        let class = |object: &Object| {
            object.row.metadata.meta.as_ref().and_then(MetaRow::storage_class).unwrap_or("").to_owned()
        };
        self.objects().iter().map(|object| (class(object), object.row.replication())).collect()
    }
}
