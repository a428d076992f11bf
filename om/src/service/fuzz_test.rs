//! Fuzzes the service with arbitrary request bytes. Every call must get a response, and the tables must stay
//! consistent.

use bytes::Bytes;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{self as om, OmRequest, OmResponse, om_request::Op};
use ozone_rpc::session::IncomingCall;
use prost::Message;
use tokio::time::Instant;

use super::service_test::{ServiceFixture, address, gateway, setup};

const POLICY: &str = r#"{"Statement": {"Effect": "Allow", "Action": "s3:Get*", "Resource": "*"}}"#;
const TOKEN: &str = "\0\x05alice\x04yarn\0\x01\x02\x03\0";

/// Returns a sample request for each operation. The samples are valid, except for IDs that only the server can assign.
pub(super) fn samples() -> Vec<Op> {
    let key = Bytes::from_static(b"cat.jpg");
    let hourly = om::snapshot_schedule::Tier { interval_ms: 3_600_000, keep: 24 };
    let hourly = om::SnapshotSchedule { tiers: vec![hourly], is_protected: false };
    let paths = vec![om::RestorePath { path: key.clone(), to: "old.jpg".into(), ..Default::default() }];
    let restore = om::StartRestore { bucket: address(), snapshot: "friday".into(), paths, ..Default::default() };
    let meta = om::ObjectMeta {
        etag_md5: vec![7; 16].into(),
        etag_parts: 2,
        checksum: Some(om::Checksum { algorithm: 2, value: vec![1; 4].into(), composite: false, parts: 0 }),
        headers: [("content-type".to_owned(), "image/jpeg".to_owned())].into(),
        user: [("colour".to_owned(), "grey".to_owned())].into(),
        tags: [("team".to_owned(), "x".to_owned())].into(),
        lock: None,
        acl: Some(om::S3Acl { grants: vec![om::S3Grant { grantee: 2, user: String::new(), permission: 1 }] }),
        is_bucket_owners: false,
        encryption: Some(om::Encryption { kind: 1, salt: vec![7; 16].into(), overhead: 1, ..Default::default() }),
        replication: "RATIS/ONE".into(),
    };
    let conditions = om::Conditions { if_absent: true, if_match_md5: vec![7; 16].into(), ..Default::default() };
    let block = Block { id: 1 << 24, epoch: 1, length: 9, crc32c: 5 };
    let work = om::WorkId { row: "\0\0\0\0\0\0\0\x01rkcat.jpg".into(), sequence: 4 };
    let (volume, user) = ("s3v".to_owned(), "alice".to_owned());
    let upload = "0000000000000000000000000000000a".to_owned();
    let acl_object = om::AclObject { volume: volume.clone(), bucket: "photos".into(), key: "a/".into(), prefix: true };
    let acl_object = Some(acl_object);
    vec![
        Op::CreateVolume(om::CreateVolume {
            volume: volume.clone(),
            owner: user.clone(),
            quota_bytes: 1 << 40,
            quota_buckets: 7,
            tenant: false,
        }),
        Op::InfoVolume(om::InfoVolume { volume: volume.clone() }),
        Op::ListVolumes(om::ListVolumes { prefix: "s".into(), start_after: "a".into(), limit: 10 }),
        Op::DeleteVolume(om::DeleteVolume { volume: "other".into() }),
        Op::CreateBucket(om::CreateBucket {
            address: address(),
            owner: user.clone(),
            replication: "RATIS/THREE".into(),
            durability: 1,
            inline: 1,
            create_volume: true,
            layout: "FILE_SYSTEM_OPTIMIZED".into(),
            source: None,
            quota_bytes: 1 << 30,
            quota_names: 9,
            lock: Some(om::BucketLock { mode: 1, days: 1, years: 0 }),
            settings: vec![om::Setting { kind: 1, document: Some("\x0a\x00".into()) }],
            tags: Default::default(),
            root_mode: None,
        }),
        Op::InfoBucket(om::InfoBucket { address: address() }),
        Op::IssueSegmentKeys(om::IssueSegmentKeys { bucket: address(), count: 2, ..Default::default() }),
        Op::ListBuckets(om::ListBuckets { volume, prefix: "p".into(), limit: 10, ..Default::default() }),
        Op::SetBucketReplication(om::SetBucketReplication { address: address(), replication: "RATIS/ONE".into() }),
        Op::DeleteBucket(om::DeleteBucket { address: address() }),
        Op::AcquireGrant(om::AcquireGrant { blocks: 4, max_block_length: 1 << 20, ..Default::default() }),
        Op::RenewGrant(om::RenewGrant { grant: 1 }),
        Op::ReleaseGrant(om::ReleaseGrant { grant: 1 }),
        Op::ReportFailedWrite(om::ReportFailedWrite {
            grant: 1,
            container: 1,
            epoch: 1,
            failed: vec![vec![1; 16].into()],
            reason: "timed out".into(),
        }),
        Op::CommitKey(om::CommitKey {
            bucket: address(),
            key: key.clone(),
            length: 9,
            meta: Some(meta.clone()),
            blocks: vec![block],
            grants: vec![1],
            ..Default::default()
        }),
        Op::CommitKey(om::CommitKey {
            bucket: address(),
            key: key.clone(),
            length: 5,
            inline: Bytes::from_static(b"inner"),
            is_inline: true,
            conditions: Some(conditions.clone()),
            ..Default::default()
        }),
        Op::RewriteKey(om::RewriteKey {
            bucket: address(),
            key: key.clone(),
            generation: 3,
            replication: "RATIS/THREE".into(),
            blocks: vec![block],
            grants: vec![1],
            ..Default::default()
        }),
        Op::StartConversion(om::StartConversion { bucket: address(), replication: "ONE".into(), copy_retained: true }),
        Op::CancelConversion(om::CancelConversion { bucket: address() }),
        Op::GetBucketWork(om::GetBucketWork { bucket: address() }),
        Op::GetWorkSummary(om::GetWorkSummary {}),
        Op::PutRemote(om::PutRemote { remote: Some(om::Remote::default()), dry_run: false }),
        Op::PutRemote(om::PutRemote { remote: None, dry_run: true }),
        Op::DeleteRemote(om::DeleteRemote { name: "b".into() }),
        Op::ListRemotes(om::ListRemotes {}),
        Op::ChangeSite(om::ChangeSite {
            bucket: address(),
            change: Some(om::change_site::Change::Resync(Default::default())),
        }),
        Op::GetSiteStatus(om::GetSiteStatus { bucket: address(), keys_after: Some("k".into()) }),
        Op::CheckAccessLog(om::CheckAccessLog { author: Some(om::Author::default()), ..Default::default() }),
        Op::ReportAccessLog(om::ReportAccessLog { cause: "full".into(), ..Default::default() }),
        Op::VerifySite(om::VerifySite {
            lists_objects: true,
            bucket: address(),
            after: "k".into(),
            ..Default::default()
        }),
        Op::LeaseSites(om::LeaseSites {}),
        Op::PullSiteWork(om::PullSiteWork { bucket_id: 2, limit: 8, ..Default::default() }),
        Op::ReadMirror(om::ReadMirror { bucket_id: 2, round: None, cursor: "k".into() }),
        Op::ApplyMirror(Box::new(om::ApplyMirror { bucket: address(), ..Default::default() })),
        Op::ApplyMirror(Box::new(om::ApplyMirror {
            bucket: address(),
            step: Some(om::apply_mirror::Step::Page(om::MirrorPage::default())),
            ..Default::default()
        })),
        Op::LeaseWork(om::LeaseWork { limit: 8, bytes_max: 1 << 20, can_encrypt: true }),
        Op::LookupWork(om::LookupWork { id: Some(work.clone()) }),
        Op::RewriteKey(om::RewriteKey { generation: 3, work: Some(work.clone()), ..Default::default() }),
        Op::ReportWork(om::ReportWork {
            running: vec![work.clone()],
            results: vec![om::WorkResult { id: Some(work), error: Some(Default::default()) }],
        }),
        Op::StatKeys(om::StatKeys { bucket: address(), keys: vec![key.clone(), Bytes::new()] }),
        Op::LookupKey(om::LookupKey { bucket: address(), key: key.clone(), want_data: true, ..Default::default() }),
        Op::ListKeys(om::ListKeys { bucket: address(), delimiter: "/".into(), limit: 10, ..Default::default() }),
        Op::DeleteKey(om::DeleteKey {
            bucket: address(),
            key: key.clone(),
            conditions: Some(conditions.clone()),
            must_exist: true,
            version: "null".into(),
            bypass_governance: true,
        }),
        Op::DeleteKeys(om::DeleteKeys {
            bucket: address(),
            keys: vec![key.clone(), "dog.jpg".into()],
            versions: vec![String::new(), "null".into()],
            bypass_governance: true,
        }),
        Op::InitiateUpload(om::InitiateUpload { bucket: address(), key: key.clone(), meta: Some(meta) }),
        Op::CommitPart(om::CommitPart {
            bucket: address(),
            key: key.clone(),
            upload: upload.clone(),
            part: 1,
            length: 9,
            md5: vec![7; 16].into(),
            blocks: vec![block],
            grants: vec![1],
            ..Default::default()
        }),
        Op::ListParts(om::ListParts {
            bucket: address(),
            key: key.clone(),
            upload: upload.clone(),
            ..Default::default()
        }),
        Op::ListUploads(om::ListUploads { bucket: address(), delimiter: "/".into(), limit: 10, ..Default::default() }),
        Op::CompleteUpload(om::CompleteUpload {
            bucket: address(),
            key: key.clone(),
            upload: upload.clone(),
            parts: vec![om::CompletedPart { part: 1, md5: vec![7; 16].into(), checksum: None }],
            conditions: Some(conditions),
            ..Default::default()
        }),
        Op::AbortUpload(om::AbortUpload { bucket: address(), key, upload }),
        Op::GetSecret(om::GetSecret { user: user.clone(), create: true, another: true }),
        Op::SetSecret(om::SetSecret { user: user.clone(), secret_key: "chosen-by-alice".into() }),
        Op::CreateExpiringKey(om::CreateExpiringKey { user: user.clone(), expires_ms: 1 << 42 }),
        Op::SetKeyExpiry(om::SetKeyExpiry { user: user.clone(), access_key: user.clone(), expires_ms: 1 << 42 }),
        Op::ChangeUser(om::ChangeUser { user: "bob".into(), change: 1 }),
        Op::RevokeSecret(om::RevokeSecret { user: user.clone(), access_key: user.clone() }),
        Op::LookupSecret(om::LookupSecret { access_key: "AKIA".into(), ..Default::default() }),
        Op::VerifyLogin(om::VerifyLogin { access_key: user.clone(), secret_key: "pw".into(), ..Default::default() }),
        Op::IssueToken(om::IssueToken { renewer: "yarn".into(), login: false }),
        Op::CancelUserTokens(om::CancelUserTokens { user: user.clone() }),
        Op::RenewToken(om::RenewToken { identifier: TOKEN.into(), password: "pw".into() }),
        Op::CancelToken(om::CancelToken { identifier: TOKEN.into(), password: "pw".into() }),
        Op::LookupToken(om::LookupToken { identifier: TOKEN.into() }),
        Op::PutPolicy(om::PutPolicy { name: "read".into(), document: Some(POLICY.into()) }),
        Op::ListPolicies(om::ListPolicies { prefix: "r".into(), limit: 10, ..Default::default() }),
        Op::ChangeIdentity(om::ChangeIdentity { name: user.clone(), group: false, change: 1, what: "read".into() }),
        Op::ListIdentities(om::ListIdentities { prefix: "al".into(), limit: 10, ..Default::default() }),
        Op::ListUsers(om::ListUsers { prefix: "al".into(), limit: 10, ..Default::default() }),
        Op::GetUser(om::GetUser { user: user.clone() }),
        Op::ChangeShare(om::ChangeShare {
            bucket: address(),
            share: Some(om::Share { name: "bob".into(), path: "a/b".into(), read: true, ..Default::default() }),
            revoke: false,
        }),
        Op::ListHolders(om::ListHolders { bucket: address(), path: "a/b".into(), ..Default::default() }),
        Op::ExplainAccess(om::ExplainAccess {
            user: user.clone(),
            action: "s3:GetObject".into(),
            bucket: "photos".into(),
            key: "cat.jpg".into(),
            address: "192.0.2.1".into(),
            ..Default::default()
        }),
        Op::ChangeTenantUser(om::ChangeTenantUser { tenant: "acme".into(), user, change: 1, ..Default::default() }),
        Op::Status(om::Status {}),
        Op::GetCaller(om::GetCaller {}),
        Op::PinBlocks(om::PinBlocks { backup: "b".into(), ttl_ms: 9 }),
        Op::NarrowPin(om::NarrowPin { backup: "b".into() }),
        Op::UnpinBlocks(om::UnpinBlocks { backup: "b".into() }),
        Op::ListDeleteHolds(om::ListDeleteHolds {}),
        Op::DescribeUser(om::DescribeUser { user: "alice".into() }),
        Op::CheckReplication(om::CheckReplication { replication: "RATIS/TWO".into() }),
        Op::GetCapacity(om::GetCapacity {}),
        Op::GetSpace(om::GetSpace {}),
        Op::GetShardMap(om::GetShardMap {}),
        Op::AddShard(om::AddShard {}),
        Op::GetStrictAccess(om::GetStrictAccess {}),
        Op::EnableStrictAccess(om::EnableStrictAccess {}),
        Op::AcceptRollback(om::AcceptRollback {}),
        Op::StartFsck(om::StartFsck { resume: true, ..Default::default() }),
        Op::GetFsck(om::GetFsck { id: 1 }),
        Op::CancelFsck(om::CancelFsck {}),
        Op::RepairFsck(om::RepairFsck { id: 1, orphans: true, counters: true }),
        Op::ListAffectedKeys(om::ListAffectedKeys {
            blocks: Some(om::list_affected_keys::Blocks::Fsck(1)),
            ..Default::default()
        }),
        Op::ReleaseRestore(om::ReleaseRestore {}),
        Op::ConfirmRevocations(om::ConfirmRevocations {}),
        Op::UpdateVolume(om::UpdateVolume {
            volume: "s3v".into(),
            owner: Some("bob".into()),
            quota_bytes: Some(1 << 40),
            quota_buckets: Some(9),
            tenant: None,
        }),
        Op::UpdateBucket(om::UpdateBucket {
            address: address(),
            owner: Some("alice".into()),
            quota_bytes: Some(1 << 30),
            quota_names: Some(1000),
            versioning: Some(1),
            tags: None,
            lock: Some(om::BucketLock::default()),
            posix_permissions: Some(true),
        }),
        Op::SetLock(om::SetLock {
            bucket: address(),
            key: "cat.jpg".into(),
            lock: Some(om::Lock { mode: 1, until_ms: 1 << 50, held: Some(true) }),
            retention: true,
            ..Default::default()
        }),
        Op::PutSetting(om::PutSetting { address: address(), kind: 1, document: Some("\x0a\x00".into()) }),
        Op::GetSetting(om::GetSetting { address: address(), kind: 1 }),
        Op::LookupBucket(om::LookupBucket { address: address(), known_settings: 1 }),
        Op::SetTags(om::SetTags {
            bucket: address(),
            key: "cat.jpg".into(),
            tags: [("team".to_owned(), "x".to_owned())].into(),
            ..Default::default()
        }),
        Op::SetS3Acl(om::SetS3Acl {
            bucket: address(),
            key: "cat.jpg".into(),
            acl: Some(om::S3Acl { grants: vec![om::S3Grant { grantee: 1, user: "bob".into(), permission: 1 }] }),
            ..Default::default()
        }),
        Op::Authorize(om::Authorize {
            op: Some(om::authorize::Op::CommitKey(om::CommitKey {
                bucket: address(),
                key: "cat.jpg".into(),
                length: 1 << 30,
                ..Default::default()
            })),
        }),
        Op::CheckAccess(om::CheckAccess {
            object: acl_object.clone(),
            read: true,
            write: true,
            execute: true,
            delete: true,
        }),
        Op::GetAcl(om::GetAcl { object: acl_object.clone() }),
        Op::ChangeAcl(om::ChangeAcl { object: acl_object, mode: 1, entries: vec!["group:dev:rl[DEFAULT]".into()] }),
        Op::ListVersions(om::ListVersions {
            bucket: address(),
            key_marker: "cat.jpg".into(),
            version_marker: "null".into(),
            ..Default::default()
        }),
        Op::CreateDirectory(om::CreateDirectory {
            bucket: address(),
            path: "a/b".into(),
            attributes: Some(om::Attributes { mode: Some(0o700), group: "dev".into(), ..Default::default() }),
            only_last: true,
        }),
        Op::RenameKey(om::RenameKey {
            bucket: address(),
            from: "a/b".into(),
            to: "c".into(),
            replace: true,
            if_to: Some(om::Conditions { unless_md5: vec![7; 16].into(), ..Default::default() }),
            ..Default::default()
        }),
        Op::DeletePath(om::DeletePath {
            bucket: address(),
            path: "c".into(),
            recursive: true,
            to_trash: true,
            has_client_trash: true,
            if_closed_at: 0,
            if_revision: 0,
        }),
        Op::SetAttributes(om::SetAttributes {
            bucket: address(),
            path: "cat.jpg".into(),
            mode: Some(0o750),
            owner: Some("bob".into()),
            group: Some("dev".into()),
            modified_ms: Some(61_000),
            accessed_ms: Some(62_000),
            extended: [("user.colour".to_owned(), Bytes::from_static(b"grey"))].into(),
            removed: vec!["user.size".into()],
            ..om::SetAttributes::default()
        }),
        Op::OpenFile(om::OpenFile {
            bucket: address(),
            path: "a/log".into(),
            holder: "spark-7".into(),
            mode: 1,
            meta: None,
            attributes: Some(om::Attributes { mode: Some(0o640), block_size: 1 << 20, ..Default::default() }),
            only_last: true,
            call: 0,
            report_lease: false,
            storage_policy: 0,
            erasure_coding: None,
        }),
        Op::SyncFile(om::SyncFile {
            bucket: address(),
            lease: 5,
            length: 9,
            blocks: vec![block],
            grants: vec![1],
            close: true,
            ..Default::default()
        }),
        Op::SetWriteStream(om::SetWriteStream {
            bucket: address(),
            lease: 5,
            epoch: 2,
            stream: Some(Default::default()),
            grant: 0,
        }),
        Op::GetWriteStream(om::GetWriteStream { bucket: address(), lease: 5 }),
        Op::PollWriteStreams(om::PollWriteStreams { results: vec![om::StreamResult::default()], limit: 2 }),
        Op::ResumeFile(om::ResumeFile { bucket: address(), lease: 5, holder: "writer".into(), epoch: 2 }),
        Op::RecoverLease(om::RecoverLease { bucket: address(), path: "a/log".into() }),
        Op::SetStorage(om::SetStorage {
            bucket: address(),
            path: "a/log".into(),
            change: Some(om::set_storage::Change::Replicas(2)),
        }),
        Op::ConcatFiles(om::ConcatFiles {
            bucket: address(),
            target: "a/log".into(),
            sources: vec![om::ConcatSource { path: "cat.jpg".into(), generation: 3 }],
            id: 1,
        }),
        Op::RenewRead(om::RenewRead { blocks: vec![Default::default()], locate: true }),
        Op::RenewLease(om::RenewLease { holder: "spark-7".into() }),
        Op::ListOpenFiles(om::ListOpenFiles { bucket: address(), limit: 10, ..Default::default() }),
        Op::GetStatus(om::GetStatus { bucket: address(), path: "a".into() }),
        Op::LookupInode(om::LookupInode { inode: 3 }),
        Op::ListStatus(om::ListStatus { bucket: address(), path: "a".into(), start_after: "b/".into(), limit: 10 }),
        Op::ListEntries(om::ListEntries { bucket: address(), limit: 10, with_blocks: true, ..Default::default() }),
        Op::GetContentSummary(om::GetContentSummary { bucket: address(), path: "a".into() }),
        Op::GetUsage(om::GetUsage { children: 5, small_file_directories: 5, ..Default::default() }),
        Op::UpdateDirectory(om::UpdateDirectory {
            bucket: address(),
            path: "a".into(),
            quota_names: Some(9),
            ..Default::default()
        }),
        Op::CreateSnapshot(om::CreateSnapshot { bucket: address(), name: "monday".into() }),
        Op::RenameSnapshot(om::RenameSnapshot { bucket: address(), name: "monday".into(), to: "friday".into() }),
        Op::InfoSnapshot(om::InfoSnapshot { bucket: address(), name: "friday".into() }),
        Op::ListSnapshots(om::ListSnapshots { bucket: address(), limit: 10, ..Default::default() }),
        Op::ListSnapshottable(om::ListSnapshottable { bucket: address(), start: 0 }),
        Op::DiffSnapshots(om::DiffSnapshots { bucket: address(), from: "friday".into(), ..Default::default() }),
        Op::SetSnapshotSchedule(om::SetSnapshotSchedule { bucket: address(), schedule: Some(hourly) }),
        Op::PasswordLogin(om::PasswordLogin {
            user: "alice".into(),
            password: "pw".into(),
            lifetime_ms: 900_000,
            ..Default::default()
        }),
        Op::GetLoginMethods(om::GetLoginMethods {}),
        Op::GetRangerStatus(om::GetRangerStatus::default()),
        Op::BindRanger(om::BindRanger {
            volume: "s3v".into(),
            bucket: "bucket".into(),
            binding: Some(om::RangerBinding { service: "hadoop".into(), path: "/a".into(), ignores_modes: false }),
        }),
        Op::GetSnapshotSchedule(om::GetSnapshotSchedule { bucket: address() }),
        Op::SetSnapshotSchedule(om::SetSnapshotSchedule { bucket: address(), schedule: None }),
        Op::PlanRestore(om::PlanRestore { restore: Some(restore.clone()), ..Default::default() }),
        Op::StartRestore(restore),
        Op::ListRestores(om::ListRestores { bucket: address(), before: 0 }),
        Op::GetRestore(om::GetRestore { bucket: address(), id: 1, skipped_start: 0, skipped_limit: 10 }),
        Op::CancelRestore(om::CancelRestore { bucket: address(), id: 1 }),
        Op::DeleteSnapshot(om::DeleteSnapshot { bucket: address(), name: "friday".into() }),
    ]
}

