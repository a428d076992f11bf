//! Tests when the packer begins packings, on an SCM without network connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ozone_common::env::{Env, ManualClock};
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_kvstore::Batch;
use ozone_proto::scm::v1::node_command::Command as NodeCommand;
use ozone_proto::scm::v1::{
    AcceptContainerLoss, ContainerReplicaReport, CountLiveBlocks, DiskVolumeReport, LiveBlocks, NodeReport,
    PackContainer, PruneContainers, ReplicaState,
};
use tokio::sync::mpsc;

use super::packer::{Packer, concurrency_max};
use super::queue::Outgoing;
use super::reconcile::{accept_loss, delete_unreferenced};
use crate::core::Command;
use crate::core::packing::Step;
use crate::log::{ReplicatedLog, Wakeups};
use crate::log_test::LocalLog;
use crate::scm::Scm;
use crate::service::admin;
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::container_mark::Mark;
use crate::tables::deleted_block::Range;
use crate::tables::node::Node;
use crate::tables::packing::{self, Packing};
use crate::tables::recovery::Recovery;
use crate::tables::sequence::Sequence;
use crate::test_support::{config, empty_report, secret};

/// The time at which [`LocalLog`] executes commands, to within a second.
const START_MS: u64 = 1_000_000;
const MIB: u64 = 1 << 20;
const DAY_MS: u64 = 86_400_000;
/// The blocks in each shard of a packed container, which has three shards with data.
const SHARD_BLOCKS: u32 = 100;
/// The packed container of the original container `n` is `PACKED + n`.
const PACKED: u64 = 100_000;

fn id(n: u64) -> ContainerId {
    ContainerId::new(n).unwrap()
}

fn node(n: u32) -> DatanodeId {
    DatanodeId::from_bytes([n as u8; 16])
}

fn closed(n: u64, replication: &str) -> Container {
    let replication: ozone_common::replication::Replication = replication.parse().unwrap();
    Container {
        id: id(n),
        state: ContainerState::Closed,
        replication,
        epoch: 1,
        members: (1..=replication.replicas() as u32).map(node).collect(),
        reserved_bytes: 5,
        next_local: 1000,
        opened_ms: 1,
        spent_ms: 1,
        reported: true,
        large_blocks: false,
        mark: None,
    }
}

/// A leader with five datanodes, and therefore four slots for packings.
struct Fixture {
    scm: Arc<Scm>,
    log: Arc<LocalLog>,
    packer: Packer,
    lag_seconds: Arc<AtomicU64>,
    om_sequence: u64,
    /// The commands to all datanodes.
    commands: mpsc::Receiver<Outgoing>,
}

impl Fixture {
    /// The containers `1..=packed` are packed. They are followed by unpacked ones with the given bytes.
    async fn new(packed: u64, unpacked: &[u64]) -> Self {
        let wakeups = Arc::new(Wakeups::default());
        let log = Arc::new(LocalLog::new(wakeups.clone()));
        let (mut rows, mut stored) = (Batch::new(), Vec::new());
        for n in 1..=packed {
            closed(n, "EC-SMALL/rs-3-2-1024k").to_deleting(1).put(&mut rows, None);
            let mark = Some(Mark { shards: vec![SHARD_BLOCKS; 5], is_final: true, ..Mark::default() });
            stored.push((Container { mark, ..closed(PACKED + n, "EC-PACKED/rs-3-2-1024k") }, 1 << 20));
            let (container, packed, next) = (id(n), Some(id(PACKED + n)), None);
            Packing {
                container,
                packed,
                next,
                is_written: false,
                excluded_through: 0,
                deleted: 0,
                deleted_since_ms: 0,
            }
            .put(&mut rows);
        }
        stored.extend((packed + 1..).zip(unpacked).map(|(n, used)| (closed(n, "EC-SMALL/rs-3-2-1024k"), *used)));
        stored.iter().for_each(|(container, _)| container.put(&mut rows, None));
        Sequence::Container.set(&mut rows, 2 * PACKED);
        for n in 1..=5 {
            let (host, version) = (format!("datanode-{n}"), String::new());
            Node { id: node(n), host, data_port: 1, http_port: 1, incarnation: [1; 16], version, registered_ms: 0 }
                .put(&mut rows);
        }
        log.store().write(&rows).unwrap();
        let env = Env { clock: Arc::new(ManualClock::default()), ..Env::system() };
        let mut scm = Scm::new(config(), secret().cluster, env, log.clone(), wakeups).unwrap();
        let lag_seconds = Arc::new(AtomicU64::new(0));
        Arc::get_mut(&mut scm).unwrap().metrics.repack_lag = metrics::Gauge::from_arc(lag_seconds.clone());
        assert!(crate::leadership::refresh(&scm).await);
        let (queue, commands) = mpsc::channel(1000);
        for n in 1..=5 {
            let replica = |(container, used): &(Container, u64)| ContainerReplicaReport {
                container: container.id.get(),
                state: ReplicaState::Closed as i32,
                used: *used,
                blocks: SHARD_BLOCKS.into(),
                digest: vec![9; 32].into(),
                place: n,
                ..Default::default()
            };
            let containers =
                stored.iter().filter(|(container, _)| container.has_member(node(n))).map(replica).collect();
            let stream = scm.observed.lock().nodes.register(node(n), [1; 16], scm.env.clock.boot());
            scm.queues.open(node(n), stream, queue.clone());
            assert!(scm.process_report(node(n), stream, NodeReport { full: true, containers, ..empty_report() }));
        }
        scm.observed.lock().safe_mode.force_exit();
        Self { packer: Packer::new(scm.clone()), scm, log, lag_seconds, om_sequence: 0, commands }
    }

