//! Listing tests: individual responses, and complete paginated listings compared with a simple model.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::test_support::{Fixture, TestResponse, call};
use crate::route::percent_encode;

const LIST: &str = "ListBucketResult";

fn url(text: &str) -> String {
    let mut out = Vec::new();
    percent_encode(text.as_bytes(), false, &mut out);
    String::from_utf8(out).unwrap()
}

fn keys(response: &TestResponse, root: &str) -> Vec<String> {
    response.texts(root, "Key")
}

/// Returns the common prefixes. Skips the first `Prefix` element, which echoes the request.
fn common_prefixes(response: &TestResponse, root: &str) -> Vec<String> {
    response.texts(root, "Prefix").split_off(1)
}

async fn fixture_with_keys(keys: &[&str]) -> Fixture {
    let fixture = Fixture::new().await;
    for key in keys {
        fixture.put(&url(key), "x").await;
    }
    fixture
}

#[tokio::test]
async fn responses_contain_expected_elements() {
    let fixture = fixture_with_keys(&["a b", "a+b/c", "a+b/d", "z"]).await;
    let v1 = fixture.send(call("GET", "/bucket?prefix=a&delimiter=/&max-keys=1&marker=a")).await.ok();
    assert_eq!((keys(&v1, LIST), common_prefixes(&v1, LIST)), (vec!["a b".to_owned()], vec![]));
    for (name, value) in [
        ("Name", "bucket"),
        ("Marker", "a"),
        ("NextMarker", "a b"),
        ("MaxKeys", "1"),
        ("Delimiter", "/"),
        ("IsTruncated", "true"),
        ("LastModified", "1994-11-06T08:49:37.000Z"),
        ("ETag", "\"9dd4e461268c8034f5c8564e155c67a6\""),
        ("Size", "1"),
        ("StorageClass", "STANDARD"),
        ("ID", "alice"),
        ("ChecksumAlgorithm", "CRC64NVME"),
    ] {
        assert_eq!(v1.text(LIST, name), value, "{name}");
    }
    let plain = fixture.send(call("GET", "/bucket?max-keys=1")).await.ok();
    assert!(plain.texts(LIST, "NextMarker").is_empty(), "without a delimiter the last key is the marker");

    let v2 = "/bucket?list-type=2&prefix=a&delimiter=/&encoding-type=url";
    let response = fixture.send(call("GET", v2)).await.ok();
    assert_eq!(
        (keys(&response, LIST), common_prefixes(&response, LIST)),
        (vec!["a%20b".to_owned()], vec!["a%2Bb/".to_owned()])
    );
    assert_eq!((response.text(LIST, "KeyCount"), response.text(LIST, "EncodingType")), ("2".into(), "url".into()));
    assert!(response.texts(LIST, "Owner").is_empty() && response.texts(LIST, "NextContinuationToken").is_empty());
    let owned = fixture.send(call("GET", format!("{v2}&fetch-owner=true"))).await.ok();
    assert_eq!(owned.text(LIST, "ID"), "alice");

    let none = fixture.send(call("GET", "/bucket?list-type=2&max-keys=0&start-after=a")).await.ok();
    assert_eq!((none.text(LIST, "IsTruncated"), none.text(LIST, "KeyCount")), ("false".into(), "0".into()));
    assert_eq!(none.text(LIST, "StartAfter"), "a");
    let versions = fixture.send(call("GET", "/bucket?versions&max-keys=1")).await.ok();
    let root = "ListVersionsResult";
    for (name, value) in [("Key", "a b"), ("VersionId", "null"), ("IsLatest", "true"), ("NextKeyMarker", "a b")] {
        assert_eq!(versions.text(root, name), value, "{name}");
    }
}

