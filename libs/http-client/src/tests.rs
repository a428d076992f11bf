//! Tests of the client against servers on the loopback interface.

use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);
const HELLO: &str = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello";

fn get(url: &str) -> Request<Bytes> {
    Request::get(url).body(Bytes::new()).unwrap()
}

async fn listen(scheme: &str) -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("{scheme}://{}/path?a=b", listener.local_addr().unwrap());
    (listener, url)
}

async fn read_until(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    let mut request = Vec::new();
    while !request.ends_with(end.as_bytes()) {
        request.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(request).unwrap()
}

/// Sends a GET to a server that writes `response` and closes the connection.
async fn fetch(limit: BodyLimit, response: &str) -> Result<Response<Bytes>, Error> {
    let (listener, url) = listen("http").await;
    let server = async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        read_until(&mut stream, "\r\n\r\n").await;
        stream.write_all(response.as_bytes()).await.unwrap();
    };
    let client = Client::new(TIMEOUT, limit);
    tokio::join!(client.send(get(&url)), server).0
}

/// Sends a GET to a server that writes `response` and stalls. Checks that the client closes the connection.
async fn fetch_stalled(client: &Client, response: &str) -> Result<Response<Bytes>, Error> {
    let (listener, url) = listen("http").await;
    let server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        read_until(&mut stream, "\r\n\r\n").await;
        stream.write_all(response.as_bytes()).await.unwrap();
        let next_byte = tokio::time::timeout(TIMEOUT, stream.read_u8()).await;
        assert!(next_byte.expect("the client closes the connection").is_err());
    };
    tokio::join!(client.send(get(&url)), server).0
}

#[tokio::test]
async fn sends_the_method_path_headers_and_body() {
    let (listener, url) = listen("http").await;
    let server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let request = read_until(&mut stream, "\r\n\r\n{}").await;
        stream.write_all(HELLO.as_bytes()).await.unwrap();
        request
    };
    let request = Request::post(&url).header("x-test", "1").body(Bytes::from("{}")).unwrap();
    let client = Client::new(TIMEOUT, BodyLimit::Reject(100));
    let (response, request) = tokio::join!(client.send(request), server);
    assert_eq!(response.unwrap().into_body(), "hello");
    assert!(request.starts_with("POST /path?a=b HTTP/1.1\r\n"), "{request}");
    for header in
        [&format!("host: {}", listener.local_addr().unwrap()), "x-test: 1", "content-length: 2", "connection: close"]
    {
        assert!(request.contains(&format!("\r\n{header}\r\n")), "{request}");
    }
}

#[tokio::test]
async fn returns_redirects_and_error_statuses_to_the_caller() {
    for status in [302, 307, 404, 500] {
        let response = format!("HTTP/1.1 {status} X\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n");
        assert_eq!(fetch(BodyLimit::Reject(0), &response).await.unwrap().status().as_u16(), status);
    }
}

#[tokio::test]
async fn applies_the_body_limit_to_every_framing() {
    let chunked = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n";
    for response in [HELLO, chunked, "HTTP/1.1 200 OK\r\n\r\nhello"] {
        assert_eq!(fetch(BodyLimit::Reject(5), response).await.unwrap().into_body(), "hello");
        assert!(matches!(fetch(BodyLimit::Reject(4), response).await, Err(Error::BodyTooLarge(4))));
        assert_eq!(fetch(BodyLimit::Truncate(4), response).await.unwrap().into_body(), "hell");
    }
}

#[tokio::test]
async fn rejects_malformed_and_incomplete_responses() {
    let limit = BodyLimit::Reject(100);
    assert!(matches!(fetch(limit, "SSH-2.0\r\n").await, Err(Error::InvalidResponse(_))));
    for response in ["", &HELLO[..HELLO.len() - 1]] {
        assert!(matches!(fetch(limit, response).await, Err(Error::Transport(_))), "{response}");
    }
}

#[tokio::test]
async fn times_out_on_stalled_headers_and_on_a_stalled_body() {
    let client = Client::new(Duration::from_secs(1), BodyLimit::Reject(100));
    for response in ["", &HELLO[..HELLO.len() - 1]] {
        assert!(matches!(fetch_stalled(&client, response).await, Err(Error::Timeout(_))), "{response}");
    }
}

#[tokio::test]
async fn does_not_wait_for_a_body_that_the_caller_ignores() {
    let client = Client::new(TIMEOUT, BodyLimit::Truncate(0));
    let response = fetch_stalled(&client, "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\n").await.unwrap();
    assert!(response.status().is_success() && response.body().is_empty());
}

#[tokio::test]
async fn rejects_other_schemes_and_relative_urls() {
    let (_listener, ftp) = listen("ftp").await;
    for url in [ftp.as_str(), "/path"] {
        let result = Client::new(TIMEOUT, BodyLimit::Reject(0)).send(get(url)).await;
        assert!(matches!(result, Err(Error::Transport(_))), "{url}");
    }
}