    /// Deletes `count` more blocks of an original container.
    async fn delete(&mut self, n: u64, count: u32) {
        self.om_sequence += 1;
        let containers = vec![(id(n), vec![Range { first: self.packing(n).deleted + 1, count }])];
        self.log.propose(None, Command::QueueDeletes { om_sequence: self.om_sequence, containers }).await.unwrap();
    }

    fn packing(&self, n: u64) -> Packing {
        packing::get(&*self.log.store(), id(n)).unwrap().unwrap()
    }

    /// Runs an iteration `after_ms` after the start. Returns the original containers that are being packed.
    async fn tick(&mut self, after_ms: u64) -> Vec<u64> {
        *self.log.now_ms.lock() = Some(START_MS + after_ms);
        self.packer.tick().await.unwrap();
        let all = packing::all(&*self.log.store()).unwrap();
        all.iter().filter(|packing| packing.next.is_some()).map(|packing| packing.container.get()).collect()
    }

    fn report(&self, n: u32, report: NodeReport) {
        assert!(self.scm.process_report(node(n), self.scm.queues.stream(node(n)).unwrap(), report));
    }

    /// Leaves no datanode space for new data, and each `repack_space` for repacking.
    fn fill_disks(&self, repack_space: u64) {
        let volumes = vec![DiskVolumeReport { capacity: 1 << 40, repack_space, ..Default::default() }];
        (1..=5).for_each(|n| self.report(n, NodeReport { volumes: volumes.clone(), ..Default::default() }));
    }

    /// Makes datanodes report that they have no replicas.
    fn wipe(&self, nodes: &[u32]) {
        nodes.iter().for_each(|n| self.report(*n, NodeReport { full: true, ..empty_report() }));
    }

    fn next_command(&mut self) -> NodeCommand {
        self.commands.try_recv().unwrap().unwrap().command.unwrap()
    }

    fn next_pack(&mut self) -> PackContainer {
        let NodeCommand::Pack(command) = self.next_command() else { panic!("expected a pack command") };
        command
    }

    /// Responds to the next command, which must be a count, and returns it.
    fn count(&mut self, stored: u32, live: u64, parity_bytes: u64) -> CountLiveBlocks {
        let NodeCommand::CountLiveBlocks(command) = self.next_command() else { panic!("expected a count command") };
        self.scm.live_blocks.receive(vec![LiveBlocks { id: command.id, stored: stored.into(), live, parity_bytes }]);
        command
    }

    fn is_deleted(&self, n: u64) -> bool {
        let view = self.log.store();
        let is_deleting = container::get(&*view, id(PACKED + n)).unwrap().unwrap().state == ContainerState::Deleting;
        assert_eq!(packing::get(&*view, id(n)).unwrap().is_none(), is_deleting);
        is_deleting
    }

    fn obstacles(&self) -> String {
        self.scm.observations.repack_obstacles.lock().join("; ")
    }

    fn lag_days(&self) -> u64 {
        (f64::from_bits(self.lag_seconds.load(Ordering::Relaxed)) / 86_400.0).round() as u64
    }
}

