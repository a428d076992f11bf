//! Sends every operation that names a volume as a bucket's owner whom the volume's ACL does not admit.

use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, OmRequest, om_request::Op, om_response::Op as Reply};

use super::authorization_test::all_operations;
use super::fuzz_test::samples;
use super::service_test::{ServiceFixture, address, gateway, setup};
use crate::prepare::authorize::Rule;
use crate::prepare::operations::{Action, Resource, classify};

/// The operations that name a bucket but access nothing for a user: a gateway's own work, the policy tester, and the
/// administration of sites.
const EXEMPT: [Action; 11] = [
    Action::BindRanger,
    Action::CheckAccessLog,
    Action::ReportAccessLog,
    Action::ChangeSite,
    Action::GetSiteStatus,
    Action::VerifySite,
    Action::LookupBucket,
    Action::GetWriteStream,
    Action::RewriteWork,
    Action::IssueWorkKeys,
    Action::ExplainAccess,
];

/// The operations that apply to a link itself, and not to its source.
const ON_LINK: [Action; 7] = [
    Action::StartConversion,
    Action::CancelConversion,
    Action::CreateBucket,
    Action::UpdateBucket,
    Action::SetBucketReplication,
    Action::PutSetting,
    Action::DeleteBucket,
];

/// Returns the requests for the volume `s3v` and for its bucket `photos`.
fn requests() -> Vec<Op> {
    let volume = || "s3v".to_owned();
    let object = Some(om::AclObject { volume: volume(), ..Default::default() });
    let more = [
        Op::DeleteVolume(om::DeleteVolume { volume: volume() }),
        Op::SetSnapshotSchedule(om::SetSnapshotSchedule {
            bucket: Some(om::BucketAddress { volume: volume(), bucket: String::new() }),
            schedule: None,
        }),
        Op::GetAcl(om::GetAcl { object: object.clone() }),
        Op::ChangeAcl(om::ChangeAcl { object, mode: om::AclMode::Set as i32, entries: Vec::new() }),
        Op::GetUsage(om::GetUsage { volume: volume(), ..Default::default() }),
        Op::GetUsage(om::GetUsage { volume: volume(), bucket: "photos".into(), ..Default::default() }),
    ];
    let applies = |op: &Op| format!("{op:?}").contains("\"s3v\"") && !EXEMPT.contains(&classify(op).0);
    let mut requests: Vec<Op> = samples().into_iter().chain(more).filter(applies).collect();
    // A public ACL and an empty key would be refused before the volume's ACL is read.
    for op in &mut requests {
        match op {
            Op::CommitKey(request) => request.meta = None,
            Op::InitiateUpload(request) => request.meta = None,
            Op::StatKeys(request) => request.keys.retain(|key| !key.is_empty()),
            _ => {}
        }
    }
    requests
}

async fn call(fixture: &ServiceFixture, user: &str, judged: bool, op: Op) -> Result<Reply, Error> {
    let request = OmRequest { judged, op: Some(op), ..Default::default() };
    fixture.call_as(gateway(), fixture.sequence(), user, request).await
}

/// Creates alice's bucket `photos` in `volume`, and a link to it if that is not `s3v`. Only bob may use `volume`.
async fn shut_out_of(volume: &str) -> ServiceFixture {
    let fixture = setup(1000, |config| (config.acl_enabled, config.os_groups) = (Some(true), false));
    let source = Some(om::BucketAddress { volume: volume.into(), bucket: "photos".into() });
    let create = om::CreateBucket { owner: "alice".into(), create_volume: true, ..Default::default() };
    let mut steps = Vec::new();
    if volume != "s3v" {
        steps.push(Op::CreateVolume(om::CreateVolume { volume: volume.into(), ..Default::default() }));
        steps.push(Op::CreateBucket(om::CreateBucket { address: address(), source: source.clone(), ..create.clone() }));
    }
    let object = Some(om::AclObject { volume: volume.into(), ..Default::default() });
    steps.extend([
        Op::CreateBucket(om::CreateBucket { address: source, layout: "FILE_SYSTEM_OPTIMIZED".into(), ..create }),
        Op::CommitKey(om::CommitKey { bucket: address(), key: "cat.jpg".into(), ..Default::default() }),
        Op::ChangeAcl(om::ChangeAcl { object, mode: om::AclMode::Set as i32, entries: vec!["user:bob:a".into()] }),
    ]);
    for op in steps {
        call(&fixture, "root", false, op).await.unwrap();
    }
    fixture
}

