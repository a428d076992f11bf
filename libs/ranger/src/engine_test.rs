//! Tests of decisions and audit lines. `scripts/ranger-engine.sh` compares far more cases with Ranger's own engine.

use serde_json::{Value, json};

use crate::Outcome::{Allowed, Denied, Undetermined};
use crate::{Access, Documents, Effect, Engine, Event, Outcome, Request, Resource};

/// 2026-01-15 00:00:00 in UTC.
const NOW_MS: u64 = 1_768_435_200_000;

/// Returns items that give `read` to a user, or with `@` to a group, or with `%` to a role.
pub(crate) fn items(name: &str) -> Value {
    let (class, name) = match name.split_at(1) {
        ("@", group) => ("groups", group),
        ("%", role) => ("roles", role),
        _ => ("users", name),
    };
    json!([{class: [name], "accesses": [{"type": "read"}]}])
}

pub(crate) fn with(mut object: Value, name: &str, value: Value) -> Value {
    object[name] = value;
    object
}

/// Returns an exported policy for a recursive path, for `volume bucket key`, or for `#tag`.
pub(crate) fn policy(resource: &str, part: &str, name: &str) -> Value {
    let (service, resources) = match resource.split_at(1) {
        ("/", _) => ("hdfs", json!({"path": {"values": [resource], "isRecursive": true}})),
        ("#", tag) => ("tag", json!({"tag": {"values": [tag]}})),
        _ => {
            let levels = ["volume", "bucket", "key"].into_iter().zip(resource.split(' '));
            ("ozone", levels.map(|(level, value)| (level, json!({"values": [value]}))).collect())
        }
    };
    json!({"serviceType": service, "service": service, "name": resource, "resources": resources, part: items(name)})
}

pub(crate) fn allow(resource: &str, name: &str) -> Value {
    policy(resource, "policyItems", name)
}

pub(crate) fn deny(resource: &str, name: &str) -> Value {
    policy(resource, "denyPolicyItems", name)
}

fn overriding(policy: Value) -> Value {
    with(policy, "policyPriority", 1.into())
}

/// Compiles an export. The group `eng` has the role `inner`, and through it `outer`. `/pii` has the tag `PII`.
pub(crate) fn engine(policies: &[Value]) -> Engine {
    let roles = json!({"rangerRoles": [
        {"name": "inner", "groups": [{"name": "eng"}], "roles": [{"name": "outer"}]},
        {"name": "outer", "roles": [{"name": "inner"}]},
    ]});
    let tags = json!({
        "tags": {"1": {"type": "PII", "attributes": {"expiry_date": "2026/01/15"}}},
        "serviceResources": [{"id": 1, "resourceElements": {"path": {"values": ["/pii"], "isRecursive": true}}}],
        "resourceToTagIds": {"1": [1]},
    });
    // Without any policy of a tag service, an export denies all tagged resources.
    let policies = [policies, &[with(allow("#unused", "alice"), "isEnabled", false.into())]].concat();
    let [policies, roles, tags] = [json!({"policies": policies}), roles, tags].map(|it| it.to_string().into_bytes());
    Engine::parse(Documents { policies: &policies, roles: Some(&roles), tags: Some(&tags) }).unwrap()
}

/// Returns Alice's request to read a path or `volume bucket key`.
pub(crate) fn read(resource: &str) -> Request<'_> {
    static GROUPS: std::sync::LazyLock<[String; 1]> = std::sync::LazyLock::new(|| ["eng".into()]);
    let resource = match Vec::from_iter(resource.split(' '))[..] {
        [volume, bucket, key] => Resource::Key(volume, bucket, key.as_bytes()),
        [volume, bucket] => Resource::Bucket(volume, bucket),
        _ if resource.starts_with('/') => Resource::Path(resource.as_bytes()),
        _ => Resource::Volume(resource),
    };
    Request {
        user: "alice",
        groups: &*GROUPS,
        unconfirmed_groups: &[],
        owner: "",
        resource,
        access: Access::Read,
        time_ms: NOW_MS,
        address: None,
    }
}

#[track_caller]
fn check(policies: &[Value], request: Request<'_>, expected: Outcome) {
    assert_eq!(engine(policies).decide(&request).outcome, expected, "{} {request:?}", json!(policies));
}

