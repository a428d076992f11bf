//! Tests of object operations: put, get, head, copy, delete, rename and append.

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_md5::md5;

use super::test_support::{Fixture, TestResponse, base64_md5, call};
use crate::body::{Algorithm, Hasher};

fn sum(algorithm: Algorithm, bytes: &[u8]) -> String {
    let mut hasher = Hasher::new(algorithm);
    hasher.update(bytes);
    hasher.finish().to_base64()
}

fn etag(bytes: &[u8]) -> String {
    format!("\"{}\"", hex::encode(md5(bytes)))
}

fn pattern(length: usize) -> Bytes {
    (0..length).map(|index| (index * 31 + index / 251) as u8).collect()
}

#[tokio::test]
async fn bodies_of_any_size_read_back() {
    let fixture = Fixture::new().await;
    for length in [0, 1, 999, 1000, 1001, 70_000, 3_000_000] {
        let body = pattern(length);
        let put = fixture.send(call("PUT", "/bucket/k").fragmented_body(&body, 400_000)).await.ok();
        assert_eq!(put.etag(), etag(&body));
        let response = fixture.get("k").await.ok();
        assert_eq!(response.body, body, "{length} bytes");
        assert_eq!(response.etag(), etag(&body));
        assert_eq!(response.header("accept-ranges"), Some("bytes"));
        assert_eq!(response.header("last-modified"), Some("Sun, 06 Nov 1994 08:49:37 GMT"));
        assert_eq!(response.header("content-type"), Some("binary/octet-stream"));
        let head = fixture.send(call("HEAD", "/bucket/k")).await.ok();
        assert_eq!(head.header("content-length"), Some(length.to_string().as_str()));
        assert!(head.body.is_empty());
    }
}

#[tokio::test]
async fn inline_values_fall_back_to_blocks() {
    let fixture = Fixture::new().await;
    fixture.backend.state.lock().inline_max = 4096;
    fixture.send(call("PUT", "/inline-bucket")).await.ok();
    fixture.send(call("PUT", "/inline-bucket/k").body("small")).await.ok();
    // Disable inline values without updating the gateway's cached bucket.
    fixture.backend.state.lock().buckets.get_mut("inline-bucket").unwrap().info.inline_max = 0;
    fixture.send(call("PUT", "/inline-bucket/l").body("small")).await.ok();
    for key in ["k", "l"] {
        assert_eq!(fixture.send(call("GET", format!("/inline-bucket/{key}"))).await.ok().body, "small");
    }
    // The cache entry was invalidated, so the next PUT needs only one commit.
    let commits = || fixture.backend.state.lock().calls["commit_key"];
    let before = commits();
    fixture.send(call("PUT", "/inline-bucket/m").body("small")).await.ok();
    assert_eq!(commits(), before + 1);
}

#[tokio::test]
async fn put_caches_its_bucket_and_detects_deletion() {
    let fixture = Fixture::new().await;
    for key in 0..10 {
        fixture.put(&key.to_string(), "x").await;
    }
    assert_eq!(fixture.backend.state.lock().calls.get("lookup_bucket"), Some(&1));
    fixture.backend.state.lock().buckets.remove("bucket");
    fixture.send(call("PUT", "/bucket/k").body("x")).await.assert_status(404, "NoSuchBucket");
    fixture.send(call("PUT", "/bucket")).await.ok();
    fixture.put("k", "x").await;
    // Simulate recreating the bucket through another gateway. Data written for the old bucket must not be committed to
    // the new one.
    fixture.backend.state.lock().buckets.get_mut("bucket").unwrap().info.id += 100;
    fixture.send(call("PUT", "/bucket/k").body("x")).await.assert_status(503, "ServiceUnavailable");
    fixture.send(call("PUT", "/bucket/k").body("x")).await.ok();
    fixture.send(call("PUT", "/absent/k").body("x")).await.assert_status(404, "NoSuchBucket");
}

