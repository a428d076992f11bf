//! Tests of server-side encryption in every operation that reads or writes object data.

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use ozone_md5::md5;

use super::test_support::{Answer, Call, Fixture, call};

const ALGORITHM: &str = "x-amz-server-side-encryption";
const KMS_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const CUSTOMER_MD5: &str = "x-amz-server-side-encryption-customer-key-md5";
const FRAME: usize = 64 << 10;

fn pattern(length: usize) -> Bytes {
    (0..length).map(|at| (at * 31 + at / 251) as u8).collect()
}

impl Call {
    /// Adds SSE-C headers with a customer-provided key. The header names start with `prefix`.
    fn customer(self, prefix: &str, key: u8) -> Self {
        let name = |rest: &str| format!("{prefix}server-side-encryption-customer-{rest}");
        self.header(&name("algorithm"), "AES256")
            .header(&name("key"), BASE64.encode([key; 32]))
            .header(&name("key-md5"), BASE64.encode(md5(&[key; 32])))
    }
}

/// Returns a gateway whose KMS is a file that contains the key `payroll`.
async fn fixture() -> (Fixture, tempfile::TempDir) {
    use std::io::Write;
    use std::os::unix::fs::PermissionsExt;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys");
    write!(std::fs::File::create(&path).unwrap(), "payroll 1 {}", BASE64.encode([5; 32])).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    let fixture = Fixture::with(|config| config.kms = format!("file:{}", path.display())).await;
    (fixture, folder)
}

/// Adds the headers that request the given kind of encryption for a write.
fn protected(kind: &str, call: Call) -> Call {
    match kind {
        "SSE-S3" => call.header(ALGORITHM, "AES256"),
        "SSE-KMS" => call.header(ALGORITHM, "aws:kms").header(KMS_KEY, "payroll"),
        _ => call.customer("x-amz-", 1),
    }
}

/// Adds the headers that are needed to read an object with the given kind of encryption.
fn read(kind: &str, call: Call) -> Call {
    if kind == "SSE-C" { call.customer("x-amz-", 1) } else { call }
}

fn tells(kind: &str, answer: &Answer) {
    let key_md5 = BASE64.encode(md5(&[1; 32]));
    let expected = match kind {
        "SSE-S3" => [Some("AES256"), None, None],
        "SSE-KMS" => [Some("aws:kms"), Some("payroll"), None],
        _ => [None, None, Some(key_md5.as_str())],
    };
    assert_eq!([ALGORITHM, KMS_KEY, CUSTOMER_MD5].map(|name| answer.header(name)), expected, "{kind}");
}

impl Fixture {
    /// Returns true if the cluster stores `bytes` anywhere in plaintext.
    fn holds(&self, bytes: &[u8]) -> bool {
        self.twin.stored().iter().any(|value| value.windows(bytes.len()).any(|window| window == bytes))
    }
}

#[tokio::test]
async fn each_kind_is_stored_encrypted_and_reads_back() {
    let (fixture, _folder) = fixture().await;
    for kind in ["SSE-S3", "SSE-KMS", "SSE-C"] {
        for length in [0, 1, 20, FRAME, FRAME + 1, 3 * FRAME - 1] {
            let body = pattern(length);
            let put = protected(kind, call("PUT", "/bucket/k")).pieces(&body, 100_000);
            let put = fixture.send(put).await.ok();
            tells(kind, &put);
            assert_eq!(put.etag(), format!("\"{}\"", hex::encode(md5(&body))));
            let got = fixture.send(read(kind, call("GET", "/bucket/k"))).await.ok();
            assert!(got.body == body, "{kind}: {length}");
            tells(kind, &got);
            let head = fixture.send(read(kind, call("HEAD", "/bucket/k"))).await.ok();
            assert_eq!(head.header("content-length"), Some(length.to_string().as_str()));
            tells(kind, &head);
            let list = fixture.send(call("GET", "/bucket?list-type=2")).await.ok();
            assert_eq!(list.one("ListBucketResult", "Size"), length.to_string());
            assert!(length < 20 || !fixture.holds(&body[..20]), "{kind}: {length}");
        }
    }
    fixture.put("plain", pattern(100)).await;
    assert!(fixture.holds(&pattern(20)), "the check must detect unencrypted data");
}

