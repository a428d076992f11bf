//! Tests an upload with the maximum number of parts. Only the metadata of its 49 GiB is written.

use bytes::Bytes;
use ozone_common::id::{BucketId, ContainerId, GrantId};
use ozone_common::limits::{PART_LENGTH_MIN, PART_NUMBER_MAX};
use ozone_common::replication::Replication;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{CompletedPart, om_response::Op};

use crate::core::command::*;
use crate::core::test_support::{CoreFixture, address, bucket, client, name};
use crate::core::{find_bucket, invariants};
use crate::tables::grant::GrantRange;
use crate::tables::key;
use crate::tables::upload::UploadId;

/// Acquires one block for each part, and returns each block with its grant.
fn acquire_blocks(fixture: &mut CoreFixture) -> Vec<(Block, GrantId)> {
    const COUNT: u32 = 500;
    let mut blocks = Vec::new();
    for container in 1..=u64::from(PART_NUMBER_MAX / COUNT) {
        let granted = fixture.run(Command::AcquireGrant(AcquireGrant {
            holder: client(0),
            replication: Replication::THREE,
            max_block_length: PART_LENGTH_MIN,
            ranges: vec![GrantRange { container, first_local: 1, count: COUNT, epoch: 1, epoch_increase: 0 }],
            ttl_ms: 600_000,
            min_replicas: 1,
            allowance: u64::MAX,
        }));
        let Ok(Op::Grant(grant)) = granted else { panic!("{granted:?}") };
        for local in 1..=COUNT {
            let id = ContainerId::new(container).unwrap().block(local).unwrap().get();
            blocks.push((Block { id, epoch: 1, length: PART_LENGTH_MIN, crc32c: 0 }, GrantId(grant.id)));
        }
    }
    blocks
}

#[test]
fn ten_thousand_parts_become_one_key() {
    let mut fixture = CoreFixture::new(1);
    let bucket_address = address(&("s3v".into(), "bucket".into()));
    fixture.run(Command::CreateBucket(bucket(bucket_address.clone(), "alice", Layout::ObjectStore))).unwrap();
    let outcome = fixture.run(Command::InitiateUpload(InitiateUpload {
        address: bucket_address.clone(),
        key: name(b"key"),
        owner: "alice".into(),
        metadata: ObjectMetadata::default(),
        random: 1,
    }));
    let Ok(Op::UploadInitiated(initiated)) = outcome else { panic!("{outcome:?}") };
    let upload = UploadId::parse(&initiated.upload).unwrap();
    let mut parts = Vec::new();
    for (part, (block, grant)) in (1u16..).zip(acquire_blocks(&mut fixture)) {
        let md5 = Bytes::copy_from_slice(&u128::from(part).to_be_bytes());
        parts.push(CompletedPart { part: u32::from(part), md5: md5.clone(), checksum: None });
        let commit = CommitPart {
            shared: None,
            holder: client(0),
            address: bucket_address.clone(),
            key: name(b"key"),
            upload,
            part,
            length: PART_LENGTH_MIN,
            md5,
            checksum: None,
            salt: Bytes::new(),
            overhead: 0,
            blocks: vec![block],
            grants: vec![grant],
        };
        fixture.run(Command::CommitPart(commit)).unwrap();
    }
    let complete = CompleteUpload {
        address: bucket_address.clone(),
        key: name(b"key"),
        upload,
        parts,
        checksum: None,
        expected_length: 0,
        conditions: Conditions::default(),
    };
    fixture.run(Command::CompleteUpload(complete)).unwrap();
    fixture.apply(0);
    let id = BucketId(find_bucket(&fixture.store, &bucket_address).unwrap().id);
    let row = key::get(&fixture.store, id, b"key").unwrap().unwrap();
    assert_eq!((row.content.etag_parts, row.content.length), (10_000, 10_000 * PART_LENGTH_MIN));
    assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new());
}