#[test]
fn concurrency_follows_the_datanodes_and_their_disks() {
    assert_eq!([(5, 5), (100, 100), (100, 1200)].map(|(nodes, disks)| concurrency_max(nodes, disks)), [4, 50, 150]);
}

#[tokio::test]
async fn one_deleted_block_is_repacked_at_its_deadline_also_by_a_new_leader() {
    for has_new_leader in [false, true] {
        let mut fixture = Fixture::new(2, &[]).await;
        assert!(fixture.tick(0).await.is_empty());
        fixture.delete(2, 1).await;
        let first_delete_ms = fixture.packing(2).deleted_since_ms;
        fixture.delete(2, 1).await;
        assert_eq!(fixture.packing(2).deleted_since_ms, first_delete_ms, "a later delete does not move the deadline");
        assert!(fixture.tick(14 * DAY_MS - 1000).await.is_empty());
        if has_new_leader {
            fixture.packer = Packer::new(fixture.scm.clone());
        }
        assert_eq!(fixture.tick(14 * DAY_MS + 1000).await, [2]);
    }
}

#[tokio::test]
async fn a_sparse_container_is_repacked_at_once_however_many_are_packed() {
    let mut fixture = Fixture::new(3000, &[]).await;
    fixture.tick(0).await;
    fixture.delete(2999, SHARD_BLOCKS - 1).await;
    fixture.delete(3000, SHARD_BLOCKS).await;
    assert_eq!(fixture.tick(5000).await, [3000]);
}

#[tokio::test]
async fn a_repacking_that_cannot_begin_is_reported_as_overdue() {
    let mut fixture = Fixture::new(1, &[]).await;
    fixture.delete(1, 1).await;
    fixture.scm.observed.lock().replicas.remove_datanode(node(5));
    for (days, lag_days) in [(13, 0), (16, 2)] {
        assert!(fixture.tick(days * DAY_MS).await.is_empty());
        assert_eq!(fixture.lag_days(), lag_days);
    }
}

#[tokio::test]
async fn the_deadline_survives_an_abort_and_ends_with_the_switch() {
    for (step, deletes_meanwhile) in [(Step::Abort, false), (Step::Activate, false), (Step::Activate, true)] {
        let mut fixture = Fixture::new(1, &[]).await;
        fixture.delete(1, 1).await;
        let first_delete_ms = fixture.packing(1).deleted_since_ms;
        assert_eq!(fixture.tick(15 * DAY_MS).await, [1]);
        if deletes_meanwhile {
            fixture.delete(1, 1).await;
        }
        let open = container::get(&*fixture.log.store(), fixture.packing(1).next.unwrap()).unwrap().unwrap();
        let mut rows = Batch::new();
        Container { state: ContainerState::Closed, ..open.clone() }.put(&mut rows, Some(&open));
        Packing { is_written: true, ..fixture.packing(1) }.put(&mut rows);
        fixture.log.store().write(&rows).unwrap();
        fixture.log.propose(None, Command::AdvancePacking { container: id(1), target: open.id, step }).await.unwrap();
        let expected = match step {
            Step::Abort => Some(first_delete_ms),
            _ => deletes_meanwhile.then_some(open.opened_ms),
        };
        assert_eq!(fixture.packing(1).oldest_delete_ms(&open), expected, "{step:?} {deletes_meanwhile}");
    }
}

#[tokio::test]
async fn first_packings_and_repackings_share_the_slots() {
    let mut fixture = Fixture::new(5, &[1 << 20; 5]).await;
    for n in (1..=5).rev() {
        fixture.delete(n, 1).await;
    }
    assert_eq!(fixture.tick(15 * DAY_MS).await, [4, 5, 6, 7], "the oldest deletes come first");
}

#[tokio::test]
async fn containers_that_are_too_small_are_read_one_page_per_iteration() {
    let mut fixture = Fixture::new(0, &[vec![1; 2500], vec![1 << 20]].concat()).await;
    for expected in [&[][..], &[], &[2501]] {
        assert_eq!(fixture.tick(DAY_MS).await, expected);
    }
}