#[test]
fn resources_match_as_in_ranger() {
    for (pattern, resource, matches) in [
        ("/d", "/d", true),
        ("/d", "/d/e/f", true),
        ("/d", "/de", false),
        ("/d", "/D", false),
        ("/d/", "/d", false),
        ("/", "/", true),
        ("/*/x", "/a/b/x/y", true),
        ("/*/x", "/a/xy", false),
        ("/?", "/é", true),
        ("/??", "/😀", true),
        ("/user/{USER}", "/user/alice/f", true),
        ("/user/{USER}", "/user/bob", false),
        ("/\\{USER}", "/{USER}", true),
        ("v b Dir/*", "v B dIR/é", true),
        ("v b É", "v b é", true),
        ("v b *", "V b k", false),
        ("v b dir", "v b dir/f", false),
        ("v b *", "v b", true),
        ("v b *", "v", false),
        ("v * *", "v", true),
        ("v b dir/*", "v b", false),
        ("v b", "v b k", false),
    ] {
        check(&[allow(pattern, "alice")], read(resource), if matches { Allowed } else { Undetermined });
    }
    check(&[allow("/", "alice")], read("v b k"), Denied);
}

#[test]
fn priorities_denies_and_exceptions_decide_in_order() {
    let (allows, denies) = (allow("/pii", "@eng"), deny("/", "%outer"));
    let (tag_allows, tag_denies) = (allow("#PII", "alice"), deny("#PII", "@public"));
    let only_bob = with(allow("/pii", "bob"), "isDenyAllElse", true.into());
    for (policies, expected) in [
        (vec![allows.clone(), denies.clone()], Denied),
        (vec![overriding(allows.clone()), denies.clone()], Allowed),
        (vec![allows.clone(), with(denies.clone(), "isEnabled", false.into())], Allowed),
        (vec![allows.clone(), with(denies.clone(), "denyExceptions", items("alice"))], Allowed),
        (vec![with(allows.clone(), "denyExceptions", items("alice")), denies.clone()], Denied),
        (vec![with(allows.clone(), "allowExceptions", items("alice"))], Undetermined),
        (vec![allows.clone(), only_bob], Denied),
        (vec![allow("/other", "bob"), tag_allows.clone()], Allowed),
        (vec![allows.clone(), tag_denies.clone()], Denied),
        (vec![overriding(allows.clone()), tag_denies.clone()], Allowed),
        (vec![overriding(with(allows.clone(), "denyPolicyItems", items("bob"))), tag_denies.clone()], Denied),
        (vec![overriding(allows), overriding(allow("/", "bob")), tag_denies], Denied),
        (vec![denies, overriding(allow("/", "bob")), tag_allows], Denied),
    ] {
        check(&policies, read("/pii/f"), expected);
    }
}

#[test]
fn an_unconfirmed_group_evades_no_deny_and_gains_no_allow() {
    let groups = ["eng".to_owned()];
    let request = Request { groups: &[], unconfirmed_groups: &groups, ..read("/a") };
    for name in ["@eng", "%outer"] {
        check(&[allow("/", name)], request, Undetermined);
        check(&[allow("/", "alice"), deny("/", name)], request, Denied);
        check(&[allow("/", "alice"), deny("/b", name)], request, Allowed);
        check(&[with(allow("/", "@public"), "allowExceptions", items(name))], request, Undetermined);
        check(&[with(deny("/", "@public"), "denyExceptions", items(name))], request, Denied);
    }
}

#[test]
fn another_letter_case_evades_no_deny_and_gains_no_allow() {
    let groups = ["ENG".to_owned()];
    let request = Request { user: "ALICE", groups: &groups, owner: "alice", ..read("/alice") };
    for name in ["alice", "@eng", "%outer", "{OWNER}"] {
        check(&[allow("/", name)], request, Undetermined);
        check(&[deny("/", name)], request, Denied);
        check(&[with(allow("/", "@public"), "allowExceptions", items(name))], request, Undetermined);
        check(&[with(deny("/", "@public"), "denyExceptions", items(name))], request, Denied);
    }
    check(&[allow("/{USER}", "{USER}")], request, Undetermined);
    check(&[deny("/{USER}", "{USER}")], request, Denied);
}

#[test]
fn odd_names_evade_no_deny() {
    for (pattern, key) in
        [("v b d/*", &b"D/\xff"[..]), ("v b *.Key", b"\xe2\x82.key"), ("v b ?", b"\xff"), ("v b ?", b"*")]
    {
        check(&[deny(pattern, "alice")], Request { resource: Resource::Key("v", "b", key), ..read("v") }, Denied);
    }
    check(&[allow("/u/{USER}*", "{USER}")], Request { user: "*", ..read("/u/bob") }, Undetermined);
    check(&[deny("/u/{USER}*", "{USER}")], Request { user: "b?b", ..read("/u/bob") }, Denied);
}

#[test]
fn file_macros_allow_only_files() {
    let policies = [allow("/t/{BASE_FILENAME}.txt", "alice")];
    check(&policies, Request { resource: Resource::File(b"/t/a.b.txt"), ..read("/") }, Allowed);
    check(&policies, read("/t/a.b.txt"), Undetermined);
}

