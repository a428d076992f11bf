//! Fakes for tests of the service and the background loops: an in-memory log with one member, and an SCM.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ozone_common::env::mem_disk::MemDisk;
use ozone_common::env::{Clock, Env, ManualClock, SeededRng};
use ozone_common::id::ClientId;
use ozone_common::{Error, ErrorCode};
use ozone_consensus::executor::{Executor, Stamp};
use ozone_kvstore::Store;
use ozone_kvstore::mem::MemStore;
use ozone_proto::common::v1::{BlockRange, NodeAddress};
use ozone_proto::consensus::v1::{Group as GroupReply, GroupCommand};
use ozone_proto::scm::v1::{self as scm, scm_request, scm_response};
use parking_lot::Mutex;

use crate::background::Wakers;
use crate::blocks::scm_client::Scm;
use crate::core::command::{Command, CommandRequest};
use crate::core::{Core, NamespaceView, Settings, execute};
use crate::log::{Call, GroupState, Log};
use crate::tables::{LAYOUT, TABLES};

/// An in-memory log that executes and applies each command immediately. A retried call gets its first reply.
pub(crate) struct LocalLog {
    pub store: Arc<dyn Store>,
    clock: Arc<dyn Clock>,
    settings: Settings,
    wakers: Arc<Wakers>,
    inner: Mutex<(u64, BTreeMap<(ClientId, u64), Result<Bytes, Error>>)>,
    pub members: AtomicU64,
    pub term: AtomicU64,
    pub is_leader: AtomicBool,
    pub layout: AtomicU32,
}

impl LocalLog {
    pub fn new(clock: Arc<dyn Clock>, settings: Settings, wakers: Arc<Wakers>) -> Self {
        let store = Arc::new(MemStore::new(Arc::new(MemDisk::new()), TABLES));
        Self {
            store,
            clock,
            settings,
            wakers,
            inner: Mutex::default(),
            members: AtomicU64::new(1),
            is_leader: AtomicBool::new(true),
            term: AtomicU64::new(1),
            layout: AtomicU32::new(LAYOUT),
        }
    }

    fn execute(&self, call: Option<Call>, change: CommandRequest) -> Result<Bytes, Error> {
        let mut inner = self.inner.lock();
        let id = call.map(|call| (call.client, call.sequence));
        if let Some(reply) = id.and_then(|id| inner.1.get(&id)) {
            return reply.clone();
        }
        inner.0 = Core::sequence_floor(&change).max(inner.0 + 1);
        let term = self.term.load(Ordering::SeqCst);
        let stamp = Stamp {
            now_ms: self.clock.now_ms(),
            previous_ms: 0,
            term,
            sequence: inner.0,
            layout: self.layout.load(Ordering::SeqCst),
        };
        let effects = execute(&self.settings, &NamespaceView::uncached(&*self.store), stamp, change)
            .map_err(|error| crate::error::store(&error))?;
        self.store.write(&effects.rows).map_err(|error| crate::error::store(&error))?;
        effects.hints.into_iter().for_each(|hint| self.wakers.wake(hint));
        if let Some(id) = id {
            inner.1.insert(id, effects.reply.clone());
        }
        effects.reply
    }
}

impl Log for LocalLog {
    async fn propose(&self, call: Call, change: CommandRequest) -> Result<Bytes, Error> {
        self.execute(Some(call), change)
    }
    async fn propose_internal(&self, command: Command) -> Result<Bytes, Error> {
        self.execute(None, command.into())
    }
    async fn read_barrier(&self) -> Result<(), Error> {
        Ok(())
    }
    fn view(&self) -> ozone_kvstore::View {
        ozone_kvstore::View::new(self.store())
    }
    fn store(&self) -> Arc<dyn Store> {
        self.store.clone()
    }
    fn report_corruption(&self, detail: &str) {
        panic!("the in-memory store is corrupt: {detail}");
    }
    fn state(&self) -> GroupState {
        let members = self.members.load(Ordering::SeqCst) as u32;
        GroupState {
            term: 1,
            applied: self.inner.lock().0,
            leader: self.is_leader.load(Ordering::SeqCst),
            has_leader: true,
            voter: true,
            voters: members,
        }
    }
    fn layout(&self) -> Result<Option<u32>, crate::core::CoreError> {
        Ok(Some(self.layout.load(Ordering::SeqCst)))
    }
    async fn require_leader(&self) -> Result<(), Error> {
        let mut error = Error::new(ErrorCode::NotLeader, "the in-memory log is a follower");
        error.leader = Some("leader:9862".to_owned());
        if self.state().leader { Ok(()) } else { Err(error) }
    }
    async fn administer(&self, _command: GroupCommand) -> Result<GroupReply, Error> {
        Err(Error::new(ErrorCode::NotSupported, "the in-memory log has no Raft group"))
    }
}

/// A fake SCM that opens any number of containers on datanodes 1 to 3, each with `blocks_per_container` blocks.
pub(crate) struct FakeScm {
    pub blocks_per_container: u32,
    pub down: AtomicBool,
    pub calls: Mutex<Vec<scm_request::Op>>,
    /// The next local block ID, the epoch and the member datanodes of each container.
    pub containers: Mutex<BTreeMap<u64, (u32, u32, Vec<NodeAddress>)>>,
    /// Containers that are no longer open.
    pub closed: Mutex<Vec<u64>>,
    /// The delete requests received so far.
    pub deletes: Mutex<Vec<scm::QueueDeletes>>,
    /// The response to `CompareMarks`. With `None`, the SCM confirms the OM's marks.
    pub marks: Mutex<Option<scm::MarksCompared>>,
    /// The bytes that still fit with any replication, of a capacity of 100 MB.
    pub usable_free: Mutex<u64>,
    /// The free bytes of all disks.
    pub available: Mutex<u64>,
}

