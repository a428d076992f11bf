//! Tests of an SCM that starts on older state and of datanodes that start on older files, over real connections.

use std::sync::Arc;

use ozone_common::env::Env;
use ozone_common::env::mem_disk::MemDisk;
use ozone_common::peer::PeerRole;
use ozone_common::{ErrorCode, Result, RetryClass};
use ozone_kvstore::mem::MemStore;
use ozone_kvstore::{Batch, Store};
use ozone_proto::consensus::v1::LogMark;
use ozone_proto::scm::v1::{self as wire, NodeReport, node_command, scm_request, scm_response};
use ozone_rpc::session::Identity;
use ozone_rpc::startup::Listeners;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;
use tonic::Streaming;

use crate::core::Command;
use crate::core::marks::{MarkChange, NodeProgress};
use crate::log::Wakeups;
use crate::log_test::LocalLog;
use crate::observe::nodes::ObservedNode;
use crate::scm::Scm;
use crate::server;
use crate::tables::sequence::Sequence;
use crate::tables::{TABLES, marks};
use crate::test_support::{Caller, DEADLINE, config, empty_report, open_with, registration, secret, wait_until};

struct Fixture {
    scm: Arc<Scm>,
    log: Arc<LocalLog>,
    address: std::net::SocketAddr,
    om: Caller,
    _stop: DropGuard,
}

struct Datanode {
    reports: mpsc::Sender<NodeReport>,
    commands: Streaming<wire::NodeCommand>,
}

fn empty_store() -> MemStore {
    MemStore::new(Arc::new(MemDisk::new()), &TABLES)
}

impl Fixture {
    async fn start(store: MemStore) -> Self {
        let (wakeups, shutdown) = (Arc::new(Wakeups::default()), CancellationToken::new());
        let (log, config) = (Arc::new(LocalLog::with_store(store, wakeups.clone())), config());
        let listeners = Listeners::bind(&config.rpc_bind, &config.http_bind, config.security_enabled).await.unwrap();
        let served = server::serve(
            config,
            secret(),
            Env::system(),
            listeners,
            None,
            log.clone(),
            wakeups,
            None,
            shutdown.clone(),
        );
        let (handle, scm) = served.await.unwrap();
        let address = handle.rpc_address();
        let om = Caller::connect(vec![address.to_string()], Identity::Role(PeerRole::Om, secret()));
        Self { scm, log, address, om, _stop: shutdown.drop_guard() }
    }

    fn backup(&self) -> MemStore {
        let (store, copy, mut batch) = (self.scm.log.store(), empty_store(), Batch::new());
        for (table, _) in TABLES {
            for row in store.scan_prefix(table, b"", std::ops::Bound::Unbounded).unwrap() {
                let (key, value) = row.unwrap();
                batch.put(table, key, value);
            }
        }
        copy.write(&batch).unwrap();
        copy
    }

    async fn connect(&self, number: u8, incarnation: u8, first: NodeReport) -> Datanode {
        let first = NodeReport { register: Some(registration(number, incarnation, &secret())), full: true, ..first };
        let (reports, mut commands) = open_with(self.address, first).await.unwrap();
        let first_command = commands.message().await.unwrap().unwrap().command;
        assert!(matches!(first_command, Some(node_command::Command::Registered(_))), "{first_command:?}");
        let id = ozone_common::id::DatanodeId::from_bytes([number; 16]);
        wait_until("the report is processed", || async {
            self.scm.observed.lock().nodes.get(id).is_some_and(|node| node.has_full_report)
        })
        .await;
        Datanode { reports, commands }
    }

    async fn connect_three(&self, incarnation: u8, marks: wire::NodeMarks) -> Vec<Datanode> {
        let mut nodes = Vec::new();
        for number in 1..=3 {
            nodes.push(self.connect(number, incarnation, NodeReport { marks: Some(marks), ..empty_report() }).await);
        }
        wait_until("safe mode ends", || async { !self.scm.observed.lock().safe_mode.is_on() }).await;
        nodes
    }

    async fn allocate(&self, marks: Option<wire::Marks>) -> Result<wire::AllocatedBlocks> {
        let replication = "RATIS/THREE".into();
        let request =
            wire::AllocateBlocks { replication, count: 4, max_block_length: 1024, marks, ..Default::default() };
        match self.om.call(scm_request::Op::AllocateBlocks(request)).await? {
            scm_response::Op::AllocatedBlocks(allocated) => Ok(allocated),
            other => panic!("{other:?}"),
        }
    }

