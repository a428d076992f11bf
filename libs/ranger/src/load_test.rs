//! Tests of documents that are malformed, too large or of another kind.

use serde_json::{Value, json};

use crate::engine_test::{allow, deny, read, with};
use crate::json::LIST_MAX;
use crate::{DOCUMENT_MAX, Documents, Effect, Engine, Event, Kind, Outcome, Request, Versions};

fn download() -> Value {
    json!({"serviceName": "dev", "policyVersion": 3, "serviceDef": {"name": "hdfs", "resources": [{"name": "path"}]}})
}

fn parse(policies: &Value) -> Result<Engine, crate::Error> {
    Engine::parse(Documents { policies: policies.to_string().as_bytes(), ..Documents::default() })
}

#[track_caller]
fn check_refused(result: Result<Engine, crate::Error>, document: &str, cause: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(&format!("Ranger {document}:")) && error.contains(cause), "{error}");
}

#[test]
fn download_of_an_empty_service_is_accepted() {
    let policies = with(download(), "policies", Value::Null).to_string();
    let (roles, tags) = (Some(&br#"{"roleVersion": 4}"#[..]), Some(&br#"{"tagVersion": 5, "isDelta": false}"#[..]));
    let engine = Engine::parse(Documents { policies: policies.as_bytes(), roles, tags }).unwrap();
    assert_eq!((engine.kind(), engine.service(), engine.policy_count()), (Kind::Hdfs, "dev", 0));
    assert_eq!(engine.versions(), Versions { policies: 3, roles: 4, tags: 5 });
}

#[test]
fn other_documents_cannot_pass_for_an_empty_service() {
    let other_service = with(allow("/", "alice"), "service", "second".into());
    for (policies, cause) in [
        (json!({}), "neither"),
        (json!([]), "serviceType"),
        (json!(null), "malformed"),
        (json!({"statusCode": 1, "msgDesc": "no such service"}), "neither"),
        (json!({"policies": []}), "serviceType"),
        (json!({"policies": [{"serviceType": "hive"}]}), "`hive`"),
        (json!({"policies": [allow("#PII", "alice")]}), "`tag`"),
        (json!({"policies": [allow("/", "alice"), other_service]}), "export one service"),
        (with(download(), "policies", json!({})), "malformed"),
        (with(download(), "policyVersion", json!(null)), "neither"),
        (with(download(), "serviceName", json!(null)), "serviceName"),
        (with(download(), "serviceDef", json!({"name": "hive"})), "`hive`"),
        (with(download(), "serviceDef", json!({"name": "ozone"})), "lacks the resource `volume`"),
        (with(download(), "policyDeltas", json!([])), "only changes"),
        (with(download(), "policyDeltas", json!([{}])), "only changes"),
        (with(download(), "securityZones", json!({"z": {"policyDeltas": [{}]}})), "only changes"),
    ] {
        check_refused(parse(&policies), "policies", cause);
    }
    let text = download().to_string();
    let documents = Documents { policies: text.as_bytes(), ..Documents::default() };
    for length in 0..text.len() {
        check_refused(
            Engine::parse(Documents { policies: &text.as_bytes()[..length], ..documents }),
            "policies",
            "malformed",
        );
    }
    for bad in ["", "{}", "<html>", &text, r#"{"tagVersion": 2, "isDelta": true}"#] {
        check_refused(Engine::parse(Documents { roles: Some(bad.as_bytes()), ..documents }), "roles", "");
        check_refused(Engine::parse(Documents { tags: Some(bad.as_bytes()), ..documents }), "tags", "");
    }
}

#[test]
fn export_without_tag_policies_denies_tagged_resources() {
    let resources = json!([{"id": 1, "resourceElements": {"path": {"values": ["/pii"], "isRecursive": true}}}]);
    let tags = json!({"tags": {"1": {"type": "PII"}}, "serviceResources": resources, "resourceToTagIds": {"1": [1]}});
    let (open, no_tags) = (with(allow("/", "alice"), "policyPriority", 1.into()), json!({"tagVersion": 1}));
    let mut complete = with(download(), "policies", json!([open]));
    complete["serviceDef"]["resources"][0]["matcher"] =
        "org.apache.ranger.plugin.resourcematcher.RangerPathResourceMatcher".into();
    for (policies, tags, is_denied) in [
        (json!({"policies": [open]}), &tags, true),
        (json!([open]), &tags, true),
        (json!({"policies": [open]}), &no_tags, false),
        (json!({"policies": [open, deny("#PII", "bob")]}), &tags, false),
        // A download shows that the service has no tag policies.
        (complete, &tags, false),
    ] {
        let [policies, tags] = [&policies, tags].map(|it| it.to_string().into_bytes());
        let engine = Engine::parse(Documents { policies: &policies, roles: None, tags: Some(&tags) }).unwrap();
        let outcomes = ["/pii/f", "/other"].map(|path| engine.decide(&read(path)).outcome);
        assert_eq!(outcomes, [if is_denied { Outcome::Denied } else { Outcome::Allowed }, Outcome::Allowed]);
        assert!(!is_denied || engine.outcome_below(&read("/")) != Some(Outcome::Allowed));
        let effects = Vec::from_iter(engine.findings().iter().map(|finding| finding.effect));
        assert_eq!(effects, Vec::from_iter(is_denied.then_some(Effect::DeniesUnconditionally)));
    }
}

#[test]
fn exports_of_each_form_name_their_service_and_their_omissions() {
    let untyped = |policy| with(policy, "serviceType", Value::Null);
    let (path, tag) = (allow("/", "alice"), deny("#PII", "bob"));
    let old = json!({"policies": [untyped(path.clone()), untyped(tag)]});
    let all = "tag policies, security zones, superusers, audit filters";
    for (policies, kind, count, omissions) in [
        (json!([path]), Kind::Hdfs, 1, &*format!("{all}, further pages of policies")),
        (old, Kind::Hdfs, 2, "security zones, superusers, audit filters"),
        (json!({"policies": [untyped(allow("v b k", "alice"))]}), Kind::Ozone, 1, all),
        (download(), Kind::Hdfs, 0, ""),
    ] {
        let engine = parse(&policies).unwrap();
        assert_eq!((engine.kind(), engine.policy_count(), &*engine.omissions().join(", ")), (kind, count, omissions));
    }
    let hive = json!({"service": "hive", "resources": {"database": {"values": ["*"]}}});
    check_refused(parse(&json!([hive])), "policies", "serviceType");
    check_refused(parse(&json!([untyped(path), hive])), "policies", "export one service");
}

#[test]
fn sizes_are_limited() {
    let text = download().to_string();
    let documents = Documents { policies: text.as_bytes(), ..Documents::default() };
    let huge = vec![0; DOCUMENT_MAX + 1];
    check_refused(Engine::parse(Documents { policies: &huge, ..documents }), "policies", "exceed");
    check_refused(Engine::parse(Documents { policies: &huge[1..], ..documents }), "policies", "malformed");
    check_refused(Engine::parse(Documents { tags: Some(&huge), ..documents }), "tags", "exceed");
    let with_ids = |count: usize| {
        let tags = format!(r#"{{"tagVersion": 1, "resourceToTagIds": {{"1": [{}1]}}}}"#, "1,".repeat(count - 1));
        Engine::parse(Documents { tags: Some(tags.as_bytes()), ..documents })
    };
    with_ids(LIST_MAX).unwrap();
    check_refused(with_ids(LIST_MAX + 1), "tags", "more than");
    let nested = r#"{"tagPolicies":"#.repeat(100_000);
    check_refused(Engine::parse(Documents { policies: nested.as_bytes(), ..documents }), "policies", "recursion");
}

#[test]
fn unsupported_definitions_and_zones_fail_closed() {
    let mut policies = with(download(), "policies", json!([allow("/a", "alice"), deny("/b", "bob")]));
    policies["securityZones"] = json!({"z": {"resources": [{"path": ["/z"]}], "policies": [deny("/z", "carol")]}});
    policies["serviceDef"]["resources"][0]["matcher"] = "com.example.Matcher".into();
    policies["serviceDef"]["contextEnrichers"] = json!([{"enricher": "com.example.Enricher"}]);
    policies["serviceConfig"] = json!({"ranger.plugin.audit.filters": "[{'"});
    let engine = parse(&policies).unwrap();
    for (user, outcome) in [("alice", Outcome::Undetermined), ("bob", Outcome::Denied), ("carol", Outcome::Denied)] {
        assert_eq!(engine.decide(&Request { user, ..read("/a") }).outcome, outcome);
    }
    assert_eq!(engine.findings().iter().filter(|finding| finding.effect == Effect::Ignored).count(), 2);
}

#[test]
fn fuzz_documents() {
    let words: &[&[u8]] =
        &[b"*", b"?", b"{USER}", b"${{", b"\\\\", "é😀".as_bytes(), b"null", b"[]", b"{}", b"GMT+", b"'"];
    ozone_fuzz::fuzz(concat!(env!("CARGO_MANIFEST_DIR"), "/corpus"), words, |bytes| {
        // One object has the members of all three documents.
        let engine = Engine::parse(Documents { policies: bytes, roles: Some(bytes), tags: Some(bytes) }).ok()?;
        let outcomes = ["/", "/d/é😀.txt", "v", "v b", "v b d/é😀"].map(|resource| {
            let request = Request { address: "10.0.0.1".parse().ok(), ..read(resource) };
            let decision = engine.decide(&request);
            let event = Event { is_allowed: true, operation: "open", id: &"", host: "" };
            (decision.outcome, engine.outcome_below(&request), engine.audit_line(&request, decision, &event).is_some())
        });
        Some((outcomes, engine.findings().len()))
    });
}
