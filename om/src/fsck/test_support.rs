//! A model of the SCM and the datanodes, and a random workload that runs between any two of a check's requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ozone_common::env::{Clock, ManualClock, Rng, SeededRng};
use ozone_common::id::{BucketId, ClientId, ContainerId, GrantId};
use ozone_common::name::{BucketName, KeyName, VolumeName};
use ozone_common::replication::{Redundancy, Replication};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Store;
use ozone_proto::common::v1::{Block, NodeAddress};
use ozone_proto::consensus::v1::{Group, GroupCommand};
use ozone_proto::datanode::v1::{BlockList, DeletedBlocks, StoredBlock};
use ozone_proto::om::v1::{self as om, OmResponse, om_response::Op};
use ozone_proto::scm::v1::{self as scm, scm_request, scm_response};
use parking_lot::Mutex;
use prost::Message;

use super::Datanodes;
use crate::background::key_purge;
use crate::blocks::scm_client::Scm;
use crate::config::Config;
use crate::core::command::Intent;
use crate::core::command::*;
use crate::core::restore::plan;
use crate::core::restore::request::Request;
use crate::core::test_support::whole_key;
use crate::core::{NamespaceView, find_bucket};
use crate::log::{Call, GroupState, Log};
use crate::service::test_support::{LocalLog, node};
use crate::tables::grant::GrantRange;
use crate::tables::key::{self, KeyRow};
use crate::tables::upload::UploadId;
use crate::tables::{bucket, decode};

pub(super) const BLOCK_LENGTH: u64 = 100;
const WRITER: ClientId = ClientId::from_bytes([1; 16]);

/// The workload's buckets, and one that only the tests change.
const BUCKETS: [(&str, Layout, &str); 5] = [
    ("files", Layout::FileSystemOptimized, "THREE"),
    ("versions", Layout::ObjectStore, "ONE"),
    ("coded", Layout::ObjectStore, "rs-3-2-1024k"),
    ("tree", Layout::FileSystemOptimized, "rs-3-2-1024k"),
    ("fixed", Layout::FileSystemOptimized, "rs-3-2-1024k"),
];

impl Log for Arc<LocalLog> {
    async fn propose(&self, call: Call, change: CommandRequest) -> Result<Bytes, Error> {
        (**self).propose(call, change).await
    }

    async fn propose_internal(&self, command: Command) -> Result<Bytes, Error> {
        (**self).propose_internal(command).await
    }

    async fn read_barrier(&self) -> Result<(), Error> {
        (**self).read_barrier().await
    }

    fn view(&self) -> ozone_kvstore::View {
        ozone_kvstore::View::new(self.store())
    }
    fn store(&self) -> Arc<dyn Store> {
        (**self).store()
    }

    fn report_corruption(&self, detail: &str) {
        (**self).report_corruption(detail);
    }

    fn state(&self) -> GroupState {
        (**self).state()
    }

    async fn administer(&self, command: GroupCommand) -> Result<Group, Error> {
        (**self).administer(command).await
    }
}

pub(super) fn address(bucket: &str) -> Address {
    Address { volume: VolumeName::new("vol").unwrap(), bucket: BucketName::new(bucket).unwrap() }
}

pub(super) fn name(key: &str) -> KeyName {
    KeyName::new(key.as_bytes().to_vec()).unwrap()
}

pub(super) fn admin() -> Caller {
    Caller { user: "root".into(), admin: true, ..Caller::default() }
}

/// Returns the update that allows snapshots of the directory `d`.
pub(super) fn allow_snapshots(address: Address) -> UpdateDirectory {
    UpdateDirectory { address, path: name("d"), quota_bytes: None, quota_names: None, snapshottable: Some(true) }
}

#[derive(Clone, Default)]
pub(super) struct Replica {
    pub blocks: BTreeSet<u32>,
    tombstones: BTreeSet<u32>,
}

pub(super) struct Container {
    replication: Replication,
    epoch: u32,
    /// Each member's datanode and replica. A packed container replaces them.
    pub members: Vec<(u8, Replica)>,
    /// The ID under which the datanodes store the blocks.
    stored_as: u64,
    next_local: u32,
    /// The deletes that not all members have applied. A packed container applies none.
    pending: BTreeSet<u32>,
    pub is_open: bool,
}

