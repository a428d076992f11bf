//! Tests the recount of the owners of blocks, on the model of [`super::model_test`].

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::env::Rng;
use ozone_common::id::{BlockId, BucketId};
use ozone_kvstore::Table;
use ozone_proto::om::v1::{FsckStatus, list_affected_keys::Blocks};

use super::model_test::{Test, seeds};
use super::test_support::{BLOCK_LENGTH, address, admin, name};
use crate::core::command::{Command, PinChange};
use crate::core::statistics::space;
use crate::log::Log;
use crate::tables::copied::{self, CopiedRow};
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::shared::{self, Lineage, SharedRow};
use crate::tables::{bucket, encode, snapshot, split_u64};

fn id((container, local): (u64, u32)) -> u64 {
    container << 24 | u64::from(local)
}

fn delete(bucket: &str, path: &str) -> Command {
    let (address, path) = (address(bucket), name(path));
    Command::DeletePath { address, path, recursive: false, to_trash: false, condition: None }
}

/// Returns the name and the values of each wrong counter of a block.
fn miscounts(status: &FsckStatus) -> Vec<(&str, u64, u64)> {
    let of_blocks = status.counters.iter().filter(|counter| counter.owner.starts_with("block "));
    of_blocks.map(|counter| (&*counter.name, counter.recorded, counter.actual)).collect()
}

impl Test {
    fn rows(&self, table: Table) -> Vec<(Bytes, Bytes)> {
        self.om.shared.log.store().scan_prefix(table, &[], Bound::Unbounded).unwrap().map(Result::unwrap).collect()
    }

    /// Gives a block of the bucket `files` four owners: the key `a`, its restore, and a copy `b` with its restore.
    fn with_four_owners() -> (Self, u64) {
        let test = Self::new(1, 0);
        let (mut state, files) = (test.state(), address("files"));
        let block = id(state.put(files.clone(), name("a"), false));
        state.copy((files.clone(), name("a")), files.clone(), name("b")).unwrap();
        state.run(Command::CreateSnapshot { address: files.clone(), caller: admin(), name: "s".into() }).unwrap();
        for key in ["a", "b"] {
            state.run(delete("files", key)).unwrap();
        }
        state.restore(files, "s").unwrap();
        drop(state);
        (test, block)
    }
}

#[tokio::test]
async fn each_wrong_count_is_named_and_gets_its_former_value() {
    // Each fault has the block's number of copies, and the numbers of restores of its two lineages.
    for (copies, restores, expected) in [
        (0, [1, 1], vec![("copies", 0, 1)]),
        (3, [1, 1], vec![("copies", 3, 1)]),
        (1, [0, 1], vec![("restores", 0, 1)]),
        (1, [1, 0], vec![("restores", 0, 1)]),
        (1, [1, 5], vec![("restores", 5, 1)]),
        (0, [0, 1], vec![("copies", 0, 1), ("restores", 0, 1)]),
        // The sum is right, but deleting both owners of the second lineage would free the block.
        (0, [2, 1], vec![("copies", 0, 1), ("restores", 2, 1)]),
    ] {
        let (test, block) = Test::with_four_owners();
        let tables = || [copied::TABLE, shared::TABLE].map(|table| test.rows(table));
        let before = tables();
        test.edit(copied::TABLE, &copied::key(block), |row: &mut CopiedRow| row.copies = copies);
        for ((row_key, _), count) in before[1].iter().zip(restores) {
            test.edit(shared::TABLE, row_key, |row: &mut SharedRow| row.extra_owners = count);
        }
        let status = test.check().await;
        assert_eq!(miscounts(&status), expected);
        assert_eq!(status.counters[0].owner.split(' ').nth(1), Some(&*BlockId::new(block).unwrap().to_string()));
        assert_eq!(status.counters.iter().any(|counter| counter.name == "copiedBytes"), copies != 1);
        let totals = test.repair(&status).await;
        assert_eq!((totals.repaired_counters, tables()), (totals.drifted_counters, before));
        test.assert_clean().await;
        assert_eq!(space::read(&*test.om.shared.log.store()).unwrap().saved, 3 * 3 * BLOCK_LENGTH);
    }
}

#[tokio::test]
async fn a_lost_row_of_a_block_in_parts_is_written_again() {
    let test = Test::new(1, 0);
    {
        let mut state = test.state();
        state.upload(address("coded"), name("a")).unwrap();
        state.end_upload(true);
        state.upload_copy((address("coded"), name("a")), address("tree"), name("b")).unwrap();
    }
    let before = test.rows(copied::TABLE);
    test.write(|batch| batch.delete(copied::TABLE, before[0].0.clone()));
    let status = test.check().await;
    assert_eq!(miscounts(&status), [("copies", 0, 1)]);
    test.repair(&status).await;
    assert_eq!(test.rows(copied::TABLE), before);
    test.assert_clean().await;
}

