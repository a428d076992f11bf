//! Sends every operation of the protocol as every kind of caller, and checks which claims of a caller the OM believes.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::id::{ClientId, ClusterId};
use ozone_common::peer::PeerRole;
use ozone_common::telemetry::Protocol;
use ozone_proto::consensus::v1::{GroupCommand, checkpoint_command};
use ozone_proto::om::v1::{CallOrigin, OmRequest, PutAccessKey, om_request::Op};
use ozone_rpc::pki::{CertificateRole, Subject};
use ozone_rpc::session::{IncomingCall, Peer, PeerCredential, UserMethod, VerifiedUser};
use prost::Message;
use prost::encoding::{WireType, encode_key};

use super::service_test::{client, setup};
use crate::log::Log;
use crate::prepare::authorize::authorize;
use crate::prepare::identity::{CredentialKind, Identity};
use crate::prepare::operations::{Action, classify};

pub(super) fn verified(name: &str, method: UserMethod, groups: &[&str], policy: &str) -> Peer {
    let user = VerifiedUser {
        session_key: String::new(),
        name: name.into(),
        method,
        access_key: String::new(),
        origin: Default::default(),
        groups: groups.iter().map(|group| (*group).to_owned()).collect(),
        policy: policy.into(),
        real_user: String::new(),
        is_login: false,
        expires_ms: u64::MAX,
    };
    Peer { credential: PeerCredential::User(Arc::new(user)), ..client(1, name) }
}

pub(super) fn certified(role: CertificateRole, id: &str) -> Peer {
    let peer_role = match role {
        CertificateRole::Om => PeerRole::Om,
        CertificateRole::Scm => PeerRole::Scm,
        CertificateRole::Datanode => PeerRole::Datanode,
        CertificateRole::S3Gateway | CertificateRole::FsGateway | CertificateRole::Console => PeerRole::Gateway,
        CertificateRole::Admin => PeerRole::Client,
    };
    Peer {
        role: peer_role,
        client: ClientId::from_bytes([2; 16]),
        authenticated: true,
        user: if role == CertificateRole::Admin { id.into() } else { String::new() },
        address: Some([10, 0, 0, 1].into()),
        credential: PeerCredential::Certificate(Subject {
            cluster: ClusterId::from_bytes([5; 16]),
            role,
            id: id.into(),
        }),
    }
}

fn secret_holder(role: PeerRole) -> Peer {
    Peer { role, authenticated: true, credential: PeerCredential::Secret, ..client(3, "") }
}

fn identity(peer: &Peer, user: &str, judged: bool, origin: Option<CallOrigin>) -> Identity {
    let call = IncomingCall {
        peer: Arc::new(peer.clone()),
        sequence: 1,
        lowest_unanswered: 1,
        deadline: tokio::time::Instant::now(),
        request_id: String::new(),
        user: user.into(),
        request: Bytes::new(),
    };
    Identity::from_call(&call, judged, origin, &["root".into()])
}

/// Returns one request for each field of `OmRequest.op`, by decoding an empty message under every field number.
pub(super) fn all_operations() -> Vec<Op> {
    let decode = |number| {
        let mut bytes = Vec::new();
        encode_key(number, WireType::LengthDelimited, &mut bytes);
        bytes.push(0);
        OmRequest::decode(&bytes[..]).ok()?.op
    };
    let mut operations: Vec<Op> = (1..1000).filter_map(decode).collect();
    for op in &mut operations {
        match op {
            Op::GetSecret(request) => request.user = "alice".into(),
            Op::PutAccessKey(request) => request.user = "alice".into(),
            Op::SetSecret(request) => request.user = "alice".into(),
            Op::CreateExpiringKey(request) => request.user = "alice".into(),
            Op::SetKeyExpiry(request) => request.user = "alice".into(),
            Op::RevokeSecret(request) => request.user = "alice".into(),
            Op::CancelUserTokens(request) => request.user = "alice".into(),
            Op::ChangeAcl(request) => request.object.get_or_insert_default().bucket = "bucket".into(),
            Op::SetSnapshotSchedule(request) => request.bucket.get_or_insert_default().bucket = "bucket".into(),
            _ => {}
        }
    }
    let command = Some(checkpoint_command::Command::Create(Default::default()));
    operations.push(Op::Checkpoint(ozone_proto::consensus::v1::CheckpointCommand { command }));
    operations.push(Op::ChangeAcl(Default::default()));
    operations.push(Op::SetSnapshotSchedule(Default::default()));
    let work = Some(Default::default());
    operations.push(Op::RewriteKey(ozone_proto::om::v1::RewriteKey { work, ..Default::default() }));
    let work = Some(Default::default());
    operations.push(Op::IssueSegmentKeys(ozone_proto::om::v1::IssueSegmentKeys { work, ..Default::default() }));
    operations.push(Op::PutAccessKey(PutAccessKey { dry_run: true, ..Default::default() }));
    operations.push(Op::PutRemote(ozone_proto::om::v1::PutRemote { dry_run: true, ..Default::default() }));
    let step = Some(ozone_proto::om::v1::apply_mirror::Step::Finish(Default::default()));
    operations.push(Op::ApplyMirror(ozone_proto::om::v1::ApplyMirror { step, ..Default::default() }.into()));
    operations.push(Op::Group(GroupCommand::DESCRIBE));
    operations
}

