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
use ozone_common::{Error, ErrorCode};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::auth::test_signer::authorization;
use crate::connection::{self, Stream};
use crate::connection_test::{Call, Client, LIMIT, Server, call};
use crate::http2::PREFACE;
use crate::tls::tests::{FILES, pair};
use crate::tls::{Certificate, provider};

type Http2 = SendRequest<Full<Bytes>>;

async fn http2(stream: impl Stream + 'static) -> Http2 {
    let (requests, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    requests
}

/// Converts a call to an HTTP/2 request, which has the host in its URI instead of a `Host` header.
fn request(call: &Call) -> Request<Full<Bytes>> {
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

async fn ask(requests: &Http2, call: Call) -> (StatusCode, Bytes) {
    let answer = timeout(LIMIT, requests.clone().send_request(request(&call))).await.unwrap().unwrap();
    let status = answer.status();
    (status, timeout(LIMIT, answer.into_body().collect()).await.unwrap().unwrap().to_bytes())
}

#[tokio::test]
async fn http2_serves_what_http1_does() {
    let server = Server::start(|_| ()).await;
    let requests = http2(TcpStream::connect(server.address).await.unwrap()).await;
    let big: Vec<u8> = (0..3_000_000_u32).map(|n| (n % 251) as u8).collect();
    let put = |n: usize| call("PUT", &format!("/bucket/{n}")).body(big[..big.len() / (n + 1)].to_vec());
    let puts = (0..20).map(|n| ask(&requests, put(n)));
    assert!(futures::future::join_all(puts).await.iter().all(|(status, _)| *status == 200));
    let gets = futures::future::join_all((0..20).map(|n| ask(&requests, call("GET", &format!("/bucket/{n}"))))).await;
    for (n, (status, body)) in gets.into_iter().enumerate() {
        assert!(status == 200 && body == big[..big.len() / (n + 1)], "{n}");
    }
    // The authority must match the signed host, and selects the bucket.
    assert_eq!(ask(&requests, call("HEAD", "/3").header("host", "bucket.localhost:9878")).await.0, 200);
    let mut forged = request(&call("GET", "/3"));
    *forged.uri_mut() = "https://bucket.localhost/3".parse().unwrap();
    assert_eq!(requests.clone().send_request(forged).await.unwrap().status(), 403);
    let (status, refusal) = ask(&requests, call("GET", "/bucket/absent")).await;
    assert!(status == 404 && refusal.windows(9).any(|text| text == b"NoSuchKey"));
    server.stop().await;
}

#[tokio::test]
async fn a_client_of_http2_cannot_hold_up_more_than_one_of_http1() {
    let server = Server::start(|config| {
        config.head_timeout = TimeSpan::secs(1);
        config.body_timeout = TimeSpan::millis(600);
        config.drain_timeout = TimeSpan::millis(300);
    })
    .await;
    let begun = Instant::now();
    let connect = async || http2(TcpStream::connect(server.address).await.unwrap()).await;
    let requests = connect().await;
    assert_eq!(ask(&requests, call("PUT", "/bucket/big").body(vec![b'x'; 8 << 20])).await.0, 200);
    timeout(LIMIT, async {
        while !requests.is_closed() {
            tokio::time::sleep(Duration::from_millis(10)).await
        }
    })
    .await
    .expect("an idle connection should be closed");

    // The client leaves one response unread while it keeps reading others.
    let requests = connect().await;
    let unread = requests.clone().send_request(request(&call("GET", "/bucket/big"))).await.unwrap();
    while !requests.is_closed() && begun.elapsed() < LIMIT {
        if let Ok(answer) = requests.clone().send_request(request(&call("HEAD", "/bucket"))).await {
            assert_eq!(answer.status(), 200);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(unread.into_body().collect().await.is_err(), "the unread response should be aborted");

    // The request headers never end: the HEADERS frame lacks END_HEADERS.
    let mut client = server.connect().await;
    client.send(PREFACE).await;
    client.send(&frame(4, 0, 0, &[])).await;
    client.send(&frame(1, 0, 1, &[0x82])).await;
    assert!(client.is_closed().await);
    assert!(begun.elapsed() < LIMIT);
    server.stop().await;
}

/// Encodes an HTTP/2 frame (RFC 9113 §4.1).
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = &(payload.len() as u32).to_be_bytes()[1..];
    [length, &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

#[tokio::test]
async fn who_opens_streams_only_to_reset_them_is_shown_out() {
    let server = Server::start(|_| ()).await;
    let mut client = server.connect().await;
    let mut flood = [PREFACE.to_vec(), frame(4, 0, 0, &[])].concat();
    for stream in (1..2000).step_by(2) {
        // Send `GET /` with the https scheme, encoded with HPACK's static table, then reset the stream with CANCEL.
        flood.extend_from_slice(&frame(1, 0b101, stream, &[0x82, 0x84, 0x87]));
        flood.extend_from_slice(&frame(3, 0, stream, &8_u32.to_be_bytes()));
    }
    client.send(&flood).await;
    assert!(client.is_closed().await);
    // Expect a GOAWAY frame with the error code ENHANCE_YOUR_CALM.
    let told = client.received();
    let goaway = told.windows(17).find(|bytes| bytes[..5] == [0, 0, bytes[2], 7, 0] && bytes[13..17] == [0, 0, 0, 11]);
    assert!(goaway.is_some(), "{told:?}");
    assert_eq!(server.connect().await.ask(&call("HEAD", "/bucket").bytes()).await.status, 200);
    server.stop().await;
}

async fn tls(
    address: std::net::SocketAddr,
    trusted: &str,
    protocols: &[&str],
) -> std::io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(trusted.as_bytes()).unwrap()).unwrap();
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    let name = ServerName::try_from("localhost").unwrap();
    TlsConnector::from(Arc::new(config)).connect(name, TcpStream::connect(address).await?).await
}

#[tokio::test]
async fn tls_carries_both_versions_and_a_new_certificate_needs_no_restart() {
    let server = Server::start(|config| config.head_timeout = TimeSpan::secs(2)).await;
    let disk = Arc::new(MemDisk::default());
    disk.create_dir_all(Path::new("/tls")).unwrap();
    let show = |pair: &[String; 2]| {
        for (file, text) in FILES.iter().zip(pair) {
            disk.write_atomic(Path::new(file), text.as_bytes()).unwrap();
        }
    };
    let (first, second) = (pair(), pair());
    show(&first);
    let certificate = Arc::new(Certificate::load(disk.clone(), Path::new(FILES[0]), Path::new(FILES[1])).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accepting = tokio::spawn(connection::accept(
        listener,
        Some(certificate.clone()),
        server.gateway.clone(),
        server.shutdown.clone(),
    ));

    for protocols in [&["http/1.1"][..], &[]] {
        let mut client = Client::over(tls(address, &first[0], protocols).await.unwrap());
        assert_eq!(client.ask(&call("PUT", "/bucket/k").body("over TLS").bytes()).await.status, 200);
        assert_eq!(client.ask(&call("GET", "/bucket/k").bytes()).await.text(), "over TLS");
    }
    let old = tls(address, &first[0], &["h2", "http/1.1"]).await.unwrap();
    assert_eq!(old.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let old = http2(old).await;
    assert_eq!(ask(&old, call("GET", "/bucket/k")).await.1, "over TLS");
    assert!(tls(address, &first[0], &["smtp"]).await.is_err());
    assert!(tls(address, &second[0], &[]).await.is_err(), "the client trusts only a different certificate");

    show(&second);
    assert!(certificate.refresh().unwrap());
    assert!(tls(address, &first[0], &[]).await.is_err());
    let mut client = Client::over(tls(address, &second[0], &[]).await.unwrap());
    assert_eq!(client.ask(&call("HEAD", "/bucket").bytes()).await.status, 200);

    // The client never finishes the handshake.
    let mut silent = Client::over(TcpStream::connect(address).await.unwrap());
    silent.send(&[22, 3, 1, 2, 0]).await;
    assert!(silent.is_closed().await);
    // A client that sends plain HTTP to the TLS port is disconnected instead of hanging.
    let mut plain = Client::over(TcpStream::connect(address).await.unwrap());
    plain.send(&call("HEAD", "/bucket").bytes()).await;
    assert!(plain.is_closed().await);
    server.stop().await;
    timeout(LIMIT, accepting).await.expect("the TLS listener should stop too").unwrap();
}

#[tokio::test]
async fn who_asks_for_too_much_is_told_when_to_come_again() {
    let server = Server::start(|config| {
        config.requests_max = 2;
        config.memory_max = ByteSize::mib(16);
        config.memory_wait = TimeSpan::millis(50);
        config.request_timeout = TimeSpan::secs(7);
    })
    .await;
    let slow_down = async |call: Call| {
        let answer = server.connect().await.ask(&call.bytes()).await;
        answer.check(503, "SlowDown");
        assert_eq!(answer.header("retry-after"), Some("1"));
    };
    let begin = async |put: &Call, sent: usize| {
        let mut client = server.connect().await;
        client.send(&[&put.head()[..], &put.body[..sent]].concat()).await;
        client
    };
    let gateway = &server.gateway;
    let free_places = |n: usize| wait_until(move || gateway.places.available_permits() == n);

    // The OM is overloaded.
    server.twin.state.lock().fail_commit = Some(Error::new(ErrorCode::Overloaded, "too many pending commands"));
    slow_down(call("PUT", "/bucket/k").body("x")).await;

    // A stalled upload does not keep memory from other requests, but they can exhaust the memory themselves.
    let large = call("PUT", "/bucket/large").body(vec![b'x'; 20 << 20]);
    let mut client = begin(&large, 1 << 20).await;
    free_places(1).await;
    assert_eq!(server.connect().await.ask(&call("PUT", "/bucket/k").body("x").bytes()).await.status, 200);
    let returned = async {
        loop {
            if let Ok(all) = gateway.memory.reserve(u64::MAX).await {
                break all;
            }
        }
    };
    let all = timeout(LIMIT, returned).await.expect("the stalled upload should release its transfer window");
    slow_down(call("PUT", "/bucket?tagging").body("<Tagging/>")).await;
    client.send(&large.body[1 << 20..]).await;
    assert_eq!(client.answer().await.status, 200);
    drop(all);

    // The limit on concurrent requests is reached.
    let small = call("PUT", "/bucket/small").body("hello");
    let (mut one, mut other) = (begin(&small, 1).await, begin(&small, 2).await);
    free_places(0).await;
    slow_down(call("GET", "/bucket")).await;
    assert_eq!(one.ask(b"ello").await.status, 200);
    assert_eq!(server.connect().await.ask(&call("GET", "/bucket").bytes()).await.status, 200);
    assert_eq!(other.ask(b"llo").await.status, 200);
    // Calls to the OM carry the request's deadline.
    assert_eq!(server.twin.state.lock().longest.as_secs(), 6, "the remaining time should be just under 7 seconds");
    server.stop().await;
}

async fn wait_until(holds: impl Fn() -> bool) {
    let holds = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(LIMIT, holds).await.expect("the condition should become true in time");
}