    async fn status(&self) -> wire::RollbackReport {
        super::calls::status(&self.scm).await.unwrap()
    }

    async fn assert_fenced(&self, cause: &str) {
        for error in [self.allocate(None).await.unwrap_err(), self.om.delete(1, 1, 1, 1).await.unwrap_err()] {
            assert_eq!((error.code, error.retry), (ErrorCode::SafeMode, RetryClass::Never), "{error}");
            assert!(error.message.contains(cause) && error.message.contains("newest data directories"), "{error}");
        }
        assert_eq!(self.scm.leadership.current(), None, "background work is suspended");
    }
}

/// Sends `report` as the datanode's heartbeat until the handle is dropped.
fn repeat_report(node: &Datanode, report: NodeReport) -> AbortOnDropHandle<()> {
    let reports = node.reports.clone();
    AbortOnDropHandle::new(tokio::spawn(async move {
        while reports.send(report.clone()).await.is_ok() {
            tokio::time::sleep(config().heartbeat.duration()).await;
        }
    }))
}

fn report_with_replica(container: u64) -> NodeReport {
    let state = wire::ReplicaState::Open as i32;
    let replica =
        wire::ContainerReplicaReport { container, state, epoch: 1, blocks: 1, place: 1, ..Default::default() };
    NodeReport { containers: vec![replica], ..empty_report() }
}

#[tokio::test]
async fn each_kind_of_evidence_fences_an_older_scm() {
    let newer = Fixture::start(empty_store()).await;
    let _nodes = newer.connect_three(1, wire::NodeMarks::default()).await;
    newer.allocate(None).await.unwrap();
    let [for_om, for_mark, for_replica, for_term] = std::array::from_fn(|_| newer.backup());
    let marks = newer.allocate(None).await.unwrap().marks;
    newer.allocate(marks).await.expect("the SCM that issued the mark is not behind");

    let older = Fixture::start(for_om).await;
    older.allocate(marks).await.unwrap_err();
    older.assert_fenced("the OM has seen command").await;

    let report_with_marks = |marks| NodeReport { marks: Some(marks), ..empty_report() };
    for (backup, report, cause) in [
        (for_mark, report_with_marks(wire::NodeMarks { marks, ..Default::default() }), "has seen command"),
        (empty_store(), report_with_marks(wire::NodeMarks { marks, ..Default::default() }), "has seen command"),
        (for_replica, report_with_replica(500), "has seen container 500"),
        (for_term, report_with_marks(wire::NodeMarks { scm_term: 7, ..Default::default() }), "an SCM of term 7"),
    ] {
        let older = Fixture::start(backup).await;
        drop(older.connect(1, 2, report).await);
        older.assert_fenced(cause).await;
        assert!(older.status().await.scm_behind.contains(cause));
    }
}

#[tokio::test]
async fn an_accepted_rollback_reuses_no_id_and_blocks_no_delete() {
    let newer = Fixture::start(empty_store()).await;
    let _nodes = newer.connect_three(1, wire::NodeMarks::default()).await;
    let recorded = newer.allocate(None).await.unwrap().ranges[0].container;
    let backup = newer.backup();
    let marks = newer.allocate(None).await.unwrap().marks;
    let unrecorded = 500;

    let older = Fixture::start(backup).await;
    let accept = wire::AcceptRollback { scm: true, datanodes: false };
    assert_eq!(super::calls::accept(&older.scm, &accept).await.unwrap_err().code, ErrorCode::InvalidArgument);
    let nodes = older.connect_three(1, wire::NodeMarks { marks, ..Default::default() }).await;
    nodes[0].reports.send(report_with_replica(unrecorded)).await.unwrap();
    wait_until("the replica is reported", || async { older.status().await.unrecorded_containers == 1 }).await;
    let report = super::calls::accept(&older.scm, &accept).await.unwrap();
    assert_eq!((report.scm_behind.as_str(), report.unrecorded_containers), ("", 1));

    let allocated = older.allocate(marks).await.unwrap();
    assert!(allocated.ranges.iter().all(|range| range.container > unrecorded), "{allocated:?}");
    older.om.delete(1, recorded, 1000, 5).await.expect("the lost history may have issued these ids");
    older.om.delete(2, unrecorded, 1, 1).await.expect("a container without a record does not block the queue");
    newer.allocate(allocated.marks).await.expect_err("the SCM with the abandoned history is now behind");
}

