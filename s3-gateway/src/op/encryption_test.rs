//! Tests of server-side encryption in every operation that reads or writes object data.

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use ozone_md5::md5;

use super::test_support::{Call, Fixture, TestResponse, call};
use crate::test_server::TestServer;

const ALGORITHM: &str = "x-amz-server-side-encryption";
const KMS_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const CUSTOMER_MD5: &str = "x-amz-server-side-encryption-customer-key-md5";
const FRAME: usize = 64 << 10;

fn pattern(length: usize) -> Bytes {
    (0..length).map(|index| (index * 31 + index / 251) as u8).collect()
}

impl Call {
    /// Adds SSE-C headers with a customer-provided key. The header names start with `prefix`.
    fn customer_key(self, prefix: &str, key: u8) -> Self {
        let name = |suffix: &str| format!("{prefix}server-side-encryption-customer-{suffix}");
        self.header(&name("algorithm"), "AES256")
            .header(&name("key"), BASE64.encode([key; 32]))
            .header(&name("key-md5"), BASE64.encode(md5(&[key; 32])))
    }
}

/// Returns a gateway whose KMS is a file that contains the key `payroll`.
async fn fixture() -> (Fixture, tempfile::TempDir) {
    use std::io::Write;
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keys");
    write!(std::fs::File::create(&path).unwrap(), "payroll 1 {}", BASE64.encode([5; 32])).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    let fixture = Fixture::with_config(|config| config.kms = format!("file:{}", path.display())).await;
    (fixture, dir)
}

/// Adds the headers that request the given kind of encryption for a write.
fn with_encryption(kind: &str, call: Call) -> Call {
    match kind {
        "SSE-S3" => call.header(ALGORITHM, "AES256"),
        "SSE-KMS" => call.header(ALGORITHM, "aws:kms").header(KMS_KEY, "payroll"),
        _ => call.customer_key("x-amz-", 1),
    }
}

/// Adds the headers that are needed to read an object with the given kind of encryption.
fn with_read_key(kind: &str, call: Call) -> Call {
    if kind == "SSE-C" { call.customer_key("x-amz-", 1) } else { call }
}

fn assert_encryption_headers(kind: &str, response: &TestResponse) {
    let key_md5 = BASE64.encode(md5(&[1; 32]));
    let expected = match kind {
        "SSE-S3" => [Some("AES256"), None, None],
        "SSE-KMS" => [Some("aws:kms"), Some("payroll"), None],
        _ => [None, None, Some(key_md5.as_str())],
    };
    assert_eq!([ALGORITHM, KMS_KEY, CUSTOMER_MD5].map(|name| response.header(name)), expected, "{kind}");
}

impl Fixture {
    /// Returns true if the cluster stores `bytes` anywhere in plaintext.
    fn stores_plaintext(&self, bytes: &[u8]) -> bool {
        self.backend.stored().iter().any(|value| value.windows(bytes.len()).any(|window| window == bytes))
    }
}

#[tokio::test]
async fn each_kind_is_stored_encrypted_and_reads_back() {
    let (fixture, _dir) = fixture().await;
    for kind in ["SSE-S3", "SSE-KMS", "SSE-C"] {
        for length in [0, 1, 20, FRAME, FRAME + 1, 3 * FRAME - 1] {
            let body = pattern(length);
            let put = with_encryption(kind, call("PUT", "/bucket/k")).fragmented_body(&body, 100_000);
            let put = fixture.send(put).await.ok();
            assert_encryption_headers(kind, &put);
            assert_eq!(put.etag(), format!("\"{}\"", hex::encode(md5(&body))));
            let response = fixture.send(with_read_key(kind, call("GET", "/bucket/k"))).await.ok();
            assert!(response.body == body, "{kind}: {length}");
            assert_encryption_headers(kind, &response);
            let head = fixture.send(with_read_key(kind, call("HEAD", "/bucket/k"))).await.ok();
            assert_eq!(head.header("content-length"), Some(length.to_string().as_str()));
            assert_encryption_headers(kind, &head);
            let list = fixture.send(call("GET", "/bucket?list-type=2")).await.ok();
            assert_eq!(list.text("ListBucketResult", "Size"), length.to_string());
            assert!(length < 20 || !fixture.stores_plaintext(&body[..20]), "{kind}: {length}");
        }
    }
    fixture.put("plain", pattern(100)).await;
    assert!(fixture.stores_plaintext(&pattern(20)), "the check must detect unencrypted data");
}

