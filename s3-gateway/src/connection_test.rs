//! Tests that send raw HTTP/1.1 over TCP to a gateway with a fake backend.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ozone_common::config::TimeSpan;
use ozone_common::env::mem_disk::MemDisk;
use ozone_common::env::step_clock_when_idle;
use ozone_common::env::{Env, ManualClock, SeededRng};
use ozone_md5::md5;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::auth::test_signer::{
    ACCESS_KEY, DATE, NOW_MS, SCOPE, SECRET, authorization, lookup, sha256, sign, signature,
};
use crate::config::Config;
use crate::connection::{self, AsyncStream};
use crate::encryption::Keyring;
use crate::gateway::Gateway;
use crate::op::fake_backend::FakeBackend;

pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct Server {
    pub address: SocketAddr,
    pub backend: FakeBackend,
    pub gateway: Arc<Gateway<FakeBackend>>,
    pub shutdown: CancellationToken,
    pub clock: Arc<ManualClock>,
    accept_task: JoinHandle<()>,
}

impl Server {
    /// Starts a gateway and creates a bucket named `bucket`.
    pub async fn start(configure: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config::default();
        configure(&mut config);
        let backend = FakeBackend::default();
        backend.state.lock().now_ms = NOW_MS;
        let clock = Arc::new(ManualClock::at(NOW_MS));
        let env = Env { clock: clock.clone(), rng: Arc::new(SeededRng::new(1)), disk: Arc::new(MemDisk::default()) };
        let keyring = Keyring::for_test(None, env.rng.clone());
        let gateway =
            Gateway::new(backend.clone(), env, config, lookup(), [7; 32], crate::auth::test_keys(6), keyring).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shutdown = CancellationToken::new();
        let accept_task = tokio::spawn(connection::accept(listener, None, gateway.clone(), shutdown.clone()));
        let server = Self { address, backend, gateway, shutdown, clock, accept_task };
        let created = server.connect().await.round_trip(&call("PUT", "/bucket").bytes()).await;
        assert_eq!(created.status, 200, "{created:?}");
        server
    }

    pub async fn connect(&self) -> Client {
        Client::new(TcpStream::connect(self.address).await.unwrap())
    }

    pub fn has_object(&self, key: &str) -> bool {
        self.backend.state.lock().buckets["bucket"].keys.contains_key(key.as_bytes())
    }

    pub async fn stop(self) {
        self.shutdown.cancel();
        timeout(TEST_TIMEOUT, self.accept_task).await.expect("the server should stop").unwrap();
    }
}

/// A request builder. The request is signed when it is serialized.
#[derive(Clone)]
pub(crate) struct Call {
    pub method: &'static str,
    pub uri: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

pub(crate) fn call(method: &'static str, uri: &str) -> Call {
    let headers = [("host", "localhost"), ("x-amz-date", DATE), ("x-amz-content-sha256", "UNSIGNED-PAYLOAD")];
    let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    Call { method, uri: uri.to_owned(), headers, body: Vec::new() }
}

impl Call {
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.retain(|(existing, _)| existing != name);
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    pub fn body(self, body: impl Into<Vec<u8>>) -> Self {
        let body = body.into();
        Self { body: body.clone(), ..self.header("content-length", &body.len().to_string()) }
    }

    pub fn signature(&self) -> (String, String) {
        let mut names: Vec<&str> =
            self.headers.iter().map(|(name, _)| name.as_str()).filter(|name| *name != "expect").collect();
        names.sort_unstable();
        let signed = names.join(";");
        let (path, query) = self.uri.split_once('?').unwrap_or((&self.uri, ""));
        let query = if query.is_empty() || query.contains('=') { query.to_owned() } else { format!("{query}=") };
        let signature = signature(self.method, path, &query, &self.headers, &signed);
        (signed, signature)
    }

    pub fn head_with(&self, authorization: &str) -> Vec<u8> {
        let mut text = format!("{} {} HTTP/1.1\r\n", self.method, self.uri);
        for (name, value) in &self.headers {
            text.push_str(&format!("{name}: {value}\r\n"));
        }
        text.push_str(&format!("authorization: {authorization}\r\n\r\n"));
        text.into_bytes()
    }

    pub fn head(&self) -> Vec<u8> {
        let (signed, signature) = self.signature();
        self.head_with(&authorization(&signed, &signature))
    }

    fn head_with_bad_signature(&self) -> Vec<u8> {
        let (signed, _) = self.signature();
        self.head_with(&authorization(&signed, &"0".repeat(64)))
    }