pub(crate) fn node(number: u8) -> NodeAddress {
    NodeAddress { datanode: vec![number; 16].into(), host: format!("dn{number}"), data_port: 9859 }
}

impl FakeScm {
    pub fn new(blocks_per_container: u32) -> Self {
        Self {
            blocks_per_container,
            down: AtomicBool::new(false),
            calls: Mutex::default(),
            containers: Mutex::default(),
            closed: Mutex::default(),
            deletes: Mutex::default(),
            marks: Mutex::default(),
            usable_free: Mutex::new(100_000_000),
            available: Mutex::new(1 << 40),
        }
    }

    pub fn count(&self, predicate: fn(&scm_request::Op) -> bool) -> usize {
        self.calls.lock().iter().filter(|op| predicate(op)).count()
    }

    fn info(&self, id: u64, (_, epoch, members): &(u32, u32, Vec<NodeAddress>)) -> scm::ContainerInfo {
        let state = if self.closed.lock().contains(&id) { "CLOSING" } else { "OPEN" }.into();
        scm::ContainerInfo { id, state, epoch: *epoch, members: members.clone(), ..Default::default() }
    }

    fn handle(&self, op: scm_request::Op) -> Result<scm_response::Op, Error> {
        self.calls.lock().push(op.clone());
        if self.down.load(Ordering::SeqCst) {
            return Err(Error::new(ErrorCode::SafeMode, "too few datanodes"));
        }
        let mut containers = self.containers.lock();
        Ok(match op {
            scm_request::Op::AllocateBlocks(request) => {
                let (mut ranges, mut remaining) = (Vec::new(), request.count);
                while remaining > 0 {
                    let capacity = self.blocks_per_container;
                    let is_open = |id: &u64| !self.closed.lock().contains(id);
                    let open =
                        containers.iter().rfind(|(id, (next, ..))| *next < capacity && is_open(id)).map(|(id, _)| *id);
                    let id = open.unwrap_or(containers.len() as u64 + 1);
                    let nodes = [1, 2, 3].map(node).into_iter().filter(|n| !request.exclude.contains(&n.datanode));
                    let entry = containers.entry(id).or_insert_with(|| (0, 1, nodes.collect()));
                    let count = remaining.min(capacity - entry.0);
                    ranges.push(BlockRange {
                        container: id,
                        first_local: entry.0,
                        count,
                        epoch: entry.1,
                        replicas: entry.2.clone(),
                        token: None,
                    });
                    entry.0 += count;
                    remaining -= count;
                }
                let marks = scm::Marks { container: containers.len() as u64, ..Default::default() };
                let marks = self.marks.lock().is_some().then_some(marks);
                scm_response::Op::AllocatedBlocks(scm::AllocatedBlocks { ranges, min_replicas: 2, marks })
            }
            scm_request::Op::GetContainers(request) => {
                let existing =
                    request.containers.iter().filter_map(|id| containers.get(id).map(|entry| self.info(*id, entry)));
                scm_response::Op::Containers(scm::ContainerList {
                    containers: existing.collect(),
                    ..Default::default()
                })
            }
            scm_request::Op::ReportFailedReplicas(request) => {
                let entry = containers.get_mut(&request.container).expect("unknown container");
                if entry.1 == request.epoch {
                    entry.1 += 1;
                    entry.2.retain(|node| !request.failed.contains(&node.datanode));
                }
                scm_response::Op::Container(self.info(request.container, entry))
            }
            scm_request::Op::QueueDeletes(request) => {
                self.deletes.lock().push(request);
                scm_response::Op::Empty(scm::Empty {})
            }
            scm_request::Op::GetHoldings(request) => {
                let unrecorded = |container| scm::Holdings { container, ..Default::default() };
                let containers = request.containers.into_iter().map(unrecorded).collect();
                scm_response::Op::Holdings(scm::HoldingsList { containers, reports_missing: false })
            }
            scm_request::Op::ListNodes(_) => {
                let volumes = vec![scm::DiskVolumeReport { available: *self.available.lock(), ..Default::default() }];
                let nodes = vec![scm::NodeInfo { volumes, ..Default::default() }];
                scm_response::Op::Nodes(scm::NodeList { nodes })
            }
            scm_request::Op::CheckReplication(_) => scm_response::Op::WriteTolerance(scm::WriteTolerance {
                usable_free: *self.usable_free.lock(),
                usable_capacity: 100_000_000,
                ..Default::default()
            }),
            scm_request::Op::SafeModeStatus(_) => scm_response::Op::SafeMode(scm::SafeModeReply::default()),
            scm_request::Op::CompareMarks(request) => {
                let mut state = self.marks.lock();
                let mut confirming = scm::MarksCompared { marks: request.marks, ..Default::default() };
                let state = state.as_mut().unwrap_or(&mut confirming);
                let stored = state.marks.get_or_insert_default().om.get_or_insert_default();
                if request.om_verified == Some(*stored) {
                    *stored = request.marks.and_then(|marks| marks.om).unwrap_or_default();
                }
                scm_response::Op::MarksCompared(state.clone())
            }
            other => panic!("unexpected request from the OM: {other:?}"),
        })
    }
}

impl Scm for FakeScm {
    fn call(&self, op: scm_request::Op) -> BoxFuture<'_, Result<scm_response::Op, Error>> {
        let response = self.handle(op);
        async move { response }.boxed()
    }
}

/// Returns an environment with an in-memory disk, a seeded RNG and a manual clock.
pub(crate) fn env(clock: &Arc<ManualClock>) -> Env {
    Env { clock: clock.clone(), rng: Arc::new(SeededRng::new(1)), disk: Arc::new(MemDisk::new()) }
}
