//! Runs random writes, deletes, backups, restores, failovers and an upgrade against a model of the blocks' lifetimes.
//!
//! The model learns when a block is born and freed by comparing the rows before and after each command, and ignores the
//! births that the rows record. It requires that no block of a pinned checkpoint reaches the SCM, and that every block
//! that no pin needs does.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::env::Rng;
use ozone_common::id::GrantId;
use ozone_common::limits::PART_LENGTH_MIN;
use ozone_common::name::KeyName;
use ozone_common::replication::Replication;
use ozone_consensus::overlay::View;
use ozone_consensus::timeline::Mark;
use ozone_kvstore::{Batch, Read, Store, Table};
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{self as om, om_response::Op};
use prost::Message;

use crate::background::key_purge;
use crate::core::command::Intent;
use crate::core::command::*;
use crate::core::directories::path::find_object;
use crate::core::fsck::repair::FsckCommand;
use crate::core::statistics::space;
use crate::core::test_support::{CoreFixture, ModelHistory, SETTINGS, address, bucket, client, name, put, seeds};
use crate::core::{NamespaceView, find_bucket, invariants};
use crate::migrate::test_support::WITHOUT_WORK;
use crate::tables::deleted::{self, BlockSpan, DeletedRow};
use crate::tables::grant::GrantRange;
use crate::tables::key::{self, KeyRow};
use crate::tables::open::StreamRow;
use crate::tables::part::{self, PartRow};
use crate::tables::past::{self, PastRow};
use crate::tables::pinned::{self, PinnedRow};
use crate::tables::upload::UploadId;
use crate::tables::version::{self, VersionRow};
use crate::tables::{LAYOUT, TABLES, decode, restore};

/// The length of every block, and the unit of the lengths of keys and parts.
const LENGTH: u64 = PART_LENGTH_MIN;
const PIN_TTL_MS: u64 = 12 * SETTINGS.read_token_ttl_ms;

#[derive(Clone, Copy, Debug)]
struct Life {
    /// The grant, until the block is committed.
    grant: Option<GrantId>,
    replication: Replication,
    born: u64,
    freed: Option<u64>,
    /// What the block adds to the space of a pin or of the queue.
    bytes: u64,
}

#[derive(Clone, Debug)]
struct Pin {
    backup: String,
    from: u64,
    through: u64,
    expires_ms: u64,
    /// Whether the pin is from before the upgrade.
    stops_queue: bool,
}

#[derive(Clone, Default)]
struct Model {
    blocks: BTreeMap<u64, Life>,
    pins: Vec<Pin>,
    /// The blocks that the writer has been granted and has not tried to commit.
    spare: Vec<u64>,
    uploads: Vec<Upload>,
}

#[derive(Clone)]
struct Upload {
    address: Address,
    key: KeyName,
    id: UploadId,
    parts: BTreeSet<u16>,
}

struct Checkpoint {
    rows: Batch,
    layout: u32,
    model: Model,
    needed: BTreeSet<u64>,
}

/// Only `fixture` and `model` go back in a failover or a restore.
struct Test {
    fixture: CoreFixture,
    model: Model,
    failovers: ModelHistory<Model>,
    /// The backups whose pins have been in force without interruption.
    checkpoints: BTreeMap<String, Checkpoint>,
    granted: BTreeSet<u64>,
    purged: BTreeSet<u64>,
    next_id: u64,
    counts: BTreeMap<String, u32>,
}

fn rows<M: Message + Default>(view: &dyn Read, table: Table) -> Vec<M> {
    let rows = view.scan_prefix(table, &[], Bound::Unbounded).unwrap();
    rows.map(|row| decode(table, row.unwrap().1).unwrap()).collect()
}

fn blocks_of(spans: impl Iterator<Item = BlockSpan>) -> BTreeSet<u64> {
    spans.flat_map(|span| span.first..span.first + span.count()).collect()
}

/// Returns the blocks that keys, versions, snapshots and parts own.
fn committed_blocks(view: &dyn Read) -> BTreeSet<u64> {
    let versions = rows::<VersionRow>(view, version::TABLE).into_iter().map(VersionRow::into_row);
    let past = rows::<PastRow>(view, past::TABLE).into_iter().filter_map(|past| past.owned_data().unwrap());
    let keys =
        rows::<KeyRow>(view, key::TABLE).into_iter().chain(versions).chain(past).flat_map(|row| row.content.slices);
    let parts = rows::<PartRow>(view, part::TABLE).into_iter().flat_map(|row| row.slices);
    keys.chain(parts).map(|slice| slice.block).collect()
}