    pub fn bytes(&self) -> Vec<u8> {
        [self.head(), self.body.clone()].concat()
    }
}

#[derive(Debug)]
pub(crate) struct TestResponse {
    pub status: u16,
    head: String,
    body: Vec<u8>,
}

impl TestResponse {
    pub fn header(&self, name: &str) -> Option<&str> {
        let lines = self.head.lines().skip(1).filter_map(|line| line.split_once(": "));
        lines.into_iter().find(|(header, _)| header.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    #[track_caller]
    pub fn assert_error(&self, status: u16, code: &str) {
        assert_eq!(self.status, status, "{self:?}");
        assert!(self.text().contains(&format!("<Code>{code}</Code>")), "{self:?}");
    }
}

pub(crate) struct Client {
    stream: Box<dyn AsyncStream>,
    buffer: Vec<u8>,
}

impl Client {
    pub fn new(stream: impl AsyncStream + 'static) -> Self {
        Self { stream: Box::new(stream), buffer: Vec::new() }
    }

    /// Returns the bytes that were received but not yet consumed.
    pub fn received(&self) -> &[u8] {
        &self.buffer
    }

    pub async fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    /// Reads more bytes into the buffer. Returns false at the end of the stream.
    async fn read_more(&mut self) -> bool {
        timeout(TEST_TIMEOUT, self.stream.read_buf(&mut self.buffer))
            .await
            .expect("the server should respond in time")
            .unwrap_or(0)
            > 0
    }

    pub async fn read_head(&mut self) -> Option<String> {
        loop {
            if let Some(end) = self.buffer.windows(4).position(|four| four == b"\r\n\r\n") {
                let head = self.buffer.drain(..end + 4).collect();
                return Some(String::from_utf8(head).unwrap());
            }
            if !self.read_more().await {
                return None;
            }
        }
    }

    pub async fn try_read_response(&mut self, head_only: bool) -> Option<TestResponse> {
        let head = self.read_head().await?;
        let mut response = TestResponse { status: head[9..12].parse().unwrap(), head, body: Vec::new() };
        let length = response.header("content-length").map_or(0, |length| length.parse().unwrap());
        if !head_only {
            while self.buffer.len() < length {
                assert!(self.read_more().await, "the body is truncated: {response:?}");
            }
            response.body = self.buffer.drain(..length).collect();
        }
        Some(response)
    }

    pub async fn read_response(&mut self) -> TestResponse {
        self.try_read_response(false).await.expect("the server should send a response")
    }

    pub async fn round_trip(&mut self, bytes: &[u8]) -> TestResponse {
        self.send(bytes).await;
        self.read_response().await
    }

    pub async fn wait_until_closed(&mut self) -> bool {
        while self.read_more().await {}
        true
    }
}

#[tokio::test]
async fn supports_keep_alive_and_pipelining() {
    let server = Server::start(|_| ()).await;
    let mut client = server.connect().await;
    let put = client.round_trip(&call("PUT", "/bucket/a").body("hello").bytes()).await;
    assert_eq!((put.status, put.header("etag")), (200, Some("\"5d41402abc4b2a76b9719d911017c592\"")));
    assert_eq!(put.header("x-amz-request-id").map(str::len), Some(16));
    assert!(put.header("x-amz-id-2").is_some() && put.header("date").is_some());
    let get = client.round_trip(&call("GET", "/bucket/a").bytes()).await;
    assert_eq!((get.status, get.text()), (200, "hello"));
    assert_ne!(get.header("x-amz-request-id"), put.header("x-amz-request-id"));

    // Pipeline the requests: send all of them before reading any response.
    let calls = [
        call("PUT", "/bucket/b").body("second"),
        call("GET", "/bucket/b"),
        call("DELETE", "/bucket/b"),
        call("GET", "/bucket/b"),
        call("GET", "/bucket/a"),
    ];
    client.send(&calls.map(|call| call.bytes()).concat()).await;
    let mut statuses = Vec::new();
    for _ in 0..5 {
        statuses.push(client.read_response().await.status);
    }
    assert_eq!(statuses, [200, 200, 204, 404, 200]);
    server.stop().await;
}

#[tokio::test]
async fn applies_bucket_cors_rules() {
    let server = Server::start(|_| ()).await;
    let mut client = server.connect().await;
    let rule = "<AllowedOrigin>https://*.example</AllowedOrigin><AllowedMethod>GET</AllowedMethod>";
    let rules = format!("<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>");
    let preflight = |uri: &str, headers: &str| format!("OPTIONS {uri} HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n");
    let (origin, method) = ("origin: https://a.example\r\n", "access-control-request-method: GET\r\n");
    let full = preflight("/bucket/k", &[origin, method].concat());
    client.round_trip(full.as_bytes()).await.assert_error(403, "AccessForbidden");
    assert_eq!(client.round_trip(&call("PUT", "/bucket?cors").body(rules).bytes()).await.status, 200);

    let allowed_origin = |response: &TestResponse| response.header("access-control-allow-origin").map(str::to_owned);
    let expected_origin = Some("https://a.example".to_owned());
    let response = client.round_trip(full.as_bytes()).await;
    assert_eq!(
        (response.status, allowed_origin(&response)),
        (200, expected_origin.clone()),
        "new rules should apply at once on this gateway"
    );
    for (headers, status, code) in [
        ("", 400, "BadRequest"),
        (origin, 400, "BadRequest"),
        (method, 400, "BadRequest"),
        ("origin: https://a.example\r\naccess-control-request-method: PUT\r\n", 403, "AccessForbidden"),
        ("origin: https://other\r\naccess-control-request-method: GET\r\n", 403, "AccessForbidden"),
    ] {
        let response = client.round_trip(preflight("/bucket/k", headers).as_bytes()).await;
        response.assert_error(status, code);
        assert_eq!(allowed_origin(&response), None);
    }
    for uri in ["/absent", "/"] {
        let response = client.round_trip(preflight(uri, &[origin, method].concat()).as_bytes()).await;
        response.assert_error(403, "AccessForbidden");
    }

    // Error responses carry CORS headers too, whichever stage rejects the request.
    for (call, status) in [(call("GET", "/bucket?location"), 200), (call("GET", "/bucket/absent"), 404)] {
        let response = client.round_trip(&call.clone().header("origin", "https://a.example").bytes()).await;
        assert_eq!((response.status, allowed_origin(&response)), (status, expected_origin.clone()));
        assert_eq!(allowed_origin(&client.round_trip(&call.bytes()).await), None, "the request has no Origin header");
    }
    let unsigned =
        client.round_trip(format!("GET /bucket HTTP/1.1\r\nhost: localhost\r\n{origin}\r\n").as_bytes()).await;
    unsigned.assert_error(403, "AccessDenied");
    assert_eq!(allowed_origin(&unsigned), expected_origin);
    server.stop().await;
}

#[tokio::test]
async fn applies_the_cors_rules_of_the_tenant_that_a_credential_names() {
    let server = Server::start(|_| ()).await;
    let rule = "<AllowedOrigin>*</AllowedOrigin><AllowedMethod>PUT</AllowedMethod><AllowedMethod>POST</AllowedMethod>";
    let rules = format!("<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>");
    let as_tenant = |request: Vec<u8>| String::from_utf8(request).unwrap().replace(ACCESS_KEY, "acme$bob");
    let send = async |request: String| server.connect().await.round_trip(request.as_bytes()).await;
    for call in [call("PUT", "/bucket"), call("PUT", "/bucket?cors").body(rules), call("PUT", "/plain")] {
        assert_eq!(send(as_tenant(call.bytes())).await.status, 200);
    }
    let head = "HTTP/1.1\r\nhost: localhost\r\norigin: https://a.example\r\n";
    let preflight = |uri: &str| format!("OPTIONS {uri} {head}access-control-request-method: PUT\r\n\r\n");
    let form = |signature: &str| {
        let policy = STANDARD
            .encode(r#"{"expiration": "2099-01-01T00:00:00Z", "conditions": [{"key": "k"}, {"bucket": "bucket"}]}"#);
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, SECRET.as_bytes());
        let valid = STANDARD.encode(ring::hmac::sign(&key, policy.as_bytes()));
        let signature = if signature.is_empty() { &valid } else { signature };
        let fields = [
            ("key", "k"),
            ("AWSAccessKeyId", "acme$bob"),
            ("policy", &policy),
            ("signature", signature),
            ("file", "x"),
        ];
        let parts = fields
            .map(|(name, value)| format!("--X\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n"));
        let body = parts.concat() + "--X--\r\n";
        let content_type = "content-type: multipart/form-data; boundary=X";
        format!("POST /bucket {head}{content_type}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    };
    let (v2, v4) =
        ("AWSAccessKeyId=acme%24bob&Expires=1&Signature=AAAA", "X-Amz-Credential=acme%24bob%2F20130524%2Fs3");
    let put = call("PUT", "/bucket/k").header("origin", "https://a.example").body("");
    for (request, status, is_allowed) in [
        (preflight(&format!("/bucket/k?{v2}")), 200, true),
        (preflight(&format!("/bucket/k?{v4}")), 200, true),
        (preflight("/bucket/k"), 403, false),
        (preflight("/bucket/k?AWSAccessKeyId=acme%24nobody"), 403, false),
        (preflight(&format!("/bucket/k?AWSAccessKeyId={ACCESS_KEY}")), 403, false),
        (format!("PUT /bucket/k?{v2} {head}content-length: 0\r\n\r\n"), 403, true),
        (as_tenant(put.bytes()), 200, true),
        (as_tenant(put.head_with_bad_signature()), 403, true),
        (form(""), 204, true),
        (form("AAAA"), 403, true),
    ] {
        let response = send(request.clone()).await;
        let actual = (response.status, response.header("access-control-allow-origin").is_some());
        assert_eq!(actual, (status, is_allowed), "{request}: {response:?}");
    }
    for bucket in ["plain", "absent"] {
        let response = send(preflight(&format!("/{bucket}?{v2}"))).await;
        assert!(response.text().contains("does not exist, or none of its CORS rules"), "{response:?}");
    }
    server.stop().await;
}

#[tokio::test]
async fn serves_bucket_as_website() {
    let server = Server::start(|_| ()).await;
    let mut client = server.connect().await;
    let get = |path: &str| format!("GET {path} HTTP/1.1\r\nhost: bucket.s3-website.localhost\r\n\r\n");
    let unconfigured = client.round_trip(get("/").as_bytes()).await;
    assert_eq!((unconfigured.status, unconfigured.header("content-type")), (404, Some("text/html; charset=utf-8")));
    assert!(unconfigured.text().contains("NoSuchWebsiteConfiguration"), "{unconfigured:?}");
    let rule = "<RoutingRule><Condition><KeyPrefixEquals>old/</KeyPrefixEquals></Condition><Redirect><ReplaceKeyPrefixWith>new/\
                </ReplaceKeyPrefixWith></Redirect></RoutingRule>";
    let site = format!(
        "<WebsiteConfiguration><IndexDocument><Suffix>index.html</Suffix></IndexDocument><RoutingRules>{rule}</RoutingRules>\
         </WebsiteConfiguration>"
    );
    assert_eq!(client.round_trip(&call("PUT", "/bucket?website").body(site).bytes()).await.status, 200);
    let redirect = client.round_trip(get("/old/a").as_bytes()).await;
    assert_eq!((redirect.status, redirect.header("location")), (301, Some("/new/a")));
    // The bucket does not allow public reads.
    let page = client.round_trip(get("/").as_bytes()).await;
    assert_eq!((page.status, page.header("content-type")), (403, Some("text/html; charset=utf-8")));
    server.stop().await;
}

#[tokio::test]
async fn errors_contain_code_resource_and_request_id() {
    let server = Server::start(|_| ()).await;
    let mut client = server.connect().await;
    let absent = client.round_trip(&call("GET", "/bucket/no%20key").bytes()).await;
    absent.assert_error(404, "NoSuchKey");
    assert_eq!(absent.header("content-type"), Some("application/xml"));
    assert!(absent.text().starts_with("<?xml"));
    assert!(absent.text().contains("<Resource>/bucket/no%20key</Resource>"), "{absent:?}");
    let id = absent.header("x-amz-request-id").unwrap();
    assert!(absent.text().contains(&format!("<RequestId>{id}</RequestId>")));

    client.send(&call("HEAD", "/bucket/none").bytes()).await;
    let head = client.try_read_response(true).await.unwrap();
    assert_eq!((head.status, client.buffer.len()), (404, 0), "a response to HEAD must have no body");

    client.round_trip(&call("GET", "/?torrent").bytes()).await.assert_error(501, "NotImplemented");
    client.round_trip(&call("DELETE", "/bucket?inventory").bytes()).await.assert_error(501, "NotImplemented");
    client.round_trip(&call("GET", "/Bad_Bucket").bytes()).await.assert_error(400, "InvalidBucketName");
    client.round_trip(b"GET /bucket HTTP/1.1\r\nhost: localhost\r\n\r\n").await.assert_error(403, "AccessDenied");
    client.round_trip(b"OPTIONS /bucket HTTP/1.1\r\nhost: localhost\r\n\r\n").await.assert_error(400, "BadRequest");
    client.round_trip(&call("PUT", "/bucket/k").bytes()).await.assert_error(411, "MissingContentLength");
    let long = call("GET", "/bucket").header("x-long", &"x".repeat(33_000));
    client.round_trip(&long.bytes()).await.assert_error(400, "RequestHeaderSectionTooLarge");

    for malformed in [
        "\r\n\r\n\0",
        "GET\r\n\r\n",
        "GET / HTTP/1.1\r\ncontent-length: -1\r\n\r\n",
        "GET / HTTP/1.1\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\n",
    ] {
        let mut client = server.connect().await;
        let response = client.round_trip(malformed.as_bytes()).await;
        assert_eq!(response.status, 400, "{malformed:?}");
        assert!(client.wait_until_closed().await);
    }
    server.stop().await;
}

#[tokio::test]
async fn limits_header_count_and_size() {
    let server = Server::start(|_| ()).await;
    let with_header_count =
        |count: usize| format!("GET /bucket HTTP/1.1\r\nhost: localhost\r\n{}\r\n", "x: y\r\n".repeat(count - 1));
    // Send exactly the limit. Bytes that the server leaves unread would reset the connection before the client sees the
    // response.
    let unterminated = |start: &str| format!("{start}{}", "x".repeat((256 << 10) - start.len()));
    for head in [with_header_count(101), unterminated("GET /bucket HTTP/1.1\r\nx: "), unterminated("GET /")] {
        let mut client = server.connect().await;
        assert_eq!(client.round_trip(head.as_bytes()).await.status, 431, "{head:.40}");
        assert!(client.wait_until_closed().await);
    }
    server.connect().await.round_trip(with_header_count(100).as_bytes()).await.assert_error(403, "AccessDenied");
    server.stop().await;
}

#[tokio::test]
async fn supports_virtual_hosted_style() {
    let server = Server::start(|_| ()).await;
    let mut client = server.connect().await;
    let put = call("PUT", "/a//b").header("host", "bucket.localhost:9878").body("x");
    assert_eq!(client.round_trip(&put.bytes()).await.status, 200);
    assert!(server.has_object("a//b"));
    let list = client.round_trip(&call("GET", "/?list-type=2").header("host", "bucket.localhost").bytes()).await;
    assert!(list.text().contains("<Key>a//b</Key>"), "{list:?}");
    server.stop().await;
}

#[tokio::test]
async fn rejects_authority_that_differs_from_signed_host() {
    let server = Server::start(|_| ()).await;
    let mut client = server.connect().await;
    // The signature covers the path and `Host`, but not the authority of an absolute-form target (RFC 9112 §3.2.2).
    let absolute = |authority: &str, call: Call| {
        let text = String::from_utf8(call.bytes()).unwrap();
        text.replacen(" /", &format!(" http://{authority}/"), 1).into_bytes()
    };
    let put = || call("PUT", "/upload/x").body("x");
    for authority in ["bucket.localhost", "localhost:9878", "user@localhost", "localhost.bucket"] {
        client.round_trip(&absolute(authority, put())).await.assert_error(400, "InvalidRequest");
    }
    assert!(!server.has_object("upload/x"));
    let duplicate_host = String::from_utf8(call("GET", "/bucket").bytes()).unwrap();
    let duplicate_host =
        duplicate_host.replacen("host: localhost\r\n", "host: localhost\r\nhost: bucket.localhost\r\n", 1);
    client.round_trip(duplicate_host.as_bytes()).await.assert_error(400, "InvalidRequest");
    for (host, uri) in [("localhost", "/bucket/k"), ("Bucket.LocalHost:9878", "/k")] {
        let put = call("PUT", uri).header("host", host).body("x");
        assert_eq!(client.round_trip(&absolute(&host.to_ascii_lowercase(), put)).await.status, 200, "{host}");
    }
    assert!(server.has_object("k"));
    server.stop().await;
}

#[tokio::test]
async fn rejects_request_before_sending_100_continue() {
    let server = Server::start(|_| ()).await;
    let mut client = server.connect().await;
    let put = call("PUT", "/bucket/k").body("hello").header("expect", "100-continue");
    // The next bytes could be the body or another request. The server must not mistake one for the other.
    let rejected = client.round_trip(&[put.head_with_bad_signature(), call("HEAD", "/bucket").bytes()].concat()).await;
    rejected.assert_error(403, "SignatureDoesNotMatch");
    assert_eq!(rejected.header("connection"), Some("close"));
    assert!(client.wait_until_closed().await && client.buffer.is_empty());
    let mut client = server.connect().await;
    client.send(&put.head()).await;
    assert!(client.read_head().await.unwrap().starts_with("HTTP/1.1 100"));
    assert_eq!(client.round_trip(b"hello").await.status, 200);
    assert!(server.has_object("k"));
    server.stop().await;
}

#[tokio::test]
async fn drains_body_of_rejected_request() {
    let server = Server::start(|_| ()).await;
    let mut client = server.connect().await;
    let body = vec![b'x'; 20 << 20];
    let put = call("PUT", "/bucket/k").body(body.clone());
    client.send(&put.head_with_bad_signature()).await;
    client.send(&body).await;
    client.read_response().await.assert_error(403, "SignatureDoesNotMatch");
    // The server drained the body, so the connection is still usable.
    assert_eq!(client.round_trip(&call("HEAD", "/bucket").bytes()).await.status, 200);
    server.stop().await;
}

#[tokio::test]
async fn stores_nothing_if_body_verification_fails() {
    let server = Server::start(|_| ()).await;
    let streaming = |uri: &str, kind: &str, trailer: &str| {
        call("PUT", uri)
            .header("x-amz-content-sha256", kind)
            .header("x-amz-decoded-content-length", "11")
            .header("content-encoding", "aws-chunked")
            .header("x-amz-trailer", trailer)
    };
    let unsigned = |value: &str| {
        let body = format!("b\r\nhello world\r\n0\r\nx-amz-checksum-crc32:{value}\r\n\r\n");
        streaming("/bucket/t", "STREAMING-UNSIGNED-PAYLOAD-TRAILER", "x-amz-checksum-crc32").body(body)
    };
    let signed = |tamper: bool| {
        let call = streaming("/bucket/t", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER", "x-amz-checksum-crc32");
        let length = "b;chunk-signature=\r\nhello world\r\n0;chunk-signature=\r\nx-amz-checksum-crc32:DUoRhQ==\r\nx-amz-trailer-signature:\r\n\r\n".len() + 3 * 64;
        let call = call.header("content-length", &length.to_string());
        let head = format!("{DATE}\n{SCOPE}\n");
        let mut previous = call.signature().1;
        let mut body = Vec::new();
        for chunk in ["hello world", ""] {
            previous = sign(&format!(
                "AWS4-HMAC-SHA256-PAYLOAD\n{head}{previous}\n{}\n{}",
                sha256(b""),
                sha256(chunk.as_bytes())
            ));
            let chunk = if tamper { chunk.replace('w', "W") } else { chunk.to_owned() };
            let end = if chunk.is_empty() { "" } else { "\r\n" };
            body.extend_from_slice(format!("{:x};chunk-signature={previous}\r\n{chunk}{end}", chunk.len()).as_bytes());
        }
        let trailer = "x-amz-checksum-crc32:DUoRhQ==";
        previous =
            sign(&format!("AWS4-HMAC-SHA256-TRAILER\n{head}{previous}\n{}", sha256(format!("{trailer}\n").as_bytes())));
        body.extend_from_slice(format!("{trailer}\r\nx-amz-trailer-signature:{previous}\r\n\r\n").as_bytes());
        assert_eq!(body.len(), length);
        Call { body, ..call }
    };
    let plain = call("PUT", "/bucket/t").body("hello world");
    for (call, code) in [
        (unsigned("DUoRhA=="), "BadDigest"),
        (signed(true), "SignatureDoesNotMatch"),
        (plain.clone().header("x-amz-content-sha256", &sha256(b"other")), "XAmzContentSHA256Mismatch"),
        (plain.clone().header("content-md5", "XrY7u+Ae7tCTyyK7j1rNwQ=="), "BadDigest"),
        (plain.clone().header("x-amz-checksum-sha1", "Kq5sNclPz7QV2+lfQIuc6R7oRuA="), "BadDigest"),
    ] {
        let mut client = server.connect().await;
        let response = client.round_trip(&call.bytes()).await;
        response.assert_error(if code == "SignatureDoesNotMatch" { 403 } else { 400 }, code);
        assert!(!server.has_object("t"), "{code}");
    }
    // The connection closes in the middle of the body.
    let mut client = server.connect().await;
    client.send(&[plain.head(), b"hello".to_vec()].concat()).await;
    drop(client);
    for call in [unsigned("DUoRhQ=="), signed(false), plain.header("x-amz-content-sha256", &sha256(b"hello world"))] {
        let mut client = server.connect().await;
        assert!(!server.has_object("t"));
        let put = client.round_trip(&call.bytes()).await;
        assert_eq!(put.status, 200, "{put:?}");
        let get = client.round_trip(&crate::connection_test::call("GET", "/bucket/t").bytes()).await;
        assert_eq!((get.text(), get.header("content-encoding")), ("hello world", None));
        assert_eq!(client.round_trip(&crate::connection_test::call("DELETE", "/bucket/t").bytes()).await.status, 204);
    }
    server.stop().await;
}

#[tokio::test]
async fn supports_chunked_transfer_encoding() {
    let server = Server::start(|_| ()).await;
    let put = call("PUT", "/bucket/k").header("transfer-encoding", "chunked");
    let mut client = server.connect().await;
    client.send(&[put.head(), b"5\r\nhello\r\n".to_vec()].concat()).await;
    drop(client);
    let mut client = server.connect().await;
    client.send(&[put.head(), b"5\r\nhello\r\n5x\r\n".to_vec()].concat()).await;
    client.read_response().await.assert_error(400, "IncompleteBody");
    assert!(!server.has_object("k"));
    let mut client = server.connect().await;
    let bytes = [put.head(), b"5\r\nhello\r\n6\r\n world\r\n0\r\n\r\n".to_vec()].concat();
    assert_eq!(client.round_trip(&bytes).await.status, 200);
    assert_eq!(client.round_trip(&call("GET", "/bucket/k").bytes()).await.text(), "hello world");
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn times_out_stalled_clients() {
    step_clock_when_idle();
    let server = Server::start(|config| {
        config.head_timeout = TimeSpan::millis(300);
        config.body_timeout = TimeSpan::millis(300);
    })
    .await;
    let started = Instant::now();
    let mut client = server.connect().await;
    client.send(b"GET / HTTP/1.1\r\nhost:").await;
    assert!(client.wait_until_closed().await, "the client stalled within the request headers");
    let mut client = server.connect().await;
    assert_eq!(client.round_trip(&call("HEAD", "/bucket").bytes()).await.status, 200);
    assert!(client.wait_until_closed().await, "the client was idle between requests");
    let mut client = server.connect().await;
    let put = call("PUT", "/bucket/k").body("hello");
    client.send(&[put.head(), b"hel".to_vec()].concat()).await;
    client.read_response().await.assert_error(400, "RequestTimeout");
    assert!(!server.has_object("k"));

    // The client trickles a document: it never pauses for long, but never finishes.
    let mut client = server.connect().await;
    let put = call("PUT", "/bucket?tagging").body("x".repeat(10_000));
    client.send(&put.head()).await;
    while client.stream.write_all(b"x").await.is_ok() {
        assert!(started.elapsed() < TEST_TIMEOUT, "a trickling client must not hold its request permit forever");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    // The client does not read a download that is larger than the socket buffers of both sides.
    let big = vec![b'x'; 16 << 20];
    let mut client = server.connect().await;
    assert_eq!(client.round_trip(&call("PUT", "/bucket/big").body(big.clone()).bytes()).await.status, 200);
    client.send(&call("GET", "/bucket/big").bytes()).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let mut received = 0;
    while client.read_more().await {
        received += std::mem::take(&mut client.buffer).len();
    }
    assert!(received < big.len(), "the connection should close before the download is complete");
    assert!(started.elapsed() < TEST_TIMEOUT);
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn accepts_slow_object_upload() {
    step_clock_when_idle();
    let server = Server::start(|config| config.body_timeout = TimeSpan::secs(2)).await;
    let mut client = server.connect().await;
    client.send(&call("PUT", "/bucket/k").body("x".repeat(10)).head()).await;
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_millis(300)).await;
        client.send(b"x").await;
    }
    assert_eq!(client.read_response().await.status, 200);
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn request_timeout_excludes_body_transfer() {
    step_clock_when_idle();
    let server = Server::start(|config| config.request_timeout = TimeSpan::millis(200)).await;
    let mut client = server.connect().await;
    let initiated = client.round_trip(&call("POST", "/bucket/parts?uploads").body("").bytes()).await;
    let upload = initiated.text().split(['<', '>']).skip_while(|part| *part != "UploadId").nth(1).unwrap().to_owned();
    let part = call("PUT", &format!("/bucket/parts?partNumber=1&uploadId={upload}")).body("hello");
    let etag = client.round_trip(&part.bytes()).await.header("etag").unwrap().to_owned();
    let list = format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>");
    let list = format!("<CompleteMultipartUpload>{list}</CompleteMultipartUpload>");
    let keys = "<Delete><Object><Key>k</Key></Object></Delete>";
    let md5 = STANDARD.encode(md5(keys.as_bytes()));
    for call in [
        call("PUT", "/bucket/k").body("hello"),
        call("POST", &format!("/bucket/parts?uploadId={upload}")).body(list),
        call("POST", "/bucket?delete").body(keys).header("content-md5", &md5),
        call("PUT", "/new-bucket").body("<CreateBucketConfiguration></CreateBucketConfiguration>"),
    ] {
        let (first, rest) = call.body.split_at(3);
        client.send(&[&call.head(), first].concat()).await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        client.send(rest).await;
        let response = client.read_response().await;
        assert_eq!(response.status, 200, "{} {}: {response:?}", call.method, call.uri);
    }
    assert!(server.has_object("parts") && !server.has_object("k"));
    server.stop().await;
}

#[tokio::test]
async fn a_connection_beyond_the_limit_waits_for_a_request_and_replaces_an_idle_connection() {
    let server = Server::start(|config| config.connections_max = 1).await;
    let mut silent = server.connect().await;
    let mut first = server.connect().await;
    first.send(&call("PUT", "/bucket/k").body("hello").header("expect", "100-continue").head()).await;
    assert!(first.read_head().await.unwrap().starts_with("HTTP/1.1 100"));
    assert!(silent.wait_until_closed().await);
    let mut second = server.connect().await;
    second.send(&call("HEAD", "/bucket").bytes()).await;
    assert!(
        timeout(Duration::from_millis(200), second.read_more()).await.is_err(),
        "the second connection should wait"
    );
    assert_eq!(first.round_trip(b"hello").await.status, 200);
    assert_eq!(second.try_read_response(true).await.unwrap().status, 200);
    assert!(first.wait_until_closed().await);
    drop(second);
    server.stop().await;
}

#[tokio::test]
async fn a_full_port_spares_the_anonymous_transfers_that_a_policy_allows() {
    let server = Server::start(|config| (config.connections_max, config.block_public_access) = (1, false)).await;
    let policy = r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "*"}}"#;
    // The object is larger than the socket buffers of both sides.
    let big = call("PUT", "/bucket/big").body(vec![b'x'; 16 << 20]);
    for (setup, status) in [(big, 200), (call("PUT", "/bucket?policy").body(policy), 204)] {
        assert_eq!(server.connect().await.round_trip(&setup.bytes()).await.status, status);
    }
    for (request, status_line) in [
        ("GET /bucket/big HTTP/1.1", "HTTP/1.1 200"),
        ("PUT /bucket/k HTTP/1.1\r\nexpect: 100-continue\r\ncontent-length: 5", "HTTP/1.1 100"),
    ] {
        let mut first = server.connect().await;
        first.send(format!("{request}\r\nhost: localhost\r\n\r\n").as_bytes()).await;
        assert!(first.read_head().await.unwrap().starts_with(status_line), "{request}");
        let mut second = server.connect().await;
        second.send(&call("HEAD", "/bucket").bytes()).await;
        assert!(timeout(Duration::from_millis(200), second.read_more()).await.is_err(), "{request}");
        drop(first);
        assert_eq!(second.try_read_response(true).await.unwrap().status, 200);
    }
    server.stop().await;
}

#[tokio::test]
async fn shutdown_lets_in_flight_requests_finish() {
    let server = Server::start(|_| ()).await;
    let mut idle = server.connect().await;
    assert_eq!(idle.round_trip(&call("HEAD", "/bucket").bytes()).await.status, 200);
    let mut busy = server.connect().await;
    let put = call("PUT", "/bucket/k").body("hello").header("expect", "100-continue");
    busy.send(&put.head()).await;
    assert!(busy.read_head().await.unwrap().starts_with("HTTP/1.1 100"));
    server.shutdown.cancel();
    assert!(idle.wait_until_closed().await);
    assert_eq!(busy.round_trip(b"hello").await.status, 200);
    assert!(server.has_object("k"));
    assert!(busy.wait_until_closed().await);
    assert!(TcpStream::connect(server.address).await.is_err(), "new connections should be refused");
    server.stop().await;
}

#[tokio::test]
async fn shutdown_closes_connections_after_drain_timeout() {
    let server = Server::start(|config| config.drain_timeout = TimeSpan::millis(100)).await;
    let mut client = server.connect().await;
    let put = call("PUT", "/bucket/k").body("hello").header("expect", "100-continue");
    client.send(&put.head()).await;
    assert!(client.read_head().await.unwrap().starts_with("HTTP/1.1 100"));
    server.stop().await;
    assert!(client.wait_until_closed().await);
}