#[tokio::test]
async fn body_with_bad_digest_is_not_stored() {
    let fixture = Fixture::new().await;
    let put = || call("PUT", "/bucket/k").body("the body");
    let wrong = base64_md5(b"another body");
    fixture.send(put().header("content-md5", wrong)).await.assert_status(400, "BadDigest");
    fixture.send(put().header("content-md5", "bm9uZQ==")).await.assert_status(400, "InvalidDigest");
    for algorithm in Algorithm::ALL {
        let name = algorithm.header().as_str();
        fixture.send(put().header(name, sum(algorithm, b"another"))).await.assert_status(400, "BadDigest");
        fixture.send(put().header(name, "bad")).await.assert_status(400, "InvalidRequest");
    }
    let two = put()
        .header("x-amz-checksum-crc32", sum(Algorithm::Crc32, b"the body"))
        .header("x-amz-checksum-sha1", sum(Algorithm::Sha1, b"the body"));
    fixture.send(two).await.assert_status(400, "InvalidRequest");
    fixture.send(put().header("content-length", "9")).await.assert_status(400, "IncompleteBody");
    fixture.send(put().header("content-length", "5368709121")).await.assert_status(400, "EntityTooLarge");
    let chunked = || put().header("transfer-encoding", "chunked");
    fixture.send(chunked().header("content-md5", base64_md5(b"another"))).await.assert_status(400, "BadDigest");
    assert_eq!(fixture.key_count(), 0);
    fixture.send(chunked()).await.ok();
    assert_eq!(fixture.get("k").await.ok().body, "the body");
    fixture.send(put().header("content-md5", base64_md5(b"the body"))).await.ok();
    assert_eq!(fixture.key_count(), 1);
}

#[tokio::test]
async fn stores_and_returns_checksums() {
    let fixture = Fixture::new().await;
    let body = pattern(2000);
    for algorithm in Algorithm::ALL {
        let (name, value) = (algorithm.header().as_str(), sum(algorithm, &body));
        let put = fixture.send(call("PUT", "/bucket/k").body(body.clone()).header(name, &value)).await.ok();
        assert_eq!((put.header(name), put.header("x-amz-checksum-type")), (Some(&*value), Some("FULL_OBJECT")));
        assert_eq!(fixture.get("k").await.header(name), None, "returned only on request");
        for method in ["GET", "HEAD"] {
            let request = call(method, "/bucket/k").header("x-amz-checksum-mode", "ENABLED");
            assert_eq!(fixture.send(request).await.ok().header(name), Some(&*value));
        }
        let ranged = call("GET", "/bucket/k").header("x-amz-checksum-mode", "ENABLED").header("range", "bytes=0-5");
        assert_eq!(fixture.send(ranged).await.assert_status(206, "").header(name), None, "a range has no checksum");
    }
    let put = fixture.put("l", body.clone()).await;
    assert_eq!(put.header("x-amz-checksum-crc64nvme"), Some(&*sum(Algorithm::Crc64Nvme, &body)), "stored by default");
}

#[tokio::test]
async fn if_range_returns_whole_object_after_overwrite() {
    let fixture = Fixture::new().await;
    let old = fixture.put("k", "old bytes").await;
    let resume = || call("GET", "/bucket/k").header("range", "bytes=4-").header("if-range", old.etag());
    let rest = fixture.send(resume()).await;
    assert_eq!((rest.status, rest.body.as_ref()), (206, &b"bytes"[..]));
    fixture.put("k", "new bytes").await;
    let whole = fixture.send(resume()).await;
    assert_eq!((whole.status, whole.body.as_ref()), (200, &b"new bytes"[..]));
}