fn admin() -> Caller {
    Caller { user: "o".into(), admin: true, ..Caller::default() }
}

fn bucket_address(bucket: &str) -> Address {
    address(&("vol".to_owned(), bucket.to_owned()))
}

impl Model {
    /// Returns the newest pin that must keep a block outside the queue.
    fn owner(&self, life: &Life) -> Option<&Pin> {
        let freed = life.freed?;
        self.pins.iter().rfind(|pin| !pin.stops_queue && pin.from < freed && life.born <= pin.through)
    }
}

impl Test {
    fn new(seed: u64) -> Self {
        let (fixture, failovers) = (CoreFixture::new(seed), ModelHistory::new());
        let (model, checkpoints, granted, purged, counts) = Default::default();
        let mut test = Self { fixture, model, failovers, checkpoints, granted, purged, next_id: 0, counts };
        test.fixture.layout = if seed.is_multiple_of(3) { WITHOUT_WORK } else { LAYOUT };
        for (name, layout) in [("files", Layout::FileSystemOptimized), ("versions", Layout::ObjectStore)] {
            test.run(Command::CreateBucket(bucket(bucket_address(name), "o", layout))).unwrap();
        }
        let change = BucketChange { versioning: Some(Versioning::Enabled), ..BucketChange::default() };
        test.run(Command::UpdateBucket { address: bucket_address("versions"), caller: admin(), change }).unwrap();
        test
    }

    fn count(&mut self, what: &str) {
        *self.counts.entry(what.to_owned()).or_default() += 1;
    }

    fn pick<T: Clone>(&self, items: &[T]) -> Option<T> {
        items.get(self.fixture.random_below(items.len().max(1))).cloned()
    }

    /// Runs a command, and records the blocks that it has committed or freed.
    fn run(&mut self, command: Command) -> Option<Op> {
        let kind = ozone_fuzz::variant(&command);
        let reply = self.fixture.run(command).ok()?;
        self.count(&kind);
        let (sequence, counts_bytes) = (self.fixture.sequence, self.fixture.layout != WITHOUT_WORK);
        let committed = committed_blocks(&View::new(&self.fixture.store, &self.fixture.overlay));
        for (block, life) in self.model.blocks.iter_mut().filter(|(_, life)| life.freed.is_none()) {
            match (life.grant, committed.contains(block)) {
                (Some(_), true) => (life.grant, life.born) = (None, sequence),
                (None, false) => {
                    life.freed = Some(sequence);
                    life.bytes = if counts_bytes { life.replication.stored(LENGTH) } else { 0 };
                }
                _ => {}
            }
        }
        Some(reply)
    }

    fn find(&self, address: &Address, key: &KeyName) -> Option<KeyRow> {
        let view = View::new(&self.fixture.store, &self.fixture.overlay);
        let (bucket, view) = (find_bucket(&view, address).unwrap(), NamespaceView::uncached(&view));
        Some(find_object(&view, &bucket, key.as_bytes(), None).ok()??.row)
    }

    /// Takes blocks from grants of any age.
    fn write(&mut self, replication: Replication, count: u64) -> (Vec<Block>, Vec<GrantId>) {
        let (mut blocks, mut grants) = (Vec::new(), BTreeSet::new());
        while (blocks.len() as u64) < count {
            let Model { spare, blocks: lives, .. } = &self.model;
            let fitting: Vec<u64> = spare.iter().copied().filter(|id| lives[id].replication == replication).collect();
            let Some(id) = self.pick(&fitting) else {
                self.acquire(replication);
                continue;
            };
            self.model.spare.retain(|other| *other != id);
            grants.extend(self.model.blocks[&id].grant);
            blocks.push(Block { id, epoch: 1, length: LENGTH, crc32c: 0 });
        }
        (blocks, grants.into_iter().collect())
    }

    fn acquire(&mut self, replication: Replication) {
        self.next_id += 1;
        let (holder, container) = (client(0), self.next_id);
        let ranges = vec![GrantRange { container, first_local: 1, count: 8, epoch: 1, epoch_increase: 0 }];
        let acquire = AcquireGrant {
            holder,
            replication,
            max_block_length: LENGTH,
            ranges,
            ttl_ms: 1,
            min_replicas: 1,
            allowance: u64::MAX,
        };
        self.run(Command::AcquireGrant(acquire)).unwrap();
        let born = self.fixture.sequence;
        for block in (1..=8).map(|local| container << 24 | local) {
            let life = Life { grant: Some(GrantId(born)), replication, born, freed: None, bytes: 0 };
            self.model.blocks.insert(block, life);
            self.model.spare.push(block);
            self.granted.insert(block);
        }
    }

