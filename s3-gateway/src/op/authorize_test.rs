//! Authorization tests: every operation for every kind of user, from the router to the response.

use bytes::Bytes;
use ozone_common::config::ByteSize;

use super::test_support::{Call, Fixture, HAS_NATIVE_ACLS, TestResponse, base64_md5, call};
use crate::access;
use crate::config::ObjectOwnership;
use crate::route::Op;

const PART: usize = 5 << 20;

/// Returns a fixture with ACLs enabled and no public access block, and the ID of a multipart upload of the key `u`.
/// Alice owns the bucket `bucket` and its object `k`.
pub(super) async fn fixture_with_acls() -> (Fixture, String) {
    let fixture = Fixture::with_config(|config| {
        config.object_ownership = ObjectOwnership::ObjectWriter;
        config.block_public_access = false;
    })
    .await;
    let upload = populate(&fixture).await;
    (fixture, upload)
}

async fn populate(fixture: &Fixture) -> String {
    fixture.put("k", "x").await;
    let initiated = fixture.send(call("POST", "/bucket/u?uploads")).await.ok();
    initiated.text("InitiateMultipartUploadResult", "UploadId")
}

/// Returns a sample request for `op`, and the name of the policy action that the request needs.
pub(super) fn sample_request(op: Op, upload: &str) -> (Call, &'static str) {
    let versioning = "<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>";
    let tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
    let controls =
        "<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule></OwnershipControls>";
    let policy = r#"{"Statement": {"Effect": "Allow", "Principal": {"AWS": "carol"}, "Action": "*", "Resource": "*"}}"#;
    let upload_call =
        |method: &str, extra_query: &str| call(method, format!("/bucket/u?uploadId={upload}{extra_query}"));
    match op {
        Op::ListBuckets => (call("GET", "/"), "ListAllMyBuckets"),
        Op::CreateBucket => (call("PUT", "/new"), "CreateBucket"),
        Op::HeadBucket => (call("HEAD", "/bucket"), "ListBucket"),
        Op::DeleteBucket => (call("DELETE", "/bucket"), "DeleteBucket"),
        Op::GetBucketLocation => (call("GET", "/bucket?location"), "GetBucketLocation"),
        Op::GetBucketVersioning => (call("GET", "/bucket?versioning"), "GetBucketVersioning"),
        Op::PutBucketVersioning => (call("PUT", "/bucket?versioning").body(versioning), "PutBucketVersioning"),
        Op::GetBucketLogging => (call("GET", "/bucket?logging"), "GetBucketLogging"),
        Op::PutBucketLogging => (call("PUT", "/bucket?logging").body("<BucketLoggingStatus/>"), "PutBucketLogging"),
        Op::GetBucketNotificationConfiguration => (call("GET", "/bucket?notification"), "GetBucketNotification"),
        Op::PutBucketNotificationConfiguration => {
            (call("PUT", "/bucket?notification").body("<NotificationConfiguration/>"), "PutBucketNotification")
        }
        Op::GetBucketRequestPayment => (call("GET", "/bucket?requestPayment"), "GetBucketRequestPayment"),
        Op::GetBucketAccelerateConfiguration => (call("GET", "/bucket?accelerate"), "GetAccelerateConfiguration"),
        Op::GetBucketAcl => (call("GET", "/bucket?acl"), "GetBucketAcl"),
        Op::PutBucketAcl => (call("PUT", "/bucket?acl").header("x-amz-acl", "private"), "PutBucketAcl"),
        Op::GetBucketPolicy => (call("GET", "/bucket?policy"), "GetBucketPolicy"),
        Op::PutBucketPolicy => (call("PUT", "/bucket?policy").body(policy), "PutBucketPolicy"),
        Op::DeleteBucketPolicy => (call("DELETE", "/bucket?policy"), "DeleteBucketPolicy"),
        Op::GetBucketPolicyStatus => (call("GET", "/bucket?policyStatus"), "GetBucketPolicyStatus"),
        Op::GetPublicAccessBlock => (call("GET", "/bucket?publicAccessBlock"), "GetBucketPublicAccessBlock"),
        Op::PutPublicAccessBlock => (
            call("PUT", "/bucket?publicAccessBlock").body("<PublicAccessBlockConfiguration/>"),
            "PutBucketPublicAccessBlock",
        ),
        Op::DeletePublicAccessBlock => (call("DELETE", "/bucket?publicAccessBlock"), "PutBucketPublicAccessBlock"),
        Op::GetBucketOwnershipControls => (call("GET", "/bucket?ownershipControls"), "GetBucketOwnershipControls"),
        Op::PutBucketOwnershipControls => {
            (call("PUT", "/bucket?ownershipControls").body(controls), "PutBucketOwnershipControls")
        }
        Op::DeleteBucketOwnershipControls => {
            (call("DELETE", "/bucket?ownershipControls"), "PutBucketOwnershipControls")
        }
        Op::GetBucketCors => (call("GET", "/bucket?cors"), "GetBucketCORS"),
        Op::PutBucketCors => {
            let rule = "<CORSRule><AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod></CORSRule>";
            let rules = format!("<CORSConfiguration>{rule}</CORSConfiguration>");
            (call("PUT", "/bucket?cors").body(rules), "PutBucketCORS")
        }
        Op::DeleteBucketCors => (call("DELETE", "/bucket?cors"), "PutBucketCORS"),
        Op::GetBucketEncryption => (call("GET", "/bucket?encryption"), "GetEncryptionConfiguration"),
        Op::PutBucketEncryption => {
            let default = "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault>";
            let rule = format!(
                "<ServerSideEncryptionConfiguration><Rule>{default}</Rule></ServerSideEncryptionConfiguration>"
            );
            (call("PUT", "/bucket?encryption").body(rule), "PutEncryptionConfiguration")
        }
        Op::DeleteBucketEncryption => (call("DELETE", "/bucket?encryption"), "PutEncryptionConfiguration"),
        Op::GetBucketLifecycleConfiguration => (call("GET", "/bucket?lifecycle"), "GetLifecycleConfiguration"),
        Op::PutBucketLifecycleConfiguration => {
            let expiration = "<Expiration><Days>1</Days></Expiration>";
            let rule = format!("<Rule><Prefix/><Status>Enabled</Status>{expiration}</Rule>");
            let rules = format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>");
            (call("PUT", "/bucket?lifecycle").body(rules), "PutLifecycleConfiguration")
        }
        Op::DeleteBucketLifecycle => (call("DELETE", "/bucket?lifecycle"), "PutLifecycleConfiguration"),
        Op::PutObjectLockConfiguration => {
            let enabled =
                "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";
            (call("PUT", "/bucket?object-lock").body(enabled), "PutBucketObjectLockConfiguration")
        }
        Op::GetObjectRetention => (call("GET", "/bucket/k?retention"), "GetObjectRetention"),
        Op::PutObjectRetention => (call("PUT", "/bucket/k?retention").body("<Retention/>"), "PutObjectRetention"),
        Op::GetObjectLegalHold => (call("GET", "/bucket/k?legal-hold"), "GetObjectLegalHold"),
        Op::PutObjectLegalHold => {
            let hold = "<LegalHold><Status>OFF</Status></LegalHold>";
            (call("PUT", "/bucket/k?legal-hold").body(hold), "PutObjectLegalHold")
        }
        Op::GetObjectLockConfiguration => (call("GET", "/bucket?object-lock"), "GetBucketObjectLockConfiguration"),
        Op::PutBucketReplication => {
            let rules = "<ReplicationConfiguration><Role>remote</Role></ReplicationConfiguration>";
            (call("PUT", "/bucket?replication").body(rules), "PutReplicationConfiguration")
        }
        Op::DeleteBucketReplication => (call("DELETE", "/bucket?replication"), "PutReplicationConfiguration"),
        Op::ApplyMirror => {
            let step = ozone_s3::replica::describe_step(b"");
            (call("POST", "/bucket?ozone-mirror").header(ozone_s3::replica::MIRROR_STEP, &step), "ReplicateObject")
        }
        Op::GetBucketReplication => (call("GET", "/bucket?replication"), "GetReplicationConfiguration"),
        Op::GetBucketTagging => (call("GET", "/bucket?tagging"), "GetBucketTagging"),
        Op::PutBucketTagging => (call("PUT", "/bucket?tagging").body(tags), "PutBucketTagging"),
        Op::DeleteBucketTagging => (call("DELETE", "/bucket?tagging"), "PutBucketTagging"),
        Op::GetBucketWebsite => (call("GET", "/bucket?website"), "GetBucketWebsite"),
        Op::PutBucketWebsite => {
            let site = "<WebsiteConfiguration><IndexDocument><Suffix>i</Suffix></IndexDocument></WebsiteConfiguration>";
            (call("PUT", "/bucket?website").body(site), "PutBucketWebsite")
        }
        Op::DeleteBucketWebsite => (call("DELETE", "/bucket?website"), "DeleteBucketWebsite"),
        Op::ListObjects => (call("GET", "/bucket"), "ListBucket"),
        Op::ListObjectsV2 => (call("GET", "/bucket?list-type=2"), "ListBucket"),
        Op::ListObjectVersions => (call("GET", "/bucket?versions"), "ListBucketVersions"),
        Op::ListMultipartUploads => (call("GET", "/bucket?uploads"), "ListBucketMultipartUploads"),
        Op::DeleteObjects => {
            let list = "<Delete><Object><Key>k</Key></Object></Delete>";
            let md5 = base64_md5(list.as_bytes());
            (call("POST", "/bucket?delete").body(list).header("content-md5", md5), "DeleteObject")
        }
        Op::GetObject => (call("GET", "/bucket/k"), "GetObject"),
        Op::HeadObject => (call("HEAD", "/bucket/k"), "GetObject"),
        Op::PutObject => (call("PUT", "/bucket/new").body("x"), "PutObject"),
        Op::PostObject => {
            let field = |name: &str, value: &str| {
                format!("--X\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
            };
            let form = format!("{}{}--X--\r\n", field("key", "new"), field("file", "x"));
            // The user is unknown until the form has been read.
            let post = call("POST", "/bucket").header("content-type", "multipart/form-data; boundary=X").body(form);
            (post, "PutObject")
        }
        Op::CopyObject => (call("PUT", "/bucket/new").header("x-amz-copy-source", "own/k"), "PutObject"),
        Op::RenameObject => {
            (call("PUT", "/bucket/new?renameObject").header("x-amz-rename-source", "bucket/k"), "PutObject")
        }
        Op::DeleteObject => (call("DELETE", "/bucket/k"), "DeleteObject"),
        Op::GetObjectAttributes => {
            (call("GET", "/bucket/k?attributes").header("x-amz-object-attributes", "ETag"), "GetObjectAttributes")
        }
        Op::GetObjectAcl => (call("GET", "/bucket/k?acl"), "GetObjectAcl"),
        Op::PutObjectAcl => (call("PUT", "/bucket/k?acl").header("x-amz-acl", "private"), "PutObjectAcl"),
        Op::GetObjectTagging => (call("GET", "/bucket/k?tagging"), "GetObjectTagging"),
        Op::PutObjectTagging => (call("PUT", "/bucket/k?tagging").body(tags), "PutObjectTagging"),
        Op::DeleteObjectTagging => (call("DELETE", "/bucket/k?tagging"), "DeleteObjectTagging"),
        Op::CreateMultipartUpload => (call("POST", "/bucket/new?uploads"), "PutObject"),
        Op::UploadPart => (upload_call("PUT", "&partNumber=1").body("x"), "PutObject"),
        Op::UploadPartCopy => (upload_call("PUT", "&partNumber=1").header("x-amz-copy-source", "own/k"), "PutObject"),
        Op::CompleteMultipartUpload => {
            let list = "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>x</ETag></Part></CompleteMultipartUpload>";
            (upload_call("POST", "").body(list), "PutObject")
        }
        Op::AbortMultipartUpload => (upload_call("DELETE", ""), "AbortMultipartUpload"),
        Op::ListParts => (upload_call("GET", ""), "ListMultipartUploadParts"),
    }
}

/// Sends the sample request for `op`. PostObject is sent anonymously, because a form authenticates through its fields.
async fn send_sample(fixture: &Fixture, op: Op, upload: &str, user: &'static str) -> TestResponse {
    fixture.send(sample_request(op, upload).0.user(if op == Op::PostObject { "" } else { user })).await
}

fn is_denied(op: Op, response: &TestResponse) -> bool {
    let in_document = op == Op::DeleteObjects && String::from_utf8_lossy(&response.body).contains("AccessDenied");
    response.code == "AccessDenied" || in_document
}

/// Returns a dump of the cluster state that operations can change.
pub(super) fn dump_state(fixture: &Fixture) -> String {
    let state = fixture.backend.state.lock();
    let bucket = &state.buckets["bucket"];
    format!("{:?} {:?} {} {:?}", bucket.keys, bucket.uploads.keys(), state.buckets.len(), bucket.info)
}

#[tokio::test]
async fn rejects_access_settings_with_bad_checksum() {
    let (fixture, upload) = fixture_with_acls().await;
    let before = dump_state(&fixture);
    for op in [Op::PutBucketPolicy, Op::PutPublicAccessBlock, Op::PutBucketOwnershipControls] {
        fixture
            .send(sample_request(op, &upload).0.header("x-amz-checksum-crc32", "AAAAAA=="))
            .await
            .assert_status(400, "BadDigest");
    }
    assert_eq!(dump_state(&fixture), before);
}

#[tokio::test]
async fn only_the_owner_has_access_by_default() {
    for acls in [false, true] {
        let (fixture, upload) = match acls {
            true => fixture_with_acls().await,
            false => {
                let fixture = Fixture::new().await;
                let upload = populate(&fixture).await;
                (fixture, upload)
            }
        };
        fixture.send(call("PUT", "/own").user("bob")).await.ok();
        fixture.send(call("PUT", "/own/k").body("x").user("bob")).await.ok();
        let before = dump_state(&fixture);
        for op in Op::ALL {
            for user in ["bob", ""] {
                if user == "bob" && matches!(op, Op::ListBuckets | Op::CreateBucket) {
                    continue;
                }
                let response = send_sample(&fixture, *op, &upload, user).await;
                assert!(is_denied(*op, &response), "{} by `{user}`: {response:?}", op.name());
            }
        }
        assert_eq!(dump_state(&fixture), before, "denied requests must not change any state");
    }
}

/// A policy that allows exactly the operation's action permits the operation. A policy that allows all other actions
/// does not.
#[tokio::test]
async fn every_operation_needs_its_own_action() {
    for op in Op::ALL {
        let (fixture, upload) = fixture_with_acls().await;
        let (_, action) = sample_request(*op, &upload);
        assert_eq!(access::action(*op, false).name(), action, "{}", op.name());
        // RenameObject also needs permissions on its source, and only the OM allows ApplyMirror.
        if matches!(op, Op::ListBuckets | Op::CreateBucket | Op::RenameObject | Op::ApplyMirror) {
            continue;
        }
        fixture.send(call("PUT", "/own").user("bob")).await.ok();
        fixture.send(call("PUT", "/own/k").body("x").user("bob")).await.ok();
        for (element, is_allowed) in [("NotAction", false), ("Action", true)] {
            let policy = format!(
                r#"{{"Statement": {{"Effect": "Allow", "Principal": "*", "{element}": "s3:{action}", "Resource": ["arn:aws:s3:::bucket", "arn:aws:s3:::bucket/*"]}}}}"#
            );
            fixture.send(call("PUT", "/bucket?policy").body(policy)).await.assert_status(204, "");
            let response = send_sample(&fixture, *op, &upload, "bob").await;
            assert_eq!(is_denied(*op, &response), !is_allowed, "{} with {element} {action}: {response:?}", op.name());
        }
    }
}

/// Repeats the previous test with identity policies, which also apply to buckets that another user owns.
#[tokio::test]
async fn every_operation_needs_its_own_action_in_identity_policies() {
    for op in Op::ALL {
        // The first two need more permissions, and PostObject authenticates through its form fields.
        if matches!(op, Op::RenameObject | Op::ApplyMirror | Op::PostObject) {
            continue;
        }
        let (fixture, upload) = fixture_with_acls().await;
        fixture.send(call("PUT", "/own").user("bob")).await.ok();
        fixture.send(call("PUT", "/own/k").body("x").user("bob")).await.ok();
        let source = r#"{"Effect": "Allow", "Action": "s3:GetObject*", "Resource": "arn:aws:s3:::own/*"}"#;
        for (element, is_allowed) in [("NotAction", false), ("Action", true)] {
            let (sample, action) = sample_request(*op, &upload);
            let statements =
                format!(r#"{{"Effect": "Allow", "{element}": "s3:{action}", "Resource": "arn:aws:s3:::*"}}, {source}"#);
            let response = fixture.send(sample.user("bob").with_policy(statements)).await;
            let is_allowed = is_allowed || *op == Op::ListBuckets;
            assert_eq!(is_denied(*op, &response), !is_allowed, "{} with {element} {action}: {response:?}", op.name());
        }
    }
}

#[tokio::test]
async fn user_with_identity_policies_lists_account_buckets_and_owns_none() {
    let fixture = Fixture::new().await;
    fixture.send(call("PUT", "/own").user("bob")).await.ok();
    let read = r#"{"Effect": "Allow", "Action": ["s3:ListAllMyBuckets", "s3:GetObject"], "Resource": "*"}"#;
    let list = |call: Call| async { fixture.send(call).await.ok().texts("ListAllMyBucketsResult", "Name") };
    assert_eq!(list(call("GET", "/").user("bob")).await, ["own"]);
    assert_eq!(list(call("GET", "/").user("bob").with_policy(read)).await, ["bucket", "own"]);
    let one = r#"{"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::own/*"}"#;
    assert_eq!(list(call("GET", "/").user("bob").with_policy(one)).await, ["own"]);
    let deny = r#"{"Effect": "Deny", "Action": "s3:ListAllMyBuckets", "Resource": "*"}"#;
    fixture.send(call("GET", "/").user("bob").with_policy(deny)).await.assert_status(403, "AccessDenied");
    fixture
        .send(call("PUT", "/own/k").body("x").user("bob").with_policy(read))
        .await
        .assert_status(403, "AccessDenied");
    // Native ACLs do not grant permissions that the user's identity policies omit.
    fixture.backend.state.lock().native_acl_users = Some(vec!["bob"]);
    fixture.gateway.shared.bucket_cache.invalidate("s3v", "own");
    fixture
        .send(call("PUT", "/own/k").body("x").user("bob").with_policy(read))
        .await
        .assert_status(403, "AccessDenied");
    fixture.send(call("PUT", "/own/k").body("x").user("bob")).await.ok();
}

/// The same bucket name refers to a different bucket in each tenant.
#[tokio::test]
async fn tenants_are_isolated() {
    let fixture = Fixture::new().await;
    let all = r#"{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}"#;
    for tenant in ["acme", "other"] {
        fixture.send(call("GET", "/data/k").tenant(tenant)).await.assert_status(404, "NoSuchBucket");
        fixture.send(call("PUT", "/data").tenant(tenant)).await.ok();
        fixture.send(call("PUT", "/data/k").body(tenant).tenant(tenant)).await.ok();
    }
    for tenant in ["acme", "other"] {
        for has_policy in [false, true] {
            let request = |method: &str, uri: &str| {
                let call = call(method, uri).tenant(tenant);
                if has_policy { call.with_policy(all) } else { call }
            };
            assert_eq!(fixture.send(request("GET", "/data/k")).await.ok().body, tenant);
            assert_eq!(fixture.send(request("GET", "/")).await.ok().texts("ListAllMyBucketsResult", "Name"), ["data"]);
            fixture.send(request("GET", "/bucket")).await.assert_status(404, "NoSuchBucket");
            fixture.send(request("PUT", "/data/copy").header("x-amz-copy-source", "data/k")).await.ok();
            assert_eq!(fixture.send(request("GET", "/data/copy")).await.ok().body, tenant);
            fixture
                .send(request("PUT", "/data/no").header("x-amz-copy-source", "bucket/k"))
                .await
                .assert_status(404, "NoSuchBucket");
        }
    }
    fixture.send(call("GET", "/data/k")).await.assert_status(404, "NoSuchBucket");
}

/// Permission to read the current version does not imply permission to read earlier versions.
#[tokio::test]
async fn version_id_requires_a_separate_action() {
    let (fixture, _) = fixture_with_acls().await;
    for (method, uri, latest, version) in [
        ("GET", "/bucket/k?", "GetObject", "GetObjectVersion"),
        ("HEAD", "/bucket/k?", "GetObject", "GetObjectVersion"),
        ("GET", "/bucket/k?acl&", "GetObjectAcl", "GetObjectVersionAcl"),
        ("GET", "/bucket/k?tagging&", "GetObjectTagging", "GetObjectVersionTagging"),
        ("DELETE", "/bucket/k?tagging&", "DeleteObjectTagging", "DeleteObjectVersionTagging"),
        ("DELETE", "/bucket/k?", "DeleteObject", "DeleteObjectVersion"),
    ] {
        let policy = |action: &str| {
            let policy = format!(
                r#"{{"Statement": {{"Effect": "Allow", "Principal": "*", "Action": "s3:{action}", "Resource": "arn:aws:s3:::bucket/*"}}}}"#
            );
            call("PUT", "/bucket?policy").body(policy)
        };
        fixture.send(policy(latest)).await.assert_status(204, "");
        fixture.send(call(method, format!("{uri}versionId=null")).user("")).await.assert_status(403, "AccessDenied");
        fixture.send(policy(version)).await.assert_status(204, "");
        if method != "HEAD" {
            fixture
                .send(call(method, uri.trim_end_matches(['?', '&'])).user(""))
                .await
                .assert_status(403, "AccessDenied");
        }
        let response = fixture.send(call(method, format!("{uri}versionId=null")).user("")).await;
        assert!(response.status < 300, "{method} {uri}: {response:?}");
    }
}

#[tokio::test]
async fn copy_requires_read_access_to_source() {
    let (fixture, _) = fixture_with_acls().await;
    fixture.send(call("PUT", "/own").user("bob")).await.ok();
    let initiated = fixture.send(call("POST", "/own/u?uploads").user("bob")).await.ok();
    let upload = initiated.text("InitiateMultipartUploadResult", "UploadId");
    let tagged = call("PUT", "/bucket/k").body("x").header("x-amz-tagging", "a=b");
    fixture.send(tagged).await.ok();
    for target in ["/own/copy".to_owned(), format!("/own/u?uploadId={upload}&partNumber=1")] {
        // Every spelling of the source is authorized as the key that is actually read.
        for source in ["bucket/k", "/bucket/k", "bucket%2Fk", "bucket/%6b", "bucket/k?versionId=null"] {
            let copy = || call("PUT", target.clone()).header("x-amz-copy-source", source).user("bob");
            fixture.send(copy()).await.assert_status(403, "AccessDenied");
        }
    }
    let allow = |actions: &str| {
        let policy = format!(
            r#"{{"Statement": {{"Effect": "Allow", "Principal": {{"AWS": "bob"}}, "Action": [{actions}], "Resource": "arn:aws:s3:::bucket/k"}}}}"#
        );
        call("PUT", "/bucket?policy").body(policy)
    };
    let copy = || call("PUT", "/own/copy").header("x-amz-copy-source", "bucket/k").user("bob");
    fixture.send(allow(r#""s3:GetObject""#)).await.assert_status(204, "");
    fixture.send(copy()).await.assert_status(403, "AccessDenied");
    fixture.send(copy().header("x-amz-tagging-directive", "REPLACE")).await.ok();
    fixture.send(allow(r#""s3:GetObject", "s3:GetObjectTagging""#)).await.assert_status(204, "");
    fixture.send(copy()).await.ok();
}

/// Permission to write a key is not enough to rename another object to that key.
#[tokio::test]
async fn rename_requires_read_and_delete_on_source() {
    let (fixture, _) = fixture_with_acls().await;
    let rename = || call("PUT", "/bucket/new?renameObject").header("x-amz-rename-source", "bucket/k").user("bob");
    let allow = |actions: &str, key: &str| {
        format!(
            r#"{{"Effect": "Allow", "Principal": {{"AWS": "bob"}}, "Action": [{actions}], "Resource": "arn:aws:s3:::bucket/{key}"}}"#
        )
    };
    let write = allow(r#""s3:PutObject""#, "new");
    for (actions, status) in [
        (r#""s3:PutObject""#, 403),
        (r#""s3:GetObject""#, 403),
        (r#""s3:DeleteObject""#, 403),
        (r#""s3:GetObject", "s3:DeleteObject""#, 200),
    ] {
        let policy = format!(r#"{{"Statement": [{write}, {}]}}"#, allow(actions, "k"));
        fixture.send(call("PUT", "/bucket?policy").body(policy)).await.assert_status(204, "");
        assert_eq!(fixture.send(rename()).await.status, status, "{actions}");
    }
}

#[tokio::test]
async fn delete_objects_authorizes_each_key_separately() {
    let (fixture, _) = fixture_with_acls().await;
    fixture.put("open/k", "x").await;
    let policy = r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::bucket/open/*"}}"#;
    fixture.send(call("PUT", "/bucket?policy").body(policy)).await.assert_status(204, "");
    let keys = ["k", "open/k", "open/../k", "/open/k", "open%2Fk", "open/k?versionId=null"];
    let objects: String = keys.iter().map(|key| format!("<Object><Key>{key}</Key></Object>")).collect();
    let version = "<Object><Key>open/k</Key><VersionId>null</VersionId></Object>";
    let list = format!("<Delete>{objects}{version}</Delete>");
    let delete = call("POST", "/bucket?delete").header("content-md5", base64_md5(list.as_bytes())).body(list).user("");
    let response = fixture.send(delete).await.ok();
    assert_eq!(response.texts("DeleteResult", "Code"), ["AccessDenied"; 4], "{response:?}");
    // `open/../k` is a literal key under `open/`, not an alias of `k`.
    assert!(fixture.backend.state.lock().buckets["bucket"].keys.contains_key(&b"k"[..]));
    assert!(!fixture.backend.state.lock().buckets["bucket"].keys.contains_key(&b"open/k"[..]));
}

/// Bypassing retention and locking a new object need permissions beyond delete and write.
#[tokio::test]
async fn locks_need_actions_of_their_own() {
    let (fixture, _) = fixture_with_acls().await;
    fixture.send(call("PUT", "/locked").header("x-amz-bucket-object-lock-enabled", "true")).await.ok();
    let bypass = |call: Call| call.header("x-amz-bypass-governance-retention", "true").user("bob");
    let list = "<Delete><Object><Key>k</Key></Object></Delete>";
    let md5 = base64_md5(list.as_bytes());
    let put = || call("PUT", "/locked/k").body("x").user("bob");
    let requests: [(Call, &str); 5] = [
        (bypass(call("DELETE", "/locked/k")), "BypassGovernanceRetention"),
        (bypass(call("POST", "/locked?delete").body(list).header("content-md5", md5)), "BypassGovernanceRetention"),
        (bypass(call("PUT", "/locked/k?retention").body("<Retention/>")), "BypassGovernanceRetention"),
        (
            put()
                .header("x-amz-object-lock-mode", "COMPLIANCE")
                .header("x-amz-object-lock-retain-until-date", "2140-01-01T00:00:00Z"),
            "PutObjectRetention",
        ),
        (put().header("x-amz-object-lock-legal-hold", "ON"), "PutObjectLegalHold"),
    ];
    for (request, action) in requests {
        for (element, is_allowed) in [("NotAction", false), ("Action", true)] {
            let actions = if is_allowed { "s3:*".to_owned() } else { format!("s3:{action}") };
            let policy = format!(
                r#"{{"Statement": {{"Effect": "Allow", "Principal": "*", "{element}": "{actions}", "Resource": "*"}}}}"#
            );
            fixture.send(call("PUT", "/locked?policy").body(policy)).await.assert_status(204, "");
            fixture.send(call("PUT", "/locked/k").body("x")).await.ok();
            let response = fixture.send(request.clone()).await;
            let denied =
                response.code == "AccessDenied" || String::from_utf8_lossy(&response.body).contains("AccessDenied");
            assert_eq!(denied, !is_allowed, "{action}: {response:?}");
        }
    }
}

/// An append keeps the object's existing tags and locks, and does not count as setting them.
#[tokio::test]
async fn append_needs_no_permission_for_existing_tags_and_locks() {
    let fixture = Fixture::new().await;
    let policy =
        r#"{"Statement": {"Effect": "Allow", "Principal": {"AWS": "bob"}, "Action": "s3:PutObject", "Resource": "*"}}"#;
    fixture.send(call("PUT", "/bucket?policy").body(policy)).await.assert_status(204, "");
    let with_tag_and_hold =
        |call: Call| call.header("x-amz-tagging", "a=b").header("x-amz-object-lock-legal-hold", "ON");
    fixture.send(with_tag_and_hold(call("PUT", "/bucket/k").body("one"))).await.ok();
    let append = || call("PUT", "/bucket/k").header("x-amz-write-offset-bytes", "3").body("two").user("bob");
    fixture.send(with_tag_and_hold(append())).await.assert_status(403, "AccessDenied");
    fixture.send(append()).await.ok();
    let object = fixture.get("k").await.ok();
    assert_eq!((&object.body[..], object.header("x-amz-tagging-count")), (&b"onetwo"[..], Some("1")));
    assert_eq!(object.header("x-amz-object-lock-legal-hold"), Some("ON"));
}

#[tokio::test]
async fn missing_key_is_revealed_only_with_list_permission() {
    let (fixture, _) = fixture_with_acls().await;
    let put_policy = |action: &str, resource: &str, condition: &str| {
        let policy = format!(
            r#"{{"Statement": [{{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/*"}},
                {{"Effect": "Allow", "Principal": "*", "Action": "s3:{action}", "Resource": "arn:aws:s3:::{resource}"{condition}}}]}}"#
        );
        call("PUT", "/bucket?policy").body(policy)
    };
    let refusal = async |uri: &str| {
        fixture.send(call("GET", uri).user("")).await.assert_status(403, "AccessDenied").text("Error", "Message")
    };
    let existing = refusal("/bucket/k").await;
    assert!(existing.contains("user `anonymous` may not perform s3:GetObject"), "{existing}");
    assert_eq!(refusal("/bucket/absent").await, existing);
    fixture.send(put_policy("GetBucketLocation", "bucket", "")).await.assert_status(204, "");
    fixture.send(call("GET", "/bucket/k").user("")).await.ok();
    refusal("/bucket/absent").await;
    let prefix_condition = r#", "Condition": {"StringLike": {"s3:prefix": "public/*"}}"#;
    fixture.send(put_policy("ListBucket", "bucket", prefix_condition)).await.assert_status(204, "");
    fixture.send(call("GET", "/bucket/public/absent").user("")).await.assert_status(404, "NoSuchKey");
    fixture.send(call("HEAD", "/bucket/absent").user("")).await.assert_status(403, "AccessDenied");
    fixture.send(call("GET", "/bucket/absent")).await.assert_status(404, "NoSuchKey");
    fixture.send(call("GET", "/no-such-bucket/k").user("")).await.assert_status(404, "NoSuchBucket");
}

#[tokio::test]
async fn owning_a_link_grants_no_access_to_its_source_bucket() {
    let (fixture, _) = fixture_with_acls().await;
    fixture.send(call("PUT", "/real").user("carol")).await.ok();
    fixture.send(call("PUT", "/link").user("bob")).await.ok();
    {
        let mut state = fixture.backend.state.lock();
        let source = state.buckets["real"].info.address.clone();
        state.buckets.get_mut("link").unwrap().info.source = source;
        state.link_owners.insert("link".to_owned(), "carol".to_owned());
    }
    fixture.gateway.shared.bucket_cache.invalidate("s3v", "link");
    for (user, status) in [("bob", 403), ("carol", 200)] {
        fixture
            .send(call("PUT", "/link/k").body("x").user(user))
            .await
            .assert_status(status, if status == 200 { "" } else { "AccessDenied" });
    }
    // The policy names the source bucket, even if it is set through the link.
    let policy = r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::real/*"}}"#;
    fixture.send(call("PUT", "/link?policy").body(policy).user("carol")).await.assert_status(204, "");
    fixture.send(call("GET", "/link/k").user("")).await.ok();
    fixture.send(call("DELETE", "/link/k").user("carol")).await.assert_status(204, "");
    fixture.send(call("DELETE", "/link").user("carol")).await.assert_status(403, "AccessDenied");
    fixture.send(call("DELETE", "/link").user("bob")).await.assert_status(204, "");
}

#[tokio::test]
async fn writer_authorized_by_native_acls_owns_the_object() {
    let fixture = Fixture::new().await;
    let owner = |key: &str| fixture.backend.state.lock().buckets["bucket"].keys[key.as_bytes()].owner.clone();
    let policy =
        r#"{"Statement": {"Effect": "Allow", "Principal": {"AWS": "bob"}, "Action": "s3:PutObject", "Resource": "*"}}"#;
    fixture.send(call("PUT", "/bucket?policy").body(policy)).await.assert_status(204, "");
    fixture.backend.state.lock().native_acl_users = Some(vec!["bob", "carol"]);
    fixture.gateway.shared.bucket_cache.invalidate("s3v", "bucket");
    for (user, expected) in [("bob", "alice"), ("carol", "carol"), ("alice", "alice")] {
        fixture.send(call("PUT", format!("/bucket/{user}")).body("x").user(user)).await.ok();
        assert_eq!(owner(user), expected, "{user}");
    }
}

#[tokio::test]
async fn falls_back_to_native_acls_if_s3_rules_grant_nothing() {
    let (fixture, upload) = fixture_with_acls().await;
    fixture.backend.state.lock().native_acl_users = Some(vec!["carol"]);
    fixture.gateway.shared.bucket_cache.invalidate("s3v", "bucket");
    for (user, status) in [("alice", 200), ("carol", 200), ("bob", 403), ("", 403)] {
        for uri in ["/bucket/k", "/bucket", "/bucket/k?tagging"] {
            let response = fixture.send(call("GET", uri).user(user)).await;
            assert_eq!(response.status, status, "{user} {uri}: {response:?}");
        }
        let response = fixture.send(call("PUT", format!("/bucket/of-{user}")).body("x").user(user)).await;
        assert_eq!(response.status, status, "{user}");
    }
    let deny = r#"{"Statement": {"Effect": "Deny", "Principal": {"AWS": "carol"}, "Action": "*", "Resource": "*"}}"#;
    fixture.send(call("PUT", "/bucket?policy").body(deny)).await.assert_status(204, "");
    for op in Op::ALL.iter().filter(|op| !matches!(op, Op::ListBuckets | Op::CreateBucket)) {
        let response = send_sample(&fixture, *op, &upload, "carol").await;
        assert!(is_denied(*op, &response), "{}: an explicit deny must override native ACLs", op.name());
    }
}

#[tokio::test]
async fn conditions_use_the_same_values_as_the_operation() {
    let (fixture, _) = fixture_with_acls().await;
    fixture.send(call("PUT", "/own").user("bob")).await.ok();
    fixture.send(call("PUT", "/own/public/k").body("x").user("bob")).await.ok();
    fixture.send(call("PUT", "/own/k").body("x").user("bob")).await.ok();
    let allow = |condition: &str| {
        let policy = format!(
            r#"{{"Version": "2012-10-17", "Statement": {{"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": ["arn:aws:s3:::bucket", "arn:aws:s3:::bucket/*"], "Condition": {{{condition}}}}}}}"#
        );
        call("PUT", "/bucket?policy").body(policy)
    };
    let put = || call("PUT", "/bucket/new").body("x").user("bob");
    let copy = |source: &str| call("PUT", "/bucket/new").header("x-amz-copy-source", source).user("bob");
    for (condition, request, allowed) in [
        (r#""IpAddress": {"aws:SourceIp": "127.0.0.0/8"}"#, put(), true),
        (r#""IpAddress": {"aws:SourceIp": "10.0.0.0/8"}"#, put(), false),
        // Headers cannot override the source address.
        (r#""IpAddress": {"aws:SourceIp": "10.0.0.0/8"}"#, put().header("x-forwarded-for", "10.0.0.1"), false),
        (r#""IpAddress": {"aws:SourceIp": "10.0.0.0/8"}"#, put().header("sourceip", "10.0.0.1"), false),
        (r#""StringEquals": {"aws:username": "bob"}"#, put(), true),
        (r#""StringEquals": {"aws:username": "bob"}"#, put().user("").header("username", "bob"), false),
        (r#""Bool": {"aws:SecureTransport": "true"}"#, put(), false),
        (r#""StringEquals": {"s3:prefix": "a"}"#, call("GET", "/bucket?prefix=a").user("bob"), true),
        (r#""StringEquals": {"s3:prefix": "a"}"#, call("GET", "/bucket?prefix=b").user("bob"), false),
        (r#""NumericLessThanEquals": {"s3:max-keys": "10"}"#, call("GET", "/bucket?max-keys=11").user("bob"), false),
        (r#""StringLike": {"s3:x-amz-copy-source": "own/public/*"}"#, copy("own/public/k"), true),
        (r#""StringLike": {"s3:x-amz-copy-source": "own/public/*"}"#, copy("/own/public%2fk"), true),
        (r#""StringLike": {"s3:x-amz-copy-source": "own/public/*"}"#, copy("own/k"), false),
        (r#""StringEquals": {"s3:RequestObjectTag/team": "a"}"#, put().header("x-amz-tagging", "team=a"), true),
        (r#""StringEquals": {"s3:RequestObjectTag/team": "a"}"#, put(), false),
        (r#""StringEquals": {"s3:x-amz-storage-class": "STANDARD_IA"}"#, put(), false),
        (r#""StringEquals": {"s3:authType": "REST-HEADER"}"#, put(), true),
        (r#""StringEquals": {"s3:authType": "REST-HEADER"}"#, put().user(""), false),
    ] {
        fixture.send(allow(condition)).await.assert_status(204, "");
        let response = fixture.send(request).await;
        assert_eq!(response.code != "AccessDenied", allowed, "{condition}: {response:?}");
    }
    let tags =
        |team: &str| format!("<Tagging><TagSet><Tag><Key>team</Key><Value>{team}</Value></Tag></TagSet></Tagging>");
    let tag = |team: &str| call("PUT", "/bucket/k?tagging").body(tags(team)).user("bob");
    fixture.send(call("PUT", "/bucket/k?tagging").body(tags("a"))).await.ok();
    fixture.send(allow(r#""StringEquals": {"s3:RequestObjectTag/team": "b"}"#)).await.assert_status(204, "");
    fixture.send(tag("a")).await.assert_status(403, "AccessDenied");
    fixture.send(tag("b")).await.ok();
    fixture.send(allow(r#""StringEquals": {"s3:ExistingObjectTag/team": "b"}"#)).await.assert_status(204, "");
    fixture.send(call("GET", "/bucket/k").user("")).await.ok();
    let with_override = call("GET", "/bucket/k?response-content-type=text/html");
    fixture.send(with_override.clone().user("")).await.assert_status(400, "InvalidRequest");
    assert_eq!(fixture.send(with_override).await.ok().header("content-type"), Some("text/html"));
    fixture.send(tag("a")).await.ok();
    fixture.send(call("GET", "/bucket/k").user("")).await.assert_status(403, "AccessDenied");
    fixture.send(tag("b")).await.assert_status(403, "AccessDenied");
}

/// `.snapshot/monday/secret/k` exposes an earlier state of `secret/k`.
#[tokio::test]
async fn snapshot_paths_do_not_bypass_a_deny() {
    let (fixture, _) = fixture_with_acls().await;
    fixture.put(".snapshot/monday/secret/k", "x").await;
    fixture.put(".snapshot/monday/k", "x").await;
    fixture.put("d/.snapshot/s1/k", "x").await;
    fixture.put("d/.snapshot/s1/secret/k", "x").await;
    let public = call("PUT", "/bucket/.snapshot/monday/k?acl").header("x-amz-acl", "public-read");
    fixture.send(public).await.ok();
    let (secret, open) = ("/bucket/.snapshot/monday/secret/k", "/bucket/.snapshot/monday/k");
    fixture.send(call("GET", open).user("")).await.assert_status(403, "AccessDenied");
    let rule = |effect: &str, resource: &str, condition: &str| {
        format!(
            r#"{{"Effect": "{effect}", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::{resource}", "Condition": {{{condition}}}}}"#
        )
    };
    let rules = [
        rule("Allow", "bucket", ""),
        rule("Allow", "bucket/*", ""),
        rule("Deny", "bucket/secret/*", ""),
        rule("Deny", "bucket", r#""StringLike": {"s3:prefix": "secret/*"}"#),
        rule("Deny", "bucket/d/secret/*", ""),
    ];
    let policy = format!(r#"{{"Version": "2012-10-17", "Statement": [{}]}}"#, rules.join(","));
    fixture.send(call("PUT", "/bucket?policy").body(policy)).await.assert_status(204, "");
    fixture.send(call("GET", open).user("bob")).await.ok();
    fixture.send(call("GET", secret).user("bob")).await.assert_status(403, "AccessDenied");
    fixture.send(call("GET", "/bucket/d/.snapshot/s1/k").user("bob")).await.ok();
    fixture.send(call("GET", "/bucket/d/.snapshot/s1/secret/k").user("bob")).await.assert_status(403, "AccessDenied");
    fixture.send(call("PUT", "/own").user("bob")).await.ok();
    let copy = call("PUT", "/own/k").header("x-amz-copy-source", secret).user("bob");
    fixture.send(copy).await.assert_status(403, "AccessDenied");
    for (prefix, allowed) in
        [("", true), ("secret/", false), (".snapshot/monday/", true), (".snapshot/monday/secret/", false)]
    {
        let response = fixture.send(call("GET", format!("/bucket?prefix={prefix}")).user("bob")).await;
        assert_eq!(response.code != "AccessDenied", allowed, "{prefix}: {response:?}");
    }
}

#[tokio::test]
async fn key_that_resembles_a_snapshot_path_keeps_its_acl() {
    for (layout, key, status) in [
        ("OBJECT_STORE", "a/.snapshot/x/y", 200),
        ("OBJECT_STORE", ".snapshot/x/y", 403),
        ("FILE_SYSTEM_OPTIMIZED", "a/.snapshot/x/y", 403),
    ] {
        let (fixture, _) = fixture_with_acls().await;
        fixture.backend.state.lock().buckets.get_mut("bucket").unwrap().info.layout = layout.into();
        fixture.gateway.shared.bucket_cache.invalidate("s3v", "bucket");
        let uri = format!("/bucket/{key}");
        fixture.send(call("PUT", &uri).header("x-amz-acl", "public-read").body("x")).await.ok();
        assert_eq!(fixture.send(call("GET", &uri).user("")).await.status, status, "{layout} {key}");
    }
}

/// Conditions apply whether the version, lock or tags come from the URL, the request body or a source object.
#[tokio::test]
async fn conditions_apply_to_values_from_any_source() {
    let (fixture, _) = fixture_with_acls().await;
    fixture.send(call("PUT", "/own").user("bob")).await.ok();
    fixture.send(call("PUT", "/own/tagged").header("x-amz-tagging", "team=b").body("x").user("bob")).await.ok();
    fixture.send(call("PUT", "/own/plain").body("x").user("bob")).await.ok();
    fixture.send(call("PUT", "/locked").header("x-amz-bucket-object-lock-enabled", "true")).await.ok();
    let rule = |condition: &str, effect: &str| {
        let all = r#"{"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "*"}"#;
        let one = format!(
            r#"{{"Effect": "{effect}", "Principal": "*", "Action": "s3:*", "Resource": "*", "Condition": {{"StringEquals": {{{condition}}}}}}}"#
        );
        if effect == "Deny" {
            format!(r#"{{"Statement": [{all}, {one}]}}"#)
        } else {
            format!(r#"{{"Statement": {one}}}"#)
        }
    };
    let denied = |response: &TestResponse| {
        String::from_utf8_lossy(&response.body).contains("AccessDenied") || response.code == "AccessDenied"
    };

    fixture
        .send(call("PUT", "/bucket?policy").body(rule(r#""s3:VersionId": "null""#, "Deny")))
        .await
        .assert_status(204, "");
    let list = "<Delete><Object><Key>k</Key><VersionId>null</VersionId></Object></Delete>";
    let delete = call("POST", "/bucket?delete").body(list).header("content-md5", base64_md5(list.as_bytes()));
    let copy = |source: &str| call("PUT", "/own/copy").header("x-amz-copy-source", source).user("bob");
    for request in
        [call("GET", "/bucket/k?versionId=null").user("bob"), copy("bucket/k?versionId=null"), delete.user("bob")]
    {
        let response = fixture.send(request).await;
        assert!(denied(&response), "{response:?}");
    }
    fixture.send(copy("bucket/k")).await.ok();

    let team = rule(r#""s3:RequestObjectTag/team": "a""#, "Allow");
    fixture.send(call("PUT", "/bucket?policy").body(team)).await.assert_status(204, "");
    let copy = |source: &str| {
        call("PUT", "/bucket/new").header("x-amz-copy-source", source).header("x-amz-tagging", "team=a").user("bob")
    };
    for source in ["own/tagged", "own/plain"] {
        fixture.send(copy(source)).await.assert_status(403, "AccessDenied");
        fixture.send(copy(source).header("x-amz-tagging-directive", "REPLACE")).await.ok();
    }

    fixture.send(call("PUT", "/locked/k").body("x")).await.ok();
    let mode = rule(r#""s3:object-lock-mode": "GOVERNANCE""#, "Allow");
    fixture.send(call("PUT", "/locked?policy").body(mode)).await.assert_status(204, "");
    for (mode, status) in [("COMPLIANCE", 403), ("GOVERNANCE", 200)] {
        let document = format!(
            "<Retention><Mode>{mode}</Mode><RetainUntilDate>2140-01-01T00:00:00Z</RetainUntilDate></Retention>"
        );
        let put = call("PUT", "/locked/k?retention").body(document).header("x-amz-object-lock-mode", "GOVERNANCE");
        assert_eq!(fixture.send(put.user("bob")).await.status, status, "{mode}");
    }
}

/// An append to an inline value rewrites the existing bytes.
#[tokio::test]
async fn append_to_another_users_inline_object_requires_read_access() {
    let (fixture, _) = fixture_with_acls().await;
    fixture.backend.state.lock().inline_max = 4096;
    fixture.send(call("PUT", "/inline")).await.ok();
    fixture.send(call("PUT", "/inline/k").body("x")).await.ok();
    let allow = |actions: &str| {
        let policy = format!(
            r#"{{"Statement": {{"Effect": "Allow", "Principal": {{"AWS": "bob"}}, "Action": [{actions}], "Resource": "*"}}}}"#
        );
        call("PUT", "/inline?policy").body(policy)
    };
    let append = || call("PUT", "/inline/k").header("x-amz-write-offset-bytes", "1").body("y").user("bob");
    fixture.send(allow(r#""s3:PutObject""#)).await.assert_status(204, "");
    fixture.send(append()).await.assert_status(403, "AccessDenied");
    fixture.send(allow(r#""s3:PutObject", "s3:GetObject""#)).await.assert_status(204, "");
    fixture.send(append()).await.ok();
    assert!(fixture.backend.state.lock().extends_inline);
}

#[tokio::test]
async fn native_acls_allow_changing_an_object_that_the_user_cannot_read() {
    let (fixture, upload) = fixture_with_acls().await;
    fixture.backend.state.lock().native_acl_users = Some(vec!["bob"]);
    fixture.backend.state.lock().native_acls_refuse_reads = true;
    fixture.gateway.shared.bucket_cache.invalidate("s3v", "bucket");
    for op in [Op::PutObjectTagging, Op::DeleteObjectTagging, Op::PutObjectAcl] {
        send_sample(&fixture, op, &upload, "carol").await.assert_status(403, "AccessDenied");
        let response = send_sample(&fixture, op, &upload, "bob").await;
        assert!(response.code.is_empty(), "{}: {response:?}", op.name());
    }
    fixture.send(call("DELETE", "/bucket/absent?tagging").user("carol")).await.assert_status(403, "AccessDenied");
    fixture.send(call("GET", "/bucket/k").user("bob")).await.assert_status(403, "AccessDenied");
}

#[tokio::test]
async fn native_acls_do_not_allow_changing_tags_that_a_policy_tests() {
    let (fixture, _) = fixture_with_acls().await;
    fixture.backend.state.lock().native_acl_users = Some(vec!["bob"]);
    for (key, status) in [("aws:username", 204), ("s3:ExistingObjectTag/class", 403)] {
        let statement = serde_json::json!({"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject",
            "Resource": "*", "Condition": {"StringEquals": {key: "secret"}}});
        let policy = serde_json::json!({"Statement": statement}).to_string();
        fixture.send(call("PUT", "/bucket?policy").body(policy)).await.assert_status(204, "");
        assert_eq!(fixture.send(call("DELETE", "/bucket/k?tagging").user("bob")).await.status, status);
    }
}

#[tokio::test]
async fn identity_policies_can_match_existing_object_tags() {
    let (fixture, _) = fixture_with_acls().await;
    fixture.send(call("PUT", "/bucket/secret").header("x-amz-tagging", "secret=yes").body("x")).await.ok();
    fixture.put("plain", "x").await;
    let deny = r#"{"Effect": "Deny", "Action": "s3:GetObject", "Resource": "*",
                   "Condition": {"StringEquals": {"s3:ExistingObjectTag/secret": "yes"}}}"#;
    let statements = format!(r#"{{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}}, {deny}"#);
    let get = |key: &str| call("GET", format!("/bucket/{key}")).user("bob").with_policy(statements.clone());
    fixture.send(get("plain")).await.ok();
    fixture.send(get("secret")).await.assert_status(403, "AccessDenied");
}

/// Authorizing a plain PUT or GET needs no extra RPC: the bucket is cached, and the object's lookup returns the rest.
#[tokio::test]
async fn authorization_needs_no_extra_rpc() {
    for acls in [false, true] {
        let fixture = match acls {
            true => fixture_with_acls().await.0,
            false => Fixture::with_config(|config| config.memory_max = ByteSize::mib(64)).await,
        };
        fixture.put("k", Bytes::from(vec![7; PART])).await;
        fixture.get("k").await.ok();
        let before = fixture.backend.state.lock().calls.clone();
        fixture.put("k", "x").await;
        fixture.get("k").await.ok();
        let mut after = fixture.backend.state.lock().calls.clone();
        for (name, count) in before {
            after.entry(name).and_modify(|after| *after -= count);
        }
        after.retain(|_, count| *count > 0);
        let after: Vec<_> = after.into_iter().collect();
        assert_eq!(after, [("commit_key", 1), ("lookup_key", 1), ("reader", 1), ("writer", 1)]);
    }
}

/// Where the S3 rules grant nothing, the gateway asks the OM instead of refusing. The results must be the same.
#[test]
fn native_acls_that_allow_nothing_change_no_decision() {
    HAS_NATIVE_ACLS.set(true);
    only_the_owner_has_access_by_default();
    every_operation_needs_its_own_action();
    every_operation_needs_its_own_action_in_identity_policies();
    tenants_are_isolated();
    version_id_requires_a_separate_action();
    copy_requires_read_access_to_source();
    rename_requires_read_and_delete_on_source();
    delete_objects_authorizes_each_key_separately();
    locks_need_actions_of_their_own();
    append_needs_no_permission_for_existing_tags_and_locks();
    missing_key_is_revealed_only_with_list_permission();
    owning_a_link_grants_no_access_to_its_source_bucket();
    conditions_use_the_same_values_as_the_operation();
    snapshot_paths_do_not_bypass_a_deny();
    key_that_resembles_a_snapshot_path_keeps_its_acl();
    conditions_apply_to_values_from_any_source();
    append_to_another_users_inline_object_requires_read_access();
    identity_policies_can_match_existing_object_tags();
    authorization_needs_no_extra_rpc();
    tag_count_and_lock_headers_need_actions_of_their_own();
    HAS_NATIVE_ACLS.set(false);
}

/// Replaces the policy of `bucket` with one that allows bob `actions`.
pub(super) async fn allow_bob(fixture: &Fixture, bucket: &str, actions: &[&str]) {
    let actions: Vec<String> = actions.iter().map(|action| format!("s3:{action}")).collect();
    let statement =
        serde_json::json!({"Effect": "Allow", "Principal": {"AWS": "bob"}, "Action": actions, "Resource": "*"});
    let policy = serde_json::json!({"Statement": statement}).to_string();
    fixture.send(call("PUT", format!("/{bucket}?policy")).body(policy)).await.assert_status(204, "");
}

#[tokio::test]
async fn tag_count_and_lock_headers_need_actions_of_their_own() {
    let fixture = Fixture::new().await;
    let put = (call("PUT", "/bucket/k").body("x").header("x-amz-tagging", "a=b"))
        .header("x-amz-object-lock-legal-hold", "ON")
        .header("x-amz-object-lock-mode", "GOVERNANCE")
        .header("x-amz-object-lock-retain-until-date", "2140-01-01T00:00:00Z");
    fixture.send(put).await.ok();
    let names = ["tagging-count", "object-lock-mode", "object-lock-retain-until-date", "object-lock-legal-hold"];
    for (action, expected) in [
        ("ListBucket", [false; 4]),
        ("GetObjectTagging", [true, false, false, false]),
        ("GetObjectRetention", [false, true, true, false]),
        ("GetObjectLegalHold", [false, false, false, true]),
    ] {
        allow_bob(&fixture, "bucket", &["GetObject", action]).await;
        for method in ["GET", "HEAD"] {
            let response = fixture.send(call(method, "/bucket/k").user("bob")).await.ok();
            assert_eq!(names.map(|name| response.header(&format!("x-amz-{name}")).is_some()), expected, "{action}");
        }
    }
}
