//! Tests the OM's side of encryption: which data it refuses, and which keys it gives to whom.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::checksum::crc32c;
use ozone_common::keyring::{Key, Purpose};
use ozone_common::{Error, ErrorCode};
use ozone_encryption::{FrameDecryptor, FrameEncryptor, FrameKey, SSE_C, SSE_KMS, SSE_S3, cluster_key, stored_length};
use ozone_kvstore::Direction;
use ozone_proto::om::v1::{self as om, OmRequest, om_request::Op, om_response::Op as Reply};
use ozone_rpc::session::Peer;
use prost::Message;

use super::service_test::{ServiceFixture, address, block, client, gateway, setup};
use crate::core::command::{Caller, Command, ObjectMetadata, OpenFile, OpenMode};
use crate::core::encryption::SEGMENTS_MAX;
use crate::log::Log;
use crate::prepare::convert;
use crate::tables::TABLES;

async fn fixture() -> ServiceFixture {
    let fixture = setup(1000, |config| config.acl_enabled = Some(true));
    let inline = om::InlinePolicy::Always as i32;
    let create = om::CreateBucket { address: address(), create_volume: true, inline, ..Default::default() };
    fixture.call(Op::CreateBucket(create)).await.unwrap();
    fixture
}

async fn call_as(fixture: &ServiceFixture, peer: Peer, user: &str, op: Op) -> Result<Reply, Error> {
    fixture.call_as(peer, fixture.sequence(), user, OmRequest { op: Some(op), ..OmRequest::default() }).await
}

async fn set_document(fixture: &ServiceFixture, document: Option<Bytes>) {
    let request = om::PutSetting { address: address(), kind: om::SettingKind::Encryption as i32, document };
    fixture.call(Op::PutSetting(request)).await.unwrap();
}

async fn set_default(fixture: &ServiceFixture, algorithm: &str) {
    let default = om::DefaultEncryption { algorithm: algorithm.into(), ..Default::default() };
    set_document(fixture, Some(default.encode_to_vec().into())).await;
}

async fn issue(fixture: &ServiceFixture, request: om::IssueSegmentKeys) -> Result<om::SegmentKeys, Error> {
    match fixture.call(Op::IssueSegmentKeys(om::IssueSegmentKeys { bucket: address(), ..request })).await? {
        Reply::SegmentKeys(keys) => Ok(keys),
        other => panic!("{other:?}"),
    }
}

fn count(count: u32) -> om::IssueSegmentKeys {
    om::IssueSegmentKeys { count, ..Default::default() }
}

fn plain_commit(key: &'static str, inline: Bytes) -> om::CommitKey {
    let length = inline.len() as u64;
    om::CommitKey { bucket: address(), key: key.into(), length, inline, is_inline: true, ..Default::default() }
}

fn meta(encryption: Option<om::Encryption>) -> Option<om::ObjectMeta> {
    Some(om::ObjectMeta { encryption, ..Default::default() })
}

/// Returns the commit of an inline value, encrypted as the client library does it.
async fn encrypted_commit(fixture: &ServiceFixture, key: &'static str, text: &'static str) -> om::CommitKey {
    let om::SegmentKeys { encryption, mut segments, .. } = issue(fixture, count(1)).await.unwrap();
    let mut encryptor = FrameEncryptor::new(FrameKey::from_bytes(&std::mem::take(&mut segments[0].key)).unwrap());
    assert_eq!(encryptor.next_frame(&mut text.into()), None);
    segments[0].length = text.len() as u64;
    om::CommitKey { meta: meta(encryption), segments, ..plain_commit(key, encryptor.finish().unwrap()) }
}

fn encryption_of(found: &om::KeyFound) -> om::Encryption {
    found.info.clone().unwrap().meta.unwrap().encryption.unwrap()
}

fn decrypt(found: &om::KeyFound) -> Bytes {
    let (mut decryptor, _) = FrameDecryptor::new(&found.segments, &(0..found.info.as_ref().unwrap().length)).unwrap();
    decryptor.push(Some(found.inline.clone())).unwrap();
    decryptor.decrypt_next().unwrap().unwrap()
}

fn open(path: &'static str, mode: om::OpenMode) -> Op {
    let (path, holder) = (path.into(), "writer".into());
    Op::OpenFile(om::OpenFile { bucket: address(), path, holder, mode: mode.into(), ..Default::default() })
}