#[tokio::test]
async fn a_container_without_live_blocks_is_deleted_without_space_or_all_shards() {
    const ALL: u32 = 3 * SHARD_BLOCKS;
    for (lost, stored, live, uses_parity, is_deleted) in [
        (&[][..], ALL, 0, false, true),
        (&[4, 5], ALL, 0, false, true),
        (&[1, 2, 3, 4], ALL, 0, true, true),
        // Some of the deleted IDs were never written.
        (&[], ALL, 1, false, false),
        // A source was rolled back.
        (&[], ALL - 1, 0, false, false),
    ] {
        let mut fixture = Fixture::new(1, &[]).await;
        fixture.wipe(lost);
        fixture.fill_disks(0);
        fixture.delete(1, ALL).await;
        fixture.tick(0).await;
        assert_eq!(fixture.count(stored, live, 1000).parity, uses_parity);
        assert!(fixture.tick(5000).await.is_empty());
        assert_eq!(fixture.is_deleted(1), is_deleted, "{lost:?} {stored} {live}");
    }
}

#[tokio::test]
async fn a_datanode_that_cannot_count_only_delays_the_repacking() {
    let mut fixture = Fixture::new(1, &[]).await;
    fixture.delete(1, 3 * SHARD_BLOCKS).await;
    for (after_ms, expected) in [(0, &[][..]), (15_000, &[]), (20_000, &[1])] {
        assert_eq!(fixture.tick(after_ms).await, expected);
    }
}

#[tokio::test]
async fn full_datanodes_repack_in_place_what_fits_and_the_status_names_the_rest() {
    let mut fixture = Fixture::new(3, &[MIB]).await;
    fixture.fill_disks(MIB / 2);
    for n in 1..=3 {
        fixture.delete(n, SHARD_BLOCKS).await;
    }
    assert!(fixture.tick(DAY_MS).await.is_empty());
    for parity_bytes in [MIB * 2 / 3, MIB / 3, MIB / 3] {
        fixture.count(3 * SHARD_BLOCKS, 200, parity_bytes);
    }
    assert_eq!(fixture.tick(DAY_MS + 15_000).await, [2], "the third waits for the space of the second");
    let members = Vec::from_iter(fixture.next_pack().members.into_iter().map(|member| member.datanode[0]));
    assert_eq!(members, [1, 2, 3, 4, 5]);
    assert_eq!(fixture.obstacles(), "", "a short wait is not reported");
    fixture.tick(DAY_MS + 75_000).await;
    assert_eq!(fixture.obstacles(), "each shard needs 1 MiB of free space (container 100001)");
    (1..=5).for_each(|n| fixture.report(n, empty_report()));
    assert_eq!(fixture.tick(DAY_MS + 90_000).await, [1, 2, 3, 4]);
    assert_eq!(fixture.obstacles(), "");
}

#[tokio::test]
async fn fewer_deletes_suffice_once_the_datanodes_are_full() {
    let mut fixture = Fixture::new(2, &[]).await;
    fixture.delete(1, 3 * SHARD_BLOCKS / 16).await;
    fixture.delete(2, 3 * SHARD_BLOCKS / 16 + 1).await;
    assert!(fixture.tick(0).await.is_empty());
    fixture.fill_disks(10 * MIB);
    assert_eq!(fixture.tick(60_000).await, [2]);
}

#[tokio::test]
async fn blocked_containers_do_not_starve_the_others() {
    let mut fixture = Fixture::new(1000, &[]).await;
    let deleted =
        |n| ContainerReplicaReport { container: PACKED + n, state: ReplicaState::Deleted as i32, ..Default::default() };
    fixture.report(5, NodeReport { containers: (1..1000).map(deleted).collect(), ..empty_report() });
    for n in 1..=1000 {
        fixture.delete(n, SHARD_BLOCKS).await;
    }
    for step in 0..4 {
        fixture.tick(step * 5000).await;
    }
    assert_eq!(fixture.tick(80_000).await, [1000]);
    assert_eq!(fixture.obstacles(), "a shard is missing (container 100001 and 998 more)");
}

#[tokio::test]
async fn a_repacking_that_keeps_failing_is_delayed_and_reported() {
    let mut fixture = Fixture::new(1, &[]).await;
    fixture.delete(1, SHARD_BLOCKS).await;
    let mut attempts = 0;
    for step in 0..120 {
        fixture.tick(step * 5000).await;
        if let Some(target) = fixture.packing(1).next {
            attempts += 1;
            fixture.log.propose(None, Command::CloseContainers { containers: vec![target] }).await.unwrap();
        }
    }
    assert!((4..=8).contains(&attempts), "{attempts} attempts in ten minutes");
    assert_eq!(fixture.obstacles(), "the attempts fail, see the datanodes' logs (container 100001)");
}

