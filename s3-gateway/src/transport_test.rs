//! Transport-level tests: TLS, HTTP/2 and overload.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use ozone_common::config::{ByteSize, TimeSpan};
use ozone_common::env::Disk;
use ozone_common::env::mem_disk::MemDisk;
use ozone_common::env::step_clock_when_idle;
use ozone_common::{Error, ErrorCode};
use ozone_rpc::https::crypto_provider;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::auth::test_signer::authorization;
use crate::connection::{self, AsyncStream};
use crate::connection_test::{Call, Client, Server, TEST_TIMEOUT, call};
use crate::http2::PREFACE;
use crate::tls::load_certificate;
use crate::tls::tests::{FILES, generate_pair};

type Http2 = SendRequest<Full<Bytes>>;

pub(crate) async fn connect_http2(stream: impl AsyncStream + 'static) -> Http2 {
    let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
}

/// Converts a call to an HTTP/2 request, which has the host in its URI instead of a `Host` header.
fn to_http2_request(call: &Call) -> Request<Full<Bytes>> {
    let (signed, signature) = call.signature();
    let mut request = Request::builder().method(call.method);
    for (name, value) in &call.headers {
        request = match name.as_str() {
            "host" => request.uri(format!("https://{value}{}", call.uri)),
            _ => request.header(name, value),
        };
    }
    let request = request.header("authorization", authorization(&signed, &signature));
    request.body(Full::new(call.body.clone().into())).unwrap()
}

pub(crate) async fn send(sender: &Http2, call: Call) -> (StatusCode, Bytes) {
    let response = timeout(TEST_TIMEOUT, sender.clone().send_request(to_http2_request(&call))).await.unwrap().unwrap();
    let status = response.status();
    (status, timeout(TEST_TIMEOUT, response.into_body().collect()).await.unwrap().unwrap().to_bytes())
}