/// Sends a GET to a server with `certificate`, and returns the error of a client that trusts `ca`.
async fn https_error(certificate: &rcgen::Certificate, key: &rcgen::KeyPair, ca: &str) -> Option<String> {
    let config = ServerConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()))
        .unwrap();
    let (listener, url) = listen("https").await;
    let server = async {
        let (stream, _) = listener.accept().await.unwrap();
        let Ok(mut stream) = TlsAcceptor::from(Arc::new(config)).accept(stream).await else { return false };
        read_until(&mut stream, "\r\n\r\n").await;
        stream.write_all(HELLO.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        true
    };
    let client = Client::new(TIMEOUT, BodyLimit::Reject(100)).with_extra_ca(ca.as_bytes()).unwrap();
    let (result, handshake_completed) = tokio::join!(client.send(get(&url)), server);
    assert_eq!(handshake_completed, result.is_ok(), "{result:?}");
    result.map(|response| assert_eq!(response.into_body(), "hello")).err().map(|error| error.to_string())
}

#[tokio::test]
async fn https_requires_a_trusted_and_valid_certificate_for_the_host() {
    for is_ca in [false, true] {
        let self_signed = |name: &str, last_year: i32| {
            let (mut params, key) =
                (rcgen::CertificateParams::new([name.to_owned()]).unwrap(), rcgen::KeyPair::generate().unwrap());
            params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
            if is_ca {
                params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            }
            (params.self_signed(&key).unwrap(), key)
        };
        let untrusted = if is_ca { "put exactly that certificate in the CA file" } else { "invalid peer certificate" };
        for (name, last_year, is_trusted, expected) in [
            ("127.0.0.1", 4000, true, None),
            ("127.0.0.1", 4000, false, Some(untrusted)),
            ("127.0.0.1", 2000, true, Some("expired")),
            ("other", 4000, true, Some("not valid for name")),
        ] {
            let (certificate, key) = self_signed(name, last_year);
            let ca = if is_trusted { certificate.pem() } else { self_signed(name, last_year).0.pem() };
            let error = https_error(&certificate, &key, &ca).await;
            assert_eq!(error.is_some(), expected.is_some(), "{is_ca} {name} {last_year} {is_trusted}: {error:?}");
            if let Some((error, expected)) = error.zip(expected) {
                assert!(error.contains(expected), "{error}");
            }
        }
    }
}

#[test]
fn rejects_a_missing_or_malformed_ca_certificate() {
    for pem in ["", "text", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
        let result = Client::new(TIMEOUT, BodyLimit::Reject(0)).with_extra_ca(pem.as_bytes());
        assert!(matches!(result, Err(Error::InvalidCa(_))), "{pem}");
    }
}

#[tokio::test]
async fn accepts_a_response_that_closes_the_connection() {
    for response in [
        "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 5\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
        "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nhello",
        "HTTP/1.0 200 OK\r\n\r\nhello",
    ] {
        assert_eq!(fetch(BodyLimit::Reject(5), response).await.unwrap().into_body(), "hello", "{response}");
    }
}

#[tokio::test]
async fn presents_the_client_certificate() {
    let server_key = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let client_key = rcgen::generate_simple_self_signed(["client".to_owned()]).unwrap();
    let (certificate, key) = (client_key.cert.pem(), client_key.signing_key.serialize_pem());
    let identity = ClientIdentity { certificate_pem: certificate.as_bytes(), key_pem: key.as_bytes() };
    let mut roots = RootCertStore::empty();
    roots.add(client_key.cert.der().clone()).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), tls::provider()).build().unwrap();
    let private_key = PrivateKeyDer::Pkcs8(server_key.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![server_key.cert.der().clone()], private_key)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    for identity in [Some(identity), None] {
        let (listener, url) = listen("https").await;
        let server = async {
            let (stream, _) = listener.accept().await.unwrap();
            let Ok(mut stream) = acceptor.accept(stream).await else { return };
            read_until(&mut stream, "\r\n\r\n").await;
            stream.write_all(HELLO.as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
        };
        let tls = TlsConfig::new(Some(server_key.cert.pem().as_bytes()), identity).unwrap();
        let client = Client::new(TIMEOUT, BodyLimit::Reject(100)).with_tls(tls);
        let (result, ()) = tokio::join!(client.send(get(&url)), server);
        assert_eq!(result.is_ok(), identity.is_some(), "{result:?}");
    }
}

#[test]
fn rejects_a_malformed_or_mismatched_client_identity() {
    let own = rcgen::generate_simple_self_signed(["client".to_owned()]).unwrap();
    let (certificate, key) = (own.cert.pem(), own.signing_key.serialize_pem());
    let other_key = rcgen::KeyPair::generate().unwrap().serialize_pem();
    for (certificate, key) in
        [("", key.as_str()), (certificate.as_str(), ""), (certificate.as_str(), other_key.as_str())]
    {
        let identity = ClientIdentity { certificate_pem: certificate.as_bytes(), key_pem: key.as_bytes() };
        let result = TlsConfig::new(Some(own.cert.pem().as_bytes()), Some(identity));
        assert!(matches!(result, Err(Error::InvalidIdentity(_))), "{result:?}");
    }
}