#[tokio::test]
async fn reads_ranges_and_parts_of_encrypted_multipart_objects() {
    let (fixture, _dir) = fixture().await;
    let part = pattern(5 << 20);
    for kind in ["SSE-S3", "SSE-KMS", "SSE-C"] {
        let initiated = fixture.send(with_encryption(kind, call("POST", "/bucket/big?uploads"))).await.ok();
        assert_encryption_headers(kind, &initiated);
        let upload = initiated.text("InitiateMultipartUploadResult", "UploadId");
        let mut list = String::new();
        for number in 1..=2 {
            let uri = format!("/bucket/big?partNumber={number}&uploadId={upload}");
            // A part that is uploaded again is encrypted again.
            for _ in 0..2 {
                let put = fixture.send(with_read_key(kind, call("PUT", &uri)).body(part.clone())).await.ok();
                assert_encryption_headers(kind, &put);
                if number == 2 {
                    let ciphertext = fixture.backend.part("bucket", "big", &upload, 2);
                    assert_ne!(
                        ciphertext,
                        fixture.backend.part("bucket", "big", &upload, 1),
                        "ciphertexts must differ"
                    );
                }
            }
            list += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", hex::encode(md5(&part)));
        }
        if kind == "SSE-C" {
            let uri = format!("/bucket/big?partNumber=3&uploadId={upload}");
            fixture.send(call("PUT", &uri).body("x")).await.assert_status(400, "InvalidRequest");
            fixture
                .send(call("PUT", &uri).customer_key("x-amz-", 2).body("x"))
                .await
                .assert_status(400, "InvalidRequest");
        }
        let list = format!("<CompleteMultipartUpload>{list}</CompleteMultipartUpload>");
        let completed = fixture.send(call("POST", format!("/bucket/big?uploadId={upload}")).body(list)).await.ok();
        assert_encryption_headers(kind, &completed);
        let whole = [&part[..], &part[..]].concat();
        for range in [0..1, FRAME - 1..FRAME + 1, part.len() - 1..part.len() + 1, 100..whole.len(), 0..whole.len()] {
            let text = format!("bytes={}-{}", range.start, range.end - 1);
            let response = fixture
                .send(with_read_key(kind, call("GET", "/bucket/big")).header("range", text))
                .await
                .assert_status(206, "");
            assert!(response.body == whole[range.clone()], "{kind}: {range:?}");
        }
        let second =
            fixture.send(with_read_key(kind, call("GET", "/bucket/big?partNumber=2"))).await.assert_status(206, "");
        assert!(second.body == part);
    }
    let plain = fixture.send(call("POST", "/bucket/big?uploads")).await.ok();
    let upload = plain.text("InitiateMultipartUploadResult", "UploadId");
    let part = call("PUT", format!("/bucket/big?partNumber=1&uploadId={upload}")).body("x");
    fixture.send(part.header(ALGORITHM, "AES256")).await.assert_status(400, "InvalidArgument");
}