#[tokio::test]
async fn ranges_and_parts() {
    let (fixture, _folder) = fixture().await;
    let part = pattern(5 << 20);
    for kind in ["SSE-S3", "SSE-KMS", "SSE-C"] {
        let begun = fixture.send(protected(kind, call("POST", "/bucket/big?uploads"))).await.ok();
        tells(kind, &begun);
        let upload = begun.one("InitiateMultipartUploadResult", "UploadId");
        let mut list = String::new();
        for number in 1..=2 {
            let uri = format!("/bucket/big?partNumber={number}&uploadId={upload}");
            // A part that is uploaded again is encrypted again.
            for _ in 0..2 {
                let put = fixture.send(read(kind, call("PUT", &uri)).body(part.clone())).await.ok();
                tells(kind, &put);
                if number == 2 {
                    let sealed = fixture.twin.part("bucket", "big", &upload, 2);
                    assert_ne!(sealed, fixture.twin.part("bucket", "big", &upload, 1), "ciphertexts must differ");
                }
            }
            list += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", hex::encode(md5(&part)));
        }
        if kind == "SSE-C" {
            let uri = format!("/bucket/big?partNumber=3&uploadId={upload}");
            fixture.send(call("PUT", &uri).body("x")).await.is(400, "InvalidRequest");
            fixture.send(call("PUT", &uri).customer("x-amz-", 2).body("x")).await.is(400, "InvalidRequest");
        }
        let list = format!("<CompleteMultipartUpload>{list}</CompleteMultipartUpload>");
        let done = fixture.send(call("POST", format!("/bucket/big?uploadId={upload}")).body(list)).await.ok();
        tells(kind, &done);
        let whole = [&part[..], &part[..]].concat();
        for range in [0..1, FRAME - 1..FRAME + 1, part.len() - 1..part.len() + 1, 100..whole.len(), 0..whole.len()] {
            let text = format!("bytes={}-{}", range.start, range.end - 1);
            let got = fixture.send(read(kind, call("GET", "/bucket/big")).header("range", text)).await.is(206, "");
            assert!(got.body == whole[range.clone()], "{kind}: {range:?}");
        }
        let second = fixture.send(read(kind, call("GET", "/bucket/big?partNumber=2"))).await.is(206, "");
        assert!(second.body == part);
    }
    let plain = fixture.send(call("POST", "/bucket/big?uploads")).await.ok();
    let upload = plain.one("InitiateMultipartUploadResult", "UploadId");
    let part = call("PUT", format!("/bucket/big?partNumber=1&uploadId={upload}")).body("x");
    fixture.send(part.header(ALGORITHM, "AES256")).await.is(400, "InvalidArgument");
}

#[tokio::test]
async fn copies_are_encrypted_anew_whatever_the_kinds() {
    let (fixture, _folder) = fixture().await;
    let body = pattern(2 * FRAME + 7);
    for from in ["SSE-S3", "SSE-KMS", "SSE-C", "none"] {
        let put = call("PUT", "/bucket/from").body(body.clone());
        fixture.send(if from == "none" { put } else { protected(from, put) }).await.ok();
        for to in ["SSE-S3", "SSE-KMS", "SSE-C", "none"] {
            let copy = call("PUT", "/bucket/to").header("x-amz-copy-source", "bucket/from");
            let copy = if from == "SSE-C" { copy.customer("x-amz-copy-source-", 1) } else { copy };
            let copied = fixture.send(if to == "none" { copy } else { protected(to, copy) }).await.ok();
            let got = fixture.send(read(to, call("GET", "/bucket/to"))).await.ok();
            assert!(got.body == body, "{from} to {to}");
            if to == "none" {
                assert_eq!(got.header(ALGORITHM), None);
            } else {
                tells(to, &copied);
                tells(to, &got);
            }
        }
    }
    let itself = || call("PUT", "/bucket/from").header("x-amz-copy-source", "bucket/from");
    fixture.send(itself()).await.is(400, "InvalidRequest");
    fixture.send(itself().header(ALGORITHM, "AES256")).await.ok();
    assert_eq!(fixture.get("from").await.ok().header(ALGORITHM), Some("AES256"), "encryption counts as a change");
}

#[tokio::test]
async fn without_the_right_key_nothing_is_read_or_written() {
    let (fixture, _folder) = fixture().await;
    fixture.send(call("PUT", "/bucket/c").customer("x-amz-", 1).body("secret")).await.ok();
    fixture.send(call("PUT", "/bucket/s").header(ALGORITHM, "AES256").body("secret")).await.ok();
    let attributes = |call: Call| call.header("x-amz-object-attributes", "ETag");
    for (method, uri) in [("GET", "/bucket/c"), ("HEAD", "/bucket/c"), ("GET", "/bucket/c?attributes")] {
        let ask = || attributes(call(method, uri));
        fixture.send(ask()).await.is(400, "InvalidRequest");
        fixture.send(ask().customer("x-amz-", 2)).await.is(400, "InvalidRequest");
        fixture.send(ask().customer("x-amz-", 1)).await.ok();
    }
    let copy = || call("PUT", "/bucket/d").header("x-amz-copy-source", "bucket/c");
    fixture.send(copy()).await.is(400, "InvalidRequest");
    fixture.send(copy().customer("x-amz-copy-source-", 2)).await.is(400, "InvalidRequest");
    fixture.send(call("GET", "/bucket/s").customer("x-amz-", 1)).await.is(400, "InvalidRequest");
    fixture.send(call("HEAD", "/bucket/s").header(ALGORITHM, "AES256")).await.is(400, "InvalidArgument");
    let keys = fixture.key_count();
    let put = || call("PUT", "/bucket/new").body("x");
    fixture.send(put().header(ALGORITHM, "aws:kms").header(KMS_KEY, "other")).await.is(400, "InvalidArgument");
    fixture.send(put().header(ALGORITHM, "AES256").customer("x-amz-", 1)).await.is(400, "InvalidArgument");
    assert_eq!(fixture.key_count(), keys);
    let without_kms = Fixture::new().await;
    without_kms.send(put().header(ALGORITHM, "aws:kms")).await.is(501, "NotImplemented");
}