#[test]
fn conditions_and_periods_limit_a_policy() {
    let from =
        |policy| with(policy, "conditions", json!([{"type": "ip-range", "values": ["10.1.*", "0:0:0:0:0:0:0:1"]}]));
    for (address, if_allow, if_deny) in [
        ("10.1.2.3", Allowed, Denied),
        ("::ffff:10.1.2.3", Allowed, Denied),
        ("::1", Allowed, Denied),
        ("10.11.2.3", Undetermined, Undetermined),
        ("none", Undetermined, Denied),
    ] {
        let request = Request { address: address.parse().ok(), ..read("/") };
        check(&[from(allow("/", "alice"))], request, if_allow);
        check(&[from(deny("/", "alice"))], request, if_deny);
    }
    let period =
        json!([{"startTime": "2026/01/15 01:00:00", "endTime": "2026/01/15 01:00:01", "timeZone": "Europe/Berlin"}]);
    let temporary = [with(allow("/", "alice"), "validitySchedules", period)];
    let after_expiry = json!([{"type": "accessed-after-expiry", "values": ["yes"]}]);
    let expiring = [allow("/", "alice"), with(deny("#PII", "@public"), "conditions", after_expiry)];
    for (time_ms, if_temporary, if_expiring) in [
        (NOW_MS - 1, Undetermined, Allowed),
        (NOW_MS, Allowed, Denied),
        (NOW_MS + 1000, Allowed, Denied),
        (NOW_MS + 1001, Undetermined, Denied),
        (u64::MAX, Undetermined, Denied),
    ] {
        check(&temporary, Request { time_ms, ..read("/pii") }, if_temporary);
        check(&expiring, Request { time_ms, ..read("/pii") }, if_expiring);
    }
}

#[test]
fn a_range_that_ranger_cannot_match_denies_but_allows_nothing() {
    for (range, inside, outside) in [
        ("10.0.0.0/8", "10.1.2.3", Some("11.0.0.1")),
        (" 10.0.0.1", "::ffff:10.0.0.1", Some("10.0.0.2")),
        ("::1", "::1", Some("::2")),
        ("2001:DB8::/32", "2001:db8::7", Some("10.0.0.1")),
        ("10.*.0.1", "10.1.0.1", None),
        ("2001:db8::*", "2001:db8::7", None),
        ("10.0.0.1-10.0.0.9", "10.0.0.5", None),
    ] {
        let from = |policy| with(policy, "conditions", json!([{"type": "ip-range", "values": [range]}]));
        let request = |address: &str| Request { address: address.parse().ok(), ..read("/") };
        check(&[from(deny("/", "alice"))], request(inside), Denied);
        check(&[from(allow("/", "alice"))], request(inside), Undetermined);
        if let Some(outside) = outside {
            check(&[from(deny("/", "alice"))], request(outside), Undetermined);
        }
        for policy in [deny("/", "alice"), allow("/", "alice")] {
            let engine = engine(&[from(policy)]);
            assert!(matches!(engine.findings(), [finding] if finding.feature.contains(range)), "{range}");
        }
    }
}

#[test]
fn unsupported_features_fail_closed_and_are_reported() {
    let script = json!([{"type": "expression", "values": ["true"]}]);
    let long = format!("/{}*", "*".repeat(crate::pattern::VALUE_MAX));
    for (member, value, feature) in [
        ("conditions", script.clone(), "the condition `expression`"),
        ("validitySchedules", json!([{"recurrences": [{}]}]), "a recurring schedule"),
        ("validitySchedules", json!([{"timeZone": "Mars"}]), "the time zone `Mars`"),
        ("validitySchedules", json!([{"endTime": "soon"}]), "the time `soon`"),
        ("resources", json!({"path": {"values": ["/${{USER.team}}"]}}), "expression"),
        ("resources", json!({"path": {"values": [long]}}), "longer than 4096 bytes"),
        ("resources", json!({"path": {}}), "without values"),
        ("resources", json!(7), "a malformed policy"),
        ("policyPriority", json!("high"), "a malformed policy"),
        ("zoneName", json!("sales"), "the zone `sales`"),
    ] {
        for (policy, outcome, effect) in [
            (allow("/", "alice"), Undetermined, Effect::GrantsNothing),
            (deny("/", "alice"), Denied, Effect::DeniesUnconditionally),
        ] {
            let engine = engine(&[with(policy, member, value.clone()), allow("/b", "bob")]);
            assert_eq!(engine.decide(&read("/d")).outcome, outcome, "{feature}");
            assert_eq!(engine.decide(&Request { user: "bob", ..read("/b") }).outcome, Allowed, "{feature}");
            let [finding] = engine.findings() else { panic!("{:?}", engine.findings()) };
            assert!(finding.feature.contains(feature), "{finding:?}");
            assert_eq!((&*finding.policy_name, finding.effect), ("/", effect));
        }
    }
    let exception = json!([with(items("alice")[0].take(), "conditions", script)]);
    check(&[with(allow("/", "alice"), "allowExceptions", exception.clone())], read("/"), Undetermined);
    check(&[with(deny("/", "alice"), "denyExceptions", exception)], read("/"), Denied);
    let unreadable = [allow("/", "alice"), with(allow("/d", "alice"), "denyPolicyItems", "bob".into())];
    check(&unreadable, read("/d"), Denied);
    check(&unreadable, read("/e"), Allowed);
    for ignored in [("policyType", json!(1)), ("resources", json!({"role": {"values": ["*"]}}))] {
        let engine = engine(&[with(deny("v", "alice"), ignored.0, ignored.1)]);
        assert_eq!((engine.policy_count(), engine.findings()[0].effect), (0, Effect::Ignored));
    }
}