    fn release_grant(&mut self) -> Option<Op> {
        let unused = self.model.blocks.values().filter(|life| life.freed.is_none());
        let grant = self.pick(&unused.filter_map(|life| life.grant).collect::<Vec<_>>())?;
        let reply = self.run(Command::ReleaseGrant { holder: client(0), grant });
        let Model { blocks, spare, .. } = &mut self.model;
        for life in blocks.values_mut().filter(|life| life.grant == Some(grant)) {
            life.freed = Some(self.fixture.sequence);
        }
        spare.retain(|block| blocks[block].freed.is_none());
        reply
    }

    fn commit(&mut self, address: Address, key: KeyName) -> Option<Op> {
        let appended_to = self.find(&address, &key).filter(|_| self.fixture.one_in(3));
        let replication = appended_to.as_ref().map_or(Replication::THREE, KeyRow::replication);
        // An append moves the slices of a long key to parts.
        let count = if self.fixture.one_in(12) { 32 } else { 1 + self.fixture.rng.below(2) };
        let ((blocks, grants), append) = (self.write(replication, count), appended_to.is_some());
        let (data, length) = (Data::Blocks { blocks, grants, shared: None }, count * LENGTH);
        let empty = put(address, key.as_bytes(), "o", "");
        let intent = if append { Intent::Append { checksum: None } } else { empty.intent };
        self.run(Command::CommitKey(CommitKey { data, length, intent, ..empty }))
    }

    fn rewrite(&mut self, address: Address, key: KeyName) -> Option<Op> {
        let row = self.find(&address, &key)?;
        let replication = self.pick(&[Replication::ONE, Replication::THREE])?;
        let (blocks, grants) = self.write(replication, row.content.length / LENGTH);
        let (holder, generation) = (client(0), row.client_generation());
        self.run(Command::RewriteKey(RewriteKey { holder, address, key, generation, replication, blocks, grants }))
    }

    /// Appends to an open file, replaces its last block with a merged copy, or replaces all its data.
    fn sync(&mut self, path: KeyName) -> Option<Op> {
        let address = bucket_address("files");
        let found = self.find(&address, &path);
        if found.as_ref().is_none_or(|row| !row.is_open()) {
            self.run(Command::OpenFile(OpenFile {
                address: address.clone(),
                path: path.clone(),
                holder: "writer".into(),
                mode: if found.is_some() { OpenMode::Append } else { OpenMode::Overwrite },
                metadata: ObjectMetadata::default(),
                require_parent: false,
                call_id: 0,
            }))?;
        }
        let (row, replace_content) = (self.find(&address, &path)?, self.fixture.one_in(6));
        let replaced = if replace_content { 0 } else { self.fixture.rng.below(2).min(row.content.slices.len() as u64) };
        let (blocks, grants) = self.write(row.replication(), 1 + replaced);
        self.run(Command::SyncFile(SyncFile {
            holder: client(0),
            address,
            lease: row.identity.lease,
            offset: if replace_content { 0 } else { row.content.length - replaced * LENGTH },
            length: (1 + replaced) * LENGTH,
            segments: Vec::new(),
            data: Data::Blocks { blocks, grants, shared: None },
            close: self.fixture.one_in(2),
            replace_content,
            replaced_blocks: replaced as usize,
            epoch: 0,
            concat_id: 0,
            sets_time: None,
            added: None,
            crc_format: None,
            members: 1,
        }))
    }