#[tokio::test]
async fn what_was_changed_on_the_way_is_no_answer() {
    let fixture = Fixture::new().await;
    let body = pattern(3 * FRAME);
    fixture.send(call("PUT", "/bucket/k").header(ALGORITHM, "AES256").body(body.clone())).await.ok();
    fixture.twin.change("bucket", "k", |stored| stored[2 * FRAME + 40] ^= 1);
    let got = fixture.get("k").await.ok();
    assert!(got.broken.is_some() && got.body.len() <= 2 * FRAME && body.starts_with(&got.body));
    let tail = call("GET", "/bucket/k").header("range", format!("bytes={}-", 2 * FRAME));
    fixture.send(tail).await.is(500, "InternalError");
}

#[tokio::test]
async fn a_bucket_says_how_objects_are_encrypted_whose_writers_do_not() {
    let (fixture, _folder) = fixture().await;
    let root = "ServerSideEncryptionConfiguration";
    let configuration = |default: &str| {
        format!(
            "<{root}><Rule><ApplyServerSideEncryptionByDefault>{default}</ApplyServerSideEncryptionByDefault></Rule></{root}>"
        )
    };
    let put = |default: &str| call("PUT", "/bucket?encryption").body(configuration(default));
    let get = || call("GET", "/bucket?encryption");
    fixture.send(get()).await.is(404, "ServerSideEncryptionConfigurationNotFoundError");
    for (bad, code) in [
        ("", "MalformedXML"),
        ("<SSEAlgorithm>rot13</SSEAlgorithm>", "InvalidArgument"),
        ("<SSEAlgorithm>AES256</SSEAlgorithm><KMSMasterKeyID>k</KMSMasterKeyID>", "InvalidArgument"),
    ] {
        fixture.send(put(bad)).await.is(400, code);
    }
    fixture.send(put("<SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>payroll</KMSMasterKeyID>")).await.ok();
    assert_eq!(fixture.send(get()).await.ok().one(root, "KMSMasterKeyID"), "payroll");
    tells("SSE-KMS", &fixture.put("k", "by default").await);
    tells("SSE-KMS", &fixture.send(call("POST", "/bucket/k?uploads")).await.ok());
    let copy = call("PUT", "/bucket/copy").header("x-amz-copy-source", "bucket/k");
    tells("SSE-KMS", &fixture.send(copy).await.ok());
    let own = call("PUT", "/bucket/own").header(ALGORITHM, "AES256").body("as its writer says");
    tells("SSE-S3", &fixture.send(own).await.ok());
    assert!(!fixture.holds(b"by default"));
    fixture.send(call("DELETE", "/bucket?encryption")).await.is(204, "");
    assert_eq!(fixture.put("plain", "x").await.header(ALGORITHM), None);
    assert_eq!(fixture.get("k").await.ok().body, "by default");
}

/// S3 accepts customer-provided keys only over TLS. O3 also accepts them over loopback, which cannot be intercepted
/// from the network.
#[tokio::test]
async fn keys_that_others_could_read_on_their_way_are_refused() {
    let (here, elsewhere): (IpAddr, IpAddr) = ("::ffff:127.0.0.1".parse().unwrap(), "192.0.2.1".parse().unwrap());
    for allowed in [false, true] {
        let fixture = Fixture::with(|config| config.plain_customer_keys = allowed).await;
        fixture.send(call("PUT", "/bucket/k").customer("x-amz-", 1).body("x")).await.ok();
        fixture.put("plain", "x").await;
        let requests = [
            call("PUT", "/bucket/new").customer("x-amz-", 1).body("x"),
            call("GET", "/bucket/k").customer("x-amz-", 1),
            call("PUT", "/bucket/copy").header("x-amz-copy-source", "bucket/k").customer("x-amz-copy-source-", 1),
        ];
        for request in requests {
            for (client, secure) in [(here, false), (here, true), (elsewhere, true)] {
                fixture.send(request.clone().from(client, secure)).await.ok();
            }
            let answer = fixture.send(request.from(elsewhere, false)).await;
            if allowed {
                answer.ok()
            } else {
                answer.is(400, "InvalidRequest")
            };
        }
        fixture.send(call("GET", "/bucket/plain").from(elsewhere, false)).await.ok();
    }
}
