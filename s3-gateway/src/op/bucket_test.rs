//! Tests of bucket operations and bucket settings.

use ozone_common::config::TimeSpan;

use super::test_support::{Fixture, call};

const LIST: &str = "ListAllMyBucketsResult";

#[tokio::test]
async fn creates_inspects_and_deletes_a_bucket() {
    let fixture = Fixture::new().await;
    let created = fixture.send(call("PUT", "/photos")).await.ok();
    assert_eq!(created.header("location"), Some("/photos"));
    let again = fixture.send(call("PUT", "/photos")).await.assert_status(409, "BucketAlreadyOwnedByYou");
    assert_eq!(again.text("Error", "BucketName"), "photos");
    fixture.send(call("PUT", "/photos").user("bob")).await.assert_status(409, "BucketAlreadyExists");
    let head = fixture.send(call("HEAD", "/photos")).await.ok();
    assert_eq!(head.header("x-amz-bucket-region"), Some("us-east-1"));
    let location = fixture.send(call("GET", "/photos?location")).await.ok();
    assert_eq!(location.text("LocationConstraint", "LocationConstraint"), "");
    fixture.send(call("PUT", "/photos/k").body("x")).await.ok();
    fixture.send(call("DELETE", "/photos")).await.assert_status(409, "BucketNotEmpty");
    fixture.send(call("DELETE", "/photos/k")).await.assert_status(204, "");
    fixture.send(call("DELETE", "/photos")).await.assert_status(204, "");
    for (method, uri) in [("HEAD", "/photos"), ("DELETE", "/photos"), ("GET", "/photos?location")] {
        fixture.send(call(method, uri)).await.assert_status(404, "NoSuchBucket");
    }
    fixture.send(call("PUT", "/Bad_Name")).await.assert_status(400, "InvalidBucketName");
}

#[tokio::test]
async fn rejects_request_if_expected_bucket_owner_differs() {
    let fixture = Fixture::new().await;
    fixture.send(call("PUT", "/of-bob").user("bob")).await.ok();
    let expected = "x-amz-expected-bucket-owner";
    for (method, uri) in [("PUT", "/of-bob/k"), ("GET", "/of-bob"), ("DELETE", "/of-bob"), ("HEAD", "/of-bob")] {
        fixture.send(call(method, uri).header(expected, "alice")).await.assert_status(403, "AccessDenied");
    }
    fixture.send(call("PUT", "/of-bob/k").body("x").header(expected, "bob").user("bob")).await.ok();
    fixture.send(call("GET", "/absent").header(expected, "alice")).await.assert_status(404, "NoSuchBucket");
    let copy = |owner: &str| {
        let copy = call("PUT", "/bucket/k").header("x-amz-copy-source", "of-bob/k");
        copy.header("x-amz-source-expected-bucket-owner", owner).user("root")
    };
    fixture.send(copy("alice")).await.assert_status(403, "AccessDenied");
    fixture.send(copy("bob")).await.ok();
}

#[tokio::test]
async fn validates_create_bucket_configuration() {
    let fixture = Fixture::new().await;
    let put = |bucket: &str, document: &str| call("PUT", format!("/{bucket}")).body(document.to_owned());
    let with_location = |location: &str| {
        format!(
            "<CreateBucketConfiguration><LocationConstraint>{location}</LocationConstraint></CreateBucketConfiguration>"
        )
    };
    fixture.send(put("one", &with_location("us-east-1"))).await.ok();
    fixture.send(put("two", &with_location(""))).await.ok();
    fixture.send(put("three", "<CreateBucketConfiguration/>")).await.ok();
    fixture.send(put("four", &with_location("eu-west-1"))).await.assert_status(400, "InvalidLocationConstraint");
    let tags = "<Tags><Tag><Key>a</Key><Value>b</Value></Tag></Tags>";
    let tagged = format!("<CreateBucketConfiguration>{tags}</CreateBucketConfiguration>");
    fixture.send(put("tagged", &tagged)).await.ok();
    assert_eq!(fixture.send(call("GET", "/tagged?tagging")).await.ok().text("Tagging", "Value"), "b");
    fixture.send(put("four", &tagged.replace(">a<", "><"))).await.assert_status(400, "InvalidTag");
    let only_create = r#"{"Effect": "Allow", "Action": "s3:CreateBucket", "Resource": "*"}"#;
    fixture.send(put("four", &tagged).with_policy(only_create)).await.assert_status(403, "AccessDenied");
    fixture.send(put("four", &tagged.replace("Tags", "Location"))).await.assert_status(501, "NotImplemented");
    fixture.send(put("four", "<Other/>")).await.assert_status(400, "MalformedXML");
    fixture
        .send(call("PUT", "/four").header("x-amz-acl", "public-read"))
        .await
        .assert_status(400, "InvalidBucketAclWithObjectOwnership");
    fixture.send(call("HEAD", "/four")).await.assert_status(404, "NoSuchBucket");
}

