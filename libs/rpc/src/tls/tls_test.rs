//! Tests of TLS connections over loopback, with real certificates.

use std::time::Duration;

use ozone_common::ErrorCode;
use ozone_common::env::{Clock, SystemClock};
use ozone_common::telemetry::Protocol;
use ozone_pki::{Authority, CertificateRole as Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::rustls::{HandshakeKind, NamedGroup};

use super::*;

const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);
const DAY_MS: u64 = 24 * 3600 * 1000;

fn authority() -> Authority {
    Authority::generate(CLUSTER, SystemClock.now_ms() - 10 * DAY_MS, 100 * DAY_MS).unwrap()
}

/// Returns a configuration that trusts `root`, with a certificate that `issuer` issued at `issued_ms` for one day.
fn issue(root: &Authority, issuer: &Authority, subject: &Subject, issued_ms: u64) -> Tls {
    let (certificate, key) = issuer.issue_with_key(subject, issued_ms, DAY_MS).unwrap();
    Tls::new(vec![root.certificate.clone()], vec![certificate], &key).unwrap()
}

fn node(authority: &Authority, role: Role, id: &str) -> Tls {
    issue(authority, authority, &Subject::new(CLUSTER, role, id).unwrap(), SystemClock.now_ms())
}

/// Connects `client` to `server`, which must be an OM, and returns both ends.
async fn connect(client: &Tls, server: &Tls) -> (Result<Stream, Error>, Result<Stream, Error>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let connecting = async {
        let mut stream = client.connect(socket, Role::Om).await?;
        stream.wait_for_server().await?;
        assert_eq!(stream.read_u8().await.unwrap(), 1);
        Ok(stream)
    };
    let accepting = async {
        let mut stream = server.accept(listener.accept().await.unwrap().0, Protocol::Native).await?;
        stream.write_u8(1).await.unwrap();
        Ok(stream)
    };
    tokio::time::timeout(Duration::from_secs(60), async { tokio::join!(connecting, accepting) }).await.unwrap()
}

fn assert_refused(result: Result<Stream, Error>, cause: &str) {
    let error = result.err().unwrap_or_else(|| panic!("accepted instead of: {cause}"));
    assert!(error.code == ErrorCode::Unauthenticated && error.message.contains(cause), "{cause}: {error}");
}

#[tokio::test]
async fn negotiates_x25519_without_a_second_round_trip() {
    let authority = authority();
    let (om, datanode) = (node(&authority, Role::Om, "om1"), node(&authority, Role::Datanode, "dn1"));
    let client = connect(&datanode, &om).await.0.unwrap();
    let state = client.tls_state().unwrap();
    assert_eq!(state.negotiated_key_exchange_group().unwrap().name(), NamedGroup::X25519);
    assert_eq!(state.handshake_kind(), Some(HandshakeKind::Full));
}

#[tokio::test]
async fn identifies_both_ends_and_binds_each_connection() {
    let authority = authority();
    let (om, datanode) = (node(&authority, Role::Om, "om1"), node(&authority, Role::Datanode, "dn1"));
    let (client, server) = connect(&datanode, &om).await;
    let (client, server) = (client.unwrap(), server.unwrap());
    assert_eq!((client.peer().cloned(), server.peer().cloned()), (om.subject(), datanode.subject()));
    assert!(client.binding().is_some() && client.binding() == server.binding());

    let user = Tls::client(vec![authority.certificate.clone()]).unwrap();
    let anonymous = connect(&user, &om).await.1.unwrap();
    assert_eq!(anonymous.peer(), None);
    assert_ne!(anonymous.binding(), client.binding());
}

