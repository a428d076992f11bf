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
use crate::core::test_support::{CoreFixture, address, bucket, client, name, put};
use crate::core::{find_bucket, invariants};
use crate::tables::grant::GrantRange;
use crate::tables::upload::UploadId;
use crate::tables::{key, usage};

const LENGTH: u64 = 3000;

struct Test {
    fixture: CoreFixture,
    address: Address,
    containers: u64,
}

impl Test {
    fn new() -> Self {
        let mut fixture = CoreFixture::new(1);
        let bucket_address = address(&("s3v".into(), "bucket".into()));
        let create =
            CreateBucket { inline: InlinePolicy::Auto, ..bucket(bucket_address.clone(), "alice", Layout::ObjectStore) };
        fixture.run(Command::CreateBucket(create)).unwrap();
        Self { fixture, address: bucket_address, containers: 0 }
    }

    /// Acquires a grant with this replication and returns its only block.
    fn block(&mut self, replication: Replication) -> (Vec<Block>, Vec<GrantId>) {
        self.containers += 1;
        let container = self.containers;
        let granted = self.fixture.run(Command::AcquireGrant(AcquireGrant {
            holder: client(0),
            replication,
            max_block_length: LENGTH,
            ranges: vec![GrantRange { container, first_local: 1, count: 1, epoch: 1, epoch_increase: 0 }],
            ttl_ms: 600_000,
            min_replicas: 1,
        }));
        let Ok(Op::Grant(grant)) = granted else { panic!("{granted:?}") };
        let id = ContainerId::new(container).unwrap().block(1).unwrap().get();
        (vec![Block { id, epoch: 1, length: LENGTH, crc32c: 0 }], vec![GrantId(grant.id)])
    }

    /// Checks the invariants and returns the bucket's bytes after replication.
    fn used_bytes(&self) -> u64 {
        let view = View::new(&self.fixture.store, &self.fixture.overlay);
        assert_eq!(invariants::check(&view).unwrap(), Vec::<String>::new());
        let row = find_bucket(&view, &self.address).unwrap();
        quota::bucket_used_bytes(&row, &usage::get(&view, BucketId(row.id), DirectoryId::ROOT).unwrap())
    }

    fn replication_of(&self, key_name: &[u8]) -> Replication {
        let view = View::new(&self.fixture.store, &self.fixture.overlay);
        let id = BucketId(find_bucket(&view, &self.address).unwrap().id);
        key::get(&view, id, key_name).unwrap().unwrap().replication()
    }
}

fn metadata_with(replication: Option<Replication>) -> ObjectMetadata {
    ObjectMetadata { replication, ..ObjectMetadata::default() }
}

#[test]
fn keys_use_their_requested_replication() {
    let erasure_coded: Replication = "EC/rs-3-2-1024k@HDD".parse().unwrap();
    for (requested, granted, expected) in [
        (None, Replication::THREE, Ok(3 * LENGTH)),
        (Some(Replication::ONE), Replication::ONE, Ok(LENGTH)),
        (Some(erasure_coded), erasure_coded, Ok(LENGTH * 5 / 3)),
        (Some(erasure_coded), Replication::THREE, Err(ErrorCode::InvalidBlock)),
        (None, Replication::ONE, Err(ErrorCode::InvalidBlock)),
    ] {
        let mut test = Test::new();
        let (blocks, grants) = test.block(granted);
        let commit = CommitKey {
            length: LENGTH,
            data: Data::Blocks { blocks, grants },
            metadata: metadata_with(requested),
            ..put(test.address.clone(), b"key", "alice", "")
        };
        let outcome = test.fixture.run(Command::CommitKey(commit));
        assert_eq!(outcome.map(|_| test.used_bytes()), expected, "{requested:?} {granted}");
        if expected.is_ok() {
            assert_eq!(test.replication_of(b"key"), granted);
        }
    }
    // An OM group of one member stores one replica of an inline value, which is enough only for replication ONE.
    let mut test = Test::new();
    for (requested, expected) in [(None, Err(ErrorCode::TooLarge)), (Some(Replication::ONE), Ok(()))] {
        let commit =
            CommitKey { metadata: metadata_with(requested), ..put(test.address.clone(), b"key", "alice", "x") };
        assert_eq!(test.fixture.run(Command::CommitKey(commit)).map(|_| ()), expected, "{requested:?}");
    }
}

#[test]
fn parts_use_their_uploads_replication() {
    let erasure_coded: Replication = "EC/rs-3-2-1024k".parse().unwrap();
    for (requested, effective, bytes_per_part) in
        [(None, Replication::THREE, 3 * LENGTH), (Some(erasure_coded), erasure_coded, LENGTH * 5 / 3)]
    {
        for is_completed in [true, false] {
            let mut test = Test::new();
            let (key, bucket_address) = (name(b"key"), test.address.clone());
            let initiated = test.fixture.run(Command::InitiateUpload(InitiateUpload {
                address: bucket_address.clone(),
                key: key.clone(),
                owner: "alice".into(),
                metadata: metadata_with(requested),
                random: 1,
            }));
            let Ok(Op::UploadInitiated(initiated)) = initiated else { panic!("{initiated:?}") };
            let upload = UploadId::parse(&initiated.upload).unwrap();
            // Part 1 is uploaded twice.
            for (part, granted, expected_bytes) in [
                (1, effective, Some(bytes_per_part)),
                (1, effective, Some(bytes_per_part)),
                (2, Replication::ONE, None),
                (2, effective, Some(2 * bytes_per_part)),
            ] {
                let (blocks, grants) = test.block(granted);
                let outcome = test.fixture.run(Command::CommitPart(CommitPart {
                    holder: client(0),
                    address: bucket_address.clone(),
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
                match expected_bytes {
                    Some(expected_bytes) => {
                        assert_eq!(outcome.map(|_| test.used_bytes()), Ok(expected_bytes), "part {part} of {effective}")
                    }
                    None => assert_eq!(outcome.unwrap_err(), ErrorCode::InvalidBlock),
                }
            }
            if !is_completed {
                test.fixture.run(Command::AbortUpload { address: bucket_address, key, upload }).unwrap();
                assert_eq!(test.used_bytes(), 0);
                continue;
            }
            // Part 2 is not listed, so completing the upload frees it.
            let part = CompletedPart { part: 1, md5: vec![1; 16].into(), checksum: None };
            let complete = CompleteUpload {
                address: bucket_address,
                key,
                upload,
                parts: vec![part],
                checksum: None,
                expected_length: LENGTH,
                conditions: Conditions::default(),
            };
            test.fixture.run(Command::CompleteUpload(complete)).unwrap();
            assert_eq!((test.used_bytes(), test.replication_of(b"key")), (bytes_per_part, effective));
        }
    }
}
