//! Runs checks and repairs against a model of the cluster that changes between any two of their requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::ErrorCode;
use ozone_common::env::ManualClock;
use ozone_common::id::{BucketId, ClusterId, DirectoryId};
use ozone_common::peer::ClusterSecret;
use ozone_common::replication::Replication;
use ozone_kvstore::{Batch, Table};
use ozone_proto::om::v1::{self as om, BlockState, FsckPhase, FsckStatus, FsckTotals, list_affected_keys::Blocks};
use ozone_rpc::Credentials;
use parking_lot::{Mutex, MutexGuard};
use prost::Message;

use super::test_support::{BLOCK_LENGTH, Cluster, State, address, admin, allow_snapshots, name};
use super::{Limits, step};
use crate::config::Config;
use crate::core::command::{Command, Rename};
use crate::core::fsck::repair::{Differences, FsckCommand};
use crate::core::fsck::usage::Field;
use crate::core::invariants;
use crate::log::Log;
use crate::service::test_support::{LocalLog, env};
use crate::service::{Om, Shared};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::hold::{self, HoldRow};
use crate::tables::meta::{self, GlobalCounter, UserCounter};
use crate::tables::volume::{self, VolumeRow, VolumeUsageRow};
use crate::tables::{self, encode, event, identity, key, open, restore, usage};

/// Memory for about a dozen containers, so that a check takes several passes.
const LIMITS: Limits = Limits { memory: 4000, save_interval: Duration::ZERO };

pub(super) struct Test {
    pub om: Om<Arc<LocalLog>>,
    pub cluster: Arc<Cluster>,
    pub clock: Arc<ManualClock>,
}

impl Test {
    /// Creates a cluster with a random history of `steps` operations.
    pub fn new(seed: u64, steps: u32) -> Self {
        let clock = Arc::new(ManualClock::at(1_000_000));
        let log = Arc::new(LocalLog::new(clock.clone(), Config::default().settings(), Arc::default()));
        let mut state = State::new(seed, log.clone(), clock.clone());
        (0..steps).for_each(|_| state.step());
        Self::start(log, Arc::new(Cluster(Mutex::new(state))), clock)
    }

    /// Starts an OM that has only the replicated rows.
    pub fn start(log: Arc<LocalLog>, cluster: Arc<Cluster>, clock: Arc<ManualClock>) -> Self {
        let secret = Credentials::from(ClusterSecret::new(ClusterId::from_bytes([5; 16]), [7; 32]));
        let om = Om::new(
            Shared::new(log, Config::default(), secret.cluster, env(&clock), cluster.clone()),
            secret.keys().clone(),
            None,
        );
        Self { om, cluster, clock }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.cluster.0.lock()
    }

    async fn finish(&self, id: u64) -> FsckStatus {
        let tasks = ozone_rpc::background::TaskList::default();
        let listed = tasks.add("fsck", &self.om.shared.env.clock);
        step(&self.om.fsck, &*self.cluster, LIMITS, &listed).await;
        let status = self.om.fsck.get_fsck(om::GetFsck { id }).await.unwrap();
        assert_eq!(tasks.report()[0].last_error, status.error, "the task list must show the run's error");
        status
    }

    pub async fn run(&self, request: om::StartFsck) -> FsckStatus {
        self.finish(self.om.fsck.start_fsck(request).await.unwrap().id).await
    }

    pub async fn check(&self) -> FsckStatus {
        let status = self.run(om::StartFsck::default()).await;
        assert_eq!(status.phase(), FsckPhase::Done, "{}", status.error);
        status
    }

    pub async fn repair(&self, status: &FsckStatus) -> FsckTotals {
        self.om.fsck.repair_fsck(om::RepairFsck { id: status.id, orphans: true, counters: true }).await.unwrap();
        let status = self.finish(status.id).await;
        assert_eq!(status.phase(), FsckPhase::Done, "{}", status.error);
        status.totals.unwrap()
    }