#[tokio::test]
async fn serves_byte_ranges() {
    let fixture = Fixture::new().await;
    let body = pattern(5000);
    fixture.put("k", body.clone()).await;
    fixture.put("empty", "").await;
    for (range, expected) in [
        ("bytes=0-0", Some(0..1)),
        ("bytes=10-1509", Some(10..1510)),
        ("bytes=4990-", Some(4990..5000)),
        ("bytes=4990-9999", Some(4990..5000)),
        ("bytes=-10", Some(4990..5000)),
        ("bytes=-9999", Some(0..5000)),
        ("bytes=5-4", None),
        ("bytes=0-1,4-5", None),
        ("nonsense", None),
    ] {
        for method in ["GET", "HEAD"] {
            let response = fixture.send(call(method, "/bucket/k").header("range", range)).await;
            let response = response.assert_status(if expected.is_some() { 206 } else { 200 }, "");
            let bytes = expected.clone().unwrap_or(0..5000);
            let content_range = expected.clone().map(|range| format!("bytes {}-{}/5000", range.start, range.end - 1));
            assert_eq!(response.header("content-range"), content_range.as_deref(), "{range}");
            match method {
                "GET" => assert_eq!(response.body, body.slice(bytes), "{range}"),
                _ => assert_eq!(response.header("content-length"), Some(&*bytes.len().to_string())),
            }
        }
    }
    for (key, range, length) in
        [("k", "bytes=5000-", 5000), ("k", "bytes=-0", 5000), ("empty", "bytes=0-", 0), ("empty", "bytes=-1", 0)]
    {
        let response = fixture.send(call("GET", format!("/bucket/{key}")).header("range", range)).await;
        let response = response.assert_status(416, "InvalidRange");
        assert_eq!(response.header("content-range"), Some(&*format!("bytes */{length}")));
        assert_eq!(response.text("Error", "ActualObjectSize"), length.to_string());
    }
}

#[tokio::test]
async fn metadata_and_overrides() {
    let fixture = Fixture::new().await;
    let put = call("PUT", "/bucket/k")
        .body("x")
        .header("content-type", "text/plain")
        .header("cache-control", "no-cache")
        .header("x-amz-meta-Color", "blue")
        .header("x-amz-storage-class", "STANDARD_IA");
    fixture.send(put).await.ok();
    let response = fixture.get("k").await.ok();
    for (name, value) in [
        ("content-type", "text/plain"),
        ("cache-control", "no-cache"),
        ("x-amz-meta-color", "blue"),
        ("x-amz-storage-class", "STANDARD_IA"),
    ] {
        assert_eq!(response.header(name), Some(value));
    }
    let uri = "/bucket/k?response-content-type=foo%2Fbar&response-content-language=esperanto&response-expires=123\
               &response-cache-control=private&response-content-disposition=bla&response-content-encoding=aaa";
    let response = fixture.send(call("GET", uri)).await.ok();
    for (name, value) in [
        ("content-type", "foo/bar"),
        ("content-language", "esperanto"),
        ("expires", "123"),
        ("cache-control", "private"),
        ("content-disposition", "bla"),
        ("content-encoding", "aaa"),
    ] {
        assert_eq!(response.header(name), Some(value));
    }
    let large = call("PUT", "/bucket/l").body("x").header("x-amz-meta-k", "v".repeat(2048));
    fixture.send(large).await.assert_status(400, "MetadataTooLarge");
    fixture
        .send(call("PUT", "/bucket/l").body("x").header("x-amz-tagging", "a=%01"))
        .await
        .assert_status(400, "InvalidTag");
}

