//! Tests that `Authorize` predicts the result of an operation, and executes nothing.

use ozone_common::ErrorCode::{self, KeyChanged, NotSupported, PermissionDenied, QuotaExceeded};
use ozone_proto::om::v1::{self as om, OmRequest, authorize::Op as Wrapped, om_request::Op, om_response::Op as Reply};

use super::service_test::{ServiceFixture, address, client, setup};
use crate::log::Log;
use crate::prepare::operations::wrapped;

/// Returns an OM with ACLs, and alice's bucket with the key `k` of 4 KiB and space for 4 KiB more.
async fn fixture() -> ServiceFixture {
    let fixture = setup(1000, |config| (config.acl_enabled, config.os_groups) = (Some(true), false));
    let (owner, layout) = ("alice".to_owned(), "OBJECT_STORE".to_owned());
    let create = om::CreateBucket { address: address(), create_volume: true, owner, layout, ..Default::default() };
    let quota = om::UpdateBucket { address: address(), quota_bytes: Some(3 * 8192), ..Default::default() };
    for op in [Op::CreateBucket(create), Op::UpdateBucket(quota)] {
        run(&fixture, "root", op).await.unwrap();
    }
    fixture.put("k", &fixture.acquire_grant(1).await, 0).await.unwrap();
    fixture
}

async fn run(fixture: &ServiceFixture, user: &str, op: Op) -> Result<Reply, ErrorCode> {
    let request = OmRequest { op: Some(op), ..Default::default() };
    fixture.call_as(client(2, user), fixture.sequence(), user, request).await.map_err(|error| error.code)
}

async fn authorize(fixture: &ServiceFixture, user: &str, op: Option<Wrapped>) -> Option<ErrorCode> {
    let applied = fixture.om.shared.log.state().applied;
    let outcome = run(fixture, user, Op::Authorize(om::Authorize { op })).await;
    assert_eq!(fixture.om.shared.log.state().applied, applied, "`Authorize` reached the log");
    outcome.err()
}

fn commit(key: &'static str, length: u64) -> om::CommitKey {
    om::CommitKey { bucket: address(), key: key.into(), length, ..Default::default() }
}

#[tokio::test]
async fn refuses_exactly_the_callers_that_the_operation_refuses() {
    let key = || "k".into();
    let ops = [
        Wrapped::LookupKey(om::LookupKey { bucket: address(), key: key(), ..Default::default() }),
        Wrapped::SetTags(om::SetTags { bucket: address(), key: key(), ..Default::default() }),
        Wrapped::SetS3Acl(om::SetS3Acl { bucket: address(), key: key(), ..Default::default() }),
        Wrapped::SetLock(om::SetLock { bucket: address(), key: key(), ..Default::default() }),
        Wrapped::GetSetting(om::GetSetting { address: address(), kind: om::SettingKind::Acl as i32 }),
        Wrapped::InfoBucket(om::InfoBucket { address: address() }),
        Wrapped::ListKeys(om::ListKeys { bucket: address(), ..Default::default() }),
        Wrapped::CommitKey(commit("new", 0)),
        Wrapped::CommitKey(commit("k", 0)),
    ];
    for (rights, refusals) in [("x", 9), ("r", 7), ("rwl", 5)] {
        let (fixture, mut refused) = (fixture().await, 0);
        let object = Some(om::AclObject { volume: "s3v".into(), bucket: "photos".into(), ..Default::default() });
        let change =
            om::ChangeAcl { object, mode: om::AclMode::Set as i32, entries: vec![format!("user:bob:{rights}")] };
        run(&fixture, "alice", Op::ChangeAcl(change)).await.unwrap();
        for op in &ops {
            let predicted = authorize(&fixture, "bob", Some(op.clone())).await;
            let actual = run(&fixture, "bob", wrapped(&om::Authorize { op: Some(op.clone()) }).unwrap()).await.err();
            assert_eq!(predicted, actual.filter(|code| *code == PermissionDenied), "{rights}: {op:?}");
            refused += usize::from(predicted.is_some());
        }
        assert_eq!(refused, refusals, "{rights}");
    }
}

#[tokio::test]
async fn checks_the_quota_for_the_announced_length() {
    let fixture = fixture().await;
    let initiate = om::InitiateUpload { bucket: address(), key: "parts".into(), meta: None };
    let Ok(Reply::UploadInitiated(started)) = run(&fixture, "alice", Op::InitiateUpload(initiate)).await else {
        panic!()
    };
    let part = |length| {
        let (key, upload) = ("parts".into(), started.upload.clone());
        Wrapped::CommitPart(om::CommitPart { bucket: address(), key, upload, part: 1, length, ..Default::default() })
    };
    let if_absent = Some(om::Conditions { if_absent: true, ..Default::default() });
    let stale = om::LookupKey { bucket: address(), key: "k".into(), content: u64::MAX, ..Default::default() };
    for (op, expected) in [
        (Wrapped::CommitKey(commit("new", 4096)), None),
        (Wrapped::CommitKey(commit("new", 4097)), Some(QuotaExceeded)),
        // An overwrite frees the quota of the old object, and an append does not.
        (Wrapped::CommitKey(commit("k", 8192)), None),
        (Wrapped::CommitKey(commit("k", 8193)), Some(QuotaExceeded)),
        (Wrapped::CommitKey(om::CommitKey { append: true, ..commit("k", 4097) }), Some(QuotaExceeded)),
        (Wrapped::CommitKey(om::CommitKey { conditions: if_absent, ..commit("k", 8193) }), Some(QuotaExceeded)),
        (part(4096), None),
        (part(4097), Some(QuotaExceeded)),
        (Wrapped::LookupKey(stale), Some(KeyChanged)),
    ] {
        assert_eq!(authorize(&fixture, "alice", Some(op.clone())).await, expected, "{op:?}");
    }
    assert_eq!(authorize(&fixture, "alice", None).await, Some(NotSupported));
}
