//! Tests of join tokens for whole hosts, over TLS.

use ozone_common::env::Env;
use ozone_common::{ErrorCode, Result};
use ozone_proto::scm::v1::{self as wire, scm_request::Op};
use ozone_rpc::pki::{JoinToken, PrivateKey};
use ozone_rpc::tls::Tls;

use super::test_cluster::{DAY_MS, TestCluster, authority, seed};
use crate::tables::security::{Holder, NamedRow};

/// Returns a request with a new key for each word, which is `ROLE` or `ROLE/ID`.
fn requests(words: &str) -> Vec<wire::RoleRequest> {
    let request = |word: &str| {
        let (role, id) = word.split_once('/').unwrap_or((word, ""));
        let signing_request = PrivateKey::generate().unwrap().signing_request().unwrap().into();
        wire::RoleRequest { signing_request, role: role.into(), id: id.into() }
    };
    words.split_whitespace().map(request).collect()
}

async fn join(cluster: &TestCluster, token: &JoinToken, roles: Vec<wire::RoleRequest>) -> Result<wire::JoinedHost> {
    cluster.join_host_over(&Tls::pinned(token.root), token, roles).await
}

#[tokio::test]
async fn one_use_yields_each_role_of_the_scope_at_most_once() {
    let cluster = TestCluster::start().await;
    for (scope, allowed, refused) in [
        ("host", "datanode s3g httpfs", &["datanode om", "scm", "admin", "s3g s3g", "s3g/a httpfs/a"][..]),
        ("manager", "scm om datanode s3g httpfs", &["om admin", "scm scm"][..]),
        ("datanode", "datanode", &["datanode s3g", "datanode datanode"][..]),
    ] {
        let token = cluster.token(scope, 1, "").await;
        let holders = Holder::count(&*cluster.scm.log.store()).unwrap();
        for roles in refused {
            let error = join(&cluster, &token, requests(roles)).await.unwrap_err();
            assert!(error.message.contains("is for the role") || error.message.contains("repeats"), "{roles}: {error}");
        }
        let error = cluster.join(&token, "admin", "", &PrivateKey::generate().unwrap()).await.err().unwrap();
        assert_eq!(error.code, ErrorCode::PermissionDenied);
        let described = join(&cluster, &token, Vec::new()).await.unwrap();
        assert_eq!((described.cluster, described.scope.as_str()), (cluster.scm.cluster.to_string(), scope));
        assert_eq!(Holder::count(&*cluster.scm.log.store()).unwrap(), holders, "{scope}");

        let roles = requests(allowed);
        let joined = join(&cluster, &token, roles.clone()).await.unwrap();
        assert_eq!(joined.certificates.len(), roles.len());
        let retried = join(&cluster, &token, roles[1..].to_vec()).await.unwrap();
        assert_eq!(retried.certificates, joined.certificates[1..]);
        let error = join(&cluster, &token, requests("datanode")).await.unwrap_err();
        assert!(error.message.contains("has already been used"), "{error}");
    }
    let request = wire::CreateJoinToken { role: "host".into(), ttl_ms: DAY_MS, uses: 1, id: "h4".into() };
    assert_eq!(cluster.admin.call(Op::CreateJoinToken(request)).await.unwrap_err().code, ErrorCode::InvalidArgument);
}

#[tokio::test]
async fn join_secret_yields_only_its_roles_any_number_of_times() {
    let cluster = TestCluster::start().await;
    let tls = Tls::unverified();
    assert_eq!(cluster.prove_root_over(&tls, "manager").await.unwrap_err().code, ErrorCode::Unauthenticated);
    for (scope, allowed, refused) in [("datanode", "datanode", "s3g"), ("host", "s3g httpfs", "scm")] {
        let token = cluster.prove_root_over(&tls, scope).await.unwrap();
        for _ in 0..2 {
            join(&cluster, &token, requests(allowed)).await.unwrap();
        }
        for roles in [refused, "om", "console", "admin"] {
            assert_eq!(join(&cluster, &token, requests(roles)).await.unwrap_err().code, ErrorCode::PermissionDenied);
        }
        let error = super::tokens::revoke(&cluster.scm, &token.expose()).await.unwrap_err();
        assert!(error.message.contains("replace its file"), "{error}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn https_certificate_has_only_the_callers_names_and_no_role() {
    let cluster = TestCluster::start().await;
    let gateway = cluster.member(ozone_rpc::pki::CertificateRole::S3Gateway, "s3g-192.0.2.1-0a1b2c3d");
    let issue = async |hosts: &[&str]| {
        let signing_request = PrivateKey::generate()?.signing_request()?.into();
        let hosts = hosts.iter().map(|host| host.to_string()).collect();
        gateway.call(Op::IssueHttpsCertificate(wire::IssueHttpsCertificate { signing_request, hosts })).await
    };
    let issued = issue(&["192.0.2.2", "192.0.2.1", "LocalHost", "*.other.test"]).await.unwrap();
    let wire::scm_response::Op::Certificate(issued) = issued else { panic!("not a certificate") };
    let certificate = ozone_rpc::pki::Certificate::from_pem(&issued.chain).unwrap().swap_remove(0);
    assert_eq!(certificate.hosts, ["192.0.2.1", "localhost"]);
    assert!(certificate.subject().is_err() && !certificate.is_ca);
    for hosts in [&["localhost", "om.ozone.internal"][..], &["192.0.2.2"], &[], &["localhost"; 129]] {
        assert_eq!(issue(hosts).await.unwrap_err().code, ErrorCode::InvalidArgument, "{hosts:?}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn token_of_the_seed_is_imported_only_once() {
    let authority = authority();
    let token = JoinToken { root: authority.certificate.fingerprint(), secret: [5; 32] };
    let (hash, expires_ms) = (token.hash().to_vec().into(), Env::system().clock.now_ms() + DAY_MS);
    let first = wire::SeedToken { hash, role: "manager".into(), expires_ms, uses: 1, created_by: "ada".into() };
    let seed = wire::AuthoritySeed { tokens: vec![first], ..seed(&authority) };
    let cluster = TestCluster::start_on(tempfile::tempdir().unwrap(), seed.clone(), authority.clone()).await;
    let unknown = JoinToken { secret: [6; 32], ..token.clone() };
    assert_eq!(join(&cluster, &unknown, Vec::new()).await.unwrap_err().code, ErrorCode::Unauthenticated);
    join(&cluster, &token, requests("scm om")).await.unwrap();

    let cluster = TestCluster::start_on(cluster.stop().await, seed, authority).await;
    let error = join(&cluster, &token, requests("scm om")).await.unwrap_err();
    assert!(error.message.contains("has already been used"), "{error}");
}
