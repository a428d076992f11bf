//! Tests of the certificate authority and the key service, over TLS.

use std::collections::BTreeSet;

use ozone_common::keyring::Purpose;
use ozone_common::{ErrorCode, Result};
use ozone_proto::scm::v1::{self as wire, scm_request::Op, scm_response::Op as Reply};
use ozone_rpc::pki::CertificateRole::{self, Admin, Datanode, Om, Scm};
use ozone_rpc::pki::{JoinToken, PrivateKey};
use prost::Message;

use super::rotation::{CROSS_CERTIFICATES_MAX, Situation, Step, plan};
use super::test_cluster::{CLUSTER, DAY_MS, Member, TestCluster, authority, seed};
use super::trust::{CERTIFICATE_BYTES_MAX, LiveNode};
use super::{report, tokens};
use crate::core::security::holders::TOKEN_TTL_MAX_MS;
use crate::service::enrollment::REQUEST_BYTES_MAX;
use crate::tables::security::{self, KeyVersion, NamedRow, Root, Secrets, Stage, Token};
use crate::test_support::wait_until;

#[track_caller]
fn assert_refused<T>(result: Result<T>, code: ErrorCode, cause: &str) {
    let error = result.err().expect("the request is refused");
    assert!(error.code == code && error.message.contains(cause), "{error:?}");
}

fn new_key() -> PrivateKey {
    PrivateKey::generate().unwrap()
}

fn rotate(purpose: &str) -> Op {
    Op::RotateKeys(wire::RotateKeys { purposes: vec![purpose.into()] })
}

fn key_states(report: &wire::SecurityReport, purpose: Purpose) -> Vec<&str> {
    report.keys.iter().filter(|key| key.purpose == purpose.name()).map(|key| key.state.as_str()).collect()
}

async fn wait_for_activation(cluster: &TestCluster) {
    wait_until("nothing is pending", || async {
        let report = cluster.status().await;
        report.keys.iter().all(|key| key.state != "PENDING") && report.roots.iter().all(|root| root.state != "PENDING")
    })
    .await;
}

async fn list(cluster: &TestCluster, after: &str) -> wire::CertificateList {
    let request = wire::ListCertificates { after: after.into(), id: String::new() };
    let Reply::Certificates(list) = cluster.admin.call(Op::ListCertificates(request)).await.unwrap() else { panic!() };
    list
}

#[tokio::test]
async fn join_spends_a_token_once_and_names_the_cause_of_each_refusal() {
    let cluster = TestCluster::start().await;
    let (token, key) = (cluster.token("datanode", 2, "").await, new_key());
    let first = cluster.join(&token, "datanode", "dn1", &key).await.unwrap().tls.chain();
    assert_eq!(first[0].subject().unwrap().to_string(), format!("ozone://{CLUSTER}/datanode/dn1"));
    assert!((first[0].not_after_ms - cluster.scm.now_ms()).abs_diff(30 * DAY_MS) < 60_000);

    let fixed = cluster.token("om", 1, "om1").await;
    let unknown = JoinToken { secret: [9; 32], ..token.clone() };
    cluster.revoke("gone", "datanode").await.unwrap();
    for (_, row) in Token::all(&*cluster.scm.log.store()).unwrap() {
        assert!(!row.encode_to_vec().windows(32).any(|bytes| bytes == token.secret), "only a hash is stored");
    }
    for (token, role, id, code, cause) in [
        (&unknown, "datanode", "dn2", ErrorCode::Unauthenticated, "is unknown"),
        (&token, "scm", "dn2", ErrorCode::PermissionDenied, "is for the role datanode"),
        (&token, "root", "dn2", ErrorCode::InvalidArgument, "unknown role"),
        (&token, "datanode", "dn1", ErrorCode::EntityInUse, "is in use"),
        (&token, "datanode", "gone", ErrorCode::Unauthenticated, "has been revoked"),
        (&token, "datanode", "a/b", ErrorCode::InvalidArgument, "invalid certificate ID"),
        (&token, "datanode", "x".repeat(REQUEST_BYTES_MAX).as_str(), ErrorCode::TooLarge, "too large"),
        (&fixed, "om", "om2", ErrorCode::PermissionDenied, "is for the ID `om1`"),
    ] {
        assert_refused(cluster.join(token, role, id, &new_key()).await, code, cause);
    }

    // No refusal has spent a use, and neither does a retry.
    let derived = cluster.join(&token, "datanode", "", &new_key()).await.unwrap();
    assert!(derived.tls.subject().unwrap().id.starts_with("datanode-"));
    assert_eq!(cluster.join(&token, "datanode", "dn1", &key).await.unwrap().tls.chain(), first);
    assert_refused(
        cluster.join(&token, "datanode", "dn3", &key).await,
        ErrorCode::Unauthenticated,
        "already been used",
    );
    assert_eq!(cluster.join(&fixed, "om", "", &key).await.unwrap().tls.subject().unwrap().id, "om1");

    let revoked = cluster.token("s3g", 1, "").await;
    cluster.admin.call(Op::RevokeJoinToken(wire::RevokeJoinToken { name: revoked.expose() })).await.unwrap();
    assert_refused(cluster.join(&revoked, "s3g", "", &key).await, ErrorCode::Unauthenticated, "was revoked");
    let Reply::JoinTokens(list) = cluster.admin.call(Op::ListJoinTokens(Default::default())).await.unwrap() else {
        panic!()
    };
    assert_eq!(list.tokens.iter().map(|token| token.state.as_str()).collect::<Vec<_>>(), ["USED", "USED"]);
    cluster.stop().await;
}

