//! Tests that each part of a new policy has an effect, is reported or is refused.

use serde_json::{Value, json};

use crate::policy::PolicyOutcome;
use crate::{Action, EmptyContext, Policy, PolicyError, Requester, intersection};

fn document(statements: &Value) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

fn statement(effect: &str, actions: &str, resources: &str) -> Value {
    let resources = Vec::from_iter(resources.split(',').map(|name| format!("arn:aws:s3:::{name}")));
    json!({"Effect": effect, "Action": Vec::from_iter(actions.split(',')), "Resource": resources})
}

fn submit(statements: &Value) -> Result<Policy, PolicyError> {
    Policy::parse_identity_policy(&document(statements)).and_then(Policy::validate_new)
}

fn outcome(policy: &Policy, action: Action, resource: &str) -> PolicyOutcome {
    policy.evaluate(Requester::new("bob"), action, resource.as_bytes(), &EmptyContext)
}

#[test]
fn a_part_that_matches_nothing_is_refused_in_a_deny_and_reported_in_an_allow() {
    for (actions, resources, expected) in [
        ("s3:GetObject", " data/*", "`arn:aws:s3::: data/*` matches nothing"),
        ("s3:GetObject", "Data/*", "only a-z"),
        ("s3:GetObject", "data/*,s3://data/*", "`arn:aws:s3:::s3://data/*` matches nothing"),
        ("s3:GetObject", "/data/*", "a bucket's name"),
        ("s3:GetObject", "data/* ", "ends with a space"),
        ("s3:GetObject", "data", "add `arn:aws:s3:::data/*`"),
        ("s3:GetObject", "data/", "add `arn:aws:s3:::data/*`"),
        ("s3:ListBucket,s3:GetObject", "data", "`s3:GetObject` matches none"),
        ("s3:ListBucket,s3:GetObject", "data/*", "add `arn:aws:s3:::data`"),
        ("s3:GetObject", "data,other/*", "write `arn:aws:s3:::data/*`"),
        ("s3:ListAllMyBuckets", "data", "add `arn:aws:s3:::*`"),
    ] {
        let deny = statement("Deny", actions, resources);
        let refusal = submit(&deny).expect_err(resources).to_string();
        assert!(refusal.contains(expected), "{refusal}");
        let stored = Policy::parse_identity_policy(&document(&deny)).unwrap();
        let allow = submit(&statement("Allow", actions, resources)).unwrap();
        assert_eq!([stored.warnings(), allow.warnings()], [[refusal.clone()], [refusal]]);
        assert!(!allow.is_new_form());
    }
}

#[test]
fn an_exception_that_matches_nothing_is_refused_in_an_allow() {
    for (effect, is_refused) in [("Allow", true), ("Deny", false)] {
        let submitted = submit(&json!({"Effect": effect, "Action": "s3:*", "NotResource": "arn:aws:s3:::Data/*"}));
        assert_eq!(submitted.is_err(), is_refused, "{effect}");
    }
    let without_version = json!({"Statement": statement("Deny", "s3:GetObject", "data/${aws:username}/*")});
    let refusal = Policy::parse_identity_policy(&without_version.to_string()).and_then(Policy::validate_new);
    assert!(refusal.unwrap_err().to_string().contains("2012-10-17"));
}

#[test]
fn usual_statements_get_no_warning() {
    for (actions, resources) in [
        ("s3:GetObject", "data,data/*"),
        ("s3:ListBucket", "data,data/*"),
        ("s3:*", "data,data/*"),
        ("s3:*", "data/Secret Files/*"),
        ("s3:Get*", "data/*"),
        ("s3:GetObject,s3:ListBucket", "data*"),
        ("s3:GetObject", "*.PDF"),
        ("s3:GetObject", "${aws:username}/*"),
        ("s3:ListAllMyBuckets,s3:PutObject", "*"),
    ] {
        for effect in ["Allow", "Deny"] {
            let warnings = submit(&statement(effect, actions, resources)).unwrap().warnings();
            assert!(warnings.is_empty(), "{effect} {actions} {resources}: {warnings:?}");
        }
    }
}