#[tokio::test]
async fn container_without_a_record_is_pruned_only_while_all_datanodes_and_disks_are_up() {
    let fixture = Fixture::start(empty_store()).await;
    let (mut nodes, id) = (fixture.connect_three(1, wire::NodeMarks::default()).await, 500);
    let state = wire::ReplicaState::Closed as i32;
    let placeholder = wire::ContainerReplicaReport { container: id, state, epoch: 1, ..Default::default() };
    nodes[0].reports.send(NodeReport { containers: vec![placeholder], ..empty_report() }).await.unwrap();
    let last = nodes.pop().unwrap();
    let _heartbeats = [&nodes[0], &nodes[1]].map(|node| repeat_report(node, empty_report()));
    let mut with_failed_disk = empty_report();
    with_failed_disk.volumes.push(wire::DiskVolumeReport { failed: true, ..Default::default() });
    let last_heartbeats = repeat_report(&last, with_failed_disk);
    wait_until("the SCM is behind", || async { !fixture.status().await.scm_behind.is_empty() }).await;
    super::calls::accept(&fixture.scm, &wire::AcceptRollback { scm: true, datanodes: false }).await.unwrap();
    wait_until("the container is examined", || async { fixture.status().await.unadoptable == [id] }).await;

    let admin = Caller::connect(vec![fixture.address.to_string()], Identity::User("root".into()));
    let prune = || admin.call(scm_request::Op::PruneContainers(wire::PruneContainers { containers: vec![id] }));
    let assert_refused = async || {
        let error = prune().await.unwrap_err();
        assert!(error.message.contains("is down or has a failed disk"), "{error}");
    };
    let is_last = |matches: fn(&ObservedNode) -> bool| {
        let last = ozone_common::id::DatanodeId::from_bytes([3; 16]);
        std::future::ready(fixture.scm.observed.lock().nodes.get(last).is_some_and(matches))
    };
    wait_until("the failed disk is known", || is_last(|node| node.volumes.iter().any(|volume| volume.failed))).await;
    assert_refused().await;
    drop((last, last_heartbeats));
    wait_until("the datanode is disconnected", || is_last(|node| node.stream == 0)).await;
    assert_refused().await;

    let last = fixture.connect(3, 2, empty_report()).await;
    let _last_heartbeats = repeat_report(&last, empty_report());
    wait_until("the container is pruned", || async { prune().await.is_ok() }).await;
    assert!(fixture.status().await.unadoptable.is_empty());
}

#[tokio::test]
async fn the_mark_of_the_om_is_replaced_only_by_an_om_that_verified_it() {
    let fixture = Fixture::start(empty_store()).await;
    let mark = |sequence| Some(LogMark { sequence, ..Default::default() });
    let compare = async |om, om_verified, witnessed: Option<LogMark>| {
        let (marks, witnessed_verified) =
            (Some(wire::Marks { om, ..Default::default() }), witnessed.into_iter().collect());
        let reply = super::calls::compare(
            &fixture.scm,
            &wire::CompareMarks { marks, om_verified, witnessed_verified, ..Default::default() },
        )
        .await;
        reply.map(|reply| (reply.marks.unwrap().om, reply.om_witnessed.first().copied())).unwrap()
    };
    assert_eq!(compare(mark(5), None, None).await, (mark(0), None));
    assert!(!fixture.status().await.knows_om);
    assert_eq!(compare(mark(5), mark(0), None).await, (mark(5), None));
    assert_eq!(compare(mark(9), mark(4), None).await, (mark(5), None));
    assert_eq!(compare(mark(9), mark(5), None).await, (mark(9), None));
    assert!(fixture.status().await.knows_om);

    let next_mark = async |node: &mut Datanode| {
        let sent = tokio::time::timeout(DEADLINE, node.commands.message()).await.unwrap().unwrap().unwrap().command;
        let Some(node_command::Command::Marks(sent)) = sent else { panic!("{sent:?}") };
        sent.om
    };
    // This mark is from a history that the OM has overtaken, so only the OM can verify that its own history contains
    // it.
    let other = Some(LogMark { term: 1, sequence: 7, ..Default::default() });
    let marks = wire::NodeMarks { marks: Some(wire::Marks { om: other, ..Default::default() }), ..Default::default() };
    let mut node = fixture.connect(1, 1, NodeReport { marks: Some(marks), ..empty_report() }).await;
    assert_eq!(next_mark(&mut node).await, None, "the datanode keeps its mark");
    assert_eq!(compare(mark(12), mark(9), None).await, (mark(9), other));
    assert_eq!(compare(mark(12), mark(9), other).await, (mark(12), None));
    while next_mark(&mut node).await != mark(12) {}

    fixture
        .om
        .call(scm_request::Op::QueueDeletes(wire::QueueDeletes { om_sequence: 11, ..Default::default() }))
        .await
        .unwrap();
    compare(Some(LogMark { recovery: 1, sequence: 99, ..Default::default() }), mark(12), None).await;
    assert_eq!(
        Sequence::OmDelete.last(&*fixture.scm.log.store()).unwrap(),
        0,
        "new deletes are not mistaken for retries"
    );
}