async fn opened(fixture: &ServiceFixture, path: &'static str, mode: om::OpenMode) -> om::FileOpened {
    let Reply::FileOpened(opened) = fixture.call(open(path, mode)).await.unwrap() else { panic!() };
    opened
}

#[tokio::test]
async fn bucket_with_default_encryption_refuses_unencrypted_data_from_everyone() {
    let fixture = fixture().await;
    let grant = fixture.acquire_grant(4).await;
    let (blocks, grants) = (|index| vec![block(&grant.ranges[0], index, 9)], vec![grant.id]);
    // Writes that began before the setting.
    fixture.put("old", &grant, 0).await.unwrap();
    let lease = opened(&fixture, "log", om::OpenMode::Create).await.info.unwrap().lease;
    let initiate = om::InitiateUpload { bucket: address(), key: "parts".into(), meta: None };
    let Reply::UploadInitiated(om::UploadInitiated { upload, .. }) =
        fixture.call(Op::InitiateUpload(initiate.clone())).await.unwrap()
    else {
        panic!()
    };
    let (key, md5) = (initiate.key.clone(), Bytes::from(vec![1; 16]));
    let part = om::CommitPart { bucket: address(), key, upload: upload.clone(), part: 1, md5, ..Default::default() };
    let part = om::CommitPart { length: 9, blocks: blocks(1), grants: grants.clone(), ..part };
    fixture.call(Op::CommitPart(part.clone())).await.unwrap();

    set_default(&fixture, "AES256").await;
    let parts = vec![om::CompletedPart { part: 1, md5: part.md5.clone(), checksum: None }];
    let complete = om::CompleteUpload { bucket: address(), key: part.key.clone(), upload, parts, ..Default::default() };
    let in_blocks =
        om::CommitKey { bucket: address(), length: 9, blocks: blocks(2), grants: grants.clone(), ..Default::default() };
    let sync = om::SyncFile { bucket: address(), lease, length: 9, blocks: blocks(2), grants, ..Default::default() };
    for (op, code) in [
        (Op::CommitKey(plain_commit("new", "text".into())), ErrorCode::BucketChanged),
        (Op::CommitKey(om::CommitKey { key: "new".into(), ..in_blocks.clone() }), ErrorCode::BucketChanged),
        (Op::CommitKey(om::CommitKey { key: "old".into(), append: true, ..in_blocks }), ErrorCode::NotSupported),
        (Op::InitiateUpload(initiate), ErrorCode::BucketChanged),
        (Op::CommitPart(om::CommitPart { part: 2, blocks: blocks(2), ..part }), ErrorCode::InvalidArgument),
        (Op::CompleteUpload(complete.clone()), ErrorCode::InvalidArgument),
        (open("old", om::OpenMode::Append), ErrorCode::NotSupported),
    ] {
        for peer in [client(1, "alice"), gateway()] {
            let error = call_as(&fixture, peer, "alice", op.clone()).await.unwrap_err();
            assert!(error.code == code && error.message.contains("default encryption"), "{op:?}: {error}");
        }
    }
    let error = fixture.call(Op::SyncFile(sync)).await.unwrap_err();
    assert!(error.code == ErrorCode::NotSupported && error.message.contains("default encryption"), "{error}");
    let close = om::SyncFile { bucket: address(), lease, close: true, ..Default::default() };
    fixture.call(Op::SyncFile(close)).await.unwrap();
    assert_eq!(fixture.get("old", false).await.unwrap().info.unwrap().length, 4096);

    // Earlier releases stored a setting without parsing it.
    let (caller, kind) = (Caller { admin: true, ..Caller::default() }, om::SettingKind::Encryption);
    let bucket = convert::address(address()).unwrap();
    let put = Command::PutSetting { address: bucket, caller, kind, document: Some("\x0a".into()) };
    fixture.om.shared.log.propose_internal(put).await.unwrap();
    let refused = fixture.call(Op::CommitKey(plain_commit("new", "text".into()))).await;
    assert_eq!(refused.unwrap_err().code, ErrorCode::BucketChanged, "a malformed setting must fail closed");
    set_default(&fixture, "").await;
    assert_eq!(issue(&fixture, count(1)).await.unwrap(), om::SegmentKeys::default());
    fixture.call(Op::CompleteUpload(complete)).await.unwrap();
    fixture.check_invariants();
}