    /// Adds or replaces a part of a new or an existing upload.
    fn upload_part(&mut self, address: Address, key: KeyName) -> Option<Op> {
        if self.model.uploads.is_empty() || self.fixture.one_in(5) {
            let (owner, metadata) = ("o".to_owned(), ObjectMetadata::default());
            let initiate = InitiateUpload { address: address.clone(), key: key.clone(), owner, metadata, random: 7 };
            let Op::UploadInitiated(reply) = self.run(Command::InitiateUpload(initiate))? else { panic!("no upload") };
            let id = UploadId::parse(&reply.upload).unwrap();
            self.model.uploads.push(Upload { address, key, id, parts: BTreeSet::new() });
        }
        let (index, part) = (self.fixture.random_below(self.model.uploads.len()), self.pick(&[1, 2, 3])?);
        self.model.uploads[index].parts.insert(part);
        let Upload { address, key, id, .. } = self.model.uploads[index].clone();
        let (blocks, grants) = self.write(Replication::THREE, 1);
        self.run(Command::CommitPart(CommitPart {
            shared: None,
            holder: client(0),
            address,
            key,
            upload: id,
            part,
            length: LENGTH,
            md5: vec![7; 16].into(),
            checksum: None,
            salt: Bytes::new(),
            overhead: 0,
            blocks,
            grants,
        }))
    }

    /// Aborts an upload, or completes it with at most two of its parts.
    fn end_upload(&mut self) -> Option<Op> {
        let Upload { address, key, id: upload, parts } = self.model.uploads.pop()?;
        if self.fixture.one_in(3) {
            return self.run(Command::AbortUpload { address, key, upload });
        }
        let listed = |part: u16| om::CompletedPart { part: part.into(), md5: vec![7; 16].into(), checksum: None };
        let (parts, conditions) = (parts.into_iter().take(2).map(listed).collect(), Conditions::default());
        let complete = CompleteUpload { address, key, upload, parts, checksum: None, expected_length: 0, conditions };
        self.run(Command::CompleteUpload(complete))
    }

    fn delete_version(&mut self, address: Address, key: KeyName) -> Option<Op> {
        let (version, conditions) = (Some(VersionId::of(&self.find(&address, &key)?)), Conditions::default());
        self.run(Command::DeleteKey(DeleteKey { address, key, version, conditions, must_exist: true, bypass: false }))
    }

    fn pin(&mut self) -> Option<Op> {
        self.next_id += 1;
        let backup = self.next_id.to_string();
        let reply = self.run(Command::ChangePins(PinChange::Pin { backup: backup.clone(), ttl_ms: PIN_TTL_MS }));
        let CoreFixture { sequence, now_ms, layout, .. } = self.fixture;
        let (expires_ms, stops_queue) = (now_ms + PIN_TTL_MS, layout == WITHOUT_WORK);
        self.model.pins.push(Pin { backup, from: sequence, through: u64::MAX, expires_ms, stops_queue });
        reply
    }

    /// Takes the next step of a backup, which may run concurrently with others: the pin, the checkpoint or the
    /// narrowing.
    fn back_up(&mut self) -> Option<Op> {
        let running: Vec<Pin> = self.model.pins.iter().filter(|pin| pin.through == u64::MAX).cloned().collect();
        let Some(Pin { backup, .. }) = self.pick(&running).filter(|_| !self.fixture.one_in(6)) else {
            return self.pin();
        };
        if self.checkpoints.contains_key(&backup) {
            let reply = self.run(Command::ChangePins(PinChange::Narrow { backup: backup.clone() }));
            self.narrow_in_model(&backup);
            return reply;
        }
        self.fixture.apply(0);
        let (store, mut rows) = (&self.fixture.store, Batch::new());
        for (table, _) in TABLES {
            for (key, value) in store.scan_prefix(*table, &[], Bound::Unbounded).unwrap().map(Result::unwrap) {
                rows.put(*table, key, value);
            }
        }
        // A pin that has come back with a restore or a failover does not keep the blocks that were purged without it,
        // but the current rows do not need those.
        let (needed, model) = (invariants::needed_blocks(store).unwrap(), self.model.clone());
        self.checkpoints.insert(backup, Checkpoint { rows, layout: self.fixture.layout, model, needed });
        None
    }

    fn narrow_in_model(&mut self, backup: &str) {
        let pin = self.model.pins.iter_mut().find(|pin| pin.backup == backup).unwrap();
        pin.through = pin.through.min(self.fixture.sequence);
    }

    fn unpin(&mut self, backup: String) -> Option<Op> {
        self.model.pins.retain(|pin| pin.backup != backup);
        self.checkpoints.remove(&backup);
        self.run(Command::ChangePins(PinChange::Unpin { backup }))
    }

    /// Forgets the backups that have lost their pins.
    fn drop_unpinned_checkpoints(&mut self) {
        self.checkpoints.retain(|backup, _| self.model.pins.iter().any(|pin| pin.backup == *backup));
    }

