//! Tests of MinIO's URLs, over HTTP.

use crate::connection_test::{Server, TestResponse, call};

const CHECKS: [&str; 4] = ["live", "ready", "cluster", "cluster/read"];

async fn anonymous(server: &Server, host: &str, uri: &str) -> TestResponse {
    server.connect().await.round_trip(format!("GET {uri} HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).await
}

async fn statuses(server: &Server) -> Vec<u16> {
    let mut statuses = Vec::new();
    for check in CHECKS {
        statuses.push(anonymous(server, "localhost", &format!("/minio/health/{check}")).await.status);
    }
    statuses
}

#[tokio::test]
async fn health_urls_share_one_lookup_and_yield_to_a_bucket() {
    let server = Server::start(|_| ()).await;
    let lookups = || server.backend.state.lock().calls.get("lookup_bucket").copied().unwrap_or(0);
    let before = lookups();
    assert_eq!(statuses(&server).await, [200; 4]);
    assert_eq!(lookups(), before + 1);
    assert_eq!(anonymous(&server, "localhost", "/minio/health/cluster?maintenance=true").await.status, 412);
    anonymous(&server, "localhost", "/minio/health/other").await.assert_error(404, "NoSuchBucket");
    anonymous(&server, "bucket.localhost", "/minio/health/live").await.assert_error(403, "AccessDenied");

    let mut client = server.connect().await;
    assert_eq!(client.round_trip(&call("PUT", "/minio").bytes()).await.status, 200);
    assert_eq!(client.round_trip(&call("PUT", "/minio/health/live").body("own").bytes()).await.status, 200);
    assert_eq!(client.round_trip(&call("GET", "/minio/health/live").bytes()).await.text(), "own");
    server.clock.advance(1000);
    assert_eq!(statuses(&server).await, [403; 4]);
    client.round_trip(&call("GET", "/minio/admin/v3/info").bytes()).await.assert_error(404, "NoSuchKey");
    server.stop().await;
}

#[tokio::test]
async fn a_busy_gateway_is_ready_and_a_draining_one_is_only_live() {
    let server = Server::start(|config| config.requests_max = 1).await;
    let permit = server.gateway.request_permits.acquire().await.unwrap();
    assert_eq!(statuses(&server).await, [200; 4]);
    drop(permit);
    server.gateway.shutdown.requested.cancel();
    assert_eq!(statuses(&server).await, [200, 503, 503, 503]);
    server.stop().await;
}

#[tokio::test]
async fn other_extensions_get_an_error_that_names_the_alternative() {
    let server = Server::start(|_| ()).await;
    let without_region = "AWS4-HMAC-SHA256 Credential=key/20260101//s3/aws4_request, SignedHeaders=host, Signature=0";
    for (request, page) in [
        (call("POST", "/minio/admin/v3/service").head_with(without_region), "migration.md"),
        (call("GET", "/minio/kms/v1/status").head_with(without_region), "migration.md"),
        (call("GET", "/minio/admin/v4/info").bytes(), "migration.md"),
        (call("GET", "/bucket/?events=b&events=a").bytes(), "notifications.md"),
        (call("GET", "/?events=a").bytes(), "notifications.md"),
    ] {
        let response = server.connect().await.round_trip(&request).await;
        response.assert_error(501, "NotImplemented");
        assert!(response.text().contains(page), "{response:?}");
    }
    server.stop().await;
}