#[tokio::test]
async fn keys_follow_the_master_key_and_are_never_stored() {
    let fixture = fixture().await;
    set_default(&fixture, "AES256").await;
    for (id, key) in [(0, "before"), (7, "after")] {
        if id != 0 {
            fixture.om.access.key_ring.update(Purpose::ObjectEncryption, id, vec![Key::new(id, [9; 32])]).unwrap();
        }
        fixture.call(Op::CommitKey(encrypted_commit(&fixture, key, "salaries").await)).await.unwrap();
    }
    let mut secrets = vec![Bytes::from("salaries")];
    for (id, key) in [(0, "before"), (7, "after")] {
        let found = fixture.get(key, false).await.unwrap();
        let encryption = encryption_of(&found);
        assert_eq!((encryption.kind, encryption.master_key_id, decrypt(&found)), (SSE_S3, id, "salaries".into()));
        assert_eq!(format!("{:?}", found.segments[0]), "Segment { .. }");
        // An S3 gateway derives the same key by itself.
        let data_key = cluster_key::unwrap(&fixture.om.access.key_ring, &encryption).unwrap();
        assert_eq!(FrameKey::derive(&data_key, &encryption.salt, ""), found.segments[0].key);
        secrets.push(found.segments[0].key.clone());
    }
    // The log keeps this response for retries.
    let (address, path) = (convert::address(address()).unwrap(), convert::key("after".into()).unwrap());
    let (holder, mode, metadata) = ("writer".into(), OpenMode::Append, ObjectMetadata::default());
    let open = OpenFile { address, path, holder, mode, metadata, require_parent: false, call_id: 0 };
    let mut stored = vec![fixture.om.shared.log.propose_internal(Command::OpenFile(open)).await.unwrap()];
    let store = fixture.om.shared.log.store();
    for (table, _) in TABLES {
        let rows = store.scan(*table, Bound::Unbounded, Bound::Unbounded, Direction::Forward).unwrap();
        stored.extend(rows.map(|row| row.unwrap().1));
    }
    for secret in secrets {
        assert!(stored.iter().all(|bytes| bytes.windows(secret.len()).all(|window| window != secret)));
    }
}

#[tokio::test]
async fn writer_gets_the_plaintext_of_an_inline_file_with_its_lease() {
    let fixture = fixture().await;
    set_default(&fixture, "AES256").await;
    fixture.call(Op::CommitKey(encrypted_commit(&fixture, "log", "salaries").await)).await.unwrap();
    let appended = opened(&fixture, "log", om::OpenMode::Append).await;
    let lease = appended.info.as_ref().unwrap().lease;
    let resume = om::ResumeFile { bucket: address(), lease, holder: "writer".into(), epoch: 1 };
    let Reply::FileOpened(resumed) = fixture.call(Op::ResumeFile(resume)).await.unwrap() else { panic!() };
    for opened in [appended, resumed] {
        assert_eq!((opened.inline, opened.inline_crc32c), ("salaries".into(), Some(crc32c(b"salaries"))));
    }
}