/// The state of everything except the OM.
pub(super) struct State {
    log: Arc<LocalLog>,
    clock: Arc<ManualClock>,
    pub rng: SeededRng,
    pub containers: BTreeMap<u64, Container>,
    pub down: BTreeSet<u8>,
    /// The maximum number of workload steps before each request.
    pub steps_per_request: u64,
    /// The number of requests after which the SCM fails.
    pub requests_left: u64,
    pub listed: BTreeSet<u64>,
    /// How often each kind of step has succeeded.
    pub successes: BTreeMap<String, u32>,
    next_id: u64,
    next_call: u64,
    /// Grants with a block that was written but not committed.
    grants: Vec<GrantId>,
    uploads: Vec<(Address, KeyName, UploadId)>,
}

pub(super) struct Cluster(pub Mutex<State>);

impl State {
    pub fn new(seed: u64, log: Arc<LocalLog>, clock: Arc<ManualClock>) -> Self {
        let (containers, down, listed, successes, grants, uploads) = Default::default();
        let mut state = Self {
            log,
            clock,
            rng: SeededRng::new(seed),
            containers,
            down,
            steps_per_request: 0,
            requests_left: u64::MAX,
            listed,
            successes,
            next_id: 0,
            next_call: 0,
            grants,
            uploads,
        };
        let quota = Quota { bytes: 1 << 50, ..Quota::default() };
        let volume = address("fixed").volume;
        state.run(Command::CreateVolume { volume, owner: "root".into(), quota, tenant: false }).unwrap();
        for (bucket, layout, replication) in BUCKETS {
            let create = CreateBucket {
                address: address(bucket),
                owner: "root".into(),
                replication: replication.parse().unwrap(),
                memory_durability: false,
                inline: InlinePolicy::Always,
                layout,
                source: None,
                quota: Quota::default(),
                lock: None,
                create_volume: false,
                members: 1,
                settings: Vec::new(),
                tags: Vec::new(),
                root_mode: None,
            };
            state.run(Command::CreateBucket(create)).unwrap();
        }
        let change = BucketChange { versioning: Some(Versioning::Enabled), ..BucketChange::default() };
        state.run(Command::UpdateBucket { address: address("versions"), caller: admin(), change }).unwrap();
        state
    }

    pub fn run(&mut self, command: Command) -> Option<Op> {
        let kind = ozone_fuzz::variant(&command);
        self.next_call += 1;
        let call = Call { client: WRITER, sequence: self.next_call, lowest_unanswered: 0 };
        let request = CommandRequest { caller: admin(), acl_checks: Vec::new(), command };
        let reply = self.log.propose(call, request).now_or_never().unwrap().ok()?;
        *self.successes.entry(kind).or_default() += 1;
        OmResponse::decode(reply).unwrap().op
    }

    fn pick<T: Clone>(&self, items: &[T]) -> Option<T> {
        items.get(self.rng.below(items.len() as u64) as usize).cloned()
    }

    /// Allocates two block IDs, of which only the first is ever written.
    pub fn allocate(&mut self, replication: Replication) -> (u64, u32) {
        let open = self.containers.iter().find(|(_, it)| it.is_open && it.replication == replication);
        let id = open.map(|(id, _)| *id).unwrap_or_else(|| {
            self.next_id += 1;
            self.next_id
        });
        let container = self.containers.entry(id).or_insert_with(|| Container {
            replication,
            epoch: 1,
            members: (1..=replication.replicas() as u8).map(|node| (node, Replica::default())).collect(),
            stored_as: id,
            next_local: 1,
            pending: BTreeSet::new(),
            is_open: true,
        });
        container.next_local += 2;
        container.is_open = container.next_local < 16;
        (id, container.next_local - 2)
    }

    pub fn write(&mut self, (container, local): (u64, u32)) {
        for (_, replica) in &mut self.containers.get_mut(&container).unwrap().members {
            replica.blocks.insert(local);
        }
    }

