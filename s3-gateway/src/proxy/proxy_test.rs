//! Tests that act as a proxy in front of a gateway with a fake backend.

use std::path::Path;
use std::sync::Arc;

use ozone_common::config::TimeSpan;
use ozone_common::env::Disk;
use ozone_common::env::mem_disk::MemDisk;
use ozone_common::env::step_clock_when_idle;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::protocol::PROXY_HEADER_MAX;
use super::ranges;
use crate::config::Config;
use crate::connection;
use crate::connection_test::{Call, Client, Server, call};
use crate::tls::load_certificate;
use crate::tls::tests::{FILES, generate_pair};
use crate::transport_test::{connect_http2, send, start_tls};

/// The address of the trusted proxy. Other connections come from 127.0.0.1.
const PROXY: &str = "127.0.0.2";
/// The field of a version 2 header which says that the client used TLS.
pub(super) const TLS_FIELD: &[u8] = b"\x20\x00\x05\x01\x00\x00\x00\x00";
const SIGNATURE_V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// Returns a version 2 header for a TCP connection from `client`.
pub(super) fn header_v2(client: [u8; 4], fields: &[u8]) -> Vec<u8> {
    let length = u16::try_from(12 + fields.len()).unwrap().to_be_bytes();
    [SIGNATURE_V2, b"\x21\x11", &length, &client, &[10, 0, 0, 1, 0x12, 0x67, 0x01, 0xbb], fields].concat()
}