#[tokio::test]
async fn caller_gets_no_key_of_an_object_that_it_may_not_read() {
    let fixture = fixture().await;
    set_default(&fixture, "AES256").await;
    let commit = encrypted_commit(&fixture, "pay", "salaries").await;
    fixture.call(Op::CommitKey(commit.clone())).await.unwrap();
    let lookup = om::LookupKey { bucket: address(), key: "pay".into(), want_data: true, ..Default::default() };
    let issue_op = Op::IssueSegmentKeys(om::IssueSegmentKeys { bucket: address(), ..count(1) });
    for op in [Op::LookupKey(lookup.clone()), issue_op] {
        let denied = call_as(&fixture, client(2, "bob"), "bob", op).await;
        assert_eq!(denied.unwrap_err().code, ErrorCode::PermissionDenied);
    }
    for lookup in [om::LookupKey { omit_keys: true, ..lookup.clone() }, om::LookupKey { want_data: false, ..lookup }] {
        let Reply::KeyFound(found) = fixture.call(Op::LookupKey(lookup)).await.unwrap() else { panic!() };
        assert!(found.segments.iter().all(|segment| segment.key.is_empty()));
    }

    // The wrapped key and the salt are not secret. A key that is committed with both would reveal the frame key.
    let found = fixture.get("pay", false).await.unwrap();
    let encryption = encryption_of(&found);
    let own = issue(&fixture, om::IssueSegmentKeys { encryption: Some(encryption.clone()), ..count(1) }).await.unwrap();
    assert_ne!(own.segments[0].key, found.segments[0].key);
    let borrowed = om::Segment { length: 8, salt: encryption.salt.clone(), ..own.segments[0].clone() };
    let copy = om::CommitKey { key: "copy".into(), meta: meta(Some(encryption.clone())), ..commit.clone() };
    let lease = opened(&fixture, "file", om::OpenMode::Create).await.info.unwrap().lease;
    let (length, inline, segment) = (commit.length, commit.inline.clone(), Some(borrowed.clone()));
    let sync = om::SyncFile { bucket: address(), lease, length, inline, is_inline: true, ..Default::default() };
    let sync = om::SyncFile { close: true, ..sync };
    let part = om::CommitPart { bucket: address(), key: "copy".into(), length, overhead: 16, ..Default::default() };
    for (op, code) in [
        (Op::CommitKey(om::CommitKey { segments: vec![borrowed], ..copy.clone() }), ErrorCode::PermissionDenied),
        (Op::CommitKey(om::CommitKey { segments: Vec::new(), ..copy.clone() }), ErrorCode::InvalidArgument),
        (Op::SyncFile(om::SyncFile { segment, ..sync.clone() }), ErrorCode::PermissionDenied),
        (Op::CommitPart(om::CommitPart { salt: encryption.salt, ..part }), ErrorCode::PermissionDenied),
        // Data and metadata must agree, or a reader would return ciphertext or fail.
        (Op::SyncFile(sync), ErrorCode::InvalidArgument),
        (Op::CommitKey(om::CommitKey { meta: None, ..copy.clone() }), ErrorCode::InvalidArgument),
        (Op::CommitKey(om::CommitKey { is_plaintext: true, ..copy }), ErrorCode::InvalidArgument),
    ] {
        assert_eq!(fixture.call(op.clone()).await.unwrap_err().code, code, "{op:?}");
    }
    fixture.check_invariants();
}

#[tokio::test]
async fn only_an_empty_part_of_an_encrypted_upload_needs_no_salt() {
    let fixture = fixture().await;
    set_default(&fixture, "AES256").await;
    let encryption = issue(&fixture, count(1)).await.unwrap().encryption;
    let initiate = om::InitiateUpload { bucket: address(), key: "parts".into(), meta: meta(encryption) };
    let Reply::UploadInitiated(initiated) = fixture.call(Op::InitiateUpload(initiate)).await.unwrap() else { panic!() };
    let (key, upload, md5) = (Bytes::from("parts"), initiated.upload, Bytes::from(vec![1; 16]));
    let parts = vec![om::CompletedPart { part: 1, md5: md5.clone(), checksum: None }];
    let empty = om::CommitPart {
        bucket: address(),
        key: key.clone(),
        upload: upload.clone(),
        part: 1,
        md5,
        ..Default::default()
    };

    let grant = fixture.acquire_grant(1).await;
    let plaintext = om::CommitPart {
        length: 9,
        blocks: vec![block(&grant.ranges[0], 0, 9)],
        grants: vec![grant.id],
        ..empty.clone()
    };
    let error = fixture.call(Op::CommitPart(plaintext)).await.unwrap_err();
    assert!(error.message.contains("must be encrypted"), "{error}");

    fixture.call(Op::CommitPart(empty)).await.unwrap();
    let complete = om::CompleteUpload { bucket: address(), key, upload, parts, ..Default::default() };
    fixture.call(Op::CompleteUpload(complete)).await.unwrap();
    assert_eq!(fixture.get("parts", false).await.unwrap().info.unwrap().length, 0);
    fixture.check_invariants();
}

#[tokio::test]
async fn lookup_explains_why_it_has_no_keys() {
    let fixture = fixture().await;
    for (key, kind, reason) in [("customer", SSE_C, "SSE-C"), ("kms", SSE_KMS, "s3.kms"), ("future", 9, "not know")] {
        let encryption = om::Encryption { kind, salt: vec![1; 16].into(), overhead: 16, ..Default::default() };
        let commit = om::CommitKey { meta: meta(Some(encryption)), ..plain_commit(key, vec![0; 20].into()) };
        call_as(&fixture, gateway(), "alice", Op::CommitKey(commit)).await.unwrap();
        let found = fixture.get(key, false).await.unwrap();
        assert!(found.segments[0].key.is_empty() && found.key_error.unwrap().message.contains(reason), "{key}");
    }
    let error = fixture.call(open("customer", om::OpenMode::Append)).await.unwrap_err();
    assert!(error.code == ErrorCode::NotSupported && error.message.contains("SSE-C"), "{error}");
    set_default(&fixture, "aws:kms").await;
    let stranger = call_as(&fixture, client(2, "mallory"), "mallory", open("file", om::OpenMode::Create)).await;
    assert_eq!(stranger.unwrap_err().code, ErrorCode::PermissionDenied, "the KMS must not be asked");
    assert!(fixture.call(open("file", om::OpenMode::Create)).await.unwrap_err().message.contains("s3.kms"));
    assert_eq!(fixture.get("file", false).await.unwrap_err().code, ErrorCode::KeyNotFound);
}