#[test]
fn every_operation_that_names_a_volume_has_a_request() {
    let tested: Vec<Action> = requests().iter().map(|op| classify(op).0).collect();
    for op in all_operations() {
        let (action, fields) = (classify(&op).0, format!("{op:?}"));
        let names_volume = [" volume: ", " bucket: ", " address: None", " object: "].iter().any(|f| fields.contains(f));
        assert!(!names_volume || tested.contains(&action) || EXEMPT.contains(&action), "no request for {action:?}");
    }
}

#[tokio::test]
async fn the_acl_of_each_volume_on_the_way_applies_to_every_operation() {
    let mut failures = Vec::new();
    for volume in ["s3v", "closed"] {
        let fixture = shut_out_of(volume).await;
        let status = Op::GetStatus(om::GetStatus { bucket: address(), path: "cat.jpg".into() });
        let Ok(Reply::KeyFound(found)) = call(&fixture, "root", false, status).await else { panic!() };
        let inode = Op::LookupInode(om::LookupInode { inode: found.info.unwrap().inode });
        assert_eq!(call(&fixture, "alice", false, inode).await.unwrap_err().code, ErrorCode::PermissionDenied);
        for op in requests() {
            let (action, resource) = classify(&op);
            if volume != "s3v" && (ON_LINK.contains(&action) || matches!(resource, Resource::Volume(_))) {
                continue;
            }
            // An S3 gateway's decision does not replace the volume's ACL.
            for judged in [false, true].into_iter().filter(|judged| !judged || action.rule() == Rule::Data) {
                let outcome = call(&fixture, "alice", judged, op.clone()).await;
                if !outcome.as_ref().is_err_and(|error| error.message.ends_with(&format!("on volume `/{volume}`"))) {
                    failures.push(format!("{action:?} in /{volume}, judged: {judged}: {outcome:?}"));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[tokio::test]
async fn tags_and_acls_pass_through_a_link_only_for_those_who_may_change_its_source() {
    let fixture = shut_out_of("closed").await;
    let link = Some(om::BucketAddress { volume: "s3v".into(), bucket: "of-bob".into() });
    let source = Some(om::BucketAddress { volume: "closed".into(), bucket: "photos".into() });
    let create =
        om::CreateBucket { address: link.clone(), source: source.clone(), owner: "bob".into(), ..Default::default() };
    call(&fixture, "root", false, Op::CreateBucket(create)).await.unwrap();
    let (kind, document) = (om::SettingKind::Acl as i32, Some(bytes::Bytes::new()));
    let tags = Some(om::Tags { tags: [("team".into(), "red".into())].into() });
    for op in [
        Op::UpdateBucket(om::UpdateBucket { address: link.clone(), tags, ..Default::default() }),
        Op::PutSetting(om::PutSetting { address: link, kind, document: document.clone() }),
    ] {
        // The source's volume shuts out its owner, and bob owns only the link.
        for user in ["alice", "bob"] {
            assert_eq!(call(&fixture, user, false, op.clone()).await.unwrap_err().code, ErrorCode::PermissionDenied);
        }
        call(&fixture, "root", false, op).await.unwrap();
    }
    let found = call(&fixture, "root", false, Op::GetSetting(om::GetSetting { address: source.clone(), kind })).await;
    assert_eq!(found.unwrap(), Reply::Setting(om::Setting { kind, document }));
    let found = call(&fixture, "root", false, Op::InfoBucket(om::InfoBucket { address: source })).await;
    assert!(matches!(found, Ok(Reply::Bucket(info)) if info.tags["team"] == "red"));
}