    /// Restores a backup, and releases the restore.
    fn restore(&mut self) -> Option<Op> {
        let backup = self.pick(&self.checkpoints.keys().cloned().collect::<Vec<_>>())?;
        let (checkpoint, mut fixture) = (&self.checkpoints[&backup], CoreFixture::new(self.fixture.rng.next_u64()));
        let mut rows = checkpoint.rows.clone();
        restore::begin(&mut rows, &restore::RestoreRow { backup: backup.clone(), created_ms: 1, ..Default::default() });
        fixture.store.write(&rows).unwrap();
        (fixture.sequence, fixture.now_ms) = (self.fixture.sequence + 1000, self.fixture.now_ms);
        fixture.layout = checkpoint.layout;
        // The writer does not outlive the restore.
        self.model = Model { spare: Vec::new(), ..checkpoint.model.clone() };
        (self.fixture, self.failovers) = (fixture, ModelHistory::new());
        self.drop_unpinned_checkpoints();
        self.run(Command::AcceptRollback { lost: Mark::default(), next_sequence: 0 }).unwrap();
        self.narrow_in_model(&backup);
        self.run(Command::ReleaseRestore).unwrap();
        let is_orphan = |block: &&u64| !self.model.blocks.contains_key(block) && !self.purged.contains(block);
        let orphans: Vec<u64> = self.granted.iter().filter(is_orphan).copied().collect();
        let spans = orphans.iter().map(|first| BlockSpan { first: *first, extra_count: 0 }).collect();
        let reply = self.run(Command::Fsck(FsckCommand::FreeOrphans(spans)));
        let freed = Some(self.fixture.sequence);
        let life = Life { grant: None, replication: Replication::THREE, born: 0, freed, bytes: 0 };
        self.model.blocks.extend(orphans.into_iter().map(|block| (block, life)));
        reply
    }

    /// Passes the due blocks to the SCM. With `has_reader`, one of them has a read lease and is deferred.
    fn purge(&mut self, has_reader: bool) {
        self.fixture.now_ms += SETTINGS.read_token_ttl_ms;
        self.run(Command::ChangePins(PinChange::Expire)).unwrap();
        self.model.pins.retain(|pin| pin.expires_ms > self.fixture.now_ms);
        self.drop_unpinned_checkpoints();
        let due = |fixture: &mut CoreFixture| {
            fixture.apply(0);
            let plan = key_purge::plan(&fixture.store, fixture.now_ms).unwrap();
            let mut blocks = Vec::new();
            for container in &plan.containers {
                let locals = container.ranges.iter().flat_map(|range| range.first..range.first + range.count);
                blocks.extend(locals.map(|local| container.container << 24 | u64::from(local)));
            }
            (plan.from, plan.through, blocks)
        };
        let (from, through, blocks) = due(&mut self.fixture);
        if let Some(leased) = self.pick(&blocks).filter(|_| has_reader) {
            self.run(Command::DeferDeletes { from, through, blocks: vec![leased] }).unwrap();
            self.model.blocks.get_mut(&leased).unwrap().bytes = 0;
        }
        let (from, through, blocks) = due(&mut self.fixture);
        for block in blocks {
            assert!(self.model.blocks[&block].freed.is_some(), "block {block:#x} is in use");
            for (backup, checkpoint) in &self.checkpoints {
                assert!(!checkpoint.needed.contains(&block), "backup {backup} needs block {block:#x}");
            }
            let freed = self.model.blocks[&block].freed;
            if self.model.pins.iter().any(|pin| Some(pin.from) < freed) {
                self.count("purged after a pin");
            }
            self.purged.insert(block);
        }
        if through != 0 {
            self.run(Command::Purged { from, through }).unwrap();
            self.fixture.apply(0);
        }
    }

