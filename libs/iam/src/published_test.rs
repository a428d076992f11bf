//! Tests of the elements that policies written for AWS contain: other services, operation names, roles and accounts.

use std::borrow::Cow;

use serde_json::{Value, json};

use crate::policy::PolicyOutcome::{self, Allow, Deny, NoMatch};
use crate::{Action, ConditionKey, Policy, PolicyError, RequestContext};

const KMS_KEY: &str = "arn:aws:kms:us-east-1:111122223333:key/*";
const ROLE: &str = "arn:aws:iam::111122223333:role/reader";

struct Bob;

impl RequestContext for Bob {
    fn values(&self, key: &ConditionKey) -> Vec<Cow<'_, str>> {
        if *key == ConditionKey::PrincipalArn { vec!["arn:aws:iam::bob:root".into()] } else { Vec::new() }
    }
}

/// Parses a statement for `s3:GetObject` on every resource, in which `elements` replace the defaults.
fn parse(effect: &str, elements: &Value) -> Result<Policy, PolicyError> {
    let mut statement = elements.clone();
    statement["Effect"] = effect.into();
    for (name, default) in [("Action", "s3:GetObject"), ("Resource", "*")] {
        if elements.get(name).or(elements.get(format!("Not{name}"))).is_none() {
            statement[name] = default.into();
        }
    }
    let text = json!({"Version": "2012-10-17", "Statement": statement}).to_string();
    match elements.get("Principal").or(elements.get("NotPrincipal")) {
        Some(_) => Policy::parse_bucket_policy(&text, "b"),
        None => Policy::parse_identity_policy(&text),
    }
}

fn when(operator: &str, key: &str, value: &str) -> Value {
    json!({"Condition": {operator: {key: value}}})
}

#[test]
fn accepted_statements_have_the_effect_that_they_have_in_aws() {
    let via_s3 = json!({"StringLike": {"kms:ViaService": "s3.*"}});
    let (numbered_bob, mixed) = ("arn:aws:iam::111122223333:user/bob", ["s3:GetObject", "kms:Decrypt"]);
    let cases: &[(&str, Value, PolicyOutcome)] = &[
        ("Deny", json!({"Action": "kms:*", "Resource": KMS_KEY, "Condition": via_s3}), NoMatch),
        ("Allow", json!({"Action": "sts:AssumeRole", "Condition": {"BinaryEquals": {"any:key": "x"}}}), NoMatch),
        ("Allow", json!({"Action": mixed, "Resource": [KMS_KEY, "arn:aws:s3:::b/*"]}), Allow),
        ("Allow", json!({"Action": mixed, "Resource": KMS_KEY}), NoMatch),
        ("Allow", json!({"Action": mixed, "Condition": via_s3}), NoMatch),
        ("Deny", json!({"NotAction": "iam:*", "NotResource": KMS_KEY}), Deny),
        ("Allow", json!({"Action": ["s3:HeadObject", "s3:GetObjectAnnotation"]}), NoMatch),
        ("Allow", json!({"Resource": "arn:aws:s3:us-east-1:111122223333:accesspoint/b/object/*"}), NoMatch),
        ("Deny", json!({"Resource": "arn:aws:s3:*"}), Deny),
        ("Deny", json!({"Principal": {"AWS": numbered_bob}}), Deny),
        ("Deny", json!({"NotPrincipal": {"AWS": [numbered_bob, ROLE]}}), Deny),
        ("Allow", json!({"Principal": {"AWS": [numbered_bob, ROLE]}}), NoMatch),
        ("Deny", when("ArnEquals", "aws:PrincipalArn", "arn:aws:iam:::user/bob"), Deny),
        ("Deny", when("ArnNotLike", "aws:PrincipalArn", "arn:aws:iam:::user/b*"), NoMatch),
        ("Deny", when("StringEquals", "aws:PrincipalArn", numbered_bob), Deny),
        ("Allow", when("StringEquals", "aws:PrincipalArn", numbered_bob), NoMatch),
        ("Allow", when("ArnLike", "aws:PrincipalArn", "arn:aws:iam:::user/dev/*"), NoMatch),
        ("Allow", when("NumericLessThan", "s3:max-annotation-results", "10"), NoMatch),
        ("Deny", when("StringNotEquals", "aws:VpceOrgID", "o-1"), Deny),
        ("Deny", when("StringNotEquals", "aws:PrincipalTag/team", "a"), Deny),
        ("Allow", when("StringEquals", "s3:BucketTag/team", "a"), NoMatch),
    ];
    for (effect, elements, expected) in cases {
        let policy = parse(effect, elements).and_then(Policy::validate_new);
        let outcome =
            policy.map(|policy| policy.evaluate(crate::Requester::new("bob"), Action::GetObject, b"b/k", &Bob));
        assert_eq!(outcome, Ok(*expected), "{effect} {elements}");
    }
}

#[test]
fn restrictions_that_cannot_be_enforced_are_refused_by_name() {
    let (tag, by_tag) = ("aws:PrincipalTag/team", "arn:aws:s3:::b/${aws:PrincipalTag/team}/*");
    for (effect, elements, name, parses_if_stored) in [
        ("Deny", json!({"Action": "s3:HeadObject"}), "s3:HeadObject", false),
        ("Allow", json!({"NotAction": "s3:DeleteObjects"}), "s3:DeleteObjects", false),
        ("Deny", json!({"Resource": KMS_KEY}), KMS_KEY, false),
        ("Deny", when("StringEquals", "kms:ViaService", "x"), "kms:ViaService", false),
        ("Deny", json!({"Principal": {"AWS": ROLE}}), ROLE, true),
        ("Deny", json!({"Principal": {"Federated": "idp.example"}}), "idp.example", true),
        ("Deny", when("ArnLike", "aws:PrincipalArn", ROLE), ROLE, true),
        ("Deny", when("StringEquals", tag, "a"), tag, true),
        ("Allow", when("StringNotEquals", "aws:FederatedProvider", "a"), "aws:FederatedProvider", true),
        ("Allow", when("StringNotLike", "s3:prefix", by_tag), tag, true),
        ("Deny", json!({"Resource": by_tag}), tag, true),
    ] {
        let stored = parse(effect, &elements);
        assert_eq!(stored.is_ok(), parses_if_stored, "{effect} {elements}");
        let message = stored.and_then(Policy::validate_new).expect_err(name).to_string();
        assert!(message.contains(&format!("`{name}`")), "{message}");
    }
}