#[tokio::test]
async fn serves_requests_over_http2() {
    let server = Server::start(|_| ()).await;
    let sender = connect_http2(TcpStream::connect(server.address).await.unwrap()).await;
    let big: Vec<u8> = (0..3_000_000_u32).map(|n| (n % 251) as u8).collect();
    let put = |n: usize| call("PUT", &format!("/bucket/{n}")).body(big[..big.len() / (n + 1)].to_vec());
    let puts = (0..20).map(|n| send(&sender, put(n)));
    assert!(futures::future::join_all(puts).await.iter().all(|(status, _)| *status == 200));
    let gets = futures::future::join_all((0..20).map(|n| send(&sender, call("GET", &format!("/bucket/{n}"))))).await;
    for (n, (status, body)) in gets.into_iter().enumerate() {
        assert!(status == 200 && body == big[..big.len() / (n + 1)], "{n}");
    }
    // The authority must match the signed host, and selects the bucket.
    assert_eq!(send(&sender, call("HEAD", "/3").header("host", "bucket.localhost:9878")).await.0, 200);
    let mut forged = to_http2_request(&call("GET", "/3"));
    *forged.uri_mut() = "https://bucket.localhost/3".parse().unwrap();
    assert_eq!(sender.clone().send_request(forged).await.unwrap().status(), 403);
    let (status, error_body) = send(&sender, call("GET", "/bucket/absent")).await;
    assert!(status == 404 && error_body.windows(9).any(|text| text == b"NoSuchKey"));
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn times_out_idle_and_stalled_http2_clients() {
    step_clock_when_idle();
    let server = Server::start(|config| {
        config.head_timeout = TimeSpan::secs(1);
        config.body_timeout = TimeSpan::millis(600);
        config.drain_timeout = TimeSpan::millis(300);
    })
    .await;
    let started = Instant::now();
    let connect = async || connect_http2(TcpStream::connect(server.address).await.unwrap()).await;
    let sender = connect().await;
    assert_eq!(send(&sender, call("PUT", "/bucket/big").body(vec![b'x'; 8 << 20])).await.0, 200);
    timeout(TEST_TIMEOUT, async {
        while !sender.is_closed() {
            tokio::time::sleep(Duration::from_millis(10)).await
        }
    })
    .await
    .expect("an idle connection should be closed");

    // The client leaves one response unread while it keeps reading others.
    let sender = connect().await;
    let unread = sender.clone().send_request(to_http2_request(&call("GET", "/bucket/big"))).await.unwrap();
    while !sender.is_closed() && started.elapsed() < TEST_TIMEOUT {
        if let Ok(response) = sender.clone().send_request(to_http2_request(&call("HEAD", "/bucket"))).await {
            assert_eq!(response.status(), 200);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(unread.into_body().collect().await.is_err(), "the unread response should be aborted");

    // The request headers never end: the HEADERS frame lacks END_HEADERS.
    let mut client = server.connect().await;
    client.send(PREFACE).await;
    client.send(&frame(4, 0, 0, &[])).await;
    client.send(&frame(1, 0, 1, &[0x82])).await;
    assert!(client.wait_until_closed().await);
    assert!(started.elapsed() < TEST_TIMEOUT);
    server.stop().await;
}

/// Encodes an HTTP/2 frame (RFC 9113 §4.1).
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = &(payload.len() as u32).to_be_bytes()[1..];
    [length, &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

#[tokio::test]
async fn closes_connection_on_rapid_stream_resets() {
    let server = Server::start(|_| ()).await;
    let mut client = server.connect().await;
    let mut flood = [PREFACE.to_vec(), frame(4, 0, 0, &[])].concat();
    for stream in (1..2000).step_by(2) {
        // Send `GET /` with the https scheme, encoded with HPACK's static table, then reset the stream with CANCEL.
        flood.extend_from_slice(&frame(1, 0b101, stream, &[0x82, 0x84, 0x87]));
        flood.extend_from_slice(&frame(3, 0, stream, &8_u32.to_be_bytes()));
    }
    client.send(&flood).await;
    assert!(client.wait_until_closed().await);
    // Expect a GOAWAY frame with the error code ENHANCE_YOUR_CALM.
    let received = client.received();
    let goaway =
        received.windows(17).find(|bytes| bytes[..5] == [0, 0, bytes[2], 7, 0] && bytes[13..17] == [0, 0, 0, 11]);
    assert!(goaway.is_some(), "{received:?}");
    assert_eq!(server.connect().await.round_trip(&call("HEAD", "/bucket").bytes()).await.status, 200);
    server.stop().await;
}

async fn connect_tls(
    address: std::net::SocketAddr,
    trusted: &str,
    protocols: &[&str],
) -> std::io::Result<TlsStream<TcpStream>> {
    start_tls(TcpStream::connect(address).await?, trusted, protocols).await
}

pub(crate) async fn start_tls(
    stream: TcpStream,
    trusted: &str,
    protocols: &[&str],
) -> std::io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(trusted.as_bytes()).unwrap()).unwrap();
    let mut config = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    let name = ServerName::try_from("localhost").unwrap();
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

#[tokio::test(start_paused = true)]
async fn tls_supports_both_http_versions_and_certificate_reload() {
    step_clock_when_idle();
    let server = Server::start(|config| config.head_timeout = TimeSpan::secs(2)).await;
    let disk = Arc::new(MemDisk::default());
    disk.create_dir_all(Path::new("/tls")).unwrap();
    let install = |pair: &[String; 2]| {
        for (file, text) in FILES.iter().zip(pair) {
            disk.write_atomic(Path::new(file), text.as_bytes()).unwrap();
        }
    };
    let (first, second) = (generate_pair(), generate_pair());
    install(&first);
    let certificate = Arc::new(load_certificate(disk.clone(), Path::new(FILES[0]), Path::new(FILES[1])).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accept_task = tokio::spawn(connection::accept(
        listener,
        Some(certificate.clone()),
        server.gateway.clone(),
        server.shutdown.clone(),
    ));

    for protocols in [&["http/1.1"][..], &[]] {
        let mut client = Client::new(connect_tls(address, &first[0], protocols).await.unwrap());
        assert_eq!(client.round_trip(&call("PUT", "/bucket/k").body("over TLS").bytes()).await.status, 200);
        assert_eq!(client.round_trip(&call("GET", "/bucket/k").bytes()).await.text(), "over TLS");
    }
    let old = connect_tls(address, &first[0], &["h2", "http/1.1"]).await.unwrap();
    assert_eq!(old.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let old = connect_http2(old).await;
    assert_eq!(send(&old, call("GET", "/bucket/k")).await.1, "over TLS");
    assert!(connect_tls(address, &first[0], &["smtp"]).await.is_err());
    assert!(connect_tls(address, &second[0], &[]).await.is_err(), "the client trusts only a different certificate");

    install(&second);
    assert!(certificate.reload().unwrap());
    assert!(connect_tls(address, &first[0], &[]).await.is_err());
    let mut client = Client::new(connect_tls(address, &second[0], &[]).await.unwrap());
    assert_eq!(client.round_trip(&call("HEAD", "/bucket").bytes()).await.status, 200);

    // The client never finishes the handshake.
    let mut stalled = Client::new(TcpStream::connect(address).await.unwrap());
    stalled.send(&[22, 3, 1, 2, 0]).await;
    assert!(stalled.wait_until_closed().await);
    // A client that sends plain HTTP to the TLS port is disconnected instead of hanging.
    let mut plain = Client::new(TcpStream::connect(address).await.unwrap());
    plain.send(&call("HEAD", "/bucket").bytes()).await;
    assert!(plain.wait_until_closed().await);
    server.stop().await;
    timeout(TEST_TIMEOUT, accept_task).await.expect("the TLS listener should stop too").unwrap();
}

#[tokio::test(start_paused = true)]
async fn returns_slow_down_with_retry_after_when_overloaded() {
    step_clock_when_idle();
    let server = Server::start(|config| {
        config.requests_max = 2;
        config.memory_max = ByteSize::mib(16);
        config.memory_wait = TimeSpan::millis(50);
        config.request_timeout = TimeSpan::secs(7);
    })
    .await;
    let assert_slow_down = async |call: Call| {
        let response = server.connect().await.round_trip(&call.bytes()).await;
        response.assert_error(503, "SlowDown");
        assert_eq!(response.header("retry-after"), Some("1"));
    };
    let start_upload = async |put: &Call, sent: usize| {
        let mut client = server.connect().await;
        client.send(&[&put.head()[..], &put.body[..sent]].concat()).await;
        client
    };
    let gateway = &server.gateway;
    let wait_for_free_permits = |n: usize| wait_until(move || gateway.request_permits.available_permits() == n);

    // The OM is overloaded.
    server.backend.state.lock().fail_commit = Some(Error::new(ErrorCode::Overloaded, "too many pending commands"));
    assert_slow_down(call("PUT", "/bucket/k").body("x")).await;

    // A stalled upload does not keep memory from other requests, but they can exhaust the memory themselves.
    let large = call("PUT", "/bucket/large").body(vec![b'x'; 20 << 20]);
    let mut client = start_upload(&large, 1 << 20).await;
    wait_for_free_permits(1).await;
    assert_eq!(server.connect().await.round_trip(&call("PUT", "/bucket/k").body("x").bytes()).await.status, 200);
    let reserve_all = async {
        loop {
            if let Ok(all) = gateway.shared.memory.reserve(u64::MAX).await {
                break all;
            }
        }
    };
    let all = timeout(TEST_TIMEOUT, reserve_all).await.expect("the stalled upload should release its transfer window");
    assert_slow_down(call("PUT", "/bucket?tagging").body("<Tagging/>")).await;
    client.send(&large.body[1 << 20..]).await;
    assert_eq!(client.read_response().await.status, 200);
    drop(all);

    // The limit on concurrent requests is reached.
    let small = call("PUT", "/bucket/small").body("hello");
    let (mut first, mut second) = (start_upload(&small, 1).await, start_upload(&small, 2).await);
    wait_for_free_permits(0).await;
    assert_slow_down(call("GET", "/bucket")).await;
    assert_eq!(first.round_trip(b"ello").await.status, 200);
    assert_eq!(server.connect().await.round_trip(&call("GET", "/bucket").bytes()).await.status, 200);
    assert_eq!(second.round_trip(b"llo").await.status, 200);
    // Calls to the OM carry the request's deadline.
    let remaining = server.backend.state.lock().longest_timeout;
    assert!((6_900..=7_000).contains(&remaining.as_millis()), "{remaining:?}");
    server.stop().await;
}

async fn wait_until(condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TEST_TIMEOUT, poll).await.expect("the condition should become true in time");
}
