//! Tests that a rewrite changes only a key's replication and blocks, or nothing at all.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::replication::Replication;
use ozone_proto::om::v1 as om;

use super::replication_test::{LENGTH, Test};
use crate::core::command::Intent;
use crate::core::command::*;
use crate::core::queries::read::{self, KeySelector};
use crate::core::test_support::{client, delete, directory, name, put, seeds};
use crate::tables::key::Pair;

/// A key's description, block IDs and inline value.
type Found = (om::KeyInfo, Vec<u64>, Option<Bytes>);

fn lookup(test: &mut Test, path: &str) -> Option<Found> {
    test.fixture.apply(0);
    let (view, key) = (test.fixture.view(), name(path.as_bytes()));
    let found = read::find_key(&view, &test.address, &key, KeySelector::default()).ok()?;
    let details = read::describe_key(&view, &key, &found, true).unwrap();
    Some((details.info, details.blocks.iter().map(|(id, ..)| id.get()).collect(), details.inline))
}

/// Writes the blocks for a rewrite of the key that `info` describes, and returns the command that commits them.
fn prepare(test: &mut Test, info: &om::KeyInfo, replication: Replication) -> RewriteKey {
    let (mut blocks, grants) =
        if info.length == 0 { Default::default() } else { test.block_of(replication, info.length) };
    if let Some(block) = blocks.first_mut() {
        // The copy has the same bytes.
        block.crc32c = info.meta.as_ref().and_then(|meta| meta.checksum.as_ref()?.to_crc32c()).unwrap_or(0);
    }
    let (address, key, generation) = (test.address.clone(), name(&info.key), info.generation);
    RewriteKey { holder: client(0), address, key, generation, replication, blocks, grants }
}

fn admin() -> Caller {
    Caller { admin: true, ..Caller::default() }
}

fn set_meta(address: Address, key: &str, change: MetaChange) -> Command {
    Command::SetMeta(SetMeta { address, key: name(key.as_bytes()), version: None, if_generation: 0, change })
}

fn reclaim(test: &mut Test) {
    for _ in 0..20 {
        test.fixture.run(Command::ReclaimSnapshot { limit: 1000 }).unwrap();
        test.fixture.run(Command::ReclaimParts { limit: 1000 }).unwrap();
    }
}

/// Rewrites a key and checks that only its replication and blocks have changed.
fn rewrite_and_check(test: &mut Test, path: &str, replication: Replication) {
    let Some((before, ..)) = lookup(test, path) else { return };
    let rewrite = prepare(test, &before, replication);
    let blocks = rewrite.blocks.iter().map(|block| block.id).collect();
    test.fixture.run(Command::RewriteKey(rewrite)).unwrap();
    let expected = om::KeyInfo { replication: replication.to_string(), ..before };
    assert_eq!(lookup(test, path), Some((expected, blocks, None)));
}

#[test]
fn rewrites_change_no_object_and_no_snapshot_and_leak_no_data() {
    let replications = [Replication::ONE, Replication::THREE, "rs-3-2-1024k".parse().unwrap()];
    let paths = ["a", "d/b"];
    for seed in seeds(24) {
        let layout = if seed % 3 == 0 { Layout::FileSystemOptimized } else { Layout::ObjectStore };
        let mut test = Test::with(seed, |create| CreateBucket { layout, ..create });
        let (address, is_versioned) = (test.address.clone(), seed % 3 == 1);
        if is_versioned {
            let change = BucketChange { versioning: Some(Versioning::Enabled), ..BucketChange::default() };
            test.fixture.run(Command::UpdateBucket { address: address.clone(), caller: admin(), change }).unwrap();
        }
        let mut snapshots: BTreeMap<String, [Option<Found>; 2]> = BTreeMap::new();
        let read_snapshot =
            |test: &mut Test, name: &str| paths.map(|path| lookup(test, &format!(".snapshot/{name}/{path}")));
        for step in 0..60 {
            let path = paths[test.fixture.random_below(2)];
            let (key, exists) = (path.as_bytes(), lookup(&mut test, path).is_some());
            match test.fixture.random_below(12) {
                0 => drop(test.put_block(key, Replication::THREE).unwrap()),
                1 => {
                    let value = if test.fixture.one_in(3) { String::new() } else { step.to_string() };
                    test.fixture.run(Command::CommitKey(put(address.clone(), key, "bob", value))).unwrap();
                }
                2 => {
                    let upload = test.initiate(key);
                    test.put_part(key, upload, Replication::THREE).unwrap();
                    test.complete(key, upload);
                }
                3 if exists => drop(test.fixture.run(delete(address.clone(), key)).unwrap()),
                4 if exists => {
                    let tags = MetaChange::Tags(vec![Pair { name: "step".into(), value: step.to_string() }]);
                    test.fixture.run(set_meta(address.clone(), path, tags)).unwrap();
                }
                5 | 6 => {
                    let name = format!("s{step}");
                    let create =
                        Command::CreateSnapshot { address: address.clone(), caller: admin(), name: name.clone() };
                    test.fixture.run(create).unwrap();
                    let contents = read_snapshot(&mut test, &name);
                    snapshots.insert(name, contents);
                }
                7 if !snapshots.is_empty() => {
                    let name = snapshots.keys().nth(test.fixture.random_below(snapshots.len())).unwrap().clone();
                    snapshots.remove(&name);
                    test.fixture
                        .run(Command::DeleteSnapshot { address: address.clone(), caller: admin(), name })
                        .unwrap();
                    reclaim(&mut test);
                }
                _ => {
                    let replication = replications[test.fixture.random_below(3)];
                    rewrite_and_check(&mut test, path, replication);
                }
            }
            // This also checks the invariants, so every block has exactly one owner.
            test.used_bytes();
            for (name, contents) in &snapshots {
                assert_eq!(&read_snapshot(&mut test, name), contents, "seed {seed}, step {step}, snapshot {name}");
            }
        }
        for name in snapshots.into_keys() {
            test.fixture.run(Command::DeleteSnapshot { address: address.clone(), caller: admin(), name }).unwrap();
        }
        for path in paths {
            if lookup(&mut test, path).is_some() {
                test.fixture.run(delete(address.clone(), path.as_bytes())).unwrap();
            }
        }
        reclaim(&mut test);
        let used = test.used_bytes();
        assert!(is_versioned || used == 0, "seed {seed}: {used} bytes are still in use");
    }
}