/// The callers, each with its letter in [`ALLOWED`], its user and whether it claims an S3 gateway's authorization.
fn callers() -> Vec<(char, Peer, &'static str, bool)> {
    let key = |name| verified(name, UserMethod::AccessKey, &[], "");
    vec![
        ('n', client(1, ""), "", true),
        ('u', key("alice"), "alice", false),
        ('o', key("bob"), "bob", true),
        ('r', key("root"), "root", false),
        ('c', certified(CertificateRole::Admin, "ops"), "ops", false),
        ('i', certified(CertificateRole::Admin, "ops"), "bob", false),
        ('s', verified("root", UserMethod::Session, &[], ""), "root", false),
        ('p', verified("root", UserMethod::Session, &[], "{}"), "root", false),
        ('t', verified("root", UserMethod::DelegationToken, &[], ""), "root", false),
        ('S', certified(CertificateRole::S3Gateway, "s3"), "root", false),
        ('A', certified(CertificateRole::S3Gateway, "s3"), "", true),
        ('F', certified(CertificateRole::FsGateway, "fs"), "root", false),
        ('N', certified(CertificateRole::FsGateway, "fs"), "", true),
        ('W', certified(CertificateRole::Console, "console"), "root", true),
        ('w', certified(CertificateRole::Console, "console"), "alice", false),
        ('X', certified(CertificateRole::Console, "console"), "", true),
        ('K', secret_holder(PeerRole::Gateway), "root", false),
        ('J', secret_holder(PeerRole::Gateway), "", true),
        ('-', certified(CertificateRole::Om, "om"), "root", true),
        ('C', certified(CertificateRole::Scm, "scm"), "root", true),
        ('-', certified(CertificateRole::Datanode, "dn"), "root", true),
        ('-', secret_holder(PeerRole::Datanode), "root", true),
        ('-', Peer { role: PeerRole::Gateway, ..client(1, "root") }, "root", true),
    ]
}

/// The callers that may perform each action.
const ALLOWED: &[(&str, &str)] = &[
    ("nuorcisptSAFNKJWwX", "AcquireGrant RenewGrant ReleaseGrant ReportFailedWrite RenewRead RenewLease DescribeGroup"),
    (
        "uorcisptSAFKJWw",
        "CreateBucket InfoBucket ListBuckets UpdateBucket DeleteBucket PutSetting GetSetting CommitKey LookupKey \
         StatKeys ListKeys ListVersions RenameKey SetTags SetLock SetS3Acl DeleteKey DeleteKeys InitiateUpload \
         CommitPart CompleteUpload AbortUpload ListParts ListUploads Authorize GetBucketWork DeletePath",
    ),
    (
        "uorcisptFKWw",
        "InfoVolume ListVolumes SetBucketReplication RewriteKey CreateDirectory UpdateDirectory \
         SetAttributes GetStatus LookupInode ListStatus GetContentSummary OpenFile SyncFile ResumeFile RecoverLease \
         ListOpenFiles CreateSnapshot DeleteSnapshot RenameSnapshot InfoSnapshot ListSnapshots GetUsage \
         DiffSnapshots ListSnapshottable GetAcl ChangeAcl CheckAccess GetCaller GetCapacity IssueSegmentKeys \
         CheckReplication ListEntries StartConversion CancelConversion ConcatFiles SetStorage GetSnapshotSchedule \
         SetSnapshotSchedule StartRestore PlanRestore GetRestore ListRestores CancelRestore ChangeShare ListHolders",
    ),
    ("nuorcisptSAFNKJCWwX", "Status RollbackStatus GetShardMap"),
    ("rcstKJWwX", "GetSpace GetWorkSummary GetSiteStatus GetStrictAccess"),
    ("uorcistFKWw", "CreateVolume UpdateVolume DeleteVolume ListIdentities CancelToken GetUser ExplainAccess"),
    ("uorcistFKWw", "ChangeVolumeAcl SetVolumeSchedule"),
    ("uorcisFK", "RenewToken"),
    ("uorciFK", "IssueToken"),
    ("uorciKWw", "ChangeTenantUser"),
    ("rcKW", "PutAccessKey CheckAccessKey ChangeUser"),
    ("urcKWw", "GetSecret SetSecret RevokeSecret CancelUserTokens CreateExpiringKey SetKeyExpiry"),
    (
        "rcsKW",
        "PutPolicy ListPolicies ListUsers ChangeIdentity PutRemote CheckRemote DeleteRemote ListRemotes ChangeSite \
         VerifySite",
    ),
    ("rcsK", "ChangeGroup AddShard AcceptRollback ReleaseRestore ConfirmRevocations RepairFsck"),
    ("rcKC", "CreateCheckpoint ReadCheckpoint PinBlocks NarrowPin UnpinBlocks ListDeleteHolds"),
    ("rcsKW", "StartFsck GetFsck CancelFsck ListAffectedKeys EnableStrictAccess"),
    ("rcsKW", "BindRanger GetRangerStatus"),
    (
        "SAKJ",
        "LookupSecret CheckAccessLog ReportAccessLog LeaseSites PullSiteWork ReadMirror ApplyMirror DescribeMirror",
    ),
    ("WwXKJ", "VerifyLogin GetLoginMethods"),
    ("SAWwXKJ", "PasswordLogin"),
    ("FNKJ", "LookupToken SetWriteStream GetWriteStream PollWriteStreams"),
    ("SAFNKJ", "LookupBucket DescribeUser LeaseWork LookupWork ReportWork RewriteWork IssueWorkKeys"),
];

