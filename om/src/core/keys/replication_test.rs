//! Tests of keys and uploads whose replication differs from their bucket's: which blocks they accept, and their quota
//! usage.

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::id::{BucketId, ContainerId, DirectoryId, GrantId};
use ozone_common::replication::Replication;
use ozone_consensus::overlay::View;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{CompletedPart, om_response::Op};

use crate::core::buckets::quota;
use crate::core::command::Intent;
use crate::core::command::*;
use crate::core::test_support::{CoreFixture, Outcome, address, bucket, client, name, put};
use crate::core::{find_bucket, invariants, list};
use crate::tables::grant::GrantRange;
use crate::tables::upload::UploadId;
use crate::tables::{key, usage};

pub(super) const LENGTH: u64 = 3000;

pub(super) struct Test {
    pub fixture: CoreFixture,
    pub address: Address,
    containers: u64,
}

impl Test {
    fn new() -> Self {
        Self::with(1, |create| CreateBucket { inline: InlinePolicy::Auto, ..create })
    }

    /// Creates a bucket that `adjust` may change.
    pub fn with(seed: u64, adjust: impl FnOnce(CreateBucket) -> CreateBucket) -> Self {
        let mut fixture = CoreFixture::new(seed);
        let bucket_address = address(&("s3v".into(), "bucket".into()));
        let create = adjust(bucket(bucket_address.clone(), "alice", Layout::ObjectStore));
        fixture.run(Command::CreateBucket(create)).unwrap();
        Self { fixture, address: bucket_address, containers: 0 }
    }

    pub fn set_replication(&mut self, replication: Replication) {
        let address = self.address.clone();
        self.fixture.run(Command::SetBucketReplication { address, replication, members: 1 }).unwrap();
    }

    /// Commits a key of one block that was granted for `replication`.
    pub fn put_block(&mut self, key_name: &[u8], replication: Replication) -> Outcome {
        let (blocks, grants) = self.block(replication);
        let data = Data::Blocks { blocks, grants, shared: None };
        let commit = CommitKey { length: LENGTH, data, ..put(self.address.clone(), key_name, "alice", "") };
        self.fixture.run(Command::CommitKey(commit))
    }

    pub fn initiate(&mut self, key_name: &[u8]) -> UploadId {
        let initiated = self.fixture.run(Command::InitiateUpload(InitiateUpload {
            address: self.address.clone(),
            key: name(key_name),
            owner: "alice".into(),
            metadata: ObjectMetadata::default(),
            random: 1,
        }));
        let Ok(Op::UploadInitiated(initiated)) = initiated else { panic!("{initiated:?}") };
        UploadId::parse(&initiated.upload).unwrap()
    }

    /// Commits part 1 of an upload, as one block that was granted for `replication`.
    pub fn put_part(&mut self, key_name: &[u8], upload: UploadId, replication: Replication) -> Outcome {
        let (blocks, grants) = self.block(replication);
        self.fixture.run(Command::CommitPart(CommitPart {
            shared: None,
            holder: client(0),
            address: self.address.clone(),
            key: name(key_name),
            upload,
            part: 1,
            length: LENGTH,
            md5: Bytes::from(vec![1; 16]),
            checksum: None,
            salt: Bytes::new(),
            overhead: 0,
            blocks,
            grants,
        }))
    }

    /// Completes an upload with its part 1.
    pub fn complete(&mut self, key_name: &[u8], upload: UploadId) {
        let complete = CompleteUpload {
            address: self.address.clone(),
            key: name(key_name),
            upload,
            parts: vec![CompletedPart { part: 1, md5: vec![1; 16].into(), checksum: None }],
            checksum: None,
            expected_length: LENGTH,
            conditions: Conditions::default(),
        };
        self.fixture.run(Command::CompleteUpload(complete)).unwrap();
    }

    /// Acquires a grant with this replication and returns its only block.
    fn block(&mut self, replication: Replication) -> (Vec<Block>, Vec<GrantId>) {
        self.block_of(replication, LENGTH)
    }

    /// Like [`Self::block`], for a block of `length` bytes.
    pub fn block_of(&mut self, replication: Replication, length: u64) -> (Vec<Block>, Vec<GrantId>) {
        self.containers += 1;
        let container = self.containers;
        let granted = self.fixture.run(Command::AcquireGrant(AcquireGrant {
            holder: client(0),
            replication,
            max_block_length: length,
            ranges: vec![GrantRange { container, first_local: 1, count: 1, epoch: 1, epoch_increase: 0 }],
            ttl_ms: 600_000,
            min_replicas: 1,
            allowance: u64::MAX,
        }));
        let Ok(Op::Grant(grant)) = granted else { panic!("{granted:?}") };
        let id = ContainerId::new(container).unwrap().block(1).unwrap().get();
        (vec![Block { id, epoch: 1, length, crc32c: 0 }], vec![GrantId(grant.id)])
    }

    /// Checks the invariants and returns the bucket's bytes after replication.
    pub fn used_bytes(&self) -> u64 {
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
            data: Data::Blocks { blocks, grants, shared: None },
            intent: Intent::put("alice", metadata_with(requested)),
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
        let commit = CommitKey {
            intent: Intent::put("alice", metadata_with(requested)),
            ..put(test.address.clone(), b"key", "alice", "x")
        };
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
                    shared: None,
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
            test.complete(b"key", upload);
            assert_eq!((test.used_bytes(), test.replication_of(b"key")), (bytes_per_part, effective));
        }
    }
}