#[tokio::test]
async fn both_ends_learn_why_a_certificate_was_refused() {
    let (ours, theirs, now_ms) = (authority(), authority(), SystemClock.now_ms());
    let subject = |cluster, id| Subject::new(cluster, Role::Om, id).unwrap();
    let good = node(&ours, Role::Om, "om1");
    good.set_revoked(["stolen".to_owned()].into());
    let other_cluster = ClusterId::from_bytes([2; 16]);
    for (bad, cause_at_verifier, cause_at_holder) in [
        (issue(&ours, &ours, &subject(CLUSTER, "om2"), now_ms - 2 * DAY_MS), "it expired at", "it has expired"),
        (issue(&ours, &ours, &subject(CLUSTER, "om2"), now_ms + DAY_MS), "synchronize the clocks", "clocks"),
        (issue(&ours, &ours, &subject(CLUSTER, "stolen"), now_ms), "it is revoked", "it is revoked"),
        (issue(&ours, &theirs, &subject(CLUSTER, "om2"), now_ms), "trusted CA", "does not trust its CA"),
    ] {
        let (client, server) = connect(&bad, &good).await;
        assert_refused(server, cause_at_verifier);
        assert_refused(client, cause_at_holder);
        let (client, server) = connect(&good, &bad).await;
        assert_refused(client, cause_at_verifier);
        assert_refused(server, cause_at_holder);
    }
    let foreign = issue(&ours, &ours, &subject(other_cluster, "om2"), now_ms);
    assert_refused(connect(&good, &foreign).await.0, "it belongs to cluster 02020202");
    for role in [Role::Scm, Role::Datanode, Role::S3Gateway, Role::FsGateway] {
        assert_refused(connect(&good, &node(&ours, role, "other")).await.0, "the role om is required");
    }
}

#[tokio::test]
async fn revocation_ends_only_the_connections_of_its_subject() {
    let authority = authority();
    let om = node(&authority, Role::Om, "om1");
    let (_stolen, server) = connect(&node(&authority, Role::Datanode, "dn1"), &om).await;
    let (kept, kept_server) = connect(&node(&authority, Role::Datanode, "dn2"), &om).await;
    let reading = tokio::spawn(async move { server.unwrap().read_u8().await });
    tokio::task::yield_now().await;
    om.set_revoked(["dn1".to_owned()].into());
    assert!(reading.await.unwrap().unwrap_err().to_string().contains("dn1 is revoked"));
    let mut kept = kept.unwrap();
    kept.write_u8(7).await.unwrap();
    assert_eq!(kept_server.unwrap().read_u8().await.unwrap(), 7);
}

#[tokio::test]
async fn old_roots_and_pins_work_after_a_rotation() {
    let (old, new, now_ms) = (authority(), authority(), SystemClock.now_ms());
    let om = node(&old, Role::Om, "om1");
    let (leaf, key) = new.issue_with_key(&om.subject().unwrap(), now_ms, DAY_MS).unwrap();
    om.set_roots(vec![new.certificate.clone(), old.certificate.clone()]).unwrap();
    om.set_identity([vec![leaf], old.cross_sign(CLUSTER, &new, now_ms).unwrap()].concat(), &key).unwrap();
    for root in [&old.certificate, &new.certificate] {
        assert!(connect(&Tls::client(vec![root.clone()]).unwrap(), &om).await.0.is_ok());
        assert!(connect(&Tls::pinned(root.fingerprint()), &om).await.0.is_ok());
    }
    assert_refused(connect(&Tls::pinned(authority().certificate.fingerprint()), &om).await.0, "join token");

    // Sending the pinned root proves nothing if the certificate comes from another one.
    let impostor = issue(&old, &authority(), &om.subject().unwrap(), now_ms);
    assert_refused(connect(&Tls::pinned(old.certificate.fingerprint()), &impostor).await.0, "trusted CA");
}

#[test]
fn rejects_an_identity_with_another_key_or_subject() {
    let authority = authority();
    let om = node(&authority, Role::Om, "om1");
    let chain = om.chain();
    let other = Subject::new(CLUSTER, Role::Scm, "om1").unwrap();
    let (leaf, key) = authority.issue_with_key(&other, SystemClock.now_ms(), DAY_MS).unwrap();
    assert!(om.set_identity(chain.clone(), &key).unwrap_err().message.contains("does not match"));
    assert!(om.set_identity(vec![leaf], &key).unwrap_err().message.contains("another subject"));
    assert_eq!(om.chain(), chain);
}