    /// Acquires a grant and writes one block, as shards or as a small block.
    pub fn write_granted(&mut self, address: &Address) -> (Vec<Block>, Vec<GrantId>) {
        let row = bucket::get(&*self.log.store(), "vol", address.bucket.as_str()).unwrap().unwrap();
        let replication = key::replication_of(row.replication);
        let replication = self.pick(&[replication, replication.small()]).unwrap();
        let (container, first_local) = self.allocate(replication);
        let ranges = vec![GrantRange { container, first_local, count: 2, epoch: 1, epoch_increase: 0 }];
        let acquire = AcquireGrant {
            holder: WRITER,
            replication,
            max_block_length: 1000,
            ranges,
            ttl_ms: 1,
            min_replicas: 1,
            allowance: u64::MAX,
        };
        let Some(Op::Grant(grant)) = self.run(Command::AcquireGrant(acquire)) else { panic!("no grant") };
        self.write((container, first_local));
        self.grants.push(GrantId(grant.id));
        let id = ContainerId::new(container).unwrap().block(first_local).unwrap().get();
        (vec![Block { id, epoch: 1, length: BLOCK_LENGTH, crc32c: 0 }], vec![GrantId(grant.id)])
    }

    /// Writes a key, and returns the container and the local ID of its block.
    pub fn put(&mut self, address: Address, key: KeyName, append: bool) -> (u64, u32) {
        let (blocks, grants) = self.write_granted(&address);
        let id = blocks[0].id;
        self.commit(address, key, (BLOCK_LENGTH, Data::Blocks { blocks, grants, shared: None }), append);
        (id >> 24, id as u32 & 0xff_ffff)
    }

    /// Writes a key that shares all blocks of `source`.
    pub fn copy(&mut self, source: (Address, KeyName), address: Address, key: KeyName) -> Option<Op> {
        let (length, shared) = whole_key(&*self.log.store(), source.0, source.1)?;
        let data = Data::Blocks { blocks: Vec::new(), grants: Vec::new(), shared: Some(shared) };
        let committed = self.commit(address, key, (length, data), false)?;
        *self.successes.entry("copy".into()).or_default() += 1;
        Some(committed)
    }

    /// Restores a whole bucket from a snapshot.
    pub fn restore(&mut self, address: Address, snapshot: &str) -> Option<()> {
        let store = self.log.store();
        let (view, settings) = (NamespaceView::uncached(&*store), Config::default().settings());
        let paths = vec![om::RestorePath::default()];
        let wire = om::StartRestore { snapshot: snapshot.into(), paths, ..Default::default() };
        let request =
            Request::new(address.clone(), None, wire).unwrap().choose_snapshot(&view, self.clock.now_ms()).ok()?;
        let start = plan::start(&view, &settings, (&admin(), None), request).ok()?;
        let Op::Restore(status) = self.run(Command::Restore(start))? else { panic!("no status") };
        let bucket = BucketId(find_bucket(&view, &address).unwrap().id);
        loop {
            let view = NamespaceView::uncached(&*store);
            let steps = plan::next_steps(&view, &settings, (bucket, status.id), None).unwrap();
            if steps.is_empty() {
                *self.successes.entry("restore".into()).or_default() += 1;
                return Some(());
            }
            steps.into_iter().for_each(|step| drop(self.run(Command::Restore(step)).unwrap()));
        }
    }

    fn commit(&mut self, address: Address, key: KeyName, (length, data): (u64, Data), append: bool) -> Option<Op> {
        self.run(Command::CommitKey(CommitKey {
            holder: WRITER,
            address,
            bucket: None,
            key,
            length,
            data,
            intent: if append {
                Intent::Append { checksum: None }
            } else {
                Intent::put("root", ObjectMetadata::default())
            },
            conditions: Conditions::default(),
            members: 1,
        }))
    }

    /// Starts an upload with one part, and returns the container and the local ID of its block.
    pub fn upload(&mut self, address: Address, key: KeyName) -> Option<(u64, u32)> {
        let (blocks, grants) = self.write_granted(&address);
        let id = blocks[0].id;
        self.upload_part(address, key, (BLOCK_LENGTH, None), (blocks, grants))?;
        Some((id >> 24, id as u32 & 0xff_ffff))
    }

