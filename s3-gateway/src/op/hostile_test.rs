//! Tests every routed operation with malicious documents, false content lengths and path traversal attempts.

use super::admit_test::{open, sample, state};
use super::test_support::{Call, base64_md5, call};
use crate::route::{Op, every_request};

/// Returns a sample request, and its body, for each operation that reads a body.
fn with_bodies(upload: &str) -> Vec<(Op, Call, String)> {
    let mut all = Vec::new();
    for op in Op::ALL.iter().copied() {
        let mut plain = sample(op, upload).0;
        plain.headers.remove("x-amz-acl");
        plain.headers.remove("content-md5");
        let plain = match op {
            Op::CreateBucket => plain.body("<CreateBucketConfiguration/>"),
            Op::PutBucketAcl | Op::PutObjectAcl => plain.body("<AccessControlPolicy/>"),
            Op::PostObject => plain.user(""),
            _ => plain,
        };
        match plain.body.first().map(|bytes| String::from_utf8_lossy(bytes).into_owned()) {
            Some(body) => all.push((op, plain, body)),
            None => assert!(!op.checks_body(), "the sample of {op:?} has no body"),
        }
    }
    all
}

fn carrying(plain: &Call, body: &str) -> Call {
    plain.clone().header("content-md5", base64_md5(body.as_bytes())).body(body.to_owned())
}

#[tokio::test]
async fn no_document_has_entities_or_any_depth() {
    let (fixture, upload) = open().await;
    let before = state(&fixture);
    for (op, plain, body) in with_bodies(&upload) {
        let Some(rest) = body.strip_prefix('<') else { continue };
        let root = rest.split(['/', '>']).next().unwrap();
        for (document, why) in [
            (format!("<!DOCTYPE {root} [<!ENTITY a 'a'><!ENTITY b '&a;&a;'>]>{body}"), "document type"),
            (format!("<!DOCTYPE {root} [<!ENTITY a SYSTEM 'file:///etc/passwd'>]>{body}"), "document type"),
            (format!("<{root}>&a;</{root}>"), "the entity"),
            (format!("<{root}>{}{}</{root}>", "<a>".repeat(100), "</a>".repeat(100)), "too many elements"),
        ] {
            let answer = fixture.send(carrying(&plain, &document)).await;
            assert_eq!(answer.status, 400, "{op:?} {document}: {answer:?}");
            assert!(answer.one("Error", "Message").contains(why), "{op:?} {document}: {answer:?}");
        }
    }
    assert_eq!(state(&fixture), before);
}

#[tokio::test]
async fn no_body_has_another_length_than_it_says() {
    let (fixture, upload) = open().await;
    // The PostObject sample is anonymous, so it needs a publicly writable bucket.
    fixture.send(call("PUT", "/bucket?acl").header("x-amz-acl", "public-read-write")).await.ok();
    let before = state(&fixture);
    for (op, plain, body) in with_bodies(&upload) {
        for length in [0, body.len() - 1, body.len() + 1, 1 << 50] {
            let answer = fixture.send(carrying(&plain, &body).header("content-length", length.to_string())).await;
            let is_refused = matches!(answer.code, "IncompleteBody" | "EntityTooLarge" | "MaxMessageLengthExceeded");
            assert!(is_refused, "{op:?} of {length}: {answer:?}");
        }
    }
    assert_eq!(state(&fixture), before);
}

/// One user owns both buckets, so authorization would not hide a successful path traversal.
#[tokio::test]
async fn no_path_leads_into_another_bucket() {
    let (fixture, upload) = open().await;
    let etag = fixture.put("k", "treasure").await.etag();
    fixture.send(call("PUT", "/own")).await.ok();
    fixture.send(call("PUT", "/own/k").body("x")).await.ok();
    let before = state(&fixture);
    for trick in
        ["/", "/.", "/..", "/own/..", "/own/%2e%2e", "/own%2F..", "/own/a%5C..%5C..", "/own/%00/../..", "/own/%c0%ae."]
    {
        let mut calls: Vec<Call> = Op::ALL.iter().map(|op| sample(*op, &upload).0).collect();
        calls.extend(every_request().map(|(method, target, _)| call(method, target)));
        for hostile in &mut calls {
            hostile.uri.insert_str(0, trick);
        }
        let source = format!("{trick}/bucket/k");
        let keys = format!("<Delete><Object><Key>{}</Key></Object></Delete>", source.trim_start_matches("/own/"));
        calls.push(call("PUT", "/own/copy").header("x-amz-copy-source", &source));
        calls.push(call("PUT", "/own/moved?renameObject").header("x-amz-rename-source", &source));
        calls.push(carrying(&call("POST", "/own?delete"), &keys));
        for hostile in calls {
            let answer = fixture.send(hostile.clone()).await;
            let told = format!("{}: {answer:?}", hostile.uri);
            assert_ne!(answer.status, 500, "{told}");
            assert!(!told.contains(etag.trim_matches('"')), "{told}");
            assert_eq!(state(&fixture), before, "{told}");
        }
    }
}