#[test]
fn rewrite_fails_without_effect_unless_the_key_is_unchanged_closed_and_unlocked() {
    type Change = fn(&mut Test) -> Command;
    let overwrite: Change = |test| Command::CommitKey(put(test.address.clone(), b"key", "bob", "new"));
    let append: Change = |test| {
        let (blocks, grants) = test.block_of(Replication::THREE, 1);
        let data = Data::Blocks { blocks, grants, shared: None };
        Command::CommitKey(CommitKey {
            intent: Intent::Append { checksum: None },
            length: 1,
            data,
            ..put(test.address.clone(), b"key", "bob", "")
        })
    };
    let remove: Change = |test| delete(test.address.clone(), b"key");
    let open: Change = |test| {
        Command::OpenFile(OpenFile {
            address: test.address.clone(),
            path: name(b"key"),
            holder: "writer".into(),
            mode: OpenMode::Append,
            metadata: ObjectMetadata::default(),
            require_parent: false,
            call_id: 0,
        })
    };
    let hold: Change = |test| {
        let lock = LockChange { retention: None, legal_hold: Some(true), bypass: false };
        set_meta(test.address.clone(), "key", MetaChange::Lock(lock))
    };
    let retain: Change = |test| {
        let lock = LockChange { retention: Some((1, u64::from(u32::MAX))), legal_hold: None, bypass: false };
        set_meta(test.address.clone(), "key", MetaChange::Lock(lock))
    };
    let limit: Change = |test| {
        let change = BucketChange { quota_bytes: Some(LENGTH * 3), ..BucketChange::default() };
        Command::UpdateBucket { address: test.address.clone(), caller: admin(), change }
    };
    for (change, initial, expected) in [
        (overwrite, Replication::ONE, ErrorCode::KeyChanged),
        (append, Replication::THREE, ErrorCode::KeyChanged),
        (remove, Replication::ONE, ErrorCode::KeyNotFound),
        (open, Replication::ONE, ErrorCode::LeaseHeld),
        (hold, Replication::ONE, ErrorCode::ObjectLocked),
        (retain, Replication::ONE, ErrorCode::ObjectLocked),
        (limit, Replication::ONE, ErrorCode::QuotaExceeded),
    ] {
        let lock = (expected == ErrorCode::ObjectLocked).then(BucketLockRow::default);
        let mut test = Test::with(1, |create| CreateBucket { lock, replication: initial, ..create });
        test.put_block(b"key", initial).unwrap();
        test.put_block(b"other", initial).unwrap();
        let (info, ..) = lookup(&mut test, "key").unwrap();
        let rewrite = prepare(&mut test, &info, Replication::THREE);
        let command = change(&mut test);
        test.fixture.run(command).unwrap();
        let before = (lookup(&mut test, "key"), test.used_bytes());
        assert_eq!(test.fixture.run(Command::RewriteKey(rewrite)).unwrap_err(), expected);
        assert_eq!((lookup(&mut test, "key"), test.used_bytes()), before, "{expected:?}");
    }
}

#[test]
fn rewrite_rejects_directories_and_blocks_that_do_not_match() {
    let mut test = Test::with(1, |create| CreateBucket { layout: Layout::FileSystemOptimized, ..create });
    test.put_block(b"key", Replication::THREE).unwrap();
    test.fixture.run(directory(test.address.clone(), b"dir")).unwrap();
    let (info, ..) = lookup(&mut test, "key").unwrap();
    let valid = prepare(&mut test, &info, Replication::ONE);
    let short = prepare(&mut test, &om::KeyInfo { length: LENGTH - 1, ..info }, Replication::ONE);
    for (rewrite, expected) in [
        (short, ErrorCode::InvalidArgument),
        (RewriteKey { replication: Replication::THREE, ..valid.clone() }, ErrorCode::InvalidBlock),
        (RewriteKey { key: name(b"dir/"), ..valid }, ErrorCode::NotAFile),
    ] {
        assert_eq!(test.fixture.run(Command::RewriteKey(rewrite)).unwrap_err(), expected);
    }
    assert_eq!(test.used_bytes(), 3 * LENGTH);
}