    pub async fn assert_clean(&self) {
        let status = self.check().await;
        assert_eq!((status.containers, status.counters), (Vec::new(), Vec::new()));
        assert_eq!(invariants::check(&*self.om.shared.log.store()).unwrap(), Vec::<String>::new());
    }

    /// Returns a line for each affected key.
    pub async fn keys(&self, blocks: Blocks) -> Vec<String> {
        let (mut lines, mut request) = (Vec::new(), om::ListAffectedKeys { blocks: Some(blocks), cursor: "".into() });
        loop {
            let page = self.om.fsck.list_affected_keys(request.clone()).await.unwrap();
            for key in &page.keys {
                let flags = [(key.current, "current"), (!key.version.is_empty(), "version")];
                let flags = flags.into_iter().chain([(!key.upload.is_empty(), "upload")]).filter(|(is_set, _)| *is_set);
                let paths = [&key.key].into_iter().chain(&key.snapshots).map(|path| str::from_utf8(path).unwrap());
                lines.push(paths.chain(flags.map(|(_, flag)| flag)).collect::<Vec<_>>().join(" "));
            }
            request.cursor = page.cursor;
            if request.cursor.is_empty() {
                return lines;
            }
        }
    }

    pub fn lose(&self, (container, local): (u64, u32)) {
        for (_, replica) in &mut self.state().containers.get_mut(&container).unwrap().members {
            replica.blocks.remove(&local);
        }
    }

    fn add_orphan(&self, replication: Replication) -> (u64, u32) {
        let mut state = self.state();
        let block = state.allocate(replication);
        state.write(block);
        block
    }

    pub fn write(&self, fill: impl FnOnce(&mut Batch)) {
        let mut batch = Batch::new();
        fill(&mut batch);
        self.om.shared.log.store().write(&batch).unwrap();
    }

    pub fn edit<M: Message + Default>(&self, table: Table, key: &[u8], change: impl FnOnce(&mut M)) {
        let mut row = tables::get::<M>(&*self.om.shared.log.store(), table, key).unwrap().unwrap_or_default();
        change(&mut row);
        self.write(|batch| batch.put(table, key.to_vec(), encode(&row)));
    }

    /// Changes the usage of the directory with these path components in the bucket `fixed`.
    fn edit_usage(&self, path: &[&str], change: impl FnOnce(&mut usage::UsageRow)) {
        let store = self.om.shared.log.store();
        let id = BucketId(bucket::get(&*store, "vol", "fixed").unwrap().unwrap().id);
        let directory = path.iter().fold(0u64, |parent, part| {
            let name = [&parent.to_be_bytes()[..], part.as_bytes(), b"/"].concat();
            key::get(&*store, id, &name).unwrap().unwrap().identity.directory
        });
        self.edit(usage::TABLE, &usage::key(id, DirectoryId(directory)), change);
    }
}

pub(super) fn seeds() -> std::ops::Range<u64> {
    0..8 * std::env::var("OZONE_SEEDS").map_or(1, |factor| factor.parse().unwrap())
}

#[tokio::test]
async fn a_changing_cluster_has_no_findings() {
    let mut successes = BTreeMap::<String, u32>::new();
    for seed in seeds() {
        let test = Test::new(seed, 300);
        test.state().steps_per_request = 4;
        for _ in 0..3 {
            test.assert_clean().await;
        }
        test.state().successes.iter().for_each(|(kind, count)| *successes.entry(kind.clone()).or_default() += count);
    }
    let kinds =
        "CommitKey SyncFile CompleteUpload AbortUpload Rename DeletePath DeleteSnapshot Purged pack copy restore";
    for kind in kinds.split(' ') {
        assert!(successes.get(kind).is_some_and(|count| *count >= 10), "too few of {kind}: {successes:?}");
    }
}