#[tokio::test]
async fn copy_re_encrypts_between_all_kinds() {
    let (fixture, _dir) = fixture().await;
    let body = pattern(2 * FRAME + 7);
    for from in ["SSE-S3", "SSE-KMS", "SSE-C", "none"] {
        let put = call("PUT", "/bucket/from").body(body.clone());
        fixture.send(if from == "none" { put } else { with_encryption(from, put) }).await.ok();
        for to in ["SSE-S3", "SSE-KMS", "SSE-C", "none"] {
            let copy = call("PUT", "/bucket/to").header("x-amz-copy-source", "bucket/from");
            let copy = if from == "SSE-C" { copy.customer_key("x-amz-copy-source-", 1) } else { copy };
            let copied = fixture.send(if to == "none" { copy } else { with_encryption(to, copy) }).await.ok();
            let response = fixture.send(with_read_key(to, call("GET", "/bucket/to"))).await.ok();
            assert!(response.body == body, "{from} to {to}");
            if to == "none" {
                assert_eq!(response.header(ALGORITHM), None);
            } else {
                assert_encryption_headers(to, &copied);
                assert_encryption_headers(to, &response);
            }
        }
    }
    let itself = || call("PUT", "/bucket/from").header("x-amz-copy-source", "bucket/from");
    fixture.send(itself()).await.assert_status(400, "InvalidRequest");
    fixture.send(itself().header(ALGORITHM, "AES256")).await.ok();
    assert_eq!(fixture.get("from").await.ok().header(ALGORITHM), Some("AES256"), "encryption counts as a change");
}

#[tokio::test]
async fn rejects_reads_and_writes_without_the_correct_key() {
    let (fixture, _dir) = fixture().await;
    fixture.send(call("PUT", "/bucket/c").customer_key("x-amz-", 1).body("secret")).await.ok();
    fixture.send(call("PUT", "/bucket/s").header(ALGORITHM, "AES256").body("secret")).await.ok();
    let attributes = |call: Call| call.header("x-amz-object-attributes", "ETag");
    for (method, uri) in [("GET", "/bucket/c"), ("HEAD", "/bucket/c"), ("GET", "/bucket/c?attributes")] {
        let request = || attributes(call(method, uri));
        fixture.send(request()).await.assert_status(400, "InvalidRequest");
        fixture.send(request().customer_key("x-amz-", 2)).await.assert_status(400, "InvalidRequest");
        fixture.send(request().customer_key("x-amz-", 1)).await.ok();
    }
    let copy = || call("PUT", "/bucket/d").header("x-amz-copy-source", "bucket/c");
    fixture.send(copy()).await.assert_status(400, "InvalidRequest");
    fixture.send(copy().customer_key("x-amz-copy-source-", 2)).await.assert_status(400, "InvalidRequest");
    fixture.send(call("GET", "/bucket/s").customer_key("x-amz-", 1)).await.assert_status(400, "InvalidRequest");
    fixture.send(call("HEAD", "/bucket/s").header(ALGORITHM, "AES256")).await.assert_status(400, "InvalidArgument");
    let keys = fixture.key_count();
    let put = || call("PUT", "/bucket/new").body("x");
    fixture
        .send(put().header(ALGORITHM, "aws:kms").header(KMS_KEY, "other"))
        .await
        .assert_status(400, "InvalidArgument");
    fixture
        .send(put().header(ALGORITHM, "AES256").customer_key("x-amz-", 1))
        .await
        .assert_status(400, "InvalidArgument");
    assert_eq!(fixture.key_count(), keys);
    let without_kms = Fixture::new().await;
    without_kms.send(put().header(ALGORITHM, "aws:kms")).await.assert_status(501, "NotImplemented");
}

#[tokio::test]
async fn never_returns_tampered_data() {
    let fixture = Fixture::new().await;
    let body = pattern(3 * FRAME);
    fixture.send(call("PUT", "/bucket/k").header(ALGORITHM, "AES256").body(body.clone())).await.ok();
    fixture.backend.modify_data("bucket", "k", |stored| stored[2 * FRAME + 40] ^= 1);
    let response = fixture.get("k").await.ok();
    assert!(response.body_error.is_some() && response.body.len() <= 2 * FRAME && body.starts_with(&response.body));
    let tail = call("GET", "/bucket/k").header("range", format!("bytes={}-", 2 * FRAME));
    fixture.send(tail).await.assert_status(500, "InternalError");
}

