//! Tests of keys and uploads that override their bucket's replication: which blocks they accept, and their quota usage.

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::id::{BucketId, ContainerId, DirectoryId, GrantId};
use ozone_common::replication::Replication;
use ozone_consensus::overlay::View;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{CompletedPart, om_response::Op};

use crate::core::buckets::quota;
use crate::core::command::*;
use crate::core::test_support::{World, address, bucket, client, name, put};
use crate::core::{find_bucket, invariants};
use crate::tables::grant::GrantRange;
use crate::tables::upload::UploadId;
use crate::tables::{key, usage};

const LENGTH: u64 = 3000;

struct Test {
    world: World,
    at: Address,
    containers: u64,
}

impl Test {
    fn new() -> Self {
        let mut world = World::new(1);
        let at = address(&("s3v".into(), "bucket".into()));
        let create = CreateBucket { inline: InlinePolicy::Auto, ..bucket(at.clone(), "alice", Layout::ObjectStore) };
        world.run(Command::CreateBucket(create)).unwrap();
        Self { world, at, containers: 0 }
    }

    /// Acquires a grant with this replication and returns its only block.
    fn block(&mut self, replication: Replication) -> (Vec<Block>, Vec<GrantId>) {
        self.containers += 1;
        let container = self.containers;
        let granted = self.world.run(Command::AcquireGrant(AcquireGrant {
            holder: client(0),
            replication,
            max_block_length: LENGTH,
            ranges: vec![GrantRange { container, first_local: 1, count: 1, epoch: 1, epoch_raised: 0 }],
            life_ms: 600_000,
            min_replicas: 1,
        }));
        let Ok(Op::Grant(grant)) = granted else { panic!("{granted:?}") };
        let id = ContainerId::new(container).unwrap().block(1).unwrap().get();
        (vec![Block { id, epoch: 1, length: LENGTH, crc32c: 0 }], vec![GrantId(grant.id)])
    }

    /// Checks the invariants and returns the bucket's bytes after replication.
    fn taken(&self) -> u64 {
        let view = View::new(&self.world.store, &self.world.overlay);
        assert_eq!(invariants::check(&view).unwrap(), Vec::<String>::new());
        let row = find_bucket(&view, &self.at).unwrap();
        quota::taken(&row, &usage::get(&view, BucketId(row.id), DirectoryId::ROOT).unwrap())
    }

    fn replication_of(&self, of: &[u8]) -> Replication {
        let view = View::new(&self.world.store, &self.world.overlay);
        let id = BucketId(find_bucket(&view, &self.at).unwrap().id);
        key::get(&view, id, of).unwrap().unwrap().replication()
    }
}

fn facts(replication: Option<Replication>) -> Facts {
    Facts { replication, ..Facts::default() }
}

#[test]
fn keys_are_kept_as_they_say() {
    let coded: Replication = "EC/rs-3-2-1024k@HDD".parse().unwrap();
    for (asked, granted, expected) in [
        (None, Replication::THREE, Ok(3 * LENGTH)),
        (Some(Replication::ONE), Replication::ONE, Ok(LENGTH)),
        (Some(coded), coded, Ok(LENGTH * 5 / 3)),
        (Some(coded), Replication::THREE, Err(ErrorCode::InvalidBlock)),
        (None, Replication::ONE, Err(ErrorCode::InvalidBlock)),
    ] {
        let mut test = Test::new();
        let (blocks, grants) = test.block(granted);
        let commit = CommitKey {
            length: LENGTH,
            data: Data::Blocks { blocks, grants },
            facts: facts(asked),
            ..put(test.at.clone(), b"key", "alice", "")
        };
        let outcome = test.world.run(Command::CommitKey(commit));
        assert_eq!(outcome.map(|_| test.taken()), expected, "{asked:?} {granted}");
        if expected.is_ok() {
            assert_eq!(test.replication_of(b"key"), granted);
        }
    }
    // An OM group of one member stores one replica of an inline value, which is enough only for replication ONE.
    let mut test = Test::new();
    for (asked, expected) in [(None, Err(ErrorCode::TooLarge)), (Some(Replication::ONE), Ok(()))] {
        let commit = CommitKey { facts: facts(asked), ..put(test.at.clone(), b"key", "alice", "x") };
        assert_eq!(test.world.run(Command::CommitKey(commit)).map(|_| ()), expected, "{asked:?}");
    }
}

#[test]
fn parts_are_kept_as_their_upload_says() {
    let coded: Replication = "EC/rs-3-2-1024k".parse().unwrap();
    for (asked, kept, each) in [(None, Replication::THREE, 3 * LENGTH), (Some(coded), coded, LENGTH * 5 / 3)] {
        for is_completed in [true, false] {
            let mut test = Test::new();
            let (key, at) = (name(b"key"), test.at.clone());
            let begun = test.world.run(Command::InitiateUpload(InitiateUpload {
                address: at.clone(),
                key: key.clone(),
                owner: "alice".into(),
                facts: facts(asked),
                random: 1,
            }));
            let Ok(Op::UploadInitiated(begun)) = begun else { panic!("{begun:?}") };
            let upload = UploadId::parse(&begun.upload).unwrap();
            // Part 1 is uploaded twice.
            for (part, granted, taken) in
                [(1, kept, Some(each)), (1, kept, Some(each)), (2, Replication::ONE, None), (2, kept, Some(2 * each))]
            {
                let (blocks, grants) = test.block(granted);
                let outcome = test.world.run(Command::CommitPart(CommitPart {
                    holder: client(0),
                    address: at.clone(),
                    key: key.clone(),
                    upload,
                    part,
                    length: LENGTH,
                    md5: Bytes::from(vec![1; 16]),
                    checksum: None,
                    salt: Bytes::new(),
                    overhead: 0,
                    blocks,
                    grants,
                }));
                match taken {
                    Some(taken) => assert_eq!(outcome.map(|_| test.taken()), Ok(taken), "part {part} of {kept}"),
                    None => assert_eq!(outcome.unwrap_err(), ErrorCode::InvalidBlock),
                }
            }
            if !is_completed {
                test.world.run(Command::AbortUpload { address: at, key, upload }).unwrap();
                assert_eq!(test.taken(), 0);
                continue;
            }
            // Part 2 is not listed, so completing the upload frees it.
            let part = CompletedPart { part: 1, md5: vec![1; 16].into(), checksum: None };
            let complete = CompleteUpload {
                address: at,
                key,
                upload,
                parts: vec![part],
                checksum: None,
                expected_length: LENGTH,
                conditions: Conditions::default(),
            };
            test.world.run(Command::CompleteUpload(complete)).unwrap();
            assert_eq!((test.taken(), test.replication_of(b"key")), (each, kept));
        }
    }
}
