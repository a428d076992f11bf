//! Tests of HTML form uploads from the router to the response, including their signatures. `ozone-iam` tests the
//! evaluation of POST policies.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ozone_client::proto::om::v1::KeyOrigin;
use ring::hmac;

use super::test_support::{Fixture, TestResponse, call};
use crate::config::ObjectOwnership;

/// One day after the start of the fixture's clock.
const EXPIRATION: &str = "1994-11-07T08:49:37Z";
const CONDITIONS: &str =
    r#"{"bucket": "bucket"}, ["starts-with", "$key", "user/"], {"acl": "private"}, ["content-length-range", 1, 10]"#;

async fn fixture() -> Fixture {
    Fixture::with_config(|config| {
        config.object_ownership = ObjectOwnership::ObjectWriter;
        config.block_public_access = false;
    })
    .await
}

fn policy(expiration: &str, conditions: &str) -> String {
    STANDARD.encode(format!(r#"{{"expiration": "{expiration}", "conditions": [{conditions}]}}"#))
}

/// Signs a policy with signature version 2, using the secret that all users of the fixture share.
fn sign(policy: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, b"secret");
    STANDARD.encode(hmac::sign(&key, policy.as_bytes()))
}

async fn post(fixture: &Fixture, fields: &[(&str, &str)], file: &str) -> TestResponse {
    let mut form = String::new();
    for (name, value) in fields.iter().copied().chain([("file", file)]) {
        let filename = if name == "file" { "; filename=\"cat.txt\"" } else { "" };
        form += &format!("--X\r\nContent-Disposition: form-data; name=\"{name}\"{filename}\r\n\r\n{value}\r\n");
    }
    let form = form + "--X--\r\n";
    let post = call("POST", "/bucket").header("content-type", "multipart/form-data; boundary=X").header("host", "h");
    fixture.send(post.header("referer", "https://app.example/").body(form).user("")).await
}

#[tokio::test]
async fn signed_form_uploads_as_its_signer() {
    let fixture = fixture().await;
    let policy = policy(EXPIRATION, CONDITIONS);
    let signature = sign(&policy);
    let fields = [
        ("key", "user/${filename}"),
        ("AWSAccessKeyId", "alice"),
        ("acl", "private"),
        ("signature", &*signature),
        ("policy", &*policy),
    ];
    let response = post(&fixture, &fields, "0123456789").await.assert_status(204, "");
    assert_eq!(response.header("location"), Some("http://h/bucket/user/cat.txt"));
    assert_eq!(fixture.get("user/cat.txt").await.ok().body, "0123456789");

    let without = |name: &str| fields.iter().copied().filter(|(field, _)| *field != name).collect::<Vec<_>>();
    let with = |name: &'static str, value: &'static str| {
        let mut fields = without(name);
        fields.push((name, value));
        fields
    };
    let before = fixture.key_count();
    for (fields, file, status, code) in [
        (fields.to_vec(), "0123456789a", 400, "EntityTooLarge"),
        (fields.to_vec(), "", 400, "EntityTooSmall"),
        (with("key", "other"), "x", 403, "AccessDenied"),
        (with("acl", "public-read"), "x", 403, "AccessDenied"),
        (with("x-amz-meta-a", "b"), "x", 403, "AccessDenied"),
        (with("bucket", "another"), "x", 403, "AccessDenied"),
        (with("signature", "AAAA"), "x", 403, "SignatureDoesNotMatch"),
        (with("AWSAccessKeyId", "nobody"), "x", 403, "InvalidAccessKeyId"),
        (with("x-amz-algorithm", "AWS4-HMAC-SHA256"), "x", 400, "InvalidArgument"),
        (without("signature"), "x", 400, "InvalidArgument"),
        (without("policy"), "x", 400, "InvalidArgument"),
        (without("key"), "x", 400, "InvalidArgument"),
        // Bob's signature is valid, but the bucket belongs to Alice.
        (with("AWSAccessKeyId", "bob"), "x", 403, "AccessDenied"),
    ] {
        post(&fixture, &fields, file).await.assert_status(status, code);
    }
    assert_eq!(fixture.key_count(), before, "rejected uploads must not create objects");
    for _ in 1..20 {
        post(&fixture, &with("signature", "AAAA"), "x").await.assert_status(403, "SignatureDoesNotMatch");
    }
    post(&fixture, &fields, "x").await.assert_status(429, "TooManyRequests");
}

#[tokio::test]
async fn form_without_policy_is_anonymous() {
    let fixture = fixture().await;
    post(&fixture, &[("key", "k")], "x").await.assert_status(403, "AccessDenied");
    fixture.send(call("PUT", "/bucket?acl").header("x-amz-acl", "public-read-write")).await.ok();
    let response = post(&fixture, &[("key", "k"), ("acl", "public-read"), ("success_action_status", "201")], "x").await;
    assert_eq!((response.status, response.text("PostResponse", "Key")), (201, "k".to_owned()));
    fixture.send(call("GET", "/bucket/k").user("")).await.ok();
    let response = post(&fixture, &[("key", "k"), ("success_action_redirect", "http://h/page?a=b")], "x").await;
    let etag = "%229dd4e461268c8034f5c8564e155c67a6%22";
    let expected = format!("http://h/page?a=b&bucket=bucket&key=k&etag={etag}");
    assert_eq!((response.status, response.header("location")), (303, Some(&*expected)));
    post(&fixture, &[("key", "k"), ("x-amz-object-lock-event-hold", "ON")], "x")
        .await
        .assert_status(501, "NotImplemented");
    // A form upload must not also authenticate through headers.
    let form = call("POST", "/bucket").header("content-type", "multipart/form-data; boundary=X");
    fixture.send(form).await.assert_status(400, "InvalidRequest");
}

#[tokio::test]
async fn form_has_the_browsers_referer_and_its_filename_in_every_field() {
    let fixture = fixture().await;
    let fields = [("key", "k"), ("x-amz-meta-name", "${filename}"), ("referer", "https://other.example/")];
    for (referer, status, code) in [("other", 403, "AccessDenied"), ("app", 204, "")] {
        let statement = serde_json::json!({
            "Effect": "Allow", "Principal": "*", "Action": "s3:PutObject", "Resource": "*",
            "Condition": {"StringEquals": {"aws:Referer": format!("https://{referer}.example/")}},
        });
        let policy = serde_json::json!({"Statement": statement}).to_string();
        fixture.send(call("PUT", "/bucket?policy").body(policy)).await.assert_status(204, "");
        post(&fixture, &fields, "x").await.assert_status(status, code);
    }
    assert_eq!(fixture.get("k").await.ok().header("x-amz-meta-name"), Some("cat.txt"));
}

#[tokio::test]
async fn commit_reports_object_origin() {
    let fixture = fixture().await;
    fixture.send(call("PUT", "/bucket?acl").header("x-amz-acl", "public-read-write")).await.ok();
    fixture.put("k", "x").await;
    fixture.send(call("PUT", "/bucket/copy").header("x-amz-copy-source", "bucket/k")).await.ok();
    post(&fixture, &[("key", "form")], "x").await.assert_status(204, "");
    assert_eq!(fixture.backend.state.lock().origins, [KeyOrigin::Put, KeyOrigin::Copy, KeyOrigin::Form]);
}