/// Starts a gateway whose object `office` is readable only from two address ranges, and `secure` only over TLS.
async fn start(configure: impl FnOnce(&mut Config)) -> Server {
    let server = Server::start(|config| {
        config.trusted_proxies = ranges(&[PROXY, "10.0.0.0/8"]);
        configure(config);
    })
    .await;
    let deny = |key: &str, condition: &str| {
        let target = format!(r#""Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/{key}""#);
        format!(r#"{{"Effect": "Deny", "Principal": "*", {target}, "Condition": {condition}}}"#)
    };
    let office = deny("office", r#"{"NotIpAddress": {"aws:SourceIp": ["192.0.2.0/24", "2001:db8::/32"]}}"#);
    let secure = deny("secure", r#"{"Bool": {"aws:SecureTransport": "false"}}"#);
    let mut client = server.connect().await;
    for setup in [
        call("PUT", "/bucket/office").body("x"),
        call("PUT", "/bucket/secure").body("x"),
        call("PUT", "/bucket?policy").body(format!(r#"{{"Statement": [{office}, {secure}]}}"#)),
    ] {
        let response = client.round_trip(&setup.bytes()).await;
        assert!(response.status < 300, "{}", response.text());
    }
    server
}

async fn connect_as_proxy(address: std::net::SocketAddr, header: &[u8]) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((PROXY.parse::<std::net::IpAddr>().unwrap(), 0).into()).unwrap();
    let mut stream = socket.connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    stream.write_all(header).await.unwrap();
    stream
}

/// Returns a signed request as a proxy relays it: with the gateway's address as `Host`, and with added header lines.
fn relayed(call: &Call, lines: &str) -> Vec<u8> {
    let (_, host) = call.headers.iter().find(|(name, _)| name == "host").unwrap();
    let text = String::from_utf8(call.bytes()).unwrap();
    text.replacen(&format!("host: {host}\r\n"), &format!("host: upstream:9878\r\n{lines}"), 1).into_bytes()
}

/// Returns whether the client can read `office` and `secure` with these header lines.
async fn permissions(client: &mut Client, lines: &str) -> [bool; 2] {
    let mut allowed = [false; 2];
    for (index, uri) in ["/bucket/office", "/bucket/secure"].into_iter().enumerate() {
        let response = client.round_trip(&relayed(&call("GET", uri).header("host", "upstream:9878"), lines)).await;
        allowed[index] = response.status == 200;
        if !allowed[index] {
            response.assert_error(403, "AccessDenied");
        }
    }
    allowed
}

const OFFICE_OVER_TLS: &str = "x-forwarded-for: 192.0.2.1\r\nx-forwarded-proto: https\r\n";

#[tokio::test]
async fn policies_see_the_client_only_through_a_trusted_proxy() {
    let server = start(|_| ()).await;
    assert_eq!(permissions(&mut server.connect().await, OFFICE_OVER_TLS).await, [false, false]);
    // A proxy sends the requests of different clients over one connection.
    let mut proxy = Client::new(connect_as_proxy(server.address, b"").await);
    for (lines, expected) in [
        (OFFICE_OVER_TLS, [true, true]),
        ("", [false, false]),
        ("x-forwarded-for: 2001:db8::1, 10.0.0.9\r\n", [true, false]),
        ("x-forwarded-for: 192.0.2.1, 198.51.100.1\r\nx-forwarded-proto: https\r\n", [false, true]),
        ("forwarded: for=192.0.2.1;proto=https\r\nx-real-ip: 192.0.2.1\r\n", [false, false]),
    ] {
        assert_eq!(permissions(&mut proxy, lines).await, expected, "{lines}");
    }
    let malformed = relayed(&call("GET", "/bucket/office"), "x-forwarded-for: unknown\r\n");
    proxy.round_trip(&malformed).await.assert_error(400, "InvalidRequest");
    server.stop().await;
}

#[tokio::test]
async fn signatures_and_addressing_use_the_forwarded_host() {
    let server = start(|_| ()).await;
    let mut proxy = Client::new(connect_as_proxy(server.address, b"").await);
    let lines = "x-forwarded-host: bucket.localhost\r\nx-forwarded-port: 8443\r\nx-forwarded-proto: https\r\n";
    let get = |host: &str| relayed(&call("GET", "/secure").header("host", host), lines);
    for host in ["bucket.localhost:8443", "bucket.localhost", "bucket.localhost:443"] {
        assert_eq!(proxy.round_trip(&get(host)).await.text(), "x", "{host}");
        server.connect().await.round_trip(&get(host)).await.assert_error(403, "SignatureDoesNotMatch");
    }
    for host in ["other.localhost:8443", "bucket.localhost:1", "upstream:9878"] {
        proxy.round_trip(&get(host)).await.assert_error(403, "SignatureDoesNotMatch");
    }

    // A buffering proxy replaces the signed Transfer-Encoding header with Content-Length.
    let chunked = call("PUT", "/k").header("host", "bucket.localhost:8443").header("transfer-encoding", "chunked");
    let buffered = String::from_utf8(relayed(&chunked, lines)).unwrap();
    let buffered = buffered.replace("transfer-encoding: chunked", "content-length: 1") + "x";
    assert_eq!(proxy.round_trip(buffered.as_bytes()).await.status, 200);
    server.stop().await;
}

#[tokio::test]
async fn locations_and_the_access_log_describe_the_client() {
    let server = start(|_| ()).await;
    let mut proxy = Client::new(connect_as_proxy(server.address, b"").await);
    let lines = format!("{OFFICE_OVER_TLS}x-forwarded-host: s3\r\nx-forwarded-port: 8443\r\n");
    let mut relay = async |call: Call| proxy.round_trip(&relayed(&call.header("host", "s3"), &lines)).await;
    let logging = "<BucketLoggingStatus><LoggingEnabled><TargetBucket>bucket</TargetBucket><TargetPrefix>log/\
                   </TargetPrefix></LoggingEnabled></BucketLoggingStatus>";
    assert_eq!(relay(call("PUT", "/bucket?logging").body(logging)).await.status, 200);
    let created = relay(call("POST", "/bucket/k?uploads")).await;
    let upload = created.text().split(['<', '>']).skip_while(|text| *text != "UploadId").nth(1).unwrap();
    let part = relay(call("PUT", &format!("/bucket/k?partNumber=1&uploadId={upload}")).body("x")).await;
    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", part.header("etag").unwrap());
    let document = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
    let completed = relay(call("POST", &format!("/bucket/k?uploadId={upload}")).body(document)).await;
    assert!(completed.text().contains("<Location>https://s3/bucket/k</Location>"), "{}", completed.text());
    let log = server.gateway.logs.access_log.take(true).pop().unwrap().text;
    assert!(log.lines().all(|line| line.contains("] 192.0.2.1 alice ") && line.contains(" s3:8443 ")), "{log}");

    let rule = "<RoutingRule><Redirect><HostName>new</HostName></Redirect></RoutingRule>";
    let index = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>";
    let site = format!("<WebsiteConfiguration>{index}<RoutingRules>{rule}</RoutingRules></WebsiteConfiguration>");
    assert_eq!(relay(call("PUT", "/bucket?website").body(site)).await.status, 200);
    let lines = format!("{OFFICE_OVER_TLS}x-forwarded-host: bucket.s3-website.localhost\r\n");
    let redirect = proxy.round_trip(format!("GET /a HTTP/1.0\r\nhost: upstream\r\n{lines}\r\n").as_bytes()).await;
    assert_eq!(redirect.header("location"), Some("https://new/a"));
    server.stop().await;
}

#[tokio::test]
async fn customer_keys_need_tls_between_the_client_and_the_proxy() {
    let server = start(|_| ()).await;
    let mut proxy = Client::new(connect_as_proxy(server.address, b"").await);
    let put = call("PUT", "/bucket/k")
        .header("host", "upstream:9878")
        .header("x-amz-server-side-encryption-customer-algorithm", "AES256")
        .header("x-amz-server-side-encryption-customer-key", &format!("{}=", "A".repeat(43)))
        .header("x-amz-server-side-encryption-customer-key-md5", "cLyPS3KoaSFGi/joRB3OUQ==")
        .body("x");
    proxy.round_trip(&relayed(&put, "x-forwarded-for: 192.0.2.1\r\n")).await.assert_error(400, "InvalidRequest");
    assert_eq!(proxy.round_trip(&relayed(&put, OFFICE_OVER_TLS)).await.status, 200);
    server.stop().await;
}

#[tokio::test]
async fn the_proxy_header_names_the_client() {
    let server = start(|config| config.proxy_protocol = true).await;
    let padding = PROXY_HEADER_MAX - header_v2([0; 4], &[]).len() - 3;
    let largest_field = [&[4][..], &(padding as u16).to_be_bytes(), &vec![0; padding]].concat();
    for (header, lines, expected) in [
        (b"PROXY TCP4 192.0.2.1 10.0.0.1 4711 80\r\n".to_vec(), "", [true, false]),
        (b"PROXY TCP6 2001:db8::1 ::1 4711 80\r\n".to_vec(), "", [true, false]),
        (b"PROXY TCP6 ::ffff:192.0.2.1 ::1 4711 80\r\n".to_vec(), "", [true, false]),
        (header_v2([192, 0, 2, 1], &largest_field), "", [true, false]),
        (header_v2([198, 51, 100, 1], TLS_FIELD), "", [false, true]),
        // Forwarding headers count only if the peer in the PROXY header is trusted too.
        (header_v2([198, 51, 100, 1], &[]), OFFICE_OVER_TLS, [false, false]),
        (header_v2([10, 0, 0, 9], &[]), OFFICE_OVER_TLS, [true, true]),
        // Health checks name no client.
        (b"PROXY UNKNOWN\r\n".to_vec(), "", [false, false]),
        ([SIGNATURE_V2, b"\x20\x00\x00\x00"].concat(), "", [false, false]),
    ] {
        for split in [1, 13, header.len() - 1, header.len()] {
            let mut client = Client::new(connect_as_proxy(server.address, &header[..split]).await);
            // A request on another connection gives the gateway time to read the first part alone.
            assert_eq!(server.connect().await.round_trip(&call("GET", "/").bytes()).await.status, 200);
            client.send(&header[split..]).await;
            assert_eq!(permissions(&mut client, lines).await, expected, "{} at {split}", header.escape_ascii());
        }
    }
    server.stop().await;
}

#[tokio::test]
async fn the_proxy_header_precedes_tls_and_http2() {
    let server = start(|config| config.proxy_protocol = true).await;
    let header = header_v2([192, 0, 2, 1], &[]);
    let sender = connect_http2(connect_as_proxy(server.address, &header).await).await;
    assert_eq!(send(&sender, call("GET", "/bucket/office")).await.0, 200);

    let (disk, pair) = (Arc::new(MemDisk::default()), generate_pair());
    disk.create_dir_all(Path::new("/tls")).unwrap();
    for (file, text) in FILES.iter().zip(&pair) {
        disk.write_atomic(Path::new(file), text.as_bytes()).unwrap();
    }
    let certificate = Arc::new(load_certificate(disk, Path::new(FILES[0]), Path::new(FILES[1])).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accept = connection::accept(listener, Some(certificate), server.gateway.clone(), server.shutdown.clone());
    let accept_task = tokio::spawn(accept);
    let mut client = Client::new(start_tls(connect_as_proxy(address, &header).await, &pair[0], &[]).await.unwrap());
    assert_eq!(permissions(&mut client, "").await, [true, true]);
    server.stop().await;
    accept_task.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn connections_without_a_valid_proxy_header_are_closed() {
    step_clock_when_idle();
    let server = start(|config| {
        config.proxy_protocol = true;
        config.head_timeout = TimeSpan::secs(1);
    })
    .await;
    let request = call("GET", "/bucket/office").bytes();
    let too_long = header_v2([192, 0, 2, 1], &[0; PROXY_HEADER_MAX - 27]);
    for header in [&b""[..], b"PROXY TCP4 192.0.2.1\r\n", b"PROXY TCP4 ::1 ::1 1 1\r\n", SIGNATURE_V2, &too_long] {
        let mut client = Client::new(connect_as_proxy(server.address, &[header, &request].concat()).await);
        assert!(client.read_head().await.is_none(), "{}", header.escape_ascii());
    }
    let mut stalled = Client::new(connect_as_proxy(server.address, b"PROXY TCP4 ").await);
    assert!(stalled.read_head().await.is_none());
    // From any other peer, the header is a malformed HTTP request.
    let untrusted = [&b"PROXY TCP4 192.0.2.1 10.0.0.1 4711 80\r\n"[..], &request].concat();
    assert_eq!(server.connect().await.round_trip(&untrusted).await.status, 400);
    server.stop().await;
}