#[tokio::test]
async fn faults_are_found_and_repaired_while_the_cluster_changes() {
    let coded: Replication = "rs-3-2-1024k".parse().unwrap();
    for seed in seeds() {
        let test = Test::new(seed, 100);
        let lost = test.state().put(address("fixed"), name("d/lost"), false);
        test.lose(lost);
        let orphans = [Replication::ONE, Replication::THREE, coded, coded.small()].map(|kind| test.add_orphan(kind));
        test.edit_usage(&["d"], |row| row.bytes += 5);
        test.state().steps_per_request = 4;

        let status = test.check().await;
        let totals = status.totals.unwrap();
        assert_eq!((totals.lost_blocks, totals.affected_keys, totals.orphan_blocks), (1, 1, 4), "seed {seed}");
        assert_eq!((totals.unavailable_blocks, totals.suspect_blocks, totals.drifted_counters), (0, 0, 1));
        assert_eq!(test.keys(Blocks::Fsck(status.id)).await, ["d/lost current"]);
        let repaired = test.repair(&status).await;
        assert_eq!((repaired.freed_blocks, repaired.repaired_counters), (4, 1));

        let path = name("d/lost");
        let (address, recursive, to_trash) = (address("fixed"), false, false);
        test.state().run(Command::DeletePath { address, path, recursive, to_trash, condition: None }).unwrap();
        test.assert_clean().await;
        let mut state = test.state();
        state.purge();
        state.containers.values_mut().for_each(|container| container.is_open = false);
        state.apply_deletes(true);
        state.pack();
        for (container, local) in orphans {
            let members = &state.containers[&container].members;
            assert!(members.iter().all(|(_, replica)| !replica.blocks.contains(&local)), "seed {seed}");
        }
    }
}

#[tokio::test]
async fn lists_the_versions_snapshots_and_uploads_of_lost_blocks() {
    let test = Test::new(1, 0);
    let (files, versions) = (address("files"), address("versions"));
    let blocks = {
        let mut state = test.state();
        let renamed = state.put(files.clone(), name("d/renamed"), false);
        let replaced = state.put(files.clone(), name("replaced"), false);
        state.run(Command::UpdateDirectory(allow_snapshots(files.clone()))).unwrap();
        for snapshot in ["all", "d/part"] {
            let (address, name) = (files.clone(), snapshot.to_owned());
            state.run(Command::CreateSnapshot { address, caller: admin(), name }).unwrap();
        }
        state.run(Command::Rename(Rename::unconditional(files.clone(), name("d"), name("e"), false))).unwrap();
        state.put(files.clone(), name("replaced"), false);
        let noncurrent = state.put(versions.clone(), name("old"), false);
        state.put(versions, name("old"), false);
        let completed = state.upload(files.clone(), name("multipart")).unwrap();
        state.end_upload(true);
        [renamed, replaced, noncurrent, completed, state.upload(files, name("unfinished")).unwrap()]
    };
    assert_eq!(test.keys(Blocks::Container(blocks[2].0)).await, ["old current version", "old version"]);
    blocks.into_iter().for_each(|block| test.lose(block));
    let status = test.check().await;
    let expected = [
        "multipart current",
        "e/renamed .snapshot/all/d/renamed e/.snapshot/part/renamed current",
        "old version",
        "replaced .snapshot/all/replaced",
        "unfinished upload",
    ];
    assert_eq!(test.keys(Blocks::Fsck(status.id)).await, expected);
    assert_eq!(status.totals.map(|totals| (totals.lost_blocks, totals.affected_keys)), Some((5, 5)));
}