#[tokio::test]
async fn a_block_that_was_freed_too_early_is_reported_and_kept() {
    for is_pinned in [false, true] {
        let test = Test::new(1, 0);
        let block = test.state().put(address("tree"), name("a"), false);
        test.state().copy((address("tree"), name("a")), address("fixed"), name("b")).unwrap();
        if is_pinned {
            test.state().run(Command::ChangePins(PinChange::Pin { backup: "b".into(), ttl_ms: 1 << 40 })).unwrap();
        }
        test.write(|batch| {
            batch.delete(copied::TABLE, copied::key(id(block)));
            meta::put(batch, GlobalCounter::CopiedBytes, 0);
        });
        test.state().run(delete("tree", "a")).unwrap();

        let status = test.check().await;
        assert_eq!(miscounts(&status), [("queuedDeletes", 1, 0)]);
        assert_eq!(status.totals.unwrap().lost_blocks, 1);
        assert!(status.containers[0].cause.contains("queued for deletion"), "{status:?}");
        assert_eq!(test.keys(Blocks::Fsck(status.id)).await, ["b current"]);
        test.repair(&status).await;
        test.state().run(Command::ChangePins(PinChange::Unpin { backup: "b".into() })).unwrap();
        test.state().run(Command::ChangePins(PinChange::Release { limit: 10 })).unwrap();
        test.state().purge();
        test.state().apply_deletes(true);
        test.assert_clean().await;
    }
}

#[tokio::test]
async fn a_lost_block_counts_once_and_names_all_its_owners() {
    let test = Test::new(1, 0);
    let source = || (address("tree"), name("a"));
    let block = {
        let mut state = test.state();
        let block = state.put(address("tree"), name("a"), false);
        state.copy(source(), address("coded"), name("copy")).unwrap();
        state.copy(source(), address("fixed"), name("held")).unwrap();
        state.run(Command::CreateSnapshot { address: address("fixed"), caller: admin(), name: "s".into() }).unwrap();
        state.run(delete("fixed", "held")).unwrap();
        state.upload_copy(source(), address("coded"), name("multipart")).unwrap();
        state.end_upload(true);
        state.upload_copy(source(), address("fixed"), name("unfinished")).unwrap();
        block
    };
    test.lose(block);
    let status = test.check().await;
    let expected = ["copy current", "multipart current", "a current", "held .snapshot/s/held", "unfinished upload"];
    assert_eq!(test.keys(Blocks::Fsck(status.id)).await, expected);
    let totals = status.totals.unwrap();
    assert_eq!((totals.blocks, totals.lost_blocks, totals.affected_keys, totals.drifted_counters), (1, 1, 5, 0));
}

#[tokio::test]
async fn a_resumed_check_reports_the_wrong_counts_again() {
    let (test, block) = Test::with_four_owners();
    test.write(|batch| batch.delete(copied::TABLE, copied::key(block)));
    for index in 0..200 {
        test.state().put(address("files"), name(&index.to_string()), false);
    }
    test.state().requests_left = 6;
    assert!(!test.run(Default::default()).await.error.is_empty());
    let test = Test::start(test.om.shared.log.clone(), test.cluster.clone(), test.clock.clone());
    test.state().requests_left = u64::MAX;
    let resumed = test.run(ozone_proto::om::v1::StartFsck { resume: true, ..Default::default() }).await;
    assert_eq!((resumed.resumed, miscounts(&resumed)), (true, vec![("copies", 0, 1)]));
}

#[tokio::test]
async fn wrong_counts_are_repaired_while_the_cluster_changes() {
    for seed in seeds() {
        let test = Test::new(seed, 200);
        // The workload copies and deletes these blocks, but never their owners in `fixed`.
        let mut blocks = Vec::new();
        for (index, key) in ["a", "d/a", "d/b", "g/a"].into_iter().enumerate() {
            let mut state = test.state();
            blocks.push(id(state.put(address("fixed"), name(key), false)));
            state.copy((address("fixed"), name(key)), address("fixed"), name(&index.to_string())).unwrap();
            state.copy((address("fixed"), name(key)), address("tree"), name(key));
        }
        let [copies, restores] = [copied::TABLE, shared::TABLE].map(|table| test.rows(table));
        for (row_key, _) in copies {
            let (block, change) = (split_u64(copied::TABLE, &row_key).unwrap().0, test.state().rng.below(3));
            let is_lowered = blocks.contains(&block);
            test.edit(copied::TABLE, &row_key, |row: &mut CopiedRow| {
                row.copies = if is_lowered { row.copies - 1 } else { row.copies + change };
            });
        }
        for (row_key, _) in restores.into_iter().step_by(2) {
            test.edit(shared::TABLE, &row_key, |row: &mut SharedRow| row.extra_owners += 1);
        }
        let fixed = BucketId(bucket::get(&*test.om.shared.log.store(), "vol", "fixed").unwrap().unwrap().id);
        let unread = Lineage { bucket: fixed, block: blocks[0], number: 0 };
        let row = SharedRow { extra_owners: 1, ..SharedRow::default() };
        test.write(|batch| batch.put(shared::TABLE, unread.key(), encode(&row)));

        test.state().steps_per_request = 4;
        let status = test.check().await;
        let too_low = miscounts(&status).into_iter().filter(|(_, recorded, actual)| recorded < actual);
        assert_eq!((too_low.count(), status.totals.unwrap().lost_blocks), (blocks.len(), 0), "seed {seed}");
        (0..30).for_each(|_| test.state().step());
        test.repair(&status).await;
        // A count that was too high has leaked its block if the last owner was deleted meanwhile. That block is an
        // orphan once neither its grant nor a row of a deleted snapshot names it.
        {
            let mut state = test.state();
            state.steps_per_request = 0;
            state.write_granted(&address("fixed"));
            state.purge();
        }
        while !test.rows(snapshot::DELETED).is_empty() {
            test.state().run(Command::ReclaimSnapshot { limit: 100 }).unwrap();
        }
        let status = test.check().await;
        assert_eq!((miscounts(&status), status.totals.unwrap().lost_blocks), (Vec::new(), 0), "seed {seed}");
        test.repair(&status).await;
        test.assert_clean().await;
    }
}