#[tokio::test]
async fn datanodes_on_older_files_are_listed_with_the_containers_that_depend_on_them() {
    let fixture = Fixture::start(empty_store()).await;
    let saved = |saves| wire::NodeMarks { saves, saves_at_start: saves, ..Default::default() };
    let nodes = fixture.connect_three(1, saved(10)).await;
    let container = fixture.allocate(None).await.unwrap().ranges[0].container;
    nodes[0].reports.send(report_with_replica(container)).await.unwrap();
    let stored =
        |number| marks::node(&*fixture.scm.log.store(), ozone_common::id::DatanodeId::from_bytes([number; 16]));
    wait_until("progress is stored", || async { (1..=3).all(|number| stored(number).unwrap().saves == 10) }).await;
    let is_reported =
        || crate::core::invariants::containers(&*fixture.scm.log.store()).unwrap().values().any(|c| c.reported);
    wait_until("the container is reported", || async { is_reported() }).await;
    drop(nodes);
    wait_until("the streams end", || async { fixture.scm.queues.nodes().is_empty() }).await;

    let restart = async |number, incarnation, saves| {
        let node = fixture
            .connect(number, incarnation, NodeReport { marks: Some(saved(saves)), ..report_with_replica(container) })
            .await;
        wait_until("the restart is stored", || async { stored(number).unwrap().incarnation[0] == incarnation }).await;
        (node, fixture.status().await)
    };
    let (node, plain) = restart(1, 2, 10).await;
    assert_eq!(plain, wire::RollbackReport::default());
    drop(node);
    wait_until("the stream ends", || async { fixture.scm.queues.nodes().is_empty() }).await;
    let (_first, _) = restart(1, 3, 9).await;
    let (_second, two) = restart(2, 3, 0).await;
    assert_eq!((two.datanodes.len(), two.affected_containers), (2, 0));
    let (_third, all) = restart(3, 3, 9).await;
    assert_eq!((all.datanodes.len(), all.some_affected), (3, vec![container]));

    let accept = wire::AcceptRollback { scm: false, datanodes: true };
    assert_eq!(super::calls::accept(&fixture.scm, &accept).await.unwrap(), wire::RollbackReport::default());
}