    fn step(&mut self) -> Option<Op> {
        let address = bucket_address(self.pick(&["files", "files", "versions"])?);
        let paths = ["a", "b", "d/a", "d/e/a", "d", "g"].map(|path| name(path.as_bytes()));
        let (file, from, to) = (self.pick(&paths[..4])?, self.pick(&paths)?, self.pick(&paths)?);
        let (caller, snapshot) = (admin(), self.pick(&["s1", "s2"])?.to_owned());
        let command = match self.fixture.random_below(40) {
            0..=5 => return self.commit(address, file),
            6..=9 => return self.sync(file),
            10 | 11 => return self.rewrite(address, file),
            12..=14 => return self.upload_part(address, file),
            15 => return self.end_upload(),
            16 | 17 => return self.delete_version(address, file),
            18 | 19 => return self.release_grant(),
            20..=24 => return self.back_up(),
            25 => return self.unpin(self.pick(&self.model.pins)?.backup),
            26 if self.fixture.one_in(3) => return self.restore(),
            26..=28 => {
                self.purge(self.fixture.one_in(3));
                return None;
            }
            29 | 30 => Command::Rename(Rename::unconditional(address, from, to, true)),
            31 | 32 => Command::DeletePath { address, path: from, recursive: true, to_trash: false, condition: None },
            33 => Command::CreateSnapshot { address, caller, name: snapshot },
            34 => Command::DeleteSnapshot { address, caller, name: snapshot },
            35 => Command::ReclaimDirectory { limit: 2 },
            36 => Command::ReclaimSnapshot { limit: 9 },
            37 => Command::ReclaimParts { limit: 2 },
            _ => Command::ChangePins(PinChange::Release { limit: 2 }),
        };
        self.run(command)
    }

    /// Finalizes the upgrade, which no failover undoes.
    fn finalize(&mut self) {
        // The size of parts that were queued earlier is only an estimate.
        while !rows::<()>(&View::new(&self.fixture.store, &self.fixture.overlay), deleted::PARTS).is_empty() {
            self.run(Command::ReclaimParts { limit: 9 }).unwrap();
        }
        self.fixture.apply(0);
        self.failovers = ModelHistory::new();
        self.fixture.layout = LAYOUT;
    }

    /// Checks the invariants, and that the OM's figures cover every block that waits in the queue or for a pin.
    fn check_space(&mut self) -> om::Space {
        self.fixture.apply(0);
        let store = &self.fixture.store;
        assert_eq!(invariants::check(store).unwrap(), Vec::<String>::new());
        let queued = rows::<DeletedRow>(store, deleted::TABLE).into_iter().flat_map(|row| row.ranges);
        let pinned = rows::<PinnedRow>(store, pinned::TABLE).into_iter().flat_map(|row| row.ranges);
        let waiting: u64 = blocks_of(queued.chain(pinned)).iter().map(|block| self.model.blocks[block].bytes).sum();
        let space = space::read(store).unwrap();
        assert_eq!(space.deleting + space.pins.iter().filter_map(|pin| pin.bytes).sum::<u64>(), waiting);
        space
    }

    /// Finishes the background work, and checks that exactly the blocks that the pins need remain.
    fn settle(&mut self) {
        self.check_space();
        for (queue, command) in [
            (deleted::DIRECTORIES, Command::ReclaimDirectory { limit: 99 }),
            (deleted::PARTS, Command::ReclaimParts { limit: 99 }),
        ] {
            while !rows::<()>(&View::new(&self.fixture.store, &self.fixture.overlay), queue).is_empty() {
                self.run(command.clone()).unwrap();
            }
        }
        // Each purge may end more pins.
        loop {
            self.purge(false);
            if pinned::first_ended(&self.fixture.store).unwrap().is_none() {
                break;
            }
            while pinned::first_ended(&View::new(&self.fixture.store, &self.fixture.overlay)).unwrap().is_some() {
                self.run(Command::ChangePins(PinChange::Release { limit: 5 })).unwrap();
            }
        }
        let (space, model) = (self.check_space(), &self.model);
        let (mut held, mut shares, mut in_use) = (BTreeSet::new(), BTreeMap::<&str, u64>::new(), 0);
        let is_queue_stopped = model.pins.iter().any(|pin| pin.stops_queue);
        for (block, life) in &model.blocks {
            match model.owner(life) {
                Some(pin) => {
                    held.insert(*block);
                    *shares.entry(&pin.backup).or_default() += life.bytes;
                }
                None if life.freed.is_some() => assert!(is_queue_stopped || self.purged.contains(block), "{life:?}"),
                None if life.grant.is_none() => in_use += life.replication.stored(LENGTH),
                None => {}
            }
        }
        let stored = rows::<PinnedRow>(&self.fixture.store, pinned::TABLE).into_iter().flat_map(|row| row.ranges);
        assert_eq!(blocks_of(stored), held);
        let describe = |pin: &Pin| om::PinSpace {
            backup: pin.backup.clone(),
            bytes: (!pin.stops_queue).then(|| shares.get(pin.backup.as_str()).copied().unwrap_or(0)),
        };
        assert_eq!(space.pins, model.pins.iter().map(describe).collect::<Vec<_>>());
        assert_eq!(space.live + space.versions + space.snapshots + space.uploads, in_use, "{space:?}");
        for (what, applies) in [("pinned blocks", !held.is_empty()), ("old pin", is_queue_stopped)] {
            if applies {
                self.count(what);
            }
        }
    }
}