/// Returns every sequence of three replications, so that a bucket also keeps its replication or returns to one.
fn histories() -> Vec<[Replication; 3]> {
    let all = [Replication::THREE, Replication::ONE, "rs-3-2-1024k".parse().unwrap()];
    (0..27).map(|index| [all[index / 9], all[index / 3 % 3], all[index % 3]]).collect()
}

#[test]
fn keys_keep_the_replication_that_they_were_written_with() {
    for history in histories() {
        let mut test = Test::with(1, |create| CreateBucket { replication: history[0], ..create });
        test.put_block(b"old", history[0]).unwrap();
        history[1..].iter().for_each(|replication| test.set_replication(*replication));
        let mut used = history[0].stored(LENGTH);
        assert_eq!((test.used_bytes(), test.replication_of(b"old")), (used, history[0]));
        // Writers that began before a change commit only now.
        for (index, replication) in history.into_iter().enumerate() {
            for (size, granted) in [("large", replication), ("small", replication.small())] {
                let key_name = format!("{size}-{index}").into_bytes();
                test.put_block(&key_name, granted).unwrap();
                used += replication.stored(LENGTH);
                assert_eq!((test.used_bytes(), test.replication_of(&key_name)), (used, replication), "{history:?}");
            }
        }
        let never_had = "rs-6-3-1024k".parse().unwrap();
        assert_eq!(test.put_block(b"other", never_had).unwrap_err(), ErrorCode::InvalidBlock);
        test.fixture.run(Command::CommitKey(put(test.address.clone(), b"inline", "alice", "x"))).unwrap();
        assert_eq!(test.replication_of(b"inline"), history[2]);
    }
}

#[test]
fn uploads_keep_the_replication_that_they_were_started_with() {
    for history in histories() {
        let mut test = Test::with(1, |create| CreateBucket { replication: history[0], ..create });
        let mut uploads = Vec::new();
        for (index, replication) in history.into_iter().enumerate() {
            test.set_replication(replication);
            let key_name = index.to_string().into_bytes();
            let upload = test.initiate(&key_name);
            test.put_part(&key_name, upload, replication).unwrap();
            uploads.push((key_name, upload, replication));
        }
        let used: u64 = history.iter().map(|replication| replication.stored(LENGTH)).sum();
        for (key_name, upload, replication) in uploads {
            assert_eq!(test.used_bytes(), used, "{history:?}");
            let view = View::new(&test.fixture.store, &test.fixture.overlay);
            let listed = list::parts(&view, &test.address, &name(&key_name), upload, 0, 1).unwrap();
            assert_eq!(listed.meta.unwrap().replication, replication.to_string());
            test.put_part(&key_name, upload, replication).unwrap();
            test.complete(&key_name, upload);
            assert_eq!((test.used_bytes(), test.replication_of(&key_name)), (used, replication), "{history:?}");
        }
    }
}

#[test]
fn inline_value_keeps_a_former_replication_if_the_new_one_forbids_it() {
    let mut test =
        Test::with(1, |create| CreateBucket { replication: Replication::ONE, inline: InlinePolicy::Auto, ..create });
    test.set_replication(Replication::THREE);
    test.fixture.run(Command::CommitKey(put(test.address.clone(), b"key", "alice", "x"))).unwrap();
    assert_eq!(test.replication_of(b"key"), Replication::ONE);
}

#[test]
fn a_bucket_can_have_two_replicas() {
    let mut test = Test::new();
    let (address, replication) = (test.address.clone(), Replication::TWO);
    test.fixture.run(Command::SetBucketReplication { address, replication, members: 1 }).unwrap();
    test.put_block(b"key", Replication::TWO).unwrap();
    assert_eq!(test.replication_of(b"key"), Replication::TWO);
}

#[test]
fn only_the_owner_changes_the_replication() {
    let mut test = Test::new();
    for (user, expected) in [("bob", Err(ErrorCode::PermissionDenied)), ("alice", Ok(()))] {
        let command =
            Command::SetBucketReplication { address: test.address.clone(), replication: Replication::ONE, members: 1 };
        let caller = Caller { user: user.into(), ..Caller::default() };
        assert_eq!(test.fixture.run(CommandRequest { caller, acl_checks: Vec::new(), command }).map(drop), expected);
    }
}

#[test]
fn open_files_keep_the_replication_that_they_were_created_with() {
    for (requested, expected) in [(None, Replication::THREE), (Some(Replication::ONE), Replication::ONE)] {
        let mut test = Test::new();
        let opened = test.fixture.run(Command::OpenFile(OpenFile {
            address: test.address.clone(),
            path: name(b"key"),
            holder: "writer".into(),
            mode: OpenMode::Create,
            metadata: metadata_with(requested),
            require_parent: false,
            call_id: 0,
        }));
        let Ok(Op::FileOpened(opened)) = opened else { panic!("{opened:?}") };
        test.set_replication("rs-3-2-1024k".parse().unwrap());
        let (blocks, grants) = test.block(expected);
        let sync = SyncFile {
            segments: Vec::new(),
            holder: client(0),
            address: test.address.clone(),
            lease: opened.info.unwrap().lease,
            offset: 0,
            length: LENGTH,
            data: Data::Blocks { blocks, grants, shared: None },
            close: true,
            replace_content: false,
            replaced_blocks: 0,
            epoch: 0,
            concat_id: 0,
            sets_time: None,
            added: None,
            crc_format: None,
            members: 1,
        };
        test.fixture.run(Command::SyncFile(sync)).unwrap();
        assert_eq!((test.used_bytes(), test.replication_of(b"key")), (expected.stored(LENGTH), expected));
    }
}