#[tokio::test]
async fn blocks_on_datanodes_that_are_down_are_unavailable_and_not_lost() {
    let test = Test::new(1, 0);
    let (container, _) = test.state().put(address("files"), name("a"), false);
    test.state().down = [1, 2].into();
    let totals = test.check().await.totals.unwrap();
    assert_eq!((totals.containers_with_findings, totals.containers_partly_listed), (0, 1));

    test.state().down.insert(3);
    let status = test.run(om::StartFsck { containers: vec![container], ..Default::default() }).await;
    assert_eq!(status.totals.map(|totals| (totals.lost_blocks, totals.unavailable_blocks)), Some((0, 1)));
    let request = om::ListAffectedKeys { blocks: Some(Blocks::Fsck(status.id)), ..Default::default() };
    assert_eq!(test.om.fsck.list_affected_keys(request).await.unwrap().keys[0].state(), BlockState::Unavailable);

    test.state().containers.clear();
    assert_eq!(test.check().await.totals.unwrap().lost_blocks, 1);
    let unknown = test.om.fsck.start_fsck(om::StartFsck { containers: vec![container], ..Default::default() }).await;
    assert_eq!(unknown.unwrap_err().code, ErrorCode::ContainerNotFound);
}

#[tokio::test]
async fn every_usage_counter_is_corrected_in_both_directions() {
    let test = Test::new(2, 50);
    test.state().put(address("fixed"), name("d/e/a"), false);
    test.state().run(Command::CreateDirectory {
        address: address("fixed"),
        path: name("d/empty"),
        attributes: None,
        require_parent: false,
    });
    let paths: [&[&str]; 4] = [&[], &["d"], &["d", "e"], &["d", "empty"]];
    for (index, field) in Field::all().enumerate() {
        let path = paths[index % paths.len()];
        for is_raised in [true, false] {
            let mut values = (0, 0);
            test.edit_usage(path, |row| {
                let counter = field.of(row);
                values = (if is_raised { *counter + 7 } else { 0 }, *counter);
                *counter = values.0;
            });
            if values.0 != values.1 {
                let status = test.check().await;
                let owner = ["/vol/fixed"].iter().chain(path).copied().collect::<Vec<_>>().join("/");
                let found = status.counters.iter().filter(|counter| counter.owner != "/vol");
                let found: Vec<_> = found.map(|it| (it.owner.clone(), (it.recorded, it.actual))).collect();
                assert_eq!(found, [(owner, values)], "{field:?}");
                test.repair(&status).await;
                test.assert_clean().await;
            }
        }
    }
}

#[tokio::test]
async fn a_correction_follows_its_directory_and_applies_once() {
    let test = Test::new(1, 0);
    for path in ["d/e/a", "g/a"] {
        test.state().put(address("fixed"), name(path), false);
    }
    let paths: [&[&str]; 3] = [&[], &["d"], &["d", "e"]];
    paths.into_iter().for_each(|path| test.edit_usage(path, |row| row.bytes += 5));
    let status = test.check().await;
    assert_eq!(status.counters.iter().map(|counter| counter.recorded - counter.actual).collect::<Vec<_>>(), [5; 3]);

    let rename = Rename::unconditional(address("fixed"), name("d/e"), name("g/e"), false);
    test.state().run(Command::Rename(rename)).unwrap();
    test.state().put(address("fixed"), name("g/e/b"), false);
    let corrections = test.om.fsck.runs.latest(1).unwrap().findings().usage.corrections();
    test.repair(&status).await;
    let again = test.om.fsck.repair_fsck(om::RepairFsck { id: status.id, orphans: true, counters: true }).await;
    assert_eq!(again.unwrap_err().code, ErrorCode::PreconditionFailed);
    let repeated = Command::Fsck(FsckCommand::Correct { repairs: 0, differences: Differences::Usage(corrections) });
    assert_eq!(test.om.shared.log.propose_internal(repeated).await.unwrap_err().code, ErrorCode::PreconditionFailed);
    test.assert_clean().await;
    test.edit_usage(&["g"], |row| assert_eq!(row.bytes, 3 * BLOCK_LENGTH));
}