#[tokio::test]
async fn conditions_on_reads_and_writes() {
    let fixture = Fixture::new().await;
    let other = etag(b"another");
    let put = |name: &str, value: &str| call("PUT", "/bucket/k").body("new").header(name, value);
    fixture.send(put("if-match", &other)).await.assert_status(404, "NoSuchKey");
    fixture.send(put("if-match", "*")).await.assert_status(404, "NoSuchKey");
    let tag = fixture.send(put("if-none-match", "*")).await.ok().etag();
    fixture.send(put("if-none-match", &tag)).await.assert_status(412, "PreconditionFailed");
    fixture.send(put("if-none-match", &other)).await.ok();
    fixture.send(put("if-none-match", "*")).await.assert_status(412, "PreconditionFailed");
    fixture.send(put("if-match", &other)).await.assert_status(412, "PreconditionFailed");
    fixture.send(put("if-match", "badetag")).await.assert_status(412, "PreconditionFailed");
    fixture.send(put("if-match", &tag)).await.ok();
    fixture.send(put("if-match", "*")).await.ok();

    let get = |name: &str, value: &str| call("GET", "/bucket/k").header(name, value);
    fixture.send(get("if-match", &tag)).await.ok();
    fixture.send(get("if-match", &other)).await.assert_status(412, "PreconditionFailed");
    let unchanged = fixture.send(get("if-none-match", &tag)).await.assert_status(304, "");
    assert_eq!((unchanged.etag(), unchanged.body.len()), (tag, 0));
    fixture.send(get("if-none-match", &other)).await.ok();
    fixture.send(get("if-modified-since", "Sun, 06 Nov 1994 08:49:37 GMT")).await.assert_status(304, "");
    fixture
        .send(get("if-unmodified-since", "Sun, 06 Nov 1994 08:49:36 GMT"))
        .await
        .assert_status(412, "PreconditionFailed");
}