#[tokio::test]
async fn container_opened_before_a_start_is_logged_is_not_affected() {
    let saved = |saves| wire::NodeMarks { saves, saves_at_start: saves, ..Default::default() };
    // Datanodes with older marks stay listed, and datanodes without marks are cleared.
    for (saves, listed) in [(9, 3), (0, 0)] {
        let fixture = Fixture::start(empty_store()).await;
        let are_logged = |incarnation: u8| {
            let ids = [1, 2, 3].map(|number| ozone_common::id::DatanodeId::from_bytes([number; 16]));
            let stored = ids.map(|id| marks::node(&*fixture.scm.log.store(), id).unwrap());
            std::future::ready(stored.iter().all(|mark| mark.incarnation.first() == Some(&incarnation)))
        };
        let nodes = fixture.connect_three(1, saved(10)).await;
        wait_until("the first starts are logged", || are_logged(1)).await;
        drop(nodes);
        wait_until("the streams end", || async { fixture.scm.queues.nodes().is_empty() }).await;

        *fixture.log.refuses.lock() = Some(|command| matches!(command, Command::Marks(MarkChange::RecordNodes(_))));
        let nodes = fixture.connect_three(2, saved(saves)).await;
        let _heartbeats = Vec::from_iter(nodes.iter().map(|node| repeat_report(node, empty_report())));
        let container = fixture.allocate(None).await.unwrap().ranges[0].container;
        nodes[0].reports.send(report_with_replica(container)).await.unwrap();
        let is_reported =
            || crate::core::invariants::containers(&*fixture.scm.log.store()).unwrap().values().any(|c| c.reported);
        wait_until("the container is reported", || async { is_reported() }).await;
        *fixture.log.refuses.lock() = None;
        wait_until("the second starts are logged", || are_logged(2)).await;

        assert_eq!(fixture.status().await.affected_containers, 0, "{saves}");
        wait_until("the list is final", || async { fixture.status().await.datanodes.len() == listed }).await;
    }
}

#[tokio::test]
async fn datanode_gets_marks_only_after_its_start_is_logged() {
    let fixture = Fixture::start(empty_store()).await;
    let report = |saves| NodeReport {
        marks: Some(wire::NodeMarks { saves, saves_at_start: saves, ..Default::default() }),
        ..empty_report()
    };
    let await_marks = async |node: &mut Datanode| {
        while !matches!(node.commands.message().await.unwrap().unwrap().command, Some(node_command::Command::Marks(_)))
        {
        }
    };
    let mut earlier = fixture.connect(1, 1, report(10)).await;
    tokio::time::timeout(DEADLINE, await_marks(&mut earlier)).await.unwrap();
    drop(earlier);
    wait_until("the stream ends", || async { fixture.scm.queues.nodes().is_empty() }).await;

    // With new marks, this datanode would count 10 saves again, and its next start would look ordinary.
    *fixture.log.refuses.lock() = Some(|command| matches!(command, Command::Marks(MarkChange::RecordNodes(_))));
    let mut older = fixture.connect(1, 2, report(9)).await;
    let _heartbeats = repeat_report(&older, report(9));
    let early = tokio::time::timeout(std::time::Duration::from_secs(1), await_marks(&mut older)).await;
    assert!(early.is_err(), "the marks came before the start was logged");
    *fixture.log.refuses.lock() = None;
    tokio::time::timeout(DEADLINE, await_marks(&mut older)).await.unwrap();
    assert_eq!(fixture.status().await.datanodes.len(), 1);
}

#[tokio::test]
async fn late_report_of_an_earlier_process_is_no_rollback() {
    let fixture = Fixture::start(empty_store()).await;
    let id = ozone_common::id::DatanodeId::from_bytes([1; 16]);
    let stored = || marks::node(&*fixture.scm.log.store(), id).unwrap();
    let report = |saves_at_start, saves| NodeReport {
        marks: Some(wire::NodeMarks { saves, saves_at_start, ..Default::default() }),
        ..empty_report()
    };
    let earlier = fixture.connect(1, 1, report(0, 10)).await;
    wait_until("progress is stored", || async { stored().saves == 10 }).await;
    let earlier_stream = fixture.scm.queues.stream(id).unwrap();
    drop(earlier);
    wait_until("the stream ends", || async { fixture.scm.queues.nodes().is_empty() }).await;

    let _later = fixture.connect(1, 2, report(10, 11)).await;
    assert!(!fixture.scm.process_report(id, earlier_stream, report(0, 10)));
    assert_eq!(fixture.scm.witnesses.0.lock().nodes[&id].marks.saves_at_start, 10);
    wait_until("the restart is stored", || async { stored().incarnation[0] == 2 }).await;
    assert_eq!(fixture.status().await, wire::RollbackReport::default());

    // A new leader that has not heard from the later process logs what the earlier one reported.
    let (before, incarnation) = (stored(), vec![1; 16].into());
    let progress = NodeProgress { node: id, incarnation, saves_at_start: 0, saves: 10 };
    fixture.scm.log.propose(None, Command::Marks(MarkChange::RecordNodes(vec![progress]))).await.unwrap();
    assert_eq!(stored(), before);
    assert_eq!(fixture.status().await, wire::RollbackReport::default());
}
