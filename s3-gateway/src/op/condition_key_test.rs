//! Tests of the condition keys whose values are not simply in the request's headers.

use std::net::Ipv4Addr;

use serde_json::{Value, json};

use super::test_support::{Call, Fixture, base64_md5, call};

async fn deny_if(fixture: &Fixture, action: &str, condition: &Value) {
    let statement =
        json!({"Effect": "Deny", "Principal": "*", "Action": action, "Resource": "*", "Condition": condition});
    let policy = json!({"Statement": statement}).to_string();
    fixture.send(call("PUT", "/bucket?policy").body(policy)).await.assert_status(204, "");
}

async fn start(fixture: &Fixture, request: Call) -> String {
    format!("/bucket/u?uploadId={}", fixture.send(request).await.ok().text("InitiateMultipartUploadResult", "UploadId"))
}

#[tokio::test]
async fn parts_and_completions_have_the_keys_of_their_upload() {
    for (key, header, value, expected) in [
        ("s3:x-amz-server-side-encryption", "x-amz-server-side-encryption", "AES256", "AES256"),
        ("s3:x-amz-storage-class", "x-amz-storage-class", "STANDARD_IA", "STANDARD_IA"),
        ("s3:x-amz-storage-class", "x-amz-storage-class", "STANDARD", "STANDARD"),
        ("s3:x-amz-acl", "x-amz-acl", "bucket-owner-full-control", "bucket-owner-full-control"),
        ("s3:RequestObjectTag/team", "x-amz-tagging", "team=a", "a"),
    ] {
        let fixture = Fixture::new().await;
        let initiate = || call("POST", "/bucket/u?uploads");
        let earlier = start(&fixture, initiate().header("x-amz-storage-class", "GLACIER")).await;
        deny_if(&fixture, "s3:PutObject", &json!({"StringNotEquals": {key: expected}})).await;
        fixture.send(initiate()).await.assert_status(403, "AccessDenied");
        let part = |upload: &str| call("PUT", format!("{upload}&partNumber=1")).body("x");
        if header != "x-amz-acl" {
            fixture.send(part(&earlier).header(header, value)).await.assert_status(403, "AccessDenied");
        }
        let upload = start(&fixture, initiate().header(header, value)).await;
        let etag = fixture.send(part(&upload)).await.ok().etag();
        let parts = format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>");
        let complete = call("POST", upload).body(format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"));
        fixture.send(complete.clone()).await.ok();
        assert_ne!(fixture.send(complete).await.code, "AccessDenied", "a repeated completion with {key}");
    }
}

#[tokio::test]
async fn keys_describe_the_effect_of_the_request() {
    let fixture = Fixture::new().await;
    fixture.put("k", "x").await;
    let put = || call("PUT", "/bucket/new").body("x");
    let unconditional = json!({"Null": {"s3:if-none-match": "true"}, "Bool": {"s3:ObjectCreationOperation": "true"}});
    let too_long = json!({"NumericGreaterThan": {"s3:object-lock-remaining-retention-days": 2}});
    let retain = |until: &str| {
        put().header("x-amz-object-lock-mode", "GOVERNANCE").header("x-amz-object-lock-retain-until-date", until)
    };
    let plaintext = json!({"Null": {"s3:x-amz-server-side-encryption": "true"}});
    let rename = call("PUT", "/bucket/to?renameObject").header("x-amz-rename-source", "bucket/k");
    for (condition, request, is_denied) in [
        (&unconditional, put(), true),
        (&unconditional, put().header("if-none-match", "\"other\""), true),
        (&unconditional, put().header("if-none-match", "*"), false),
        (&unconditional, call("POST", "/bucket/u?uploads"), false),
        (&too_long, retain("1994-11-08T09:49:37+01:00"), false),
        (&too_long, retain("1994-11-08T08:49:38Z"), true),
        (&plaintext, rename.header("x-amz-server-side-encryption", "AES256"), true),
        (&json!({"NumericEquals": {"s3:TlsVersion": 1.3}}), put().peer(Ipv4Addr::LOCALHOST.into(), true), true),
        (&json!({"StringEquals": {"aws:RequestedRegion": "us-east-1"}}), put(), true),
    ] {
        deny_if(&fixture, "s3:PutObject", condition).await;
        let response = fixture.send(request).await;
        assert_eq!(response.code == "AccessDenied", is_denied, "{condition}: {response:?}");
    }
    deny_if(&fixture, "s3:DeleteObject", &json!({"Null": {"s3:if-match": "true"}})).await;
    let entries = "<Delete><Object><Key>k</Key><ETag>*</ETag></Object><Object><Key>new</Key></Object></Delete>";
    let delete = call("POST", "/bucket?delete").header("content-md5", base64_md5(entries.as_bytes()));
    let response = fixture.send(delete.header("if-match", "*").body(entries)).await.ok();
    assert_eq!((response.text("DeleteResult", "Code"), fixture.key_count()), ("AccessDenied".to_owned(), 1));
}

#[tokio::test]
async fn create_bucket_has_the_location_and_the_tags_of_its_body() {
    let fixture = Fixture::new().await;
    let condition = json!({"StringEquals": {"s3:LocationConstraint": "us-east-1", "aws:RequestTag/team": "a"}});
    let allow = json!({"Effect": "Allow", "Action": "s3:*", "Resource": "*", "Condition": condition}).to_string();
    let location = "<LocationConstraint>us-east-1</LocationConstraint>";
    let tags = "<Tags><Tag><Key>team</Key><Value>a</Value></Tag></Tags>";
    for (elements, status) in [(location.to_owned(), 403), (tags.to_owned(), 403), (format!("{location}{tags}"), 200)] {
        let body = format!("<CreateBucketConfiguration>{elements}</CreateBucketConfiguration>");
        assert_eq!(fixture.send(call("PUT", "/new").with_policy(&allow).body(body)).await.status, status, "{elements}");
    }
}