#[tokio::test]
async fn rejects_unreadable_or_repeated_conditions() {
    let fixture = Fixture::new().await;
    let tag = fixture.put("k", "kept").await.etag();
    let date = "Sun, 06 Nov 1994 08:49:37 GMT";
    let put = || call("PUT", "/bucket/k").body("new");
    let delete = || call("DELETE", "/bucket/k");
    let copy = || call("PUT", "/bucket/k").header("x-amz-copy-source", "bucket/src");
    fixture.put("src", "source").await;
    type Make<'a> = &'a dyn Fn() -> super::test_support::Call;
    let cases: [(Make<'_>, &str, &str); 10] = [
        (&put, "if-match", &tag),
        (&put, "if-none-match", "*"),
        (&copy, "if-match", &tag),
        (&copy, "x-amz-copy-source-if-match", &etag(b"source")),
        (&copy, "x-amz-copy-source-if-none-match", &tag),
        (&copy, "x-amz-copy-source-if-modified-since", date),
        (&copy, "x-amz-copy-source-if-unmodified-since", date),
        (&delete, "if-match", &tag),
        (&delete, "x-amz-if-match-size", "4"),
        (&delete, "x-amz-if-match-last-modified-time", date),
    ];
    for (make, name, value) in cases {
        fixture.send(make().header(name, b"\xe9")).await.assert_status(400, "InvalidArgument");
        fixture.send(make().header(name, value).header(name, value)).await.assert_status(400, "InvalidArgument");
    }
    let crc = sum(Algorithm::Crc32, b"new");
    let twice = put().header("x-amz-checksum-crc32", &crc).header("x-amz-checksum-crc32", sum(Algorithm::Crc32, b""));
    fixture.send(twice).await.assert_status(400, "InvalidRequest");
    let twice = put().header("content-md5", base64_md5(b"new")).header("content-md5", base64_md5(b"old"));
    fixture.send(twice).await.assert_status(400, "InvalidDigest");
    assert_eq!(fixture.get("k").await.ok().body, "kept");
}

#[tokio::test]
async fn reports_read_failures_before_and_after_first_byte() {
    let fixture = Fixture::new().await;
    fixture.put("k", pattern(5000)).await;
    fixture.backend.state.lock().fail_read_at = Some(0);
    fixture.get("k").await.assert_status(500, "InternalError");
    fixture.backend.state.lock().fail_read_at = Some(2000);
    let broken = fixture.get("k").await.ok();
    assert_eq!(broken.body.len(), 2000);
    assert!(broken.body_error.is_some(), "the connection must be aborted, not closed normally");
    fixture.get("absent").await.assert_status(404, "NoSuchKey");
    fixture.send(call("HEAD", "/bucket/absent")).await.assert_status(404, "NoSuchKey");
    fixture.send(call("GET", "/absent/k")).await.assert_status(404, "NoSuchBucket");
}

#[tokio::test]
async fn maps_commit_errors_to_s3_errors() {
    let fixture = Fixture::new().await;
    for (code, status, name) in [
        (ErrorCode::Overloaded, 503, "SlowDown"),
        (ErrorCode::GrantExpired, 503, "ServiceUnavailable"),
        (ErrorCode::KeyAlreadyExists, 412, "PreconditionFailed"),
    ] {
        fixture.backend.state.lock().fail_commit = Some(Error::new(code, "injected failure"));
        fixture.send(call("PUT", "/bucket/k").body("x")).await.assert_status(status, name);
    }
    assert_eq!(fixture.key_count(), 0);
}

#[tokio::test]
async fn unversioned_objects_have_null_version() {
    let fixture = Fixture::new().await;
    fixture.put("k", "x").await;
    fixture.send(call("GET", "/bucket/k?versionId=null")).await.ok();
    fixture.send(call("GET", "/bucket/k?versionId=other")).await.assert_status(404, "NoSuchVersion");
    fixture.send(call("DELETE", "/bucket/k?versionId=other")).await.assert_status(404, "NoSuchVersion");
    fixture.send(call("DELETE", "/bucket/k?versionId=null")).await.assert_status(204, "");
    assert_eq!(fixture.key_count(), 0);
}

#[tokio::test]
async fn keys_are_not_normalized() {
    let fixture = Fixture::new().await;
    let keys = ["a", "a/", "a/b", "a//b", "a/../b", "a/./b", "%C3%A9", "a%20b", "a+b", "%00", "%01", "..", "."];
    for key in keys {
        fixture.put(key, key.to_owned()).await;
    }
    for key in keys {
        assert_eq!(fixture.get(key).await.ok().body, key);
    }
    assert_eq!(fixture.key_count(), keys.len());
    fixture.put(&"k".repeat(1024), "x").await;
    fixture
        .send(call("PUT", format!("/bucket/{}", "k".repeat(1025))).body("x"))
        .await
        .assert_status(400, "KeyTooLongError");
}

#[tokio::test]
async fn deletes_object_with_conditions() {
    let fixture = Fixture::new().await;
    let tag = fixture.put("k", "x").await.etag();
    let delete = |name: &str, value: &str| call("DELETE", "/bucket/k").header(name, value);
    fixture.send(call("DELETE", "/bucket/absent")).await.assert_status(204, "");
    fixture.send(delete("if-match", &etag(b"other"))).await.assert_status(412, "PreconditionFailed");
    fixture.send(delete("x-amz-if-match-size", "2")).await.assert_status(412, "PreconditionFailed");
    fixture.send(delete("x-amz-if-match-size", "two")).await.assert_status(400, "InvalidArgument");
    let time = "x-amz-if-match-last-modified-time";
    fixture.send(delete(time, "Sun, 06 Nov 1994 08:49:36 GMT")).await.assert_status(412, "PreconditionFailed");
    assert_eq!(fixture.key_count(), 1);
    fixture.send(delete(time, "Sun, 06 Nov 1994 08:49:37 GMT").header("if-match", &tag)).await.assert_status(204, "");
    assert_eq!(fixture.key_count(), 0);
    fixture.send(delete("if-match", "*")).await.assert_status(404, "NoSuchKey");
}

async fn delete_objects(fixture: &Fixture, document: &str) -> TestResponse {
    let call = call("POST", "/bucket?delete").body(document.to_owned());
    fixture.send(call.header("content-md5", base64_md5(document.as_bytes()))).await
}

#[tokio::test]
async fn deletes_multiple_objects() {
    let fixture = Fixture::new().await;
    for key in ["a", "b", "c<&>", "d", "e"] {
        fixture.put(key, "x").await;
    }
    let tag = etag(b"y");
    let document = format!(
        "<Delete><Object><Key>a</Key></Object><Object><Key>c&lt;&amp;&gt;</Key></Object><Object><Key>absent</Key></Object>\
         <Object><Key>b</Key><VersionId>null</VersionId></Object><Object><Key>d</Key><ETag>{tag}</ETag></Object>\
         <Object><Key>e</Key><VersionId>7</VersionId></Object><Object><Key>{}</Key></Object></Delete>",
        "k".repeat(1025)
    );
    let response = delete_objects(&fixture, &document).await.ok();
    let root = "DeleteResult";
    assert_eq!(response.texts(root, "Code"), ["PreconditionFailed", "NoSuchVersion", "KeyTooLongError"]);
    let keys = response.texts(root, "Key");
    assert_eq!(keys[..6], ["a", "c<&>", "absent", "b", "d", "e"]);
    assert_eq!(response.texts(root, "Deleted").len(), 4);
    assert_eq!(fixture.key_count(), 2);

    let quiet = "<Delete><Quiet>true</Quiet><Object><Key>d</Key></Object></Delete>";
    assert_eq!(delete_objects(&fixture, quiet).await.ok().texts(root, "Key"), [""; 0]);
    assert_eq!(fixture.key_count(), 1);
    let many = |count| format!("<Delete>{}</Delete>", "<Object><Key>e</Key></Object>".repeat(count));
    delete_objects(&fixture, &many(1001)).await.assert_status(400, "MalformedXML");
    delete_objects(&fixture, &many(0)).await.assert_status(400, "MalformedXML");
    delete_objects(&fixture, "<Delete><Object></Object></Delete>").await.assert_status(400, "MalformedXML");
    fixture.send(call("POST", "/bucket?delete").body(many(1))).await.assert_status(400, "InvalidRequest");
    assert_eq!(fixture.key_count(), 1);
    let sum = sum(Algorithm::Crc32, many(1000).as_bytes());
    let by_checksum = call("POST", "/bucket?delete").body(many(1000)).header("x-amz-checksum-crc32", sum);
    fixture.send(by_checksum).await.ok();
    assert_eq!(fixture.key_count(), 0);
}

#[tokio::test]
async fn copies_objects() {
    let fixture = Fixture::new().await;
    fixture.send(call("PUT", "/other-bucket")).await.ok();
    let body = pattern(3500);
    let put =
        call("PUT", "/bucket/s+rc").body(body.clone()).header("x-amz-meta-a", "1").header("content-type", "text/x");
    let tag = fixture.send(put).await.ok().etag();
    let copy = |to: &str| call("PUT", format!("/{to}")).header("x-amz-copy-source", "bucket/s%2Brc");
    let root = "CopyObjectResult";

    let response = fixture.send(copy("other-bucket/dst")).await.ok();
    assert_eq!(response.text(root, "ETag"), tag);
    assert_eq!(response.text(root, "LastModified"), "1994-11-06T08:49:37.000Z");
    assert_eq!(response.text(root, "ChecksumCRC64NVME"), sum(Algorithm::Crc64Nvme, &body));
    let got = fixture.send(call("GET", "/other-bucket/dst")).await.ok();
    assert_eq!(got.body, body);
    assert_eq!((got.header("x-amz-meta-a"), got.header("content-type")), (Some("1"), Some("text/x")));

    let replaced = copy("bucket/dst").header("x-amz-metadata-directive", "REPLACE").header("x-amz-meta-b", "2");
    fixture.send(replaced).await.ok();
    let got = fixture.get("dst").await.ok();
    assert_eq!((got.header("x-amz-meta-a"), got.header("x-amz-meta-b")), (None, Some("2")));
    assert_eq!(got.header("content-type"), Some("binary/octet-stream"));

    let sha256 = copy("bucket/dst").header("x-amz-checksum-algorithm", "sha256");
    assert_eq!(fixture.send(sha256).await.ok().text(root, "ChecksumSHA256"), sum(Algorithm::Sha256, &body));

    fixture.send(copy("bucket/s+rc")).await.assert_status(400, "InvalidRequest");
    let to_itself = copy("bucket/s+rc").header("x-amz-metadata-directive", "REPLACE").header("x-amz-meta-c", "3");
    fixture.send(to_itself).await.ok();
    let got = fixture.get("s+rc").await.ok();
    assert_eq!((got.header("x-amz-meta-c"), &got.body), (Some("3"), &body));

    for (name, value, status) in [
        ("x-amz-copy-source-if-match", &*tag, 200),
        ("x-amz-copy-source-if-match", "\"bad\"", 412),
        ("x-amz-copy-source-if-none-match", &*tag, 412),
        ("x-amz-copy-source-if-none-match", "\"bad\"", 200),
        ("x-amz-copy-source-if-modified-since", "Sun, 06 Nov 1994 08:49:37 GMT", 412),
        ("x-amz-copy-source-if-unmodified-since", "Sun, 06 Nov 1994 08:49:36 GMT", 412),
        ("if-none-match", "*", 412),
        ("x-amz-metadata-directive", "REMOVE", 400),
        ("x-amz-checksum-algorithm", "MD4", 400),
    ] {
        let response = fixture.send(copy("bucket/dst").header(name, value)).await;
        assert_eq!(response.status, status, "{name}: {value}: {response:?}");
    }
    let absent = |source: &str| call("PUT", "/bucket/dst2").header("x-amz-copy-source", source);
    fixture.send(absent("bucket/absent")).await.assert_status(404, "NoSuchKey");
    fixture.send(absent("absent-bucket/k")).await.assert_status(404, "NoSuchBucket");
    fixture.backend.state.lock().fail_read_at = Some(1000);
    fixture.send(absent("bucket/dst")).await.assert_status(500, "InternalError");
    assert!(!fixture.backend.state.lock().buckets["bucket"].keys.contains_key(&Bytes::from("dst2")));
}

#[tokio::test]
async fn returns_requested_attributes() {
    let fixture = Fixture::new().await;
    let tag = fixture.put("k", "body").await.etag();
    let get = |names: &str| call("GET", "/bucket/k?attributes").header("x-amz-object-attributes", names);
    let response = fixture.send(get("ETag,Checksum, ObjectParts,StorageClass,ObjectSize")).await.ok();
    let root = "GetObjectAttributesResponse";
    assert_eq!(response.text(root, "ETag"), tag.trim_matches('"'));
    assert_eq!(response.text(root, "ChecksumCRC64NVME"), sum(Algorithm::Crc64Nvme, b"body"));
    assert_eq!(
        (response.text(root, "ObjectSize"), response.text(root, "StorageClass")),
        ("4".into(), "STANDARD".into())
    );
    assert!(response.texts(root, "ObjectParts").is_empty());
    assert_eq!(response.header("last-modified"), Some("Sun, 06 Nov 1994 08:49:37 GMT"));
    let only = fixture.send(get("ObjectSize")).await.ok();
    assert!(only.texts(root, "ETag").is_empty());
    fixture.send(get("Colour")).await.assert_status(400, "InvalidArgument");
    fixture.send(call("GET", "/bucket/k?attributes")).await.assert_status(400, "InvalidRequest");
}

#[tokio::test]
async fn rename_keeps_metadata_and_replaces_destination() {
    let fixture = Fixture::new().await;
    fixture.send(call("PUT", "/bucket/a%20b").header("x-amz-meta-m", "1").body("first")).await.ok();
    let etag = fixture.put("c", "second").await.etag();
    let rename =
        |from: &str, to: &str| call("PUT", format!("/bucket/{to}?renameObject")).header("x-amz-rename-source", from);
    fixture
        .send(rename("bucket/a%20b", "c").header("if-none-match", "*"))
        .await
        .assert_status(412, "PreconditionFailed");
    let other = rename("bucket/a%20b", "c").header("x-amz-rename-source-if-match", &etag);
    fixture.send(other).await.assert_status(412, "PreconditionFailed");
    fixture.send(rename("/bucket/a%20b", "c").header("if-match", &etag)).await.ok();
    let moved = fixture.get("c").await.ok();
    assert_eq!((moved.body.as_ref(), moved.header("x-amz-meta-m")), (&b"first"[..], Some("1")));
    fixture.get("a%20b").await.assert_status(404, "NoSuchKey");
    fixture.send(rename("bucket/a%20b", "c")).await.assert_status(404, "NoSuchKey");
    for (from, to, code) in [
        ("", "d", "InvalidArgument"),
        ("c", "d", "InvalidArgument"),
        ("other/c", "d", "InvalidRequest"),
        ("bucket/c", "d/", "InvalidRequest"),
        ("bucket/c?versionId=null", "d", "InvalidRequest"),
    ] {
        fixture.send(rename(from, to)).await.assert_status(400, code);
    }
    assert_eq!(fixture.key_count(), 1);
}

#[tokio::test]
async fn appends_only_at_end_of_object() {
    let fixture = Fixture::new().await;
    let append = |offset: &str, body: &'static str| {
        call("PUT", "/bucket/log").header("x-amz-write-offset-bytes", offset).body(body)
    };
    fixture.send(append("5", "x")).await.assert_status(400, "InvalidWriteOffset");
    fixture.backend.state.lock().race_next_commit = true;
    fixture.send(append("0", "lost")).await.assert_status(400, "InvalidWriteOffset");
    fixture.send(call("DELETE", "/bucket/log")).await.assert_status(204, "");
    let first = fixture.send(append("0", "one,")).await.ok();
    let second = fixture.send(append("4", "two,")).await.ok();
    assert_eq!(second.header("x-amz-object-size"), Some("8"));
    for stale in ["0", "4", "9"] {
        fixture.send(append(stale, "x")).await.assert_status(400, "InvalidWriteOffset");
    }
    fixture.send(append("eight", "x")).await.assert_status(400, "InvalidArgument");
    // A conditional overwrite that lost a race with an append fails its precondition. It does not get a retryable
    // error.
    let replace = call("PUT", "/bucket/log").body("x").header("if-match", first.etag());
    fixture.send(replace).await.assert_status(412, "PreconditionFailed");
    fixture
        .send(append("8", "x").header("if-match", "\"0123456789abcdef0123456789abcdef\""))
        .await
        .assert_status(412, "PreconditionFailed");
    fixture
        .send(append("8", "x").header("x-amz-server-side-encryption", "AES256"))
        .await
        .assert_status(501, "NotImplemented");
    let response = fixture.get("log").await.ok();
    assert_eq!((response.body.as_ref(), response.etag()), (&b"one,two,"[..], second.etag()));
    fixture.send(append("8", "x").header("if-match", first.etag())).await.assert_status(412, "PreconditionFailed");
    let third = fixture.send(append("8", "three").header("if-match", second.etag())).await.ok();
    fixture.send(append("13", "x").header("if-match", second.etag())).await.assert_status(412, "PreconditionFailed");
    fixture.send(append("13", "").header("if-match", third.etag())).await.ok();
    assert_eq!(fixture.get("log").await.ok().body, "one,two,three");
    fixture.send(call("PUT", "/bucket/secret").header("x-amz-server-side-encryption", "AES256").body("x")).await.ok();
    let secret = call("PUT", "/bucket/secret").header("x-amz-write-offset-bytes", "1").body("y");
    fixture.send(secret).await.assert_status(501, "NotImplemented");
}