#[tokio::test]
async fn every_operation_admits_exactly_its_callers() {
    let (fixture, operations) = (setup(1000, |_| {}), all_operations());
    for action in Action::ALL {
        assert!(operations.iter().any(|op| classify(op).0 == *action), "no request for {action:?}");
    }
    for op in operations {
        let (action, resource) = classify(&op);
        let name = format!("{action:?}");
        let row = ALLOWED.iter().find(|(_, actions)| actions.split(' ').any(|listed| listed == name));
        let (allowed, _) = row.unwrap_or_else(|| panic!("add {name} to `ALLOWED`"));
        for (letter, peer, user, judged) in callers() {
            let outcome = authorize(&identity(&peer, user, judged, None), action, &resource);
            assert_eq!(outcome.is_ok(), allowed.contains(letter), "{name} as {letter}: {outcome:?}");
            if outcome.is_err() {
                let request = OmRequest { judged, op: Some(op.clone()), ..OmRequest::default() };
                let code = fixture.call_as(peer, fixture.sequence(), user, request).await.unwrap_err().code;
                assert!(matches!(code, ErrorCode::PermissionDenied | ErrorCode::Unauthenticated), "{name} as {letter}");
            }
        }
    }
    assert_eq!(fixture.om.shared.log.state().applied, 0, "a refused call reached the log");
}

#[tokio::test]
async fn only_gateways_can_describe_a_client() {
    let claimed = CallOrigin {
        address: "192.0.2.1".into(),
        protocol: "s3".into(),
        real_user: "hive".into(),
        access_key: "stolen".into(),
        groups: vec!["wheel".into()],
        delegation_token: true,
        ..CallOrigin::default()
    };
    for (letter, peer, user, _) in callers() {
        let identity = identity(&peer, user, true, Some(claimed.clone()));
        let (is_gateway, serves_s3) = ("SAFNKJWwX".contains(letter), "SAKJ".contains(letter));
        assert_eq!(identity.origin.address == Some([192, 0, 2, 1].into()), is_gateway, "{letter}");
        assert_eq!(identity.real_user == "hive", is_gateway, "{letter}");
        assert_eq!(identity.access_key == "stolen", is_gateway, "{letter}");
        assert_eq!(identity.asserted_groups == ["wheel"], is_gateway, "{letter}");
        assert_eq!(identity.credential == CredentialKind::DelegationToken, is_gateway || letter == 't', "{letter}");
        let other = if "WwX".contains(letter) { Protocol::Console } else { Protocol::Native };
        assert_eq!(identity.protocol, if serves_s3 { Protocol::S3 } else { other }, "{letter}");
        assert_eq!((identity.gateway_authorized, identity.has_passed_policies()), (serves_s3, serves_s3), "{letter}");
    }
}

#[tokio::test]
async fn an_admin_certificate_that_acts_as_a_user_is_the_real_user_and_no_admin() {
    let admin = certified(CertificateRole::Admin, "ops");
    let describe = |identity: Identity| (identity.admin, identity.real_user);
    assert_eq!(describe(identity(&admin, "ops", false, None)), (true, String::new()));
    assert_eq!(describe(identity(&admin, "bob", false, None)), (false, "ops".to_owned()));
    assert!(!identity(&certified(CertificateRole::FsGateway, "ops"), "ops", false, None).admin);
}