    /// Starts an upload with one part, which shares all blocks of `source`.
    pub fn upload_copy(&mut self, source: (Address, KeyName), address: Address, key: KeyName) -> Option<Op> {
        let (length, shared) = whole_key(&*self.log.store(), source.0, source.1)?;
        self.upload_part(address, key, (length, Some(shared)), Default::default())
    }

    fn upload_part(
        &mut self,
        address: Address,
        key: KeyName,
        (length, shared): (u64, Option<Box<SharedBlocks>>),
        (blocks, grants): (Vec<Block>, Vec<GrantId>),
    ) -> Option<Op> {
        let (owner, metadata) = ("root".to_owned(), ObjectMetadata::default());
        let initiate = InitiateUpload { address: address.clone(), key: key.clone(), owner, metadata, random: 7 };
        let Op::UploadInitiated(initiated) = self.run(Command::InitiateUpload(initiate))? else { panic!("no upload") };
        let upload = UploadId::parse(&initiated.upload).unwrap();
        self.uploads.push((address.clone(), key.clone(), upload));
        self.run(Command::CommitPart(CommitPart {
            shared,
            holder: WRITER,
            address,
            key,
            upload,
            part: 1,
            length,
            md5: vec![7; 16].into(),
            checksum: None,
            salt: Bytes::new(),
            overhead: 0,
            blocks,
            grants,
        }))
    }

    /// Completes or aborts the latest upload.
    pub fn end_upload(&mut self, completes: bool) {
        let Some((address, key, upload)) = self.uploads.pop() else { return };
        let parts = vec![om::CompletedPart { part: 1, md5: vec![7; 16].into(), checksum: None }];
        let (checksum, conditions) = Default::default();
        self.run(match completes {
            true => Command::CompleteUpload(CompleteUpload {
                address,
                key,
                upload,
                parts,
                checksum,
                expected_length: 0,
                conditions,
            }),
            false => Command::AbortUpload { address, key, upload },
        });
    }

    /// Opens a file and syncs a block, which may replace the file's last one. The file may stay open.
    fn sync(&mut self, address: Address, path: KeyName) -> Option<Op> {
        let open = OpenFile {
            address: address.clone(),
            path,
            holder: "writer".into(),
            mode: self.pick(&[OpenMode::Append, OpenMode::Append, OpenMode::Overwrite])?,
            metadata: ObjectMetadata::default(),
            require_parent: false,
            call_id: 0,
        };
        self.run(Command::OpenFile(open))?;
        let store = self.log.store();
        let rows = store.scan_prefix(key::TABLE, &[], std::ops::Bound::Unbounded).unwrap();
        let row = rows
            .map(|row| decode::<KeyRow>(key::TABLE, row.unwrap().1).unwrap())
            .max_by_key(|row| row.identity.lease)?;
        let (blocks, grants) = self.write_granted(&address);
        let replaced_blocks = self.rng.below(2).min(row.content.slices.len() as u64);
        self.run(Command::SyncFile(SyncFile {
            holder: WRITER,
            address,
            lease: row.identity.lease,
            offset: row.content.length - replaced_blocks * BLOCK_LENGTH,
            length: BLOCK_LENGTH,
            segments: Vec::new(),
            data: Data::Blocks { blocks, grants, shared: None },
            close: self.rng.below(4) != 0,
            replace_content: false,
            replaced_blocks: replaced_blocks as usize,
            epoch: 0,
            concat_id: 0,
            sets_time: None,
            added: None,
            crc_format: None,
            members: 1,
        }))
    }

