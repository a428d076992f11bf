//! Tests every routed operation with malicious documents, false content lengths and path traversal attempts.

use super::authorize_test::{dump_state, fixture_with_acls, sample_request};
use super::test_support::{Call, base64_md5, call};
use crate::route::{Op, every_request};

/// Returns a sample request, and its body, for each operation that reads a body.
fn requests_with_bodies(upload: &str) -> Vec<(Op, Call, String)> {
    let mut all = Vec::new();
    for op in Op::ALL.iter().copied() {
        let mut request = sample_request(op, upload).0;
        request.headers.remove("x-amz-acl");
        request.headers.remove("content-md5");
        let request = match op {
            Op::CreateBucket => request.body("<CreateBucketConfiguration/>"),
            Op::PutBucketAcl | Op::PutObjectAcl => request.body("<AccessControlPolicy/>"),
            Op::PostObject => request.user(""),
            _ => request,
        };
        match request.body.first().map(|bytes| String::from_utf8_lossy(bytes).into_owned()) {
            Some(body) => all.push((op, request, body)),
            None => assert!(!op.checks_body(), "the sample of {op:?} has no body"),
        }
    }
    all
}

fn with_body(request: &Call, body: &str) -> Call {
    request.clone().header("content-md5", base64_md5(body.as_bytes())).body(body.to_owned())
}

#[tokio::test]
async fn rejects_entities_and_deep_nesting_in_all_documents() {
    let (fixture, upload) = fixture_with_acls().await;
    let before = dump_state(&fixture);
    for (op, request, body) in requests_with_bodies(&upload) {
        let Some(rest) = body.strip_prefix('<') else { continue };
        let root = rest.split(['/', '>']).next().unwrap();
        for (document, reason) in [
            (format!("<!DOCTYPE {root} [<!ENTITY a 'a'><!ENTITY b '&a;&a;'>]>{body}"), "document type"),
            (format!("<!DOCTYPE {root} [<!ENTITY a SYSTEM 'file:///etc/passwd'>]>{body}"), "document type"),
            (format!("<{root}>&a;</{root}>"), "the entity"),
            (format!("<{root}>{}{}</{root}>", "<a>".repeat(100), "</a>".repeat(100)), "too many elements"),
        ] {
            let response = fixture.send(with_body(&request, &document)).await;
            assert_eq!(response.status, 400, "{op:?} {document}: {response:?}");
            assert!(response.text("Error", "Message").contains(reason), "{op:?} {document}: {response:?}");
        }
    }
    assert_eq!(dump_state(&fixture), before);
}

#[tokio::test]
async fn rejects_bodies_with_wrong_content_length() {
    let (fixture, upload) = fixture_with_acls().await;
    // The PostObject sample is anonymous, so it needs a publicly writable bucket.
    fixture.send(call("PUT", "/bucket?acl").header("x-amz-acl", "public-read-write")).await.ok();
    let before = dump_state(&fixture);
    for (op, request, body) in requests_with_bodies(&upload) {
        for length in [0, body.len() - 1, body.len() + 1, 1 << 50] {
            let response = fixture.send(with_body(&request, &body).header("content-length", length.to_string())).await;
            let is_rejected = matches!(response.code, "IncompleteBody" | "EntityTooLarge" | "MaxMessageLengthExceeded");
            assert!(is_rejected, "{op:?} of {length}: {response:?}");
        }
    }
    assert_eq!(dump_state(&fixture), before);
}

/// One user owns both buckets, so authorization would not hide a successful path traversal.
#[tokio::test]
async fn paths_cannot_escape_their_bucket() {
    let (fixture, upload) = fixture_with_acls().await;
    let etag = fixture.put("k", "treasure").await.etag();
    fixture.send(call("PUT", "/own")).await.ok();
    fixture.send(call("PUT", "/own/k").body("x")).await.ok();
    let before = dump_state(&fixture);
    for traversal in
        ["/", "/.", "/..", "/own/..", "/own/%2e%2e", "/own%2F..", "/own/a%5C..%5C..", "/own/%00/../..", "/own/%c0%ae."]
    {
        let mut calls: Vec<Call> = Op::ALL.iter().map(|op| sample_request(*op, &upload).0).collect();
        calls.extend(every_request().map(|(method, target, _)| call(method, target)));
        for hostile in &mut calls {
            hostile.uri.insert_str(0, traversal);
        }
        let source = format!("{traversal}/bucket/k");
        let keys = format!("<Delete><Object><Key>{}</Key></Object></Delete>", source.trim_start_matches("/own/"));
        calls.push(call("PUT", "/own/copy").header("x-amz-copy-source", &source));
        calls.push(call("PUT", "/own/moved?renameObject").header("x-amz-rename-source", &source));
        calls.push(with_body(&call("POST", "/own?delete"), &keys));
        for hostile in calls {
            let response = fixture.send(hostile.clone()).await;
            let details = format!("{}: {response:?}", hostile.uri);
            assert_ne!(response.status, 500, "{details}");
            assert!(!details.contains(etag.trim_matches('"')), "{details}");
            assert_eq!(dump_state(&fixture), before, "{details}");
        }
    }
}