#[tokio::test]
async fn invalid_requests_change_nothing() {
    let cluster = TestCluster::start().await;
    let before = cluster.status().await;
    let token = |ttl_ms, uses| {
        Op::CreateJoinToken(wire::CreateJoinToken { role: "om".into(), ttl_ms, uses, id: String::new() })
    };
    let sync = |certificate| Op::SyncTrust(wire::SyncTrust { version: 0, certificate });
    for (op, cause) in [
        (token(0, 1), "TTL"),
        (token(TOKEN_TTL_MAX_MS + 1, 1), "TTL"),
        (token(1, 0), "uses"),
        (token(1, tokens::USES_MAX + 1), "uses"),
        (rotate("master"), "unknown key purpose"),
        (Op::RotateKeys(Default::default()), "at least one"),
        (Op::DropRetiredKeys(wire::DropRetiredKeys { purposes: vec!["stored-secret".into()] }), "never dropped"),
        (Op::RenewCertificate(Default::default()), "invalid signing request"),
        (sync(cluster.tls.chain()[0].to_pem()), "is not one of"),
        (sync("x".repeat(CERTIFICATE_BYTES_MAX + 1)), "exceeds the maximum"),
    ] {
        assert_refused(cluster.admin.call(op).await, ErrorCode::InvalidArgument, cause);
    }
    assert_eq!(cluster.status().await, before);
    cluster.admin.call(token(TOKEN_TTL_MAX_MS, tokens::USES_MAX)).await.unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn each_role_gets_only_its_own_keys() {
    let cluster = TestCluster::start().await;
    for role in CertificateRole::ALL {
        let mut member = cluster.member(role, role.name());
        assert!(!member.poll().await.unwrap().renew);
        let purposes: BTreeSet<Purpose> = member.trust.keys.iter().map(|key| key.purpose.parse().unwrap()).collect();
        assert_eq!(purposes, role.key_purposes().iter().copied().collect::<BTreeSet<_>>(), "{role}");
        assert_eq!(member.trust.seed.is_some(), role == Scm, "{role}");
        assert!(!format!("{:?}", member.trust).contains("PRIVATE"));
        assert!(member.poll().await.unwrap().trust.is_none(), "an unchanged trust is not sent again");
    }
    let listed = list(&cluster, "").await.certificates;
    assert_eq!(listed.len(), CertificateRole::ALL.len());
    assert!(listed.iter().all(|info| info.state == "VALID" && info.role == info.id && info.last_seen_ms != 0));
    assert_refused(cluster.member(Om, "datanode").poll().await, ErrorCode::PermissionDenied, "belongs to the role");
    cluster.stop().await;
}

#[tokio::test]
async fn key_signs_only_after_its_holders_have_it() {
    let cluster = TestCluster::start().await;
    let [mut om, mut datanode] = [Om, Datanode].map(|role| cluster.member(role, role.name()));
    om.sync().await;
    datanode.sync().await;
    let old = datanode.trust.keys[0].clone();
    cluster.admin.call(rotate("block-token")).await.unwrap();
    // The datanode holds no session key, so this rotation completes without it.
    cluster.admin.call(rotate("session")).await.unwrap();
    om.sync().await;
    wait_until("the session key is active", || async {
        key_states(&cluster.status().await, Purpose::Session) == ["RETIRED", "ACTIVE"]
    })
    .await;
    let report = cluster.status().await;
    assert_eq!(key_states(&report, Purpose::BlockToken), ["ACTIVE", "PENDING"]);
    assert!(report.unacknowledged.contains(&"datanode".to_owned()));

    datanode.sync().await;
    wait_for_activation(&cluster).await;
    datanode.sync().await;
    let [retired, new] = &datanode.trust.keys[..] else { panic!("{:?}", datanode.trust) };
    assert!(new.current && new.secret != old.secret && !retired.current && retired.secret == old.secret);
    let request = wire::DropRetiredKeys { purposes: vec!["block-token".into()] };
    let report = cluster.admin.report(Op::DropRetiredKeys(request)).await.unwrap();
    assert_eq!(key_states(&report, Purpose::BlockToken), ["ACTIVE"]);
    cluster.stop().await;
}

#[tokio::test]
async fn revoked_node_knows_no_key_that_becomes_active() {
    let cluster = TestCluster::start().await;
    let mut stolen = cluster.member(Datanode, "dn1");
    stolen.sync().await;
    cluster.admin.call(rotate("block-token")).await.unwrap();
    stolen.poll().await.unwrap();
    assert_eq!(stolen.trust.keys.len(), 2, "it has the pending key too");
    cluster.revoke("dn1", "").await.unwrap();
    assert_refused(stolen.poll().await, ErrorCode::Unauthenticated, "has been revoked");
    assert_refused(stolen.renew().await, ErrorCode::Unauthenticated, "has been revoked");

    wait_for_activation(&cluster).await;
    let mut other = cluster.member(Datanode, "dn2");
    other.sync().await;
    let active = other.trust.keys.iter().find(|key| key.current).unwrap();
    assert!(stolen.trust.keys.iter().all(|key| key.secret != active.secret));
    assert_eq!(other.trust.revoked, ["dn1"]);
    assert_eq!(cluster.revoke("dn1", "").await.unwrap().version, other.trust.version, "a retry rotates nothing");
    cluster.stop().await;
}

#[tokio::test]
async fn revocation_keeps_an_admin_and_a_quorum_of_scms() {
    let mut cluster = TestCluster::start().await;
    cluster.admin.sync().await;
    let mut first = Member::new(&cluster.address, cluster.tls.clone());
    first.sync().await;
    assert_refused(cluster.revoke("ada", "").await, ErrorCode::InvalidArgument, "cannot revoke itself");
    assert_refused(cluster.revoke("scm1", "").await, ErrorCode::InvalidArgument, "would leave 0 running SCMs");
    assert_refused(cluster.revoke("scm1", "om").await, ErrorCode::PermissionDenied, "belongs to the role scm");
    assert_refused(cluster.revoke("smc1", "").await, ErrorCode::EntityNotFound, "no record");

    cluster.member(Scm, "scm2").sync().await;
    let report = cluster.revoke("scm2", "").await.unwrap();
    assert!(Purpose::ALL.iter().all(|purpose| key_states(&report, *purpose) == ["ACTIVE", "PENDING"]));
    assert_eq!(report.roots.len(), 2, "an SCM has the root's key");

    let token = cluster.token("admin", 1, "").await;
    let request = wire::RevokeCertificate { id: "ada".into(), ..Default::default() };
    cluster.member(Admin, "bob").call(Op::RevokeCertificate(request)).await.unwrap();
    assert_refused(cluster.revoke("bob", "admin").await, ErrorCode::Unauthenticated, "has been revoked");
    assert_refused(cluster.join(&token, "admin", "eve", &new_key()).await, ErrorCode::Unauthenticated, "is unknown");
    drop(first);
    cluster.stop().await;
}

#[tokio::test]
async fn new_leader_waits_for_the_other_scms_before_it_refuses_a_revocation() {
    let cluster = TestCluster::start().await;
    let mut first = Member::new(&cluster.address, cluster.tls.clone());
    first.sync().await;
    for needed in [1, 2] {
        cluster.scm.security.polls.lock().clear();
        let (running, _) = tokio::join!(super::trust::running_scms(&cluster.scm, "scm2", needed), first.sync());
        assert_eq!(running.unwrap(), ["scm1"]);
    }
    drop(first);
    cluster.stop().await;
}

#[tokio::test]
async fn root_is_retired_only_when_nothing_depends_on_it() {
    let mut cluster = TestCluster::start().await;
    let mut scm = Member::new(&cluster.address, cluster.tls.clone());
    scm.sync().await;
    cluster.admin.sync().await;
    cluster.member(Admin, "bob").sync().await;
    let token = cluster.token("datanode", 2, "").await;
    let report = cluster.admin.report(Op::RotateRoot(wire::RotateRoot {})).await.unwrap();
    assert_eq!(report.roots.iter().map(|root| root.state.as_str()).collect::<Vec<_>>(), ["ACTIVE", "PENDING"]);
    assert!(!scm.poll().await.unwrap().renew, "the new root signs nothing before the nodes trust it");
    scm.sync().await;
    wait_for_activation(&cluster).await;
    assert!(scm.poll().await.unwrap().renew);

    let retire = |force| Op::RetireRoots(wire::RetireRoots { force });
    scm.renew().await.unwrap();
    assert_eq!(cluster.status().await.renewing, ["scm1"], "the SCM may not have received its certificate");
    assert_refused(cluster.admin.call(retire(true)).await, ErrorCode::EntityInUse, "(2: ada, scm1)");
    assert!(!scm.poll().await.unwrap().renew);
    let joined = cluster.join(&token, "datanode", "dn1", &new_key()).await.unwrap();
    assert_eq!(joined.tls.chain().len(), 2, "a token from before the rotation still works");
    cluster.admin.renew().await.unwrap();
    cluster.admin.sync().await;
    assert_refused(cluster.admin.call(retire(false)).await, ErrorCode::EntityInUse, "(1: bob)");

    assert_eq!(cluster.admin.report(retire(true)).await.unwrap().roots.len(), 1);
    scm.sync().await;
    assert_eq!(list(&cluster, "ada").await.certificates[0].state, "UNTRUSTED");
    assert_refused(cluster.channel(&cluster.member(Admin, "bob").tls).await, ErrorCode::Unauthenticated, "");
    cluster.channel(&joined.tls).await.unwrap();
    cluster.channel(&cluster.anonymous()).await.expect("a client with the first CA file follows the cross-certificate");
    drop((scm, joined));
    cluster.stop().await;
}

#[tokio::test]
async fn first_ca_file_works_for_as_many_rotations_as_the_chain_has_cross_certificates() {
    let cluster = TestCluster::start().await;
    let mut scm = Member::new(&cluster.address, cluster.tls.clone());
    for rotations in 1..=CROSS_CERTIFICATES_MAX + 1 {
        scm.sync().await;
        super::rotation::rotate_root(&cluster.scm).await.unwrap();
        scm.sync().await;
        let state = |check: fn(&Secrets) -> bool| std::future::ready(check(&super::secrets(&cluster.scm).unwrap()));
        wait_until("the root is active", || state(|secrets| secrets.root(Stage::Pending).is_none())).await;
        scm.renew().await.unwrap();
        // Nothing else depends on the earlier root, so the SCM retires it by itself.
        scm.sync().await;
        wait_until("the earlier root is retired", || state(|secrets| secrets.roots.len() == 1)).await;
        scm.sync().await;
        assert_eq!(cluster.channel(&cluster.anonymous()).await.is_ok(), rotations <= CROSS_CERTIFICATES_MAX);
    }
    drop(scm);
    cluster.stop().await;
}

#[tokio::test]
async fn datanode_is_bound_to_its_certificate_id_until_that_is_revoked() {
    let cluster = TestCluster::start().await;
    let [first, second] = ["dn1", "dn2"].map(|id| cluster.member(Datanode, id).tls);
    cluster.register(&first, 1).await.unwrap();
    assert_refused(cluster.register(&second, 1).await, ErrorCode::PermissionDenied, "belongs to certificate ID `dn1`");
    cluster.register(&first, 1).await.unwrap();
    cluster.revoke("dn1", "datanode").await.unwrap();
    assert_refused(cluster.register(&first, 1).await, ErrorCode::Unauthenticated, "has been revoked");
    cluster.register(&second, 1).await.unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn own_pki_gets_keys_and_revocations_but_no_certificates() {
    let revoked: Vec<String> = (0..=report::PAGE_MAX).map(|n| format!("old{n:04}")).collect();
    let seed = wire::AuthoritySeed { revoked: revoked.clone(), ..Default::default() };
    let cluster = TestCluster::start_on(tempfile::tempdir().unwrap(), seed, authority()).await;
    let mut datanode = cluster.member(Datanode, "dn1");
    assert!(!datanode.poll().await.unwrap().renew);
    assert_eq!((datanode.trust.keys.len(), datanode.trust.roots.len(), &datanode.trust.revoked), (1, 0, &revoked));
    let token = JoinToken { root: cluster.authority.certificate.fingerprint(), secret: [1; 32] };
    assert_refused(cluster.join(&token, "om", "", &new_key()).await, ErrorCode::NotSupported, "own PKI");
    assert_refused(datanode.renew().await, ErrorCode::NotSupported, "own PKI");
    assert_refused(cluster.admin.call(Op::RotateRoot(Default::default())).await, ErrorCode::NotSupported, "own PKI");

    let page = list(&cluster, "").await;
    assert!(page.truncated && page.certificates.len() == report::PAGE_MAX && page.certificates[0].state == "VALID");
    let rest = list(&cluster, &page.certificates.last().unwrap().id).await;
    assert!(!rest.truncated && rest.certificates.len() == 2 && rest.certificates[1].state == "REVOKED");
    cluster.stop().await;
}

#[tokio::test]
async fn scm_on_older_or_empty_state_recovers_from_its_latest_seed() {
    let older = TestCluster::start().await;
    let (first_seed, authority) = (seed(&older.authority), older.authority.clone());
    older.status().await;
    let older = older.stop().await;

    let newer = TestCluster::start_on(tempfile::tempdir().unwrap(), first_seed, authority.clone()).await;
    newer.revoke("s3g1", "s3g").await.unwrap();
    wait_for_activation(&newer).await;
    let mut scm = newer.member(Scm, "scm1");
    scm.sync().await;
    let latest = scm.trust.seed.clone().unwrap();
    newer.stop().await;

    for directory in [older, tempfile::tempdir().unwrap()] {
        let cluster = TestCluster::start_on(directory, latest.clone(), authority.clone()).await;
        wait_for_activation(&cluster).await;
        let mut om = cluster.member(Om, "om1");
        om.sync().await;
        assert_eq!(om.trust.revoked, ["s3g1"]);
        let is_new = |key: &wire::KeyVersion| latest.keys.iter().all(|old| old.secret != key.secret);
        assert!(om.trust.keys.iter().filter(|key| key.current).all(is_new));
        let stored = latest.keys.iter().filter(|key| key.purpose.parse::<Purpose>().unwrap().protects_stored_data());
        let has =
            |key: &&wire::KeyVersion| om.trust.keys.iter().any(|own| own.id == key.id && own.secret == key.secret);
        assert_eq!(stored.filter(has).count(), 3);
        assert_eq!(security::version(&*cluster.scm.log.store()).unwrap(), om.trust.version);
        cluster.stop().await;
    }
}

#[test]
fn malformed_seed_is_refused() {
    let valid = seed(&authority());
    let key = |id, length, current| wire::KeyVersion {
        purpose: "session".into(),
        id,
        secret: vec![1; length].into(),
        current,
    };
    let with_keys = |keys| wire::AuthoritySeed { keys, ..valid.clone() };
    for (seed, cause) in [
        (wire::AuthoritySeed { root_key: new_key().to_pem(), ..valid.clone() }, "does not match"),
        (wire::AuthoritySeed { root_key: String::new(), ..valid.clone() }, "no unencrypted private key"),
        (with_keys(vec![key(1, 31, true)]), "not 32 bytes"),
        (with_keys(vec![key(1, 32, true), key(1, 32, false)]), "repeated"),
        (with_keys(vec![key(1, 32, true), key(2, 32, true)]), "exactly one"),
        (with_keys(vec![key(1, 32, false)]), "exactly one"),
    ] {
        assert_refused(super::seed::parse(&seed, CLUSTER), ErrorCode::InvalidArgument, cause);
    }
}

#[test]
fn plan_follows_acknowledgements_and_deadlines() {
    use Purpose::{BlockToken, ObjectEncryption};
    use Stage::{Active, Pending, Replaced};
    // Everything entered its stage at time 0 and version 5. The grace is 10, the interval 100 and the retention 50.
    let check = |secrets: Secrets, acknowledged: u64, now_ms: u64, leader_ms: u64| {
        let nodes = [LiveNode { id: "om1".into(), role: Om, version: acknowledged, is_renewing: false }];
        let (secrets, nodes) = (&secrets, &nodes[..]);
        let (grace_ms, interval_ms, retention_ms) = (10, 100, 50);
        let [steps, with_wrong_time] = [true, false].map(|is_time_right| {
            plan(&Situation { secrets, nodes, now_ms, is_time_right, leader_ms, grace_ms, interval_ms, retention_ms })
        });
        let activates = matches!(steps[..], [Step::ActivateKey(..) | Step::ActivateRoot(_)]);
        assert_eq!(with_wrong_time, if activates { steps.clone() } else { Vec::new() });
        steps
    };
    for (purpose, stage, acknowledged, now_ms, leader_ms, expected) in [
        (BlockToken, Pending, 4, 9, 99, None),
        (BlockToken, Pending, 5, 0, 0, Some(Step::ActivateKey(BlockToken, 1))),
        (BlockToken, Pending, 4, 10, 10, Some(Step::ActivateKey(BlockToken, 1))),
        (BlockToken, Pending, 4, 99, 9, None),
        (BlockToken, Active, 5, 99, 99, None),
        (BlockToken, Active, 5, 100, 0, Some(Step::PublishKey(BlockToken))),
        (BlockToken, Replaced, 5, 49, 99, None),
        (BlockToken, Replaced, 5, 50, 99, Some(Step::DropKey(BlockToken, 1))),
        (ObjectEncryption, Active, 5, u64::MAX, 99, None),
        (ObjectEncryption, Replaced, 5, u64::MAX, 99, None),
    ] {
        let (name, permanent) = (purpose.to_string(), purpose.protects_stored_data());
        let key = KeyVersion { purpose: name, id: 1, permanent, stage: stage.into(), version: 5, ..Default::default() };
        let steps = check(Secrets { roots: Vec::new(), keys: vec![key] }, acknowledged, now_ms, leader_ms);
        assert_eq!(steps, Vec::from_iter(expected), "{purpose} {stage:?} at {now_ms}");
    }
    for (stage, acknowledged, now_ms, expected) in [
        (Pending, 4, 9, None),
        (Pending, 5, 0, Some(Step::ActivateRoot(String::new()))),
        (Pending, 4, 10, Some(Step::ActivateRoot(String::new()))),
        (Active, 5, 799, None),
        (Active, 5, 800, Some(Step::PublishRoot)),
    ] {
        let root = Root { stage: stage.into(), version: 5, rotate_ms: 800, ..Default::default() };
        let steps = check(Secrets { roots: vec![root], keys: Vec::new() }, acknowledged, now_ms, 99);
        assert_eq!(steps, Vec::from_iter(expected), "{stage:?} at {now_ms}");
    }
}