#[test]
fn missing_roles_and_tags_fail_closed() {
    for (policy, outcome, needs) in [
        (allow("/", "%outer"), Undetermined, (true, false)),
        (deny("/", "%other"), Denied, (true, false)),
        (allow("#PII", "alice"), Undetermined, (false, true)),
        (deny("#PII", "alice"), Denied, (false, true)),
    ] {
        let policies = json!({"policies": [allow("/b", "bob"), policy]}).to_string();
        let engine = Engine::parse(Documents { policies: policies.as_bytes(), ..Documents::default() }).unwrap();
        assert_eq!(engine.decide(&read("/d")).outcome, outcome);
        assert_eq!((engine.needs_roles(), engine.needs_tags(), engine.findings().len()), (needs.0, needs.1, 1));
    }
}

#[test]
fn a_deny_applies_if_its_role_is_newer_than_the_document_of_roles() {
    let engine = engine(&[allow("/", "alice"), deny("/d", "%newer")]);
    assert_eq!((engine.decide(&read("/d")).outcome, engine.findings().len()), (Denied, 1));
}

#[test]
fn many_wildcards_take_polynomial_time() {
    let path = format!("/{}", "a".repeat(1000));
    check(&[allow(&format!("/{}b", "*a".repeat(500)), "alice")], read(&path), Undetermined);
}

#[test]
fn policy_with_more_combinations_than_the_index_holds_still_matches() {
    let values = json!({"values": Vec::from_iter((0..1000).map(|number| format!("{number}.")))});
    let resources = json!({"volume": values, "bucket": values, "key": values});
    let policies = [with(allow("v", "alice"), "resources", resources)];
    check(&policies, read("1. 22. 333."), Allowed);
    check(&policies, read("1. 22. 333"), Undetermined);
}

#[test]
fn audit_lines_have_rangers_format() {
    let policy = with(with(allow("/pii", "alice"), "id", 7.into()), "version", 2.into());
    let engine = engine(&[policy, with(allow("/quiet", "alice"), "isAuditEnabled", false.into())]);
    let line = |request: Request<'_>, is_allowed| {
        let event = Event { is_allowed, operation: "open", id: &"x-1", host: "om1" };
        engine
            .audit_line(&request, engine.decide(&request), &event)
            .map(|it| serde_json::from_str::<Value>(&it).unwrap())
    };
    let request = Request { address: "10.0.0.1".parse().ok(), time_ms: NOW_MS + 50, ..read("/pii/\n") };
    let expected = json!({
        "repoType": 1, "repo": "hdfs", "reqUser": "alice", "evtTime": "2026-01-15 00:00:00.050", "access": "open",
        "resource": "/pii/\n", "resType": "path", "action": "read", "result": 1, "agent": "hdfs", "policy": 7,
        "reason": "/pii/\n", "enforcer": "ranger-acl", "cliIP": "10.0.0.1", "agentHost": "om1",
        "logType": "RangerAudit", "id": "x-1", "seq_num": 0, "event_count": 1, "event_dur_ms": 0, "policy_version": 2,
        "tags": [json!({"type": "PII", "attributes": {"expiry_date": "2026/01/15"}}).to_string()],
    });
    assert_eq!(line(request, true), Some(expected));
    let by_mode = line(Request { user: "bob", time_ms: u64::MAX, ..request }, false).unwrap();
    assert_eq!(json!([by_mode["enforcer"], by_mode["policy"], by_mode["result"]]), json!(["hadoop-acl", -1, 0]));
    assert_eq!(line(read("/quiet"), true), None);
}