#[tokio::test]
async fn validates_parameters() {
    let fixture = fixture_with_keys(&["a", "b"]).await;
    for parameters in [
        "max-keys=blah",
        "max-keys=-1",
        "max-keys=2147483648",
        "encoding-type=base64",
        "list-type=2&continuation-token=",
        "list-type=2&continuation-token=garbage",
        "list-type=2&continuation-token=YWFhYWFhYWFhYWFhYWFhYWFhYQ",
        "versions&version-id-marker=x",
    ] {
        fixture.send(call("GET", format!("/bucket?{parameters}"))).await.assert_status(400, "InvalidArgument");
    }
    for parameters in ["", "?list-type=2", "?max-keys=0", "?versions", "?uploads", "?uploads&max-uploads=0"] {
        fixture.send(call("GET", format!("/absent{parameters}"))).await.assert_status(404, "NoSuchBucket");
    }
    let response = fixture.send(call("GET", "/bucket?list-type=2&max-keys=1")).await.ok();
    let token = response.text(LIST, "NextContinuationToken");
    // The token takes precedence over `start-after`.
    let next = call("GET", format!("/bucket?list-type=2&start-after=z&continuation-token={token}"));
    let next = fixture.send(next).await.ok();
    assert_eq!((keys(&next, LIST), next.text(LIST, "ContinuationToken")), (vec!["b".to_owned()], token));
    fixture
        .send(call("GET", "/bucket?max-keys=5000"))
        .await
        .ok()
        .text(LIST, "MaxKeys")
        .eq("1000")
        .then_some(())
        .unwrap();
}

/// Returns the expected listing after `after`. The flag of each entry is true for a common prefix and false for a key.
fn model(keys: &BTreeSet<String>, prefix: &str, delimiter: &str, after: &str) -> Vec<(String, bool)> {
    let entry = |key: &str| match key[prefix.len()..].find(delimiter) {
        Some(at) if !delimiter.is_empty() => (key[..prefix.len() + at + delimiter.len()].to_owned(), true),
        _ => (key.to_owned(), false),
    };
    let skipped_prefix = after.starts_with(prefix).then(|| entry(after)).filter(|(_, common)| *common);
    let mut entries: Vec<(String, bool)> = keys
        .iter()
        .filter(|key| key.starts_with(prefix) && key.as_str() > after)
        .map(|key| entry(key))
        .filter(|entry| Some(entry) != skipped_prefix.as_ref())
        .collect();
    entries.dedup();
    entries
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum ListApi {
    V1,
    V2,
    Versions,
}

/// Collects all entries of a listing, page by page.
async fn list_all(fixture: &Fixture, api: ListApi, parameters: &str, after: &str, limit: usize) -> Vec<(String, bool)> {
    let mut all = Vec::new();
    let (root, start) = match api {
        ListApi::V1 => (LIST, "marker"),
        ListApi::V2 => (LIST, "start-after"),
        ListApi::Versions => ("ListVersionsResult", "key-marker"),
    };
    let mut position = format!("{start}={}", url(after));
    let kind = match api {
        ListApi::V1 => "",
        ListApi::V2 => "list-type=2&",
        ListApi::Versions => "versions&",
    };
    for _ in 0..200 {
        let page =
            fixture.send(call("GET", format!("/bucket?{kind}{parameters}&max-keys={limit}&{position}"))).await.ok();
        let mut entries: Vec<(String, bool)> = keys(&page, root).into_iter().map(|key| (key, false)).collect();
        entries.extend(common_prefixes(&page, root).into_iter().map(|common| (common, true)));
        entries.sort();
        assert!(entries.len() <= limit);
        if api == ListApi::V2 {
            assert_eq!(page.text(root, "KeyCount"), entries.len().to_string());
        }
        let last = entries.last().map(|(name, _)| name.clone());
        all.extend(entries);
        if page.text(root, "IsTruncated") == "false" {
            return all;
        }
        position = match api {
            ListApi::V1 => {
                let next = page.texts(root, "NextMarker").pop().or(last).unwrap();
                format!("marker={}", url(&next))
            }
            ListApi::V2 => format!("continuation-token={}", page.text(root, "NextContinuationToken")),
            ListApi::Versions => format!("key-marker={}", url(&page.text(root, "NextKeyMarker"))),
        };
    }
    panic!("the listing did not end after 200 pages");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]
    #[test]
    fn paginated_listing_matches_model(
        keys in proptest::collection::btree_set("[ab/+]{1,5}", 0..12),
        prefix in "[ab/]{0,2}",
        delimiter in proptest::sample::select(vec!["", "/", "a", "ab", "b/"]),
        after in "[ab/+]{0,3}",
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let names: Vec<&str> = keys.iter().map(String::as_str).collect();
            let fixture = fixture_with_keys(&names).await;
            let expected = model(&keys, &prefix, delimiter, &after);
            let parameters = format!("prefix={}&delimiter={}", url(&prefix), url(delimiter));
            for api in [ListApi::V1, ListApi::V2, ListApi::Versions] {
                for limit in [1, 2, 3, 1000] {
                    let listed = list_all(&fixture, api, &parameters, &after, limit).await;
                    assert_eq!(listed, expected, "{api:?} by {limit}");
                }
            }
        });
    }
}
