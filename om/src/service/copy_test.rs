//! Tests which commits may share the blocks of another object.

use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::Durability;
use ozone_proto::om::v1::{self as om, OmRequest, om_request::Op, om_response::Op as Reply};
use ozone_rpc::pki::CertificateRole;

use super::authorization_test::certified;
use super::policy_test::{Lake, at, bytes, get, is_allowed, lake, statement};

const LENGTH: u64 = 100;

/// Returns an OM in which alice's key `k` has one block, bob owns the bucket `own`, and the block as a source.
async fn fixture(target: om::CreateBucket) -> (Lake, om::SharedBlocks) {
    let this = Lake::new(true).await;
    let create = om::CreateBucket { address: at("s3v", "own"), owner: "bob".into(), ..target };
    this.run("root", Op::CreateBucket(create)).await.unwrap();
    let source = write(&this, lake()).await;
    (this, source)
}

async fn write(this: &Lake, bucket: Option<om::BucketAddress>) -> om::SharedBlocks {
    let commit = om::CommitKey { bucket: bucket.clone(), ..this.in_block("root", "k", LENGTH).await };
    let blocks = vec![commit.blocks[0].id];
    this.run_directly("root", Op::CommitKey(commit)).await.unwrap();
    om::SharedBlocks { bucket, key: bytes("k"), length: LENGTH, blocks, ..Default::default() }
}

fn commit(source: &om::SharedBlocks) -> om::CommitKey {
    let shared = Some(Box::new(source.clone()));
    om::CommitKey { bucket: at("s3v", "own"), key: bytes("copy"), length: LENGTH, shared, ..Default::default() }
}

/// Shares `source` as bob with each kind of commit, and returns the outcomes.
async fn share(this: &Lake, source: &om::SharedBlocks) -> [Result<Reply, Error>; 3] {
    let om::CommitKey { bucket, key, length, shared, .. } = commit(source);
    let initiate = om::InitiateUpload { bucket: bucket.clone(), key: key.clone(), meta: None };
    let Ok(Reply::UploadInitiated(started)) = this.run("bob", Op::InitiateUpload(initiate)).await else { panic!() };
    let open = om::OpenFile {
        bucket: bucket.clone(),
        path: format!("file-{}", started.upload).into(),
        holder: "writer".into(),
        mode: om::OpenMode::Create.into(),
        ..Default::default()
    };
    let Ok(Reply::FileOpened(opened)) = this.run("bob", Op::OpenFile(open)).await else { panic!() };
    let lease = opened.info.unwrap().lease;
    let sync = om::SyncFile { bucket: bucket.clone(), lease, length, shared: shared.clone(), ..Default::default() };
    let part = om::CommitPart { bucket, key, upload: started.upload, part: 1, length, shared, ..Default::default() };
    let outcomes = [
        this.run("bob", Op::CommitKey(commit(source))).await,
        this.run("bob", Op::CommitPart(part)).await,
        this.run("bob", Op::SyncFile(sync)).await,
    ];
    this.0.check_invariants();
    outcomes
}

#[tokio::test]
async fn a_commit_shares_exactly_what_its_caller_may_look_up() {
    let allow = statement("Allow", "GetObject", "lake/k");
    let cases = [
        (vec![], None, false),
        (vec![statement("Allow", "PutObject", "lake/*")], None, false),
        (vec![statement("Allow", "GetObject", "lake/open/*")], None, false),
        (vec![allow.clone()], None, true),
        (vec![], Some("user:bob:r"), true),
        (vec![allow, statement("Deny", "GetObject", "lake/*")], Some("user:bob:r"), false),
    ];
    for (statements, entry, may_read) in cases {
        let (this, source) = fixture(om::CreateBucket::default()).await;
        if !statements.is_empty() {
            this.bucket_policy(statements.clone()).await;
        }
        if let Some(entry) = entry {
            this.grant(entry, &["", "k"]).await;
        }
        this.expect("bob", [(get("k"), may_read)]).await;
        // Only an S3 gateway's claim counts.
        for judged in [false, true] {
            let outcomes = share(&this, &om::SharedBlocks { judged, ..source.clone() }).await;
            assert_eq!(outcomes.map(is_allowed), [may_read; 3], "{statements:?}, {entry:?}");
        }
    }
}

#[tokio::test]
async fn a_gateways_verdict_on_the_target_does_not_cover_the_source() {
    let (this, source) = fixture(om::CreateBucket::default()).await;
    for judged in [false, true] {
        let op = Some(Op::CommitKey(commit(&om::SharedBlocks { judged, ..source.clone() })));
        let request = OmRequest { op, judged: true, ..Default::default() };
        let gateway = certified(CertificateRole::S3Gateway, "gateway");
        assert_eq!(is_allowed(this.0.call_as(gateway, this.0.sequence(), "bob", request).await), judged);
    }
}

#[tokio::test]
async fn only_the_present_blocks_of_the_named_object_are_shared() {
    let (this, replaced) = fixture(om::CreateBucket::default()).await;
    let secret = write(&this, lake()).await;
    let own = write(&this, at("s3v", "own")).await;
    this.bucket_policy(vec![statement("Allow", "GetObject", "lake/*")]).await;
    let sources = [
        replaced,
        om::SharedBlocks { blocks: secret.blocks.clone(), ..own.clone() },
        om::SharedBlocks { blocks: [&own.blocks[..], &own.blocks[..]].concat(), ..own.clone() },
        om::SharedBlocks { key: bytes("missing"), ..own.clone() },
        om::SharedBlocks { key: bytes("open/a"), ..secret },
    ];
    for source in sources {
        let codes = share(&this, &source).await.map(|outcome| outcome.unwrap_err().code);
        assert_eq!(codes, [ErrorCode::SourceChanged; 3], "{source:?}");
    }
    let malformed = [
        commit(&om::SharedBlocks { blocks: Vec::new(), ..own.clone() }),
        commit(&om::SharedBlocks { position: 1, ..own.clone() }),
        om::CommitKey { length: LENGTH - 1, ..commit(&own) },
        om::CommitKey { length: LENGTH + 1, ..commit(&own) },
        om::CommitKey { is_inline: true, length: 0, ..commit(&own) },
    ];
    for commit in malformed {
        let refusal = this.run("bob", Op::CommitKey(commit.clone())).await.unwrap_err();
        assert_eq!(refusal.code, ErrorCode::InvalidArgument, "{commit:?}");
    }
}

#[tokio::test]
async fn a_copy_is_never_stored_otherwise_than_its_bucket_promises() {
    let (this, source) = fixture(om::CreateBucket { replication: "ONE".into(), ..Default::default() }).await;
    let refusal = this.run("root", Op::CommitKey(commit(&source))).await.unwrap_err();
    assert_eq!(refusal.code, ErrorCode::SourceChanged);

    let volatile = om::CreateBucket { durability: Durability::Memory.into(), ..Default::default() };
    let (this, durable) = fixture(volatile).await;
    this.run("root", Op::CommitKey(commit(&durable))).await.unwrap();
    let source = write(&this, at("s3v", "own")).await;
    this.run("root", Op::CommitKey(commit(&source))).await.unwrap();
    let refusal = this.run("root", Op::CommitKey(om::CommitKey { bucket: lake(), ..commit(&source) })).await;
    assert_eq!(refusal.unwrap_err().code, ErrorCode::SourceChanged);
}
