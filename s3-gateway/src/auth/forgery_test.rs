//! Sends forged requests for every route and every signature type over a real connection. The forger knows the owner's
//! access key but not the secret. Forged POST forms are tested with their operation, `PostObject`.

use super::test_signer::{ACCESS_KEY, DATE, NOW_MS, SCOPE, SECRET, authorization, sha256};
use crate::connection_test::{Call, Server, TestResponse, call};
use crate::route::every_request;

const MISMATCH: &[&str] = &["SignatureDoesNotMatch"];
const DENIED: &[&str] = &["AccessDenied"];
const AMBIGUOUS: &[&str] = &["InvalidArgument"];
const BAD_TOKEN: &[&str] = &["InvalidToken"];
const UNSUPPORTED: &[&str] = &["InvalidRequest"];
/// Signature Version 2 rejects unsigned parameters before it checks the signature.
const MISMATCH_OR_DENIED: &[&str] = &["SignatureDoesNotMatch", "AccessDenied"];

/// Returns forged variants of a request, each with the expected status and the acceptable error codes.
fn forgeries(plain: &Call) -> [(Call, u16, &'static [&'static str]); 11] {
    let (signed, signature) = plain.signature();
    let guess = "0".repeat(64);
    let (valid, invalid) = (authorization(&signed, &signature), authorization(&signed, &guess));
    let query_v4 = format!(
        "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={ACCESS_KEY}/{SCOPE}&X-Amz-Date={DATE}&X-Amz-Expires=60\
         &X-Amz-SignedHeaders={}&X-Amz-Signature={guess}",
        signed.replace(';', "%3B")
    );
    let query_v2 =
        format!("AWSAccessKeyId={ACCESS_KEY}&Expires={}&Signature={}%3D", NOW_MS / 1000 + 60, "A".repeat(27));
    let separator = if plain.uri.contains('?') { '&' } else { '?' };
    let with_query = |query: &str| Call { uri: format!("{}{separator}{query}", plain.uri), ..plain.clone() };
    [
        (plain.clone().header("authorization", &invalid), 403, MISMATCH),
        (with_query(&query_v4), 403, MISMATCH),
        // Signature Version 2 does not support signed chunks.
        (with_query(&query_v2).header("x-amz-content-sha256", "UNSIGNED-PAYLOAD"), 403, MISMATCH_OR_DENIED),
        // A captured request, replayed with an added header or parameter.
        (plain.clone().header("authorization", &valid).header("x-amz-acl", "public-read"), 403, DENIED),
        (with_query("versionId=null").header("authorization", &valid), 403, MISMATCH),
        (with_query(&query_v4).header("authorization", &valid), 400, AMBIGUOUS),
        (with_query(&query_v2).header("authorization", &valid), 400, AMBIGUOUS),
        // Temporary credentials that were never issued.
        (with_query("X-Amz-Security-Token=made-up"), 400, BAD_TOKEN),
        (with_query(&format!("{query_v4}&X-Amz-Security-Token=made-up")), 400, BAD_TOKEN),
        (plain.clone().header("authorization", &valid).header("x-amz-security-token", "made-up"), 400, BAD_TOKEN),
        (plain.clone().header("authorization", &format!("AWS {ACCESS_KEY}:{guess}")), 400, UNSUPPORTED),
    ]
}

async fn assert_rejected(server: &Server, forged: &Call, status: u16, codes: &[&str]) -> TestResponse {
    let lines: Vec<String> = forged.headers.iter().map(|(name, value)| format!("{name}: {value}")).collect();
    let head = format!("{} {} HTTP/1.1\r\n{}\r\n\r\n", forged.method, forged.uri, lines.join("\r\n"));
    let mut client = server.connect().await;
    client.send(head.as_bytes()).await;
    let head_only = forged.method == "HEAD";
    let response = client.try_read_response(head_only).await.expect("the server responds");
    assert_eq!(response.status, status, "{head}{}", response.text());
    let has_expected_code = codes.iter().any(|code| response.text().contains(&format!("<Code>{code}</Code>")));
    assert!(head_only || has_expected_code, "{head}{}", response.text());
    assert!(!response.text().contains(SECRET), "{head}");
    response
}

#[tokio::test]
async fn every_operation_rejects_forged_signatures() {
    let empty = sha256(b"");
    for (method, target, is_copy) in every_request() {
        // One gateway would throttle the forgeries of all operations.
        let server = Server::start(|_| ()).await;
        for payload in [
            empty.as_str(),
            "UNSIGNED-PAYLOAD",
            "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER",
        ] {
            let plain = call(method, &target).header("x-amz-content-sha256", payload);
            let plain = if is_copy { plain.header("x-amz-copy-source", "bucket/other") } else { plain };
            for (forged, status, codes) in forgeries(&plain) {
                assert_rejected(&server, &forged, status, codes).await;
            }
        }
        assert!(!server.has_object("k"));
        server.stop().await;
    }
}

#[tokio::test]
async fn wrong_signatures_leak_nothing_and_are_throttled_except_on_the_owners_connection() {
    let server = Server::start(|_| ()).await;
    let (plain, mut owner) = (call("GET", "/bucket"), server.connect().await);
    assert_eq!(owner.round_trip(&plain.bytes()).await.status, 200);
    let (signed, signature) = plain.signature();
    let forged: Vec<_> = forgeries(&plain).into_iter().take(3).map(|(forged, ..)| forged).collect();
    for guess in forged.iter().cycle().take(20) {
        assert!(!assert_rejected(&server, guess, 403, MISMATCH).await.text().contains(&signature));
    }
    for guess in forged.iter().chain([&plain.clone().header("authorization", &authorization(&signed, &signature))]) {
        assert_rejected(&server, guess, 429, &["TooManyRequests"]).await;
    }
    assert_eq!(owner.round_trip(&plain.bytes()).await.status, 200);
    server.clock.advance(6000);
    assert_eq!(server.connect().await.round_trip(&plain.bytes()).await.status, 200);
    server.stop().await;
}

/// Paths at which other object stores expose their configuration (CVE-2023-28432) are ordinary bucket names here.
#[tokio::test]
async fn anonymous_requests_cannot_read_configuration() {
    let server = Server::start(|_| ()).await;
    for path in ["/conf", "/jmx", "/metrics", "/debug/vars", "/minio/bootstrap/v1/verify"] {
        assert_rejected(&server, &call("GET", path), 404, &["NoSuchBucket"]).await;
    }
    assert_rejected(&server, &call("POST", "/minio/bootstrap/v1/verify"), 405, &["MethodNotAllowed"]).await;
    assert_rejected(&server, &call("GET", "/"), 403, DENIED).await;
    server.stop().await;
}