#[test]
fn an_unknown_name_grants_nothing_and_cannot_restrict() {
    let mut conditional = statement("Allow", "s3:GetObject", "data/*");
    conditional["Condition"] = json!({"StringNotEquals": {"jwt:groups": "a"}});
    for (mut statement, name) in [(statement("Allow", "s3:GetObjekt", "data/*"), "s3:GetObjekt"), (conditional, "jwt:")]
    {
        let allow = submit(&statement).unwrap();
        assert!(allow.warnings().concat().contains(name) && allow.is_new_form(), "{allow:?}");
        assert_eq!(outcome(&allow, Action::GetObject, "data/k"), PolicyOutcome::NoMatch);
        statement["Effect"] = "Deny".into();
        assert!(submit(&statement).unwrap_err().to_string().contains(name));
    }
}

#[test]
fn what_o3_lacks_or_reads_unlike_minio_is_reported() {
    let mut with_mfa = statement("Deny", "s3:GetObject", "app/*");
    with_mfa["Condition"] = json!({"Bool": {"aws:MultiFactorAuthPresent": "false"}});
    for (statements, expected, is_new_form) in [
        (statement("Allow", "s3:*", "app/*"), "to allow listing, add `arn:aws:s3:::app`", false),
        (json!([statement("Allow", "s3:*", "app/*"), statement("Allow", "s3:ListBucket", "app")]), "", false),
        (statement("Deny", "s3:*", "app"), "denies nothing on objects", false),
        (json!({"Effect": "Allow", "Action": ["admin:*"]}), "no effect of `admin:*`", true),
        (json!({"Effect": "Deny", "Action": "iam:*", "Resource": "*"}), "no effect of `iam:*`", false),
        (statement("Allow", "s3:DeleteBucket,s3:ForceDeleteBucket", "app"), "`s3:ForceDeleteBucket`", true),
        (statement("Deny", "s3:ForceDeleteBucket", "app"), "`s3:ForceDeleteBucket`", true),
        (statement("Allow", "s3:HeadObject", "app/*"), "the action that the operation needs", false),
        (statement("Allow", "s3:Replicate*", "app/*"), "in full", false),
        (json!({"Effect": "Allow", "NotAction": "kms:*", "Resource": "*"}), "only a Deny", false),
        (with_mfa, "never applies", false),
    ] {
        let policy = submit(&statements).unwrap();
        let warnings = policy.warnings();
        assert_eq!(warnings.len(), usize::from(!expected.is_empty()), "{statements}: {warnings:?}");
        assert!(warnings.concat().contains(expected), "{warnings:?}");
        assert_eq!(policy.is_new_form(), is_new_form, "{statements}");
    }
}

#[test]
fn only_a_full_name_allows_replica_writes_and_any_pattern_denies_them() {
    for action in [Action::ReplicateObject, Action::ReplicateDelete] {
        let name = action.to_string().to_lowercase();
        let patterns = [("Action", "*"), ("Action", "s3:*"), ("Action", "s3:Repl*"), ("NotAction", "s3:GetObject")];
        for (element, pattern) in patterns.into_iter().chain([("Action", &*name)]) {
            let of = |effect| submit(&json!({"Effect": effect, element: pattern, "Resource": "*"})).unwrap();
            assert_eq!(outcome(&of("Allow"), action, "b/k") == PolicyOutcome::Allow, pattern == name, "{pattern}");
            assert_eq!(outcome(&of("Deny"), action, "b/k"), PolicyOutcome::Deny, "{pattern}");
        }
    }
}

#[test]
fn an_intersection_allows_only_what_both_policies_allow() {
    let role = document(&json!([statement("Allow", "s3:GetObject", "*"), statement("Deny", "s3:*", "b/secret")]));
    let session = format!("\u{feff}{}", document(&statement("Allow", "s3:*", "b/*")));
    for text in [intersection(&role, &session), intersection(&session, &role)] {
        let both = Policy::parse_session_policy(&text).unwrap();
        assert_eq!(outcome(&both, Action::GetObject, "b/k"), PolicyOutcome::Allow);
        assert_eq!(outcome(&both, Action::GetObject, "c/k"), PolicyOutcome::NoMatch);
        assert_eq!(outcome(&both, Action::PutObject, "b/k"), PolicyOutcome::NoMatch);
        assert_eq!(outcome(&both, Action::GetObject, "b/secret"), PolicyOutcome::Deny);
        assert!(Policy::parse_identity_policy(&text).is_err());
    }
}