#[tokio::test]
async fn repeated_repairs_correct_more_counters_than_one_check_keeps() {
    let test = Test::new(1, 0);
    for index in 0..=crate::core::Limits::SMALL.fsck_corrections {
        let path = name(&format!("{index}/e"));
        let address = address("fixed");
        test.state().run(Command::CreateDirectory { address, path, attributes: None, require_parent: false });
        test.edit_usage(&[&index.to_string(), "e"], |row| row.bytes += 1);
    }
    let status = test.check().await;
    assert!(status.truncated);
    assert_eq!(test.repair(&status).await.repaired_counters, 0);
    for _ in 0..2 {
        test.repair(&test.check().await).await;
    }
    test.assert_clean().await;
}

#[tokio::test]
async fn every_other_counter_is_recounted() {
    let test = Test::new(3, 100);
    test.write(|batch| {
        for counter in [GlobalCounter::Buckets, GlobalCounter::Grants, GlobalCounter::Snapshots, GlobalCounter::Tokens]
        {
            meta::put(batch, counter, 1000);
        }
        meta::put_for_user(batch, UserCounter::Grants, "alice", 1);
        meta::put_for_user(batch, UserCounter::GrantedBytes, "alice", 1);
        meta::put_for_user(batch, UserCounter::OpenFiles, "alice", 1);
    });
    test.edit(volume::TABLE, b"vol", |row: &mut VolumeRow| row.bucket_count = 0);
    test.edit(volume::USAGE, b"vol", |row: &mut VolumeUsageRow| row.used += 1);
    test.edit(bucket::TABLE, &bucket::key("vol", "fixed"), |row: &mut BucketRow| row.prefix_acl_count = 1);
    test.edit(open::HOLDERS, b"nobody", |row: &mut open::HolderRow| row.files = 1);
    test.edit(identity::POLICIES, b"read", |row: &mut identity::PolicyRow| row.attached = 1);
    test.edit(event::QUEUES, &event::queue_key("hook", BucketId(1)), |row: &mut event::QueueRow| row.length = 1);
    let fixed = BucketId(bucket::get(&*test.om.shared.log.store(), "vol", "fixed").unwrap().unwrap().id);
    test.edit(tables::work::STATES, &tables::work::prefix(fixed), |row: &mut tables::work::StateRow| {
        row.ready.keys = 1
    });
    let status = test.check().await;
    assert_eq!(status.counters.len(), crate::core::fsck::tallies::Tally::ALL.len(), "{:?}", status.counters);
    test.repair(&status).await;
    test.assert_clean().await;
}

#[tokio::test]
async fn orphans_stay_during_a_restore_hold_and_if_they_gain_a_reference() {
    let test = Test::new(1, 0);
    let (container, local) = test.add_orphan(Replication::THREE);
    let status = test.check().await;
    assert_eq!(status.totals.map(|totals| (totals.orphan_blocks, totals.orphan_bytes)), Some((1, 3 * BLOCK_LENGTH)));

    test.write(|batch| hold::put(batch, restore::HOLD, &HoldRow::default()));
    let request = om::RepairFsck { id: status.id, orphans: true, counters: false };
    assert!(test.om.fsck.repair_fsck(request).await.unwrap_err().message.contains("restore release"));
    let before_pruning = om::StartFsck { precedes_deletion: true, ..Default::default() };
    assert!(test.om.fsck.start_fsck(before_pruning).await.unwrap_err().message.contains("restore release"));
    let free = Command::Fsck(FsckCommand::FreeOrphans(Vec::new()));
    assert_eq!(test.om.shared.log.propose_internal(free).await.unwrap_err().code, ErrorCode::SafeMode);
    test.write(|batch| hold::delete(batch, restore::HOLD));

    let slices = vec![key::Slice { block: container << 24 | u64::from(local), ..Default::default() }];
    test.edit(tables::part::TABLE, &[0; 26], |row: &mut tables::part::PartRow| row.slices = slices);
    assert_eq!(test.repair(&status).await.freed_blocks, 0);
}