#[tokio::test]
async fn accepting_a_loss_keeps_the_remaining_columns() {
    for (lost, columns) in [(&[1, 4][..], None), (&[2, 4, 5], Some(&[0, 2][..])), (&[1, 2, 3], Some(&[]))] {
        let mut fixture = Fixture::new(1, &[]).await;
        fixture.wipe(lost);
        assert!(fixture.tick(0).await.is_empty());
        assert_eq!(accept_loss(&fixture.scm, id(PACKED + 1)).await.is_ok(), columns.is_some(), "{lost:?}");
        let kept = if fixture.tick(5000).await == [1] { fixture.next_pack().remaining_columns } else { Vec::new() };
        assert_eq!(kept, columns.unwrap_or(&[]));
        assert_eq!(fixture.is_deleted(1), columns == Some(&[]));
    }
}

#[tokio::test]
async fn a_column_that_corrupt_shards_can_rebuild_is_not_given_up() {
    let mut fixture = Fixture::new(1, &[]).await;
    let report_corrupt = |n| {
        let (container, state, blocks) = (PACKED + 1, ReplicaState::Unhealthy as i32, SHARD_BLOCKS.into());
        let replica = ContainerReplicaReport { container, state, blocks, place: n, ..Default::default() };
        fixture.report(n, NodeReport { containers: vec![replica], ..empty_report() });
    };
    fixture.wipe(&[1]);
    report_corrupt(2);
    report_corrupt(4);
    assert!(accept_loss(&fixture.scm, id(PACKED + 1)).await.unwrap_err().message.contains("can be rebuilt"));
    // A shard that was rebuilt only in part counts as corrupt.
    report_corrupt(1);
    accept_loss(&fixture.scm, id(PACKED + 1)).await.unwrap();
    assert_eq!(fixture.tick(5000).await, [1]);
    assert_eq!(fixture.next_pack().remaining_columns, [0, 1, 2]);
}

#[tokio::test]
async fn small_blocks_are_not_given_up_while_a_lost_packing_may_still_be_adopted() {
    let fixture = Fixture::new(1, &[MIB]).await;
    let recover = |last_container| {
        let mut rows = Batch::new();
        Recovery { last_container, ..Recovery::default() }.put(&mut rows);
        fixture.log.store().write(&rows).unwrap();
    };
    let scm = &fixture.scm;
    let accept = async |n| admin::accept_container_loss(scm, &AcceptContainerLoss { containers: vec![n] }).await;
    let prune = async || admin::prune_containers(scm, PruneContainers { containers: vec![PACKED + 1] }).await;
    fixture.wipe(&[1, 2, 3, 4, 5]);
    // All datanodes are up, but the adopter has not examined their reports.
    recover(2 * PACKED);
    for refused in [accept(1).await, accept(2).await, prune().await] {
        assert!(refused.unwrap_err().message.contains("may have been packed"));
    }
    // The container is newer than the lost history.
    recover(PACKED);
    accept(1).await.unwrap();
    assert!(fixture.is_deleted(1));
}

#[tokio::test]
async fn a_packed_container_is_given_up_only_while_its_datanodes_report() {
    let mut fixture = Fixture::new(1, &[]).await;
    let (scm, packed) = (fixture.scm.clone(), id(PACKED + 1));
    let prune = async || delete_unreferenced(&scm, vec![packed]).await;
    assert!(prune().await.unwrap_err().message.contains("a replica has blocks"));
    fixture.wipe(&[1, 2, 3, 4, 5]);
    let volumes = vec![DiskVolumeReport { failed: true, ..Default::default() }];
    fixture.report(1, NodeReport { volumes, ..Default::default() });
    for refused in [prune().await, accept_loss(&scm, packed).await] {
        assert!(refused.unwrap_err().message.contains("failed disk"));
    }
    fixture.delete(1, 1).await;
    fixture.tick(16 * DAY_MS).await;
    assert_eq!(fixture.lag_days(), 2);
    fixture.wipe(&[1]);
    prune().await.unwrap();
    fixture.tick(16 * DAY_MS).await;
    assert!(fixture.is_deleted(1) && fixture.lag_days() == 0);
}