#[tokio::test]
async fn bucket_default_applies_if_request_specifies_no_encryption() {
    let (fixture, _dir) = fixture().await;
    let root = "ServerSideEncryptionConfiguration";
    let configuration = |default: &str| {
        format!(
            "<{root}><Rule><ApplyServerSideEncryptionByDefault>{default}</ApplyServerSideEncryptionByDefault></Rule></{root}>"
        )
    };
    let put = |default: &str| call("PUT", "/bucket?encryption").body(configuration(default));
    let get = || call("GET", "/bucket?encryption");
    fixture.send(get()).await.assert_status(404, "ServerSideEncryptionConfigurationNotFoundError");
    for (bad, code) in [
        ("", "MalformedXML"),
        ("<SSEAlgorithm>rot13</SSEAlgorithm>", "InvalidArgument"),
        ("<SSEAlgorithm>AES256</SSEAlgorithm><KMSMasterKeyID>k</KMSMasterKeyID>", "InvalidArgument"),
    ] {
        fixture.send(put(bad)).await.assert_status(400, code);
    }
    fixture.send(put("<SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>payroll</KMSMasterKeyID>")).await.ok();
    assert_eq!(fixture.send(get()).await.ok().text(root, "KMSMasterKeyID"), "payroll");
    assert_encryption_headers("SSE-KMS", &fixture.put("k", "by default").await);
    assert_encryption_headers("SSE-KMS", &fixture.send(call("POST", "/bucket/k?uploads")).await.ok());
    let copy = call("PUT", "/bucket/copy").header("x-amz-copy-source", "bucket/k");
    assert_encryption_headers("SSE-KMS", &fixture.send(copy).await.ok());
    let explicit = call("PUT", "/bucket/own").header(ALGORITHM, "AES256").body("as its writer says");
    assert_encryption_headers("SSE-S3", &fixture.send(explicit).await.ok());
    assert!(!fixture.stores_plaintext(b"by default"));
    fixture.send(call("DELETE", "/bucket?encryption")).await.assert_status(204, "");
    assert_eq!(fixture.put("plain", "x").await.header(ALGORITHM), None);
    assert_eq!(fixture.get("k").await.ok().body, "by default");
}

/// S3 accepts customer-provided keys only over TLS. O3 also accepts them over loopback, which cannot be intercepted
/// from the network.
#[tokio::test]
async fn rejects_customer_keys_over_insecure_connections() {
    let (loopback, remote): (IpAddr, IpAddr) = ("::ffff:127.0.0.1".parse().unwrap(), "192.0.2.1".parse().unwrap());
    for allowed in [false, true] {
        let fixture = Fixture::with_config(|config| config.plain_customer_keys = allowed).await;
        fixture.send(call("PUT", "/bucket/k").customer_key("x-amz-", 1).body("x")).await.ok();
        fixture.put("plain", "x").await;
        let requests = [
            call("PUT", "/bucket/new").customer_key("x-amz-", 1).body("x"),
            call("GET", "/bucket/k").customer_key("x-amz-", 1),
            call("PUT", "/bucket/copy").header("x-amz-copy-source", "bucket/k").customer_key("x-amz-copy-source-", 1),
        ];
        for request in requests {
            for (client, secure) in [(loopback, false), (loopback, true), (remote, true)] {
                fixture.send(request.clone().peer(client, secure)).await.ok();
            }
            let response = fixture.send(request.peer(remote, false)).await;
            if allowed {
                response.ok()
            } else {
                response.assert_status(400, "InvalidRequest")
            };
        }
        fixture.send(call("GET", "/bucket/plain").peer(remote, false)).await.ok();
    }
}