#[tokio::test]
async fn an_unreadable_row_fails_the_check_and_prevents_a_repair() {
    let test = Test::new(1, 0);
    test.add_orphan(Replication::THREE);
    test.write(|batch| batch.put(tables::version::TABLE, vec![0; 20], vec![0xff]));
    let status = test.run(om::StartFsck::default()).await;
    assert!(status.phase() == FsckPhase::Failed && status.error.contains("table `version`"), "{status:?}");
    let request = om::RepairFsck { id: status.id, orphans: true, counters: true };
    assert_eq!(test.om.fsck.repair_fsck(request).await.unwrap_err().code, ErrorCode::PreconditionFailed);
}

#[tokio::test]
async fn a_new_leader_lists_only_the_containers_that_are_unchecked_or_have_findings() {
    let test = Test::new(4, 0);
    let (first, _) = test.add_orphan(Replication::ONE);
    for index in 0..200 {
        test.state().put(address("files"), name(&index.to_string()), false);
    }
    let expected = test.check().await;
    test.state().requests_left = 6;
    let interrupted = test.run(om::StartFsck::default()).await;
    assert_eq!(interrupted.phase(), FsckPhase::Failed);

    let test = Test::start(test.om.shared.log.clone(), test.cluster.clone(), test.clock.clone());
    test.state().requests_left = u64::MAX;
    test.state().listed.clear();
    let resumed = test.run(om::StartFsck { resume: true, ..Default::default() }).await;
    assert_eq!((resumed.id, resumed.resumed), (interrupted.id, true));
    assert_eq!((resumed.totals, resumed.containers), (expected.totals, expected.containers));
    let listed = test.state().listed.clone();
    assert!(listed.contains(&first) && !listed.contains(&(first + 1)), "{listed:?}");
    assert_eq!(tables::fsck::progress(&*test.om.shared.log.store()).unwrap(), None);
}

#[tokio::test]
async fn one_check_runs_at_a_time_until_it_is_canceled() {
    let test = Test::new(1, 0);
    let (container, _) = test.add_orphan(Replication::ONE);
    let scoped = |count: usize| om::StartFsck { containers: vec![container; count], ..Default::default() };
    assert_eq!(test.om.fsck.start_fsck(scoped(101)).await.unwrap_err().code, ErrorCode::InvalidArgument);
    let id = test.om.fsck.start_fsck(om::StartFsck::default()).await.unwrap().id;
    assert_eq!(test.om.fsck.start_fsck(om::StartFsck::default()).await.unwrap().id, id);
    assert_eq!(test.om.fsck.start_fsck(scoped(1)).await.unwrap_err().code, ErrorCode::EntityInUse);
    let before_pruning = om::StartFsck { precedes_deletion: true, ..Default::default() };
    assert_eq!(test.om.fsck.start_fsck(before_pruning).await.unwrap_err().code, ErrorCode::EntityInUse);
    test.om.fsck.cancel_fsck().await.unwrap();
    assert_eq!(test.finish(id).await.phase(), FsckPhase::Failed);
    assert_eq!(test.run(scoped(100)).await.totals.unwrap().orphan_blocks, 1);
    assert_eq!(test.om.fsck.get_fsck(om::GetFsck { id }).await.unwrap_err().code, ErrorCode::EntityNotFound);
}

#[tokio::test]
async fn a_site_remembers_lost_blocks_until_a_whole_check_finds_none() {
    let test = Test::new(1, 0);
    let block = test.state().put(address("files"), name("a"), false);
    test.lose(block);
    test.check().await;
    test.om.sites.store_loss().await.unwrap();

    let test = Test::start(test.om.shared.log.clone(), test.cluster, test.clock);
    assert_eq!(test.om.sites.damage().unwrap(), 1);
    test.state().write(block);
    test.run(om::StartFsck { containers: vec![block.0], ..Default::default() }).await;
    test.om.sites.store_loss().await.unwrap();
    assert_eq!(test.om.sites.damage().unwrap(), 1);
    test.check().await;
    assert_eq!(test.om.sites.damage().unwrap(), 0);
}