    /// Performs one random operation of a client, of the OM's background tasks or of the SCM.
    pub fn step(&mut self) {
        let address = address(self.pick(&BUCKETS[..4]).unwrap().0);
        let paths = ["a", "d/a", "d/b", "d/e/a", "g/a", "d", "g", "d/e", "g/d"].map(name);
        let (file, any, other) = (self.pick(&paths[..5]).unwrap(), self.pick(&paths).unwrap(), self.pick(&paths));
        let (caller, snapshot) = (admin(), self.pick(&["s1", "s2", "d/s3"]).unwrap().to_owned());
        let command = match self.rng.below(30) {
            0..=3 => {
                let append = self.rng.below(4) == 0;
                self.put(address, file, append);
                return;
            }
            4 | 5 => return drop(self.sync(address, file)),
            6 => {
                self.upload(address, file);
                return;
            }
            7 => {
                let completes = self.rng.below(3) != 0;
                return self.end_upload(completes);
            }
            8 | 9 => Command::Rename(Rename::unconditional(address, any, other.unwrap(), true)),
            10 => {
                let recursive = self.rng.below(2) == 0;
                Command::DeletePath { address, path: any, recursive, to_trash: false, condition: None }
            }
            11 => Command::CreateSnapshot { address, caller, name: snapshot },
            12 => Command::DeleteSnapshot { address, caller, name: snapshot },
            13 => Command::ReclaimDirectory { limit: 1 },
            14 => Command::ReclaimSnapshot { limit: 3 },
            15 => Command::ReclaimParts { limit: 1 },
            16 => return drop(self.write_granted(&address)),
            17 | 18 => return self.purge(),
            19 => return self.apply_deletes(false),
            20 => return self.move_replicas(),
            21 => Command::UpdateDirectory(allow_snapshots(address)),
            22..=26 => {
                let bucket = self::address(self.pick(&BUCKETS[2..]).unwrap().0);
                let source = (self.pick(&[address.clone(), bucket]).unwrap(), self.pick(&paths[..5]).unwrap());
                return drop(match self.rng.below(4) {
                    0 => self.upload_copy(source, address, file),
                    _ => self.copy(source, address, file),
                });
            }
            27 | 28 => return self.restore(address, &snapshot).unwrap_or_default(),
            _ => return self.pack(),
        };
        self.run(command);
    }

    /// Ends all grants but the latest, and passes the OM's whole delete queue to the SCM.
    pub fn purge(&mut self) {
        self.clock.advance(3_600_000);
        let grants = self.grants.drain(..self.grants.len().saturating_sub(1)).collect();
        self.run(Command::ExpireGrants { grants });
        let plan = key_purge::plan(&*self.log.store(), self.clock.now_ms()).unwrap();
        for blocks in &plan.containers {
            let locals = blocks.ranges.iter().flat_map(|range| range.first..range.first + range.count);
            self.containers.get_mut(&blocks.container).unwrap().pending.extend(locals);
        }
        if plan.through != 0 {
            self.run(Command::Purged { from: plan.from, through: plan.through });
        }
    }

    /// Applies the pending deletes on all members, or on a random number of them.
    pub fn apply_deletes(&mut self, is_complete: bool) {
        for (_, container) in self.containers.iter_mut().filter(|(id, container)| container.stored_as == **id) {
            let count = if is_complete { usize::MAX } else { self.rng.below(6) as usize };
            for (_, replica) in container.members.iter_mut().take(count) {
                replica.blocks.retain(|local| !container.pending.contains(local));
                replica.tombstones.extend(&container.pending);
            }
            if count >= container.members.len() {
                container.pending.clear();
            }
        }
    }

    fn move_replicas(&mut self) {
        let Some(id) = self.pick(&self.containers.keys().copied().collect::<Vec<_>>()) else { return };
        let container = self.containers.get_mut(&id).unwrap();
        container.epoch += 1;
        container.members.iter_mut().for_each(|(node, _)| *node = node.wrapping_add(5));
    }

    /// Packs or repacks the closed containers of small blocks, and leaves out their deleted blocks.
    pub fn pack(&mut self) {
        for container in self.containers.values_mut().filter(|container| !container.is_open) {
            let (Redundancy::EcSmall(scheme) | Redundancy::EcPacked(scheme)) = container.replication.redundancy else {
                continue;
            };
            let with_data = container.members.iter().take(scheme.code().data());
            let stored: BTreeSet<u32> = with_data.flat_map(|(_, replica)| replica.blocks.clone()).collect();
            let live = &stored - &std::mem::take(&mut container.pending);
            let member = |shard: usize| {
                let blocks = match shard < scheme.code().data() {
                    true => live.iter().copied().filter(|local| scheme.code().column(*local) == shard).collect(),
                    // Parity has the number of a block, which may be deleted later.
                    false => live.last().copied().into_iter().collect(),
                };
                (shard as u8 + 1, Replica { blocks, ..Replica::default() })
            };
            container.members = (0..scheme.code().shards()).map(member).collect();
            container.replication = Redundancy::EcPacked(scheme).into();
            container.epoch += 1;
            container.stored_as += 1 << 20;
            *self.successes.entry("pack".into()).or_default() += 1;
        }
    }