/// Sends `bytes` as a call, and returns the operation and a summary of the result: the error code of a failure, or the
/// low bits of a response's length.
async fn outcome(fixture: &ServiceFixture, bytes: &[u8]) -> (Option<std::mem::Discriminant<Op>>, u64) {
    let op = OmRequest::decode(bytes).ok().and_then(|request| request.op);
    let call = IncomingCall {
        peer: gateway().into(),
        sequence: fixture.sequence(),
        lowest_unanswered: 0,
        deadline: Instant::now() + std::time::Duration::from_secs(60),
        request_id: "fuzz".into(),
        user: "alice".into(),
        request: Bytes::copy_from_slice(bytes),
    };
    let summary = match fixture.om.serve(call).await {
        Ok(reply) => OmResponse::decode(reply).expect("failed to decode the response").encoded_len() as u64 & 0xf,
        Err(error) => 1 << 32 | error.code as u64,
    };
    (op.as_ref().map(std::mem::discriminant), summary)
}

#[test]
fn arbitrary_requests_keep_tables_consistent() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let fixture = setup(1000, |_| {});
    runtime.block_on(async {
        fixture.create_bucket().await;
        fixture.acquire_grant(100).await;
    });
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/request");
    let dictionary: [&[u8]; 5] = [b"s3v", b"photos", b"cat.jpg", b"alice", &[0x08, 0x01]];
    ozone_fuzz::fuzz(corpus, &dictionary, |bytes| runtime.block_on(outcome(&fixture, bytes)));
    fixture.check_invariants();
}

#[test]
fn corpus_covers_every_operation() {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/request");
    let encode = |op: Op| {
        (
            ozone_fuzz::variant(&op),
            OmRequest { shard_map_version: 1, judged: false, origin: None, op: Some(op) }.encode_to_vec(),
        )
    };
    ozone_fuzz::check_corpus(corpus, samples().into_iter().map(encode));
}