/// After a restore, a lease recovery reads the acknowledged data from the block of the file's write stream.
#[test]
fn a_pin_keeps_the_block_of_a_write_stream() {
    for synced_blocks in [0, 1] {
        let (mut test, address, path) = (Test::new(1), bucket_address("files"), name(b"log"));
        let (holder, mode, metadata) = ("writer".into(), OpenMode::Create, ObjectMetadata::default());
        let open = OpenFile {
            address: address.clone(),
            path: path.clone(),
            holder,
            mode,
            metadata,
            require_parent: false,
            call_id: 0,
        };
        test.run(Command::OpenFile(open)).unwrap();
        let lease = test.fixture.sequence;
        let sync = |index: u64, (blocks, grants)| {
            Command::SyncFile(SyncFile {
                holder: client(0),
                address: address.clone(),
                lease,
                offset: index * LENGTH,
                length: LENGTH,
                segments: Vec::new(),
                data: Data::Blocks { blocks, grants, shared: None },
                close: false,
                replace_content: false,
                replaced_blocks: 0,
                epoch: 0,
                concat_id: 0,
                sets_time: None,
                added: None,
                crc_format: None,
                members: 1,
            })
        };
        for index in 0..synced_blocks {
            let written = test.write(Replication::THREE, 1);
            test.run(sync(index, written)).unwrap();
        }
        let streamed = test.write(Replication::THREE, 1);
        let stream = StreamRow { block: streamed.0[0].id, offset: synced_blocks * LENGTH, ..StreamRow::default() };
        let (holder, grant) = (client(0), streamed.1[0]);
        test.run(Command::SetWriteStream { address: address.clone(), lease, stream, holder, grant }).unwrap();
        let in_backup = &committed_blocks(&View::new(&test.fixture.store, &test.fixture.overlay))
            | &BTreeSet::from([streamed.0[0].id]);
        test.run(Command::ChangePins(PinChange::Pin { backup: "b".into(), ttl_ms: PIN_TTL_MS })).unwrap();
        test.run(Command::ChangePins(PinChange::Narrow { backup: "b".into() })).unwrap();

        test.run(sync(synced_blocks, streamed)).unwrap();
        test.model.spare.clear();
        let of_a_later_grant = test.write(Replication::THREE, 1);
        test.run(sync(synced_blocks + 1, of_a_later_grant)).unwrap();
        test.run(Command::DeletePath { address, path, recursive: false, to_trash: false, condition: None }).unwrap();
        test.fixture.apply(0);
        let held = rows::<PinnedRow>(&test.fixture.store, pinned::TABLE).into_iter().flat_map(|row| row.ranges);
        assert_eq!(blocks_of(held), in_backup);
    }
}

#[test]
fn pins_keep_exactly_the_blocks_that_their_backups_may_need() {
    let mut totals = BTreeMap::<String, u32>::new();
    for seed in seeds(18) {
        println!("seed {seed}");
        let mut test = Test::new(seed);
        for step in 1..=300 {
            test.step();
            if let Some(model) = test.failovers.record_and_maybe_fail_over(&mut test.fixture, &test.model) {
                test.model = model;
            }
            if step % 100 == 60 {
                test.finalize();
            }
            if step % 50 == 0 {
                test.settle();
            }
        }
        for pin in test.model.pins.clone() {
            test.unpin(pin.backup).unwrap();
        }
        test.settle();
        for (what, count) in test.counts {
            *totals.entry(what).or_default() += count;
        }
    }
    for what in [
        "CommitKey",
        "SyncFile",
        "RewriteKey",
        "CompleteUpload",
        "AbortUpload",
        "DeleteKey",
        "DeletePath",
        "Rename",
        "DeleteSnapshot",
        "DeferDeletes",
        "ReleaseRestore",
        "purged after a pin",
        "pinned blocks",
        "old pin",
    ] {
        assert!(totals.get(what).is_some_and(|count| *count >= 4), "`{what}` is too rare: {totals:?}");
    }
}