    fn run_workload(&mut self) {
        (0..self.rng.below(self.steps_per_request + 1)).for_each(|_| self.step());
    }

    fn holdings(&self, id: u64) -> scm::Holdings {
        let Some(container) = self.containers.get(&id) else {
            return scm::Holdings { container: id, ..Default::default() };
        };
        let mut deleted = vec![0u8; container.next_local as usize / 8 + 1];
        container.pending.iter().for_each(|local| deleted[*local as usize / 8] |= 1 << (local % 8));
        let info = scm::ContainerInfo {
            id: container.stored_as,
            state: if container.is_open { "OPEN" } else { "CLOSED" }.into(),
            replication: container.replication.to_string(),
            epoch: container.epoch,
            members: container.members.iter().map(|(number, _)| node(*number)).collect(),
            ..Default::default()
        };
        let next_local = container.next_local;
        scm::Holdings {
            container: id,
            stored_in: Some(info),
            next_local,
            deleted: deleted.into(),
            ..Default::default()
        }
    }
}

impl Scm for Cluster {
    fn call(&self, op: scm_request::Op) -> BoxFuture<'_, Result<scm_response::Op, Error>> {
        let mut state = self.0.lock();
        state.run_workload();
        state.requests_left = state.requests_left.saturating_sub(1);
        let response = match op {
            scm_request::Op::CompareMarks(request) => {
                Ok(scm_response::Op::MarksCompared(scm::MarksCompared { marks: request.marks, ..Default::default() }))
            }
            _ if state.requests_left == 0 => Err(Error::invalid("the SCM has failed")),
            scm_request::Op::ListContainers(request) => {
                let ids = state.containers.range(request.after + 1..).take(request.limit as usize);
                let containers = ids.map(|(id, _)| scm::ContainerInfo { id: *id, ..Default::default() }).collect();
                Ok(scm_response::Op::Containers(scm::ContainerList { containers, ..Default::default() }))
            }
            scm_request::Op::GetHoldings(request) => {
                let containers = request.containers.iter().take(5).map(|id| state.holdings(*id)).collect();
                Ok(scm_response::Op::Holdings(scm::HoldingsList { containers, reports_missing: false }))
            }
            other => panic!("unexpected request from the OM: {other:?}"),
        };
        state.run_workload();
        std::future::ready(response).boxed()
    }
}

impl Datanodes for Cluster {
    fn list<'a>(
        &'a self,
        address: &'a NodeAddress,
        id: ContainerId,
        first: u32,
    ) -> BoxFuture<'a, Result<BlockList, Error>> {
        let (mut state, number, end) = (self.0.lock(), address.datanode[0], first + 10);
        if state.rng.below(8) == 0 {
            state.run_workload();
        }
        state.listed.insert(id.get());
        let container = state.containers.values().find(|container| container.stored_as == id.get());
        let replica = container.and_then(|container| container.members.iter().find(|(node, _)| *node == number));
        let response = match replica {
            _ if state.down.contains(&number) => Err(Error::new(ErrorCode::Unavailable, "connection refused")),
            None => Err(Error::new(ErrorCode::ContainerNotFound, "no such container")),
            Some((_, Replica { blocks, tombstones })) => {
                let stored = |local: &u32| StoredBlock { local: *local, length: 100, ..Default::default() };
                let deleted = |local: &u32| DeletedBlocks { first: *local, count: 1 };
                Ok(BlockList {
                    blocks: blocks.range(first..end).map(stored).collect(),
                    deleted: tombstones.range(first..end).map(deleted).collect(),
                    next: if first == 0 { end } else { 0 },
                    damaged: false,
                })
            }
        };
        std::future::ready(response).boxed()
    }
}