#[tokio::test]
async fn request_documents_count_toward_the_memory_limit() {
    let fixture = Fixture::with_config(|config| config.memory_wait = TimeSpan::millis(10)).await;
    let reservation = fixture.gateway.shared.memory.reserve(u64::MAX).await.unwrap();
    let calls = || {
        let configuration = "<CreateBucketConfiguration></CreateBucketConfiguration>";
        let keys = "<Delete><Object><Key>k</Key></Object></Delete>";
        let list =
            "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>e</ETag></Part></CompleteMultipartUpload>";
        [
            (call("PUT", "/new-bucket").body(configuration), (200, "")),
            (call("POST", "/bucket?delete").body(keys).header("content-md5", "5DKh5iefM5MSKvRILIuFwQ=="), (200, "")),
            (call("POST", "/bucket/k?uploadId=absent").body(list), (404, "NoSuchUpload")),
            // A body of unknown length reserves the maximum document size.
            (call("PUT", "/new-bucket-2").body(configuration).header("transfer-encoding", "chunked"), (200, "")),
        ]
    };
    for (call, _) in calls() {
        fixture.send(call).await.assert_status(503, "SlowDown");
    }
    fixture.send(call("HEAD", "/new-bucket")).await.assert_status(404, "NoSuchBucket");
    drop(reservation);
    for (call, (status, code)) in calls() {
        fixture.send(call).await.assert_status(status, code);
    }
}

#[tokio::test]
async fn lists_own_buckets_with_pagination() {
    let fixture = Fixture::new().await;
    for name in ["b-1", "b-2", "b-3", "c-1"] {
        fixture.send(call("PUT", format!("/{name}"))).await.ok();
    }
    fixture.send(call("PUT", "/b-bob").user("bob")).await.ok();
    let all = fixture.send(call("GET", "/")).await.ok();
    assert_eq!(all.texts(LIST, "Name"), ["b-1", "b-2", "b-3", "bucket", "c-1"]);
    assert_eq!(all.text(LIST, "ID"), "alice");
    assert_eq!(all.texts(LIST, "CreationDate")[0], "1994-11-06T08:49:37.000Z");
    assert!(all.texts(LIST, "ContinuationToken").is_empty());
    let mut names = Vec::new();
    let mut uri = "/?prefix=b-&max-buckets=2".to_owned();
    loop {
        let page = fixture.send(call("GET", uri)).await.ok();
        names.extend(page.texts(LIST, "Name"));
        let Some(token) = page.texts(LIST, "ContinuationToken").pop() else { break };
        uri = format!("/?prefix=b-&max-buckets=2&continuation-token={token}");
    }
    assert_eq!(names, ["b-1", "b-2", "b-3"]);
    for bad in ["max-buckets=0", "max-buckets=10001", "max-buckets=x", "continuation-token=garbage"] {
        fixture.send(call("GET", format!("/?{bad}"))).await.assert_status(400, "InvalidArgument");
    }
    let other_region = fixture.send(call("GET", "/?bucket-region=eu-west-1")).await.ok();
    assert!(other_region.texts(LIST, "Name").is_empty());
    // The volume does not exist until the first bucket is created.
    fixture.backend.state.lock().buckets.clear();
    assert!(fixture.send(call("GET", "/")).await.ok().texts(LIST, "Name").is_empty());
}

#[tokio::test]
async fn unset_settings_return_s3_defaults() {
    let fixture = Fixture::new().await;
    for (setting, status, root_or_code) in [
        ("versioning", 200, "VersioningConfiguration"),
        ("acl", 200, "AccessControlPolicy"),
        ("logging", 200, "BucketLoggingStatus"),
        ("notification", 200, "NotificationConfiguration"),
        ("requestPayment", 200, "RequestPaymentConfiguration"),
        ("accelerate", 200, "AccelerateConfiguration"),
        ("cors", 404, "NoSuchCORSConfiguration"),
        ("encryption", 404, "ServerSideEncryptionConfigurationNotFoundError"),
        ("lifecycle", 404, "NoSuchLifecycleConfiguration"),
        ("object-lock", 404, "ObjectLockConfigurationNotFoundError"),
        ("ownershipControls", 200, "OwnershipControls"),
        ("policy", 404, "NoSuchBucketPolicy"),
        ("publicAccessBlock", 200, "PublicAccessBlockConfiguration"),
        ("policyStatus", 200, "PolicyStatus"),
        ("replication", 404, "ReplicationConfigurationNotFoundError"),
        ("tagging", 404, "NoSuchTagSet"),
        ("website", 404, "NoSuchWebsiteConfiguration"),
    ] {
        let response = fixture.send(call("GET", format!("/bucket?{setting}"))).await;
        match status {
            200 => assert_eq!(response.ok().texts(root_or_code, root_or_code).len(), 1),
            _ => drop(response.assert_status(status, root_or_code)),
        }
        fixture.send(call("GET", format!("/absent?{setting}"))).await.assert_status(404, "NoSuchBucket");
    }
    fixture.put("k", "x").await;
    let acl = fixture.send(call("GET", "/bucket/k?acl")).await.ok();
    assert_eq!(acl.text("AccessControlPolicy", "Permission"), "FULL_CONTROL");
    assert!(fixture.send(call("GET", "/bucket/k?tagging")).await.ok().texts("Tagging", "Tag").is_empty());
    fixture.send(call("GET", "/bucket/absent?acl")).await.assert_status(404, "NoSuchKey");
}