#[tokio::test]
async fn a_concat_keeps_the_key_of_each_segment() {
    let fixture = fixture().await;
    set_default(&fixture, "AES256").await;
    let grant = fixture.acquire_grant(3).await;
    let lookup = async |key: &'static str| {
        let request = om::LookupKey { bucket: address(), key: key.into(), want_data: true, ..Default::default() };
        let Reply::KeyFound(found) = fixture.call(Op::LookupKey(request)).await.unwrap() else { panic!() };
        found
    };
    let mut expected = Vec::new();
    for (index, key) in (0..).zip(["a", "b", "c"]) {
        let commit =
            om::CommitKey { inline: Bytes::new(), is_inline: false, ..encrypted_commit(&fixture, key, "text").await };
        let (blocks, grants) = (vec![block(&grant.ranges[0], index, commit.length)], vec![grant.id]);
        fixture.call(Op::CommitKey(om::CommitKey { blocks, grants, ..commit })).await.unwrap();
        expected.push(lookup(key).await.segments[0].key.clone());
    }
    // The second concat wraps a key that is already wrapped.
    for (target, path) in [("b", "c"), ("a", "b")] {
        let sources =
            vec![om::ConcatSource { path: path.into(), generation: lookup(path).await.info.unwrap().generation }];
        let concat = om::ConcatFiles { bucket: address(), target: target.into(), sources, id: 0 };
        let Reply::ConcatResult(result) = fixture.call(Op::ConcatFiles(concat)).await.unwrap() else { panic!() };
        assert!(result.is_done);
    }
    let joined = lookup("a").await;
    assert_eq!(Vec::from_iter(joined.segments.into_iter().map(|segment| segment.key)), expected);
    assert_eq!((joined.info.unwrap().length, joined.blocks.len()), (12, 3));
    fixture.check_invariants();
}

#[tokio::test]
async fn number_of_keys_and_of_segments_is_limited() {
    let fixture = fixture().await;
    set_default(&fixture, "AES256").await;
    assert_eq!(issue(&fixture, count(65)).await.unwrap_err().code, ErrorCode::InvalidArgument);
    let om::SegmentKeys { encryption, segments, .. } = issue(&fixture, count(64)).await.unwrap();
    assert_eq!(segments.iter().map(|segment| &segment.salt).collect::<std::collections::BTreeSet<_>>().len(), 64);

    let (grant, segment) = (fixture.acquire_grant(2).await, om::Segment { length: 1, ..segments[0].clone() });
    let commit = |count: usize| {
        let length = count as u64 * stored_length(1);
        let (blocks, grants) = (vec![block(&grant.ranges[0], 0, length)], vec![grant.id]);
        let (meta, segments) = (meta(encryption.clone()), vec![segment.clone(); count]);
        let commit = om::CommitKey { bucket: address(), key: "many".into(), meta, segments, ..Default::default() };
        Op::CommitKey(om::CommitKey { length, blocks, grants, ..commit })
    };
    assert_eq!(fixture.call(commit(SEGMENTS_MAX + 1)).await.unwrap_err().code, ErrorCode::TooLarge);
    fixture.call(commit(SEGMENTS_MAX)).await.unwrap();
    let file = opened(&fixture, "many", om::OpenMode::Append).await;
    let (lease, offset, length) = (file.info.unwrap().lease, SEGMENTS_MAX as u64, stored_length(1));
    assert_eq!(file.last_block_lengths, [offset], "segments that share a block can only be merged together");
    let (blocks, grants) = (vec![block(&grant.ranges[0], 1, length)], vec![grant.id]);
    let sync = om::SyncFile { bucket: address(), lease, offset, length, blocks, grants, ..Default::default() };
    let refused = fixture.call(Op::SyncFile(om::SyncFile { segment: Some(segment), ..sync })).await;
    assert_eq!(refused.unwrap_err().code, ErrorCode::TooLarge);
    fixture.check_invariants();
}