#[tokio::test]
async fn every_operation_names_its_caller_to_the_kms() {
    let kms = TestServer::start(None, |request| {
        let key = serde_json::json!({"material": "A".repeat(43)});
        match request.uri().query().unwrap() {
            query if !query.ends_with("&doAs=alice") => (403, String::new()),
            query if query.contains("decrypt") => (200, key.to_string()),
            _ => {
                (200, serde_json::json!([{"versionName": "k@0", "iv": "aXY", "encryptedKeyVersion": key}]).to_string())
            }
        }
    })
    .await;
    let fixture = Fixture::with_config(|config| config.kms = format!("{}/kms", kms.url)).await;
    let encrypted = |method: &str, uri: &str| with_encryption("SSE-KMS", call(method, uri));
    fixture.send(encrypted("PUT", "/bucket/k").body("secret").user("alice")).await.ok();
    fixture.send(call("PUT", "/bucket/plain").body("open").user("alice")).await.ok();
    let initiated = fixture.send(encrypted("POST", "/bucket/big?uploads").user("alice")).await.ok();
    let part =
        format!("/bucket/big?partNumber=1&uploadId={}", initiated.text("InitiateMultipartUploadResult", "UploadId"));
    // `root` is an admin, so only the KMS denies its requests.
    for (user, status, code) in [("alice", 200, ""), ("root", 403, "AccessDenied")] {
        for request in [
            encrypted("PUT", "/bucket/new").body("x"),
            encrypted("PUT", "/bucket/new").header("x-amz-copy-source", "/bucket/plain"),
            encrypted("POST", "/bucket/new?uploads"),
            call("GET", "/bucket/k"),
            call("PUT", "/bucket/new").header("x-amz-copy-source", "/bucket/k"),
            call("PUT", &part).body("x"),
            call("PUT", &part).header("x-amz-copy-source", "/bucket/plain"),
        ] {
            fixture.send(request.user(user)).await.assert_status(status, code);
        }
    }
}

#[tokio::test]
async fn a_deny_of_the_key_refuses_every_operation_that_uses_it() {
    let (fixture, _keys) = fixture().await;
    let encrypted = |method: &str, uri: &str| with_encryption("SSE-KMS", call(method, uri));
    fixture.send(encrypted("PUT", "/bucket/k").body("secret")).await.ok();
    fixture.put("plain", "open").await;
    let initiated = fixture.send(encrypted("POST", "/bucket/big?uploads")).await.ok();
    let part =
        format!("/bucket/big?partNumber=1&uploadId={}", initiated.text("InitiateMultipartUploadResult", "UploadId"));
    for denied in ["Decrypt", "GenerateDataKey"] {
        let statements = format!(
            r#"{{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}},
               {{"Effect": "Deny", "Action": "kms:{denied}", "Resource": "arn:aws:kms:::key/payroll"}}"#
        );
        for (request, needed) in [
            (encrypted("PUT", "/bucket/new").body("x"), "GenerateDataKey"),
            (encrypted("PUT", "/bucket/new").header("x-amz-copy-source", "/bucket/plain"), "GenerateDataKey"),
            (encrypted("POST", "/bucket/new?uploads"), "GenerateDataKey"),
            (call("PUT", &part).body("x"), "GenerateDataKey"),
            (call("PUT", &part).header("x-amz-copy-source", "/bucket/plain"), "GenerateDataKey"),
            (call("PUT", &part).header("x-amz-copy-source", "/bucket/k"), denied),
            (call("GET", "/bucket/k"), "Decrypt"),
            (call("PUT", "/bucket/new").header("x-amz-copy-source", "/bucket/k"), "Decrypt"),
            (call("HEAD", "/bucket/k"), ""),
        ] {
            let (status, code) = if needed == denied { (403, "AccessDenied") } else { (200, "") };
            fixture.send(request.with_policy(&statements)).await.assert_status(status, code);
        }
    }
}
